//! Checks the tables of promises, protocol rules and pitfalls. Every row must name a test, a
//! script, a rule or a mutant (code that breaks a rule on purpose), or say why the problem cannot
//! happen. Every name in a row must exist.

use std::path::{Path, PathBuf};

const PITFALLS: usize = 117;

#[test]
fn no_pitfall_is_without_its_test() {
    let repository = Repository::new();
    let table = repository.read("ctl/tests/pitfalls.md");
    let rows = rows(&table, "| no.");
    for (index, row) in rows.iter().enumerate() {
        let [number, fault, held] = cells(row)[..] else { panic!("three cells: {row}") };
        assert_eq!(number, (index + 1).to_string(), "{row}");
        assert!(!fault.is_empty(), "{row}");
        if !held.starts_with("cannot happen: ") {
            repository.holds(held, row);
            assert!(can_be_broken(held), "{row}");
        }
    }
    assert_eq!(rows.len(), PITFALLS, "one row for each pitfall");
}

#[test]
fn no_promise_is_without_its_test() {
    let count = each_row("promises.md", "| promise");
    assert!(count > 60, "{count} promises");
}

#[test]
fn no_promise_about_security_is_without_its_test() {
    let repository = Repository::new();
    let text = repository.read("deploy/SECURITY.md");
    let (_, promises) = text.split_once("| promise | tests |").expect("a table of promises");
    let promises = promises.split("\n## ").next().expect("a first part");
    let rows = rows(promises, "| promise");
    rows.iter().for_each(|row| repository.holds(cells(row)[1], row));
    assert!(rows.len() > 10, "{} promises", rows.len());
}

/// Every protocol rule must have a mutant, which is code that breaks the rule on purpose, or a
/// reason why there is none. For a rule of leases, a test is enough.
#[test]
fn no_rule_of_the_protocol_is_without_its_mutant() {
    let count = each_row("rules.md", "| rule");
    assert!(count > 90, "{count} rules");
    let text = Repository::new().read("ctl/tests/rules.md");
    for section in text.split("\n## ").filter(|section| !section.starts_with("Leases and reads")) {
        for row in rows(section, "| rule") {
            assert!(can_be_broken(row), "{row}");
        }
    }
}

/// Returns true if the row of a protocol rule names the mutant that breaks this rule on purpose, or
/// says why there is none.
fn can_be_broken(row: &str) -> bool {
    ["rule `", "mutant `", "no mutant: "].iter().any(|word| row.contains(word))
}

/// Checks that every test, script, rule and mutant in a table exists. Returns the number of rows.
fn each_row(table: &str, head: &str) -> usize {
    let repository = Repository::new();
    let text = repository.read(&format!("ctl/tests/{table}"));
    for section in text.split("\n## ").skip(1) {
        assert!(!rows(section, head).is_empty(), "no rows in {section}");
    }
    let rows = rows(&text, head);
    for row in &rows {
        let [what, held] = cells(row)[..] else { panic!("two cells: {row}") };
        assert!(!what.is_empty(), "{row}");
        repository.holds(held, row);
    }
    rows.len()
}

/// Returns the rows of all tables in `text`, without the header rows, which begin with `head`.
fn rows<'a>(text: &'a str, head: &str) -> Vec<&'a str> {
    text.lines().filter(|line| line.starts_with("| ") && !line.starts_with(head)).collect()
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
    /// The text of the source files that list the protocol rules. A test can switch off each of
    /// these rules.
    rules: String,
    /// The text of the source files that define the mutants.
    mutants: String,
}

impl Repository {
    fn new() -> Repository {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace");
        let read = |path| read(root, path);
        let rules = [
            "node/paxos/src/rule.rs",
            "node/journal/src/rule.rs",
            "node/src/rule.rs",
            "node/store/src/rule.rs",
            "ctl/gateway/core/src/rule.rs",
        ];
        let mutants = ["node/paxos/tests/harness/foul.rs", "node/tests/simulator/broken.rs"];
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
    fn holds(&self, held: &str, row: &str) {
        for holder in held.split(" · ") {
            let name = holder.split('`').nth(1).unwrap_or_default();
            if holder.starts_with("no mutant: ") {
                assert!(held.contains("`"), "no test or script: {row}");
            } else if holder.starts_with("script ") {
                self.read(&format!("node/paxos/tests/scripts/{name}.txt"));
            } else if holder.starts_with("rule ") {
                assert!(self.rules.contains(&format!(" {name},")), "no {holder}: {row}");
            } else if holder.starts_with("mutant ") {
                assert!(self.mutants.contains(&format!(" {name},")), "no {holder}: {row}");
            } else {
                let Some((file, test)) = name.split_once("::") else {
                    panic!("neither script nor rule nor mutant nor test: {holder}: {row}")
                };
                let text = self.read(file);
                let before = text.split_once(&format!("fn {test}(")).map(|(before, _)| before);
                let before = before.unwrap_or_else(|| panic!("{file} has no {test}: {row}"));
                // The attributes of a function are directly above it, without an empty line between
                // them.
                let attributes = before.rsplit("\n\n").next().unwrap_or_default();
                let is_test =
                    attributes.contains("#[test]") || attributes.contains("#[tokio::test");
                assert!(is_test, "{test} of {file} is no test: {row}");
            }
        }
    }
}
