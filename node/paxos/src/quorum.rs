//! Vote counting. A quorum is a majority of the voters in one configuration.

use rules::{required, rule};

use crate::ballot::NodeId;
use crate::configuration::Configuration;

/// The nodes that have voted for one Prepare, Accept or read round, sorted by id. Each node counts
/// once, even if it replies several times (PITFALLS 15).
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Tally(Vec<NodeId>);

impl Tally {
    pub(crate) fn add(&mut self, node: NodeId) {
        if rule!(EachNodeVotesOnce, self.contains(node)) {
            return;
        }
        let index = self.0.partition_point(|other| *other < node);
        self.0.insert(index, node);
    }

    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.0.binary_search(&node).is_ok()
    }

    pub(crate) fn has_quorum(&self, configuration: &Configuration) -> bool {
        let is_voter = |node: &&NodeId| required!(OnlyVotersCount, configuration.is_voter(**node));
        self.0.iter().filter(is_voter).count() >= configuration.quorum_size()
    }
}
