//! The seeded simulator: many short runs of a cluster, each checked after every step.
//!
//! `cargo test -p paxos --test simulator` runs only a few seeds, to stay fast; `cargo xtask sim`
//! runs many. `SEEDS=100000` sets the number of seeds, and `FROM=…` the first one. If a seed fails,
//! the test shrinks its run and prints the command that replays the shrunk run with its trace.

use crate::harness::coverage::Rare;
use crate::harness::harness_bug::HarnessBug;
use crate::harness::seeds::{Omissions, Simulator, describe, shrink, violation_kind};
use crate::harness::simulation::{FEATURES, Run, run};

const SEEDS_QUICK: u64 = 300;
/// With at least this many seeds, every rare event must occur at least once.
const SEEDS_FULL_COVERAGE: u64 = 2_000;
/// Number of trace lines that a replay shows, counted from the end.
const TRACE_LINES: usize = 200;

const SIMULATOR: Simulator<Rare> = Simulator {
    name: "protocol",
    package: "paxos",
    features: &FEATURES,
    run: |seed, omissions, trace_lines_max| {
        run(Run { seed, omissions: omissions.clone(), trace_lines_max, ..Run::default() })
    },
    too_rare: &[],
};

#[test]
fn seeds() {
    SIMULATOR.check_seeds(SEEDS_QUICK, SEEDS_FULL_COVERAGE);
}

/// Regression seeds, each of which once failed in a long run. Changing the simulator may make them
/// take a different path.
#[test]
fn regression_runs_pass() {
    for (seed, scenario) in [
        (179_877_006_800_040, "a snapshot is ahead of the journal, and the configuration changes"),
        (179_877_006_800_508, "a pause delays the notification of a closed connection"),
        (179_877_006_816_178, "the first Accept of the highest id precedes its heartbeat"),
        (179_877_006_846_331, "only snapshots know that a slot is chosen"),
    ] {
        assert_eq!(run(Run { seed, ..Run::default() }).violation, None, "seed {seed}: {scenario}");
    }
}

#[test]
fn replay() {
    SIMULATOR.replay(TRACE_LINES);
}

/// After a failing run is shrunk, it must still fail, and in the same check.
#[test]
fn failing_run_is_shrunk_and_still_fails() {
    let outcome = |seed, omissions: &Omissions| {
        let bug = Some(HarnessBug::SpeakBeforeSync);
        run(Run { seed, bug, omissions: omissions.clone(), ..Run::default() })
    };
    let (seed, long) = (0..200)
        .map(|seed| (seed, outcome(seed, &Omissions::default())))
        .find(|(_, outcome)| outcome.violation.is_some() && outcome.injected_faults.len() > 1)
        .expect("one of these seeds fails");
    let (omissions, short) =
        shrink(&FEATURES, |omissions| outcome(seed, omissions)).expect("the run fails");
    eprintln!("{}", describe("paxos", seed, &omissions, &short));
    assert!(short.injected_faults.len() < long.injected_faults.len());
    let read_back =
        Omissions::parse(&omissions.to_string()).expect("the printed omissions can be parsed");
    let again = outcome(seed, &read_back);
    assert_eq!(again.violation, short.violation);
    let of = |violation: Option<String>| violation_kind(&violation.unwrap_or_default());
    assert_eq!(of(short.violation), of(long.violation));
}
