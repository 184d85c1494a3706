//! Tests that messages arrive in order, and that queues stay bounded even if a peer reads slowly or
//! not at all.

use super::*;

/// Three nodes exchange small and large messages. Each pair of nodes has two connections (lanes):
/// one for small messages and one for bulk data. Each message must arrive once, from the right
/// sender, and in order within its lane.
async fn exchange(security: PeerSecurity) {
    const ROUNDS: u64 = 2000;
    let (disks, configuration) = format_cluster::<3>();
    let mut ends = disks.each_ref().map(|disk| disk.start(&configuration, security));
    let ids = disks.each_ref().map(Disk::id);
    for (end, own) in ends.iter_mut().zip(ids) {
        let mut missing = ids.iter().filter(|id| **id != own).collect::<Vec<_>>();
        while !missing.is_empty() {
            if let PeerEvent::Connected(peer) = end.next().await {
                missing.retain(|id| **id != peer);
            }
        }
    }
    let seen = Rc::new(RefCell::new(BTreeMap::<(NodeId, NodeId, &str), u64>::new()));
    let mut tasks = tokio::task::JoinSet::new();
    for (mut end, own) in ends.into_iter().zip(ids) {
        let seen = seen.clone();
        let others = ids.into_iter().filter(|id| *id != own).collect::<Vec<_>>();
        tasks.spawn_local(async move {
            let mut round = 1;
            while seen.borrow().values().sum::<u64>() < 6 * 2 * ROUNDS {
                for to in others.iter().filter(|_| round <= ROUNDS) {
                    let len = if round % 500 == 0 { 300_000 } else { 100 };
                    let chosen = Message::Chosen {
                        first: Slot(round),
                        values: vec![batch(round, vec![1; len])],
                    };
                    let learned = Message::Learned { first_unchosen: Slot(round) };
                    assert_eq!(end.connections.send(*to, &learned), Sent::Queued);
                    assert_eq!(end.connections.send(*to, &chosen), Sent::Queued);
                }
                end.connections.flush();
                round += 1;
                let event = tokio::time::timeout(Duration::from_millis(1), end.events.recv()).await;
                let Ok(Some(PeerEvent::Received { from, frames })) = event else { continue };
                for frame in frames {
                    let (kind, slot) = match frame {
                        Frame::Paxos(Message::Learned { first_unchosen }) => {
                            ("learned", first_unchosen)
                        }
                        Frame::Paxos(Message::Chosen { first, values }) => {
                            let Value::Batch { id, payload } = &values[0] else { panic!() };
                            assert_eq!(id.counter, first.0);
                            assert!(payload.iter().all(|byte| *byte == 1));
                            ("chosen", first)
                        }
                        frame => panic!("{frame:?} was never sent"),
                    };
                    let mut seen = seen.borrow_mut();
                    let count = seen.entry((from, own, kind)).or_default();
                    *count += 1;
                    assert_eq!(slot.0, *count, "{kind} from {from} to {own} is out of order");
                }
            }
            end
        });
    }
    let mut ends = Vec::new();
    while let Some(end) = tasks.join_next().await {
        ends.push(end.expect("no task panics"));
    }
    let counters =
        Vec::from_iter((1..=3).filter_map(|id| ends[0].connections.counters(NodeId(id))));
    assert_eq!(counters.len(), 2);
    let learned = Message::KINDS.iter().position(|kind| *kind == "learned").expect("a kind");
    assert!(counters.iter().all(|counters| counters.sent[learned].get() == ROUNDS));
    assert!(counters.iter().all(|counters| counters.received[learned].get() == ROUNDS));
    assert!(counters.iter().all(|counters| counters.dropped.get() == 0));
}

#[test]
#[ignore = "slow"]
fn three_nodes_receive_all_frames_in_order_with_tls() {
    run(exchange(PeerSecurity::Tls));
}

#[test]
#[ignore = "slow"]
fn three_nodes_receive_all_frames_in_order_without_tls() {
    run(exchange(PeerSecurity::Plain));
}

/// The leader accepts only a node's next batch in sequence, so a short batch must not overtake a
/// long one.
#[test]
fn short_forwarded_batch_does_not_overtake_a_long_one() {
    run(async {
        let ([one, two], listed) = format_cluster();
        let mut sender = one.start(&listed, PeerSecurity::Plain);
        let mut receiver = two.start(&listed, PeerSecurity::Plain);
        sender.until(PeerEvent::Connected(NodeId(2))).await;
        let forward = |len| Message::Forward { ballot: Ballot::ZERO, batch: vec![1; len].into() };
        let lengths = [2 << 20, 10, 100 << 10, 20];
        for len in lengths {
            assert_eq!(sender.send(NodeId(2), &forward(len)), Sent::Queued);
        }
        let mut arrived = Vec::new();
        while arrived.len() < lengths.len() {
            let PeerEvent::Received { frames, .. } = receiver.next().await else { continue };
            for frame in frames {
                let Frame::Paxos(Message::Forward { batch, .. }) = frame else { continue };
                arrived.push(batch.len());
            }
        }
        assert_eq!(arrived, lengths);
    });
}

/// The largest allowed value arrives over TLS. A larger one is rejected.
#[test]
fn largest_value_arrives_and_a_larger_one_is_rejected() {
    run(async {
        let (disks, configuration) = format_cluster::<2>();
        let [mut one, mut two] =
            disks.each_ref().map(|disk| disk.start(&configuration, PeerSecurity::Tls));
        one.until(PeerEvent::Connected(NodeId(2))).await;
        let largest = accept(1, wire::VALUE_BYTES_MAX);
        assert_eq!(one.send(NodeId(2), &largest), Sent::Queued);
        assert_eq!(one.send(NodeId(2), &accept(2, 2 * wire::VALUE_BYTES_MAX)), Sent::TooLong);
        assert_eq!(two.until_message(NodeId(1)).await, largest);
    });
}

/// A node that has just started learns the log time from each peer that it connects to.
#[test]
fn restarted_node_learns_the_log_time_from_its_peer() {
    run(async {
        let (disks, configuration) = format_cluster::<2>();
        let [one, mut two] =
            disks.each_ref().map(|disk| disk.start(&configuration, PeerSecurity::Tls));
        two.until(PeerEvent::Connected(NodeId(1))).await;
        assert_eq!(
            two.connections.handshake_info(NodeId(1)).log_time,
            None,
            "the peer has no sample yet"
        );
        two.close().await;
        let mono_us = node::os::clock::now().mono_us;
        let hour_ms = 3_600_000;
        let log_time = LogTimeSample::new(mono_us - 2_000_000, hour_ms);
        one.connections.note_state(Some(log_time), None);
        let mut two = disks[1].start(&configuration, PeerSecurity::Tls);
        two.until(PeerEvent::Connected(NodeId(1))).await;
        let told = two
            .connections
            .handshake_info(NodeId(1))
            .log_time
            .expect("the peer has a sample")
            .ms(mono_us);
        // The received time lags by the message's transit time, and is rounded twice.
        let error_ms_max = (node::os::clock::now().mono_us - mono_us).div_ceil(1_000) + 2;
        assert!(told.abs_diff(hour_ms + 2_000) <= error_ms_max, "{told}, ±{error_ms_max} ms");
    });
}

/// PITFALLS 43 and 45: a peer accepts connections and never reads. The buffer for this peer must
/// stay bounded, and another peer must still get every message. Eventually the connection to the
/// silent peer is closed.
#[test]
#[ignore = "slow"]
fn buffer_for_a_peer_that_never_reads_stays_bounded() {
    run(async {
        let ([one, two, three], listed) = format_cluster();
        let hello = hello_of(&two, NodeId(1), 5);
        let held = fake_peer(&two, move |theirs| {
            Frame::Welcome(Hello { lane: theirs.lane, ..hello.clone() })
        });
        let mut settings = one.settings(PeerSecurity::Plain);
        settings.limits.control_bytes_max = 1 << 20;
        settings.limits.bulk_bytes_max = 2 << 20;
        let limits = settings.limits;
        let mut end_one = one.start_as(one.begin_process(), &listed, settings);
        let mut end_three = three.start(&listed, PeerSecurity::Plain);
        let mut missing = vec![NodeId(2), NodeId(3)];
        while !missing.is_empty() {
            if let PeerEvent::Connected(peer) = end_one.next().await {
                missing.retain(|id| *id != peer);
            }
        }
        let (mut full, mut slot) = (0, 0);
        while full < 100 {
            slot += 1;
            let part = part_of(100_000);
            let heartbeat =
                Message::Heartbeat(Heartbeat { sequence: slot, ..Heartbeat::default() });
            let sent = [
                end_one.connections.send(NodeId(2), &accept(slot, 20_000)),
                end_one.connections.send_snapshot(NodeId(2), part),
            ];
            full += sent.iter().filter(|sent| **sent == Sent::Full).count();
            assert!(end_one.connections.bulk_bytes_queued(NodeId(2)) <= limits.bulk_bytes_max);
            assert_eq!(end_one.connections.send(NodeId(3), &heartbeat), Sent::Queued);
            end_one.connections.flush();
            let Message::Heartbeat(heartbeat) = end_three.until_message(NodeId(1)).await else {
                panic!("unexpected message")
            };
            assert_eq!(heartbeat.sequence, slot);
        }
        let of_two = end_one.connections.counters(NodeId(2)).expect("a peer");
        assert!(of_two.dropped.get() >= 100);
        // The peer never reads, so its TCP window stays closed. The kernel drops the connection,
        // and this node reconnects.
        end_one.until(PeerEvent::Disconnected(NodeId(2))).await;
        // The control and bulk connections close at different times.
        while end_one.connections.bulk_bytes_queued(NodeId(2)) > 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(end_one.disconnects(NodeId(3)), 0);
        drop(held);
    });
}

/// PITFALLS 46: the bulk connection is full of snapshot parts, or of chosen entries for a lagging
/// node. This must not delay heartbeats.
#[test]
fn heartbeats_do_not_queue_behind_bulk() {
    run(async {
        let part = part_of(1 << 20);
        let values = (0..4).map(|counter| batch(counter, vec![0; 2_000])).collect();
        let chosen = Message::Chosen { first: Slot(1), values };
        let fill: [&dyn Fn(&PeerConnections) -> Sent; 2] =
            [&|connections| connections.send_snapshot(NodeId(2), part.clone()), &|connections| {
                connections.send(NodeId(2), &chosen)
            }];
        for fill in fill {
            let (disks, configuration) = format_cluster::<2>();
            let [mut end_one, mut end_two] =
                disks.each_ref().map(|disk| disk.start(&configuration, PeerSecurity::Tls));
            end_one.until(PeerEvent::Connected(NodeId(2))).await;
            while fill(&end_one.connections) == Sent::Queued {}
            let queued = end_one.connections.bulk_bytes_queued(NodeId(2));
            assert!(queued > 30 << 20, "only {queued} bytes are queued");
            assert_eq!(end_one.send(NodeId(2), &Message::Ping), Sent::Queued);
            let mut long_bytes = 0;
            'received: loop {
                let PeerEvent::Received { frames, .. } = end_two.next().await else { continue };
                for frame in frames {
                    match frame {
                        Frame::Paxos(Message::Ping) => break 'received,
                        Frame::Snapshot(_) => long_bytes += 1 << 20,
                        Frame::Paxos(_) => long_bytes += 4 * 2_000,
                        frame => panic!("{frame:?} was never sent"),
                    }
                }
            }
            assert!(long_bytes < queued / 2, "the ping waited for {long_bytes} bytes");
        }
    });
}

/// If a node's event loop stops consuming messages, the node applies backpressure to its peers
/// instead of filling its memory. When the event loop resumes, the queued messages arrive in order.
#[test]
#[ignore = "slow"]
fn busy_node_applies_backpressure_to_its_peers() {
    run(async {
        let ([one, two], listed) = format_cluster();
        let mut settings = one.settings(PeerSecurity::Tls);
        // Use an idle timeout that outlasts the test, so that a closed TCP window does not cause a
        // disconnect.
        settings.limits.idle = TIMEOUT * 3;
        settings.limits.control_bytes_max = 1 << 20;
        let mut end_one = one.start_as(one.begin_process(), &listed, settings.clone());
        settings.listen = two.config.listen.peer;
        let mut end_two = two.start_as(two.begin_process(), &listed, settings);
        end_one.until(PeerEvent::Connected(NodeId(2))).await;
        end_two.until(PeerEvent::Connected(NodeId(1))).await;
        let (mut queued, mut rejected) = (0, 0);
        // n2 does not handle its events, so all buffers between the two nodes fill up.
        while rejected < 50 {
            match end_one.send(NodeId(2), &accept(queued + 1, 30_000)) {
                Sent::Queued => (queued, rejected) = (queued + 1, 0),
                Sent::Full => rejected += 1,
                sent => panic!("{sent:?}"),
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(queued * 30_000 < 64 << 20, "{queued} messages are buffered");
        // Messages in the other direction still arrive.
        assert_eq!(end_two.send(NodeId(1), &Message::Ping), Sent::Queued);
        assert_eq!(end_one.until_message(NodeId(2)).await, Message::Ping);
        let mut expected = 1;
        while expected <= queued {
            let PeerEvent::Received { frames, .. } = end_two.next().await else {
                panic!("the connection was lost")
            };
            for frame in frames {
                assert_eq!(frame, Frame::Paxos(accept(expected, 30_000)));
                expected += 1;
            }
        }
    });
}
