//! Saves this node's state to a file before a peer's snapshot replaces it, if that state may be the
//! last copy of acknowledged writes. That can happen after a *fork*: a node with a stale disk
//! formed a quorum while this node was down, and different values were chosen for the same slots
//! (`design/fencing.md`).
//!
//! - With **evidence** of a fork, the state is written to a backup file, which the status reports
//!   until the operator removes it. If it cannot be saved, the snapshot is not installed.
//! - While a voter is **unreachable**, evidence may still turn up. The state is then written to a
//!   provisional file, space permitting. That file is shown in the status if the voter is later
//!   rejected as stale or removed, and is deleted when the voter connects.
//!
//! A restart loads the newest snapshot file, so all of this happens before the received file gets
//! its final name.

mod files;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use api::last_copy::InstallBlocker;
use journal::Disk;
use paxos::{NodeId, Now, Slot};
use rules::rule;

use self::files::{Action, Listing, Provisional, Save, Target, saved_name};
pub use self::files::{Outcome, Task};
use super::{PartSender, RETRY_US, SnapshotTask, Snapshots, partial_file};
use crate::consensus::{AcceptedTail, Consensus};
use crate::disk::stale_peers;
use crate::wire::FileId;

/// How often the node checks whether the operator has deleted the backup of its previous state.
const LIST_INTERVAL_US: u64 = 1_000_000;

#[derive(Default)]
pub(super) struct LastCopy {
    /// This module's files in the snapshot directory, as listed after the last task.
    files: Listing,
    /// Peers that were rejected for having a stale disk, each with this node's last slot at the
    /// time (`None` until the next tick). Each rejection counts as evidence of a fork until a
    /// majority confirms a state hash after that slot.
    stale_peers: BTreeMap<NodeId, Option<Slot>>,
    /// The members that this node is not connected to.
    unreachable: BTreeSet<NodeId>,
    /// A fully received snapshot and its sender. Its installation waits until this node's current
    /// state is backed up, if necessary.
    received: Option<(FileId, NodeId)>,
    /// The last received snapshot for which this node tried to write a provisional backup of its
    /// own state.
    provisional_for: Option<FileId>,
    work: Work,
    /// Why snapshot installation is blocked, and the first unapplied slot at that time.
    blocked: Option<(InstallBlocker, Slot)>,
    /// When to list the snapshot directory next. `None` as long as no `last-copy-` backup file has
    /// been seen since startup.
    list_us: Option<u64>,
    /// After a failed task, renames and removals are not retried before this time.
    retry_us: u64,
}

/// At most one task runs at a time, so that each decision sees the result of the previous one.
#[derive(Default)]
enum Work {
    #[default]
    Idle,
    /// The data thread is copying the store.
    Copying(Target, Box<AcceptedTail>),
    /// The snapshot thread is writing a backup of this node's state, which must finish before the
    /// received snapshot is installed.
    Saving,
    /// The snapshot thread is running any other task.
    Running,
}

impl LastCopy {
    pub(super) fn load(disk: &dyn Disk) -> LastCopy {
        // An error is unlikely here: startup just listed this directory successfully.
        let files = Listing::read(disk).unwrap_or_default();
        let recorded = files.stale_peers.iter().map(|peer| (*peer, None));
        LastCopy {
            stale_peers: rule!(StalePeerSurvivesRestart, recorded.collect()),
            list_us: (!files.saved.is_empty()).then_some(0),
            files,
            ..LastCopy::default()
        }
    }

    /// Whether the data thread's next store copy is for a backup of this node's state rather than
    /// for a regular snapshot.
    pub(super) fn awaits_store(&self) -> bool {
        matches!(self.work, Work::Copying(..))
    }

    pub(super) fn on_received(&mut self, file: FileId, from: NodeId) {
        self.received = Some((file, from));
    }

    /// Returns the action to take on the provisional backup, once it is known whether the
    /// unreachable voters have stale disks: either keep it and show it in the node's status, or
    /// delete it.
    fn resolve_provisional(&self, consensus: &Consensus) -> Option<Action> {
        let provisional = self.files.provisional.as_ref()?;
        // A removed member counts as suspect too, because its disk can never be checked.
        let is_suspect = |peer: &NodeId| {
            self.stale_peers.contains_key(peer)
                || !consensus.configuration_in_effect().contains(*peer)
        };
        if provisional.unreachable.iter().any(is_suspect) {
            return Some(Action::Report(provisional.clone()));
        }
        let is_obsolete = provisional.unreachable.is_disjoint(&self.unreachable);
        (is_obsolete || consensus.is_full()).then(|| Action::Remove(vec![provisional.name()]))
    }

    /// Forgets the stale peers whose recorded slot satisfies `is_over`. Returns the task that
    /// removes their records from disk.
    fn forget_stale_peers(&mut self, is_over: impl Fn(Option<Slot>) -> bool) -> Option<Action> {
        let expired = self.stale_peers.iter().filter(|(_, slot)| is_over(**slot));
        let names = Vec::from_iter(expired.map(|(peer, _)| stale_peers::name_of(*peer)));
        self.stale_peers.retain(|_, slot| !is_over(*slot));
        (!names.is_empty()).then_some(Action::Remove(names))
    }

    /// Returns the next housekeeping task, that is, one that does not depend on a received
    /// snapshot.
    fn next_housekeeping_action(&mut self, now: Now, consensus: &Consensus) -> Option<Action> {
        if now.mono_us < self.retry_us {
            return None;
        }
        if let Some(action) = self.resolve_provisional(consensus) {
            return Some(action);
        }
        // Use only state hashes confirmed since startup. Those from the journal may have been
        // confirmed before the fork.
        let confirmed = consensus.divergence.confirmed().map(|(slot, _)| slot);
        if let Some(action) = self.forget_stale_peers(|slot| slot.is_some() && confirmed > slot) {
            return Some(action);
        }
        let due_us = self.list_us.as_mut().filter(|due_us| now.mono_us >= **due_us)?;
        *due_us = now.mono_us + LIST_INTERVAL_US;
        Some(Action::List)
    }

    /// Returns the provisional backup to write before a snapshot from `sender` is installed, if one
    /// is needed and possible.
    fn provisional(&self, sender: NodeId, consensus: &Consensus) -> Option<Provisional> {
        let (configuration, below) =
            (consensus.configuration_in_effect(), consensus.first_undelivered());
        let voters = self.unreachable.iter().copied().filter(|id| configuration.is_voter(*id));
        let unreachable = BTreeSet::from_iter(voters);
        let is_needed = !unreachable.is_empty()
            && below > Slot::FIRST
            && configuration.is_voter(consensus.replica.id())
            && !consensus.divergence.shares_newest_state(sender);
        let is_possible =
            self.files.provisional.is_none() && self.files.saved.is_empty() && !consensus.is_full();
        (is_needed && is_possible).then_some(Provisional { below, unreachable })
    }
}

impl Snapshots {
    /// Call this before each [`Snapshots::tick`]. `stale` holds the peers that this node has
    /// rejected as stale since the last call.
    pub fn note_peers(
        &mut self,
        consensus: &Consensus,
        stale: BTreeSet<NodeId>,
        is_connected: impl Fn(NodeId) -> bool,
    ) {
        for peer in stale {
            self.last_copy.stale_peers.entry(peer).or_default();
        }
        let members = consensus.configuration_in_effect().members.keys().copied();
        let peers = members.filter(|id| *id != consensus.replica.id());
        self.last_copy.unreachable = peers.filter(|peer| !is_connected(*peer)).collect();
    }

    /// Returns the path of the backup file with this node's previous state, if the operator has not
    /// deleted it yet.
    pub fn last_copy_file(&self) -> Option<PathBuf> {
        self.last_copy.files.saved.first().map(|name| self.disk.path(name))
    }

    /// Returns why this node cannot install the snapshot that it needs.
    pub fn install_blocker(&self) -> Option<InstallBlocker> {
        self.last_copy.blocked.map(|(blocker, _)| blocker)
    }

    pub(super) fn tick_last_copy(
        &mut self,
        now: Now,
        consensus: &mut Consensus,
        connections: &dyn PartSender,
    ) {
        let below = consensus.first_undelivered();
        self.last_copy.blocked.take_if(|(_, blocked_below)| *blocked_below != below);
        for slot in self.last_copy.stale_peers.values_mut().filter(|slot| slot.is_none()) {
            *slot = Some(consensus.replica.last_slot().unwrap_or_default().max(below.previous()));
            // Request a new log entry, because an idle cluster would never confirm a later slot.
            consensus.request_entry();
        }
        match std::mem::take(&mut self.last_copy.work) {
            Work::Idle => match self.last_copy.next_housekeeping_action(now, consensus) {
                Some(action) => self.start_task(action),
                None => self.process_received(now, consensus, connections),
            },
            Work::Copying(target, tail) => match consensus.take_snapshot() {
                Some(state) => {
                    let save = Save { target, state, tail: *tail, now };
                    self.start_task(Action::Save(Box::new(save)));
                }
                None => self.last_copy.work = Work::Copying(target, tail),
            },
            busy => self.last_copy.work = busy,
        }
    }

    fn start_task(&mut self, action: Action) {
        self.last_copy.work = match &action {
            Action::Save(save) if matches!(save.target, Target::Reported(_)) => Work::Saving,
            _ => Work::Running,
        };
        self.submit(SnapshotTask::LastCopy(Task(action)));
    }

    /// Lets a received snapshot be installed, or first starts backing up this node's current state.
    fn process_received(
        &mut self,
        now: Now,
        consensus: &mut Consensus,
        connections: &dyn PartSender,
    ) {
        let Some((file, sender)) = self.last_copy.received else { return };
        if !self.is_loading(file) {
            self.last_copy.received = None;
            return;
        }
        let below = consensus.first_undelivered();
        let saved = &self.last_copy.files.saved;
        let target = if saved.contains(&saved_name(below)) {
            // The current state is already backed up. Forget the stale peers, so that the same
            // evidence of a fork does not block the next installation.
            if let Some(action) = self.last_copy.forget_stale_peers(|_| true) {
                self.start_task(action);
            }
            None
        } else if self.has_evidence_of_fork(file, consensus) {
            if !saved.is_empty() {
                return self.block_install(now, InstallBlocker::EarlierFile, below, connections);
            }
            Some(Target::Reported(below))
        } else if self.last_copy.provisional_for == Some(file) {
            None
        } else {
            self.last_copy.provisional(sender, consensus).map(Target::Provisional)
        };
        match rule!(LastCopyIsSaved, target) {
            None => {
                (self.last_copy.received, self.last_copy.blocked) = (None, None);
                self.submit(SnapshotTask::Verify(file));
            }
            Some(target) if consensus.can_begin_snapshot() => {
                self.last_copy.provisional_for = Some(file);
                self.last_copy.work = Work::Copying(target, Box::new(consensus.accepted_tail()));
                consensus.begin_snapshot();
            }
            // Try again later: a regular snapshot is still waiting for its copy of the store.
            Some(_) => {}
        }
    }

    /// Whether there is evidence of a fork: this node has data, and has either rejected a peer for
    /// having a stale disk or applied batches that are missing from the received snapshot.
    fn has_evidence_of_fork(&self, file: FileId, consensus: &Consensus) -> bool {
        let has_data = consensus.first_undelivered() > Slot::FIRST
            || consensus.replica.value_at(Slot::FIRST).is_some();
        // An unreadable header is no evidence of a fork; verification will reject such a file
        // later.
        let contradicts = || {
            partial_file::read_order(&*self.disk, file)
                .is_some_and(|order| !consensus.order().can_precede(&order))
        };
        has_data && (!self.last_copy.stale_peers.is_empty() || contradicts())
    }

    /// Aborts the snapshot transfer. The received file stays on disk, and a later offer resumes
    /// from it.
    fn block_install(
        &mut self,
        now: Now,
        blocker: InstallBlocker,
        below: Slot,
        connections: &dyn PartSender,
    ) {
        let Some((file, _)) = self.last_copy.received.take() else { return };
        tracing::error!(
            "not installing a snapshot: this node must first save its state, which may hold \
             acknowledged writes that the cluster does not have, but {blocker}. It will retry; run \
             `paxosctl status` for next steps"
        );
        self.last_copy.blocked = Some((blocker, below));
        self.on_receive_failed(now, file, false, connections);
    }

    pub(super) fn on_last_copy_done(
        &mut self,
        now: Now,
        outcome: Outcome,
        consensus: &Consensus,
        connections: &dyn PartSender,
    ) {
        let (work, blocker) = (std::mem::take(&mut self.last_copy.work), outcome.blocker());
        if let Some(error) = &outcome.error {
            tracing::warn!(%error, "cannot write, rename or remove a copy of this node's state");
        }
        match (work, blocker) {
            (_, None) => {}
            (Work::Saving, Some(blocker)) => {
                self.block_install(now, blocker, consensus.first_undelivered(), connections);
            }
            (_, Some(_)) => self.last_copy.retry_us = now.mono_us + RETRY_US,
        }
        let listing = outcome.listing.unwrap_or_default();
        for name in listing.saved.difference(&self.last_copy.files.saved) {
            tracing::warn!(
                file = %self.disk.path(name).display(),
                "saved this node's previous state, because the cluster may have continued from a \
                 stale disk. The file may hold acknowledged writes that the cluster does not have; \
                 run `paxosctl status` for next steps"
            );
            self.last_copy.list_us.get_or_insert(now.mono_us + LIST_INTERVAL_US);
        }
        self.last_copy.files = listing;
    }
}
