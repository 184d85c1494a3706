//! Hash commands. A hash is a [`Collection`] whose elements are its fields.

pub(super) mod expiry;
pub(super) mod payload;

use super::counter::{DIGIT_STEPS, FLOAT_STEPS, float, float_sum, integer_sum};
use super::listing::{Scan, begin_scan_reply, choose, random_count, scan_elements};
use super::prelude::*;
use crate::keyspace::{Field, Unexpired};

const GROWS: &str = "write denyoom fast @hash";
const FAST: &str = "readonly fast @hash";
const SLOW: &str = "readonly @hash";
const READ: &[Keys] = &[key(1, "RO access")];
const ANY_ORDER: &str = "nondeterministic_output_order";
/// The value that increment commands assume for a missing field.
const ZERO: Field<'_> = Field { value: b"0", expires: ExpiresAt::NEVER };

pub(super) const COMMANDS: &[Spec] = &[
    write("hdel", -3, "write fast @hash", hdel).keys_at(&[key(1, "RW delete")]),
    read("hexists", 3, FAST, hexists).keys_at(&[key(1, "RO")]),
    read("hget", 3, FAST, hget).keys_at(READ),
    read("hgetall", 2, SLOW, hgetall).keys_at(READ).tips(ANY_ORDER),
    write("hincrby", 4, GROWS, hincrby).keys_at(&[key(1, "RW access update")]),
    write("hincrbyfloat", 4, GROWS, hincrbyfloat).keys_at(&[key(1, "RW access update")]),
    read("hkeys", 2, SLOW, hkeys).keys_at(READ).tips(ANY_ORDER),
    read("hlen", 2, FAST, hlen).keys_at(&[key(1, "RO")]),
    read("hmget", -3, FAST, hmget).keys_at(READ),
    write("hmset", -4, GROWS, hmset).keys_at(&[key(1, "RW update")]),
    read("hrandfield", -2, SLOW, hrandfield).keys_at(READ).tips("nondeterministic_output"),
    read("hscan", -3, SLOW, hscan).keys_at(READ).tips("nondeterministic_output"),
    write("hset", -4, GROWS, hset).keys_at(&[key(1, "RW update")]),
    write("hsetnx", 4, GROWS, hsetnx).keys_at(&[key(1, "RW insert")]),
    read("hstrlen", 3, FAST, hstrlen).keys_at(&[key(1, "RO")]),
    read("hvals", 2, SLOW, hvals).keys_at(READ).tips(ANY_ORDER),
];

/// Parses `key field` and returns the field's value.
fn field<'a>(mut args: Args<'_>, view: Access<View<'a>>) -> Outcome<Option<&'a [u8]>> {
    let [key, name] = args.words()?;
    let view = view.open()?;
    Ok(view.field(view.collection(key, Kind::Hash)?, name)?.map(|field| field.value))
}

/// Parses `key`, returns the hash and charges the step budget for visiting all of its fields.
fn all_fields<'a>(mut args: Args<'_>, view: Access<View<'a>>) -> Outcome<Unexpired<'a>> {
    let view = view.open()?;
    let hash = view.unexpired(view.collection(args.word()?, Kind::Hash)?)?;
    view.spend(hash.len())?;
    Ok(hash)
}

/// `HEXISTS key field`
fn hexists(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    reply.integer(field(args, view)?.is_some().into());
    Ok(())
}

/// `HGET key field`
fn hget(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    reply.bulk_or_null(field(args, view)?);
    Ok(())
}

/// `HSTRLEN key field`
fn hstrlen(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    reply.count(field(args, view)?.unwrap_or_default().len());
    Ok(())
}

/// `HLEN key`
fn hlen(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let view = view.open()?;
    reply.count(view.unexpired(view.collection(args.word()?, Kind::Hash)?)?.len());
    Ok(())
}

/// `HGETALL key`
fn hgetall(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let hash = all_fields(args, view)?;
    reply.map(hash.len());
    for string in hash.iter().flatten() {
        reply.bulk(string);
    }
    Ok(())
}

/// `HKEYS key`
fn hkeys(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let hash = all_fields(args, view)?;
    reply.array(hash.len());
    for [name, _] in hash.iter() {
        reply.bulk(name);
    }
    Ok(())
}

/// `HVALS key`
fn hvals(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let hash = all_fields(args, view)?;
    reply.array(hash.len());
    for [_, value] in hash.iter() {
        reply.bulk(value);
    }
    Ok(())
}

/// `HMGET key field [field …]`
fn hmget(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let view = view.open()?;
    let hash = view.collection(args.word()?, Kind::Hash)?;
    view.spend(args.len())?;
    reply.array(args.len());
    for name in args {
        reply.bulk_or_null(view.field(hash, name)?.map(|field| field.value));
    }
    Ok(())
}

/// `HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]`
fn hscan(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let options = args.rest().words_after(2);
    let (cursor, fields) = scan_elements(args, view, Kind::Hash)?;
    let with_values = Scan::parse(options, Some(Kind::Hash)).is_ok_and(|scan| scan.with_values);
    begin_scan_reply(reply, cursor, if with_values { 2 * fields.len() } else { fields.len() });
    for [name, value] in fields {
        reply.bulk(name);
        if with_values {
            reply.bulk(value);
        }
    }
    Ok(())
}

/// `HRANDFIELD key [count [WITHVALUES]]`
fn hrandfield(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let key = args.word()?;
    let options = (!args.is_empty()).then(|| random_count(args, "withvalues")).transpose()?;
    let view = view.open()?;
    let hash = view.unexpired(view.collection(key, Kind::Hash)?)?;
    let Some((count, with_values)) = options else {
        reply.bulk_or_null(hash.at(view.random_below(hash.len())).map(|[name, _]| name));
        return Ok(());
    };
    let chosen = choose(view, hash, count)?;
    if with_values {
        reply.pairs(chosen.len())
    } else {
        reply.array(chosen.len())
    };
    for [name, value] in chosen {
        if with_values {
            reply.pair();
            reply.bulk(name);
            reply.bulk(value);
        } else {
            reply.bulk(name);
        }
    }
    Ok(())
}

/// Parses `key field value [field value …]` and sets the fields. Returns the number of fields
/// added.
fn set_fields(mut args: Args<'_>, db: Access<Db<'_>>) -> Outcome<usize> {
    let (key, fields) = (args.word()?, pairs(args)?);
    db.open()?.edit_fields(key, fields.clone().map(|[name, _]| name), "hset", |hash| {
        Ok(count_changes(fields, |[name, value]| hash.set(name, value))?)
    })
}

/// `HSET key field value [field value …]`
fn hset(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    reply.count(set_fields(args, db)?);
    Ok(())
}

/// `HMSET key field value [field value …]`
fn hmset(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    set_fields(args, db)?;
    reply.ok();
    Ok(())
}

/// `HDEL key field [field …]`
fn hdel(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    db.open()?.edit_fields(args.word()?, args.clone(), "hdel", |hash| {
        reply.count(count_changes(args, |name| hash.remove(name))?);
        Ok(())
    })
}

/// `HSETNX key field value`
fn hsetnx(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let [key, name, value] = args.words()?;
    db.open()?.edit_fields(key, [name], "hset", |hash| {
        let is_set = hash.view().get(name).is_none() && hash.set(name, value)?;
        reply.integer(is_set.into());
        Ok(())
    })
}

/// `HINCRBY key field increment`
fn hincrby(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let ([key, name], by) = (args.words()?, args.integer()?);
    db.open()?.edit_fields(key, [name], "hincrby", |hash| {
        let Field { value, expires } = hash.view().field(name).unwrap_or(ZERO);
        let old = parse_i64(value);
        let sum = integer_sum(old.ok_or(error("ERR hash value is not an integer"))?, by)?;
        hash.set_field(name, Field { value: sum.to_string().as_bytes(), expires })?;
        reply.integer(sum);
        Ok(())
    })
}

/// `HINCRBYFLOAT key field increment`
fn hincrbyfloat(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let ([key, name], by) = (args.words()?, float(args.word()?)?);
    // Adding a number to zero fails only if the number is infinite.
    if by.plus(float(b"0")?).is_none() {
        return Err(error("ERR value is NaN or Infinity"));
    }
    let mut db = db.open()?;
    let execution = db.execution;
    execution.spend(FLOAT_STEPS)?;
    db.edit_fields(key, [name], "hincrbyfloat", |hash| {
        let Field { value, expires } = hash.view().field(name).unwrap_or(ZERO);
        let old = float(value);
        let sum = float_sum(old.map_err(|_| error("ERR hash value is not a float"))?, by)?;
        execution.spend(sum.len() * DIGIT_STEPS)?;
        hash.set_field(name, Field { value: sum.as_bytes(), expires })?;
        reply.bulk(sum);
        Ok(())
    })
}
