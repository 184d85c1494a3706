//! Steps of `paxosctl skip`, which makes stopped nodes skip a request in their log.

use api::crash::Position;
use api::format::sanitize_word;
use paxos_host::protocol::SkipRequest;

use crate::discovery::{crashes, facts};
use crate::error::{Error, Result};
use crate::execute::run::Run;
use crate::manage::surviving_disks;
use crate::plan::HostPlan;
use crate::remote::fleet::Member;

/// Fails if a member may have applied the request at `position`. Members in `unchecked` are exempt.
/// The planner made the same check, but the nodes were still running then and may have applied the
/// request since.
pub(crate) async fn check(
    run: &Run<'_>,
    hosts: &[&HostPlan],
    position: Position,
    unchecked: &[String],
) -> Result<()> {
    let with_start_hint =
        |error: Error| error.and_hint("`paxosctl start` starts the stopped nodes");
    let (facts, _) = facts::survey(run.fleet).await;
    let stopped = run.plan.stopped_hosts(run.inventory);
    crashes::ensure_not_applied(&stopped, position, unchecked, &facts).map_err(with_start_hint)?;

    // A member may be missing from the inventory. With no node running, the membership is known
    // only from the disks.
    let ids = Vec::from_iter(hosts.iter().map(|host| host.id));
    let disks =
        surviving_disks::survey(run.fleet, &ids, &[]).await.into_iter().map(|(_, disk)| disk);
    let disks = disks.collect::<Result<Vec<_>>>().map_err(with_start_hint)?;
    crashes::ensure_not_confirmed(&disks, position).map_err(with_start_hint)?;
    let newest = disks.iter().max_by_key(|disk| disk.configuration).expect("a step has a host");
    for member in &newest.members {
        let name = sanitize_word(&member.name);
        if !run.is_participant(member.id) && !unchecked.contains(&name) {
            let why = "it is a member, but its data is not on any host in the inventory";
            return Err(with_start_hint(crashes::unknown_stage_error(&name, why)));
        }
    }
    Ok(())
}

pub(crate) async fn skip_request(member: &Member, position: Position) -> Result<()> {
    member.call("skip the request", SkipRequest { position: position.to_string() }).await
}
