//! The script cache. Script sources live in a hidden database, so they are on every node and in
//! every snapshot.
//!
//! | key | value |
//! |---|---|
//! | lowercase SHA-1 | [`LOADED`] or [`EVALUATED`], followed by the source |
//! | [`LRU_LIST`] | the LRU list: the SHA-1 of each `EVAL` script, least recently used first |
//!
//! Store version 2 has a *ring* instead of the LRU list. Version 3 converts it on first use.
//!
//! | key | value |
//! |---|---|
//! | a position in the ring (two bytes) | the SHA-1 of an `EVAL` script |
//! | [`NEXT_POSITION`] | the position for the next `EVAL` script |

use rules::rule;

use crate::budget::Limit;
use crate::keyspace::{ExpiresAt, Form, Parts, Record, SCRIPTS};
use crate::state::{Outcome, Store};

pub(super) const SHA_BYTES: usize = 40;
pub(super) type Sha = [u8; SHA_BYTES];

/// Marks a script added by `SCRIPT LOAD`. It is kept until `SCRIPT FLUSH`.
const LOADED: u8 = b'L';
/// Marks a script added by `EVAL`. It is kept until a newer script evicts it.
const EVALUATED: u8 = b'E';
const LRU_LIST: &[u8] = b"order";
const NEXT_POSITION: &[u8] = b"next";
/// Maximum number of `EVAL` scripts kept. Some applications send a different script with every
/// call.
const EVALUATED_MAX: u16 = 500;
/// Calling a script that is already among this many most recently used does not update the LRU
/// list, so most calls write nothing.
const RECENT_COUNT: usize = 64;
/// Cached scripts may use this much memory even when the store is full, because clients rely on
/// scripts to release locks.
const RESERVE_BYTES: usize = 2 << 20;

/// Returns the lowercase SHA-1 and the source.
pub(super) fn find<'a>(store: &'a Store, sha: &[u8]) -> Option<(Sha, &'a [u8])> {
    let mut sha = Sha::try_from(sha).ok()?;
    sha.make_ascii_lowercase();
    Some((sha, get(store, &sha)?.get(1..)?))
}

/// Returns the number of cached scripts.
pub(super) fn count(store: &Store) -> usize {
    let is_ring_full = get(store, &(EVALUATED_MAX - 1).to_be_bytes()).is_some();
    let other_keys = match next_position(store) {
        None => u16::from(get(store, LRU_LIST).is_some()),
        Some(_) if is_ring_full => 1 + EVALUATED_MAX,
        Some(next) => 1 + u16::from_be_bytes(next),
    };
    store.keyspace.database(SCRIPTS).table.len() - usize::from(other_keys)
}

/// Stores a script for `SCRIPT LOAD`.
pub(super) fn load(store: &mut Store, sha: &Sha, text: &[u8]) -> Outcome {
    if origin(store, sha) == Some(LOADED) {
        return Ok(());
    }
    put(store, sha, &[&[LOADED], text].concat());
    check_memory(store)
}

/// Stores an `EVAL` script if there is room for it. This may evict another `EVAL` script.
pub(super) fn cache_eval_script(store: &mut Store, sha: &Sha, text: &[u8]) {
    if origin(store, sha).is_some() {
        return record_use(store, sha);
    }
    // The script runs even if it cannot be cached.
    let _ = store.atomically(|store| {
        let evicted =
            if store.version() >= 3 { put_last(store, sha) } else { put_into_ring(store, sha) };
        if let Some(evicted) = evicted
            && origin(store, &evicted) == Some(EVALUATED)
        {
            store.keyspace.remove(SCRIPTS, &evicted);
        }
        put(store, sha, &[&[EVALUATED], text].concat());
        check_memory(store)
    });
}

/// Marks a cached script as recently used, so that other scripts are evicted first. Only writes can
/// call this.
pub(super) fn record_use(store: &mut Store, sha: &Sha) {
    if rule!(UsedScriptIsNotEvicted, store.version() >= 3)
        && origin(store, sha) == Some(EVALUATED)
        && !lru_list(store).iter().rev().take(RECENT_COUNT).any(|recent| recent == sha)
    {
        put_last(store, sha);
    }
}

fn lru_list(store: &Store) -> &[Sha] {
    get(store, LRU_LIST).unwrap_or_default().as_chunks().0
}

/// Moves or appends a script to the end of the LRU list. Returns the evicted script if the list was
/// full.
fn put_last(store: &mut Store, sha: &Sha) -> Option<Sha> {
    let mut scripts = take_ring(store).unwrap_or_else(|| lru_list(store).to_vec());
    scripts.retain(|other| other != sha);
    let evicted = (scripts.len() >= usize::from(EVALUATED_MAX)).then(|| scripts.remove(0));
    scripts.push(*sha);
    put(store, LRU_LIST, scripts.as_flattened());
    evicted
}

/// Removes the ring buffer that store version 2 used instead of the LRU list, if there is one.
/// Returns its scripts, oldest first.
fn take_ring(store: &mut Store) -> Option<Vec<Sha>> {
    let next = u16::from_be_bytes(next_position(store)?);
    store.keyspace.remove(SCRIPTS, NEXT_POSITION);
    let mut scripts = Vec::new();
    for position in (next..EVALUATED_MAX).chain(0..next).map(u16::to_be_bytes) {
        scripts.extend(ring_entry(store, position));
        store.keyspace.remove(SCRIPTS, &position);
    }
    Some(scripts)
}

/// Puts a script at the next position in the ring buffer that store version 2 uses instead of an
/// LRU list. Returns the script that it replaced.
fn put_into_ring(store: &mut Store, sha: &Sha) -> Option<Sha> {
    let position = next_position(store).unwrap_or([0; 2]);
    let evicted = ring_entry(store, position);
    let next = u16::from_be_bytes(position).wrapping_add(1) % EVALUATED_MAX;
    put(store, NEXT_POSITION, &next.to_be_bytes());
    put(store, &position, sha);
    evicted
}

fn ring_entry(store: &Store, position: [u8; 2]) -> Option<Sha> {
    get(store, &position)?.try_into().ok()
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
