use paxos::Configuration;

use super::*;
use crate::engine::tests::{entry, write};
use crate::log::entry::Head;

impl Log {
    fn add_salvaged(&mut self, record: Record) {
        if let Some(record) = weaken_salvaged_record(record) {
            self.add(record);
        }
    }
}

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
        let expected =
            MergeReport { below: 10, unconfirmed: 2, missing: 1, ..MergeReport::default() };
        assert_eq!(merged, expected);
    }
}

/// A disk's snapshot is lost, and only a few log entries remain, with billions of missing slots
/// between them. The missing slots must not use any memory.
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
    let expected =
        MergeReport { below: trimmed.0, missing, missing_last, ..MergeReport::default() };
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

/// The log has lost slots 6 to 9. Slot 7 held a new configuration, which may have raised the store
/// version. The entries in slots 10 and 11 must be applied with this configuration. If no disk
/// knows the configuration, these entries cannot be applied, and must be reported as lost.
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
            true => MergeReport { unconfirmed: 3, missing: 3, ..MergeReport::default() },
            false => MergeReport {
                unconfirmed: 1,
                missing: 6,
                missing_last: 6,
                unusable: 2,
                ..MergeReport::default()
            },
        };
        assert_eq!(merged, MergeReport { below: 12, ..expected });
        assert_eq!(slots(&entries), if is_known { vec![5, 7, 10, 11] } else { vec![5] });
        let loaded = RestoredState::empty(Configuration::default());
        let engine = apply((NodeId(1), &Behaviour::default()), loaded, &entries, Slot(12)).unwrap();
        assert_eq!(engine.configuration_in_effect().number, u32::from(is_known));
    }
}

/// A corrupt journal has lost slots 6 to 9, and slot 7 may have held a new configuration with a
/// different store version. The journal still holds chosen values for later slots, but those
/// records have no ballot. They must not be applied with the old configuration, but must be applied
/// if another disk holds the lost slots.
#[test]
fn chosen_values_after_a_gap_in_a_corrupt_journal_are_not_applied() {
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
            MergeReport { below: 12, missing, missing_last: missing, unusable, unconfirmed: 0 };
        assert_eq!(merged, expected);
        assert_eq!(slots(&entries), if is_known { (5..12).collect() } else { vec![5] });
        assert!(entries.iter().all(|(_, value)| *value == set("v")));
    }
}

/// Slots 6 to 9 are lost. One disk accepted a value in slot 10, and a corrupt journal shows that
/// this value was chosen. The accepted value's ballot identifies the configuration, so the value
/// must be applied if that configuration is known.
#[test]
fn salvaged_value_gets_the_configuration_of_the_accepted_value() {
    for (configuration, is_usable) in [(0, true), (1, false)] {
        let accepted = accepted(10, configuration, 1);
        let Record::Accepted { slot, value, .. } = accepted.clone() else { unreachable!() };
        let chosen = Record::Chosen { slot, value };
        for is_corrupt_first in [true, false] {
            let mut log = Log::default();
            if is_corrupt_first {
                log.add_salvaged(chosen.clone());
            }
            log.add(accepted.clone());
            if !is_corrupt_first {
                // `paxosctl recover` merges the logs on one host. If the corrupt disk is on another
                // host, its log arrives as the list that `records` returns.
                let mut corrupt = Log::default();
                corrupt.add_salvaged(chosen.clone());
                corrupt.records(Slot(5)).into_iter().for_each(|record| log.add(record));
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

/// A corrupt journal holds a chosen value, and another disk holds a value that was accepted in a
/// newer configuration but never chosen. The chosen value must be used, whichever disk is read
/// first.
#[test]
fn salvaged_value_outranks_a_newer_configuration() {
    let chosen = accepted(10, 0, 1);
    let Record::Accepted { slot, value, .. } = chosen.clone() else { unreachable!() };
    let mut corrupt = Log::default();
    corrupt.add(chosen);
    corrupt.add_salvaged(Record::Chosen { slot, value: value.clone() });
    let corrupt = corrupt.records(Slot(5));
    let ballot = Ballot { configuration: 1, ..ballot(9) };
    let other = vec![Record::Accepted { slot, ballot, value: set("never chosen") }];
    for disks in [[&corrupt, &other], [&other, &corrupt]] {
        let mut log = Log::default();
        disks.into_iter().flatten().for_each(|record| log.add(record.clone()));
        let (entries, _) = log.decide(Slot(5), 0);
        assert_eq!(entries, [(slot, value.clone())]);
    }
}

/// Slot 6 holds a new configuration. The entry in slot 7 has a lower ballot, so it was never
/// chosen. It must be dropped, because its client may have received an error.
#[test]
fn entries_from_ballots_superseded_by_a_configuration_are_dropped() {
    let id = BatchId::default();
    let value = Value::Configuration { id, configuration: configuration(1, 6) };
    let mut log = Log::default();
    log.add(Record::Accepted { slot: Slot(6), ballot: ballot(5), value });
    [accepted(5, 0, 5), accepted(7, 0, 3)].into_iter().for_each(|record| log.add(record));
    let (entries, merged) = log.decide(Slot(5), 0);
    assert_eq!(slots(&entries), [5, 6]);
    assert_eq!(merged, MergeReport { below: 7, unconfirmed: 2, ..MergeReport::default() });
}

/// Batches 2 to 6 were in the lost slots. Batch 7 must be executed despite the gap, but its
/// duplicate must not.
#[test]
fn entries_after_a_gap_continue_the_state_before_it() {
    let mut log = Log::default();
    for (number, slot) in [(0, 5), (1, 6), (7, (1 << 40) - 1), (7, 1 << 40)] {
        let value = entry(Head::default(), (1, number), [["APPEND", "k", "abcde"]]);
        log.add(Record::Chosen { slot: Slot(slot), value });
    }
    let (entries, merged) = log.decide(Slot(5), 0);
    let loaded = RestoredState::empty(Configuration::default());
    let node = (NodeId(1), &Behaviour::default());
    let engine = apply(node, loaded, &entries, Slot(merged.below)).unwrap();
    assert_eq!(engine.first_unapplied(), Slot((1 << 40) + 1));
    assert_eq!(engine.data.store.peek(b"k").len(), 15);
}

#[test]
fn disk_without_entries_after_its_snapshot_adds_nothing() {
    let (entries, merged) = Log::default().decide(Slot(12), 0);
    assert_eq!((entries, merged), (vec![], MergeReport { below: 12, ..MergeReport::default() }));
}
