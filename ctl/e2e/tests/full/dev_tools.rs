//! Tests the `lab` and `compose` commands of `xtask`, and checks that `paxosctl` does not include
//! them.

use std::path::Path;
use std::process::Command;

use crate::inventory::paxosctl;
use crate::lab_harness::CommandOutput;
use crate::skipped;
use e2e::binaries::xtask_binary;

pub(crate) fn xtask(args: &[&str]) -> CommandOutput {
    CommandOutput::of(Command::new(xtask_binary()).args(args).output().unwrap())
}

#[test]
fn tools_for_developers_are_not_shipped() {
    for tool in ["lab", "load", "compose", "dist", "nemesis"] {
        xtask(&[tool, "--help"]).expect(0).never_prints("--inventory");
        paxosctl(&[tool, "--help"]).expect(2);
        paxosctl(&["dev", tool, "--help"]).expect(2);
    }
}

#[test]
fn invalid_compose_project_is_rejected_before_anything_is_written() {
    let directory = tempfile::tempdir().unwrap();
    let out = directory.path().join("compose");
    let expect_usage_error = |args: &[&str]| {
        let output = xtask(&[&["compose", "--out", out.to_str().unwrap()], args].concat());
        assert_eq!(output.code, 2, "{}", output.stderr);
        assert!(!out.exists());
        output.stderr
    };
    assert!(
        expect_usage_error(&["--servers", "0"])
            .contains("SERVERS is `0`, but must be a number from 1 to 9")
    );
    assert!(
        expect_usage_error(&["--clients", "x"])
            .contains("CLIENTS is `x`, but must be a number from 0 to 100")
    );
    assert!(expect_usage_error(&["--config", "highestid"]).contains("did you mean `highest-id`?"));
    assert!(
        expect_usage_error(&["--base-port", "65530"]).contains("BASE_PORT is 65530, but must be")
    );
    assert!(expect_usage_error(&["--binary", "/nowhere/paxos-node"]).contains("make compile"));
    if !cfg!(target_feature = "crt-static") {
        // The test binary is dynamically linked. `xtask compose` must reject it, because the
        // container image has no shared libraries.
        let own = std::env::current_exe().unwrap();
        assert!(
            expect_usage_error(&["--binary", own.to_str().unwrap()])
                .contains("is not statically linked")
        );
    }
}

#[test]
#[ignore = "needs root"]
fn lab_is_created_listed_and_removed() {
    if let Err(missing) = lab::requirements() {
        return skipped(&missing.to_string());
    }
    let directory = tempfile::tempdir().unwrap();
    let name = format!("c{}", std::process::id());
    let place = ["--name", &name, "--dir", directory.path().to_str().unwrap()];
    let up = xtask(&[&["lab", "up", "--hosts", "2", "-o", "json"], &place[..]].concat());
    let down = || xtask(&[&["lab", "down"], &place[..]].concat());
    if up.code != 0 {
        down();
        panic!("{}", up.stderr);
    }
    let output: serde_json::Value = serde_json::from_str(&up.stdout).unwrap();
    let inventory = output["inventory"].as_str().unwrap();
    assert_eq!(
        hosts::load(inventory).unwrap().hosts.len(),
        output["hosts"].as_array().unwrap().len()
    );
    assert!(xtask(&["lab", "list"]).stdout.contains(&name));
    let removed = down();
    assert_eq!(removed.code, 0, "{}", removed.stderr);
    assert!(removed.stderr.contains("2 hosts"), "{}", removed.stderr);
    assert!(!Path::new(inventory).exists());
    assert!(down().stderr.contains("there is no lab"));
    assert!(!xtask(&["lab", "list"]).stdout.contains(&name));
}
