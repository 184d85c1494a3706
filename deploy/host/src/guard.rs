//! Supervises an unconfirmed deployment that includes a new agent. The new agent cannot be trusted
//! to roll itself back: it may crash or hang, or its unit may prevent it from starting.
//!
//! A separate `paxos-host guard` process therefore runs alongside it, outside the unit and with the
//! privileges of `serve`. If the deployment fails, the guard restarts the confirmed agent. A reboot
//! has the same effect, because only a confirmation changes the files used at boot.
//!
//! The guard and `paxosctl` requests are serialized by a lock on the file that records the
//! deployment.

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

use crate::agent::socket::{Order, TimedDeployment};
use crate::failure::{Context, Result, fail};
use crate::files::system_text;
use crate::installation::{self, OWN_BINARY, STARTS_WITHIN};
use crate::node::{self, ABSENT_MAX};
use crate::poll::Poll;
use crate::protocol::{FailedDeployment, Failure, UnconfirmedDeployment};
use crate::site::{Privileges, Site};
use crate::state::{Installation, State};
use crate::{boot, digest, layout, process};

const LOOK_EVERY: Duration = Duration::from_millis(200);
const LOOK_AT_START_EVERY: Duration = Duration::from_millis(20);
const HAS_ENDED: &str = "the new agent (paxos-host) exited before the deployment was confirmed";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
enum Record {
    #[default]
    None,
    Open(PendingDeployment),
    Failed(FailedDeployment),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct PendingDeployment {
    /// A random id. It is passed as the new agent's last argument, so that a hung agent can be
    /// found.
    id: String,
    timed: TimedDeployment,
    /// The unit's file name.
    unit: String,
}

/// An exclusive lock on the record. While it is held, no other process can start, confirm or roll
/// back an agent deployment.
pub(crate) struct Turn<'a> {
    site: &'a Site,
    /// An error here matters only when a deployment starts, because it must be possible to stop a
    /// node on a full disk.
    file: Result<File>,
    record: Record,
}

/// Runs `paxos-host guard`. Returns once the deployment with this id is confirmed or rolled back.
pub fn run(deploy_dir: PathBuf, data_dir: PathBuf, id: &str) -> std::result::Result<u8, Failure> {
    process::reset_inherited_state();
    let mut site = Site::enter(Privileges::Owner, deploy_dir, data_dir)?;
    site.pin()?;
    let mut began = None;
    loop {
        let mut turn = Turn::take(&site);
        let Some(open) = turn.open().filter(|open| open.id == id) else { return Ok(0) };
        let seconds = open.timed.seconds;
        if began.get_or_insert_with(Instant::now).elapsed().as_secs() > seconds {
            turn.go_back(&format!("paxosctl did not confirm the change within {seconds} s"))?;
        }
        turn.go_back_if_failed()?;
        drop(turn);
        sleep(LOOK_EVERY);
    }
}

impl Turn<'_> {
    /// Blocks until the record file is locked, then reads the record.
    pub(crate) fn take(site: &Site) -> Turn<'_> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).mode(0o600);
        let file = site.deploy.open_with(layout::UNCONFIRMED_AGENT, &mut options);
        let file = file.and_then(|file| file.lock().map(|()| file));
        let text = site.deploy.read(layout::UNCONFIRMED_AGENT).ok().flatten().unwrap_or_default();
        Turn {
            site,
            file: file.cannot(site.deploy.doing("write", layout::UNCONFIRMED_AGENT)),
            record: serde_json::from_str(&text).unwrap_or_default(),
        }
    }

    fn open(&self) -> Option<PendingDeployment> {
        match &self.record {
            Record::Open(open) => Some(open.clone()),
            Record::None | Record::Failed(_) => None,
        }
    }

    pub(crate) fn is_open(&self, unconfirmed: &UnconfirmedDeployment) -> bool {
        self.open().is_some_and(|open| open.timed.unconfirmed == *unconfirmed)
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

    /// Overwrites the record. On a full disk the file ends up empty, which also makes the guard
    /// exit.
    fn write(&mut self, record: Record) -> Result<()> {
        let json = serde_json::to_vec(&record).expect("all keys are strings");
        self.record = record;
        let file = self.file.as_ref().map_err(Failure::clone)?;
        let written = file.set_len(0).and_then(|()| file.write_all_at(&json, 0));
        written.cannot(self.site.deploy.doing("write", layout::UNCONFIRMED_AGENT))
    }

    /// Replaces the running agent with `tried`, which then waits for a request to start its node.
    /// Call [`Turn::go_back`] if this fails.
    pub(crate) fn begin(&mut self, timed: &TimedDeployment, tried: &Installation) -> Result<()> {
        let (site, id) = (self.site, digest::random(8).cannot("generate a deployment id")?);
        let unit = tried.setup.unit.clone();
        self.write(Record::Open(PendingDeployment { id: id.clone(), timed: timed.clone(), unit }))?;
        let mut guard = site.owner.command(OWN_BINARY);
        guard.arg0(layout::BINARY).arg("guard").args([&site.deploy.path, &site.data.path]).arg(&id);
        guard.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        process::detach(&mut guard);
        guard.spawn().cannot("start the deployment's guard process")?;

        installation::stop_agent(site)?;
        if let State { installation: Some(installed), boot, .. } = State::read(&site.deploy)? {
            boot::stop_unit(site, &installed.setup.unit, boot);
        }
        boot::launch_unconfirmed(site, tried, &id)?;
        let began = Instant::now();
        let poll = Poll::within(STARTS_WITHIN, LOOK_AT_START_EVERY);
        while node::order(site, &Order::Report)?.is_none() {
            if began.elapsed() > ABSENT_MAX && processes_of(site, &id).is_empty() {
                return fail(HAS_ENDED);
            }
            if !poll.next_try_blocking() {
                return fail("the new agent (paxos-host) is not responding");
            }
        }
        Ok(())
    }

    /// Rolls back to the confirmed agent, unless the node of the pending deployment is still
    /// running.
    pub(crate) fn go_back_if_failed(&mut self) -> Result<()> {
        let Some(open) = self.open() else { return Ok(()) };
        let report = match node::order(self.site, &Order::Report) {
            Ok(Some(response)) => response.report,
            Ok(None) => return self.go_back(HAS_ENDED),
            Err(failure) => return self.go_back(&failure.to_string()),
        };
        if report.node.is_some_and(|node| node.unconfirmed == Some(open.timed.unconfirmed)) {
            return Ok(());
        }
        self.go_back(report.failed.as_ref().map_or(HAS_ENDED, |failed| &failed.why))
    }

    /// Rolls back the pending deployment, if any, and starts the confirmed agent.
    pub(crate) fn go_back(&mut self, why: &str) -> Result<()> {
        let Some(open) = self.open() else { return Ok(()) };
        let site = self.site;
        let end_result = stop_unconfirmed_agent(site, &open);
        log(site, &format!("rolling back to the confirmed agent: {why}"));
        let launch_result = installation::launch(site);
        let returned_to = State::read(&site.deploy)?.deployment()?.clone();
        let failed = FailedDeployment {
            unconfirmed: open.timed.unconfirmed,
            why: why.to_owned(),
            returned_to,
        };
        let _ = self.write(Record::Failed(failed));
        end_result.and(launch_result)
    }

    /// Clears the record. If a deployment is pending, stops its agent and returns whether its node
    /// was running.
    pub(crate) fn abandon(&mut self) -> Result<bool> {
        let was_running =
            self.open().map_or(Ok(false), |open| stop_unconfirmed_agent(self.site, &open))?;
        let _ = self.write(Record::None);
        Ok(was_running)
    }

    /// Installs the agent of the pending deployment, if any, for the next boot. The agent keeps
    /// running.
    pub(crate) fn keep(&mut self) -> Result<()> {
        let Some(open) = self.open() else { return Ok(()) };
        let tried = installation::stored(self.site, &open.timed.unconfirmed.deployment)?;
        boot::remove_temporary_unit(self.site, &open.unit, || {
            installation::install(self.site, &tried)
        })?;
        let _ = self.write(Record::None);
        Ok(())
    }
}

/// Stops the unconfirmed agent, killing it if necessary. Returns whether its node was running.
fn stop_unconfirmed_agent(site: &Site, open: &PendingDeployment) -> Result<bool> {
    // If the agent does not stop on request, assume that its node was running.
    let was_running = installation::stop_agent(site).unwrap_or(true);
    // Any process could have these arguments, so do not send the signal as root.
    site.as_node(|| {
        for pid in processes_of(site, &open.id) {
            let _ = kill_process(pid, Signal::KILL);
        }
        Ok(())
    })?;
    boot::remove_temporary_unit(site, &open.unit, || Ok(()))?;
    Ok(was_running)
}

/// Finds the unconfirmed agent by its command line.
fn processes_of(site: &Site, deployment_id: &str) -> Vec<Pid> {
    let arguments = format!("\0watch\0{}\0{deployment_id}\0", site.deploy.path.display());
    let has_arguments =
        |pid: &u32| system_text(format!("/proc/{pid}/cmdline")).ends_with(&arguments);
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
