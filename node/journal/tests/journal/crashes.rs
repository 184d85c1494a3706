//! Tests that crash between any two disk operations, and tests with failed fsyncs (PITFALLS 1, 2, 5
//! and 7).

use faulty_disk::{FailedSync, FaultyDisk, Kept, Unsynced};
use journal::{Entry, Error, Group, Journal};

use crate::support::{SMALL, append, checkpoint, create, open, shared};

/// How far a scenario got before the simulated disk started failing all writes. Each field is the
/// ID of the first group of records that was not yet synced, appended or trimmed, respectively.
#[derive(Clone, Copy, Debug)]
struct Progress {
    synced: u64,
    appended: u64,
    trimmed_below: u64,
}

/// Exercises every journal operation (append, sync, seal, trim, new segment) on a disk that fails
/// after `changes` disk operations. Returns how far the scenario got, and whether it finished.
fn scenario(disk: &FaultyDisk, changes: u64) -> (Progress, bool) {
    let mut journal = create(disk);
    disk.stop_after(changes);
    let mut progress = Progress { synced: 1, appended: 1, trimmed_below: 1 };
    let mut work = || -> Result<(), Error> {
        for id in 1..26 {
            progress.appended = id + 1;
            append(&mut journal, id, 2, 900)?;
            if id % 3 == 0 {
                journal.sync()?;
                progress.synced = id + 1;
            }
            if id % 10 == 0 {
                progress.trimmed_below = id - 2;
                journal.trim(id - 2)?;
            }
            if id % 13 == 0 {
                journal.seal()?;
                progress.synced = id + 1;
            }
        }
        Ok(())
    };
    let done = work().is_ok();
    (progress, done)
}

fn check(disk: &FaultyDisk, progress: Progress, why: &str) {
    let (mut journal, replayed, _) = open(disk).unwrap_or_else(|error| panic!("{why}: {error}"));
    let next_id = replayed.next_id();
    assert!(next_id >= progress.synced && next_id <= progress.appended, "{why}: {replayed:?}");
    let front = replayed.checkpoints[0];
    assert!(
        front <= progress.trimmed_below,
        "{why}: the journal starts at group {front}, although older ones were not trimmed"
    );
    // After the crash, the journal must also accept new groups, and keep them after another crash.
    for id in next_id..next_id + 20 {
        append(&mut journal, id, 2, 900).unwrap_or_else(|error| panic!("{why}: {error}"));
    }
    journal.sync().unwrap();
    journal.trim(next_id + 10).unwrap();
    drop(journal);
    disk.crash_keeping_nothing();
    assert_eq!(open(disk).unwrap().1.next_id(), next_id + 20, "{why}");
}

// PITFALLS 5 and 7: a crash may lose any unsynced file name or block. Synced groups must survive.
#[test]
pub(crate) fn synced_groups_survive_a_crash_after_each_disk_operation() {
    let mut changes = 0;
    loop {
        let disk = FaultyDisk::with_block_bytes(changes, 4096);
        let (progress, done) = scenario(&disk, changes);
        for seed in 0..24 {
            let disk = disk.fork();
            disk.crash(seed);
            check(&disk, progress, &format!("stopped after {changes} changes, crash {seed}"));
        }
        let names = |keep_name: bool| {
            let disk = disk.fork();
            disk.crash_with(&mut |unsynced| match unsynced {
                Unsynced::Name { .. } => Kept::Version(usize::from(keep_name)),
                _ => Kept::Version(if keep_name { 0 } else { unsynced.versions() }),
            });
            check(&disk, progress, &format!("stopped after {changes}, names kept: {keep_name}"));
        };
        names(true);
        names(false);
        if done {
            break;
        }
        changes += 1;
    }
    assert!(changes > 60, "only {changes} changes, too few for a new segment and a trim");
}

#[test]
fn journal_can_be_created_after_a_crash_during_its_creation() {
    for changes in 0.. {
        let disk = FaultyDisk::new(changes);
        disk.stop_after(changes);
        let done = Journal::create(shared(&disk), SMALL, &checkpoint(1)).is_ok();
        for seed in 0..16 {
            let disk = disk.fork();
            disk.crash(seed);
            match open(&disk) {
                Ok((_, replayed, _)) => assert!(replayed.ids.is_empty()),
                Err(Error::NotCreated { .. }) if !done => {}
                Err(error) => panic!("stopped after {changes}, crash {seed}: {error}"),
            }
            // After a crash during `paxos-node format`, an operator may rerun the command, which
            // must then create a usable journal.
            let mut journal = create(&disk);
            append(&mut journal, 1, 1, 1).unwrap();
            journal.sync().unwrap();
            drop(journal);
            disk.crash_keeping_nothing();
            assert_eq!(open(&disk).unwrap().1.ids, [1]);
        }
        if done {
            assert!(changes > 6, "{changes}");
            return;
        }
    }
}

#[test]
fn journal_can_be_reopened_after_a_crash_while_opening() {
    let disk = FaultyDisk::with_block_bytes(9, 512);
    let (mut progress, done) = scenario(&disk, u64::MAX);
    assert!(done);
    // Leave four unsynced groups at the end of the journal, so that the next open has to repair it.
    // On disk, the first group is complete and the second is missing a block.
    disk.kill();
    let (mut journal, replayed, _) = open(&disk).unwrap();
    while journal.prepare(1 << 20).unwrap() {}
    let next_id = replayed.next_id();
    for id in next_id..next_id + 4 {
        append(&mut journal, id, 1, 1_000).unwrap();
    }
    disk.stop_after(1);
    journal.sync().unwrap_err();
    drop(journal);
    let mut blocks = 0;
    disk.crash_with(&mut |_| {
        blocks += 1;
        Kept::Version(usize::from(blocks != 4))
    });
    assert_eq!(open(&disk.fork()).unwrap().1.next_id(), next_id + 1);
    (progress.synced, progress.appended) = (next_id + 1, next_id + 1);
    for changes in 0.. {
        let disk = disk.fork();
        disk.stop_after(changes);
        let done = open(&disk).is_ok();
        for seed in 0..16 {
            let disk = disk.fork();
            disk.crash(seed);
            check(&disk, progress, &format!("opening stopped after {changes}, crash {seed}"));
        }
        if done {
            assert!(changes > 3, "{changes}");
            return;
        }
    }
}

// PITFALLS 2: after a failed fsync, every call to the journal fails. When the journal is reopened,
// it rewrites the affected groups, because they may exist only in the page cache and not on disk.
#[test]
pub(crate) fn failed_sync_is_final_and_reopening_rewrites_its_groups() {
    for mode in [FailedSync::KeepsDirty, FailedSync::DropsDirty] {
        for failing in 0.. {
            let disk = FaultyDisk::new(failing);
            let mut journal = create(&disk);
            disk.fail_sync_after(failing, mode);
            let (mut id, mut synced) = (1, 1);
            let failure = loop {
                if id > 30 {
                    break None;
                }
                let result = append(&mut journal, id, 2, 900);
                id += u64::from(result.is_ok());
                match result.and_then(|()| if id % 3 == 0 { journal.sync() } else { Ok(()) }) {
                    Ok(()) => {}
                    Err(error) => break Some(error),
                }
                synced = if id % 3 == 0 { id } else { synced };
            };
            let Some(failure) = failure else {
                assert!(failing > 10, "only {failing} syncs");
                break;
            };
            assert!(failure.to_string().starts_with("cannot fsync"), "{failure}");
            for _ in 0..3 {
                assert_poisoned(&mut journal, id);
            }
            drop(journal);

            // The process restarts with the page cache intact, and then the power fails.
            disk.kill();
            let (_, shown, _) = open(&disk).unwrap();
            assert!(shown.next_id() >= synced && shown.next_id() <= id + 1, "{shown:?}, {synced}");
            disk.crash_keeping_nothing();
            let (_, after, _) = open(&disk).unwrap();
            assert_eq!(after.next_id(), shown.next_id(), "sync {failing} failed, {mode:?}");
        }
    }
}

fn assert_poisoned(journal: &mut Journal, id: u64) {
    let results = [
        append(journal, id, 1, 1),
        journal.sync(),
        journal.seal().map(|_| ()),
        journal.trim(id).map(|_| ()),
        journal.prepare(1).map(|_| ()),
    ];
    for result in results {
        let message = result.unwrap_err().to_string();
        assert!(message.contains("an earlier disk operation failed (cannot fsync"), "{message}");
        assert!(message.contains("simulated fault: this sync fails"), "{message}");
    }
    assert!(!journal.can_grow());
}

// PITFALLS 1: a group is durable after its fsync, and not before.
#[test]
fn group_is_durable_after_its_sync_and_not_before() {
    let disk = FaultyDisk::new(1);
    let mut journal = create(&disk);
    for id in 1..60 {
        append(&mut journal, id, 1, 400).unwrap();
        let before = disk.fork();
        before.crash_keeping_nothing();
        assert_eq!(open(&before).unwrap().1.next_id(), id, "durable before its sync");
        journal.sync().unwrap();
        let after = disk.fork();
        after.crash_keeping_nothing();
        assert_eq!(open(&after).unwrap().1.next_id(), id + 1, "lost after its sync");
    }
}

// PITFALLS 7: `trim` removes the oldest segments and stops at the first segment that is still
// needed, even if later ones are not. It never removes the active segment.
#[test]
fn trimming_stops_at_the_first_segment_that_is_needed() {
    let disk = FaultyDisk::new(1);
    let mut journal = create(&disk);
    let labels = [500, 5, 7, 400, 6, 0];
    for label in labels {
        // Each record is large enough to get its own segment.
        let bytes = [1; 9_000];
        let group = Group { records: &[(label, &bytes)], checkpoint: &checkpoint(1) };
        journal.append(group).unwrap();
    }
    assert_eq!(journal.stats().segments, 6);
    assert_eq!(journal.trim(0).unwrap(), 0);
    assert_eq!(journal.trim(500).unwrap(), 0, "the record with label 500 is still needed");
    assert_eq!(journal.trim(400).unwrap(), 0);
    assert_eq!(journal.trim(501).unwrap(), 5, "all segments except the active one");
    assert_eq!(journal.trim(u64::MAX).unwrap(), 0, "the active segment was removed");
    drop(journal);
    disk.crash_keeping_nothing();
    let mut seen = Vec::new();
    Journal::open(shared(&disk), SMALL, &mut |entry| {
        seen.push(matches!(entry, Entry::Record { label: 0, .. }));
        Ok(())
    })
    .unwrap();
    assert_eq!(seen, [false, true], "a checkpoint and the last record");
}

#[test]
fn one_sync_covers_all_waiting_groups() {
    let disk = FaultyDisk::new(1);
    let mut journal = create(&disk);
    while journal.prepare(1 << 20).unwrap() {}
    let before = disk.counts();
    for id in 1..20 {
        append(&mut journal, id, 1, 100).unwrap();
    }
    journal.sync().unwrap();
    journal.sync().unwrap();
    let after = disk.counts();
    assert_eq!(after.data_syncs - before.data_syncs, 1);
    assert_eq!(after.changes - before.changes, 2, "one write and one sync");
}

#[test]
fn busy_journal_writes_no_zeroes_and_idle_one_fills_its_spare_files() {
    let disk = FaultyDisk::new(1);
    let mut journal = create(&disk);
    let (before, mut id) = (disk.counts().written_bytes, 1);
    while journal.stats().segments < 5 {
        append(&mut journal, id, 1, 500).unwrap();
        journal.sync().unwrap();
        id += 1;
    }
    let busy = disk.counts().written_bytes;
    assert!(busy - before < journal.stats().written_bytes + 1_000, "{:?}", journal.stats());
    assert!(journal.stats().spares >= 1, "a busy journal must also keep its reserve");
    while journal.prepare(1_000).unwrap() {}
    let spare_bytes = journal.stats().spares * SMALL.segment_bytes;
    assert_eq!(disk.counts().written_bytes - busy, spare_bytes);
    drop(journal);
    disk.crash_keeping_nothing();
    assert_eq!(open(&disk).unwrap().1.next_id(), id);
}
