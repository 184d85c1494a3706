//! Sends a standalone gateway the signals of a shutdown.

use rustix::process::Signal;

use super::process::Gateway;
use e2e::local_cluster::start;

const WAITING: &str = "for the clients to disconnect";

#[tokio::test]
async fn gateway_serves_old_and_new_connections_after_sigterm_until_it_is_idle() {
    let cluster = start(1, |_| {}).await;
    let mut gateway = Gateway::start(&cluster.client_addresses()[0]);
    let mut old = gateway.connect();
    old.call("INCR n", ":1");
    // systemd sends both signals to a login session, and a wrapper may forward another one.
    gateway.terminate();
    gateway.signal(Signal::HUP);
    gateway.wait_for_log(WAITING);
    gateway.terminate();
    // This takes longer than an idle gateway waits.
    old.call("BLPOP nothing 3", "*-1");
    gateway.connect().call("INCR n", ":2");
    old.call("INCR n", ":3");
    drop(old);
    assert_eq!(gateway.exit_code(), Some(0));
}

#[tokio::test]
async fn ctrl_c_stops_a_gateway_that_waits_for_its_clients() {
    let cluster = start(1, |_| {}).await;
    let mut gateway = Gateway::start(&cluster.client_addresses()[0]);
    let mut client = gateway.connect();
    client.call("INCR n", ":1");
    gateway.terminate();
    gateway.wait_for_log(WAITING);
    gateway.signal(Signal::INT);
    assert_eq!(gateway.exit_code(), Some(0));
    client.expect_eof();
}
