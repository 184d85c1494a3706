//! Reads the disk of a stopped node after a majority of the disks was lost, for `paxosctl recover`.
//! Nothing on the disk changes, apart from temporary files.
//!
//! Like a new leader in phase 1, this module takes the chosen value of each slot, or else the value
//! with the highest ballot, although the remaining disks are no majority. So a write survives if
//! any of these disks holds it. The result is a backup, from which a new cluster begins. Its nodes
//! must never connect to nodes of the old cluster, because these may have other values for the same
//! slots.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use config::{Behaviour, NodeConfig};
use journal::{Disk, RealDisk};
use monitoring::backup::{Merged, Survey, SurveyedMember};
use paxos::{Ballot, BatchId, NodeId, OnDisk, Record, Role, Slot, Value};
use serde_json::json;

use crate::consensus::RestoredState;
use crate::disk::{JOURNAL_DIR, SNAPSHOT_DIR, identity, retired, skipped};
use crate::engine::Engine;
use crate::loading::{NeededRecords, start_engine};
use crate::log::entry::Entry as LogEntry;
use crate::log::order::ProcessId;
use crate::os::clock;
use crate::settings::settings;
use crate::snapshot::{self, SnapshotError, backup};
use crate::{startup, wire};

struct Found {
    loaded: RestoredState,
    log: Log,
    damage: Option<String>,
}

/// The value of each slot. The ballot is `None` if the value is known to be chosen.
#[derive(Default)]
struct Log {
    entries: BTreeMap<Slot, (Option<Ballot>, Value)>,
    /// All slots below this one were in a snapshot, which may be lost or damaged.
    trimmed_below: Slot,
}

/// Stands for the unknown ballot of a chosen value from a damaged journal. The round `u64::MAX`
/// marks the value as chosen. If another record shows in which configuration the value was
/// accepted, the number of this configuration replaces `u32::MAX`.
const CONFIGURATION_UNKNOWN: Ballot =
    Ballot { configuration: u32::MAX, round: u64::MAX, node: NodeId(u32::MAX) };

impl Log {
    /// Adds a record. Keeps the chosen value of each slot, or else the one with the highest ballot.
    fn add(&mut self, record: Record) {
        match record {
            Record::Accepted { slot, ballot, value } => self.put(slot, Some(ballot), value),
            Record::Chosen { slot, value } => self.put(slot, None, value),
            Record::ChosenRange { from, below } => {
                for (_, (ballot, _)) in self.entries.range_mut(from..below.max(from)) {
                    *ballot = None;
                }
            }
            // Create the log entry of this configuration again from this record, because the
            // original entry may already be deleted on all disks.
            Record::Configuration(configuration) => {
                let (slot, id) = (configuration.slot, BatchId::default());
                self.put(slot, None, Value::Configuration { id, configuration });
            }
            Record::TrimmedBelow(below) => self.trimmed_below = self.trimmed_below.max(below),
            Record::Promised(_) => {}
        }
    }

    /// Adds a record that may come after the damaged part of a journal.
    fn add_salvaged(&mut self, record: Record) {
        match record {
            // This record says that the last accepted values of some slots are chosen. If these
            // values are in the damaged part, the record could wrongly confirm older values.
            Record::ChosenRange { .. } => {}
            Record::Chosen { slot, value } => self.put(slot, Some(CONFIGURATION_UNKNOWN), value),
            record => self.add(record),
        }
    }

    fn put(&mut self, slot: Slot, mut ballot: Option<Ballot>, value: Value) {
        if let Some((Some(held), held_value)) = self.entries.get_mut(&slot)
            && let Some(ballot) = &mut ballot
            && *held_value == value
        {
            let configuration = held.configuration.min(ballot.configuration);
            for ballot in [held, ballot] {
                if *ballot == CONFIGURATION_UNKNOWN {
                    ballot.configuration = configuration;
                }
            }
        }
        // A chosen value from a damaged journal ranks above all values not known to be chosen.
        let rank = |ballot: Ballot| (ballot.round == u64::MAX, ballot);
        let stays = match (self.entries.get(&slot), ballot) {
            (Some((None, _)), _) => true,
            (Some((Some(held), _)), Some(ballot)) => rank(*held) >= rank(ballot),
            _ => false,
        };
        if !stays {
            self.entries.insert(slot, (ballot, value));
        }
    }

    fn records(&self, from: Slot) -> Vec<Record> {
        let record = |(slot, (ballot, value)): (&Slot, &(Option<Ballot>, Value))| match *ballot {
            Some(ballot) => Record::Accepted { slot: *slot, ballot, value: value.clone() },
            None => Record::Chosen { slot: *slot, value: value.clone() },
        };
        let trimmed = (self.trimmed_below > from).then(|| Record::TrimmedBelow(self.trimmed_below));
        self.entries.range(from..).map(record).chain(trimmed).collect()
    }

    /// Decides the value of each slot from `from` on. The configuration `number` is in effect at
    /// `from`. Returns only slots that have a value, because billions of slots may have none. Skips
    /// entries of an unknown configuration: without its store version, they cannot be applied.
    fn decide(mut self, from: Slot, mut number: u32) -> (Vec<(Slot, Value)>, Merged) {
        let mut merged = Merged { below: self.trimmed_below.max(from).0, ..Merged::default() };
        let mut decided = Vec::new();
        // The first slot after the last decided one.
        let mut end = from;
        // If a slot holds a new configuration, entries in later slots with a lower ballot were
        // never chosen.
        let first_of = |configuration| Ballot { configuration, ..Ballot::ZERO };
        let mut lowest_ballot = first_of(number);
        for (slot, (ballot, value)) in self.entries.split_off(&from) {
            // A chosen value from a damaged journal can be used if its configuration is known. It
            // is known if the ballot contains it, or if the slot before is decided. After a missing
            // slot it is unknown, because that slot may have held a new configuration.
            let ballot = ballot.filter(|ballot| {
                ballot.round < u64::MAX || (ballot.configuration > number && slot != end)
            });
            if ballot.is_some_and(|ballot| ballot < lowest_ballot) {
                continue;
            }
            merged.below = merged.below.max(slot.next().0);
            if ballot.is_some_and(|ballot| ballot.configuration > number) {
                merged.unusable += 1;
                continue;
            }
            merged.unconfirmed += u64::from(ballot.is_some());
            if let Value::Configuration { configuration, .. } = &value {
                number = configuration.number;
                lowest_ballot = ballot.unwrap_or(first_of(number));
            }
            decided.push((slot, value));
            end = slot.next();
        }
        merged.missing = merged.below - from.0 - decided.len() as u64;
        merged.missing_last = merged.below - end.0;
        (decided, merged)
    }
}

/// Reads the data of a stopped node. Returns an error if the node is running or was removed, or if
/// its data is known to be wrong.
fn read(config: &NodeConfig, path: &Path) -> Result<Found> {
    retired::refuse(&config.data_dir, &config.name)?;
    identity::load(config)?;
    let journal = RealDisk::open(config.data_dir.join(JOURNAL_DIR))?;
    let snapshots = RealDisk::open(config.data_dir.join(SNAPSHOT_DIR))?;
    let initial = startup::members(config, path)?;
    let (newest, unreadable) = match snapshot::load_newest(&snapshots) {
        Ok(found) => (found.newest, None),
        // Continue without a snapshot: the journal may still hold entries that no other disk has.
        Err(SnapshotError::NoneGood { newest, .. }) => {
            (None, Some(format!("no snapshot can be read: {newest}")))
        }
        Err(error) => return Err(error.into()),
    };
    let loaded = newest.unwrap_or_else(|| RestoredState::nothing(initial));
    let skipped = skipped::read(&config.data_dir)?;
    let mut needed = NeededRecords::new(loaded.below, &skipped);
    let read = journal::read(&journal, &mut |entry| needed.read(entry).map(drop));
    let damage = read.err().map(|error| error.to_string());
    let mut log = Log::default();
    needed.records.into_iter().for_each(|record| log.add(record));
    if damage.is_some() {
        // Also use the entries after the damaged part of the journal.
        let mut rest = NeededRecords::new(loaded.below, &skipped);
        journal::salvage(&journal, &mut |entry| drop(rest.read(entry)))?;
        rest.records.into_iter().for_each(|record| log.add_salvaged(record));
    }
    Ok(Found { loaded, log, damage: damage.or(unreadable) })
}

pub fn survey(config: &NodeConfig, path: &Path) -> Result<Survey> {
    let Found { loaded, log, damage } = read(config, path)?;
    let stamp = |value: &Value| match value {
        Value::Batch { payload, .. } => LogEntry::read(payload)
            .ok()
            .map(|entry| entry.head.stamp_ms.saturating_add_signed(entry.head.behind_ms)),
        _ => None,
    };
    let lost_snapshot = (log.trimmed_below > loaded.below)
        .then(|| format!("no snapshot covers the slots below {}", log.trimmed_below));
    let time_ms = log.entries.values().rev().find_map(|(_, value)| stamp(value));
    let later = log.entries.range(loaded.below..).filter_map(|(_, (_, value))| match value {
        Value::Configuration { configuration, .. } => Some(configuration),
        _ => None,
    });
    let newest = later.max_by_key(|configuration| configuration.number);
    let configuration = newest.unwrap_or(&loaded.configuration);
    let member = |(id, member): (&NodeId, &paxos::Member)| SurveyedMember {
        id: id.0,
        name: member.name.clone(),
        votes: member.role == Role::Voter,
        peer: member.peer_address.clone(),
        client: member.client_address.clone(),
        http: member.http_address.clone(),
    };
    let last_slot = log.entries.last_key_value().map_or(Slot::ZERO, |(slot, _)| *slot);
    Ok(Survey {
        snapshot_below: loaded.below.0,
        last_slot: last_slot.max(loaded.below.previous()).0,
        time_ms: time_ms
            .unwrap_or(loaded.store.time_ms().saturating_add_signed(loaded.store.behind_ms())),
        configuration: configuration.number,
        members: configuration.members.iter().map(member).collect(),
        damage: damage.or(lost_snapshot),
    })
}

pub fn send_log(config: &NodeConfig, path: &Path, from: Slot, out: &mut impl Write) -> Result<()> {
    let records = wire::encode_records(&read(config, path)?.log.records(from), &[]);
    backup::stream(&json!({"bytes": records.len()}), records.len() as u64, &records[..], out)
}

/// Combines this disk with the log entries in `logs`. Writes a snapshot into the new folder `into`.
pub fn merge(config: &NodeConfig, path: &Path, logs: &[PathBuf], into: &Path) -> Result<Merged> {
    let Found { loaded, mut log, .. } = read(config, path)?;
    for log_path in logs {
        let records = || anyhow::Ok(wire::decode_records(&fs::read(log_path)?)?);
        let records = records().with_context(|| format!("cannot read {}", log_path.display()))?;
        records.into_iter().filter_map(wire::JournalRecord::log).for_each(|record| log.add(record));
    }
    let (entries, merged) = log.decide(loaded.below, loaded.configuration.number);
    let (id, below) = (NodeId(config.id), Slot(merged.below));
    let mut engine = apply((id, &config.behaviour), loaded, &entries, below)?;
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::create(into)?);
    backup::write(&mut engine, &disk).context("cannot write a snapshot of the recovered data")?;
    Ok(merged)
}

/// Applies chosen entries as a node does after a restart. The log continues at the slot `below`.
fn apply(
    (id, behaviour): (NodeId, &Behaviour),
    mut loaded: RestoredState,
    entries: &[(Slot, Value)],
    below: Slot,
) -> Result<Engine> {
    let start = |loaded: RestoredState, records| {
        let on_disk = OnDisk { snapshot_below: loaded.below, records, granted_us: 0 };
        let settings = settings(behaviour, id, 1);
        start_engine(
            settings,
            behaviour.clone(),
            ProcessId::default(),
            loaded,
            on_disk,
            clock::now(),
        )
    };
    // A node applies only consecutive slots, so begin again after each gap.
    for run in entries.chunk_by(|(slot, _), (next, _)| slot.next() == *next) {
        let (from, end) = (run[0].0, run[run.len() - 1].0.next());
        if from != loaded.below {
            loaded.order.skip_lost_slots();
        }
        let records = run.iter().cloned().map(|(slot, value)| Record::Chosen { slot, value });
        let mut engine = start(RestoredState { below: from, ..loaded }, records.collect())?;
        let applied = engine.first_unapplied();
        if applied != end {
            bail!(
                "the recovered log covers the slots below {end}, but only the slots below \
                 {applied} were applied"
            );
        }
        loaded = engine.snapshot();
    }
    start(RestoredState { below, ..loaded }, Vec::new())
}

#[cfg(test)]
mod tests {
    use paxos::Configuration;

    use super::*;
    use crate::engine::tests::{entry, write};
    use crate::log::entry::Head;

    fn ballot(round: u64) -> Ballot {
        Ballot { configuration: 0, round, node: NodeId(1) }
    }

    fn set(value: &str) -> Value {
        write(1, &["SET", "k", value])
    }

    fn run(from: u64, values: &[&str]) -> Vec<(Slot, Value)> {
        (from..).zip(values).map(|(slot, value)| (Slot(slot), set(value))).collect()
    }

    /// Each slot must get its chosen value. If none is known to be chosen, it must get the value
    /// with the highest ballot on any disk. The order of the disks must make no difference.
    #[test]
    fn slot_gets_the_chosen_value_or_the_highest_ballot() {
        let slot = Slot;
        let one = [
            Record::Accepted { slot: slot(5), ballot: ballot(1), value: set("old") },
            Record::Accepted { slot: slot(6), ballot: ballot(9), value: set("never chosen") },
            Record::Accepted { slot: slot(7), ballot: ballot(1), value: set("seven") },
            Record::ChosenRange { from: slot(7), below: slot(8) },
        ];
        let other = [
            Record::Accepted { slot: slot(5), ballot: ballot(2), value: set("new") },
            Record::Chosen { slot: slot(6), value: set("chosen") },
            Record::Accepted { slot: slot(9), ballot: ballot(2), value: set("nine") },
        ];
        for disks in [[&one[..], &other], [&other, &one]] {
            let mut log = Log::default();
            for record in disks.into_iter().flatten() {
                log.add(record.clone());
            }
            let (entries, merged) = log.decide(slot(5), 0);
            let expected = [run(5, &["new", "chosen", "seven"]), run(9, &["nine"])];
            assert_eq!(entries, expected.concat());
            let expected = Merged { below: 10, unconfirmed: 2, missing: 1, ..Merged::default() };
            assert_eq!(merged, expected);
        }
    }

    /// The snapshot of a disk is lost, and only a few log entries are left, with billions of
    /// missing slots between them. The result must not need memory for the missing slots.
    #[test]
    fn slots_of_a_lost_snapshot_are_skipped_and_counted() {
        let [first, last, trimmed] = [1 << 40, 1 << 41, 1 << 42].map(Slot);
        let mut log = Log::default();
        log.add(Record::Chosen { slot: first, value: set("first") });
        log.add(Record::Chosen { slot: last, value: set("last") });
        log.add(Record::TrimmedBelow(trimmed));
        assert_eq!(log.records(last).last(), Some(&Record::TrimmedBelow(trimmed)));
        let (entries, merged) = log.decide(Slot(5), 0);
        assert_eq!(entries, [(first, set("first")), (last, set("last"))]);
        let (missing, missing_last) = (trimmed.0 - 5 - 2, trimmed.0 - last.0 - 1);
        let expected = Merged { below: trimmed.0, missing, missing_last, ..Merged::default() };
        assert_eq!(merged, expected);
    }

    fn configuration(number: u32, slot: u64) -> Configuration {
        Configuration { number, slot: Slot(slot), ..Configuration::default() }
    }

    fn accepted(slot: u64, configuration: u32, round: u64) -> Record {
        let ballot = Ballot { configuration, ..ballot(round) };
        Record::Accepted { slot: Slot(slot), ballot, value: write(slot, &["SET", "k", "v"]) }
    }

    fn slots(entries: &[(Slot, Value)]) -> Vec<u64> {
        entries.iter().map(|(slot, _)| slot.0).collect()
    }

    /// The log has lost the slots 6 to 9. Slot 7 held a new configuration, which may have raised
    /// the store version. The entries in slots 10 and 11 must be applied with this configuration.
    /// If no disk knows the configuration, these entries cannot be applied, and must be reported as
    /// lost.
    #[test]
    fn entries_after_a_gap_need_the_configuration_in_effect() {
        let lost = [accepted(5, 0, 1), accepted(10, 1, 2), accepted(11, 1, 2)];
        for is_known in [true, false] {
            let mut log = Log::default();
            lost.iter().for_each(|record| log.add(record.clone()));
            if is_known {
                log.add(Record::Configuration(configuration(1, 7)));
            }
            let (entries, merged) = log.decide(Slot(5), 0);
            let expected = match is_known {
                true => Merged { unconfirmed: 3, missing: 3, ..Merged::default() },
                false => Merged {
                    unconfirmed: 1,
                    missing: 6,
                    missing_last: 6,
                    unusable: 2,
                    ..Merged::default()
                },
            };
            assert_eq!(merged, Merged { below: 12, ..expected });
            assert_eq!(slots(&entries), if is_known { vec![5, 7, 10, 11] } else { vec![5] });
            let loaded = RestoredState::nothing(Configuration::default());
            let engine =
                apply((NodeId(1), &Behaviour::default()), loaded, &entries, Slot(12)).unwrap();
            assert_eq!(engine.configuration_in_effect().number, u32::from(is_known));
        }
    }

    /// A damaged journal has lost the slots 6 to 9, and slot 7 may have held a new configuration
    /// with another store version. The journal still holds chosen values of later slots, but these
    /// records have no ballot. They must not be applied with the old configuration. But they must
    /// be applied if another disk holds the lost slots.
    #[test]
    fn chosen_values_after_a_gap_in_a_damaged_journal_are_not_applied() {
        let chosen = |slot| Record::Chosen { slot: Slot(slot), value: set("v") };
        for is_known in [true, false] {
            let mut log = Log::default();
            [5, 10, 11].into_iter().for_each(|slot| log.add_salvaged(chosen(slot)));
            // A value that was never chosen must not replace a chosen one.
            log.add(accepted(10, 0, 9));
            if is_known {
                (6..10).for_each(|slot| log.add(chosen(slot)));
            }
            let (entries, merged) = log.decide(Slot(5), 0);
            let (missing, unusable) = if is_known { (0, 0) } else { (6, 2) };
            let expected =
                Merged { below: 12, missing, missing_last: missing, unusable, unconfirmed: 0 };
            assert_eq!(merged, expected);
            assert_eq!(slots(&entries), if is_known { (5..12).collect() } else { vec![5] });
            assert!(entries.iter().all(|(_, value)| *value == set("v")));
        }
    }

    /// The slots 6 to 9 are lost. One disk has accepted a value in slot 10, and a damaged journal
    /// shows that this value was chosen. The ballot of the accepted value shows the configuration,
    /// so the value must be applied if this configuration is known.
    #[test]
    fn chosen_value_of_a_damaged_journal_gets_the_configuration_of_the_accepted_value() {
        for (configuration, is_usable) in [(0, true), (1, false)] {
            let accepted = accepted(10, configuration, 1);
            let Record::Accepted { slot, value, .. } = accepted.clone() else { unreachable!() };
            let chosen = Record::Chosen { slot, value };
            for is_damaged_first in [true, false] {
                let mut log = Log::default();
                if is_damaged_first {
                    log.add_salvaged(chosen.clone());
                }
                log.add(accepted.clone());
                if !is_damaged_first {
                    // `paxosctl recover` combines the logs on one host. If the damaged disk is on
                    // another host, its log arrives as the list that `records` returns.
                    let mut damaged = Log::default();
                    damaged.add_salvaged(chosen.clone());
                    damaged.records(Slot(5)).into_iter().for_each(|record| log.add(record));
                }
                // A value that was never chosen must not replace a chosen one.
                let ballot = Ballot { configuration, ..ballot(9) };
                log.add(Record::Accepted { slot, ballot, value: set("never chosen") });
                let (entries, merged) = log.decide(Slot(5), 0);
                assert_eq!(slots(&entries), if is_usable { vec![10] } else { vec![] });
                assert!(entries.iter().all(|(_, value)| *value != set("never chosen")));
                assert_eq!((merged.unusable, merged.unconfirmed), (u64::from(!is_usable), 0));
            }
        }
    }

    /// A damaged journal holds a chosen value, and another disk holds a value that was accepted in
    /// a newer configuration but never chosen. The chosen value must be used, whichever disk is
    /// read first.
    #[test]
    fn chosen_value_of_a_damaged_journal_outranks_a_newer_configuration() {
        let chosen = accepted(10, 0, 1);
        let Record::Accepted { slot, value, .. } = chosen.clone() else { unreachable!() };
        let mut damaged = Log::default();
        damaged.add(chosen);
        damaged.add_salvaged(Record::Chosen { slot, value: value.clone() });
        let damaged = damaged.records(Slot(5));
        let ballot = Ballot { configuration: 1, ..ballot(9) };
        let other = vec![Record::Accepted { slot, ballot, value: set("never chosen") }];
        for disks in [[&damaged, &other], [&other, &damaged]] {
            let mut log = Log::default();
            disks.into_iter().flatten().for_each(|record| log.add(record.clone()));
            let (entries, _) = log.decide(Slot(5), 0);
            assert_eq!(entries, [(slot, value.clone())]);
        }
    }

    /// A new configuration is in slot 6. The entry in slot 7 has a lower ballot, so it was never
    /// chosen. It must be dropped, because its client may have got an error.
    #[test]
    fn entries_of_ballots_that_a_configuration_has_ended_are_dropped() {
        let id = BatchId::default();
        let value = Value::Configuration { id, configuration: configuration(1, 6) };
        let mut log = Log::default();
        log.add(Record::Accepted { slot: Slot(6), ballot: ballot(5), value });
        [accepted(5, 0, 5), accepted(7, 0, 3)].into_iter().for_each(|record| log.add(record));
        let (entries, merged) = log.decide(Slot(5), 0);
        assert_eq!(slots(&entries), [5, 6]);
        assert_eq!(merged, Merged { below: 7, unconfirmed: 2, ..Merged::default() });
    }

    /// The batches with the numbers 2 to 6 were in the lost slots. A copy of a batch is still void.
    #[test]
    fn entries_after_a_gap_continue_the_state_before_it() {
        let mut log = Log::default();
        for (number, slot) in [(0, 5), (1, 6), (7, (1 << 40) - 1), (7, 1 << 40)] {
            let value = entry(Head::default(), (1, number), [["APPEND", "k", "abcde"]]);
            log.add(Record::Chosen { slot: Slot(slot), value });
        }
        let (entries, merged) = log.decide(Slot(5), 0);
        let loaded = RestoredState::nothing(Configuration::default());
        let node = (NodeId(1), &Behaviour::default());
        let engine = apply(node, loaded, &entries, Slot(merged.below)).unwrap();
        assert_eq!(engine.first_unapplied(), Slot((1 << 40) + 1));
        assert_eq!(engine.data.store.peek(b"k").len(), 15);
    }

    #[test]
    fn disk_without_entries_after_its_snapshot_adds_nothing() {
        let (entries, merged) = Log::default().decide(Slot(12), 0);
        assert_eq!((entries, merged), (vec![], Merged { below: 12, ..Merged::default() }));
    }
}
