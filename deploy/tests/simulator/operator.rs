//! An operator with an inventory, who types `paxosctl` commands. Everything below the command line
//! and the terminal is the product's code.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use api::status::MemberRole;
use api::users::fingerprint;
use deploy::plan::RiskKind;
use deploy::remote::simulated;
use deploy::status::{READ_TIMEOUT, StatusReader};
use deploy::{Error, Kind, digest};
use hosts::Inventory;
use monitoring::health::{ClusterStatus, Health};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::command::{Command, Terminal};
use super::network::{Fault, Links, Moment, Wire};
use super::world::{GATEWAY, MONITOR, Machine, World};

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
    /// The number of gateways besides `gw`.
    pub(super) more_gateways: u8,
    pub(super) has_monitor: bool,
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

    #[track_caller]
    pub(super) fn never_prints(self, text: &str) -> Outcome {
        assert!(!self.output.contains(text), "{text:?} is in:\n{}", self.output);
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

    /// Returns an operator with a copy of the inventory and of the world.
    pub(super) fn fork(&self) -> Operator {
        let world = Arc::new(Mutex::new(self.world().clone()));
        Operator { declared: self.declared.clone(), world, ..Operator::new(0) }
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

    pub(super) fn inventory(&self) -> Inventory {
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
        let at = |number: u8| format!("192.0.2.{number}");
        let gateways = has_gateway.then(|| json!({ "name": "gw", "address": at(GATEWAY) }));
        let more = (1..=self.declared.more_gateways)
            .map(|it| json!({ "name": format!("g{it}"), "address": at(GATEWAY + it) }));
        let tls = tls.as_ref().map_or(Value::Bool(false), |names| json!({ "names": names }));
        let mut text = json!({
            "schema": 1,
            "cluster": { "name": "demo", "config": preset },
            "security": { "tls": tls, "environment": "users.env" },
            "host": Vec::from_iter(nodes.iter().map(host)),
            "gateway": Vec::from_iter(gateways.into_iter().chain(more)),
            "user": Vec::from_iter(users.iter().map(user)),
        });
        if self.declared.has_monitor {
            text["monitoring"] = json!({ "host": { "address": at(MONITOR) } });
        }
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
        let command = Command::new(self, line);
        let terminal = Terminal::new(command.consent().risks);
        {
            let mut world = self.world();
            world.surprises.clear();
            world.consent = command.consent();
            world.watches_gateway = !world.consent.stops_all
                && !line.starts_with("destroy")
                && world.members().len() > 1
                && world.nodes_of(GATEWAY).len() == world.members().len();
        }
        let wire = Arc::new(Wire::new(self.world.clone(), fault));
        let command =
            simulated::run_in(Arc::new(Links(wire.clone())), Box::pin(command.run(&terminal)));
        let result = tokio::select! {
            biased;
            () = wire.killed.notified() => Err(Error::new(Kind::Interrupted, "killed")),
            result = command => result,
        };
        // The command's background tasks end, and with them its connections.
        tokio::time::sleep(Duration::from_millis(20)).await;
        let mut output =
            format!("{} runs {line} with {fault:?}\n{}", self.name, terminal.output.borrow());
        output += &terminal.steps.lock().unwrap();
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

    /// Returns what `paxosctl status` concludes.
    pub(super) async fn status(&self) -> ClusterStatus {
        let inventory = self.inventory();
        let read = async { StatusReader::new(&inventory, true).await.read(READ_TIMEOUT).await };
        let wire = Arc::new(Wire::new(self.world.clone(), None));
        simulated::run_in(Arc::new(Links(wire)), Box::pin(read)).await
    }

    /// Checks the cause of the first problem that `status` shows, and returns its command.
    pub(super) async fn advice(&self, cause: &str) -> String {
        self.wait(Duration::ZERO).await;
        let problems = self.status().await.problems;
        let first = problems.first().filter(|it| it.cause.to_string().contains(cause));
        let first = first.unwrap_or_else(|| panic!("{cause:?} is not first in {problems:#?}"));
        first.next_command().map(ToString::to_string).unwrap_or_default()
    }

    /// Returns one value for each machine.
    pub(super) fn each<T>(&self, read: impl Fn(&Machine) -> T) -> Vec<T> {
        self.world().machines.values().map(read).collect()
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
            .chain(declared.has_monitor.then_some(MONITOR))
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
                world.nodes_of(GATEWAY).len().to_string(),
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
        let status = self.status().await;
        assert_eq!(status.verdict, Health::Healthy, "{:?}", status.problems);
    }
}
