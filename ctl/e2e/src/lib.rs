//! Support for the end-to-end tests, which run the real binaries.
//!
//! - The package in `quick` is part of `make test`. It needs only sshd.
//! - `tests/full` is part of `make test-full`. Tests that need root or run long are `#[ignore]`d.

pub mod binaries;
pub mod local_cluster;
pub mod sshd;

/// Reports that a test cannot run on this machine. `.ci/skips` collects these lines.
#[expect(clippy::print_stderr, reason = "a skipped test prints the reason")]
pub fn skipped(why: &str) {
    eprintln!("skipped: {why}");
}

/// Prints a measurement or the progress of a test.
#[expect(clippy::print_stderr, reason = "tests print their measurements")]
pub fn show(text: &str) {
    eprintln!("{text}");
}
