//! The seeded simulator: many short runs of a cluster, each checked after every step.
//!
//! `cargo test -p paxos --test simulator` runs few seeds, so that it is quick. `cargo xtask sim` runs
//! many. `SEEDS=100000` sets the number, and `FROM=…` the first one. If a seed
//! fails, the test shortens its run and prints the command that replays the short run with its
//! trace.

use crate::harness::coverage::Rare;
use crate::harness::foul::Foul;
use crate::harness::seeds::{Less, Simulator, check, describe, shrink};
use crate::harness::simulation::{Run, TRAITS, run};

const SEEDS_QUICK: u64 = 300;
/// With this number of seeds or more, every kind of event must happen at least once.
const SEEDS_OF_FULL_COVERAGE: u64 = 2_000;
/// Number of trace lines that a replay shows, counted from the end.
const TRACE_LINES: usize = 200;

const SIMULATOR: Simulator<Rare> = Simulator {
    name: "protocol",
    package: "paxos",
    traits: &TRAITS,
    run: |seed, less, trace_lines_max| {
        run(Run { seed, less: less.clone(), trace_lines_max, ..Run::default() })
    },
    too_rare: &[],
};

#[test]
fn seeds() {
    SIMULATOR.check_seeds(SEEDS_QUICK, SEEDS_OF_FULL_COVERAGE);
}

/// Each of these seeds has failed in a long run. A change of the simulator may give it another course.
#[test]
fn rare_runs_pass() {
    for (seed, course) in [
        (179_877_006_800_040, "a snapshot is ahead of the journal, and the configuration changes"),
        (179_877_006_800_508, "a pause puts off the report of a closed connection"),
        (179_877_006_816_178, "the first Accept of the highest id precedes its heartbeat"),
        (179_877_006_846_331, "only snapshots know that a slot is chosen"),
    ] {
        assert_eq!(run(Run { seed, ..Run::default() }).violation, None, "seed {seed}: {course}");
    }
}

#[test]
fn replay() {
    SIMULATOR.replay(TRACE_LINES);
}

/// A failing run is shortened. The shorter run must still fail, and the same check must report the
/// failure.
#[test]
fn failing_run_is_shortened_and_still_fails() {
    let life = |seed, less: &Less| {
        let foul = Some(Foul::SpeakBeforeSync);
        run(Run { seed, foul, less: less.clone(), ..Run::default() })
    };
    let (seed, long) = (0..200)
        .map(|seed| (seed, life(seed, &Less::default())))
        .find(|(_, life)| life.violation.is_some() && life.strikes.len() > 1)
        .expect("it is found within so many seeds");
    let (less, short) = shrink(&TRAITS, |less| life(seed, less)).expect("it fails");
    eprintln!("{}", describe("paxos", seed, &less, &short));
    assert!(short.strikes.len() < long.strikes.len());
    let read_back = Less::parse(&less.to_string()).expect("its own text");
    let again = life(seed, &read_back);
    assert_eq!(again.violation, short.violation);
    let of = |violation: Option<String>| check(&violation.unwrap_or_default());
    assert_eq!(of(short.violation), of(long.violation));
}
