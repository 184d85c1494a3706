//! Serializes the store's state as a snapshot, and loads it back. A snapshot consists of a header
//! with the state hash, followed by snapshot chunks, each a sequence of *pieces* (one per key,
//! element or other item of state). A large collection is stored as one piece for its key, followed
//! by one for each element.
//!
//! A piece has these fields, with little-endian integers:
//! ```text
//! kind u8, deadline u64, key length u32, key, value length u32, value
//! ```

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Buf;
use rules::required;
use xxhash_rust::xxh3::xxh3_64;

use super::users::REVISION_KEY;
use super::{Store, Users};
use crate::keyspace::{
    Collection, DATABASES, ExpiresAt, Form, IncompleteRecord, Parts, Record, Secret, USERS,
    with_default_encoding,
};

/// The target length of a snapshot chunk. A chunk ends after the first piece that brings it to at
/// least this length.
const CHUNK_BYTES: usize = 512 << 10;

// For a string or a packed collection, the piece kind is the number of its `Form`. The other kinds
// are listed below.
/// The piece kind for a key with a large collection. The piece's value is the collection's `Kind`
/// number.
const COLLECTION: u8 = 8;
const ELEMENT: u8 = 9;
/// The piece kind for one section of the `WATCH` table.
const KEY_VERSIONS: u8 = 16;
/// The piece kind that selects the database for the following records. The piece's value is the
/// database number.
const DATABASE: u8 = 17;
/// The piece kind for the buffered bytes of an unfinished long write (a write split across several
/// log entries).
const LONG_WRITE: u8 = 18;
/// The piece kind for a group of gateway sessions.
const SESSIONS: u8 = 19;

#[derive(Clone, Debug, PartialEq, Eq)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct SnapshotHead {
    pub time_ms: u64,
    /// Wall time minus log time when the snapshot was taken.
    pub wall_offset_ms: i64,
    /// The secret used to hash keys.
    secret: u64,
    /// The number of keys, excluding the hidden databases.
    pub records: u64,
    pub state_hash: u128,
}

impl Store {
    pub fn snapshot_head(&self) -> SnapshotHead {
        SnapshotHead {
            time_ms: self.time_ms,
            wall_offset_ms: self.wall_offset_ms,
            secret: self.keyspace.secret.0,
            records: self.len() as u64,
            state_hash: self.state_hash(),
        }
    }

    /// Passes each snapshot chunk to `write`, stopping at the first error. A piece never spans two
    /// chunks. This is slow, so call it on a copy of the store, on a background thread.
    ///
    /// The copy releases each record once it is written. Otherwise it would retain every value that
    /// clients overwrite in the meantime, and the allocator could not return the fragmented memory
    /// later.
    pub fn snapshot_chunks<E>(
        self,
        mut write: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut chunk = Vec::new();
        let mut add = |kind: u8, parts: Parts<'_>| {
            if chunk.len() >= CHUNK_BYTES {
                write(&chunk)?;
                chunk.clear();
            }
            put_piece(&mut chunk, kind, parts);
            Ok(())
        };
        for (key, value) in self.sessions.save() {
            add(SESSIONS, with_default_encoding(&key, &value, ExpiresAt::NEVER))?;
        }
        for section in self.keyspace.key_versions.save() {
            let numbers = borsh::to_vec(&section).expect("a section is small enough to serialize");
            add(KEY_VERSIONS, with_default_encoding(b"", &numbers, ExpiresAt::NEVER))?;
        }
        for (key, value) in self.long_writes.save() {
            add(LONG_WRITE, with_default_encoding(&key, value, ExpiresAt::NEVER))?;
        }
        for (db, table) in (0..).zip(self.keyspace.into_tables()) {
            if table.len() == 0 {
                continue;
            }
            add(DATABASE, with_default_encoding(b"", &[db], ExpiresAt::NEVER))?;
            table.into_tree().consume(&mut |record| {
                let collection = match record.content() {
                    Ok(parts) => return add(parts.form.number(), parts),
                    Err(trees) => Collection::Trees(trees),
                };
                add(
                    COLLECTION,
                    with_default_encoding(
                        record.key(),
                        &[collection.kind() as u8],
                        record.expires(),
                    ),
                )?;
                let mut deadlines = collection.deadlines_from(0);
                for [name, value] in collection.iter() {
                    add(
                        ELEMENT,
                        with_default_encoding(
                            name,
                            value,
                            deadlines.next().unwrap_or(ExpiresAt::NEVER),
                        ),
                    )?;
                }
                Ok(())
            })?;
        }
        write(&chunk)
    }
}

/// Why a snapshot cannot be loaded. The node then tries an older snapshot or another peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// A record or other piece is truncated or invalid. It starts at offset `byte` in the snapshot
    /// chunk.
    #[error("a snapshot chunk has an invalid record at byte {byte}")]
    Chunk { byte: usize },
    #[error("the snapshot has {found} records, but its header says {promised}")]
    Records { found: u64, promised: u64 },
    #[error("the snapshot has state hash {found:032x}, but its header says {promised:032x}")]
    StateHash { found: u128, promised: u128 },
    #[error("the snapshot has an invalid user record")]
    Users,
}

pub struct Loader {
    head: SnapshotHead,
    store: Store,
    /// The database that subsequent records belong to.
    db: Option<u8>,
    /// The large collection that is currently being loaded. It is added to the store after its last
    /// element.
    incomplete: Option<IncompleteRecord>,
    record_count: u64,
    verify_only: bool,
}

impl Loader {
    /// Creates a loader for a snapshot with this header. `version` is the store version from the
    /// snapshot's configuration.
    pub fn new(head: SnapshotHead, version: u32) -> Loader {
        let SnapshotHead { time_ms, wall_offset_ms, .. } = head;
        let mut store = Store { time_ms, wall_offset_ms, ..Store::new() };
        store.set_version(version);
        store.keyspace.secret = Secret(head.secret);
        Loader { head, store, db: None, incomplete: None, record_count: 0, verify_only: false }
    }

    /// Creates a loader that verifies a snapshot without keeping its records. Its
    /// [`Loader::finish`] returns a store that contains only the [`Store::users`].
    pub fn for_verification(head: SnapshotHead, version: u32) -> Loader {
        Loader { verify_only: true, ..Loader::new(head, version) }
    }

    pub fn add(&mut self, chunk: &[u8]) -> Result<(), LoadError> {
        let mut rest = chunk;
        while !rest.is_empty() {
            let byte = chunk.len() - rest.len();
            self.add_piece(&mut rest).ok_or(LoadError::Chunk { byte })?;
        }
        if self.verify_only
            && let Some(collection) = &mut self.incomplete
        {
            collection.keep_only_totals();
        }
        Ok(())
    }

    /// Consumes and loads the first piece in `bytes`. Returns `None` if it is invalid.
    fn add_piece(&mut self, bytes: &mut &[u8]) -> Option<()> {
        let Piece { kind, expires, key, value } = Piece::take(bytes)?;
        if kind != ELEMENT {
            self.complete_collection();
        }
        let Store { keyspace, sessions, long_writes, .. } = &mut self.store;
        match (kind, key, value, expires) {
            (DATABASE, b"", &[db @ ..=USERS], ExpiresAt::NEVER) => self.db = Some(db),
            (KEY_VERSIONS, b"", _, ExpiresAt::NEVER) => {
                keyspace.key_versions.load(borsh::from_slice(value).ok()?)?;
            }
            (SESSIONS, _, _, ExpiresAt::NEVER) => sessions.load(keyspace.secret, key, value)?,
            (LONG_WRITE, _, _, ExpiresAt::NEVER) => {
                long_writes.load(key, value, self.verify_only)?
            }
            _ if self.db.is_none() => return None,
            (COLLECTION, _, &[kind], _) => {
                self.incomplete = Some(keyspace.begin_collection(key, expires, kind)?);
            }
            (ELEMENT, ..) => self.incomplete.as_mut()?.add([key, value], expires)?,
            _ => {
                let form = Form::with_number(kind)?;
                self.add_record(Record::new(Parts { key, value, form, expires }));
            }
        }
        Some(())
    }

    fn complete_collection(&mut self) {
        if let Some(record) = self.incomplete.take() {
            self.add_record(record.finish());
        }
    }

    fn add_record(&mut self, record: Record) {
        let db = self.db.expect("a record before the first database is rejected");
        self.record_count += u64::from(db < DATABASES);
        match self.verify_only && db != USERS {
            true => self.store.keyspace.load_totals(db, &record),
            false => self.store.keyspace.load(db, record),
        }
    }

    /// Returns the complete store, or an error if it does not match the header.
    pub fn finish(mut self) -> Result<Store, LoadError> {
        self.complete_collection();
        self.store.load_event_flags();
        self.store.users = self.store.read_users().ok_or(LoadError::Users)?;
        let Loader { head, store, record_count, verify_only, .. } = self;
        if record_count != head.records {
            return Err(LoadError::Records { found: record_count, promised: head.records });
        }
        let (found, promised) = (store.state_hash(), head.state_hash);
        match required!(StateHashIsVerified, found == promised) {
            true => {
                Ok(if verify_only { Store { users: store.users, ..Store::new() } } else { store })
            }
            false => Err(LoadError::StateHash { found, promised }),
        }
    }
}

/// Replaces the users in a snapshot without holding its data in memory. The new snapshot consists of
/// [`UserReplacement::head`], the chunks that [`UserReplacement::keep`] returns, and
/// [`UserReplacement::last_chunk`]. The same snapshot and users always give the same bytes.
pub struct UserReplacement {
    /// Computes the new state hash.
    loader: Loader,
    last_chunk: Vec<u8>,
    /// The users are in the last database, so nothing after their first piece is kept.
    has_reached_users: bool,
}

impl UserReplacement {
    pub fn new(mut head: SnapshotHead, version: u32, users: &Users) -> UserReplacement {
        let mut last_chunk = Vec::new();
        let mut add = |kind, key: &[u8], value: &[u8]| {
            put_piece(&mut last_chunk, kind, with_default_encoding(key, value, ExpiresAt::NEVER));
        };
        add(DATABASE, b"", &[USERS]);
        let revision = (REVISION_KEY, borsh::to_vec(&users.revision()));
        let records = users.iter().map(|user| (user.name.as_bytes(), borsh::to_vec(user)));
        for (key, value) in records.chain([revision]) {
            let value = value.expect("a user is small enough to serialize");
            add(with_default_encoding(key, &value, ExpiresAt::NEVER).form.number(), key, &value);
        }
        // A store without a secret takes one from its first log entry, and would then no longer
        // find the records that it already has.
        if Secret(head.secret) == Secret::default() {
            head.secret = xxh3_64(&last_chunk).max(1);
        }
        let loader = Loader::for_verification(head, version);
        UserReplacement { loader, last_chunk, has_reached_users: false }
    }

    /// Takes the old snapshot's next chunk, and returns the part of it that precedes the users.
    pub fn keep<'a>(&mut self, chunk: &'a [u8]) -> Result<&'a [u8], LoadError> {
        let (mut rest, mut byte) = (chunk, 0);
        while !self.has_reached_users && !rest.is_empty() {
            let piece = Piece::take(&mut rest).ok_or(LoadError::Chunk { byte })?;
            match piece.kind == DATABASE && piece.value == [USERS] {
                true => self.has_reached_users = true,
                false => byte = chunk.len() - rest.len(),
            }
        }
        self.loader.add(&chunk[..byte])?;
        Ok(&chunk[..byte])
    }

    pub fn last_chunk(&self) -> &[u8] {
        &self.last_chunk
    }

    /// Returns the new snapshot's header. Call this after the last [`UserReplacement::keep`].
    pub fn head(mut self) -> Result<SnapshotHead, LoadError> {
        self.loader.add(&self.last_chunk)?;
        Ok(SnapshotHead { state_hash: self.loader.store.state_hash(), ..self.loader.head })
    }
}

struct Piece<'a> {
    kind: u8,
    expires: ExpiresAt,
    key: &'a [u8],
    value: &'a [u8],
}

impl<'a> Piece<'a> {
    /// Consumes the first piece in `bytes`. Returns `None` if it is truncated.
    fn take(bytes: &mut &'a [u8]) -> Option<Piece<'a>> {
        let (kind, expires) = (bytes.try_get_u8().ok()?, ExpiresAt(bytes.try_get_u64_le().ok()?));
        Some(Piece { kind, expires, key: take_string(bytes)?, value: take_string(bytes)? })
    }
}

fn put_piece(chunk: &mut Vec<u8>, kind: u8, Parts { key, value, expires, .. }: Parts<'_>) {
    borsh::to_writer(chunk, &(kind, expires.0, key, value)).expect("a value is shorter than 4 GiB");
}

/// Consumes a length-prefixed string from `bytes`. Unlike `borsh`, this does not copy it.
fn take_string<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = bytes.try_get_u32_le().ok()? as usize;
    bytes.split_off(..length)
}
