//! Names, writes and verifies backup files on this machine.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub use api::backup::series;
use api::backup::{BackupFacts, CheckedBackup};
use api::format::size;
use deploy::artifacts::release::Release;
use deploy::local_file::{self, NamedTempFile};
use monitoring::date::rfc3339;
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{Resource, Rlimit, setrlimit};
use tokio::fs::File;
use tokio::process::Command;

use super::backup_input::{self, Input};
use crate::error::{Error, Kind, Result};
use crate::error::{file_error, internal};

const EXTENSION: &str = ".paxos";
/// The length of a [`timestamp`], in characters.
const STAMP_LEN: usize = "20261221T140211.042Z".len();
/// Memory limit for verifying a backup. Verification does not keep the keys in memory, so only a
/// maliciously crafted file needs more.
const CHECK_BYTES_MAX: u64 = 1536 << 20;

/// Returns the current time as a timestamp for file names, which then sort chronologically.
pub fn timestamp() -> String {
    let now = SystemTime::now();
    let millis = now.duration_since(UNIX_EPOCH).unwrap_or_default().subsec_millis();
    format!("{}.{millis:03}Z", rfc3339(now).replace(['-', ':', 'Z'], ""))
}

/// Returns a file name for a new backup: the cluster's [`series`] prefix followed by the current
/// time.
pub fn name(series: &str) -> String {
    format!("{series}-{}{EXTENSION}", timestamp())
}

/// Returns the path of the marker file next to a backup written by `recover`. The marker exists from
/// the user's confirmation until the new cluster is running, and holds the name under which the
/// hosts receive the backup.
pub fn unfinished_marker(backup: &Path) -> PathBuf {
    let mut path = backup.as_os_str().to_owned();
    path.push(".unfinished");
    path.into()
}

/// Returns the backups of a [`series`] in a directory, oldest first. Only file names in the format
/// of [`name`] match.
pub fn list(directory: &Path, series: &str) -> Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(directory).map_err(file_error("list", directory))?;
    let mut found = Vec::new();
    for entry in entries.flatten() {
        let is_file = entry.file_type().is_ok_and(|it| it.is_file());
        if is_file && entry.file_name().to_str().is_some_and(|name| is_in_series(name, series)) {
            found.push(entry.path());
        }
    }
    found.sort();
    Ok(found)
}

/// True if `file_name` has the form `SERIES-STAMP.paxos`.
fn is_in_series(file_name: &str, series: &str) -> bool {
    let Some(rest) = file_name.strip_prefix(&format!("{series}-")) else { return false };
    let Some(stamp) = rest.strip_suffix(EXTENSION) else { return false };
    stamp.len() == STAMP_LEN && stamp.bytes().all(|b| b.is_ascii_digit() || b"T.Z".contains(&b))
}

/// Deletes the oldest backups named with the `series` prefix from `new`'s directory, until `keep`
/// remain. Returns the number of files deleted.
pub fn prune(new: &Path, series: &str, keep: usize) -> Result<usize> {
    // Without the lock, two commands could delete each other's new backup. Errors are ignored,
    // because some network file systems cannot lock a directory.
    let directory = std::fs::File::open(local_file::parent_dir(new));
    let _ = directory.as_ref().map(std::fs::File::lock);
    let old = excess_backups(new, series, keep)?;
    for path in &old {
        std::fs::remove_file(path).map_err(file_error("delete", path))?;
    }
    Ok(old.len())
}

/// Returns the oldest backups that must be deleted so that only `keep` remain in the directory that
/// holds `new`. Never returns the new backup itself, even if its name sorts first, which can happen
/// if the local clock was set back.
fn excess_backups(new: &Path, series: &str, keep: usize) -> Result<Vec<PathBuf>> {
    let mut old = list(local_file::parent_dir(new), series)?;
    let surplus_count = old.len().saturating_sub(keep);
    old.retain(|path| path.file_name() != new.file_name());
    old.truncate(surplus_count);
    Ok(old)
}

/// Verifies that a finished backup matches `expected`, and renames it to `path`. Returns false if
/// verification was skipped because `releases` has no binary for this machine's architecture.
pub async fn finish(
    partial: NamedTempFile,
    file: File,
    path: &Path,
    expected: &BackupFacts,
    releases: &BTreeMap<String, Release>,
) -> Result<bool> {
    file.sync_all().await.map_err(file_error("write", path))?;
    drop(file);
    let found = check(releases, partial.path(), path).await?;
    // Compare only these fields, because the host may run another release, whose other
    // `BackupFacts` fields can differ for the same file.
    let fingerprint = |it: &BackupFacts| (it.cluster_uuid.clone(), it.below, it.state_hash.clone());
    if found.as_ref().is_some_and(|found| fingerprint(&found.facts) != fingerprint(expected)) {
        let description = format!("the backup {} is corrupt", path.display());
        return Err(Error::new(Kind::Internal, description)
            .because("its state hash differs from that of the snapshot on the host")
            .hint("check this machine's disk, then run the command again"));
    }
    local_file::persist(partial, path).map_err(file_error("write", path))?;
    Ok(found.is_some())
}

/// Like [`check`], but also fails if the node binary is too old for the backup. Returns `None` if
/// there is no node binary for this machine to read the backup with.
pub async fn check_for_restore(
    releases: &BTreeMap<String, Release>,
    Input { name: path, path: readable, .. }: &Input,
) -> Result<Option<CheckedBackup>> {
    let Some(found) = check(releases, readable, path).await? else { return Ok(None) };
    let (needed, newest) = (found.facts.store_version, found.store_version_newest);
    if needed > newest {
        return Err(Error::usage(format!("cannot restore the backup {}", path.display()))
            .because(format!(
                "it needs store version {needed}, but the node binary only supports up to {newest}"
            ))
            .hint("use the release that the previous cluster ran, or a newer one"));
    }
    Ok(Some(found))
}

/// Verifies a backup and returns its metadata, such as the state hash. Returns `None` if `releases`
/// has no node binary for this machine's architecture. Errors refer to the file as `name`.
async fn check(
    releases: &BTreeMap<String, Release>,
    path: &Path,
    name: &Path,
) -> Result<Option<CheckedBackup>> {
    let Some(release) = releases.get(std::env::consts::ARCH) else { return Ok(None) };
    let description = format!("read the backup {}", name.display());
    let output = node_command(&release.path, "check", path)?.output().await;
    let output = output.map_err(file_error("run", &release.path))?;
    let stdout = stdout_of(output, &description).map_err(|error| {
        error.hint("if the file is incomplete, copy it again. Otherwise, use another backup")
    })?;
    serde_json::from_slice(&stdout).map(Some).map_err(internal(&description))
}

/// Returns the command `paxos-node backup VERB PATH`, with a memory limit and without core dumps.
/// The process inherits the open file, because a path such as `/dev/stdin` would mean something
/// else to it.
pub(super) fn node_command(binary: &Path, verb: &str, path: &Path) -> Result<Command> {
    let file = std::fs::File::open(path).map_err(file_error("read", path))?;
    let mut command = Command::new(binary);
    command.args(["backup", verb]).arg(backup_input::path_of(&file));
    let prepare = move || {
        let limit_of = |bytes| Rlimit { current: Some(bytes), maximum: Some(bytes) };
        // Ignore errors: if the existing limit is lower, it stays in effect.
        let _ = setrlimit(Resource::Data, limit_of(CHECK_BYTES_MAX));
        fcntl_setfd(&file, FdFlags::empty())?;
        Ok(setrlimit(Resource::Core, limit_of(0))?)
    };
    // SAFETY: `prepare` only makes system calls.
    unsafe { command.pre_exec(prepare) };
    command.stdin(Stdio::null()).kill_on_drop(true);
    Ok(command)
}

/// Returns the output of a [`node_command`], or the cause of its failure.
pub(super) fn stdout_of(output: Output, description: &str) -> Result<Vec<u8>> {
    if output.status.success() {
        return Ok(output.stdout);
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    // The process knows the file only by its descriptor, which means nothing to the user.
    let words = stderr.trim().trim_start_matches("error: ").split(' ');
    let cause = Vec::from_iter(words.filter(|word| !word.starts_with(backup_input::DESCRIPTORS)));
    let error = Error::usage(format!("cannot {description}")).because(cause.join(" "));
    Err(match output.status.code() {
        Some(_) => error,
        None => error.because(format!("paxos-node ended with {}", output.status)),
    })
}

pub fn describe(facts: &BackupFacts) -> String {
    let size = size(facts.bytes);
    match last_write(facts) {
        None => "no data".to_owned(),
        Some(time) => format!("{} keys, {size}, last write at {time}", facts.keys),
    }
}

/// Returns the time of the last write in the backup, or `None` if it has no data.
pub fn last_write(facts: &BackupFacts) -> Option<String> {
    let time = UNIX_EPOCH + Duration::from_millis(facts.time_ms);
    (facts.time_ms > 0).then(|| rfc3339(time))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_backups_of_this_cluster_are_listed() {
        let directory = tempfile::tempdir().unwrap();
        let names = [
            "demo-20260102T030405.000Z.paxos",
            "demo-20260101T030405.000Z.paxos",
            "demo-eu-20260101T030405.000Z.paxos",
            "demo-20260101T030405.000Z.paxos.a1B2c3.paxosctl-part",
            "demo-before-upgrade.paxos",
        ];
        for name in names {
            std::fs::write(directory.path().join(name), "").unwrap();
        }
        let listed = list(directory.path(), "demo").unwrap();
        assert_eq!(listed, [directory.path().join(names[1]), directory.path().join(names[0])]);
        std::fs::write(directory.path().join(name("new")), "").unwrap();
        assert_eq!(list(directory.path(), "new").unwrap().len(), 1);
    }

    #[tokio::test]
    async fn backup_check_has_a_memory_limit() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("paxos-node");
        std::fs::write(&path, "#!/bin/sh\nulimit -d >&2; exit 1\n").unwrap();
        std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o755))
            .unwrap();
        let release = Release {
            path,
            digest: String::new(),
            bytes: 0,
            store_versions: None,
            version: None,
            local_only: None,
        };
        let releases = BTreeMap::from([(std::env::consts::ARCH.to_owned(), release)]);
        let backup = Path::new("/dev/null");
        let error = check(&releases, backup, backup).await.unwrap_err();
        assert_eq!(error.causes[0].to_string(), (CHECK_BYTES_MAX >> 10).to_string());
    }

    #[test]
    fn new_backup_with_the_oldest_name_is_kept() {
        let directory = tempfile::tempdir().unwrap();
        let paths = ["01", "02", "03"]
            .map(|day| directory.path().join(format!("demo-202601{day}T030405.000Z.paxos")));
        for path in &paths {
            std::fs::write(path, "").unwrap();
        }
        let [first, second, third] = &paths;
        let surplus = |new, keep| excess_backups(new, "demo", keep).unwrap();
        assert_eq!(surplus(first, 2), std::slice::from_ref(second));
        assert_eq!(surplus(first, 1), [second.clone(), third.clone()]);
        assert_eq!(surplus(third, 2), std::slice::from_ref(first));
        assert!(surplus(first, 3).is_empty());
    }
}
