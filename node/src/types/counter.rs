//! The commands that treat a string as a number.

use super::long_double::LongDouble;
use crate::resp::Reply;
use crate::resp::number::integer;
use crate::spec::{Access, Estimate, Keys, Outcome, Since, Spec, key, write};
use crate::store::{ExpiresAt, Form, Parts, Store, WrongType, natural};

const FLAGS: &str = "write denyoom fast @string";
const KEY: &[Keys] = &[key(1, "RW access update")];

pub(super) const COMMANDS: &[Spec] = &[
    write("decr", 2, Since(1), FLAGS, |argv, store| add(store, argv[1], -1)).keys_at(KEY),
    write("decrby", 3, Since(1), FLAGS, decrby).keys_at(KEY),
    write("incr", 2, Since(1), FLAGS, |argv, store| add(store, argv[1], 1)).keys_at(KEY),
    write("incrby", 3, Since(1), FLAGS, |argv, store| add(store, argv[1], integer(argv[2])?))
        .keys_at(KEY),
    write("incrbyfloat", 3, Since(1), FLAGS, incrbyfloat)
        .keys_at(KEY)
        .estimated_by(|argv, store, _| estimate_float(store.peek(argv[1]), argv[2])),
];

/// A key that does not exist counts as 0.
fn counter<'a>(store: &'a mut Store, key: &'a [u8]) -> Result<Parts<'a>, WrongType> {
    Ok(store.string(key)?.unwrap_or(natural(key, b"0", ExpiresAt::NEVER)))
}

fn decrby(argv: &[&[u8]], store: Access<&mut Store>) -> Outcome {
    let by = integer(argv[2])?.checked_neg();
    add(store, argv[1], by.ok_or(Reply::error("ERR decrement would overflow"))?)
}

fn add(store: Access<&mut Store>, key: &[u8], by: i64) -> Outcome {
    let store = store.open()?;
    let Parts { value, expires, .. } = counter(store, key)?;
    let sum = integer_sum(integer(value)?, by)?;
    store.put(natural(key, sum.to_string().as_bytes(), expires));
    Ok(Reply::Integer(sum))
}

pub(super) fn integer_sum(value: i64, by: i64) -> Result<i64, Reply> {
    value.checked_add(by).ok_or(Reply::error("ERR increment or decrement would overflow"))
}

/// Checks the type of the key before the increment, as Redis does.
fn incrbyfloat(argv: &[&[u8]], store: Access<&mut Store>) -> Outcome {
    let (store, key) = (store.open()?, argv[1]);
    let Parts { value, expires, .. } = counter(store, key)?;
    let text = float_sum(float(value)?, float(argv[2])?)?;
    store.put(Parts { form: Form::Text, ..natural(key, text.as_bytes(), expires) });
    Ok(Reply::bulk(text))
}

pub(super) fn float(text: &[u8]) -> Result<LongDouble, Reply> {
    LongDouble::parse(text).ok_or(Reply::error("ERR value is not a valid float"))
}

pub(super) fn float_sum(value: LongDouble, by: LongDouble) -> Result<String, Reply> {
    let sum = value.plus(by).ok_or(Reply::error("ERR increment would produce NaN or Infinity"))?;
    Ok(sum.to_text())
}

/// The work grows with the square of the number of digits: up to 700 steps for 4 900 digits. This
/// function does not parse the numbers, because this takes as long. A number with a letter, such as
/// `1e4900`, counts as the longest possible one.
pub(super) fn estimate_float(old: &[u8], by: &[u8]) -> Estimate {
    const DIGITS_SQUARED_PER_STEP: usize = 1 << 15;
    let digits = |text: &[u8]| {
        let is_short =
            text.len() < LongDouble::LENGTH_MAX && !text.iter().any(u8::is_ascii_alphabetic);
        if is_short { text.len() } else { LongDouble::LENGTH_MAX }
    };
    let digits = digits(old).max(digits(by));
    let steps = digits * digits / DIGITS_SQUARED_PER_STEP;
    Estimate { steps, longest_bytes: LongDouble::LENGTH_MAX }
}
