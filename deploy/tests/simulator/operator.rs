//! An operator with an inventory, who types `paxosctl` commands. Everything below the command line
//! and the terminal is the product's code.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use api::status::MemberRole;
use api::users::fingerprint;
use config::reader::Word;
use deploy::artifacts::release::Release;
use deploy::discovery::ids;
use deploy::driver::{self, Driver, GroupPlan, Notice, Options};
use deploy::plan::{
    DesiredState, Group, MemberChange, Operation, Patch, Quorum, Request, Risk, RiskKind,
};
use deploy::progress::Progress;
use deploy::remote::ssh::Destination;
use deploy::remote::{fleet, simulated};
use deploy::{Error, Kind, digest};
use hosts::Inventory;
use monitoring::health::{self, ClusterStatus, Expectations};
use monitoring::sample::{Failure, Reading, Sample, Target, Via};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::network::{Fault, Links, Moment, Wire, machine_at};
use super::world::{Consent, GATEWAY, World};

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Node {
    pub(super) name: String,
    pub(super) machine: u8,
    pub(super) id: Option<u32>,
    pub(super) is_learner: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct User {
    pub(super) rules: &'static str,
    /// See [`password`].
    pub(super) passwords: Vec<u32>,
}

/// What an inventory declares.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Declared {
    pub(super) nodes: Vec<Node>,
    /// Each hex digit of the release's name.
    pub(super) release: char,
    pub(super) preset: &'static str,
    pub(super) has_gateway: bool,
    /// The names in `tls.names`, or `None` for no TLS.
    pub(super) tls: Option<Vec<&'static str>>,
    /// Whether the hosts advertise their DNS names.
    pub(super) uses_names: bool,
    pub(super) users: BTreeMap<&'static str, User>,
}

pub(super) fn node(machine: u8) -> Node {
    Node { name: format!("n{machine}"), machine, id: None, is_learner: false }
}

fn password(number: u32) -> String {
    digest::of_bytes(&number.to_le_bytes())
}

pub(super) fn fingerprint_of(number: u32) -> String {
    fingerprint(&digest::of_bytes(password(number).as_bytes()))
}

pub(super) struct Operator {
    pub(super) name: &'static str,
    pub(super) declared: Declared,
    pub(super) has_secrets: bool,
    pub(super) directory: TempDir,
    world: Arc<Mutex<World>>,
}

/// The result of a command, and everything that it has shown.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) error: Option<Error>,
    pub(super) output: String,
    /// The risks that the command asked about in vain.
    pub(super) declined: BTreeSet<RiskKind>,
    pub(super) has_differences: bool,
    /// False if the command ended before the moment of its fault.
    pub(super) was_hit: bool,
}

impl Outcome {
    #[track_caller]
    pub(super) fn succeeds(self) -> Outcome {
        assert!(self.error.is_none(), "{}", self.output);
        self
    }

    #[track_caller]
    pub(super) fn fails(self, kind: Kind) -> Outcome {
        assert_eq!(self.error.as_ref().map(|error| error.kind), Some(kind), "{}", self.output);
        self
    }

    #[track_caller]
    pub(super) fn asks(self, kinds: &[RiskKind]) -> Outcome {
        assert_eq!(Vec::from_iter(self.declined.iter().copied()), kinds, "{}", self.output);
        self
    }

    #[track_caller]
    pub(super) fn prints(self, text: &str) -> Outcome {
        assert!(self.output.contains(text), "{text:?} is not in:\n{}", self.output);
        self
    }

    /// Returns the commands that the error's hints suggest.
    pub(super) fn suggested(&self) -> Vec<String> {
        let errors = self.error.iter().flat_map(|error| error.others.iter().chain([error]));
        let hints = String::from_iter(errors.map(|error| error.advice().to_string()));
        let quoted = hints.split('`').skip(1).step_by(2);
        quoted.filter_map(|text| Some(text.strip_prefix("paxosctl ")?.to_owned())).collect()
    }
}

impl Operator {
    /// Returns an operator whose inventory has `count` blank machines.
    pub(super) fn new(count: u8) -> Operator {
        let nodes = (1..=count).map(node).collect();
        let declared = Declared { nodes, release: 'a', preset: "default", ..Declared::default() };
        let directory = tempfile::tempdir().unwrap();
        Operator { name: "ann", declared, has_secrets: true, directory, world: Arc::default() }
    }

    pub(super) async fn with_cluster(count: u8, edit: impl FnOnce(&mut Declared)) -> Operator {
        let mut operator = Operator::new(count);
        edit(&mut operator.declared);
        operator.ctl("up").await.succeeds();
        operator
    }

    /// Returns a second operator, with a copy of the inventory as it is now.
    pub(super) fn colleague(&self) -> Operator {
        let (declared, world) = (self.declared.clone(), self.world.clone());
        Operator { name: "bob", declared, world, ..Operator::new(0) }
    }

    pub(super) fn world(&self) -> MutexGuard<'_, World> {
        let mut world = self.world.lock().unwrap();
        world.advance();
        world
    }

    /// Lets the hosts and the cluster do what they do unattended.
    pub(super) async fn wait(&self, time: Duration) {
        for pause in [
            time,
            Duration::from_millis(100),
            Duration::from_millis(100),
            Duration::from_millis(100),
        ] {
            drop(self.world());
            tokio::time::sleep(pause).await;
        }
    }

    fn inventory(&self) -> Inventory {
        let Declared { nodes, preset, has_gateway, tls, uses_names, users, .. } = &self.declared;
        let host = |&Node { ref name, machine, id, is_learner }: &Node| {
            let role = if is_learner { "learner" } else { "voter" };
            let mut host =
                json!({ "name": name, "address": format!("192.0.2.{machine}"), "role": role });
            if *uses_names {
                host["advertise"] = format!("m{machine}.example.").into();
            }
            if let Some(id) = id {
                host["id"] = id.into();
            }
            host
        };
        let user = |(name, user): (&&str, &User)| {
            let variables =
                Vec::from_iter(user.passwords.iter().map(|number| format!("$P{number}")));
            json!({ "name": name, "rules": user.rules, "password": variables })
        };
        let gateway =
            has_gateway.then(|| json!({ "name": "gw", "address": format!("192.0.2.{GATEWAY}") }));
        let tls = tls.as_ref().map_or(Value::Bool(false), |names| json!({ "names": names }));
        let text = json!({
            "schema": 1,
            "cluster": { "name": "demo", "config": preset },
            "security": { "tls": tls, "environment": "users.env" },
            "host": Vec::from_iter(nodes.iter().map(host)),
            "gateway": Vec::from_iter(gateway),
            "user": Vec::from_iter(users.iter().map(user)),
        });
        let numbers = users.values().flat_map(|user| &user.passwords);
        let secrets = String::from_iter(numbers.map(|it| format!("P{it}={}\n", password(*it))));
        if self.has_secrets && !secrets.is_empty() {
            std::fs::write(self.directory.path().join("users.env"), secrets).unwrap();
        }
        hosts::parse(&text.to_string(), "demo.json", self.directory.path())
            .unwrap_or_else(|it| panic!("{it}"))
    }

    pub(super) async fn ctl(&self, line: &str) -> Outcome {
        self.ctl_with(line, None).await
    }

    /// Runs a command. Panics if it breaks a guarantee.
    pub(super) async fn ctl_with(&self, line: &str, fault: Option<(Fault, Moment)>) -> Outcome {
        let words = Words(line.split(' ').collect());
        let allowed = words.list("--allow").into_iter().map(|word| {
            RiskKind::WORDS.iter().find(|(known, _)| *known == word).expect("a kind of risk").1
        });
        let terminal = Terminal { allowed: allowed.collect(), ..Terminal::default() };
        {
            let mut world = self.world();
            world.surprises.clear();
            world.consent = Consent {
                risks: terminal.allowed.clone(),
                names_member: words.has("member"),
                starts_nodes: words.has("start") || words.has("member") || words.has("-n"),
                stops_all: words.has("--all"),
            };
            world.watches_gateway = !world.consent.stops_all
                && world.members().len() > 1
                && world.nodes_of_gateway().len() == world.members().len();
        }
        let wire = Arc::new(Wire::new(self.world.clone(), fault));
        let command =
            simulated::run_in(Arc::new(Links(wire.clone())), Box::pin(self.run(&words, &terminal)));
        let result = tokio::select! {
            biased;
            () = wire.killed.notified() => Err(Error::new(Kind::Interrupted, "killed")),
            result = command => result,
        };
        // The command's background tasks end, and with them its connections.
        tokio::time::sleep(Duration::from_millis(20)).await;
        let mut output =
            format!("{} runs {line} with {fault:?}\n{}", self.name, terminal.output.borrow());
        for error in
            result.as_ref().err().into_iter().flat_map(|it| [it].into_iter().chain(&it.others))
        {
            output += &format!("error: {error}\nhint: {}\n", error.advice());
        }
        let mut world = self.world();
        world.watches_gateway = false;
        assert!(world.violations.is_empty(), "{:?}\n{output}", world.violations);
        let was_hit = fault.is_some() && wire.fault.lock().unwrap().is_none();
        let has_differences = result.as_ref().is_ok_and(|differs| *differs);
        Outcome {
            error: result.err(),
            output,
            declined: terminal.declined.take(),
            has_differences,
            was_hit,
        }
    }

    /// Returns whether the hosts differed from the inventory.
    async fn run(&self, words: &Words<'_>, terminal: &Terminal) -> deploy::Result<bool> {
        let mut inventory = self.inventory();
        let destination = |host: &hosts::Host| Destination::of(&inventory, host);
        let mut nodes = fleet::connect(&Vec::from_iter(&inventory.hosts), 8, destination).await;
        ids::identify(&mut inventory, &mut nodes).await;
        if let ["member", "rebuild", name, ..] = words.0[..] {
            driver::renew_id(&mut inventory, &mut nodes, name).await?;
        }
        let release = Release {
            path: "/dev/null".into(),
            digest: self.declared.release.to_string().repeat(64),
            bytes: 0,
            store_versions: None,
            version: None,
            local_only: None,
        };
        let releases = &BTreeMap::from([("x86_64".to_owned(), release)]);
        let fresh_uuid = &format!("{:032x}", self.world().counter);
        let desired = DesiredState { inventory: &inventory, releases, fresh_uuid };
        let (own_machine, names) = (Default::default(), words.list("-n"));
        let mut request =
            Request::new(words.operation(&own_machine), desired, self.name.to_owned());
        request.selected.retain(|host| names.is_empty() || names.contains(&host.name));
        (request.has_selection, request.named_hosts) = (!names.is_empty(), &names);
        request.is_dry_run = words.has("--dry-run");
        request.patch =
            words.value("--run").map(|line| Patch { line, timeout: Duration::from_secs(60) });
        let options = Options {
            skips_unreachable: words.has("--skip-unreachable"),
            lock_deadline: words
                .has("--lock-wait")
                .then(|| tokio::time::Instant::now() + Duration::from_secs(600)),
            // Waiting is free, but each poll takes CPU time.
            health_timeout: Duration::from_secs(3),
            catch_up_timeout: Duration::from_secs(3),
            boot_timeout: Duration::from_secs(20),
            ..Options::new(words.0.join(" "), 8)
        };
        let applied = Driver::new(request, &nodes, terminal, options).run().await?;
        if !words.has("member") {
            Error::merge([&applied.skipped_nodes[..], &applied.failed_services].concat())?;
        }
        if !words.has("--dry-run") {
            applied.ensure_no_difference_remains()?;
        }
        match applied.postponed_upgrades.is_empty() {
            true => Ok(applied.has_differences()),
            false => Err(Error::new(Kind::Partly, "a restart was postponed")),
        }
    }

    /// Returns what `paxosctl status` concludes from the nodes.
    pub(super) fn status(&self) -> ClusterStatus {
        let (mut inventory, mut world) = (self.inventory(), self.world());
        let mut witnesses = BTreeMap::new();
        for host in &inventory.hosts {
            witnesses.extend(
                world.status(machine_at(&host.address)).map(|it| (host.name.clone(), (&it).into())),
            );
        }
        ids::assign(&mut inventory, &witnesses);
        let sample = |host: &hosts::Host| {
            let number = machine_at(&host.address);
            let target = Target { node: host.name.clone(), id: host.id, ..Target::default() };
            let outcome = match world.status(number) {
                Some(status) => Reading { status, via: Via::Http }.of(&target),
                None if world.machine(number).is_off => Err(Failure::Unreachable(String::new())),
                None => Err(Failure::Stopped(String::new())),
            };
            Sample { target, outcome }
        };
        let samples = Vec::from_iter(inventory.hosts.iter().map(sample));
        let voters = inventory.voters().map(|host| host.id).collect();
        health::evaluate(&samples.into(), &Expectations { voters, ..Expectations::default() })
    }

    /// Returns how the world differs from the inventory, without asking `paxosctl`.
    pub(super) fn differences(&self) -> Vec<String> {
        let (declared, world, mut found) = (&self.declared, self.world(), Vec::new());
        let mut expect = |what: &str, is: String, wanted: String| {
            found.extend((is != wanted).then(|| format!("{what}: {is} instead of {wanted}")));
        };
        let members = world.members().iter().map(|it| {
            (
                it.name.clone(),
                world.machine_of(it.id).map(|(number, _)| number),
                it.role == MemberRole::Learner,
            )
        });
        let listed =
            declared.nodes.iter().map(|it| (it.name.clone(), Some(it.machine), it.is_learner));
        expect(
            "members",
            format!("{:?}", BTreeSet::from_iter(members)),
            format!("{:?}", BTreeSet::from_iter(listed)),
        );
        for number in declared
            .nodes
            .iter()
            .map(|it| it.machine)
            .chain(declared.has_gateway.then_some(GATEWAY))
        {
            let process = world.machines.get(&number).and_then(|it| it.process.as_ref());
            let running = process
                .filter(|it| it.unconfirmed.is_none())
                .map(|it| it.deployment.release.clone());
            expect(
                &format!("machine {number}"),
                running.unwrap_or_default(),
                declared.release.to_string().repeat(12),
            );
        }
        if declared.has_gateway {
            expect(
                "nodes of the gateway",
                world.nodes_of_gateway().len().to_string(),
                declared.nodes.len().to_string(),
            );
        }
        let users =
            world.cluster.iter().flat_map(|it| &it.users.users).filter(|it| it.name != "by-hand");
        let users =
            users.map(|it| (&*it.name, &*it.rules, BTreeSet::from_iter(it.fingerprints.clone())));
        let wanted = declared.users.iter().map(|(name, it)| {
            (*name, it.rules, BTreeSet::from_iter(it.passwords.iter().copied().map(fingerprint_of)))
        });
        expect(
            "users",
            format!("{:?}", Vec::from_iter(users)),
            format!("{:?}", Vec::from_iter(wanted)),
        );
        found
    }

    /// Checks that the world is as declared, and that `paxosctl` agrees.
    pub(super) async fn assert_converged(&self) {
        self.wait(Duration::ZERO).await;
        assert_eq!(self.differences(), [""; 0]);
        let outcome = self.ctl("up --dry-run").await.succeeds();
        assert!(!outcome.has_differences, "{}", outcome.output);
        assert_eq!(self.status().verdict, health::Health::Healthy, "{:?}", self.status().problems);
    }
}

struct Words<'a>(Vec<&'a str>);

impl<'a> Words<'a> {
    fn has(&self, word: &str) -> bool {
        self.0.contains(&word)
    }

    fn value(&self, option: &str) -> Option<&'a str> {
        self.0.iter().skip_while(|word| **word != option).nth(1).copied()
    }

    fn list(&self, option: &str) -> Vec<String> {
        self.value(option).iter().flat_map(|text| text.split(',')).map(str::to_owned).collect()
    }

    fn operation(&self, own_machine: &'a deploy::protocol::Machine) -> Operation<'a> {
        match self.0[..] {
            ["up", "--new-ca", ..] => Operation::ReplaceCa,
            ["up", "--no-restart", ..] => Operation::Reload,
            ["up", ..] => Operation::Up { saved_pins: None },
            ["start", ..] => Operation::Start,
            ["restart", "--reboot", ..] => Operation::Reboot { own_machine },
            ["restart", ..] => Operation::Restart,
            ["rollback", ..] => Operation::RollBack,
            ["stop", "--all", ..] => Operation::Stop { quorum: Quorum::MayBeLost },
            ["stop", ..] => Operation::Stop { quorum: Quorum::Keep },
            ["member", "add", name, ..] => Operation::Member(MemberChange::Add(name)),
            ["member", "promote", name, ..] => Operation::Member(MemberChange::Promote(name)),
            ["member", "remove", name, ..] => Operation::Member(MemberChange::Remove(name)),
            ["member", "rebuild", name, ..] => Operation::Member(MemberChange::Rebuild(name)),
            ["member", "replace", old, new, ..] => {
                Operation::Member(MemberChange::Replace { old, new })
            }
            _ => panic!("the simulator has no command {:?}", self.0),
        }
    }
}

/// Answers yes to everything but the risks that are not `allowed`.
#[derive(Default)]
struct Terminal {
    allowed: BTreeSet<RiskKind>,
    declined: RefCell<BTreeSet<RiskKind>>,
    output: RefCell<String>,
}

impl Terminal {
    fn say(&self, line: impl std::fmt::Display) {
        *self.output.borrow_mut() += &format!("{line}\n");
    }
}

impl driver::Operator for Terminal {
    fn show(&self, plans: &[GroupPlan<'_>], _: usize) {
        for GroupPlan { plan, .. } in
            plans.iter().filter(|it| matches!(it.group, Group::Nodes) || it.plan.differs())
        {
            plan.lines().into_iter().chain([plan.summary()]).for_each(|line| self.say(line));
        }
    }

    fn accept(&self, risks: &BTreeSet<Risk>) -> deploy::Result<()> {
        let open =
            Vec::from_iter(risks.iter().map(|it| it.kind).filter(|it| !self.allowed.contains(it)));
        self.declined.borrow_mut().extend(&open);
        if open.is_empty() { Ok(()) } else { Err(Error::usage("a risk was not allowed")) }
    }

    fn confirm(&self, _: &[GroupPlan<'_>]) -> deploy::Result<()> {
        Ok(())
    }

    fn notify(&self, notice: Notice<'_>) {
        match notice {
            Notice::Warnings(texts) => texts.iter().for_each(|text| self.say(text)),
            Notice::CaInUse(path, certificates) => save(path, certificates),
            _ => {}
        }
    }

    fn progress(&self, _: Group<'_>) -> Progress {
        Progress::new(|_| ())
    }

    fn is_interrupted(&self) -> bool {
        false
    }
}

fn save(path: &Path, text: &str) {
    std::fs::write(path, text).unwrap();
}
