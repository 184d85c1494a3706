//! Tests of the simulated disk.

use super::*;

fn synced_file(disk: &FaultyDisk) -> Box<dyn DiskFile> {
    let file = disk.create("f").unwrap();
    file.write_at(0, &[1; 1024]).unwrap();
    file.sync_data().unwrap();
    disk.sync_dir().unwrap();
    file
}

#[test]
fn unsynced_blocks_survive_a_crash_independently() {
    let disk = FaultyDisk::with_block_bytes(0, 512);
    let file = synced_file(&disk);
    file.write_at(500, &[2; 24]).unwrap();
    file.write_at(0, &[3; 1]).unwrap();
    assert_eq!(disk.unsynced().len(), 2);
    let seen_after = |choices: [Kept; 2]| {
        let (disk, mut choices) = (disk.fork(), choices.into_iter());
        disk.crash_with(&mut |_| choices.next().unwrap());
        let bytes = disk.contents("f");
        (bytes[0], bytes[505], bytes[515])
    };
    use Kept::Version;
    assert_eq!(seen_after([Version(0), Version(0)]), (1, 1, 1));
    assert_eq!(seen_after([Version(0), Version(1)]), (1, 1, 2));
    assert_eq!(seen_after([Version(1), Version(0)]), (1, 2, 1));
    assert_eq!(seen_after([Version(2), Version(1)]), (3, 2, 2));
    let torn = Kept::Torn { head: 0, at: 500, tail: 2 };
    assert_eq!(seen_after([torn, Version(0)]), (1, 2, 1));
}

#[test]
fn truncated_data_returns_only_if_the_truncation_is_lost() {
    let disk = FaultyDisk::with_block_bytes(0, 512);
    let file = synced_file(&disk);
    file.write_at(600, &[2; 24]).unwrap();
    file.truncate(610).unwrap();
    file.write_at(700, &[3]).unwrap();
    assert_eq!(disk.contents("f")[599..], [&[1], &[2; 10][..], &[0; 90], &[3]].concat());
    let lost = disk.fork();
    lost.crash_keeping_nothing();
    assert_eq!(lost.contents("f"), [1; 1024]);
    let blocks_lost = disk.fork();
    blocks_lost.crash_with(&mut |unsynced| match unsynced {
        Unsynced::Length { .. } => Kept::Version(unsynced.versions()),
        _ => Kept::Version(0),
    });
    assert_eq!(blocks_lost.contents("f")[609..], [&[1], &[0; 91][..]].concat());
    disk.crash_keeping_all();
    assert_eq!(disk.contents("f")[599..], [&[1], &[2; 10][..], &[0; 90], &[3]].concat());
}

#[test]
fn a_failed_sync_may_drop_what_readers_still_see() {
    let disk = FaultyDisk::new(0);
    let file = synced_file(&disk);
    disk.fail_sync_after(0, FailedSync::DropsDirty);
    file.write_at(0, &[2]).unwrap();
    file.sync_data().unwrap_err();
    file.sync_data().unwrap();
    assert_eq!(disk.contents("f")[0], 2);
    disk.crash_keeping_all();
    assert_eq!(disk.contents("f")[0], 1);
}

#[test]
fn name_changes_survive_a_crash_independently() {
    let disk = FaultyDisk::new(0);
    synced_file(&disk);
    disk.create("g").unwrap();
    disk.rename("f", "h").unwrap();
    disk.crash_with(&mut |unsynced| match unsynced {
        Unsynced::Name { change } if change.contains("\"h\"") => Kept::Version(1),
        _ => Kept::Version(0),
    });
    assert_eq!(disk.list().unwrap(), ["h"]);
}

/// A file is removed, a new file with the same name is created, and the new file is renamed. A
/// crash may lose any of these changes, but the new name never refers to the removed file.
#[test]
fn renamed_file_is_never_confused_with_a_removed_one() {
    let disk = FaultyDisk::new(0);
    synced_file(&disk);
    disk.remove("f").unwrap();
    let file = disk.create("f").unwrap();
    file.write_at(0, &[2; 10]).unwrap();
    file.sync_data().unwrap();
    disk.rename("f", "g").unwrap();
    for kept in 0..8 {
        let (disk, mut change) = (disk.fork(), 0);
        disk.crash_with(&mut |_| {
            change += 1;
            Kept::Version(kept >> (change - 1) & 1)
        });
        if disk.list().unwrap().contains(&"g".to_owned()) {
            assert_eq!(disk.contents("g"), [2; 10], "{kept}");
        }
    }
}

#[test]
fn write_to_a_full_disk_is_partial_and_fails() {
    let disk = FaultyDisk::new(0);
    let file = synced_file(&disk);
    disk.set_capacity(Some(1030));
    let error = file.write_at(1024, &[5; 100]).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    assert_eq!((file.len().unwrap(), disk.free_bytes().unwrap()), (1030, 0));
    file.write_at(0, &[5; 100]).unwrap();
    disk.set_write_allowance(Some(3));
    file.write_at(0, &[6; 100]).unwrap_err();
    assert_eq!(disk.contents("f")[..4], [6, 6, 6, 5]);
}

#[test]
fn writes_fail_on_a_stopped_disk_and_after_a_kill() {
    let disk = FaultyDisk::new(0);
    let file = synced_file(&disk);
    disk.stop_after(1);
    file.write_at(0, &[2]).unwrap();
    file.write_at(0, &[3]).unwrap_err();
    disk.rename("f", "g").unwrap_err();
    disk.kill();
    file.write_at(0, &[4]).unwrap_err();
    assert_eq!(disk.contents("f")[0], 2);
    disk.crash_keeping_nothing();
    assert_eq!(disk.contents("f")[0], 1);
}
