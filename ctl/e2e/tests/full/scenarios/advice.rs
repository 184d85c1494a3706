//! Puts lab hosts into each state for which `status` has advice, executes the advice exactly as
//! `status -o json` gives it, and checks that the cluster becomes healthy.
//!
//! `failed_starts` does the same for nodes that cannot start, and `status::problems` for full disks,
//! full memory and slow leaders. `STATES='frozen'` runs only the states with that word in their name.

use std::cell::RefCell;
use std::fs;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use test_support::wait::blocking::{eventually, until};

use super::monitor::http_get;
use super::services::has_alertmanager;
use super::services::system::System;
use crate::lab_harness::{CommandOutput, HEALTHY, Site};
use e2e::binaries::paxosctl_binary;

const GATEWAY_HOST: &str = "n4";
const MONITOR_HOST: &str = "n5";
const SPARE_HOST: &str = "n6";

struct State {
    name: &'static str,
    enter: fn(&Cluster),
    /// What `status` must say, in order.
    steps: &'static [Step],
}

/// A part of the first problem's cause, what the operator does by hand, and the next command, which
/// is empty if there must be none.
type Step = (&'static str, fn(&Cluster), &'static str);

fn nothing(_: &Cluster) {}

const STATES: &[State] = &[
    State {
        name: "node stopped by an operator",
        enter: |it| it.run("stop -n n1 --yes"),
        steps: &[("n1 was stopped by an operator", nothing, "start -n n1")],
    },
    State {
        name: "only gateway stopped",
        enter: |it| {
            it.run("stop -n gw --yes");
            // A service that an operator has stopped is not a failure of `up`.
            it.system.ctl("up --yes").expect(0).prints("is degraded");
            let page = it.page();
            assert_eq!(page["verdict"], "degraded", "{page}");
            assert_eq!(page["services"][0]["state"], "down", "{page}");
        },
        steps: &[("gw was stopped by an operator", nothing, "start -n gw")],
    },
    State {
        name: "monitor without power",
        enter: |it| {
            it.system.site().lab.power_off(MONITOR_HOST).unwrap();
            let output = it.system.ctl("status --wait healthy --timeout 6s").expect(12);
            output.prints("it serves requests, but nobody will be paged");
            it.run("status --wait available");
            it.run("restart -n n1 --yes");
        },
        steps: &[("monitor does not respond", |it| it.power_on(&[MONITOR_HOST]), "")],
    },
    State {
        name: "node killed with its agent",
        enter: |it| _ = it.system.site().kill_node("n2"),
        steps: &[("n2 is down", nothing, "start -n n2")],
    },
    State {
        name: "monitor killed with its agent",
        enter: |it| _ = it.system.site().kill_node(MONITOR_HOST),
        steps: &[("monitor is down", nothing, "start -n monitor")],
    },
    State {
        name: "everything stopped",
        enter: |it| it.run("stop --all --yes"),
        steps: &[("n1, n2, n3 and 2 more were stopped by an operator", nothing, "start")],
    },
    State {
        name: "frozen node",
        enter: |it| it.freeze("n3"),
        steps: &[("n3 is running, but not responding", nothing, "restart -n n3")],
    },
    State {
        name: "frozen majority",
        enter: |it| ["n2", "n3"].into_iter().for_each(|host| it.freeze(host)),
        steps: &[
            ("n2 is running, but not responding", nothing, "stop -n n2,n3 --accept-quorum-loss"),
            ("n2 and n3 were stopped by an operator", nothing, "start -n n2,n3"),
        ],
    },
    State {
        name: "frozen gateway",
        enter: |it| it.freeze(GATEWAY_HOST),
        steps: &[("gw is running, but not responding", nothing, "restart -n gw")],
    },
    State {
        name: "gateway behind a firewall",
        enter: |it| it.system.block(GATEWAY_HOST, 6379),
        steps: &[("gw is not ready", |it| it.system.unblock(GATEWAY_HOST), "check -n gw")],
    },
    State {
        name: "gateway not installed",
        enter: |it| it.run("destroy -n gw --yes"),
        steps: &[("gw is not installed", nothing, "up")],
    },
    State {
        name: "modified binary while another node is stopped",
        enter: |it| {
            it.system.sh("n2", "rm /opt/paxos/releases/*/paxos-node");
            it.run("stop -n n1 --yes");
        },
        steps: &[
            ("n1 was stopped by an operator", nothing, "start -n n1"),
            ("the node binary on n2 was modified", nothing, "up -n n2"),
        ],
    },
    State {
        name: "services on an older release, and a draining gateway",
        enter: |it| {
            it.client.replace(Some(it.system.connect(GATEWAY_HOST)));
            it.system.releases.build("second");
            it.run("up -l kind=node --yes");
        },
        steps: &[
            ("gw runs a different release", nothing, "up -n gw"),
            ("gw is still draining", nothing, "restart -n gw"),
            ("monitor runs a different release", nothing, "up -n monitor"),
        ],
    },
    State {
        name: "majority without power",
        enter: |it| {
            for host in ["n2", "n3"] {
                it.system.site().lab.power_off(host).unwrap();
            }
            let words = ["Only if a majority is permanently lost", "manual/recover.md"];
            it.system.site().until_status_shows(&it.system.releases.inventory, 5, &words);
            let output = it.system.ctl("status");
            assert_eq!(output.stdout.matches("hint: ").count(), 1, "{output:?}");
        },
        steps: &[("n2 and n3 respond to neither", |it| it.power_on(&["n2", "n3"]), "")],
    },
    State {
        name: "host lost for good",
        enter: |it| it.system.site().lab.power_off("n3").unwrap(),
        steps: &[
            ("n3 responds to neither", Cluster::add_spare_host_as_n4, "check --trust -n n4"),
            ("n3 (id 3) is unreachable", nothing, "member replace n3 n4"),
        ],
    },
    State {
        name: "data directory deleted",
        enter: |it| _ = it.system.sh("n2", "rm -r /var/lib/paxos/*"),
        steps: &[("the data directory of n2 is gone", nothing, "member rebuild n2")],
    },
];

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn advice_for_every_state_works() {
        let Some(cluster) = Cluster::new("alladvice") else { return };
        let wanted = std::env::var("STATES").unwrap_or_default();
        for state in STATES.iter().filter(|it| wanted.split(',').any(|part| it.name.contains(part)))
        {
            cluster.check(state);
        }
    }
}

/// Three nodes, a gateway and a monitor.
struct Cluster {
    system: System,
    /// A connection that keeps a gateway process draining.
    client: RefCell<Option<redis::Connection>>,
}

impl Cluster {
    /// Deploys the cluster without `-v`, and checks the whole output.
    fn new(purpose: &str) -> Option<Cluster> {
        let system = has_alertmanager().then(|| Site::new(purpose, 6))?.map(System::of)?;
        let services = system.gateway("gw", GATEWAY_HOST) + &system.monitor(MONITOR_HOST);
        system.write_inventory(&[1, 2, 3], &services);
        let (site, inventory) = (system.site(), &system.releases.inventory);
        let mut up = site.command_of(paxosctl_binary(), inventory, &["up"]);
        let output = CommandOutput::of(up.output().unwrap()).expect(0);
        let is_stable = |line: &&str| !line.starts_with("up: done in ");
        let stderr = Vec::from_iter(output.stderr.lines().filter(is_stable)).join("\n");
        let text = format!("stdout:\n{}stderr:\n{stderr}", output.stdout)
            .replace(&system.releases.name(), "RELEASE")
            .replace(&inventory.display().to_string(), "INVENTORY")
            .replace(&inventory.with_extension("ca.pem").display().to_string(), "CA")
            .replace(&site.address(GATEWAY_HOST), "ADDRESS")
            .replace(site.lab.name(), "CLUSTER");
        insta::assert_snapshot!("first_up", text);
        Some(Cluster { system, client: RefCell::default() })
    }

    fn check(&self, state: &State) {
        crate::show(state.name);
        (state.enter)(self);
        for (cause, by_hand, command) in state.steps {
            let mut shown = Value::Null;
            eventually(&format!("{}: `{cause}` with the command `{command}`", state.name), || {
                let problem = self.first_problem();
                if shown != problem {
                    crate::show(&problem.to_string());
                    shown = problem;
                }
                let has_cause = shown["cause"].as_str()?.contains(cause);
                (has_cause && shown["command"].as_str().unwrap_or_default() == *command)
                    .then_some(())
            });
            by_hand(self);
            if !command.is_empty() {
                self.run(&format!("{command} --yes --allow disconnect"));
            }
        }
        self.system.site().ctl(&self.system.releases.inventory, &HEALTHY).expect(0);
        until("no problem is left", || self.first_problem().is_null());
        until("the status page agrees", || self.page()["verdict"] == "healthy");
    }

    /// Returns the first problem, or null. Ignores slow disks and leaders, which depend on the
    /// machine's load.
    fn first_problem(&self) -> Value {
        let status = self.system.site().status(&self.system.releases.inventory);
        let mut problems = status["problems"].as_array().unwrap().iter();
        let is_stable = |problem: &&Value| !problem["cause"].as_str().unwrap().contains("slow");
        problems.find(is_stable).cloned().unwrap_or_default()
    }

    /// Returns the data of n1's status page.
    fn page(&self) -> Value {
        let address = format!("{}:7381", self.system.site().address("n1"));
        serde_json::from_str(&http_get(&address, "/cluster").1).unwrap()
    }

    #[track_caller]
    fn run(&self, words: &str) {
        self.system.ctl(words).expect(0);
    }

    fn power_on(&self, hosts: &[&str]) {
        hosts.iter().for_each(|host| self.system.site().lab.power_on(host).unwrap());
    }

    fn freeze(&self, host: &str) {
        for pid in self.system.site().lab.processes(host, "paxos-node").unwrap() {
            kill_process(Pid::from_raw(pid).unwrap(), Signal::STOP).unwrap();
        }
    }

    /// Adds a host whose ssh key this machine has never seen.
    fn add_spare_host_as_n4(&self) {
        let (site, inventory) = (self.system.site(), &self.system.releases.inventory);
        let address = site.address(SPARE_HOST);
        let known_hosts = fs::read_to_string(site.path("known_hosts")).unwrap();
        let others = known_hosts.lines().filter(|line| !line.starts_with(&format!("{address} ")));
        fs::write(site.path("known_hosts"), Vec::from_iter(others).join("\n") + "\n").unwrap();
        let host = format!("[[host]]\nname = 'n4'\nid = 4\naddress = '{address}'\n");
        fs::write(inventory, fs::read_to_string(inventory).unwrap() + &host).unwrap();
    }
}
