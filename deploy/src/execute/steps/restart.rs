//! Restarts a running node. Before the restart, this step checks that the remaining voters are a
//! quorum. After it, this step waits until all nodes have caught up. A gateway or a monitor has
//! no quorum, and [`super::service::wait`] is its health check.
//!
//! A restart with another release or settings is a trial: without a confirmation, the host returns to
//! the former release and settings by itself. If the cluster does not become healthy in time, another
//! node may be the cause. So the next step depends only on the restarted node:
//!
//! - The restarted node is not healthy: this step returns the node to its former release and
//!   settings. A node that knows no leader counts as not healthy, because the restart may have
//!   caused this. So does a node that had memory for more data before its restart, and has none now.
//! - The restarted node is healthy: this step confirms the trial.
//! - The state of the restarted node is unknown, for example because the connection was lost: the
//!   trial continues, and the next run can still confirm it. The trial also continues if this run
//!   was asked to stop.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use api::format::mebibytes;
use api::status::NodeStatus;
use paxos_host::protocol::{Confirm, FailedTrial, Trial, Undo};

use crate::error::{Error, Kind, Result};
use crate::execute::run::Run;
use crate::execute::steps::wait_healthy::{self, TRIAL_WATCHED_FOR};
use crate::execute::steps::{change, connect_members, start_stop};
use crate::learn::cluster_state;
use crate::plan::{HostPlan, Step};
use crate::reach::fleet::Member;
use crate::reach::ssh::excerpt;

const LAST_LINES_OF_CAUSE: usize = 13;

/// Restarts one node or service, and waits until it is healthy. A new release or new settings run on
/// trial: they are confirmed if they work, and undone otherwise.
pub(crate) async fn restart(run: &Run<'_>, member: &Member, plan: &HostPlan) -> Result<()> {
    if member.host.is_node() {
        crate::execute::scrub::before_stop(run, member).await?;
        run.check_quorum(&BTreeSet::from([plan.id])).await?;
    }
    if let Some((_, to)) = plan.new_addresses() {
        change::set_addresses(run, plan, to).await?;
    }
    let Some(trial) = plan.new_trial() else {
        start_stop::start(run, member, plan).await?;
        return wait_healthy::wait_for_all(run, Duration::ZERO).await.map(drop);
    };
    let (failed_trial, restart_error) = match restart_on_trial_and_wait(run, member, plan).await {
        Ok(()) => {
            let still_open =
                |error: Error| error.because(wait_healthy::describe_open_trial(run, plan));
            (confirm(member, trial).await.map_err(still_open)?, None)
        }
        Err(FailedRestart { node, error }) => {
            let (failed_trial, error) = end_trial(run, member, plan, trial, node, error).await?;
            (failed_trial, Some(error))
        }
    };
    if let Some(failed_trial) = failed_trial {
        let mut error = report_failed_trial(run, plan, &failed_trial);
        error.others.extend(restart_error);
        error.others.extend(restore_addresses(run, plan).await.err());
        return Err(error);
    }
    if let Some(error) = restart_error {
        let which = if plan.goes_back() { "former" } else { "new" };
        return Err(error.because(format!(
            "{} is healthy after its restart, and keeps the {which} release and settings",
            plan.name
        )));
    }
    Ok(())
}

struct FailedRestart {
    node: Restarted,
    error: Error,
}

/// The state of the restarted node, if the restart has failed.
#[derive(PartialEq)]
enum Restarted {
    Healthy,
    NotHealthy,
    /// The connection was lost, or the run was asked to stop.
    Unknown,
}

impl Restarted {
    fn after(error: &Error) -> Restarted {
        match error.kind {
            Kind::Ssh | Kind::Stopped => Restarted::Unknown,
            _ => Restarted::NotHealthy,
        }
    }
}

/// Restarts the node on trial, and waits until the cluster is healthy. The trial stays open.
async fn restart_on_trial_and_wait(
    run: &Run<'_>,
    member: &Member,
    plan: &HostPlan,
) -> Result<(), FailedRestart> {
    let before = cluster_state::read_some(run.fleet, |host| host.id == plan.id).await;
    let lacked_memory = before.statuses().any(NodeStatus::lacks_memory);
    if let Err(error) = start_stop::start(run, member, plan).await {
        return Err(FailedRestart { node: Restarted::after(&error), error });
    }
    let deadline = Instant::now() + run.healthy_within;
    let (statuses, cluster_error) = match wait_healthy::wait_for_all(run, TRIAL_WATCHED_FOR).await {
        Ok(statuses) => (statuses, None),
        Err(error) => {
            // Another node may be the cause, so check the restarted node alone.
            let is_restarted = |host: &hosts::Host| host.id == plan.id;
            match wait_healthy::wait(run, deadline, TRIAL_WATCHED_FOR, is_restarted).await {
                Ok(statuses) => (statuses, Some(error)),
                Err(own_error) => {
                    return Err(FailedRestart { node: Restarted::after(&own_error), error });
                }
            }
        }
    };
    // A node that was full before must not fail its trial, or no update would work in a full cluster.
    if let Some(own) = statuses.iter().find(|status| status.id == plan.id)
        && own.lacks_memory()
        && !lacked_memory
    {
        return Err(FailedRestart {
            node: Restarted::NotHealthy,
            error: without_memory(plan, own),
        });
    }
    match cluster_error {
        Some(error) => Err(FailedRestart { node: Restarted::Healthy, error }),
        None => Ok(()),
    }
}

fn without_memory(plan: &HostPlan, status: &NodeStatus) -> Error {
    let [data, limit] = [status.store_bytes, status.store_limit_bytes].map(mebibytes);
    Error::new(Kind::Remote, "the node had no memory for more data, so writes were refused")
        .on(&*plan.name)
        .because(format!("the data needs {data}, but the new limit is {limit}"))
        .hint("raise `store_bytes_max`, or delete keys first")
}

/// Writes the former addresses of a node into the log again, after a failed trial.
async fn restore_addresses(run: &Run<'_>, plan: &HostPlan) -> Result<()> {
    let Some((former, _)) = plan.new_addresses() else { return Ok(()) };
    let moved = BTreeMap::from([(plan.id, former.peer.clone())]);
    connect_members::announce_addresses(run, &moved).await?;
    change::set_addresses(run, plan, former).await
}

/// Ends a node's trial after the restart has failed with `error`. If the node itself is healthy, it
/// keeps the release and settings. Otherwise, it returns to the former ones. Returns the failed trial,
/// if it has failed, and the error of the restart.
///
/// If the state of the node is unknown or the run was asked to stop, returns an error without
/// ending the trial.
async fn end_trial(
    run: &Run<'_>,
    member: &Member,
    plan: &HostPlan,
    trial: Trial,
    state: Restarted,
    error: Error,
) -> Result<(Option<FailedTrial>, Error)> {
    if state == Restarted::Unknown || run.progress.stopped_because().is_some() {
        return Err(error.because(wait_healthy::describe_open_trial(run, plan)));
    }
    if state == Restarted::Healthy {
        return match confirm(member, trial).await {
            Ok(failed_trial) => Ok((failed_trial, error)),
            Err(host_error) => Err(error.and(host_error)),
        };
    }
    let mut error = match undo(member, trial).await {
        Ok(Some(failed_trial)) => return Ok((Some(failed_trial), error)),
        // The restart has failed before the trial began.
        Ok(None) => error,
        Err(host_error) => error.and(host_error),
    };
    error.others.extend(restore_addresses(run, plan).await.err());
    Err(error)
}

/// Waits until the started nodes are healthy. If this fails, undoes the trial of each node that has
/// failed itself. The error says what has become of each trial.
pub(crate) async fn await_started(run: &Run<'_>) -> Result<()> {
    let on_trial =
        Vec::from_iter(run.plan.hosts.iter().filter(|it| it.steps.contains(&Step::Confirm)));
    let steady_for = if on_trial.is_empty() { Duration::ZERO } else { TRIAL_WATCHED_FOR };
    let Err(mut error) = wait_healthy::wait_for_all(run, steady_for).await else { return Ok(()) };
    for plan in on_trial {
        // Such an error means that the node has ended, or that its watcher hangs.
        let shows_node_failure =
            |it: &Error| it.kind == Kind::Remote && it.host.as_deref() == Some(&plan.name);
        if (shows_node_failure(&error) || error.others.iter().any(shows_node_failure))
            && let Some(member) = run.fleet.member(plan.id)
            && let Ok(Some(failed)) = undo(member, trial_to_confirm(plan)).await
        {
            error = error.and(report_failed_trial(run, plan, &failed));
        } else {
            error = error.because(wait_healthy::describe_open_trial(run, plan));
        }
    }
    Err(error)
}

fn trial_to_confirm(plan: &HostPlan) -> Trial {
    let trial = plan.new_trial().or_else(|| plan.trial.clone());
    trial.expect("a plan with the step Confirm has a trial")
}

/// Confirms a trial that a start has begun, or that an interrupted run has left. Undoes it instead if it
/// seems to have left the node without memory for more data.
pub(crate) async fn confirm_trial(run: &Run<'_>, member: &Member, plan: &HostPlan) -> Result<()> {
    let trial = trial_to_confirm(plan);
    // It is not known whether the node was full before its trial, so the other nodes stand in for it.
    let is_on_trial =
        |id| run.plan.hosts.iter().any(|it| it.id == id && it.steps.contains(&Step::Confirm));
    let state = cluster_state::read(run.fleet).await;
    let nodes_without_memory = || state.statuses().filter(|status| status.lacks_memory());
    if let Some(own) = nodes_without_memory().find(|status| status.id == plan.id)
        && nodes_without_memory().all(|status| is_on_trial(status.id))
    {
        let error = without_memory(plan, own);
        return Err(match undo(member, trial).await? {
            Some(failed) => report_failed_trial(run, plan, &failed).and(error),
            None => error,
        });
    }
    match confirm(member, trial).await? {
        Some(failed) => Err(report_failed_trial(run, plan, &failed)),
        None => Ok(()),
    }
}

/// Returns `Some` if it is too late, because the trial has failed already.
async fn confirm(member: &Member, trial: Trial) -> Result<Option<FailedTrial>> {
    member.ask("keep the new release and settings", Confirm(trial)).await
}

/// Lets the trial fail. Returns `None` if the trial has not begun.
async fn undo(member: &Member, trial: Trial) -> Result<Option<FailedTrial>> {
    member.ask("return to the former release and settings", Undo(trial)).await
}

fn report_failed_trial(run: &Run<'_>, plan: &HostPlan, failed: &FailedTrial) -> Error {
    let (name, former) = (&plan.name, &failed.returned_to.release);
    run.progress.step(name, format!("went back to release {former} and its former settings"));
    let role = run.plan.role;
    Error::new(Kind::Remote, format!("the {role} does not work with its new release and settings"))
        .on(&**name)
        .because(excerpt(&failed.why, LAST_LINES_OF_CAUSE))
        .because(format!("{name} runs release {former} and its former settings again"))
        .hint(format!(
            "correct this release or its settings, then run the command again. If the {role} only needs \
             more time to load its data, add `--settle 10m`",
        ))
}
