//! Finds the keys that need to be copied or compared, and processes them in rounds on several
//! parallel workers.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashSet};
use std::time::Instant;

use bytes::Bytes;
use futures_util::future::{try_join, try_join_all};

use crate::changes::{Changes, Feed};
use crate::digest::Digest;
use crate::error::{Error, Result, Side};
use crate::ledger::{Key, Ledger, Task};
use crate::marker::{self, is_marker};
use crate::pipeline::Pipeline;
use crate::plan::{Event, ExistingKeys, Operator, Plan};
use crate::server::Server;
use crate::worker::Worker;
use crate::{reading, replies};

/// The number of parallel workers. While one waits for the target's disks, the others can read.
const WORKERS: usize = 4;
const BATCH_KEYS_MAX: usize = 1_000;

pub(crate) struct Copier<'a> {
    plan: &'a Plan,
    operator: &'a dyn Operator,
    workers: Vec<Worker<'a>>,
    pub(crate) ledger: Ledger,
    /// The databases in which the source or the target has had keys at any point during the
    /// migration.
    databases: BTreeSet<u32>,
    /// The target's change feed. `None` during the initial copy, or if the target cannot report
    /// changes.
    target_feed: Option<Feed>,
    /// The keys found on the target that the migration leaves unchanged.
    pub(crate) kept: HashSet<Key>,
}

/// The keys on each side that match the plan's database and pattern.
#[derive(Default)]
pub(crate) struct Listing {
    /// May contain duplicates, because `SCAN` can return a key more than once.
    pub(crate) source: Vec<Key>,
    pub(crate) target: HashSet<Key>,
    /// A marker key on the source, if a migration into the source is unfinished.
    pub(crate) source_marker: Option<Key>,
}

/// Sorts the keys and splits them into batches, each within a single database.
pub(crate) fn batches(keys: &mut [Key]) -> impl Iterator<Item = &[Key]> {
    keys.sort_by_key(|key| key.db);
    keys.chunk_by(|one, other| one.db == other.db).flat_map(|keys| keys.chunks(BATCH_KEYS_MAX))
}

impl<'a> Copier<'a> {
    pub(crate) async fn connect(plan: &'a Plan, operator: &'a dyn Operator) -> Result<Copier<'a>> {
        let source = Server::discover(Side::Source, &plan.source).await?;
        let target = Server::discover(Side::Target, &plan.target).await?;
        if !target.facts.has_expire_time {
            let why = "it is older than Redis 7.0; use a newer version".to_owned();
            return Err(Error::Unsuitable(Side::Target, why));
        }
        let copies_idempotency = source.facts.has_idempotent_streams
            && target.facts.has_idempotent_streams
            && !plan.accepted.idempotency_ids;
        let mut workers = Vec::new();
        for _ in 0..WORKERS {
            let (mut source, mut target) =
                try_join(source.open_another(), target.open_another()).await?;
            (source.copies_idempotency, target.copies_idempotency) =
                (copies_idempotency, copies_idempotency);
            workers.push(Worker { source, target });
        }
        Ok(Copier {
            plan,
            operator,
            workers,
            ledger: Ledger::default(),
            databases: BTreeSet::new(),
            target_feed: None,
            kept: HashSet::new(),
        })
    }

    /// Returns connections to both sides, for individual commands between rounds.
    pub(crate) fn connections(&mut self) -> &mut Worker<'a> {
        &mut self.workers[0]
    }

    async fn find_databases(&mut self, side: Side) -> Result<()> {
        let used = match (self.plan.source.database, side) {
            (Some(only), _) => BTreeSet::from([only]),
            (None, Side::Source) => self.connections().source.used_databases().await?,
            (None, Side::Target) => self.connections().target.used_databases().await?,
        };
        self.databases.extend(used);
        Ok(())
    }

    pub(crate) async fn list_keys(&mut self) -> Result<Listing> {
        self.find_databases(Side::Source).await?;
        self.find_databases(Side::Target).await?;
        let filter = ["MATCH", self.plan.pattern.as_deref().unwrap_or("*")];
        let Worker { source, target } = &mut self.workers[0];
        let mut listing = Listing::default();
        for &db in &self.databases {
            let key = |name: &[u8]| (!is_marker(name)).then(|| Key { db, name: name.into() });
            try_join(source.select(db), target.select(db)).await?;
            let mut at_source = |name: &[u8]| match key(name) {
                Some(key) => listing.source.push(key),
                None => listing.source_marker = Some(Key { db, name: name.into() }),
            };
            let mut at_target = |name: &[u8]| listing.target.extend(key(name));
            try_join(source.scan(&filter, &mut at_source), target.scan(&filter, &mut at_target))
                .await?;
            if let (None, Some(pattern)) = (&listing.source_marker, &self.plan.pattern) {
                listing.source_marker = marker::find_covering(source, db, pattern).await?;
            }
        }
        Ok(listing)
    }

    /// Returns the names of the keys that the source has now, or had when they were last read.
    pub(crate) async fn all_source_names(&mut self) -> Result<HashSet<Bytes>> {
        let listed = self.list_keys().await?.source;
        let keys = listed.iter().chain(self.ledger.observations().map(|(key, _)| key));
        Ok(keys.map(|key| Bytes::copy_from_slice(&key.name)).collect())
    }

    /// Returns the streams to migrate. Scans the source only if no key has been read yet.
    pub(crate) async fn source_streams(&mut self) -> Result<Vec<Key>> {
        if self.ledger.observations().next().is_some() {
            return Ok(self.ledger.streams().cloned().collect());
        }
        self.find_databases(Side::Source).await?;
        let filter = ["MATCH", self.plan.pattern.as_deref().unwrap_or("*"), "TYPE", "stream"];
        let source = &mut self.workers[0].source;
        let mut streams = Vec::new();
        for &db in &self.databases {
            source.select(db).await?;
            source.scan(&filter, &mut |name| streams.push(Key { db, name: name.into() })).await?;
        }
        Ok(streams)
    }

    /// Expands each name into one key per database in use, because change notifications do not
    /// identify the database. Omits marker keys and names that do not match the pattern.
    async fn keys_named(&mut self, names: &HashSet<Bytes>) -> Result<Vec<Key>> {
        self.find_databases(Side::Source).await?;
        let matches = |name: &[u8]| match self.plan.pattern.as_deref() {
            None | Some("*") => true,
            Some(pattern) => {
                let mut unlimited_steps = usize::MAX;
                resp::glob::matches(pattern.as_bytes(), name, &mut unlimited_steps) == Ok(true)
            }
        };
        let mut keys = Vec::new();
        for name in names.iter().filter(|name| !is_marker(name) && matches(name)) {
            keys.extend(self.databases.iter().map(|&db| Key { db, name: name[..].into() }));
        }
        Ok(keys)
    }

    pub(crate) async fn record_changes(&mut self, names: &HashSet<Bytes>) -> Result<()> {
        let now = Instant::now();
        for key in self.keys_named(names).await? {
            self.ledger.record_change(key, now);
        }
        Ok(())
    }

    /// Opens the target's change feed, which is checked after every later round of copying. Returns
    /// false if the target cannot report changes.
    pub(crate) async fn follow_target(&mut self) -> Result<bool> {
        self.target_feed = match Feed::open(&mut self.connections().target).await {
            Ok(feed) => Some(feed),
            Err(Error::CannotFollow(_)) => None,
            Err(other) => return Err(other),
        };
        Ok(self.follows_target())
    }

    pub(crate) fn follows_target(&self) -> bool {
        self.target_feed.is_some()
    }

    /// Updates the per-key ledger with the target's changes since the last call. `done` lists the
    /// tasks completed since then, and is used to tell application writes apart from the
    /// migration's own writes, which the target reports too.
    pub(crate) async fn record_target_changes(&mut self, done: &[(Task, Key)]) -> Result<()> {
        let Some(feed) = &mut self.target_feed else { return Ok(()) };
        let changes = match feed.take(&mut self.workers[0].target).await {
            Err(Error::Lost(..)) => {
                self.target_feed = Some(Feed::open(&mut self.connections().target).await?);
                Changes { all_keys_changed: true, ..Changes::default() }
            }
            changes => changes?,
        };
        if changes.all_keys_changed {
            self.ledger.recheck_all();
        }
        if changes.names.is_empty() {
            return Ok(());
        }
        let copies = done.iter().filter(|(task, _)| *task != Task::Compare);
        let written: HashSet<&[u8]> = copies.map(|(_, key)| &*key.name).collect();
        let mut external_changes = Vec::new();
        for key in self.keys_named(&changes.names).await? {
            if written.contains(&*key.name) {
                // The migration itself wrote a key with this name, but an application may have
                // changed the same name in another database. The notification does not identify the
                // database, so schedule a comparison.
                self.ledger.recheck(key);
            } else if self.ledger.contains(&key) || self.plan.existing != ExistingKeys::Replace {
                external_changes.push(key);
            }
        }
        self.inspect_target(external_changes).await
    }

    /// Reads these keys on the target, and records any changes that applications made to them.
    async fn inspect_target(&mut self, mut keys: Vec<Key>) -> Result<()> {
        let worker = &mut self.workers[0];
        for batch in batches(&mut keys) {
            let names: Vec<&[u8]> = batch.iter().map(|key| &*key.name).collect();
            worker.target.select(batch[0].db).await?;
            for (key, copy) in batch.iter().zip(reading::read(&mut worker.target, &names).await?) {
                match copy.map(|copy| Digest::of(&copy)) {
                    Err(_) => self.ledger.recheck(key.clone()),
                    Ok(copy) if self.ledger.contains(key) => {
                        self.ledger.check_copy(key, &copy, worker.now_ms());
                    }
                    Ok(copy) if copy.is_absent_or_expired(worker.now_ms()) => {
                        _ = self.kept.remove(key)
                    }
                    Ok(_) => _ = self.kept.insert(key.clone()),
                }
            }
        }
        Ok(())
    }

    /// Returns a key, if any, that an application changed on the source after the migration last
    /// copied or compared it. Does not read the target, which applications may already be using.
    pub(crate) async fn find_source_write(
        &mut self,
        changes: &Changes,
        is_partial: bool,
    ) -> Result<Option<Key>> {
        let mut keys = self.keys_named(&changes.names).await?;
        if changes.all_keys_changed {
            keys.extend(self.ledger.observations().map(|(key, _)| key.clone()));
        } else if changes.all_streams_changed {
            keys.extend(self.ledger.streams().cloned());
        }
        let worker = &mut self.workers[0];
        for batch in batches(&mut keys) {
            let names: Vec<&[u8]> = batch.iter().map(|key| &*key.name).collect();
            let outcomes = worker.run_task(Task::Inspect, self.plan, batch[0].db, &names).await?;
            for (key, outcome) in batch.iter().zip(outcomes) {
                if self.ledger.was_written(key, outcome, &worker.source.facts) {
                    return Ok(Some(key.clone()));
                }
            }
        }
        // A busy queue can be empty, and therefore absent, every time it is read. If any push
        // command ran, treat a key that was reported as changed but is not in the ledger as
        // written. A partial migration skips this rule, because the push may have gone to a key
        // that is not being migrated.
        let was_queue_used = changes.has_pushes && !changes.all_keys_changed && !is_partial;
        Ok(keys.into_iter().find(|key| was_queue_used && !self.ledger.contains(key)))
    }

    /// Runs one round: all copy and compare tasks that are due. Returns how many there were. If
    /// `phase` is set, reports progress under that label.
    pub(crate) async fn run_round(&mut self, phase: Option<&'static str>) -> Result<usize> {
        // Some keys changed on the source again before their last copy was compared. Read them on
        // the target before this round overwrites them, because an application may have popped from
        // one there. The target's notification for such a pop is indistinguishable from the one for
        // the migration's own write.
        let uncompared = self.ledger.take_uncompared();
        self.inspect_target(uncompared).await?;
        let mut tasks = self.ledger.take_tasks(Instant::now());
        let kind = |(task, key): &(Task, Key)| (key.db, *task);
        tasks.sort_by_key(kind);
        let batch_len = tasks.len().div_ceil(WORKERS).clamp(1, BATCH_KEYS_MAX);
        let batches = tasks.chunk_by(|one, other| kind(one) == kind(other));
        let batches = RefCell::new(batches.flat_map(|same_kind| same_kind.chunks(batch_len)));
        let next_batch = || batches.borrow_mut().next();
        let ledger = RefCell::new(&mut self.ledger);
        let last_end = Cell::new(Instant::now());
        let done = Cell::new(0);
        let advance = |count| {
            done.set(done.get() + count);
            if let Some(phase) = phase {
                self.operator.notify(Event::Progress {
                    phase,
                    done: done.get(),
                    total: tasks.len(),
                });
            }
        };
        advance(0);
        let work = async |worker: &mut Worker<'a>| {
            while let Some(batch) = next_batch() {
                let (db, task) = kind(&batch[0]);
                let names: Vec<&[u8]> = batch.iter().map(|(_, key)| &*key.name).collect();
                let outcomes = worker.run_task(task, self.plan, db, &names).await?;
                // Workers run in parallel, so charge each batch only for the time since the
                // previous batch finished. This avoids counting any time twice.
                let took = last_end.replace(Instant::now()).elapsed();
                ledger.borrow_mut().record_batch(batch, outcomes, took);
                advance(batch.len());
            }
            Ok::<(), Error>(())
        };
        try_join_all(self.workers.iter_mut().map(|worker| work(worker))).await?;
        self.record_target_changes(&tasks).await?;
        Ok(tasks.len())
    }

    /// Deletes the target's versions of the keys that cannot be copied. Returns how many of them
    /// existed.
    pub(crate) async fn delete_skipped(&mut self) -> Result<usize> {
        let target = &mut self.workers[0].target;
        let mut keys = Vec::from_iter(self.ledger.unsupported_keys().cloned());
        keys.retain(|key| key.name.len() <= target.facts.arg_bytes_max);
        let mut deleted_count = 0;
        for batch in batches(&mut keys) {
            target.select(batch[0].db).await?;
            let mut pipeline = Pipeline::default();
            for key in batch {
                pipeline.route_by_key(&key.name).push(&[b"UNLINK", &key.name]);
            }
            for reply in target.call(&pipeline).await? {
                let count = replies::integer(reply)
                    .map_err(|message| Error::ErrorReply(Side::Target, message))?;
                deleted_count += usize::from(count > 0);
            }
        }
        Ok(deleted_count)
    }

    /// Runs rounds until every key is done or has failed permanently, or until a key changes on the
    /// target. The ledger must have no postponed tasks, or this would keep looping until they
    /// become due.
    pub(crate) async fn drain(&mut self) -> Result<()> {
        while self.ledger.task_count() > 0 && self.ledger.changed_at_target().is_none() {
            self.run_round(None).await?;
        }
        Ok(())
    }
}
