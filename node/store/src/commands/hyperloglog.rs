//! HyperLogLog commands, which estimate the number of distinct elements. A HyperLogLog is a string
//! in the same format as in Redis, so it can be copied between Redis and this store with `GET` and
//! `SET`.

mod format;
mod registers;

use super::prelude::*;
use crate::keyspace::Form;
use format::{RegisterUpdate, StoredHyperLogLog};
use registers::{Observation, Registers};

pub(super) const COMMANDS: &[Spec] = &[
    write("pfadd", -2, "write denyoom fast @hyperloglog", pfadd).keys_at(&[key(1, "RW insert")]),
    read("pfcount", -2, "readonly @hyperloglog", pfcount).keys_at(&[Keys {
        notes: "RW because it may change the internal representation of the key, and propagate to \
                replicas",
        ..keys(1, -1, 1, "RW access")
    }]),
    write("pfmerge", -2, "write denyoom @hyperloglog", pfmerge)
        .keys_at(&[key(1, "RW access insert"), keys(2, -1, 1, "RO access")]),
];

/// The budget steps charged for one pass over all registers.
const PASS_STEPS: usize = 256;
/// Above this many elements, one pass over all registers is faster than a separate update for each
/// element.
const INCREMENTAL_ELEMENTS_MAX: usize = 8;

/// The union of several HyperLogLogs.
#[derive(Default)]
struct Union {
    registers: Registers,
    has_dense_part: bool,
}

impl Union {
    fn add(&mut self, stored: StoredHyperLogLog<'_>) -> Outcome {
        self.has_dense_part |= stored.is_dense();
        stored.merge_into(&mut self.registers)
    }

    fn save(&self, db: &mut Db<'_>, key: &[u8]) -> Outcome {
        db.view().spend(PASS_STEPS)?;
        let sparse =
            if self.has_dense_part { None } else { format::encode_sparse(&self.registers) };
        let value = sparse.unwrap_or_else(|| format::encode_dense(&self.registers));
        put(db, key, &value)
    }
}

/// Replaces the string at `key` and keeps its expiration time.
fn put(db: &mut Db<'_>, key: &[u8], value: &[u8]) -> Outcome {
    db.store.check_length(value.len())?;
    let expires = db.find(key).map_or(ExpiresAt::NEVER, Record::expires);
    db.put(Parts { form: Form::Raw, ..with_default_encoding(key, value, expires) })?;
    Ok(())
}

/// Looks up the HyperLogLog at `key` and charges the step budget for reading all registers.
fn find<'a>(db: &'a mut Db<'_>, key: &[u8]) -> Outcome<Option<StoredHyperLogLog<'a>>> {
    db.view().spend(PASS_STEPS)?;
    db.string(key)?.map(|parts| StoredHyperLogLog::parse(parts.value)).transpose()
}

/// `PFADD key [element …]`
fn pfadd(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (key, mut db) = (args.word()?, db.open()?);
    db.view().spend(args.len())?;
    let is_changed = match args.len() {
        0 if find(&mut db, key)?.is_some() => false,
        1..=INCREMENTAL_ELEMENTS_MAX => add_incrementally(&mut db, key, args)?,
        _ => add_in_one_pass(&mut db, key, args.map(Observation::of))?,
    };
    if is_changed {
        db.notify(Class::String, "pfadd", key);
    }
    reply.integer(is_changed.into());
    Ok(())
}

/// Adds the elements one at a time. Returns true if the string changed.
fn add_incrementally(db: &mut Db<'_>, key: &[u8], elements: Args<'_>) -> Outcome<bool> {
    let mut is_changed = false;
    for observation in elements.map(Observation::of) {
        match find(db, key)?.map_or(Ok(RegisterUpdate::NeedsPass), |old| old.raise(observation))? {
            RegisterUpdate::Unchanged => continue,
            RegisterUpdate::WriteAt(offset, bytes) => db.write_at(key, offset, &bytes)?,
            RegisterUpdate::Replace(value) => put(db, key, &value)?,
            RegisterUpdate::NeedsPass => _ = add_in_one_pass(db, key, [observation].into_iter())?,
        }
        is_changed = true;
    }
    Ok(is_changed)
}

/// Adds the elements in one pass over all registers. Returns true if the string changed.
fn add_in_one_pass(
    db: &mut Db<'_>,
    key: &[u8],
    observations: impl Iterator<Item = Observation> + Clone,
) -> Outcome<bool> {
    let old = find(db, key)?;
    // Most elements do not change a large HyperLogLog, in which case it does not need to be
    // decoded.
    if let Some(old) = old.filter(|old| old.is_dense())
        && observations
            .clone()
            .all(|observation| matches!(old.raise(observation), Ok(RegisterUpdate::Unchanged)))
    {
        return Ok(false);
    }
    let (mut union, mut is_changed) = (Union::default(), old.is_none());
    if let Some(old) = old {
        union.add(old)?;
    }
    for Observation { index, rank } in observations {
        is_changed |= union.registers.raise(index, rank);
    }
    if is_changed {
        union.save(db, key)?;
    }
    Ok(is_changed)
}

/// `PFCOUNT key [key …]`. Redis caches the count in the string; here the command is read-only.
fn pfcount(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (view, has_one_key) = (view.open()?, args.len() == 1);
    let (mut union, mut histogram) = (None, None);
    for key in args {
        let Some(stored) = view.string(key)?.map(StoredHyperLogLog::parse).transpose()? else {
            continue;
        };
        if has_one_key && let Some(count) = stored.cached_count() {
            reply.integer(count);
            return Ok(());
        }
        view.spend(PASS_STEPS)?;
        match has_one_key {
            true => histogram = Some(stored.histogram()?),
            false => union.get_or_insert_with(Union::default).add(stored)?,
        }
    }
    view.spend(PASS_STEPS)?;
    let histogram = histogram.or_else(|| union.map(|it| it.registers.histogram()));
    reply.integer(histogram.map_or(0, |it| it.estimate()));
    Ok(())
}

/// `PFMERGE destination [source …]`. The destination is also one of the sources.
fn pfmerge(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (destination, mut db) = (args.clone().word()?, db.open()?);
    let mut union = Union::default();
    for key in args {
        if let Some(stored) = find(&mut db, key)? {
            union.add(stored)?;
        }
    }
    union.save(&mut db, destination)?;
    db.notify(Class::String, "pfadd", destination);
    reply.ok();
    Ok(())
}
