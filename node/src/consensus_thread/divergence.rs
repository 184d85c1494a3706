//! Exchanges state hashes with the peers (see `consensus/divergence.rs`).

use paxos::NodeId;

use super::ConsensusThread;
use crate::consensus::divergence::Divergence;
use crate::exchange::State;

impl ConsensusThread {
    pub(super) fn receive_states(&mut self, from: NodeId, states: Vec<State>) {
        trace(self.consensus.receive_states(from, states));
        if self.consensus.divergence.has_wanted() {
            self.send_states();
        }
    }

    pub(super) fn send_states(&mut self) {
        let (states, contradiction) = self.consensus.take_unsent_states();
        trace(contradiction);
        if states.is_empty() {
            return;
        }
        let members = self.consensus.configuration().members.keys();
        for peer in members.filter(|id| **id != self.setup.identity.id) {
            self.links.send_states(*peer, &states);
        }
    }
}

fn trace(contradiction: Option<Divergence>) {
    if let Some(contradiction) = contradiction {
        tracing::error!(
            %contradiction,
            "nodes have different data, although they applied the same log; `paxosctl status` \
             shows what to do"
        );
    }
}
