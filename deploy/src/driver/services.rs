//! The stages that concern only the gateways and the monitor.

use api::admin::SilenceChange;
use api::messages::message;
use hosts::Role;

use super::{Applied, Driver, GroupPlan, Notice, Operator};
use crate::discovery::{alerts, custom_files, departed};
use crate::error::Result;
use crate::role::report;

impl<O: Operator> Driver<'_, '_, O> {
    pub(super) async fn find_departed_services(&self) -> Result<()> {
        let inventory = self.request.desired.inventory;
        let warnings = departed::read_warnings(inventory, &self.nodes).await;
        // The nodes would deny the previous monitor access to their metrics, and nothing would
        // replace it.
        if warnings.iter().any(|(role, _)| *role == Role::Monitor)
            && let Some(host) = inventory.monitor_host()
            && let Err(error) = report::connect(inventory, host).await
        {
            return Err(
                error.and_hint("nothing was changed, so that the previous monitor keeps working")
            );
        }
        for (_, warning) in warnings {
            self.warn(warning);
        }
        Ok(())
    }

    pub(super) async fn check_custom_files(&self) -> Result<()> {
        for host in &self.request.selected {
            custom_files::check_changes(self.request.desired.inventory, host).await?;
        }
        Ok(())
    }

    /// A failure is only a warning.
    pub(super) async fn silence(&mut self) -> Result<()> {
        let inventory = self.request.desired.inventory;
        if let (Some(change), Some(monitor)) = (&self.options.silence, inventory.monitor_host()) {
            self.has_silenced = true;
            match alerts::change_silences(inventory, monitor, change.clone()).await {
                Ok(()) => self.operator.notify(Notice::Silenced(change)),
                Err(error) => self.warn(message!(
                    "this stop may send alerts, because it could not be silenced: {error}"
                )),
            }
        }
        Ok(())
    }

    /// Removes the silences of all hosts that are running, if the command may have started one or
    /// has failed to stop one.
    pub(super) async fn expire_silences(&self, has_succeeded: bool, applied: &Applied<'_>) {
        let inventory = self.request.desired.inventory;
        let Some(monitor) = inventory.monitor_host() else { return };
        let is_done = has_succeeded && applied.is_complete() && applied.skipped_nodes.is_empty();
        let is_due = (self.has_silenced && !is_done)
            || (self.request.operation.may_start_hosts() && !applied.has_failed_on(Some(monitor)));
        if is_due
            && !self.request.is_dry_run
            && !self.operator.is_interrupted()
            && let Err(error) =
                alerts::change_silences(inventory, monitor, SilenceChange::Expire).await
        {
            self.warn(message!("any silences from `stop --silence` remain in effect: {error}"));
        }
    }

    /// A failure cancels only the remaining restarts.
    pub(super) async fn change_services(&mut self, applied: &mut Applied<'_>) -> Result<()> {
        if applied.audit_id.is_some() && self.request.operation.sends_members() {
            self.read_result(applied).await;
        }
        let reviewed = self.take_plans(|it: &GroupPlan<'_>| !it.is_for_nodes());
        let unplanned = std::mem::take(&mut self.unplanned);
        let services = self.complete_service_plans(reviewed, unplanned, applied).await?;
        self.execute_until_done(services, applied).await
    }
}
