//! `paxos-node history`: the host's side of `paxosctl history`, `undo` and `backup --before`. It
//! only reads files, and works whether or not the node is running.
//!
//! A host sends a snapshot and then the log in pieces (`log.rs`). The replay (`replay.rs`) runs on
//! the operator's machine, because a second store may not fit in a host's memory.

mod listing;
mod log;
pub mod replay;
mod undo;

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use api::format::pluralize;
use api::history::Index;
use config::NodeConfig;
use journal::{Cursor, RealDisk};
use paxos::Slot;
use serde_json::json;

use crate::consensus::RestoredState;
use crate::disk::identity::{self, IDENTITY, Identity};
use crate::disk::{JOURNAL_DIR, SET_ASIDE_PREFIX, SNAPSHOT_DIR, first_members, lockout, skipped};
use crate::settings::configuration;
use crate::snapshot::history::{Catalog, open_base};
use crate::snapshot::{self, backup};

/// Maximum number of bases in the index. `paxosctl` truncates longer lists from hosts.
const BASES_MAX: usize = 1_000;

/// The history in one data directory.
pub struct History {
    dir: PathBuf,
    identity: Identity,
    journal: RealDisk,
    snapshots: RealDisk,
}

impl History {
    /// Opens the node's own data, or with `replaced` the Nth newest data that was set aside.
    pub fn open(config: &NodeConfig, replaced: Option<usize>) -> Result<History> {
        let (dir, identity) = match replaced {
            None => (config.data_dir.clone(), identity::load(config)?),
            Some(number) => {
                let dir = find_replaced(&config.data_dir, number)?;
                (dir.clone(), identity::read(&dir)?)
            }
        };
        if !matches!(lockout::ensure_may_start(&dir, &config.name), Ok(None)) {
            bail!("this node is fenced, has diverged or was removed, so its history may be wrong");
        }
        let open =
            |name| RealDisk::open_to_read(dir.join(name)).map(|it| it.owned_by(identity.owner()));
        Ok(History { journal: open(JOURNAL_DIR)?, snapshots: open(SNAPSHOT_DIR)?, dir, identity })
    }

    fn catalog(&self) -> Result<Catalog> {
        let mut catalog = Catalog::default();
        catalog.refresh(&self.journal, &self.snapshots)?;
        Ok(catalog)
    }

    pub fn index(&self, config: &NodeConfig) -> Result<Index> {
        let catalog = self.catalog()?;
        let bases = catalog.usable_bases();
        let newest = catalog.segment_for(Slot(u64::MAX)).unwrap_or(1);
        Ok(Index {
            cluster: config.cluster.clone(),
            cluster_uuid: self.identity.cluster.to_string(),
            end_slot: log::end_slot(&self.journal, newest).0,
            bases: bases.iter().copied().step_by(bases.len().div_ceil(BASES_MAX).max(1)).collect(),
        })
    }

    /// Writes the state before slot `below` to `out`, in the format of [`backup::stream`].
    pub fn send_base(&self, below: Slot, out: &mut impl Write) -> Result<()> {
        let head = |bytes: u64| json!({ "bytes": bytes });
        if below > Slot::FIRST {
            let file = open_base(&self.dir.join(SNAPSHOT_DIR), below)?;
            let bytes = file.metadata()?.len();
            return backup::stream(&head(bytes), bytes, file, out);
        }
        let members = first_members::read(&self.dir, self.identity.owner())?;
        let mut empty = RestoredState::empty(configuration(&members));
        empty.store.set_version(empty.configuration.store_version);
        let mut file = Vec::new();
        snapshot::write_stream(empty, &mut file)?;
        backup::stream(&head(file.len() as u64), file.len() as u64, &file[..], out)
    }

    /// Writes a piece of the log that starts at slot `from`, in the format of [`backup::stream`].
    /// `cursor` must come from the previous piece.
    pub fn send_log(&self, from: Slot, cursor: Option<Cursor>, out: &mut impl Write) -> Result<()> {
        let cursor = match cursor {
            Some(cursor) => cursor,
            None => Cursor::start_of(self.catalog()?.segment_for(from).unwrap_or(1)),
        };
        let skipped = skipped::read(&self.dir, self.identity.cluster)?;
        let (head, records) = log::read_piece(&self.journal, &skipped, from, cursor);
        backup::stream(&head, head.bytes, &records[..], out)
    }
}

fn find_replaced(data_dir: &Path, number: usize) -> Result<PathBuf> {
    let entries = std::fs::read_dir(data_dir);
    let entries = entries.with_context(|| format!("cannot list {}", data_dir.display()))?;
    let mut dirs: Vec<PathBuf> = entries
        .flatten()
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(SET_ASIDE_PREFIX))
        .map(|entry| entry.path())
        .filter(|dir| dir.join(IDENTITY).exists())
        .collect();
    // The names end with a timestamp.
    dirs.sort();
    let found = dirs.iter().rev().nth(number.saturating_sub(1)).cloned();
    found.with_context(|| {
        format!("this host has the data of {}", pluralize(dirs.len(), "replaced cluster"))
    })
}
