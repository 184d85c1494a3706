//! Tests the data and client memory limits (PITFALLS 42, 45).

use paxos::{Heartbeat, Message, Slot, Value};

use super::{TestNode, entry};
use crate::data::clients::ClientId;
use crate::log::entry::{Entry, Head};
use store::commands::ConnectionState;

const MIB: usize = 1 << 20;

impl TestNode {
    /// Creates a single-node cluster that can store `bytes` more bytes of data before it reaches
    /// its memory limit.
    fn with_store_room(bytes: usize) -> TestNode {
        let mut node = TestNode::new(1);
        node.advance(500_000);
        let bytes_max = node.engine.data.store.memory_bytes() + bytes;
        node.engine.set_free_memory_limit(Some(bytes_max as u64));
        node.run_until_idle();
        node
    }

    /// Returns the replies to all requests so far, split into lines.
    fn replies(&mut self, client: ClientId) -> Vec<String> {
        self.run_until_idle();
        let replies = String::from_utf8(self.read(client)).expect("valid UTF-8");
        replies.lines().map(str::to_owned).collect()
    }

    /// Pipelines all commands and returns how many were executed. The others must get Redis's
    /// out-of-memory error.
    #[track_caller]
    fn count_executed(&mut self, client: ClientId, commands: &[Vec<Vec<u8>>]) -> usize {
        for command in commands {
            let words: Vec<&[u8]> = command.iter().map(|word| &word[..]).collect();
            self.submit(client, &words);
        }
        let replies = self.replies(client);
        assert_eq!(replies.len(), commands.len());
        let rejected = replies.iter().filter(|reply| reply.starts_with('-'));
        for reply in rejected.clone() {
            assert!(reply.starts_with("-OOM command not allowed when used memory > 'maxmemory'."));
        }
        let limit = self.engine.own_bytes_max().unwrap_or(u64::MAX);
        assert!(self.engine.data.store.memory_bytes() as u64 <= limit, "{limit}");
        commands.len() - rejected.count()
    }
}

/// At the memory limit the node stops reading from clients, so idle clients must not hold enough
/// memory to reach that limit.
#[test]
fn idle_client_releases_its_pipeline_memory() {
    let (mut node, client) = TestNode::single();
    let before = node.engine.data.clients.table.memory.bytes();
    (0..500).for_each(|_| node.submit(client, &[b"EXISTS", b"a"]));
    node.run_until_idle();
    assert_eq!(node.read(client).len(), 500 * ":0\r\n".len());
    node.engine.data.clients.table.recount(client);
    assert!(node.engine.data.clients.table.memory.bytes() <= before);
}

/// The key `y` is still empty when the writes join their batch, so the size of their replies cannot
/// be predicted.
#[test]
fn writes_that_return_a_renamed_value_stay_near_the_memory_limit() {
    let (mut node, greedy) = TestNode::single();
    let other = node.connect();
    node.engine.data.clients.table.memory.limit_bytes(4 * MIB as u64);
    node.submit(greedy, &[b"SET", b"b", &vec![b'v'; MIB]]);
    assert_eq!(node.replies(greedy), ["+OK"]);
    node.submit(greedy, &[b"RENAME", b"b", b"y"]);
    (0..100).for_each(|_| node.submit(greedy, &[b"SET", b"y", b"x", b"NX", b"GET"]));
    node.submit(other, &[b"INCR", b"n"]);
    node.run_until_idle();
    let clients = &node.engine.data.clients;
    assert!(clients.table.memory.bytes() < 8 * MIB, "{} bytes", clients.table.memory.bytes());
    assert!(clients.table.get(greedy).unwrap().has_ended());
    assert_eq!(node.replies(other), [":1"]);
}

fn words(line: &str) -> Vec<Vec<u8>> {
    line.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

fn many(line: impl Fn(usize) -> String) -> Vec<Vec<Vec<u8>>> {
    (0..100).map(|nth| words(&line(nth))).collect()
}

/// PITFALLS 45: a short command can add a lot of data. A client pipelines many such commands. The
/// node must execute only as many as fit into its memory.
#[test]
fn full_store_rejects_short_commands_that_add_a_lot_of_data() {
    // A record with a value of this length fills one allocator block.
    const LENGTH: usize = 4 * MIB - 4096;
    let mut node = TestNode::with_store_room(32 * MIB);
    let client = node.connect();
    let done =
        node.count_executed(client, &many(|nth| format!("SETRANGE k{nth} {} x", LENGTH - 1)));
    assert_eq!(done, 7);

    // The node still accepts reads and deletions. After the deletions, it accepts writes again.
    node.submit(client, &[b"STRLEN", b"k6"]);
    node.submit(client, &[b"DEL", b"k1", b"k2", b"k3", b"k4", b"k5", b"k6"]);
    assert_eq!(node.replies(client), [format!(":{LENGTH}"), ":6".to_owned()]);
    assert_eq!(node.count_executed(client, &many(|nth| format!("COPY k0 copy{nth}"))), 6);
    assert_eq!(node.count_executed(client, &many(|nth| format!("DEL copy{nth}"))), 100);

    // The source value is not in the store yet when the leader admits the `COPY` commands.
    let mut commands = many(|nth| format!("COPY new copy{nth}"));
    commands.insert(0, vec![b"SET".to_vec(), b"new".to_vec(), vec![b'v'; 4 * MIB]]);
    assert!(node.count_executed(client, &commands) > 1);
    assert_eq!(node.count_executed(client, &many(|nth| format!("DEL new copy{nth}"))), 100);
    let mut commands = many(|nth| format!("COPY renamed copy{nth}"));
    commands.insert(0, words("RENAME k0 renamed"));
    assert!(node.count_executed(client, &commands) > 1);

    let appended = vec![b"APPEND".to_vec(), b"renamed".to_vec(), vec![b'v'; MIB]];
    assert!(node.count_executed(client, &vec![appended; 100]) < 100);
    node.submit(client, &[b"MULTI"]);
    node.submit(client, &[b"SETRANGE", b"a", b"4000000", b"x"]);
    node.submit(client, &[b"SETRANGE", b"b", b"4000000", b"x"]);
    node.submit(client, &[b"EXEC"]);
    let replies = node.replies(client);
    let rejected = "-EXECABORT Transaction discarded because of: OOM command not allowed";
    assert!(replies[3].starts_with(rejected), "{replies:?}");
    node.submit(client, &[b"FLUSHALL"]);
    assert_eq!(node.replies(client), ["+OK"]);
    (0..10).for_each(|_| node.advance(5_000));
    assert_eq!(node.count_executed(client, &[words("SET k v")]), 1);
}

/// PITFALLS 42: a short write creates a long value, and later commands in the same batch return it
/// repeatedly. The node produces only as many replies as it has memory for, but executes all
/// writes.
#[test]
fn replies_to_a_batch_stay_near_the_memory_limit() {
    for lines in [&["GETEX k"][..], &["MULTI", "GET k", "EXEC"]] {
        let (mut node, client) = TestNode::single();
        node.engine.data.clients.table.memory.limit_bytes(32 * MIB as u64);
        node.submit(client, &[b"SETRANGE", b"k", b"8388000", b"x"]);
        for line in lines.repeat(32).into_iter().chain(["SET last 1"]) {
            node.submit(client, &Vec::from_iter(line.split(' ').map(str::as_bytes)));
        }
        node.run_until_idle();
        assert!(node.engine.data.clients.table.get(client).expect("open").has_ended());
        assert!(node.waiting_bytes(client) < MIB);
        assert_eq!(node.engine.data.store.peek(b"last"), b"1");
    }
}

/// The result of `INCRBYFLOAT` can be a thousand times longer than its arguments.
#[test]
fn memory_limit_counts_all_digits_of_a_float() {
    let mut node = TestNode::with_store_room(256 << 10);
    let client = node.connect();
    for command in many(|nth| format!("INCRBYFLOAT k{nth} 1e4900")) {
        node.submit(client, &[&command[0], &command[1], &command[2]]);
    }
    let replies = node.replies(client);
    let done = replies.iter().filter(|reply| *reply == "$4901").count();
    assert_eq!(done, 48, "each value takes 5 KiB, and there is room for 256 KiB");
    let limit = node.engine.own_bytes_max().expect("a limit");
    assert!(node.engine.data.store.memory_bytes() as u64 <= limit, "{limit}");
}

/// A follower has less memory than the leader, so the leader writes the follower's limit into its
/// batches. If that limit is already reached, the leader immediately rejects writes that add data,
/// but still accepts deletions.
#[test]
fn leader_rejects_data_that_a_follower_has_no_memory_for() {
    let mut node = TestNode::new(3);
    node.lead_under_a_lease();
    let client = node.connect();
    let receive_heartbeat = |node: &mut TestNode, data_bytes_max| {
        node.effects.sends.clear();
        node.advance(25_000);
        let echo = node.effects.sends.iter().find_map(|envelope| match &envelope.message {
            Message::Heartbeat(heartbeat) => Some(heartbeat.sequence),
            _ => None,
        });
        let echo = echo.expect("a leader sends heartbeats");
        let heartbeat = Heartbeat { sequence: echo, echo, data_bytes_max, ..Heartbeat::default() };
        node.receive(2, Message::Heartbeat(heartbeat));
        node.advance(1_000);
    };
    receive_heartbeat(&mut node, 1);
    node.submit(client, &[b"SET", b"k", b"v"]);
    let replies = node.replies(client);
    assert!(replies[0].starts_with("-OOM command not allowed"), "{replies:?}");
    for command in [&[&b"MULTI"[..]][..], &[b"SET", b"in", b"v"], &[b"EXEC"]] {
        node.submit(client, command);
    }
    let replies = node.replies(client);
    assert!(replies[2].contains("OOM command not allowed"), "{replies:?}");
    node.submit(client, &[b"DEL", b"k"]);
    assert!(node.replies(client).is_empty(), "a deletion waits for its quorum");
    assert_eq!(node.engine.data.pending_count(), 1);

    node.engine.set_free_memory_limit(Some(2 << 30));
    receive_heartbeat(&mut node, 1 << 30);
    node.submit(client, &[b"SET", b"k", b"v"]);
    assert!(node.replies(client).is_empty(), "a write waits for its quorum");
    let limit = node.effects.sends.iter().rev().find_map(|envelope| match &envelope.message {
        Message::Accept { value: Value::Batch { payload, .. }, .. } => {
            Some(Entry::read(payload).expect("an entry").head.limits.data_bytes_max)
        }
        _ => None,
    });
    assert_eq!(limit, Some(1 << 30));
}

/// While the machine is low on memory, the data must not grow beyond its size at the start of the
/// shortage.
#[test]
fn data_does_not_grow_while_memory_is_low() {
    let mut node = TestNode::with_store_room(32 * MIB);
    let client = node.connect();
    assert_eq!(node.count_executed(client, &[words("SET k v")]), 1);
    let data_bytes = node.engine.data.store.memory_bytes() as u64;
    node.engine.set_free_memory_limit(Some(data_bytes));
    node.run_until_idle();
    assert_eq!(node.count_executed(client, &[words("SET new v")]), 0);
    assert_eq!(node.count_executed(client, &[words("DEL k")]), 1);
    node.engine.set_free_memory_limit(None);
    node.run_until_idle();
    assert_eq!(node.count_executed(client, &[words("SET new v")]), 1);
}

/// A node applies a batch with the limit stored in that batch, not with its own. Otherwise its
/// state would diverge from the other nodes.
#[test]
fn batch_is_applied_with_the_limit_of_its_leader() {
    for (own, leader_limit, key_count) in [(Some(1), 0, 1), (None, 1, 0)] {
        let mut node = TestNode::new(3);
        node.engine.set_free_memory_limit(own);
        let mut head = Head::default();
        head.limits.data_bytes_max = leader_limit;
        let values = vec![entry(head, (1, 0), [["SET", "k", "v"]])];
        node.receive(2, Message::Chosen { first: Slot::FIRST, values });
        assert_eq!(
            (node.engine.first_unapplied(), node.engine.data.store.len()),
            (Slot(2), key_count)
        );
    }
}

/// The 8 MiB limit applies to the value at the time the command is applied, not to the value that
/// the leader sees when the command arrives.
#[test]
fn length_of_a_value_is_checked_when_the_command_is_applied() {
    let (mut node, client) = TestNode::single();
    let two_mb = vec![b'v'; 2_000_000];
    let append = [&b"APPEND"[..], b"k", &two_mb];
    node.submit(client, &[b"SETRANGE", b"k", b"6999999", b"x"]);
    assert_eq!(node.replies(client), [":7000000"]);
    for command in [&[&b"MULTI"[..]][..], &[b"DEL", b"k"], &append, &[b"EXEC"]] {
        node.submit(client, command);
    }
    assert_eq!(node.replies(client)[3..], ["*2", ":1", ":2000000"]);
    (0..4).for_each(|_| node.submit(client, &append));
    let replies = node.replies(client);
    assert_eq!(replies[2], ":8000000");
    assert!(replies[3].starts_with("-ERR string exceeds maximum allowed size"), "{replies:?}");
}

/// PITFALLS 42: many clients do not read their replies. Each is within its own limit, but together
/// they reach the shared limit. The node then stops reading from all clients, and evicts those that
/// do not read until memory is available again. A client that does read gets all its replies.
#[test]
fn clients_that_do_not_read_stay_within_the_shared_limit() {
    const BUDGET: usize = 32 * MIB;
    let mut node = TestNode::new(1);
    node.advance(500_000);
    node.engine.data.clients.table.memory.limit_bytes(BUDGET as u64);
    let good = node.connect();
    node.submit(good, &[b"SET", b"k", &vec![b'v'; MIB]]);
    node.run_until_idle();
    assert_eq!(node.read(good), b"+OK\r\n");
    let readers: Vec<ClientId> = (0..100).map(|_| node.connect()).collect();
    for reader in &readers {
        for _ in 0..4 {
            node.submit(*reader, &[b"GET", b"k"]);
        }
    }
    node.submit(good, &[b"GET", b"k"]);
    let (mut evicted, mut received, mut most) = (0, 0, 0);
    for _ in 0..1_500 {
        node.advance(5_000);
        most = most.max(node.engine.data.clients.table.memory.bytes());
        if let Some((gone, because)) = node.engine.data.clients.table.evict(node.now.mono_us) {
            assert_ne!(gone, good);
            assert_eq!(because, "the client is not reading its replies");
            // In a real node, the connection's task does this.
            node.engine.data.close(gone);
            evicted += 1;
        }
        received += node.read(good).len();
        node.engine.data.clients.table.recount(good);
    }
    // The node checks the limit before it produces a reply, so usage may exceed the limit by one
    // reply.
    assert!(most <= BUDGET + 3 * MIB, "{most} bytes");
    assert!(most >= BUDGET, "{most} bytes");
    assert!(evicted > 50, "{evicted} clients were evicted");
    assert_eq!(received, MIB + "$1048576\r\n\r\n".len());
    assert!(node.engine.data.clients.table.has_room(good), "there is room again");
}

/// Greedy clients hold all client memory. A client below the memory floor is served without delay,
/// and its progress does not prevent their eviction.
#[test]
fn client_below_the_memory_floor_is_unaffected_by_greedy_ones() {
    let (mut node, small_client) = TestNode::single();
    node.engine.data.clients.table.memory.limit_bytes(32 * MIB as u64);
    node.submit(small_client, &[b"SET", b"long", &vec![b'v'; 500_000]]);
    node.replies(small_client);
    for greedy in [(); 10].map(|()| node.connect()) {
        (0..50).for_each(|_| node.submit(greedy, &[b"GET", b"long"]));
    }
    for count in 1..500 {
        node.advance(5_000);
        if let Some((gone, _)) = node.engine.data.clients.table.evict(node.now.mono_us) {
            node.engine.data.close(gone);
        }
        assert!(node.engine.data.clients.table.has_room(small_client));
        node.submit(small_client, &[b"INCR", b"n"]);
        node.submit(small_client, &[b"EXISTS", b"n"]);
        assert_eq!(node.replies(small_client), [format!(":{count}"), ":1".to_owned()]);
        node.submit(small_client, &[b"EXISTS", b"n"]);
        assert_eq!(node.replies(small_client), [":1"]);
    }
    assert!(node.engine.data.clients.table.memory.evictions() > 0);
}

#[test]
fn idle_connections_do_not_use_up_a_small_limit() {
    let (mut node, client) = TestNode::single();
    node.engine.data.clients.table.memory.limit_bytes(65_536);
    (0..1_000).for_each(|_| _ = node.connect());
    assert!(node.engine.data.clients.table.has_room(client));
}

/// PITFALLS 45: slow disks cause the memory limit to be reached, so the node stops reading from a
/// client that has sent half a command. That client is not to blame for stalling, so the node must
/// not evict it while another client's write is in progress.
#[test]
fn client_is_not_closed_while_the_node_does_not_read() {
    let mut node = TestNode::new(3);
    node.lead_under_a_lease();
    node.engine.data.clients.table.memory.limit_bytes(4 * MIB as u64);
    let (writer, begun) = (node.connect(), node.connect());
    node.submit(writer, &[b"SET", b"k", &vec![b'v'; 3 * MIB]]);
    node.engine.data.clients.table.note_received(begun, MIB);
    assert!(!node.engine.data.clients.table.has_room(begun));
    for _ in 0..100 {
        // The other client's write stays in progress, because no other node accepts it.
        node.advance(10_000);
        assert_eq!(node.engine.data.clients.table.evict(node.now.mono_us), None);
    }
    assert_eq!((0..110).find_map(|_| node.advance_and_evict(10_000)), Some(begun));
}

/// Many unauthenticated clients hold as much memory as they can. This must not affect authenticated
/// clients. However, a client cannot hide memory from the limit by logging out.
#[test]
fn unauthenticated_clients_do_not_use_up_the_memory_of_users() {
    let mut node = TestNode::new(1);
    node.engine.data.clients.table.memory.limit_bytes(4 * MIB as u64);
    let state = |id| ConnectionState::new(id, "c:1".into(), "b:1".into(), false, 0);
    for _ in 0..1_000 {
        let unauthenticated_client = node.engine.data.clients.table.open(state);
        node.engine.data.clients.table.note_received(unauthenticated_client, 16 << 10);
    }
    assert!(!node.engine.data.clients.table.memory.is_reached());
    let logged_out = node.engine.data.clients.table.open(state);
    node.engine.data.clients.table.note_received(logged_out, 7 * MIB);
    assert!(node.engine.data.clients.table.memory.is_reached());
}

/// Many clients have each sent only part of a long command, and together reach the memory limit.
/// The node evicts some of them, but no client whose commands are complete.
#[test]
fn incomplete_commands_count_against_the_shared_limit() {
    let mut node = TestNode::new(1);
    node.advance(500_000);
    node.engine.data.clients.table.memory.limit_bytes(32 << 20);
    let good = node.connect();
    let begun: Vec<ClientId> = (0..40).map(|_| node.connect()).collect();
    for (nth, client) in begun.iter().enumerate() {
        node.engine.data.clients.table.note_received(*client, MIB + nth);
    }
    assert!(!node.engine.data.clients.table.has_room(begun[0]));
    for _ in 0..3 {
        assert_eq!(node.advance_and_evict(50_000), None, "clients get a grace period");
    }
    node.advance(50_000);
    let mut evicted = Vec::new();
    while let Some((gone, because)) = node.engine.data.clients.table.evict(node.now.mono_us) {
        assert_eq!(because, "the client has sent only a part of a command");
        node.engine.data.close(gone);
        evicted.push(gone);
    }
    // The node evicts the clients with the most memory first, and no more than necessary.
    assert_eq!(evicted.first(), begun.last());
    assert_eq!(evicted.len(), 40 - 15, "{evicted:?}");
    assert!(node.engine.data.clients.table.memory.take_should_resume_reading());
    assert!(node.engine.data.clients.table.has_room(good));
}

/// The client memory limit is lowered. The new limit also applies to memory that clients already
/// hold.
#[test]
fn lower_limit_applies_to_memory_in_use() {
    let mut node = TestNode::new(1);
    node.engine.data.clients.table.memory.limit_bytes(4 * MIB as u64);
    let client = node.connect();
    node.engine.data.clients.table.note_received(client, 3 * MIB);
    assert!(node.engine.data.clients.table.has_room(client));
    node.engine.data.clients.table.memory.limit_bytes(2 * MIB as u64);
    assert!(!node.engine.data.clients.table.has_room(client));
    node.engine.data.clients.table.memory.limit_bytes(4 * MIB as u64);
    assert!(node.engine.data.clients.table.has_room(client));
}

/// The node drops a client's replies because they use too much memory. The client must not get the
/// reply to a later request either, because it would mistake it for the reply to an earlier one.
#[test]
fn client_whose_replies_were_dropped_gets_no_later_ones() {
    let (mut node, client) = TestNode::single();
    node.submit(client, &[b"SET", b"k", b"v"]);
    node.engine.data.clients.table.get_mut(client).expect("open").close_now();
    node.run_until_idle();
    assert!(!node.engine.data.clients.table.get(client).expect("open").has_unsent());
}

/// `RENAME` moves a value without freeing it, so the next `SETRANGE` of the old name allocates new
/// memory. If that were not counted, one transaction could add many times the allowed size.
#[test]
fn renamed_values_count_as_additional_data() {
    let mut node = TestNode::with_store_room(64 * MIB);
    let client = node.connect();
    let extend = [&b"SETRANGE"[..], b"a", b"7999999", b"x"];
    node.submit(client, &extend);
    node.submit(client, &[b"MULTI"]);
    for number in 0..40 {
        node.submit(client, &[b"RENAME", b"a", format!("b{number}").as_bytes()]);
        node.submit(client, &extend);
    }
    node.submit(client, &[b"EXEC"]);
    let replies = node.replies(client);
    let last = replies.last().expect("a reply");
    assert!(last.starts_with("-EXECABORT Transaction discarded because of: OOM"), "{last}");
}

/// Many clients request a long value at the same time. When one gets its reply, the others must
/// wait until there is memory for theirs.
#[test]
fn long_reads_wait_for_memory_one_by_one() {
    let (mut node, writer) = TestNode::single();
    node.submit(writer, &[b"SET", b"long", &vec![b'v'; 7 * MIB]]);
    node.run_until_idle();
    node.engine.data.clients.table.memory.limit_bytes(20 << 20);
    let clients: Vec<ClientId> = (0..20).map(|_| node.connect()).collect();
    clients.iter().for_each(|client| node.submit(*client, &[b"GET", b"long"]));
    node.run_until_idle();
    assert!(
        node.engine.data.clients.table.memory.bytes() < 32 * MIB,
        "{} bytes",
        node.engine.data.clients.table.memory.bytes()
    );
    let mut served = 0;
    for _ in 0..100 {
        for client in &clients {
            served += usize::from(node.read(*client).len() > 7 * MIB);
            node.engine.data.clients.table.recount(*client);
        }
        node.advance(5_000);
    }
    assert_eq!(served, clients.len());
}

/// PITFALLS 42: a client never reads a long reply. It stays connected for a minute, but only for
/// ten seconds if the connection is closing.
#[test]
fn client_that_leaves_replies_unread_is_closed_after_a_time_limit() {
    for (is_closing, limit_us) in [(false, 60_000_000), (true, 10_000_000)] {
        let (mut node, id) = TestNode::single();
        let clients = &mut node.engine.data.clients;
        clients.table.note_activity(id);
        if is_closing {
            clients.table.close_after_replies(id);
        }
        let reply = store::resp::Reply::Bulk(vec![0; 9 << 20].into());
        node.engine.data.clients.reply_immediately(id, crate::status::metrics::Op::Read, &reply);
        for (waited_us, has_ended) in [(limit_us - 1_000_000, false), (limit_us, true)] {
            let clients = &mut node.engine.data.clients;
            clients.table.close_if_unread(id, node.now.mono_us + waited_us);
            assert_eq!(clients.table.get(id).map(|client| client.has_ended()), Some(has_ended));
        }
    }
}

/// The node has briefly lost its leader, so the `EXEC` is held. The watched keys have already moved
/// from the connection to the `EXEC`, and must still count as client memory.
#[test]
fn watched_keys_of_a_waiting_transaction_are_counted() {
    let (mut node, client) = TestNode::single();
    node.submit(client, &[b"WATCH", &[b'k'; 60_000]]);
    node.run_until_idle();
    node.engine.data.consensus_status.service.contact = crate::exchange::Contact::NoLeader;
    for words in [&[&b"MULTI"[..]][..], &[b"GET", b"k"], &[b"EXEC"]] {
        node.submit(client, words);
    }
    assert!(node.engine.data.clients.table.memory.bytes() > 60_000);
    node.run_until_idle();
    assert!(node.read_text(client).ends_with("*1\r\n$-1\r\n"));
    assert!(node.engine.data.clients.table.memory.bytes() < 60_000);
}

/// Reads and precomputed replies stay in memory with their batch even if their connections close,
/// so they must count toward the batch's size.
#[test]
fn long_requests_fill_a_batch_even_if_they_are_not_in_the_log() {
    let key = [b'k'; 60_000];
    for is_transaction in [true, false] {
        let (mut node, client) = TestNode::single();
        if is_transaction {
            node.submit(client, &[b"MULTI"]);
            let echo = node
                .engine
                .data
                .command(node.now, client, store::resp::CommandBuf::of(["ECHO", "x"]).as_command())
                .unwrap();
            node.engine.data.send_local_reply(
                node.now,
                client,
                echo,
                store::resp::Reply::error("x".repeat(3 << 20)),
            );
            node.submit(client, &[b"GET", b"k"]);
            node.submit(client, &[b"EXEC"]);
        } else {
            node.submit(client, &[b"SET", b"k", b"v"]);
            (0..40).for_each(|_| node.submit(client, &[b"EXISTS", &key]));
        }
        node.submit(client, &[b"SET", b"k", b"v"]);
        assert_eq!(node.engine.data.clients.holding_count(), 1, "{is_transaction}");
    }
}

/// An unauthenticated client reads its replies through a small TCP window, so each write to its socket
/// is partial.
#[test]
fn slow_unauthenticated_reader_does_not_count_against_client_memory() {
    let (mut node, _user) = TestNode::single();
    let data = &mut node.engine.data;
    let before = data.clients.table.memory.bytes();
    let unauthenticated_client = data
        .clients
        .table
        .open(|id| ConnectionState::new(id, "a:1".into(), "b:1".into(), false, 0));
    let reply = store::resp::Reply::error("x".repeat(1_900));
    for _ in 0..5_000 {
        while data.clients.table.has_room(unauthenticated_client) {
            data.clients.reply_immediately(
                unauthenticated_client,
                crate::status::metrics::Op::Local,
                &reply,
            );
        }
        assert_eq!(data.clients.table.memory.bytes(), before);
        data.clients.table.update(unauthenticated_client, |client| {
            client.consume_sent(client.next_write().len().min(100))
        });
    }
}
