//! The `INVENTORY.created` marker file, which records that an inventory's cluster has data worth
//! restoring. It is written by `restore`, and by `up` if the inventory has `[backup]`. If all hosts
//! are replaced, this file is the only evidence that the cluster existed, so `up` prompts before
//! creating an empty cluster when it finds the file.

use std::fs;
use std::path::PathBuf;

use hosts::Inventory;

use crate::files;
use crate::job::Context;

/// True if `INVENTORY.created` exists and names this cluster.
pub fn is_recorded(context: &Context, inventory: &Inventory) -> bool {
    let found = marker_path(context).and_then(|path| config::text::read(&path).ok());
    found.is_some_and(|text| text.lines().next() == Some(&inventory.cluster.name))
}

/// Writes `INVENTORY.created`. Errors are ignored, because the directory may be read-only.
pub fn record(context: &Context, inventory: &Inventory) {
    if context.global.dry_run || is_recorded(context, inventory) {
        return;
    }
    let text = format!(
        "{}\n# This cluster was created. If its hosts are blank, `paxosctl up` asks before it creates \
         an empty one.\n# Keep this file with the inventory. `paxosctl destroy` removes it.\n",
        inventory.cluster.name
    );
    if let Some(path) = marker_path(context) {
        let _ = files::write_atomically(&path, text);
    }
}

/// Removes `INVENTORY.created`, ignoring errors.
pub fn forget(context: &Context) {
    if !context.global.dry_run
        && let Some(path) = marker_path(context)
    {
        let _ = fs::remove_file(path);
    }
}

/// Returns the path of `INVENTORY.created`, or `None` if the inventory is not a regular file, for
/// example stdin.
fn marker_path(context: &Context) -> Option<PathBuf> {
    let inventory = context.global.inventory.canonicalize().ok().filter(|it| it.is_file())?;
    let mut path = inventory.into_os_string();
    path.push(".created");
    Some(path.into())
}
