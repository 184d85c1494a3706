//! Keeps producers out of the log while memory or disks are full. Consumers pass, so that queues drain.

use store::resp::Command;
use store::{Limit, Sender};

use super::Data;
use super::clients::Growth;
use crate::log::batch::BATCH_BYTES_MAX;

impl Data {
    /// Decides about a write, which is encoded in `parts`. Returns whether the leader must still refuse
    /// it if disks become full, or the limit that refuses it now.
    pub(super) fn admit(
        &self,
        growth: Growth,
        sender: Sender,
        parts: &[&[u8]],
    ) -> Result<bool, Limit> {
        let may_grow = growth.produces || growth.publishes || growth.runs_script;
        let may_consume = growth.consumes || growth.runs_script;
        if may_grow && self.standing.disks_are_full {
            // A long request would use up the reserve of the journal.
            let is_long = parts.iter().map(|part| part.len()).sum::<usize>() > BATCH_BYTES_MAX;
            let is_producer = !may_consume
                || is_long
                || self.store.is_producer((sender, Command::decode(&parts.concat())));
            return if is_producer { Err(Limit::Disk) } else { Ok(false) };
        }
        // Apply decides about all other requests.
        if growth.produces && !may_consume && self.memory_is_full() {
            return Err(Limit::Data);
        }
        Ok(may_grow)
    }

    fn memory_is_full(&self) -> bool {
        let is_reached = |max: u64| self.store.memory_bytes() as u64 >= max;
        self.standing.own_bytes_max.is_some_and(is_reached)
            || self.standing.others_bytes_max.is_some_and(is_reached)
    }

    /// Returns the lowest `command_bytes_max` of the members, because each of them executes each write.
    pub fn command_bytes_max(&self) -> usize {
        self.standing.command_bytes_max.unwrap_or(self.behaviour.command_bytes()) as usize
    }
}
