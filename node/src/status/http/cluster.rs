//! Reads the state of all nodes for the page `/`, as `paxosctl status` does: from their `/status`
//! pages. The nodes are read while a browser waits. All browsers share one reading for [`AGE_MAX`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::status::{Member, NodeStatus};
use monitoring::graphs::Point;
use monitoring::sample::{Failure, Reading, Sample, Target, Via};
use monitoring::scrape::{self, Deadlines};
use monitoring::{http, overview};
use tokio::task::JoinSet;

use super::Pages;
use crate::os::memory;
use store::commands::split_address;

const AGE_MAX: Duration = Duration::from_millis(800);
/// A peer that has not answered after this time is shown as silent.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// How often a node compares its status with the one before, to remember the last hour.
const OBSERVE_EVERY: Duration = Duration::from_millis(500);

impl Pages {
    /// Returns the newest status of this node, with the fields that the event loop does not set.
    pub(super) fn own_status(&self) -> Result<NodeStatus, String> {
        Ok(NodeStatus {
            memory_free_bytes: memory::left_bytes().unwrap_or(0),
            memory_total_bytes: memory::available_bytes().unwrap_or(0),
            has_changed_program: crate::os::program::is_changed(),
            backup: crate::status::backup_files::installed_report(),
            needs_host_check: crate::os::program::needs_host_check(),
            events: self.history.lock().expect("no holder of this lock panics").events(),
            ..self.latest_status.newest()?
        })
    }

    /// Returns the content of the page `/cluster`, or the reason why there is none yet.
    pub(super) async fn overview(self: &Arc<Self>) -> Result<String, String> {
        // Other browsers wait for this lock, and then get the same reading.
        let mut newest = Arc::clone(&self.newest_overview).lock_owned().await;
        if let Some((read_at, json)) = &*newest
            && read_at.elapsed() < AGE_MAX
        {
            return Ok(json.clone());
        }
        let (pages, status) = (Arc::clone(self), self.latest_status.newest()?);
        // This task keeps the lock, also if the request loses its connection. Otherwise each new request
        // would connect to all peers, and many of them would use up the open files of the node.
        let reading = tokio::spawn(async move {
            let samples = pages.read(&status).await;
            let histories = pages.histories(&samples, status.id).await;
            let overview = overview::overview(&samples, &histories, status.id);
            let json =
                serde_json::to_string(&overview).expect("an overview can be written as JSON");
            *newest = Some((Instant::now(), json.clone()));
            json
        });
        reading.await.map_err(|error| error.to_string())
    }

    pub(super) async fn remember_last_hour(self: Arc<Self>) {
        loop {
            if let Ok(status) = self.latest_status.newest() {
                self.graphs.lock().expect("no holder of this lock panics").observe(&status);
                self.history.lock().expect("no holder of this lock panics").observe(status);
            }
            tokio::time::sleep(OBSERVE_EVERY).await;
        }
    }

    pub(super) fn own_points(&self) -> Vec<Point> {
        self.graphs.lock().expect("no holder of this lock panics").points()
    }

    /// Returns the points of this node, and of the other nodes whose status was read.
    async fn histories(&self, samples: &[Sample], own: u32) -> Vec<Vec<Point>> {
        let mut requests = JoinSet::new();
        for sample in samples.iter().filter(|it| it.target.id != own && it.outcome.is_ok()) {
            let address = sample.target.http.clone();
            requests.spawn(async move { http::get(&address, "/history", ANSWER_MAX).await });
        }
        let answers = requests.join_all().await.into_iter().flatten();
        let of_others = answers.filter_map(|answer| serde_json::from_str(&answer.text).ok());
        of_others.chain([self.own_points()]).collect()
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
