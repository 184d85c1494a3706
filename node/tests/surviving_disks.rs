//! Tests reading the surviving disks after a majority of the disks was lost, as `paxosctl recover`
//! does.

use std::fs;
use std::sync::Arc;

use crate::eviction::set;
use crate::fuzz_input::memory::peak_of;
use crate::processes::Site;
use journal::{Group, Journal, Options, RealDisk};
use node::disk::{JOURNAL_DIR, SNAPSHOT_DIR};
use node::{disaster_recovery, wire};
use paxos::{Ballot, NodeId, Record, Slot, Value};

fn append(config: &config::NodeConfig, records: impl IntoIterator<Item = Record>) {
    let disk = Arc::new(RealDisk::open(config.data_dir.join(JOURNAL_DIR)).unwrap());
    let bytes = config.behaviour.segment_bytes;
    let options = Options { segment_bytes: bytes, reserve_bytes: bytes, ..Options::default() };
    let (mut journal, _) = Journal::open(disk, options, &mut |_| Ok(())).unwrap();
    for record in records {
        let label = record.slot().map_or(0, |slot| slot.0);
        let record = wire::encode_records(&[record], &[]);
        journal.append(Group { records: &[(label, &record)], checkpoint: &[] }).unwrap();
    }
    journal.sync().unwrap();
}

/// One disk holds the first 12 MB of the log, and another holds all 24 MB. The last slot is
/// accepted but not known to be chosen.
#[test]
#[ignore = "slow"]
fn long_journals_are_combined_in_little_memory() {
    let site = Site::format();
    let (base, other) = (&site.configs[0], &site.configs[1]);
    let records = |slot| {
        [
            Record::Accepted {
                slot: Slot(slot),
                ballot: Ballot::ZERO,
                value: set(slot, 0, 40_000),
            },
            Record::ChosenRange { from: Slot(slot - 1), below: Slot(slot) },
        ]
    };
    fs::create_dir_all(base.data_dir.join(SNAPSHOT_DIR)).unwrap();
    append(base, (1..=300).flat_map(records));
    append(other, (1..=600).flat_map(records));
    let [path, log, into] =
        ["node.toml", "log", "recovered"].map(|name| base.data_dir.with_file_name(name));
    let mut sent = Vec::with_capacity(32 << 20);
    let peak = peak_of(|| {
        assert_eq!(disaster_recovery::survey(base, &path).unwrap().last_slot, 300);
        disaster_recovery::send_log(other, Slot::FIRST, &mut sent).unwrap();
        let head = sent.split_inclusive(|byte| *byte == b'\n').next().unwrap();
        let bytes = serde_json::from_slice::<serde_json::Value>(head).unwrap()["bytes"].as_u64();
        fs::write(&log, &sent[head.len()..][..bytes.unwrap() as usize]).unwrap();
        let merged = disaster_recovery::merge(base, &path, &[log], &into).unwrap();
        assert_eq!((merged.below, merged.missing, merged.unconfirmed), (601, 0, 1));
    });
    assert!(peak < 8 << 20, "{peak} bytes of memory");
    let found = node::snapshot::load_newest(&RealDisk::open(into).unwrap()).unwrap();
    assert_eq!(found.newest.unwrap().store.peek(b"n"), b"600");
}

/// All snapshots on the disk are corrupt, so the node cannot start. Recovery must still salvage the
/// entries in its journal, because they may be the only remaining copies.
#[test]
fn journal_of_a_disk_with_corrupt_snapshots_is_saved() {
    let site = Site::format();
    let config = &site.configs[0];
    let path = config.data_dir.with_file_name("node.toml");
    let ballot = Ballot { round: 1, node: NodeId(1), ..Ballot::ZERO };
    append(
        config,
        [Slot(1), Slot(2)].map(|slot| Record::Accepted { slot, ballot, value: Value::Noop }),
    );
    let snapshots = config.data_dir.join(SNAPSHOT_DIR);
    fs::create_dir_all(&snapshots).unwrap();
    fs::write(snapshots.join(format!("snapshot-{:020}", 40)), "corrupt").unwrap();

    let found = disaster_recovery::survey(config, &path).unwrap();
    assert_eq!((found.snapshot_below, found.last_slot), (1, 2));
    assert!(found.corruption.unwrap().contains("no snapshot can be read"));
    let into = path.with_file_name("recovered");
    let merged = disaster_recovery::merge(config, &path, &[], &into).unwrap();
    assert_eq!((merged.below, merged.missing, merged.unconfirmed), (3, 0, 2));
}

#[test]
pub(crate) fn disks_with_different_chosen_values_are_not_combined() {
    let site = Site::format();
    let base = &site.configs[0];
    let [path, log, into] =
        ["node.toml", "log", "recovered"].map(|name| base.data_dir.with_file_name(name));
    let chosen = |slot, value| Record::Chosen { slot: Slot(slot), value };
    fs::create_dir_all(base.data_dir.join(SNAPSHOT_DIR)).unwrap();
    append(base, (1..=3).map(|slot| chosen(slot, set(slot, 0, 10))));
    fs::write(&log, wire::encode_records(&[chosen(1, set(1, 0, 10)), chosen(2, Value::Noop)], &[]))
        .unwrap();
    let error = disaster_recovery::merge(base, &path, &[log], &into).unwrap_err().to_string();
    assert!(error.contains("in slot 2") && error.contains("--from"), "{error}");
}
