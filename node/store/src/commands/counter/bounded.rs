//! `INCREX`, which increments a counter within bounds and sets its expiry time. One such command is
//! a complete rate limiter.

use super::{DIGIT_STEPS, FLOAT_STEPS, counter, float};
use crate::commands::expiry::{TimeFormat, invalid_time_error};
use crate::commands::long_double::LongDouble;
use crate::commands::prelude::*;
use crate::keyspace::Form;

#[derive(Clone, Copy)]
enum Amount {
    Integer(i64),
    Float(LongDouble),
}

#[derive(Default)]
struct Options<'a> {
    amount: Option<Amount>,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    saturates: bool,
    time: Option<(TimeFormat, &'a [u8])>,
    persists: bool,
    /// `ENX`: an existing expiry time is kept.
    keeps_expiry: bool,
}

/// An increment and the bounds for its result.
#[derive(Clone, Copy)]
enum Increment {
    Integer { by: i64, lower: i64, upper: i64 },
    Float { by: LongDouble, lower: LongDouble, upper: LongDouble },
}

/// The counter's value after the command, and the increment that was applied.
struct Change {
    value: String,
    applied: String,
    /// Whether the result was out of bounds, so that the key stays as it is.
    is_rejected: bool,
}

fn parse_integer(text: &[u8], what: &str) -> Outcome<i64> {
    parse_i64(text).ok_or_else(|| error(format!("ERR {what} is not an integer or out of range")))
}

fn parse_float(text: &[u8], what: &str) -> Outcome<LongDouble> {
    LongDouble::parse(text).ok_or_else(|| error(format!("ERR {what} is not a valid float")))
}

impl<'a> Options<'a> {
    fn parse(mut args: Args<'a>) -> Outcome<Options<'a>> {
        let mut it = Options::default();
        while let Some(option) = args.keyword() {
            let has_expiry = it.time.is_some() || it.persists;
            match &option[..] {
                b"byint" if it.amount.is_none() => {
                    it.amount = Some(Amount::Integer(parse_integer(args.word()?, "Increment")?));
                }
                b"byfloat" if it.amount.is_none() => {
                    match parse_float(args.word()?, "Increment")? {
                        by if by.is_finite() => it.amount = Some(Amount::Float(by)),
                        _ => return Err(error("ERR BYFLOAT increment cannot be Infinity")),
                    }
                }
                b"lbound" if it.lower.is_none() => it.lower = Some(args.word()?),
                b"ubound" if it.upper.is_none() => it.upper = Some(args.word()?),
                b"saturate" if !it.saturates => it.saturates = true,
                b"enx" if !it.keeps_expiry && !it.persists => it.keeps_expiry = true,
                b"persist" if !has_expiry && !it.keeps_expiry => it.persists = true,
                b"ex" if !has_expiry => it.time = Some((TimeFormat::SECONDS, args.word()?)),
                b"px" if !has_expiry => it.time = Some((TimeFormat::MS, args.word()?)),
                b"exat" if !has_expiry => it.time = Some((TimeFormat::UNIX_SECONDS, args.word()?)),
                b"pxat" if !has_expiry => it.time = Some((TimeFormat::UNIX_MS, args.word()?)),
                _ => return Err(syntax_error()),
            }
        }
        Ok(it)
    }

    fn increment(&self) -> Outcome<Increment> {
        let (increment, is_valid) = match self.amount.unwrap_or(Amount::Integer(1)) {
            Amount::Integer(by) => {
                let lower = self.lower.map_or(Ok(i64::MIN), |it| parse_integer(it, "LBOUND"))?;
                let upper = self.upper.map_or(Ok(i64::MAX), |it| parse_integer(it, "UBOUND"))?;
                (Increment::Integer { by, lower, upper }, lower <= upper)
            }
            Amount::Float(by) => {
                let (least, most) = (LongDouble::MAX.negated(), LongDouble::MAX);
                let lower = self.lower.map_or(Ok(least), |it| parse_float(it, "LBOUND"))?;
                let upper = self.upper.map_or(Ok(most), |it| parse_float(it, "UBOUND"))?;
                (Increment::Float { by, lower, upper }, !upper.is_below(lower))
            }
        };
        if is_valid { Ok(increment) } else { Err(error("ERR LBOUND can't be greater than UBOUND")) }
    }

    fn deadline(&self, now_ms: u64) -> Outcome<Option<ExpiresAt>> {
        match self.time {
            Some((form, text)) => {
                let time = integer(text)?;
                let deadline = form.deadline(time, now_ms).filter(|_| time > 0);
                deadline.map(Some).ok_or_else(|| invalid_time_error(b"increx"))
            }
            None if self.keeps_expiry => Err(error("ERR ENX flag requires an expiration")),
            None => Ok(self.persists.then_some(ExpiresAt::NEVER)),
        }
    }
}

impl Increment {
    fn apply(self, text: &[u8], saturates: bool) -> Outcome<Change> {
        let rejected = |value| Change { value, applied: "0".to_owned(), is_rejected: true };
        let (value, applied) = match self {
            Increment::Integer { by, lower, upper } => {
                let old = integer(text)?;
                let new = old.saturating_add(by).clamp(lower, upper);
                if old.checked_add(by) != Some(new) && !saturates {
                    return Ok(rejected(old.to_string()));
                }
                let applied = new.checked_sub(old);
                let applied = applied.ok_or(error("ERR applied increment would overflow"))?;
                (new.to_string(), applied.to_string())
            }
            Increment::Float { by, lower, upper } => {
                let old = float(text)?;
                if !old.is_finite() {
                    return Err(error("ERR value cannot be Infinity"));
                }
                let new = match old.plus(by) {
                    Some(sum) if !sum.is_below(lower) && !upper.is_below(sum) => sum,
                    _ if !saturates => return Ok(rejected(old.to_text())),
                    Some(sum) if sum.is_below(lower) => lower,
                    None if by.is_below(by.negated()) => lower,
                    _ => upper,
                };
                let applied = new.plus(old.negated());
                let applied = applied.ok_or(error("ERR applied increment would be Infinity"))?;
                (new.to_text(), applied.to_text())
            }
        };
        Ok(Change { value, applied, is_rejected: false })
    }

    fn write(self, number: &str, reply: &mut ReplyWriter) {
        match self {
            Increment::Integer { .. } => reply.append_encoded(format!(":{number}\r\n").as_bytes()),
            Increment::Float { .. } if reply.is_resp3() => {
                reply.append_encoded(format!(",{number}\r\n").as_bytes());
            }
            Increment::Float { .. } => reply.bulk(number),
        }
    }
}

/// `INCREX key [BYINT increment | BYFLOAT increment] [LBOUND lower] [UBOUND upper] [SATURATE] [EX s |
/// PX ms | EXAT s | PXAT ms | PERSIST] [ENX]`
pub(super) fn increx(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (key, options) = (args.word()?, Options::parse(args)?);
    let increment = options.increment()?;
    options.deadline(0)?;
    let mut db = db.open()?;
    let is_float = matches!(increment, Increment::Float { .. });
    // Parse up to four numbers, and compute two sums.
    db.view().spend(if is_float { 4 * FLOAT_STEPS } else { 0 })?;
    let deadline = options.deadline(db.view().now_ms())?;
    let Parts { value, expires, .. } = counter(&mut db, key)?;
    let change = increment.apply(value, options.saturates)?;
    db.view().spend((change.value.len() + change.applied.len()) * DIGIT_STEPS)?;
    reply.array(2);
    increment.write(&change.value, reply);
    increment.write(&change.applied, reply);
    if change.is_rejected {
        return Ok(());
    }
    let deadline = deadline.filter(|_| !options.keeps_expiry || expires.is_never());
    if deadline.is_some_and(|deadline| db.store.has_expired(deadline)) {
        return db.delete(key).map(drop);
    }
    let parts = with_default_encoding(key, change.value.as_bytes(), expires);
    db.put(if is_float { Parts { form: Form::Text, ..parts } } else { parts })?;
    db.notify(Class::String, if is_float { "incrbyfloat" } else { "incrby" }, key);
    match deadline {
        Some(deadline) => db.set_expires(key, deadline),
        None => Ok(()),
    }
}
