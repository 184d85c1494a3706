//! Tests how events change the election state: which leader a node follows, how long it backs off
//! before its next election, how often it sends heartbeats, and the effect of full disks.

use super::tests::{HIGHER, LOWER, NOW_US, OWN, ballot, connected};
use super::*;
use crate::configuration::{Configuration, Member};
use crate::settings::Timing;

/// An event's name, the event itself, and the round of the leader that the node is expected to
/// follow afterward. There are four expectations, one for each initial state in `FOLLOWED_BEFORE`:
/// following no leader, or the leader of round 4, 5 or 6.
type Event = (&'static str, fn(&mut Election), [Option<u64>; 4]);

const FOLLOWED_BEFORE: [Option<u64>; 4] = [None, Some(4), Some(5), Some(6)];

const EVENTS: [Event; 12] = [
    (
        "n3 is the leader in round 5",
        |election| receive_heartbeat_from(election, HIGHER, Some(5)),
        [Some(5), Some(5), Some(5), Some(6)],
    ),
    ("n3 is not the leader", |election| receive_heartbeat_from(election, HIGHER, None), [None; 4]),
    (
        "n1, which was not the leader, reports that it is not the leader",
        |election| receive_heartbeat_from(election, LOWER, None),
        [None, Some(4), Some(5), Some(6)],
    ),
    (
        "a phase 2 message of round 5",
        |e| e.on_leader_message(ballot(5, HIGHER), NOW_US),
        [Some(5), Some(5), Some(5), Some(6)],
    ),
    (
        "this node promises round 5 of n3",
        |e| e.on_promised(ballot(5, HIGHER), NOW_US),
        [None, None, Some(5), Some(6)],
    ),
    (
        "n3's connection closes",
        |election| {
            election.on_disconnected(HIGHER);
        },
        [None; 4],
    ),
    (
        "n1's connection closes",
        |election| {
            election.on_disconnected(LOWER);
        },
        FOLLOWED_BEFORE,
    ),
    ("this node is elected", |election| election.on_elected(ballot(7, OWN), NOW_US), [None; 4]),
    ("its leadership ends", |e| e.on_deposed(Deposed::LostQuorum, true, NOW_US), FOLLOWED_BEFORE),
    ("it waits for its successor", |e| e.wait_until(NOW_US), FOLLOWED_BEFORE),
    ("a new configuration", |election| apply_configuration(election, true), [None; 4]),
    (
        "a new configuration without a leader",
        |election| apply_configuration(election, false),
        [None; 4],
    ),
];

#[test]
fn each_event_updates_the_followed_leader() {
    for (event, happen, after) in EVENTS {
        for (before, after) in FOLLOWED_BEFORE.into_iter().zip(after) {
            let mut election = following(before);
            happen(&mut election);
            let followed = election.followed().map(|(_, ballot)| ballot.round);
            assert_eq!(followed, after, "{event}; previously following round {before:?}");
        }
    }
}

/// Checks how long a node backs off before its next election. The backoff depends on why the node
/// stopped being the leader or a candidate, and on the number of attempts since the last election.
#[test]
fn backoff_depends_on_why_the_ballot_ended() {
    let Timing { silence_us, takeover_rank_us: rank_us, phase1_us, .. } = Timing::LAN;
    let others_us = |attempts: u32| (phase1_us << attempts) + 2 * silence_us;
    let ends = [
        (Deposed::LostQuorum, true, 0, 2 * silence_us, 2 * silence_us),
        (Deposed::OwnPromise, true, 0, 0, 0),
        (Deposed::HigherId, true, 0, 0, 0),
        (Deposed::NewConfiguration, true, 0, 0, 0),
        (Deposed::TransferredLeadership, true, 0, 0, 0),
        (Deposed::Nacked, true, 0, 0, rank_us),
        (Deposed::Nacked, false, 1, 0, rank_us),
        (Deposed::Nacked, false, 2, others_us(2), others_us(2) + phase1_us),
        (Deposed::Superseded, true, 0, 0, rank_us),
        (Deposed::GaveUp, false, 1, others_us(1), others_us(1) + phase1_us),
    ];
    for (reason, led, attempts, least_us, most_us) in ends {
        let mut election = following(None);
        election.backoff.attempts = attempts;
        election.eligible_since_us = Some(NOW_US);
        election.on_deposed(reason, led, NOW_US);
        let waits_us = election.backoff.own_until_us.saturating_sub(NOW_US);
        assert!((least_us..=most_us).contains(&waits_us), "{reason:?}: {waits_us} µs");
        assert_eq!(election.eligible_since_us, None, "{reason:?}");
    }
}

/// With the highest-id strategy, no other node starts an election while the node with the highest
/// id is alive, so that node must retry quickly after a failed attempt.
#[test]
fn highest_id_retries_quickly_after_a_failed_attempt() {
    let mut election = following(None);
    election.settings.election = ElectionStrategy::HighestId;
    election.backoff.attempts = 1;
    election.on_deposed(Deposed::GaveUp, false, NOW_US);
    assert!(election.backoff.own_until_us <= NOW_US + Timing::LAN.takeover_rank_us);
}

/// A failed candidate backs off only until a leader is elected. If that leader fails soon
/// afterward, this node can replace it immediately.
#[test]
fn new_leader_clears_the_backoff_of_a_failed_candidate() {
    let mut election = following(None);
    election.on_promised(ballot(5, OWN), NOW_US);
    election.on_deposed(Deposed::GaveUp, false, NOW_US);
    receive_heartbeat_from(&mut election, HIGHER, Some(6));
    assert!(election.backoff.own_until_us <= NOW_US);
}

/// A node stops waiting for a candidate once a leader with the same or a higher ballot appears. A
/// message with a lower ballot has no effect.
#[test]
fn leader_with_same_or_higher_ballot_ends_the_wait_for_a_candidate() {
    for (round, waits) in [(4, true), (5, false), (6, false)] {
        let heartbeat =
            |election: &mut Election| receive_heartbeat_from(election, HIGHER, Some(round));
        let message = |e: &mut Election| e.on_leader_message(ballot(round, HIGHER), NOW_US);
        for lead in [&heartbeat as &dyn Fn(&mut Election), &message] {
            let mut election = following(None);
            election.on_promised(ballot(5, HIGHER), NOW_US);
            lead(&mut election);
            assert_eq!(election.backoff.candidate_until_us > NOW_US, waits, "round {round}");
        }
    }
}

/// A node counts an election when it hears from a leader with a new ballot, or is elected itself.
/// Neither a leader that continues in a new configuration nor a repeated message from the same
/// leader counts as an election.
#[test]
fn three_elections_within_a_minute_double_the_election_timeout() {
    let mut election = following(None);
    let base_us = election.settings.timing.silence_us;
    let silence_us = |election: &Election, at: u64| election.silence_us(at) - election.jitter_us;
    election.on_elected(ballot(1, OWN), NOW_US);
    receive_heartbeat_from(&mut election, HIGHER, Some(2));
    receive_heartbeat_from(&mut election, HIGHER, Some(2));
    receive_heartbeat_from(&mut election, LOWER, Some(1));
    let continued = Ballot { configuration: 1, round: 3, node: HIGHER };
    election.on_leader_message(continued, NOW_US);
    assert_eq!(silence_us(&election, NOW_US), base_us);
    let other = Ballot { configuration: 1, round: 4, node: LOWER };
    election.on_leader_message(other, NOW_US);
    assert_eq!(silence_us(&election, NOW_US), 2 * base_us);
    // A minute later, the elections no longer count. There has been no Accept in that time, so the
    // timeout allows for the longer heartbeat interval of an idle leader.
    let heartbeat_us = election.settings.timing.heartbeat_us;
    assert_eq!(silence_us(&election, NOW_US + MINUTE_US), base_us + heartbeat_us);
}

fn following(round: Option<u64>) -> Election {
    let mut election = Election::new(&Settings::new(OWN, 1, 1), NOW_US);
    let node = HIGHER;
    let follow = |round| FollowedLeader {
        node,
        ballot: ballot(round, node),
        heard_us: NOW_US,
        can_choose: true,
    };
    election.followed = round.map(follow);
    election
}

fn receive_heartbeat_from(election: &mut Election, from: NodeId, leads: Option<u64>) {
    let leading = leads.map(|round| ballot(round, from));
    election.on_heartbeat(from, Heartbeat { leading, ..Heartbeat::default() }, NOW_US);
}

fn apply_configuration(election: &mut Election, led: bool) {
    election.on_configuration(&[LOWER, OWN, HIGHER].into(), led, NOW_US);
    let until_us = if led { NOW_US + election.settings.timing.phase1_us } else { 0 };
    assert_eq!(election.backoff.candidate_until_us, until_us);
}

/// The state of a node's disk. `FullButAccepting` means that the disk is nearly full, but the node
/// still accepts proposals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disk {
    Fine,
    Hangs,
    Full,
    FullButAccepting,
}

const DISKS: [Disk; 4] = [Disk::Fine, Disk::Hangs, Disk::Full, Disk::FullButAccepting];

/// Creates the election state of n2 in a three-node cluster, given the state of each disk.
/// `are_peers_connected` is true if n1 and n3 can reach each other.
fn three_node_election(
    own: Disk,
    others: [Disk; 2],
    are_peers_connected: bool,
) -> (Election, Configuration) {
    let health_flags = |disk: Disk| {
        (
            disk == Disk::Fine || disk == Disk::FullButAccepting,
            disk == Disk::Full || disk == Disk::FullButAccepting,
        )
    };
    let mut election = following(None);
    (election.health.can_accept, election.health.disk_full) = health_flags(own);
    for ((node, other), disk) in [(LOWER, HIGHER), (HIGHER, LOWER)].into_iter().zip(others) {
        let (can_accept, full) = health_flags(disk);
        let reached = if are_peers_connected { vec![OWN, other] } else { vec![OWN] };
        let heartbeat = Heartbeat { can_accept, full, connected: reached, ..Heartbeat::default() };
        election.peers.insert(node, connected(heartbeat));
    }
    let members = [LOWER, OWN, HIGHER].map(|node| (node, Member::default())).into();
    (election, Configuration { members, ..Configuration::default() })
}

/// PITFALLS 59, 103: nodes with full disks must help form a quorum if too few nodes have free disk
/// space. If no quorum is possible even with their help, they are not considered needed.
#[test]
fn nodes_with_full_disks_are_needed_if_too_few_have_space() {
    let combinations = DISKS
        .into_iter()
        .flat_map(|a| DISKS.into_iter().flat_map(move |b| DISKS.map(|c| [a, b, c])));
    for disks in combinations {
        let [own, others @ ..] = disks;
        let count = |which: &[Disk]| disks.iter().filter(|disk| which.contains(disk)).count();
        let needed = count(&[Disk::Fine]) < 2 && count(&[Disk::Hangs]) < 2;
        for are_peers_connected in [true, false] {
            let (election, configuration) = three_node_election(own, others, are_peers_connected);
            assert_eq!(election.needs_full_disks(NOW_US, &configuration), needed, "{disks:?}");
            let others_can_continue = are_peers_connected && others == [Disk::Fine; 2];
            let others_have_space = election.others_have_space(NOW_US, &configuration);
            assert_eq!(
                others_have_space, others_can_continue,
                "{disks:?}, peers connected: {are_peers_connected}"
            );
        }
    }
}

/// n2 has a full disk and follows n3, whose heartbeats report whether it needs n2 for a quorum.
/// Heartbeats that n3 sent before it was elected under its current ballot are ignored.
#[test]
fn leader_reports_whether_it_needs_nodes_with_full_disks() {
    for full in [true, false] {
        let mut election = following(Some(2));
        assert_eq!(election.leader_needs_full_disks(NOW_US), None, "no heartbeat yet");
        let receive_heartbeat = |election: &mut Election, round, quorum_connected| {
            let leading = Some(ballot(round, HIGHER));
            let heartbeat = Heartbeat { leading, full, quorum_connected, ..Heartbeat::default() };
            election.on_heartbeat(HIGHER, heartbeat, NOW_US);
        };
        receive_heartbeat(&mut election, 2, true);
        assert_eq!(election.leader_needs_full_disks(NOW_US), Some(full));
        assert_eq!(
            election.leader_needs_full_disks(NOW_US + MINUTE_US),
            None,
            "no recent heartbeat"
        );
        // The leader n3 now reports that it cannot reach a quorum. Unless its heartbeat also sets
        // `full`, this node cannot tell whether n3 needs it.
        receive_heartbeat(&mut election, 2, false);
        assert_eq!(election.leader_needs_full_disks(NOW_US), full.then_some(true));
        election.on_leader_message(ballot(3, HIGHER), NOW_US);
        assert_eq!(election.leader_needs_full_disks(NOW_US), None, "heartbeat from another ballot");
    }
}

/// Returns the interval between a node's next two heartbeats, when no election or leadership
/// transfer is in progress.
fn next_interval_us(election: &mut Election, now_us: u64) -> u64 {
    let first_us = election.next_due_us(now_us).max(now_us);
    assert!(election.heartbeat_is_due(first_us, true));
    election.next_due_us(first_us) - first_us
}

/// While there are no writes, a node sends half as many heartbeats. A 100 ms heartbeat interval is
/// not extended, however, because the node would mistake a longer interval for a process pause.
#[test]
fn idle_nodes_send_fewer_heartbeats() {
    for (heartbeat_us, idle_us) in [(25_000, 50_000), (100_000, 100_000)] {
        let mut settings = Settings::new(OWN, 1, 1);
        settings.timing.heartbeat_us = heartbeat_us;
        let mut election = Election::new(&settings, 0);
        assert_eq!(next_interval_us(&mut election, 0), heartbeat_us);
        let later_us = IDLE_AFTER_US + 1;
        assert_eq!(next_interval_us(&mut election, later_us), idle_us);
        election.on_accept(later_us);
        assert_eq!(next_interval_us(&mut election, later_us), heartbeat_us);
    }
}
