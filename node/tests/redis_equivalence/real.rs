//! A `redis-server` that runs for the duration of a test.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::frames;
use crate::addresses::own_address;

/// Timeout for startup and for each reply. Passing tests need much less.
const TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) struct Real {
    child: Child,
    address: SocketAddr,
    _dir: tempfile::TempDir,
}

impl Real {
    /// Starts Redis 8.0, which is the version that the nodes report.
    pub(crate) fn start() -> Option<Real> {
        Real::start_named("redis-8.0")
    }

    /// Starts a server installed by `ctl/xtask/scripts/servers`. If it is not installed, prints a
    /// message to stderr and returns `None`.
    pub(crate) fn start_named(name: &str) -> Option<Real> {
        Real::start_with(name, &[])
    }

    #[expect(clippy::print_stderr, reason = "the developer must see which tests were skipped")]
    pub(crate) fn start_with(name: &str, options: &[&str]) -> Option<Real> {
        let mut directories = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
        let root = directories.find(|directory| directory.join("Cargo.lock").exists()).unwrap();
        let address = SocketAddr::from((own_address(), 7378));
        let dir = tempfile::tempdir().unwrap();
        let child = Command::new(root.join(format!("target/servers/{name}/bin/redis-server")))
            .args(["--bind", &address.ip().to_string(), "--port", &address.port().to_string()])
            .args(["--save", "", "--appendonly", "no", "--databases", "16"])
            .args(["--enable-debug-command", "yes", "--dir"])
            .arg(dir.path())
            .args(options)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn();
        let mut real = match child {
            Ok(child) => Real { child, address, _dir: dir },
            Err(error) => {
                eprintln!("skipped: no {name} ({error}); run `ctl/xtask/scripts/servers {name}`");
                return None;
            }
        };
        real.wait_until_it_listens();
        // Disable active expiry. Otherwise, Redis would remove expired keys on a timer, at a
        // different point in each run.
        let mut connection = real.connect();
        connection.send(&[["DEBUG", "SET-ACTIVE-EXPIRE", "0"].map(Vec::from).to_vec()]);
        assert_eq!(connection.receive(), b"+OK\r\n");
        Some(real)
    }

    fn wait_until_it_listens(&mut self) {
        let (address, deadline) = (self.address, Instant::now() + TIMEOUT);
        while TcpStream::connect(address).is_err() {
            assert_eq!(self.child.try_wait().unwrap(), None, "redis-server on {address} exited");
            assert!(Instant::now() < deadline, "redis-server is not listening on {address}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(crate) fn connect(&self) -> Connection {
        let stream = TcpStream::connect(self.address()).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Connection { stream, buffer: Vec::new() }
    }
}

impl Drop for Real {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(crate) struct Connection {
    stream: TcpStream,
    buffer: Vec<u8>,
}

impl Connection {
    pub(crate) fn send(&mut self, commands: &[Vec<Vec<u8>>]) {
        let bytes: Vec<u8> = commands.iter().flat_map(|command| frames::request(command)).collect();
        self.stream.write_all(&bytes).unwrap();
    }

    /// Returns the bytes of one complete reply.
    pub(crate) fn receive(&mut self) -> Vec<u8> {
        loop {
            if let Some(length) = frames::length(&self.buffer) {
                return self.buffer.drain(..length).collect();
            }
            let mut piece = [0; 64 * 1024];
            let count = self.stream.read(&mut piece).expect("redis-server replies");
            assert_ne!(count, 0, "redis-server closed the connection");
            self.buffer.extend_from_slice(&piece[..count]);
        }
    }

    /// Sends bytes that make the server close the connection. Returns everything that came back.
    pub(crate) fn raw(mut self, bytes: &[u8]) -> Vec<u8> {
        // Ignore errors: the server may close the connection before it has read everything. The
        // test still checks its earlier replies.
        let _ = self.stream.write_all(bytes);
        let mut reply = Vec::new();
        let mut piece = [0; 4096];
        loop {
            match self.stream.read(&mut piece) {
                Ok(0) => return reply,
                Ok(count) => reply.extend_from_slice(&piece[..count]),
                Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => return reply,
                Err(error) => panic!("redis-server did not close the connection: {error}"),
            }
        }
    }
}
