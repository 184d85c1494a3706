//! Tests the script `.ci/skips`. It runs the tests, lists the skipped ones, and fails if a skipped
//! test was required.

use std::process::Command;

#[test]
fn skipped_test_fails_the_run_if_it_is_required() {
    // Each case has four parts: the values of `PAXOS_REQUIRE` and `PAXOS_EXCUSED`, a command that
    // replaces the tests, and the expected exit code.
    let cases = [
        ("", "", "echo fine", 0),
        ("", "", "echo skipped: no redis", 0),
        ("all", "", "echo fine", 0),
        ("all", "", "echo skipped: no redis", 1),
        ("all", "no docker", "echo skipped: no docker here", 0),
        ("all", "no docker", "echo skipped: no docker here; echo skipped: no redis", 1),
        ("none", "", "echo skipped: no redis", 0),
        ("all", "no redis", "echo skipped: no redis; exit 101", 101),
        ("", "", "echo fine; exit 101", 101),
    ];
    for (required, excused, tests, expected) in cases {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../.ci/skips");
        let mut run = Command::new(script);
        run.args(["sh", "-c", tests]);
        run.env("PAXOS_REQUIRE", required).env("PAXOS_EXCUSED", excused);
        let output = run.output().unwrap();
        let result = String::from_utf8(output.stdout).unwrap();
        let case = format!("{required:?} {excused:?} `{tests}`:\n{result}");
        assert_eq!(output.status.code(), Some(expected), "{case}");
        let listed = result.lines().filter(|line| line.trim().starts_with("1 no ")).count();
        assert!(listed >= tests.matches("skipped: ").count(), "{case}");
    }
}
