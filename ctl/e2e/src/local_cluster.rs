//! Helpers for tests that run real node processes. Each cluster gets its own loopback address.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use crate::binaries::node_binary;
use crate::show;
use api::status::NodeStatus;
use config::{Behaviour, ClientSecurity, MemberConfig};
use ctl::local::{LocalCluster, LocalNode, Spec, last_lines};
use redis_client::resp::Reply;
use redis_client::{Client, CommandResult, Target};
use serde_json::Value;
use tempfile::TempDir;
use test_support::wait::until;
use workload::check::{Limits, Verdict};
use workload::load::{Finished, Load, Spec as LoadSpec};

/// Timeout for any condition that a test waits for. It is generous because the tests share two
/// cores with other processes.
pub const TIMEOUT: Duration = Duration::from_secs(120);
/// Path of the node preset with long timeouts.
pub const LONG_TIMEOUTS_PRESET: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/long-timeouts.toml");

/// A cluster on this machine. Dropping it kills its processes and removes its directory.
pub struct TestCluster {
    pub cluster: LocalCluster,
    /// Holds the files of all nodes. Declared after `cluster` so that the processes are killed
    /// before their files are removed.
    pub dir: TempDir,
}

impl std::ops::Deref for TestCluster {
    type Target = LocalCluster;

    fn deref(&self) -> &LocalCluster {
        &self.cluster
    }
}

impl std::ops::DerefMut for TestCluster {
    fn deref_mut(&mut self) -> &mut LocalCluster {
        &mut self.cluster
    }
}

impl TestCluster {
    /// Returns the client addresses of all nodes except the leader.
    pub async fn follower_addresses(&mut self) -> Vec<String> {
        let leader = self.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
        let mut addresses = self.client_addresses();
        addresses.remove(leader as usize - 1);
        addresses
    }
}

impl Drop for TestCluster {
    /// If the test failed, prints the tail of each node's log, because the log files are removed
    /// with the cluster.
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in &self.cluster.nodes {
                let end = last_lines(&node.log_path(), 15);
                show(&format!("{}, last lines of its log:\n{end}", node.name));
            }
        }
    }
}

/// Returns the settings for a cluster of `servers` nodes, at an address that no other test uses.
/// The timeouts are long, so the leader changes only if the test causes it.
pub fn spec(servers: u32, dir: &TempDir) -> Spec {
    let mut spec = Spec::new(servers, dir.path(), node_binary().to_owned());
    spec.address = unique_address();
    spec.behaviour = config::preset(LONG_TIMEOUTS_PRESET).unwrap();
    // A node zero-fills each new journal segment, so small segments speed up startup.
    spec.behaviour.command_bytes_max = 1 << 20;
    spec.behaviour.segment_bytes = 4 << 20;
    spec
}

/// True if the environment variable `STRICT` is set. A test then fails if a measured time exceeds
/// its limit. This makes sense only on an otherwise idle machine.
pub fn is_strict() -> bool {
    std::env::var_os("STRICT").is_some()
}

/// Panics if [`is_strict`] and the measured time exceeds its limit.
pub fn assert_within(what: &str, measured: Duration, promised: Duration) {
    assert!(
        !is_strict() || measured <= promised,
        "{what}: {measured:?}, but at most {promised:?} are allowed"
    );
}

/// Resets the timeouts in `spec` to the node defaults, for tests that measure failover time.
pub fn default_timeouts(spec: &mut Spec) {
    let Behaviour { silence_ms, stalled_ms, lease_ms, phase1_ms, .. } = Behaviour::default();
    spec.behaviour =
        Behaviour { silence_ms, stalled_ms, lease_ms, phase1_ms, ..spec.behaviour.clone() };
}

/// Starts `servers` nodes and waits until all of them follow a leader. `change` can modify the
/// settings first.
pub async fn start(servers: u32, change: impl FnOnce(&mut Spec)) -> TestCluster {
    let dir = TempDir::with_prefix("paxos-test-").unwrap();
    let mut spec = spec(servers, &dir);
    change(&mut spec);
    let cluster = LocalCluster::start(spec).unwrap_or_else(|error| panic!("{error}"));
    let mut cluster = TestCluster { cluster, dir };
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap_or_else(|error| panic!("{error}"));
    cluster
}

pub const PASSWORD: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
pub const APP: User = User { name: "app", password: PASSWORD, rules: api::users::ALL_PERMISSIONS };

pub struct User {
    pub name: &'static str,
    pub password: &'static str,
    pub rules: &'static str,
}

/// Starts a cluster that requires clients to authenticate.
pub async fn start_with_users(servers: u32, users: &[User]) -> TestCluster {
    let mut cluster = start(servers, |spec| spec.clients = ClientSecurity::Auth).await;
    add_users(&mut cluster, users).await;
    cluster
}

/// Adds the first users to a cluster.
pub async fn add_users(cluster: &mut TestCluster, users: &[User]) {
    let config_path = cluster.node(1).config_path();
    let ask = |words: &[&str]| {
        let mut node = Command::new(node_binary());
        node.arg("--config").arg(&config_path).args(["admin", "user"]);
        node.args(words).output().unwrap()
    };
    // A node learns who the leader is shortly before it can serve requests.
    test_support::wait::blocking::eventually("n1 is serving", || {
        ask(&["list"]).status.success().then_some(())
    });
    for (revision, User { name, password, rules }) in users.iter().enumerate() {
        let digest = deploy::digest::of_bytes(password.as_bytes());
        let output = ask(&["add", &revision.to_string(), name, &digest, rules]);
        assert!(output.status.success(), "{output:?}");
    }
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
}

/// Starts three nodes with long timeouts. On a busy machine a leadership transfer may take a second
/// instead of a few milliseconds, and the default timeouts would abort the transfer. With `STRICT`,
/// the nodes use the default timeouts.
pub async fn start_with_long_timeouts() -> TestCluster {
    if is_strict() {
        return start(3, default_timeouts).await;
    }
    start(3, |spec| {
        (spec.behaviour.phase1_ms, spec.behaviour.phase1_max_ms) = (5_000, 5_000);
        spec.behaviour.hold_ms = 60_000;
    })
    .await
}

/// Returns an address in 127/8 for one cluster. Concurrent tests have different addresses, so their
/// ports never conflict.
pub fn unique_address() -> IpAddr {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    loop {
        let count = COUNT.fetch_add(1, Ordering::SeqCst);
        // Concurrent tests often have adjacent process ids, so hash the id to spread their
        // addresses over the range. Avoid 127.0.x.x, which other processes may be using.
        let mixed = std::process::id().wrapping_add(count * 100_003).wrapping_mul(0x9E37_79B1);
        let [_, b, c, d] = mixed.to_be_bytes();
        let address = Ipv4Addr::new(127, b.clamp(1, 254), c, d.clamp(1, 254));
        if TcpListener::bind((address, 7379)).is_ok() {
            return address.into();
        }
    }
}

/// Sends a command, retrying until it gets a reply. The command may be executed twice, so use this
/// only where that is safe.
pub async fn call(client: &mut Client, words: &[&[u8]]) -> Reply {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        let why = match client.call(words).await {
            CommandResult::Done(reply) => return reply,
            CommandResult::Rejected(word) => word,
            CommandResult::Unknown(word) => word.to_owned(),
        };
        let name = words[0].escape_ascii();
        assert!(
            tokio::time::Instant::now() < deadline,
            "no reply to {name} within {TIMEOUT:?}: {why}"
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Returns the id of the leader, or `None` if no node claims to be the leader.
pub async fn current_leader(cluster: &LocalCluster) -> Option<u32> {
    let statuses = cluster.statuses().await;
    api::status::leader(statuses.iter().flatten()).map(|leader| leader.id)
}

/// Returns the status of a running node. Retries, because a busy machine may delay the response.
pub async fn status_of(cluster: &LocalCluster, id: u32) -> NodeStatus {
    let mut status = None;
    until(&format!("the status of n{id}"), async || {
        status = cluster.nodes[id as usize - 1].status().await;
        status.is_some()
    })
    .await;
    status.expect("the wait ended with a status")
}

/// Returns the total size in bytes of all files under `directory`, ignoring files that are deleted
/// during the walk.
pub fn dir_size(directory: &Path) -> u64 {
    let mut sum = 0;
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        sum += if metadata.is_dir() { dir_size(&entry.path()) } else { metadata.len() };
    }
    sum
}

pub fn resident_bytes(pid: u32) -> u64 {
    memory_bytes(pid, "VmRSS:")
}

/// Returns a value from `/proc/PID/status`, in bytes.
pub fn memory_bytes(pid: u32, name: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find(|line| line.starts_with(name)).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() * 1024
}

/// Returns a node's resident memory, journal size and snapshot size, in bytes.
pub fn resource_usage(node: &LocalNode) -> [u64; 3] {
    let dir = node.data_dir();
    let below = |name| dir_size(&dir.join(name));
    [resident_bytes(node.pid().unwrap()), below("journal"), below("snapshots")]
}

/// Returns the arguments of `paxos-node admin member` that describe the member `new`.
pub fn member_args(verb: &str, new: &MemberConfig) -> Vec<String> {
    let id = new.id.to_string();
    let words = [
        verb,
        &id,
        &new.name,
        &new.incarnation,
        &new.public_key,
        &new.peer,
        &new.client,
        &new.http,
    ];
    let newest = crate::binaries::store_version().to_string();
    let version = ["--store-version-newest", &newest].into_iter().filter(|_| verb == "add");
    words.into_iter().chain(version).map(str::to_owned).collect()
}

/// Runs `paxos-node admin member …` on node `at`. Returns its output or its error message.
pub fn member(cluster: &LocalCluster, at: u32, words: &[impl AsRef<str>]) -> Result<Value, String> {
    let words = ["admin", "member"].into_iter().chain(words.iter().map(AsRef::as_ref));
    let response = run_node_command(&cluster.nodes[at as usize - 1], words)?;
    Ok(serde_json::from_str(&response).expect("JSON"))
}

/// Runs `paxos-node admin …` on node `at`. Returns its output or its error message.
pub fn admin(cluster: &LocalCluster, at: u32, words: &str) -> Result<String, String> {
    run_node_command(&cluster.nodes[at as usize - 1], ["admin"].into_iter().chain(words.split(' ')))
}

/// Asks node `at` for a snapshot of all slots that it has applied.
pub async fn request_snapshot(cluster: &TestCluster, at: u32) {
    let slot = status_of(cluster, at).await.applied_slot;
    admin(cluster, at, &format!("snapshot {}", slot + 1)).unwrap();
}

/// Returns the number of files that a node has repaired since it started.
pub async fn repaired_count(cluster: &LocalCluster, id: u32) -> u64 {
    status_of(cluster, id).await.scrub.repaired_count
}

/// Triggers a scrub on a node and waits until all its files are intact. Returns its
/// [`repaired_count`].
pub async fn scrub(cluster: &LocalCluster, id: u32) -> u64 {
    let response: Value = serde_json::from_str(&admin(cluster, id, "scrub").unwrap()).unwrap();
    until("the files are intact", async || {
        let now = status_of(cluster, id).await.scrub;
        Some(now.finished_count) >= response["finished_count"].as_u64() && now.corrupt_count == 0
    })
    .await;
    repaired_count(cluster, id).await
}

/// Makes each of `nodes` trim its log up to its current chosen slot, which requires two snapshots.
pub async fn trim_logs(cluster: &TestCluster, nodes: &[u32]) {
    let mut client = Client::new(cluster.target(), 0);
    for &node in nodes {
        let slot = status_of(cluster, node).await.chosen_slot;
        until("a trimmed log", async || {
            // Append a log entry, because each snapshot must cover at least one new slot.
            call(&mut client, &[b"DEL", b"no such key"]).await;
            request_snapshot(cluster, node).await;
            status_of(cluster, node).await.first_kept_slot > slot + 1
        })
        .await;
    }
}

/// Runs `paxos-node` with the config file of `node` and the arguments `words`. Returns stdout on
/// success and stderr on failure.
pub fn run_node_command<'a>(
    node: &LocalNode,
    words: impl IntoIterator<Item = &'a str>,
) -> Result<String, String> {
    let mut command = Command::new(node_binary());
    let output = command.arg("--config").arg(node.config_path()).args(words).output();
    let output = output.expect("run paxos-node");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// Waits until `count` more writes are acknowledged.
pub async fn wait_for_writes(load: &Load, count: u64) {
    let enough = load.stats().total().writes_ok + count;
    until("more acknowledged writes", async || load.stats().total().writes_ok >= enough).await;
}

pub async fn writes_per_second(load: &Load, during: Duration) -> f64 {
    let (writes, began) = (load.stats().total().writes_ok, Instant::now());
    tokio::time::sleep(during).await;
    (load.stats().total().writes_ok - writes) as f64 / began.elapsed().as_secs_f64()
}

/// Prints and returns the median and the maximum of the measured times.
pub fn show_times(what: &str, mut times: Vec<Duration>) -> (Duration, Duration) {
    times.sort();
    let (count, median, worst) = (times.len(), times[times.len() / 2], times[times.len() - 1]);
    show(&format!("{what}, {count} times: {median:?} (median), {worst:?} (worst)"));
    (median, worst)
}

/// Checks that no acknowledged write of the finished test workload is lost, and that the results of
/// its commands are linearizable.
pub async fn assert_no_lost_writes(mut finished: Finished, target: &Target) {
    let verification = finished.verify(target, TIMEOUT, Limits::default()).await;
    assert_eq!(verification.verdict, Verdict::Holds, "{:#?}", verification.audit.findings);
}

/// Returns the value of a key as a number, or 0 if the key does not exist.
pub async fn counter(client: &mut Client, key: &str) -> i64 {
    match call(client, &[b"GET", key.as_bytes()]).await {
        Reply::Nil => 0,
        Reply::Bulk(digits) => String::from_utf8_lossy(&digits).parse().expect("a counter"),
        other => panic!("{other:?} is not a counter"),
    }
}

/// Returns a number from an environment variable, or `None` if it is not set.
pub fn number_from_env(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

/// Copies a directory recursively, skipping sockets.
pub fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let kind = entry.file_type().unwrap();
        let target = to.join(entry.file_name());
        if kind.is_dir() {
            copy_dir(&entry.path(), &target);
        } else if kind.is_file()
            && let Err(error) = fs::copy(entry.path(), target)
        {
            // A running node renames and deletes files.
            assert_eq!(error.kind(), std::io::ErrorKind::NotFound, "{:?}: {error}", entry.path());
        }
    }
}

/// Returns the spec of a workload of at most 200 commands per second. Meant for tests that mostly
/// wait for `paxosctl` or Prometheus, where a full-speed workload would slow down all other tests
/// for minutes.
pub fn light_load(target: Target, clients: usize) -> LoadSpec {
    let pause = Some(Duration::from_millis(5 * clients as u64));
    LoadSpec { pause, ..LoadSpec::new(target, clients) }
}
