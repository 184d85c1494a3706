//! Tests that one user cannot use up the sessions that other users need.

use store::UserId;
use store::resp::gateway::{Request, SessionId};

use super::chunks::upstream::settle;
use super::cluster::Cluster;
use super::upstreams::Upstream;
use super::users::with_user;

/// Fills each store's session table with sessions of the user `app`. Sending them all through the
/// log would take too long.
fn take_all_sessions(cluster: &mut Cluster) {
    cluster.wait(200);
    let mut store = cluster.nodes[0].data.store.clone();
    for id in 100..85_000 {
        let _ = store.open_session(SessionId(id), UserId(1));
    }
    for node in &mut cluster.nodes {
        node.data.store = store.clone();
    }
}

#[test]
#[ignore = "slow"]
pub(crate) fn user_with_all_sessions_is_rejected_and_others_still_write() {
    let (mut cluster, leader, follower) = with_user("-@all");
    take_all_sessions(&mut cluster);
    let loaded = cluster.snapshot(follower);
    cluster.restart_from(follower, loaded);

    let greedy = Upstream::log_in(&mut cluster, leader);
    greedy.request(&mut cluster, &Request::Open(SessionId(1)));
    assert!(greedy.await_reply(&mut cluster).contains("65536 sessions"));
    let other = Upstream::with_session(&mut cluster, leader);
    assert_eq!(other.ask_chunk(&mut cluster, 1, "INCR n"), "[:1] end");
    cluster.assert_equal();
}

#[test]
#[ignore = "slow"]
pub(crate) fn waiting_worker_keeps_its_session_while_another_user_takes_all() {
    let (mut cluster, leader, _) = with_user("-@all");
    Upstream::with_session(&mut cluster, leader).ask_chunk(&mut cluster, 1, "BLPOP jobs 0");
    cluster.wait(61_000);
    super::waiting::run_commands(&mut cluster, leader, "DEL k");
    take_all_sessions(&mut cluster);
    assert_eq!(settle(&mut cluster, leader, 1), "end");
}
