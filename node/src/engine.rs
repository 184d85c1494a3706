//! Runs a node's consensus side and data side on a single thread. Nodes use this to replay their
//! journal at startup, and tests use it to run whole nodes.

use std::ops::{Deref, DerefMut};

use config::Behaviour;
use paxos::{Now, OnDisk, Output, Replica, Slot};

use crate::consensus::replay_check::ReplayCheck;
use crate::consensus::{AcceptedTail, Consensus, Effects, RestoredState};
use crate::data::{self, Data};
use crate::log::order::ProcessId;
use crate::os::crash;
use crate::settings::settings;

pub struct Engine {
    pub consensus: Consensus,
    pub data: Data,
}

impl Engine {
    /// Creates both sides, and applies the chosen slots that were put into `output` while the
    /// journal was loaded.
    pub fn new(
        replica: Replica,
        loaded: RestoredState,
        behaviour: Behaviour,
        process: ProcessId,
        output: Output,
        now: Now,
    ) -> Engine {
        Engine::with_replay_check(
            ReplayCheck::default(),
            replica,
            loaded,
            behaviour,
            process,
            output,
            now,
        )
    }

    /// Like [`Engine::new`], but checks the replayed state against the state hashes in the journal.
    pub(crate) fn with_replay_check(
        replay: ReplayCheck,
        replica: Replica,
        loaded: RestoredState,
        behaviour: Behaviour,
        process: ProcessId,
        output: Output,
        now: Now,
    ) -> Engine {
        let mut consensus =
            Consensus::new(replica, &loaded, behaviour.clone(), process, output, now);
        let RestoredState { below, configuration, mut store, .. } = loaded;
        store.set_version(configuration.store_version);
        consensus.replay = replay;
        if below > Slot::FIRST {
            consensus.add_state((below.previous(), store.state_hash()));
        }
        let mut engine =
            Engine { consensus, data: Data::new(below, store, behaviour, !process.nonce) };
        engine.run_data_iteration(now, &mut data::Effects::default());
        engine
    }

    /// Returns `state` with the accepted log entries in `tail` applied to it. The running node is
    /// not affected.
    pub(crate) fn apply_tail(state: RestoredState, tail: AcceptedTail, now: Now) -> RestoredState {
        let AcceptedTail { records, node, behaviour } = tail;
        if records.is_empty() {
            return state;
        }
        let on_disk = OnDisk { snapshot_below: state.below, records, ..OnDisk::default() };
        let (settings, mut output) = (settings(&behaviour, node, 1), Output::default());
        let configuration = state.configuration.clone();
        let replica = Replica::start(settings, configuration, on_disk, now, &mut output);
        crash::without_recording(|| {
            Engine::new(replica, state, behaviour, ProcessId::default(), output, now).snapshot()
        })
    }

    /// Runs one iteration of the data side. Returns true if the consensus side has new work.
    pub fn run_data_iteration(&mut self, now: Now, effects: &mut data::Effects) -> bool {
        self.data.run_iteration(now, &mut self.consensus.to_data, effects);
        let is_urgent = self.data.to_consensus.is_urgent();
        self.consensus.take_from_data(now, &mut self.data.to_consensus);
        is_urgent
    }

    /// Like [`Engine::run_iteration_without_tasks`], but also runs one long read or dry run.
    pub fn run_iteration(&mut self, now: Now, effects: &mut Effects) {
        self.run_iteration_without_tasks(now, effects);
        if let Some(task) = self.data.begin_task() {
            self.data.finish_task(task.run());
            effects.more = true;
        }
    }

    /// Alternates consensus and data iterations until the data side has nothing new for the
    /// consensus side.
    pub fn run_iteration_without_tasks(&mut self, now: Now, effects: &mut Effects) {
        let mut data_effects = data::Effects::default();
        self.consensus.run_iteration(now, effects);
        while self.run_data_iteration(now, &mut data_effects) {
            self.consensus.run_iteration(now, effects);
        }
        effects.more |= data_effects.more;
    }

    /// Returns the state after all chosen slots.
    pub fn snapshot(&mut self) -> RestoredState {
        self.begin_snapshot();
        let now = Now { mono_us: self.report.at_us, wall_ms: 0 };
        self.run_data_iteration(now, &mut data::Effects::default());
        self.take_snapshot().expect("the data side has provided the store copy")
    }

    /// Panics if this node's state is inconsistent. Checks nothing while a rule is deliberately
    /// broken, because tests must detect a mutant by its observable effects.
    pub fn check_invariants(&self) {
        #[cfg(debug_assertions)]
        if !crate::broken_rules().is_empty() {
            return;
        }
        self.consensus.replica.check_invariants();
        self.data.check_invariants();
    }
}

impl Deref for Engine {
    type Target = Consensus;

    fn deref(&self) -> &Consensus {
        &self.consensus
    }
}

impl DerefMut for Engine {
    fn deref_mut(&mut self) -> &mut Consensus {
        &mut self.consensus
    }
}

#[cfg(test)]
pub(crate) mod tests;
