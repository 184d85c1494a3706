//! Checks the tables of guarantees, protocol rules and pitfalls. Every row must name a test,
//! script, rule or mutant (code that deliberately breaks a rule), or explain why the problem cannot
//! happen. Everything that a row names must exist.

use std::path::{Path, PathBuf};
use std::process::Command;

#[test]
fn every_pitfall_has_a_test() {
    let repository = Repository::new();
    let table = repository.read("ctl/e2e/pitfalls.md");
    for row in rows(&table, "| no.") {
        let [_, _, references] = cells(row)[..] else { panic!("three cells: {row}") };
        if !references.starts_with("cannot happen: ") {
            repository.assert_references_exist(references, row);
            assert!(names_mutant_or_reason(references), "{row}");
        }
    }
}

#[test]
fn every_guarantee_has_a_test() {
    each_row("promises.md", "| promise");
}

#[test]
fn each_wait_in_the_design_names_a_test() {
    let repository = Repository::new();
    let design = repository.read("node/design/threads.md");
    let head = "| the request waits for |";
    let table = design.split("\n\n").find(|it| it.contains(head)).expect("a table of waits");
    for row in rows(table, head) {
        let definition = format!("fn {}()", row.rsplit('`').nth(1).unwrap_or(row));
        let mut grep = Command::new("grep");
        grep.args(["-rqF", &definition, "node/src", "node/tests"]).current_dir(&repository.root);
        assert!(grep.status().expect("run grep").success(), "no such test: {row}");
    }
}

/// Every protocol rule must have a mutant (code that deliberately breaks the rule) or a reason for
/// not having one. For lease rules, a test is enough.
#[test]
fn every_protocol_rule_has_a_mutant() {
    each_row("rules.md", "| rule");
    let text = Repository::new().read("ctl/e2e/rules.md");
    for section in
        text.split("\n## ").skip(1).filter(|section| !section.starts_with("Leases and reads"))
    {
        for row in rows(section, "| rule") {
            assert!(names_mutant_or_reason(row), "{row}");
        }
    }
}

/// Returns true if a protocol rule's row names the mutant that breaks the rule, or explains why
/// there is none.
fn names_mutant_or_reason(row: &str) -> bool {
    ["rule `", "mutant `", "no mutant: "].iter().any(|word| row.contains(word))
}

/// Checks that every test, script, rule and mutant in a table exists.
fn each_row(table: &str, head: &str) {
    let repository = Repository::new();
    let text = repository.read(&format!("ctl/e2e/{table}"));
    for row in rows(&text, head) {
        let [_, references] = cells(row)[..] else { panic!("two cells: {row}") };
        repository.assert_references_exist(references, row);
    }
}

/// Returns the rows of all tables in `text`, without the header rows, which start with `head`.
fn rows<'a>(text: &'a str, head: &str) -> Vec<&'a str> {
    let rows: Vec<&str> =
        text.lines().filter(|line| line.starts_with("| ") && !line.starts_with(head)).collect();
    assert!(!rows.is_empty(), "there is no table in {text}");
    rows
}

fn cells(row: &str) -> Vec<&str> {
    row.trim_matches('|').split(" | ").map(str::trim).collect()
}

fn read(root: &Path, path: &str) -> String {
    let text = std::fs::read_to_string(root.join(path));
    text.unwrap_or_else(|error| panic!("{path}: {error}"))
}

struct Repository {
    root: PathBuf,
    /// The text of the source files that list the protocol rules. A test can disable each of these
    /// rules.
    rules: String,
    /// The text of the source files that define the mutants.
    mutants: String,
}

impl Repository {
    fn new() -> Repository {
        let root = &test_support::cargo::checkout();
        let read = |path| read(root, path);
        let rules = [
            "node/paxos/src/rule.rs",
            "node/journal/src/rule.rs",
            "node/src/rule.rs",
            "node/store/src/rule.rs",
            "node/gateway/core/src/rule.rs",
        ];
        let mutants = ["node/paxos/tests/harness/harness_bug.rs", "node/tests/simulator/broken.rs"];
        Repository {
            root: root.to_owned(),
            rules: rules.map(read).concat(),
            mutants: mutants.map(read).concat(),
        }
    }

    fn read(&self, path: &str) -> String {
        read(&self.root, path)
    }

    /// Checks that every test, script, rule and mutant in the last cell of a row exists.
    fn assert_references_exist(&self, references: &str, row: &str) {
        for reference in references.split(" · ") {
            let name = reference.split('`').nth(1).unwrap_or_default();
            if reference.starts_with("no mutant: ") {
                assert!(references.contains("`"), "no test or script: {row}");
            } else if reference.starts_with("script ") {
                self.read(&format!("node/paxos/tests/scripts/{name}.txt"));
            } else if reference.starts_with("rule ") {
                assert!(self.rules.contains(&format!(" {name},")), "no {reference}: {row}");
            } else if reference.starts_with("mutant ") {
                assert!(self.mutants.contains(&format!(" {name},")), "no {reference}: {row}");
            } else {
                let Some((file, test)) = name.split_once("::") else {
                    panic!("neither script nor rule nor mutant nor test: {reference}: {row}")
                };
                let text = self.read(file);
                let before = text.split_once(&format!("fn {test}(")).map(|(before, _)| before);
                let before = before.unwrap_or_else(|| panic!("{file} has no {test}: {row}"));
                // The attributes of a function are directly above it, without an empty line between
                // them.
                let attributes = before.rsplit("\n\n").next().unwrap_or_default();
                let is_test =
                    attributes.contains("#[test]") || attributes.contains("#[tokio::test");
                assert!(is_test, "{test} of {file} is not a test: {row}");
            }
        }
    }
}
