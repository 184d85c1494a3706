//! Tests that clients that do not read cause only bounded work before a heartbeat or another
//! client's request is served.

use node::data::clients::ClientId;

use super::cluster::Cluster;
use super::reroutes::rig::Rig;

fn payload(number: usize, len_bytes: usize) -> String {
    format!("{number:0len_bytes$}")
}

fn subscribe(cluster: &mut Cluster, node: usize, lines: &str, count: usize) -> Vec<ClientId> {
    let ids = Vec::from_iter((0..count).map(|_| cluster.client(node)));
    for id in &ids {
        cluster.send(node, *id, lines);
    }
    cluster.wait(100);
    for id in &ids {
        assert!(cluster.replies(node, *id).contains("subscribe"));
    }
    ids
}

/// The memory shows how many bytes the node has copied.
#[test]
fn many_messages_are_not_copied_for_each_of_many_subscribers() {
    const MESSAGES: usize = 200;
    const SUBSCRIBERS: usize = 500;
    let (mut cluster, node, publisher) = Cluster::with_client(1);
    let both = subscribe(&mut cluster, node, "SUBSCRIBE a b", SUBSCRIBERS);
    let twice = subscribe(&mut cluster, node, "SUBSCRIBE b; PSUBSCRIBE b*", 2);
    let messages = Vec::from_iter((0..MESSAGES).map(|it| (["a", "b"][it % 2], payload(it, 1_000))));
    let lines = Vec::from_iter(messages.iter().map(|(name, it)| format!("PUBLISH {name} {it}")));
    cluster.ask(node, publisher, &lines.join("; "));

    let copied_bytes = cluster.nodes[node].data.clients.table.memory.bytes();
    assert!(copied_bytes < MESSAGES * SUBSCRIBERS * 1_000 / 4, "{copied_bytes}");
    let (mut for_both, mut for_twice) = (Vec::new(), Vec::new());
    for (name, payload) in &messages {
        for_both.push(format!("*3 $message ${name} ${payload}"));
        if *name == "b" {
            for_twice.push(format!("*3 $message $b ${payload} *4 $pmessage $b* $b ${payload}"));
        }
    }
    assert!(cluster.replies(node, both[0]) == for_both.join(" "));
    assert!(cluster.replies(node, twice[1]) == for_twice.join(" "));
    let delivered = cluster.nodes[node].data.pubsub_counts().delivered;
    assert_eq!(delivered as usize, MESSAGES * (SUBSCRIBERS + 2));
}

#[test]
fn subscriber_that_publishes_gets_each_message_before_its_next_reply() {
    let (mut cluster, node, publisher) = Cluster::with_client(1);
    subscribe(&mut cluster, node, "SUBSCRIBE a", 500);
    cluster.ask(node, publisher, "HELLO 3; SUBSCRIBE a");
    let lines = Vec::from_iter((0..100).map(|it| format!("PUBLISH a {it}")));
    let expected = Vec::from_iter((0..100).map(|it| format!(":501 >3 $message $a ${it}")));
    assert_eq!(cluster.ask(node, publisher, &lines.join("; ")), expected.join(" "));
}

/// The first burst fits on the multicast connection, and the second does not.
#[test]
fn subscribers_behind_a_gateway_get_a_burst_once_and_in_order() {
    let mut rig = Rig::new();
    for _ in 0..30 {
        rig.add_worker("SUBSCRIBE a");
    }
    rig.run_ticks(3);
    for count in [1, 30, 60] {
        let payloads = Vec::from_iter((0..count).map(|it| payload(it, 10_000)));
        let lines = Vec::from_iter(payloads.iter().map(|it| format!("PUBLISH a {it}")));
        rig.workers.values_mut().for_each(Vec::clear);
        rig.ask_directly(&lines.join("; "));
        rig.run_ticks(3);
        let message = |it| format!("*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$10000\r\n{it}\r\n");
        let expected = String::from_iter(payloads.iter().map(message));
        assert!(rig.workers.values().all(|received| received == expected.as_bytes()), "{count}");
    }
}

#[test]
fn heartbeat_is_read_however_much_memory_the_clients_use() {
    let (mut cluster, node, stalled) = Cluster::with_client(1);
    let (heartbeat, other) = (cluster.client(node), cluster.client(node));
    let table = &mut cluster.nodes[node].data.clients.table;
    table.get_mut(heartbeat).unwrap().is_heartbeat = true;
    table.memory.limit_bytes(16 << 10);
    table.note_received(stalled, 1 << 20);
    assert!(table.has_room(heartbeat) && !table.has_room(other));
}

#[test]
fn single_read_does_not_wait_for_a_long_reply_to_each_pipeline() {
    let (mut cluster, node, normal) = Cluster::with_leases();
    cluster.ask(node, normal, &format!("SET long {}", "v".repeat(600_000)));
    let greedy = Vec::from_iter((0..20).map(|_| cluster.client(node)));
    for id in &greedy {
        cluster.send(node, *id, &["GET long"; 10].join("; "));
    }
    cluster.send(node, normal, "GET short");
    let now = cluster.now(node);
    let engine = &mut cluster.nodes[node];
    engine.run_iteration(now, &mut Default::default());
    assert_eq!(cluster.replies(node, normal), "$-1");
}
