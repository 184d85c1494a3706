//! Sends the load of a [`Case`] to a server, in a closed loop. All clients run on one thread.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use redis_client::Connection;
use redis_client::resp::Reply;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use workload::speed::{Measured, Result, Stopwatch, Workload, block_on};

use crate::bullmq::Bullmq;
use crate::cases::Case;
use crate::client::Client;
pub use crate::client::Subject;
use crate::template::{Trip, Values};

/// A case's data is written in pipelines of about this many bytes.
const FILL_BYTES: usize = 128 << 10;

/// Replaces all of the server's data with the case's.
pub fn fill(case: &Case, subject: &Subject) -> Result<()> {
    block_on(async {
        let mut client = Client::connect(subject, 0).await?;
        client.write(&[], &[b"FLUSHALL"]).await?;
        let value = vec![b'v'; case.size.value_bytes];
        let values = |number| Values { number, client: 0, value: &value, sha: b"" };
        let fill = (0..case.size.count).flat_map(|n| case.fill.iter().map(move |trip| (trip, n)));
        let mut count = 0;
        for (trip, number) in fill.chain(case.setup.iter().map(|trip| (trip, 0))) {
            if client.out.len() >= FILL_BYTES {
                client.send(std::mem::take(&mut count), true).await?;
            }
            count += trip.encode(&values(number), &mut client.out);
        }
        client.send(count, true).await.map(drop)
    })
}

/// Measures a case after [`fill`]. An error reply fails the measurement. `bullmq_scripts` is the
/// directory of BullMQ's Lua scripts.
pub fn measure(
    case: &Case,
    subject: &Subject,
    bullmq_scripts: &Path,
    duration: Duration,
) -> Result<Measured> {
    block_on(async {
        let run = Rc::new(Run::new(case, subject, bullmq_scripts).await?);
        let mut listeners = run.start_listeners().await?;
        let mut clients = Vec::new();
        for number in 0..case.load.clients {
            clients.push(Client::connect(subject, number).await?);
        }
        let workload = Workload { pipeline: case.load.pipeline, ..Workload::ONE_CLIENT };
        let client = |client, _, stopwatch| Rc::clone(&run).run_client(client, stopwatch);
        tokio::select! {
            measured = Stopwatch::run(workload, duration.into(), clients, client) => measured,
            Some(failure) = listeners.join_next() => Err(failure?.expect_err("listeners never finish")),
        }
    })
}

/// What the clients of a measurement share.
struct Run {
    case: Case,
    subject: Subject,
    rare_trips: Vec<Trip>,
    value: Vec<u8>,
    sha: Bytes,
    bullmq: Option<Bullmq>,
    /// One permit for each job or message that a worker or subscriber has received.
    deliveries: Semaphore,
}

impl Run {
    async fn new(case: &Case, subject: &Subject, bullmq_scripts: &Path) -> Result<Run> {
        let mut client = Client::connect(subject, 0).await?;
        let loaded = client.write(&[], &[b"SCRIPT", b"LOAD", case.load.script.as_bytes()]).await?;
        let Reply::Bulk(sha) = loaded else { return Err("cannot load the script".into()) };
        let bullmq = match case.load.bullmq {
            true => Some(Bullmq::load(&subject.server, bullmq_scripts).await?),
            false => None,
        };
        Ok(Run {
            case: case.clone(),
            subject: subject.clone(),
            rare_trips: Trip::parse_all(&case.load.rarely),
            value: vec![b'v'; case.size.value_bytes],
            sha,
            bullmq,
            deliveries: Semaphore::new(0),
        })
    }

    /// Starts the workers and subscribers. They run until they fail, or until the set is dropped.
    async fn start_listeners(self: &Rc<Run>) -> Result<JoinSet<Result<()>>> {
        let mut listeners = JoinSet::new();
        for number in 0..self.case.load.workers {
            let mut worker = Client::connect(&self.subject, number).await?;
            let run = Rc::clone(self);
            listeners.spawn_local(async move {
                loop {
                    if worker.write(&[], &[b"BRPOP", b"jobs", b"2"]).await? != Reply::Nil {
                        run.deliveries.add_permits(1);
                    }
                }
            });
        }
        for number in 0..self.case.load.subscribers {
            let mut subscriber = self.subject.server.connect(number as usize).await?;
            subscriber.call(&[b"SUBSCRIBE", b"news"]).await?;
            let run = Rc::clone(self);
            listeners.spawn_local(async move {
                loop {
                    subscriber.receive().await?;
                    run.deliveries.add_permits(1);
                }
            });
        }
        Ok(listeners)
    }

    async fn run_client(self: Rc<Run>, mut client: Client, stopwatch: Rc<Stopwatch>) -> Result<()> {
        let load = &self.case.load;
        let deliveries = load.subscribers + u32::from(load.workers > 0);
        let mut random = SmallRng::seed_from_u64(client.number as u64);
        let mut numbers = vec![0; load.pipeline];
        while let Some(due) = stopwatch.next_due().await {
            if load.reconnects {
                // Without `AUTH`, which would cost only Redis a round trip.
                let target = &self.subject.server.target;
                client.connection = match &target.nodes[0] {
                    path if path.starts_with('/') => {
                        Connection::open_unix(path, target.timeout).await?
                    }
                    address => Connection::open(address, target.timeout).await?,
                };
            }
            if let Some(bullmq) = &self.bullmq {
                bullmq.run_job(&mut client).await?;
            }
            let is_rare = !self.rare_trips.is_empty() && random.random_ratio(1, 10);
            numbers.fill_with(|| random.random_range(0..self.case.size.count));
            for trip in if is_rare { &self.rare_trips } else { &self.case.trips } {
                self.send_trip(&mut client, trip, &numbers).await?;
            }
            if deliveries > 0 {
                self.deliveries.acquire_many(deliveries).await?.forget();
            }
            stopwatch.record_replies(due, load.pipeline);
        }
        Ok(())
    }

    /// Sends `trip` once for each of the `numbers`, as one pipeline.
    async fn send_trip(&self, client: &mut Client, trip: &Trip, numbers: &[u32]) -> Result<()> {
        let mut count = 0;
        for &number in numbers {
            let values =
                Values { number, client: client.number, value: &self.value, sha: &self.sha };
            count += trip.encode(&values, &mut client.out);
        }
        let reply = client.send(count, trip.writes).await?;
        if trip.writes && reply == Reply::Nil {
            return Err("a write returned null, so it changed nothing".into());
        }
        Ok(())
    }
}
