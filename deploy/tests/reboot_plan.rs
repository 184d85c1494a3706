//! Tests the plans of `restart --reboot`. No real host is used.

use api::status::{Configuration, Member, MemberRole, NodeStatus};
use deploy::discovery::facts::{Data, Facts};
use deploy::plan::{self, Plan, Step};
use deploy::protocol::{Boot, Cause, Machine};

use crate::world::{World, data_problem, leave_unconfirmed, steps_of, text};

const OUTERMOST: &str = "pid:[4026531836]";

fn machine(boot_id: &str, processes: &str) -> Machine {
    Machine { boot_id: boot_id.to_owned(), processes: processes.to_owned(), ..Machine::default() }
}

/// Returns a running cluster on three separate machines. n1 is the leader.
fn world() -> World {
    let voter = |id| {
        let [name, peer, client, http] = [(); 4].map(|()| format!("n{id}"));
        Member { id, name, role: MemberRole::Voter, peer, client, http }
    };
    let mut world = World::running();
    for (&id, facts) in &mut world.facts {
        facts.machine = machine(&format!("boot of n{id}"), OUTERMOST);
        facts.supervisor.boot = Boot::Cron;
        facts.supervisor.available_boot = Boot::Cron;
        let members = (1..=3).map(voter).collect();
        let configuration = Configuration { members, ..Configuration::default() };
        facts.status = Some(NodeStatus {
            id,
            leader: Some(1),
            can_accept: true,
            configuration,
            ..NodeStatus::default()
        });
    }
    world
}

/// Plans a reboot of the first `count` hosts. `paxosctl` runs in a container.
fn reboot(world: &World, count: usize) -> deploy::Result<Plan> {
    let hosts = Vec::from_iter(&world.inventory.hosts[..count]);
    let mut plan =
        plan::reboot(&world.inventory, &hosts, &world.facts, &machine("own", "pid:[7]"))?;
    plan.predict_quorum_risk(&world.inventory, &world.facts);
    Ok(plan)
}

fn order(plan: &Plan) -> Vec<Vec<u32>> {
    let reboots = plan.schedule().into_iter().filter(|it| matches!(it.step, Step::Reboot { .. }));
    reboots.map(|it| it.hosts.iter().map(|host| host.id).collect()).collect()
}

#[test]
fn leader_reboots_last_after_its_deployment_is_confirmed() {
    let mut world = world();
    leave_unconfirmed(world.of(1), false);
    let plan = reboot(&world, 3).unwrap();
    assert_eq!(order(&plan), [[2], [3], [1]]);
    assert_eq!(steps_of(&plan, 1), [Step::Confirm, Step::Reboot { machine: 1 }]);
    assert_eq!(plan.summary(), "Plan: 3 hosts to reboot. Quorum is maintained at every step.");
}

#[test]
fn nodes_on_one_machine_reboot_together_and_count_together() {
    let mut world = world();
    world.of(3).machine = world.of(1).machine.clone();
    let plan = reboot(&world, 3).unwrap();
    assert_eq!(order(&plan), [vec![2], vec![1, 3]]);
    assert!(plan.summary().contains("stopping n1 and n3 leaves 1"), "{}", text(&plan));
    assert!(reboot(&world, 2).unwrap_err().to_string().contains("n3 is on the same machine"));
}

#[test]
fn crashed_node_is_started_first_but_a_stopped_one_stays_stopped() {
    let mut world = world();
    world.of(3).process = None;
    world.of(3).status = None;
    assert_eq!(steps_of(&reboot(&world, 3).unwrap(), 3)[0], Step::Start);
    world.of(3).supervisor.is_stopped = true;
    let plan = reboot(&world, 3).unwrap();
    assert_eq!(steps_of(&plan, 3), [Step::Reboot { machine: 3 }]);
    assert_eq!(order(&plan), [[3], [2], [1]]);
    assert!(plan.summary().contains("n3 is down; stopping n2"), "{}", text(&plan));
}

#[test]
fn reboot_is_rejected_for_the_local_machine_or_a_node_that_would_not_restart() {
    let assert_rejected = |change: fn(&mut Facts), says: &str| {
        let mut world = world();
        change(world.of(3));
        let output = reboot(&world, 3).unwrap_err().to_string();
        assert!(output.contains(says), "{output}");
    };
    assert_rejected(
        |it| it.machine = machine("own", "pid:[7]"),
        "paxosctl is running on this machine",
    );
    assert_rejected(
        |it| it.machine = machine("own", OUTERMOST),
        "paxosctl is running on this machine",
    );
    assert_rejected(|it| it.machine = machine("boot of n1", "pid:[8]"), "n3 runs in a container");
    assert_rejected(|it| it.supervisor.boot = Boot::None, "nothing would start");
    assert_rejected(|it| it.supervisor.available_boot = Boot::None, "nothing would start");
    assert_rejected(|it| it.supervisor.is_stopped = true, "nothing would start");
    assert_rejected(|it| it.installed.current = None, "cannot start the node");
    assert_rejected(|it| it.installed.has_invalid_settings = true, "access.toml");
    assert_rejected(|it| it.data_dir.content = Data::Blank, "is no longer in");
    assert_rejected(
        |it| it.data_dir.content = Data::Broken { output: "bad identity".to_owned() },
        "bad identity",
    );
    assert_rejected(
        |it| it.problems = data_problem("/var", Cause::Inaccessible),
        "no permission to enter /var",
    );
}
