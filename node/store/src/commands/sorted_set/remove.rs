//! Commands that remove members from a sorted set.

use std::ops::Range;

use super::interval::{By, Interval};
use crate::commands::prelude::*;
use crate::commands::scores::member;
use crate::commands::timeout::{keys_before_timeout, timeout_ms};

/// The end of a sorted set from which a command pops.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Min,
    Max,
}

fn remove_ranks(db: &mut Db<'_>, key: &[u8], event: &str, ranks: Range<usize>) -> Outcome {
    db.edit(key, Kind::SortedSet, event, |set| {
        let mut name = Vec::new();
        for rank in ranks.rev() {
            set.view().at(rank).expect("the ranks are inside the set")[0].clone_into(&mut name);
            set.remove(&name)?;
        }
        Ok(())
    })
}

/// Returns how many members a pop of `count` would remove. `count` must not be negative.
fn poppable_count(db: &Db<'_>, key: &[u8], count: i64) -> Outcome<usize> {
    Ok(db.view().collection(key, Kind::SortedSet)?.len().min(count as usize))
}

/// Removes `count` members, which must exist, and writes them to the reply, starting from `end`. If
/// `is_nested` is true, each member and its score are wrapped in an array.
fn pop(
    db: &mut Db<'_>,
    key: &[u8],
    (end, count): (End, usize),
    is_nested: bool,
    reply: &mut ReplyWriter,
) -> Outcome {
    let set = db.view().collection(key, Kind::SortedSet)?;
    let (event, ranks) = match end {
        End::Min => ("zpopmin", 0..count),
        End::Max => ("zpopmax", set.len() - count..set.len()),
    };
    db.view().spend(count)?;
    let mut members = set.range(ranks.clone()).map(member);
    let next = move || if end == End::Min { members.next() } else { members.next_back() };
    for (name, score) in std::iter::from_fn(next) {
        if is_nested {
            reply.array(2);
        }
        reply.bulk(name);
        reply.double(score);
    }
    remove_ranks(db, key, event, ranks)
}

fn parse_at_least(min: i64, text: &[u8], message: &'static str) -> Outcome<i64> {
    parse_i64(text).filter(|number| *number >= min).ok_or(error(message))
}

/// `ZREM key member [member …]`
pub(super) fn zrem(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    db.open()?.edit(args.word()?, Kind::SortedSet, "zrem", |set| {
        reply.count(count_changes(args, |name| set.remove(name))?);
        Ok(())
    })
}

/// `ZMPOP numkeys key [key …] MIN | MAX [COUNT count]`
pub(super) fn zmpop(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let key_count = parse_at_least(1, args.word()?, "ERR numkeys should be greater than 0")?;
    let keys = args.take_command(key_count as usize).ok_or_else(syntax_error)?;
    let end = match args.keyword().as_deref() {
        Some(b"min") => End::Min,
        Some(b"max") => End::Max,
        _ => return Err(syntax_error()),
    };
    let mut count = 1;
    if args.flag("count") {
        count = parse_at_least(1, args.word()?, "ERR count should be greater than 0")?;
    }
    args.end()?;
    let mut db = db.open()?;
    let Some(key) = keys.words().find(|key| db.exists(key)) else {
        reply.null_array();
        return Ok(());
    };
    let count = poppable_count(&db, key, count)?;
    reply.array(2);
    reply.bulk(key);
    reply.array(count);
    pop(&mut db, key, (end, count), true, reply)
}

/// `BZMPOP timeout numkeys key [key …] MIN | MAX [COUNT count]`
pub(super) fn bzmpop(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    timeout_ms(args.word()?)?;
    zmpop(args, db, reply)
}

/// `BZPOPMIN key [key …] timeout`
pub(super) fn bzpopmin(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    pop_from_first(args, End::Min, db, reply)
}

/// `BZPOPMAX key [key …] timeout`
pub(super) fn bzpopmax(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    pop_from_first(args, End::Max, db, reply)
}

fn pop_from_first(
    args: Args<'_>,
    end: End,
    db: Access<Db<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let (mut keys, mut db) = (keys_before_timeout(args)?, db.open()?);
    let Some(key) = keys.find(|key| db.exists(key)) else {
        reply.null_array();
        return Ok(());
    };
    reply.array(3);
    reply.bulk(key);
    pop(&mut db, key, (end, 1), false, reply)
}

fn pop_from_key(
    mut args: Args<'_>,
    end: End,
    db: Access<Db<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let (key, count) = (args.word()?, args.next());
    args.end()?;
    let requested =
        parse_at_least(0, count.unwrap_or(b"1"), "ERR value is out of range, must be positive")?;
    let mut db = db.open()?;
    let popped = poppable_count(&db, key, requested)?;
    // Without a count, the reply is flat even in RESP3.
    let is_nested = count.is_some() && reply.is_resp3();
    reply.array(if is_nested { popped } else { 2 * popped });
    pop(&mut db, key, (end, popped), is_nested, reply)
}

fn remove_interval(
    mut args: Args<'_>,
    by: By,
    db: Access<Db<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let (key, interval) = (args.word()?, Interval::parse(by, args.words()?)?);
    let event = match by {
        By::Rank => "zremrangebyrank",
        By::Score => "zremrangebyscore",
        By::Name => "zremrangebylex",
    };
    let mut db = db.open()?;
    let ranks = interval.ranks(db.view().collection(key, Kind::SortedSet)?);
    reply.count(ranks.len());
    remove_ranks(&mut db, key, event, ranks)
}

/// `ZPOPMIN key [count]`
pub(super) fn zpopmin(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    pop_from_key(args, End::Min, db, reply)
}

/// `ZPOPMAX key [count]`
pub(super) fn zpopmax(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    pop_from_key(args, End::Max, db, reply)
}

/// `ZREMRANGEBYRANK key start stop`
pub(super) fn zremrangebyrank(
    args: Args<'_>,
    db: Access<Db<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    remove_interval(args, By::Rank, db, reply)
}

/// `ZREMRANGEBYSCORE key min max`
pub(super) fn zremrangebyscore(
    args: Args<'_>,
    db: Access<Db<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    remove_interval(args, By::Score, db, reply)
}

/// `ZREMRANGEBYLEX key min max`
pub(super) fn zremrangebylex(
    args: Args<'_>,
    db: Access<Db<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    remove_interval(args, By::Name, db, reply)
}
