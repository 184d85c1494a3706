//! Keeps endless requests from running in the log, where they would stop all nodes for many seconds.
//!
//! 1. A script that is new to this node first runs on a copy of the store: its *trial*. So does a
//!    transaction with such a script, and any request that has run out of steps in the log before.
//! 2. The first round of a trial is short, and runs in place. Each further round has eight times the steps,
//!    and runs on another thread. The shortest round comes first, and a closed client gets no further one.
//! 3. If the trial ends, the request goes into the log. If it needs more than `steps_max`, it is refused.
//! 4. A script that has ended without an error is *known*, and needs no further trial.
//! 5. A known script can turn endless with other arguments or data. So the write of a gateway gets only few
//!    steps in the log, and twice those of its trial. Beyond them, the store *postpones* it, and rule 1
//!    applies. A direct client gets all steps, because its later writes may be in the log already.
//!
//! None of this is replicated. Apply learns only the steps and the seed of a trial.

use std::collections::BTreeMap;
use std::hash::Hash;

use rules::rule;
use rustc_hash::FxHashSet;
use store::apply::TrialRun;
use store::commands::Tried;
use store::resp::{Command, CommandBuf};
use store::{BRIEF_STEPS, Sender, Store};
use xxhash_rust::xxh3::Xxh3Default;

use super::clients::{ClientId, RequestId, ScriptKey};

/// The steps of the first round, which takes a few milliseconds.
const FIRST_STEPS: usize = 1 << 16;
const STEPS_FACTOR: usize = 8;
/// At this number, the node forgets all known scripts, or all suspects.
const KNOWN_MAX: usize = 16 * 1024;
/// The seed of a client that has left stays behind, so their number needs a limit.
const SEEDS_MAX: usize = 64;

/// A request that needs a trial.
#[derive(Debug)]
pub(super) struct Candidate {
    pub(super) key: Option<ScriptKey>,
    pub(super) sender: Sender,
    pub(super) command: CommandBuf,
}

/// The state of a trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    InTrial,
    Ended(TrialRun),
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
    steps: usize,
}

#[derive(Debug)]
struct Round {
    id: RequestId,
    candidate: Candidate,
    steps_max: usize,
    steps_min: u64,
    seed: u64,
}

#[derive(Debug, Default)]
pub(super) struct Trials {
    known: FxHashSet<ScriptKey>,
    /// The length and the hash of each request that has run out of steps in the log. The values are the
    /// seeds of its postponed calls at this node, and the least steps for their next attempt.
    suspects: BTreeMap<(usize, u64), Vec<TrialRun>>,
    /// The last tried request of each connection.
    verdicts: BTreeMap<ClientId, (RequestId, Verdict)>,
    waiting: Vec<Round>,
    /// Whether a round runs in each [`Round::lane`]. Each copy keeps replaced values in memory.
    is_running: [bool; 2],
}

fn len_bytes(parts: &[&[u8]]) -> usize {
    parts.iter().map(|part| part.len()).sum()
}

fn fingerprint(parts: &[&[u8]]) -> (usize, u64) {
    let mut hasher = Xxh3Default::new();
    for part in parts {
        hasher.update(part);
    }
    (len_bytes(parts), hasher.digest())
}

/// Returns a number that differs for each request.
fn new_seed(store: &Store, id: RequestId) -> u64 {
    let mut hasher = Xxh3Default::new();
    (store.state_hash(), store.time_ms(), id).hash(&mut hasher);
    hasher.digest()
}

impl Round {
    /// Brief rounds have their own lane, so that they never wait for an endless script.
    fn lane(&self) -> usize {
        usize::from(self.steps_max > BRIEF_STEPS)
    }

    fn run(self, store: &Store) -> FinishedTrial {
        let Candidate { sender, command, .. } = &self.candidate;
        let (tried, steps) =
            store.try_write((*sender, command.as_command()), self.steps_max, self.seed);
        FinishedTrial { round: self, tried, steps }
    }
}

impl Trial {
    pub fn run(self) -> FinishedTrial {
        self.round.run(&self.store)
    }
}

impl FinishedTrial {
    pub(super) fn id(&self) -> RequestId {
        self.round.id
    }
}

impl Trials {
    /// The request is encoded in `parts`.
    pub(super) fn needs_trial(&self, key: Option<ScriptKey>, parts: &[&[u8]]) -> bool {
        let is_new = key.is_some_and(|key| !self.known.contains(&key));
        // Few requests have the length of a suspect, and only these are hashed.
        let bytes = len_bytes(parts);
        let is_suspect = self.suspects.range((bytes, 0)..(bytes + 1, 0)).next().is_some()
            && self.suspects.contains_key(&fingerprint(parts));
        rule!(NewScriptIsTried, is_new) || rule!(SuspectIsTried, is_suspect)
    }

    /// Returns `None` unless the trial of this request has begun.
    pub(super) fn verdict(&self, id: RequestId) -> Option<Verdict> {
        let (tried, verdict) = self.verdicts.get(&id.client_id)?;
        (*tried == id).then_some(*verdict)
    }

    /// Runs the first round.
    pub(super) fn begin(&mut self, store: &Store, id: RequestId, candidate: Candidate) -> Verdict {
        let fingerprint = fingerprint(&[candidate.command.as_command().encoded()]);
        let kept = self.suspects.get_mut(&fingerprint).and_then(Vec::pop);
        let seed = rule!(PostponedWriteKeepsItsSeed, kept.map(|it| it.seed))
            .unwrap_or_else(|| new_seed(store, id));
        let round = Round {
            id,
            candidate,
            steps_max: FIRST_STEPS,
            steps_min: kept.map_or(0, |it| it.steps),
            seed,
        };
        let finished = round.run(store);
        if finished.tried == Tried::Succeeded
            && self.suspects.get(&fingerprint).is_some_and(Vec::is_empty)
        {
            self.suspects.remove(&fingerprint);
        }
        self.waiting.retain(|round| round.id.client_id != id.client_id);
        self.note(finished)
    }

    pub(super) fn next_round(&mut self, store: &Store) -> Option<Trial> {
        let ready = self.waiting.iter().enumerate().filter(|(_, it)| !self.is_running[it.lane()]);
        let (index, round) = ready.min_by_key(|(_, it)| it.steps_max)?;
        self.is_running[round.lane()] = true;
        Some(Trial { store: store.clone(), round: self.waiting.remove(index) })
    }

    pub(super) fn finish_round(&mut self, finished: FinishedTrial) {
        let round = &finished.round;
        self.is_running[round.lane()] = false;
        if self.verdicts.get(&round.id.client_id) == Some(&(round.id, Verdict::InTrial)) {
            self.note(finished);
        }
    }

    fn note(&mut self, FinishedTrial { round, tried, steps }: FinishedTrial) -> Verdict {
        let id = round.id;
        // A request that stops at another limit may have reserved more steps than it has used.
        let steps = if tried == Tried::Failed { round.steps_max / 2 } else { steps };
        let ended =
            Verdict::Ended(TrialRun { steps: round.steps_min.max(steps as u64), seed: round.seed });
        let verdict = match tried {
            Tried::Succeeded => {
                if self.known.len() >= KNOWN_MAX {
                    self.forget_known();
                }
                self.known.extend(round.candidate.key);
                ended
            }
            // An error such as `NOSCRIPT` says nothing about the next call.
            Tried::Failed => ended,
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

    /// Call this if a request has run out of steps in the log. Its library may send it again, to any node.
    /// `own` is its attempt, if it has come from this node.
    pub(super) fn suspect(&mut self, request: Command<'_>, own: Option<TrialRun>) {
        if self.suspects.len() >= KNOWN_MAX {
            self.suspects.clear();
        }
        let seeds = self.suspects.entry(fingerprint(&[request.encoded()])).or_default();
        seeds.truncate(SEEDS_MAX - 1);
        // The log may need more steps than each trial. Growing limits end these attempts.
        let factor = rule!(StepsGrowWithEachAttempt, STEPS_FACTOR as u64);
        let next = |steps: u64| steps.max(FIRST_STEPS as u64).saturating_mul(factor);
        seeds.extend(own.map(|it| TrialRun { steps: next(it.steps), ..it }));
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
