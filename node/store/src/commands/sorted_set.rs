//! Sorted set commands. A sorted set is a [`Collection`] whose elements are its members, with their
//! scores as values. This file contains the commands that operate on individual members.

mod combine;
mod interval;
mod range;
mod remove;

use super::listing::{begin_scan_reply, choose, random_count, scan_elements};
use super::prelude::*;
use super::scores::{
    AddOptions, NOT_A_FLOAT, add_members, member, parse_double, score_of, write_members,
    write_score,
};
use crate::resp::DoubleText;
use crate::spec::{Begin, Blocks, Find};

const GROWS: &str = "write denyoom fast @sortedset";
const SHRINKS: &str = "write fast @sortedset";
const SHRINKS_SLOW: &str = "write @sortedset";
const FAST: &str = "readonly fast @sortedset";
const SLOW: &str = "readonly @sortedset";
const COMBINES: &str = "readonly movablekeys @sortedset";
const STORES: &str = "write denyoom movablekeys @sortedset";
const RANDOM: &str = "nondeterministic_output";

const READ: &[Keys] = &[key(1, "RO access")];
const DELETE: &[Keys] = &[key(1, "RW delete")];
const POP: &[Keys] = &[key(1, "RW access delete")];
const INPUTS: &[Keys] = &[Keys::new(Begin::At(1), Find::Counted, "RO access")];
const OUTPUT_AND_INPUTS: &[Keys] =
    &[key(1, "OW update"), Keys::new(Begin::At(2), Find::Counted, "RO access")];
const POP_ANY: &[Keys] = &[Keys::new(Begin::At(1), Find::Counted, "RW access delete")];
const POP_FIRST: &[Keys] = &[keys(1, -2, 1, "RW access delete")];

const BLOCKING: &str = "write blocking fast @sortedset";
const TIMEOUT_LAST: Blocks = Blocks::TimeoutLast(Kind::SortedSet);

pub(super) const COMMANDS: &[Spec] = &[
    write("bzmpop", -5, "write blocking movablekeys @sortedset", remove::bzmpop)
        .keys_at(&[Keys::new(Begin::At(2), Find::Counted, "RW access delete")])
        .blocking(Blocks::TimeoutFirst(Kind::SortedSet)),
    write("bzpopmax", -3, BLOCKING, remove::bzpopmax).keys_at(POP_FIRST).blocking(TIMEOUT_LAST),
    write("bzpopmin", -3, BLOCKING, remove::bzpopmin).keys_at(POP_FIRST).blocking(TIMEOUT_LAST),
    write("zadd", -4, GROWS, zadd).keys_at(&[key(1, "RW update")]),
    read("zcard", 2, FAST, zcard).keys_at(&[key(1, "RO")]),
    read("zcount", 4, FAST, range::zcount).keys_at(READ),
    read("zdiff", -3, COMBINES, combine::zdiff).keys_at(INPUTS),
    write("zdiffstore", -4, STORES, combine::zdiffstore).keys_at(OUTPUT_AND_INPUTS),
    write("zincrby", 4, GROWS, zincrby).keys_at(&[key(1, "RW access update")]),
    read("zinter", -3, COMBINES, combine::zinter).keys_at(INPUTS),
    read("zintercard", -3, COMBINES, combine::zintercard).keys_at(INPUTS),
    write("zinterstore", -4, STORES, combine::zinterstore).keys_at(OUTPUT_AND_INPUTS),
    read("zlexcount", 4, FAST, range::zlexcount).keys_at(READ),
    write("zmpop", -4, "write movablekeys @sortedset", remove::zmpop).keys_at(POP_ANY),
    read("zmscore", -3, FAST, zmscore).keys_at(READ),
    write("zpopmax", -2, SHRINKS, remove::zpopmax).keys_at(POP),
    write("zpopmin", -2, SHRINKS, remove::zpopmin).keys_at(POP),
    read("zrandmember", -2, SLOW, zrandmember).keys_at(READ).tips(RANDOM),
    read("zrange", -4, SLOW, range::zrange).keys_at(READ),
    read("zrangebylex", -4, SLOW, range::zrangebylex).keys_at(READ),
    read("zrangebyscore", -4, SLOW, range::zrangebyscore).keys_at(READ),
    write("zrangestore", -5, "write denyoom @sortedset", range::zrangestore)
        .keys_at(&[key(1, "OW update"), key(2, "RO access")]),
    read("zrank", -3, FAST, zrank).keys_at(READ),
    write("zrem", -3, SHRINKS, remove::zrem).keys_at(DELETE),
    write("zremrangebylex", 4, SHRINKS_SLOW, remove::zremrangebylex).keys_at(DELETE),
    write("zremrangebyrank", 4, SHRINKS_SLOW, remove::zremrangebyrank).keys_at(DELETE),
    write("zremrangebyscore", 4, SHRINKS_SLOW, remove::zremrangebyscore).keys_at(DELETE),
    read("zrevrange", -4, SLOW, range::zrevrange).keys_at(READ),
    read("zrevrangebylex", -4, SLOW, range::zrevrangebylex).keys_at(READ),
    read("zrevrangebyscore", -4, SLOW, range::zrevrangebyscore).keys_at(READ),
    read("zrevrank", -3, FAST, zrevrank).keys_at(READ),
    read("zscan", -3, SLOW, zscan).keys_at(READ).tips(RANDOM),
    read("zscore", 3, FAST, zscore).keys_at(READ),
    read("zunion", -3, COMBINES, combine::zunion).keys_at(INPUTS),
    write("zunionstore", -4, STORES, combine::zunionstore).keys_at(OUTPUT_AND_INPUTS),
];

/// `ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member …]`
fn zadd(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    add(args, AddOptions::default(), db, reply)
}

/// `ZINCRBY key increment member`
fn zincrby(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    add(args, AddOptions { increments: true, ..AddOptions::default() }, db, reply)
}

fn add(
    mut args: Args<'_>,
    mut options: AddOptions,
    db: Access<Db<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let key = args.word()?;
    loop {
        if args.flag("gt") {
            options.only_greater = true;
        } else if args.flag("lt") {
            options.only_less = true;
        } else if args.flag("incr") {
            options.increments = true;
        } else if !options.take_common(&mut args) {
            break;
        }
    }
    let count = args.len() / 2;
    let pairs = args.groups().filter(|_| count > 0).ok_or_else(syntax_error)?;
    check_options(options, count)?;
    let members =
        pairs.map(|[score, name]| parse_double(score, NOT_A_FLOAT).map(|score| (name, score)));
    for member in members.clone() {
        member?;
    }
    add_members(db.open()?, key, members, options, reply)
}

fn check_options(options: AddOptions, member_count: usize) -> Outcome {
    let AddOptions { only_new, only_greater, only_less, .. } = options;
    if only_new && options.only_existing {
        return Err(error("ERR XX and NX options at the same time are not compatible"));
    }
    if [only_new, only_greater, only_less].into_iter().filter(|is_set| *is_set).count() > 1 {
        return Err(error("ERR GT, LT, and/or NX options at the same time are not compatible"));
    }
    if options.increments && member_count > 1 {
        return Err(error("ERR INCR option supports a single increment-element pair"));
    }
    Ok(())
}

/// `ZCARD key`
fn zcard(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    reply.count(view.open()?.collection(args.word()?, Kind::SortedSet)?.len());
    Ok(())
}

/// `ZSCORE key member`
fn zscore(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let [key, name] = args.words()?;
    write_score(reply, score_of(view.open()?.collection(key, Kind::SortedSet)?, name));
    Ok(())
}

/// `ZMSCORE key member [member …]`
fn zmscore(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let view = view.open()?;
    let set = view.collection(args.word()?, Kind::SortedSet)?;
    view.spend(args.len())?;
    reply.array(args.len());
    for name in args {
        write_score(reply, score_of(set, name));
    }
    Ok(())
}

/// `ZRANK key member [WITHSCORE]`
fn zrank(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    write_rank(args, view, reply, false)
}

/// `ZREVRANK key member [WITHSCORE]`
fn zrevrank(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    write_rank(args, view, reply, true)
}

fn write_rank(
    mut args: Args<'_>,
    view: Access<View<'_>>,
    reply: &mut ReplyWriter,
    is_reversed: bool,
) -> Outcome {
    let [key, name] = args.words()?;
    if args.len() > 1 {
        return Err(wrong_number_of_arguments(&args));
    }
    let with_score = args.flag("withscore");
    args.end()?;
    let set = view.open()?.collection(key, Kind::SortedSet)?;
    let Some(score) = score_of(set, name) else {
        if with_score {
            reply.null_array();
        } else {
            reply.null();
        }
        return Ok(());
    };
    let lower_count = set.partition_point(|element| {
        let (other_name, other_score) = member(element);
        (other_score, other_name) < (score, name)
    });
    let rank = if is_reversed { set.len() - 1 - lower_count } else { lower_count };
    if with_score {
        reply.array(2);
        reply.count(rank);
        reply.double(score);
    } else {
        reply.count(rank);
    }
    Ok(())
}

/// `ZSCAN key cursor [MATCH pattern] [COUNT count]`
fn zscan(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (cursor, elements) = scan_elements(args, view, Kind::SortedSet)?;
    begin_scan_reply(reply, cursor, 2 * elements.len());
    for (name, score) in elements.into_iter().map(member) {
        reply.bulk(name);
        reply.bulk(DoubleText(score).to_string());
    }
    Ok(())
}

/// `ZRANDMEMBER key [count [WITHSCORES]]`
fn zrandmember(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let key = args.word()?;
    let options = (!args.is_empty()).then(|| random_count(args, "withscores")).transpose()?;
    let view = view.open()?;
    let set = view.collection(key, Kind::SortedSet)?;
    let Some((count, with_scores)) = options else {
        reply.bulk_or_null(set.at(view.random_below(set.len())).map(|[name, _]| name));
        return Ok(());
    };
    write_members(reply, choose(view, set, count)?.into_iter().map(member), with_scores);
    Ok(())
}
