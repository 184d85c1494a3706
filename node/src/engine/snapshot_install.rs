//! Replaces the store by a snapshot from a peer. The old store is dropped first, because there may
//! not be enough memory for both. If the node crashes in between, it starts from the snapshot file.
//!
//! Without a store, this node still votes. But it applies nothing, does not lead, and lets the
//! requests of its clients wait.

use paxos::{Configuration, Now, Slot, Trimmed};

use super::{Engine, UnappliedSlots};
use crate::store::Store;

pub struct RestoredState {
    /// The first slot after the snapshot.
    pub below: Slot,
    /// The configuration in effect at the slot `below`.
    pub configuration: Configuration,
    pub store: Store,
}

impl RestoredState {
    pub fn nothing(configuration: Configuration) -> RestoredState {
        RestoredState { below: Slot::FIRST, configuration, store: Store::new() }
    }
}

impl Engine {
    /// Returns the first slot that is not applied, a copy of the store, and the configuration in
    /// effect there.
    pub fn begin_snapshot(&self) -> (Slot, Store, Configuration) {
        let has_store = self.replica.has_store() && !self.has_lent_store();
        assert!(has_store, "a snapshot cannot begin while this node has no store");
        (self.first_unapplied(), self.store.clone(), self.configuration_in_effect().clone())
    }

    fn apply_pending(&mut self, now: Now) {
        let mut output = std::mem::take(&mut self.output);
        self.take_chosen(&mut output);
        // The next iteration processes the output again. The parts that were processed here then
        // have no effect.
        self.output = output;
        self.apply_all(now);
    }

    /// Removes the store, because a synced snapshot of the slots below `below` will replace it.
    /// Returns `None` if the snapshot is not newer or needs a newer program. The caller should drop
    /// the old store on another thread, because this takes long.
    pub fn give_up_store(
        &mut self,
        now: Now,
        below: Slot,
        configuration: &Configuration,
    ) -> Option<Store> {
        self.apply_pending(now);
        if below <= self.first_unapplied() || !self.can_apply_by(configuration) {
            return None;
        }
        self.replica.give_up_store(now, &mut self.output);
        // If this node was the leader, process the end of its leadership before the store is gone.
        self.apply_pending(now);
        self.restart_reads();
        Some(std::mem::take(&mut self.store))
    }

    /// Installs the store of a snapshot, after [`Engine::give_up_store`]. The caller should drop
    /// the returned log entries on another thread, because this may take long.
    pub fn install(&mut self, now: Now, loaded: RestoredState) -> Trimmed {
        let has_store = self.replica.has_store();
        assert!(!has_store, "a snapshot must not be installed over an existing store");
        let RestoredState { below, configuration, store } = loaded;
        self.unapplied = UnappliedSlots::new(below, configuration.clone());
        self.store = store;
        self.store.set_version(configuration.store_version);
        self.drop_covered_batches();
        self.divergence.add((below.previous(), self.store.state_hash()));
        self.replica.install(now, below, configuration, &mut self.output)
    }
}
