//! Escapes terminal control characters. Most output includes text from hosts, and an attacker may
//! control a host. Unescaped, such text could hide or forge output, or write to the clipboard.

use std::io::{self, Write};
use std::sync::LazyLock;

use serde_json::ser::{Formatter, Serializer};

/// The character that starts every terminal escape sequence.
const ESCAPE: &str = "\x1b";

/// A placeholder for the escape character in our own color codes, replaced just before the text is
/// printed. It is random, so that text from a host cannot contain it.
static OWN_ESCAPE: LazyLock<String> = LazyLock::new(|| {
    format!("<{}>", deploy::digest::random(16).expect("the system provides random bytes"))
});

/// Wraps `text` in the escape sequences for `style`.
pub(super) fn styled(text: &str, style: anstyle::Style) -> String {
    let own = |code: String| code.replace(ESCAPE, &OWN_ESCAPE);
    format!("{}{text}{}", own(style.render().to_string()), own(style.render_reset().to_string()))
}

/// Returns whether `c` is a control character, a line separator, or a character that changes the
/// text direction.
fn is_control(c: char) -> bool {
    let is_format = matches!(
        c,
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
    );
    c.is_control() || is_format
}

/// Escapes all control characters, including line breaks.
pub(super) fn line(text: &str) -> String {
    escape(text, |c| c.escape_default().to_string())
}

/// Escapes the control characters in multi-line text, except line breaks and tabs. Converts the
/// placeholders from [`styled`] into real escape sequences.
pub(super) fn lines(text: &str) -> String {
    let is_kept = |c| matches!(c, '\n' | '\t');
    let text = escape(text, |c| if is_kept(c) { c.into() } else { c.escape_default().collect() });
    text.replace(&*OWN_ESCAPE, ESCAPE)
}

/// Writes `value` as JSON with no raw control characters. It streams the output, because escaping
/// can make a host's response six times as long.
pub(super) fn write_json(out: impl Write, value: &impl serde::Serialize) -> io::Result<()> {
    Ok(value.serialize(&mut Serializer::with_formatter(out, EscapedJson))?)
}

/// A JSON formatter that also escapes the control characters that `serde_json` leaves unescaped in
/// strings.
struct EscapedJson;

impl Formatter for EscapedJson {
    fn write_string_fragment<W: Write + ?Sized>(
        &mut self,
        out: &mut W,
        text: &str,
    ) -> io::Result<()> {
        text.chars().try_for_each(|c| match is_control(c) {
            true => write!(out, "\\u{:04x}", u32::from(c)),
            false => write!(out, "{c}"),
        })
    }
}

/// Replaces each control character with the result of `replace`.
fn escape(text: &str, replace: impl Fn(char) -> String) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if is_control(c) { escaped += &replace(c) } else { escaped.push(c) }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A string of control sequences that write to the clipboard, return to the start of the line,
    /// start an escape sequence with a single character, and reverse the text direction.
    const HOSTILE: &str = "\x1b]52;c;cm0gLXJm\x07\rok\u{9b}2J\u{202e}é";

    #[test]
    fn only_our_escape_sequences_reach_the_terminal() {
        let escaped = r"\u{1b}]52;c;cm0gLXJm\u{7}\rok\u{9b}2J\u{202e}é";
        assert_eq!(line(&format!("a\n{HOSTILE}")), format!(r"a\n{escaped}"));
        let text = format!("{}\tb\n{HOSTILE}", styled("a", anstyle::AnsiColor::Green.on_default()));
        assert_eq!(lines(&text), format!("\x1b[32ma\x1b[0m\tb\n{escaped}"));
        assert_eq!(lines("\x1b[32mhealthy"), r"\u{1b}[32mhealthy");
    }

    #[test]
    fn escaped_json_has_the_same_meaning() {
        let mut bytes = Vec::new();
        write_json(&mut bytes, &HOSTILE).unwrap();
        let text = String::from_utf8(bytes).unwrap();
        assert!(!text.contains(is_control), "{text}");
        assert_eq!(serde_json::from_str::<String>(&text).unwrap(), HOSTILE);
    }
}
