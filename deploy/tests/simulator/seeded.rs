//! Random histories of edits, commands and faults. `SEEDS=1000 FROM=0` selects the seeds.
//!
//! [`super::world`] checks each request. This module checks that `status` is truthful, that a stale
//! inventory changes no member, that a successful `up` leaves no difference, and that following the
//! hints ends in the declared state.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use api::users::User as StoredUser;
use deploy::plan::RiskKind;
use monitoring::health::Health;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use super::network::{Fault, Moment};
use super::operator::{Node, Operator, Outcome, User, fingerprint_of, node};

const ROUNDS: usize = 3;
/// How many commands an operator may need to reach the declared state once the faults have ended.
const ATTEMPTS_MAX: usize = 8;

struct History {
    random: SmallRng,
    ann: Operator,
    /// Has the inventory as it was when the cluster last matched it.
    bob: Option<Operator>,
    next_machine: u8,
    next_password: u32,
    /// The machines that never come back.
    lost: BTreeSet<u8>,
    is_settled: bool,
    log: String,
}

impl History {
    fn chance(&mut self, percent: u32) -> bool {
        self.random.random_ratio(percent, 100)
    }

    fn new_node(&mut self) -> Node {
        self.next_machine += 1;
        node(self.next_machine)
    }

    /// Returns the index of a node, but not of the first, through which the cluster can be found.
    fn some_node(&mut self) -> Option<usize> {
        let count = self.ann.declared.nodes.len();
        (count > 1).then(|| self.random.random_range(1..count))
    }

    fn edit_members(&mut self) {
        for _ in 0..self.random.random_range(1..=2) {
            let (new, index, kind) =
                (self.new_node(), self.some_node(), self.random.random_range(0..6));
            let nodes = &mut self.ann.declared.nodes;
            match (kind, index) {
                (0, Some(index)) => nodes[index] = new,
                (1, Some(index)) => nodes[index] = Node { name: nodes[index].name.clone(), ..new },
                (2, Some(index)) => drop(nodes.remove(index)),
                (3, Some(index)) if nodes[index].is_learner => nodes[index].is_learner = false,
                _ if nodes.len() < 6 => nodes.push(Node { is_learner: kind == 4, ..new }),
                _ => {}
            }
        }
    }

    /// Moves all nodes but the first, and upgrades them.
    fn move_and_upgrade(&mut self) {
        for index in 1..self.ann.declared.nodes.len() {
            self.ann.declared.nodes[index] = self.new_node();
        }
        self.ann.declared.release = 'd';
    }

    fn edit_users(&mut self) {
        let (name, kind) =
            (*["app", "jobs"].choose(&mut self.random).unwrap(), self.random.random_range(0..5));
        self.next_password += 1;
        let (users, new) = (&mut self.ann.declared.users, self.next_password);
        match (kind, users.get_mut(name)) {
            (_, None) => _ = users.insert(name, User { rules: "~* +@all", passwords: vec![new] }),
            (0, _) => _ = users.remove(name),
            (1, Some(user)) => user.rules = "~* +@read",
            (2, Some(user)) => user.passwords = vec![new],
            (3, Some(user)) => _ = user.passwords.drain(..user.passwords.len() - 1),
            (_, Some(user)) => user.passwords = vec![user.passwords[0], new],
        }
    }

    fn edit(&mut self) {
        if self.chance(60) {
            self.edit_members();
        }
        if self.chance(35) {
            self.edit_users();
        }
        if self.chance(30) {
            self.ann.declared.release = *['a', 'b', 'c'].choose(&mut self.random).unwrap();
        }
        if self.chance(10) {
            self.move_and_upgrade();
        }
        if self.chance(10) {
            self.ann.declared.preset = "wan";
        }
    }

    /// Destroys a host or a disk of a cluster that can spare it. Returns the command that repairs it.
    fn lose_hardware(&mut self) -> Option<String> {
        let index =
            self.some_node().filter(|_| self.is_settled && self.ann.world().voters().len() > 2)?;
        let old = self.ann.declared.nodes[index].clone();
        self.ann.world().machine(old.machine).power_off();
        if self.chance(50) || old.is_learner {
            self.lost.insert(old.machine);
            self.ann.declared.nodes[index] = self.new_node();
            return Some("up --allow remove-member".to_owned());
        }
        let mut world = self.ann.world();
        world.machine(old.machine).disk = None;
        world.machine(old.machine).power_on();
        Some(format!("member rebuild {} --allow missing-data", old.name))
    }

    fn next_command(&mut self) -> String {
        let some_name = self.ann.declared.nodes.choose(&mut self.random).unwrap().name.clone();
        match self.random.random_range(0..14) {
            0 => "restart --allow disconnect".to_owned(),
            1 => "restart --reboot -n n1 --run patch".to_owned(),
            2 => "rollback".to_owned(),
            3 => format!("stop -n {some_name}"),
            4 => {
                // A stopped cluster cannot tell the next `up` its members.
                self.edit_members();
                "stop --all".to_owned()
            }
            5 | 6 => self.lose_hardware().unwrap_or_else(|| "up".to_owned()),
            kind => {
                self.edit();
                match kind {
                    7 => "up".to_owned(),
                    8 => "up --skip-unreachable --allow remove-member".to_owned(),
                    9..=11 => "up --allow remove-member".to_owned(),
                    _ => "up --allow remove-member,lockout".to_owned(),
                }
            }
        }
    }

    async fn run(&mut self, line: &str, may_fail: bool) -> Outcome {
        let fault = (may_fail && self.chance(60)).then(|| {
            let moment = match self.chance(60) {
                true => Moment::Change(self.random.random_range(0..24)),
                false => Moment::Request(self.random.random_range(0..250)),
            };
            (*Fault::ALL.choose(&mut self.random).unwrap(), moment)
        });
        let outcome = self.ann.ctl_with(line, fault).await;
        self.log += &format!("\n{:?}\n{}", self.ann.declared, outcome.output);
        if line.starts_with("up")
            && outcome.error.is_none()
            && !outcome.was_hit
            && outcome.declined.is_empty()
        {
            assert_eq!(self.ann.differences(), [""; 0], "`up` has succeeded");
        }
        if self.ann.status().await.verdict == Health::Healthy {
            let world = self.ann.world();
            let is_healthy =
                world.leader().is_some() && world.voters().iter().all(|id| world.responds(*id));
            assert!(is_healthy, "`status` says healthy");
        }
        outcome
    }

    /// Even with permission to remove members, an outdated inventory must not change them.
    async fn let_bob_run(&mut self) {
        let Some(bob) = &self.bob else { return };
        let before = self.ann.world().members().to_vec();
        // Only a change that has begun can make an inventory outdated.
        let outcome = bob.ctl("up --skip-unreachable --allow remove-member").await;
        self.log += &format!("\n{:?}\n{}", bob.declared, outcome.output);
        assert_eq!(self.ann.world().members(), before, "a stale inventory has changed the members");
    }

    /// Ends the faults, and runs `up` and the commands that it suggests until it succeeds.
    async fn settle(&mut self) {
        for (number, machine) in &mut self.ann.world().machines {
            if !self.lost.contains(number) {
                machine.power_on();
            }
        }
        let pause = if self.chance(30) { Duration::from_secs(60) } else { Duration::ZERO };
        self.ann.wait(pause).await;
        let (mut command, mut allowed) = ("up".to_owned(), BTreeSet::<RiskKind>::new());
        for _ in 0..ATTEMPTS_MAX {
            let kinds = Vec::from_iter(allowed.iter().map(RiskKind::to_string)).join(",");
            let line = if kinds.is_empty() {
                command.clone()
            } else {
                format!("{command} --allow {kinds}")
            };
            let outcome = self.run(&line, false).await;
            if !outcome.declined.is_empty() {
                allowed.extend(outcome.declined);
                continue;
            }
            if outcome.error.is_none() && command == "up" {
                return self.ann.assert_converged().await;
            }
            let is_repair =
                |it: &String| it.starts_with("member rebuild") || it.starts_with("start");
            let repair = outcome.suggested().into_iter().find(is_repair);
            command = repair.unwrap_or_else(|| "up".to_owned());
            if outcome.output.contains(r#"permanently lost, see "A node does not start""#) {
                // That section of the manual says to rebuild the node.
                command = command.replace("start -n", "member rebuild");
            }
        }
        panic!("the hints do not lead to the declared state");
    }

    /// Connects clients with each user's first password.
    fn use_cluster(&mut self) {
        let mut world = self.ann.world();
        let cluster = world.cluster.as_mut().expect("the cluster has settled");
        cluster.passwords_in_use =
            self.ann.declared.users.values().map(|it| fingerprint_of(it.passwords[0])).collect();
    }

    /// Stands for `paxosctl user add`.
    fn add_user_by_hand(&self) {
        let mut world = self.ann.world();
        let list = &mut world.cluster.as_mut().expect("the cluster has settled").users;
        let (name, rules) = ("by-hand".to_owned(), "+@all".to_owned());
        list.users.push(StoredUser { name, rules, fingerprints: vec![fingerprint_of(0)] });
        list.users.sort_by(|one, other| one.name.cmp(&other.name));
        list.revision += 1;
    }

    async fn play(&mut self) {
        self.ann.declared.has_gateway = self.chance(40);
        self.ann.declared.tls = self.chance(10).then(Vec::new);
        if self.chance(25) {
            self.ann.declared.nodes.iter_mut().for_each(|it| it.id = Some(it.machine.into()));
        }
        if self.chance(50) {
            self.edit_users();
        }
        self.run("up", true).await;
        self.settle().await;
        self.use_cluster();
        self.add_user_by_hand();
        self.is_settled = true;
        for round in 1..=ROUNDS {
            if self.is_settled && (self.bob.is_none() || self.chance(30)) {
                self.bob = Some(self.ann.colleague());
            }
            let line = self.next_command();
            self.run(&line, true).await;
            self.is_settled = round == ROUNDS || self.chance(50);
            if self.is_settled {
                self.settle().await;
                self.use_cluster();
                if self.chance(40) {
                    self.let_bob_run().await;
                }
            }
        }
        let world = self.ann.world();
        let users = &world.cluster.as_ref().expect("the cluster has settled").users.users;
        assert!(users.iter().any(|user| user.name == "by-hand"), "an undeclared user was removed");
    }
}

/// Returns the log of the seed's history if it breaks a guarantee.
pub(super) fn failure_of(seed: u64) -> Option<String> {
    let mut random = SmallRng::seed_from_u64(seed);
    let count = *[1, 3, 3, 3, 3, 5].choose(&mut random).unwrap();
    let mut history = History {
        random,
        ann: Operator::new(count),
        bob: None,
        next_machine: count,
        next_password: 0,
        lost: BTreeSet::new(),
        is_settled: false,
        log: String::new(),
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    let panic =
        catch_unwind(AssertUnwindSafe(|| runtime.block_on(Box::pin(history.play())))).err()?;
    let why = panic
        .downcast_ref::<String>()
        .map(String::as_str)
        .or(panic.downcast_ref::<&str>().copied());
    Some(format!("{}\nseed {seed}: {}", history.log, why.unwrap_or_default()))
}

fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().expect("a number"))
}

#[test]
fn random_edits_commands_and_faults_break_no_guarantee() {
    let (from, count) = (number("FROM", 0), number("SEEDS", 20));
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let share = |index| {
        Vec::from_iter((from..from + count).skip(index).step_by(threads).filter_map(failure_of))
    };
    let failures = std::thread::scope(|scope| {
        let workers = Vec::from_iter((0..threads).map(|index| scope.spawn(move || share(index))));
        Vec::from_iter(workers.into_iter().flat_map(|worker| worker.join().unwrap()))
    });
    assert!(
        failures.is_empty(),
        "{}\n`FROM=N SEEDS=1` repeats a seed",
        failures.join("\n\n======\n")
    );
}
