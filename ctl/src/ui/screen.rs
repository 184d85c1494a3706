//! The region of the terminal where `indicatif` draws the live output.
//!
//! By default, `indicatif` leaves the cursor below its rows, and counts them to return to the first
//! one. That count is wrong after a resize, because most terminals reflow their rows. In this
//! module, the cursor instead rests on the first row, and each frame replaces everything below it.
//!
//! The size that the terminal reports may be outdated, and the terminal may be resized in the
//! middle of a frame, so returning to the first row must not depend on the width: see
//! [`redraw_sequence`].
//!
//! Escape sequences cannot reach the scrollback, so rows that a resize pushes off the top remain
//! there.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use console::{Term, measure_text_width, truncate_str};
use indicatif::TermLike;

use super::view::Space;

const ERASE_ROW: &str = "\r\x1b[2K";
const ERASE_BELOW: &str = "\x1b[J";
/// Moves the cursor down, scrolling if necessary. `\n` is not used, because the frame would then
/// reach the terminal in pieces and flicker.
const DOWN: &str = "\x1bD";
const UP: &str = "\x1b[A";
const WRAP_OFF: &str = "\x1b[?7l";
const WRAP_ON: &str = "\x1b[?7h";

/// A terminal wrapper that `indicatif` draws to. All clones share the same state.
#[derive(Clone, Debug)]
pub(super) struct Screen {
    term: Term,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// The terminal's rows and columns when `indicatif` last queried them.
    size: (u16, u16),
    /// The row that `indicatif` is writing, and the preceding rows of the same frame.
    row: String,
    rows: Vec<String>,
    /// The last complete frame.
    frame: Vec<String>,
    /// The frame that was last drawn, and the size of the terminal at that time.
    last_drawn: (Vec<String>, (u16, u16)),
    has_ended: bool,
}

impl Screen {
    pub(super) fn new(term: Term) -> Screen {
        let state = State { size: term.size(), ..State::default() };
        Screen { term, state: Arc::new(Mutex::new(state)) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is never poisoned")
    }

    /// Returns the space available for a frame. Once the live output has ended, the number of rows
    /// is unlimited.
    pub(super) fn space(&self) -> Space {
        let state = self.state();
        let (rows, columns) = state.size;
        // Reserve the last terminal row: the cursor must move there to erase whatever is below a
        // frame.
        let rows = usize::from(rows).saturating_sub(1).max(1);
        Space { columns: columns.into(), rows: (!state.has_ended).then_some(rows) }
    }

    /// Replaces the live output with a final frame of any size, printed as ordinary text.
    pub(super) fn end(&self, make_last_frame: impl FnOnce()) {
        self.state().has_ended = true;
        make_last_frame();
        let state = self.state();
        // An empty frame erases the live output.
        let _ = self.draw(&[], 0);
        for row in &state.frame {
            let _ = self.term.write_line(row);
        }
        let _ = self.term.flush();
    }

    /// Ends the live output without leaving anything on the terminal.
    pub(super) fn erase(&self) {
        self.state().has_ended = true;
        let _ = self.draw(&[], 0);
    }

    fn draw(&self, rows: &[String], columns: usize) -> io::Result<()> {
        let mut term = &self.term;
        io::Write::write_all(&mut term, redraw_sequence(rows, columns).as_bytes())?;
        term.flush()
    }
}

/// Returns the escape sequences that replace everything from the cursor onward with `rows`, and
/// then restore the cursor position.
///
/// The terminal truncates overlong rows, so each row takes exactly one line. Rows are drawn from
/// last to first, so that the cursor only moves across empty lines, which a resize cannot reflow.
fn redraw_sequence(rows: &[String], columns: usize) -> String {
    // Erase the first row separately. If a single sequence erases the whole screen, tmux first
    // copies the screen to its scrollback.
    let mut codes = format!("{ERASE_ROW}{DOWN}{ERASE_BELOW}{UP}{WRAP_OFF}");
    codes += &DOWN.repeat(rows.len());
    for row in rows.iter().rev() {
        codes += &format!("{UP}{}\r", truncate_str(row, columns, "…"));
    }
    codes + WRAP_ON
}

/// Buffers a frame and draws it in `flush`, so cursor movements are no-ops.
impl TermLike for Screen {
    fn width(&self) -> u16 {
        let (rows, columns) = self.term.size();
        self.state().size = (rows, columns);
        columns
    }

    fn height(&self) -> u16 {
        self.space().rows.map_or(u16::MAX, |rows| rows as u16)
    }

    /// Appends `text` to the current row. The row is complete when it reaches the edge of the
    /// terminal, because `indicatif` ends a row by padding it with spaces.
    fn write_str(&self, text: &str) -> io::Result<()> {
        let mut state = self.state();
        state.row += text;
        let width = measure_text_width(&state.row);
        let (_, columns) = state.size;
        if width > 0 && width.is_multiple_of(columns.into()) {
            let row = std::mem::take(&mut state.row);
            state.rows.push(row.trim_end().to_owned());
        }
        Ok(())
    }

    fn write_line(&self, text: &str) -> io::Result<()> {
        self.state().rows.push(text.to_owned());
        Ok(())
    }

    /// Draws the buffered rows if they or the terminal size have changed. Never fails, because
    /// `indicatif` would panic, and a command must survive the loss of its terminal.
    fn flush(&self) -> io::Result<()> {
        let mut state = self.state();
        state.row.clear();
        state.frame = std::mem::take(&mut state.rows);
        let frame_and_size = (state.frame.clone(), state.size);
        if !state.has_ended && frame_and_size != state.last_drawn {
            let (_, columns) = state.size;
            let _ = self.draw(&state.frame, columns.into());
            state.last_drawn = frame_and_size;
        }
        Ok(())
    }

    fn move_cursor_up(&self, _: usize) -> io::Result<()> {
        Ok(())
    }

    fn move_cursor_down(&self, _: usize) -> io::Result<()> {
        Ok(())
    }

    fn move_cursor_right(&self, _: usize) -> io::Result<()> {
        Ok(())
    }

    fn move_cursor_left(&self, _: usize) -> io::Result<()> {
        Ok(())
    }

    fn clear_line(&self) -> io::Result<()> {
        Ok(())
    }
}
