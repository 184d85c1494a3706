//! Reads the disks that are left after a majority of the disks was lost, as `paxosctl recover`
//! does.

use std::fs;
use std::sync::Arc;

use crate::processes::Site;
use journal::{Group, Journal, Options, RealDisk};
use node::disk::{JOURNAL_DIR, SNAPSHOT_DIR};
use node::{survivor, wire};
use paxos::{Ballot, NodeId, Record, Slot, Value};

/// All snapshots of the disk are damaged, so the node cannot start. The entries in its journal must
/// be saved, because other copies of them may be lost.
#[test]
fn journal_of_a_disk_with_damaged_snapshots_is_saved() {
    let site = Site::format();
    let config = &site.configs[0];
    let path = config.data_dir.with_file_name("node.toml");
    let disk = Arc::new(RealDisk::open(config.data_dir.join(JOURNAL_DIR)).unwrap());
    let bytes = config.behaviour.segment_bytes;
    let options = Options { segment_bytes: bytes, reserve_bytes: bytes, ..Options::default() };
    let (mut journal, _) = Journal::open(disk, options, &mut |_| Ok(())).unwrap();
    for slot in [Slot(1), Slot(2)] {
        let ballot = Ballot { round: 1, node: NodeId(1), ..Ballot::ZERO };
        let record =
            wire::encode_records(&[Record::Accepted { slot, ballot, value: Value::Noop }], &[]);
        journal.append(Group { records: &[(slot.0, &record)], checkpoint: &[] }).unwrap();
    }
    journal.sync().unwrap();
    drop(journal);
    let snapshots = config.data_dir.join(SNAPSHOT_DIR);
    fs::create_dir_all(&snapshots).unwrap();
    fs::write(snapshots.join(format!("snapshot-{:020}", 40)), "damaged").unwrap();

    let found = survivor::survey(config, &path).unwrap();
    assert_eq!((found.snapshot_below, found.last_slot), (1, 2));
    assert!(found.damage.unwrap().contains("no snapshot can be read"));
    let into = path.with_file_name("recovered");
    let merged = survivor::merge(config, &path, &[], &into).unwrap();
    assert_eq!((merged.below, merged.missing, merged.unconfirmed), (3, 0, 2));
}
