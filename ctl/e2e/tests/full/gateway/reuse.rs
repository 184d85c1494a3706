//! Tests that a new client gets the upstream socket of one that has left, and nothing else of it.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use e2e::local_cluster::APP;
use test_support::wait::blocking::until;

use super::gateway_at_leader;
use super::introspection::reply_to;
use super::process::Gateway;
use crate::tls::Encrypted;

fn open_files(gateway: &Gateway) -> BTreeSet<PathBuf> {
    let descriptors = fs::read_dir(format!("/proc/{}/fd", gateway.pid())).unwrap().flatten();
    descriptors.filter_map(|entry| fs::read_link(entry.path()).ok()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn next_client_inherits_the_socket_but_no_state() {
    let Encrypted { mut cluster, ca, .. } = Encrypted::start(1).await;
    let (_, gateway) = gateway_at_leader(&mut cluster, &format!("--ca {}", ca.display())).await;
    let mut operator = gateway.connect_authenticated();
    until("a socket is reused", || {
        let mut first = gateway.connect_authenticated();
        let first_id = reply_to(&mut first, "CLIENT ID");
        reply_to(&mut first, "SELECT 3|SET secret 1|HELLO 3 SETNAME first");
        let files = open_files(&gateway);
        drop(first);
        until("the first client has left", || {
            !reply_to(&mut operator, "CLIENT LIST").contains("name=first")
        });
        let mut next = gateway.connect();
        next.call("GET secret", "-NOAUTH Authentication required.");
        let has_only_its_own_socket = open_files(&gateway).difference(&files).count() == 1;
        next.call(&format!("AUTH {} {}", APP.name, APP.password), "+OK");
        next.call("GET secret|CLIENT GETNAME", "$-1|$-1");
        assert_ne!(reply_to(&mut next, "CLIENT ID"), first_id);
        has_only_its_own_socket
    });
}
