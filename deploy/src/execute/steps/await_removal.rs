//! Waits until a removed node has exited and left a tombstone on its disk, a file that prevents it
//! from starting again. If the node was down when it was removed, this step writes the tombstone.
//! If the node does not exit on its own, this step stops it, which is safe because a removed node
//! no longer votes.
//!
//! Before this step does either, a quorum of the remaining voters must report the new
//! configuration. Until then they may still need the removed node: they may be waiting for its
//! promise, or it may be the only node that knows the new configuration.
//!
//! The host may already belong to another node, so the tombstone is written only to a disk that has
//! the removed node's identity.

use std::collections::BTreeSet;
use std::time::Duration;

use api::status::{Configuration, NodeStatus};
use paxos_host::protocol::Retire;

use crate::discovery::{cluster_state, facts};
use crate::error::{Error, Kind, Result};
use crate::execute::run::Run;
use crate::execute::steps::start_stop::stop_node;
use crate::plan::HostPlan;
use crate::remote::fleet::Member;

/// Timeout for the node to exit on its own, and for a quorum to report the new configuration.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// Ensures that a removed node has stopped and that a tombstone file on its disk prevents it from
/// starting again.
pub(crate) async fn run(run: &Run<'_>, member: &Member, plan: &HostPlan) -> Result<()> {
    let poll = cluster_state::poll(STOP_TIMEOUT);
    let mut host_facts = facts::read(member).await?;
    while host_facts.process.is_some() && poll.next_try().await {
        host_facts = facts::read(member).await?;
    }
    let has_stopped_itself = host_facts.process.is_none() && host_facts.data_dir.is_removed;
    // The configuration number is needed only to write a new tombstone.
    let configuration =
        if has_stopped_itself { 0 } else { await_configuration_on_quorum(run, &plan.name).await? };
    if host_facts.process.is_some() {
        run.progress.step(&plan.name, "still running; stopping it now");
        stop_node(run, member).await?;
    }
    let action = "record the removal on the node's disk";
    let has_tombstone = member.call(action, Retire { id: plan.id, configuration }).await?;
    let text = match has_tombstone {
        true if has_stopped_itself => "stopped permanently",
        true => "stopped; a tombstone on its disk prevents it from starting again",
        false => "has no data on this host",
    };
    run.progress.step(&plan.name, text);
    Ok(())
}

/// Waits until a quorum of the newest configuration's voters reports having that configuration, and
/// returns the configuration number.
async fn await_configuration_on_quorum(run: &Run<'_>, leaving: &str) -> Result<u32> {
    let poll = cluster_state::poll(STOP_TIMEOUT);
    loop {
        let cluster = cluster_state::read(run.fleet).await;
        let Some(newest) = cluster.configuration() else {
            let action = "determine which nodes know about the removal";
            return Err(cluster.no_leader(action));
        };
        let unaware = unaware_voters(newest, cluster.statuses());
        let largest_minority = (newest.voters().count() - 1) / 2;
        if unaware.len() <= largest_minority {
            return Ok(newest.number);
        }
        if !poll.next_try().await {
            return Err(Error::new(Kind::Guard, "cannot stop the removed node yet")
                .on(leaving)
                .because(format!(
                    "{leaving} must keep running until a quorum knows about its removal, but {} \
                     did not confirm the removal",
                    unaware.join(" and "),
                ))
                .hint(format!(
                    "{leaving} is no longer a member, but is still running: start the other nodes \
                     with `paxosctl up`, then run the same command again"
                )));
        }
    }
}

/// Returns the names of the voters in the `newest` configuration that have not persisted it yet.
fn unaware_voters<'a>(
    newest: &Configuration,
    statuses: impl Iterator<Item = &'a NodeStatus>,
) -> Vec<String> {
    let is_aware =
        |known: &Configuration| known.number >= newest.number && !known.change_in_progress;
    let aware = statuses.filter(|status| is_aware(&status.configuration));
    let aware: BTreeSet<u32> = aware.map(|status| status.id).collect();
    let unaware_voters = newest.voters().filter(|voter| !aware.contains(&voter.id));
    unaware_voters.map(|voter| newest.name_of(voter.id)).collect()
}

#[cfg(test)]
mod tests {
    use api::status::{Member, MemberRole};

    use super::*;

    fn voter(id: u32) -> Member {
        let [peer, client, http] = [7380, 6379, 7381].map(|port| format!("10.0.0.{id}:{port}"));
        Member { id, name: format!("n{id}"), role: MemberRole::Voter, peer, client, http }
    }

    fn knows(id: u32, number: u32, voters: &[u32]) -> NodeStatus {
        let members = voters.iter().copied().map(voter).collect();
        let configuration = Configuration { number, members, ..Configuration::default() };
        NodeStatus { id, configuration, ..NodeStatus::default() }
    }

    /// The cluster had two voters, and the leader, n2, was removed. Only n2 knows the new
    /// configuration. If n2 stopped now, n1 would wait forever for n2's promise, so
    /// `unaware_voters` must return n1 until n1 knows the new configuration.
    #[test]
    fn removed_node_runs_until_a_quorum_knows_of_the_removal() {
        let removed = knows(2, 7, &[1]);
        let newest = removed.configuration.clone();
        let asleep = knows(1, 6, &[1, 2]);
        assert_eq!(unaware_voters(&newest, [&removed, &asleep].into_iter()), ["n1"]);
        assert_eq!(unaware_voters(&newest, [&removed].into_iter()), ["n1"]);
        assert!(unaware_voters(&newest, [&knows(1, 7, &[1])].into_iter()).is_empty());
        let mut unsynced = knows(1, 7, &[1]);
        unsynced.configuration.change_in_progress = true;
        assert_eq!(unaware_voters(&newest, [&unsynced].into_iter()), ["n1"]);
        let grown = knows(1, 8, &[1, 3]);
        assert!(unaware_voters(&newest, [&grown].into_iter()).is_empty());
    }
}
