//! The data model of an inventory. Every default is filled in, and every path is absolute.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use config::{ClientSecurity, PeerSecurity, Problems, Role as MemberRole, Security, words};

use crate::backup::Backup;
use crate::tls::{Certificates, Tls};
use crate::user::User;

/// A cluster's machines and their settings. Host names and ids are unique, and no two nodes share
/// an address and port. There are 1 to 9 voters. Hosts are in file order.
#[derive(Clone, Debug)]
pub struct Inventory {
    pub cluster: Cluster,
    /// The hosts that run nodes.
    pub hosts: Vec<Host>,
    /// The gateway hosts, followed by the monitor host.
    pub services: Vec<Host>,
    /// The default settings for a `[[gateway]]` table. The name and address are empty.
    pub default_gateway: Host,
    /// The default settings for `[monitoring.host]`. The address is empty.
    pub default_monitor: Host,
    pub guard: Guard,
    pub security: Security,
    /// `None` if the client ports do not use TLS: with `tls = false`, and by default if no other
    /// machine can reach them.
    pub tls: Option<Tls>,
    pub users: Vec<User>,
    /// A file on the operator's machine that defines the users' passwords.
    pub passwords_file: Option<PathBuf>,
    pub monitoring: Monitoring,
    /// `None` if scheduled backups are not configured.
    pub backup: Option<Backup>,
    /// Maximum number of hosts that a command works on at a time.
    pub max_parallel: usize,
    /// Where the inventory was read from: a path, or `stdin`.
    pub origin: String,
    /// The original text, which `up` copies to every host. It holds no secrets.
    pub text: String,
    pub warnings: Problems,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cluster {
    pub name: String,
    /// The only release of `paxosctl` that may change the cluster. `None` allows any.
    pub release: Option<semver::Version>,
    pub config: ConfigChoice,
    pub binary: Binary,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigChoice {
    Preset(String),
    File(PathBuf),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Binary {
    /// The binary that was built together with this `paxosctl`.
    #[default]
    Built,
    File(PathBuf),
}

impl Binary {
    pub fn file(&self) -> Option<&PathBuf> {
        match self {
            Binary::Built => None,
            Binary::File(path) => Some(path),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    pub name: String,
    /// The node id in the Paxos protocol. A removed node's id is never reused. The cluster has the
    /// last word on it, so after parsing it is only unique. See also [`Host::NO_ID`].
    pub id: u32,
    /// The `id` in the inventory, if it has one.
    pub declared_id: Option<u32>,
    /// The address that ssh connects to.
    pub address: String,
    /// The address that peers and clients connect to.
    pub advertise: String,
    pub listen: IpAddr,
    pub member_role: MemberRole,
    pub labels: BTreeMap<String, String>,
    pub client_port: u16,
    pub peer_port: u16,
    pub http_port: u16,
    pub deploy_dir: PathBuf,
    pub data_dir: PathBuf,
    pub supervisor: Supervisor,
    pub ssh: Ssh,
    pub limits: Limits,
    /// The settings specific to a node, gateway or monitor. Of the port fields above, gateways and
    /// monitors use only those that [`Host::ports`] returns.
    pub role_settings: RoleSettings,
}

/// What a host runs. Its string form is used in messages and as the value for `-l kind=…`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Node,
    Gateway,
    Monitor,
}

words!(Role { Node = "node", Gateway = "gateway", Monitor = "monitor" });

/// The settings that are specific to one [`Role`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoleSettings {
    Node,
    Gateway { hold: Duration, memory_bytes: u64, has_socket: bool },
    Monitor(Monitor),
}

/// Settings for the monitor host, which runs Prometheus, Grafana and Alertmanager.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Monitor {
    pub prometheus_port: u16,
    pub grafana_port: u16,
    pub alertmanager_port: u16,
    /// An Alertmanager configuration file on this host that defines the alert receivers.
    pub alertmanager_config: Option<PathBuf>,
    /// The URLs of additional Alertmanagers.
    pub alertmanagers: Vec<String>,
    /// How long Prometheus keeps its samples, unless that is the default.
    pub retention: Option<Duration>,
    /// The operator's additions to the configuration, as paths on the operator's machine.
    pub custom_files: Vec<(CustomFileKind, PathBuf)>,
}

/// The inventory key that lists a custom file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CustomFileKind {
    Rules,
    ScrapeConfigs,
    RemoteWrite,
    Dashboard,
}

impl CustomFileKind {
    pub const ALL: [CustomFileKind; 4] =
        [Self::Rules, Self::ScrapeConfigs, Self::RemoteWrite, Self::Dashboard];

    pub fn key(self) -> &'static str {
        match self {
            Self::Rules => "rule_files",
            Self::ScrapeConfigs => "scrape_config_files",
            Self::RemoteWrite => "remote_write_files",
            Self::Dashboard => "dashboard_files",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Supervisor {
    /// systemd if the host has it, otherwise cron.
    Auto,
    Systemd,
    /// Cron, even on a host with systemd. The node then runs as a detached process.
    Process,
    /// Neither systemd nor cron. The node restarts after a crash, but not after a reboot.
    None,
}

impl Supervisor {
    pub fn allows_systemd(self) -> bool {
        matches!(self, Supervisor::Auto | Supervisor::Systemd)
    }

    pub fn forbids_cron(self) -> bool {
        self == Supervisor::None
    }
}

/// How ssh connects to a host. Fields that are `None` are left to the operator's ssh configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ssh {
    pub user: Option<String>,
    pub port: Option<u16>,
    pub identity_file: Option<PathBuf>,
    /// Jump hosts as `[user@]host[:port]`, in connection order.
    pub jump: Vec<String>,
    pub known_hosts: PathBuf,
    pub host_keys: HostKeys,
    pub connect_timeout: Duration,
    /// Whether a non-root login uses sudo. If `None`, sudo is used only if the login account
    /// neither owns the node's directories nor can create them.
    pub sudo: Option<bool>,
}

/// What ssh does if a host's key is not in `known_hosts`: refuse to connect, or save the key and
/// connect. A changed key is always rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostKeys {
    Strict,
    AcceptNew,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// The node's memory limit in bytes. `None` means no limit.
    pub memory_max: Option<u64>,
    /// Maximum number of open files. `None` means 1 000 000 under systemd, and the account's limit
    /// under cron.
    pub nofile: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Guard {
    /// The label that defines failure domains (hosts that can fail together), such as `zone` or
    /// `rack`.
    pub spread: Option<String>,
    pub max_lag_slots: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Monitoring {
    pub scrape_interval: Duration,
    /// Patterns for the names of the keys that the nodes export as queues.
    pub queues: Vec<String>,
    pub alerts: Alerts,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Alerts {
    pub receivers: api::receivers::Receivers,
    /// A file on the operator's machine that defines the alert receivers' secret environment
    /// variables.
    pub environment: Option<PathBuf>,
}

impl Default for ConfigChoice {
    fn default() -> ConfigChoice {
        ConfigChoice::Preset("default".to_owned())
    }
}

impl Ssh {
    pub fn new(known_hosts: PathBuf) -> Ssh {
        Ssh {
            user: None,
            port: None,
            identity_file: None,
            jump: Vec::new(),
            known_hosts,
            host_keys: HostKeys::Strict,
            connect_timeout: Duration::from_secs(5),
            sudo: None,
        }
    }
}

impl Inventory {
    pub fn host(&self, name: &str) -> Option<&Host> {
        self.hosts.iter().find(|host| host.name == name)
    }

    /// Returns the node hosts, followed by the service hosts (gateways and monitor).
    pub fn all_hosts(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter().chain(&self.services)
    }

    pub fn gateways(&self) -> impl Iterator<Item = &Host> {
        self.services.iter().filter(|host| host.role() == Role::Gateway)
    }

    pub fn monitor_host(&self) -> Option<&Host> {
        self.services.iter().find(|host| host.monitor().is_some())
    }

    /// Returns whether the monitor's own Alertmanager is configured to send notifications.
    pub fn needs_alertmanager(&self) -> bool {
        self.monitor_host().is_some_and(Host::has_alertmanager_config)
            || !self.monitoring.alerts.receivers.integrations().is_empty()
    }

    /// Returns whether the monitor sends alerts anywhere.
    pub fn has_receivers(&self) -> bool {
        let monitor = self.monitor_host().and_then(Host::monitor);
        self.needs_alertmanager() || monitor.is_some_and(|it| !it.alertmanagers.is_empty())
    }

    pub fn host_by_id(&self, id: u32) -> Option<&Host> {
        self.hosts.iter().find(|host| host.id == id)
    }

    /// Returns the local files that the inventory refers to. Some may not exist yet.
    pub fn local_files(&self) -> impl Iterator<Item = &Path> {
        let mut files = Vec::from_iter(self.cluster.binary.file());
        if let ConfigChoice::File(path) = &self.cluster.config {
            files.push(path);
        }
        files.extend(&self.monitoring.alerts.environment);
        files.extend(&self.passwords_file);
        for monitor in self.services.iter().filter_map(Host::monitor) {
            files.extend(monitor.custom_files.iter().map(|(_, path)| path));
        }
        for Host { ssh, .. } in self.all_hosts() {
            files.extend(ssh.identity_file.iter().chain([&ssh.known_hosts]));
        }
        match self.tls.as_ref().map(|tls| &tls.certificates) {
            Some(Certificates::Automatic { ca, .. }) => files.push(ca),
            Some(Certificates::Issued { ca, ca_key }) => files.extend([ca, ca_key]),
            Some(Certificates::Files { ca, certificate, key }) => {
                files.extend(ca.iter().chain([certificate, key]));
            }
            None => {}
        }
        files.extend(self.backup.iter().flat_map(|backup| &backup.environment));
        files.into_iter().map(PathBuf::as_path)
    }

    pub fn voters(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter().filter(|host| host.is_voter())
    }

    /// Describes each setting that is less secure than its default, for display by `paxosctl up`
    /// and `paxosctl status`.
    pub fn insecure_settings(&self) -> Vec<&'static str> {
        let mut exceptions = Vec::new();
        if !self.requires_auth() {
            exceptions
                .push("clients = \"open\": anyone who can reach a client port can read and write");
        }
        match &self.tls {
            _ if self.is_loopback_only() => {}
            None => exceptions.push("tls = false: passwords and data are sent without encryption"),
            Some(Tls { allow_plain: true, .. }) => {
                exceptions.push("allow_plain = true: clients may connect without encryption");
            }
            Some(_) => {}
        }
        if self.security.peers == PeerSecurity::Plain {
            exceptions.push(
                "peers = \"plain\": nodes communicate without encryption, and identify each other \
                 by id only",
            );
        }
        if self.all_hosts().any(|host| host.ssh.host_keys == HostKeys::AcceptNew) {
            exceptions.push(
                "host_keys = \"accept-new\": the first connection to a host accepts any host key",
            );
        }
        if self.gateways().any(|host| !host.listen.is_loopback()) {
            exceptions.push(
                "`listen` of a gateway: clients send it passwords and data without encryption",
            );
        }
        if self.monitor_host().is_some_and(|host| !host.listen.is_loopback()) {
            exceptions.push("`listen` of the monitor: Prometheus and Grafana require no password");
        }
        exceptions
    }

    /// Returns whether the nodes can be reached only from their own machine.
    pub(crate) fn is_loopback_only(&self) -> bool {
        self.hosts.iter().all(|host| host.is_loopback() && host.listen.is_loopback())
    }

    /// Returns the file for the certificate of the automatic CA, if the cluster uses that CA.
    pub fn automatic_ca_file(&self) -> Option<&Path> {
        match &self.tls.as_ref()?.certificates {
            Certificates::Automatic { ca, .. } => Some(ca),
            Certificates::Issued { .. } | Certificates::Files { .. } => None,
        }
    }

    pub fn requires_auth(&self) -> bool {
        self.security.clients == ClientSecurity::Auth
    }
}

impl Host {
    /// The placeholder `id` shared by all gateways and monitors, which `paxos-node identity` prints
    /// on their hosts. No node has this id. Sharing it is harmless, because `paxosctl` inspects and
    /// plans each gateway or monitor separately.
    pub const NO_ID: u32 = 0;

    pub fn role(&self) -> Role {
        match self.role_settings {
            RoleSettings::Node => Role::Node,
            RoleSettings::Gateway { .. } => Role::Gateway,
            RoleSettings::Monitor(_) => Role::Monitor,
        }
    }

    pub fn is_node(&self) -> bool {
        self.role() == Role::Node
    }

    pub fn is_voter(&self) -> bool {
        self.is_node() && self.member_role == MemberRole::Voter
    }

    pub fn has_alertmanager_config(&self) -> bool {
        self.monitor().is_some_and(|monitor| monitor.alertmanager_config.is_some())
    }

    pub fn monitor(&self) -> Option<&Monitor> {
        match &self.role_settings {
            RoleSettings::Monitor(monitor) => Some(monitor),
            _ => None,
        }
    }

    /// Returns the path of a gateway's Unix socket. It is in the data directory, which the gateway
    /// can write to under every supervisor, even after a reboot.
    pub fn socket(&self) -> Option<PathBuf> {
        matches!(self.role_settings, RoleSettings::Gateway { has_socket: true, .. })
            .then(|| self.data_dir.join(config::GATEWAY_SOCKET))
    }

    /// Returns the ports on which this host listens, each with its key in the inventory.
    pub fn ports(&self) -> Vec<(&'static str, u16)> {
        let (client, http) = (("client_port", self.client_port), ("http_port", self.http_port));
        match &self.role_settings {
            RoleSettings::Node => vec![client, ("peer_port", self.peer_port), http],
            RoleSettings::Gateway { .. } => vec![client, http],
            RoleSettings::Monitor(monitor) => vec![
                ("prometheus_port", monitor.prometheus_port),
                ("grafana_port", monitor.grafana_port),
                ("alertmanager_port", monitor.alertmanager_port),
                http,
            ],
        }
    }

    /// Returns the IP address that the HTTP port listens on. For a gateway it is not limited to
    /// loopback, because Prometheus scrapes the gateway over the network.
    pub fn http_listen(&self) -> IpAddr {
        match self.role_settings {
            RoleSettings::Node => self.listen,
            RoleSettings::Gateway { .. } => default_listen_address(&self.advertise),
            RoleSettings::Monitor(_) => Ipv4Addr::LOCALHOST.into(),
        }
    }

    pub fn client_endpoint(&self) -> String {
        endpoint(&self.advertise, self.client_port)
    }

    pub fn peer_endpoint(&self) -> String {
        endpoint(&self.advertise, self.peer_port)
    }

    pub fn http_endpoint(&self) -> String {
        endpoint(&self.advertise, self.http_port)
    }

    /// Returns `pattern` with `{name}` replaced by this host's name.
    pub fn expand_path(&self, pattern: &Path) -> PathBuf {
        pattern.to_string_lossy().replace("{name}", &self.name).into()
    }

    pub fn is_loopback(&self) -> bool {
        is_loopback(&self.advertise)
    }

    /// Returns whether the two hosts' listen addresses overlap, in which case they cannot use the
    /// same port on one machine.
    pub fn listen_overlaps(&self, other: &Host) -> bool {
        self.listen == other.listen || self.listen.is_unspecified() || other.listen.is_unspecified()
    }

    /// Returns the ports that both hosts use, as (this host's inventory key, `other`'s inventory
    /// key, port).
    pub fn shared_ports(&self, other: &Host) -> Vec<(&'static str, &'static str, u16)> {
        let theirs = other.ports();
        let shared = |(key, port)| {
            let (other_key, _) = theirs.iter().find(|(_, theirs)| *theirs == port)?;
            Some((key, *other_key, port))
        };
        self.ports().into_iter().filter_map(shared).collect()
    }

    pub fn shares_machine_with(&self, other: &Host) -> bool {
        is_same_address(&self.address, &other.address)
            || (is_loopback(&self.address) && is_loopback(&other.address))
    }
}

/// Returns `host:port`, with brackets around an IPv6 address.
pub fn endpoint(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Returns whether two strings denote the same address. An IPv6 address can be written in several
/// ways.
pub fn is_same_address(one: &str, other: &str) -> bool {
    let ip = |text: &str| text.parse::<IpAddr>().ok();
    one == other || (ip(one).is_some() && ip(one) == ip(other))
}

pub fn is_loopback(address: &str) -> bool {
    address == "localhost" || address.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Returns a node's default listen address. If `advertise` is a loopback address, that is used.
/// Otherwise the node listens on all addresses, because `advertise` may belong to a router that
/// forwards the connections.
pub(crate) fn default_listen_address(advertise: &str) -> IpAddr {
    match advertise.parse::<IpAddr>() {
        Ok(ip) if ip.is_loopback() => ip,
        Ok(IpAddr::V6(_)) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        _ if advertise == "localhost" => IpAddr::V4(Ipv4Addr::LOCALHOST),
        _ => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
    }
}

/// Resolves a local path. `~` is the home directory, and relative paths are resolved against
/// `directory`.
pub(crate) fn resolve_local_path(text: &str, directory: &Path) -> PathBuf {
    match (text.strip_prefix("~/"), std::env::var_os("HOME")) {
        (Some(rest), Some(home)) => PathBuf::from(home).join(rest),
        _ => directory.join(text),
    }
}

words!(Supervisor { Auto = "auto", Systemd = "systemd", Process = "process", None = "none" });
words!(HostKeys { Strict = "strict", AcceptNew = "accept-new" });
