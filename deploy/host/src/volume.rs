//! Records which volume holds the data directory, in order to detect when that volume is not
//! mounted. In that case the directory looks empty, or exposes a stale copy that was left
//! underneath the mount point.
//!
//! `/etc/fstab` is not enough, because it does not list ZFS datasets, mount units or manual mounts.
//! The record stores the mount point, because device numbers can change across reboots.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::failure::Result;
use crate::files::{read_system_file, real_path};
use crate::protocol::Volume;
use crate::site::Site;
use crate::state::{DataVolume, State};
use crate::{layout, storage};

/// Compares the data directory's current volume with the recorded one.
pub(crate) fn compare(site: &Site, state: &State) -> Volume {
    let Some(record) = record_for(&site.data.path, state) else { return Volume::Unrecorded };
    let Some(current) = mount_point_of(&site.data.path) else { return Volume::Unrecorded };
    let recorded = record.mount_point.display().to_string();
    // If the `starts` file (which changes at every node start) is unchanged since the operator
    // stopped the node, the data is not stale: it was deliberately moved after the stop.
    let is_moved = || record.starts_digest.is_some() && record.starts_digest == starts_digest(site);
    if !is_mounted(record) && !is_moved() {
        Volume::NotMounted { mount_point: recorded }
    } else if current == recorded {
        Volume::Same
    } else {
        Volume::Other { recorded, present: current }
    }
}

/// Returns whether the volume recorded for `data_dir` is unmounted.
pub(crate) fn is_missing(data_dir: &Path, state: &State) -> bool {
    record_for(data_dir, state).is_some_and(|record| !is_mounted(record))
}

/// Records which volume the data directory is on, provided that it contains a node's data.
pub(crate) fn record(site: &Site) -> Result<()> {
    let is_service = site.deploy.has(layout::COMPANION);
    if is_service || !site.as_node(|| Ok(site.data.has(layout::IDENTITY)))? {
        return Ok(());
    }
    let data_volume = mount_point_of(&site.data.path).map(|mount_point| DataVolume {
        data_dir: site.data.path.clone(),
        has_own_device: has_own_device(Path::new(&mount_point)),
        mount_point: mount_point.into(),
        starts_digest: None,
    });
    State::change(&site.deploy, |state| state.data_volume = data_volume)
}

/// Records the digest of a stopped node's `starts` file, which changes at every start. If the
/// operator later moves the data to another volume, a matching digest shows that the copy is up to
/// date.
pub(crate) fn record_stop(site: &Site) -> Result<()> {
    let state = State::read(&site.deploy)?;
    if record_for(&site.data.path, &state).is_none_or(|record| !is_mounted(record)) {
        return Ok(());
    }
    State::change(&site.deploy, |state| {
        if let Some(record) = &mut state.data_volume {
            record.starts_digest = starts_digest(site);
        }
    })
}

fn record_for<'a>(data_dir: &Path, state: &'a State) -> Option<&'a DataVolume> {
    state.data_volume.as_ref().filter(|record| record.data_dir == data_dir)
}

fn mount_point_of(path: &Path) -> Option<String> {
    let table = read_system_file("/proc/self/mounts");
    Some(
        storage::containing_mount(&real_path(path), &storage::parse_mounts(&table))?
            .target
            .display()
            .to_string(),
    )
}

fn is_mounted(record: &DataVolume) -> bool {
    let table = read_system_file("/proc/self/mounts");
    // Inside systemd's sandbox, the data directory is always a mount point, even if its volume is
    // missing. Also compare devices: without its volume, the directory is on the same device as its
    // parent.
    storage::parse_mounts(&table).iter().any(|mount| mount.target == record.mount_point)
        && (!record.has_own_device || has_own_device(&record.mount_point))
}

fn has_own_device(mount_point: &Path) -> bool {
    let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
    mount_point.parent().is_some_and(|parent| device(parent) != device(mount_point))
}

fn starts_digest(site: &Site) -> Option<String> {
    site.as_node(|| Ok(site.data.digest(layout::STARTS))).ok()?
}
