//! Commands with their arguments: a [`Call`] refers to them, and an [`OwnedCommand`] keeps them.

use bytes::Bytes;

use crate::batch;
use crate::command::{self, Spec};
use crate::resp::{Argv, Reply};

/// A known command with its arguments.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    pub spec: &'static Spec,
    pub argv: &'a [&'a [u8]],
}

impl<'a> Call<'a> {
    /// Finds the command that `argv` calls, or returns an error for the client.
    pub fn of(argv: &'a [&'a [u8]]) -> Result<Call<'a>, Reply> {
        command::check(argv).map(|spec| Call { spec, argv })
    }

    /// Returns the command inside a `ONCE`, or this command itself. Use the result only for checks.
    pub fn carried(self) -> Call<'a> {
        let (spec, argv) = command::carried(self.spec, self.argv);
        Call { spec, argv }
    }

    /// Whether the command could add data, even if its arguments are invalid.
    pub fn may_grow(self) -> bool {
        self.carried().spec.may_grow
    }

    pub fn keys(self) -> impl Iterator<Item = &'a [u8]> {
        self.spec.keys(self.argv)
    }

    /// Hash slot of the first key; 0 if there is none.
    pub fn hash_slot(self) -> u16 {
        self.carried().keys().next().map_or(0, command::hash_slot)
    }

    pub fn into_owned(self) -> OwnedCommand {
        let mut encoded = Vec::with_capacity(batch::encoded_len(self.argv));
        batch::put_arguments(&mut encoded, self.argv);
        OwnedCommand { spec: self.spec, encoded: encoded.into() }
    }
}

/// A valid command that reads or writes keys, and that has to wait.
#[derive(Clone, Debug)]
pub struct OwnedCommand {
    pub spec: &'static Spec,
    /// The arguments, as in a batch.
    encoded: Bytes,
}

impl OwnedCommand {
    pub fn len_bytes(&self) -> usize {
        self.encoded.len()
    }

    pub fn arguments(&self) -> impl Iterator<Item = &[u8]> {
        batch::arguments(&self.encoded)
    }

    pub fn argv(&self) -> Argv<'_> {
        self.arguments().collect()
    }
}
