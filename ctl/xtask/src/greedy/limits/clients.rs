//! The clients for one row of the limits table: the greedy client, its neighbors on a shared
//! upstream connection, and an unrelated client.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ctl::local;
use monitoring::metrics::gateway::SHARED_COMMANDS;
use redis_client::resp::Reply;
use redis_client::{Client, Command, CommandResult, Connection, Target, command};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::sleep;
use workload::speed::{Result, ensure_success};

use super::cases::{Case, Route};

const REPLY_TIMEOUT: Duration = Duration::from_secs(120);
/// The unrelated client retries a command after this timeout, as redis-py does.
const LIBRARY_TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(2);
/// A gateway updates its metrics within this time.
const METRICS_DELAY: Duration = Duration::from_millis(300);
/// Number of short script calls before the long-running one. They make the gateway open a shared
/// upstream connection.
const SHORT_CALLS: usize = 10;
const SHARING_ATTEMPTS: usize = 5;

pub struct Servers {
    pub leader: SocketAddr,
    pub gateway: SocketAddr,
    pub gateway_http: SocketAddr,
    pub gateway_pid: Pid,
}

#[derive(Default)]
pub struct Measured {
    /// Time until the greedy client received its reply.
    pub request_time: Duration,
    /// The highest latency of any other client's command.
    pub longest_wait: Duration,
    /// Descriptions of the failed checks.
    pub failures: Vec<String>,
}

pub async fn measure(case: &Case<'_>, servers: &Servers) -> Result<Measured> {
    for reply in connect(servers.leader).await?.call_all(&case.setup_commands()).await? {
        ensure_success(reply)?;
    }
    let address = if case.route == Route::Direct { servers.leader } else { servers.gateway };
    let has_ended = AtomicBool::new(false);
    let greedy = async {
        let measured = match case.route {
            Route::Direct | Route::DedicatedUpstream => exceed_alone(case, address).await,
            Route::SharedUpstream => exceed_on_shared_upstream(case, servers).await,
        };
        has_ended.store(true, Relaxed);
        measured
    };
    let (greedy, other) = tokio::join!(greedy, read_and_count(address, &has_ended));
    let mut measured = other?;
    match greedy {
        Ok(greedy) => {
            measured.request_time = greedy.request_time;
            measured.longest_wait = measured.longest_wait.max(greedy.longest_wait);
            measured.failures.extend(greedy.failures);
        }
        Err(error) => measured.failures.push(error.to_string()),
    }
    Ok(measured)
}

async fn connect(address: SocketAddr) -> Result<Connection> {
    Ok(Connection::open(&address.to_string(), REPLY_TIMEOUT).await?)
}

/// Runs the unrelated client, which reads a list and increments a counter until the greedy request
/// ends. It uses a different database, so it never shares an upstream connection with the greedy
/// client.
async fn read_and_count(address: SocketAddr, has_ended: &AtomicBool) -> Result<Measured> {
    let target = Target { timeout: LIBRARY_TIMEOUT, ..Target::open(vec![address.to_string()]) };
    let mut client = Client::new(target, 0);
    client.select(1);
    let mut measured = Measured::default();
    for count in 1.. {
        // The last `INCR` runs after the greedy request, so it detects a delayed duplicate of an
        // earlier `INCR`.
        let is_last = has_ended.load(Relaxed);
        call_with_retries(&mut client, &[b"LRANGE", b"list", b"0", b"-1"], &mut measured).await?;
        let reply = call_with_retries(&mut client, &[b"INCR", b"count"], &mut measured).await?;
        if is_last {
            measured.check_count(&reply, count);
            break;
        }
        sleep(PAUSE).await;
    }
    Ok(measured)
}

/// Retries a Redis command until it gets a reply, and updates `measured.longest_wait`.
async fn call_with_retries(
    client: &mut Client,
    words: &[&[u8]],
    measured: &mut Measured,
) -> Result<Reply> {
    let began = Instant::now();
    loop {
        match client.call(words).await {
            CommandResult::Done(reply) => {
                measured.longest_wait = measured.longest_wait.max(began.elapsed());
                return Ok(reply);
            }
            _ if began.elapsed() < REPLY_TIMEOUT => sleep(PAUSE).await,
            failure => return Err(format!("the other client got no reply: {failure:?}").into()),
        }
    }
}

async fn exceed_alone(case: &Case<'_>, address: SocketAddr) -> Result<Measured> {
    let mut greedy = connect(address).await?;
    for reply in greedy.call_all(&case.request(&[])).await? {
        ensure_success(reply)?;
    }
    let began = Instant::now();
    let replies = greedy.call_all(&case.request(&[b"long"])).await?;
    let mut measured = Measured { request_time: began.elapsed(), ..Measured::default() };
    measured.check_rejection(replies.last().expect("a request has at least one command"), case);
    Ok(measured)
}

/// Sends the greedy request over a shared upstream connection. Makes several attempts, because the
/// gateway does not always share one.
async fn exceed_on_shared_upstream(case: &Case<'_>, servers: &Servers) -> Result<Measured> {
    for _ in 0..SHARING_ATTEMPTS {
        if let Some(measured) = exceed_between_neighbors(case, servers).await? {
            return Ok(measured);
        }
    }
    Err("the request did not use a shared upstream connection".into())
}

/// Sends the request between two other clients' `INCR`s. Returns `None` if all checks passed but
/// the commands did not share an upstream connection.
async fn exceed_between_neighbors(case: &Case<'_>, servers: &Servers) -> Result<Option<Measured>> {
    let address = servers.gateway;
    let mut clients = [connect(address).await?, connect(address).await?, connect(address).await?];
    ensure_success(clients[0].call(&[b"DEL", b"before", b"behind"]).await?)?;
    for _ in 0..SHORT_CALLS {
        send_together(&mut clients, case.request(&[]), servers.gateway_pid).await?;
        for client in &mut clients {
            ensure_success(client.receive().await?)?;
        }
    }
    let shared_before = shared_count(servers).await?;
    send_together(&mut clients, case.request(&[b"long"]), servers.gateway_pid).await?;
    let began = Instant::now();
    let mut measured = Measured::default();
    let [before, greedy, after] = &mut clients;
    for neighbor in [before, after] {
        measured.check_count(&neighbor.receive().await?, SHORT_CALLS + 1);
    }
    measured.longest_wait = began.elapsed();
    measured.check_rejection(&greedy.receive().await?, case);
    measured.request_time = began.elapsed();
    let was_shared = shared_count(servers).await? >= shared_before + clients.len();
    Ok((was_shared || !measured.failures.is_empty()).then_some(measured))
}

/// Suspends the gateway process while the clients send, so that it reads all their commands in one
/// event-loop iteration.
async fn send_together(
    [before, greedy, after]: &mut [Connection; 3],
    request: Vec<Command>,
    gateway: Pid,
) -> Result<()> {
    kill_process(gateway, Signal::STOP)?;
    sleep(PAUSE).await;
    let send = async {
        before.send_all(&[command(&[b"INCR", b"before"])]).await?;
        greedy.send_all(&request).await?;
        after.send_all(&[command(&[b"INCR", b"behind"])]).await
    };
    let sent = send.await;
    kill_process(gateway, Signal::CONT)?;
    Ok(sent?)
}

async fn shared_count(servers: &Servers) -> Result<usize> {
    sleep(METRICS_DELAY).await;
    let count = local::metric(servers.gateway_http, SHARED_COMMANDS.name).await;
    Ok(count.ok_or("cannot read the gateway's metrics")? as usize)
}

impl Measured {
    fn check_count(&mut self, reply: &Reply, count: usize) {
        if *reply != Reply::Integer(count as i64) {
            self.failures.push(format!("INCR number {count} got {reply:?}"));
        }
    }

    fn check_rejection(&mut self, reply: &Reply, case: &Case<'_>) {
        match reply {
            Reply::Error(text) if text.contains(case.scenario.expected_error) => {}
            Reply::Error(text) => self.failures.push(format!("unexpected error: {text}")),
            _ => self.failures.push("the request did not hit a limit".to_owned()),
        }
    }
}
