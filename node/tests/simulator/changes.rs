//! Configuration changes: nodes join, members are promoted, removed or swapped, all voters are
//! replaced at once, and cluster settings change.

use std::collections::BTreeSet;

use paxos::{Change, ClusterSettings, Configuration, NodeId};

use super::coverage::Rare;
use super::machine::STORE_VERSION_NEWEST;
use super::setup::member;
use super::simulation::{Event, Simulation};
use super::{MS, SECOND};

/// Returns the change that adds a newly initialized node as a learner. If the new node is meant to
/// replace the member `in_place_of`, it may reuse that member's addresses.
pub(super) fn join(node: NodeId, in_place_of: Option<NodeId>) -> Change {
    let store_version = Some(STORE_VERSION_NEWEST);
    Change::Add { node, member: member(node), in_place_of, store_version }
}

impl Simulation {
    pub(super) fn change(&mut self) {
        if self.is_recovering {
            return;
        }
        let delay_us = self.chance.between(1, 2 * self.plan.change_every_us);
        self.after(delay_us, Event::Change);
        let Some((leader, _)) = self.leaders().last().copied() else { return };
        let Some(change) = self.draw_change() else { return };
        if !self.paused_until_us.contains_key(&leader) {
            self.request_change(leader, &change);
        }
    }

    /// Requests a change from the leader, as an operator would. Skips it if too many voters in the
    /// resulting configuration have lost data.
    pub(super) fn request_change(&mut self, leader: NodeId, change: &Change) {
        let Some(process) = self.process(leader) else { return };
        let mut known = process.node.configuration().clone();
        if let Change::Settings(_) = change {
            // Changing one lease setting writes all lease settings into the configuration.
            known.lease_terms = Some(process.node.replica.lease_terms());
        }
        let next = known.with_change(change).ok();
        if next.as_ref().is_some_and(|next| !self.can_spare(next, None)) {
            return;
        }
        self.trace(|| format!("---- requesting {change:?} from {leader}"));
        let mut rejected = false;
        self.at(leader, |process, now| rejected = process.node.change(now, change).is_err());
        self.coverage.count(match (rejected, change) {
            (true, _) => Rare::ChangeRejected,
            (_, Change::Add { .. }) => Rare::MemberAdded,
            (_, Change::Promote(_)) => Rare::LearnerPromoted,
            (_, Change::Remove(node)) if *node == leader => Rare::LeaderRemoved,
            (_, Change::Remove(_)) => Rare::MemberRemoved,
            (_, Change::Replace { .. } | Change::Voters(_)) => Rare::MembersSwapped,
            (_, Change::Settings(_)) => Rare::SettingsAsked,
            (_, Change::Move { .. }) => unreachable!("simulated peers have no addresses"),
        });
        if let Some(next) = next.filter(|_| !rejected) {
            let event = self.event(&known, change);
            self.requested_changes.push((next, event));
        }
    }

    /// Returns the coverage event, if any, to count when this change is chosen.
    fn event(&self, known: &Configuration, change: &Change) -> Option<Rare> {
        match change {
            Change::Replace { old, .. } if self.has_lost_its_disk(*old) => Some(Rare::LostReplaced),
            Change::Settings(ClusterSettings { store_version: Some(version), .. })
                if *version > known.store_version =>
            {
                Some(Rare::VersionRaised)
            }
            Change::Settings(_) => Some(Rare::LeaseChanged),
            _ => None,
        }
    }

    pub(super) fn count_chosen_changes(&mut self) {
        for (requested, event) in std::mem::take(&mut self.requested_changes) {
            if let Some(rare) = event.filter(|_| self.checker.has_chosen(&requested)) {
                self.coverage.count(rare);
            }
        }
    }

    /// Returns true if the node has lost its disk. Such a node never starts again, and its
    /// replacement gets a new id.
    fn has_lost_its_disk(&self, node: NodeId) -> bool {
        self.machines[&node].refusal_reason.is_some()
    }

    // ---- how many disks may be lost -----------------------------------------------------------

    /// Returns true if the simulator may inject a fault that destroys fsynced data on this node.
    ///
    /// This is allowed only if the voters with intact data remain a quorum, both in the latest
    /// configuration and in every requested configuration that may follow. A command must also have
    /// been chosen under the latest configuration, because until then it is possible that just one
    /// member has all the chosen entries.
    pub(super) fn may_lose_data(&self, node: NodeId) -> bool {
        let newest = self.checker.configuration();
        let has_begun = newest.number == 0 || self.checker.first_unchosen() > newest.slot.next();
        let requested = self.requested_changes.iter().map(|(requested, _)| requested);
        let mut candidates =
            requested.filter(|requested| requested.number > newest.number).chain([newest]);
        self.lost_data.contains(&node)
            || has_begun
                && candidates.all(|configuration| self.can_spare(configuration, Some(node)))
    }

    /// Returns true if the voters that have lost no data still form a quorum, even if the node
    /// `one_more` loses its data too.
    fn can_spare(&self, configuration: &Configuration, one_more: Option<NodeId>) -> bool {
        let is_intact = |id: &NodeId| !self.lost_data.contains(id) && one_more != Some(*id);
        configuration.voters().filter(is_intact).count() >= configuration.quorum_size()
    }

    // ---- which changes are requested ----------------------------------------------------------

    /// Returns a random change to the latest chosen configuration. The leader may have a different
    /// configuration and find the change invalid, as happens when an operator acts on an outdated
    /// status page.
    fn draw_change(&mut self) -> Option<Change> {
        let ids = self.ids();
        let newest = self.checker.configuration();
        let voters: Vec<NodeId> = newest.voters().collect();
        let members: Vec<NodeId> = newest.members.keys().copied().collect();
        let learners: Vec<NodeId> =
            members.iter().copied().filter(|id| !newest.is_voter(*id)).collect();
        let is_spare = |id: &NodeId| !newest.contains(*id) && !newest.removed.contains(id);
        let spares: Vec<NodeId> = ids.iter().copied().filter(is_spare).collect();
        let lost: Vec<NodeId> =
            voters.iter().copied().filter(|id| self.has_lost_its_disk(*id)).collect();
        let chance = &mut self.chance;
        let kind = if self.plan.spares == 0 { 8 } else { chance.below(9) };
        let mut pick = |list: &[NodeId]| (!list.is_empty()).then(|| *chance.pick(list));
        match kind {
            0..=2 => Some(join(pick(&spares)?, pick(&lost))),
            3 | 4 => Some(Change::Promote(pick(&learners)?)),
            // Replace a voter that has lost its disk, because it never comes back. If there is
            // none, replace a random voter.
            5 => {
                let old = pick(&lost).or_else(|| pick(&voters))?;
                Some(Change::Replace { old, new: pick(&learners)? })
            }
            6 => Some(Change::Remove(pick(&ids)?)),
            7 => {
                let set: BTreeSet<NodeId> =
                    members.into_iter().filter(|_| self.chance.one_in(2)).collect();
                Some(Change::Voters(set))
            }
            _ => Some(Change::Settings(self.draw_settings())),
        }
    }

    /// Generates random cluster settings. Some have a lease that is too short or too long for the
    /// nodes' timeouts, and the leader must reject those.
    fn draw_settings(&mut self) -> ClusterSettings {
        let drifts: &[u32] = if self.plan.drift { &[20, 35, 50] } else { &[1, 20, 50] };
        let chance = &mut self.chance;
        let lease_ms = *chance.pick(&[None, Some(40), Some(55), Some(80), Some(100)]);
        ClusterSettings {
            lease_us: lease_ms.map(|lease_ms| lease_ms * MS),
            drift_percent: chance.one_in(2).then(|| *chance.pick(drifts)),
            store_version: chance.one_in(4).then_some(STORE_VERSION_NEWEST),
        }
    }

    /// Gives the address of a current voter to each node that is missing the latest configuration,
    /// as an operator would. If no voter has that configuration yet, gives the address of another
    /// node that has it.
    pub(super) fn introduce(&mut self) {
        let newest = self.checker.configuration().clone();
        let voters: Vec<NodeId> = newest.voters().collect();
        let knows = |voter: &&NodeId| {
            let process = self.process(**voter);
            process.is_some_and(|process| process.node.configuration().number == newest.number)
        };
        // A removed member must not be stopped until a majority of the voters have the latest
        // configuration, because it may be the only node that can send them that configuration.
        let informed_count = voters.iter().filter(knows).count();
        let can_do_without = informed_count > voters.len() / 2;
        let other_source = self.ids().iter().find(knows).copied().filter(|_| informed_count == 0);
        for id in self.ids() {
            let concerns = newest.contains(id) || newest.removed.contains(&id);
            let known = self.process(id).map(|process| process.node.configuration().number);
            // A removed member may have no running peer that can notify it of its removal, so the
            // operator sometimes stops it manually.
            let is_removed = newest.removed.contains(&id) && can_do_without;
            if known.is_some() && is_removed && self.chance.one_in(4) {
                self.stop_removed_node(id);
            } else if concerns && known.is_some_and(|known| known < newest.number) {
                let source = other_source.unwrap_or_else(|| *self.chance.pick(&voters));
                let named = newest.members.get(&source).cloned().unwrap_or_else(|| member(source));
                self.at(id, |process, _| {
                    process.connections.introduce(process.node.configuration(), source, named);
                    process.node.request_entries(source);
                });
            }
        }
        self.after(SECOND / 2, Event::Introduce);
    }

    /// Stops a removed node that is no longer needed. It writes a tombstone file and never starts
    /// again.
    pub(super) fn stop_removed_node(&mut self, node: NodeId) {
        self.coverage.count(Rare::Tombstone);
        self.trace(|| format!("{node} writes its tombstone"));
        let machine = self.machines.get_mut(&node).expect("the machine exists");
        machine.has_tombstone = true;
        let connections = machine.kill();
        self.on_exit(node, connections, 0);
    }
}
