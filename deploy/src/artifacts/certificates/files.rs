//! Reads certificates and keys on the operator's machine.

use std::fmt::Display;
use std::path::Path;

use certificate::{Chain, Key};

use crate::error::{Error, Result};

pub(super) fn cannot_use(path: &Path, cause: impl Display) -> Error {
    Error::usage(format!("cannot use {}", path.display()))
        .because(cause)
        .hint("fix this file, or its path under `tls` in the inventory")
}

fn read(path: &Path) -> Result<String> {
    config::text::read_lossy(path).map_err(|cause| cannot_use(path, cause))
}

pub(super) fn read_chain(path: &Path) -> Result<Chain> {
    Chain::parse(&read(path)?).map_err(|cause| cannot_use(path, cause))
}

/// Reads a private key and checks that it matches `chain`.
pub(super) fn read_matching_key(chain: &Chain, path: &Path) -> Result<Key> {
    let key = Key::parse(&read(path)?).map_err(|cause| cannot_use(path, cause))?;
    chain.with_key(&key).map_err(|cause| cannot_use(path, cause))?;
    Ok(key)
}
