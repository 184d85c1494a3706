//! Fault injection through `paxos-node admin chaos …`, for faults that a test cannot cause from
//! outside the process. A node allows it only if its settings contain `chaos = true`. A fault
//! clears after the requested duration, even if the operator has lost the connection to the host.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail};
use api::admin::Fault;
use paxos::{NodeId, Now};
use serde_json::{Value, json};

use super::ConsensusThread;
use crate::mailboxes::ControlRequest;
use crate::os::clock;

/// When each active fault expires, keyed by its name in the `paxos_chaos_active` metric.
pub(super) type Faults = BTreeMap<&'static str, u64>;

impl ConsensusThread {
    pub(super) fn inject(&mut self, now: Now, fault: &Fault) -> Result<Value> {
        if !self.setup.config.behaviour.chaos {
            bail!(
                "fault injection is disabled on this node. To enable it on a test cluster, set \
                 `chaos = true` in the cluster's preset"
            );
        }
        let until_us = |seconds: u64| now.mono_us + 1_000_000 * seconds;
        match *fault {
            Fault::Partition { ref from, seconds } => {
                self.faults.insert("partition", until_us(seconds));
                self.connections.ignore(&Vec::from_iter(from.iter().copied().map(NodeId)));
            }
            Fault::Disk { slower_ms, seconds } => {
                self.faults.insert("disk", until_us(seconds));
                self.log_writer.state.slow_down(Duration::from_millis(slower_ms));
            }
            Fault::Clock { off_ms, seconds } => {
                self.faults.insert("clock", until_us(seconds));
                clock::set_wall_offset_ms(off_ms);
            }
            Fault::Data { seconds } => {
                self.setup.mailboxes.request(ControlRequest::Sleep(Duration::from_secs(seconds)));
            }
            Fault::Consensus { seconds } => std::thread::sleep(Duration::from_secs(seconds)),
            Fault::Heal => self.heal(u64::MAX),
        }
        tracing::warn!(?fault, "fault injection");
        // Read the clock again, because the new fault may have changed the wall time.
        self.publish(clock::now());
        Ok(json!({ "active": Vec::from_iter(self.faults.keys()) }))
    }

    pub(super) fn heal(&mut self, now_us: u64) {
        while let Some((&kind, _)) = self.faults.iter().find(|(_, until_us)| now_us >= **until_us) {
            self.faults.remove(kind);
            match kind {
                "partition" => self.connections.ignore(&[]),
                "disk" => self.log_writer.state.slow_down(Duration::ZERO),
                _ => clock::set_wall_offset_ms(0),
            }
            tracing::warn!(kind, "fault injection ended; this node is back to normal");
        }
    }
}
