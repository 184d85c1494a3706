//! The table of all commands, with the properties that they have in Redis 7.0.

use std::sync::LazyLock;

use hashbrown::HashTable;
use xxhash_rust::xxh3::xxh3_64;

use super::{client, cluster, connection, introspect, once, sentinel, server, transaction};
use crate::spec::Spec;
use crate::types;

/// All commands, sorted by name.
pub static COMMANDS: LazyLock<Vec<Spec>> = LazyLock::new(|| {
    let others = [
        client::COMMANDS,
        cluster::COMMANDS,
        connection::COMMANDS,
        introspect::COMMANDS,
        once::COMMANDS,
        sentinel::COMMANDS,
        server::COMMANDS,
        transaction::COMMANDS,
    ];
    let mut all = [types::COMMANDS.concat(), others.concat()].concat();
    all.sort_by_key(|spec| spec.name);
    all
});

pub fn lookup(name: &[u8]) -> Option<&'static Spec> {
    let mut lower = [0u8; NAME_BYTES_MAX];
    let lower = lower.get_mut(..name.len())?;
    lower.copy_from_slice(name);
    lower.make_ascii_lowercase();
    INDEX.find(xxh3_64(lower), |spec| spec.name.as_bytes() == lower).copied()
}

const NAME_BYTES_MAX: usize = 16;

static INDEX: LazyLock<HashTable<&'static Spec>> = LazyLock::new(|| {
    let mut index = HashTable::new();
    for spec in COMMANDS.iter() {
        assert!(spec.name.len() <= NAME_BYTES_MAX, "{} is too long for lookup", spec.name);
        let hash = |spec: &&Spec| xxh3_64(spec.name.as_bytes());
        index.insert_unique(hash(&spec), spec, hash);
    }
    index
});

#[cfg(test)]
mod tests;
