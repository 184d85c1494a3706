//! The metrics of `paxosctl gateway`. Prometheus adds the labels `cluster` and `instance`.

use super::{Metric, counter, gauge};

table! {
    SERVING_NODES = gauge("paxos_gateway_serving_nodes",
        "Addresses at which a node answers the gateway and can serve.");
    CLIENTS = gauge("paxos_gateway_clients", "Connected clients.");
    MOVING_CLIENTS = gauge("paxos_gateway_moving_clients", "Clients that wait for another node.");
    MEMORY = gauge("paxos_gateway_memory_bytes", "Memory for the commands and replies of clients.");
    MEMORY_LIMIT = gauge("paxos_gateway_memory_limit_bytes", "The value of the option --memory.");
    COMMANDS = counter("paxos_gateway_commands_total", "Answered commands.");
    SHARED_COMMANDS = counter("paxos_gateway_shared_commands_total",
        "Commands that were sent on a link that clients share.");
    SHARED_LINKS = gauge("paxos_gateway_shared_links", "Links to nodes that clients share.");
    LEFT_IN_DOUBT = counter("paxos_gateway_left_in_doubt_total",
        "Clients that gave up their wait for a write that was executed, or may have been.");
    MOVES = counter("paxos_gateway_moves_total", "How often a client has lost its link to a node.");
    SETTLED = counter("paxos_gateway_settled_total",
        "Chunks whose link has broken, by their outcome: executed, or void.").by(&["outcome"]);
    CLOSED_CLIENTS = counter("paxos_gateway_closed_clients_total",
        "Clients that the gateway has closed or refused, although they wanted to stay.")
        .by(&["reason"]);
}
