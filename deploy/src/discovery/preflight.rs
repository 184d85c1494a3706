//! Preflight checks: verifies that the hosts can run a cluster before anything is installed. Each
//! host reports its facts, measures its disk, and tests connectivity to the other hosts. The checks
//! leave no files behind.

mod backups;
mod connectivity;
mod evaluate;
mod obstacle;
pub mod offline;
mod selinux;
mod service;

use std::time::{SystemTime, UNIX_EPOCH};

use api::messages::Message;
use paxos_host::protocol::{Probe, ReadClock, RunProbe};
use serde::Serialize;

use crate::discovery::facts::{self, AllFacts, Facts};
use crate::error::Result;
use crate::remote::fleet::{Fleet, Member};

pub use connectivity::obstacle_from_here;
pub(crate) use connectivity::{blocked_peer_ports, connect_from_here};
pub use obstacle::Obstacle;
pub use service::{check_service, ensure_ports_available};

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub node: String,
    pub check: &'static str,
    pub result: Outcome,
    pub message: Message,
}

impl Finding {
    pub fn new(
        node: &str,
        check: &'static str,
        result: Outcome,
        message: impl Into<Message>,
    ) -> Self {
        Finding { node: node.to_owned(), check, result, message: message.into() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    Pass,
    Warn,
    Fail,
}

/// Everything that was collected about one host.
#[derive(Clone, Debug, Default)]
struct Inspection {
    facts: Facts,
    probe: Probe,
    /// How far the host's clock is ahead of this machine's clock, or negative if it is behind. The
    /// measurement error is at most `clock_error_ms`.
    clock_offset_ms: i64,
    clock_error_ms: i64,
}

/// How many times a measurement is taken. Only the best sample counts, because load on the machine
/// can skew individual samples.
const SAMPLES: usize = 4;
const SYNCS: usize = 200;

/// Reads a host's clock and current state, and runs the port and disk tests on it.
async fn inspect(member: Member) -> Result<Inspection> {
    let mut best_reading = read_clock(&member).await?;
    for _ in 1..SAMPLES {
        best_reading = best_reading.min(read_clock(&member).await?);
    }
    let (clock_error_ms, clock_offset_ms) = best_reading;
    let ports = member.host.ports().into_iter().map(|(_, port)| port).collect();
    let syncs = if member.host.is_node() { SYNCS } else { 0 };
    let request = RunProbe { listen: member.host.listen, ports, syncs };
    let probe = member.call("check whether the host can run a node", request).await?;
    Ok(Inspection { facts: facts::read(&member).await?, probe, clock_offset_ms, clock_error_ms })
}

/// Returns the maximum measurement error and the offset of the host's clock, in ms. The error comes
/// first so that the minimum of several results is the most accurate one.
async fn read_clock(member: &Member) -> Result<(i64, i64)> {
    let sent = now_ms();
    // Clamp the value so that a compromised host cannot cause an overflow.
    let time_ms = member.call("read the clock", ReadClock).await?.clamp(0, 1 << 60);
    let received = now_ms();
    Ok(((received - sent + 1) / 2, time_ms - (sent + received) / 2))
}

/// Returns the nodes whose clocks are far from this machine's, each with the number of milliseconds
/// by which its clock is ahead.
pub async fn find_wrong_clocks(fleet: &Fleet) -> Result<Vec<(String, i64)>> {
    let readings =
        fleet.all(hosts::Host::is_node, async |member| read_clock(&member).await).await?;
    let mut wrong = Vec::new();
    for (member, (error_ms, offset_ms)) in readings {
        if offset_ms.abs() - error_ms >= evaluate::CLOCK_FAIL_MS {
            wrong.push((member.host.name.to_string(), offset_ms));
        }
    }
    Ok(wrong)
}

/// Checks all connected hosts, and returns the findings and each host's discovered state. The
/// caller must report the unreachable hosts. With `allows_volatile`, a directory that does not
/// survive a reboot is only a warning.
pub async fn check(
    inventory: &hosts::Inventory,
    architectures: &[String],
    allows_volatile: bool,
    fleet: &Fleet,
) -> (Vec<Finding>, AllFacts) {
    let (mut findings, mut inspected_hosts) = (Vec::new(), Vec::new());
    for (member, outcome) in fleet.each(|_| true, inspect).await {
        match outcome {
            Ok(inspection) => {
                findings.extend(evaluate::check_host(
                    &member.host,
                    architectures,
                    allows_volatile,
                    &inspection,
                ));
                inspected_hosts.push((member.host.clone(), inspection));
            }
            Err(error) => findings.push(Finding::new(
                &member.host.name,
                "probe",
                Outcome::Fail,
                error.to_string(),
            )),
        }
    }
    findings.extend(evaluate::check_across_hosts(&inspected_hosts));
    findings.extend(backups::check(inventory, fleet).await);
    findings.extend(connectivity::check(inventory, fleet).await);
    let inventory_order = |finding: &Finding| {
        inventory.hosts.iter().position(|host| host.name == finding.node).unwrap_or(usize::MAX)
    };
    findings.sort_by_key(inventory_order);
    (
        findings,
        inspected_hosts.into_iter().map(|(host, inspection)| (host.id, inspection.facts)).collect(),
    )
}

fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}
