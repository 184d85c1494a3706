//! Inventory checks that involve more than one value, such as port conflicts between two hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use config::reader::Findings;
use config::spanned::{Spanned, Value};
use config::{PeerSecurity, Problem, Span, VOTERS_MAX};

use crate::SshKeys;
use crate::model::{ConfigChoice, Host, is_same_address};
use crate::read::Draft;

/// The Linux limit on the length of a Unix socket path.
const SOCKET_PATH_BYTES_MAX: usize = 107;

/// A host together with the inventory tables that define it, so that messages can point to a
/// setting's position in the file.
struct HostWithSpans<'a> {
    host: &'a Host,
    table: &'a Spanned,
    defaults: Option<&'a Spanned>,
}

impl<'a> HostWithSpans<'a> {
    /// Returns the value from the host's table, falling back to `[defaults]`.
    fn configured_value(&self, key: &str) -> Option<&'a Spanned> {
        self.table.get(key).or_else(|| self.defaults?.get(key))
    }

    /// Returns a setting's span in the inventory file. Falls back to the host table's span if the
    /// setting is absent.
    fn span(&self, key: &str) -> &'a Span {
        &self.configured_value(key).unwrap_or(self.table).span
    }

    /// Returns a port setting's span in the inventory file. Falls back to the host table's span if
    /// the setting is missing or invalid, because the host then uses the default port.
    fn port_span(&self, key: &str, port: u16) -> &'a Span {
        let is_port = |item: &&Spanned| matches!(item.value, Value::Integer(n) if n == port.into());
        &self.configured_value(key).filter(is_port).unwrap_or(self.table).span
    }

    fn advertise_span(&self) -> &'a Span {
        &self.table.get("advertise").or(self.table.get("address")).unwrap_or(self.table).span
    }

    fn is_voter(&self) -> bool {
        self.host.is_voter()
    }
}

pub(crate) fn check(draft: &Draft<'_>, keys: SshKeys, findings: &Findings) {
    let hosts = hosts_with_spans(draft);
    check_names_and_ids(&hosts, findings);
    check_ports(&hosts, findings);
    check_dirs(&hosts, findings);
    check_sockets(&hosts, findings);
    let nodes = &hosts[..draft.inventory.hosts.len()];
    check_loopback(draft, nodes, findings);
    check_scrape_interval(draft, findings);
    if !draft.is_incomplete {
        check_voters(nodes, findings);
        check_spread(draft, findings);
    }
    if keys == SshKeys::Checked {
        check_identity_files(&hosts, findings);
    }
    check_config(draft, findings);
    check_ids_for_election(draft, nodes, findings);
}

/// With the preset `highest-id`, the ids determine the leader, so the operator must choose them.
fn check_ids_for_election(draft: &Draft<'_>, nodes: &[HostWithSpans<'_>], findings: &Findings) {
    if draft.inventory.cluster.config == ConfigChoice::Preset("highest-id".to_owned())
        && let Some(entry) = nodes.iter().find(|entry| entry.host.declared_id.is_none())
    {
        let message = format!("the preset highest-id needs an id for {}", entry.host.name);
        findings.add(Problem::error(entry.span("name"), message).hint("give each host an `id`"));
    }
}

fn hosts_with_spans<'a>(draft: &'a Draft<'a>) -> Vec<HostWithSpans<'a>> {
    let defaults = draft.root.get("defaults");
    let hosts = draft.inventory.all_hosts().zip(&draft.tables);
    hosts.map(|(host, table)| HostWithSpans { host, table, defaults }).collect()
}

/// Reports duplicate host names and node ids.
fn check_names_and_ids(hosts: &[HostWithSpans<'_>], findings: &Findings) {
    let mut names: BTreeMap<&str, &HostWithSpans<'_>> = BTreeMap::new();
    let mut ids: BTreeMap<u32, &HostWithSpans<'_>> = BTreeMap::new();
    let free_id = hosts.iter().map(|entry| entry.host.id).max().unwrap_or(0).saturating_add(1);
    for entry in hosts {
        let host = entry.host;
        if let Some(first) = names.insert(&host.name, entry) {
            let message = format!("two hosts have the name {}", host.name);
            let problem = Problem::error(entry.span("name"), message)
                .label("used again here")
                .conflict(first.span("name"), "already used here");
            findings.add(problem);
        }
        if host.is_node()
            && let Some(first) = ids.insert(host.id, entry)
        {
            let message = format!("two hosts have the id {}", host.id);
            let problem = Problem::error(entry.span("id"), message)
                .label(format!("used again by {}", host.name))
                .conflict(first.span("id"), format!("already used by {}", first.host.name))
                .hint(format!("id {free_id} is free; never reuse the id of a removed host"));
            findings.add(problem);
        }
    }
}

fn check_sockets(hosts: &[HostWithSpans<'_>], findings: &Findings) {
    for entry in hosts {
        let Some(path) = entry.host.socket() else { continue };
        let bytes = path.as_os_str().len();
        if bytes > SOCKET_PATH_BYTES_MAX {
            let message = format!("the socket path {} is too long", path.display());
            let problem = Problem::error(entry.span("socket"), message)
                .label(format!(
                    "it is {bytes} bytes long, but Linux allows at most {SOCKET_PATH_BYTES_MAX}"
                ))
                .hint("choose a shorter data_dir for this gateway");
            findings.add(problem);
        }
    }
}

/// Reports ports that one host uses twice, or that two hosts share.
fn check_ports(hosts: &[HostWithSpans<'_>], findings: &Findings) {
    for (position, entry) in hosts.iter().enumerate() {
        let own_ports = entry.host.ports();
        for (index, (key, port)) in own_ports.iter().enumerate() {
            if let Some((other, _)) = own_ports[..index].iter().find(|(_, other)| other == port) {
                let message = format!("host {} uses port {port} twice", entry.host.name);
                let problem = Problem::error(entry.span(key), message)
                    .label(format!("as {key}"))
                    .conflict(entry.span(other), format!("as {other}"));
                findings.add(problem);
            }
        }
        for other in &hosts[..position] {
            check_port_conflict(entry, other, findings);
        }
    }
}

/// Reports ports that two hosts would both use at the same address.
fn check_port_conflict(entry: &HostWithSpans<'_>, other: &HostWithSpans<'_>, findings: &Findings) {
    let (host, earlier) = (entry.host, other.host);
    let is_one_machine = host.shares_machine_with(earlier) && host.listen_overlaps(earlier);
    if !is_same_address(&host.advertise, &earlier.advertise) && !is_one_machine {
        return;
    }
    let conflicts = host.shared_ports(earlier);
    let Some((key, other_key, port)) = conflicts.first() else { return };
    // Point the error at both port settings. If both come from the same line in `[defaults]`, point
    // it at the two addresses instead.
    let mut spans = [entry.port_span(key, *port), other.port_span(other_key, *port)];
    if spans[0] == spans[1] {
        spans = [entry.span("address"), other.span("address")];
    }
    let numbers: Vec<String> = conflicts.iter().map(|(.., port)| port.to_string()).collect();
    let message = format!(
        "hosts {} and {} would both listen on port {} of {}",
        earlier.name,
        host.name,
        numbers.join(", "),
        host.advertise
    );
    let highest_port = earlier.ports().into_iter().map(|(_, port)| port).max().unwrap_or_default();
    let keys = if host.is_node() {
        "client_port, peer_port and http_port".to_owned()
    } else {
        Vec::from_iter(conflicts.iter().map(|(key, ..)| *key)).join(" and ")
    };
    let problem = Problem::error(spans[0], message)
        .label(host.name.clone())
        .conflict(spans[1], earlier.name.clone())
        .hint(format!(
            "use different ports for {} ({keys} above {highest_port}), or another address",
            host.name
        ));
    findings.add(problem);
}

/// Reports overlapping directories, within a host or between hosts on the same machine.
fn check_dirs(hosts: &[HostWithSpans<'_>], findings: &Findings) {
    for (position, entry) in hosts.iter().enumerate() {
        let host = entry.host;
        // `deploy_dir` must not be inside the data directory, because `destroy` deletes that
        // directory entirely.
        if host.deploy_dir.starts_with(&host.data_dir) {
            let message = format!("host {}: deploy_dir is inside data_dir", host.name);
            let problem = Problem::error(entry.span("deploy_dir"), message)
                .label(host.deploy_dir.display().to_string())
                .conflict(entry.span("data_dir"), host.data_dir.display().to_string())
                .hint(
                    "use separate directories, or removing the data would also remove the binaries",
                );
            findings.add(problem);
        }
        for other in &hosts[..position] {
            if host.shares_machine_with(other.host) {
                check_dir_conflict(entry, other, findings);
            }
        }
    }
}

/// Reports an error if two hosts on the same machine have identical or nested directories.
fn check_dir_conflict(entry: &HostWithSpans<'_>, other: &HostWithSpans<'_>, findings: &Findings) {
    for (key, own) in named_dirs(entry.host) {
        for (other_key, theirs) in named_dirs(other.host) {
            let relation = match (own.starts_with(theirs), theirs.starts_with(own)) {
                (true, true) => "is",
                (true, false) => "is inside",
                (false, true) => "contains",
                (false, false) => continue,
            };
            let message = format!(
                "on the same machine, {key} of {} {relation} {other_key} of {}",
                entry.host.name, other.host.name
            );
            let mut spans = [entry.span(key), other.span(other_key)];
            if spans[0] == spans[1] {
                spans = [&entry.table.span, &other.table.span];
            }
            let problem = Problem::error(spans[0], message)
                .label(own.display().to_string())
                .conflict(spans[1], theirs.display().to_string())
                .hint(format!("use different directories for {}", entry.host.name));
            findings.add(problem);
        }
    }
}

fn named_dirs(host: &Host) -> [(&'static str, &Path); 2] {
    [("deploy_dir", &host.deploy_dir), ("data_dir", &host.data_dir)]
}

/// If any node is on another machine, rejects loopback addresses and peer connections without TLS.
fn check_loopback(draft: &Draft<'_>, hosts: &[HostWithSpans<'_>], findings: &Findings) {
    let local = hosts.iter().find(|entry| entry.host.is_loopback());
    let Some(remote) = hosts.iter().find(|entry| !entry.host.is_loopback()) else { return };
    let remote = remote.advertise_span();
    if draft.inventory.monitor_host().is_some_and(Host::is_loopback) {
        let message =
            "the nodes would deny the monitor access, because it advertises a loopback address";
        let hint = "set `advertise` to the IP address from which the monitor connects to the nodes";
        findings.add(
            Problem::warning(draft.root.span_of("monitoring.host.address"), message).hint(hint),
        );
    }
    if let Some(local) = local {
        let name = &local.host.name;
        let message = format!(
            "peers would connect to {name} at {}, but that address means a different machine on \
             each host",
            local.host.advertise
        );
        let problem = Problem::error(local.advertise_span(), message)
            .label("only this machine can reach this address")
            .conflict(remote, "this host is on another machine")
            .hint(format!(
                "set `advertise` in the inventory to an address of {name} that the other hosts can \
                 reach"
            ));
        findings.add(problem);
    }
    if draft.inventory.security.peers == PeerSecurity::Plain {
        let message = "peers = \"plain\" is allowed only if all hosts have loopback addresses";
        let problem = Problem::error(draft.root.span_of("security.peers"), message)
            .label("anyone who can reach a peer port could join the cluster")
            .conflict(remote, "this host is on another machine")
            .hint("write peers = \"tls\"; the nodes create their own keys, so no certificates are needed");
        findings.add(problem);
    }
}

/// Reports ssh keys that are missing or accessible to other users. A key in `[defaults]` is
/// reported only once.
fn check_identity_files(hosts: &[HostWithSpans<'_>], findings: &Findings) {
    let mut seen: BTreeSet<(&Path, usize)> = BTreeSet::new();
    for entry in hosts {
        let Some(path) = entry.host.ssh.identity_file.as_deref() else { continue };
        let span = entry.span("ssh.identity_file");
        if !seen.insert((path, span.start)) {
            continue;
        }
        let shown = path.display();
        let problem = match std::fs::metadata(path) {
            Err(error) => Problem::error(span, format!("cannot read the ssh key {shown}: {error}"))
                .hint(
                    "remove `identity_file` from the inventory to use your ssh-agent and \
                     ~/.ssh/config",
                ),
            Ok(file) if file.permissions().mode() & 0o077 != 0 => Problem::error(
                span,
                format!("ssh will reject the key {shown}, because other users can read it"),
            )
            .label(format!("mode {:04o}", file.permissions().mode() & 0o7777))
            .hint(format!("run `chmod 600 {shown}`")),
            Ok(_) => continue,
        };
        findings.add(problem);
    }
}

/// Reports a `cluster.config` that names an unknown preset or a missing file.
fn check_config(draft: &Draft<'_>, findings: &Findings) {
    let span = draft.root.span_of("cluster.config");
    match &draft.inventory.cluster.config {
        ConfigChoice::Preset(name) if !config::preset_names().contains(&name.as_str()) => {
            findings.add(config::unknown_preset(name, span));
        }
        ConfigChoice::File(path) if !path.is_file() => {
            let problem = Problem::error(span, format!("there is no file {}", path.display()));
            let hint = "write an absolute path, or a path relative to the inventory's directory";
            findings.add(problem.hint(hint));
        }
        _ => {}
    }
}

/// Warns about a long scrape interval. Some alert rules compute a rate over one minute, which needs
/// two samples per minute.
fn check_scrape_interval(draft: &Draft<'_>, findings: &Findings) {
    if draft.inventory.monitoring.scrape_interval > Duration::from_secs(30) {
        let span = draft.root.span_of("monitoring.scrape_interval");
        let message = "scrape_interval is longer than 30 s, so some alerts never fire";
        findings.add(Problem::warning(span, message).hint("write at most `30s`"));
    }
}

/// Rejects a cluster with no voters or too many. Warns about a single voter or an even number of
/// voters.
fn check_voters(hosts: &[HostWithSpans<'_>], findings: &Findings) {
    let count = hosts.iter().filter(|entry| entry.is_voter()).count();
    let Some(last_voter) = hosts.iter().rfind(|entry| entry.is_voter()) else {
        if let Some(first) = hosts.first() {
            let message = "no host is a voter, but the cluster needs at least one";
            let hint = "write role = \"voter\" for at least one host, preferably for three";
            findings.add(Problem::error(&first.table.span, message).hint(hint));
        }
        return;
    };
    let span = last_voter.span("name");
    if count > VOTERS_MAX {
        let message = format!("there are {count} voters, but at most {VOTERS_MAX} are supported");
        let hint = "write role = \"learner\" for some hosts; learners replicate all data but do not slow \
             down writes";
        findings.add(Problem::error(span, message).hint(hint));
    } else if count == 1 {
        let message = "there is only one voter, so the cluster stops when this host fails";
        let problem = Problem::warning(span, message);
        findings
            .add(problem.hint("use three voters, so that the cluster survives the loss of one"));
    } else if count.is_multiple_of(2) {
        let (fewer, more) = (count - 1, count + 1);
        let message = format!(
            "{count} voters tolerate the loss of {}, the same as {fewer} voters: the extra voter \
             only adds cost",
            fewer / 2
        );
        let hint = format!("use {fewer} or {more} voters, or make one a learner");
        findings.add(Problem::warning(span, message).hint(hint));
    }
}

/// Warns if the failure of one zone or rack (`guard.spread`) would cause a loss of quorum.
fn check_spread(draft: &Draft<'_>, findings: &Findings) {
    let Some(label) = &draft.inventory.guard.spread else { return };
    let span = draft.root.span_of("guard");
    let voters: Vec<&Host> = draft.inventory.voters().collect();
    let unlabeled = voters.iter().filter(|host| !host.labels.contains_key(label));
    let unlabeled: Vec<&str> = unlabeled.map(|host| host.name.as_str()).collect();
    if !unlabeled.is_empty() {
        let message =
            format!("spread = \"{label}\", but this label is missing for {}", unlabeled.join(", "));
        let hint = format!("write labels = {{ {label} = \"…\" }} for every voter");
        findings.add(Problem::warning(span, message).hint(hint));
        return;
    }
    let mut voters_by_value: BTreeMap<&str, usize> = BTreeMap::new();
    for host in &voters {
        *voters_by_value.entry(host.labels[label].as_str()).or_default() += 1;
    }
    let quorum = voters.len() / 2 + 1;
    let Some((value, size)) = voters_by_value.iter().max_by_key(|(_, size)| **size) else { return };
    if voters.len() > 1 && voters.len() - size < quorum {
        let message = if *size == voters.len() {
            format!("all voters have {label} = \"{value}\"")
        } else {
            format!("{size} of {} voters have {label} = \"{value}\"", voters.len())
        };
        let size_max = voters.len() - quorum;
        let problem = Problem::warning(span, message)
            .label(format!("if this {label} fails, the cluster loses quorum"))
            .hint(format!("place the voters so that no {label} has more than {size_max} of them"));
        findings.add(problem);
    }
}
