//! Files that prevent a node from restarting. A node writes one when it is removed from the
//! cluster, is fenced, or diverges from the majority. Divergence may be caused by a bug in the
//! binary, so a different release is allowed to try again.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use api::start_error::Reason;
use paxos::Slot;

use super::DataDirError;
use super::small_file::SmallFile;
use crate::os::binary::RELEASE;

const TOMBSTONE: SmallFile = SmallFile { name: "tombstone", version: 2 };
const DIVERGED: SmallFile = SmallFile { name: "outvoted", version: 1 };
/// The file that marks a node as fenced reuses `DIVERGED`'s file name, with a higher version. After
/// a rollback, release 0.2 would ignore a file with a new name, but an unknown version of this file
/// makes it refuse to start.
const FENCED: SmallFile = SmallFile { version: 2, ..DIVERGED };

/// Why a node stops or refuses to start.
#[derive(Debug, thiserror::Error)]
pub enum LockoutError {
    #[error(
        "this node was removed from the cluster, according to {path}: {text}. It will not start \
         again, and its id is never reused. Delete its data directory. To reuse the host, format \
         it under a new id and add it with `paxosctl member add`"
    )]
    Removed { path: PathBuf, text: String },
    #[error(
        "the data of {name} differs from the data of the other members: {contradiction}. This node \
         is stopping, and will not start again with the same release. Keep {data_dir} until the \
         cause is known. If the other members continued from a stale disk, this node holds writes \
         that they have lost: use `paxosctl stop --all` and `paxosctl recover --from NODE` to keep \
         one side's data. If they run a different release, install theirs (`paxosctl rollback` or \
         `paxosctl up`). Otherwise this node's memory, disk or binary is faulty; rebuild the node \
         from its peers under a new id: paxosctl member replace {name} NEW"
    )]
    Diverged { name: String, data_dir: PathBuf, contradiction: String },
    #[error(
        "{name} is stopping because the members do not hold the same data: {contradiction}. No \
         majority is known to agree, so it is unknown which data is correct. Either a stale copy \
         of a disk was restored, or a node's memory, disk or binary is faulty. Nothing was changed \
         on disk. Start all members (paxosctl start): if a majority agrees, those members \
         continue. If {name} then stops again, keep {data_dir}, because it may hold writes that \
         the other members have lost, and rebuild {name} from the other members under a new id: \
         paxosctl member replace {name} NEW. If the other members do not form a quorum, choose \
         whose data to keep: `paxosctl stop --all`, then `paxosctl recover --from NODE`"
    )]
    Disputed { name: String, data_dir: PathBuf, contradiction: String },
}

/// Returns an error if a lockout file forbids this release from starting, or if such a file cannot
/// be read. Returns `Some` if the node diverged under a different release.
pub fn ensure_may_start(data_dir: &Path, name: &str) -> Result<Option<Diverged>> {
    ensure_not_removed(data_dir)?;
    if let Some(fenced) = rules::rule!(FenceSurvivesRestart, recorded_fence_error(data_dir, name)) {
        bail!(fenced);
    }
    match Diverged::read(data_dir)? {
        Some(diverged) if diverged.release == *RELEASE => Err(diverged.into_error(data_dir, name)),
        diverged => Ok(diverged),
    }
}

/// Returns an error if this node was removed, or diverged under any release. A fenced node passes
/// this check, because its data is merely stale.
pub fn ensure_not_removed_or_diverged(data_dir: &Path, name: &str) -> Result<()> {
    ensure_not_removed(data_dir)?;
    Diverged::read(data_dir)?.map_or(Ok(()), |diverged| Err(diverged.into_error(data_dir, name)))
}

pub(crate) fn ensure_not_removed(data_dir: &Path) -> Result<()> {
    match TOMBSTONE.read(data_dir)? {
        Some(text) => bail!(LockoutError::Removed { path: TOMBSTONE.path(data_dir), text }),
        None => Ok(()),
    }
}

/// Fences this node: records on disk that it must never vote from this data directory again.
/// Returns the error that the node exits with.
pub fn fence(data_dir: &Path, name: &str, reason: &str) -> DataDirError {
    // An empty file is enough to fence the node, so this works even if the disk has no space for
    // the reason.
    let write = || {
        let mut file = File::create(FENCED.path(data_dir))?;
        File::open(data_dir)?.sync_all()?;
        file.write_all(FENCED.text(reason).as_bytes())?;
        file.sync_all()
    };
    if let Err(error) = write() {
        tracing::error!(%error, "cannot record on disk that this node is fenced; do not restart it");
    }
    fence_error(data_dir, name, reason)
}

/// If [`fence`] was called for this data directory earlier, returns the same error again.
fn recorded_fence_error(data_dir: &Path, name: &str) -> Option<DataDirError> {
    fence_reason(data_dir).map(|reason| fence_error(data_dir, name, &reason))
}

fn fence_reason(data_dir: &Path) -> Option<String> {
    if fs::metadata(FENCED.path(data_dir)).ok()?.len() == 0 {
        return Some("the reason was not recorded".to_owned());
    }
    FENCED.read(data_dir).ok()?
}

fn fence_error(data_dir: &Path, name: &str, reason: &str) -> DataDirError {
    DataDirError {
        reason: Reason::Fenced,
        cause: format!("{name} is fenced, because its data directory is stale ({reason})"),
        advice: format!(
            "The node will not start from this directory again. If it never served requests from \
             this directory, you can replace {} with the newest copy. Otherwise rebuild the node \
             from its peers: paxosctl member rebuild {name}",
            data_dir.display()
        ),
    }
}

/// Records on disk that configuration `number` removed this node from the cluster.
pub fn mark_removed(data_dir: &Path, number: u32) -> io::Result<()> {
    TOMBSTONE.write(data_dir, &format!("removed by configuration {number}"))
}

/// The contents of the file named "outvoted": it records that this node's data diverged from a
/// majority, or from nodes that voted with a stale disk.
#[derive(Debug, PartialEq, Eq)]
pub struct Diverged {
    /// The release that produced this data.
    pub release: String,
    /// The last slot at which the state is known to be correct. Later snapshots may be wrong.
    pub confirmed: Slot,
    pub contradiction: String,
}

impl Diverged {
    pub fn write(&self, data_dir: &Path) -> io::Result<()> {
        let Diverged { release, confirmed, contradiction } = self;
        DIVERGED.write(data_dir, &format!("{release} {} {contradiction}", confirmed.0))
    }

    fn read(data_dir: &Path) -> Result<Option<Diverged>> {
        if fence_reason(data_dir).is_some() {
            return Ok(None);
        }
        let Some(text) = DIVERGED.read(data_dir)? else { return Ok(None) };
        if let [release, slot, contradiction] = Vec::from_iter(text.splitn(3, ' '))[..]
            && let Ok(confirmed) = slot.parse().map(Slot)
        {
            let (release, contradiction) = (release.to_owned(), contradiction.to_owned());
            return Ok(Some(Diverged { release, confirmed, contradiction }));
        }
        bail!(DIVERGED.corruption_error(data_dir, &text))
    }

    /// Removes the divergence record from disk. Call this once a different release has replayed the
    /// journal successfully.
    pub(crate) fn remove(self, data_dir: &Path) -> Result<()> {
        tracing::warn!(
            "release {} diverged on this node; retrying with this release",
            self.release
        );
        let failure = || format!("cannot remove {}", DIVERGED.path(data_dir).display());
        DIVERGED.remove(data_dir).with_context(failure)
    }

    pub(crate) fn into_error(self, data_dir: &Path, name: &str) -> anyhow::Error {
        let (name, data_dir) = (name.to_owned(), data_dir.to_owned());
        LockoutError::Diverged { name, data_dir, contradiction: self.contradiction }.into()
    }
}
