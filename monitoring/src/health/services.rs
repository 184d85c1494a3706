//! How the gateways and the monitor affect the cluster's health.
//!
//! They can only turn *healthy* into *degraded*: the store keeps serving without them. A service
//! that this view cannot check does not change the verdict, and the headline says so.

use api::format::{pluralize, sanitize_word, summarize_names};
use api::messages::{Command, Verb, message};
use api::service::{AlertStatus, Role, Status};
use api::shutdown::ShutdownRisk;
use api::silence::{Scope, Silence};
use api::status::StandaloneGateway;
use serde::{Serialize, Serializer};
use serde_json::json;

use super::obstacles;
use super::problem::{Problem, Relation, Severity};
use super::view::View;
use crate::sample::{Failure, ServiceSample};

/// The gateways and the monitor.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Services {
    /// In inventory order.
    pub samples: Vec<ServiceSample>,
    /// See [`super::Expectations::has_receivers`].
    pub(super) expects_receivers: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ServiceState {
    Ready,
    #[serde(rename = "not ready")]
    NotReady,
    /// The process is running, but does not return its status.
    #[serde(rename = "no answer")]
    NoResponse,
    Down,
    Unreachable,
    /// This view could not determine the state.
    Unknown,
}

impl ServiceSample {
    pub fn status(&self) -> Option<&Status> {
        self.outcome.as_ref().ok()
    }

    pub fn state(&self) -> ServiceState {
        use Failure::{ConnectionRefused, NotInstalled, Stopped, StoppedByOperator};
        match &self.outcome {
            Ok(status) if status.problem.is_none() => ServiceState::Ready,
            Ok(_) => ServiceState::NotReady,
            Err(Failure::Frozen(_)) => ServiceState::NoResponse,
            Err(Stopped(_) | StoppedByOperator | NotInstalled | ConnectionRefused(_)) => {
                ServiceState::Down
            }
            Err(Failure::Unreachable(_)) => ServiceState::Unreachable,
            Err(_) => ServiceState::Unknown,
        }
    }

    /// Returns whether the host is up, but the service does not work.
    fn is_broken(&self) -> bool {
        use ServiceState::{Down, NoResponse, NotReady};
        matches!(self.state(), NotReady | NoResponse | Down)
    }

    /// Returns whether the host appears to be powered off or frozen.
    fn is_off(&self) -> bool {
        matches!(self.outcome, Err(Failure::Unreachable(_) | Failure::NoResponse(_)))
    }
}

impl Services {
    pub fn is_empty(&self) -> bool {
        self.samples.is_empty()
    }

    pub fn gateways(&self) -> impl Iterator<Item = &ServiceSample> + Clone {
        self.samples.iter().filter(|service| service.role == Role::Gateway)
    }

    pub fn monitor(&self) -> Option<&ServiceSample> {
        self.samples.iter().find(|service| service.role == Role::Monitor)
    }

    /// Returns the monitor's alerting status, or `None` if this view could not read it.
    pub fn alerts(&self) -> Option<&AlertStatus> {
        self.monitor()?.status()?.alerts.as_ref()
    }

    /// Returns the gateways outside the inventory, as seen by the node that knows the most of them.
    /// Those that are not ready count first, because they may be connected to only one node.
    pub(super) fn standalone_gateways(&self, view: &View<'_>) -> Vec<StandaloneGateway> {
        let lists = view.members().map(|node| &node.standalone_gateways);
        let best = lists.max_by_key(|list| {
            (list.iter().filter(|gateway| gateway.obstacle.is_some()).count(), list.len())
        });
        let mut gateways = best.cloned().unwrap_or_default();
        // The nodes cannot tell whether a gateway of release 0.4 is one of the inventory's.
        let is_upgraded = |status: &Status| {
            status.siblings.is_empty()
                && view.members().all(|node| node.version_and_build() == status.release)
        };
        if !self.gateways().all(|gateway| gateway.status().is_some_and(is_upgraded)) {
            gateways.retain(|gateway| gateway.release.is_some());
        }
        gateways
    }

    /// Returns the active silences that the monitor reports.
    pub(super) fn silences(&self) -> &[Silence] {
        self.alerts().and_then(|alerts| alerts.silences.as_deref()).unwrap_or_default()
    }

    /// Returns how much it matters that the status of `service` could not be read. A gateway's
    /// machine also runs its clients, so nobody is affected if it is off. But if all gateways are
    /// off, that is unlikely to be intentional.
    pub(super) fn severity_of(&self, service: &ServiceSample) -> Severity {
        let is_needed = service.role == Role::Monitor || self.gateways().all(ServiceSample::is_off);
        match service.is_broken() || (service.is_off() && is_needed) {
            true => Severity::Degrades,
            false => Severity::Warning,
        }
    }

    /// Returns the headline's clause about gateways that fail their clients.
    pub(super) fn gateway_impact(&self) -> Option<String> {
        let count = self.gateways().count();
        match self.gateways().filter(|gateway| gateway.is_broken()).count() {
            0 if count == 0 || !self.gateways().all(ServiceSample::is_off) => None,
            0 => Some("no gateway is responding".to_owned()),
            _ if count == 1 => Some("its gateway cannot serve clients".to_owned()),
            broken => Some(format!("{broken} of {count} gateways cannot serve clients")),
        }
    }

    /// Returns the headline's clause about a monitor that would not report an outage.
    pub(super) fn monitor_impact(&self) -> Option<&'static str> {
        let monitor = self.monitor()?;
        if monitor.state() == ServiceState::NotReady {
            Some("its monitor is not working")
        } else if monitor.is_broken()
            || monitor.is_off()
            || self.has_lost_receivers()
            || self.silences().iter().any(|it| it.scope == Scope::Other && it.hides_outage)
        {
            Some("nobody will be paged")
        } else if self.silences().iter().any(|silence| silence.scope == Scope::Cluster) {
            Some("its alerts are silenced")
        } else {
            self.alerts().and_then(delivery_impact)
        }
    }

    /// Returns whether a working monitor has no receivers, although the inventory defines some.
    fn has_lost_receivers(&self) -> bool {
        self.expects_receivers
            && self.monitor().is_some_and(|monitor| monitor.state() == ServiceState::Ready)
            && self.alerts().is_some_and(|alerts| alerts.receivers.is_empty())
    }

    /// Returns the headline's note about services whose state is unknown to this view, such as
    /// `2 gateways and monitor not checked`.
    pub(super) fn unchecked(&self) -> Option<String> {
        let is_unchecked =
            |it: &&ServiceSample| it.outcome.is_err() && self.severity_of(it) == Severity::Warning;
        let mut parts = Vec::new();
        if let count @ 1.. = self.gateways().filter(is_unchecked).count() {
            parts.push(pluralize(count, "gateway"));
        }
        parts.extend(self.monitor().filter(is_unchecked).map(|_| "monitor".to_owned()));
        let state = match self.samples.iter().filter(is_unchecked).all(ServiceSample::is_off) {
            true => "unreachable",
            false => "not checked",
        };
        (!parts.is_empty()).then(|| format!("{} {state}", parts.join(" and ")))
    }

    /// Returns what this view cannot know because it has not checked a service.
    pub fn blind_spot(&self) -> Option<&'static str> {
        let is_unchecked = |it: &ServiceSample| it.state() == ServiceState::Unknown;
        match (self.monitor().is_some_and(is_unchecked), self.gateways().any(is_unchecked)) {
            (true, true) => Some("gateways and monitor unknown"),
            (true, false) => Some("monitor unknown"),
            (false, true) => Some("gateways unknown"),
            (false, false) => None,
        }
    }

    /// Returns the problems that running services report. Their strings are untrusted, so they are
    /// truncated.
    pub(super) fn problems(&self, view: &View<'_>) -> Vec<Problem> {
        let mut problems = Vec::new();
        for service in &self.samples {
            let (name, Some(status)) = (&service.name, service.status()) else { continue };
            let mut found = match service.role {
                Role::Gateway => gateway_problems(name, status, view),
                Role::Monitor => monitor_problems(name, status),
            };
            if service.role == Role::Monitor && self.has_lost_receivers() {
                let cause = format!("{name} has no alert receivers");
                let advice = message!(Verb::Up.on(name), " applies those of the inventory");
                found.push(Problem::new(Severity::Degrades, cause).advise(advice));
            }
            if service.role == Role::Monitor {
                found.extend(self.silences().iter().filter_map(blanket_silence));
                found.extend(
                    self.silences().iter().filter_map(|it| self.obsolete_silence(name, it, view)),
                );
            }
            if view.statuses.iter().all(|node| node.version_and_build() != status.release) {
                let cause = format!("{name} runs a different release than the nodes");
                let problem = Problem::new(Severity::Warning, cause).related(Relation::NeedsLeader);
                found.push(problem.advise(message!(
                    Verb::Up.on(name),
                    " installs the release of this paxosctl. After a rollback, first set `binary` \
                     in the inventory to the nodes' release"
                )));
            }
            problems.extend(found.into_iter().map(|problem| problem.about(name)));
        }
        problems
    }

    /// Reports the silence of a planned stop if its hosts are running again, because it would hide
    /// their next failure.
    fn obsolete_silence(
        &self,
        monitor: &str,
        silence: &Silence,
        view: &View<'_>,
    ) -> Option<Problem> {
        let mut running_gateways = self.gateways().filter(|it| it.status().is_some());
        let (is_running, severity) = match silence.scope {
            Scope::Cluster => (view.leader.is_some(), Severity::Degrades),
            Scope::AllGateways => (running_gateways.next().is_some(), Severity::Warning),
            Scope::Gateway => {
                (running_gateways.any(|it| it.name == silence.name), Severity::Warning)
            }
            Scope::Node => {
                (view.statuses.iter().any(|it| it.name == silence.name), Severity::Warning)
            }
            Scope::Other => return None,
        };
        let cause =
            format!("alerts for {} are still silenced after a planned stop", silence.subject());
        let advice = message!(Verb::Start.on(monitor), " removes the silence");
        is_running.then(|| Problem::new(severity, cause).advise(advice))
    }
}

/// Reports a silence of an operator that would hide an outage. For those of planned stops, see
/// [`Services::obsolete_silence`].
fn blanket_silence(silence: &Silence) -> Option<Problem> {
    let cause = format!("a silence would hide an outage: {}", silence.describe());
    let page = Verb::MonitorPage.with("alertmanager");
    let advice = message!("expire it in Alertmanager. ", page, " opens the monitor's own");
    (silence.scope == Scope::Other && silence.hides_outage)
        .then(|| Problem::new(Severity::Degrades, cause).advise(advice))
}

/// Returns the headline's clause about failed deliveries, unless another receiver gets the same
/// alerts.
fn delivery_impact(alerts: &AlertStatus) -> Option<&'static str> {
    let AlertStatus { receivers, failing, .. } = alerts;
    if !failing.is_empty() && receivers.iter().all(|it| failing.contains(it)) {
        Some("nobody will be paged")
    } else if failing.iter().any(|it| !receivers.contains(it)) {
        // The receiver is in a custom Alertmanager configuration, whose routes are unknown.
        Some("alerts may not reach anyone")
    } else {
        None
    }
}

fn gateway_problems(name: &str, status: &Status, view: &View<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    if let Some(why) = &status.problem {
        let cause = format!("the nodes are serving requests, but {name} is not ready: {why:.200}");
        let problem = Problem::new(Severity::Degrades, cause).related(Relation::NeedsLeader);
        problems.push(problem.advise(obstacles::advice(name, status.obstacle)));
    }
    let members = view.configuration.members.iter();
    for node in members.filter(|member| status.lossy_nodes.contains(&member.client)) {
        let cause = format!("{name} is avoiding {:.60} because of packet loss", node.name);
        let problem = Problem::new(Severity::Warning, cause);
        problems.push(problem.advise("check the network between them"));
    }
    let old = Vec::from_iter(status.draining().iter().take(3).map(|process| process.describe()));
    if !old.is_empty() {
        let cause = format!("{name} is still draining: {}", old.join("; "));
        problems.push(Problem::new(Severity::Warning, cause).advise(message!(
            "an old process exits when its last client disconnects. ",
            Verb::Restart.on(name),
            " closes all connections now"
        )));
    }
    problems.extend(status.shutdown_risk.map(|risk| shutdown_problem(name, risk)));
    problems
}

fn shutdown_problem(name: &str, risk: ShutdownRisk) -> Problem {
    let warning = |why: &str| {
        let cause = format!("a shutdown would stop {name} before its applications{why}");
        Problem::new(Severity::Warning, cause)
    };
    match risk {
        ShutdownRisk::OldAgent => warning(": its agent is from release 0.4").advise(message!(
            "stop its applications, run ",
            Verb::Stop.on(name),
            format!(", and then upgrade the agent with `up -n {name}`")
        )),
        ShutdownRisk::ShortUserTimeout => {
            warning(": its host gives `systemd --user` less than a minute to stop").advise(
                "as root, set TimeoutStopSec=120s under [Service] in \
                 /etc/systemd/system/user@.service.d/timeout.conf, and run `systemctl daemon-reload`",
            )
        }
        ShutdownRisk::Other => warning("").advise("a newer paxosctl shows why"),
    }
}

fn monitor_problems(name: &str, status: &Status) -> Vec<Problem> {
    let details = || message!(Verb::Logs.on(name), " has the details");
    let mut problems = Vec::new();
    if let Some(why) = &status.problem {
        let cause = format!("{name} is not ready: {why:.200}");
        problems.push(Problem::new(Severity::Degrades, cause).advise(details()));
    } else if status.down_target_count > 0 {
        let targets = summarize_names(&status.down_targets, status.down_target_count);
        let problem =
            Problem::new(Severity::Warning, format!("{name} is not scraping {targets:.200}"));
        problems.push(problem.related(Relation::Echo).advise(message!(
            "a new target takes a few seconds. If this persists, ",
            Verb::Check.on(name),
            " tests its connections"
        )));
    }
    if let Some(why) = status.custom_files.as_ref().and_then(|it| it.problem.as_ref()) {
        let cause = format!("{name} is running without its custom files: {why:.300}");
        let advice = message!(
            "if the cause is on its host, fix it and run ",
            Verb::Restart.on(name),
            ". Otherwise fix the files, and deploy them again"
        );
        problems.push(Problem::new(Severity::Warning, cause).advise(advice));
    }
    if let Some(why) = &status.dashboard_problem {
        problems.push(Problem::new(Severity::Warning, format!("{why:.300}")).advise(details()));
    }
    problems.extend(status.alerts.iter().flat_map(|alerts| alerting_problems(name, alerts)));
    problems
}

fn alerting_problems(name: &str, alerts: &AlertStatus) -> Vec<Problem> {
    let mut problems = Vec::new();
    if !alerts.failing.is_empty() {
        let receivers = summarize_names(&alerts.failing, alerts.failing.len());
        let error = alerts.last_error.as_deref().unwrap_or("the receiver does not accept them");
        let severity =
            if delivery_impact(alerts).is_some() { Severity::Degrades } else { Severity::Warning };
        let cause = format!("alerts do not reach {receivers:.100}: {error:.300}");
        let advice = message!("fix this, then run ", Command::from(Verb::TestAlert));
        problems.push(Problem::new(severity, cause).advise(advice));
    }
    if let Some(why) = &alerts.heartbeat_problem {
        let cause = format!("{name} is not sending heartbeats: {why:.200}");
        problems.push(Problem::new(Severity::Warning, cause));
    }
    if let Some(names) = firing(alerts) {
        let problem = Problem::new(Severity::Degrades, format!("the monitor is firing {names}"));
        problems.push(problem.related(Relation::Echo).advise(message!(
            "an alert clears about a minute after its cause is fixed. ",
            Command::from(Verb::MonitorPage),
            " opens the status page, which links to the runbook"
        )));
    }
    problems
}

/// Lists the critical alerts that are firing, if there are any.
pub(super) fn firing(alerts: &AlertStatus) -> Option<String> {
    let names = alerts.critical.iter().map(|alert| sanitize_word(&format!("{alert:.60}")));
    (!alerts.critical.is_empty()).then(|| summarize_names(names, alerts.critical.len()))
}

impl Serialize for Services {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.samples.iter().map(|service| {
            // `error` explains why the state is not known.
            let is_unknown = service.state() >= ServiceState::Unreachable;
            json!({
                "name": service.name,
                "kind": service.role,
                "state": service.state(),
                "status": service.status(),
                "error": service.outcome.as_ref().err().filter(|_| is_unknown).map(Failure::to_string),
            })
        }))
    }
}
