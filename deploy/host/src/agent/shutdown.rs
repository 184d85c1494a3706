//! What the agent needs to handle SIGTERM and SIGHUP. Without a systemd unit, these signals are its
//! only notice of a shutdown.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use crate::files::Dir;
use crate::process;
use crate::protocol::{Deployment, Output};

use super::children::node_command;

const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(5);

/// A signal that the agent handles once its gateway is idle. Dropping it cancels the wait.
pub(super) struct DeferredSignal {
    name: &'static str,
    /// Exits when the gateway may be stopped. With release 0.4, it fails immediately.
    waiter: tokio::process::Child,
}

impl DeferredSignal {
    pub(super) fn new(
        name: &'static str,
        deploy: &Dir,
        deployment: &Deployment,
    ) -> io::Result<DeferredSignal> {
        let mut command = node_command(deploy, deployment);
        command.arg(api::shutdown::WAIT_COMMAND).kill_on_drop(true);
        command.stdout(Stdio::null()).stderr(Stdio::null());
        // systemd signals all processes of a login session, including those that start meanwhile.
        let ignore_signals = || {
            for signal in [libc::SIGTERM, libc::SIGHUP] {
                // SAFETY: this installs no handler.
                unsafe { libc::signal(signal, libc::SIG_IGN) };
            }
            Ok(())
        };
        // SAFETY: `ignore_signals` only makes system calls.
        unsafe { command.pre_exec(ignore_signals) };
        Ok(DeferredSignal { name, waiter: command.spawn()? })
    }
}

/// Waits until the deferred signal is due, removes it, and returns its name. Never completes if
/// there is none.
pub(super) async fn take_when_due(deferred: &mut Option<DeferredSignal>) -> &'static str {
    let Some(signal) = deferred else { return std::future::pending().await };
    let _ = signal.waiter.wait().await;
    let name = signal.name;
    *deferred = None;
    name
}

/// Returns whether systemd is shutting down the host. Only systemd needs this check: it would wait
/// a long time for an agent that does not exit, whereas other init systems soon kill all processes.
pub(super) fn is_shutting_down() -> bool {
    // During a shutdown, systemd may not respond at all, so treat a timeout as a shutdown too.
    let is_up = |reply: Output| ["starting", "running", "degraded"].contains(&reply.stdout.trim());
    let mut systemctl = process::command("systemctl");
    systemctl.arg("is-system-running");
    process::has_systemd() && !process::run(&mut systemctl, "", SYSTEMCTL_TIMEOUT).is_ok_and(is_up)
}
