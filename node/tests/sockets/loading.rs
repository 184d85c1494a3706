//! Tests that a node reserves its ports before it loads its data, and accepts clients only
//! afterward.

use std::fs;
use std::io::{ErrorKind, Write};
use std::net::{TcpListener, TcpStream};

use super::ask;
use crate::processes::{Site, hold_loading};
use test_support::wait::blocking::until;

#[test]
#[ignore = "slow"]
fn port_in_use_fails_startup_before_the_disk_is_read() {
    let site = Site::format();
    hold_loading(&site.configs[0]);
    let listen = site.configs[0].listen.clone();
    for (address, setting) in
        [(listen.client, "client"), (listen.peer, "peer"), (listen.http, "http")]
    {
        let taken = TcpListener::bind(address).unwrap();
        let (status, output) = site.start(1, &[]).wait_for_exit();
        assert_eq!(status, Some(1), "{output}");
        let named = format!("{address} (listen.{setting} in node.toml");
        assert!(output.contains(&named) && output.contains("in use"), "{output}");
        drop(taken);
    }
}

#[test]
fn loading_node_refuses_connections_and_its_health_checks_say_why() {
    let site = Site::format();
    let pipe = hold_loading(&site.configs[0]);
    let address = site.configs[0].listen.client;
    let nodes = [1, 2, 3].map(|id| site.start(id, &[]));
    let admin = || String::from_utf8(site.run_command(1, &["admin", "status"]).stderr).unwrap();
    until("the node to start loading", || admin().contains("this node is loading for "));

    assert_eq!(TcpStream::connect(address).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    let endpoint = |endpoint: &str| {
        let output = site.run_command(1, &["get", endpoint]);
        (output.status.success(), String::from_utf8(output.stdout).unwrap())
    };
    let (is_healthy, healthz) = endpoint("/healthz");
    assert!(is_healthy && healthz.starts_with("ok: loading for "), "{healthz}");
    let (is_ready, readyz) = endpoint("/readyz");
    assert!(!is_ready && readyz.starts_with("not ready: loading for "), "{readyz}");

    // The node reads this path again, so remove the pipe before releasing the first read.
    let mut writer = fs::File::options().write(true).open(&pipe).unwrap();
    fs::remove_file(&pipe).unwrap();
    writer.write_all(b"0\nversion 2\n").unwrap();
    drop(writer);
    until("the node serves clients", || ask(address, b"PING\r\n").as_deref() == Some("+PONG\r\n"));
    drop(nodes);
}
