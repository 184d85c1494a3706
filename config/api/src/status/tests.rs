//! Tests for node readiness and the status format.

use super::*;

fn ready() -> NodeStatus {
    NodeStatus {
        leader: Some(2),
        leader_contact_ms: Some(20),
        can_accept: true,
        chosen_slot: 100,
        applied_slot: 100,
        highest_known_slot: 100,
        peers: vec![Peer { id: 2, connected: true, ..Peer::default() }],
        ..NodeStatus::default()
    }
}

fn check(change: impl Fn(&mut NodeStatus), expect: Result<(), &str>) {
    let mut status = ready();
    change(&mut status);
    let expect = expect.map_err(str::to_owned);
    assert_eq!(status.readiness(LAG_SLOTS_MAX), expect);
}

/// PITFALLS 50: a node must not report itself ready while its proposals are stalled.
#[test]
fn each_reason_makes_a_node_not_ready() {
    check(|_| {}, Ok(()));
    check(|s| s.leader = None, Err("no leader known (1 of 1 peers connected)"));
    check(|s| s.leader_contact_ms = None, Err("no message from leader n2 yet"));
    check(
        |s| s.leader_contact_ms = Some(1_500),
        Err("the last message from leader n2 was 1500 ms ago"),
    );
    check(|s| s.highest_known_slot = 1_101, Err("1001 slots behind; the limit is 1000"));
    check(|s| s.chosen_slot = 1_101, Err("1001 slots behind; the limit is 1000"));
    check(|s| s.applied_slot = 105, Ok(()));
    check(|s| s.cannot_serve = Some("it is stopping".into()), Err("it is stopping"));
    check(
        |s| {
            s.can_accept = false;
            s.can_accept_reason = Some("disk full".into());
        },
        Err("cannot accept proposals: disk full"),
    );
    check(
        |s| {
            s.stalled_ms = 2_500;
            s.proposals_pending = 3;
        },
        Err("no slot was chosen for 2500 ms, and 3 proposals are waiting"),
    );
}

#[test]
fn leader_contact_includes_the_status_age() {
    check(|s| s.age_ms = 900, Ok(()));
    check(|s| s.age_ms = 1_500, Err("the last message from leader n2 was 1520 ms ago"));
    check(|s| s.age_ms = 2_500, Err("the event loop has not completed an iteration for 2500 ms"));
    check(
        |s| (s.leader_contact_ms, s.age_ms) = (Some(u64::MAX), 1),
        Err(&format!("the last message from leader n2 was {} ms ago", u64::MAX)),
    );
}

#[test]
fn throttled_writers_are_reported_with_the_reason() {
    let peer = |name: &str, lag_slots, slows_writers| Peer {
        name: name.into(),
        lag_slots,
        slows_writers,
        ..Peer::default()
    };
    assert_eq!(writers_slowed(&[peer("n1", 9, false)]), None);
    let peers = [peer("n1", 9, false), peer("n3", 120_000, true), peer("n4", 7, true)];
    assert_eq!(
        writers_slowed(&peers[..2]).unwrap(),
        "writes are throttled to wait for n3, which is 120 000 slots behind"
    );
    assert_eq!(
        writers_slowed(&peers).unwrap(),
        "writes are throttled to wait for n3, which is 120 000 slots behind, and for n4, which is \
         7 slots behind"
    );
}

#[test]
fn large_numbers_survive_json_as_strings() {
    let mut status = ready();
    status.chosen_slot = u64::MAX;
    status.ballot = Ballot { configuration: 1, round: u64::MAX - 1, node: 3 };
    status.state_hashes = vec![StateHash { slot: 1 << 60, hash: "00ff".into() }];
    let json = serde_json::to_string(&status).unwrap();
    assert!(json.contains("\"chosen_slot\":\"18446744073709551615\""), "{json}");
    assert!(json.contains("\"role\":\"follower\""), "{json}");
    assert_eq!(serde_json::from_str::<NodeStatus>(&json).unwrap(), status);
}

#[test]
fn the_low48_of_a_hash_are_its_last_twelve_digits() {
    let hash = |hash: &str| StateHash { slot: 1, hash: hash.into() }.low48();
    assert_eq!(hash("ffffffffffffffffffff00000000000a"), 10);
    assert_eq!(hash("0000ffffffffffff"), (1 << 48) - 1);
    assert_eq!(hash("a"), 10);
}

#[test]
fn node_cannot_inject_a_line_or_command_into_a_hint() {
    let json = r#"{"version":"1\nhint: x","refused":[{"name":"n2","why":"run \u0060id`"}]}"#;
    let status: NodeStatus = serde_json::from_str(json).unwrap();
    assert_eq!((&*status.version, &*status.rejected[0].why), ("1 hint: x", "run 'id'"));
}

/// `paxosctl` repeats some strings for each list item, so without truncation its output would grow
/// as string length times list length.
#[test]
fn long_strings_and_lists_are_truncated() {
    let json = serde_json::json!({ "name": "é".repeat(9_000), "chaos": vec![""; 9_000] });
    let status: NodeStatus = serde_json::from_value(json).unwrap();
    assert_eq!((status.name.chars().count(), status.chaos.len()), (1_000, 1_000));
}

#[test]
fn status_from_an_older_or_newer_release_is_parsed() {
    let json = r#"{"schema_version":1,"name":"n1","chosen_slot":7,"a_field_of_tomorrow":true}"#;
    let status: NodeStatus = serde_json::from_str(json).unwrap();
    assert_eq!((status.name.as_str(), status.chosen_slot), ("n1", 7));
    let json = r#"{"backup":{"failure":{"kind":"of_tomorrow","reason":"why"}}}"#;
    let status: NodeStatus = serde_json::from_str(json).unwrap();
    assert_eq!(status.backup.unwrap().failure.unwrap().reason, "why");
}

#[test]
fn ballots_are_ordered_and_shown_as_in_the_protocol() {
    let ballot = |configuration, round, node| Ballot { configuration, round, node };
    assert!(ballot(1, 1, 1) > ballot(0, 9, 3));
    assert_eq!(ballot(0, 7, 2).to_string(), "7.2");
    assert_eq!(ballot(3, 7, 2).to_string(), "c3/7.2");
}
