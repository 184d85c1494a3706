//! Tests both sides of a node without sockets or disks, focusing on requests that wait for a slot,
//! for a leader, or for a slow reader.

mod batches;
mod commands;
mod expired;
mod following;
mod greedy;
mod holding;
mod long_requests;
mod memory;
mod single_node;
mod threads;

use paxos::{
    Ballot, BatchId, Configuration, Envelope, Member, Message, NodeId, Now, OnDisk, Output,
    Replica, Settings, Slot, Value,
};

use super::Engine;
use crate::consensus::{Effects, RestoredState};
use crate::data::clients::{Call, ClientId};
use crate::log::batch::BatchBuilder;
use crate::log::entry::{Entry, Head};
use crate::log::order::{BatchName, ProcessId};
use store::commands::ConnectionState;
use store::resp::CommandBuf;

/// Returns a log entry with one batch from node 9. `start` and `number` identify the batch.
pub(crate) fn entry<A: AsRef<[u8]>>(
    head: Head,
    (start, number): (u64, u64),
    commands: impl IntoIterator<Item = impl AsRef<[A]>>,
) -> Value {
    let mut batch = BatchBuilder::default();
    for argv in commands {
        let argv: Vec<&[u8]> = argv.as_ref().iter().map(AsRef::as_ref).collect();
        batch.push(
            &argv,
            Call::of(CommandBuf::of(&argv).as_command()).is_ok_and(|it| it.spec.produces()),
        );
    }
    let name = BatchName { node: NodeId(9), process: ProcessId { start, nonce: 0 }, number };
    let id = BatchId { incarnation: start, counter: number };
    Value::Batch { id, payload: Entry::encode(head, &[batch.finish(name)]) }
}

/// Returns a log entry with one command. The entry looks like the first batch after a node restart,
/// so it is executed if `start` is higher than in earlier slots.
pub(crate) fn write(start: u64, argv: &[impl AsRef<[u8]>]) -> Value {
    entry(Head { stamp_ms: 1, ..Head::default() }, (start, 0), [argv])
}

pub(crate) struct TestNode {
    pub(crate) engine: Engine,
    effects: Effects,
    now: Now,
}

impl TestNode {
    /// Creates node 1 of a cluster with this many voters.
    pub(crate) fn new(voters: u32) -> TestNode {
        TestNode::seeded(voters, 0)
    }

    fn seeded(voters: u32, seed: u64) -> TestNode {
        TestNode::with(voters, seed, config::Behaviour { hold_ms: 1_000, ..Default::default() })
    }

    fn with(voters: u32, seed: u64, behaviour: config::Behaviour) -> TestNode {
        let members = (1..=voters).map(|id| {
            let client_address = format!("10.0.0.{id}:7379");
            (NodeId(id), Member { client_address, ..Member::default() })
        });
        let configuration = Configuration { members: members.collect(), ..Default::default() };
        let now = Now { mono_us: 1_000_000, wall_ms: 1_000_000 };
        let mut output = Output::default();
        let settings = Settings::new(NodeId(1), 7, 0);
        let on_disk = OnDisk::default();
        let loaded = RestoredState::empty(configuration.clone());
        let replica = Replica::start(settings, configuration, on_disk, now, &mut output);
        let process = ProcessId { start: 1, nonce: seed };
        let engine = Engine::new(replica, loaded, behaviour, process, output, now);
        TestNode { engine, effects: Effects::default(), now }
    }

    /// Runs event loop iterations until the node has no more work and no more records to write.
    /// Each record is treated as fsynced immediately.
    pub(super) fn run_until_idle(&mut self) {
        loop {
            self.effects.records.clear();
            self.engine.run_iteration(self.now, &mut self.effects);
            if self.effects.records.is_empty() && !self.effects.more {
                self.engine.check_invariants();
                return;
            }
            self.engine.synced(self.now, self.effects.position);
        }
    }

    /// Returns the leader of a single-node cluster, and a client.
    fn single() -> (TestNode, ClientId) {
        TestNode::single_with_steps(config::STEPS_MAX_DEFAULT)
    }

    fn single_with_steps(steps_max: u64) -> (TestNode, ClientId) {
        let behaviour = config::Behaviour { hold_ms: 1_000, steps_max, ..Default::default() };
        let mut node = TestNode::with(1, 0, behaviour);
        node.advance(500_000);
        let client = node.connect();
        (node, client)
    }

    pub(super) fn advance(&mut self, us: u64) {
        self.now.mono_us += us;
        self.engine.tick(self.now);
        self.run_until_idle();
    }

    fn deliver(&mut self, from: u32, message: Message) {
        self.engine.received(self.now, Envelope { from: NodeId(from), to: NodeId(1), message });
    }

    fn receive(&mut self, from: u32, message: Message) {
        self.deliver(from, message);
        self.run_until_idle();
    }

    /// Makes this node the leader of three voters. n2 votes for this node and grants it a lease.
    fn lead_under_a_lease(&mut self) -> Ballot {
        // After startup, a node must wait until any older lease has expired.
        self.advance(150_000);
        let (replica, output) = self.engine.replica_mut();
        assert!(replica.take_over(self.now, output));
        self.run_until_idle();
        let ballot = self.engine.replica.preparing().expect("phase 1");
        let first = Slot::FIRST;
        let (entries, wall_ms) = (Vec::new(), 1);
        let (from_slot, to_slot, first_unchosen) = (first, None, first);
        self.receive(
            2,
            Message::Promise { ballot, from_slot, to_slot, entries, first_unchosen, wall_ms },
        );
        // The leader's first entries are a no-op and a time mark (an entry that carries only a
        // timestamp).
        for slot in [first, first.next()] {
            self.receive(2, Message::Accepted { ballot, slot, first_unchosen: slot });
        }
        self.effects.sends.clear();
        self.advance(25_000);
        let sequence = self.effects.sends.iter().find_map(|envelope| match &envelope.message {
            Message::Heartbeat(heartbeat) if heartbeat.requests_grant => Some(heartbeat.sequence),
            _ => None,
        });
        let (sequence, length_us) = (sequence.expect("a heartbeat"), 100_000);
        self.receive(2, Message::Grant { ballot, sequence, length_us });
        assert!(self.engine.replica.holds_lease(self.now, ballot));
        ballot
    }

    pub(super) fn connect(&mut self) -> ClientId {
        self.engine
            .data
            .clients
            .table
            .open(|id| ConnectionState::new(id, "a:1".into(), "b:1".into(), true, 0))
    }

    pub(super) fn submit(&mut self, client: ClientId, words: &[&[u8]]) {
        let left = self.engine.data.command(self.now, client, CommandBuf::of(words).as_command());
        assert!(left.is_none(), "expected a command that needs the store");
    }

    fn read_text(&mut self, client: ClientId) -> String {
        String::from_utf8(self.read(client)).expect("valid UTF-8")
    }

    /// Removes and returns all replies that the node has for this client.
    pub(super) fn read(&mut self, client: ClientId) -> Vec<u8> {
        self.engine.data.clients.table.get_mut(client).expect("the client exists").take_replies()
    }

    fn waiting_bytes(&self, client: ClientId) -> usize {
        self.engine.data.clients.table.get(client).expect("the client exists").reply_bytes()
    }

    /// Reads this client's replies for `ticks` ticks. Returns all bytes, and the largest number of
    /// bytes read in one tick.
    fn read_for_ticks(&mut self, client: ClientId, ticks: usize) -> (Vec<u8>, usize) {
        let (mut received, mut longest) = (Vec::new(), 0);
        for _ in 0..ticks {
            self.advance(5_000);
            let out = self.read(client);
            longest = longest.max(out.len());
            received.extend(out);
        }
        (received, longest)
    }
}

/// PITFALLS 42: a client requests many long values and reads slowly. The node produces replies only
/// as fast as the client reads them, and loses none.
#[test]
fn replies_are_produced_only_as_fast_as_the_client_reads() {
    const VALUE_BYTES: usize = 1 << 20;
    const REQUESTS: usize = 100;
    let mut node = TestNode::new(1);
    node.advance(500_000);
    assert!(node.engine.replica.is_ready_to_serve());
    let client = node.connect();
    node.submit(client, &[b"SET", b"k", &vec![b'v'; VALUE_BYTES]]);
    node.run_until_idle();
    assert_eq!(node.read(client), b"+OK\r\n");
    for _ in 0..REQUESTS {
        node.submit(client, &[b"GET", b"k"]);
    }
    let (received, longest) = node.read_for_ticks(client, 10 * REQUESTS);
    assert_eq!(received.len(), REQUESTS * (VALUE_BYTES + "$1048576\r\n\r\n".len()));
    assert!(longest <= 10 << 20, "{longest} bytes were buffered at once");
    // Send more requests without reading the replies. The node must stop producing replies for this
    // client.
    for _ in 0..REQUESTS {
        let value = vec![b'v'; VALUE_BYTES];
        node.submit(client, &[b"GETSET", b"k", &value]);
        node.submit(client, &[b"GET", b"k"]);
    }
    (0..50).for_each(|_| node.advance(5_000));
    let waiting =
        node.engine.data.clients.table.get(client).expect("the client exists").reply_bytes();
    assert!(waiting <= 64 << 20, "{waiting} bytes are buffered for a client that is not reading");
}

/// A read can be slow even though its reply is short. Another thread serves it (PITFALLS 46).
#[test]
fn heavy_read_with_a_short_reply_is_long() {
    let (mut node, client) = TestNode::single();
    node.submit(client, &[b"MSET", b"a", &[b'a'; 1_000], b"b", &[b'b'; 1_000]]);
    node.run_until_idle();
    node.read(client);
    node.submit(client, &[b"LCS", b"a", b"b", b"LEN"]);
    let read = node.long_read();
    assert_eq!(node.read(client), b"");
    node.engine.data.finish_task(read.run());
    assert_eq!(node.read(client), b":0\r\n");
}

/// PITFALLS 29: the leader's process is paused for longer than its lease while a client waits for a
/// read. The lease must not confirm the read, so the leader starts a quorum round.
#[test]
fn lease_does_not_confirm_a_read_after_a_long_process_pause() {
    for paused_us in [0, 10_000, 90_000, 5_000_000] {
        let mut node = TestNode::new(3);
        node.lead_under_a_lease();
        let client = node.connect();
        node.submit(client, &[b"GET", b"k"]);
        node.now.mono_us += paused_us;
        node.effects.sends.clear();
        // The data thread resumes first. The lease in its mailbox dates from before the pause.
        node.engine.run_data_iteration(node.now, &mut Default::default());
        node.engine.consensus.run_iteration(node.now, &mut node.effects);
        let asks = |envelope: &Envelope| matches!(envelope.message, Message::Confirm { .. });
        let asks_a_quorum = node.effects.sends.iter().any(asks);
        let replies = node.read(client);
        let in_time = paused_us < 79_000;
        assert_eq!(replies.is_empty(), !in_time, "paused for {paused_us} µs: {replies:?}");
        assert_eq!(asks_a_quorum, !in_time, "paused for {paused_us} µs");
    }
}

/// Later commands on a connection wait for the reply to its `KEYS`.
#[test]
fn keys_sees_only_the_earlier_writes_of_its_connection() {
    const KEYS: usize = 30_000;
    let mut node = TestNode::new(1);
    node.advance(500_000);
    let one = node.connect();
    for first in (0..KEYS).step_by(1_000) {
        let keys: Vec<String> = (first..first + 1_000).map(|key| format!("key{key}")).collect();
        let pairs = keys.iter().flat_map(|key| [key.as_bytes(), b"v"]);
        let words: Vec<&[u8]> = [&b"MSET"[..]].into_iter().chain(pairs).collect();
        node.submit(one, &words);
        node.run_until_idle();
    }
    node.read(one);
    // One connection sends a write, `KEYS` and another write. `KEYS` must see only the first write.
    node.submit(one, &[b"SET", b"key-own", b"v"]);
    node.submit(one, &[b"KEYS", b"key*"]);
    node.submit(one, &[b"SET", b"key-late", b"v"]);
    node.advance(50_000);
    let text = node.read_text(one);
    assert!(text.starts_with(&format!("+OK\r\n*{}\r\n", KEYS + 1)), "{}", &text[..40]);
    assert!(text.contains("key-own") && !text.contains("key-late"));
    assert!(text.ends_with("\r\n+OK\r\n"));
    assert_eq!(node.engine.data.store.len(), KEYS + 2);
}

/// A key has expired by the clock but not yet by the log's timestamps. `KEYS` waits until the log
/// contains a newer timestamp.
#[test]
fn keys_command_waits_for_a_new_timestamp() {
    let (mut node, client) = TestNode::single();
    node.submit(client, &[b"SET", b"short", b"v", b"PX", b"100"]);
    node.submit(client, &[b"SET", b"long", b"v"]);
    node.run_until_idle();
    assert_eq!(node.read(client), b"+OK\r\n+OK\r\n");
    node.now.mono_us += 200_000;
    node.submit(client, &[b"KEYS", b"*"]);
    node.run_until_idle();
    (0..3).for_each(|_| node.advance(20_000));
    assert_eq!(node.read(client), b"*1\r\n$4\r\nlong\r\n");
}

/// A pattern takes extremely long to match. `KEYS` returns an error, and other clients are not
/// delayed.
#[test]
fn slow_pattern_is_rejected() {
    let (mut node, client) = TestNode::single_with_steps(1_000_000);
    let key = vec![b'a'; 60_000];
    node.submit(client, &[b"SET", &key, b"v"]);
    let slow = [&b"*"[..], &[b'a'; 4_000], b"b"].concat();
    for words in [&[&b"KEYS"[..], &slow][..], &[b"SCAN", b"0", b"MATCH", &slow]] {
        node.submit(client, words);
        (0..5).for_each(|_| node.advance(5_000));
        let reply = node.read_text(client);
        assert!(reply.contains("it ran too long"), "{reply}");
    }
    // A pattern with many stars is allowed if it is fast.
    let stars = [&b"a*".repeat(50)[..], b"b"].concat();
    node.submit(client, &[b"KEYS", &stars]);
    (0..5).for_each(|_| node.advance(5_000));
    assert_eq!(node.read(client), b"*0\r\n");
}

/// One connection sends a write and many long reads. The node produces replies only as fast as the
/// client reads them, and each read sees the write.
#[test]
fn long_reads_after_a_write_wait_for_the_client() {
    const VALUE_BYTES: usize = 1 << 20;
    const REQUESTS: usize = 60;
    let (mut node, client) = TestNode::single();
    node.submit(client, &[b"SET", b"k", &vec![b'v'; VALUE_BYTES]]);
    node.run_until_idle();
    assert_eq!(node.read(client), b"+OK\r\n");
    node.submit(client, &[b"SET", b"x", b"1"]);
    for _ in 0..REQUESTS {
        node.submit(client, &[b"GET", b"k"]);
    }
    node.submit(client, &[b"GET", b"x"]);
    node.submit(client, &[b"SET", b"x", b"2"]);
    let (received, longest) = node.read_for_ticks(client, 10 * REQUESTS);
    assert!(received.ends_with(b"$1\r\n1\r\n+OK\r\n"), "the last two requests must run in order");
    assert!(received.len() > REQUESTS * VALUE_BYTES);
    assert!(longest <= 10 << 20, "{longest} bytes were buffered at once");
}

/// PITFALLS 66: a transaction and its watched keys form one log entry. If this entry is too large
/// for a message, the leader rejects the transaction.
#[test]
fn oversized_transaction_is_rejected() {
    let (mut node, client) = TestNode::single();
    let most = config::Behaviour::default().command_bytes() as usize - 200;
    let watched: Vec<Vec<u8>> = (0..most / 60_000).map(|n| vec![n as u8; 60_000]).collect();
    let watched: Vec<&[u8]> = watched.iter().map(Vec::as_slice).collect();
    node.submit(client, &[&[&b"WATCH"[..]], &watched[..]].concat());
    node.submit(client, &[b"MULTI"]);
    node.submit(client, &[b"SET", b"k", &vec![b'v'; most]]);
    node.submit(client, &[b"EXEC"]);
    node.run_until_idle();
    let replies = node.read_text(client);
    assert!(replies.contains("-EXECABORT Transaction discarded because of: the transaction, together with its watched keys, is longer"), "{replies}");
    node.submit(client, &[b"EXISTS", b"k"]);
    node.run_until_idle();
    assert_eq!(node.read(client), b":0\r\n");
}

/// The leader's disk is full. It rejects transactions that add data, but accepts those that only
/// delete or read.
#[test]
fn full_disk_rejects_only_transactions_that_add_data() {
    let (mut node, client) = TestNode::single();
    node.engine.set_can_accept(true, true);
    node.run_until_idle();
    for (command, expected) in [
        (&[&b"DEL"[..], b"k"][..], "*1\r\n:0"),
        (&[b"SET", b"k", b"v"], "-EXECABORT"),
        (&[b"SET", b"k", b"v", b"NONSENSE"], "-EXECABORT"),
        (&[b"GET", b"k"], "*1\r\n$-1"),
    ] {
        node.submit(client, &[b"MULTI"]);
        node.submit(client, command);
        node.submit(client, &[b"EXEC"]);
        node.run_until_idle();
        let replies = node.read_text(client);
        let replies = replies.strip_prefix("+OK\r\n+QUEUED\r\n").unwrap_or(&replies);
        assert!(replies.starts_with(expected), "{command:?}: {replies}");
    }
}

/// A membership change stays in progress until it is on disk. Otherwise the node could trust a
/// removed member's key again after a crash.
#[test]
fn change_is_in_progress_until_the_follower_has_it_on_disk() {
    let mut node = TestNode::new(3);
    let removal =
        node.engine.configuration().with_change(&paxos::Change::Remove(NodeId(3))).unwrap();
    let configuration = Configuration { slot: Slot(1), ..removal };
    let values =
        vec![Value::Configuration { id: BatchId { incarnation: 2, counter: 1 }, configuration }];
    node.deliver(2, Message::Chosen { first: Slot(1), values });
    assert!(!node.engine.configuration().contains(NodeId(3)));
    assert!(node.engine.replica.change_is_in_progress());
    node.run_until_idle();
    assert!(!node.engine.replica.change_is_in_progress());
}

/// The configuration in slot 1 requires a store version that this binary does not support. The node
/// applies no later slots, and its message tells the operator what to do. It keeps the log entries
/// for a newer binary.
#[test]
fn unsupported_store_version_stops_apply() {
    let mut node = TestNode::new(3);
    let previous = node.engine.configuration().clone();
    let configuration = Configuration { number: 1, slot: Slot(1), store_version: 2, ..previous };
    let id = BatchId { incarnation: 2, counter: 1 };
    let ballot = Ballot { configuration: 1, ..Ballot::ZERO };
    let values = vec![
        Value::Configuration { id, configuration: configuration.clone() },
        entry(Head { ballot, ..Head::default() }, (1, 0), [["SET", "k", "v"]]),
    ];
    let message = Message::Chosen { first: Slot(1), values };
    node.engine.received(node.now, Envelope { from: NodeId(2), to: NodeId(1), message });
    node.run_until_idle();
    let error =
        node.engine.unsupported_store_version().expect("this binary does not support version 2");
    assert!(
        error.to_string().contains("version 2, but this release supports only up to 1"),
        "{error}"
    );
    assert_eq!((node.engine.first_unapplied(), node.engine.data.store.len()), (Slot(2), 0));
    assert_eq!(node.engine.configuration(), &configuration);
    // The node must also reject a snapshot that requires the unsupported store version.
    let mut node = TestNode::new(3);
    assert!(!node.engine.discard_store(node.now, Slot(9), &configuration));
    assert!(node.engine.unsupported_store_version().is_some() && node.engine.replica.has_store());
}
