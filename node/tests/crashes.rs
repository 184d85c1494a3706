//! Tests with real nodes that crash while executing a request. `PAXOS_CRASH` requires a debug
//! build.

use std::io::{Read, Write};
use std::net::TcpStream;

use api::crash::{Cause, CrashReport};
use node::disaster_recovery;
use node::snapshot::load_newest;
use store::resp::CommandBuf;
use store::resp::gateway::{Chunk, ChunkId, Request, SessionId, UpstreamKind, VERSION, kind};
use test_support::wait::blocking::{eventually, until};

use crate::processes::Site;

fn report(site: &Site, id: u32) -> CrashReport {
    serde_json::from_slice(&site.run_command(id, &["crashes"]).stdout).unwrap()
}

/// Runs `paxos-node skip` and returns its error message, which is empty on success.
fn skip(site: &Site, id: u32, position: &str) -> String {
    String::from_utf8(site.run_command(id, &["skip", position]).stderr).unwrap()
}

#[test]
#[ignore = "slow"]
fn crashing_request_is_also_skipped_by_a_node_that_joins_later() {
    let mut site = Site::format();
    for id in 1..=3 {
        let behaviour = &mut site.configs[id as usize - 1].behaviour;
        behaviour.hold_ms = 60_000;
        behaviour.command_bytes_max = 64 << 10;
        behaviour.segment_bytes = 1 << 20;
        behaviour.snapshot_every_bytes = 1 << 20;
        site.write_config(id);
    }
    let start = |id| site.start(id, &[("PAXOS_CRASH", "APPEND kill")]);
    // No leader is elected until n2 starts, so these requests are queued and end up in the same
    // batch.
    let first = start(1);
    let mut client =
        eventually("a port", || TcpStream::connect(site.configs[0].listen.client).ok());
    client.write_all(b"SET before 1\r\nAPPEND bad 1\r\nSET after 1\r\n").unwrap();
    // Give the node time to read the requests above: each reply proves that it has polled its
    // client connections once more.
    for _ in 0..3 {
        until("a reply", || site.replies_with(1, "SELECT 0\r\n", "+OK"));
    }
    let mut nodes = [first, start(2)];
    let crash = eventually("a crash attributed to the request", || {
        for (node, id) in nodes.iter_mut().zip(1..) {
            if !node.is_running() {
                *node = start(id);
            }
        }
        report(&site, 1).crash.or(report(&site, 2).crash)
    });
    assert_eq!((&*crash.command, crash.position.node, crash.position.index), ("APPEND", 1, 1));
    drop(nodes);
    let position = crash.position.to_string();
    for id in [1, 2, 2] {
        assert_eq!(skip(&site, id, &position), "");
    }

    let path = site.configs[0].data_dir.with_file_name("node.toml");
    let into = path.with_file_name("recovered");
    disaster_recovery::merge(&site.configs[0], &path, &[], &into).unwrap();
    let recovered = load_newest(&journal::RealDisk::open(into).unwrap()).unwrap().newest.unwrap();
    assert_eq!(recovered.store.len(), 2, "`recover` must save all keys except `bad`");

    // These writes evict the entry from the in-memory log, but do not trigger a snapshot.
    let _nodes = [1, 2].map(start);
    let filler = format!("SET filler {}\r\n", "x".repeat(40_000));
    for _ in 0..16 {
        until("a write", || site.replies_with(1, &filler, "+OK"));
    }
    // Node 3 has never run, and was not told to skip the request.
    let _third = start(3);
    for id in 1..=3 {
        until("the other writes", || site.replies_with(id, "EXISTS before after\r\n", ":2"));
        until("no skipped write", || site.replies_with(id, "EXISTS bad\r\n", ":0"));
        assert_eq!(report(&site, id).crash, None);
    }
    assert!(skip(&site, 3, "999.1.1.0.0").contains("stop the node first"));
}

/// Sends a gateway request and a command on a new upstream connection to node 1. Returns the kind
/// of the first frame in the reply.
fn send_as_gateway(site: &Site, request: &Request, command: &str) -> Option<u8> {
    let (config, mut bytes) = (&site.configs[0], Vec::new());
    Request::Upstream {
        version: VERSION,
        cluster_uuid: config.cluster_uuid.clone(),
        kind: UpstreamKind::Own(None),
    }
    .put(&mut bytes);
    request.put(&mut bytes);
    let mut upstream = TcpStream::connect(config.listen.client).ok()?;
    upstream.write_all(&[&bytes, command.as_bytes()].concat()).ok()?;
    let mut first = [0];
    upstream.read_exact(&mut first).ok().map(|()| first[0])
}

#[test]
#[ignore = "slow"]
fn crash_in_a_chunk_names_its_command_and_no_gateway_repeats_it_after_the_skip() {
    let site = Site::format();
    let start = |id| site.start(id, &[("PAXOS_CRASH", "APPEND panic")]);
    let mut nodes = [1, 2].map(start);
    let id = ChunkId { session: SessionId(7), number: 1 };
    until("a session", || {
        send_as_gateway(&site, &Request::Open(id.session), "") == Some(kind::END)
    });
    let mut chunk = Chunk { id, waited_ms: 0, further: Vec::new() };
    chunk.push(CommandBuf::of(["APPEND", "bad", "1"]).as_command());
    let crash = std::thread::scope(|scope| {
        scope.spawn(|| {
            assert_eq!(send_as_gateway(&site, &Request::Chunk(chunk), "SET k v\r\n"), None)
        });
        let crash = eventually("a crash attributed to the request", || {
            for (node, id) in nodes.iter_mut().zip(1..) {
                if !node.is_running() {
                    *node = start(id);
                }
            }
            report(&site, 1).crash.or(report(&site, 2).crash)
        });
        drop(nodes);
        crash
    });
    assert_eq!(crash.command, "APPEND");
    for id in [1, 2] {
        assert_eq!(skip(&site, id, &crash.position.to_string()), "");
    }
    let _nodes = [1, 2].map(start);
    until("no skipped write", || site.replies_with(1, "EXISTS k bad\r\n", ":0"));
    let reply = eventually("a reply", || send_as_gateway(&site, &Request::Settle(id), ""));
    assert_eq!(reply, kind::UNKNOWN);
}

#[test]
#[ignore = "slow"]
fn crashes_during_replay_report_their_cause_but_cannot_be_skipped() {
    let site = Site::format();
    let [first, _second] = [1, 2].map(|id| site.start(id, &[]));
    until("a write", || site.replies_with(1, "SETRANGE k 0 v\r\n", ":1"));
    drop(first);
    let segmentation_fault = Cause::Signal(libc::SIGSEGV as u8);
    for (how, cause) in [
        ("other-thread", None),
        ("panic", Some(Cause::Panic)),
        ("pointer", Some(segmentation_fault)),
    ] {
        for _ in 0..4 {
            let (code, output) =
                site.start(1, &[("PAXOS_CRASH", &format!("SETRANGE {how}"))]).wait_for_exit();
            assert_eq!(code, None, "{output}");
        }
        assert_eq!(report(&site, 1).crash.map(|crash| crash.cause), cause, "{how}");
    }
    let position = report(&site, 1).crash.unwrap().position.to_string();
    assert!(skip(&site, 1, &position).contains("has already applied slot"));

    let first = site.start(1, &[]);
    until("the write", || site.replies_with(1, "EXISTS k\r\n", ":1"));
    assert_eq!(report(&site, 1).crash, None);

    // A snapshot that covers the slot proves that the request was executed, even if the `applying`
    // file is lost.
    let below = (report(&site, 1).applied_slot + 1).to_string();
    let data_dir = &site.configs[0].data_dir;
    std::fs::remove_file(data_dir.join("applying")).unwrap();
    assert!(report(&site, 1).uncertain_before_ms > 0);
    until("a snapshot", || {
        site.run_command(1, &["admin", "snapshot", &below]);
        report(&site, 1).applied_slot > 0
    });
    drop(first);
    assert!(skip(&site, 1, &position).contains("has already applied slot"));
}
