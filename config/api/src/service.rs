//! What `paxosctl` tells a gateway or a monitor that it installs, and what these *services* report.
//!
//! Programs of other releases read all of this. So only add fields, each with a default.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::alertmanager::Alertmanager;
use crate::format::parse_harmless;
use crate::receivers::Receivers;

/// The name of the only program without which a monitor cannot work.
pub const PROMETHEUS: &str = "prometheus";

/// The settings file. A gateway or monitor reads it only at its start, so a change needs a trial.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Settings {
    pub cluster: String,
    pub name: String,
    pub data_dir: PathBuf,
    /// The address of the page `/status`.
    pub http: SocketAddr,
    #[serde(rename = "companion")]
    pub service: Kind,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    Gateway(GatewaySettings),
    Monitor(MonitorSettings),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GatewaySettings {
    pub listen: SocketAddr,
    /// The path of a Unix socket for clients, besides `listen`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub socket: Option<PathBuf>,
    pub hold: Duration,
    pub memory_bytes: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MonitorSettings {
    pub programs: ProgramSettings,
    pub alertmanager: SocketAddr,
    pub alertmanager_config: Option<PathBuf>,
}

/// Where Prometheus and Grafana listen, and how often Prometheus reads the metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramSettings {
    pub prometheus: SocketAddr,
    pub grafana: SocketAddr,
    pub scrape_interval: Duration,
}

/// One node or gateway whose metrics Prometheus reads, with the labels that Prometheus adds to them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrapeTarget {
    pub node: String,
    pub host: String,
    /// Empty if the inventory names no zone.
    pub zone: String,
    /// Address of the node's HTTP pages, as host:port.
    pub address: String,
}

/// The file `access.toml`: how to reach the cluster. A running gateway or monitor follows it. It has no
/// secret.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Access {
    /// A digest of the other fields.
    pub revision: String,
    /// For a gateway: the client addresses of the members.
    pub seeds: Vec<String>,
    pub has_tls: bool,
    /// The certificates of the CAs, as PEM. Without them, a gateway trusts the CAs of its machine.
    pub ca: Option<String>,
    /// For a monitor: its targets, and where else it sends alerts.
    pub nodes: Vec<ScrapeTarget>,
    pub gateways: Vec<ScrapeTarget>,
    pub alertmanagers: Vec<Alertmanager>,
    #[serde(skip_serializing_if = "Receivers::is_empty")]
    pub receivers: Receivers,
}

/// The page `/status` of a gateway or monitor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    pub cluster: String,
    pub name: String,
    pub release: String,
    /// 0 in release 0.2.
    pub pid: u32,
    /// The [`Access::revision`] that is in effect.
    pub revision: String,
    /// Why the service cannot do its work.
    pub problem: Option<String>,
    /// The addresses at which it reaches nodes. A gateway names the node for new clients first.
    pub nodes: Vec<String>,
    /// The addresses that a gateway avoids, because the paths to them lose packets.
    pub lossy_nodes: Vec<String>,
    pub client_count: usize,
    /// True if a new process of this gateway can get its ports.
    pub can_share_ports: bool,
    pub siblings: Vec<Sibling>,
    /// For a monitor: the programs that are ready, and those that its host lacks.
    pub programs: Vec<String>,
    pub missing_programs: Vec<String>,
    pub target_count: usize,
    pub unread_count: usize,
    /// The names of the first targets that Prometheus cannot read.
    pub unread: Vec<String>,
    /// Why Grafana, although it runs, would show no graphs.
    pub dashboard_problem: Option<String>,
    /// `None` for a gateway, and for a monitor of release 0.2.
    pub alerts: Option<AlertStatus>,
}

/// Another process of the same gateway, which an update has started or has left behind.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sibling {
    pub state: SiblingState,
    pub pid: u32,
    pub release: String,
    pub client_count: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SiblingState {
    /// It takes no new clients, and ends when its last client has left.
    Retired,
    /// It takes new clients too, because an update is on trial.
    Accepting,
    /// It does not answer, so the other fields are old or empty.
    #[default]
    #[serde(other)]
    Silent,
}

/// What a monitor knows about its alerts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AlertStatus {
    /// The names of the critical alerts that fire.
    pub critical: Vec<String>,
    /// Where alerts go. Empty if they go to nobody.
    pub receivers: Vec<String>,
    /// The receivers whose latest delivery has failed.
    pub failing: Vec<String>,
    /// The failed attempts to deliver, since Alertmanager and Prometheus have started.
    pub failed_count: u64,
    /// The latest error that Alertmanager has printed.
    pub last_error: Option<String>,
    /// Why the heartbeat does not arrive.
    pub heartbeat_problem: Option<String>,
}

/// What has happened to a test alert on its way to one receiver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    pub receiver: String,
    #[serde(flatten)]
    pub outcome: DeliveryOutcome,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "outcome")]
pub enum DeliveryOutcome {
    Delivered,
    /// A mail server or an Alertmanager of the operator has got the alert. Its further way is unknown.
    HandedOver,
    Failed {
        reason: String,
    },
}

impl Status {
    pub fn lacks_prometheus(&self) -> bool {
        self.missing_programs.iter().any(|name| name == PROMETHEUS)
    }

    /// Reads the page of a host, which may be hostile.
    pub fn parse(page: &str) -> Option<Status> {
        parse_harmless(page).ok()
    }
}
