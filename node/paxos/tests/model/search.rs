//! Breadth-first search through all states.

use std::collections::{HashSet, VecDeque};
use std::fmt;
use std::hash::BuildHasherDefault;
use std::time::{Duration, Instant};

use super::bounds::Bounds;
use super::fingerprint::{Fingerprint, IdentityHasher};
use super::local::StateTable;
use super::world::{Action, World, describe};

#[derive(Debug, Default)]
pub struct Report {
    pub states: usize,
    pub transitions: usize,
    pub depth: usize,
    pub exhausted: bool,
    /// Number of distinct states of individual nodes.
    pub nodes: usize,
    /// Number of calls for which the replica code was actually run.
    pub calls: usize,
    /// Number of states with two leaders at the same time.
    pub two_leaders: usize,
    /// Number of states in which a leader holds a lease.
    pub leased: usize,
    /// The highest number of chosen slots in any state.
    pub declared_max: usize,
    pub violation: Option<String>,
    pub wall: Duration,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} states, {} transitions, depth {}, {}; two leaders in {}, a lease in {}, up to {} \
             slots declared; {} node states, {} calls; {:.1} s",
            self.states,
            self.transitions,
            self.depth,
            if self.exhausted { "exhausted" } else { "bounded" },
            self.two_leaders,
            self.leased,
            self.declared_max,
            self.nodes,
            self.calls,
            self.wall.as_secs_f64(),
        )
    }
}

/// Searches the model completely, or until it has visited `states_max` states (0 means no limit).
pub fn search(bounds: &Bounds, states_max: usize) -> Report {
    explore(bounds, states_max, |_, _| {})
}

/// Like [`search`], but calls `visit` with every state.
pub fn explore(
    bounds: &Bounds,
    states_max: usize,
    mut visit: impl FnMut(&World, &StateTable),
) -> Report {
    let started = Instant::now();
    let mut table = StateTable::new(bounds.clone());
    let mut report = Report::default();
    let mut seen: HashSet<u128, BuildHasherDefault<IdentityHasher>> = HashSet::default();
    // For each state, the index of the state from which it was first reached, and the action that
    // led to it.
    let mut trail: Vec<(u32, Action)> = vec![(0, Action::AdvanceTime)];
    let mut first = World::new(&mut table);
    for action in bounds.prelude {
        let next = first.step(*action, &mut table).expect("each prelude action is possible");
        first = next.expect("the prelude causes no violation");
    }
    seen.insert(Fingerprint::of(&first));
    let mut frontier: VecDeque<World> = [first].into();
    let (mut level_end, mut actions) = (1, Vec::new());
    while let Some(world) = frontier.pop_front() {
        let number = report.states;
        if number == level_end {
            report.depth += 1;
            level_end = trail.len();
        }
        if states_max > 0 && number >= states_max {
            break;
        }
        report.states += 1;
        visit(&world, &table);
        report.two_leaders += usize::from(world.leaders(&table) > 1);
        report.leased += usize::from(world.leased(&table) > 0);
        report.declared_max = report.declared_max.max(world.declared());
        world.actions(&table, &mut actions);
        for &action in &actions {
            let Some(outcome) = world.step(action, &mut table) else { continue };
            report.transitions += 1;
            match outcome {
                Ok(next) => {
                    if seen.insert(Fingerprint::of(&next)) {
                        trail.push((number as u32, action));
                        frontier.push_back(next);
                    }
                }
                Err(violation) => {
                    let steps = schedule(&trail, number, action, &table);
                    report.violation = Some(format!("{steps}\n=> {violation}"));
                    frontier.clear();
                    break;
                }
            }
        }
    }
    report.exhausted =
        report.violation.is_none() && frontier.is_empty() && report.states == trail.len();
    report.nodes = table.node_count();
    report.calls = table.call_count();
    report.wall = started.elapsed();
    report
}

fn schedule(
    trail: &[(u32, Action)],
    mut number: usize,
    last: Action,
    table: &StateTable,
) -> String {
    let mut steps = vec![describe(last, table)];
    while number > 0 {
        let (before, action) = trail[number];
        steps.push(describe(action, table));
        number = before as usize;
    }
    steps.extend(table.bounds.prelude.iter().rev().map(|action| describe(*action, table)));
    let lines = steps.iter().rev().enumerate().map(|(at, step)| format!("{}. {step}", at + 1));
    lines.collect::<Vec<_>>().join("\n")
}
