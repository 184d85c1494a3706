//! Mutation tests, which show that the other tests can fail. Each protocol rule is broken in turn.
//! A replica with a broken rule is called a mutant, and must cause a visible violation:
//! - the checker reports a violation in a script, or the replica panics,
//! - a simulator seed violates an invariant, or
//! - a model finds a violation.
//!
//! Each run first tries the test listed in `mutants.txt`, which an earlier search found. If that
//! does not catch the mutant, it searches in the order above and stops at the first violation. With
//! the environment variable `ALL_PROOFS`, which `cargo xtask mutants` sets, it keeps going, and the
//! table lists every test that detects a mutant. `UPDATE_PROOFS=1` repeats the search and rewrites
//! `mutants.txt`.
//!
//! A surviving mutant means that no test covers the rule. A script whose output merely differs from
//! the recorded one does not count as a violation. Some rules come in pairs that prevent the same
//! failure, so a violation occurs only if both are broken. `EITHER_IS_ENOUGH` lists these pairs,
//! and the tests must catch each pair.
//!
//! Mutants run without `Replica::check_invariants`, because bad internal state alone is not a
//! visible violation.
//!
//! A `Rule` is a line of replica code that can be broken (in a debug build). A `HarnessBug` is a
//! bug injected into the code around the replica. `cargo test -p paxos --test simulator
//! every_mutant -- --ignored --nocapture` prints the table.

use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, Once};

use crate::harness::cluster::Cluster;
use crate::harness::harness_bug::HarnessBug;
use crate::harness::schedules::SCHEDULES;
use crate::harness::script;
use crate::harness::simulation::{Run, run};
use crate::model::bounds::Bounds;
use crate::model::broken::{STATES_MAX, STOP_SIGN, model_for, models};
use crate::model::search::search;
use paxos::{NodeId, Rule, break_rules};

/// For each mutant (injected bug), the first test that detected it in an earlier run. Each line has
/// the name of the mutant and the test: `script NAME`, `seed NUMBER` or `model`.
const KNOWN_CATCHES: &str = include_str!("mutants.txt");
/// Simulator seeds that detected a mutant in earlier runs. The test tries them before the models,
/// because the models take longer.
const SEEDS_FIRST: [u64; 18] =
    [0, 2, 4, 7, 8, 16, 24, 35, 43, 47, 55, 212, 288, 711, 1_007, 1_047, 2_448, 2_741];
const SEEDS_MAX: u64 = 20_000;
/// Number of simulator seeds to try for a mutant that changes a script's output but causes no
/// violation in any script.
const SEEDS_IF_OUTPUT_CHANGED: u64 = 100;

#[derive(Clone, Copy, Debug)]
enum Mutant {
    Core(Rule),
    Harness(HarnessBug),
}

/// Two rules that prevent the same failure. A violation occurs only if both are broken.
struct Pair {
    rules: [Rule; 2],
    /// Why it is safe to break only one of the rules.
    why: &'static str,
}

const EITHER_IS_ENOUGH: [Pair; 1] = [Pair {
    rules: [Rule::SupersededLeaderStops, Rule::ChosenBelowExcludesLearnedSlots],
    why: "a superseded leader that keeps going gets no more entries chosen, because a quorum has \
          promised a higher ballot. It can only report which slots are chosen. The report is \
          correct, because it covers only slots that were chosen before phase 1 ended, or by this \
          ballot. If the report also covered slots that the leader learned later, it would still \
          be correct as long as a superseded leader stops immediately",
}];

fn is_paired(name: &str) -> bool {
    let mut rules = EITHER_IS_ENOUGH.iter().flat_map(|pair| pair.rules);
    rules.any(|rule| format!("{rule:?}") == name)
}

#[derive(Debug)]
struct Catch {
    name: String,
    scripts: Scripts,
    seed: Option<(u64, String)>,
    model: Option<ModelResult>,
}

/// Result of the model that must catch a mutant.
#[derive(Debug)]
struct ModelResult {
    name: &'static str,
    /// The violation that the model found, as text. `None` if it found none.
    violation: Option<String>,
}

impl Catch {
    fn is_caught(&self) -> bool {
        let is_violated = |model: &ModelResult| model.violation.is_some();
        !self.scripts.violated.is_empty()
            || self.seed.is_some()
            || self.model.as_ref().is_some_and(is_violated)
    }

    /// Returns this mutant's line for `mutants.txt`, which names the fastest test that catches it.
    fn known_catch(&self) -> Option<String> {
        let known_catch = match (self.scripts.violated.first(), &self.seed) {
            (Some(script), _) => format!("script {script}"),
            (None, Some((seed, _))) => format!("seed {seed}"),
            (None, None) if self.is_caught() => "model".to_owned(),
            (None, None) => return None,
        };
        Some(format!("{} {known_catch}\n", self.name))
    }
}

/// Names of the scripts whose result changes when a rule is broken. The test plays all scripts with
/// the broken rule.
#[derive(Debug, Default)]
struct Scripts {
    /// Scripts in which the checker reports a violation or the replica panics.
    violated: Vec<String>,
    /// Scripts without a violation whose output differs from the recorded one.
    changed: Vec<String>,
}

/// Returns true if the mutant's name starts with one of the comma-separated prefixes in `only`. The
/// list comes from the environment variable `ONLY`, for example `Lease,NoCheckpoint`.
fn is_wanted(broken: &Mutant, only: &str) -> bool {
    let name = match broken {
        Mutant::Core(rule) => format!("{rule:?}"),
        Mutant::Harness(bug) => format!("{bug:?}"),
    };
    only.split(',').any(|start| name.starts_with(start))
}

thread_local! {
    /// The source file of this thread's last panic.
    static LAST_PANIC_FILE: RefCell<String> = const { RefCell::new(String::new()) };
    static IS_BROKEN: Cell<bool> = const { Cell::new(false) };
}

/// Runs `act` with these rules broken. Mutants often panic, so panic messages are suppressed during
/// the call.
fn with_broken_rules<T>(rules: &[Rule], act: impl FnOnce() -> T) -> T {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let default_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |stop| {
            let place = stop.location().map(|place| place.file().to_owned()).unwrap_or_default();
            LAST_PANIC_FILE.set(place);
            if !IS_BROKEN.get() {
                default_hook(stop);
            }
        }));
    });
    IS_BROKEN.set(true);
    break_rules(rules);
    let outcome = act();
    break_rules(&[]);
    IS_BROKEN.set(false);
    outcome
}

#[test]
#[ignore = "slow"]
fn every_mutant_is_caught() {
    let only = std::env::var("ONLY").unwrap_or_default();
    let all = Rule::ALL.map(Mutant::Core).into_iter().chain(HarnessBug::ALL.map(Mutant::Harness));
    let mutants: Vec<Mutant> = all.filter(|broken| is_wanted(broken, &only)).collect();
    let catches = Mutex::new(Vec::new());
    let next = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while let Some(broken) = mutants.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let catch = catch_mutant(*broken);
                    catches.lock().expect("the lock is not poisoned").push(catch);
                }
            });
        }
    });
    let mut catches = catches.into_inner().expect("the lock is not poisoned");
    catches.sort_by(|a, b| a.name.cmp(&b.name));
    catches.iter().for_each(|catch| eprintln!("{}", line(catch)));
    let uncaught = catches.iter().filter(|catch| !catch.is_caught() && !is_paired(&catch.name));
    let alive: Vec<&Catch> = uncaught.collect();
    assert!(
        alive.is_empty(),
        "no test detects these mutants, or they only change the output of a script: {alive:?}"
    );
    let is_missed = |catch: &&Catch| catch.model.as_ref().is_some_and(|m| m.violation.is_none());
    let missed: Vec<&Catch> = catches.iter().filter(is_missed).collect();
    assert!(missed.is_empty(), "the models of these rules found no violation: {missed:?}");
    assert_eq!(catches.len(), mutants.len());
    if updates_known_catches() && only.is_empty() {
        let known_catches: String = catches.iter().filter_map(Catch::known_catch).collect();
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/mutants.txt");
        std::fs::write(path, known_catches).expect("write mutants.txt");
    }
}

/// Checks that each rule for configuration changes (the stop sign, DESIGN §3) has a model. With
/// `ALL_PROOFS`, the test `every_mutant_is_caught` also checks that this model catches the mutant.
#[test]
fn every_stop_sign_rule_has_a_model() {
    let missing: Vec<Rule> =
        STOP_SIGN.into_iter().filter(|rule| model_for(*rule).is_none()).collect();
    assert!(missing.is_empty(), "no model for {missing:?}");
}

#[test]
#[ignore = "slow"]
fn paired_rules_cause_a_violation_only_if_both_are_broken() {
    for Pair { rules, why } in EITHER_IS_ENOUGH {
        for rule in rules {
            let violated =
                with_broken_rules(&[rule], || play_scripts(None, true, |_| true)).violated;
            assert!(violated.is_empty(), "breaking only {rule:?} causes a violation: {violated:?}");
        }
        let violated = with_broken_rules(&rules, || play_scripts(None, true, |_| true)).violated;
        assert!(!violated.is_empty(), "no script shows a violation when {rules:?} are broken");
        eprintln!("{rules:?}: violation in {violated:?}\n  {why}");
    }
}

/// Each schedule (a fixed sequence of events) is safe only because of certain protocol rules.
/// Breaking those rules must change the output of the schedule's script. The test
/// `every_mutant_is_caught` checks that a violation results.
#[test]
fn every_schedule_changes_its_output_without_its_rule() {
    let mut untouched = Vec::new();
    for (schedule, name, broken) in SCHEDULES {
        let rules = Rule::ALL.into_iter().filter(|rule| broken.contains(&&*format!("{rule:?}")));
        let rules: Vec<Rule> = rules.collect();
        let bug = HarnessBug::ALL.into_iter().find(|bug| broken.contains(&&*format!("{bug:?}")));
        assert_eq!(rules.len() + usize::from(bug.is_some()), broken.len(), "{broken:?}");
        let path = format!("{}/tests/scripts/{name}.txt", env!("CARGO_MANIFEST_DIR"));
        let recorded = std::fs::read_to_string(&path).expect("read the script");
        let result = with_broken_rules(&rules, || play_one(&recorded, bug));
        if matches!(result, ScriptResult::AsRecorded) && !broken.is_empty() {
            untouched.push(format!("{schedule}: {name} without {broken:?}"));
        }
    }
    assert!(untouched.is_empty(), "unchanged output:\n{}", untouched.join("\n"));
}

/// If no rule is broken, the simulator must find no violation, and all scripts must have their
/// recorded output.
#[test]
#[ignore = "slow"]
fn runs_and_scripts_report_no_violation_without_a_mutant() {
    break_rules(&[]);
    for seed in 0..50 {
        let outcome = run(Run { seed, ..Run::default() });
        assert!(outcome.violation.is_none(), "seed {seed}: {:?}", outcome.violation);
    }
    let scripts = play_scripts(None, true, |_| true);
    assert!(scripts.violated.is_empty() && scripts.changed.is_empty(), "{scripts:?}");
}

#[test]
#[should_panic(expected = "this node holds a lease or grants, but is not the leader")]
fn invariants_detect_a_lease_that_outlives_its_ballot() {
    let mut cluster = Cluster::three_nodes(100);
    cluster.take_over(NodeId(1));
    cluster.run(100, 5, &[]);
    with_broken_rules(&[Rule::LeaseEndsWithBallot], || cluster.give_up_store(NodeId(1)));
    // No rule is broken any longer, so the harness resumes checking invariants on this tick.
    cluster.tick(NodeId(1));
}

/// The models in `model/broken.rs` find violations for broken rules. With no rule broken, they must
/// find none.
#[test]
#[ignore = "slow"]
fn models_report_no_violation_without_a_mutant() {
    break_rules(&[]);
    let states_max = if wants_all_catches() { STATES_MAX / 4 } else { STATES_MAX / 40 };
    for bounds in models() {
        let violation = search(bounds, states_max).violation;
        assert!(violation.is_none(), "{}:\n{}", bounds.name, violation.unwrap_or_default());
    }
}

fn wants_all_catches() -> bool {
    std::env::var_os("ALL_PROOFS").is_some()
}

fn updates_known_catches() -> bool {
    std::env::var_os("UPDATE_PROOFS").is_some()
}

fn catch_mutant(broken: Mutant) -> Catch {
    match broken {
        Mutant::Core(rule) => with_broken_rules(&[rule], || find_violation(broken)),
        Mutant::Harness(_) => with_broken_rules(&[], || find_violation(broken)),
    }
}

/// Searches for a test that catches this mutant.
fn find_violation(broken: Mutant) -> Catch {
    let (name, bug, model) = match broken {
        Mutant::Core(rule) => (format!("{rule:?}"), None, model_for(rule)),
        Mutant::Harness(bug) => (format!("{bug:?} (shell)"), Some(bug), None),
    };
    let is_caught = |seed: u64| {
        let violation = run(Run { seed, bug, ..Run::default() }).violation?;
        Some((seed, violation))
    };
    let search_model = |bounds: &'static Bounds| {
        let violation = search(bounds, STATES_MAX).violation;
        let last_line = |text: String| text.lines().last().unwrap_or_default().to_owned();
        ModelResult { name: bounds.name, violation: violation.map(last_line) }
    };
    let wants_all = wants_all_catches();
    let mut catch = Catch { name, scripts: Scripts::default(), seed: None, model: None };
    if !wants_all && !updates_known_catches() {
        let known = KNOWN_CATCHES
            .lines()
            .find_map(|line| line.strip_prefix(&*catch.name)?.strip_prefix(' '));
        match known.map(|known_catch| known_catch.split_once(' ').unwrap_or((known_catch, ""))) {
            Some(("script", script)) => {
                catch.scripts = play_scripts(bug, true, |name| name == script);
            }
            Some(("seed", seed)) => catch.seed = is_caught(seed.parse().expect("a seed")),
            Some(_) => catch.model = model.map(search_model),
            None => {}
        }
        if catch.is_caught() {
            return catch;
        }
    }
    catch.scripts = play_scripts(bug, wants_all, |_| true);
    if wants_all || !catch.is_caught() {
        catch.seed = SEEDS_FIRST.into_iter().find_map(is_caught);
    }
    if wants_all || !catch.is_caught() {
        catch.model = model.map(search_model);
    }
    if !catch.is_caught() && !is_paired(&catch.name) {
        let is_noticed = !catch.scripts.changed.is_empty();
        let seeds = if is_noticed { SEEDS_IF_OUTPUT_CHANGED } else { SEEDS_MAX };
        catch.seed = (0..seeds).find_map(is_caught);
    }
    catch
}

/// Runs the scripts whose names `is_wanted` accepts. Returns the scripts with a violation, and
/// those whose output changed. Stops at the first violation unless `plays_all` is set.
fn play_scripts(
    bug: Option<HarnessBug>,
    plays_all: bool,
    is_wanted: impl Fn(&str) -> bool,
) -> Scripts {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scripts");
    let mut recorded: Vec<(String, String)> = std::fs::read_dir(directory)
        .expect("read the scripts directory")
        .map(|entry| {
            let path = entry.expect("read a directory entry").path();
            let name = path.file_stem().expect("a file name").to_string_lossy().into_owned();
            (name, path)
        })
        .filter(|(name, _)| is_wanted(name))
        .map(|(name, path)| (name, std::fs::read_to_string(path).expect("read the script")))
        .collect();
    // Short scripts come first, because they take less time. Scripts with large values on slow
    // links come last, because they take longest.
    recorded.sort_by_key(|(_, text)| (text.contains(" bandwidth="), text.len()));
    let mut scripts = Scripts::default();
    for (name, text) in recorded {
        match play_one(&text, bug) {
            ScriptResult::AsRecorded => {}
            ScriptResult::Changed => scripts.changed.push(name),
            ScriptResult::Violated => scripts.violated.push(name),
        }
        if !plays_all && !scripts.violated.is_empty() {
            break;
        }
    }
    scripts.violated.sort();
    scripts.changed.sort();
    scripts
}

enum ScriptResult {
    AsRecorded,
    Changed,
    Violated,
}

fn play_one(recorded: &str, bug: Option<HarnessBug>) -> ScriptResult {
    match std::panic::catch_unwind(|| script::play(&script::parse(recorded), bug)) {
        Ok((_, Some(_violation))) => ScriptResult::Violated,
        Ok((played, None)) if script::write(&played) == recorded => ScriptResult::AsRecorded,
        // A panic in the replica counts as a violation. A panic in the harness does not: it may
        // only mean that an expected message is missing, for example.
        Err(_) if LAST_PANIC_FILE.with_borrow(|place| !place.contains("tests/")) => {
            ScriptResult::Violated
        }
        Ok(_) | Err(_) => ScriptResult::Changed,
    }
}

fn line(catch: &Catch) -> String {
    let seed = catch.seed.as_ref().map_or(String::new(), |(seed, violation)| {
        format!("; seed {seed}: {}", violation.chars().take(100).collect::<String>())
    });
    let summarize = |how: &str, scripts: &[String]| match scripts {
        [] => String::new(),
        [one] => format!("; {how} {one}"),
        [first, rest @ ..] => format!("; {how} {first} and {} more", rest.len()),
    };
    let violated = summarize("violation in script", &catch.scripts.violated);
    let changed = summarize("changed output in", &catch.scripts.changed);
    let model = catch.model.as_ref().and_then(|ModelResult { name, violation }| {
        violation.as_ref().map(|violation| format!("; model {name}: {violation}"))
    });
    let found = [violated, changed, seed, model.unwrap_or_default()].concat();
    format!("mutant: {:36} {}", catch.name, found.trim_start_matches("; "))
}
