//! Restarts a running node. The step first checks that the remaining voters form a quorum, and
//! afterward waits until all nodes have caught up. Gateways and the monitor have no quorum; their
//! health check is [`super::service::wait`].
//!
//! A restart with a different release or settings begins an *unconfirmed deployment*: unless
//! `paxosctl` confirms it, the host automatically rolls back to the previous release and settings.
//! If the cluster does not become healthy in time, another node may be the cause, so the outcome
//! depends only on the restarted node:
//!
//! - If the node is unhealthy, the step rolls it back. A node that has no leader counts as
//!   unhealthy, because the restart may be the cause. So does a node that was below its memory
//!   limit before the restart and is now at the limit.
//! - If it is healthy, the step confirms the deployment.
//! - If its state is unknown, for example because the connection was lost, the deployment stays
//!   unconfirmed and the next run can still confirm it. The same applies if this run was asked to
//!   stop.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::format::mebibytes;
use api::status::NodeStatus;
use paxos_host::protocol::{Confirm, FailedDeployment, UnconfirmedDeployment, Undo};
use tokio::time::Instant;

use crate::discovery::cluster_state;
use crate::error::{Error, Kind, Result};
use crate::execute::run::Run;
use crate::execute::steps::wait_healthy::{self, MIN_HEALTHY_TIME};
use crate::execute::steps::{change, connect_members, start_stop};
use crate::plan::{HostPlan, Step};
use crate::remote::fleet::Member;
use crate::remote::ssh::excerpt;

const LAST_LINES_OF_CAUSE: usize = 13;

/// Restarts one node or service and waits until it is healthy. A new release or new settings are
/// confirmed if they work, and rolled back otherwise.
pub(crate) async fn restart(run: &Run<'_>, member: &Member, plan: &HostPlan) -> Result<()> {
    if member.host.is_node() {
        crate::execute::scrub::before_stop(run, member).await?;
        run.check_quorum(&BTreeSet::from([plan.id])).await?;
    }
    if let Some((_, to)) = plan.new_addresses() {
        change::set_addresses(run, plan, to).await?;
    }
    let Some(unconfirmed) = plan.new_unconfirmed_deployment() else {
        start_stop::start(run, member, plan).await?;
        return wait_healthy::wait_for_all(run, Duration::ZERO).await.map(drop);
    };
    let (failed_deployment, restart_error) =
        match restart_unconfirmed_and_wait(run, member, plan).await {
            Ok(()) => {
                let note_unconfirmed = |error: Error| {
                    error.because(wait_healthy::describe_unconfirmed_deployment(run, plan))
                };
                (confirm(member, unconfirmed).await.map_err(note_unconfirmed)?, None)
            }
            Err(FailedRestart { node, error }) => {
                let (failed_deployment, error) =
                    confirm_or_roll_back(run, member, plan, unconfirmed, node, error).await?;
                (failed_deployment, Some(error))
            }
        };
    if let Some(failed_deployment) = failed_deployment {
        let mut error = report_failed_deployment(run, plan, &failed_deployment);
        error.others.extend(restart_error);
        error.others.extend(restore_addresses(run, plan).await.err());
        return Err(error);
    }
    if let Some(error) = restart_error {
        let which = if plan.is_rollback() { "previous" } else { "new" };
        return Err(error.because(format!(
            "{} is healthy after its restart and keeps the {which} release and settings",
            plan.name
        )));
    }
    Ok(())
}

struct FailedRestart {
    node: RestartedState,
    error: Error,
}

/// The state of the restarted node after a failed restart.
#[derive(PartialEq)]
enum RestartedState {
    Healthy,
    NotHealthy,
    /// The connection was lost, or the run was asked to stop.
    Unknown,
}

impl RestartedState {
    fn after(error: &Error) -> RestartedState {
        match error.kind {
            Kind::Ssh | Kind::Stopped => RestartedState::Unknown,
            _ => RestartedState::NotHealthy,
        }
    }
}

/// Restarts the node with the new deployment and waits until the cluster is healthy. Leaves the
/// deployment unconfirmed.
async fn restart_unconfirmed_and_wait(
    run: &Run<'_>,
    member: &Member,
    plan: &HostPlan,
) -> Result<(), FailedRestart> {
    let before = cluster_state::read_some(run.fleet, |host| host.id == plan.id).await;
    let was_at_memory_limit = before.statuses().any(NodeStatus::is_memory_full);
    if let Err(error) = start_stop::start(run, member, plan).await {
        return Err(FailedRestart { node: RestartedState::after(&error), error });
    }
    let deadline = Instant::now() + run.health_timeout;
    let (statuses, cluster_error) = match wait_healthy::wait_for_all(run, MIN_HEALTHY_TIME).await {
        Ok(statuses) => (statuses, None),
        Err(error) => {
            // Another node may be the cause, so check the restarted node alone.
            let is_restarted = |host: &hosts::Host| host.id == plan.id;
            match wait_healthy::wait(run, deadline, MIN_HEALTHY_TIME, is_restarted).await {
                Ok(statuses) => (statuses, Some(error)),
                Err(own_error) => {
                    return Err(FailedRestart { node: RestartedState::after(&own_error), error });
                }
            }
        }
    };
    // Roll back only if the node was below its memory limit before the restart. Otherwise a cluster
    // whose memory is full could never be upgraded.
    if let Some(node_status) = statuses.iter().find(|status| status.id == plan.id)
        && node_status.is_memory_full()
        && !was_at_memory_limit
    {
        return Err(FailedRestart {
            node: RestartedState::NotHealthy,
            error: memory_limit_error(plan, node_status),
        });
    }
    match cluster_error {
        Some(error) => Err(FailedRestart { node: RestartedState::Healthy, error }),
        None => Ok(()),
    }
}

fn memory_limit_error(plan: &HostPlan, status: &NodeStatus) -> Error {
    let [data, limit] = [status.store_bytes, status.store_limit_bytes].map(mebibytes);
    Error::new(Kind::Remote, "the node reached its memory limit, so writes were rejected")
        .on(&*plan.name)
        .because(format!("the data needs {data}, but the new limit is {limit}"))
        .hint("raise `store_bytes_max`, or delete keys first")
}

/// Restores a node's previous addresses in the replicated log after a failed deployment.
async fn restore_addresses(run: &Run<'_>, plan: &HostPlan) -> Result<()> {
    let Some((previous, _)) = plan.new_addresses() else { return Ok(()) };
    let addresses = BTreeMap::from([(plan.id, previous.peer.clone())]);
    connect_members::announce_addresses(run, &addresses).await?;
    change::set_addresses(run, plan, previous).await
}

/// Resolves a node's unconfirmed deployment after the restart failed with `error`. Confirms it if
/// the node itself is healthy, and rolls it back otherwise. Returns the failed deployment, if any,
/// along with the restart error.
///
/// If the node's state is unknown or the run was asked to stop, returns an error and leaves the
/// deployment unconfirmed.
async fn confirm_or_roll_back(
    run: &Run<'_>,
    member: &Member,
    plan: &HostPlan,
    unconfirmed: UnconfirmedDeployment,
    state: RestartedState,
    error: Error,
) -> Result<(Option<FailedDeployment>, Error)> {
    if state == RestartedState::Unknown || run.progress.stop_reason().is_some() {
        return Err(error.because(wait_healthy::describe_unconfirmed_deployment(run, plan)));
    }
    if state == RestartedState::Healthy {
        return match confirm(member, unconfirmed).await {
            Ok(failed_deployment) => Ok((failed_deployment, error)),
            Err(host_error) => Err(error.and(host_error)),
        };
    }
    let mut error = match undo(member, unconfirmed).await {
        Ok(Some(failed_deployment)) => return Ok((Some(failed_deployment), error)),
        // The restart failed before the deployment began.
        Ok(None) => error,
        Err(host_error) => error.and(host_error),
    };
    error.others.extend(restore_addresses(run, plan).await.err());
    Err(error)
}

/// Waits until the started nodes are healthy. On failure, rolls back the unconfirmed deployment of
/// each node that itself failed. The error reports the state of each deployment.
pub(crate) async fn await_started(run: &Run<'_>) -> Result<()> {
    let unconfirmed_hosts =
        Vec::from_iter(run.plan.hosts.iter().filter(|it| it.steps.contains(&Step::Confirm)));
    let steady_for = if unconfirmed_hosts.is_empty() { Duration::ZERO } else { MIN_HEALTHY_TIME };
    let Err(mut error) = wait_healthy::wait_for_all(run, steady_for).await else { return Ok(()) };
    for plan in unconfirmed_hosts {
        // A `Kind::Remote` error for this host means that its node exited or that its agent is
        // hung.
        let shows_node_failure =
            |it: &Error| it.kind == Kind::Remote && it.host.as_deref() == Some(&plan.name);
        if (shows_node_failure(&error) || error.others.iter().any(shows_node_failure))
            && let Some(member) = run.fleet.member(plan.id)
            && let Ok(Some(failed)) = undo(member, deployment_to_confirm(plan)).await
        {
            error = error.and(report_failed_deployment(run, plan, &failed));
        } else {
            error = error.because(wait_healthy::describe_unconfirmed_deployment(run, plan));
        }
    }
    Err(error)
}

fn deployment_to_confirm(plan: &HostPlan) -> UnconfirmedDeployment {
    let unconfirmed = plan.new_unconfirmed_deployment().or_else(|| plan.unconfirmed.clone());
    unconfirmed.expect("a plan with a Confirm step has an unconfirmed deployment")
}

/// Confirms a deployment that an earlier `Start` step began, or that an interrupted run left
/// unconfirmed. Rolls the deployment back instead if it appears to have pushed the node to its
/// memory limit.
pub(crate) async fn confirm_deployment(
    run: &Run<'_>,
    member: &Member,
    plan: &HostPlan,
) -> Result<()> {
    let unconfirmed = deployment_to_confirm(plan);
    // We do not know whether the node was at its memory limit before the deployment, so blame the
    // deployment only if every node at the limit has an unconfirmed deployment.
    let is_unconfirmed =
        |id| run.plan.hosts.iter().any(|it| it.id == id && it.steps.contains(&Step::Confirm));
    let state = cluster_state::read(run.fleet).await;
    let nodes_at_memory_limit = || state.statuses().filter(|status| status.is_memory_full());
    if let Some(node_status) = nodes_at_memory_limit().find(|status| status.id == plan.id)
        && nodes_at_memory_limit().all(|status| is_unconfirmed(status.id))
    {
        let error = memory_limit_error(plan, node_status);
        return Err(match undo(member, unconfirmed).await? {
            Some(failed) => report_failed_deployment(run, plan, &failed).and(error),
            None => error,
        });
    }
    match confirm(member, unconfirmed).await? {
        Some(failed) => Err(report_failed_deployment(run, plan, &failed)),
        None => Ok(()),
    }
}

/// Confirms the deployment. Returns `Some` if it has already failed and can no longer be confirmed.
async fn confirm(
    member: &Member,
    unconfirmed: UnconfirmedDeployment,
) -> Result<Option<FailedDeployment>> {
    member.call("confirm the new release and settings", Confirm(unconfirmed)).await
}

/// Rolls back the unconfirmed deployment. Returns `None` if it never began.
async fn undo(
    member: &Member,
    unconfirmed: UnconfirmedDeployment,
) -> Result<Option<FailedDeployment>> {
    member.call("roll back to the previous release and settings", Undo(unconfirmed)).await
}

fn report_failed_deployment(run: &Run<'_>, plan: &HostPlan, failed: &FailedDeployment) -> Error {
    let (name, previous) = (&plan.name, &failed.rolled_back_to.release);
    run.progress.step(name, format!("rolled back to release {previous} and its previous settings"));
    let role = run.plan.role;
    Error::new(Kind::Remote, format!("the {role} does not work with its new release and settings"))
        .on(&**name)
        .because(excerpt(&failed.why, LAST_LINES_OF_CAUSE))
        .because(format!("{name} is running release {previous} with its previous settings again"))
        .hint(format!(
            "fix this release or its settings, then run the command again. If the {role} only \
             needs more time to load its data, add `--settle 10m`",
        ))
}
