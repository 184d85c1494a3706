//! The file that stores the leader change count, so that the metric survives a restart. Only
//! monitoring needs it, so it is not fsynced. Without a valid file, a node gets the number from its
//! peers.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::sync::mpsc::{self, Sender};

use crate::os::held_dir::HeldDir;
use crate::os::threads;
use crate::wire::LeaderChanges;

const NAME: &str = "leader_changes";

/// Returns the stored leader change count, or 0 if the file is missing, corrupt or from another
/// cluster.
pub fn read(data_dir: &Path, cluster_uuid: &str) -> LeaderChanges {
    let bytes = fs::read(data_dir.join(NAME)).unwrap_or_default();
    let (changes, _checksum): (LeaderChanges, u32) = borsh::from_slice(&bytes).unwrap_or_default();
    if bytes == encode(changes, cluster_uuid) { changes } else { LeaderChanges::default() }
}

/// Starts a thread that writes each leader change count it receives, so that an election never
/// waits for this file.
pub fn start_writer(data_dir: &Path, cluster_uuid: String) -> io::Result<Sender<LeaderChanges>> {
    let (sender, received) = mpsc::channel();
    let dir_handle = HeldDir::open(data_dir)?;
    threads::start_low_priority("leader-changes", move || {
        for changes in received {
            let data_dir = dir_handle.path();
            if let Err(error) = write(&data_dir, &cluster_uuid, changes) {
                tracing::warn!(
                    "cannot write {}, so only the peers will remember this leader change: {error}",
                    data_dir.join(NAME).display()
                );
            }
        }
    })?;
    Ok(sender)
}

/// Overwrites the file in place, which also works on a full disk. Its length never changes.
fn write(data_dir: &Path, cluster_uuid: &str, changes: LeaderChanges) -> io::Result<()> {
    let bytes = encode(changes, cluster_uuid);
    let mut file =
        File::options().write(true).create(true).truncate(false).open(data_dir.join(NAME))?;
    file.write_all(&bytes)?;
    file.set_len(bytes.len() as u64)
}

/// Encodes the leader change count with a checksum. The checksum also covers the cluster id,
/// because a count from another cluster would spread to all peers permanently.
fn encode(changes: LeaderChanges, cluster_uuid: &str) -> Vec<u8> {
    let checksum_input =
        borsh::to_vec(&(changes, cluster_uuid)).expect("writing to a Vec cannot fail");
    borsh::to_vec(&(changes, crc32fast::hash(&checksum_input)))
        .expect("writing to a Vec cannot fail")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrupt_or_foreign_file_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let changes = LeaderChanges { count: 7, ..LeaderChanges::default() };
        assert_eq!(read(dir.path(), "ours").count, 0);
        write(dir.path(), "ours", changes).unwrap();
        assert_eq!(read(dir.path(), "ours"), changes);
        assert_eq!(read(dir.path(), "restored").count, 0);
        let mut bytes = encode(changes, "ours");
        bytes[20] ^= 1;
        fs::write(dir.path().join(NAME), bytes).unwrap();
        assert_eq!(read(dir.path(), "ours").count, 0);
    }
}
