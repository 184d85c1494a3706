//! Observes a cluster for the health model: over HTTP where possible, and over ssh otherwise.

mod crashes;
mod logins;
mod services;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use api::messages::{Command, Verb, message};
use api::status::NodeStatus;
use futures_util::future::join_all;
use hosts::{Host, Inventory};
use monitoring::health::{
    self, ClusterStatus, Expectations, Health, Observations, Problem, Relation, Row, Severity,
    State,
};
use monitoring::sample::{Failure, Sample, ServiceSample, Target};
use monitoring::scrape::{self, Deadlines, Fallback};
use tokio::time::{Instant, timeout_at};

pub use self::logins::SSH_RETRY_DELAY;
use self::logins::{Logins, ssh_fallback};
pub use self::services::is_incomplete;
use crate::discovery::facts::{self, AllFacts, Facts};
use crate::discovery::start_failure::StartFailure;
use crate::discovery::{ids, unfinished};
use crate::plan::lost_cluster;
use crate::remote::diagnosis;
use crate::remote::fleet::Fleet;
use crate::remote::route::{Port, Routes};
use crate::remote::simulated;

/// Timeout for polling all nodes once. Only a slow ssh login takes this long.
pub const READ_TIMEOUT: Duration = Duration::from_secs(15);
/// Stop polling this long before the command's deadline, to leave time to show the result.
const OUTPUT_MARGIN: Duration = Duration::from_millis(200);

/// Polls all hosts concurrently. The ssh sessions to the nodes stay open between polls.
pub struct StatusReader {
    targets: Vec<Target>,
    /// The inventory with the ids that the last poll has found.
    inventory: RefCell<Rc<Inventory>>,
    /// `None` if ssh is disabled.
    fallback: Option<Fallback>,
    logins: Arc<Logins>,
    /// True if the command has a session with each node, so that ssh is quick.
    is_logged_in: bool,
}

impl StatusReader {
    /// Creates a reader for all hosts in the inventory. `with_ssh` enables the ssh fallback for
    /// hosts that are unreachable over HTTP.
    pub async fn new(inventory: &Inventory, with_ssh: bool) -> StatusReader {
        StatusReader::create(inventory, with_ssh, &Fleet::default()).await
    }

    /// Creates a reader that reuses a command's connections to the nodes.
    pub async fn with_fleet(inventory: &Inventory, fleet: &Fleet) -> StatusReader {
        StatusReader::create(inventory, true, fleet).await
    }

    async fn create(inventory: &Inventory, with_ssh: bool, fleet: &Fleet) -> StatusReader {
        let routes = match simulated::network() {
            Some(_) => Routes::advertised(Port::Http),
            None => Routes::find(inventory, Port::Http).await,
        };
        let target = |host: &Host| Target {
            node: host.name.clone(),
            id: Target::UNKNOWN_ID,
            host: host.address.clone(),
            http: routes.to(host),
        };
        let logins = Arc::new(Logins::new(inventory, fleet));
        StatusReader {
            targets: inventory.hosts.iter().map(target).collect(),
            inventory: RefCell::new(Rc::new(inventory.clone())),
            fallback: with_ssh.then(|| ssh_fallback(logins.clone())),
            logins,
            is_logged_in: fleet.members.len() == inventory.hosts.len(),
        }
    }

    pub fn inventory(&self) -> Rc<Inventory> {
        self.inventory.borrow().clone()
    }

    fn expectations(&self) -> Expectations {
        let inventory = self.inventory();
        Expectations {
            has_receivers: inventory.has_receivers(),
            cluster: inventory.cluster.name.clone(),
            max_lag_slots: inventory.guard.max_lag_slots,
            voters: inventory.voters().map(|host| host.id).collect(),
        }
    }

    /// Polls all nodes. Returns one result per host, in inventory order.
    pub async fn samples(&self) -> Vec<Sample> {
        self.identify(self.scrape(READ_TIMEOUT).await, &BTreeMap::new())
    }

    async fn scrape(&self, within: Duration) -> Vec<Sample> {
        let mut limits = Deadlines::within(within);
        if simulated::network().is_some() {
            limits.http = Duration::ZERO;
        } else if self.is_logged_in {
            limits.http = limits.http.min(services::HTTP_HEAD_START);
        }
        scrape::scrape_all(&self.targets, limits, self.fallback.clone()).await
    }

    /// Determines the ids of the hosts from their nodes' `samples` and from the `facts` of some of
    /// them, by name. Returns the samples with those ids.
    fn identify(&self, mut samples: Vec<Sample>, facts: &BTreeMap<String, Facts>) -> Vec<Sample> {
        let mut witnesses =
            BTreeMap::from_iter(facts.iter().map(|(name, it)| (name.clone(), it.into())));
        for Sample { target, outcome } in &samples {
            witnesses.extend(outcome.iter().map(|it| (target.node.clone(), (&it.status).into())));
        }
        let mut inventory = Inventory::clone(&self.inventory());
        ids::assign(&mut inventory, &witnesses);
        for (sample, host) in samples.iter_mut().zip(&inventory.hosts) {
            sample.target.id = host.id;
            sample.outcome = sample.outcome.clone().and_then(|it| it.of(&sample.target));
        }
        self.inventory.replace(Rc::new(inventory));
        samples
    }

    /// Polls all hosts once, with the timeout `within`, and returns the cluster's health.
    pub async fn read(&self, within: Duration) -> ClusterStatus {
        self.evaluate(&self.observe(within).await)
    }

    pub async fn observe(&self, within: Duration) -> Observations {
        let (nodes, services) =
            tokio::join!(self.observe_nodes(within), self.read_services(within));
        Observations { services, ..nodes }
    }

    pub async fn read_services(&self, within: Duration) -> Vec<ServiceSample> {
        let with_ssh = self.fallback.is_some();
        services::read(&self.inventory(), with_ssh, within.saturating_sub(OUTPUT_MARGIN)).await
    }

    pub fn evaluate(&self, observations: &Observations) -> ClusterStatus {
        let mut observations = observations.clone();
        let outdated = services::find_outdated(&self.inventory(), &observations);
        observations.from_hosts.extend(outdated);
        health::evaluate(&observations, &self.expectations())
    }

    /// Polls the nodes, and looks for the causes of their problems on their hosts. The services
    /// are marked as not checked.
    pub async fn observe_nodes(&self, within: Duration) -> Observations {
        let within = within.saturating_sub(OUTPUT_MARGIN);
        let deadline = Instant::now() + within;
        let scraped = self.scrape(within).await;
        let nodes = self.identify(scraped.clone(), &BTreeMap::new());
        // What the nodes say about themselves determines which hosts are worth inspecting.
        let preliminary = health::evaluate(&nodes.clone().into(), &self.expectations());
        let ((mut found, timed_out), unfinished) = tokio::join!(
            self.inspect_hosts(&nodes, preliminary.verdict, deadline),
            timeout_at(deadline, self.find_unfinished_command(&preliminary.rows))
        );
        // Only its host knows the id of a node that is down.
        let mut nodes = self.identify(scraped, &found);
        let inventory = &*self.inventory();
        let facts = inventory
            .hosts
            .iter()
            .filter_map(|it| Some((it.id, found.remove(&it.name)?)))
            .collect();
        let mut from_hosts = inspection_problems(inventory, &nodes, &facts, &timed_out);
        let no_data = lost_cluster::advice(inventory.hosts.len(), &facts);
        if no_data.is_some() {
            // That a node cannot start without its data is only a consequence.
            from_hosts.retain(|problem| problem.relation != Relation::Diagnosis);
        }
        let lost_data = no_data
            .or_else(|| lost_cluster::advice_for_majority(inventory, &facts))
            .filter(|_| preliminary.leader.is_none());
        from_hosts.extend(unfinished.ok().flatten().or(lost_data));
        if inventory.backup.is_some() && preliminary.backup.is_none() && !preliminary.partial {
            let cause = "the inventory has [backup], but no host is sending backups";
            let advice = message!(Command::from(Verb::Up), " sets them up");
            from_hosts.push(Problem::new(Severity::Warning, cause).advise(advice));
        }
        from_hosts.extend(unfinished_encryption(inventory, &nodes));
        from_hosts.extend(unfinished::ca_replacement(inventory));
        for sample in &mut nodes {
            let is_stopped =
                facts.get(&sample.target.id).is_some_and(|it| it.supervisor.is_stopped);
            if is_stopped && matches!(sample.outcome, Err(Failure::Stopped(_))) {
                sample.outcome = Err(Failure::StoppedByOperator);
            }
        }
        from_hosts.splice(0..0, crashes::mark_crashing_nodes(inventory, &mut nodes, facts));
        Observations { nodes, from_hosts, services: services::not_checked(inventory) }
    }

    /// Inspects hosts over ssh. Returns their state by name, and the names of those that timed out. A host
    /// is inspected if its node requests a check, or if the node is down or frozen. A running node
    /// reports a modified binary itself. If the cluster is unavailable, hosts with running nodes
    /// are inspected too, because those nodes may be between two crashes.
    ///
    /// Hosts are chosen by their own poll result rather than by their status table row, because the
    /// row also depends on other hosts, which may be compromised.
    async fn inspect_hosts(
        &self,
        samples: &[Sample],
        verdict: Health,
        deadline: Instant,
    ) -> (BTreeMap<String, Facts>, Vec<String>) {
        use Failure::{LoginFailed, NoResponse, Unreachable};
        let needs_inspection = |sample: &&Sample| match &sample.outcome {
            Ok(reading) => reading.status.needs_host_check || verdict == Health::Unavailable,
            // Do not retry a host to which ssh has just failed.
            Err(failure) => !matches!(failure, NoResponse(_) | Unreachable(_) | LoginFailed(_)),
        };
        let inspect = async |sample: &Sample| {
            let name = sample.target.node.clone();
            let read = async { facts::read(&self.logins.member(&name).await.ok()?).await.ok() };
            let outcome = timeout_at(deadline, read).await;
            (name, outcome)
        };
        let chosen = samples.iter().filter(needs_inspection).filter(|_| self.fallback.is_some());
        let (mut facts, mut timed_out) = (BTreeMap::new(), Vec::new());
        for (name, outcome) in join_all(chosen.map(inspect)).await {
            match outcome {
                Ok(found) => facts.extend(found.map(|found| (name, found))),
                Err(_) => timed_out.push(name),
            }
        }
        (facts, timed_out)
    }

    /// Reports an interrupted `restore`, `up`, `member replace` or `rollback` that explains the
    /// node states in `rows`.
    async fn find_unfinished_command(&self, rows: &[Row]) -> Option<Problem> {
        // The records of an interrupted command are on the hosts and can only be read over ssh.
        self.fallback.as_ref()?;
        let has_drift = rows.iter().any(|row| row.version_drift);
        for (host, row) in self.inventory().hosts.iter().zip(rows) {
            let is_down = row.state == State::Down;
            let has_other_role =
                row.state == State::NonMember || row.state == State::Learner && host.is_voter();
            let may_roll_back = has_drift && row.via.is_some();
            if !(is_down || has_other_role || may_roll_back) {
                continue;
            }
            let Ok(member) = self.logins.member(&host.name).await else { continue };
            if is_down && let Ok(Some(problem)) = unfinished::restore(&member).await {
                return Some(problem);
            }
            if is_down && let Ok(Some(problem)) = unfinished::up(&member).await {
                return Some(problem);
            }
            // A node that is down may be the new member of an interrupted `member replace` that had
            // not started it yet.
            if (is_down || has_other_role)
                && let Ok(Some(problem)) = unfinished::replacement(&member).await
            {
                return Some(problem);
            }
            if may_roll_back && let Ok(Some(problem)) = unfinished::rollback(&member).await {
                return Some(problem);
            }
        }
        None
    }
}

/// Returns the problems of the hosts that were inspected, or should have been.
fn inspection_problems(
    inventory: &Inventory,
    samples: &[Sample],
    facts: &AllFacts,
    timed_out: &[String],
) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (host, sample) in inventory.hosts.iter().zip(samples) {
        let name = &host.name;
        let warning = |cause: String| Problem::new(Severity::Warning, cause).about(name);
        if let Some(found) = facts.get(&host.id) {
            problems.extend(host_problems(host, found, sample.outcome.is_err()));
            continue;
        }
        // A slow host can use up the shared deadline before this host is checked.
        if timed_out.contains(name) {
            let cause = format!("ran out of time to check the node binary on {name}");
            problems
                .push(warning(cause).advise(message!(Verb::Status.with("-o wide"), " checks it")));
        }
        if sample.outcome.as_ref().is_ok_and(|reading| reading.status.needs_host_check) {
            let cause = format!("the files of {name} are corrupt or unsafe");
            problems.push(warning(cause).advise(message!(Verb::Check.on(name), " shows why")));
        }
    }
    problems
}

/// Reports nodes that accept plaintext although the inventory does not allow it.
fn unfinished_encryption(inventory: &Inventory, nodes: &[Sample]) -> Option<Problem> {
    inventory.tls.as_ref().filter(|tls| !tls.allow_plain)?;
    let statuses = || nodes.iter().filter_map(|sample| Some(&sample.outcome.as_ref().ok()?.status));
    let advice = if statuses().any(|status| status.certificate_expires_ms.is_none()) {
        message!(Command::from(Verb::Up), " gives them certificates")
    } else if statuses().any(NodeStatus::serves_plaintext) {
        let finish = Verb::Up.with("--allow lockout");
        message!("switch direct clients and standalone gateways to TLS, then run ", finish)
    } else {
        return None;
    };
    let cause = "the nodes still accept clients without TLS";
    Some(Problem::new(Severity::Warning, cause).advise(advice))
}

/// Returns the problems that a host's `facts` reveal. A running node reports its own problems, so
/// a failed start is only considered if the node `is_unread`. The presence of a process does not
/// mean that the start succeeded, because the host keeps restarting a failing node.
pub fn host_problems(host: &Host, facts: &Facts, is_unread: bool) -> Vec<Problem> {
    let failure = StartFailure::of(host, facts).filter(|_| is_unread);
    let mut problems = Vec::from_iter(failure.iter().map(|it| it.problem(host, facts)));
    // Any other failed start is the cause of the directory problems, or repeats one of them.
    if failure.is_none_or(|it| matches!(it, StartFailure::Installation { .. })) {
        problems.extend(facts.problems.iter().map(|it| diagnosis::of(host, it).into_problem()));
    }
    problems.extend(facts.modification_warning(&host.name));
    problems
}
