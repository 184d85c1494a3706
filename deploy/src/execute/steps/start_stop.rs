//! Starts and stops nodes. On SIGTERM, a node transfers leadership and fsyncs its journal. If it
//! does not exit in time, it is killed with SIGKILL.

use std::collections::BTreeSet;

use paxos_host::protocol::{Hold, STOP_TIMEOUT, Start, Started, Stop, Stopped};

use super::exit::start_failure_error;
use crate::discovery::facts;
use crate::error::{Error, Kind, Result};
use crate::execute::run::Run;
use crate::plan::{Goal, HostPlan};
use crate::remote::fleet::Member;

/// Starts or restarts the node, as an unconfirmed deployment if the plan says so. The host
/// completes the operation even if the ssh connection is lost.
pub(crate) async fn start(run: &Run<'_>, member: &Member, plan: &HostPlan) -> Result<()> {
    let restarts = plan.restarts();
    let request = Start {
        restarts,
        keeps_clients: plan.keeps_clients(),
        unconfirmed: plan.new_unconfirmed_deployment(),
        confirm_seconds: run.confirm_timeout_seconds(),
    };
    let action = format!("{} the {}", if restarts { "restart" } else { "start" }, run.plan.role);
    let Started { pid, is_new } = match member.call(&action, request).await {
        Err(error) if error.kind == Kind::Remote => {
            return Err(start_failure_error(member).await.unwrap_or(error));
        }
        started => started?,
    };
    let verb = if is_new { "started" } else { "running" };
    run.progress.step(&plan.name, format!("{verb} (pid {pid})"));
    Ok(())
}

pub(crate) async fn stop(run: &Run<'_>, hosts: &[&HostPlan]) -> Result<()> {
    let reachable_hosts = hosts.iter().filter(|host| !host.is_isolated);
    run.check_quorum(&reachable_hosts.map(|host| host.id).collect()).await?;
    run.on_each(hosts, async |run, member, _| stop_node(run, member).await).await
}

/// Stops the node's process without a quorum check, and reports the outcome.
pub(super) async fn stop_node(run: &Run<'_>, member: &Member) -> Result<()> {
    let action = format!("stop the {}", run.plan.role);
    let Stopped { was_running, was_killed, is_recorded } = match run.plan.goal {
        Goal::Held => member.call(&action, Hold).await?,
        _ => member.call(&action, Stop).await?,
    };
    let outcome = match (was_running, was_killed) {
        (_, true) => &format!("killed because it did not stop within {} s", STOP_TIMEOUT.as_secs()),
        (true, _) => "stopped",
        (false, _) => "not running",
    };
    let warning = if is_recorded {
        ""
    } else {
        "; its host could not record the stop and will start it at the next boot"
    };
    let (name, text) = (&member.host.name, format!("{outcome}{warning}"));
    match was_killed || !is_recorded {
        true => run.progress.notice(name, text),
        false => run.progress.step(name, text),
    }
    Ok(())
}

/// Stops the node that ran on this host before the host was given a new id. That node may still be
/// a voter, so the quorum is checked first.
pub(crate) async fn stop_previous(run: &Run<'_>, member: &Member, pid: u32) -> Result<()> {
    let host_facts = facts::read(member).await?;
    if let Some(process) = host_facts.process.as_ref().filter(|process| process.pid != pid) {
        return Err(Error::new(Kind::Outdated, "cannot stop the previous node")
            .on(&*member.host.name)
            .because(format!(
                "the node is now running as process {}, but the plan was made for process {pid}",
                process.pid
            ))
            .hint("nothing was done; run the command again"));
    }
    // If the node is not responding, its id is unknown. Assume that it is the member this change
    // removes.
    let leaving = run.plan.change.as_ref().and_then(|change| change.leaves.as_ref());
    let previous = host_facts.status.map(|status| status.id).or(leaving.map(|member| member.id));
    run.check_quorum(&BTreeSet::from([previous.unwrap_or(0)])).await?;
    stop_node(run, member).await
}
