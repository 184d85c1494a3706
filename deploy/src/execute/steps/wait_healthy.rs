//! Waits until the cluster is healthy: it has a leader, and every node has caught up. If a node
//! exits, the step fails immediately and shows the node's last output.

use std::time::Duration;

use api::status::NodeStatus;
use tokio::time::Instant;

use super::exit::unexpected_exit_error;
use crate::discovery::cluster_state::{self, NodeReport, NodeState, evaluate};
use crate::error::{Error, Kind, Result};
use crate::execute::run::Run;
use crate::execute::steps::connect_members;
use crate::plan::{HostPlan, Step};
use crate::remote::fleet::Member;

/// How long a new release or new settings must stay healthy before they are confirmed. This is the
/// only observation period: a release that crashes after it stays installed and needs a manual
/// `rollback`.
pub(crate) const MIN_HEALTHY_TIME: Duration = Duration::from_secs(2);
/// Interval between calls to `connect_lost`, which reconnects nodes that cannot reach any current
/// member.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(2);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Explains what will happen to a deployment that this run leaves unconfirmed.
pub(crate) fn describe_unconfirmed_deployment(run: &Run<'_>, plan: &HostPlan) -> String {
    let (name, seconds) = (&plan.name, run.confirm_timeout_seconds());
    match plan
        .new_unconfirmed_deployment()
        .or_else(|| plan.unconfirmed.clone())
        .is_some_and(|unconfirmed| unconfirmed.is_rollback)
    {
        true => format!(
            "{name} is running its previous release and settings, but the rollback is unconfirmed. \
             To confirm it, run `paxosctl rollback` again within {seconds} s of {name} starting. \
             Otherwise, the host undoes the rollback"
        ),
        false => format!(
            "{name} is running the new release and settings, but the deployment is unconfirmed. To \
             confirm it, run `paxosctl up` again within {seconds} s of {name} starting. Otherwise, \
             the host rolls back automatically"
        ),
    }
}

pub(crate) async fn wait_for_all(run: &Run<'_>, steady_for: Duration) -> Result<Vec<NodeStatus>> {
    wait(run, Instant::now() + run.health_timeout, steady_for, |host| run.is_participant(host.id))
        .await
}

/// Waits until the nodes on the hosts selected by `filter` have been healthy for `steady_for`, and
/// returns their statuses. Ignores all other nodes.
pub(crate) async fn wait(
    run: &Run<'_>,
    deadline: Instant,
    steady_for: Duration,
    filter: impl Fn(&hosts::Host) -> bool,
) -> Result<Vec<NodeStatus>> {
    if let Some(member) = run.fleet.service() {
        return super::service::wait(run, member, deadline, steady_for).await.map(|()| Vec::new());
    }
    // The highest chosen slot at the previous poll.
    let mut goal_slot = None;
    let mut healthy_since = None;
    let mut last_printed = String::new();
    let mut printed_at = Instant::now();
    let mut last_reconnect_at = Instant::now();
    loop {
        run.fail_if_stopped(&Step::WaitHealthy.describe(run.plan.role).title)?;
        let readings = read(run, &filter).await?;
        let statuses = || readings.iter().filter_map(|(_, report)| report.status());
        let unmet = unmet_conditions(&readings, goal_slot.unwrap_or(0)).join("; ");
        // The first poll has no target slot, so it cannot show that a node has caught up.
        if !unmet.is_empty() || goal_slot.is_none() {
            healthy_since = None;
        } else if healthy_since.get_or_insert_with(Instant::now).elapsed() >= steady_for {
            if !last_printed.is_empty() {
                let names = Vec::from_iter(readings.iter().map(|(member, _)| &*member.host.name));
                run.progress.step("cluster", format!("caught up: {}", names.join(", ")));
            }
            return Ok(statuses().cloned().collect());
        }
        // `highest_known_slot` includes what other nodes report, so lag is visible even if `filter`
        // selects only one node.
        goal_slot = statuses().map(|it| it.chosen_slot.max(it.highest_known_slot)).max();
        if !unmet.is_empty() {
            if Instant::now() > deadline {
                let timeout = run.health_timeout;
                return Err(Error::new(Kind::Unavailable, "the cluster is not healthy")
                    .because(format!("after {timeout:?}: {unmet}"))
                    .hint("`paxosctl status` and `paxosctl logs` show the reason"));
            }
            if last_reconnect_at.elapsed() > RECONNECT_INTERVAL {
                last_reconnect_at = Instant::now();
                connect_members::connect_lost(run, &readings).await?;
            }
            if unmet != last_printed && printed_at.elapsed() > PROGRESS_INTERVAL {
                run.progress.step("cluster", format!("waiting: {unmet}"));
                last_printed = unmet;
                printed_at = Instant::now();
            }
        }
        // Poll less often once all nodes are healthy. Under load, even a healthy node needs a
        // moment to apply the slots seen at the last poll, so frequent polling would eventually
        // catch it lagging and reset `healthy_since`.
        let pause =
            if healthy_since.is_some() { steady_for / 2 } else { cluster_state::POLL_INTERVAL };
        tokio::time::sleep(pause).await;
    }
}

/// Polls the nodes selected by `filter`. Fails if one of them cannot be queried or has exited.
async fn read(
    run: &Run<'_>,
    filter: impl Fn(&hosts::Host) -> bool,
) -> Result<Vec<(Member, NodeReport)>> {
    let cluster = cluster_state::read_some(run.fleet, filter).await;
    let mut errors = cluster.unreachable;
    for (member, _) in cluster.hosts.iter().filter(|(_, report)| *report == NodeReport::Stopped) {
        errors.push(unexpected_exit_error(member).await);
    }
    Error::merge(errors)?;
    Ok(cluster.hosts)
}

/// Returns the reasons why the cluster is not healthy yet. `goal` is the log slot that each node
/// must have applied: the highest slot chosen at the previous poll.
fn unmet_conditions(readings: &[(Member, NodeReport)], goal: u64) -> Vec<String> {
    let mut unmet = Vec::new();
    for (member, report) in readings {
        let name = &member.host.name;
        match evaluate(report, goal, 0, true) {
            // Do not wait for a node that has lost its data directory, because waiting cannot bring
            // it back. The quorum guard does not count such a node.
            NodeState::CaughtUp | NodeState::LostData => {}
            NodeState::Unresponsive => unmet.push(format!("{name} is not responding yet")),
            NodeState::Partitioned => unmet.push(format!("{name} has no leader yet")),
            state => unmet.push(format!("{name} {state}")),
        }
    }
    let mut leaders =
        Vec::from_iter(readings.iter().filter_map(|(_, report)| report.status()?.leader));
    leaders.dedup();
    if leaders.len() > 1 {
        unmet.push("the nodes do not agree on a leader yet".to_owned());
    }
    unmet
}
