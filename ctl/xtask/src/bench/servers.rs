//! The servers that `bench` measures: how to find, start and stop them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use api::admin::Request;
use bench::relay::Relay;
use config::{Members, NodeConfig, PeerSecurity};
use deploy::artifacts::certificates::AutomaticCa;
use monitoring::metrics::{JOURNAL_SYNC_DURATION, SNAPSHOT_SLOT};
use redis_client::resp::Reply;
use redis_client::{Connection, Target};
use workload::speed::{self, Wait, ensure_success};

use super::Args;
use super::processes::{self, REQUEST_TIMEOUT, START_TIMEOUT, haproxy, start_process, until_ready};
use ctl::error::{Error, Result};
use ctl::error::{file_error, internal};
use ctl::files;
use ctl::job::Context;
use ctl::local::setup::{self, check_ports};
use ctl::local::{self, ChildProcess, LocalCluster, Spec};

/// The only Redis user that may load scripts.
const OWNER: &str = "owner";
/// Round-trip times from the leader of a WAN cluster to its nearest and farthest followers.
pub(super) const NEAR: Duration = Duration::from_millis(20);
pub(super) const FAR: Duration = Duration::from_millis(150);

#[derive(Clone, Copy, Debug)]
pub(super) struct Server {
    pub(super) name: &'static str,
    pub(super) product: Product,
    pub(super) processes: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Product {
    Paxos(Layout),
    /// The binary given with `--baseline`.
    Baseline(Layout),
    /// Redis that fsyncs every write. Clients also wait for replicas: see [`Running::waits`].
    RedisWithDisk,
    /// Valkey, with the same settings as [`Product::RedisWithDisk`].
    Valkey,
    /// Redis without persistence. Its throughput is an upper bound for the other servers.
    Redis,
    Etcd,
}

/// How nodes and clients are connected. Unless a variant states otherwise, clients connect to the
/// leader and the nodes do not use TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    Plain,
    /// The clients are spread over all nodes.
    Spread,
    Tls,
    /// Five nodes with the `wan` preset: see [`Running::set_distance`].
    Distant,
    /// The clients use the gateway that `paxosctl up` installs, which is the same binary as the
    /// nodes. It connects to them with TLS.
    Gateway,
    /// Like `Gateway`, but without TLS.
    PlainGateway,
    /// The clients use the installed gateway's Unix socket.
    Socket,
    /// The clients use `paxosctl gateway`.
    Paxosctl,
    /// The clients reach the leader through HAProxy in TCP mode.
    Haproxy,
}

pub(super) const PAXOS: Server = Server::new("paxos", Product::Paxos(Layout::Plain), 3);
pub(super) const GATEWAY: Server = Server::new("paxos-gateway", Product::Paxos(Layout::Gateway), 3);
pub(super) const SOCKET: Server = Server::new("paxos-socket", Product::Paxos(Layout::Socket), 3);
pub(super) const PAXOSCTL: Server =
    Server::new("paxosctl-gateway", Product::Paxos(Layout::Paxosctl), 3);
pub(super) const BASELINE_GATEWAY: Server =
    Server::new("baseline-gateway", Product::Baseline(Layout::PlainGateway), 3);
pub(super) const HAPROXY: Server = Server::new("paxos-haproxy", Product::Paxos(Layout::Haproxy), 3);
pub(super) const BASELINE: Server = Server::new("baseline", Product::Baseline(Layout::Plain), 3);
pub(super) const REPLICATED: Server = Server::new("redis-replicated", Product::RedisWithDisk, 3);
pub(super) const VALKEY: Server = Server::new("valkey-replicated", Product::Valkey, 3);
pub(super) const SYNCED: Server = Server::new("redis-synced", Product::RedisWithDisk, 1);
pub(super) const REDIS: Server = Server::new("redis", Product::Redis, 1);
pub(super) const ETCD: Server = Server::new("etcd", Product::Etcd, 3);

/// A running server. Its processes are killed when this value is dropped.
#[derive(Default)]
pub(super) struct Running {
    /// Client addresses, leader first, as in `pids`. If there is a proxy, this holds only the
    /// proxy's address.
    pub(super) addresses: Vec<String>,
    pub(super) pids: Vec<u32>,
    /// The commands (`WAIT`, `WAITAOF`) that a client can use to wait until its write has reached a
    /// majority of the processes. Empty except for replicated Redis and Valkey.
    pub(super) waits: Vec<Wait>,
    /// The Paxos cluster and its leader's id.
    paxos: Option<(LocalCluster, u32)>,
    /// The latency-injecting relays of a WAN cluster, leader first.
    relays: Vec<Relay>,
    _processes: Vec<ChildProcess>,
    /// The password of [`OWNER`]. Only set for Redis.
    password: Option<String>,
}

impl Running {
    /// Returns client settings with permission to send any command. Not supported for etcd.
    pub(super) fn owner(&self) -> speed::Server {
        let mut owner = PAXOS.clients(self);
        owner.target.credentials = self.password.clone().map(|password| (OWNER.into(), password));
        owner
    }

    /// Removes all keys and loads the scripts. Not supported for etcd.
    pub(super) async fn reset(&self) -> speed::Result<()> {
        let mut connection = self.owner().connect(0).await?;
        ensure_success(connection.call(&[b"FLUSHALL"]).await?)?;
        for script in speed::SCRIPTS {
            ensure_success(connection.call(&[b"SCRIPT", b"LOAD", script.as_bytes()]).await?)?;
        }
        Ok(())
    }

    /// Places one follower at a round-trip time of [`NEAR`] from the leader, one at `round_trip`
    /// and two at [`FAR`], so that the nearest majority replies after `round_trip`.
    pub(super) fn set_distance(&self, round_trip: Duration) {
        let leader_delay = NEAR / 2;
        for (relay, round_trip) in self.relays.iter().zip([NEAR, NEAR, round_trip, FAR, FAR]) {
            relay.set_delay(round_trip - leader_delay);
        }
    }

    /// Waits until the leader of a Paxos cluster completes its next snapshot.
    pub(super) async fn next_snapshot(&self) {
        let Some((cluster, leader)) = &self.paxos else { return };
        let mut first = None;
        loop {
            let slot = local::metric(cluster.spec.listen(*leader).http, SNAPSHOT_SLOT.name).await;
            first = first.or(slot);
            if slot > first {
                return;
            }
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
    }

    /// Starts the daily scrub on the leader of a Paxos cluster, awaits `work`, then finishes the
    /// scrub at full speed. Also returns the size of the leader's journal and snapshots in bytes.
    pub(super) async fn during_scrub<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> speed::Result<(T, u64)> {
        let (cluster, leader) =
            self.paxos.as_ref().ok_or("only a Paxos cluster can be scrubbed")?;
        let node = &cluster.nodes[*leader as usize - 1];
        let admin_request = |request| node.admin(&request).map_err(|error| error.to_string());
        admin_request(Request::ScrubSlowly)?;
        let result = work.await;
        let response: serde_json::Value = serde_json::from_str(&admin_request(Request::Scrub)?)?;
        while node.status().await.map(|it| it.scrub).ok_or("the leader exited")?.finished_count
            < response["finished_count"].as_u64().unwrap_or(0)
        {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let mut file_bytes = 0;
        for (directory, prefix) in [("journal", "segment-"), ("snapshots", "snapshot-")] {
            for file in std::fs::read_dir(node.data_dir().join(directory))?.flatten() {
                if file.file_name().to_string_lossy().starts_with(prefix) {
                    file_bytes += file.metadata().map_or(0, |it| it.len());
                }
            }
        }
        Ok((result, file_bytes))
    }

    /// Returns the leader's fsync count. Only a Paxos cluster reports it.
    pub(super) async fn sync_count(&self) -> Option<f64> {
        let (cluster, leader) = self.paxos.as_ref()?;
        let name = format!("{}_count", JOURNAL_SYNC_DURATION.name);
        local::metric(cluster.spec.listen(*leader).http, &name).await
    }
}

/// Returns the version of each installed server, keyed by name. Prints which servers are missing.
pub(super) fn versions(
    servers: impl Iterator<Item = Server>,
    args: &Args,
    context: &Context,
) -> Result<BTreeMap<&'static str, String>> {
    let mut versions = BTreeMap::new();
    for server in BTreeMap::from_iter(servers.map(|it| (it.name, it))).into_values() {
        let (text_before, package) = match server.product {
            Product::Paxos(Layout::Haproxy) => ("version ", Some("haproxy")),
            Product::Paxos(_) | Product::Baseline(_) => ("paxos-node ", None),
            Product::RedisWithDisk | Product::Redis => ("v=", Some("redis-server")),
            Product::Valkey => ("v=", Some("valkey-server")),
            Product::Etcd => ("etcd Version: ", Some("etcd-server")),
        };
        let name = server.name;
        let (binary, option) = match server.product {
            Product::Paxos(Layout::Haproxy) => (haproxy(), "-v"),
            _ => (server.binary(args)?, "--version"),
        };
        match (version_of(&binary, option, text_before), package) {
            (Some(version), _) => drop(versions.insert(name, version)),
            (None, Some(package)) => context.ui.say(format!(
                "skipped {name}: {} is not installed (Debian: apt-get install {package})",
                binary.display()
            )),
            (None, None) => {
                return Err(Error::usage(format!(
                    "{} is not a paxos-node binary",
                    binary.display()
                ))
                .hint("`make compile` builds one"));
            }
        }
    }
    Ok(versions)
}

fn version_of(binary: &Path, option: &str, text_before: &str) -> Option<String> {
    let output = Command::new(binary).arg(option).stdin(Stdio::null()).output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let (_, version) = text.lines().next()?.split_once(text_before)?;
    version.split_whitespace().next().map(str::to_owned)
}

impl Server {
    pub(super) const fn new(name: &'static str, product: Product, processes: u16) -> Server {
        Server { name, product, processes }
    }

    pub(super) fn is_baseline(self) -> bool {
        matches!(self.product, Product::Baseline(_))
    }

    /// Returns the settings that RESP clients use for this server.
    pub(super) fn clients(self, running: &Running) -> speed::Server {
        let nodes = match self.product {
            Product::Paxos(Layout::Spread) | Product::Baseline(Layout::Spread) => {
                &running.addresses
            }
            _ => &running.addresses[..1],
        };
        speed::Server {
            target: Target { timeout: REQUEST_TIMEOUT, ..Target::open(nodes.to_vec()) },
            key_prefix: "key:",
            wait: running.waits.first().copied(),
        }
    }

    fn binary(self, args: &Args) -> Result<PathBuf> {
        let current = |directory: &str, name: &str| {
            let path = args.installed.join(directory).join("bin").join(name);
            if path.exists() { path } else { name.into() }
        };
        match self.product {
            Product::Paxos(_) => args.binary.path(),
            Product::Baseline(_) => {
                let path =
                    args.baseline.as_ref().expect("a baseline is only selected with --baseline");
                std::path::absolute(path).map_err(file_error("find", path))
            }
            Product::RedisWithDisk | Product::Redis => Ok(current("redis-8.8", "redis-server")),
            Product::Valkey => Ok(current("valkey-9", "valkey-server")),
            Product::Etcd => Ok("etcd".into()),
        }
    }

    /// Starts the server with no data, in `dir`.
    pub(super) async fn start(self, args: &Args, dir: &Path) -> Result<Running> {
        match self.product {
            Product::Paxos(layout) | Product::Baseline(layout) => {
                self.start_paxos(layout, args, dir).await
            }
            Product::RedisWithDisk | Product::Valkey | Product::Redis => {
                self.start_redis(args, dir).await
            }
            Product::Etcd => self.start_etcd(args, dir).await,
        }
    }

    async fn start_paxos(self, layout: Layout, args: &Args, dir: &Path) -> Result<Running> {
        let preset = if layout == Layout::Distant { "wan" } else { &args.config };
        let spec = Spec {
            base_port: args.base_port,
            behaviour: setup::load_preset(preset)?,
            peers: if layout == Layout::Tls { PeerSecurity::Tls } else { PeerSecurity::Plain },
            ..Spec::new(self.processes.into(), dir, self.binary(args)?)
        };
        setup::prepare(&spec, false)?;
        let mut cluster = LocalCluster::prepare(spec)?;
        let mut relays = match layout {
            Layout::Distant => insert_relays(&cluster).await?,
            _ => Vec::new(),
        };
        let is_encrypted = matches!(layout, Layout::Gateway | Layout::Socket);
        let ca = is_encrypted.then(|| enable_tls(&cluster)).transpose()?;
        for node in &mut cluster.nodes {
            node.start()?;
        }
        let leader = cluster.wait_until_caught_up(START_TIMEOUT).await?;
        let mut addresses = cluster.client_addresses();
        let mut pids: Vec<u32> = cluster.nodes.iter().filter_map(|node| node.pid()).collect();
        let index = leader as usize - 1;
        addresses.swap(0, index);
        pids.swap(0, index);
        if !relays.is_empty() {
            relays.swap(0, index);
        }
        let mut proxies = Vec::new();
        let listen = SocketAddr::from(([127, 0, 0, 1], args.base_port + 99));
        let path = std::path::absolute(dir.join("socket")).map_err(file_error("find", dir))?;
        let socket = (layout == Layout::Socket).then(|| path.display().to_string());
        let command = match layout {
            Layout::Gateway | Layout::PlainGateway | Layout::Socket => {
                let node = self.binary(args)?;
                Some(processes::installed_gateway(
                    &node,
                    listen,
                    socket.as_deref(),
                    &addresses[0],
                    ca.as_ref().map(AutomaticCa::certificate),
                    dir,
                )?)
            }
            Layout::Paxosctl => {
                let own =
                    std::env::current_exe().map_err(internal("find the current executable"))?;
                Some(processes::paxosctl_gateway(
                    &own.with_file_name("paxosctl"),
                    listen,
                    &addresses[0],
                ))
            }
            Layout::Haproxy => Some(processes::haproxy_for(listen, &addresses[0], dir)?),
            Layout::Plain | Layout::Spread | Layout::Tls | Layout::Distant => None,
        };
        if let Some(command) = command {
            let proxy = processes::start_proxy(command, listen, dir).await?;
            addresses = vec![socket.unwrap_or_else(|| listen.to_string())];
            pids.push(proxy.0.id());
            proxies.push(proxy);
        }
        Ok(Running {
            addresses,
            _processes: proxies,
            pids,
            relays,
            paxos: Some((cluster, leader)),
            ..Running::default()
        })
    }

    /// Starts an etcd cluster with default settings, except for addresses and directories.
    async fn start_etcd(self, args: &Args, dir: &Path) -> Result<Running> {
        let client = |i: u16| SocketAddr::from(([127, 0, 0, 1], args.base_port + 10 * i));
        let peer = |i: u16| SocketAddr::from(([127, 0, 0, 1], args.base_port + 1 + 10 * i));
        let all = || 0..self.processes;
        check_ports(&all().flat_map(|i| [client(i), peer(i)]).collect::<Vec<_>>())?;
        setup::remove_old_data(dir, &["e0.log"])?;
        let members: Vec<String> = all().map(|i| format!("e{i}=http://{}", peer(i))).collect();
        let mut processes = Vec::new();
        for i in all() {
            let (client, peer) = (format!("http://{}", client(i)), format!("http://{}", peer(i)));
            let mut command = Command::new("etcd");
            command.arg("--name").arg(format!("e{i}"));
            command.arg("--data-dir").arg(dir.join(format!("e{i}")));
            command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
            command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
            command.args(["--initial-cluster", &members.join(",")]);
            command.args(["--initial-cluster-state", "new"]);
            command.args(["--logger", "zap", "--log-outputs", "stderr"]);
            processes.push(start_process(command, &dir.join(format!("e{i}.log")))?);
        }
        let mut addresses: Vec<String> = all().map(|i| client(i).to_string()).collect();
        let leader = async || bench::etcd::find_leader(&addresses).await;
        let leader = until_ready("etcd", &dir.join("e0.log"), leader).await?;
        addresses.swap(0, leader);
        processes.swap(0, leader);
        Ok(running(addresses, processes))
    }

    async fn start_redis(self, args: &Args, dir: &Path) -> Result<Running> {
        let settings: &[&str] = match self.product {
            Product::Redis => &["--appendonly", "no"],
            _ => &["--appendonly", "yes", "--appendfsync", "always"],
        };
        let address = |number| SocketAddr::from(([127, 0, 0, 1], args.base_port + number));
        check_ports(&(0..self.processes).map(address).collect::<Vec<_>>())?;
        setup::remove_old_data(dir, &["0/redis.log"])?;
        let mut processes = Vec::new();
        let password = new_password().map_err(internal("create a password for Redis"))?;
        for number in 0..self.processes {
            let (port, dir) = (args.base_port + number, dir.join(number.to_string()));
            fs::create_dir_all(&dir).map_err(file_error("create the directory", &dir))?;
            let users = dir.join("users.conf");
            write_users(&users, &password).map_err(file_error("write", &users))?;
            let mut command = Command::new(self.binary(args)?);
            command.arg(&users).args(["--maxclients", "11000"]);
            command.args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", ""]);
            command.args(["--repl-diskless-sync-delay", "0", "--dir"]).arg(&dir).args(settings);
            if number > 0 {
                command.args(["--replicaof", "127.0.0.1", &args.base_port.to_string()]);
            }
            processes.push(start_process(command, &dir.join("redis.log"))?);
        }
        let mut running = running(vec![address(0).to_string()], processes);
        running.password = Some(password);
        let log = dir.join(format!("{}/redis.log", self.processes - 1));
        let ready = async || {
            let mut connection = running.owner().connect(0).await?;
            check_replication(&mut connection, self.processes - 1).await?;
            supported_waits(&mut connection, self.processes / 2).await
        };
        running.waits = until_ready(self.name, &log, ready).await?;
        Ok(running)
    }
}

fn running(addresses: Vec<String>, processes: Vec<ChildProcess>) -> Running {
    let pids = processes.iter().map(|process| process.0.id()).collect();
    Running { addresses, pids, _processes: processes, ..Running::default() }
}

/// Gives the nodes a certificate, as `paxosctl up` does, and returns its CA. The cluster must not
/// have been started yet.
fn enable_tls(cluster: &LocalCluster) -> Result<AutomaticCa> {
    let ca = AutomaticCa::generate()?;
    let pair = ca.issue(&[&cluster.spec.address.to_string()])?;
    for node in &cluster.nodes {
        let path = node.config_path();
        let config = NodeConfig::load(&path).map_err(file_error("read", &path))?;
        let tls = Some(pair.settings(false));
        files::write_atomically(&path, NodeConfig { tls, ..config }.to_toml())?;
    }
    Ok(ca)
}

/// Routes peer traffic through latency-injecting relays. The cluster must not have been started
/// yet.
async fn insert_relays(cluster: &LocalCluster) -> Result<Vec<Relay>> {
    let path = cluster.spec.dir.join("members.toml");
    let mut members = Members::load(&path).map_err(file_error("read", &path))?;
    let mut relays = Vec::new();
    for (member, node) in members.members.iter_mut().zip(&cluster.nodes) {
        let relay = Relay::start(node.listen.peer).await.map_err(internal("start a relay"))?;
        member.peer = relay.address.to_string();
        relays.push(relay);
    }
    for node in &cluster.nodes {
        files::write_atomically(&node.dir.join("members.toml"), members.to_toml())?;
    }
    Ok(relays)
}

/// Writes a key, and checks that all Redis replicas receive it within one second.
async fn check_replication(connection: &mut Connection, replicas: u16) -> speed::Result<()> {
    ensure_success(connection.call(&[b"SET", b"bench:probe", b"1"]).await?)?;
    match connection.call(&[b"WAIT", replicas.to_string().as_bytes(), b"1000"]).await? {
        Reply::Integer(count) if count == i64::from(replicas) => Ok(()),
        other => Err(format!("a write did not reach {replicas} replicas: {other:?}").into()),
    }
}

async fn supported_waits(connection: &mut Connection, replicas: u16) -> speed::Result<Vec<Wait>> {
    if replicas == 0 {
        return Ok(Vec::new());
    }
    let mut waits = vec![Wait::Received(replicas)];
    if connection.call(&[b"COMMAND", b"DOCS", b"WAITAOF"]).await? != Reply::Array(Vec::new()) {
        waits.push(Wait::Synced(replicas));
    }
    Ok(waits)
}

fn new_password() -> io::Result<String> {
    let mut bytes = [0; 16];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(format!("{:032x}", u128::from_le_bytes(bytes)))
}

/// Writes the Redis ACL users. Any local account can connect to Redis, so only the benchmark's
/// commands are allowed: `CONFIG SET` or a malicious script would let another account write to our
/// files.
fn write_users(path: &Path, password: &str) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    let data = "+get +set +del +hset +lpush +ltrim +zadd +xadd +evalsha";
    let queues = "+rpush +blpop +publish +subscribe +role +multi +exec +sadd +brpop +incr";
    let bullmq = "+exists +hget +hgetall +hincrby +hmget +hmset +llen +lrem +rpoplpush +scard +srem \
                  +xtrim +zcard +zpopmin +zrange +zrangebyscore";
    // Redis 7.0 rejects `waitaof` as an unknown command, so allow it through the `connection`
    // category.
    let replication = "+@connection -@dangerous +psync +replconf";
    writeln!(file, "user default on nopass ~* &* {replication} {data} {queues} {bullmq}")?;
    writeln!(file, "user {OWNER} on >{password} ~* +@all -@admin")
}
