//! Admission control. While memory or disks are full, it rejects producers (writes that grow the
//! data set), but admits consumers (such as pops) so that queues can drain. It also keeps long
//! reads out of batches, where they would delay all other clients.

use store::activity::CallLog;
use store::resp::Command;
use store::{Limit, Reading, Sender};

use super::Router;
use crate::data::clients::{Growth, LONG_REPLY_BYTES};
use crate::log::batch::{BATCH_BYTES_MAX, Mode};

/// A read that takes more steps (units of work) than this does not join a batch. It waits until its
/// connection's earlier writes are applied.
const BATCHED_READ_STEPS_MAX: usize = 1_024;

impl Router<'_> {
    /// Decides whether to admit the write whose encoding is split across `parts`. `Ok(true)` means
    /// that the write may grow the data set, so the leader must still reject it if disks become
    /// full. `Err` names the limit that the write exceeds.
    pub(super) fn admit(
        &self,
        growth: Growth,
        sender: Sender,
        parts: &[&[u8]],
    ) -> Result<bool, Limit> {
        let may_grow = growth.produces || growth.publishes || growth.runs_script;
        let may_consume = growth.consumes || growth.runs_script;
        if may_grow && self.consensus_status.disks_are_full {
            // Treat a long request like one that grows the data set, because it would exhaust the
            // journal's reserved space.
            let is_long = parts.iter().map(|part| part.len()).sum::<usize>() > BATCH_BYTES_MAX;
            let is_producer = !may_consume
                || is_long
                || self.store.is_producer((sender, Command::decode(&parts.concat())));
            return if is_producer { Err(Limit::Disk) } else { Ok(false) };
        }
        // Reject early only if the request can do nothing but grow the data set. For all other
        // requests, the store checks the memory limit at apply time.
        if growth.produces && !may_consume && self.memory_is_full() {
            return Err(Limit::Data);
        }
        Ok(may_grow)
    }

    /// Estimates a read's cost by running it on the current data. Returns its cost in steps (units
    /// of work) and its reply length, or `None` if it is too expensive for a batch.
    pub(super) fn estimate_read(&self, mode: Mode, command: Command<'_>) -> Option<(usize, usize)> {
        let reply = &mut *self.estimate_reply.borrow_mut();
        reply.restart(mode.protocol, LONG_REPLY_BYTES);
        let (reading, read) = (Reading { clock_ms: 0, seed: 0 }, (mode.sender(), command));
        let log = &CallLog::default();
        let steps =
            self.store.read_command(reading, read, BATCHED_READ_STEPS_MAX, log, reply).ok()?;
        reply.is_complete().then(|| (steps, reply.len_bytes()))
    }

    fn memory_is_full(&self) -> bool {
        let is_reached = |max: u64| self.store.memory_bytes() as u64 >= max;
        self.consensus_status.own_bytes_max.is_some_and(is_reached)
            || self.consensus_status.others_bytes_max.is_some_and(is_reached)
    }
}
