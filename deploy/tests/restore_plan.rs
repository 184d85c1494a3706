//! Tests the plans of `restore` and `recover`. No real host is used.

use crate::world::{UUID, World, assert_plan_rejected, identity, process, text};
use deploy::artifacts::backup_file::BackupFile;
use deploy::artifacts::render;
use deploy::digest;
use deploy::discovery::facts::{Data, Facts, Identity, SETTINGS, Settings};
use deploy::manage::lost_members;
use deploy::plan::{self, DesiredState, HostPlan, Plan, Step};
use deploy::protocol::SupervisorState;

fn backup_file() -> BackupFile {
    BackupFile { path: "demo.paxos".into(), bytes: 1 << 20, digest: "b".repeat(64) }
}

fn restore(world: &World, set_aside: bool) -> deploy::Result<Plan> {
    restore_as(&"f".repeat(32), world, set_aside)
}

fn restore_as(fresh_uuid: &str, world: &World, set_aside: bool) -> deploy::Result<Plan> {
    let (inventory, releases) = (&world.inventory, &world.releases);
    let desired = DesiredState { inventory, releases, fresh_uuid };
    plan::restore(&desired, &world.facts, &backup_file(), set_aside)
}

#[test]
fn restore_rejects_running_nodes_and_data() {
    let mut world = World::running();
    let error = restore(&world, true).unwrap_err();
    assert!(error.to_string().contains("a node is running"), "{error}");
    for id in [1, 2, 3] {
        world.of(id).process = None;
    }
    let error = restore(&world, false).unwrap_err();
    assert!(error.to_string().contains("holds the data of node 1"), "{error}");
    assert!(error.advice().to_string().contains("--set-aside"));

    // With `--set-aside`, the new cluster gets a new uuid, so nodes from the old cluster cannot
    // join it.
    *world.of(3) = Facts { arch: "x86_64".to_owned(), ..Facts::default() };
    let plan = restore(&world, true).unwrap();
    assert_eq!(plan.cluster_uuid, "f".repeat(32));
    insta::assert_snapshot!(text(&plan), @r"
    + n1  (voter, id 1)
    + n2  (voter, id 2)
    + n3  (voter, id 3)
    + n3        copy release aaaaaaaaaaaa (1.0 MiB)
    - n1,n2     move the old data into data_dir/replaced-TIME
    ~ n3        restart the node after a crash (it cannot be started at boot: see `paxosctl check`)
    + n1,n2,n3  select release aaaaaaaaaaaa, and write its settings
    ~ n1,n2,n3  write the access settings
    + n1,n2,n3  copy the backup (1.0 MiB)
    + n1,n2,n3  create the node's identity and key (first time only)
    + n1,n2,n3  write members.toml
    + n1,n2,n3  start the node
    ~           wait for a leader and for all nodes to catch up
    ~ n3        save the inventory on the host
    Plan: 3 hosts to add, 0 nodes to restart.
    ");
}

/// After an interrupted `restore`, `up` must not start nodes without the backup's data. Rerunning
/// `restore` must finish the work.
#[test]
fn interrupted_restore_is_finished_by_the_next_one() {
    let backup = |name: &str| Some(format!("backup-{name}"));
    let ready = backup(&"b".repeat(12));
    for states in [
        [ready.clone(), ready.clone(), None],
        [ready.clone(), ready.clone(), backup("unfinished")],
        [backup("unfinished"), backup("unfinished"), backup("unfinished")],
    ] {
        let mut world = World::new();
        for (id, state) in (1..).zip(states.clone()) {
            world.of(id).data_dir.backup = state;
        }
        assert_plan_rejected(
            &world,
            &["`paxosctl recover` was interrupted"],
            "run the interrupted",
        );
        let plan = restore(&world, false).unwrap();
        let copies =
            |host: &HostPlan| host.steps.iter().any(|step| matches!(step, Step::CopyBackup(_)));
        let copied: Vec<bool> = plan.hosts.iter().map(copies).collect();
        assert_eq!(copied, states.map(|state| state != ready));
    }
    // All hosts have the backup, so `up` may start the nodes.
    let mut world = World::new();
    for id in [1, 2, 3] {
        world.of(id).data_dir.backup = ready.clone();
    }
    world.plan().unwrap();
}

/// Returns a cluster that has lost a majority of its disks. n1 is a fresh host that reuses the old
/// id, n2 has lost only its data, and n3 still has its data. No node is running.
fn majority_lost() -> World {
    let mut world = World::running();
    world.facts.values_mut().for_each(|facts| facts.process = None);
    *world.of(1) = Facts { arch: "x86_64".to_owned(), ..Facts::default() };
    world.of(2).data_dir.content = Data::Blank;
    world
}

fn read_disks(world: &World) -> deploy::Result<Plan> {
    let (inventory, releases) = (&world.inventory, &world.releases);
    let desired = DesiredState { inventory, releases, fresh_uuid: UUID };
    plan::read_disks(&desired, &world.facts)
}

fn ids(plan: &Plan) -> Vec<u32> {
    plan.hosts.iter().map(|host| host.id).collect()
}

/// Simulates a `restore` step by updating the host facts that later plans depend on.
fn simulate_step(step: &Step, planned: &HostPlan, uuid: &str, world: &mut World) {
    let host = world.inventory.host_by_id(planned.id).unwrap();
    let setup = render::setup(&world.inventory, host);
    let (settings, access) = config::split_node_toml(&planned.node_toml);
    let inventory = digest::of_bytes(world.inventory.text.as_bytes());
    let found = world.of(planned.id);
    let mut write =
        |name: &str, digest: String| drop(found.installed.files.insert(name.to_owned(), digest));
    match step {
        Step::Record => {}
        Step::Deploy { .. } => {
            write(SETTINGS, digest::of_bytes(settings.as_bytes()));
            found.installed.current.clone_from(&planned.deployment);
            let has_access = found.installed.files.contains_key("access.toml");
            found.settings =
                Settings::parse(if has_access { &planned.node_toml } else { settings });
        }
        Step::WriteAccess { .. } => {
            write("access.toml", digest::of_bytes(access.as_bytes()));
            found.settings = Settings::parse(&planned.node_toml);
        }
        Step::WriteInitialMembers => write("members.toml", "e".repeat(64)),
        Step::CopyInventory => write("inventory.toml", inventory),
        Step::SetAside => {
            found.installed.files.retain(|name, _| name == "inventory.toml");
            found.installed.current = None;
            found.settings.text.clear();
            found.settings.values = Default::default();
            found.data_dir.content = Data::Blank;
            found.data_dir.backup = Some("backup-unfinished".to_owned());
            found.data_dir.missing_backup = Some(backup_file().name());
            found.data_dir.replaced_by.push(backup_file().name());
        }
        Step::CopyBackup(file) => {
            (found.data_dir.backup, found.data_dir.missing_backup) = (Some(file.name()), None)
        }
        Step::Upload { release, .. } => found.installed.releases.push(release.clone()),
        Step::SetUpSupervisor { .. } => found.supervisor.setup = Some(setup),
        Step::Format => {
            let cluster_uuid = uuid.to_owned();
            found.data_dir.content =
                Data::Identity(Identity { cluster_uuid, ..identity(planned.id) });
        }
        Step::Start => {
            found.data_dir.backup = None;
            found.supervisor.is_agent_running = true;
            found.process = Some(process(7, found.installed.current.clone().unwrap()));
        }
        other => panic!("`restore` has no such step: {other:?}"),
    }
}

/// Simulates the first `count` steps of the plan, and returns true if steps remain. If
/// `is_reversed` is true, each step visits its hosts in reverse order.
fn simulate_steps(plan: &Plan, mut count: usize, is_reversed: bool, world: &mut World) -> bool {
    for mut scheduled in plan.schedule() {
        if is_reversed {
            scheduled.hosts.reverse();
        }
        for host in scheduled.hosts {
            if count == 0 {
                return true;
            }
            count -= 1;
            simulate_step(scheduled.step, host, &plan.cluster_uuid, world);
        }
    }
    false
}

/// `recover` may be interrupted after any step. Rerunning it must then finish the work.
#[test]
#[ignore = "slow"]
fn interrupted_recover_is_finished_by_the_next_one() {
    let (first, second) = ("1".repeat(32), "2".repeat(32));
    for is_reversed in [false, true] {
        for count in 0.. {
            let mut world = majority_lost();
            let plan = restore_as(&first, &world, true).unwrap();
            let is_interrupted = simulate_steps(&plan, count, is_reversed, &mut world);
            let all_run = world.facts.values().all(|facts| facts.process.is_some());
            if world.facts.values().all(|facts| facts.data_dir.replaced_by.is_empty()) {
                // No data has been set aside yet, so the next `recover` starts over by reading n3's
                // disk.
                assert_eq!(plan::interrupted_restore(&world.facts), None);
                assert_eq!(ids(&read_disks(&world).unwrap()), [3]);
            } else if !all_run {
                let backup = backup_file().name();
                let found = plan::interrupted_restore(&world.facts);
                assert_eq!(found, Some(&*backup), "after {count} steps");
                read_disks(&world).unwrap_err();
            }
            let rest = match restore_as(&second, &world, true) {
                Ok(rest) => rest,
                Err(error) => {
                    assert!(all_run, "after {count} steps: {error}");
                    assert!(error.advice().to_string().contains("run `paxosctl up`"));
                    world.plan().unwrap()
                }
            };
            simulate_steps(&rest, usize::MAX, is_reversed, &mut world);
            let uuid = &world.facts[&1].data_dir.identity().unwrap().cluster_uuid;
            for facts in world.facts.values() {
                assert!(facts.process.is_some(), "after {count} steps");
                assert_eq!(facts.data_dir.identity().unwrap().cluster_uuid, *uuid);
            }
            let up = world.plan().unwrap();
            assert!(up.is_empty(), "after {count} steps:\n{}", text(&up));
            if !is_interrupted {
                break;
            }
        }
    }
}

/// `recover` started two nodes of the new cluster, but not the third. These two nodes served
/// clients and then stopped. The next `recover` must not replace their data with the old backup.
#[test]
fn recover_keeps_the_data_of_a_new_cluster_that_has_started() {
    let mut world = majority_lost();
    let plan = restore_as(&"1".repeat(32), &world, true).unwrap();
    assert!(!simulate_steps(&plan, usize::MAX, false, &mut world));
    world.facts.values_mut().for_each(|facts| facts.process = None);
    world.of(3).data_dir.backup = Some(backup_file().name());
    let plan = restore_as(&"2".repeat(32), &world, true).unwrap();
    for host in &plan.hosts {
        assert_eq!(host.steps, [Step::Start], "{}", host.name);
    }
}

/// The only disk that still has data is on a host that has lost the node binary. `up` refuses to
/// run because other members have blank disks, so `recover` itself must install the binary in order
/// to read that disk.
#[test]
fn recover_installs_the_binary_that_reads_a_disk() {
    let mut world = majority_lost();
    let facts = world.of(3);
    facts.installed.files.remove("node.toml");
    (facts.installed.releases, facts.installed.current) = (Vec::new(), None);
    facts.supervisor = SupervisorState::default();
    for found in world.facts.values_mut() {
        found.data_dir.volume = deploy::protocol::Volume::Same;
    }
    assert_plan_rejected(&world, &["holds no data"], "Then `recover` starts");
    insta::assert_snapshot!(read_disks(&world).unwrap().lines().join("\n"), @r"
    + n3  copy release aaaaaaaaaaaa (1.0 MiB)
    ~ n3  restart the node after a crash (it cannot be started at boot: see `paxosctl check`)
    + n3  select release aaaaaaaaaaaa, and write its settings
    ! the node file state.json on n3 was modified or deleted after installation
    ");
}

#[test]
fn recover_does_not_read_a_disk_with_a_modified_binary() {
    let mut world = majority_lost();
    crate::world::select_release(world.of(3), "b");
    world.of(3).installed.releases.clear();
    let plan = read_disks(&world).unwrap().lines().join("\n");
    assert!(plan.contains("copy release aaaaaaaaaaaa"), "{plan}");
    assert!(plan.contains("the node binary on n3 was modified"), "{plan}");
}

/// Hosts without data may hold leftovers from an interrupted wipe or an abandoned `restore`. These
/// must not block `recover`.
#[test]
fn leftovers_on_blank_hosts_do_not_stop_recover() {
    let changes: [&dyn Fn(&mut Facts); 4] = [
        &|facts| drop(facts.installed.files.insert("wiping".to_owned(), digest::of_bytes(b""))),
        &|facts| facts.data_dir.backup = Some("backup-unfinished".to_owned()),
        &|facts| facts.data_dir.backup = Some("backup-2026.tar".to_owned()),
        &|facts| {
            facts.data_dir.backup = Some("backup-0123456789ab".to_owned());
            let cluster_uuid = "a".repeat(32);
            facts.data_dir.content = Data::Identity(Identity { cluster_uuid, ..identity(1) });
        },
    ];
    for change in changes {
        let mut world = majority_lost();
        change(world.of(1));
        assert_eq!(ids(&read_disks(&world).unwrap()), [3]);
        restore(&world, true).unwrap();
    }
}

/// `recover` must use every disk that may still be readable, and must reject disks from different
/// clusters.
#[test]
fn recover_rejects_disks_that_do_not_belong_together() {
    let stopped = || {
        let mut world = World::running();
        world.facts.values_mut().for_each(|facts| facts.process = None);
        world.of(3).data_dir.content = Data::Blank;
        world
    };
    assert_eq!(ids(&read_disks(&stopped()).unwrap()), [1, 2]);
    let assert_rejected = |change: &dyn Fn(&mut Facts), cause: &str| {
        let mut world = stopped();
        change(world.of(2));
        let error = read_disks(&world).unwrap_err();
        assert_eq!(error.host.as_deref(), Some("n2"));
        assert!(error.to_string().contains(cause), "{error}");
    };
    let unfinished = Some("backup-unfinished".to_owned());
    assert_rejected(
        &|facts| facts.data_dir.backup = unfinished.clone(),
        "was interrupted on this host",
    );
    assert_rejected(
        &|facts| facts.data_dir.content = Data::Unavailable { why: "try later".to_owned() },
        "try later",
    );
    let other = Identity { cluster_uuid: "f".repeat(32), ..identity(2) };
    assert_rejected(
        &|facts| facts.data_dir.content = Data::Identity(other.clone()),
        "belongs to cluster ffff",
    );
    assert_rejected(
        &|facts| facts.data_dir.content = Data::Identity(identity(7)),
        "belongs to node id 7",
    );
    // n2's data is not lost, but is in a different directory from the one in the inventory.
    let moved = |facts: &mut Facts| {
        facts.data_dir.content = Data::Blank;
        facts.data_dir.left_in = Some("/mnt/old".to_owned());
    };
    assert_rejected(&moved, "its data is in /mnt/old");
    let process = World::running().of(2).process.clone();
    let runs = |facts: &mut Facts| {
        (facts.data_dir.content, facts.process) = (Data::Blank, process.clone())
    };
    assert_rejected(&runs, "a node is running on this host");
}

/// The inventory may omit some members of the old cluster. They are still listed in the hosts'
/// copies of the previous inventory, so `restore` must find them there and check whether they are
/// still running.
#[test]
fn old_members_outside_the_inventory_are_found() {
    let mut world = World::running();
    let (outside, moved) = ("n4", "10.9.9.11");
    let text = world.inventory.text.replace("10.0.0.11", moved);
    let text = format!("{text}[[host]]\nname = \"{outside}\"\nid = 4\naddress = \"10.0.0.14\"\n");
    world.of(2).installed.inventory = text;
    let names = |world: &World| {
        let found = lost_members::outside_inventory(&world.inventory, &world.facts);
        found.into_iter().map(|member| member.name).collect::<Vec<_>>()
    };
    assert_eq!(names(&world), [outside]);
    let without_data = |world: &World| {
        let found = lost_members::without_data(&world.facts);
        found.into_iter().map(|member| member.name).collect::<Vec<_>>()
    };
    assert_eq!(without_data(&world), [outside]);
    // n1's data is lost, and the previous inventory has a different address for n1, so the old n1
    // counts as a member outside the inventory.
    world.of(1).data_dir.content = Data::Blank;
    assert_eq!(names(&world), ["n1", outside]);
    assert_eq!(without_data(&world), ["n1", outside]);
    // n2 was removed from the old cluster, so its copy of the previous inventory may be outdated
    // and must be ignored.
    world.of(2).data_dir.is_removed = true;
    assert!(names(&world).is_empty());
}
