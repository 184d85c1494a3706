//! Tests all parsers with corrupt input. A parser must return a value or an error. It must not
//! panic, and its memory use must stay within a limit that depends on the input size.
//!
//! The inputs are valid files and messages, corrupted at positions derived from a seed. In most
//! inputs the checksums are then recomputed, so that the code after the checksum check runs too.
//!
//! The fuzzer uses the same parsers: `cargo xtask fuzz wire`.

#![expect(clippy::print_stderr, reason = "the tests print statistics")]
#![allow(unreachable_pub, reason = "the fuzzer uses these modules as a library")]

pub(crate) mod memory;
mod mutation;
mod parsers;
mod seeds;

use crate::repeat::RepeatHint;
use mutation::{SeededRng, mutated};
use parsers::{PARSERS, Parser};

/// Returns the number of inputs to test. Journals and snapshots get fewer, because each of their
/// inputs is an entire disk and takes longer.
fn rounds(parser: &Parser) -> u64 {
    match parser.name {
        "journal" | "snapshot" | "part" => 1_500,
        "node_toml" | "members_toml" => 1_500,
        _ => 20_000,
    }
}

/// Returns the first seed. To test different inputs, set the environment variable `FROM`, for
/// example to 100000.
fn first_seed() -> u64 {
    std::env::var("FROM").ok().and_then(|number| number.parse().ok()).unwrap_or(0)
}

fn fuzz_parser(name: &str) {
    let parser = Parser::named(name);
    let seeds = seeds::of(name);
    for seed in &seeds {
        let (good, _) = parser.enter(seed);
        assert!(good, "a valid sample was rejected: {}", seed.escape_ascii());
    }
    let _hint = RepeatHint { variables: format!("FROM={}", first_seed()) };
    let (mut good, mut peak) = (0, 0);
    for round in (0..rounds(parser)).map(|round| first_seed() + round) {
        let mut rng = SeededRng(round);
        let bytes = mutated(&seeds, &mut rng, parser.mend);
        let entered = std::panic::catch_unwind(|| parser.enter(&bytes));
        let (is_good, bytes_taken) = entered.unwrap_or_else(|_| {
            panic!("round {round} of {name}, see above: {}", bytes.escape_ascii())
        });
        good += u64::from(is_good);
        peak = peak.max(bytes_taken);
    }
    let rounds = rounds(parser);
    eprintln!(
        "{name}: {rounds} inputs, {good} of them partly valid; at most {peak} bytes of memory"
    );
    // Most corrupted TOML inputs are not valid TOML at all, so the test expects fewer valid inputs
    // there.
    let enough = if name.ends_with("toml") { rounds / 300 } else { rounds / 100 };
    assert!(
        good > enough,
        "only {good} of {rounds} inputs were partly valid: most failed the first check"
    );
    assert!(
        good < rounds * 99 / 100,
        "{good} of {rounds} inputs were valid: the mutations are too weak"
    );
}

#[test]
fn corrupt_client_requests_cause_no_panic() {
    fuzz_parser("resp");
}

#[test]
#[ignore = "slow"]
fn corrupt_peer_frames_cause_no_panic() {
    fuzz_parser("wire");
}

#[test]
fn corrupt_records_and_checkpoints_cause_no_panic() {
    fuzz_parser("record");
}

#[test]
fn corrupt_batches_cause_no_panic() {
    fuzz_parser("batch");
}

#[test]
#[ignore = "slow"]
fn corrupt_journals_cause_no_panic() {
    fuzz_parser("journal");
}

#[test]
fn corrupt_snapshot_files_cause_no_panic() {
    fuzz_parser("snapshot");
}

#[test]
#[ignore = "slow"]
fn corrupt_snapshot_parts_cause_no_panic() {
    fuzz_parser("part");
}

#[test]
#[ignore = "slow"]
fn corrupt_node_settings_cause_no_panic() {
    fuzz_parser("node_toml");
}

#[test]
#[ignore = "slow"]
fn corrupt_member_lists_cause_no_panic() {
    fuzz_parser("members_toml");
}

/// Checks that the other tests would detect a parser that uses too much memory. This test's parser
/// allocates as many bytes as a header in the input specifies.
#[test]
fn parser_above_its_memory_limit_is_detected() {
    let taken = memory::peak_of(|| drop(std::hint::black_box(vec![0_u8; 100_000])));
    assert!((100_000..110_000).contains(&taken), "{taken}");
    let freed_before = std::hint::black_box(vec![0_u8; 50_000]);
    let taken = memory::peak_of(|| drop(freed_before));
    assert_eq!(taken, 0);
    assert!(
        std::panic::catch_unwind(|| {
            let greedy = Parser::greedy();
            greedy.enter(&[0, 0, 0, 1])
        })
        .is_err()
    );
}

/// Writes the fuzzer's seed corpus to the directory in the environment variable `FUZZ_SEEDS`.
#[test]
fn seeds_for_the_fuzzer() {
    let Some(directory) = std::env::var_os("FUZZ_SEEDS") else { return };
    for parser in PARSERS {
        let directory = std::path::Path::new(&directory).join(parser.name);
        std::fs::create_dir_all(&directory).unwrap();
        for (number, seed) in seeds::of(parser.name).iter().enumerate() {
            std::fs::write(directory.join(format!("sample-{number}")), seed).unwrap();
        }
    }
}
