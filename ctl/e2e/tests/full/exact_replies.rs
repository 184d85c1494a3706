//! Tests that no write ends with an unknown outcome. Clients read and write on all nodes while
//! nodes are killed, frozen and partitioned. A client whose node was not killed must get the exact
//! reply to every command, with no errors and no closed connections.
//!
//! `ROUNDS=100 cargo xtask test exact_replies::` injects 100 faults.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use crate::show;
use ctl::local::metric;
use ctl::verification::faults::{Fault, partition_links};
use e2e::local_cluster::{
    TIMEOUT, TestCluster, admin, counter, default_timeouts, number_from_env, start,
};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use redis_client::resp::Reply;
use redis_client::{Client, Command, Connection, ConnectionError};
use test_support::wait::until;
use tokio::task::JoinSet;
use tokio::time::sleep;

const NODES: usize = 3;
/// Client n always connects to node `n % NODES + 1`.
const CLIENTS: usize = 4 * NODES;
/// The faults in order, each paired with whether it must cause a leader change.
const FAULTS: [(Fault, bool); 10] = [
    (Fault::KillLeader, true),
    (Fault::PauseLeader, true),
    (Fault::LeaderInMinority, true),
    (Fault::KillFollower, false),
    (Fault::LeaderMute, true),
    (Fault::PauseFollower, false),
    (Fault::KillLeader, true),
    (Fault::LeaderDeaf, true),
    (Fault::LeaderInMajority, false),
    // With three nodes, this fault isolates every node, so there is no majority for a while.
    (Fault::Halves, false),
];
/// The counter that all clients increment.
const SHARED_KEY: &str = "common";

/// State that the test and all clients share.
#[derive(Default)]
struct Shared {
    /// For each node, a counter that is incremented before each kill and after each restart. An odd
    /// value means that the node is down.
    restart_counters: [AtomicU64; NODES],
    /// For each client, the number of completed requests. A request is one command or one pipeline.
    requests: [AtomicU64; CLIENTS],
    /// The highest value of [`SHARED_KEY`] that a client has received.
    highest: AtomicI64,
    stopping: AtomicBool,
}

#[derive(Default)]
struct Results {
    /// The replies to all increments of [`SHARED_KEY`].
    increments: Vec<i64>,
    /// Number of connections that were closed because their node was killed.
    killed: usize,
    longest_wait: Duration,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_of_surviving_nodes_get_exact_replies_through_all_faults() {
    let rounds = number_from_env("ROUNDS").map_or(FAULTS.len(), |rounds| rounds as usize);
    let mut cluster = start(NODES as u32, |spec| {
        default_timeouts(spec);
        spec.behaviour.chaos = true;
        spec.behaviour.hold_ms = 30_000;
        // Avoid snapshots, so that no log is trimmed. A node that catches up by installing a
        // snapshot may close client connections.
        spec.behaviour.snapshot_every_bytes = 1 << 30;
    })
    .await;
    let shared = Arc::new(Shared::default());
    let mut clients = JoinSet::new();
    for (number, address) in cluster.client_addresses().iter().cycle().take(CLIENTS).enumerate() {
        clients.spawn(run_client(number, address.clone(), shared.clone()));
    }
    let mut rng = SmallRng::seed_from_u64(1);
    for (fault, deposes) in FAULTS.into_iter().cycle().take(rounds) {
        all_clients_continue(&shared, &mut clients).await;
        let duration = Duration::from_millis(rng.random_range(0..800));
        inject(&mut cluster, &shared, fault, deposes, duration).await;
    }
    all_clients_continue(&shared, &mut clients).await;
    shared.stopping.store(true, SeqCst);
    let results = clients.join_all().await;

    let mut increments: Vec<i64> = results.iter().flat_map(|one| one.increments.clone()).collect();
    increments.sort_unstable();
    assert!(increments.is_sorted_by(|a, b| a < b), "two increments got the same reply");
    let killed: usize = results.iter().map(|one| one.killed).sum();
    let value = counter(&mut Client::new(cluster.target(), 0), SHARED_KEY).await as usize;
    // Each connection to a killed node may have had one increment that was executed but got no
    // reply.
    let possible = increments.len()..=increments.len() + killed;
    assert!(possible.contains(&value), "the counter is {value}, but must be in {possible:?}");
    let mut resent = 0.0;
    for node in &cluster.nodes {
        let name = "paxos_proposals_total{result=\"resent\"}";
        resent += metric(node.listen.http, name).await.unwrap_or(0.0);
    }
    show(&format!(
        "{rounds} faults, {CLIENTS} clients: {} requests with exact replies; longest wait {:?}; \
         {killed} connections closed, all because their node was killed; the running nodes resent \
         {resent} batches",
        shared.requests.iter().map(|count| count.load(SeqCst)).sum::<u64>(),
        results.iter().map(|one| one.longest_wait).max().unwrap(),
    ));
    assert!(resent > 0.0, "no batch had to be resent, so the test proves nothing");
    cluster.check_no_node_exited().unwrap();
}

/// Waits until every client has received more replies. Panics if a client has failed.
async fn all_clients_continue(shared: &Shared, clients: &mut JoinSet<Results>) {
    let counts = || shared.requests.iter().map(|count| count.load(SeqCst));
    let before: Vec<u64> = counts().collect();
    until("more replies to every client", async || {
        assert!(clients.try_join_next().is_none(), "a client failed, see above");
        counts().zip(&before).all(|(now, before)| now >= before + 20)
    })
    .await;
}

/// Injects a fault and clears it after `duration`. If `deposes` is set, `duration` counts from when
/// another node has become the leader.
async fn inject(
    cluster: &mut TestCluster,
    shared: &Shared,
    fault: Fault,
    deposes: bool,
    duration: Duration,
) {
    let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    let all = [leader, leader % 3 + 1, (leader + 1) % 3 + 1];
    let victim = if deposes { leader } else { all[1] };
    let restart_counters = &shared.restart_counters[victim as usize - 1];
    let mut ignored: BTreeMap<u32, Vec<String>> = BTreeMap::new();
    match fault {
        Fault::KillLeader | Fault::KillFollower => {
            restart_counters.fetch_add(1, SeqCst);
            cluster.node(victim).kill();
        }
        Fault::PauseLeader | Fault::PauseFollower => cluster.node(victim).pause(),
        _ => {
            for (from, to) in partition_links(fault, &all) {
                ignored.entry(to).or_default().push(from.to_string());
            }
        }
    }
    for (id, senders) in &ignored {
        admin(cluster, *id, &format!("chaos partition {} 600", senders.join(","))).unwrap();
    }
    if deposes {
        cluster.wait_for_leader(TIMEOUT, |id| id != leader).await.unwrap();
    }
    sleep(duration).await;
    match fault {
        Fault::KillLeader | Fault::KillFollower => {
            cluster.node(victim).start().unwrap();
            restart_counters.fetch_add(1, SeqCst);
        }
        Fault::PauseLeader | Fault::PauseFollower => cluster.node(victim).resume(),
        _ => ignored.keys().for_each(|id| drop(admin(cluster, *id, "chaos heal").unwrap())),
    }
}

/// Sends requests to one node until the test ends. Reconnects only if this node was killed.
async fn run_client(number: usize, address: String, shared: Arc<Shared>) -> Results {
    let restart_counters = &shared.restart_counters[number % NODES];
    let mut results = Results::default();
    while !shared.stopping.load(SeqCst) {
        let life = restart_counters.load(SeqCst);
        let opened = Connection::open(&address, TIMEOUT).await;
        let Some(connection) = opened.ok().filter(|_| life.is_multiple_of(2)) else {
            sleep(Duration::from_millis(10)).await;
            continue;
        };
        // Use fresh keys for each connection, because the last write sent to the killed node may
        // still be executed and change the old keys.
        let keys = OwnKeys { name: format!("{number}:{life}"), count: 0, text: String::new() };
        if let Err(lost) = send_requests(number, connection, keys, &shared, &mut results).await {
            assert_ne!(
                restart_counters.load(SeqCst),
                life,
                "client {number}: {lost}, but {address} is running"
            );
            results.killed += 1;
        }
    }
    results
}

async fn send_requests(
    number: usize,
    mut connection: Connection,
    mut keys: OwnKeys,
    shared: &Shared,
    results: &mut Results,
) -> Result<(), ConnectionError> {
    let mut rng = SmallRng::seed_from_u64(number as u64);
    while !shared.stopping.load(SeqCst) {
        let (highest, began) = (shared.highest.load(SeqCst), Instant::now());
        match rng.random_range(0..6) {
            // The shared counter reveals whether a node is missing a write that another node has
            // acknowledged.
            0 => {
                let reply = connection.call(&[b"INCR", SHARED_KEY.as_bytes()]).await?;
                let Reply::Integer(value) = reply else { panic!("client {number}: {reply:?}") };
                assert!(value > highest, "client {number}: INCR returns {value} after {highest}");
                shared.highest.fetch_max(value, SeqCst);
                results.increments.push(value);
            }
            1 => {
                let value = match connection.call(&[b"GET", SHARED_KEY.as_bytes()]).await? {
                    Reply::Nil => 0,
                    Reply::Bulk(digits) => String::from_utf8_lossy(&digits).parse().unwrap(),
                    other => panic!("client {number}: {other:?}"),
                };
                assert!(value >= highest, "client {number}: GET returns {value} after {highest}");
                shared.highest.fetch_max(value, SeqCst);
            }
            kind => {
                let length = if kind < 4 { 1 } else { rng.random_range(2..12) };
                let steps = (0..length).flat_map(|_| keys.command_or_transaction(&mut rng));
                let (commands, expected): (Vec<Command>, Vec<Reply>) = steps.unzip();
                let replies = connection.call_all(&commands).await?;
                assert_eq!(replies, expected, "client {number}: {commands:?}");
            }
        }
        results.longest_wait = results.longest_wait.max(began.elapsed());
        shared.requests[number].fetch_add(1, SeqCst);
    }
    Ok(())
}

/// A counter and a string that only one connection writes, so the client can predict every reply.
struct OwnKeys {
    name: String,
    count: i64,
    text: String,
}

impl OwnKeys {
    /// Returns one random command or the commands of one transaction, each with its reply.
    fn command_or_transaction(&mut self, rng: &mut SmallRng) -> Vec<(Command, Reply)> {
        if rng.random_bool(0.75) {
            return vec![self.command(rng)];
        }
        let (queued, replies): (Vec<_>, Vec<_>) = (0..3).map(|_| self.command(rng)).unzip();
        let mut steps = vec![(words("MULTI"), Reply::Simple("OK".into()))];
        steps.extend(queued.into_iter().map(|command| (command, Reply::Simple("QUEUED".into()))));
        steps.push((words("EXEC"), Reply::Array(replies)));
        steps
    }

    fn command(&mut self, rng: &mut SmallRng) -> (Command, Reply) {
        let name = &self.name;
        let value = |text: String| Reply::Bulk(text.into());
        let (line, reply) = match rng.random_range(0..6) {
            0 if self.count > 0 => (format!("GET count:{name}"), value(self.count.to_string())),
            1 if !self.text.is_empty() => (format!("GET text:{name}"), value(self.text.clone())),
            2 | 3 if self.text.len() > 200 => {
                (format!("GETDEL text:{name}"), value(std::mem::take(&mut self.text)))
            }
            2 | 3 => {
                let token = format!("{};", rng.random::<u16>());
                self.text += &token;
                (format!("APPEND text:{name} {token}"), Reply::Integer(self.text.len() as i64))
            }
            _ => {
                self.count += 1;
                (format!("INCR count:{name}"), Reply::Integer(self.count))
            }
        };
        (words(&line), reply)
    }
}

fn words(line: &str) -> Command {
    line.split(' ').map(|word| word.to_owned().into()).collect()
}
