//! Errors and warnings in a configuration file, rendered together in the style of compiler
//! diagnostics.
//!
//! Messages end up in CI logs and bug reports, and any string in a file may be a misplaced secret.
//! [`Problems`] therefore keeps only a masked copy of the file, and a message must not quote a value
//! that was rejected.

use std::fmt;
use std::ops::Range;

use annotate_snippets::{
    AnnotationKind, Element, Group, Level, Origin, Renderer, Snippet, normalize_untrusted_str,
};

use crate::words;

pub type Span = Range<usize>;

/// The span for a problem that has no location in the file, such as a missing key.
pub const NOWHERE: Span = 0..0;

/// Longer lines are not quoted in messages. A JSON file may be a single very long line.
const LINE_BYTES_MAX: usize = 300;

/// Maximum number of errors kept per file. The same limit applies to warnings.
pub(crate) const KEPT_MAX: usize = 100;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub severity: Severity,
    pub message: String,
    pub span: Span,
    /// Text shown below the underlined part of the source line. May be empty.
    label: String,
    /// A second location to show, with its label. For example, if two hosts have the same id, this
    /// points at the first host's id.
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

/// All problems in one file, in line order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Problems {
    file: String,
    /// The file's contents, as returned by [`mask`].
    text: String,
    list: Vec<Problem>,
}

impl Problems {
    pub fn new(file: &str, text: &str, list: Vec<Problem>) -> Problems {
        Problems::revealing(&[], file, text, list)
    }

    /// Like [`Problems::new`], but does not mask the `harmless` parts of `text`.
    pub(crate) fn revealing(
        harmless: &[Span],
        file: &str,
        text: &str,
        mut list: Vec<Problem>,
    ) -> Problems {
        // Cap the number of problems: a file from a compromised host could have a huge number of
        // syntax errors, and each one takes time to render.
        list.truncate(2 * KEPT_MAX);
        list.sort_by_key(|problem| problem.span.start);
        Problems { file: file.to_owned(), text: mask(text, harmless), list }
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

/// Renders each problem in the style of rustc, without color:
///
/// ```text
/// error: two hosts have the id 2
///   --> mine.toml:31:6
///    |
/// 31 | id = 2
///    |      ^ n3 has it too
///    |
///   ::: mine.toml:22:6
///    |
/// 22 | id = 2
///    |      - n2 has it
///    |
///    = hint: 4 is free
/// ```
impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, problem) in self.list.iter().enumerate() {
            f.write_str(if position == 0 { "" } else { "\n\n" })?;
            f.write_str(&Renderer::plain().render(&[self.diagnostic(problem)]))?;
        }
        Ok(())
    }
}

impl Problems {
    fn diagnostic<'a>(&'a self, problem: &'a Problem) -> Group<'a> {
        let level = match problem.severity {
            Severity::Error => Level::ERROR,
            Severity::Warning => Level::WARNING,
        };
        let mut report = Group::with_title(level.primary_title(&problem.message));
        if problem.span != NOWHERE {
            let primary = self.excerpt(&problem.span, AnnotationKind::Primary, &problem.label);
            report = report.element(primary);
            if let Some((span, label)) = &problem.conflict {
                report = report.element(self.excerpt(span, AnnotationKind::Context, label));
            }
        } else if !self.file.is_empty() {
            report = report.element(Origin::path(&self.file));
        }
        if let Some(hint) = &problem.hint {
            // Escape control characters in the hint ourselves, because the renderer escapes them
            // only in the title and the source lines.
            let hint = normalize_untrusted_str(hint);
            report = report.element(Level::HELP.with_name("hint").message(hint));
        }
        report
    }

    /// Returns the annotated source line on which `span` starts, or only its position if the line
    /// is too long. Passes just that line to the renderer, which would
    /// otherwise print every line between two annotations.
    fn excerpt<'a>(&'a self, span: &Span, kind: AnnotationKind, label: &'a str) -> Element<'a> {
        let before = &self.text.as_bytes()[..span.start.min(self.text.len())];
        let start = before.iter().rposition(|byte| *byte == b'\n').map_or(0, |newline| newline + 1);
        let number = 1 + before.iter().filter(|byte| **byte == b'\n').count();
        let line = self.text[start..].lines().next().unwrap_or_default();
        // Converts a file offset to a character boundary within the line.
        let in_line = |offset: usize| {
            let mut starts = line.char_indices().map(|(at, _)| at);
            starts.find(|at| start + at >= offset).unwrap_or(line.len())
        };
        let underlined = in_line(span.start)..in_line(span.end.max(span.start));
        if line.is_empty() || line.len() > LINE_BYTES_MAX {
            let column = 1 + line[..underlined.start].chars().count();
            return Origin::path(&self.file).line(number).char_column(column).into();
        }
        // Omit a trailing comment, of which the mask has left nothing to read.
        let comment =
            line[underlined.end..].find(" #").map_or(line.len(), |at| underlined.end + at);
        let line = &line[..line[..comment].trim_end().len().max(underlined.end)];
        let label = (!label.is_empty()).then(|| normalize_untrusted_str(label));
        let annotation = kind.span(underlined).label(label);
        Snippet::source(line).path(&self.file).line_start(number).annotation(annotation).into()
    }
}

/// Replaces each byte with `*`, except for punctuation, the `harmless` spans, and the key or table
/// header that starts a line. The length is unchanged, so spans remain valid.
fn mask(text: &str, harmless: &[Span]) -> String {
    let mut masked = String::with_capacity(text.len());
    for line in text.split_inclusive('\n') {
        let (key, rest) = line.split_at(leading_key_bytes(line));
        masked += key;
        let is_punctuation = |byte: &u8| b" \t\r\n\"'=:,#[]{}".contains(byte);
        masked
            .extend(rest.bytes().map(|byte| if is_punctuation(&byte) { byte.into() } else { '*' }));
    }
    let mut masked = masked.into_bytes();
    for span in harmless {
        masked[span.clone()].copy_from_slice(&text.as_bytes()[span.clone()]);
    }
    String::from_utf8(masked).expect("a span starts and ends at a character boundary")
}

/// Returns the length of the key or table header at the start of `line`, or 0 if there is none. This
/// needs no parser, so it also works for a file with syntax errors.
fn leading_key_bytes(line: &str) -> usize {
    let is_name = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "_.".contains(c);
    let is_header = line.trim_start().starts_with('[');
    let rest = line.trim_start().trim_start_matches('[').trim_start_matches(is_name);
    let is_key = match rest.trim_start().chars().next() {
        None | Some(']') => is_header,
        Some(next) => next == '=',
    };
    if is_key { line.len() - rest.len() } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_between_two_marked_lines_is_not_shown() {
        let text = "name = 1\npassword = \"hunter2\"\nname = 2\n";
        let second = text.rfind("name").unwrap();
        let twice = Problem::error(&(second..second + 4), "twice").conflict(&(0..4), "first");
        let whole_file = Problem::error(&(0..text.len()), "all lines");
        let shown = Problems::new("f", text, vec![twice, whole_file]).to_string();
        assert!(shown.contains("1 | name = ") && shown.contains("3 | name = "), "{shown}");
        assert!(!shown.contains("hunter2"), "{shown}");
    }

    #[test]
    fn any_span_of_hostile_input_renders_as_short_sanitized_lines() {
        let text = format!("é\x1b[2J\t字\r\n\n{}\nx", "y".repeat(LINE_BYTES_MAX + 1));
        for start in 0..text.len() + 3 {
            for length in [0, 1, 2, 1_000] {
                let problem = Problem::error(&(start..start + length), "\x1b").label("\x1b");
                let shown = Problems::new("f", &text, vec![problem.hint("\x1b")]).to_string();
                assert!(
                    !shown.contains(['\x1b', '\r']) && shown.len() < LINE_BYTES_MAX,
                    "{shown:?}"
                );
            }
        }
    }

    #[test]
    fn line_with_a_syntax_error_shows_only_its_key_and_punctuation() {
        for (line, masked) in [
            ("webhook = https://a.b/c?d=e", "webhook = *****:*********=*"),
            ("  a.b = { c = 'é', d = 1 # e", "  a.b = { * = '**', * = * # *"),
            ("[[monitoring.host]", "[[monitoring.host]"),
            ("[cluster\nsecret\nc2VjcmV0=", "[cluster\n******\n********="),
            (r#"["a", "b"#, r#"["*", "*"#),
        ] {
            assert_eq!(mask(line, &[]), masked);
        }
    }
}
