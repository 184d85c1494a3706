//! The parsers of `node/tests/fuzz_input`, as targets for a fuzzer.

#[path = "../../tests/fuzz_input/memory.rs"]
pub mod memory;
#[path = "../../tests/fuzz_input/parsers.rs"]
pub mod parsers;
/// `parsers.rs` needs this module of the node's tests, because it sends damaged parts of snapshots
/// to the `Follower` that the module defines.
#[path = "../../tests/rules"]
pub mod rules {
    pub mod follower;
}

/// Parses the bytes twice: unchanged, and with correct checksums. Without correct checksums, the
/// code that comes after the checksum test would not run.
pub fn enter(name: &str, bytes: &[u8]) {
    let parser = parsers::Parser::named(name);
    parser.enter(bytes);
    let mut mended = bytes.to_vec();
    (parser.mend)(&mut mended);
    if mended != bytes {
        parser.enter(&mended);
    }
}
