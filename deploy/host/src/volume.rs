//! Records which volume holds the data directory, to tell an unmounted volume from an empty one.
//!
//! `/etc/fstab` is not enough: ZFS, mount units and manual mounts are not listed there. The record
//! names the mount point, because device numbers can change at a reboot.

use std::path::Path;

use crate::failure::Result;
use crate::files::{real_path, system_text};
use crate::protocol::Volume;
use crate::site::Site;
use crate::state::{DataVolume, State};
use crate::{layout, storage};

/// Compares the present volume of the data directory with the recorded one.
pub(crate) fn compare(site: &Site, state: &State) -> Volume {
    let record = state.data_volume.as_ref().filter(|record| record.data_dir == site.data.path);
    let Some(record) = record else { return Volume::Unrecorded };
    judge(&record.mount_point, &real_path(&site.data.path), &system_text("/proc/self/mounts"))
}

/// `path` has no symbolic links, and `mount_table` is the text of `/proc/self/mounts`.
fn judge(recorded: &Path, path: &Path, mount_table: &str) -> Volume {
    let mounts = storage::mounts(mount_table);
    let Some(present) = storage::holder(path, &mounts) else { return Volume::Unrecorded };
    let text = |path: &Path| path.display().to_string();
    if present.place == recorded {
        Volume::Same
    } else if mounts.iter().any(|mount| mount.place == recorded) {
        Volume::Other { recorded: text(recorded), present: text(present.place) }
    } else {
        Volume::NotMounted { mount_point: text(recorded) }
    }
}

/// Records the present volume, if the data directory holds a node.
pub(crate) fn record(site: &Site) -> Result<()> {
    if !site.as_node(|| Ok(site.data.has(layout::IDENTITY)))? {
        return Ok(());
    }
    let mount_table = system_text("/proc/self/mounts");
    let mounts = storage::mounts(&mount_table);
    let data_volume = storage::holder(&real_path(&site.data.path), &mounts).map(|mount| {
        DataVolume { data_dir: site.data.path.clone(), mount_point: mount.place.to_owned() }
    });
    State::change(&site.deploy, |state| state.data_volume = data_volume)
}

/// Like [`record`], but keeps the record of a volume that is not mounted. The directory below its
/// mount point may hold a stale copy, and the record then explains why the node is fenced.
pub(crate) fn record_before_start(site: &Site, state: &State) {
    if !matches!(compare(site, state), Volume::NotMounted { .. }) {
        // A node must start on a full disk too.
        let _ = record(site);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unmounted_volume_is_told_from_a_replaced_and_a_covered_one() {
        let judged = |recorded: &str, mounts: &str| {
            let table = format!("/dev/a / ext4 rw 0 0\n{mounts}");
            judge(Path::new(recorded), Path::new("/data/paxos"), &table)
        };
        assert_eq!(judged("/", ""), Volume::Same);
        assert_eq!(judged("/data", "/dev/replaced /data xfs rw"), Volume::Same);
        assert_eq!(judged("/data", ""), Volume::NotMounted { mount_point: "/data".to_owned() });
        let covered = Volume::Other { recorded: "/".to_owned(), present: "/data".to_owned() };
        assert_eq!(judged("/", "tank/data /data zfs rw"), covered);
    }
}
