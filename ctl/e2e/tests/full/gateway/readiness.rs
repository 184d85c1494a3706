//! Tests that `/readyz` and the nodes tell when a standalone gateway's old connections work, but its
//! new ones do not.

use std::fs;
use std::net::TcpStream;
use std::time::SystemTime;

use config::NodeConfig;
use deploy::artifacts::certificates::Authority;
use test_support::wait::until;

use super::process::Gateway;
use crate::tls::{Encrypted, issue};
use e2e::local_cluster::{TIMEOUT, TestCluster, start, status_of};

async fn readiness(gateway: &Gateway) -> (u16, String) {
    let response = monitoring::http::get(&gateway.http().to_string(), "/readyz", TIMEOUT).await;
    response.map(|response| (response.code, response.text)).unwrap()
}

/// Returns the causes that the gateways have reported to the first node.
async fn reported(cluster: &TestCluster) -> Vec<Option<&'static str>> {
    let gateways = status_of(cluster, 1).await.standalone_gateways;
    gateways.iter().map(|gateway| gateway.obstacle.map(|obstacle| obstacle.cause())).collect()
}

pub(super) async fn until_not_ready(gateway: &Gateway, cluster: &TestCluster, cause: &str) {
    until(cause, async || {
        let (code, text) = readiness(gateway).await;
        let is_reported = matches!(reported(cluster).await[..], [Some(it)] if it.contains(cause));
        code == 503 && text.contains(cause) && is_reported
    })
    .await;
}

pub(super) async fn until_ready(gateway: &Gateway, cluster: &TestCluster) {
    let is_ready = async || readiness(gateway).await.0 == 200 && reported(cluster).await == [None];
    until("the gateway is ready", is_ready).await;
}

async fn encrypted_gateway() -> (Encrypted, Gateway) {
    let site = Encrypted::start(1).await;
    let node = site.cluster.nodes[0].listen.client;
    let gateway = Gateway::start(&format!("{node} --ca {}", site.ca.display()));
    until_ready(&gateway, &site.cluster).await;
    (site, gateway)
}

#[tokio::test]
async fn gateway_with_the_old_ca_is_not_ready_until_its_file_is_replaced() {
    let (site, gateway) = encrypted_gateway().await;
    let (cluster, new) = (&site.cluster, tempfile::tempdir().unwrap());
    let mut old_client = gateway.connect_authenticated();
    let new_ca = new.path().join("ca.pem");
    Authority::create(&new_ca, &new_ca.with_extension("key"), SystemTime::now()).unwrap();
    site.reload(&issue(new.path(), &cluster.spec.address.to_string(), 0), false).unwrap();
    // A file that is being rewritten changes nothing.
    fs::write(&site.ca, "").unwrap();
    until_not_ready(&gateway, cluster, "does not trust the CA").await;
    gateway.until_metric("serving_nodes", |count| count == 0.0).await;
    old_client.call("INCR n", ":1");

    fs::copy(new_ca, &site.ca).unwrap();
    until_ready(&gateway, cluster).await;
    gateway.connect_authenticated().call("INCR n", ":2");
    old_client.call("INCR n", ":3");
}

#[tokio::test]
async fn idle_gateway_names_a_wrong_certificate_and_dropped_tls() {
    let (site, gateway) = encrypted_gateway().await;
    let (cluster, node) = (&site.cluster, &site.cluster.nodes[0]);
    site.reload(&issue(cluster.dir.path(), "db.example", 0), false).unwrap();
    until_not_ready(&gateway, cluster, "not in the nodes' certificates").await;
    site.reload(&issue(cluster.dir.path(), &cluster.spec.address.to_string(), 400), false).unwrap();
    until_not_ready(&gateway, cluster, "expired").await;
    let config = NodeConfig { tls: None, ..NodeConfig::load(node.config_path()).unwrap() };
    fs::write(node.config_path(), config.to_toml()).unwrap();
    node.command("admin reload").unwrap();
    until_not_ready(&gateway, cluster, "it uses TLS, but the nodes do not").await;
}

#[tokio::test]
async fn gateway_is_not_ready_while_its_node_is_at_the_client_limit() {
    let cluster = start(1, |spec| spec.behaviour.connections_max = 4).await;
    let (node, ca) = (cluster.nodes[0].listen.client, cluster.dir.path().join("ca.pem"));
    Authority::create(&ca, &ca.with_extension("key"), SystemTime::now()).unwrap();
    let mut config = NodeConfig::load(cluster.nodes[0].config_path()).unwrap();
    config.tls = Some(issue(cluster.dir.path(), &node.ip().to_string(), 0).settings(true));
    fs::write(cluster.nodes[0].config_path(), config.to_toml()).unwrap();
    cluster.nodes[0].command("admin reload").unwrap();
    // The node lists the two as one entry, as long as they report the same.
    let gateways =
        [format!("{node}"), format!("{node} --ca {}", ca.display())].map(|it| Gateway::start(&it));
    for gateway in &gateways {
        until_ready(gateway, &cluster).await;
    }
    let held = [(); 4].map(|()| TcpStream::connect(node).unwrap());
    for gateway in &gateways {
        until_not_ready(gateway, &cluster, "the nodes at their client limit").await;
    }
    drop(held);
    until_ready(&gateways[1], &cluster).await;
}
