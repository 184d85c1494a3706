//! Tests slow commands and long replies, which must not delay other clients more than necessary
//! (PITFALLS 46).

use paxos::Slot;

use super::TestNode;
use crate::data::clients::{ClientId, Stage};
use crate::data::{self, BackgroundTask};
use store::resp::Protocol;

const PAIRS: usize = 50_000;

fn mset(value: &str) -> Vec<Vec<u8>> {
    let pairs = (0..PAIRS).flat_map(|number| [format!("k{number}"), value.to_owned()]);
    std::iter::once("MSET".to_owned()).chain(pairs).map(String::into_bytes).collect()
}

fn with_many_keys(command: &str) -> Vec<Vec<u8>> {
    let keys = (0..2_000).map(|number| format!("k{number}"));
    std::iter::once(command.to_owned()).chain(keys).map(String::into_bytes).collect()
}

impl TestNode {
    fn submit_args(&mut self, client: ClientId, words: &[Vec<u8>]) {
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        self.submit(client, &words);
    }

    /// Creates 10,000 keys with this TTL in milliseconds.
    pub(super) fn set_expiring_keys(&mut self, client: ClientId, lifetime_ms: &str) {
        for number in 0..10_000 {
            let key = format!("k{number}");
            self.submit(client, &[b"SET", key.as_bytes(), b"v", b"PX", lifetime_ms.as_bytes()]);
        }
        self.run_until_idle();
    }

    /// Runs both sides until the data side hands a read to a background thread, and returns that
    /// task.
    pub(super) fn long_read(&mut self) -> BackgroundTask {
        let mut effects = data::Effects::default();
        for _ in 0..6 {
            self.engine.consensus.run_iteration(self.now, &mut self.effects);
            self.engine.synced(self.now, self.effects.position);
            self.engine.run_data_iteration(self.now, &mut effects);
        }
        self.engine.data.begin_task().expect("a read is handed to a background thread")
    }
}

/// Another thread serves a long read from a copy of the store. Meanwhile, another client changes
/// the keys. The read sees none of these changes, and the next read on its connection waits for it.
#[test]
fn long_read_delays_only_its_own_connection() {
    let many = [&[&b"EXISTS"[..]][..], &[&b"long"[..]; 5_000]].concat();
    for (words, reply) in [
        (&[&b"GET"[..], b"long"][..], "$3145728\r\n"),
        (&[b"GETRANGE", b"long", b"0", b"-1"], "$3145728\r\n"),
        (&many, ":5000\r\n"),
    ] {
        let (mut node, client) = TestNode::single();
        let other = node.connect();
        node.submit(other, &[b"SET", b"long", &vec![b'v'; 3 << 20]]);
        node.run_until_idle();
        node.submit(client, words);
        let read = node.long_read();
        node.submit(client, &[b"EXISTS", b"moved"]);
        node.submit(other, &[b"RENAME", b"long", b"moved"]);
        node.submit(other, &[b"EXISTS", b"long"]);
        node.run_until_idle();
        assert_eq!(node.read_text(other), "+OK\r\n+OK\r\n:0\r\n");
        assert_eq!(node.read(client), b"");
        node.engine.data.finish_task(read.run());
        node.run_until_idle();
        let replies = node.read_text(client);
        assert!(replies.starts_with(reply) && replies.ends_with("\r\n:1\r\n"), "{replies:.40}");
    }
}

#[test]
fn script_made_endless_by_an_earlier_write_does_not_run_in_a_batch() {
    let (mut node, client) = TestNode::single_with_steps(5_000_000);
    node.submit(client, &[b"SET", b"loops", b"1"]);
    node.run_until_idle();
    node.submit(client, &[b"SET", b"loops", b"1e18"]);
    node.submit(client, &[b"EVAL_RO", b"for i = 1, redis.call('GET', 'loops') + 0 do end", b"0"]);
    assert_eq!(node.engine.data.clients.holding_count(), 1);
    node.run_until_idle();
    assert!(node.read_text(client).contains("it ran too long"));
}

/// Without cancellation, this script would run for hours.
#[test]
fn lua_loop_stops_when_its_task_is_canceled() {
    let (mut node, client) = TestNode::single_with_steps(1 << 42);
    node.submit(client, &[b"SET", b"k", b"v"]);
    node.run_until_idle();
    node.submit(client, &[b"EVAL_RO", b"while true do end", b"0"]);
    let task = node.long_read();
    let thread = std::thread::spawn(move || task.run());
    // Canceling earlier would stop the task before it enters its loop.
    std::thread::sleep(std::time::Duration::from_millis(100));
    node.engine.data.close(client);
    node.engine.data.finish_task(thread.join().unwrap());
}

/// A closed connection no longer counts toward the memory limit, so its reads must not stay queued
/// behind a long read.
#[test]
fn reads_of_a_closed_connection_are_dropped() {
    let (mut node, first) = TestNode::single();
    node.submit_args(first, &mset("v"));
    node.run_until_idle();
    node.submit(first, &[b"KEYS", b"*"]);
    let read = node.long_read();
    let [waiting, unconfirmed] = [(); 2].map(|()| node.connect());
    for client in [first, waiting] {
        node.submit(client, &[b"KEYS", b"*"]);
    }
    node.run_until_idle();
    node.submit(unconfirmed, &[b"KEYS", b"*"]);
    [first, waiting, unconfirmed].into_iter().for_each(|client| node.engine.data.close(client));
    node.run_until_idle();
    node.engine.data.finish_task(read.run());
    assert_eq!(node.engine.data.pending_count(), 0);
}

/// A client sends `HELLO 3` before it has the replies to its earlier requests. These replies still
/// use the earlier protocol.
#[test]
fn replies_use_the_protocol_of_their_requests() {
    let (mut node, client) = TestNode::single();
    node.submit(client, &[b"GETSET", b"k", b"v"]);
    let connection = &mut node.engine.data.clients.table.get_mut(client).expect("open").connection;
    connection.protocol = Protocol::Resp3;
    node.submit(client, &[b"GET", b"missing"]);
    node.run_until_idle();
    assert_eq!(node.read_text(client), "$-1\r\n_\r\n");
}

/// `WAIT` needs the slot of a client's last write. A read joins a batch if its client has an
/// unfinished write, but the read's slot must not be recorded as the last write.
#[test]
fn read_in_a_batch_is_not_the_last_write_of_its_client() {
    let (mut node, client) = TestNode::single();
    let write_slot = node.engine.first_unapplied();
    node.submit(client, &[b"SET", b"own", b"v"]);
    // Propose the write, but do not fsync it yet, so that the read joins the next batch.
    node.engine.run_iteration(node.now, &mut node.effects);
    node.submit(client, &[b"GET", b"own"]);
    node.run_until_idle();
    assert_eq!(node.read(client), b"+OK\r\n$1\r\nv\r\n");
    let last_write_slot = node.engine.data.clients.table.get(client).expect("open").last_write_slot;
    assert_eq!(Slot(last_write_slot), write_slot);
}

/// Four clients write 4 MB each. The writes are split into 16 parts in total, and each part takes
/// two seconds. A small write waits only for the part in flight. The large writes are not rejected,
/// even though they wait longer than `hold_ms`.
#[test]
fn small_write_overtakes_large_writes_on_a_slow_link() {
    let (mut node, small) = TestNode::single();
    let large = [(); 4].map(|()| node.connect());
    large.iter().for_each(|client| node.submit(*client, &[b"SET", b"k", &vec![b'v'; 4_000_000]]));
    for done in 1..=16 {
        node.engine.run_iteration(node.now, &mut node.effects);
        node.submit(small, &[b"INCR", b"n"]);
        for _ in 0..20 {
            node.now.mono_us += 100_000;
            node.engine.run_iteration(node.now, &mut node.effects);
        }
        node.engine.synced(node.now, node.effects.position);
        node.engine.run_iteration(node.now, &mut node.effects);
        assert_eq!(node.read_text(small), format!(":{done}\r\n"));
        let expected = if done % 4 == 0 { "+OK\r\n" } else { "" };
        assert_eq!(large.map(|client| node.read_text(client)).concat(), expected);
    }
}

/// A read of many keys is slow even though its reply is short, so an iteration serves only a few
/// such reads (PITFALLS 46).
#[test]
fn iteration_serves_few_reads_of_many_keys() {
    const REQUESTS: usize = 20;
    let (mut node, client) = TestNode::single();
    for _ in 0..REQUESTS {
        node.submit_args(client, &with_many_keys("EXISTS"));
    }
    let mut served = 0;
    while served < REQUESTS {
        node.engine.run_iteration(node.now, &mut node.effects);
        let replies = node.read_text(client).lines().count();
        assert!((1..=2).contains(&replies), "{replies} reads in one iteration");
        served += replies;
    }
}

/// One client can watch as many keys as fit into a command. If a `WATCH` is rejected, the next
/// transaction aborts.
#[test]
fn number_of_watched_keys_is_limited() {
    let (mut node, client) = TestNode::single();
    let watch = |prefix: char| -> Vec<Vec<u8>> {
        let keys = (0..8_000).map(|number| format!("{prefix:500}{number}"));
        std::iter::once("WATCH".to_owned()).chain(keys).map(String::into_bytes).collect()
    };
    node.submit_args(client, &watch('a'));
    node.submit_args(client, &watch('b'));
    node.submit(client, &[b"MULTI"]);
    node.submit(client, &[b"SET", b"k", b"v"]);
    node.submit(client, &[b"EXEC"]);
    node.run_until_idle();
    let rejected =
        "-ERR the watched keys are longer than 8388608 bytes (command_bytes_max in node.toml)";
    let expected = format!("+OK\r\n{rejected}\r\n+OK\r\n+QUEUED\r\n*-1\r\n");
    assert_eq!(node.read_text(client), expected);
}

/// One connection sends a write and many reads. The leader puts them all into one batch, and
/// produces all replies before the client can read one. Each read must get its value.
#[test]
fn reads_in_the_batch_of_a_write_get_their_values() {
    const VALUE_BYTES: usize = 45_000;
    const REQUESTS: usize = 250;
    let (mut node, client) = TestNode::single();
    node.submit(client, &[b"SET", b"k", &vec![b'v'; VALUE_BYTES]]);
    node.run_until_idle();
    assert_eq!(node.read(client), b"+OK\r\n");
    node.submit(client, &[b"SET", b"x", b"1"]);
    (0..REQUESTS).for_each(|_| node.submit(client, &[b"GET", b"k"]));
    node.run_until_idle();
    let expected_bytes = "+OK\r\n".len() + REQUESTS * (VALUE_BYTES + "$45000\r\n\r\n".len());
    assert_eq!(node.read(client).len(), expected_bytes);
}

/// Reads of a large hash are pipelined after a write. They must not join the write's batch, because
/// all their replies would then be produced at once.
#[test]
fn reads_of_a_large_hash_wait_for_the_client() {
    const REQUESTS: usize = 200;
    let (mut node, client) = TestNode::single();
    node.submit(client, &[b"HSET", b"h", b"f", &vec![b'v'; 200_000]]);
    node.run_until_idle();
    node.submit(client, &[b"SET", b"x", b"1"]);
    (0..REQUESTS).for_each(|_| node.submit(client, &[b"HGETALL", b"h"]));
    let (received, longest) = node.read_for_ticks(client, 10 * REQUESTS);
    assert!(received.len() > REQUESTS * 200_000, "some reads were rejected");
    assert!(longest <= 10 << 20, "{longest} bytes were buffered at once");
}

/// A short command returns one value a thousand times. Many clients send it after a write and read
/// nothing. Together they must not exceed the client memory limit by much.
#[test]
fn repeated_fields_count_against_client_memory() {
    let fields = [&[&b"HMGET"[..], b"h"][..], &[&b"f"[..]; 1_000]].concat();
    for (read, is_applied) in [
        (&fields[..], true),
        (&[b"HRANDFIELD", b"h", b"-1000", b"WITHVALUES"], true),
        (&fields, false),
    ] {
        let (mut node, writer) = TestNode::single();
        node.engine.data.clients.table.memory.limit_bytes(16 << 20);
        node.submit(writer, &[b"HSET", b"h", b"f", &[b'v'; 5_000]]);
        if is_applied {
            node.run_until_idle();
        }
        for _ in 0..20 {
            let client = node.connect();
            node.submit(client, &[b"SET", b"a", b"1"]);
            node.submit(client, read);
        }
        node.run_until_idle();
        let bytes = node.engine.data.clients.table.memory.bytes();
        assert!(bytes < 48 << 20, "{bytes} bytes");
    }
}

/// A pattern is slow to match on each of many keys. Without a limit on the total work, all other
/// long reads would wait for this `KEYS`.
#[test]
fn keys_has_one_limit_for_all_its_comparisons() {
    let (mut node, client) = TestNode::single_with_steps(1_000_000);
    for number in 0..50 {
        node.submit(client, &[b"SET", &[&[b'a'; 4_000][..], &[number]].concat(), b"v"]);
    }
    node.submit(client, &[b"KEYS", &[&b"*"[..], &[b'a'; 300], b"!"].concat()]);
    node.run_until_idle();
    assert!(node.read_text(client).contains("it ran too long"));
}

/// Twenty clients request many long values and read no replies. The node buffers only a limited
/// amount of unread replies per client, and makes the client's remaining reads wait. Those waiting
/// reads must not slow down iterations.
#[test]
fn unread_replies_do_not_slow_down_iterations() {
    const VALUE_BYTES: usize = 1 << 20;
    const REQUESTS: usize = 200;
    let mut node = TestNode::new(1);
    node.advance(500_000);
    let innocent = node.connect();
    node.submit(innocent, &[b"SET", b"long", &vec![b'v'; VALUE_BYTES]]);
    node.submit(innocent, &[b"SET", b"short", b"v"]);
    node.run_until_idle();
    node.read(innocent);
    let greedy: Vec<_> = (0..20).map(|_| node.connect()).collect();
    for client in &greedy {
        (0..REQUESTS).for_each(|_| node.submit(*client, &[b"GET", b"long"]));
    }
    // Connections are served round-robin, so this client gets its reply before the other clients'
    // earlier reads have finished.
    node.submit(innocent, &[b"GET", b"short"]);
    let iterations = (1..).find(|_| {
        node.engine.run_iteration(node.now, &mut node.effects);
        !node.read(innocent).is_empty()
    });
    assert!(
        iterations.is_some_and(|iterations| iterations <= greedy.len() + 2),
        "after {iterations:?} iterations"
    );
    node.run_until_idle();
    assert!(!node.effects.more);
    let held =
        greedy.iter().map(|client| node.engine.data.clients.table.get(*client).expect("open"));
    assert!(held.clone().all(|client| client.count_in(Stage::Read) > 180));
    assert!(
        held.map(crate::data::clients::Client::reply_bytes).sum::<usize>() < 20 * 10 * VALUE_BYTES
    );
    // One of the clients starts reading. It gets all its outstanding replies, in order.
    let (received, _) = node.read_for_ticks(greedy[0], 500);
    assert_eq!(received.len(), REQUESTS * (VALUE_BYTES + "$1048576\r\n\r\n".len()));
}

/// Without an argument limit, the reply to `COMMAND INFO client client …` could exhaust memory.
#[test]
fn commands_that_bypass_the_store_have_an_argument_limit() {
    let (mut node, client) = TestNode::single();
    node.submit(client, &[&[&b"COMMAND"[..], b"INFO"][..], &[&b"client"[..]; 2_000]].concat());
    let rejected =
        "-ERR too many arguments for 'command|info' command: at most 1024 are allowed\r\n";
    assert_eq!(node.read_text(client), rejected);
}

#[test]
fn key_may_be_as_long_as_a_value() {
    let (mut node, client) = TestNode::single();
    let key = vec![b'k'; 200_000];
    node.submit(client, &[b"SADD", &key, b"a", b"b"]);
    node.submit(client, &[b"SCARD", &key]);
    node.run_until_idle();
    assert_eq!(node.read_text(client), ":2\r\n:2\r\n");
}

/// The replies to later reads are ready before a scan of all keys finishes. Together they exceed
/// the limit for unread replies, but the client cannot read them yet, so they must not delay the
/// reply to the scan.
#[test]
fn replies_queued_behind_a_scan_do_not_delay_it() {
    const VALUE_BYTES: usize = 10_000;
    const REQUESTS: usize = 1_000;
    let (mut node, client) = TestNode::single();
    node.submit_args(client, &mset("v"));
    node.submit(client, &[b"SET", b"long", &vec![b'v'; VALUE_BYTES]]);
    node.run_until_idle();
    node.read(client);
    node.submit(client, &[b"KEYS", b"*"]);
    (0..REQUESTS).for_each(|_| node.submit(client, &[b"GET", b"long"]));
    let (received, _) = node.read_for_ticks(client, 500);
    assert!(received.len() > REQUESTS * VALUE_BYTES, "{} bytes", received.len());
}
