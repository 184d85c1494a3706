//! A real `paxosctl gateway` process, and a client that compares its replies byte for byte.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use ctl::local::{self, ChildProcess, spawn_child};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::NamedTempFile;
use test_support::wait::blocking::eventually;

use e2e::binaries::paxosctl_binary;
use e2e::local_cluster::{PASSWORD, TIMEOUT};

pub(crate) struct Gateway {
    process: ChildProcess,
    log_file: NamedTempFile,
}

impl Gateway {
    /// Starts a gateway on free ports. It queues requests for up to two minutes while the cluster
    /// is unavailable, which matches the test timeout.
    pub(crate) fn start(arguments: &str) -> Gateway {
        Gateway::start_with(&[], &format!("{arguments} --listen 127.0.0.1:0 --hold 2m"))
    }

    /// `limits` are `prlimit` options. The process runs without an inventory or `HOME`, in a
    /// read-only working directory.
    pub(crate) fn start_with(limits: &[&str], arguments: &str) -> Gateway {
        Gateway::start_binary(paxosctl_binary(), limits, arguments)
    }

    pub(crate) fn start_binary(paxosctl: &str, limits: &[&str], arguments: &str) -> Gateway {
        let log_file = NamedTempFile::new().unwrap();
        let mut command = Command::new("prlimit");
        command.args(limits).args([paxosctl, "gateway", "--http=127.0.0.1:0"]);
        command.args(arguments.split_whitespace());
        command.env_clear().current_dir("/proc").stderr(log_file.reopen().unwrap());
        Gateway { process: spawn_child(command).unwrap(), log_file }
    }

    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(&self.log_file).unwrap()
    }

    /// Waits for `text` to appear in the log, and returns the rest of that line.
    #[track_caller]
    pub(crate) fn wait_for_log(&self, text: &str) -> String {
        eventually(text, || Some(self.log().split_once(text)?.1.split_once('\n')?.0.to_owned()))
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.wait_for_log("listening for clients at ").split(' ').next().unwrap().parse().unwrap()
    }

    pub(crate) fn http(&self) -> SocketAddr {
        self.wait_for_log("serving HTTP endpoints at ").parse().unwrap()
    }

    pub(crate) async fn http_status(&self, path: &str) -> u16 {
        monitoring::http::get(&self.http().to_string(), path, TIMEOUT).await.unwrap().code
    }

    pub(crate) async fn until_metric(&self, name: &str, is_wanted: impl Fn(f64) -> bool) {
        let (http, name) = (self.http(), format!("paxos_gateway_{name}"));
        test_support::wait::until(&name, async || {
            local::metric(http, &name).await.is_some_and(&is_wanted)
        })
        .await;
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.0.id()
    }

    pub(crate) fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process.0), signal).unwrap();
    }

    pub(crate) fn exit_code(&mut self) -> Option<i32> {
        eventually("the gateway exits", || self.process.0.try_wait().unwrap()).code()
    }

    pub(crate) fn connect(&self) -> Client {
        let stream = TcpStream::connect(self.address()).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Client(stream)
    }

    pub(crate) fn connect_authenticated(&self) -> Client {
        let mut client = self.connect();
        client.call(&format!("AUTH app {PASSWORD}"), "+OK");
        client
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        crate::show(&format!("gateway log:\n{}", self.log()));
    }
}

/// A raw RESP client. In all arguments and results, `|` stands for CRLF.
pub(crate) struct Client(pub(crate) TcpStream);

impl Client {
    pub(crate) fn send(&mut self, lines: &str) {
        self.0.write_all((lines.replace('|', "\r\n") + "\r\n").as_bytes()).unwrap();
    }

    #[track_caller]
    pub(crate) fn expect(&mut self, lines: &str) {
        let expected = lines.replace('|', "\r\n") + "\r\n";
        let mut received = String::new();
        let result = (&self.0).take(expected.len() as u64).read_to_string(&mut received);
        assert!(received == expected, "{received:.300} instead of {lines:.300} ({result:?})");
    }

    #[track_caller]
    pub(crate) fn call(&mut self, commands: &str, replies: &str) {
        self.send(commands);
        self.expect(replies);
    }

    /// Reads and returns all lines up to and including `last`.
    pub(crate) fn read_through(&mut self, last: &str) -> String {
        let mut received = String::new();
        while !received.ends_with(&format!("{last}\r\n")) {
            assert_eq!((&self.0).take(1).read_to_string(&mut received).unwrap(), 1, "{received}");
        }
        received.replace("\r\n", "|")
    }

    /// Sets the key `large` to a 900 KB value, and returns the reply expected from `GET large`.
    pub(crate) fn set_large(&mut self) -> String {
        let value = format!("$900000|{}", "123456789".repeat(100_000));
        self.call(&format!("*3|$3|SET|$5|large|{value}"), "+OK");
        value
    }

    /// Checks that the gateway closes the connection cleanly, without more data and without a
    /// reset.
    #[track_caller]
    pub(crate) fn expect_eof(self) {
        assert_eq!(std::io::read_to_string(self.0).unwrap(), "");
    }
}
