//! String commands. Those that treat a string as a number are in `counter.rs`.

mod condition;

use self::condition::{Condition, delex, delifeq, digest};
use super::expiry::{TimeFormat, invalid_time_error};
use super::prelude::*;
use crate::keyspace::Form;
use crate::resp::Command;
use crate::spec::{Begin, Find};

const GROWS: &str = "write denyoom @string";
const GROWS_FAST: &str = "write denyoom fast @string";
const READ: &[Keys] = &[key(1, "RO access")];
const DELETED: &[Keys] = &[key(1, "RW access delete")];

pub(super) const COMMANDS: &[Spec] = &[
    write("append", 3, GROWS_FAST, append).keys_at(&[key(1, "RW insert")]),
    write("delex", -2, "write fast @string", delex).keys_at(DELETED),
    write("delifeq", 3, "write fast @string", delifeq).keys_at(DELETED),
    read("digest", 2, "readonly fast @string", digest).keys_at(READ).since(4),
    read("get", 2, "readonly fast @string", get).keys_at(READ),
    write("getdel", 2, "write fast @string", getdel).keys_at(DELETED),
    write("getex", -2, "write fast @string", getex).keys_at(&[Keys {
        notes: "RW and UPDATE because it changes the TTL",
        ..key(1, "RW access update")
    }]),
    read("getrange", 4, "readonly @string", getrange).keys_at(READ),
    write("getset", 3, GROWS_FAST, getset).keys_at(&[key(1, "RW access update")]),
    read("mget", -2, "readonly fast @string", mget)
        .keys_at(&[keys(1, -1, 1, "RO access")])
        .tips("request_policy:multi_shard"),
    write("mset", -3, GROWS, mset)
        .keys_at(&[keys(1, -1, 2, "OW update")])
        .tips("request_policy:multi_shard response_policy:all_succeeded"),
    write("msetex", -4, "write denyoom movablekeys @string", msetex)
        .keys_at(&[Keys::new(Begin::At(1), Find::CountedPairs, "OW update")])
        .tips("request_policy:multi_shard response_policy:all_succeeded"),
    write("msetnx", -3, GROWS, msetnx).keys_at(&[keys(1, -1, 2, "OW insert")]),
    write("psetex", 4, GROWS, |args, db, reply| setex(args, db, reply, TimeFormat::MS))
        .keys_at(&[key(1, "OW update")]),
    write("set", -3, GROWS, set).keys_at(&[Keys {
        notes: "RW and ACCESS due to the optional `GET` argument",
        access_of: Some(set_key_access),
        ..key(1, "RW access update variable_flags")
    }]),
    write("setex", 4, GROWS, |args, db, reply| setex(args, db, reply, TimeFormat::SECONDS))
        .keys_at(&[key(1, "OW update")]),
    write("setnx", 3, GROWS_FAST, msetnx).keys_at(&[key(1, "OW insert")]),
    write("setrange", 4, GROWS, setrange).keys_at(&[key(1, "RW update")]),
    read("strlen", 2, "readonly fast @string", strlen).keys_at(&[key(1, "RO")]),
    read("substr", 4, "readonly @string", getrange).keys_at(READ),
];

// ---- reads ------------------------------------------------------------------------------------

/// `GET key`
fn get(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    reply.bulk_or_null(view.open()?.string(args.word()?)?);
    Ok(())
}

/// `MGET key [key …]`. A key of the wrong type is treated as missing.
fn mget(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let view = view.open()?;
    reply.array(args.len());
    for key in args {
        let string = view.find(key)?.and_then(|record| record.string().ok());
        reply.bulk_or_null(string.map(|parts| parts.value));
    }
    Ok(())
}

/// `STRLEN key`
fn strlen(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    reply.count(view.open()?.string(args.word()?)?.unwrap_or_default().len());
    Ok(())
}

/// `GETRANGE key start end`
fn getrange(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (key, start, end) = (args.word()?, args.integer()?, args.integer()?);
    reply.bulk(range(view.open()?.string(key)?.unwrap_or_default(), start, end));
    Ok(())
}

/// Returns the bytes of `value` from `start` to `end` inclusive. Negative positions count from the
/// end of `value`.
fn range(value: &[u8], start: i64, end: i64) -> &[u8] {
    let length = value.len() as i64;
    if length == 0 || (start < 0 && end < 0 && start > end) {
        return b"";
    }
    let place = |index: i64| if index < 0 { (length + index).max(0) } else { index };
    let (start, end) = (place(start), place(end).min(length - 1));
    if start > end { b"" } else { &value[start as usize..=end as usize] }
}

// ---- SET and its variants ---------------------------------------------------------------------

/// The options of `SET`, `MSETEX` or `GETEX`.
#[derive(Default)]
struct Options<'a> {
    condition: Condition<'a>,
    /// Whether the reply is the old value.
    get: bool,
    keep_ttl: bool,
    persist: bool,
    /// An expiration option such as `EX 10`. Its number has not been validated yet.
    time: Option<(TimeFormat, &'a [u8])>,
}

impl<'a> Options<'a> {
    fn parse(mut args: Args<'a>, version: u32) -> Outcome<Options<'a>> {
        use Condition::{Always, IfAbsent, IfPresent};
        let mut parsed = Options::default();
        while let Some(option) = args.keyword() {
            match (&option[..], parsed.condition) {
                (b"nx", Always | IfAbsent) => parsed.condition = IfAbsent,
                (b"xx", Always | IfPresent) => parsed.condition = IfPresent,
                (b"get", _) => parsed.get = true,
                (b"keepttl", _) => parsed.keep_ttl = true,
                (b"persist", _) => parsed.persist = true,
                (b"ex", _) => parsed.set_time(TimeFormat::SECONDS, args.word()?)?,
                (b"px", _) => parsed.set_time(TimeFormat::MS, args.word()?)?,
                (b"exat", _) => parsed.set_time(TimeFormat::UNIX_SECONDS, args.word()?)?,
                (b"pxat", _) => parsed.set_time(TimeFormat::UNIX_MS, args.word()?)?,
                (name, Always) => {
                    let comparison = Condition::comparison(name, args.word()?, version);
                    parsed.condition = comparison.ok_or_else(syntax_error)?;
                }
                _ => return Err(syntax_error()),
            }
        }
        let has_conflict = parsed.time.is_some() && (parsed.keep_ttl || parsed.persist);
        if has_conflict { Err(syntax_error()) } else { Ok(parsed) }
    }

    /// Records an expiration option. As in Redis, a client may repeat an expiration option but may
    /// not combine two different ones.
    fn set_time(&mut self, form: TimeFormat, text: &'a [u8]) -> Outcome {
        let earlier = self.time.replace((form, text));
        if earlier.is_none_or(|earlier| earlier.0 == form) { Ok(()) } else { Err(syntax_error()) }
    }

    /// Returns the expiration time if an option sets one. `command` is the name to use in the error
    /// message.
    fn deadline(&self, command: &[u8], now_ms: u64) -> Outcome<Option<ExpiresAt>> {
        let Some((form, text)) = self.time else { return Ok(None) };
        let time = integer(text)?;
        let deadline = form.deadline(time, now_ms).filter(|_| time > 0);
        deadline.map(Some).ok_or_else(|| invalid_time_error(command))
    }
}

fn set_key_access(command: Command<'_>, version: u32) -> &'static str {
    let reads = |option: &[u8]| {
        option.eq_ignore_ascii_case(b"get") || Condition::comparison(option, b"", version).is_some()
    };
    if command.words_after(3).any(reads) { "RW access update" } else { "OW update" }
}

/// `SET key value [NX | XX | IFEQ old | IFNE old | IFDEQ digest | IFDNE digest] [GET] [EX s | PX ms |
/// EXAT s | PXAT ms | KEEPTTL]`
fn set(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (command, [key, value]) = (args.command_name(), args.words()?);
    match Options::parse(args, db.version())? {
        Options { persist: true, .. } => Err(syntax_error()),
        options => set_with(db, [command, key, value], options, reply),
    }
}

/// `GETSET key value`
fn getset(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let options = Options { get: true, ..Options::default() };
    set_with(db, [args.command_name(), args.word()?, args.word()?], options, reply)
}

/// `SETEX key seconds value` and `PSETEX`.
fn setex(
    mut args: Args<'_>,
    db: Access<Db<'_>>,
    reply: &mut ReplyWriter,
    form: TimeFormat,
) -> Outcome {
    let [key, time, value] = args.words()?;
    let options = Options { time: Some((form, time)), ..Options::default() };
    set_with(db, [args.command_name(), key, value], options, reply)
}

fn set_with(
    db: Access<Db<'_>>,
    [command, key, value]: [&[u8]; 3],
    options: Options<'_>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let Options { condition, get, keep_ttl, .. } = options;
    // Validate before `db.open()`, so that an invalid expiration time is rejected before the
    // command is written to the log.
    options.deadline(command, 0)?;
    let mut db = db.open()?;
    let deadline = options.deadline(command, db.view().now_ms())?;
    condition.charge(&mut db, key)?;
    let needs_old = condition != Condition::Always || keep_ttl || get;
    let old = if needs_old { db.find(key) } else { None };
    let is_met = condition.holds(old)?;
    let kept = old.filter(|_| keep_ttl).map_or(ExpiresAt::NEVER, Record::expires);
    match get {
        true => {
            let old = old.map(Record::string).transpose()?.map(|old| old.value);
            reply.bulk_or_null(old);
        }
        false if is_met => reply.ok(),
        false => reply.null(),
    }
    if is_met {
        db.put(with_default_encoding(key, value, deadline.unwrap_or(kept)))?;
        db.notify(Class::String, "set", key);
        if let Some(deadline) = deadline {
            db.notify(Class::Generic, "expire", key);
            if db.store.has_expired(deadline) {
                db.notify(Class::Expired, "expired", key);
            }
        }
    }
    Ok(())
}

/// `GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]`
fn getex(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (command, key, options) =
        (args.command_name(), args.word()?, Options::parse(args, db.version())?);
    if options.condition != Condition::Always || options.get || options.keep_ttl {
        return Err(syntax_error());
    }
    let mut db = db.open()?;
    let Some(old) = db.string(key)? else {
        reply.null();
        return Ok(());
    };
    reply.bulk(old.value);
    // As in Redis, an invalid time is an error only if the key exists.
    let deadline = options.deadline(command, db.view().now_ms())?;
    if let Some(expires) = deadline.or(options.persist.then_some(ExpiresAt::NEVER)) {
        db.set_expires(key, expires)?;
    }
    Ok(())
}

/// `MSET key value [key value …]`
fn mset(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    set_all(pairs(args)?, &mut db.open()?)?;
    reply.ok();
    Ok(())
}

/// `MSETNX key value [key value …]` and `SETNX`.
fn msetnx(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (pairs, mut db) = (pairs(args)?, db.open()?);
    let are_new = !pairs.clone().any(|[key, _]| db.exists(key));
    if are_new {
        set_all(pairs, &mut db)?;
    }
    reply.integer(are_new.into());
    Ok(())
}

/// `MSETEX numkeys key value [key value …] [NX | XX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]`
/// (Redis 8.4). The condition must hold for all keys.
fn msetex(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let command = args.command_name();
    let count = parse_i64(args.word()?).filter(|count| (1..=i32::MAX.into()).contains(count));
    let count = count.ok_or(error("ERR invalid numkeys value"))? as usize;
    let words = args.take_command(2 * count).ok_or(error("ERR wrong number of key-value pairs"))?;
    let (pairs, options) = (pairs(words.words())?, Options::parse(args, db.version())?);
    if options.condition.is_comparison() || options.get || options.persist {
        return Err(syntax_error());
    }
    // Validate before `db.open()`, so that an invalid expiration time is rejected before the
    // command is written to the log.
    options.deadline(command, 0)?;
    let mut db = db.open()?;
    let deadline = options.deadline(command, db.view().now_ms())?;
    for [key, _] in pairs.clone() {
        if !options.condition.holds(db.find(key))? {
            reply.integer(0);
            return Ok(());
        }
    }
    for [key, value] in pairs {
        let kept = if options.keep_ttl { db.find(key).map(Record::expires) } else { None };
        db.put(with_default_encoding(key, value, deadline.or(kept).unwrap_or(ExpiresAt::NEVER)))?;
        // As in Redis, `expire` is emitted before `set` here, whereas `SET` emits them in the
        // opposite order.
        if deadline.is_some() {
            db.notify(Class::Generic, "expire", key);
        }
        db.notify(Class::String, "set", key);
        if deadline.is_some_and(|deadline| db.store.has_expired(deadline)) {
            db.notify(Class::Expired, "expired", key);
        }
    }
    reply.integer(1);
    Ok(())
}

fn set_all<'a>(pairs: impl Iterator<Item = Element<'a>>, db: &mut Db<'_>) -> Outcome {
    for [key, value] in pairs {
        db.put(with_default_encoding(key, value, ExpiresAt::NEVER))?;
        db.notify(Class::String, "set", key);
    }
    Ok(())
}

// ---- partial updates --------------------------------------------------------------------------

/// `APPEND key value`
fn append(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let ([key, value], mut db) = (args.words()?, db.open()?);
    let old_length = db.string(key)?.map(|old| old.value.len());
    match old_length {
        Some(length) => {
            db.store.check_length(length + value.len())?;
            db.write_at(key, length, value)?;
        }
        None => db.put(with_default_encoding(key, value, ExpiresAt::NEVER))?,
    }
    db.notify(Class::String, "append", key);
    reply.count(old_length.unwrap_or(0) + value.len());
    Ok(())
}

/// `SETRANGE key offset value`
fn setrange(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (key, offset, value) = (args.word()?, args.integer()?, args.word()?);
    let offset = usize::try_from(offset).map_err(|_| error("ERR offset is out of range"))?;
    let mut db = db.open()?;
    let old_length = db.string(key)?.map(|old| old.value.len());
    let length = old_length.unwrap_or(0);
    if value.is_empty() {
        reply.count(length);
        return Ok(());
    }
    db.store.check_length(offset.saturating_add(value.len()))?;
    if old_length.is_none() {
        db.put(Parts { form: Form::Raw, ..with_default_encoding(key, b"", ExpiresAt::NEVER) })?;
    }
    db.write_at(key, offset, value)?;
    db.notify(Class::String, "setrange", key);
    reply.count(length.max(offset + value.len()));
    Ok(())
}

// ---- deletions that inspect the value ---------------------------------------------------------

/// `GETDEL key`
fn getdel(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (key, mut db) = (args.word()?, db.open()?);
    reply.bulk_or_null(db.string(key)?.map(|old| old.value));
    db.delete(key)?;
    Ok(())
}
