//! Tests that a node persists what it knows about its peers' disks in its journal, and uses it
//! after a restart.

use super::rejections::copy_of;
use super::*;

/// PITFALLS 10: a stale copy of a node's data is restored, and all other nodes are restarted. They
/// must detect the stale copy from what they stored on their own disks.
#[test]
fn stale_disk_is_rejected_after_all_other_nodes_restarted() {
    run(async {
        let [one, two, three] = format_all::<3>();
        let [elsewhere] = addresses::<1>();
        let listed = configuration([&one, &two, &three]);
        let stale = copy_of(&two, elsewhere);
        two.begin_process();
        let mut others = [&one, &three].map(|disk| disk.start(&listed, PeerSecurity::Tls));
        let end_two = two.start(&listed, PeerSecurity::Tls);
        for (other, id) in others.iter_mut().zip([1, 3]) {
            other.receive_ping_from(&end_two, (2, id)).await;
        }
        end_two.close().await;
        let journals =
            others.each_ref().map(|other| other.connections.disks_for_journal(0, false).changed);
        for other in others {
            other.close().await;
        }

        let mut others = [(&one, &journals[0]), (&three, &journals[1])].map(|(disk, journal)| {
            let settings = disk.settings(PeerSecurity::Tls);
            let settings = ConnectionSettings { peer_disks: journal.clone(), ..settings };
            disk.start_as(disk.begin_process(), &listed, settings)
        });
        let end_stale = stale.start(&listed, PeerSecurity::Tls);
        let reason = [
            "data directory is stale",
            "has counted 1 starts",
            "had counted 2",
            "has forgotten promises",
        ];
        for (other, id) in others.iter().zip([1, 3]) {
            end_stale.until_error(NodeId(id), &reason).await;
            assert!(!other.connections.is_connected(NodeId(2)), "n{id} accepted the stale copy");
        }
        end_stale.close().await;
        // The original node is accepted, however often it starts.
        for _ in 0..2 {
            let end_two = two.start(&listed, PeerSecurity::Tls);
            for other in &mut others {
                other.until(PeerEvent::Connected(NodeId(2))).await;
            }
            end_two.close().await;
            for other in &mut others {
                other.until(PeerEvent::Disconnected(NodeId(2))).await;
            }
        }
    });
}

/// n2's data is copied while n2 is running. Later, n2 reports to n1 that it has accepted entries
/// that the copy does not have. n1 keeps these reports in its journal, so it rejects the copy even
/// after n1 itself has restarted.
#[test]
#[ignore = "slow"]
fn copy_missing_reported_data_is_rejected_after_a_restart() {
    run(async {
        let ballot = |round| Ballot { round, node: NodeId(1), ..Ballot::ZERO };
        let stated =
            Message::Accepted { ballot: ballot(3), slot: Slot(40), first_unchosen: Slot(1) };
        let full = VotingState { promised: ballot(3), last_slot: Slot(40) };
        for with_records in [true, false] {
            let ([one, two], listed) = format_cluster();
            let start = |disk: &Disk, voting_state, peer_disks| {
                let settings = disk.settings(PeerSecurity::Tls);
                let settings = ConnectionSettings { voting_state, peer_disks, ..settings };
                disk.start_as(disk.begin_process(), &listed, settings)
            };
            let mut end_one = start(&one, VotingState::default(), Vec::new());
            let end_two = start(&two, VotingState::default(), Vec::new());
            end_one.receive_ping_from(&end_two, (2, 1)).await;
            assert_eq!(
                end_one.connections.disks_for_journal(0, false).changed.len(),
                1,
                "a new process"
            );
            while end_two.send(NodeId(1), &stated) != Sent::Queued {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            assert_eq!(end_one.until_message(NodeId(2)).await, stated);
            // n1 writes what it knows about n2's disk to the journal along with the next records.
            // If there are no records for a while, n1 writes it separately.
            let disks = |us| end_one.connections.disks_for_journal(us, with_records);
            assert_eq!(disks(0).changed.len(), usize::from(with_records));
            let journal = if with_records { disks(0).all } else { disks(250_000).changed };
            assert_eq!(journal.len(), 1);
            assert_eq!(disks(500_000).changed, [], "it is already recorded");
            end_two.close().await;
            end_one.close().await;

            let mut end_one = start(&one, VotingState::default(), journal);
            let forgetful = VotingState { last_slot: Slot(39), ..full };
            let end_two = start(&two, forgetful, Vec::new());
            let reason =
                ["data directory is stale", "must not vote", "reported ballot 3.1 and slot 40"];
            end_two.until_error(NodeId(1), &reason).await;
            end_two.close().await;
            let _end_two = start(&two, full, Vec::new());
            end_one.until(PeerEvent::Connected(NodeId(2))).await;
        }
    });
}
