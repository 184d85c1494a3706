//! Simulated hosts for the planner tests: an inventory with three hosts, a binary, and each host's
//! facts. No real host is used.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use deploy::artifacts::release::Release;
use deploy::artifacts::render;
use deploy::discovery::facts::{Data, Facts, Identity, Process, SETTINGS, Settings};
use deploy::plan::{self, DesiredState, Plan, Step};
use deploy::protocol::{Cause, Deployment, Directory, DirectoryProblem, UnconfirmedDeployment};
use deploy::{digest, layout};

pub(crate) const UUID: &str = "00112233445566778899aabbccddeeff";

pub(crate) fn text(plan: &Plan) -> String {
    let mut lines = plan.lines();
    lines.push(plan.summary());
    lines.join("\n")
}

/// Returns one host's steps in execution order.
pub(crate) fn steps_of(plan: &Plan, id: u32) -> Vec<Step> {
    let schedule = plan.schedule().into_iter();
    let own = schedule.filter(|scheduled| scheduled.hosts.iter().any(|host| host.id == id));
    own.map(|scheduled| scheduled.step.clone()).collect()
}

pub(crate) fn assert_plan_rejected(world: &World, says: &[&str], hint: &str) {
    let error = world.plan().unwrap_err();
    let output = error.to_string();
    for word in says {
        assert!(output.contains(word), "{word} is not in: {output}");
    }
    assert!(error.advice().to_string().contains(hint), "{error:?}");
}

pub(crate) fn identity(id: u32) -> Identity {
    Identity {
        id,
        cluster_uuid: UUID.to_owned(),
        incarnation: format!("{id:016x}"),
        public_key: format!("{id:064x}"),
        store_version_newest: Some(1),
    }
}

/// Returns a deployment with the settings in `node_toml`. Its release name is `letter` repeated 12
/// times.
pub(crate) fn deployment(letter: &str, node_toml: &str) -> Deployment {
    let settings = digest::of_bytes(config::split_node_toml(node_toml).0.as_bytes());
    let settings = digest::name(&settings).to_owned();
    Deployment { release: letter.repeat(12), settings, agent: String::new(), setup: String::new() }
}

pub(crate) fn process(pid: u32, deployment: Deployment) -> Process {
    Process { pid, uptime_seconds: 60, release: deployment.release.clone(), deployment }
}

/// Installs the settings from `node_toml` on the host. If the host's node is running, it switches
/// to them too.
pub(crate) fn configure(facts: &mut Facts, node_toml: &str) {
    let (settings, access) = config::split_node_toml(node_toml);
    facts.settings = Settings::parse(node_toml);
    facts.installed.files.insert(SETTINGS.to_owned(), digest::of_bytes(settings.as_bytes()));
    facts.installed.files.insert(layout::ACCESS.to_owned(), digest::of_bytes(access.as_bytes()));
    let running = facts.process.as_mut().map(|process| &mut process.deployment);
    for used in facts.installed.current.iter_mut().chain(running) {
        used.settings = deployment("a", node_toml).settings;
    }
}

/// Selects a release on the host, whose name is `letter` repeated 12 times. If the host's node is
/// running, it switches to this release too.
pub(crate) fn select_release(facts: &mut Facts, letter: &str) {
    let current = facts.installed.current.as_mut().unwrap();
    current.release = letter.repeat(12);
    facts.installed.releases.push(current.release.clone());
    if let Some(running) = &mut facts.process {
        *running = process(running.pid, current.clone());
    }
}

/// Simulates an interrupted command that left the node's deployment unconfirmed.
pub(crate) fn leave_unconfirmed(facts: &mut Facts, is_rollback: bool) {
    facts.supervisor.unconfirmed = Some(UnconfirmedDeployment {
        deployment: facts.installed.current.clone().unwrap(),
        is_rollback,
    });
}

pub(crate) fn data_problem(place: &str, cause: Cause) -> Vec<DirectoryProblem> {
    vec![DirectoryProblem { directory: Directory::Data, location: place.to_owned(), cause }]
}

/// An inventory with three hosts, a binary, and each host's facts.
pub(crate) struct World {
    pub(crate) inventory: hosts::Inventory,
    pub(crate) releases: BTreeMap<String, Release>,
    pub(crate) facts: BTreeMap<u32, Facts>,
}

impl World {
    /// Returns three hosts on which nothing is installed.
    pub(crate) fn new() -> World {
        let mut text =
            "schema = 1\n[cluster]\nname = \"demo\"\n[security]\ntls = false\n".to_owned();
        for id in 1..=3 {
            text += &format!("[[host]]\nname = \"n{id}\"\nid = {id}\naddress = \"10.0.0.1{id}\"\n");
        }
        let directory = Path::new("/tmp");
        let inventory = hosts::parse(&text, "demo.toml", directory).unwrap();
        let release = Release {
            path: PathBuf::from("target/release/paxos-node"),
            digest: "a".repeat(64),
            bytes: 1 << 20,
            store_versions: None,
            version: None,
            local_only: None,
        };
        let facts = (1..=3)
            .map(|id| (id, Facts { arch: "x86_64".to_owned(), ..Facts::default() }))
            .collect();
        World { inventory, releases: BTreeMap::from([("x86_64".to_owned(), release)]), facts }
    }

    /// Returns the three hosts after a successful `up`.
    pub(crate) fn running() -> World {
        let mut world = World::new();
        for host in &world.inventory.hosts {
            let node_toml = render::node_toml(&world.inventory, host, UUID).unwrap();
            let facts = world.facts.get_mut(&host.id).unwrap();
            facts.installed.releases = vec!["a".repeat(12)];
            let setup = render::setup(&world.inventory, host).name();
            let current = Deployment { setup, ..deployment("a", &node_toml) };
            facts.installed.current = Some(current.clone());
            facts.process = Some(process(100 + host.id, current));
            facts.data_dir.content = Data::Identity(identity(host.id));
            facts.supervisor.setup = Some(render::setup(&world.inventory, host));
            facts.supervisor.is_agent_running = true;
            configure(facts, &node_toml);
            let copy = digest::of_bytes(world.inventory.text.as_bytes());
            facts.installed.files.insert(layout::INVENTORY.to_owned(), copy);
            facts.installed.files.insert(layout::MEMBERS.to_owned(), "e".repeat(64));
        }
        world
    }

    pub(crate) fn of(&mut self, id: u32) -> &mut Facts {
        self.facts.get_mut(&id).unwrap()
    }

    pub(crate) fn plan(&self) -> deploy::Result<Plan> {
        let (inventory, releases) = (&self.inventory, &self.releases);
        let desired = DesiredState { inventory, releases, fresh_uuid: UUID };
        plan::up(&desired, &self.facts)
    }
}
