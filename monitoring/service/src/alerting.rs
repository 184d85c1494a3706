//! Alert delivery downstream of Prometheus: the Alertmanager configuration, delivery tracking and
//! the heartbeat that tells an external service that alerting works.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use api::alertmanager::Alertmanager;
use api::receivers::{SECRETS_FILE, Secrets};
use api::service::{Access, AlertStatus, MonitorSettings, Settings};
use api::silence::Silence;
use futures_util::future::join_all;
use monitoring::monitor::alertmanager::{self, Resolved};
use monitoring::monitor::password::Password;
use monitoring::monitor::{self, ALERTMANAGER_CONFIG, File};

use super::deliveries::{self, Failures};
use super::periodic::Periodic;
use super::{accepts_connections, direct_alerts, read_local, read_password, silences, web};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(30);
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const SILENCES_INTERVAL: Duration = Duration::from_secs(2);
const BLIND_ALERT_INTERVAL: Duration = Duration::from_secs(10);
const BLIND_ALERT_DURATION: Duration = Duration::from_secs(45);

/// Substitutes the secrets from the file next to `access_file` into the alert receivers' settings.
/// A missing or corrupt file is treated as empty, so the error then names an undefined environment
/// variable.
pub(crate) fn resolve(access: &Access, access_file: &Path) -> Result<Resolved> {
    let text = fs::read_to_string(access_file.with_file_name(SECRETS_FILE)).unwrap_or_default();
    let secrets: Secrets = serde_json::from_str(&text).unwrap_or_default();
    alertmanager::resolve(&access.receivers, &secrets)
        .context("the monitor is missing a secret from the `environment` file")
}

/// Waits until the running monitor has written this configuration, and fails if its Alertmanager
/// rejects it.
pub(crate) async fn await_accepted(
    dir: &Path,
    own: &MonitorSettings,
    resolved: &Resolved,
) -> Result<()> {
    let path = dir.join(ALERTMANAGER_CONFIG);
    while !fs::read_to_string(&path).is_ok_and(|text| text == resolved.config) {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let password = read_password(dir)?;
    if own.alertmanager_config.is_none()
        && read_local(&password, own.alertmanager, "/-/ready").await.is_some()
    {
        request_reload(&password.alertmanager(own.alertmanager)).await?;
    }
    Ok(())
}

async fn request_reload(alertmanager: &Alertmanager) -> Result<()> {
    let reloaded = web::post(alertmanager.url("/-/reload"), String::new()).await;
    reloaded.map(drop).context("alertmanager rejected its new configuration")
}

async fn find_unreachable(alertmanagers: Vec<Alertmanager>) -> Vec<String> {
    let probe = |Alertmanager { address, .. }| async move {
        (!accepts_connections(&address).await).then_some(address)
    };
    join_all(alertmanagers.into_iter().map(probe)).await.into_iter().flatten().collect()
}

pub(super) struct Alerting {
    cluster: String,
    dir: PathBuf,
    access_file: PathBuf,
    settings: MonitorSettings,
    /// This monitor's own Alertmanager, if it is installed on the host.
    own: Option<Alertmanager>,
    password: Password,
    /// The receivers that were last written to the Alertmanager configuration.
    written_config: Option<Resolved>,
    needs_reload: bool,
    to_receivers: Failures,
    to_alertmanagers: Failures,
    /// The addresses of the other Alertmanagers that do not accept connections.
    unreachable: Periodic<Vec<String>>,
    silences: Periodic<Vec<Silence>>,
    heartbeat: Periodic<Result<String>>,
    blind_alert: Periodic<()>,
}

impl Alerting {
    pub(super) fn new(
        service_settings: &Settings,
        own: &MonitorSettings,
        access_file: &Path,
        has_alertmanager: bool,
        password: Password,
    ) -> Alerting {
        Alerting {
            cluster: service_settings.cluster.clone(),
            dir: service_settings.data_dir.clone(),
            access_file: access_file.to_owned(),
            settings: own.clone(),
            own: has_alertmanager.then(|| password.alertmanager(own.alertmanager)),
            password,
            written_config: None,
            needs_reload: false,
            to_receivers: Failures::of_alertmanager(),
            to_alertmanagers: Failures::of_prometheus(),
            unreachable: Periodic::new(PROBE_INTERVAL),
            silences: Periodic::new(SILENCES_INTERVAL),
            heartbeat: Periodic::new(HEARTBEAT_INTERVAL),
            blind_alert: Periodic::new(BLIND_ALERT_INTERVAL),
        }
    }

    fn alertmanagers(&self, access: &Access) -> Vec<Alertmanager> {
        access.alertmanagers.iter().chain(&self.own).cloned().collect()
    }

    /// Writes the Alertmanager configuration. On error, Alertmanager keeps its previous receivers.
    pub(super) fn write_config(&mut self, access: &Access) -> Result<()> {
        let resolved = resolve(access, &self.access_file)?;
        let text = resolved.config.clone();
        let is_new = self.written_config.as_ref().is_none_or(|it| it.config != text);
        monitor::write(&self.dir, &[File { path: ALERTMANAGER_CONFIG.to_owned(), text }])
            .context("cannot write the Alertmanager configuration")?;
        self.needs_reload |= is_new;
        self.written_config = Some(resolved);
        Ok(())
    }

    /// Makes the running Alertmanager reload its configuration, if it has changed.
    pub(super) async fn reload(&mut self) -> Result<()> {
        if let Some(own) = self.own.as_ref().filter(|_| self.needs_reload) {
            request_reload(own).await?;
            self.needs_reload = false;
            self.to_receivers.clear_failing();
        }
        Ok(())
    }

    /// Returns whether the monitor's own Alertmanager has yet to load the configured receivers.
    pub(super) fn is_outdated(&self) -> bool {
        self.own.is_some() && self.needs_reload
    }

    /// Returns where alerts are sent, and which receivers are failing.
    pub(super) async fn poll(&mut self, access: &Access, runs_alertmanager: bool) -> AlertStatus {
        let mut status = AlertStatus::default();
        if runs_alertmanager
            && let Some(metrics) =
                read_local(&self.password, self.settings.alertmanager, "/metrics").await
        {
            self.to_receivers.update(deliveries::of_alertmanager(&metrics));
            let has_integrations = deliveries::has_integrations(&metrics);
            // Alertmanager has loaded something other than the inventory's receivers.
            self.needs_reload |= !has_integrations
                && self.settings.alertmanager_config.is_none()
                && !access.receivers.integrations().is_empty();
            if has_integrations && !self.needs_reload {
                status.receivers = match &self.settings.alertmanager_config {
                    Some(path) => vec![format!("the receivers in {}", path.display())],
                    None => access.receivers.integrations().into_iter().map(Into::into).collect(),
                };
            }
        }
        if let Some(metrics) =
            read_local(&self.password, self.settings.components.prometheus, "/metrics").await
        {
            self.to_alertmanagers.update(deliveries::of_prometheus(&metrics));
        }
        status.failing.extend(self.to_receivers.failing().iter().cloned());
        // Prometheus contacts an Alertmanager only while an alert is firing, which is too late.
        let unreachable = self.unreachable.run(find_unreachable(access.alertmanagers.clone()));
        for other in &access.alertmanagers {
            status.receivers.push(other.address.clone());
            if self.to_alertmanagers.failing().contains(&other.url(direct_alerts::PATH))
                || unreachable.is_some_and(|it| it.contains(&other.address))
            {
                status.failing.push(other.address.clone());
            }
        }
        status.failed_count = self.to_receivers.count() + self.to_alertmanagers.count();
        let own = self.own.clone().filter(|_| runs_alertmanager);
        let list = silences::list(self.cluster.clone(), own, access.alertmanagers.clone());
        status.silences = Some(self.silences.run(list).cloned().unwrap_or_default());
        status
    }

    /// Requests the external heartbeat URL if a heartbeat is due, but only while an outage would
    /// result in a notification. Returns the reason if the heartbeat is withheld or fails.
    pub(super) fn send_heartbeat(
        &mut self,
        status: &AlertStatus,
        sees_nodes: bool,
    ) -> Option<String> {
        let destination = self.written_config.as_ref()?.heartbeat.clone()?;
        if !sees_nodes {
            return Some("Prometheus has no current samples".to_owned());
        }
        if status.receivers.is_empty() || !status.failing.is_empty() {
            return Some("alerts would not be delivered".to_owned());
        }
        self.heartbeat
            .run(web::get_with_proxy(destination))?
            .as_ref()
            .err()
            .map(ToString::to_string)
    }

    /// Keeps the PaxosMonitorBlind alert firing. The alert resolves automatically once this is no
    /// longer called.
    pub(super) fn report_blind(&mut self, access: &Access, problem: &str) {
        let alert = direct_alerts::monitor_blind(&self.cluster, problem);
        let alertmanagers = self.alertmanagers(access);
        self.blind_alert.run(async move {
            let sends = alertmanagers
                .iter()
                .map(|to| direct_alerts::send(to, &alert, BLIND_ALERT_DURATION));
            for error in join_all(sends).await.into_iter().filter_map(Result::err) {
                tracing::warn!(
                    "cannot send the PaxosMonitorBlind alert to an Alertmanager: {error}"
                );
            }
        });
    }
}
