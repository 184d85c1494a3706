//! Measures the throughput of a peer connection over loopback, with and without TLS. Run it with
//! `cargo run --release -p node --example links`.

#![expect(clippy::print_stdout, reason = "this benchmark prints its results")]

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use config::{Listen, NodeConfig, PeerSecurity};
use node::disk::identity::{self, Identity};
use node::peers::{
    ConnectionLimits, ConnectionSettings, PeerConnections, PeerEvent, PeerEvents, Sent,
    VotingState, reserve_port,
};
use node::wire::{Frame, Versions};
use paxos::{Ballot, BatchId, Configuration, Member, Message, NodeId, Slot, Value};

const RUN_DURATION: Duration = Duration::from_secs(2);

fn main() {
    println!(
        "{:8} {:>7} {:>7} {:>12} {:>12}",
        "security", "bytes", "window", "messages/s", "us each"
    );
    for (host, security) in [(100, PeerSecurity::Plain), (101, PeerSecurity::Tls)] {
        for (len, window) in [(100, 1), (100, 64), (6_400, 1), (6_400, 64), (60_000, 16)] {
            let rate = measure(security, len, window, host);
            let name = format!("{security:?}").to_lowercase();
            println!("{name:8} {len:7} {window:7} {rate:12.0} {:12.1}", 1e6 / rate);
        }
    }
}

/// Sends Accept messages to another node, which replies to each with Accepted. At most `window`
/// messages are in flight at a time. Returns the number of replies per second.
fn measure(security: PeerSecurity, len: usize, window: u64, host: u8) -> f64 {
    let dir = tempfile::tempdir().expect("temporary directory");
    let nodes = [1, 2].map(|id| {
        let address = SocketAddr::from(([127, 77, host, id], 7380));
        let listen = Listen::new(address, address, address);
        let data_dir = dir.path().join(format!("n{id}"));
        let config = NodeConfig::new(&"00".repeat(16), id.into(), data_dir, listen);
        identity::format(&config).expect("format");
        (identity::load(&config).expect("load"), config)
    });
    let members = nodes.iter().map(|(identity, config)| {
        let member = Member {
            incarnation: identity.incarnation,
            public_key: identity.key.public().to_vec(),
            peer_address: config.listen.peer.to_string(),
            ..Member::default()
        };
        (identity.id, member)
    });
    let configuration =
        Configuration { members: members.collect(), store_version: 1, ..Configuration::default() };
    let [one, two] = &nodes;
    std::thread::scope(|threads| {
        threads.spawn(|| run(two, &configuration, security, reply_to_accepts));
        let ask = async |connections, events| send_accepts(connections, events, len, window).await;
        run(one, &configuration, security, ask)
    })
}

/// Starts one node's peer connections and runs `task` with them on a dedicated Tokio runtime.
fn run<T>(
    (identity, config): &(Identity, NodeConfig),
    configuration: &Configuration,
    security: PeerSecurity,
    task: impl AsyncFnOnce(PeerConnections, PeerEvents) -> T,
) -> T {
    let process =
        identity::next_process(&config.data_dir, identity.owner()).expect("next process number");
    identity::persist_start_count(&config.data_dir, identity.owner(), &process)
        .expect("record the start");
    let settings = ConnectionSettings {
        listen: config.listen.peer,
        security,
        limits: ConnectionLimits::for_window(16 << 20),
        voting_state: VotingState::default(),
        peer_disks: Vec::new(),
        store_version_newest: 1,
        versions: Versions::OURS,
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    tokio::task::LocalSet::new().block_on(&runtime.expect("runtime"), async {
        let port = reserve_port(settings.listen, security).expect("reserve the port");
        let connections = PeerConnections::start(port, identity, process, configuration, settings);
        let (connections, events) = connections.expect("start peer connections");
        task(connections, events).await
    })
}

async fn send_accepts(
    connections: PeerConnections,
    mut events: PeerEvents,
    len: usize,
    window: u64,
) -> f64 {
    let to = NodeId(2);
    while events.recv().await != Some(PeerEvent::Connected(to)) {}
    let payload = bytes::Bytes::from(vec![7; len]);
    let accept = |slot| {
        let id = BatchId { incarnation: 1, counter: slot };
        let value = Value::Batch { id, payload: payload.clone() };
        Message::Accept { ballot: Ballot::ZERO, slot: Slot(slot), value, chosen_below: Slot(1) }
    };
    let start = Instant::now();
    let (mut sent, mut reply_count) = (0, 0);
    while start.elapsed() < RUN_DURATION {
        while sent - reply_count < window {
            sent += 1;
            assert_eq!(connections.send(to, &accept(sent)), Sent::Queued);
        }
        connections.flush();
        let Some(PeerEvent::Received { frames, .. }) = events.recv().await else { continue };
        reply_count += frames.len() as u64;
    }
    let rate = reply_count as f64 / start.elapsed().as_secs_f64();
    connections.close().await;
    rate
}

async fn reply_to_accepts(connections: PeerConnections, mut events: PeerEvents) {
    while let Some(event) = events.recv().await {
        let (from, frames) = match event {
            PeerEvent::Disconnected(_) => break,
            PeerEvent::Connected(_) | PeerEvent::Restarted(_) => continue,
            PeerEvent::Received { from, frames } => (from, frames),
        };
        for frame in frames {
            let Frame::Paxos(Message::Accept { ballot, slot, .. }) = frame else { continue };
            let accepted = Message::Accepted { ballot, slot, first_unchosen: slot };
            // Each direction has its own connection. The one back to the sender may open slightly
            // later, so retry.
            while connections.send(from, &accepted) == Sent::Unconnected {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
        connections.flush();
    }
    connections.close().await;
}
