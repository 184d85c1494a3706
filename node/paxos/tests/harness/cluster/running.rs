//! Runs a cluster without random faults, for tests that do not need the seeded simulator.

use paxos::{NodeId, Settings};

use super::Cluster;

const MS: u64 = 1_000;

impl Cluster {
    /// Starts a three-node cluster with leases of `lease_ms`; 0 disables leases.
    pub fn three_nodes(lease_ms: u64) -> Cluster {
        let mut cluster = Cluster::new((3, 0, 0), |id| {
            let mut settings = Settings::new(id, 0, u64::from(id.0));
            settings.lease_terms.lease_us = MS * lease_ms;
            settings
        });
        cluster.ids().into_iter().for_each(|id| cluster.start(id));
        cluster
    }

    /// Simulates `ms` milliseconds. Each node ticks every `tick_ms`, staggered from the others. The
    /// `isolated` nodes neither send nor receive.
    pub fn run(&mut self, ms: u64, tick_ms: u64, isolated: &[NodeId]) {
        for _ in 0..ms {
            self.run_without_ticks(isolated);
            for id in self.ids() {
                if (self.time_us / MS + u64::from(id.0)).is_multiple_of(tick_ms) {
                    self.tick(id);
                }
            }
        }
    }

    /// Simulates one millisecond without ticks. All messages and snapshots arrive, then all disks
    /// sync.
    pub fn run_without_ticks(&mut self, isolated: &[NodeId]) {
        let are_linked = |one, other| !isolated.contains(&one) && !isolated.contains(&other);
        self.time_us += MS;
        for envelope in std::mem::take(&mut self.outbox) {
            if are_linked(envelope.from, envelope.to) {
                self.deliver(envelope);
            }
        }
        for (from, to) in std::mem::take(&mut self.snapshots_wanted) {
            let newest = self.node(from).disk.snapshots.last().cloned();
            if let Some(snapshot) = newest.filter(|_| are_linked(from, to)) {
                self.install(to, snapshot);
            }
        }
        self.ids().into_iter().for_each(|id| self.sync_all(id));
    }

    pub fn sync_all(&mut self, id: NodeId) {
        let end = self.node(id).disk.end();
        self.sync(id, end);
    }
}
