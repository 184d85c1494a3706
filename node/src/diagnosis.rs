//! Determines why a node cannot start, for `paxos-node diagnose`.
//!
//! A node can write only to its data directory, which may itself be the problem, so [`diagnose`]
//! repeats the cheap startup checks on demand. Errors that only a real startup can find, such as a
//! corrupt journal or a port in use, are read from the file that [`record`] writes.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use anyhow::{Context, Result, bail};
use api::start_error::{Reason, StartError};
use config::NodeConfig;
use rustix::fs::{Access, access, statvfs};

use crate::consensus::UnsupportedStoreVersion;
use crate::consensus::replay_check::ReplayMismatch;
use crate::disk::identity::{self, Unformatted};
use crate::disk::lockout::{self, LockoutError};
use crate::disk::longest_lease::LONGEST_LEASE;
use crate::disk::{DataDirError, JOURNAL_DIR, SNAPSHOT_DIR, last_error, skipped};
use crate::snapshot::SnapshotError;
use crate::startup;

/// Prefixes of the files that a starting node opens in the journal and snapshot directories.
const OPENED_PREFIXES: [&str; 5] = ["filling", "lock", "segment-", "snapshot-", "spare"];

/// Returns the error that would prevent the next startup or, if there is none, the node's last exit
/// error. Read-only, so it can run alongside the node.
pub fn diagnose(config: &NodeConfig, config_path: &Path) -> Option<StartError> {
    match check_data_dir(config, config_path) {
        Err(error) => Some(classify(&error)),
        Ok(()) => last_error::read(&config.data_dir),
    }
}

/// Saves this process's exit error, unless the checks in [`diagnose`] already detect a problem.
/// Such a problem is not saved, so that it disappears from the diagnosis as soon as it is fixed.
pub fn record(config: &NodeConfig, config_path: &Path, error: &anyhow::Error) {
    let is_second_process =
        error.chain().any(|it| matches!(it.downcast_ref(), Some(journal::Error::Locked { .. })));
    if is_second_process || check_data_dir(config, config_path).is_err() {
        return;
    }
    let mut error = classify(error);
    // The files are accessible, so the permission error concerns something else, such as a
    // privileged port.
    if error.reason == Reason::Permissions {
        error.reason = Reason::Other;
    }
    last_error::write(&config.data_dir, error);
}

/// Runs the startup checks that read only small files.
fn check_data_dir(config: &NodeConfig, config_path: &Path) -> Result<()> {
    let dir = &config.data_dir;
    let identity = match identity::load(config) {
        Err(error) if error.is::<Unformatted>() && dir.join(JOURNAL_DIR).exists() => {
            let path = dir.join(identity::IDENTITY);
            bail!(StartError::new(Reason::Corrupt, format!("{} is missing", path.display())));
        }
        loaded => loaded?,
    };
    check_permissions(config)?;
    lockout::ensure_may_start(dir, &config.name)?;
    let journal = dir.join(JOURNAL_DIR);
    if journal.is_symlink() && !journal.exists() {
        let message =
            format!("the target of the symbolic link {} does not exist", journal.display());
        bail!(StartError::new(Reason::Other, message));
    }
    startup::check_journal_exists(config, identity.owner())?;
    startup::initial_members(config, config_path, identity.owner())?;
    skipped::read(dir, identity.cluster)?;
    // Startup needs no free blocks, but it needs an inode for the admin socket. A file system that
    // allocates inodes on demand reports a total of zero.
    if statvfs(dir).is_ok_and(|found| found.f_files > 0 && found.f_favail == 0) {
        let message = format!("the file system of {} has no free inodes", dir.display());
        bail!(StartError::new(Reason::DiskFull, message));
    }
    Ok(())
}

/// Checks that this account can access the files and directories that the node opens at every
/// startup.
fn check_permissions(config: &NodeConfig) -> Result<()> {
    let dir = &config.data_dir;
    let (read_write, enter) = (Access::READ_OK | Access::WRITE_OK, Access::EXEC_OK);
    check_access(dir, read_write | enter)?;
    check_access(&dir.join(identity::STARTS), read_write)?;
    check_access(&LONGEST_LEASE.path(dir), Access::READ_OK)?;
    let log_dir = config.log_dir();
    check_access(&log_dir, read_write | enter)?;
    if let Some(log_file) = crate::status::logging::newest_file(&log_dir) {
        check_access(&log_file, Access::WRITE_OK)?;
    }
    for subdirectory in [JOURNAL_DIR, SNAPSHOT_DIR].map(|name| dir.join(name)) {
        check_access(&subdirectory, read_write | enter)?;
        for entry in fs::read_dir(&subdirectory).into_iter().flatten().flatten() {
            // Skip files that the node never opens, such as an operator's `README` or
            // `segment-1.bak`.
            let (path, name) = (entry.path(), entry.file_name());
            let is_opened = |prefix: &&str| name.as_encoded_bytes().starts_with(prefix.as_bytes());
            if OPENED_PREFIXES.iter().any(is_opened) && path.extension().is_none() {
                check_access(&path, read_write)?;
            }
        }
    }
    Ok(())
}

/// Fails if `path` exists and this account is denied the `needed` access.
fn check_access(path: &Path, needed: Access) -> Result<()> {
    match access(path, needed).map_err(io::Error::from) {
        Err(error) if classify_io_error(&error).is_some() => {
            Err(error).with_context(|| format!("cannot use {}", path.display()))
        }
        _ => Ok(()),
    }
}

/// Converts an error into a [`StartError`] with a machine-readable reason. The message omits the
/// advice in a [`DataDirError`], because the right repair depends on the state of the other nodes.
pub fn classify(error: &anyhow::Error) -> StartError {
    let mut message = format!("{error:#}");
    if let Some(data_dir_error) = error.downcast_ref::<DataDirError>() {
        message = message.replace(&data_dir_error.to_string(), &data_dir_error.cause);
    }
    StartError { reason: reason_of(error), message }
}

fn reason_of(error: &anyhow::Error) -> Reason {
    // OS errors take precedence: a failure to open a file says nothing about its contents.
    let mut io_errors = error.chain().filter_map(|cause| cause.downcast_ref());
    if let Some(reason) = io_errors.find_map(classify_io_error) {
        return reason;
    }
    if let Some(data_dir_error) = error.downcast_ref::<DataDirError>() {
        return data_dir_error.reason;
    }
    error.chain().find_map(reason_of_cause).unwrap_or(Reason::Other)
}

fn classify_io_error(error: &io::Error) -> Option<Reason> {
    match error.kind() {
        ErrorKind::PermissionDenied => Some(Reason::Permissions),
        ErrorKind::ReadOnlyFilesystem => Some(Reason::ReadOnly),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Some(Reason::DiskFull),
        ErrorKind::AddrInUse => Some(Reason::PortInUse),
        ErrorKind::AddrNotAvailable => Some(Reason::AddressUnavailable),
        _ => None,
    }
}

fn reason_of_cause(cause: &(dyn std::error::Error + 'static)) -> Option<Reason> {
    if let Some(error) = cause.downcast_ref::<journal::Error>() {
        return match error {
            journal::Error::Version { .. } | journal::Error::Rejected { .. } => {
                Some(Reason::UnsupportedFormat)
            }
            journal::Error::Full { .. } => Some(Reason::DiskFull),
            _ => error.is_corruption().then_some(Reason::Corrupt),
        };
    }
    if let Some(error) = cause.downcast_ref::<LockoutError>() {
        return Some(match error {
            LockoutError::Removed { .. } => Reason::Removed,
            LockoutError::Diverged { .. } | LockoutError::Disputed { .. } => Reason::Diverged,
        });
    }
    if cause.is::<UnsupportedStoreVersion>()
        || matches!(cause.downcast_ref(), Some(SnapshotError::OtherVersion { .. }))
    {
        Some(Reason::UnsupportedFormat)
    } else if cause.is::<ReplayMismatch>() {
        Some(Reason::ReplayMismatch)
    } else if cause.is::<Unformatted>() {
        Some(Reason::Unformatted)
    } else if cause.is::<config::Problems>() {
        Some(Reason::Settings)
    } else {
        cause.downcast_ref::<StartError>().map(|error| error.reason)
    }
}
