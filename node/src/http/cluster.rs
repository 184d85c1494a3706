//! Reads the state of all nodes for the page `/`, as `paxosctl status` does: from their `/status`
//! pages. The nodes are read only after a browser has asked, at most once in [`PACE`], however many
//! browsers ask.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use monitoring::overview;
use monitoring::sample::{Failure, Reading, Sample, Target, Via};
use monitoring::scrape::{self, Deadlines};
use monitoring::status::{Member, NodeStatus};
use monitoring::timeline::History;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::latest_status::LatestStatus;
use crate::command::split_address;
use crate::memory;

const PACE: Duration = Duration::from_millis(800);
/// A peer that has not answered after this time is shown as silent.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// An older reading is not shown. The next one replaces it after at most `ANSWER_MAX`.
const AGE_MAX: Duration = Duration::from_secs(4);
/// How often a node compares its status with the one before, to remember events.
const OBSERVE_EVERY: Duration = Duration::from_millis(500);

pub(super) struct ClusterReader {
    latest_status: Arc<LatestStatus>,
    history: Mutex<History>,
    /// Notified when a browser has asked.
    asked: Notify,
    /// The newest overview as JSON, and when the nodes were read.
    newest: Mutex<Option<(Instant, String)>>,
}

impl ClusterReader {
    pub(super) fn new(latest_status: Arc<LatestStatus>) -> ClusterReader {
        ClusterReader {
            latest_status,
            history: Mutex::default(),
            asked: Notify::new(),
            newest: Mutex::default(),
        }
    }

    /// Returns the newest status of this node, with the fields that the event loop does not set.
    pub(super) fn own_status(&self) -> Result<NodeStatus, String> {
        Ok(NodeStatus {
            memory_free_bytes: memory::left_bytes().unwrap_or(0),
            memory_total_bytes: memory::available_bytes().unwrap_or(0),
            events: self.history.lock().expect("no holder of this lock panics").events(),
            ..self.latest_status.newest()?
        })
    }

    /// Returns the last reading as JSON, and asks for the next one. Returns an error with the
    /// reason if there is none yet.
    pub(super) fn overview(&self) -> Result<String, String> {
        self.latest_status.newest()?;
        self.asked.notify_one();
        let newest = self.newest.lock().expect("no holder of this lock panics");
        let fresh = newest.as_ref().filter(|(read, _)| read.elapsed() < AGE_MAX);
        fresh.map(|(_, json)| json.clone()).ok_or_else(|| "reading the nodes".to_owned())
    }

    pub(super) async fn remember_events(self: Arc<Self>) {
        loop {
            if let Ok(status) = self.latest_status.newest() {
                self.history.lock().expect("no holder of this lock panics").observe(status);
            }
            sleep(OBSERVE_EVERY).await;
        }
    }

    pub(super) async fn read_when_asked(self: Arc<Self>) {
        loop {
            self.asked.notified().await;
            let next = Instant::now() + PACE;
            if let Ok(status) = self.latest_status.newest() {
                let samples = self.read(&status).await;
                let overview = overview::overview(&samples, status.id);
                let json = serde_json::to_string(&overview);
                let json = json.expect("an overview can be written as JSON");
                let newest = Some((Instant::now(), json));
                *self.newest.lock().expect("no holder of this lock panics") = newest;
            }
            sleep_until(next).await;
        }
    }

    /// Reads all members of the newest configuration that this node knows. `own` is its own status.
    async fn read(&self, own: &NodeStatus) -> Vec<Sample> {
        let target = |member: &Member| Target {
            node: member.name.clone(),
            id: member.id,
            host: split_address(&member.http).0.to_owned(),
            http: member.http.clone(),
        };
        let members = &own.configuration.members;
        let others =
            members.iter().filter(|member| member.id != own.id).map(target).collect::<Vec<_>>();
        let mut samples = scrape::scrape_all(&others, Deadlines::within(ANSWER_MAX), None).await;
        // A node that was removed is not in the configuration, but shows its own state too.
        let removed = || Target { node: own.name.clone(), id: own.id, ..Target::default() };
        let target = own.configuration.member(own.id).map_or_else(removed, target);
        let reading = |status| Reading { status, via: Via::Http };
        let outcome = self.own_status().map(reading).map_err(Failure::Loading);
        samples.push(Sample { target, outcome });
        samples.sort_by_key(|sample| sample.target.id);
        samples
    }
}
