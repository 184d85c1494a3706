//! The metrics of an installed monitor. Prometheus adds the label `cluster`.

use super::{Metric, gauge};

table! {
    GATEWAY_HOST_UP = gauge("paxos_monitor_gateway_host_up",
        "1 if this gateway's host accepts or refuses connections, and 0 if it is unreachable.")
        .by(&["gateway"]);
}
