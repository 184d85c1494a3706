//! Runs `make` and `cargo xtask` commands from the guides in this checkout, as a user would. They
//! use the binaries under test, and never compile.

use std::net::{TcpListener, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::process::{Command, Stdio};

use e2e::binaries::{binary_dir, static_binary_dir};
pub(crate) use test_support::cargo::checkout;

use crate::guides;
use crate::lab_harness::CommandOutput;

/// Returns `command`. Panics if no guide shows this command.
#[track_caller]
pub(crate) fn shown(command: &str) -> &str {
    assert!(guides::commands().contains(command), "no guide shows `{command}` any longer");
    command
}

/// Runs a `make` command from the guides with the additional variables in `more`. If a variable is
/// given twice, `make` uses the last value, so a test can override the ports, the names and the
/// duration.
#[track_caller]
pub(crate) fn documented(command: &str, more: &[&str]) -> CommandOutput {
    let words = shown(command).strip_prefix("make ").expect("a make command");
    let words: Vec<&str> = words.split(' ').chain(more.iter().copied()).collect();
    make(&words)
}

/// Runs `make` without the test's environment variables, which a user would not have.
pub(crate) fn make(words: &[&str]) -> CommandOutput {
    // Derive the umask from the checkout's permissions, so that a shared checkout stays
    // group-writable. This process's umask is unreliable, because a lab test may have changed it.
    let umask = !checkout().metadata().expect("the checkout exists").mode() & 0o777;
    let mut command = Command::new("sh");
    command.args(["-c", &format!("umask {umask:03o}; exec make \"$@\""), "sh"]);
    let is_for_docker = words.iter().any(|word| ["gen", "up"].contains(word));
    let binaries = if is_for_docker { static_binary_dir() } else { binary_dir() };
    command.arg("--assume-old=compile").arg(format!("BIN={}", binaries.display()));
    command.current_dir(checkout()).args(words).stdin(Stdio::null()).env_clear();
    let kept = ["PATH", "HOME", "USER", "CARGO_HOME", "RUSTUP_HOME", "RUSTUP_TOOLCHAIN", "TMPDIR"];
    command.envs(kept.iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
    CommandOutput::of(command.output().expect("run make"))
}

/// Runs a `cargo xtask` command from the guides with the additional arguments in `more`.
#[track_caller]
pub(crate) fn documented_xtask(command: &str, more: &[&str]) -> CommandOutput {
    let words = shown(command).strip_prefix("cargo xtask ").expect("an xtask command");
    crate::dev_tools::xtask(&[&Vec::from_iter(words.split(' ')), more].concat())
}

/// Finds a base port that is free along with the next 200 ports, which a benchmark needs. All these
/// ports are below the ephemeral range. A UDP socket on the base port keeps other tests from
/// picking the same range until this process exits.
pub(crate) fn free_base_port() -> u16 {
    let reserve = |base: u16| {
        let reservation = UdpSocket::bind(("127.0.0.1", base)).ok()?;
        let is_free = |offset| TcpListener::bind(("127.0.0.1", base + offset)).is_ok();
        (0..=200).all(is_free).then(|| std::mem::forget(reservation))
    };
    (10_000..32_000)
        .step_by(300)
        .find(|base| reserve(*base).is_some())
        .expect("a range of free ports")
}
