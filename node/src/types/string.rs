//! The commands on strings. `counter.rs` has those that treat a string as a number.

use super::expiry::{TimeForm, invalid_time};
use crate::resp::Reply;
use crate::resp::number::{integer, parse_u64};
use crate::spec::{
    Access, Estimate, Keys, Outcome, Since, Spec, has_option, key, keys, keyword, read,
    syntax_error, write, wrong_number_of_arguments,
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
        .returns_values(|_| 1),
    write("getex", -2, Since(1), "write fast @string", getex)
        .keys_at(&[Keys {
            notes: "RW and UPDATE because it changes the TTL",
            ..key(1, "RW access update")
        }])
        .returns_values(|_| 1),
    read("getrange", 4, Since(1), "readonly @string", getrange)
        .keys_at(&[key(1, "RO access")])
        .long_if(first_value_is_long),
    write("getset", 3, Since(1), "write denyoom fast @string", getset)
        .keys_at(&[key(1, "RW access update")])
        .returns_values(|_| 1),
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
                let reads = ["get", "ifeq", "ifne"].iter().any(|name| has_option(&argv[3..], name));
                if reads { "RW access update" } else { "OW update" }
            }),
            ..key(1, "RW access update variable_flags")
        }])
        .returns_values(|argv| has_option(&argv[3..], "get").into()),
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
    view.check_reply_bytes(bytes)?;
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

#[derive(Clone, Copy, Default, PartialEq)]
enum Condition<'a> {
    #[default]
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

/// The options of `SET` or `GETEX`.
#[derive(Default)]
struct Options<'a> {
    condition: Condition<'a>,
    /// Whether the reply is the old value.
    get: bool,
    keep_ttl: bool,
    persist: bool,
    /// An option such as `EX 10`, whose number is not checked yet.
    time: Option<(TimeForm, &'a [u8])>,
}

impl<'a> Options<'a> {
    /// `IFEQ` is from Valkey 8.1 and Redis 8.4, and `IFNE` is from Redis 8.4.
    fn parse(options: &[&'a [u8]]) -> Result<Options<'a>, Reply> {
        use Condition::{Always, IfAbsent, IfDifferent, IfEqual, IfPresent};
        let mut parsed = Options::default();
        let mut options = options.iter().copied();
        while let Some(option) = options.next() {
            let mut value = || options.next().ok_or_else(syntax_error);
            match (&keyword(option)[..], parsed.condition) {
                (b"nx", Always | IfAbsent) => parsed.condition = IfAbsent,
                (b"xx", Always | IfPresent) => parsed.condition = IfPresent,
                (b"ifeq", Always) => parsed.condition = IfEqual(value()?),
                (b"ifne", Always) => parsed.condition = IfDifferent(value()?),
                (b"get", _) => parsed.get = true,
                (b"keepttl", _) => parsed.keep_ttl = true,
                (b"persist", _) => parsed.persist = true,
                (b"ex", _) => parsed.set_time(TimeForm::SECONDS, value()?)?,
                (b"px", _) => parsed.set_time(TimeForm::MS, value()?)?,
                (b"exat", _) => parsed.set_time(TimeForm::UNIX_SECONDS, value()?)?,
                (b"pxat", _) => parsed.set_time(TimeForm::UNIX_MS, value()?)?,
                _ => return Err(syntax_error()),
            }
        }
        let has_conflict = parsed.time.is_some() && (parsed.keep_ttl || parsed.persist);
        if has_conflict { Err(syntax_error()) } else { Ok(parsed) }
    }

    /// As in Redis, a client may repeat an option for the time, but not combine two of them.
    fn set_time(&mut self, form: TimeForm, text: &'a [u8]) -> Result<(), Reply> {
        let earlier = self.time.replace((form, text));
        if earlier.is_none_or(|earlier| earlier.0 == form) { Ok(()) } else { Err(syntax_error()) }
    }

    /// Returns the deadline if an option sets one. `command` is the name for the error text.
    fn deadline(&self, command: &[u8], now_ms: u64) -> Result<Option<ExpiresAt>, Reply> {
        let Some((form, text)) = self.time else { return Ok(None) };
        let time = integer(text)?;
        let deadline = form.deadline(time, now_ms).filter(|_| time > 0);
        deadline.map(Some).ok_or_else(|| invalid_time(command))
    }
}

fn set(argv: &[&[u8]], store: Access<&mut Store>) -> Outcome {
    match Options::parse(&argv[3..])? {
        Options { persist: true, .. } => Err(syntax_error().into()),
        options => set_with(store, [argv[0], argv[1], argv[2]], options),
    }
}

fn getset(argv: &[&[u8]], store: Access<&mut Store>) -> Outcome {
    set_with(store, [argv[0], argv[1], argv[2]], Options { get: true, ..Options::default() })
}

fn setex(argv: &[&[u8]], store: Access<&mut Store>, form: TimeForm) -> Outcome {
    let options = Options { time: Some((form, argv[2])), ..Options::default() };
    set_with(store, [argv[0], argv[1], argv[3]], options)
}

fn set_with(store: Access<&mut Store>, words: [&[u8]; 3], options: Options<'_>) -> Outcome {
    let ([command, key, value], Options { condition, get, keep_ttl, .. }) = (words, &options);
    // An invalid time must not get into the log.
    options.deadline(command, 0)?;
    let store = store.open()?;
    let deadline = options.deadline(command, store.time_ms())?;
    let needs_old = *condition != Condition::Always || *keep_ttl || *get;
    let old = if needs_old { store.live(key) } else { None };
    let holds = condition.holds(old)?;
    let kept = old.filter(|_| *keep_ttl).map_or(ExpiresAt::NEVER, Record::expires);
    let reply = match get {
        true => value_or_null(old.map(Record::string).transpose()?),
        false if holds => Reply::OK,
        false => Reply::Null,
    };
    if holds {
        store.put(natural(key, value, deadline.unwrap_or(kept)));
    }
    Ok(reply)
}

fn getex(argv: &[&[u8]], store: Access<&mut Store>) -> Outcome {
    let options = Options::parse(&argv[2..])?;
    if options.condition != Condition::Always || options.get || options.keep_ttl {
        return Err(syntax_error().into());
    }
    let store = store.open()?;
    let Some(old) = store.string(argv[1])? else { return Ok(Reply::Null) };
    let reply = Reply::bulk(old.value);
    // As in Redis, the client gets an error about the time only if the key exists.
    let deadline = options.deadline(argv[0], store.time_ms())?;
    if let Some(expires) = deadline.or(options.persist.then_some(ExpiresAt::NEVER)) {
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
        [_, _, option, value] if option.eq_ignore_ascii_case(b"ifeq") => Condition::IfEqual(value),
        [_, _, option, value] if option.eq_ignore_ascii_case(b"ifne") => {
            Condition::IfDifferent(value)
        }
        [_, _, _, _] => return Err(syntax_error().into()),
        _ => return Err(wrong_number_of_arguments(argv[0]).into()),
    };
    delete_if(store.open()?, argv[1], condition)
}

fn delete_if(store: &mut Store, key: &[u8], condition: Condition<'_>) -> Outcome {
    let holds = condition.holds(store.live(key))?;
    Ok(Reply::Integer((holds && store.delete(key)).into()))
}
