//! Files that prevent a node from starting again. A node writes one if it was removed from the
//! cluster, or if its data differs from the data of a majority.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};

use super::small_file::SmallFile;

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
         it will not start again. Either its memory, disk or program is faulty, or the others continued \
         from an older copy of a disk. In the second case, this node holds writes that the \
         others have lost. Keep {data_dir} until the cause is known. Then rebuild the node from its \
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

/// Returns an error if a file says that this node must not start again. A file that this release
/// cannot read is an error too.
pub fn refuse(data_dir: &Path, name: &str) -> Result<()> {
    if let Some(text) = TOMBSTONE.read(data_dir)? {
        bail!(RetiredError::Removed { path: TOMBSTONE.path(data_dir), text });
    }
    if let Some(contradiction) = OUTVOTED.read(data_dir)? {
        let (name, data_dir) = (name.to_owned(), data_dir.to_owned());
        bail!(RetiredError::Outvoted { name, data_dir, contradiction });
    }
    Ok(())
}

/// Stores on disk that configuration `number` has removed this node from the cluster.
pub fn mark_removed(data_dir: &Path, number: u32) -> io::Result<()> {
    TOMBSTONE.write(data_dir, &format!("removed by configuration {number}"))
}

/// Stores on disk that the data of this node differs from the data of a majority.
pub fn mark_outvoted(data_dir: &Path, contradiction: &str) -> io::Result<()> {
    OUTVOTED.write(data_dir, contradiction)
}
