//! Adds keys from a backup to a cluster that applications are using.
//!
//! Each key is built and verified under a temporary name. One script then gives it its final name
//! and adds a *receipt* to a set in the cluster, atomically. A key with a receipt is never recovered
//! again from the same backup. Its presence would not do as proof, because workers may have emptied
//! a queue since.
//!
//! For a merge, that script renames the missing elements to a second temporary key. Another script
//! moves them from there in small steps, and a later merge of that key completes that.

use std::collections::{BTreeSet, HashSet};

use bytes::Bytes;
use redis_client::resp::Reply;

use crate::conditions::Conditions;
use crate::copier::{Copier, Listing};
use crate::error::{Error, Result, Side};
use crate::ledger::{Key, Outcome, Task};
use crate::pipeline::{Pipeline, arg};
use crate::plan::{Conflict, Effect, Operator, Plan, Recovery, Summary, unless_cancelled};
use crate::procedure::reject_if_any;
use crate::server::Server;
use crate::value::{Content, Value};
use crate::worker::{CheckedValue, Worker, failed_at_target};
use crate::{digest::Digest, marker, merge, omissions, reading, replies};

const PUBLISH: &[u8] = include_bytes!("recovery/publish.lua");
const DRAIN: &[u8] = include_bytes!("recovery/drain.lua");
/// The prefix of all keys that a recovery creates for itself.
const PREFIX: &str = "paxosctl:import:";
/// How long the receipts outlive the last recovered key, in seconds.
const RECEIPTS_TTL: &[u8] = b"86400";
const RETYPED: Effect = Effect::Skipped("it changed its type in the cluster during the merge");
const NAME_IS_TAKEN: Effect =
    Effect::Skipped("it exists in the cluster, and so does the name of its copy");

impl Recovery {
    /// The key that holds the receipts, in each database.
    pub fn receipts_key(&self) -> String {
        format!("{PREFIX}{}", self.backup_id)
    }

    fn staged_name(&self, key: &[u8]) -> Vec<u8> {
        [format!("{}:{}:", self.receipts_key(), self.run_id).as_bytes(), key].concat()
    }

    fn merging_prefix(&self) -> String {
        format!("{}:merging:", self.receipts_key())
    }

    /// The name of a key's copy, or of its elements that wait to be merged.
    fn other_name(&self, key: &[u8]) -> Vec<u8> {
        match &self.conflict {
            Conflict::CopyAs(suffix) => [key, suffix.as_bytes()].concat(),
            _ => [self.merging_prefix().as_bytes(), key].concat(),
        }
    }
}

pub async fn run(plan: &Plan, recovery: &Recovery, operator: &dyn Operator) -> Result<Summary> {
    unless_cancelled(operator, recover_all(plan, recovery, operator)).await
}

async fn recover_all(plan: &Plan, recovery: &Recovery, operator: &dyn Operator) -> Result<Summary> {
    let mut copier = Copier::connect(plan, operator).await?;
    Conditions::capture(plan, copier.connections()).await?.check(copier.connections()).await?;
    reject_if_any(omissions::list(plan, &mut copier).await?.obstacles)?;
    let Listing { mut source, target, source_marker } = copier.list_keys().await?;
    reject_if_any(source_marker.as_ref().map(marker::unfinished_source))?;
    source.retain(|key| !key.name.starts_with(PREFIX.as_bytes()));

    let databases = BTreeSet::from_iter(source.iter().map(|key| key.db));
    let (mut conflict_count, mut unfinished) = (0, Vec::new());
    for &db in &databases {
        let receipts = read_receipts(&mut copier.connections().target, db, recovery).await?;
        let merging = list_merging(&mut copier.connections().target, recovery).await?;
        for key in source.extract_if(.., |key| key.db == db) {
            if merging.contains(&*key.name) {
                conflict_count += 1;
                unfinished.push(key);
                continue;
            }
            let is_copied = matches!(recovery.conflict, Conflict::CopyAs(_))
                && receipts.contains(&recovery.other_name(&key.name)[..]);
            if is_copied || receipts.contains(&*key.name) {
                copier.ledger.add_recovered(key, Effect::Repeated);
            } else if target.contains(&key) && recovery.conflict == Conflict::Keep {
                copier.ledger.add_recovered(key, Effect::EXISTS);
            } else {
                conflict_count += usize::from(target.contains(&key));
                copier.ledger.assign(key, Task::Add);
            }
        }
    }
    if !recovery.is_dry_run {
        let replaces = recovery.conflict == Conflict::Replace && conflict_count > 0;
        if replaces && !operator.allows_overwrite(false, conflict_count, 0, &[]) {
            return Err(Error::Declined);
        }
        for db in databases {
            remove_staged(&mut copier.connections().target, db, recovery).await?;
        }
    }
    for key in unfinished {
        match resume(&mut copier.connections().target, recovery, &key).await? {
            Some(effect) => copier.ledger.add_recovered(key, effect),
            None => copier.ledger.assign(key, Task::Add),
        }
    }
    copier.run_round(Some(if recovery.is_dry_run { "reading" } else { "copying" })).await?;
    copier.drain().await?;

    let skipped = copier.ledger.unsupported();
    if skipped.count() > 0 && !plan.skips_unsupported {
        return Err(Error::Unsupported(skipped));
    }
    if let Some((key, reason)) = copier.ledger.failure(false) {
        return Err(Error::Differs { key: key.to_string(), reason: reason.clone() });
    }
    Ok(Summary { recovered: copier.ledger.take_recovered(), skipped, ..Summary::default() })
}

async fn read_receipts(
    target: &mut Server<'_>,
    db: u32,
    recovery: &Recovery,
) -> Result<HashSet<Bytes>> {
    target.select(db).await?;
    let read = reading::read(target, &[recovery.receipts_key().as_bytes()]).await?.remove(0);
    Ok(match read.map_err(|message| Error::ErrorReply(Side::Target, message))?.content {
        Content::Scanned(_, names) => names.into_iter().map(|it| it.name).collect(),
        _ => HashSet::new(),
    })
}

/// Returns the keys of the selected database whose merge an earlier run has not finished.
async fn list_merging(target: &mut Server<'_>, recovery: &Recovery) -> Result<HashSet<Vec<u8>>> {
    let (prefix, mut keys) = (recovery.merging_prefix(), HashSet::new());
    let mut add =
        |name: &[u8]| keys.extend(name.strip_prefix(prefix.as_bytes()).map(<[u8]>::to_vec));
    target.scan(&["MATCH", &format!("{prefix}*")], &mut add).await?;
    Ok(keys)
}

/// Removes the keys that interrupted runs were still building.
async fn remove_staged(target: &mut Server<'_>, db: u32, recovery: &Recovery) -> Result<()> {
    target.select(db).await?;
    let (mut removals, prefix) = (Pipeline::default(), recovery.merging_prefix());
    let mut add = |name: &[u8]| {
        if !name.starts_with(prefix.as_bytes()) {
            removals.push(&[b"UNLINK", name]);
        }
    };
    target.scan(&["MATCH", &format!("{}:*", recovery.receipts_key())], &mut add).await?;
    target.call(&removals).await.map(drop)
}

/// Deals with an unfinished merge. Returns `None` if it is abandoned, because this run recovers the
/// whole key in another way.
async fn resume(target: &mut Server<'_>, recovery: &Recovery, key: &Key) -> Result<Option<Effect>> {
    target.select(key.db).await?;
    let waiting = [recovery.merging_prefix().as_bytes(), &key.name].concat();
    match recovery.conflict {
        Conflict::Keep => Ok(Some(Effect::Skipped("an earlier run has merged only a part of it"))),
        Conflict::Merge => {
            let read = reading::read(target, &[&waiting]).await?.remove(0);
            let rest = read.map_err(|message| Error::ErrorReply(Side::Target, message))?;
            let keys = if recovery.is_dry_run { Vec::new() } else { vec![&*key.name] };
            let is_retyped = !drain(target, recovery, keys).await?.is_empty();
            Ok(Some(if is_retyped { RETYPED } else { merge::all_of(&rest.content) }))
        }
        Conflict::Replace | Conflict::CopyAs(_) => {
            if !recovery.is_dry_run {
                let mut pipeline = Pipeline::default();
                pipeline.push(&[b"SREM", recovery.receipts_key().as_bytes(), &key.name]);
                pipeline.push(&[b"UNLINK", &waiting]);
                target.call(&pipeline).await?;
            }
            Ok(None)
        }
    }
}

/// Moves all elements that wait to be merged into these keys. Returns the keys that have changed
/// their type meanwhile.
async fn drain<'k>(
    target: &mut Server<'_>,
    recovery: &Recovery,
    mut keys: Vec<&'k [u8]>,
) -> Result<Vec<&'k [u8]>> {
    let mut retyped = Vec::new();
    let prefix = recovery.merging_prefix();
    while !keys.is_empty() {
        let mut pipeline = Pipeline::default();
        for key in &keys {
            pipeline.push(&[b"EVAL", DRAIN, b"2", &[prefix.as_bytes(), key].concat(), key]);
        }
        for (key, reply) in std::mem::take(&mut keys).into_iter().zip(target.call(&pipeline).await?)
        {
            let key_error = |reason| Error::Differs { key: api::format::printable(key), reason };
            match replies::integer(reply).map_err(key_error)? {
                0 => {}
                1 => keys.push(key),
                _ => retyped.push(key),
            }
        }
    }
    Ok(retyped)
}

impl Worker<'_> {
    /// Recovers these keys of the selected database. Replaces each value with its outcome.
    pub(super) async fn recover(
        &mut self,
        recovery: &Recovery,
        keys: &[&[u8]],
        values: &mut [CheckedValue],
    ) -> Result<()> {
        let effects = self.predict(recovery, keys, values).await?;
        let mut complete = Pipeline::default();
        let receipts = recovery.receipts_key();
        for ((key, value), effect) in keys.iter().zip(&mut *values).zip(&effects) {
            let is_complete = matches!(effect, Effect::Merged { added: 0, .. });
            if value.is_ok()
                && (recovery.is_dry_run || is_complete || matches!(effect, Effect::Skipped(_)))
            {
                *value = Err(Outcome::Recovered(*effect));
            }
            // Workers may consume the elements, and a later run must not add them again.
            if is_complete && !recovery.is_dry_run {
                complete.push(&[b"SADD", receipts.as_bytes(), key]);
                complete.push(&[b"EXPIRE", receipts.as_bytes(), RECEIPTS_TTL]);
            }
        }
        self.target.call(&complete).await?;
        if values.iter().any(Result::is_ok) {
            self.publish(recovery, keys, values, &effects).await?;
        }
        Ok(())
    }

    /// Returns what will happen to each key unless an application changes it first. For a merge,
    /// reduces each value to the missing elements.
    async fn predict(
        &mut self,
        recovery: &Recovery,
        keys: &[&[u8]],
        values: &mut [CheckedValue],
    ) -> Result<Vec<Effect>> {
        let mut effects = vec![Effect::Added; keys.len()];
        if recovery.conflict == Conflict::Merge {
            let current = reading::read(&mut self.target, keys).await?;
            for ((value, current), effect) in values.iter_mut().zip(current).zip(&mut effects) {
                match (&mut *value, current) {
                    (Err(_), _) | (_, Ok(Value { content: Content::Absent, .. })) => {}
                    (Ok((old, observation)), Ok(current)) => {
                        *effect = merge::subtract(&mut old.content, &current.content);
                        observation.get_or_insert_default().digest = Digest::of(old);
                    }
                    (_, Err(message)) => *value = Err(failed_at_target(&message)),
                }
            }
            return Ok(effects);
        }
        let mut pipeline = Pipeline::default();
        for key in keys {
            pipeline.push(&[b"EXISTS", key]);
            pipeline.push(&[b"EXISTS", &recovery.other_name(key)]);
        }
        for (exists, effect) in self.target.call(&pipeline).await?.chunks(2).zip(&mut effects) {
            *effect = match recovery.conflict {
                _ if exists[0] == Reply::Integer(0) => Effect::Added,
                Conflict::Replace => Effect::Replaced,
                Conflict::CopyAs(_) if exists[1] == Reply::Integer(0) => Effect::Copied,
                Conflict::CopyAs(_) => NAME_IS_TAKEN,
                Conflict::Keep | Conflict::Merge => Effect::EXISTS,
            };
        }
        Ok(effects)
    }

    async fn publish(
        &mut self,
        recovery: &Recovery,
        keys: &[&[u8]],
        values: &mut [CheckedValue],
        predicted: &[Effect],
    ) -> Result<()> {
        let staged = Vec::from_iter(keys.iter().map(|key| recovery.staged_name(key)));
        self.stage(&Vec::from_iter(staged.iter().map(Vec::as_slice)), values).await?;
        let (mut pipeline, mut names) =
            (Pipeline::default(), vec![recovery.receipts_key().into_bytes()]);
        for ((key, staged), value) in keys.iter().zip(staged).zip(&*values) {
            match value {
                Ok(_) => names.extend([staged, key.to_vec(), recovery.other_name(key)]),
                Err(Outcome::Differs(_) | Outcome::Failed(_)) => {
                    pipeline.push(&[b"UNLINK", &staged])
                }
                Err(_) => {}
            }
        }
        let mode: &[u8] = match recovery.conflict {
            Conflict::Keep => b"keep",
            Conflict::Replace => b"replace",
            Conflict::Merge => b"merge",
            Conflict::CopyAs(_) => b"copy",
        };
        let count = arg(names.len());
        let names = names.iter().map(Vec::as_slice);
        pipeline.push(&Vec::from_iter(
            [b"EVAL", PUBLISH, &count].into_iter().chain(names).chain([mode, RECEIPTS_TTL]),
        ));
        let reply = self.target.call(&pipeline).await?.pop().expect("each command has a reply");
        let results =
            replies::strings(reply).map_err(|message| Error::ErrorReply(Side::Target, message))?;

        let mut merging = Vec::new();
        let published =
            keys.iter().zip(&mut *values).zip(predicted).filter(|((_, value), _)| value.is_ok());
        for (((key, value), predicted), result) in published.zip(results) {
            let effect = match &result[..] {
                b"added" if matches!(predicted, Effect::Merged { .. }) => *predicted,
                b"added" => Effect::Added,
                b"replaced" => Effect::Replaced,
                b"copied" => Effect::Copied,
                b"repeated" => Effect::Repeated,
                b"merged" => {
                    merging.push(*key);
                    match (predicted, &*value) {
                        (Effect::Added, Ok((old, _))) => merge::all_of(&old.content),
                        _ => *predicted,
                    }
                }
                b"gone" => {
                    *value = Err(Outcome::Failed("its temporary copy has disappeared".to_owned()));
                    continue;
                }
                _ => Effect::EXISTS,
            };
            *value = Err(Outcome::Recovered(effect));
        }
        let retyped = drain(&mut self.target, recovery, merging).await?;
        for (_, value) in keys.iter().zip(values).filter(|(key, _)| retyped.contains(key)) {
            *value = Err(Outcome::Recovered(RETYPED));
        }
        Ok(())
    }
}
