//! Executes the plans that the operator has accepted.

use std::collections::BTreeMap;

use super::{Applied, Driver, GroupPlan, Notice, Operator, unreachable};
use crate::discovery::{facts, machine};
use crate::error::{Error, Kind, Result};
use crate::execute::run::Run;
use crate::plan::{self, Group, HostPlan, Operation};
use crate::remote::fleet::{Fleet, in_parallel};
use crate::role;

/// Each wave of an upgrade has this many times the services of the previous one.
const WAVE_GROWTH: usize = 4;

/// The id in the audit log, and the plan that was executed.
type Executed<'a> = Result<(String, GroupPlan<'a>)>;

impl<'a, O: Operator> Driver<'a, '_, O> {
    pub(super) async fn change_nodes(&mut self, applied: &mut Applied<'_>) -> Result<()> {
        if let Operation::Up { saved_pins } = &mut self.request.operation
            && applied.audit_id.is_some()
        {
            // The earlier stages of this command have changed the hosts.
            *saved_pins = None;
        }
        let is_later = |it: &GroupPlan<'_>| matches!(it.operation, Operation::Users);
        let plans = self.take_plans(|it| it.is_for_nodes() && !is_later(it));
        self.execute_until_done(plans, applied).await?;
        self.operator.notify(Notice::NodesDone);
        Ok(())
    }

    /// Executes the plans. If the operator is willing to wait, a group that another command has
    /// changed meanwhile is planned and reviewed again.
    pub(super) async fn execute_until_done(
        &self,
        mut plans: Vec<GroupPlan<'a>>,
        applied: &mut Applied<'_>,
    ) -> Result<()> {
        loop {
            plans.retain(|it| !it.plan.is_empty());
            let Some(first) = plans.first() else { return Ok(()) };
            if !first.is_for_nodes() {
                applied.has_changed_services = true;
                self.operator.notify(Notice::ChangingServices(&plans));
            }
            let results = self.execute_in_waves(&plans).await;
            self.operator.notify(Notice::ExecutionEnded);
            let mut outdated = Vec::new();
            for (group, executed) in results {
                match executed {
                    Ok((audit_id, planned)) => applied.record_executed(&planned, audit_id),
                    Err(error)
                        if error.kind == Kind::Outdated
                            && self.locking(&self.operator.progress(group)).may_wait() =>
                    {
                        self.operator.notify(Notice::Replanning);
                        outdated.push(group);
                    }
                    Err(error) => applied.fail(group, error)?,
                }
            }
            plans = self.plan_and_review(outdated, applied).await?;
        }
    }

    /// Executes the plans that interrupt no process at once. The others follow in waves that start
    /// with one service, so that a bad release affects only one machine. The first failure cancels
    /// the later waves. Only an upgrade and its rollback have growing waves, because a restart or a
    /// reboot disconnects the applications.
    async fn execute_in_waves(&self, plans: &[GroupPlan<'a>]) -> Vec<(Group<'a>, Executed<'a>)> {
        let interrupts = |host: &HostPlan| host.restarts() || host.reboots();
        let (mut waiting, quiet): (Vec<_>, Vec<_>) =
            plans.iter().partition(|it| it.plan.hosts.iter().any(interrupts));
        let mut results = self.execute_wave(quiet).await;
        let grows = matches!(self.request.operation, Operation::Up { .. } | Operation::RollBack);
        let mut size = 1;
        while !waiting.is_empty() {
            let wave = self.execute_wave(waiting.drain(..size.min(waiting.len())).collect()).await;
            let failed = wave.iter().find_map(|result| match result {
                (Group::Service(host), Err(error))
                    if is_failed_restart(error, self.request.operation) =>
                {
                    Some(&host.name)
                }
                _ => None,
            });
            if let Some(name) = failed {
                let headline = format!("not changed, because the restart of {name} failed");
                let skipped = std::mem::take(&mut waiting).into_iter();
                results
                    .extend(skipped.map(|it| (it.group, Err(Error::new(Kind::Guard, &*headline)))));
            }
            if grows && wave.iter().all(|(_, executed)| executed.is_ok()) {
                size *= WAVE_GROWTH;
            }
            results.extend(wave);
        }
        results
    }

    /// Executes the plans for different machines in parallel. Plans for one machine run in
    /// sequence, because concurrent edits to its accounts or crontabs would conflict.
    async fn execute_wave(&self, plans: Vec<&GroupPlan<'a>>) -> Vec<(Group<'a>, Executed<'a>)> {
        let mut queues: BTreeMap<&str, Vec<&GroupPlan<'a>>> = BTreeMap::new();
        for planned in plans {
            let machine =
                if let Group::Service(host) = planned.group { &*host.address } else { "" };
            queues.entry(machine).or_default().push(planned);
        }
        let execute_queue = async |queue: Vec<&GroupPlan<'a>>| {
            let mut results = Vec::new();
            for planned in queue {
                results.push((planned.group, self.execute(planned).await));
            }
            results
        };
        let queues = queues.into_values().collect();
        in_parallel(queues, self.options.parallel, execute_queue)
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    /// Takes the operator lock, replans, and executes the new plan. Fails if it does more than the
    /// `shown` one, which means that the hosts have changed since.
    pub(super) async fn execute(&self, shown: &GroupPlan<'a>) -> Executed<'a> {
        let (group, progress) = (shown.group, self.operator.progress(shown.group));
        let inventory = self.request_for(group).desired.inventory;
        let work = async |fleet: &Fleet| {
            let mut fresh = self.plan_under_lock(group, fleet).await?;
            if shown.is_postponed {
                fresh.postpone_start();
            }
            if fresh.plan.exceeds(&shown.plan) {
                return Err(plan::outdated_plan_error());
            }
            if let Group::Service(host) = group
                && fresh.plan.hosts[0].reboots()
                && machine::has_booted(
                    &shown.facts[&host.id].machine,
                    &fresh.facts[&host.id].machine,
                )
            {
                // It has rebooted together with another service on its machine.
                return Ok(fresh);
            }
            let mut run = Run::new(inventory, &fresh.plan, fleet, &progress);
            run.health_timeout = role::health_timeout(fresh.plan.role, self.options.health_timeout);
            run.boot_timeout = self.options.boot_timeout;
            run.catch_up_timeout = self.options.catch_up_timeout;
            run.operator.clone_from(&self.request.operator);
            match group {
                Group::Nodes => self.execute_on_nodes(run).await?,
                Group::Service(host) => {
                    run.execute().await?;
                    let is_postponed = shown.is_postponed;
                    self.operator.notify(Notice::ServiceDone { name: &host.name, is_postponed });
                }
            }
            Ok(fresh)
        };
        self.locking(&progress).run(&self.connect(group).await?, work).await
    }

    async fn execute_on_nodes(&self, mut run: Run<'_>) -> Result<()> {
        self.operator.recheck(run.fleet).await?;
        if let Some(command) = &self.options.resume {
            run.resume = command.clone();
        }
        match (run.execute().await, self.request.operation) {
            (Err(error), Operation::RollBack) if run.progress.stop_reason().is_none() => {
                Err(with_failed_rollback_hint(error))
            }
            (Ok(()), Operation::Up { .. } | Operation::Reload) => {
                self.ensure_no_steps_remain(run.fleet).await
            }
            (outcome, _) => outcome,
        }
    }

    async fn ensure_no_steps_remain(&self, fleet: &Fleet) -> Result<()> {
        let (facts, errors) = facts::survey(fleet).await;
        let remaining =
            unreachable::draft(&self.request, &facts, &errors, self.options.skips_unreachable)?;
        if remaining.is_empty() {
            return Ok(());
        }
        let error = Error::new(Kind::Partly, "the hosts do not match the inventory yet")
            .hint("run the command again to continue");
        Err(remaining.lines().into_iter().fold(error, Error::because))
    }
}

/// Adds hints on how to proceed after a failed rollback.
fn with_failed_rollback_hint(error: Error) -> Error {
    error
        .and_hint(
            "if the previous release replays the log with different results, stop your \
             applications, and run `paxosctl backup` and `paxosctl stop --all`. Then run `paxosctl \
             restore --set-aside FILE` using the previous release",
        )
        .and_hint(
            "if the nodes crash every time they start, stop them with `paxosctl stop --all`. \
             `paxosctl rollback` then starts them with their previous release",
        )
}

/// A lost connection says nothing about a release, but a host that does not return from a reboot
/// may not be the only one.
fn is_failed_restart(error: &Error, operation: Operation<'_>) -> bool {
    matches!(error.kind, Kind::Remote | Kind::Partly)
        || (error.kind == Kind::Ssh && matches!(operation, Operation::Reboot { .. }))
}
