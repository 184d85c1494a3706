//! `INFO`: this node's state and statistics, under the field names that Redis uses.
//!
//! Every node describes itself as a standalone master without replicas, because it serves both
//! reads and writes.

use std::fmt::Display;

use super::cluster::node_name;
use super::connection::REDIS_VERSION;
use crate::activity::{Activity, CommandTotals, Totals};
use crate::resp::Reply;
use crate::resp::gateway::MISSING_FIELD;
use crate::spec::{ClusterView, CommandContext, ServerStats, Spec, has_option, local};
use crate::state::{DatabaseStats, Store};

pub(super) const COMMANDS: &[Spec] = &[local("info", -1, "loading stale @dangerous", info)
    .tips("nondeterministic_output request_policy:all_shards response_policy:special")];

/// The data from which the `INFO` sections are rendered.
struct InfoData<'a> {
    stats: ServerStats,
    cluster: ClusterView,
    activity: &'a Activity,
    unix_us: u128,
}

type Section = fn(&InfoData<'_>) -> String;
type ScriptSection = fn(&Store) -> String;

const SECTIONS: [(&str, Section); 11] = [
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", |_| persistence()),
    ("Stats", stats),
    ("Replication", replication),
    ("CPU", cpu),
    ("Commandstats", command_stats),
    ("Errorstats", error_stats),
    ("Cluster", cluster),
    ("Keyspace", |data| keyspace(&data.stats.databases)),
];

/// The `INFO` fields available to scripts, which are identical on all nodes. A script can write
/// their values to the store, so changing these fields requires a new store version.
const SCRIPT_SECTIONS: [(&str, ScriptSection); 6] = [
    ("Server", |_| lines(&[("redis_version", &REDIS_VERSION), ("redis_mode", &"standalone")])),
    ("Memory", |store| {
        lines(&[
            ("used_memory", &store.memory_bytes()),
            ("maxmemory", &store.data_bytes_max()),
            ("maxmemory_policy", &"noeviction"),
        ])
    }),
    ("Persistence", |_| persistence()),
    ("Replication", |_| lines(&[("role", &"master"), ("connected_slaves", &0)])),
    ("Cluster", |_| lines(&[("cluster_enabled", &0)])),
    ("Keyspace", |store| keyspace(&store.database_stats())),
];

/// `INFO [section …]`
fn info(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    let data = InfoData {
        stats: context.server.stats(),
        cluster: context.server.cluster(),
        activity: context.activity,
        unix_us: context.server.wall_clock().as_micros(),
    };
    Ok(render(&SECTIONS, &data, &argv[1..]))
}

/// `redis.call('INFO', …)`
pub(super) fn info_for_script(store: &Store, requested: &[&[u8]]) -> Reply {
    render(&SCRIPT_SECTIONS, store, requested)
}

fn render<T>(sections: &[(&str, impl Fn(&T) -> String)], data: &T, requested: &[&[u8]]) -> Reply {
    let is_requested = |name| has_option(requested, name);
    let wants_all = is_requested("all") || is_requested("everything");
    let wants_default = requested.is_empty() || is_requested("default");
    let mut texts = Vec::new();
    for (title, section) in sections {
        if wants_all || is_requested(title) || (wants_default && *title != "Commandstats") {
            texts.push(format!("# {title}\r\n{}", section(data)));
        }
    }
    Reply::Verbatim(texts.join("\r\n"))
}

fn lines(fields: &[(&str, &dyn Display)]) -> String {
    fields.iter().map(|(name, value)| format!("{name}:{value}\r\n")).collect()
}

/// Formats a size in human-readable form, such as `1.50M`.
fn human_size(bytes: u64) -> String {
    let units = [(40, 'T'), (30, 'G'), (20, 'M'), (10, 'K')];
    match units.into_iter().find(|(bits, _)| bytes >> bits > 0) {
        Some((bits, unit)) => format!("{:.2}{unit}", bytes as f64 / (1_u64 << bits) as f64),
        None => format!("{bytes}B"),
    }
}

fn server(InfoData { stats, cluster, unix_us, .. }: &InfoData<'_>) -> String {
    lines(&[
        ("redis_version", &REDIS_VERSION),
        ("redis_mode", &"standalone"),
        ("paxos_node_version", &env!("CARGO_PKG_VERSION")),
        ("os", &stats.system),
        ("arch_bits", &usize::BITS),
        ("process_id", &stats.process_id),
        ("run_id", &node_name(cluster, cluster.own_id)),
        ("tcp_port", &cluster.own_port()),
        ("server_time_usec", unix_us),
        ("uptime_in_seconds", &stats.uptime.as_secs()),
        ("uptime_in_days", &(stats.uptime.as_secs() / 86_400)),
    ])
}

fn clients(InfoData { stats, cluster, .. }: &InfoData<'_>) -> String {
    let mut text = lines(&[
        ("connected_clients", &stats.connection_count),
        ("maxclients", &stats.settings.connections_max),
        ("blocked_clients", &stats.blocked_count),
        ("tracking_clients", &stats.tracking.clients),
        ("pubsub_clients", &stats.subscriber_count),
        ("watching_clients", &stats.watching_count),
    ]);
    // A gateway removes this field when it adds the counts of the other nodes.
    if cluster.members.len() > 1 {
        text += &lines(&[(MISSING_FIELD, &"other_nodes")]);
    }
    text
}

fn memory(InfoData { stats, .. }: &InfoData<'_>) -> String {
    let (used_bytes, bytes_max) = (stats.store.memory_bytes as u64, stats.settings.store_bytes_max);
    let peak_percent = 100.0 * used_bytes as f64 / stats.resident_peak_bytes.max(1) as f64;
    lines(&[
        ("used_memory", &used_bytes),
        ("used_memory_human", &human_size(used_bytes)),
        ("used_memory_rss", &stats.resident_bytes),
        ("used_memory_rss_human", &human_size(stats.resident_bytes)),
        ("used_memory_peak", &stats.resident_peak_bytes),
        ("used_memory_peak_human", &human_size(stats.resident_peak_bytes)),
        ("used_memory_peak_perc", &format!("{peak_percent:.2}%")),
        ("used_memory_dataset", &used_bytes),
        ("used_memory_scripts", &stats.scripts.memory_bytes),
        ("number_of_cached_scripts", &stats.scripts.scripts),
        ("number_of_functions", &stats.scripts.functions),
        ("number_of_libraries", &stats.scripts.libraries),
        ("mem_clients_normal", &stats.clients_bytes),
        ("maxmemory", &bytes_max),
        ("maxmemory_human", &human_size(bytes_max)),
        ("maxmemory_policy", &"noeviction"),
    ])
}

fn persistence() -> String {
    lines(&[
        // Always report `loading:0`, because ioredis sends no commands while it sees `loading:1`. A
        // node accepts clients only after it has loaded its data from disk, and requests simply
        // wait while it receives a snapshot.
        ("loading", &0),
        ("async_loading", &0),
        ("rdb_bgsave_in_progress", &0),
        ("aof_enabled", &1),
        ("aof_last_write_status", &"ok"),
    ])
}

fn stats(InfoData { stats, activity, .. }: &InfoData<'_>) -> String {
    let totals = &activity.totals;
    let [channels, patterns, shard_channels] = stats.subscribed_names;
    lines(&[
        ("total_connections_received", &totals.connections_received),
        ("total_commands_processed", &totals.calls),
        ("instantaneous_ops_per_sec", &activity.calls_per_second),
        ("total_net_input_bytes", &totals.received_bytes),
        ("total_net_output_bytes", &totals.sent_bytes),
        ("rejected_connections", &totals.connections_rejected),
        ("expired_subkeys", &totals.expired_fields),
        ("expired_keys", &totals.expired_keys),
        ("evicted_keys", &0),
        ("evicted_clients", &stats.clients_evicted),
        ("keyspace_hits", &totals.hits),
        ("keyspace_misses", &totals.misses),
        ("pubsub_channels", &channels),
        ("pubsub_patterns", &patterns),
        ("pubsubshard_channels", &shard_channels),
        ("tracking_total_keys", &stats.tracking.keys),
        ("tracking_total_items", &stats.tracking.items),
        ("tracking_total_prefixes", &stats.tracking.prefixes),
        ("total_error_replies", &totals.error_replies),
    ])
}

fn replication(InfoData { cluster, .. }: &InfoData<'_>) -> String {
    lines(&[
        ("role", &"master"),
        ("connected_slaves", &0),
        ("master_failover_state", &"no-failover"),
        ("master_replid", &node_name(cluster, 0)),
        ("master_repl_offset", &cluster.chosen_slots),
        ("repl_backlog_active", &0),
    ])
}

fn cpu(InfoData { stats, .. }: &InfoData<'_>) -> String {
    lines(&[
        ("used_cpu_sys", &format!("{:.6}", stats.system_seconds)),
        ("used_cpu_user", &format!("{:.6}", stats.user_seconds)),
    ])
}

fn command_stats(data: &InfoData<'_>) -> String {
    let line = |(name, totals): (&str, CommandTotals)| {
        let CommandTotals { calls, took_us, rejected_calls, failed_calls } = totals;
        let mean_us = took_us as f64 / calls.max(1) as f64;
        format!(
            "cmdstat_{name}:calls={calls},usec={took_us},usec_per_call={mean_us:.2},\
             rejected_calls={rejected_calls},failed_calls={failed_calls}\r\n"
        )
    };
    data.activity.commands_since_reset().map(line).collect()
}

fn error_stats(data: &InfoData<'_>) -> String {
    let Totals { errors, .. } = &data.activity.totals;
    errors.iter().map(|(code, count)| format!("errorstat_{code}:count={count}\r\n")).collect()
}

/// Reports `cluster_enabled:1` only with the `redirect` setting, which requires a cluster client.
/// Many applications switch to a cluster client when they see 1, and then cannot use `SELECT` or
/// multi-key commands. Current cluster clients ignore this field.
fn cluster(data: &InfoData<'_>) -> String {
    lines(&[("cluster_enabled", &u8::from(data.stats.settings.redirect))])
}

fn keyspace(databases: &[DatabaseStats]) -> String {
    let used = databases.iter().enumerate().filter(|(_, it)| it.keys > 0);
    let line = |(db, stats): (usize, &DatabaseStats)| {
        let DatabaseStats { keys, expiring, mean_ttl_ms, expiring_hashes: hashes } = stats;
        format!(
            "db{db}:keys={keys},expires={expiring},avg_ttl={mean_ttl_ms},subexpiry={hashes}\r\n"
        )
    };
    used.map(line).collect()
}
