//! Tests that a gateway stays within twice its memory limit, in a control group of that size.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use bench::groups::Group;
use ctl::local::spawn_child;
use e2e::binaries::node_binary;
use e2e::local_cluster::{TIMEOUT, start};
use test_support::wait::blocking::eventually;

use super::process::{Client, Gateway};
use crate::skipped;

const MEMORY_MIB: u64 = 64;

/// Sends the same large `SET` on many connections, one part at a time, and reads no reply.
fn send_large_requests(address: SocketAddr) {
    let request =
        format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$3000000\r\n{}\r\n", "v".repeat(3_000_000));
    let mut clients = Vec::from_iter((0..200).flat_map(|_| TcpStream::connect(address)));
    for part in request.as_bytes().chunks(64 << 10) {
        clients.retain_mut(|client| client.write_all(part).is_ok());
    }
}

fn assert_survives(name: &str, process: impl Sized, pid: u32, address: SocketAddr) {
    let group = match Group::new(name, (2 * MEMORY_MIB) << 20) {
        Ok(group) => group,
        Err(why) => return skipped(&why),
    };
    // The process must exit before its group is removed.
    let _process = process;
    std::fs::write(group.procs_path(), pid.to_string()).unwrap();
    let mut normal = Client(eventually("the gateway listens", || TcpStream::connect(address).ok()));
    normal.0.set_read_timeout(Some(TIMEOUT)).unwrap();
    normal.call("PING", "+PONG");
    send_large_requests(address);
    assert_eq!(group.kill_count(), 0);
    normal.call("PING", "+PONG");
}

#[tokio::test]
#[ignore = "needs root"]
async fn standalone_gateway_stays_within_twice_its_memory_limit() {
    let cluster = start(1, |_| {}).await;
    let node = &cluster.client_addresses()[0];
    let gateway = Gateway::start(&format!("{node} --memory {MEMORY_MIB}MiB"));
    let (pid, address) = (gateway.pid(), gateway.address());
    assert_survives("standalone", gateway, pid, address);
}

/// `paxos-node` has another allocator than `paxosctl`.
#[tokio::test]
#[ignore = "needs root"]
async fn installed_gateway_stays_within_twice_its_memory_limit() {
    let (cluster, dir) = (start(1, |_| {}).await, tempfile::tempdir().unwrap());
    let node = cluster.nodes[0].listen.client;
    // No other test uses this cluster's IP address.
    let [listen, http] = [3, 4].map(|offset| SocketAddr::new(node.ip(), node.port() + offset));
    let settings = format!(
        "cluster = 'test'\nname = 'gateway'\ndata_dir = {:?}\nhttp = '{http}'\n\
         [companion.gateway]\nlisten = '{listen}'\nhold = {{ secs = 120, nanos = 0 }}\n\
         memory_bytes = {}\n",
        dir.path(),
        MEMORY_MIB << 20
    );
    std::fs::write(dir.path().join("node.toml"), settings).unwrap();
    let access = format!("seeds = ['{node}']\nhas_tls = false\n");
    std::fs::write(dir.path().join(config::ACCESS_FILE), access).unwrap();
    let command = || {
        let mut command = Command::new(node_binary());
        command.arg("--config").arg(dir.path().join("node.toml"));
        command
    };
    assert!(command().arg("format").output().unwrap().status.success());
    let process = spawn_child(command()).unwrap();
    let pid = process.0.id();
    assert_survives("installed", process, pid, listen);
}

#[tokio::test]
async fn clients_beyond_the_memory_limit_are_rejected() {
    let cluster = start(1, |_| {}).await;
    let gateway = Gateway::start(&format!("{} --memory 4MiB", cluster.client_addresses()[0]));
    let mut clients = Vec::from_iter((0..129).map(|_| gateway.connect()));
    clients[127].call("PING", "+PONG");
    clients[128].call("PING", "-ERR max number of clients reached");
}
