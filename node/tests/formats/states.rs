//! Tests that all releases compute the same states from the same log entries. For each store
//! version, a file holds a random log, with the hash of the state after each entry.
//!
//! All nodes of a cluster must compute the same states from the same log, even if they run
//! different builds or releases (PITFALLS 40). So debug builds, release builds and all later
//! releases must compute these hashes.
//!
//! A line is `<slot> <time in ms> <hash> <word> …`. In a word, `%` and two hex digits encode one
//! byte, and `%` alone is an empty word.

use std::fmt::Write;

use store::commands::COMMANDS;
use store::{Applying, STORE_VERSION_NEWEST, STORE_VERSION_OLDEST, Store};

use super::golden;

#[test]
fn every_build_computes_the_same_states() {
    for version in STORE_VERSION_OLDEST..=STORE_VERSION_NEWEST {
        // For a new version, copy the previous file, add commands, and run with `FORMATS=write`.
        let name = format!("states-{version}.txt");
        let log = golden::read(&name);
        let mut store = Store::new();
        store.set_version(version);
        let (mut today, mut changes) = (String::new(), 0);
        for line in log.lines() {
            let [slot, time_ms, _, words] = line.splitn(4, ' ').collect::<Vec<_>>()[..] else {
                panic!("no entry: {line}")
            };
            let argv: Vec<Vec<u8>> = words.split(' ').map(bytes_of).collect();
            let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
            let slot = slot.parse().expect("a slot");
            let time_ms = time_ms.parse().expect("a time");
            let before = store.state_hash();
            store.apply(Applying { slot, time_ms, seed: slot }, &argv);
            changes += usize::from(store.state_hash() != before);
            writeln!(today, "{slot} {time_ms} {:032x} {words}", store.state_hash()).unwrap();
        }
        assert!(changes > 200, "{changes} entries change the state, which proves little");
        let place = "STORE_VERSION_NEWEST in node/store/src/state.rs";
        // `FORMATS=rewrite` also changes older versions. That is allowed only before the first release.
        let wish = std::env::var("FORMATS").unwrap_or_default();
        if wish == "rewrite" || (wish == "write" && version == STORE_VERSION_NEWEST) {
            std::fs::write(golden::path(&name), &today).unwrap();
        }
        golden::check(&name, place, &today);
    }
}

/// The categories of a command and the flags of its keys decide whether apply refuses it for a user.
#[test]
fn commands_need_the_same_rights_in_every_release() {
    let mut today = String::new();
    let all = COMMANDS.iter().flat_map(|spec| [spec].into_iter().chain(spec.subcommands));
    for spec in all.filter(|spec| spec.since <= STORE_VERSION_NEWEST) {
        let categories = Vec::from_iter(spec.categories.names()).join(" @");
        let keys = Vec::from_iter(spec.keys.iter().map(|keys| keys.access));
        writeln!(today, "{} @{categories} {keys:?}", spec.name).unwrap();
    }
    let place = "STORE_VERSION_NEWEST in node/store/src/state.rs";
    golden::check(&format!("rights-{STORE_VERSION_NEWEST}.txt"), place, &today);
}

fn bytes_of(word: &str) -> Vec<u8> {
    let (plain, escaped) = word.split_once('%').unwrap_or((word, ""));
    let mut bytes = plain.as_bytes().to_vec();
    for part in escaped.split('%').filter(|part| !part.is_empty()) {
        let (digits, plain) = part.split_at(2);
        bytes.extend(golden::bytes(digits));
        bytes.extend(plain.as_bytes());
    }
    bytes
}
