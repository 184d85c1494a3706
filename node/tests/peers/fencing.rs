//! Tests which rejections fence a node (DESIGN §3, "Fencing").

use node::peers::Fence;
use node::wire::PeerDisk;

use super::rejections::copy_of;
use super::*;

/// Returns the fencing state of n1 in a five-node cluster. n1 waits for its peers' verdicts until
/// time 100.
fn fence() -> Fence {
    Fence::new((2..=5).map(NodeId).collect(), 100)
}

fn stale_disk_rejection() -> Rejection {
    Rejection::new(RejectionCode::StaleDisk, "it is missing a vote")
}

#[test]
pub(crate) fn node_waits_for_the_last_member_until_its_deadline() {
    let mut fence = fence();
    for id in 2..=5 {
        assert_eq!([fence.wait_us(40), fence.wait_us(100)], [Some(60), None]);
        fence.on_welcome(NodeId(id));
    }
    assert_eq!(fence.wait_us(40), None);
}

#[test]
pub(crate) fn one_stale_disk_rejection_outweighs_all_welcomes() {
    let mut fence = fence();
    fence.on_rejection(NodeId(5), &stale_disk_rejection());
    for id in 2..=5 {
        fence.on_welcome(NodeId(id));
    }
    assert_eq!(fence.reason(), Some("n5 reports: it is missing a vote"));
}

#[test]
pub(crate) fn restart_or_rejection_after_a_welcome_does_not_fence() {
    let mut fence = fence();
    fence.on_rejection(NodeId(2), &Rejection::new(RejectionCode::SecondProcess, ""));
    fence.on_welcome(NodeId(3));
    fence.on_rejection(NodeId(3), &stale_disk_rejection());
    assert_eq!(fence.reason(), None);
}

/// Starts a witness: a node that remembers a higher start count for `suspect` than the real one,
/// and therefore considers its disk stale.
fn start_witness(disk: &Disk, suspect: &Disk, listed: &Configuration) -> Endpoint {
    let (node, incarnation) = (suspect.id(), suspect.identity.incarnation);
    let peer_disks = vec![PeerDisk { node, incarnation, starts: 99, ..PeerDisk::default() }];
    let settings = ConnectionSettings { peer_disks, ..disk.settings(PeerSecurity::Tls) };
    disk.start_as(disk.begin_process(), listed, settings)
}

#[test]
fn stale_disk_is_fenced_whichever_node_connects() {
    run(async {
        for unreachable in [1, 2] {
            let ([one, two], mut listed) = format_cluster();
            let [nowhere] = addresses();
            listed.members.get_mut(&NodeId(unreachable)).unwrap().peer_address =
                nowhere.to_string();
            let suspect = one.start(&listed, PeerSecurity::Tls);
            let witness = start_witness(&two, &one, &listed);
            test_support::wait::until("the node to be fenced", async || {
                suspect.connections.fence_reason().is_some()
            })
            .await;
            suspect.close().await;
            let (_, stale_disk) = witness
                .connections
                .disk_rejection(NodeId(1))
                .expect("the witness still reports the cause");
            assert_eq!(stale_disk, Some(node::peers::StaleDisk::Peer));
        }
    });
}

#[test]
pub(crate) fn removed_member_or_wrong_key_cannot_fence() {
    run(async {
        for is_removed in [true, false] {
            let ([one, two, three], listed) = format_cluster();
            let mut of_one = listed.clone();
            if is_removed {
                of_one.removed.insert(NodeId(2));
            } else {
                of_one.members.get_mut(&NodeId(2)).unwrap().public_key = three.member().public_key;
                of_one.members.get_mut(&NodeId(3)).unwrap().public_key = two.member().public_key;
            }
            let _witness = start_witness(&two, &one, &listed);
            let suspect = one.start(&of_one, PeerSecurity::Tls);
            suspect.until_error(NodeId(2), &["disk"]).await;
            assert_eq!(suspect.connections.fence_reason(), None);
        }
    });
}

/// A copy of n2 connects to n1, which does not know enough to reject it. The copy sends only
/// handshakes, as if another witness had fenced it. n1 must still accept the original directory
/// afterward.
#[test]
pub(crate) fn original_directory_is_accepted_after_a_copy_that_only_sent_handshakes() {
    run(async {
        let ([one, two], listed) = format_cluster();
        let _end_one = one.start(&listed, PeerSecurity::Tls);
        for disk in [&copy_of(&two, two.config.listen.peer), &two] {
            let end = disk.start(&listed, PeerSecurity::Tls);
            let is_decided = async || {
                end.connections.is_connected(NodeId(1)) || end.connections.fence_reason().is_some()
            };
            test_support::wait::until("n1's decision", is_decided).await;
            assert_eq!(end.connections.fence_reason(), None);
            end.close().await;
        }
    });
}

/// A leader may acknowledge many writes between two heartbeats, so each proposal also reports which
/// slots the leader has durably accepted.
#[test]
pub(crate) fn proposal_reports_the_earlier_votes_of_the_leader() {
    run(async {
        let ([one, two], listed) = format_cluster();
        let [mut leader, mut follower] =
            [&one, &two].map(|it| it.start(&listed, PeerSecurity::Tls));
        leader.until(PeerEvent::Connected(NodeId(2))).await;
        leader.connections.note_durable(VotingState { promised: Ballot::ZERO, last_slot: Slot(7) });
        leader.send(NodeId(2), &accept(8, 10));
        follower.until_message(NodeId(1)).await;
        assert_eq!(follower.connections.disks_for_journal(0, true).all[0].last_slot, Slot(7));
    });
}
