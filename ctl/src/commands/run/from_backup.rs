//! `paxosctl run --from`: starts the local nodes from a backup.

use std::path::Path;
use std::time::Duration;

use hosts::Binary;

use crate::error::Result;
use crate::error::file_error;
use crate::files::backup_file;
use crate::job::Context;
use crate::local::Spec;

/// Verifies the backup and prints a summary of it. Returns the timeout for the nodes to load it:
/// one second per MiB.
pub(super) async fn check(file: &Path, spec: &Spec, context: &Context) -> Result<Duration> {
    let bytes = file.metadata().map_err(file_error("read the backup", file))?.len();
    let releases = deploy::artifacts::release::find(&Binary::File(spec.binary.clone()))?;
    if let Some(found) = backup_file::check_for_restore(&releases, file).await? {
        context.ui.say(format!("the backup is intact: {}", backup_file::describe(&found.facts)));
    }
    context.ui.warn(format!(
        "every user on this machine can read the data without a password. A copy remains in {}",
        spec.dir.display()
    ));
    Ok(Duration::from_secs(bytes >> 20))
}
