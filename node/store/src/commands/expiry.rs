//! Commands that set or report a key's expiration time (its *deadline*).

use super::prelude::*;

const WRITES: &str = "write fast @keyspace";
const READS: &str = "readonly fast @keyspace";
const WRITTEN: &[Keys] = &[key(1, "RW update")];
const READ: &[Keys] = &[key(1, "RO access")];

pub(super) const COMMANDS: &[Spec] = &[
    write("expire", -3, WRITES, |args, db, reply| expire(args, db, reply, TimeFormat::SECONDS))
        .keys_at(WRITTEN),
    write("pexpire", -3, WRITES, |args, db, reply| expire(args, db, reply, TimeFormat::MS))
        .keys_at(WRITTEN),
    write("expireat", -3, WRITES, |args, db, reply| {
        expire(args, db, reply, TimeFormat::UNIX_SECONDS)
    })
    .keys_at(WRITTEN),
    write("pexpireat", -3, WRITES, |args, db, reply| expire(args, db, reply, TimeFormat::UNIX_MS))
        .keys_at(WRITTEN),
    write("persist", 2, WRITES, persist).keys_at(WRITTEN),
    read("ttl", 2, READS, |args, view, reply| ttl(args, view, reply, TimeFormat::SECONDS))
        .keys_at(READ)
        .tips("nondeterministic_output"),
    read("pttl", 2, READS, |args, view, reply| ttl(args, view, reply, TimeFormat::MS))
        .keys_at(READ)
        .tips("nondeterministic_output"),
    read("expiretime", 2, READS, |args, view, reply| {
        ttl(args, view, reply, TimeFormat::UNIX_SECONDS)
    })
    .keys_at(READ),
    read("pexpiretime", 2, READS, |args, view, reply| ttl(args, view, reply, TimeFormat::UNIX_MS))
        .keys_at(READ),
];

/// How a command expresses a time: as a duration or as a Unix timestamp, and in which unit.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct TimeFormat {
    pub(super) unit_ms: i64,
    absolute: bool,
}

impl TimeFormat {
    pub(super) const SECONDS: TimeFormat = TimeFormat { unit_ms: 1000, absolute: false };
    pub(super) const MS: TimeFormat = TimeFormat { unit_ms: 1, absolute: false };
    pub(super) const UNIX_SECONDS: TimeFormat = TimeFormat { unit_ms: 1000, absolute: true };
    pub(super) const UNIX_MS: TimeFormat = TimeFormat { unit_ms: 1, absolute: true };

    /// Converts a time argument to an expiration time, which may be in the past. A duration is
    /// relative to the log time `now_ms`. Returns `None` on overflow.
    pub(super) fn deadline(self, time: i64, now_ms: u64) -> Option<ExpiresAt> {
        let base_ms = if self.absolute { 0 } else { now_ms as i64 };
        let ms = time.checked_mul(self.unit_ms)?.checked_add(base_ms)?.max(1) as u64;
        Some(if self.absolute { ExpiresAt::at_unix_ms(ms) } else { ExpiresAt::at_log_ms(ms) })
    }

    /// Converts a future expiration time to a TTL or Unix timestamp in milliseconds.
    pub(super) fn reported_ms(self, view: View<'_>, expires: ExpiresAt) -> u64 {
        match self.absolute {
            true => expires.unix_ms(view.wall_offset_ms()),
            false => expires.log_ms(view.wall_offset_ms()) - view.now_ms(),
        }
    }
}

/// The condition under which a new expiration time replaces the old one (`NX`, `XX`, `GT` or `LT`).
#[derive(Clone, Copy)]
pub(super) enum Condition {
    HasNoExpiry,
    HasExpiry,
    IsLater,
    IsSooner,
}

impl Condition {
    pub(super) const ALL: [Condition; 4] =
        [Self::HasNoExpiry, Self::HasExpiry, Self::IsLater, Self::IsSooner];

    pub(super) fn name(self) -> &'static str {
        match self {
            Condition::HasNoExpiry => "nx",
            Condition::HasExpiry => "xx",
            Condition::IsLater => "gt",
            Condition::IsSooner => "lt",
        }
    }

    /// Whether the condition allows replacing the expiration time `old` with `new`. No expiration
    /// counts as an infinite TTL.
    pub(super) fn is_met(self, old: ExpiresAt, new: ExpiresAt, wall_offset_ms: i64) -> bool {
        match self {
            Condition::HasNoExpiry => old.is_never(),
            Condition::HasExpiry => !old.is_never(),
            Condition::IsLater => {
                !old.is_never() && new.log_ms(wall_offset_ms) > old.log_ms(wall_offset_ms)
            }
            Condition::IsSooner => {
                old.is_never() || new.log_ms(wall_offset_ms) < old.log_ms(wall_offset_ms)
            }
        }
    }
}

pub(super) fn invalid_time_error(command: &[u8]) -> Stop {
    let command = for_display(command).to_ascii_lowercase();
    error(format!("ERR invalid expire time in '{command}' command"))
}

/// `EXPIRE key time [NX | XX | GT | LT] …`. If there are several conditions, all must be met.
fn expire(
    mut args: Args<'_>,
    db: Access<Db<'_>>,
    reply: &mut ReplyWriter,
    form: TimeFormat,
) -> Outcome {
    let (command, [key, time]) = (args.command_name(), args.words()?);
    let are_set = parse_conditions(args)?;
    let (time, mut db) = (integer(time)?, db.open()?);
    let expires =
        form.deadline(time, db.view().now_ms()).ok_or_else(|| invalid_time_error(command))?;
    let wall_offset_ms = db.view().wall_offset_ms();
    let Some(old) = db.find(key) else {
        reply.integer(0);
        return Ok(());
    };
    let mut conditions = Condition::ALL.into_iter().zip(are_set);
    let is_met =
        conditions.all(|(it, is_set)| !is_set || it.is_met(old.expires(), expires, wall_offset_ms));
    if is_met {
        db.set_expires(key, expires)?;
    }
    reply.integer(is_met.into());
    Ok(())
}

/// Returns which of the options `NX`, `XX`, `GT` and `LT` are set.
fn parse_conditions(options: Args<'_>) -> Outcome<[bool; 4]> {
    let mut conditions = [false; 4];
    for option in options {
        let known =
            Condition::ALL.iter().position(|it| option.eq_ignore_ascii_case(it.name().as_bytes()));
        let unknown = || error(format!("ERR Unsupported option {}", for_display(option)));
        conditions[known.ok_or_else(unknown)?] = true;
    }
    let conflict = match conditions {
        [true, others @ ..] if others.contains(&true) => "NX and XX, GT or LT",
        [_, _, true, true] => "GT and LT",
        conditions => return Ok(conditions),
    };
    Err(error(format!("ERR {conflict} options at the same time are not compatible")))
}

/// `PERSIST key`
fn persist(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (key, mut db) = (args.word()?, db.open()?);
    let has_deadline = db.find(key).is_some_and(|old| !old.expires().is_never());
    if has_deadline {
        db.set_expires(key, ExpiresAt::NEVER)?;
    }
    reply.integer(has_deadline.into());
    Ok(())
}

/// `TTL key` and its variants.
fn ttl(
    mut args: Args<'_>,
    view: Access<View<'_>>,
    reply: &mut ReplyWriter,
    form: TimeFormat,
) -> Outcome {
    let view = view.open()?;
    let record = view.find(args.word()?)?;
    let Some(record) = record.filter(|record| !record.expires().is_never()) else {
        reply.integer(if record.is_some() { -1 } else { -2 });
        return Ok(());
    };
    let ms = form.reported_ms(view, record.expires());
    let unit_ms = form.unit_ms as u64;
    reply.integer(((ms + unit_ms / 2) / unit_ms) as i64);
    Ok(())
}
