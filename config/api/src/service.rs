//! The settings that `paxosctl` gives to the gateways and monitors it installs (*services*), and
//! the status they report.
//!
//! Other releases read all of these types, so only add fields, and give each a default.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::alertmanager::Alertmanager;
use crate::custom_files::CustomFilesStatus;
use crate::format::{duration, parse_sanitized, pluralize, sanitize_word, summarize_names};
use crate::receivers::Receivers;
use crate::shutdown::ShutdownRisk;
use crate::silence::Silence;

/// The name of the Prometheus component, which is a monitor's only required component.
pub const PROMETHEUS: &str = "prometheus";

/// The file in a node's deploy directory that holds a JSON array of [`Listing`]s.
pub const LISTINGS_FILE: &str = "services.json";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Gateway,
    Monitor,
}

/// Prints the same name as in JSON.
impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// A gateway or the monitor, as a node's status page knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    pub name: String,
    pub role: Role,
    /// The host's ssh address, for display.
    pub host: String,
    /// The address of its `/status` endpoint, as host:port. `None` if the endpoint only listens on
    /// the loopback interface of another machine.
    pub http: Option<String>,
}

/// A gateway's or monitor's settings file. It is read only at startup, so a change requires a
/// restart, and is rolled back unless `paxosctl` confirms it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Settings {
    pub cluster: String,
    pub name: String,
    pub data_dir: PathBuf,
    /// The listen address of the `/status` endpoint.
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
    /// The path of a Unix socket for clients, in addition to `listen`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub socket: Option<PathBuf>,
    pub hold: Duration,
    pub memory_bytes: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MonitorSettings {
    #[serde(rename = "programs")]
    pub components: ComponentSettings,
    pub alertmanager: SocketAddr,
    pub alertmanager_config: Option<PathBuf>,
    /// How long Prometheus keeps its samples, unless that is the default.
    #[serde(default)]
    pub retention: Option<Duration>,
}

/// Where Prometheus and Grafana listen, and how often Prometheus scrapes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComponentSettings {
    pub prometheus: SocketAddr,
    pub grafana: SocketAddr,
    pub scrape_interval: Duration,
}

/// A node or gateway that Prometheus scrapes, with the labels to attach to its metrics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrapeTarget {
    pub node: String,
    pub host: String,
    /// Empty if the inventory specifies no zone.
    pub zone: String,
    /// The target's HTTP address, as host:port.
    pub address: String,
}

/// The contents of `access.toml`: how to reach the cluster. A running gateway or monitor picks up
/// changes to this file. Contains no secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Access {
    /// A digest of the other fields.
    pub revision: String,
    /// For a gateway: the cluster members' client addresses.
    pub seeds: Vec<String>,
    pub has_tls: bool,
    /// Lets a running gateway stop using TLS. Clearing `has_tls` is not enough, because a
    /// `paxosctl` that does not know the cluster's CA does that too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub may_drop_tls: bool,
    /// The CA certificates in PEM format. If unset, a gateway uses the system trust store.
    pub ca: Option<String>,
    /// For a monitor: its scrape targets and additional alert destinations.
    pub nodes: Vec<ScrapeTarget>,
    pub gateways: Vec<ScrapeTarget>,
    pub alertmanagers: Vec<Alertmanager>,
    #[serde(skip_serializing_if = "Receivers::is_empty")]
    pub receivers: Receivers,
    #[serde(skip_serializing_if = "HttpAccess::is_empty")]
    pub http: HttpAccess,
}

/// Who may read a gateway's status and metrics. If empty, only loopback addresses may.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HttpAccess {
    /// The inventory's setting, including the monitor's address.
    pub scrape_from: Vec<String>,
    /// The names or IP addresses of the members' machines, and of the gateway's own.
    pub hosts: BTreeSet<String>,
    /// Other names of the gateway that a request may use.
    pub aliases: BTreeSet<String>,
}

impl HttpAccess {
    fn is_empty(&self) -> bool {
        *self == HttpAccess::default()
    }
}

impl Access {
    /// Returns whether a monitor sends alerts anywhere, not counting a custom Alertmanager
    /// configuration.
    pub fn has_receivers(&self) -> bool {
        !self.alertmanagers.is_empty() || !self.receivers.integrations().is_empty()
    }
}

/// The `/status` response of a gateway or monitor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    pub cluster: String,
    pub name: String,
    pub release: String,
    /// The process id.
    pub pid: u32,
    /// The [`Access::revision`] that is in effect.
    pub revision: String,
    /// Why the service is not working, or `None` if it is healthy.
    pub problem: Option<String>,
    /// The kind of a gateway's `problem`, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<crate::status::Obstacle>,
    /// The node addresses that the service can reach. For a gateway, the first entry is the node it
    /// uses for new clients.
    pub nodes: Vec<String>,
    /// The addresses that a gateway avoids because of packet loss.
    pub lossy_nodes: Vec<String>,
    pub client_count: usize,
    /// Number of connections that this gateway process has accepted. Release 0.4 reports none.
    pub accepted_count: u64,
    /// Client connections that this gateway process closed or rejected during the last minute.
    pub recently_closed_count: u64,
    pub shutdown_risk: Option<ShutdownRisk>,
    /// True if a second process of this gateway can bind the same ports while this one is running.
    pub can_share_ports: bool,
    pub siblings: Vec<Sibling>,
    /// For a monitor: the components that are ready, and those that are not installed on its host.
    #[serde(rename = "programs")]
    pub components: Vec<String>,
    #[serde(rename = "missing_programs")]
    pub missing_components: Vec<String>,
    /// Those of `components` that require the monitor's password.
    pub protected_components: Vec<String>,
    pub target_count: usize,
    #[serde(rename = "unread_count")]
    pub down_target_count: usize,
    /// The names of the first few targets that Prometheus cannot scrape.
    #[serde(rename = "unread")]
    pub down_targets: Vec<String>,
    /// Why Grafana would show no graphs even though it is running.
    pub dashboard_problem: Option<String>,
    /// `None` for a gateway.
    pub alerts: Option<AlertStatus>,
    /// `None` for a gateway.
    pub custom_files: Option<CustomFilesStatus>,
}

/// Another process of the same gateway: either the new one that an upgrade started, or an old one
/// that is still running after an upgrade.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sibling {
    pub state: SiblingState,
    pub pid: u32,
    pub release: String,
    pub client_count: usize,
    /// Time since the process started. `None` if it cannot be determined.
    pub age_seconds: Option<u64>,
    /// A few of its clients.
    pub clients: Vec<Client>,
}

/// A connection to a gateway.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Client {
    /// `None` for a client of the Unix socket.
    pub address: Option<SocketAddr>,
    /// The name from `CLIENT SETNAME`. Empty if there is none.
    pub name: String,
}

impl Sibling {
    /// Describes the process in one line, such as `process 812 (release 0123456789ab, 2d3h old) has
    /// 2 clients: worker at 127.0.0.1:40112, 127.0.0.1:40118`.
    pub fn describe(&self) -> String {
        let (pid, release) = (self.pid, sanitize_word(&self.release));
        let age = match self.age_seconds {
            Some(seconds) => format!(", {} old", duration(seconds.saturating_mul(1_000))),
            None => String::new(),
        };
        let process = format!("process {pid} (release {release:.30}{age})");
        let count = pluralize(self.client_count, "client");
        if self.state == SiblingState::Unresponsive {
            format!("{process} is not responding")
        } else if self.clients.is_empty() {
            format!("{process} has {count}")
        } else {
            let sample = self.clients.iter().map(Client::describe);
            format!("{process} has {count}: {}", summarize_names(sample, self.client_count))
        }
    }
}

impl Client {
    fn describe(&self) -> String {
        let address = self.address.map_or("the Unix socket".to_owned(), |it| it.to_string());
        match self.name.as_str() {
            "" => address,
            name => format!("{:.24} at {address}", sanitize_word(name)),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SiblingState {
    /// Accepts no new clients, and exits when its last client disconnects.
    #[serde(rename = "retired")]
    Draining,
    /// Accepts new clients alongside this process, until the new deployment is confirmed or rolled
    /// back.
    Accepting,
    /// Not responding, so the other fields are stale or empty.
    #[default]
    #[serde(other)]
    #[serde(rename = "silent")]
    Unresponsive,
}

/// The alerting status of a monitor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AlertStatus {
    /// The names of the critical alerts that are firing, causes before their symptoms.
    pub critical: Vec<String>,
    /// Where alerts are sent. Empty if they are not sent anywhere.
    pub receivers: Vec<String>,
    /// The receivers whose most recent delivery failed.
    pub failing: Vec<String>,
    /// Number of failed delivery attempts since Alertmanager and Prometheus started.
    pub failed_count: u64,
    /// The most recent error that Alertmanager logged.
    pub last_error: Option<String>,
    /// Why the heartbeat is not being delivered.
    pub heartbeat_problem: Option<String>,
    /// `None` for a release 0.3 monitor, which does not manage silences.
    pub silences: Option<Vec<Silence>>,
}

/// The result of sending a test alert to one receiver.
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
    /// A mail server or the operator's own Alertmanager accepted the alert. Whether it was
    /// delivered from there is unknown.
    #[serde(rename = "handed_over")]
    Forwarded,
    Failed {
        reason: String,
    },
}

impl Status {
    pub fn is_prometheus_missing(&self) -> bool {
        self.missing_components.iter().any(|name| name == PROMETHEUS)
    }

    /// Returns the gateway's old processes that have not exited yet, oldest first.
    pub fn draining(&self) -> Vec<&Sibling> {
        let is_old = |it: &&Sibling| it.state != SiblingState::Accepting;
        let mut draining = Vec::from_iter(self.siblings.iter().filter(is_old));
        draining.sort_by_key(|it| std::cmp::Reverse(it.age_seconds));
        draining
    }

    /// Parses and sanitizes the `/status` response of a host, which may be compromised.
    pub fn parse(json: &str) -> Option<Status> {
        parse_sanitized(json).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn draining_processes_are_described_oldest_first() {
        let json = r#"{"siblings":[
            {"state":"retired","pid":1,"release":"aaa","client_count":1},
            {"state":"accepting","pid":2},
            {"state":"silent","pid":3,"release":"ccc","age_seconds":90},
            {"state":"retired","pid":4,"release":"ddd","client_count":5,"age_seconds":7200,
             "clients":[{"address":"127.0.0.1:9","name":"`rm -r`"},{}]}]}"#;
        let status = Status::parse(json).unwrap();
        assert_eq!(
            Vec::from_iter(status.draining().into_iter().map(Sibling::describe)),
            [
                "process 4 (release ddd, 2h0m old) has 5 clients: _rm_-r_ at 127.0.0.1:9, the Unix \
                 socket and 3 more",
                "process 3 (release ccc, 1m30s old) is not responding",
                "process 1 (release aaa) has 1 client",
            ]
        );
    }
}
