//! Files that prevent a node from starting again. A node writes one if it was removed from the
//! cluster, or if its data differs from the data of a majority. In the second case, the program
//! may be the cause, so another release may try again.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use paxos::Slot;

use super::small_file::SmallFile;
use crate::os::program::RELEASE;

const TOMBSTONE: SmallFile = SmallFile { name: "tombstone", version: 2 };
const OUTVOTED: SmallFile = SmallFile { name: "outvoted", version: 1 };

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
        "the data of {name} differs from the data of the other members: {contradiction}. More than \
         half of the members agree with each other, but not with this node. So this node stops, and \
         it will not start again with the same release. If the others run another release, install \
         theirs (`paxosctl rollback` or `paxosctl up`). Otherwise the memory, disk or program of \
         this node is faulty, or the others continued from an older copy of a disk. In the last \
         case, this node holds writes that the others have lost. Keep {data_dir} until the cause is \
         known. Then rebuild the node from its peers under a new id: \
         paxosctl member replace {name} NEW"
    )]
    Outvoted { name: String, data_dir: PathBuf, contradiction: String },
    #[error(
        "{name} stops, because the members do not hold the same data: {contradiction}. No majority \
         of the members is known to agree, so it is unknown which data is correct. Either an older \
         copy of a disk was restored, or the memory, disk or program of a node is faulty. Nothing \
         was changed on disk. Start all members (paxosctl start): if more than half of them \
         agree, these members continue. If {name} then stops again, keep {data_dir}, because this \
         folder may hold writes that the other members have lost. Then rebuild {name} from the \
         other members under a new id: paxosctl member replace {name} NEW"
    )]
    Divided { name: String, data_dir: PathBuf, contradiction: String },
    #[error(
        "the log contains writes from another process of {name}, which did not start before this \
         one. So this machine was cloned, or {data_dir} is an older copy of the data directory. This \
         process stops; do not start it again. If no other process runs as {name}, replace this \
         node with `paxosctl member replace`"
    )]
    RunsTwice { name: String, data_dir: PathBuf },
}

/// Returns an error if a file says that this release must not start. A file that it cannot read is
/// an error too. Returns `Some` if another release was outvoted.
pub fn refuse_start(data_dir: &Path, name: &str) -> Result<Option<Outvoted>> {
    if let Some(text) = TOMBSTONE.read(data_dir)? {
        bail!(RetiredError::Removed { path: TOMBSTONE.path(data_dir), text });
    }
    match Outvoted::read(data_dir)? {
        Some(outvoted) if outvoted.release == *RELEASE => Err(outvoted.into_error(data_dir, name)),
        outvoted => Ok(outvoted),
    }
}

/// Returns an error if this node was removed, or was outvoted under any release.
pub fn refuse(data_dir: &Path, name: &str) -> Result<()> {
    refuse_start(data_dir, name)?
        .map_or(Ok(()), |outvoted| Err(outvoted.into_error(data_dir, name)))
}

/// Stores on disk that configuration `number` has removed this node from the cluster.
pub fn mark_removed(data_dir: &Path, number: u32) -> io::Result<()> {
    TOMBSTONE.write(data_dir, &format!("removed by configuration {number}"))
}

/// The content of the file `outvoted`: the data of this node differs from the data of a majority.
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

    fn into_error(self, data_dir: &Path, name: &str) -> anyhow::Error {
        let (name, data_dir) = (name.to_owned(), data_dir.to_owned());
        RetiredError::Outvoted { name, data_dir, contradiction: self.contradiction }.into()
    }
}
