//! The metrics of `paxosctl gateway`. Prometheus adds the labels `cluster` and `instance`.

use super::{Metric, counter, gauge, histogram};

/// From 250 µs to 33 s, which is longer than a client waits for a node by default.
const DURATION_BUCKETS: &[f64] = &[
    0.000_25, 0.000_5, 0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024,
    2.048, 4.096, 8.192, 16.384, 32.768,
];

table! {
    INFO = gauge("paxos_gateway_info",
        "Always 1. The label contains the cluster's name. Only an installed gateway exports it.")
        .by(&["cluster_name"]);
    RECENT_CRASHES = gauge("paxos_gateway_recent_crashes",
        "Number of processes that started in the last 5 minutes and crashed. Only an installed gateway counts them.");
    SERVING_NODES = gauge("paxos_gateway_serving_nodes",
        "Number of node addresses that respond to the gateway, accept its new connections and can serve requests.");
    CLIENTS = gauge("paxos_gateway_clients", "Connected clients.");
    REROUTING_CLIENTS = gauge("paxos_gateway_moving_clients", "Clients waiting to be rerouted to another node.");
    MEMORY = gauge("paxos_gateway_memory_bytes", "Memory used for client commands and replies.");
    MEMORY_LIMIT = gauge("paxos_gateway_memory_limit_bytes", "The value of the --memory option.");
    COMMANDS = counter("paxos_gateway_commands_total", "Commands that received a reply.");
    COMMAND_DURATION = histogram("paxos_gateway_command_duration_seconds", DURATION_BUCKETS,
        "Time from receiving a command until its reply, or until its client is closed. Commands that \
         blocked, such as BLPOP on an empty list, are left out.");
    SHARED_COMMANDS = counter("paxos_gateway_shared_commands_total",
        "Commands that were sent on a shared upstream connection.");
    SHARED_UPSTREAMS = gauge("paxos_gateway_shared_links", "Upstream connections that are shared between clients.");
    LEFT_IN_DOUBT = counter("paxos_gateway_left_in_doubt_total",
        "Clients that stopped waiting for a write that was, or may have been, executed.");
    REROUTES = counter("paxos_gateway_moves_total", "Number of times a client lost its upstream connection to a node.");
    SETTLED = counter("paxos_gateway_settled_total",
        "Chunks of commands in flight when their upstream connection broke, by outcome: executed, \
         or void (not executed).").by(&["outcome"]);
    CLOSED_CLIENTS = counter("paxos_gateway_closed_clients_total",
        "Client connections that the gateway closed or rejected on its own initiative.")
        .by(&["reason"]);
}
