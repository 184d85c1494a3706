//! Tests, with real sockets, what becomes of commands whose clients give up. The node's simulator
//! has many more cases.

use std::net::TcpStream;

use rustix::process::Signal;
use test_support::wait::until;

use super::process::Client;
use super::{gateway_at_leader, until_blocked};
use e2e::local_cluster::{TIMEOUT, TestCluster, default_timeouts, start};

fn connect_directly(cluster: &mut TestCluster, id: u32) -> Client {
    Client(TcpStream::connect(cluster.node(id).listen.client).unwrap())
}

/// When the gateway resumes, the reply has been waiting for longer than the disconnect.
#[tokio::test]
async fn job_that_was_popped_while_the_gateway_was_frozen_is_put_back() {
    let mut cluster = start(1, |_| {}).await;
    let (leader, gateway) = gateway_at_leader(&mut cluster, "").await;
    let mut worker = gateway.connect();
    worker.send("BRPOP jobs 0");
    until_blocked(&cluster, 1).await;
    gateway.signal(Signal::STOP);
    until("the gateway is frozen", async || {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", gateway.pid())).unwrap();
        stat.contains(") T ")
    })
    .await;
    let mut producer = connect_directly(&mut cluster, leader);
    producer.call("RPUSH jobs job", ":1");
    until("the job is popped", async || {
        producer.send("LLEN jobs|PING");
        producer.read_through("+PONG").starts_with(":0")
    })
    .await;
    drop(worker);
    gateway.signal(Signal::CONT);
    connect_directly(&mut cluster, leader).call("BRPOP jobs 60", "*2|$4|jobs|$3|job");
}

#[tokio::test]
async fn writes_that_waited_in_an_outage_never_start() {
    let mut cluster = start(2, default_timeouts).await;
    let (leader, gateway) = gateway_at_leader(&mut cluster, "").await;
    let [mut early, mut late] = [(); 2].map(|()| gateway.connect());
    early.call("SET n 0", "+OK");
    // The frozen gateway misses the start of the outage, so it sends this write to the node.
    gateway.signal(Signal::STOP);
    cluster.node(3 - leader).pause();
    let http = cluster.node(leader).listen.http.to_string();
    until("the node has lost its majority", async || {
        monitoring::http::get(&http, "/readyz", TIMEOUT).await.unwrap().code == 503
    })
    .await;
    early.send("INCR n");
    gateway.signal(Signal::CONT);
    gateway.until_metric("serving_nodes", |count| count == 0.0).await;
    late.send("INCR n");
    late.expect_eof();
    cluster.node(3 - leader).resume();
    early.expect_eof();
    gateway.connect().call("GET n", "$1|0");
}
