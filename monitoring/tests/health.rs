//! Snapshot tests of the health model for clusters in many conditions. Each test has its own
//! snapshot file with the headline, the nodes' states, the problems and the exit code.

#[path = "health/services.rs"]
mod services;

use api::last_copy::InstallBlocker;
use api::status::{
    Ballot, Configuration, LoopLoad, Member, MemberRole, NodeStatus, Peer, RejectedPeer, Role,
    StateHash,
};
use monitoring::health::{ClusterStatus, Expectations, Health, State, evaluate};
use monitoring::sample::{Failure, Reading, Sample, Target, Via};

const LEADER: u32 = 2;

/// Returns the samples of a healthy cluster with `count` voters. n2 is the leader.
fn cluster(count: u32) -> Vec<Sample> {
    (1..=count).map(|id| sample(id, count)).collect()
}

fn sample(id: u32, count: u32) -> Sample {
    let member = |id: u32| Member {
        id,
        name: format!("n{id}"),
        role: MemberRole::Voter,
        peer: format!("10.0.0.{id}:7380"),
        client: format!("10.0.0.{id}:6379"),
        http: format!("10.0.0.{id}:7381"),
    };
    let peer = |peer: u32| Peer {
        id: peer,
        name: format!("n{peer}"),
        connected: true,
        rtt_us: Some(400),
        acked_slot: 1_203_918,
        lag_slots: 0,
        lag_ms: 0,
        ..Peer::default()
    };
    let status = NodeStatus {
        schema_version: 1,
        cluster: "demo".into(),
        cluster_uuid: "c0ffee".into(),
        name: format!("n{id}"),
        id,
        version: "0.4.1".into(),
        role: if id == LEADER { Role::Leader } else { Role::Follower },
        leader: Some(LEADER),
        leader_contact_ms: Some(12),
        leader_for_ms: Some(15_120_000),
        leader_changes: 3,
        ballot: Ballot { configuration: 0, round: 7, node: LEADER },
        configuration: Configuration {
            number: 0,
            members: (1..=count).map(member).collect(),
            ..Configuration::default()
        },
        first_unchosen: 1_203_919,
        chosen_slot: 1_203_918,
        applied_slot: 1_203_918,
        highest_known_slot: 1_203_918,
        peers: (1..=count).filter(|other| *other != id).map(peer).collect(),
        can_accept: true,
        disk_free_bytes: 82,
        disk_total_bytes: 100,
        sync_p99_us: Some(2_100),
        state_hashes: vec![StateHash { slot: 1_200_000, hash: "aa".repeat(16) }],
        ..NodeStatus::default()
    };
    let target = Target {
        node: format!("n{id}"),
        id,
        host: format!("10.0.0.{id}"),
        http: format!("10.0.0.{id}:7381"),
    };
    Sample { target, outcome: Ok(Reading { status, via: Via::Http }) }
}

fn status(samples: &mut [Sample], id: u32) -> &mut NodeStatus {
    let sample = samples.iter_mut().find(|sample| sample.target.id == id).unwrap();
    &mut sample.outcome.as_mut().unwrap().status
}

fn peer(samples: &mut [Sample], of: u32, id: u32) -> &mut Peer {
    status(samples, of).peers.iter_mut().find(|peer| peer.id == id).unwrap()
}

/// Simulates a dead node: it does not respond, and its peers have lost their connections to it.
fn kill(samples: &mut [Sample], id: u32) {
    unreadable(samples, id);
    for sample in samples.iter_mut() {
        if let Ok(reading) = &mut sample.outcome {
            for peer in reading.status.peers.iter_mut().filter(|peer| peer.id == id) {
                peer.connected = false;
            }
        }
    }
}

/// Simulates a node that this machine cannot reach, although its peers are still connected to it.
fn unreadable(samples: &mut [Sample], id: u32) {
    let sample = samples.iter_mut().find(|sample| sample.target.id == id).unwrap();
    let text = format!("{}: connection refused", sample.target.http);
    sample.outcome = Err(Failure::ConnectionRefused(text));
}

/// Replaces a node's status with an error, as if it could not be read.
fn failed(samples: &mut [Sample], id: u32, failure: fn(String) -> Failure) {
    let sample = samples.iter_mut().find(|sample| sample.target.id == id).unwrap();
    sample.outcome = Err(failure(format!("{}: the reason", sample.target.http)));
}

/// Simulates a dead leader without a successor.
fn leaderless(samples: &mut [Sample]) {
    kill(samples, LEADER);
    for id in [1, 3] {
        let status = status(samples, id);
        status.leader = None;
        status.role = Role::Candidate;
    }
}

fn fill_disk(status: &mut NodeStatus) {
    (status.can_accept, status.disk_is_full, status.disk_free_bytes) = (false, true, 0);
    status.can_accept_reason = Some("the disk is full".into());
}

fn evaluate_demo(samples: &[Sample]) -> ClusterStatus {
    evaluate(
        &samples.to_vec().into(),
        &Expectations { cluster: "demo".into(), ..Expectations::default() },
    )
}

fn hints_of(status: &ClusterStatus) -> Vec<String> {
    status.problems.iter().map(ToString::to_string).collect()
}

fn text(status: &ClusterStatus) -> String {
    let statistics = status.statistics().map(|(name, value)| format!("{name} {value}"));
    let mut lines = vec![status.headline(), statistics.join("   "), status.facts().join("   ")];
    for row in &status.rows {
        let lag = row.lag_slots.map_or("-".to_owned(), |slots| slots.to_string());
        let (role, state) = (row.role_text().unwrap_or("-"), row.state_text());
        lines.push(format!("{}  {role}  {state}  lag {lag}", row.node));
    }
    for service in &status.services.samples {
        lines.push(format!("{}  {}", service.name, service.state_text()));
    }
    for problem in &status.problems {
        let label = if problem.is_warning() { "warning" } else { "problem" };
        lines.push(format!("{label}: {}", problem.cause));
        lines.extend(problem.advice().map(|advice| format!("   hint: {advice}")));
    }
    let has_problem = status.problems.iter().any(|problem| !problem.is_warning());
    assert_eq!(has_problem, status.verdict != Health::Healthy, "{lines:#?}");
    lines.push(format!("exit {}", status.verdict.exit_code()));
    lines.join("\n")
}

macro_rules! golden {
    ($($(#[$doc:meta])* $name:ident: $count:literal, $change:expr;)*) => {
        $(
            $(#[$doc])*
            #[test]
            fn $name() {
                let mut samples = cluster($count);
                let change: fn(&mut Vec<Sample>) = $change;
                change(&mut samples);
                insta::assert_snapshot!(stringify!($name), text(&evaluate_demo(&samples)));
            }
        )*
    };
}

golden! {
    healthy_cluster: 3, |_| {};
    five_nodes_can_lose_two: 5, |_| {};
    dead_follower_uses_up_the_headroom: 3, |s| kill(s, 3);
    /// PITFALLS 51: a follower can appear to be ahead of the leader, because the leader was read
    /// earlier.
    a_follower_ahead_of_the_leaders_sample_has_no_lag: 3, |s| {
        status(s, 1).chosen_slot += 500;
        status(s, 1).applied_slot += 500;
    };
    sampling_skew_is_not_lag_when_the_leader_has_the_acknowledgement: 3, |s| {
        status(s, 3).chosen_slot -= 300;
        peer(s, LEADER, 3).lag_slots = 2;
        peer(s, LEADER, 3).lag_ms = 1;
    };
    lagging_follower_adds_no_redundancy: 3, |s| {
        status(s, 3).chosen_slot -= 4_812;
        status(s, 3).applied_slot -= 4_900;
        peer(s, LEADER, 3).lag_slots = 4_812;
        peer(s, LEADER, 3).lag_ms = 61_000;
    };
    write_throttling_is_reported_with_the_follower: 3, |s| {
        status(s, 3).chosen_slot -= 120_000;
        status(s, 3).applied_slot -= 120_000;
        peer(s, LEADER, 3).lag_slots = 120_000;
        peer(s, LEADER, 3).lag_ms = 61_000;
        peer(s, LEADER, 3).slows_writers = true;
    };
    /// The peers reject n3, because it is running twice. Both sides of each rejected connection
    /// report this, but the output must mention each pair only once.
    rejected_duplicate_node_is_reported_once_per_member: 3, |s| {
        let rejected = |name: &str, why: &str| RejectedPeer {
            name: name.to_owned(),
            why: why.to_owned(),
            stale_disk: None,
        };
        status(s, 1).rejected = vec![rejected("n3", "rejected: n3 is running twice")];
        status(s, 2).rejected = vec![rejected("n3", "rejected: n3 is running twice")];
        let why = "the peer rejected this node: n3 is running twice";
        status(s, 3).rejected = vec![rejected("n1", why)];
    };
    stale_disk_is_reported_once: 3, |s| {
        for (id, peer) in [(1, "n3"), (2, "n3"), (3, "n1")] {
            let stale_disk = Some("n3".to_owned());
            status(s, id).rejected =
                vec![RejectedPeer { name: peer.to_owned(), why: "rejected".to_owned(), stale_disk }];
        }
    };
    fenced_node_gets_no_start_hint: 3, |s| {
        let stale_disk = Some("n3".to_owned());
        status(s, 1).rejected = vec![RejectedPeer { name: "n3".to_owned(), why: String::new(), stale_disk }];
        s[2].outcome = Err(Failure::Stopped("no node is running on this host".to_owned()));
    };
    a_disk_that_is_nearly_full: 3, |s| status(s, 3).disk_free_bytes = 10;
    a_follower_with_a_slow_disk: 3, |s| status(s, 3).sync_p99_us = Some(140_000);
    a_leader_slower_than_its_followers: 3, |s| status(s, LEADER).sync_p99_us = Some(60_000);
    two_builds_of_one_version_are_drift: 3, |s| {
        for (id, build) in [(1, "eb9f2c31aabb"), (2, "eb9f2c31aabb"), (3, "77aa01020304")] {
            status(s, id).build = build.to_owned();
        }
    };
    /// Builds of the same release have the same `build` string on all architectures.
    different_architecture_is_not_drift: 3, |s| {
        for (id, arch, build) in
            [(1, "x86_64", "eb9f2c31aabb"), (2, "x86_64", "eb9f2c31aabb"), (3, "aarch64", "eb9f2c31aabb")]
        {
            status(s, id).arch = arch.to_owned();
            status(s, id).build = build.to_owned();
        }
    };
    /// An operator edited `node.toml`, so n3 listens on a new port. The cluster does not know this
    /// port, and still redirects clients to the old one.
    a_node_on_a_port_that_the_cluster_does_not_know: 3, |s| {
        let ports = "listen.client = \"0.0.0.0:7479\", the cluster knows 10.0.0.3:6379";
        status(s, 3).listens_elsewhere = vec![ports.to_owned()];
    };
    /// No host is reachable. The cause may be this machine's network, so the hosts may all be up.
    all_hosts_unreachable_is_unknown: 3, |s| {
        (1..=3).for_each(|id| failed(s, id, Failure::Unreachable));
    };
    a_host_without_power: 3, |s| {
        kill(s, 3);
        failed(s, 3, Failure::Unreachable);
    };
    two_hosts_without_power: 3, |s| {
        leaderless(s);
        for id in [2, 3] {
            kill(s, id);
            failed(s, id, Failure::Unreachable);
        }
    };
    nodes_that_this_machine_may_not_read: 3, |s| {
        (1..=3).for_each(|id| failed(s, id, Failure::Forbidden));
    };
    one_node_without_a_leader_says_nothing_about_the_others: 3, |s| {
        leaderless(s);
        for id in [2, 3] {
            kill(s, id);
            failed(s, id, Failure::NoResponse);
        }
    };
    ssh_login_times_out: 3, |s| {
        kill(s, 3);
        failed(s, 3, Failure::NoResponse);
    };
    host_rejects_the_ssh_login: 3, |s| {
        kill(s, 3);
        failed(s, 3, Failure::LoginFailed);
    };
    /// The host reports that the node's process has exited. The leader may still list the node as
    /// connected, so the host's report takes precedence.
    a_node_that_has_just_stopped: 3, |s| failed(s, 3, Failure::Stopped);
    /// A deposed leader may still report that it throttles its writers. `status` must ignore this
    /// report.
    throttling_by_a_deposed_leader_is_ignored: 3, |s| {
        status(s, 1).role = Role::Leader;
        status(s, 1).leader = Some(1);
        status(s, 1).ballot = Ballot { configuration: 0, round: 6, node: 1 };
        peer(s, 1, 3).slows_writers = true;
    };
    a_dead_leader_without_a_successor: 3, |s| leaderless(s);
    a_minority_is_unavailable: 3, |s| {
        leaderless(s);
        kill(s, 3);
    };
    no_node_responds: 3, |s| (1..=3).for_each(|id| kill(s, id));
    a_leader_that_chooses_nothing_is_not_available: 3, |s| {
        for id in [1, 3] {
            kill(s, id);
        }
        status(s, LEADER).stalled_ms = 4_000;
        status(s, LEADER).proposals_pending = 9;
    };
    only_the_leader_is_readable_and_reports_the_others_as_connected: 3, |s| {
        unreadable(s, 1);
        unreadable(s, 3);
    };
    a_node_that_this_machine_may_not_read: 3, |s| {
        s[0].outcome = Err(Failure::Forbidden(
            "10.0.0.1:7381/metrics: 403: you may not read this endpoint; ssh: connection refused".into(),
        ));
    };
    the_leader_cannot_be_read_but_a_quorum_follows_it: 3, |s| unreadable(s, LEADER);
    followers_that_lost_a_dead_leader_a_while_ago_do_not_count: 3, |s| {
        kill(s, LEADER);
        for id in [1, 3] {
            status(s, id).leader_contact_ms = Some(1_400);
        }
    };
    two_leaders_of_different_ballots_are_not_a_violation: 3, |s| {
        status(s, 1).role = Role::Leader;
        status(s, 1).leader = Some(1);
        status(s, 1).ballot = Ballot { configuration: 0, round: 6, node: 1 };
    };
    two_leaders_of_one_ballot_are_a_violation: 3, |s| status(s, 1).role = Role::Leader;
    unequal_state_at_one_slot_is_divergence: 3, |s| {
        status(s, 3).state_hashes[0].hash = "bb".repeat(16);
    };
    unequal_state_at_different_slots_is_not_divergence: 3, |s| {
        status(s, 3).state_hashes[0] = StateHash { slot: 1_190_000, hash: "bb".repeat(16) };
    };
    one_common_slot_among_several_is_enough: 3, |s| {
        let hash = |slot, hash: &str| StateHash { slot, hash: hash.repeat(16) };
        status(s, 3).state_hashes = vec![hash(1_200_000, "bb"), hash(1_210_000, "cc")];
    };
    node_with_a_full_disk_adds_no_redundancy: 3, |s| {
        fill_disk(status(s, 1));
    };
    full_disks_on_all_nodes_are_read_only: 3, |s| {
        (1..=3).for_each(|id| fill_disk(status(s, id)));
        status(s, LEADER).is_read_only = true;
    };
    blocked_journals_explain_the_missing_leader: 3, |s| {
        for id in 1..=3 {
            let status = status(s, id);
            fill_disk(status);
            (status.journal_is_blocked, status.leader, status.role) = (true, None, Role::Follower);
        }
    };
    disks_low_on_or_out_of_inodes: 3, |s| {
        for (id, free) in [(1, 50), (3, 0)] {
            (status(s, id).disk_free_inodes, status(s, id).disk_total_inodes) = (free, 1_000);
        }
    };
    one_node_without_memory_rejects_all_writes: 3, |s| {
        for (id, limit) in [(1, 2_200_000), (3, 1 << 20)] {
            (status(s, id).store_bytes, status(s, id).store_limit_bytes) = (2 << 20, limit);
        }
    };
    rejected_large_write_degrades_and_reports_the_lowest_limit: 3, |s| {
        for (id, limit) in [(1, 40_000_000), (2, 0), (3, 20_000_000)] {
            (status(s, id).store_bytes, status(s, id).store_limit_bytes) = (19_800_000, limit);
        }
        status(s, 1).rejected_write_ago_ms = Some(95_000);
    };
    a_node_that_crashes_every_nine_seconds: 3, |s| {
        status(s, 3).restarts_ago_ms = (0..11).map(|crash| 8_000 + crash * 9_000).collect();
    };
    few_or_past_crashes_do_not_degrade: 3, |s| {
        status(s, 1).restarts_ago_ms = vec![2_000, 1_000];
        status(s, 3).restarts_ago_ms = vec![48_000, 39_000, 30_000];
    };
    a_majority_without_data_directories: 3, |s| {
        status(s, 1).has_lost_data = true;
        status(s, LEADER).has_lost_data = true;
        status(s, LEADER).can_accept = false;
        status(s, LEADER).is_read_only = true;
    };
    a_leader_without_its_data_directory: 3, |s| status(s, LEADER).has_lost_data = true;
    saved_state_is_reported_but_does_not_degrade: 3, |s| {
        status(s, 3).last_copy_file = Some("/var/lib/paxos/snapshots/last-copy-104.paxos".into());
    };
    node_without_space_to_save_its_state_adds_no_redundancy: 3, |s| {
        status(s, 3).install_blocker = Some(InstallBlocker::NoSpace);
        status(s, 3).store_bytes = 300 << 20;
    };
    /// `restart` would refuse to run, because the other voters are not a quorum.
    frozen_majority_is_stopped_instead_of_restarted: 3, |s| {
        leaderless(s);
        kill(s, 3);
        failed(s, LEADER, Failure::Frozen);
        failed(s, 3, Failure::Frozen);
    };
    /// `up -n n1` would refuse to restart n1 while n3 is down.
    advice_that_needs_a_spare_voter_is_withheld: 3, |s| {
        kill(s, 3);
        status(s, 1).has_changed_binary = true;
    };
    rebuild_is_not_advised_without_a_leader: 3, |s| {
        leaderless(s);
        status(s, 1).has_lost_data = true;
    };
    a_frozen_node: 3, |s| failed(s, 3, Failure::Frozen);
    another_version_is_drift: 3, |s| status(s, 3).version = "0.4.0".into();
    learner_that_is_catching_up_does_not_degrade: 4, |s| {
        for id in 1..=4 {
            status(s, id).configuration.members[3].role = MemberRole::Learner;
        }
        status(s, 4).role = Role::Learner;
        status(s, 4).chosen_slot -= 100_000;
        peer(s, LEADER, 4).lag_slots = 100_000;
    };
    a_removed_node_that_still_runs: 3, |s| {
        for id in 1..=2 {
            status(s, id).configuration.number = 1;
            status(s, id).configuration.members.pop();
            status(s, id).configuration.removed = vec![3];
        }
    };
    /// A host that is in the inventory but not yet a member does not reduce the cluster's reported
    /// redundancy.
    host_that_is_not_a_member_yet: 4, |s| {
        for id in 1..=4 {
            status(s, id).configuration.members.pop();
        }
        for id in 1..=3 {
            status(s, id).peers.retain(|peer| peer.id != 4);
        }
        kill(s, 4);
    };
    a_removed_node_that_has_stopped: 4, |s| {
        for id in 1..=4 {
            status(s, id).configuration.members.pop();
            status(s, id).configuration.removed = vec![4];
        }
        for id in 1..=3 {
            status(s, id).peers.retain(|peer| peer.id != 4);
        }
        kill(s, 4);
    };
    a_node_of_another_cluster_in_its_place: 3, |s| {
        status(s, 3).cluster_uuid = "0ddba11".into();
        status(s, 3).cluster = "other".into();
    };
    member_missing_from_the_inventory: 3, |s| { s.remove(0); };
    /// PITFALLS 87: the process still runs, but its event loop is stuck.
    leader_with_a_stuck_event_loop: 3, |s| status(s, LEADER).age_ms = 5_000;
    a_loading_node: 3, |s| {
        kill(s, 3);
        s[2].outcome =
            Err(Failure::Loading("10.0.0.3:7381: no status yet: loading".into()));
    };
    insecure_settings_are_named: 3, |s| {
        status(s, 1).insecure = vec!["clients=open".into()];
        status(s, 2).insecure = vec!["clients=open".into(), "peers=plain".into()];
    };
}

#[test]
fn new_host_replaces_the_lost_one_instead_of_being_added() {
    let new_host_states = [
        (Failure::LoginFailed as fn(_) -> _, "check --trust -n n4"),
        (Failure::Stopped, "member replace n3 n4"),
    ];
    for (failure, command) in new_host_states {
        let mut samples = cluster(4);
        (1..=4).for_each(|id| _ = status(&mut samples, id).configuration.members.pop());
        kill(&mut samples, 3);
        kill(&mut samples, 4);
        failed(&mut samples, 3, Failure::Unreachable);
        failed(&mut samples, 4, failure);
        let expectations = Expectations { voters: (1..=4).collect(), ..Expectations::default() };
        let problems = evaluate(&samples.into(), &expectations).problems;
        let commands = problems.iter().map(|it| it.next_command().unwrap().to_string());
        assert_eq!(Vec::from_iter(commands), [command]);
    }
}

/// A member that cannot reach any other node gets a hint that says what to check.
#[test]
fn isolated_member_gets_a_next_step() {
    let mut samples = cluster(3);
    let id = (1..=3).find(|id| status(&mut samples, *id).leader != Some(*id)).unwrap();
    let isolated = status(&mut samples, id);
    (isolated.leader, isolated.isolation) = (None, Some("this node is isolated".to_owned()));
    let hint = &hints_of(&evaluate_demo(&samples))[0];
    assert!(
        hint.starts_with(&format!("n{id} is running, but cannot reach any other node: check")),
        "{hint}"
    );
}

#[test]
fn full_store_is_one_problem_and_each_node_on_the_page_shows_it() {
    let mut samples = cluster(3);
    for id in 1..=3 {
        let status = status(&mut samples, id);
        (status.store_bytes, status.store_limit_bytes) = (1 << 30, 1 << 30);
    }
    let page = monitoring::overview::overview(&samples.into(), &[], 1);
    let causes = Vec::from_iter(page.problems.iter().map(|it| &it.cause));
    assert!(matches!(causes[..], [it] if it.contains("n1, n2, n3 have no memory")), "{causes:?}");
    for node in page.nodes {
        assert!(node.stats.iter().any(|it| (it.name, &*it.text) == ("data limit", "100%")));
    }
}

#[test]
fn failures_at_nodes_and_at_gateways_are_reported() {
    let mut samples = cluster(3);
    let traffic = api::status::Traffic { commands: 10, failed: 2, p99_us: 4_000 };
    (1..=2).for_each(|id| status(&mut samples, id).last_minute = Some(traffic));
    let gateway = monitoring::sample::ServiceSample {
        name: "g1".to_owned(),
        role: api::service::Role::Gateway,
        host: String::new(),
        outcome: Ok(api::service::Status { recently_closed_count: 340, ..Default::default() }),
    };
    let observed = monitoring::health::Observations { services: vec![gateway], ..samples.into() };
    let facts = monitoring::overview::overview(&observed, &[], 1).facts.join("\n");
    assert!(facts.contains("4 commands failed and 340 connections closed by gateways"), "{facts}");
    assert!(facts.ends_with("20 commands in the last minute, p99 under 4.0ms"), "{facts}");
}

#[test]
fn upgrade_is_unfinished_until_no_node_needs_the_previous_version() {
    let hints = |in_effect, on_disk_of_n3| {
        let mut samples = cluster(3);
        for id in 1..=3 {
            let status = status(&mut samples, id);
            status.store_version_newest = 2;
            status.configuration.store_version = in_effect;
            status.store_version_on_disk = if id == 3 { on_disk_of_n3 } else { in_effect };
        }
        hints_of(&evaluate_demo(&samples)).concat()
    };
    assert!(hints(1, 1).contains("store version 2 is not enabled yet: `paxosctl up --finish`"));
    assert!(hints(2, 1).contains("n3 has old snapshots"));
    assert_eq!(hints(2, 2), "");
}

#[test]
fn member_without_support_for_a_store_version_is_named() {
    let mut samples = cluster(3);
    for id in 1..=3 {
        status(&mut samples, id).configuration.store_version = 1;
        status(&mut samples, id).store_version_newest = 1;
        status(&mut samples, id).store_version_on_disk = 1;
    }
    assert_eq!(hints_of(&evaluate_demo(&samples)), Vec::<String>::new());
    for id in 1..=2 {
        status(&mut samples, id).store_version_newest = 2;
    }
    // An older release does not report which store versions it supports, so the value is 0. Such a
    // node supports only version 1.
    for newest in [1, 0] {
        status(&mut samples, 3).store_version_newest = newest;
        let evaluated = evaluate_demo(&samples);
        let hint = "n3 supports store versions up to 1, while other nodes support up to 2, so the store \
             version cannot be raised";
        assert!(
            evaluated.problems.len() == 1 && hints_of(&evaluated)[0].starts_with(hint),
            "{:?}",
            evaluated.problems
        );
        assert_eq!(evaluated.verdict, Health::Healthy);
    }
    status(&mut samples, 1).configuration.number = 1;
    status(&mut samples, 1).configuration.store_version = 2;
    let hints = hints_of(&evaluate_demo(&samples));
    let hint =
        "n3 supports store versions up to 1, but 2 is in effect, so n3 no longer applies commands";
    assert!(hints.len() == 1 && hints[0].starts_with(hint), "{hints:?}");
    // A host that is not a member does not block an upgrade.
    for id in 1..=3 {
        let configuration = &mut status(&mut samples, id).configuration;
        configuration.members.retain(|member| member.id != 3);
    }
    let hints = hints_of(&evaluate_demo(&samples));
    assert!(hints.iter().all(|hint| !hint.contains("store versions")), "{hints:?}");
}

#[test]
fn leader_is_slow_only_if_it_has_work_and_a_follower_has_a_free_cpu() {
    let hints = |loads: [(f64, f64); 3]| {
        let mut samples = cluster(3);
        for (id, (working, waiting)) in [LEADER, 1, 3].into_iter().zip(loads) {
            status(&mut samples, id).loop_load = Some(LoopLoad { working, waiting });
        }
        let evaluated = evaluate_demo(&samples);
        assert_eq!(evaluated.verdict == Health::Healthy, evaluated.problems.is_empty());
        hints_of(&evaluated).concat()
    };
    let slow = hints([(0.2, 0.8), (0.03, 0.2), (0.03, 0.0)]);
    assert!(
        slow.starts_with("the leader n2 is slow") && slow.contains("member lead n3`"),
        "{slow}"
    );
    assert_eq!(hints([(0.2, 0.8), (0.03, 0.08), (0.05, 0.3)]), "", "one busy machine");
    assert_eq!(hints([(0.002, 0.6), (0.002, 0.0), (0.002, 0.0)]), "", "an idle cluster");
    assert_eq!(hints([(0.95, 0.02), (0.3, 0.0), (0.3, 0.0)]), "", "full load");
}

#[test]
fn slow_previous_leader_is_reported_with_the_cause_and_is_not_recommended() {
    for (waiting, cause) in [(0.0, "its network was slow"), (0.5, "it was starved of CPU")] {
        let mut samples = cluster(3);
        status(&mut samples, LEADER).sync_p99_us = Some(60_000);
        status(&mut samples, 1).sync_p99_us = Some(1);
        status(&mut samples, 1).resignation =
            Some(api::status::Resignation { waiting, ..Default::default() });
        let evaluated = evaluate_demo(&samples);
        let hints = hints_of(&evaluated).concat();
        assert_eq!(evaluated.verdict, Health::Healthy);
        assert!(hints.contains("n1 stepped down as leader") && hints.contains(cause), "{hints}");
        assert!(hints.contains("member lead n3`"), "{hints}");
    }
}

#[test]
fn forged_status_cannot_hide_a_modified_binary_on_another_node() {
    let mut samples = cluster(3);
    status(&mut samples, 2).has_changed_binary = true;
    let forged = &mut status(&mut samples, 3).configuration;
    forged.number += 9;
    forged.members.retain(|member| member.id != 2);
    assert!(
        hints_of(&evaluate_demo(&samples)).concat().contains("the node binary on n2 was modified")
    );

    // Now evaluate only n2 and n3. The UUID forged by n3 wins the tie, so n2 appears to belong to
    // another cluster.
    status(&mut samples, 3).cluster_uuid = "z".to_owned();
    let evaluated = evaluate_demo(&samples[1..]);
    assert_eq!(evaluated.rows[0].state, State::Unexpected);
    assert!(hints_of(&evaluated).concat().contains("the node binary on n2 was modified"));
}

#[test]
fn exit_codes_match_the_contract() {
    use Health::{Degraded, Divergent, Healthy, Unavailable, Unknown};
    let codes = [Healthy, Degraded, Unavailable, Divergent, Unknown].map(Health::exit_code);
    assert_eq!(codes, [0, 12, 5, 6, 11]);
}

#[test]
fn json_keeps_large_numbers_and_reads_back() {
    let status = evaluate_demo(&cluster(3));
    let json = serde_json::to_string(&status).unwrap();
    assert!(json.contains("\"verdict\":\"healthy\"") && json.contains("\"1203918\""), "{json}");
    let read: ClusterStatus = serde_json::from_str(&json).unwrap();
    assert_eq!(serde_json::to_string(&read).unwrap(), json);
}
