//! The metrics of an installed monitor. Prometheus adds the label `cluster`.

use super::{Metric, gauge};

table! {
    GATEWAY_HOST_UP = gauge("paxos_monitor_gateway_host_up",
        "1 if the gateway's host is reachable, even if it refuses the connection; 0 otherwise.")
        .by(&["gateway"]);
}
