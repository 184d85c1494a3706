//! Random configuration changes: adding empty learners, promotions, removals, replacements, and new
//! voter sets.

use std::collections::BTreeSet;

use paxos::{Change, ClusterSettings, Member, NodeId};

use super::{Event, MS, Simulation};

impl Simulation {
    pub(super) fn change(&mut self) {
        if self.fault_free {
            return;
        }
        let delay_us = self.chance.between(1, 2 * self.plan.change_every_us);
        self.after(delay_us, Event::Change);
        let leaders = self.cluster.leaders();
        if leaders.is_empty() {
            return;
        }
        let leader = self.chance.pick(&leaders).0;
        if self.paused_until.contains_key(&leader) {
            return;
        }
        let of_settings = self.plan.changes_settings && self.settings_chance.one_in(4);
        let change = if of_settings { Some(self.draw_settings()) } else { self.draw_change() };
        if let Some(change) = change {
            self.cluster.trace.line(|| format!("---- {leader} receives a request for {change:?}"));
            self.cluster.change(leader, &change);
        }
    }

    /// Draws a random change to the cluster settings. The random numbers come from a separate
    /// generator, so that drawing them does not affect the run's other random choices. The new
    /// drift limit is never below the actual drift of the simulated clocks.
    fn draw_settings(&mut self) -> Change {
        let chance = &mut self.settings_chance;
        let (lease_ms, drift_percent) = (*chance.pick(&[50, 60, 80, 100]), *chance.pick(&[20, 30]));
        let has_leases = self.plan.lease_us > 0;
        let in_effect = self.cluster.checker.configuration().store_version;
        Change::Settings(ClusterSettings {
            lease_us: (has_leases && chance.one_in(2)).then_some(lease_ms * MS),
            drift_percent: (has_leases && chance.one_in(4)).then_some(drift_percent),
            store_version: chance
                .one_in(2)
                .then(|| (in_effect + chance.below(4) as u32).max(2) - 1),
        })
    }

    /// Occasionally upgrades a restarting node to a binary that supports the next store version.
    pub(super) fn upgrade(&mut self, node: NodeId) {
        if self.plan.changes_settings && self.settings_chance.one_in(3) {
            self.cluster.node(node).settings.store_version_newest += 1;
        }
    }

    /// Draws a random membership change, based on the newest chosen configuration. The leader may
    /// not know this configuration yet, so it rejects some of the changes.
    fn draw_change(&mut self) -> Option<Change> {
        let configuration = self.cluster.checker.configuration().clone();
        let voters: Vec<NodeId> = configuration.voters().collect();
        let is_learner = |node: &NodeId| !configuration.is_voter(*node);
        let learners: Vec<NodeId> =
            configuration.members.keys().copied().filter(is_learner).collect();
        let ids = self.cluster.ids();
        let is_spare =
            |id: &NodeId| !configuration.contains(*id) && !configuration.removed.contains(id);
        let spares: Vec<NodeId> = ids.iter().copied().filter(is_spare).collect();
        let pick = |list: &[NodeId], chance: &mut super::Chance| {
            (!list.is_empty()).then(|| *chance.pick(list))
        };
        let chance = &mut self.chance;
        match chance.below(8) {
            0..=2 => {
                let node = pick(&spares, chance)?;
                Some(Change::Add {
                    node,
                    member: Member::default(),
                    in_place_of: None,
                    store_version: None,
                })
            }
            3 | 4 => Some(Change::Promote(pick(&learners, chance)?)),
            5 => {
                Some(Change::Replace { old: pick(&voters, chance)?, new: pick(&learners, chance)? })
            }
            6 => Some(Change::Remove(*chance.pick(&ids))),
            _ => {
                let members: Vec<NodeId> = configuration.members.keys().copied().collect();
                let set: BTreeSet<NodeId> =
                    members.into_iter().filter(|_| chance.one_in(2)).collect();
                Some(Change::Voters(set))
            }
        }
    }
}
