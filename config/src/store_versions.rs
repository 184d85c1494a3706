//! The store versions that a node binary supports, and the *marker* that records them inside the
//! binary.
//!
//! `paxosctl` reads the marker because it cannot run a binary built for another architecture. The
//! marker may only get new fields at its end.

use std::fmt;
use std::mem::offset_of;
use std::ops::Range;

use serde::{Deserialize, Serialize};

const PREFIX: [u8; 24] = *b"\0paxos store versions:\0\xff";
const TEST_HOOKS: [u8; 16] = *b"with test hooks\0";
const RELEASE_BYTES: usize = 32;

/// An inclusive range of store versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreVersions {
    pub oldest: u32,
    pub newest: u32,
}

/// The marker embedded in a node binary. The alignment makes its file offset a multiple of 256, so
/// a search has to check only those offsets.
#[repr(C, align(256))]
pub struct Marker {
    prefix: [u8; 24],
    oldest: [u8; 4],
    newest: [u8; 4],
    /// Repeats the prefix. A binary may contain the prefix elsewhere, but only the marker has it
    /// twice.
    suffix: [u8; 24],
    /// [`TEST_HOOKS`] in a debug build, otherwise zeros.
    test_hooks: [u8; 16],
    /// The release's version number, padded with zeros. Releases up to 0.4.0 have only zeros.
    release: [u8; RELEASE_BYTES],
}

impl Marker {
    pub const fn new(versions: StoreVersions, has_test_hooks: bool) -> Marker {
        let (oldest, newest) = (versions.oldest.to_le_bytes(), versions.newest.to_le_bytes());
        let test_hooks = if has_test_hooks { TEST_HOOKS } else { [0; 16] };
        let (mut release, number) = ([0; RELEASE_BYTES], env!("CARGO_PKG_VERSION").as_bytes());
        release.split_at_mut(number.len()).0.copy_from_slice(number);
        Marker { prefix: PREFIX, oldest, newest, suffix: PREFIX, test_hooks, release }
    }

    pub fn versions(&self) -> StoreVersions {
        let [oldest, newest] = [self.oldest, self.newest].map(u32::from_le_bytes);
        StoreVersions { oldest, newest }
    }

    /// Returns the file offset of the two store version numbers embedded in a node binary.
    pub fn find(binary: &[u8]) -> Option<usize> {
        let is_marker = |block: &[u8]| block[..24] == PREFIX && block[32..56] == PREFIX;
        let index = binary.chunks_exact(align_of::<Marker>()).position(is_marker)?;
        Some(index * align_of::<Marker>() + PREFIX.len())
    }

    /// Returns where a node binary has its version number, such as `0.5.0`.
    pub fn find_release(binary: &[u8]) -> Option<Range<usize>> {
        let start = Marker::find(binary)? - PREFIX.len() + offset_of!(Marker, release);
        let length = binary[start..][..RELEASE_BYTES].iter().take_while(|byte| **byte != 0).count();
        Some(start..start + length)
    }

    /// Returns whether a node binary was built with test hooks, which let environment variables
    /// make it violate the protocol or crash.
    pub fn has_test_hooks(binary: &[u8]) -> bool {
        let field = |numbers: usize| numbers - PREFIX.len() + offset_of!(Marker, test_hooks);
        Marker::find(binary).is_some_and(|at| binary[field(at)..].starts_with(&TEST_HOOKS))
    }
}

impl StoreVersions {
    /// Reads the supported store versions from the marker embedded in a node binary. Returns `None`
    /// if the binary has no marker.
    pub fn from_binary(binary: &[u8]) -> Option<StoreVersions> {
        let (numbers, _) = binary[Marker::find(binary)?..].as_chunks();
        let [oldest, newest] = [numbers[0], numbers[1]].map(u32::from_le_bytes);
        Some(StoreVersions { oldest, newest })
    }
}

impl fmt::Display for StoreVersions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let StoreVersions { oldest, newest } = self;
        match oldest == newest {
            true => write!(f, "store version {newest}"),
            false => write!(f, "store versions {oldest} to {newest}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_of_the_first_release_is_read() {
        let marker =
            b"\0paxos store versions:\0\xff\x06\0\0\0\x07\0\0\0\0paxos store versions:\0\xff";
        let mut binary = vec![0; 1024];
        binary[256..][..24].copy_from_slice(&PREFIX);
        assert_eq!(StoreVersions::from_binary(&binary), None);
        binary[512..][..marker.len()].copy_from_slice(marker);
        let expected = StoreVersions { oldest: 6, newest: 7 };
        assert_eq!(StoreVersions::from_binary(&binary), Some(expected));
    }
}
