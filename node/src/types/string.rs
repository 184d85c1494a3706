//! The commands on strings. `counter.rs` has those that treat a string as a number.

use super::expiry::{Deadline, TimeForm};
use super::listing::check_reply_bytes;
use crate::resp::Reply;
use crate::resp::number::{integer, parse_u64};
use crate::spec::{
    Access, Estimate, Keys, Outcome, Since, Spec, key, keys, read, syntax_error, write,
    wrong_number_of_arguments,
};
use crate::store::{
    ExpiresAt, Form, Parts, Record, STRING_BYTES_MAX, Store, View, WrongType, natural,
};

pub(super) const COMMANDS: &[Spec] = &[
    write("append", 3, Since(1), "write denyoom fast @string", append)
        .keys_at(&[key(1, "RW insert")])
        .estimated_by(|argv, store, ahead| {
            extended_to(store.value_len(argv[1]).max(ahead) + argv[2].len())
        }),
    write("delex", -2, Since(1), "write fast @string", delex)
        .keys_at(&[key(1, "RW access delete")]),
    write("delifeq", 3, Since(1), "write fast @string", delifeq)
        .keys_at(&[key(1, "RW access delete")]),
    read("get", 2, Since(1), "readonly fast @string", get)
        .keys_at(&[key(1, "RO access")])
        .long_if(first_value_is_long),
    write("getdel", 2, Since(1), "write fast @string", getdel)
        .keys_at(&[key(1, "RW access delete")])
        .returns_value_if(|_| true),
    write("getex", -2, Since(1), "write fast @string", getex)
        .keys_at(&[Keys {
            notes: "RW and UPDATE because it changes the TTL",
            ..key(1, "RW access update")
        }])
        .returns_value_if(|_| true),
    read("getrange", 4, Since(1), "readonly @string", getrange)
        .keys_at(&[key(1, "RO access")])
        .long_if(first_value_is_long),
    write("getset", 3, Since(1), "write denyoom fast @string", getset)
        .keys_at(&[key(1, "RW access update")])
        .returns_value_if(|_| true),
    read("mget", -2, Since(1), "readonly fast @string", mget)
        .keys_at(&[keys(1, -1, 1, "RO access")])
        .tips("request_policy:multi_shard")
        .long_if(|keys, store| keys.map(|key| store.value_len(key)).sum::<usize>() > LONG_BYTES),
    write("mset", -3, Since(1), "write denyoom @string", mset)
        .keys_at(&[keys(1, -1, 2, "OW update")])
        .tips("request_policy:multi_shard response_policy:all_succeeded"),
    write("msetnx", -3, Since(1), "write denyoom @string", msetnx)
        .keys_at(&[keys(1, -1, 2, "OW insert")])
        .tips("request_policy:multi_shard response_policy:agg_min"),
    write("psetex", 4, Since(1), "write denyoom @string", |argv, store| {
        setex(argv, store, TimeForm::MS)
    })
    .keys_at(&[key(1, "OW update")]),
    write("set", -3, Since(1), "write denyoom @string", set)
        .keys_at(&[Keys {
            notes: "RW and ACCESS due to the optional `GET` argument",
            access_of: Some(|argv| {
                let reads = has_option(argv, &[b"get", b"ifeq", b"ifne"]);
                if reads { "RW access update" } else { "OW update" }
            }),
            ..key(1, "RW access update variable_flags")
        }])
        .returns_value_if(|argv| has_option(argv, &[b"get"])),
    write("setex", 4, Since(1), "write denyoom @string", |argv, store| {
        setex(argv, store, TimeForm::SECONDS)
    })
    .keys_at(&[key(1, "OW update")]),
    write("setnx", 3, Since(1), "write denyoom fast @string", msetnx)
        .keys_at(&[key(1, "OW insert")]),
    write("setrange", 4, Since(1), "write denyoom @string", setrange)
        .keys_at(&[key(1, "RW update")])
        .estimated_by(|argv, store, ahead| {
            let offset = parse_u64(argv[2]).unwrap_or(0).min(STRING_BYTES_MAX as u64) as usize;
            extended_to(store.value_len(argv[1]).max(ahead).max(offset + argv[3].len()))
        }),
    read("strlen", 2, Since(1), "readonly fast @string", strlen).keys_at(&[key(1, "RO")]),
    read("substr", 4, Since(1), "readonly @string", getrange)
        .keys_at(&[key(1, "RO access")])
        .long_if(first_value_is_long),
];

// ---- reads ------------------------------------------------------------------------------------

/// Another thread serves a read whose values have more bytes than this in total.
const LONG_BYTES: usize = 2 << 20;

fn first_value_is_long(arguments: &mut dyn Iterator<Item = &[u8]>, store: &Store) -> bool {
    arguments.next().is_some_and(|key| store.value_len(key) > LONG_BYTES)
}

fn value_or_null(record: Option<Parts<'_>>) -> Reply {
    record.map_or(Reply::Null, |record| Reply::bulk(record.value))
}

pub(super) fn string_or_empty(record: Option<&Record>) -> Result<&[u8], WrongType> {
    record.map_or(Ok(b""), |record| Ok(record.string()?.value))
}

fn get(argv: &[&[u8]], view: Access<View<'_>>) -> Outcome {
    Ok(value_or_null(view.open()?.find(argv[1])?.map(Record::string).transpose()?))
}

/// A key of another type counts as missing.
fn mget(argv: &[&[u8]], view: Access<View<'_>>) -> Outcome {
    let view = view.open()?;
    let (mut values, mut bytes) = (Vec::new(), 0);
    for key in &argv[1..] {
        let string = view.find(key)?.and_then(|record| record.string().ok());
        bytes += string.map_or(0, |string| string.value.len());
        values.push(string);
    }
    check_reply_bytes(bytes)?;
    Ok(Reply::Array(values.into_iter().map(value_or_null).collect()))
}

fn strlen(argv: &[&[u8]], view: Access<View<'_>>) -> Outcome {
    Ok(Reply::Integer(string_or_empty(view.open()?.find(argv[1])?)?.len() as i64))
}

fn getrange(argv: &[&[u8]], view: Access<View<'_>>) -> Outcome {
    let (start, end) = (integer(argv[2])?, integer(argv[3])?);
    Ok(Reply::bulk(range(string_or_empty(view.open()?.find(argv[1])?)?, start, end)))
}

/// Returns the bytes of `value` from `start` up to and including `end`. Negative positions count
/// from the end of `value`.
fn range(value: &[u8], start: i64, end: i64) -> &[u8] {
    let length = value.len() as i64;
    if length == 0 || (start < 0 && end < 0 && start > end) {
        return b"";
    }
    let place = |index: i64| if index < 0 { (length + index).max(0) } else { index };
    let (start, end) = (place(start), place(end).min(length - 1));
    if start > end { b"" } else { &value[start as usize..=end as usize] }
}

// ---- SET and its relatives --------------------------------------------------------------------

#[derive(Clone, Copy, PartialEq)]
enum Condition<'a> {
    Always,
    IfAbsent,
    IfPresent,
    /// The key exists and has this value.
    IfEqual(&'a [u8]),
    /// The key does not exist, or has another value.
    IfDifferent(&'a [u8]),
}

impl Condition<'_> {
    /// `record` is `None` if the key does not exist. Only a comparison needs a string.
    fn holds(self, record: Option<&Record>) -> Result<bool, WrongType> {
        let value = || record.map(|record| Ok(record.string()?.value)).transpose();
        Ok(match self {
            Condition::Always => true,
            Condition::IfAbsent => record.is_none(),
            Condition::IfPresent => record.is_some(),
            Condition::IfEqual(wanted) => value()? == Some(wanted),
            Condition::IfDifferent(unwanted) => value()? != Some(unwanted),
        })
    }
}

/// How a write changes the deadline of its key (the time when the key expires).
#[derive(Clone, Copy)]
enum Expiry<'a> {
    Never,
    /// The deadline stays the same (option `KEEPTTL`).
    Keep,
    Set(Deadline<'a>),
}

impl Expiry<'_> {
    /// Returns the new deadline of the key. `None` if the key keeps its deadline.
    fn expires(self, store: &Store) -> Result<Option<ExpiresAt>, Reply> {
        match self {
            Expiry::Set(deadline) => deadline.expires(store).map(Some),
            Expiry::Never => Ok(Some(ExpiresAt::NEVER)),
            Expiry::Keep => Ok(None),
        }
    }
}

/// The options of `SET` or `GETEX`.
struct Options<'a> {
    condition: Condition<'a>,
    get: bool,
    expiry: Result<Expiry<'a>, Reply>,
}

impl<'a> Options<'a> {
    /// Parses the options of `SET` or `GETEX`. Without an option for the expiry, the result has the
    /// expiry `default`. With the option `keyword` (`KEEPTTL` or `PERSIST`), it has the expiry
    /// `other`.
    fn parse(
        options: &[&'a [u8]],
        command: &'a [u8],
        default: Expiry<'a>,
        (keyword, other): (&[u8], Expiry<'a>),
    ) -> Result<Options<'a>, Reply> {
        let (condition, expiry) = (Condition::Always, Ok(default));
        let mut parsed = Options { condition, get: false, expiry };
        let mut has_keyword = false;
        let mut deadline: Option<(TimeForm, &[u8])> = None;
        let mut options = options.iter();
        while let Some(option) = options.next() {
            if option.eq_ignore_ascii_case(b"nx")
                && matches!(parsed.condition, Condition::Always | Condition::IfAbsent)
            {
                parsed.condition = Condition::IfAbsent;
            } else if option.eq_ignore_ascii_case(b"xx")
                && matches!(parsed.condition, Condition::Always | Condition::IfPresent)
            {
                parsed.condition = Condition::IfPresent;
            } else if let Some(compare) = comparison(option)
                && parsed.condition == Condition::Always
                && let Some(value) = options.next()
            {
                parsed.condition = compare(value);
            } else if option.eq_ignore_ascii_case(b"get") {
                parsed.get = true;
            } else if option.eq_ignore_ascii_case(keyword) && deadline.is_none() {
                has_keyword = true;
                parsed.expiry = Ok(other);
            } else if let Some(form) = time_form(option)
                && !has_keyword
                && deadline.is_none_or(|(earlier, _)| earlier == form)
                && let Some(text) = options.next()
            {
                deadline = Some((form, text));
            } else {
                return Err(syntax_error());
            }
        }
        if let Some((form, text)) = deadline {
            parsed.expiry = Deadline::parse(form, text, command).map(Expiry::Set);
        }
        Ok(parsed)
    }
}

/// Returns the condition for the option `IFEQ` (Valkey 8.1, Redis 8.4) or `IFNE` (Redis 8.4). Its
/// argument is the value that follows the option.
fn comparison<'a>(option: &[u8]) -> Option<fn(&'a [u8]) -> Condition<'a>> {
    if option.eq_ignore_ascii_case(b"ifeq") {
        Some(Condition::IfEqual)
    } else if option.eq_ignore_ascii_case(b"ifne") {
        Some(Condition::IfDifferent)
    } else {
        None
    }
}

/// Returns the time format of an option such as `EX` or `PXAT`, or `None` for other options.
fn time_form(option: &[u8]) -> Option<TimeForm> {
    let forms: [(&[u8], TimeForm); 4] = [
        (b"ex", TimeForm::SECONDS),
        (b"px", TimeForm::MS),
        (b"exat", TimeForm::UNIX_SECONDS),
        (b"pxat", TimeForm::UNIX_MS),
    ];
    forms.into_iter().find(|(name, _)| option.eq_ignore_ascii_case(name)).map(|(_, form)| form)
}

/// Whether a call of `SET` may have one of these options.
fn has_option(argv: &[&[u8]], names: &[&[u8]]) -> bool {
    argv[3..].iter().any(|option| names.iter().any(|name| option.eq_ignore_ascii_case(name)))
}

fn set(argv: &[&[u8]], store: Access<&mut Store>) -> Outcome {
    let keyword = (&b"keepttl"[..], Expiry::Keep);
    let Options { condition, get, expiry } =
        Options::parse(&argv[3..], argv[0], Expiry::Never, keyword)?;
    let expiry = expiry?;
    set_if(store.open()?, (argv[1], argv[2]), condition, expiry, get)
}

fn getset(argv: &[&[u8]], store: Access<&mut Store>) -> Outcome {
    set_if(store.open()?, (argv[1], argv[2]), Condition::Always, Expiry::Never, true)
}

fn setex(argv: &[&[u8]], store: Access<&mut Store>, form: TimeForm) -> Outcome {
    let expiry = Expiry::Set(Deadline::parse(form, argv[2], argv[0])?);
    set_if(store.open()?, (argv[1], argv[3]), Condition::Always, expiry, false)
}

/// With `get`, the reply is the old value.
fn set_if(
    store: &mut Store,
    (key, value): (&[u8], &[u8]),
    condition: Condition<'_>,
    expiry: Expiry<'_>,
    get: bool,
) -> Outcome {
    let expires = expiry.expires(store)?;
    let plain = condition == Condition::Always && expires.is_some() && !get;
    let old = if plain { None } else { store.live(key) };
    let holds = condition.holds(old)?;
    let expires = expires.unwrap_or_else(|| old.map_or(ExpiresAt::NEVER, Record::expires));
    let old_value =
        if get { Some(value_or_null(old.map(Record::string).transpose()?)) } else { None };
    if holds {
        store.put(natural(key, value, expires));
    }
    Ok(old_value.unwrap_or(if holds { Reply::OK } else { Reply::Null }))
}

fn getex(argv: &[&[u8]], store: Access<&mut Store>) -> Outcome {
    let keyword = (&b"persist"[..], Expiry::Never);
    let Options { condition: Condition::Always, get: false, expiry } =
        Options::parse(&argv[2..], argv[0], Expiry::Keep, keyword)?
    else {
        return Err(syntax_error().into());
    };
    let store = store.open()?;
    let Some(old) = store.string(argv[1])? else { return Ok(Reply::Null) };
    let reply = Reply::bulk(old.value);
    // As in Redis, the client gets an error about the time only if the key exists.
    if let Some(expires) = expiry?.expires(store)? {
        store.set_expires(argv[1], expires);
    }
    Ok(reply)
}

fn mset(argv: &[&[u8]], store: Access<&mut Store>) -> Outcome {
    let pairs = pairs(argv)?;
    set_all(store.open()?, pairs, Reply::OK)
}

fn msetnx(argv: &[&[u8]], store: Access<&mut Store>) -> Outcome {
    let pairs = pairs(argv)?;
    let store = store.open()?;
    if pairs.iter().any(|[key, _]| store.exists(key)) {
        return Ok(Reply::Integer(0));
    }
    set_all(store, pairs, Reply::Integer(1))
}

/// Returns each key with its value.
fn pairs<'a>(argv: &'a [&'a [u8]]) -> Result<&'a [[&'a [u8]; 2]], Reply> {
    let (pairs, []) = argv[1..].as_chunks() else { return Err(wrong_number_of_arguments(argv[0])) };
    Ok(pairs)
}

fn set_all(store: &mut Store, pairs: &[[&[u8]; 2]], reply: Reply) -> Outcome {
    for [key, value] in pairs {
        store.put(natural(key, value, ExpiresAt::NEVER));
        store.check_memory()?;
    }
    Ok(reply)
}

// ---- parts of a value -------------------------------------------------------------------------

/// The estimate for a write after which a value may have this length.
fn extended_to(length: usize) -> Estimate {
    Estimate { steps: length / Estimate::STEP_BYTES, longest_bytes: length }
}

fn append(argv: &[&[u8]], store: Access<&mut Store>) -> Outcome {
    let (store, key, value) = (store.open()?, argv[1], argv[2]);
    let Some(length) = store.string(key)?.map(|old| old.value.len()) else {
        store.put(natural(key, value, ExpiresAt::NEVER));
        return Ok(Reply::Integer(value.len() as i64));
    };
    store.check_length(length + value.len())?;
    store.write_at(key, length, value);
    Ok(Reply::Integer((length + value.len()) as i64))
}

fn setrange(argv: &[&[u8]], store: Access<&mut Store>) -> Outcome {
    let offset = usize::try_from(integer(argv[2])?);
    let offset = offset.map_err(|_| Reply::error("ERR offset is out of range"))?;
    let (store, key, value) = (store.open()?, argv[1], argv[3]);
    let old_length = store.string(key)?.map(|old| old.value.len());
    let length = old_length.unwrap_or(0);
    if value.is_empty() {
        return Ok(Reply::Integer(length as i64));
    }
    store.check_length(offset.saturating_add(value.len()))?;
    if old_length.is_none() {
        store.put(Parts { form: Form::Raw, ..natural(key, b"", ExpiresAt::NEVER) });
    }
    store.write_at(key, offset, value);
    Ok(Reply::Integer(length.max(offset + value.len()) as i64))
}

// ---- deletions that look at the value ---------------------------------------------------------

fn getdel(argv: &[&[u8]], store: Access<&mut Store>) -> Outcome {
    let store = store.open()?;
    let old = value_or_null(store.string(argv[1])?);
    store.delete(argv[1]);
    Ok(old)
}

/// `DELIFEQ key value` (Valkey 9)
fn delifeq(argv: &[&[u8]], store: Access<&mut Store>) -> Outcome {
    delete_if(store.open()?, argv[1], Condition::IfEqual(argv[2]))
}

/// `DELEX key [IFEQ value | IFNE value]` (Redis 8.4)
fn delex(argv: &[&[u8]], store: Access<&mut Store>) -> Outcome {
    let condition = match argv {
        [_, _] => Condition::Always,
        [_, _, option, value] => comparison(option).ok_or_else(syntax_error)?(value),
        _ => return Err(wrong_number_of_arguments(argv[0]).into()),
    };
    delete_if(store.open()?, argv[1], condition)
}

fn delete_if(store: &mut Store, key: &[u8], condition: Condition<'_>) -> Outcome {
    let holds = condition.holds(store.live(key))?;
    Ok(Reply::Integer((holds && store.delete(key)).into()))
}
