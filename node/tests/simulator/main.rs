//! A deterministic simulator of whole nodes. It runs a node's production code in virtual time:
//! replica, journal, loading, store, snapshots, wire format and request validation. The simulated
//! disks lose unsynced data, tear writes, corrupt data and fill up. In most runs, some clients
//! connect through real gateways.
//!
//! `cargo test -p node --test simulator` runs only a few seeds, to stay fast. `SEEDS=100000` runs
//! more seeds on all cores, starting at seed `FROM=…`. When a run fails, the test shrinks it and
//! prints a command that replays the shrunk run and shows its trace.

#![allow(unreachable_pub, reason = "modules of a test target, not of a library")]

mod actors;
mod broken;
#[path = "../../paxos/tests/harness/chance.rs"]
mod chance;
mod changes;
mod checker;
mod clients;
#[path = "../../paxos/tests/harness/clock.rs"]
mod clock;
mod clock_stops;
mod corruption;
mod coverage;
mod disks;
#[path = "../exactly_once/dispatch.rs"]
mod dispatch;
mod experiments;
mod faults;
mod feed;
mod fencing;
mod forks;
mod gateways;
mod identities;
mod iterations;
mod lifecycle;
mod machine;
mod outages;
mod paused_machines;
mod peer_connections;
mod plan;
#[path = "../../paxos/tests/harness/rare.rs"]
mod rare;
mod recovery;
mod request_generator;
mod requests;
#[path = "../../paxos/tests/harness/seeds.rs"]
mod seeds;
mod setup;
mod simulation;
mod single_faults;
#[cfg(debug_assertions)]
mod tentative_reads;

use std::ops::RangeInclusive;
use std::sync::Mutex;

use broken::{Broken, SEEDS_MAX};
use coverage::{
    ACTOR_EVENTS, CORRUPTION_EVENTS, FENCING_EVENTS, GATEWAY_EVENTS, LEFT_TO_PROTOCOL, Rare,
};
use plan::FEATURES;
use rare::Event;
use seeds::{Omissions, Simulator, describe, shrink, violation_kind};
use simulation::{Outcome, Run, missing_commands, run};
use store::{Applying, Limit, Limits, STORE_VERSION_NEWEST, Store};
use workload::history::Action;

/// The same allocator as in `paxos-node`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

pub const MS: u64 = 1_000;
pub const SECOND: u64 = 1_000_000;

/// `make test` runs only a few seeds, to stay fast. `.ci/run` continues with the next ones, and
/// `cargo xtask test-long` runs many.
const SEEDS_QUICK: u64 = 30;
/// With at least this many seeds, every kind of event must occur at least once. The rarest ones
/// occur in about 1 in 500 runs, though often several times within such a run.
const SEEDS_FOR_FULL_COVERAGE: u64 = 20_000;
/// A seed with which `log_time_mutant_is_detected` immediately detects the broken rule. It saves
/// the test from searching through many seeds.
#[cfg(debug_assertions)]
const LOG_TIME_SEED: u64 = 27;
/// Number of trace lines that a replay shows.
const TRACE_LINES: usize = 300;

const SIMULATOR: Simulator<Rare> = Simulator {
    name: "whole nodes",
    package: "node",
    features: &FEATURES,
    run: |seed, less, trace_lines_max| {
        run(Run { seed, omissions: less.clone(), trace_lines_max, ..Run::default() })
    },
    too_rare: LEFT_TO_PROTOCOL,
};

#[test]
fn seeds() {
    SIMULATOR.check_seeds(SEEDS_QUICK, SEEDS_FOR_FULL_COVERAGE);
}

/// Each of these seeds once failed in a long run. Changing the simulator may change the scenario
/// that a seed produces.
#[test]
#[ignore = "slow"]
fn rare_runs_pass() {
    for (seed, scenario) in [
        (179_877_006_803_517, "a follower forwards a long backlog of batches"),
        (179_877_006_826_155, "a peer trims the slot that a candidate prepares"),
        (179_877_006_859_313, "only a removed member knows the configuration"),
        (179_877_006_865_460, "the peers trim a slot that a new leader proposes again"),
        (
            179_877_006_886_951,
            "the client that must delete is still waiting on a node with a full disk",
        ),
        (27_010_603, "a segment is copied to another node and must not come back as a foreign one"),
        (9_700_998, "a new member catches up barely faster than the log grows"),
    ] {
        assert_eq!(run(Run { seed, ..Run::default() }).violation, None, "seed {seed}: {scenario}");
    }
}

/// Checks that a few seeds are enough to execute the commands of every data type, and every script.
#[test]
#[ignore = "slow"]
fn every_command_has_an_effect() {
    let mut seeds = (0..SEEDS_MAX).filter(|seed| plan::types_of(*seed).is_some());
    let mut missing = missing_commands(seeds.next().expect("some runs use all types"));
    while !missing.is_empty() {
        let seed = seeds.next().unwrap_or_else(|| panic!("these had no effect: {missing:?}"));
        missing = &missing & &missing_commands(seed);
    }
}

/// The simulator and the nemesis (fault injector) need a script that exceeds the step budget for a
/// write and is therefore postponed. This test checks that their long script still does, even if
/// step costs change.
#[test]
fn long_script_of_the_clients_needs_more_than_brief_steps() {
    let command = workload::commands::command(&workload::encodings::LONG.into(), &Action::Incr);
    let words = Vec::from_iter(command.iter().map(|word| &word[..]));
    // A little more than the store's `BRIEF_STEPS`, the limit beyond which a write is postponed.
    let steps_max = 4_500_000;
    let mut store = Store::new();
    store.set_version(STORE_VERSION_NEWEST);
    store.set_limits(Limits { steps_max, ..Limits::default() });
    let reply = store.apply(Applying { slot: 1, time_ms: 1, seed: 0 }, &words);
    assert_eq!(reply, store::resp::Reply::error(store.limit_error(Limit::Steps)));
}

/// Returns short runs with blocked clients, subscribers and many snapshots, each with its seed.
fn runs_with_actors() -> impl Iterator<Item = (u64, Outcome)> {
    let less = Omissions::parse("without=experiment,gateways").expect("the options are valid");
    let seeds = (0..).filter(|seed| plan::favors_snapshots(*seed)).take(SEEDS_MAX as usize);
    seeds.map(move |seed| (seed, run(Run { seed, omissions: less.clone(), ..Run::default() })))
}

/// Checks that a few seeds are enough to cover all blocked-client and subscriber events.
#[test]
#[ignore = "slow"]
fn waiters_and_subscribers_have_an_effect() {
    expect_events(runs_with_actors(), &ACTOR_EVENTS);
}

fn expect_events(mut runs: impl Iterator<Item = (u64, Outcome)>, events: &RangeInclusive<Rare>) {
    let mut missing = Vec::from_iter(Rare::ALL.iter().filter(|rare| events.contains(rare)));
    while !missing.is_empty() {
        let (seed, outcome) = runs.next().unwrap_or_else(|| panic!("never happened: {missing:?}"));
        assert_eq!(outcome.violation, None, "seed {seed}");
        missing.retain(|rare| outcome.coverage.of(**rare) == 0);
    }
}

/// Returns the runs with one fault at a time, each with its seed.
fn runs_with_single_faults() -> impl Iterator<Item = (u64, Outcome)> {
    let seeds = (0..).filter(|seed| plan::has_single_faults(*seed)).take(SEEDS_MAX as usize);
    seeds.map(|seed| (seed, run(Run { seed, ..Run::default() })))
}

/// Checks that a few seeds are enough to cover the rare cases in which a gateway reroutes a client
/// to another node.
#[test]
#[ignore = "slow"]
fn single_faults_are_invisible_to_gateway_clients() {
    expect_events(runs_with_single_faults(), &GATEWAY_EVENTS);
}

/// Checks that a few seeds are enough to cover each kind of repair after disk corruption.
#[test]
#[ignore = "slow"]
fn corrupt_disks_are_repaired() {
    let less = Omissions::parse("without=experiment,gateways,actors,types")
        .expect("the options are valid");
    let outcome = |seed| (seed, run(Run { seed, omissions: less.clone(), ..Run::default() }));
    expect_events((0..SEEDS_MAX).map(outcome), &CORRUPTION_EVENTS);
}

/// Returns the runs in which nodes often lose their newest records, each with its seed.
fn runs_with_stale_disks() -> impl Iterator<Item = (u64, Outcome)> {
    let less = Omissions::parse("without=experiment,gateways,actors,types")
        .expect("the options are valid");
    let seeds = (0..).filter(|seed| plan::favors_stale_disks(*seed)).take(SEEDS_MAX as usize);
    seeds.map(move |seed| (seed, run(Run { seed, omissions: less.clone(), ..Run::default() })))
}

#[test]
#[ignore = "slow"]
fn one_witness_fences_a_node_with_a_stale_disk() {
    expect_events(runs_with_stale_disks(), &FENCING_EVENTS);
}

/// Expects one of the runs to fail with a violation that contains `expected`, caused by the broken
/// `rule`.
#[expect(clippy::print_stderr, reason = "`cargo xtask mutants` shows these lines as a table")]
fn expect_violation(
    mut runs: impl Iterator<Item = (u64, Outcome)>,
    rule: impl std::fmt::Debug,
    expected: &str,
) {
    let found = runs.find_map(|(seed, outcome)| {
        let text = outcome.violation?;
        violation_kind(&text).contains(expected).then_some((seed, text))
    });
    let (seed, text) = found.unwrap_or_else(|| panic!("{rule:?} was not detected"));
    let (name, text) = (format!("{rule:?} (whole node)"), text.chars().take(110));
    eprintln!("mutant: {name:36} seed {seed}: {}", String::from_iter(text));
}

#[test]
fn replay() {
    SIMULATOR.replay(TRACE_LINES);
}

/// Breaks the rule `LogTimeNeverCatchesUp`: log time runs faster after a leaderless period, so new
/// keys expire too early. The simulator must detect this.
#[cfg(debug_assertions)]
#[test]
#[ignore = "slow"]
fn log_time_mutant_is_detected() {
    node::break_rules(&[node::Rule::LogTimeNeverCatchesUp]);
    let found = std::iter::once(LOG_TIME_SEED).chain(0..SEEDS_MAX).find_map(|seed| {
        let text = run(Run { seed, ..Run::default() }).violation?;
        Some((seed, text))
    });
    node::break_rules(&[]);
    let (seed, text) = found.expect("the mutant is detected within the seed limit");
    eprintln!("mutant: {:36} seed {seed}: {text}", "LogTimeNeverCatchesUp (whole node)");
    assert!(text.contains("had a TTL of") && text.contains("expired within"), "{text}");
}

/// Breaks gateway rules. The simulator must detect the expected violation. `broken_rules.rs` has a
/// scenario for each rule.
#[cfg(debug_assertions)]
#[test]
#[ignore = "slow"]
fn every_mutant_of_rerouting_is_detected() {
    use gateway_core::Rule::*;
    for (rule, expected) in [
        (ChunkIsSettledBeforeRetry, "doubled"),
        (RerouteBreaksWatch, "not linearizable"),
        (RerouteInvalidatesCache, "a feed client did not catch up"),
        (BlockedCommandKeepsItsIds, "a reader did not get the next entry"),
        (ResumptionSkipsSeenFrames, "a gap or a duplicate"),
    ] {
        gateway_core::break_rules(&[rule]);
        expect_violation(runs_with_single_faults(), rule, expected);
        gateway_core::break_rules(&[]);
    }
}

/// `cargo xtask mutants` and `cargo xtask test-long` run these tests.
mod long_runs {
    use super::*;

    /// Checks the shrinking of a failing run. The shrunk run must fail the same check, even when
    /// started from the printed command. Each remaining fault must be necessary: omitting it must
    /// make that failure disappear.
    #[test]
    #[ignore = "long run"]
    fn shrunk_run_still_fails() {
        // A run with `ResendsBlindly` has many faults and takes minutes to shrink, so only
        // `cargo xtask mutants` includes that bug.
        let defects = [Broken::ForgetsLastSync, Broken::WatchesNothing, Broken::ResendsBlindly];
        let count = if std::env::var_os("ALL_PROOFS").is_some() { 3 } else { 2 };
        for broken in defects.into_iter().take(count) {
            let outcome = |seed, less: &Omissions| {
                run(Run { seed, broken: Some(broken), omissions: less.clone(), ..Run::default() })
            };
            let failing = broken.seeds().find_map(|seed| {
                let outcome = outcome(seed, &Omissions::default());
                Some((
                    seed,
                    outcome.injected_faults.len(),
                    violation_kind(outcome.violation.as_ref()?),
                ))
            });
            let (seed, strikes, wanted) =
                failing.expect("the mutant is detected within the seed limit");
            let (less, short) =
                shrink(&FEATURES, |less| outcome(seed, less)).expect("the run fails");
            eprintln!(
                "{broken:?}, from {strikes} faults: {}",
                describe("node", seed, &less, &short)
            );
            let read_back =
                Omissions::parse(&less.to_string()).expect("the printed options can be parsed");
            assert_eq!(read_back, less);
            let again = outcome(seed, &read_back);
            assert_eq!(again.violation, short.violation);
            assert_eq!(violation_kind(&short.violation.unwrap_or_default()), wanted);
            assert!(short.injected_faults.len() <= strikes);
            for strike in &short.injected_faults {
                let others = short.injected_faults.iter().map(|other| other.number);
                let faults = others.filter(|other| *other != strike.number).collect();
                let fewer = Omissions { faults: Some(faults), ..less.clone() };
                let fails = outcome(seed, &fewer)
                    .violation
                    .is_some_and(|text| violation_kind(&text) == wanted);
                assert!(!fails, "{broken:?}, seed {seed}: the run also fails without {strike:?}");
            }
        }
    }

    /// Shows that the checks can fail: they catch every deliberately injected bug.
    #[test]
    #[ignore = "long run"]
    fn every_mutant_of_nodes_disks_and_clients_is_detected() {
        let missed = Mutex::new(Vec::new());
        std::thread::scope(|scope| {
            for (broken, _) in Broken::ALL {
                let missed = &missed;
                scope.spawn(move || {
                    let found = broken.seeds().find_map(|seed| {
                        let outcome = run(Run { seed, broken: Some(broken), ..Run::default() });
                        outcome.violation.map(|text| (seed, text))
                    });
                    match found {
                        Some((seed, text)) => {
                            let text: String = text.chars().take(110).collect();
                            let name = format!("{broken:?} (whole node)");
                            eprintln!("mutant: {name:36} seed {seed}: {text}");
                        }
                        None => missed.lock().expect("no panics inside").push(broken),
                    }
                });
            }
        });
        let missed = missed.into_inner().expect("no panics inside");
        assert!(missed.is_empty(), "not detected within {SEEDS_MAX} seeds: {missed:?}");
    }

    /// Breaks each rule for forwarding, the mechanism by which any node serves its clients through
    /// the leader. The simulator must detect a violation. The listed seeds are known to expose one,
    /// and only shorten the search.
    #[cfg(debug_assertions)]
    #[test]
    #[ignore = "long run"]
    fn every_mutant_of_forwarding_is_detected() {
        use node::Rule::*;
        let less = Omissions::parse("without=experiment,gateways").expect("the options are valid");
        for (rule, known) in [
            (BatchIsExecutedOnce, 9),
            (NoBatchIsSkipped, 7),
            (ProcessBeginsWithFirstBatch, 52),
            (SnapshotContainsOrder, 0),
            (BatchesAreResent, 5),
        ] {
            node::break_rules(&[rule]);
            let found = std::iter::once(known).chain(0..SEEDS_MAX).find_map(|seed| {
                Some((
                    seed,
                    run(Run { seed, omissions: less.clone(), ..Run::default() }).violation?,
                ))
            });
            node::break_rules(&[]);
            let (seed, text) = found.unwrap_or_else(|| panic!("{rule:?} was not detected"));
            let (name, text) = (format!("{rule:?} (whole node)"), text.chars().take(110));
            eprintln!("mutant: {name:36} seed {seed}: {}", String::from_iter(text));
        }
    }

    #[cfg(debug_assertions)]
    #[test]
    #[ignore = "long run"]
    fn mutants_of_fencing_are_detected() {
        use node::Rule::*;
        for (rule, expected) in [
            (AllWitnessesAreConsulted, "know that its disk is stale"),
            (OneWitnessFences, "know that its disk is stale"),
            (OnlyActiveProcessIsRecorded, "its disk is not stale"),
        ] {
            node::break_rules(&[rule]);
            expect_violation(runs_with_stale_disks(), rule, expected);
            node::break_rules(&[]);
        }
    }

    /// Breaks rules for blocked clients and subscribers. The simulator must detect the expected
    /// violation; many seeds expose each one. `broken_rules.rs` has a dedicated scenario for each
    /// of these rules, and also for rules that random runs rarely exercise.
    #[cfg(debug_assertions)]
    #[test]
    #[ignore = "long run"]
    fn mutants_of_waiters_and_subscribers_are_detected() {
        use node::Rule::*;
        for (rule, expected) in [
            (OnlyBlockedClientsTimeOut, "an element was lost"),
            (PopWithoutElementBlocksAgain, "a pop timed out too early"),
            (KeysAreCheckedAfterSnapshot, "blocked on a non-empty queue"),
            (RemainingElementWakesNextWaiter, "blocked on a non-empty queue"),
            (SubscriptionBeginsAtApply, "subscriber"),
            (SnapshotClosesSubscribers, "a gap"),
        ] {
            node::break_rules(&[rule]);
            expect_violation(runs_with_actors(), rule, expected);
            node::break_rules(&[]);
        }
    }
}
