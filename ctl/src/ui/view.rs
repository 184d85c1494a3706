//! Lays out short status items (*facts*), tables and sentences to fit the terminal. This module
//! does no I/O.
//!
//! In a narrow terminal, sentences and facts wrap, and tables drop their optional columns. A table
//! that is still too wide is split by columns into several sections. In a terminal with few rows, a
//! live view drops its tips and notes first.

use console::{Term, measure_text_width};

use super::{Cell, Style, paint};

/// Maximum column width. A longer cell does not widen its column, because one long string from a
/// host would otherwise add padding to every row.
const COLUMN_CHARS_MAX: usize = 200;
const COLUMN_GAP: usize = 2;
/// The indentation of wrapped lines, which equals the width of `hint: `.
const WRAP_INDENT: usize = 6;
const FACT_GAP: &str = "   ";
const NARROW_COLUMNS: usize = 80;

/// The space available for a view.
#[derive(Clone, Copy, Debug)]
pub(super) struct Space {
    pub(super) columns: usize,
    /// The number of rows available to a live view. `None` for ordinary, scrolling output, in which
    /// a long command or path stays on one line so that the user can copy it.
    pub(super) rows: Option<usize>,
}

impl Space {
    /// The space available in a file or pipe.
    pub(super) const UNLIMITED: Space = Space { columns: usize::MAX, rows: None };

    /// Returns the space for ordinary output to `stream`.
    pub(super) fn of(stream: &Term) -> Space {
        let size = stream.size_checked();
        size.map_or(Space::UNLIMITED, |(_, columns)| Space { columns: columns.into(), rows: None })
    }

    fn is_live(self) -> bool {
        self.rows.is_some()
    }
}

/// A block of output, as a list of parts from top to bottom.
#[derive(Debug, Default)]
pub struct View {
    parts: Vec<(Priority, Part)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Priority {
    Essential,
    /// Omitted if a live view has too few rows.
    Note,
    /// Like a note, but also omitted once the live view has ended.
    Tip,
}

#[derive(Debug)]
enum Part {
    /// Pieces of text separated by `gap`. Continuation rows are indented by the width of `label`.
    Flow {
        label: String,
        pieces: Vec<Cell>,
        gap: &'static str,
    },
    /// The first row holds the titles. `optional` holds the indexes of the columns that may be
    /// omitted.
    Table {
        rows: Vec<Vec<Cell>>,
        optional: Vec<usize>,
    },
    Verbatim(String),
}

impl View {
    /// Adds a line of short status items, such as `leader n1`. The line wraps only between items.
    pub fn facts(&mut self, facts: impl IntoIterator<Item = impl Into<Cell>>) {
        self.parts.push((Priority::Essential, Part::facts(facts)));
    }

    /// Like [`View::facts`], but wraps at [`NARROW_COLUMNS`] even in a pipe or a wider terminal.
    pub fn narrow_facts(&mut self, mut facts: &[String]) {
        while !facts.is_empty() {
            let fits = |count| measure_text_width(&facts[..count].join(FACT_GAP)) <= NARROW_COLUMNS;
            let count = (2..=facts.len()).take_while(|count| fits(*count)).last().unwrap_or(1);
            self.facts(&facts[..count]);
            facts = &facts[count..];
        }
    }

    /// Adds a sentence after a label such as `hint: `. Commands in backticks wrap only if
    /// unavoidable.
    pub fn text(&mut self, label: &str, text: impl Into<Cell>) {
        self.parts.push((Priority::Essential, Part::text(label, &text.into())));
    }

    /// Adds a line of short sentences, each with its own style. The line wraps only between
    /// sentences.
    pub fn sentences(&mut self, sentences: impl Into<Vec<Cell>>) {
        let part = Part::Flow { label: String::new(), pieces: sentences.into(), gap: " " };
        self.parts.push((Priority::Essential, part));
    }

    /// Adds a line of short status items that may be omitted if the terminal has too few rows.
    pub fn note(&mut self, facts: impl IntoIterator<Item = impl Into<Cell>>) {
        self.parts.push((Priority::Note, Part::facts(facts)));
    }

    pub fn empty_line(&mut self) {
        self.note([""]);
    }

    /// Adds a tip that is shown only while the view is being redrawn live.
    pub fn tip(&mut self, label: &str, text: impl Into<Cell>) {
        self.parts.push((Priority::Tip, Part::text(label, &text.into())));
    }

    /// Adds a table. Columns without a title in `head` are not shown. In a narrow terminal, the
    /// columns named in `optional` are dropped, in that order.
    pub fn table(
        &mut self,
        head: &[&str],
        optional: &[&str],
        rows: impl IntoIterator<Item = Vec<Cell>>,
    ) {
        let column = |title| head.iter().position(|known| known == title);
        let optional = optional
            .iter()
            .map(|title| column(title).expect("an optional column is one of the table's titles"));
        let titles = head.iter().map(|title| Cell::new(*title, Style::Bold)).collect();
        let rows = std::iter::once(titles).chain(rows).collect();
        self.parts.push((Priority::Essential, Part::Table { rows, optional: optional.collect() }));
    }

    /// Adds preformatted lines.
    pub fn verbatim(&mut self, text: &str) {
        self.parts.push((Priority::Essential, Part::Verbatim(text.to_owned())));
    }

    /// Returns the view as it appears on a terminal of this width, without color.
    pub fn to_text(&self, columns: usize) -> String {
        self.lay_out(Space { columns, rows: None }, false).join("\n")
    }

    /// Returns the view's rows. If there are too many, drops tips and notes first, then the last
    /// rows.
    pub(super) fn lay_out(&self, space: Space, color: bool) -> Vec<String> {
        let mut parts: Vec<(Priority, Vec<String>)> = Vec::new();
        for (priority, part) in &self.parts {
            if *priority != Priority::Tip || space.is_live() {
                parts.push((*priority, part.lay_out(space, color)));
            }
        }
        let rows_max = space.rows.unwrap_or(usize::MAX);
        while parts.iter().map(|(_, rows)| rows.len()).sum::<usize>() > rows_max
            && let Some(last_optional) =
                parts.iter().rposition(|(priority, _)| *priority != Priority::Essential)
        {
            parts.remove(last_optional);
        }
        let mut rows: Vec<String> = parts.into_iter().flat_map(|(_, rows)| rows).collect();
        if rows.len() > rows_max {
            let hidden_count = rows.split_off(rows_max - 1).len();
            rows.push(format!("… {hidden_count} more lines are shown at the end"));
        }
        rows
    }
}

impl Part {
    fn facts(facts: impl IntoIterator<Item = impl Into<Cell>>) -> Part {
        let pieces = facts.into_iter().map(Into::into).collect();
        Part::Flow { label: String::new(), pieces, gap: FACT_GAP }
    }

    fn text(label: &str, text: &Cell) -> Part {
        let pieces = split_words(&text.text).into_iter().map(|word| Cell::new(word, text.style));
        Part::Flow { label: Cell::from(label).text, pieces: pieces.collect(), gap: " " }
    }

    fn lay_out(&self, space: Space, color: bool) -> Vec<String> {
        match self {
            Part::Flow { label, pieces, gap } => flow(label, pieces, gap, space, color),
            Part::Table { rows, optional } => table(rows, optional, space, color),
            Part::Verbatim(text) => text.lines().map(str::to_owned).collect(),
        }
    }
}

/// Splits a sentence at spaces, except within a `command` or a number such as 12 345.
fn split_words(text: &str) -> Vec<String> {
    let mut words: Vec<String> = Vec::new();
    let mut is_in_command = false;
    let is_digit = |c: char| c.is_ascii_digit();
    for word in text.split(' ') {
        match words.last_mut() {
            Some(last)
                if is_in_command || last.ends_with(is_digit) && word.starts_with(is_digit) =>
            {
                last.push(' ');
                last.push_str(word);
            }
            _ => words.push(word.to_owned()),
        }
        if word.matches('`').count() % 2 == 1 {
            is_in_command = !is_in_command;
        }
    }
    words
}

/// Wraps an escaped line, which may contain color codes. Continuation rows are indented more than
/// the first.
pub(super) fn wrap(line: &str, columns: usize) -> String {
    if measure_text_width(line) <= columns {
        return line.to_owned();
    }
    let text = line.trim_start_matches(' ');
    let margin = &line[..line.len() - text.len()];
    let indent = (margin.len() + WRAP_INDENT).min(columns / 2);
    let (mut wrapped, mut row_width) = (margin.to_owned(), margin.len());
    for (index, word) in split_words(text).iter().enumerate() {
        let width = measure_text_width(word);
        if index > 0 && row_width + 1 + width > columns {
            wrapped += &format!("\n{:indent$}", "");
            row_width = indent;
        } else if index > 0 {
            wrapped.push(' ');
            row_width += 1;
        }
        wrapped += word;
        row_width += width;
    }
    wrapped
}

/// Fills rows with `label` followed by `pieces`, separated by `gap`. Continuation rows are
/// indented.
fn flow(label: &str, pieces: &[Cell], gap: &str, space: Space, color: bool) -> Vec<String> {
    let label_width = measure_text_width(label);
    // The indentation also prevents text from a host from being mistaken for a separate message.
    let indent = label_width.min(space.columns / 2);
    let width_max = if space.is_live() { space.columns - indent } else { usize::MAX };
    let mut rows = Vec::new();
    let mut row = label.to_owned();
    let mut row_width = label_width;
    let mut separator = "";
    for piece in pieces {
        for (index, text) in split(&piece.text, width_max).into_iter().enumerate() {
            let width = measure_text_width(text);
            let is_full = row_width > indent && row_width + separator.len() + width > space.columns;
            let continues_piece = index > 0;
            if is_full || continues_piece {
                rows.push(std::mem::replace(&mut row, " ".repeat(indent)));
                row_width = indent;
                separator = "";
            }
            row += separator;
            row += &paint(text, piece.style, color);
            row_width += separator.len() + width;
            separator = gap;
        }
    }
    rows.push(row);
    rows
}

/// Splits `text` into parts of at most `width_max` columns, at spaces if possible.
fn split(text: &str, width_max: usize) -> Vec<&str> {
    let mut parts = Vec::new();
    let (mut start, mut width) = (0, 0);
    for (char_start, c) in text.char_indices() {
        let char_end = char_start + c.len_utf8();
        width += measure_text_width(&text[char_start..char_end]);
        if width > width_max && char_start > start {
            let (part, next_start) = match text[start..char_end].rfind(' ') {
                Some(space) => (&text[start..start + space], start + space + 1),
                None => (&text[start..char_start], char_start),
            };
            parts.push(part);
            start = next_start;
            width = measure_text_width(&text[start..char_end]);
        }
    }
    parts.push(&text[start..]);
    parts
}

/// Returns the width of each column that has a title.
fn column_widths(rows: &[Vec<Cell>]) -> Vec<usize> {
    let mut widths: Vec<usize> = vec![0; rows[0].len()];
    for row in rows {
        for (widest, cell) in widths.iter_mut().zip(row) {
            let width = measure_text_width(&cell.text);
            if width > *widest && width <= COLUMN_CHARS_MAX {
                *widest = width;
            }
        }
    }
    widths
}

/// Lays out a table. If it is too wide, drops the `optional` columns. If it is still too wide,
/// splits it by columns into several sections.
fn table(rows: &[Vec<Cell>], optional: &[usize], space: Space, color: bool) -> Vec<String> {
    let widths = column_widths(rows);
    let mut shown: Vec<usize> = (0..widths.len()).collect();
    for optional_column in optional {
        let needed_width: usize = shown.iter().map(|index| widths[*index] + COLUMN_GAP).sum();
        if needed_width - COLUMN_GAP > space.columns {
            shown.retain(|index| index != optional_column);
        }
    }
    let format_row = |row: &Vec<Cell>, shown: &[usize]| {
        let mut line = String::new();
        for &index in shown {
            let Some(cell) = row.get(index) else { break };
            line += &paint(&cell.text, cell.style, color);
            let padding = widths[index].saturating_sub(measure_text_width(&cell.text));
            line += &" ".repeat(padding + COLUMN_GAP);
        }
        line.trim_end().to_owned()
    };
    // A live view has no rows to spare, so its table stays in one section.
    let columns_max = if space.is_live() { usize::MAX } else { space.columns };
    let mut lines = Vec::new();
    for section in sections(&shown, &widths, columns_max) {
        if !lines.is_empty() {
            lines.push(String::new());
        }
        lines.extend(rows.iter().map(|row| format_row(row, &section)));
    }
    lines
}

/// Splits a table's columns into sections that fit. Each section repeats the first column.
fn sections(shown: &[usize], widths: &[usize], width_max: usize) -> Vec<Vec<usize>> {
    let (mut sections, mut section) = (Vec::new(), vec![shown[0]]);
    for &index in &shown[1..] {
        let used_width: usize = section.iter().map(|index| widths[*index] + COLUMN_GAP).sum();
        if section.len() > 1 && used_width + widths[index] > width_max {
            sections.push(std::mem::replace(&mut section, vec![shown[0]]));
        }
        section.push(index);
    }
    sections.push(section);
    sections
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> View {
        let mut view = View::default();
        view.facts(["degraded", "2/3 up", "chosen 12 345"]);
        let row = ["n1", "0.1.0", "follower", "0.2ms"].map(Cell::from).to_vec();
        view.table(&["NODE", "VERSION", "STATE", "RTT"], &["VERSION", "RTT"], [row]);
        view.note(["a note"]);
        view.text("hint: ", "n2 lacks 12 345 slots: `paxosctl start -n n2` starts it");
        view.tip("", "Ctrl-C stops");
        view
    }

    fn shown(view: &View, columns: usize, rows: Option<usize>) -> String {
        view.lay_out(Space { columns, rows }, false).join("\n")
    }

    #[test]
    fn narrow_view_wraps_between_facts_and_does_not_split_commands() {
        insta::assert_snapshot!(shown(&example(), 28, Some(24)), @r"
        degraded   2/3 up
        chosen 12 345
        NODE  STATE     RTT
        n1    follower  0.2ms
        a note
        hint: n2 lacks 12 345 slots:
              `paxosctl start -n n2`
              starts it
        Ctrl-C stops
        ");
    }

    #[test]
    fn short_view_drops_notes_first_and_counts_the_other_hidden_lines() {
        let low = shown(&example(), 28, Some(7));
        assert!(low.ends_with("starts it") && !low.contains("a note"), "{low}");
        let lower = shown(&example(), 28, Some(5));
        assert!(lower.ends_with("0.2ms\n… 3 more lines are shown at the end"), "{lower}");
    }

    #[test]
    fn live_text_fits_every_width_and_loses_no_character() {
        let text = "n2 is down: `paxosctl -i /a/long/path/to/日本語.toml start -n n2` starts it";
        let mut view = View::default();
        view.text("hint: ", text);
        for columns in 8..100 {
            let shown = shown(&view, columns, Some(99));
            assert!(shown.lines().all(|row| measure_text_width(row) <= columns), "{shown}");
            assert!(shown.lines().skip(1).all(|row| row.starts_with(' ')), "{shown}");
            assert_eq!(shown.replace([' ', '\n'], ""), format!("hint:{}", text.replace(' ', "")));
        }
    }

    #[test]
    fn ordinary_output_has_no_tips_and_never_splits_a_command() {
        let text = shown(&example(), 20, None);
        assert!(text.contains("`paxosctl start -n n2`") && !text.contains("Ctrl-C"), "{text}");
    }

    #[test]
    fn wide_table_continues_below_with_its_first_column() {
        let mut view = View::default();
        view.table(&["NODE", "STATE", "DIR"], &[], [["n1", "up", "/opt"].map(Cell::from).to_vec()]);
        assert_eq!(shown(&view, 17, None), "NODE  STATE  DIR\nn1    up     /opt");
        assert_eq!(shown(&view, 16, None), "NODE  STATE\nn1    up\n\nNODE  DIR\nn1    /opt");
    }

    #[test]
    fn message_wraps_between_words_and_color_codes_have_no_width() {
        let wrapped = wrap("\x1b[1mhint:\x1b[0m as root, run `mount -a` now", 26);
        assert_eq!(wrapped, "\x1b[1mhint:\x1b[0m as root, run\n      `mount -a` now");
    }

    #[test]
    fn long_string_from_a_host_does_not_widen_every_row() {
        let row = |name: String| vec![name.into(), "up".into()];
        let mut view = View::default();
        view.table(&["NODE", "STATE"], &[], [row("x".repeat(9_999)), row("n2".into())]);
        assert_eq!(view.lay_out(Space::UNLIMITED, false)[2], "n2    up");
    }
}
