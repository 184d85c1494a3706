//! Tests of nodes whose data side stalls for a while, as it does during a long command.

use config::Behaviour;
use node::data::Hold;

use super::cluster::{Cluster, id_of};

/// Clients keep writing while each node's data side in turn is stalled for two seconds.
#[test]
fn held_data_half_causes_no_election_and_delays_only_its_own_clients() {
    let (mut cluster, leader, _) = Cluster::with_follower();
    let ballot = cluster.nodes[leader].replica.leading();
    for held in 0..3 {
        let other = (held + 1) % 3;
        let (waiting, served) = (cluster.client(held), cluster.client(other));
        cluster.held.insert(held);
        cluster.send(held, waiting, &format!("GET n{held}"));
        for count in 1..=20 {
            assert_eq!(cluster.ask(other, served, &format!("INCR n{held}")), format!(":{count}"));
            cluster.wait(100);
        }
        cluster.held.clear();
        assert_eq!(cluster.ask(held, waiting, &format!("INCR n{held}")), "$20 :21");
    }
    assert_eq!(cluster.nodes[leader].replica.leading(), ballot);
}

/// The leader's store stalls, or both followers' stores do. The leader soon stops proposing,
/// because unapplied slots would fill up memory. A single slow follower does not block writes.
#[test]
pub(crate) fn leader_waits_for_lagging_stores() {
    const WRITES: usize = 100;
    let write = format!("SET k {}", "v".repeat(50_000));
    for (held, is_stopped) in [(&[0][..], true), (&[1, 2], true), (&[1], false)] {
        let behaviour = Behaviour { window_bytes: 1 << 20, ..Behaviour::default() };
        let mut cluster = Cluster::start(&[0; 3], vec![behaviour; 3]);
        cluster.make_lead(0);
        let writer =
            (0..3).find(|place| !held.contains(place)).expect("at least one node is not stalled");
        let (client, ballot) = (cluster.client(writer), cluster.nodes[0].replica.leading());
        cluster.held.extend(held);
        let is_acknowledged = |_: &usize| {
            cluster.send(writer, client, &write);
            cluster.wait(20);
            cluster.replies(writer, client) == "+OK"
        };
        let acknowledged = (0..WRITES).take_while(is_acknowledged).count();
        assert_eq!(acknowledged < 30, is_stopped, "{held:?}: {acknowledged} writes");
        cluster.wait(2_000);
        cluster.held.clear();
        cluster.wait(200);
        assert_eq!(cluster.replies(writer, client), if is_stopped { "+OK" } else { "" });
        assert_eq!(cluster.nodes[0].replica.leading(), ballot);
    }
}

/// The write timeout expires while a new batch is on its way from the data side. The data side
/// tells its client "not executed", so the consensus side must drop the batch.
#[test]
pub(crate) fn batch_that_crosses_the_end_of_the_waiting_time_is_not_executed() {
    let (mut cluster, _, follower) = Cluster::with_follower();
    let [first, second] = [(); 2].map(|()| cluster.client(follower));
    cluster.lose(move |sent| sent.from == id_of(follower));
    cluster.send(follower, first, "INCR a");
    cluster.wait(100);
    cluster.send(follower, second, "INCR b");
    let (now, node) = (cluster.now(follower), &mut cluster.nodes[follower]);
    node.data.turn(now, &mut node.consensus.to_data, &mut Default::default());
    cluster.held.insert(follower);
    cluster.wait(11_000);
    cluster.held.clear();
    cluster.lose(|_| false);
    cluster.wait(3_000);
    assert!(cluster.is_closing(follower, first));
    assert!(cluster.replies(follower, second).starts_with("-CLUSTERDOWN"));
    assert_eq!(cluster.ask(follower, second, "GET b"), "$-1");
}

/// The leader's whole process is paused, and another node takes over in the meantime. The data
/// thread resumes first and still finds the old lease in its mailbox.
#[test]
pub(crate) fn lease_in_the_mailbox_ends_by_the_clock() {
    let (mut cluster, leader, client) = Cluster::with_client(3);
    assert_eq!(cluster.ask(leader, client, "SET k old"), "+OK");
    cluster.wait(100);
    let lease = cluster.nodes[leader].to_data.lease;
    let consensus_status = cluster.nodes[leader].to_data.consensus_status.clone();
    cluster.held.insert(leader);
    cluster.lose_power(leader);
    let (next, writer) = cluster.client_of_leader();
    assert_eq!(cluster.ask(next, writer, "SET k new"), "+OK");
    cluster.send(leader, client, "GET k");
    let mut news = node::exchange::ToData { lease, consensus_status, ..Default::default() };
    let now = cluster.now(leader);
    cluster.nodes[leader].data.turn(now, &mut news, &mut Default::default());
    assert!(lease.is_some());
    assert_eq!(cluster.replies(leader, client), "");
}

/// Only the leader's store knows when a key is due to expire. A follower must get a current
/// timestamp even while that store is stalled.
#[test]
fn follower_reads_an_expired_key_while_the_leaders_store_stands_still() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let client = cluster.client(follower);
    cluster.held.insert(leader);
    assert_eq!(cluster.ask(follower, client, "SET k v PX 100"), "+OK");
    cluster.wait(200);
    assert_eq!(cluster.ask(follower, client, "GET k"), "$-1");
}

#[test]
fn node_with_a_silent_data_half_is_not_ready_but_loses_no_request() {
    let (mut cluster, _, follower) = Cluster::with_follower();
    let client = cluster.client(follower);
    cluster.held.insert(follower);
    cluster.send(follower, client, "GET k");
    cluster.wait(6_000);
    let service = cluster.nodes[follower].to_data.consensus_status.service;
    assert_eq!(service.why_not(), Some("The data thread does not answer"));
    cluster.held.clear();
    cluster.wait(100);
    assert_eq!(cluster.replies(follower, client), "$-1");
    assert!(cluster.nodes[follower].data.consensus_status.service.is_ready());
}

#[test]
fn stopping_node_sends_clients_away_but_executes_their_requests() {
    let (mut cluster, _, follower) = Cluster::with_follower();
    let client = cluster.client(follower);
    cluster.nodes[follower].consensus.announce_stop();
    cluster.wait(100);
    let service = cluster.nodes[follower].data.consensus_status.service;
    assert!(service.sends_clients_away() && !service.is_ready());
    assert_eq!(cluster.ask(follower, client, "INCR k"), ":1");
}

#[test]
fn held_request_counts_once_for_each_of_its_reasons() {
    let (mut cluster, _, follower) = Cluster::with_follower();
    let client = cluster.client(follower);
    for command in ["GET k", "INCR k", "WATCH k"] {
        cluster.send(follower, client, command);
    }
    cluster.wait(100);
    assert_eq!(cluster.replies(follower, client), "$-1 :1 +OK");
    let reasons = [Hold::EarlierRead, Hold::EarlierRequest, Hold::EarlierWrite];
    let expected = Hold::ALL.map(|reason| u64::from(reasons.contains(&reason)));
    assert_eq!(cluster.nodes[follower].data.counts.held, expected);
}
