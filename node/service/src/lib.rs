//! Runs a gateway or a monitor on a host. These two kinds of process are the *services* of a cluster.
//!
//! `paxos-node` calls this crate if its settings file describes a gateway or monitor. A service
//! supports the same commands as a node, so all three roles share one binary, one host agent, and
//! one mechanism for confirming or rolling back a deployment.

mod gateway_service;
mod monitor_service;
mod service;

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use api::admin::SilenceChange;
use api::service::{Kind, Settings, Status};
use tokio::signal::unix::{SignalKind, signal};
use tracing_appender::rolling::{RollingFileAppender, Rotation};

use self::gateway_service::{GatewayService, shutdown, siblings};
use self::monitor_service::{MonitorService, alerting};
use self::service::RESPONSE_TIMEOUT;

/// The file that marks the data directory. The host agent waits for it to appear before starting
/// the service, because the directory's file system may be mounted late.
const IDENTITY_FILE: &str = "identity";
/// The contents of the identity file. A gateway or monitor has no key, and uses id 0, which no
/// cluster member has.
const IDENTITY: &str = r#"{"id":0,"cluster_uuid":"","incarnation":"","public_key":""}"#;
const LOG_DAYS: usize = 7;

pub struct Runner {
    settings: Settings,
    access_file: PathBuf,
}

impl Runner {
    /// Loads the settings file at `path`. Returns `None` if it does not describe a gateway or
    /// monitor.
    pub fn load(path: &Path) -> Option<Runner> {
        let settings = toml::from_str(&fs::read_to_string(path).ok()?).ok()?;
        Some(Runner { settings, access_file: path.with_file_name(config::ACCESS_FILE) })
    }

    /// Runs the gateway or monitor until SIGTERM. `release` is this binary's release name.
    pub fn run(&self, release: &str) -> Result<()> {
        let Runner { settings, access_file } = self;
        self.identity()?;
        let files = RollingFileAppender::builder()
            .rotation(Rotation::DAILY)
            .max_log_files(LOG_DAYS)
            .filename_suffix("log")
            .build(settings.data_dir.join("trace"));
        // Log to stderr if the log file cannot be created, because a gateway must be able to start
        // on a full disk.
        let (queue, _guard) = match files {
            Ok(files) => tracing_appender::non_blocking(files),
            Err(_) => tracing_appender::non_blocking(std::io::stderr()),
        };
        let filter = monitoring::logging::parse_filter("info").expect("the filter is valid");
        let _ = monitoring::logging::start(filter, queue);
        let access = service::read_access(access_file)?;
        block_on(async {
            match &settings.service {
                Kind::Gateway(role_settings) => {
                    let stop = shutdown::stop_signal(settings)?;
                    let deploy_dir = access_file.parent().unwrap_or(Path::new(""));
                    let gateway =
                        GatewayService::start(settings, role_settings, deploy_dir, &access).await?;
                    service::run(gateway, stop, settings, release, access_file, access).await
                }
                Kind::Monitor(role_settings) => {
                    let monitor =
                        MonitorService::start(settings, role_settings, access_file, &access)
                            .await?;
                    let mut terminate = signal(SignalKind::terminate())?;
                    let stop = async { _ = terminate.recv().await };
                    service::run(monitor, stop, settings, release, access_file, access).await
                }
            }
        })
    }

    /// Marks the data directory as belonging to a gateway or monitor.
    pub fn format(&self) -> Result<()> {
        let dir = &self.settings.data_dir;
        let write = || {
            let mut file = fs::File::create_new(dir.join(IDENTITY_FILE))?;
            file.write_all(IDENTITY.as_bytes())?;
            file.sync_all()?;
            fs::File::open(dir)?.sync_all()
        };
        write().with_context(|| format!("cannot prepare {}", dir.display()))
    }

    /// Returns the service's identity. Fails unless the data directory belongs to a gateway or
    /// monitor.
    pub fn identity(&self) -> Result<&'static str> {
        let dir = &self.settings.data_dir;
        let found = fs::read_to_string(dir.join(IDENTITY_FILE)).unwrap_or_default();
        ensure!(
            found == IDENTITY,
            "{} is not the data directory of a gateway or monitor",
            dir.display()
        );
        Ok(IDENTITY)
    }

    /// Returns the running process's `/status` response.
    pub fn status(&self) -> Result<String> {
        let pid = std::env::var(config::ASKED_PID_VARIABLE).ok().and_then(|it| it.parse().ok());
        let status = match (&self.settings.service, pid) {
            (Kind::Gateway(_), Some(pid)) => block_on(self.read_status_of(pid))?,
            _ => block_on(self.read_status())?,
        };
        Ok(serde_json::to_string(&status)?)
    }

    /// Waits until the running process has loaded the current `access.toml` and alert secrets.
    pub fn await_reload(&self) -> Result<()> {
        let access = service::read_access(&self.access_file)?;
        let resolved = alerting::resolve(&access, &self.access_file)?;
        let wait = async {
            while self.read_status().await?.revision != access.revision {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            match &self.settings.service {
                Kind::Gateway(_) => Ok(()),
                Kind::Monitor(own) => {
                    alerting::await_accepted(&self.settings.data_dir, own, &resolved).await
                }
            }
        };
        let timeout_message =
            "the process did not load its new settings; see its log for the reason";
        block_on(async {
            tokio::time::timeout(RESPONSE_TIMEOUT, wait).await.context(timeout_message)?
        })
    }

    /// Waits until a gateway's clients have disconnected, as a shutdown of its machine does.
    pub fn await_idle(&self) -> Result<()> {
        ensure!(matches!(self.settings.service, Kind::Gateway(_)), "a monitor has no clients");
        block_on(async {
            shutdown::wait_for_clients(&self.settings).await;
            Ok(())
        })
    }

    /// Sends a test alert from a running monitor. Returns the delivery result for each receiver, as
    /// JSON.
    pub fn send_test_alert(&self, within: Duration) -> Result<String> {
        let Kind::Monitor(role_settings) = &self.settings.service else {
            bail!("a gateway does not send alerts")
        };
        let deliveries = block_on(monitor_service::test_alert::send(self, role_settings, within))?;
        Ok(serde_json::to_string(&deliveries)?)
    }

    /// Creates or removes the silences for a planned stop. The monitor must be running.
    pub fn change_silences(&self, change: &SilenceChange) -> Result<()> {
        let Kind::Monitor(role_settings) = &self.settings.service else {
            bail!("a gateway has no silences")
        };
        block_on(monitor_service::silences::change(self, role_settings, change))
    }

    /// Reads the status of the gateway process `pid`. While a deployment is unconfirmed, the old
    /// process still serves the HTTP port, and a response from that process must not confirm the
    /// new one.
    async fn read_status_of(&self, pid: u32) -> Result<Status> {
        let status = match siblings::DataDir::open(&self.settings.data_dir)?.read(pid).await {
            Ok(report) => report.status,
            Err(_) => self.read_status().await?,
        };
        ensure!(status.pid == pid, "process {pid} is not responding");
        Ok(status)
    }

    async fn read_status(&self) -> Result<Status> {
        service::read_status(&self.settings).await
    }
}

/// Runs `work` on a single-threaded runtime. All tasks must stay on the main thread, because a
/// child process is killed when the thread that spawned it exits.
fn block_on<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work)
}
