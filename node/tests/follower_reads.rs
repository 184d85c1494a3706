//! Tests follower reads, using nodes without sockets. In some tests the leader changes, and the
//! linearizability checker from the `workload` crate verifies all replies.

use crate::exactly_once::cluster::Cluster;
use bytes::Bytes;
use config::Behaviour;
use node::data::clients::ClientId;
use node::status::metrics::Op;
use paxos::Message;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use store::resp::Reply;
use workload::check::{Limits, Verdict, linearizable};
use workload::history::{Action, History, Operation, Outcome, Response};

#[test]
fn follower_reads_what_the_leader_has_written() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let (at_leader, reader) = (cluster.client(leader), cluster.client(follower));
    for value in 0..20 {
        cluster.ask(leader, at_leader, &format!("SET k {value}"));
        let replies = cluster.ask(follower, reader, "GET k; EXISTS k; DBSIZE");
        assert_eq!(replies, format!("${value} :1 :1"));
    }
    assert_eq!(cluster.nodes[follower].data.counts.reads_followed, 60);
}

/// No time passes in this test, so no heartbeat tells the follower which slots are chosen.
#[test]
fn follower_replies_without_waiting_for_a_heartbeat() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let (at_leader, at_follower) = (cluster.client(leader), cluster.client(follower));
    for (index, client, line, reply) in [
        (follower, at_follower, "INCR n", ":1"),
        (leader, at_leader, "INCR n", ":2"),
        (follower, at_follower, "GET n", "$2"),
    ] {
        cluster.send(index, client, line);
        cluster.deliver_one_by_one(|_, _| ());
        assert_eq!(cluster.replies(index, client), reply);
    }
}

/// The follower has not yet applied an earlier write when `WATCH` arrives. That earlier write must
/// not abort the transaction, but a write after `WATCH` must.
#[test]
fn watch_on_a_follower_detects_only_later_writes() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let (writer, watching_client) = (cluster.client(leader), cluster.client(follower));
    cluster.send(leader, writer, "SET k 1");
    cluster.deliver_one_by_one(|_, _| ());
    assert!(cluster.nodes[follower].data.store.is_empty());
    let replies = cluster.ask(follower, watching_client, "WATCH k; MULTI; INCR k; EXEC; WATCH k");
    assert_eq!(replies, "+OK +OK +QUEUED *1 :2 +OK");
    cluster.ask(leader, writer, "SET k 5");
    assert_eq!(cluster.ask(follower, watching_client, "MULTI; INCR k; EXEC"), "+OK +QUEUED *-1");
}

/// The log gets no new timestamp for two seconds, and the follower's clock is wrong. The follower
/// must therefore compute the TTL from the leader's clock.
#[test]
fn ttl_on_a_follower_uses_the_leader_clock() {
    let (mut cluster, _, follower) = Cluster::with_follower();
    cluster.set_wall_clock(follower, 3_600_000);
    let client = cluster.client(follower);
    assert_eq!(cluster.ask(follower, client, "SET k v PX 10000; PTTL k"), "+OK :10000");
    cluster.wait(1_995);
    assert_eq!(cluster.ask(follower, client, "PTTL k"), ":8000");
}

/// Returns a cluster whose key `k` expires in 30 ms, and the indexes of the leader and a follower.
fn with_short_key() -> (Cluster, usize, usize) {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let client = cluster.client(leader);
    assert_eq!(cluster.ask(leader, client, "SET k v PX 200"), "+OK");
    cluster.wait(170);
    (cluster, leader, follower)
}

/// The key has expired by the leader's clock, but the leader has not yet proposed a time mark (a
/// log entry that only advances log time).
#[test]
pub(crate) fn follower_never_returns_a_key_that_has_expired_on_the_leader() {
    for (lines, replies) in [
        ("GET k", "$-1"),
        ("KEYS *", "*0"),
        ("WATCH k; MULTI; SET j v; EXEC", "+OK +OK +QUEUED *1 +OK"),
    ] {
        let (mut cluster, _, follower) = with_short_key();
        let client = cluster.client(follower);
        cluster.pause_all(40);
        cluster.send(follower, client, lines);
        cluster.deliver_one_by_one(|_, _| ());
        cluster.step();
        assert_eq!(cluster.replies(follower, client), replies);
    }
}

/// A client removes a key's TTL just before it expires. A follower sees the key as expired before
/// that write is chosen. The key no longer expires, so the leader never proposes a time mark for
/// it, and the follower's read must not wait for one.
#[test]
fn read_of_an_expiring_key_continues_when_the_key_is_renewed() {
    for (line, reply) in [("GET k", "$v"), ("KEYS *", "*1 $k")] {
        let (mut cluster, leader, follower) = with_short_key();
        let (writer, reader) = (cluster.client(leader), cluster.client(follower));
        cluster.send(leader, writer, "PERSIST k");
        let mut unsent = Some(line);
        cluster.deliver_one_by_one(|cluster, _| {
            if let Some(line) = unsent.take() {
                cluster.pause_all(40);
                cluster.send(follower, reader, line);
            }
        });
        assert_eq!(cluster.replies(leader, writer), ":1");
        cluster.wait(50);
        assert_eq!(cluster.replies(follower, reader), reply);
    }
}

#[test]
fn follower_read_without_a_leader_is_held_and_then_rejected() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let (at_leader, reader) = (cluster.client(leader), cluster.client(follower));
    cluster.ask(leader, at_leader, "SET k v");
    cluster.partition(follower);
    // Send the reads twice: first while the isolated node still believes that it has a leader, then
    // once it knows that it has none.
    for _ in 0..2 {
        cluster.send(follower, reader, "GET k; GET k");
        cluster.wait(Behaviour::default().hold_ms - 100);
        assert_eq!(cluster.replies(follower, reader), "");
        cluster.wait(200);
        let rejected = "-CLUSTERDOWN This node reaches no leader, the command was not executed: use another node";
        assert_eq!(cluster.replies(follower, reader), format!("{rejected} {rejected}"));
    }
    // A read is served if the node reconnects to its leader before the timeout.
    cluster.ask(leader, at_leader, "SET k w");
    cluster.send(follower, reader, "GET k");
    cluster.wait(300);
    cluster.heal();
    cluster.wait(600);
    assert_eq!(cluster.replies(follower, reader), "$w");
}

/// Reads are waiting on a node while it is being elected. A quorum may confirm its leadership
/// before its first slot as leader is chosen. The node must not serve the reads until that slot is
/// chosen.
#[test]
fn new_leader_serves_waiting_reads_after_its_first_slot_is_chosen() {
    let (mut cluster, leader, next) = Cluster::with_follower();
    let (at_leader, reader) = (cluster.client(leader), cluster.client(next));
    cluster.ask(leader, at_leader, "SET k v");
    let id = cluster.nodes[next].replica.id();
    let now = cluster.now(leader);
    cluster.nodes[leader]
        .transfer_leadership(now, Some(id))
        .expect("the follower is eligible to lead");
    let mut outstanding = 0;
    cluster.deliver_one_by_one(|cluster, envelope| {
        if envelope.to == id && matches!(envelope.message, Message::Promise { .. }) {
            cluster.send(next, reader, "GET k");
            outstanding += 1;
        }
    });
    assert!(outstanding > 0, "no node was elected");
    cluster.wait(100);
    assert_eq!(cluster.leader(), next);
    assert_eq!(cluster.replies(next, reader), vec!["$v"; outstanding].join(" "));
}

/// A client sends a write and a read to an isolated leader. The read must wait for the write, which
/// the next leader executes.
#[test]
fn a_read_waits_for_the_write_of_its_own_connection() {
    let (mut cluster, old, client) = Cluster::with_client(3);
    assert_eq!(cluster.ask(old, client, "SET k old"), "+OK");
    cluster.partition(old);
    cluster.send(old, client, "SET k mine; GET k");
    cluster.leader();
    cluster.wait(2_000);
    assert_eq!(cluster.replies(old, client), "", "the outcome of the write is not known yet");
    cluster.heal();
    cluster.wait(1_000);
    assert_eq!(cluster.replies(old, client), "+OK $mine");
}

// ---- histories
// ------------------------------------------------------------------------------------

/// A client that sends one request at a time to one node.
struct Client {
    number: u32,
    index: usize,
    session: ClientId,
    reads_only: bool,
    /// The outstanding request, as an index into `Run::history`.
    outstanding: Option<usize>,
}

struct Run {
    cluster: Cluster,
    random: SmallRng,
    clients: Vec<Client>,
    history: History,
    /// The time of the last request or reply in the history. This is a logical clock, so wrong
    /// clocks in the cluster do not affect it.
    clock_ns: u64,
    value: u64,
    reads_followed: u64,
    /// Whether reads go directly to the store, without a read index.
    is_stale: bool,
    leaders: Vec<usize>,
}

impl Run {
    fn new(seed: u64) -> Run {
        let mut cluster = Cluster::new(3);
        let leader = cluster.leader();
        let open = |number: u32| {
            let index = number as usize % 3;
            let reads_only = number < 6;
            let session = cluster.client(index);
            Client { number, index, session, reads_only, outstanding: None }
        };
        let clients = (0..9).map(open).collect();
        Run {
            cluster,
            random: SmallRng::seed_from_u64(seed),
            clients,
            history: History::default(),
            clock_ns: 0,
            value: 0,
            reads_followed: 0,
            is_stale: false,
            leaders: vec![leader],
        }
    }

    fn execute(&mut self) -> Verdict {
        for _ in 0..1_500 {
            self.inject_fault();
            (0..self.clients.len()).for_each(|index| self.ask(index));
            self.cluster.step();
            (0..self.clients.len()).for_each(|index| self.collect_reply(index));
        }
        self.reads_followed +=
            self.cluster.nodes.iter().map(|node| node.data.counts.reads_followed).sum::<u64>();
        for operation in &mut self.history.operations {
            if operation.action == Action::Get && operation.outcome == Outcome::Unknown {
                operation.outcome = Outcome::Failed;
            }
        }
        linearizable(&self.history, Limits::default())
    }

    fn inject_fault(&mut self) {
        let index = self.random.random_range(0..3);
        match self.random.random_range(0..400) {
            0..=2 => self.cluster.partition(index),
            3..=10 => self.cluster.heal(),
            11 => self.restart(index),
            _ => {}
        }
        let leads = |node: &node::engine::Engine| node.replica.is_ready_to_serve();
        if let Some(leader) = self.cluster.nodes.iter().position(leads)
            && self.leaders.last() != Some(&leader)
        {
            self.leaders.push(leader);
        }
    }

    fn restart(&mut self, index: usize) {
        self.reads_followed += self.cluster.nodes[index].data.counts.reads_followed;
        self.cluster.restart(index);
        // The outcome of an outstanding request stays unknown.
        for client in self.clients.iter_mut().filter(|client| client.index == index) {
            (client.session, client.outstanding) = (self.cluster.client(index), None);
        }
    }

    fn ask(&mut self, index: usize) {
        if self.clients[index].outstanding.is_some() || self.random.random_range(0..3) > 0 {
            return;
        }
        let key = ["a", "b"].choose(&mut self.random).expect("the list is not empty");
        let (line, action) = match self.clients[index].reads_only {
            true => (format!("GET {key}"), Action::Get),
            false => {
                self.value += 1;
                (format!("SET {key} {}", self.value), Action::Set(self.value.to_string().into()))
            }
        };
        self.clock_ns += 1;
        let client = &mut self.clients[index];
        client.outstanding = Some(self.history.operations.len());
        self.history.operations.push(Operation {
            client: client.number,
            key: Bytes::from_static(key.as_bytes()),
            action,
            invoked_ns: self.clock_ns,
            returned_ns: 0,
            outcome: Outcome::Unknown,
        });
        if self.is_stale && client.reads_only {
            let node = &mut self.cluster.nodes[client.index];
            let value = node.data.store.peek(key.as_bytes()).to_vec();
            let reply = if value.is_empty() { Reply::Null } else { Reply::bulk(value) };
            return node.data.clients.reply_immediately(client.session, Op::Read, &reply);
        }
        self.cluster.send(client.index, client.session, &line);
    }

    fn collect_reply(&mut self, index: usize) {
        let client = &mut self.clients[index];
        let Some(outstanding) = client.outstanding else { return };
        let reply = self.cluster.replies(client.index, client.session);
        if reply.is_empty() {
            return;
        }
        client.outstanding = None;
        self.clock_ns += 1;
        let operation = &mut self.history.operations[outstanding];
        operation.returned_ns = self.clock_ns;
        operation.outcome = match (&operation.action, reply.as_str()) {
            (_, error) if error.starts_with('-') && error != "-1" && error != "$-1" => {
                Outcome::Failed
            }
            (Action::Get, "$-1") => Outcome::Ok(Response::Value(None)),
            (Action::Get, value) => {
                let value = value.trim_start_matches('$').to_owned();
                Outcome::Ok(Response::Value(Some(value.into())))
            }
            _ => Outcome::Ok(Response::Stored),
        };
    }
}

#[test]
#[ignore = "slow"]
fn follower_reads_are_linearizable_across_leader_changes() {
    let (mut followed, mut changes) = (0, 0);
    for seed in 0..12 {
        let mut run = Run::new(seed);
        assert_eq!(run.execute(), Verdict::Holds, "seed {seed}");
        followed += run.reads_followed;
        changes += run.leaders.len() - 1;
    }
    println!("{followed} follower reads, {changes} leader changes");
    assert!(followed > 5_000, "{followed} follower reads");
    assert!(changes > 12, "{changes} leader changes");
}

/// Followers deliberately return stale data, and the linearizability checker must report it.
/// Otherwise, passing the check in the other tests would prove nothing.
#[test]
#[ignore = "slow"]
fn checker_detects_stale_reads() {
    let caught = (0..4).filter(|seed| {
        matches!(Run { is_stale: true, ..Run::new(*seed) }.execute(), Verdict::Violated(_))
    });
    assert_eq!(caught.count(), 4);
}
