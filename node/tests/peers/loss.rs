//! Tests peer connections that are interrupted in various ways. The nodes must reconnect afterward.

use super::*;

/// A node detects immediately that a peer's process has exited, and reconnects when the process is
/// back.
#[test]
fn peer_exit_and_restart_are_detected_immediately() {
    run(async {
        for security in [PeerSecurity::Tls, PeerSecurity::Plain] {
            let ([one, two], listed) = format_cluster();
            let mut settings = one.settings(security);
            // No keep-alive is sent and no timeout expires during this test, so only the closed
            // connection can reveal that the process has exited.
            settings.limits.idle = TIMEOUT * 10;
            let mut end_one = one.start_as(one.begin_process(), &listed, settings);
            for round in 1..=5 {
                let mut end_two = two.start(&listed, security);
                end_one.until(PeerEvent::Connected(NodeId(2))).await;
                end_two.until(PeerEvent::Connected(NodeId(1))).await;
                assert_eq!(end_one.send(NodeId(2), &Message::Ping), Sent::Queued);
                assert_eq!(end_two.until_message(NodeId(1)).await, Message::Ping);
                end_two.close().await;
                end_one.until(PeerEvent::Disconnected(NodeId(2))).await;
                assert_eq!(end_one.disconnects(NodeId(2)), 2 * round, "one for each lane");
                assert_eq!(end_one.send(NodeId(2), &Message::Ping), Sent::Unconnected);
            }
        }
    });
}

/// A node that was itself paused must not blame its peers for the silence. It reads everything that
/// arrived during the pause before it decides that a peer is silent.
#[test]
#[ignore = "slow"]
fn paused_node_keeps_its_connections() {
    run(async {
        let ([one, two], listed) = format_cluster();
        let mut ends = Vec::new();
        for disk in [&one, &two] {
            let mut settings = disk.settings(PeerSecurity::Tls);
            settings.limits.idle = Duration::from_millis(200);
            ends.push(disk.start_as(disk.begin_process(), &listed, settings));
        }
        ends[0].until(PeerEvent::Connected(NodeId(2))).await;
        ends[1].until(PeerEvent::Connected(NodeId(1))).await;
        for _ in 0..3 {
            // The whole thread pauses for five times the idle limit.
            std::thread::sleep(Duration::from_secs(1));
            tokio::time::sleep(Duration::from_millis(50)).await;
            assert_eq!(ends[0].send(NodeId(2), &Message::Ping), Sent::Queued);
            assert_eq!(ends[1].until_message(NodeId(1)).await, Message::Ping);
        }
        assert_eq!(ends[0].disconnects(NodeId(2)) + ends[1].disconnects(NodeId(1)), 0);
    });
}

/// A removed member is disconnected immediately and not accepted again. An added member is
/// connected.
#[test]
#[ignore = "slow"]
fn removed_member_is_disconnected_and_added_one_is_connected() {
    run(async {
        let disks = format_all::<3>();
        let [one, two, three] = &disks;
        let all = configuration(&disks);
        let without_two = configuration([one, three]);
        let mut end_one = one.start(&configuration([one, two]), PeerSecurity::Tls);
        let mut end_two = two.start(&all, PeerSecurity::Tls);
        let mut end_three = three.start(&all, PeerSecurity::Tls);
        end_one.until(PeerEvent::Connected(NodeId(2))).await;
        // n2 also opens an outgoing connection to n1. Wait for that connection too, because the
        // test later waits for it to close.
        end_two.until(PeerEvent::Connected(NodeId(1))).await;
        end_three.until_error(NodeId(1), &["key does not belong to any member"]).await;

        end_one.connections.update_members(&without_two).expect("new members");
        let mut wanted = vec![PeerEvent::Disconnected(NodeId(2)), PeerEvent::Connected(NodeId(3))];
        while !wanted.is_empty() {
            let event = end_one.next().await;
            wanted.retain(|wanted| *wanted != event);
        }
        end_three.until(PeerEvent::Connected(NodeId(1))).await;
        end_two.until(PeerEvent::Disconnected(NodeId(1))).await;
        end_two.until_error(NodeId(1), &["key does not belong to any member"]).await;
        assert_eq!(end_one.send(NodeId(2), &Message::Ping), Sent::Unconnected);

        // Set the same member list again. This must not close any connection.
        let before = end_one.disconnects(NodeId(3));
        end_one.connections.update_members(&without_two).expect("the same members");
        assert_eq!(end_one.send(NodeId(3), &Message::Ping), Sent::Queued);
        assert_eq!(end_three.until_message(NodeId(1)).await, Message::Ping);
        assert_eq!(end_one.disconnects(NodeId(3)), before);
    });
}

/// PITFALLS 85: packets are lost in one or both directions, but the connection is not closed. The
/// nodes must detect this, even if they have no messages to send, and must reconnect afterward.
#[test]
#[ignore = "needs root"]
fn half_open_connection_is_detected() {
    if std::env::var_os("IN_OWN_NETWORK").is_some() {
        return run(half_open_connections());
    }
    if let Err(why) = can_create_network_namespaces() {
        eprintln!("skipped: {why}");
        return;
    }
    // The test has to drop packets without affecting other processes, so it re-executes itself in
    // its own network namespace.
    let test = std::env::current_exe().expect("the test's own path");
    let output = std::process::Command::new("unshare")
        .args(["--net", "--"])
        .arg(test)
        .args(["--ignored", "--exact", "peers::loss::half_open_connection_is_detected"])
        .env("IN_OWN_NETWORK", "1")
        .output();
    let result = String::from_utf8(output.expect("unshare runs").stdout).expect("text");
    assert!(result.contains("test result: ok. 1 passed"), "in its own network namespace: {result}");
}

fn can_create_network_namespaces() -> Result<(), String> {
    for command in [&["unshare", "--net", "true"][..], &["nft", "--version"], &["ip", "-V"]] {
        let output = std::process::Command::new(command[0]).args(&command[1..]).output();
        match output {
            Ok(output) if output.status.success() => {}
            Ok(output) => {
                let text = String::from_utf8_lossy(&output.stderr);
                return Err(format!("`{}` failed: {}", command.join(" "), text.trim()));
            }
            Err(error) => return Err(format!("`{}`: {error}", command[0])),
        }
    }
    Ok(())
}

fn sh(command: &str) {
    let status = std::process::Command::new("sh").args(["-ec", command]).status();
    assert!(status.expect("sh runs").success(), "`{command}` failed");
}

async fn half_open_connections() {
    sh("ip link set lo up");
    let ([one, two], listed) = format_cluster();
    let [mut end_one, mut end_two] =
        [&one, &two].map(|disk| disk.start(&listed, PeerSecurity::Tls));
    let [at_one, at_two] = [&one, &two].map(|disk| disk.config.listen.peer.ip());
    // The first rule drops all packets. The second drops only packets from n2's address, so that
    // only one direction is interrupted.
    let one_way = format!("ip saddr {at_two} drop");
    for rule in ["drop", one_way.as_str()] {
        end_one.until(PeerEvent::Connected(NodeId(2))).await;
        end_two.until(PeerEvent::Connected(NodeId(1))).await;
        sh("nft add table inet cut && \
            nft add chain inet cut input '{ type filter hook input priority 0; }'");
        sh(&format!("nft add rule inet cut input {rule}"));
        end_one.until(PeerEvent::Disconnected(NodeId(2))).await;
        if rule == "drop" {
            end_two.until(PeerEvent::Disconnected(NodeId(1))).await;
        }
        // Check that the fault works: no connection is possible while it lasts.
        tokio::time::sleep(Duration::from_millis(700)).await;
        assert!(
            !end_one.connections.is_connected(NodeId(2)),
            "packets to {at_one} are not dropped"
        );
        sh("nft delete table inet cut");
        if rule == "drop" {
            continue;
        }
        end_one.until(PeerEvent::Connected(NodeId(2))).await;
    }
}
