//! Tests many clients at the shared client memory limit, in virtual time. The test simulates their
//! sockets.

use super::TestNode;
use crate::data::clients::ClientId;

const LIMIT_BYTES: usize = 8 << 20;
const WRITE_BYTES: usize = LIMIT_BYTES / 4;
/// Bytes that a socket delivers per tick.
const READ_BYTES: usize = 16 << 10;

/// A client that sends a `SET` of `WRITE_BYTES`, or only its first `stops_at` bytes.
struct Writer {
    id: ClientId,
    sent_bytes: usize,
    stops_at: usize,
}

impl Writer {
    fn new(node: &mut TestNode, stops_at: usize) -> Writer {
        Writer { id: node.connect(), sent_bytes: 0, stops_at }
    }

    fn send_more(&mut self, node: &mut TestNode) {
        if self.sent_bytes < self.stops_at && node.engine.data.clients.table.has_room(self.id) {
            self.sent_bytes += READ_BYTES;
            node.engine.data.clients.table.note_received(self.id, self.sent_bytes % WRITE_BYTES);
            node.engine
                .data
                .clients
                .table
                .set_missing_bytes(self.id, WRITE_BYTES - self.sent_bytes);
            if self.sent_bytes == WRITE_BYTES {
                node.submit(self.id, &[b"SET", b"written", &vec![b'v'; WRITE_BYTES]]);
            }
        }
    }
}

impl TestNode {
    /// Returns a node with the memory limit set and the key `long` stored, and a client.
    fn with_limit() -> (TestNode, ClientId) {
        let (mut node, client) = TestNode::single();
        node.engine.data.clients.table.memory.limit_bytes(LIMIT_BYTES as u64);
        node.submit(client, &[b"SET", b"long", &vec![b'v'; WRITE_BYTES]]);
        node.run_until_idle();
        node.read(client);
        (node, client)
    }

    /// Advances time by `us` and runs one iteration. Returns the client that the node evicted, if
    /// any.
    pub(super) fn advance_and_evict(&mut self, us: u64) -> Option<ClientId> {
        self.advance(us);
        let (gone, _) = self.engine.data.clients.table.evict(self.now.mono_us)?;
        self.engine.data.close(gone);
        Some(gone)
    }

    /// Connects a client that leaves replies unread, stalls in the middle of a request, or writes a
    /// long value.
    fn connect_greedy(&mut self, kind: usize) -> Writer {
        let writer = Writer::new(self, [0, WRITE_BYTES / 2, WRITE_BYTES][kind % 3]);
        if writer.stops_at == 0 {
            self.submit(writer.id, &[b"MGET", b"long", b"long"]);
        }
        writer
    }
}

/// The limit is reached when each writer has sent a third of its value. Some iterations take three
/// seconds, as with a long script. At first, the log accepts no writes for four seconds.
#[test]
fn long_writes_that_together_exceed_the_limit_finish_one_at_a_time() {
    let (mut node, _) = TestNode::with_limit();
    let mut writers = [(); 12].map(|()| Writer::new(&mut node, WRITE_BYTES));
    for tick in 0..2_300 {
        node.engine.throttle_writers((tick < 800).then_some((0, 1 << 20)));
        for writer in &mut writers {
            writer.send_more(&mut node);
        }
        assert!(node.engine.data.clients.table.memory.bytes() <= LIMIT_BYTES + WRITE_BYTES);
        assert_eq!(node.advance_and_evict(if tick % 100 == 0 { 3_000_000 } else { 5_000 }), None);
    }
    for writer in writers {
        assert_eq!(node.read_text(writer.id), "+OK\r\n");
    }
}

/// 120 greedy clients reconnect as soon as they are evicted or get their reply.
#[test]
fn normal_client_never_waits_for_greedy_ones_that_reconnect() {
    let (mut node, normal) = TestNode::with_limit();
    let mut greedy = Vec::from_iter((0..120).map(|kind| node.connect_greedy(kind)));
    let (value, mut was_far_above) = ("v".repeat(6_000), false);
    for tick in 0..600 {
        let gone = node.advance_and_evict(5_000);
        for (kind, writer) in greedy.iter_mut().enumerate() {
            if gone == Some(writer.id) || writer.sent_bytes == WRITE_BYTES {
                node.engine.data.close(writer.id);
                *writer = node.connect_greedy(kind);
            }
            writer.send_more(&mut node);
        }
        // For a while, the machine has little free memory.
        let limit_bytes = if (200..400).contains(&tick) { LIMIT_BYTES / 2 } else { LIMIT_BYTES };
        node.engine.data.clients.table.memory.limit_bytes(limit_bytes as u64);
        was_far_above |= node.engine.data.clients.table.memory.is_far_above_limit();
        let get = format!("$6000\r\n{value}\r\n");
        for (words, reply) in
            [(&[&b"SET"[..], b"k", value.as_bytes()][..], "+OK\r\n"), (&[b"GET", b"k"], &get)]
        {
            node.engine.data.clients.table.note_activity(normal);
            assert!(node.engine.data.clients.table.has_room(normal), "in tick {tick}");
            node.submit(normal, words);
            node.run_until_idle();
            assert!(node.read_text(normal) == reply, "in tick {tick}");
        }
        assert!(node.engine.data.clients.table.memory.bytes() < 2 * LIMIT_BYTES, "in tick {tick}");
    }
    assert!(was_far_above);
}

#[test]
fn clients_that_read_nothing_are_evicted_while_a_writer_makes_progress() {
    let (mut node, _) = TestNode::with_limit();
    let readers = [(); 2].map(|()| node.connect_greedy(0).id);
    let mut writer = Writer::new(&mut node, WRITE_BYTES);
    let gone = (0..500).find_map(|_| {
        writer.sent_bytes %= WRITE_BYTES;
        node.read(writer.id);
        writer.send_more(&mut node);
        node.advance_and_evict(5_000)
    });
    assert!(gone.is_some_and(|id| readers.contains(&id)), "{gone:?}");
    assert_eq!(node.engine.data.store.peek(b"written").len(), WRITE_BYTES);
}

/// Connections whose long requests wait for memory accumulate, because the node cannot notice a
/// disconnect while it is not reading.
#[test]
fn waiting_long_requests_do_not_use_up_the_share_of_short_ones() {
    let (mut node, normal) = TestNode::with_limit();
    let holder = node.connect();
    node.engine.data.clients.table.note_received(holder, LIMIT_BYTES);
    let waiting = [(); 500].map(|()| (node.connect(), WRITE_BYTES));
    let clients = &mut node.engine.data.clients;
    for (id, bytes) in waiting.into_iter().chain([(normal, 100_000)]) {
        clients.table.note_received(id, 1_000);
        clients.table.set_missing_bytes(id, bytes);
        assert_eq!(clients.table.has_room(id), id == normal);
    }
}
