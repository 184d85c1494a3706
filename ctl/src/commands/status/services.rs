//! The gateways and the monitor in `paxosctl status`.

use std::collections::BTreeMap;
use std::time::Duration;

use api::format::{pluralize, sanitize_word};
use api::messages::{Message, Verb, message};
use api::service::{SiblingState, Status};
use deploy::remote::fleet::in_parallel;
use deploy::role;
use deploy::role::report::{Report, read_directly, read_through_ssh};
use hosts::{Host, Inventory};
use monitoring::health::{ClusterStatus, Health, State};
use monitoring::sample::Failure;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use super::{OUTPUT_MARGIN, log_in, monitor};
use crate::ui::{Cell, Style, View};

const COLUMNS: [&str; 5] = ["GATEWAY", "STATE", "RELEASE", "CLIENTS", "NODE"];
/// With more gateways than this, those in the same state share a row.
const ROWS_MAX: usize = 8;

#[derive(Default)]
pub(super) struct Services(Vec<ServiceReading>);

struct ServiceReading {
    host: Host,
    report: Result<Report, Failure>,
    /// True if the read timed out.
    timed_out: bool,
    /// The node to which the gateway routes new clients.
    node: Option<String>,
}

impl Services {
    /// Reads all gateways and the monitor concurrently: directly if possible, otherwise over ssh.
    pub(super) async fn read(inventory: &Inventory, with_ssh: bool, within: Duration) -> Services {
        let login_permits = Semaphore::new(inventory.max_parallel);
        let fetch_report = async |host: &Host| {
            if let Some(report) = read_directly(inventory, host).await {
                return Ok(report);
            }
            if !with_ssh {
                return Err(Failure::NoResponse("it cannot be read without ssh".to_owned()));
            }
            let _permit = login_permits.acquire().await;
            let report = read_through_ssh(&log_in(inventory, host).await?).await;
            report.map_err(|error| Failure::NoResponse(error.to_string()))
        };
        let read_in_time = async |host: &Host| {
            let report =
                tokio::time::timeout(within.saturating_sub(OUTPUT_MARGIN), fetch_report(host))
                    .await;
            let timed_out = report.is_err();
            let report = report.unwrap_or_else(|_| {
                Err(Failure::NoResponse("timed out waiting for a response".to_owned()))
            });
            let mut reading = ServiceReading { host: host.clone(), report, timed_out, node: None };
            let address = reading.status().and_then(|status| status.nodes.first());
            reading.node = address.map(|address| node_name(inventory, address));
            reading
        };
        let hosts = &inventory.services;
        Services(in_parallel(hosts.iter().collect(), hosts.len(), read_in_time).await)
    }

    /// Returns a reason why applications may fail even though all nodes are healthy.
    pub(super) fn client_impact(&self) -> Option<String> {
        let gateways = Vec::from_iter(self.0.iter().filter(|it| it.host.monitor().is_none()));
        let broken_count = gateways.iter().filter(|it| it.report.is_ok() && !it.is_ready()).count();
        if broken_count > 0 {
            let all = pluralize(gateways.len(), "gateway");
            return Some(format!("{broken_count} of {all} cannot serve clients"));
        }
        // A powered-off gateway machine runs no applications, so it affects no clients. But if all
        // of them appear to be off, that is unlikely to be intentional.
        let is_off = |it: &&ServiceReading| {
            it.timed_out || matches!(it.report, Err(Failure::Unreachable(_)))
        };
        if gateways.len() > 1 && gateways.iter().all(is_off) {
            return Some("no gateway is responding".to_owned());
        }
        let monitor = self.0.iter().find(|it| it.host.monitor().is_some())?;
        let alert = monitor.status()?.alerts.as_ref()?.critical.first()?;
        Some(format!("alert {:.60} is firing", sanitize_word(alert)))
    }

    /// Updates the verdict and the hints in `cluster`, which so far cover only the nodes, to
    /// account for the gateways and the monitor.
    pub(super) fn evaluate(&self, inventory: &Inventory, cluster: &mut ClusterStatus) {
        if cluster.verdict == Health::Healthy && self.client_impact().is_some() {
            cluster.verdict = Health::Degraded;
        }
        let mut members = inventory.clone();
        let is_non_member = |host: &Host| {
            cluster.rows.iter().any(|row| row.id == host.id && row.state == State::NonMember)
        };
        members.hosts.retain(|host| !is_non_member(host));
        let hints =
            Vec::from_iter(self.0.iter().flat_map(|reading| reading.hints(&members, cluster)));
        cluster.hints.extend(hints.into_iter().map(Into::into));
    }

    /// Returns the cluster status as JSON, with an additional field if there are gateways or a
    /// monitor.
    pub(super) fn json(&self, cluster: &ClusterStatus) -> Value {
        let mut json = json!(cluster);
        let of_host = |it: &ServiceReading| {
            json!({
                "name": it.host.name,
                "kind": it.host.role(),
                "state": it.state(),
                "status": it.status(),
                "error": it.report.as_ref().err().map(ToString::to_string),
            })
        };
        if !self.0.is_empty() {
            json["companions"] = self.0.iter().map(of_host).collect();
        }
        json
    }

    /// Adds a table of the gateways, and a line for the monitor.
    pub(super) fn show(&self, view: &mut View, is_wide: bool) {
        let (gateways, monitors): (Vec<_>, Vec<_>) =
            self.0.iter().partition(|it| it.host.monitor().is_none());
        let has_row_for_each = is_wide || gateways.len() <= ROWS_MAX;
        let mut groups: BTreeMap<_, Vec<&ServiceReading>> = BTreeMap::new();
        for (index, gateway) in gateways.into_iter().enumerate() {
            let release = gateway.status().map(|status| &status.release);
            // Gateways with equal keys share a row. Including the index makes each key unique.
            let key = (has_row_for_each.then_some(index), gateway.state(), release, &gateway.node);
            groups.entry(key).or_default().push(gateway);
        }
        if !self.0.is_empty() {
            view.empty_line();
        }
        if !groups.is_empty() {
            view.table(&COLUMNS, &["RELEASE"], groups.values().flat_map(|group| rows(group)));
        }
        for monitor in monitors {
            view.facts(monitor.status_cells());
        }
    }
}

fn node_name(inventory: &Inventory, address: &str) -> String {
    let node = inventory.hosts.iter().find(|node| node.client_endpoint() == address);
    node.map_or_else(|| sanitize_word(address), |node| node.name.clone())
}

/// Returns the table rows for a group of gateways: one main row, then one row for each state and
/// release of their sibling processes, such as old processes that are draining.
fn rows(group: &[&ServiceReading]) -> Vec<Vec<Cell>> {
    let mut client_counts = BTreeMap::<(&str, &str), usize>::new();
    for process in group.iter().filter_map(|it| it.status()).flat_map(|status| &status.siblings) {
        let state = match process.state {
            SiblingState::Draining => "draining",
            SiblingState::Accepting => "upgrading",
            SiblingState::Unresponsive => "no answer",
        };
        let count = client_counts.entry((state, &process.release)).or_default();
        *count = count.saturating_add(process.client_count);
    }
    let mut rows = vec![row(group)];
    for ((state, release), count) in client_counts {
        rows.push(vec![
            "".into(),
            state.into(),
            format!("{release:.30}").into(),
            count.to_string().into(),
        ]);
    }
    rows
}

/// Builds one table row for gateways that are in the same state, showing their total client count.
fn row(group: &[&ServiceReading]) -> Vec<Cell> {
    let first = group[0];
    let name =
        if group.len() == 1 { first.host.name.clone() } else { pluralize(group.len(), "gateway") };
    let mut cells = vec![name.into(), Cell::new(first.state(), first.style())];
    if let Some(status) = first.status() {
        let counts = group.iter().filter_map(|it| it.status()).map(|it| it.client_count);
        cells.push(format!("{:.30}", status.release).into());
        cells.push(counts.fold(0, usize::saturating_add).to_string().into());
        cells.push(first.node.as_deref().unwrap_or("-").into());
    }
    cells
}

impl ServiceReading {
    fn status(&self) -> Option<&Status> {
        match &self.report {
            Ok(Report::Running(status)) => Some(status),
            _ => None,
        }
    }

    /// Returns the state of this gateway or monitor, as shown in the table and in the JSON output.
    fn state(&self) -> &'static str {
        match &self.report {
            Ok(Report::Running(status)) if status.problem.is_none() => "ready",
            Ok(Report::Running(_)) => "not ready",
            Ok(Report::Unresponsive) => "no answer",
            Ok(Report::Stopped) => "down",
            Err(Failure::Unreachable(_)) => "unreachable",
            Err(_) => "unknown",
        }
    }

    fn is_ready(&self) -> bool {
        self.status().is_some_and(|it| it.problem.is_none())
    }

    fn style(&self) -> Style {
        if self.is_ready() { Style::Plain } else { Style::Bad }
    }

    /// Returns the parts of a monitor's status line.
    fn status_cells(&self) -> Vec<Cell> {
        let mut cells =
            vec![Cell::new(format!("{}: {}", self.host.name, self.state()), self.style())];
        cells.extend(self.status().into_iter().flat_map(monitor::status_cells));
        cells
    }

    /// Returns hints for this gateway or monitor. `members` is the inventory without the nodes that
    /// are not members.
    fn hints(&self, members: &Inventory, cluster: &ClusterStatus) -> Vec<Message> {
        let (name, kind) = (&self.host.name, self.host.role());
        let status = match &self.report {
            Ok(Report::Running(status)) => status,
            Ok(Report::Unresponsive) => {
                return vec![message!(
                    Verb::Logs.on(name),
                    " may show why a {kind} is not responding, and ",
                    Verb::Restart.on(name),
                    " restarts it"
                )];
            }
            Ok(Report::Stopped) => {
                return vec![message!(
                    Verb::Logs.on(name),
                    " shows why a {kind} is down, and ",
                    Verb::Start.on(name),
                    " starts it. If it was never deployed, run `up`"
                )];
            }
            Err(_) => {
                return vec![message!(Verb::Check.on(name), " shows why a {kind} cannot be read")];
            }
        };
        let mut hints = Vec::new();
        if let Some(problem) = &status.problem {
            hints.push(message!(
                "{name} is not ready: {problem:.200}; ",
                Verb::Logs.on(name),
                " has the details"
            ));
        }
        if self.host.monitor().is_some() {
            hints.extend(monitor::hints(name, status));
        } else if status.problem.is_some() && cluster.leader.is_some() {
            hints.push(message!(
                "the nodes are serving requests, but clients of {name} get errors: ",
                Verb::Check.on(name),
                " checks for a firewall"
            ));
        }
        for address in status.lossy_nodes.iter().take(members.hosts.len()) {
            let node = node_name(members, address);
            hints.push(message!(
                "{name} is avoiding {node:.60} because of packet loss: check the network between \
                 them"
            ));
        }
        if status.siblings.iter().any(|it| it.state != SiblingState::Accepting) {
            hints.push(message!(
                "a draining process serves its clients until they disconnect; ",
                Verb::Restart.on(name),
                " closes all connections immediately"
            ));
        }
        // The remaining hints need the current membership, which is unknown without a leader.
        if cluster.leader.is_none() {
            return hints;
        }
        if role::settings::access(members, &self.host)
            .is_ok_and(|it| it.revision != status.revision)
        {
            let outdated = if self.host.monitor().is_some() {
                "targets or receivers"
            } else {
                "members or CA"
            };
            hints.push(
                message!(
                    "{name} is missing the current {outdated}: `paxosctl up --no-restart` sends \
                     them"
                )
                .about(name),
            );
        }
        if cluster.rows.iter().all(|row| row.version.as_ref() != Some(&status.release)) {
            hints.push(message!(
                "a {kind} runs a different release than the nodes: `paxosctl up` upgrades it"
            ));
        }
        hints
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn gateway_that_times_out_counts_as_powered_off() {
        let text = "schema = 1\n[cluster]\nname = \"demo\"\n[[host]]\nname = \"app\"\nid = 1\n\
                    address = \"10.0.0.1\"\n";
        let mut inventory = hosts::parse(text, "demo.toml", std::path::Path::new("/")).unwrap();
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut host = inventory.hosts[0].clone();
        host.address = "127.0.0.1".to_owned();
        host.http_port = silent.local_addr().unwrap().port();
        for client_impact in [None, Some("no gateway is responding")] {
            inventory.services.push(host.clone());
            let services = Services::read(&inventory, false, Duration::ZERO).await;
            assert_eq!(services.client_impact().as_deref(), client_impact);
        }
    }
}
