//! A command that a later request has executed, and the keys that it names.

use crate::activity::tracer::Traced;
use crate::resp::{Command, CommandBuf, Protocol};
use crate::spec::Spec;

/// A [`Traced`] command, with its entry in the command table.
pub(super) struct Call {
    pub(super) db: u8,
    pub(super) spec: &'static Spec,
    pub(super) command: CommandBuf,
    pub(super) protocol: Protocol,
    pub(super) seed: u64,
    pub(super) reply: Vec<u8>,
    pub(super) has_failed: bool,
    pub(super) has_changed: bool,
    pub(super) inner: Vec<Call>,
}

impl Call {
    pub(super) fn all(traced: Vec<Traced>) -> Vec<Call> {
        let call = |traced| {
            let Traced { db, command, protocol, seed, reply, has_failed, has_changed, inner } =
                traced;
            let spec = crate::commands::check(command.as_command()).expect("the command has run");
            let inner = Call::all(inner);
            Call { db, spec, command, protocol, seed, reply, has_failed, has_changed, inner }
        };
        traced.into_iter().map(call).collect()
    }

    pub(super) fn command(&self) -> Command<'_> {
        self.command.as_command()
    }

    pub(super) fn word(&self, position: usize) -> &[u8] {
        self.command().words().nth(position).unwrap_or_default()
    }

    /// Returns each key with its database, and whether the command only reads it.
    pub(super) fn keys(&self) -> Vec<(u8, &[u8], bool)> {
        let (command, mut keys) = (self.command(), Vec::new());
        if self.spec.publishes || self.spec.runs_script {
            return keys;
        }
        for spec in self.spec.keys {
            // `XREADGROUP` declares its keys as read-only, as in Redis.
            let is_read = spec.access.starts_with("RO") && self.spec.name != "xreadgroup";
            keys.extend(spec.of(command).map(|key| (self.db, key, is_read)));
        }
        let other_db = |word| crate::spec::database(word).ok();
        match self.spec.name {
            "move" => keys.extend(other_db(self.word(2)).map(|db| (db, self.word(1), false))),
            "copy" => {
                let named = command.words_after(3).filter_map(other_db).last();
                keys[1].0 = named.unwrap_or(self.db);
            }
            _ => {}
        }
        keys
    }
}
