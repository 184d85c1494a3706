//! Keeps endless scripts out of the log, where they would stop all nodes for many seconds.
//!
//! 1. A script that is new to this node first runs on a copy of the store: its *trial*. So does a
//!    transaction with such a script.
//! 2. The first round of a trial is short, and runs in place. Each further round has eight times the steps,
//!    and runs on another thread. The shortest round comes first, and a closed client gets no further one.
//! 3. If the trial ends, the request goes into the log as usual. If it needs more than `steps_max`, it is
//!    refused.
//! 4. A script that has ended without an error is *known*, and gets no further trial. If a request runs out
//!    of steps in the log all the same, the node forgets all known scripts.
//!
//! None of this is replicated, and apply does not depend on it.

use std::collections::BTreeMap;

use rustc_hash::FxHashSet;
use store::commands::Tried;
use store::resp::CommandBuf;
use store::{Sender, Store};

use super::clients::{ClientId, RequestId, ScriptKey};

/// The steps of the first round, which takes a few milliseconds.
const FIRST_STEPS: usize = 1 << 16;
const STEPS_FACTOR: usize = 8;
/// At this number, the node forgets all known scripts.
const KNOWN_MAX: usize = 16 * 1024;

/// A request that needs a trial.
#[derive(Debug)]
pub(super) struct Candidate {
    pub(super) key: ScriptKey,
    pub(super) sender: Sender,
    pub(super) command: CommandBuf,
}

/// What a request with a script does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Untried,
    InTrial,
    Passed,
    Endless,
}

/// One round for another thread, with a copy of the store.
pub struct Trial {
    store: Store,
    round: Round,
}

pub struct FinishedTrial {
    round: Round,
    tried: Tried,
}

#[derive(Debug)]
struct Round {
    id: RequestId,
    candidate: Candidate,
    steps_max: usize,
}

#[derive(Debug, Default)]
pub(super) struct Trials {
    known: FxHashSet<ScriptKey>,
    /// The last tried request of each connection.
    verdicts: BTreeMap<ClientId, (RequestId, Verdict)>,
    waiting: Vec<Round>,
    /// There is at most one copy for trials, because it keeps replaced values in memory.
    is_running: bool,
}

impl Round {
    fn run(&self, store: &Store) -> Tried {
        let Candidate { sender, command, .. } = &self.candidate;
        store.try_write((*sender, command.as_command()), self.steps_max)
    }
}

impl Trial {
    pub fn run(self) -> FinishedTrial {
        FinishedTrial { tried: self.round.run(&self.store), round: self.round }
    }
}

impl FinishedTrial {
    pub(super) fn id(&self) -> RequestId {
        self.round.id
    }
}

impl Trials {
    pub(super) fn knows(&self, key: ScriptKey) -> bool {
        self.known.contains(&key)
    }

    pub(super) fn verdict(&self, id: RequestId, key: ScriptKey) -> Verdict {
        match self.verdicts.get(&id.client_id) {
            _ if self.knows(key) => Verdict::Passed,
            Some((tried, verdict)) if *tried == id => *verdict,
            _ => Verdict::Untried,
        }
    }

    /// Runs the first round.
    pub(super) fn begin(&mut self, store: &Store, id: RequestId, candidate: Candidate) -> Verdict {
        let round = Round { id, candidate, steps_max: FIRST_STEPS };
        let tried = round.run(store);
        self.waiting.retain(|round| round.id.client_id != id.client_id);
        self.note(round, tried)
    }

    pub(super) fn next_round(&mut self, store: &Store) -> Option<Trial> {
        if self.is_running {
            return None;
        }
        let (index, _) = self.waiting.iter().enumerate().min_by_key(|(_, it)| it.steps_max)?;
        self.is_running = true;
        Some(Trial { store: store.clone(), round: self.waiting.remove(index) })
    }

    pub(super) fn finish_round(&mut self, FinishedTrial { round, tried }: FinishedTrial) {
        self.is_running = false;
        if self.verdicts.get(&round.id.client_id) == Some(&(round.id, Verdict::InTrial)) {
            self.note(round, tried);
        }
    }

    fn note(&mut self, round: Round, tried: Tried) -> Verdict {
        let id = round.id;
        let verdict = match tried {
            Tried::Succeeded => {
                if self.known.len() >= KNOWN_MAX {
                    self.forget_known();
                }
                self.known.insert(round.candidate.key);
                Verdict::Passed
            }
            // An error such as `NOSCRIPT` says nothing about the next call.
            Tried::Failed => Verdict::Passed,
            Tried::Unfinished => {
                let steps_max = round.steps_max.saturating_mul(STEPS_FACTOR);
                self.waiting.push(Round { steps_max, ..round });
                Verdict::InTrial
            }
            Tried::Endless => Verdict::Endless,
        };
        self.verdicts.insert(id.client_id, (id, verdict));
        verdict
    }

    pub(super) fn forget_known(&mut self) {
        self.known.clear();
    }

    pub(super) fn forget_client(&mut self, id: ClientId) {
        if self.verdicts.remove(&id).is_some() {
            self.waiting.retain(|round| round.id.client_id != id);
        }
    }
}
