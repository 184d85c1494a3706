//! The commands that set or show when a key expires (its deadline).

use crate::resp::Reply;
use crate::resp::number::integer;
use crate::spec::{
    Access, Keys, Outcome, Since, Spec, has_option, key, keyword, read, shown, write,
};
use crate::store::{ExpiresAt, Store, View};

const WRITES: &str = "write fast @keyspace";
const READS: &str = "readonly fast @keyspace";
const WRITTEN: &[Keys] = &[key(1, "RW update")];
const READ: &[Keys] = &[key(1, "RO access")];

pub(super) const COMMANDS: &[Spec] = &[
    write("expire", -3, Since(1), WRITES, |argv, store| expire(argv, store, TimeForm::SECONDS))
        .keys_at(WRITTEN),
    write("pexpire", -3, Since(1), WRITES, |argv, store| expire(argv, store, TimeForm::MS))
        .keys_at(WRITTEN),
    write("expireat", -3, Since(1), WRITES, |argv, store| {
        expire(argv, store, TimeForm::UNIX_SECONDS)
    })
    .keys_at(WRITTEN),
    write("pexpireat", -3, Since(1), WRITES, |argv, store| expire(argv, store, TimeForm::UNIX_MS))
        .keys_at(WRITTEN),
    write("persist", 2, Since(1), WRITES, persist).keys_at(WRITTEN),
    read("ttl", 2, Since(1), READS, |argv, view| ttl(argv, view, TimeForm::SECONDS))
        .keys_at(READ)
        .tips("nondeterministic_output"),
    read("pttl", 2, Since(1), READS, |argv, view| ttl(argv, view, TimeForm::MS))
        .keys_at(READ)
        .tips("nondeterministic_output"),
    read("expiretime", 2, Since(1), READS, |argv, view| ttl(argv, view, TimeForm::UNIX_SECONDS))
        .keys_at(READ),
    read("pexpiretime", 2, Since(1), READS, |argv, view| ttl(argv, view, TimeForm::UNIX_MS))
        .keys_at(READ),
];

/// How a command writes a time: as a duration, or as the time since 1970.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct TimeForm {
    unit_ms: i64,
    absolute: bool,
}

impl TimeForm {
    pub(super) const SECONDS: TimeForm = TimeForm { unit_ms: 1000, absolute: false };
    pub(super) const MS: TimeForm = TimeForm { unit_ms: 1, absolute: false };
    pub(super) const UNIX_SECONDS: TimeForm = TimeForm { unit_ms: 1000, absolute: true };
    pub(super) const UNIX_MS: TimeForm = TimeForm { unit_ms: 1, absolute: true };

    /// Converts a time to a deadline, which may be in the past. A duration begins at the log time
    /// `now_ms`. Returns `None` if the number is too large.
    pub(super) fn deadline(self, time: i64, now_ms: u64) -> Option<ExpiresAt> {
        let base_ms = if self.absolute { 0 } else { now_ms as i64 };
        let ms = time.checked_mul(self.unit_ms)?.checked_add(base_ms)?.max(1) as u64;
        Some(if self.absolute { ExpiresAt::at_wall_ms(ms) } else { ExpiresAt::at_log_ms(ms) })
    }
}

pub(super) fn invalid_time(command: &[u8]) -> Reply {
    let command = shown(command).to_ascii_lowercase();
    Reply::error(format!("ERR invalid expire time in '{command}' command"))
}

/// `EXPIRE key time [NX | XX | GT | LT] …`. If there are several conditions, all must be met.
fn expire(argv: &[&[u8]], store: Access<&mut Store>, form: TimeForm) -> Outcome {
    let [if_none, if_some, if_later, if_sooner] = conditions(&argv[3..])?;
    let (time, store) = (integer(argv[2])?, store.open()?);
    let expires = form.deadline(time, store.time_ms()).ok_or_else(|| invalid_time(argv[0]))?;
    let behind_ms = store.behind_ms();
    let Some(old) = store.live(argv[1]) else { return Ok(Reply::Integer(0)) };
    let new_ms = expires.log_ms(behind_ms);
    let old_ms = (!old.expires().is_never()).then(|| old.expires().log_ms(behind_ms));
    let holds = (!if_none || old_ms.is_none())
        && (!if_some || old_ms.is_some())
        // For `GT`, a key without a deadline expires later than any other key.
        && (!if_later || old_ms.is_some_and(|old_ms| new_ms > old_ms))
        && (!if_sooner || old_ms.is_none_or(|old_ms| new_ms < old_ms));
    if holds {
        store.set_expires(argv[1], expires);
    }
    Ok(Reply::Integer(holds.into()))
}

/// Returns which of the options `NX`, `XX`, `GT` and `LT` are set.
fn conditions(options: &[&[u8]]) -> Result<[bool; 4], Reply> {
    let is_known = |option: &[u8]| matches!(&keyword(option)[..], b"nx" | b"xx" | b"gt" | b"lt");
    if let Some(option) = options.iter().find(|option| !is_known(option)) {
        return Err(Reply::error(format!("ERR Unsupported option {}", shown(option))));
    }
    let conflict = match ["nx", "xx", "gt", "lt"].map(|name| has_option(options, name)) {
        [true, others @ ..] if others.contains(&true) => "NX and XX, GT or LT",
        [_, _, true, true] => "GT and LT",
        conditions => return Ok(conditions),
    };
    Err(Reply::error(format!("ERR {conflict} options at the same time are not compatible")))
}

fn persist(argv: &[&[u8]], store: Access<&mut Store>) -> Outcome {
    let store = store.open()?;
    let has_deadline = store.live(argv[1]).is_some_and(|old| !old.expires().is_never());
    if has_deadline {
        store.set_expires(argv[1], ExpiresAt::NEVER);
    }
    Ok(Reply::Integer(has_deadline.into()))
}

fn ttl(argv: &[&[u8]], view: Access<View<'_>>, form: TimeForm) -> Outcome {
    let view = view.open()?;
    let Some(record) = view.find(argv[1])? else { return Ok(Reply::Integer(-2)) };
    if record.expires().is_never() {
        return Ok(Reply::Integer(-1));
    }
    let ms = match form.absolute {
        true => record.expires().moment_ms(view.behind_ms()),
        // The key has at least 1 ms left, because `find` returns no key that has expired by this
        // clock.
        false => record.expires().log_ms(view.behind_ms()) - view.now_ms,
    };
    let unit_ms = form.unit_ms as u64;
    Ok(Reply::Integer(((ms + unit_ms / 2) / unit_ms) as i64))
}
