//! Tests that the advice for a lost host or disk is consistent, and that the commands it suggests
//! can be planned.

use api::messages::{Message, Part};
use api::status::{MemberRole, Peer};
use deploy::discovery::facts::Data;
use deploy::plan::{self, member};

use crate::member_plan::{members, rewrite, serving, with};
use crate::world::{World, identity};

const REPLACE: &str = "member replace n3 n4";

/// Returns a cluster whose voter n3 is lost. n4 is in the inventory, but is not a member.
fn without_n3(is_deleted: bool) -> World {
    let mut world = serving();
    world.facts.remove(&3);
    if is_deleted {
        rewrite(&mut world, |text| hosts::edit::remove_host(text, "n3").unwrap());
    }
    world
}

fn commands(messages: &[Message]) -> Vec<String> {
    let command = |part: &Part| match part {
        Part::Command(command) => Some(command.to_string()),
        Part::Text(_) => None,
    };
    messages.iter().flat_map(|message| &message.parts).filter_map(command).collect()
}

fn suggested_by_up(world: &World) -> Vec<String> {
    commands(&with(world, plan::up).unwrap().notes)
}

fn voters_after_replacement(world: &World) -> Vec<String> {
    let plan = with(world, |desired, facts| member::replace(desired, facts, "n3", "n4"));
    plan.unwrap().change.unwrap().after
}

#[test]
fn up_and_add_suggest_replace_which_also_works_after_add() {
    for is_deleted in [false, true] {
        let mut world = without_n3(is_deleted);
        assert_eq!(suggested_by_up(&world), [REPLACE]);
        let added = with(&world, |desired, facts| member::add(desired, facts, "n4")).unwrap();
        assert_eq!(commands(&added.notes), [REPLACE]);
        assert_eq!(voters_after_replacement(&world), ["n1", "n2", "n4"]);

        let mut n4 = world.facts[&1].clone();
        n4.data_dir.content = Data::Identity(identity(4));
        world.facts.insert(4, n4);
        members(&mut world, &[1, 2, 3, 4].map(|id| (id, MemberRole::Voter)));
        assert_eq!(voters_after_replacement(&world), ["n1", "n2", "n4"]);
    }
}

#[test]
fn voter_that_only_rejects_the_login_is_not_taken_for_lost() {
    let mut world = without_n3(false);
    let n3 = Peer { id: 3, connected: true, ..Peer::default() };
    world.of(2).status.as_mut().unwrap().peers.push(n3);
    assert_eq!(suggested_by_up(&world), ["member add n4"]);
}

#[test]
fn new_learner_does_not_replace_a_lost_voter() {
    let mut world = without_n3(false);
    rewrite(&mut world, |text| text.to_owned() + "role = \"learner\"\n");
    assert_eq!(suggested_by_up(&world), ["member add n4"]);
}

#[test]
fn rebuild_is_not_suggested_for_a_learner_that_lost_its_disk() {
    let mut world = serving();
    rewrite(&mut world, |text| text.to_owned() + "role = \"learner\"\n");
    let mut roles = [1, 2, 3, 4].map(|id| (id, MemberRole::Voter));
    roles[3].1 = MemberRole::Learner;
    members(&mut world, &roles);
    assert_eq!(commands(&with(&world, plan::up).unwrap_err().hints), ["member remove n4"]);
    with(&world, |desired, facts| member::remove(desired, facts, "n4")).unwrap();
}

#[test]
fn rebuild_of_a_host_that_is_no_member_suggests_adding_it() {
    let error = with(&serving(), |desired, facts| member::id_for_rebuild(desired, facts, "n4"));
    assert_eq!(commands(&error.unwrap_err().hints), ["member add n4"]);
}
