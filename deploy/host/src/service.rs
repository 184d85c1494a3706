//! Starts and stops the node, and confirms its trials. The watcher does the work: this module gives
//! it orders, and writes the state file.

use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::failure::{Result, fail};
use crate::files::last_lines;
use crate::node::{ABSENT_MAX, ASK_EVERY, report};
use crate::protocol::{Deployment, FailedTrial, STOP_BOUND, Start, Started, Stopped, Trial};
use crate::site::Site;
use crate::state::State;
use crate::watcher::link::{Order, Report, Running, TimedTrial};
use crate::{boot, layout, node};

/// Time for a watcher to answer after its launch, and to start the node.
const STARTS_WITHIN: Duration = Duration::from_secs(10);
/// systemd ignores a start while the former watcher is still ending. So the launch is repeated.
const LAUNCH_EVERY: Duration = Duration::from_millis(500);

pub(crate) fn start(
    site: &Site,
    Start { restarts, trial, trial_seconds }: Start,
) -> Result<Started> {
    State::read(&site.deploy)?.deployment()?;
    if let Some(trial) = &trial {
        refuse_damaged(site, &trial.deployment)?;
    }
    let before = report(site, &Order::Report)?;
    if before.is_none() {
        // A new watcher would start the confirmed deployment at once, unless the node is stopped.
        State::change(&site.deploy, |state| state.is_stopped = trial.is_some())?;
        launch(site)?;
    }
    State::change(&site.deploy, |state| {
        state.is_stopped = false;
        state.is_held = false;
        if trial.is_some() {
            state.allowed_trial.clone_from(&trial);
        }
    })?;
    let old_pid = before.and_then(|report| report.node).map(|node| node.pid);
    let restarts = restarts && old_pid.is_some();
    let trial = trial.map(|trial| TimedTrial { trial, seconds: trial_seconds });
    let pid = await_node(site, &Order::Start { restarts, trial })?.pid;
    Ok(Started { pid, is_new: Some(pid) != old_pid })
}

/// Returns an error unless both files of the deployment have the digests of their names.
fn refuse_damaged(site: &Site, Deployment { release, settings }: &Deployment) -> Result<()> {
    for (file, name) in
        [(layout::release(release), release), (layout::settings(settings), settings)]
    {
        if !site.deploy.digest(&file).is_some_and(|digest| digest.starts_with(name)) {
            return fail(format!(
                "{} is missing or was changed",
                site.deploy.path.join(file).display()
            ));
        }
    }
    Ok(())
}

fn launch(site: &Site) -> Result<()> {
    let Some(installation) = State::read(&site.deploy)?.installation else {
        return fail("the watcher of the node is not installed: run `paxosctl up`");
    };
    let began = Instant::now();
    while began.elapsed() < STARTS_WITHIN {
        boot::launch(site, &installation)?;
        let launched = Instant::now();
        while launched.elapsed() < LAUNCH_EVERY {
            if report(site, &Order::Report)?.is_some() {
                return Ok(());
            }
            sleep(ASK_EVERY);
        }
    }
    ends_at_once(site)
}

/// Sends an order that starts a node, and waits until this node has a process.
fn await_node(site: &Site, order: &Order) -> Result<Running> {
    let mut now = report(site, order)?;
    // `progress` is the last time at which the former node was still ending.
    let (mut progress, mut answered) = (Instant::now(), Instant::now());
    loop {
        match now {
            Some(Report { node: Some(node), .. }) if !node.is_ending => return Ok(node),
            Some(Report { waits_for: Some(folder), .. }) => {
                return fail(format!(
                    "the host waits for the disk of {folder}, because this folder holds no data of a \
                     node: mount the disk, then run this command again"
                ));
            }
            Some(Report { node: Some(_), .. }) => {
                (progress, answered) = (Instant::now(), Instant::now())
            }
            Some(_) => answered = Instant::now(),
            None => {}
        }
        if progress.elapsed() > STARTS_WITHIN || answered.elapsed() > ABSENT_MAX {
            return ends_at_once(site);
        }
        sleep(ASK_EVERY);
        now = report(site, &Order::Report)?;
    }
}

fn ends_at_once<T>(site: &Site) -> Result<T> {
    let output =
        site.as_node(|| Ok(site.data.read_end(layout::OUTPUT, 4096).unwrap_or_default()))?;
    fail(format!(
        "the node ends right after its start; its last output:\n{}",
        last_lines(&output, 6)
    ))
}

pub(crate) fn confirm(site: &Site, trial: &Trial) -> Result<Option<FailedTrial>> {
    // While `answer` exists, the watcher starts nothing. So it cannot return to the old deployment
    // between this check and the write.
    let answer = node::order(site, &Order::AwaitConfirmation)?;
    let report = answer.as_ref().map(|answer| &answer.report);
    let node = report.and_then(|report| report.node.as_ref());
    let is_allowed = State::read(&site.deploy)?.allowed_trial.as_ref() == Some(trial);
    if is_allowed && node.is_some_and(|node| node.trial.as_ref() == Some(trial)) {
        return State::change(&site.deploy, |state| state.confirm(trial)).map(|()| None);
    }
    forbid(site, trial);
    if let Some(failed) = report.and_then(|it| it.failed.clone()).filter(|it| it.trial == *trial) {
        return Ok(Some(failed));
    }
    let returned_to = State::read(&site.deploy)?.deployment()?.clone();
    let why = "the trial has ended, because the host or its watcher was restarted".to_owned();
    Ok((returned_to != trial.deployment).then(|| FailedTrial {
        trial: trial.clone(),
        why,
        returned_to,
    }))
}

pub(crate) fn undo(site: &Site, trial: &Trial) -> Result<Option<FailedTrial>> {
    let failed = report(site, &Order::Undo(trial.clone()))?.and_then(|report| report.failed);
    let failed = failed.filter(|failed| failed.trial == *trial);
    if failed.is_some() {
        forbid(site, trial);
        await_node(site, &Order::Report)?;
    }
    Ok(failed)
}

/// Keeps the node from beginning a failed trial again. An error is ignored, because the disk may be full.
fn forbid(site: &Site, trial: &Trial) {
    let _ =
        State::change(&site.deploy, |state| drop(state.allowed_trial.take_if(|it| it == trial)));
}

pub(crate) fn stop(site: &Site) -> Result<Stopped> {
    // Stop the node even on a full disk.
    let is_recorded = !site.deploy.has(layout::STATE)
        || State::change(&site.deploy, |state| state.is_stopped = true).is_ok();
    let began = Instant::now();
    let mut was_running = false;
    while let Some(report) = report(site, &Order::Stop)? {
        was_running |= report.node.is_some();
        if began.elapsed() > STOP_BOUND + STARTS_WITHIN {
            return fail("the node does not end, even by SIGKILL: its disk may hang");
        }
        sleep(ASK_EVERY);
    }
    Ok(Stopped { was_running, was_killed: began.elapsed() >= STOP_BOUND, is_recorded })
}

pub(crate) fn hold(site: &Site) -> Result<Stopped> {
    let mut stopped = stop(site)?;
    if site.deploy.has(layout::STATE) && stopped.is_recorded {
        stopped.is_recorded = State::change(&site.deploy, |state| state.is_held = true).is_ok();
    }
    Ok(stopped)
}

pub(crate) fn keep_stopped(site: &Site) -> Result<()> {
    match node::running(site)? {
        Some(node) => fail(format!("the node still runs as process {}", node.pid)),
        None => stop(site).map(drop),
    }
}

pub(crate) fn select(site: &Site, deployment: Deployment) -> Result<()> {
    refuse_damaged(site, &deployment)?;
    // The watcher may be about to start a crashed node, or may wait for the disk of a former one.
    stop(site)?;
    State::change(&site.deploy, |state| {
        state.current = Some(deployment);
        state.previous = None;
        state.is_stopped = true;
        state.is_held = false;
    })
}
