//! Executes the steps of a plan in order. The executor makes no decisions of its own.

pub mod locking;
pub mod run;
pub mod scrub;
mod steps;

use std::pin::Pin;

use api::messages::message;
use paxos_host::protocol::TestReboot;

use self::run::Run;
use self::steps::{
    await_removal, await_snapshots, backups, catch_up, change, command, data, install,
    members_toml, reboot, restart, service, skip, start_stop, users,
};
use crate::discovery::facts::Facts;
use crate::discovery::{alerts, preflight};
use crate::error::{Error, Kind, Result};
use crate::plan::{Activation, HostPlan, ScheduledStep, Step};
use crate::remote::fleet::Member;

/// Fails if the plan starts a service that cannot work: its ports are taken or its alert
/// configuration is invalid. Also fails if its host may not be rebooted as planned.
/// The planner cannot make these checks, because they need further
/// requests to the host.
pub async fn ensure_can_start(
    inventory: &hosts::Inventory,
    member: &Member,
    facts: &Facts,
    plan: &HostPlan,
) -> Result<()> {
    let starts = plan.steps.contains(&Step::Start);
    if starts && facts.process.is_none() {
        preflight::ensure_ports_available(member).await?;
    }
    if plan.reboots() {
        member.call("reboot the host", TestReboot).await?;
    }
    // A rollback restores the previous settings, so the inventory's settings do not apply.
    if (starts || plan.restarts()) && !plan.is_rollback() {
        alerts::check_custom_config(inventory, member).await?;
    }
    Ok(())
}

impl Run<'_> {
    /// Executes the steps in order. If a step fails after at least one has completed, the error
    /// kind is [`Kind::Partly`].
    pub async fn execute(&self) -> Result<()> {
        let schedule = self.plan.schedule();
        let mut shown_title = None;
        for (position, scheduled) in schedule.iter().enumerate() {
            let title = scheduled.step.describe(self.plan.role).title;
            let mut outcome = self.fail_if_stopped(&title);
            if outcome.is_ok() {
                if shown_title.as_ref() != Some(&title) {
                    shown_title = Some(title.clone());
                    self.progress.phase(title, scheduled.step.phase(self.plan.role));
                }
                outcome = self.step(scheduled).await;
            }
            if let Err(mut error) = outcome {
                // If the run was asked to stop, for example after losing the operator lock, that
                // probably caused the error, so add the stop reason as a cause.
                if error.kind != Kind::Stopped
                    && let Some(why) = self.progress.stop_reason()
                {
                    error = error.because(why);
                }
                let error = self.with_blocked_ports(error).await;
                return Err(self.with_resume_hint(error, &schedule[position..]));
            }
        }
        Ok(())
    }

    /// Returns the future that executes one step. It is boxed so that the steps do not compile into
    /// one large future.
    fn step<'a>(
        &'a self,
        ScheduledStep { step, hosts }: &'a ScheduledStep<'_>,
    ) -> Pin<Box<dyn Future<Output = Result<()>> + 'a>> {
        match step {
            Step::Claim => Box::pin(self.on_each(hosts, service::claim)),
            Step::Upload { .. } => Box::pin(self.on_each(hosts, install::upload)),
            Step::SetAside | Step::SetAsidePrevious => Box::pin(data::set_aside(self, hosts)),
            Step::Record => Box::pin(install::record_history(self, hosts)),
            Step::Stop => Box::pin(start_stop::stop(self, hosts)),
            Step::StopPrevious { pid } => Box::pin(self.on_each(hosts, async |run, member, _| {
                start_stop::stop_previous(run, member, *pid).await
            })),
            Step::CheckNotApplied { position, unchecked } => {
                Box::pin(skip::check(self, hosts, *position, unchecked))
            }
            Step::SkipRequest { position } => {
                Box::pin(self.on_each(hosts, async |_, member, _| {
                    skip::skip_request(member, *position).await
                }))
            }
            Step::SetUpSupervisor { .. } => {
                Box::pin(self.on_each(hosts, install::set_up_supervisor))
            }
            Step::Deploy { activation: Activation::Immediate, .. } => {
                Box::pin(self.on_each(hosts, install::select))
            }
            Step::Deploy { activation: Activation::Unconfirmed, .. } => {
                Box::pin(install::stage_deployment(self, hosts))
            }
            // The previous files are already on the host, and the start or restart selects them.
            Step::Deploy { activation: Activation::Rollback, .. } => Box::pin(async { Ok(()) }),
            Step::WriteAlertSecrets => Box::pin(self.on_each(hosts, service::write_alert_secrets)),
            Step::WriteCa | Step::RemoveCa => Box::pin(self.on_each(hosts, install::write_ca)),
            Step::WriteAccess { reloads } => {
                Box::pin(self.on_each(hosts, async |_, member, plan| {
                    install::write_access(member, plan, *reloads).await
                }))
            }
            Step::CopyBackup(file) => {
                Box::pin(self.on_each(hosts, async |run, member, _| {
                    data::copy_backup(run, member, file).await
                }))
            }
            Step::Format => Box::pin(self.on_each(hosts, data::format)),
            Step::AddLearner => Box::pin(self.on_each(hosts, change::add_learner)),
            Step::WriteInitialMembers => Box::pin(members_toml::write_initial(self, hosts)),
            Step::WriteCurrentMembers => Box::pin(members_toml::write_current(self, hosts)),
            Step::Start => Box::pin(self.on_each(hosts, start_stop::start)),
            Step::ChangeAddresses { now, .. } => {
                Box::pin(self.one_by_one(hosts, async |run, plan| {
                    change::change_addresses(run, plan, now).await
                }))
            }
            Step::WaitHealthy => Box::pin(restart::await_started(self)),
            Step::Confirm => Box::pin(self.on_each(hosts, restart::confirm_deployment)),
            Step::Restart { .. } => Box::pin(self.on_each(hosts, restart::restart)),
            Step::Reboot { .. } => Box::pin(reboot::run(self, hosts)),
            Step::ChangeReceivers => Box::pin(self.on_each(hosts, service::change_receivers)),
            Step::WriteCustomFiles { .. } => {
                Box::pin(self.on_each(hosts, service::write_custom_files))
            }
            Step::CatchUp => Box::pin(self.one_by_one(hosts, catch_up::run)),
            Step::Promote => Box::pin(self.one_by_one(hosts, change::promote)),
            Step::ReplaceVoter { old, old_name } => {
                Box::pin(self.one_by_one(hosts, async |run, plan| {
                    change::replace_voter(run, plan, *old, old_name).await
                }))
            }
            Step::RemoveMember => Box::pin(self.one_by_one(hosts, change::remove_member)),
            Step::AwaitRemoval => Box::pin(self.on_each(hosts, await_removal::run)),
            Step::ChangeSettings(settings) => {
                Box::pin(self.one_by_one(hosts, async |run, plan| {
                    change::change_settings(run, plan, settings).await
                }))
            }
            Step::RaiseStoreVersion { to, .. } => {
                Box::pin(self.one_by_one(&hosts[..1], async |run, _| {
                    change::raise_store_version(run, *to).await
                }))
            }
            Step::AwaitSnapshots { store_version } => {
                Box::pin(self.on_each(hosts, async |run, member, _| {
                    await_snapshots::run(run, member, *store_version).await
                }))
            }
            Step::RunCommand { line, seconds } => {
                Box::pin(self.on_each(hosts, async |run, member, _| {
                    command::run(run, member, line, *seconds).await
                }))
            }
            Step::DeclareUsers { users, .. } => Box::pin(
                self.on_each(hosts, async |_, member, _| users::declare(member, users).await),
            ),
            Step::ChangeUser { name, edits, .. } => Box::pin(
                self.one_by_one(hosts, async |run, _| users::change(run, name, edits).await),
            ),
            Step::CopyInventory => Box::pin(self.on_each(hosts, install::copy_inventory)),
            Step::TryBackup => Box::pin(self.on_each(&hosts[..1], backups::send_test_backup)),
            Step::SetUpBackups { .. } | Step::StopBackups => {
                Box::pin(self.on_each(hosts, backups::write))
            }
            Step::BeginWipe => Box::pin(self.on_each(hosts, data::begin_wipe)),
            Step::Wipe { incarnation, .. } => {
                Box::pin(self.on_each(hosts, async |_, member, _| {
                    data::wipe(member, incarnation.clone()).await
                }))
            }
        }
    }

    /// If the step failed while waiting for nodes, probes the peer ports as `paxosctl check` does,
    /// and adds any blocked ports to the error. The probe runs after the step so that it does not
    /// consume the time available for confirming a deployment.
    async fn with_blocked_ports(&self, error: Error) -> Error {
        let is_failed_wait = |error: &Error| error.kind == Kind::Unavailable;
        if !is_failed_wait(&error) && !error.others.iter().any(is_failed_wait) {
            return error;
        }
        self.progress.step("cluster", "checking connectivity between the hosts");
        let blocked = preflight::blocked_peer_ports(self.inventory, self.fleet).await;
        blocked
            .into_iter()
            .fold(error, |error, finding| error.because_on(&finding.node, finding.message))
    }

    /// Extends the error with the number of completed steps and instructions for resuming.
    /// `remaining` contains the failed step and all later ones.
    fn with_resume_hint(&self, mut error: Error, remaining: &[ScheduledStep<'_>]) -> Error {
        let resume = self.resume.clone();
        let completed = match self.steps_done() {
            0 if error.kind == Kind::Stopped && error.hints.is_empty() => {
                return error.hint(message!("run ", resume, " again to continue"));
            }
            0 => return error,
            1 => "1 step completed".to_owned(),
            done => format!("{done} steps completed"),
        };
        // The failed step's hint may already say to rerun the command, so do not repeat that.
        let how_to_continue = match error.hints.first() {
            _ if self.plan.hosts.iter().any(HostPlan::reboots) => {
                message!(resume, " starts over with the first host")
            }
            Some(_) => message!(resume, " resumes after them"),
            None => message!("run ", resume, " again to continue"),
        };
        let headline = format!(
            "stopped at: {} ({completed})",
            remaining[0].step.describe(self.plan.role).title
        );
        let mut summary =
            Error { hints: std::mem::take(&mut error.hints), ..Error::new(Kind::Partly, headline) }
                .and_hint(message!("the completed steps stay in effect; ", how_to_continue));
        if self.plan.change.is_some() {
            let remaining: Vec<String> =
                remaining.iter().map(|it| it.step.describe(self.plan.role).title).collect();
            summary = summary.because(format!("remaining steps: {}", remaining.join(", ")));
        }
        summary.others = std::mem::take(&mut error.others);
        summary.others.insert(0, error);
        summary
    }
}
