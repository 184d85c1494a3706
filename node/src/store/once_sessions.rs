//! `ONCE` executes a command only once, even if the client retries it. The sessions of `ONCE` are a
//! part of the replicated state.
//!
//! The client numbers the commands of a session: 1, 2, 3, and so on. A command is executed only if
//! it has the next number. A retry gets the first reply again, even from a new leader.
//!
//! If there are too many sessions, a new one replaces the session that was not used for the longest
//! time. If all sessions were used within the last minute, the new one is refused.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use borsh::{BorshDeserialize, BorshSerialize};
use rules::{required, rule};
use xxhash_rust::xxh3::xxh3_128;

use super::{MemoryIsFull, Store};
use crate::resp::Reply;

const SESSIONS_MAX: usize = 4_096;
const REPLIES_MAX: usize = 64;
/// Maximum size of the replies that a session keeps. A single larger reply is not kept at all.
const REPLY_BYTES_MAX: usize = 16 << 10;
/// A session expires if it is not used for this long.
const IDLE_MS_MAX: u64 = 3_600_000;
/// A new session may replace a session that was not used for this long.
const IDLE_MS_EVICTED: u64 = 60_000;
const EXPIRED_PER_ENTRY: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq)]
struct KeptReply {
    number: u64,
    /// Hash of the command with its arguments. A retry must have the same hash.
    command: u128,
    reply: Box<[u8]>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OnceSession {
    id: u64,
    used_ms: u64,
    /// Number of the last command that was executed in this session.
    last: u64,
    replies: VecDeque<KeptReply>,
}

#[derive(Clone, Default)]
pub(super) struct OnceSessions {
    by_id: BTreeMap<u64, Arc<OnceSession>>,
    /// For each session, the time of its last use and its id.
    by_use: BTreeSet<(u64, u64)>,
    /// The highest session id that was ever used.
    pub(super) last_id: u64,
    /// The part of the state hash that comes from the sessions.
    pub(super) sum: u128,
}

impl Store {
    pub(crate) fn open_session(&mut self) -> Reply {
        let slot = self.keyspace.key_versions.slot;
        Arc::make_mut(&mut self.sessions).open(slot, self.time_ms)
    }

    /// Returns the reply to the retry of a `ONCE` command that was executed. A node can send it
    /// without a log entry, even if its store lags behind. Returns `None` if the command may still
    /// be executed.
    pub fn settled_once(&self, session: u64, number: u64, argv: &[&[u8]]) -> Option<Reply> {
        let last = self.sessions.by_id.get(&session)?.last;
        self.sessions.judge(session, number, digest(argv), self.time_ms).filter(|_| number <= last)
    }

    /// Calls `execute` for a command in a session if it has the next number. For a retry, returns
    /// the first reply again, or an error if this reply is no longer stored. A command that is
    /// refused because the memory is full does not use its number.
    pub(crate) fn once(
        &mut self,
        (session, number): (u64, u64),
        argv: &[&[u8]],
        execute: impl FnOnce(&mut Store) -> Result<Reply, MemoryIsFull>,
    ) -> Result<Reply, MemoryIsFull> {
        let command = digest(argv);
        let sessions = Arc::make_mut(&mut self.sessions);
        if let Some(known) = sessions.use_session(session, number, command, self.time_ms) {
            return Ok(known);
        }
        let reply = execute(self)?;
        Arc::make_mut(&mut self.sessions).keep(session, number, command, &reply);
        Ok(reply)
    }
}

impl OnceSessions {
    pub(super) fn expire(self: &mut Arc<Self>, time_ms: u64) {
        for _ in 0..EXPIRED_PER_ENTRY {
            let Some(&(used_ms, id)) = self.by_use.first() else { return };
            if used_ms + IDLE_MS_MAX > time_ms {
                return;
            }
            Arc::make_mut(self).remove(id);
        }
    }

    fn remove(&mut self, id: u64) -> Option<Arc<OnceSession>> {
        let session = self.by_id.remove(&id)?;
        self.by_use.remove(&(session.used_ms, id));
        self.sum = self.sum.wrapping_sub(session.weight());
        Some(session)
    }

    fn insert(&mut self, session: Arc<OnceSession>) {
        self.sum = self.sum.wrapping_add(session.weight());
        self.by_use.insert((session.used_ms, session.id));
        self.by_id.insert(session.id, session);
    }

    fn change(&mut self, id: u64, change: impl FnOnce(&mut OnceSession)) {
        if let Some(mut session) = self.remove(id) {
            change(Arc::make_mut(&mut session));
            self.insert(session);
        }
    }

    /// The id of a new session is the slot of the log entry, or `last_id + 1` if that is higher.
    fn open(&mut self, slot: u64, time_ms: u64) -> Reply {
        if self.by_id.len() >= SESSIONS_MAX {
            let is_idle = |(used_ms, _): &&(u64, u64)| used_ms + IDLE_MS_EVICTED <= time_ms;
            let Some(&(_, id)) = self.by_use.first().filter(is_idle) else {
                return Reply::error(format!(
                    "ONCEFULL no session was opened, because all {SESSIONS_MAX} sessions were used \
                     within the last minute: use one session for several clients, or try again \
                     later"
                ));
            };
            self.remove(id);
        }
        let id = slot.max(self.last_id + 1);
        self.set_last_id(id);
        let session = OnceSession { id, used_ms: time_ms, last: 0, replies: VecDeque::new() };
        self.insert(Arc::new(session));
        Reply::Integer(id as i64)
    }

    fn set_last_id(&mut self, id: u64) {
        let change = weight_of_last_id(id).wrapping_sub(weight_of_last_id(self.last_id));
        self.sum = self.sum.wrapping_add(change);
        self.last_id = id;
    }

    fn use_session(&mut self, id: u64, number: u64, command: u128, time_ms: u64) -> Option<Reply> {
        let known = self.judge(id, number, command, time_ms);
        self.change(id, |session| {
            if session.used_ms + IDLE_MS_MAX > time_ms {
                session.used_ms = time_ms;
            }
        });
        known
    }

    /// Returns the reply to a command that must not be executed, and `None` for any other command.
    fn judge(&self, id: u64, number: u64, command: u128, time_ms: u64) -> Option<Reply> {
        let is_alive = |session: &&Arc<OnceSession>| session.used_ms + IDLE_MS_MAX > time_ms;
        let Some(session) = self.by_id.get(&id).filter(is_alive) else {
            let error = Reply::error(format!(
                "ONCEEXPIRED session {id} does not exist or has expired: it is unknown whether \
                 this command was executed before"
            ));
            return rule!(ExpiredSessionExecutesNothing, Some(error));
        };
        let last = session.last;
        let error = match session.replies.iter().find(|kept| kept.number == number) {
            Some(kept) if required!(OnceNumberNamesOneCommand, kept.command == command) => {
                return Some(load_reply(&kept.reply));
            }
            Some(_) => format!(
                "ONCEOTHER number {number} of session {id} was used for another command, so this \
                 command was not executed"
            ),
            None if required!(OnlyNextNumberIsExecuted, number == last + 1) => return None,
            None if number <= last => format!(
                "ONCEDONE number {number} of session {id} was executed, but its reply is no longer \
                 stored"
            ),
            None => format!(
                "ONCEGAP number {number} of session {id} was not executed: send number {} first",
                last + 1
            ),
        };
        Some(Reply::error(error))
    }

    fn keep(&mut self, id: u64, number: u64, command: u128, reply: &Reply) {
        self.change(id, |session| {
            session.last = number;
            if let Some(reply) = save_reply(reply).filter(|reply| reply.len() <= REPLY_BYTES_MAX) {
                session.replies.push_back(KeptReply { number, command, reply });
            }
            while let Some(oldest) = session.replies.front()
                && (session.replies.len() > REPLIES_MAX
                    || session.bytes() > REPLY_BYTES_MAX
                    || oldest.number + REPLIES_MAX as u64 <= number)
            {
                session.replies.pop_front();
            }
        });
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &OnceSession> {
        self.by_id.values().map(Arc::as_ref)
    }

    pub(super) fn load_last_id(&mut self, saved: &[u8]) -> Option<()> {
        self.set_last_id(u64::from_le_bytes(saved.try_into().ok()?));
        Some(())
    }

    pub(super) fn load(&mut self, saved: &[u8]) -> Option<()> {
        let session = OnceSession::load(saved).ok()?;
        let is_new = !self.by_id.contains_key(&session.id) && self.by_id.len() < SESSIONS_MAX;
        is_new.then(|| self.insert(Arc::new(session)))
    }
}

impl OnceSession {
    fn bytes(&self) -> usize {
        self.replies.iter().map(|kept| kept.reply.len()).sum()
    }

    fn weight(&self) -> u128 {
        xxh3_128(&self.save())
    }

    pub(super) fn save(&self) -> Vec<u8> {
        let mut saved = Vec::with_capacity(32 + self.bytes() + 32 * self.replies.len());
        (self.id, self.used_ms, self.last).serialize(&mut saved).expect("a vector grows");
        for KeptReply { number, command, reply } in
            rule!(SnapshotContainsOnceReplies, self.replies.iter())
        {
            (number, command, reply).serialize(&mut saved).expect("a reply is short");
        }
        saved
    }

    fn load(mut saved: &[u8]) -> borsh::io::Result<OnceSession> {
        let (id, used_ms, last) = BorshDeserialize::deserialize(&mut saved)?;
        let mut replies = VecDeque::new();
        while !saved.is_empty() {
            let (number, command, reply) = BorshDeserialize::deserialize(&mut saved)?;
            replies.push_back(KeptReply { number, command, reply });
        }
        Ok(OnceSession { id, used_ms, last, replies })
    }
}

fn weight_of_last_id(id: u64) -> u128 {
    if id == 0 { 0 } else { xxh3_128(&id.to_le_bytes()) }
}

fn digest(argv: &[&[u8]]) -> u128 {
    let mut bytes = Vec::new();
    for argument in argv {
        bytes.extend_from_slice(&(argument.len() as u64).to_le_bytes());
        bytes.extend_from_slice(argument);
    }
    xxh3_128(&bytes)
}

/// Encodes a reply that a session keeps. Returns `None` for kinds of replies that no write returns.
fn save_reply(reply: &Reply) -> Option<Box<[u8]>> {
    let tagged = |tag: u8, bytes: &[u8]| Some([&[tag], bytes].concat().into_boxed_slice());
    match reply {
        Reply::Simple(text) => tagged(b'+', text.as_bytes()),
        Reply::Error(text) => tagged(b'-', text.as_bytes()),
        Reply::Integer(value) => tagged(b':', &value.to_le_bytes()),
        Reply::Bulk(bytes) => tagged(b'$', bytes),
        Reply::Null => tagged(b'_', &[]),
        _ => None,
    }
}

fn load_reply(saved: &[u8]) -> Reply {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned().into();
    match saved {
        [b'+', bytes @ ..] => Reply::Simple(text(bytes)),
        [b'-', bytes @ ..] => Reply::Error(text(bytes)),
        [b':', bytes @ ..] => Reply::Integer(bytes.try_into().map_or(0, i64::from_le_bytes)),
        [b'$', bytes @ ..] => Reply::bulk(bytes),
        _ => Reply::Null,
    }
}

#[cfg(test)]
mod tests;
