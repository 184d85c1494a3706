//! Our side of the comparison: the parser and a single node that leads its own cluster. There is no
//! socket and no disk, so the node's records need no fsync.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use node::consensus::Effects;
use node::consensus::RestoredState;
use node::data::clients::ClientId;
use node::engine::Engine;
use node::log::order::ProcessId;
use paxos::{Configuration, Member, NodeId, Now, OnDisk, Output, Replica, Settings};
use store::commands::{self, CommandContext, ConnectionState, ServerStats, ServerView};
use store::resp::{Command, RequestLimits, RequestParser};
use store::{Loader, STORE_VERSION_NEWEST, Users};

/// The server view for the command handlers: a single-node cluster that is open to all clients.
struct SingleNodeView;

impl ServerView for SingleNodeView {
    fn cluster(&self) -> commands::ClusterView {
        let host = "127.0.0.1".to_owned();
        let own =
            commands::MemberView { id: 1, host, port: 6379, peer_port: 7380, reachable: true };
        commands::ClusterView { own_id: 1, members: vec![own], ..Default::default() }
    }
    fn users(&self) -> Arc<Users> {
        Arc::default()
    }
    fn is_open(&self) -> bool {
        true
    }
    fn connections(&self) -> Vec<ConnectionState> {
        Vec::new()
    }
    fn stats(&self) -> ServerStats {
        ServerStats {
            connection_count: 1,
            settings: config::Behaviour {
                connections_max: 10_000,
                command_bytes_max: 512 << 20,
                ..Default::default()
            },
            ..ServerStats::default()
        }
    }
    fn wall_clock(&self) -> Duration {
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap()
    }
    fn followers_with_last_write(&self) -> usize {
        0
    }
}

pub(crate) struct Ours {
    node: Engine,
    id: ClientId,
    parser: RequestParser,
    /// Current time of the node's monotonic clock, in µs.
    mono_us: u64,
    close: bool,
}

impl Ours {
    pub(crate) fn new() -> Ours {
        let only = NodeId(1);
        let configuration = Configuration {
            members: [(only, Member::default())].into_iter().collect(),
            store_version: STORE_VERSION_NEWEST,
            ..Configuration::default()
        };
        let now = Now { mono_us: 1, wall_ms: wall_ms() };
        let mut output = Output::default();
        let nothing = OnDisk::default();
        let settings =
            Settings { store_version_newest: STORE_VERSION_NEWEST, ..Settings::new(only, 1, 1) };
        let loaded = RestoredState::empty(configuration.clone());
        let replica = Replica::start(settings, configuration, nothing, now, &mut output);
        let behaviour = config::Behaviour::default();
        let process = ProcessId { start: 1, nonce: 1 };
        let mut node = Engine::new(replica, loaded, behaviour, process, output, now);
        let id = node
            .data
            .clients
            .table
            .open(|id| ConnectionState::new(id, String::new(), String::new(), true, 0));
        let mut ours =
            Ours { node, id, parser: RequestParser::default(), mono_us: 1, close: false };
        for _ in 0..1_000 {
            if ours.node.log_time_ms(ours.now()).is_some() {
                return ours;
            }
            ours.run_iteration();
        }
        panic!("the only node is still not the leader after {} us", ours.mono_us);
    }

    fn now(&self) -> Now {
        Now { mono_us: self.mono_us, wall_ms: wall_ms() }
    }

    /// Advances the node's clock by 5 ms, then runs the node until its new records are synced and
    /// the results are processed.
    fn run_iteration(&mut self) {
        self.mono_us += 5_000;
        let (now, mut effects) = (self.now(), Effects::default());
        self.node.tick(now);
        self.node.run_iteration(now, &mut effects);
        self.node.synced(now, effects.position);
        self.node.run_iteration(now, &mut effects);
    }

    /// Returns the reply to one command. The command is sent as bytes and parsed again.
    pub(crate) fn run(&mut self, command: &[Vec<u8>]) -> Vec<u8> {
        let bytes = super::frames::request(command);
        let replies = self.raw(&bytes);
        assert!(!self.close, "the connection was closed by {}", super::show_command(command));
        replies
    }

    /// Checks that the stored state hash matches the records in the store. Loading a snapshot
    /// recomputes the hash.
    pub(crate) fn check_state_hash(&mut self) {
        let store = &self.node.data.store;
        let mut loader = Loader::for_verification(store.snapshot_head(), store.version());
        store.clone().snapshot_chunks(|chunk| loader.add(chunk)).expect("complete records");
        loader.finish().expect("the state hash matches the records");
    }

    /// Sends these bytes to the node, and returns all replies. Stops when the node closes the
    /// connection.
    pub(crate) fn raw(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut rest = bytes;
        let limits = RequestLimits::authenticated(512 << 20);
        // The parser is moved out of `self`, because a command changes `self` while its arguments
        // borrow the parser.
        let mut parser = std::mem::take(&mut self.parser);
        while !self.close {
            match parser.parse(rest, &limits) {
                Ok(None) => break,
                Ok(Some(request)) => {
                    rest = &rest[request.consumed..];
                    if !request.command.is_empty() {
                        self.command(request.command);
                    }
                }
                Err(error) => {
                    self.node.data.clients.reply_protocol_error(self.id, &error.reply());
                    self.close = true;
                }
            }
        }
        self.parser = parser;
        self.replies()
    }

    fn command(&mut self, command: Command<'_>) {
        let now = self.now();
        let Some(spec) = self.node.data.command(now, self.id, command) else { return };
        let session = self.node.data.clients.table.get_mut(self.id).expect("it is open");
        let activity = &mut store::activity::Activity::default();
        let mut context = CommandContext::new(&mut session.connection, &SingleNodeView, activity);
        let reply = commands::execute_local(spec, &mut context, command);
        self.close = spec.connection_effect == commands::ConnectionEffect::Closes;
        self.node.data.send_local_reply(now, self.id, spec, reply);
    }

    /// Runs the node until every request has its reply. Returns the replies.
    fn replies(&mut self) -> Vec<u8> {
        for _ in 0..1_000 {
            let session = self.node.data.clients.table.get_mut(self.id).expect("it is open");
            if !session.has_pending() {
                return session.take_replies();
            }
            self.run_iteration();
        }
        panic!("a request has no reply after a thousand iterations");
    }
}

fn wall_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}
