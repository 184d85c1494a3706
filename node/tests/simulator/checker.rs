//! Checks the invariants that must always hold. The checker sees more than any node does: every
//! record as it becomes durable, every state as it is applied, and every journal as a node reads it
//! at startup.

use std::collections::{BTreeMap, BTreeSet};

use faulty_disk::FaultyDisk;
use journal::Entry;
use node::disk::identity::Process;
use node::peers::{DiskHistory, VotingState};
use node::wire::{self, Hello, JournalRecord, Lane};
use paxos::{Ballot, Configuration, Message, NodeId, Position, Record, Replica, Slot, Value};

/// Hash of a value's bytes.
type Digest = u128;

#[derive(Default)]
pub struct Checker {
    pub violation: Option<String>,
    /// Disables all checks. A scripted run sets this when it deliberately forks the history
    /// (`forks.rs`).
    pub allows_fork: bool,
    /// The chosen configurations, ordered by number. The first one is the cluster's initial
    /// configuration.
    configurations: Vec<Configuration>,
    nodes: BTreeMap<NodeId, Durable>,
    /// For each slot and ballot: the proposed value, and the nodes that durably accepted it.
    votes: BTreeMap<(Slot, Ballot), Vote>,
    /// The chosen value of each slot. A quorum of the slot's configuration has accepted it.
    chosen: BTreeMap<Slot, Digest>,
    /// The first slot that is not chosen. All lower slots are chosen.
    first_unchosen: Slot,
    /// For each slot: the hash of the state before the slot is applied, and the first node that had
    /// this state.
    states: BTreeMap<Slot, (u128, NodeId)>,
}

struct Vote {
    value: Digest,
    configuration: Option<Configuration>,
    voters: BTreeSet<NodeId>,
}

/// The part of a node's journal that the node has reported as durable.
#[derive(Default)]
struct Durable {
    /// Records that the current process has handed to its journal but not yet fsynced.
    written: Vec<(Position, Record)>,
    promised: Ballot,
    accepted: BTreeMap<Slot, Ballot>,
    applied_below: Slot,
    /// What a peer would know about this node's disk after receiving all of its messages. The
    /// checker uses it to decide whether peers would accept the node after a restart.
    disk_history: DiskHistory,
}

/// The contents of a journal, as read back from disk.
#[derive(Default)]
struct Replayed {
    promised: Ballot,
    /// For each slot, the highest ballot under which the node accepted a value, or `None` if the
    /// node knows that the slot is chosen.
    accepted: BTreeMap<Slot, Option<Ballot>>,
    trimmed_below: Slot,
}

impl Checker {
    pub fn new(configuration: Configuration) -> Checker {
        let configurations = vec![configuration];
        Checker { configurations, first_unchosen: Slot::FIRST, ..Checker::default() }
    }

    /// Returns the newest chosen configuration.
    pub fn configuration(&self) -> &Configuration {
        self.configurations.last().expect("configuration 0 always exists")
    }

    /// Returns true if this configuration was chosen, in any slot.
    pub fn has_chosen(&self, requested: &Configuration) -> bool {
        let chosen = self.configurations.get(requested.number as usize);
        chosen.is_some_and(|chosen| {
            *chosen == Configuration { slot: chosen.slot, ..requested.clone() }
        })
    }

    pub fn fail(&mut self, text: String) {
        if !self.allows_fork {
            self.violation.get_or_insert(text);
        }
    }

    pub fn first_unchosen(&self) -> Slot {
        self.first_unchosen
    }

    // ---- records ------------------------------------------------------------------------------

    pub fn written(&mut self, node: NodeId, records: &[Record], end: Position) {
        let begin = end.0 - records.len() as u64;
        let written = &mut self.nodes.entry(node).or_default().written;
        let positions = (begin + 1..).map(Position);
        written.extend(positions.zip(records.iter().cloned()));
    }

    /// Call this when the process of `node` reports that every record up to `position` is durable.
    pub fn synced(&mut self, node: NodeId, position: Position) {
        let durable = self.nodes.entry(node).or_default();
        let later = durable
            .written
            .split_off(durable.written.partition_point(|(written, _)| *written <= position));
        for (_, record) in std::mem::replace(&mut durable.written, later) {
            self.durable(node, &record);
        }
    }

    fn durable(&mut self, node: NodeId, record: &Record) {
        let durable = self.nodes.entry(node).or_default();
        match record {
            Record::Promised(ballot) => durable.promised = durable.promised.max(*ballot),
            Record::Accepted { slot, ballot, .. } => {
                durable.promised = durable.promised.max(*ballot);
                durable.accepted.insert(*slot, *ballot);
                self.vote(node, *slot, *ballot, record);
            }
            Record::Chosen { slot, .. } => self.must_be_chosen(node, *slot, digest(record)),
            Record::Configuration(configuration) => {
                let known = self.configurations.get(configuration.number as usize);
                if known != Some(configuration) {
                    let number = configuration.number;
                    self.fail(format!(
                        "{node} recorded configuration {number}, which was not chosen"
                    ));
                }
            }
            Record::ChosenRange { .. } => {}
            Record::TrimmedBelow(below) => {
                durable.accepted = durable.accepted.split_off(below);
            }
        }
    }

    fn vote(&mut self, node: NodeId, slot: Slot, ballot: Ballot, record: &Record) {
        let value = digest(record);
        let configuration = match record {
            Record::Accepted { value: Value::Configuration { configuration, .. }, .. } => {
                Some(configuration.clone())
            }
            _ => None,
        };
        let vote = self.votes.entry((slot, ballot)).or_insert_with(|| Vote {
            value,
            configuration,
            voters: BTreeSet::new(),
        });
        if vote.value != value {
            return self.fail(format!("{node} accepted a second value for {slot} under {ballot}"));
        }
        vote.voters.insert(node);
        self.choose();
        let is_other = self.chosen.get(&slot).is_some_and(|chosen| *chosen != value);
        if is_other && self.is_quorum(slot, ballot) {
            self.fail(format!("a second value was chosen for slot {slot}, under {ballot}"));
        }
    }

    /// Returns true if a quorum accepted a value for the slot under this ballot. The ballot must
    /// belong to the configuration in effect for the slot. Only the voters of this configuration
    /// count.
    fn is_quorum(&self, slot: Slot, ballot: Ballot) -> bool {
        let is_earlier = |configuration: &&Configuration| configuration.slot < slot;
        let in_effect = self
            .configurations
            .iter()
            .rev()
            .find(is_earlier)
            .expect("configuration 0 precedes every slot");
        let voters = &self.votes[&(slot, ballot)].voters;
        let count = voters.iter().filter(|node| in_effect.is_voter(**node)).count();
        ballot.configuration == in_effect.number && count >= in_effect.quorum_size()
    }

    /// Records newly chosen slots, in order. The configuration in effect for a slot is known only
    /// when all lower slots are chosen.
    fn choose(&mut self) {
        loop {
            let slot = self.first_unchosen;
            let of_slot = (slot, Ballot::ZERO)..(slot.next(), Ballot::ZERO);
            let mut ballots = self.votes.range(of_slot).map(|((_, ballot), _)| *ballot);
            let Some(ballot) = ballots.find(|ballot| self.is_quorum(slot, *ballot)) else { return };
            let vote = &self.votes[&(slot, ballot)];
            self.chosen.insert(slot, vote.value);
            self.configurations.extend(vote.configuration.clone());
            self.first_unchosen = slot.next();
        }
    }

    fn must_be_chosen(&mut self, node: NodeId, slot: Slot, value: Digest) {
        match self.chosen.get(&slot) {
            Some(chosen) if *chosen == value => {}
            Some(_) => {
                self.fail(format!("{node} regards a different value as chosen in slot {slot}"))
            }
            None => self.fail(format!(
                "{node} regards slot {slot} as chosen, but no quorum has accepted it"
            )),
        }
    }

    // ---- states -------------------------------------------------------------------------------

    /// Checks a node after each event-loop iteration. Its applied slots must be a prefix of the
    /// chosen slots. All nodes must have the same state after the same slots.
    pub fn applied(&mut self, node: NodeId, below: Slot, hash: u128) {
        if below > self.first_unchosen {
            let chosen = self.first_unchosen;
            return self.fail(format!(
                "{node} applied below {below}, but slots are chosen only below {chosen}"
            ));
        }
        let durable = self.nodes.entry(node).or_default();
        if below < durable.applied_below {
            let before = durable.applied_below;
            return self.fail(format!("{node} regressed from slot {before} to {below}"));
        }
        durable.applied_below = below;
        let (first, who) = *self.states.entry(below).or_insert((hash, node));
        if first != hash {
            self.fail(format!("{node} and {who} diverge below slot {below}: {hash:x}, {first:x}"));
        }
    }

    /// Records the promises and votes that a node has reported to its peers as durable. Its disk
    /// must still hold them after a restart.
    pub fn record_sent(
        &mut self,
        node: NodeId,
        messages: &[Message],
        claimed: Option<VotingState>,
    ) {
        let disk_history = &self.nodes.entry(node).or_default().disk_history;
        messages.iter().for_each(|message| disk_history.record_message(message));
        if let Some(VotingState { promised, last_slot }) = claimed {
            disk_history.record_durable(promised, last_slot);
        }
    }

    // ---- restarts -----------------------------------------------------------------------------

    /// Checks that peers accept a node that restarted with its original disk. During startup, the
    /// node may have truncated its journal or fallen back to an older snapshot, and peers must not
    /// mistake that for a stale disk.
    pub fn introduced(&mut self, node: NodeId, process: Process, remembered: VotingState) {
        let hello = Hello {
            versions: wire::Versions::OURS,
            cluster: [0; 16],
            id: node,
            incarnation: 0,
            to: node,
            lane: Lane::Control,
            starts: process.starts,
            process: process.nonce,
            previous_processes: process.previous,
            promised: remembered.promised,
            last_slot: remembered.last_slot,
            store_version_newest: None,
            leader_activity: None,
        };
        let disk_history = &self.nodes.entry(node).or_default().disk_history;
        match disk_history.check(&hello, "its address") {
            Ok(()) => disk_history.record_process(&hello),
            Err(rejection) => self.fail(format!("{node} is rejected by its peers: {rejection}")),
        }
    }

    /// Call this when the process of `node` has exited. Its unsynced records are lost.
    pub fn exited(&mut self, node: NodeId) {
        let durable = self.nodes.entry(node).or_default();
        durable.written.clear();
        durable.applied_below = Slot::FIRST;
    }

    /// Checks before a restart that the journal still holds everything that was ever reported as
    /// durable. Returns the journal's records, or `None` if it is corrupt.
    pub fn check_journal(&mut self, node: NodeId, disk: &FaultyDisk) -> Option<Vec<Record>> {
        let mut records = Vec::new();
        let read = journal::read(disk, &mut |entry| {
            records.extend(log_records(entry));
            Ok(())
        });
        read.ok()?;
        let mut replayed = Replayed::default();
        records.iter().for_each(|record| replayed.take(record));
        self.compare(node, &replayed);
        Some(records)
    }

    /// Checks a node that started with a corrupt journal. It must still have its promise and all
    /// its votes, except those in chosen slots that it treats as trimmed.
    pub fn check_repair(&mut self, node: NodeId, disk: &FaultyDisk, replica: &Replica) {
        let mut records = Vec::new();
        journal::salvage(disk, &mut |entry| records.extend(log_records(entry)))
            .expect("the disk is readable");
        let mut replayed = Replayed::default();
        records.iter().for_each(|record| replayed.take(record));
        (replayed.promised, replayed.trimmed_below) =
            (replica.promised(), replica.recorded_trimmed_below());
        if replayed.trimmed_below > self.first_unchosen {
            self.fail(format!(
                "{node} may have lost its vote in the unchosen slot {}",
                self.first_unchosen
            ));
        }
        self.compare(node, &replayed);
        self.replayed(node, records);
    }

    fn compare(&mut self, node: NodeId, replayed: &Replayed) {
        let durable = self.nodes.entry(node).or_default();
        if replayed.promised < durable.promised {
            let (promised, found) = (durable.promised, replayed.promised);
            return self
                .fail(format!("{node} promised {promised}, but its journal has only {found}"));
        }
        let lost =
            durable.accepted.range(replayed.trimmed_below..).find(|(slot, ballot)| match replayed
                .accepted
                .get(slot)
            {
                Some(Some(found)) => found < *ballot,
                Some(None) => false,
                None => true,
            });
        if let Some((slot, ballot)) = lost {
            let text =
                format!("{node} accepted slot {slot} under {ballot}, but its journal lost it");
            self.fail(text);
        }
    }

    /// Call this when `node` has restarted. Everything in its journal counts as durable from now
    /// on, even records that the previous process had not reported as durable.
    pub fn replayed(&mut self, node: NodeId, records: Vec<Record>) {
        for record in records {
            self.durable(node, &record);
        }
    }
}

impl Replayed {
    fn take(&mut self, record: &Record) {
        match record {
            Record::Promised(ballot) => self.promised = self.promised.max(*ballot),
            Record::Accepted { slot, ballot, .. } => {
                self.promised = self.promised.max(*ballot);
                let known = self.accepted.entry(*slot).or_insert(Some(*ballot));
                *known = known.map(|known| known.max(*ballot));
            }
            Record::Chosen { slot, .. } => {
                self.accepted.insert(*slot, None);
            }
            Record::ChosenRange { .. } | Record::Configuration(_) => {}
            Record::TrimmedBelow(below) => self.trimmed_below = self.trimmed_below.max(*below),
        }
    }
}

fn log_records(entry: Entry<'_>) -> impl Iterator<Item = Record> + use<> {
    let (Entry::Checkpoint(bytes) | Entry::Record { bytes, .. }) = entry;
    let records = wire::decode_records(bytes).expect("these records were written by a node");
    records.into_iter().filter_map(JournalRecord::log)
}

/// Returns a hash of the slot and the value in a record. An `Accepted` and a `Chosen` record with
/// the same slot and value have the same hash.
fn digest(record: &Record) -> Digest {
    let (Record::Accepted { slot, value, .. } | Record::Chosen { slot, value }) = record else {
        unreachable!("only these records carry a value");
    };
    let bytes = wire::encode_records(&[Record::Chosen { slot: *slot, value: value.clone() }], &[]);
    xxhash_rust::xxh3::xxh3_128(&bytes)
}
