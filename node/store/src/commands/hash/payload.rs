//! `DUMP` and `RESTORE` for hashes with field expiration. Payloads store all expiration times in
//! wall-clock time.

use super::expiry::DEADLINE_MS_MAX;
use crate::commands::prelude::*;
use crate::commands::rdb::listpack::Items;
use crate::commands::rdb::{Reader, Writer, bad_format, require};
use crate::keyspace::{Editor, Field, Unexpired};

/// The RDB encodings of a hash with field expiration.
#[derive(Clone, Copy)]
pub(in crate::commands) enum Layout {
    /// The earliest expiration time (u64) and the field count, then a TTL, name and value for each
    /// field. The TTL is 0 if the field does not expire, and otherwise 1 plus the offset from the
    /// earliest expiration time.
    Plain,
    /// The earliest expiration time (u64), then a listpack with each field's name, value and
    /// expiration time (0 for none).
    Listpack,
    /// The field count, then each field's name, value and expiration time (i64, -1 for none).
    Valkey,
}

/// Writes [`Layout::Plain`].
pub(in crate::commands) fn dump(
    view: View<'_>,
    hash: &Unexpired<'_>,
    out: &mut Writer<'_>,
) -> Outcome {
    view.spend(hash.len())?;
    let unix_times_ms = || hash.deadlines().map(|expires| expires.unix_ms(view.wall_offset_ms()));
    let earliest_ms = unix_times_ms().min().unwrap_or(0);
    out.bytes(&earliest_ms.to_le_bytes())?;
    out.count(hash.len());
    let mut unix_times_ms = unix_times_ms();
    for [name, value] in hash.iter() {
        view.budget().hold(size_of::<u64>())?;
        out.number(unix_times_ms.next().map_or(0, |ms| ms - earliest_ms + 1));
        out.string(name)?;
        out.string(value)?;
    }
    Ok(())
}

pub(in crate::commands) fn restore(
    db: &mut Db<'_>,
    key: &[u8],
    layout: Layout,
    input: &mut Reader<'_>,
) -> Outcome {
    let mut hash = db.new_collection(Kind::Hash);
    match layout {
        Layout::Plain => {
            let earliest_ms = u64::from_le_bytes(input.bytes()?);
            for _ in 0..input.number()? {
                let distance_ms = input.number()?.checked_sub(1);
                let unix_ms = distance_ms.map(|ms| earliest_ms.saturating_add(ms));
                add(db, &mut hash, [&input.string()?, &input.string()?], unix_ms)?;
            }
        }
        Layout::Listpack => {
            input.bytes::<8>()?;
            let listpack = input.string()?;
            let mut items = Items::of(&listpack, db.store.version()).ok_or_else(bad_format)?;
            while let Some(name) = items.string() {
                let value = items.string().ok_or_else(bad_format)?;
                let ms = items.integer().ok_or_else(bad_format)?;
                add(db, &mut hash, [&name, &value], (ms != 0).then_some(ms as u64))?;
            }
        }
        Layout::Valkey => {
            for _ in 0..input.number()? {
                let (name, value) = (input.string()?, input.string()?);
                let ms = i64::from_le_bytes(input.bytes()?);
                add(db, &mut hash, [&name, &value], (ms != -1).then_some(ms as u64))?;
            }
        }
    }
    db.replace(key, "restore", hash)
}

fn add(
    db: &Db<'_>,
    hash: &mut Editor<'_>,
    [name, value]: Element<'_>,
    unix_ms: Option<u64>,
) -> Outcome {
    db.store.check_length(name.len().max(value.len()))?;
    require(unix_ms.is_none_or(|ms| i64::try_from(ms).is_ok()))?;
    // Valkey allows later expiration times than Redis.
    let unix_ms = unix_ms.map(|ms| ms.min(DEADLINE_MS_MAX));
    let expires = unix_ms.map_or(ExpiresAt::NEVER, ExpiresAt::at_unix_ms);
    // `set_field` returns false for a duplicate name.
    require(hash.set_field(name, Field { value, expires })?)
}
