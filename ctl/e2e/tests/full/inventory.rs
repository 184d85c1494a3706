//! Tests the commands that create an inventory, and generate files from it.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::Command;

use crate::lab_harness::CommandOutput;
use e2e::binaries::paxosctl_binary;

pub(crate) fn paxosctl(args: &[&str]) -> CommandOutput {
    let mut command = Command::new("timeout");
    command.args(["60", paxosctl_binary()]).args(args).env_remove("PAXOS_INVENTORY");
    // `init` saves a password in the home directory.
    command.env("HOME", env!("CARGO_TARGET_TMPDIR"));
    CommandOutput::of(command.output().unwrap())
}

/// Creates an inventory of three machines in a new directory.
fn initialized() -> (tempfile::TempDir, String) {
    let directory = tempfile::tempdir().unwrap();
    let output = paxosctl(&["init", "10.0.0.11", "ops@10.0.0.12", "10.0.0.13:8022"]);
    assert_eq!(output.code, 0, "{}", output.stderr);
    let path = directory.path().join("mine.toml");
    std::fs::write(&path, output.stdout).unwrap();
    let path = path.to_str().unwrap().to_owned();
    (directory, path)
}

fn read(path: &str) -> hosts::Inventory {
    hosts::load(path).unwrap_or_else(|problems| panic!("{problems}"))
}

#[test]
fn init_writes_an_inventory_that_requires_authentication() {
    let (_directory, path) = initialized();
    let inventory = read(&path);
    assert_eq!(inventory.hosts.len(), 3);
    assert_eq!(inventory.hosts[2].ssh.port, Some(8022));
    assert!(inventory.requires_auth());
}

#[test]
fn init_rejects_what_ssh_would_take_for_an_option() {
    let output = paxosctl(&["init", "--", "-oProxyCommand=touch owned"]);
    assert_eq!((output.code, output.stdout.as_str()), (2, ""));
    assert!(output.stderr.contains("an address must not start with `-`"), "{}", output.stderr);
}

#[test]
fn invalid_inventory_shows_all_errors_and_exits_with_2() {
    let (_directory, path) = initialized();
    let text = std::fs::read_to_string(&path).unwrap();
    let text = text
        .replace("[[host]]", "[[host]]\nid = 1")
        .replacen("id = 1", "id = 2", 1)
        .replace("max_lag_slots", "max_lag_slot");
    std::fs::write(&path, text).unwrap();
    let output = paxosctl(&["-i", &path, "user", "add", "app"]);
    assert_eq!((output.code, output.stdout.as_str()), (2, ""));
    assert!(output.stderr.contains("error: two hosts have the id 1"), "{}", output.stderr);
    assert!(output.stderr.contains("did you mean `max_lag_slots`?"), "{}", output.stderr);
    assert!(output.stderr.contains("has 2 errors"), "{}", output.stderr);
}

#[test]
fn bootstrap_needs_an_account_and_a_public_key() {
    let (_directory, path) = initialized();
    paxosctl(&["-i", &path, "bootstrap"])
        .expect(2)
        .prints("does not specify an account for the node");
    paxosctl(&["-i", &path, "-n", "n2", "bootstrap", "--dry-run"]).expect(0).prints("account ops");
    let private = paxosctl(&["-i", &path, "-n", "n2", "bootstrap", "--key", &path]);
    assert_eq!(private.code, 2, "not one line with a public key");
    let word = path.replace("mine.toml", "word.pub");
    std::fs::write(&word, "END_OF_KEYS\n").unwrap();
    paxosctl(&["-i", &path, "-n", "n2", "bootstrap", "--key", &word])
        .expect(2)
        .prints("with a public key");
}

#[test]
fn misspelled_command_gets_a_suggestion_and_no_arguments_print_the_help() {
    paxosctl(&["-i", "mine.toml", "destory"]).expect(2).prints("'destroy'");
    let help = paxosctl(&["--help"]).expect(0).prints("\nSet up  init ").stdout;
    assert_eq!(paxosctl(&[]).expect(2).stderr, help);
}

#[test]
fn completions_and_the_man_page_are_generated() {
    assert!(paxosctl(&["completions", "bash"]).stdout.contains("_paxosctl()"));
    assert!(paxosctl(&["man"]).stdout.contains(".TH paxosctl"));
}

#[test]
fn inventory_on_stdin_is_never_taken_for_a_directory() {
    let current = tempfile::tempdir().unwrap();
    std::fs::create_dir(current.path().join("-")).unwrap();
    std::fs::write(current.path().join("-/members.toml"), "").unwrap();
    let mut command = Command::new(paxosctl_binary());
    command.args(["-i", "-", "call", "GET", "k"]).current_dir(&current);
    let output = CommandOutput::of(command.output().unwrap());
    assert!(output.code != 0 && !output.stderr.contains("members.toml"), "{}", output.stderr);
}

#[test]
fn paths_that_other_tools_would_misread_are_rejected() {
    let (directory, path) = initialized();
    let run = |current: &Path, line: &str| {
        let mut command = Command::new(paxosctl_binary());
        CommandOutput::of(command.args(line.split(' ')).current_dir(current).output().unwrap())
    };
    let plain = |line: &str| run(directory.path(), &format!("-i mine.toml {line}"));
    // Prometheus would treat `run[1]` as a glob, which also matches the rules in a directory
    // `run1`.
    plain("monitor render --dir run[1]").expect(2).prints("its path contains '['");
    // A non-UTF-8 path would be written to the ssh and Prometheus configurations with U+FFFD
    // replacing the invalid byte, and would then point to the wrong directory.
    let latin = directory.path().join(OsStr::from_bytes(b"caf\xe9"));
    std::fs::create_dir(&latin).unwrap();
    std::fs::copy(&path, latin.join("mine.toml")).unwrap();
    for line in ["-i mine.toml status", &format!("-i {path} monitor render")] {
        run(&latin, line).expect(2).prints("is not valid UTF-8");
    }
}

#[test]
fn paxosctl_without_a_node_binary_explains_how_to_build_it() {
    let directory = tempfile::tempdir().unwrap();
    let alone = directory.path().join("paxosctl");
    std::fs::copy(paxosctl_binary(), &alone).unwrap();
    let output = Command::new(alone).arg("run").current_dir(&directory).output();
    CommandOutput::of(output.unwrap())
        .expect(2)
        .prints("cannot find the node binary")
        .prints("make compile");
}

#[test]
fn passwords_are_rejected_as_arguments() {
    // All hosts of this inventory have loopback addresses.
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../hosts/inventories/loopback.toml");
    for (args, variable) in [
        (&["import", "redis://ann:secret@127.0.0.1:1"][..], "REDISCLI_AUTH"),
        (&["import", "redis://secret@127.0.0.1:1"], "REDISCLI_AUTH"),
        (&["import", "redis://127.0.0.1:1/0?password=secret"], "REDISCLI_AUTH"),
        (&["call", "AUTH", "ann", "secret"], "PAXOS_PASSWORD"),
        (&["call", "hello", "3", "auth", "ann", "secret"], "PAXOS_PASSWORD"),
    ] {
        let output = paxosctl(&[&["-i", path], args].concat()).expect(2).prints(variable);
        assert!(!output.stderr.contains("secret"), "{}", output.stderr);
    }
}
