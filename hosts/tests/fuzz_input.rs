//! Fuzzes the inventory parser by randomly corrupting an example, with fixed seeds. For any input,
//! the parser must return either an inventory or problems with valid positions. It must never
//! panic, and its memory use must be bounded by the input length.

#![allow(unreachable_pub, reason = "modules of a test target, not of a library")]

#[path = "fuzz_input/door.rs"]
mod door;
#[path = "../../node/tests/fuzz_input/memory.rs"]
mod memory;

use door::{read, within_bound};

const ROUNDS: u64 = 6_000;
const PIECES: &[&str] = &[
    "[[host]]\n",
    "[backup]\n",
    "[host]\n",
    "[",
    "]",
    "{",
    "}",
    "\"",
    "'",
    "\"\"\"",
    "=",
    "\n",
    ",",
    "-",
    "#",
    ".",
    "\\",
    "\\u",
    "\u{0}",
    "é",
    "\u{feff}",
    "9223372036854775808",
    "-1",
    "0x7f",
    "1e9",
    "1979-05-27",
    "id = 1\n",
    "name = \"n1\"\n",
    "address = \"-oProxyCommand=x\"\n",
    "role",
    "true",
    "null",
];

/// A small random number generator. The same seed produces the same input on every machine.
struct Rng(u64);

impl Rng {
    fn below(&mut self, bound: usize) -> usize {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % bound
    }
}

fn corrupt(text: &str, rng: &mut Rng) -> String {
    let mut text: Vec<char> = text.chars().collect();
    for _ in 0..=rng.below(4) {
        let from = rng.below(text.len().max(1)).min(text.len());
        let to = (from + rng.below(30)).min(text.len());
        match rng.below(4) {
            0 => drop(text.drain(from..to)),
            1 => {
                let copy: Vec<char> = text[from..to].to_vec();
                let at = rng.below(text.len() + 1);
                text.splice(at..at, copy);
            }
            _ => {
                let piece = PIECES[rng.below(PIECES.len())];
                text.splice(from..from, piece.chars());
            }
        }
    }
    text.into_iter().collect()
}

fn fuzz_parser(original: &str) {
    let mut outcomes = [0u64; 2];
    for seed in 0..ROUNDS {
        let text = corrupt(original, &mut Rng(seed));
        let problems = match read(&text) {
            Ok(inventory) => {
                outcomes[0] += 1;
                assert!(inventory.voters().count() >= 1, "seed {seed}");
                inventory.warnings
            }
            Err(problems) => {
                outcomes[1] += 1;
                assert!(problems.has_errors(), "seed {seed}: rejected without an error");
                problems
            }
        };
        for problem in problems.iter() {
            assert!(problem.span.start <= text.len(), "seed {seed}: {problem:?}");
            assert!(!problem.message.is_empty(), "seed {seed}");
        }
        drop(problems.to_string());
    }
    assert!(
        outcomes.iter().all(|count| *count > ROUNDS / 100),
        "almost all inputs had the same outcome: {outcomes:?}"
    );
}

#[test]
#[ignore = "slow"]
fn corrupt_toml_is_handled_safely() {
    fuzz_parser(include_str!("../inventories/example.toml"));
}

#[test]
#[ignore = "slow"]
fn corrupt_json_is_handled_safely() {
    let toml: toml::Table = include_str!("../inventories/example.toml").parse().unwrap();
    fuzz_parser(&serde_json::to_string_pretty(&toml).unwrap());
}

/// Tests the memory check itself: it must detect a parser that allocates as many bytes as a number
/// in its input specifies.
#[test]
fn excessive_memory_use_is_detected() {
    let text = "hosts = 10000000";
    let greedy = || {
        let count = text.split(' ').next_back().and_then(|count| count.parse().ok());
        drop(std::hint::black_box(vec![0_u8; count.expect("a number")]));
    };
    assert!(std::panic::catch_unwind(|| within_bound(text, greedy)).is_err());
}

#[test]
fn underscores_and_hex_numbers_are_parsed() {
    let text = include_str!("../inventories/example.toml")
        .replace("nofile = 1000000", "nofile = 1_000_000")
        .replace("client_port = 6379", "client_port = 0x18eb");
    let host = read(&text).unwrap().hosts.swap_remove(0);
    assert_eq!((host.limits.nofile, host.client_port), (Some(1_000_000), 6379));
}

#[test]
fn crlf_line_endings_are_accepted() {
    let unix = include_str!("../inventories/loopback.toml");
    let windows = unix.replace('\n', "\r\n");
    assert_eq!(read(&windows).unwrap().hosts, read(unix).unwrap().hosts);
    let wrong = windows.replace("id = 3", "id = 2");
    let shown = read(&wrong).unwrap_err().to_string();
    assert!(!shown.contains('\r') && shown.contains("two hosts have the id 2"), "{shown}");
}
