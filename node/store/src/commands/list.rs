//! List commands. `list/chunks.rs` describes how lists are stored.

pub(super) mod chunks;
pub(super) mod edits;
mod labels;

use std::ops::Range;

use self::chunks::{End, List};
use super::items::{non_negative_count, owned_items, parse_at_least, signed_count};
use super::prelude::*;
use super::timeout::{keys_before_timeout, timeout_ms};
use crate::spec::{Begin, Blocks, Find};

const PUSHES: &str = "write denyoom fast @list";
const GROWS: &str = "write denyoom @list";
const INSERT: &[Keys] = &[key(1, "RW insert")];
const READ: &[Keys] = &[key(1, "RO access")];
const POP: &[Keys] = &[key(1, "RW access delete")];
const MOVE: &[Keys] = &[key(1, "RW access delete"), key(2, "RW insert")];
const POP_ANY: &[Keys] = &[Keys::new(Begin::At(1), Find::Counted, "RW access delete")];

const BLOCKING: &str = "write blocking @list";
const BLOCKING_MOVE: &str = "write denyoom blocking @list";
const POP_FIRST: &[Keys] = &[keys(1, -2, 1, "RW access delete")];
const TIMEOUT_LAST: Blocks = Blocks::TimeoutLast(Kind::List);

pub(super) const COMMANDS: &[Spec] = &[
    write("blmove", 6, BLOCKING_MOVE, lmove).keys_at(MOVE).blocking(TIMEOUT_LAST),
    write("blmpop", -5, "write blocking movablekeys @list", blmpop)
        .keys_at(&[Keys::new(Begin::At(2), Find::Counted, "RW access delete")])
        .blocking(Blocks::TimeoutFirst(Kind::List)),
    write("blpop", -3, BLOCKING, blpop).keys_at(POP_FIRST).blocking(TIMEOUT_LAST),
    write("brpop", -3, BLOCKING, brpop).keys_at(POP_FIRST).blocking(TIMEOUT_LAST),
    write("brpoplpush", 4, BLOCKING_MOVE, rpoplpush).keys_at(MOVE).blocking(TIMEOUT_LAST),
    read("lindex", 3, "readonly @list", lindex).keys_at(READ),
    write("linsert", 5, GROWS, linsert).keys_at(INSERT),
    read("llen", 2, "readonly fast @list", llen).keys_at(&[key(1, "RO")]),
    write("lmove", 5, GROWS, lmove).keys_at(MOVE),
    write("lmpop", -4, "write movablekeys @list", lmpop).keys_at(POP_ANY),
    write("lpop", -2, "write fast @list", lpop).keys_at(POP),
    read("lpos", -3, "readonly @list", lpos).keys_at(READ),
    write("lpush", -3, PUSHES, lpush).keys_at(INSERT),
    write("lpushx", -3, PUSHES, lpushx).keys_at(INSERT),
    read("lrange", 4, "readonly @list", lrange).keys_at(READ),
    write("lrem", 4, "write @list", lrem).keys_at(&[key(1, "RW delete")]).acknowledging(),
    write("lset", 4, GROWS, lset).keys_at(&[key(1, "RW update")]),
    write("ltrim", 4, "write @list", ltrim).keys_at(&[key(1, "RW delete")]),
    write("rpop", -2, "write fast @list", rpop).keys_at(POP),
    write("rpoplpush", 3, GROWS, rpoplpush).keys_at(MOVE),
    write("rpush", -3, PUSHES, rpush).keys_at(INSERT),
    write("rpushx", -3, PUSHES, rpushx).keys_at(INSERT),
];

fn list<'a>(view: View<'a>, key: &[u8]) -> Outcome<List<'a>> {
    Ok(List::of(view.collection(key, Kind::List)?))
}

/// Parses `LEFT | RIGHT`.
fn parse_end(args: &mut Args<'_>) -> Outcome<End> {
    match args.keyword().as_deref() {
        Some(b"left") => Ok(End::Left),
        Some(b"right") => Ok(End::Right),
        _ => Err(syntax_error()),
    }
}

fn push_event(end: End) -> &'static str {
    if end == End::Left { "lpush" } else { "rpush" }
}

fn pop_event(end: End) -> &'static str {
    if end == End::Left { "lpop" } else { "rpop" }
}

/// Resolves a list index argument. A negative index counts from the end. Returns `None` if the list
/// has no such item.
fn index_in(list: List<'_>, index: i64) -> Option<usize> {
    let index = if index < 0 { index + list.len() as i64 } else { index };
    usize::try_from(index).ok().filter(|index| *index < list.len())
}

/// Returns the indexes from `start` to `stop` inclusive, clamped to the list.
fn indexes_in(list: List<'_>, start: i64, stop: i64) -> Range<usize> {
    let len = list.len() as i64;
    let [start, stop] = [start, stop].map(|index| if index < 0 { index + len } else { index });
    let start = start.clamp(0, len);
    start as usize..stop.saturating_add(1).clamp(start, len) as usize
}

/// `LLEN key`
fn llen(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    reply.count(list(view.open()?, args.word()?)?.len());
    Ok(())
}

/// `LINDEX key index`. As in Redis, the index is checked only if the key exists.
fn lindex(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let list = list(view.open()?, args.word()?)?;
    let index = if list.is_empty() { None } else { index_in(list, args.integer()?) };
    reply.bulk_or_null(index.and_then(|index| list.range(index..index + 1).next()));
    Ok(())
}

/// `LRANGE key start stop`
fn lrange(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (key, start, stop, view) = (args.word()?, args.integer()?, args.integer()?, view.open()?);
    let list = list(view, key)?;
    let indexes = indexes_in(list, start, stop);
    view.spend(indexes.len())?;
    reply.array(indexes.len());
    for item in list.range(indexes) {
        reply.bulk(item);
    }
    Ok(())
}

/// A search for the items that equal `wanted`.
struct Search<'a> {
    wanted: &'a [u8],
    from: End,
    /// The number of initial matches to skip.
    skipped: usize,
    matches_max: usize,
    visited_max: usize,
}

impl<'a> Search<'a> {
    fn first(wanted: &'a [u8]) -> Search<'a> {
        Search { wanted, from: End::Left, skipped: 0, matches_max: 1, visited_max: usize::MAX }
    }

    /// Calls `on_match` with the index of each match.
    fn run(&self, view: View<'_>, list: List<'_>, mut on_match: impl FnMut(usize)) -> Outcome {
        let mut count = 0;
        list.search(view.execution, (self.from, self.visited_max), self.wanted, |index| {
            count += 1;
            if count > self.skipped {
                on_match(index);
            }
            count < self.skipped.saturating_add(self.matches_max)
        })
    }

    fn last_match(&self, view: View<'_>, list: List<'_>) -> Outcome<Option<usize>> {
        let mut last = None;
        self.run(view, list, |index| last = Some(index))?;
        Ok(last)
    }
}

/// A negative number means a search from the right.
fn direction(number: i64) -> End {
    if number < 0 { End::Right } else { End::Left }
}

fn zero_is_unlimited(limit: usize) -> usize {
    if limit == 0 { usize::MAX } else { limit }
}

/// `LPOS key element [RANK rank] [COUNT num-matches] [MAXLEN len]`
fn lpos(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    const RANK_IS_ZERO: &str = "ERR RANK can't be zero: use 1 to start from the first match, 2 from \
                                the second ... or use negative to start from the end of the list";
    let (key, mut search, mut has_count) = (args.word()?, Search::first(args.word()?), false);
    while let Some(option) = args.keyword() {
        match &option[..] {
            b"rank" => {
                let rank = signed_count(args.word()?)?;
                let skipped = rank.unsigned_abs().checked_sub(1).ok_or(error(RANK_IS_ZERO))?;
                search.skipped = skipped as usize;
                search.from = direction(rank);
            }
            b"count" => {
                let count = parse_at_least(0, args.word()?, "ERR COUNT can't be negative")?;
                search.matches_max = zero_is_unlimited(count);
                has_count = true;
            }
            b"maxlen" => {
                let len = parse_at_least(0, args.word()?, "ERR MAXLEN can't be negative")?;
                search.visited_max = zero_is_unlimited(len);
            }
            _ => return Err(syntax_error()),
        }
    }
    let view = view.open()?;
    let list = list(view, key)?;
    if has_count {
        // The reply starts with the number of matches. Search twice to avoid buffering them.
        let mut count = 0;
        search.run(view, list, |_| count += 1)?;
        reply.array(count);
        if count > 0 {
            Search { matches_max: count, ..search }.run(view, list, |index| reply.count(index))?;
        }
    } else if let Some(index) = search.last_match(view, list)? {
        reply.count(index);
    } else {
        reply.null();
    }
    Ok(())
}

/// Parses `key element [element …]` and pushes the elements. Returns the new length.
fn push(mut args: Args<'_>, db: &mut Db<'_>, end: End) -> Outcome<usize> {
    db.edit(args.word()?, Kind::List, push_event(end), |editor| {
        chunks::push(editor, end, args)?;
        Ok(List::of(editor.view()).len())
    })
}

fn push_if_exists(args: Args<'_>, db: &mut Db<'_>, end: End) -> Outcome<usize> {
    if db.exists(args.clone().word()?) { push(args, db, end) } else { Ok(0) }
}

/// `LPUSH key element [element …]`
fn lpush(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    reply.count(push(args, &mut db.open()?, End::Left)?);
    Ok(())
}

/// `RPUSH key element [element …]`
fn rpush(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    reply.count(push(args, &mut db.open()?, End::Right)?);
    Ok(())
}

/// `LPUSHX key element [element …]`
fn lpushx(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    reply.count(push_if_exists(args, &mut db.open()?, End::Left)?);
    Ok(())
}

/// `RPUSHX key element [element …]`
fn rpushx(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    reply.count(push_if_exists(args, &mut db.open()?, End::Right)?);
    Ok(())
}

/// Removes up to `count` items and writes them to the reply, as an array if a count was given.
fn pop_items(
    db: &mut Db<'_>,
    key: &[u8],
    end: End,
    count: Option<usize>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let execution = db.execution;
    db.edit(key, Kind::List, pop_event(end), |editor| {
        let list = List::of(editor.view());
        let popped = count.unwrap_or(1).min(list.len());
        execution.spend(popped)?;
        match count {
            Some(_) if list.is_empty() => reply.null_array(),
            Some(_) => reply.array(popped),
            None if list.is_empty() => reply.null(),
            None => {}
        }
        list.walk(end, popped, |item| reply.bulk(item));
        chunks::trim(editor, end, popped)
    })
}

/// Parses `key [count]`.
fn pop(mut args: Args<'_>, db: Access<Db<'_>>, end: End, reply: &mut ReplyWriter) -> Outcome {
    if args.len() > 2 {
        return Err(wrong_number_of_arguments(&args));
    }
    let (key, count) = (args.word()?, args.next().map(non_negative_count).transpose()?);
    pop_items(&mut db.open()?, key, end, count, reply)
}

/// `LPOP key [count]`
fn lpop(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    pop(args, db, End::Left, reply)
}

/// `RPOP key [count]`
fn rpop(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    pop(args, db, End::Right, reply)
}

/// `LMPOP numkeys key [key …] LEFT | RIGHT [COUNT count]`
fn lmpop(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let key_count = parse_at_least(1, args.word()?, "ERR numkeys should be greater than 0")?;
    let keys = args.take_command(key_count).ok_or_else(syntax_error)?;
    let (end, mut count) = (parse_end(&mut args)?, 1);
    if args.flag("count") {
        count = parse_at_least(1, args.word()?, "ERR count should be greater than 0")?;
    }
    args.end()?;
    pop_from_first(db.open()?, keys.words(), end, Some(count), reply)
}

/// `BLMPOP timeout numkeys key [key …] LEFT | RIGHT [COUNT count]`
fn blmpop(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    timeout_ms(args.word()?)?;
    lmpop(args, db, reply)
}

/// `BLPOP key [key …] timeout`
fn blpop(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let keys = keys_before_timeout(args)?;
    pop_from_first(db.open()?, keys, End::Left, None, reply)
}

/// `BRPOP key [key …] timeout`
fn brpop(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let keys = keys_before_timeout(args)?;
    pop_from_first(db.open()?, keys, End::Right, None, reply)
}

/// Pops from the first of these keys that exists. The reply starts with that key's name.
fn pop_from_first(
    mut db: Db<'_>,
    mut keys: Args<'_>,
    end: End,
    count: Option<usize>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let Some(key) = keys.find(|key| db.exists(key)) else {
        reply.null_array();
        return Ok(());
    };
    reply.array(2);
    reply.bulk(key);
    pop_items(&mut db, key, end, count, reply)
}

fn move_item(
    mut db: Db<'_>,
    [source, destination]: [&[u8]; 2],
    [from, to]: [End; 2],
    reply: &mut ReplyWriter,
) -> Outcome {
    let mut moved = None;
    list(db.view(), source)?.walk(from, 1, |item| moved = Some(item));
    let Some(item) = owned_items(db.view(), moved)?.pop() else {
        reply.null();
        return Ok(());
    };
    reply.bulk(&item);
    // Push before popping. Otherwise, rotating a single-item list would briefly delete the key and
    // lose its expiration time.
    db.edit(destination, Kind::List, push_event(to), |editor| chunks::push(editor, to, [item]))?;
    db.edit(source, Kind::List, pop_event(from), |editor| chunks::trim(editor, from, 1))
}

/// `LMOVE source destination LEFT | RIGHT LEFT | RIGHT`, and `BLMOVE`, which takes an additional
/// timeout.
fn lmove(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (keys, ends) = (args.words()?, [parse_end(&mut args)?, parse_end(&mut args)?]);
    args.next().map(timeout_ms).transpose()?;
    move_item(db.open()?, keys, ends, reply)
}

/// `RPOPLPUSH source destination`, and `BRPOPLPUSH`, which takes an additional timeout.
fn rpoplpush(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let keys = args.words()?;
    args.next().map(timeout_ms).transpose()?;
    move_item(db.open()?, keys, [End::Right, End::Left], reply)
}

/// `LSET key index element`. As in Redis, the index is checked only if the key exists.
fn lset(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    db.open()?.edit(args.word()?, Kind::List, "lset", |editor| {
        let list = List::of(editor.view());
        if list.is_empty() {
            return Err(error("ERR no such key"));
        }
        let index = index_in(list, args.integer()?).ok_or(error("ERR index out of range"))?;
        chunks::splice(editor, index..index + 1, args.word()?)?;
        reply.ok();
        Ok(())
    })
}

/// `LTRIM key start stop`
fn ltrim(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (key, start, stop, mut db) = (args.word()?, args.integer()?, args.integer()?, db.open()?);
    let list = list(db.view(), key)?;
    let (len, kept) = (list.len(), indexes_in(list, start, stop));
    // Redis emits this event even if no items are removed.
    if len > 0 && kept.len() == len {
        db.notify(Class::List, "ltrim", key);
    }
    db.edit(key, Kind::List, "ltrim", |editor| {
        chunks::trim(editor, End::Left, kept.start)?;
        chunks::trim(editor, End::Right, len - kept.end)?;
        reply.ok();
        Ok(())
    })
}

/// `LINSERT key BEFORE | AFTER pivot element`
fn linsert(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let key = args.word()?;
    let offset = match args.keyword().as_deref() {
        Some(b"before") => 0,
        Some(b"after") => 1,
        _ => return Err(syntax_error()),
    };
    let ([pivot, item], mut db) = (args.words()?, db.open()?);
    let list = list(db.view(), key)?;
    let Some(index) = Search::first(pivot).last_match(db.view(), list)? else {
        reply.integer(if list.is_empty() { 0 } else { -1 });
        return Ok(());
    };
    reply.count(list.len() + 1);
    let index = index + offset;
    db.edit(key, Kind::List, "linsert", |editor| chunks::splice(editor, index..index, item))
}

/// `LREM key count element`
fn lrem(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let [key, count, wanted] = args.words()?;
    let (count, mut db) = (signed_count(count)?, db.open()?);
    let matches_max = zero_is_unlimited(count.unsigned_abs() as usize);
    let execution = db.execution;
    reply.count(db.edit(key, Kind::List, "lrem", |editor| {
        chunks::remove_equal(editor, execution, (direction(count), matches_max), wanted)
    })?);
    Ok(())
}
