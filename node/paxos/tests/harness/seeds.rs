//! Seed runner shared by both simulators. It runs many seeds on all cores and reports progress.
//! When a seed fails, it searches for the smallest run that fails in the same way.
//!
//! A run is shrunk by omitting parts of it ([`Omissions`]): kinds of faults, features of the
//! simulated environment (loss, drift, …), individual faults, and clients. The printed command
//! reproduces the shrunk run.

#![allow(clippy::print_stderr, reason = "reports progress on the terminal")]

use std::collections::BTreeSet;
use std::fmt;
use std::io::IsTerminal;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::rare::{Counters, Event};

/// Stop after this many failed seeds.
const FAILED_MAX: usize = 5;
/// Maximum number of runs spent shrinking one seed.
const SHRINK_RUNS_MAX: u32 = 500;
const LOG_INTERVAL: Duration = Duration::from_secs(10);
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);

/// Parses the environment variable `name` as a number, if it is set. Panics on any other value,
/// because the test would otherwise silently run the wrong seeds.
pub fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok().filter(|text| !text.is_empty())?;
    Some(text.parse().unwrap_or_else(|_| panic!("the variable {name} is not a number: {text}")))
}

/// The parts to omit from a failing run in order to shrink it, that is, to find a smaller run that
/// still fails.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Omissions {
    /// Names of the omitted fault kinds and run features (such as `loss`).
    pub without: BTreeSet<String>,
    /// If set, only the faults with these numbers are injected.
    pub faults: Option<BTreeSet<u64>>,
    pub clients: Option<u32>,
}

impl Omissions {
    /// Reads the environment variable `SHRUNK`, which is part of a printed replay command.
    pub fn from_environment() -> Omissions {
        let text = std::env::var("SHRUNK").unwrap_or_default();
        Omissions::parse(&text).unwrap_or_else(|| panic!("the variable SHRUNK is invalid: {text}"))
    }

    pub fn parse(text: &str) -> Option<Omissions> {
        let mut omissions = Omissions::default();
        for part in text.split_whitespace() {
            let (name, list) = part.split_once('=')?;
            let words = list.split(',').filter(|word| !word.is_empty());
            match name {
                "without" => omissions.without = words.map(str::to_owned).collect(),
                "faults" => {
                    let numbers = words.map(|word| word.parse().ok());
                    omissions.faults = Some(numbers.collect::<Option<_>>()?);
                }
                "clients" => omissions.clients = Some(list.parse().ok()?),
                _ => return None,
            }
        }
        Some(omissions)
    }

    pub fn omits(&self, name: &str) -> bool {
        self.without.contains(name)
    }

    /// Returns true if this fault is injected, and false if it is omitted from the shrunk run.
    pub fn allows_fault(&self, number: u64, kind: &str) -> bool {
        !self.omits(kind) && self.faults.as_ref().is_none_or(|kept| kept.contains(&number))
    }
}

impl fmt::Display for Omissions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        if !self.without.is_empty() {
            parts.push(format!("without={}", Vec::from_iter(self.without.clone()).join(",")));
        }
        if let Some(faults) = &self.faults {
            let numbers: Vec<String> = faults.iter().map(u64::to_string).collect();
            parts.push(format!("faults={}", numbers.join(",")));
        }
        if let Some(clients) = self.clients {
            parts.push(format!("clients={clients}"));
        }
        write!(f, "{}", parts.join(" "))
    }
}

/// A fault that was injected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InjectedFault {
    pub number: u64,
    pub at_us: u64,
    pub kind: String,
}

/// The result of one run with one seed. Both simulators use this type.
pub struct RunResult<C> {
    /// The random settings of this run, as text. They depend only on the seed.
    pub plan: String,
    pub violation: Option<String>,
    pub coverage: C,
    pub injected_faults: Vec<InjectedFault>,
    pub clients: u32,
    pub steps: u64,
    pub acknowledged: u64,
    pub virtual_us: u64,
    pub recovery_us: u64,
    /// The last lines of the trace, if the caller requested them.
    pub trace: Vec<String>,
}

/// The combined results of the runs for many seeds.
#[derive(Default)]
struct Total<C> {
    coverage: C,
    failed: Vec<u64>,
    runs: u64,
    steps: u64,
    acknowledged: u64,
    virtual_us: u64,
    recovery_us_max: (u64, u64),
    wall: Duration,
}

/// Runs a simulation and returns its panic message, if any. A node panics when it detects a
/// violated invariant.
pub fn catch_panic(simulate: impl FnOnce()) -> Option<String> {
    let payload = catch_unwind(AssertUnwindSafe(simulate)).err()?;
    let text = payload.downcast_ref::<String>().cloned();
    let text = text.or_else(|| payload.downcast_ref::<&str>().map(|text| (*text).to_owned()));
    Some(format!("a node panicked: {}", text.unwrap_or_default()))
}

/// A simulator. There are two: one for the protocol alone, and one for full nodes.
pub struct Simulator<R: 'static> {
    pub name: &'static str,
    pub package: &'static str,
    pub features: &'static [&'static str],
    /// Runs a seed. The last argument is the number of trace lines to keep; `None` means no trace.
    pub run: fn(u64, &Omissions, Option<usize>) -> RunResult<Counters<R>>,
    /// Rare events that this simulator is not required to produce.
    pub too_rare: &'static [R],
}

impl<R: Event + Sync> Simulator<R> {
    /// Runs many seeds. The environment variable `SEEDS` sets how many (default: `quick`), and
    /// `FROM` sets the first seed (default: 0). If the number of seeds is at least `full`, the test
    /// also requires each rare event to occur at least once.
    pub fn check_seeds(&self, quick: u64, full: u64) {
        let count = number("SEEDS").unwrap_or(quick);
        let from = number("FROM").unwrap_or(0);
        let seeds: Vec<u64> = (from..from + count).collect();
        let run = self.run;
        let total = run_all(self.name, &seeds, |seed| run(seed, &Omissions::default(), None));
        eprintln!("{} from {from}: {}\n{}", self.name, total.summary(), total.coverage.table());
        for seed in &total.failed {
            if let Some((omissions, result)) =
                shrink(self.features, |omissions| run(*seed, omissions, None))
            {
                eprintln!("{}", describe(self.package, *seed, &omissions, &result));
            }
        }
        assert!(total.failed.is_empty(), "{} seeds failed, see above", total.failed.len());
        let is_missing = |event: &&R| total.coverage.of(**event) == 0;
        let missing = R::ALL.iter().filter(|event| !self.too_rare.contains(event));
        let missing: Vec<&R> = missing.filter(is_missing).collect();
        assert!(
            count < full || missing.is_empty(),
            "never happened in {count} seeds: {missing:?}\n  \
             FROM={from} SEEDS={count} cargo test -p {} --test simulator -- seeds --nocapture",
            self.package
        );
    }

    /// Runs one seed twice, and checks that both traces are equal. The environment variable `SEED`
    /// selects the seed (default: 1). If `SEED` is set, also prints the last `LINES` lines of the
    /// trace.
    pub fn replay(&self, lines: usize) {
        let asked = number("SEED");
        let seed = asked.unwrap_or(1);
        let lines = number("LINES").map_or(lines, |lines| lines as usize);
        let again = || (self.run)(seed, &Omissions::from_environment(), Some(lines));
        let first = again();
        if asked.is_some() {
            eprintln!("seed {seed}: {}", first.plan);
            first.trace.iter().for_each(|line| eprintln!("{line}"));
        }
        assert_eq!(first.trace, again().trace, "two runs of the same seed differ");
        assert!(first.violation.is_none(), "seed {seed}: {}", first.violation.unwrap_or_default());
    }
}

/// Runs the seeds on all cores. Stops early when [`FAILED_MAX`] seeds have failed.
fn run_all<R: Event>(
    name: &str,
    seeds: &[u64],
    run: impl Fn(u64) -> RunResult<Counters<R>> + Sync,
) -> Total<Counters<R>> {
    let next = AtomicU64::new(0);
    let total = Mutex::new(Total::<Counters<R>>::default());
    let progress = Progress::new(name, seeds.len() as u64);
    let started = Instant::now();
    let work = || {
        while let Some(&seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed) as usize) {
            if total.lock().expect("the lock is not poisoned").failed.len() >= FAILED_MAX {
                return;
            }
            let result = run(seed);
            let mut total = total.lock().expect("the lock is not poisoned");
            total.coverage.merge(&result.coverage);
            total.runs += 1;
            total.steps += result.steps;
            total.acknowledged += result.acknowledged;
            total.virtual_us += result.virtual_us;
            total.recovery_us_max = total.recovery_us_max.max((result.recovery_us, seed));
            if let Some(violation) = result.violation {
                progress.print_line(&format!("seed {seed}: {}", first_line(&violation)));
                total.failed.push(seed);
            }
            progress.done(total.runs, total.failed.len());
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(work);
        }
    });
    progress.end();
    let mut total = total.into_inner().expect("the lock is not poisoned");
    total.wall = started.elapsed();
    total
}

impl<C> Total<C> {
    fn summary(&self) -> String {
        let wall_seconds = self.wall.as_secs_f64();
        let virtual_hours = self.virtual_us as f64 / 3.6e9;
        format!(
            "{} seeds, {} failed: {} steps, {} acknowledged, {virtual_hours:.2} virtual hours in \
             {wall_seconds:.0} s ({:.1} wall minutes): {:.4} virtual hours per second, {:.1} seeds \
             per second; longest recovery {} ms (seed {})",
            self.runs,
            self.failed.len(),
            self.steps,
            self.acknowledged,
            wall_seconds / 60.0,
            virtual_hours / wall_seconds,
            self.runs as f64 / wall_seconds,
            self.recovery_us_max.0 / 1_000,
            self.recovery_us_max.1,
        )
    }
}

/// Progress output: a single line that is redrawn on a terminal, or otherwise a new line every 10
/// s.
struct Progress {
    name: String,
    seeds: u64,
    is_terminal: bool,
    started: Instant,
    last_line: Mutex<Instant>,
}

impl Progress {
    fn new(name: &str, seeds: u64) -> Progress {
        let now = Instant::now();
        Progress {
            name: name.to_owned(),
            seeds,
            is_terminal: std::io::stderr().is_terminal(),
            started: now,
            last_line: Mutex::new(now),
        }
    }

    fn done(&self, runs: u64, failed: usize) {
        let mut last = self.last_line.lock().expect("the lock is not poisoned");
        let every = if self.is_terminal { REDRAW_INTERVAL } else { LOG_INTERVAL };
        if last.elapsed() >= every {
            *last = Instant::now();
            let (name, seeds, seconds) = (&self.name, self.seeds, self.started.elapsed().as_secs());
            let end = if self.is_terminal { "" } else { "\n" };
            let clear = self.clear();
            eprint!("{clear}{name}: {runs} of {seeds} seeds in {seconds} s, {failed} failed{end}");
        }
    }

    fn print_line(&self, text: &str) {
        eprintln!("{}{text}", self.clear());
    }

    fn end(&self) {
        eprint!("{}", self.clear());
    }

    /// Returns the escape sequence that clears the current terminal line, or an empty string if
    /// stderr is not a terminal.
    fn clear(&self) -> &'static str {
        if self.is_terminal { "\r\x1b[K" } else { "" }
    }
}

/// Shrinks a failed run for as long as the same check keeps failing. Omits kinds of faults, then
/// `features` such as message loss, then individual faults, then clients.
pub fn shrink<C>(
    features: &[&str],
    run: impl Fn(&Omissions) -> RunResult<C>,
) -> Option<(Omissions, RunResult<C>)> {
    let result = run(&Omissions::default());
    let wanted = violation_kind(result.violation.as_ref()?);
    let mut shrink = Shrink { run, wanted, omissions: Omissions::default(), best: result, runs: 0 };
    let injected_faults = shrink.best.injected_faults.iter();
    let kinds: BTreeSet<String> = injected_faults.map(|fault| fault.kind.clone()).collect();
    for name in kinds.into_iter().chain(features.iter().map(|name| (*name).to_owned())) {
        let mut fewer = shrink.omissions.clone();
        fewer.without.insert(name);
        shrink.try_omitting(fewer);
    }
    let mut chunk = shrink.best.injected_faults.len();
    while chunk > 0 {
        shrink.omit_fault_chunks(chunk);
        chunk /= 2;
    }
    for clients in 1..shrink.best.clients {
        if shrink.try_omitting(Omissions { clients: Some(clients), ..shrink.omissions.clone() }) {
            break;
        }
    }
    // Once the run is limited to a list of individual faults, excluding entire kinds of faults is
    // redundant. Drop those exclusions to shorten the printed command.
    if shrink.omissions.faults.is_some() {
        let without =
            shrink.omissions.without.iter().filter(|name| features.contains(&name.as_str()));
        let without = without.cloned().collect();
        shrink.try_omitting(Omissions { without, ..shrink.omissions.clone() });
    }
    while shrink.omit_fault_chunks(1) {}
    Some((shrink.omissions, shrink.best))
}

struct Shrink<C, R> {
    run: R,
    wanted: String,
    /// The parts omitted from the smallest failing run so far.
    omissions: Omissions,
    best: RunResult<C>,
    runs: u32,
}

impl<C, R: Fn(&Omissions) -> RunResult<C>> Shrink<C, R> {
    /// Tries a run without the parts in `fewer`. Keeps this run, and returns true, if the same
    /// check still fails and the run does not have more faults than before.
    fn try_omitting(&mut self, fewer: Omissions) -> bool {
        if self.runs >= SHRINK_RUNS_MAX {
            return false;
        }
        self.runs += 1;
        let result = (self.run)(&fewer);
        let is_same =
            result.violation.as_ref().is_some_and(|text| violation_kind(text) == self.wanted);
        if !is_same || result.injected_faults.len() > self.best.injected_faults.len() {
            return false;
        }
        (self.omissions, self.best) = (fewer, result);
        true
    }

    /// Tries omitting each group of `chunk` consecutive faults. Returns true if at least one group
    /// could be omitted.
    fn omit_fault_chunks(&mut self, chunk: usize) -> bool {
        let before = self.best.injected_faults.len();
        let mut at = 0;
        while at < self.best.injected_faults.len() {
            let numbers = self.best.injected_faults.iter().map(|fault| fault.number).enumerate();
            let kept = numbers.filter(|(place, _)| *place < at || *place >= at + chunk);
            let faults = Some(kept.map(|(_, number)| number).collect());
            let length = self.best.injected_faults.len();
            self.try_omitting(Omissions { faults, ..self.omissions.clone() });
            if self.best.injected_faults.len() == length {
                at += chunk;
            }
        }
        self.best.injected_faults.len() < before
    }
}

/// Returns the start of a violation message, with all digits removed. The result identifies the
/// check that failed, because it is the same for all violations of that check.
pub fn violation_kind(violation: &str) -> String {
    let head = violation.split(':').next().unwrap_or(violation);
    head.chars().filter(|c| !c.is_ascii_digit()).take(60).collect()
}

/// Describes the shrunk run and the command that reproduces it.
pub fn describe<C>(
    package: &str,
    seed: u64,
    omissions: &Omissions,
    result: &RunResult<C>,
) -> String {
    let violation = result.violation.as_deref().unwrap_or_default();
    let mut text = format!("seed {seed}: {}\n", violation.chars().take(1_000).collect::<String>());
    for InjectedFault { at_us, kind, number } in &result.injected_faults {
        text.push_str(&format!("  {at_us:>10} us  {kind} (fault {number})\n"));
    }
    let omissions = match omissions.to_string() {
        nothing if nothing.is_empty() => String::new(),
        omissions => format!("SHRUNK='{omissions}' "),
    };
    text.push_str(&format!(
        "  SEED={seed} {omissions}cargo test -p {package} --test simulator -- replay --nocapture"
    ));
    text
}

fn first_line(text: &str) -> String {
    text.lines().next().unwrap_or_default().chars().take(300).collect()
}
