//! Test harness for a cluster of three real nodes on loopback. It manages their files and
//! processes.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use config::{
    ClientSecurity, Listen, MemberConfig, Members, NodeConfig, PeerSecurity, Role, Security,
};

use crate::addresses::own_address;
use test_support::wait::blocking::until;

/// Timeout for one step of a test. Passing tests need much less.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the settings for a node without TLS, passwords or users.
pub(crate) fn open_node(id: u32, data_dir: PathBuf, listen: Listen) -> NodeConfig {
    let uuid = "0123456789abcdef0123456789abcdef";
    let (peers, clients) = (PeerSecurity::Plain, ClientSecurity::Open);
    let security = Security { peers, clients, scrape_from: Vec::new() };
    NodeConfig { security, ..NodeConfig::new(uuid, id, data_dir, listen) }
}

/// Formats the data directories of new nodes. Returns their `members.toml`.
pub(crate) fn format(configs: &[NodeConfig]) -> Members {
    let members = configs.iter().map(|config| {
        let public = node::startup::format(config).unwrap();
        MemberConfig {
            id: config.id,
            name: config.name.clone(),
            role: Role::Voter,
            incarnation: public.incarnation,
            public_key: public.public_key,
            peer: config.listen.peer.to_string(),
            client: config.listen.client.to_string(),
            http: config.listen.http.to_string(),
        }
    });
    let (cluster_uuid, members) = (configs[0].cluster_uuid.clone(), members.collect());
    let store_version = Some(store::STORE_VERSION_NEWEST);
    Members { cluster_uuid, members, store_version, ..Members::default() }
}

/// A formatted cluster's directories and node settings.
pub(crate) struct Site {
    _dir: tempfile::TempDir,
    pub(crate) configs: [NodeConfig; 3],
}

impl Site {
    pub(crate) fn format() -> Site {
        let address = own_address();
        Site::format_at(|index| (address, 7379 + index as u16).into())
    }

    /// Formats a cluster of three nodes. `at` maps each index from 0 to 8 to a listen address. Each
    /// node uses three consecutive indexes, for its client, peer and HTTP ports.
    pub(crate) fn format_at(at: impl Fn(usize) -> SocketAddr) -> Site {
        let dir = tempfile::tempdir().unwrap();
        let configs = [0, 1, 2].map(|index| {
            let listen = Listen::new(at(3 * index), at(3 * index + 1), at(3 * index + 2));
            let data_dir = dir.path().join(format!("n{}/data", index + 1));
            let mut config = open_node(index as u32 + 1, data_dir, listen);
            config.behaviour.segment_bytes = 4 << 20;
            config.behaviour.command_bytes_max = 1 << 20;
            config
        });
        let members = format(&configs);
        let site = Site { _dir: dir, configs };
        for id in 1..=3 {
            site.write_config(id);
            std::fs::write(site.file(id, "members.toml"), members.to_toml()).unwrap();
        }
        site
    }

    /// Rewrites a node's `node.toml` after a test has changed `configs`.
    pub(crate) fn write_config(&self, id: u32) {
        let config = &self.configs[id as usize - 1];
        std::fs::write(self.file(id, "node.toml"), config.to_toml()).unwrap();
    }

    /// Writes `key` through any node. Returns false if there is currently no leader.
    pub(crate) fn set(&self, key: &str) -> bool {
        self.any_replies_with(&format!("SET {key} {key}\r\n"), "+OK")
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.any_replies_with(&format!("GET {key}\r\n"), &format!("${}", key.len()))
    }

    /// Returns true if any node sends this reply to the request.
    pub(crate) fn any_replies_with(&self, request: &str, expected: &str) -> bool {
        (1..=3).any(|id| self.replies_with(id, request, expected))
    }

    /// Returns true if node `id` sends this reply to the request.
    pub(crate) fn replies_with(&self, id: u32, request: &str, expected: &str) -> bool {
        let asked = || -> std::io::Result<String> {
            let mut stream = TcpStream::connect(self.configs[id as usize - 1].listen.client)?;
            stream.set_read_timeout(Some(Duration::from_secs(2)))?;
            stream.write_all(request.as_bytes())?;
            let mut line = String::new();
            BufReader::new(stream).read_line(&mut line)?;
            Ok(line)
        };
        asked().is_ok_and(|line| line.trim_end() == expected)
    }

    /// Copies the data directory of a running node. The node is paused during the copy, so that no
    /// file changes.
    pub(crate) fn copy_of(&self, process: &Process, id: u32) -> tempfile::TempDir {
        let copy = tempfile::tempdir().unwrap();
        process.signal("STOP");
        until("all threads to pause", || process.is_paused());
        copy_dir(&self.configs[id as usize - 1].data_dir, &copy.path().join("data"));
        process.signal("CONT");
        copy
    }

    /// Returns the addresses on which a copy of this node listens.
    pub(crate) fn copy_addresses(&self, id: u32) -> Listen {
        let moved = |address: SocketAddr| SocketAddr::new(address.ip(), address.port() + 100);
        let Listen { client, peer, http, .. } = self.configs[id as usize - 1].listen;
        Listen::new(moved(client), moved(peer), moved(http))
    }

    /// Starts a node on a copy of its data, alongside the original node.
    pub(crate) fn start_copy(&self, copy: &tempfile::TempDir, id: u32) -> Process {
        let data_dir = copy.path().join("data");
        let listen = self.copy_addresses(id);
        let config = NodeConfig { data_dir, listen, ..self.configs[id as usize - 1].clone() };
        let path = copy.path().join("node.toml");
        std::fs::write(&path, config.to_toml()).unwrap();
        std::fs::copy(self.file(id, "members.toml"), copy.path().join("members.toml")).unwrap();
        start(node_command(&path), copy.path().join("stderr"))
    }

    /// Makes node `id` connect to the address `to` instead of the peer address `from`. This works
    /// only before the node's first start.
    pub(crate) fn redirect(&self, id: u32, from: SocketAddr, to: SocketAddr) {
        let members = self.file(id, "members.toml");
        let (from, to) = (format!("\"{from}\""), format!("\"{to}\""));
        let text = read(&members);
        assert!(text.contains(&from), "{from} is not in {text}");
        std::fs::write(members, text.replace(&from, &to)).unwrap();
    }

    /// Replaces a node's current data with a copy.
    pub(crate) fn restore_copy(&self, copy: &tempfile::TempDir, id: u32) {
        let data_dir = &self.configs[id as usize - 1].data_dir;
        std::fs::remove_dir_all(data_dir).unwrap();
        copy_dir(&copy.path().join("data"), data_dir);
    }

    fn file(&self, id: u32, name: &str) -> PathBuf {
        self.configs[id as usize - 1].data_dir.with_file_name(name)
    }

    fn node_command(&self, id: u32) -> Command {
        node_command(&self.file(id, "node.toml"))
    }

    pub(crate) fn start(&self, id: u32, variables: &[(&str, &str)]) -> Process {
        let mut command = self.node_command(id);
        command.envs(variables.iter().copied());
        start(command, self.file(id, "stderr"))
    }

    /// Starts a node with a hard limit of `files` open files. The soft limit is lower, so the node
    /// must raise it first.
    pub(crate) fn start_with_files(&self, id: u32, files: u32) -> Process {
        let node_command = self.node_command(id);
        let mut command = Command::new("prlimit");
        command.arg(format!("--nofile={}:{files}", files / 4)).arg(node_command.get_program());
        command.args(node_command.get_args()).stdin(Stdio::null());
        start(command, self.file(id, "stderr"))
    }

    /// Returns the reason that `paxos-node diagnose` prints.
    pub(crate) fn diagnose(&self, id: u32) -> Option<api::start_error::Reason> {
        let error: Option<api::start_error::StartError> =
            serde_json::from_slice(&self.run_command(id, &["diagnose"]).stdout).unwrap();
        error.map(|error| error.reason)
    }

    /// Runs `paxos-node` with these arguments and the settings of node `id`.
    pub(crate) fn run_command(&self, id: u32, words: &[&str]) -> Output {
        self.node_command(id).args(words).output().unwrap()
    }
}

pub(crate) fn node_command(config: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_paxos-node"));
    command.arg("--config").arg(config).stdin(Stdio::null());
    command
}

pub(crate) fn start(mut command: Command, stderr_log: PathBuf) -> Process {
    command.stderr(std::fs::File::create(&stderr_log).unwrap());
    Process { child: command.spawn().unwrap(), stderr_log }
}

/// Replaces the node's `longest_lease_us` file with a named pipe, so that startup blocks until the
/// test writes to the pipe. A starting node reads this file both before and after loading its
/// journal.
pub(crate) fn hold_loading(config: &NodeConfig) -> PathBuf {
    let pipe = config.data_dir.join("longest_lease_us");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    pipe
}

/// A process that is killed at the end of its test.
pub(crate) struct Process {
    child: Child,
    stderr_log: PathBuf,
}

impl Process {
    /// Returns what the process has written to stderr so far.
    pub(crate) fn stderr_log(&self) -> String {
        read(&self.stderr_log)
    }

    pub(crate) fn is_running(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }

    fn is_paused(&self) -> bool {
        let mut threads = std::fs::read_dir(format!("/proc/{}/task", self.child.id())).unwrap();
        threads.all(|thread| {
            let status =
                thread.and_then(|thread| std::fs::read_to_string(thread.path().join("status")));
            status.is_ok_and(|status| status.contains("State:\tT"))
        })
    }

    pub(crate) fn signal(&self, name: &str) {
        let pid = self.child.id().to_string();
        let sent = Command::new("kill").args([&format!("-{name}"), &pid]).status();
        assert!(sent.unwrap().success(), "kill -{name} {pid}");
    }

    /// Waits for the process to exit. Returns its exit code and its stderr output.
    #[track_caller]
    pub(crate) fn wait_for_exit(mut self) -> (Option<i32>, String) {
        let mut status = None;
        until("the process to exit", || {
            status = self.child.try_wait().unwrap();
            status.is_some()
        });
        (status.and_then(|status| status.code()), read(&self.stderr_log))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    std::fs::set_permissions(to, std::fs::metadata(from).unwrap().permissions()).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let (kind, target) = (entry.file_type().unwrap(), to.join(entry.file_name()));
        if kind.is_dir() {
            copy_dir(&entry.path(), &target);
        } else if kind.is_file() {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap()
}
