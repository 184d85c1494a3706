//! Hash commands that take a `FIELDS` argument. Most of them set or report the expiration times of
//! those fields. As in Redis, all except `HSETEX` check the key's type before validating their
//! arguments.

use crate::commands::expiry::{Condition, TimeFormat, invalid_time_error};
use crate::commands::prelude::*;
use crate::keyspace::{Editor, Field};

const WRITES: &str = "write fast @hash";
const READS: &str = "readonly fast @hash";
const WRITTEN: &[Keys] = &[key(1, "RW update")];
const READ: &[Keys] = &[key(1, "RO access")];

pub(in crate::commands) const COMMANDS: &[Spec] = &[
    write("hexpire", -6, WRITES, |args, db, reply| hexpire(args, db, reply, TimeFormat::SECONDS))
        .keys_at(WRITTEN),
    write("hpexpire", -6, WRITES, |args, db, reply| hexpire(args, db, reply, TimeFormat::MS))
        .keys_at(WRITTEN),
    write("hexpireat", -6, WRITES, |args, db, reply| {
        hexpire(args, db, reply, TimeFormat::UNIX_SECONDS)
    })
    .keys_at(WRITTEN),
    write("hpexpireat", -6, WRITES, |args, db, reply| {
        hexpire(args, db, reply, TimeFormat::UNIX_MS)
    })
    .keys_at(WRITTEN),
    write("hpersist", -5, WRITES, hpersist).keys_at(WRITTEN),
    read("httl", -5, READS, |args, view, reply| httl(args, view, reply, TimeFormat::SECONDS))
        .keys_at(READ)
        .tips("nondeterministic_output"),
    read("hpttl", -5, READS, |args, view, reply| httl(args, view, reply, TimeFormat::MS))
        .keys_at(READ)
        .tips("nondeterministic_output"),
    read("hexpiretime", -5, READS, |args, view, reply| {
        httl(args, view, reply, TimeFormat::UNIX_SECONDS)
    })
    .keys_at(READ),
    read("hpexpiretime", -5, READS, |args, view, reply| {
        httl(args, view, reply, TimeFormat::UNIX_MS)
    })
    .keys_at(READ),
    write("hgetdel", -5, WRITES, hgetdel).keys_at(&[key(1, "RW access delete")]),
    write("hgetex", -5, WRITES, hgetex).keys_at(&[Keys {
        notes: "RW and UPDATE because it changes the TTL",
        ..key(1, "RW access update")
    }]),
    write("hsetex", -6, "write denyoom fast @hash", hsetex).keys_at(WRITTEN),
];

// Per-field reply codes.
const NO_FIELD: i64 = -2;
const NO_DEADLINE: i64 = -1;
const UNCHANGED: i64 = 0;
const CHANGED: i64 = 1;
const REMOVED: i64 = 2;

/// The latest field expiration time that Redis accepts (in the year 4199).
pub(super) const DEADLINE_MS_MAX: u64 = (1 << 46) - 1;
const COUNT_ERROR: &str = "ERR Number of fields must be a positive integer";

/// Parses `key` and checks its type.
fn parse_hash_key<'a>(args: &mut Args<'a>, db: &mut Db<'_>) -> Outcome<&'a [u8]> {
    let key = args.word()?;
    if let Some(record) = db.find(key) {
        record.collection(Kind::Hash)?;
    }
    Ok(key)
}

/// Parses `FIELDS count field [field …]` and charges the step budget for looking up each field.
fn parse_field_names<'a>(
    mut args: Args<'a>,
    view: View<'_>,
    count_error: &'static str,
) -> Outcome<Args<'a>> {
    if !args.flag("fields") {
        return Err(error("ERR Mandatory argument FIELDS is missing or not at the right position"));
    }
    let count = args.next().and_then(parse_i64).filter(|count| *count > 0);
    if count.ok_or(error(count_error))? != args.len() as i64 {
        return Err(error("ERR The `numfields` parameter must match the number of arguments"));
    }
    view.spend(args.len() * TREE_STEPS)?;
    Ok(args)
}

/// Parses an expiration time. Without a `view`, the current time is unknown, so the result is only
/// useful for validation.
fn parse_deadline(
    args: &mut Args<'_>,
    form: TimeFormat,
    view: Option<View<'_>>,
) -> Outcome<ExpiresAt> {
    let (now_ms, wall_offset_ms) =
        view.map_or((0, 0), |view| (view.now_ms(), view.wall_offset_ms()));
    let time = args.integer()?;
    if time < 0 {
        return Err(error("ERR invalid expire time, must be >= 0"));
    }
    let expires =
        form.deadline(time, now_ms).filter(|it| it.unix_ms(wall_offset_ms) <= DEADLINE_MS_MAX);
    expires.ok_or_else(|| invalid_time_error(args.command_name()))
}

/// Parses `[EX | PX | EXAT | PXAT]`.
fn parse_time_format(args: &mut Args<'_>) -> Option<TimeFormat> {
    let forms = [
        ("ex", TimeFormat::SECONDS),
        ("px", TimeFormat::MS),
        ("exat", TimeFormat::UNIX_SECONDS),
        ("pxat", TimeFormat::UNIX_MS),
    ];
    forms.into_iter().find(|(name, _)| args.flag(name)).map(|(_, form)| form)
}

/// What a command does to each of its fields.
#[derive(Clone, Copy, PartialEq)]
enum Action {
    Keep,
    Persist,
    Expire(ExpiresAt),
    Remove,
}

impl Action {
    fn for_deadline(db: &Db<'_>, expires: ExpiresAt) -> Action {
        if db.store.has_expired(expires) { Action::Remove } else { Action::Expire(expires) }
    }

    fn event(self) -> &'static str {
        match self {
            Action::Keep => "",
            Action::Persist => "hpersist",
            Action::Expire(_) => "hexpire",
            Action::Remove => "hdel",
        }
    }

    /// Applies this action to the hash field `name`. `old` is the field's current expiration time.
    fn apply(self, hash: &mut Editor<'_>, name: &[u8], old: ExpiresAt) -> Result<(), Limit> {
        match self {
            Action::Keep => Ok(()),
            Action::Persist if old.is_never() => Ok(()),
            Action::Persist => hash.set_deadline(name, ExpiresAt::NEVER),
            Action::Expire(expires) => hash.set_deadline(name, expires),
            Action::Remove => hash.remove(name).map(drop),
        }
    }
}

/// Calls `field_reply` for each named field, and applies `action` to the fields for which the
/// callback returns true.
fn change_fields(
    db: &mut Db<'_>,
    key: &[u8],
    names: Args<'_>,
    action: Action,
    mut field_reply: impl FnMut(Option<Field<'_>>) -> bool,
) -> Outcome {
    db.edit_fields(key, names.clone(), action.event(), |hash| {
        for name in names {
            let field = hash.view().field(name);
            if field_reply(field)
                && let Some(Field { expires, .. }) = field
            {
                action.apply(hash, name, expires)?;
            }
        }
        Ok(())
    })
}

/// `HEXPIRE key time [NX | XX | GT | LT] FIELDS count field [field …]` and its variants.
fn hexpire(
    mut args: Args<'_>,
    db: Access<Db<'_>>,
    reply: &mut ReplyWriter,
    form: TimeFormat,
) -> Outcome {
    let mut db = db.open()?;
    let key = parse_hash_key(&mut args, &mut db)?;
    let expires = parse_deadline(&mut args, form, Some(db.view()))?;
    let condition = Condition::ALL.into_iter().find(|condition| args.flag(condition.name()));
    let names =
        parse_field_names(args, db.view(), "ERR Parameter `numFields` should be greater than 0")?;
    let (action, wall_offset_ms) = (Action::for_deadline(&db, expires), db.view().wall_offset_ms());
    reply.array(names.len());
    change_fields(&mut db, key, names, action, |field| {
        let field_reply = match field {
            None => NO_FIELD,
            Some(old)
                if condition.is_some_and(|it| !it.is_met(old.expires, expires, wall_offset_ms)) =>
            {
                UNCHANGED
            }
            Some(_) if action == Action::Remove => REMOVED,
            Some(_) => CHANGED,
        };
        reply.integer(field_reply);
        field_reply != UNCHANGED
    })
}

/// `HPERSIST key FIELDS count field [field …]`
fn hpersist(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let mut db = db.open()?;
    let key = parse_hash_key(&mut args, &mut db)?;
    let names = parse_field_names(args, db.view(), COUNT_ERROR)?;
    reply.array(names.len());
    change_fields(&mut db, key, names, Action::Persist, |field| {
        reply.integer(match field {
            None => NO_FIELD,
            Some(field) if field.expires.is_never() => NO_DEADLINE,
            Some(_) => CHANGED,
        });
        true
    })
}

/// `HTTL key FIELDS count field [field …]` and its variants. Unlike `TTL`, they round up.
fn httl(
    mut args: Args<'_>,
    view: Access<View<'_>>,
    reply: &mut ReplyWriter,
    form: TimeFormat,
) -> Outcome {
    let view = view.open()?;
    let hash = view.collection(args.word()?, Kind::Hash)?;
    let names = parse_field_names(args, view, COUNT_ERROR)?;
    reply.array(names.len());
    for name in names {
        reply.integer(match view.field(hash, name)? {
            None => NO_FIELD,
            Some(field) if field.expires.is_never() => NO_DEADLINE,
            Some(field) => {
                form.reported_ms(view, field.expires).div_ceil(form.unit_ms as u64) as i64
            }
        });
    }
    Ok(())
}

/// `HGETDEL key FIELDS count field [field …]`
fn hgetdel(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let mut db = db.open()?;
    let key = parse_hash_key(&mut args, &mut db)?;
    get_and_change(&mut db, key, args, Action::Remove, reply)
}

/// `HGETEX key [EX seconds | PX ms | EXAT seconds | PXAT ms | PERSIST] FIELDS count field [field …]`
fn hgetex(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let mut db = db.open()?;
    let key = parse_hash_key(&mut args, &mut db)?;
    let action = match parse_time_format(&mut args) {
        Some(form) => Action::for_deadline(&db, parse_deadline(&mut args, form, Some(db.view()))?),
        None if args.flag("persist") => Action::Persist,
        None => Action::Keep,
    };
    get_and_change(&mut db, key, args, action, reply)
}

/// Parses `FIELDS count field [field …]`, replies with the values and applies `action` to the
/// fields.
fn get_and_change(
    db: &mut Db<'_>,
    key: &[u8],
    args: Args<'_>,
    action: Action,
    reply: &mut ReplyWriter,
) -> Outcome {
    let names = parse_field_names(args, db.view(), COUNT_ERROR)?;
    reply.array(names.len());
    change_fields(db, key, names, action, |field| {
        reply.bulk_or_null(field.map(|field| field.value));
        true
    })
}

/// The `HSETEX` options.
#[derive(Default)]
struct SetOptions {
    /// True for `FXX`: all fields must exist. False for `FNX`: no field may exist.
    must_exist: Option<bool>,
    keeps_deadlines: bool,
    expires: ExpiresAt,
}

impl SetOptions {
    /// Parses all arguments between the key and the first field.
    fn parse(args: &mut Args<'_>, view: Option<View<'_>>) -> Outcome<SetOptions> {
        let only_one = |names| error(format!("ERR Only one of {names} arguments can be specified"));
        let mut options = SetOptions::default();
        while !args.flag("fields") {
            let form = parse_time_format(args);
            if form.is_some() || args.flag("keepttl") {
                if options.keeps_deadlines || !options.expires.is_never() {
                    return Err(only_one("EX, PX, EXAT, PXAT or KEEPTTL"));
                }
                match form {
                    Some(form) => options.expires = parse_deadline(args, form, view)?,
                    None => options.keeps_deadlines = true,
                }
                continue;
            }
            let must_exist = args.flag("fxx");
            if !must_exist && !args.flag("fnx") {
                return Err(error(format!("ERR unknown argument: {}", for_display(args.word()?))));
            }
            if options.must_exist.replace(must_exist).is_some() {
                return Err(only_one("FXX or FNX"));
            }
        }
        if args.len() < 3 {
            return Err(wrong_number_of_arguments(args));
        }
        let count = args.next().and_then(parse_i64).filter(|it| (1..=i32::MAX.into()).contains(it));
        if 2 * count.ok_or(error("ERR invalid number of fields"))? != args.len() as i64 {
            return Err(wrong_number_of_arguments(args));
        }
        Ok(options)
    }
}

/// `HSETEX key [FNX | FXX] [EX seconds | PX ms | EXAT seconds | PXAT ms | KEEPTTL]
/// FIELDS count field value [field value …]`
fn hsetex(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let key = args.word()?;
    // Parse twice. This first pass only validates, because the current time is not available until
    // `db.open()`.
    SetOptions::parse(&mut args.clone(), None)?;
    let mut db = db.open()?;
    let options = SetOptions::parse(&mut args, Some(db.view()))?;
    db.view().spend(args.len() / 2 * TREE_STEPS)?;
    let fields = pairs(args)?;
    let names = || fields.clone().map(|[name, _]| name);
    let has_passed = db.store.has_expired(options.expires);
    let expires = if has_passed { ExpiresAt::NEVER } else { options.expires };
    let is_set = db.edit_fields(key, names(), "hset", |hash| {
        if let Some(must_exist) = options.must_exist
            && names().any(|name| hash.view().field(name).is_some() != must_exist)
        {
            return Ok(false);
        }
        for [name, value] in fields.clone() {
            let kept = if options.keeps_deadlines { hash.view().field(name) } else { None };
            hash.set_field(name, Field { value, expires: kept.map_or(expires, |it| it.expires) })?;
        }
        Ok(true)
    })?;
    if is_set && has_passed {
        db.edit_fields(key, names(), "hdel", |hash| {
            Ok(count_changes(names(), |name| hash.remove(name))?)
        })?;
    } else if is_set && !expires.is_never() {
        db.notify(Class::Hash, "hexpire", key);
    }
    reply.integer(is_set.into());
    Ok(())
}
