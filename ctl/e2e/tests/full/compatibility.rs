//! Guards the interfaces that users' files, scripts and dashboards rely on. They are recorded in
//! the `compatibility` directory. A release may add to them, but must not remove or change
//! anything.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use monitoring::metrics::{self, Metric};
use serde_json::Value;

const ADVICE: &str = "users rely on this. Keep it, and add the new form alongside it";

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("compatibility").join(name)
}

/// Returns the lines of the file `name` in the `compatibility` directory. If the environment has
/// `FORMATS=write`, first adds the lines in `current` to the file.
fn recorded(name: &str, current: &BTreeSet<String>) -> BTreeSet<String> {
    let text = fs::read_to_string(path(name)).unwrap();
    let mut lines = BTreeSet::from_iter(text.lines().map(str::to_owned));
    if std::env::var_os("FORMATS").is_some_and(|value| value == "write") {
        lines.extend(current.clone());
        fs::write(path(name), String::from_iter(lines.iter().map(|line| format!("{line}\n"))))
            .unwrap();
    }
    lines
}

/// Adds a line such as `status: .rows[].id number` for each value in `json`.
fn add_fields(place: &str, json: &Value, lines: &mut BTreeSet<String>) {
    let kind = match json {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(items) => {
            for item in items {
                add_fields(&format!("{place}[]"), item, lines);
            }
            "list"
        }
        Value::Object(fields) => {
            // Skip these fields: plans and host facts are not a stable interface, and the keys of
            // the `words` object are data rather than field names.
            for (name, value) in fields
                .iter()
                .filter(|(name, _)| !matches!(name.as_str(), "plan" | "steps" | "facts" | "words"))
            {
                add_fields(&format!("{place}.{name}"), value, lines);
            }
            return;
        }
    };
    lines.insert(format!("{place} {kind}"));
}

/// Checks that the JSON output of a command still has all the fields recorded in `json.txt`, with
/// the same types. `null` matches any type.
#[track_caller]
pub(crate) fn check_json(command: &str, stdout: &str) {
    let (prefix, mut current) = (format!("{command}: "), BTreeSet::new());
    for line in stdout.lines() {
        let json: Value = serde_json::from_str(line).expect("each line is JSON");
        // Skip these events, because whether they occur depends on the speed of the machine.
        if !matches!(json["event"].as_str(), Some("tick" | "warnings")) {
            add_fields(&prefix, &json, &mut current);
        }
    }
    let mut lost = recorded("json.txt", &current);
    lost.retain(|line| line.starts_with(&prefix));
    assert!(!lost.is_empty(), "`{command}` is not recorded: run this test with FORMATS=write");
    lost.retain(|line| {
        let (field, kind) = line.rsplit_once(' ').unwrap();
        let mut kinds =
            current.iter().filter_map(|line| line.strip_prefix(field)?.strip_prefix(' '));
        !kinds.any(|found| found == kind || found == "null" || kind == "null")
    });
    assert!(lost.is_empty(), "the JSON output is missing {lost:#?}: {ADVICE}\n{stdout}");
}

#[test]
fn metrics_keep_their_names_types_and_labels() {
    let mut current = BTreeSet::new();
    for Metric { name, kind, labels, .. } in
        metrics::TABLE.iter().chain(metrics::gateway::TABLE).chain(metrics::monitor::TABLE)
    {
        let kind = match kind {
            metrics::Kind::Counter | metrics::Kind::CounterF64 => "counter",
            metrics::Kind::Gauge => "gauge",
            metrics::Kind::Histogram(_) => "histogram",
        };
        current.insert(format!("{name} {kind}"));
        current.extend(labels.iter().map(|label| format!("{name} label {label}")));
    }
    let recorded = recorded("metrics.txt", &current);
    let (lost, new) = (&recorded - &current, &current - &recorded);
    assert!(lost.is_empty(), "the metrics are missing {lost:#?}: {ADVICE}");
    assert!(new.is_empty(), "add {new:#?} to ctl/e2e/compatibility/metrics.txt");
}

#[test]
fn errors_keep_their_exit_codes_and_words() {
    use ctl::error::{Kind, exit_code, kind_name};
    for (kind, code, name) in [
        (Kind::Internal, 1, "internal"),
        (Kind::Usage, 2, "usage"),
        (Kind::Ssh, 3, "ssh"),
        (Kind::Remote, 4, "remote"),
        (Kind::Unavailable, 5, "unavailable"),
        (Kind::Safety, 6, "safety"),
        (Kind::Guard, 7, "guard"),
        (Kind::Outdated, 7, "guard"),
        (Kind::Lock, 8, "lock"),
        (Kind::Partly, 9, "partly"),
        (Kind::Stopped, 9, "partly"),
        (Kind::Unknown, 11, "unknown"),
        (Kind::Degraded, 12, "degraded"),
        (Kind::Interrupted, 130, "interrupted"),
    ] {
        assert_eq!((exit_code(kind), &*kind_name(kind)), (ExitCode::from(code), name), "{ADVICE}");
    }
}

#[test]
fn released_inventories_and_settings_stay_valid() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("file");
    fs::write(&file, "").unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o700)).unwrap();
    fs::copy(path("settings.toml"), directory.path().join("settings.toml")).unwrap();
    for name in ["inventory.toml", "other-choices.toml"] {
        let text = fs::read_to_string(path(name)).unwrap();
        hosts::parse(&text, name, directory.path())
            .unwrap_or_else(|found| panic!("{found}\n{ADVICE}"));
    }
    for name in ["default", "highest-id", "wan", path("settings.toml").to_str().unwrap()] {
        config::preset(name).unwrap_or_else(|found| panic!("{found}\n{ADVICE}"));
    }
}

mod scenarios {
    use super::check_json;
    use crate::lab_harness::{HEALTHY, Site};

    #[test]
    #[ignore = "needs root"]
    fn json_output_keeps_its_fields() {
        let Some(site) = Site::new("json", 2) else { return };
        let inventory = site.open_inventory();
        let check = |command: &str, arguments: &str| {
            let line = format!("-o wide-json --yes {command} {arguments}");
            let output = site.ctl(&inventory, &Vec::from_iter(line.split_whitespace()));
            check_json(command, &output.expect(0).stdout);
        };
        check("check", "");
        check("up", "");
        check("call", "SET k v");
        check("user add", "app");
        check("user list", "");
        check("bench", "--clients 1 --keys 10 --duration 1s");
        site.ctl(&inventory, &HEALTHY).expect(0);
        check("status", "--wait healthy --timeout 300s");
        check("exec", "-- echo hello");
        check("logs", "");
        check("backup", "one.paxos");
        check("member lead", "");
        check("member remove", "n2 --dry-run");
        check("debug audit", "");
        check("debug lock show", "");
        check("stop", "--all");
        check("restore", "one.paxos --set-aside --dry-run");
    }
}
