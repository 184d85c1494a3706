//! Tests that a wrong address or option makes the gateway exit at startup with a message that
//! explains the fix.

use std::time::SystemTime;

use deploy::artifacts::certificates::Authority;

use super::process::Gateway;
use crate::tls::{Encrypted, issue};
use e2e::local_cluster::start;

fn assert_fails(mut gateway: Gateway, cause: &str, hint: &str) {
    assert_eq!(gateway.exit_code(), Some(2));
    let log_file = gateway.log();
    let (error, hints) =
        log_file.split_once("error[USAGE]").unwrap().1.split_once("hint:").unwrap();
    assert!(error.contains(cause) && hints.contains(hint), "no {cause:?} with {hint:?}");
}

#[tokio::test]
async fn wrong_addresses_are_explained() {
    let [one, other] = [start(1, |_| {}).await, start(1, |_| {}).await];
    let config::Listen { client, peer, http, .. } = one.nodes[0].listen;
    let own = client.ip();
    let two_clusters = Gateway::start(&format!("{client} {}", other.nodes[0].listen.client));
    let closing = Gateway::start(&peer.to_string());
    for (gateway, cause, hint) in [
        (Gateway::start(&http.to_string()), "does not come from the client port", "other ports"),
        (Gateway::start(&format!("{client} --tls")), "does not speak TLS", "omit --tls"),
        (Gateway::start_with(&[], &format!("{client} --listen {client}")), "in use", "--listen"),
        (
            Gateway::start_with(&[], &format!("{own}:7378 --listen {own}:7378")),
            "address of this gateway",
            "--listen",
        ),
    ] {
        assert_fails(gateway, cause, hint);
    }
    assert!(
        two_clusters
            .wait_for_log("belongs to another cluster")
            .contains("only nodes of one cluster")
    );
    closing.wait_for_log("client port");
}

#[tokio::test]
async fn wrong_tls_options_are_explained() {
    let site = Encrypted::start(1).await;
    let (node, directory) = (site.cluster.nodes[0].listen.client, site.cluster.dir.path());
    let other = directory.join("other.pem");
    Authority::create(&other, &other.with_extension("key"), SystemTime::now()).unwrap();
    site.reload(&issue(directory, "db.example", 0), false).unwrap();
    let with = |options: &str| Gateway::start(&format!("{node} {options}"));
    for (gateway, cause, hint) in [
        (with(""), "accepts only TLS", "add --ca FILE"),
        (with("--tls"), "not signed by a trusted CA", "--ca FILE"),
        (with(&format!("--ca {}", other.display())), "CA", "--ca FILE"),
        (with(&format!("--ca {}", site.ca.display())), "is not valid for 127.", "tls.names"),
    ] {
        assert_fails(gateway, cause, hint);
    }
}
