//! Tests of an isolated leader whose clients keep sending requests. They check what happens to
//! commands that only this leader accepted, and that the number of such commands is bounded.

use config::Behaviour;

use super::cluster::Cluster;

/// PITFALLS 62: a leader is isolated, and it alone has accepted a write. The next leader needs a
/// quorum of two nodes. If the old leader is part of that quorum, every later read must see the
/// write. Otherwise no later read may see it. The test also sends `SET … IFEQ` with a false
/// condition, which must not change the value.
#[test]
#[ignore = "slow"]
fn write_accepted_by_a_minority_is_seen_by_all_later_quorums_or_by_none() {
    for is_seen in [true, false] {
        let (mut cluster, old, client) = Cluster::with_leases();
        assert_eq!(cluster.ask(old, client, "SET k before"), "+OK");
        cluster.wait(200);
        cluster.partition(old);
        cluster.send(old, client, "SET k after");
        cluster.wait(50);
        // Restart the old leader so that it forgets the client's request. Otherwise, it would
        // resend the write to the next leader.
        cluster.restart(old);
        let (one, other) = ((old + 1) % 3, (old + 2) % 3);
        let (away, value) = match is_seen {
            true => ([one, old, other], "$after"),
            false => ([old, one, other], "$before"),
        };
        for away in away.into_iter().cycle().take(6) {
            // Heal one partition and start the next at the same instant. No messages are sent in
            // between, so the nodes cannot catch up.
            cluster.heal();
            cluster.partition(away);
            cluster.wait(2_000);
            let (leader, client) = cluster.client_of_leader();
            let replies = cluster.ask(leader, client, "GET k; SET k other IFEQ nothing; GET k");
            assert_eq!(replies, format!("{value} $-1 {value}"), "without node {}", away + 1);
        }
        cluster.heal();
        cluster.assert_equal();
    }
}

/// PITFALLS 65: a leader is isolated for minutes while its clients keep sending requests. A client
/// that gets no reply reconnects after 2 s, and a rejected client retries immediately. The leader's
/// log may hold at most `window_slots` unchosen entries. Once the partition heals, the node must
/// catch up quickly.
#[test]
#[ignore = "slow"]
fn log_of_an_isolated_leader_stays_within_the_window() {
    // A window of three slots is below the limit of four in-flight batches per node, so the window
    // is the limit that applies.
    const WINDOW: u64 = 3;
    const MINUTES: usize = 2;
    const STEPS_PER_SECOND: usize = 200;
    let behaviour = Behaviour { window_slots: WINDOW, hold_ms: 1_000, ..Behaviour::default() };
    let mut cluster = Cluster::start(&[0; 3], vec![behaviour; 3]);
    let (old, client) = cluster.client_of_leader();
    assert_eq!(cluster.ask(old, client, "SET k before"), "+OK");
    cluster.wait(200);
    let written = cluster.records[old].len();
    cluster.partition(old);
    let ask = "SET k never";
    let mut clients = Vec::new();
    let (mut rejected, mut timed_out, mut longest) = (0, 0, 0);
    for step in 0..MINUTES * 60 * STEPS_PER_SECOND {
        if step < 64 {
            clients.push((cluster.client(old), step));
            cluster.send(old, clients[step].0, ask);
        }
        for (client, since) in &mut clients {
            let is_late = step - *since > 2 * STEPS_PER_SECOND;
            if cluster.nodes[old]
                .data
                .clients
                .table
                .get(*client)
                .expect("the client is connected")
                .has_pending()
            {
                if !is_late {
                    continue;
                }
                cluster.nodes[old].data.close(*client);
                *client = cluster.client(old);
                timed_out += 1;
            } else {
                let reply = cluster.replies(old, *client);
                assert!(reply.starts_with("-CLUSTERDOWN"), "{reply}");
                rejected += 1;
            }
            *since = step;
            cluster.send(old, *client, ask);
        }
        cluster.step();
        let (replica, _) = cluster.nodes[old].replica_mut();
        let last = replica.last_slot().expect("the log is not empty");
        longest = longest.max(last.0 + 1 - replica.first_unchosen().0);
    }
    let written = cluster.records[old].len() - written;
    println!(
        "{timed_out} timed out, {rejected} rejected, {longest} unchosen slots, {written} records"
    );
    assert_eq!(longest, WINDOW, "the log must fill the window, but not exceed it");
    assert!(
        rejected > 1_000,
        "only {rejected} requests were rejected: the clients did not keep retrying"
    );
    assert!(written < 2 * WINDOW as usize, "{written} records");

    let (new, client) = cluster.client_of_leader();
    assert_eq!(cluster.ask(new, client, "GET k; SET k after"), "$before +OK");
    // Disconnect the clients, because their latest requests are still waiting for a leader and
    // would be executed once the partition heals. The earlier batches have timed out, so the old
    // leader resends them without their writes.
    clients.iter().for_each(|(client, _)| cluster.nodes[old].data.close(*client));
    cluster.heal();
    cluster.wait(500);
    assert_eq!(cluster.nodes[old].first_unapplied(), cluster.nodes[new].first_unapplied());
    assert_eq!(cluster.ask(new, client, "GET k"), "$after");
    cluster.assert_equal();
}
