//! Reports the outcome of an operation.

use std::ops::{Deref, DerefMut};

use api::format::summarize_names;
use api::messages::{Command, Verb, message};
use deploy::driver;
use deploy::plan::{Plan, RiskKind};
use serde_json::{Value, json};

use crate::cluster;
use crate::error::{self, Error, Kind, Result};
use crate::job::{Context, merge};

pub struct Applied<'a>(pub(super) driver::Applied<'a>);

impl<'a> Deref for Applied<'a> {
    type Target = driver::Applied<'a>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Applied<'_> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl Applied<'_> {
    /// Downgrades service failures to warnings and ignores skipped nodes, for operations that can
    /// succeed without some hosts.
    pub fn tolerate_failures(&mut self, context: &Context) {
        self.skipped_nodes.clear();
        if !self.failed_services.is_empty() {
            context.ui.warn_all(self.failed_services.drain(..).map(|error| error.message()));
            context.ui.hint(
                "once these hosts are working again, run `paxosctl up --no-restart` to send them \
                 the new member list",
            );
        }
    }

    /// Prints the command's result. `extra_json` holds additional fields for the JSON output.
    /// Returns true if the caller should suggest the next step.
    pub fn report(
        &self,
        context: &Context,
        command: impl Into<Command>,
        extra_json: Value,
    ) -> bool {
        let command = command.into();
        let has_steps = self.stage_plans.iter().chain([&self.plan]).any(|plan| !plan.is_empty());
        if self.audit_id.is_none() && has_steps && !context.is_json() {
            context.ui.say("dry run: nothing was changed");
        }
        let mut left_out = Vec::from_iter(self.postponed.values().flatten().cloned());
        left_out.extend(
            self.failed_services.iter().filter_map(|it| it.host.as_deref().map(String::from)),
        );
        let what_was_done = match left_out.len() {
            0 => command.to_string(),
            count => format!("{command}, except on {}", summarize_names(&left_out, count)),
        };
        let should_suggest_next_step = context.report(
            &what_was_done,
            self.audit_id.as_deref(),
            merge(self.json(context), extra_json),
        );
        if self.audit_id.is_none()
            && self.has_changed_services
            && self.is_complete()
            && !context.is_json()
        {
            context.ui.say(format!("{what_was_done}: done"));
        }
        if !self.postponed_upgrades.is_empty() {
            // The error from `into_result` has the next command.
            return false;
        }
        // A service that an operator has stopped is not unfinished work.
        for (risk, names) in self.postponed.iter().filter(|(risk, _)| **risk != RiskKind::UndoStop)
        {
            let follow_up = command.clone().on_all(names).with(format!("--allow {risk}"));
            context.ui.say(format!("still to do: {} {follow_up}", context.ui.paxosctl));
        }
        should_suggest_next_step
    }

    /// Returns the fields for `-o json`. In that output, services are listed under the key
    /// `companions`.
    fn json(&self, context: &Context) -> Value {
        let mut json = json!({ "dry_run": context.global.dry_run });
        if !self.selected_nodes.is_empty() {
            json["summary"] = json!(self.plan.summary());
            json["changes"] = json!(self.plan.named_changes());
            json["steps"] = json!(self.plan.schedule());
            json["plan"] = json!(self.plan);
        }
        if !self.stage_plans.is_empty() {
            let describe = |plan: &Plan| json!({ "summary": plan.summary(), "steps": plan.schedule(), "risks": plan.risks });
            json["stages"] = self.stage_plans.iter().map(describe).collect();
        }
        if !self.service_plans.is_empty() {
            let describe = |(name, plan): (&String, &Plan)| json!({ "name": name, "steps": plan.schedule(), "risks": plan.risks, "versions": plan.versions });
            json["companions"] = self.service_plans.iter().map(describe).collect();
        }
        if self.has_changed_services {
            json["changed"] = true.into();
        }
        if !self.postponed.is_empty() {
            json["postponed"] = self.postponed.values().flatten().cloned().collect();
        }
        let differs = !context.global.dry_run && self.ensure_no_difference_remains().is_err();
        if differs || !self.postponed_upgrades.is_empty() {
            json["result"] = error::kind_name(Kind::Partly).into();
        }
        merge(json, cluster::skipped_json(&self.errors()))
    }

    fn errors(&self) -> Vec<Error> {
        [&self.skipped_nodes[..], &self.failed_services].concat()
    }

    /// Returns an error unless the operation completed on all selected hosts.
    pub fn into_result(self) -> Result<()> {
        let errors = [self.check_failures(), self.check_postponed_upgrades()];
        Error::merge(errors.into_iter().filter_map(Result::err).collect())
    }

    fn check_postponed_upgrades(&self) -> Result<()> {
        let names = &self.postponed_upgrades;
        if names.is_empty() {
            return Ok(());
        }
        let gateways = summarize_names(names, names.len());
        let finish = Verb::Up.with(format!("--allow {}", RiskKind::Disconnect)).on_all(names);
        Err(Error::new(Kind::Partly, format!("done, except on {gateways}"))
            .because("the restart was postponed, because it would disconnect clients")
            .hint(message!(finish, " restarts now, and closes all client connections there")))
    }

    fn check_failures(&self) -> Result<()> {
        let is_partly_done =
            self.has_changed_services && self.service_plans.len() > self.failed_services.len();
        if self.selected_nodes.is_empty() && !is_partly_done {
            // No host succeeded, so do not report a partial success.
            return Error::merge(self.errors());
        }
        cluster::fail_if_skipped(self.errors())
    }
}
