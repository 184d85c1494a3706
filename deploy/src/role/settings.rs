//! Generates the files for a gateway or a monitor. They contain no secrets, because these hosts are
//! less trusted than nodes.
//!
//! All functions expect an inventory whose `hosts` contains only members.

use std::net::{Ipv4Addr, SocketAddr};

use api::format::{duration, mebibytes};
use api::receivers::{Mail, Receivers, Setting, redact_urls};
use api::service::{
    Access, ComponentSettings, GatewaySettings, HttpAccess, Kind, MonitorSettings, ScrapeTarget,
    Settings,
};
use hosts::{Host, Inventory, Monitor, Role, RoleSettings};
use serde::Serialize;

use crate::digest;
use crate::error::{Error, Result};

/// Returns the contents of the marker file that records which role and cluster own the deploy
/// directory.
pub fn owner_marker(inventory: &Inventory, host: &Host) -> String {
    format!("{} {}\n", host.role(), inventory.cluster.name)
}

/// Returns the settings and `access.toml` as one string, like a node's `node.toml`.
pub(crate) fn settings_toml(inventory: &Inventory, host: &Host) -> Result<String> {
    let service = match &host.role_settings {
        RoleSettings::Node => panic!("{} is a node, and needs a node.toml", host.name),
        &RoleSettings::Gateway { hold, memory_bytes, .. } => {
            let listen = SocketAddr::new(host.listen, host.client_port);
            Kind::Gateway(GatewaySettings { listen, socket: host.socket(), hold, memory_bytes })
        }
        RoleSettings::Monitor(monitor) => Kind::Monitor(monitor_settings(inventory, host, monitor)),
    };
    let settings = Settings {
        cluster: inventory.cluster.name.clone(),
        name: host.name.clone(),
        data_dir: host.data_dir.clone(),
        http: SocketAddr::new(host.http_listen(), host.http_port),
        service,
    };
    let (settings, access) = (to_toml(&settings)?, to_toml(&access(inventory, host)?)?);
    Ok(format!("{settings}\n[access]\n{}\n{access}", config::RELOADED_BELOW))
}

pub fn monitor_settings(inventory: &Inventory, host: &Host, monitor: &Monitor) -> MonitorSettings {
    MonitorSettings {
        components: ComponentSettings {
            prometheus: SocketAddr::new(host.listen, monitor.prometheus_port),
            grafana: SocketAddr::new(host.listen, monitor.grafana_port),
            scrape_interval: inventory.monitoring.scrape_interval,
        },
        // On loopback, it always requires the monitor's password.
        alertmanager: (Ipv4Addr::LOCALHOST, monitor.alertmanager_port).into(),
        alertmanager_config: monitor.alertmanager_config.clone(),
        retention: monitor.retention,
    }
}

/// Builds a gateway's or monitor's `access.toml` settings: the addresses that it connects to, and
/// who may read its endpoints. Fails if the CA file cannot be read or an Alertmanager URL is
/// invalid.
pub fn access(inventory: &Inventory, host: &Host) -> Result<Access> {
    let target = |host: &Host| scrape_target(host, host.http_endpoint());
    let parse_url = |url: &String| {
        let headline = "`alertmanagers` has an invalid URL";
        url.parse().map_err(|why: String| Error::usage(headline).because(why))
    };
    let access = match host.monitor() {
        Some(monitor) => Access {
            nodes: inventory.hosts.iter().map(target).collect(),
            gateways: inventory.gateways().map(target).collect(),
            alertmanagers: monitor.alertmanagers.iter().map(parse_url).collect::<Result<_>>()?,
            receivers: inventory.monitoring.alerts.receivers.clone(),
            ..Access::default()
        },
        None => Access {
            http: http_access(inventory, host),
            seeds: inventory.hosts.iter().map(Host::client_endpoint).collect(),
            has_tls: inventory.tls.is_some(),
            may_drop_tls: inventory.tls.is_none(),
            ca: read_ca(inventory)?,
            ..Access::default()
        },
    };
    with_revision(access)
}

fn http_access(inventory: &Inventory, gateway: &Host) -> HttpAccess {
    let machines = inventory.hosts.iter().chain([gateway]);
    // A name with a dot may be someone else's domain, because operators can choose any name.
    let name = Some(&gateway.name).filter(|name| !name.contains('.'));
    HttpAccess {
        scrape_from: inventory.security.scrape_from.clone(),
        hosts: machines.map(|host| host.advertise.clone()).collect(),
        aliases: name.into_iter().chain([&gateway.address]).cloned().collect(),
    }
}

/// Returns a monitor's `access.toml` with the inventory's scrape targets and the alert destinations
/// of `installed`.
pub(crate) fn access_with_receivers_of(
    inventory: &Inventory,
    host: &Host,
    installed: &Access,
) -> Result<String> {
    let Access { alertmanagers, receivers, .. } = installed.clone();
    to_toml(&with_revision(Access { alertmanagers, receivers, ..access(inventory, host)? })?)
}

fn with_revision(mut access: Access) -> Result<Access> {
    access.revision.clear();
    let revision = digest::name(&digest::of_bytes(to_toml(&access)?.as_bytes())).to_owned();
    Ok(Access { revision, ..access })
}

/// Returns the Prometheus scrape target for `host`. `address` is the HTTP address at which
/// Prometheus reaches it.
pub fn scrape_target(host: &Host, address: String) -> ScrapeTarget {
    let zone = host.labels.get("zone").cloned().unwrap_or_default();
    ScrapeTarget { node: host.name.clone(), host: host.address.clone(), zone, address }
}

/// Returns the node addresses in a service's `access.toml`.
pub(crate) fn nodes_in(Access { seeds, nodes, .. }: &Access) -> Vec<String> {
    seeds.iter().chain(nodes.iter().map(|target| &target.address)).cloned().collect()
}

/// The keys in [`named_values`] for the receivers that deliver alerts to a person.
pub(crate) const RECEIVERS: [&str; 5] =
    ["alertmanager_config", "alertmanagers", "alerts.webhook", "alerts.slack", "alerts.mail"];

/// Extracts the operator-chosen values from the output of [`settings_toml`], for plans and the
/// history. Omits the members and their CA, which are derived from the cluster rather than chosen.
/// Returns `None` for a node's settings.
pub(crate) fn named_values(text: &str) -> Option<Vec<(&'static str, String)>> {
    let (settings, access) = config::split_node_toml(text);
    let settings: Settings = toml::from_str(settings).ok()?;
    let mut values = vec![
        ("name", settings.name),
        ("data_dir", settings.data_dir.display().to_string()),
        ("listen.http", settings.http.to_string()),
    ];
    match settings.service {
        Kind::Gateway(service) => values.extend([
            ("role", Role::Gateway.to_string()),
            ("listen.client", service.listen.to_string()),
            ("socket", service.socket.unwrap_or_default().display().to_string()),
            ("hold", duration(service.hold.as_millis() as u64)),
            ("memory", mebibytes(service.memory_bytes)),
        ]),
        Kind::Monitor(service) => values.extend([
            ("role", Role::Monitor.to_string()),
            ("listen.prometheus", service.components.prometheus.to_string()),
            ("listen.grafana", service.components.grafana.to_string()),
            ("listen.alertmanager", service.alertmanager.to_string()),
            ("scrape_interval", duration(service.components.scrape_interval.as_millis() as u64)),
            (
                "retention",
                service.retention.map(|it| duration(it.as_millis() as u64)).unwrap_or_default(),
            ),
            (
                "alertmanager_config",
                service.alertmanager_config.unwrap_or_default().display().to_string(),
            ),
        ]),
    }
    let access: Access = toml::from_str(access).unwrap_or_default();
    let Receivers { webhook, slack, mail, heartbeat, proxy, no_proxy } = access.receivers;
    for (name, url) in [
        ("alerts.webhook", webhook),
        ("alerts.slack", slack),
        ("alerts.heartbeat", heartbeat),
        ("alerts.proxy", proxy),
    ] {
        values.extend(url.map(|url| (name, without_secret(&url))));
    }
    values.push(("alerts.no_proxy", no_proxy.join(", ")));
    values.extend(
        mail.map(|Mail { to, server, .. }| ("alerts.mail", format!("{to} through {server}"))),
    );
    let alertmanagers = access.alertmanagers.iter().map(|it| match it.url("") {
        url if url == redact_urls(&url) => url,
        url => without_secret(&Setting::Literal(url)),
    });
    values.push(("alertmanagers", Vec::from_iter(alertmanagers).join(", ")));
    values.push((
        "gateways",
        Vec::from_iter(access.gateways.into_iter().map(|it| it.node)).join(", "),
    ));
    values.retain(|(_, value)| !value.is_empty());
    Some(values)
}

/// Returns the URL for display. Its path can be a secret, so it is replaced with a short digest,
/// which still lets a plan show that the URL changed.
fn without_secret(url: &Setting) -> String {
    match url {
        Setting::Literal(url) => {
            format!("{} (digest {:.6})", redact_urls(url), digest::of_bytes(url.as_bytes()))
        }
        Setting::Variable(name) => format!("${name}"),
    }
}

/// Returns only the certificates from the `tls.ca` file, which may also contain the CA's private
/// key. Returns `None` if the inventory specifies no CA.
fn read_ca(inventory: &Inventory) -> Result<Option<String>> {
    if let Some(hosts::Certificates::Automatic { from_hosts: Some(certificate), .. }) =
        inventory.tls.as_ref().map(|tls| &tls.certificates)
    {
        return Ok(Some(certificate.clone()));
    }
    let Some(path) = inventory.tls.as_ref().and_then(|tls| tls.certificates.ca()) else {
        return Ok(None);
    };
    let error = || {
        Error::usage(format!("cannot read the CA {}", path.display()))
            .hint("get this file from another operator, for example with `git pull`")
    };
    let text = config::text::read_lossy(path).map_err(|cause| error().because(cause))?;
    let certificates = certificate::only_certificates(text.as_bytes());
    if certificates.is_empty() {
        return Err(error().because("the file contains no certificate"));
    }
    Ok(Some(certificates))
}

fn to_toml(value: &impl Serialize) -> Result<String> {
    toml::to_string(value).map_err(|cause| Error::usage("cannot write the settings").because(cause))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn webhook_path_is_hidden_but_a_change_to_it_is_visible() {
        let shown = |url: &str| without_secret(&Setting::Literal(url.to_owned()));
        let first = shown("https://ann:secret@hooks/secret1");
        assert!(first.starts_with("https://hooks ") && !first.contains("secret"), "{first}");
        assert_ne!(first, shown("https://ann:secret@hooks/secret2"));
    }
}
