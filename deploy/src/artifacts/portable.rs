//! Detects binaries that must not be used outside the machine that built them.

use std::path::Path;

use config::Marker;

use crate::digest;
use crate::error::{Error, Result};

/// Returns why a binary is unsuitable for real hosts, containers and packages, or `None` if it is
/// suitable. The text completes a sentence that starts with the binary's name.
pub fn defect(binary: &[u8]) -> Option<&'static str> {
    if Marker::has_test_hooks(binary) {
        Some("is a debug build with test hooks")
    } else if needs_loader(binary) {
        Some("is not statically linked")
    } else {
        None
    }
}

/// Returns the digest of a binary that is intended for a container image or a package. Fails if the
/// binary cannot be read or has a [`defect`].
pub fn check(path: &Path) -> Result<String> {
    let error = |what: String| {
        Error::usage(what).hint("`make compile PROFILE=release` builds static, optimized binaries")
    };
    let binary = std::fs::read(path)
        .map_err(|cause| error(format!("cannot read {}", path.display())).because(cause))?;
    match defect(&binary) {
        Some(defect) => Err(error(format!("{} {defect}", path.display()))),
        None => Ok(digest::of_bytes(&binary)),
    }
}

/// Returns true if the binary needs a dynamic loader, which a 64-bit ELF file indicates with a
/// program header of type 3 (`PT_INTERP`).
fn needs_loader(elf: &[u8]) -> bool {
    let number = |at: usize, bytes: usize| -> usize {
        let field = elf.get(at..at + bytes).unwrap_or_default();
        field.iter().rev().fold(0, |value, byte| (value << 8) | usize::from(*byte))
    };
    let (table, entry_bytes, entries) = (number(32, 8), number(54, 2), number(56, 2));
    elf.starts_with(b"\x7fELF\x02\x01")
        && (0..entries).any(|entry| number(table.saturating_add(entry * entry_bytes), 4) == 3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dynamic_binaries_need_a_loader_but_scripts_do_not() {
        let own = std::fs::read(std::env::current_exe().unwrap()).unwrap();
        let is_static = cfg!(target_feature = "crt-static");
        assert_eq!(needs_loader(&own), !is_static);
        assert!(!needs_loader(b"#!/bin/sh\n"));
        assert!(!needs_loader(&own[..64]));
    }
}
