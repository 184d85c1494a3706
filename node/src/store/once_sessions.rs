//! `ONCE` executes a command only once, even if the client retries it. The sessions of `ONCE` are a
//! part of the replicated state.
//!
//! The client numbers the commands of a session: 1, 2, 3, and so on. A command is executed only if
//! it has the next number. A retry gets the first reply again, even from a new leader.
//!
//! If there are too many sessions, a new one replaces the session that was not used for the longest
//! time. If all sessions were used within the last minute, the new one is refused.
//!
//! The sessions are the records of a second [`Keyspace`], so they are hashed, copied and removed in
//! the same way as keys. The key of such a record is the id, and its value is a [`Session`].

use std::collections::VecDeque;
use std::sync::Arc;

use borsh::{BorshDeserialize, BorshSerialize};
use rules::{required, rule};
use xxhash_rust::xxh3::xxh3_128;

use super::keyspace::Keyspace;
use super::{ExpiresAt, MemoryIsFull, Record, Store, natural};
use crate::resp::Reply;

const SESSIONS_MAX: usize = 4_096;
const REPLIES_MAX: u64 = 64;
/// Maximum size of the replies that a session keeps. A larger reply is not kept.
const REPLY_BYTES_MAX: usize = 16 << 10;
/// A session expires if it is not used for this long.
const IDLE_MS_MAX: u64 = 3_600_000;
/// A new session may replace a session that was not used for this long.
const IDLE_MS_EVICTED: u64 = 60_000;
const EXPIRED_PER_ENTRY: usize = 16;

#[derive(Clone, Default)]
pub(super) struct OnceSessions {
    pub(super) keyspace: Keyspace,
    /// The highest session id that was ever used.
    pub(super) last_id: u64,
}

#[derive(Default, BorshSerialize, BorshDeserialize)]
struct Session {
    /// Number of the last command that was executed in this session.
    last: u64,
    replies: VecDeque<KeptReply>,
}

#[derive(BorshSerialize, BorshDeserialize)]
struct KeptReply {
    number: u64,
    /// Hash of the command with its arguments. A retry must have the same hash.
    command: u128,
    reply: Reply,
}

impl Store {
    /// The id of a new session is the slot of the log entry, or `last_id + 1` if that is higher.
    pub(crate) fn open_session(&mut self) -> Reply {
        let OnceSessions { keyspace, last_id } = Arc::make_mut(&mut self.sessions);
        if keyspace.table.len() >= SESSIONS_MAX {
            // The session with the first deadline was not used for the longest time.
            keyspace.remove_due(self.time_ms + IDLE_MS_MAX - IDLE_MS_EVICTED, 0, 1);
        }
        if keyspace.table.len() >= SESSIONS_MAX {
            return Reply::error(format!(
                "ONCEFULL no session was opened, because all {SESSIONS_MAX} sessions were used \
                 within the last minute: use one session for several clients, or try again later"
            ));
        }
        let id = self.keyspace.key_versions.slot.max(*last_id + 1);
        *last_id = id;
        self.save_session(id, &Session::default());
        Reply::Integer(id as i64)
    }

    /// Returns the reply to the retry of a `ONCE` command that was executed. A node can send it
    /// without a log entry, even if its store lags behind. Returns `None` if the command may still
    /// be executed.
    pub fn settled_once(&self, id: u64, number: u64, argv: &[&[u8]]) -> Option<Reply> {
        self.session(id).filter(|session| number <= session.last)?.judge(id, number, digest(argv))
    }

    /// Calls `execute` for a command in a session if it has the next number. For a retry, returns
    /// the first reply again, or an error if this reply is no longer stored. A command that is
    /// refused because the memory is full does not use its number.
    pub(crate) fn once(
        &mut self,
        (id, number): (u64, u64),
        argv: &[&[u8]],
        execute: impl FnOnce(&mut Store) -> Result<Reply, MemoryIsFull>,
    ) -> Result<Reply, MemoryIsFull> {
        let Some(mut session) = self.session(id) else {
            let error = Reply::error(format!(
                "ONCEEXPIRED session {id} does not exist or has expired: it is unknown whether \
                 this command was executed before"
            ));
            return rule!(ExpiredSessionExecutesNothing, Ok(error), instead_of = execute(self));
        };
        let command = digest(argv);
        let result = match session.judge(id, number, command) {
            Some(known) => Ok(known),
            None => execute(self).inspect(|reply| session.keep(number, command, reply)),
        };
        self.save_session(id, &session);
        result
    }

    pub(super) fn remove_expired_sessions(&mut self) {
        Arc::make_mut(&mut self.sessions).keyspace.remove_due(self.time_ms, 0, EXPIRED_PER_ENTRY);
    }

    /// Returns `None` if the session does not exist or has expired.
    fn session(&self, id: u64) -> Option<Session> {
        let saved = self.sessions.keyspace.find(&id.to_le_bytes())?.string().ok()?;
        borsh::from_slice(saved.value).ok().filter(|_| !self.has_expired(saved.expires))
    }

    /// Stores a session that was used just now.
    fn save_session(&mut self, id: u64, session: &Session) {
        let (key, value) = (id.to_le_bytes(), borsh::to_vec(session).expect("a session is short"));
        let expires = ExpiresAt::at_log_ms(self.time_ms + IDLE_MS_MAX);
        let record = Record::new(natural(&key, &value, expires));
        Arc::make_mut(&mut self.sessions).keyspace.put(&key, record);
    }
}

impl Session {
    /// Returns the reply to a command that must not be executed, and `None` for any other command.
    fn judge(&self, id: u64, number: u64, command: u128) -> Option<Reply> {
        let error = match self.replies.iter().find(|kept| kept.number == number) {
            Some(kept) if required!(OnceNumberNamesOneCommand, kept.command == command) => {
                return Some(kept.reply.clone());
            }
            Some(_) => format!(
                "ONCEOTHER number {number} of session {id} was used for another command, so this \
                 command was not executed"
            ),
            None if required!(OnlyNextNumberIsExecuted, number == self.last + 1) => return None,
            None if number <= self.last => format!(
                "ONCEDONE number {number} of session {id} was executed, but its reply is no longer \
                 stored"
            ),
            None => format!(
                "ONCEGAP number {number} of session {id} was not executed: send number {} first",
                self.last + 1
            ),
        };
        Some(Reply::error(error))
    }

    fn keep(&mut self, number: u64, command: u128, reply: &Reply) {
        self.last = number;
        if saved_bytes(reply) <= REPLY_BYTES_MAX {
            self.replies.push_back(KeptReply { number, command, reply: reply.clone() });
        }
        while let Some(oldest) = self.replies.front()
            && (oldest.number + REPLIES_MAX <= number || self.bytes() > REPLY_BYTES_MAX)
        {
            self.replies.pop_front();
        }
    }

    fn bytes(&self) -> usize {
        self.replies.iter().map(|kept| saved_bytes(&kept.reply)).sum()
    }
}

fn saved_bytes(reply: &Reply) -> usize {
    borsh::object_length(reply).unwrap_or(usize::MAX)
}

fn digest(argv: &[&[u8]]) -> u128 {
    xxh3_128(&borsh::to_vec(argv).expect("a command is shorter than 2 GiB"))
}

#[cfg(test)]
mod tests;
