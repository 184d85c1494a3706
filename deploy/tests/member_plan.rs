//! Tests plans that change the membership. Each test simulates hosts and the membership in the log,
//! and checks the planned steps.

use std::collections::{BTreeMap, BTreeSet};

use crate::world::{UUID, World, configure, identity, leave_unconfirmed, text};
use api::status::{Ballot, Configuration, Member, MemberRole, NodeStatus, RejectedPeer, Role};
use deploy::discovery::facts::{Data, Facts};
use deploy::plan::cluster_settings::{self, ClusterSettings};
use deploy::plan::{DesiredState, Plan, guard, member};
use deploy::{Kind, Result};

const LEADER: u32 = 2;

/// Returns a cluster whose members n1 to n3 are running. n4 is in the inventory, but nothing is
/// installed on it yet.
pub(crate) fn serving() -> World {
    let mut world = World::running();
    let n4 = "[[host]]\nname = \"n4\"\nid = 4\naddress = \"10.0.0.14\"\n";
    rewrite(&mut world, |text| text.to_owned() + n4);
    world.facts.insert(4, Facts { arch: "x86_64".to_owned(), ..Facts::default() });
    members(&mut world, &[(1, MemberRole::Voter), (2, MemberRole::Voter), (3, MemberRole::Voter)]);
    world
}

/// Changes the inventory. Hosts that already have a copy of the inventory get the new one.
pub(crate) fn rewrite(world: &mut World, change: impl Fn(&str) -> String) {
    let text = change(&world.inventory.text);
    let directory = std::path::Path::new("/tmp");
    world.inventory = hosts::parse(&text, "demo.toml", directory).unwrap();
    let copy = deploy::digest::of_bytes(text.as_bytes());
    for facts in world.facts.values_mut().filter(|facts| !facts.installed.files.is_empty()) {
        facts.installed.files.insert("inventory.toml".to_owned(), copy.clone());
    }
}

/// Sets the membership that every running node reports in its status.
pub(crate) fn members(world: &mut World, roles: &[(u32, MemberRole)]) {
    let member = |(id, role): &(u32, MemberRole)| Member {
        id: *id,
        name: format!("n{id}"),
        role: *role,
        peer: format!("10.0.0.1{id}:7380"),
        client: format!("10.0.0.1{id}:6379"),
        http: format!("10.0.0.1{id}:7381"),
    };
    let configuration = Configuration {
        number: 5,
        members: roles.iter().map(member).collect(),
        removed: vec![9],
        ..Configuration::default()
    };
    for (id, facts) in world.facts.iter_mut().filter(|(_, facts)| facts.process.is_some()) {
        facts.status = Some(NodeStatus {
            id: *id,
            cluster_uuid: UUID.to_owned(),
            role: if *id == LEADER { Role::Leader } else { Role::Follower },
            leader: Some(LEADER),
            ballot: Ballot { configuration: 5, round: 1, node: LEADER },
            chosen_slot: 100,
            applied_slot: 100,
            can_accept: true,
            configuration: configuration.clone(),
            ..NodeStatus::default()
        });
    }
}

pub(crate) fn stop(world: &mut World, id: u32) {
    world.of(id).process = None;
    world.of(id).status = None;
}

/// Simulates an interrupted run that formatted and started n4.
fn start_n4(world: &mut World) {
    start_n4_as(world, "n4");
}

fn start_n4_as(world: &mut World, name: &str) {
    let mut facts = world.facts[&1].clone();
    facts.data_dir.content = Data::Identity(identity(4));
    let host = world.inventory.host(name).unwrap();
    let node_toml = deploy::artifacts::render::node_toml(&world.inventory, host, UUID).unwrap();
    configure(&mut facts, &node_toml);
    facts.supervisor.setup = Some(deploy::artifacts::render::setup(&world.inventory, host));
    facts.status = None;
    world.facts.insert(4, facts);
}

pub(crate) fn with<T>(
    world: &World,
    ask: impl Fn(&DesiredState<'_>, &BTreeMap<u32, Facts>) -> T,
) -> T {
    let desired =
        DesiredState { inventory: &world.inventory, releases: &world.releases, fresh_uuid: "" };
    ask(&desired, &world.facts)
}

fn add(world: &World, name: &str) -> Result<Plan> {
    with(world, |desired, facts| member::add(desired, facts, name))
}

fn promote(world: &World, name: &str) -> Result<Plan> {
    with(world, |desired, facts| member::promote(desired, facts, name))
}

fn remove(world: &World, name: &str) -> Result<Plan> {
    with(world, |desired, facts| member::remove(desired, facts, name))
}

fn replace(world: &World, old: &str, new: &str) -> Result<Plan> {
    with(world, |desired, facts| member::replace(desired, facts, old, new))
}

#[track_caller]
fn assert_rejected(outcome: Result<Plan>, kind: Kind, words: &[&str]) {
    let error = outcome.expect_err("the plan should be rejected");
    assert_eq!(error.kind, kind, "{error}");
    let output = format!("{error} {}", error.advice());
    for word in words {
        assert!(output.contains(word), "`{word}` is not in: {output}");
    }
}

/// An interrupted `restore` left a backup on n4. n4 must not be added, because it would start with
/// the backup's data instead of the cluster's.
#[test]
fn host_with_leftovers_from_a_restore_is_not_added() {
    let mut world = serving();
    world.of(4).data_dir.backup = Some("backup-0123456789ab".to_owned());
    assert_rejected(
        add(&world, "n4"),
        Kind::Guard,
        &["interrupted `restore`", "backup-0123456789ab'`"],
    );
    // The host must not be able to inject another path into the suggested command.
    world.of(4).data_dir.backup = Some("backup-/../identity".to_owned());
    assert_rejected(add(&world, "n4"), Kind::Guard, &["'rm /var/lib/paxos/FILE'"]);
}

#[test]
fn a_bare_host_becomes_a_voter() {
    insta::assert_snapshot!(text(&add(&serving(), "n4").unwrap()), @r"
    + n4  (voter, id 4)
    + n4        copy release aaaaaaaaaaaa (1.0 MiB)
    ~ n1,n2,n3  record the change in the host's history
    ~ n4        restart the node after a crash (it cannot be started at boot: see `paxosctl check`)
    + n4        select release aaaaaaaaaaaa, and write its settings
    ~ n4        write the access settings
    + n4        create the node's identity and key (first time only)
    + n4        add the node to the cluster as a learner
    + n4        write members.toml with the current members
    + n4        start the node
    ~ n4        wait until the node has caught up
    + n4        promote the node to voter
    ~ n4        save the inventory on the host
    Plan: change the voters from n1, n2, n3 to n1, n2, n3, n4. Afterward, the cluster can tolerate losing 1 of them. Quorum is maintained at every step.
    ");
}

/// An interrupted run has already formatted and started n4. The new plan must contain only the
/// remaining steps.
#[test]
fn interrupted_addition_continues_with_the_remaining_steps() {
    let mut world = serving();
    start_n4(&mut world);
    insta::assert_snapshot!(text(&add(&world, "n4").unwrap()), @r"
    + n4  (voter, id 4)
    ~ n1,n2,n3  record the change in the host's history
    + n4        add the node to the cluster as a learner
    ~ n4        wait until the node has caught up
    + n4        promote the node to voter
    Plan: change the voters from n1, n2, n3 to n1, n2, n3, n4. Afterward, the cluster can tolerate losing 1 of them. Quorum is maintained at every step.
    ");
    let voter = MemberRole::Voter;
    members(&mut world, &[(1, voter), (2, voter), (3, voter), (4, MemberRole::Learner)]);
    insta::assert_snapshot!(text(&add(&world, "n4").unwrap()), @r"
    + n4  promote the node to voter
    Plan: change the voters from n1, n2, n3 to n1, n2, n3, n4. Afterward, the cluster can tolerate losing 1 of them. Quorum is maintained at every step.
    ");
    members(&mut world, &[(1, voter), (2, voter), (3, voter), (4, voter)]);
    assert_eq!(text(&add(&world, "n4").unwrap()), "No changes. The voters are n1, n2, n3, n4.");
}

/// A member that is down misses the removal, so after a restart it would still trust the removed
/// node's key, which may have been stolen. The plan must warn the operator.
#[test]
fn removal_names_the_members_that_will_miss_it() {
    let mut world = serving();
    let voter = MemberRole::Voter;
    start_n4(&mut world);
    members(&mut world, &[(1, voter), (2, voter), (3, voter), (4, voter)]);
    let warning = "n4 may miss this change and keep trusting the key of n3";
    assert!(!text(&remove(&world, "n3").unwrap()).contains("may miss"));
    stop(&mut world, 4);
    let plan = text(&remove(&world, "n3").unwrap());
    assert!(plan.contains(warning), "{plan}");
}

#[test]
fn member_is_replaced_in_one_step() {
    let mut world = serving();
    stop(&mut world, 3);
    insta::assert_snapshot!(text(&replace(&world, "n3", "n4").unwrap()), @r"
    + n4  (voter, id 4)
    + n4     copy release aaaaaaaaaaaa (1.0 MiB)
    ~ n1,n2  record the change in the host's history
    ~ n4     restart the node after a crash (it cannot be started at boot: see `paxosctl check`)
    + n4     select release aaaaaaaaaaaa, and write its settings
    ~ n4     write the access settings
    + n4     create the node's identity and key (first time only)
    + n4     add the node to the cluster as a learner
    + n4     write members.toml with the current members
    + n4     start the node
    ~ n4     wait until the node has caught up
    + n4     replace n3 (id 3) as voter, in one step
    - n3     make sure that the node has stopped permanently
    ~ n4     save the inventory on the host
    Plan: change the voters from n1, n2, n3 to n1, n2, n4. Afterward, the cluster can tolerate losing 1 of them. Quorum is maintained at every step.
    ");
    insta::assert_snapshot!(text(&remove(&world, "n3").unwrap()), @r"
    ~ n1,n2  record the change in the host's history
    - n3     remove the node from the cluster permanently
    - n3     make sure that the node has stopped permanently
    Plan: change the voters from n1, n2, n3 to n1, n2. Afterward, the cluster can tolerate losing 0 of them. Quorum is maintained at every step.
    ");
    let world = serving();
    insta::assert_snapshot!(text(&remove(&world, "n2").unwrap()), @r"
    ~ n1,n3  record the change in the host's history
    - n2     remove the node from the cluster permanently
    - n2     make sure that the node has stopped permanently
    ! n2 is the leader, so it will transfer leadership first
    Plan: change the voters from n1, n2, n3 to n1, n3. Afterward, the cluster can tolerate losing 0 of them. Quorum is maintained at every step.
    ");
}

/// n3's machine gets the new name n4 and the new id 4. n3's data was wiped, but its process is
/// still running there.
#[test]
fn host_with_a_new_id_stops_its_previous_node_first() {
    let mut world = serving();
    rewrite(&mut world, |text| {
        let n4 = "[[host]]\nname = \"n4\"\nid = 4\naddress = \"10.0.0.14\"\n";
        let text = text.replace(n4, "");
        text.replace("name = \"n3\"\nid = 3\n", "name = \"n4\"\nid = 4\n")
    });
    let mut wiped = world.facts.remove(&3).unwrap();
    wiped.data_dir.content = Data::Blank;
    world.facts.insert(4, wiped);
    insta::assert_snapshot!(text(&replace(&world, "n3", "n4").unwrap()), @r"
    + n4  (voter, id 4)
    ~ n1,n2  record the change in the host's history
    - n4     stop process 103, the previous node on this host
    ~ n4     restart the node after a crash (it cannot be started at boot: see `paxosctl check`)
    ~ n4     select the new settings
    + n4     create the node's identity and key (first time only)
    + n4     add the node to the cluster as a learner
    + n4     write members.toml with the current members
    + n4     start the node
    ~ n4     wait until the node has caught up
    + n4     replace n3 (id 3) as voter, in one step
    Plan: change the voters from n1, n2, n3 to n1, n2, n4. Afterward, the cluster can tolerate losing 1 of them. Quorum is maintained at every step.
    ");
    assert_rejected(add(&world, "n4"), Kind::Guard, &["same peer address", "member replace n3 n4"]);
    // If the machine still has n3's data, the replacement is rejected.
    world.of(4).data_dir.content = Data::Identity(identity(3));
    let words = ["node id 3", "member remove n3", "a different data_dir"];
    assert_rejected(replace(&world, "n3", "n4"), Kind::Guard, &words);
}

/// `up` has nothing to do, but must report that n4 is in the inventory and not a member.
#[test]
fn empty_plan_reports_a_host_that_is_not_a_member() {
    let mut world = serving();
    let plan = world.plan().unwrap();
    assert!(plan.is_empty() && plan.differs(), "{:?}", plan.notes);
    assert!(plan.notes[0].to_string().contains("`paxosctl member add n4`"), "{:?}", plan.notes);
    rewrite(&mut world, |text| {
        text.replace("[[host]]\nname = \"n4\"\nid = 4\naddress = \"10.0.0.14\"\n", "")
    });
    world.facts.remove(&4);
    let plan = world.plan().unwrap();
    assert!(plan.is_empty() && !plan.differs(), "{:?}", plan.notes);
}

/// Two members cannot share a name or address, so a host named n3 with a new id can only replace
/// the old n3.
#[test]
fn host_with_the_name_of_a_member_can_only_replace_it() {
    let mut world = serving();
    stop(&mut world, 3);
    // The inventory gives the name n3 and a new id to another machine.
    rewrite(&mut world, |text| {
        let n4 = "[[host]]\nname = \"n4\"\nid = 4\n";
        let n3 = "[[host]]\nname = \"n3\"\nid = 3\naddress = \"10.0.0.13\"\n";
        text.replace(n3, "").replace(n4, "[[host]]\nname = \"n3\"\nid = 4\n")
    });
    world.facts.remove(&3);
    assert_rejected(add(&world, "n3"), Kind::Guard, &["id 4", "n3 (id 3)", "member replace n3 n3"]);
    assert_rejected(replace(&world, "n1", "n3"), Kind::Guard, &["id 4", "n3 (id 3)", "same name"]);
    let plan = text(&replace(&world, "n3", "n3").unwrap());
    assert!(plan.contains("replace n3 (id 3) as voter, in one step"), "{plan}");

    // An earlier `member replace` was interrupted after adding the new node as a learner.
    // `member promote` requests a different change, so it must not be used to finish the
    // replacement.
    let voter = MemberRole::Voter;
    start_n4_as(&mut world, "n3");
    members(&mut world, &[(1, voter), (2, voter), (3, voter), (4, MemberRole::Learner)]);
    assert_rejected(
        promote(&world, "n3"),
        Kind::Guard,
        &["id 4", "n3 (id 3)", "member replace n3 n3"],
    );

    let mut world = serving();
    rewrite(&mut world, |text| {
        let n3 = "[[host]]\nname = \"n3\"\nid = 3\naddress = \"10.0.0.13\"\n";
        let n4 = "id = 4\naddress = \"10.0.0.14\"\n";
        let beside_n3 = "id = 4\naddress = \"10.0.0.13\"\npeer_port = 7390\nhttp_port = 7391\n";
        text.replace(n3, "").replace(n4, beside_n3)
    });
    world.facts.remove(&3);
    assert_rejected(
        add(&world, "n4"),
        Kind::Guard,
        &["same client address", "10.0.0.13:6379", "n3 (id 3)"],
    );
}

#[test]
fn unsafe_change_is_rejected_with_a_hint() {
    let world = serving();
    assert_rejected(add(&world, "n5"), Kind::Usage, &["[[host]]", "name = \"n5\""]);
    assert_rejected(remove(&world, "n5"), Kind::Usage, &["n3 (id 3)"]);
    assert_rejected(remove(&world, "n4"), Kind::Usage, &["was never a member"]);
    assert_rejected(
        replace(&world, "n1", "n2"),
        Kind::Usage,
        &["both already voters", "member remove n1"],
    );

    let mut world = serving();
    world.of(4).data_dir.content = Data::Unidentified { files: 7 };
    assert_rejected(
        add(&world, "n4"),
        Kind::Guard,
        &["7 files", "--as-node -- 'cd /var/lib/paxos &&"],
    );
    world.of(4).data_dir.content = Data::Identity(deploy::discovery::facts::Identity {
        cluster_uuid: "ff".to_owned(),
        ..identity(4)
    });
    assert_rejected(add(&world, "n4"), Kind::Guard, &["cluster ff"]);
    world.of(4).data_dir.content = Data::Identity(identity(4));
    world.of(4).data_dir.is_removed = true;
    assert_rejected(add(&world, "n4"), Kind::Usage, &["cannot be reused", "id = 10"]);

    // n3 has lost its disk. It can rejoin only with a new id.
    let mut world = serving();
    stop(&mut world, 3);
    world.of(3).data_dir.content = Data::Blank;
    world.of(3).data_dir.volume = deploy::protocol::Volume::Same;
    assert_rejected(add(&world, "n3"), Kind::Guard, &["holds no data", "member rebuild n3"]);

    // While n3 is down, removing another voter must be rejected. Without a leader, every change
    // must be rejected.
    assert_rejected(
        remove(&world, "n1"),
        Kind::Guard,
        &["n3 is down", "leaves 1 caught-up voter of 2"],
    );
    add(&world, "n4").unwrap();
    stop(&mut world, 2);
    for id in [1, 3] {
        if let Some(status) = &mut world.of(id).status {
            status.leader = None;
        }
    }
    assert_rejected(
        add(&world, "n4"),
        Kind::Unavailable,
        &["no reachable node is the leader", "paxosctl start"],
    );
}

/// An interrupted `up` left n3's deployment unconfirmed, so its host may soon roll back and restart
/// it. While the deployment is unconfirmed, the quorum must not depend on n3.
#[test]
fn unconfirmed_node_does_not_count_toward_the_quorum() {
    let mut world = serving();
    leave_unconfirmed(world.of(3), false);
    let words = ["n3 may restart soon", "leaves 1 caught-up voter of 2"];
    assert_rejected(remove(&world, "n1"), Kind::Guard, &words);
    remove(&world, "n3").unwrap();
    replace(&world, "n1", "n4").unwrap();
    let voters = guard::voters_in_facts(&world.inventory, &world.facts);
    let rejection = guard::may_stop(&voters, &BTreeSet::from([1])).unwrap_err();
    assert!(rejection.contains("n3 may restart soon"), "{rejection}");
    guard::may_stop(&voters, &BTreeSet::from([3])).unwrap();
}

fn settings(world: &World, asked: ClusterSettings) -> Result<Plan> {
    with(world, |desired, facts| cluster_settings::change(desired, facts, asked))
}

/// A settings change takes one request to the leader, or none if the settings are already in
/// effect.
#[test]
fn settings_change_takes_one_request_to_the_leader() {
    let mut world = serving();
    for facts in world.facts.values_mut().filter_map(|facts| facts.status.as_mut()) {
        let configuration = &mut facts.configuration;
        (configuration.lease_ms, configuration.drift_percent) = (Some(100), Some(20));
    }
    let asked = ClusterSettings { lease_ms: Some(80), drift_percent: Some(10) };
    let plan = settings(&world, asked).unwrap();
    assert_eq!(
        plan.lines(),
        [
            "~ n2  change cluster settings: leases of 80 ms, clock drift of 10 %",
            "! a clock drift below 20 % is safe only if NTP never adjusts the clock rate. \
             Otherwise a deposed leader may serve stale reads",
        ]
    );
    let words = ["--lease-ms", "80", "--drift-percent", "10"];
    assert_eq!(asked.flags(), words);
    let same = ClusterSettings { lease_ms: Some(100), ..ClusterSettings::default() };
    assert!(settings(&world, same).unwrap().is_empty());

    stop(&mut world, LEADER);
    assert_eq!(settings(&world, same).unwrap_err().kind, Kind::Unavailable);
}

/// A node's new port must be recorded in the replicated log before the node restarts, so that the
/// other nodes can connect to it as soon as it is back.
#[test]
fn new_port_is_written_to_the_log_before_the_restart() {
    let mut world = serving();
    let n1 = "name = \"n1\"\n";
    rewrite(&mut world, |text| text.replace(n1, &format!("{n1}client_port = 7479\n")));
    insta::assert_snapshot!(text(&world.plan().unwrap()), @r#"
    ~ settings of n1
        ~ listen.client: "0.0.0.0:6379" -> "0.0.0.0:7479"
    ~ n1  record the change in the host's history
    ~ n1  select the new settings (rolls back if unhealthy)
    ~ n1  change the addresses in the log: clients 10.0.0.11:6379 -> 10.0.0.11:7479
    ~ n1  restart the node: its settings changed
    ! n4 (id 4) is in the inventory, but not a member of the cluster: `paxosctl member add n4` adds it
    Plan: 1 host to update, 1 node to restart. Quorum is maintained at every step (at least 2 of 3 voters running).
    "#);

    // An operator has already started the node with the new port. Only the address in the log must
    // be changed.
    let wanted =
        deploy::artifacts::render::node_toml(&world.inventory, &world.inventory.hosts[0], UUID)
            .unwrap();
    configure(world.of(1), &wanted);
    insta::assert_snapshot!(text(&world.plan().unwrap()), @r"
    ~ n1  change the addresses in the log: clients 10.0.0.11:6379 -> 10.0.0.11:7479
    ~     wait for a leader and for all nodes to catch up
    ! n4 (id 4) is in the inventory, but not a member of the cluster: `paxosctl member add n4` adds it
    Plan: 1 host to update, 0 nodes to restart.
    ");

    // `paxosctl` was killed after it had recorded the new port in the log, and the host then rolled
    // back to the previous ports.
    configure(world.of(1), &wanted.replace(":7479", ":6379"));
    for status in world.facts.values_mut().filter_map(|facts| facts.status.as_mut()) {
        status.configuration.members[0].client = "10.0.0.11:7479".to_owned();
    }
    insta::assert_snapshot!(text(&world.plan().unwrap()), @r#"
    ~ settings of n1
        ~ listen.client: "0.0.0.0:6379" -> "0.0.0.0:7479"
    ~ n1  record the change in the host's history
    ~ n1  select the new settings (rolls back if unhealthy)
    ~ n1  restore the previous ports in the log until the node restarts: clients 10.0.0.11:7479 -> 10.0.0.11:6379
    ~     wait for a leader and for all nodes to catch up
    ~ n1  restart the node: its settings changed
    ! n4 (id 4) is in the inventory, but not a member of the cluster: `paxosctl member add n4` adds it
    Plan: 1 host to update, 1 node to restart. Quorum is maintained at every step (at least 2 of 3 voters running).
    "#);
}

/// n2 is malicious and claims to be the leader. It has swapped names with n1.
#[test]
fn hostile_node_cannot_have_another_host_removed_in_its_place() {
    let mut world = serving();
    let members = &mut world.of(LEADER).status.as_mut().unwrap().configuration.members;
    (members[0].name, members[1].name) = ("n2".to_owned(), "n1".to_owned());
    let desired =
        DesiredState { inventory: &world.inventory, releases: &world.releases, fresh_uuid: "" };
    let plan = member::remove(&desired, &world.facts, "n2").unwrap();
    assert_eq!(plan.change.unwrap().leaves.unwrap().id, 2);
}

/// n2 is malicious and claims to be the leader. It reports a fake member named "2", so that
/// removing id 2 might remove the fake member instead of n2.
#[test]
fn hostile_node_cannot_have_an_invented_member_removed_in_its_place() {
    let mut world = serving();
    let members = &mut world.of(LEADER).status.as_mut().unwrap().configuration.members;
    let mut invented = members[1].clone();
    (invented.id, invented.name) = (99, "2".to_owned());
    members.push(invented);
    let desired =
        DesiredState { inventory: &world.inventory, releases: &world.releases, fresh_uuid: "" };
    let hint = member::remove(&desired, &world.facts, "2").unwrap_err().advice().to_string();
    assert_eq!(hint, "run the command again with `n2` or `99` instead of `2`");
}

/// An earlier member named n3 has already been removed, and the operator repeats that command. The
/// name "n3" must not match the member with id 3.
#[test]
fn name_that_looks_like_an_id_selects_no_other_member() {
    let mut world = serving();
    world.of(LEADER).status.as_mut().unwrap().configuration.members[2].name = "c".to_owned();
    world.inventory.hosts[2].name = "c".to_owned();
    assert_rejected(remove(&world, "n3"), Kind::Usage, &["no member named n3"]);
    assert_eq!(remove(&world, "3").unwrap().change.unwrap().leaves.unwrap().name, "c");
}

/// Makes n3 reject n1 as a peer because n1's data directory is stale. n1 still follows the leader.
fn reject_n1(world: &mut World) {
    let rejected =
        RejectedPeer { name: "n1".into(), why: String::new(), stale_disk: Some("n1".into()) };
    world.of(3).status.as_mut().unwrap().rejected = vec![rejected];
}

#[test]
fn running_stale_node_does_not_count_toward_a_quorum_and_is_rebuilt() {
    let mut world = serving();
    reject_n1(&mut world);
    let voters = guard::voters_in_facts(&world.inventory, &world.facts);
    let rejection = guard::may_stop(&voters, &[2].into()).unwrap_err();
    assert!(
        rejection.starts_with("n1 was rejected because its data directory is stale"),
        "{rejection}"
    );
    assert_eq!(guard::may_stop(&voters, &[1].into()), Ok(()));
    let desired =
        DesiredState { inventory: &world.inventory, releases: &world.releases, fresh_uuid: UUID };
    assert_eq!(member::id_for_rebuild(&desired, &world.facts, "n1").unwrap(), 10);
}

#[test]
fn stale_node_is_not_confused_with_its_replacement_and_needs_a_member_as_witness() {
    let copies = |world: &World| {
        Vec::from_iter(api::status::stale_members(deploy::discovery::facts::statuses(&world.facts)))
    };
    let mut world = serving();
    members(&mut world, &[1, 2, 3, 4].map(|id| (id, MemberRole::Voter)));
    reject_n1(&mut world);
    world.of(3).status.as_mut().unwrap().configuration.members[3].name = "n1".to_owned();
    assert_eq!(copies(&world), [1]);
    members(&mut world, &[1, 2].map(|id| (id, MemberRole::Voter)));
    reject_n1(&mut world);
    assert!(copies(&world).is_empty());
}
