//! Displays plans and prompts the user to confirm them.

use std::collections::{BTreeMap, BTreeSet};

use api::format::{pluralize, summarize_names};
use deploy::driver::GroupPlan;
use deploy::plan::{Group, Line, Operation, Plan, Risk, Sign, short_lines};
use hosts::{Inventory, Role};

use crate::error::Result;
use crate::job::Context;
use crate::ui::{Style, Ui};

/// Prints the node plan or the service plans. `failed_count` is the number of services that could
/// not be planned.
pub(super) fn show(
    context: &Context,
    inventory: &Inventory,
    plans: &[GroupPlan<'_>],
    failed_count: usize,
) {
    let print = |text: String| {
        if !context.is_json() {
            context.ui.data_wrapped(context.ui.complete_hint(&text));
        }
    };
    // In a dry run, the plan is the result.
    let shows_all_steps = context.global.verbose > 0 || context.global.dry_run;
    if let [GroupPlan { group: Group::Nodes, plan, .. }] = plans {
        let plan = Plan { notes: context.ui.merge_messages(plan.notes.clone()), ..plan.clone() };
        let lines = if shows_all_steps {
            plan.lines_with_names()
        } else {
            short_lines(&[&plan], inventory)
        };
        let gap = if shows_all_steps && !lines.is_empty() { "\n" } else { "" };
        return print(colorize_plan(context, &lines) + gap + &plan.summary());
    }
    context.ui.warn_all(plans.iter().flat_map(|it| it.plan.notes.clone()));
    let changing = plans.iter().filter(|it| !it.plan.is_empty());
    let changing = Vec::from_iter(changing.map(|it| Plan { notes: Vec::new(), ..it.plan.clone() }));
    if changing.is_empty() && !plans.is_empty() {
        let failure_note = match failed_count {
            0 => String::new(),
            count => format!(" {} could not be planned.", pluralize(count, "other host")),
        };
        print(format!("No changes for {}.{failure_note}", summarize_host_names(plans)));
    } else if shows_all_steps {
        // Services with identical plans are listed together.
        let mut hosts_by_plan: BTreeMap<Vec<Line>, Vec<&str>> = BTreeMap::new();
        for plan in &changing {
            hosts_by_plan.entry(plan.lines_without_name()).or_default().push(&plan.hosts[0].name);
        }
        for (lines, names) in &hosts_by_plan {
            print(format!("\nPlan for {}:\n{}", names.join(", "), colorize_plan(context, lines)));
        }
    } else if !changing.is_empty() {
        print(colorize_plan(context, &short_lines(&Vec::from_iter(&changing), inventory)));
    }
}

pub(super) fn summarize_host_names(all: &[GroupPlan<'_>]) -> String {
    summarize_names(all.iter().flat_map(|it| &it.plan.hosts).map(|host| &host.name), all.len())
}

/// Colors each line of a plan according to whether it is an addition, removal, update or warning.
fn colorize_plan(context: &Context, lines: &[Line]) -> String {
    let mut text = String::new();
    for line in lines {
        let style = match line.sign {
            Sign::Add => Style::Good,
            Sign::Remove => Style::Bad,
            Sign::Update | Sign::Warning => Style::Warn,
        };
        text += &context.ui.style_stdout(&line.text, style);
        text.push('\n');
    }
    text
}

/// Asks the user to accept each of `risks` that `--allow` does not cover. `--yes` does not skip
/// this prompt.
pub fn confirm_risks(context: &Context, risks: &BTreeSet<Risk>) -> Result<()> {
    let not_allowed: Vec<&Risk> =
        risks.iter().filter(|risk| !context.global.allow.contains(&risk.kind)).collect();
    let mut kinds = Vec::from_iter(not_allowed.iter().map(|risk| risk.kind.to_string()));
    kinds.dedup();
    if kinds.is_empty() {
        return Ok(());
    }
    for remedy in BTreeSet::from_iter(not_allowed.iter().map(|risk| &risk.remedy)) {
        context.ui.hint(remedy);
    }
    let effects = Vec::from_iter(not_allowed.iter().map(|risk| risk.effect.as_str())).join(". It ");
    let question = format!("This plan {effects}. Continue?");
    context.ui.confirm_phrase(&question, "allow", &format!("--allow {}", kinds.join(",")))
}

/// Prompts before nodes are restarted. With one or two voters the cluster is unavailable during a
/// restart, so scripts must pass `--yes`.
pub fn confirm_restarts(ui: &Ui, plan: &Plan) -> Result<()> {
    let Some(question) = restart_question(plan) else { return Ok(()) };
    if plan.voters <= 2 { ui.confirm(&question) } else { ui.confirm_on_terminal(&question) }
}

/// Returns the confirmation prompt for a plan's restarts, or `None` if it restarts no node.
pub fn restart_question(plan: &Plan) -> Option<String> {
    let verb = if plan.hosts.iter().any(|host| host.reboots()) { "Reboot" } else { "Restart" };
    let restarted = plan.hosts.iter().filter(|host| host.restarts() || host.reboots());
    let names: Vec<&str> = restarted.map(|host| host.name.as_str()).collect();
    Some(match names.as_slice() {
        [] => return None,
        // With one or two voters, a quorum requires all of them.
        _ if plan.voters <= 2 => {
            "The cluster will be unavailable while a node restarts. Continue?".to_owned()
        }
        [name] => format!("{verb} {name}?"),
        names => format!("{verb} {}, one at a time?", names.join(", ")),
    })
}

/// Prompts before an operation that explicitly stops, restarts or removes services.
pub(super) fn confirm_services(
    ui: &Ui,
    operation: Operation<'_>,
    plans: &[GroupPlan<'_>],
) -> Result<()> {
    let verb = match operation {
        Operation::Restart | Operation::RollBack => "Restart",
        Operation::Reboot { .. } => "Reboot the machines of",
        Operation::Stop { .. } => "Stop",
        Operation::Destroy => "Remove",
        _ => return Ok(()),
    };
    let has_gateway =
        plans.iter().any(|it| it.plan.role == Role::Gateway && !it.plan.hosts[0].keeps_clients());
    let effect = if has_gateway { "Gateway clients will be disconnected. " } else { "" };
    ui.confirm(&format!("{effect}{verb} {}?", summarize_host_names(plans)))
}
