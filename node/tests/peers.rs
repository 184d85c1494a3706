//! Tests peer connections: what they guarantee, and which connections are rejected. The nodes use
//! real loopback sockets. Each test has its own addresses in 127.0.0.0/8, so the tests can run in
//! parallel.

mod cloned_nodes;
mod exchange;
pub(crate) mod fencing;
mod loss;
mod rejections;
mod restarts;
mod unauthenticated;
mod versions;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use crate::addresses::own_address;
use bytes::{Bytes, BytesMut};
use config::{Listen, NodeConfig, PeerSecurity};
use node::disk::identity::{self, Identity, Process};
use node::log::time::LogTimeSample;
use node::peers::{
    ConnectionLimits, ConnectionSettings, PeerConnections, PeerEvent, PeerEvents, Sent,
    VotingState, reserve_port,
};
use node::wire::{self, Frame, Hello, Lane, Rejection, RejectionCode, Versions, WIRE_VERSION};
use paxos::{Ballot, BatchId, Configuration, Heartbeat, Member, Message, NodeId, Slot, Value};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

const UUID: &str = "00112233445566778899aabbccddeeff";
const OTHER_UUID: &str = "ffeeddccbbaa99887766554433221100";
/// Timeout for one step of a test. Passing tests need much less.
const TIMEOUT: Duration = Duration::from_secs(60);
/// A formatted disk and its node's settings.
struct Disk {
    dir: tempfile::TempDir,
    config: NodeConfig,
    identity: Identity,
}

impl Disk {
    fn format(id: u32, uuid: &str, address: SocketAddr) -> Disk {
        let dir = tempfile::tempdir().expect("temporary directory");
        let config = NodeConfig::new(
            uuid,
            id,
            dir.path().join("data"),
            Listen::new(address, address, address),
        );
        identity::format(&config).expect("format");
        let identity = identity::load(&config).expect("load");
        Disk { dir, config, identity }
    }

    fn id(&self) -> NodeId {
        self.identity.id
    }

    fn begin_process(&self) -> Process {
        let process = identity::next_process(&self.config.data_dir, self.identity.owner())
            .expect("next process number");
        identity::persist_start_count(&self.config.data_dir, self.identity.owner(), &process)
            .expect("record the start");
        process
    }

    fn member(&self) -> Member {
        Member {
            incarnation: self.identity.incarnation,
            public_key: self.identity.key.public().to_vec(),
            peer_address: self.config.listen.peer.to_string(),
            ..Member::default()
        }
    }

    fn settings(&self, security: PeerSecurity) -> ConnectionSettings {
        ConnectionSettings {
            listen: self.config.listen.peer,
            security,
            limits: ConnectionLimits::for_window(16 << 20),
            voting_state: VotingState::default(),
            peer_disks: Vec::new(),
            store_version_newest: 1,
            versions: Versions::OURS,
        }
    }

    fn start(&self, configuration: &Configuration, security: PeerSecurity) -> Endpoint {
        self.start_as(self.begin_process(), configuration, self.settings(security))
    }

    fn start_as(
        &self,
        process: Process,
        configuration: &Configuration,
        settings: ConnectionSettings,
    ) -> Endpoint {
        let started = self.try_start(process, configuration, settings);
        let (connections, events) = started.expect("start peer connections");
        Endpoint { connections, events }
    }

    fn try_start(
        &self,
        process: Process,
        configuration: &Configuration,
        settings: ConnectionSettings,
    ) -> anyhow::Result<(PeerConnections, PeerEvents)> {
        let port = reserve_port(settings.listen, settings.security)?;
        PeerConnections::start(port, &self.identity, process, configuration, settings)
    }
}

/// One node's peer connections and their events.
struct Endpoint {
    connections: PeerConnections,
    events: PeerEvents,
}

impl Endpoint {
    async fn next(&mut self) -> PeerEvent {
        let event = tokio::time::timeout(TIMEOUT, self.events.recv()).await;
        event.expect("timed out waiting for an event").expect("the event channel was closed")
    }

    /// Waits for this event and ignores all others.
    async fn until(&mut self, wanted: PeerEvent) {
        while self.next().await != wanted {}
    }

    async fn until_message(&mut self, from: NodeId) -> Message {
        loop {
            if let PeerEvent::Received { from: sender, frames } = self.next().await
                && sender == from
                && let Some(Frame::Paxos(message)) = frames.into_iter().next()
            {
                return message;
            }
        }
    }

    /// Waits until this frame arrives, on any connection, and ignores all other frames.
    async fn until_frame(&mut self, from: NodeId, wanted: &Frame) {
        loop {
            if let PeerEvent::Received { from: sender, frames } = self.next().await
                && sender == from
                && frames.contains(wanted)
            {
                return;
            }
        }
    }

    /// Sends a ping from `sender` (id `from`) to this node (id `to`), and waits until it arrives.
    /// From then on, this node remembers which process the sender is running.
    async fn receive_ping_from(&mut self, sender: &Endpoint, (from, to): (u32, u32)) {
        while sender.send(NodeId(to), &Message::Ping) != Sent::Queued {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(self.until_message(NodeId(from)).await, Message::Ping);
    }

    /// Closes every connection, as the kernel does when a process exits.
    async fn close(self) {
        self.connections.close().await;
    }

    fn send(&self, to: NodeId, message: &Message) -> Sent {
        let sent = self.connections.send(to, message);
        self.connections.flush();
        sent
    }

    /// Waits until this node reports a connection error for the peer that contains all these
    /// strings.
    async fn until_error(&self, peer: NodeId, words: &[&str]) {
        let mut last_error = None;
        for _ in 0..12_000 {
            last_error = self.connections.counters(peer).expect("a peer").last_error();
            if last_error.as_ref().is_some_and(|text| words.iter().all(|word| text.contains(word)))
            {
                return;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        panic!("the last error for {peer} is {last_error:?}, which does not contain {words:?}");
    }

    fn disconnects(&self, peer: NodeId) -> u64 {
        self.connections.counters(peer).expect("a peer").disconnects.get()
    }
}

/// Returns addresses that no other test uses, on port 7380.
fn addresses<const N: usize>() -> [SocketAddr; N] {
    std::array::from_fn(|_| (own_address(), 7380).into())
}

fn format_all<const N: usize>() -> [Disk; N] {
    let addresses = addresses::<N>();
    let mut id = 0;
    addresses.map(|address| {
        id += 1;
        Disk::format(id, UUID, address)
    })
}

/// Formats the disks of a new cluster. Returns them with the configuration that lists all of them.
fn format_cluster<const N: usize>() -> ([Disk; N], Configuration) {
    let disks = format_all();
    let listed = configuration(&disks);
    (disks, listed)
}

fn configuration<'a>(disks: impl IntoIterator<Item = &'a Disk>) -> Configuration {
    let members = disks.into_iter().map(|disk| (disk.id(), disk.member())).collect();
    Configuration { members, store_version: 1, ..Configuration::default() }
}

fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("runtime");
    let bounded =
        async { tokio::time::timeout(TIMEOUT * 3, test).await.expect("the test timed out") };
    tokio::task::LocalSet::new().block_on(&runtime, bounded);
}

fn batch(counter: u64, payload: Vec<u8>) -> Value {
    Value::Batch { id: BatchId { incarnation: 1, counter }, payload: payload.into() }
}

fn accept(slot: u64, len: usize) -> Message {
    let value = batch(slot, vec![7; len]);
    Message::Accept { ballot: Ballot::ZERO, slot: Slot(slot), value, chosen_below: Slot(1) }
}

fn hello_of(disk: &Disk, to: NodeId, process: u64) -> Hello {
    Hello {
        versions: Versions::OURS,
        cluster: disk.identity.cluster.0,
        id: disk.id(),
        incarnation: disk.identity.incarnation,
        to,
        lane: Lane::Control,
        starts: 1,
        process,
        previous_processes: [0; 8],
        promised: Ballot::ZERO,
        last_slot: Slot::ZERO,
        store_version_newest: None,
        leader_activity: None,
    }
}

/// Impersonates a member without TLS: accepts connections on the address of `disk`, and replies to
/// each hello with `reply`. Returns the open connections.
fn fake_peer(disk: &Disk, reply: impl Fn(Hello) -> Frame + 'static) -> Rc<RefCell<Vec<TcpStream>>> {
    let listener = std::net::TcpListener::bind(disk.config.listen.peer).expect("listen");
    listener.set_nonblocking(true).expect("non-blocking");
    let listener = TcpListener::from_std(listener).expect("listener");
    let held = Rc::new(RefCell::new(Vec::new()));
    let streams = held.clone();
    tokio::task::spawn_local(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut decoder = wire::FrameDecoder::new(wire::HANDSHAKE_FRAME_BYTES_MAX);
            let hello = loop {
                match decoder.next_frame().expect("a frame") {
                    Some(Frame::Hello(hello)) => break hello,
                    Some(frame) => panic!("{frame:?} instead of a hello"),
                    None => assert_ne!(
                        stream.read_buf(decoder.receive_buffer()).await.expect("read"),
                        0
                    ),
                }
            };
            stream.write_all(&bytes_of(&reply(hello))).await.expect("reply");
            streams.borrow_mut().push(stream);
        }
    });
    held
}

/// Connects to the node of `disk` without TLS, sends `hello`, and returns the stream and the reply.
async fn dial(disk: &Disk, hello: Hello) -> (TcpStream, Frame) {
    let mut stream = TcpStream::connect(disk.config.listen.peer).await.expect("dial");
    stream.write_all(&bytes_of(&Frame::Hello(hello))).await.expect("send the hello");
    let mut decoder = wire::FrameDecoder::new(wire::HANDSHAKE_FRAME_BYTES_MAX);
    loop {
        match decoder.next_frame().expect("a frame") {
            Some(frame) => return (stream, frame),
            None => assert_ne!(stream.read_buf(decoder.receive_buffer()).await.expect("read"), 0),
        }
    }
}

async fn dial_expecting_welcome(disk: &Disk, hello: Hello) -> TcpStream {
    match dial(disk, hello).await {
        (stream, Frame::Welcome(_)) => stream,
        (_, frame) => panic!("{frame:?} instead of a welcome"),
    }
}

/// Returns a snapshot part of this length.
fn part_of(len: usize) -> wire::TransferMessage {
    let file = wire::FileId { below: Slot(9), bytes: 1 << 30, sum: 7 };
    wire::TransferMessage::Part { file, offset: 0, bytes: Bytes::from(vec![0; len]) }
}

fn bytes_of(frame: &Frame) -> BytesMut {
    BytesMut::from(&frame.clone().into_bytes(WIRE_VERSION)[..])
}
