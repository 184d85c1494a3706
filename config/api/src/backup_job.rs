//! The job that sends backups from a host: the settings that `paxosctl` gives it, and what it reports.
//! All times are wall clocks of hosts, in milliseconds since 1970.

use serde::{Deserialize, Serialize};

/// The clock of another host may be ahead by this time.
const CLOCK_ERROR_MS_MAX: u64 = 60_000;

/// The file `backup.json` on a host. It holds no secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    pub every_ms: u64,
    /// The program that reads a backup from stdin, and its arguments.
    pub send: Vec<String>,
    /// A random word, while `paxosctl up` tries these settings. The job then sends a backup at once.
    #[serde(rename = "trial")]
    pub test_id: Option<String>,
}

/// What the job of one host has done and heard. It is a part of the page `/status`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub every_ms: u64,
    /// The newest backup of any member that this host knows of.
    pub newest: Option<Success>,
    /// When the last attempt of this host began. 0 before the first one.
    pub attempt_ms: u64,
    pub is_running: bool,
    /// `Some` if the last finished attempt of this host has failed.
    pub failure: Option<Failure>,
    /// The [`Settings::test_id`] of the last finished attempt.
    #[serde(rename = "trial")]
    pub test_id: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Success {
    /// When the attempt began. The data is from this time.
    pub time_ms: u64,
    pub file: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    pub kind: FailureKind,
    /// The cause, with the last output of the command.
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FailureKind {
    NoSnapshot,
    CommandNotStarted,
    CommandFailed,
    TimeLimit,
    /// A kind of a newer release.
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
    /// Returns the newest backup, unless its time is in the future. Otherwise, one wrong clock could
    /// make the backups look new for years.
    pub fn newest_at(&self, now_ms: u64) -> Option<&Success> {
        self.newest.as_ref().filter(|it| it.time_ms <= now_ms.saturating_add(CLOCK_ERROR_MS_MAX))
    }
}
