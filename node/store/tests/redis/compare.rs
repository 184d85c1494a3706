//! Generates random commands from a grammar, executes them on both the store and Redis, and
//! compares the results.

use std::sync::Arc;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use store::activity::CallLog;
use store::commands::{
    self, CommandContext, ConnectionState, Handler, SubscriberUpdate, SubscriptionChange,
};
use store::resp::{CommandBuf, Protocol, Reply, ReplyWriter};
use store::{Applying, Reading, Sender, Store, Topic, UserChange, UserId, Users, UsersRequest};

use crate::real::{Connection, Real};
use crate::repeat::RepeatHint;

/// A grammar for random commands. In a line, `$name` expands to one of its choices, which may have
/// any number of arguments, `#50` to a number below 50, and `''` to an empty argument. `$key` is
/// always defined.
pub(crate) struct Grammar {
    pub(crate) lines: &'static [&'static str],
    pub(crate) choices: &'static [(&'static str, &'static [&'static str])],
    /// Normalizes the parts of a reply that Redis leaves unspecified, such as the order of a set.
    pub(crate) comparable: fn(&[String], Reply) -> Reply,
}

const KEYS: &[&str] = &["k1", "k1", "k1", "k2", "k2", "k3", "text"];
/// Commands for keys of any type, which are mixed into every grammar.
const GENERIC_LINES: &[&str] = &[
    "SET text abc",
    "SET text abc",
    "TYPE $key",
    "EXISTS k1 k2 k3",
    "DEL k3",
    "COPY $key $key REPLACE",
    "PEXPIREAT $key 99999999999999",
    "PEXPIRETIME $key",
];
/// The store's clock, which is fixed for the whole test.
const NOW_MS: u64 = 1_700_000_000_000;
/// The keyspace event flags for each round. For any two event classes, some round enables one but
/// not the other, which exposes events published under the wrong class.
const ROUNDS: [&str; 8] = ["KEAn", "KAn", "Eg$ls", "Ehztn", "Kg$hz", "Klstn", "Eglht", "E$szn"];

/// Compares the replies and the keyspace events of random commands in RESP2 and RESP3, and the
/// `COMMAND INFO` of each command.
pub(crate) fn compare(grammar: &Grammar) {
    let Some(real) = Real::start() else { return };
    compare_with(&real, grammar);
}

pub(crate) fn compare_with(real: &Real, grammar: &Grammar) {
    let _hint = RepeatHint::default();
    for (seed, flags) in ROUNDS.into_iter().enumerate() {
        let mut pair = Pair::with_events(real, [Protocol::Resp2, Protocol::Resp3][seed % 2], flags);
        let mut random = SmallRng::seed_from_u64(seed as u64);
        // The first two rounds are longer, so that collections outgrow the packed encoding.
        for count in 0..if seed < 2 { 6_000 } else { 1_000 } {
            if count % 200 == 199 {
                pair.restart_from_snapshot();
            }
            pair.check(&grammar.draw(&mut random), grammar.comparable);
            pair.check_events();
        }
    }
    let mut pair = Pair::new(real, Protocol::Resp3);
    for line in grammar.lines {
        let words = ["COMMAND", "INFO", line.split(' ').next().unwrap()];
        pair.check(&words.map(str::to_owned), with_sorted_subcommands);
    }
}

/// Sorts the subcommands (the last item of a `COMMAND INFO` reply), because Redis lists them in
/// random order.
fn with_sorted_subcommands(_words: &[String], mut reply: Reply) -> Reply {
    if let Reply::Array(commands) = &mut reply
        && let [Reply::Array(items)] = &mut commands[..]
        && let Some(subcommands) = items.pop()
    {
        items.push(any_order(subcommands, 1));
    }
    reply
}

impl Grammar {
    pub(crate) fn draw(&self, random: &mut SmallRng) -> Vec<String> {
        let lines = if random.random_ratio(1, 25) { GENERIC_LINES } else { self.lines };
        let mut words = Vec::new();
        self.expand(lines.choose(random).unwrap(), random, &mut words);
        match random.random_range(0..60) {
            0 if words.len() > 1 => drop(words.pop()),
            1 => words.push("surplus".to_owned()),
            _ => {}
        }
        words
    }

    pub(crate) fn expand(&self, line: &str, random: &mut SmallRng, words: &mut Vec<String>) {
        for word in line.split_whitespace() {
            let own = self.choices.iter().find(|(name, _)| *name == word).map(|it| it.1);
            if let Some(choices) = own.or((word == "$key").then_some(KEYS)) {
                self.expand(choices.choose(random).unwrap(), random, words);
            } else if let Some(Ok(end)) = word.strip_prefix('#').map(str::parse::<u64>) {
                words.push(random.random_range(0..end).to_string());
            } else {
                words.push(word.replace("''", ""));
            }
        }
    }
}

/// A store and a Redis server, both initially empty.
pub(crate) struct Pair {
    store: Store,
    sender: Sender,
    redis: Connection,
    /// A connection subscribed to all of Redis's Pub/Sub channels. Present only if keyspace events
    /// are enabled.
    subscriber: Option<Connection>,
    protocol: Protocol,
    history: Vec<Vec<String>>,
}

impl Pair {
    pub(crate) fn new(real: &Real, protocol: Protocol) -> Pair {
        let mut pair = Pair {
            store: Store::new(),
            sender: Sender::OPEN,
            redis: real.connect(),
            subscriber: None,
            protocol,
            history: Vec::new(),
        };
        pair.store.set_version(store::STORE_VERSION_NEWEST);
        pair.theirs(&["HELLO", if protocol == Protocol::Resp3 { "3" } else { "2" }]);
        pair.theirs(&["FLUSHALL"]);
        pair
    }

    /// Sets these keyspace event flags on both sides, and subscribes to all channels.
    pub(crate) fn with_events(real: &Real, protocol: Protocol, flags: &str) -> Pair {
        let mut pair = Pair::new(real, protocol);
        pair.check_line(&format!("CONFIG SET notify-keyspace-events {flags}"));
        let subscriber = pair.subscriber.insert(real.connect());
        subscriber.send(&[vec![b"PSUBSCRIBE".to_vec(), b"*".to_vec()]]);
        subscriber.receive();
        let mut update = SubscriberUpdate::new(true);
        update.push(SubscriptionChange { topic: Topic::Pattern, subscribes: true }, b"*");
        let applying = Applying { slot: 1, time_ms: NOW_MS, seed: 1 };
        assert!(pair.store.update_subscribers(applying, 1, update.as_command()));
        pair
    }

    /// Creates the user `u` on both sides.
    pub(crate) fn add_user(&mut self, rules: &str) {
        let line = format!("ACL SETUSER u resetkeys resetchannels -@all on >password {rules}");
        assert_eq!(self.theirs(&Vec::from_iter(line.split(' '))), b"+OK\r\n", "{rules}");
        let change = UserChange::Add { digest: [7; 32], rules: store::check_rules(rules).unwrap() };
        let request = UsersRequest::Change { revision: 0, name: "u".to_owned(), change };
        let applying = Applying { slot: 1, time_ms: NOW_MS, seed: 1 };
        self.store.apply_users_request(applying, request.command().as_command()).unwrap();
    }

    pub(crate) fn authenticate(&mut self) {
        assert_eq!(self.theirs(&["AUTH", "u", "password"]), b"+OK\r\n");
        self.sender.user_id = UserId(1);
    }

    /// Asserts that both sides published the same messages since the last call.
    pub(crate) fn check_events(&mut self) {
        let text = |channel: &[u8], payload: &[u8]| {
            format!("{} {}", channel.escape_ascii(), payload.escape_ascii())
        };
        let messages =
            self.store.take_messages().into_iter().filter(|message| message.has_subscribers);
        let ours = Vec::from_iter(messages.map(|it| text(&it.channel, &it.payload)));
        // Use `PING` as a barrier: its reply arrives after all earlier messages.
        let subscriber = self.subscriber.as_mut().expect("events are enabled");
        subscriber.send(&[vec![b"PING".to_vec()]]);
        let mut theirs = Vec::new();
        while let Some(Reply::Array(parts)) = Reply::take(&mut &subscriber.receive()[..])
            && let [_, _, Reply::Bulk(channel), Reply::Bulk(payload)] = &parts[..]
        {
            theirs.push(text(channel, payload));
        }
        self.assert_same(ours, theirs);
    }

    fn assert_same<T: PartialEq + std::fmt::Debug>(&self, ours: T, theirs: T) {
        let last = &self.history[self.history.len().saturating_sub(8)..];
        assert!(ours == theirs, "ours: {ours:?}\nRedis: {theirs:?}\nlast commands: {last:?}");
    }

    fn restart_from_snapshot(&mut self) {
        let mut loader = store::Loader::new(self.store.snapshot_head(), self.store.version());
        self.store
            .clone()
            .snapshot_chunks(|chunk| loader.add(chunk))
            .expect("each chunk holds complete pieces");
        let loaded = loader.finish().expect("the state hash matches the records");
        // Writes are rejected based on accounted memory, so a node loaded from a snapshot must
        // report exactly the same amount.
        assert_eq!(loaded.memory_bytes(), self.store.memory_bytes());
        self.store = loaded;
    }

    /// Asserts that both sides return the same reply to a space-separated command.
    pub(crate) fn check_line(&mut self, line: &str) {
        self.check(&Vec::from_iter(line.split(' ').map(str::to_owned)), |_, reply| reply);
    }

    pub(crate) fn check(&mut self, words: &[String], comparable: fn(&[String], Reply) -> Reply) {
        self.history.push(words.to_vec());
        let (ours, theirs) = (self.ours(words), self.theirs(words));
        if ours == theirs {
            return;
        }
        let [ours, theirs] = [ours, theirs].map(|bytes| {
            let mut rest = &bytes[..];
            let reply = Reply::take(&mut rest).filter(|_| rest.is_empty());
            let reply = reply.unwrap_or_else(|| panic!("{words:?}: {}", bytes.escape_ascii()));
            comparable(words, reply)
        });
        self.assert_same(ours, theirs);
    }

    pub(crate) fn theirs(&mut self, words: &[impl AsRef<[u8]>]) -> Vec<u8> {
        self.redis.send(&[words.iter().map(|word| word.as_ref().to_vec()).collect()]);
        self.redis.receive()
    }

    /// Executes a command on the store the same way a node does.
    pub(crate) fn ours(&mut self, words: &[impl AsRef<[u8]>]) -> Vec<u8> {
        let (command, mut reply) =
            (CommandBuf::of(words), ReplyWriter::new(self.protocol, usize::MAX));
        let (command, slot) = (command.as_command(), self.history.len() as u64);
        let spec = match commands::check(command) {
            Ok(spec) => spec,
            Err(error) => return error.to_bytes(self.protocol),
        };
        let mut checked = commands::validate(spec, command);
        // Skip the permission check for valid data commands, because the store must perform that
        // check itself.
        if checked.is_err() || !spec.is_data() {
            checked =
                commands::check_permissions(self.store.users(), self.sender.user_id, spec, command)
                    .and(checked);
        }
        match (checked, spec.handler) {
            (Err(error), _) => error.write(&mut reply),
            (_, Handler::Write(_)) => {
                let applying = Applying { slot, time_ms: NOW_MS, seed: slot };
                self.store.apply_command(
                    applying,
                    (self.sender, command),
                    &[],
                    &CallLog::default(),
                    &mut reply,
                );
            }
            (_, Handler::Read(_)) => {
                let reading = Reading { clock_ms: NOW_MS, seed: slot };
                self.store
                    .read_command(
                        reading,
                        (self.sender, command),
                        usize::MAX,
                        &CallLog::default(),
                        &mut reply,
                    )
                    .unwrap();
            }
            _ => {
                let connection = &mut ConnectionState::default();
                let activity = &mut store::activity::Activity::default();
                let server = OnlyUsers(Arc::clone(self.store.users()));
                let context = &mut CommandContext::new(connection, &server, activity);
                commands::execute_local(spec, context, command).write(&mut reply);
            }
        }
        reply.into_bytes()
    }
}

/// Sorts the items of a reply, in groups of `group_len`.
pub(crate) fn any_order(mut reply: Reply, group_len: usize) -> Reply {
    if let Reply::Array(items) | Reply::Map(items) | Reply::Set(items) = &mut reply {
        let mut groups = Vec::from_iter(items.chunks(group_len));
        groups.sort_by_cached_key(|group| format!("{group:?}"));
        *items = groups.concat();
    }
    reply
}

/// Keeps only the structure of a reply with random elements.
pub(crate) fn shape(reply: Reply) -> Reply {
    let all = |items: Vec<Reply>| items.into_iter().map(shape).collect();
    match reply {
        Reply::Bulk(_) => Reply::bulk("any"),
        Reply::Double(_) => Reply::Double(0.125),
        Reply::Array(items) => Reply::Array(all(items)),
        Reply::Set(items) => Reply::Set(all(items)),
        other => other,
    }
}

struct OnlyUsers(Arc<Users>);

impl commands::ServerView for OnlyUsers {
    fn cluster(&self) -> commands::ClusterView {
        commands::ClusterView::default()
    }
    fn users(&self) -> Arc<Users> {
        Arc::clone(&self.0)
    }
    fn is_open(&self) -> bool {
        true
    }
    fn connections(&self) -> Vec<ConnectionState> {
        Vec::new()
    }
    fn wall_clock(&self) -> std::time::Duration {
        std::time::Duration::from_millis(NOW_MS)
    }
    fn stats(&self) -> commands::ServerStats {
        commands::ServerStats::default()
    }
    fn followers_with_last_write(&self) -> usize {
        0
    }
}
