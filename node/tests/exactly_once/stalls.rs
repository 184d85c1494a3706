//! Tests of nodes whose data side stalls for a while, as it does during a long command.

use config::Behaviour;
use node::data::Hold;

use super::cluster::{Cluster, id_of};

/// Clients keep writing while each node's data side in turn is stalled for two seconds.
#[test]
fn stalled_data_side_causes_no_election_and_delays_only_its_own_clients() {
    let (mut cluster, leader, _) = Cluster::with_follower();
    let ballot = cluster.nodes[leader].replica.leading();
    for stalled in 0..3 {
        let other = (stalled + 1) % 3;
        let (waiting, served) = (cluster.client(stalled), cluster.client(other));
        cluster.stalled_data.insert(stalled);
        cluster.send(stalled, waiting, &format!("GET n{stalled}"));
        for count in 1..=20 {
            assert_eq!(
                cluster.ask(other, served, &format!("INCR n{stalled}")),
                format!(":{count}")
            );
            cluster.wait(100);
        }
        cluster.stalled_data.clear();
        assert_eq!(cluster.ask(stalled, waiting, &format!("INCR n{stalled}")), "$20 :21");
    }
    assert_eq!(cluster.nodes[leader].replica.leading(), ballot);
}

/// The leader's store stalls, or both followers' stores do. The leader soon stops proposing,
/// because unapplied slots would fill up memory. A single slow follower does not block writes.
#[test]
pub(crate) fn leader_waits_for_lagging_stores() {
    const WRITES: usize = 100;
    let write = format!("SET k {}", "v".repeat(50_000));
    for (stalled, is_stopped) in [(&[0][..], true), (&[1, 2], true), (&[1], false)] {
        let behaviour = Behaviour { window_bytes: 1 << 20, ..Behaviour::default() };
        let mut cluster = Cluster::start(&[0; 3], vec![behaviour; 3]);
        cluster.make_leader(0);
        let writer = (0..3)
            .find(|index| !stalled.contains(index))
            .expect("at least one node is not stalled");
        let (client, ballot) = (cluster.client(writer), cluster.nodes[0].replica.leading());
        cluster.stalled_data.extend(stalled);
        let is_acknowledged = |_: &usize| {
            cluster.send(writer, client, &write);
            cluster.wait(20);
            cluster.replies(writer, client) == "+OK"
        };
        let acknowledged = (0..WRITES).take_while(is_acknowledged).count();
        assert_eq!(acknowledged < 30, is_stopped, "{stalled:?}: {acknowledged} writes");
        cluster.wait(2_000);
        cluster.stalled_data.clear();
        cluster.wait(200);
        assert_eq!(cluster.replies(writer, client), if is_stopped { "+OK" } else { "" });
        assert_eq!(cluster.nodes[0].replica.leading(), ballot);
    }
}

/// The write timeout expires while a new batch is in transit from the data side to the consensus
/// side. The data side tells the client that the write was not executed, so the consensus side must
/// drop the batch.
#[test]
pub(crate) fn batch_that_races_with_the_write_timeout_is_not_executed() {
    let (mut cluster, _, follower) = Cluster::with_follower();
    let [first, second] = [(); 2].map(|()| cluster.client(follower));
    cluster.lose(move |sent| sent.from == id_of(follower));
    cluster.send(follower, first, "INCR a");
    cluster.wait(100);
    cluster.send(follower, second, "INCR b");
    let (now, node) = (cluster.now(follower), &mut cluster.nodes[follower]);
    node.data.run_iteration(now, &mut node.consensus.to_data, &mut Default::default());
    cluster.stalled_data.insert(follower);
    cluster.wait(11_000);
    cluster.stalled_data.clear();
    cluster.lose(|_| false);
    cluster.wait(3_000);
    assert!(cluster.is_closing(follower, first));
    assert!(cluster.replies(follower, second).starts_with("-CLUSTERDOWN"));
    assert_eq!(cluster.ask(follower, second, "GET b"), "$-1");
}

/// The leader's whole process is paused, and another node takes over in the meantime. The old
/// leader's data thread resumes first and finds the expired lease in its mailbox. It must not serve
/// a read under that lease.
#[test]
pub(crate) fn lease_expires_while_still_in_the_mailbox() {
    let (mut cluster, leader, client) = Cluster::with_leases();
    assert_eq!(cluster.ask(leader, client, "SET k old"), "+OK");
    cluster.wait(100);
    let lease = cluster.nodes[leader].to_data.lease;
    let consensus_status = cluster.nodes[leader].to_data.consensus_status.clone();
    cluster.stalled_data.insert(leader);
    cluster.lose_power(leader);
    let (next, writer) = cluster.client_of_leader();
    assert_eq!(cluster.ask(next, writer, "SET k new"), "+OK");
    cluster.send(leader, client, "GET k");
    let mut mailbox = node::exchange::ToData { lease, consensus_status, ..Default::default() };
    let now = cluster.now(leader);
    cluster.nodes[leader].data.run_iteration(now, &mut mailbox, &mut Default::default());
    assert!(lease.is_some());
    assert_eq!(cluster.replies(leader, client), "");
}

/// The leader normally learns from its own store that a key is due to expire. Even while that store
/// is stalled, a follower's read must get an up-to-date timestamp and see the key as expired.
#[test]
fn follower_reads_an_expired_key_while_the_leaders_store_is_stalled() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let client = cluster.client(follower);
    cluster.stalled_data.insert(leader);
    assert_eq!(cluster.ask(follower, client, "SET k v PX 100"), "+OK");
    cluster.wait(200);
    assert_eq!(cluster.ask(follower, client, "GET k"), "$-1");
}

#[test]
fn node_with_a_stalled_data_side_is_not_ready_but_loses_no_request() {
    let (mut cluster, _, follower) = Cluster::with_follower();
    let client = cluster.client(follower);
    cluster.stalled_data.insert(follower);
    cluster.send(follower, client, "GET k");
    cluster.wait(6_000);
    let service = cluster.nodes[follower].to_data.consensus_status.service;
    assert_eq!(service.not_ready_reason(), Some("The data thread does not answer"));
    cluster.stalled_data.clear();
    cluster.wait(100);
    assert_eq!(cluster.replies(follower, client), "$-1");
    assert!(cluster.nodes[follower].data.consensus_status.service.is_ready());
}

#[test]
fn stopping_node_sheds_clients_but_executes_their_requests() {
    let (mut cluster, _, follower) = Cluster::with_follower();
    let client = cluster.client(follower);
    cluster.nodes[follower].consensus.announce_stop();
    cluster.wait(100);
    let service = cluster.nodes[follower].data.consensus_status.service;
    assert!(service.should_reroute_clients() && !service.is_ready());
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
