//! Shows plans, and asks the user about them.

use std::collections::{BTreeMap, BTreeSet};

use api::format::{counted, some_names};
use deploy::plan::{Group, Line, Operation, Plan, Risk, RiskKind, Sign};
use hosts::Role;

use super::Planned;
use crate::error::{Error, Kind, Result};
use crate::job::Context;
use crate::ui::{Style, Ui};

/// Prints the plan of the nodes, or the plans of services, equal ones only once. `failed_count` is
/// the number of services that could not be planned.
pub(super) fn show(context: &Context, plans: &[Planned<'_>], failed_count: usize) {
    let print = |text: String| {
        if !context.json() {
            context.ui.data_wrapped(text);
        }
    };
    let mut hosts_by_plan: BTreeMap<Vec<Line>, Vec<&str>> = BTreeMap::new();
    for Planned { group, plan, .. } in plans {
        match group {
            Group::Nodes => return print(plan_with_summary(context, plan)),
            Group::Service(_) if plan.is_empty() => {}
            Group::Service(host) => {
                hosts_by_plan.entry(plan.lines_without_name()).or_default().push(&host.name)
            }
        }
    }
    context.ui.warn_all(plans.iter().flat_map(|it| it.plan.notes.clone()));
    for (lines, names) in &hosts_by_plan {
        print(format!("\nPlan for {}:\n{}", names.join(", "), styled(context, lines)));
    }
    if hosts_by_plan.is_empty() && !plans.is_empty() {
        let failure_note = match failed_count {
            0 => String::new(),
            count => format!(" {} could not be planned.", counted(count, "other host")),
        };
        print(format!("No changes for {}.{failure_note}", some_host_names(plans)));
    }
}

fn some_host_names(all: &[Planned<'_>]) -> String {
    some_names(all.iter().flat_map(|it| &it.plan.hosts).map(|host| &host.name), all.len())
}

fn plan_with_summary(context: &Context, plan: &Plan) -> String {
    let plan = Plan { notes: context.ui.merged(plan.notes.clone()), ..plan.clone() };
    let text = styled(context, &plan.lines_with_names());
    let gap = if text.is_empty() { "" } else { "\n" };
    text + gap + &plan.summary()
}

/// Gives each line of a plan the colour of its sign.
fn styled(context: &Context, lines: &[Line]) -> String {
    let mut text = String::new();
    for line in lines {
        let style = match line.sign {
            Sign::Add => Style::Good,
            Sign::Remove => Style::Bad,
            Sign::Update | Sign::Warning => Style::Warn,
        };
        text += &context.ui.on_stdout(&line.text, style);
        text.push('\n');
    }
    text
}

/// The user's answer to the risks of a plan.
pub(super) enum Consent {
    Given,
    /// The start of a service waits for a later command, because of this risk. That is no error.
    Postponed(RiskKind),
    Refused(Error),
}

/// Returns each plan with the user's answer to its risks. Plans with equal risks share one question.
/// The `accepted` risks get none. A service that the user has selected is never postponed.
pub(super) fn ask_about_risks<'a>(
    context: &Context,
    plans: Vec<Planned<'a>>,
    accepted: &[Risk],
    has_selection: bool,
) -> Vec<(Planned<'a>, Consent)> {
    let mut earlier_answers: BTreeMap<BTreeSet<Risk>, Result<()>> = BTreeMap::new();
    let mut ask_once = |risks| {
        earlier_answers.entry(risks).or_insert_with_key(|it| confirm_risks(context, it)).clone()
    };
    let mut answers = Vec::new();
    for planned in plans {
        let is_service = matches!(planned.group, Group::Service(_));
        let is_postponable =
            |it: &Risk| is_service && !has_selection && it.kind.postponement().is_some();
        let (postponable, unavoidable): (BTreeSet<_>, _) = planned
            .plan
            .risks
            .iter()
            .filter(|it| !accepted.contains(it))
            .cloned()
            .partition(is_postponable);
        let consent = if let Err(refusal) = ask_once(unavoidable) {
            // Scripts rely on the exit code of a guard for a service.
            let kind = if is_service { Kind::Guard } else { refusal.kind };
            Consent::Refused(Error { kind, ..refusal })
        } else if let Some(&Risk { kind, .. }) = postponable.first()
            && ask_once(postponable).is_err()
        {
            Consent::Postponed(kind)
        } else {
            Consent::Given
        };
        answers.push((planned, consent));
    }
    answers
}

/// Asks the user about the risks of a plan that `--allow` does not name. `--yes` is not sufficient.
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
    let question = format!("This plan {effects}. Do you want that?");
    context.ui.confirm_phrase(&question, "allow", &format!("--allow {}", kinds.join(",")))
}

/// Asks the user before nodes are restarted. With one or two voters, the cluster does not serve
/// requests during a restart, so scripts need `--yes`.
pub fn confirm_restarts(ui: &Ui, plan: &Plan) -> Result<()> {
    let Some(question) = restart_question(plan) else { return Ok(()) };
    if plan.voters <= 2 { ui.confirm(&question) } else { ui.confirm_on_terminal(&question) }
}

/// Returns the question before the restarts of a plan, or `None` if it restarts no node.
pub fn restart_question(plan: &Plan) -> Option<String> {
    let verb = if plan.hosts.iter().any(|host| host.reboots()) { "Reboot" } else { "Restart" };
    let restarted = plan.hosts.iter().filter(|host| host.restarts() || host.reboots());
    let names: Vec<&str> = restarted.map(|host| host.name.as_str()).collect();
    Some(match names.as_slice() {
        [] => return None,
        // With one or two voters, the quorum needs all of them.
        _ if plan.voters <= 2 => {
            "The cluster does not serve requests while a node restarts. Continue?".to_owned()
        }
        [name] => format!("{verb} {name}?"),
        names => format!("{verb} {}, one after the other?", names.join(", ")),
    })
}

/// Asks before an operation whose purpose is to stop services.
pub(super) fn confirm_services(
    ui: &Ui,
    operation: Operation<'_>,
    plans: &[Planned<'_>],
) -> Result<()> {
    let verb = match operation {
        Operation::Restart | Operation::RollBack => "Restart",
        Operation::Stop { .. } => "Stop",
        Operation::Destroy => "Remove",
        _ => return Ok(()),
    };
    let has_gateway = plans.iter().any(|it| it.plan.role == Role::Gateway);
    let effect = if has_gateway { "The clients of a gateway lose their connections. " } else { "" };
    ui.confirm(&format!("{effect}{verb} {}?", some_host_names(plans)))
}
