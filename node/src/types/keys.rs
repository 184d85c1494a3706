//! The commands that work on keys with values of any type.

use super::listing::Scan;
use crate::resp::Reply;
use crate::resp::number::parse_i64;
use crate::spec::{
    Access, Outcome, Since, Spec, check_database, container, help, key, keys, keyword, read, shown,
    syntax_error, write,
};
use crate::store::{Form, Parts, Record, Store, Value, View, glob};

const SUM_OF_SHARDS: &str = "request_policy:multi_shard response_policy:agg_sum";

pub(super) const COMMANDS: &[Spec] = &[
    write("copy", -3, Since(1), "write denyoom @keyspace", copy)
        .keys_at(&[key(1, "RO access"), key(2, "OW update")]),
    read("dbsize", 1, Since(1), "readonly fast @keyspace", dbsize)
        .tips("request_policy:all_shards response_policy:agg_sum"),
    write("del", -2, Since(1), "write @keyspace", del)
        .keys_at(&[keys(1, -1, 1, "RM delete")])
        .tips(SUM_OF_SHARDS),
    read("exists", -2, Since(1), "readonly fast @keyspace", exists)
        .keys_at(&[keys(1, -1, 1, "RO")])
        .tips(SUM_OF_SHARDS),
    write("flushall", -1, Since(1), "write @keyspace @dangerous", flush)
        .tips("request_policy:all_shards response_policy:all_succeeded"),
    write("flushdb", -1, Since(1), "write @keyspace @dangerous", flush)
        .tips("request_policy:all_shards response_policy:all_succeeded"),
    read("keys", 2, Since(1), "readonly @keyspace @dangerous", matching_keys)
        .tips("request_policy:all_shards nondeterministic_output_order")
        .slow()
        .long_if(|_, _| true),
    container("object", OBJECT),
    read("randomkey", 1, Since(1), "readonly @keyspace", |_, view| {
        Ok(view.open()?.random_key()?.map_or(Reply::Null, Reply::bulk))
    })
    .tips("request_policy:all_shards nondeterministic_output")
    .long_if(|_, store| may_have_many_expired_keys(store)),
    write("rename", 3, Since(1), "write @keyspace", |argv, store| rename(argv, store, false))
        .keys_at(&[key(1, "RW access delete"), key(2, "OW update")]),
    write("renamenx", 3, Since(1), "write fast @keyspace", |argv, store| rename(argv, store, true))
        .keys_at(&[key(1, "RW access delete"), key(2, "OW insert")]),
    read("scan", -2, Since(1), "readonly @keyspace", scan)
        .tips("nondeterministic_output request_policy:special")
        .slow(),
    read("touch", -2, Since(1), "readonly fast @keyspace", exists)
        .keys_at(&[keys(1, -1, 1, "RO")])
        .tips(SUM_OF_SHARDS),
    read("type", 2, Since(1), "readonly fast @keyspace", |argv, view| {
        let name = view.open()?.find(argv[1])?.map_or(&b"none"[..], type_of);
        Ok(Reply::Simple(shown(name).into()))
    })
    .keys_at(&[key(1, "RO")]),
    write("unlink", -2, Since(1), "write fast @keyspace", del)
        .keys_at(&[keys(1, -1, 1, "RM delete")])
        .tips(SUM_OF_SHARDS),
];

const OBJECT: &[Spec] = &[
    read("object|encoding", 3, Since(1), "readonly @keyspace", encoding)
        .keys_at(&[key(2, "RO")])
        .tips("nondeterministic_output"),
    help("object|help", "loading stale @keyspace"),
];

fn type_of(record: &Record) -> &[u8] {
    match record.value() {
        Value::String(_) => b"string",
        Value::Collection(collection) => collection.type_name(),
    }
}

fn encoding(argv: &[&[u8]], view: Access<View<'_>>) -> Outcome {
    // A text of up to this length has the encoding `embstr`, as in Redis.
    const EMBEDDED_BYTES_MAX: usize = 44;
    let Some(record) = view.open()?.find(argv[2])? else { return Ok(Reply::Null) };
    let Ok(Parts { form, value, .. }) = record.string() else {
        return Ok(Reply::bulk("hashtable"));
    };
    Ok(Reply::bulk(match form {
        Form::Raw => "raw",
        Form::Natural if parse_i64(value).is_some() => "int",
        _ if value.len() <= EMBEDDED_BYTES_MAX => "embstr",
        _ => "raw",
    }))
}

fn dbsize(_argv: &[&[u8]], view: Access<View<'_>>) -> Outcome {
    Ok(Reply::Integer(view.open()?.count(None)? as i64))
}

fn exists(argv: &[&[u8]], view: Access<View<'_>>) -> Outcome {
    let view = view.open()?;
    let mut count = 0;
    for key in &argv[1..] {
        count += i64::from(view.find(key)?.is_some());
    }
    Ok(Reply::Integer(count))
}

/// `RANDOMKEY` may have to visit all expired keys that are still in memory.
fn may_have_many_expired_keys(store: &Store) -> bool {
    const MANY: usize = 4 * 1024;
    store.len() > MANY && store.next_deadline_ms().is_some_and(|first| first <= store.time_ms())
}

fn del(argv: &[&[u8]], store: Access<&mut Store>) -> Outcome {
    let store = store.open()?;
    Ok(Reply::Integer(argv[1..].iter().map(|key| i64::from(store.delete(key))).sum()))
}

/// `ASYNC` and `SYNC` make no difference: another thread frees the memory.
fn flush(argv: &[&[u8]], store: Access<&mut Store>) -> Outcome {
    match argv[1..] {
        [] => {}
        [mode] if mode.eq_ignore_ascii_case(b"async") || mode.eq_ignore_ascii_case(b"sync") => {}
        _ => return Err(syntax_error().into()),
    }
    store.open()?.clear();
    Ok(Reply::OK)
}

fn rename(argv: &[&[u8]], store: Access<&mut Store>, only_if_absent: bool) -> Outcome {
    let (store, from, to) = (store.open()?, argv[1], argv[2]);
    if !store.exists(from) {
        return Err(Reply::error("ERR no such key").into());
    }
    if only_if_absent && store.exists(to) {
        return Ok(Reply::Integer(0));
    }
    if from != to {
        store.copy(from, to);
        store.delete(from);
    }
    Ok(if only_if_absent { Reply::Integer(1) } else { Reply::OK })
}

fn copy(argv: &[&[u8]], store: Access<&mut Store>) -> Outcome {
    let mut replace = false;
    let mut options = argv[3..].iter();
    while let Some(option) = options.next() {
        match &keyword(option)[..] {
            b"replace" => replace = true,
            b"db" => check_database(options.next().ok_or_else(syntax_error)?)?,
            _ => return Err(syntax_error().into()),
        }
    }
    if argv[1] == argv[2] {
        return Err(Reply::error("ERR source and destination objects are the same").into());
    }
    let (store, from, to) = (store.open()?, argv[1], argv[2]);
    let copies = store.exists(from) && (replace || !store.exists(to));
    if copies {
        store.copy(from, to);
    }
    Ok(Reply::Integer(copies.into()))
}

fn matching_keys(argv: &[&[u8]], view: Access<View<'_>>) -> Outcome {
    /// The search may compare bytes this often, and `BYTE_STEPS` times more for each byte of a key.
    /// Only a harmful pattern needs more.
    const STEPS: usize = 1 << 22;
    const BYTE_STEPS: usize = 32;
    let (mut steps, mut error) = (STEPS, None);
    let view = view.open()?;
    let wanted = view.keys(None)?.map_while(|key| {
        steps += BYTE_STEPS * (1 + key.len());
        let wanted = glob::matches(argv[1], key, &mut steps);
        wanted.map(|is_wanted| is_wanted.then_some(key)).map_err(|reply| error = Some(reply)).ok()
    });
    let reply = view.list(wanted.flatten(), false)?;
    Ok(error.unwrap_or(reply))
}

fn scan(argv: &[&[u8]], view: Access<View<'_>>) -> Outcome {
    let (cursor, scan) = (Scan::cursor(argv[1])?, Scan::parse(&argv[2..], true)?);
    let (cursor, mut records) = view.open()?.scan(cursor, scan.count)?;
    if let Some(wanted) = scan.type_name {
        records.retain(|record| wanted.eq_ignore_ascii_case(type_of(record)));
    }
    Ok(scan.reply(cursor, records.into_iter().map(|record| [record.key()]))?)
}
