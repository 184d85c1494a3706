//! The two sides of a migration: a real Redis or Valkey server, and a `paxosctl run` cluster.

use std::fs;
use std::io::{Seek, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};

use ctl::local::{ChildProcess, spawn_child};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use test_support::wait::blocking::eventually;

use crate::clients::has_redis_cli;
use crate::lab_harness::{CommandOutput, HEALTHY, read_until};
use crate::make_target::{checkout, free_base_port};
use crate::run::nodes_of;
use e2e::binaries::{node_binary, paxosctl_binary};
use e2e::local_cluster::unique_address;

/// The system's Redis, which is 7.0 on Debian 12. Other names refer to the servers that
/// `ctl/xtask/scripts/servers` installs.
pub(crate) const INSTALLED: &str = "redis-server";
const CONFIG_FILE: &str = "redis.conf";

/// Sends one command per line. Returns the words of all replies, joined by spaces.
fn call(address: SocketAddr, lines: &str) -> String {
    let mut input = tempfile::tempfile().unwrap();
    writeln!(input, "{lines}").and_then(|()| input.rewind()).unwrap();
    let mut cli = Command::new("redis-cli");
    cli.args(["-c", "-u", &format!("redis://{address}")]).stdin(input);
    let replies = String::from_utf8_lossy(&cli.output().unwrap().stdout).into_owned();
    assert!(!replies.contains("ERR ") && !replies.contains("Invalid"), "{lines}:\n{replies}");
    Vec::from_iter(replies.split_whitespace()).join(" ")
}

pub(crate) struct Redis {
    process: ChildProcess,
    pub(crate) address: SocketAddr,
    pub(crate) url: String,
    pub(crate) directory: TempDir,
}

impl Redis {
    /// Returns `None` if this server is not installed.
    pub(crate) fn start(name: &str, options: &str) -> Option<Redis> {
        Redis::start_in(TempDir::new().unwrap(), name, options)
    }

    /// Starts the system's Redis with a configuration file that contains `lines`.
    pub(super) fn with_file(lines: &str) -> Option<Redis> {
        let directory = TempDir::new().unwrap();
        fs::write(directory.path().join(CONFIG_FILE), format!("{lines}\n")).unwrap();
        Redis::start_in(directory, INSTALLED, "")
    }

    /// Kills a server from [`Redis::with_file`], and starts it with nothing but its file. That file
    /// has the server's address only after a `CONFIG REWRITE`.
    pub(super) fn restart(&mut self) {
        let file = fs::read_to_string(self.directory.path().join(CONFIG_FILE)).unwrap();
        assert!(file.contains(&format!("bind {}", self.address.ip())), "not saved: {file}");
        self.process.0.kill().and_then(|()| self.process.0.wait()).unwrap();
        let mut server = Command::new(INSTALLED);
        server.arg(CONFIG_FILE).current_dir(&self.directory).stdout(Stdio::null());
        self.process = spawn_child(server).unwrap();
        eventually("Redis accepts connections", || TcpStream::connect(self.address).ok());
    }

    fn start_in(directory: TempDir, name: &str, options: &str) -> Option<Redis> {
        let mut server = match name {
            INSTALLED => Command::new(name),
            _ => Command::new(checkout().join(format!("target/servers/{name}/bin/redis-server"))),
        };
        if directory.path().join(CONFIG_FILE).exists() {
            server.arg(CONFIG_FILE);
        }
        let address = SocketAddr::new(unique_address(), 7379);
        let ip = address.ip();
        let options = format!(
            "--bind {ip} --cluster-announce-ip {ip} --port 7379 --cluster-port 7380 --protected-mode no \
             --enable-debug-command yes {options}"
        );
        server.args(["--save", ""]).args(options.split_whitespace());
        server.current_dir(&directory).stdout(Stdio::null());
        let (Ok(process), true) = (spawn_child(server), has_redis_cli()) else {
            crate::skipped(&format!(
                "a migration, because {name} is not installed; see ctl/xtask/scripts/servers"
            ));
            return None;
        };
        eventually("Redis accepts connections", || TcpStream::connect(address).ok());
        Some(Redis { process, address, url: format!("redis://{address}"), directory })
    }

    pub(crate) fn call(&self, lines: &str) -> String {
        call(self.address, lines)
    }

    /// Kills the server, and returns its files.
    pub(super) fn into_directory(self) -> TempDir {
        self.directory
    }
}

pub(crate) struct Cluster {
    _process: ChildProcess,
    port: u16,
    pub(super) directory: TempDir,
}

impl Cluster {
    pub(crate) fn start(servers: u32) -> Cluster {
        let (directory, port) = (TempDir::new().unwrap(), free_base_port());
        let mut run = Command::new(paxosctl_binary());
        run.args(
            format!("run --clients 0 --servers {servers} --base-port {port} --binary").split(' '),
        );
        run.arg(node_binary()).arg("--dir").arg(directory.path()).stdout(Stdio::null());
        let cluster = Cluster { _process: spawn_child(run).unwrap(), port, directory };
        eventually("the gateway listens", || TcpStream::connect(cluster.gateway()).ok());
        eventually("a healthy cluster", || (cluster.ctl(&HEALTHY).code == 0).then_some(()));
        cluster
    }

    pub(crate) fn gateway(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.port + 3).into()
    }

    pub(crate) fn call(&self, lines: &str) -> String {
        call(self.gateway(), lines)
    }

    pub(super) fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(paxosctl_binary());
        command.arg("-i").arg(self.directory.path().join(self.port.to_string())).args(words);
        command
    }

    pub(crate) fn ctl(&self, words: &[&str]) -> CommandOutput {
        CommandOutput::of(self.command(words).output().unwrap())
    }

    pub(super) fn follow(&self, words: &[&str]) -> Following {
        Following::start(self.command(words))
    }

    pub(super) fn kill_leader(&self) {
        let status = self.ctl(&[&HEALTHY[..], &["-o", "json"]].concat()).expect(0).json();
        let directory = format!("{}/{}/", self.port, status["leader"]["name"].as_str().unwrap());
        let pid = nodes_of(&self.directory.path().join(directory))[0];
        kill_process(Pid::from_raw(pid as i32).unwrap(), Signal::KILL).unwrap();
    }
}

/// A running migration. Dropping it kills the process.
pub(super) struct Following(ChildProcess);

impl Following {
    /// Starts a command with `--follow`, and waits until it is ready for the cutover.
    pub(super) fn start(mut command: Command) -> Following {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut following = Following(spawn_child(command).unwrap());
        following.until("stop your programs");
        following
    }

    pub(super) fn until(&mut self, text: &str) -> String {
        read_until(self.0.0.stderr.as_mut().unwrap(), text)
    }

    pub(super) fn press_enter(&mut self) {
        writeln!(self.0.0.stdin.as_ref().unwrap()).unwrap();
    }

    /// Presses Enter to cut over, then sends Ctrl-C to stop the migration from watching for late
    /// writes.
    pub(super) fn cut_over(mut self) -> CommandOutput {
        self.press_enter();
        let earlier = self.until(" your programs");
        assert!(earlier.ends_with("start your programs"), "{earlier}");
        let output = self.interrupt().expect(0);
        CommandOutput { stderr: earlier + &output.stderr, ..output }
    }

    pub(super) fn interrupt(self) -> CommandOutput {
        kill_process(Pid::from_child(&self.0.0), Signal::INT).unwrap();
        self.end()
    }

    pub(super) fn end(mut self) -> CommandOutput {
        let child = &mut self.0.0;
        let stderr = std::io::read_to_string(child.stderr.take().unwrap()).unwrap();
        let stdout = std::io::read_to_string(child.stdout.take().unwrap()).unwrap();
        CommandOutput { code: child.wait().unwrap().code().unwrap_or(-1), stdout, stderr }
    }
}
