//! The commands that remove members.

use super::interval::{By, Interval};
use crate::commands::prelude::*;
use crate::commands::scores::{OwnedMember, copy_members, member};
use crate::commands::timeout::{keys_before_timeout, timeout_ms};

/// The end of a sorted set from which a command pops.
#[derive(Clone, Copy)]
enum End {
    Min,
    Max,
}

/// Removes the members in an interval, and returns them in ascending order.
fn take(
    db: &mut Db<'_>,
    key: &[u8],
    event: &str,
    interval: Interval<'_>,
) -> Outcome<Vec<OwnedMember>> {
    let set = db.view().collection(key, Kind::SortedSet)?;
    let members = copy_members(db.view(), set.range(interval.ranks(set)).map(member))?;
    db.edit(key, Kind::SortedSet, event, |set| {
        for (name, _) in &members {
            set.remove(name);
        }
        Ok(members)
    })
}

/// Removes up to `count` members, and returns them from the outermost on. `count` is not negative.
fn pop(db: &mut Db<'_>, key: &[u8], end: End, count: i64) -> Outcome<Vec<OwnedMember>> {
    let event = match end {
        End::Min => "zpopmin",
        End::Max => "zpopmax",
    };
    match end {
        _ if count == 0 => take(db, key, event, Interval::Ranks(1, 0)),
        End::Min => take(db, key, event, Interval::Ranks(0, count - 1)),
        End::Max => {
            let mut members = take(db, key, event, Interval::Ranks(-count, -1))?;
            members.reverse();
            Ok(members)
        }
    }
}

fn at_least(min: i64, text: &[u8], message: &'static str) -> Outcome<i64> {
    parse_i64(text).filter(|number| *number >= min).ok_or(error(message))
}

/// `ZREM key member [member …]`
pub(super) fn zrem(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    db.open()?.edit(args.word()?, Kind::SortedSet, "zrem", |set| {
        reply.count(args.filter(|name| set.remove(name)).count());
        Ok(())
    })
}

/// `ZMPOP numkeys key [key …] MIN | MAX [COUNT count]`
pub(super) fn zmpop(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let key_count = at_least(1, args.word()?, "ERR numkeys should be greater than 0")?;
    let keys = args.take_command(key_count as usize).ok_or_else(syntax_error)?;
    let end = match args.keyword().as_deref() {
        Some(b"min") => End::Min,
        Some(b"max") => End::Max,
        _ => return Err(syntax_error()),
    };
    let mut count = 1;
    if args.flag("count") {
        count = at_least(1, args.word()?, "ERR count should be greater than 0")?;
    }
    args.end()?;
    let mut db = db.open()?;
    let Some(key) = keys.words().find(|key| db.exists(key)) else {
        reply.null_array();
        return Ok(());
    };
    let members = pop(&mut db, key, end, count)?;
    reply.array(2);
    reply.bulk(key);
    reply.array(members.len());
    for (name, score) in members {
        reply.array(2);
        reply.bulk(name);
        reply.double(score);
    }
    Ok(())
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
    for (name, score) in pop(&mut db, key, end, 1)? {
        reply.bulk(name);
        reply.double(score);
    }
    Ok(())
}

fn pop_from_key(
    mut args: Args<'_>,
    end: End,
    db: Access<Db<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let (key, count) = (args.word()?, args.next());
    args.end()?;
    let wanted = at_least(0, count.unwrap_or(b"1"), "ERR value is out of range, must be positive")?;
    let members = pop(&mut db.open()?, key, end, wanted)?;
    // Without a count, the reply is flat also in RESP3.
    if count.is_some() {
        reply.pairs(members.len());
    } else {
        reply.array(2 * members.len());
    }
    for (name, score) in members {
        if count.is_some() {
            reply.pair();
        }
        reply.bulk(name);
        reply.double(score);
    }
    Ok(())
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
    reply.count(take(&mut db.open()?, key, event, interval)?.len());
    Ok(())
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
