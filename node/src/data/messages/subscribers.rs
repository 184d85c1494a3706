//! Which clients of this node have subscribed to which names.

use std::collections::BTreeSet;

use store::Topic;

use crate::data::clients::ClientId;
use crate::data::name_index::NameIndex;

/// An index for each topic.
#[derive(Debug, Default)]
pub(super) struct Subscribers([NameIndex; 3]);

impl Subscribers {
    pub(super) fn of(&self, topic: Topic) -> &NameIndex {
        &self.0[topic as usize]
    }

    pub(super) fn of_mut(&mut self, topic: Topic) -> &mut NameIndex {
        &mut self.0[topic as usize]
    }

    pub(super) fn is_empty(&self) -> bool {
        self.name_counts() == [0; 3]
    }

    pub(super) fn clients(&self) -> BTreeSet<ClientId> {
        self.0.iter().flat_map(NameIndex::clients).collect()
    }

    pub(super) fn name_counts(&self) -> [usize; 3] {
        self.0.each_ref().map(NameIndex::name_count)
    }

    pub(super) fn counts_of(&self, id: ClientId) -> [usize; 3] {
        self.0.each_ref().map(|index| index.count_of(id))
    }

    pub(super) fn bytes_of(&self, id: ClientId) -> usize {
        self.0.iter().map(|index| index.bytes_of(id)).sum()
    }
}
