//! Tests the plans of `paxosctl skip`.

use api::crash::{Cause, Crash, CrashReport, Position};
use deploy::discovery::crashes;
use deploy::plan::{self, Plan, Step};

use crate::world::{World, steps_of, text};

const POSITION: Position = Position { slot: 40, node: 2, start: 1, batch: 7, index: 3 };
const TIME_MS: u64 = 5_000;

fn crash(position: Position) -> Option<Crash> {
    Some(Crash { position, command: "LREM".into(), time_ms: TIME_MS, cause: Cause::OutOfMemory })
}

/// Returns a cluster in which the request at `POSITION` crashes n1 and n2. n3 is lagging and has
/// not reached that request.
fn crashing() -> World {
    let mut world = World::running();
    for (id, applied_slot, crash) in
        [(1, 39, crash(POSITION)), (2, 39, crash(POSITION)), (3, 9, None)]
    {
        world.of(id).crashes = Some(CrashReport { crash, applied_slot, ..CrashReport::default() });
    }
    world
}

fn report(world: &mut World, id: u32) -> &mut CrashReport {
    world.of(id).crashes.as_mut().unwrap()
}

fn skip(world: &World, unchecked: &[&str]) -> deploy::Result<Plan> {
    let unchecked = Vec::from_iter(unchecked.iter().map(|name| name.to_string()));
    plan::skip(&world.inventory, &world.facts, &unchecked)
}

/// Returns the ids of the nodes that the plan instructs to skip this request.
fn skipping_nodes(plan: &Plan, position: Position) -> Vec<u32> {
    (1..=3).filter(|id| steps_of(plan, *id).contains(&Step::SkipRequest { position })).collect()
}

/// Returns the cluster after an interrupted `paxosctl skip` that stopped all nodes, but recorded
/// the skip only on the nodes in `done`.
fn interrupted(done: &[u32]) -> World {
    let mut world = crashing();
    for id in 1..=3 {
        world.of(id).process = None;
    }
    for id in done {
        report(&mut world, *id).crash = None;
        report(&mut world, *id).skipped.push(POSITION);
    }
    world
}

#[test]
fn all_nodes_are_stopped_and_checked_before_any_skips_the_request() {
    let expected = "\
- n1,n2,n3  stop the node
~ n1,n2,n3  check that no member has executed the request
- n1,n2,n3  skip the request at position 40.2.1.7.3
+ n1,n2,n3  start the node
~           wait for a leader and for all nodes to catch up
! nodes are killed by the kernel's OOM killer during LREM in slot 40, from a client of node 2
Plan: skip one request on 3 nodes. All other writes are kept.";
    assert_eq!(text(&skip(&crashing(), &[]).unwrap()), expected);
}

#[test]
fn node_that_has_applied_the_request_prevents_the_skip() {
    // In the first case, n1 applied the request once before it restarted, and now crashes while
    // replaying it.
    for (id, name) in [(1, "n1"), (3, "n3")] {
        let mut world = crashing();
        report(&mut world, id).applied_slot = POSITION.slot;
        let error = skip(&world, &[name]).unwrap_err().to_string();
        assert!(error.contains(&format!("{name} has applied slot 40")), "{error}");
        assert!(!crashes::advice(&world.inventory, &world.facts).unwrap().is_skip);
    }
}

#[test]
fn node_that_may_have_applied_the_request_must_be_named() {
    let [mut unreachable, mut unreadable, mut rebooted] = [(); 3].map(|()| crashing());
    unreachable.facts.remove(&3);
    unreadable.of(3).crashes = None;
    assert!(
        skip(&unreadable, &["n3"]).unwrap_err().to_string().contains("its node may be running")
    );
    unreadable.of(3).process = None;
    unreadable.of(3).supervisor.is_agent_running = false;
    report(&mut rebooted, 2).uncertain_before_ms = TIME_MS - 1;
    report(&mut rebooted, 3).uncertain_before_ms = TIME_MS + 1;
    for (world, ids) in [(unreachable, &[1, 2][..]), (unreadable, &[1, 2]), (rebooted, &[1, 2, 3])]
    {
        assert!(skip(&world, &["n1"]).unwrap_err().advice().to_string().contains("--unchecked n3"));
        assert_eq!(skipping_nodes(&skip(&world, &["n3"]).unwrap(), POSITION), ids);
    }
}

#[test]
fn minority_does_not_wait_for_a_leader_and_suggests_recover() {
    let mut world = crashing();
    world.facts.retain(|id, _| *id == 1);
    world.inventory.hosts.truncate(1);
    let output = text(&skip(&world, &["n2", "n3"]).unwrap());
    assert!(
        output.contains("`paxosctl recover`") && !output.contains("wait for a leader"),
        "{output}"
    );
}

#[test]
fn interrupted_skip_continues_and_no_other_command_starts_nodes_that_differ() {
    for count in 0..=3 {
        let (done, left) = [1, 2, 3].split_at(count);
        let world = interrupted(done);
        let plan = skip(&world, &[]).unwrap();
        assert_eq!(skipping_nodes(&plan, POSITION), left);
        assert!((1..=3).all(|id| steps_of(&plan, id).ends_with(&[Step::Start])));
        plan.ensure_no_partial_skip(&world.facts).unwrap();

        let hosts = Vec::from_iter(&world.inventory.hosts);
        let start = plan::start(&world.inventory, &hosts, &world.facts).unwrap();
        let are_alike = done.is_empty() || left.is_empty();
        assert_eq!(start.ensure_no_partial_skip(&world.facts).is_ok(), are_alike, "{done:?}");
    }
}

#[test]
fn second_request_in_the_same_slot_is_skipped_next() {
    let (mut world, second) = (interrupted(&[1, 2, 3]), Position { node: 1, ..POSITION });
    report(&mut world, 1).crash = crash(second);
    assert_eq!(skipping_nodes(&skip(&world, &[]).unwrap(), second), [1, 2, 3]);
    report(&mut world, 1).crash = None;
    report(&mut world, 1).skipped.push(second);
    assert_eq!(skipping_nodes(&skip(&world, &[]).unwrap(), second), [2, 3]);
}

#[test]
fn member_that_joined_after_a_skip_needs_no_further_one() {
    let mut world = interrupted(&[1, 2]);
    report(&mut world, 1).applied_slot = 50;
    assert!(skip(&world, &[]).unwrap_err().to_string().contains("no request to skip"));
    assert!(crashes::advice(&world.inventory, &world.facts).is_none());
}
