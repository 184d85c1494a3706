//! Applies the lines of the golden log the way a node would: each action becomes a log command for
//! [`store::apply`].

use std::collections::BTreeSet;
use std::fmt::Write;

use store::activity::CallLog;
use store::apply::{
    Applied, ChunkHead, ChunkKind, DryRun, EntryMetadata, LogCommand, Origin, Output, Patch, Run,
    SessionAction,
};
use store::commands::{self, Cost, SubscriberUpdate, SubscriptionChange};
use store::resp::gateway::{ChunkId, SessionId};
use store::resp::{Command, CommandBuf, Protocol, Reply, ReplyWriter};
use store::{
    Applying, Limits, Part, PartOutcome, Sender, Store, Topic, UserChange, UserId, UsersError,
    UsersRequest,
};

use crate::words::{self, Word, abbreviate, digest, number, text};

const FIRST_TIME_MS: u64 = 1_700_000_000_000;
const FIRST_LIMITS: Limits =
    Limits { data_bytes_max: 0, value_bytes_max: 0, steps_max: 50_000_000, working_bytes: 0 };

/// The fields that can follow a reply, and their meanings.
const FIELDS: [(&str, &str); 8] = [
    ("steps", "the cost in steps"),
    ("peak", "the accounted working memory"),
    ("resp2", "the reply or the cost in RESP2"),
    ("sent", "the messages and keyspace events"),
    ("lost", "the lost messages"),
    ("mem", "the accounted memory of the data"),
    ("hash", "the state hash (the data or its encoding)"),
    ("all", "a result in one of the rounds"),
];

#[derive(Clone)]
pub(crate) struct Node {
    store: Store,
    limits: Limits,
    applying: Applying,
    sender: Sender,
    /// The most recent bulk string reply. It is substituted for the argument `<reply>`.
    last_string: Word,
    /// The names of the commands that have succeeded: reads that returned no error, and writes that
    /// had an effect.
    pub(crate) succeeded: BTreeSet<&'static str>,
}

/// The results of the requests in one entry.
#[derive(Default)]
struct Results {
    replies: Vec<String>,
    costs: Vec<Cost>,
    /// The RESP2 results, where they differ from RESP3.
    in_resp2: Vec<u8>,
    message_count: usize,
    messages: CommandBuf,
}

/// Describes how two results for the same line differ.
pub(crate) fn changes(recorded: &str, now: &str) -> String {
    let [recorded, now] = [recorded, now].map(|it| it.split_once(" |").unwrap_or((it, "")));
    let mut text = String::new();
    if recorded.0 != now.0 {
        writeln!(text, "  the reply was: {}\n     and is now: {}", recorded.0, now.0).unwrap();
    }
    for (name, meaning) in FIELDS {
        let [old, new] = [recorded.1, now.1].map(|fields| {
            let mut fields = fields.split(' ').filter_map(|field| field.split_once('='));
            fields.find(|(found, _)| *found == name).map_or("nothing", |(_, value)| value)
        });
        if old != new {
            writeln!(text, "  {meaning}: recorded as {old}, but now {new}").unwrap();
        }
    }
    text
}

impl Node {
    pub(crate) fn new(version: u32) -> Node {
        let mut node = Node {
            store: Store::new(),
            limits: FIRST_LIMITS,
            applying: Applying { slot: 0, time_ms: FIRST_TIME_MS, seed: 0 },
            sender: Sender::OPEN,
            last_string: Word::new(),
            succeeded: BTreeSet::new(),
        };
        node.store.set_version(version);
        node.begin_entry();
        node
    }

    /// Applies one line, and returns its formatted results.
    pub(crate) fn apply_line(&mut self, line: &str) -> String {
        if let Some(line) = line.strip_prefix("@try ") {
            let mut copy = self.clone();
            let results = copy.apply_line(line);
            self.succeeded = copy.succeeded;
            return results;
        }
        let ["@each", first, last, pattern] = Vec::from_iter(line.splitn(4, ' '))[..] else {
            return self.apply_entry(line);
        };
        let mut rounds = Vec::new();
        for round in number::<i64>(first.as_bytes())..=number(last.as_bytes()) {
            rounds.push(self.apply_entry(&pattern.replace("$n", &round.to_string())));
        }
        format!("{} all={}", rounds.last().unwrap(), digest(rounds.join("\n").as_bytes()))
    }

    fn begin_entry(&mut self) {
        let slot = self.applying.slot + 1;
        self.applying = self.store.begin_entry(EntryMetadata {
            slot,
            stamp_ms: self.applying.time_ms,
            wall_offset_ms: self.store.wall_offset_ms(),
            seed: slot.wrapping_mul(0x9e37_79b9_7f4a_7c15),
            limits: self.limits,
        });
    }

    fn origin(&self, node: u32) -> Origin {
        Origin { applying: self.applying, node, sender: self.sender, protocol: Protocol::Resp3 }
    }

    /// Applies a log command from `node`, and returns the result of its first step.
    fn apply<'a>(&mut self, node: u32, command: Command<'a>) -> Applied<'a> {
        let origin = self.origin(node);
        steps(&mut self.store, origin, command).remove(0).0
    }

    fn state(&self) -> String {
        // The state hash includes the store version. Pin it, so that a new version does not change
        // every line.
        let mut store = self.store.clone();
        store.set_version(1);
        format!(" mem={} hash={:08x}", store.memory_bytes(), store.state_hash() as u32)
    }

    fn apply_entry(&mut self, line: &str) -> String {
        let state_before = self.state();
        let mut results = Results::default();
        self.begin_entry();
        for words in words::split(line).split_mut(|word| word == b";") {
            for word in words.iter_mut().filter(|word| *word == b"<reply>") {
                word.clone_from(&self.last_string);
            }
            self.act(words, &mut results);
        }
        self.take_messages(&mut results);

        let mut text = format!("{} |", results.replies.join(" ; "));
        let steps = Vec::from_iter(results.costs.iter().map(|cost| cost.steps.to_string()));
        let peaks = Vec::from_iter(results.costs.iter().map(|cost| cost.peak_bytes.to_string()));
        for (name, numbers) in [("steps", steps), ("peak", peaks)] {
            if numbers.iter().any(|number| number != "0") {
                write!(text, " {name}={}", numbers.join(",")).unwrap();
            }
        }
        if !results.in_resp2.is_empty() {
            write!(text, " resp2={}", digest(&results.in_resp2)).unwrap();
        }
        if results.message_count > 0 {
            let messages = digest(results.messages.as_command().encoded());
            write!(text, " sent={}:{messages}", results.message_count).unwrap();
        }
        match (self.store.take_has_lost_events(), self.store.take_has_lost_unmatched()) {
            (true, true) => text += " lost=both",
            (true, false) => text += " lost=events",
            (false, true) => text += " lost=unheard",
            (false, false) => {}
        }
        if self.state() != state_before {
            text += &self.state();
        }
        text
    }

    /// Executes one request, or one of the actions described in `README.md`.
    fn act(&mut self, words: &[Word], results: &mut Results) {
        match (&words[0][..], &words[1..]) {
            (b"@wait", [ms]) => {
                self.applying.time_ms += number::<u64>(ms);
                self.begin_entry();
            }
            (b"@behind", [ms]) => self.store.set_wall_offset_ms(number(ms)),
            (b"@limits", [data, value, steps, working]) => {
                self.limits = Limits {
                    data_bytes_max: number(data),
                    value_bytes_max: number(value),
                    steps_max: number(steps),
                    working_bytes: number(working),
                };
                self.store.set_limits(self.limits);
            }
            (b"@db", [db]) => self.sender.db = number(db),
            (b"@login", [id]) => self.sender.user_id = UserId(number(id)),
            (b"@user", [revision, name, change @ ..]) => {
                results.replies.push(self.change_user(number(revision), text(name), change));
            }
            (b"@subscribers", [node, start, changes @ ..]) => {
                let counts = self.update_subscribers(number(node), start == b"reset", changes);
                results.replies.push(counts.to_string());
            }
            (b"@patch", [count, encoded]) => {
                for _ in 0..number::<u32>(count) {
                    results.replies.push(
                        match self.apply(1, Patch::command(encoded).as_command()) {
                            Applied::Patch(_, outcome) => format!("{outcome:?}"),
                            other => panic!("unexpected result for a patch: {other:?}"),
                        },
                    );
                }
            }
            (b"@session", words) => results.replies.push(self.use_session(words)),
            (b"@part", [node, id, start, end, write @ ..]) => {
                let write = CommandBuf::of(write);
                let encoded = [write.as_command().encoded()];
                let part = Part::command(number(id), &encoded, number(start)..number(end));
                match self.apply(number(node), part.as_command()) {
                    Applied::Part(PartOutcome::Complete(assembled)) => {
                        self.request(Command::decode(&assembled), results)
                    }
                    Applied::Part(PartOutcome::Unfinished) => {
                        results.replies.push("unfinished".to_owned())
                    }
                    Applied::Part(PartOutcome::Lost) => results.replies.push("lost".to_owned()),
                    other => panic!("unexpected result for a part: {other:?}"),
                }
            }
            (b"@chunk", [id, at, kind, commands @ ..]) => {
                let id = ChunkId { session: SessionId(number(id)), number: number(at) };
                let kind = match &kind[..] {
                    b"blocks" => ChunkKind::Blocks,
                    b"attempt" => ChunkKind::MayBlock,
                    // Behind the chunk with the same number in session 1.
                    b"behind" => ChunkKind::Behind(ChunkId { session: SessionId(1), ..id }),
                    b"tried" => ChunkKind::DryRun(DryRun { steps: 1 << 24, seed: 1 }),
                    _ => ChunkKind::NoDryRun,
                };
                let head = ChunkHead { id, kind, is_muted: false };
                results.replies.push(self.apply_chunk(head, commands));
            }
            (b"@alone", [kind, write @ ..]) => {
                let dry_run = (kind == b"tried").then_some(DryRun { steps: 1 << 18, seed: 1 });
                let mut command = SessionAction::Postponable(dry_run).command();
                for word in write {
                    command.push(word);
                }
                let origin = self.origin(1);
                match steps(&mut self.store, origin, command.as_command()).remove(0) {
                    (Applied::Write(_, cost), reply) => {
                        results.replies.push(abbreviate(&reply));
                        results.costs.push(cost);
                    }
                    (Applied::Postponed(..), _) => results.replies.push("postponed".to_owned()),
                    (other, _) => panic!("unexpected result for a write: {other:?}"),
                }
            }
            (b"@read", [steps_max, read @ ..]) => {
                self.read_in_chunk(number(steps_max), CommandBuf::of(read).as_command(), results);
            }
            ([b'@', ..], _) => panic!("unknown action {}, or wrong arguments", text(&words[0])),
            _ => self.request(CommandBuf::of(words).as_command(), results),
        }
    }

    fn request(&mut self, command: Command<'_>, results: &mut Results) {
        self.take_messages(results);
        let before = (self.store.state_hash(), results.message_count);
        let origin = self.origin(1);
        let apply = |store: &mut Store, protocol| match steps(
            store,
            Origin { protocol, ..origin },
            command,
        )
        .remove(0)
        {
            (Applied::Write(_, cost), reply) => (reply, cost),
            (other, _) => panic!("unexpected result for a request: {other:?}"),
        };
        let (older_reply, older_cost) = apply(&mut self.store.clone(), Protocol::Resp2);
        let (reply, cost) = apply(&mut self.store, Protocol::Resp3);
        if older_reply != reply || older_cost != cost {
            let Cost { steps, peak_bytes } = older_cost;
            results.in_resp2.extend(older_reply);
            results.in_resp2.extend(format!("{steps} {peak_bytes}").bytes());
        }
        self.take_messages(results);
        let has_effect = before != (self.store.state_hash(), results.message_count);
        if let Ok(spec) = commands::check(command)
            && !reply.starts_with(b"-")
            && (spec.is_read() || has_effect)
        {
            self.succeeded.insert(spec.name);
        }
        if reply.starts_with(b"$")
            && let Some(Reply::Bulk(string)) = Reply::take(&mut &reply[..])
        {
            self.last_string = string.to_vec();
        }
        results.replies.push(abbreviate(&reply));
        results.costs.push(cost);
    }

    /// Applies a gateway chunk whose commands are separated by commas in `words`. Returns how many
    /// were executed, and the last reply.
    fn apply_chunk(&mut self, head: ChunkHead, words: &[Word]) -> String {
        let mut commands = words.split(|word| word == b",");
        let first = commands.next().expect("a chunk has a command");
        let mut subsequent = CommandBuf::default();
        for command in commands {
            subsequent.push(CommandBuf::of(command).as_command().encoded());
        }
        let mut chunk = head.command(&[], Protocol::Resp3, subsequent.as_command().encoded());
        for word in first {
            chunk.push(word);
        }
        let origin = self.origin(1);
        match &steps(&mut self.store, origin, chunk.as_command())[..] {
            [(Applied::DeclinedChunk, _)] => "declined".to_owned(),
            [(Applied::VoidChunk(_), _)] => "void".to_owned(),
            [(Applied::Postponed(..), _)] => "postponed".to_owned(),
            [(Applied::EmptyAttempt(_), _)] => "sleeps".to_owned(),
            [earlier @ .., (_, reply), (Applied::ChunkEnded, _)] => {
                format!("{} executed, the last {}", earlier.len() + 1, abbreviate(reply))
            }
            other => panic!("unexpected result for a chunk: {other:?}"),
        }
    }

    fn read_in_chunk(&mut self, steps_max: usize, command: Command<'_>, results: &mut Results) {
        let (log, mut reply) = (CallLog::default(), ReplyWriter::default());
        match self.store.read_in_log(self.origin(1), command, steps_max, output(&mut reply, &log)) {
            Some(steps) => {
                results.replies.push(abbreviate(&reply.into_bytes()));
                results.costs.push(Cost { steps, peak_bytes: 0 });
            }
            None => results.replies.push("unfinished".to_owned()),
        }
    }

    fn take_messages(&mut self, results: &mut Results) {
        for message in self.store.take_messages() {
            let kind = [
                message.topic as u8,
                message.has_subscribers.into(),
                message.is_payload_dropped.into(),
            ];
            results.message_count += 1;
            results.messages.push(&kind);
            for word in [message.channel, message.payload].into_iter().chain(message.patterns) {
                results.messages.push(&word);
            }
        }
    }

    /// Applies a user change and returns its outcome. The error message is not recorded in the
    /// golden log: only operators see it, so it is free to change.
    fn change_user(&mut self, revision: u32, name: &str, words: &[Word]) -> String {
        let digest = |password: &[u8]| {
            std::array::from_fn(|index| password.get(index).copied().unwrap_or_default())
        };
        let change = match (text(&words[0]), &words[1..]) {
            ("add", [password, rules]) => {
                UserChange::Add { digest: digest(password), rules: text(rules).to_owned() }
            }
            ("rules", [rules]) => UserChange::SetRules(text(rules).to_owned()),
            ("add-password", [password]) => UserChange::AddPassword(digest(password)),
            ("drop-password", []) => UserChange::DropOldPassword,
            ("remove", []) => UserChange::Remove,
            (other, _) => panic!("unknown user change {other}"),
        };
        let request = UsersRequest::Change { revision, name: name.to_owned(), change }.command();
        let outcome = match self.apply(1, request.as_command()) {
            Applied::Users(Ok(())) => "done",
            Applied::Users(Err(UsersError::TryAgain(_))) => "outdated",
            Applied::Users(Err(UsersError::Invalid(_))) => "invalid",
            other => panic!("unexpected result for a user change: {other:?}"),
        };
        outcome.to_owned()
    }

    fn update_subscribers(&mut self, node: u32, resets: bool, changes: &[Word]) -> bool {
        let mut update = SubscriberUpdate::new(resets);
        for [change, name] in changes.as_chunks().0 {
            let topic = match text(&change[1..]) {
                "channel" => Topic::Channel,
                "pattern" => Topic::Pattern,
                "shard" => Topic::ShardChannel,
                other => panic!("unknown topic {other}"),
            };
            update.push(SubscriptionChange { topic, subscribes: change[0] == b'+' }, name);
        }
        matches!(self.apply(node, update.as_command()), Applied::Subscribers { has_effect: true })
    }

    fn use_session(&mut self, words: &[Word]) -> String {
        let chunk = |id, at| ChunkId { session: SessionId(number(id)), number: number(at) };
        match (text(&words[0]), &words[1..]) {
            ("open", [first, last]) => {
                let mut count = 0;
                for id in number::<u128>(first)..=number(last) {
                    let open = SessionAction::Open(SessionId(id)).command();
                    let applied = self.apply(1, open.as_command());
                    count += u32::from(matches!(applied, Applied::SessionOpened(Ok(()))));
                }
                format!("{count} open")
            }
            ("execute", [id, at]) => {
                let head =
                    ChunkHead { id: chunk(id, at), kind: ChunkKind::NoDryRun, is_muted: false };
                let mut command = head.command(&[], Protocol::Resp3, b"");
                command.push(b"DEL");
                command.push(b"a key that no line has");
                matches!(self.apply(1, command.as_command()), Applied::Write(..)).to_string()
            }
            ("settle", [id, at]) => {
                match self.apply(1, SessionAction::Settle(chunk(id, at)).command().as_command()) {
                    Applied::Settled(_, settled) => format!("{settled:?}"),
                    other => panic!("a chunk was not settled: {other:?}"),
                }
            }
            ("put-back", [id, at, index, push @ ..]) => {
                let mut command = SessionAction::PutBack(chunk(id, at), number(index)).command();
                for word in push {
                    command.push(word);
                }
                let origin = self.origin(1);
                match steps(&mut self.store, origin, command.as_command()).remove(0) {
                    (Applied::Write(..), reply) => abbreviate(&reply),
                    (Applied::VoidChunk(_), _) => "void".to_owned(),
                    (Applied::Settled(_, settled), _) => format!("{settled:?}"),
                    (other, _) => panic!("unexpected result for a put-back: {other:?}"),
                }
            }
            ("clear", []) => {
                self.apply(1, SessionAction::Clear.command().as_command());
                "done".to_owned()
            }
            (other, _) => panic!("unknown session action {other}"),
        }
    }
}

fn output<'a>(reply: &'a mut ReplyWriter, log: &'a CallLog) -> Output<'a> {
    Output { reply, reply_bytes_max: usize::MAX, local_replies: &[], log }
}

/// Applies a log command. Returns each step with its reply.
fn steps<'a>(
    store: &mut Store,
    origin: Origin,
    command: Command<'a>,
) -> Vec<(Applied<'a>, Vec<u8>)> {
    let mut run = Run::new(origin, LogCommand::decode(command));
    let mut steps = Vec::new();
    while run.next_name().is_some() {
        let mut reply = ReplyWriter::default();
        let applied = run.step(store, output(&mut reply, &CallLog::default()));
        steps.push((applied, reply.into_bytes()));
    }
    steps
}
