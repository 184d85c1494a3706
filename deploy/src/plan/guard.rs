//! The quorum guard. It refuses to stop or remove nodes if the remaining healthy voters would not
//! be a quorum. A healthy voter runs, reaches the leader, has caught up and can accept proposals, as
//! the nodes report it now. Harmless actions are allowed, for example to stop a node that is down
//! or does not vote.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::status;

use crate::learn::cluster_state::{self, NodeReport, NodeState, judge};
use crate::learn::facts::{self, AllFacts};
use crate::reach::fleet::Fleet;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voter {
    pub id: u32,
    pub name: String,
    pub state: NodeState,
}

/// Returns the voters of the newest configuration that any node reports, or else of the inventory.
///
/// If `goal` is set, a voter has caught up when it has applied the slot `goal`. Otherwise, a voter
/// may be `max_lag_slots` behind the highest chosen slot. The nodes are read at slightly different
/// times, so a healthy voter can seem to lag while clients write. To avoid this, read all nodes
/// twice. Use the highest chosen slot of the first reading as the `goal` for the second.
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
            .filter(|host| host.votes())
            .map(|host| (host.id, host.name.clone()))
            .collect(),
    };
    let has_leader = statuses().any(|status| status.leader.is_some());
    let older_copies = status::older_copies(statuses());
    let voter = |(id, name)| {
        let state = match reports.get(&id) {
            None => NodeState::Unasked,
            Some(NodeReport::Running(_)) if older_copies.contains(&id) => NodeState::OlderCopy,
            Some(report) => judge(report, goal, allowed_lag, has_leader),
        };
        Voter { id, name, state }
    };
    members.into_iter().map(voter).collect()
}

/// Returns the state of each voter, according to `facts`. A voter that has caught up but runs on
/// trial has the state [`NodeState::OnTrial`].
pub fn voters_in_facts(inventory: &hosts::Inventory, facts: &AllFacts) -> Vec<Voter> {
    let max_lag_slots = inventory.guard.max_lag_slots;
    let mut voters = voters(&inventory.hosts, &facts::by_node(facts), max_lag_slots, None);
    for voter in &mut voters {
        let Some(found) = facts.get(&voter.id) else { continue };
        let runs_on_trial = found.process.is_some() && found.supervisor.trial.is_some();
        if runs_on_trial && voter.state == NodeState::CaughtUp {
            voter.state = NodeState::OnTrial;
        }
    }
    voters
}

/// Returns an error if the cluster would have no quorum of caught-up voters without `nodes`. Voters
/// that are down may always be stopped. A voter that lags or does not answer does not count as
/// down, because the cluster may need its vote.
pub fn may_stop(voters: &[Voter], nodes: &BTreeSet<u32>) -> Result<(), String> {
    let is_selected_and_may_run = |v: &Voter| nodes.contains(&v.id) && v.state != NodeState::Down;
    if !voters.iter().any(is_selected_and_may_run) {
        return Ok(());
    }
    keeps_quorum(voters, nodes, 0, voters.len(), "stopping")
}

/// Returns an error if the healthy voters would be no quorum after a change of the membership. The
/// change removes the voters `leaving`, and adds `joining` new voters, which have caught up
/// already.
pub fn may_change(voters: &[Voter], joining: usize, leaving: &BTreeSet<u32>) -> Result<(), String> {
    let staying = voters.iter().filter(|voter| !leaving.contains(&voter.id)).count();
    keeps_quorum(voters, leaving, joining, staying + joining, "removing")
}

/// Checks that enough healthy voters remain: those outside of `nodes`, plus `joining` new ones,
/// must be a quorum of `count` voters. `verb` says in the error what happens to `nodes`, for
/// example "removing".
fn keeps_quorum(
    voters: &[Voter],
    nodes: &BTreeSet<u32>,
    joining: usize,
    count: usize,
    verb: &str,
) -> Result<(), String> {
    let (leaving, staying): (Vec<_>, Vec<_>) = voters.iter().partition(|v| nodes.contains(&v.id));
    let unhealthy: Vec<_> = staying.iter().filter(|v| v.state != NodeState::CaughtUp).collect();
    let left = staying.len() - unhealthy.len() + joining;
    let needed = count / 2 + 1;
    if left >= needed {
        return Ok(());
    }
    let unhealthy: String = unhealthy.iter().map(|v| format!("{} {}; ", v.name, v.state)).collect();
    let leaving: Vec<&str> = leaving.iter().map(|voter| voter.name.as_str()).collect();
    let plural = if left == 1 { "" } else { "s" };
    Err(format!(
        "{unhealthy}{verb} {} leaves {left} caught-up voter{plural} of {count}, but a quorum needs {needed}",
        leaving.join(" and ")
    ))
}

#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Redundancy {
    pub caught_up: usize,
    pub voters: usize,
    pub has_leader: bool,
    /// The voters that are not healthy, with the reason.
    pub missing: Vec<(String, String)>,
}

impl Redundancy {
    /// Number of voters that can still fail without a loss of the quorum.
    pub fn headroom(&self) -> usize {
        let quorum = self.voters / 2 + 1;
        if self.has_leader { self.caught_up.saturating_sub(quorum) } else { 0 }
    }
}

const REDUNDANT_WITHIN: Duration = Duration::from_secs(10);

/// Returns how many voters are healthy.
/// Waits until every voter has caught up, for at most `REDUNDANT_WITHIN`, because a dead voter
/// never catches up.
pub async fn redundancy(fleet: &Fleet) -> Redundancy {
    let poll = cluster_state::poll(REDUNDANT_WITHIN);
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

    use NodeState::{Behind, CannotAccept, CaughtUp, Down, Silent, Unasked};

    #[test]
    fn pitfall_97_a_selection_beyond_the_quorum_is_refused() {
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
            &[CaughtUp, Unasked, CannotAccept("disk full".into()), CaughtUp, CaughtUp],
            &[1],
            Err("n2 could not be asked; n3 cannot accept proposals (disk full); \
                 stopping n1 leaves 2 caught-up voters of 5, but a quorum needs 3"),
        );
    }

    #[test]
    fn pitfall_25_a_change_is_judged_by_the_voters_that_there_are_then() {
        let after = |states: &[NodeState], joining, leaving: &[u32]| {
            let leaving = leaving.iter().copied().collect();
            may_change(&cluster(states), joining, &leaving)
        };
        // In a cluster of three voters, n2 is down. The guard allows the removal of n2. It refuses
        // the removal of n1, because then only one of two voters would be healthy.
        assert_eq!(after(&[CaughtUp, Down, CaughtUp], 0, &[2]), Ok(()));
        let refused = "n2 is down; removing n1 leaves 1 caught-up voter of 2, but a quorum needs 2";
        assert_eq!(after(&[CaughtUp, Down, CaughtUp], 0, &[1]), Err(refused.to_owned()));
        assert_eq!(after(&[CaughtUp, Down, CaughtUp, CaughtUp], 0, &[1]), Ok(()));
        let refused = "removing n1 leaves 0 caught-up voters of 0, but a quorum needs 1";
        assert_eq!(after(&[CaughtUp], 0, &[1]), Err(refused.to_owned()));
        // Adding a voter is always allowed while there is a quorum.
        for states in [&[CaughtUp, CaughtUp, Down][..], &[CaughtUp], &[CaughtUp, CaughtUp]] {
            assert_eq!(after(states, 1, &[]), Ok(()));
        }
        assert_eq!(after(&[CaughtUp, Unasked, CaughtUp], 1, &[2]), Ok(()));
        assert_eq!(after(&[CaughtUp], 1, &[1]), Ok(()));
    }

    #[test]
    fn down_and_unknown_nodes_may_always_be_stopped() {
        check(&[CaughtUp, Down, CaughtUp], &[2], Ok(()));
        check(&[CaughtUp, Down, Down], &[2], Ok(()));
        check(&[CaughtUp, CaughtUp, CaughtUp], &[9], Ok(()));
    }

    /// In a cluster of three voters, n3 is down, so every write needs the votes of both n1 and n2.
    /// n2 lags, but a lagging node still votes. So the guard must refuse to stop n2.
    #[test]
    fn lagging_voter_that_the_quorum_needs_may_not_be_stopped() {
        check(
            &[CaughtUp, Behind(4812), Down],
            &[2],
            Err("n3 is down; stopping n2 leaves 1 caught-up voter of 3, but a quorum needs 2"),
        );
        check(&[CaughtUp, Behind(4812), CaughtUp], &[2], Ok(()));
    }

    /// A node that runs but does not answer `paxosctl` may still vote. So the guard must not treat
    /// this node as a node that is down.
    #[test]
    fn silent_node_does_not_count_as_down() {
        let reports = [(1, NodeReport::Silent), (2, NodeReport::Stopped)].into_iter();
        let reports = cluster_state::by_node(reports);
        let states: Vec<NodeState> = reports
            .values()
            .map(|report| crate::learn::cluster_state::judge(report, 0, 0, true))
            .collect();
        assert_eq!(states, [Silent, Down]);
        check(
            &[CaughtUp, Silent, Down],
            &[2],
            Err("n3 is down; stopping n2 leaves 1 caught-up voter of 3, but a quorum needs 2"),
        );
        check(
            &[CaughtUp, Silent, CaughtUp],
            &[1],
            Err(
                "n2 runs but does not answer; stopping n1 leaves 1 caught-up voter of 3, but a quorum \
                 needs 2",
            ),
        );
        check(&[CaughtUp, Silent, CaughtUp], &[2], Ok(()));
        // n2 cannot be reached, and n3 is down. n2 may still run and vote, so the guard must refuse
        // to stop n2.
        check(
            &[CaughtUp, Unasked, Down],
            &[2],
            Err("n3 is down; stopping n2 leaves 1 caught-up voter of 3, but a quorum needs 2"),
        );
    }
}
