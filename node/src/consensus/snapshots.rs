//! Obtains a copy of the store for a snapshot, and replaces the store with a snapshot from a peer.
//!
//! The old store is dropped first, because memory may not suffice for both. If the node crashes in
//! between, it restarts from the snapshot file. While it has no store, the node still votes, but it
//! applies nothing, does not lead, and queues its clients' requests.

use config::Behaviour;
use paxos::{Configuration, NodeId, Now, Record, Slot, Trimmed, Value};
use rules::rule;

use super::{ChosenLog, Consensus};
use crate::exchange::Event;
use crate::log::order::Order;
use store::{SnapshotHead, Store};

/// The contents of a snapshot.
pub struct RestoredState {
    /// The first slot after the snapshot.
    pub below: Slot,
    /// The configuration in effect at slot `below`.
    pub configuration: Configuration,
    pub order: Order,
    pub store: Store,
}

impl RestoredState {
    pub fn empty(configuration: Configuration) -> RestoredState {
        let (order, store) = Default::default();
        RestoredState { below: Slot::FIRST, configuration, order, store }
    }

    pub fn head(&self) -> (SnapshotHead, Order) {
        (self.store.snapshot_head(), rule!(SnapshotContainsOrder, self.order.clone()))
    }
}

/// The entries that immediately follow the applied slots. A leader may have acknowledged their
/// writes even though this node does not know that they are chosen.
pub struct AcceptedTail {
    /// The entries, marked as chosen.
    pub(crate) records: Vec<Record>,
    pub(crate) node: NodeId,
    pub(crate) behaviour: Behaviour,
}

impl Consensus {
    /// The batch ordering state as of [`Consensus::first_undelivered`].
    pub(crate) fn order(&self) -> &Order {
        &self.log.order
    }

    /// Returns the entries from [`Consensus::first_undelivered`] up to the first gap or
    /// configuration entry. A configuration entry ends the sequence because it determines how later
    /// entries are applied.
    pub(crate) fn accepted_tail(&self) -> AcceptedTail {
        let (mut records, mut slot) = (Vec::new(), self.log.next);
        while let Some(value @ (Value::Batch { .. } | Value::Noop)) = self.replica.value_at(slot) {
            records.push(Record::Chosen { slot, value: value.clone() });
            slot = slot.next();
        }
        let records = rule!(LastCopyHasAcceptedEntries, records);
        AcceptedTail { records, node: self.replica.id(), behaviour: self.behaviour.clone() }
    }

    pub(crate) fn can_begin_snapshot(&self) -> bool {
        self.replica.has_store() && self.copy.is_none()
    }

    /// Asks the data thread for a copy of the store that covers the slots below
    /// [`Consensus::first_undelivered`]. Collect it later with [`Consensus::take_snapshot`].
    pub fn begin_snapshot(&mut self) {
        let is_ready = self.can_begin_snapshot();
        assert!(is_ready, "a snapshot requires a store, and must wait for the previous snapshot");
        let mut state = RestoredState::empty(self.log.configuration.clone());
        (state.below, state.order) = (self.log.next, self.log.order.clone());
        self.copy = Some((state, false));
        self.notify_data(Event::CopyStore);
    }

    pub(super) fn take_store_copy(&mut self, store: Store) {
        let (state, is_complete) = self.copy.as_mut().expect("a copy was requested");
        (state.store, *is_complete) = (store, true);
    }

    pub fn take_snapshot(&mut self) -> Option<RestoredState> {
        self.copy.take_if(|(_, is_complete)| *is_complete).map(|(state, _)| state)
    }

    /// Tells the data thread to drop its store, because a durable snapshot of the slots below `below`
    /// is about to replace it. Returns false if the snapshot is not newer than the store, or
    /// requires a newer release.
    pub fn discard_store(&mut self, now: Now, below: Slot, configuration: &Configuration) -> bool {
        self.deliver_chosen(now);
        if below <= self.log.next || !self.supports_configuration(configuration) {
            return false;
        }
        self.replica.discard_store(now, &mut self.output);
        self.deliver_chosen(now);
        self.notify_data(Event::DropStore);
        true
    }

    /// Whether the data thread has dropped its store, and no copy of the store is pending for a
    /// snapshot.
    pub fn has_dropped_store(&self) -> bool {
        self.report.has_dropped_store && self.copy.is_none()
    }

    /// Installs a snapshot's store, after [`Consensus::discard_store`]. The caller should drop the
    /// returned log entries on another thread, because freeing them can be slow.
    pub fn install(&mut self, now: Now, loaded: RestoredState) -> Trimmed {
        let has_store = self.replica.has_store();
        assert!(!has_store, "a snapshot must not be installed over an existing store");
        self.log = ChosenLog::after(&loaded);
        let RestoredState { below, configuration, mut store, .. } = loaded;
        store.set_version(configuration.store_version);
        self.notify_data(Event::Install { below, store: Box::new(store) });
        self.restart_rounds();
        self.drop_covered_batches();
        self.replica.install(now, below, configuration, &mut self.output)
    }
}
