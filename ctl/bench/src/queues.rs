//! Benchmarks blocking pops and Pub/Sub delivery.

use std::time::{Duration, Instant, SystemTime};

use bytes::BytesMut;
use redis_client::Connection;
use redis_client::resp::{self, Reply};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use workload::latencies::Latencies;
use workload::speed::{Result, block_on, ensure_success};

const TIMEOUT: Duration = Duration::from_secs(10);
/// Number of clients in the idle-worker and Pub/Sub scenarios.
const CLIENT_COUNT: usize = 1_000;
const WORKERS_PER_NODE: usize = 4;
/// The minimum number of latency samples. A measurement runs past its duration if it has fewer.
const SAMPLES_MIN: u64 = 10;
/// The delay between timed commands. It is long enough for a worker that just received a job to
/// block again.
const PAUSE: Duration = Duration::from_millis(2);
const PAYLOAD: &[u8] = &[b'v'; 100];

/// The addresses of the leader and two followers. For a single server, all three are the same.
pub type Nodes = [String; 3];
/// Index in [`Nodes`] of the node that receives pushes and `PUBLISH` commands.
const SENDER: usize = 1;
/// Index in [`Nodes`] of the node where latency is measured. Follower to follower is the longest
/// route.
const RECEIVER: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// Measures how quickly a blocked worker on a follower receives a job, pushing one job at a
    /// time. With `has_rivals`, each other node has a competing worker.
    WakeUp { has_rivals: bool },
    /// Measures how jobs are distributed among identical workers on all nodes. At any time,
    /// `open_jobs` jobs have been pushed but not yet received.
    Shares { open_jobs: usize },
    /// Workers on all nodes that never get a job. Each one retries after a one-second timeout.
    IdleWorkers,
    /// Publishes one message at a time to subscribers on all nodes.
    Message,
}

/// The results of a scenario. Each scenario fills in only some fields.
#[derive(Clone, Debug, Default)]
pub struct Measured {
    /// Time from a push to the worker's reply, or from a `PUBLISH` until the last subscriber
    /// receives the message.
    pub latencies: Option<Latencies>,
    /// `SET` latencies on the worker's node.
    pub set_latencies: Option<Latencies>,
    pub jobs_per_second: Option<f64>,
    /// Each node's share of the jobs, from 0 to 1, in [`Nodes`] order.
    pub shares: Option<[f64; 3]>,
    /// Log growth in entries: the total for idle workers, or the median per message.
    pub log_entries: Option<u64>,
}

/// Workers or subscribers that report each job or message they receive.
struct Receivers {
    tasks: JoinSet<Result<()>>,
    sender: mpsc::UnboundedSender<Receipt>,
    receipts: mpsc::UnboundedReceiver<Receipt>,
}

struct Receipt {
    /// An index in [`Nodes`].
    node: usize,
    at: Instant,
}

/// Measures one scenario, running all clients on this thread.
pub fn measure(nodes: &Nodes, scenario: Scenario, duration: Duration) -> Result<Measured> {
    // Use a fresh key, so that workers and jobs from earlier measurements do not interfere.
    let key = &format!("queue:{}", SystemTime::UNIX_EPOCH.elapsed()?.as_nanos());
    block_on(async {
        match scenario {
            Scenario::WakeUp { has_rivals } => {
                measure_wake_up(nodes, key, has_rivals, duration).await
            }
            Scenario::Shares { open_jobs } => shares(nodes, key, open_jobs, duration).await,
            Scenario::IdleWorkers => measure_idle_workers(nodes, key, duration).await,
            Scenario::Message => measure_publish(nodes, key, duration).await,
        }
    })
}

/// Times a `SET` and a job delivery alternately, so that both see the same machine load.
async fn measure_wake_up(
    nodes: &Nodes,
    key: &str,
    has_rivals: bool,
    duration: Duration,
) -> Result<Measured> {
    let mut workers = Receivers::new();
    for node in (0..nodes.len()).filter(|node| has_rivals || *node == RECEIVER) {
        workers.add_worker(nodes, node, key).await?;
    }
    let mut pusher = Connection::open(&nodes[SENDER], TIMEOUT).await?;
    let mut setter = Connection::open(&nodes[RECEIVER], TIMEOUT).await?;
    let (mut latencies, mut set_latencies) = (Latencies::default(), Latencies::default());
    let began = Instant::now();
    while began.elapsed() < duration || latencies.count() < SAMPLES_MIN {
        if set_latencies.count() > 100 * (latencies.count() + 1) {
            return Err("the worker on the follower receives almost no jobs".into());
        }
        sleep(PAUSE).await;
        let sent = Instant::now();
        ensure_success(setter.call(&[b"SET", b"bench:probe", PAYLOAD]).await?)?;
        set_latencies.record(sent.elapsed(), 1);

        sleep(PAUSE).await;
        let sent = Instant::now();
        ensure_success(pusher.call(&[b"RPUSH", key.as_bytes(), PAYLOAD]).await?)?;
        let receipt = workers.next().await?;
        if receipt.node == RECEIVER {
            latencies.record(receipt.at - sent, 1);
        }
    }
    Ok(Measured {
        latencies: Some(latencies),
        set_latencies: Some(set_latencies),
        ..Measured::default()
    })
}

async fn shares(
    nodes: &Nodes,
    key: &str,
    open_jobs: usize,
    duration: Duration,
) -> Result<Measured> {
    let mut workers = Receivers::new();
    for index in 0..WORKERS_PER_NODE * nodes.len() {
        workers.add_worker(nodes, index % nodes.len(), key).await?;
    }
    let mut pusher = Connection::open(&nodes[SENDER], TIMEOUT).await?;
    let mut push = BytesMut::new();
    resp::encode(&mut push, &["RPUSH".as_bytes(), key.as_bytes(), PAYLOAD]);
    let (mut counts, mut jobs_to_push) = ([0_u32; 3], open_jobs);
    let began = Instant::now();
    while began.elapsed() < duration {
        pusher.send(&push.repeat(jobs_to_push)).await?;
        for _ in 0..jobs_to_push {
            ensure_success(pusher.receive().await?)?;
        }
        jobs_to_push = workers.receipts.len().max(1);
        for _ in 0..jobs_to_push {
            counts[workers.next().await?.node] += 1;
        }
    }
    let total = f64::from(counts.iter().sum::<u32>());
    Ok(Measured {
        jobs_per_second: Some(total / began.elapsed().as_secs_f64()),
        shares: Some(counts.map(|count| f64::from(count) / total)),
        ..Measured::default()
    })
}

async fn measure_idle_workers(nodes: &Nodes, key: &str, duration: Duration) -> Result<Measured> {
    let mut leader = Connection::open(&nodes[0], TIMEOUT).await?;
    // Let any in-flight pops from the previous measurement finish.
    sleep(Duration::from_millis(500)).await;
    let before = log_length(&mut leader).await?;
    let mut workers = Receivers::new();
    for index in 0..CLIENT_COUNT {
        workers.add_worker(nodes, index % nodes.len(), key).await?;
    }
    sleep(duration).await;
    if let Some(ended) = workers.tasks.try_join_next() {
        ended??;
    }
    let log_entries = log_length(&mut leader).await? - before;
    Ok(Measured { log_entries: Some(log_entries), ..Measured::default() })
}

async fn measure_publish(nodes: &Nodes, channel: &str, duration: Duration) -> Result<Measured> {
    let mut subscribers = Receivers::new();
    for index in 0..CLIENT_COUNT {
        subscribers.add_subscriber(nodes, index % nodes.len(), channel).await?;
    }
    let mut leader = Connection::open(&nodes[0], TIMEOUT).await?;
    let mut publisher = Connection::open(&nodes[SENDER], TIMEOUT).await?;
    let (mut latencies, mut entry_counts) = (Latencies::default(), Vec::new());
    let began = Instant::now();
    while began.elapsed() < duration || latencies.count() < SAMPLES_MIN {
        let before = log_length(&mut leader).await?;
        let sent = Instant::now();
        ensure_success(publisher.call(&[b"PUBLISH", channel.as_bytes(), PAYLOAD]).await?)?;
        let mut last = sent;
        for _ in 0..CLIENT_COUNT {
            last = subscribers.next().await?.at;
        }
        latencies.record(last - sent, 1);
        entry_counts.push(log_length(&mut leader).await? - before);
    }
    // The median excludes the entries that nodes write to refresh their subscriber counts.
    entry_counts.sort_unstable();
    let log_entries = Some(entry_counts[entry_counts.len() / 2]);
    Ok(Measured { latencies: Some(latencies), log_entries, ..Measured::default() })
}

/// Returns the number of slots that a node has applied, which is the second element of the `ROLE`
/// reply.
async fn log_length(leader: &mut Connection) -> Result<u64> {
    let reply = leader.call(&[b"ROLE"]).await?;
    if let Reply::Array(items) = &reply
        && let Some(Reply::Integer(offset)) = items.get(1)
    {
        return Ok(u64::try_from(*offset)?);
    }
    Err(format!("the leader replied to ROLE with {reply:?}").into())
}

impl Receivers {
    fn new() -> Receivers {
        let (sender, receipts) = mpsc::unbounded_channel();
        Receivers { tasks: JoinSet::new(), sender, receipts }
    }

    async fn add_worker(&mut self, nodes: &Nodes, node: usize, key: &str) -> Result<()> {
        let mut connection = Connection::open(&nodes[node], TIMEOUT).await?;
        let (key, sender) = (key.to_owned(), self.sender.clone());
        self.tasks.spawn(async move {
            loop {
                match connection.call(&[b"BLPOP", key.as_bytes(), b"1"]).await? {
                    Reply::Array(_) => sender.send(Receipt { node, at: Instant::now() })?,
                    other => ensure_success(other)?,
                }
            }
        });
        Ok(())
    }

    async fn add_subscriber(&mut self, nodes: &Nodes, node: usize, channel: &str) -> Result<()> {
        // Use a long timeout, because the first subscriber gets no message until all others have
        // subscribed.
        let mut connection = Connection::open(&nodes[node], 10 * TIMEOUT).await?;
        ensure_success(connection.call(&[b"SUBSCRIBE", channel.as_bytes()]).await?)?;
        let sender = self.sender.clone();
        self.tasks.spawn(async move {
            loop {
                ensure_success(connection.receive().await?)?;
                sender.send(Receipt { node, at: Instant::now() })?;
            }
        });
        Ok(())
    }

    /// Waits for the next job or message. Fails if a client has failed.
    async fn next(&mut self) -> Result<Receipt> {
        tokio::select! {
            receipt = timeout(TIMEOUT, self.receipts.recv()) => {
                receipt.ok().flatten().ok_or_else(|| "timed out waiting for a job or message".into())
            }
            Some(ended) = self.tasks.join_next() => Err(ended?.expect_err("a client exits only on error")),
        }
    }
}
