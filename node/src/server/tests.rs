//! Tests of the event loop, with all parts of a real node. The journal is on a simulated disk that
//! fails on request.

use std::time::Duration;

use bytes::Bytes;
use config::{Listen, PeerSecurity};
use faulty_disk::{FailedSync, FaultyDisk};
use journal::{Disk, Journal, Options};
use paxos::{Configuration, Member, OnDisk, Output, Replica};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::admin::AdminCommand;
use super::connection;
use super::*;
use crate::command::ConnectionState;
use crate::data_dir::identity;
use crate::engine::clients::ClientId;
use crate::engine::{ProcessId, RestoredState};
use crate::peers::{self, LinkLimits, LinkSettings, Remembered};
use crate::settings;
use crate::wire::Versions;

mod strangers;

const OPTIONS: Options = Options {
    segment_bytes: 1 << 20,
    reserve_bytes: 1 << 20,
    group_bytes_max: 1 << 20,
    keep_free_bytes: 0,
};
/// Time limit for a test. It is far longer than any successful run takes.
const PATIENCE: Duration = Duration::from_secs(120);

/// A cluster of one node, which is always its own quorum.
struct Alone {
    _dir: tempfile::TempDir,
    handle: Rc<ServerHandle>,
    stop: Rc<Notify>,
}

impl Alone {
    /// Starts the node. It writes a snapshot whenever the journal has grown by `every_bytes`.
    fn start(disk: &FaultyDisk, files: &FaultyDisk, every_bytes: u64) -> (Alone, LinkEvents) {
        let dir = tempfile::tempdir().expect("a folder");
        let address = "127.0.0.1:0".parse().expect("an address");
        let mut config = NodeConfig::new(
            "00112233445566778899aabbccddeeff",
            1,
            dir.path().join("data"),
            Listen::new(address, address, address),
        );
        config.behaviour.chaos = true;
        identity::format(&config).expect("format");
        let identity = identity::load(&config).expect("load");
        let process = identity::next_process(&config.data_dir).expect("its number");
        identity::count_process(&config.data_dir, &process).expect("count the start");
        let member = Member {
            incarnation: identity.incarnation,
            public_key: identity.key.public().to_vec(),
            peer_address: "127.0.0.1:7380".to_owned(),
            client_address: "127.0.0.1:7379".to_owned(),
            http_address: "127.0.0.1:7381".to_owned(),
            ..Member::default()
        };
        let members = [(identity.id, member)].into();
        let configuration = Configuration { members, store_version: 1, ..Default::default() };
        let (mut output, now) = (Output::default(), clock::now());
        let settings = settings::settings(&config.behaviour, identity.id, process.nonce);
        let (known, on_disk) = (configuration.clone(), OnDisk::default());
        let replica = Replica::start(settings, known, on_disk, now, &mut output);
        let loaded = RestoredState::nothing(configuration.clone());
        let own = ProcessId { start: process.starts, nonce: process.nonce };
        let engine = Engine::new(replica, loaded, config.behaviour.clone(), own, output, now);

        let journal = Journal::create(Arc::new(disk.clone()), OPTIONS, &[]).expect("create");
        let synced = Arc::new(Notify::new());
        let log_writer = LogWriter::start(journal, Arc::clone(&synced), |_| ()).expect("a thread");
        let metrics = Arc::new(Metrics::new("0", "0"));
        let latest_status = Arc::new(LatestStatus::new(Arc::clone(&metrics)));
        let files: Arc<dyn Disk> = Arc::new(files.clone());
        let (snapshots, jobs) =
            Snapshots::new(Arc::clone(&files), every_bytes, Vec::new(), metrics);
        jobs.start_thread(files, synced).expect("a thread");
        let link_settings = LinkSettings {
            peer_disks: Vec::new(),
            listen: address,
            security: PeerSecurity::Plain,
            limits: LinkLimits::default(),
            remembered: Remembered::of(&engine.replica),
            store_version_newest: 1,
            versions: Versions::OURS,
        };
        let port = peers::reserve_port(address, PeerSecurity::Plain).expect("port");
        let started = Links::start(port, &identity, process, &configuration, link_settings);
        let (links, events) = started.expect("links");
        let membership = Membership::new(identity.id, &configuration, configuration.clone());
        let set_filter: SetFilter = Box::new(|_| Ok(()));
        let setup = Setup { config, identity, users: Vec::new(), set_filter };
        let handle = ServerHandle::new(
            setup,
            engine,
            links,
            log_writer,
            snapshots,
            membership,
            latest_status,
        );
        (Alone { _dir: dir, handle, stop: Rc::default() }, events)
    }

    /// Opens a client connection without a socket. The replies stay in memory until the test takes
    /// them.
    fn open(&self) -> ClientId {
        let state = |id| ConnectionState::new(id, String::new(), String::new(), true, 0);
        self.handle.server.borrow_mut().engine.clients.open(state)
    }

    fn ask(&self, client: ClientId, argv: &[&[u8]]) {
        self.handle.server.borrow_mut().engine.command(clock::now(), client, argv);
        self.handle.wake.notify_one();
    }

    /// Returns the replies to this client since the last call.
    fn take_answer(&self, client: ClientId) -> Bytes {
        let mut server = self.handle.server.borrow_mut();
        let client = server.engine.clients.get_mut(client).expect("it is open");
        client.take_replies().into()
    }

    /// Executes an admin request that is answered immediately.
    fn administer(&self, verb: &str, args: &[&str]) -> AdminReply {
        let args = args.iter().map(|arg| (*arg).to_owned()).collect();
        let command = AdminCommand { verb: verb.to_owned(), args };
        let (reply, mut replied) = oneshot::channel();
        self.handle.server.borrow_mut().administer(AdminRequest { command, reply });
        self.handle.wake.notify_one();
        replied.try_recv().expect("an answer")
    }

    /// Accepts clients on a new port, and returns its address.
    async fn listen(&self) -> std::net::SocketAddr {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("it has one");
        let handle = Rc::clone(&self.handle);
        tokio::task::spawn_local(connection::accept(handle, listener));
        address
    }

    async fn answer(&self, client: ClientId) -> Bytes {
        let has_answer = |server: &Server| {
            server.engine.clients.get(client).is_some_and(|client| client.has_unsent())
        };
        until(&self.handle, has_answer).await;
        self.take_answer(client)
    }
}

/// Waits until `holds` returns true for the server. Checks this between iterations.
async fn until(handle: &ServerHandle, holds: impl Fn(&Server) -> bool) {
    while !holds(&handle.server.borrow()) {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Runs a node with its journal on `disk`. When the node is the leader, also runs `course`, the
/// steps of the test.
fn live(disk: &FaultyDisk, course: impl AsyncFnOnce(&Alone, JoinHandle<ExitReason>)) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let local = tokio::task::LocalSet::new();
    local.block_on(&runtime.expect("runtime"), async {
        let (alone, events) = Alone::start(disk, &FaultyDisk::new(9), 1 << 30);
        let (_admin, admin_requests) = mpsc::channel(1);
        let ended = tokio::task::spawn_local(run(
            TickTimer::new().expect("create a timer"),
            Rc::clone(&alone.handle),
            events,
            admin_requests,
            Rc::clone(&alone.stop),
        ));
        let course = async {
            until(&alone.handle, |server| server.engine.replica.is_ready_to_serve()).await;
            course(&alone, ended).await;
        };
        tokio::time::timeout(PATIENCE, course).await.expect("it ends");
    });
}

/// PITFALLS 2: a sync of the journal fails. The event loop must end and report the failure.
/// Requests that waited for this sync must get no reply, because it is unknown whether their writes
/// are on the disk.
#[test]
fn failed_sync_stops_the_node_without_a_reply() {
    let disk = FaultyDisk::new(1);
    live(&disk, async |alone, ended| {
        let client = alone.open();
        alone.ask(client, &[b"SET", b"k", b"1"]);
        assert_eq!(alone.answer(client).await, "+OK\r\n");
        disk.fail_sync_after(0, FailedSync::KeepsDirty);
        alone.ask(client, &[b"SET", b"k", b"2"]);
        let ended = ended.await.expect("it does not panic");
        let ExitReason::Disk(failure) = ended else { panic!("{ended:?}") };
        assert!(failure.contains("sync"), "{failure}");
        assert_eq!(alone.take_answer(client), "", "it was told that this is durable");
    });
}

/// PITFALLS 46: a search through many keys takes many iterations. In between, the node must serve
/// other clients and run its ticks. Otherwise heartbeats would wait for the search.
#[test]
fn a_long_search_keeps_neither_the_others_nor_the_clock_waiting() {
    const KEYS: usize = 100_000;
    live(&FaultyDisk::new(1), async |alone, _ended| {
        let [searching, other] = [alone.open(), alone.open()];
        let keys: Vec<String> = (0..KEYS).map(|number| format!("key:{number}")).collect();
        for keys in keys.chunks(10_000) {
            let pairs = keys.iter().flat_map(|key| [key.as_bytes(), b"v"]);
            let words: Vec<&[u8]> = std::iter::once(b"MSET".as_slice()).chain(pairs).collect();
            alone.ask(searching, &words);
            assert_eq!(alone.answer(searching).await, "+OK\r\n");
        }
        let (mut ticks, mut published_ms) = (0, None);
        while ticks < 3 {
            alone.ask(searching, &[b"KEYS", b"nothing*"]);
            alone.ask(other, &[b"GET", b"key:1"]);
            let mut served = 0;
            let found = loop {
                tokio::task::yield_now().await;
                let found = alone.take_answer(searching);
                if !found.is_empty() {
                    break found;
                }
                if alone.take_answer(other).is_empty() {
                    continue;
                }
                served += 1;
                alone.ask(other, &[b"GET", b"key:1"]);
                // A new uptime in the status proves that a tick has run, because ticks publish the
                // status.
                let newest = alone.handle.server.borrow().latest_status.newest();
                let uptime_ms = newest.ok().map(|status| status.uptime_ms);
                ticks += u32::from(served > 1 && uptime_ms != published_ms);
                published_ms = uptime_ms;
            };
            assert_eq!(found, "*0\r\n");
            assert!(served >= 5, "during a search through {KEYS} keys {served} others were served");
            alone.answer(other).await;
        }
    });
}

/// The node is told to stop while its sockets still hold unread requests. It must answer them, and
/// then close the connections without a reset, because a reset would drop the replies.
#[test]
fn stopping_node_answers_requests_that_have_arrived() {
    use std::io::{Read, Write};
    live(&FaultyDisk::new(1), async |alone, ended| {
        let address = alone.listen().await;
        let connect = || std::net::TcpStream::connect(address).expect("it listens");
        let (mut known, mut unread) = (connect(), String::new());
        known.write_all(b"SET k 1\r\n").expect("it is open");
        until(&alone.handle, |server| server.connections.commands == 1).await;
        // Connect, send the request and tell the node to stop, without an await in between. So the
        // node cannot read the request before it is told to stop.
        let mut at_the_door = connect();
        at_the_door.write_all(b"PING\r\n").expect("it is open");
        known.write_all(b"INCR k\r\nGET k\r\n").expect("it is open");
        alone.stop.notify_one();
        assert_eq!(ended.await.expect("it does not panic"), ExitReason::Asked);
        known.read_to_string(&mut unread).expect("it is not reset");
        assert_eq!(unread, "+OK\r\n:2\r\n$1\r\n2\r\n");
        unread.clear();
        at_the_door.read_to_string(&mut unread).expect("it is not reset");
        assert_eq!(unread, "+PONG\r\n");
    });
}

/// A client sends its next request a moment after the stop has begun. The node must already report
/// that it stops, and the client must see the end of the connection as soon as it has the reply.
#[test]
fn stopping_node_closes_a_connection_together_with_its_last_reply() {
    use std::io::{Read, Write};
    live(&FaultyDisk::new(1), async |alone, _ended| {
        let mut client = std::net::TcpStream::connect(alone.listen().await).expect("it listens");
        until(&alone.handle, |server| server.connections.received == 1).await;
        // Call the steps of the event loop here, so that no time passes before the request.
        {
            let (mut server, now) = (alone.handle.server.borrow_mut(), clock::now());
            assert!(!server.latest_status.is_stopping());
            server.begin_shutdown(now);
            assert!(server.latest_status.is_stopping());
            server.transfer_before_stop(now);
            assert_eq!(server.finished_shutdown(now), None);
        }
        client.write_all(b"PING\r\n").expect("it is open");
        client.set_nonblocking(true).expect("it is open");
        let mut reply = [0; 64];
        let count = loop {
            match client.read(&mut reply) {
                Ok(count) => break count,
                Err(_) => tokio::task::yield_now().await,
            }
        };
        assert_eq!(&reply[..count], b"+PONG\r\n");
        assert_eq!(client.read(&mut reply).expect("the end has arrived"), 0);
    });
}

/// PITFALLS 2: a sync of a snapshot file fails. The node must stop. Otherwise it would trim its log
/// and rely on a snapshot that may not be on the disk.
#[test]
fn a_failed_sync_of_a_snapshot_ends_the_node() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let local = tokio::task::LocalSet::new();
    local.block_on(&runtime.expect("runtime"), async {
        let files = FaultyDisk::new(9);
        files.fail_sync_after(0, FailedSync::DropsDirty);
        let (alone, events) = Alone::start(&FaultyDisk::new(1), &files, 1);
        let (_admin, admin_requests) = mpsc::channel(1);
        let (handle, stop) = (Rc::clone(&alone.handle), Rc::clone(&alone.stop));
        let tick_timer = TickTimer::new().expect("create a timer");
        let ended = run(tick_timer, handle, events, admin_requests, stop);
        let ended = tokio::time::timeout(PATIENCE, ended).await.expect("it ends");
        let ExitReason::Disk(failure) = ended else { panic!("{ended:?}") };
        assert!(failure.contains("sync"), "{failure}");
    });
}

#[test]
fn bad_admin_request_gets_an_error_that_explains_it() {
    live(&FaultyDisk::new(1), async |alone, _ended| {
        for (verb, args, expect) in [
            ("reboot", &[][..], "unknown verb `reboot`: use one of status, "),
            ("log-level", &[], "expected `log-level FILTER`"),
            ("status", &["now"], "expected `status`"),
            ("transfer", &["two"], "`two` is not the id of a node"),
            ("snapshot", &["all"], "`all` is not a slot"),
            ("chaos", &["disk", "1"], "partition IDS SECONDS, disk MS SECONDS, clock"),
            ("chaos", &["disk", "1", "3601"], "SECONDS = `3601` is not a number from 1 to 3600"),
            ("member", &["remove", "n2.example"], "no member is called `n2.example`"),
        ] {
            let error = alone.administer(verb, args).expect_err("refused").to_string();
            assert!(error.contains(expect), "{verb} {args:?}: {error}");
        }
    });
}

#[test]
fn injected_faults_are_active_until_they_are_healed() {
    live(&FaultyDisk::new(1), async |alone, _ended| {
        let active = |args: &[&str]| alone.administer("chaos", args).expect("an answer");
        assert_eq!(active(&["disk", "1", "3600"]), json!({ "active": ["disk"] }));
        assert_eq!(alone.administer("status", &[]).expect("a status")["chaos"], json!(["disk"]));
        assert_eq!(active(&["heal"]), json!({ "active": [] }));
    });
}

/// A removed node that knows of its removal waits until other nodes confirm it. These nodes may
/// refuse its connections. An administrator can still make it stop by importing the configuration.
#[test]
fn import_stops_a_node_that_already_knows_of_its_removal() {
    live(&FaultyDisk::new(1), async |alone, ended| {
        let import = |exported: &Value| {
            alone.administer("member", &["import", &exported.to_string()]).expect("it is imported")
        };
        let mut exported = alone.administer("member", &["export"]).expect("the configuration");
        assert_eq!(import(&exported)["news"], json!(false));
        exported["removed"] = json!([1]);
        assert_eq!(import(&exported)["news"], json!(true));
        let ended = ended.await.expect("it does not panic");
        assert!(matches!(ended, ExitReason::Removed(_)), "{ended:?}");
    });
}

/// A mistyped argument must not select a member, or inject a fault with another value.
#[test]
fn admin_argument_with_a_repeated_prefix_is_refused() {
    live(&FaultyDisk::new(1), async |alone, _ended| {
        for (verb, args, expected) in [
            ("member", &["remove", "nn1"][..], "no member is called `nn1`"),
            ("chaos", &["clock", "--5", "1"], "MS = `-5` is not a number"),
            ("chaos", &["partition", "2,n3", "1"], "ID = `n3` is not a number"),
        ] {
            let error = alone.administer(verb, args).expect_err("refused").to_string();
            assert!(error.contains(expected), "{error}");
        }
    });
}
