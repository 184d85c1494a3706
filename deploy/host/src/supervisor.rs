//! Starts and stops the node, and confirms or rolls back deployments. The agent does the actual
//! work; this module sends requests to the agent and writes the state file.

use std::time::Instant;

use crate::agent::socket::{AgentRequest, Report, Running, TimedDeployment};
use crate::failure::{Result, fail};
use crate::guard::DeploymentLock;
use crate::installation::{self, START_TIMEOUT, early_exit_error};
use crate::node::{POLL_INTERVAL, request_report};
use crate::poll::Poll;
use crate::protocol::{
    Boot, Deployment, FailedDeployment, STOP_TIMEOUT, Start, Started, Stopped,
    UnconfirmedDeployment,
};
use crate::site::Site;
use crate::state::{Installation, State};
use crate::{boot, layout, node, volume};

/// Ensures that the node is running, and waits for its process. If an unconfirmed deployment
/// includes a new agent, the agent is replaced first.
pub(crate) fn start(
    site: &Site,
    Start { restarts, keeps_clients, unconfirmed, confirm_seconds }: Start,
) -> Result<Started> {
    let mut lock = DeploymentLock::acquire(site);
    let state = State::read(&site.deploy)?;
    // This fails if nothing is installed.
    state.deployment()?;
    let unconfirmed_agent = unconfirmed
        .as_ref()
        .map(|unconfirmed| verified_agent(site, &unconfirmed.deployment))
        .transpose()?;
    // An upgrade that keeps the agent installs no unit. Only a deployment fails on an error, because
    // a plain start must work on a full disk.
    if let (Err(failure), Some(_)) = (boot::add_shutdown_wait(site), &unconfirmed) {
        return Err(failure);
    }
    let old_pid =
        request_report(site, &AgentRequest::Report)?.and_then(|it| it.node).map(|node| node.pid);
    State::change(&site.deploy, |state| {
        state.is_stopped = false;
        state.is_held_stopped = false;
        if unconfirmed.is_some() {
            state.allowed_unconfirmed.clone_from(&unconfirmed);
        }
    })?;
    // Record the data directory's current volume. If the volume has changed, the operator has
    // already approved the change. Ignore errors, because a node must start even on a full disk.
    let _ = volume::record(site);
    if restarts || unconfirmed.is_some() || old_pid.is_none() {
        // A new node process is about to start, which ends any earlier unconfirmed agent
        // deployment.
        lock.abandon()?;
    }
    // Restart an idle agent. A systemd unit's sandbox keeps the mounts it had at startup, so a data
    // directory that has appeared since then would be hidden or read-only.
    let is_idle = |report: Report| report.node.is_none() && report.old_processes.is_empty();
    if state.boot == Boot::System
        && request_report(site, &AgentRequest::Report)?.is_some_and(is_idle)
    {
        installation::stop_agent(site)?;
    }
    let has_agent = request_report(site, &AgentRequest::Report)?.is_some();
    let timed =
        unconfirmed.map(|unconfirmed| TimedDeployment { unconfirmed, seconds: confirm_seconds });
    let restarts = restarts && has_agent && old_pid.is_some();
    let request = match timed.clone() {
        Some(timed) if keeps_clients => AgentRequest::StartAlongside(timed),
        unconfirmed => AgentRequest::Start { restarts, unconfirmed },
    };
    let needs_new_agent = !has_agent || unconfirmed_agent != state.installation;
    let launch_result = match timed.zip(unconfirmed_agent) {
        Some((timed, unconfirmed_agent)) if needs_new_agent => {
            lock.begin(&timed, &unconfirmed_agent)
        }
        _ if has_agent => Ok(()),
        _ => installation::launch(site),
    };
    match launch_result.and_then(|()| await_node(site, &request)) {
        Ok(Running { pid, .. }) => Ok(Started { pid, is_new: Some(pid) != old_pid }),
        Err(failure) => lock.roll_back(&failure.to_string()).and(Err(failure)),
    }
}

/// Returns the deployment's agent, or an error if one of the deployment's files is missing or
/// corrupt.
fn verified_agent(site: &Site, deployment: &Deployment) -> Result<Installation> {
    let Deployment { release, settings, .. } = deployment;
    let binary_file = layout::release(release);
    let settings_file = layout::settings(settings);
    for (file, name, found) in [
        (&binary_file, release, site.deploy.binary_digest(&binary_file)),
        (&settings_file, settings, site.deploy.digest(&settings_file)),
    ] {
        if !found.is_some_and(|digest| digest.starts_with(name)) {
            return fail(format!(
                "{} is missing or was changed",
                site.deploy.path.join(file).display()
            ));
        }
    }
    installation::load_stored(site, deployment)
}

/// Sends a request that starts a node, and waits until the node's process exists.
fn await_node(site: &Site, request: &AgentRequest) -> Result<Running> {
    let mut latest = request_report(site, request)?;
    let mut poll = Poll::within(START_TIMEOUT, POLL_INTERVAL);
    loop {
        match latest {
            Some(Report { node: Some(node), .. }) if !node.is_stopping => return Ok(node),
            Some(Report { waits_for: Some(directory), .. }) => {
                return fail(format!(
                    "the host is waiting for the disk of {directory}, because that directory \
                     contains no node data: mount the disk, then run this command again"
                ));
            }
            // The previous process is still stopping, so reset the timeout.
            Some(Report { node: Some(_), .. }) => poll = Poll::within(START_TIMEOUT, POLL_INTERVAL),
            Some(_) => {}
            None => return early_exit_error(site),
        }
        if !poll.next_try_blocking() {
            return early_exit_error(site);
        }
        latest = request_report(site, &AgentRequest::Report)?;
    }
}

/// Confirms the running unconfirmed deployment. Returns `None` on success, or the reason why the
/// deployment failed.
pub(crate) fn confirm(
    site: &Site,
    unconfirmed: &UnconfirmedDeployment,
) -> Result<Option<FailedDeployment>> {
    let mut lock = DeploymentLock::acquire(site);
    lock.roll_back_if_failed()?;
    // The agent starts no process until `response` is dropped, so it cannot roll back between the
    // check below and the write to `state.json`.
    let response = node::request(site, &AgentRequest::AwaitConfirmation)?;
    let report = response.as_ref().map(|response| &response.report);
    let node = report.and_then(|report| report.node.as_ref());
    let is_allowed = State::read(&site.deploy)?.allowed_unconfirmed.as_ref() == Some(unconfirmed);
    if is_allowed && node.is_some_and(|node| node.unconfirmed.as_ref() == Some(unconfirmed)) {
        State::change(&site.deploy, |state| state.confirm(unconfirmed))?;
        drop(response);
        lock.commit()?;
        return Ok(None);
    }
    forbid_retry(site, unconfirmed);
    let reported_failure =
        report.and_then(|it| it.failed.clone()).filter(|it| it.unconfirmed == *unconfirmed);
    if let Some(failed) = lock.failure_of(unconfirmed).or(reported_failure) {
        return Ok(Some(failed));
    }
    let rolled_back_to = State::read(&site.deploy)?.deployment()?.clone();
    let why = "the deployment was rolled back because the host or its agent restarted".to_owned();
    // Not a failure if the confirmed deployment is identical to the unconfirmed one.
    Ok((rolled_back_to != unconfirmed.deployment).then(|| FailedDeployment {
        unconfirmed: unconfirmed.clone(),
        why,
        rolled_back_to,
    }))
}

/// Rolls back an unconfirmed deployment, and waits until the confirmed one is running. Returns
/// `None` if there was no such deployment.
pub(crate) fn undo(
    site: &Site,
    unconfirmed: &UnconfirmedDeployment,
) -> Result<Option<FailedDeployment>> {
    let mut lock = DeploymentLock::acquire(site);
    let response = request_report(site, &AgentRequest::Undo(unconfirmed.clone()));
    // If this deployment also replaced the agent, restore the confirmed agent as well.
    if lock.is_pending(unconfirmed) {
        lock.roll_back_if_failed()?;
        lock.roll_back("the new agent (paxos-host) did not roll back when asked to")?;
    }
    let failed = match lock.failure_of(unconfirmed) {
        None => {
            response?.and_then(|report| report.failed).filter(|it| it.unconfirmed == *unconfirmed)
        }
        failed => failed,
    };
    if failed.is_some() {
        forbid_retry(site, unconfirmed);
        await_node(site, &AgentRequest::Report)?;
    }
    Ok(failed)
}

/// Prevents a retry of a deployment that was rolled back. Ignores errors, because the disk may be
/// full.
fn forbid_retry(site: &Site, unconfirmed: &UnconfirmedDeployment) {
    let _ = State::change(&site.deploy, |state| {
        drop(state.allowed_unconfirmed.take_if(|it| it == unconfirmed))
    });
}

/// Stops the node and its agent, and records that they must stay down after a reboot.
pub(crate) fn stop(site: &Site) -> Result<Stopped> {
    let mut lock = DeploymentLock::acquire(site);
    // Ignore a failed write, because the node must stop even on a full disk.
    let is_recorded = !site.deploy.has(layout::STATE)
        || State::change(&site.deploy, |state| state.is_stopped = true).is_ok();
    let started_at = Instant::now();
    let was_unconfirmed_running = lock.abandon()?;
    let was_running = installation::stop_agent(site)? || was_unconfirmed_running;
    // Ignore errors. Without this record, the only consequence is that the operator is asked for
    // confirmation if the data later moves to another volume.
    let _ = volume::record_stop(site);
    Ok(Stopped { was_running, was_killed: started_at.elapsed() >= STOP_TIMEOUT, is_recorded })
}

/// Stops the node, and records that an operator wants it to stay down.
pub(crate) fn hold(site: &Site) -> Result<Stopped> {
    let mut stopped = stop(site)?;
    if site.deploy.has(layout::STATE) && stopped.is_recorded {
        stopped.is_recorded =
            State::change(&site.deploy, |state| state.is_held_stopped = true).is_ok();
    }
    Ok(stopped)
}

/// Prevents the agent from starting a node that is down. Fails if the node is running.
pub(crate) fn keep_stopped(site: &Site) -> Result<()> {
    match node::running_process(site)? {
        Some(node) => fail(format!("paxos-node is still running as process {}", node.pid)),
        None => stop(site).map(drop),
    }
}

/// Stops the node, and marks `deployment` as confirmed without testing it first.
pub(crate) fn select(site: &Site, deployment: Deployment) -> Result<()> {
    let agent = verified_agent(site, &deployment)?;
    // Stop the agent even though the node is down: it may be about to restart a crashed node, or
    // may be waiting for a previous node's disk.
    stop(site)?;
    State::change(&site.deploy, |state| {
        state.current = Some(deployment);
        state.previous = None;
        state.is_stopped = true;
        state.is_held_stopped = false;
    })?;
    installation::install(site, &agent)
}
