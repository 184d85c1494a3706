//! The commands that set or show when a key expires (its deadline).

use crate::resp::Reply;
use crate::resp::number::integer;
use crate::spec::{Access, Keys, Outcome, Since, Spec, key, read, shown, write};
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

#[derive(Clone, Copy, PartialEq)]
pub(super) struct TimeForm {
    seconds: bool,
    absolute: bool,
}

impl TimeForm {
    pub(super) const SECONDS: TimeForm = TimeForm { seconds: true, absolute: false };
    pub(super) const MS: TimeForm = TimeForm { seconds: false, absolute: false };
    pub(super) const UNIX_SECONDS: TimeForm = TimeForm { seconds: true, absolute: true };
    pub(super) const UNIX_MS: TimeForm = TimeForm { seconds: false, absolute: true };
}

/// The time when a key expires, as the client has sent it. If `value` is a duration, it begins at
/// the time stamp of the log entry.
#[derive(Clone, Copy)]
pub(super) struct Deadline<'a> {
    value: i64,
    form: TimeForm,
    /// The name of the command, for the error text.
    command: &'a [u8],
}

impl<'a> Deadline<'a> {
    /// Parses an option such as `EX 10`. The number must be positive and fit into an `i64` in ms.
    pub(super) fn parse(form: TimeForm, text: &[u8], command: &'a [u8]) -> Result<Self, Reply> {
        let deadline = Deadline { value: integer(text)?, form, command };
        let max = if form.seconds { i64::MAX / 1000 } else { i64::MAX };
        if (1..=max).contains(&deadline.value) { Ok(deadline) } else { Err(deadline.invalid()) }
    }

    /// Converts the deadline, which may be in the past. A time before 1970 becomes the first
    /// millisecond of 1970. Returns an error if the number is too large.
    pub(super) fn expires(self, store: &Store) -> Result<ExpiresAt, Reply> {
        let unit_ms = if self.form.seconds { 1000 } else { 1 };
        let base_ms = if self.form.absolute { 0 } else { store.time_ms() as i64 };
        let moment_ms = self.value.checked_mul(unit_ms).and_then(|ms| ms.checked_add(base_ms));
        let at = if self.form.absolute { ExpiresAt::at_wall_ms } else { ExpiresAt::at_log_ms };
        Ok(at(moment_ms.ok_or_else(|| self.invalid())?.max(1) as u64))
    }

    fn invalid(self) -> Reply {
        let command = shown(self.command).to_ascii_lowercase();
        Reply::error(format!("ERR invalid expire time in '{command}' command"))
    }
}

fn expire(argv: &[&[u8]], store: Access<&mut Store>, form: TimeForm) -> Outcome {
    let condition = condition(&argv[3..])?;
    let deadline = Deadline { value: integer(argv[2])?, form, command: argv[0] };
    let store = store.open()?;
    let (expires, behind_ms) = (deadline.expires(store)?, store.behind_ms());
    let Some(old) = store.live(argv[1]) else { return Ok(Reply::Integer(0)) };
    let new_ms = expires.log_ms(behind_ms);
    let old_ms = (!old.expires().is_never()).then(|| old.expires().log_ms(behind_ms));
    let holds = (!condition.if_none || old_ms.is_none())
        && (!condition.if_some || old_ms.is_some())
        // For `GT`, a key without a deadline expires later than any other key.
        && (!condition.if_later || old_ms.is_some_and(|old_ms| new_ms > old_ms))
        && (!condition.if_sooner || old_ms.is_none_or(|old_ms| new_ms < old_ms));
    if holds {
        store.set_expires(argv[1], expires);
    }
    Ok(Reply::Integer(holds.into()))
}

/// The options `NX`, `XX`, `GT` and `LT` of `EXPIRE`. If several are set, all must be met.
#[derive(Default)]
struct Condition {
    if_none: bool,
    if_some: bool,
    if_later: bool,
    if_sooner: bool,
}

fn condition(options: &[&[u8]]) -> Result<Condition, Reply> {
    let mut condition = Condition::default();
    for option in options {
        if option.eq_ignore_ascii_case(b"nx") {
            condition.if_none = true;
        } else if option.eq_ignore_ascii_case(b"xx") {
            condition.if_some = true;
        } else if option.eq_ignore_ascii_case(b"gt") {
            condition.if_later = true;
        } else if option.eq_ignore_ascii_case(b"lt") {
            condition.if_sooner = true;
        } else {
            return Err(Reply::error(format!("ERR Unsupported option {}", shown(option))));
        }
    }
    if condition.if_none && (condition.if_some || condition.if_later || condition.if_sooner) {
        return Err(Reply::error(
            "ERR NX and XX, GT or LT options at the same time are not compatible",
        ));
    }
    if condition.if_later && condition.if_sooner {
        return Err(Reply::error("ERR GT and LT options at the same time are not compatible"));
    }
    Ok(condition)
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
    Ok(Reply::Integer(if form.seconds { (ms + 500) / 1000 } else { ms } as i64))
}
