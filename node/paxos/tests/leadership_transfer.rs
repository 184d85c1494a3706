//! Tests leadership transfer with one message lost, delayed or duplicated, trying each message of
//! the transfer in turn. The test checks that at most one node holds a lease, that the cluster ends
//! up with a leader, and that no write is lost.
//!
//! The test first records the messages of a fault-free transfer, so the list of messages is always
//! up to date. The scripts named `transfer_…` show some of these cases step by step.

use std::collections::BTreeMap;

use crate::harness::cluster::Cluster;
use paxos::{Envelope, NodeId};

const MS: u64 = 1_000;
const FROM: NodeId = NodeId(1);
const TO: NodeId = NodeId(2);

/// Identifies a message of a transfer: kind, sender, receiver, and the number of earlier messages
/// with the same kind, sender and receiver.
type MessageId = (&'static str, NodeId, NodeId, usize);

#[derive(Clone, Copy, Debug)]
enum MessageFault {
    Lost,
    /// The message arrives `ms` milliseconds late.
    Late {
        ms: u64,
    },
    Duplicated {
        second_ms: u64,
    },
}

const MESSAGE_FAULTS: [MessageFault; 7] = [
    MessageFault::Lost,
    MessageFault::Late { ms: 50 },
    MessageFault::Late { ms: 130 },
    MessageFault::Late { ms: 400 },
    MessageFault::Duplicated { second_ms: 0 },
    MessageFault::Duplicated { second_ms: 130 },
    MessageFault::Duplicated { second_ms: 400 },
];

#[derive(Clone, Copy, Debug)]
struct Plan {
    lease_ms: u64,
    sync_ms: u64,
    fault: Option<(MessageId, MessageFault)>,
}

/// A three-node cluster that advances in steps of one millisecond.
struct TransferTest {
    cluster: Cluster,
    plan: Plan,
    /// Messages in flight, each with its arrival time in microseconds.
    network: Vec<(u64, Envelope)>,
    /// The fsync in progress on each node: its completion time in microseconds, and the journal
    /// position that it covers.
    syncs: BTreeMap<NodeId, (u64, usize)>,
    /// Messages sent since the leader was asked to transfer its leadership. `None` until the
    /// transfer is requested.
    sent: Option<Vec<MessageId>>,
    /// Number of ballots started before the transfer.
    begun: usize,
}

impl TransferTest {
    fn new(plan: Plan, records_trace: bool) -> TransferTest {
        let mut cluster = Cluster::three_nodes(plan.lease_ms);
        cluster.trace.enabled = records_trace;
        let (network, syncs) = (Vec::new(), BTreeMap::new());
        TransferTest { cluster, plan, network, syncs, sent: None, begun: 0 }
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms {
            self.step();
        }
    }

    fn step(&mut self) {
        self.collect_sent();
        self.cluster.time_us += MS;
        let now_us = self.cluster.time_us;
        for id in self.cluster.ids() {
            self.sync(id);
        }
        self.collect_sent();
        let waiting = std::mem::take(&mut self.network);
        let (due, left): (Vec<_>, Vec<_>) = waiting.into_iter().partition(|(at, _)| *at <= now_us);
        self.network = left;
        for (_, envelope) in due {
            self.cluster.deliver(envelope);
        }
        for id in self.cluster.ids() {
            if (now_us / MS + u64::from(id.0)).is_multiple_of(5) {
                self.cluster.tick(id);
            }
        }
    }

    /// Completes the node's fsync if it is due, and starts the next one. An fsync covers all
    /// records that were written before it started.
    fn sync(&mut self, id: NodeId) {
        let now_us = self.cluster.time_us;
        if let Some(&(ends_us, end)) = self.syncs.get(&id)
            && ends_us <= now_us
        {
            self.syncs.remove(&id);
            self.cluster.sync(id, end);
        }
        let disk = &self.cluster.node(id).disk;
        if disk.unsynced_count() > 0 && !self.syncs.contains_key(&id) {
            self.syncs.insert(id, (now_us + MS * self.plan.sync_ms, disk.end()));
        }
    }

    fn collect_sent(&mut self) {
        let arrives_us = self.cluster.time_us + MS;
        for envelope in std::mem::take(&mut self.cluster.outbox) {
            match self.fault_for(&envelope) {
                None => self.network.push((arrives_us, envelope)),
                Some(MessageFault::Lost) => {}
                Some(MessageFault::Late { ms }) => {
                    self.network.push((arrives_us + MS * ms, envelope))
                }
                Some(MessageFault::Duplicated { second_ms }) => {
                    self.network.push((arrives_us, envelope.clone()));
                    self.network.push((arrives_us + MS * second_ms, envelope));
                }
            }
        }
    }

    fn fault_for(&mut self, envelope: &Envelope) -> Option<MessageFault> {
        let sent = self.sent.as_mut()?;
        let (kind, from, to) = (envelope.message.kind(), envelope.from, envelope.to);
        let alike = |message_id: &&MessageId| {
            (message_id.0, message_id.1, message_id.2) == (kind, from, to)
        };
        let message_id = (kind, from, to, sent.iter().filter(alike).count());
        sent.push(message_id);
        let (target, fault) = self.plan.fault?;
        (target == message_id).then_some(fault)
    }

    /// Makes `FROM` the leader.
    fn elect_first_leader(&mut self) {
        self.run(300);
        let (first, _) = *self.cluster.leaders().first().expect("a leader has been elected by now");
        if first != FROM {
            let result = self.cluster.transfer_leadership(first, Some(FROM));
            assert_eq!(result, Some(Ok(FROM)));
            self.run(200);
        }
        assert!(self.cluster.leaders().iter().all(|(node, _)| *node == FROM));
    }

    /// Starts the transfer while a batch is in flight.
    fn start_transfer(&mut self) {
        self.begun = self.cluster.checker.started_ballot_count();
        self.sent = Some(Vec::new());
        self.cluster.propose(FROM, "x");
        let result = self.cluster.transfer_leadership(FROM, Some(TO));
        assert!(matches!(result, Some(Ok(TO))), "{result:?}");
    }

    /// Checks the cluster after the transfer. Returns an error message if something is wrong.
    fn end(&mut self) -> Result<(), String> {
        let begun = self.cluster.checker.started_ballot_count() - self.begun;
        if begun > BALLOTS_MAX {
            return Err(format!("{begun} ballots"));
        }
        let leaders = self.cluster.leaders();
        let [(leader, _)] = leaders[..] else { return Err(format!("leading: {leaders:?}")) };
        let before = self.cluster.checker.acknowledged_count();
        if self.cluster.checker.lost_count() > 0 || before != 1 {
            return Err("the batch in flight was lost".to_owned());
        }
        let taken = self.cluster.propose(leader, "y");
        self.run(300);
        match self.cluster.checker.violation.clone() {
            Some(violation) => Err(violation),
            None if self.cluster.checker.acknowledged_count() > before => Ok(()),
            None => Err(format!("{leader} leads, but no new entry was chosen: {taken:?}")),
        }
    }
}

/// Maximum number of ballots in a transfer: one for the transfer, and a second one if the transfer
/// fails. A late message must not cause a third ballot.
const BALLOTS_MAX: usize = 2;
/// Maximum duration of a transfer, even if one of its messages is lost, late or duplicated.
const SETTLED_MS: u64 = 700;

/// Simulates one leadership transfer. The `breaks` callback runs once the cluster has a leader, so
/// that a mutation test can disable a protocol rule. Returns the result and the trace.
fn play(plan: Plan, records_trace: bool, breaks: impl Fn()) -> (Result<(), String>, Vec<String>) {
    let mut test = TransferTest::new(plan, records_trace);
    test.elect_first_leader();
    breaks();
    test.start_transfer();
    test.run(SETTLED_MS);
    let end = test.end();
    #[cfg(debug_assertions)]
    paxos::break_rules(&[]);
    (end, test.cluster.trace.lines.drain(..).collect())
}

/// Returns the messages of a fault-free transfer. Recording stops shortly after the new leader
/// obtains its first lease or, if leases are disabled, shortly after it can serve reads.
fn messages(plan: Plan) -> Vec<MessageId> {
    let mut test = TransferTest::new(plan, false);
    test.elect_first_leader();
    test.start_transfer();
    for _ in 0..SETTLED_MS {
        test.step();
        let now = test.cluster.now(TO);
        let next = test.cluster.replica(TO).expect("the node is running");
        if next.is_ready_to_serve() && (plan.lease_ms == 0 || next.lease_remaining_us(now) > 0) {
            test.run(2 * plan.sync_ms + 30);
            return test.sent.unwrap_or_default();
        }
    }
    panic!("the fault-free transfer did not finish");
}

#[test]
#[ignore = "slow"]
fn cluster_recovers_if_one_transfer_message_is_lost_late_or_duplicated() {
    let mut plays = 0;
    let failures: Vec<(Plan, String)> =
        run_all_faults(|| {}).inspect(|_| plays += 1).filter_map(failure).collect();
    println!("{plays} leadership transfers, {} failed", failures.len());
    if let Some((plan, _)) = failures.first() {
        let (_, trace) = play(*plan, true, || {});
        let texts: Vec<String> =
            failures.iter().map(|(plan, text)| format!("{plan:?}: {text}")).collect();
        panic!("{}\n\ntrace of the first failure:\n{}", texts.join("\n"), trace.join("\n"));
    }
}

/// Simulates many leadership transfers, each with one lost, delayed or duplicated message. The
/// `breaks` callback lets a mutation test disable a protocol rule.
fn run_all_faults(breaks: impl Fn() + Copy) -> impl Iterator<Item = (Plan, Result<(), String>)> {
    let fault_free = [(0, 0), (100, 0), (0, 20), (100, 20)].map(|(lease_ms, sync_ms)| Plan {
        lease_ms,
        sync_ms,
        fault: None,
    });
    let plans = fault_free.into_iter().flat_map(|fault_free| {
        let messages = messages(fault_free);
        for kind in ["accept", "accepted", "release", "prepare", "promise", "heartbeat"] {
            assert!(
                messages.iter().any(|message_id| message_id.0 == kind),
                "no {kind}: {messages:?}"
            );
        }
        let has_grant = messages.iter().any(|message_id| message_id.0 == "grant");
        assert!(fault_free.lease_ms == 0 || has_grant, "{messages:?}");
        let with = move |message_id| {
            MESSAGE_FAULTS.map(|fault| Plan { fault: Some((message_id, fault)), ..fault_free })
        };
        messages.into_iter().flat_map(with)
    });
    plans.map(move |plan| (plan, play(plan, false, breaks).0))
}

fn failure((plan, result): (Plan, Result<(), String>)) -> Option<(Plan, String)> {
    Some((plan, result.err()?))
}

/// Breaks one leadership transfer rule at a time. For each rule, at least one transfer with a lost,
/// late or duplicated message must fail.
#[cfg(debug_assertions)]
#[test]
#[ignore = "slow"]
fn broken_transfer_rules_are_detected() {
    use paxos::{Rule, break_rules};
    for rule in [Rule::ReleaseEndsBallot, Rule::LeaseEndsWithBallot, Rule::WorkingLeaderIsKept] {
        let noticed = run_all_faults(|| break_rules(&[rule])).find_map(failure);
        println!("{rule:?}: {noticed:?}");
        assert!(noticed.is_some(), "no message fault reveals that {rule:?} is broken");
    }
}
