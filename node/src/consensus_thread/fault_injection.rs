//! Faults that are injected on purpose with `paxos-node admin chaos …`, because a test cannot cause
//! them from outside the process. A node injects faults only if its settings say `chaos =
//! true`. A fault ends after the requested time, even if the operator has lost the connection to
//! the host.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail};
use paxos::{NodeId, Now};
use serde_json::{Value, json};

use super::ConsensusThread;
use super::admin::{invalid, number};
use crate::mailboxes::Order;
use crate::os::clock;

/// Maximum additional delay of a sync. A longer delay would look like a failed disk.
const SLOWER_MS_MAX: u64 = 10_000;
/// Maximum error of the wall clock that can be injected: two years.
const CLOCK_OFF_MS_MAX: u64 = 2 * 366 * 24 * 3_600_000;
const SECONDS_MAX: u64 = 3_600;

/// When each active fault ends, by its name in the metric `paxos_chaos_active`.
pub(super) type Faults = BTreeMap<&'static str, u64>;

impl ConsensusThread {
    pub(super) fn inject(&mut self, now: Now, args: &[&str]) -> Result<Value> {
        if !self.setup.config.behaviour.chaos {
            bail!(
                "fault injection is not allowed on this node. To allow it on a test cluster, write \
                 `chaos = true` into the preset of the cluster"
            );
        }
        let until_us = |seconds| -> Result<u64> {
            Ok(now.mono_us + 1_000_000 * number("SECONDS", seconds, 1..=SECONDS_MAX)?)
        };
        match *args {
            ["partition", ids, seconds] => {
                let id = |id| Ok(NodeId(number("ID", id, 1..=u32::MAX.into())? as u32));
                let peers = ids.split(',').map(id).collect::<Result<Vec<NodeId>>>()?;
                self.faults.insert("partition", until_us(seconds)?);
                self.links.ignore(&peers);
            }
            ["disk", ms, seconds] => {
                let slower = Duration::from_millis(number("MS", ms, 1..=SLOWER_MS_MAX)?);
                self.faults.insert("disk", until_us(seconds)?);
                self.log_writer.state.slow_down(slower);
            }
            ["clock", ms, seconds] => {
                let digits = ms.strip_prefix('-').unwrap_or(ms);
                let off_ms = number("MS", digits, 1..=CLOCK_OFF_MS_MAX)? as i64;
                self.faults.insert("clock", until_us(seconds)?);
                clock::set_wall_off_ms(if ms.starts_with('-') { -off_ms } else { off_ms });
            }
            ["data", seconds] => {
                let time = Duration::from_secs(number("SECONDS", seconds, 1..=SECONDS_MAX)?);
                self.setup.mailboxes.order(Order::Sleep(time));
            }
            ["consensus", seconds] => {
                std::thread::sleep(Duration::from_secs(number(
                    "SECONDS",
                    seconds,
                    1..=SECONDS_MAX,
                )?));
            }
            ["heal"] => self.heal(u64::MAX),
            _ => return Err(invalid("chaos")),
        }
        tracing::warn!(?args, "fault injection");
        // Read the clock again, because the new fault may have changed the wall time.
        self.publish(clock::now());
        Ok(json!({ "active": Vec::from_iter(self.faults.keys()) }))
    }

    pub(super) fn heal(&mut self, now_us: u64) {
        while let Some((&kind, _)) = self.faults.iter().find(|(_, until_us)| now_us >= **until_us) {
            self.faults.remove(kind);
            match kind {
                "partition" => self.links.ignore(&[]),
                "disk" => self.log_writer.state.slow_down(Duration::ZERO),
                _ => clock::set_wall_off_ms(0),
            }
            tracing::warn!(kind, "fault injection ended: this node works normally again");
        }
    }
}
