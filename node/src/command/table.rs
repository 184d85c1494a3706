//! The table of all commands, with the properties that they have in Redis 7.0.

use std::sync::LazyLock;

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
    let lower = || name.iter().map(u8::to_ascii_lowercase);
    let place = COMMANDS.binary_search_by(|spec| spec.name.bytes().cmp(lower())).ok()?;
    Some(&COMMANDS[place])
}

#[cfg(test)]
mod tests;
