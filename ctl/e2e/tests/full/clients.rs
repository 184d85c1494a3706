//! Tests unmodified Redis clients in cluster mode across a leader change. The clients are given
//! only follower addresses and must discover the leader. After the change, they may still have the
//! addresses of dead nodes and previous leaders cached (PITFALLS 38 and 39).
//!
//! These clients are connected directly to the leader that gets killed. Some libraries retry writes
//! automatically when a connection closes (PITFALLS 82), so a counter may exceed the number of
//! acknowledged increments, but must never be lower. The tests check this bound, and that each
//! client finishes within a time limit. `plain_clients.rs` shows that clients connected to a
//! surviving node get exact counts.

mod resends;

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::skipped;
use e2e::local_cluster::{TIMEOUT, TestCluster, counter, start};
use redis::cluster::ClusterClientBuilder;
use redis_client::Client;
use test_support::wait::until;

/// Number of acknowledged increments per client. Clients pause for a few milliseconds after each
/// one, so that they are still busy when the leader changes.
const INCREMENTS: i64 = 300;

/// A running client process. Dropping it kills the process.
pub(crate) struct ClientProcess {
    child: Child,
    name: &'static str,
}

impl Drop for ClientProcess {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

impl ClientProcess {
    pub(crate) fn start(name: &'static str, mut command: Command) -> ClientProcess {
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::inherit());
        let child = command.spawn().unwrap_or_else(|error| panic!("start {name}: {error}"));
        ClientProcess { child, name }
    }

    /// Waits for the process to exit successfully, and returns its last line of output.
    pub(crate) async fn result(mut self) -> String {
        let name = self.name;
        let out = BufReader::new(self.child.stdout.take().expect("its output is a pipe"));
        let lines = tokio::task::spawn_blocking(move || {
            out.lines().map_while(Result::ok).last().unwrap_or_default()
        });
        let last = tokio::time::timeout(test_support::wait::wait_timeout(), lines).await;
        let last = last.unwrap_or_else(|_| {
            panic!("{name} did not exit within {:?}", test_support::wait::wait_timeout())
        });
        let status = self.child.wait().unwrap();
        assert!(status.success(), "{name}: {status}");
        last.unwrap()
    }
}

/// Whether the killed leader is restarted while the client is running.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Killed {
    StaysDown,
    Restarts,
}

/// Runs the client, kills the leader after a third of the increments, and checks the counter. The
/// client's arguments are a key, the number of increments and a list of addresses. It prints `ok`
/// when it is done.
async fn through_a_leader_change(name: &'static str, mut command: Command, killed: Killed) {
    let mut cluster = start(3, |_| ()).await;
    let key = format!("counter:{name}");
    command.arg(&key).arg(INCREMENTS.to_string()).args(cluster.follower_addresses().await);
    let program = ClientProcess::start(name, command);
    let leader = kill_leader_when_a_third_is_done(&mut cluster, &key).await;
    if killed == Killed::Restarts {
        cluster.wait_for_leader(TIMEOUT, |id| id != leader).await.unwrap();
        cluster.node(leader).start().unwrap();
    }
    assert_eq!(program.result().await, "ok", "{name}");
    check_counter(&mut cluster, leader, &key).await;
}

async fn kill_leader_when_a_third_is_done(cluster: &mut TestCluster, key: &str) -> u32 {
    let mut ours = Client::new(cluster.target(), 0);
    until("a third of the increments", async || counter(&mut ours, key).await >= INCREMENTS / 3)
        .await;
    let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    cluster.node(leader).kill();
    leader
}

async fn check_counter(cluster: &mut TestCluster, killed: u32, key: &str) {
    let mut ours = Client::new(cluster.target(), 0);
    let value = counter(&mut ours, key).await;
    assert!(value >= INCREMENTS, "{key} is {value}: acknowledged increments are lost");
    assert!(value < 2 * INCREMENTS, "{key} is {value}: far more than a client resends");
    if !cluster.node(killed).is_started() {
        cluster.node(killed).start().unwrap();
    }
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
}

/// Returns true if the command succeeds with these arguments.
fn works(program: &str, args: &[&str]) -> bool {
    let status =
        Command::new(program).args(args).stdout(Stdio::null()).stderr(Stdio::null()).status();
    status.is_ok_and(|status| status.success())
}

/// Returns a command that runs a script from the `clients` directory.
pub(crate) fn script(program: &str, file: &str) -> Command {
    let mut command = Command::new(program);
    command.arg(path_of(file));
    command
}

pub(crate) fn path_of(script: &str) -> String {
    format!("{}/tests/full/clients/{script}", env!("CARGO_MANIFEST_DIR"))
}

/// Returns true if the command succeeds with these arguments. Otherwise prints which Debian package
/// is missing.
fn is_installed(package: &str, program: &str, args: &[&str]) -> bool {
    let works = works(program, args);
    if !works {
        skipped(&format!("{package} is not installed (Debian: apt-get install {package})"));
    }
    works
}

pub(crate) fn has_redis_cli() -> bool {
    is_installed("redis-tools", "redis-cli", &["--version"])
}

pub(crate) fn has_ruby_redis() -> bool {
    is_installed("ruby-redis", "ruby", &["-e", "require 'redis'"])
}

/// Returns a command that runs JavaScript with node-redis available, or `None` if that library is
/// not installed.
pub(crate) fn node_js(argument: &str) -> Option<Command> {
    let test = "NODE_PATH=/usr/share/nodejs node -e 'require(\"redis\")'";
    let mut command = Command::new("node");
    command.env("NODE_PATH", "/usr/share/nodejs").arg(argument);
    is_installed("node-redis", "sh", &["-c", test]).then_some(command)
}

/// Returns the path of the Python interpreter that `.ci/setup` installs, or `None` if it cannot
/// import redis-py.
pub(crate) fn python() -> Option<&'static str> {
    let python = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/python/bin/python3");
    let has_redis = works(python, &["-c", "import redis"]);
    if !has_redis {
        skipped("redis-py is not installed (.ci/setup full)");
    }
    has_redis.then_some(python)
}

/// Runs `redis-cli`, and returns its output without the trailing newline.
pub(crate) fn run_redis_cli(address: &str, words: &[&str]) -> String {
    let (host, port) = address.split_once(':').unwrap();
    let output = Command::new("redis-cli").args(["-h", host, "-p", port]).args(words).output();
    let output = output.unwrap();
    let text = [output.stdout, output.stderr].concat();
    String::from_utf8(text).unwrap().trim_end().replace('\r', "")
}

/// Runs `redis-cli -c`, which follows redirects.
fn redis_cluster_cli(address: &str, words: &[&str]) -> String {
    run_redis_cli(address, &[&["-c"], words].concat())
}

/// Returns a cluster client builder from the `redis` crate.
pub(crate) fn redis_rs_builder(nodes: impl IntoIterator<Item = String>) -> ClusterClientBuilder {
    let nodes = nodes.into_iter().map(|node| format!("redis://{node}"));
    ClusterClientBuilder::new(nodes).response_timeout(Duration::from_secs(5))
}

#[tokio::test]
async fn redis_py() {
    let Some(python) = python() else { return };
    through_a_leader_change("redis-py", script(python, "redis_py.py"), Killed::StaysDown).await;
}

#[tokio::test]
async fn node_redis() {
    let Some(command) = node_js(&path_of("node_redis.js")) else { return };
    // node-redis refreshes its list of nodes only after a redirect. It queues commands for a dead
    // node until that node restarts (node-redis #2806). The cluster cannot work around that, so
    // this test restarts the killed leader.
    through_a_leader_change("node-redis", command, Killed::Restarts).await;
}

#[tokio::test]
async fn ruby_redis() {
    if !has_ruby_redis() {
        return;
    }
    through_a_leader_change("ruby-redis", script("ruby", "ruby_redis.rb"), Killed::StaysDown).await;
}

#[tokio::test]
async fn redis_cli() {
    if !has_redis_cli() {
        return;
    }
    through_a_leader_change("redis-cli", script("sh", "redis_cli.sh"), Killed::StaysDown).await;
}

/// With the `redirect` setting, followers redirect to the leader, and `redis-cli -c` follows the
/// redirect.
#[tokio::test]
async fn redis_cli_follows_redirects_from_any_node() {
    if !has_redis_cli() {
        return;
    }
    let mut cluster = start(3, |spec| spec.behaviour.redirect = true).await;
    let cli = redis_cluster_cli;
    let addresses = cluster.client_addresses();
    for follower in cluster.follower_addresses().await {
        let output = run_redis_cli(&follower, &["GET", "k"]);
        assert!(output.starts_with("MOVED "), "{output}");
    }
    for (index, address) in addresses.iter().enumerate() {
        let value = format!("by way of {index}");
        assert_eq!(cli(address, &["SET", "k", &value]), "OK");
        for other in &addresses {
            assert_eq!(cli(other, &["GET", "k"]), value);
        }
    }
    assert!(cli(&addresses[0], &["CLUSTER", "INFO"]).contains("cluster_state:ok"));
}

/// Tests the Rust client `redis`, which retries some commands automatically.
#[tokio::test]
async fn redis_rs() {
    let mut cluster = start(3, |_| ()).await;
    let client = redis_rs_builder(cluster.follower_addresses().await).build().unwrap();
    let work = tokio::spawn(async move {
        let mut connection = client.get_async_connection().await.unwrap();
        let mut acknowledged = 0;
        while acknowledged < INCREMENTS {
            let reply: redis::RedisResult<i64> =
                redis::cmd("INCR").arg("counter:redis-rs").query_async(&mut connection).await;
            acknowledged += i64::from(reply.is_ok());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    let leader = kill_leader_when_a_third_is_done(&mut cluster, "counter:redis-rs").await;
    tokio::time::timeout(test_support::wait::wait_timeout(), work)
        .await
        .expect("the client finishes in time")
        .unwrap();
    check_counter(&mut cluster, leader, "counter:redis-rs").await;
}

/// Commands on the entire keyspace, such as `DBSIZE`, have no key to route by. Every node serves
/// them.
#[tokio::test]
async fn redis_cli_finds_the_whole_keyspace_from_any_node() {
    if !has_redis_cli() {
        return;
    }
    let cluster = start(3, |_| ()).await;
    let cli = redis_cluster_cli;
    for address in cluster.client_addresses() {
        assert_eq!(cli(&address, &["MSET", "a", "1", "b", "2"]), "OK");
        assert_eq!(cli(&address, &["DBSIZE"]), "2");
        assert_eq!(cli(&address, &["KEYS", "a*"]), "a");
        assert!(["a", "b"].contains(&cli(&address, &["RANDOMKEY"]).as_str()));
        let scanned = cli(&address, &["SCAN", "0", "COUNT", "1000"]);
        assert!(scanned.starts_with("0\n") && scanned.lines().any(|key| key == "a"), "{scanned}");
        assert_eq!(cli(&address, &["FLUSHALL"]), "OK");
        assert_eq!(cli(&address, &["DBSIZE"]), "0");
    }
}

/// Pauses the leader until another node is elected, then resumes it as a follower. Clients may
/// still send commands to the old leader, which must serve them.
async fn depose_by_pausing(cluster: &mut TestCluster) {
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    cluster.node(leader).pause();
    cluster.wait_for_leader(TIMEOUT, |other| other != leader).await.unwrap();
    cluster.node(leader).resume();
    let new = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    assert_ne!(new, leader, "the resumed node must not become leader again");
}

#[tokio::test]
async fn redis_py_finds_the_whole_keyspace_after_a_leader_change() {
    let Some(python) = python() else { return };
    let mut cluster = start(3, |_| ()).await;
    let mut command = script(python, "redis_py_keyspace.py");
    command.args(cluster.follower_addresses().await).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut client = command.spawn().unwrap();
    let mut output = BufReader::new(client.stdout.take().unwrap()).lines();
    assert_eq!(output.next().unwrap().unwrap(), "before");
    depose_by_pausing(&mut cluster).await;
    client.stdin.take().unwrap().write_all(b"go on\n").unwrap();
    let last = output.next().unwrap().unwrap();
    assert!(client.wait().unwrap().success());
    assert_eq!(last, "after");
}

#[tokio::test]
async fn redis_rs_finds_the_whole_keyspace_after_a_leader_change() {
    let mut cluster = start(3, |_| ()).await;
    let client = redis_rs_builder(cluster.follower_addresses().await).build().unwrap();
    let mut connection = client.get_async_connection().await.unwrap();
    for round in 0..2 {
        let () = redis::cmd("SET").arg("a").arg(1).query_async(&mut connection).await.unwrap();
        if round == 1 {
            // Change the leader while the client is connected to the old one. The next command has
            // no key, and the old leader must serve it.
            depose_by_pausing(&mut cluster).await;
        }
        let size: i64 = redis::cmd("DBSIZE").query_async(&mut connection).await.unwrap();
        assert_eq!(size, 1);
        let keys: Vec<String> =
            redis::cmd("KEYS").arg("*").query_async(&mut connection).await.unwrap();
        assert_eq!(keys, ["a"]);
        let () = redis::cmd("FLUSHALL").query_async(&mut connection).await.unwrap();
    }
}
