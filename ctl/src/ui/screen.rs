//! The part of the terminal on which `indicatif` draws the live output.
//!
//! By itself, `indicatif` leaves the cursor below its rows, and counts them to get back to the first
//! one. This count is wrong after a resize, because most terminals then wrap their rows again. So the
//! cursor waits in the first row here, and each frame replaces everything below it.
//!
//! The size that the terminal reports may be outdated, and the terminal may be resized in the middle of
//! a frame. So the way back to the first row must not depend on the width: see [`codes`].
//!
//! No code reaches the history of a terminal. So rows stay there if a resize has pushed them off the top.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use console::{Term, measure_text_width, truncate_str};
use indicatif::TermLike;

use super::view::Space;

const ERASE_ROW: &str = "\r\x1b[2K";
const ERASE_BELOW: &str = "\x1b[J";
/// Moves down, and scrolls if necessary. With `\n`, a frame would arrive in pieces, and flicker.
const DOWN: &str = "\x1bD";
const UP: &str = "\x1b[A";
const WRAP_OFF: &str = "\x1b[?7l";
const WRAP_ON: &str = "\x1b[?7h";

/// All clones share the state.
#[derive(Clone, Debug)]
pub(super) struct Screen {
    term: Term,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// The rows and columns of the terminal, when `indicatif` last asked for them.
    size: (u16, u16),
    /// The row that `indicatif` is writing, and the rows of the same frame before it.
    row: String,
    rows: Vec<String>,
    /// The last complete frame.
    frame: Vec<String>,
    /// The frame that was last drawn, and the size of the terminal at that time.
    drawn: (Vec<String>, (u16, u16)),
    has_ended: bool,
}

impl Screen {
    pub(super) fn new(term: Term) -> Screen {
        let state = State { size: term.size(), ..State::default() };
        Screen { term, state: Arc::new(Mutex::new(state)) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder of this lock panics")
    }

    /// Returns the room for a frame. After the live output has ended, the rows have no limit.
    pub(super) fn space(&self) -> Space {
        let state = self.state();
        let (rows, columns) = state.size;
        // The cursor needs the last row to erase what is below a frame.
        let rows = usize::from(rows).saturating_sub(1).max(1);
        Space { columns: columns.into(), rows: (!state.has_ended).then_some(rows) }
    }

    /// Replaces the live output by a last frame of any size, which is printed as ordinary text.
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

    fn draw(&self, rows: &[String], columns: usize) -> io::Result<()> {
        let mut term = &self.term;
        io::Write::write_all(&mut term, codes(rows, columns).as_bytes())?;
        term.flush()
    }
}

/// Returns the codes that replace everything from the cursor on by `rows`, and return the cursor to its
/// place.
///
/// The terminal cuts a row that is too long, so each row takes one line. The rows are drawn from the last
/// to the first. So the cursor moves only across empty lines, which no resize can wrap.
fn codes(rows: &[String], columns: usize) -> String {
    // Erase the first row by itself. If one code erases the whole screen, tmux first copies the screen
    // to its history.
    let mut codes = format!("{ERASE_ROW}{DOWN}{ERASE_BELOW}{UP}{WRAP_OFF}");
    codes += &DOWN.repeat(rows.len());
    for row in rows.iter().rev() {
        codes += &format!("{UP}{}\r", truncate_str(row, columns, "…"));
    }
    codes + WRAP_ON
}

/// Collects a frame, and draws it in `flush`. So the movements of the cursor need no action.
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
    /// terminal, because `indicatif` ends a row by filling it with spaces.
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

    /// Draws the collected rows, if they or the size of the terminal have changed. Never fails,
    /// because `indicatif` would panic, and a command must outlive its terminal.
    fn flush(&self) -> io::Result<()> {
        let mut state = self.state();
        state.row.clear();
        state.frame = std::mem::take(&mut state.rows);
        let frame_and_size = (state.frame.clone(), state.size);
        if !state.has_ended && frame_and_size != state.drawn {
            let (_, columns) = state.size;
            let _ = self.draw(&state.frame, columns.into());
            state.drawn = frame_and_size;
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
