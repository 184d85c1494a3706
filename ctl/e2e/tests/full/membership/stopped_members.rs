//! Tests members that are down for a while, during which the membership changes or their data is
//! replaced with a stale copy.

use std::fs;
use std::time::Duration;

use api::status::Role;
use config::PeerSecurity;
use ctl::local::last_lines;
use workload::load::Load;

use super::{
    LAG_SLOTS_MAX, add, assert_stops_permanently, change, fill, start_another, start_load, verify,
};
use e2e::local_cluster::{
    TIMEOUT, TestCluster, copy_dir, member, member_args, start, status_of, wait_for_writes,
};
use test_support::wait::until;

/// Starts three nodes, stops a follower, and removes it while clients write. Returns the cluster,
/// the clients, and the id of the removed node.
async fn with_removed_member(peers: PeerSecurity) -> (TestCluster, Load, u32) {
    let mut cluster = start(3, |spec| spec.peers = peers).await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let absent = leader % 3 + 1;
    cluster.node(absent).kill();
    let load = start_load(&cluster);
    change(&mut cluster, &load, &["remove", &absent.to_string()]).await;
    (cluster, load, absent)
}

/// PITFALLS 24: a node is stopped, removed, and then restarted. It must not disrupt the other
/// nodes. It must discover that it was removed, shut down, and stay down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_removed_while_down_disturbs_no_other_node() {
    for peers in [PeerSecurity::Plain, PeerSecurity::Tls] {
        let (mut cluster, load, absent) = with_removed_member(peers).await;
        cluster.node(absent).start().unwrap();
        assert_stops_permanently(&mut cluster, absent).await;
        assert_no_promise_to(&mut cluster, absent).await;
        verify(&mut cluster, load).await;
    }
}

/// A removed node starts after the other nodes have restarted. They reject its connections but no
/// longer know that it was a member, so they cannot tell it about its removal, and it keeps trying
/// to connect. The removed node must not disrupt the others, and must shut down when an operator
/// gives it the current member list.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_removed_node_stops_when_given_the_member_list() {
    for peers in [PeerSecurity::Plain, PeerSecurity::Tls] {
        let (mut cluster, load, absent) = with_removed_member(peers).await;
        verify(&mut cluster, load).await;
        // Restart the other nodes, so that they know only the newest configuration and forget that
        // the stopped node was a member.
        for id in (1..=3).filter(|id| *id != absent) {
            cluster.node(id).kill();
            cluster.node(id).start().unwrap();
        }
        let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
        let _ = fs::remove_file(cluster.node(absent).log_path());
        cluster.node(absent).start().unwrap();
        until("the node logs that its peers reject it", async || {
            last_lines(&cluster.node(absent).log_path(), 200).contains("rejected this node")
        })
        .await;
        // The removed node hears from no leader, so it might start an election. Give it time to
        // try, then check that no other node has made a promise to its ballot.
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_no_promise_to(&mut cluster, absent).await;
        // The status of the removed node must name the problem and the solution.
        let advice = format!("`paxosctl member remove n{absent}` to stop it");
        let mut alone = None;
        until("the status explains why the node is isolated", async || {
            alone = status_of(&cluster, absent).await.isolation;
            // Retry until the status shows the rejection. On a busy machine, a connection attempt
            // can fail for another reason before the node reads the rejection.
            alone.as_ref().is_some_and(|alone| alone.contains("rejected this node"))
        })
        .await;
        let alone = alone.expect("the wait ended with a reason");
        for words in ["run 'paxosctl up'", &advice.replace('`', "'")] {
            assert!(alone.contains(words), "no `{words}` in: {alone}");
        }
        assert!(last_lines(&cluster.node(absent).log_path(), 200).contains(&advice));
        assert_eq!(status_of(&cluster, leader).await.isolation, None);
        let exported = member(&cluster, leader, &["export"]).unwrap().to_string();
        let told = member(&cluster, absent, &["import", &exported]).unwrap();
        assert_eq!(told["removed_by"], 1, "{told}");
        assert_stops_permanently(&mut cluster, absent).await;
    }
}

/// PITFALLS 113: while one member is stopped, all others are replaced. When this member restarts,
/// it knows none of the new members. An operator must be able to reconnect it by giving it the
/// address of a new member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_that_knows_only_removed_peers_can_be_introduced() {
    for (peers, by_export) in [(PeerSecurity::Plain, true), (PeerSecurity::Tls, false)] {
        let mut cluster = start(3, |spec| spec.peers = peers).await;
        let load = start_load(&cluster);
        let leader = cluster.wait_for_max_lag(TIMEOUT, LAG_SLOTS_MAX).await.unwrap();
        let absent = leader % 3 + 1;
        cluster.node(absent).kill();
        let mut new = Vec::new();
        for _ in 0..2 {
            new.push(start_another(&mut cluster));
            add(&mut cluster, &load, new.last().unwrap()).await;
        }
        let all = [absent.to_string(), new[0].id.to_string(), new[1].id.to_string()];
        change(&mut cluster, &load, &["voters", &all[0], &all[1], &all[2]]).await;
        for id in (1..=3).filter(|id| *id != absent) {
            assert_stops_permanently(&mut cluster, id).await;
        }
        cluster.node(absent).start().unwrap();
        // Wait long enough for many connection attempts between the restarted member and the new
        // ones.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let status = status_of(&cluster, absent).await;
        assert_eq!(status.leader, None, "{peers:?}: it found the cluster without an introduction");
        let words = match by_export {
            true => {
                let exported = member(&cluster, new[0].id, &["export"]).unwrap();
                vec!["import".to_owned(), exported.to_string()]
            }
            false => member_args("meet", &new[0]),
        };
        // First, the operator introduces a bogus node, with an unreachable address or an invalid
        // key. The restarted member must reject that introduction, and must still accept a correct
        // one afterward.
        let mut outsider = new[0].clone();
        outsider.id += 50;
        match peers {
            PeerSecurity::Plain => outsider.peer = "10.0.0.1:7380".to_owned(),
            PeerSecurity::Tls => outsider.public_key = "-".to_owned(),
        }
        let rejection = member(&cluster, absent, &member_args("meet", &outsider)).unwrap_err();
        assert!(rejection.contains(&format!("n{}", outsider.id)), "{peers:?}: {rejection}");
        member(&cluster, absent, &words).unwrap();
        cluster.wait_for_max_lag(TIMEOUT, LAG_SLOTS_MAX).await.unwrap();
        assert_eq!(status_of(&cluster, absent).await.role, Role::Follower, "{peers:?}");
        // Check that the restarted member votes: after another node is killed, a quorum needs its
        // vote.
        cluster.node(new[1].id).kill();
        cluster.wait_for_leader(TIMEOUT, |id| id != new[1].id).await.unwrap();
        wait_for_writes(&load, 20).await;
        cluster.node(new[1].id).start().unwrap();
        verify(&mut cluster, load).await;
    }
}

/// PITFALLS 10: a member starts with a stale copy of its data, so it has forgotten its newer
/// promises. It must exit at every start until its up-to-date data directory is restored.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_with_a_stale_disk_is_fenced() {
    let mut cluster = start(3, |spec| spec.peers = PeerSecurity::Tls).await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let victim = leader % 3 + 1;
    let data = cluster.node(victim).data_dir();
    let (older, newer) = (data.with_file_name("older"), data.with_file_name("newer"));
    cluster.node(victim).kill();
    copy_dir(&data, &older);
    cluster.node(victim).start().unwrap();
    fill(&cluster, 20, 100).await;
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    cluster.node(victim).kill();
    fs::rename(&data, &newer).unwrap();
    copy_dir(&older, &data);
    for _ in 0..2 {
        let node = cluster.node(victim);
        fs::remove_file(node.log_path()).unwrap();
        node.start().unwrap();
        until("the fenced node exits", async || node.has_exited()).await;
        let output = last_lines(&node.log_path(), 5);
        assert_eq!(node.exit_status().unwrap().code(), Some(74), "{output}");
        assert!(output.contains("is fenced") && output.contains("member rebuild"), "{output}");
        assert!(data.join("outvoted").exists());
        fill(&cluster, 20, 100).await;
    }
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&newer, &data).unwrap();
    cluster.node(victim).start().unwrap();
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
}

/// Checks that no other node has made a promise to a ballot of the removed node.
async fn assert_no_promise_to(cluster: &mut TestCluster, removed: u32) {
    cluster.wait_for_leader(TIMEOUT, |id| id != removed).await.unwrap();
    for id in (1..=3).filter(|id| *id != removed) {
        let ballot = status_of(cluster, id).await.ballot;
        assert!(ballot.node != removed, "n{id} has promised {ballot} of the removed node");
    }
}
