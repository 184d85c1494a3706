//! Tracks the state of each key during a migration. This module does no I/O.

use std::collections::HashMap;
use std::fmt;
use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::digest::Digest;
use crate::error::Unsupported;
use crate::plan::{Effect, Recovered};
use crate::server::ServerInfo;

/// The migration stops retrying a key after this many failures. A change reported by the source
/// resets the count.
const FAILURES_MAX: u8 = 3;
/// A key above this size is recopied only after it has been unchanged for `QUIET_PERIOD`, or in the
/// final rounds. Otherwise the migration would keep recopying a long, busy queue.
const LARGE_BYTES: usize = 64 << 10;
const QUIET_PERIOD: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Key {
    pub(crate) db: u32,
    pub(crate) name: Rc<[u8]>,
}

impl fmt::Display for Key {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SHOWN_BYTES: usize = 80;
        let shown = String::from_utf8_lossy(&self.name[..self.name.len().min(SHOWN_BYTES)]);
        let dots = if self.name.len() > SHOWN_BYTES { "..." } else { "" };
        write!(out, "the key {shown:?}{dots}")?;
        if self.db > 0 {
            write!(out, " in database {}", self.db)?;
        }
        Ok(())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Task {
    /// Write the source's value to the target. If the key does not exist on the source, delete it
    /// on the target.
    Copy,
    /// Like `Copy`, but never delete. The migration has not written this key, so a key of the same
    /// name on the target is the target's own data.
    CopyIfPresent,
    Compare,
    /// Create the key on the target atomically, unless it already exists.
    Add,
    /// Only read the source.
    Inspect,
}

/// A key's size and content digest, as last read from the source.
#[derive(Clone, Debug, Default)]
pub(crate) struct Observation {
    pub(crate) weight_bytes: usize,
    /// The memory that the key will need on the target. Only [`Task::Inspect`] estimates it.
    pub(crate) memory_bytes: usize,
    pub(crate) digest: Digest,
    /// Whether writing this value to the target is guaranteed to reproduce `digest`. False if the
    /// key may have changed between pages of the read, producing a mixed value that no server can
    /// hold.
    pub(crate) is_consistent: bool,
}

/// The result of a task.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The key was written to the target, or deleted there if `None`.
    Copied(Option<Observation>),
    /// The key needs no further task. `None` if the key is no longer part of the migration.
    Done(Option<Observation>),
    /// [`Task::Add`] is finished with the key. An ordinary migration reports only skipped keys.
    Recovered(Effect),
    Unsupported(String),
    Differs(Box<Difference>),
    Failed(String),
}

/// A key's digests on both sides, when they do not match.
#[derive(Debug)]
pub(crate) struct Difference {
    pub(crate) original: Digest,
    pub(crate) copy: Digest,
    pub(crate) now_ms: i64,
}

#[derive(Default)]
struct Entry {
    observation: Option<Observation>,
    /// Whether the target held the value in `observation` when the key's last task finished.
    is_at_target: bool,
    task: Option<Task>,
    failure_count: u8,
    /// The duration of this key's last copy in microseconds, computed as its share of the batch's
    /// time.
    copy_us: u32,
}

impl Entry {
    /// Returns the digest that the key should have on the target, or `None` if it is unknown.
    fn expected_digest(&self) -> Option<Digest> {
        self.is_at_target.then(|| self.observation.clone().unwrap_or_default().digest)
    }

    fn is_consistent(&self) -> bool {
        self.observation.as_ref().is_some_and(|observation| observation.is_consistent)
    }
}

#[derive(Default)]
pub(crate) struct Ledger {
    entries: HashMap<Key, Entry>,
    /// The keys that have a pending task, without duplicates.
    queue: Vec<Key>,
    /// The large keys waiting to be copied, with the time of their last change.
    postponed: HashMap<Key, Instant>,
    /// The streams, with the duration of their last task.
    streams: HashMap<Key, Duration>,
    unsupported: HashMap<Key, String>,
    /// The keys that are no longer retried, with the reason for their last failure.
    failed: HashMap<Key, String>,
    /// A key that an application changed on the target. The migration must abort, because recopying
    /// the key could bring back a job that was already popped.
    changed_at_target: Option<Key>,
    /// The keys that changed on the source again before their last copy was compared with the
    /// target.
    uncompared: Vec<Key>,
    recovered: Vec<Recovered>,
}

impl Ledger {
    /// Schedules a task, such as a copy or a comparison, for a key, replacing any previous one.
    pub(crate) fn assign(&mut self, key: Key, task: Task) {
        self.postponed.remove(&key);
        self.failed.remove(&key);
        let entry = self.entries.entry(key.clone()).or_default();
        entry.failure_count = 0;
        if entry.task == Some(Task::Compare) && task == Task::Copy && entry.is_consistent() {
            self.uncompared.push(key.clone());
        }
        if entry.task.replace(task).is_none() {
            self.queue.push(key);
        }
    }

    /// Records that the source reported a change to this key.
    pub(crate) fn record_change(&mut self, key: Key, now: Instant) {
        match self.entries.get(&key) {
            Some(Entry { observation: Some(observation), .. })
                if observation.weight_bytes > LARGE_BYTES =>
            {
                self.assign(key.clone(), Task::Copy);
                self.postponed.insert(key, now);
            }
            None | Some(Entry { task: Some(Task::CopyIfPresent), .. }) => {
                self.assign(key, Task::CopyIfPresent);
            }
            Some(_) => self.assign(key, Task::Copy),
        }
    }

    /// Schedules a comparison of all keys in the migration. Call this when any key may have changed
    /// on the source.
    pub(crate) fn compare_all(&mut self) {
        let written = self.entries.iter().filter(|(_, it)| it.task != Some(Task::CopyIfPresent));
        for key in Vec::from_iter(written.map(|(key, _)| key.clone())) {
            self.assign(key, Task::Compare);
        }
    }

    /// Schedules a comparison of a key that may have changed on the target. Keys that already have
    /// a task are skipped, because every task ends with a comparison.
    pub(crate) fn recheck(&mut self, key: Key) {
        if self.entries.get(&key).is_some_and(|it| it.is_at_target && it.task.is_none()) {
            self.assign(key, Task::Compare);
        }
    }

    pub(crate) fn recheck_all(&mut self) {
        for key in Vec::from_iter(self.entries.keys().cloned()) {
            self.recheck(key);
        }
    }

    /// Checks a value just read from the target, and records whether an application changed it.
    pub(crate) fn check_copy(&mut self, key: &Key, copy: &Digest, now_ms: i64) {
        let Some(expected) = self.entries.get(key).and_then(Entry::expected_digest) else { return };
        if copy.shows_write_since(&expected, now_ms) {
            self.changed_at_target = Some(key.clone());
        } else if !copy.matches(&expected, now_ms) {
            self.recheck(key.clone());
        }
    }

    /// Returns the keys whose last copy was never compared. The caller must read them from the
    /// target and pass them to [`Ledger::check_copy`] before the next round overwrites them.
    pub(crate) fn take_uncompared(&mut self) -> Vec<Key> {
        std::mem::take(&mut self.uncompared)
    }

    pub(crate) fn changed_at_target(&self) -> Option<&Key> {
        self.changed_at_target.as_ref()
    }

    /// Prepares for the cutover: makes all postponed copies due, and retries failed keys. Also
    /// schedules a comparison of every stream, because the source does not report consumer group
    /// changes.
    pub(crate) fn begin_final_rounds(&mut self) {
        self.postponed.clear();
        for key in Vec::from_iter(self.streams.keys().chain(self.failed.keys()).cloned()) {
            let task = self.entries[&key].task.unwrap_or(Task::Compare);
            self.assign(key, task);
        }
    }

    /// Removes and returns the tasks that are due. Pass their outcomes to [`Ledger::record_batch`].
    pub(crate) fn take_tasks(&mut self, now: Instant) -> Vec<(Task, Key)> {
        self.postponed.retain(|_, changed_at| now - *changed_at < QUIET_PERIOD);
        let due = self.queue.extract_if(.., |key| !self.postponed.contains_key(key));
        let with_task = |key| {
            let task = self.entries.get_mut(&key).and_then(|entry| entry.task.take());
            (task.expect("each key in the queue has a task"), key)
        };
        due.map(with_task).collect()
    }

    /// Records each key's outcome, and splits the batch's duration `took` among its keys in
    /// proportion to their size.
    pub(crate) fn record_batch(
        &mut self,
        batch: &[(Task, Key)],
        outcomes: Vec<Outcome>,
        took: Duration,
    ) {
        let weight = |outcome: &Outcome| match outcome {
            Outcome::Copied(Some(observation)) | Outcome::Done(Some(observation)) => {
                observation.weight_bytes as f64
            }
            _ => 1.0,
        };
        let total: f64 = outcomes.iter().map(weight).sum();
        for ((task, key), outcome) in batch.iter().zip(outcomes) {
            let share = took.mul_f64(weight(&outcome) / total);
            self.record(*task, key, outcome, share);
        }
    }

    fn record(&mut self, task: Task, key: &Key, outcome: Outcome, took: Duration) {
        let entry = self.entries.get_mut(key).expect("a key with a task has an entry");
        self.unsupported.remove(key);
        // If the target's value differs from what the migration last wrote or saw there, an
        // application changed it. Conclude this only if the expected value is reliable: either it
        // was read consistently, or the source still has it.
        if let Outcome::Differs(found) = &outcome
            && let Some(expected) = entry.expected_digest()
            && (entry.is_consistent() || found.original.has_same_content(&expected))
            && found.copy.shows_write_since(&expected, found.now_ms)
        {
            self.changed_at_target = Some(key.clone());
        }
        entry.is_at_target = matches!(outcome, Outcome::Copied(_) | Outcome::Done(_));
        match outcome {
            Outcome::Copied(observation) => {
                entry.observation = observation;
                entry.copy_us = took.as_micros().try_into().unwrap_or(u32::MAX);
                entry.task = Some(Task::Compare);
            }
            Outcome::Done(Some(observation)) => entry.observation = Some(observation),
            Outcome::Done(None) => {
                self.entries.remove(key);
                self.streams.remove(key);
                return;
            }
            Outcome::Recovered(effect) => {
                self.entries.remove(key);
                return self.add_recovered(key.clone(), effect);
            }
            Outcome::Unsupported(reason) => {
                entry.observation = None;
                self.unsupported.insert(key.clone(), reason);
            }
            Outcome::Failed(reason) if entry.failure_count + 1 == FAILURES_MAX => {
                self.failed.insert(key.clone(), reason);
            }
            Outcome::Differs(_) if entry.failure_count + 1 == FAILURES_MAX => {
                self.failed.insert(key.clone(), "its copy differs".to_owned());
            }
            Outcome::Differs(_) | Outcome::Failed(_) => {
                entry.failure_count += 1;
                let is_repeated = matches!(task, Task::Add | Task::Inspect);
                entry.task = Some(if is_repeated { task } else { Task::Copy });
            }
        }
        if entry.task.is_some() {
            self.queue.push(key.clone());
        }
        if entry.observation.as_ref().is_some_and(|observation| observation.digest.is_stream) {
            self.streams.insert(key.clone(), took);
        }
    }

    pub(crate) fn add_recovered(&mut self, Key { db, name }: Key, effect: Effect) {
        self.recovered.push(Recovered { db, key: name, effect });
    }

    /// Returns the keys that were recovered or skipped, in order and without duplicates.
    pub(crate) fn take_recovered(&mut self) -> Vec<Recovered> {
        let mut all = std::mem::take(&mut self.recovered);
        all.sort_by(|one, other| (one.db, &one.key).cmp(&(other.db, &other.key)));
        all.dedup_by(|one, other| (one.db, &one.key) == (other.db, &other.key));
        all
    }

    pub(crate) fn task_count(&self) -> usize {
        self.queue.len()
    }

    /// Estimates how long the postponed copies and the stream comparisons will take at cutover.
    pub(crate) fn postponed_time(&self) -> Duration {
        let copy_us = self.postponed.keys().map(|key| u64::from(self.entries[key].copy_us)).sum();
        let other_streams =
            self.streams.iter().filter(|(key, _)| !self.postponed.contains_key(key));
        // Each key is copied and then compared. The comparison takes about half as long as the
        // copy, hence the factor 3/2.
        Duration::from_micros(copy_us) * 3 / 2
            + other_streams.map(|(_, took)| took).sum::<Duration>()
    }

    /// Returns a key that failed permanently, and the reason. Ignores streams while applications
    /// are running, because a stream can change without a notification, so a mismatch is expected.
    pub(crate) fn failure(&self, applications_running: bool) -> Option<(&Key, &String)> {
        self.failed
            .iter()
            .find(|(key, _)| !(applications_running && self.streams.contains_key(key)))
    }

    pub(crate) fn contains(&self, key: &Key) -> bool {
        self.entries.contains_key(key)
    }

    /// Whether the outcome of [`Task::Inspect`] shows a change since the last read. Expiry does not
    /// count as a change.
    pub(crate) fn was_written(&self, key: &Key, outcome: Outcome, source: &ServerInfo) -> bool {
        match outcome {
            Outcome::Done(now) | Outcome::Copied(now) => {
                let before = self.entries.get(key).and_then(|entry| entry.observation.clone());
                let [before, now] =
                    [before, now].map(|observation| observation.unwrap_or_default().digest);
                let is_exact = source.has_expire_time && !source.is_paxos;
                !now.differs_only_by_expiry(&before, source.now_ms(), is_exact)
            }
            Outcome::Unsupported(_) => !self.unsupported.contains_key(key),
            // The key changed between two pages of the read.
            Outcome::Differs(_) | Outcome::Failed(_) => true,
            Outcome::Recovered(_) => unreachable!("an inspection recovers nothing"),
        }
    }

    pub(crate) fn streams(&self) -> impl Iterator<Item = &Key> {
        self.streams.keys()
    }

    pub(crate) fn observations(&self) -> impl Iterator<Item = (&Key, &Observation)> {
        self.entries.iter().filter_map(|(key, entry)| Some((key, entry.observation.as_ref()?)))
    }

    pub(crate) fn unsupported_keys(&self) -> impl Iterator<Item = &Key> {
        self.unsupported.keys()
    }

    pub(crate) fn unsupported(&self) -> Unsupported {
        let mut all = Unsupported::default();
        for (key, reason) in &self.unsupported {
            all.add(reason, key);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key() -> Key {
        Key { db: 0, name: Rc::from(&b"k"[..]) }
    }

    /// Runs rounds until no task is due, and returns their tasks.
    fn rounds(
        ledger: &mut Ledger,
        now: Instant,
        observation: &Observation,
        is_equal: bool,
    ) -> Vec<Task> {
        let mut tasks = Vec::new();
        while let [(task, key)] = &ledger.take_tasks(now)[..] {
            let outcome = match task {
                Task::Compare if is_equal => Outcome::Done(Some(observation.clone())),
                Task::Compare => Outcome::Failed("differs".to_owned()),
                _ => Outcome::Copied(Some(observation.clone())),
            };
            ledger.record(*task, key, outcome, Duration::from_secs(1));
            tasks.push(*task);
        }
        tasks
    }

    #[test]
    fn large_key_is_postponed_until_it_is_quiet_or_applications_stop() {
        let (mut ledger, now) = (Ledger::default(), Instant::now());
        let large = &Observation { weight_bytes: 1 << 20, ..Observation::default() };
        ledger.record_change(key(), now);
        assert_eq!(rounds(&mut ledger, now, large, true), [Task::CopyIfPresent, Task::Compare]);
        ledger.record_change(key(), now);
        assert_eq!(rounds(&mut ledger, now, large, true), []);
        assert_eq!(ledger.postponed_time(), Duration::from_millis(1_500));
        assert_eq!(
            rounds(&mut ledger, now + QUIET_PERIOD, large, true),
            [Task::Copy, Task::Compare]
        );
        ledger.record_change(key(), now);
        ledger.begin_final_rounds();
        assert_eq!(rounds(&mut ledger, now, large, true), [Task::Copy, Task::Compare]);
    }

    #[test]
    fn key_that_keeps_differing_fails_but_a_stream_fails_only_at_cutover() {
        for is_stream in [false, true] {
            let (mut ledger, now) = (Ledger::default(), Instant::now());
            let observation = &mut Observation::default();
            observation.digest.is_stream = is_stream;
            ledger.assign(key(), Task::Copy);
            assert_eq!(
                rounds(&mut ledger, now, observation, false),
                [Task::Copy, Task::Compare].repeat(3)
            );
            assert_eq!(ledger.failure(true).is_none(), is_stream);
            assert!(ledger.failure(false).is_some());
            ledger.begin_final_rounds();
            assert_eq!(rounds(&mut ledger, now, observation, true), [Task::Compare]);
            assert!(ledger.failure(false).is_none());
        }
    }
}
