//! Decides from a node's status whether it is ready. Clients should avoid a node that exceeds one
//! of these thresholds, but the node still participates in the protocol.

use super::{NodeStatus, Role};

const AGE_MS_MAX: u64 = 2_000;
const CONTACT_MS_MAX: u64 = 1_000;
const STALLED_MS_MAX: u64 = 2_000;
/// The maximum lag of a ready node, unless the inventory overrides it.
pub const LAG_SLOTS_MAX: u64 = 1_000;

impl NodeStatus {
    pub fn is_stuck(&self) -> bool {
        self.age_ms > AGE_MS_MAX
    }

    /// Returns an error with the reason if this node cannot serve clients, or if the cluster should
    /// not rely on it as a voter.
    pub fn readiness(&self, lag_slots_max: u64) -> Result<(), String> {
        self.readiness_for(lag_slots_max, self.can_accept)
    }

    /// Returns whether this node can serve at least reads and deletions, which work even with a
    /// full disk or a missing data directory.
    pub fn serves(&self, lag_slots_max: u64) -> bool {
        let can_accept = self.can_accept || self.disk_is_full || self.has_lost_data;
        self.readiness_for(lag_slots_max, can_accept).is_ok()
    }

    fn readiness_for(&self, lag_slots_max: u64, can_accept: bool) -> Result<(), String> {
        if self.is_stuck() {
            return Err(format!(
                "the event loop has not completed an iteration for {} ms",
                self.age_ms
            ));
        }
        let Some(leader) = self.leader else {
            return Err(format!(
                "no leader known ({} of {} peers connected)",
                self.peers.iter().filter(|peer| peer.connected).count(),
                self.peers.len()
            ));
        };
        let name = self.configuration.name_of(leader);
        let contact_ms = match self.role {
            Role::Leader => Some(0),
            // `leader_contact_ms` was measured when the status was created, so add the age of the
            // status.
            _ => self.leader_contact_ms.map(|contact_ms| contact_ms.saturating_add(self.age_ms)),
        };
        let contact_ms = contact_ms.ok_or_else(|| format!("no message from leader {name} yet"))?;
        if contact_ms > CONTACT_MS_MAX {
            return Err(format!("the last message from leader {name} was {contact_ms} ms ago"));
        }
        let known_slot = self.highest_known_slot.max(self.chosen_slot);
        let lag_slots = known_slot.saturating_sub(self.applied_slot);
        if lag_slots > lag_slots_max {
            return Err(too_far_behind(lag_slots, lag_slots_max));
        }
        if !can_accept {
            let reason = self.can_accept_reason.as_deref().unwrap_or("no reason given");
            return Err(format!("cannot accept proposals: {reason}"));
        }
        if self.stalled_ms > STALLED_MS_MAX {
            return Err(format!(
                "no slot was chosen for {} ms, and {} proposals are waiting",
                self.stalled_ms, self.proposals_pending
            ));
        }
        self.cannot_serve.clone().map_or(Ok(()), Err)
    }
}

pub fn too_far_behind(slots: u64, limit: u64) -> String {
    format!("{slots} slots behind; the limit is {limit}")
}
