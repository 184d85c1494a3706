//! The file with the number of leader changes, so that the metric continues after a restart. Only
//! monitoring needs it, so it is not synced. Without a valid file, a node learns the number from
//! its peers.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::sync::mpsc::{self, Sender};

use crate::os::held_dir::HeldDir;
use crate::os::threads;
use crate::wire::LeaderChanges;

const NAME: &str = "leader_changes";

/// Returns the stored number, or 0 if the file is missing, damaged or of another cluster.
pub fn read(data_dir: &Path, cluster_uuid: &str) -> LeaderChanges {
    let bytes = fs::read(data_dir.join(NAME)).unwrap_or_default();
    let (changes, _checksum): (LeaderChanges, u32) = borsh::from_slice(&bytes).unwrap_or_default();
    if bytes == encode(changes, cluster_uuid) { changes } else { LeaderChanges::default() }
}

/// Starts a thread that writes each number that it gets. So an election never waits for this file.
pub fn start_writer(data_dir: &Path, cluster_uuid: String) -> io::Result<Sender<LeaderChanges>> {
    let (sender, received) = mpsc::channel();
    let held = HeldDir::open(data_dir)?;
    threads::start_behind("leader-changes", move || {
        for changes in received {
            let data_dir = held.path();
            if let Err(error) = write(&data_dir, &cluster_uuid, changes) {
                tracing::warn!(
                    "cannot write {}, so only the peers remember this leader: {error}",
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

/// The checksum covers the cluster too. A wrong number would spread to all peers, and stay.
fn encode(changes: LeaderChanges, cluster_uuid: &str) -> Vec<u8> {
    let checked = borsh::to_vec(&(changes, cluster_uuid)).expect("a vector grows");
    borsh::to_vec(&(changes, crc32fast::hash(&checked))).expect("a vector grows")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_file_and_file_of_another_cluster_are_ignored() {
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
