//! The sequential model for the linearizability checker: each action's effect and correct response.

use bytes::Bytes;

use crate::history::{Action, Response};

/// The value of a key. `None` if the key does not exist.
pub(super) type Value = Option<Bytes>;

/// Applies an action to a key whose value is `old`. Returns the new value and the response, or
/// `None` if Redis would reply with an error, in which case nothing changes.
pub(super) fn apply(old: &Value, action: &Action) -> Option<(Value, Response)> {
    Some(match action {
        Action::Set(value) => (Some(value.clone()), Response::Stored),
        Action::SetIfEq(expected, value) => match old.as_ref() == Some(expected) {
            true => (Some(value.clone()), Response::Stored),
            false => (old.clone(), Response::Value(None)),
        },
        Action::Get => (old.clone(), Response::Value(old.clone())),
        Action::Del => (None, Response::Number(old.is_some().into())),
        Action::Incr => {
            let digits = old.as_deref().unwrap_or(b"0");
            let number: i64 = std::str::from_utf8(digits).ok()?.parse().ok()?;
            let next = number.checked_add(1)?;
            (Some(next.to_string().into()), Response::Number(next))
        }
        Action::Append(token) => {
            let value = [old.as_deref().unwrap_or_default(), token].concat();
            let length = value.len() as i64;
            (Some(value.into()), Response::Number(length))
        }
        Action::All(_) => {
            unreachable!("the search calls this function for each step of a transaction")
        }
    })
}
