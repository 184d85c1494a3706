//! Tests that a command which covers several nodes never presents a part as the whole.

use std::net::TcpStream;

use test_support::wait::blocking::until;

use super::gateway_at_leader;
use super::introspection::reply_to;
use super::process::{Client, Gateway};
use e2e::local_cluster::{APP, TIMEOUT, TestCluster, User, start, start_with_users};

const INCOMPLETE: &str = "-INCOMPLETE";
const REJECTED: &str = "-EXECABORT";
const ONE_NODE: &str = "paxos_clients_missing:";

/// Each command that a gateway sends to all nodes, with a part of its reply in three contexts: all
/// clients can be reached; a node that has a client is paused; the command is inside `MULTI`.
const COMMANDS: &[(&str, [&str; 3])] = &[
    ("CLIENT KILL 192.0.2.1:1", ["-ERR No such client", INCOMPLETE, REJECTED]),
    ("CLIENT KILL ADDR 192.0.2.1:1", [":0|", INCOMPLETE, REJECTED]),
    ("CLIENT KILL TYPE pubsub", [":0|", INCOMPLETE, REJECTED]),
    ("CLIENT KILL MAXAGE 9999", [":0|", INCOMPLETE, REJECTED]),
    ("CLIENT KILL ID 7", [":0|", INCOMPLETE, REJECTED]),
    ("CLIENT UNBLOCK 7", [":0|", INCOMPLETE, REJECTED]),
    ("CONFIG RESETSTAT", ["+OK|", INCOMPLETE, REJECTED]),
    ("CONFIG SET slowlog-max-len 77", ["+OK|", INCOMPLETE, REJECTED]),
    ("SLOWLOG RESET", ["+OK|", INCOMPLETE, REJECTED]),
    ("INFO", ["connected_clients:", ONE_NODE, ONE_NODE]),
    ("INFO clients", ["connected_clients:", ONE_NODE, ONE_NODE]),
    // A list waits until the paused node is certain to close its clients.
    ("CLIENT LIST", ["name=operator", "name=operator", REJECTED]),
    ("CLIENT LIST TYPE normal", ["name=operator", "name=operator", REJECTED]),
];

fn connect_directly(cluster: &mut TestCluster, node: u32) -> Client {
    let stream = TcpStream::connect(cluster.node(node).listen.client).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut client = Client(stream);
    client.call("CLIENT SETNAME direct", "+OK");
    client
}

#[track_caller]
fn assert_all_are_complete(operator: &mut Client) {
    for (command, [expected, ..]) in COMMANDS {
        let reply = reply_to(operator, command);
        assert!(reply.contains(expected) && !reply.contains(INCOMPLETE), "{command}: {reply}");
    }
    until("the counts are complete", || !reply_to(operator, "INFO clients").contains(ONE_NODE));
}

#[tokio::test(flavor = "multi_thread")]
async fn each_command_for_all_nodes_is_complete_or_says_what_is_missing() {
    let mut cluster = start(3, |_| {}).await;
    let follower = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap() % 3 + 1;
    // Connect first, so that the follower's first heartbeat tells the gateway about this client.
    let mut direct = connect_directly(&mut cluster, follower);
    let (_, gateway) = gateway_at_leader(&mut cluster, "").await;
    let mut operator = gateway.connect();
    operator.call("CLIENT SETNAME operator", "+OK");

    assert_all_are_complete(&mut operator);
    assert!(reply_to(&mut operator, "CLIENT LIST").contains("name=direct"));
    direct.call("CONFIG GET slowlog-max-len", "*2|$15|slowlog-max-len|$2|77");
    for (command, [.., expected]) in COMMANDS {
        let reply = reply_to(&mut operator, &format!("MULTI|{command}|EXEC"));
        assert!(reply.contains(expected), "{command} in a transaction: {reply}");
    }

    let latest = connect_directly(&mut cluster, follower);
    cluster.node(follower).pause();
    for (command, [_, expected, _]) in COMMANDS {
        let reply = reply_to(&mut operator, command);
        let names_node = [format!("node {follower} at"), format!("node_{follower}")];
        assert!(reply.contains(expected), "{command} with a paused node: {reply}");
        assert!(
            command.contains("LIST") || names_node.iter().any(|it| reply.contains(it)),
            "{reply}"
        );
    }
    cluster.node(follower).resume();
    direct.expect_eof();
    latest.expect_eof();
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    gateway.until_metric("serving_nodes", |count| count == 3.0).await;
    assert_all_are_complete(&mut operator);

    let _direct = connect_directly(&mut cluster, follower);
    cluster.node(follower).kill();
    assert_all_are_complete(&mut operator);
}

#[tokio::test(flavor = "multi_thread")]
async fn kill_right_after_a_failover_closes_thousands_of_idle_clients_of_another_gateway() {
    const IDLE_COUNT: usize = 3_000;
    if !crate::allow_open_files(3 * IDLE_COUNT as u64) {
        return;
    }
    let password = "fedcba9876543210fedcba9876543210fedcba9876543210fedcba9876543210";
    let mut cluster = start_with_users(3, &[APP, User { name: "idle", password, ..APP }]).await;
    let (leader, workers) = gateway_at_leader(&mut cluster, "").await;
    let (_, other) = gateway_at_leader(&mut cluster, "").await;
    let connect = |gateway: &Gateway| {
        let mut client = gateway.connect();
        client.call(&format!("AUTH idle {password}"), "+OK");
        client
    };
    let clients = Vec::from_iter((0..IDLE_COUNT).map(|_| connect(&workers)));
    let mut operator = other.connect_authenticated();

    cluster.node(leader).kill();
    operator.call("CLIENT KILL USER idle", &format!(":{IDLE_COUNT}"));
    for client in clients {
        client.expect_eof();
    }
}
