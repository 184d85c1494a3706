//! Checks how the binaries are built: test builds reuse the dependencies of `cargo build`, and
//! shipped binaries contain no test code.

use std::collections::BTreeSet;

use test_support::cargo::build_tool;

use crate::lab_harness::CommandOutput;

/// Returns the packages of a build, each with its features.
fn packages(arguments: &str) -> BTreeSet<String> {
    let mut cargo = build_tool(env!("CARGO"));
    cargo
        .args(["tree", "--locked", "--prefix=none", "--format={p} {f}"])
        .args(arguments.split(' '));
    let tree = CommandOutput::of(cargo.output().unwrap()).expect(0).stdout;
    tree.lines().map(|line| line.trim_end_matches(" (*)").trim_end().to_owned()).collect()
}

#[test]
fn tests_rebuild_no_dependency_of_cargo_build() {
    let built = packages("--edges=normal,build");
    assert!(built.len() > 100, "{built:?}");
    for tests in ["--edges=normal,build,dev", "--edges=normal,build,dev --workspace"] {
        let rebuilt = Vec::from_iter(built.difference(&packages(tests)).cloned());
        assert!(rebuilt.is_empty(), "add features to config/test-support/Cargo.toml: {rebuilt:#?}");
    }
}

#[test]
fn shipped_binaries_contain_no_test_support() {
    for package in packages("--edges=normal -p node -p ctl -p paxos-host") {
        let name = package.split(' ').next().expect("a package has a name");
        let tools = ["bench", "e2e", "faulty_disk", "lab", "test-support", "xtask"];
        assert!(!tools.contains(&name), "{package}");
    }
    // `make compile PROFILE=release` builds these packages together, so Cargo unifies their
    // features.
    let release = packages("--edges=normal -p node -p ctl -p paxos-host -p xtask");
    assert!(!release.iter().any(|package| package.contains("test-util")));
}

/// Runs `.ci/setup ssh` as a non-root user on a machine without ssh, and enters `answer` at the
/// prompt. Any installation would go through the fake `sudo`, which prints its arguments.
fn set_up_as_user(has_sudo: bool, answer: &str) -> CommandOutput {
    let bin = tempfile::tempdir().unwrap();
    let script = r#"
        for tool in bash sh dirname sed cut sort head cc cargo; do ln -s "$(command -v $tool)" "$0"; done
        fake() { printf '#!/bin/sh\n%s\n' "$2" > "$0/$1"; chmod +x "$0/$1"; }
        fake id 'echo 1000'; fake apt-get false
        if $1; then fake sudo 'echo sudo "$@"'; fi
        printf "$2" | PATH=$0 .ci/setup ssh"#;
    let mut shell = build_tool("sh");
    shell.args(["-ec", script]).arg(bin.path()).args([&has_sudo.to_string(), answer]);
    CommandOutput::of(shell.stderr(std::process::Stdio::piped()).output().unwrap())
}

#[test]
fn missing_packages_are_installed_with_sudo_only_after_a_yes() {
    let (installs, command) = ("sudo .ci/install openssh-client", "/.ci/install openssh-client\n");
    for yes in ["y\n", "\n"] {
        set_up_as_user(true, yes).expect(0).prints("packages: openssh-client").prints(installs);
    }
    for no in ["n\n", ""] {
        set_up_as_user(true, no).expect(1).prints("[Y/n]").prints(command).never_prints(installs);
    }
    set_up_as_user(false, "y\n").expect(1).prints(command).never_prints("[Y/n]");
}
