//! What this node reports to its peers about its own disk, its state and the log time.

use std::cell::Cell;

use paxos::{Ballot, Replica, Slot};

use super::Links;
use crate::clock::{self, LogTimeSample};
use crate::wire::{Frame, Lane};

/// Minimum time between two reports of the durable promise and slot to the peers.
const DURABLE_TOLD_US: u64 = 50_000;

/// The highest promise and the last log slot that a replica knows. Peers refuse a node that knows
/// less than it has reported before: see `disk_history.rs`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Remembered {
    pub promised: Ballot,
    /// The highest slot for which the replica has an entry, or that its snapshot covers.
    pub last_slot: Slot,
}

impl Remembered {
    /// Returns the highest promise and the last slot that a replica knows after its start. This
    /// includes trimmed slots and its snapshot.
    pub fn of(replica: &Replica) -> Remembered {
        let durable = Remembered::durable(replica);
        let below = replica.first_unchosen().max(replica.first_kept());
        let last_slot = durable.last_slot.max(Slot(below.0.saturating_sub(1)));
        Remembered { last_slot, ..durable }
    }

    /// Returns the highest promise and the last slot in the journal of a replica. Slots that only a
    /// snapshot covers are not reported as durable. Otherwise a node with a damaged snapshot would
    /// look like an older copy of its disk.
    pub fn durable(replica: &Replica) -> Remembered {
        let trimmed = Slot(replica.recorded_trimmed_below().0.saturating_sub(1));
        let last_slot = replica.last_slot().map_or(trimmed, |last_slot| last_slot.max(trimmed));
        Remembered { promised: replica.promised(), last_slot }
    }

    pub(super) fn max(self, other: Remembered) -> Remembered {
        Remembered {
            promised: self.promised.max(other.promised),
            last_slot: self.last_slot.max(other.last_slot),
        }
    }
}

#[derive(Default)]
pub(super) struct Reports {
    /// The promise and the last slot that are durable on this node. Sent to every peer regularly.
    pub(super) durable: Cell<Remembered>,
    pub(super) told_us: Cell<u64>,
    /// The log time (see `clock.rs`). Sent to every peer that connects.
    pub(super) log_time: Cell<Option<LogTimeSample>>,
    /// The newest applied slot and the hash of the state after it. Sent to every new connection.
    pub(super) state: Cell<Option<(Slot, u128)>>,
    /// The time since which a peer's report waits to be written to this node's journal.
    pub(super) news_since_us: Cell<Option<u64>>,
}

impl Links {
    /// Sets the promise and the last slot that are durable on this node, and reports them to the
    /// peers. From then on, the peers refuse older copies of this node's data directory. If there
    /// are many changes, the last one may be reported half a second later: see `outbound.rs`.
    pub fn note_durable(&self, durable: Remembered) {
        let reports = &self.shared.reports;
        let before = reports.durable.get();
        let durable = before.max(durable);
        reports.durable.set(durable);
        let now_us = clock::now().mono_us;
        let is_due = now_us >= reports.told_us.get() + DURABLE_TOLD_US;
        if is_due && before != durable {
            reports.told_us.set(now_us);
            let Remembered { promised, last_slot } = durable;
            for peer in self.shared.peers.borrow().values() {
                peer.lane(Lane::Control).push_frame(&Frame::Durable { promised, last_slot });
            }
        }
    }

    /// Sets the log time and this node's newest state hash, for peers that connect.
    pub fn note_state(&self, log_time: Option<LogTimeSample>, newest: Option<(Slot, u128)>) {
        self.shared.reports.log_time.set(log_time);
        self.shared.reports.state.set(newest);
    }
}
