//! An open-loop workload: it sends writes at a fixed rate, whether or not earlier writes have
//! received a reply. If the node reads too slowly, new writes queue up. Queued writes are only
//! counted, so they use no memory.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use redis_client::resp::{self, Reply};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use e2e::local_cluster::TIMEOUT;

pub(crate) const VALUE_BYTES: usize = 16 << 10;
const CONNECTIONS: u32 = 16;
/// Each connection overwrites this many keys, so that the data does not grow.
const KEYS: u64 = 4;
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Size of each socket's send buffer. It is small, so that only a few writes wait in the kernel.
const SEND_BUFFER_BYTES: u32 = 16 << 10;

/// Counts of the writes that the workload generated, by outcome.
#[derive(Debug, Default)]
pub(crate) struct Arrivals {
    pub(crate) count: u64,
    pub(crate) done: u64,
    pub(crate) rejected: BTreeMap<String, u64>,
    /// Number of writes that were sent but got no reply within a generous timeout.
    pub(crate) without_reply: u64,
}

impl Arrivals {
    /// Sends `per_second` writes per second over several connections, then waits for the replies.
    pub(crate) async fn at_rate(node: SocketAddr, per_second: f64, duration: Duration) -> Arrivals {
        let mut connections = JoinSet::new();
        for number in 0..CONNECTIONS {
            let share = per_second / f64::from(CONNECTIONS);
            connections.spawn(at_one_connection(node, number, share, duration));
        }
        let mut all = Arrivals::default();
        for one in connections.join_all().await {
            all.count += one.count;
            all.done += one.done;
            all.without_reply += one.without_reply;
            for (word, count) in one.rejected {
                *all.rejected.entry(word).or_default() += count;
            }
        }
        all
    }
}

async fn at_one_connection(
    node: SocketAddr,
    number: u32,
    per_second: f64,
    duration: Duration,
) -> Arrivals {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_send_buffer_size(SEND_BUFFER_BYTES).unwrap();
    let (input, output) = socket.connect(node).await.unwrap().into_split();
    let sent = Arc::new(AtomicU64::new(0));
    let sending = tokio::spawn(send(output, number, per_second, duration, sent.clone()));
    let receiving = tokio::spawn(receive(input, sending, sent));
    let mut results = receiving.await.unwrap();
    results.count = (per_second * duration.as_secs_f64()) as u64;
    results
}

/// Sends each write at its scheduled time, or later if the node is still reading earlier writes.
/// Returns the write half of the connection, which must stay open until all replies have arrived.
async fn send(
    mut output: OwnedWriteHalf,
    number: u32,
    per_second: f64,
    duration: Duration,
    sent: Arc<AtomicU64>,
) -> OwnedWriteHalf {
    let began = Instant::now();
    let mut command = BytesMut::new();
    let value = [b'v'; VALUE_BYTES];
    while began.elapsed() < duration {
        let arrived = (began.elapsed().as_secs_f64() * per_second) as u64;
        let next = sent.load(Ordering::SeqCst);
        if next >= arrived {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        command.clear();
        let key = format!("arrived:{number}:{}", next % KEYS);
        resp::encode(&mut command, &[&b"SET"[..], key.as_bytes(), &value]);
        if output.write_all(&command).await.is_err() {
            break;
        }
        sent.store(next + 1, Ordering::SeqCst);
    }
    output
}

async fn receive(
    mut input: OwnedReadHalf,
    sending: tokio::task::JoinHandle<OwnedWriteHalf>,
    sent: Arc<AtomicU64>,
) -> Arrivals {
    let mut results = Arrivals::default();
    let mut bytes = BytesMut::new();
    let (mut reply_count, mut heard) = (0, Instant::now());
    while !sending.is_finished() || reply_count < sent.load(Ordering::SeqCst) {
        match timeout(POLL_INTERVAL, input.read_buf(&mut bytes)).await {
            Ok(Ok(1..)) => heard = Instant::now(),
            Err(_) if heard.elapsed() < TIMEOUT => continue,
            _ => break,
        }
        while let Some(reply) = resp::take(&mut bytes).unwrap() {
            reply_count += 1;
            match reply.error_code() {
                Some(word) => *results.rejected.entry(word.to_owned()).or_default() += 1,
                None => {
                    assert_eq!(reply, Reply::Simple("OK".into()));
                    results.done += 1;
                }
            }
        }
    }
    results.without_reply = sent.load(Ordering::SeqCst) - reply_count;
    results
}
