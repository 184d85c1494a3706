//! The `paxos-node crashes` and `paxos-node skip` commands, for dealing with a request that crashes
//! every node.

use anyhow::{Context, Result, bail};
use api::crash::{CrashReport, Position};
use config::NodeConfig;
use journal::RealDisk;

use crate::disk::{JOURNAL_DIR, SNAPSHOT_DIR, identity, skipped};
use crate::os::crash;
use crate::snapshot;

pub fn report(config: &NodeConfig) -> Result<CrashReport> {
    let cluster = identity::load(config)?.cluster;
    let mut report = crash::report(&config.data_dir, skipped::read(&config.data_dir, cluster)?);
    // A snapshot proves that its slots were applied, even if a power failure lost the latest update
    // to the `applying` file.
    let dir = config.data_dir.join(SNAPSHOT_DIR);
    if dir.exists() {
        let below = snapshot::newest_slot_on_disk(&RealDisk::open_to_read(&dir)?)
            .with_context(|| format!("cannot list {}", dir.display()))?;
        report.applied_slot = report.applied_slot.max(below.previous().0);
    }
    Ok(report)
}

/// Makes a stopped node skip a request from now on. Does nothing if the request is already skipped.
pub fn skip(config: &NodeConfig, position: Position) -> Result<()> {
    let _lock = RealDisk::open(config.data_dir.join(JOURNAL_DIR))
        .context("cannot lock the journal: stop the node first")?;
    let report = report(config)?;
    if report.skipped.contains(&position) {
        return Ok(());
    }
    if report.applied_slot >= position.slot {
        bail!(
            "this node has already applied slot {}, so clients may have seen its effects; nothing \
             was changed",
            position.slot
        );
    }
    skipped::add(&config.data_dir, identity::load(config)?.cluster, position)
}
