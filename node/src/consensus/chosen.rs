//! Delivers chosen slots to the data thread, dropping the entries and batches that are void, such as
//! duplicates (`log/order.rs`). Their headers are enough to decide this, so delivery never waits
//! for the store.

use std::collections::VecDeque;

use bytes::Bytes;
use paxos::{Ballot, BatchId, Configuration, Note, Now, Slot, Value};
use rules::rule;

use super::{Consensus, Leading, RestoredState};
use crate::exchange::{Event, ValidEntry};
use crate::log::entry::Entry;
use crate::log::order::Order;
use crate::log::time::LogTime;

/// Approximate memory overhead of an unapplied slot, on top of its value.
const SLOT_BYTES: u64 = 512;
/// Once this many bytes are unapplied, the data thread is woken without waiting for the next tick.
const WAKE_BYTES: u64 = 256 << 10;

/// The outcome of a configuration change proposed by this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalOutcome {
    /// The value was chosen in `slot`. Configuration `number` is in effect from the next slot.
    Chosen { number: u32, slot: Slot },
    /// A different value was chosen in the slot.
    Lost,
    /// The outcome is unknown, because this node received a snapshot instead of the log entry.
    Unknown,
}

/// A configuration requires a store version that this binary does not support. The node must stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "configuration {number} requires store version {store_version}, but this release supports \
     only up to {newest}. This node is stopping because it cannot apply newer log entries. \
     Install the release that the other members run (paxosctl up), then restart this node"
)]
pub struct UnsupportedStoreVersion {
    pub number: u32,
    pub store_version: u32,
    pub newest: u32,
}

impl UnsupportedStoreVersion {
    /// Returns `Some` if the configuration requires a store version above `newest`.
    pub fn above(configuration: &Configuration, newest: u32) -> Option<UnsupportedStoreVersion> {
        let Configuration { number, store_version, .. } = *configuration;
        (store_version > newest).then_some(Self { number, store_version, newest })
    }
}

/// The log's state as of the last slot delivered to the data thread.
#[derive(Debug)]
pub(super) struct ChosenLog {
    /// The first slot not yet delivered.
    pub(super) next: Slot,
    /// The configuration in effect at `next`. The replica may already know a newer one.
    pub(super) configuration: Configuration,
    pub(super) order: Order,
    /// The log time of the last entry that took effect.
    pub(super) time: LogTime,
    /// The size in bytes of each slot that is delivered but not yet applied.
    unapplied: VecDeque<(Slot, u64)>,
    unapplied_bytes: u64,
    /// Whether a tick has run since the data thread was last woken to apply slots.
    pub(super) has_ticked: bool,
    /// Set if a configuration requires a store version that this binary does not support. No more
    /// slots are delivered after that.
    unsupported: Option<UnsupportedStoreVersion>,
}

impl ChosenLog {
    pub(super) fn after(state: &RestoredState) -> ChosenLog {
        ChosenLog {
            next: state.below,
            configuration: state.configuration.clone(),
            order: state.order.clone(),
            time: LogTime {
                ms: state.store.time_ms(),
                wall_offset_ms: state.store.wall_offset_ms(),
            },
            unapplied: VecDeque::new(),
            unapplied_bytes: 0,
            has_ticked: false,
            unsupported: None,
        }
    }

    /// Whether no leader has added an entry since the backup that this cluster was restored from.
    /// A restore keeps the backup's time, but resets the ballot.
    pub(super) fn ends_with_backup(&self) -> bool {
        self.time.ms > 0 && self.order.ballot() == Ballot::ZERO
    }

    pub(super) fn forget_applied(&mut self, first_unapplied: Slot) {
        while let Some(&(slot, bytes)) = self.unapplied.front()
            && slot < first_unapplied
        {
            self.unapplied.pop_front();
            self.unapplied_bytes -= bytes;
        }
    }
}

impl Consensus {
    /// The first slot that the store has not applied, according to the data thread's latest report.
    pub fn first_unapplied(&self) -> Slot {
        self.report.first_unapplied
    }

    /// The first slot not yet delivered to the data thread. A snapshot started now covers the slots
    /// below it.
    pub fn first_undelivered(&self) -> Slot {
        self.log.next
    }

    pub fn configuration_in_effect(&self) -> &Configuration {
        &self.log.configuration
    }

    /// Returns `Some` if a configuration requires a store version that this binary does not
    /// support. The node must then stop.
    pub fn unsupported_store_version(&self) -> Option<UnsupportedStoreVersion> {
        self.log.unsupported
    }

    /// Whether this binary supports the configuration's store version.
    pub(super) fn supports_configuration(&mut self, configuration: &Configuration) -> bool {
        let newest = self.replica.store_version_newest();
        let unsupported = UnsupportedStoreVersion::above(configuration, newest);
        self.log.unsupported = self.log.unsupported.or(unsupported);
        unsupported.is_none()
    }

    /// Whether the store's backlog of chosen but unapplied slots has reached `window_bytes`. The
    /// leader proposes no batches while its own store lags like this, or while too few stores keep
    /// up to form a quorum. Acceptors reply as fast as their disks allow, so the backlog could
    /// otherwise exhaust memory.
    pub(crate) fn store_lags(&self) -> bool {
        self.log.unapplied_bytes >= self.behaviour.window_bytes
    }

    /// Whether to wake the data thread to apply slots even though no local client is waiting for
    /// them. At the memory limit it is woken for every slot, because it keeps rejecting writes
    /// until it has applied a `DEL` that frees memory.
    pub(super) fn has_slots_to_wake_for(&mut self) -> bool {
        !self.log.unapplied.is_empty()
            && (std::mem::take(&mut self.log.has_ticked)
                || self.log.unapplied_bytes >= WAKE_BYTES
                || self.report.has_listeners
                || self.memory_is_full())
    }

    /// Delivers the chosen slots in the replica's output to the data thread. If this node just lost
    /// its leadership, first drops the batches that it has not proposed yet; the originating nodes
    /// resend them to the next leader.
    pub(crate) fn deliver_chosen(&mut self, now: Now) {
        if self.output.notes.iter().any(|note| matches!(note, Note::Deposed { led: true, .. })) {
            self.log_time.clock = None;
            self.leading = Leading::default();
        }
        for (slot, value) in std::mem::take(&mut self.output.applicable) {
            // The cluster's initial store version is checked here rather than at startup. A new
            // member of an old cluster starts from a snapshot, so it does not have to support that
            // version.
            if slot == Slot::FIRST {
                self.supports_configuration(&self.log.configuration.clone());
            }
            if self.log.unsupported.is_some() {
                return;
            }
            assert_eq!(slot, self.log.next, "slots must be applied in order");
            let bytes = SLOT_BYTES + value.len_bytes() as u64;
            let entry = match value {
                Value::Batch { payload, .. } => self.valid_entry(now, slot, &payload),
                Value::Configuration { id, configuration } => {
                    self.enter_configuration(slot, id, configuration);
                    None
                }
                Value::Noop => None,
            };
            self.to_data.events.push(Event::Chosen { slot, entry });
            self.log.next = slot.next();
            self.log.unapplied.push_back((slot, bytes));
            self.log.unapplied_bytes += bytes;
        }
    }

    fn enter_configuration(&mut self, slot: Slot, id: BatchId, configuration: Configuration) {
        let number = configuration.number;
        self.outcomes.push((id, ProposalOutcome::Chosen { number, slot }));
        if !self.supports_configuration(&configuration) {
            return;
        }
        self.notify_data(Event::StoreVersion(configuration.store_version));
        let lowest = Ballot { configuration: number, ..Ballot::ZERO };
        rule!(ConfigurationEndsOlderBallots, self.log.order.enter(lowest));
        if configuration.removed.contains(&self.replica.id()) {
            self.reject_batches_after_removal();
        }
        self.log.configuration = configuration;
    }

    /// Decides which of an entry's batches are executed. Returns `None` if the whole entry has no
    /// effect because it came from a superseded leader.
    fn valid_entry(&mut self, now: Now, slot: Slot, payload: &Bytes) -> Option<ValidEntry> {
        let entry = Entry::read(payload)
            .unwrap_or_else(|error| panic!("slot {slot} cannot be applied: {error}"));
        let head = entry.head;
        let has_new_leader = head.ballot > self.log.order.ballot();
        if !self.log.order.enter(head.ballot) {
            self.counts.entries_void += 1;
            return None;
        }
        if has_new_leader {
            self.restart_rounds();
        }
        let mut batches = Vec::with_capacity(1);
        for batch in entry.batches() {
            if self.log.order.take(batch.name) {
                let is_awaited = self.own.take_executed(now, batch.name);
                self.wakes_data |= batch.name.node == self.replica.id();
                batches.push((batch, is_awaited));
            } else {
                self.counts.batches_void += 1;
            }
        }
        // A new leader's first entry concerns all nodes, because they wait for it before sending
        // requests. So does a time mark (an entry without batches), because reads on any node may
        // be waiting for its timestamp.
        let concerns_all = has_new_leader || batches.is_empty();
        self.wakes_data |= concerns_all;
        if self.serves_as_leader() {
            let to_report = &mut self.leading.followers_to_notify;
            match concerns_all {
                true => to_report.extend(self.replica.configuration().members.keys()),
                false => to_report.extend(entry.batches().map(|batch| batch.name.node)),
            }
            to_report.extend(self.replica.peers_that_want_reports(now));
        }
        let time = &mut self.log.time;
        time.ms = head.stamp_ms.max(rule!(LogTimeIsMonotonic, time.ms));
        time.wall_offset_ms = head.wall_offset_ms;
        self.measure_time(now);
        self.echo_wall_time(now);
        Some(ValidEntry { head, batches })
    }
}
