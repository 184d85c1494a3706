//! Tests plans of several operators whose inventories differ. No real host is used.

use std::path::Path;

use crate::world::{UUID, World, configure, select_release, steps_of, text};
use deploy::facts::{Facts, Former};
use deploy::history::{Author, History, REVOKED_MAX};
use deploy::plan::{self, DesiredState, Plan, Step, member};
use deploy::{Kind, Result, digest};
use hosts::{Inventory, User, UserRole};
use monitoring::status::{Configuration, Member, MemberRole, NodeStatus, Role};

fn add_user(world: &mut World, name: &str) {
    let password_sha256 = vec![digest::of_bytes(name.as_bytes())];
    world.inventory.users.push(User { name: name.to_owned(), role: UserRole::Rw, password_sha256 });
}

/// Does what `paxosctl user remove` does.
fn remove_user(world: &mut World, name: &str) {
    let Inventory { users, revoked, .. } = &mut world.inventory;
    let removed = users.extract_if(.., |user| user.name == name);
    revoked.extend(removed.flat_map(|user| user.password_sha256));
}

pub(crate) fn allow(world: &mut World, network: &str) {
    world.inventory.security.scrape_from = vec![network.to_owned()];
}

pub(crate) fn use_release(world: &mut World, letter: &str) {
    world.releases.get_mut("x86_64").unwrap().digest = letter.repeat(64);
}

fn plan_of(world: &World, who: &str) -> Result<Plan> {
    let mut plan = world.plan()?;
    plan.review(who, &world.inventory, &world.facts);
    plan.find_risks(&world.inventory, &world.facts, &[]);
    Ok(plan)
}

/// Simulates the step `Record` on all hosts that have it.
pub(crate) fn record(world: &mut World, plan: &Plan, who: &str) {
    for host in plan.hosts.iter().filter(|host| host.steps.contains(&Step::Record)) {
        let mut history = host.history.clone();
        let author = Author { who: who.into(), when: "2026-01-02T03:04:05Z".into() };
        history.record(author, &host.transition.differences(), host.goes_back());
        world.of(host.id).history = History::parse(&history.to_json()).unwrap();
    }
}

/// Simulates a successful `up`.
pub(crate) fn up(world: &mut World, who: &str) {
    let plan = plan_of(world, who).unwrap();
    record(world, &plan, who);
    for host in &plan.hosts {
        let Some(release) = &host.release else { continue };
        let setup =
            deploy::render::setup(&world.inventory, world.inventory.host_by_id(host.id).unwrap());
        let found = world.of(host.id);
        found.service.setup = Some(setup);
        let deployment = found.current.clone().unwrap();
        found.former = Some(Former { deployment, text: found.settings.clone() });
        configure(found, &host.node_toml);
        select_release(found, &release.name()[..1]);
    }
    assert!(plan_of(world, who).unwrap().is_empty());
}

/// Returns the changes of others that `up` would undo, each with its operator.
fn undone(world: &World, who: &str) -> Vec<String> {
    let undone = plan_of(world, who).unwrap().undone;
    undone.iter().map(|it| format!("{}: {}", it.author.who, it.changes.join(", "))).collect()
}

#[track_caller]
fn refuses(outcome: Result<Plan>, words: &[&str]) {
    let error = outcome.unwrap_err();
    assert_eq!(error.kind, Kind::Guard);
    let said = format!("{error} {}", error.hint.as_deref().unwrap_or_default());
    assert!(words.iter().all(|word| said.contains(word)), "{said}");
}

#[test]
fn plan_names_each_change_once_and_shows_no_digest() {
    let mut world = World::running();
    add_user(&mut world, "old");
    up(&mut world, "ann");
    remove_user(&mut world, "old");
    add_user(&mut world, "pay");
    world.inventory.users[0].role = UserRole::Ro;
    world.inventory.users[0].password_sha256 = vec!["e".repeat(64)];
    allow(&mut world, "10.0.9.0/24");
    world.inventory.hosts[2].http_port = 9000;
    let plan = plan_of(&world, "ann").unwrap();
    insta::assert_snapshot!(plan.lines().join("\n"), @r#"
    ~ users and settings of n1, n2, n3
        ~ role of user app: rw -> ro
        - user old
        + user pay (rw)
        + a password of user app
        - a password of user app
        ~ security.scrape_from: [] -> ["10.0.9.0/24"]
    ~ users and settings of n3
        ~ listen.http: "0.0.0.0:7381" -> "0.0.0.0:9000"
    ~ n1,n2,n3  record the change in the history of the host
    ~ n3        select the new settings, on trial
    ~ n3        write users and access settings
    ~ n1,n2     reload users and access settings, without a restart
    ~ n3        restart the node: its settings changed
    "#);
    assert_eq!(plan.restarts(), 1, "only the new port of n3 needs a restart");
    let json = serde_json::to_string(&(&plan, plan.named_changes())).unwrap();
    assert!(json.contains("- user old") && !json.contains("eeeeeeee"), "{json}");
}

#[test]
fn outdated_inventory_names_all_changes_of_others_that_it_undoes() {
    let mut world = World::running();
    let older = world.inventory.clone();
    add_user(&mut world, "pay");
    up(&mut world, "ann");
    // These two changes cancel each other, so they do not show how new an inventory is.
    add_user(&mut world, "guest");
    up(&mut world, "ann");
    remove_user(&mut world, "guest");
    up(&mut world, "ann");
    allow(&mut world, "10.0.1.0/24");
    up(&mut world, "ci");
    // The operators have the same `paxosctl`, so a new release shows nothing about the inventory.
    use_release(&mut world, "b");
    up(&mut world, "ci");
    world.inventory = older;
    add_user(&mut world, "own");
    let scrape_from = r#"ci: ~ security.scrape_from: [] -> ["10.0.1.0/24"]"#;
    assert_eq!(undone(&world, "bob"), ["ann: + user pay (rw)", scrape_from]);
    assert_eq!(undone(&world, "ci"), ["ann: + user pay (rw)"]);
    let line = "! this plan undoes what ann has changed at 2026-01-02T03:04:05Z: + user pay (rw)";
    assert!(text(&plan_of(&world, "bob").unwrap()).contains(line));
    // An own edit of the setting that was changed last does not hide the earlier change.
    allow(&mut world, "10.0.2.0/24");
    assert_eq!(undone(&world, "bob"), ["ann: + user pay (rw)"]);
}

#[test]
fn ordinary_edits_undo_nothing() {
    let mut world = World::running();
    type Edit = fn(&mut World);
    let edits: [(&str, Edit); 9] = [
        ("ann", |world| add_user(world, "pay")),
        ("ci-1", |world| allow(world, "10.0.1.0/24")),
        ("ci-2", |world| allow(world, "10.0.2.0/24")),
        // ci-2 takes its own change back.
        ("ci-2", |world| allow(world, "10.0.1.0/24")),
        // The inventory has the changes that came after the user `pay`.
        ("ci-3", |world| remove_user(world, "pay")),
        ("ann", |world| world.inventory.users[0].password_sha256.push("e".repeat(64))),
        ("bob", |world| drop(world.inventory.users[0].password_sha256.remove(0))),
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
fn added_password_is_revoked_unasked_only_if_the_inventory_says_so() {
    let mut world = World::running();
    let older = world.inventory.clone();
    add_user(&mut world, "pay");
    up(&mut world, "ann");
    let mut newest = std::mem::replace(&mut world.inventory, older.clone());
    assert_eq!(undone(&world, "ann"), ["ann: + user pay (rw)"], "her own older checkout");

    world.inventory = newest.clone();
    remove_user(&mut world, "pay");
    assert_eq!(undone(&world, "bob"), [""; 0], "a removal on purpose");

    // Bob makes the same edit as Ann, so his older inventory seems to have her last change.
    newest.security.scrape_from = vec!["10.0.1.0/24".to_owned()];
    world.inventory = newest;
    up(&mut world, "ann");
    world.inventory = older;
    allow(&mut world, "10.0.1.0/24");
    assert_eq!(undone(&world, "bob"), ["ann: + user pay (rw)"]);
}

#[test]
fn plan_warns_that_a_member_outside_the_inventory_keeps_a_removed_password() {
    let mut world = World::running();
    let configuration =
        Configuration { members: (1..=4).map(voter).collect(), ..Default::default() };
    add_user(&mut world, "pay");
    remove_user(&mut world, "app");
    let mut plan = world.plan().unwrap();
    world.of(1).status = Some(NodeStatus { configuration, ..NodeStatus::default() });
    plan.review("bob", &world.inventory, &world.facts);
    assert!(text(&plan).contains("! n4 is skipped, so its node accepts the removed passwords"));
}

#[test]
fn older_release_is_named() {
    let mut world = World::running();
    for (who, release) in [("ann", "b"), ("ci", "c")] {
        use_release(&mut world, release);
        up(&mut world, who);
    }
    add_user(&mut world, "pay");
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
    add_user(&mut world, "pay");
    assert_eq!(undone(&world, "bob"), [""; 0]);
}

/// Ann changes the cluster while Bob reads his plan. His new plan has the same steps as before.
#[test]
fn plan_under_the_lock_must_not_undo_a_change_that_was_not_shown() {
    let mut world = World::running();
    let mut of_bob = world.inventory.clone();
    of_bob.security.scrape_from = vec!["10.0.1.0/24".to_owned()];
    let of_ann = std::mem::replace(&mut world.inventory, of_bob.clone());
    let shown = plan_of(&world, "bob").unwrap();
    assert!(!plan_of(&world, "bob").unwrap().exceeds(&shown));
    world.inventory = of_ann;
    add_user(&mut world, "pay");
    up(&mut world, "ann");
    world.inventory = of_bob;
    let now = plan_of(&world, "bob").unwrap();
    assert_eq!(now.hosts[0].steps, shown.hosts[0].steps);
    assert!(now.exceeds(&shown));
}

/// Returns a cluster in which Ann has replaced the user `app` by `pay` while n3 was unreachable, and
/// the inventory from before this change.
fn after_a_revocation() -> (World, Inventory) {
    let mut world = World::running();
    let older = world.inventory.clone();
    let n3 = world.facts.remove(&3).unwrap();
    add_user(&mut world, "pay");
    remove_user(&mut world, "app");
    assert!(
        text(&plan_of(&world, "ann").unwrap()).contains("! n3 is skipped, so its node accepts")
    );
    up(&mut world, "ann");
    world.facts.insert(3, n3);
    (world, older)
}

#[test]
fn revoked_password_is_refused_for_every_operator_and_user() {
    let (mut world, older) = after_a_revocation();
    world.inventory = older;
    let words = ["revoked password of user app", "ann has revoked it at 2026-", "user add app"];
    refuses(plan_of(&world, "ann"), &words);
    // A hostile host cannot hide what another host knows.
    world.of(1).history = History::default();
    world.inventory.users[0].name = "other".to_owned();
    refuses(plan_of(&world, "bob"), &["revoked password of user other", "according to n2"]);
}

#[test]
fn renamed_user_keeps_the_password() {
    let mut world = World::running();
    world.inventory.users[0].name = "web".to_owned();
    up(&mut world, "ann");
    assert!(world.of(1).history.revoked.is_empty());
}

#[test]
fn node_that_has_missed_a_revocation_starts_only_with_up() {
    let (mut world, _) = after_a_revocation();
    let inventory = world.inventory.clone();
    let hosts = Vec::from_iter(&inventory.hosts);
    let missed = "the settings of n3 still have a revoked password of user app";
    assert!(text(&plan::start(&inventory, &hosts, &world.facts).unwrap()).contains(missed));
    world.of(3).process = None;
    for command in [plan::start, plan::restart, plan::roll_back] {
        refuses(command(&inventory, &hosts, &world.facts), &[missed, "`paxosctl up -n n3`"]);
    }
    let steps = steps_of(&plan_of(&world, "bob").unwrap(), 3);
    assert_eq!(steps, [Step::Record, Step::WriteAccess { reloads: false }, Step::Start]);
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
fn new_member_learns_the_revocations_and_gets_no_outdated_users() {
    let (mut world, older) = after_a_revocation();
    for plan in admit_n4(&mut world) {
        let n4 = plan.unwrap().hosts.remove(0);
        assert!(n4.steps.contains(&Step::Record));
        assert_eq!(n4.history.revoked, world.facts[&1].history.revoked);
    }
    world.inventory = older;
    for plan in admit_n4(&mut world) {
        refuses(plan, &["revoked password of user app"]);
    }
    world.inventory.users.clear();
    for plan in admit_n4(&mut world) {
        refuses(plan, &["n1 accepts a password of user pay", "outdated"]);
    }
}

#[test]
fn older_inventory_without_users_does_not_open_the_cluster_unasked() {
    let mut world = World::running();
    world.inventory.users.clear();
    world.inventory.security.clients = config::ClientSecurity::Open;
    let open = world.inventory.clone();
    assert!(text(&plan_of(&world, "ann").unwrap()).contains("! no user is left"));
    up(&mut world, "ann");
    add_user(&mut world, "pay");
    up(&mut world, "ann");
    world.inventory = open;
    assert_eq!(undone(&world, "bob"), ["ann: + user pay (rw)"]);
}

#[test]
fn history_of_a_hostile_host_is_limited_and_hides_nothing() {
    let revoked = |range: std::ops::Range<usize>| {
        let list = Vec::from_iter(range.map(|number| format!("{number:016x}")));
        History::parse(&format!(r#"{{"revoked":{list:?},"changes":[]}}"#))
    };
    assert!(revoked(0..REVOKED_MAX + 1).unwrap_err().contains("history.json"));
    assert!(History::parse(r#"{"revoked":["; reboot"],"changes":[]}"#).is_err());

    let mut world = World::running();
    let older = world.inventory.clone();
    add_user(&mut world, "pay");
    up(&mut world, "ann");
    // n1 claims a newer change that the plan keeps, by an operator whose name forges a hint.
    let mut forged: serde_json::Value =
        serde_json::from_str(&world.of(1).history.to_json()).unwrap();
    forged["changes"][0]["author"]["who"] = "x\nhint: `reboot`".into();
    let kept = r#"{"author":{"who":"x","when":""},"differences":[{"key":{"setting":"id"},"old":"0","new":"1"}]}"#;
    world.of(2).history = History::parse(&forged.to_string()).unwrap();
    forged["changes"].as_array_mut().unwrap().push(serde_json::from_str(kept).unwrap());
    world.of(1).history = History::parse(&forged.to_string()).unwrap();
    world.inventory = older;
    assert_eq!(
        undone(&world, "bob"),
        ["ann: + user pay (rw)", "x hint: 'reboot': + user pay (rw)"]
    );
    // No honest host gets a file that `paxosctl` would refuse to read.
    world.of(1).history = revoked(0..REVOKED_MAX).unwrap();
    refuses(plan_of(&world, "bob"), &["more than 5000 revoked passwords"]);
}

#[test]
fn history_forgets_old_changes_but_no_revoked_password() {
    let mut world = World::running();
    let older = world.inventory.clone();
    for round in 0..60 {
        world.inventory.users.clear();
        add_user(&mut world, &format!("user-{round}"));
        up(&mut world, "ann");
    }
    world.inventory = older;
    refuses(plan_of(&world, "bob"), &["user app", "it was revoked earlier"]);
}
