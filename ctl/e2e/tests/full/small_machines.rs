//! Tests that nodes with little memory reject new data early enough that the kernel does not kill
//! them. Each node runs in its own control group, with the memory of a small machine.
//!
//! The environment variable `SMALL_MACHINES` selects other memory sizes in MiB, such as `512,1024`.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::{show, skipped};
use bench::groups::{Group, confine};
use bytes::Bytes;
use ctl::local::LocalCluster;
use e2e::local_cluster::{TIMEOUT, TestCluster, memory_bytes, spec, trim_logs};
use redis_client::resp::Reply;
use redis_client::{Client, Command, CommandResult, Connection, Target};
use rustix::process::{Resource, getrlimit, setrlimit};
use tempfile::TempDir;
use test_support::wait::until;
use tokio::task::JoinSet;

const MIB: u64 = 1 << 20;
const LARGE_BYTES: usize = 2_000_000;

/// A cluster in which each node has `mib` MiB of memory.
struct SmallMachines {
    mib: u64,
    // The nodes are declared before their control groups so that the processes are killed first. A
    // group that still contains a process cannot be removed.
    cluster: TestCluster,
    groups: Vec<Group>,
    /// The highest memory use of any node so far, in bytes, including nodes that were killed.
    peak: u64,
}

impl SmallMachines {
    /// Starts three nodes, each with `mib` MiB of memory. Returns `None` if this machine does not
    /// allow control groups.
    async fn start(mib: u64) -> Option<SmallMachines> {
        let dir = TempDir::with_prefix("paxos-test-").unwrap();
        let mut spec = spec(3, &dir);
        let groups = match confine(&spec.dir, &mut spec.binary, spec.servers, mib) {
            Ok(groups) => groups,
            Err(why) => {
                skipped(&why);
                return None;
            }
        };
        // `spec()` sets small size limits for tests. Restore the defaults, because this test checks
        // that a node with default limits fits in the available memory.
        let shipped = config::Behaviour::default();
        spec.behaviour.command_bytes_max = shipped.command_bytes_max;
        spec.behaviour.segment_bytes = shipped.segment_bytes;
        let cluster = LocalCluster::start(spec).unwrap_or_else(|error| panic!("{error}"));
        let mut cluster = TestCluster { cluster, dir };
        cluster.wait_until_caught_up(TIMEOUT).await.unwrap_or_else(|error| panic!("{error}"));
        Some(SmallMachines { mib, cluster, groups, peak: 0 })
    }

    /// Checks that the kernel has killed no node, and prints the highest memory use of any node.
    fn check(&mut self, after: &str) {
        let kills: u64 = self.groups.iter().map(Group::kill_count).sum();
        let pids = self.cluster.nodes.iter().filter_map(|node| node.pid());
        let peaks = pids.map(|pid| memory_bytes(pid, "VmHWM:"));
        self.peak = peaks.chain([self.peak]).max().unwrap();
        let (mib, peak) = (self.mib, self.peak / MIB);
        show(&format!(
            "{mib} MiB: at most {peak} MiB resident after {after}, {kills} nodes killed"
        ));
        assert_eq!(kills, 0, "the kernel killed nodes after {after}");
        for node in &mut self.cluster.nodes {
            node.check_running().unwrap_or_else(|error| panic!("{error}"));
        }
    }

    async fn leader(&mut self) -> u32 {
        self.cluster.wait_until_caught_up(TIMEOUT).await.unwrap_or_else(|error| panic!("{error}"))
    }
}

fn command(words: &[&[u8]]) -> Command {
    words.iter().map(|word| Bytes::copy_from_slice(word)).collect()
}

/// Four clients overwrite ten large values until `bytes` are written.
async fn overwrite(target: &Target, bytes: u64) {
    let count = bytes / LARGE_BYTES as u64;
    let value = vec![b'v'; LARGE_BYTES];
    let done = Arc::new(AtomicU64::new(0));
    let began = Instant::now();
    let mut writers = JoinSet::new();
    for writer in 0..4 {
        let (target, value, done) = (target.clone(), value.clone(), done.clone());
        writers.spawn(async move {
            let mut client = Client::new(target, writer);
            for nth in writer.. {
                let key = format!("large{}", nth % 10);
                let result = client.call(&[b"SET", key.as_bytes(), &value]).await;
                let is_done = matches!(result, CommandResult::Done(_));
                if done.fetch_add(u64::from(is_done), Ordering::SeqCst) >= count {
                    break;
                }
                assert!(
                    began.elapsed() < 2 * TIMEOUT,
                    "{done:?} of {count} writes, the last: {result:?}"
                );
            }
        });
    }
    writers.join_all().await;
}

/// Writes new keys until the cluster rejects one. Returns the number of keys written.
async fn fill(target: &Target, value_bytes: usize) -> usize {
    const PIPELINE: usize = 200;
    let value = vec![b'v'; value_bytes];
    let mut client = Client::new(target.clone(), 0);
    let began = Instant::now();
    for first in (0..).step_by(PIPELINE) {
        let name = |nth| format!("fill{nth}");
        let commands: Vec<Command> = (first..first + PIPELINE)
            .map(|nth| command(&[b"SET", name(nth).as_bytes(), &value]))
            .collect();
        let results = client.run(&commands).await;
        if let Some(done) =
            results.iter().position(|result| *result == CommandResult::Rejected("OOM".to_owned()))
        {
            return first + done;
        }
        assert!(began.elapsed() < 2 * TIMEOUT, "{first} keys, and still no write was rejected");
    }
    unreachable!("the loop returns at the first rejection")
}

/// Deletes keys while the memory is full. The deletions must succeed and make room for new data.
async fn delete_and_continue(target: &Target, count: usize, value_bytes: usize) {
    let mut client = Client::new(target.clone(), 0);
    let deletions: Vec<Command> =
        (0..count / 2).map(|nth| command(&[b"DEL", format!("fill{nth}").as_bytes()])).collect();
    for some in deletions.chunks(500) {
        let results = client.run(some).await;
        assert!(
            !results.contains(&CommandResult::Rejected("OOM".to_owned())),
            "a deletion was rejected"
        );
    }
    let value = vec![b'v'; value_bytes];
    until("new data after deletions", async || {
        matches!(client.call(&[b"SET", b"after", &value]).await, CommandResult::Done(_))
    })
    .await;
}

/// Opens connections that request long values or send long pipelines, and never read a reply.
fn flood(node: SocketAddr) -> Vec<TcpStream> {
    let get = "*2\r\n$3\r\nGET\r\n$6\r\nlarge1\r\n".repeat(200);
    let value = "v".repeat(50_000);
    let set = format!("*3\r\n$3\r\nSET\r\n$5\r\nflood\r\n$50000\r\n{value}\r\n").repeat(100);
    let connections = (0..60).map(|nth| {
        let mut stream = TcpStream::connect(node).expect("the node accepts connections");
        stream.set_write_timeout(Some(Duration::from_millis(50))).unwrap();
        // The write may time out, because a busy node does not read everything.
        let _ = stream.write_all(if nth % 2 == 0 { get.as_bytes() } else { set.as_bytes() });
        stream
    });
    connections.collect()
}

async fn check_memory_size(mib: u64) {
    let Some(mut machines) = SmallMachines::start(mib).await else { return };
    let target = machines.cluster.target();

    overwrite(&target, mib * MIB * 3 / 2).await;
    machines.check("writing 1.5 times the memory size to 10 keys");

    let count = fill(&target, 1_000).await;
    machines.check(&format!("{count} new keys of 1 KB, then a rejection"));
    assert!(count as u64 * 1_000 > mib * MIB / 10, "{count} keys are too few for this memory");

    delete_and_continue(&target, count, 1_000).await;
    machines.check("deletions");

    // A follower falls far behind. It catches up first from the journals, and then from a snapshot.
    for needs_snapshot in [false, true] {
        let leader = machines.leader().await;
        let away = if leader == 3 { 2 } else { 3 };
        machines.cluster.node(away).kill();
        if needs_snapshot {
            trim_logs(&machines.cluster, &[1, 5 - away]).await;
        } else {
            overwrite(&target, mib * MIB / 2).await;
            let count = fill(&target, 1_000).await;
            machines.check(&format!("writing without a follower, with {count} new keys"));
        }
        machines.cluster.node(away).start().unwrap();
        machines.leader().await;
        machines.check("the return of the follower");
    }

    let leader = machines.leader().await;
    let at_leader = machines.cluster.node(leader).listen.client;
    let at_follower = machines.cluster.node(leader % 3 + 1).listen.client;
    for (address, place) in [(at_leader, "the leader"), (at_follower, "a follower")] {
        let connections = flood(address);
        tokio::time::sleep(Duration::from_secs(3)).await;
        drop(connections);
        machines.leader().await;
        machines.check(&format!("60 clients of {place} that do not read"));
    }
}

/// Until `end`, repeatedly connects, sends `request`, and holds the connection open for a while
/// without reading.
fn be_greedy(node: SocketAddr, request: &[u8], end: Instant) {
    while Instant::now() < end {
        let mut stream = TcpStream::connect(node).expect("the node accepts connections");
        stream.set_write_timeout(Some(Duration::from_secs(1))).unwrap();
        // The node may stop reading, or close the connection.
        let _ = stream.write_all(request);
        std::thread::sleep(Duration::from_secs(2));
    }
}

mod long_runs {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "long run"]
    async fn small_machines_reject_data_before_the_kernel_kills_them() {
        let sizes = std::env::var("SMALL_MACHINES").unwrap_or_else(|_| "256".to_owned());
        for size in sizes.split(',') {
            check_memory_size(
                size.parse().expect("SMALL_MACHINES is a list of MiB, such as 512,1024"),
            )
            .await;
        }
    }

    /// Clients on all nodes concurrently write and read maximum-size values, on top of a large data
    /// set. Together they send more than fits in the client memory limit.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "long run"]
    async fn writers_of_the_longest_values_are_all_served_within_the_memory() {
        for (mib, key_count) in [(256, 2), (2_048, 8)] {
            let Some(mut machines) = SmallMachines::start(mib).await else { return };
            let value = Bytes::from(vec![b'v'; (mib * MIB / 32) as usize]);
            let addresses = machines.cluster.client_addresses();
            let mut writers = JoinSet::new();
            for (writer, node) in [0, 0, 0, 0, 0, 0, 1, 2].into_iter().enumerate() {
                let mut connection = Connection::open(&addresses[node], 4 * TIMEOUT).await.unwrap();
                let (key, value) = (format!("k{}", writer % key_count), value.clone());
                writers.spawn(async move {
                    for _ in 0..2 {
                        let reply = connection.call(&[b"SET", key.as_bytes(), &value]).await;
                        assert_eq!(reply.unwrap(), Reply::Simple("OK".into()));
                    }
                    let reply = connection.call(&[b"GET", key.as_bytes()]).await;
                    assert!(reply.unwrap() == Reply::Bulk(value));
                });
            }
            writers.join_all().await;
            machines.check("eight writers of the longest values");
        }
    }

    /// Fills the store to its memory limit. Then 70 clients make the nodes use as much memory as
    /// possible, with several kinds of requests. Finally, 15,000 idle clients connect to the
    /// followers. The environment variable `GREEDY_SECONDS` makes the test longer.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "long run"]
    async fn greedy_and_idle_clients_get_no_node_killed() {
        let Some(mut machines) = SmallMachines::start(256).await else { return };
        let target = machines.cluster.target();
        overwrite(&target, 40 * MIB).await;
        let count = fill(&target, 1_000).await;
        delete_and_continue(&target, count / 4, 1_000).await;
        let leader = machines.leader().await;
        let nodes =
            [0, 1, 2].map(|nth| machines.cluster.node((leader + nth - 1) % 3 + 1).listen.client);

        let set =
            |bytes| format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${bytes}\r\n{}\r\n", "v".repeat(bytes));
        let requests = [
            "GET large1\r\n".repeat(200),
            set(8_000_000)[..8_000_000].to_owned(),
            format!("MULTI\r\n{}", set(900_000).repeat(8)),
            set(900_000).repeat(8),
            // Request the largest reply allowed with this little memory, then the largest allowed
            // on a big machine.
            format!("MGET{}\r\n", " large1".repeat(8)),
            format!("MGET{}\r\n", " large1".repeat(33)),
            format!("MULTI\r\n{}EXEC\r\n", "GET large1\r\n".repeat(33)),
        ];
        let seconds =
            std::env::var("GREEDY_SECONDS").map_or(15, |text| text.parse().expect("a number"));
        for (nodes, place) in [(&nodes[..1], "the leader"), (&nodes[..], "all nodes")] {
            let end = Instant::now() + Duration::from_secs(seconds);
            std::thread::scope(|scope| {
                for (node, request) in nodes.iter().cycle().zip(requests.iter().cycle()).take(70) {
                    scope.spawn(move || be_greedy(*node, request.as_bytes(), end));
                }
            });
            machines.check(&format!("70 greedy clients of {place}"));
        }

        let mut limit = getrlimit(Resource::Nofile);
        limit.current = limit.maximum;
        setrlimit(Resource::Nofile, limit).unwrap();
        let count = limit.current.map_or(15_000, |files| files.saturating_sub(1_000).min(15_000));
        let connect = |node| {
            let mut stream = TcpStream::connect(node).expect("the node accepts connections");
            stream.write_all(b"DEL idle\r\n").unwrap();
            stream
        };
        let mut idle = Vec::from_iter(nodes[1..].iter().cycle().take(count as usize).map(connect));
        for stream in &mut idle {
            stream.read_exact(&mut [0; 4]).expect("each client gets a reply");
        }
        machines.check(&format!("{count} idle clients of the followers"));
    }
}
