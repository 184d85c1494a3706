//! Tracks the memory used by the log, so that querying it does not require scanning all entries, of
//! which there may be millions.

use std::collections::BTreeMap;

use crate::ballot::Slot;
use crate::message::Value;

/// Approximate map and allocator overhead per entry, in addition to its value.
const ENTRY_BYTES: u64 = 256;
const SECTION_SLOTS: u64 = 256;

/// Returns the approximate memory used by a log entry with this value.
pub fn entry_bytes(value: &Value) -> u64 {
    ENTRY_BYTES + value.len_bytes() as u64
}

#[derive(Clone, Debug, Default)]
pub(crate) struct LogSize {
    /// The size of the entries in each section of `SECTION_SLOTS` slots, keyed by its first slot.
    sections: BTreeMap<Slot, u64>,
    /// The sum of all sections. A node needs it in every iteration.
    pub(crate) total: u64,
}

impl LogSize {
    /// Adds `value`'s size to the total for `slot`'s section, and subtracts the size of `previous`,
    /// the value that it replaces.
    pub(crate) fn add(&mut self, slot: Slot, value: &Value, previous: Option<&Value>) {
        let section = self.sections.entry(Slot(slot.0 - slot.0 % SECTION_SLOTS)).or_default();
        for bytes in [section, &mut self.total] {
            *bytes = (*bytes + entry_bytes(value)).saturating_sub(previous.map_or(0, entry_bytes));
        }
    }

    /// Subtracts the sizes of the entries below `first_kept`. `removed` yields those entries in
    /// descending slot order.
    pub(crate) fn trim<'a>(
        &mut self,
        first_kept: Slot,
        removed: impl Iterator<Item = (Slot, &'a Value)>,
    ) {
        let section = Slot(first_kept.0 - first_kept.0 % SECTION_SLOTS);
        while let Some(first) = self.sections.first_entry().filter(|it| *it.key() < section) {
            self.total -= first.remove();
        }
        for (_, value) in removed.take_while(|(slot, _)| *slot >= section) {
            *self.sections.get_mut(&section).expect("the entry was counted") -= entry_bytes(value);
            self.total -= entry_bytes(value);
        }
    }

    /// Returns the first slot of the section after `slot`'s, and the total size of all entries from
    /// there on. The caller adds the few remaining entries in `slot`'s own section.
    pub(crate) fn bytes_after(&self, slot: Slot) -> (Slot, u64) {
        let next = Slot((slot.0 - slot.0 % SECTION_SLOTS).saturating_add(SECTION_SLOTS));
        (next, self.sections.range(next..).map(|(_, bytes)| bytes).sum())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::acceptor::Acceptor;
    use crate::ballot::{Ballot, NodeId};
    use crate::message::BatchId;

    /// The tracked size must stay exact when entries arrive out of order, some are replaced, and
    /// the log is trimmed between rounds.
    #[test]
    fn size_is_exact_in_any_order_of_arrival() {
        let mut acceptor = Acceptor::new(Ballot::ZERO, BTreeMap::new(), Slot::FIRST);
        for round in 1..=3 {
            let ballot = Ballot { configuration: 0, round, node: NodeId(1) };
            for step in 0..1_000 {
                let payload = vec![0; (step * round % 7 * 20_000) as usize].into();
                let value = Value::Batch { id: BatchId::default(), payload };
                acceptor.accept(ballot, Slot(1 + step * 617 % 1_000), &value);
            }
            acceptor.trim(Slot(round * 200));
            for from in [0, 1, 255, 256, 399, 400, 401, 512, 777, 1_000, 1_001, u64::MAX] {
                let entries = (from..=1_000).filter_map(|slot| acceptor.entry(Slot(slot)));
                let bytes: u64 = entries.map(|entry| entry_bytes(&entry.value)).sum();
                assert_eq!(acceptor.memory_from(Slot(from)), bytes, "from {from}, round {round}");
            }
        }
    }
}
