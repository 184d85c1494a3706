//! Collects the state of all nodes and services for the status page by scraping their `/status` endpoints, as
//! `paxosctl status` does. They are scraped on demand, while a browser waits, and the result
//! is shared by all browsers for [`AGE_MAX`]. The nodes are also scraped after each change in the
//! cluster, to adopt their history.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::service::{LISTINGS_FILE, Listing};
use api::status::{Member, NodeStatus};
use monitoring::graphs::Point;
use monitoring::health::Observations;
use monitoring::last_minute::LastMinute;
use monitoring::sample::{Failure, Reading, Sample, ServiceSample, Target, Via};
use monitoring::scrape::{self, Deadlines};
use monitoring::{http, overview, timeline};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::Endpoints;
use crate::os::memory;
use store::commands::split_address;

const AGE_MAX: Duration = Duration::from_millis(800);
/// A peer that does not respond within this time is shown as not responding.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Limits the file descriptors that the page uses, because there may be hundreds of gateways.
const SERVICE_CONNECTIONS_MAX: usize = 16;
/// How often the node compares its status with the previous one, to build the history of the last
/// hour.
const OBSERVE_INTERVAL: Duration = Duration::from_millis(500);

impl Endpoints {
    /// Returns this node's latest status, adding the fields that the event loop does not set.
    pub(super) fn own_status(&self) -> Result<NodeStatus, String> {
        Ok(NodeStatus {
            memory_free_bytes: memory::left_bytes().unwrap_or(0),
            memory_total_bytes: memory::available_bytes().unwrap_or(0),
            has_changed_binary: crate::os::binary::is_changed(),
            backup: crate::status::backup_files::installed_report(),
            needs_host_check: crate::os::binary::needs_host_check(),
            events: self.history.lock().expect("lock is not poisoned").events(),
            standalone_gateways: self.latest_status.standalone_gateways.borrow().clone(),
            last_minute: *self.last_minute.lock().expect("lock is not poisoned"),
            ..self.latest_status.newest()?
        })
    }

    /// Returns the body of `/cluster`, or the reason it is not available yet.
    pub(super) async fn overview(self: &Arc<Self>) -> Result<String, String> {
        // Concurrent requests wait for this lock and then share the result.
        let mut newest = Arc::clone(&self.newest_overview).lock_owned().await;
        if let Some((read_at, json)) = &*newest
            && read_at.elapsed() < AGE_MAX
        {
            return Ok(json.clone());
        }
        let (endpoints, status) = (Arc::clone(self), self.latest_status.newest()?);
        // The spawned task keeps the lock even if the client disconnects. Otherwise every new
        // request would connect to all peers, and a flood of requests would exhaust the node's file
        // descriptors.
        let reading = tokio::spawn(async move {
            let (nodes, services) =
                tokio::join!(endpoints.scrape_members(&status), scrape_services(&status.cluster));
            let histories = endpoints.histories(&nodes, status.id).await;
            let observations = Observations { nodes, services, from_hosts: Vec::new() };
            let overview = overview::overview(&observations, &histories, status.id);
            let json = serde_json::to_string(&overview).expect("an overview serializes to JSON");
            *newest = Some((Instant::now(), json.clone()));
            json
        });
        reading.await.map_err(|error| error.to_string())
    }

    pub(super) async fn record_history(self: Arc<Self>) {
        let mut window = LastMinute::default();
        loop {
            let traffic = self.latest_status.metrics.traffic(&mut window);
            *self.last_minute.lock().expect("lock is not poisoned") = Some(traffic);
            if let Ok(status) = self.latest_status.newest() {
                self.graphs.lock().expect("lock is not poisoned").observe(&status);
                self.history.lock().expect("lock is not poisoned").observe(status);
            }
            tokio::time::sleep(OBSERVE_INTERVAL).await;
        }
    }

    /// Takes over the peers' events and graphs whenever this node may have missed some: after its
    /// start, after it was frozen, and when the leader or a connection has changed.
    pub(super) async fn adopt_history(self: Arc<Self>) {
        let (mut adopted_in, mut was_late) = (None, false);
        loop {
            let began = Instant::now();
            tokio::time::sleep(OBSERVE_INTERVAL).await;
            // Act on a freeze one round later, when the status is fresh again.
            let was_frozen =
                std::mem::replace(&mut was_late, began.elapsed() > 4 * OBSERVE_INTERVAL);
            let Ok(status) = self.latest_status.newest() else { continue };
            let connected = status.peers.iter().filter(|peer| peer.connected).map(|peer| peer.id);
            let situation = (status.leader, Vec::from_iter(connected));
            if situation.1.is_empty() {
                adopted_in = None;
            } else if adopted_in.replace(situation.clone()) != Some(situation) || was_frozen {
                // Give all nodes the time to record the change.
                tokio::time::sleep(2 * OBSERVE_INTERVAL).await;
                self.adopt_from_peers(&status).await;
            }
        }
    }

    async fn adopt_from_peers(&self, status: &NodeStatus) {
        let samples = self.scrape_members(status).await;
        let readings = samples.iter().filter_map(|sample| sample.outcome.as_ref().ok());
        let mut statuses = Vec::from_iter(readings.map(|reading| &reading.status));
        statuses.retain(|it| it.cluster_uuid == status.cluster_uuid);
        if let Some(own) = statuses.iter().find(|it| it.id == status.id) {
            self.history
                .lock()
                .expect("lock is not poisoned")
                .adopt(timeline::merge(&statuses), own);
        }
        let histories = self.histories(&samples, status.id).await;
        self.graphs.lock().expect("lock is not poisoned").adopt(histories);
    }

    pub(super) fn own_points(&self) -> Vec<Point> {
        self.graphs.lock().expect("lock is not poisoned").points()
    }

    /// Returns the graph data points from this node and from every other node whose status was
    /// scraped successfully.
    async fn histories(&self, samples: &[Sample], own: u32) -> Vec<Vec<Point>> {
        let mut requests = JoinSet::new();
        for sample in samples.iter().filter(|it| it.target.id != own && it.outcome.is_ok()) {
            let address = sample.target.http.clone();
            requests.spawn(async move { http::get(&address, "/history", RESPONSE_TIMEOUT).await });
        }
        let responses = requests.join_all().await.into_iter().flatten();
        let peer_histories =
            responses.filter_map(|response| serde_json::from_str(&response.text).ok());
        peer_histories.chain([self.own_points()]).collect()
    }

    /// Scrapes all members of the newest configuration known to this node. `own` is this node's
    /// status.
    async fn scrape_members(&self, own: &NodeStatus) -> Vec<Sample> {
        let target = |member: &Member| Target {
            node: member.name.clone(),
            id: member.id,
            host: split_address(&member.http).0.to_owned(),
            http: member.http.clone(),
        };
        let members = &own.configuration.members;
        let others =
            members.iter().filter(|member| member.id != own.id).map(target).collect::<Vec<_>>();
        let mut samples =
            scrape::scrape_all(&others, Deadlines::within(RESPONSE_TIMEOUT), None).await;
        // A removed node is not in the configuration, but still shows its own state.
        let removed = || Target { node: own.name.clone(), id: own.id, ..Target::default() };
        let target = own.configuration.member(own.id).map_or_else(removed, target);
        let reading = |status| Reading { status, via: Via::Http };
        let outcome = self.own_status().map(reading).map_err(Failure::Loading);
        samples.push(Sample { target, outcome });
        samples.sort_by_key(|sample| sample.target.id);
        samples
    }
}

/// Returns the gateways and the monitor that `paxosctl up` listed for this node.
fn service_listings() -> Option<Vec<Listing>> {
    let (deploy_dir, _) = crate::os::binary::installed_dirs()?;
    serde_json::from_slice(&std::fs::read(deploy_dir.join(LISTINGS_FILE)).ok()?).ok()
}

/// Reads the services of `cluster`. One that is not read within [`RESPONSE_TIMEOUT`] counts as not
/// checked.
async fn scrape_services(cluster: &str) -> Vec<ServiceSample> {
    let permits = Arc::new(Semaphore::new(SERVICE_CONNECTIONS_MAX));
    let deadline = Instant::now() + RESPONSE_TIMEOUT;
    let mut tasks = Vec::new();
    for Listing { name, role, host, http } in service_listings().unwrap_or_default() {
        let (cluster, permits) = (cluster.to_owned(), Arc::clone(&permits));
        tasks.push(tokio::spawn(async move {
            let _permit = permits.acquire().await;
            let time_left = deadline.saturating_duration_since(Instant::now());
            let outcome = match http {
                Some(address) => scrape::scrape_service(&cluster, &name, &address, time_left).await,
                None => Err(Failure::NotChecked("only its own host can read it".to_owned())),
            };
            ServiceSample { name, role, host, outcome }
        }));
    }
    let mut samples = Vec::new();
    for task in tasks {
        samples.push(task.await.expect("the task neither panics nor is aborted"));
    }
    samples
}
