//! Exposes the parsers in `node/tests/fuzz_input` as fuzz targets.

#[path = "../../tests/fuzz_input/memory.rs"]
pub mod memory;
#[path = "../../tests/fuzz_input/parsers.rs"]
pub mod parsers;
/// `parsers.rs` needs this module from the node's tests, because it sends corrupt snapshot parts to
/// the `Follower` defined there.
#[path = "../../tests/rules"]
pub mod rules {
    pub mod follower;
}

/// Parses the input twice: as is, and with its checksums fixed up. Otherwise the fuzzer would never
/// reach the code after checksum verification.
pub fn enter(name: &str, bytes: &[u8]) {
    let parser = parsers::Parser::named(name);
    parser.enter(bytes);
    let mut mended = bytes.to_vec();
    (parser.mend)(&mut mended);
    if mended != bytes {
        parser.enter(&mended);
    }
}
