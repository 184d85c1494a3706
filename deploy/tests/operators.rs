//! Tests the plans of several operators whose inventories differ. No real host is used.

use std::path::Path;

use crate::world::{UUID, World, configure, select_release, text};
use api::status::{Configuration, Member, MemberRole, NodeStatus, Role};
use deploy::Result;
use deploy::discovery::facts::{Facts, PreviousDeployment};
use deploy::discovery::history::{Author, History};
use deploy::plan::{DesiredState, Plan, Step, member};
use hosts::{ClientSecurity, Inventory};

/// The line that a plan prints for the change made by [`open`].
const OPENED: &str = r#"~ security.clients: "auth" -> "open""#;

fn open(world: &mut World) {
    world.inventory.security.clients = ClientSecurity::Open;
}

fn close(world: &mut World) {
    world.inventory.security.clients = ClientSecurity::Auth;
}

pub(crate) fn allow(world: &mut World, network: &str) {
    world.inventory.security.scrape_from = vec![network.to_owned()];
}

pub(crate) fn use_release(world: &mut World, letter: &str) {
    world.releases.get_mut("x86_64").unwrap().digest = letter.repeat(64);
}

fn plan_of(world: &World, who: &str) -> Result<Plan> {
    let mut plan = world.plan()?;
    plan.find_undone(who, &world.facts);
    plan.find_risks(&world.inventory, &world.facts, &[]);
    Ok(plan)
}

/// Simulates the `Record` step on all hosts that have it.
pub(crate) fn record(world: &mut World, plan: &Plan, who: &str) {
    for host in plan.hosts.iter().filter(|host| host.steps.contains(&Step::Record)) {
        let mut history = host.history.clone();
        let author = Author { who: who.into(), when: "2026-01-02T03:04:05Z".into() };
        history.record(author, &host.transition.differences(), host.is_rollback());
        world.of(host.id).installed.history = History::parse(&history.to_json()).unwrap();
    }
}

/// Simulates a successful `up`.
pub(crate) fn up(world: &mut World, who: &str) {
    let plan = plan_of(world, who).unwrap();
    record(world, &plan, who);
    for host in &plan.hosts {
        let Some(release) = &host.release else { continue };
        let setup = deploy::artifacts::render::setup(
            &world.inventory,
            world.inventory.host_by_id(host.id).unwrap(),
        );
        let found = world.of(host.id);
        found.supervisor.setup = Some(setup);
        let deployment = found.installed.current.clone().unwrap();
        found.installed.previous =
            Some(PreviousDeployment { deployment, text: found.settings.text.clone() });
        found.installed.current.clone_from(&host.deployment);
        configure(found, &host.node_toml);
        select_release(found, &release.name()[..1]);
    }
    assert!(plan_of(world, who).unwrap().is_empty());
}

/// Returns the changes by other operators that `up` would undo, each with its author.
fn undone(world: &World, who: &str) -> Vec<String> {
    let undone = plan_of(world, who).unwrap().undone;
    undone.iter().map(|it| format!("{}: {}", it.author.who, it.changes.join(", "))).collect()
}

#[test]
fn plan_names_each_change_once() {
    let mut world = World::running();
    allow(&mut world, "10.0.9.0/24");
    world.inventory.hosts[2].http_port = 9000;
    let plan = plan_of(&world, "ann").unwrap();
    insta::assert_snapshot!(plan.lines().join("\n"), @r#"
    ~ settings of n1, n2, n3
        ~ security.scrape_from: [] -> ["10.0.9.0/24"]
    ~ settings of n3
        ~ listen.http: "0.0.0.0:7381" -> "0.0.0.0:9000"
    ~ n1,n2,n3  record the change in the host's history
    ~ n3        select the new settings (rolls back if unhealthy)
    ~ n3        write the access settings
    ~ n1,n2     reload the access settings without a restart
    ~ n3        restart the node: its settings changed
    "#);
    assert_eq!(plan.restarts(), 1, "only the new port of n3 needs a restart");
    let json = serde_json::to_string(&(&plan, plan.named_changes())).unwrap();
    assert!(json.contains("~ security.scrape_from"), "{json}");
}

#[test]
fn outdated_inventory_names_all_changes_of_others_that_it_undoes() {
    let mut world = World::running();
    let older = world.inventory.clone();
    open(&mut world);
    up(&mut world, "ann");
    // These two changes cancel out, so an inventory that lacks them does not count as outdated.
    allow(&mut world, "10.0.7.0/24");
    up(&mut world, "ann");
    world.inventory.security.scrape_from.clear();
    up(&mut world, "ann");
    allow(&mut world, "10.0.1.0/24");
    up(&mut world, "ci");
    // All operators use the same `paxosctl` and therefore the same release, so this upgrade does
    // not make anyone's inventory outdated.
    use_release(&mut world, "b");
    up(&mut world, "ci");
    world.inventory = older;
    world.inventory.hosts[2].http_port = 9000;
    let scrape_from = r#"ci: ~ security.scrape_from: [] -> ["10.0.1.0/24"]"#;
    assert_eq!(undone(&world, "bob"), [&format!("ann: {OPENED}"), scrape_from]);
    assert_eq!(undone(&world, "ci"), [format!("ann: {OPENED}")]);
    let line = &format!("! this plan undoes what ann changed at 2026-01-02T03:04:05Z: {OPENED}");
    assert!(text(&plan_of(&world, "bob").unwrap()).contains(line));
    // Bob gives `scrape_from`, the most recently changed setting, a new value. Ann's earlier change
    // must still be reported as undone.
    allow(&mut world, "10.0.2.0/24");
    assert_eq!(undone(&world, "bob"), [format!("ann: {OPENED}")]);
}

#[test]
fn ordinary_edits_undo_nothing() {
    let mut world = World::running();
    type Edit = fn(&mut World);
    let edits: [(&str, Edit); 7] = [
        ("ann", open),
        ("ci-1", |world| allow(world, "10.0.1.0/24")),
        ("ci-2", |world| allow(world, "10.0.2.0/24")),
        // ci-2 reverts its own change.
        ("ci-2", |world| allow(world, "10.0.1.0/24")),
        // This edit reverts the first change. The inventory includes all later changes, so the
        // revert is deliberate and not a sign of an outdated inventory.
        ("ci-3", close),
        ("ann", |world| use_release(world, "b")),
        ("bob", |world| use_release(world, "c")),
    ];
    for (step, (who, edit)) in edits.into_iter().enumerate() {
        edit(&mut world);
        assert_eq!(undone(&world, who), [""; 0], "step {step}");
        up(&mut world, who);
    }
}

#[test]
fn older_release_is_named() {
    let mut world = World::running();
    for (who, release) in [("ann", "b"), ("ci", "c")] {
        use_release(&mut world, release);
        up(&mut world, who);
    }
    open(&mut world);
    up(&mut world, "ci");
    let [a, b, c] = ["a", "b", "c"].map(|letter| letter.repeat(12));
    use_release(&mut world, "a");
    let both = [format!("ann: ~ release: {a} -> {b}"), format!("ci: ~ release: {b} -> {c}")];
    assert_eq!(undone(&world, "bob"), both);
}

#[test]
fn failed_change_of_a_colleague_is_not_undone() {
    let mut world = World::running();
    use_release(&mut world, "b");
    let failed = plan_of(&world, "ann").unwrap();
    record(&mut world, &failed, "ann");
    use_release(&mut world, "a");
    open(&mut world);
    assert_eq!(undone(&world, "bob"), [""; 0]);
}

/// Ann changes the cluster while Bob is reviewing his plan. When his plan is recomputed under the
/// lock, it has the same steps, but would now undo Ann's change.
#[test]
fn plan_under_the_lock_must_not_undo_a_change_that_was_not_shown() {
    let mut world = World::running();
    let mut of_bob = world.inventory.clone();
    of_bob.security.scrape_from = vec!["10.0.1.0/24".to_owned()];
    let of_ann = std::mem::replace(&mut world.inventory, of_bob.clone());
    let shown = plan_of(&world, "bob").unwrap();
    assert!(!plan_of(&world, "bob").unwrap().exceeds(&shown));
    world.inventory = of_ann;
    open(&mut world);
    up(&mut world, "ann");
    world.inventory = of_bob;
    let now = plan_of(&world, "bob").unwrap();
    assert_eq!(now.hosts[0].steps, shown.hosts[0].steps);
    assert!(now.exceeds(&shown));
}

fn voter(id: u32) -> Member {
    let [peer, client, http] = Default::default();
    Member { id, name: format!("n{id}"), role: MemberRole::Voter, peer, client, http }
}

/// Returns the plans of `member add n4` and `member replace n3 n4`.
pub(crate) fn admit_n4(world: &mut World) -> [Result<Plan>; 2] {
    let members = (1..=3).map(voter).collect();
    let configuration = Configuration { number: 1, members, ..Configuration::default() };
    for id in 1..=3 {
        world.of(id).status = Some(NodeStatus {
            id,
            cluster_uuid: UUID.to_owned(),
            role: if id == 1 { Role::Leader } else { Role::Follower },
            leader: Some(1),
            can_accept: true,
            configuration: configuration.clone(),
            ..NodeStatus::default()
        });
    }
    world.facts.insert(4, Facts { arch: "x86_64".to_owned(), ..Facts::default() });
    let n4 = "[[host]]\nname = \"n4\"\nid = 4\naddress = \"10.0.0.14\"\n";
    let larger = hosts::parse(&(world.inventory.text.clone() + n4), "", Path::new("/tmp"));
    let inventory = &Inventory { hosts: larger.unwrap().hosts, ..world.inventory.clone() };
    let desired = DesiredState { inventory, releases: &world.releases, fresh_uuid: "" };
    [member::add(&desired, &world.facts, "n4"), member::replace(&desired, &world.facts, "n3", "n4")]
}

#[test]
fn history_from_a_hostile_host_is_bounded_and_hides_nothing() {
    let changes = [r#"{"author":{"who":"x","when":""},"differences":[]}"#; 51].join(",");
    let error = History::parse(&format!(r#"{{"changes":[{changes}]}}"#)).unwrap_err();
    assert!(error.contains("history.json") && error.contains("too long"), "{error}");

    let mut world = World::running();
    let older = world.inventory.clone();
    open(&mut world);
    up(&mut world, "ann");
    // n1 forges its history in two ways: it gives the author a name that imitates a hint, and it
    // appends a newer change that the plan would not undo.
    let mut forged: serde_json::Value =
        serde_json::from_str(&world.of(1).installed.history.to_json()).unwrap();
    forged["changes"][0]["author"]["who"] = "x\nhint: `reboot`".into();
    let kept = r#"{"author":{"who":"x","when":""},"differences":[{"key":{"setting":"id"},"old":"0","new":"1"}]}"#;
    world.of(2).installed.history = History::parse(&forged.to_string()).unwrap();
    forged["changes"].as_array_mut().unwrap().push(serde_json::from_str(kept).unwrap());
    world.of(1).installed.history = History::parse(&forged.to_string()).unwrap();
    world.inventory = older;
    assert_eq!(
        undone(&world, "bob"),
        [format!("ann: {OPENED}"), format!("x hint: 'reboot': {OPENED}")]
    );
}

#[test]
#[ignore = "slow"]
fn history_forgets_old_changes() {
    let mut world = World::running();
    for round in 0..60 {
        allow(&mut world, &format!("10.1.{round}.0/24"));
        up(&mut world, "ann");
    }
    let history = world.of(1).installed.history.to_json();
    assert!(history.contains("10.1.59.0") && !history.contains("10.1.0.0"), "{history}");
}
