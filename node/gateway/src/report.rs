//! User-facing reporting: writes the log, updates the metrics, and aborts startup if the gateway is
//! misconfigured.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use gateway_core::{Condition, Event, Gateway};
use monitoring::logging::LogLimiter;
use tracing::{error, info, warn};

use crate::metrics::{Metrics, TOO_MANY};
use crate::misconfiguration::{Misconfiguration, hint_for_condition, hint_for_error};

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
            self.nodes.entry(address.to_owned()).or_default().hint = hint_for_error(error);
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
            "the open file limit allows only {count_max} clients; raise it with `ulimit -n`, or \
             with LimitNOFILE in the systemd unit"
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

    pub(crate) fn tick(&mut self, gateway: &Gateway) {
        self.nodes.retain(|address, _| gateway.conditions().any(|(known, _)| known == address));
        let readiness = match self.phase {
            Phase::Starting => Err("the gateway is starting"),
            Phase::Stopping => Err("the gateway is stopping"),
            Phase::Running if gateway.is_ready() => Ok(()),
            Phase::Running => Err("no node can serve; see the gateway's log for the reason"),
        };
        self.metrics.publish(gateway, readiness, self.accepted_count);
        if self.phase == Phase::Running {
            self.log_readiness(gateway);
        }
        if let Some(summary) = &mut self.summary {
            summary.age_ticks += 1;
            if summary.age_ticks >= SUMMARY_TICKS {
                self.log_summary();
            }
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
                "stopped before all clients had their replies; their writes may still be executed"
            ),
        }
    }
}
