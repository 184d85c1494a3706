//! Tests the read-only HTTP endpoints over real sockets: the responses that Prometheus and curl
//! get, and how the server handles misbehaving or hostile clients.

use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use crate::addresses::own_address;
use crate::processes::{self, STEP_TIMEOUT, format, hold_loading, open_node};
use api::status::{Configuration, Member, MemberRole, NodeStatus, Peer};
use bytes::Bytes;
use config::{Listen, NodeConfig};
use journal::{Group, Journal, Options, RealDisk};
use node::status::http::latest_status::LatestStatus;
use node::status::http::{self, HEADER_TIMEOUT, ScrapeFrom};
use node::status::metrics::Metrics;
use node::wire;
use paxos::{Ballot, NodeId, Record, Slot};
use serde_json::Value;
use test_support::wait::blocking::until;

fn start(header_timeout: Duration) -> (SocketAddr, Arc<LatestStatus>) {
    let metrics = Arc::new(Metrics::new("1.2.3", "abc"));
    let latest_status = Arc::new(LatestStatus::new(metrics));
    let listen = SocketAddr::from(([127, 0, 0, 1], 0));
    let address = http::start(
        listen,
        Vec::new(),
        ScrapeFrom::default(),
        header_timeout,
        Arc::clone(&latest_status),
    );
    (address.unwrap(), latest_status)
}

fn status() -> NodeStatus {
    NodeStatus {
        name: "n1".into(),
        id: 1,
        leader: Some(2),
        leader_contact_ms: Some(1),
        can_accept: true,
        chosen_slot: 42,
        applied_slot: 42,
        peers: vec![Peer { id: 2, name: "n2".into(), connected: true, ..Peer::default() }],
        ..NodeStatus::default()
    }
}

fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(STEP_TIMEOUT)).unwrap();
    stream
}

/// Sends raw bytes, and reads until the server closes the connection.
fn raw(address: SocketAddr, request: &[u8]) -> String {
    read_response(send(address, request))
}

fn send(address: SocketAddr, request: &[u8]) -> TcpStream {
    let mut stream = connect(address);
    // Ignore errors, because the server may close the connection before everything is written.
    let _ = stream.write_all(request);
    stream
}

fn read_response(mut stream: TcpStream) -> String {
    let mut response = Vec::new();
    if let Err(error) = stream.read_to_end(&mut response) {
        assert_ne!(error.kind(), ErrorKind::WouldBlock, "the server kept the connection open");
    }
    String::from_utf8_lossy(&response).into_owned()
}

fn get(address: SocketAddr, path: &str) -> (String, String) {
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    let response = raw(address, request.as_bytes());
    let (head, body) = response.split_once("\r\n\r\n").expect("a response has headers");
    (head.to_owned(), body.to_owned())
}

#[test]
#[ignore = "needs promtool"]
fn promtool_accepts_the_metrics() {
    let (address, latest_status) = start(HEADER_TIMEOUT);
    latest_status.store(status());
    let (head, body) = get(address, "/metrics");
    assert!(head.starts_with("HTTP/1.1 200 "), "{head}");
    assert!(head.contains("content-type: text/plain; version=0.0.4"), "{head}");
    assert!(body.contains("\npaxos_chosen_slot 42\n"), "{body}");

    let promtool = Command::new("promtool")
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let Ok(mut promtool) = promtool else {
        eprintln!("skipped: promtool is not installed (Debian: prometheus)");
        return;
    };
    promtool.stdin.take().unwrap().write_all(body.as_bytes()).unwrap();
    let output = promtool.wait_with_output().unwrap();
    let result = String::from_utf8_lossy(&output.stderr) + String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && result.is_empty(), "promtool check metrics: {result}");
}

#[test]
fn status_endpoint_returns_the_published_status() {
    let (address, latest_status) = start(HEADER_TIMEOUT);
    latest_status.store(status());
    let (_, body) = get(address, "/status");
    let read: NodeStatus = serde_json::from_str(&body).unwrap();
    let NodeStatus { age_ms, memory_free_bytes, memory_total_bytes, last_minute, .. } = read;
    assert!(0 < memory_free_bytes && memory_free_bytes <= memory_total_bytes, "{body}");
    let published =
        NodeStatus { age_ms, memory_free_bytes, memory_total_bytes, last_minute, ..status() };
    assert_eq!(NodeStatus { events: Vec::new(), ..read }, published);
}

/// The HTML pages are self-contained, and their content security policy makes the browser reject
/// any other scripts and styles.
#[test]
fn html_pages_are_self_contained_and_protected() {
    let (address, _) = start(HEADER_TIMEOUT);
    for path in ["/", "/runbook"] {
        let (head, body) = get(address, path);
        assert!(head.starts_with("HTTP/1.1 200 "), "{head}");
        assert!(head.contains("\r\ncontent-type: text/html; charset=utf-8\r\n"), "{head}");
        let policy = "\r\ncontent-security-policy: default-src 'none'; script-src 'sha256-";
        assert!(head.contains(policy) && !head.contains("unsafe"), "{head}");
        for part in ["src=", "@import", "url(", "<link", "innerHTML", "style=", "onclick"] {
            assert!(!body.contains(part), "{path} contains {part}");
        }
        assert!(body.contains("color-scheme: light dark") && body.ends_with("</html>\n"), "{body}");
    }
    let (_, runbook) = get(address, "/runbook");
    let heading = r#"<h2 id="paxosnodedown"><span id="PaxosNodeDown">PaxosNodeDown</span></h2>"#;
    assert!(runbook.contains(heading), "{runbook}");
}

/// A node that cannot reach the others still responds, and reports its own view of the cluster.
#[test]
fn cluster_endpoint_shows_an_isolated_node() {
    let (address, latest_status) = start(HEADER_TIMEOUT);
    assert!(get(address, "/cluster").1.starts_with("loading "));
    let member = |id: u32, http: &str| Member {
        id,
        name: format!("n{id}"),
        role: MemberRole::Voter,
        peer: String::new(),
        client: String::new(),
        http: http.to_owned(),
    };
    // No process listens on port 1.
    let members = vec![member(1, ""), member(2, "127.0.0.1:1"), member(3, "127.0.0.1:1")];
    let alone = NodeStatus {
        cluster: "demo".into(),
        configuration: Configuration { members, ..Configuration::default() },
        leader: None,
        peers: Vec::new(),
        isolation: Some("this node is isolated".into()),
        ..status()
    };
    let mut overview = Value::Null;
    until("the node has queried the others", || {
        latest_status.store(alone.clone());
        let (head, body) = get(address, "/cluster");
        overview = serde_json::from_str(&body).unwrap_or_default();
        head.starts_with("HTTP/1.1 200 ")
    });
    assert_eq!(overview["verdict"], "unavailable", "{overview}");
    let causes: Vec<&Value> =
        overview["problems"].as_array().unwrap().iter().map(|problem| &problem["cause"]).collect();
    assert_eq!(causes, ["n2 and n3 are down"], "the isolation is only a consequence");
    let states: Vec<&Value> =
        overview["nodes"].as_array().unwrap().iter().map(|node| &node["state"]).collect();
    assert_eq!(states, ["follower", "down", "down"], "{overview}");
}

/// PITFALLS 50, 87: when the event loop stops, `/healthz` and `/readyz` must report an error in
/// time.
#[test]
#[ignore = "slow"]
fn health_checks_fail_when_the_event_loop_stops() {
    let (address, latest_status) = start(HEADER_TIMEOUT);
    // Publish the status before each request. On a slow machine, the previous request may have
    // taken so long that the old status has expired.
    let is_green = |path: &str| {
        latest_status.store(status());
        get(address, path).0.starts_with("HTTP/1.1 200 ")
    };
    until("/readyz is green", || is_green("/readyz"));
    until("/healthz turns red", || get(address, "/healthz").0.starts_with("HTTP/1.1 503 "));
    until("/readyz turns red", || get(address, "/readyz").1.starts_with("not ready: "));
    until("/healthz is green again", || is_green("/healthz"));
}

#[test]
#[ignore = "slow"]
fn malformed_requests_are_closed_and_valid_ones_are_served() {
    let (address, latest_status) = start(HEADER_TIMEOUT);
    latest_status.store(status());
    let huge = format!("GET /healthz HTTP/1.1\r\nX: {}\r\n\r\n", "a".repeat(64 << 10));
    let requests = [
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03".as_slice(), // TLS
        b"*1\r\n$4\r\nPING\r\n",          // a Redis client on the wrong port
        b"GET /healthz HTTP/1.1\r\nHost", // partial headers, then silence
        huge.as_bytes(),
    ];
    // All requests wait for the timeout concurrently.
    for stream in requests.map(|request| send(address, request)) {
        let response = read_response(stream);
        assert!(!response.starts_with("HTTP/1.1 200"), "{response}");
    }
    latest_status.store(status());
    let response = raw(address, b"GET /healthz HTTP/1.0\r\n\r\n");
    assert!(response.ends_with("\r\n\r\nok\n"), "{response}");
}

/// An attacker opens more idle connections than the node keeps open. A load balancer must still get
/// its response immediately.
#[test]
#[ignore = "slow"]
fn idle_connections_do_not_block_health_checks() {
    let (address, latest_status) = start(Duration::from_secs(3_600));
    latest_status.store(status());
    let idle: Vec<TcpStream> = (0..200).map(|_| connect(address)).collect();
    for body in ["/healthz", "/readyz", "/metrics"] {
        latest_status.store(status());
        assert!(get(address, body).0.starts_with("HTTP/1.1 200 "), "{body}");
    }
    until("the oldest idle connections are closed", || {
        let closed = |mut stream: &TcpStream| {
            stream.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
            stream.read(&mut [0]).is_ok_and(|count| count == 0)
        };
        idle[..100].iter().all(closed)
    });
}

/// A client sends many requests and reads nothing. The server must send only one response, so that
/// responses cannot pile up in the kernel's buffers.
#[test]
fn unread_responses_do_not_pile_up_in_the_kernel() {
    let (address, _latest_status) = start(HEADER_TIMEOUT);
    let responses = raw(address, &b"GET /runbook HTTP/1.1\n\n".repeat(200));
    assert_eq!(responses.matches("HTTP/1.1 200").count(), 1);
}

#[test]
fn port_in_use_is_an_error() {
    let (address, latest_status) = start(HEADER_TIMEOUT);
    let again =
        http::start(address, Vec::new(), ScrapeFrom::default(), HEADER_TIMEOUT, latest_status);
    assert_eq!(again.err().unwrap().kind(), ErrorKind::AddrInUse);
}

/// A node with a long journal reports its loading progress from the moment it starts.
#[test]
fn endpoints_report_progress_during_a_long_startup() {
    const RECORDS: u64 = 20_000;
    const LEASE: &[u8] = b"100000\nversion 2\n";
    let directory = tempfile::tempdir().unwrap();
    let config = formatted(directory.path());
    let http = config.listen.http;
    fill_journal(&config, RECORDS);
    let pipe = hold_loading(&config);
    let at = |name| directory.path().join(name);
    let _node = processes::start(processes::node_command(&at("node.toml")), at("stderr"));
    until("the HTTP port", || TcpStream::connect(http).is_ok());
    let mut records = vec![loaded_records(&config)];
    assert_eq!(records, [0]);

    // Unblock the node by writing to the pipe that replaces its lease file. It reads its journal,
    // and then blocks on the pipe again.
    std::fs::write(&pipe, LEASE).unwrap();
    until("the end of the journal", || {
        let count = loaded_records(&config);
        records.push(count);
        count >= RECORDS
    });
    assert!(records.is_sorted(), "{records:?}");

    // Remove the pipe before the node continues, so that the node never blocks on it again.
    let mut writer = File::create(&pipe).unwrap();
    std::fs::remove_file(&pipe).unwrap();
    writer.write_all(LEASE).unwrap();
    drop(writer);
    until("the end of loading", || !get(http, "/readyz").1.contains("loading for "));
    let body = get(http, "/metrics").1;
    assert!(body.contains("\npaxos_loading 0\n"), "{body}");
    let total = body.lines().find_map(|line| line.strip_prefix("paxos_loading_records_total "));
    assert!(total.unwrap().parse::<u64>().unwrap() >= RECORDS, "{body}");
}

/// Returns how many journal records the node has loaded so far. Also asserts that the node is
/// healthy but does not accept clients yet.
fn loaded_records(config: &NodeConfig) -> u64 {
    assert!(TcpStream::connect(config.listen.client).is_err(), "a client was accepted too early");
    let (head, text) = get(config.listen.http, "/healthz");
    assert!(head.starts_with("HTTP/1.1 200 ") && text.starts_with("ok"), "{head} {text}");
    let (head, text) = get(config.listen.http, "/readyz");
    assert!(head.starts_with("HTTP/1.1 503 "), "{head}");
    let progress = text.strip_prefix("not ready: loading for ").expect(&text);
    progress.split(' ').nth(2).unwrap().parse().unwrap()
}

/// Formats the node of a single-node cluster. Returns its settings.
fn formatted(directory: &std::path::Path) -> NodeConfig {
    let address = own_address();
    let [client, peer, http] = [7379, 7380, 7381].map(|port| (address, port).into());
    let mut config = open_node(1, directory.join("data"), Listen::new(client, peer, http));
    config.behaviour.segment_bytes = 32 << 20;
    std::fs::write(directory.join("node.toml"), config.to_toml()).unwrap();
    let members = format(std::slice::from_ref(&config));
    std::fs::write(directory.join("members.toml"), members.to_toml()).unwrap();
    config
}

/// Writes entries accepted under one ballot to the journal. None of them is known to be chosen.
fn fill_journal(config: &NodeConfig, records: u64) {
    let disk = Arc::new(RealDisk::open(config.data_dir.join("journal")).unwrap());
    let options = Options {
        segment_bytes: config.behaviour.segment_bytes,
        reserve_bytes: config.behaviour.segment_bytes,
        ..Options::default()
    };
    let (mut journal, _) = Journal::open(disk, options, &mut |_| Ok(())).unwrap();
    let ballot = Ballot { configuration: 0, round: 1, node: NodeId(1) };
    for first in (1..=records).step_by(1_000) {
        let encoded: Vec<(u64, Bytes)> = (first..first + 1_000)
            .map(|slot| {
                let record =
                    Record::Accepted { slot: Slot(slot), ballot, value: paxos::Value::Noop };
                (slot, wire::encode_records(&[record], &[]))
            })
            .collect();
        let records: Vec<(u64, &[u8])> =
            encoded.iter().map(|(label, bytes)| (*label, &bytes[..])).collect();
        let checkpoint = wire::encode_records(&[], &[]);
        journal.append(Group { records: &records, checkpoint: &checkpoint }).unwrap();
    }
    journal.sync().unwrap();
}
