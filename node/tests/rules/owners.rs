//! Tests that each file identifies its owner and has an integrity check (DESIGN §4, "File
//! ownership").

use std::fs;
use std::path::Path;
use std::sync::Arc;

use faulty_disk::FaultyDisk;
use journal::{Disk, Owner};
use node::disk::identity::{self, ClusterUuid};
use node::disk::{DataDirError, first_members, lockout, skipped};
use node::snapshot::{Done, Files, SnapshotTask, verify_checksums};
use node::wire::PeerDisk;
use paxos::{NodeId, Slot};

use super::file_of;
use super::follower::Follower;
use crate::processes::Site;

/// The owner of a [`Follower`]'s files.
const N2: Owner = Owner { cluster: [0; 16], node: 2, incarnation: 0 };
const OF_OTHER_CLUSTER: Owner = Owner { cluster: [9; 16], ..N2 };

/// Flips each bit of the file in turn, and calls `check` while it is flipped.
fn flip_each_bit(path: &Path, mut check: impl FnMut()) {
    let intact = fs::read(path).unwrap();
    for bit in (0..8 * intact.len()).filter(|bit| intact[bit / 8] != 0) {
        let mut bytes = intact.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        let file = fs::File::options().write(true).open(path).unwrap();
        std::io::Write::write_all(&mut &file, &bytes).unwrap();
        check();
    }
    fs::write(path, intact).unwrap();
}

#[test]
pub(crate) fn snapshot_from_another_cluster_is_rejected_on_receipt_scrub_and_load() {
    const NAME: &str = "snapshot-00000000000000000050";
    let (file, bytes) = file_of(b"foreign");
    let disk = FaultyDisk::new(1).owned_by(OF_OTHER_CLUSTER);
    let mut files = Files::new(Arc::new(disk.clone()));
    files.work(SnapshotTask::Receive { file, offset: 0, bytes: bytes.clone() });
    let Some(Done::ReceiveFailed { error, .. }) = files.work(SnapshotTask::Verify(file)) else {
        panic!("it was installed")
    };
    assert!(error.contains("belongs to cluster 0000"), "{error}");

    disk.put(NAME, &bytes);
    assert!(verify_checksums(&disk, NAME, &mut drop).unwrap_err().to_string().contains(NAME));
    let follower = Follower::start(Follower::new().journal, disk.clone());
    assert_eq!(follower.node.first_unapplied(), Slot::FIRST);
    assert_eq!(disk.list().unwrap(), [format!("foreign-{NAME}")]);
}

#[test]
pub(crate) fn foreign_segment_from_the_previous_release_is_rejected() {
    let mut follower = Follower::new();
    follower.disks.all = vec![PeerDisk { node: NodeId(3), ..PeerDisk::default() }];
    follower.learn(1..9);
    let start_as = |owner| {
        Follower::try_start(follower.journal.fork().owned_by(owner), FaultyDisk::new(1), Vec::new())
    };
    assert!(start_as(N2).is_ok());
    for owner in [OF_OTHER_CLUSTER, Owner { node: 3, ..N2 }] {
        assert!(start_as(owner).is_err_and(|error| error.is::<DataDirError>()), "{owner}");
    }
}

#[test]
#[ignore = "slow"]
pub(crate) fn no_flipped_bit_changes_the_first_members() {
    let site = Site::format();
    let (dir, owner) =
        (&site.configs[0].data_dir, identity::load(&site.configs[0]).unwrap().owner());
    let members = config::Members::load(dir.with_file_name("members.toml")).unwrap();
    first_members::write(dir, owner, &members).unwrap();
    flip_each_bit(&dir.join("members.toml"), || {
        assert!(first_members::read(dir, owner).ok().is_none_or(|read| read == members));
    });
    assert_eq!(first_members::read(dir, owner).unwrap(), members);
    assert!(first_members::read(dir, Owner { node: 2, ..owner }).is_err());
}

#[test]
pub(crate) fn no_flipped_bit_changes_the_skipped_requests() {
    let (dir, cluster) = (tempfile::tempdir().unwrap(), ClusterUuid([1; 16]));
    let position = "4711.2.1.30.0".parse().unwrap();
    skipped::add(dir.path(), cluster, position).unwrap();
    flip_each_bit(&dir.path().join("skipped"), || {
        assert!(skipped::read(dir.path(), cluster).ok().is_none_or(|it| it.ends_with(&[position])));
    });
    assert!(skipped::read(dir.path(), ClusterUuid([2; 16])).is_err());
}

/// A flipped bit in the `starts` file must not make the node forget its last start, or its peers
/// would fence it.
#[test]
pub(crate) fn no_flipped_bit_undoes_a_start() {
    let site = Site::format();
    let (dir, owner) =
        (&site.configs[0].data_dir, identity::load(&site.configs[0]).unwrap().owner());
    let last = identity::next_process(dir, owner).unwrap();
    identity::persist_start_count(dir, owner, &last).unwrap();
    flip_each_bit(&dir.join("starts"), || {
        assert_eq!(identity::next_process(dir, owner).unwrap().previous[0], last.nonce);
    });
    assert!(identity::next_process(dir, Owner { node: 2, ..owner }).is_err());
}

#[test]
pub(crate) fn fenced_directory_never_starts_but_can_be_recovered() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("outvoted");
    lockout::fence(dir.path(), "n1", "n2 has newer state");
    let assert_refuses_to_start = || assert!(lockout::ensure_may_start(dir.path(), "n1").is_err());
    flip_each_bit(&path, assert_refuses_to_start);
    // On a full disk, the file may be created but left empty.
    for content in [fs::read(&path).unwrap(), Vec::new()] {
        fs::write(&path, content).unwrap();
        assert_refuses_to_start();
        lockout::ensure_not_removed_or_diverged(dir.path(), "n1")
            .expect("`recover` is allowed to read the directory");
    }
}
