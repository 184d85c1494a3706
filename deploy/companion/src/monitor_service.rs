//! Writes the files of Prometheus, Grafana and Alertmanager, and runs those programs that the host has.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use monitoring::companion::{Access, MonitorSettings, Settings, Status};
use monitoring::http::{self, server::Answer};
use monitoring::monitor;
use serde_json::Value;

use crate::program::Program;
use crate::service::Service;

/// Asks for `scrape_samples_scraped > 0 and up == 1`. A node that refuses this host is up, but has no samples.
const READ_TARGETS: &str = "/api/v1/query?query=scrape_samples_scraped%3E0%20and%20up%3D%3D1";
const UNREAD_NAMES_MAX: usize = 8;

pub(crate) struct MonitorService {
    cluster: String,
    dir: PathBuf,
    settings: MonitorSettings,
    programs: [Program; 3],
}

impl MonitorService {
    pub(crate) fn start(
        all: &Settings,
        own: &MonitorSettings,
        access: &Access,
    ) -> Result<MonitorService> {
        let mut service = MonitorService {
            cluster: all.cluster.clone(),
            dir: all.data_dir.clone(),
            settings: own.clone(),
            programs: own.commands(&all.data_dir).map(Program::new),
        };
        service.follow(access)?;
        Ok(service)
    }

    /// Returns the addresses of the targets whose metrics Prometheus gets.
    async fn read_targets(&self) -> Option<BTreeSet<String>> {
        let address = monitor::local(self.settings.programs.prometheus).to_string();
        let page = http::get(&address, READ_TARGETS, Duration::from_secs(2)).await.ok()?;
        let answer: Value = serde_json::from_str(&page.text).ok()?;
        let series = answer["data"]["result"].as_array()?.iter();
        series.map(|it| it["metric"]["instance"].as_str().map(str::to_owned)).collect()
    }
}

impl Service for MonitorService {
    const LOOK_EVERY: Duration = Duration::from_secs(1);

    fn pages(&self) -> Box<dyn Fn(&str) -> Answer + Send + Sync> {
        Box::new(|_| Answer::plain(404, "no such page; use /status\n"))
    }

    /// Prometheus notices the new lists by itself.
    fn follow(&mut self, access: &Access) -> Result<()> {
        let MonitorService { cluster, dir, settings, programs: [.., alertmanager] } = &*self;
        let mut alertmanagers = access.alertmanagers.clone();
        if alertmanager.is_installed() {
            alertmanagers.extend(settings.alertmanager.to_string().parse());
        }
        let mut files = monitor::render(dir, &settings.programs, cluster, &access.nodes);
        files.push(monitor::gateways_file(cluster, &access.gateways));
        files.push(monitor::alertmanagers_file(&alertmanagers));
        files.push(monitor::alertmanager_settings_file());
        monitor::write(dir, &files).with_context(|| format!("cannot write to {}", dir.display()))
    }

    async fn look(&mut self, access: &Access) -> Option<Status> {
        let mut status = Status::default();
        for program in &mut self.programs {
            let name = program.name().to_owned();
            if !program.is_installed() {
                status.missing_programs.push(name);
                continue;
            }
            match program.keep_running(&self.dir).await {
                Ok(()) => status.programs.push(name),
                Err(why) => _ = status.problem.get_or_insert(format!("{name} {why}")),
            }
        }
        let [prometheus, ..] = &self.programs;
        if !prometheus.is_installed() {
            status.problem = Some("prometheus is not installed".to_owned());
        }
        // Unless our Prometheus runs, that of another cluster may answer at its port.
        let is_ours = status.programs.iter().any(|name| name == prometheus.name());
        let read = self.read_targets().await.filter(|_| is_ours).unwrap_or_default();
        let targets = || access.nodes.iter().chain(&access.gateways);
        let unread = || targets().filter(|target| !read.contains(&target.address));
        let nodes = access.nodes.iter().map(|target| target.address.clone());
        Some(Status {
            nodes: nodes.filter(|address| read.contains(address)).collect(),
            target_count: targets().count(),
            unread_count: unread().count(),
            unread: unread().take(UNREAD_NAMES_MAX).map(|target| target.node.clone()).collect(),
            ..status
        })
    }

    async fn stop(self) -> Result<()> {
        let [prometheus, grafana, alertmanager] = self.programs;
        tokio::join!(prometheus.stop(), grafana.stop(), alertmanager.stop());
        Ok(())
    }
}
