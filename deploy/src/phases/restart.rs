//! Restarts running nodes one at a time: first those that an interrupted command has left on trial,
//! then the others, the leader last. Before each restart, this phase checks that the remaining
//! voters are a quorum. After each restart, this phase waits until all nodes have caught up.
//!
//! A restart with another release or settings is a trial (`node_change` in `service.sh`):
//! without a confirmation, the host returns to the former release and settings by itself. If
//! the cluster does not become healthy in time, another node may be the cause. So the next step
//! depends only on the restarted node:
//!
//! - The restarted node is not healthy: this phase returns the node to its former release and
//!   settings. A node that knows no leader counts as not healthy, because the restart may have
//!   caused this. So does a node that had memory for more data before its restart, and has none now.
//! - The restarted node is healthy: this phase confirms the trial.
//! - The state of the restarted node is unknown, for example because the connection was lost: the
//!   trial continues, and the next run can still confirm it. The trial also continues if this run
//!   was asked to stop.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use monitoring::format::mebibytes;
use monitoring::status::NodeStatus;

use crate::cluster_state;
use crate::digest;
use crate::error::{Error, Kind, Result};
use crate::fleet::Member;
use crate::phases::{change, connect_members, install, wait_healthy};
use crate::plan::{HostPlan, Step};
use crate::procedures::Phase;
use crate::run::Run;
use crate::ssh::quote;
use crate::supervisor::{ROLLBACK, SCRIPT_BOUND};

/// After the time limit of the health check, `paxosctl` has this much time to confirm a new
/// release.
const TO_CONFIRM: Duration = Duration::from_secs(15);

pub(crate) async fn run(run: &Run<'_>) -> Result<()> {
    for plan in run.plan.restart_order() {
        run.pause(&format!("restart {}", plan.name))?;
        let Some(member) = run.fleet.member(plan.id) else { continue };
        restart(run, member, plan).await?;
        run.did_one();
    }
    Ok(())
}

async fn restart(run: &Run<'_>, member: &Member, plan: &HostPlan) -> Result<()> {
    let own = BTreeSet::from([plan.id]);
    // A restart needs no trial if the release and the settings stay the same, or if the node
    // returns to those that it had before its present trial.
    let without_trial = match (&plan.release, &plan.trial) {
        (None, _) if !plan.goes_back() => Some("node_restart".to_owned()),
        (None, Some(trial)) => Some(format!("node_end_trial {}", quote(trial))),
        _ => None,
    };
    if let Some(script) = without_trial {
        run.check_quorum(&own).await?;
        start_again(run, member, &script).await?;
        return wait_healthy::run(run).await;
    }
    let configures = plan.step(Phase::Configure).is_some();
    if configures {
        install::stage_config(member, plan).await?;
    }
    let internal = |cause| Error::new(Kind::Internal, "cannot restart the node").because(cause);
    let mut token = digest::random(6).map_err(internal)?;
    let seconds = (run.healthy_within + TO_CONFIRM).as_secs();
    let script = match &plan.release {
        Some(release) => {
            let configure = if configures { "configure" } else { "-" };
            format!("node_change {token} {} {seconds} {configure}", release.name())
        }
        None => {
            token.insert_str(0, ROLLBACK);
            format!("node_roll_back {token} {seconds}")
        }
    };
    run.check_quorum(&own).await?;
    if let Some((_, to)) = plan.new_addresses() {
        change::set_addresses(run, plan, to).await?;
    }
    let (said, failure) = match begin_trial(run, member, plan, &script).await {
        None => (confirm(member, &token).await?, None),
        Some((state, error)) => {
            let (said, error) = end_trial(run, member, plan, &token, state, error).await?;
            (said, Some(error))
        }
    };
    match (returned(run, member, &said), failure) {
        (None, None) => Ok(()),
        (None, Some(error)) => {
            let which = if plan.goes_back() { "former" } else { "new" };
            Err(error.because(format!(
                "{} is healthy after its restart, and keeps the {which} release and settings",
                plan.name
            )))
        }
        (Some(mut error), failure) => {
            let still_moved = restore_addresses(run, plan).await.err();
            error.others.extend(failure.into_iter().chain(still_moved));
            Err(error)
        }
    }
}

/// The state of the restarted node, if the restart has failed.
#[derive(PartialEq)]
enum NodeState {
    Healthy,
    NotHealthy,
    /// The connection was lost, or the run was asked to stop.
    Unknown,
}

impl NodeState {
    fn after(error: &Error) -> NodeState {
        match error.kind {
            Kind::Ssh | Kind::Stopped => NodeState::Unknown,
            _ => NodeState::NotHealthy,
        }
    }
}

/// Restarts the node on trial, and waits until the cluster is healthy. Returns `None` on success.
/// Otherwise returns the error and the state of the restarted node.
async fn begin_trial(
    run: &Run<'_>,
    member: &Member,
    plan: &HostPlan,
    script: &str,
) -> Option<(NodeState, Error)> {
    let before = cluster_state::read_some(run.fleet, |host| host.id == plan.id).await;
    let lacked_memory = before.statuses().any(NodeStatus::lacks_memory);
    if let Err(error) = start_again(run, member, script).await {
        return Some((NodeState::after(&error), error));
    }
    let deadline = Instant::now() + run.healthy_within;
    let (statuses, error) = match wait_healthy::wait_for_all(run).await {
        Ok(statuses) => (statuses, None),
        Err(error) => match wait_healthy::wait(run, deadline, |host| host.id == plan.id).await {
            Ok(own) => (own, Some(error)),
            Err(own) => return Some((NodeState::after(&own), error)),
        },
    };
    // A node that was full before must not fail its trial, or no update would work in a full cluster.
    match statuses.iter().find(|status| status.id == plan.id) {
        Some(own) if own.lacks_memory() && !lacked_memory => {
            Some((NodeState::NotHealthy, without_memory(plan, own)))
        }
        _ => error.map(|error| (NodeState::Healthy, error)),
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

/// Restarts the node with this script. The host finishes the restart even if the ssh connection is
/// lost.
async fn start_again(run: &Run<'_>, member: &Member, script: &str) -> Result<()> {
    let said = member.run_within("restart the node", script, SCRIPT_BOUND).await?;
    run.progress.step(&member.host.name, said.trim());
    Ok(())
}

/// Ends a node's trial of another release or settings after the restart has failed with
/// `error`. If the node itself is healthy, it keeps the release and settings. Otherwise, it
/// returns to the former ones. Returns the output of the host's script (see [`returned`]) and the
/// error of the restart.
///
/// If the state of the node is unknown or the run was asked to stop, returns an error without
/// ending the trial.
async fn end_trial(
    run: &Run<'_>,
    member: &Member,
    plan: &HostPlan,
    token: &str,
    state: NodeState,
    error: Error,
) -> Result<(String, Error)> {
    let name = &member.host.name;
    if state == NodeState::Unknown || run.progress.stopped_because().is_some() {
        let seconds = (run.healthy_within + TO_CONFIRM).as_secs();
        return Err(error.because(match plan.goes_back() {
            true => format!(
                "{name} runs its former release and settings on trial. To keep them, run \
                 `paxosctl rollback` again within {seconds} s. Otherwise, the host undoes the \
                 rollback"
            ),
            false => format!(
                "{name} runs the new release and settings on trial. To keep them, run \
                 `paxosctl up` again within {seconds} s. Otherwise, the host returns to the former ones"
            ),
        }));
    }
    if state == NodeState::Healthy {
        return match confirm(member, token).await {
            Ok(said) => Ok((said, error)),
            Err(second) => Err(error.and(second)),
        };
    }
    let script = format!("node_return {token} 'the node was not healthy after its restart'");
    let doing = "return to the former release and settings";
    match member.run_within(doing, &script, SCRIPT_BOUND).await {
        Ok(said) => Ok((said, error)),
        // The host may have no trial to end, for example because the restart failed before the
        // trial began. So report both errors: the first one explains the failure.
        Err(second) => {
            let mut error = error.and(second);
            error.others.extend(restore_addresses(run, plan).await.err());
            Err(error)
        }
    }
}

/// Confirms a new release or settings that an interrupted run has left on trial. All nodes are
/// healthy now.
pub(crate) async fn confirm_trial(run: &Run<'_>, member: &Member, plan: &HostPlan) -> Result<()> {
    let Some(Step::Confirm { token }) = plan.step(Phase::Confirm) else { return Ok(()) };
    let said = confirm(member, token).await?;
    returned(run, member, &said).map_or(Ok(()), Err)
}

async fn confirm(member: &Member, token: &str) -> Result<String> {
    let script = format!("node_confirm {}", quote(token));
    member.run("keep the new release and settings", &script).await
}

/// Reads the output of the shell functions `node_confirm` and `node_return`. If the node did not
/// work with its new release or settings, returns an error, because its host has returned to
/// the former ones.
fn returned(run: &Run<'_>, member: &Member, said: &str) -> Option<Error> {
    let rest = said.trim().strip_prefix("returned ")?;
    let (former, why) = rest.split_once(' ').unwrap_or((rest, ""));
    let name = &member.host.name;
    let text = format!("went back to release {former} and its former settings");
    run.progress.step(name, text);
    Some(
        Error::new(Kind::Remote, "the node does not work with its new release and settings")
            .on(&**name)
            .because(why)
            .because(format!("{name} runs release {former} and its former settings again"))
            .hint(
                "correct the new release or settings, then run the command again. If the node \
                 only needs more time to load its data, add `--settle 10m`",
            ),
    )
}
