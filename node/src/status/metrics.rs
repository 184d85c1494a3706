//! This node's values for the metrics defined in `monitoring::metrics`. Gauges are derived from the
//! latest `NodeStatus`, so `/metrics` and `/status` agree. Every series whose labels are known
//! exists from startup, so that Prometheus sees the first event as an increase (PITFALLS 51).

use std::sync::Mutex;
use std::time::{Duration, Instant, SystemTime};

use api::backup_job::FailureKind;
use api::status::{NodeStatus, Traffic};
use monitoring::exposition::Exposition;
use monitoring::last_minute::LastMinute;
use monitoring::metrics as table;
use paxos::{Deposed, Note};
use prometheus::core::Metric;
use prometheus::local::{LocalHistogram, LocalIntCounter};
use prometheus::{Gauge, Histogram, IntCounter};
use store::Limit;

pub use self::commands::Usage;
use self::recent_latency::RecentLatency;

mod commands;
mod gauges;
mod recent_latency;

pub struct Metrics {
    /// All of this node's metrics. Frequently updated ones also have their own field below, because
    /// a lookup in `exposition` takes a lock.
    pub exposition: Exposition,
    requests: Vec<IntCounter>,
    request_seconds: Vec<Histogram>,
    exported: Mutex<commands::Exported>,
    sync_seconds: Histogram,
    pub(crate) recent_syncs: RecentLatency,
    pub proposals_chosen: IntCounter,
    pub commit_seconds: Histogram,
    pub phase2_seconds: Histogram,
    pub apply_seconds: Histogram,
    pub batch_commands: Histogram,
    pub loop_seconds: Histogram,
    pub tick_delay_max: Gauge,
    pub loop_cpu_time_max: Gauge,
    pub loading_records: IntCounter,
    pub loading_bytes: IntCounter,
}

/// Thread-local request metrics. Shared counters would slow down every request.
pub struct RequestCounts {
    requests: Vec<LocalIntCounter>,
    seconds: Vec<LocalHistogram>,
}

impl RequestCounts {
    /// Records one request. `took_us` is the time from reading a command until its reply is ready.
    pub fn observe(&self, op: Op, code: Code, took_us: u64) {
        self.requests[op as usize * table::CODES.len() + code as usize].inc();
        self.seconds[op as usize].observe(seconds(took_us));
    }

    /// Adds the locally collected counts to the shared metrics.
    pub fn flush(&self) {
        self.requests.iter().for_each(LocalIntCounter::flush);
        self.seconds.iter().for_each(LocalHistogram::flush);
    }
}

/// The `op` label of the request metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    Read,
    Write,
    /// A command handled without the log or the store, such as `PING` or `HELLO`.
    Local,
    /// An unknown command, or one with invalid arguments.
    Invalid,
}

/// The kind of reply to a command, used as the `code` label of the request metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    Ok,
    Moved,
    ClusterDown,
    TryAgain,
    Oom,
    NoAuth,
    WrongType,
    Error,
    /// No reply was sent: the connection was closed because the outcome is unknown.
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotKind {
    Write,
    Send,
    Install,
}

impl Metrics {
    pub fn new(version: &str, build: &str) -> Metrics {
        let exposition = Exposition::default();
        let e = &exposition;
        e.gauge_with(&table::BUILD_INFO, &[version, build, std::env::consts::ARCH]).set(1.0);
        for kind in table::CHAOS_KINDS {
            e.gauge_with(&table::CHAOS_ACTIVE, &[kind]);
        }
        for (_, kind) in FailureKind::LABELS {
            e.gauge_with(&table::BACKUP_FAILED, &[kind]);
        }
        for (metric, values) in [
            (&table::ELECTIONS, table::ELECTION_RESULTS),
            (&table::PROPOSALS, &["chosen", "resent", "unknown", "refused"]),
            (&table::LIMIT_REJECTIONS, table::LIMITS),
            (&table::HELD_REQUESTS, table::HOLD_REASONS),
            (&table::READS, &["lease", "quorum", "follower", "gateway"]),
            (&table::SUBSCRIBERS_CLOSED, &["gap", "memory"]),
        ] {
            for value in values {
                e.counter_with(metric, &[value]);
            }
        }
        for kind in table::SNAPSHOT_KINDS {
            e.histogram_with(&table::SNAPSHOT_DURATION, &[kind]);
            for result in table::SNAPSHOT_RESULTS {
                e.counter_with(&table::SNAPSHOTS, &[kind, result]);
            }
        }
        let codes = |op: &'static &'static str| table::CODES.iter().map(move |code| [*op, *code]);
        let requests = table::OPS.iter().flat_map(codes);
        let seconds = |op: &&str| e.histogram_with(&table::CLIENT_REQUEST_DURATION, &[op]);
        let metrics = Metrics {
            requests: requests
                .map(|labels| e.counter_with(&table::CLIENT_REQUESTS, &labels))
                .collect(),
            request_seconds: table::OPS.iter().map(seconds).collect(),
            exported: Mutex::default(),
            sync_seconds: e.histogram(&table::JOURNAL_SYNC_DURATION),
            recent_syncs: RecentLatency::default(),
            proposals_chosen: e.counter_with(&table::PROPOSALS, &["chosen"]),
            commit_seconds: e.histogram(&table::COMMIT_DURATION),
            phase2_seconds: e.histogram(&table::PHASE2_DURATION),
            apply_seconds: e.histogram(&table::APPLY_DURATION),
            batch_commands: e.histogram(&table::BATCH_SIZE),
            loop_seconds: e.histogram(&table::LOOP_DURATION),
            tick_delay_max: e.gauge(&table::TICK_DELAY_MAX),
            loop_cpu_time_max: e.gauge(&table::LOOP_CPU_TIME_MAX),
            loading_records: e.counter(&table::LOADING_RECORDS),
            loading_bytes: e.counter(&table::LOADING_BYTES),
            exposition,
        };
        metrics.create_command_series();
        metrics
    }

    /// Exports the names by which the dashboards find this node.
    pub fn set_names(&self, cluster: &str, node: &str) {
        self.exposition.gauge_with(&table::NODE_INFO, &[cluster, node]).set(1.0);
    }

    pub fn request_counts(&self) -> RequestCounts {
        RequestCounts {
            requests: self.requests.iter().map(IntCounter::local).collect(),
            seconds: self.request_seconds.iter().map(Histogram::local).collect(),
        }
    }

    /// Returns the reads and writes of the last minute. Call this every second or more often, with
    /// the same `window`.
    pub fn traffic(&self, window: &mut LastMinute) -> Traffic {
        // The number of all requests, that of the failed ones, and the cumulative buckets.
        let mut totals = vec![0; 2 + table::COMMIT_BUCKETS.len()];
        for op in [Op::Read as usize, Op::Write as usize] {
            let metric = self.request_seconds[op].metric();
            totals[0] += metric.get_histogram().get_sample_count();
            for code in [Code::ClusterDown, Code::TryAgain, Code::Oom, Code::Unknown] {
                totals[1] += self.requests[op * table::CODES.len() + code as usize].get();
            }
            for (total, bucket) in totals[2..].iter_mut().zip(metric.get_histogram().get_bucket()) {
                *total += bucket.cumulative_count();
            }
        }
        let counts = window.increase(Instant::now(), totals);
        let bucket = counts[2..].iter().position(|count| 100 * count >= 99 * counts[0]);
        let p99_us = bucket.map_or(u64::MAX, |it| (table::COMMIT_BUCKETS[it] * 1e6).round() as u64);
        Traffic { commands: counts[0], failed: counts[1], p99_us: p99_us.min(Traffic::P99_US_MAX) }
    }

    /// Records one of this node's batches, which the store executed `took_us` after it was sent.
    pub fn observe_batch(&self, took_us: u64, request_count: usize) {
        self.proposals_chosen.inc();
        self.commit_seconds.observe(seconds(took_us));
        self.batch_commands.observe(request_count as f64);
    }

    /// Returns the counter of requests rejected because of this limit.
    pub fn rejections(&self, limit: Limit) -> IntCounter {
        let label = match limit {
            Limit::Data => "data",
            Limit::Disk => "disk",
            Limit::Memory => "working_memory",
            Limit::Steps | Limit::Busy => "steps",
            Limit::Size | Limit::Script => "size",
            Limit::Reply => "reply",
        };
        self.exposition.counter_with(&table::LIMIT_REJECTIONS, &[label])
    }

    pub fn rejected_sessions(&self) -> IntCounter {
        self.exposition.counter_with(&table::LIMIT_REJECTIONS, &["sessions"])
    }

    pub fn observe_sync(&self, took: Duration) {
        self.sync_seconds.observe(took.as_secs_f64());
        self.recent_syncs.record(Instant::now(), took);
    }

    pub fn observe_snapshot(&self, kind: SnapshotKind, took: Duration, succeeded: bool) {
        let kind = table::SNAPSHOT_KINDS[kind as usize];
        let result = if succeeded { "ok" } else { "failed" };
        self.exposition.counter_with(&table::SNAPSHOTS, &[kind, result]).inc();
        let durations = self.exposition.histogram_with(&table::SNAPSHOT_DURATION, &[kind]);
        durations.observe(took.as_secs_f64());
    }

    pub fn observe_note(&self, note: &Note) {
        let e = &self.exposition;
        match note {
            Note::Elected { phase1_us, .. } => {
                e.counter_with(&table::ELECTIONS, &["won"]).inc();
                e.histogram(&table::PHASE1_DURATION).observe(seconds(*phase1_us));
            }
            Note::Deposed { led, reason, .. } => {
                let is_preempted = matches!(
                    reason,
                    Deposed::Nacked | Deposed::OwnPromise | Deposed::Superseded | Deposed::HigherId
                );
                e.counter(&table::PREEMPTIONS).inc_by(is_preempted.into());
                if !led {
                    let result = if is_preempted { "preempted" } else { "gave_up" };
                    e.counter_with(&table::ELECTIONS, &[result]).inc();
                }
            }
            Note::Tallied { phase2_us, .. } => self.phase2_seconds.observe(seconds(*phase2_us)),
            _ => {}
        }
    }

    /// Renders the body of `/metrics`. `status` is `None` until the node has published a status.
    pub fn page(&self, status: Option<&NodeStatus>) -> String {
        let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        self.exposition.gauge(&table::NODE_TIME).set(wall.as_secs_f64());
        self.exposition.gauge(&table::LOADING).set(status.is_none().into());
        if let Some(status) = status {
            gauges::set(&self.exposition, status);
        }
        self.exposition.text()
    }
}

/// Advances a counter to a total that is tracked elsewhere.
pub(crate) fn raise(counter: &IntCounter, total: u64) {
    counter.inc_by(total.saturating_sub(counter.get()));
}

pub(crate) fn seconds(us: u64) -> f64 {
    us as f64 / 1e6
}

#[cfg(test)]
mod tests {
    use api::status::{Peer, Role, StateHash};

    use super::*;

    /// Returns the value of one series in the `/metrics` output.
    fn value(page: &str, series: &str) -> f64 {
        monitoring::exposition::metric_value(page, series)
            .unwrap_or_else(|| panic!("no {series} in the output:\n{page}"))
    }

    /// PITFALLS 51: a series must exist before its first event. Per-peer series are added by the
    /// event loop.
    #[test]
    fn every_defined_metric_exists_from_startup() {
        let metrics = Metrics::new("1.2.3", "abc");
        metrics.set_names("demo", "n1");
        let page = metrics.page(None);
        for metric in table::TABLE
            .iter()
            .filter(|metric| !matches!(metric.labels, ["peer", ..] | [_, "queue"]))
        {
            let head = format!("# TYPE {} ", metric.name);
            assert!(page.contains(&head), "{} has no series", metric.name);
        }
        for series in [
            &format!(
                "paxos_build_info{{arch=\"{}\",build=\"abc\",version=\"1.2.3\"}}",
                std::env::consts::ARCH
            ),
            "paxos_client_requests_total{code=\"unknown\",op=\"write\"}",
            "paxos_snapshots_total{kind=\"install\",result=\"failed\"}",
            "paxos_chaos_active{kind=\"disk\"}",
        ] {
            value(&page, series);
        }
        assert!(value(&page, "process_start_time_seconds") > 0.0);
        assert!(value(&page, "paxos_node_time_seconds") > 1.7e9);
    }

    #[test]
    fn enum_variants_map_to_their_label_values() {
        let metrics = Metrics::new("v", "s");
        for (op, code) in
            [(Op::Read, Code::Moved), (Op::Invalid, Code::Unknown), (Op::Write, Code::WrongType)]
        {
            let counts = metrics.request_counts();
            counts.observe(op, code, 1);
            counts.flush();
        }
        metrics.observe_snapshot(SnapshotKind::Install, Duration::from_secs(1), false);
        metrics.observe_snapshot(SnapshotKind::Write, Duration::from_secs(1), true);
        let page = metrics.page(None);
        for (series, expect) in [
            ("paxos_client_requests_total{code=\"moved\",op=\"read\"}", 1.0),
            ("paxos_client_requests_total{code=\"unknown\",op=\"invalid\"}", 1.0),
            ("paxos_client_requests_total{code=\"wrongtype\",op=\"write\"}", 1.0),
            ("paxos_snapshots_total{kind=\"install\",result=\"failed\"}", 1.0),
            ("paxos_snapshots_total{kind=\"write\",result=\"ok\"}", 1.0),
            ("paxos_snapshot_duration_seconds_count{kind=\"install\"}", 1.0),
        ] {
            assert_eq!(value(&page, series), expect, "{series}");
        }
        assert_eq!(table::OPS[Op::Invalid as usize], "invalid");
        assert_eq!(table::CODES[Code::Unknown as usize], "unknown");
        assert_eq!(table::SNAPSHOT_KINDS[SnapshotKind::Install as usize], "install");
    }

    #[test]
    fn gauges_match_the_status() {
        let metrics = Metrics::new("v", "s");
        let status = NodeStatus {
            id: 1,
            role: Role::Leader,
            leader: Some(1),
            chosen_slot: 90,
            applied_slot: 70,
            state_hashes: vec![StateHash { slot: 64, hash: "0a".into() }],
            peers: vec![Peer {
                id: 2,
                name: "n2".into(),
                connected: true,
                lag_slots: 11,
                lag_ms: 1_500,
                ..Peer::default()
            }],
            chaos: vec!["clock".into()],
            ..NodeStatus::default()
        };
        let page = metrics.page(Some(&status));
        for (series, expect) in [
            ("paxos_is_leader", 1.0),
            ("paxos_chosen_slot", 90.0),
            ("paxos_apply_lag_slots", 20.0),
            ("paxos_replication_lag_slots{peer=\"n2\"}", 11.0),
            ("paxos_replication_lag_seconds{peer=\"n2\"}", 1.5),
            ("paxos_peer_connected{peer=\"n2\"}", 1.0),
            ("paxos_state_hash_low48", 10.0),
            ("paxos_chaos_active{kind=\"clock\"}", 1.0),
            ("paxos_chaos_active{kind=\"disk\"}", 0.0),
        ] {
            assert_eq!(value(&page, series), expect, "{series}");
        }
        let deposed = NodeStatus { role: Role::Follower, leader: None, ..NodeStatus::default() };
        assert_eq!(value(&metrics.page(Some(&deposed)), "paxos_is_leader"), 0.0);
    }

    #[test]
    fn removed_members_have_no_lag() {
        let metrics = Metrics::new("v", "s");
        let peer = |id, lag_slots| Peer { id, name: "n2".into(), lag_slots, ..Peer::default() };
        let lag = |peers| {
            let page = metrics.page(Some(&NodeStatus { peers, ..NodeStatus::default() }));
            monitoring::exposition::metric_value(&page, "paxos_replication_lag_slots{peer=\"n2\"}")
        };
        assert_eq!(lag(vec![peer(2, 5_000)]), Some(5_000.0));
        assert_eq!(lag(Vec::new()), None);
        assert_eq!(lag(vec![Peer { lag_is_unknown: true, ..peer(2, 5_000) }]), None);
        assert_eq!(lag(vec![peer(6, 7)]), Some(7.0), "a new member with the same name");
        assert_eq!(lag(vec![peer(2, 5_000), peer(6, 7)]), Some(7.0), "both are members");
    }

    #[test]
    fn elections_end_in_one_of_three_ways() {
        let metrics = Metrics::new("v", "s");
        let ballot = paxos::Ballot::ZERO;
        metrics.observe_note(&Note::Elected { ballot, adopted: 0, noops: 0, phase1_us: 500 });
        for (led, reason) in [
            (false, Deposed::Nacked),
            (false, Deposed::GaveUp),
            (true, Deposed::Superseded),
            (true, Deposed::LostQuorum),
        ] {
            metrics.observe_note(&Note::Deposed { ballot, led, reason });
        }
        let page = metrics.page(None);
        for result in table::ELECTION_RESULTS {
            let series = format!("paxos_elections_total{{result=\"{result}\"}}");
            assert_eq!(value(&page, &series), 1.0, "{result}");
        }
        assert_eq!(value(&page, "paxos_preemptions_total"), 2.0);
        assert_eq!(value(&page, "paxos_phase1_duration_seconds_count"), 1.0);
    }
}
