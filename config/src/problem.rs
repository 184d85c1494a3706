//! Problems of a settings file. All problems of a file are shown together.

use std::fmt;
use std::ops::Range;

use crate::words;

pub type Span = Range<usize>;

/// The position of a problem that has no line in the file, such as a missing key.
pub const NOWHERE: Span = 0..0;

/// Messages show a line of the file only if it is not longer than this. A JSON file may consist of
/// one very long line.
const LINE_BYTES_MAX: usize = 300;

/// Maximum number of errors, and of warnings, that are kept for one file.
pub(crate) const KEPT_MAX: usize = 100;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub severity: Severity,
    pub message: String,
    pub span: Span,
    /// Text under the marked part of the line. May be empty.
    label: String,
    /// A second place in the file that the message shows, and its label. For example, if two hosts
    /// have the same id, this is the first of them.
    conflict: Option<(Span, String)>,
    hint: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    Error,
    Warning,
}

words!(Severity { Error = "error", Warning = "warning" });

impl Problem {
    pub fn error(span: &Span, message: impl Into<String>) -> Problem {
        let (message, span) = (message.into(), span.clone());
        let (severity, label) = (Severity::Error, String::new());
        Problem { severity, message, span, label, conflict: None, hint: None }
    }

    pub fn warning(span: &Span, message: impl Into<String>) -> Problem {
        Problem { severity: Severity::Warning, ..Problem::error(span, message) }
    }

    pub fn label(self, label: impl Into<String>) -> Problem {
        Problem { label: label.into(), ..self }
    }

    pub fn conflict(self, span: &Span, label: impl Into<String>) -> Problem {
        Problem { conflict: Some((span.clone(), label.into())), ..self }
    }

    pub fn hint(self, hint: impl Into<String>) -> Problem {
        Problem { hint: Some(hint.into()), ..self }
    }
}

/// All problems of one file, in the order of its lines.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Problems {
    file: String,
    text: String,
    list: Vec<Problem>,
}

impl Problems {
    pub fn new(file: &str, text: &str, mut list: Vec<Problem>) -> Problems {
        // A file from a hostile host may have very many syntax errors, and each takes time to show.
        list.truncate(2 * KEPT_MAX);
        list.sort_by_key(|problem| problem.span.start);
        Problems { file: file.to_owned(), text: text.to_owned(), list }
    }

    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Problem> {
        self.list.iter()
    }

    pub fn errors(&self) -> impl Iterator<Item = &Problem> {
        self.iter().filter(|problem| problem.severity == Severity::Error)
    }

    pub fn has_errors(&self) -> bool {
        self.errors().next().is_some()
    }
}

/// Converts a single problem without a position in the file, for example an unreadable file.
impl From<Problem> for Problems {
    fn from(problem: Problem) -> Problems {
        Problems::new("", "", vec![problem])
    }
}

impl std::error::Error for Problems {}

/// Shows each problem in the style of rustc, without colour:
///
/// ```text
/// error: two hosts have the id 2
///   --> mine.toml:31:6
///    |
/// 22 | id = 2
///    |      - n2 has it
/// 31 | id = 2
///    |      ^ n3 has it too
///    = hint: 4 is free
/// ```
impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, problem) in self.list.iter().enumerate() {
            f.write_str(if position == 0 { "" } else { "\n\n" })?;
            self.write_one(problem, f)?;
        }
        Ok(())
    }
}

impl Problems {
    fn write_one(&self, problem: &Problem, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", problem.severity, problem.message)?;
        let mut excerpts = Vec::new();
        let mut place = self.file.clone();
        if problem.span != NOWHERE {
            let own = Excerpt::new(&self.text, &problem.span, '^', &problem.label);
            place += &format!(":{}:{}", own.line, own.column);
            let other = problem.conflict.iter();
            excerpts.extend(other.map(|(span, label)| Excerpt::new(&self.text, span, '-', label)));
            excerpts.push(own);
            excerpts.sort_by_key(|excerpt| excerpt.line);
        }
        let margin = excerpts.last().map_or(1, |last| last.line.to_string().len());
        if !place.is_empty() {
            write!(f, "\n{:margin$}--> {place}", "")?;
        }
        excerpts.retain(|excerpt| !excerpt.text.is_empty());
        if !excerpts.is_empty() {
            write!(f, "\n{:margin$} |", "")?;
        }
        let mut shown = 0;
        for Excerpt { line, column, text, mark, label } in excerpts {
            if line != shown {
                write!(f, "\n{line:>margin$} | {}", text.replace('\t', " "))?;
            }
            shown = line;
            let mark = format!("{:indent$}{mark} {label}", "", indent = column - 1);
            write!(f, "\n{:margin$} | {}", "", mark.trim_end())?;
        }
        problem.hint.iter().try_for_each(|hint| write!(f, "\n{:margin$} = hint: {hint}", ""))
    }
}

/// A line of the file with a marked part. Line and column (in characters) are counted from 1.
struct Excerpt<'a> {
    line: usize,
    column: usize,
    /// The text of the line. Empty if the line is too long or may contain a password.
    text: &'a str,
    mark: String,
    label: &'a str,
}

impl<'a> Excerpt<'a> {
    fn new(text: &'a str, span: &Span, sign: char, label: &'a str) -> Excerpt<'a> {
        let before = &text.as_bytes()[..span.start.min(text.len())];
        let start = before.iter().rposition(|byte| *byte == b'\n').map_or(0, |newline| newline + 1);
        let line = 1 + before.iter().filter(|byte| **byte == b'\n').count();
        let text = text[start..].lines().next().unwrap_or_default();
        let offsets = text.char_indices().map(|(offset, _)| start + offset);
        let column = 1 + offsets.clone().filter(|offset| *offset < span.start).count();
        let width = offsets.filter(|offset| span.contains(offset)).count().max(1);
        let is_shown = text.len() <= LINE_BYTES_MAX && !may_hold_password(text);
        let text = if is_shown { text } else { "" };
        Excerpt { line, column, text, mark: sign.to_string().repeat(width), label }
    }
}

/// Returns true if the line sets a key such as `password_sha256` or `pass`. Messages do not show
/// such a line, because a user may have written the password itself there.
fn may_hold_password(line: &str) -> bool {
    let line = line.to_ascii_lowercase();
    let is_key = |c: char| c.is_ascii_alphanumeric() || "_-\"' ".contains(c);
    line.match_indices("pass")
        .any(|(at, _)| line[at..].trim_start_matches(is_key).starts_with(['=', ':']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lines_that_set_a_password_are_hidden() {
        for line in ["password_sha256 = [\"x\"]", "{\"Password\": \"x\"}", "a = 1, pass=\"x\""] {
            assert!(may_hold_password(line), "{line}");
        }
        for line in ["clients = \"open\"  # no password; status shows it", "name = \"a\""] {
            assert!(!may_hold_password(line), "{line}");
        }
    }
}
