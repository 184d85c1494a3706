//! Runs the *services* of a cluster, which are its gateways and its monitor. This crate has what
//! they share, and the gateway's process. The monitor's is in `monitor-service`.
//!
//! `paxos-node` calls this crate if its settings file describes a gateway or monitor. A service
//! supports the same commands as a node, so all three roles share one binary, one host agent, and
//! one mechanism for confirming or rolling back a deployment.

mod gateway_service;
mod service;

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::service::{Access, GatewaySettings, Kind, Settings, Status};
use config::{NOWHERE, Problem, Problems};
use tracing_appender::rolling::{RollingFileAppender, Rotation};

use self::gateway_service::{GatewayService, shutdown, siblings};
use self::service::RESPONSE_TIMEOUT;
pub use self::service::Service;

/// The file that marks the data directory. The host agent waits for it to appear before starting
/// the service, because the directory's file system may be mounted late.
const IDENTITY_FILE: &str = "identity";
/// The contents of the identity file. A gateway or monitor has no key, and uses id 0, which no
/// cluster member has.
const IDENTITY: &str = r#"{"id":0,"cluster_uuid":"","incarnation":"","public_key":""}"#;
const LOG_DAYS: usize = 7;

/// Returns whether the settings file `text` describes a gateway or monitor. Only such a file has
/// the key `companion`, which holds [`Settings::service`].
pub fn is_described_by(text: &str) -> bool {
    text.parse::<toml::Table>().is_ok_and(|table| table.contains_key("companion"))
}

pub struct Runner {
    pub settings: Settings,
    pub access_file: PathBuf,
}

impl Runner {
    /// Parses `text`, the contents of the settings file at `path`.
    pub fn parse(text: &str, path: &Path) -> Result<Runner, Problems> {
        let settings = toml::from_str(text).map_err(|error| {
            let (path, cause) = (path.display(), error.message());
            let message = format!("{path} has invalid settings for a gateway or monitor: {cause}");
            Problem::error(&NOWHERE, message)
        })?;
        Ok(Runner { settings, access_file: path.with_file_name(config::ACCESS_FILE) })
    }

    /// Runs the gateway until SIGTERM. `release` is this binary's release name, and `trim` returns
    /// its allocator's free memory to the kernel.
    pub fn run_gateway(&self, own: &GatewaySettings, release: &str, trim: fn()) -> Result<()> {
        self.run(release, async |access| {
            let stop = shutdown::stop_signal(&self.settings)?;
            let deploy_dir = self.access_file.parent().unwrap_or(Path::new(""));
            Ok((GatewayService::start(&self.settings, own, deploy_dir, access, trim).await?, stop))
        })
    }

    /// Runs a service. `start` returns it, together with a future that completes when it must stop.
    pub fn run<S: Service, Stop: Future<Output = ()>>(
        &self,
        release: &str,
        start: impl AsyncFnOnce(&Access) -> Result<(S, Stop)>,
    ) -> Result<()> {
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
        let access = self.read_access()?;
        block_on(async {
            let (started, stop) = start(&access).await?;
            service::run(started, stop, settings, release, access_file, access).await
        })
    }

    pub fn read_access(&self) -> Result<Access> {
        service::read_access(&self.access_file)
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

    /// Waits until the running process has loaded `access`, and then for `accepted`.
    pub fn await_reload(
        &self,
        access: &Access,
        accepted: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let wait = async {
            while self.read_status().await?.revision != access.revision {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            accepted.await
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

    pub async fn read_status(&self) -> Result<Status> {
        service::read_status(&self.settings).await
    }
}

/// Runs `work` on a single-threaded runtime. All tasks must stay on the main thread, because a
/// child process is killed when the thread that spawned it exits.
pub fn block_on<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn companion_key_selects_a_service_even_if_its_settings_are_invalid() {
        let text = "name = 'g1'\n[companion.gateway]\n";
        assert!(is_described_by(text) && Runner::parse(text, Path::new("node.toml")).is_err());
        assert!(is_described_by("[companion.monitor.programs]"));
        assert!(!is_described_by("name = 'companion'\n[listen]\n"));
    }
}
