//! Generic commands that operate on keys of any type or on whole databases.

use super::listing::{Scan, begin_scan_reply, matches};
use super::prelude::*;
use super::set::is_intset;
use crate::keyspace::{DATABASES, Form, Value};
use crate::spec::{container, database, help};

const SUM_OF_SHARDS: &str = "request_policy:multi_shard response_policy:agg_sum";
const ON_ALL_SHARDS: &str = "request_policy:all_shards response_policy:all_succeeded";
const SAME_OBJECTS: &str = "ERR source and destination objects are the same";

pub(super) const COMMANDS: &[Spec] = &[
    write("copy", -3, "write denyoom @keyspace", copy)
        .keys_at(&[key(1, "RO access"), key(2, "OW update")]),
    read("dbsize", 1, "readonly fast @keyspace", dbsize)
        .tips("request_policy:all_shards response_policy:agg_sum"),
    write("del", -2, "write @keyspace", del)
        .keys_at(&[keys(1, -1, 1, "RM delete")])
        .tips(SUM_OF_SHARDS),
    read("exists", -2, "readonly fast @keyspace", exists)
        .keys_at(&[keys(1, -1, 1, "RO")])
        .tips(SUM_OF_SHARDS),
    write("flushall", -1, "write @keyspace @dangerous", flushall).tips(ON_ALL_SHARDS),
    write("flushdb", -1, "write @keyspace @dangerous", flushdb).tips(ON_ALL_SHARDS),
    read("keys", 2, "readonly @keyspace @dangerous", matching_keys)
        .tips("request_policy:all_shards nondeterministic_output_order"),
    write("move", 3, "write fast @keyspace", move_key).keys_at(&[key(1, "RW access update")]),
    container("object", OBJECT),
    read("randomkey", 1, "readonly @keyspace", randomkey)
        .tips("request_policy:all_shards response_policy:special nondeterministic_output"),
    write("rename", 3, "write @keyspace", rename)
        .keys_at(&[key(1, "RW access delete"), key(2, "OW update")]),
    write("renamenx", 3, "write fast @keyspace", renamenx)
        .keys_at(&[key(1, "RW access delete"), key(2, "OW insert")]),
    read("scan", -2, "readonly @keyspace", scan)
        .tips("nondeterministic_output request_policy:special response_policy:special"),
    write("swapdb", 3, "write fast @keyspace @dangerous", swapdb),
    read("touch", -2, "readonly fast @keyspace", exists)
        .keys_at(&[keys(1, -1, 1, "RO")])
        .tips(SUM_OF_SHARDS),
    read("type", 2, "readonly fast @keyspace", type_of).keys_at(&[key(1, "RO")]),
    write("unlink", -2, "write fast @keyspace", del)
        .keys_at(&[keys(1, -1, 1, "RM delete")])
        .tips(SUM_OF_SHARDS),
];

const OBJECT: &[Spec] = &[
    read("object|encoding", 3, "readonly @keyspace", encoding)
        .keys_at(&[key(2, "RO")])
        .tips("nondeterministic_output"),
    read("object|freq", 3, "readonly unsupported @keyspace", last_access)
        .keys_at(&[key(2, "RO")])
        .tips("nondeterministic_output"),
    read("object|idletime", 3, "readonly unsupported @keyspace", last_access)
        .keys_at(&[key(2, "RO")])
        .tips("nondeterministic_output"),
    read("object|refcount", 3, "readonly @keyspace", refcount)
        .keys_at(&[key(2, "RO")])
        .tips("nondeterministic_output"),
    help("object|help", "loading stale @keyspace"),
];

/// `TYPE key`
fn type_of(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    reply.status(view.open()?.find(args.word()?)?.map_or("none", Record::type_name));
    Ok(())
}

/// `OBJECT REFCOUNT key`. Always 1 for an existing key, because keys never share values.
fn refcount(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    match view.open()?.find(args.word()?)? {
        Some(_) => reply.integer(1),
        None => reply.null(),
    }
    Ok(())
}

/// `OBJECT FREQ key` and `OBJECT IDLETIME key`. Unsupported: reads are not replicated, so no node
/// sees all accesses to a key.
fn last_access(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    if view.open()?.find(args.word()?)?.is_some() {
        return Err(error("ERR accesses to keys are not tracked, because keys are never evicted"));
    }
    reply.null();
    Ok(())
}

/// `OBJECT ENCODING key`. Reports the closest Redis encoding.
fn encoding(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    // Strings up to this length have the `embstr` encoding, as in Redis.
    const EMBEDDED_BYTES_MAX: usize = 44;
    /// The budget steps charged for the worst case: reading all members of a small set to check
    /// whether it is an `intset`.
    const STEPS: usize = 512;
    let view = view.open()?;
    view.spend(STEPS)?;
    let encoding = view.find(args.word()?)?.map(|record| match record.value() {
        Value::String(Parts { form, value, .. }) => match form {
            Form::Raw => "raw",
            Form::Natural if parse_i64(value).is_some() => "int",
            _ if value.len() <= EMBEDDED_BYTES_MAX => "embstr",
            _ => "raw",
        },
        Value::Collection(collection) => match collection.kind() {
            Kind::Stream => "stream",
            Kind::Hash if collection.is_packed() && collection.has_deadlines() => "listpackex",
            Kind::Set if is_intset(collection) => "intset",
            _ if collection.is_packed() => "listpack",
            Kind::Hash | Kind::Set => "hashtable",
            Kind::SortedSet => "skiplist",
            Kind::List => "quicklist",
        },
    });
    reply.bulk_or_null(encoding.map(str::as_bytes));
    Ok(())
}

/// `DBSIZE`
fn dbsize(_: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    reply.count(view.open()?.count(None)?);
    Ok(())
}

/// `RANDOMKEY`
fn randomkey(_: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    reply.bulk_or_null(view.open()?.random_key()?);
    Ok(())
}

/// `EXISTS key [key …]` and `TOUCH`.
fn exists(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (view, mut count) = (view.open()?, 0);
    for key in args {
        count += usize::from(view.find(key)?.is_some());
    }
    reply.count(count);
    Ok(())
}

/// `DEL key [key …]` and `UNLINK`.
fn del(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let mut db = db.open()?;
    reply.count(count_changes(args, |key| db.delete(key))?);
    Ok(())
}

/// Parses `[ASYNC | SYNC]`. The mode has no effect, because memory is always freed on a background
/// thread.
fn flush_mode(mut args: Args<'_>) -> Outcome {
    if !args.flag("async") {
        args.flag("sync");
    }
    Ok(args.end()?)
}

/// `FLUSHDB [ASYNC | SYNC]`
fn flushdb(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    flush_mode(args)?;
    let mut db = db.open()?;
    db.clear(db.number());
    db.execution.log().note_flush(db.number());
    reply.ok();
    Ok(())
}

/// `FLUSHALL [ASYNC | SYNC]`
fn flushall(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    flush_mode(args)?;
    let mut db = db.open()?;
    for number in 0..DATABASES {
        db.clear(number);
        db.execution.log().note_flush(number);
    }
    reply.ok();
    Ok(())
}

/// `SWAPDB index1 index2`
fn swapdb(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let [first, second] = args.words()?;
    for (which, index) in [("first", first), ("second", second)] {
        if parse_i64(index).is_none_or(|index| i32::try_from(index).is_err()) {
            return Err(error(format!("ERR invalid {which} DB index")));
        }
    }
    let (first, second) = (database(first)?, database(second)?);
    db.open()?.swap(first, second);
    reply.ok();
    Ok(())
}

/// Renames a key. Returns false if `to` exists and must not be replaced.
fn rename_key(mut args: Args<'_>, db: Access<Db<'_>>, replaces: bool) -> Outcome<bool> {
    let ([from, to], mut db) = (args.words()?, db.open()?);
    db.find(from).ok_or(error("ERR no such key"))?;
    if !replaces && db.exists(to) {
        return Ok(false);
    }
    if from != to {
        db.rename(from, (db.number(), to))?;
        db.notify(Class::Generic, "rename_from", from);
        db.notify(Class::Generic, "rename_to", to);
    }
    Ok(true)
}

/// `RENAME key newkey`
fn rename(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    rename_key(args, db, true)?;
    reply.ok();
    Ok(())
}

/// `RENAMENX key newkey`
fn renamenx(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    reply.integer(rename_key(args, db, false)?.into());
    Ok(())
}

/// Copies a key from the selected database to the key `to` in the database `target`. Returns false
/// if `from` does not exist, or if `to` exists and must not be replaced.
fn copy_key(
    db: &mut Db<'_>,
    from: &[u8],
    (target, to): (u8, &[u8]),
    replaces: bool,
) -> Outcome<bool> {
    let selected = db.number();
    if (selected, from) == (target, to) {
        return Err(error(SAME_OBJECTS));
    }
    let Some(source) = db.find(from).cloned() else { return Ok(false) };
    db.select(target);
    let copies = replaces || !db.exists(to);
    if copies {
        db.put_copy(to, &source)?;
    }
    db.select(selected);
    Ok(copies)
}

/// `COPY source destination [DB index] [REPLACE]`
fn copy(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let [from, to] = args.words()?;
    let (mut replaces, mut target) = (false, None);
    while let Some(option) = args.keyword() {
        match &option[..] {
            b"replace" => replaces = true,
            b"db" => target = Some(database(args.word()?)?),
            _ => return Err(syntax_error()),
        }
    }
    if target.is_none() && from == to {
        return Err(error(SAME_OBJECTS));
    }
    let mut db = db.open()?;
    let target = target.unwrap_or(db.number());
    let is_copied = copy_key(&mut db, from, (target, to), replaces)?;
    if is_copied {
        db.store.notify(target, Class::Generic, "copy_to", to);
    }
    reply.integer(is_copied.into());
    Ok(())
}

/// `MOVE key index`
fn move_key(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (key, target, mut db) = (args.word()?, database(args.word()?)?, db.open()?);
    let selected = db.number();
    if selected == target {
        return Err(error(SAME_OBJECTS));
    }
    let exists = db.exists(key);
    db.select(target);
    let is_moved = exists && !db.exists(key);
    db.select(selected);
    if is_moved {
        db.rename(key, (target, key))?;
        db.notify(Class::Generic, "move_from", key);
        db.store.notify(target, Class::Generic, "move_to", key);
    }
    reply.integer(is_moved.into());
    Ok(())
}

/// `KEYS pattern`
fn matching_keys(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (pattern, view) = (args.word()?, view.open()?);
    let (start, mut count) = (reply.len_bytes(), 0);
    for key in view.keys(None)? {
        if matches(view, pattern, key)? {
            reply.bulk(key);
            count += 1;
        }
    }
    reply.insert_array(start, count);
    Ok(())
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`
fn scan(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (cursor, scan, view) =
        (Scan::cursor(args.word()?)?, Scan::parse(args, None)?, view.open()?);
    let (cursor, records) = view.scan(cursor, scan.count)?;
    let mut matching = Vec::new();
    for record in records {
        let has_type = |name: &[u8]| name.eq_ignore_ascii_case(record.type_name().as_bytes());
        if matches(view, scan.pattern, record.key())? && scan.type_name.is_none_or(has_type) {
            view.budget().push(&mut matching, record.key())?;
        }
    }
    begin_scan_reply(reply, cursor, matching.len());
    for key in matching {
        reply.bulk(key);
    }
    Ok(())
}
