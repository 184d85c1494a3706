//! The table of all metrics. Tests check that the alerts, recording rules and dashboards use only
//! these metrics. [`crate::exposition`] holds the values.
//!
//! Metrics use base units (seconds, bytes) and low-cardinality labels. The label `peer` holds the
//! name of another member. The alert rules need the target labels `cluster` and `node`. The
//! dashboards take both names from [`NODE_INFO`].

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    /// Number of events.
    Counter,
    /// A counter with fractional values, such as a number of seconds.
    CounterF64,
    /// A value that can go up and down.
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

/// Buckets for an fsync or a round trip, from 50 µs to 1.6 s.
pub const SYNC_BUCKETS: &[f64] = &[
    0.000_05, 0.000_1, 0.000_2, 0.000_4, 0.000_8, 0.001_6, 0.003_2, 0.006_4, 0.012_8, 0.025_6,
    0.051_2, 0.102_4, 0.204_8, 0.409_6, 0.819_2, 1.638_4,
];

/// Buckets for a client command, an election, or a snapshot chunk, from 250 µs to 8 s.
pub const COMMIT_BUCKETS: &[f64] = &[
    0.000_25, 0.000_5, 0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024,
    2.048, 4.096, 8.192,
];

/// Buckets for an entire snapshot, from 10 ms to 328 s.
pub const SNAPSHOT_BUCKETS: &[f64] = &[
    0.01, 0.02, 0.04, 0.08, 0.16, 0.32, 0.64, 1.28, 2.56, 5.12, 10.24, 20.48, 40.96, 81.92, 163.84,
    327.68,
];

/// Buckets for the number of commands in one batch.
pub const BATCH_BUCKETS: &[f64] =
    &[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0, 2048.0, 4096.0];

/// Values for the `op` label: how the node serves a command. Labeling these histograms and error
/// codes by command name would create too many series.
pub const OPS: &[&str] = &["read", "write", "local", "invalid"];

/// Values for the `limit` label on `paxos_limit_refusals_total`.
pub const LIMITS: &[&str] =
    &["data", "disk", "working_memory", "steps", "size", "reply", "sessions"];

/// Values for the `reason` label on [`HELD_REQUESTS`]: why a request had to wait before it could
/// start.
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

/// Values for the `code` label on `paxos_client_requests_total`: a client command's result.
pub const CODES: &[&str] = &[
    "ok",
    "moved",
    "clusterdown",
    "tryagain",
    "oom",
    "noauth",
    "wrongtype",
    "error",
    // The outcome is unknown, because the node closed the connection without a reply.
    "unknown",
];

/// Values for the `result` label on `paxos_elections_total`.
pub const ELECTION_RESULTS: &[&str] = &["won", "preempted", "gave_up"];
/// Values for the `kind` label on the snapshot metrics.
pub const SNAPSHOT_KINDS: &[&str] = &["write", "send", "install"];
/// Values for the `result` label on `paxos_snapshots_total`.
pub const SNAPSHOT_RESULTS: &[&str] = &["ok", "failed"];
/// Values for the `kind` label on `paxos_chaos_active`.
pub const CHAOS_KINDS: &[&str] = &["partition", "packets", "process", "disk", "clock"];

macro_rules! table {
    ($($name:ident = $metric:expr;)*) => {
        $(pub const $name: Metric = $metric;)*
        /// All metrics in this table.
        pub const TABLE: &[Metric] = &[$($name),*];
    };
}

// Must come after the macro definition, because these modules use it.
pub mod gateway;
pub mod monitor;

table! {
    // Build, clock and configuration
    BUILD_INFO = gauge("paxos_build_info",
        "Always 1. The labels contain the node's version, build and architecture.")
        .by(&["version", "build", "arch"]);
    NODE_INFO = gauge("paxos_node_info",
        "Always 1. The labels contain the names of the cluster and the node.")
        .by(&["cluster_name", "node_name"]);
    NODE_TIME = gauge("paxos_node_time_seconds",
        "The node's wall clock at scrape time, in seconds since the Unix epoch.");
    RECENT_RESTARTS = gauge("paxos_recent_restarts",
        "Number of restarts after a crash in the last 5 minutes. A planned stop resets it.");
    CONFIGURATION_NUMBER = gauge("paxos_configuration_number",
        "Number of the latest configuration that the node knows to be chosen.");
    VOTERS = gauge("paxos_voters", "Number of voters in the latest configuration known to the node.");
    IS_VOTER = gauge("paxos_is_voter",
        "1 if the node is a voter in the latest configuration known to it.");

    // Leader and elections
    HAS_LEADER = gauge("paxos_has_leader",
        "1 if the node has recently heard from the leader.");
    IS_LEADER = gauge("paxos_is_leader",
        "1 if the node is the leader: it has completed phase 1 of its ballot, and has not been \
         deposed since.");
    LEADER_CHANGES = counter("paxos_leader_changes_total",
        "Number of leader changes in the cluster, planned or not. All nodes report the same \
         number, even after a restart.");
    FAILOVERS = counter("paxos_failovers_total",
        "Number of unplanned elections that this node has seen. Leadership transfers and \
         configuration changes do not count.");
    BALLOT_ROUND = gauge("paxos_ballot_round",
        "Round of the highest ballot that the node has promised.");
    ELECTIONS = counter("paxos_elections_total",
        "Elections in which the node was a candidate, by result.").by(&["result"]);
    ELECTION_DURATION = histogram("paxos_election_duration_seconds", COMMIT_BUCKETS,
        "Time from losing a leader until the next one is elected, as seen by this node.");
    PREEMPTIONS = counter("paxos_preemptions_total",
        "Number of times the node stopped being leader or candidate because of a higher ballot.");
    LEASE_REMAINING = gauge("paxos_lease_remaining_seconds",
        "Remaining time of the node's read lease; 0 if it has no lease.");
    LEADERLESS_SECONDS = metric("paxos_leaderless_seconds_total", Kind::CounterF64,
        "Total time the node has spent without a known leader.");

    // The replicated log
    SLOTS_CHOSEN = counter("paxos_slots_chosen_total",
        "Number of slots that the node has recorded as chosen since it started.");
    SLOTS_APPLIED = counter("paxos_slots_applied_total",
        "Number of slots that the node has applied to its store since it started.");
    CHOSEN_SLOT = gauge("paxos_chosen_slot",
        "Last chosen slot: the node knows that this slot and all earlier slots are chosen.");
    APPLIED_SLOT = gauge("paxos_applied_slot", "Highest slot applied to the store.");
    FIRST_SLOT = gauge("paxos_first_slot", "First slot that the node still retains in its log.");
    LOG_HOLES = gauge("paxos_log_holes",
        "Number of gaps in the log: slots that the node does not know to be chosen, although it \
         knows a later chosen slot.");
    APPLY_LAG_SLOTS = gauge("paxos_apply_lag_slots",
        "Slots that the node knows to be chosen but has not applied yet.");
    REPLICATION_LAG_SLOTS = gauge("paxos_replication_lag_slots",
        "On the leader: chosen slots that the peer has not acknowledged. Absent until the leader \
         has heard from the peer. 0 on other nodes.")
        .by(&["peer"]);
    REPLICATION_LAG_SECONDS = gauge("paxos_replication_lag_seconds",
        "On the leader: time since the first slot that the peer is missing was chosen. 0 on other \
         nodes.").by(&["peer"]);
    PEER_ACKED_SLOT = gauge("paxos_peer_acked_slot",
        "Last slot that the peer has acknowledged: it knows that this slot and all earlier slots \
         are chosen.").by(&["peer"]);

    // Batches that the node proposes
    PROPOSALS = counter("paxos_proposals_total",
        "Batches of commands from this node's clients, by outcome. `resent` counts batches that \
         the node resent, for example to a new leader.").by(&["result"]);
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
    TICK_DELAY_MAX = gauge("paxos_loop_latest_tick_seconds",
        "Longest timer delay on the consensus thread since the node started. This is an upper \
         bound on heartbeat delay.");
    LOOP_CPU_TIME_MAX = gauge("paxos_loop_most_processor_seconds",
        "Maximum CPU time of one iteration of the consensus thread since the node started. \
         Excludes time spent waiting for a CPU.");
    LOOP_WORKING = gauge("paxos_loop_working_ratio",
        "Fraction of the last 10 seconds in which the consensus thread was running on a CPU.");
    LOOP_WAITING = gauge("paxos_loop_waiting_ratio",
        "Fraction of the last 10 seconds in which the consensus thread had work but was not \
         running.");

    // Disk, journal and snapshots
    JOURNAL_SYNC_DURATION = histogram("paxos_journal_sync_duration_seconds", SYNC_BUCKETS,
        "Time to make one group of journal records durable.");
    JOURNAL_WRITTEN_BYTES = counter("paxos_journal_written_bytes_total",
        "Bytes appended to the journal.");
    JOURNAL_BYTES = gauge("paxos_journal_bytes", "Disk space used by the journal's segments, in bytes.");
    HISTORY_SECONDS = gauge("paxos_history_seconds",
        "How far back this node's history reaches without a gap.");
    HISTORY_BYTES = gauge("paxos_history_bytes",
        "Disk space used by the files that the node keeps only as history, in bytes. The node frees \
         it when the disk runs low.");
    DATA_DISK_FREE = gauge("paxos_data_disk_free_bytes",
        "Free space on the file system that holds the node's data.");
    DATA_DISK_SIZE = gauge("paxos_data_disk_size_bytes",
        "Size of the file system that holds the node's data.");
    DATA_DISK_FREE_INODES = gauge("paxos_data_disk_free_inodes",
        "Free inodes on the file system that holds the node's data.");
    DATA_DISK_INODES = gauge("paxos_data_disk_inodes",
        "Total inodes on the file system that holds the node's data; 0 if it allocates them on \
         demand.");
    DATA_LOST = gauge("paxos_data_folder_lost",
        "1 if the running node's identity file or journal is no longer in its data directory.");
    LAST_COPY_SAVED = gauge("paxos_last_copy_saved",
        "1 while the node keeps a copy of its previous state that may hold acknowledged writes \
         missing from the cluster.");
    SNAPSHOT_INSTALL_BLOCKED = gauge("paxos_snapshot_install_blocked",
        "1 while the node cannot install a snapshot, because it must first save a copy of its \
         current state and is unable to.");
    CORRUPT_FILES = gauge("paxos_damaged_files",
        "Number of corrupt files found by the last scrub. The node might fail to restart until \
         they are repaired.");
    REPAIRED_FILES = counter("paxos_repaired_files_total",
        "Number of corrupt files that this process has repaired from memory.");
    SCRUB_AGE = gauge("paxos_scrub_age_seconds",
        "Time since the last scrub finished reading all files, or since node startup if none has \
         finished.");
    READ_ONLY = gauge("paxos_read_only",
        "1 while the node is the leader and allows only reads and deletions, because disks are \
         full.");
    LOADING = gauge("paxos_loading",
        "1 while the node is replaying its journal at startup. It does not participate in the \
         cluster during this time.");
    LOADING_RECORDS = counter("paxos_loading_records_total",
        "Journal records that this process read at startup.");
    LOADING_BYTES = counter("paxos_loading_read_bytes_total",
        "Bytes of journal records that this process read at startup.");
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

    // Peer connections
    PEER_CONNECTED = gauge("paxos_peer_connected",
        "1 while the node is connected to the peer.").by(&["peer"]);
    PEER_REJECTED = gauge("paxos_peer_refused",
        "1 while the node and the peer reject each other's connections, because one of them is a \
         duplicate process or runs on a copied disk.").by(&["peer"]);
    PEER_STALE_DISK = gauge("paxos_peer_older_copy",
        "1 while the node rejects the peer because the peer's disk is stale and is missing votes. \
         It stays 1 after the peer has stopped.").by(&["peer"]);
    PEER_ROUND_TRIP = histogram("paxos_peer_round_trip_seconds", SYNC_BUCKETS,
        "Round-trip time to the peer, excluding the time that the peer waits before replying.")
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
        "Completed client commands, by kind of command (`op`) and by result (`code`).")
        .by(&["op", "code"]);
    LIMIT_REJECTIONS = counter("paxos_limit_refusals_total",
        "Requests from this node's clients that were rejected because of a limit. See the table of \
         limits in the manual.").by(&["limit"]);
    HELD_REQUESTS = counter("paxos_held_requests_total",
        "Requests that had to wait before the node could start them. A request is counted again if \
         its reason changes. See the table of reasons in the node's design documentation.").by(&["reason"]);
    CLIENT_REQUEST_DURATION = histogram("paxos_client_request_duration_seconds", COMMIT_BUCKETS,
        "Time from reading a command until its reply is passed to the socket.").by(&["op"]);
    CLIENT_CONNECTIONS = gauge("paxos_client_connections", "Open client connections.");
    CLIENT_PLAIN_CONNECTIONS = gauge("paxos_client_plain_connections",
        "Open client connections that do not use TLS.");
    CERTIFICATE_EXPIRY = gauge("paxos_certificate_expiry_time_seconds",
        "Expiry time of the client port's certificate, in seconds since the Unix epoch. 0 without \
         TLS.");
    CLIENT_INFLIGHT = gauge("paxos_client_inflight_requests",
        "Client commands that have been read and are awaiting a reply.");
    CLIENT_MEMORY = gauge("paxos_client_memory_bytes",
        "Total memory held by client connections: requests, replies and incomplete commands.");
    CLIENT_MEMORY_LIMIT = gauge("paxos_client_memory_limit_bytes",
        "Limit on the memory held by all client connections, above which the node stops reading \
         from them (`clients_bytes_max`); 0 for no limit.");
    CLIENT_EVICTIONS = counter("paxos_client_evictions_total",
        "Client connections that the node closed to free memory, because they held the most memory \
         or did not read their replies.");
    CLIENT_REJECTIONS = counter("paxos_client_rejections_total",
        "Client connections that the node rejected because it had too many.");
    AUTH_FAILURES = counter("paxos_failed_logins_total",
        "Authentication attempts with a wrong user name or password. The node's log file has the \
         client addresses.");
    BLOCKED_CLIENTS = gauge("paxos_blocked_clients",
        "Clients waiting for a key in a blocking command, such as BLPOP.");
    SUBSCRIBERS = gauge("paxos_subscribers", "Clients that have subscribed to a channel or a pattern.");
    MESSAGES_DELIVERED = counter("paxos_messages_delivered_total",
        "Pub/Sub messages that the node has delivered to its subscribers. A message is counted \
         once per subscriber.");
    SUBSCRIBERS_CLOSED = counter("paxos_subscribers_closed_total",
        "Subscriber connections that the node closed, either because they could have missed \
         messages (`gap`), or to free memory, usually because they were not reading (`memory`).").by(&["reason"]);
    STORE_BYTES = gauge("paxos_store_bytes",
        "Memory used by the data, accurate to within a few percent.");
    STORE_BYTES_LIMIT = gauge("paxos_store_limit_bytes",
        "Data size above which this node, as leader, rejects writes that need more memory \
         (`store_bytes_max`); 0 for no limit.");
    READS = counter("paxos_reads_total",
        "Reads served, by what ensured that they are up to date: the leader's `lease`, its `quorum` \
         round, its read index at a `follower`, or the quorum round of a `gateway`.")
        .by(&["path"]);

    // Commands and keys, named as in redis_exporter. The label `cmd` holds a name from the command
    // table, so clients cannot add series.
    COMMANDS = counter("paxos_commands_total",
        "Commands executed for this node's own clients, including those inside scripts. Can be \
         summed across nodes.").by(&["cmd"]);
    COMMANDS_DURATION = metric("paxos_commands_duration_seconds_total", Kind::CounterF64,
        "Execution time of these commands, without the wait for a quorum. Can be summed across nodes.").by(&["cmd"]);
    COMMANDS_FAILED = counter("paxos_commands_failed_calls_total",
        "Commands of this node's own clients that were executed and returned an error. Can be \
         summed across nodes.").by(&["cmd"]);
    COMMANDS_REJECTED = counter("paxos_commands_rejected_calls_total",
        "Commands of this node's own clients that were rejected before execution. Can be summed \
         across nodes.").by(&["cmd"]);
    KEYSPACE_HITS = counter("paxos_keyspace_hits_total",
        "Reads by this node's own clients that found their key. Can be summed across nodes.");
    KEYSPACE_MISSES = counter("paxos_keyspace_misses_total",
        "Reads by this node's own clients that did not find their key. Can be summed across nodes.");
    DB_KEYS = gauge("paxos_db_keys", "Keys in a database. Every node has all keys, so do not sum across nodes.").by(&["db"]);
    DB_KEYS_EXPIRING = gauge("paxos_db_keys_expiring",
        "Keys with a TTL in a database. Every node has all keys, so do not sum across nodes.").by(&["db"]);
    EXPIRED_KEYS = counter("paxos_expired_keys_total",
        "Keys that have expired. Every node expires all keys, so do not sum across nodes.");

    // Users and queues. A debug bundle leaves out the series with these labels.
    USER_COMMANDS = counter("paxos_user_commands_total",
        "Replies to this node's own clients, by user. A script counts as one command. Can be \
         summed across nodes.").by(&["user"]);
    USER_ERRORS = counter("paxos_user_errors_total",
        "Those of the replies that were errors. Can be summed across nodes.").by(&["user"]);
    USER_DURATION = metric("paxos_user_duration_seconds_total", Kind::CounterF64,
        "Execution time of the user's commands, without the wait for a quorum. Can be summed \
         across nodes.").by(&["user"]);
    QUEUE_LENGTH = gauge("paxos_queue_length",
        "Elements in a list, sorted set or stream that matches `queues`. Every node has all keys, \
         so do not sum across nodes.").by(&["db", "queue"]);
    QUEUE_BLOCKED = gauge("paxos_queue_blocked_consumers",
        "This node's clients that are blocked on the queue. Can be summed across nodes.")
        .by(&["db", "queue"]);
    QUEUE_UNCONSUMED = gauge("paxos_queue_unconsumed_seconds",
        "For how long the node has seen a backlog of which nothing was taken. A stream's backlog is \
         what its slowest consumer group has not read.").by(&["db", "queue"]);

    // Scheduled backups
    BACKUP_INTERVAL = gauge("paxos_backup_interval_seconds",
        "Scheduled interval between backups. 0 if this host has no scheduled backups.");
    BACKUP_TIME = gauge("paxos_backup_time_seconds",
        "Start time of the newest successful backup by any member, in seconds since the Unix \
         epoch. 0 if there is none.");
    BACKUP_FAILED = gauge("paxos_backup_failed",
        "1 if this host's last backup failed with this kind of error.").by(&["kind"]);

    // Divergence detection and fault injection
    STATE_HASH_SLOT = gauge("paxos_state_hash_slot",
        "Slot of the newest state hash that the node published.");
    STATE_HASH_LOW48 = gauge("paxos_state_hash_low48",
        "Low 48 bits of the state hash at paxos_state_hash_slot. Nodes must agree \
         at the same slot.");
    STATE_HASH_MISMATCHES = counter("paxos_state_hash_mismatches_total",
        "Number of times a peer's state hash differed from this node's at the same slot.");
    CHAOS_ACTIVE = gauge("paxos_chaos_active",
        "1 while a fault of this kind is being injected into the node.").by(&["kind"]);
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
    fn names_are_unique_and_match_their_kind() {
        let mut names = BTreeSet::new();
        for metric in TABLE.iter().chain(gateway::TABLE).chain(monitor::TABLE) {
            assert!(names.insert(metric.name), "{} appears twice in the table", metric.name);
            assert!(
                metric.name.starts_with("paxos_"),
                "{} does not have the paxos_ prefix",
                metric.name
            );
            assert!(metric.help.ends_with('.'), "the help of {} is not a sentence", metric.name);
            let counts = matches!(metric.kind, Kind::Counter | Kind::CounterF64);
            assert_eq!(counts, metric.name.ends_with("_total"), "{}: _total", metric.name);
        }
    }

    #[test]
    fn buckets_increase_and_cover_the_expected_range() {
        for metric in TABLE {
            if let Kind::Histogram(buckets) = metric.kind {
                assert!(
                    buckets.is_sorted_by(|a, b| a < b),
                    "{}: buckets are not increasing",
                    metric.name
                );
            }
        }
        assert_eq!((SYNC_BUCKETS[0], SYNC_BUCKETS[15]), (0.000_05, 1.638_4));
        assert_eq!((COMMIT_BUCKETS[0], COMMIT_BUCKETS[15]), (0.000_25, 8.192));
    }
}
