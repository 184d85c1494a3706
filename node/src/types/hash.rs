//! The commands on hashes. A hash is a [`Collection`] whose elements are its fields.

use std::collections::BTreeSet;
use std::ops::Range;

use super::counter::{estimate_float, float, float_sum, integer_sum};
use super::listing::Scan;
use crate::resp::Reply;
use crate::resp::number::{integer, parse_i64};
use crate::spec::{
    Access, Keys, Outcome, Since, Spec, Stop, key, read, syntax_error, write,
    wrong_number_of_arguments,
};
use crate::store::{Collection, Element, Store, View};

const TYPE: &[u8] = b"hash";
const SINCE: Since = Since(2);
const GROWS: &str = "write denyoom fast @hash";
const FAST: &str = "readonly fast @hash";
const SLOW: &str = "readonly @hash";
const READ: &[Keys] = &[key(1, "RO access")];
const ANY_ORDER: &str = "nondeterministic_output_order";

pub(super) const COMMANDS: &[Spec] = &[
    write("hdel", -3, SINCE, "write fast @hash", hdel).keys_at(&[key(1, "RW delete")]).with_list(),
    read("hexists", 3, SINCE, FAST, |argv, view| {
        Ok(Reply::Integer(field(argv, view)?.is_some().into()))
    })
    .keys_at(&[key(1, "RO")]),
    read("hget", 3, SINCE, FAST, |argv, view| {
        Ok(field(argv, view)?.map_or(Reply::Null, Reply::bulk))
    })
    .keys_at(READ),
    read("hgetall", 2, SINCE, SLOW, |argv, view| list_all(argv, view, 0..2))
        .keys_at(READ)
        .tips(ANY_ORDER)
        .long_if(is_large),
    write("hincrby", 4, SINCE, GROWS, hincrby).keys_at(&[key(1, "RW access update")]),
    write("hincrbyfloat", 4, SINCE, GROWS, hincrbyfloat)
        .keys_at(&[key(1, "RW access update")])
        .estimated_by(|argv, store, _| {
            let hash = store.peek_record(argv[1]).and_then(|record| record.collection(TYPE).ok());
            estimate_float(hash.and_then(|hash| hash.get(argv[2])).unwrap_or(b""), argv[3])
        }),
    read("hkeys", 2, SINCE, SLOW, |argv, view| list_all(argv, view, 0..1))
        .keys_at(READ)
        .tips(ANY_ORDER)
        .long_if(is_large),
    read("hlen", 2, SINCE, FAST, |argv, view| {
        Ok(Reply::Integer(find(&view.open()?, argv[1])?.map_or(0, Collection::count) as i64))
    })
    .keys_at(&[key(1, "RO")]),
    read("hmget", -3, SINCE, FAST, hmget)
        .keys_at(READ)
        .with_list()
        .returns_values(|argv| argv.len() - 2),
    write("hmset", -4, SINCE, GROWS, |argv, store| hset(argv, store).map(|_| Reply::OK))
        .keys_at(&[key(1, "RW update")])
        .with_list(),
    read("hrandfield", -2, SINCE, SLOW, hrandfield)
        .keys_at(READ)
        .tips("nondeterministic_output")
        .returns_values(|argv| {
            argv.get(2)
                .and_then(|count| parse_i64(count))
                .map_or(1, |count| count.min(-1).unsigned_abs() as usize)
        })
        .long_if(asks_for_many),
    read("hscan", -3, SINCE, SLOW, hscan).keys_at(READ).tips("nondeterministic_output").slow(),
    write("hset", -4, SINCE, GROWS, hset).keys_at(&[key(1, "RW update")]).with_list(),
    write("hsetnx", 4, SINCE, GROWS, hsetnx).keys_at(&[key(1, "RW insert")]),
    read("hstrlen", 3, SINCE, FAST, |argv, view| {
        Ok(Reply::Integer(field(argv, view)?.map_or(0, <[u8]>::len) as i64))
    })
    .keys_at(&[key(1, "RO")]),
    read("hvals", 2, SINCE, SLOW, |argv, view| list_all(argv, view, 1..2))
        .keys_at(READ)
        .tips(ANY_ORDER)
        .long_if(is_large),
];

// ---- reads ------------------------------------------------------------------------------------

fn is_large(arguments: &mut dyn Iterator<Item = &[u8]>, store: &Store) -> bool {
    const LARGE_BYTES: usize = 256 << 10;
    arguments.next().is_some_and(|key| store.key_memory_bytes(key) > LARGE_BYTES)
}

fn find<'a>(view: &View<'a>, key: &[u8]) -> Result<Option<&'a Collection>, Stop> {
    Ok(view.find(key)?.map(|record| record.collection(TYPE)).transpose()?)
}

/// Returns the value of the field that the command names after its key.
fn field<'a>(argv: &[&[u8]], view: Access<View<'a>>) -> Result<Option<&'a [u8]>, Stop> {
    Ok(find(&view.open()?, argv[1])?.and_then(|hash| hash.get(argv[2])))
}

/// Lists these `parts` of all fields. Part 0 is the name, and part 1 is the value.
fn list_all(argv: &[&[u8]], view: Access<View<'_>>, parts: Range<usize>) -> Outcome {
    let view = view.open()?;
    let fields = find(&view, argv[1])?.into_iter().flat_map(|hash| hash.iter_from(0));
    view.list(fields.flat_map(|field| parts.clone().map(move |part| field[part])), parts.len() == 2)
}

fn hmget(argv: &[&[u8]], view: Access<View<'_>>) -> Outcome {
    let view = view.open()?;
    let hash = find(&view, argv[1])?;
    let values: Vec<_> = argv[2..].iter().map(|name| hash?.get(name)).collect();
    view.check_reply_bytes(values.iter().flatten().map(|value| value.len()).sum())?;
    let replies = values.into_iter().map(|value| value.map_or(Reply::Null, Reply::bulk));
    Ok(Reply::Array(replies.collect()))
}

/// As in Redis, the options are checked only if the key exists.
fn hscan(argv: &[&[u8]], view: Access<View<'_>>) -> Outcome {
    /// Redis returns a hash with up to this many fields in one call, and programs rely on that.
    const SMALL: usize = 128;
    let cursor = Scan::cursor(argv[2])?;
    let Some(hash) = find(&view.open()?, argv[1])? else {
        return Ok(Reply::Array(vec![Reply::bulk("0"), Reply::Array(Vec::new())]));
    };
    let scan = Scan::parse(&argv[3..], false)?;
    let count = if hash.count() <= SMALL { SMALL } else { scan.count };
    let (cursor, fields) = hash.scan(cursor, count);
    Ok(scan.reply(cursor, fields)?)
}

/// Maximum number of fields in the reply to `HRANDFIELD`. With a negative count, a short command
/// could otherwise fill the memory.
const RANDOM_FIELDS_MAX: u64 = 100_000;

fn asks_for_many(arguments: &mut dyn Iterator<Item = &[u8]>, _store: &Store) -> bool {
    arguments.nth(1).and_then(parse_i64).is_some_and(|count| count.unsigned_abs() > 1_000)
}

/// `HRANDFIELD key [count [WITHVALUES]]`. With a negative count, a field can occur several times.
fn hrandfield(argv: &[&[u8]], view: Access<View<'_>>) -> Outcome {
    let count = argv.get(2).map(|text| integer(text)).transpose()?;
    if count == Some(i64::MIN) {
        let max = i64::MAX;
        let text = format!("ERR value is out of range, value must between -{max} and {max}");
        return Err(Reply::error(text).into());
    }
    let with_values = match argv.get(3..) {
        None | Some([]) => false,
        Some([option]) if option.eq_ignore_ascii_case(b"withvalues") => true,
        Some(_) => return Err(syntax_error().into()),
    };
    if with_values && count.is_some_and(|count| count.abs() > i64::MAX / 2) {
        return Err(Reply::error("ERR value is out of range").into());
    }
    let mut view = view.open()?;
    let chosen = match find(&view, argv[1])? {
        Some(hash) => choose(hash, count.unwrap_or(1), &mut view)?,
        None => Vec::new(),
    };
    if count.is_none() {
        return Ok(chosen.first().map_or(Reply::Null, |[name, _]| Reply::bulk(name)));
    }
    if !with_values {
        return view.list(chosen.into_iter().map(|[name, _]| name), false);
    }
    view.check_reply_bytes(chosen.iter().flatten().map(|string| string.len()).sum())?;
    Ok(Reply::Pairs(Reply::bulks(chosen.into_iter().flatten())))
}

/// Chooses fields for `HRANDFIELD`. Each field has the same chance.
fn choose<'a>(
    hash: &'a Collection,
    count: i64,
    view: &mut View<'_>,
) -> Result<Vec<Element<'a>>, Reply> {
    let all = hash.count();
    let wanted =
        if count < 0 { count.unsigned_abs() } else { count.unsigned_abs().min(all as u64) };
    if wanted > RANDOM_FIELDS_MAX {
        return Err(Reply::error(format!(
            "ERR the reply would have more than {RANDOM_FIELDS_MAX} fields: ask for fewer"
        )));
    }
    let ranks: Vec<usize> = if count < 0 {
        (0..wanted).map(|_| view.random_below(all)).collect()
    } else {
        // Floyd's algorithm needs one random number for each chosen rank.
        let mut ranks = BTreeSet::new();
        for last in all - wanted as usize..all {
            if !ranks.insert(view.random_below(last + 1)) {
                ranks.insert(last);
            }
        }
        ranks.into_iter().collect()
    };
    Ok(ranks.into_iter().filter_map(|rank| hash.iter_from(rank).next()).collect())
}

// ---- writes -----------------------------------------------------------------------------------

fn hset(argv: &[&[u8]], store: Access<&mut Store>) -> Outcome {
    let (fields, []) = argv[2..].as_chunks() else {
        return Err(wrong_number_of_arguments(argv[0]).into());
    };
    Ok(Reply::Integer(store.open()?.put_elements(argv[1], TYPE, fields)? as i64))
}

fn hdel(argv: &[&[u8]], store: Access<&mut Store>) -> Outcome {
    Ok(Reply::Integer(store.open()?.remove_elements(argv[1], TYPE, &argv[2..])? as i64))
}

/// Returns the value of the field that the command names after its key.
fn old_value<'a>(store: &'a mut Store, argv: &[&[u8]]) -> Result<Option<&'a [u8]>, Stop> {
    Ok(store.collection(argv[1], TYPE)?.and_then(|hash| hash.get(argv[2])))
}

fn hsetnx(argv: &[&[u8]], store: Access<&mut Store>) -> Outcome {
    let store = store.open()?;
    let is_new = old_value(store, argv)?.is_none();
    if is_new {
        store.put_elements(argv[1], TYPE, &[[argv[2], argv[3]]])?;
    }
    Ok(Reply::Integer(is_new.into()))
}

fn hincrby(argv: &[&[u8]], store: Access<&mut Store>) -> Outcome {
    let (by, store) = (integer(argv[3])?, store.open()?);
    let old = parse_i64(old_value(store, argv)?.unwrap_or(b"0"));
    let sum = integer_sum(old.ok_or(Reply::error("ERR hash value is not an integer"))?, by)?;
    store.put_elements(argv[1], TYPE, &[[argv[2], sum.to_string().as_bytes()]])?;
    Ok(Reply::Integer(sum))
}

fn hincrbyfloat(argv: &[&[u8]], store: Access<&mut Store>) -> Outcome {
    let by = float(argv[3])?;
    // Only an infinite number cannot be added to zero.
    if by.plus(float(b"0")?).is_none() {
        return Err(Reply::error("ERR value is NaN or Infinity").into());
    }
    let store = store.open()?;
    let old = float(old_value(store, argv)?.unwrap_or(b"0"));
    let sum = float_sum(old.map_err(|_| Reply::error("ERR hash value is not a float"))?, by)?;
    store.put_elements(argv[1], TYPE, &[[argv[2], sum.as_bytes()]])?;
    Ok(Reply::bulk(sum))
}
