//! Tests the metrics about commands, users, keys and queues, and `paxosctl debug memory`.

use std::io::{Read, Write};

use ctl::local::metric;
use redis_client::{Client, CommandResult, Target};
use serde_json::Value;
use test_support::wait::until;

use crate::inventory::paxosctl;
use crate::lab_harness::CommandOutput;
use e2e::local_cluster::{APP, TIMEOUT, TestCluster, User, call, start, start_with_users};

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

#[tokio::test]
async fn load_and_errors_are_charged_to_their_user() {
    const BATCH: &str = "fedcba9876543210fedcba9876543210fedcba9876543210fedcba9876543210";
    let batch = User { name: "batch", password: BATCH, ..APP };
    let cluster = start_with_users(1, &[APP, batch]).await;
    let node = &cluster.nodes[0].listen;
    let of = async |name: &str, user: &str| {
        metric(node.http, &format!("paxos_user_{name}_total{{user=\"{user}\"}}")).await
    };
    until("an idle user has series", async || of("errors", "batch").await == Some(0.0)).await;
    let script = "EVAL \"for i = 1, 300000 do end redis.call('set', 'k', 'v')\" 0";
    for (user, password, lines) in [
        ("batch", BATCH, format!("{script}\r\n").repeat(3)),
        ("app", APP.password, "GET k\r\nINCR k\r\nNOSUCH\r\n".to_owned()),
    ] {
        let mut stream = std::net::TcpStream::connect(node.client).unwrap();
        write!(stream, "AUTH {user} {password}\r\n{lines}QUIT\r\n").unwrap();
        stream.read_to_end(&mut Vec::new()).unwrap();
    }
    until("all replies are counted", async || of("commands", "app").await == Some(5.0)).await;
    assert_eq!(of("commands", "batch").await, Some(5.0));
    assert_eq!((of("errors", "app").await, of("errors", "batch").await), (Some(2.0), Some(0.0)));
    assert!(of("duration_seconds", "batch").await > of("duration_seconds", "app").await);
}

#[tokio::test]
async fn queues_report_their_length_their_consumers_and_a_backlog_that_nobody_takes() {
    let mut cluster = start(1, |_| {}).await;
    let client = &mut Client::new(cluster.target(), 0);
    for line in [
        "RPUSH q:list a b c",
        "RPUSH q:busy same same",
        "ZADD q:urgent 0 a",
        "ZADD q:zset 1 a 2 b",
        "XADD q:stream 1-0 a b",
        "XGROUP CREATE q:stream workers 0",
        "XADD q:log 1-0 a b",
        "SADD q:set a",
        "RPUSH other a",
    ] {
        call(client, &Vec::from_iter(line.split(' ').map(str::as_bytes))).await;
    }
    call(client, &[b"RPUSH", b"q:\"\xff", b"a"]).await;
    call(client, &[b"EVAL", b"for i = 1, 30000 do redis.call('set', 'q:' .. i, 1) end", b"0"])
        .await;
    let node = cluster.node(1);
    node.kill();
    let settings = std::fs::read_to_string(node.config_path()).unwrap();
    std::fs::write(node.config_path(), format!("queues = ['q:*']\n{settings}")).unwrap();
    node.start().unwrap();
    let listen = node.listen.clone();
    let of = async |name: &str, queue: &str| {
        metric(listen.http, &format!("paxos_queue_{name}{{db=\"db0\",queue=\"q:{queue}\"}}")).await
    };
    let expect = async |name: &str, queue: &str, value: f64| {
        until(&format!("{name} of {queue} is {value}"), async || {
            of(name, queue).await == Some(value)
        })
        .await;
    };
    for (queue, length) in
        [("list", 3.0), ("zset", 2.0), ("stream", 1.0), ("log", 1.0), (r#"\\\"\\xff"#, 1.0)]
    {
        expect("length", queue, length).await;
    }

    // Producers do not count as consumers, and a busy queue may keep its length.
    let mut job = 2;
    until("the backlogs have waited", async || {
        job += 1;
        for line in [
            "EVAL redis.call('rpush','q:list',N)redis.call('ltrim','q:list',-3,-1) 0",
            "EVAL redis.call('zadd','q:urgent',9,9)redis.call('zpopmax','q:urgent') 0",
            "ZADD q:zset -N N",
            "XADD q:stream N-0 a b",
            "LMOVE q:busy q:busy LEFT RIGHT",
        ] {
            send(client, &line.replace('N', &job.to_string())).await;
        }
        tokio::time::sleep(std::time::Duration::from_millis(150)).await;
        let mut have_waited = true;
        for queue in ["list", "zset", "stream"] {
            have_waited &= of("unconsumed_seconds", queue).await >= Some(3.0);
        }
        have_waited && of("unconsumed_seconds", "busy").await == Some(0.0)
    })
    .await;
    assert!(of("unconsumed_seconds", "urgent").await < Some(3.0));
    assert_eq!(of("unconsumed_seconds", "log").await, Some(0.0), "a stream without a group");
    for line in ["DEL q:list", "DEL q:zset", "XREADGROUP GROUP workers w STREAMS q:stream >"] {
        send(client, line).await;
    }
    expect("length", "list", 0.0).await;
    for queue in ["list", "zset", "stream"] {
        expect("unconsumed_seconds", queue, 0.0).await;
    }

    let consumers = [0; 2].map(|_| {
        let mut stream = std::net::TcpStream::connect(listen.client).unwrap();
        stream.write_all(b"BLPOP other:new q:new 0\r\n").unwrap();
        stream
    });
    expect("blocked_consumers", "new", 2.0).await;
    drop(consumers);
    expect("blocked_consumers", "new", 0.0).await;

    send(client, "FLUSHALL").await;
    call(client, &[b"EVAL", b"for i = 1, 999 do redis.call('rpush', 'q:' .. i, 1) end", b"0"])
        .await;
    until("the number of series has reached its limit", async || {
        let page = monitoring::http::get(&listen.http.to_string(), "/metrics", TIMEOUT)
            .await
            .unwrap()
            .text;
        assert!(!page.contains("q:set") && !page.contains("queue=\"other"), "{page}");
        page.matches("\npaxos_queue_length{").count() == 250
    })
    .await;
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
