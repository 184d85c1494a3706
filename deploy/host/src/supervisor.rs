//! Starts and stops the node, and confirms its trials. The watcher does the work: this module gives
//! it orders, and writes the state file.

use std::time::Instant;

use crate::failure::{Result, fail};
use crate::guard::Turn;
use crate::installation::{self, STARTS_WITHIN, ends_at_once};
use crate::node::{ASK_EVERY, report};
use crate::poll::Poll;
use crate::protocol::{Boot, Deployment, FailedTrial, STOP_BOUND, Start, Started, Stopped, Trial};
use crate::site::Site;
use crate::state::{Installation, State};
use crate::watcher::link::{Order, Report, Running, TimedTrial};
use crate::{layout, node, volume};

/// Makes sure that the node runs, and waits for its process. A trial may first replace the watcher.
pub(crate) fn start(
    site: &Site,
    Start { restarts, keeps_clients, trial, trial_seconds }: Start,
) -> Result<Started> {
    let mut turn = Turn::take(site);
    let state = State::read(&site.deploy)?;
    // This fails if nothing is installed.
    state.deployment()?;
    let trial_watcher =
        trial.as_ref().map(|trial| verified_watcher(site, &trial.deployment)).transpose()?;
    let old_pid = report(site, &Order::Report)?.and_then(|it| it.node).map(|node| node.pid);
    State::change(&site.deploy, |state| {
        state.is_stopped = false;
        state.is_held = false;
        if trial.is_some() {
            state.allowed_trial.clone_from(&trial);
        }
    })?;
    // The operator has confirmed a change of the volume. A node must start on a full disk too.
    let _ = volume::record(site);
    if restarts || trial.is_some() || old_pid.is_none() {
        // A new node will start, so an earlier trial of a watcher is over.
        turn.abandon()?;
    }
    // The sandbox of a unit keeps the mounts that it had at its start. So a data directory that has
    // appeared since then is hidden or read-only.
    let is_idle = |report: Report| report.node.is_none() && report.formers.is_empty();
    if state.boot == Boot::System && report(site, &Order::Report)?.is_some_and(is_idle) {
        installation::end_watcher(site)?;
    }
    let has_watcher = report(site, &Order::Report)?.is_some();
    let timed = trial.map(|trial| TimedTrial { trial, seconds: trial_seconds });
    let restarts = restarts && has_watcher && old_pid.is_some();
    let order = match timed.clone() {
        Some(timed) if keeps_clients => Order::StartBeside(timed),
        trial => Order::Start { restarts, trial },
    };
    let needs_new_watcher = !has_watcher || trial_watcher != state.installation;
    let launched = match timed.zip(trial_watcher) {
        Some((timed, trial_watcher)) if needs_new_watcher => turn.begin(&timed, &trial_watcher),
        _ if has_watcher => Ok(()),
        _ => installation::launch(site),
    };
    match launched.and_then(|()| await_node(site, &order)) {
        Ok(Running { pid, .. }) => Ok(Started { pid, is_new: Some(pid) != old_pid }),
        Err(failure) => turn.go_back(&failure.to_string()).and(Err(failure)),
    }
}

/// Returns the watcher of the deployment, or an error if one of its files is damaged.
fn verified_watcher(site: &Site, deployment: &Deployment) -> Result<Installation> {
    let Deployment { release, settings, .. } = deployment;
    let program_file = layout::release(release);
    let settings_file = layout::settings(settings);
    for (file, name, found) in [
        (&program_file, release, site.deploy.program_digest(&program_file)),
        (&settings_file, settings, site.deploy.digest(&settings_file)),
    ] {
        if !found.is_some_and(|digest| digest.starts_with(name)) {
            return fail(format!(
                "{} is missing or was changed",
                site.deploy.path.join(file).display()
            ));
        }
    }
    installation::stored(site, deployment)
}

/// Sends an order that starts a node, and waits until this node has a process.
fn await_node(site: &Site, order: &Order) -> Result<Running> {
    let mut latest = report(site, order)?;
    let mut poll = Poll::within(STARTS_WITHIN, ASK_EVERY);
    loop {
        match latest {
            Some(Report { node: Some(node), .. }) if !node.is_ending => return Ok(node),
            Some(Report { waits_for: Some(folder), .. }) => {
                return fail(format!(
                    "the host waits for the disk of {folder}, because this folder holds no data of a \
                     node: mount the disk, then run this command again"
                ));
            }
            // The former node is still ending, so the time begins again.
            Some(Report { node: Some(_), .. }) => poll = Poll::within(STARTS_WITHIN, ASK_EVERY),
            Some(_) => {}
            None => return ends_at_once(site),
        }
        if !poll.next_try_blocking() {
            return ends_at_once(site);
        }
        latest = report(site, &Order::Report)?;
    }
}

/// Keeps the deployment that runs on trial. Returns `None` if it is the confirmed one now, or else why
/// the trial failed.
pub(crate) fn confirm(site: &Site, trial: &Trial) -> Result<Option<FailedTrial>> {
    let mut turn = Turn::take(site);
    turn.go_back_if_failed()?;
    // While `answer` exists, the watcher starts nothing. So it cannot return to the old deployment
    // between this check and the write.
    let answer = node::order(site, &Order::AwaitConfirmation)?;
    let report = answer.as_ref().map(|answer| &answer.report);
    let node = report.and_then(|report| report.node.as_ref());
    let is_allowed = State::read(&site.deploy)?.allowed_trial.as_ref() == Some(trial);
    if is_allowed && node.is_some_and(|node| node.trial.as_ref() == Some(trial)) {
        State::change(&site.deploy, |state| state.confirm(trial))?;
        drop(answer);
        turn.keep()?;
        return Ok(None);
    }
    forbid_trial(site, trial);
    let reported_failure = report.and_then(|it| it.failed.clone()).filter(|it| it.trial == *trial);
    if let Some(failed) = turn.failure_of(trial).or(reported_failure) {
        return Ok(Some(failed));
    }
    let returned_to = State::read(&site.deploy)?.deployment()?.clone();
    let why = "the trial has ended, because the host or its watcher was restarted".to_owned();
    // If the host has returned to the tried deployment itself, nothing has failed.
    Ok((returned_to != trial.deployment).then(|| FailedTrial {
        trial: trial.clone(),
        why,
        returned_to,
    }))
}

/// Ends the trial, and waits until the confirmed deployment runs. `None` if there was no such trial.
pub(crate) fn undo(site: &Site, trial: &Trial) -> Result<Option<FailedTrial>> {
    let mut turn = Turn::take(site);
    let answer = report(site, &Order::Undo(trial.clone()));
    // The watcher is on trial too, so the confirmed watcher must come back.
    if turn.is_open(trial) {
        turn.go_back_if_failed()?;
        turn.go_back("the new watcher (paxos-host) did not end its trial")?;
    }
    let failed = match turn.failure_of(trial) {
        None => answer?.and_then(|report| report.failed).filter(|it| it.trial == *trial),
        failed => failed,
    };
    if failed.is_some() {
        forbid_trial(site, trial);
        await_node(site, &Order::Report)?;
    }
    Ok(failed)
}

/// Keeps the node from beginning a failed trial again. An error is ignored, because the disk may be full.
fn forbid_trial(site: &Site, trial: &Trial) {
    let _ =
        State::change(&site.deploy, |state| drop(state.allowed_trial.take_if(|it| it == trial)));
}

/// Ends the node and its watcher, and records that they stay down after a reboot.
pub(crate) fn stop(site: &Site) -> Result<Stopped> {
    let mut turn = Turn::take(site);
    // Stop the node even on a full disk.
    let is_recorded = !site.deploy.has(layout::STATE)
        || State::change(&site.deploy, |state| state.is_stopped = true).is_ok();
    let began = Instant::now();
    let was_on_trial = turn.abandon()?;
    let was_running = installation::end_watcher(site)? || was_on_trial;
    // Without this record, a move of the data only needs a confirmation.
    let _ = volume::record_stop(site);
    Ok(Stopped { was_running, was_killed: began.elapsed() >= STOP_BOUND, is_recorded })
}

/// Stops the node, and records that an operator wants it to stay down.
pub(crate) fn hold(site: &Site) -> Result<Stopped> {
    let mut stopped = stop(site)?;
    if site.deploy.has(layout::STATE) && stopped.is_recorded {
        stopped.is_recorded = State::change(&site.deploy, |state| state.is_held = true).is_ok();
    }
    Ok(stopped)
}

/// Keeps the watcher from starting a node that is down. Fails if the node runs.
pub(crate) fn keep_stopped(site: &Site) -> Result<()> {
    match node::running(site)? {
        Some(node) => fail(format!("paxos-node still runs as process {}", node.pid)),
        None => stop(site).map(drop),
    }
}

/// Stops the node, and makes `deployment` the confirmed one without a trial.
pub(crate) fn select(site: &Site, deployment: Deployment) -> Result<()> {
    let watcher = verified_watcher(site, &deployment)?;
    // The watcher may be about to start a crashed node, or may wait for the disk of a former one.
    stop(site)?;
    State::change(&site.deploy, |state| {
        state.current = Some(deployment);
        state.previous = None;
        state.is_stopped = true;
        state.is_held = false;
    })?;
    installation::install(site, &watcher)
}
