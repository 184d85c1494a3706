//! Tests a cluster of real processes with round trips of 200 ms and the preset `wan`. The leader
//! must not change by itself. When it is killed, another node must take over.
//!
//! Peers reach each node through a relay, which delays all data by 100 ms. The relay needs no
//! privileges and no kernel module, unlike `netem`. It does not simulate packet loss;
//! `failover_dropped.rs` does.
//!
//! `WAN_SECONDS=600 cargo test --release -p ctl --test all -- --nocapture wan::` measures for
//! longer.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use crate::local_cluster::{
    SOON, TestCluster, assert_no_lost_writes, is_strict, number_from_env, spec, status_of,
    wait_for_writes,
};
use crate::show;
use config::{Members, preset};
use ctl::local::LocalCluster;
use monitoring::status::{Ballot, Role};
use proof::load::{Load, Spec as LoadSpec};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use wait::until;

const ONE_WAY: Duration = Duration::from_millis(100);
/// Maximum number of delayed pieces of data in one direction of a connection. A piece has up to 64
/// KiB.
const UNDER_WAY_MAX: usize = 1_024;
const PIECE_BYTES: usize = 64 << 10;
const CLIENTS: usize = 8;
const CLOSE_SLOTS: u64 = 1_000;
/// The port of a relay is the node's own port plus this number.
const RELAY_OFFSET: u16 = 1_000;

/// Number of attempts for checks that may fail because the machine is busy.
fn attempts() -> usize {
    if is_strict() { 1 } else { 5 }
}

fn watched() -> Duration {
    Duration::from_secs(number_from_env("WAN_SECONDS").unwrap_or(20))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_is_stable_and_replaceable_with_200_ms_round_trips() {
    let mut cluster = start().await;
    cluster.wait_until_caught_up(SOON).await.unwrap();
    let load = Load::start(LoadSpec::new(cluster.target(), CLIENTS));
    let calm = watch(&cluster, &load).await;
    let leader = cluster.wait_until_close(SOON, CLOSE_SLOTS).await.unwrap();
    // Check that the relays really delay the traffic.
    let mut round_trips = Vec::new();
    until("round trips", async || {
        let status = status_of(&cluster, leader).await;
        round_trips = status.peers.iter().filter_map(|peer| peer.rtt_us).collect();
        round_trips.len() == 2
    })
    .await;
    assert!(round_trips.iter().all(|us| *us >= 2 * ONE_WAY.as_micros() as u64), "{round_trips:?}");
    show(&format!(
        "200 ms apart, {:?} with {CLIENTS} clients: {} writes, ballots of leaders {:?}, round trips \
         {round_trips:?} us",
        watched(),
        calm.writes,
        calm.texts()
    ));
    assert!(calm.writes > 0, "nothing was written");

    load.stats().reset_gap();
    cluster.node(leader).kill();
    let next = cluster.wait_for_leader(SOON, |id| id != leader).await.unwrap();
    wait_for_writes(&load, 50).await;
    let gap = load.stats().longest_gap();
    let after = watch(&cluster, &load).await;
    let round = |ballots: &BTreeSet<Ballot>| ballots.iter().map(|b| b.round).max().unwrap_or(0);
    show(&format!(
        "n{leader} killed: n{next} leads after {} rounds, no write for {gap:?}; then ballots of \
         leaders {:?}, {} writes",
        round(&after.ballots) - round(&calm.ballots),
        after.texts(),
        after.writes
    ));

    cluster.node(leader).start().unwrap();
    let finished = load.stop().await;
    cluster.wait_until_caught_up(SOON).await.unwrap();
    assert_no_lost_writes(finished, &cluster.target()).await;
    comes_back_quietly(&mut cluster).await;
    cluster.nobody_died().unwrap();
}

/// The results of one observation, during which the test did not disturb the cluster.
struct Seen {
    /// The ballots of all nodes that reported to be the leader.
    ballots: BTreeSet<Ballot>,
    writes: u64,
}

impl Seen {
    fn texts(&self) -> Vec<String> {
        self.ballots.iter().map(Ballot::to_string).collect()
    }
}

/// Observes the cluster several times, until the leader has stayed the same for one whole
/// observation. On a busy machine, a leader may be deposed now and then. If it happens every time,
/// the network delay is the cause, and the function panics.
async fn watch(cluster: &TestCluster, load: &Load) -> Seen {
    let mut flapped = Vec::new();
    for _ in 0..attempts() {
        let writes = load.stats().total().writes_ok;
        let ballots = watch_ballots(cluster, watched()).await;
        let seen = Seen { ballots, writes: load.stats().total().writes_ok - writes };
        if seen.ballots.len() == 1 {
            return seen;
        }
        flapped.push(seen.texts());
    }
    panic!("the leader changes by itself: {flapped:?}");
}

/// Checks that the restart of a follower does not change the leader. A busy machine can cause
/// changes too, so the check normally fails only if the leader changes every time.
async fn comes_back_quietly(cluster: &mut TestCluster) {
    let mut changed = Vec::new();
    for _ in 0..attempts() {
        let leader = cluster.wait_until_caught_up(SOON).await.unwrap();
        let ballot = status_of(cluster, leader).await.ballot;
        let follower = leader % 3 + 1;
        cluster.node(follower).kill();
        cluster.node(follower).start().unwrap();
        cluster.wait_until_caught_up(SOON).await.unwrap();
        let ballots = watch_ballots(cluster, Duration::from_secs(3)).await;
        if ballots == BTreeSet::from([ballot]) {
            return;
        }
        changed.push((ballot, ballots));
    }
    panic!("each return changes the leader: {changed:?}");
}

async fn watch_ballots(cluster: &TestCluster, during: Duration) -> BTreeSet<Ballot> {
    let mut ballots = BTreeSet::new();
    let until = Instant::now() + during;
    while Instant::now() < until {
        let statuses = cluster.statuses().await;
        let leading = statuses.iter().flatten().filter(|status| status.role == Role::Leader);
        ballots.extend(leading.map(|status| status.ballot));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    ballots
}

/// Starts three nodes with the preset `wan`. Peers reach each node through a relay, which delays
/// all data.
async fn start() -> TestCluster {
    let dir = tempfile::TempDir::with_prefix("paxos-test-").unwrap();
    let mut spec = spec(3, &dir);
    let sizes = spec.behaviour.clone();
    spec.behaviour = preset("wan").unwrap();
    spec.behaviour.command_bytes_max = sizes.command_bytes_max;
    spec.behaviour.segment_bytes = sizes.segment_bytes;
    let cluster = LocalCluster::prepare(spec).unwrap_or_else(|error| panic!("{error}"));
    let mut cluster = TestCluster { cluster, dir };
    let path = cluster.dir.path().join("members.toml");
    let mut members = Members::load(&path).unwrap();
    for (member, node) in members.members.iter_mut().zip(&cluster.nodes) {
        let own = node.listen.peer;
        let relay = SocketAddr::new(own.ip(), own.port() + RELAY_OFFSET);
        member.peer = relay.to_string();
        tokio::spawn(relay_to(own, TcpListener::bind(relay).await.unwrap()));
    }
    for node in &mut cluster.nodes {
        fs::write(node.dir.join("members.toml"), members.to_toml()).unwrap();
        node.start().unwrap_or_else(|error| panic!("{error}"));
    }
    cluster
}

/// Accepts connections and forwards them to `node`, with the delay in both directions.
async fn relay_to(node: SocketAddr, listener: TcpListener) {
    while let Ok((near, _)) = listener.accept().await {
        tokio::spawn(async move {
            sleep_until(Instant::now() + ONE_WAY).await;
            // If the node cannot be reached, the peer sees that its connection is closed.
            let Ok(far) = TcpStream::connect(node).await else { return };
            for side in [&near, &far] {
                let _ = side.set_nodelay(true);
            }
            let ((near_in, near_out), (far_in, far_out)) = (near.into_split(), far.into_split());
            tokio::join!(hold_back(near_in, far_out), hold_back(far_in, near_out));
        });
    }
}

async fn hold_back(mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
    let (sender, mut under_way) = mpsc::channel::<(Instant, Vec<u8>)>(UNDER_WAY_MAX);
    let take_in = async move {
        loop {
            let mut piece = vec![0; PIECE_BYTES];
            // At the end of the stream, `read` returns 0 and the piece is empty. The relay delays
            // the empty piece like all others, and then closes the connection to the receiver.
            let count = from.read(&mut piece).await.unwrap_or(0);
            piece.truncate(count);
            if sender.send((Instant::now() + ONE_WAY, piece)).await.is_err() || count == 0 {
                return;
            }
        }
    };
    let pass_on = async move {
        while let Some((due, piece)) = under_way.recv().await {
            sleep_until(due).await;
            if piece.is_empty() || to.write_all(&piece).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(take_in, pass_on);
}
