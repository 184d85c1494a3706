//! The monitor service. It writes the Prometheus, Grafana and Alertmanager configuration files, and
//! runs whichever of these components are installed on the host. Every second, it checks that an
//! outage would result in a notification.

mod alerting;
mod component;
mod custom_files;
mod deliveries;
mod direct_alerts;
mod disk;
mod periodic;
mod samples;
mod silences;
mod test_alert;
mod web;

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use api::admin::SilenceChange;
use api::custom_files::{CustomFiles, CustomFilesStatus, PrometheusAdditions, redact_yaml_error};
use api::service::{Access, Delivery, MonitorSettings, ScrapeTarget, Settings, Status};
use futures_util::future::join_all;
use monitoring::exposition::Exposition;
use monitoring::http::server::HttpResponse;
use monitoring::metrics::monitor::{GATEWAY_HOST_UP, TABLE};
use monitoring::monitor;
use monitoring::monitor::password::{self, Password};
use monitoring::monitor::{custom, grafana};
use service::{Runner, Service, block_on};
use tokio::net::TcpStream;
use tokio::signal::unix::{SignalKind, signal};

use self::alerting::Alerting;
use self::component::Component;
use self::periodic::Periodic;
use self::samples::Samples;

const UNREAD_NAMES_MAX: usize = 8;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time allowed for Prometheus to start. It then gets two more scrape intervals to produce its
/// first results.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);
const GRAFANA_TIMEOUT: Duration = Duration::from_secs(15);
const GRAFANA_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Runs the monitor until SIGTERM. `release` is this binary's release name.
pub fn run(runner: &Runner, own: &MonitorSettings, release: &str) -> Result<()> {
    runner.run(release, async |access| {
        let monitor =
            MonitorService::start(&runner.settings, own, &runner.access_file, access).await?;
        let mut terminate = signal(SignalKind::terminate())?;
        Ok((monitor, async move { _ = terminate.recv().await }))
    })
}

/// Waits until the running monitor has loaded the current `access.toml` and alert secrets.
pub fn await_reload(runner: &Runner, own: &MonitorSettings) -> Result<()> {
    let access = runner.read_access()?;
    let resolved = alerting::resolve(&access, &runner.access_file)?;
    let accepted = alerting::await_accepted(&runner.settings.data_dir, own, &resolved);
    runner.await_reload(&access, accepted)
}

/// Sends a test alert from the running monitor. Returns the result for each receiver.
pub fn send_test_alert(
    runner: &Runner,
    own: &MonitorSettings,
    within: Duration,
) -> Result<Vec<Delivery>> {
    block_on(test_alert::send(runner, own, within))
}

/// Creates or removes the silences for a planned stop. The monitor must be running.
pub fn change_silences(
    runner: &Runner,
    own: &MonitorSettings,
    change: &SilenceChange,
) -> Result<()> {
    block_on(silences::change(runner, own, change))
}

struct MonitorService {
    settings: Settings,
    own: MonitorSettings,
    password: Password,
    prometheus: Component,
    grafana: Component,
    alertmanager: Component,
    alerting: Alerting,
    custom_source: custom_files::Source,
    /// The custom files that are in use.
    custom: CustomFiles,
    custom_status: CustomFilesStatus,
    /// When Prometheus was last seen to have recent samples, or when the monitor started if that
    /// has not happened yet.
    saw_nodes_at: Instant,
    started_at: Instant,
    dashboard_check: Periodic<Option<String>>,
    host_probes: Periodic<()>,
    metrics: Arc<Exposition>,
}

impl MonitorService {
    async fn start(
        settings: &Settings,
        monitor_settings: &MonitorSettings,
        access_file: &Path,
        access: &Access,
    ) -> Result<MonitorService> {
        let password = Password::read_or_create(&settings.data_dir).with_context(|| {
            format!("cannot keep a password in {}", settings.data_dir.display())
        })?;
        let mut commands = monitor::commands(&settings.data_dir, monitor_settings);
        commands[0].args.extend(disk::size_limit_option(&settings.data_dir));
        let [prometheus, grafana, alertmanager] = commands.map(Component::new);
        let mut service = MonitorService {
            settings: settings.clone(),
            own: monitor_settings.clone(),
            alerting: Alerting::new(
                settings,
                monitor_settings,
                access_file,
                alertmanager.is_installed(),
                password.clone(),
            ),
            password,
            custom_source: custom_files::Source::next_to(access_file),
            custom: CustomFiles::default(),
            custom_status: CustomFilesStatus::default(),
            prometheus,
            grafana,
            // Delete Alertmanager's notification log on every restart. Alertmanager can miss an
            // alert's resolution while it is down, and with the old log it would treat the next
            // outage as already notified and send nothing.
            alertmanager: alertmanager.remove_before_start(monitor::NOTIFICATION_LOG),
            saw_nodes_at: Instant::now(),
            started_at: Instant::now(),
            dashboard_check: Periodic::new(GRAFANA_CHECK_INTERVAL),
            host_probes: Periodic::new(monitor_settings.components.scrape_interval),
            metrics: Arc::new(Exposition::new(TABLE)?),
        };
        service.load_custom_files(access).await?;
        Ok(service)
    }

    /// Writes the monitoring components' configuration files. Prometheus picks up changed target
    /// lists automatically.
    fn write_files(&self, access: &Access) -> Result<()> {
        let Settings { cluster, data_dir, http, .. } = &self.settings;
        let mut files = monitor::render(data_dir, &self.own.components, cluster, &access.nodes);
        files.push(monitor::gateways_file(cluster, &access.gateways));
        files.push(monitor::monitor_file(cluster, *http));
        files.push(monitor::alertmanagers_file(&access.alertmanagers));
        let alertmanager = self.alertmanager.is_installed().then_some(self.own.alertmanager);
        self.password.add(&mut files, &self.own.components, alertmanager);
        custom::add(&mut files, &self.custom);
        monitor::write(data_dir, &files)
            .and_then(|()| custom::remove_unused(data_dir, &files))
            .with_context(|| format!("cannot write to {}", data_dir.display()))
    }

    /// Writes the configuration on the first call, and whenever the custom files have changed. If
    /// they are unusable, the monitor runs without them, so that its own alerts keep working.
    async fn load_custom_files(&mut self, access: &Access) -> Result<()> {
        let Some(found) = self.custom_source.read_if_changed() else { return Ok(()) };
        let previous = std::mem::take(&mut self.custom);
        let revision = found.as_ref().map(|it| it.manifest.revision.clone()).unwrap_or_default();
        let result = async {
            self.custom = found?;
            self.write_files(access)?;
            match self.custom.prometheus == PrometheusAdditions::default() {
                true => Ok(()),
                false => custom_files::check(&self.settings.data_dir).await,
            }
        };
        let result = result.await;
        self.custom_status = CustomFilesStatus { revision, problem: None };
        if let Err(error) = result {
            self.discard_custom_files(format!("{error:#}"), access)?;
        }
        if self.custom.prometheus != previous.prometheus {
            self.restart_prometheus().await;
        }
        Ok(())
    }

    /// Drops the custom files if Prometheus does not start with them. `promtool` misses some errors,
    /// such as an unreadable CA file for remote write.
    async fn recover_from_custom_files(&mut self, access: &Access) -> Result<()> {
        if self.prometheus.fails_to_start()
            && self.custom.prometheus != PrometheusAdditions::default()
        {
            let error = redact_yaml_error(&self.prometheus.last_error().unwrap_or_default());
            self.discard_custom_files(format!("Prometheus did not start: {error}"), access)?;
            self.restart_prometheus().await;
        }
        Ok(())
    }

    fn discard_custom_files(&mut self, problem: String, access: &Access) -> Result<()> {
        tracing::warn!("running without the custom files: {problem}");
        self.custom_status.problem = Some(problem);
        self.custom = CustomFiles::default();
        self.write_files(access)
    }

    /// A reload would not be enough, because the command line depends on the custom files.
    async fn restart_prometheus(&mut self) {
        let mut command = monitor::prometheus_command(
            &self.settings.data_dir,
            &self.own,
            &self.custom.prometheus,
        );
        command.args.extend(disk::size_limit_option(&self.settings.data_dir));
        self.prometheus.restart_with(command).await;
    }

    /// Starts each of Prometheus, Grafana and Alertmanager that is installed but not running.
    /// Returns the status fields that describe the components.
    async fn keep_components_running(&mut self, access: &Access) -> Status {
        let mut status = Status::default();
        // Rewrite the Alertmanager configuration on every poll, because the secrets file can change
        // even if `access` does not.
        if let Err(error) = self.alerting.write_config(access) {
            status.problem = Some(format!("{error:#}"));
        }
        let has_receivers =
            self.own.alertmanager_config.is_some() || !access.receivers.integrations().is_empty();
        // Alerts do not depend on Grafana, so the monitor waits only briefly for it to start.
        let awaits_grafana =
            self.started_at.elapsed() < GRAFANA_TIMEOUT && !self.grafana.fails_to_start();
        // The columns: the component, whether it must be installed, and whether it must be ready.
        for (component, is_needed, is_awaited) in [
            (&mut self.prometheus, true, true),
            (&mut self.alertmanager, has_receivers, true),
            (&mut self.grafana, false, awaits_grafana),
        ] {
            let name = component.name();
            if !component.is_installed() {
                status.missing_components.push(name.to_owned());
                if is_needed {
                    status.problem.get_or_insert(format!("{name} is not installed"));
                }
                continue;
            }
            let is_protected = password::is_required(component.listen());
            match component.keep_running(&self.settings.data_dir, &self.password).await {
                Ok(()) => {
                    status.components.push(name.to_owned());
                    status.protected_components.extend(is_protected.then(|| name.to_owned()));
                }
                Err(why) if is_awaited => _ = status.problem.get_or_insert(format!("{name} {why}")),
                Err(why) => status.dashboard_problem = Some(format!("{name} {why}")),
            }
        }
        if self.alertmanager.is_ready()
            && let Err(error) = self.alerting.reload().await
        {
            status.problem.get_or_insert(error.to_string());
        }
        status
    }

    /// Returns true if Prometheus would notice an outage. Otherwise returns false, and raises the
    /// PaxosMonitorBlind alert after a grace period long enough for a restart.
    fn check_prometheus(
        &mut self,
        access: &Access,
        samples: &Samples,
        status: &mut Status,
    ) -> bool {
        let dir = &self.settings.data_dir;
        if disk::is_full(dir) {
            status.problem = Some(format!("the disk of {} is full", dir.display()));
        } else if samples.are_current {
            self.saw_nodes_at = Instant::now();
            return true;
        }
        if self.saw_nodes_at.elapsed() > STARTUP_TIMEOUT + 2 * self.own.components.scrape_interval {
            let problem =
                status.problem.get_or_insert("prometheus is not storing samples".to_owned());
            self.alerting.report_blind(access, problem);
        }
        false
    }

    fn dashboard_problem(&mut self) -> Option<String> {
        if !self.grafana.is_ready() || !self.prometheus.is_ready() {
            return None;
        }
        let (address, password) = (self.own.components.grafana, self.password.clone());
        let check =
            async move { grafana::check(address, &password).await.err().map(|it| it.to_string()) };
        self.dashboard_check.run(check)?.clone()
    }

    /// Probes the gateways' hosts over TCP. Prometheus alone cannot distinguish a dead gateway on a
    /// live host, where applications are failing, from a host that is powered off.
    fn probe_gateway_hosts(&mut self, access: &Access, samples: &Samples) {
        let probe = |target: &ScrapeTarget| {
            let gauge = self.metrics.gauge_with(&GATEWAY_HOST_UP, &[&target.node]);
            let is_scraped = samples.scraped_targets.contains(&target.address);
            let address = target.address.clone();
            async move { gauge.set(f64::from(is_scraped || is_host_reachable(&address).await)) }
        };
        let probes = join_all(access.gateways.iter().map(probe));
        self.host_probes.run(async { _ = probes.await });
    }
}

impl Service for MonitorService {
    const POLL_INTERVAL: Duration = Duration::from_secs(1);

    fn endpoints(&self) -> Box<dyn Fn(&str) -> HttpResponse + Send + Sync> {
        let metrics = self.metrics.clone();
        Box::new(move |path| match path {
            "/metrics" => HttpResponse::plain(200, metrics.text()),
            _ => HttpResponse::plain(404, "no such endpoint; use /status or /metrics\n"),
        })
    }

    fn apply_access(&mut self, access: &Access) -> Result<()> {
        self.alerting.write_config(access)?;
        self.write_files(access)
    }

    async fn poll(&mut self, access: &Access) -> Option<Status> {
        let recovered = self.recover_from_custom_files(access).await;
        if let Err(error) = self.load_custom_files(access).await.and(recovered) {
            tracing::warn!("{error:#}");
        }
        let mut status = self.keep_components_running(access).await;
        // Query the Prometheus port only while our Prometheus is running. Otherwise another
        // cluster's Prometheus may be listening on it.
        let mut samples = Samples::default();
        if self.prometheus.is_ready() {
            samples = samples::read(&self.own.components, &self.password).await.unwrap_or_default();
        }
        let sees_nodes = self.check_prometheus(access, &samples, &mut status);
        self.probe_gateway_hosts(access, &samples);

        let mut alerts = self.alerting.poll(access, self.alertmanager.is_ready()).await;
        if self.alerting.is_outdated() {
            status.problem.get_or_insert("alertmanager runs without its receivers".to_owned());
        }
        alerts.heartbeat_problem = self.alerting.send_heartbeat(&alerts, sees_nodes);
        alerts.last_error = self.alertmanager.last_error();
        alerts.critical = samples.critical_alerts;

        let scraped = samples.scraped_targets;
        let targets = || access.nodes.iter().chain(&access.gateways);
        let unscraped = || targets().filter(|target| !scraped.contains(&target.address));
        let nodes = access.nodes.iter().map(|target| target.address.clone());
        Some(Status {
            nodes: nodes.filter(|address| scraped.contains(address)).collect(),
            target_count: targets().count(),
            down_target_count: unscraped().count(),
            down_targets: unscraped()
                .take(UNREAD_NAMES_MAX)
                .map(|target| target.node.clone())
                .collect(),
            dashboard_problem: status.dashboard_problem.take().or_else(|| self.dashboard_problem()),
            alerts: Some(alerts),
            custom_files: Some(self.custom_status.clone()),
            ..status
        })
    }

    async fn stop(mut self) -> Result<()> {
        tokio::join!(self.prometheus.stop(), self.grafana.stop(), self.alertmanager.stop());
        Ok(())
    }
}

/// Reads the running monitor's password, for a command that runs in another process.
fn read_password(dir: &Path) -> Result<Password> {
    Password::read(dir).context("cannot read the monitor's password; a restart generates a new one")
}

/// Fetches `path` from one of the monitor's components. Returns `None` unless the HTTP status is 200.
async fn read_local(password: &Password, listen: SocketAddr, path: &str) -> Option<String> {
    let response = password.get(listen, path, RESPONSE_TIMEOUT).await.ok()?;
    (response.code == 200).then_some(response.text)
}

/// Returns whether a process is listening on `address`.
async fn accepts_connections(address: &str) -> bool {
    matches!(tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_)))
}

async fn is_host_reachable(address: &str) -> bool {
    match tokio::time::timeout(RESPONSE_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => error.kind() == ErrorKind::ConnectionRefused,
        Err(_) => false,
    }
}
