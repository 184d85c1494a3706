//! Helpers shared by the sorted set and geospatial commands: parsing scores, and reading and
//! writing members.

use super::prelude::*;
use crate::keyspace::{Editor, score};

/// The name and score of a sorted set member. A score is never NaN.
pub(super) type Member<'a> = (&'a [u8], f64);

pub(super) const NOT_A_FLOAT: &str = "ERR value is not a valid float";

pub(super) fn member([name, value]: Element<'_>) -> Member<'_> {
    (name, score(value))
}

pub(super) fn score_of(set: Collection<'_>, name: &[u8]) -> Option<f64> {
    set.get(name).map(score)
}

/// Returns the budget steps charged for looking up the member `name`.
pub(super) fn lookup_steps(name: &[u8]) -> usize {
    TREE_STEPS + name.len() / STEP_BYTES
}

/// Parses a range bound or a `SORT` weight. In both cases, Redis treats an empty string as zero.
pub(super) fn parse_decimal(text: &[u8]) -> Option<f64> {
    if text.is_empty() {
        return Some(0.0);
    }
    str::from_utf8(text).ok()?.parse().ok().filter(|number: &f64| !number.is_nan())
}

/// Parses a float in decimal or hexadecimal notation. An out-of-range number becomes infinity or
/// zero.
pub(super) fn parse_rounded(text: &[u8]) -> Option<f64> {
    let (number, length) = resp::float::parse_start(text)?;
    (length == text.len() && !number.is_nan()).then_some(number)
}

/// Parses a float argument. Fails with `message` if it is invalid or out of range.
pub(super) fn parse_double(text: &[u8], message: &'static str) -> Outcome<f64> {
    let number = parse_rounded(text).ok_or(error(message))?;
    if number.is_finite() && number != 0.0 {
        return Ok(number);
    }
    // Detect overflow and underflow: a literal zero or infinity has no nonzero digit before its
    // exponent.
    let is_hexadecimal = text.iter().any(|byte| byte.eq_ignore_ascii_case(&b'x'));
    let (radix, marker) = if is_hexadecimal { (16, b'p') } else { (10, b'e') };
    let mut mantissa = text.iter().take_while(|byte| !byte.eq_ignore_ascii_case(&marker));
    if mantissa.any(|byte| char::from(*byte).to_digit(radix).is_some_and(|digit| digit > 0)) {
        return Err(error(message));
    }
    Ok(number)
}

/// Sets a member's score. Stores -0 as 0, as Redis does in small sorted sets.
fn set_score(set: &mut Editor<'_>, name: &[u8], score: f64) -> Outcome {
    set.set(name, &(score + 0.0).to_le_bytes())?;
    Ok(())
}

/// The `ZADD` options.
#[derive(Clone, Copy, Default)]
pub(super) struct AddOptions {
    pub(super) only_new: bool,
    pub(super) only_existing: bool,
    pub(super) only_greater: bool,
    pub(super) only_less: bool,
    /// Whether the reply also counts members whose score changed (`CH`).
    pub(super) counts_changed: bool,
    pub(super) increments: bool,
}

impl AddOptions {
    /// Consumes the next argument if it is `NX`, `XX` or `CH`. Returns true if it did.
    pub(super) fn take_common(&mut self, args: &mut Args<'_>) -> bool {
        if args.flag("nx") {
            self.only_new = true;
        } else if args.flag("xx") {
            self.only_existing = true;
        } else if args.flag("ch") {
            self.counts_changed = true;
        } else {
            return false;
        }
        true
    }

    /// Returns the member's new score, or `None` if the options prevent the update.
    fn new_score(self, old: Option<f64>, given: f64) -> Outcome<Option<f64>> {
        let Some(old) = old else { return Ok((!self.only_existing).then_some(given)) };
        if self.only_new {
            return Ok(None);
        }
        let new = if self.increments { old + given } else { given };
        if new.is_nan() {
            return Err(error("ERR resulting score is not a number (NaN)"));
        }
        let is_forbidden = (self.only_greater && new <= old) || (self.only_less && new >= old);
        Ok((!is_forbidden).then_some(new))
    }
}

/// Adds or updates members and writes the `ZADD` reply.
pub(super) fn add_members<'a>(
    mut db: Db<'_>,
    key: &[u8],
    members: impl Iterator<Item = Outcome<Member<'a>>>,
    options: AddOptions,
    reply: &mut ReplyWriter,
) -> Outcome {
    let event = if options.increments { "zincr" } else { "zadd" };
    db.edit(key, Kind::SortedSet, event, |set| {
        let (mut count, mut new) = (0, None);
        for member in members {
            let (name, given) = member?;
            let old = score_of(set.view(), name);
            new = options.new_score(old, given)?;
            if let Some(score) = new
                && new != old
            {
                set_score(set, name, score)?;
                count += usize::from(old.is_none() || options.counts_changed);
            }
        }
        if options.increments {
            write_score(reply, new);
        } else {
            reply.count(count);
        }
        Ok(())
    })
}

/// Builds a new sorted set for [`Db::replace`] and replies with its cardinality.
pub(super) fn new_set<'a, 'm>(
    db: &Db<'a>,
    members: impl IntoIterator<Item = Member<'m>>,
    reply: &mut ReplyWriter,
) -> Outcome<Editor<'a>> {
    let mut set = db.new_collection(Kind::SortedSet);
    for (name, score) in members {
        set_score(&mut set, name, score)?;
    }
    reply.count(set.view().len());
    Ok(set)
}

pub(super) fn write_score(reply: &mut ReplyWriter, score: Option<f64>) {
    match score {
        Some(score) => reply.double(score),
        None => reply.null(),
    }
}

pub(super) fn write_members<'a>(
    reply: &mut ReplyWriter,
    members: impl ExactSizeIterator<Item = Member<'a>>,
    with_scores: bool,
) {
    if with_scores {
        reply.pairs(members.len());
        for (name, score) in members {
            reply.pair();
            reply.bulk(name);
            reply.double(score);
        }
    } else {
        reply.array(members.len());
        for (name, _) in members {
            reply.bulk(name);
        }
    }
}
