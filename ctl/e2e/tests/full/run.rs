//! Tests `paxosctl run` from a user's point of view.

mod faults;
pub(crate) mod from_backup;
mod logs;
mod other_terminal;

use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Read};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::clients::python;
use crate::lab_harness::CommandOutput;
use crate::make_target::{checkout, free_base_port};
use e2e::binaries::{node_binary, paxosctl_binary};
use rustix::process::{Pid, Signal, kill_process};
use test_support::wait::blocking::eventually;

/// Runs `paxosctl` to completion. It must exit within ten minutes, with this exit code.
fn paxosctl(args: &[impl AsRef<OsStr>], code: i32) -> CommandOutput {
    let output = Command::new("timeout").args(["600", paxosctl_binary()]).args(args).output();
    CommandOutput::of(output.unwrap()).expect(code)
}

/// Runs a command that must fail with a usage error, and returns the error message.
fn usage_error(args: &[impl AsRef<OsStr>]) -> String {
    let output = paxosctl(args, 2);
    assert_eq!(output.stdout, "");
    output.stderr
}

#[test]
fn bad_numbers_get_one_clear_line() {
    for servers in ["0", "10", "x", "-1", ""] {
        let output = usage_error(&["run", &format!("--servers={servers}")]);
        let expected =
            format!("error[USAGE]: SERVERS is `{servers}`, but must be a number from 1 to 9\n");
        assert_eq!(output, expected);
    }
    let output = usage_error(&["run", "--clients", "x"]);
    assert_eq!(output, "error[USAGE]: CLIENTS is `x`, but must be a number from 0 to 10000\n");
    let output = usage_error(&["run", "--base-port", "65530"]);
    assert!(output.starts_with("error[USAGE]: BASE_PORT is 65530"), "{output}");
    let output = usage_error(&["run", "--config", "no-such-preset"]);
    assert!(output.contains("no-such-preset") && output.contains("highest-id"), "{output}");
}

#[test]
fn port_in_use_is_detected_before_anything_starts() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("run");
    let (port_text, dir_text) = (port.to_string(), dir.to_str().unwrap());
    let output = usage_error(&["run", "--base-port", &port_text, "--dir", dir_text]);
    assert!(output.contains(&format!("127.0.0.1:{port} is used by")), "{output}");
    assert!(output.contains(&format!("(pid {})", std::process::id())), "{output}");
    assert!(output.contains("hint: "), "{output}");
    // The kernel assigned this port, so it is in the ephemeral range used for outgoing connections.
    assert!(output.contains("and above for outgoing connections"), "{output}");
    assert!(!dir.exists(), "nothing may be created");
}

/// Returns the arguments for a run in `dir` with the current `paxos-node`.
fn args(dir: &Path, base_port: u16, more: &[&str]) -> Vec<String> {
    let node = node_binary();
    let mut args: Vec<String> = ["run", "--dir", dir.to_str().unwrap(), "--binary"]
        .into_iter()
        .chain([node.to_str().unwrap(), "--base-port", &base_port.to_string()])
        .map(str::to_owned)
        .collect();
    args.extend(more.iter().map(|word| (*word).to_owned()));
    args
}

fn start(args: &[String]) -> Child {
    let mut command = Command::new(paxosctl_binary());
    // With this `PATH`, `paxosctl` does not find redis-cli even if it is installed.
    let command = command.args(args).env("PATH", "/nowhere").stdin(Stdio::null());
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// Returns the process ids of the nodes in `dir`, identified by their command lines.
pub(crate) fn nodes_of(dir: &Path) -> Vec<u32> {
    let mark = dir.to_str().unwrap();
    let processes = std::fs::read_dir("/proc").unwrap().flatten();
    let pids = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    pids.filter(|pid| {
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let line = String::from_utf8_lossy(&line).into_owned();
        let script = line.split('\0').next().unwrap_or_default();
        script.ends_with("/paxos-node") && line.contains(mark)
    })
    .collect()
}

#[test]
fn runs_end_with_a_summary_and_a_verdict_and_can_be_resumed() {
    let dir = tempfile::tempdir().unwrap();
    let port = free_base_port();
    let run = |more: &[&str]| {
        let output = paxosctl(&args(dir.path(), port, more), 0);
        (output.stdout, output.stderr)
    };
    // Without clients, the summary contains no writes and no verdict.
    let (out, _) = run(&["--duration", "1200ms", "--clients", "0"]);
    assert!(
        out.contains("leader n") && !out.contains("writes") && !out.contains("check   "),
        "{out}"
    );

    let (out, messages) = run(&["--duration", "3s", "--clients", "4"]);
    assert!(out.contains("leader n") && out.contains("writes/s") && out.contains("lag n"), "{out}");
    assert!(out.contains("check   passed: "), "{out}");
    assert!(!messages.contains("warning"), "{messages}");
    let data = dir.path().join(port.to_string());
    let removed = format!("removed the data of the previous run in {} (`--keep`", data.display());
    assert!(messages.contains(&removed), "{messages}");
    assert_eq!(nodes_of(dir.path()), Vec::<u32>::new(), "no process may be left");

    let (out, messages) = run(&["--duration", "3s", "--clients", "4", "--keep"]);
    assert!(out.contains("check   passed: ") && !messages.contains("removed"), "{out}\n{messages}");
    // The existing data belongs to a cluster with a different number of servers, so the command is
    // rejected.
    let others = args(dir.path(), port, &["--keep", "--servers", "5", "--duration", "1s"]);
    let output = usage_error(&others);
    assert!(output.contains("a cluster of 3") && output.contains("KEEP"), "{output}");

    let more = ["--servers", "2", "--config", "highest-id", "--duration", "2s", "-o", "json"];
    let (out, messages) = run(&[&more[..], &["--clients", "4"]].concat());
    assert!(
        messages.contains("warning: a cluster of 2 servers tolerates no more failures"),
        "{messages}"
    );
    let last: serde_json::Value = serde_json::from_str(out.lines().last().unwrap()).unwrap();
    crate::compatibility::check_json("run", &last.to_string());
    assert_eq!(last["event"], "result", "{out}");
    assert_eq!(last["verdict"], "holds", "{out}");
}

/// Returns the output up to and including the first line that contains `word`.
fn lines_until(reader: &mut impl BufRead, word: &str) -> String {
    let mut output = String::new();
    loop {
        let before = output.len();
        assert!(
            reader.read_line(&mut output).unwrap() > 0,
            "the output ended without `{word}`:\n{output}"
        );
        if output[before..].contains(word) {
            return output;
        }
    }
}

/// Runs the Python example from the README.
pub(crate) fn connect_as_in_readme(readme: &str, gateway_port: u16) {
    let (_, script) = readme.split_once("```python\n").expect("a Python example");
    let (script, _) = script.split_once("```").expect("a closing fence");
    let script = script.replace("7500", &gateway_port.to_string());
    let Some(python) = python() else { return };
    let output = Command::new(python).args(["-c", &script]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "True hello\n", "{output:?}");
}

/// Follows the README: connects a client, then kills the leader. The cluster must elect a new
/// leader, and the tail of the dead node's log must be shown. SIGTERM must stop the run like
/// Ctrl-C, with a summary.
#[test]
fn run_survives_a_leader_kill_as_described_in_the_readme() {
    let readme = std::fs::read_to_string(checkout().join("README.md")).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path().join(".run");
    let port = free_base_port();
    let mut child = start(&args(&dir, port, &["--clients", "4"]));
    let mut stdout = BufReader::new(child.stdout.take().unwrap());
    let mut stderr = BufReader::new(child.stderr.take().unwrap());
    let mut out: String = (0..3).map(|_| lines_until(&mut stdout, "leader n")).collect();
    connect_as_in_readme(&readme, port + 3);
    let terminal = other_terminal::Terminal { directory: directory.path(), port };
    let mut messages = lines_until(&mut stderr, "pkill");
    terminal.uses_the_cluster(&messages);
    let leader = terminal.leader();
    let (_, offered) = messages.trim_end_matches("`\n").split_once("`pkill -9 -f ").unwrap();
    let pattern = offered.replace("n1", &leader);
    let [victim] = nodes_of(pattern.as_ref())[..] else { panic!("{pattern} must match one node") };
    let gateway = redis::Client::open(("127.0.0.1", port + 3)).unwrap();
    let mut connection = gateway.get_connection().unwrap();
    let mut count = || redis::cmd("INCR").arg("n").query::<u32>(&mut connection).unwrap();
    assert_eq!(count(), 1);
    kill_process(Pid::from_raw(victim as i32).unwrap(), Signal::KILL).unwrap();
    assert_eq!(count(), 2);
    messages += &lines_until(&mut stderr, " exited (");
    out += &lines_until(&mut stdout, &format!("{leader} down"));
    out += &lines_until(&mut stdout, "leader n");
    let log_file =
        std::fs::read_to_string(dir.join(format!("{port}/{leader}/stderr.log"))).unwrap();
    terminal.starts_the_dead_node(&leader);
    kill_process(Pid::from_raw(child.id() as i32).unwrap(), Signal::TERM).unwrap();
    stdout.read_to_string(&mut out).unwrap();
    stderr.read_to_string(&mut messages).unwrap();
    let status = child.wait().unwrap();
    assert!(out.contains("check   passed: "), "{out}\n{messages}");
    assert!(out.contains("rejected 0, unknown outcome 0\n"), "{out}");
    assert!(status.success(), "{status}\n{out}\n{messages}");
    assert!(messages.contains("exited (signal: 9 (SIGKILL)); last lines of"), "{messages}");
    assert!(
        messages.contains(&format!("\n  {}\n", log_file.lines().last().unwrap())),
        "the last log lines must be shown: {messages}"
    );
    assert_eq!(nodes_of(&dir), Vec::<u32>::new(), "no process may be left");
    terminal.reports_that_the_run_exited();
}

/// If `paxosctl` is killed, the kernel must kill its nodes too.
#[test]
fn no_node_outlives_a_run_that_is_killed() {
    let dir = tempfile::tempdir().unwrap();
    let mut child = start(&args(dir.path(), free_base_port(), &[]));
    eventually("three nodes", || (nodes_of(dir.path()).len() == 3).then_some(()));
    child.kill().unwrap();
    child.wait().unwrap();
    eventually("every node has exited", || nodes_of(dir.path()).is_empty().then_some(()));
}
