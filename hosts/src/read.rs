//! Reads the tables of an inventory. All keys and their defaults are defined here, and
//! `hosts/keys.toml` describes them.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use config::reader::{Section, set};
use config::spanned::Spanned;
use config::validate::{duration, size, word};
use config::{Problem, Problems, Role};

use crate::model::{
    Alerts, Binary, Cluster, ConfigChoice, CustomFileKind, Guard, Host, Inventory, Limits, Monitor,
    Monitoring, RoleSettings, Ssh, Supervisor, default_listen_address, resolve_local_path,
};
use crate::tls::Tls;
use crate::{alerts, backup, tls, user, validate};

/// An inventory that has been parsed but not yet validated, with the positions of its values.
pub(crate) struct Draft<'a> {
    pub(crate) inventory: Inventory,
    pub(crate) root: &'a Spanned,
    /// Each host's table, in the same order as [`Inventory::all_hosts`].
    pub(crate) tables: Vec<&'a Spanned>,
    /// True if a host is missing from `inventory` because its table is invalid. Checks that count
    /// hosts are then skipped.
    pub(crate) is_incomplete: bool,
}

const PORT: RangeInclusive<i128> = 1..=65_535;

/// Maximum number of hosts. Bounds the memory and validation time that a maliciously crafted
/// inventory can consume.
const HOSTS_MAX: usize = 100;
/// Maximum number of gateways. A node can reply to the heartbeats of this many gateways without
/// delay.
const GATEWAYS_MAX: usize = 250;

/// The default ports do not conflict with a Prometheus, Grafana or Alertmanager installed from a
/// distribution package.
const DEFAULT_MONITOR: Monitor = Monitor {
    prometheus_port: 7_385,
    grafana_port: 7_386,
    alertmanager_port: 7_387,
    alertmanager_config: None,
    alertmanagers: Vec::new(),
    retention: None,
    custom_files: Vec::new(),
};

/// Reads all tables and fills in the defaults. Relative paths are resolved against `directory`.
pub(crate) fn read<'a>(root: &Section<'a>, directory: &Path) -> Draft<'a> {
    root.require(&["schema", "cluster", "host"]);
    root.schema("upgrade paxosctl");
    let mut inventory = default_inventory(directory);
    set(&mut inventory.cluster, root.table("cluster", |table| read_cluster(table, directory)));
    let mut defaults = default_host(directory);
    root.table("defaults", |table| {
        read_node_settings(table, &mut defaults);
        table.table("ssh", |ssh| {
            set(&mut inventory.max_parallel, ssh.integer("max_parallel", 1..=256));
            read_ssh(ssh, &mut defaults.ssh, directory);
        });
    });
    root.table("guard", |table| read_guard(table, &mut inventory.guard));
    let has_tls_key = read_security(root, &mut inventory, directory);
    inventory.default_monitor = default_monitor(&defaults, &inventory.cluster.name);
    let monitor =
        root.table("monitoring", |table| read_monitoring(table, &mut inventory, directory));
    let monitor = monitor.flatten();
    let read_backup =
        |table: &Section<'_>| backup::read(table, |text| resolve_local_path(text, directory));
    inventory.backup = root.table("backup", read_backup).flatten();
    if let Some(problem) = count_error(root) {
        root.findings.add(problem);
        return Draft { inventory, root: root.content, tables: Vec::new(), is_incomplete: true };
    }

    let hosts = root.tables("host", |table| {
        read_host(table, &defaults, directory).map(|host| (host, table.content))
    });
    let is_incomplete = hosts.iter().any(Option::is_none);
    let (hosts, mut tables): (_, Vec<_>) = hosts.into_iter().flatten().unzip();
    inventory.hosts = hosts;
    number_hosts(&mut inventory.hosts);
    if !has_tls_key && inventory.is_loopback_only() {
        inventory.tls = None;
    }

    inventory.default_gateway = default_gateway(&defaults, &inventory.cluster.name);
    let gateways = root.tables("gateway", |table| {
        Some((read_gateway(table, &inventory.default_gateway, directory)?, table.content))
    });
    inventory.security.scrape_from.extend(monitor.iter().map(|(host, _)| host.advertise.clone()));
    for (host, table) in gateways.into_iter().flatten().chain(monitor) {
        inventory.services.push(host);
        tables.push(table);
    }
    Draft { inventory, root: root.content, tables, is_incomplete }
}

/// Gives each host without an `id` the lowest one that is free.
fn number_hosts(hosts: &mut [Host]) {
    let declared = Vec::from_iter(hosts.iter().filter_map(|host| host.declared_id));
    let mut free = (1..).filter(|id| !declared.contains(id));
    for host in hosts {
        host.id = host.declared_id.or_else(|| free.next()).expect("the range has no end");
    }
}

/// Returns an inventory without hosts.
fn default_inventory(directory: &Path) -> Inventory {
    Inventory {
        cluster: Cluster::default(),
        hosts: Vec::new(),
        services: Vec::new(),
        default_gateway: default_host(directory),
        default_monitor: default_host(directory),
        guard: Guard { spread: None, max_lag_slots: 1_000 },
        security: Default::default(),
        tls: None,
        users: Vec::new(),
        passwords_file: None,
        monitoring: Monitoring {
            scrape_interval: Duration::from_secs(5),
            queues: Vec::new(),
            alerts: Alerts::default(),
        },
        backup: None,
        max_parallel: 64,
        origin: String::new(),
        text: String::new(),
        warnings: Problems::default(),
    }
}

fn read_guard(table: &Section<'_>, guard: &mut Guard) {
    guard.spread = table.parsed("spread", word);
    set(&mut guard.max_lag_slots, table.integer("max_lag_slots", 0..=i64::MAX.into()));
}

/// Reads `[security]` and the users, or sets their defaults. Returns whether there is a `tls` key.
fn read_security(root: &Section<'_>, inventory: &mut Inventory, directory: &Path) -> bool {
    let automatic = Tls::automatic(directory.join(format!("{}.ca.pem", inventory.cluster.name)));
    inventory.tls = Some(automatic.clone());
    let has_tls_key = root.table("security", |table| {
        inventory.security = config::Security::read(table);
        inventory.tls = tls::read(table, automatic, |text| resolve_local_path(text, directory));
        inventory.passwords_file =
            table.parsed("environment", |text| Ok(resolve_local_path(text, directory)));
        table.get("tls").is_some()
    });
    inventory.users = user::read(root, inventory.passwords_file.is_some());
    has_tls_key.unwrap_or(false)
}

/// Reads `[monitoring]`. Returns the monitor, if there is one, and its table.
fn read_monitoring<'a>(
    table: &Section<'a>,
    inventory: &mut Inventory,
    directory: &Path,
) -> Option<(Host, &'a Spanned)> {
    set(&mut inventory.monitoring.scrape_interval, table.parsed("scrape_interval", duration));
    inventory.monitoring.queues = config::read_queues(table);
    let defaults = &inventory.default_monitor;
    let read =
        |table: &Section<'a>| Some((read_monitor(table, defaults, directory)?, table.content));
    let monitor = table.table("host", read).flatten();
    let settings = monitor.as_ref().and_then(|(host, _)| host.monitor());
    let read = |table: &Section<'_>| {
        alerts::read(table, settings, |text| resolve_local_path(text, directory))
    };
    set(&mut inventory.monitoring.alerts, table.table("alerts", read));
    monitor
}

/// Returns an error if the inventory lists too many hosts or gateways.
fn count_error(root: &Section<'_>) -> Option<Problem> {
    let lists = [("host", HOSTS_MAX), ("gateway", GATEWAYS_MAX)];
    // Request both keys first, because a key that is never requested is reported as unknown.
    for (list, key, count_max) in lists.map(|(key, count_max)| (root.get(key), key, count_max)) {
        if let Some(first_surplus) = list.and_then(|list| list.items().get(count_max)) {
            let message = format!("an inventory can have at most {count_max} {key}s");
            let problem = Problem::error(&first_surplus.span, message);
            return Some(problem.hint("use a separate inventory for each cluster"));
        }
    }
    None
}

fn read_cluster(table: &Section<'_>, directory: &Path) -> Cluster {
    table.require(&["name"]);
    let mut cluster = Cluster::default();
    set(&mut cluster.name, table.parsed("name", validate::cluster_name));
    cluster.release = table.parsed("release", |text| {
        let version = text.strip_prefix('v').unwrap_or(text).parse();
        version.map_err(|_| "write all three numbers, as `paxosctl --version` does".to_owned())
    });
    set(&mut cluster.config, table.parsed("config", |text| config_choice(text, directory)));
    set(
        &mut cluster.binary,
        table.parsed("binary", |text| Ok(Binary::File(resolve_local_path(text, directory)))),
    );
    cluster
}

fn config_choice(text: &str, directory: &Path) -> Result<ConfigChoice, String> {
    if config::is_path(text) {
        return Ok(ConfigChoice::File(resolve_local_path(text, directory)));
    }
    word(text).map(ConfigChoice::Preset).map_err(|_| {
        "write the name of a preset, or the path of a TOML file relative to the inventory"
            .to_owned()
    })
}

/// Returns a host with all settings at their defaults.
fn default_host(directory: &Path) -> Host {
    Host {
        name: String::new(),
        id: Host::NO_ID,
        declared_id: None,
        address: String::new(),
        advertise: String::new(),
        listen: Ipv4Addr::UNSPECIFIED.into(),
        member_role: Role::Voter,
        labels: BTreeMap::new(),
        client_port: 6_379,
        peer_port: 7_380,
        http_port: 7_381,
        deploy_dir: "/opt/paxos".into(),
        data_dir: "/var/lib/paxos".into(),
        supervisor: Supervisor::Auto,
        ssh: Ssh::new(directory.join("known_hosts")),
        limits: Limits::default(),
        role_settings: RoleSettings::Node,
    }
}

/// Returns the defaults for a gateway or monitor. It inherits `ssh` and `supervisor` from
/// `[defaults]`, and its directories are siblings of the default node directories.
fn default_service(defaults: &Host, cluster: &str, kind: &str) -> Host {
    let sibling_dir = |path: &Path| {
        let name = path.file_name().unwrap_or_default().display();
        path.with_file_name(format!("{name}-{cluster}-{kind}"))
    };
    Host {
        listen: Ipv4Addr::LOCALHOST.into(),
        deploy_dir: sibling_dir(&defaults.deploy_dir),
        data_dir: sibling_dir(&defaults.data_dir),
        limits: Limits::default(),
        ..defaults.clone()
    }
}

fn default_gateway(defaults: &Host, cluster: &str) -> Host {
    Host {
        client_port: 6_379,
        http_port: 7_383,
        role_settings: RoleSettings::Gateway {
            hold: Duration::from_secs(15),
            memory_bytes: 1 << 30,
            has_socket: false,
        },
        ..default_service(defaults, cluster, "gateway")
    }
}

fn default_monitor(defaults: &Host, cluster: &str) -> Host {
    Host {
        name: "monitor".to_owned(),
        http_port: 7_384,
        role_settings: RoleSettings::Monitor(DEFAULT_MONITOR),
        ..default_service(defaults, cluster, "monitor")
    }
}

/// Reads the settings that are allowed both in `[defaults]` and in a host's table.
fn read_node_settings(table: &Section<'_>, host: &mut Host) {
    set(&mut host.client_port, table.integer("client_port", PORT));
    set(&mut host.peer_port, table.integer("peer_port", PORT));
    read_common_settings(table, host);
}

/// Reads the settings that nodes, gateways and monitors have in common.
fn read_common_settings(table: &Section<'_>, host: &mut Host) {
    set(&mut host.http_port, table.integer("http_port", PORT));
    set(&mut host.deploy_dir, table.parsed("deploy_dir", validate::host_dir));
    set(&mut host.data_dir, table.parsed("data_dir", validate::host_dir));
    set(&mut host.supervisor, table.word("supervisor"));
    table.table("limits", |limits| {
        set(&mut host.limits.memory_max, limits.parsed("memory_max", size).map(Some));
        set(&mut host.limits.nofile, limits.integer("nofile", 1_024..=1 << 30).map(Some));
    });
}

/// Overrides fields in `ssh` with any values that the table sets.
fn read_ssh(table: &Section<'_>, ssh: &mut Ssh, directory: &Path) {
    let path = |key| table.parsed(key, |text| Ok(resolve_local_path(text, directory)));
    set(&mut ssh.user, table.parsed("user", validate::login).map(Some));
    set(&mut ssh.port, table.integer("port", PORT).map(Some));
    set(&mut ssh.identity_file, path("identity_file").map(Some));
    set(&mut ssh.jump, table.list("jump", validate::jump));
    set(&mut ssh.known_hosts, path("known_hosts"));
    set(&mut ssh.sudo, table.boolean("sudo").map(Some));
    set(&mut ssh.host_keys, table.word("host_keys"));
    set(&mut ssh.connect_timeout, table.parsed("connect_timeout", duration));
}

/// Reads a `[[host]]` table. Returns `None` if its name or address is missing or invalid.
fn read_host(table: &Section<'_>, defaults: &Host, directory: &Path) -> Option<Host> {
    table.require(&["name", "address"]);
    let name = table.parsed("name", validate::host_name);
    let declared_id = table.integer("id", 1..=u32::MAX.into());
    let address = table.parsed("address", validate::address);
    let advertise = table.parsed("advertise", validate::address);
    let listen = table.parsed("listen", |text| {
        text.parse::<IpAddr>()
            .map_err(|_| "a node's listen address must be an IP address".to_owned())
    });
    let mut host = defaults.clone();
    set(&mut host.member_role, table.word("role"));
    host.labels = read_labels(table);
    read_node_settings(table, &mut host);
    table.table("ssh", |ssh| read_ssh(ssh, &mut host.ssh, directory));
    let (name, address) = (name?, address?);
    let advertise = advertise.unwrap_or_else(|| address.clone());
    let listen = listen.unwrap_or_else(|| default_listen_address(&advertise));
    Some(Host { name, declared_id, address, advertise, listen, ..host })
}

/// Reads the keys that gateways and the monitor have in common. The name stays empty if it is missing.
fn read_gateway_or_monitor(table: &Section<'_>, mut host: Host, directory: &Path) -> Option<Host> {
    table.require(&["address"]);
    let address = table.parsed("address", validate::address);
    let advertise = table.parsed("advertise", validate::address);
    let ip = |text: &str| text.parse().map_err(|_| "write an IP address of this host".to_owned());
    set(&mut host.name, table.parsed("name", validate::host_name));
    set(&mut host.listen, table.parsed("listen", ip));
    host.labels = read_labels(table);
    read_common_settings(table, &mut host);
    table.table("ssh", |ssh| read_ssh(ssh, &mut host.ssh, directory));
    host.address = address?;
    host.advertise = advertise.unwrap_or_else(|| host.address.clone());
    Some(host)
}

/// Reads a `[[gateway]]` table. The default name is derived from the address. Returns `None` if the
/// address is missing or invalid.
fn read_gateway(table: &Section<'_>, defaults: &Host, directory: &Path) -> Option<Host> {
    let mut host = defaults.clone();
    set(&mut host.client_port, table.integer("client_port", PORT));
    if let RoleSettings::Gateway { hold, memory_bytes, has_socket } = &mut host.role_settings {
        let parse_memory = |text: &str| match size(text)? {
            bytes if bytes < 4 << 20 => Err("write at least 4M".to_owned()),
            bytes => Ok(bytes),
        };
        set(hold, table.parsed("hold", duration));
        set(memory_bytes, table.parsed("memory", parse_memory));
        set(has_socket, table.boolean("socket"));
    }
    let mut host = read_gateway_or_monitor(table, host, directory)?;
    if host.name.is_empty() {
        // Derive the default name from the address. A name based on the list index would change
        // when another gateway is removed.
        let is_special = |c: char| !c.is_ascii_alphanumeric() && c != '.';
        host.name = format!("gw-{:.60}", host.address.to_lowercase().replace(is_special, "-"));
    }
    Some(host)
}

/// Reads `[monitoring.host]`. Returns `None` if the address is missing or invalid.
fn read_monitor(table: &Section<'_>, defaults: &Host, directory: &Path) -> Option<Host> {
    let absolute_path = |text: &str| match text.starts_with('/') {
        true => Ok(text.into()),
        false => Err("write the absolute path of a file on this host".to_owned()),
    };
    let mut custom_files = Vec::new();
    for kind in CustomFileKind::ALL {
        let paths = table.list(kind.key(), |text| Ok((kind, resolve_local_path(text, directory))));
        custom_files.extend(paths.unwrap_or_default());
    }
    let monitor = Monitor {
        prometheus_port: table
            .integer("prometheus_port", PORT)
            .unwrap_or(DEFAULT_MONITOR.prometheus_port),
        grafana_port: table.integer("grafana_port", PORT).unwrap_or(DEFAULT_MONITOR.grafana_port),
        alertmanager_port: table
            .integer("alertmanager_port", PORT)
            .unwrap_or(DEFAULT_MONITOR.alertmanager_port),
        alertmanager_config: table.parsed("alertmanager_config", absolute_path),
        alertmanagers: table.list("alertmanagers", |url| Ok(url.to_owned())).unwrap_or_default(),
        retention: table.parsed("retention", crate::validate::retention),
        custom_files,
    };
    let host = Host { role_settings: RoleSettings::Monitor(monitor), ..defaults.clone() };
    let host = read_gateway_or_monitor(table, host, directory)?;
    if host.advertise.parse::<IpAddr>().is_err() {
        let message = "the monitor must have an IP address, because the nodes grant access to \
             their metrics by IP address";
        let hint = "set `advertise` to the IP address from which this host connects to the nodes";
        table.findings.add(Problem::error(&table.content.span, message).hint(hint));
    }
    Some(host)
}

/// Reads a host's `labels`, and reports invalid names and values.
fn read_labels(table: &Section<'_>) -> BTreeMap<String, String> {
    let label = |(key, value): &(config::spanned::Key, Spanned)| {
        if let Err(why) = word(&key.name) {
            let message = format!("invalid label name {:?}", key.name);
            table.findings.add(Problem::error(&key.span, message).hint(why));
        }
        Some((key.name.clone(), table.parse(&format!("label {}", key.name), value, word)?))
    };
    table.entries("labels").iter().filter_map(label).collect()
}
