//! Parses arbitrary input as an inventory and checks the memory use. Shared by the tests and the
//! fuzzer.

use std::path::Path;

use hosts::{Inventory, Problems};

use crate::memory::peak_of;

/// The memory limit for parsing an inventory is `BYTES_MAX` plus `BYTES_MAX_PER_BYTE` per input
/// byte. It covers the input, its parse tree, and all problems with their source lines.
const BYTES_MAX: usize = 1 << 20;
const BYTES_MAX_PER_BYTE: usize = 2 << 10;

pub fn read(text: &str) -> Result<Inventory, Problems> {
    within_bound(text, || hosts::parse(text, "x.toml", Path::new("/nowhere")))
}

/// Runs `read` and panics if it uses more memory than the length of `text` allows.
pub fn within_bound<T>(text: &str, read: impl FnOnce() -> T) -> T {
    let mut outcome = None;
    let peak = peak_of(|| outcome = Some(read()));
    let bound = BYTES_MAX + BYTES_MAX_PER_BYTE * text.len();
    assert!(peak <= bound, "{} bytes of input used {peak} bytes of memory", text.len());
    outcome.expect("the closure ran")
}
