//! Plans `skip`: stop the nodes, check again that none of them has applied the request, have each
//! one skip it, and start them. Stopped nodes stay down, so the result of the check remains valid.

use api::messages::message;
use hosts::{Host, Inventory};

use super::{Goal, Membership, Plan, Quorum, Step, installed, membership_of};
use crate::discovery::crashes::{self, CANNOT_SKIP, Stage};
use crate::discovery::facts::AllFacts;
use crate::error::{Error, Kind, Result};

/// Plans making all members skip the request that repeatedly crashes nodes. First verifies that no
/// member has applied the request, skipping the members that the operator lists in `unchecked`.
pub fn skip(inventory: &Inventory, facts: &AllFacts, unchecked: &[String]) -> Result<Plan> {
    let Some(position) = crashes::target(facts) else {
        return Err(Error::new(Kind::Guard, "there is no request to skip")
            .because("no node has crashed repeatedly on the same request")
            .hint("`paxosctl status` shows what is wrong"));
    };
    let is_member = |host: &&Host| membership_of(host.id, facts) == Membership::Member;
    let mut members: Vec<&Host> = inventory.hosts.iter().filter(is_member).collect();
    crashes::ensure_not_applied(&members, position, unchecked, facts)?;
    let unreadable =
        members.extract_if(.., |host| facts.get(&host.id).is_none_or(|it| it.crashes.is_none()));
    let unreadable: Vec<&Host> = unreadable.collect();
    let mut plan =
        installed::plan(inventory, &members, facts, Goal::Started, |host, host_facts| {
            installed::check_installed(host, host_facts)?;
            Ok(match crashes::stage(host.id, position, facts) {
                Stage::Skipped if host_facts.process.is_some() => Vec::new(),
                Stage::Skipped => vec![Step::Start],
                _ => {
                    let check = Step::CheckNotApplied { position, unchecked: unchecked.to_vec() };
                    vec![Step::Stop, check, Step::SkipRequest { position }, Step::Start]
                }
            })
        })?;
    plan.quorum = Quorum::MayBeLost;
    let crash = crashes::latest_crash(facts).filter(|crash| crash.position == position);
    plan.notes.extend(crash.map(|crash| message!("nodes are {crash}")));
    for Host { id, name, .. } in unreadable {
        if facts.get(id).is_some_and(|host_facts| {
            host_facts.process.is_some() || host_facts.supervisor.is_agent_running
        }) {
            return Err(Error::new(Kind::Guard, CANNOT_SKIP)
                .because(format!("the data of {name} cannot be read, but its node may be running"))
                .hint("run `paxosctl stop --all` first"));
        }
        plan.notes.push(
            message!(
                "{name} will not skip the request. Make sure that it is not running, and replace \
                 it with `paxosctl member replace`"
            )
            .about(name),
        );
    }
    // Also count names in `unchecked` that are not in the inventory, because the operator may have
    // removed lost voters from it.
    let removed =
        unchecked.iter().filter(|name| inventory.hosts.iter().all(|it| it.name != **name));
    let voters = inventory.voters().count() + removed.count();
    if 2 * plan.hosts.iter().filter(|host| host.votes).count() <= voters {
        plan.goal = Goal::Launched;
        plan.notes.push("these nodes do not form a quorum: run `paxosctl recover` next".into());
    }
    Ok(plan)
}

impl Plan {
    /// Fails if the plan starts nodes after an interrupted `skip`, because some of them could
    /// execute a request that the others skip.
    pub fn ensure_no_partial_skip(&self, facts: &AllFacts) -> Result<()> {
        let steps = || self.hosts.iter().flat_map(|host| &host.steps);
        let skips_or_replaces_data =
            steps().any(|it| matches!(it, Step::SkipRequest { .. } | Step::SetAside));
        // Block starts only if all nodes are stopped, as they are during `skip`. Otherwise a single
        // malicious host could block starts in a running cluster by reporting a partial skip.
        let all_are_stopped = facts.values().all(|host_facts| host_facts.process.is_none());
        let starts = steps().any(|step| *step == Step::Start);
        if starts
            && all_are_stopped
            && !skips_or_replaces_data
            && crashes::partially_skipped(facts).is_some()
        {
            return Err(Error::new(Kind::Guard, "cannot start the nodes")
                .because("a command was interrupted, so only some nodes are set to skip a request")
                .hint("run `paxosctl skip` to finish the operation and start the nodes"));
        }
        Ok(())
    }
}
