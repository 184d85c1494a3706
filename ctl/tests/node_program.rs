//! Finds the programs for the tests. No test builds them, because a compiler would take the
//! processor time that other tests need for their deadlines.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use config::{Marker, StoreVersions};

/// Returns the folder with the programs under test. `make test-full` names the programs that users get,
/// in `PAXOS_PROGRAMS`. A plain `cargo test` uses those of the last `cargo build`.
pub(crate) fn programs() -> PathBuf {
    std::env::var_os("PAXOS_PROGRAMS").map_or_else(debug_programs, PathBuf::from)
}

fn debug_programs() -> PathBuf {
    Path::new(env!("CARGO_BIN_EXE_paxosctl")).parent().expect("a program has a folder").to_owned()
}

fn existing(program: PathBuf) -> PathBuf {
    assert!(program.is_file(), "{} is missing; run `cargo build` first", program.display());
    program
}

pub(crate) fn node_binary() -> &'static Path {
    static BINARY: LazyLock<PathBuf> = LazyLock::new(|| existing(programs().join("paxos-node")));
    &BINARY
}

pub(crate) fn host_binary() -> PathBuf {
    existing(programs().join("paxos-host"))
}

pub(crate) fn dev_binary() -> PathBuf {
    existing(programs().join("paxos-dev"))
}

pub(crate) fn paxosctl_binary() -> &'static str {
    static BINARY: LazyLock<PathBuf> = LazyLock::new(|| existing(programs().join("paxosctl")));
    BINARY.to_str().expect("the path is UTF-8")
}

/// Returns the path of a `paxos-node` with debug assertions that can break rules of the protocol.
/// Cargo builds it together with the tests (`.ci/tests`).
pub(crate) fn node_that_can_break_rules() -> PathBuf {
    existing(debug_programs().join("paxos-node"))
}

/// Returns the store versions that the node program in this file applies.
pub(crate) fn store_versions_of(program: &Path) -> StoreVersions {
    StoreVersions::of_program(&std::fs::read(program).unwrap()).expect("each node has a marker")
}

/// Returns the store version of a new cluster.
pub(crate) fn store_version() -> u32 {
    static NEWEST: LazyLock<u32> = LazyLock::new(|| store_versions_of(node_binary()).newest);
    *NEWEST
}

/// Writes a node program that poses as the release `count` store versions after this one. Only its marker
/// differs. Returns its newest store version.
pub(crate) fn write_later_release(path: &Path, count: u32) -> u32 {
    let newest = store_version() + count;
    let mut program = std::fs::read(node_binary()).unwrap();
    let offset = Marker::find(&program).unwrap();
    program[offset..][..8]
        .copy_from_slice([newest - 1, newest].map(u32::to_le_bytes).as_flattened());
    std::fs::write(path, program).unwrap();
    std::fs::set_permissions(path, node_binary().metadata().unwrap().permissions()).unwrap();
    newest
}
