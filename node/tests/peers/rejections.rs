//! Tests connections that must be rejected. Both nodes must report a reason that identifies the
//! misconfiguration.

use super::unauthenticated::is_closed;
use super::*;

/// Starts n1, n2 and n3, where n2's configuration or disk does not match the others' configuration.
/// n1 and n2 must not connect, and each must report the expected reason. n1 and n3 must connect.
async fn assert_rejected(
    [one, two, three]: [&Disk; 3],
    configuration_of_others: &Configuration,
    configuration_of_two: &Configuration,
    security: PeerSecurity,
    at_one: &[&str],
    at_two: &[&str],
) {
    let mut end_one = one.start(configuration_of_others, security);
    let end_two = two.start(configuration_of_two, security);
    let mut end_three = three.start(configuration_of_others, security);
    end_two.until_error(NodeId(1), at_two).await;
    if !at_one.is_empty() {
        end_one.until_error(NodeId(2), at_one).await;
    }
    end_one.until(PeerEvent::Connected(NodeId(3))).await;
    end_three.until(PeerEvent::Connected(NodeId(1))).await;
    assert_eq!(end_one.send(NodeId(3), &Message::Ping), Sent::Queued);
    assert_eq!(end_three.until_message(NodeId(1)).await, Message::Ping);
    for end in [&end_one, &end_three] {
        assert!(!end.connections.is_connected(NodeId(2)));
        assert_eq!(end.send(NodeId(2), &Message::Ping), Sent::Unconnected);
    }
    assert!(!end_two.connections.is_connected(NodeId(1)));
    for end in [end_one, end_two, end_three] {
        end.close().await;
    }
}

#[test]
fn a_wrong_key_is_rejected() {
    run(async {
        let ([one, two, three], listed) = format_cluster();
        let mut forged = listed.clone();
        let member = forged.members.get_mut(&NodeId(2)).expect("a member");
        member.public_key = node::tls::NodeKey::generate().expect("key").public().to_vec();
        let at_one = ["TLS handshake", "does not belong to any current member"];
        let at_two = ["rejected this node", "key does not belong to any member"];
        let disks = [&one, &two, &three];
        assert_rejected(disks, &forged, &listed, PeerSecurity::Tls, &at_one, &at_two).await;
    });
}

/// In n1's member list, the keys of n2 and n3 are swapped. TLS accepts n2's key, because it belongs
/// to a member. But that member is n3, while the hello claims to be n2, so n1 must reject n2.
#[test]
fn key_of_another_member_is_rejected() {
    run(async {
        let ([one, two, _three], listed) = format_cluster();
        let mut swapped = listed.clone();
        let key = |id: u32| listed.members[&NodeId(id)].public_key.clone();
        swapped.members.get_mut(&NodeId(2)).expect("a member").public_key = key(3);
        swapped.members.get_mut(&NodeId(3)).expect("a member").public_key = key(2);
        let end_one = one.start(&swapped, PeerSecurity::Tls);
        let end_two = two.start(&listed, PeerSecurity::Tls);
        end_two.until_error(NodeId(1), &["n2", "a different key"]).await;
        end_one.until_error(NodeId(2), &["n2", "a different key"]).await;
    });
}

/// PITFALLS 10 and 75: n2 belongs to another cluster, but has a member's name and address. The
/// members must reject it.
#[test]
fn another_cluster_is_rejected() {
    run(async {
        let [address] = addresses::<1>();
        let [one, two, three] = format_all::<3>();
        let outsider = Disk::format(2, OTHER_UUID, address);
        let mut others = configuration([&one, &two, &three]);
        // Simulate a cluster that was restored from a backup: the keys, disks and addresses of its
        // nodes are known, but the cluster id differs.
        others.members.insert(NodeId(2), outsider.member());
        let words = ["rejected", UUID, OTHER_UUID];
        for security in [PeerSecurity::Plain, PeerSecurity::Tls] {
            let disks = [&one, &outsider, &three];
            assert_rejected(disks, &others, &others, security, &words, &words).await;
        }
        drop(two);
    });
}

/// PITFALLS 8 and 27: a member's disk was reformatted. The node on this disk has forgotten its
/// promises, so its peers must reject it.
#[test]
fn a_reformatted_disk_is_rejected() {
    run(async {
        let ([one, two, three], listed) = format_cluster();
        let again = Disk::format(2, UUID, two.config.listen.peer);
        let own = configuration([&one, &again, &three]);
        let words = ["rejected", "reformatted", "new id"];
        let disks = [&one, &again, &three];
        assert_rejected(disks, &listed, &own, PeerSecurity::Plain, &words, &words).await;
        // With TLS, the new key is rejected first, because it does not belong to any member.
        let words = ["key does not belong to any member"];
        assert_rejected(disks, &listed, &own, PeerSecurity::Tls, &[], &words).await;
        // This member list still contains the old disk's incarnation (its random id). A node with
        // the new disk must refuse to start with this list.
        let settings = again.settings(PeerSecurity::Tls);
        let error = again.try_start(again.begin_process(), &listed, settings);
        let error = error.err().expect("a mismatched incarnation is rejected").to_string();
        assert!(error.contains("incarnation") && error.contains("was reformatted"), "{error}");
    });
}

#[test]
fn an_unknown_node_is_rejected() {
    run(async {
        let [one, two, three, outsider] = format_all::<4>();
        let listed = configuration([&one, &two, &three]);
        let own = configuration([&one, &two, &three, &outsider]);
        let mut end_one = one.start(&listed, PeerSecurity::Plain);
        let end_outsider = outsider.start(&own, PeerSecurity::Plain);
        end_outsider.until_error(NodeId(1), &["n4", "not a member"]).await;
        let mut end_three = three.start(&listed, PeerSecurity::Plain);
        end_one.until(PeerEvent::Connected(NodeId(3))).await;
        end_three.until(PeerEvent::Connected(NodeId(1))).await;
    });
}

/// PITFALLS 76: a node's address now belongs to another node in the cluster. The reported reason
/// must name both nodes.
#[test]
fn address_that_now_belongs_to_another_member_is_reported() {
    run(async {
        let ([one, _two, three], listed) = format_cluster();
        let mut moved = listed.clone();
        let address = three.config.listen.peer.to_string();
        moved.members.get_mut(&NodeId(2)).expect("a member").peer_address = address;
        let end_one = one.start(&moved, PeerSecurity::Tls);
        let mut end_three = three.start(&listed, PeerSecurity::Tls);
        end_one.until_error(NodeId(2), &["tried to connect to n2, but reached n3"]).await;
        end_three.until(PeerEvent::Connected(NodeId(1))).await;
        assert!(!end_one.connections.is_connected(NodeId(2)));
    });
}

/// Copies the data directory of `disk` in its current state. The copy listens on the address `at`.
pub(super) fn copy_of(disk: &Disk, at: SocketAddr) -> Disk {
    let dir = tempfile::tempdir().expect("temporary directory");
    let config = NodeConfig {
        data_dir: dir.path().join("data"),
        listen: Listen::new(at, at, at),
        ..disk.config.clone()
    };
    std::fs::create_dir(&config.data_dir).expect("create");
    for name in ["identity", "starts"] {
        let (from, to) = (disk.config.data_dir.join(name), config.data_dir.join(name));
        std::fs::copy(from, to).expect("copy");
    }
    let identity = identity::load(&config).expect("load");
    Disk { dir, config, identity }
}

/// PITFALLS 9: two processes run on copies of one directory. The second one is rejected, and the
/// reason names both processes.
#[test]
fn a_copied_data_directory_is_rejected() {
    run(async {
        let [one, two] = format_all::<2>();
        let [elsewhere, beyond] = addresses::<2>();
        let listed = configuration([&one, &two]);
        let early = copy_of(&two, elsewhere);
        let mut end_one = one.start(&listed, PeerSecurity::Tls);
        let original = two.begin_process();
        let late = copy_of(&two, beyond);
        let mut end_two = two.start_as(original, &listed, two.settings(PeerSecurity::Tls));
        end_one.until(PeerEvent::Connected(NodeId(2))).await;
        end_two.until(PeerEvent::Connected(NodeId(1))).await;
        end_one.receive_ping_from(&end_two, (2, 1)).await;
        let name = |process: Process| format!("{:016x}", process.nonce);

        // `early` was copied before the original process started, so a process on this copy does
        // not have the original among its predecessors. n1 must reject it, no matter how often the
        // copy is started.
        for _ in 0..3 {
            let process = early.begin_process();
            let end = early.start_as(process, &listed, early.settings(PeerSecurity::Tls));
            let names = ["rejected this node", "was copied", &name(original), &name(process)];
            end.until_error(NodeId(1), &names).await;
            end.close().await;
        }
        // `late` was copied while the original was running. A process on this copy looks like the
        // next process of the same node, and must be rejected because the original is still
        // running.
        let process = late.begin_process();
        let end_late = late.start_as(process, &listed, late.settings(PeerSecurity::Tls));
        let names =
            ["rejected this node", "two processes claim to be", &name(original), &name(process)];
        end_late.until_error(NodeId(1), &names).await;

        assert_eq!(end_one.disconnects(NodeId(2)), 0, "the original lost its connections");
        assert_eq!(end_two.send(NodeId(1), &Message::Ping), Sent::Queued);
        assert_eq!(end_one.until_message(NodeId(2)).await, Message::Ping);

        // The original restarts. `late` was copied before this restart, so it has no record of the
        // new process. From now on, its processes are rejected as copies.
        end_late.close().await;
        end_two.close().await;
        let end_two = two.start(&listed, PeerSecurity::Tls);
        end_one.until(PeerEvent::Connected(NodeId(2))).await;
        end_one.receive_ping_from(&end_two, (2, 1)).await;
        end_two.close().await;
        end_one.until(PeerEvent::Disconnected(NodeId(2))).await;
        for _ in 0..2 {
            let end_late = late.start(&listed, PeerSecurity::Tls);
            end_late.until_error(NodeId(1), &["rejected this node", "was copied"]).await;
            end_late.close().await;
        }
        let _end_two = two.start(&listed, PeerSecurity::Tls);
        end_one.until(PeerEvent::Connected(NodeId(2))).await;
    });
}

/// PITFALLS 10: a stale copy of a node's own data is restored. The copy either predates the node's
/// last start, or lacks a promise or an accepted entry that the node has already reported to its
/// peers. The peers must reject this node.
#[test]
fn a_stale_data_directory_is_rejected() {
    run(async {
        let ballot = |round| Ballot { round, node: NodeId(1), ..Ballot::ZERO };
        let slot = Slot(40);
        let accepted = Message::Accepted { ballot: ballot(3), slot, first_unchosen: Slot(1) };
        let promise = Message::Promise {
            ballot: ballot(3),
            from_slot: Slot(1),
            to_slot: None,
            entries: Vec::new(),
            first_unchosen: Slot(1),
            wall_ms: 0,
        };
        let full = VotingState { promised: ballot(3), last_slot: slot };
        let no_promise = VotingState { promised: ballot(2), ..full };
        let no_entry = VotingState { last_slot: slot.previous(), ..full };
        for (stated, forgetful, words) in [
            (&accepted, no_promise, "a promise for ballot 2.1"),
            (&accepted, no_entry, "up to slot 39"),
            (&promise, no_promise, "reported ballot 3.1"),
        ] {
            let [one, two] = format_all::<2>();
            let [elsewhere] = addresses::<1>();
            let listed = configuration([&one, &two]);
            let start = |disk: &Disk, voting_state| {
                let settings =
                    ConnectionSettings { voting_state, ..disk.settings(PeerSecurity::Tls) };
                disk.start_as(disk.begin_process(), &listed, settings)
            };
            let stale = copy_of(&two, elsewhere);
            let mut end_one = one.start(&listed, PeerSecurity::Tls);
            two.begin_process();
            let end_two = start(&two, VotingState::default());
            end_one.until(PeerEvent::Connected(NodeId(2))).await;
            while end_two.send(NodeId(1), stated) != Sent::Queued {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            assert_eq!(end_one.until_message(NodeId(2)).await, *stated);
            end_two.close().await;
            end_one.until(PeerEvent::Disconnected(NodeId(2))).await;

            let end_stale = start(&stale, full);
            let reason = ["data directory is stale", "has counted 1 starts", "had counted 2"];
            end_stale.until_error(NodeId(1), &reason).await;
            end_stale.close().await;
            let end_two = start(&two, forgetful);
            end_two
                .until_error(NodeId(1), &["data directory is stale", "must not vote", words])
                .await;
            assert!(!end_one.connections.is_connected(NodeId(2)));
            end_two.close().await;
            // n2 is accepted again when its disk contains everything that n2 has reported.
            let _end_two = start(&two, full);
            end_one.until(PeerEvent::Connected(NodeId(2))).await;
        }
    });
}

/// A leader sends no `Promise` or `Accepted` messages, so it reports its promised ballot and last
/// accepted slot to its peers in a separate frame. If either value is lower after a restart, the
/// peers must reject the node.
#[test]
fn leader_that_forgot_what_it_reported_is_rejected() {
    run(async {
        let ([one, two], listed) = format_cluster();
        let mut end_one = one.start(&listed, PeerSecurity::Plain);
        let promised = Ballot { round: 3, node: NodeId(2), ..Ballot::ZERO };
        let mut first = dial_expecting_welcome(&one, hello_of(&two, NodeId(1), 1)).await;
        let report = bytes_of(&Frame::Durable { promised, last_slot: Slot(40) });
        let ping = bytes_of(&Frame::Paxos(Message::Ping));
        first.write_all(&[&report[..], &ping].concat()).await.expect("write");
        assert_eq!(end_one.until_message(NodeId(2)).await, Message::Ping);
        let next = |promised, last_slot| Hello {
            starts: 2,
            previous_processes: [1, 0, 0, 0, 0, 0, 0, 0],
            promised,
            last_slot: Slot(last_slot),
            ..hello_of(&two, NodeId(1), 2)
        };
        // Wait until n1 has closed its side of the connection too. Otherwise, it would see two n2
        // processes connected at once.
        first.shutdown().await.expect("it is open");
        is_closed(&mut first).await;
        for hello in [next(Ballot::ZERO, 40), next(promised, 39)] {
            let (_, reply) = dial(&one, hello).await;
            let Frame::Rejected(rejection) = reply else {
                panic!("{reply:?} instead of a rejection")
            };
            assert_eq!(rejection.code, RejectionCode::StaleDisk, "{rejection}");
        }
        dial_expecting_welcome(&one, next(promised, 40)).await;
    });
}

/// With each heartbeat, a node reports to its peers what is durable on its disk.
#[test]
fn node_reports_its_durable_state_to_its_peers() {
    run(async {
        let ([one, two], listed) = format_cluster();
        let truth = hello_of(&two, NodeId(1), 5);
        let held = fake_peer(&two, move |theirs| {
            Frame::Welcome(Hello { lane: theirs.lane, ..truth.clone() })
        });
        let mut end_one = one.start(&listed, PeerSecurity::Plain);
        end_one.until(PeerEvent::Connected(NodeId(2))).await;
        let promised = |round| Ballot { round, node: NodeId(1), ..Ballot::ZERO };
        let remembered =
            |round, slot| VotingState { promised: promised(round), last_slot: Slot(slot) };
        end_one.connections.note_durable(remembered(3, 40));
        end_one.connections.note_durable(remembered(3, 41));
        end_one.send(NodeId(2), &Message::Heartbeat(Heartbeat::default()));
        let wanted = Frame::Durable { promised: promised(3), last_slot: Slot(41) };
        let streams = std::mem::take(&mut *held.borrow_mut());
        let (sender, mut told) = tokio::sync::mpsc::channel(1);
        for mut stream in streams {
            let (sender, wanted) = (sender.clone(), wanted.clone());
            tokio::task::spawn_local(async move {
                let mut decoder = wire::FrameDecoder::new(wire::FRAME_BYTES_MAX);
                while let Ok(1..) = stream.read_buf(decoder.receive_buffer()).await {
                    while let Some(frame) = decoder.next_frame().expect("a frame") {
                        if frame == wanted {
                            let _ = sender.send(()).await;
                        }
                    }
                }
            });
        }
        let told = tokio::time::timeout(TIMEOUT, told.recv()).await;
        assert_eq!(told, Ok(Some(())), "the peer received no report");
    });
}

/// A node that opens a connection also checks the identity of the node that replies, using the same
/// rules as for incoming connections.
#[test]
#[ignore = "slow"]
fn outgoing_connection_verifies_the_peer_too() {
    run(async {
        type Lie = fn(&mut Hello);
        let lies: [(Lie, &str); 6] = [
            (|hello| hello.id = NodeId(3), "n3 replied at the address of n2"),
            (|hello| hello.cluster = [9; 16], "belongs to cluster 0909"),
            (|hello| hello.incarnation += 1, "reformatted"),
            (|hello| hello.to = NodeId(3), "tried to connect to n3, but reached n1"),
            (|hello| hello.id = NodeId(1), "n1 replied at the address of n2"),
            (|hello| hello.versions = Versions { oldest: 98, newest: 99 }, "versions 98 to 99"),
        ];
        for (lie, words) in lies {
            let ([one, two, _three], listed) = format_cluster();
            let truth = hello_of(&two, NodeId(1), 5);
            let _held = fake_peer(&two, move |theirs| {
                let mut hello = Hello { lane: theirs.lane, ..truth.clone() };
                lie(&mut hello);
                Frame::Welcome(hello)
            });
            let end_one = one.start(&listed, PeerSecurity::Plain);
            end_one.until_error(NodeId(2), &["rejected", words]).await;
            assert!(!end_one.connections.is_connected(NodeId(2)), "connected despite: {words}");
        }
    });
}

/// A rejected node records the reason so that `status` can show it, and backs off before
/// reconnecting.
#[test]
#[ignore = "slow"]
fn rejected_node_backs_off_before_reconnecting() {
    run(async {
        let ([one, two], listed) = format_cluster();
        let rejection = Rejection::new(RejectionCode::NotAMember, "you have\nbeen removed");
        let held = fake_peer(&two, move |_| Frame::Rejected(rejection.clone()));
        let began = tokio::time::Instant::now();
        let end_one = one.start(&listed, PeerSecurity::Plain);
        end_one.until_error(NodeId(2), &["rejected this node", "you have been removed"]).await;
        tokio::time::sleep(Duration::from_millis(500)).await;
        let attempts = held.borrow().len() as u128;
        // A node has two connections to each peer. It tries to open both immediately, and then at
        // most every 250 ms.
        let passed_ms = began.elapsed().as_millis();
        assert!(attempts <= 2 * (2 + passed_ms / 250), "{attempts} attempts in {passed_ms} ms");
    });
}

#[test]
fn plaintext_connections_are_rejected_outside_loopback() {
    run(async {
        let [one, two] = format_all::<2>();
        let start = |listed: &Configuration, listen: &str| {
            let listen = listen.parse().expect("address");
            let settings = ConnectionSettings { listen, ..one.settings(PeerSecurity::Plain) };
            one.try_start(one.begin_process(), listed, settings)
        };
        let own = one.config.listen.peer.to_string();
        let listed = configuration([&one, &two]);
        let error = start(&listed, "0.0.0.0:7380").err().expect("rejected");
        assert!(error.to_string().contains("but this node's peer port is at"), "{error}");
        for address in ["10.0.0.2:7380", "n2.example.org:7380", "[2001:db8::2]:7380"] {
            let mut listed = listed.clone();
            listed.members.get_mut(&NodeId(2)).expect("n2").peer_address = address.to_owned();
            let error = start(&listed, &own).err().expect("rejected").to_string();
            assert!(error.contains("only on loopback") && error.contains(address), "{error}");
        }
        for address in ["localhost:7380", "[::1]:7380", "127.9.9.9:1"] {
            let mut listed = listed.clone();
            listed.members.get_mut(&NodeId(2)).expect("n2").peer_address = address.to_owned();
            let (connections, _) = start(&listed, &own).expect("loopback is fine");
            connections.close().await;
        }
    });
}

#[test]
fn error_names_the_port_in_use() {
    run(async {
        let ([one, _two], listed) = format_cluster();
        let _taken = std::net::TcpListener::bind(one.config.listen.peer).expect("listen");
        let settings = one.settings(PeerSecurity::Tls);
        let error = one.try_start(one.begin_process(), &listed, settings);
        let error = error.err().expect("the port is in use").to_string();
        let address = one.config.listen.peer;
        assert_eq!(
            error,
            format!("cannot listen for peers on {address} (listen.peer in node.toml)")
        );
        assert!(one.dir.path().exists());
    });
}

/// A malicious member has put an invalid key into the configuration, in an attempt to make its own
/// removal ineffective.
#[test]
fn invalid_member_does_not_keep_a_removed_one_connected() {
    run(async {
        let ([one, two, _], mut listed) = format_cluster();
        let mut end_one = one.start(&listed, PeerSecurity::Tls);
        let end_two = two.start(&listed, PeerSecurity::Tls);
        end_one.until(PeerEvent::Connected(NodeId(2))).await;
        listed.members.remove(&NodeId(2));
        listed.members.get_mut(&NodeId(3)).expect("n3").public_key.push(0);
        let error =
            end_one.connections.update_members(&listed).expect_err("an invalid key").to_string();
        assert_eq!(error, "member n3: its public key has 33 bytes, not 32");
        end_two.until_error(NodeId(1), &["key does not belong to any member"]).await;
    });
}

/// A removed member's connections must not produce connect or disconnect events. Otherwise, it
/// could make the leader write log entries by reconnecting repeatedly.
#[test]
fn connections_from_a_removed_member_produce_no_events() {
    run(async {
        let ([one, two], mut listed) = format_cluster();
        let mut end_two = two.start(&listed, PeerSecurity::Tls);
        listed.removed.insert(NodeId(2));
        let mut end_one = one.start(&listed, PeerSecurity::Tls);
        end_two.until(PeerEvent::Connected(NodeId(1))).await;
        let request = Message::CatchUp { first_unchosen: Slot(1) };
        let reply = Message::Chosen { first: Slot(1), values: Vec::new() };
        // These two messages use different lanes (control and bulk), so sending both proves that
        // both connections are up.
        for message in [&request, &reply] {
            while end_one.send(NodeId(2), message) != Sent::Queued {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
        end_two.send(NodeId(1), &request);
        assert!(matches!(end_one.next().await, PeerEvent::Received { .. }));
    });
}

/// An attacker stole a member's key, so the member was removed. From then on, the key must be
/// useless for anything but finding out about the removal.
#[test]
fn key_of_a_removed_member_only_shows_that_it_was_removed() {
    run(async {
        let ([one, two], mut listed) = format_cluster();
        let mut end_one = one.start(&listed, PeerSecurity::Tls);
        let mut end_two = two.start(&listed, PeerSecurity::Tls);
        end_one.until(PeerEvent::Connected(NodeId(2))).await;
        end_two.until(PeerEvent::Connected(NodeId(1))).await;
        let introduced = || end_one.connections.handshake_info(NodeId(2)).store_version_newest;
        assert!(introduced().is_some());

        listed.removed.insert(NodeId(2));
        end_one.connections.update_members(&listed).expect("new members");
        assert_eq!(introduced(), None, "its handshake information, such as the time, is ignored");
        end_two.connections.send_states(NodeId(1), &[(Slot(1), 7)]);
        end_two.connections.send_snapshot(NodeId(1), part_of(10));
        // These messages from the removed member must be dropped: a flood of pings would crowd out
        // heartbeats to the members, and a forged clock would block reads.
        end_two.send(NodeId(1), &Message::Ping);
        end_two.send(NodeId(1), &Message::ReadFrom { read: 1, slot: None, clock_ms: u64::MAX });
        let request = Message::CatchUp { first_unchosen: Slot(1) };
        let only_request =
            PeerEvent::Received { from: NodeId(2), frames: vec![Frame::Paxos(request.clone())] };
        end_two.send(NodeId(1), &request);
        assert_eq!(end_one.next().await, only_request);
        // An oversized frame closes its connection, even a newly opened one. The removed member can
        // still send requests afterward.
        for _ in 0..2 {
            end_two.send(NodeId(1), &accept(1, 20 << 10));
            end_two.until(PeerEvent::Disconnected(NodeId(1))).await;
            end_two.until(PeerEvent::Connected(NodeId(1))).await;
        }
        end_two.send(NodeId(1), &request);
        assert_eq!(end_one.next().await, only_request);
        // A removed member's requests are rate-limited, because each reply costs the node time.
        for _ in 0..100 {
            end_two.send(NodeId(1), &request);
        }
        let PeerEvent::Received { frames, .. } = end_one.next().await else { panic!("no frames") };
        assert!(frames.len() <= 16, "{}", frames.len());
        let sent = end_one.connections.send_snapshot(NodeId(2), part_of(10));
        assert_eq!(sent, Sent::Unconnected);
    });
}
