//! Tests of the read rounds that a gateway runs itself.

use gateway_core::{Gateway, Output, Settings, Socket, TICK_US};
use store::resp::gateway::{
    BallotId, Capabilities, Confirmation, Frame, Request, Status, Tentative,
};

use super::cluster::{Cluster, as_text};
use super::reroutes::rig::Rig;
use super::speculation::poll;
use super::upstreams::Upstream;

/// Returns a rig whose clients have their connections, with `old` in the key `k`.
fn rig() -> Rig {
    let mut rig = Rig::new();
    rig.ask("SET k old");
    for _ in 0..2 {
        assert_eq!(rig.ask_both("GET k", "GET k"), ["$old", "$old"]);
    }
    rig
}

/// Returns what the client receives within one round trip.
fn ask_once(rig: &mut Rig, lines: &str) -> String {
    rig.send(lines);
    rig.step();
    as_text(std::mem::take(&mut rig.received))
}

fn lose_rounds_of_leader(cluster: &mut Cluster) {
    cluster.lose(|envelope| envelope.message.kind() == "confirm");
}

/// Elects another leader, which executes `write`. Neither the old leader nor the gateway notices.
fn depose_leader(rig: &mut Rig, write: &str) {
    let (cluster, successor) = (&mut rig.cluster, (rig.leader + 1) % 3);
    cluster.lose_power(rig.leader);
    let now = cluster.now(successor);
    let (replica, output) = cluster.nodes[successor].replica_mut();
    assert!(replica.take_over(now, output));
    let (leader, writer) = cluster.client_of_leader();
    assert!(!cluster.ask(leader, writer, write).starts_with('-'));
    assert!(cluster.nodes[rig.leader].to_data.leadership.is_some());
}

#[test]
fn reads_and_writes_without_an_effect_take_one_round_trip() {
    let mut rig = rig();
    poll(&mut rig);
    // The first tentative reply to a write starts its round, and the later ones are expected.
    assert_eq!(rig.ask("RPOP empty"), "$-1");
    lose_rounds_of_leader(&mut rig.cluster);
    for (lines, replies) in [
        ("GET k", "$old"),
        ("GET k; PING; STRLEN k", "$old +PONG :3"),
        ("SET k new NX", "$-1"),
        ("MULTI; RPOP empty; EXEC", "+OK +QUEUED *1 $-1"),
    ] {
        assert_eq!(ask_once(&mut rig, lines), replies);
    }
    let shared_count = rig.shared_count();
    assert_eq!(rig.ask_both("GET k", "GET k"), ["$old", "$old"]);
    assert_eq!(rig.ask("DBSIZE"), ":1");
    assert_eq!(rig.shared_count(), shared_count + 2);
    assert_eq!((rig.cluster.lost.len(), rig.failed_round_count), (0, 0));
}

#[test]
pub(crate) fn stale_reply_of_a_deposed_leader_is_discarded() {
    let mut alone = rig();
    depose_leader(&mut alone, "SET k new");
    assert_eq!(alone.ask("GET k; PING"), "$new +PONG");
    assert_eq!(alone.failed_round_count, 1);

    let mut sharing = rig();
    depose_leader(&mut sharing, "SET k new");
    assert_eq!(sharing.ask_both("GET k", "GET k"), ["$new", "$new"]);
    assert_eq!(sharing.failed_round_count, 1);

    let mut polling = rig();
    poll(&mut polling);
    depose_leader(&mut polling, "RPUSH empty job");
    assert_eq!(polling.ask("RPOP empty; RPOP empty"), "$job $-1");
    assert_eq!(polling.failed_round_count, 1);
}

#[test]
fn one_silent_follower_delays_no_read() {
    let mut rig = rig();
    rig.stalled = Some((rig.leader + 1) % 3);
    lose_rounds_of_leader(&mut rig.cluster);
    for _ in 0..200 {
        assert_eq!(ask_once(&mut rig, "GET k"), "$old");
    }
}

#[test]
pub(crate) fn read_is_repeated_at_the_leader_if_no_follower_replies() {
    let mut rig = rig();
    rig.delays_rounds = true;
    assert_eq!(ask_once(&mut rig, "GET k"), "");
    assert_eq!(rig.replies(), "$old");
    assert!(rig.upstream_nodes().iter().all(|node| *node == rig.leader));

    // The gateway returns to its own rounds.
    rig.delays_rounds = false;
    rig.run_ticks(110);
    lose_rounds_of_leader(&mut rig.cluster);
    assert_eq!(ask_once(&mut rig, "GET k"), "$old");
}

#[test]
pub(crate) fn gateway_that_reaches_no_follower_lets_the_leader_confirm() {
    let mut rig = rig();
    rig.delays_rounds = true;
    rig.run_ticks(110);
    assert_eq!(ask_once(&mut rig, "GET k"), "$old");
}

#[test]
pub(crate) fn slow_followers_stop_delaying_reads() {
    let mut rig = rig();
    // Every third round is quick.
    for number in 0..48 {
        rig.delays_rounds = number % 3 > 0;
        rig.send("GET k");
        (0..4).for_each(|_| _ = rig.step());
        rig.delays_rounds = false;
        rig.await_bytes(1);
        assert_eq!(as_text(std::mem::take(&mut rig.received)), "$old");
    }
    rig.delays_rounds = true;
    assert_eq!(ask_once(&mut rig, "GET k"), "$old");
    assert_eq!(rig.failed_round_count, 0);
}

#[test]
pub(crate) fn watch_survives_followers_that_do_not_reply() {
    let mut rig = rig();
    assert_eq!(rig.ask("WATCH k; GET k"), "+OK $old");
    rig.delays_rounds = true;
    assert_eq!(rig.ask("GET k"), "$old");
    assert_eq!(rig.ask("MULTI; SET k new; EXEC"), "+OK +QUEUED *1 +OK");
}

#[test]
pub(crate) fn tentative_read_does_not_overtake_one_that_waits_for_a_round() {
    let (mut cluster, leader, writer) = Cluster::with_client(3);
    cluster.ask(leader, writer, "SET k old");
    lose_rounds_of_leader(&mut cluster);
    let upstream = Upstream::open(&mut cluster, leader);
    cluster.send(leader, upstream.id, "GET k");
    cluster.step();
    upstream.request(&mut cluster, &Request::AllowTentative(Some(1)));
    cluster.send(leader, upstream.id, "GET k");
    cluster.step();
    // The votes for this write also confirm the round.
    cluster.ask(leader, writer, "SET k new");
    let frames = upstream.frames(&mut cluster);
    assert!(
        frames.starts_with("Tentative") && frames.ends_with("Reply(old) Reply(old)"),
        "{frames}"
    );
}

#[test]
pub(crate) fn pause_of_the_leader_shortens_no_ttl_in_a_tentative_read() {
    let (mut cluster, leader, writer) = Cluster::with_client(3);
    cluster.ask(leader, writer, "SET k v EX 100");
    let upstream = Upstream::open(&mut cluster, leader);
    upstream.request(&mut cluster, &Request::AllowTentative(Some(1)));
    cluster.pause_all(5_000);
    // The data thread resumes first.
    cluster.send(leader, upstream.id, "TTL k");
    let now = cluster.now(leader);
    cluster.nodes[leader].run_data_iteration(now, &mut Default::default());
    let frames = upstream.frames(&mut cluster);
    assert!(frames.ends_with("Reply(:100)"), "{frames}");
}

#[test]
pub(crate) fn only_a_follower_of_this_cluster_confirms() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let ballot = cluster.nodes[leader].to_data.leadership.map(|it| it.ballot);
    let ask = |cluster: &mut Cluster, index, uuid: &str| {
        let connection = Upstream { index, id: cluster.client(index) };
        connection.request(cluster, &Request::Rounds { cluster_uuid: uuid.to_owned() });
        connection.request(cluster, &Request::Confirm(7));
        match Frame::take(&mut &connection.bytes(cluster)[..]) {
            Ok(Some(Frame::Confirmation(Confirmation { round: 7, ballot, .. }))) => ballot,
            _ => None,
        }
    };
    assert!(ballot.is_some() && ask(&mut cluster, follower, "") == ballot);
    assert_eq!(ask(&mut cluster, follower, "other"), None);
    assert_eq!(ask(&mut cluster, leader, ""), None);
    // Until its peers admit a restarted node, its disk may be stale.
    cluster.partition(follower);
    cluster.restart(follower);
    assert_eq!(ask(&mut cluster, follower, ""), None);
}

#[test]
pub(crate) fn follower_with_two_addresses_counts_once() {
    let ids = [1, 2, 2, 3];
    let seeds = Vec::from_iter((0..ids.len()).map(|index| index.to_string()));
    let mut gateway =
        Gateway::new(Settings { seeds, hold_us: 1 << 30, memory_bytes_max: 1 << 30, secret: 7 });
    let connections = |gateway: &mut Gateway| -> Vec<Socket> {
        gateway.flush();
        let outputs = std::iter::from_fn(|| gateway.next_output());
        outputs
            .filter_map(
                |it| if let Output::Connect { socket, .. } = it { Some(socket) } else { None },
            )
            .collect()
    };
    let reply = |gateway: &mut Gateway, socket, frame: Frame<'_>| {
        let mut bytes = Vec::new();
        frame.put(&mut bytes);
        gateway.on_received(0, socket, &bytes);
    };
    let ballot = BallotId(9);
    let confirm =
        |round, node| Frame::Confirmation(Confirmation { round, node, ballot: Some(ballot) });

    gateway.tick(0);
    for (socket, node) in connections(&mut gateway).into_iter().zip(ids) {
        let status = Status {
            node,
            serves: true,
            leads: node == 1,
            is_open: true,
            command_bytes_max: 1 << 20,
            repeatable: vec!["get".to_owned()],
            capabilities: Capabilities::ROUNDS,
            ..Status::default()
        };
        reply(&mut gateway, socket, Frame::Status(Box::new(status)));
    }
    gateway.tick(TICK_US);
    let (followers, client) = (connections(&mut gateway), gateway.accept());
    gateway.on_received(0, client, b"GET k\r\n");
    let upstream = connections(&mut gateway)[0];
    reply(
        &mut gateway,
        upstream,
        Frame::Tentative(Tentative { round: 2, ballot, needed_count: 2 }),
    );
    reply(&mut gateway, upstream, Frame::Reply(b"$-1\r\n"));
    for (socket, node) in followers.into_iter().zip(&ids[1..]) {
        assert_eq!(gateway.unsent(client), b"");
        reply(&mut gateway, socket, confirm(1, *node));
        reply(&mut gateway, socket, confirm(2, *node));
    }
    assert_eq!(gateway.unsent(client), b"$-1\r\n");
}
