//! Commands that treat a string as a number, such as `INCR`.

mod bounded;

use super::long_double::LongDouble;
use super::prelude::*;
use crate::keyspace::Form;

const FLAGS: &str = "write denyoom fast @string";
const KEY: &[Keys] = &[key(1, "RW access update")];

pub(super) const COMMANDS: &[Spec] = &[
    write("decr", 2, FLAGS, decr).keys_at(KEY),
    write("decrby", 3, FLAGS, decrby).keys_at(KEY),
    write("incr", 2, FLAGS, incr).keys_at(KEY),
    write("incrby", 3, FLAGS, incrby).keys_at(KEY),
    write("incrbyfloat", 3, FLAGS, incrbyfloat).keys_at(KEY),
    write("increx", -2, FLAGS, bounded::increx).keys_at(KEY).since(4),
];

/// Budget steps charged per digit of a float, because the longest floats have thousands of digits.
pub(super) const DIGIT_STEPS: usize = 4;

/// `INCR key`
fn incr(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    add(args.word()?, 1, db.open()?, reply)
}

/// `DECR key`
fn decr(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    add(args.word()?, -1, db.open()?, reply)
}

/// `INCRBY key increment`
fn incrby(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    add(args.word()?, args.integer()?, db.open()?, reply)
}

/// `DECRBY key decrement`
fn decrby(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (key, by) = (args.word()?, args.integer()?.checked_neg());
    add(key, by.ok_or(error("ERR decrement would overflow"))?, db.open()?, reply)
}

/// A missing key is treated as 0.
fn counter<'a>(db: &'a mut Db<'_>, key: &'a [u8]) -> Outcome<Parts<'a>> {
    Ok(db.string(key)?.unwrap_or(with_default_encoding(key, b"0", ExpiresAt::NEVER)))
}

fn add(key: &[u8], by: i64, mut db: Db<'_>, reply: &mut ReplyWriter) -> Outcome {
    let Parts { value, expires, .. } = counter(&mut db, key)?;
    let sum = integer_sum(integer(value)?, by)?;
    db.put(with_default_encoding(key, sum.to_string().as_bytes(), expires))?;
    db.notify(Class::String, "incrby", key);
    reply.integer(sum);
    Ok(())
}

pub(super) fn integer_sum(value: i64, by: i64) -> Outcome<i64> {
    value.checked_add(by).ok_or(error("ERR increment or decrement would overflow"))
}

/// `INCRBYFLOAT key increment`. As in Redis, the key's type is checked before the increment is
/// parsed.
fn incrbyfloat(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let ([key, by], mut db) = (args.words()?, db.open()?);
    db.view().spend(FLOAT_STEPS)?;
    let Parts { value, expires, .. } = counter(&mut db, key)?;
    let text = float_sum(float(value)?, float(by)?)?;
    db.view().spend(text.len() * DIGIT_STEPS)?;
    db.put(Parts { form: Form::Text, ..with_default_encoding(key, text.as_bytes(), expires) })?;
    db.notify(Class::String, "incrbyfloat", key);
    reply.bulk(text);
    Ok(())
}

/// Budget steps charged for adding two floats. The cost is high because they can have thousands of
/// digits.
pub(super) const FLOAT_STEPS: usize = 200;

pub(super) fn float(text: &[u8]) -> Outcome<LongDouble> {
    LongDouble::parse(text).ok_or(error("ERR value is not a valid float"))
}

pub(super) fn float_sum(value: LongDouble, by: LongDouble) -> Outcome<String> {
    Ok(value.plus(by).ok_or(error("ERR increment would produce NaN or Infinity"))?.to_text())
}
