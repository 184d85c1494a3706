//! Provides up-to-date binaries for the tests.

use std::env;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use config::{Marker, StoreVersions};
use test_support::cargo;

/// Environment variable that points to a directory of static release binaries. `cargo xtask test`
/// builds them up front, because compiling during the tests would starve them of CPU and make them
/// time out.
const PREBUILT: &str = "PAXOS_PROGRAMS";

/// Returns the directory of the binaries under test: the prebuilt ones if set, otherwise a debug
/// build.
pub fn binary_dir() -> PathBuf {
    env::var_os(PREBUILT).map_or_else(debug_binary_dir, PathBuf::from)
}

fn debug_binary_dir() -> PathBuf {
    static DIR: LazyLock<PathBuf> =
        LazyLock::new(|| cargo::build(&["paxos-node", "paxos-host", "paxosctl"]));
    DIR.clone()
}

/// Returns the directory of the static release binaries, for tests of containers and packages.
pub fn static_binary_dir() -> PathBuf {
    static DIR: LazyLock<PathBuf> = LazyLock::new(|| {
        let mut make = cargo::build_tool("make");
        make.args(["compile", "PROFILE=release", "EXTRA_BINARIES=xtask"]);
        assert!(make.status().expect("make starts").success(), "cannot build static binaries");
        let target_dir = env::var_os("CARGO_TARGET_DIR").unwrap_or("target".into());
        let profile_dir = format!("{}-unknown-linux-gnu/release", env::consts::ARCH);
        cargo::checkout().join(target_dir).join(profile_dir)
    });
    env::var_os(PREBUILT).map_or_else(|| DIR.clone(), PathBuf::from)
}

pub fn node_binary() -> &'static Path {
    static BINARY: LazyLock<PathBuf> = LazyLock::new(|| binary_dir().join("paxos-node"));
    &BINARY
}

pub fn host_binary() -> PathBuf {
    binary_dir().join("paxos-host")
}

pub fn xtask_binary() -> PathBuf {
    static DIR: LazyLock<PathBuf> = LazyLock::new(|| cargo::build(&["xtask"]));
    env::var_os(PREBUILT).map_or_else(|| DIR.clone(), PathBuf::from).join("xtask")
}

pub fn paxosctl_binary() -> &'static str {
    static BINARY: LazyLock<PathBuf> = LazyLock::new(|| binary_dir().join("paxosctl"));
    BINARY.to_str().expect("the path is UTF-8")
}

/// Returns the path of a debug build of `paxos-node`, which is compiled with test hooks.
pub fn node_with_test_hooks() -> PathBuf {
    debug_binary_dir().join("paxos-node")
}

/// Returns the store versions that the node binary at this path supports.
pub fn store_versions_of(binary: &Path) -> StoreVersions {
    StoreVersions::from_binary(&std::fs::read(binary).unwrap()).expect("each node has a marker")
}

/// Returns the store version that a newly created cluster uses: the newest one that the node binary
/// supports.
pub fn store_version() -> u32 {
    static NEWEST: LazyLock<u32> = LazyLock::new(|| store_versions_of(node_binary()).newest);
    *NEWEST
}

/// Writes a copy of the node binary to `path`, with its version marker patched to look like a
/// release that is `count` store versions newer. Returns the newest store version that the copy
/// claims to support.
pub fn write_later_release(path: &Path, count: u32) -> u32 {
    let newest = store_version() + count;
    write_release(path, newest);
    newest
}

/// Writes a copy of the node binary to `path` that claims to support store versions up to `newest`.
pub fn write_release(path: &Path, newest: u32) {
    let mut binary = std::fs::read(node_binary()).unwrap();
    let offset = Marker::find(&binary).unwrap();
    binary[offset..][..8].copy_from_slice([1, newest].map(u32::to_le_bytes).as_flattened());
    std::fs::write(path, binary).unwrap();
    std::fs::set_permissions(path, node_binary().metadata().unwrap().permissions()).unwrap();
}
