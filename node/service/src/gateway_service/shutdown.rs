//! Keeps a deployed gateway running until the applications on its machine have exited.
//! [`api::shutdown`] has the rule. Who applies it depends on how the agent was started:
//!
//! - A systemd unit runs [`wait_for_clients`] as its `ExecStop` command, before any signal is sent.
//! - Otherwise, the agent and each gateway process get SIGTERM and SIGHUP at the same time. Each of
//!   them then waits for the clients of all processes, because a client of a draining process may
//!   open its next connection to the current one.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};

use api::service::{Settings, Status};
use api::shutdown::{
    AGENT_WAITS_VARIABLE, Activity, ClientWait, POLL_INTERVAL, ShutdownRisk, WAIT_MAX,
};
use serde::Deserialize;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::siblings::DataDir;
use crate::service;

const READ_TIMEOUT: Duration = Duration::from_secs(1);
const RISK_CHECK_INTERVAL: Duration = Duration::from_secs(30);
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(5);

/// Installs the signal handlers, and returns a future that completes when this process must stop.
///
/// SIGTERM from the agent stops it at once: either an operator has asked for that, or the wait is
/// already over.
pub(crate) fn stop_signal(settings: &Settings) -> io::Result<impl Future<Output = ()>> {
    static IS_STOPPED_BY_AGENT: AtomicBool = AtomicBool::new(false);
    let record_sender = |info: &libc::siginfo_t| {
        // SAFETY: the kernel initializes the whole structure, and `getppid` takes no arguments.
        if unsafe { info.si_pid() == libc::getppid() } {
            IS_STOPPED_BY_AGENT.store(true, SeqCst);
        }
    };
    // Handlers run in the order of their registration, so the flag is set before tokio wakes a task.
    // SAFETY: `record_sender` is async-signal-safe.
    unsafe { signal_hook_registry::register_sigaction(libc::SIGTERM, record_sender) }?;
    let mut each_terminate = signal(SignalKind::terminate())?;
    let mut first_terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;

    let stopped_by_agent = async move {
        while !IS_STOPPED_BY_AGENT.load(SeqCst) {
            each_terminate.recv().await;
        }
    };
    let idle_after_signal = async move {
        tokio::select! {
            _ = first_terminate.recv() => {}
            _ = hangup.recv() => {}
        }
        let (pid, seconds) = (std::process::id(), WAIT_MAX.as_secs());
        tracing::info!(
            "process {pid} stops once the gateway is idle, at the latest in {seconds} s"
        );
        wait_for_clients(settings).await;
    };
    Ok(async {
        tokio::select! {
            biased;
            () = stopped_by_agent => {}
            () = idle_after_signal => {}
        }
    })
}

/// Waits until the processes of this gateway may be stopped. Returns at once if none is running.
pub(crate) async fn wait_for_clients(settings: &Settings) {
    let mut wait = ClientWait::new(Instant::now());
    let mut activity = read_activity(settings).await;
    if activity.is_none() {
        return;
    }
    // A process that crashes from now on is restarted, so its clients get time to reconnect.
    while !wait.is_over(Instant::now(), activity.unwrap_or_default()) {
        sleep(POLL_INTERVAL).await;
        activity = read_activity(settings).await;
    }
}

/// Returns the total activity of the gateway's processes, or `None` if none is running.
async fn read_activity(settings: &Settings) -> Option<Activity> {
    let Ok(statuses) = timeout(READ_TIMEOUT, read_statuses(settings)).await else {
        // A process that is slow to respond may have clients.
        return Some(Activity { client_count: 1, accepted_count: 0 });
    };
    (!statuses.is_empty()).then(|| Activity {
        client_count: statuses.iter().map(|it| it.client_count).sum(),
        accepted_count: statuses.iter().map(|it| it.accepted_count).sum(),
    })
}

async fn read_statuses(settings: &Settings) -> Vec<Status> {
    let mut statuses = Vec::new();
    if let Ok(dir) = DataDir::open(&settings.data_dir) {
        for pid in dir.pids() {
            statuses.extend(dir.read(pid).await.map(|report| report.status));
        }
    }
    // A process that was started on a full disk has no socket in the data directory.
    if let Ok(status) = service::read_status(settings).await
        && statuses.iter().all(|it| it.pid != status.pid)
    {
        statuses.push(status);
    }
    statuses
}

/// The part of the agent's `state.json` that says what starts it.
#[derive(Deserialize)]
struct AgentState {
    boot: Boot,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Boot {
    System,
    User,
    Cron,
    None,
}

/// Starts a task that keeps checking whether a shutdown would cut the wait short.
pub(super) fn watch_risk(deploy_dir: PathBuf) -> watch::Receiver<Option<ShutdownRisk>> {
    let (sender, receiver) = watch::channel(None);
    let does_agent_wait = std::env::var_os(AGENT_WAITS_VARIABLE).is_some();
    tokio::spawn(async move {
        while sender.send(find_risk(&deploy_dir, does_agent_wait).await).is_ok() {
            sleep(RISK_CHECK_INTERVAL).await;
        }
    });
    receiver
}

async fn find_risk(deploy_dir: &Path, does_agent_wait: bool) -> Option<ShutdownRisk> {
    let json = std::fs::read(deploy_dir.join("state.json")).ok()?;
    match serde_json::from_slice::<AgentState>(&json).ok()?.boot {
        Boot::System => None,
        Boot::User => has_short_user_timeout().await.then_some(ShutdownRisk::ShortUserTimeout),
        Boot::Cron | Boot::None => (!does_agent_wait).then_some(ShutdownRisk::OldAgent),
    }
}

/// Returns whether systemd gives this account's `systemd --user` less than a minute to stop. Ubuntu
/// gives it 5 s.
async fn has_short_user_timeout() -> bool {
    let unit = format!("user@{}.service", rustix::process::getuid().as_raw());
    let mut systemctl = tokio::process::Command::new("systemctl");
    systemctl.args(["show", "--value", "--property=TimeoutStopUSec", &unit]).kill_on_drop(true);
    let Ok(Ok(output)) = timeout(SYSTEMCTL_TIMEOUT, systemctl.output()).await else { return false };
    // A longer time is printed as `2min`, `1min 30s` or `infinity`.
    let text = String::from_utf8_lossy(&output.stdout);
    text.trim().strip_suffix('s').is_some_and(|seconds| seconds.parse::<f64>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn old_agent_is_a_risk_only_without_a_systemd_unit() {
        let directory = tempfile::tempdir().unwrap();
        for (boot, does_agent_wait, risk) in [
            ("cron", false, Some(ShutdownRisk::OldAgent)),
            ("none", false, Some(ShutdownRisk::OldAgent)),
            ("cron", true, None),
            ("system", false, None),
        ] {
            let state = format!(r#"{{"is_stopped":false,"boot":"{boot}"}}"#);
            std::fs::write(directory.path().join("state.json"), state).unwrap();
            assert_eq!(find_risk(directory.path(), does_agent_wait).await, risk, "{boot}");
        }
    }
}
