//! The servers that `bench` measures: how to find, start and stop them.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use monitoring::metrics::JOURNAL_SYNC_DURATION;
use tokio::time::Instant;

use super::Args;
use ctl::common::{file_error, internal};
use ctl::error::{Error, Kind, Result};
use ctl::local::{self, ChildProcess, LocalCluster, LocalNode, Spec, last_lines, spawn_child};
use ctl::local_setup::{self, check_ports};

const MEMBERS: u16 = 3;
/// The only user of Redis that may load scripts.
const OWNER: &str = "owner";
const START_WITHIN: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
pub(super) struct Server {
    pub(super) name: &'static str,
    pub(super) product: Product,
    /// The text before the version in the output of `--version`.
    version_after: &'static str,
    pub(super) how_to_get: &'static str,
}

/// A Redis with replicas syncs every write, and the client waits until the replicas have received
/// the write. A Redis without replicas writes no data to disk, so its speed is an upper limit for
/// the other servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Product {
    Paxos,
    Redis { replicas: u16 },
    Etcd,
}

pub(super) const SERVERS: [Server; 4] = [
    Server {
        name: "paxos",
        product: Product::Paxos,
        version_after: "paxos-node ",
        how_to_get: "paxos-node was not found; build it with `make compile`",
    },
    Server { name: "redis-replicated", product: Product::Redis { replicas: 1 }, ..REDIS },
    Server {
        name: "etcd",
        product: Product::Etcd,
        version_after: "etcd Version: ",
        how_to_get: "etcd is not installed (Debian: apt-get install etcd-server)",
    },
    REDIS,
];

const REDIS: Server = Server {
    name: "redis",
    product: Product::Redis { replicas: 0 },
    version_after: "v=",
    how_to_get: "redis-server is not installed (Debian: apt-get install redis-server)",
};

/// A running server. Its processes are killed when this value is dropped.
pub(super) struct Running {
    pub(super) address: String,
    /// The Paxos cluster and the id of its leader. `None` if Redis or etcd is running.
    paxos: Option<(LocalCluster, u32)>,
    processes: Vec<ChildProcess>,
    /// The password of [`OWNER`]. Only Redis has one.
    password: Option<String>,
}

impl Running {
    /// Removes all keys and loads the scripts. Not for etcd.
    pub(super) async fn reset(&self) -> bench::Result<()> {
        let login = self.password.as_deref().map(|password| (OWNER, password));
        bench::resp::reset(&self.address, login).await
    }

    /// Returns the addresses of the leader and of two followers. Only the Paxos cluster has three.
    pub(super) fn nodes(&self) -> bench::queues::Nodes {
        let all = self.paxos.iter().flat_map(|(cluster, _)| cluster.client_addresses());
        let mut followers = all.filter(|address| *address != self.address);
        let mut follower = || followers.next().unwrap_or_else(|| self.address.clone());
        [self.address.clone(), follower(), follower()]
    }

    pub(super) async fn usage(&mut self) -> Usage {
        let mut pids: Vec<u32> = self.processes.iter().map(|process| process.0.id()).collect();
        let mut syncs = 0.0;
        if let Some((cluster, leader)) = &mut self.paxos {
            pids.extend(cluster.nodes.iter().filter_map(LocalNode::pid));
            let (http, name) = (cluster.node(*leader).listen.http, JOURNAL_SYNC_DURATION.name);
            syncs = local::metric(http, &format!("{name}_count")).await.unwrap_or(0.0);
        }
        Usage { switches: pids.into_iter().map(switches).sum(), syncs }
    }
}

/// Counters of a server since its start.
#[derive(Clone, Copy, Debug)]
pub(super) struct Usage {
    /// Number of times that a thread went to sleep and had to be woken (voluntary context switch).
    pub(super) switches: u64,
    /// Number of disk syncs of the Paxos leader. 0 for other servers.
    pub(super) syncs: f64,
}

/// Returns the voluntary context switches of a process, or 0 if it has ended.
fn switches(pid: u32) -> u64 {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let of_thread = |thread: fs::DirEntry| {
        let status = fs::read_to_string(thread.path().join("status")).ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
        line.trim().parse::<u64>().ok()
    };
    threads.filter_map(of_thread).sum()
}

impl Server {
    pub(super) fn version(self, args: &Args) -> Option<String> {
        let program = match self.product {
            Product::Paxos => args.program.path().ok()?,
            Product::Redis { .. } => PathBuf::from("redis-server"),
            Product::Etcd => PathBuf::from("etcd"),
        };
        let output = Command::new(program).arg("--version").stdin(Stdio::null()).output().ok()?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let (_, version) = text.lines().next()?.split_once(self.version_after)?;
        version.split_whitespace().next().map(str::to_owned)
    }

    pub(super) async fn start(self, args: &Args) -> Result<Running> {
        let dir = local_setup::folder_of_this_account(&args.dir.join(self.name));
        match self.product {
            Product::Paxos => start_paxos(args, &dir).await,
            Product::Redis { replicas } => start_redis(args, replicas, &dir).await,
            Product::Etcd => start_etcd(args, &dir).await,
        }
    }
}

async fn start_paxos(args: &Args, dir: &Path) -> Result<Running> {
    let spec = Spec {
        base_port: args.base_port,
        behaviour: local_setup::behaviour(&args.config)?,
        ..Spec::new(MEMBERS.into(), dir, args.program.path()?)
    };
    local_setup::prepare(&spec, false)?;
    let mut cluster = LocalCluster::start(spec)?;
    let leader = cluster.wait_until_caught_up(START_WITHIN).await?;
    let address = cluster.node(leader).listen.client.to_string();
    Ok(Running { address, paxos: Some((cluster, leader)), processes: Vec::new(), password: None })
}

/// Uses etcd's default settings, except for addresses and folders.
async fn start_etcd(args: &Args, dir: &Path) -> Result<Running> {
    let client = |i: u16| SocketAddr::from(([127, 0, 0, 1], args.base_port + 100 + 10 * i));
    let peer = |i: u16| SocketAddr::from(([127, 0, 0, 1], args.base_port + 101 + 10 * i));
    check_ports(&(0..MEMBERS).flat_map(|i| [client(i), peer(i)]).collect::<Vec<_>>())?;
    local_setup::remove_old_data(dir, &["e0.log"])?;
    let everybody: Vec<String> = (0..MEMBERS).map(|i| format!("e{i}=http://{}", peer(i))).collect();
    let mut processes = Vec::new();
    for i in 0..MEMBERS {
        let (client, peer) = (format!("http://{}", client(i)), format!("http://{}", peer(i)));
        let mut command = Command::new("etcd");
        command.arg("--name").arg(format!("e{i}"));
        command.arg("--data-dir").arg(dir.join(format!("e{i}")));
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command.args(["--initial-cluster", &everybody.join(","), "--initial-cluster-state", "new"]);
        command.args(["--logger", "zap", "--log-outputs", "stderr"]);
        processes.push(start_process(command, &dir.join(format!("e{i}.log")))?);
    }
    let members: Vec<String> = (0..MEMBERS).map(|i| client(i).to_string()).collect();
    let leader = async || bench::etcd::leader(&members).await;
    let address = until_ready("etcd", &dir.join("e0.log"), leader).await?;
    Ok(Running { address, paxos: None, processes, password: None })
}

async fn start_redis(args: &Args, replicas: u16, dir: &Path) -> Result<Running> {
    let first_port = args.base_port + 200 + 10 * replicas;
    let settings: &[&str] = match replicas {
        0 => &["--appendonly", "no"],
        _ => &["--appendonly", "yes", "--appendfsync", "always"],
    };
    let address = |number| SocketAddr::from(([127, 0, 0, 1], first_port + number));
    check_ports(&(0..=replicas).map(address).collect::<Vec<_>>())?;
    local_setup::remove_old_data(dir, &["0/redis.log"])?;
    let mut processes = Vec::new();
    let password = new_password().map_err(internal("create a password for Redis"))?;
    for number in 0..=replicas {
        let (port, dir) = (first_port + number, dir.join(number.to_string()));
        fs::create_dir_all(&dir).map_err(file_error("create the folder", &dir))?;
        let users = dir.join("users.conf");
        write_users(&users, &password).map_err(file_error("write", &users))?;
        let mut command = Command::new("redis-server");
        command.arg(&users);
        command.args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", ""]);
        command.args(["--repl-diskless-sync-delay", "0", "--dir"]).arg(&dir).args(settings);
        if number > 0 {
            command.args(["--replicaof", "127.0.0.1", &first_port.to_string()]);
        }
        processes.push(start_process(command, &dir.join("redis.log"))?);
    }
    let address = format!("127.0.0.1:{first_port}");
    let log = dir.join(format!("{replicas}/redis.log"));
    let is_ready = async || bench::resp::has_replicas(&address, replicas).await;
    until_ready("redis", &log, is_ready).await?;
    Ok(Running { address, paxos: None, processes, password: Some(password) })
}

fn new_password() -> io::Result<String> {
    let mut bytes = [0; 16];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(format!("{:032x}", u128::from_le_bytes(bytes)))
}

/// Every account of this machine can connect to Redis. So allow only the commands of the benchmark:
/// `CONFIG SET` or a hostile script would let such an account write our files.
fn write_users(path: &Path, password: &str) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    let data = "+get +set +del +hset +lpush +ltrim +zadd +xadd +evalsha";
    let queues = "+rpush +blpop +publish +subscribe +role";
    writeln!(file, "user default on nopass ~* &* {data} {queues} +wait +ping +psync +replconf")?;
    writeln!(file, "user {OWNER} on >{password} ~* +flushall +script|load")
}

fn start_process(mut command: Command, log: &Path) -> Result<ChildProcess> {
    let out = File::create(log).and_then(|out| Ok((out.try_clone()?, out)));
    let (out, err) = out.map_err(file_error("open the log", log))?;
    command.stdin(Stdio::null()).stdout(out).stderr(err);
    let doing = format!("start {}", command.get_program().display());
    spawn_child(command).map_err(internal(&doing))
}

async fn until_ready<T>(
    name: &str,
    log: &Path,
    ask: impl AsyncFn() -> bench::Result<T>,
) -> Result<T> {
    let deadline = Instant::now() + START_WITHIN;
    loop {
        match ask().await {
            Ok(answer) => return Ok(answer),
            Err(cause) if Instant::now() >= deadline => {
                let doing = format!("{name} is not ready after {START_WITHIN:?}");
                let error = Error::new(Kind::Unavailable, doing).because(cause);
                return Err(error.because(last_lines(log, 5)));
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}
