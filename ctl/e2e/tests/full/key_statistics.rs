//! Tests the metrics about commands and keys, and `paxosctl debug memory`.

use ctl::local::metric;
use redis_client::{Client, CommandResult, Target};
use serde_json::Value;
use test_support::wait::until;

use crate::inventory::paxosctl;
use crate::lab_harness::CommandOutput;
use e2e::local_cluster::{TIMEOUT, TestCluster, call, start};

async fn send(client: &mut Client, line: &str) -> CommandResult {
    client.call(&Vec::from_iter(line.split(' ').map(str::as_bytes))).await
}

#[tokio::test]
async fn command_metrics_add_up_across_nodes_and_survive_a_reset() {
    let mut cluster = start(3, |spec| spec.behaviour.store_bytes_max = 3 << 19).await;
    for address in cluster.client_addresses() {
        let client = &mut Client::new(Target::open(vec![address]), 0);
        for line in [
            "SET k v",
            "CONFIG RESETSTAT",
            "GET k",
            "GET none",
            "INCR k",
            "GET",
            "SET brief v PX 1",
        ] {
            send(client, line).await;
        }
        for line in ["SETBIT large 4800000 1", "SETRANGE large 900000 x"] {
            assert_eq!(send(client, line).await, CommandResult::Rejected("OOM".to_owned()));
        }
        until("the key expires", async || {
            matches!(
                send(client, "DBSIZE").await,
                CommandResult::Done(redis_client::resp::Reply::Integer(1))
            )
        })
        .await;
    }
    send(&mut Client::new(cluster.target(), 0), "EXPIRE k 999").await;
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let sum = async |name: &str| {
        let mut sum = 0.0;
        for node in &cluster.nodes {
            sum += metric(node.listen.http, name).await.unwrap_or(0.0);
        }
        sum
    };
    for (name, expected) in [
        (r#"paxos_commands_total{cmd="set"}"#, 6.0),
        (r#"paxos_commands_total{cmd="get"}"#, 6.0),
        (r#"paxos_commands_failed_calls_total{cmd="incr"}"#, 3.0),
        (r#"paxos_commands_rejected_calls_total{cmd="get"}"#, 3.0),
        ("paxos_keyspace_hits_total", 3.0),
        ("paxos_keyspace_misses_total", 3.0),
        // Each of the three nodes reports all keys.
        (r#"paxos_db_keys{db="db0"}"#, 3.0),
        (r#"paxos_db_keys_expiring{db="db0"}"#, 3.0),
        ("paxos_expired_keys_total", 9.0),
    ] {
        until(name, async || sum(name).await == expected).await;
    }
    for command in ["setbit", "setrange"] {
        let count = async |kind| {
            sum(&format!("paxos_commands_{kind}_calls_total{{cmd=\"{command}\"}}")).await
        };
        assert_eq!(count("failed").await + count("rejected").await, 3.0, "{command}");
    }
}

fn debug_memory(cluster: &TestCluster, options: &str) -> CommandOutput {
    let address = cluster.nodes[0].listen.client;
    let (ip, port) = (address.ip(), address.port());
    let text = format!(
        "schema = 1\ncluster.name = 'demo'\nsecurity.clients = 'open'\n[[host]]\nname = 'n1'\nid = 1\n\
         address = '{ip}'\nclient_port = {port}\n"
    );
    let path = cluster.dir.path().join("mine.toml");
    std::fs::write(&path, text).unwrap();
    let line = format!("-i {} debug memory {options}", path.display());
    paxosctl(&Vec::from_iter(line.split_whitespace())).expect(0)
}

fn report(cluster: &TestCluster, options: &str) -> Value {
    serde_json::from_str(&debug_memory(cluster, &format!("-o json {options}")).stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn memory_report_says_when_scripts_use_the_memory() {
    let cluster = start(1, |_| {}).await;
    let client = &mut Client::new(cluster.target(), 0);
    debug_memory(&cluster, "").never_prints("Scripts");
    for number in 0..20 {
        let script = format!("return {number} --{}", "x".repeat(100_000));
        call(client, &[b"SCRIPT", b"LOAD", script.as_bytes()]).await;
    }
    debug_memory(&cluster, "").prints("Scripts and functions use 2.").prints("20 scripts");
}

#[tokio::test(flavor = "multi_thread")]
async fn memory_report_finds_the_pattern_that_fills_the_store() {
    let cluster = start(1, |spec| spec.behaviour.store_bytes_max = 12 << 20).await;
    let client = &mut Client::new(cluster.target(), 0);
    let fill = b"for i = ARGV[1], ARGV[1] + 99 do \
                   redis.call('SET', 'bull:{mail}:' .. i, string.rep('v', 300)) \
                   redis.call('SET', 'session:' .. redis.sha1hex(i), string.rep('v', 100), 'EX', 999) \
                 end";
    for first in (0..10_000).step_by(100) {
        call(client, &[b"EVAL", fill, b"0", first.to_string().as_bytes()]).await;
    }
    let (exact, sampled) = (report(&cluster, ""), report(&cluster, "--samples 12000"));
    assert_eq!((&exact["sampled"], &sampled["sampled"]), (&false.into(), &true.into()));
    for (index, (pattern, without_ttl)) in
        [("bull:{mail}:*", 10_000), ("session:*", 0)].into_iter().enumerate()
    {
        let (row, estimate) = (&exact["patterns"][index], &sampled["patterns"][index]);
        assert_eq!([&row["pattern"], &estimate["pattern"]], [pattern; 2]);
        assert_eq!([&row["keys"], &row["keys_without_ttl"]], [10_000, without_ttl]);
        assert!(
            (row["share"].as_f64().unwrap() - estimate["share"].as_f64().unwrap()).abs() < 0.05
        );
    }
    debug_memory(&cluster, "--samples 12000").prints("a random sample of 12 000 keys");

    // A sample would either miss this key or count it several times.
    let name = "queue:\u{1b}[2J\u{202e}".as_bytes();
    client.select(3);
    call(client, &[b"SET", b"elsewhere", b"v"]).await;
    client.select(0);
    while let CommandResult::Done(_) = client.call(&[b"RPUSH", name, &[b'v'; 100_000]]).await {}
    let output =
        debug_memory(&cluster, "--samples 12000").prints("all keys are read").prints("elsewhere");
    crate::show(&output.stdout);
    assert!(output.stdout.is_ascii() && !output.stdout.contains('\u{1b}'));
    let largest = &report(&cluster, "--all")["largest_keys"][0];
    assert_eq!([&largest["key"], &largest["type"]], [r"queue:\x1b[2J\xe2\x80\xae", "list"]);
}
