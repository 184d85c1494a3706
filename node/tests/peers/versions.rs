//! Tests rolling upgrades. Each release supports its own protocol version and the previous one.

use super::*;

/// The protocol versions that a node of the next release supports.
const NEXT: Versions =
    Versions { oldest: Versions::OURS.newest, newest: Versions::OURS.newest + 1 };

/// An upgraded node and an old node can read each other's messages. Two upgraded nodes use the new
/// version. The old node rejects a node that is two releases newer.
#[test]
#[ignore = "slow"]
fn newer_node_uses_the_version_of_an_older_peer() {
    run(async {
        let (disks, configuration) = format_cluster::<3>();
        let [old, next, other] = disks.each_ref();
        let start = |disk: &Disk, versions| {
            let settings = ConnectionSettings { versions, ..disk.settings(PeerSecurity::Tls) };
            disk.start_as(disk.begin_process(), &configuration, settings)
        };
        let mut ends = [start(old, Versions::OURS), start(next, NEXT), start(other, NEXT)];
        for (from, to) in [(0, 1), (1, 0), (1, 2), (2, 1), (0, 2), (2, 0)] {
            let [sender, receiver] = ends.get_disjoint_mut([from, to]).expect("two of them");
            let (from, to) = (NodeId(from as u32 + 1), NodeId(to as u32 + 1));
            // Retry until the message is queued, because messages are dropped until the peer is
            // connected. Snapshot parts use a separate connection, which may be established later.
            let message = accept(from.0.into(), 100);
            while sender.send(to, &message) != Sent::Queued {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            assert_eq!(receiver.until_message(from).await, message);
            sender.connections.send_states(to, &[(Slot(64), 7)]);
            sender.connections.flush();
            receiver.until_frame(from, &Frame::States(vec![(Slot(64), 7)])).await;
            let part = part_of(4);
            while sender.connections.send_snapshot(to, part.clone()) != Sent::Queued {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            sender.connections.flush();
            receiver.until_frame(from, &Frame::Snapshot(part)).await;
        }
        // Wait until the nodes have also exchanged keep-alive frames.
        tokio::time::sleep(ConnectionLimits::for_window(16 << 20).idle).await;
        for end in &ends {
            let counters = (1..=2).filter_map(|id| end.connections.counters(NodeId(id)));
            let lost: u64 = counters.map(|peer| peer.disconnects.get()).sum();
            assert_eq!(
                lost, 0,
                "a connection was closed because of a message with a different version"
            );
        }

        let [old, next, _] = ends;
        next.close().await;
        let newest = NEXT.newest + 1;
        let _far = start(&disks[1], Versions { oldest: NEXT.newest, newest });
        old.until_error(NodeId(2), &["upgrade one release at a time"]).await;
    });
}
