//! Tests in which the network path from a gateway to a node drops packets, or the gateway itself
//! stalls.

use super::reroutes::rig::Rig;

/// Makes the paths to the given nodes lose one heartbeat per second.
fn lose_heartbeats(rig: &mut Rig, indexes: &[usize], seconds: usize) {
    for _ in 0..seconds {
        for index in indexes {
            rig.retransmit_heartbeat(*index);
        }
        assert_eq!(rig.replies(), "");
    }
}

#[test]
pub(crate) fn all_kinds_of_clients_leave_a_lossy_path_to_the_leader() {
    let mut rig = Rig::new();
    let leader = rig.leader;
    rig.add_worker("BLPOP jobs 0");
    rig.add_worker("SUBSCRIBE news");
    lose_heartbeats(&mut rig, &[leader], 3);
    assert_eq!(rig.upstream_nodes(), [leader; 3]);
    lose_heartbeats(&mut rig, &[leader], 1);
    for count in [":1", ":2", ":3", ":4"] {
        assert_eq!(rig.ask_both("INCR a", "INCR b"), [count; 2]);
    }
    assert!(rig.shared_count() > 0);
    assert!(
        !rig.upstream_nodes().contains(&leader),
        "an upstream connection still uses the lossy path"
    );
    rig.ask("RPUSH jobs last; PUBLISH news last");
    assert!(rig.workers.values().all(|received| received.ends_with(b"last\r\n")));
}

#[test]
pub(crate) fn client_stays_at_the_leader_if_all_paths_lose_packets() {
    let mut rig = Rig::new();
    assert_eq!(rig.ask("WATCH n"), "+OK");
    let id = rig.ask("CLIENT ID");
    lose_heartbeats(&mut rig, &[0, 1, 2], 5);
    assert_eq!(rig.upstream_nodes(), [rig.leader]);
    assert_eq!(rig.ask("CLIENT ID"), id, "the client has left the leader and come back");
}

#[test]
pub(crate) fn write_is_in_doubt_if_its_client_has_closed_while_the_gateway_stalled() {
    for (stall_ms, doubt_count) in [(0, 0), (1_000, 1)] {
        let mut rig = Rig::new();
        rig.cluster.wait(stall_ms);
        rig.send("INCR n");
        rig.hang_up();
        assert_eq!(rig.replies(), ":1");
        assert_eq!(rig.doubt_count, doubt_count);
    }
}
