//! Runs the actors against real nodes.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use redis_client::resp::Reply;
use redis_client::{Client, CommandResult, Connection, ConnectionError, Target};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::actor::rejection;
use super::{Actor, Finding, GATEWAY, Record, route_to};
use crate::check::Verdict;
use crate::routes::{IncidentKind, Route, Routes};

const ROUND_INTERVAL: Duration = Duration::from_millis(150);
/// The fraction of a round's actors that connect through the gateway, chosen at random from this
/// list. In a gateway-only round, the check is stricter: no direct client's dropped connection can
/// excuse a lost element.
const GATEWAY_SHARES: [f64; 4] = [0.0, 0.0, 0.5, 1.0];
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of reads in one pipeline.
const READS_MAX: usize = 200;

/// Running actors. When this value is dropped, they stop immediately.
#[derive(Debug)]
pub struct Actors {
    shared: Arc<Shared>,
    _rounds: JoinSet<()>,
}

#[derive(Debug)]
struct Shared {
    routes: Arc<Routes>,
    record: Mutex<Record>,
}

impl Actors {
    /// Starts a new round at regular intervals.
    pub fn start(runtime: &Handle, routes: &Arc<Routes>, seed: u64) -> Actors {
        let shared = Arc::new(Shared { routes: routes.clone(), record: Mutex::default() });
        let mut rounds = JoinSet::new();
        rounds.spawn_on(Arc::clone(&shared).run_rounds(seed), runtime);
        Actors { shared, _rounds: rounds }
    }

    /// Returns a copy of the record so far.
    pub fn record(&self) -> Record {
        self.shared.record().clone()
    }

    /// Stops the workload and checks its history. Call this after the last fault. `timeout` limits
    /// the wait for a missing reply or message.
    pub async fn finish(self, timeout: Duration) -> (Verdict, Record) {
        let shared = &self.shared;
        shared.record().end();
        let mut verdict = shared.check_until_settled(timeout).await;
        if verdict == Verdict::Holds {
            verdict = match shared.run_last_producer().await {
                true => shared.check_until_settled(timeout).await,
                false => Verdict::Unknown("no node accepted the final pushes".to_owned()),
            };
        }
        (verdict, self.record())
    }
}

impl Shared {
    fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().expect("no actor panics while it holds the lock")
    }

    fn direct(&self) -> &Target {
        self.routes.target(Route::Direct)
    }

    async fn run_rounds(self: Arc<Shared>, seed: u64) {
        let (mut rng, mut tasks) = (SmallRng::seed_from_u64(seed), JoinSet::new());
        while !self.record().is_ending {
            let actors = self.record().begin_round(&mut |end| rng.random_range(0..end));
            let share = GATEWAY_SHARES[rng.random_range(0..GATEWAY_SHARES.len())];
            for mut actor in actors {
                let node = match rng.random_bool(share) {
                    true => GATEWAY,
                    false => rng.random_range(0..self.direct().nodes.len()),
                };
                let shared = Arc::clone(&self);
                tasks.spawn(async move { shared.run(&mut actor, node).await });
            }
            while let Some(ended) = tasks.try_join_next() {
                ended.expect("no actor panics");
            }
            sleep(ROUND_INTERVAL).await;
        }
        tasks.join_all().await;
    }

    /// Runs the final producer against each node in turn, until one node accepts all its requests.
    /// Returns false if none does.
    async fn run_last_producer(&self) -> bool {
        for node in 0..self.direct().nodes.len() {
            let mut actor = self.record().last_producer();
            if self.run(&mut actor, node).await {
                return true;
            }
        }
        false
    }

    /// Runs an actor until its connection closes. Returns true if all its requests were executed.
    async fn run(&self, actor: &mut Actor, node: usize) -> bool {
        let (route, mut since_ns) = (route_to(node), self.routes.now_ns());
        let mut client = Client::new(self.routes.target(route).clone(), node);
        let connection = match client.take_connection().await {
            Ok(connection) => connection,
            Err(error_code) => {
                self.routes.record_incident(route, IncidentKind::Error, &error_code, since_ns);
                return false;
            }
        };
        let result = self.exchange(actor, node, connection, &mut since_ns).await;
        if let Err(error) = &result {
            self.routes.record_incident(route, actor.incident_if_closed(), error.code(), since_ns);
        }
        actor.close(&mut self.record(), self.routes.now_ns());
        result.is_ok() && !actor.has_failed()
    }

    /// Sends the actor's requests and passes it the replies. Sets `since_ns` to the time of the
    /// latest successful reply.
    async fn exchange(
        &self,
        actor: &mut Actor,
        node: usize,
        mut connection: Connection,
        since_ns: &mut u64,
    ) -> Result<(), ConnectionError> {
        connection.keep_alive()?;
        let route = route_to(node);
        let stay = Duration::from_millis(actor.stay_ms);
        let mut leaves_at = Instant::now() + stay;
        loop {
            sleep(Duration::from_millis(actor.think_ms)).await;
            // Read the clock under the lock, so that the record lists requests in time order.
            let commands = actor.send(&mut self.record(), node, self.routes.now_ns());
            let Some(commands) = commands else { return Ok(()) };
            connection.send_all(&commands).await?;
            while actor.is_waiting() {
                match timeout_at(leaves_at, connection.receive()).await {
                    Ok(Ok(reply)) => {
                        actor.receive(&mut self.record(), self.routes.now_ns(), &reply);
                        match rejection(&reply) {
                            Some(error_code) => self.routes.record_incident(
                                route,
                                IncidentKind::Error,
                                error_code,
                                *since_ns,
                            ),
                            None => *since_ns = self.routes.now_ns(),
                        }
                    }
                    Ok(Err(ConnectionError::Silent(_))) => {}
                    Ok(Err(error)) => return Err(error),
                    Err(_) if self.may_leave(actor, route) => return Ok(()),
                    Err(_) => leaves_at += stay,
                }
            }
        }
    }

    /// Whether the actor may disconnect now. An actor behind the gateway must wait for any
    /// outstanding reply, so that the final check detects a hung request.
    fn may_leave(&self, actor: &Actor, route: Route) -> bool {
        let record = self.record();
        actor.may_leave(&record) && !(route == Route::Gateway && actor.is_owed_a_reply(&record))
    }

    /// Repeatedly reads the queues and checks the record, until no reply or message is overdue or
    /// `timeout` elapses.
    async fn check_until_settled(&self, timeout: Duration) -> Verdict {
        let (deadline, mut client) =
            (Instant::now() + timeout, Client::new(self.direct().clone(), 0));
        let mut previous = None;
        loop {
            // Copy the history before reading the queues, so that the reads reflect every operation
            // that is complete in the copy.
            let mut record = self.record().clone();
            let is_late = Instant::now() >= deadline;
            if let Some(replies) = read_queues(&mut client, &record).await {
                record.record_remaining(&replies);
                let Err(finding) = record.check() else { return Verdict::Holds };
                // The queues are not read atomically, so a concurrent `BLMOVE` can cause a spurious
                // finding. Report a finding only if it repeats.
                let is_final = is_late || matches!(finding, Finding::Violation(_));
                if is_final && previous.is_some_and(|previous| is_late || previous == finding) {
                    return Verdict::Violated(finding.to_string());
                }
                previous = Some(finding);
            } else if is_late {
                return Verdict::Unknown("the queues cannot be read".to_owned());
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}

async fn read_queues(client: &mut Client, record: &Record) -> Option<Vec<Reply>> {
    let mut replies = Vec::new();
    for commands in record.queue_read_commands().chunks(READS_MAX) {
        for result in client.run(commands).await {
            replies.push(match result {
                CommandResult::Done(reply) => reply,
                // No worker has created this stream's consumer group yet.
                CommandResult::Rejected(error_code) if error_code == "NOGROUP" => {
                    Reply::Error(error_code)
                }
                CommandResult::Rejected(_) | CommandResult::Unknown(_) => return None,
            });
        }
    }
    Some(replies)
}
