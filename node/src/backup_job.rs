//! `paxos-node backup job`: sends one backup through the operator's backup command, such as restic.
//! The voters send backups in rotation.
//!
//! The job runs as a separate process alongside the node. It waits for its turn ([`rotation`]),
//! requests a fresh snapshot from the node, verifies the file, and feeds it to the [`command`]. It
//! then writes a status report and exits. The host agent kills any leftover processes and starts
//! the next job.

mod command;
mod rotation;

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, bail};
use api::admin::Request;
use api::backup_job::{Failure, FailureKind, Report, Settings, Success};
use api::status::{Member, NodeStatus};
use config::NodeConfig;
use monitoring::date::rfc3339;
use monitoring::sample::Target;
use monitoring::scrape::{self, Deadlines};
use paxos::Slot;
use rustix::process::Signal;
use serde::de::DeserializeOwned;

use crate::consensus_thread::admin;
use crate::disk::{self, SNAPSHOT_DIR};
use crate::os::{clock, threads};
use crate::snapshot::backup::{self, Coverage};
use crate::status::backup_files::JobFiles;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const READY_TIMEOUT: Duration = Duration::from_secs(30);
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(3600);
/// The job fails if a snapshot's progress stays at the same percentage for this long.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(120);
/// The delay between polls grows from `PAUSE_MIN` to `PAUSE_MAX`, because the node logs every
/// request.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(5);

struct Job<'a> {
    config: &'a NodeConfig,
    files: JobFiles<'a>,
    settings: Settings,
    report: Report,
}

pub fn run(config: &NodeConfig, config_path: &Path) -> Result<()> {
    prepare_process()?;
    let deploy_dir = config_path.with_file_name("");
    let files = JobFiles { deploy_dir: &deploy_dir, data_dir: &config.data_dir };
    let settings = files.settings()?;
    let mut job = Job { config, report: files.report(&settings), files, settings };
    if std::mem::take(&mut job.report.is_running) {
        log("the last backup was interrupted");
        job.save()?;
    }
    let is_test = job.settings.test_id.is_some() && job.settings.test_id != job.report.test_id;
    if !is_test {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(job.await_turn())?;
    }
    job.attempt_backup()
}

/// Lowers the priority of this process and its children so that they do not slow down the node, and
/// makes them exit when the host agent does.
fn prepare_process() -> Result<()> {
    if rustix::process::geteuid().is_root() {
        bail!("the backup job must not run as root: it is started by the host agent");
    }
    rustix::process::setpgid(None, None).context("cannot create a process group")?;
    threads::yield_to_node();
    let _ = rustix::thread::set_name(c"paxos-backup");
    // Only the host agent holds the other end of stdin, so EOF means that the agent is gone.
    std::thread::spawn(|| {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        let _ = rustix::process::kill_current_process_group(Signal::KILL);
    });
    Ok(())
}

impl Job<'_> {
    /// Waits until it is this host's turn to send a backup. Meanwhile, records the voters' latest
    /// successful backup in the local status report, so that the cluster still knows of it if the
    /// voter that sent it fails.
    async fn await_turn(&mut self) -> Result<()> {
        loop {
            if let Some(local_status) = self.fetch_local_status().await {
                let others = fetch_peer_reports(&local_status).await;
                let now_ms = clock::now().wall_ms;
                let known = others.iter().chain([&self.report]).flat_map(|it| it.newest_at(now_ms));
                let newest = known.max_by_key(|success| success.time_ms).cloned();
                if newest != self.report.newest {
                    self.report.newest = newest;
                    self.save()?;
                }
                let voters: Vec<u32> =
                    local_status.configuration.voters().map(|voter| voter.id).collect();
                if local_status.cannot_serve.is_none()
                    && rotation::is_due(now_ms, local_status.id, &voters, &self.report, &others)
                {
                    return Ok(());
                }
            }
            tokio::time::sleep(rotation::poll_interval(self.settings.every_ms)).await;
        }
    }

    async fn fetch_local_status(&self) -> Option<NodeStatus> {
        let request =
            monitoring::http::get_local(self.config.listen.http, "/status", RESPONSE_TIMEOUT);
        serde_json::from_str(&request.await.ok()?.text).ok()
    }

    /// Sends one backup and saves the outcome. The start time is saved first, so that an attempt
    /// that crashes is not retried immediately.
    fn attempt_backup(&mut self) -> Result<()> {
        let time_ms = clock::now().wall_ms;
        self.report.attempt_ms = time_ms;
        self.report.is_running = true;
        self.save()?;
        match self.send() {
            Ok(file) => {
                log(&format!("sent {file}"));
                self.report.newest = Some(Success { time_ms, file });
                self.report.failure = None;
            }
            Err(failure) => {
                log(&format!("failed: {}", failure.reason));
                self.report.failure = Some(failure);
            }
        }
        self.report.is_running = false;
        self.report.test_id.clone_from(&self.settings.test_id);
        self.save()
    }

    fn save(&self) -> Result<()> {
        if disk::is_lost(&self.config.data_dir) {
            bail!("the backup job found no data in {}", self.config.data_dir.display());
        }
        let path = self.files.report_path();
        let written = disk::small_file::write_durably(&path, &serde_json::to_string(&self.report)?);
        written.with_context(|| format!("the backup job cannot write {}", path.display()))
    }

    /// Feeds a fresh snapshot to the operator's backup command. Returns the backup's file name.
    fn send(&self) -> Result<String, Failure> {
        let failure = |kind: FailureKind| move |error| kind.because(format!("{error:#}"));
        let NodeConfig { cluster, cluster_uuid, name, .. } = self.config;
        let cluster = api::backup::series(cluster, cluster_uuid);
        let time = rfc3339(SystemTime::now()).replace(['-', ':'], "");
        let file = format!("{cluster}-{time}-{name}.paxos");
        let fill = |word: &String| word.replace("{file}", &file).replace("{cluster}", &cluster);
        let environment =
            self.files.environment().map_err(failure(FailureKind::CommandNotStarted))?;
        let (snapshot, bytes) = self.snapshot().map_err(failure(FailureKind::NoSnapshot))?;
        let sender = command::Sender {
            argv: self.settings.send.iter().map(fill).collect(),
            environment,
            home: self.files.home(),
            timeout: command::time_limit(bytes),
        };
        sender.send(&snapshot, bytes).map(|()| file)
    }

    /// Returns a verified snapshot of the current data, and its length in bytes.
    fn snapshot(&self) -> Result<(File, u64)> {
        let target_slot = self.await_ready()?.first_unchosen;
        let (started_at, mut last_progress, mut percent) = (Instant::now(), Instant::now(), 0);
        loop {
            match self.call_admin::<Coverage>(&Request::Snapshot { below: target_slot }) {
                Ok(Coverage { below, .. }) if below >= target_slot => {
                    let dir = self.config.data_dir.join(SNAPSHOT_DIR);
                    let owner = disk::identity::load(self.config)?.owner();
                    let (file, snapshot_info) = backup::open_checked(&dir, owner, Slot(below))
                        .inspect_err(|_| admin::request_scrub(&self.config.data_dir))?;
                    return Ok((file, snapshot_info.bytes));
                }
                Ok(coverage) if coverage.percent != percent => {
                    percent = coverage.percent;
                    last_progress = Instant::now();
                }
                response if last_progress.elapsed() > PROGRESS_TIMEOUT => {
                    response?;
                    break;
                }
                _ => {}
            }
            // On a full disk, the node restarts the snapshot indefinitely.
            if started_at.elapsed() > SNAPSHOT_TIMEOUT {
                break;
            }
            pause(started_at);
        }
        bail!("the node did not finish its snapshot; its disk may be full")
    }

    /// Waits until the node is ready to serve clients, and returns its status. Only a ready node
    /// has up-to-date data: it can reach a quorum or a leader, and lags by a few seconds at most.
    fn await_ready(&self) -> Result<NodeStatus> {
        let started_at = Instant::now();
        loop {
            let why_not = match self.call_admin::<NodeStatus>(&Request::Status) {
                Ok(NodeStatus { cannot_serve: Some(why), .. }) => why,
                Ok(status) => return Ok(status),
                Err(error) => format!("{error:#}"),
            };
            if started_at.elapsed() > READY_TIMEOUT {
                bail!("this node's data may be stale: {why_not}");
            }
            pause(started_at);
        }
    }

    fn call_admin<T: DeserializeOwned>(&self, request: &Request) -> Result<T> {
        let words = request.words();
        Ok(serde_json::from_value(admin::call(&self.config.data_dir, &words, RESPONSE_TIMEOUT)?)?)
    }
}

/// Fetches the other voters' reports on their latest backups. Voters that do not respond are
/// omitted, which at worst causes an extra backup.
async fn fetch_peer_reports(local_status: &NodeStatus) -> Vec<Report> {
    let target = |voter: &Member| Target {
        node: voter.name.clone(),
        id: voter.id,
        http: voter.http.clone(),
        ..Target::default()
    };
    let others = local_status.configuration.voters().filter(|voter| voter.id != local_status.id);
    let targets: Vec<Target> = others.map(target).collect();
    let deadlines = Deadlines::within(Duration::from_secs(1));
    let samples = scrape::scrape_all(&targets, deadlines, None).await;
    let statuses = samples.into_iter().filter_map(|sample| Some(sample.outcome.ok()?.status));
    statuses
        .filter(|it| it.cluster_uuid == local_status.cluster_uuid)
        .filter_map(|it| it.backup)
        .collect()
}

fn pause(started_at: Instant) {
    sleep((started_at.elapsed() / 2).clamp(PAUSE_MIN, PAUSE_MAX));
}

/// Writes a log line that shows up in `paxosctl logs`.
fn log(text: &str) {
    let line = format!("{} backup: {text}\n", rfc3339(SystemTime::now()));
    let _ = io::stderr().write_all(line.as_bytes());
}
