//! `paxosctl up --finish`.

use deploy::facts::AllFacts;
use deploy::plan::{self, DesiredState, Plan, Step};
use deploy::run::Run;
use hosts::Inventory;
use serde_json::Value;

use crate::apply::{Change, LockWait, apply};
use crate::common::{self, Context};
use crate::error::{Error, Result};

const COMMAND: &str = "up --finish";

struct Finish<'a>(DesiredState<'a>);

pub(super) async fn run(context: &Context, inventory: &Inventory, lock: &LockWait) -> Result<Plan> {
    common::refuse_selection(context, "all nodes finish an update together")?;
    let releases = deploy::release::find(&inventory.cluster.binary)?;
    let finish = Finish(DesiredState { inventory, releases: &releases, fresh_uuid: "" });
    let fleet = common::connect_to_change(context, inventory).await;
    let applied = apply(context, inventory, &fleet, lock, COMMAND, &finish).await?;
    if applied.report(context, COMMAND, Value::Null) {
        context.say_next("");
    }
    Ok(applied.plan)
}

impl Change for Finish<'_> {
    fn plan(&self, facts: &AllFacts, _errors: &[Error]) -> Result<Plan> {
        plan::finish(&self.0, facts)
    }

    fn confirm(&self, context: &Context, plan: &Plan, _facts: &AllFacts) -> Result<()> {
        if !plan.schedule().iter().any(|it| matches!(it.step, Step::RaiseStoreVersion { .. })) {
            return Ok(());
        }
        context.ui.confirm(&format!(
            "Afterwards, cluster {} can never return to its former release. Finish the update?",
            plan.cluster
        ))
    }

    async fn execute(&self, run: Run<'_>) -> Result<()> {
        run.execute().await
    }
}
