//! Reads the users from a data directory that no node is using, for `paxosctl restore`. It needs no
//! settings, so it also works for data that was set aside.
//!
//! Only the changes to the users are applied. This needs little memory, and works even if a client's
//! request crashes the node.

use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use api::users::UsersOnDisk;
use journal::RealDisk;
use paxos::{Ballot, Configuration, Role, Slot, Value};
use store::Users;
use store::apply::LogCommand;

use super::{StoppedJournal, Stream, read_journal};
use crate::consensus::RestoredState;
use crate::disk::{JOURNAL_DIR, SNAPSHOT_DIR, first_members, identity, lockout, skipped};
use crate::log::entry::Entry;
use crate::log::order::Order;
use crate::settings::configuration;
use crate::snapshot;

/// Returns the users after the last entry that the node has accepted, or `None` if the node has
/// never started. Changes nothing.
pub fn read(data_dir: &Path) -> Result<Option<UsersOnDisk>> {
    let identity = identity::read(data_dir)?;
    let owner = identity.owner();
    if identity::next_process(data_dir, owner).is_ok_and(|next| next.starts == 1) {
        return Ok(None);
    }
    let open = |name| RealDisk::open_to_read(data_dir.join(name)).map(|disk| disk.owned_by(owner));
    let journal = StoppedJournal {
        disk: open(JOURNAL_DIR)?,
        skipped: skipped::read(data_dir, identity.cluster)?,
    };
    let (state, time_ms) = match snapshot::users::read_newest(&open(SNAPSHOT_DIR)?)? {
        Some(newest) => newest,
        None => (RestoredState::empty(configuration(&first_members::read(data_dir, owner)?)), 0),
    };
    let RestoredState { below, configuration, order, store } = state;
    let mut replay = Replay { below, configuration, order, users: store.users().clone(), time_ms };
    let mut stream = Stream::new(below, |piece| replay.apply(piece));
    let findings = read_journal(&journal, |record| stream.add(record))?;
    let (rest, merged) = stream.finish()?.decide(replay.below, replay.configuration.number);
    replay.apply(rest)?;

    let Replay { configuration, users, time_ms, .. } = replay;
    let is_voter = configuration.members.get(&identity.id).is_some_and(|it| it.role == Role::Voter);
    let is_intact = findings.corruption.is_none() && merged.missing == 0;
    let is_locked_out = !matches!(lockout::ensure_may_start(data_dir, ""), Ok(None));
    Ok(Some(UsersOnDisk {
        counts_for_quorum: is_voter && is_intact && !is_locked_out,
        ..snapshot::users::describe(&users, time_ms, &configuration)
    }))
}

/// The part of the replicated state that determines the users.
struct Replay {
    /// The first slot that has not been applied.
    below: Slot,
    configuration: Configuration,
    order: Order,
    users: Arc<Users>,
    /// The wall time of the last entry, in milliseconds since the Unix epoch.
    time_ms: u64,
}

impl Replay {
    fn apply(&mut self, entries: Vec<(Slot, Value)>) -> Result<()> {
        for (slot, value) in entries {
            if slot != self.below {
                self.order.skip_lost_slots();
            }
            self.below = slot.next();
            match value {
                Value::Batch { payload, .. } => self.apply_entry(&Entry::read(&payload)?),
                Value::Configuration { configuration, .. } => {
                    self.order
                        .enter(Ballot { configuration: configuration.number, ..Ballot::ZERO });
                    self.configuration = configuration;
                }
                Value::Noop => {}
            }
        }
        Ok(())
    }

    fn apply_entry(&mut self, entry: &Entry) {
        if !self.order.enter(entry.head.ballot) {
            return;
        }
        self.time_ms = entry.head.wall_time_ms();
        for batch in entry.batches().filter(|batch| self.order.take(batch.name)) {
            for batched in batch.commands() {
                if let LogCommand::Users(request) = LogCommand::decode(batched.command)
                    && let Some(changed) = self.users.after_request(request)
                {
                    self.users = Arc::new(changed);
                }
            }
        }
    }
}
