//! Supplies the measurements that the replica uses to detect a slow leader, and reports the
//! decision to step down.

use api::status::Resignation;
use paxos::{NodeId, Now, ResourceUsage};

use super::ConsensusThread;
use crate::os::clock;

impl ConsensusThread {
    pub(super) fn report_resource_usage(&mut self) {
        let members = self.consensus.configuration().members.keys();
        let peers = members.filter_map(|id| self.connections.counters(*id));
        let peer_bytes: u64 =
            peers.map(|peer| peer.sent_bytes.get() + peer.received_bytes.get()).sum();
        let network_bytes = peer_bytes + self.consensus.report.network_bytes;
        self.consensus
            .replica
            .set_resource_usage(ResourceUsage { cpu_us: clock::process_cpu_us(), network_bytes });
    }

    pub(super) fn on_resigning(&mut self, now: Now, to: NodeId, own_us: u64, successor_us: u64) {
        let waiting = self.tracker.load_meter.load().map_or(0.0, |load| load.waiting);
        let resignation = Resignation { time_ms: now.wall_ms, own_us, successor_us, waiting };
        let (name, successor) = (&self.setup.config.name, self.member_name(to));
        tracing::warn!(
            "{name} is stepping down as leader because {resignation}; {successor} is faster"
        );
        self.tracker.resignation = Some(resignation);
    }
}
