//! Tests with real nodes that must no longer participate in the cluster: a node that has diverged
//! from the other two, a node that is running twice, a removed node, and a node with an empty
//! directory. Each exits with a code that tells its supervisor not to restart it.

use std::sync::Arc;

use crate::processes::{Process, Site};
use api::crash::Position;
use api::start_error::Reason;
use config::NodeConfig;
use journal::{Group, Journal, Options, RealDisk};
use node::disk::skipped;
use node::log::batch::BatchBuilder;
use node::log::entry::{Entry, Head};
use node::log::order::{BatchName, ProcessId};
use node::wire;
use paxos::{Ballot, BatchId, NodeId, Record, Slot, Value};
use test_support::wait::blocking::until;

/// Exit code for corrupt data. The supervisor does not restart the node after this code.
const EXIT_DATA: i32 = 74;
/// Exit code for a directory that was not formatted.
const EXIT_NO_NODE: i32 = 4;
/// The nodes compare their state hashes once every this many slots.
const SLOTS: u64 = 64;
/// The id of a former member. It appears in the log as the sender of a write, but is not running.
const REMOVED_MEMBER: NodeId = NodeId(9);

/// Simulates a node that had a corrupt byte in memory when it wrote its log. Its files are valid,
/// but its state differs from that of the other two nodes.
#[test]
#[ignore = "slow"]
fn diverged_node_stops_and_refuses_to_restart() {
    let site = Site::format();
    for config in &site.configs {
        write_log(config, REMOVED_MEMBER, if config.id == 3 { b"wrong" } else { b"right" });
    }
    let _others = [site.start(1, &[]), site.start(2, &[])];
    // Wait until n1 and n2 are both serving, because n3 waits only one second for a majority that
    // agrees on a state.
    until("a write without n3", || site.set("before"));
    // Start the node twice, because an operator, or a supervisor that ignores the exit code, may
    // restart it.
    for starts in 1..=2 {
        let (code, output) = site.start(3, &[]).wait_for_exit();
        assert_eq!(code, Some(EXIT_DATA), "{output}");
        for words in [
            "differs from the data of the other members: after slot 64",
            "paxosctl member replace n3",
        ] {
            assert!(output.contains(words), "`{words}` is missing: {output}");
        }
        assert_eq!(output.contains("node started"), starts == 1, "{output}");
        assert_eq!(site.diagnose(3), Some(Reason::Diverged));
    }
    // n3's log itself is wrong, so even a different release fails during replay, before it contacts
    // any peer.
    blame_another_release(&site.configs[2]);
    expect_rejected_replay(&site, 3);
}

fn blame_another_release(config: &NodeConfig) {
    let file = config.data_dir.join("outvoted");
    std::fs::write(&file, format!("other-{}", std::fs::read_to_string(&file).unwrap())).unwrap();
}

fn expect_rejected_replay(site: &Site, id: u32) {
    let (code, output) = site.start(id, &[]).wait_for_exit();
    assert_eq!(code, Some(EXIT_DATA), "{output}");
    assert!(!output.contains("node started"), "{output}");
    assert_eq!(site.diagnose(id), Some(Reason::ReplayMismatch));
}

/// Simulates a buggy release: makes a node skip the first write from `node`, in whichever of the
/// first slots it appears.
fn skip_first_write(config: &NodeConfig, node: NodeId) {
    for slot in 1..=SLOTS {
        let position = Position { slot, node: node.0.into(), start: 1, batch: 0, index: 0 };
        skipped::add(
            &config.data_dir,
            node::disk::identity::load(config).unwrap().cluster,
            position,
        )
        .unwrap();
    }
}

#[test]
#[ignore = "slow"]
fn another_release_does_not_load_the_incorrect_snapshot_of_a_diverged_node() {
    let site = Site::format();
    for config in &site.configs {
        write_log(config, REMOVED_MEMBER, b"right");
    }
    let config = &site.configs[2];
    skip_first_write(config, REMOVED_MEMBER);
    let alone = site.start(3, &[]);
    until("a snapshot starts", || {
        site.run_command(3, &["admin", "snapshot", "65"]).status.success()
    });
    until("a wrong snapshot", || alone.stderr_log().contains("snapshot written"));
    drop(alone);
    let _others = [site.start(1, &[]), site.start(2, &[])];
    until("a write without n3", || site.set("before"));
    assert_eq!(site.start(3, &[]).wait_for_exit().0, Some(EXIT_DATA));

    std::fs::remove_file(config.data_dir.join("skipped")).unwrap();
    blame_another_release(config);
    let _repaired = site.start(3, &[]);
    until("n3 serves all keys", || site.replies_with(3, "EXISTS key before\r\n", ":2"));
    assert!(!config.data_dir.join("outvoted").exists());
}

/// These tests are timing-sensitive: a stopping node waits only one second for its peers.
mod alone_on_machine {
    use super::*;

    #[test]
    #[ignore = "needs an idle machine"]
    fn write_just_before_a_cluster_shutdown_is_checked_by_each_replay() {
        let site = Site::format();
        let nodes = [1, 2, 3].map(|id| site.start(id, &[]));
        until("all nodes serve", || {
            (1..=3).all(|id| site.replies_with(id, "EXISTS key\r\n", ":0"))
        });
        assert!(site.replies_with(1, "SET key value\r\n", "+OK"));
        until("all nodes have it", || {
            (1..=3).all(|id| site.replies_with(id, "EXISTS key\r\n", ":1"))
        });
        for node in &nodes {
            node.signal("TERM");
        }
        assert_eq!(nodes.map(|node| node.wait_for_exit().0), [Some(0); 3]);
        for config in &site.configs {
            let path = config.data_dir.with_file_name("node.toml");
            assert!(node::disaster_recovery::survey(config, &path).unwrap().confirmed_slot > 1);
            skip_first_write(config, NodeId(1));
            expect_rejected_replay(&site, config.id);
        }
    }
}

/// The log holds a write from another n3 process that had the same start count as the n3 process
/// now starting. This proves that n3's data directory was copied, so n3 must stop.
#[test]
#[ignore = "slow"]
fn node_that_finds_writes_from_its_clone_stops() {
    let site = Site::format();
    for config in &site.configs[..2] {
        write_log(config, NodeId(3), b"from the clone");
    }
    let mut others = [site.start(1, &[]), site.start(2, &[])];
    let (code, output) = site.start(3, &[]).wait_for_exit();
    assert_eq!(code, Some(EXIT_DATA), "{output}");
    for words in ["writes from another process of this node", "n3 is fenced"] {
        assert!(output.contains(words), "`{words}` is missing: {output}");
    }
    until("a write without n3", || site.set("later"));
    assert!(others.iter_mut().all(Process::is_running));
}

#[test]
fn removed_node_and_empty_directory_do_not_start() {
    let site = Site::format();
    let [_, removed, wiped] = &site.configs[..] else { panic!("three nodes") };
    node::disk::lockout::mark_removed(&removed.data_dir, 7).unwrap();
    std::fs::remove_dir_all(&wiped.data_dir).unwrap();
    std::fs::create_dir(&wiped.data_dir).unwrap();
    for (id, words) in [(2, "removed by configuration 7"), (3, "paxosctl member rebuild")] {
        let (code, output) = site.start(id, &[]).wait_for_exit();
        assert_eq!(code, Some(EXIT_NO_NODE), "{output}");
        assert!(output.contains(words), "{output}");
    }
}

/// Writes a log of chosen slots. In the last slot, the first process of `node` sets a key to
/// `value`.
fn write_log(config: &NodeConfig, node: NodeId, value: &[u8]) {
    let disk = Arc::new(RealDisk::open(config.data_dir.join("journal")).unwrap());
    let options = Options {
        segment_bytes: config.behaviour.segment_bytes,
        reserve_bytes: config.behaviour.segment_bytes,
        ..Options::default()
    };
    let (mut journal, _) = Journal::open(disk, options, &mut |_| Ok(())).unwrap();
    let checkpoint = wire::encode_records(&[], &[]);
    let mut batch = BatchBuilder::default();
    batch.push(&[&b"SET"[..], b"key", value], true);
    let id = BatchId { incarnation: 1, counter: 1 };
    let name = BatchName { node, process: ProcessId { start: 1, nonce: 1 }, number: 0 };
    let head = Head { ballot: Ballot::ZERO, stamp_ms: 1_700_000_000_000, ..Head::default() };
    let last = Value::Batch { id, payload: Entry::encode(head, &[batch.finish(name)]) };
    for slot in 1..=SLOTS {
        let value = if slot < SLOTS { Value::Noop } else { last.clone() };
        let bytes = wire::encode_records(&[Record::Chosen { slot: Slot(slot), value }], &[]);
        journal.append(Group { records: &[(slot, &bytes)], checkpoint: &checkpoint }).unwrap();
    }
    journal.sync().unwrap();
}
