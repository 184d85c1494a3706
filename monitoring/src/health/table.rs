//! Formats a [`ClusterStatus`] as text. `ctl` adds colors and column widths.

use api::format::{duration, group_digits, mebibytes, millis, pluralize};

use super::{Backups, ClusterStatus, Health, Leader, Row, State};

/// The column headers for [`Row::cells`], except for the last column.
pub const COLUMNS: [&str; 10] =
    ["NODE", "HOST", "STATE", "BALLOT", "CHOSEN", "APPLIED", "LAG", "RTT", "FSYNC p99", "DISK"];
/// The header of the last column, which does not fit within 80 characters.
pub const VERSION_COLUMN: &str = "VERSION";

impl Health {
    /// Returns a sentence that explains this health verdict to clients and operators.
    pub fn meaning(self) -> &'static str {
        match self {
            Health::Healthy => "The cluster is serving requests with full redundancy.",
            Health::Degraded => "The cluster is serving requests, but needs attention.",
            Health::Unavailable => "The cluster is not serving requests.",
            Health::Unknown => {
                "Too few nodes are responding to tell whether the cluster is serving requests."
            }
            Health::Divergent => {
                "Two nodes contradict each other. Clients may read incorrect data."
            }
        }
    }
}

impl ClusterStatus {
    /// Returns the first line of `paxosctl status`.
    pub fn headline(&self) -> String {
        self.headline_segments().join("   ")
    }

    /// Returns the segments of `paxosctl status`'s first line: the cluster name, the health
    /// verdict, and the figures behind that verdict.
    pub fn headline_segments(&self) -> Vec<String> {
        let mut parts = vec![format!("cluster {}", self.cluster), self.verdict.to_string()];
        if self.verdict == Health::Unknown {
            let read_count = self.up - self.unreadable;
            parts.push(format!("{read_count} of {} could be read", pluralize(self.total, "node")));
        } else {
            parts.extend(self.rejects_writes.then(|| "writes are rejected".to_owned()));
            parts.push(format!("{}/{} up", self.up, self.total));
            parts.push(match &self.leader {
                Some(Leader { name, ballot, for_ms, .. }) => {
                    format!("leader {name} (ballot {ballot}, for {})", duration(*for_ms))
                }
                None => "no leader".to_owned(),
            });
            parts.push(format!("chosen {}", group_digits(self.chosen_slot)));
            if self.verdict != Health::Unavailable {
                parts.push(format!("can lose {} more", self.headroom));
            } else if self.voters > 0 && self.voters_missing > 0 {
                parts.push(format!("needs {}", pluralize(self.voters_missing, "more voter")));
            }
            if self.total > self.up {
                parts.push(format!("{} not responding", pluralize(self.total - self.up, "node")));
            }
            if self.unreadable > 0 {
                parts
                    .push(format!("{} not readable from here", pluralize(self.unreadable, "node")));
            }
            let has_any_status = self.up > self.unreadable;
            if has_any_status {
                parts.push(pluralize(self.leader_changes as usize, "leader change"));
                parts.push(match self.store_limit_bytes {
                    0 => format!("data {}", mebibytes(self.store_bytes)),
                    limit => {
                        format!("data {} of {}", mebibytes(self.store_bytes), mebibytes(limit))
                    }
                });
            }
        }
        parts.extend(self.backup.as_ref().map(Backups::summary));
        if !self.insecure.is_empty() {
            parts.push(format!("INSECURE: {}", self.insecure.join(", ")));
        }
        parts
    }
}

impl Row {
    /// Returns the cells for [`COLUMNS`] and [`VERSION_COLUMN`], with `-` for unknown values.
    pub fn cells(&self) -> Vec<String> {
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let lag = self.lag_slots.map(|slots| match self.lag_ms {
            Some(ms @ 1..) => format!("{slots}/{}", duration(ms)),
            _ => slots.to_string(),
        });
        let drift = if self.version_drift { " (drift)" } else { "" };
        vec![
            self.node.clone(),
            self.host.clone(),
            self.state_text(),
            or_dash(self.ballot.map(|ballot| ballot.to_string())),
            or_dash(self.chosen_slot.clone()),
            or_dash(self.applied_slot.clone()),
            or_dash(lag),
            or_dash(self.rtt_us.map(millis)),
            or_dash(self.sync_p99_us.map(millis)),
            or_dash(self.disk_used_percent.map(|percent| format!("{percent}%"))),
            or_dash(self.version.clone()) + drift,
        ]
    }

    /// Returns whether the table marks the node with `!`, which means that the node's status was
    /// read and shows it to be unhealthy.
    pub(super) fn is_marked_unhealthy(&self) -> bool {
        self.via.is_some() && self.reason.is_some()
    }

    pub(crate) fn state_text(&self) -> String {
        let word = match self.state {
            State::Leader => "LEADER",
            State::Follower => "follower",
            State::Candidate => "candidate",
            State::Learner => "learner",
            State::NonMember => "non-member",
            State::Loading => "loading",
            State::Crashing => "CRASHING",
            State::Unreadable => "unreadable",
            State::NoResponse => "no response",
            State::Unreachable => "unreachable",
            State::Down => "DOWN",
            State::Unexpected => "UNEXPECTED",
        };
        format!("{word}{}", if self.is_marked_unhealthy() { "!" } else { "" })
    }
}
