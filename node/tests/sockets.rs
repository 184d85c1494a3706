//! Tests real nodes over real sockets, checking every byte of the replies. If `redis-server` is
//! installed, some tests also compare them with its replies.

mod diagnostics;
mod few_files;
mod half_closed;
mod limits;
mod loading;
mod planned_stop;
mod topology;
mod waiting;

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};

use crate::processes::{Process, STEP_TIMEOUT, Site};
use test_support::wait::blocking::until;

const WRITE: &[u8] = b"SET leader found\r\n";

/// Three running nodes and the leader's id.
struct Cluster {
    site: Site,
    nodes: [Option<Process>; 3],
    leader: u32,
}

impl Cluster {
    /// Starts the nodes with longer timeouts than the default, because other tests compete for the
    /// CPU.
    fn start(site: Site) -> Cluster {
        Cluster::start_with(site, |site, id| site.start(id, &[]))
    }

    fn start_with(mut site: Site, start: impl Fn(&Site, u32) -> Process) -> Cluster {
        for id in 1..=3 {
            let behaviour = &mut site.configs[id as usize - 1].behaviour;
            (behaviour.silence_ms, behaviour.stalled_ms) = (3_000, 3_000);
            site.write_config(id);
        }
        let nodes = [1, 2, 3].map(|id| Some(start(&site, id)));
        for config in &site.configs {
            let has_leader = |reply: String| reply == "+OK\r\n" || reply.starts_with("-MOVED ");
            until("a leader on each node", || {
                ask(config.listen.client, WRITE).is_some_and(has_leader)
            });
            // `CLUSTER` replies come from the node's last published status, which may predate the
            // write above, so wait until that status has been updated.
            until("a status with the leader and all peers", || {
                let status = text(config.listen.client, "CLUSTER INFO\r\nCLUSTER NODES");
                status.contains("cluster_state:ok") && !status.contains("disconnected")
            });
        }
        let leader = wait_for_leader(&site);
        Cluster { site, nodes, leader }
    }

    fn client_address(&self, id: u32) -> SocketAddr {
        self.site.configs[id as usize - 1].listen.client
    }

    fn leader_address(&self) -> SocketAddr {
        self.client_address(self.leader)
    }

    /// Returns a follower's reply to a client that half-closes its connection.
    fn half_closed(&self, bytes: &[u8]) -> Vec<u8> {
        half_closed(self.client_address(self.follower()), bytes)
    }

    fn follower(&self) -> u32 {
        self.leader % 3 + 1
    }
}

/// Waits until a node executes a write and reports itself as the master. Returns that node's id.
fn wait_for_leader(site: &Site) -> u32 {
    let mut leader = 0;
    until("a leader", || {
        let leads = |id: &u32| {
            let address = site.configs[*id as usize - 1].listen.client;
            ask(address, WRITE).as_deref() == Some("+OK\r\n")
                && text(address, "CLUSTER NODES").contains("myself,master")
        };
        leader = (1..=3).find(leads).unwrap_or(0);
        leader != 0
    });
    leader
}

fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(STEP_TIMEOUT)).unwrap();
    stream
}

/// Sends one line, and returns one line of the reply. Returns `None` if no node is listening yet.
fn ask(address: SocketAddr, line: &[u8]) -> Option<String> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(STEP_TIMEOUT)).ok()?;
    stream.write_all(line).ok()?;
    Some(read_line(&mut stream))
}

fn read_line(stream: &mut TcpStream) -> String {
    let mut line = Vec::new();
    let mut byte = [0];
    while !line.ends_with(b"\r\n") && stream.read(&mut byte).is_ok_and(|count| count == 1) {
        line.push(byte[0]);
    }
    String::from_utf8(line).unwrap()
}

/// Sends `bytes`, half-closes the connection like `nc -N`, and reads until EOF.
fn half_closed(address: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let mut stream = connect(address);
    stream.write_all(bytes).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut reply = Vec::new();
    stream.read_to_end(&mut reply).unwrap();
    reply
}

/// Returns the complete reply to one command.
fn text(address: SocketAddr, command: &str) -> String {
    String::from_utf8(half_closed(address, format!("{command}\r\n").as_bytes())).unwrap()
}
