//! Tests that `call` and `import` try the other nodes if the first one is unreachable or cannot
//! serve the command.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::thread;

use crate::inventory;
use crate::lab_harness::CommandOutput;

/// Starts a server that replies to the first request of each connection with `reply`, and then
/// closes the connection. A `PING` does not count as a request. Returns its port.
fn server(ip: &str, reply: &'static str) -> u16 {
    let listener = TcpListener::bind((ip, 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let mut request = [0; 1024];
            let length = stream.read(&mut request).unwrap();
            if request[..length].ends_with(b"PING\r\n") {
                stream.write_all(b"+PONG\r\n").unwrap();
                assert!(stream.read(&mut request).unwrap() > 0);
            }
            stream.write_all(reply.as_bytes()).unwrap();
        }
    });
    port
}

/// Runs `paxosctl` for a cluster whose two nodes have these client ports.
fn paxosctl(ports: [u16; 2], args: &[&str]) -> CommandOutput {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("mine.toml");
    let mut text = "schema = 1\ncluster.name = \"demo\"\nsecurity.clients = \"open\"\n".to_owned();
    for (id, port) in (1..).zip(ports) {
        text += &format!(
            "[[host]]\nname = \"n{id}\"\nid = {id}\naddress = \"127.0.0.{id}\"\n\
             client_port = {port}\ndeploy_dir = \"/opt/n{id}\"\ndata_dir = \"/srv/n{id}\"\n"
        );
    }
    std::fs::write(&path, text).unwrap();
    inventory::paxosctl(&[&["-i", path.to_str().unwrap()], args].concat())
}

const NO_LEADER: &str =
    "-CLUSTERDOWN This node reaches no leader, the command was not executed\r\n";

#[test]
fn call_tries_the_next_node_only_if_the_command_was_not_executed() {
    let good = server("127.0.0.2", "+OK\r\n");
    let set = ["call", "SET", "k", "v"];
    let full = "-ERR max number of clients reached\r\n";
    for reply in [NO_LEADER, full] {
        let output = paxosctl([server("127.0.0.1", reply), good], &set).expect(0);
        assert_eq!(output.stdout, "OK\n");
    }
    let output = paxosctl([server("127.0.0.1", NO_LEADER), server("127.0.0.2", NO_LEADER)], &set);
    output.expect(5).prints("CLUSTERDOWN").prints("the command was not executed");
    // The first node received the command but sends no reply. That node may have executed it, so
    // `paxosctl` must not retry on another node.
    paxosctl([server("127.0.0.1", ""), good], &set).expect(11).prints("the outcome is unknown");
}

#[test]
fn call_skips_a_node_that_accepts_connections_while_it_dies() {
    let dying = TcpListener::bind("127.0.0.1:0").unwrap();
    let ports = [dying.local_addr().unwrap().port(), server("127.0.0.2", "+OK\r\n")];
    thread::spawn(move || dying.accept().unwrap().0.read(&mut [0]));
    assert_eq!(paxosctl(ports, &["call", "SET", "k", "v"]).expect(0).stdout, "OK\n");
}

#[test]
fn import_uses_another_node_if_the_first_is_unreachable() {
    let empty = server("127.0.0.2", ":0\r\n");
    // Nothing listens on port 1. `import` contacts the cluster before the Redis server, so an error
    // about Redis shows that it reached the second node.
    let output = paxosctl([1, empty], &["import", "redis://127.0.0.1:1"]);
    output.expect(4).prints("cannot connect to the Redis server");
}
