//! Tests the plan of `up --finish`, and which releases the planners reject.

use api::status::NodeStatus;
use config::StoreVersions;
use deploy::plan::{self, Plan, Step, member};
use deploy::{Kind, Result};

use crate::member_plan::{serving, stop, with};
use crate::world::{World, leave_unconfirmed, steps_of, text};

/// Returns a cluster that runs at store version `in_effect`, and whose nodes support versions up to 3.
fn cluster(in_effect: u32) -> World {
    let mut world = serving();
    for id in 1..=3 {
        let status = status(&mut world, id);
        status.store_version_newest = 3;
        status.store_version_on_disk = in_effect;
        status.configuration.store_version = in_effect;
    }
    world
}

fn status(world: &mut World, id: u32) -> &mut NodeStatus {
    world.of(id).status.as_mut().unwrap()
}

/// Replaces the release that `paxosctl` would deploy with one that supports store versions
/// `newest - 1` and `newest`.
fn offer(world: &mut World, newest: u32) {
    let release = world.releases.get_mut("x86_64").unwrap();
    release.digest = "b".repeat(64);
    release.store_versions = Some(StoreVersions { oldest: newest - 1, newest });
}

fn up(world: &World) -> Result<Plan> {
    let plan = world.plan()?;
    plan.ensure_compatible_releases(&world.facts).map(|()| plan)
}

#[track_caller]
fn assert_rejected(plan: Result<Plan>, words: &str) {
    let error = plan.unwrap_err();
    assert!(error.kind == Kind::Guard && format!("{error:?}").contains(words), "{error:?}");
}

#[test]
fn finish_plans_only_the_missing_steps() {
    let wait = Step::AwaitSnapshots { store_version: 3 };
    let plan = with(&cluster(2), plan::finish).unwrap();
    assert_eq!(steps_of(&plan, 1), [Step::RaiseStoreVersion { from: 2, to: 3 }, wait.clone()]);
    let mut world = cluster(3);
    offer(&mut world, 4);
    let plan = with(&world, plan::finish).unwrap();
    assert!(plan.is_empty() && text(&plan).contains("not yet running your release"), "{plan:?}");
    status(&mut world, 3).store_version_on_disk = 2;
    let plan = with(&world, plan::finish).unwrap();
    assert_eq!((steps_of(&plan, 1), steps_of(&plan, 3)), (vec![], vec![wait]));
}

#[test]
fn finish_needs_the_confirmed_release_on_all_members() {
    let mut world = cluster(2);
    status(&mut world, 3).store_version_newest = 2;
    assert_rejected(with(&world, plan::finish), "does not support store version 3");
    leave_unconfirmed(world.of(3), false);
    assert_rejected(with(&world, plan::finish), "still unconfirmed");
    stop(&mut world, 1);
    assert_rejected(with(&world, plan::finish), "is not responding");
}

#[test]
fn release_must_support_each_version_that_a_node_needs() {
    for (in_effect, on_disk, newest, words) in
        [(3, 3, 2, "cannot be rolled back"), (3, 2, 4, "needs store version 2")]
    {
        let mut world = cluster(in_effect);
        status(&mut world, 3).store_version_on_disk = on_disk;
        offer(&mut world, newest);
        assert_rejected(up(&world), words);
        assert_rejected(with(&world, |desired, facts| member::add(desired, facts, "n4")), words);
        assert_rejected(
            with(&world, |desired, facts| member::replace(desired, facts, "n1", "n4")),
            words,
        );
    }
}

#[test]
fn stopped_node_with_old_snapshots_can_be_replaced_but_not_upgraded() {
    let mut world = cluster(3);
    offer(&mut world, 4);
    assert_eq!(up(&world).unwrap().unfinished_store_version, Some(4));
    stop(&mut world, 1);
    world.of(1).data_dir.stored_versions = Some(StoreVersions { oldest: 2, newest: 3 });
    assert_rejected(up(&world), "needs store version 2");
    with(&world, |desired, facts| member::replace(desired, facts, "n1", "n4")).unwrap();
}

#[test]
fn cluster_older_than_the_previous_release_is_upgraded_only_while_stopped() {
    for (version, is_too_old) in
        [("0.1.0", true), ("0.3.0", true), ("0.4.0", false), ("0.10.1", false)]
    {
        let mut world = cluster(3);
        offer(&mut world, 4);
        status(&mut world, 2).version = version.to_owned();
        if is_too_old {
            assert_rejected(up(&world), "run `backup` and `stop --all` with the old paxosctl");
            (1..=3).for_each(|id| stop(&mut world, id));
        }
        up(&world).unwrap();
    }
}
