//! Tests of trimming, which removes old entries from the log. A trim is recorded in the journal,
//! and a node that is missing trimmed entries still catches up.

use std::collections::BTreeSet;

use crate::harness::cluster::Cluster;
use crate::harness::coverage::Rare;
use paxos::{
    Ballot, Configuration, ElectionStrategy, Envelope, Member, Message, NodeId, Note, Now, OnDisk,
    Output, Record, Replica, Settings, Slot, Value,
};

/// A node restarts from a snapshot. Its journal still holds accepted entries for slots that the
/// snapshot covers, but the node does not load them. When it trims these entries, it must still
/// record the trim in its journal. Otherwise, if it later lost its snapshots, it would report these
/// slots as empty instead of trimmed.
#[test]
fn a_trim_after_a_restart_is_recorded() {
    let id = NodeId(1);
    let members = [1, 2, 3].map(|id| (NodeId(id), Member::default())).into();
    let configuration = Configuration { members, store_version: 1, ..Configuration::default() };
    let ballot = Ballot { configuration: 0, round: 1, node: NodeId(2) };
    let accepted = |slot| Record::Accepted { slot: Slot(slot), ballot, value: Value::Noop };
    let on_disk = OnDisk {
        snapshot_below: Slot(4),
        records: (1..=3).map(accepted).collect(),
        ..OnDisk::default()
    };
    let now = Now { mono_us: 0, wall_ms: 0 };
    let mut output = Output::default();
    let settings = Settings::new(id, 7, 7);
    let mut replica = Replica::start(settings, configuration, on_disk, now, &mut output);
    assert_eq!(replica.first_kept(), Slot(4));
    assert!(!output.records.contains(&Record::TrimmedBelow(Slot(4))), "{:?}", output.records);
    replica.trim(Slot(4), &mut output);
    assert!(output.records.contains(&Record::TrimmedBelow(Slot(4))), "{:?}", output.records);
    assert!(replica.checkpoint().contains(&Record::TrimmedBelow(Slot(4))));
    let count = output.records.len();
    replica.trim(Slot(4), &mut output);
    assert_eq!(output.records.len(), count, "the same trim is recorded twice");
}

const CHUNK_SLOTS_MAX: usize = 64;
const NOW: Now = Now { mono_us: 10_000_000, wall_ms: 0 };

/// Returns a follower with an empty log. It passes at most `CHUNK_SLOTS_MAX` chosen slots to its
/// store at a time.
fn follower() -> Replica {
    let mut settings = Settings::new(NodeId(1), 7, 7);
    (settings.limits.window_slots, settings.limits.chunk_bytes) =
        (CHUNK_SLOTS_MAX as u64 / 2, 1_000);
    let now = Now { mono_us: 0, wall_ms: 0 };
    Replica::start(settings, members(), OnDisk::default(), now, &mut Output::default())
}

fn members() -> Configuration {
    let members = [1, 2, 3].map(|id| (NodeId(id), Member::default())).into();
    Configuration { members, store_version: 1, ..Configuration::default() }
}

fn learn(replica: &mut Replica, slots: std::ops::Range<u64>, output: &mut Output) {
    let values = vec![Value::Noop; (slots.end - slots.start) as usize];
    let message = Message::Chosen { first: Slot(slots.start), values };
    replica.step(NOW, Envelope { from: NodeId(2), to: NodeId(1), message }, output);
}

/// After a snapshot transfer, many chosen slots are waiting to be applied. The replica passes them
/// to the store in chunks, because applying them all in one iteration would take seconds, during
/// which the node would send no messages. The same applies when a gap in the log is filled.
#[test]
fn slots_chosen_after_a_snapshot_are_delivered_in_chunks() {
    let (mut replica, mut output) = (follower(), Output::default());
    learn(&mut replica, 60..2_000, &mut output);
    assert!(output.applicable.is_empty(), "the lower slots are still unknown");

    replica.install(NOW, Slot(50), members(), &mut output);
    assert!(!replica.has_more_chosen(), "there is a gap");
    learn(&mut replica, 50..60, &mut output);
    let mut next = 50;
    while replica.has_more_chosen() {
        // While one chunk is waiting to be applied, other calls in the same event-loop iteration
        // must not pass more slots to the store.
        replica.deliver_next_chunk(NOW, &mut output);
        replica.tick(NOW, &mut output);
        let chunk = std::mem::take(&mut output.applicable);
        assert!((1..=CHUNK_SLOTS_MAX).contains(&chunk.len()), "{} at once", chunk.len());
        for (slot, _) in chunk {
            assert_eq!(slot, Slot(next));
            next += 1;
        }
        replica.deliver_next_chunk(NOW, &mut output);
    }
    next += output.applicable.len() as u64;
    assert_eq!(next, 2_000);
}

/// A candidate first passes all slots that it knows to be chosen to its store, and then runs phase
/// 1 only for the slots above them. Otherwise the other nodes would needlessly resend the chosen
/// entries.
#[test]
fn candidate_starts_its_ballot_above_all_known_chosen_slots() {
    let (mut replica, mut output) = (follower(), Output::default());
    learn(&mut replica, 2..2_000, &mut output);
    learn(&mut replica, 1..2, &mut output);
    assert!(replica.has_more_chosen());
    replica.take_over(NOW, &mut output);
    assert!(output.notes.iter().any(|note| matches!(note, Note::Preparing { .. })));
    assert_eq!(replica.first_unchosen(), Slot(2_000));
    assert_eq!(output.applicable.len(), 1_999);
}

const LEADER: NodeId = NodeId(1);
const SOURCE: NodeId = NodeId(2);
const BEHIND: NodeId = NodeId(3);
/// The first slot that is not chosen when the first leader stops.
const END: u64 = 6;

/// The part of the log that a node has. `known` is the first slot that the node does not know to be
/// chosen. `kept` is the first slot that it has not trimmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LogRange {
    known: u64,
    kept: u64,
}

/// PITFALLS 72: the leader of a three-node cluster has failed. Each of the other two knows the log
/// up to some slot, and has trimmed part of it. In every combination, the node that is ahead must
/// bring the other up to date, either as leader or in its reply to a Prepare.
#[test]
#[ignore = "slow"]
fn node_that_is_behind_catches_up_from_any_trimmed_log() {
    let log_ranges = |known| (1..=known).map(move |kept| LogRange { known, kept });
    let (mut case_count, mut seen_ranges) = (0, BTreeSet::new());
    for source in log_ranges(END) {
        for behind in (1..=END).flat_map(log_ranges) {
            for candidate in [SOURCE, BEHIND] {
                let names = format!("{candidate} leads: {source:?}, {behind:?}");
                let mut cluster = cluster_after_leader_crash(source, behind);
                for (id, log_range) in [(SOURCE, source), (BEHIND, behind)] {
                    let replica = cluster.replica(id).expect("the node is running");
                    let (known, kept) = (replica.first_unchosen().0, replica.first_kept().0);
                    let has = LogRange { known, kept };
                    // The node may keep one more slot than expected. If it starts from a snapshot
                    // and has learned that the snapshot's last slot is chosen, it keeps that slot's
                    // entry.
                    let keeps_last = log_range.kept == log_range.known && kept + 1 == known;
                    assert!(
                        known == log_range.known && (kept == log_range.kept || keeps_last),
                        "{id} {has:?}, {names}"
                    );
                    seen_ranges.insert((id, known, kept));
                }
                cluster.take_over(candidate);
                cluster.run(1_500, 5, &[]);
                let [(leader, _)] = cluster.leaders()[..] else { panic!("no leader: {names}") };
                cluster
                    .propose(leader, "more")
                    .expect("the node is running")
                    .expect("the node is leader");
                cluster.run(100, 5, &[]);
                assert_eq!(cluster.checker.violation, None, "{names}");
                assert!(
                    cluster.has_converged() && cluster.checker.last_chosen().0 > END,
                    "{names}"
                );
                case_count += 1;
            }
        }
    }
    assert_eq!(case_count, 2 * END * END * (END + 1) / 2);
    // Each tested combination of `known` and `kept` must have occurred, except one: a log with a
    // single slot is never trimmed completely.
    assert_eq!(seen_ranges.len(), 26, "{seen_ranges:?}");
}

/// The leader has failed, and the candidate (the node with the highest id) is missing 3 or 10 log
/// entries. The remaining node can fit 3 entries into its Promise but not 10, so with 10 the
/// candidate must catch up first. In both cases the cluster must elect a leader, even with the
/// highest-id strategy, where only this candidate can lead.
#[test]
fn candidate_missing_much_of_the_log_catches_up_first() {
    let ballot = ElectionStrategy::Ballot;
    for (election, count) in [(ballot, 3), (ballot, 10), (ElectionStrategy::HighestId, 10)] {
        let name = format!("{election:?}, {count} values");
        let mut cluster = Cluster::new((3, 0, 0), |id| {
            let mut settings = Settings { election, ..Settings::new(id, 0, u64::from(id.0)) };
            settings.limits.window_bytes = 100_000;
            settings
        });
        cluster.ids().into_iter().for_each(|id| cluster.start(id));
        cluster.run(1_000, 5, &[BEHIND]);
        let [(leader, _)] = cluster.leaders()[..] else { panic!("{name}: no leader") };
        for _ in 0..count {
            let value = "x".repeat(60_000);
            cluster
                .propose(leader, &value)
                .expect("the node is running")
                .expect("the node is leader");
            cluster.run(50, 5, &[BEHIND]);
        }
        cluster.crash(leader, 0);
        cluster.take_over(BEHIND);
        cluster.run(3_000, 5, &[]);
        assert_eq!(cluster.coverage.of(Rare::RepliedBehind) > 0, count == 10, "{name}");
        let [(leader, _)] = cluster.leaders()[..] else { panic!("{name}: no leader") };
        cluster.propose(leader, "more").expect("the node is running").expect("the node is leader");
        cluster.run(100, 5, &[]);
        assert_eq!(cluster.checker.violation, None, "{name}");
        assert!(cluster.has_converged(), "{name}");
    }
}

/// Returns a cluster whose leader n1 has crashed. The arguments specify how much of the log n2 and
/// n3 know and keep.
fn cluster_after_leader_crash(source: LogRange, behind: LogRange) -> Cluster {
    let mut cluster = Cluster::new((3, 0, 0), |id| Settings::new(id, 0, u64::from(id.0)));
    cluster.ids().into_iter().for_each(|id| cluster.start(id));
    let mut isolated = Vec::new();
    for first_unchosen in 1..=END {
        match first_unchosen {
            1 => {}
            2 => cluster.take_over(LEADER),
            _ => drop(
                cluster
                    .propose(LEADER, "x")
                    .expect("the node is running")
                    .expect("the node is leader"),
            ),
        }
        if first_unchosen > 1 {
            cluster.run(50, 5, &isolated);
        }
        for (id, LogRange { known, kept }) in [(SOURCE, source), (BEHIND, behind)] {
            if first_unchosen == kept || first_unchosen == known {
                let snapshot = cluster.snapshot(id).expect("the node is running");
                cluster.snapshot_synced(id, snapshot);
            }
            if first_unchosen == known && id == BEHIND {
                isolated.push(id);
            }
        }
    }
    cluster.crash(LEADER, 0);
    for (id, LogRange { known, kept }) in [(SOURCE, source), (BEHIND, behind)] {
        // This test case requires the node's entire log to be trimmed. Restart the node to achieve
        // that: when it starts from its snapshot, it loads no entries that the snapshot covers.
        if known == kept {
            cluster.crash(id, 0);
            cluster.start(id);
        }
    }
    cluster
}
