//! A lab whose inventory has nodes, gateways and a monitor, and the clients that use it.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc::{self, TryRecvError};

use redis::Commands;
use rustix::process::{Pid, Signal, kill_process};
use test_support::wait::blocking::{eventually, until};

use crate::lab_harness::{CommandOutput, Releases, Site};

pub(crate) const AS_NOBODY: &str = "setpriv --reuid 65534 --regid 65534 --clear-groups";
pub(crate) const AMTOOL: &str = "amtool --alertmanager.url=http://127.0.0.1:7387";

pub(crate) struct System {
    pub(crate) releases: Releases,
    /// The inventory without its hosts.
    pub(crate) head: String,
}

impl System {
    pub(crate) fn of(site: Site) -> System {
        let releases = Releases::of(site);
        let text = fs::read_to_string(&releases.inventory).unwrap();
        System { head: text.split_once("[[host]]").unwrap().0.to_owned(), releases }
    }

    pub(crate) fn site(&self) -> &Site {
        &self.releases.site
    }

    pub(crate) fn write_inventory(&self, node_ids: &[u32], services: &str) {
        let node = |id| {
            let address = self.site().address(&format!("n{id}"));
            format!("[[host]]\nname = 'n{id}'\nid = {id}\naddress = '{address}'\n")
        };
        let nodes = String::from_iter(node_ids.iter().map(node));
        fs::write(&self.releases.inventory, format!("{}{nodes}{services}", self.head)).unwrap();
    }

    /// Returns the inventory table for a gateway that this machine can connect to.
    pub(crate) fn gateway(&self, name: &str, host: &str) -> String {
        let address = self.site().address(host);
        format!(
            "[[gateway]]\nname = '{name}'\naddress = '{address}'\nlisten = '0.0.0.0'\nclient_port = 7382\n"
        )
    }

    /// Returns the inventory table for a monitor. The test can append more keys.
    pub(crate) fn monitor(&self, host: &str) -> String {
        format!("[monitoring.host]\naddress = '{}'\n", self.site().address(host))
    }

    /// Drops all packets that `host` sends to this port on any machine, until [`System::unblock`]
    /// is called.
    pub(crate) fn block(&self, host: &str, port: u16) {
        let chain =
            format!("chain out {{ type filter hook output priority 0; tcp dport {port} drop; }};");
        self.sh(host, &format!("nft 'table inet blocked {{ {chain} }}'"));
    }

    pub(crate) fn unblock(&self, host: &str) {
        self.sh(host, "nft delete table inet blocked");
    }

    pub(crate) fn ctl(&self, words: &str) -> CommandOutput {
        self.site().ctl(&self.releases.inventory, &Vec::from_iter(words.split(' ')))
    }

    /// Waits until `status -o wide` reports a healthy cluster and contains all `words`.
    #[track_caller]
    pub(crate) fn await_status(&self, words: &[&str]) {
        self.site().until_shown(&self.releases.inventory, &["status", "-o", "wide"], 0, words);
    }

    /// Like [`System::await_status`], for a degraded cluster.
    #[track_caller]
    pub(crate) fn await_degraded(&self, words: &[&str]) {
        self.site().until_shown(&self.releases.inventory, &["status", "-o", "wide"], 12, words);
    }

    pub(crate) fn sh(&self, host: &str, script: &str) -> String {
        self.site().lab.output(host, script).unwrap()
    }

    /// Waits until the gateway on `host` serves requests, and returns a connection to it.
    pub(crate) fn connect(&self, host: &str) -> redis::Connection {
        let client = redis::Client::open((self.site().address(host), 7382)).unwrap();
        eventually("the gateway serves", || {
            let mut connection = client.get_connection().ok()?;
            connection.exists::<_, bool>("k").ok().map(|_| connection)
        })
    }

    pub(crate) fn gateway_data_dir(&self) -> String {
        format!("/var/lib/paxos-{}-gateway", self.site().lab.name())
    }

    /// Returns whether an unrelated account (`nobody`) gets a reply on the Unix socket of the
    /// gateway on `host`.
    pub(crate) fn socket_responds(&self, host: &str) -> bool {
        let ping = format!("redis-cli -s {}/redis.sock PING", self.gateway_data_dir());
        self.sh(host, &format!("{AS_NOBODY} {ping} || true")).contains("PONG")
    }

    /// Runs `work` while queue jobs are pushed through one host's gateway and popped through the
    /// other's. Any error fails the test.
    pub(crate) fn with_queue(&self, hosts: [&str; 2], work: impl FnOnce()) {
        let [mut producer, mut worker] = hosts.map(|host| self.connect(host));
        let (works, has_ended) = mpsc::channel::<()>();
        let queue = std::thread::spawn(move || {
            let mut job = 0;
            while has_ended.try_recv() == Err(TryRecvError::Empty) {
                job += 1;
                assert_eq!(producer.rpush::<_, _, u32>("jobs", job).unwrap(), 1);
                assert_eq!(worker.blpop::<_, (String, u32)>("jobs", 5.0).unwrap().1, job);
                std::thread::sleep(std::time::Duration::from_millis(10));
            }
            job
        });
        work();
        drop(works);
        crate::show(&format!("{} jobs went through the gateways", queue.join().unwrap()));
    }

    pub(crate) fn monitor_data_dir(&self) -> String {
        format!("/var/lib/paxos-{}-monitor", self.site().lab.name())
    }

    /// Returns the command that runs `amtool` on the monitor's host, with the monitor's password.
    pub(crate) fn amtool(&self) -> String {
        format!("{AMTOOL} --http.config.file={}/client.yml", self.monitor_data_dir())
    }

    pub(crate) fn open_tunnel(&self, component: &str) -> Tunnel {
        let mut command =
            self.site().command(&self.releases.inventory, &["monitor", "page", component]);
        let mut paxosctl = command.stderr(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(paxosctl.stderr.as_mut().unwrap()).read_line(&mut line).unwrap();
        let url = line.split(' ').find_map(|word| word.strip_prefix("http://")).expect(&line);
        let (address, path) = url.split_at(url.find('/').unwrap_or(url.len()));
        let tunnel = Tunnel { paxosctl, address: address.to_owned(), path: path.to_owned() };
        until("the tunnel is open", || TcpStream::connect(address).is_ok());
        tunnel
    }
}

pub(crate) struct Tunnel {
    paxosctl: Child,
    pub(crate) address: String,
    pub(crate) path: String,
}

impl Tunnel {
    /// Runs `amtool` on this machine, without a password.
    pub(crate) fn amtool(&self, args: &[&str]) -> Output {
        let url = format!("--alertmanager.url=http://{}", self.address);
        Command::new("amtool").arg(url).args(args).output().unwrap()
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.paxosctl), Signal::INT);
        let _ = self.paxosctl.wait();
    }
}
