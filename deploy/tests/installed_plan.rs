//! Tests the plans of `start`, `restart` and `rollback`, and of `up` for part of the cluster. No
//! real host is used.

use crate::world::{
    World, assert_plan_rejected, configure, data_problem, leave_unconfirmed, select_release,
    steps_of, text,
};
use deploy::discovery::facts::{Data, Facts, PreviousDeployment};
use deploy::plan::{self, Plan, Step};
use deploy::protocol::{Boot, Cause, Deployment};

const SETTINGS: &str = "data_dir = \"/var/lib/paxos\"\n[listen]\nclient = \"0.0.0.0:6379\"\n\
                        [behaviour]\nlease_ms = 100\n";

/// Returns a cluster of three running nodes. `releases` has two letters per node: for example,
/// `"ba"` means that the node runs release b and previously ran release a.
fn changed(releases: [&str; 3]) -> World {
    let mut world = World::running();
    for (id, pair) in (1..).zip(releases) {
        let facts = world.of(id);
        let (present, previous) = pair.split_at(1);
        facts.installed.releases = vec![previous.repeat(12)];
        select_release(facts, present);
        configure(facts, SETTINGS);
        let text = SETTINGS.to_owned();
        let deployment =
            Deployment { release: previous.repeat(12), ..facts.installed.current.clone().unwrap() };
        facts.installed.previous = Some(PreviousDeployment { deployment, text });
        facts.supervisor.boot = Boot::System;
    }
    world
}

fn edit_settings(facts: &mut Facts, from: &str, to: &str) {
    configure(facts, &SETTINGS.replace(from, to));
}

fn hosts(world: &World) -> Vec<&hosts::Host> {
    world.inventory.hosts.iter().collect()
}

/// Returns the plan for a rollback of the whole cluster.
fn roll_back(world: &World) -> deploy::Result<Plan> {
    plan::roll_back(&world.inventory, &hosts(world), &world.facts)
}

fn steps(world: &World) -> String {
    roll_back(world).unwrap().lines().join("\n")
}

/// Returns the nodes that a rollback of the whole cluster restarts.
fn rolled_back_nodes(world: &World) -> Vec<String> {
    let plan = roll_back(world).unwrap();
    plan.hosts.iter().filter(|host| host.restarts()).map(|host| host.name.clone()).collect()
}

#[test]
fn rollback_restarts_only_upgraded_nodes() {
    assert_eq!(rolled_back_nodes(&changed(["ba", "ba", "ba"])), ["n1", "n2", "n3"]);
    // Only n1 has the new release b, from `up -n n1` or from an interrupted `up`. The other nodes
    // still run release a, so they must not change.
    assert_eq!(rolled_back_nodes(&changed(["ba", "ac", "ac"])), ["n1"]);
    // A rollback was interrupted after n1 and n2, so only n3 still needs a restart.
    let mut world = changed(["aa", "aa", "ba"]);
    world.of(1).installed.previous = None;
    assert_eq!(rolled_back_nodes(&world), ["n3"]);
    // Only n3 has a new paxos-host. The other nodes were last changed by an earlier deployment.
    let mut world = changed(["aa", "aa", "aa"]);
    world.of(1).installed.previous.as_mut().unwrap().deployment.agent = "older".to_owned();
    world.of(3).installed.current.as_mut().unwrap().agent = "new".to_owned();
    assert_eq!(rolled_back_nodes(&world), ["n3"]);
    // All nodes run the same release, but n2 has new settings, so only n2 is rolled back.
    let mut world = changed(["ac", "aa", "ac"]);
    edit_settings(world.of(2), "100", "200");
    assert_eq!(rolled_back_nodes(&world), ["n2"]);
}

/// Only n1 was upgraded to release b. Its rollback was interrupted, so n1 is running release a as
/// an unconfirmed deployment. The next `rollback` must only confirm that deployment, and must not
/// roll n2 and n3 back to their previous release c.
#[test]
fn second_rollback_finishes_the_interrupted_one() {
    let mut world = changed(["ab", "ac", "ac"]);
    leave_unconfirmed(world.of(1), true);
    insta::assert_snapshot!(steps(&world), @r"
    ~     wait for a leader and for all nodes to catch up
    ~ n1  confirm the release and settings that the node is running
    ! the current release remains installed on n2,n3. To roll back there too, run `paxosctl rollback -n n2,n3`
    ");
    // If only n2 is selected, the plan also confirms n1's deployment. Otherwise, n1 could restart
    // at the same time as n2.
    let n2 = &hosts(&world)[1..2];
    let plan = plan::roll_back(&world.inventory, n2, &world.facts).unwrap();
    insta::assert_snapshot!(plan.lines()[..4].join("\n"), @r"
    ~ n2  select the previous release cccccccccccc and its settings instead of aaaaaaaaaaaa
    ~     wait for a leader and for all nodes to catch up
    ~ n1  confirm the release and settings that the node is running
    ~ n2  restart the node
    ");
    // If the node exits while its deployment is unconfirmed, the host reverts the deployment. Here,
    // n1 has exited, so release b is selected again.
    world = changed(["ba", "ac", "ac"]);
    world.of(1).process = None;
    insta::assert_snapshot!(steps(&world), @r"
    ~ n1  select the previous release aaaaaaaaaaaa and its settings instead of bbbbbbbbbbbb
    + n1  start the node
    ~     wait for a leader and for all nodes to catch up
    ~ n1  confirm the release and settings that the node is running
    ! the current release remains installed on n2,n3. To roll back there too, run `paxosctl rollback -n n2,n3`
    ");
}

/// `rollback` was interrupted after it had switched stopped nodes to their previous release, but
/// before it had started them. The next `rollback` must start these nodes.
#[test]
fn second_rollback_starts_stopped_nodes() {
    let mut world = changed(["aa", "aa", "ba"]);
    world.facts.values_mut().for_each(|facts| facts.process = None);
    insta::assert_snapshot!(steps(&world), @r"
    ~ n3        select the previous release aaaaaaaaaaaa and its settings instead of bbbbbbbbbbbb
    + n1,n2,n3  start the node
    ~           wait for a leader and for all nodes to catch up
    ~ n3        confirm the release and settings that the node is running
    ");
    world = changed(["aa", "aa", "aa"]);
    world.of(3).process = None;
    insta::assert_snapshot!(steps(&world), @r"
    + n3  start the node
    ~     wait for a leader and for all nodes to catch up
    ");
}

#[test]
fn rollback_compares_releases_across_architectures() {
    let mut world = changed(["ba", "ba", "cb"]);
    world.of(3).arch = "aarch64".to_owned();
    insta::assert_snapshot!(steps(&world), @r"
    ~ n3  select the previous release bbbbbbbbbbbb and its settings instead of cccccccccccc
    ~ n3  restart the node
    ! the current release remains installed on n1,n2. To roll back there too, run `paxosctl rollback -n n1,n2`
    ");
    world.of(3).installed.previous = None;
    assert!(roll_back(&world).unwrap_err().to_string().contains("different releases"));
}

#[test]
fn rollback_to_different_releases_is_rejected() {
    // n1 was already rolled back, so it has no previous release. n2 and n3 would roll back to the
    // older release c.
    let mut world = changed(["aa", "ac", "ac"]);
    world.of(1).installed.previous = None;
    for world in [world, changed(["ba", "ba", "bc"]), changed(["ab", "ba", "ba"])] {
        let error = roll_back(&world).unwrap_err();
        assert!(error.to_string().contains("different releases"), "{error}");
        assert!(error.advice().to_string().contains("with `-n`"));
        let some = &hosts(&world)[1..2];
        let plan = plan::roll_back(&world.inventory, some, &world.facts).unwrap();
        assert_eq!(plan.restarts(), 1);
    }
}

#[test]
fn rollback_shows_its_steps_or_is_rejected() {
    let mut world = changed(["ba", "ba", "ba"]);
    world.of(3).process = None;
    insta::assert_snapshot!(text(&roll_back(&world).unwrap()), @r"
    ~ n1,n2,n3  select the previous release aaaaaaaaaaaa and its settings instead of bbbbbbbbbbbb
    + n3        start the node
    ~           wait for a leader and for all nodes to catch up
    ~ n3        confirm the release and settings that the node is running
    ~ n1        restart the node
    ~ n2        restart the node
    Plan: 3 hosts to update, 2 nodes to restart. Quorum is maintained at every step (at least 2 of 3 voters running).
    ");
    // The replicated log already records n1's new port. Rolling back n1's settings must be
    // rejected, because n1 would then listen on the old port, where the other nodes could not reach
    // it.
    let mut moved = changed(["ba", "ba", "ba"]);
    edit_settings(moved.of(1), "6379", "7479");
    let error = roll_back(&moved).unwrap_err().to_string();
    assert!(error.contains("n1: cannot roll back to the previous settings"), "{error}");
    assert!(roll_back(&changed(["aa", "aa", "aa"])).is_err(), "there is nothing to roll back to");
}

#[test]
fn a_start_uses_what_is_installed() {
    let mut world = changed(["ba", "ba", "ba"]);
    let start = |world: &World| plan::start(&world.inventory, &hosts(world), &world.facts);
    assert_eq!(
        start(&world).unwrap().summary(),
        "No changes. All of these nodes are already running."
    );
    world.of(2).process = None;
    // n1 responds to the status query, but n3 does not.
    world.of(1).status = Some(api::status::NodeStatus::default());
    insta::assert_snapshot!(text(&start(&world).unwrap()), @r"
    + n2  start the node
    ~     wait for a leader and for all nodes to catch up
    ! n3 is running, but not responding: if it stays frozen, `paxosctl restart -n n3` kills and restarts it
    Plan: start 1 node with the installed release and settings.
    ");
    // n2's disk is not mounted yet, so its data directory is empty.
    let data = std::mem::take(&mut world.of(2).data_dir.content);
    let error = start(&world).unwrap_err();
    assert!(error.advice().to_string().contains("a volume that is not mounted"), "{error:?}");
    world.of(2).problems = data_problem("/var/lib/paxos", Cause::Unmounted);
    let error = start(&world).unwrap_err();
    assert!(error.advice().to_string().contains("run `mount -a`"), "{error:?}");
    world.of(2).data_dir.content = data;
    world.of(2).problems.clear();

    world.of(2).installed.current = None;
    assert!(start(&world).unwrap_err().to_string().contains("no node is installed"));
}

#[test]
fn new_access_settings_need_no_restart() {
    let mut world = World::running();
    world.inventory.security.scrape_from = vec!["10.0.9.0/24".to_owned()];
    assert_eq!(
        steps_of(&world.plan().unwrap(), 1),
        [Step::Record, Step::WriteAccess { reloads: true }]
    );
    // An interrupted run left n1's deployment unconfirmed. The plan must confirm it, or the host
    // would roll back to the previous release.
    leave_unconfirmed(world.of(1), false);
    let steps = [Step::Record, Step::WriteAccess { reloads: true }, Step::Confirm];
    assert_eq!(steps_of(&world.plan().unwrap(), 1), steps);
}

#[test]
fn up_of_selected_nodes_changes_no_other_node() {
    let mut world = World::running();
    for id in [1, 2] {
        select_release(world.of(id), "b");
    }
    world.of(3).process = None;
    let limited = |world: &World, names: &[&str]| -> deploy::Result<Plan> {
        let mut plan = world.plan()?;
        let selected = names.iter().map(|name| world.inventory.host(name).unwrap());
        plan.limit_to(&selected.collect::<Vec<_>>(), &world.facts)?;
        Ok(plan)
    };
    let plan = limited(&world, &["n1"]).unwrap();
    assert!(plan.restarts() == 1 && plan.hosts[1].steps.is_empty(), "{}", text(&plan));
    // n3 is down and is not part of the plan, so the health checks must not wait for it.
    let names: Vec<&str> = plan.hosts.iter().map(|host| host.name.as_str()).collect();
    assert_eq!(names, ["n1", "n2"]);
    // An interrupted `up -n n2` restarted n2 without confirming the deployment. The plan for n1
    // must confirm it. Otherwise, the host would restart n2 with the previous release, possibly
    // while n1 is restarting.
    leave_unconfirmed(world.of(2), false);
    let lines = limited(&world, &["n1"]).unwrap().lines().join("\n");
    let at = |text: &str| lines.find(text).unwrap_or_else(|| panic!("no {text} in {lines}"));
    assert!(at("~ n2  confirm the release") < at("~ n1  restart the node"), "{lines}");
    assert!(lines.contains("! n2 is not selected"), "{lines}");
    let error = limited(&World::new(), &["n1"]).unwrap_err();
    assert!(error.to_string().contains("a new cluster must start with all its nodes"), "{error}");
}

#[test]
fn data_left_in_a_previous_directory_is_found() {
    let mut world = World::running();
    world.of(2).data_dir.content = Data::Blank;
    world.of(2).data_dir.left_in = Some("/old".to_owned());
    // The path `/old` comes from the host and is untrusted, so the suggested command must not
    // contain it.
    let hint = "--as-node -- 'cp -a OLD/. /var/lib/paxos && sync && rm OLD/identity'`";
    assert_plan_rejected(&world, &["n2", "is still in /old"], hint);
}
