//! Tests with all components of a real node. Both event loops run on the test's thread, and the
//! journal is on a simulated disk with fault injection.

use std::rc::Rc;
use std::time::Duration;

use api::admin::Request;
use config::{Listen, PeerSecurity};
use faulty_disk::{FailedSync, FaultyDisk};
use journal::{Disk, Journal, Options};
use paxos::{Configuration, Member, OnDisk, Output, Replica};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::*;
use crate::consensus::RestoredState;
use crate::data_thread::{self, Handle};
use crate::disk::identity;
use crate::disk::lockout::{self, LockoutError};
use crate::disk::log_reader::StoredLog;
use crate::engine::Engine;
use crate::log::order::ProcessId;
use crate::peers::{self, ConnectionLimits, ConnectionSettings, VotingState};
use crate::settings;
use crate::wire::Versions;

const OPTIONS: Options = Options {
    segment_bytes: 1 << 20,
    reserve_bytes: 1 << 20,
    group_bytes_max: 1 << 20,
    keep_free_bytes: 0,
    keeps_trimmed: false,
};
/// Test timeout, far longer than any successful run.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A single-node cluster, which is always its own quorum.
pub(crate) struct SingleNode {
    dir: tempfile::TempDir,
    pub(crate) handle: Rc<Handle>,
    admin: mpsc::Sender<AdminRequest>,
}

impl SingleNode {
    /// Starts the node. It writes a snapshot whenever the journal has grown by `every_bytes`.
    fn start(
        disk: &FaultyDisk,
        files: &FaultyDisk,
        every_bytes: u64,
    ) -> (SingleNode, JoinHandle<Result<()>>) {
        let dir = tempfile::tempdir().expect("temporary directory");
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
        let process =
            identity::next_process(&config.data_dir, identity.owner()).expect("next process");
        identity::persist_start_count(&config.data_dir, identity.owner(), &process)
            .expect("count the start");
        let member = Member {
            incarnation: identity.incarnation,
            public_key: identity.key.public().to_vec(),
            peer_address: "127.0.0.1:7380".to_owned(),
            client_address: "127.0.0.1:7379".to_owned(),
            http_address: "127.0.0.1:7381".to_owned(),
            ..Member::default()
        };
        let members = [(identity.id, member)].into();
        let configuration = Configuration {
            members,
            store_version: store::STORE_VERSION_NEWEST,
            ..Default::default()
        };
        let (mut output, now) = (Output::default(), clock::now());
        let settings = settings::settings(&config.behaviour, identity.id, process.nonce);
        let (known, on_disk) = (configuration.clone(), OnDisk::default());
        let replica = Replica::start(settings, known, on_disk, now, &mut output);
        let loaded = RestoredState::empty(configuration.clone());
        let own = ProcessId { start: process.starts, nonce: process.nonce };
        let engine = Engine::new(replica, loaded, config.behaviour.clone(), own, output, now);

        let journal = Journal::create(Arc::new(disk.clone()), OPTIONS, &[]).expect("create");
        let synced = Arc::new(Notify::new());
        let (log_reader, _) = LogReader::new(StoredLog::new(journal.reader(), Vec::new()));
        let scrubber =
            Scrubber::new(&config, journal.reader(), Arc::new(files.clone()), now).expect("files");
        let log_writer = LogWriter::start(journal, Arc::clone(&synced), |_| ()).expect("a thread");
        let metrics = Arc::new(Metrics::new("0", "0"));
        let latest_status = Arc::new(LatestStatus::new(Arc::clone(&metrics)));
        let files: Arc<dyn Disk> = Arc::new(files.clone());
        let (snapshots, worker) =
            Snapshots::new(Arc::clone(&files), every_bytes, Vec::new(), metrics);
        worker.start_thread(files, None, Arc::clone(&synced)).expect("a thread");
        let connection_settings = ConnectionSettings {
            peer_disks: Vec::new(),
            listen: address,
            security: PeerSecurity::Plain,
            limits: ConnectionLimits::for_window(16 << 20),
            voting_state: VotingState::of(&engine.replica),
            store_version_newest: store::STORE_VERSION_NEWEST,
            versions: Versions::OURS,
        };
        let port = peers::reserve_port(address, PeerSecurity::Plain).expect("port");
        let started =
            PeerConnections::start(port, &identity, process, &configuration, connection_settings);
        let (connections, events) = started.expect("links");
        let membership = Membership::new(identity.id, &configuration, configuration.clone());
        let (mailboxes, control_requests) = Mailboxes::new(synced);
        let Engine { consensus, data } = engine;
        let handle = Handle::new(data_thread::Setup {
            queues: Default::default(),
            data,
            behaviour: config.behaviour.clone(),
            is_open: true,
            tls: None,
            latest_status: Arc::clone(&latest_status),
            mailboxes: Arc::clone(&mailboxes),
        });
        let scrape_from = crate::status::http::ScrapeFrom::default();
        let setup =
            Setup { config, identity, latest_status, scrape_from, tls: None, mailboxes, scrubber };
        let thread = ConsensusThread::new(
            setup,
            consensus,
            connections,
            log_writer,
            log_reader,
            snapshots,
            membership,
        );
        let timer = TickTimer::new().expect("create a timer");
        tokio::task::spawn_local(data_thread::run(Rc::clone(&handle), control_requests, timer));
        let (admin, requests) = mpsc::channel(1);
        let single = SingleNode { dir, handle, admin };
        (single, tokio::task::spawn_local(run(thread, events, requests)))
    }

    pub(crate) async fn administer(&self, verb: &str, args: &[&str]) -> Result<Value> {
        let words = [verb].into_iter().chain(args.iter().copied());
        admin::submit(Request::parse(&Vec::from_iter(words))?, &self.admin).await
    }

    /// Sends a stop request without yielding to the node.
    pub(crate) fn stop(&self) {
        let (request, reply) = (Request::Stop, mpsc::unbounded_channel().0);
        self.admin.try_send(AdminRequest { request, reply }).expect("the node is running");
    }

    /// Accepts clients on a new port, and returns its address.
    pub(crate) async fn listen(&self) -> std::net::SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("local address");
        let handle = Rc::clone(&self.handle);
        tokio::task::spawn_local(data_thread::connection::accept(handle, listener));
        address
    }
}

/// Sends a request, and returns the first bytes of the reply.
pub(crate) async fn ask(stream: &mut TcpStream, request: &str) -> String {
    stream.write_all(request.as_bytes()).await.expect("the connection is open");
    let mut reply = [0; 4 << 10];
    let count = stream.read(&mut reply).await.expect("the connection is open");
    String::from_utf8_lossy(&reply[..count]).into_owned()
}

fn with_timeout(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let test = async { tokio::time::timeout(TIMEOUT, test).await.expect("the test timed out") };
    tokio::task::LocalSet::new().block_on(&runtime.expect("runtime"), test);
}

/// Runs a node with its journal on `disk`. Once the node is the leader, runs `body`, the body of
/// the test.
pub(crate) fn with_single_node(
    disk: &FaultyDisk,
    body: impl AsyncFnOnce(&SingleNode, JoinHandle<Result<()>>),
) {
    with_timeout(async {
        let (single, ended) = SingleNode::start(disk, &FaultyDisk::new(9), 1 << 30);
        let status = async || single.administer("status", &[]).await.expect("a status");
        // Wait for the leader's first two entries, a no-op and a time mark (an entry with only a
        // timestamp). More time marks may follow to correct its clock.
        while ["0", "1"].contains(&status().await["applied_slot"].as_str().expect("a slot")) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        body(&single, ended).await;
    });
}

/// PITFALLS 2: a journal fsync fails. The event loop must exit and report the failure. Requests
/// that were waiting for that fsync must get no reply, because it is unknown whether their writes
/// are on disk.
#[test]
fn failed_sync_stops_the_node_without_a_reply() {
    let disk = FaultyDisk::new(1);
    with_single_node(&disk, async |single, ended| {
        let mut client = TcpStream::connect(single.listen().await).await.expect("connect");
        assert_eq!(ask(&mut client, "SET k 1\r\n").await, "+OK\r\n");
        disk.fail_sync_after(0, FailedSync::KeepsDirty);
        client.write_all(b"SET k 2\r\n").await.expect("the connection is open");
        let ended = ended.await.expect("no panic");
        let failure = format!("{:#}", ended.expect_err("the node must fail"));
        assert!(failure.starts_with("the disk failed") && failure.contains("sync"), "{failure}");
        let reply = tokio::time::timeout(Duration::from_millis(100), ask(&mut client, "")).await;
        assert!(reply.is_err(), "the client was told that the write is durable");
    });
}

/// PITFALLS 2: the fsync of a snapshot file fails. The node must stop, or it would trim its log and
/// rely on a snapshot that may not be on disk.
#[test]
fn failed_snapshot_sync_stops_the_node() {
    with_timeout(async {
        let files = FaultyDisk::new(9);
        files.fail_sync_after(0, FailedSync::DropsDirty);
        let (_alone, ended) = SingleNode::start(&FaultyDisk::new(1), &files, 1);
        let ended = ended.await.expect("no panic");
        let failure = format!("{:#}", ended.expect_err("the node must fail"));
        assert!(failure.starts_with("the disk failed") && failure.contains("sync"), "{failure}");
    });
}

#[test]
fn bad_admin_request_gets_an_error_that_explains_it() {
    with_single_node(&FaultyDisk::new(1), async |single, _ended| {
        for (verb, args, expect) in [
            ("reboot", &[][..], "unknown verb `reboot`: `paxos-node admin --help` lists"),
            ("log-level", &[], "expected `log-level FILTER`"),
            ("status", &["now"], "expected `status`"),
            ("transfer", &["two"], "no member is named `two`"),
            ("snapshot", &["all"], "SLOT = `all` is not a number"),
            ("chaos", &["disk", "1"], "IDS SECONDS` or `chaos disk MS SECONDS` or"),
            ("chaos", &["disk", "1", "3601"], "SECONDS = `3601` is not a number from 1 to 3600"),
            ("member", &["remove", "n2.example"], "no member is named `n2.example`"),
            ("member", &["settings"], "`member settings [--lease-ms N]"),
            // This address must be rejected, or `paxosctl` could not parse the output of
            // `member export`.
            ("member", &["move", "1", "127.0.0.1:1", ":2", "h:3"], "`:2` is not host:port"),
        ] {
            let error = single.administer(verb, args).await.expect_err("rejected").to_string();
            assert!(error.contains(expect), "{verb} {args:?}: {error}");
        }
    });
}

#[test]
fn injected_faults_are_active_until_they_are_healed() {
    with_single_node(&FaultyDisk::new(1), async |single, _ended| {
        let active = async |args: &[&str]| single.administer("chaos", args).await.expect("a reply");
        assert_eq!(active(&["disk", "1", "3600"]).await, json!({ "active": ["disk"] }));
        assert_eq!(
            single.administer("status", &[]).await.expect("a status")["chaos"],
            json!(["disk"])
        );
        assert_eq!(active(&["heal"]).await, json!({ "active": [] }));
    });
}

/// A removed node waits for other nodes to confirm its removal, but they may reject its
/// connections. An administrator can still make it stop by importing the configuration.
#[test]
fn import_stops_a_node_that_already_knows_of_its_removal() {
    with_single_node(&FaultyDisk::new(1), async |single, ended| {
        let import = async |exported: &Value| {
            single.administer("member", &["import", &exported.to_string()]).await.expect("import")
        };
        let mut exported =
            single.administer("member", &["export"]).await.expect("the configuration");
        assert_eq!(import(&exported).await["news"], json!(false));
        exported["removed"] = json!([1]);
        assert_eq!(import(&exported).await["news"], json!(true));
        ended.await.expect("no panic").expect("a removal is not a failure");
        let next_start =
            lockout::ensure_not_removed_or_diverged(&single.dir.path().join("data"), "n1");
        let error = next_start.expect_err("the node was removed");
        assert!(matches!(error.downcast_ref(), Some(LockoutError::Removed { .. })), "{error}");
    });
}

/// A mistyped argument must not select a member, or inject a fault with a different value.
#[test]
fn admin_argument_with_a_repeated_prefix_is_rejected() {
    with_single_node(&FaultyDisk::new(1), async |single, _ended| {
        for (verb, args, expected) in [
            ("member", &["remove", "nn1"][..], "no member is named `nn1`"),
            ("chaos", &["clock", "--5", "1"], "MS = `-5` is not a number"),
            ("chaos", &["partition", "2,n3", "1"], "ID = `n3` is not a number"),
        ] {
            let error = single.administer(verb, args).await.expect_err("rejected").to_string();
            assert!(error.contains(expected), "{error}");
        }
    });
}
