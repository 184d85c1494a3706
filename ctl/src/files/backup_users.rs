//! Reads and replaces the users in a backup file, with a node binary on this machine.

use std::fs::File;
use std::path::Path;
use std::process::Stdio;

use api::users::{StoredUsers, UsersOnDisk};
use tokio::io::AsyncWriteExt;

use super::backup_file::{node_command, stdout_of};
use crate::error::{Result, internal};

pub async fn read(binary: &Path, backup: &Path) -> Result<UsersOnDisk> {
    let description = format!("read the users in {}", backup.display());
    let output = node_command(binary, "users", backup)?.output().await;
    let stdout = stdout_of(output.map_err(internal(&description))?, &description)?;
    serde_json::from_slice(&stdout).map_err(internal(&description))
}

/// Writes a copy of `backup` to `out`, with `users` instead of the backup's own.
pub async fn replace(binary: &Path, backup: &Path, users: &StoredUsers, out: File) -> Result<()> {
    let description = format!("write a copy of {} with other users", backup.display());
    let mut command = node_command(binary, "replace-users", backup)?;
    command.stdin(Stdio::piped()).stdout(out).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(internal(&description))?;
    let json = serde_json::to_vec(users).map_err(internal(&description))?;
    // Ignore errors: if the process has exited, its stderr says why.
    let _ = child.stdin.take().expect("stdin was piped").write_all(&json).await;
    let output = child.wait_with_output().await.map_err(internal(&description))?;
    stdout_of(output, &description).map(drop)
}
