//! Commands about clients cover all nodes, and clients stay visible to them.

use gateway_core::Socket;
use resp::gateway::{Frame, GatewayReport, Placement, Roster};

use crate::harness::{HOLD_TICKS, Harness, OK};

const HANDSHAKE: &str = "link; HELLO 2 SETNAME gateway-broadcast";

/// Returns a gateway with one client, which has an upstream connection to n1.
fn connected() -> (Harness, Socket) {
    let mut harness = Harness::new(&["n1"]);
    for status in harness.nodes.values_mut() {
        status.repeatable.extend(["client".into(), "info".into()]);
    }
    harness.run_ticks(2);
    let client = harness.gateway.accept();
    harness.send(client, "GET k");
    harness.expect("link; GET k", &[Frame::Reply(OK)]);
    harness.replies(client);
    (harness, client)
}

fn bulk(text: &str) -> String {
    format!("${}\r\n{text}\r\n", text.len())
}

/// Checks the request on the newest connection to `node`, and replies to it.
#[track_caller]
fn serve(harness: &mut Harness, node: &str, command: &str, reply: &str) {
    let socket = *harness.upstreams_to(node).last().expect("a connection is open");
    let sent = harness.sent_on(socket);
    let handshake = sent.strip_suffix(command).unwrap_or_else(|| panic!("{node} got {sent}"));
    if handshake.starts_with(HANDSHAKE) {
        harness.reply(socket, &[Frame::Reply(OK)]);
    }
    harness.reply(socket, &[Frame::Reply(reply.as_bytes())]);
}

#[test]
fn replies_of_all_nodes_are_merged() {
    let (a, b) = ("id=1 addr=a name=w cmd=get\n", "id=2 addr=b name=w cmd=get\n");
    let broadcast = "id=3 addr=c name=gateway-broadcast cmd=client|list\n";
    let info = |count| {
        bulk(&format!("connected_clients:{count}\r\nmaxclients:9\r\nblocked_clients:{count}\r\n"))
    };
    let no_client = "-ERR No such client\r\n";
    let resp3 = |text: &str| format!("={}\r\ntxt:{text}\r\n", 4 + text.len());
    for (command, remote_command, [own, second, third], merged) in [
        (
            "CLIENT LIST",
            "CLIENT LIST",
            [a, &[b, broadcast].concat(), a].map(bulk),
            bulk(&[a, b].concat()),
        ),
        ("CLIENT LIST", "CLIENT LIST", [resp3(a), bulk(b), bulk("")], resp3(&[a, b].concat())),
        (
            "CLIENT LIST",
            "CLIENT LIST",
            ["-NOPERM\r\n".into(), bulk(a), bulk(b)],
            "-NOPERM\r\n".into(),
        ),
        (
            "INFO",
            "INFO clients",
            [1, 3, 5].map(info),
            bulk("connected_clients:9\r\nmaxclients:9\r\nblocked_clients:9\r\n"),
        ),
        (
            "CLIENT UNBLOCK 7",
            "CLIENT UNBLOCK 7",
            [":0\r\n", ":1\r\n", ":0\r\n"].map(Into::into),
            ":1\r\n".into(),
        ),
        (
            "CLIENT KILL a:1",
            "CLIENT KILL a:1",
            [no_client, no_client, "+OK\r\n"].map(Into::into),
            "+OK\r\n".into(),
        ),
        (
            "CLIENT KILL SKIPME no",
            "SKIPME no SKIPME yes",
            [":1\r\n", ":2\r\n", "-ERR no\r\n"].map(Into::into),
            "-INCOMPLETE Killed 3 clients, but may have missed others: node 3 at n3 replied ERR no\r\n"
                .into(),
        ),
    ] {
        let (mut harness, client) = connected();
        harness.send(client, command);
        serve(&mut harness, "n2", remote_command, &second);
        serve(&mut harness, "n3", remote_command, &third);
        serve(&mut harness, "n1", command, &own);
        assert_eq!(harness.replies(client), merged, "{command}");
        harness.run_ticks(20);
        assert!(harness.upstreams_to("n2").is_empty());
    }
}

/// Like [`connected`], with nodes that report on their clients. Only n3 may have direct clients.
fn connected_with_rosters(has_direct_clients: bool) -> (Harness, Socket) {
    let (mut harness, client) = connected();
    for status in harness.nodes.values_mut() {
        let has_direct_clients = has_direct_clients && status.node == 3;
        status.roster = Some(Roster { has_direct_clients, ..Roster::default() });
    }
    harness.run_ticks(1);
    (harness, client)
}

fn report_n3_as_absent(harness: &mut Harness) {
    for status in harness.nodes.values_mut() {
        status.roster = Some(Roster { absent: vec![3], ..Roster::default() });
    }
}

/// Lets n1 and n2 reply with `reply`, and n1 to roll calls with `reports`, for up to `ticks`.
/// Returns the client's reply, which is empty if it is still waiting.
fn await_reply(
    harness: &mut Harness,
    client: Socket,
    (reports, reply): (&[GatewayReport], &str),
    ticks: u64,
) -> String {
    for _ in 0..ticks {
        for node in ["n1", "n2", "n1"] {
            for socket in harness.upstreams_to(node) {
                for request in harness.sent_on(socket).split("; ") {
                    let frame = match request {
                        "" | "link" => continue,
                        "RollCall" => Frame::RollCall(reports.to_vec()),
                        hello if hello.starts_with("HELLO") => Frame::Reply(OK),
                        _ => Frame::Reply(reply.as_bytes()),
                    };
                    harness.reply(socket, &[frame]);
                }
            }
        }
        let reply = harness.replies(client);
        if !reply.is_empty() {
            return reply;
        }
        harness.run_ticks(1);
    }
    String::new()
}

const LIST: (&str, &str) = ("CLIENT LIST", "$0\r\n\r\n");
const KILL: (&str, &str) = ("CLIENT KILL USER app", ":0\r\n");

#[test]
fn node_that_does_not_reply_is_named_in_the_error() {
    for (command, reply) in
        [LIST, KILL, ("CLIENT UNBLOCK 7", ":0\r\n"), ("SLOWLOG RESET", "+OK\r\n")]
    {
        for (has_heartbeat, is_release_0_4) in [(true, false), (false, false), (false, true)] {
            let (mut harness, client) =
                if is_release_0_4 { connected() } else { connected_with_rosters(true) };
            for status in harness.nodes.values_mut() {
                status.repeatable.push("slowlog".into());
            }
            harness.run_ticks(1);
            harness.nodes.retain(|address, _| has_heartbeat || address != "n3");
            harness.send(client, command);
            let error = await_reply(&mut harness, client, (&[], reply), 2 * HOLD_TICKS);
            assert!(error.starts_with("-INCOMPLETE"), "{command}: {error}");
            assert!(error.contains("node 3 at n3"), "{command}: {error}");
        }
    }
}

#[test]
fn kill_waits_for_a_node_that_may_have_got_a_client_after_its_last_heartbeat() {
    let (mut harness, client) = connected_with_rosters(false);
    harness.nodes.remove("n3");
    let (command, reply) = KILL;
    harness.send(client, command);
    assert_eq!(await_reply(&mut harness, client, (&[], reply), HOLD_TICKS - 5), "");
    report_n3_as_absent(&mut harness);
    assert_eq!(await_reply(&mut harness, client, (&[], reply), 5), reply);
}

#[test]
fn failed_node_is_skipped_if_it_had_no_clients_and_by_a_list_once_it_is_absent() {
    for (has_direct_clients, (command, reply), is_complete) in
        [(false, LIST, true), (true, LIST, true), (true, KILL, false)]
    {
        let (mut harness, client) = connected_with_rosters(has_direct_clients);
        harness.nodes.remove("n3");
        if has_direct_clients {
            report_n3_as_absent(&mut harness);
        }
        harness.send(client, command);
        let merged = await_reply(&mut harness, client, (&[], reply), HOLD_TICKS);
        assert_eq!(merged.starts_with("-INCOMPLETE"), !is_complete, "{command}: {merged}");
        assert!(!is_complete || merged == reply, "{command}: {merged}");
    }
}

#[test]
fn command_waits_for_another_gateway_that_is_rerouting_clients() {
    let placement = Placement { nodes: vec![1], displaced_count: 440 };
    let host = "10.0.0.21".to_owned();
    let reports = [GatewayReport { host, placement, is_trusted: true, is_silent: false }];
    for (command, reply) in [LIST, KILL] {
        let (mut harness, client) = connected_with_rosters(false);
        harness.nodes.remove("n3");
        report_n3_as_absent(&mut harness);
        harness.send(client, command);
        assert_eq!(await_reply(&mut harness, client, (&reports, reply), HOLD_TICKS / 2), "");
        assert_eq!(await_reply(&mut harness, client, (&[], reply), 3), reply);

        harness.send(client, command);
        let error = await_reply(&mut harness, client, (&reports, reply), 2 * HOLD_TICKS);
        assert!(
            error.ends_with("a gateway on 10.0.0.21 is still rerouting clients\r\n"),
            "{error}"
        );
    }
}

#[test]
fn kill_by_id_is_not_repeated_after_a_reroute() {
    let (mut harness, client) = connected();
    harness.send(client, "CLIENT KILL ID 7");
    serve(&mut harness, "n2", "SKIPME yes", ":0\r\n");
    serve(&mut harness, "n3", "SKIPME yes", ":1\r\n");
    let own = harness.upstreams_to("n1")[0];
    harness.end(own);
    harness.run_ticks(20);
    assert!(harness.upstreams_to("n3").is_empty());
    harness.expect("link; HELLO", &[]);
    assert_eq!(harness.replies(client), ":1\r\n");
}

#[test]
fn kill_by_address_is_repeated_after_the_clients_of_a_frozen_node_are_rerouted() {
    let (mut harness, client) = connected_with_rosters(false);
    harness.nodes.remove("n3");
    report_n3_as_absent(&mut harness);
    harness.send(client, "CLIENT KILL ADDR a:1");
    // Each reply counts one client: n2 gets the command twice, and n1 once.
    assert_eq!(await_reply(&mut harness, client, (&[], ":1\r\n"), HOLD_TICKS), ":3\r\n");
}

#[test]
fn without_spare_descriptors_info_covers_one_node_and_a_list_waits() {
    let (mut harness, client) = connected();
    harness.gateway.limit_descriptors(3);
    harness.send(client, "INFO; CLIENT LIST");
    serve(&mut harness, "n1", "INFO", &bulk(""));
    harness.run_ticks(20);
    assert!(harness.upstreams_to("n2").is_empty());
    harness.gateway.limit_descriptors(4);
    harness.run_ticks(1);
    assert_eq!(harness.upstreams_to("n2").len(), 1);
}

#[test]
fn queued_command_is_not_broadcast() {
    let (mut harness, client) = connected();
    harness.send(client, "MULTI");
    harness.expect("MULTI", &[Frame::Reply(OK)]);
    harness.send(client, "CLIENT KILL ID 7");
    assert!(harness.upstreams_to("n2").is_empty());
}

#[test]
fn list_waits_until_the_clients_of_a_failed_node_are_rerouted() {
    let (mut harness, client) = connected();
    harness.nodes.get_mut("n3").unwrap().serves = false;
    harness.run_ticks(1);
    harness.send(client, "CLIENT LIST");
    harness.run_ticks(3);
    assert!(harness.upstreams_to("n2").is_empty());
    harness.run_ticks(3);
    assert_eq!(harness.upstreams_to("n2").len(), 1);
}

#[test]
fn idle_client_reconnects_after_a_long_outage() {
    let (mut harness, client) = connected();
    harness.nodes.clear();
    harness.run_ticks(3 * HOLD_TICKS);
    assert!(harness.upstreams_to("n1").is_empty() && !harness.is_closed(client));
    harness.set_members(&[1, 2, 3]);
    harness.run_ticks(HOLD_TICKS);
    harness.expect("link; HELLO", &[Frame::Reply(OK)]);
    assert_eq!(harness.replies(client), "");
}

#[test]
fn previous_connection_stays_open_briefly_and_can_be_killed() {
    for is_killed in [false, true] {
        let (mut harness, client) = connected();
        let (previous, _) = harness.upstream();
        harness.set_members(&[2, 1, 3]);
        harness.run_ticks(1);
        harness.send(client, "GET k");
        harness.expect("link; GET k", &[Frame::Reply(OK)]);
        harness.replies(client);
        assert!(!harness.is_closed(previous));
        if is_killed {
            harness.reply(previous, &[Frame::Close]);
        }
        harness.run_ticks(3);
        assert_eq!((harness.is_closed(previous), harness.is_closed(client)), (true, is_killed));
    }
}
