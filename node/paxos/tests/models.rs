//! Runs the protocol models, each until all states are visited or its state limit is reached.
//! `model/mod.rs` explains the method, and `model/bounds.rs` what each model covers.

use std::collections::HashSet;

use crate::model::bounds::{Bounds, COMPARED, LEASES, MEMBERSHIP, Model, PAXOS};
use crate::model::search::{Report, explore, search};

/// Maximum number of states per model in `cargo test`. `cargo xtask model` runs the complete
/// search.
const STATES_QUICK: usize = 30_000;

#[expect(clippy::print_stderr, reason = "shows what the search has covered")]
fn check_models(models: &[Model]) {
    let wanted = std::env::var("STATES").ok();
    let only = std::env::var("ONLY").unwrap_or_default();
    for Model { bounds, states_max } in models.iter().filter(|m| m.bounds.name.contains(&only)) {
        let states_max = match wanted.as_deref() {
            Some("full") => *states_max,
            Some(states) => states.parse().expect("STATES must be a number or `full`"),
            None => STATES_QUICK,
        };
        let report = search(bounds, states_max);
        eprintln!("model {}\n  {}\n  {report}", bounds.name, bounds.description());
        assert!(
            report.violation.is_none(),
            "{}:\n{}",
            bounds.name,
            report.violation.unwrap_or_default()
        );
        assert!(report.declared_max > 0, "{}: nothing was ever chosen", bounds.name);
        let leases = bounds.leases.is_some();
        assert!(!leases || report.leased > 0, "{}: no node ever held a lease", bounds.name);
        eprintln!("{}", row(bounds, &report));
    }
}

/// Returns the result of a search as a row for the table in `model/mod.rs`.
fn row(bounds: &Bounds, report: &Report) -> String {
    let how = if report.exhausted { "exhausted" } else { "bounded" };
    let Report { states, transitions, depth, wall, .. } = report;
    let wall_s = wall.as_secs_f64();
    format!("| {} | {states} | {transitions} | {depth} | {wall_s:.0} | {how} |", bounds.name)
}

#[test]
#[ignore = "slow"]
fn paxos_models_have_no_violation() {
    check_models(PAXOS);
}

#[test]
#[ignore = "slow"]
fn membership_models_have_no_violation() {
    check_models(MEMBERSHIP);
}

#[test]
#[ignore = "slow"]
fn lease_models_have_no_violation() {
    check_models(LEASES);
}

/// The normal search ignores state that can no longer have an effect, such as old messages and the
/// absolute time of clocks. This test compares it with a search that ignores nothing. Both must
/// find the same states, as observed by clients and other nodes.
#[test]
#[ignore = "slow"]
fn reduced_search_finds_the_same_states_as_full_search() {
    for bounds in COMPARED {
        let full = Bounds { reduced: false, ..bounds.clone() };
        let [(small, reduced_states), (large, full_states)] = [bounds, &full].map(|bounds| {
            let mut reduced_states = HashSet::new();
            let report = explore(bounds, 0, |world, table| {
                reduced_states.insert(world.visible_state_hash(table));
            });
            assert!(report.exhausted, "{}: {:?}", bounds.name, report.violation);
            (report, reduced_states)
        });
        eprintln!(
            "{}: {} states, {} in the full search; {} externally visible",
            bounds.name,
            small.states,
            large.states,
            reduced_states.len()
        );
        assert!(
            small.states < large.states,
            "{}: the reduced search visits as many states as the full one",
            bounds.name
        );
        let (missed, more) = (
            full_states.difference(&reduced_states).count(),
            reduced_states.difference(&full_states).count(),
        );
        assert_eq!(
            (missed, more),
            (0, 0),
            "{}: the reduced search misses states, or finds states that do not exist",
            bounds.name
        );
    }
}
