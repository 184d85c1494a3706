//! Live output, which is redrawn in place below all messages: the hosts' steps and progress bars,
//! and the views of `run` and `status --watch`. Each is a named item, implemented as an `indicatif`
//! progress bar.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use console::Term;
use indicatif::{
    HumanBytes, MultiProgress, ProgressBar, ProgressDrawTarget, ProgressState, ProgressStyle,
};

use super::escape;
use super::screen::Screen;
use super::view::View;

/// How often each item's layout is recomputed, so that it adapts when the terminal is resized.
const LAYOUT_INTERVAL: Duration = Duration::from_millis(200);

/// The live output state, or `None` while there is none. It is global because a process has only
/// one terminal.
static LIVE: Mutex<Option<Live>> = Mutex::new(None);

struct Live {
    screen: Screen,
    bars: MultiProgress,
    items: BTreeMap<String, ProgressBar>,
}

/// The unit that a progress bar counts.
#[derive(Clone, Copy, Debug)]
pub enum Unit {
    Bytes,
    Keys,
    Steps,
}

fn live() -> MutexGuard<'static, Option<Live>> {
    LIVE.lock().expect("the lock is never poisoned")
}

/// Applies `change` to the item `name` of the live output, and draws it. A new item appears below the
/// others. `stream` is used only if there is no live output yet.
fn update(stream: fn() -> Term, name: &str, change: impl FnOnce(&ProgressBar, &Screen)) {
    let mut live = live();
    let Live { screen, bars, items } = live.get_or_insert_with(|| {
        let screen = Screen::new(stream());
        let target = ProgressDrawTarget::term_like(Box::new(screen.clone()));
        Live { screen, bars: MultiProgress::with_draw_target(target), items: BTreeMap::new() }
    });
    let is_new = !items.contains_key(name);
    let add_bar = || bars.add(ProgressBar::no_length().with_style(style("")));
    let bar = items.entry(name.to_owned()).or_insert_with(add_bar);
    change(bar, screen);
    bar.force_draw();
    if is_new {
        bar.enable_steady_tick(LAYOUT_INTERVAL);
    }
}

/// Shows `view` as the item `name`, in at most `rows_max` rows.
pub(super) fn show(stream: fn() -> Term, name: &str, view: View, rows_max: usize, color: bool) {
    update(stream, name, |bar, screen| {
        let (view, screen) = (Arc::new(view), screen.clone());
        let lay_out = move |_: &ProgressState, out: &mut dyn Write| {
            let mut space = screen.space();
            space.rows = space.rows.map(|rows| rows.min(rows_max));
            let _ = out.write_str(&escape::lines(&view.lay_out(space, color).join("\n")));
        };
        bar.set_style(style("{view}").with_key("view", lay_out));
    });
}

/// Shows a progress bar on stderr as the item `name`. `label` is the text before the bar.
pub(super) fn bar(name: &str, label: &str, done: u64, total: u64, unit: Unit) {
    let template = match unit {
        Unit::Bytes => "{msg} [{wide_bar}] {percent:>3}% of {total_bytes} {speed:>12}",
        Unit::Keys => "{msg} [{wide_bar}] {percent:>3}% of {len} keys",
        Unit::Steps => "{msg} [{wide_bar}] {pos} of {len}, {elapsed}",
    };
    let speed = |state: &ProgressState, out: &mut dyn Write| {
        if state.fraction() < 1.0 {
            let _ = write!(out, "{}/s", HumanBytes(state.per_sec() as u64));
        }
    };
    update(Term::buffered_stderr, name, |bar, _| {
        bar.update(|state| {
            state.set_len(total);
            state.set_pos(done);
        });
        bar.set_message(escape::line(label));
        bar.set_style(style(template).with_key("speed", speed).progress_chars("=> "));
    });
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).expect("all templates are valid")
}

/// Hides the live output while `write` writes to the terminal, then redraws it.
pub(super) fn suspend<T>(write: impl FnOnce() -> T) -> T {
    // Do not hold the lock during `write`, which may block on a pipe.
    let bars = live().as_ref().map(|live| live.bars.clone());
    match bars {
        Some(bars) => bars.suspend(write),
        None => write(),
    }
}

/// Turns the live output into ordinary text, which stays on the terminal.
pub(super) fn finish() {
    let mut live = live();
    if let Some(Live { screen, items, .. }) = live.take() {
        screen.end(|| {
            for bar in items.values() {
                bar.force_draw();
            }
        });
    }
}

/// Erases the live output from the terminal.
pub(super) fn clear() {
    if let Some(Live { screen, .. }) = live().take() {
        screen.erase();
    }
}

/// Without a terminal, a long transfer prints a line every ten seconds instead of a bar.
pub(super) fn is_line_due(name: &str, is_running: bool) -> bool {
    static LAST_LINES: std::sync::Mutex<Vec<(String, std::time::Instant)>> =
        std::sync::Mutex::new(Vec::new());
    let mut last_lines = LAST_LINES.lock().expect("the lock is never poisoned");
    let last = last_lines.extract_if(.., |(known, _)| known == name).next().map(|(_, at)| at);
    let is_due = last.is_some_and(|at| at.elapsed().as_secs() >= 10);
    if is_running {
        last_lines.push((
            name.to_owned(),
            last.filter(|_| !is_due).unwrap_or_else(std::time::Instant::now),
        ));
    }
    is_due && is_running
}
