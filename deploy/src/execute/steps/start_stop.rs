//! Starts nodes that are down, and stops running nodes. After SIGTERM, a node transfers its
//! leadership and syncs its journal. If it does not stop in time, it is killed with SIGKILL.

use std::collections::BTreeSet;

use paxos_host::protocol::{Hold, STOP_BOUND, Start, Started, Stop, Stopped};

use super::exit::failed_start;
use crate::error::{Error, Kind, Result};
use crate::execute::run::Run;
use crate::learn::facts;
use crate::plan::{Goal, HostPlan};
use crate::reach::fleet::Member;

/// Starts or restarts the node, on trial if the plan says so. The host finishes this even if the ssh
/// connection is lost.
pub(crate) async fn start(run: &Run<'_>, member: &Member, plan: &HostPlan) -> Result<()> {
    let restarts = plan.restarts();
    let request = Start {
        restarts,
        keeps_clients: plan.keeps_clients(),
        trial: plan.new_trial(),
        trial_seconds: run.trial_seconds(),
    };
    let doing = format!("{} the {}", if restarts { "restart" } else { "start" }, run.plan.role);
    let Started { pid, is_new } = match member.ask(&doing, request).await {
        Err(error) if error.kind == Kind::Remote => {
            return Err(failed_start(member).await.unwrap_or(error));
        }
        started => started?,
    };
    run.progress.step(&plan.name, format!("{} {pid}", if is_new { "started" } else { "running" }));
    Ok(())
}

pub(crate) async fn stop(run: &Run<'_>, hosts: &[&HostPlan]) -> Result<()> {
    let helping_quorum = hosts.iter().filter(|host| !host.is_cut_off);
    run.check_quorum(&helping_quorum.map(|host| host.id).collect()).await?;
    run.on_each(hosts, async |run, member, _| stop_node(run, member).await).await
}

/// Stops the process without a quorum check, and prints how it has ended.
pub(super) async fn stop_node(run: &Run<'_>, member: &Member) -> Result<()> {
    let doing = format!("stop the {}", run.plan.role);
    let Stopped { was_running, was_killed, is_recorded } = match run.plan.goal {
        Goal::Held => member.ask(&doing, Hold).await?,
        _ => member.ask(&doing, Stop).await?,
    };
    let outcome = match (was_running, was_killed) {
        (_, true) => &format!("killed, because it did not stop within {} s", STOP_BOUND.as_secs()),
        (true, _) => "stopped",
        (false, _) => "not running",
    };
    let warning = if is_recorded {
        ""
    } else {
        "; its host cannot write this down, and starts it at the next boot"
    };
    run.progress.step(&member.host.name, format!("{outcome}{warning}"));
    Ok(())
}

/// Stops the node that ran on this host before the host got another id. This node may still be a
/// voter, so check the quorum first.
pub(crate) async fn stop_former(run: &Run<'_>, member: &Member, pid: u32) -> Result<()> {
    let found = facts::read(member).await?;
    if let Some(process) = found.process.as_ref().filter(|process| process.pid != pid) {
        return Err(Error::new(Kind::Outdated, "cannot stop the former node")
            .on(&*member.host.name)
            .because(format!(
                "the node now runs as process {}, but the plan was made for process {pid}",
                process.pid
            ))
            .hint("nothing was done; run the command again"));
    }
    // If the node does not answer, its id is unknown. Assume the id of the member that this change removes.
    let leaving = run.plan.change.as_ref().and_then(|change| change.leaves.as_ref());
    let former = found.status.map(|status| status.id).or(leaving.map(|member| member.id));
    run.check_quorum(&BTreeSet::from([former.unwrap_or(0)])).await?;
    stop_node(run, member).await
}
