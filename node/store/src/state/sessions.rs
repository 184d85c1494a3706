//! Gateway sessions. They let the store execute each chunk of commands at most once, and let a
//! gateway find out whether a chunk was executed. `resp::gateway` defines the protocol. The replies
//! are not part of the state.
//!
//! A session never expires, because its client may block on a key for days. Sessions are
//! distributed over fixed-size *shards*. In a full shard, a new session evicts the least recently
//! used one. Shards are shared with copies of the store, so a change copies at most one shard.
//!
//! A session belongs to the user ID that used it last, and each user ID is guaranteed a *share* of
//! each shard. A user ID may exceed its share until another user ID needs the space.

use std::collections::BTreeMap;
use std::sync::Arc;

use borsh::{BorshDeserialize, BorshSerialize};
use rules::{required, rule};
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128_with_seed};

use super::{Store, UserId};
use crate::keyspace::Secret;
use crate::resp::gateway::{ChunkId, SessionId};

const SHARD_COUNT: usize = 256;
const SHARD_SESSIONS_MAX: usize = 256;
/// The number of sessions in each shard that a user ID is guaranteed. Across all shards, this is
/// 8,192 sessions.
const SHARE_SESSIONS: usize = 32;
/// When a shard is full, a new session may evict a session that has been idle for at least this
/// long.
const IDLE_MS_MIN: u64 = 60_000;

/// The limits that determine where a gateway's chunk of commands ends. All nodes must end it at the
/// same command, so changing them requires a new store version.
#[derive(Debug)]
pub struct ChunkLimits {
    /// A chunk ends after the command that brings its total reply size, or its total write work (in
    /// budget steps), up to these limits.
    pub reply_bytes_max: usize,
    pub write_steps_max: usize,
    /// A chunk ends before a read whose reply would exceed `read_bytes_max`, or that would take the
    /// chunk's total read work over `read_steps_max`.
    pub read_bytes_max: usize,
    pub read_steps_max: usize,
}

pub const CHUNK_LIMITS: ChunkLimits = ChunkLimits {
    reply_bytes_max: 256 << 10,
    write_steps_max: 128 * 1024,
    read_bytes_max: 64 << 10,
    read_steps_max: 4 * 1024,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "ERR the command was not executed, because gateways have used about {} sessions within the last \
     minute: let fewer clients write or wait at the same time",
    SHARD_COUNT * SHARD_SESSIONS_MAX
)]
pub struct TooManySessions;

/// The final outcome of a gateway's chunk of commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settled {
    Executed,
    /// The chunk was not executed, and never will be.
    Void,
    /// The session no longer exists, or has already seen a later chunk.
    Unknown,
}

#[derive(Clone, Copy, BorshSerialize, BorshDeserialize)]
struct Session {
    id: SessionId,
    /// The highest chunk number that was executed, or that was settled as never to be executed.
    last_number: u64,
    was_executed: bool,
    /// The log time at which the session was last used.
    used_ms: u64,
    /// The user ID that used the session last. Snapshots store it once per group of sessions, as
    /// the group's key.
    #[borsh(skip)]
    user_id: UserId,
    /// Which pops of the last chunk have been put back. Snapshots store it separately, unless it is
    /// empty.
    #[borsh(skip)]
    put_back: Indexes,
}

/// A set of positions in a chunk, with one bit for each.
type Indexes = [u8; 32];
const NO_INDEXES: Indexes = [0; 32];

/// Whether the elements of a pop may be returned to their key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PutBackClaim {
    Granted,
    AlreadyDone,
    /// The pop's chunk is not the last that its session has executed.
    Unknown,
}

/// The sessions of one shard, sorted by id.
type Shard = Vec<Session>;

#[derive(Clone)]
pub(super) struct Sessions {
    shards: Arc<[Arc<Shard>; SHARD_COUNT]>,
    /// The XOR of all session hashes.
    hash: u128,
}

impl Store {
    /// Creates a session, unless it already exists.
    pub fn open_session(&mut self, id: SessionId, user_id: UserId) -> Result<(), TooManySessions> {
        if rule!(OpenKeepsExistingSession, self.session(id).is_some()) {
            return Ok(());
        }
        let index = shard_of(self.keyspace.secret, id);
        let shard = &self.sessions.shards[index];
        if shard.len() >= SHARD_SESSIONS_MAX {
            let position =
                self.eviction_candidate(shard, self.owner(user_id)).ok_or(TooManySessions)?;
            self.sessions.remove(index, position);
        }
        self.use_sequence_number(ChunkId { session: id, number: 0 }, false, user_id);
        Ok(())
    }

    /// In store version 1, sessions do not belong to users.
    fn owner(&self, user_id: UserId) -> UserId {
        if self.version() >= 2 { user_id } else { UserId::OPEN }
    }

    /// Returns the index of the session to evict from a full shard in favor of a new session for
    /// `user_id`.
    fn eviction_candidate(&self, shard: &Shard, user_id: UserId) -> Option<usize> {
        let mut counts = BTreeMap::from([(user_id, 0)]);
        for session in shard {
            *counts.entry(session.user_id).or_default() += 1;
        }
        let is_beyond_share = |position: &usize| {
            let owner = shard[*position].user_id;
            let is_removed = owner != UserId::OPEN && self.users.of(owner).is_none();
            is_removed || required!(UserKeepsItsShareOfSessions, counts[&owner] > SHARE_SESSIONS)
        };
        let used_ms = |position: &usize| shard[*position].used_ms;
        let beyond_share = (0..shard.len()).filter(is_beyond_share).min_by_key(used_ms);
        if beyond_share.is_some()
            && rule!(UserGetsItsShareOfSessions, counts[&user_id] < SHARE_SESSIONS)
        {
            return beyond_share;
        }
        let oldest = beyond_share.or_else(|| (0..shard.len()).min_by_key(used_ms));
        oldest.filter(|position| self.time_ms.saturating_sub(used_ms(position)) >= IDLE_MS_MIN)
    }

    /// Whether a gateway's chunk of commands may be executed now: its session must exist, and its
    /// sequence number must be higher than any used so far.
    pub fn accepts_chunk(&self, id: ChunkId) -> bool {
        match self.session(id.session) {
            Some(session) => required!(OnlyHigherNumberIsExecuted, id.number > session.last_number),
            None => required!(UnknownSessionExecutesNothing, false),
        }
    }

    /// Marks a chunk's sequence number as used. Call this after executing commands from an
    /// [accepted](Store::accepts_chunk) chunk.
    pub fn note_executed_chunk(&mut self, id: ChunkId, user_id: UserId) {
        assert!(
            self.accepts_chunk(id),
            "{id:?} was executed, but its session is missing or has already used this number"
        );
        self.use_sequence_number(id, true, user_id);
    }

    /// Returns the final outcome of a gateway's chunk of commands. If the chunk has not been
    /// executed, invalidates its sequence number so that it never will be. Idempotent.
    pub fn settle_chunk(&mut self, id: ChunkId) -> Settled {
        let Some(&session) = self.session(id.session).filter(|it| it.last_number <= id.number)
        else {
            return rule!(
                UnknownSessionHasUnknownOutcome,
                Settled::Unknown,
                instead_of = Settled::Void
            );
        };
        let was_executed = session.was_executed && session.last_number == id.number;
        rule!(SettleMakesNumberVoid, self.use_sequence_number(id, was_executed, session.user_id));
        if was_executed { Settled::Executed } else { Settled::Void }
    }

    /// Records that the pop at `index` in an executed chunk is being put back. This is granted at
    /// most once.
    pub(crate) fn claim_put_back(&mut self, id: ChunkId, index: u8) -> PutBackClaim {
        let is_last = |it: &&Session| it.last_number == id.number && it.was_executed;
        let Some(&(mut session)) = self.session(id.session).filter(is_last) else {
            return PutBackClaim::Unknown;
        };
        let (byte, bit) = (&mut session.put_back[usize::from(index / 8)], 1 << (index % 8));
        if rule!(PopIsPutBackOnce, *byte & bit != 0) {
            return PutBackClaim::AlreadyDone;
        }
        *byte |= bit;
        self.sessions.put(self.keyspace.secret, session);
        PutBackClaim::Granted
    }

    pub fn clear_sessions(&mut self) {
        self.sessions = Sessions::default();
    }

    fn session(&self, id: SessionId) -> Option<&Session> {
        self.sessions.get(self.keyspace.secret, id)
    }

    fn use_sequence_number(&mut self, id: ChunkId, was_executed: bool, user_id: UserId) {
        let mut put_back = NO_INDEXES;
        if let Some(previous) = self.session(id.session) {
            let is_repeated =
                id.number == previous.last_number && was_executed == previous.was_executed;
            if rule!(SettleRemembersPutBack, is_repeated) {
                put_back = previous.put_back;
            }
            let is_allowed = id.number > previous.last_number || is_repeated;
            // Skip this assertion when a test has deliberately disabled either rule, because such
            // tests need the node to keep running to show the effect on clients.
            assert!(
                required!(
                    OpenKeepsExistingSession,
                    required!(OnlyHigherNumberIsExecuted, is_allowed)
                ),
                "{id:?} would move its session back from number {}, or change a final outcome",
                previous.last_number
            );
        }
        let session = Session {
            id: id.session,
            last_number: id.number,
            was_executed,
            used_ms: self.time_ms,
            user_id: self.owner(user_id),
            put_back,
        };
        self.sessions.put(self.keyspace.secret, session);
    }
}

/// Returns a session's shard index. The hash is seeded with a secret, so that a client cannot
/// deliberately fill one shard.
fn shard_of(secret: Secret, id: SessionId) -> usize {
    (xxh3_64_with_seed(&id.0.to_le_bytes(), secret.0) % SHARD_COUNT as u64) as usize
}

impl Session {
    fn hash(&self) -> u128 {
        let mut bytes = [0; 16 + 8 + 1 + 8];
        self.serialize(&mut &mut bytes[..]).expect("a serialized session has this length");
        let hash = xxh3_128_with_seed(&bytes, self.user_id.0.into());
        match self.put_back {
            NO_INDEXES => hash,
            indexes => hash ^ xxh3_128_with_seed(&indexes, hash as u64),
        }
    }
}

impl Default for Sessions {
    fn default() -> Sessions {
        let empty = Arc::default();
        Sessions { shards: Arc::new(std::array::from_fn(|_| Arc::clone(&empty))), hash: 0 }
    }
}

impl Sessions {
    fn get(&self, secret: Secret, id: SessionId) -> Option<&Session> {
        let shard = &self.shards[shard_of(secret, id)];
        shard.get(shard.binary_search_by_key(&id, |session| session.id).ok()?)
    }

    fn shard_mut(&mut self, index: usize) -> &mut Shard {
        Arc::make_mut(&mut Arc::make_mut(&mut self.shards)[index])
    }

    fn put(&mut self, secret: Secret, session: Session) {
        self.hash ^= session.hash();
        let shard = self.shard_mut(shard_of(secret, session.id));
        match shard.binary_search_by_key(&session.id, |other| other.id) {
            Ok(position) => self.hash ^= std::mem::replace(&mut shard[position], session).hash(),
            Err(position) => shard.insert(position, session),
        }
    }

    fn remove(&mut self, index: usize, position: usize) {
        self.hash ^= self.shard_mut(index).remove(position).hash();
    }

    /// Returns the sessions' contribution to the state hash, or 0 if there are none.
    pub(super) fn state_hash(&self) -> u128 {
        rule!(SnapshotContainsSessions, self.hash)
    }

    /// Returns the sessions as key-value pairs for a snapshot. A key is a user ID, or empty for
    /// [`UserId::OPEN`]. Each [`Session::put_back`] follows, with its session's id as the key.
    pub(super) fn save(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        let used = self.shards.iter().filter(|it| rule!(SnapshotContainsSessions, !it.is_empty()));
        let runs = used.flat_map(|shard| shard.chunk_by(|one, next| one.user_id == next.user_id));
        let groups = runs.map(|sessions| {
            let key = match sessions[0].user_id {
                UserId::OPEN => Vec::new(),
                user_id => user_id.0.to_le_bytes().to_vec(),
            };
            (key, borsh::to_vec(sessions).expect("a shard is small enough to serialize"))
        });
        let all = self.shards.iter().flat_map(|shard| shard.iter());
        let with_pops = all.filter(|it| rule!(SnapshotContainsSessions, it.put_back != NO_INDEXES));
        groups.chain(with_pops.map(|it| (it.id.0.to_le_bytes().to_vec(), it.put_back.to_vec())))
    }

    /// Loads one item produced by [`Sessions::save`]. Returns `None` if it is invalid.
    pub(super) fn load(&mut self, secret: Secret, key: &[u8], value: &[u8]) -> Option<()> {
        if let Ok(id) = SessionId::try_from_slice(key) {
            let session = *self.get(secret, id)?;
            self.put(secret, Session { put_back: value.try_into().ok()?, ..session });
            return Some(());
        }
        let user_id = if key.is_empty() { UserId::OPEN } else { borsh::from_slice(key).ok()? };
        for session in Shard::try_from_slice(value).ok()? {
            self.put(secret, Session { user_id, ..session });
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Applying;

    fn chunk(session: u128, number: u64) -> ChunkId {
        ChunkId { session: SessionId(session), number }
    }

    fn pass_time(store: &mut Store, time_ms: u64) {
        store.mark_time(Applying { slot: time_ms, time_ms, seed: 1 });
    }

    #[test]
    fn settled_outcome_never_changes() {
        let mut store = Store::new();
        assert_eq!(store.settle_chunk(chunk(7, 1)), Settled::Unknown);
        store.open_session(SessionId(7), UserId::OPEN).unwrap();
        store.note_executed_chunk(chunk(7, 2), UserId::OPEN);
        let copy = store.clone();
        for (number, outcome) in [(2, Settled::Executed), (5, Settled::Void)] {
            for _ in 0..2 {
                assert_eq!(store.settle_chunk(chunk(7, number)), outcome);
                assert_eq!(store.settle_chunk(chunk(7, number - 1)), Settled::Unknown);
                assert!(!store.accepts_chunk(chunk(7, number)));
                assert!(store.accepts_chunk(chunk(7, number + 1)));
            }
        }
        assert!(copy.accepts_chunk(chunk(7, 5)));
        assert_ne!(copy.state_hash(), store.state_hash());
    }

    #[test]
    fn put_back_is_granted_once_per_pop_also_after_a_snapshot() {
        let (mut store, id) = (Store::new(), chunk(7, 1));
        store.open_session(id.session, UserId::OPEN).unwrap();
        assert_eq!(store.claim_put_back(id, 0), PutBackClaim::Unknown);
        store.note_executed_chunk(id, UserId::OPEN);
        for index in 0..=u8::MAX {
            let hash = store.state_hash();
            assert_eq!(store.claim_put_back(id, index), PutBackClaim::Granted);
            assert_ne!(store.state_hash(), hash);
            let mut loader = crate::Loader::new(store.snapshot_head(), store.version());
            store.snapshot_chunks(|chunk| loader.add(chunk)).unwrap();
            store = loader.finish().unwrap();
            assert_eq!(store.claim_put_back(id, index), PutBackClaim::AlreadyDone);
        }
        store.note_executed_chunk(chunk(7, 2), UserId::OPEN);
        assert_eq!(store.claim_put_back(id, 0), PutBackClaim::Unknown);
        assert_eq!(store.claim_put_back(chunk(7, 2), 0), PutBackClaim::Granted);
    }

    #[test]
    #[should_panic(expected = "has already used this number")]
    fn executing_a_void_chunk_panics() {
        let mut store = Store::new();
        store.open_session(SessionId(7), UserId::OPEN).unwrap();
        store.settle_chunk(chunk(7, 1));
        store.note_executed_chunk(chunk(7, 1), UserId::OPEN);
    }

    #[test]
    fn new_session_evicts_only_a_session_idle_for_a_minute() {
        let mut store = Store::new();
        pass_time(&mut store, 1);
        let rejected =
            (0..).find(|id| store.open_session(SessionId(*id), UserId::OPEN).is_err()).unwrap();
        assert!((50_000..=65_536).contains(&rejected), "{rejected}");
        pass_time(&mut store, IDLE_MS_MIN);
        assert_eq!(store.open_session(SessionId(rejected), UserId::OPEN), Err(TooManySessions));
        for id in 0..rejected / 2 {
            store.note_executed_chunk(chunk(id, 1), UserId::OPEN);
        }

        pass_time(&mut store, 1_000_000 * IDLE_MS_MIN);
        store.open_session(SessionId(rejected), UserId::OPEN).unwrap();
        let gone = Vec::from_iter((0..=rejected).filter(|id| !store.accepts_chunk(chunk(*id, 2))));
        assert!(matches!(gone[..], [id] if (rejected / 2..rejected).contains(&id)), "{gone:?}");

        let mut loaded = Sessions::default();
        for (key, value) in store.sessions.save() {
            loaded.load(store.keyspace.secret, &key, &value).unwrap();
        }
        assert_eq!(loaded.hash, store.sessions.hash);
    }
}
