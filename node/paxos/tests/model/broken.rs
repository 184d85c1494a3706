//! For mutation tests: maps each protocol rule to a model that finds a violation when the rule is
//! broken. Where searching the regular models would take too long, a rule gets a dedicated model
//! with tighter bounds: fixed first steps, a fixed ballot order, or fewer kinds of events.

#![allow(dead_code, unused_imports, reason = "only the `mutants` test uses this module")]

use paxos::Rule;

use super::bounds::{
    BASE, Bounds, CRASH, HINTS, LEASE, LEASE_DRIFT, LEASE_LATE, LEASE_RESTART, LEASE_TRANSFER,
    READS, SHRINK, SMALL_GROUP, TENTATIVE,
};
use super::world::Action;

/// Maximum number of states to visit when searching for the violation that a broken rule causes.
pub const STATES_MAX: usize = 600_000;

const DUEL: Bounds = Bounds { name: "paxos: two ballots", batches: 2, ..BASE };
const LEADER_CONTINUES: Bounds = Bounds {
    name: "membership: {1,2} to {1,3,4}, one ballot",
    order: &[1],
    ballots: 1,
    ..SMALL_GROUP
};
const CANDIDATE_CONTINUES: Bounds = Bounds {
    name: "membership: {1,2,3} to {1,2}, n3 starts a ballot",
    order: &[1, 3],
    batches: 0,
    ..SHRINK
};
/// Schedule `h1` of `harness/schedules.rs`: n1 is the only voter of the first configuration. The
/// next configurations have more voters. If the vote of n1 alone were still enough, a new leader
/// could miss entries that the other two nodes have accepted.
const OLD_QUORUM: Bounds = Bounds {
    name: "membership: {1} to {1,2,3} to {2,3}",
    voters: &[1],
    learners: &[2, 3],
    order: &[1, 2, 1],
    ballots: 3,
    changes: &[&[1, 2, 3], &[2, 3]],
    learning: true,
    ..BASE
};
/// Schedule `b` of `harness/schedules.rs`: the leader declares a slot chosen while a lower slot is
/// still open, and a configuration change is then chosen in that lower slot. The higher slot now
/// requires the votes of the new voters, but only the old voters accepted its entry.
const CHANGE_OVERTAKEN: Bounds = Bounds {
    name: "membership: {1,2,3} to {2,3}, three ballots",
    order: &[3, 1, 3],
    ballots: 3,
    batches: 1,
    last_slot: 3,
    changes: &[&[2, 3]],
    ..BASE
};
/// Schedule `a` of `harness/schedules.rs`: a leader loses its newest entries in a power failure,
/// and then proposes a configuration in one of their slots. Its Accepts for the lost entries are
/// still in flight, and must not get those entries chosen. The first steps are fixed, because the
/// whole schedule has 24 steps, too many for the search.
const OLD_ACCEPT: Bounds = Bounds {
    name: "membership: {3} to {1,2,3}, old Accepts in flight",
    prelude: &[
        Action::TakeOver(2),
        Action::Hang(2),
        Action::Propose(2),
        Action::Propose(2),
        Action::Propose(2),
        Action::Crash(2, 0),
        Action::TakeOver(2),
        Action::Change(2),
    ],
    voters: &[3],
    learners: &[1, 2],
    order: &[3, 3, 1],
    ballots: 3,
    batches: 3,
    last_slot: 4,
    crashes: 1,
    changes: &[&[1, 2, 3]],
    learning: true,
    ..BASE
};
const LEARNER: Bounds =
    Bounds { name: "leases: a learner", learners: &[4], order: &[1, 2], ..LEASE };
const ORDERED: Bounds = Bounds { name: "leases: two ballots", order: &[1, 2], ..LEASE };
const ORDERED_RESTART: Bounds =
    Bounds { name: "leases: a power failure", order: &[1, 2], ..LEASE_RESTART };
const ORDERED_TRANSFER: Bounds =
    Bounds { name: "leases: a leadership transfer", order: &[1, 2], ..LEASE_TRANSFER };
const ORDERED_DRIFT: Bounds =
    Bounds { name: "leases: drift at the bound", order: &[1, 2], ..LEASE_DRIFT };
const ORDERED_LATE: Bounds = Bounds { name: "leases: late grants", order: &[1, 2], ..LEASE_LATE };

/// The rules for configuration changes, which DESIGN §3 calls the stop sign. Random tests rarely
/// find a violation when one of them is broken, so each rule must be covered by the model checker.
pub const STOP_SIGN: [Rule; 9] = [
    Rule::ConfigurationOutranksRound,
    Rule::SlotsAreChosenInOrder,
    Rule::ConfigurationEndsLeadership,
    Rule::ConfigurationEndsCandidacy,
    Rule::NothingAdoptedAboveConfiguration,
    Rule::ConfigurationWaitsForLowerSlots,
    Rule::NothingProposedAboveConfiguration,
    Rule::BallotNeedsCurrentQuorum,
    Rule::NoPromiseInUnknownConfiguration,
];

/// Returns the model that finds a violation when this rule is broken, or `None` if there is no such
/// model.
pub fn model_for(rule: Rule) -> Option<&'static Bounds> {
    let bounds = match rule {
        Rule::PromiseIsNoAcceptance | Rule::AcceptAlsoPromises | Rule::ReportedValuesAreAdopted => {
            &DUEL
        }
        Rule::ChosenBelowMarksOneBallot | Rule::HigherPromiseEndsBallot => &HINTS,
        Rule::OwnVoteWaitsForSync | Rule::PrepareWaitsForSync => &CRASH,
        Rule::ReadNeedsQuorum | Rule::ReadNeedsLaterRound | Rule::ReadWaitsForOwnEntry => &READS,
        Rule::TentativeReadWaitsForOwnEntry
        | Rule::TentativeReadNeedsQuorum
        | Rule::ConfirmationNeedsNoHigherPromise
        | Rule::OnlyOtherVotersConfirm => &TENTATIVE,
        Rule::NothingAdoptedAboveConfiguration
        | Rule::ConfigurationWaitsForLowerSlots
        | Rule::NothingProposedAboveConfiguration
        | Rule::NoPromiseInUnknownConfiguration => &SHRINK,
        Rule::BallotNeedsCurrentQuorum => &OLD_QUORUM,
        Rule::SlotsAreChosenInOrder => &CHANGE_OVERTAKEN,
        Rule::ConfigurationOutranksRound => &OLD_ACCEPT,
        Rule::ConfigurationEndsLeadership => &LEADER_CONTINUES,
        Rule::ConfigurationEndsCandidacy => &CANDIDATE_CONTINUES,
        Rule::CandidacyWaitsForGrant
        | Rule::GrantBlocksOtherNodes
        | Rule::LeasedReadWaitsForOwnEntry => &ORDERED,
        Rule::GrantSurvivesRestart => &ORDERED_RESTART,
        Rule::DriftIsSubtracted | Rule::FullDriftIsSubtracted => &ORDERED_DRIFT,
        Rule::LeaseEndsWithBallot | Rule::ReleaseEndsBallot => &ORDERED_TRANSFER,
        Rule::OnlyVotersGrantLeases => &LEARNER,
        Rule::LeaseCountsFromSending | Rule::GrantNamesItsHeartbeat | Rule::SlowestGrantCounts => {
            &ORDERED_LATE
        }
        _ => return None,
    };
    Some(bounds)
}

/// Returns all models that [`model_for`] can return, without duplicates. With no rule broken, none
/// of them may find a violation.
pub fn models() -> Vec<&'static Bounds> {
    let mut models: Vec<&Bounds> = Rule::ALL.into_iter().filter_map(model_for).collect();
    models.sort_by_key(|bounds| bounds.name);
    models.dedup_by_key(|bounds| bounds.name);
    models
}
