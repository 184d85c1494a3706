//! Adds keys from a backup to a cluster that applications are using.
//!
//! Each key is built and verified under a temporary name, and one script then gives it its final
//! name. For a type that can be a queue, that script also adds a *receipt* to a set in the cluster.
//! Only `--replace` recovers such a key again from the same backup. Its presence would not do as
//! proof, because workers may have emptied it since.

use std::collections::{BTreeSet, HashSet};

use api::format::{pluralize, size, summarize_names};
use bytes::Bytes;
use futures_util::future::try_join;
use redis_client::resp::Reply;

use crate::conditions::Conditions;
use crate::copier::{Copier, Listing, batches};
use crate::error::{Error, Obstacle, Result, Side};
use crate::functions::LibraryListing;
use crate::ledger::{Key, Outcome, Task};
use crate::pipeline::{Pipeline, arg};
use crate::plan::{Conflict, Effect, Operator, Plan, Recovery, Summary, unless_cancelled};
use crate::procedure::reject_if_any;
use crate::server::Server;
use crate::value::Content;
use crate::worker::{CheckedValue, Worker};
use crate::{marker, omissions, reading, replies};

const PUBLISH: &[u8] = include_bytes!("recovery/publish.lua");
/// The prefix of all keys that a recovery creates for itself.
const PREFIX: &str = "paxosctl:import:";
/// How long the receipts outlive the last recovered key, in seconds.
const RECEIPTS_TTL: &[u8] = b"86400";
/// The memory for a receipt, on top of its key's name.
const RECEIPT_BYTES: u64 = 48;
/// The memory for the temporary names of the keys that the workers are building.
const STAGED_NAMES_BYTES: u64 = 256 << 10;
/// The workers hold at most this much data under temporary names, unless a key is larger.
const STAGED_BYTES: u64 = 16 << 20;
const NAME_IS_TAKEN: Effect = Effect::Skipped("the name of its copy exists in the cluster");

impl Recovery {
    /// The key that holds the receipts, in each database.
    pub fn receipts_key(&self) -> String {
        format!("{PREFIX}{}", self.backup_id)
    }

    fn staged_name(&self, key: &[u8]) -> Vec<u8> {
        [format!("{}:{}:", self.receipts_key(), self.run_id).as_bytes(), key].concat()
    }

    fn copy_name(&self, key: &[u8]) -> Vec<u8> {
        match &self.conflict {
            Conflict::CopyAs(suffix) => [key, suffix.as_bytes()].concat(),
            Conflict::Keep | Conflict::Replace => key.to_vec(),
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
    let (mut conflict_count, mut wanted) = (0, Vec::new());
    for &db in &databases {
        let receipts = read_receipts(&mut copier.connections().target, db, recovery).await?;
        for key in source.extract_if(.., |key| key.db == db) {
            if recovery.conflict == Conflict::Keep && receipts.contains(&*key.name) {
                copier.ledger.add_recovered(key, Effect::Repeated);
            } else if recovery.conflict == Conflict::Keep && target.contains(&key) {
                copier.ledger.add_recovered(key, Effect::EXISTS);
            } else {
                conflict_count += usize::from(target.contains(&key));
                wanted.push(key);
            }
        }
    }
    if !recovery.is_dry_run {
        for db in databases {
            remove_staged(&mut copier.connections().target, db, recovery).await?;
        }
    }
    reject_if_any(copier.connections().memory_obstacle(recovery, &mut wanted).await?)?;
    let replaces = recovery.conflict == Conflict::Replace && conflict_count > 0;
    if replaces && !recovery.is_dry_run && !operator.allows_overwrite(false, conflict_count, 0, &[])
    {
        return Err(Error::Declined);
    }
    let left_behind = copier.connections().left_behind(recovery).await?;
    for key in wanted {
        copier.ledger.assign(key, Task::Add);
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
    let recovered = copier.ledger.take_recovered();
    Ok(Summary { recovered, skipped, left_behind, ..Summary::default() })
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

/// Removes the keys that interrupted runs were still building.
async fn remove_staged(target: &mut Server<'_>, db: u32, recovery: &Recovery) -> Result<()> {
    target.select(db).await?;
    let mut removals = Pipeline::default();
    let mut add = |name: &[u8]| removals.push(&[b"UNLINK", name]);
    target.scan(&["MATCH", &format!("{}:*", recovery.receipts_key())], &mut add).await?;
    target.call(&removals).await.map(drop)
}

impl Worker<'_> {
    /// Returns an obstacle if recovering these keys would fill the cluster. Both sides are nodes, so
    /// they count memory in the same way.
    async fn memory_obstacle(
        &mut self,
        recovery: &Recovery,
        keys: &mut [Key],
    ) -> Result<Option<Obstacle>> {
        let bytes = |reply: &Reply| replies::integer(reply.clone()).map_or(0, i64::unsigned_abs);
        let (mut added, mut replaced, mut largest) = (0, 0, 0);
        for batch in batches(keys) {
            let (mut usages, mut types) = (Pipeline::default(), Pipeline::default());
            for key in batch {
                usages.push(&[b"MEMORY", b"USAGE", &key.name]);
                types.push(&[b"TYPE", &key.name]);
            }
            try_join(self.source.select(batch[0].db), self.target.select(batch[0].db)).await?;
            let (usages_in_backup, types) =
                (self.source.call(&usages).await?, self.source.call(&types).await?);
            for ((key, usage), kind) in batch.iter().zip(&usages_in_backup).zip(types) {
                let has_receipt = !matches!(replies::text(kind).as_deref(), Ok("string" | "hash"));
                added +=
                    bytes(usage) + u64::from(has_receipt) * (RECEIPT_BYTES + key.name.len() as u64);
                largest = largest.max(bytes(usage));
            }
            if recovery.conflict == Conflict::Replace {
                replaced += self.target.call(&usages).await?.iter().map(bytes).sum::<u64>();
            }
        }
        // A key is replaced only once its new value is complete.
        let staged = replaced.min(STAGED_BYTES.max(largest)) + STAGED_NAMES_BYTES;
        let needed = (added + staged).saturating_sub(replaced);
        let info = self.target.info("memory").await?;
        let free = info.sum("maxmemory").saturating_sub(info.sum("used_memory"));
        Ok((added > 0 && info.sum("maxmemory") > 0 && needed > free).then(|| Obstacle {
            topic: "memory",
            text: format!(
                "the keys need {}, but the cluster has room for {}",
                size(needed),
                size(free)
            ),
            remedy: "delete other keys, raise store_bytes_max, or choose fewer keys with --match"
                .to_owned(),
        }))
    }

    /// Describes what the backup has that no recovery brings back.
    async fn left_behind(&mut self, recovery: &Recovery) -> Result<Vec<String>> {
        let (mut sentences, mut key_count) = (Vec::new(), 0);
        let in_cluster = LibraryListing::fetch(&mut self.target).await?.libraries;
        let mut libraries = LibraryListing::fetch(&mut self.source).await?.libraries;
        libraries.retain(|name, code| in_cluster.get(name) != Some(code));
        if !libraries.is_empty() {
            sentences.push(format!(
                "functions are not recovered, and these libraries differ from the cluster's: {}. \
                 Serve the backup with `paxosctl run --from FILE`, and read them with `FUNCTION DUMP`",
                summarize_names(libraries.keys(), libraries.len())
            ));
        }
        for db in self.source.used_databases().await? {
            self.source.select(db).await?;
            key_count += self.source.get(0, &[b"DBSIZE"], replies::integer).await?.unsigned_abs();
        }
        if let expired_count @ 1.. = recovery.key_count.saturating_sub(key_count) {
            let keys = pluralize(expired_count as usize, "key");
            sentences.push(format!("the backup has {keys} whose TTL has run out since"));
        }
        Ok(sentences)
    }

    /// Recovers these keys of the selected database. Replaces each value with its outcome.
    pub(super) async fn recover(
        &mut self,
        recovery: &Recovery,
        keys: &[&[u8]],
        values: &mut [CheckedValue],
    ) -> Result<()> {
        for (value, effect) in values.iter_mut().zip(self.predict(recovery, keys).await?) {
            if value.is_ok() && (recovery.is_dry_run || matches!(effect, Effect::Skipped(_))) {
                *value = Err(Outcome::Recovered(effect));
            }
        }
        if values.iter().any(Result::is_ok) {
            self.publish(recovery, keys, values).await?;
        }
        Ok(())
    }

    /// Returns what will happen to each key unless an application changes it first.
    async fn predict(&mut self, recovery: &Recovery, keys: &[&[u8]]) -> Result<Vec<Effect>> {
        let (mut pipeline, receipts) = (Pipeline::default(), recovery.receipts_key());
        for key in keys {
            pipeline.push(&[b"EXISTS", key]);
            pipeline.push(&[b"SISMEMBER", receipts.as_bytes(), key]);
            pipeline.push(&[b"EXISTS", &recovery.copy_name(key)]);
        }
        let predict = |replies: &[Reply]| {
            let [exists, has_receipt, has_copy] =
                [0, 1, 2].map(|at| replies[at] == Reply::Integer(1));
            match recovery.conflict {
                Conflict::Replace if exists => Effect::Replaced,
                Conflict::Keep if exists => Effect::EXISTS,
                Conflict::CopyAs(_) if (exists || has_receipt) && has_copy => NAME_IS_TAKEN,
                Conflict::CopyAs(_) if exists || has_receipt => Effect::Copied,
                _ => Effect::Added,
            }
        };
        Ok(self.target.call(&pipeline).await?.chunks(3).map(predict).collect())
    }

    async fn publish(
        &mut self,
        recovery: &Recovery,
        keys: &[&[u8]],
        values: &mut [CheckedValue],
    ) -> Result<()> {
        let staged = Vec::from_iter(keys.iter().map(|key| recovery.staged_name(key)));
        self.stage(&Vec::from_iter(staged.iter().map(Vec::as_slice)), values).await?;
        let (mut pipeline, mut names) =
            (Pipeline::default(), vec![recovery.receipts_key().into_bytes()]);
        for ((key, staged), value) in keys.iter().zip(staged).zip(&*values) {
            match value {
                Ok(_) => names.extend([staged, key.to_vec(), recovery.copy_name(key)]),
                Err(Outcome::Differs(_) | Outcome::Failed(_)) => {
                    pipeline.push(&[b"UNLINK", &staged])
                }
                Err(_) => {}
            }
        }
        let mode: &[u8] = match recovery.conflict {
            Conflict::Keep => b"keep",
            Conflict::Replace => b"replace",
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

        for (value, result) in values.iter_mut().filter(|value| value.is_ok()).zip(results) {
            *value = Err(match &result[..] {
                b"added" => Outcome::Recovered(Effect::Added),
                b"replaced" => Outcome::Recovered(Effect::Replaced),
                b"copied" => Outcome::Recovered(Effect::Copied),
                b"repeated" => Outcome::Recovered(Effect::Repeated),
                b"taken" => Outcome::Recovered(NAME_IS_TAKEN),
                b"gone" => Outcome::Failed("its temporary copy has disappeared".to_owned()),
                _ => Outcome::Recovered(Effect::EXISTS),
            });
        }
        Ok(())
    }
}
