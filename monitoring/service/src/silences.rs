//! Alertmanager silences for planned stops.
//!
//! Alertmanager is the only record of them. A silence belongs to `paxosctl` if its `createdBy` says
//! so, and its matchers tell what it covers.

use std::collections::BTreeSet;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, bail, ensure};
use api::admin::SilenceChange;
use api::alertmanager::Alertmanager;
use api::receivers::TEST_ALERT;
use api::service::{Access, MonitorSettings, ScrapeTarget};
use api::silence::{Scope, Silence};
use futures_util::future::join_all;
use monitoring::date;
use monitoring::monitor::alertmanager::INHIBITOR_ALERT;
use regex_lite::Regex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use service::Runner;
use tokio::time::sleep;

use super::{accepts_connections, direct_alerts, read_password, web};

const CREATOR: &str = "paxosctl";
const QUORUM_LOST: &str = "PaxosQuorumLost";
const ALL_GATEWAYS_DOWN: &str = "PaxosAllGatewaysDown";
const SILENCES_PATH: &str = "/api/v2/silences";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time for the running monitor to show a change in its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Matcher {
    name: String,
    value: String,
    is_regex: bool,
    is_equal: bool,
}

/// An active silence in one Alertmanager.
struct Entry {
    id: String,
    scope: Scope,
    /// See [`Silence::name`].
    name: String,
    ends_at: SystemTime,
    hides_outage: bool,
}

/// Returns the matchers for the alerts that a planned stop causes, and for no others. In
/// particular, only a stop of the whole cluster covers the alerts about the quorum.
fn matchers(cluster: &str, scope: Scope, name: &str) -> Vec<Matcher> {
    let is = |label: &str, value: &str| Matcher {
        name: label.to_owned(),
        value: value.to_owned(),
        is_regex: false,
        is_equal: true,
    };
    let alerts = |pattern: &str| Matcher { is_regex: true, ..is("alertname", pattern) };
    let mut matchers = match scope {
        Scope::Node => vec![is("node", name), alerts("PaxosNodeDown|PaxosFollowerLagging")],
        Scope::Gateway => vec![is("gateway", name), alerts("PaxosGatewayDown|PaxosGatewayDead")],
        Scope::AllGateways => vec![is("alertname", ALL_GATEWAYS_DOWN)],
        Scope::Cluster => {
            let exceptions =
                format!("PaxosStateDivergence|PaxosMonitorBlind|{TEST_ALERT}|{INHIBITOR_ALERT}");
            vec![alerts("Paxos.+"), Matcher { is_equal: false, ..alerts(&exceptions) }]
        }
        Scope::Other => unreachable!("paxosctl does not create other silences"),
    };
    matchers.push(is("cluster", cluster));
    matchers
}

impl Entry {
    /// Parses an item of Alertmanager's list. Returns `None` unless the silence is active.
    fn parse(json: &Value, cluster: &str) -> Option<Entry> {
        if json["status"]["state"] != "active" {
            return None;
        }
        let matchers = Vec::<Matcher>::deserialize(&json["matchers"]).ok()?;
        let value_of =
            |label| matchers.iter().find(|it| it.name == label).map(|it| it.value.clone());
        let (scope, name) = if json["createdBy"] != CREATOR {
            (Scope::Other, Vec::from_iter(matchers.iter().map(Matcher::text)).join(" "))
        } else if let Some(node) = value_of("node") {
            (Scope::Node, node)
        } else if let Some(gateway) = value_of("gateway") {
            (Scope::Gateway, gateway)
        } else if value_of("alertname")? == ALL_GATEWAYS_DOWN {
            (Scope::AllGateways, String::new())
        } else {
            (Scope::Cluster, String::new())
        };
        let ends_at = date::parse(json["endsAt"].as_str()?)?;
        let hides_outage = hides_outage(&matchers, cluster);
        Some(Entry { id: json["id"].as_str()?.to_owned(), scope, name, ends_at, hides_outage })
    }

    /// Returns whether the planned stop is over. A host that has left the inventory counts as
    /// running.
    async fn is_obsolete(&self, access: &Access) -> bool {
        let is_running =
            async |targets: &[ScrapeTarget]| match targets.iter().find(|it| it.node == self.name) {
                Some(target) => accepts_connections(&target.address).await,
                None => true,
            };
        match self.scope {
            Scope::Node => is_running(&access.nodes).await,
            Scope::Gateway => is_running(&access.gateways).await,
            Scope::AllGateways => count_running(&access.gateways).await > 0,
            Scope::Cluster => 2 * count_running(&access.nodes).await > access.nodes.len(),
            Scope::Other => false,
        }
    }
}

/// Returns whether a silence with these matchers covers the alert for a lost quorum. That alert
/// inhibits its symptoms even while it is silenced, so nothing else would be sent either.
fn hides_outage(matchers: &[Matcher], cluster: &str) -> bool {
    let label = |name: &str| match name {
        "alertname" | "outage" => QUORUM_LOST,
        "severity" => "critical",
        "cluster" => cluster,
        _ => "",
    };
    matchers.iter().all(|matcher| matcher.accepts(label(&matcher.name)))
}

impl Matcher {
    /// A pattern that only Alertmanager can compile is assumed to match nothing.
    fn accepts(&self, value: &str) -> bool {
        let is_match = match self.is_regex {
            true => Regex::new(&format!("^(?:{})$", self.value)).is_ok_and(|it| it.is_match(value)),
            false => self.value == value,
        };
        is_match == self.is_equal
    }

    fn text(&self) -> String {
        let operator = match (self.is_equal, self.is_regex) {
            (true, false) => "=",
            (true, true) => "=~",
            (false, false) => "!=",
            (false, true) => "!~",
        };
        format!("{}{operator}{}", self.name, self.value)
    }
}

async fn count_running(targets: &[ScrapeTarget]) -> usize {
    let probes = join_all(targets.iter().map(|target| accepts_connections(&target.address))).await;
    probes.into_iter().filter(|is_running| *is_running).count()
}

/// The silences of one cluster in one Alertmanager.
struct Client<'a> {
    alertmanager: &'a Alertmanager,
    cluster: &'a str,
    /// Whether other clusters may use this Alertmanager. If not, all its silences are relevant.
    is_shared: bool,
}

fn clients<'a>(
    cluster: &'a str,
    own: Option<&'a Alertmanager>,
    others: &'a [Alertmanager],
) -> Vec<Client<'a>> {
    let own = own.map(|alertmanager| Client { alertmanager, cluster, is_shared: false });
    let shared =
        others.iter().map(|alertmanager| Client { alertmanager, cluster, is_shared: true });
    own.into_iter().chain(shared).collect()
}

impl Client<'_> {
    async fn get_list(&self, path: &str) -> Result<Vec<Value>> {
        let mut url = self.alertmanager.url(path);
        if self.is_shared {
            url += &format!("?filter={}", web::encode(&format!("cluster={:?}", self.cluster)));
        }
        Ok(serde_json::from_str(&web::get(url).await?)?)
    }

    async fn entries(&self) -> Result<Vec<Entry>> {
        let list = self.get_list(SILENCES_PATH).await?;
        Ok(list.iter().filter_map(|json| Entry::parse(json, self.cluster)).collect())
    }

    /// Like [`Client::entries`], but also returns the silences in a shared Alertmanager that hide an
    /// outage of this cluster without naming it.
    async fn relevant_entries(&self) -> Result<Vec<Entry>> {
        let mut entries = self.entries().await?;
        if self.is_shared {
            let all = Client { is_shared: false, ..*self }.entries().await.unwrap_or_default();
            entries.extend(all.into_iter().filter(|entry| entry.hides_outage));
        }
        Ok(entries)
    }

    /// Creates silences, and removes the previous ones for the same hosts.
    async fn replace(
        &self,
        subjects: &[(Scope, &str)],
        ends_at: SystemTime,
        operator: &str,
    ) -> Result<()> {
        let previous = self.entries().await?;
        for &(scope, name) in subjects {
            let silence = json!({
                "matchers": matchers(self.cluster, scope, name),
                "startsAt": date::rfc3339(SystemTime::now()),
                "endsAt": date::rfc3339(ends_at),
                "createdBy": CREATOR,
                "comment": format!("Planned stop by {operator}. `paxosctl start` removes this silence."),
            });
            web::post(self.alertmanager.url(SILENCES_PATH), silence.to_string()).await?;
            for entry in previous.iter().filter(|it| it.scope == scope && it.name == name) {
                self.remove(entry).await?;
            }
        }
        Ok(())
    }

    async fn remove(&self, entry: &Entry) -> Result<()> {
        let path = format!("/api/v2/silence/{}", web::encode(&entry.id));
        web::delete(self.alertmanager.url(&path)).await.map(drop)
    }

    async fn silence_hosts(
        &self,
        access: &Access,
        names: &[String],
        ends_at: SystemTime,
        operator: &str,
    ) -> Result<()> {
        let mut subjects = Vec::new();
        for (scope, targets) in [(Scope::Node, &access.nodes), (Scope::Gateway, &access.gateways)] {
            let selected = targets.iter().filter(|target| names.contains(&target.node));
            subjects.extend(selected.map(|target| (scope, target.node.as_str())));
        }
        self.replace(&subjects, ends_at, operator).await?;
        // Earlier commands may have stopped the other gateways.
        let entries = self.entries().await?;
        let end_of = |gateway: &ScrapeTarget| {
            let own =
                entries.iter().find(|it| it.scope == Scope::Gateway && it.name == gateway.node);
            own.map(|entry| entry.ends_at)
        };
        // `None` sorts first, so there is no end unless every gateway is silenced.
        match access.gateways.iter().map(end_of).min().flatten() {
            Some(first_end) if access.gateways.len() > 1 => {
                self.replace(&[(Scope::AllGateways, "")], first_end, operator).await
            }
            _ => Ok(()),
        }
    }

    async fn alerts_silenced_by(&self, entries: &[&Entry]) -> Result<Vec<Value>> {
        let mut alerts = self.get_list(direct_alerts::PATH).await?;
        alerts.retain(|alert| {
            let mut ids = alert["status"]["silencedBy"].as_array().into_iter().flatten();
            ids.any(|id| entries.iter().any(|entry| *id == entry.id))
        });
        Ok(alerts)
    }

    /// Removes the silences of hosts that are running again. First gives their alerts `timeout` to
    /// resolve, because Alertmanager would otherwise send them.
    async fn expire(&self, access: &Access, timeout: Duration) -> Result<()> {
        let entries = self.entries().await?;
        let verdicts = join_all(entries.iter().map(|entry| entry.is_obsolete(access))).await;
        let obsolete = entries.iter().zip(verdicts).filter(|(_, is_obsolete)| *is_obsolete);
        let obsolete = Vec::from_iter(obsolete.map(|(entry, _)| entry));
        if obsolete.is_empty() {
            return Ok(());
        }
        let deadline = Instant::now() + timeout;
        while !self.alerts_silenced_by(&obsolete).await?.is_empty() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        // A Prometheus that has restarted does not resolve its earlier alerts. The remaining alerts
        // of a whole cluster can be real: they may concern hosts that are still stopped.
        let of_hosts =
            Vec::from_iter(obsolete.iter().copied().filter(|it| it.scope != Scope::Cluster));
        for mut alert in self.alerts_silenced_by(&of_hosts).await? {
            alert["endsAt"] = date::rfc3339(SystemTime::now()).into();
            web::post(self.alertmanager.url(direct_alerts::PATH), json!([alert]).to_string())
                .await?;
        }
        for entry in obsolete {
            self.remove(entry).await?;
        }
        Ok(())
    }
}

/// Returns the active silences of all Alertmanagers that respond.
pub(super) async fn list(
    cluster: String,
    own: Option<Alertmanager>,
    others: Vec<Alertmanager>,
) -> Vec<Silence> {
    let clients = clients(&cluster, own.as_ref(), &others);
    let lists = join_all(clients.iter().map(Client::relevant_entries)).await;
    let mut entries = Vec::from_iter(lists.into_iter().flatten().flatten());
    entries.sort_by(|a, b| (a.scope, &a.name, b.ends_at).cmp(&(b.scope, &b.name, a.ends_at)));
    entries.dedup_by(|a, b| a.scope == b.scope && a.name == b.name);
    let describe = |Entry { scope, name, ends_at, hides_outage, .. }| {
        let remaining = ends_at.duration_since(SystemTime::now()).unwrap_or_default();
        Silence { scope, name, remaining_seconds: remaining.as_secs(), hides_outage }
    };
    entries.into_iter().map(describe).collect()
}

/// Applies `change` to each Alertmanager that receives this cluster's alerts. If one of them fails,
/// the others are still changed.
pub(crate) async fn change(
    runner: &Runner,
    settings: &MonitorSettings,
    change: &SilenceChange,
) -> Result<()> {
    let (access, cluster) = (runner.read_access()?, &runner.settings.cluster);
    let missing = runner.read_status().await?.missing_components;
    let own = read_password(&runner.settings.data_dir)?.alertmanager(settings.alertmanager);
    let own = Some(own).filter(|_| !missing.iter().any(|name| name == "alertmanager"));
    let clients = clients(cluster, own.as_ref(), &access.alertmanagers);
    ensure!(!clients.is_empty() || *change == SilenceChange::Expire, "it has no Alertmanager");
    let after = |seconds: u32| SystemTime::now() + Duration::from_secs(seconds.into());
    let apply = async |client: &Client<'_>| {
        let result = match change {
            SilenceChange::Cluster { seconds, operator } => {
                client.replace(&[(Scope::Cluster, "")], after(*seconds), operator).await
            }
            SilenceChange::Hosts { seconds, operator, names } => {
                client.silence_hosts(&access, names, after(*seconds), operator).await
            }
            // One interval each for the scrape, the recording rule and the alert rule.
            SilenceChange::Expire => {
                client
                    .expire(&access, 3 * settings.components.scrape_interval + STATUS_TIMEOUT)
                    .await
            }
        };
        result.with_context(|| format!("the Alertmanager at {}", client.alertmanager.address))
    };
    let errors = join_all(clients.iter().map(apply)).await.into_iter().filter_map(Result::err);
    let errors = Vec::from_iter(errors.map(|error| format!("{error:#}")));
    if !errors.is_empty() {
        bail!("{}", errors.join("; "));
    }
    await_status(runner, list(cluster.clone(), own, access.alertmanagers).await).await
}

/// Waits briefly until the running monitor reports `silences`, so that the next `paxosctl status`
/// shows the change.
async fn await_status(runner: &Runner, silences: Vec<Silence>) -> Result<()> {
    let subjects =
        |silences: &[Silence]| BTreeSet::from_iter(silences.iter().map(Silence::subject));
    let deadline = Instant::now() + STATUS_TIMEOUT;
    while Instant::now() < deadline {
        let reported = runner.read_status().await?.alerts.and_then(|alerts| alerts.silences);
        if subjects(&reported.unwrap_or_default()) == subjects(&silences) {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_silence_that_covers_a_lost_quorum_hides_an_outage() {
        for (list, hides) in [
            ("alertname =~ .+", true),
            ("cluster = demo", true),
            ("severity = critical, cluster =~ de.*|other", true),
            ("alertname != Watchdog", true),
            ("alertname = PaxosQuorumLost", true),
            ("alertname =~ Paxos", false),
            ("cluster = other", false),
            ("severity !~ critical|info", false),
            ("cluster = demo, node = n1", false),
        ] {
            let matcher = |text: &str| {
                let [name, operator, value] = Vec::from_iter(text.split(' '))[..] else { panic!() };
                let (is_regex, is_equal) = (operator.ends_with('~'), operator.starts_with('='));
                Matcher { name: name.to_owned(), value: value.to_owned(), is_regex, is_equal }
            };
            let matchers = Vec::from_iter(list.split(", ").map(matcher));
            assert_eq!(hides_outage(&matchers, "demo"), hides, "{list}");
        }
        for scope in [Scope::Node, Scope::Gateway, Scope::AllGateways] {
            assert!(!hides_outage(&matchers("demo", scope, "n1"), "demo"));
        }
    }
}
