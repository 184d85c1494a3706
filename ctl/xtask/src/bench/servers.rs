//! The servers that `bench` measures: how to find, start and stop them.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use bench::cloud::Route;
use bench::generator::Subject;
use clap::ValueEnum;
use config::{Members, NodeConfig, PeerSecurity};
use deploy::artifacts::certificates::AutomaticCa;
use redis_client::Target;
use redis_client::resp::Reply;
use workload::speed::{self, ensure_success};

use super::Args;
use super::processes::{self, REQUEST_TIMEOUT, START_TIMEOUT, start_process, until_ready};
use ctl::error::{Error, Result};
use ctl::error::{file_error, internal};
use ctl::files;
use ctl::local::setup::{self, check_ports};
use ctl::local::{ChildProcess, LocalCluster, Spec};

/// The Redis user that may send the benchmark's commands.
const OWNER: &str = "owner";
const PROCESSES: u16 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Server {
    /// Three nodes and the gateway that `paxosctl up` installs, with TLS between all of them.
    Gateway,
    /// Like `gateway`, through its Unix socket.
    Socket,
    /// Three nodes, with the clients connected to the leader without TLS.
    Direct,
    /// Like `gateway`, with the `--baseline` binary.
    Baseline,
    /// A master and two replicas that fsync every write. Clients send `WAIT 1` after a write.
    Redis,
    /// Valkey, set up like `redis`.
    Valkey,
    /// Like `valkey`, with the `--valkey-next` binary and `bio-aof-offload-enabled yes`.
    ValkeyNext,
}

impl fmt::Display for Server {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.to_possible_value().expect("no server is hidden").get_name())
    }
}

/// A running server. Its processes are killed when this value is dropped.
pub(super) struct Running {
    pub(super) server: Server,
    pub(super) subject: Subject,
    pub(super) leader_pid: u32,
    _processes: Vec<ChildProcess>,
    _cluster: Option<LocalCluster>,
}

impl Server {
    pub(super) fn binary(self, args: &Args) -> Result<PathBuf> {
        let current = |directory: &str, name: &str| {
            let path = args.installed.join(directory).join("bin").join(name);
            if path.exists() { path } else { name.into() }
        };
        let named = |path: &Option<PathBuf>| {
            let missing = || Error::usage(format!("the server `{self}` needs `--{self} FILE`"));
            let path = path.as_ref().ok_or_else(missing)?;
            std::path::absolute(path).map_err(file_error("find", path))
        };
        match self {
            Server::Gateway | Server::Socket | Server::Direct => args.binary.path(),
            Server::Baseline => named(&args.baseline),
            Server::ValkeyNext => named(&args.valkey_next),
            Server::Redis => Ok(current("redis-8.8", "redis-server")),
            Server::Valkey => Ok(current("valkey-9", "valkey-server")),
        }
    }

    /// Returns `None` if Redis or Valkey is not installed.
    pub(super) fn version(self, args: &Args) -> Result<Option<String>> {
        let binary = self.binary(args)?;
        if matches!(self, Server::Redis | Server::Valkey) {
            return Ok(version_of(&binary, "v="));
        }
        if self == Server::ValkeyNext {
            // All development builds have the same version, so show the commit.
            let invalid = || Error::usage(format!("{} is not a valkey-server", binary.display()));
            return version_of(&binary, "sha=").map(Some).ok_or_else(invalid);
        }
        version_of(&binary, "paxos-node ").map(Some).ok_or_else(|| {
            Error::usage(format!("{} is not a paxos-node binary", binary.display()))
                .hint("`make compile` builds one")
        })
    }

    /// Starts the server with no data, in `dir`.
    pub(super) async fn start(self, args: &Args, dir: &Path) -> Result<Running> {
        match self {
            Server::Redis | Server::Valkey | Server::ValkeyNext => {
                self.start_redis(args, dir).await
            }
            _ => self.start_paxos(args, dir).await,
        }
    }

    async fn start_paxos(self, args: &Args, dir: &Path) -> Result<Running> {
        let (route, binary) = (args.route(), self.binary(args)?);
        let spec = Spec {
            address: route.listen.into(),
            base_port: args.base_port,
            behaviour: setup::load_preset(&args.config)?,
            peers: PeerSecurity::Tls,
            ..Spec::new(PROCESSES.into(), dir, binary.clone())
        };
        setup::prepare(&spec, false)?;
        let mut cluster = LocalCluster::prepare(spec)?;
        advertise(&cluster, route)?;
        let ca = (self != Server::Direct).then(|| enable_tls(&cluster, route)).transpose()?;
        for node in &mut cluster.nodes {
            node.start()?;
        }
        let leader = cluster.wait_until_caught_up(START_TIMEOUT).await?;
        let leader = cluster.node(leader);
        let leader_pid = leader.pid().expect("the leader is running");
        let mut address = format!("{}:{}", route.connect, leader.listen.client.port());
        let mut gateways = Vec::new();
        if let Some(ca) = ca {
            let listen = SocketAddr::from(([127, 0, 0, 1], args.base_port + 99));
            let path = std::path::absolute(dir.join("socket")).map_err(file_error("find", dir))?;
            let socket = (self == Server::Socket).then(|| path.display().to_string());
            let (path, ca) = (socket.as_deref(), ca.certificate());
            let command = processes::installed_gateway(&binary, listen, path, &address, ca, dir)?;
            gateways.push(processes::start_proxy(command, listen, dir).await?);
            address = socket.unwrap_or_else(|| listen.to_string());
        }
        let subject = Subject { server: clients(address, None), needs_wait: false };
        Ok(Running {
            server: self,
            subject,
            leader_pid,
            _processes: gateways,
            _cluster: Some(cluster),
        })
    }

    async fn start_redis(self, args: &Args, dir: &Path) -> Result<Running> {
        let Route { listen, connect } = args.route();
        let address = |number| SocketAddr::from((listen, args.base_port + number));
        check_ports(&Vec::from_iter((0..PROCESSES).map(address)))?;
        setup::remove_old_data(dir, &["0/redis.log"])?;
        let mut processes = Vec::new();
        let password = new_password().map_err(internal("create a password for Redis"))?;
        for number in 0..PROCESSES {
            let (port, dir) = (args.base_port + number, dir.join(number.to_string()));
            fs::create_dir_all(&dir).map_err(file_error("create the directory", &dir))?;
            let users = dir.join("users.conf");
            write_users(&users, &password).map_err(file_error("write", &users))?;
            let mut command = Command::new(self.binary(args)?);
            command.arg(&users).args(["--port", &port.to_string(), "--bind", &listen.to_string()]);
            command.args(["--protected-mode", "no", "--repl-diskless-sync-delay", "0"]);
            command.args(["--save", "", "--appendonly", "yes", "--appendfsync", "always"]);
            command.arg("--dir").arg(&dir);
            if self == Server::ValkeyNext {
                command.args(["--bio-aof-offload-enabled", "yes"]);
            }
            if number > 0 {
                command.args(["--replicaof", &connect.to_string(), &args.base_port.to_string()]);
            }
            processes.push(start_process(command, &dir.join("redis.log"))?);
        }
        let server = clients(format!("{connect}:{}", args.base_port), Some(password));
        let log = dir.join(format!("{}/redis.log", PROCESSES - 1));
        until_ready(&self.to_string(), &log, async || check_replication(&server).await).await?;
        Ok(Running {
            server: self,
            subject: Subject { server, needs_wait: true },
            leader_pid: processes[0].0.id(),
            _processes: processes,
            _cluster: None,
        })
    }
}

fn clients(address: String, password: Option<String>) -> speed::Server {
    let credentials = password.map(|password| (OWNER.into(), password));
    let target = Target { timeout: REQUEST_TIMEOUT, credentials, ..Target::open(vec![address]) };
    speed::Server { target, key_prefix: "" }
}

fn version_of(binary: &Path, text_before: &str) -> Option<String> {
    let output = Command::new(binary).arg("--version").stdin(Stdio::null()).output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let (_, version) = text.lines().next()?.split_once(text_before)?;
    version.split_whitespace().next().map(str::to_owned)
}

/// Gives the nodes a certificate, as `paxosctl up` does, and returns its CA. The cluster must not
/// have been started yet.
fn enable_tls(cluster: &LocalCluster, route: Route) -> Result<AutomaticCa> {
    let ca = AutomaticCa::generate()?;
    let pair = ca.issue(&[&route.connect.to_string()])?;
    for node in &cluster.nodes {
        let path = node.config_path();
        let config = NodeConfig::load(&path).map_err(file_error("read", &path))?;
        let tls = Some(pair.settings(false));
        files::write_atomically(&path, NodeConfig { tls, ..config }.to_toml())?;
    }
    Ok(ca)
}

/// Makes peers and gateways reach the nodes over `route`. The cluster must not have been started
/// yet.
fn advertise(cluster: &LocalCluster, route: Route) -> Result<()> {
    let path = cluster.spec.dir.join("members.toml");
    let mut members = Members::load(&path).map_err(file_error("read", &path))?;
    for (member, node) in members.members.iter_mut().zip(&cluster.nodes) {
        member.peer = format!("{}:{}", route.connect, node.listen.peer.port());
        member.client = format!("{}:{}", route.connect, node.listen.client.port());
    }
    for node in &cluster.nodes {
        files::write_atomically(&node.dir.join("members.toml"), members.to_toml())?;
    }
    Ok(())
}

/// Writes a key, and checks that both Redis replicas receive it within one second.
async fn check_replication(server: &speed::Server) -> speed::Result<()> {
    let mut connection = server.connect(0).await?;
    ensure_success(connection.call(&[b"SET", b"bench:probe", b"1"]).await?)?;
    match connection.call(&[b"WAIT", b"2", b"1000"]).await? {
        Reply::Integer(2) => Ok(()),
        other => Err(format!("a write did not reach both replicas: {other:?}").into()),
    }
}

fn new_password() -> io::Result<String> {
    let mut bytes = [0; 16];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(format!("{:032x}", u128::from_le_bytes(bytes)))
}

/// Writes the Redis ACL users. Any local account can connect to Redis, so without a password it
/// allows only replication and `GET`: `CONFIG SET` or a malicious script would let another account
/// write to our files.
fn write_users(path: &Path, password: &str) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    writeln!(file, "user default on nopass ~* +get +ping +psync +replconf")?;
    writeln!(file, "user {OWNER} on >{password} ~* &* +@all -@admin")
}
