//! Tests of writes that are larger than a batch and go through the log in parts. A small window
//! keeps the batches small, so a 512 KiB write has as many parts as a 64 MiB write has with the
//! default settings.

use config::Behaviour;
use paxos::{Message, Record, Slot};

use super::cluster::Cluster;

const BATCH_BYTES: usize = 8 << 10;

/// Returns a three-node cluster whose first node is the leader.
fn cluster() -> Cluster {
    let behaviour = Behaviour { window_bytes: 8 * BATCH_BYTES as u64, ..Behaviour::default() };
    let mut cluster = Cluster::start(&[0; 3], vec![behaviour; 3]);
    cluster.make_leader(0);
    cluster.wait(200);
    cluster
}

/// Returns a value made of 64 distinct parts.
fn value() -> String {
    (0..64).map(|part| format!("{part:02}").repeat(BATCH_BYTES / 2)).collect()
}

/// Lets the leader get only `count` more slots chosen, by dropping the `Accepted` messages for
/// later slots. The followers still accept some of those later slots.
fn choose_only(cluster: &mut Cluster, count: u64) {
    let end = Slot(cluster.nodes[0].replica.first_unchosen().0 + count);
    cluster.lose(move |sent| matches!(sent.message, Message::Accepted { slot, .. } if slot >= end));
    cluster.wait(50);
    cluster.lose(|_| false);
}

/// The consensus thread copies, checks and encrypts each entry as a whole, so entries must stay
/// small to keep its pauses short.
#[test]
fn long_writes_from_all_nodes_stay_in_order_and_use_small_entries() {
    let (mut cluster, value) = (cluster(), value());
    let clients = [0, 0, 1, 1, 2].map(|index| (index, cluster.client(index)));
    for (key, (index, client)) in clients.into_iter().enumerate() {
        let transaction = format!("WATCH w; MULTI; APPEND {key} {value}; APPEND {key} c; EXEC");
        cluster.send(index, client, &format!("SET {key} a; APPEND {key} {value}; APPEND {key} b"));
        cluster.send(index, client, &transaction);
    }
    for (key, (index, client)) in clients.into_iter().enumerate() {
        let replies = cluster.ask(index, client, &format!("GET {key}"));
        assert!(replies.ends_with(&format!(" $a{value}b{value}c")), "{replies:.200}");
    }
    for record in cluster.records.iter().flatten() {
        if let Record::Accepted { value, .. } = record {
            assert!(value.len_bytes() < 3 * BATCH_BYTES, "{} bytes", value.len_bytes());
        }
    }
    cluster.assert_equal();
}

#[test]
fn short_write_overtakes_a_long_one_and_sees_none_of_it() {
    let mut cluster = cluster();
    let [long, short] = [(); 2].map(|()| cluster.client(1));
    cluster.send(1, long, &format!("SET k {}", value()));
    cluster.send(1, short, "APPEND k x");
    choose_only(&mut cluster, 8);
    assert_eq!(cluster.replies(1, short), ":1");
    assert_eq!(cluster.ask(1, long, "STRLEN k"), "+OK :524288");
}

#[test]
#[ignore = "slow"]
fn long_write_is_all_or_nothing_after_the_leader_crashes() {
    for (index, chosen_count, is_complete) in
        [(0, 1, false), (0, 40, false), (0, 64, true), (1, 1, true), (1, 40, true), (1, 64, true)]
    {
        let mut cluster = cluster();
        let (writer, reader) = (cluster.client(index), cluster.client(2));
        cluster.send(index, writer, &format!("APPEND k {}", value()));
        choose_only(&mut cluster, chosen_count);
        assert_eq!(cluster.replies(index, writer), "");
        cluster.partition(0);
        cluster.restart(0);
        cluster.wait(1_000);
        let expected = if is_complete { format!("${}", value()) } else { "$-1".to_owned() };
        assert!(
            cluster.ask(2, reader, "GET k") == expected,
            "on node {index}, after {chosen_count} slots"
        );
        if index != 0 {
            assert_eq!(cluster.replies(index, writer), ":524288");
        }
        cluster.heal();
        cluster.assert_equal();
    }
}

#[test]
fn snapshot_in_the_middle_of_a_long_write_has_its_parts() {
    let mut cluster = cluster();
    let writer = cluster.client(1);
    cluster.partition(2);
    cluster.send(1, writer, &format!("SET k {}", value()));
    choose_only(&mut cluster, 30);
    cluster.transfer_snapshot(0, 2);
    assert!(cluster.nodes[2].data.store.is_empty());
    cluster.heal();
    cluster.assert_equal();
    assert!(cluster.nodes[2].data.store.peek(b"k") == value().as_bytes());
}

#[test]
fn long_write_of_a_closed_client_is_discarded_and_the_next_one_starts() {
    let mut cluster = cluster();
    let [gone, next] = [(); 2].map(|()| cluster.client(1));
    cluster.send(1, gone, &format!("SET gone {}", value()));
    cluster.send(1, next, &format!("SET next {}", value()));
    choose_only(&mut cluster, 30);
    cluster.nodes[1].data.close(gone);
    assert_eq!(cluster.ask(1, next, "STRLEN gone; STRLEN next"), "+OK :0 :524288");
}

#[test]
fn long_write_is_rejected_if_the_disks_fill_up_midway() {
    let mut cluster = cluster();
    let writer = cluster.client(1);
    cluster.send(1, writer, &format!("SET k {}", value()));
    choose_only(&mut cluster, 30);
    (0..3).for_each(|index| cluster.set_full(index, true));
    cluster.wait(3_000);
    let replies = cluster.ask(1, writer, "DEL k");
    assert!(replies.starts_with("-OOM") && replies.ends_with(" :0"), "{replies}");
}

#[test]
fn smallest_member_limits_the_write_size_on_all_nodes_even_while_it_is_down() {
    let behaviours = [64 << 20, 64 << 20, 100_000]
        .map(|command_bytes_max| Behaviour { command_bytes_max, ..Behaviour::default() });
    let mut cluster = Cluster::start(&[0; 3], behaviours.into());
    cluster.make_leader(0);
    cluster.wait(200);
    cluster.partition(2);
    cluster.wait(1_000);
    let client = cluster.client(1);
    for lines in ["SETRANGE k 100000 x".to_owned(), format!("MULTI; SET k {}; EXEC", value())] {
        let replies = cluster.ask(1, client, &lines);
        assert!(replies.contains("longer than 100000 bytes (command_bytes_max"), "{replies}");
    }
}
