//! Tests the plans for hosts in various states. No real host is used.

use std::collections::BTreeMap;

use crate::world::{
    UUID, World, assert_plan_rejected, data_problem, identity, leave_unconfirmed, select_release,
    text,
};
use deploy::digest;
use deploy::discovery::facts::{Data, Facts, Identity};
use deploy::plan::{self, Activation, Quorum, Step};
use deploy::protocol::{Boot, Cause, SupervisorState};

#[test]
fn a_first_up_formats_each_node_once() {
    let plan = World::new().plan().unwrap();
    insta::assert_snapshot!(text(&plan), @r"
    + n1  (voter, id 1)
    + n2  (voter, id 2)
    + n3  (voter, id 3)
    + n1,n2,n3  copy release aaaaaaaaaaaa (1.0 MiB)
    ~ n1,n2,n3  restart the node after a crash (it cannot be started at boot: see `paxosctl check`)
    + n1,n2,n3  select release aaaaaaaaaaaa, and write its settings
    ~ n1,n2,n3  write the access settings
    + n1,n2,n3  create the node's identity and key (first time only)
    + n1,n2,n3  write members.toml
    + n1,n2,n3  start the node
    ~           wait for a leader and for all nodes to catch up
    ~ n1,n2,n3  save the inventory on the host
    Plan: 3 hosts to add, 0 nodes to restart.
    ");
}

#[test]
fn a_converged_cluster_has_no_changes() {
    let plan = World::running().plan().unwrap();
    assert!(plan.is_empty());
    assert_eq!(text(&plan), "No changes. The hosts match the inventory.");
}

#[test]
fn a_killed_node_is_only_started() {
    let mut world = World::running();
    world.of(2).process = None;
    insta::assert_snapshot!(text(&world.plan().unwrap()), @r"
    + n2  start the node
    ~     wait for a leader and for all nodes to catch up
    Plan: 1 host to update, 0 nodes to restart.
    ");
}

#[test]
fn pitfall_96_running_binary_is_compared_with_the_release() {
    let mut world = World::running();
    world.of(3).process.as_mut().unwrap().release = "b".repeat(12);
    world.of(3).installed.releases.push("b".repeat(12));
    insta::assert_snapshot!(text(&world.plan().unwrap()), @r"
    ~ n3  record the change in the host's history
    ~ n3  restart the node: replace release bbbbbbbbbbbb with aaaaaaaaaaaa
    ! the node binary on n3 was modified or deleted after installation
    Plan: 1 host to update, 1 node to restart. Quorum is maintained at every step (at least 2 of 3 voters running).
    ");
}

#[test]
fn pitfall_90_interrupted_first_up_continues() {
    // The first `up` was interrupted after it had formatted n1 and n2. No host has a member list,
    // which proves that no node has ever started, so `up` can still format n3.
    let mut world = World::running();
    for id in [1, 2, 3] {
        world.of(id).installed.files.remove("members.toml");
        world.of(id).process = None;
    }
    world.of(3).data_dir.content = Data::Blank;
    insta::assert_snapshot!(text(&world.plan().unwrap()), @r"
    + n3  (voter, id 3)
    + n3        create the node's identity and key (first time only)
    + n1,n2,n3  write members.toml
    + n1,n2,n3  start the node
    ~           wait for a leader and for all nodes to catch up
    Plan: 2 hosts to update, 1 host to add, 0 nodes to restart.
    ");
}

#[test]
fn pitfall_90_a_config_written_but_never_started_is_seen() {
    let mut world = World::running();
    world.of(1).process.as_mut().unwrap().deployment.settings = "c".repeat(12);
    insta::assert_snapshot!(text(&world.plan().unwrap()), @r"
    ~ n1  select the new settings (rolls back if unhealthy)
    ~ n1  restart the node: its settings changed
    Plan: 1 host to update, 1 node to restart. Quorum is maintained at every step (at least 2 of 3 voters running).
    ");
}

/// An interrupted `stop` can leave a running node marked as stopped. The host would not restart
/// this node after a crash, so `up` must reinstall the service.
#[test]
fn a_running_node_that_is_marked_as_stopped_is_set_up_again() {
    let mut world = World::running();
    world.of(1).supervisor.is_stopped = true;
    let lines = world.plan().unwrap().lines().join("\n");
    assert!(lines.contains("restart the node after a crash"), "{lines}");
}

/// `paxosctl` computes the plan twice: before the operator confirms it, and again after taking the
/// operator lock. The second plan must contain only steps that the operator confirmed. It may have
/// fewer steps, because another operator may already have executed some.
#[test]
fn plan_with_an_extra_step_exceeds_the_confirmed_plan() {
    let mut world = World::running();
    world.of(2).process = None;
    world.of(2).supervisor.is_agent_running = false;
    world.of(2).supervisor.is_stopped = true;
    let hosts: Vec<&hosts::Host> = world.inventory.hosts.iter().collect();
    let down = |facts: &BTreeMap<u32, Facts>| {
        plan::stop(&world.inventory, &hosts, facts, Quorum::Keep, false).unwrap()
    };
    let shown = down(&world.facts);
    let mut fewer = world.facts.clone();
    fewer.get_mut(&1).unwrap().process = None;
    assert!(!down(&fewer).exceeds(&shown));
    let mut more = world.facts.clone();
    more.get_mut(&2).unwrap().process = World::running().of(2).process.clone();
    assert!(down(&more).exceeds(&shown));
    // In a cluster of three voters, `up` must keep a quorum at all times.
    assert_eq!(World::running().plan().unwrap().quorum, Quorum::Keep);
}

/// A node has exited, but its host would start it at the next boot. `stop` must mark this node as
/// stopped, because the operator may want to move its data.
#[test]
fn stop_marks_an_exited_node_as_stopped() {
    let mut world = World::running();
    world.of(3).process = None;
    world.of(3).supervisor.is_agent_running = false;
    world.of(3).supervisor.boot = Boot::System;
    let steps = |world: &World| {
        let hosts = [world.inventory.host_by_id(3).unwrap()];
        let plan = plan::stop(&world.inventory, &hosts, &world.facts, Quorum::Keep, false);
        plan.unwrap().hosts[0].steps.clone()
    };
    assert_eq!(steps(&world), [Step::Stop]);
    world.of(3).supervisor.is_stopped = true;
    assert_eq!(steps(&world), []);
}

/// A node may crash and be restarted by its host while the user is reviewing the plan. The user
/// does not need to confirm the plan again.
#[test]
fn plan_is_still_valid_after_a_host_has_restarted_its_node() {
    let (running, mut crashed) = (World::running(), World::running());
    crashed.of(2).process = None;
    let (before, after) = (running.plan().unwrap(), crashed.plan().unwrap());
    assert!(after.hosts[1].steps == [Step::Start] && before.is_empty());
    assert!(!before.exceeds(&after) && !after.exceeds(&before));
    // An operator stopped the node, so its host does not restart it.
    crashed.of(2).supervisor.is_agent_running = false;
    assert!(crashed.plan().unwrap().exceeds(&before));
    // The host restarted the node, so only its process id differs. The saved plan stays valid.
    let mut restarted = World::running();
    restarted.of(2).process.as_mut().unwrap().pid = 7;
    assert!(restarted.plan().unwrap().changes_since(&before.input_digests).is_empty());
}

/// The user confirmed a restart with a new release. The node then crashes, and the restart becomes
/// a start, which the quorum guard does not check. The user must therefore confirm the new plan.
#[test]
fn confirmed_restart_does_not_allow_a_start_with_a_new_release() {
    let mut world = World::running();
    select_release(world.of(2), "b");
    let shown = world.plan().unwrap();
    assert_eq!(shown.restarts(), 1);
    world.of(2).process = None;
    assert!(world.plan().unwrap().exceeds(&shown));
}

#[test]
fn a_node_that_lost_its_disk_is_never_formatted_again() {
    let mut world = World::running();
    world.of(2).data_dir.content = Data::Blank;
    world.of(2).process = None;
    assert_plan_rejected(&world, &["n2", "holds no data", "the cause is unknown"], "mount it");
    world.of(2).data_dir.volume = deploy::protocol::Volume::Same;
    assert_plan_rejected(
        &world,
        &["n2", "holds no data", "already exists", "n1"],
        "member rebuild n2",
    );
}

#[test]
fn interrupted_wipe_must_be_finished_first() {
    let mut world = World::running();
    for id in [1, 2, 3] {
        world.of(id).process = None;
        world.of(id).installed.files.insert("wiping".to_owned(), digest::of_bytes(b""));
    }
    world.of(1).data_dir.content = Data::Blank;
    world.of(1).installed.files.clear();
    assert_plan_rejected(
        &world,
        &["`paxosctl destroy` was interrupted"],
        "if you are certain that this is true",
    );
}

#[test]
fn destroy_names_old_data_and_leaves_none_in_a_previous_data_directory() {
    let mut world = World::new();
    let destroy = |world: &World| {
        let hosts: Vec<_> = world.inventory.hosts.iter().collect();
        plan::stop(&world.inventory, &hosts, &world.facts, Quorum::MayBeLost, true)
    };
    // Old data and backups are all that is left of these nodes.
    world.of(1).data_dir.old_data.push("/var/lib/paxos/replaced-20260102T030405Z".to_owned());
    world.of(2).data_dir.backup = Some("backup-0123456789ab".to_owned());
    world.of(3).data_dir.backup = Some("backup-of-the-operator".to_owned());
    let output = text(&destroy(&world).unwrap());
    assert!(output.contains("old data in /var/lib/paxos/replaced-20260102T030405Z"), "{output}");
    assert!(output.contains("remove the data of 2 nodes") && !output.contains("n3"), "{output}");
    world.of(3).data_dir.left_in = Some("/srv/old".to_owned());
    assert!(destroy(&world).unwrap_err().to_string().contains("still in /srv/old"));
}

#[test]
fn foreign_and_unreadable_data_is_rejected() {
    let mut world = World::running();
    world.of(2).data_dir.content = Data::Unidentified { files: 7 };
    assert_plan_rejected(
        &world,
        &["n2", "7 files"],
        "Check that the disk for /var/lib/paxos is mounted",
    );
    world.of(2).data_dir.content = Data::Unavailable { why: "it was interrupted".to_owned() };
    assert_plan_rejected(&world, &["n2", "interrupted"], "Run this command again");
    let mut world = World::new();
    world.of(2).data_dir.content = Data::Unidentified { files: 7 };
    assert_plan_rejected(&world, &["n2", "7 files"], "move it away");

    let mut world = World::running();
    world.of(2).data_dir.content =
        Data::Broken { output: "identity: bad checksum at byte 12".to_owned() };
    assert_plan_rejected(&world, &["n2", "bad checksum at byte 12"], "nothing was changed");

    let mut world = World::running();
    world.of(3).data_dir.content =
        Data::Identity(Identity { cluster_uuid: "ff".to_owned(), ..identity(3) });
    assert_plan_rejected(&world, &["n3", "cluster ff", UUID], "a different data_dir");

    let mut world = World::running();
    world.of(3).data_dir.content = Data::Identity(identity(9));
    assert_plan_rejected(&world, &["n3", "node id 9"], "a different data_dir");
}

/// A host has lost its deploy directory, and only its data directory is left. `up` must reinstall
/// the node with this data, provided that another host confirms that the data belongs to this
/// cluster.
#[test]
fn a_host_that_lost_its_deploy_dir_is_reinstalled() {
    let mut world = World::running();
    let lose = |world: &mut World, id| {
        let facts = world.of(id);
        facts.installed.files.retain(|name, _| name == "members.toml");
        (facts.installed.releases, facts.installed.current, facts.process) =
            (Vec::new(), None, None);
        facts.supervisor = SupervisorState::default();
    };
    lose(&mut world, 2);
    insta::assert_snapshot!(text(&world.plan().unwrap()), @r"
    + n2  copy release aaaaaaaaaaaa (1.0 MiB)
    ~ n2  record the change in the host's history
    ~ n2  restart the node after a crash (it cannot be started at boot: see `paxosctl check`)
    + n2  select release aaaaaaaaaaaa, and write its settings
    ~ n2  write the access settings
    + n2  start the node
    ~     wait for a leader and for all nodes to catch up
    ~ n2  save the inventory on the host
    Plan: 1 host to update, 0 nodes to restart.
    ");
    // n2's node is still running although its deploy directory was removed. `up` must stop that
    // process before starting the newly installed node.
    let mut running = World { facts: world.facts.clone(), ..World::running() };
    running.of(2).process = World::running().of(2).process.clone();
    let steps = running.plan().unwrap().lines();
    let at = |step: &str| steps.iter().position(|line| line.ends_with(step)).unwrap();
    assert!(at("  stop the node") < at("  start the node"), "{steps:?}");
    for (data, says) in [
        (Identity { cluster_uuid: "ff".to_owned(), ..identity(2) }, "cluster ff"),
        (identity(3), "node id 3"),
    ] {
        let mut world = World { facts: world.facts.clone(), ..World::running() };
        world.of(2).data_dir.content = Data::Identity(data);
        assert_plan_rejected(&world, &["n2", says], "a different data_dir");
    }
    // All hosts have lost their deploy directories, so no host can confirm that the data belongs to
    // the inventory's cluster.
    [1, 3].into_iter().for_each(|id| lose(&mut world, id));
    assert_plan_rejected(
        &world,
        &["n1", UUID, "or on any other host"],
        "-n n1 -- 'mkdir -p /opt/paxos && touch /opt/paxos/inventory.toml'",
    );
    let hosts: Vec<&hosts::Host> = world.inventory.hosts.iter().collect();
    plan::stop(&world.inventory, &hosts, &world.facts, Quorum::MayBeLost, true).unwrap_err();
    world.of(1).installed.files.insert("inventory.toml".to_owned(), digest::of_bytes(b""));
    assert!(text(&world.plan().unwrap()).contains("3 hosts to update, 0 nodes to restart"));
}

#[test]
fn pitfall_52_a_wipe_removes_only_what_is_known_to_be_ours() {
    let world = World::running();
    let hosts: Vec<&hosts::Host> = world.inventory.hosts.iter().collect();
    let down = |facts: &BTreeMap<u32, Facts>, wipe| {
        plan::stop(&world.inventory, &hosts, facts, Quorum::MayBeLost, wipe)
    };
    let plan = down(&world.facts, true).unwrap();
    assert_eq!(plan.summary(), "Plan: stop 3 nodes and permanently remove the data of 3 nodes.");
    let foreign = Identity { cluster_uuid: "ff".to_owned(), ..identity(2) };
    for data in [Data::Unidentified { files: 3 }, Data::Identity(foreign)] {
        let mut facts = world.facts.clone();
        facts.get_mut(&2).unwrap().data_dir.content = data;
        let rejected = down(&facts, true).unwrap_err();
        assert_eq!((rejected.kind, rejected.host.as_deref()), (deploy::Kind::Guard, Some("n2")));
        // `stop` removes no data, so it is allowed even if the data is not ours.
        down(&facts, false).unwrap();
    }
}

/// One machine was formatted twice, because the inventory listed it under two names. `destroy` must
/// be able to remove this data.
#[test]
fn interrupted_up_with_wrong_addresses_can_be_wiped() {
    let mut world = World::new();
    world.of(1).data_dir.content = Data::Identity(identity(1));
    world.of(2).data_dir.content = Data::Identity(identity(3));
    world.of(1).installed.files.insert("node.toml".to_owned(), "e".repeat(64));
    assert_plan_rejected(&world, &["n2", "node id 3"], "`paxosctl destroy` to remove");
    let down = |world: &World| {
        let hosts: Vec<&hosts::Host> = world.inventory.hosts.iter().collect();
        plan::stop(&world.inventory, &hosts, &world.facts, Quorum::MayBeLost, true)
    };
    assert_eq!(down(&world).unwrap().hosts.iter().filter(|host| !host.steps.is_empty()).count(), 2);
    // n1 has a member list, so its node may have started and may hold data. In that case, `destroy`
    // must reject an inventory with wrong addresses.
    world.of(1).installed.files.insert("members.toml".to_owned(), "e".repeat(64));
    assert!(down(&world).is_err());
}

#[test]
fn new_addresses_are_found_while_all_nodes_are_down() {
    let mut world = World::running();
    let previous = world.inventory.text.replace("10.0.0.1", "10.9.9.1");
    for id in [1, 2, 3] {
        world.of(id).process = None;
        world.of(id).installed.inventory.clone_from(&previous);
    }
    let plan = text(&world.plan().unwrap());
    assert!(plan.contains("clients 10.9.9.12:6379 -> 10.0.0.12:6379"), "{plan}");
    world.of(2).installed.inventory.clear();
    assert!(!text(&world.plan().unwrap()).contains("10.9.9.12"));
}

#[test]
fn a_node_that_is_down_needs_usable_directories() {
    let mut world = World::running();
    world.of(2).problems = data_problem("/data", Cause::ReadOnly);
    world.plan().unwrap();
    world.of(2).process = None;
    assert_plan_rejected(
        &world,
        &["n2", "/data is mounted with the option `ro`"],
        "remount,rw DIR",
    );
}

#[test]
fn a_binary_for_another_machine_is_found_before_it_is_copied() {
    let mut world = World::new();
    world.of(2).arch = "aarch64".to_owned();
    assert_plan_rejected(&world, &["n2", "aarch64", "only for x86_64"], "make dist");
}

#[test]
fn pitfall_49_the_live_membership_is_compared_with_the_inventory() {
    use api::status::{Configuration, Member, MemberRole, NodeStatus, Peer};
    let member = |id: u32, role| Member {
        id,
        name: format!("n{id}"),
        role,
        peer: format!("10.0.0.1{id}:7380"),
        client: String::new(),
        http: String::new(),
    };
    let mut world = World::running();
    let members = vec![
        member(1, MemberRole::Voter),
        member(2, MemberRole::Learner),
        member(4, MemberRole::Voter),
    ];
    let configuration = Configuration { number: 3, members, ..Configuration::default() };
    let peers = vec![Peer { id: 4, connected: true, ..Peer::default() }];
    world.of(1).status = Some(NodeStatus { configuration, peers, ..NodeStatus::default() });
    insta::assert_snapshot!(world.plan().unwrap().lines().join("\n"), @r"
    ! n2 is a learner, but a voter in the inventory: `paxosctl member promote n2` makes it a voter
    ! n3 (id 3) is in the inventory, but not a member of the cluster: `paxosctl member add n3` adds it
    ! n4 (id 4) is a member of the cluster, but not in the inventory: add its [[host]] to the inventory, or remove the node with `paxosctl member remove n4`
    ");
}

#[test]
fn unreachable_host_is_skipped_but_not_in_a_new_cluster() {
    let mut world = World::running();
    world.facts.remove(&3);
    world.of(2).process = None;
    insta::assert_snapshot!(text(&world.plan().unwrap()), @r"
    + n2  start the node
    ~     wait for a leader and for all nodes to catch up
    Plan: 1 host to update, 0 nodes to restart.
    ");
    let mut world = World::new();
    world.facts.remove(&3);
    let error = world.plan().unwrap_err();
    assert_eq!((error.kind, error.host.as_deref()), (deploy::Kind::Guard, Some("n3")));
}

#[test]
fn saved_plan_names_the_hosts_that_have_changed() {
    let mut world = World::running();
    let saved = world.plan().unwrap().input_digests;
    assert!(world.plan().unwrap().changes_since(&saved).is_empty());
    world.of(2).process = None;
    world.inventory.text.push('\n');
    let changes = world.plan().unwrap().changes_since(&saved);
    assert_eq!(changes, ["host n2", "inventory"]);
}

#[test]
fn stopped_node_is_deployed_unconfirmed_only_if_it_can_roll_back() {
    let activation = |change: fn(&mut Facts)| {
        let mut world = World::running();
        world.of(2).process = None;
        select_release(world.of(2), "b");
        change(world.of(2));
        let n2 = world.plan().unwrap().hosts.remove(1);
        let activation = n2.activation().unwrap();
        assert_eq!(n2.steps.contains(&Step::Confirm), activation == Activation::Unconfirmed);
        activation
    };
    assert_eq!(activation(|_| ()), Activation::Unconfirmed);
    assert_eq!(activation(|facts| facts.installed.releases.clear()), Activation::Immediate);
    assert_eq!(
        activation(|facts| drop(facts.installed.files.remove("node.toml"))),
        Activation::Immediate
    );
    assert_eq!(
        activation(|facts| drop(facts.installed.files.remove("access.toml"))),
        Activation::Immediate
    );
}

/// The displayed plan must match `Plan::schedule`, which is the order that the executor follows. n1
/// is the leader. In the second case, an interrupted `up` left n3's deployment unconfirmed.
#[test]
fn plan_is_shown_in_execution_order_and_the_leader_restarts_last() {
    let mut world = World::running();
    for id in 1..=3 {
        select_release(world.of(id), "b");
        let status = api::status::NodeStatus { id, leader: Some(1), ..Default::default() };
        world.of(id).status = Some(status);
    }
    // The reasons for a restart must not affect the order.
    world.of(2).process.as_mut().unwrap().release = "c".repeat(12);
    world.inventory.security.scrape_from = vec!["10.0.9.0/24".to_owned()];
    let restarts = |world: &World| {
        let mut plan = world.plan().unwrap();
        plan.notes.clear();
        let (lines, schedule) = (plan.lines(), plan.schedule());
        let mut restarted = Vec::new();
        for (line, scheduled) in lines[lines.len() - schedule.len()..].iter().zip(&schedule) {
            let names = Vec::from_iter(scheduled.hosts.iter().map(|host| &*host.name)).join(",");
            assert_eq!(line.split_whitespace().nth(1), Some(&*names), "{lines:#?}");
            assert!(line.ends_with(&scheduled.step.describe(hosts::Role::Node).text), "{lines:#?}");
            if let Step::Restart { .. } = scheduled.step {
                restarted.push(names);
            }
        }
        let steps = plan.hosts.iter().map(|host| host.steps.len()).sum::<usize>();
        assert_eq!(schedule.iter().map(|it| it.hosts.len()).sum::<usize>(), steps);
        restarted
    };
    assert_eq!(restarts(&world), ["n2", "n3", "n1"]);
    leave_unconfirmed(world.of(3), false);
    assert_eq!(restarts(&world), ["n3", "n2", "n1"]);
}

#[test]
fn same_facts_same_plan() {
    let world = World::new();
    let (one, two) = (world.plan().unwrap(), world.plan().unwrap());
    assert_eq!(serde_json::to_string(&one).unwrap(), serde_json::to_string(&two).unwrap());
}

#[test]
fn new_agent_and_new_limits_are_deployed_unconfirmed() {
    let mut world = World::running();
    world.inventory.hosts[0].limits.memory_max = Some(300 << 20);
    world.of(1).supervisor.can_limit_memory = true;
    world.of(2).offered_agent = "b".repeat(12);
    let plan = world.plan().unwrap();
    for (host, why) in plan.hosts.iter().zip(["its service definition changed", "a new paxos-host"])
    {
        assert_eq!(host.activation(), Some(deploy::plan::Activation::Unconfirmed));
        assert!(
            host.steps
                .contains(&Step::Restart { because: vec![why.to_owned()], keeps_clients: false }),
            "{host:?}"
        );
    }
    assert_eq!(plan.restarts(), 2);
}
