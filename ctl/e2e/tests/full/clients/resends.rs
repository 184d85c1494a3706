//! Counts how many times a client library sends the same write when the connection always closes
//! before the reply (PITFALLS 82). A relay between client and node counts the commands.
//! `deploy/manual/errors.md` lists the counts for several versions of each library; these tests
//! check the installed version.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use bytes::BytesMut;
use ctl::local::LocalCluster;
use redis_client::resp::{self, Reply};
use redis_client::{Client, Target};
use tempfile::TempDir;

use super::{has_redis_cli, has_ruby_redis, node_js, python, redis_rs_builder};
use crate::show;
use e2e::local_cluster::{TIMEOUT, TestCluster, counter, spec};

/// The key that the clients increment. The relay drops the reply to every command on this key.
const KEY: &str = "unanswered";

/// A cluster of one node. All clients connect through a relay, which counts the writes.
struct Relayed {
    cluster: TestCluster,
    relay: SocketAddr,
    arrived: Arc<AtomicU32>,
}

impl Relayed {
    async fn start() -> Relayed {
        let dir = TempDir::with_prefix("paxos-test-").unwrap();
        let spec = spec(1, &dir);
        let listener = TcpListener::bind((spec.address, 0)).unwrap();
        let relay = listener.local_addr().unwrap();
        let mut cluster = TestCluster { cluster: LocalCluster::prepare(spec).unwrap(), dir };
        let node = cluster.node(1).listen.client;
        let members = cluster.node(1).dir.join("members.toml");
        let text = std::fs::read_to_string(&members).unwrap();
        assert_eq!(text.matches(&node.to_string()).count(), 1, "{text}");
        std::fs::write(&members, text.replace(&node.to_string(), &relay.to_string())).unwrap();
        cluster.node(1).start().unwrap();
        cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
        let arrived = Arc::new(AtomicU32::new(0));
        let counted = arrived.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let (node, arrived) = (TcpStream::connect(node).unwrap(), counted.clone());
                std::thread::spawn(move || forward(client, node, &arrived));
            }
        });
        Relayed { cluster, relay, arrived }
    }

    /// Checks that the number of times the client library sent its write matches the table in
    /// `deploy/manual/errors.md`. Call this after the client has stopped retrying.
    async fn check(&self, name: &str, version: &str) {
        let sent = self.arrived.load(Ordering::SeqCst);
        assert!(sent > 0, "{name} gave up before it sent its write");
        let node = self.cluster.nodes[0].listen.client.to_string();
        let mut ours = Client::new(Target::open(vec![node]), 0);
        let done = counter(&mut ours, KEY).await;
        assert_eq!(done, i64::from(sent), "{name}: the node must execute each write that arrives");
        show(&format!("{name} {version} sends a write without a reply {sent} times"));
        let guide = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/manual/errors.md");
        let guide = std::fs::read_to_string(guide).unwrap();
        let head = format!("| {name} | ");
        let rows: Vec<&str> = guide.lines().filter_map(|line| line.strip_prefix(&head)).collect();
        assert!(!rows.is_empty(), "deploy/manual/errors.md does not list {name}");
        // If `deploy/manual/errors.md` does not list the installed version of the library, only
        // print a message.
        match rows.iter().find_map(|row| row.strip_prefix(&format!("{version} | "))) {
            Some(told) => assert_eq!(told, format!("{sent} |"), "deploy/manual/errors.md: {name}"),
            None => show(&format!("deploy/manual/errors.md lists only other versions of {name}")),
        }
    }

    /// Runs a client that prints its library version, attempts the write once, and exits.
    async fn check_client(&self, name: &str, mut command: Command) {
        command.args([self.relay.to_string(), KEY.to_owned()]);
        command.stdin(Stdio::null()).stderr(Stdio::inherit());
        let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
        let result = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success(), "{name}: {result}");
        self.check(name, result.lines().next().unwrap_or_default()).await;
    }
}

/// Relays data between client and node, and counts the writes to `KEY` in `arrived`. When the reply
/// to such a write arrives, closes the connection instead of forwarding the reply.
fn forward(mut client: TcpStream, mut node: TcpStream, arrived: &AtomicU32) {
    let should_drop_next_reply = Arc::new(AtomicBool::new(false));
    let kept = should_drop_next_reply.clone();
    let (mut replies, mut back) = (node.try_clone().unwrap(), client.try_clone().unwrap());
    std::thread::spawn(move || {
        let mut bytes = [0; 16 << 10];
        while let Ok(length @ 1..) = replies.read(&mut bytes) {
            if kept.load(Ordering::SeqCst) || back.write_all(&bytes[..length]).is_err() {
                break;
            }
        }
        // Ignore errors here, because the client or the node may have closed its connection
        // already.
        let _ = (back.shutdown(Shutdown::Both), replies.shutdown(Shutdown::Both));
    });
    let (mut input, mut bytes) = (BytesMut::new(), [0; 16 << 10]);
    while let Ok(length @ 1..) = client.read(&mut bytes) {
        input.extend_from_slice(&bytes[..length]);
        // A command is encoded like an array reply, so the reply parser can read it.
        while let Some(Reply::Array(words)) = resp::take(&mut input).unwrap() {
            let word = |word: &Reply| match word {
                Reply::Bulk(bytes) => bytes.clone(),
                other => panic!("{other:?} in a command"),
            };
            let words: Vec<_> = words.iter().map(word).collect();
            if words.iter().any(|word| word == KEY) {
                should_drop_next_reply.store(true, Ordering::SeqCst);
                arrived.fetch_add(1, Ordering::SeqCst);
            }
            let mut command = BytesMut::new();
            resp::encode(&mut command, &words.iter().map(|word| &word[..]).collect::<Vec<_>>());
            if node.write_all(&command).is_err() {
                return;
            }
        }
    }
    let _ = node.shutdown(Shutdown::Write);
}

fn inline(program: &str, flag: &str, text: &str) -> Command {
    let mut command = Command::new(program);
    command.args([flag, text]);
    command
}

#[tokio::test]
async fn redis_py_resends() {
    let Some(python) = python() else { return };
    let text = r#"
import redis, sys
from redis.cluster import RedisCluster
host, port = sys.argv[1].rsplit(":", 1)
client = RedisCluster(host=host, port=int(port))
print(redis.__version__)
try:
    client.incr(sys.argv[2])
    raise SystemExit("unexpected reply")
except (redis.RedisError, redis.exceptions.RedisClusterException):
    pass
"#;
    Relayed::start().await.check_client("redis-py", inline(python, "-c", text)).await;
}

#[tokio::test]
async fn node_redis_resends() {
    let Some(mut command) = node_js("-e") else { return };
    let text = r#"
const { createCluster } = require('redis');
const [address, key] = process.argv.slice(1);
const cluster = createCluster({ rootNodes: [{ url: `redis://${address}` }] });
cluster.on('error', () => {});
console.log(require('redis/package.json').version);
// node-redis may wait for the reply forever, so the script gives up after ten seconds. All
// retries are sent by then, because node-redis does not pause between them.
const late = new Promise((resolve, reject) => setTimeout(() => reject(new Error('late')), 10000));
cluster.connect()
  .then(() => Promise.race([cluster.incr(key), late]))
  .then(() => process.exit(1), () => process.exit(0));
"#;
    command.arg(text);
    Relayed::start().await.check_client("node-redis", command).await;
}

#[tokio::test]
async fn ruby_redis_resends() {
    if !has_ruby_redis() {
        return;
    }
    let text = r#"
require "redis"
client = Redis.new(cluster: ["redis://#{ARGV[0]}"])
puts Redis::VERSION
begin
  client.incr(ARGV[1])
  abort "unexpected reply"
rescue Redis::BaseError
end
"#;
    Relayed::start().await.check_client("ruby-redis", inline("ruby", "-e", text)).await;
}

#[tokio::test]
async fn redis_cli_resends() {
    if !has_redis_cli() {
        return;
    }
    let text = r#"redis-cli --version | cut -d ' ' -f 2; redis-cli -c -u "redis://$0" INCR "$1" >&2; true"#;
    Relayed::start().await.check_client("redis-cli", inline("sh", "-c", text)).await;
}

#[tokio::test]
async fn redis_rs_resends() {
    let relayed = Relayed::start().await;
    let client = redis_rs_builder([relayed.relay.to_string()]).build().unwrap();
    let mut connection = client.get_async_connection().await.unwrap();
    let reply: redis::RedisResult<i64> =
        redis::cmd("INCR").arg(KEY).query_async(&mut connection).await;
    reply.expect_err("the relay drops the reply");
    let lock = include_str!("../../../../../Cargo.lock");
    let (_, version) =
        lock.split_once("name = \"redis\"\nversion = \"").expect("Cargo.lock lists the crate");
    relayed.check("redis-rs", version.split('"').next().expect("a version")).await;
}
