//! The data behind a node's status page (`/`). All text and statistics are computed here; the
//! page's script only displays them.

mod terms;

use api::format::{group_digits, millis, pluralize, used_percent};
use api::service::Role;
use api::status::{Event, EventKind, NodeStatus, newest_configuration};
use serde::Serialize;

use crate::graphs::{self, Point};
use crate::health::{
    self, ClusterStatus, Expectations, Health, Observations, Row, ServiceState, State,
};
use crate::sample::{Failure, Sample, ServiceSample};
use crate::timeline::{self, PastEvent};

pub use terms::Term;

/// The response of the `/cluster` endpoint.
#[derive(Clone, Debug, Serialize)]
pub struct Overview {
    /// Name of the node that collected the other nodes' statuses.
    pub seen_from: String,
    pub cluster: String,
    pub verdict: Health,
    /// The reason for the verdict, as a sentence.
    pub meaning: String,
    /// What a healthy verdict does not cover, such as `monitor unknown`. The page then says so in
    /// its headline, and is not green.
    pub blind_spot: Option<&'static str>,
    pub facts: Vec<String>,
    /// Root causes first.
    pub problems: Vec<Problem>,
    pub nodes: Vec<Node>,
    pub services: Vec<Service>,
    /// The critical alerts that are firing, or `None` if this node cannot read the monitor.
    pub alerts: Option<Vec<String>>,
    pub graphs: Vec<Graph>,
    /// The time between two values of a graph.
    pub graph_step_ms: u64,
    /// Newest first.
    pub events: Vec<TimelineEvent>,
    /// The terms that the page explains in tooltips.
    pub terms: &'static [Term],
}

#[derive(Clone, Debug, Serialize)]
pub struct Problem {
    pub cause: String,
    pub advice: Option<String>,
    pub is_warning: bool,
}

/// A gateway or the monitor.
#[derive(Clone, Debug, Serialize)]
pub struct Service {
    pub name: String,
    pub role: Role,
    pub host: String,
    pub state: ServiceState,
    pub state_text: &'static str,
    /// What the service is doing, or why its state is unknown.
    pub detail: String,
}

#[derive(Clone, Debug, Serialize)]
pub struct Node {
    pub name: String,
    pub host: String,
    /// The address of the node's own status page, as host:port.
    pub http: String,
    pub state: State,
    /// The role of a running node, otherwise its state.
    pub state_text: &'static str,
    pub reason: Option<String>,
    /// This node's version, if most nodes run a different one.
    pub other_version: Option<String>,
    #[serde(rename = "figures")]
    pub stats: Vec<Stat>,
}

#[derive(Clone, Debug, Serialize)]
pub struct Stat {
    pub name: &'static str,
    pub text: String,
    /// Set only if this node is an outlier: the highest value among the other nodes, for
    /// comparison.
    pub others: Option<String>,
}

#[derive(Clone, Debug, Serialize)]
pub struct Graph {
    pub name: &'static str,
    /// The current value, as in `paxosctl status`.
    pub text: String,
    /// The last hour, newest value first. A value is `None` if none of the responding nodes had a
    /// leader at that time.
    pub values: Vec<Option<u64>>,
    /// Whether the y-axis starts at zero. False for a running total, whose axis starts at its
    /// lowest value.
    pub begins_at_zero: bool,
}

#[derive(Clone, Debug, Serialize)]
pub struct TimelineEvent {
    /// Wall clock of the node that observed the event, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    pub ago_ms: u64,
    pub kind: EventKind,
    pub node: String,
    pub text: String,
}

/// A value that is compared across nodes. It is highlighted on a node if it is at least
/// `min_value`, and at least `factor` times as high as on every other node.
struct Measure {
    name: &'static str,
    value: fn(&Row, &NodeStatus) -> Option<u64>,
    text: fn(u64) -> String,
    min_value: u64,
    factor: u64,
}

const MEASURES: [Measure; 7] = [
    Measure {
        name: "slots behind",
        value: |row, _| row.lag_slots,
        text: group_digits,
        min_value: 1_000,
        factor: 4,
    },
    Measure {
        name: "fsync",
        value: |row, _| row.sync_p99_us,
        text: millis,
        min_value: 20_000,
        factor: 4,
    },
    Measure {
        name: "round trip",
        value: |row, _| row.rtt_us,
        text: millis,
        min_value: 5_000,
        factor: 4,
    },
    Measure {
        name: "data limit",
        value: |_, status| {
            let limit = status.store_limit_bytes;
            used_percent(limit.saturating_sub(status.store_bytes), limit)
        },
        text: |percent| format!("{percent}%"),
        min_value: 50,
        factor: 2,
    },
    Measure {
        name: "host memory",
        value: |_, status| used_percent(status.memory_free_bytes, status.memory_total_bytes),
        text: |percent| format!("{percent}%"),
        min_value: 50,
        factor: 2,
    },
    Measure {
        name: "disk",
        value: |row, _| row.disk_used_percent,
        text: |percent| format!("{percent}%"),
        min_value: 50,
        factor: 2,
    },
    Measure {
        name: "restarts",
        value: |_, status| status.starts.checked_sub(1),
        text: group_digits,
        min_value: 4,
        factor: 4,
    },
];

/// Evaluates the cluster as `paxosctl status` does. `own_id` is the id of the node that collected
/// the observations. `histories` holds each node's recorded graph points.
pub fn overview(observations: &Observations, histories: &[Vec<Point>], own_id: u32) -> Overview {
    let samples = &observations.nodes;
    let statuses: Vec<&NodeStatus> = samples.iter().filter_map(status_of).collect();
    let configuration = newest_configuration(statuses.iter().copied()).cloned().unwrap_or_default();
    let seen_from = statuses.iter().find(|status| status.id == own_id);
    let expectations = Expectations {
        cluster: seen_from.map(|status| status.cluster.clone()).unwrap_or_default(),
        max_lag_slots: 0,
        has_receivers: false,
        voters: configuration.voters().map(|voter| voter.id).collect(),
    };
    let mut cluster_status = health::evaluate(observations, &expectations);
    // The other nodes may be serving without this one, but its own clients get nothing.
    let is_leaderless = seen_from.is_some_and(|status| status.leader.is_none());
    if is_leaderless && cluster_status.verdict == Health::Unknown {
        cluster_status.verdict = Health::Unavailable;
    }
    let problems = Vec::from_iter(cluster_status.problems.iter().map(Problem::from));
    let mut meaning = format!("{}.", cluster_status.explanation());
    let is_silent = |row: &&Row| matches!(row.state, State::NoResponse | State::Unreachable);
    let silent = cluster_status.rows.iter().filter(is_silent);
    let silent = Vec::from_iter(silent.map(|row| format!("{} ({})", row.node, row.host)));
    if cluster_status.verdict == Health::Unavailable && !silent.is_empty() {
        meaning += &format!(" Check {}, and this node's network.", silent.join(", "));
    } else if is_leaderless && seen_from.is_some_and(|status| status.isolation.is_some()) {
        meaning += " This node is isolated: it is connected to no other node.";
    }
    let blind_spot =
        cluster_status.services.blind_spot().filter(|_| cluster_status.verdict == Health::Healthy);
    if blind_spot.is_some() {
        meaning += " This node cannot check everything, but `paxosctl status` can.";
    }
    let points = graphs::merge(histories);
    let events = timeline::merge(&statuses).into_iter().map(TimelineEvent::from).collect();
    let mut facts = cluster_status.facts();
    facts.extend(cluster_status.load());
    Overview {
        seen_from: configuration.name_of(own_id),
        meaning,
        blind_spot,
        facts,
        services: cluster_status.services.samples.iter().map(Service::from).collect(),
        alerts: cluster_status.services.alerts().map(|alerts| alerts.critical.clone()),
        nodes: nodes(samples, &cluster_status.rows),
        graphs: build_graphs(&cluster_status, &points),
        graph_step_ms: graphs::STEP_MS,
        events,
        cluster: cluster_status.cluster,
        verdict: cluster_status.verdict,
        problems,
        terms: terms::TERMS,
    }
}

/// Returns the page's three graphs, with current values from `cluster_status` and history from
/// `points`.
fn build_graphs(cluster_status: &ClusterStatus, points: &[Point]) -> Vec<Graph> {
    let [leader_changes, chosen_slots, lag] = cluster_status.statistics();
    let graph = |(name, text), value: fn(&Point) -> Option<u64>| Graph {
        name,
        text,
        values: points.iter().map(value).collect(),
        begins_at_zero: false,
    };
    vec![
        graph(leader_changes, |point| point.leader_changes),
        graph(chosen_slots, |point| point.chosen_slot),
        Graph { begins_at_zero: true, ..graph(lag, |point| point.lag_slots) },
    ]
}

impl From<&health::Problem> for Problem {
    fn from(problem: &health::Problem) -> Problem {
        Problem {
            cause: problem.cause.to_string(),
            advice: problem.advice().map(ToString::to_string),
            is_warning: problem.is_warning(),
        }
    }
}

impl From<&ServiceSample> for Service {
    fn from(service: &ServiceSample) -> Service {
        let detail = match (&service.outcome, service.role) {
            (Ok(status), Role::Gateway) => pluralize(status.client_count, "client"),
            (Ok(status), Role::Monitor) => {
                let scraped = status.target_count.saturating_sub(status.down_target_count);
                format!("scrapes {scraped} of {}", pluralize(status.target_count, "target"))
            }
            (Err(failure @ Failure::NotChecked(_)), _) => {
                format!("{failure}. `paxosctl status` checks it over ssh")
            }
            (Err(failure), _) => failure.to_string(),
        };
        Service {
            name: service.name.clone(),
            role: service.role,
            host: service.host.clone(),
            state: service.state(),
            state_text: service.state_text(),
            detail,
        }
    }
}

fn status_of(sample: &Sample) -> Option<&NodeStatus> {
    sample.outcome.as_ref().ok().map(|reading| &reading.status)
}

/// Describes each node for the page, with each of the [`MEASURES`] compared to the other nodes.
fn nodes(samples: &[Sample], rows: &[Row]) -> Vec<Node> {
    let empty_status = NodeStatus::default();
    let values = |measure: &Measure| -> Vec<Option<u64>> {
        let value =
            |(sample, row)| (measure.value)(row, status_of(sample).unwrap_or(&empty_status));
        samples.iter().zip(rows).map(value).collect()
    };
    let columns = MEASURES.map(|measure| (values(&measure), measure));
    let node = |(index, row): (usize, &Row)| Node {
        name: row.node.clone(),
        host: row.host.clone(),
        http: samples[index].target.http.clone(),
        state: row.state,
        state_text: row.role_text().unwrap_or(row.state_text()),
        reason: row.reason.clone(),
        other_version: row.version.clone().filter(|_| row.version_drift),
        stats: columns.iter().map(|(values, measure)| measure.stat(values, index)).collect(),
    };
    rows.iter().enumerate().map(node).collect()
}

impl Measure {
    /// Formats the value for the node at `index`, and flags it if it is an outlier compared with
    /// the other nodes' values.
    fn stat(&self, values: &[Option<u64>], index: usize) -> Stat {
        let value = values[index];
        let others = values.iter().enumerate().filter(|(other, _)| *other != index);
        let others_max = others.filter_map(|(_, value)| *value).max();
        let is_outlier = |others_max: &u64| {
            value.is_some_and(|value| {
                value >= self.min_value.max(others_max.saturating_mul(self.factor))
            })
        };
        Stat {
            name: self.name,
            text: value.map_or("-".to_owned(), self.text),
            others: others_max.filter(is_outlier).map(self.text),
        }
    }
}

impl From<PastEvent> for TimelineEvent {
    fn from(PastEvent { ago_ms, event }: PastEvent) -> TimelineEvent {
        let Event { time_ms, kind, node, detail } = event;
        let text = match kind {
            EventKind::Leads => format!("{node} became leader (ballot {detail})"),
            EventKind::NoLeader => "no leader".to_owned(),
            EventKind::Disconnected => format!("{node} disconnected"),
            EventKind::Reconnected => format!("{node} reconnected"),
            EventKind::AcceptsNoWrites => format!("{node} stopped accepting writes: {detail}"),
            EventKind::AcceptsWrites => format!("{node} resumed accepting writes"),
            EventKind::Started => format!("{node} started"),
            EventKind::Other => detail,
        };
        TimelineEvent { time_ms, ago_ms, kind, node, text }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marked(name: &str, values: &[Option<u64>]) -> Vec<usize> {
        let measure = MEASURES.iter().find(|measure| measure.name == name).unwrap();
        let is_marked = |index: &usize| measure.stat(values, *index).others.is_some();
        (0..values.len()).filter(is_marked).collect()
    }

    #[test]
    fn only_a_node_far_above_all_others_is_marked() {
        let ms = |times: [u64; 3]| times.map(|ms| Some(ms * 1_000));
        assert_eq!(marked("fsync", &ms([2, 90, 3])), [1]);
        assert_eq!(marked("fsync", &ms([2, 12, 3])), [] as [usize; 0], "12 ms is not a problem");
        assert_eq!(marked("fsync", &ms([80, 90, 85])), [] as [usize; 0], "all disks are slow");
        assert_eq!(marked("round trip", &[None, Some(300), Some(80_000)]), [2]);
        assert_eq!(marked("restarts", &[Some(0), Some(0), Some(9)]), [2]);
        assert_eq!(
            marked("host memory", &[Some(91), None, None]),
            [] as [usize; 0],
            "no other node"
        );
    }
}
