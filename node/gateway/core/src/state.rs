//! The state of a client's connection: authentication, settings, transaction and subscriptions.
//!
//! A command changes this state only once it has a reply. The state is restored on a new upstream
//! connection by replaying ordinary commands, so the new node rechecks the password and
//! permissions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use resp::gateway::{Position, Resumption};
use resp::{Args, Command, CommandBuf};
use rules::rule;

use crate::requests::command_bytes;

/// The invalidation channel for `CLIENT TRACKING … REDIRECT`. Its messages have no position in the
/// log, so its subscribers cannot be rerouted.
const INVALIDATIONS: &[u8] = b"__redis__:invalidate";
const INVALIDATE_ALL: &[u8] = b">2\r\n$10\r\ninvalidate\r\n_\r\n";
/// Memory overhead per subscription, excluding its name.
const NAME_BYTES: usize = 64;
const DATABASES: i64 = 16;

/// How a command can change the state of its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    None,
    Auth,
    Hello,
    Select,
    Client,
    Monitor,
    Reset,
    Quit,
    Multi,
    Exec,
    Discard,
    Watch,
    Unwatch,
    /// The number is the index in [`Resumption::names`].
    Subscribe(usize),
    Unsubscribe(usize),
}

impl Effect {
    pub(crate) fn of(command: Command<'_>) -> Effect {
        match &command.words().keyword().unwrap_or_default()[..] {
            b"auth" => Effect::Auth,
            b"hello" => Effect::Hello,
            b"select" => Effect::Select,
            b"client" => Effect::Client,
            b"monitor" => Effect::Monitor,
            b"reset" => Effect::Reset,
            b"quit" => Effect::Quit,
            b"multi" => Effect::Multi,
            b"exec" => Effect::Exec,
            b"discard" => Effect::Discard,
            b"watch" => Effect::Watch,
            b"unwatch" => Effect::Unwatch,
            b"subscribe" => Effect::Subscribe(0),
            b"psubscribe" => Effect::Subscribe(1),
            b"ssubscribe" => Effect::Subscribe(2),
            b"unsubscribe" => Effect::Unsubscribe(0),
            b"punsubscribe" => Effect::Unsubscribe(1),
            b"sunsubscribe" => Effect::Unsubscribe(2),
            _ => Effect::None,
        }
    }
}

/// A connection setting. The gateway keeps the last command for each setting, and replays these
/// commands on a new upstream connection in variant order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Setting {
    LibraryName,
    LibraryVersion,
    Auth,
    Name,
    Resp3,
    Database,
    NoEvict,
    NoTouch,
}

/// The connection settings that affect the replies to data commands.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Mode {
    /// The arguments of `AUTH`. Empty if the client has not authenticated.
    pub(crate) credentials: Vec<Vec<u8>>,
    pub(crate) db: i64,
    pub(crate) is_resp3: bool,
}

/// A command that is replayed on a new upstream connection.
#[derive(Debug)]
struct Replayed {
    command: CommandBuf,
    has_failed: bool,
}

#[derive(Debug, Default)]
struct Commands {
    list: Vec<Replayed>,
    bytes: usize,
}

impl Commands {
    fn push(&mut self, command: CommandBuf, has_failed: bool) {
        self.bytes += command_bytes(&command);
        self.list.push(Replayed { command, has_failed });
    }
}

#[derive(Debug, Default)]
pub(crate) struct State {
    settings: BTreeMap<Setting, CommandBuf>,
    /// The subset of `settings` that a shared upstream connection must match.
    mode: Arc<Mode>,
    /// Every `CLIENT TRACKING ON` since the last `OFF`. All of them must be replayed, because each
    /// can add prefixes.
    tracking: Commands,
    has_redirect: bool,
    /// Whether the client must flush its client-side cache, and has not been sent the invalidation
    /// message yet.
    has_pending_invalidation: bool,
    /// The `CLIENT CACHING` that applies to the next command.
    caching: Option<Replayed>,
    /// `MULTI` and the commands queued after it.
    transaction: Commands,
    is_watching: bool,
    names: [BTreeSet<Vec<u8>>; 3],
    names_bytes: usize,
    /// The subscriber's position in the message stream, and how many frames it has received at that
    /// position. See [`Resumption`].
    position: Option<(Position, u32)>,
    is_monitor: bool,
    /// Whether `CLIENT REPLY` suppressed the last reply.
    is_muted: bool,
    /// Whether `CLIENT REPLY` hid the outcome of a command that may have changed this state.
    is_uncertain: bool,
}

pub(crate) fn is_error(reply: &[u8]) -> bool {
    reply.starts_with(b"-")
}

/// Whether a queued command is a `SELECT` that will succeed. The gateway validates the database
/// index itself, because it does not parse the reply to `EXEC`.
fn selects_database(command: Command<'_>) -> bool {
    Effect::of(command) == Effect::Select
        && command.words_after(1).integer().is_ok_and(|index| (0..DATABASES).contains(&index))
}

impl State {
    /// Updates the connection state from a command and its reply. Call this for every reply that is
    /// forwarded to the client.
    pub(crate) fn note(&mut self, command: CommandBuf, reply: &[u8]) -> Effect {
        let (effect, has_failed) = (Effect::of(command.as_command()), is_error(reply));
        let args = command.as_command().words_after(1);
        let changes_state = match effect {
            Effect::None => self.is_in_transaction(),
            Effect::Client => args.clone().keyword().is_none_or(|word| &word[..] != b"reply"),
            _ => true,
        };
        match effect {
            Effect::Reset if !has_failed => self.reset(),
            Effect::Exec if self.is_in_transaction() => self.end_transaction(reply),
            Effect::Discard if !has_failed => self.end_transaction(reply),
            _ if self.is_in_transaction() => self.transaction.push(command, has_failed),
            // Record even a failed `WATCH`, because it can still cause the next transaction to
            // abort.
            Effect::Watch => self.is_watching = true,
            _ if has_failed => {}
            Effect::Unwatch => self.is_watching = false,
            Effect::Multi => self.transaction.push(command, false),
            Effect::Auth => self.set(Setting::Auth, command),
            Effect::Select => self.set(Setting::Database, command),
            Effect::Hello => self.note_hello(args),
            Effect::Client => self.note_client(command),
            Effect::Monitor => self.is_monitor = true,
            Effect::Subscribe(topic) => self.subscribe(topic, args),
            Effect::Unsubscribe(topic) => self.unsubscribe(topic, args),
            Effect::None | Effect::Quit | Effect::Reset | Effect::Exec | Effect::Discard => {}
        }
        if matches!(effect, Effect::Auth | Effect::Hello | Effect::Select) {
            self.update_mode();
        }
        if effect != Effect::Client && !self.is_in_transaction() {
            self.caching = None;
        }
        self.is_muted = reply.is_empty();
        self.is_uncertain |= self.is_muted && changes_state;
        effect
    }

    /// Handles `RESET`. As in Redis, the client library's name and version are preserved.
    fn reset(&mut self) {
        let mut settings = std::mem::take(&mut self.settings);
        settings.retain(|it, _| matches!(it, Setting::LibraryName | Setting::LibraryVersion));
        *self = State { settings, ..State::default() };
    }

    /// Records a setting, to be replayed after a reroute. A setting with its default value is
    /// dropped instead, because the user may have lost permission to run the command by then.
    fn set(&mut self, setting: Setting, command: CommandBuf) {
        let value = command.as_command().words().last().unwrap_or_default();
        let is_default = match setting {
            Setting::Database => value == b"0",
            Setting::NoEvict | Setting::NoTouch => value.eq_ignore_ascii_case(b"off"),
            _ => false,
        };
        if rule!(DefaultSettingIsNotReplayed, is_default) {
            self.settings.remove(&setting);
        } else {
            self.settings.insert(setting, command);
        }
    }

    fn update_mode(&mut self) {
        let words = |setting| self.settings.get(&setting).map(|it| it.as_command().words_after(1));
        let mode = Mode {
            credentials: words(Setting::Auth)
                .map_or(Vec::new(), |it| it.map(<[u8]>::to_vec).collect()),
            db: words(Setting::Database).map_or(0, |mut index| index.integer().unwrap_or(0)),
            is_resp3: self.settings.contains_key(&Setting::Resp3),
        };
        if *self.mode != mode {
            self.mode = Arc::new(mode);
        }
    }

    pub(crate) fn mode(&self) -> Arc<Mode> {
        Arc::clone(&self.mode)
    }

    fn end_transaction(&mut self, reply: &[u8]) {
        let was_executed = reply.starts_with(b"*") && !reply.starts_with(b"*-");
        for Replayed { command, .. } in std::mem::take(&mut self.transaction).list {
            if was_executed && selects_database(command.as_command()) {
                self.set(Setting::Database, command);
                self.update_mode();
            }
        }
        self.is_watching = false;
    }

    /// `HELLO [version [AUTH user password] [SETNAME name]]`
    fn note_hello(&mut self, mut args: Args<'_>) {
        match args.next() {
            Some(b"3") => self.set(Setting::Resp3, CommandBuf::of(["HELLO", "3"])),
            Some(_) => _ = self.settings.remove(&Setting::Resp3),
            None => {}
        }
        while let Ok([option, name]) = args.words() {
            if option.eq_ignore_ascii_case(b"auth") {
                let password = args.next().unwrap_or_default();
                self.set(Setting::Auth, CommandBuf::of([option, name, password]));
            } else {
                self.set_name(name);
            }
        }
    }

    /// Records the client name as a `HELLO` command, because the user may not have permission to
    /// run `CLIENT SETNAME`.
    fn set_name(&mut self, name: &[u8]) {
        self.set(Setting::Name, CommandBuf::of([&b"HELLO"[..], b"2", b"SETNAME", name]));
    }

    /// Returns the client name, which is empty if the client has not set one.
    pub(crate) fn name(&self) -> &[u8] {
        let hello = self.settings.get(&Setting::Name);
        hello.and_then(|it| it.as_command().words_after(3).next()).unwrap_or_default()
    }

    fn note_client(&mut self, command: CommandBuf) {
        let mut args = command.as_command().words_after(1);
        let subcommand = args.keyword().unwrap_or_default();
        let argument = args.next().unwrap_or_default();
        let is = |word: &str| argument.eq_ignore_ascii_case(word.as_bytes());
        match &subcommand[..] {
            b"setname" => self.set_name(argument),
            b"no-evict" => self.set(Setting::NoEvict, command),
            b"no-touch" => self.set(Setting::NoTouch, command),
            b"setinfo" if is("lib-name") => self.set(Setting::LibraryName, command),
            b"setinfo" if is("lib-ver") => self.set(Setting::LibraryVersion, command),
            b"caching" => self.caching = Some(Replayed { command, has_failed: false }),
            b"tracking" if is("on") => {
                self.has_redirect |= args.any(|word| word.eq_ignore_ascii_case(b"redirect"));
                self.caching = None;
                if self.tracking.list.last().is_none_or(|last| last.command != command) {
                    self.tracking.push(command, false);
                }
            }
            b"tracking" => {
                self.tracking = Commands::default();
                self.has_redirect = false;
                self.has_pending_invalidation = false;
                self.caching = None;
            }
            _ => {}
        }
    }

    fn subscribe(&mut self, topic: usize, names: Args<'_>) {
        for name in names {
            if self.names[topic].insert(name.to_vec()) {
                self.names_bytes += NAME_BYTES + name.len();
            }
        }
    }

    fn unsubscribe(&mut self, topic: usize, names: Args<'_>) {
        let removed = match names.is_empty() {
            true => std::mem::take(&mut self.names[topic]),
            false => names.filter_map(|name| self.names[topic].take(name)).collect(),
        };
        for name in removed {
            self.names_bytes -= NAME_BYTES + name.len();
        }
    }

    /// Records that the client has received all Pub/Sub messages before `position`, plus `count`
    /// more frames at `position`.
    pub(crate) fn note_position(&mut self, position: Position, count: u32) {
        match &mut self.position {
            Some((known, seen_count)) if *known == position => *seen_count += count,
            known => *known = Some((position, count)),
        }
    }

    pub(crate) fn is_in_transaction(&self) -> bool {
        !self.transaction.list.is_empty()
    }

    pub(crate) fn is_watching(&self) -> bool {
        self.is_watching
    }

    fn is_tracking(&self) -> bool {
        !self.tracking.list.is_empty()
    }

    /// Whether the client receives client-side cache invalidations on this connection.
    fn has_cache(&self) -> bool {
        self.is_tracking() && self.settings.contains_key(&Setting::Resp3)
    }

    /// Call this when the client may have missed client-side cache invalidations. Returns the bytes
    /// to send to the client.
    pub(crate) fn invalidate_cache(&mut self) -> &'static [u8] {
        let is_needed =
            rule!(InvalidationWaitsForResp3, self.is_tracking(), instead_of = self.has_cache());
        self.has_pending_invalidation = rule!(RerouteInvalidatesCache, is_needed);
        self.take_invalidation().unwrap_or_default()
    }

    /// Returns the message that invalidates all keys, if one is pending. For a RESP2 client, the
    /// message stays pending until the client sends `HELLO 3`.
    pub(crate) fn take_invalidation(&mut self) -> Option<&'static [u8]> {
        (self.has_cache() && std::mem::take(&mut self.has_pending_invalidation))
            .then_some(INVALIDATE_ALL)
    }

    fn is_subscriber(&self) -> bool {
        self.names_bytes > 0
    }

    /// Whether the node rejects ordinary commands, as it does for a RESP2 subscriber.
    pub(crate) fn accepts_only_subscriptions(&self) -> bool {
        self.is_subscriber() && !self.mode.is_resp3
    }

    /// Whether the client needs an upstream connection even while idle.
    pub(crate) fn expects_pushes(&self) -> bool {
        self.is_subscriber() || self.has_cache()
    }

    /// Whether this is a subscriber that can be resumed, and gets no pushes other than messages.
    pub(crate) fn expects_only_messages(&self) -> bool {
        self.is_subscriber() && self.can_reroute() && !self.is_tracking()
    }

    /// Whether the client redirects its `CLIENT TRACKING` invalidations to another connection, or
    /// can be the target of such a redirect.
    pub(crate) fn takes_part_in_redirect(&self) -> bool {
        self.has_redirect || self.names[0].contains(INVALIDATIONS)
    }

    pub(crate) fn can_reroute(&self) -> bool {
        let has_no_position = self.is_subscriber() && self.position.is_none();
        let is_unknown = self.is_muted || self.is_uncertain || has_no_position;
        !(self.is_monitor || self.takes_part_in_redirect() || is_unknown)
    }

    /// Whether the client can be rerouted without noticing anything but a new `CLIENT ID`.
    pub(crate) fn reroutes_transparently(&self) -> bool {
        // `CLIENT TRACKING` matters even for a RESP2 client. The node tracks its reads too, because
        // the client may switch to RESP3 with `HELLO 3` later.
        let has_keys =
            rule!(TrackingClientUsesItsOwnUpstream, self.is_tracking()) || self.is_watching;
        self.can_reroute() && !self.expects_pushes() && !has_keys && !self.is_in_transaction()
    }

    /// Returns the state of a new connection that has only authenticated as this one has.
    pub(crate) fn with_only_credentials(&self) -> State {
        let credentials = self.credentials().map(|it| (Setting::Auth, it.to_buf()));
        State { settings: credentials.into_iter().collect(), ..State::default() }
    }

    pub(crate) fn credentials(&self) -> Option<Command<'_>> {
        self.settings.get(&Setting::Auth).map(CommandBuf::as_command)
    }

    /// Returns the first commands for a new upstream connection. `CLIENT SETINFO` comes before
    /// `AUTH`, because it is always allowed before authentication, whereas the user may lack
    /// permission to run it.
    pub(crate) fn handshake(&self) -> impl Iterator<Item = Command<'_>> {
        let order = rule!(
            LibraryInfoPrecedesAuth,
            [Setting::LibraryName, Setting::LibraryVersion, Setting::Auth],
            instead_of = [Setting::Auth, Setting::LibraryName, Setting::LibraryVersion]
        );
        order.into_iter().filter_map(|it| self.settings.get(&it)).map(CommandBuf::as_command)
    }

    /// Returns the commands to replay after authentication, each with a flag for whether it
    /// originally failed. If a command has a different outcome on the new node, the gateway
    /// abandons that connection.
    pub(crate) fn commands_to_replay(&self) -> impl Iterator<Item = (Command<'_>, bool)> {
        let settings = self.settings.range(Setting::Name..).map(|(_, it)| (it.as_command(), false));
        let queued_count = rule!(RerouteReplaysQueuedCommands, usize::MAX, instead_of = 1);
        let queued = self.transaction.list.iter().take(queued_count);
        let others = self.tracking.list.iter().chain(&self.caching).chain(queued);
        settings.chain(others.map(|it| (it.command.as_command(), it.has_failed)))
    }

    pub(crate) fn resumption(&self) -> Option<Resumption> {
        let (position, seen_count) = self.position.filter(|_| self.is_subscriber())?;
        let names = self.names.each_ref().map(|names| names.iter().cloned().collect());
        Some(Resumption {
            position,
            seen_count: rule!(ResumptionSkipsSeenFrames, seen_count),
            names,
        })
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let settings_bytes: usize = self.settings.values().map(command_bytes).sum();
        settings_bytes + self.tracking.bytes + self.transaction.bytes + self.names_bytes
    }
}
