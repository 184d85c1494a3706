//! The passes that change or check a plan after a planner of `deploy` has made it.
//!
//! [`PASSES`] lists them in their order. A command runs them twice: before it shows its plan, and
//! again under the operator lock.

use std::collections::BTreeMap;

use deploy::facts::{self, AllFacts};
use deploy::plan::{Plan, lost_cluster};
use deploy::{audit, cluster_state};
use hosts::{Host, Inventory};

use crate::common::Context;
use crate::created;
use crate::error::{Error, Kind, Result};

const PASSES: [Pass; 9] = [
    // Remove the steps that the user has not asked for.
    Pass::OnlyUp(limit_to_selection),
    Pass::OnlyUp(limit_to_reloads),
    // Check the remaining steps.
    Pass::OnlyUp(refuse_unfit_releases),
    Pass::OnlyUp(find_undone_changes),
    Pass::OnlyUp(refuse_outdated_saved_plan),
    Pass::Always(refuse_troubles),
    Pass::Always(refuse_half_skipped),
    // Collect the questions for the user. An undone change is one of the risks.
    Pass::Always(find_risks),
    Pass::Always(find_lost_cluster),
];

enum Pass {
    /// Runs only for `up`, but not for `up --finish`.
    OnlyUp(fn(&mut Plan, &UpOptions<'_>, &AllFacts) -> Result<()>),
    /// Runs for each command that has a plan.
    Always(fn(&mut Plan, &Input<'_>) -> Result<()>),
}

/// The options of `up` that the passes need.
pub struct UpOptions<'a> {
    pub selected: &'a [&'a Host],
    pub no_restart: bool,
    /// The digests in the file of `--plan`.
    pub saved_pins: Option<&'a BTreeMap<String, String>>,
}

pub struct Input<'a> {
    pub context: &'a Context,
    pub inventory: &'a Inventory,
    pub facts: &'a AllFacts,
    /// One error for each host that could not be reached or read.
    pub unasked: &'a [Error],
    /// `None` for all other commands.
    pub up: Option<UpOptions<'a>>,
}

impl Input<'_> {
    /// Corrects an error whose real cause may be a host that could not be asked.
    pub fn explain(&self, error: Error) -> Error {
        cluster_state::explain(error, &facts::by_node(self.facts), self.unasked)
    }
}

/// Runs the passes of a command, until one of them refuses the plan.
pub fn run(plan: &mut Plan, input: &Input<'_>) -> Result<()> {
    for pass in PASSES {
        match (pass, &input.up) {
            (Pass::OnlyUp(pass), Some(up)) => {
                pass(plan, up, input.facts).map_err(|error| input.explain(error))?;
            }
            (Pass::OnlyUp(_), None) => {}
            (Pass::Always(pass), _) => pass(plan, input)?,
        }
    }
    Ok(())
}

/// Runs only the passes that are special to `up`. This is enough for a plan that is not executed.
pub fn run_only_up(plan: &mut Plan, up: &UpOptions<'_>, facts: &AllFacts) -> Result<()> {
    for pass in PASSES {
        if let Pass::OnlyUp(pass) = pass {
            pass(plan, up, facts)?;
        }
    }
    Ok(())
}

fn limit_to_selection(plan: &mut Plan, up: &UpOptions<'_>, facts: &AllFacts) -> Result<()> {
    plan.limit_to(up.selected, facts)
}

fn limit_to_reloads(plan: &mut Plan, up: &UpOptions<'_>, facts: &AllFacts) -> Result<()> {
    if up.no_restart { plan.limit_to_reloads(facts) } else { Ok(()) }
}

fn refuse_unfit_releases(plan: &mut Plan, _: &UpOptions<'_>, facts: &AllFacts) -> Result<()> {
    plan.refuse_unfit_releases(facts)
}

fn find_undone_changes(plan: &mut Plan, _: &UpOptions<'_>, facts: &AllFacts) -> Result<()> {
    plan.review(&audit::operator(), facts);
    Ok(())
}

fn refuse_outdated_saved_plan(plan: &mut Plan, up: &UpOptions<'_>, _: &AllFacts) -> Result<()> {
    let Some(pins) = up.saved_pins else { return Ok(()) };
    let changes = plan.changes_since(pins);
    if changes.is_empty() {
        return Ok(());
    }
    Err(Error::new(Kind::Guard, "cannot execute the saved plan")
        .because(format!(
            "these items have changed since the plan was made: {}",
            changes.join(", ")
        ))
        .hint("nothing was done; `paxosctl up --dry-run --out FILE` makes a new plan"))
}

fn refuse_troubles(plan: &mut Plan, input: &Input<'_>) -> Result<()> {
    plan.refuse_troubles(input.inventory, input.facts)
}

fn refuse_half_skipped(plan: &mut Plan, input: &Input<'_>) -> Result<()> {
    plan.refuse_half_skipped(input.facts)
}

fn find_risks(plan: &mut Plan, input: &Input<'_>) -> Result<()> {
    plan.find_risks(input.inventory, input.facts, &input.context.global.node);
    Ok(())
}

fn find_lost_cluster(plan: &mut Plan, input: &Input<'_>) -> Result<()> {
    let is_recorded = created::is_recorded(input.context, input.inventory);
    let risk = lost_cluster::risk(plan, input.facts, is_recorded);
    plan.risks.extend(risk);
    Ok(())
}
