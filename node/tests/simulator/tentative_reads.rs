//! Runs in which gateways read from leaders that keep being deposed without noticing it.

use config::{Behaviour, Reads};
use gateway_core::{Rule, break_rules};

use super::broken::SEEDS_MAX;
use super::coverage::Rare;
use super::plan::Fault;
use super::seeds::Omissions;
use super::simulation::{Outcome, Run, run_with};
use super::{MS, SECOND, expect_events};

/// These have exposed the mutant before, which saves the search.
const KNOWN_SEEDS: [u64; 2] = [19, 32];

fn run_with_deposed_leaders(seed: u64) -> Outcome {
    let omissions = Omissions::parse("without=experiment,gateways,actors,types,wild,loss,stalls")
        .expect("the options are valid");
    run_with(Run { seed, omissions, ..Run::default() }, |plan| {
        plan.behaviour =
            Behaviour { reads: Reads::Quorum, redirect: false, ..plan.behaviour.clone() };
        (plan.nodes, plan.gateways) = ([3, 5][seed as usize % 2], 2);
        plan.faults =
            vec![Fault::FreezeLeader, Fault::IsolateLeader, Fault::OneWay, Fault::Transfer];
        plan.faults.extend([Fault::HealLinks; 2]);
        (plan.faults_us, plan.fault_every_us) = (6 * SECOND, 400 * MS);
        (plan.clients, plan.roaming, plan.keys, plan.value_bytes) = (8, true, 1, 0);
        (plan.think_us, plan.pipeline, plan.transactions) = (80 * MS, 1, false);
    })
}

/// The seeds that expose the mutant also show that the faults are harsh enough.
#[test]
#[ignore = "slow"]
fn replies_of_deposed_leaders_reach_clients_only_if_no_round_confirms_them() {
    break_rules(&[Rule::TentativeReplyIsHeld]);
    let is_stale = |seed: &u64| {
        let violation = run_with_deposed_leaders(*seed).violation;
        violation.is_some_and(|text| text.contains("not linearizable"))
    };
    let seeds =
        Vec::from_iter(KNOWN_SEEDS.into_iter().chain(33..SEEDS_MAX).filter(is_stale).take(2));
    break_rules(&[]);
    assert_eq!(seeds.len(), 2, "too few runs of the mutant returned stale data");
    for seed in seeds {
        let outcome = run_with_deposed_leaders(seed);
        assert_eq!(outcome.violation, None, "seed {seed}");
        assert!(outcome.coverage.of(Rare::TentativeRead) > 0, "seed {seed}");
    }
}

/// `SEEDS` sets the number of runs.
#[test]
#[ignore = "slow"]
fn reads_through_gateways_are_linearizable_while_leaders_and_members_change() {
    let count = std::env::var("SEEDS").map_or(8, |it| it.parse().expect("SEEDS is a number"));
    let runs = Vec::from_iter((0..count).map(|seed| (seed, run_with_deposed_leaders(seed))));
    for (seed, outcome) in &runs {
        assert_eq!(outcome.violation, None, "seed {seed}");
    }
    for rare in [Rare::ClocksStopped, Rare::OneWay, Rare::ConfigurationKnown] {
        assert!(runs.iter().any(|(_, it)| it.coverage.of(rare) > 0), "never happened: {rare:?}");
    }
    expect_events(runs.into_iter(), &(Rare::TentativeRead..=Rare::TentativeDiscarded));
}
