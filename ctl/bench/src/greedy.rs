//! Measures how much greedy clients slow down a normal client. A greedy client requests as much as
//! the protocol allows, or does not read its replies.

use std::io::{ErrorKind, Result};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Builder;

use redis_client::resp;
use workload::latencies::Latencies;

#[derive(Clone, Copy, Debug)]
pub struct Greedy {
    pub name: &'static str,
    connections: usize,
    behavior: Behavior,
    /// Whether the greedy clients connect to a follower instead of the leader.
    at_follower: bool,
    /// Number of keys that expire simultaneously at the start of the measurement.
    expiring: usize,
}

/// How each greedy connection behaves. The function builds the requests to send.
#[derive(Clone, Copy, Debug)]
enum Behavior {
    /// Sends the request in a loop, reading all replies each time.
    Reads(fn() -> Vec<u8>),
    /// Sends the request once and never reads.
    ReadsNothing(fn() -> Vec<u8>),
    /// Each connection sends one of the requests, never reads, and reconnects after a short time.
    Reconnects(fn() -> Vec<Vec<u8>>),
}

impl Behavior {
    fn requests(self) -> Vec<Bytes> {
        match self {
            Behavior::Reads(request) | Behavior::ReadsNothing(request) => {
                vec![with_end_marker(request()).into()]
            }
            Behavior::Reconnects(requests) => requests().into_iter().map(Bytes::from).collect(),
        }
    }
}

const LONG_VALUE: usize = 1 << 20;
const MANY: usize = 200_000;

pub const KINDS: [Greedy; 28] = [
    reading_clients("no greedy clients", 0, Vec::new),
    non_reading_clients("4 000 x GET of 1 MB, not read", 1),
    non_reading_clients("4 000 x GET of 1 MB, not read, on 20 connections", 20),
    reading_clients("200 000 x SET in a pipeline", 1, || pipeline(MANY, set)),
    Greedy {
        expiring: 1_000_000,
        ..reading_clients("200 000 x SET in a pipeline, while a million keys expire", 1, || {
            pipeline(MANY, set)
        })
    },
    reading_clients("MSET of 200 000 pairs, by 4 clients", 4, || {
        multi_key_command("MSET", MANY, Some("v"))
    }),
    reading_clients("3 x SET of 5 MB in a pipeline, by 4 clients", 4, || {
        pipeline(3, |n| command(&["SET", &key(n), &"v".repeat(5 << 20)]))
    }),
    reading_clients("MSET of 200 000 pairs, then FLUSHALL", 1, || {
        [multi_key_command("MSET", MANY, Some("v")), command(&["FLUSHALL"])].concat()
    }),
    reading_clients("100 000 x SET with PX 1, by 4 clients", 4, || {
        pipeline(100_000, |n| command(&["SET", &key(n), "v", "PX", "1"]))
    }),
    reading_clients("MGET of 200 000 keys, by 4 clients", 4, || {
        multi_key_command("MGET", MANY, None)
    }),
    reading_clients("MSET, then DEL of 200 000 keys", 1, || {
        [multi_key_command("MSET", MANY, Some("v")), multi_key_command("DEL", MANY, None)].concat()
    }),
    reading_clients("EXEC of 50 000 x SET, by 4 clients", 4, || transaction(50_000, set)),
    reading_clients("EXEC of 70 000 x GET, by 4 clients", 4, || {
        transaction(70_000, |n| command(&["GET", &key(n)]))
    }),
    reading_clients("MGET of 60 x 1 MB", 1, || command(&[&["MGET"][..], &["long"; 60]].concat())),
    reading_clients("LCS of two values of 4 000 bytes", 4, || command(&["LCS", "one", "other"])),
    reading_clients("APPEND to a value of 7 MB", 4, || {
        let append = pipeline(100, |_| command(&["APPEND", "grown", "x"]));
        [command(&["SETRANGE", "grown", "7000000", "x"]), append].concat()
    }),
    reading_clients("GET of 1 MB, by 20 clients", 20, || command(&["GET", "long"])),
    reading_clients("endless script, by 4 clients", 4, || {
        command(&["EVAL", "while true do end", "0"])
    }),
    reading_clients("endless script in a pipeline, by 4 clients", 4, || {
        pipeline(2, |n| command(&["EVAL", "while ARGV[1] == '1' do end", "0", &n.to_string()]))
    }),
    reading_clients("10 000 x INFO in a pipeline", 1, || pipeline(10_000, |_| command(&["INFO"]))),
    reading_clients("10 000 x CLUSTER SLOTS, COMMAND", 1, || {
        pipeline(10_000, |n| command([&["CLUSTER", "SLOTS"][..], &["COMMAND"]][n % 2]))
    }),
    reading_clients("1 000 connections x 100 x SET", 1_000, || pipeline(100, set)),
    at_follower(reading_clients("at a follower: MSET of 200 000 pairs, by 4 clients", 4, || {
        multi_key_command("MSET", MANY, Some("v"))
    })),
    at_follower(reading_clients("at a follower: MGET of 200 000 keys, by 4 clients", 4, || {
        multi_key_command("MGET", MANY, None)
    })),
    at_follower(reading_clients("at a follower: EXEC of 50 000 x SET, by 4 clients", 4, || {
        transaction(50_000, set)
    })),
    at_follower(reading_clients("at a follower: 3 x SET of 5 MB, by 4 clients", 4, || {
        pipeline(3, |n| command(&["SET", &key(n), &"v".repeat(5 << 20)]))
    })),
    at_follower(non_reading_clients("at a follower: 4 000 x GET of 1 MB, not read", 1)),
    Greedy {
        name: "120 clients reconnect; unread, unfinished, SET of 5 MB",
        connections: 120,
        behavior: Behavior::Reconnects(|| {
            let set = command(&["SET", "large", &"v".repeat(5 << 20)]);
            vec![
                pipeline(200, |_| command(&["GET", "long"])),
                command(&[&["MGET"][..], &["long"; 15]].concat()),
                set[..4 << 20].to_vec(),
                [command(&["MULTI"]), set.clone()].concat(),
                set.repeat(3),
            ]
        }),
        at_follower: false,
        expiring: 0,
    },
];

const fn at_follower(greedy: Greedy) -> Greedy {
    Greedy { at_follower: true, ..greedy }
}

const fn reading_clients(
    name: &'static str,
    connections: usize,
    request: fn() -> Vec<u8>,
) -> Greedy {
    Greedy {
        name,
        connections,
        behavior: Behavior::Reads(request),
        at_follower: false,
        expiring: 0,
    }
}

const fn non_reading_clients(name: &'static str, connections: usize) -> Greedy {
    let request = || pipeline(4_000, |_| command(&["GET", "long"]));
    Greedy {
        name,
        connections,
        behavior: Behavior::ReadsNothing(request),
        at_follower: false,
        expiring: 0,
    }
}

fn key(number: usize) -> String {
    format!("greedy:{number:06}")
}

fn command(words: &[&str]) -> Vec<u8> {
    let mut out = BytesMut::new();
    resp::encode(&mut out, words);
    out.into()
}

fn set(number: usize) -> Vec<u8> {
    command(&["SET", &key(number), "v"])
}

fn pipeline(count: usize, command: impl Fn(usize) -> Vec<u8>) -> Vec<u8> {
    (0..count).map(command).collect::<Vec<_>>().concat()
}

fn transaction(count: usize, queued: impl Fn(usize) -> Vec<u8>) -> Vec<u8> {
    [command(&["MULTI"]), pipeline(count, queued), command(&["EXEC"])].concat()
}

/// Builds a single command with `count` keys, each followed by `value` if one is given.
fn multi_key_command(name: &str, count: usize, value: Option<&str>) -> Vec<u8> {
    let keys: Vec<String> = (0..count).map(key).collect();
    let arguments = keys.iter().flat_map(|key| std::iter::once(&**key).chain(value));
    command(&std::iter::once(name).chain(arguments).collect::<Vec<_>>())
}

/// Delay between requests of the normal client.
const PAUSE: Duration = Duration::from_millis(1);
/// How long a reconnecting client keeps each connection open.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(2);
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// The final reply to every request, which comes from the `ECHO` that [`with_end_marker`] appends.
const END: &str = "end-of-greed\r\n";

/// Runs the greedy clients while two normal clients read and write at the leader. Returns the
/// reader's latencies. `leader` and `follower` are client addresses.
pub fn measure(
    greedy: Greedy,
    leader: &str,
    follower: &str,
    duration: Duration,
) -> Result<Latencies> {
    let address = if greedy.at_follower { follower } else { leader };
    // All greedy clients share one background thread. With one thread each, they would compete with
    // the normal client for the CPU and inflate its latencies.
    let greedy_thread = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let this_thread = Builder::new_current_thread().enable_all().build()?;
    let mut normal = this_thread.block_on(Client::connect(leader))?;
    this_thread.block_on(normal.round_trip(&setup_request()))?;
    let greedy_requests = greedy.behavior.requests();
    let mut writer = this_thread.block_on(Client::connect(leader))?;
    this_thread.block_on(let_keys_expire(&mut normal, greedy.expiring))?;
    let connect = |_| greedy_thread.block_on(Client::connect(address));
    let clients = (0..greedy.connections).map(connect).collect::<Result<Vec<_>>>()?;
    for (client, request) in clients.into_iter().zip(greedy_requests.into_iter().cycle()) {
        // The node may disconnect a greedy client. That does not abort the measurement.
        greedy_thread.spawn(client.run_greedy(request, greedy.behavior));
    }
    let (reads, _writes) = this_thread.block_on(async {
        tokio::try_join!(
            normal.measure_latencies(&["GET", "innocent"], duration),
            writer.measure_latencies(&["SET", "innocent", "v"], duration)
        )
    })?;
    Ok(reads)
}

/// Writes `count` keys with the same expiration time, and waits until that time.
async fn let_keys_expire(client: &mut Client, count: usize) -> Result<()> {
    let for_all = |name: &str, last: &str| {
        with_end_marker(pipeline(count, |n| command(&[name, &format!("expiring:{n}"), last])))
    };
    // Time the `SET` pass, and use it to pick an expiration time that falls after the end of the
    // `PEXPIREAT` pass.
    let began = Instant::now();
    client.round_trip(&for_all("SET", "v")).await?;
    let deadline = SystemTime::now() + 3 * began.elapsed();
    let deadline_ms = deadline.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    client.round_trip(&for_all("PEXPIREAT", &deadline_ms.to_string())).await?;
    tokio::time::sleep(deadline.duration_since(SystemTime::now()).unwrap_or_default()).await;
    Ok(())
}

/// Returns the `SET` commands that populate the keys read during the benchmark.
fn setup_request() -> Vec<u8> {
    let text = |step: usize| -> String {
        (0..4_000).map(|n| char::from(b'a' + (n * step % 7) as u8)).collect()
    };
    let requests = [
        command(&["SET", "long", &"v".repeat(LONG_VALUE)]),
        command(&["SET", "one", &text(3)]),
        command(&["SET", "other", &text(5)]),
        command(&["SET", "innocent", "v"]),
    ];
    with_end_marker(requests.concat())
}

/// Appends an `ECHO` to a pipelined request, so that the echoed text marks the end of its replies.
fn with_end_marker(request: Vec<u8>) -> Vec<u8> {
    [request, command(&["ECHO", END.trim_end()])].concat()
}

/// A connection that discards its replies.
struct Client {
    stream: TcpStream,
    input: Vec<u8>,
}

impl Client {
    async fn connect(address: &str) -> Result<Client> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Client { stream, input: vec![0; 64 << 10] })
    }

    /// Runs a greedy client. Returns only if the connection fails.
    async fn run_greedy(mut self, request: Bytes, behavior: Behavior) -> Result<()> {
        let address = self.stream.peer_addr()?;
        loop {
            match behavior {
                Behavior::Reads(_) => self.round_trip(&request).await?,
                Behavior::ReadsNothing(_) => {
                    self.stream.write_all(&request).await?;
                    return std::future::pending().await;
                }
                Behavior::Reconnects(_) => {
                    // Bound the write and ignore its errors, because the node may stop reading or
                    // close the connection.
                    let send =
                        tokio::time::timeout(RECONNECT_INTERVAL, self.stream.write_all(&request));
                    let _ = tokio::join!(send, tokio::time::sleep(RECONNECT_INTERVAL));
                    self.stream = TcpStream::connect(address).await?;
                }
            }
        }
    }

    /// Sends the command repeatedly, as a normal client, and records the latencies.
    async fn measure_latencies(&mut self, words: &[&str], duration: Duration) -> Result<Latencies> {
        let request = with_end_marker(command(words));
        let (mut latencies, began) = (Latencies::default(), Instant::now());
        while began.elapsed() < duration {
            let sent_at = Instant::now();
            self.round_trip(&request).await?;
            latencies.record(sent_at.elapsed(), 1);
            tokio::time::sleep(PAUSE).await;
        }
        Ok(latencies)
    }

    /// Sends a request, and reads until all its replies have arrived.
    async fn round_trip(&mut self, request: &[u8]) -> Result<()> {
        let (mut reader, mut writer) = self.stream.split();
        let read_replies = async {
            let mut tail = Vec::new();
            while tail != END.as_bytes() {
                let count =
                    tokio::time::timeout(REPLY_TIMEOUT, reader.read(&mut self.input)).await??;
                if count == 0 {
                    return Err(ErrorKind::UnexpectedEof.into());
                }
                tail.extend_from_slice(&self.input[count.saturating_sub(END.len())..count]);
                tail.drain(..tail.len().saturating_sub(END.len()));
            }
            Ok(())
        };
        // Read and write concurrently: the server may stop reading a long request until the client
        // consumes some replies.
        tokio::try_join!(writer.write_all(request), read_replies)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_has_a_unique_name_and_sends_a_request() {
        let mut names: Vec<&str> = KINDS.iter().map(|kind| kind.name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), KINDS.len());
        for kind in KINDS.iter().filter(|kind| kind.connections > 0) {
            assert_eq!(kind.behavior.requests()[0].first(), Some(&b'*'), "{}", kind.name);
        }
    }
}
