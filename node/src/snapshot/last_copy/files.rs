//! The files used by `last_copy.rs`: their names, and the operations that the snapshot thread
//! performs on them.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use api::last_copy::InstallBlocker;
use journal::Disk;
use paxos::{NodeId, Now, Slot};

use crate::consensus::{AcceptedTail, RestoredState};
use crate::disk::stale_peers;
use crate::engine::Engine;
use crate::snapshot::durable::sync_directory;
use crate::snapshot::file::{Writer, remove_if_exists};

const SAVED_PREFIX: &str = "last-copy-";
const PROVISIONAL_PREFIX: &str = "provisional-";
const EXTENSION: &str = ".paxos";
/// A provisional backup is written only if the disk has space for this many copies of the data, so
/// that snapshots still fit.
const PROVISIONAL_SPACE_FACTOR: u64 = 4;

/// Returns the file name for a backup of this node's state. `below` is the first slot that the node
/// had not applied.
pub(super) fn saved_name(below: Slot) -> String {
    format!("{SAVED_PREFIX}{}{EXTENSION}", below.0)
}

/// A backup of this node's state that was written only as a precaution, because some voters were
/// unreachable. It is not shown in the status.
#[derive(Clone, Debug)]
pub(super) struct Provisional {
    pub(super) below: Slot,
    pub(super) unreachable: BTreeSet<NodeId>,
}

impl Provisional {
    pub(super) fn name(&self) -> String {
        let ids = String::from_iter(self.unreachable.iter().map(|id| format!("-{}", id.0)));
        format!("{PROVISIONAL_PREFIX}{}{ids}{EXTENSION}", self.below.0)
    }

    fn parse(name: &str) -> Option<Provisional> {
        let mut parts = name.strip_prefix(PROVISIONAL_PREFIX)?.strip_suffix(EXTENSION)?.split('-');
        let below = Slot(parts.next()?.parse().ok()?);
        let unreachable = parts.map(|id| id.parse().ok().map(NodeId)).collect::<Option<_>>()?;
        Some(Provisional { below, unreachable })
    }
}

#[derive(Debug, Default)]
pub(super) struct Listing {
    pub(super) saved: BTreeSet<String>,
    pub(super) provisional: Option<Provisional>,
    pub(super) stale_peers: BTreeSet<NodeId>,
}

impl Listing {
    pub(super) fn read(disk: &dyn Disk) -> io::Result<Listing> {
        let mut listing = Listing::default();
        for name in disk.list()? {
            if let Some(peer) = stale_peers::peer_of(&name) {
                listing.stale_peers.insert(peer);
            } else if let Some(provisional) = Provisional::parse(&name) {
                listing.provisional = Some(provisional);
            } else if name.starts_with(SAVED_PREFIX) && name.ends_with(EXTENSION) {
                listing.saved.insert(name);
            }
        }
        Ok(listing)
    }
}

/// The kind of backup file that this node's state is saved to.
pub(super) enum Target {
    Reported(Slot),
    Provisional(Provisional),
}

pub struct Task(pub(super) Action);

pub(super) enum Action {
    List,
    Save(Box<Save>),
    /// Renames a provisional backup, so that it is shown in the status.
    Report(Provisional),
    Remove(Vec<String>),
}

pub(super) struct Save {
    pub(super) target: Target,
    pub(super) state: RestoredState,
    pub(super) tail: AcceptedTail,
    pub(super) now: Now,
}

/// The result of a [`Task`].
pub struct Outcome {
    /// The directory listing after the task. `None` if the directory cannot be read.
    pub(super) listing: Option<Listing>,
    pub(in crate::snapshot) error: Option<io::Error>,
}

impl Outcome {
    pub(super) fn blocker(&self) -> Option<InstallBlocker> {
        match &self.error {
            Some(error) if journal::is_full(error) => Some(InstallBlocker::NoSpace),
            None if self.listing.is_some() => None,
            _ => Some(InstallBlocker::WriteFailed),
        }
    }
}

impl Task {
    pub(in crate::snapshot) fn run(self, disk: &Arc<dyn Disk>) -> Outcome {
        let result = match self.0 {
            Action::List => Ok(()),
            Action::Save(save) => save.write(disk),
            Action::Report(provisional) => promote_provisional(&**disk, &provisional),
            Action::Remove(names) => {
                let removed = names.iter().try_for_each(|name| remove_if_exists(&**disk, name));
                removed.and_then(|()| sync_directory(&**disk))
            }
        };
        Outcome { listing: Listing::read(&**disk).ok(), error: result.err() }
    }
}

impl Save {
    fn write(self, disk: &Arc<dyn Disk>) -> io::Result<()> {
        let (name, factor) = match &self.target {
            Target::Reported(below) => (saved_name(*below), 1),
            Target::Provisional(provisional) => (provisional.name(), PROVISIONAL_SPACE_FACTOR),
        };
        if disk.list()?.contains(&name) {
            return Ok(());
        }
        let state = Engine::apply_tail(self.state, self.tail, self.now);
        // Check the free space first, because a write that fills the disk would also block the
        // journal.
        let (needed, free) = (factor * state.store.memory_bytes() as u64, disk.free_bytes()?);
        if free < needed {
            let text =
                format!("{name} needs {needed} bytes of free space, but only {free} are available");
            return Err(io::Error::new(io::ErrorKind::StorageFull, text));
        }
        // Write unthrottled, because the received snapshot cannot be installed until this file is
        // complete.
        let (below, head) = (state.below, state.head());
        let mut writer = Writer::create_as(disk, &name, below, &head, &state.configuration, None)?;
        state.store.snapshot_chunks(|chunk| writer.chunk(chunk))?;
        writer.finish().map(drop)
    }
}

fn promote_provisional(disk: &dyn Disk, provisional: &Provisional) -> io::Result<()> {
    let name = saved_name(provisional.below);
    if disk.list()?.contains(&name) {
        // Both files hold the state at the same slot, so the provisional one is redundant.
        remove_if_exists(disk, &provisional.name())?;
    } else {
        match disk.rename(&provisional.name(), &name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            renamed => renamed?,
        }
    }
    sync_directory(disk)
}
