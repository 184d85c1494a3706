//! Tests the election against a complete decision table, which lists the expected decision for
//! every role and every combination of inputs.

use super::*;
use crate::ballot::Slot;
use crate::configuration::{Configuration, Member, Role};

pub(super) const OWN: NodeId = NodeId(2);
pub(super) const LOWER: NodeId = NodeId(1);
pub(super) const HIGHER: NodeId = NodeId(3);
pub(super) const NOW_US: u64 = 10_000_000;
const LONG_AGO_US: u64 = 0;

/// The state of the leader, as seen by this node (n2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Leader {
    Unknown,
    Silent,
    /// The leader is alive, but reports that it cannot get entries chosen.
    NoQuorum,
    Working,
}

/// The state of n3, the other potential leader, as seen by this node (n2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Higher {
    Unreachable,
    /// n3 is alive but cannot reach a quorum.
    NoQuorum,
    QuorumConnected,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Waits {
    Not,
    /// This node is backing off because its own last attempt to become leader failed.
    BacksOff,
    /// This node is waiting for another candidate to finish phase 1.
    ForCandidate,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    strategy: ElectionStrategy,
    proposer_state: ProposerState,
    /// False for a learner or a removed node.
    is_voter: bool,
    /// This node is the only voter; n1 and n3 are learners.
    is_alone: bool,
    can_accept: bool,
    /// n1 and this node (n2) exchange heartbeats in both directions.
    hears_lower: bool,
    higher: Higher,
    leader: Leader,
    /// n1 reports n3 as its working leader. This node (n2) knows that only if it receives n1's
    /// heartbeats.
    lower_has_working_leader: bool,
    waits: Waits,
    has_just_started: bool,
    /// This node has waited long enough for higher-ranked candidates, and may start an election.
    has_waited: bool,
    /// True if the node had already been unable to reach a quorum for at least `silence_us`. If it
    /// is the leader and still cannot reach one, it steps down.
    was_without_quorum: bool,
    is_stalled: bool,
    is_blocked: bool,
}

impl Case {
    fn reaches_quorum(&self) -> bool {
        let others =
            usize::from(self.hears_lower) + usize::from(self.higher != Higher::Unreachable);
        match self.is_alone {
            true => self.can_accept || self.strategy == ElectionStrategy::HighestId,
            false => usize::from(self.can_accept) + others >= 2,
        }
    }

    fn has_lost_quorum(&self) -> bool {
        self.was_without_quorum && !self.reaches_quorum()
    }

    fn should_yield(&self) -> bool {
        !self.can_accept && !self.is_alone
    }

    fn by_ballot(&self, proposer_state: ProposerState) -> bool {
        self.is_voter
            && self.strategy == ElectionStrategy::Ballot
            && self.proposer_state == proposer_state
    }

    fn by_id(&self, is_following: bool) -> bool {
        let follows = self.proposer_state == ProposerState::Following;
        self.is_voter && self.strategy == ElectionStrategy::HighestId && follows == is_following
    }

    /// True if this node may start an election: it can reach a quorum, and neither it nor any node
    /// that it can reach has a working leader (DESIGN §3).
    fn may_start_election(&self) -> bool {
        self.can_accept
            && !self.is_blocked
            && self.reaches_quorum()
            && self.waits == Waits::Not
            && self.leader != Leader::Working
            && !(self.hears_lower && self.lower_has_working_leader)
    }

    fn ranks_second(&self) -> bool {
        self.higher == Higher::QuorumConnected && !self.is_alone && !self.has_waited
    }

    fn hears_of_higher(&self) -> bool {
        !self.is_alone
            && (self.higher == Higher::QuorumConnected
                || self.hears_lower && self.lower_has_working_leader)
    }

    fn follows_higher(&self) -> bool {
        !self.is_alone && self.leader == Leader::Working
    }

    fn may_try(&self) -> bool {
        !self.hears_of_higher()
            && !self.follows_higher()
            && !self.has_just_started
            && !self.is_blocked
            && self.waits == Waits::Not
    }
}

type Row = (&'static str, fn(&Case) -> bool, Decision);

/// The decision table. Each case matches exactly one row.
const ROWS: [Row; 15] = [
    (
        "a non-voting follower does not start an election",
        |case| !case.is_voter && case.proposer_state == ProposerState::Following,
        Decision::Stay,
    ),
    (
        "a non-voting leader or candidate steps down",
        |case| !case.is_voter && case.proposer_state != ProposerState::Following,
        Decision::StepDown(Deposed::NewConfiguration),
    ),
    (
        "a leader steps down if its entries are not being chosen or it has lost its quorum",
        |case| {
            case.by_ballot(ProposerState::Leading) && (case.is_stalled || case.has_lost_quorum())
        },
        Decision::StepDown(Deposed::LostQuorum),
    ),
    (
        "a leader that cannot accept proposals transfers leadership",
        |case| {
            case.by_ballot(ProposerState::Leading)
                && !(case.is_stalled || case.has_lost_quorum())
                && case.should_yield()
        },
        Decision::TransferLeadership,
    ),
    (
        "otherwise, a leader continues",
        |case| {
            case.by_ballot(ProposerState::Leading)
                && !(case.is_stalled || case.has_lost_quorum() || case.should_yield())
        },
        Decision::Stay,
    ),
    ("a candidate continues", |case| case.by_ballot(ProposerState::Preparing), Decision::Stay),
    (
        "a follower does nothing unless all conditions for an election hold",
        |case| case.by_ballot(ProposerState::Following) && !case.may_start_election(),
        Decision::Stay,
    ),
    (
        "a follower waits for a higher-ranked candidate",
        |case| {
            case.by_ballot(ProposerState::Following)
                && case.may_start_election()
                && case.ranks_second()
        },
        Decision::Stay,
    ),
    (
        "otherwise, a follower starts an election",
        |case| {
            case.by_ballot(ProposerState::Following)
                && case.may_start_election()
                && !case.ranks_second()
        },
        Decision::TakeOver,
    ),
    (
        "by id: a follower does nothing if a higher id is or could be leader, or if it must wait",
        |case| case.by_id(true) && !case.may_try(),
        Decision::Stay,
    ),
    (
        "by id: a follower does nothing if it has no quorum or cannot accept proposals",
        |case| {
            let could = case.reaches_quorum() && !case.should_yield();
            case.by_id(true) && case.may_try() && !could
        },
        Decision::Stay,
    ),
    (
        "by id: otherwise, a follower starts an election",
        |case| {
            let could = case.reaches_quorum() && !case.should_yield();
            case.by_id(true) && case.may_try() && could
        },
        Decision::TakeOver,
    ),
    (
        "by id: a leader or candidate steps down if a higher id could be leader",
        |case| case.by_id(false) && case.hears_of_higher(),
        Decision::StepDown(Deposed::HigherId),
    ),
    (
        "by id: a node steps down if it cannot accept, or if it is leader and has no quorum or is \
         stalled",
        |case| {
            let fails = case.proposer_state == ProposerState::Leading
                && (case.is_stalled || case.has_lost_quorum());
            case.by_id(false) && !case.hears_of_higher() && (fails || case.should_yield())
        },
        Decision::StepDown(Deposed::LostQuorum),
    ),
    (
        "by id: otherwise, a leader or candidate continues",
        |case| {
            let fails = case.proposer_state == ProposerState::Leading
                && (case.is_stalled || case.has_lost_quorum());
            case.by_id(false) && !case.hears_of_higher() && !(fails || case.should_yield())
        },
        Decision::Stay,
    ),
];

#[test]
fn decision_matches_table_for_every_role_and_input() {
    let mut match_counts = [0; ROWS.len()];
    for case in cases() {
        let rows: Vec<usize> = (0..ROWS.len()).filter(|row| ROWS[*row].1(&case)).collect();
        let [row] = rows[..] else { panic!("rows {rows:?} match {case:?}") };
        let (rule, _, decision) = ROWS[row];
        match_counts[row] += 1;
        assert_eq!(decide(&case), decision, "{rule}: {case:?}");
    }
    assert!(match_counts.iter().all(|count| *count > 0), "a row never matches: {match_counts:?}");
    assert_eq!(match_counts.iter().sum::<u32>(), 165_888);
}

fn cases() -> impl Iterator<Item = Case> {
    // The number of possible values for each field of a case. The code below generates all
    // combinations.
    const BASES: [usize; 15] = [2, 3, 2, 2, 2, 2, 3, 4, 2, 3, 2, 2, 2, 2, 2];
    let all = BASES.iter().product::<usize>();
    let case = |mut number: usize| {
        let digits = BASES.map(|base| {
            let digit = number % base;
            number /= base;
            digit
        });
        let is = |at: usize| digits[at] == 1;
        Case {
            strategy: [ElectionStrategy::Ballot, ElectionStrategy::HighestId][digits[0]],
            proposer_state: [
                ProposerState::Following,
                ProposerState::Preparing,
                ProposerState::Leading,
            ][digits[1]],
            is_voter: is(2),
            is_alone: is(3),
            can_accept: is(4),
            hears_lower: is(5),
            higher: [Higher::Unreachable, Higher::NoQuorum, Higher::QuorumConnected][digits[6]],
            leader: [Leader::Unknown, Leader::Silent, Leader::NoQuorum, Leader::Working][digits[7]],
            lower_has_working_leader: is(8),
            waits: [Waits::Not, Waits::BacksOff, Waits::ForCandidate][digits[9]],
            has_just_started: is(10),
            has_waited: is(11),
            was_without_quorum: is(12),
            is_stalled: is(13),
            is_blocked: is(14),
        }
    };
    // Skip impossible cases: if there is only one voter, it is this node (n2).
    (0..all).map(case).filter(|case| case.is_voter || !case.is_alone)
}

fn decide(case: &Case) -> Decision {
    let mut settings = Settings::new(OWN, 1, 1);
    settings.election = case.strategy;
    let timing = settings.timing;
    let mut election = Election::new(&settings, LONG_AGO_US);
    election.health.can_accept = case.can_accept;
    if case.has_just_started {
        election.started_us = NOW_US;
    }
    if case.has_waited {
        election.eligible_since_us = Some(NOW_US - timing.takeover_rank_us);
    }
    if !case.was_without_quorum {
        election.quorum_connected_us = NOW_US;
    }
    match case.waits {
        Waits::Not => {}
        Waits::BacksOff => election.backoff.own_until_us = NOW_US + 1,
        Waits::ForCandidate => election.backoff.candidate_until_us = NOW_US + 1,
    }
    let peer_reporting = |quorum_connected: bool, working_leader: Option<NodeId>| {
        let first_unchosen = Slot::FIRST;
        let can_accept = true;
        let heartbeat = Heartbeat {
            can_accept,
            quorum_connected,
            working_leader,
            first_unchosen,
            ..Heartbeat::default()
        };
        connected(heartbeat)
    };
    if case.hears_lower {
        election
            .peers
            .insert(LOWER, peer_reporting(false, case.lower_has_working_leader.then_some(HIGHER)));
    }
    if case.higher != Higher::Unreachable {
        election.peers.insert(HIGHER, peer_reporting(case.higher == Higher::QuorumConnected, None));
    }
    let heard_us = if case.leader == Leader::Silent { LONG_AGO_US } else { NOW_US };
    let can_choose = case.leader != Leader::NoQuorum;
    let followed = FollowedLeader { node: HIGHER, ballot: ballot(5, HIGHER), heard_us, can_choose };
    election.followed = (case.leader != Leader::Unknown).then_some(followed);
    let member = |id: NodeId| {
        let votes = if id == OWN { case.is_voter } else { !case.is_alone };
        let role = if votes { Role::Voter } else { Role::Learner };
        (id, Member { role, ..Member::default() })
    };
    let members = [LOWER, OWN, HIGHER].map(member).into();
    let configuration = Configuration { members, ..Configuration::default() };
    let (stalled, blocked) = (case.is_stalled, case.is_blocked);
    election.decide(NOW_US, &configuration, case.proposer_state, stalled, blocked)
}

/// Returns the state of a peer that has just exchanged heartbeats with this node in both
/// directions.
pub(super) fn connected(heartbeat: Heartbeat) -> Peer {
    Peer {
        first_unchosen: heartbeat.first_unchosen,
        heartbeat,
        received_us: Some(NOW_US),
        echoed_us: Some(NOW_US),
        ..Peer::default()
    }
}

pub(super) fn ballot(round: u64, node: NodeId) -> Ballot {
    Ballot { configuration: 0, round, node }
}
