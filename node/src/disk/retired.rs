//! Files that prevent a node from starting again. A node writes one if it was removed from the
//! cluster, if it is fenced, or if its data differs from the data of a majority. In the last case,
//! the program may be the cause, so another release may try again.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use api::start_error::Reason;
use paxos::Slot;

use super::Damaged;
use super::small_file::SmallFile;
use crate::os::program::RELEASE;

const TOMBSTONE: SmallFile = SmallFile { name: "tombstone", version: 2 };
const OUTVOTED: SmallFile = SmallFile { name: "outvoted", version: 1 };
/// After a rollback, release 0.2 would ignore a file with a new name. It refuses this version.
const FENCED: SmallFile = SmallFile { version: 2, ..OUTVOTED };

/// Why a node stops or refuses to start.
#[derive(Debug, thiserror::Error)]
pub enum RetiredError {
    #[error(
        "{path} says that this node was removed from the cluster: {text}. It does not start again, \
         and its id is never used again. Delete its data directory. To use the host again, format \
         it under a new id and add it with `paxosctl member add`"
    )]
    Removed { path: PathBuf, text: String },
    #[error(
        "the data of {name} differs from the data of the other members: {contradiction}. So this node \
         stops, and it will not start again with the same release. Keep {data_dir} until the cause is \
         known. If the others have continued from an older copy of a disk, this node holds writes that \
         they have lost: `paxosctl stop --all` and `paxosctl recover --from NODE` keep the data of one \
         side. If they run another release, install theirs (`paxosctl rollback` or `paxosctl up`). \
         Otherwise the memory, disk or program of this node is faulty. Then rebuild the node from its \
         peers under a new id: paxosctl member replace {name} NEW"
    )]
    Outvoted { name: String, data_dir: PathBuf, contradiction: String },
    #[error(
        "{name} stops, because the members do not hold the same data: {contradiction}. No majority \
         of the members is known to agree, so it is unknown which data is correct. Either an older \
         copy of a disk was restored, or the memory, disk or program of a node is faulty. Nothing \
         was changed on disk. Start all members (paxosctl start): if more than half of them \
         agree, these members continue. If {name} then stops again, keep {data_dir}, because this \
         folder may hold writes that the other members have lost. Then rebuild {name} from the \
         other members under a new id: paxosctl member replace {name} NEW. If the other members are \
         no quorum, choose whose data stays: `paxosctl stop --all`, then \
         `paxosctl recover --from NODE`"
    )]
    Divided { name: String, data_dir: PathBuf, contradiction: String },
}

/// Returns an error if a file says that this release must not start. A file that it cannot read is
/// an error too. Returns `Some` if another release was outvoted.
pub fn refuse_start(data_dir: &Path, name: &str) -> Result<Option<Outvoted>> {
    refuse_removed(data_dir)?;
    if let Some(fenced) = rules::rule!(FenceSurvivesRestart, fenced(data_dir, name)) {
        bail!(fenced);
    }
    match Outvoted::read(data_dir)? {
        Some(outvoted) if outvoted.release == *RELEASE => Err(outvoted.into_error(data_dir, name)),
        outvoted => Ok(outvoted),
    }
}

/// Returns an error if this node was removed, or was outvoted under any release. A fenced node
/// passes, because its data is only old.
pub fn refuse(data_dir: &Path, name: &str) -> Result<()> {
    refuse_removed(data_dir)?;
    Outvoted::read(data_dir)?.map_or(Ok(()), |outvoted| Err(outvoted.into_error(data_dir, name)))
}

pub(crate) fn refuse_removed(data_dir: &Path) -> Result<()> {
    match TOMBSTONE.read(data_dir)? {
        Some(text) => bail!(RetiredError::Removed { path: TOMBSTONE.path(data_dir), text }),
        None => Ok(()),
    }
}

/// Stores on disk that this folder must never vote again. Returns the error with which the node ends.
pub fn fence(data_dir: &Path, name: &str, reason: &str) -> Damaged {
    // The empty file is a fence already. So this works even if the disk has no space for the reason.
    let write = || {
        let mut file = File::create(FENCED.path(data_dir))?;
        File::open(data_dir)?.sync_all()?;
        file.write_all(FENCED.text(reason).as_bytes())?;
        file.sync_all()
    };
    if let Err(error) = write() {
        tracing::error!(%error, "cannot record the fence on disk; do not start this node again");
    }
    fence_error(data_dir, name, reason)
}

/// Returns the error of an earlier [`fence`].
fn fenced(data_dir: &Path, name: &str) -> Option<Damaged> {
    fence_reason(data_dir).map(|reason| fence_error(data_dir, name, &reason))
}

fn fence_reason(data_dir: &Path) -> Option<String> {
    if fs::metadata(FENCED.path(data_dir)).ok()?.len() == 0 {
        return Some("the reason was not recorded".to_owned());
    }
    FENCED.read(data_dir).ok()?
}

fn fence_error(data_dir: &Path, name: &str, reason: &str) -> Damaged {
    Damaged {
        reason: Reason::Fenced,
        cause: format!("{name} is fenced, because its data directory is stale ({reason})"),
        advice: format!(
            "It does not start on this directory again. If it has never served on it, you can put the \
             newest directory in the place of {}. Otherwise rebuild the node from its peers: paxosctl \
             member rebuild {name}",
            data_dir.display()
        ),
    }
}

/// Stores on disk that configuration `number` has removed this node from the cluster.
pub fn mark_removed(data_dir: &Path, number: u32) -> io::Result<()> {
    TOMBSTONE.write(data_dir, &format!("removed by configuration {number}"))
}

/// The content of the file `outvoted`: the data of this node differs from the data of a majority, or
/// from that of nodes which have voted with an older copy.
#[derive(Debug, PartialEq, Eq)]
pub struct Outvoted {
    /// The release that has computed this data.
    pub release: String,
    /// The last slot after which the state is known to be right. Later snapshots may be wrong.
    pub confirmed: Slot,
    pub contradiction: String,
}

impl Outvoted {
    pub fn write(&self, data_dir: &Path) -> io::Result<()> {
        let Outvoted { release, confirmed, contradiction } = self;
        OUTVOTED.write(data_dir, &format!("{release} {} {contradiction}", confirmed.0))
    }

    fn read(data_dir: &Path) -> Result<Option<Outvoted>> {
        if fence_reason(data_dir).is_some() {
            return Ok(None);
        }
        let Some(text) = OUTVOTED.read(data_dir)? else { return Ok(None) };
        if let [release, slot, contradiction] = Vec::from_iter(text.splitn(3, ' '))[..]
            && let Ok(confirmed) = slot.parse().map(Slot)
        {
            let (release, contradiction) = (release.to_owned(), contradiction.to_owned());
            return Ok(Some(Outvoted { release, confirmed, contradiction }));
        }
        bail!(OUTVOTED.damaged(data_dir, &text))
    }

    /// Removes the file, after another release has replayed the journal with success.
    pub(crate) fn remove(self, data_dir: &Path) -> Result<()> {
        tracing::warn!(
            "release {} was outvoted on this node; this release tries again",
            self.release
        );
        let failure = || format!("cannot remove {}", OUTVOTED.path(data_dir).display());
        OUTVOTED.remove(data_dir).with_context(failure)
    }

    pub(crate) fn into_error(self, data_dir: &Path, name: &str) -> anyhow::Error {
        let (name, data_dir) = (name.to_owned(), data_dir.to_owned());
        RetiredError::Outvoted { name, data_dir, contradiction: self.contradiction }.into()
    }
}
