//! Formats plans as text for the operator.

use std::collections::BTreeSet;

use api::format::{pluralize, summarize_names};
use hosts::{Inventory, Role};
use paxos_host::protocol::Boot;

use super::member::Change;
use super::{Goal, HostPlan, Plan, Risk, ScheduledStep, Sign, Step, VersionChange};

/// One line of a printed plan. `text` already includes the symbol for `sign`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Line {
    pub sign: Sign,
    pub text: String,
}

impl Sign {
    fn line(self, text: &str) -> Line {
        let symbol = match self {
            Sign::Add => '+',
            Sign::Remove => '-',
            Sign::Update => '~',
            Sign::Warning => '!',
        };
        Line { sign: self, text: format!("{symbol} {text}") }
    }
}

/// A short plan lists this many host names on a line, and only counts any further ones.
const NAMES_MAX: usize = 9;

/// Returns the `plans` without their routine steps. Hosts with the same step share a line, even if
/// they are in different plans. Changed settings and risks are never omitted.
pub fn short_lines(plans: &[&Plan], inventory: &Inventory) -> Vec<Line> {
    let mut steps: Vec<(Line, Vec<&str>)> = Vec::new();
    for plan in plans {
        for (host, line) in plan.short_steps(inventory) {
            match steps.iter_mut().find(|(known, _)| *known == line) {
                Some((_, names)) => names.push(&host.name),
                None => steps.push((line, vec![&host.name])),
            }
        }
    }
    let list = |names: &[&str]| match names.len() {
        ..=NAMES_MAX => names.join(","),
        count => summarize_names(names, count),
    };
    let width = steps.iter().map(|(_, names)| list(names).len()).max().unwrap_or(0);
    let versions = BTreeSet::from_iter(plans.iter().flat_map(|plan| plan.version_lines()));
    let mut lines = Vec::from_iter(versions);
    lines.extend(plans.iter().flat_map(|plan| plan.settings_lines()));
    for (Line { sign, text }, names) in &steps {
        lines.push(sign.line(&format!("{:width$}  {text}", list(names))));
    }
    for line in plans.iter().flat_map(|plan| plan.warning_lines()) {
        if !lines.contains(&line) {
            lines.push(line);
        }
    }
    lines
}

impl Plan {
    /// Returns the steps of a short plan in execution order, each without its symbol and host name.
    /// A host that has only routine steps keeps them, so that no changed host goes unmentioned.
    fn short_steps(&self, inventory: &Inventory) -> Vec<(&HostPlan, Line)> {
        let mut steps = Vec::new();
        let has_only_routine = |host: &HostPlan| host.steps.iter().all(Step::is_routine);
        for ScheduledStep { step, hosts } in self.schedule() {
            for host in hosts {
                let is_new = host.steps.contains(&Step::Format);
                let wants_boot =
                    host.host(inventory).is_some_and(|it| !it.supervisor.forbids_cron());
                let description = step.describe(self.role);
                let (sign, text) = match step {
                    Step::SetUpSupervisor { boot: Boot::None } if wants_boot => (
                        Sign::Warning,
                        "will not start at boot: `paxosctl check` explains why".to_owned(),
                    ),
                    Step::Format => (Sign::Add, self.describe_installation(host)),
                    Step::Deploy { .. } | Step::Start if is_new => continue,
                    Step::Record if host.steps.len() > 1 || self.change.is_some() => continue,
                    Step::DeclareUsers { .. } => continue,
                    _ if step.is_routine() && !has_only_routine(host) => continue,
                    _ => (description.sign, description.text),
                };
                steps.push((host, Line { sign, text }));
            }
        }
        steps
    }

    fn describe_installation(&self, host: &HostPlan) -> String {
        let kind = match self.role {
            Role::Node if host.votes => "voter".to_owned(),
            Role::Node => "learner".to_owned(),
            role => role.to_string(),
        };
        match &host.release {
            Some(release) => format!("install and start a new {kind} (release {})", release.name()),
            None => format!("install and start a new {kind}"),
        }
    }

    fn version_lines(&self) -> Vec<Line> {
        let text = |it: &VersionChange| format!("release {} → {}", it.from, it.to);
        self.versions.iter().map(|it| Sign::Update.line(&text(it))).collect()
    }

    fn settings_lines(&self) -> Vec<Line> {
        let mut lines = Vec::new();
        for group in self.named_changes() {
            lines.push(Sign::Update.line(&format!("settings of {}", group.hosts.join(", "))));
            for change in group.changes {
                lines.push(Line { sign: Sign::Update, text: format!("    {change}") });
            }
        }
        lines
    }

    fn warning_lines(&self) -> Vec<Line> {
        let mut lines =
            Vec::from_iter(self.notes.iter().map(|it| Sign::Warning.line(&it.to_string())));
        if let Some(version) = self.unfinished_store_version {
            lines.push(Sign::Warning.line(&format!(
                "the upgrade is not finished until `paxosctl up --finish` enables store version \
                 {version}"
            )));
        }
        lines.extend(self.risks.iter().map(Risk::line));
        lines
    }

    pub fn lines(&self) -> Vec<String> {
        self.lines_with_names().into_iter().map(|line| line.text).collect()
    }

    /// Returns the plan as text with host names: changed settings, new members, steps, then warnings.
    pub fn lines_with_names(&self) -> Vec<Line> {
        let mut lines = [self.version_lines(), self.settings_lines()].concat();
        for host in self.hosts.iter().filter(|host| host.sign() == Sign::Add) {
            let role = if host.votes { "voter" } else { "learner" };
            lines.push(Sign::Add.line(&format!("{}  ({role}, id {})", host.name, host.id)));
        }
        let schedule = self.schedule();
        let names = |it: &ScheduledStep<'_>| {
            Vec::from_iter(it.hosts.iter().map(|host| &*host.name)).join(",")
        };
        let width = schedule.iter().map(|it| names(it).len()).max().unwrap_or(0);
        for scheduled in &schedule {
            let description = scheduled.step.describe(self.role);
            lines.push(description.sign.line(&format!(
                "{:width$}  {}",
                names(scheduled),
                description.text
            )));
        }
        lines.extend(self.warning_lines());
        lines
    }

    /// Returns a single-host plan's lines without the host name, so that several hosts' identical
    /// plans can be shown once.
    pub fn lines_without_name(&self) -> Vec<Line> {
        let changes = self.named_changes().into_iter().flat_map(|it| it.changes);
        let mut lines = self.version_lines();
        lines.extend(changes.map(|text| Line { sign: Sign::Update, text }));
        for scheduled in self.schedule() {
            let description = scheduled.step.describe(self.role);
            lines.push(description.sign.line(&description.text));
        }
        lines.extend(self.risks.iter().map(Risk::line));
        lines
    }

    pub fn summary(&self) -> String {
        if let Some(change) = &self.change {
            return change.summary(self.is_empty());
        }
        if self.goal == Goal::Users {
            let count = self.hosts.last().map_or(0, |users| users.steps.len());
            return format!("Plan: {} to change.", pluralize(count, "user"));
        }
        if self.is_empty() && self.keeps_plaintext {
            return "No changes before the last stage, which rejects clients without TLS."
                .to_owned();
        }
        if self.is_empty() {
            let why = match self.goal {
                Goal::Stopped | Goal::Held => "None of these nodes is running",
                Goal::Started | Goal::Launched => "All of these nodes are already running",
                Goal::Finished => "The last upgrade is already finished",
                Goal::Restarted => "None of these hosts has a node in the cluster",
                Goal::Inventory | Goal::Reloaded if self.has_unread_hosts => {
                    "Some hosts could not be read"
                }
                Goal::Reloaded => {
                    "All settings that can change without a restart match the inventory"
                }
                Goal::Inventory if self.hosts.iter().any(|host| host.is_excluded) => {
                    "The hosts of all members match the inventory"
                }
                Goal::Inventory if self.has_services => "The nodes match the inventory",
                Goal::Inventory | Goal::Users => "The hosts match the inventory",
            };
            return format!("No changes. {why}.");
        }
        // Counts the hosts for which `predicate` is true. Returns a string such as "2 nodes".
        let count = |noun: &str, predicate: &dyn Fn(&HostPlan) -> bool| {
            pluralize(self.count_hosts(predicate), noun)
        };
        let skips =
            |host: &HostPlan| host.steps.iter().any(|it| matches!(it, Step::SkipRequest { .. }));
        if self.hosts.iter().any(skips) {
            let nodes = count("node", &skips);
            return format!("Plan: skip one request on {nodes}. All other writes are kept.");
        }
        if self.goal == Goal::Finished {
            return "Plan: finish the upgrade. No nodes will restart.".to_owned();
        }
        if self.goal == Goal::Started {
            let started = count("node", &|host| host.steps.contains(&Step::Start));
            return format!("Plan: start {started} with the installed release and settings.");
        }
        if matches!(self.goal, Goal::Stopped | Goal::Held) {
            let stopped = count("node", &|host| host.steps.contains(&Step::Stop));
            let wipes = |host: &HostPlan| host.steps.contains(&Step::BeginWipe);
            if !self.hosts.iter().any(wipes) {
                return format!("Plan: stop {stopped}. Their data is kept.");
            }
            let wiped = count("node", &wipes);
            return format!("Plan: stop {stopped} and permanently remove the data of {wiped}.");
        }
        let reboots = self.hosts.iter().filter(|host| host.reboots()).count();
        let quorum = match (self.restarts() + reboots, self.voters) {
            (0, _) => String::new(),
            (_, 1) => " There is only one voter, so the cluster is unavailable while it restarts."
                .to_owned(),
            (_, 2) => " There are only two voters, so the cluster is unavailable while either one \
                 restarts."
                .to_owned(),
            (_, voters) => match &self.quorum_risk {
                Some(why) => format!(
                    " This is not currently possible: {why}. The command will stop before any \
                     restart that would cause a loss of quorum."
                ),
                None if reboots > 0 => " Quorum is maintained at every step.".to_owned(),
                None => format!(
                    " Quorum is maintained at every step (at least {} of {voters} voters running).",
                    voters - 1
                ),
            },
        };
        if reboots > 0 {
            return format!("Plan: {} to reboot.{quorum}", count("host", &HostPlan::reboots));
        }
        let has_sign = |sign| move |host: &HostPlan| !host.steps.is_empty() && host.sign() == sign;
        let transfers_leadership =
            |host: &HostPlan| host.is_leader && host.restarts() && self.hosts.len() > 1;
        let updated = self.count_hosts(has_sign(Sign::Update));
        let added = self.count_hosts(has_sign(Sign::Add));
        let transfers = self.count_hosts(transfers_leadership);
        let mut parts = Vec::new();
        parts.extend((updated > 0).then(|| format!("{} to update", pluralize(updated, "host"))));
        parts.extend((added > 0).then(|| format!("{} to add", pluralize(added, "host"))));
        parts.push(format!("{} to restart", count("node", &HostPlan::restarts)));
        parts.extend((transfers > 0).then(|| pluralize(transfers, "leadership transfer")));
        format!("Plan: {}.{quorum}", parts.join(", "))
    }

    fn count_hosts(&self, predicate: impl Fn(&HostPlan) -> bool) -> usize {
        self.hosts.iter().filter(|host| predicate(host)).count()
    }
}

impl Risk {
    fn line(&self) -> Line {
        Sign::Warning.line(&format!("this plan {} (--allow {})", self.effect, self.kind))
    }
}

impl Change {
    fn summary(&self, is_empty: bool) -> String {
        let after = self.after.len();
        let quorum = after / 2 + 1;
        let headroom = after.saturating_sub(quorum);
        if self.before == self.after {
            let voters = self.after.join(", ");
            return match is_empty {
                true => format!("No changes. The voters are {voters}."),
                false => format!("Plan: the voters do not change ({voters})."),
            };
        }
        format!(
            "Plan: change the voters from {} to {}. Afterward, the cluster can tolerate losing \
             {headroom} of them. Quorum is maintained at every step.",
            self.before.join(", "),
            self.after.join(", "),
        )
    }
}

impl HostPlan {
    /// Returns whether the plan adds this host, only stops or removes something on it, or updates it.
    fn sign(&self) -> Sign {
        if self.steps.iter().any(|step| matches!(step, Step::Format | Step::AddLearner)) {
            Sign::Add
        } else if self.steps.iter().all(|step| step.describe(Role::Node).sign == Sign::Remove) {
            Sign::Remove
        } else {
            Sign::Update
        }
    }
}
