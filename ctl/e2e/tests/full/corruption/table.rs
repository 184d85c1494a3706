//! The expected outcome of each kind of corruption in each file of a data directory.
//!
//! `CELLS='Stopped Starts'` runs only the cells whose names contain all these words.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::thread;

use super::btrfs::Btrfs;
use super::cell::{Cell, Contents, Corruption, Experiment, Outcome, State};
use super::data_dir::Kind;
use super::keys::Keys;
use crate::{show, skipped};

/// The columns of both tables.
const CORRUPTIONS: [Corruption; 7] = [
    Corruption::BitFlip,
    Corruption::Truncated,
    Corruption::Removed,
    Corruption::Unreadable,
    Corruption::Stale,
    Corruption::OtherNode,
    Corruption::OtherCluster,
];

/// The outcomes that a cell may have.
type Expected = &'static [Outcome];
type Row = (Kind, [Expected; CORRUPTIONS.len()]);

const HARMLESS: Expected = &[Outcome::Harmless];
const REPAIRED: Expected = &[Outcome::Repaired];
const REFUSED: Expected = &[Outcome::Refused];
const FENCED: Expected = &[Outcome::Fenced];
/// Either outcome is acceptable: the node notices a bad block in a spare segment only if its first
/// write there covers just part of the block.
const SERVES: Expected = &[Outcome::Harmless, Outcome::Repaired];
/// This kind of corruption is impossible, because the file has no content.
const NONE: Expected = &[];

/// Expected outcomes when the file is corrupted while the node is stopped.
///
/// At startup, a node cannot detect that the file `skipped` or `longest_lease_us` is missing or
/// stale. That is harmless in these tests, because the journal contains no skipped request and the
/// lease duration never changes.
#[rustfmt::skip]
const STOPPED: &[Row] = &[
    //                       bit flip  truncated removed   EIO       stale     from n2   from another cluster
    (Kind::Identity,        [REFUSED,  REFUSED,  REFUSED,  REFUSED,  HARMLESS, REFUSED,  REFUSED]),
    (Kind::Starts,          [HARMLESS, REFUSED,  REFUSED,  HARMLESS, FENCED,   REFUSED,  REFUSED]),
    (Kind::Members,         [REPAIRED, REPAIRED, REPAIRED, REPAIRED, HARMLESS, REPAIRED, REPAIRED]),
    (Kind::Skipped,         [REFUSED,  REFUSED,  HARMLESS, REFUSED,  HARMLESS, HARMLESS, REFUSED]),
    (Kind::LongestLease,    [REPAIRED, REPAIRED, HARMLESS, REPAIRED, HARMLESS, HARMLESS, HARMLESS]),
    (Kind::OpenSegment,     [REPAIRED, REFUSED,  REFUSED,  REPAIRED, FENCED,   REFUSED,  REFUSED]),
    (Kind::ClosedSegment,   [REPAIRED, REPAIRED, REPAIRED, REPAIRED, REPAIRED, REPAIRED, REPAIRED]),
    (Kind::SpareSegment,    [HARMLESS, HARMLESS, HARMLESS, SERVES,   HARMLESS, HARMLESS, HARMLESS]),
    (Kind::JournalLock,     [HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS]),
    (Kind::NewestSnapshot,  [REPAIRED, REPAIRED, HARMLESS, REPAIRED, REPAIRED, REPAIRED, REPAIRED]),
    (Kind::PreviousSnapshot,  [REPAIRED, REPAIRED, HARMLESS, REPAIRED, REPAIRED, REPAIRED, REPAIRED]),
    (Kind::SpareSnapshot,   [HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS]),
    (Kind::SnapshotLock,    [HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS]),
    (Kind::Applying,        [HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS]),
    (Kind::LeaderChanges,   [HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS]),
    (Kind::RecentStarts,    [HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS]),
    (Kind::Clock,           [HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS]),
    (Kind::Trace,           [HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS]),
    (Kind::AdminSocket,     [NONE,     NONE,     HARMLESS, NONE,     NONE,     NONE,     NONE]),
];

/// Expected outcomes when the file is corrupted while the node is running. In the first five rows,
/// the `HARMLESS` cells are those where the replacement file has identical content.
///
/// No cell truncates the file `applying` to zero bytes: the node memory-maps it, and would crash
/// once with `SIGBUS`.
#[rustfmt::skip]
const RUNNING: &[Row] = &[
    //                       bit flip  truncated removed   EIO       stale     from n2   from another cluster
    (Kind::Identity,        [REPAIRED, REPAIRED, REPAIRED, REPAIRED, HARMLESS, REPAIRED, REPAIRED]),
    (Kind::Starts,          [REPAIRED, REPAIRED, REPAIRED, REPAIRED, REPAIRED, REPAIRED, REPAIRED]),
    (Kind::Members,         [REPAIRED, REPAIRED, REPAIRED, REPAIRED, HARMLESS, REPAIRED, REPAIRED]),
    (Kind::Skipped,         [REPAIRED, REPAIRED, REPAIRED, REPAIRED, REPAIRED, HARMLESS, REPAIRED]),
    (Kind::LongestLease,    [REPAIRED, REPAIRED, REPAIRED, REPAIRED, HARMLESS, HARMLESS, HARMLESS]),
    (Kind::OpenSegment,     [REPAIRED, REPAIRED, REPAIRED, REPAIRED, REPAIRED, REPAIRED, REPAIRED]),
    (Kind::ClosedSegment,   [REPAIRED, REPAIRED, REPAIRED, REPAIRED, REPAIRED, REPAIRED, REPAIRED]),
    (Kind::SpareSegment,    [HARMLESS, HARMLESS, HARMLESS, SERVES,   HARMLESS, HARMLESS, HARMLESS]),
    (Kind::JournalLock,     [HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS]),
    (Kind::NewestSnapshot,  [REPAIRED, REPAIRED, REPAIRED, REPAIRED, REPAIRED, REPAIRED, REPAIRED]),
    (Kind::PreviousSnapshot,  [REPAIRED, REPAIRED, REPAIRED, REPAIRED, REPAIRED, REPAIRED, REPAIRED]),
    (Kind::SpareSnapshot,   [HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS]),
    (Kind::SnapshotLock,    [HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS]),
    (Kind::Applying,        [HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS]),
    (Kind::LeaderChanges,   [HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS]),
    (Kind::RecentStarts,    [HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS]),
    (Kind::Clock,           [HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS]),
    (Kind::Trace,           [HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS, HARMLESS]),
    (Kind::AdminSocket,     [NONE,     NONE,     HARMLESS, NONE,     NONE,     NONE,     NONE]),
];

const TABLES: [(State, &[Row]); 2] = [(State::Stopped, STOPPED), (State::Running, RUNNING)];

/// Number of cells that run concurrently. A cell spends most of its time waiting.
const THREAD_COUNT: usize = 4;

/// The outcome of each cell that has run, or `None` if it panicked.
type Results = BTreeMap<Cell, Option<Outcome>>;

/// Runs every `step`-th cell, and prints the outcomes.
fn check_cells(step: usize) {
    let foreign =
        block_on(async { Experiment::start(None, Keys::new("foreign")).await.contents() });
    for (state, rows) in TABLES {
        let kinds = BTreeSet::from_iter(rows.iter().map(|(kind, _)| kind));
        assert_eq!(kinds, foreign.keys().collect(), "{state:?} needs one row for each file");
    }
    let mut cells = Vec::from_iter(expected_outcomes().into_iter().step_by(step));
    let wanted = std::env::var("CELLS").unwrap_or_default();
    cells.retain(|(cell, _)| wanted.split_whitespace().all(|word| name_of(cell).contains(word)));
    assert!(!cells.is_empty(), "no cell matches `{wanted}`");
    if let Err(why) = Btrfs::mount() {
        skipped(&why);
        cells.retain(|(cell, _)| cell.corruption != Corruption::Unreadable);
    }

    let results = run_all(cells.iter().map(|(cell, _)| *cell).collect(), &foreign);
    show_tables(&results);
    let mut wrong = String::new();
    for (cell, expected) in cells {
        if !results[&cell].is_some_and(|outcome| expected.contains(&outcome)) {
            wrong += &format!("\nCELLS='{}' must be {expected:?}", name_of(&cell));
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
}

fn expected_outcomes() -> Vec<(Cell, Expected)> {
    let mut cells = Vec::new();
    for (state, rows) in TABLES {
        for &(kind, outcomes) in rows {
            for (corruption, expected) in CORRUPTIONS.into_iter().zip(outcomes) {
                if expected != NONE {
                    cells.push((Cell { state, kind, corruption }, expected));
                }
            }
        }
    }
    cells
}

fn name_of(Cell { state, kind, corruption }: &Cell) -> String {
    format!("{state:?} {kind:?} {corruption:?}")
}

fn run_all(cells: Vec<Cell>, foreign: &Contents) -> Results {
    let waiting = Mutex::new(cells.into_iter());
    let next_cell = || waiting.lock().unwrap().next();
    let results = Mutex::new(Results::new());
    thread::scope(|scope| {
        for _ in 0..THREAD_COUNT {
            scope.spawn(|| {
                while let Some(cell) = next_cell() {
                    let outcome = run_on_own_thread(cell, foreign);
                    results.lock().unwrap().insert(cell, outcome);
                }
            });
        }
    });
    results.into_inner().unwrap()
}

/// Runs the cell on a thread named after it, so that a panic fails only this cell and the panic
/// message identifies the cell.
fn run_on_own_thread(cell: Cell, foreign: &Contents) -> Option<Outcome> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().name(name_of(&cell));
        thread.spawn_scoped(scope, || block_on(cell.run(foreign))).unwrap().join().ok()
    })
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
}

fn show_tables(results: &Results) {
    for (state, rows) in TABLES {
        show_row(
            &format!("{state:?} node"),
            CORRUPTIONS.map(|corruption| format!("{corruption:?}")),
        );
        for &(kind, _) in rows {
            let words = CORRUPTIONS.map(|corruption| {
                match results.get(&Cell { state, kind, corruption }) {
                    Some(Some(outcome)) => format!("{outcome:?}").to_lowercase(),
                    Some(None) => "FAILED".to_owned(),
                    None => "-".to_owned(),
                }
            });
            show_row(&format!("  {kind:?}"), words);
        }
    }
}

fn show_row(title: &str, words: [String; CORRUPTIONS.len()]) {
    let columns = words.map(|word| format!("{word:11}")).concat();
    show(&format!("{title:18}{}", columns.trim_end()));
}

/// Running every fifth cell covers each kind of corruption and each non-empty file.
#[test]
#[ignore = "needs root"]
fn sampled_corruptions_have_the_expected_outcome() {
    check_cells(5);
}

mod long_runs {
    #[test]
    #[ignore = "long run"]
    fn every_corruption_of_every_file_has_the_expected_outcome() {
        super::check_cells(1);
    }
}
