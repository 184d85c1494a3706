//! Tests commands and replies that take long. Each iteration of the event loop does only a limited
//! part of the work (PITFALLS 46).

use paxos::{Envelope, Message, NodeId, Slot};

use super::{TestNode, entry};
use crate::engine::LongTask;
use crate::engine::clients::{ClientId, Stage};
use crate::engine::entry::Head;
use crate::resp::Protocol;

const PAIRS: usize = 50_000;

fn mset(value: &str) -> Vec<Vec<u8>> {
    let pairs = (0..PAIRS).flat_map(|number| [format!("k{number}"), value.to_owned()]);
    std::iter::once("MSET".to_owned()).chain(pairs).map(String::into_bytes).collect()
}

fn with_many_keys(command: &str) -> Vec<Vec<u8>> {
    let keys = (0..4_000).map(|number| format!("k{number}"));
    std::iter::once(command.to_owned()).chain(keys).map(String::into_bytes).collect()
}

impl TestNode {
    fn ask_words(&mut self, client: ClientId, words: &[Vec<u8>]) {
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        self.ask(client, &words);
    }

    /// Creates 10 000 keys that live for this many milliseconds.
    pub(super) fn set_expiring_keys(&mut self, client: ClientId, lifetime_ms: &str) {
        for number in 0..10_000 {
            let key = format!("k{number}");
            self.ask(client, &[b"SET", key.as_bytes(), b"v", b"PX", lifetime_ms.as_bytes()]);
        }
        self.turn();
    }

    /// Runs iterations until the engine returns a task for another thread.
    pub(super) fn turn_until_long_task(&mut self) -> LongTask {
        for _ in 0..100 {
            let now = self.now;
            self.engine.turn_by(&mut || now, &mut self.effects);
            self.engine.synced(now, self.effects.position);
            if let Some(task) = self.effects.long_task.take() {
                return task;
            }
        }
        panic!("nothing was left to another thread");
    }
}

/// Another thread executes a command that takes a tenth of a second. Meanwhile, this leader still
/// sends heartbeats and keeps its lease. No client sees a part of the command's effect.
#[test]
fn heartbeats_go_on_during_one_long_command() {
    let mut node = TestNode::new(1);
    node.pass(500_000);
    let [greedy, innocent] = [node.connect(), node.connect()];
    node.ask_words(greedy, &mset("old"));
    node.turn();
    assert_eq!(node.read(greedy), b"+OK\r\n");

    node.ask_words(greedy, &mset("new"));
    let task = node.turn_until_long_task();
    node.ask(innocent, &[b"MGET", b"k0", b"k49999"]);
    node.ask(innocent, &[b"SET", b"own", b"v"]);
    let ballot = node.engine.replica.leading();
    for _ in 0..100 {
        node.now.mono_us += 5_000;
        let now = node.now;
        node.engine.tick(now);
        node.engine.turn_by(&mut || now, &mut node.effects);
        node.engine.synced(now, node.effects.position);
        assert!(node.effects.long_task.is_none(), "there is one store");
        assert!(!node.effects.more, "there is nothing to do before it is back");
    }
    assert!(ballot.is_some() && node.engine.replica.leading() == ballot, "it leads on");
    assert_eq!(node.engine.store_figures().keys, PAIRS, "what is shown stays");
    assert_eq!(node.read(innocent), b"", "the command is one step");
    node.engine.take_store_back(node.now, task.run());
    node.turn();
    assert_eq!(node.read(greedy), b"+OK\r\n");
    assert_eq!(node.read(innocent), b"*2\r\n$3\r\nnew\r\n$3\r\nnew\r\n+OK\r\n");
}

/// Commands with many arguments wait while another thread uses the store. Only their first
/// arguments are checked at each attempt, but the commands must be executed with all of them.
#[test]
fn waiting_commands_keep_all_their_arguments() {
    let (mut node, greedy) = TestNode::single();
    let other = node.connect();
    node.ask_words(greedy, &mset("old"));
    let task = node.turn_until_long_task();
    node.ask_words(other, &mset("new"));
    node.ask_words(other, &with_many_keys("DEL"));
    node.ask(other, &[b"MGET", b"k3999", b"k49999"]);
    node.turn();
    assert!(node.engine.clients.get(other).expect("open").has_held());
    node.engine.take_store_back(node.now, task.run());
    node.turn();
    assert_eq!(node.read_text(other), "+OK\r\n:4000\r\n*2\r\n$-1\r\n$3\r\nnew\r\n");
}

/// A transaction with many commands and a read of many keys take long, so another thread must
/// execute them.
#[test]
fn long_transactions_and_reads_are_left_to_another_thread() {
    let (mut node, client) = TestNode::single();
    node.ask_words(client, &mset("v"));
    node.turn();
    node.read(client);
    node.ask(client, &[b"MULTI"]);
    for number in 0..3_000 {
        node.ask(client, &[b"SET", format!("k{number}").as_bytes(), b"in"]);
    }
    node.ask(client, &[b"EXEC"]);
    let task = node.turn_until_long_task();
    node.engine.take_store_back(node.now, task.run());
    node.turn();
    let said = node.read_text(client);
    assert_eq!(said.matches("+OK\r\n").count(), 3_001);

    let mut keys = vec![b"MGET".to_vec()];
    keys.extend((0..PAIRS).map(|number| format!("k{number}").into_bytes()));
    node.ask_words(client, &keys);
    let task = node.turn_until_long_task();
    node.engine.take_store_back(node.now, task.run());
    node.turn();
    let said = node.read_text(client);
    assert_eq!(
        (said.matches("$2\r\nin").count(), said.matches("$1\r\nv").count()),
        (3_000, 47_000)
    );
}

/// Each command of a log entry removes some expired keys. If many keys have expired, another thread
/// must apply an entry with many commands.
#[test]
fn removal_of_many_expired_keys_is_left_to_another_thread() {
    let (mut node, client) = TestNode::single();
    node.set_expiring_keys(client, "800");
    node.now.mono_us += 900_000;
    (0..200).for_each(|_| node.ask(client, &[b"SET", b"k", b"v"]));
    let task = node.turn_until_long_task();
    node.engine.take_store_back(node.now, task.run());
    assert!(node.engine.store.len() < 3_000);
}

/// A short command creates a value of 7 MB, which takes many milliseconds. So another thread must
/// execute it.
#[test]
fn long_new_values_are_left_to_another_thread() {
    let (mut node, client) = TestNode::single();
    node.ask_words(client, &["SETRANGE", "k", "7000000", "x"].map(|word| word.as_bytes().to_vec()));
    let task = node.turn_until_long_task();
    node.engine.take_store_back(node.now, task.run());
    node.turn();
    assert_eq!(node.read_text(client), ":7000001\r\n");
}

/// A read of many keys takes long although its reply is short. So an iteration serves only a few of
/// these reads (PITFALLS 46).
#[test]
fn iteration_serves_few_reads_of_many_keys() {
    const ASKED: usize = 20;
    let (mut node, client) = TestNode::single();
    for _ in 0..ASKED {
        node.ask_words(client, &with_many_keys("EXISTS"));
    }
    let mut served = 0;
    while served < ASKED {
        node.engine.turn(node.now, &mut node.effects);
        let replies = node.read_text(client).lines().count();
        assert!((1..=2).contains(&replies), "{replies} reads in one iteration");
        served += replies;
    }
}

/// Requests with many arguments wait for an earlier write of their connection. When the write is
/// applied, each iteration accepts only a few of them (PITFALLS 46).
#[test]
fn iteration_accepts_few_waiting_requests_with_many_keys() {
    const ASKED: usize = 50;
    let (mut node, client) = TestNode::single();
    node.ask(client, &[b"SET", b"k", b"v"]);
    for _ in 0..ASKED {
        node.ask_words(client, &with_many_keys("WATCH")[..1_001]);
        node.ask(client, &[b"UNWATCH"]);
    }
    let mut answered = 0;
    for _ in 0..2 * ASKED {
        node.engine.turn(node.now, &mut node.effects);
        node.engine.synced(node.now, node.effects.position);
        let replies = node.read_text(client).lines().count();
        assert!(replies <= 12, "{replies} replies in one iteration");
        answered += replies;
    }
    assert_eq!(answered, 1 + 2 * ASKED);
}

/// The checks of a long transaction take many milliseconds. So the leader runs them only when the
/// transaction does not have to wait for earlier requests of its connection.
#[test]
fn waiting_long_transaction_is_not_checked() {
    for earlier in [&[&b"GET"[..], b"k"][..], &[b"GETSET", b"k", &[b'v'; 100]]] {
        let (mut node, client) = TestNode::single();
        node.ask(client, earlier);
        node.ask(client, &[b"MULTI"]);
        for _ in 0..1_000 {
            node.ask(client, &[b"GET", b"k"]);
        }
        // The leader refuses this command when it checks the transaction.
        node.engine.limit_data(Some(1));
        node.ask(client, &[b"SET", b"k", b"v"]);
        node.ask(client, &[b"EXEC"]);
        assert!(node.engine.clients.get(client).expect("open").has_held(), "{earlier:?}");
        node.turn();
        let said = node.read_text(client);
        let last = said.lines().last().expect("a reply");
        assert!(last.starts_with("-EXECABORT Transaction discarded because of"), "{last}");
    }
}

/// One client can watch only a limited number of keys. If a `WATCH` is refused, the next
/// transaction aborts.
#[test]
fn number_of_watched_keys_is_limited() {
    let (mut node, client) = TestNode::single();
    let watch = |prefix: char| -> Vec<Vec<u8>> {
        let keys = (0..600).map(|number| format!("{prefix}{number}"));
        std::iter::once("WATCH".to_owned()).chain(keys).map(String::into_bytes).collect()
    };
    node.ask_words(client, &watch('a'));
    node.ask_words(client, &watch('b'));
    node.ask(client, &[b"MULTI"]);
    node.ask(client, &[b"SET", b"k", b"v"]);
    node.ask(client, &[b"EXEC"]);
    node.turn();
    let refused = "-ERR a client can watch at most 1000 keys";
    let expected = format!("+OK\r\n{refused}\r\n+OK\r\n+QUEUED\r\n*-1\r\n");
    assert_eq!(node.read_text(client), expected);
}

/// Another thread serves a read that can return a long value.
#[test]
fn reads_of_long_values_are_left_to_another_thread() {
    let (mut node, client) = TestNode::single();
    node.ask(client, &[b"SET", b"long", &vec![b'v'; 3 << 20]]);
    node.turn();
    node.read(client);
    for words in [&[&b"GET"[..], b"long"][..], &[b"GETRANGE", b"long", b"0", b"-1"]] {
        node.ask(client, words);
        let task = node.turn_until_long_task();
        node.engine.take_store_back(node.now, task.run());
        assert!(node.read(client).starts_with(b"$3145728\r\n"));
    }
}

/// A client sends `HELLO 3` before it has the replies to its earlier requests. These replies still
/// use the earlier protocol, also if another thread applies their batch.
#[test]
fn replies_use_the_protocol_of_their_requests() {
    for is_long in [false, true] {
        let (mut node, client) = TestNode::single();
        let other = node.connect();
        node.ask(client, &[b"GETSET", b"k", b"v"]);
        let connection = &mut node.engine.clients.get_mut(client).expect("open").connection;
        connection.protocol = Protocol::Resp3;
        node.ask(client, &[b"GET", b"missing"]);
        if is_long {
            node.ask_words(other, &mset("v"));
        }
        node.turn();
        assert_eq!(node.read_text(client), "$-1\r\n_\r\n", "long batch: {is_long}");
    }
}

/// `WAIT` needs the slot of a client's last write. A read joins a batch if its client has an
/// unfinished write. If another thread applies this batch, the read must not count as a write.
#[test]
fn read_in_a_long_batch_is_not_the_last_write_of_its_client() {
    let (mut node, client) = TestNode::single();
    let greedy = node.connect();
    let write_slot = node.engine.first_unapplied();
    node.ask(client, &[b"SET", b"own", b"v"]);
    // Propose the write, but do not sync it yet. So the read joins the next batch.
    node.engine.turn(node.now, &mut node.effects);
    node.ask(client, &[b"GET", b"own"]);
    node.ask_words(greedy, &mset("v"));
    let task = node.turn_until_long_task();
    assert_eq!(node.read(client), b"+OK\r\n", "the read is in the long batch");
    node.engine.take_store_back(node.now, task.run());
    assert_eq!(node.read(client), b"$1\r\nv\r\n");
    let last_write_slot = node.engine.clients.get(client).expect("open").last_write_slot;
    assert_eq!(Slot(last_write_slot), write_slot);
}

/// One connection sends a write and many reads. The leader puts them all into one batch, and makes
/// all replies before the client can read one. Each read must get its value, also if another thread
/// applies the batch.
#[test]
fn reads_in_the_batch_of_a_write_get_their_values() {
    const VALUE_BYTES: usize = 60_000;
    const ASKED: usize = 200;
    for is_long in [false, true] {
        let (mut node, client) = TestNode::single();
        let other = node.connect();
        node.ask(client, &[b"SET", b"k", &vec![b'v'; VALUE_BYTES]]);
        node.turn();
        assert_eq!(node.read(client), b"+OK\r\n");
        node.ask(client, &[b"SET", b"x", b"1"]);
        (0..ASKED).for_each(|_| node.ask(client, &[b"GET", b"k"]));
        if is_long {
            node.ask_words(other, &mset("v"));
            let task = node.turn_until_long_task();
            assert_eq!(node.read(client), b"", "the reads are in the long batch");
            node.engine.take_store_back(node.now, task.run());
        }
        node.turn();
        let expected_bytes = "+OK\r\n".len() + ASKED * (VALUE_BYTES + "$60000\r\n\r\n".len());
        assert_eq!(node.read(client).len(), expected_bytes, "long batch: {is_long}");
    }
}

/// A client sends its next long read while another thread serves its previous one. The list of
/// waiting connections must not contain this connection twice. Otherwise its reads would be served
/// more often than those of other clients.
#[test]
fn connection_with_two_long_reads_is_listed_once() {
    let (mut node, client) = TestNode::single();
    node.ask(client, &[b"SET", b"long", &vec![b'v'; 3 << 20]]);
    node.turn();
    node.ask(client, &[b"GET", b"long"]);
    for _ in 0..10 {
        let task = node.turn_until_long_task();
        node.ask(client, &[b"GET", b"long"]);
        let now = node.now;
        node.engine.turn_by(&mut || now, &mut node.effects);
        assert_eq!(node.engine.reads.confirmed.listed().collect::<Vec<_>>(), [&client]);
        node.engine.take_store_back(now, task.run());
        assert!(!node.read(client).is_empty());
    }
}

/// Twenty clients request many long values and read no replies. The node keeps only a limited size
/// of unread replies for each client, and lets its further reads wait. The waiting reads must not
/// make the iterations longer.
#[test]
fn unread_replies_cost_an_iteration_nothing() {
    const VALUE_BYTES: usize = 1 << 20;
    const ASKED: usize = 200;
    let mut node = TestNode::new(1);
    node.pass(500_000);
    let innocent = node.connect();
    node.ask(innocent, &[b"SET", b"long", &vec![b'v'; VALUE_BYTES]]);
    node.ask(innocent, &[b"SET", b"short", b"v"]);
    node.turn();
    node.read(innocent);
    let greedy: Vec<_> = (0..20).map(|_| node.connect()).collect();
    for client in &greedy {
        (0..ASKED).for_each(|_| node.ask(*client, &[b"GET", b"long"]));
    }
    // The connections take turns. So this client gets its reply before the earlier reads of the
    // other clients are finished.
    node.ask(innocent, &[b"GET", b"short"]);
    let now = node.now;
    let turns = (1..).find(|_| {
        node.engine.turn_by(&mut || now, &mut node.effects);
        !node.read(innocent).is_empty()
    });
    assert!(turns.is_some_and(|turns| turns <= greedy.len() + 2), "after {turns:?} turns");
    node.turn();
    assert!(!node.effects.more && node.engine.reads.confirmed.ready.is_empty());
    let held = greedy.iter().map(|client| node.engine.clients.get(*client).expect("open"));
    assert!(held.clone().all(|client| client.count_in(Stage::Read) > 180));
    assert!(
        held.map(crate::engine::clients::Client::reply_bytes).sum::<usize>()
            < 20 * 10 * VALUE_BYTES
    );
    // One of the clients begins to read. It gets all replies that it has not read yet, in order.
    let (received, _) = node.read_on(greedy[0], 500);
    assert_eq!(received.len(), ASKED * (VALUE_BYTES + "$1048576\r\n\r\n".len()));
}

/// A follower learns that many slots are chosen. It applies only a few of them in each iteration.
#[test]
fn chosen_slots_are_applied_a_few_at_a_time() {
    const SLOTS: u64 = 100;
    let mut node = TestNode::new(3);
    let values = (0..SLOTS).map(|slot| {
        let set = |number| ["SET".to_owned(), format!("{slot}:{number}"), "v".to_owned()];
        entry(Head::default(), (1, slot), (0..500).map(set))
    });
    let message = Message::Chosen { first: Slot::FIRST, values: values.collect() };
    node.engine.received(node.now, Envelope { from: NodeId(2), to: NodeId(1), message });
    let (now, mut turns) = (node.now, 0);
    while node.engine.first_unapplied() < Slot(SLOTS + 1) {
        let before = node.engine.first_unapplied();
        node.engine.turn_by(&mut || now, &mut node.effects);
        let applied = node.engine.first_unapplied().0 - before.0;
        assert!((1..=5).contains(&applied), "{applied} slots in one iteration");
        assert!(node.effects.more || node.engine.first_unapplied() == Slot(SLOTS + 1));
        turns += 1;
    }
    assert_eq!(node.engine.store.len(), SLOTS as usize * 500);
    assert!(turns >= SLOTS / 5, "{turns} iterations");
}

/// A request with hundreds of thousands of options takes long to parse, and the reply to `COMMAND
/// INFO client client …` would fill the memory. So only lists of keys can be that long.
#[test]
fn only_lists_of_keys_can_be_long() {
    let (mut node, client) = TestNode::single();
    let refused = |name: &str| {
        format!("-ERR too many arguments for '{name}' command: at most 1024 are allowed\r\n")
    };
    for (command, reply) in [
        ("MSET k0 v", "+OK\r\n".to_owned()),
        ("DEL", ":1\r\n".to_owned()),
        ("ONCE 1 1 DEL", "-ONCE".to_owned()),
        ("SET k v", refused("set")),
        ("ONCE 1 1 SET k v", refused("set")),
        ("LCS a b", refused("lcs")),
        ("SCAN 0", refused("scan")),
        ("COMMAND INFO", refused("command|info")),
    ] {
        let more = std::iter::repeat_n("k0", 2_000);
        let words: Vec<Vec<u8>> = command.split(' ').chain(more).map(|word| word.into()).collect();
        node.ask_words(client, &words);
        node.turn();
        let said = node.read_text(client);
        assert!(said.starts_with(&reply), "{command}: {said}");
    }
}

/// Many accesses to keys of several MB would delay other clients.
#[test]
fn length_of_keys_is_limited() {
    let (mut node, client) = TestNode::single();
    for (bytes, reply) in
        [(65_536, ":0\r\n"), (65_537, "-ERR a key can have at most 65536 bytes\r\n")]
    {
        node.ask(client, &[b"STRLEN", &vec![b'k'; bytes]]);
        node.turn();
        assert_eq!(node.read_text(client), reply);
    }
}

/// The replies to later reads are ready before a search through all keys ends. Together they are
/// longer than the limit for unread replies. But the client cannot read them yet, so they must not
/// delay the reply to the search.
#[test]
fn replies_behind_a_search_do_not_delay_it() {
    const VALUE_BYTES: usize = 10_000;
    const ASKED: usize = 1_000;
    let (mut node, client) = TestNode::single();
    node.ask_words(client, &mset("v"));
    node.ask(client, &[b"SET", b"long", &vec![b'v'; VALUE_BYTES]]);
    node.turn();
    node.read(client);
    node.ask(client, &[b"KEYS", b"*"]);
    (0..ASKED).for_each(|_| node.ask(client, &[b"GET", b"long"]));
    let (received, _) = node.read_on(client, 500);
    assert!(received.len() > ASKED * VALUE_BYTES, "{} bytes", received.len());
}
