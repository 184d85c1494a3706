//! The table of all metrics. Tests check that the alerts, recording rules and dashboards use only
//! these metrics. [`crate::exposition`] holds the values.
//!
//! Metrics use base units (seconds, bytes) and labels with few values. The label `peer` holds the
//! name of another member. Prometheus adds the labels `cluster`, `node`, `host` and `zone`.

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    /// Number of events.
    Counter,
    /// A sum that can have fractions, such as a number of seconds.
    CounterF64,
    /// A current value.
    Gauge,
    /// Durations or sizes, counted in buckets with these upper bounds.
    Histogram(&'static [f64]),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Metric {
    pub name: &'static str,
    pub kind: Kind,
    pub labels: &'static [&'static str],
    pub help: &'static str,
}

/// Buckets for one disk sync or one round trip, from 50 µs to 1.6 s.
pub const SYNC_BUCKETS: &[f64] = &[
    0.000_05, 0.000_1, 0.000_2, 0.000_4, 0.000_8, 0.001_6, 0.003_2, 0.006_4, 0.012_8, 0.025_6,
    0.051_2, 0.102_4, 0.204_8, 0.409_6, 0.819_2, 1.638_4,
];

/// Buckets for a client command, an election, or a chunk of a snapshot, from 250 µs to 8 s.
pub const COMMIT_BUCKETS: &[f64] = &[
    0.000_25, 0.000_5, 0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024,
    2.048, 4.096, 8.192,
];

/// Buckets for a whole snapshot, from 10 ms to 328 s.
pub const SNAPSHOT_BUCKETS: &[f64] = &[
    0.01, 0.02, 0.04, 0.08, 0.16, 0.32, 0.64, 1.28, 2.56, 5.12, 10.24, 20.48, 40.96, 81.92, 163.84,
    327.68,
];

/// Buckets for the number of commands in one batch.
pub const BATCH_BUCKETS: &[f64] =
    &[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0, 2048.0, 4096.0];

/// How the node serves a command (label `op`). A label for the command's name would make too many
/// series.
pub const OPS: &[&str] = &["read", "write", "local", "invalid"];

/// The label `limit` of `paxos_limit_refusals_total`.
pub const LIMITS: &[&str] =
    &["data", "disk", "working_memory", "steps", "size", "reply", "sessions"];

/// The values of the label `reason` of [`HELD_REQUESTS`].
pub const HOLD_REASONS: &[&str] = &[
    "no_leader",
    "earlier_request",
    "earlier_read",
    "earlier_write",
    "full_batch",
    "large_writes",
    "long_write",
    "unread_replies",
    "client_memory",
    "older_pops",
    "trial",
];

/// The result of a command (label `code` of `paxos_client_requests_total`).
pub const CODES: &[&str] = &[
    "ok",
    "moved",
    "clusterdown",
    "tryagain",
    "oom",
    "noauth",
    "wrongtype",
    "error",
    // The outcome is unknown, because the node has closed the connection without a reply.
    "unknown",
];

/// Values of the label `result` of `paxos_elections_total`.
pub const ELECTION_RESULTS: &[&str] = &["won", "preempted", "gave_up"];
/// Values of the label `kind` of the snapshot metrics.
pub const SNAPSHOT_KINDS: &[&str] = &["write", "send", "install"];
/// Values of the label `result` of `paxos_snapshots_total`.
pub const SNAPSHOT_RESULTS: &[&str] = &["ok", "failed"];
/// Values of the label `kind` of `paxos_chaos_active`.
pub const CHAOS_KINDS: &[&str] = &["partition", "packets", "process", "disk", "clock"];

macro_rules! table {
    ($($name:ident = $metric:expr;)*) => {
        $(pub const $name: Metric = $metric;)*
        /// All metrics of the table, in the order of the metrics page.
        pub const TABLE: &[Metric] = &[$($name),*];
    };
}

// This line must follow the macro, which the module uses.
pub mod gateway;
pub mod monitor;

table! {
    // Build, time and settings of the node
    BUILD_INFO = gauge("paxos_build_info",
        "Always 1. The labels contain the version, build and architecture of the node.")
        .by(&["version", "build", "arch"]);
    NODE_TIME = gauge("paxos_node_time_seconds",
        "Wall clock of the node at the time of the scrape, seconds since 1970.");
    RECENT_RESTARTS = gauge("paxos_recent_restarts",
        "Starts of the node in the last 5 minutes that followed a crash. A planned stop resets it.");
    CONFIGURATION_NUMBER = gauge("paxos_configuration_number",
        "Number of the newest configuration that the node knows to be chosen.");
    VOTERS = gauge("paxos_voters", "Voters in the newest configuration that the node knows.");
    IS_VOTER = gauge("paxos_is_voter",
        "1 if the node votes in the newest configuration that it knows.");

    // Leader and elections
    HAS_LEADER = gauge("paxos_has_leader",
        "1 if the node knows a leader and has recently received a message from it.");
    IS_LEADER = gauge("paxos_is_leader",
        "1 if the node is the leader: it has completed phase 1 of its ballot, and was not deposed \
         since.");
    LEADER_CHANGES = counter("paxos_leader_changes_total",
        "How often another node has become the leader of the cluster, planned or not. All nodes \
         report the same number, also after a restart.");
    FAILOVERS = counter("paxos_failovers_total",
        "Number of unplanned elections that this node has seen. Leadership transfers and \
         configuration changes do not count.");
    BALLOT_ROUND = gauge("paxos_ballot_round",
        "Round of the highest ballot that the node has promised.");
    ELECTIONS = counter("paxos_elections_total",
        "Elections in which the node was a candidate, by their result.").by(&["result"]);
    ELECTION_DURATION = histogram("paxos_election_duration_seconds", COMMIT_BUCKETS,
        "Time from the loss of a leader to the next leader, as this node saw it.");
    PREEMPTIONS = counter("paxos_preemptions_total",
        "Number of times the node stopped being leader or candidate because of a higher ballot.");
    LEASE_REMAINING = gauge("paxos_lease_remaining_seconds",
        "Remaining time of the node's read lease; 0 if it has no lease.");
    LEADERLESS_SECONDS = metric("paxos_leaderless_seconds_total", Kind::CounterF64,
        "Time during which the node knew no leader.");

    // The replicated log
    SLOTS_CHOSEN = counter("paxos_slots_chosen_total",
        "Number of slots that the node has recorded as chosen since it started.");
    SLOTS_APPLIED = counter("paxos_slots_applied_total",
        "Number of slots that the node has applied to its store since it started.");
    CHOSEN_SLOT = gauge("paxos_chosen_slot",
        "Last chosen slot: the node knows that this slot and all earlier slots are chosen.");
    APPLIED_SLOT = gauge("paxos_applied_slot", "Highest slot applied to the store.");
    FIRST_SLOT = gauge("paxos_first_slot", "First slot that the node still keeps in its log.");
    LOG_HOLES = gauge("paxos_log_holes",
        "Number of gaps in the log: slots that the node does not know to be chosen, although it \
         knows a later chosen slot.");
    APPLY_LAG_SLOTS = gauge("paxos_apply_lag_slots",
        "Slots that the node knows to be chosen but has not applied yet.");
    REPLICATION_LAG_SLOTS = gauge("paxos_replication_lag_slots",
        "On the leader: chosen slots that the peer has not acknowledged. Missing until the leader \
         has heard from the peer. 0 on other nodes.")
        .by(&["peer"]);
    REPLICATION_LAG_SECONDS = gauge("paxos_replication_lag_seconds",
        "On the leader: time since the first slot that the peer lacks was chosen. 0 on other \
         nodes.").by(&["peer"]);
    PEER_ACKED_SLOT = gauge("paxos_peer_acked_slot",
        "Last slot that the peer has acknowledged: it knows that this slot and all earlier slots \
         are chosen.").by(&["peer"]);

    // Batches that the node proposes
    PROPOSALS = counter("paxos_proposals_total",
        "Batches of the node's own clients, by their outcome. `resent` counts batches that the node \
         sent again, for example to a new leader.").by(&["result"]);
    PROPOSALS_PENDING = gauge("paxos_proposals_pending",
        "Batches proposed by the node whose slot is not chosen yet.");
    COMMIT_DURATION = histogram("paxos_commit_duration_seconds", COMMIT_BUCKETS,
        "Time from proposing a batch until its slot is chosen.");
    PHASE1_DURATION = histogram("paxos_phase1_duration_seconds", COMMIT_BUCKETS,
        "Duration of phase 1, for the ballots that the node won.");
    PHASE2_DURATION = histogram("paxos_phase2_duration_seconds", COMMIT_BUCKETS,
        "Time from the first Accept of a slot until a quorum has accepted.");
    APPLY_DURATION = histogram("paxos_apply_duration_seconds", SYNC_BUCKETS,
        "Time to apply one slot to the store.");
    BATCH_SIZE = histogram("paxos_batch_size_commands", BATCH_BUCKETS,
        "Client commands in one proposed batch.");

    // Event loop of the consensus thread
    LOOP_DURATION = histogram("paxos_loop_iteration_duration_seconds", SYNC_BUCKETS,
        "Duration of one iteration of the consensus thread. Messages from peers wait during this time.");
    TICK_LATEST = gauge("paxos_loop_latest_tick_seconds",
        "Longest delay of a timer of the consensus thread since the node started. A heartbeat was \
         late by at most this time.");
    LOOP_MOST_WORK = gauge("paxos_loop_most_processor_seconds",
        "Longest processor time of one iteration of the consensus thread since the node started. It does \
         not include the time in which the thread waited for a free processor.");
    LOOP_WORKING = gauge("paxos_loop_working_ratio",
        "Share of the last 10 seconds in which the consensus thread used a processor.");
    LOOP_WAITING = gauge("paxos_loop_waiting_ratio",
        "Share of the last 10 seconds in which the consensus thread had work, but did not run.");

    // Disk, journal and snapshots
    JOURNAL_SYNC_DURATION = histogram("paxos_journal_sync_duration_seconds", SYNC_BUCKETS,
        "Time to make one group of journal records durable.");
    JOURNAL_WRITTEN_BYTES = counter("paxos_journal_written_bytes_total",
        "Bytes appended to the journal.");
    JOURNAL_BYTES = gauge("paxos_journal_bytes", "Bytes that the journal's segments take on disk.");
    DATA_DISK_FREE = gauge("paxos_data_disk_free_bytes",
        "Free space of the file system that holds the node's data.");
    DATA_DISK_SIZE = gauge("paxos_data_disk_size_bytes",
        "Size of the file system that holds the node's data.");
    DATA_DISK_FREE_INODES = gauge("paxos_data_disk_free_inodes",
        "Free inodes of the file system that holds the node's data.");
    DATA_DISK_INODES = gauge("paxos_data_disk_inodes",
        "All inodes of the file system that holds the node's data; 0 if it creates them on demand.");
    DATA_LOST = gauge("paxos_data_folder_lost",
        "1 if the identity or the journal of the running node is no longer in its data folder.");
    LAST_COPY_SAVED = gauge("paxos_last_copy_saved",
        "1 while the node has a saved state that may hold acknowledged writes which the cluster does not have.");
    SNAPSHOT_INSTALL_BLOCKED = gauge("paxos_snapshot_install_blocked",
        "1 while the node does not install a snapshot, because it cannot save its own state first.");
    DAMAGED_FILES = gauge("paxos_damaged_files",
        "Files in which the last scrub has found damage. The node may not start again before their repair.");
    REPAIRED_FILES = counter("paxos_repaired_files_total",
        "Damaged files that this process has repaired from its memory.");
    SCRUB_AGE = gauge("paxos_scrub_age_seconds",
        "Time since the last scrub has read all files, or else since the start of the node.");
    READ_ONLY = gauge("paxos_read_only",
        "1 while the node leads and refuses writes that add data, because disks are full.");
    LOADING = gauge("paxos_loading",
        "1 while the node reads its journal after a start. It does not take part in the cluster \
         during this time.");
    LOADING_RECORDS = counter("paxos_loading_records_total",
        "Records of the journal that this process has read at its start.");
    LOADING_BYTES = counter("paxos_loading_read_bytes_total",
        "Bytes of the journal's records that this process has read at its start.");
    SNAPSHOTS = counter("paxos_snapshots_total",
        "Snapshots that were written to disk, sent to a peer, or received and installed.")
        .by(&["kind", "result"]);
    SNAPSHOT_DURATION = histogram("paxos_snapshot_duration_seconds", SNAPSHOT_BUCKETS,
        "Time to write, send or install one snapshot.").by(&["kind"]);
    SNAPSHOT_SLOT = gauge("paxos_snapshot_slot",
        "Highest slot that the newest snapshot on disk covers.");

    WRITERS_SLOWED = gauge("paxos_writers_slowed",
        "1 while this leader throttles writers, so that the peer can catch up after a snapshot.")
        .by(&["peer"]);

    // Connections between the nodes
    PEER_CONNECTED = gauge("paxos_peer_connected",
        "1 while the node is connected to the peer.").by(&["peer"]);
    PEER_REFUSED = gauge("paxos_peer_refused",
        "1 while the node and the peer refuse each other's connections because the disk or the \
         process of one of them is a copy.").by(&["peer"]);
    PEER_OLDER_COPY = gauge("paxos_peer_older_copy",
        "1 while the node refuses the peer because the peer has forgotten votes. It stays 1 after \
         the peer has stopped.").by(&["peer"]);
    PEER_ROUND_TRIP = histogram("paxos_peer_round_trip_seconds", SYNC_BUCKETS,
        "Round-trip time to the peer, without the time that the peer waits before it answers.")
        .by(&["peer"]);
    PEER_MESSAGES = counter("paxos_peer_messages_total",
        "Protocol messages exchanged with the peer.").by(&["peer", "direction", "type"]);
    PEER_BYTES = counter("paxos_peer_bytes_total",
        "Bytes exchanged with the peer, before encryption.").by(&["peer", "direction"]);
    PEER_SEND_FAILURES = counter("paxos_peer_send_failures_total",
        "Messages to the peer that were dropped: no connection, a full queue, or a failed write.")
        .by(&["peer"]);

    // Clients, and the data in the store
    CLIENT_REQUESTS = counter("paxos_client_requests_total",
        "Answered client commands, by kind of command (`op`) and by result (`code`).")
        .by(&["op", "code"]);
    LIMIT_REFUSALS = counter("paxos_limit_refusals_total",
        "Requests of this node's clients that a limit has refused. The client guide has a table of \
         the limits.").by(&["limit"]);
    HELD_REQUESTS = counter("paxos_held_requests_total",
        "Requests that had to wait before the node could begin them. A request counts again if its \
         reason changes. The design of the node has a table of the reasons.").by(&["reason"]);
    CLIENT_REQUEST_DURATION = histogram("paxos_client_request_duration_seconds", COMMIT_BUCKETS,
        "Time from reading a command until its reply is passed to the socket.").by(&["op"]);
    CLIENT_CONNECTIONS = gauge("paxos_client_connections", "Client connections that are open.");
    CLIENT_PLAIN_CONNECTIONS = gauge("paxos_client_plain_connections",
        "Client connections that are open and do not use TLS.");
    CERTIFICATE_EXPIRY = gauge("paxos_certificate_expiry_time_seconds",
        "When the certificate of the client port expires, seconds since 1970. 0 without TLS.");
    CLIENT_INFLIGHT = gauge("paxos_client_inflight_requests",
        "Client commands that were read and not answered yet.");
    CLIENT_MEMORY = gauge("paxos_client_memory_bytes",
        "Memory held by all client connections together: requests, replies, incomplete commands.");
    CLIENT_MEMORY_LIMIT = gauge("paxos_client_memory_limit_bytes",
        "Limit of the memory held by all client connections, above which the node stops reading \
         from them (`clients_bytes_max`); 0 for no limit.");
    CLIENT_EVICTIONS = counter("paxos_client_evictions_total",
        "Client connections that the node closed to free memory, because they held the most memory \
         or did not read their replies.");
    CLIENT_REJECTIONS = counter("paxos_client_rejections_total",
        "Client connections that the node refused, because it had too many.");
    FAILED_LOGINS = counter("paxos_failed_logins_total",
        "Logins with a wrong name or password. The log file of the node has their addresses.");
    BLOCKED_CLIENTS = gauge("paxos_blocked_clients",
        "Clients that wait for a key in a blocking command, such as BLPOP.");
    SUBSCRIBERS = gauge("paxos_subscribers", "Clients that have subscribed to a channel or a pattern.");
    MESSAGES_DELIVERED = counter("paxos_messages_delivered_total",
        "Messages that the node has passed to its subscribers. A message counts once for each of them.");
    SUBSCRIBERS_CLOSED = counter("paxos_subscribers_closed_total",
        "Subscribers that the node closed: because they could miss messages (`gap`), or to free \
         memory, usually because they did not read (`memory`).").by(&["reason"]);
    STORE_BYTES = gauge("paxos_store_bytes",
        "Memory that the data uses. The error is at most a few per cent.");
    STORE_BYTES_LIMIT = gauge("paxos_store_limit_bytes",
        "Size of the data above which this node, as leader, refuses writes that add data \
         (`store_bytes_max`); 0 for no limit.");
    READS = counter("paxos_reads_total",
        "Reads served, by how the node made sure that they are current: the leader's lease, a \
         quorum round, or the leader's read index at a follower.")
        .by(&["path"]);

    // Backups that the hosts send
    BACKUP_INTERVAL = gauge("paxos_backup_interval_seconds",
        "Planned time between two backups. 0 if this host sends none.");
    BACKUP_TIME = gauge("paxos_backup_time_seconds",
        "When the newest successful backup of any member began, seconds since 1970. 0 without one.");
    BACKUP_FAILED = gauge("paxos_backup_failed",
        "1 if the last backup of this host has failed in this way.").by(&["kind"]);

    // Comparison of the nodes' data, and injected faults
    STATE_HASH_SLOT = gauge("paxos_state_hash_slot",
        "Slot of the newest state hash that the node published.");
    STATE_HASH_LOW48 = gauge("paxos_state_hash_low48",
        "Low 48 bits of the state hash at paxos_state_hash_slot. Nodes must agree \
         at the same slot.");
    STATE_HASH_MISMATCHES = counter("paxos_state_hash_mismatches_total",
        "How often a peer's state hash differed from the node's own at the same slot.");
    CHAOS_ACTIVE = gauge("paxos_chaos_active",
        "1 while a fault of this kind is injected into the node on purpose.").by(&["kind"]);
}

impl Metric {
    const fn by(self, labels: &'static [&'static str]) -> Metric {
        Metric { labels, ..self }
    }
}

const fn metric(name: &'static str, kind: Kind, help: &'static str) -> Metric {
    Metric { name, kind, labels: &[], help }
}

const fn counter(name: &'static str, help: &'static str) -> Metric {
    metric(name, Kind::Counter, help)
}

const fn gauge(name: &'static str, help: &'static str) -> Metric {
    metric(name, Kind::Gauge, help)
}

const fn histogram(name: &'static str, buckets: &'static [f64], help: &'static str) -> Metric {
    metric(name, Kind::Histogram(buckets), help)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_unique_and_say_their_kind() {
        let mut names = BTreeSet::new();
        for metric in TABLE.iter().chain(gateway::TABLE).chain(monitor::TABLE) {
            assert!(names.insert(metric.name), "{} stands twice in the table", metric.name);
            assert!(metric.name.starts_with("paxos_"), "{} is not ours", metric.name);
            assert!(metric.help.ends_with('.'), "help of {} is no sentence", metric.name);
            let counts = matches!(metric.kind, Kind::Counter | Kind::CounterF64);
            assert_eq!(counts, metric.name.ends_with("_total"), "{}: _total", metric.name);
        }
    }

    #[test]
    fn buckets_rise_and_cover_the_expected_times() {
        for metric in TABLE {
            if let Kind::Histogram(buckets) = metric.kind {
                assert!(buckets.is_sorted_by(|a, b| a < b), "{}: buckets do not rise", metric.name);
            }
        }
        assert_eq!((SYNC_BUCKETS[0], SYNC_BUCKETS[15]), (0.000_05, 1.638_4));
        assert_eq!((COMMIT_BUCKETS[0], COMMIT_BUCKETS[15]), (0.000_25, 8.192));
    }
}
