//! Checks the files that an inventory refers to, without contacting a host.

use api::custom_files::Manifest;
use hosts::Inventory;

use crate::artifacts::{backup_job, certificates, custom_files, passwords, release, render};
use crate::discovery::alerts;
use crate::error::{Error, Result};

/// Fails if `up` would reject one of these files. Files with secrets may be missing, as they may be
/// for `up`, so a pipeline that only validates needs none.
pub fn check(inventory: &Inventory) -> Result<()> {
    let mut results = vec![
        release::ensure_pinned(inventory),
        render::node_toml(inventory, &inventory.hosts[0], &"0".repeat(32)).map(drop),
        passwords::read(inventory).map(drop),
        alerts::wanted_secrets(&inventory.monitoring.alerts).map(drop),
    ];
    results.extend(inventory.backup.iter().map(|it| backup_job::environment(it).map(drop)));
    if let Some(tls) = &inventory.tls {
        results.extend(inventory.hosts.iter().map(|it| certificates::ensure_valid_names(tls, it)));
    }
    if inventory.cluster.binary.file().is_some() {
        results.push(release::find(&inventory.cluster.binary).map(drop));
    }
    for monitor in inventory.services.iter().filter_map(hosts::Host::monitor) {
        results.push(custom_files::read(monitor, &Manifest::default()).map(drop));
    }
    Error::merge(results.into_iter().filter_map(Result::err).collect())
}
