//! Tests which plans need the operator's explicit confirmation. TLS risks are tested in
//! `certificates.rs`.

use crate::operators::{admit_n4, allow, record, up, use_release};
use crate::world::{UUID, World, configure, select_release, steps_of, text};
use api::start_error::{Reason, StartError};
use config::{ClientSecurity, PeerSecurity};
use deploy::artifacts::backup_file::BackupFile;
use deploy::artifacts::render;
use deploy::discovery::facts::Data;
use deploy::plan::RiskKind::{
    self, LessSecurity, Lockout, UndoRollback, UndoStop, VolatileStorage,
};
use deploy::plan::{self, DesiredState, Plan, Step, lost_cluster};
use deploy::protocol::{Boot, Machine, Volatile, Volume};
use hosts::ConfigChoice;

fn reviewed(world: &World, mut plan: Plan) -> Plan {
    plan.find_undone("ann", &world.facts);
    plan.find_risks(&world.inventory, &world.facts, &[]);
    plan
}

fn kinds(world: &World, plan: Plan) -> Vec<RiskKind> {
    let mut kinds = Vec::from_iter(reviewed(world, plan).risks.iter().map(|risk| risk.kind));
    kinds.dedup();
    kinds
}

pub(crate) fn risks_of_up(world: &World) -> Vec<RiskKind> {
    kinds(world, world.plan().unwrap())
}

/// Simulates Ann running `up` with an edit, and Bob rolling it back.
fn rolled_back(edit: impl Fn(&mut World)) -> World {
    let mut world = World::running();
    let older = world.inventory.clone();
    edit(&mut world);
    up(&mut world, "ann");
    let rollback = plan::roll_back(&older, &Vec::from_iter(&older.hosts), &world.facts).unwrap();
    record(&mut world, &rollback, "bob");
    for host in &older.hosts {
        configure(world.of(host.id), &render::node_toml(&older, host, UUID).unwrap());
        select_release(world.of(host.id), "a");
    }
    world
}

#[test]
fn access_changes_are_risks_only_in_an_existing_cluster() {
    type Edit = fn(&mut World);
    let edits: [(Edit, &[RiskKind]); 10] = [
        (|it| it.inventory.cluster.name = "other".to_owned(), &[Lockout]),
        (|it| it.inventory.security.clients = ClientSecurity::Open, &[LessSecurity]),
        (|it| it.inventory.security.clients = ClientSecurity::Auth, &[Lockout]),
        (|it| it.inventory.security.peers = PeerSecurity::Plain, &[LessSecurity]),
        (|it| it.inventory.security.peers = PeerSecurity::Tls, &[]),
        (|it| it.inventory.hosts[1].client_port = 7000, &[Lockout]),
        (|it| it.inventory.hosts[1].peer_port = 7001, &[]),
        (|it| it.inventory.hosts[1].listen = [10, 0, 0, 12].into(), &[Lockout]),
        (|it| it.inventory.hosts[1].listen = [0, 0, 0, 0].into(), &[LessSecurity]),
        (|it| use_release(it, "b"), &[]),
    ];
    let (mut running, mut new) = (World::running(), World::new());
    for (step, (edit, expected)) in edits.into_iter().enumerate() {
        edit(&mut running);
        assert_eq!(risks_of_up(&running), expected, "step {step}");
        up(&mut running, "ann");
        edit(&mut new);
        assert_eq!(risks_of_up(&new), [], "step {step}");
    }
}

#[test]
fn new_member_is_compared_with_the_other_members() {
    let mut open = World::running();
    open.inventory.security.clients = ClientSecurity::Open;
    let rejected = rolled_back(|world| use_release(world, "b"));
    let cases =
        [(World::running(), None), (open, Some(LessSecurity)), (rejected, Some(UndoRollback))];
    for (mut world, expected) in cases {
        for plan in admit_n4(&mut world) {
            assert_eq!(kinds(&world, plan.unwrap()), expected.as_slice());
        }
    }
}

#[test]
fn restored_cluster_is_compared_with_the_previous_one() {
    let mut world = World::running();
    for found in world.facts.values_mut() {
        found.process = None;
        found.supervisor.is_held_stopped = true;
    }
    world.inventory.security.clients = ClientSecurity::Open;
    let World { inventory, releases, facts } = &world;
    let desired = DesiredState { inventory, releases, fresh_uuid: "ff" };
    let file = BackupFile { digest: "0".repeat(64), ..BackupFile::default() };
    assert_eq!(kinds(&world, plan::restore(&desired, facts, &file, true).unwrap()), [LessSecurity]);
}

#[test]
fn rolled_back_release_stays_rejected_until_it_is_installed_on_purpose() {
    let mut world = rolled_back(|world| use_release(world, "b"));
    let shown = text(&reviewed(&world, world.plan().unwrap()));
    let line = "! this plan installs release bbbbbbbbbbbb, which bob rolled back at 2026-";
    assert_eq!(shown.matches(line).count(), 1, "{shown}");
    for (release, expected) in [("c", None), ("b", Some(UndoRollback)), ("c", None), ("b", None)] {
        use_release(&mut world, release);
        assert_eq!(risks_of_up(&world), expected.as_slice());
        up(&mut world, "ann");
    }
}

#[test]
fn rolled_back_release_is_one_risk_whose_remedy_is_not_an_older_paxosctl() {
    let world = rolled_back(|world| {
        use_release(world, "b");
        world.inventory.cluster.config = ConfigChoice::Preset("wan".to_owned());
    });
    let risks = Vec::from_iter(reviewed(&world, world.plan().unwrap()).risks);
    let [risk] = &risks[..] else { panic!("{risks:#?}") };
    assert!(risk.effect.starts_with("installs release bbbbbbbbbbbb"), "{risk:?}");
    assert!(risk.remedy.ends_with("your own copy of a known-good paxos-node"), "{risk:?}");
}

#[test]
fn access_can_change_without_reinstalling_what_was_rolled_back() {
    let edits: [fn(&mut World); 2] = [
        |world| use_release(world, "b"),
        |world| world.inventory.cluster.config = ConfigChoice::Preset("wan".to_owned()),
    ];
    for edit in edits {
        let mut world = rolled_back(edit);
        allow(&mut world, "10.0.1.0/24");
        world.of(2).process = None;
        assert_eq!(risks_of_up(&world), [UndoRollback]);
        let mut plan = world.plan().unwrap();
        plan.limit_to_reloads(&world.facts).unwrap();
        assert_eq!(steps_of(&plan, 1), [Step::Record, Step::WriteAccess { reloads: true }]);
        assert_eq!(steps_of(&plan, 2), [Step::Record, Step::WriteAccess { reloads: false }]);
        assert_eq!(plan.hosts[0].transition.differences().len(), 1);
        assert_eq!(kinds(&world, plan), []);
    }
    let blank = World::new();
    assert!(blank.plan().unwrap().limit_to_reloads(&blank.facts).is_err());
}

#[test]
fn held_node_starts_without_confirmation_only_if_named_or_by_start() {
    let mut world = World::running();
    world.of(2).process = None;
    world.of(2).supervisor.is_stopped = true;
    allow(&mut world, "10.0.1.0/24");
    let shown = reviewed(&world, world.plan().unwrap());
    assert!(shown.risks.is_empty(), "it was stopped by `stop --all` or an interrupted `up`");

    world.of(2).supervisor.is_held_stopped = true;
    let World { inventory, facts, .. } = &world;
    let mut plan = reviewed(&world, world.plan().unwrap());
    assert!(plan.risks.first().unwrap().remedy.contains("`-n n1,n3`"));
    assert!(plan.exceeds(&shown));
    plan.find_risks(inventory, facts, &["n2".to_owned()]);
    assert!(plan.risks.is_empty());
    let all = Vec::from_iter(&inventory.hosts);
    assert_eq!(kinds(&world, plan::restart(inventory, &all, facts).unwrap()), [UndoStop]);
    assert_eq!(kinds(&world, plan::start(inventory, &all, facts).unwrap()), []);
}

fn restore(world: &World) -> Plan {
    let World { inventory, releases, facts } = world;
    let file = BackupFile { digest: "0".repeat(64), ..BackupFile::default() };
    plan::restore(&DesiredState { inventory, releases, fresh_uuid: "ff" }, facts, &file, true)
        .unwrap()
}

#[test]
fn volatile_storage_is_a_risk_for_each_new_node_and_for_a_reboot() {
    let mut new = World::new();
    new.of(2).installed.volatile = Some(Volatile::Temporary);
    assert_eq!(risks_of_up(&new), [VolatileStorage]);
    assert_eq!(kinds(&new, restore(&new)), [VolatileStorage]);

    let mut grown = World::running();
    let plans = admit_n4(&mut grown);
    let n4 = hosts::Host { id: 4, ..grown.inventory.hosts[0].clone() };
    grown.inventory.hosts.push(n4);
    grown.of(4).data_dir.volatile = Some(Volatile::InMemory);
    for plan in plans {
        assert_eq!(kinds(&grown, plan.unwrap()), [VolatileStorage]);
    }

    let mut running = World::running();
    running.of(2).data_dir.volatile = Some(Volatile::InMemory);
    use_release(&mut running, "b");
    assert_eq!(risks_of_up(&running), [], "an upgrade");
    let n2 = running.of(2);
    n2.machine.boot_id = "n2".to_owned();
    n2.supervisor.available_boot = Boot::Cron;
    n2.supervisor.boot = Boot::Cron;
    let World { inventory, facts, .. } = &running;
    let n2 = [&inventory.hosts[1]];
    let stop = plan::stop(inventory, &n2, facts, plan::Quorum::Keep, false);
    assert_eq!(kinds(&running, stop.unwrap()), []);
    let reboot = plan::reboot(inventory, &n2, facts, &Machine::default());
    assert_eq!(kinds(&running, reboot.unwrap()), [VolatileStorage]);

    running.of(2).process = None;
    running.inventory.hosts[1].data_dir = "/run/paxos".into();
    assert_eq!(risks_of_up(&running), [VolatileStorage], "the data was moved");
}

#[test]
fn empty_cluster_is_a_risk_only_where_a_cluster_existed_before() {
    let asks = |world: &World, is_recorded| {
        lost_cluster::risk(&world.plan().unwrap(), &world.facts, is_recorded).is_some()
    };
    let mut world = World::new();
    assert!(!asks(&world, false) && asks(&world, true));
    for found in world.facts.values_mut() {
        found.installed.releases.push("a".repeat(12));
    }
    assert!(asks(&world, true), "an interrupted `restore` copied the release");
    world.of(3).installed.has_orphaned_boot_entry = true;
    assert!(asks(&world, false));
    assert_eq!(lost_cluster::risk(&restore(&world), &world.facts, true), None);
    assert!(!asks(&World::running(), true));
}

#[test]
fn restore_is_advised_only_if_most_hosts_were_read_and_none_has_data() {
    let mut world = World::running();
    let advice = |world: &World| {
        lost_cluster::advice(3, &world.facts).map(|it| it.to_string()).unwrap_or_default()
    };
    for id in 1..=3 {
        assert_eq!(advice(&world), "");
        world.of(id).process = None;
        world.of(id).data_dir.content = Data::Blank;
    }
    for id in 1..=3 {
        assert_eq!(advice(&world), "", "without a record, the volume may only be unmounted");
        world.of(id).data_dir.volume = Volume::Same;
    }
    assert!(advice(&world).contains("`paxosctl restore --set-aside FILE`"));
    world.facts.remove(&3);
    assert!(advice(&world).contains("repair the other hosts, so that `recover` can"));
    world.facts.remove(&2);
    assert_eq!(advice(&world), "");
}

#[test]
fn recover_is_advised_only_if_a_majority_has_stopped_with_lost_data() {
    let mut world = World::running();
    let is_advised =
        |world: &World| lost_cluster::advice_for_majority(&world.inventory, &world.facts).is_some();
    let fails = |reason| Some(StartError::new(reason, ""));
    world.of(1).start_error = fails(Reason::Corrupt);
    world.of(2).process = None;
    world.of(2).start_error = fails(Reason::Fenced);
    world.of(3).process = None;
    assert!(!is_advised(&world), "n1 is still running, and starting n3 would restore the quorum");
    world.of(1).process = None;
    assert!(is_advised(&world));
    for reason in [Reason::ReplayMismatch, Reason::Permissions, Reason::PortInUse, Reason::Other] {
        world.of(2).start_error = fails(reason);
        assert!(!is_advised(&world), "n2 can start once {reason:?} is fixed");
    }
    world.of(2).data_dir.content = Data::Blank;
    for (volume, is_lost) in [
        (Volume::Same, true),
        (Volume::Unrecorded, false),
        (Volume::NotMounted { mount_point: "/data".into() }, false),
        (Volume::Other { recorded: "/".into(), present: "/data".into() }, false),
    ] {
        world.of(2).data_dir.volume = volume.clone();
        assert_eq!(is_advised(&world), is_lost, "{volume:?}");
    }
}
