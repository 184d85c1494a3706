//! Replica startup: restores the state from the journal's records.

use std::collections::BTreeMap;

use super::catch_up::CatchUp;
use super::failovers::Failovers;
use super::follower_reads::FollowerReads;
use super::journal_state::JournalState;
use super::membership::Membership;
use super::removal::Removal;
use super::{Ids, Leases, Replica};
use crate::acceptor::{Acceptor, Entry};
use crate::ballot::{Ballot, Slot};
use crate::configuration::Configuration;
use crate::election::Election;
use crate::evicted::Evicted;
use crate::learner::Learner;
use crate::lease::{Granter, Holder};
use crate::message::Accepted;
use crate::output::{Output, Record};
use crate::proposer::Proposer;
use crate::read_index::ReadIndex;
use crate::settings::{Now, Settings};

/// The state found on disk: the newest intact snapshot and the journal's records.
#[derive(Clone, Debug)]
pub struct OnDisk {
    /// The snapshot covers every slot below this one. `Slot::FIRST` if there is none.
    pub snapshot_below: Slot,
    pub records: Vec<Record>,
    /// The slots whose entries are in the journal but omitted from `records`. If the snapshot does
    /// not cover these slots, the store loads them through [`Replica::own_journal_read`].
    pub evicted: Evicted,
    /// The longest lease that this node may have granted before it restarted, or 0 if none. The
    /// replica uses the current lease length instead if that is longer.
    pub granted_us: u64,
}

impl Default for OnDisk {
    fn default() -> Self {
        OnDisk {
            snapshot_below: Slot::FIRST,
            records: Vec::new(),
            evicted: Evicted::none(Slot::FIRST),
            granted_us: 0,
        }
    }
}

#[derive(Default)]
struct ReplayedState {
    promised: Ballot,
    entries: BTreeMap<Slot, Entry>,
    trimmed_below: Slot,
    configuration: Option<Configuration>,
}

impl ReplayedState {
    fn new(records: Vec<Record>) -> ReplayedState {
        let mut replayed = ReplayedState { trimmed_below: Slot::FIRST, ..ReplayedState::default() };
        records.into_iter().for_each(|record| replayed.replay(record));
        replayed
    }

    fn replay(&mut self, record: Record) {
        match record {
            Record::Promised(ballot) => self.promised = self.promised.max(ballot),
            Record::Accepted { slot, ballot, value } => {
                self.promised = self.promised.max(ballot);
                if !self.is_chosen(slot) {
                    self.entries.insert(slot, Entry { accepted: Accepted::Under(ballot), value });
                }
            }
            Record::Chosen { slot, value } => {
                self.entries.insert(slot, Entry { accepted: Accepted::Chosen, value });
            }
            Record::ChosenRange { from, below } => {
                for (_, entry) in self.entries.range_mut(from..below.max(from)) {
                    entry.accepted = Accepted::Chosen;
                }
            }
            Record::TrimmedBelow(below) => self.trimmed_below = self.trimmed_below.max(below),
            Record::Configuration(known) => {
                let current = self.configuration.as_ref().map(|current| current.number);
                if current.is_none_or(|current| known.number > current) {
                    self.configuration = Some(known);
                }
            }
        }
    }

    fn is_chosen(&self, slot: Slot) -> bool {
        self.entries.get(&slot).is_some_and(|entry| entry.accepted == Accepted::Chosen)
    }

    fn into_acceptor(self, snapshot_below: Slot, evicted_below: Slot) -> Acceptor {
        // Some peers may still need entries that the snapshot covers. Keep such an entry only if
        // its value is known to be chosen. For any other entry, a different value may have been
        // chosen in its slot, and the journal may have lost the record of that value.
        let mut known_from = snapshot_below;
        while known_from > self.trimmed_below && self.is_chosen(known_from.previous()) {
            known_from = known_from.previous();
        }
        // If the newest snapshot is corrupt, the node starts from an older one, which may end below
        // the journal's first slot. The slots in between are not empty, but this node no longer has
        // their entries, so treat them as trimmed.
        let first_kept = self.trimmed_below.max(known_from).max(evicted_below);
        let mut entries = self.entries;
        let mut entries = entries.split_off(&snapshot_below.min(first_kept));
        entries.retain(|slot, entry| *slot >= first_kept || entry.accepted == Accepted::Chosen);
        Acceptor::new(self.promised, entries, first_kept)
    }
}

impl Replica {
    /// Restores a replica as a follower, with its promise and accepted entries. `configuration`
    /// comes from the snapshot or from `paxos-node format`. A newer configuration in the records
    /// takes precedence.
    pub fn start(
        settings: Settings,
        configuration: Configuration,
        on_disk: OnDisk,
        now: Now,
        output: &mut Output,
    ) -> Replica {
        let snapshot_below = on_disk.snapshot_below;
        let mut replayed = ReplayedState::new(on_disk.records);
        let (promised, trimmed_below) = (replayed.promised, replayed.trimmed_below);
        let recorded = replayed.configuration.take();
        let recorded_number = recorded.as_ref().map_or(0, |recorded| recorded.number);
        let is_recorded = configuration.number <= recorded_number;
        let newer = recorded.filter(|recorded| recorded.number > configuration.number);
        let configuration = newer.unwrap_or(configuration);
        let terms = configuration.lease_terms.unwrap_or(settings.lease_terms);
        let own_us = if settings.has_leases() { terms.lease_us } else { 0 };
        let granted_us = on_disk.granted_us.max(own_us);
        let mut evicted = on_disk.evicted;
        let acceptor = replayed.into_acceptor(snapshot_below, evicted.slots().end);
        if evicted.slots().end < acceptor.first_kept {
            evicted = Evicted::none(acceptor.first_kept);
        }
        let mut replica = Replica {
            election: Election::new(&settings, now.mono_us),
            settings,
            configuration,
            membership: Membership {
                removal: Removal { announced_us: now.mono_us, ..Removal::default() },
                ..Membership::default()
            },
            acceptor,
            evicted,
            proposer: Proposer::Following,
            learner: Learner::new(snapshot_below),
            failovers: Failovers::default(),
            ids: Ids { highest_seen: promised, batch_count: 0 },
            leases: Leases {
                granter: Granter::after_start(promised, granted_us, now.mono_us),
                holder: Holder::default(),
            },
            released: None,
            wall_clock_override: None,
            read_index: ReadIndex::default(),
            follower_reads: FollowerReads::default(),
            journal: JournalState {
                chosen_below: snapshot_below,
                chosen_checked_us: now.mono_us,
                trimmed_below,
                ..JournalState::default()
            },
            catch_up: CatchUp {
                progress_us: now.mono_us,
                requested_us: now.mono_us,
                requested_configuration: None,
            },
            reported_leader: None,
            now,
            output: std::mem::take(output),
        };
        // This configuration exists only in the snapshot. Write it to the journal too, in case the
        // snapshot is corrupt at a later restart.
        if !is_recorded {
            let record = Record::Configuration(replica.configuration.clone());
            replica.record(record);
        }
        replica.deliver_within(None);
        replica.journal.chosen_below = replica.learner.first_unchosen;
        *output = std::mem::take(&mut replica.output);
        replica
    }
}
