//! Writes the state of the store as a snapshot, and loads it again. A snapshot has a head with the
//! state hash, and chunks with the records and the other data, in any order.

use rules::required;
use xxhash_rust::xxh3::xxh3_128;

use super::record::{Kind, Saved, parse_saved};
pub use super::snapshot_cursor::SnapshotStep;
use super::{Order, Store};
use crate::wire::{Field, Input, Out, WireError, check_version};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotHead {
    pub time_ms: u64,
    /// Wall time minus log time when the snapshot began.
    pub behind_ms: u64,
    pub records: u64,
    pub state_hash: u128,
    pub order: Order,
}

impl SnapshotHead {
    pub const VERSION: u8 = 5;
}

impl Field for SnapshotHead {
    fn put(&self, out: &mut impl Out) {
        (Self::VERSION, (self.time_ms, self.behind_ms)).put(out);
        (self.records, self.state_hash).put(out);
        self.order.put(out);
    }

    fn take(input: &mut Input, what: &'static str) -> Result<SnapshotHead, WireError> {
        let version = input.u8(what)?;
        check_version("state", version, (Self::VERSION, Self::VERSION))?;
        let (time_ms, behind_ms) = Field::take(input, what)?;
        let (records, state_hash) = Field::take(input, what)?;
        let order = Field::take(input, what)?;
        Ok(SnapshotHead { time_ms, behind_ms, records, state_hash, order })
    }
}

/// Why a snapshot cannot be loaded. The node then tries an older snapshot or another peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// A record or other data is incomplete or invalid. It begins at the offset `byte` of the
    /// chunk.
    #[error("a chunk of the snapshot has an invalid record at byte {byte}")]
    Chunk { byte: usize },
    #[error("the snapshot has {found} records, but its header says {promised}")]
    Records { found: u64, promised: u64 },
    #[error("the snapshot has state hash {found:032x}, but its header says {promised:032x}")]
    StateHash { found: u128, promised: u128 },
}

pub struct Loader {
    head: SnapshotHead,
    store: Store,
    only_checks: bool,
}

impl Loader {
    /// Creates a loader for a snapshot with this head. `version` is the store version in its
    /// configuration.
    pub fn new(head: SnapshotHead, version: u32) -> Loader {
        let mut store = Store::new();
        store.set_version(version);
        Loader { head, store, only_checks: false }
    }

    /// Creates a loader that checks a snapshot, but does not keep the records. So its
    /// [`Loader::finish`] returns an empty store.
    pub fn only_checking(head: SnapshotHead, version: u32) -> Loader {
        Loader { only_checks: true, ..Loader::new(head, version) }
    }

    pub fn add(&mut self, chunk: &[u8]) -> Result<(), LoadError> {
        let Store { keyspace, sessions, .. } = &mut self.store;
        let mut rest = chunk;
        while !rest.is_empty() {
            let byte = chunk.len() - rest.len();
            let (saved, tail) = parse_saved(rest).ok_or(LoadError::Chunk { byte })?;
            let loaded = match saved {
                Saved::Record(_) if self.only_checks => {
                    let hash = xxh3_128(&rest[..rest.len() - tail.len()]);
                    keyspace.sum = keyspace.sum.wrapping_add(hash);
                    keyspace.len += 1;
                    Some(())
                }
                Saved::Record(parts) => {
                    keyspace.put(parts);
                    Some(())
                }
                Saved::Other(Kind::KeyVersions, piece) => keyspace.key_versions.load(piece),
                Saved::Other(Kind::OnceSession, piece) => sessions.load(piece),
                Saved::Other(Kind::LastSession, piece) => sessions.load_last_id(piece),
            };
            loaded.ok_or(LoadError::Chunk { byte })?;
            rest = tail;
        }
        Ok(())
    }

    /// Returns the complete store, or an error if it does not match the head.
    pub fn finish(self) -> Result<Store, LoadError> {
        let Loader { head, mut store, only_checks } = self;
        (store.time_ms, store.behind_ms, store.order) = (head.time_ms, head.behind_ms, head.order);
        let (found, promised) = (store.len() as u64, head.records);
        if found != promised {
            return Err(LoadError::Records { found, promised });
        }
        let (found, promised) = (store.state_hash(), head.state_hash);
        match required!(StateHashIsVerified, found == promised) {
            true => Ok(if only_checks { Store::new() } else { store }),
            false => Err(LoadError::StateHash { found, promised }),
        }
    }
}
