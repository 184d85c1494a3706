//! Tests `paxosctl run --chaos`: faults, the verdict and the report.

use std::io::{BufReader, Read};
use std::path::Path;

use super::{args, lines_until, nodes_of, paxosctl, start};
use crate::make_target::free_base_port;
use e2e::binaries::node_with_test_hooks;
use e2e::local_cluster::call;
use redis_client::{Client, Target};
use rustix::process::{Pid, Signal, kill_process};

/// With this seed, the first faults kill, freeze and partition the leader, which is the node that
/// the gateway is connected to. A later fault kills all nodes.
const SEED_FOR_GATEWAY: &str = "29499";
/// With this seed, the first faults corrupt disks and freeze a follower.
const SEED_FOR_FREEZE: &str = "216";

/// Returns the HTML report whose path is in the last line of `out`, after checking that it
/// references no external resources.
fn report(out: &str) -> String {
    let last = out.lines().last().expect("some output");
    let (_, path) = last.split_once("Report: ").unwrap_or_else(|| panic!("no report: {out}"));
    let html = std::fs::read_to_string(Path::new(path)).expect("the report");
    for part in ["<script", "src=", "href=", "url(", "@import"] {
        assert!(!html.contains(part), "the report contains {part}");
    }
    html
}

/// Returns a row of the output's comparison table: the counts for direct clients and for gateway
/// clients.
fn compared(out: &str, title: &str) -> [u64; 2] {
    let row = out.lines().find_map(|line| line.strip_prefix(title)).expect(out);
    let (direct, behind_gateway) = row.trim().split_once("  ").expect(row);
    [direct, behind_gateway].map(|count| count.replace(' ', "").parse().expect(row))
}

#[test]
fn chaos_run_passes_and_its_report_lists_the_faults() {
    let dir = tempfile::tempdir().unwrap();
    let more = ["--chaos", "--seed", SEED_FOR_GATEWAY, "--duration", "10s"];
    let output = paxosctl(&args(dir.path(), free_base_port(), &more), 0);
    let (out, html) = (&output.stdout, report(&output.stdout));
    assert!(out.lines().last().unwrap().starts_with("No acknowledged write was lost."), "{out}");
    assert!(html.contains("No acknowledged write was lost."), "{html}");
    assert!(html.contains(&format!("--seed {SEED_FOR_GATEWAY} --duration 10s")), "{html}");
    assert!(html.contains(" random commands") && !html.contains("sent 0 random"), "{html}");
    assert!(html.contains(" queue elements") && !html.contains(" received 0 "), "{html}");
    let (single_faults, _) = out.split_once("killing all nodes").expect(out);
    assert!(
        single_faults.contains("the gateway rerouted "),
        "no fault hit the gateway's node: {out}"
    );
    let [direct, behind_gateway] = compared(out, "errors");
    assert!(direct > 0 && behind_gateway == 0, "{out}");
    assert!(html.contains("<th>via the gateway</th>"), "{html}");
    let faults = html.matches("class=\"noticed\"").count();
    assert_eq!(faults, 4, "{out}");
    assert_eq!(nodes_of(dir.path()), Vec::<u32>::new(), "no process may be left");
}

/// The test disables the rule `PopWithoutElementBlocksAgain`, so a blocked client times out
/// whenever another client pops the element first, which happens constantly. Disabling most other
/// rules would only show an effect if a fault hit at exactly the right moment.
#[test]
fn chaos_run_explains_the_effect_of_a_broken_rule() {
    let dir = tempfile::tempdir().unwrap();
    let mut args =
        args(dir.path(), free_base_port(), &["--chaos", "--seed", "7", "--duration", "8s"]);
    let binary = args.iter().position(|arg| arg == "--binary").unwrap() + 1;
    args[binary] = node_with_test_hooks().to_str().unwrap().to_owned();
    args.extend(["--broken-rule", "PopWithoutElementBlocksAgain"].map(Into::into));
    let html = report(&paxosctl(&args, 6).stdout);
    assert!(html.contains("The database violated its guarantees."), "{html}");
    assert!(html.contains("Incorrect delivery to a blocked client or a subscriber"), "{html}");
}

/// If `CLIENT KILL` closes a client's upstream connection, the gateway disconnects that client. The
/// run must report this as a failure, although no data is affected.
#[tokio::test]
async fn chaos_run_fails_if_clients_behind_the_gateway_are_closed() {
    let (dir, port) = (tempfile::tempdir().unwrap(), free_base_port());
    let mut child = start(&args(dir.path(), port, &["--chaos", "--seed", SEED_FOR_GATEWAY]));
    let mut stdout = BufReader::new(child.stdout.take().unwrap());
    let mut out = lines_until(&mut stdout, "killing n");
    // Wait for the next output line, which is printed once the killed node has recovered.
    out += &lines_until(&mut stdout, "write");
    for port in [port, port + 10, port + 20] {
        let mut client = Client::new(Target::open(vec![format!("127.0.0.1:{port}")]), 0);
        call(&mut client, &[b"CLIENT", b"KILL", b"USER", b"default"]).await;
    }
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    stdout.read_to_string(&mut out).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(6), "{out}");
    assert!(compared(&out, "waiting clients cut off")[1] > 0, "{out}");
    let html = report(&out);
    assert!(html.contains("A fault was visible to gateway clients"), "{html}");
    assert_eq!(html.matches("class=\"problem\"").count(), 1, "{out}");
}

#[test]
fn interrupted_chaos_run_leaves_a_report_and_no_frozen_node() {
    let dir = tempfile::tempdir().unwrap();
    let mut child =
        start(&args(dir.path(), free_base_port(), &["--chaos", "--seed", SEED_FOR_FREEZE]));
    let mut stdout = BufReader::new(child.stdout.take().unwrap());
    let mut out = lines_until(&mut stdout, "freezing ");
    kill_process(Pid::from_raw(child.id() as i32).unwrap(), Signal::INT).unwrap();
    stdout.read_to_string(&mut out).unwrap();
    let status = child.wait().unwrap();
    assert!(status.success(), "{status}\n{out}");
    assert!(report(&out).contains("frozen for "), "{out}");
    assert_eq!(nodes_of(dir.path()), Vec::<u32>::new(), "no process may be left");
}

mod long_runs {
    use super::*;

    /// The test sends a `FLUSHALL` that the run's own clients do not know about, so from their
    /// point of view the cluster loses acknowledged writes.
    #[tokio::test]
    #[ignore = "long run"]
    async fn chaos_run_explains_a_lost_write() {
        let (dir, port) = (tempfile::tempdir().unwrap(), free_base_port());
        let mut child = start(&args(dir.path(), port, &["--chaos", "--seed", SEED_FOR_FREEZE]));
        let mut stdout = BufReader::new(child.stdout.take().unwrap());
        let mut out = lines_until(&mut stdout, "freezing ");
        let mut client = Client::new(Target::open(vec![format!("127.0.0.1:{port}")]), 0);
        call(&mut client, &[b"FLUSHALL"]).await;
        kill_process(Pid::from_child(&child), Signal::INT).unwrap();
        stdout.read_to_string(&mut out).unwrap();
        assert_eq!(child.wait().unwrap().code(), Some(6), "{out}");
        let html = report(&out);
        assert!(html.contains("The database violated its guarantees."), "{html}");
        assert!(html.contains("Contradictory replies for the key"), "{html}");
        assert!(html.contains("<p>Client "), "{html}");
    }
}
