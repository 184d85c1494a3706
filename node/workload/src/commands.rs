//! Translates the linearizability checker's actions into Redis commands, and their replies into
//! responses. A key holds a string unless its suffix selects one of the [`encodings`].

use bytes::Bytes;
use redis_client::Command;
use redis_client::resp::Reply;

use crate::encodings;
use crate::history::{Action, Response};

/// Returns the Redis command for an action. Panics for [`Action::All`], which is not a single
/// command.
pub fn command(key: &Bytes, action: &Action) -> Command {
    if let Some(encoding) = encodings::of(key) {
        return encoding.command(key, action);
    }
    let word = Bytes::from_static;
    let key = key.clone();
    match action {
        Action::Set(value) => vec![word(b"SET"), key, value.clone()],
        Action::SetIfEq(expected, value) => {
            vec![word(b"SET"), key, value.clone(), word(b"IFEQ"), expected.clone()]
        }
        Action::Get => vec![word(b"GET"), key],
        Action::Del => vec![word(b"DEL"), key],
        Action::Incr => vec![word(b"INCR"), key],
        Action::Append(token) => vec![word(b"APPEND"), key, token.clone()],
        Action::All(_) => panic!("a transaction is not a single command"),
    }
}

/// Translates `reply` into the response to `action`. Returns `None` if the command could never
/// produce this reply.
pub fn response(key: &[u8], action: &Action, reply: &Reply) -> Option<Response> {
    if let Some(encoding) = encodings::of(key) {
        return encoding.response(action, reply);
    }
    match (action, reply) {
        (Action::Set(_) | Action::SetIfEq(..), Reply::Simple(ok)) if ok == "OK" => {
            Some(Response::Stored)
        }
        (Action::Get, Reply::Bulk(value)) => Some(Response::Value(Some(value.clone()))),
        (Action::Get | Action::SetIfEq(..), Reply::Nil) => Some(Response::Value(None)),
        (Action::Del | Action::Incr | Action::Append(_), Reply::Integer(number)) => {
            Some(Response::Number(*number))
        }
        (Action::All(actions), Reply::Array(replies)) if actions.len() == replies.len() => {
            let each = actions.iter().zip(replies);
            let responses = each.map(|((key, action), reply)| response(key, action, reply));
            responses.collect::<Option<Vec<Response>>>().map(Response::All)
        }
        _ => None,
    }
}
