//! The scheduled backup job on a host: the settings it gets from `paxosctl`, and the status it
//! reports. All timestamps come from the hosts' wall clocks, in milliseconds since the Unix epoch.

use serde::{Deserialize, Serialize};

/// Maximum amount by which another host's clock may be ahead of the local clock.
const CLOCK_ERROR_MS_MAX: u64 = 60_000;

/// The contents of `backup.json` on a host. Contains no secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    pub every_ms: u64,
    /// The user's upload command and its arguments. The command reads the backup from stdin.
    pub send: Vec<String>,
    /// A random id that is set while `paxosctl up` tests these settings. A new id makes the job
    /// send a backup immediately.
    #[serde(rename = "trial")]
    pub test_id: Option<String>,
}

/// The status of one host's backup job, including the newest backup that other members have
/// reported. Part of `/status`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub every_ms: u64,
    /// The newest backup that this host knows of, from any member.
    pub newest: Option<Success>,
    /// Start time of this host's last attempt, or 0 if there has been none.
    pub attempt_ms: u64,
    pub is_running: bool,
    /// `Some` if this host's last completed attempt failed.
    pub failure: Option<Failure>,
    /// The [`Settings::test_id`] of the last completed attempt.
    #[serde(rename = "trial")]
    pub test_id: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Success {
    /// Start time of the attempt. The backup holds the data as of this time.
    pub time_ms: u64,
    pub file: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    pub kind: FailureKind,
    /// Why the backup failed, including the last lines of the upload command's output.
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FailureKind {
    NoSnapshot,
    CommandNotStarted,
    CommandFailed,
    TimeLimit,
    /// A failure kind that was added in a newer release.
    #[serde(other)]
    Other,
}

impl FailureKind {
    /// Each kind with its label in the metric `paxos_backup_failed`.
    pub const LABELS: [(FailureKind, &str); 4] = [
        (FailureKind::NoSnapshot, "no_snapshot"),
        (FailureKind::CommandNotStarted, "command_not_started"),
        (FailureKind::CommandFailed, "command_failed"),
        (FailureKind::TimeLimit, "time_limit"),
    ];

    pub fn because(self, reason: impl Into<String>) -> Failure {
        Failure { kind: self, reason: reason.into() }
    }
}

impl Report {
    /// Returns the newest backup, unless its timestamp is in the future. Without this check, one
    /// host with a wrong clock could make backups look fresh for years.
    pub fn newest_at(&self, now_ms: u64) -> Option<&Success> {
        self.newest.as_ref().filter(|it| it.time_ms <= now_ms.saturating_add(CLOCK_ERROR_MS_MAX))
    }
}
