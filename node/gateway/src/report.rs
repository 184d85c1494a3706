//! User-facing reporting: writes the log, updates the metrics, and aborts startup if the gateway is
//! misconfigured.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use gateway_core::{Condition, Event, Gateway};
use monitoring::health::Obstacle;
use monitoring::logging::LogLimiter;
use tracing::{error, info, warn};

use crate::metrics::{Metrics, TOO_MANY};
use crate::misconfiguration::{
    Misconfiguration, NodeFull, hint_for_condition, hint_for_error, obstacle_for_error,
};

/// Client events are aggregated for this long, so that a thousand reroutes produce a single log
/// line.
const SUMMARY_TICKS: u64 = 50;
/// Interval between warnings that no node is serving. The first warning comes after
/// `ELECTION_TICKS`, so that a normal election does not trigger one.
const REMINDER_TICKS: u64 = 600;
const ELECTION_TICKS: u64 = 20;
/// Startup fails if every seed has appeared misconfigured for this long.
const MISCONFIGURATION_TICKS: u64 = 10;

pub(crate) struct Report {
    metrics: Arc<Metrics>,
    limiter: LogLimiter,
    phase: Phase,
    nodes: BTreeMap<String, Node>,
    summary: Option<Summary>,
    /// Whether the last log line about readiness said "ready".
    has_logged_ready: bool,
    accepted_count: u64,
    has_served: bool,
    unready_ticks: u64,
    misconfigured_ticks: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Starting,
    Running,
    Stopping,
}

#[derive(Default)]
struct Node {
    /// The last condition that was logged for this node.
    logged: Option<Condition>,
    /// The hint for the user, if the last heartbeat connection failed because of a
    /// misconfiguration.
    hint: Option<&'static str>,
    /// The text and the kind of the last error on a heartbeat connection or a probe.
    error: Option<(String, Obstacle)>,
    /// The probe failure that was logged, until a probe succeeds.
    logged_probe_failure: Option<Condition>,
}

#[derive(Default)]
struct Summary {
    age_ticks: u64,
    reroute_count: u64,
    settled_count: u64,
    doubt_count: u64,
    put_back_count: u64,
    last_upstream_error: Option<String>,
    /// Number of closed clients, by reason.
    closed: BTreeMap<String, u64>,
}

impl Report {
    pub(crate) fn new(metrics: Arc<Metrics>) -> Report {
        Report {
            metrics,
            limiter: LogLimiter::default(),
            phase: Phase::Starting,
            nodes: BTreeMap::new(),
            summary: None,
            has_logged_ready: false,
            accepted_count: 0,
            has_served: false,
            unready_ticks: 0,
            misconfigured_ticks: 0,
        }
    }

    /// Whether any seed address has neither replied nor failed yet. No clients are accepted until
    /// all have, because the seeds may turn out to belong to different clusters.
    pub(crate) fn is_starting(&self) -> bool {
        self.phase == Phase::Starting
    }

    /// Call this after each tick. Fails if the gateway cannot start because all seeds are
    /// misconfigured or they belong to different clusters.
    pub(crate) fn check_seeds(&mut self, gateway: &Gateway) -> Result<(), Vec<Misconfiguration>> {
        let conditions = || gateway.conditions().map(|(_, condition)| condition);
        let misconfigurations =
            Vec::from_iter(gateway.conditions().filter_map(|(address, condition)| {
                let hint = self.hint(address, condition)?;
                Some(Misconfiguration { text: format!("{address} {condition}"), hint })
            }));
        let are_all_wrong = !self.has_served && misconfigurations.len() == conditions().count();
        self.has_served |= gateway.is_ready();
        self.misconfigured_ticks = if are_all_wrong { self.misconfigured_ticks + 1 } else { 0 };
        let has_two_clusters = conditions().any(|it| matches!(it, Condition::OtherCluster { .. }));
        if self.misconfigured_ticks >= MISCONFIGURATION_TICKS
            || (self.is_starting() && has_two_clusters)
        {
            return Err(misconfigurations);
        }
        if conditions().all(|condition| *condition != Condition::Unknown) {
            self.phase = Phase::Running;
        }
        Ok(())
    }

    fn hint(&self, address: &str, condition: &Condition) -> Option<&'static str> {
        match condition {
            Condition::Unreachable(_) => self.nodes.get(address)?.hint,
            _ => hint_for_condition(condition),
        }
    }

    pub(crate) fn record_event(&mut self, event: Event) {
        match event {
            Event::NodeChanged { address, condition } => self.log_node(&address, condition),
            Event::PathChanged { address, is_lossy: true } => warn!(
                "the network path to {address} is losing packets; avoiding this node while another \
                 one is serving. Check the network between the two machines"
            ),
            Event::PathChanged { address, is_lossy: false } => {
                info!(
                    "the network path to {address} is no longer worse than the others; using this \
                     node again"
                );
            }
            Event::UpstreamLost => {
                self.metrics.count_reroute();
                self.summary.get_or_insert_default().reroute_count += 1;
            }
            Event::RoundFailed => self.limiter.log("failed round".to_owned(), |more| {
                info!(
                    "the followers did not confirm a read, or not in time; repeating it, and \
                     leaving that to the leader for a while{more}"
                );
            }),
            Event::Settled { was_executed } => {
                self.metrics.count_settled(was_executed);
                self.summary.get_or_insert_default().settled_count += 1;
            }
            Event::ClientClosed(reason) => self.count_closed(reason.label(), reason.to_string()),
            Event::LeftInDoubt => {
                self.metrics.count_left_in_doubt();
                self.summary.get_or_insert_default().doubt_count += 1;
            }
            Event::PopPutBack => self.summary.get_or_insert_default().put_back_count += 1,
            Event::PopLost { why } => {
                self.metrics.count_left_in_doubt();
                self.limiter.log("lost pop".to_owned(), |more| {
                    error!(
                        "a client left during a blocking pop, and any element that it popped is \
                         lost: {why}{more}"
                    );
                });
            }
            Event::ClusterReplaced => {
                warn!(
                    "the cluster was restored or recreated; disconnecting all clients and \
                     switching to the new cluster"
                );
            }
        }
    }

    fn log_node(&mut self, address: &str, condition: Condition) {
        let hint = self.hint(address, &condition);
        let node = self.nodes.entry(address.to_owned()).or_default();
        // A dead host alternates between unresponsive and unreachable with each connection attempt.
        // Log that only once.
        let is_still_dead = condition == Condition::Silent
            && matches!(node.logged, Some(Condition::Unreachable(_)));
        if is_still_dead || node.logged.as_ref() == Some(&condition) {
            return;
        }
        let kind = format!("{address} {:?}", std::mem::discriminant(&condition));
        self.limiter.log(kind, |more| match hint {
            Some(hint) => error!("{address} {condition}; {hint}{more}"),
            None if condition.serves() => info!("{address} {condition}{more}"),
            None => warn!("{address} {condition}; retrying{more}"),
        });
        if condition.serves() {
            node.hint = None;
        }
        node.logged = Some(condition);
    }

    pub(crate) fn connection_failed(
        &mut self,
        address: &str,
        is_heartbeat: bool,
        error: &io::Error,
    ) {
        if is_heartbeat {
            let node = self.nodes.entry(address.to_owned()).or_default();
            node.hint = hint_for_error(error);
            node.error = Some((certificate::explain_io(error), obstacle_for_error(error)));
        } else {
            let text = format!("{address}: {}", certificate::explain_io(error));
            self.summary.get_or_insert_default().last_upstream_error = Some(text);
        }
    }

    pub(crate) fn client_accepted(&mut self) {
        self.accepted_count += 1;
    }

    pub(crate) fn accept_failed(&self, error: &io::Error) {
        self.limiter.log("accept".to_owned(), |more| {
            warn!("cannot accept a client: {error}; retrying{more}");
        });
    }

    pub(crate) fn client_rejected(&mut self, count_max: usize) {
        let why = format!(
            "the gateway allows only {count_max} clients, because each needs 32 KiB of its memory \
             limit and two open files; raise the memory limit, `ulimit -n` or LimitNOFILE"
        );
        self.count_closed(TOO_MANY, why);
    }

    fn count_closed(&mut self, label: &str, why: String) {
        self.metrics.count_closed(label);
        *self.summary.get_or_insert_default().closed.entry(why).or_default() += 1;
    }

    pub(crate) fn note_durations(&self, durations_us: &[u64]) {
        self.metrics.observe_durations(durations_us);
    }

    /// `is_full` is whether the gateway is at its client limit.
    pub(crate) fn tick(&mut self, gateway: &mut Gateway, is_full: bool) {
        self.nodes.retain(|address, _| gateway.conditions().any(|(known, _)| known == address));
        let obstacle = if is_full { Some(Obstacle::GatewayFull) } else { self.obstacle(gateway) };
        gateway.set_obstacle(obstacle.map(|obstacle| obstacle as u8));
        let readiness = match self.phase {
            Phase::Starting => Err("the gateway is starting"),
            Phase::Stopping => Err("the gateway is stopping"),
            Phase::Running if !gateway.is_ready() => {
                Err("no node can serve; see the gateway's log for the reason")
            }
            Phase::Running => obstacle.map_or(Ok(()), |obstacle| Err(obstacle.cause())),
        };
        self.metrics.publish(gateway, readiness, obstacle, self.accepted_count);
        if self.phase == Phase::Running {
            self.log_probes(gateway);
            self.log_readiness(gateway);
        }
        if let Some(summary) = &mut self.summary {
            summary.age_ticks += 1;
            if summary.age_ticks >= SUMMARY_TICKS {
                self.log_summary();
            }
        }
    }

    /// Returns why no node would serve a new client, unless it may be just an election.
    fn obstacle(&self, gateway: &Gateway) -> Option<Obstacle> {
        let failures = match gateway.is_ready() {
            true if gateway.serving_nodes().is_empty() => Vec::from_iter(gateway.probe_failures()),
            false if self.unready_ticks >= ELECTION_TICKS => Vec::from_iter(gateway.conditions()),
            _ => return None,
        };
        // Any other obstacle says more than `NoConnection`.
        let kinds = failures.into_iter().map(|(address, it)| self.kind_of(address, it));
        kinds.max_by_key(|kind| *kind != Obstacle::NoConnection)
    }

    fn kind_of(&self, address: &str, failure: &Condition) -> Obstacle {
        let error = self.nodes.get(address).and_then(|node| node.error.as_ref());
        match (failure, error) {
            (Condition::Unreachable(why), Some((text, obstacle))) if why == text => *obstacle,
            (Condition::Rejects(why), _) if NodeFull::is_in(why.as_bytes()) => Obstacle::NodesFull,
            (Condition::Rejects(_) | Condition::OtherCluster { .. }, _) => Obstacle::Other,
            _ => Obstacle::NoConnection,
        }
    }

    fn log_probes(&mut self, gateway: &Gateway) {
        for (address, _) in gateway.conditions().filter(|(_, condition)| condition.serves()) {
            let failure = gateway.probe_failures().find(|(failing, _)| *failing == address);
            let failure = failure.map(|(_, condition)| condition);
            let hint = failure.and_then(|failure| self.hint(address, failure));
            let Some(node) = self.nodes.get_mut(address) else { continue };
            // The hint of an earlier probe must not explain a later failure of the heartbeat.
            node.hint = hint;
            if node.logged_probe_failure.as_ref() == failure {
                continue;
            }
            node.logged_probe_failure = failure.cloned();
            self.limiter.log(
                format!("{address} probe {}", failure.is_some()),
                |more| match failure {
                    Some(failure) => warn!(
                        "existing connections to {address} work, but for new ones it {failure}; \
                         {}{more}",
                        hint.unwrap_or("retrying")
                    ),
                    None => info!("new connections to {address} work again{more}"),
                },
            );
        }
    }

    fn log_readiness(&mut self, gateway: &Gateway) {
        if gateway.is_ready() {
            if !self.has_logged_ready {
                info!("ready: serving cluster {:?}", gateway.cluster_name().unwrap_or_default());
            }
            self.has_logged_ready = true;
            self.unready_ticks = 0;
            return;
        }
        self.unready_ticks += 1;
        if self.unready_ticks % REMINDER_TICKS == ELECTION_TICKS {
            self.has_logged_ready = false;
            let nodes = gateway.conditions().map(|(address, it)| format!("{address} {it}"));
            warn!(
                "no node can serve ({}); retrying. Run `paxosctl status`, and check that these are \
                 the client ports, that the cluster uses TLS if you pass --tls or --ca, and that \
                 no firewall blocks the connections",
                Vec::from_iter(nodes).join("; ")
            );
        }
    }

    fn log_summary(&mut self) {
        let Some(summary) = self.summary.take() else { return };
        if summary.reroute_count > 0 {
            info!(
                moves = summary.reroute_count,
                settled_writes = summary.settled_count,
                last_error = summary.last_upstream_error,
                "clients lost their upstream connections; rerouting them to a serving node"
            );
        }
        if summary.put_back_count > 0 {
            info!(
                count = summary.put_back_count,
                "a client left before the reply to its blocking pop; the element is in its queue \
                 again"
            );
        }
        if summary.doubt_count > 0 {
            warn!(
                count = summary.doubt_count,
                "a client disconnected before it received the reply to its write; if its library \
                 retries the write, it will be executed twice. Increase the timeout of such \
                 clients"
            );
        }
        for (why, count) in summary.closed {
            warn!(count, "closed a client connection because {why}");
        }
    }

    pub(crate) fn begin_stop(&mut self, gateway: &Gateway) {
        self.phase = Phase::Stopping;
        let clients = gateway.stats().client_count;
        info!(clients, "stopping; commands that were already received still get a reply");
    }

    pub(crate) fn end_stop(&mut self, gateway: &Gateway) {
        self.log_summary();
        match gateway.stats().client_count {
            0 => info!("stopped"),
            clients => warn!(
                clients,
                "stopped before all clients had their replies; their writes may still be executed, and elements that they popped are lost"
            ),
        }
    }
}
