//! The texts of scripts. They are in a hidden database, so all nodes and all snapshots have them.
//!
//! | key | value |
//! |---|---|
//! | the SHA-1 in small letters | [`LOADED`] or [`EVALUATED`], and then the text |
//! | a position in the ring, as two bytes | the SHA-1 of a text of `EVAL` |
//! | [`NEXT_POSITION`] | the position that the next text of `EVAL` takes |

use crate::budget::Limit;
use crate::keyspace::{ExpiresAt, Form, Parts, Record, SCRIPTS};
use crate::state::{Outcome, Store};

pub(super) const SHA_BYTES: usize = 40;
pub(super) type Sha = [u8; SHA_BYTES];

/// A text of `SCRIPT LOAD`. It stays until `SCRIPT FLUSH`.
const LOADED: u8 = b'L';
/// A text of `EVAL`. It stays until the ring needs its position.
const EVALUATED: u8 = b'E';
const NEXT_POSITION: &[u8] = b"next";
/// The number of texts of `EVAL` that are kept. Some programs send a new text with each call.
const RING_LENGTH: u16 = 500;
/// The texts may take this much even if memory is full, because clients need scripts to release locks.
const RESERVE_BYTES: usize = 2 << 20;

/// Returns the SHA-1 in small letters, and the text.
pub(super) fn find<'a>(store: &'a Store, sha: &[u8]) -> Option<(Sha, &'a [u8])> {
    let mut sha = Sha::try_from(sha).ok()?;
    sha.make_ascii_lowercase();
    Some((sha, get(store, &sha)?.get(1..)?))
}

/// Returns the number of texts.
pub(super) fn count(store: &Store) -> usize {
    let is_ring_full = get(store, &(RING_LENGTH - 1).to_be_bytes()).is_some();
    let other_keys = match next_position(store) {
        None => 0,
        Some(_) if is_ring_full => 1 + RING_LENGTH,
        Some(next) => 1 + u16::from_be_bytes(next),
    };
    store.keyspace.database(SCRIPTS).table.len() - usize::from(other_keys)
}

/// Stores the text of `SCRIPT LOAD`.
pub(super) fn load(store: &mut Store, sha: &Sha, text: &[u8]) -> Outcome {
    if origin(store, sha) == Some(LOADED) {
        return Ok(());
    }
    put(store, sha, &[&[LOADED], text].concat());
    check_memory(store)
}

/// Stores the text of `EVAL` if there is room for it, and removes the oldest of these texts.
pub(super) fn remember(store: &mut Store, sha: &Sha, text: &[u8]) {
    if origin(store, sha).is_some() {
        return;
    }
    // The script runs even if its text cannot be stored.
    let _ = store.atomically(|store| {
        let position = next_position(store).unwrap_or([0; 2]);
        if let Some(oldest) = get(store, &position).map(<[u8]>::to_vec)
            && origin(store, &oldest) == Some(EVALUATED)
        {
            store.keyspace.remove(SCRIPTS, &oldest);
        }
        let next = u16::from_be_bytes(position).wrapping_add(1) % RING_LENGTH;
        put(store, NEXT_POSITION, &next.to_be_bytes());
        put(store, &position, sha);
        put(store, sha, &[&[EVALUATED], text].concat());
        check_memory(store)
    });
}

fn next_position(store: &Store) -> Option<[u8; 2]> {
    get(store, NEXT_POSITION)?.try_into().ok()
}

fn check_memory(store: &Store) -> Outcome {
    let is_in_reserve = store.keyspace.database(SCRIPTS).memory_bytes() <= RESERVE_BYTES;
    if is_in_reserve || store.free_bytes() > 0 { Ok(()) } else { Err(Limit::Data.into()) }
}

fn origin(store: &Store, sha: &[u8]) -> Option<u8> {
    get(store, sha)?.first().copied()
}

fn get<'a>(store: &'a Store, key: &[u8]) -> Option<&'a [u8]> {
    Some(store.keyspace.find(SCRIPTS, key)?.string().ok()?.value)
}

fn put(store: &mut Store, key: &[u8], value: &[u8]) {
    let parts = Parts { key, value, form: Form::Raw, expires: ExpiresAt::NEVER };
    store.keyspace.put(SCRIPTS, key, Record::new(parts));
}
