//! Runs in which the cluster loses its majority for seconds, while the clients of a gateway behave
//! like real libraries. *Workers* pop jobs, and disconnect when a reply is late, as Sidekiq does.
//! *Writers* never disconnect, even if they have given up, as Redisson does.

use std::collections::BTreeMap;
use std::ops::Range;

use config::Behaviour;
use gateway_core::Socket;
use redis_client::resp::{self, Reply};

use super::seeds::{Omissions, catch_panic};
use super::simulation::{Run, Simulation};
use super::{MS, SECOND};

const SEEDS: Range<u64> = 0..24;
const HOLD_US: u64 = 15 * SECOND;
const STEP_US: u64 = 10 * MS;
const WORKER_COUNT: usize = 6;
/// The backlog of each queue outlasts a run.
const JOB_COUNT: usize = 1_500;
/// After this time, a library has given up on its command.
const GIVES_UP_US: u64 = 3 * SECOND;
/// A write that is sent this soon after an outage begins may still reach a leader.
const NOTICED_US: u64 = 700 * MS;

#[derive(Clone, Copy, Debug)]
enum Outage {
    FrozenFollowers,
    KilledFollowers,
    KilledNodes,
    /// All nodes respond to the gateway, but not to each other.
    Partition,
}

struct Worker {
    socket: Socket,
    /// When the worker disconnects if it has no reply. `None` while it has no pop pending.
    leaves_at_us: Option<u64>,
}

struct Write {
    socket: Socket,
    sent_us: u64,
    /// When the reply arrived, or the connection closed.
    ended_us: Option<u64>,
    has_reply: bool,
}

struct Experiment {
    simulation: Simulation,
    workers: Vec<Worker>,
    /// How often each job was delivered.
    deliveries: BTreeMap<String, usize>,
    /// The write at index `n` sets the key `write:n`.
    writes: Vec<Write>,
}

/// Returns the jobs in a reply, which are the strings that start with `job`.
fn jobs_in(reply: &Reply) -> Vec<String> {
    match reply {
        Reply::Array(items) => items.iter().flat_map(jobs_in).collect(),
        Reply::Bulk(text) if text.starts_with(b"job") => vec![String::from_utf8_lossy(text).into()],
        Reply::Error(text) => panic!("a worker got an error: {text}"),
        _ => Vec::new(),
    }
}

impl Experiment {
    fn start(seed: u64) -> Experiment {
        let omissions = Omissions::parse("without=loss,drift,wild,stalls,changes,actors")
            .expect("the options are valid");
        let run = Run { seed, omissions, ..Run::default() };
        let mut simulation = Simulation::with_plan(run, |plan| {
            let segment_bytes = plan.behaviour.segment_bytes;
            plan.behaviour = Behaviour { segment_bytes, ..Behaviour::default() };
            (plan.nodes, plan.spares, plan.clients) = (if seed % 5 == 4 { 5 } else { 3 }, 0, 0);
            (plan.gateways, plan.gateway_hold_us, plan.has_single_faults) = (1, HOLD_US, false);
            (plan.faults, plan.bulk_bytes_per_s) = (Vec::new(), 0);
        });
        simulation.configuration.store_version = store::STORE_VERSION_NEWEST;
        simulation.checker = super::checker::Checker::new(simulation.configuration.clone());
        for id in simulation.ids() {
            simulation.start(id);
        }
        simulation.await_starts();
        simulation.start_gateways();
        simulation.expect("the gateway is not ready", Simulation::have_gateways_converged);
        let producer = simulation.connect_locally();
        for number in 0..JOB_COUNT {
            simulation.send_locally(producer, &format!("RPUSH list job:list:{number}"));
            simulation.send_locally(producer, &format!("ZADD set {number} job:set:{number}"));
        }
        while simulation.inbox(producer).bytes.iter().filter(|it| **it == b':').count()
            < 2 * JOB_COUNT
        {
            assert!(!simulation.inbox(producer).is_closed && !simulation.has_violation());
            simulation.run_for(STEP_US);
        }
        simulation.disconnect_locally(producer);
        let worker = |_| Worker { socket: simulation.connect_locally(), leaves_at_us: None };
        let workers = (0..WORKER_COUNT).map(worker).collect();
        Experiment { simulation, workers, deliveries: BTreeMap::new(), writes: Vec::new() }
    }

    /// Runs the cluster. The clients send new commands only if `is_busy`.
    fn run_for(&mut self, us: u64, is_busy: bool) {
        let end_us = self.simulation.time_us + us;
        while self.simulation.time_us < end_us && !self.simulation.has_violation() {
            self.step_workers(is_busy);
            self.step_writers(is_busy);
            self.simulation.run_for(STEP_US);
        }
    }

    fn step_workers(&mut self, is_busy: bool) {
        const POPS: [&str; 4] =
            ["BRPOP list 2", "BLPOP none list 2", "BLMPOP 2 1 list LEFT COUNT 2", "BZPOPMIN set 2"];
        let simulation = &mut self.simulation;
        for worker in &mut self.workers {
            let inbox = simulation.inbox(worker.socket);
            let is_closed = inbox.is_closed;
            if let Some(reply) = resp::take(&mut inbox.bytes).expect("a gateway speaks RESP") {
                for job in jobs_in(&reply) {
                    *self.deliveries.entry(job).or_default() += 1;
                }
                worker.leaves_at_us = None;
            }
            if is_closed || worker.leaves_at_us.is_some_and(|at_us| at_us <= simulation.time_us) {
                simulation.disconnect_locally(worker.socket);
                *worker = Worker { socket: simulation.connect_locally(), leaves_at_us: None };
            }
            if is_busy && worker.leaves_at_us.is_none() {
                let timeouts_us = [STEP_US, GIVES_UP_US, GIVES_UP_US, GIVES_UP_US, 4 * HOLD_US];
                worker.leaves_at_us =
                    Some(simulation.time_us + simulation.chance.pick(&timeouts_us));
                let pop = simulation.chance.pick(&POPS);
                simulation.send_locally(worker.socket, pop);
            }
        }
    }

    fn step_writers(&mut self, is_busy: bool) {
        let simulation = &mut self.simulation;
        let now_us = simulation.time_us;
        for write in self.writes.iter_mut().filter(|write| write.ended_us.is_none()) {
            let inbox = simulation.inbox(write.socket);
            write.has_reply = inbox.bytes.starts_with(b"+OK");
            if write.has_reply || inbox.is_closed {
                write.ended_us = Some(now_us);
                simulation.disconnect_locally(write.socket);
            }
        }
        if is_busy && simulation.chance.one_in(8) {
            let socket = simulation.connect_locally();
            simulation.send_locally(socket, &format!("SET write:{} 1", self.writes.len()));
            self.writes.push(Write { socket, sent_us: now_us, ended_us: None, has_reply: false });
        }
    }

    fn begin(&mut self, outage: Outage, length_us: u64) {
        let simulation = &mut self.simulation;
        let (leader, _) = simulation.leaders()[0];
        for node in simulation.ids() {
            match outage {
                Outage::FrozenFollowers | Outage::KilledFollowers if node == leader => {}
                Outage::FrozenFollowers => {
                    simulation.paused_until_us.insert(node, simulation.time_us + length_us);
                }
                Outage::KilledFollowers | Outage::KilledNodes => {
                    let machine = simulation.machines.get_mut(&node).expect("the machine exists");
                    let connections = machine.kill();
                    simulation.on_exit(node, connections, length_us);
                }
                Outage::Partition => simulation.cut_links(super::plan::Fault::Isolate, node),
            }
        }
    }

    /// Breaks connections and kills the new leader while the gateway is putting jobs back.
    fn disturb_recovery(&mut self) {
        while self.simulation.leaders().is_empty() && !self.simulation.has_violation() {
            self.run_for(STEP_US, true);
        }
        self.simulation.make_wires_fragile();
        let delay_us = self.simulation.chance.below(300 * MS);
        self.run_for(delay_us, true);
        if let Some((leader, _)) = self.simulation.leaders().last().copied() {
            self.simulation.kill(leader);
        }
    }

    fn check_jobs(&self) {
        let mut counts = self.deliveries.clone();
        for read in [[&b"LRANGE"[..], b"list", b"0", b"-1"], [b"ZRANGE", b"set", b"0", b"-1"]] {
            let waiting = jobs_in(&self.simulation.read_newest_store(&read));
            assert!(!waiting.is_empty(), "the backlog is too short");
            for job in waiting {
                *counts.entry(job).or_default() += 1;
            }
        }
        let lost_count = 2 * JOB_COUNT - counts.len();
        assert!(lost_count == 0, "jobs were lost: {lost_count}");
        counts.retain(|_, count| *count > 1);
        assert!(counts.is_empty(), "jobs were doubled: {counts:?}");
    }

    fn check_writes(&self, outage_us: &Range<u64>) {
        let is_held_throughout = outage_us.end - outage_us.start < HOLD_US;
        for (number, write) in self.writes.iter().enumerate() {
            let key = format!("write:{number}");
            let is_executed =
                self.simulation.read_newest_store(&[b"GET", key.as_bytes()]) != Reply::Nil;
            let waited_us = write.ended_us.expect("every write ends") - write.sent_us;
            if (outage_us.start + NOTICED_US..outage_us.end - GIVES_UP_US).contains(&write.sent_us)
            {
                assert!(!is_executed, "a write ran after its client gave up: {key}");
                assert!(waited_us < GIVES_UP_US, "a write was kept for {waited_us} µs: {key}");
            } else if is_held_throughout || write.has_reply {
                assert_eq!(is_executed, write.has_reply, "{key} did not get its real outcome");
            }
        }
    }
}

/// Returns the violation, if there is one.
fn run(seed: u64) -> Option<String> {
    const OUTAGES: [Outage; 4] =
        [Outage::FrozenFollowers, Outage::KilledNodes, Outage::KilledFollowers, Outage::Partition];
    let outage = OUTAGES[seed as usize % 4];
    let length_us = [9 * SECOND, 4 * SECOND, 20 * SECOND][seed as usize % 3];
    let violation = catch_panic(|| {
        let mut experiment = Experiment::start(seed);
        experiment.run_for(500 * MS, true);
        let start_us = experiment.simulation.time_us;
        experiment.begin(outage, length_us);
        experiment.run_for(length_us, true);
        experiment.simulation.heal_links();
        if seed % 24 >= 12 {
            experiment.disturb_recovery();
        }
        experiment.run_for(SECOND, true);
        experiment.simulation.expect("no recovery", Simulation::have_gateways_converged);
        experiment.run_for(SECOND, false);
        assert_eq!(experiment.simulation.checker.violation, None);
        experiment.check_jobs();
        experiment.check_writes(&(start_us..start_us + length_us));
    });
    violation.map(|text| format!("seed {seed}, {outage:?} for {length_us} µs: {text}"))
}

/// `SEEDS=1000` runs more.
#[test]
#[ignore = "slow"]
fn outage_loses_no_job_and_starts_no_stale_write() {
    let count = std::env::var("SEEDS").map_or(SEEDS.end, |it| it.parse().expect("a number"));
    assert_eq!((0..count).find_map(run), None);
}

#[cfg(debug_assertions)]
#[test]
#[ignore = "slow"]
fn mutants_of_outages_are_detected() {
    use gateway_core::Rule::*;
    for (rule, expected) in [
        (AbandonedPopIsPutBack, "jobs were lost"),
        (StandInOutlastsOutage, "jobs were lost"),
        (StaleWriteNeverStarts, "a write ran after its client gave up"),
    ] {
        gateway_core::break_rules(&[rule]);
        let found = SEEDS.filter_map(run).find(|text| text.contains(expected));
        gateway_core::break_rules(&[]);
        assert!(found.is_some(), "{rule:?} was not detected");
    }
}
