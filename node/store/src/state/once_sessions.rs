//! `ONCE` executes a command only once, even if the client retries it. The sessions of `ONCE` are a
//! part of the replicated state.
//!
//! The client numbers the commands of a session: 1, 2, 3, and so on. A command is executed only if
//! it has the next number. A retry gets the first reply again, even from a new leader.
//!
//! If there are too many sessions, a new one replaces the session that was not used for the longest
//! time. If all sessions were used within the last minute, the new one is refused.
//!
//! The sessions are the records of a hidden database, so they are hashed, copied and removed in the
//! same way as keys. The key of such a record has the ids of the session and of its user. So no other
//! user can read its replies or use its numbers. The value is a [`Session`].

use std::collections::VecDeque;

use borsh::{BorshDeserialize, BorshSerialize};
use rules::{required, rule};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::execution::{Outcome, error};
use super::{LoginId, Sender, Store};
use crate::keyspace::{ExpiresAt, Record, SESSIONS, natural};
use crate::resp::{Command, Reply, ReplyWriter};

const SESSIONS_MAX: usize = 4_096;
const REPLIES_MAX: u64 = 64;
/// Maximum size of the replies that a session keeps. A larger reply is not kept.
const REPLY_BYTES_MAX: usize = 16 << 10;
/// A session expires if it is not used for this long.
const IDLE_MS_MAX: u64 = 3_600_000;
/// A new session may replace a session that was not used for this long.
const IDLE_MS_EVICTED: u64 = 60_000;
const EXPIRED_PER_ENTRY: usize = 16;

#[derive(Default, BorshSerialize, BorshDeserialize)]
struct Session {
    /// Number of the last command that was executed in this session.
    last: u64,
    replies: VecDeque<KeptReply>,
}

#[derive(BorshSerialize, BorshDeserialize)]
struct KeptReply {
    number: u64,
    /// Hash of the command with its arguments and its database. A retry must have the same hash.
    command: u128,
    /// The encoded reply.
    reply: Vec<u8>,
}

impl Store {
    /// The id of a new session is the slot of the log entry, or `last_id + 1` if that is higher.
    pub(crate) fn open_session(&mut self, login: LoginId) -> Outcome<u64> {
        let is_full = |store: &Store| store.keyspace.database(SESSIONS).table.len() >= SESSIONS_MAX;
        if is_full(self) {
            // The session with the first deadline was not used for the longest time.
            self.keyspace.remove_due(SESSIONS, self.time_ms + IDLE_MS_MAX - IDLE_MS_EVICTED, 0);
        }
        if is_full(self) {
            return Err(error(format!(
                "ONCEFULL no session was opened, because all {SESSIONS_MAX} sessions were used \
                 within the last minute: use one session for several clients, or try again later"
            )));
        }
        self.last_session_id = self.keyspace.key_versions.slot.max(self.last_session_id + 1);
        self.save_session(login, self.last_session_id, &Session::default());
        Ok(self.last_session_id)
    }

    /// Returns the reply to the retry of a `ONCE` command that was executed. A node can send it
    /// without a log entry, even if its store lags behind. Returns `None` if the command may still
    /// be executed.
    pub fn settled_once(
        &self,
        (id, number): (u64, u64),
        (Sender { login, db }, command): (Sender, Command<'_>),
    ) -> Option<Reply> {
        self.session(login, id).filter(|session| number <= session.last)?.judge(
            id,
            number,
            digest((db, command)),
        )
    }

    /// Calls `execute` for a command in a session if it has the next number. For a retry, returns
    /// the first reply again, or an error if this reply is no longer stored. A command that is
    /// stopped by a limit does not use its number.
    pub(crate) fn once(
        &mut self,
        (id, number): (u64, u64),
        (Sender { login, db }, command): (Sender, Command<'_>),
        reply: &mut ReplyWriter,
        execute: impl FnOnce(&mut Store, &mut ReplyWriter) -> Outcome,
    ) -> Outcome {
        let Some(mut session) = self.session(login, id) else {
            let expired = error(format!(
                "ONCEEXPIRED session {id} does not exist or has expired: it is unknown whether \
                 this command was executed before"
            ));
            return rule!(
                ExpiredSessionExecutesNothing,
                Err(expired),
                instead_of = execute(self, reply)
            );
        };
        let command = digest((db, command));
        if let Some(known) = session.judge(id, number, command) {
            known.write(reply);
        } else {
            // Every node must keep the reply, even if it has no client for it.
            let mut own =
                ReplyWriter::new(reply.protocol(), reply.room_bytes().max(REPLY_BYTES_MAX));
            execute(self, &mut own)?;
            let kept = own.as_short().filter(|_| own.len_bytes() <= REPLY_BYTES_MAX);
            session.keep(number, command, kept);
            reply.append(own);
        }
        self.save_session(login, id, &session);
        Ok(())
    }

    pub(super) fn remove_expired_sessions(&mut self) {
        for _ in 0..EXPIRED_PER_ENTRY {
            if self.keyspace.remove_due(SESSIONS, self.time_ms, 0).is_none() {
                break;
            }
        }
    }

    /// Returns `None` if the session does not exist or has expired.
    fn session(&self, login: LoginId, id: u64) -> Option<Session> {
        let saved = self.keyspace.find(SESSIONS, &self.session_key(login, id))?.string().ok()?;
        borsh::from_slice(saved.value).ok().filter(|_| !self.has_expired(saved.expires))
    }

    fn session_key(&self, login: LoginId, id: u64) -> Vec<u8> {
        [&id.to_le_bytes()[..], &self.users.id_of(login).to_le_bytes()].concat()
    }

    /// Stores a session that was used just now.
    fn save_session(&mut self, login: LoginId, id: u64, session: &Session) {
        let (key, value) =
            (self.session_key(login, id), borsh::to_vec(session).expect("a session is short"));
        let expires = ExpiresAt::at_log_ms(self.time_ms + IDLE_MS_MAX);
        let record = Record::new(natural(&key, &value, expires));
        self.keyspace.put(SESSIONS, &key, record);
    }
}

impl Session {
    /// Returns the reply to a command that must not be executed, and `None` for any other command.
    fn judge(&self, id: u64, number: u64, command: u128) -> Option<Reply> {
        let error = match self.replies.iter().find(|kept| kept.number == number) {
            Some(kept) if required!(OnceNumberNamesOneCommand, kept.command == command) => {
                // The retry may use another protocol than the first attempt.
                let encoded = || Reply::Encoded(kept.reply.to_vec().into());
                return Some(Reply::take(&mut &kept.reply[..]).unwrap_or_else(encoded));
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

    /// `reply` is `None` if it is too long to keep.
    fn keep(&mut self, number: u64, command: u128, reply: Option<&[u8]>) {
        self.last = number;
        self.replies.extend(reply.map(|reply| KeptReply {
            number,
            command,
            reply: reply.to_vec(),
        }));
        while let Some(oldest) = self.replies.front()
            && (oldest.number + REPLIES_MAX <= number || self.bytes() > REPLY_BYTES_MAX)
        {
            self.replies.pop_front();
        }
    }

    fn bytes(&self) -> usize {
        self.replies.iter().map(|kept| kept.reply.len()).sum()
    }
}

fn digest((db, command): (u8, Command<'_>)) -> u128 {
    xxh3_128_with_seed(command.encoded(), db.into())
}

#[cfg(test)]
mod tests;
