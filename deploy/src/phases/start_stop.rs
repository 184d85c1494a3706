//! Starts nodes that are down, and stops running nodes. After SIGTERM, a node transfers its
//! leadership and syncs its journal. If it does not stop in time, it is killed with SIGKILL.

use std::collections::BTreeSet;

use crate::cluster_state::{self, NodeReport};
use crate::error::{Error, Kind, Result};
use crate::fleet::Member;
use crate::plan::{HostPlan, Step};
use crate::procedures::Phase;
use crate::run::Run;
use crate::supervisor::STOP_BOUND;

pub(crate) async fn start(run: &Run<'_>, member: &Member, plan: &HostPlan) -> Result<()> {
    // An interrupted run may have selected another release for the next start. Undo this, so that
    // the node starts the release of the plan.
    let script = match plan.release {
        Some(_) => "forget_trial; node_start",
        None => "node_start",
    };
    let said = member.run("start the node", script).await?;
    run.progress.step(&member.host.name, said.trim());
    Ok(())
}

pub(crate) async fn stop(run: &Run<'_>) -> Result<()> {
    let useful = run.hosts_in(Phase::Stop).filter(|host| !host.is_cut_off);
    run.check_quorum(&useful.map(|host| host.id).collect()).await?;
    run.on_each(Phase::Stop, async |run, member, _| stop_node(run, member).await).await
}

pub(super) async fn stop_node(run: &Run<'_>, member: &Member) -> Result<()> {
    let seconds = STOP_BOUND.as_secs();
    let script = format!("node_stop {seconds}");
    let said = member.run_within("stop the node", &script, STOP_BOUND * 2).await?;
    let how = match said.trim() {
        "killed" => format!("killed, because it did not stop within {seconds} s"),
        other => other.to_owned(),
    };
    run.progress.step(&member.host.name, how);
    Ok(())
}

/// Stops the node that ran on this host before the host got another id. This node may still be a
/// voter, so check the quorum first.
pub(crate) async fn stop_former(run: &Run<'_>, plan: &HostPlan) -> Result<()> {
    let Some(Step::StopFormer { pid }) = plan.step(Phase::StopFormer) else { return Ok(()) };
    let Some(member) = run.fleet.member(plan.id) else { return Ok(()) };
    let now = cluster_state::read_some(run.fleet, |host| host.id == plan.id).await;
    let former = match now.hosts.first() {
        Some((_, NodeReport::Running(status))) => status.id,
        // The node does not answer, so its id is unknown. Assume the id of the member that this
        // change removes.
        _ => run.plan.change.as_ref().and_then(|c| c.leaves.as_ref()).map_or(0, |l| l.id),
    };
    run.check_quorum(&BTreeSet::from([former])).await?;
    let doing = "check the process on the host again";
    let found = member.run(doing, "node_find && echo $pid || true").await?;
    let found = found.trim();
    if !found.is_empty() && found != pid.to_string() {
        return Err(Error::new(Kind::Outdated, "cannot stop the former node")
            .on(&*plan.name)
            .because(format!(
                "the node now runs as process {found}, but the plan was made for process {pid}"
            ))
            .hint("nothing was done; run the command again"));
    }
    stop_node(run, member).await
}
