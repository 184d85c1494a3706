//! Supervises an unconfirmed deployment that includes a new agent. The new agent cannot be trusted
//! to roll itself back: it may crash or hang, or its unit may prevent it from starting.
//!
//! A separate `paxos-host guard` process therefore runs alongside it, outside the unit and with the
//! privileges of `serve`. If the deployment fails, the guard restarts the confirmed agent. A reboot
//! has the same effect, because only a confirmation changes the files used at boot.
//!
//! A lock on the file that records the deployment prevents the guard from acting at the same time
//! as a `paxosctl` request.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use crate::agent::socket::{AgentRequest, TimedDeployment};
use crate::failure::{Context, Result, fail};
use crate::files::read_system_file;
use crate::installation::{self, OWN_BINARY, START_TIMEOUT};
use crate::node::{self, PROCESS_GRACE_PERIOD};
use crate::poll::Poll;
use crate::protocol::{FailedDeployment, Failure, UnconfirmedDeployment};
use crate::site::{Privileges, Site};
use crate::state::{Installation, State};
use crate::{boot, digest, layout, process};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(20);
const AGENT_EXITED: &str = "the new agent (paxos-host) exited before the deployment was confirmed";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
enum Record {
    #[default]
    None,
    #[serde(rename = "Open")]
    Pending(PendingDeployment),
    Failed(FailedDeployment),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct PendingDeployment {
    /// A random id. It is passed as the new agent's last argument, so that a hung agent can be
    /// found by its command line.
    id: String,
    timed: TimedDeployment,
    /// The systemd unit's file name.
    unit: String,
}

/// An exclusive lock on the file that records the unconfirmed agent deployment. While it is held,
/// no other process can start, confirm or roll back such a deployment.
pub(crate) struct DeploymentLock<'a> {
    site: &'a Site,
    /// The locked record file, or the error from opening it. The error is fatal only when starting
    /// a deployment, because it must be possible to stop a node on a full disk.
    file: Result<File>,
    record: Record,
}

/// Runs `paxos-host guard`. Returns once the deployment with this id is confirmed or rolled back.
pub fn run(deploy_dir: PathBuf, data_dir: PathBuf, id: &str) -> std::result::Result<u8, Failure> {
    process::reset_inherited_state();
    let mut site = Site::enter(Privileges::Owner, deploy_dir, data_dir)?;
    site.reopen_deploy_dir()?;
    let mut started_at = None;
    loop {
        let mut lock = DeploymentLock::acquire(&site);
        let Some(pending) = lock.pending().filter(|pending| pending.id == id) else { return Ok(0) };
        let seconds = pending.timed.seconds;
        if started_at.get_or_insert_with(Instant::now).elapsed().as_secs() > seconds {
            lock.roll_back(&format!("paxosctl did not confirm the change within {seconds} s"))?;
        }
        lock.roll_back_if_failed()?;
        drop(lock);
        sleep(POLL_INTERVAL);
    }
}

impl DeploymentLock<'_> {
    /// Blocks until the record file is locked, then reads the record.
    pub(crate) fn acquire(site: &Site) -> DeploymentLock<'_> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).mode(0o600);
        let file = site.deploy.open_with(layout::UNCONFIRMED_AGENT, &mut options);
        let file = file.and_then(|file| file.lock().map(|()| file));
        let text = site.deploy.read(layout::UNCONFIRMED_AGENT).ok().flatten().unwrap_or_default();
        DeploymentLock {
            site,
            file: file.cannot(site.deploy.describe_action("write", layout::UNCONFIRMED_AGENT)),
            record: serde_json::from_str(&text).unwrap_or_default(),
        }
    }

    fn pending(&self) -> Option<PendingDeployment> {
        match &self.record {
            Record::Pending(pending) => Some(pending.clone()),
            Record::None | Record::Failed(_) => None,
        }
    }

    pub(crate) fn is_pending(&self, unconfirmed: &UnconfirmedDeployment) -> bool {
        self.pending().is_some_and(|pending| pending.timed.unconfirmed == *unconfirmed)
    }

    pub(crate) fn failure_of(
        &self,
        unconfirmed: &UnconfirmedDeployment,
    ) -> Option<FailedDeployment> {
        match &self.record {
            Record::Failed(failed) if failed.unconfirmed == *unconfirmed => Some(failed.clone()),
            _ => None,
        }
    }

    /// Overwrites the deployment record. On a full disk the file ends up empty, which also makes
    /// the guard process exit.
    fn write(&mut self, record: Record) -> Result<()> {
        let json = serde_json::to_vec(&record).expect("all keys are strings");
        self.record = record;
        let file = self.file.as_ref().map_err(Failure::clone)?;
        let write_result = file.set_len(0).and_then(|()| file.write_all_at(&json, 0));
        write_result.cannot(self.site.deploy.describe_action("write", layout::UNCONFIRMED_AGENT))
    }

    /// Replaces the running agent with `new_agent`, which then waits for a request to start its
    /// node. Call [`DeploymentLock::roll_back`] if this fails.
    pub(crate) fn begin(
        &mut self,
        timed: &TimedDeployment,
        new_agent: &Installation,
    ) -> Result<()> {
        let (site, id) = (self.site, digest::random(8).cannot("generate a deployment id")?);
        let unit = new_agent.setup.unit.clone();
        self.write(Record::Pending(PendingDeployment {
            id: id.clone(),
            timed: timed.clone(),
            unit,
        }))?;
        let mut guard = site.owner.command(OWN_BINARY);
        guard.arg0(layout::BINARY).arg("guard").args([&site.deploy.path, &site.data.path]).arg(&id);
        guard.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        process::detach(&mut guard);
        guard.spawn().cannot("start the deployment's guard process")?;

        installation::stop_agent(site)?;
        if let State { installation: Some(installed), boot, .. } = State::read(&site.deploy)? {
            boot::stop_unit(site, &installed.setup.unit, boot);
        }
        boot::launch_unconfirmed(site, new_agent, &id)?;
        let started_at = Instant::now();
        let poll = Poll::within(START_TIMEOUT, STARTUP_POLL_INTERVAL);
        while node::request(site, &AgentRequest::Report)?.is_none() {
            if started_at.elapsed() > PROCESS_GRACE_PERIOD && find_agent_pids(site, &id).is_empty()
            {
                return fail(AGENT_EXITED);
            }
            if !poll.next_try_blocking() {
                return fail("the new agent (paxos-host) is not responding");
            }
        }
        Ok(())
    }

    /// Rolls back to the confirmed agent if the pending deployment has failed, meaning that its
    /// node is no longer running.
    pub(crate) fn roll_back_if_failed(&mut self) -> Result<()> {
        let Some(pending) = self.pending() else { return Ok(()) };
        let report = match node::request(self.site, &AgentRequest::Report) {
            Ok(Some(response)) => response.report,
            Ok(None) => return self.roll_back(AGENT_EXITED),
            Err(failure) => return self.roll_back(&failure.to_string()),
        };
        if report.node.is_some_and(|node| node.unconfirmed == Some(pending.timed.unconfirmed)) {
            return Ok(());
        }
        self.roll_back(report.failed.as_ref().map_or(AGENT_EXITED, |failed| &failed.why))
    }

    /// Rolls back the pending deployment, if any, and starts the confirmed agent.
    pub(crate) fn roll_back(&mut self, why: &str) -> Result<()> {
        let Some(pending) = self.pending() else { return Ok(()) };
        let site = self.site;
        let stop_result = stop_unconfirmed_agent(site, &pending);
        log(site, &format!("rolling back to the confirmed agent: {why}"));
        let launch_result = installation::launch(site);
        let rolled_back_to = State::read(&site.deploy)?.deployment()?.clone();
        let failed = FailedDeployment {
            unconfirmed: pending.timed.unconfirmed,
            why: why.to_owned(),
            rolled_back_to,
        };
        let _ = self.write(Record::Failed(failed));
        stop_result.and(launch_result)
    }

    /// Clears the deployment record. If a deployment is pending, stops its agent and returns
    /// whether its node was running.
    pub(crate) fn abandon(&mut self) -> Result<bool> {
        let was_running = self
            .pending()
            .map_or(Ok(false), |pending| stop_unconfirmed_agent(self.site, &pending))?;
        let _ = self.write(Record::None);
        Ok(was_running)
    }

    /// Installs the pending deployment's agent, if any, so that it starts at the next boot. The
    /// running agent is not restarted.
    pub(crate) fn commit(&mut self) -> Result<()> {
        let Some(pending) = self.pending() else { return Ok(()) };
        let new_agent =
            installation::load_stored(self.site, &pending.timed.unconfirmed.deployment)?;
        boot::remove_temporary_unit(self.site, &pending.unit, || {
            installation::install(self.site, &new_agent)
        })?;
        let _ = self.write(Record::None);
        Ok(())
    }
}

/// Stops the unconfirmed agent, killing it if necessary. Returns whether its node was running.
fn stop_unconfirmed_agent(site: &Site, pending: &PendingDeployment) -> Result<bool> {
    // If the agent does not stop on request, assume that its node was running.
    let was_running = installation::stop_agent(site).unwrap_or(true);
    // Send the signal as the node's account, not as root, because any account could start a process
    // with a matching command line.
    site.as_node(|| {
        for pid in find_agent_pids(site, &pending.id) {
            let _ = kill_process(pid, Signal::KILL);
        }
        Ok(())
    })?;
    boot::remove_temporary_unit(site, &pending.unit, || Ok(()))?;
    Ok(was_running)
}

/// Returns the pids of the unconfirmed agent's processes, found by the deployment id on their
/// command line.
fn find_agent_pids(site: &Site, deployment_id: &str) -> Vec<Pid> {
    let arguments = format!("\0watch\0{}\0{deployment_id}\0", site.deploy.path.display());
    let has_arguments =
        |pid: &u32| read_system_file(format!("/proc/{pid}/cmdline")).ends_with(&arguments);
    let found = process::all_pids().filter(has_arguments);
    found.filter_map(|pid| Pid::from_raw(pid.try_into().ok()?)).collect()
}

/// Appends to the file that `paxosctl logs` shows.
fn log(site: &Site, text: &str) {
    let _ = site.as_node(|| {
        let file = site.data.open_with(layout::OUTPUT, OpenOptions::new().append(true));
        let now = jiff::Timestamp::now();
        file.and_then(|mut file| writeln!(file, "{now:.6} guard: {text}")).cannot("write the log")
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_keeps_its_json_format() {
        test_support::samples::assert_round_trip::<Record>("guard_record");
    }
}
