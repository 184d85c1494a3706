//! Generates the configuration files and command lines for Prometheus, [`alertmanager`] and
//! [`grafana`]. The `monitor-service` crate runs these components on a host, and
//! `paxosctl monitor render` writes the files for the operator's own installation.
//!
//! ```text
//! <dir>/prometheus/prometheus.yml, alertmanagers.json, gateways.yml, rules/*.yml, targets/<cluster>.json, custom/, data/
//! <dir>/alertmanager/alertmanager.yml, inhibit-rules.yml, data/
//! <dir>/grafana/grafana.ini, provisioning/…, dashboards/*.json, custom/, data/
//! <dir>/password, web.yml, client.yml
//! ```

pub mod alertmanager;
pub mod custom;
pub mod grafana;
pub mod password;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;
use std::{fs, io};

use api::alertmanager::Alertmanager;
use api::custom_files::PrometheusAdditions;
use api::service::{ComponentSettings, MonitorSettings, PROMETHEUS, ScrapeTarget};
use serde_json::{Value, json};
use tokio::process::{Child, Command};

use self::password::Password;

/// A file to write. The path is relative to the directory that Prometheus and Grafana share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    pub path: String,
    pub text: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandLine {
    pub name: &'static str,
    /// Candidate names or paths for the component's binary. The first one that exists is used.
    pub binaries: &'static [&'static str],
    pub args: Vec<String>,
    /// Environment variables to set in addition to the inherited ones.
    pub environment: Vec<(&'static str, String)>,
    pub listen: SocketAddr,
    /// The endpoint that returns 200 once the process is ready.
    pub ready_path: &'static str,
    /// The URL to open in the operator's browser.
    pub url: String,
    /// Tells the operator how to install the component.
    pub install_hint: &'static str,
}

/// The state of a component process (Prometheus, Grafana or Alertmanager) after it was spawned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    NotReady,
    Ready,
    Exited(ExitStatus),
}

impl CommandLine {
    /// Returns the first of `binaries` that exists.
    pub fn find_binary(&self) -> Option<PathBuf> {
        find_binary(self.binaries)
    }

    /// Returns the command that starts the component in `dir`. The caller decides where its output
    /// goes, and whether it outlives the caller.
    pub fn prepare(&self, dir: &Path) -> io::Result<Command> {
        // Fail if the port is already in use. Otherwise the other process would pass the readiness
        // check in place of ours.
        TcpListener::bind(self.listen)?;
        let mut command = Command::new(self.find_binary().ok_or(io::ErrorKind::NotFound)?);
        command.args(&self.args).envs(self.environment.clone()).current_dir(dir);
        Ok(command)
    }

    pub async fn state_of(&self, child: &mut Child, password: &Password) -> State {
        if let Ok(Some(status)) = child.try_wait() {
            return State::Exited(status);
        }
        match password.get(self.listen, self.ready_path, Duration::from_secs(2)).await {
            Ok(response) if response.code == 200 => State::Ready,
            _ => State::NotReady,
        }
    }
}

/// Returns the absolute path of the first of `binaries` that exists, searching in PATH.
pub fn find_binary(binaries: &[&str]) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    // Also search `/usr/local/bin`, which is not in the PATH of cron jobs.
    let directories = || std::env::split_paths(&path).chain(["/usr/local/bin".into()]);
    // If a binary is given as an absolute path, `join` ignores the directory and returns that path.
    let mut candidates = binaries.iter().flat_map(|it| directories().map(move |dir| dir.join(it)));
    // Make the path absolute, because PATH may have relative entries and the component runs in a
    // different working directory.
    std::path::absolute(candidates.find(|file| file.is_file())?).ok()
}

/// Returns the address to use for connecting to `listen` from the same machine: a wildcard IP is
/// replaced by loopback.
pub fn local_address(listen: SocketAddr) -> SocketAddr {
    match listen.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => (Ipv4Addr::LOCALHOST, listen.port()).into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => (Ipv6Addr::LOCALHOST, listen.port()).into(),
        _ => listen,
    }
}

const SCRAPE_TIMEOUT_MAX: Duration = Duration::from_secs(3);
const DEFAULT_RETENTION: Duration = Duration::from_secs(15 * 86_400);
pub const PROMETHEUS_CONFIG: &str = "prometheus/prometheus.yml";
const GRAFANA_CONFIG: &str = "grafana/grafana.ini";
const GRAFANA_DATA_SOURCES: &str = "grafana/provisioning/datasources/paxos.yml";
const GRAFANA_DATA_DIR: &str = "grafana/data";
/// The Alertmanager configuration that a monitor generates from the receivers in the inventory.
pub const ALERTMANAGER_CONFIG: &str = "alertmanager/alertmanager.yml";
/// Where Alertmanager records which notifications it has sent.
pub const NOTIFICATION_LOG: &str = "alertmanager/data/nflog";
/// Disables CORS in Prometheus. By default, any website can query it through the user's browser.
pub const NO_CORS_OPTION: &str = "--web.cors.origin=^$";
const MONITOR_TARGET: &str = "prometheus/monitor.json";
const ALERTMANAGERS: &str = "prometheus/alertmanagers.json";

/// The path and template for each configuration file. [`render`] substitutes the actual settings.
const FILES: [(&str, &str); 4] = [
    ("alertmanager/inhibit-rules.yml", alertmanager::INHIBIT_RULES),
    (PROMETHEUS_CONFIG, include_str!("../prometheus/prometheus.yml")),
    ("prometheus/rules/recording.yml", include_str!("../prometheus/rules/recording.yml")),
    ("prometheus/rules/alerts.yml", ALERTS),
];
const ALERTS: &str = include_str!("../prometheus/rules/alerts.yml");

/// Returns the names of our alerts, causes before their symptoms.
pub fn alert_names() -> impl Iterator<Item = &'static str> {
    ALERTS.lines().filter_map(|line| line.trim_start().strip_prefix("- alert: "))
}

/// A Prometheus template that links to the runbook on a running node. If no node is running, the
/// alert refers to the file in the repository instead.
const RUNBOOK_LINK: &str = "{{ with query `up{job='paxos'} == 1` }}\
                            http://{{ . | first | label `instance` }}\
                            /runbook{{ else }}monitoring/RUNBOOK.md{{ end }}";

/// Returns all Prometheus and Grafana configuration files for a cluster with these nodes. `dir`
/// must be absolute, because it is written into Grafana's files.
pub fn render(
    dir: &Path,
    settings: &ComponentSettings,
    cluster: &str,
    targets: &[ScrapeTarget],
) -> Vec<File> {
    assert!(dir.is_absolute(), "{} must be an absolute path", dir.display());
    let interval = settings.scrape_interval;
    // Prometheus rejects a scrape timeout that is longer than the scrape interval.
    let timeout = interval.min(SCRAPE_TIMEOUT_MAX);
    let replacements = [
        ("interval: 5s", format!("interval: {}ms", interval.as_millis())),
        ("scrape_timeout: 3s", format!("scrape_timeout: {}ms", timeout.as_millis())),
        ("monitoring/RUNBOOK.md", RUNBOOK_LINK.to_owned()),
    ];
    let mut files = replace_settings(&FILES, &replacements);
    files.extend(grafana::files(dir, settings));
    files.push(targets_file(cluster, targets));
    files
}

/// Applies each (old, new) string replacement, in order, to the contents of `files`, which are
/// (path, contents) pairs.
pub(crate) fn replace_settings(
    files: &[(&str, &str)],
    replacements: &[(&str, String)],
) -> Vec<File> {
    for (original, _) in replacements {
        let is_present = files.iter().any(|(_, text)| text.contains(original));
        assert!(is_present, "the files of this crate no longer contain `{original}`");
    }
    let mut replaced = Vec::new();
    for &(path, text) in files {
        let mut text = text.to_owned();
        for (original, setting) in replacements {
            text = text.replace(original, setting);
        }
        replaced.push(File { path: path.to_owned(), text });
    }
    replaced
}

/// Returns the file that lists a cluster's nodes for Prometheus' `file_sd_configs`. If this file is
/// removed, Prometheus stops scraping the cluster.
pub fn targets_file(cluster: &str, targets: &[ScrapeTarget]) -> File {
    File {
        path: format!("prometheus/targets/{cluster}.json"),
        text: target_groups_json(cluster, "node", targets),
    }
}

/// Like [`targets_file`], for the gateways in the inventory. JSON is valid YAML.
pub fn gateways_file(cluster: &str, targets: &[ScrapeTarget]) -> File {
    File {
        path: format!("prometheus/gateways-{cluster}.yml"),
        text: target_groups_json(cluster, "gateway", targets),
    }
}

/// Returns the target file that makes Prometheus scrape its parent process, the monitor.
pub fn monitor_file(cluster: &str, address: SocketAddr) -> File {
    let groups = json!([{ "targets": [local_address(address)], "labels": { "cluster": cluster } }]);
    File { path: MONITOR_TARGET.to_owned(), text: format!("{groups:#}\n") }
}

/// Formats `targets` for Prometheus' `file_sd_configs`. Each target's name goes into the label
/// `name_label`.
fn target_groups_json(cluster: &str, name_label: &str, targets: &[ScrapeTarget]) -> String {
    let group = |ScrapeTarget { node, host, zone, address }: &ScrapeTarget| {
        let mut labels = json!({ "cluster": cluster, name_label: node, "host": host });
        if !zone.is_empty() {
            labels["zone"] = json!(zone);
        }
        json!({ "targets": [address], "labels": labels })
    };
    let groups: Value = targets.iter().map(group).collect();
    format!("{groups:#}\n")
}

/// Returns the file that lists where Prometheus sends alerts. [`render`] does not produce this
/// file, so that a later `paxosctl` command that specifies no Alertmanager does not overwrite the
/// list and stop alert delivery.
pub fn alertmanagers_file(alertmanagers: &[Alertmanager]) -> File {
    File { path: ALERTMANAGERS.to_owned(), text: api::alertmanager::to_json(alertmanagers) }
}

/// Writes each file under a temporary name and renames it, so that no process reads an incomplete
/// file. The temporary name does not end in `.json`, because Prometheus watches `*.json`.
pub fn write(dir: &Path, files: &[File]) -> io::Result<()> {
    for directory in
        ["prometheus/data", "prometheus/targets", GRAFANA_DATA_DIR, custom::DASHBOARDS_DIR]
    {
        fs::create_dir_all(dir.join(directory))?;
    }
    // The Prometheus configuration refers to these three target files, so create each missing one
    // as an empty list.
    let gateways = File {
        path: "prometheus/gateways.yml".to_owned(),
        text: include_str!("../prometheus/gateways.yml").to_owned(),
    };
    let monitor = File { path: MONITOR_TARGET.to_owned(), text: "[]\n".to_owned() };
    let empty_lists = [alertmanagers_file(&[]), gateways, monitor];
    let missing = empty_lists.iter().filter(|list| !dir.join(&list.path).exists());
    for File { path, text } in missing.chain(files) {
        let path = dir.join(path);
        // Skip unchanged files, because a monitor must be able to start on a full disk.
        if fs::read_to_string(&path).is_ok_and(|found| found == *text) {
            continue;
        }
        let parent = path.parent().expect("every path starts with `dir`");
        fs::create_dir_all(parent)?;
        let partial = path.with_extension("part");
        fs::write(&partial, text)?;
        fs::rename(&partial, &path)?;
    }
    Ok(())
}

/// Returns the command lines for a monitor's components. Prometheus comes first; Grafana and
/// Alertmanager are optional.
pub fn commands(dir: &Path, settings: &MonitorSettings) -> [CommandLine; 3] {
    let config = settings.alertmanager_config.as_deref();
    [
        prometheus_command(dir, settings, &PrometheusAdditions::default()),
        grafana::command(dir, &settings.components),
        alertmanager_command(dir, settings.alertmanager, config),
    ]
}

pub fn prometheus_command(
    dir: &Path,
    settings: &MonitorSettings,
    additions: &PrometheusAdditions,
) -> CommandLine {
    let ComponentSettings { prometheus: listen, scrape_interval, .. } = settings.components;
    let web_option = password::web_option(dir, listen);
    let dir = dir.join("prometheus");
    let retention = settings.retention.unwrap_or(DEFAULT_RETENTION);
    let mut args = vec![
        format!("--config.file={}", dir.join("prometheus.yml").display()),
        format!("--storage.tsdb.path={}", dir.join("data").display()),
        format!("--storage.tsdb.retention.time={}ms", retention.as_millis()),
        // An unreachable remote write endpoint must not delay a restart by the default minute.
        "--storage.remote.flush-deadline=5s".to_owned(),
        format!("--web.listen-address={listen}"),
        NO_CORS_OPTION.to_owned(),
    ];
    args.extend(web_option);
    // How long queries keep returning the last sample of a series. With the default of 5 minutes,
    // a node that died while Prometheus was down still has current samples. The operator's own jobs
    // and rules need that default, because they may run only once in a few minutes.
    if additions.scrape_configs.is_empty() && additions.rule_files.is_empty() {
        let lookback = 2 * scrape_interval + Duration::from_secs(10);
        args.push(format!("--query.lookback-delta={}ms", lookback.as_millis()));
    }
    CommandLine {
        name: PROMETHEUS,
        binaries: &["prometheus"],
        args,
        environment: Vec::new(),
        listen,
        ready_path: "/-/ready",
        url: format!("http://{listen}"),
        install_hint: "Debian: apt install prometheus",
    }
}

/// Returns the command line for Alertmanager. If `config` is `None`, it reads
/// [`ALERTMANAGER_CONFIG`].
pub fn alertmanager_command(dir: &Path, listen: SocketAddr, config: Option<&Path>) -> CommandLine {
    let own_config = dir.join(ALERTMANAGER_CONFIG);
    let mut args = vec![
        format!("--config.file={}", config.unwrap_or(&own_config).display()),
        format!("--storage.path={}", dir.join("alertmanager/data").display()),
        format!("--web.listen-address={listen}"),
        // Disable clustering. By default, Alertmanager also listens on all addresses for other
        // Alertmanagers.
        "--cluster.listen-address=".to_owned(),
    ];
    args.extend(password::web_option(dir, listen));
    CommandLine {
        name: "alertmanager",
        binaries: &["prometheus-alertmanager", "alertmanager"],
        args,
        environment: Vec::new(),
        listen,
        ready_path: "/-/ready",
        url: format!("http://{listen}"),
        install_hint: "Debian: apt install prometheus-alertmanager",
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use super::*;

    const SETTINGS: ComponentSettings = ComponentSettings {
        prometheus: SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 19_090),
        grafana: SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 13_000),
        scrape_interval: Duration::from_secs(1),
    };

    fn target(node: &str, zone: &str) -> ScrapeTarget {
        ScrapeTarget {
            node: node.into(),
            host: format!("host-{node}"),
            zone: zone.into(),
            address: format!("{node}:7381"),
        }
    }

    fn text<'a>(files: &'a [File], path: &str) -> &'a str {
        &files.iter().find(|file| file.path == path).expect(path).text
    }

    #[test]
    fn prometheus_ignores_redirects_and_limits_scrape_size() {
        let files = render(Path::new("/srv/watch"), &SETTINGS, "demo", &[]);
        let yml = text(&files, "prometheus/prometheus.yml");
        for setting in ["follow_redirects: false", "body_size_limit: 5MB", "sample_limit: 10000"] {
            assert!(yml.contains(&format!("\n    {setting}\n")), "{setting}");
        }
    }

    #[test]
    fn settings_are_rendered_into_the_files() {
        let files = render(Path::new("/srv/watch"), &SETTINGS, "demo", &[target("n1", "a")]);
        let yml = text(&files, "prometheus/prometheus.yml");
        for key in ["scrape_interval", "scrape_timeout"] {
            let job_count = yml.matches("- job_name: ").count();
            assert_eq!(yml.matches(&format!("{key}: 1000ms\n")).count(), job_count, "{yml}");
        }
        let alerts = text(&files, "prometheus/rules/alerts.yml");
        for rules in [alerts, text(&files, "prometheus/rules/recording.yml")] {
            let group_count = rules.matches("\n  - name: ").count();
            assert_eq!(rules.matches("\n    interval: 1000ms\n").count(), group_count);
        }
        assert!(
            alerts.contains("}}/runbook{{ else }}monitoring/RUNBOOK.md{{ end }}#paxosnodedown")
        );
        let settings = MonitorSettings {
            components: SETTINGS,
            alertmanager: SETTINGS.grafana,
            alertmanager_config: None,
            retention: None,
        };
        let [command, ..] = commands(Path::new("/srv/watch"), &settings);
        assert!(command.args.contains(&"--web.listen-address=127.0.0.1:19090".to_owned()));
        assert!(command.args.contains(&"--query.lookback-delta=12000ms".to_owned()));
    }

    #[test]
    fn each_cluster_has_its_own_target_file() {
        let a = targets_file("a", &[target("n1", "east"), target("n2", "west")]);
        assert_eq!(a.path, "prometheus/targets/a.json");
        let expect = json!([
            { "targets": ["n1:7381"],
              "labels": { "cluster": "a", "node": "n1", "host": "host-n1", "zone": "east" } },
            { "targets": ["n2:7381"],
              "labels": { "cluster": "a", "node": "n2", "host": "host-n2", "zone": "west" } },
        ]);
        assert_eq!(serde_json::from_str::<Value>(&a.text).unwrap(), expect);
        let b = targets_file("b", &[target("n1", "")]);
        assert!(!b.text.contains("zone"), "an unknown zone gets no label: {}", b.text);
    }

    #[test]
    fn writing_twice_leaves_the_files_and_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        let files = render(dir.path(), &SETTINGS, "demo", &[target("n1", "a")]);
        for _ in 0..2 {
            write(dir.path(), &files).unwrap();
        }
        for File { path, text } in &files {
            assert_eq!(&fs::read_to_string(dir.path().join(path)).unwrap(), text);
        }
        let targets = fs::read_dir(dir.path().join("prometheus/targets")).unwrap();
        let names: Vec<_> = targets.map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(names, ["demo.json"]);
    }
}
