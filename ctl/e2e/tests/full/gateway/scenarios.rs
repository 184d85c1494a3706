//! Tests that the gateway can tell a dead upstream connection from a slow node.

use std::time::Duration;

use ctl::local::metric;

use super::process::Gateway;
use crate::lab_harness::{Site, TABLE};
use e2e::local_cluster::start;

#[test]
#[ignore = "needs root"]
fn client_is_rerouted_if_only_its_upstream_drops_all_packets() {
    let Some(site) = Site::new("gwlink", 1) else { return };
    site.ctl(&site.open_inventory(), &["up", "--yes"]).expect(0);
    let gateway = Gateway::start(&format!("{}:6379", site.address("n1")));
    let [mut writer, mut subscriber] = std::array::from_fn(|_| gateway.connect());
    writer.call("INCR n", ":1");
    let ports = [&mut writer, &mut subscriber].map(|client| {
        client.send("CLIENT INFO|PING");
        let info = client.read_through("+PONG");
        let address = info.split(' ').find(|field| field.starts_with("laddr=")).unwrap();
        address.rsplit(':').next().unwrap().to_owned()
    });
    subscriber.call("SUBSCRIBE c", "*3|$9|subscribe|$1|c|:1");
    // Drop only the node's outgoing packets on these connections, so it still receives and executes
    // the write.
    let rule =
        format!("type filter hook output priority 0; tcp dport {{ {} }} drop;", ports.join(","));
    site.lab.output("n1", &format!("nft 'table {TABLE} {{ chain out {{ {rule} }}; }}'")).unwrap();
    writer.call("INCR n|PUBLISH c one", ":2|:1");
    subscriber.expect("*3|$7|message|$1|c|$3|one");
}

#[tokio::test]
async fn upstream_stays_open_while_its_node_reads_nothing() {
    let mut cluster = start(1, |_| {}).await;
    let gateway = Gateway::start(&cluster.client_addresses()[0]);
    let mut client = gateway.connect();
    client.call("PING", "+PONG");
    cluster.node(1).pause();
    let value = format!("$900000|{}", "x".repeat(900_000));
    client.send(&format!("*2|$4|ECHO|{value}"));
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(metric(gateway.http(), "paxos_gateway_moves_total").await, Some(0.0));
    cluster.node(1).resume();
    client.expect(&value);
}
