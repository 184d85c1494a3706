//! How long a gateway keeps serving when its machine shuts down.
//!
//! A shutdown signals the gateway and the applications at the same time, and an application may
//! need the gateway to exit cleanly: Sidekiq pushes its unfinished jobs back after 25 s. The units
//! of the applications are unknown, so they cannot be ordered. Instead, the gateway serves old and
//! new connections until it has been idle for [`IDLE_TIME`].

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// A gateway must have had no client for this long before it stops.
pub const IDLE_TIME: Duration = Duration::from_secs(2);
/// A gateway stops after this long even if it has clients. By default, systemd gives an application
/// 90 s to exit, and gives `systemd --user` 120 s to stop all its units.
pub const WAIT_MAX: Duration = Duration::from_secs(100);
/// The interval between calls to [`ClientWait::is_over`].
pub const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The `paxos-node` subcommand that waits until the processes of a deployed gateway may be stopped.
/// Installed systemd units contain this name.
pub const WAIT_COMMAND: &str = "await-idle";
/// An agent sets this environment variable for its child if it runs [`WAIT_COMMAND`] on SIGTERM.
/// The agent of release 0.4 does not.
pub const AGENT_WAITS_VARIABLE: &str = "PAXOS_AGENT_WAITS";

/// Why a shutdown would stop a deployed gateway before the applications on its machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShutdownRisk {
    /// The agent is from release 0.4, and there is no systemd unit to wait in its place.
    OldAgent,
    /// The gateway is a unit of `systemd --user`, which is killed in less than a minute.
    ShortUserTimeout,
    /// A reason that only a newer release knows.
    #[serde(other)]
    Other,
}

/// The clients of all processes of a gateway.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    pub client_count: usize,
    /// Number of connections accepted since startup. It reveals clients that connect and disconnect
    /// between two polls.
    pub accepted_count: u64,
}

/// Decides when a gateway that was asked to stop may do so.
#[derive(Debug)]
pub struct ClientWait {
    deadline: Instant,
    active_at: Instant,
    accepted_count: u64,
}

impl ClientWait {
    pub fn new(now: Instant) -> ClientWait {
        ClientWait { deadline: now + WAIT_MAX, active_at: now, accepted_count: 0 }
    }

    /// Records the gateway's current activity, and returns whether it may stop.
    pub fn is_over(&mut self, now: Instant, activity: Activity) -> bool {
        if activity.client_count > 0 || activity.accepted_count != self.accepted_count {
            self.active_at = now;
            self.accepted_count = activity.accepted_count;
        }
        now >= self.deadline.min(self.active_at + IDLE_TIME)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Polls once per second, and returns the second in which the wait is over.
    fn seconds_waited(activity_at: impl Fn(u64) -> (usize, u64)) -> Option<u64> {
        let start = Instant::now();
        let mut wait = ClientWait::new(start);
        (0..1_000).find(|second| {
            let (client_count, accepted_count) = activity_at(*second);
            let now = start + Duration::from_secs(*second);
            wait.is_over(now, Activity { client_count, accepted_count })
        })
    }

    #[test]
    fn wait_ends_soon_after_the_last_client_or_at_the_deadline() {
        assert_eq!(seconds_waited(|_| (0, 7)), Some(2), "no client");
        assert_eq!(seconds_waited(|second| (usize::from(second <= 25), 7)), Some(27));
        assert_eq!(seconds_waited(|second| (0, second.min(40))), Some(42), "short connections");
        assert_eq!(seconds_waited(|_| (1, 7)), Some(100), "a client that never leaves");
    }
}
