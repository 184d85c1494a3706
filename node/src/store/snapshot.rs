//! Writes the state of the store as a snapshot, and loads it again. A snapshot has a head with the
//! state hash, and chunks with *pieces*. The elements of a collection follow its own piece.
//!
//! A piece has these fields, with little-endian numbers:
//! ```text
//! kind u8, key length u32, value length u32, deadline u64, key, value
//! ```

use std::sync::Arc;

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::{Buf, BufMut};
use rules::required;

use super::collection::Collection;
use super::record::{Form, Parts, Record, Value, natural};
use super::table::Secret;
use super::{ExpiresAt, Store};
use crate::order::Order;

/// A chunk ends after the piece with which it reaches this length.
const CHUNK_BYTES: usize = 512 << 10;
const PIECE_HEAD_BYTES: usize = 17;

// The kind of a string is its `Form`. These are the other kinds.
/// A key with a collection. The value is the name of its type.
const COLLECTION: u8 = 8;
const ELEMENT: u8 = 9;
/// The table with the log slot of each key's last change, for `WATCH`.
const KEY_VERSIONS: u8 = 16;
const ONCE_SESSION: u8 = 17;
/// The highest id that a session of `ONCE` has ever had.
const LAST_SESSION: u8 = 18;

#[derive(Clone, Debug, PartialEq, Eq)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct SnapshotHead {
    pub time_ms: u64,
    /// Wall time minus log time when the snapshot began.
    pub behind_ms: i64,
    /// The key of the hash function for keys.
    secret: u64,
    pub records: u64,
    pub state_hash: u128,
    /// The store does not need it: see [`RestoredState::head`](crate::consensus::RestoredState::head).
    pub order: Order,
}

impl Store {
    pub fn snapshot_head(&self) -> SnapshotHead {
        SnapshotHead {
            time_ms: self.time_ms,
            behind_ms: self.behind_ms,
            secret: self.keyspace.secret.0,
            records: self.len() as u64,
            state_hash: self.state_hash(),
            order: Order::default(),
        }
    }

    /// Passes the chunks of a snapshot to `write`, until it returns an error. A chunk contains only
    /// whole pieces. This takes long, so call it on a copy of the store, on another thread.
    pub fn snapshot_chunks<E>(
        &self,
        mut write: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut chunk = Vec::new();
        let mut add = |kind: u8, Parts { key, value, expires, .. }: Parts<'_>| {
            if chunk.len() >= CHUNK_BYTES {
                write(&chunk)?;
                chunk.clear();
            }
            chunk.put_u8(kind);
            chunk.put_u32_le(key.len() as u32);
            chunk.put_u32_le(value.len() as u32);
            chunk.put_u64_le(expires.0);
            chunk.extend_from_slice(key);
            chunk.extend_from_slice(value);
            Ok(())
        };
        add(KEY_VERSIONS, natural(b"", &self.keyspace.key_versions.save(), ExpiresAt::NEVER))?;
        add(LAST_SESSION, natural(b"", &self.sessions.last_id.to_le_bytes(), ExpiresAt::NEVER))?;
        for session in self.sessions.iter() {
            add(ONCE_SESSION, natural(b"", &session.save(), ExpiresAt::NEVER))?;
        }
        for (_, record) in self.keyspace.table.iter_from(0) {
            match record.value() {
                Value::String(parts) => add(parts.form as u8, parts)?,
                Value::Collection(collection) => {
                    add(
                        COLLECTION,
                        natural(record.key(), collection.type_name(), record.expires()),
                    )?;
                    for [name, value] in collection.iter_from(0) {
                        add(ELEMENT, natural(name, value, ExpiresAt::NEVER))?;
                    }
                }
            }
        }
        write(&chunk)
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
    /// The last record with a collection. It is added to the store after its last element.
    incomplete: Option<Record>,
    record_count: u64,
    only_checks: bool,
}

impl Loader {
    /// Creates a loader for a snapshot with this head. `version` is the store version in its
    /// configuration.
    pub fn new(head: SnapshotHead, version: u32) -> Loader {
        let SnapshotHead { time_ms, behind_ms, .. } = head;
        let mut store = Store { time_ms, behind_ms, version, ..Store::new() };
        store.keyspace.secret = Secret(head.secret);
        Loader { head, store, incomplete: None, record_count: 0, only_checks: false }
    }

    /// Creates a loader that checks a snapshot, but does not keep the records. So its
    /// [`Loader::finish`] returns an empty store.
    pub fn only_checking(head: SnapshotHead, version: u32) -> Loader {
        Loader { only_checks: true, ..Loader::new(head, version) }
    }

    pub fn add(&mut self, chunk: &[u8]) -> Result<(), LoadError> {
        let mut rest = chunk;
        while !rest.is_empty() {
            let byte = chunk.len() - rest.len();
            rest = self.add_piece(rest).ok_or(LoadError::Chunk { byte })?;
        }
        if self.only_checks
            && let Some(collection) = self.incomplete.as_mut().and_then(Record::collection_mut)
        {
            collection.table.keep_only_sums();
        }
        Ok(())
    }

    /// Loads the piece at the beginning of `bytes`. Returns the remaining bytes, or `None` if the
    /// piece is invalid.
    fn add_piece<'a>(&mut self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        let (mut head, rest) = bytes.split_at_checked(PIECE_HEAD_BYTES)?;
        let kind = head.get_u8();
        let (key, rest) = rest.split_at_checked(head.get_u32_le() as usize)?;
        let (value, rest) = rest.split_at_checked(head.get_u32_le() as usize)?;
        let expires = ExpiresAt(head.get_u64_le());
        if kind != ELEMENT {
            self.complete_collection();
        }
        let Store { keyspace, sessions, .. } = &mut self.store;
        match (kind, key, expires) {
            (COLLECTION, ..) => {
                let empty = Collection::new(value, keyspace.secret);
                self.incomplete = Some(Record::of_collection(key, expires, empty));
            }
            (ELEMENT, _, ExpiresAt::NEVER) => {
                self.incomplete.as_mut()?.collection_mut()?.set(key, Some(value));
            }
            (KEY_VERSIONS, b"", ExpiresAt::NEVER) => keyspace.key_versions.load(value)?,
            (ONCE_SESSION, b"", ExpiresAt::NEVER) => Arc::make_mut(sessions).load(value)?,
            (LAST_SESSION, b"", ExpiresAt::NEVER) => Arc::make_mut(sessions).load_last_id(value)?,
            _ => {
                let form = *Form::ALL.get(usize::from(kind))?;
                self.add_record(Record::new(Parts { key, value, form, expires }));
            }
        }
        Some(rest)
    }

    fn complete_collection(&mut self) {
        if let Some(record) = self.incomplete.take() {
            self.add_record(record);
        }
    }

    fn add_record(&mut self, record: Record) {
        self.record_count += 1;
        let keyspace = &mut self.store.keyspace;
        match self.only_checks {
            true => keyspace.table.add_to_sums(&record),
            false => drop(keyspace.put_at(keyspace.secret.place_of_key(record.key()), record)),
        }
    }

    /// Returns the complete store, or an error if it does not match the head.
    pub fn finish(mut self) -> Result<Store, LoadError> {
        self.complete_collection();
        let Loader { head, store, record_count, only_checks, .. } = self;
        if record_count != head.records {
            return Err(LoadError::Records { found: record_count, promised: head.records });
        }
        let (found, promised) = (store.state_hash(), head.state_hash);
        match required!(StateHashIsVerified, found == promised) {
            true => Ok(if only_checks { Store::new() } else { store }),
            false => Err(LoadError::StateHash { found, promised }),
        }
    }
}
