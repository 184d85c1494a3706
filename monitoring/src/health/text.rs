//! The wording of a [`ClusterStatus`], shared by the terminal and the status page.

use api::format::{duration, group_digits, millis, pluralize, size, summarize_names};
use api::silence::Silence;
use api::status::{NodeStatus, Traffic};

use super::services::{self, ServiceState};
use super::{ClusterStatus, Health, Leader, Row, State};
use crate::sample::{Failure, ServiceSample};

impl ClusterStatus {
    /// Returns one sentence with the verdict and its reason, such as `prod is degraded: it serves
    /// requests, but cannot lose another node`.
    pub fn headline(&self) -> String {
        let verdict = match self.verdict {
            Health::Unknown => "in an unknown state".to_owned(),
            verdict => verdict.to_string(),
        };
        format!("{} is {verdict}: {}", self.cluster, self.explanation())
    }

    /// Returns the headline's reason for the verdict. It ends with the parts that were not checked.
    pub fn explanation(&self) -> String {
        let mut text = match self.verdict {
            Health::Healthy if self.headroom == 0 => {
                "it serves requests, but cannot lose a node".to_owned()
            }
            Health::Healthy => {
                format!("it serves requests and can lose {}", pluralize(self.headroom, "node"))
            }
            Health::Degraded => {
                format!("it serves requests, but {}", self.impacts().join(", and "))
            }
            Health::Unavailable => self.why_unavailable(),
            Health::Unknown => {
                let read_count = self.up - self.unreadable;
                format!("{read_count} of {} could be read", pluralize(self.total, "node"))
            }
            Health::Divergent => "clients may read incorrect data".to_owned(),
        };
        if let Some(impact) = self.services.monitor_impact()
            && self.verdict != Health::Degraded
        {
            text += &format!(", and {impact}");
        }
        if let Some(unchecked) = self.services.unchecked() {
            text += &format!(" ({unchecked})");
        }
        text
    }

    /// Returns the clauses that explain why a cluster that serves requests is degraded.
    fn impacts(&self) -> Vec<String> {
        let mut impacts = Vec::from_iter(self.rejects_writes.then(|| "rejects writes".to_owned()));
        let full_headroom = self.voters.saturating_sub(self.voters / 2 + 1);
        if self.unreadable > 0 {
            impacts
                .push(format!("{} cannot be read from here", pluralize(self.unreadable, "node")));
        } else if self.headroom < full_headroom {
            impacts.push(match self.headroom {
                0 => "cannot lose another node".to_owned(),
                count => format!("can lose only {}", pluralize(count, "more node")),
            });
        }
        let is_unready = self.standalone_gateways.iter().any(|it| it.obstacle.is_some());
        let standalone = is_unready.then(|| "a standalone gateway is not ready".to_owned());
        impacts.extend(self.services.gateway_impact().or(standalone));
        impacts.extend(self.services.monitor_impact().map(str::to_owned));
        if impacts.is_empty() {
            let is_firing = self.services.alerts().and_then(services::firing).is_some();
            let impact = if is_firing { "a critical alert is firing" } else { "needs attention" };
            impacts.push(impact.to_owned());
        }
        impacts
    }

    fn why_unavailable(&self) -> String {
        if self.up == self.unreadable {
            return "no node is serving requests".to_owned();
        }
        if self.voters_missing == 0 {
            return "it has no working leader".to_owned();
        }
        let quorum = self.voters / 2 + 1;
        let responding = quorum - self.voters_missing;
        let verb = if responding == 1 { "responds" } else { "respond" };
        format!("{responding} of {} voters {verb}, but a quorum needs {quorum}", self.voters)
    }

    /// Returns the name and the current value of leader changes, chosen slots and replication lag.
    pub fn statistics(&self) -> [(&'static str, String); 3] {
        let unknown = || "unknown".to_owned();
        let if_read =
            |value: u64| if self.up > self.unreadable { group_digits(value) } else { unknown() };
        let lag = |slots: u64| {
            format!("{} {}", group_digits(slots), if slots == 1 { "slot" } else { "slots" })
        };
        [
            ("leader changes", if_read(self.leader_changes)),
            ("chosen slots", if_read(self.chosen_slot)),
            ("replication lag", self.replication_lag_slots.map_or_else(unknown, lag)),
        ]
    }

    /// Returns the number of commands that reached a node in the last minute, and their latency.
    pub fn load(&self) -> Option<String> {
        let Traffic { commands, failed, p99_us } = self.last_minute?;
        let count = format!("{} in the last minute", pluralize(commands as usize, "command"));
        let none_failed = if failed == 0 { ", none failed" } else { "" };
        Some(match p99_us {
            _ if commands == 0 => count,
            Traffic::P99_US_MAX.. => format!("{count}, p99 above 8s{none_failed}"),
            _ => format!("{count}, p99 under {}{none_failed}", millis(p99_us)),
        })
    }

    /// Returns what applications felt as errors in the last minute, if anything. A gateway reports
    /// an error by closing the connection, and no node sees that.
    pub fn failures(&self) -> Option<String> {
        let statuses = self.services.samples.iter().filter_map(|it| it.outcome.as_ref().ok());
        let closed = statuses.fold(0, |sum, it| it.recently_closed_count.saturating_add(sum));
        let counts = [
            (self.last_minute.unwrap_or_default().failed, "command", "failed"),
            (closed, "connection", "closed by gateways"),
        ];
        let counts = counts.into_iter().filter(|(count, ..)| *count > 0);
        let texts =
            counts.map(|(count, noun, end)| format!("{} {end}", pluralize(count as usize, noun)));
        let text = Vec::from_iter(texts).join(" and ");
        (!text.is_empty()).then(|| format!("{text} in the last minute"))
    }

    /// Returns short items about the nodes, the leader, the data, the history, the backups and the alerts.
    pub fn facts(&self) -> Vec<String> {
        let mut facts = Vec::new();
        if self.verdict != Health::Unknown {
            facts.push(format!("nodes {}/{} up", self.up, self.total));
        }
        if let Some(Leader { name, for_ms, .. }) = &self.leader {
            facts.push(format!("leader {name} (for {})", duration(*for_ms)));
        }
        if self.up > self.unreadable {
            facts.push(match self.store_limit_bytes {
                0 => format!("data {}", size(self.store_bytes)),
                limit => format!("data {} of {}", size(self.store_bytes), size(limit)),
            });
        }
        facts.extend(self.failures());
        facts.extend(self.history_ms.map(|ms| format!("history {}", duration(ms))));
        facts.extend(match &self.backup {
            Some(backups) => Some(backups.summary()),
            None => (!self.partial).then(|| "no scheduled backup leaves the hosts".to_owned()),
        });
        if let Some(alerts) = self.services.alerts() {
            // A monitor that is not ready may merely be unable to list its receivers.
            let is_ready =
                self.services.monitor().is_some_and(|it| it.state() == ServiceState::Ready);
            facts.extend(match &alerts.receivers[..] {
                [] => is_ready.then(|| "no alert receivers".to_owned()),
                names => Some(format!("alerts go to {:.100}", summarize_names(names, names.len()))),
            });
            facts.extend(services::firing(alerts).map(|names| format!("firing: {names}")));
        }
        if let silences @ [_, ..] = self.services.silences() {
            let names = summarize_names(silences.iter().map(Silence::describe), silences.len());
            facts.push(format!("silenced: {names}"));
        }
        let risks = Vec::from_iter(self.insecure.iter().map(|setting| describe_risk(setting)));
        facts.extend((!risks.is_empty()).then(|| format!("INSECURE: {}", risks.join(", "))));
        facts
    }
}

/// Explains the security risk of a setting listed in [`ClusterStatus::insecure`].
fn describe_risk(setting: &str) -> &str {
    match setting {
        NodeStatus::OPEN_CLIENTS => "clients need no password",
        NodeStatus::PLAIN_PEERS => "traffic between nodes is not encrypted",
        NodeStatus::PLAIN_CLIENTS => "clients need no TLS",
        other => other,
    }
}

impl Row {
    /// Returns the node's role in the protocol, or `None` if its status could not be read.
    pub fn role_text(&self) -> Option<&'static str> {
        match self.state {
            State::Leader => Some("leader"),
            State::Follower => Some("follower"),
            State::Candidate => Some("candidate"),
            State::Learner => Some("learner"),
            _ => None,
        }
    }

    pub fn state_text(&self) -> &'static str {
        match self.state {
            State::Leader | State::Follower | State::Candidate | State::Learner => {
                if self.reason.is_some() { "unhealthy" } else { "up" }
            }
            State::NonMember => "non-member",
            State::Loading => "loading",
            State::Crashing => "crashing",
            State::Unreadable => "unreadable",
            State::NoResponse => "no response",
            State::Unreachable => "unreachable",
            State::Down if self.is_stopped => "stopped",
            State::Down => "down",
            State::Unexpected => "unexpected",
        }
    }
}

impl ServiceSample {
    pub fn state_text(&self) -> &'static str {
        match (self.state(), &self.outcome) {
            (_, Err(Failure::StoppedByOperator)) => "stopped",
            (_, Err(Failure::NotChecked(_))) => "not checked",
            (ServiceState::NoResponse, _) | (_, Err(Failure::NoResponse(_))) => "no response",
            (ServiceState::Ready, _) => "up",
            (ServiceState::NotReady, _) => "not ready",
            (ServiceState::Down, _) => "down",
            (ServiceState::Unreachable, _) => "unreachable",
            (ServiceState::Unknown, _) => "unreadable",
        }
    }
}
