//! The *golden log*: requests, with the results that every build of every release must reproduce.
//! Nodes replay their logs, and scripts can store any reply, so even a reworded error message can
//! change the data (PITFALLS 40).
//!
//! Each store version has a directory with its new and changed files. `README.md` explains the line
//! format.

mod entry;
mod words;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::path::PathBuf;

use store::commands::{COMMANDS, Spec};
use store::{CHUNK_LIMITS, STORE_VERSION_NEWEST, STORE_VERSION_OLDEST};

use self::entry::Node;
use self::words::digest;

/// The store versions of published releases, each with the digest of its files. Never change a digest.
const RELEASED: &[(u32, &str)] =
    &[(1, "21d28da9"), (2, "f8994b0a"), (3, "b90edfe1"), (4, "a2bdad28")];
/// The only file of a released version to which lines may be added.
const ADDED: &str = "added.txt";
/// The file with the properties of all commands. All other files are logs.
const TABLE: &str = "table.txt";

const RECORD: &str = "`FORMATS=write cargo test -p store --test golden`";
/// Separates the requests on a line from their results.
const ARROW: &str = " => ";
const DIFFERENCES_SHOWN: usize = 8;

/// File contents by file name.
type Files = BTreeMap<String, String>;

#[test]
fn every_build_computes_the_recorded_results_of_all_commands() {
    for version in STORE_VERSION_OLDEST..=STORE_VERSION_NEWEST {
        let mut run = Run::new(version);
        for (name, recorded) in read(version) {
            let current =
                if name == TABLE { run.table(&recorded) } else { run.log(&name, &recorded) };
            if run.records && run.differences.is_empty() && current != recorded {
                fs::create_dir_all(directory(version)).unwrap();
                fs::write(directory(version).join(name), current).unwrap();
            }
        }
        run.assert_no_differences();
        run.assert_all_commands_succeeded();
    }
}

#[test]
fn log_of_a_released_version_is_never_rewritten() {
    for version in STORE_VERSION_OLDEST..=STORE_VERSION_NEWEST {
        let mut files = read(version);
        files.remove(ADDED);
        let current = digest(String::from_iter(files.into_values()).as_bytes());
        match released_digest(version) {
            Some(released) => assert!(
                current == released,
                "store version {version} is released, but its files have changed (digest \
                 {current}). Restore node/store/tests/golden/{version} from git, and add new lines \
                 to {ADDED}"
            ),
            None => assert!(
                version == STORE_VERSION_NEWEST,
                "the log of store version {version} must be final: add ({version}, \"{current}\") \
                 to RELEASED in node/store/tests/golden/main.rs"
            ),
        }
    }
}

fn released_digest(version: u32) -> Option<&'static str> {
    RELEASED.iter().find(|(released, _)| *released == version).map(|(_, digest)| *digest)
}

fn directory(version: u32) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "tests", "golden", &version.to_string()].iter().collect()
}

/// Returns the files of a version, including those that it inherits from earlier versions.
fn read(version: u32) -> Files {
    let mut files = Files::new();
    let directories = (1..=version).map(directory).filter(|dir| dir.exists());
    for file in directories.flat_map(|dir| fs::read_dir(dir).unwrap()).map(Result::unwrap) {
        let name = file.file_name().into_string().unwrap();
        if name.ends_with(".txt") {
            files.insert(name, fs::read_to_string(file.path()).unwrap());
        }
    }
    files
}

/// Returns all command table entries that exist in a store version.
fn specs(version: u32) -> impl Iterator<Item = &'static Spec> {
    let all = COMMANDS.iter().flat_map(|spec| [spec].into_iter().chain(spec.subcommands));
    let all = all.flat_map(|spec| [spec].into_iter().chain(spec.variant()));
    all.filter(move |spec| spec.since <= version)
}

/// Compares the files of one store version with this build.
struct Run {
    version: u32,
    /// Whether to record results for lines that have none.
    records: bool,
    /// Whether to overwrite recorded results that differ.
    rewrites: bool,
    differences: Vec<String>,
    succeeded: BTreeSet<&'static str>,
}

impl Run {
    fn new(version: u32) -> Run {
        let records = std::env::var_os("FORMATS").is_some_and(|value| value == "write");
        let rewrites = records && released_digest(version).is_none();
        Run { version, records, rewrites, differences: Vec::new(), succeeded: BTreeSet::new() }
    }

    /// Applies a file, and returns it with the results of this build.
    fn log(&mut self, name: &str, text: &str) -> String {
        let mut current = String::new();
        let mut node = Node::new(self.version);
        // Report only the first difference in each section, because later ones are usually
        // consequences of it.
        let mut section_differs = false;
        for (number, line) in (1..).zip(text.lines()) {
            if line.is_empty() {
                node = Node::new(self.version);
                section_differs = false;
            }
            if line.is_empty() || line.starts_with('#') {
                writeln!(current, "{line}").unwrap();
                continue;
            }
            let location = format!("node/store/tests/golden/{}/{name}:{number}", self.version);
            let (requests, recorded) = line.split_once(ARROW).unwrap_or((line, ""));
            assert!(
                self.records || !recorded.is_empty(),
                "{location} has no results: run {RECORD}"
            );
            let results = node.apply_line(requests);
            self.succeeded.append(&mut node.succeeded);
            if results != recorded && !recorded.is_empty() && !self.rewrites && !section_differs {
                section_differs = true;
                let changes = entry::changes(recorded, &results);
                self.differences.push(format!("{location}: {requests}\n{changes}"));
            }
            writeln!(current, "{requests}{ARROW}{results}").unwrap();
        }
        current
    }

    /// Formats the command table and compares it with `recorded`. Includes every property that
    /// decides whether a logged command is executed: for a given user, from a script, in a full
    /// store, or in a gateway's chunk.
    fn table(&mut self, recorded: &str) -> String {
        let mut current = format!("{CHUNK_LIMITS:?}\n");
        for spec in specs(self.version) {
            write!(current, "{} {}", spec.name, spec.arity).unwrap();
            for (holds, word) in [
                (spec.is_read(), "reads"),
                (spec.is_write(), "writes"),
                (spec.may_grow, "grows"),
                (spec.consumes(), "consumes"),
                (!spec.serves_scripts, "noscript"),
                (spec.needs_no_permissions, "norights"),
            ] {
                if holds {
                    write!(current, " {word}").unwrap();
                }
            }
            let categories = Vec::from_iter(spec.categories.names()).join(" @");
            let keys = Vec::from_iter(spec.keys.iter().map(|keys| keys.access)).join(", ");
            writeln!(current, " @{categories} {:?} [{keys}]", spec.key_range()).unwrap();
        }
        let [old, new] = [recorded, &current].map(|text| BTreeSet::from_iter(text.lines()));
        for line in old.symmetric_difference(&new).filter(|_| !self.rewrites) {
            let side = if old.contains(line) { "recorded" } else { "now" };
            self.differences.push(format!("{TABLE}, {side}: {line}\n"));
        }
        current
    }

    fn assert_no_differences(&self) {
        let Run { version, differences, .. } = self;
        let remedy = match released_digest(*version) {
            Some(_) => format!(
                "This version is released: a node with this build could change or lose \
                 acknowledged writes. Do not edit the log. Revert the change, or put it in a new \
                 store version, even if it fixes a bug: increment STORE_VERSION_NEWEST, and keep \
                 the old behavior while `Store::version()` is {version}. See \
                 node/store/tests/golden/README.md for the steps."
            ),
            None => {
                format!("This version is not released. If the change is intended, run {RECORD}.")
            }
        };
        assert!(
            differences.is_empty(),
            "this build applies store version {version} differently, in {} places. The first ones:\n\n\
             {}\n{remedy}\nIf you have not changed the store, check for a new compiler or dependency version.",
            differences.len(),
            differences[..differences.len().min(DIFFERENCES_SHOWN)].join("\n"),
        );
    }

    fn assert_all_commands_succeeded(&self) {
        let names = specs(self.version).filter(|spec| spec.is_data()).map(|spec| spec.name);
        let missing = Vec::from_iter(names.filter(|name| !self.succeeded.contains(name)));
        assert!(
            missing.is_empty(),
            "in the golden log of store version {}, these commands never succeed, or never have an \
             effect: {missing:?}. Add lines that cover all their options and errors, and run \
             {RECORD}",
            self.version
        );
    }
}
