//! Parses inline commands: lines of space-separated words, such as those typed into `nc`. Words may
//! be quoted: `"…"` supports the escapes `\n \r \t \b \a \\ \" \xHH`, and `'…'` supports only `\'`.

use std::ops::Range;

/// Appends the words of `line` to `scratch`, and returns their positions. Returns `None` if a quote
/// is not closed, or if text follows directly after a closing quote.
pub fn split(line: &[u8], scratch: &mut Vec<u8>) -> Option<Vec<Range<usize>>> {
    let mut words = Vec::new();
    let mut rest = line;
    while let Some(first) = rest.iter().position(|byte| !is_space(byte)) {
        let start = scratch.len();
        rest = parse_word(&rest[first..], scratch)?;
        words.push(start..scratch.len());
    }
    Some(words)
}

/// In C, and therefore in Redis, the vertical tab (0x0b) counts as whitespace. In Rust it does not.
fn is_space(byte: &u8) -> bool {
    byte.is_ascii_whitespace() || *byte == 0x0b
}

/// Appends the first word of the line to `scratch`, and returns the text after this word.
fn parse_word<'a>(mut rest: &'a [u8], scratch: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        match rest {
            [] | [b' ' | b'\n' | b'\r' | b'\t' | 0, ..] => {
                return Some(rest.get(1..).unwrap_or(rest));
            }
            [quote @ (b'"' | b'\''), tail @ ..] => return parse_quoted(tail, *quote, scratch),
            [byte, tail @ ..] => {
                scratch.push(*byte);
                rest = tail;
            }
        }
    }
}

/// Appends the text before the next `quote` to `scratch`, and returns the text after the quote.
fn parse_quoted<'a>(mut rest: &'a [u8], quote: u8, scratch: &mut Vec<u8>) -> Option<&'a [u8]> {
    let has_escapes = quote == b'"';
    loop {
        let (byte, tail) = match rest {
            [b'\\', b'x', high, low, tail @ ..]
                if has_escapes && hex(*high).is_some() && hex(*low).is_some() =>
            {
                (hex(*high)? * 16 + hex(*low)?, tail)
            }
            [b'\\', escaped, tail @ ..] if has_escapes => match escaped {
                b'n' => (b'\n', tail),
                b'r' => (b'\r', tail),
                b't' => (b'\t', tail),
                b'b' => (0x08, tail),
                b'a' => (0x07, tail),
                other => (*other, tail),
            },
            [b'\\', b'\'', tail @ ..] => (b'\'', tail),
            [byte, tail @ ..] if *byte == quote => {
                return tail.first().is_none_or(is_space).then_some(tail);
            }
            [byte, tail @ ..] => (*byte, tail),
            [] => return None,
        };
        scratch.push(byte);
        rest = tail;
    }
}

fn hex(digit: u8) -> Option<u8> {
    char::from(digit).to_digit(16).map(|value| value as u8)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(line: &str, expect: Option<&[&str]>) {
        let mut scratch = Vec::new();
        let words = split(line.as_bytes(), &mut scratch).map(|words| {
            words
                .into_iter()
                .map(|word| String::from_utf8_lossy(&scratch[word]).into_owned())
                .collect::<Vec<_>>()
        });
        let expect = expect.map(|words| words.iter().map(|word| word.to_string()).collect());
        assert_eq!(words, expect, "{line:?}");
    }

    #[test]
    fn words_and_quotes() {
        check("", Some(&[]));
        check("  PING  ", Some(&["PING"]));
        check("SET a b", Some(&["SET", "a", "b"]));
        check(r#"SET "a b" 'c"d'"#, Some(&["SET", "a b", "c\"d"]));
        check(r#"ECHO "\x41\n\q\"" '\'' ''"#, Some(&["ECHO", "A\nq\"", "'", ""]));
        check("ECHO foo\"bar\"", Some(&["ECHO", "foobar"]));
        check("ECHO \"open", None);
        check("ECHO 'open", None);
        check("ECHO \"a\"b", None);
        check("ECHO \"ends\\", None);
    }
}
