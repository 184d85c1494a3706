//! The commands on HyperLogLogs, which estimate the number of distinct elements. A HyperLogLog is a
//! string in the format of Redis, so `GET` and `SET` can move it between Redis and this store.

mod format;
mod registers;

use super::prelude::*;
use crate::keyspace::Form;
use format::Stored;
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

/// The cost of one pass over all registers.
const PASS_STEPS: usize = 256;

/// The union of some HyperLogLogs.
#[derive(Default)]
struct Union {
    registers: Registers,
    has_dense_part: bool,
}

impl Union {
    fn add(&mut self, stored: Stored<'_>) -> Outcome {
        self.has_dense_part |= stored.is_dense();
        stored.merge_into(&mut self.registers)
    }

    /// Replaces the string of `key`, and keeps its deadline.
    fn save(&self, db: &mut Db<'_>, key: &[u8]) -> Outcome {
        db.view().spend(PASS_STEPS)?;
        let sparse = if self.has_dense_part { None } else { format::sparse(&self.registers) };
        let value = sparse.unwrap_or_else(|| format::dense(&self.registers));
        db.store.check_length(value.len())?;
        let expires = db.find(key).map_or(ExpiresAt::NEVER, Record::expires);
        db.put(Parts { form: Form::Raw, ..natural(key, &value, expires) })?;
        db.notify(Class::String, "pfadd", key);
        Ok(())
    }
}

/// Also spends the steps to read all registers.
fn find<'a>(db: &'a mut Db<'_>, key: &[u8]) -> Outcome<Option<Stored<'a>>> {
    db.view().spend(PASS_STEPS)?;
    db.string(key)?.map(|parts| Stored::parse(parts.value)).transpose()
}

/// `PFADD key [element …]`
fn pfadd(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (key, mut db) = (args.word()?, db.open()?);
    db.view().spend(args.len())?;
    let observations = args.map(Observation::of);
    let old = find(&mut db, key)?;
    // Most elements do not change a large HyperLogLog. Then there is no need to decode it.
    if old.is_some_and(|old| observations.clone().all(|it| old.surely_covers(it))) {
        reply.integer(0);
        return Ok(());
    }
    let (mut union, mut is_changed) = (Union::default(), old.is_none());
    if let Some(old) = old {
        union.add(old)?;
    }
    for Observation { index, rank } in observations {
        is_changed |= union.registers.raise(index, rank);
    }
    if is_changed {
        union.save(&mut db, key)?;
    }
    reply.integer(is_changed.into());
    Ok(())
}

/// `PFCOUNT key [key …]`. Redis saves the count in the string. Here the command is only a read.
fn pfcount(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (view, has_one_key) = (view.open()?, args.len() == 1);
    let mut union = Union::default();
    for key in args {
        let Some(stored) = view.string(key)?.map(Stored::parse).transpose()? else { continue };
        if has_one_key && let Some(count) = stored.cached_count() {
            reply.integer(count);
            return Ok(());
        }
        view.spend(PASS_STEPS)?;
        union.add(stored)?;
    }
    view.spend(PASS_STEPS)?;
    reply.integer(union.registers.estimate());
    Ok(())
}

/// `PFMERGE destination [source …]`. The destination is a source too.
fn pfmerge(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (destination, mut db) = (args.clone().word()?, db.open()?);
    let mut union = Union::default();
    for key in args {
        if let Some(stored) = find(&mut db, key)? {
            union.add(stored)?;
        }
    }
    union.save(&mut db, destination)?;
    reply.ok();
    Ok(())
}
