//! Faults that are injected on purpose with `paxos-node admin chaos …`, because a test cannot cause
//! them from outside the process. A node injects faults only if its settings say `chaos =
//! true`. A fault ends after the requested time, even if the operator has lost the connection to
//! the host.

use std::time::Duration;

use anyhow::{Result, bail};
use paxos::{NodeId, Now};
use serde_json::{Value, json};

use super::ConsensusThread;
use super::admin::{invalid, number};
use crate::clock;
use crate::mailboxes::Order;

/// Maximum additional delay of a sync. A longer delay would look like a failed disk.
const SLOWER_MS_MAX: u64 = 10_000;
/// Maximum error of the wall clock that can be injected: two years.
const CLOCK_OFF_MS_MAX: u64 = 2 * 366 * 24 * 3_600_000;
const SECONDS_MAX: u64 = 3_600;

#[derive(Debug, Default)]
pub(super) struct FaultInjection {
    partition_until_us: Option<u64>,
    disk_until_us: Option<u64>,
    clock_until_us: Option<u64>,
}

impl FaultInjection {
    /// Names of the active faults, as in the metric `paxos_chaos_active`.
    pub(super) fn kinds(&self) -> Vec<String> {
        let kinds = [
            ("partition", self.partition_until_us),
            ("disk", self.disk_until_us),
            ("clock", self.clock_until_us),
        ];
        let active = kinds.into_iter().filter(|(_, until_us)| until_us.is_some());
        active.map(|(kind, _)| kind.to_owned()).collect()
    }
}

impl ConsensusThread {
    pub(super) fn inject(&mut self, now: Now, args: &[&str]) -> Result<Value> {
        if !self.setup.config.behaviour.chaos {
            bail!(
                "fault injection is not allowed on this node. To allow it on a test cluster, write \
                 `chaos = true` into the preset of the cluster"
            );
        }
        let until_us = |seconds| -> Result<Option<u64>> {
            Ok(Some(now.mono_us + 1_000_000 * number("SECONDS", seconds, 1..=SECONDS_MAX)?))
        };
        match *args {
            ["partition", ids, seconds] => {
                let id = |id| Ok(NodeId(number("ID", id, 1..=u32::MAX.into())? as u32));
                let peers = ids.split(',').map(id).collect::<Result<Vec<NodeId>>>()?;
                self.fault_injection.partition_until_us = until_us(seconds)?;
                self.links.ignore(&peers);
            }
            ["disk", ms, seconds] => {
                let slower = Duration::from_millis(number("MS", ms, 1..=SLOWER_MS_MAX)?);
                self.fault_injection.disk_until_us = until_us(seconds)?;
                self.log_writer.state.slow_down(slower);
            }
            ["clock", ms, seconds] => {
                let digits = ms.strip_prefix('-').unwrap_or(ms);
                let off_ms = number("MS", digits, 1..=CLOCK_OFF_MS_MAX)? as i64;
                self.fault_injection.clock_until_us = until_us(seconds)?;
                clock::set_wall_off_ms(if ms.starts_with('-') { -off_ms } else { off_ms });
            }
            ["data", seconds] => {
                let time = Duration::from_secs(number("SECONDS", seconds, 1..=SECONDS_MAX)?);
                self.setup.mailboxes.order(Order::Sleep(time));
            }
            ["heal"] => self.heal(u64::MAX),
            _ => return Err(invalid("chaos")),
        }
        tracing::warn!(?args, "fault injection");
        // Read the clock again, because the new fault may have changed the wall time.
        self.publish(clock::now());
        Ok(json!({ "active": self.fault_injection.kinds() }))
    }

    pub(super) fn heal(&mut self, now_us: u64) {
        let partition_until_us = &mut self.fault_injection.partition_until_us;
        if partition_until_us.take_if(|until_us| now_us >= *until_us).is_some() {
            self.links.ignore(&[]);
            tracing::warn!("fault injection ended: this node receives from all members again");
        }
        if self.fault_injection.disk_until_us.take_if(|until_us| now_us >= *until_us).is_some() {
            self.log_writer.state.slow_down(Duration::ZERO);
            tracing::warn!("fault injection ended: disk syncs have their normal speed again");
        }
        if self.fault_injection.clock_until_us.take_if(|until_us| now_us >= *until_us).is_some() {
            clock::set_wall_off_ms(0);
            tracing::warn!("fault injection ended: this node uses the machine's wall clock again");
        }
    }
}
