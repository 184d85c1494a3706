//! Parses a golden log line into arguments, and formats bytes as short strings.

use store::resp::inline;
use xxhash_rust::xxh3::xxh3_64;

pub(crate) type Word = Vec<u8>;

/// Splits a line the way `redis-cli` does, and expands `{{xCOUNT … }}` and `<COUNT*TEXT>`.
pub(crate) fn split(text: &str) -> Vec<Word> {
    let mut text = text.to_owned();
    while let Some((before, rest)) = text.split_once(" {{x") {
        let (count, rest) = rest.split_once(' ').expect("a pattern follows the count");
        let (pattern, after) = rest.split_once(" }}").expect("a repetition ends with }}");
        let numbers = 1..=number::<usize>(count.as_bytes());
        let copies = Vec::from_iter(numbers.map(|it| pattern.replace('#', &it.to_string())));
        text = format!("{before} {}{after}", copies.join(" "));
    }
    let mut bytes = Vec::new();
    let ranges = inline::split(text.as_bytes(), &mut bytes);
    let ranges = ranges.unwrap_or_else(|| panic!("unterminated quote: {text}"));
    let words = ranges.into_iter().map(|range| &bytes[range]);
    words.map(|word| repeated(word).unwrap_or_else(|| word.to_vec())).collect()
}

/// Expands an argument that contains `<COUNT*TEXT>`.
fn repeated(word: &[u8]) -> Option<Word> {
    let (before, rest) = str::from_utf8(word).ok()?.split_once('<')?;
    let (count, rest) = rest.split_once('*')?;
    let (text, after) = rest.split_once('>')?;
    Some([before, &text.repeat(count.parse().ok()?), after].concat().into())
}

pub(crate) fn text(word: &[u8]) -> &str {
    str::from_utf8(word).expect("the argument is UTF-8")
}

pub(crate) fn number<T: std::str::FromStr>(word: &[u8]) -> T {
    text(word).parse().unwrap_or_else(|_| panic!("{} is not a number", text(word)))
}

pub(crate) fn digest(bytes: &[u8]) -> String {
    format!("{:08x}", xxh3_64(bytes) as u32)
}

/// Formats the start of a reply, with `·` for each CRLF. The rest is replaced by a digest.
pub(crate) fn abbreviate(bytes: &[u8]) -> String {
    let bytes_max = if bytes.starts_with(b"-") { 180 } else { 48 };
    let mut rest = &bytes[..bytes.len().min(bytes_max)];
    let mut text = String::new();
    while let Some(&byte) = rest.split_off_first() {
        match byte {
            b'\r' if rest.starts_with(b"\n") => {
                rest = &rest[1..];
                text.push('·');
            }
            b'\'' | b'"' => text.push(byte.into()),
            b'|' => text.push_str("\\x7c"),
            _ => text.extend(byte.escape_ascii().map(char::from)),
        }
    }
    if bytes.len() > bytes_max { format!("{text}…{}", digest(bytes)) } else { text }
}
