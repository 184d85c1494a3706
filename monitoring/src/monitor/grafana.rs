//! Generates the configuration files and command line for Grafana 10 to 13, and checks a running
//! Grafana.
//!
//! Our tests do not run a real Grafana. This module is therefore based on Grafana's source code and
//! bug reports, and [`check`] verifies the result on the user's machine.
//!
//! Since Grafana 13.2, the Prometheus data source is a *bundled plugin*: a separate binary that
//! ships with Grafana. Without it, Grafana reports that it is ready, but all panels are empty.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use api::format::sanitize_text;
use api::service::ComponentSettings;
use serde_json::Value;

use crate::monitor::password::Password;
use crate::monitor::{
    self, CommandLine, File, GRAFANA_CONFIG, GRAFANA_DATA_DIR, GRAFANA_DATA_SOURCES,
};

/// Grafana's home dashboard. Tests send each query of both dashboards to a real Prometheus.
pub const OVERVIEW: &str = include_str!("../../grafana/dashboards/cluster.json");
/// The dashboard with all metrics.
pub const DETAILS: &str = include_str!("../../grafana/dashboards/details.json");

pub const OVERVIEW_UID: &str = "paxos-cluster";
pub const DETAILS_UID: &str = "paxos-details";
pub const DATA_SOURCE_UID: &str = "paxos-prometheus";
/// The data source for jobs with Prometheus' default scrape interval.
pub const SLOW_DATA_SOURCE_UID: &str = "paxos-prometheus-1m";

/// The path and template for each Grafana configuration file. [`files`] substitutes the actual
/// settings.
const FILES: [(&str, &str); 5] = [
    (GRAFANA_CONFIG, include_str!("../../grafana/grafana.ini")),
    (GRAFANA_DATA_SOURCES, include_str!("../../grafana/provisioning/datasources/paxos.yml")),
    (
        "grafana/provisioning/dashboards/paxos.yml",
        include_str!("../../grafana/provisioning/dashboards/paxos.yml"),
    ),
    ("grafana/dashboards/cluster.json", OVERVIEW),
    ("grafana/dashboards/details.json", DETAILS),
];

/// Grafana's official packages put only a wrapper script in `PATH`. We prefer the real binary,
/// because older versions of the script do not forward signals, which would prevent us from
/// stopping Grafana.
const BINARIES: &[&str] = &["/usr/share/grafana/bin/grafana", "grafana", "/usr/sbin/grafana"];

/// Maximum path length for the plugin socket directory. A Unix socket path is limited to 107 bytes,
/// including the file name.
const SOCKET_DIR_BYTES_MAX: usize = 107 - "/plugin4294967295".len();
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const MESSAGE_CHARS_MAX: usize = 200;

/// The directories of a Grafana installation.
#[derive(Debug, PartialEq, Eq)]
struct InstallDirs {
    /// Holds the default settings and the web assets.
    home: PathBuf,
    /// Holds the plugins that ship with Grafana. Before Grafana 13.2, this directory may not exist.
    bundled_plugins: PathBuf,
}

impl InstallDirs {
    fn detect() -> InstallDirs {
        InstallDirs::find(Path::new("/"), monitor::find_binary(BINARIES).as_deref())
    }

    /// Locates the installation directories for the Grafana `binary`, treating `root` as the file
    /// system root.
    fn find(root: &Path, binary: Option<&Path>) -> InstallDirs {
        let package_home = root.join("usr/share/grafana");
        let home = binary.and_then(home_of).unwrap_or_else(|| package_home.clone());
        let default_dir = home.join("data/plugins-bundled");
        // Some packages move the plugins to this directory during installation.
        let relocated_dir = root.join("var/lib/grafana/plugins-bundled");
        let has_plugin = |directory: &Path| directory.join("prometheus/plugin.json").is_file();
        let is_moved =
            home == package_home && !has_plugin(&default_dir) && has_plugin(&relocated_dir);
        InstallDirs { home, bundled_plugins: if is_moved { relocated_dir } else { default_dir } }
    }
}

/// Returns the Grafana home directory `DIR` if the binary is `DIR/bin/grafana` or a symlink to it,
/// as in an unpacked release archive.
fn home_of(binary: &Path) -> Option<PathBuf> {
    let binary = binary.canonicalize().ok()?;
    let home = binary.parent()?.parent()?;
    home.join("conf/defaults.ini").is_file().then(|| home.to_owned())
}

/// Returns the configuration files for the Grafana installed on this machine.
pub(crate) fn files(dir: &Path, settings: &ComponentSettings) -> Vec<File> {
    files_for(&InstallDirs::detect(), dir, settings)
}

/// Returns Grafana's configuration files, with the templates' default addresses and directories
/// replaced by the actual ones.
fn files_for(dirs: &InstallDirs, dir: &Path, settings: &ComponentSettings) -> Vec<File> {
    let (ip, port) = (settings.grafana.ip(), settings.grafana.port());
    let replacements = [
        (
            "http://127.0.0.1:9090",
            format!("http://{}", monitor::local_address(settings.prometheus)),
        ),
        // Grafana derives the time window of `rate()` queries from this setting. It must match the
        // scrape interval, because a window needs at least two samples.
        ("timeInterval: 5s", format!("timeInterval: {}ms", settings.scrape_interval.as_millis())),
        ("/srv/grafana", dir.join("grafana").display().to_string()),
        // Set this in `grafana.ini`. Some Grafana versions ignore it on the command line, because
        // it is missing from their default settings.
        (
            "bundled_plugins = data/plugins-bundled",
            format!("bundled_plugins = {}", dirs.bundled_plugins.display()),
        ),
        (
            "http_addr = 127.0.0.1\nhttp_port = 3000",
            format!("http_addr = {ip}\nhttp_port = {port}"),
        ),
    ];
    monitor::replace_settings(&FILES, &replacements)
}

/// Returns the command line for the Grafana installed on this machine.
pub fn command(dir: &Path, settings: &ComponentSettings) -> CommandLine {
    // Each Grafana plugin listens on a Unix socket, in /tmp by default. We use the data directory
    // instead, because systemd deletes old files in /tmp, and makes it read-only for a unit without
    // `PrivateTmp`.
    let socket_dir = dir.join(GRAFANA_DATA_DIR).display().to_string();
    let mut environment = Vec::new();
    if socket_dir.len() <= SOCKET_DIR_BYTES_MAX {
        environment.push(("PLUGIN_UNIX_SOCKET_DIR", socket_dir));
    }
    CommandLine {
        name: "grafana",
        binaries: BINARIES,
        args: vec![
            "server".to_owned(),
            format!("--homepath={}", InstallDirs::detect().home.display()),
            format!("--config={}", dir.join(GRAFANA_CONFIG).display()),
        ],
        environment,
        listen: settings.grafana,
        ready_path: "/api/health",
        url: format!("http://{}/d/{OVERVIEW_UID}", settings.grafana),
        install_hint: "Debian has no package: get version 10 to 13 at grafana.com/grafana/download",
    }
}

/// Why a running Grafana cannot show the cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    #[error("Grafana is not responding: {0}")]
    NoResponse(String),
    #[error("Grafana cannot load the dashboard {uid}: {response}")]
    Dashboard { uid: &'static str, response: String },
    #[error(
        "Grafana did not load its Prometheus plugin, so its dashboards are empty; reinstall \
         Grafana, make its plugins-bundled directory readable by all accounts, and restart the \
         monitor"
    )]
    NoPlugin,
    #[error("Grafana cannot query Prometheus, so its dashboards are empty: {0}")]
    DataSource(String),
}

/// Checks that the Grafana at this address serves both dashboards and has a healthy data source.
/// The check takes at most five seconds.
///
/// A Grafana that has just become ready may still be loading the dashboards.
pub async fn check(address: SocketAddr, password: &Password) -> Result<(), Failure> {
    let (overview, details, data_source) = tokio::join!(
        check_dashboard(address, password, OVERVIEW_UID),
        check_dashboard(address, password, DETAILS_UID),
        check_data_source(address, password),
    );
    overview.and(details).and(data_source)
}

async fn check_dashboard(
    address: SocketAddr,
    password: &Password,
    uid: &'static str,
) -> Result<(), Failure> {
    let (code, body) = get_json(address, password, &format!("/api/dashboards/uid/{uid}")).await?;
    if code == 200 && body["dashboard"]["uid"] == uid {
        return Ok(());
    }
    Err(Failure::Dashboard { uid, response: describe_response(code, &body) })
}

/// Makes Grafana send a query to Prometheus.
async fn check_data_source(address: SocketAddr, password: &Password) -> Result<(), Failure> {
    let path = format!("/api/datasources/uid/{DATA_SOURCE_UID}/health");
    let (code, body) = get_json(address, password, &path).await?;
    if code == 200 && body["status"] == "OK" {
        Ok(())
    } else if body["messageId"] == "plugin.notRegistered" {
        Err(Failure::NoPlugin)
    } else {
        Err(Failure::DataSource(describe_response(code, &body)))
    }
}

/// Returns the status code and the body. A body that is not JSON becomes `null`.
async fn get_json(
    address: SocketAddr,
    password: &Password,
    path: &str,
) -> Result<(u16, Value), Failure> {
    let response = password.get(address, path, RESPONSE_TIMEOUT).await;
    let response = response.map_err(|error| Failure::NoResponse(error.to_string()))?;
    Ok((response.code, serde_json::from_str(&response.text).unwrap_or_default()))
}

fn describe_response(code: u16, body: &Value) -> String {
    let message = body["message"].as_str().unwrap_or("unexpected response");
    let message: String = message.chars().take(MESSAGE_CHARS_MAX).collect();
    format!("{} (HTTP {code})", sanitize_text(&message))
}

#[cfg(test)]
mod tests;
