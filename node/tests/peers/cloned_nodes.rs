//! Tests a member that is running twice at one address. n2 reaches the first machine, n3 reaches
//! the second, and n2 and n3 reach each other.

use super::rejections::copy_of;
use super::*;

/// Returns a configuration in which the member `moved` has the address `at`.
fn view(disks: [&Disk; 3], moved: u32, at: SocketAddr) -> Configuration {
    let mut listed = configuration(disks);
    listed.members.get_mut(&NodeId(moved)).expect("a member").peer_address = at.to_string();
    listed
}

/// Sends heartbeats while `scenario` runs. Each element of `connections` is a sender and its peer's
/// id.
async fn with_heartbeats(connections: &[(&Endpoint, u32)], scenario: impl Future<Output = ()>) {
    let beat = async {
        loop {
            for (end, peer) in connections {
                end.send(NodeId(*peer), &Message::Heartbeat(Heartbeat::default()));
            }
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
    };
    tokio::select! {
        () = beat => {}
        () = scenario => {}
    }
}

/// A running machine was cloned, including its memory, so both copies have the same process
/// identity. No single peer can tell them apart.
#[test]
#[ignore = "slow"]
fn both_copies_of_a_live_cloned_machine_are_rejected() {
    run(async {
        let [one, two, three] = format_all::<3>();
        let [at, nowhere] = addresses::<2>();
        let all = [&one, &two, &three];
        let double = copy_of(&one, at);
        let process = one.begin_process();
        let start = |disk: &Disk, view: &Configuration| {
            disk.start_as(process, view, disk.settings(PeerSecurity::Plain))
        };
        let end_one = start(&one, &view(all, 3, nowhere));
        let end_double = start(&double, &view(all, 2, nowhere));
        let mut end_two = two.start(&configuration(all), PeerSecurity::Plain);
        let mut end_three = three.start(&view(all, 1, at), PeerSecurity::Plain);
        end_two.until(PeerEvent::Connected(NodeId(1))).await;
        end_three.until(PeerEvent::Connected(NodeId(1))).await;

        // The peers hear from both machines before they exchange heartbeats with each other.
        with_heartbeats(&[(&end_one, 2), (&end_double, 3)], async {
            end_two.until_message(NodeId(1)).await;
            end_three.until_message(NodeId(1)).await;
        })
        .await;
        let connections = [
            (&end_one, 2),
            (&end_double, 3),
            (&end_two, 3),
            (&end_three, 2),
            (&end_two, 1),
            (&end_three, 1),
        ];
        with_heartbeats(&connections, async {
            for end in [&end_two, &end_three] {
                end.until_error(NodeId(1), &["rejected this node", "n1 is running twice"]).await;
            }
            end_one.until_error(NodeId(2), &["n1 is running twice", "restart the other"]).await;
        })
        .await;

        // Stop both machines, then restart only the original, as a new process. It must be
        // accepted.
        end_double.close().await;
        end_one.close().await;
        let _end_one = one.start(&view(all, 3, nowhere), PeerSecurity::Plain);
        end_two.until(PeerEvent::Connected(NodeId(1))).await;
    });
}

/// These tests are timing-sensitive: if the original sends no heartbeat for 300 ms, the copy is
/// legitimately accepted.
mod alone_on_machine {
    use super::*;

    /// A copy of n1 connects to n3, which was never connected to the original. n3 must reject the
    /// copy, because it hears from n2 that the original is still running.
    #[test]
    #[ignore = "needs an idle machine"]
    fn a_copy_is_rejected_while_another_peer_is_connected_to_the_original() {
        run(async {
            let [one, two, three] = format_all::<3>();
            let [at, nowhere] = addresses::<2>();
            let all = [&one, &two, &three];
            let end_one = one.start(&view(all, 3, nowhere), PeerSecurity::Plain);
            // Create the copy and record its start now, because a slow fsync later would interrupt
            // the original's heartbeats.
            let double = copy_of(&one, at);
            let process = double.begin_process();
            let mut end_two = two.start(&configuration(all), PeerSecurity::Plain);
            let mut end_three = three.start(&view(all, 1, at), PeerSecurity::Plain);
            // n1 and n3 may connect in any order.
            while ![1, 3].iter().all(|id| end_two.connections.is_connected(NodeId(*id))) {
                end_two.next().await;
            }
            let connections = [(&end_one, 2), (&end_two, 3)];
            // n3 hears from n2 that the original is running.
            with_heartbeats(&connections, async {
                end_three.until_message(NodeId(2)).await;
                tokio::time::sleep(Duration::from_millis(200)).await;
            })
            .await;

            let settings = double.settings(PeerSecurity::Plain);
            let end_double = double.start_as(process, &view(all, 2, nowhere), settings);
            with_heartbeats(&connections, async {
                let reason = ["rejected this node", "two processes claim to be", "connected to n2"];
                end_double.until_error(NodeId(3), &reason).await;
                assert!(
                    end_two.connections.is_connected(NodeId(1)),
                    "the original lost its connection"
                );
            })
            .await;

            // Once the original has exited, the copy is accepted.
            end_one.close().await;
            end_three.until(PeerEvent::Connected(NodeId(1))).await;
        });
    }
}
