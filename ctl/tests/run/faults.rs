//! Tests `paxosctl run --chaos`: faults, the verdict and the report.

use std::io::{BufReader, Read};
use std::path::Path;
use std::process::Command;

use super::{args, lines_until, nodes_of, paxosctl, start};
use crate::make_target::free_base_port;
use crate::node_program::{node_that_can_break_rules, paxosctl_binary};
use rustix::process::{Pid, Signal, kill_process};

const RUNS_MAX: usize = 10;

/// Returns the report that the last line of the output names. Checks that it needs no other file.
fn report(out: &str) -> String {
    let last = out.lines().last().expect("some output");
    let (_, path) = last.split_once("Report: ").unwrap_or_else(|| panic!("no report: {out}"));
    let html = std::fs::read_to_string(Path::new(path)).expect("the report");
    for part in ["<script", "src=", "href=", "url(", "@import"] {
        assert!(!html.contains(part), "the report contains {part}");
    }
    html
}

#[test]
fn chaos_run_passes_and_its_report_lists_the_faults() {
    let dir = tempfile::tempdir().unwrap();
    let more = ["--chaos", "--seed", "7", "--duration", "10s"];
    let said = paxosctl(&args(dir.path(), free_base_port(), &more), 0);
    let (out, html) = (&said.stdout, report(&said.stdout));
    assert!(out.lines().last().unwrap().starts_with("No confirmed write was lost."), "{out}");
    assert!(html.contains("No confirmed write was lost."), "{html}");
    assert!(html.contains("--seed 7 --duration 10s"), "{html}");
    assert!(html.contains(" random commands") && !html.contains("sent 0 random"), "{html}");
    assert!(html.contains(" elements of queues") && !html.contains(" got 0 "), "{html}");
    let faults = html.matches("class=\"noticed\"").count();
    assert_eq!(faults, 4, "{out}");
    assert_eq!(nodes_of(dir.path()), Vec::<u32>::new(), "no process is left");
}

/// New leaders ignore the writes that other nodes report to them. So a change of the leader loses
/// confirmed writes, but only those of the last milliseconds. On a busy machine there may be none, so
/// the test runs the command again.
#[test]
fn chaos_run_explains_the_harm_of_a_broken_rule() {
    let dir = tempfile::tempdir().unwrap();
    let mut args = args(dir.path(), free_base_port(), &["--chaos"]);
    let binary = args.iter().position(|arg| arg == "--binary").unwrap() + 1;
    args[binary] = node_that_can_break_rules().to_str().unwrap().to_owned();
    // The first faults of this seed hit the leader.
    args.extend(["--seed", "1172", "--duration", "8s"].map(Into::into));
    args.extend(["--broken-rule", "ReportedValuesAreAdopted"].map(Into::into));
    let is_explained = |_| {
        let output = Command::new(paxosctl_binary()).args(&args).output().unwrap();
        let html = report(&String::from_utf8_lossy(&output.stdout));
        let is_violated = html.contains("The database has broken its promises.");
        assert_eq!(output.status.code(), Some(if is_violated { 6 } else { 0 }), "{html}");
        html.contains("Contradictory answers about the key") && html.contains("<p>Client ")
    };
    assert!((0..RUNS_MAX).any(is_explained), "{RUNS_MAX} runs have shown no lost write");
}

#[test]
fn interrupted_chaos_run_leaves_a_report_and_no_frozen_node() {
    let dir = tempfile::tempdir().unwrap();
    let mut child = start(&args(dir.path(), free_base_port(), &["--chaos", "--seed", "7"]));
    let mut stdout = BufReader::new(child.stdout.take().unwrap());
    let mut out = lines_until(&mut stdout, "freezing ");
    kill_process(Pid::from_raw(child.id() as i32).unwrap(), Signal::INT).unwrap();
    stdout.read_to_string(&mut out).unwrap();
    let status = child.wait().unwrap();
    assert!(status.success(), "{status}\n{out}");
    assert!(report(&out).contains("frozen for "), "{out}");
    assert_eq!(nodes_of(dir.path()), Vec::<u32>::new(), "no process is left");
}
