//! A host's operator lock, which stops two `paxosctl` commands from changing the host at once. It
//! is an `flock` held by the `serve` process.
//!
//! The kernel releases the lock when the process exits. The process exits when `paxosctl` closes
//! the connection or goes silent, but only after finishing the current request, so requests from
//! two commands never overlap. The file's contents only record who holds the lock.

use std::fs::{File, OpenOptions, TryLockError};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::time::Duration;

use crate::failure::{Context, Result};
use crate::files::{Dir, is_missing};
use crate::layout::LOCK;
use crate::protocol::{Failure, Holder, LockStatus};

/// Acquiring the lock is retried, because even a read-only check of the lock's holder takes it
/// briefly.
const ATTEMPTS: usize = 10;
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(crate) struct Lock {
    file: File,
    holder: Holder,
}

/// Opens the lock file. Other accounts must not be able to read it, because they could then hold
/// the lock forever.
pub(crate) fn open(deploy: &Dir, should_create: bool) -> std::io::Result<File> {
    deploy.open_with(
        LOCK,
        OpenOptions::new().read(true).write(true).create(should_create).mode(0o600),
    )
}

impl Lock {
    /// Acquires the operator lock for `holder`. If another `paxosctl` command holds it, the error
    /// identifies that command.
    pub(crate) fn take(deploy: &Dir, holder: Holder) -> Result<Lock> {
        let should_create = true;
        let file = open(deploy, should_create).cannot(deploy.describe_action("write", LOCK))?;
        for _ in 0..ATTEMPTS {
            match file.try_lock() {
                Ok(()) => {
                    let lock = Lock { file, holder };
                    let is_releasing = false;
                    lock.write_holder(is_releasing);
                    return Ok(lock);
                }
                Err(TryLockError::WouldBlock) => std::thread::sleep(RETRY_INTERVAL),
                Err(TryLockError::Error(error)) => {
                    return Err(error).cannot(deploy.describe_action("lock", LOCK));
                }
            }
        }
        Err(Failure::Locked(read_holder(deploy)))
    }

    /// Records who holds the lock. The lock still works if this write fails, for example on a full
    /// disk.
    pub(crate) fn write_holder(&self, is_releasing: bool) {
        let held = LockStatus { holder: self.holder.clone(), is_ending: is_releasing };
        let line = serde_json::to_string(&held).expect("all keys are strings") + "\n";
        let _ = self.file.write_all_at(line.as_bytes(), 0);
        let _ = self.file.set_len(line.len() as u64);
    }

    /// Returns whether this lock is still in effect, which it is unless another operator has
    /// forcibly released it or removed its directory.
    pub(crate) fn is_valid(&self, deploy: &Dir) -> bool {
        let id = |file: std::fs::Metadata| (file.dev(), file.ino());
        let own_id = self.file.metadata().map(id).ok();
        own_id.is_some() && own_id == deploy.join(LOCK).symlink_metadata().map(id).ok()
    }
}

/// Returns who holds the lock, or `None` if it is free.
pub(crate) fn current_holder(deploy: &Dir) -> Result<Option<LockStatus>> {
    let file = match deploy.open(LOCK) {
        Err(error) if is_missing(&error) => return Ok(None),
        file => file.cannot(deploy.describe_action("read", LOCK))?,
    };
    Ok(matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)).then(|| read_holder(deploy)))
}

fn read_holder(deploy: &Dir) -> LockStatus {
    let text = deploy.read(LOCK).ok().flatten().unwrap_or_default();
    serde_json::from_str(text.lines().next().unwrap_or_default()).unwrap_or_default()
}
