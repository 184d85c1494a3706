//! Finds or builds the programs for the tests. Cargo builds a program only for the tests of its
//! own package.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{LazyLock, OnceLock};

/// Returns the path of `paxos-node`. Uses the program that the environment variable `PAXOS_NODE`
/// names. If it is not set, builds the program, once per test binary.
pub(crate) fn node_binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| {
        if let Some(given) = std::env::var_os("PAXOS_NODE") {
            return given.into();
        }
        // With this feature, a node can break rules, but does so only if a test asks for it.
        built("paxos-node", &["--package", "node", "--features", "mutants"])
    })
}

/// Returns the path of `paxos-host`. It lies beside the program that `PAXOS_NODE` names. If this
/// variable is not set, builds the program, once per test binary.
pub(crate) fn host_binary() -> &'static Path {
    static BINARY: LazyLock<PathBuf> = LazyLock::new(|| match std::env::var_os("PAXOS_NODE") {
        Some(node) => Path::new(&node).with_file_name("paxos-host"),
        None => built("paxos-host", &["--package", "paxos-host"]),
    });
    &BINARY
}

/// Returns the path of `paxos-dev`. It lies beside the program that `PAXOS_NODE` names. If this
/// variable is not set, builds the program, once per test binary.
pub(crate) fn dev_binary() -> &'static Path {
    static BINARY: LazyLock<PathBuf> = LazyLock::new(|| match std::env::var_os("PAXOS_NODE") {
        Some(node) => Path::new(&node).with_file_name("paxos-dev"),
        None => built("paxos-dev", &["--package", "paxos-dev"]),
    });
    &BINARY
}

/// Returns the path of `paxosctl`. It installs the node program in its own folder. So if a
/// `paxosctl` lies beside `PAXOS_NODE`, the tests use this pair. With `make test`, these are the
/// programs that users get. They are also much smaller than debug builds, and hosts read the whole
/// node program for each of its digests.
pub(crate) fn paxosctl_binary() -> &'static str {
    static BINARY: LazyLock<String> = LazyLock::new(|| {
        let beside = |node| Path::new(&node).with_file_name("paxosctl");
        match std::env::var_os("PAXOS_NODE").map(beside).filter(|path| path.is_file()) {
            Some(path) => path.display().to_string(),
            None => env!("CARGO_BIN_EXE_paxosctl").to_owned(),
        }
    });
    &BINARY
}

/// Returns the path of a `paxos-node` that can break rules of the protocol. Cargo builds it together
/// with the tests (`.ci/tests`).
pub(crate) fn node_that_can_break_rules() -> PathBuf {
    let program = Path::new(env!("CARGO_BIN_EXE_paxosctl")).with_file_name("paxos-node");
    if std::env::var_os("PAXOS_NODE_IS_BUILT").is_none() {
        node_binary();
    }
    program
}

/// Builds a program of another package with the profile of this test, unless `PAXOS_NODE_IS_BUILT`
/// is set. Returns its path.
fn built(program: &str, options: &[&str]) -> PathBuf {
    let binary = Path::new(env!("CARGO_BIN_EXE_paxosctl")).with_file_name(program);
    if std::env::var_os("PAXOS_NODE_IS_BUILT").is_none() {
        let profile_dir = binary.parent().expect("programs lie in target/<profile>");
        let mut build = Command::new(std::env::var_os("CARGO").unwrap_or("cargo".into()));
        build.args(["build", "--quiet", "--bin", program]).args(options);
        build.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
        build.arg("--target-dir").arg(profile_dir.parent().expect("target/<profile>"));
        if profile_dir.ends_with("release") {
            build.arg("--release");
        }
        let status = build.status().expect("cargo can be run");
        assert!(status.success(), "build {program}: {status}");
    }
    assert!(binary.is_file(), "{} is missing", binary.display());
    binary
}
