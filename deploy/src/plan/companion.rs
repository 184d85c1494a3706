//! Plans all commands for one gateway or monitor, with the steps of a node.
//!
//! A risk does not fail the command, because one busy gateway must not hold up the others. The plan then
//! leaves out the risky steps: see [`Plan::avoid_risks`].

use std::collections::{BTreeMap, BTreeSet};

use hosts::{Host, Inventory};

use super::installed::{is_installed, is_under_way, restart_steps, rollback_steps, way_back};
use super::{DesiredState, Goal, HostPlan, Plan, Quorum, Risk, RiskKind, Step, needs_stop, up};
use crate::companions::reword;
use crate::error::{Error, Kind, Result};
use crate::facts::{AllFacts, Data, Facts};
use crate::release::Release;
use crate::{alerts, diagnosis, digest, layout, render};

#[derive(Clone, Copy, Debug)]
pub enum Order<'a> {
    /// Has the program for each architecture.
    Up(&'a BTreeMap<String, Release>),
    /// Send the current members and the CA, without a restart.
    Follow,
    /// Like `Follow`, and start what `stop --all` has stopped.
    Resume,
    Start,
    Restart,
    RollBack,
    Stop,
    Remove,
}

/// The `hosts` of the inventory must be only the members. `is_selected` is true after `-n` or `-l`.
pub fn plan(
    inventory: &Inventory,
    host: &Host,
    facts: &Facts,
    order: Order<'_>,
    is_selected: bool,
) -> Result<Plan> {
    let is_claimed = check_deploy_dir(inventory, host, facts)?;
    let with = |steps| HostPlan { steps, ..HostPlan::untouched(host, facts, false) };
    let stop = Vec::from_iter(needs_stop(facts).then_some(Step::Stop));
    let own = match order {
        Order::Up(releases) => {
            if let Some(trouble) = facts.troubles.first() {
                return Err(diagnosis::of(host, trouble).refusal());
            }
            check_data_dir(host, facts)?;
            let desired = DesiredState { inventory, releases, fresh_uuid: "" };
            let mut own = up::host_plan(&desired, host, facts, "", false)?;
            own.steps.extend((!is_claimed).then_some(Step::Claim));
            own.steps.extend(secrets_step(inventory, host, facts)?);
            own
        }
        Order::Follow | Order::Resume if facts.has_settings() => {
            follow(inventory, host, facts, order)?
        }
        Order::Start if facts.process.is_none() => {
            is_installed(host, facts).map(|()| with(vec![Step::Start]))?
        }
        Order::Restart => with(restart_steps(host, facts)?),
        Order::RollBack if is_under_way(facts) => with(vec![Step::Confirm]),
        Order::RollBack => {
            let former = way_back(facts).ok_or_else(|| {
                Error::new(Kind::Guard, "cannot return to the former release")
                    .because("this host has no former release or settings to return to")
            })?;
            HostPlan {
                deployment: Some(former.deployment.clone()),
                ..with(rollback_steps(facts, former))
            }
        }
        Order::Stop => with(stop),
        Order::Remove if is_claimed => {
            check_data_dir(host, facts)?;
            let incarnation = facts.identity().map(|identity| identity.incarnation.clone());
            with([stop, vec![Step::Wipe { incarnation, old_data: Vec::new() }]].concat())
        }
        Order::Follow | Order::Resume | Order::Start | Order::Remove => with(Vec::new()),
    };
    let goal =
        if is_selected && matches!(order, Order::Stop) { Goal::Held } else { Goal::Inventory };
    let problem = facts.companion.as_ref().and_then(|status| status.problem.as_ref());
    let note = |problem| format!("{} does not work: {problem}", host.name);
    Ok(Plan {
        risks: risks(inventory, host, facts, &own, order, is_selected),
        notes: Vec::from_iter(problem.filter(|_| own.steps.is_empty()).map(note)),
        hosts: vec![own],
        quorum: Quorum::MayBeLost,
        ..Plan::new(inventory, &AllFacts::new(), goal)
    })
}

fn follow(inventory: &Inventory, host: &Host, facts: &Facts, order: Order<'_>) -> Result<HostPlan> {
    let node_toml = render::companion::settings_toml(inventory, host)?;
    let access = digest::of_bytes(config::split_node_toml(&node_toml).1.as_bytes());
    let mut steps = Vec::from_iter(secrets_step(inventory, host, facts)?);
    if facts.files.get(layout::ACCESS) != Some(&access) {
        steps.push(Step::WriteAccess { reloads: facts.companion.is_some() });
    }
    if matches!(order, Order::Resume) && facts.process.is_none() && !facts.service.is_held {
        is_installed(host, facts)?;
        steps.push(Step::Start);
    }
    Ok(HostPlan { steps, node_toml, ..HostPlan::untouched(host, facts, false) })
}

fn secrets_step(inventory: &Inventory, host: &Host, facts: &Facts) -> Result<Option<Step>> {
    let differs =
        host.monitor().is_some() && alerts::secrets_differ(&inventory.monitoring.alerts, facts)?;
    Ok(differs.then_some(Step::WriteAlertSecrets))
}

/// Returns true if the folder belongs to this companion, and false if it is unused.
fn check_deploy_dir(inventory: &Inventory, host: &Host, facts: &Facts) -> Result<bool> {
    let own = digest::of_bytes(render::companion::mark(inventory, host).as_bytes());
    match facts.files.get(layout::COMPANION) {
        Some(mark) if *mark == own => Ok(true),
        None if facts.files.is_empty() && facts.process.is_none() => Ok(false),
        _ => Err(Error::new(Kind::Guard, format!("cannot use {}", host.deploy_dir.display()))
            .because(format!("this folder belongs to no {} of this cluster", host.kind()))
            .hint("choose another deploy_dir in the inventory")),
    }
}

/// `destroy` empties the folder, so it must have no files of another program.
fn check_data_dir(host: &Host, facts: &Facts) -> Result<()> {
    let cause = match &facts.data {
        Data::Blank => return Ok(()),
        Data::Identity(identity) if identity.id == host.id => return Ok(()),
        Data::NotNow { why } | Data::Broken { said: why } => why,
        Data::Identity(_) | Data::Unread { .. } => "this folder has the files of another program",
    };
    Err(Error::new(Kind::Guard, format!("cannot use {}", host.data_dir.display()))
        .because(cause)
        .hint("choose an empty folder as data_dir in the inventory"))
}

fn risks(
    inventory: &Inventory,
    host: &Host,
    facts: &Facts,
    own: &HostPlan,
    order: Order<'_>,
    is_selected: bool,
) -> BTreeSet<Risk> {
    let mut risks = BTreeSet::new();
    let status = facts.companion.as_ref();
    // With all other orders, the operator asks for this very start or stop.
    let is_side_effect =
        matches!((order, is_selected), (Order::Up(_), _) | (Order::Restart, false));
    let has_clients = host.monitor().is_none() && status.is_none_or(|it| it.client_count > 0);
    if is_side_effect && has_clients && (own.restarts() || own.steps.contains(&Step::Stop)) {
        risks.insert(RiskKind::Disconnect.risk(
            "restarts gateways that have clients, and so ends their connections",
            "stop the programs of a machine first, and select its gateway with `-n`",
        ));
    }
    if is_side_effect && !is_selected && facts.service.is_held && own.steps.contains(&Step::Start) {
        risks.insert(RiskKind::UndoStop.risk(
            "starts what an operator has stopped",
            "`paxosctl start` starts a stopped gateway or monitor",
        ));
    }
    // A copied inventory may still list the companions of its original.
    let is_member = |address: &String| {
        inventory
            .hosts
            .iter()
            .any(|it| [it.client_endpoint(), it.http_endpoint()].contains(address))
    };
    let serves_others =
        status.is_some_and(|it| !it.nodes.is_empty() && !it.nodes.iter().any(is_member));
    // `restore` and `member` give a stopped gateway other nodes on purpose.
    let names_others =
        |seeds: &str| !inventory.hosts.iter().any(|it| seeds.contains(&it.client_endpoint()));
    let has_served_others = status.is_none()
        && matches!(order, Order::Up(_) | Order::Remove)
        && facts
            .values
            .setting("access.seeds")
            .filter(|_| host.monitor().is_none())
            .is_some_and(names_others);
    if (serves_others || has_served_others) && !own.steps.is_empty() {
        risks.insert(RiskKind::OtherCluster.risk(
            "acts on gateways or a monitor that work for other nodes than those of the inventory",
            "a second cluster on the same machines needs its own name and its own ports",
        ));
    }
    risks
}

impl Plan {
    /// Removes the steps of a companion that have a risk which is not `allowed`, and returns this risk. A
    /// gateway with clients still gets its release and the members, and a stopped companion does too.
    pub fn avoid_risks(&mut self, allowed: &[RiskKind]) -> Option<Risk> {
        let mut open = std::mem::take(&mut self.risks);
        open.retain(|risk| !allowed.contains(&risk.kind));
        let risk = open.pop_last()?;
        let is_harmless = |step: &Step| {
            matches!(step, Step::Upload { .. } | Step::WriteAlertSecrets | Step::WriteAccess { .. })
        };
        for host in &mut self.hosts {
            host.steps.retain(|step| risk.kind != RiskKind::OtherCluster && is_harmless(step));
        }
        Some(risk)
    }

    /// Like [`Plan::lines`], but without the name of the companion, so that equal plans are shown once.
    pub fn lines_for(&self, host: &Host) -> Vec<String> {
        let mut lines = Vec::new();
        for scheduled in self.schedule() {
            let words = scheduled.step.words();
            let text = match scheduled.step {
                Step::WaitHealthy => continue,
                Step::Format => "create the data folder",
                Step::WriteAccess { .. } if host.monitor().is_some() => {
                    "send the list of targets, and the receivers of alerts"
                }
                Step::WriteAccess { .. } => {
                    "send the addresses of the members, and their CA if they have one"
                }
                Step::Wipe { .. } => "remove the node with all its data",
                _ => &words.text,
            };
            lines.push(format!("{} {}", words.sign, reword(text, host)));
        }
        lines.extend(self.risks.iter().map(Risk::line));
        lines
    }
}

/// Like [`reword`], and names the host.
pub fn reword_error(error: Error, host: &Host) -> Error {
    Error {
        host: Some(host.name.as_str().into()),
        doing: reword(
            &error.doing.replace(Step::WaitHealthy.words().title, "wait until the node works"),
            host,
        ),
        causes: error.causes.iter().map(|cause| reword(cause, host)).collect(),
        hint: error.hint.map(|hint| reword(&hint, host)),
        others: error.others.into_iter().map(|other| reword_error(other, host)).collect(),
        ..error
    }
}
