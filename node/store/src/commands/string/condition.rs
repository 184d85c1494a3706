//! The conditions of `SET` and `DELEX`, with which a client changes a key only while it still has a
//! known value, such as the token of a lock.

use xxhash_rust::xxh3::xxh3_64;

use crate::commands::prelude::*;

const DIGEST_LEN: usize = 16;

#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum Condition<'a> {
    #[default]
    Always,
    IfAbsent,
    IfPresent,
    /// The key exists and has this value.
    IfEqual(Expected<'a>),
    /// The key does not exist or has a different value.
    IfDifferent(Expected<'a>),
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Expected<'a> {
    Value(&'a [u8]),
    /// A reply of `DIGEST`.
    Digest(&'a [u8]),
}

impl<'a> Condition<'a> {
    /// Parses an option such as `IFEQ`, with its argument.
    pub(super) fn comparison(name: &[u8], argument: &'a [u8], version: u32) -> Option<Self> {
        let is = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
        Some(match name {
            _ if is("ifeq") => Condition::IfEqual(Expected::Value(argument)),
            _ if is("ifne") => Condition::IfDifferent(Expected::Value(argument)),
            _ if is("ifdeq") && version >= 4 => Condition::IfEqual(Expected::Digest(argument)),
            _ if is("ifdne") && version >= 4 => Condition::IfDifferent(Expected::Digest(argument)),
            _ => return None,
        })
    }

    fn expected(self) -> Option<Expected<'a>> {
        match self {
            Condition::IfEqual(expected) | Condition::IfDifferent(expected) => Some(expected),
            Condition::Always | Condition::IfAbsent | Condition::IfPresent => None,
        }
    }

    pub(super) fn is_comparison(self) -> bool {
        self.expected().is_some()
    }

    /// Charges the step budget for the work of [`Condition::holds`].
    pub(super) fn charge(self, db: &mut Db<'_>, key: &[u8]) -> Outcome {
        if let Some(Expected::Digest(_)) = self.expected() {
            let length = db.string(key)?.map_or(0, |it| it.value.len());
            db.view().spend(length / STEP_BYTES)?;
        }
        Ok(())
    }

    /// Whether the key satisfies this condition. `record` is `None` if the key does not exist. Only
    /// the comparisons require the key to hold a string.
    pub(super) fn holds(self, record: Option<&Record>) -> Outcome<bool> {
        Ok(match self {
            Condition::Always => true,
            Condition::IfAbsent => record.is_none(),
            Condition::IfPresent => record.is_some(),
            Condition::IfEqual(expected) => expected.matches(record)?,
            Condition::IfDifferent(expected) => !expected.matches(record)?,
        })
    }
}

impl Expected<'_> {
    fn matches(self, record: Option<&Record>) -> Outcome<bool> {
        let Some(record) = record else { return Ok(false) };
        let value = record.string()?.value;
        match self {
            Expected::Value(expected) => Ok(value == expected),
            Expected::Digest(expected) if expected.len() == DIGEST_LEN => {
                Ok(expected.eq_ignore_ascii_case(digest_of(value).as_bytes()))
            }
            Expected::Digest(_) => Err(error("ERR must be exactly 16 hexadecimal characters")),
        }
    }
}

fn digest_of(value: &[u8]) -> String {
    format!("{:0DIGEST_LEN$x}", xxh3_64(value))
}

/// `DIGEST key`
pub(super) fn digest(
    mut args: Args<'_>,
    view: Access<View<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let view = view.open()?;
    let value = view.string(args.word()?)?;
    view.spend(value.unwrap_or_default().len() / STEP_BYTES)?;
    reply.bulk_or_null(value.map(digest_of).as_ref().map(String::as_bytes));
    Ok(())
}

/// `DELIFEQ key value` (Valkey 9)
pub(super) fn delifeq(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let [key, value] = args.words()?;
    delete_if(db.open()?, key, Condition::IfEqual(Expected::Value(value)), reply)
}

/// `DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]`. As in Redis, an invalid
/// condition is an error only if the key holds a string.
pub(super) fn delex(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (key, version) = (args.word()?, db.version());
    let condition = match args.len() {
        0 => return delete_if(db.open()?, key, Condition::Always, reply),
        2 => Condition::comparison(args.word()?, args.word()?, version),
        _ => return Err(wrong_number_of_arguments(&args)),
    };
    let mut db = db.open()?;
    if version < 4 {
        return delete_if(db, key, condition.ok_or_else(syntax_error)?, reply);
    }
    match (db.find(key).map(|record| record.string().is_ok()), condition) {
        (None, _) => delete_if(db, key, Condition::IfPresent, reply),
        (Some(true), Some(condition)) => delete_if(db, key, condition, reply),
        (Some(true), None) => Err(error("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")),
        (Some(false), _) => {
            Err(error("ERR Key should be of string type if conditions are specified"))
        }
    }
}

fn delete_if(
    mut db: Db<'_>,
    key: &[u8],
    condition: Condition<'_>,
    reply: &mut ReplyWriter,
) -> Outcome {
    condition.charge(&mut db, key)?;
    let is_met = condition.holds(db.find(key))?;
    reply.integer((is_met && db.delete(key)?).into());
    Ok(())
}
