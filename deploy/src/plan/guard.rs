//! The quorum guard, which refuses to stop or remove nodes if the remaining healthy voters would
//! not form a quorum. A voter is healthy if, according to the nodes' current reports, it is
//! running, in contact with the leader, caught up and able to accept proposals. Actions that cannot
//! affect the quorum are allowed, such as stopping a node that is down or does not vote.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::status;

use crate::discovery::cluster_state::{self, NodeReport, NodeState, evaluate};
use crate::discovery::facts::{self, AllFacts};
use crate::remote::fleet::Fleet;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voter {
    pub id: u32,
    pub name: String,
    pub state: NodeState,
}

/// Returns the voters of the newest configuration that any node reports, falling back to those in
/// the inventory.
///
/// If `goal` is set, a voter has caught up once it has applied slot `goal`. Otherwise it may lag
/// the highest chosen slot by up to `max_lag_slots`. The nodes are polled at slightly different
/// times, so a healthy voter can appear to lag while clients are writing. To avoid this, poll twice
/// and pass the highest chosen slot from the first poll as the `goal` for the second.
pub fn voters(
    hosts: &[hosts::Host],
    reports: &BTreeMap<u32, NodeReport>,
    max_lag_slots: u64,
    goal: Option<u64>,
) -> Vec<Voter> {
    let statuses = || reports.values().filter_map(NodeReport::status);
    let highest_chosen = statuses().map(|status| status.chosen_slot).max().unwrap_or(0);
    let (goal, allowed_lag) = goal.map_or((highest_chosen, max_lag_slots), |goal| (goal, 0));
    let members: Vec<(u32, String)> = match status::newest_configuration(statuses()) {
        Some(newest) => newest.voters().map(|m| (m.id, newest.name_of(m.id))).collect(),
        None => hosts
            .iter()
            .filter(|host| host.is_voter())
            .map(|host| (host.id, host.name.clone()))
            .collect(),
    };
    let has_leader = statuses().any(|status| status.leader.is_some());
    let stale_members = status::stale_members(statuses());
    let voter = |(id, name)| {
        let state = match reports.get(&id) {
            None => NodeState::NotQueried,
            Some(NodeReport::Running(_)) if stale_members.contains(&id) => NodeState::StaleDisk,
            Some(report) => evaluate(report, goal, allowed_lag, has_leader),
        };
        Voter { id, name, state }
    };
    members.into_iter().map(voter).collect()
}

/// Returns each voter's state, based on the discovered host state in `facts`. A voter that has
/// caught up but has an unconfirmed deployment is [`NodeState::Unconfirmed`].
pub fn voters_in_facts(inventory: &hosts::Inventory, facts: &AllFacts) -> Vec<Voter> {
    let max_lag_slots = inventory.guard.max_lag_slots;
    let mut voters = voters(&inventory.hosts, &facts::by_node(facts), max_lag_slots, None);
    for voter in &mut voters {
        let Some(found) = facts.get(&voter.id) else { continue };
        let is_unconfirmed = found.process.is_some() && found.supervisor.unconfirmed.is_some();
        if is_unconfirmed && voter.state == NodeState::CaughtUp {
            voter.state = NodeState::Unconfirmed;
        }
    }
    voters
}

/// Fails if the cluster would have no quorum of caught-up voters without `nodes`. Voters that are
/// down may always be stopped. A lagging or unresponsive voter does not count as down, because the
/// cluster may need its vote.
pub fn may_stop(voters: &[Voter], nodes: &BTreeSet<u32>) -> Result<(), String> {
    let is_selected_and_may_run = |v: &Voter| nodes.contains(&v.id) && v.state != NodeState::Down;
    if !voters.iter().any(is_selected_and_may_run) {
        return Ok(());
    }
    ensure_quorum_remains(voters, nodes, 0, voters.len(), "stopping")
}

/// Fails if the healthy voters would not form a quorum after a membership change that removes the
/// voters in `leaving` and adds `joining` new voters that have already caught up.
pub fn may_change(voters: &[Voter], joining: usize, leaving: &BTreeSet<u32>) -> Result<(), String> {
    let staying = voters.iter().filter(|voter| !leaving.contains(&voter.id)).count();
    ensure_quorum_remains(voters, leaving, joining, staying + joining, "removing")
}

/// Checks that the healthy voters not in `nodes`, plus `joining` new ones, form a quorum of `count`
/// voters. `verb` names the action on `nodes` in the error message, for example "removing".
fn ensure_quorum_remains(
    voters: &[Voter],
    nodes: &BTreeSet<u32>,
    joining: usize,
    count: usize,
    verb: &str,
) -> Result<(), String> {
    let (leaving, staying): (Vec<_>, Vec<_>) = voters.iter().partition(|v| nodes.contains(&v.id));
    let unhealthy: Vec<_> = staying.iter().filter(|v| v.state != NodeState::CaughtUp).collect();
    let remaining = staying.len() - unhealthy.len() + joining;
    let needed = count / 2 + 1;
    if remaining >= needed {
        return Ok(());
    }
    let unhealthy: String = unhealthy.iter().map(|v| format!("{} {}; ", v.name, v.state)).collect();
    let leaving: Vec<&str> = leaving.iter().map(|voter| voter.name.as_str()).collect();
    let plural = if remaining == 1 { "" } else { "s" };
    Err(format!(
        "{unhealthy}{verb} {} leaves {remaining} caught-up voter{plural} of {count}, but a quorum \
         needs {needed}",
        leaving.join(" and ")
    ))
}

#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Redundancy {
    pub caught_up: usize,
    pub voters: usize,
    pub has_leader: bool,
    /// The unhealthy voters, each with the reason.
    pub missing: Vec<(String, String)>,
}

impl Redundancy {
    /// Returns how many more voters can fail without losing the quorum.
    pub fn headroom(&self) -> usize {
        let quorum = self.voters / 2 + 1;
        if self.has_leader { self.caught_up.saturating_sub(quorum) } else { 0 }
    }
}

const REDUNDANCY_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns how many voters are healthy.
/// Waits for every voter to catch up, but at most `REDUNDANCY_TIMEOUT`, because a dead voter never
/// will.
pub async fn redundancy(fleet: &Fleet) -> Redundancy {
    let poll = cluster_state::poll(REDUNDANCY_TIMEOUT);
    let mut previous_chosen_slot = None;
    loop {
        let now = cluster_state::read(fleet).await;
        let voters = voters(&[], &now.by_node(), 0, previous_chosen_slot);
        let is_caught_up = |voter: &&Voter| voter.state == NodeState::CaughtUp;
        let missing = voters.iter().filter(|voter| !is_caught_up(voter));
        let found = Redundancy {
            caught_up: voters.iter().filter(is_caught_up).count(),
            voters: voters.len(),
            has_leader: now.leader().is_some(),
            missing: missing.map(|v| (v.name.clone(), v.state.to_string())).collect(),
        };
        let all_have_caught_up =
            found.has_leader && found.caught_up == found.voters && previous_chosen_slot.is_some();
        if all_have_caught_up || !poll.next_try().await {
            return found;
        }
        previous_chosen_slot = now.chosen_slot();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(states: &[NodeState]) -> Vec<Voter> {
        let voter = |(index, state): (usize, &NodeState)| {
            let id = u32::try_from(index).unwrap() + 1;
            Voter { id, name: format!("n{id}"), state: state.clone() }
        };
        states.iter().enumerate().map(voter).collect()
    }

    fn check(states: &[NodeState], stopped: &[u32], expect: Result<(), &str>) {
        let stopped = stopped.iter().copied().collect();
        assert_eq!(may_stop(&cluster(states), &stopped), expect.map_err(str::to_owned));
    }

    use NodeState::{Behind, CannotAccept, CaughtUp, Down, NotQueried, Unresponsive};

    #[test]
    fn pitfall_97_stopping_nodes_that_the_quorum_needs_is_rejected() {
        check(&[CaughtUp, CaughtUp, CaughtUp], &[1], Ok(()));
        check(
            &[CaughtUp, CaughtUp, CaughtUp],
            &[1, 2],
            Err("stopping n1 and n2 leaves 1 caught-up voter of 3, but a quorum needs 2"),
        );
        check(
            &[CaughtUp, CaughtUp, CaughtUp],
            &[1, 2, 3],
            Err("stopping n1 and n2 and n3 leaves 0 caught-up voters of 3, but a quorum needs 2"),
        );
    }

    #[test]
    fn pitfall_47_a_voter_that_is_behind_does_not_count() {
        check(
            &[CaughtUp, Behind(4812), CaughtUp],
            &[1],
            Err(
                "n2 is 4812 slots behind; stopping n1 leaves 1 caught-up voter of 3, but a quorum \
                 needs 2",
            ),
        );
        check(
            &[CaughtUp, NotQueried, CannotAccept("disk full".into()), CaughtUp, CaughtUp],
            &[1],
            Err("n2 could not be queried; n3 cannot accept proposals (disk full); \
                 stopping n1 leaves 2 caught-up voters of 5, but a quorum needs 3"),
        );
    }

    #[test]
    fn pitfall_25_a_change_is_checked_against_the_resulting_voters() {
        let after = |states: &[NodeState], joining, leaving: &[u32]| {
            let leaving = leaving.iter().copied().collect();
            may_change(&cluster(states), joining, &leaving)
        };
        // n2 is down in a cluster of three voters. The guard allows removing n2, but rejects
        // removing n1, which would leave only one of two voters healthy.
        assert_eq!(after(&[CaughtUp, Down, CaughtUp], 0, &[2]), Ok(()));
        let rejected =
            "n2 is down; removing n1 leaves 1 caught-up voter of 2, but a quorum needs 2";
        assert_eq!(after(&[CaughtUp, Down, CaughtUp], 0, &[1]), Err(rejected.to_owned()));
        assert_eq!(after(&[CaughtUp, Down, CaughtUp, CaughtUp], 0, &[1]), Ok(()));
        let rejected = "removing n1 leaves 0 caught-up voters of 0, but a quorum needs 1";
        assert_eq!(after(&[CaughtUp], 0, &[1]), Err(rejected.to_owned()));
        // Adding a voter is always allowed while there is a quorum.
        for states in [&[CaughtUp, CaughtUp, Down][..], &[CaughtUp], &[CaughtUp, CaughtUp]] {
            assert_eq!(after(states, 1, &[]), Ok(()));
        }
        assert_eq!(after(&[CaughtUp, NotQueried, CaughtUp], 1, &[2]), Ok(()));
        assert_eq!(after(&[CaughtUp], 1, &[1]), Ok(()));
    }

    #[test]
    fn down_and_unknown_nodes_may_always_be_stopped() {
        check(&[CaughtUp, Down, CaughtUp], &[2], Ok(()));
        check(&[CaughtUp, Down, Down], &[2], Ok(()));
        check(&[CaughtUp, CaughtUp, CaughtUp], &[9], Ok(()));
    }

    /// n3 is down in a cluster of three voters, so every write needs the votes of both n1 and n2.
    /// n2 is lagging but still votes, so the guard must refuse to stop it.
    #[test]
    fn lagging_voter_that_the_quorum_needs_may_not_be_stopped() {
        check(
            &[CaughtUp, Behind(4812), Down],
            &[2],
            Err("n3 is down; stopping n2 leaves 1 caught-up voter of 3, but a quorum needs 2"),
        );
        check(&[CaughtUp, Behind(4812), CaughtUp], &[2], Ok(()));
    }

    /// A node that is running but not responding to `paxosctl` may still vote, so the guard must
    /// not treat it as down.
    #[test]
    fn unresponsive_node_does_not_count_as_down() {
        let reports = [(1, NodeReport::Unresponsive), (2, NodeReport::Stopped)].into_iter();
        let reports = cluster_state::by_node(reports);
        let states: Vec<NodeState> = reports
            .values()
            .map(|report| crate::discovery::cluster_state::evaluate(report, 0, 0, true))
            .collect();
        assert_eq!(states, [Unresponsive, Down]);
        check(
            &[CaughtUp, Unresponsive, Down],
            &[2],
            Err("n3 is down; stopping n2 leaves 1 caught-up voter of 3, but a quorum needs 2"),
        );
        check(
            &[CaughtUp, Unresponsive, CaughtUp],
            &[1],
            Err(
                "n2 is running but not responding; stopping n1 leaves 1 caught-up voter of 3, but a quorum \
                 needs 2",
            ),
        );
        check(&[CaughtUp, Unresponsive, CaughtUp], &[2], Ok(()));
        // n2 is unreachable and n3 is down. n2 may still be running and voting, so the guard must
        // refuse to stop it.
        check(
            &[CaughtUp, NotQueried, Down],
            &[2],
            Err("n3 is down; stopping n2 leaves 1 caught-up voter of 3, but a quorum needs 2"),
        );
    }
}
