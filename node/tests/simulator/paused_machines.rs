//! Runs in which a hypervisor keeps pausing the leader together with its clocks.

use config::{Behaviour, Election, Reads};

use super::broken::SEEDS_MAX;
use super::coverage::Rare;
use super::plan::Fault;
use super::seeds::Omissions;
use super::simulation::{Outcome, Run, run_with};
use super::{MS, SECOND};

fn run_with_frozen_leaders(seed: u64, reads: Reads, election: Election) -> Outcome {
    let omissions = Omissions::parse("without=experiment,gateways,actors,types,changes,wild")
        .expect("the options are valid");
    run_with(Run { seed, omissions, ..Run::default() }, |plan| {
        plan.behaviour = Behaviour { reads, election, redirect: false, ..plan.behaviour.clone() };
        (plan.nodes, plan.spares) = (3, 0);
        plan.faults = vec![Fault::FreezeLeader];
        (plan.faults_us, plan.fault_every_us) = (5 * SECOND, 700 * MS);
        (plan.clients, plan.roaming, plan.keys, plan.value_bytes) = (5, true, 1, 0);
    })
}

/// The seeds that expose leases also show that the fault is harsh enough for the presets.
#[test]
fn stopped_clocks_cause_stale_reads_with_leases_but_with_no_preset() {
    let is_stale = |seed: &u64| {
        let violation = run_with_frozen_leaders(*seed, Reads::Lease, Election::Ballot).violation;
        violation.is_some_and(|text| text.contains("not linearizable"))
    };
    let seeds = Vec::from_iter((0..SEEDS_MAX).filter(is_stale).take(3));
    assert_eq!(seeds.len(), 3, "too few runs with leases returned stale data");
    for name in config::preset_names() {
        let Behaviour { reads, election, .. } = config::preset(name).expect("a valid preset");
        for seed in seeds.iter().copied() {
            let outcome = run_with_frozen_leaders(seed, reads, election);
            assert_eq!(outcome.violation, None, "preset {name}, seed {seed}");
            assert!(outcome.coverage.of(Rare::ClocksStopped) > 0);
        }
    }
}
