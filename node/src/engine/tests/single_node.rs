//! Tests a single-node cluster that loses power during a configuration change. After the restart,
//! the node must be able to lead again.

use std::sync::Arc;

use faulty_disk::FaultyDisk;
use journal::{Error, Journal, Options};
use paxos::{Change, Configuration, Member, NodeId, Now};

use crate::consensus::Effects;
use crate::disk::log_writer::{Append, Appender};
use crate::engine::Engine;
use crate::loading::{LoadParams, load};
use crate::log::order::ProcessId;
use crate::wire::PeerDisks;
use store::STORE_VERSION_NEWEST;
use store::commands::ConnectionState;

const OPTIONS: Options = Options {
    segment_bytes: 16 << 10,
    reserve_bytes: 0,
    group_bytes_max: 64 << 10,
    keep_free_bytes: 0,
    keeps_trimmed: false,
};
const TICK_US: u64 = 5_000;

struct SingleNode {
    engine: Engine,
    appender: Appender,
    now: Now,
}

impl SingleNode {
    fn start(disk: &FaultyDisk, mono_us: u64) -> SingleNode {
        let now = Now { mono_us, wall_ms: 1_000_000 };
        let behaviour = config::Behaviour::default();
        let members = [(NodeId(1), Member::default())].into();
        let origin = LoadParams {
            name: "n1".to_owned(),
            journal: Arc::new(disk.clone()),
            options: OPTIONS,
            snapshots: Arc::new(FaultyDisk::new(2)),
            initial: Configuration {
                members,
                store_version: STORE_VERSION_NEWEST,
                ..Configuration::default()
            },
            settings: crate::settings::settings(&behaviour, NodeId(1), mono_us),
            granted_us: 0,
            behaviour,
            process: ProcessId { start: mono_us, nonce: 0 },
            skipped: Vec::new(),
        };
        let start = load(origin, now, &mut |_| ()).unwrap_or_else(|error| panic!("{error:#}"));
        SingleNode { engine: start.engine, appender: Appender::new(start.journal), now }
    }

    /// Runs the node until `holds` returns true, but for at most two seconds of virtual time.
    /// Returns whether `holds` is true at the end.
    fn until(&mut self, holds: impl Fn(&Engine) -> bool) -> Result<bool, Error> {
        let end_us = self.now.mono_us + 2_000_000;
        while !holds(&self.engine) && self.now.mono_us < end_us {
            self.now.mono_us += TICK_US;
            self.engine.tick(self.now);
            self.run_until_idle()?;
        }
        Ok(holds(&self.engine))
    }

    /// Runs event loop iterations, fsyncing the records of each, until an iteration writes no
    /// records.
    fn run_until_idle(&mut self) -> Result<(), Error> {
        loop {
            let mut effects = Effects::default();
            self.engine.run_iteration(self.now, &mut effects);
            let Some(append) = Append::of(&mut effects, &PeerDisks::default()) else {
                return Ok(());
            };
            self.appender.enqueue(append);
            self.appender.append_waiting()?;
            assert!(self.appender.sync()?, "the disk has space");
            let synced = self.appender.settle()?.synced.expect("the journal was just synced");
            self.engine.synced(self.now, synced);
        }
    }

    fn write(&mut self, bytes: usize) -> Result<(), Error> {
        let state = |id| ConnectionState::new(id, String::new(), String::new(), true, 0);
        let client = self.engine.data.clients.table.open(state);
        self.engine.data.command(
            self.now,
            client,
            store::resp::CommandBuf::of([&b"SET"[..], b"key", &vec![b'v'; bytes]]).as_command(),
        );
        self.run_until_idle()
    }

    fn add_member(&mut self) -> Result<(), Error> {
        let (node, member) = (NodeId(2), Member::default());
        let change = Change::Add {
            node,
            member,
            in_place_of: None,
            store_version: Some(STORE_VERSION_NEWEST),
        };
        self.engine.change(self.now, &change).expect("the member can be added");
        self.run_until_idle()
    }
}

fn leads(engine: &Engine) -> bool {
    engine.replica.is_ready_to_serve()
}

/// PITFALLS 6, 101: power fails during a configuration change, just as the journal rolls over to a
/// new segment. The test tries many positions for the end of the segment, and a power failure after
/// each disk operation. The cluster must have a leader again after each restart.
///
/// The new segment starts with a checkpoint, and a power failure can leave that checkpoint on disk
/// without the records after it. The checkpoint must therefore not contain the new configuration
/// before its slot is chosen.
#[test]
fn single_node_leads_again_after_an_interrupted_change() {
    let (mut rolled, mut cuts) = (0, 0);
    for filling in (13_000..16_000).step_by(60) {
        for changes in 0.. {
            let disk = FaultyDisk::new(1);
            drop(Journal::create(Arc::new(disk.clone()), OPTIONS, &[]).expect("create"));
            disk.kill();
            let mut node = SingleNode::start(&disk, 1_000_000);
            assert!(node.until(leads).expect("the disk is healthy"));
            node.write(filling).expect("the disk is healthy");
            let segments = node.appender.journal.stats().segments;

            disk.stop_after(changes);
            let result = node.add_member();
            rolled += node.appender.journal.stats().segments - segments;
            let later_us = node.now.mono_us + 1_000_000;
            drop(node);
            disk.crash_keeping_nothing();
            let mut node = SingleNode::start(&disk, later_us);
            let known = node.engine.configuration().number;
            assert!(
                node.until(leads).expect("the disk is healthy"),
                "no leader under configuration {known}: {filling} bytes, then {changes} changes"
            );
            cuts += 1;
            if result.is_ok() {
                assert_eq!(node.engine.configuration().number, 1);
                break;
            }
        }
    }
    assert!(rolled > 10 && cuts > 200, "{rolled} segment rollovers, {cuts} power failures");
}
