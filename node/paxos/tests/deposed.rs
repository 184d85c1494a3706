//! Tests that a deposed leader does nothing more under its old ballot (PITFALLS 81): it sends no
//! heartbeats, resends no Accepts, starts no read rounds and holds no lease. This must hold
//! whatever the state of its timers, and even if replies arrive late.

use crate::harness::cluster::Cluster;
use crate::harness::disk::Snapshot;
use paxos::{Ballot, Envelope, Message, NodeId, Note, Output, Position, Slot, Value};

const MS: u64 = 1_000;
const LEADER: NodeId = NodeId(1);
const PEER: NodeId = NodeId(2);
/// Longer than any of a replica's timers.
const LATER_MS: u64 = 3_000;

/// One way for n1 to lose leadership: a description, and a function that triggers it while n1 is
/// still waiting for replies.
type Deposition = (&'static str, fn(&mut Cluster));

const DEPOSITIONS: [Deposition; 8] = [
    ("its acceptor promises a higher ballot", |cluster| {
        let from_slot = Slot::FIRST;
        let prepare =
            Message::Prepare { ballot: higher(), from_slot, holds: Vec::new(), release: None };
        // An old lease grant may delay the promise, so let it expire.
        cluster.time_us += 110 * MS;
        deliver_from_peer(cluster, prepare);
    }),
    ("a peer rejects its ballot", |cluster| {
        let ballot = ballot_of(cluster);
        deliver_from_peer(cluster, Message::Nack { ballot, promised: higher() });
    }),
    ("it is superseded", |cluster| {
        let replica = cluster.replica(LEADER).expect("the node is running");
        let first = replica.first_unchosen();
        deliver_from_peer(cluster, Message::Chosen { first, values: vec![Value::Noop] });
    }),
    ("it cannot reach any other node", |cluster| run_isolated(cluster, 800)),
    ("its disk is full, and no other node can take over", |cluster| {
        cluster.set_can_accept(LEADER, false);
        run_isolated(cluster, 300);
    }),
    ("a snapshot shows that another leader was active", |cluster| {
        let configuration = cluster.configuration.clone();
        cluster.install(LEADER, Snapshot { below: Slot(50), hash: 7, configuration });
    }),
    ("it drops its store to load a snapshot", |cluster| cluster.give_up_store(LEADER)),
    ("an operator asks it to take over again", |cluster| cluster.take_over(LEADER)),
];

#[test]
fn deposed_leader_sends_and_counts_nothing_for_its_old_ballot() {
    for (name, depose) in DEPOSITIONS {
        for lease_ms in [0, 100] {
            let violation = activity_after_deposition(depose, lease_ms);
            assert!(
                violation.is_none(),
                "{name}, lease {lease_ms}: {}",
                violation.unwrap_or_default()
            );
        }
    }
}

/// If the rule `TimersEndWithBallot` is broken, `activity_after_deposition` must report an error.
#[cfg(debug_assertions)]
#[test]
fn timers_that_continue_after_their_ballot_are_detected() {
    for (name, depose) in DEPOSITIONS {
        paxos::break_rules(&[paxos::Rule::TimersEndWithBallot]);
        let violation = std::panic::catch_unwind(|| activity_after_deposition(depose, 0));
        paxos::break_rules(&[]);
        // The mutant is detected if `activity_after_deposition` reports an error or the core
        // panics. There is one exception: when an operator asks n1 to take over again, n1 starts a
        // new ballot in place of the old one, so the broken rule has no effect.
        let is_noticed = !matches!(violation, Ok(None)) || name.starts_with("an operator");
        assert!(is_noticed, "{name}");
    }
}

/// Deposes n1, then checks that it sends no messages under its old ballot and ignores late replies
/// to that ballot. Returns a description of the first violation, or `None`.
fn activity_after_deposition(depose: fn(&mut Cluster), lease_ms: u64) -> Option<String> {
    let mut cluster = leader_with_pending_work(lease_ms);
    let old = ballot_of(&cluster);
    let settled = cluster.replica(LEADER).expect("the node is running").first_unchosen();
    depose(&mut cluster);
    let leading = cluster.replica(LEADER).expect("the node is running").leading();
    if leading == Some(old) {
        return Some("n1 still leads under its old ballot".to_owned());
    }
    cluster.outbox.clear();
    run_isolated(&mut cluster, LATER_MS);
    let sent = std::mem::take(&mut cluster.outbox);
    let late = sent.iter().find(|envelope| is_from_leader_of(&envelope.message, old));
    if let Some(Envelope { to, message, .. }) = late {
        return Some(format!("n1 sent {to} a message under its old ballot: {message:?}"));
    }
    // Now deliver every reply that n1 was waiting for.
    let known = cluster.replica(LEADER).expect("the node is running").first_unchosen();
    let mut replica = cluster.replica(LEADER).expect("the node is running").clone();
    let now = cluster.now(LEADER);
    let mut output = Output::default();
    for from in [PEER, NodeId(3)] {
        let accepted = (settled.0..settled.0 + 3).map(|slot| Message::Accepted {
            ballot: old,
            slot: Slot(slot),
            first_unchosen: settled,
        });
        let grants =
            (1..400).map(|sequence| Message::Grant { ballot: old, sequence, length_us: 100 * MS });
        let confirmed = (0..10).map(|round| Message::Confirmed { ballot: old, round });
        for message in accepted.chain(grants).chain(confirmed) {
            replica.step(now, Envelope { from, to: LEADER, message }, &mut output);
        }
    }
    replica.durable(now, Position(0), &mut output);
    if !output.reads.is_empty() {
        return Some(format!("n1 serves the reads {:?}", output.reads));
    }
    if replica.first_unchosen() != known {
        return Some(format!("n1 counts {:?} as chosen", output.applicable));
    }
    let counts = |note: &&Note| {
        matches!(note, Note::Tallied { .. } | Note::Leased { .. } | Note::Elected { .. })
    };
    if let Some(note) = output.notes.iter().find(counts) {
        return Some(format!("n1 counted a reply to its old ballot: {note:?}"));
    }
    (replica.lease_remaining_us(now) > 0).then(|| "n1 still holds a lease".to_owned())
}

/// Returns true if `message` can only come from the leader of ballot `old`.
fn is_from_leader_of(message: &Message, old: Ballot) -> bool {
    match message {
        Message::Prepare { ballot, .. }
        | Message::Accept { ballot, .. }
        | Message::Confirm { ballot, .. }
        | Message::Release { ballot, .. } => *ballot == old,
        Message::Heartbeat(heartbeat) => heartbeat.leading == Some(old),
        _ => false,
    }
}

/// Returns a three-node cluster whose leader n1 has proposed two slots and started a quorum read.
/// None of the resulting messages has been delivered yet.
fn leader_with_pending_work(lease_ms: u64) -> Cluster {
    let mut cluster = Cluster::three_nodes(lease_ms);
    cluster.take_over(LEADER);
    cluster.run(100, 5, &[]);
    for payload in ["x", "y"] {
        cluster.propose(LEADER, payload).expect("the node is running").expect("the node is leader");
    }
    cluster.read_by_quorum(LEADER).expect("the node is running").expect("the node is leader");
    cluster
}

/// Advances time for n1 only, without delivering any messages to it.
fn run_isolated(cluster: &mut Cluster, ms: u64) {
    for _ in 0..ms / 5 {
        cluster.time_us += 5 * MS;
        cluster.sync_all(LEADER);
        cluster.tick(LEADER);
    }
}

fn deliver_from_peer(cluster: &mut Cluster, message: Message) {
    cluster.deliver(Envelope { from: PEER, to: LEADER, message });
}

fn ballot_of(cluster: &Cluster) -> Ballot {
    cluster.replica(LEADER).expect("the node is running").leading().expect("the node is leader")
}

fn higher() -> Ballot {
    Ballot { configuration: 0, round: 9, node: PEER }
}
