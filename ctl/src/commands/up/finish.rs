//! `paxosctl up --finish`.

use api::messages::Verb;
use deploy::discovery::facts::AllFacts;
use deploy::plan::{DesiredState, Operation, Plan, Step};
use hosts::Inventory;
use serde_json::Value;

use crate::apply::{self, Dialog, LockWait, apply};
use crate::cluster;
use crate::error::Result;
use crate::job::Context;

const COMMAND: &str = "up --finish";

struct Finish;

/// Enables the new behavior of the installed release on all nodes. Returns the plan.
pub(super) async fn run(context: &Context, inventory: &Inventory, lock: &LockWait) -> Result<Plan> {
    cluster::ensure_no_selection(context, "all nodes must finish an upgrade together")?;
    let releases = deploy::artifacts::release::find(&inventory.cluster.binary)?;
    let (inventory, fleet) = &cluster::connect_to_change(context, inventory).await;
    let desired = DesiredState { inventory, releases: &releases, fresh_uuid: "" };
    let request =
        apply::request(context, Operation::Finish, desired, inventory.all_hosts().collect());
    let options = apply::options(context, inventory, lock, COMMAND);
    let mut applied = apply(context, &request, fleet, options, &Finish).await?;
    applied.tolerate_failures(context);
    if applied.report(context, Verb::UpFinish, Value::Null) {
        context.suggest_next(None);
    }
    Ok(applied.plan.clone())
}

impl Dialog for Finish {
    /// Prompts only if the plan raises the store version, because that cannot be undone.
    fn confirm(&self, context: &Context, plan: &Plan, _facts: &AllFacts) -> Result<()> {
        if !plan.schedule().iter().any(|it| matches!(it.step, Step::RaiseStoreVersion { .. })) {
            return Ok(());
        }
        context.ui.confirm(&format!(
            "After this, cluster {} cannot be rolled back to its previous release. Finish the \
             upgrade?",
            plan.cluster
        ))
    }
}
