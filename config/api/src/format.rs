//! Formats numbers, durations and names for display, and sanitizes untrusted strings from hosts.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

/// Formats a number with groups of three digits, such as `1 203 918`.
pub fn group_digits(number: u64) -> String {
    let digits = number.to_string();
    let groups = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy);
    groups.collect::<Vec<_>>().join(" ")
}

/// Formats a duration with its two largest units, such as `4h12m`, `1.5s` or `320ms`.
pub fn duration(ms: u64) -> String {
    let (seconds, minutes, hours, days) =
        (ms / 1_000, ms / 60_000, ms / 3_600_000, ms / 86_400_000);
    match ms {
        0..1_000 => format!("{ms}ms"),
        1_000..10_000 if ms % 1_000 >= 100 => format!("{seconds}.{}s", ms % 1_000 / 100),
        1_000..60_000 => format!("{seconds}s"),
        60_000..3_600_000 => format!("{minutes}m{}s", seconds % 60),
        3_600_000..86_400_000 => format!("{hours}h{}m", minutes % 60),
        _ => format!("{days}d{}h", hours % 24),
    }
}

/// Formats microseconds as milliseconds, such as `0.4ms` or `41ms`.
pub fn millis(us: u64) -> String {
    if us < 10_000 {
        format!("{}.{}ms", us / 1_000, us % 1_000 / 100)
    } else {
        format!("{}ms", us / 1_000)
    }
}

/// Formats bytes as mebibytes, such as `1.5 MiB`. The hosts' histories store settings in this form.
pub fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}

/// Formats bytes with a suitable unit, such as `512 B`, `1.5 MiB` or `11.8 GiB`.
pub fn size(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    match bytes.checked_ilog(1_024).unwrap_or(0) {
        0 => format!("{bytes} B"),
        power => {
            format!(
                "{:.1} {}",
                bytes as f64 / 1_024_u64.pow(power) as f64,
                UNITS[power as usize - 1]
            )
        }
    }
}

/// Replaces shell metacharacters with `_`. Users paste suggested commands into a shell, and those
/// commands include values reported by hosts, so a compromised host could otherwise inject shell
/// code.
pub fn sanitize_word(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:@%+,".contains(c);
    // A leading `-` would turn the word into an option.
    let replace = |(at, c)| if is_plain(c) && (at, c) != (0, '-') { c } else { '_' };
    word.char_indices().map(replace).collect()
}

/// Deserializes and sanitizes a name in a host's response.
pub(crate) fn read_name<'a, D: Deserializer<'a>>(from: D) -> Result<String, D::Error> {
    String::deserialize(from).map(|name| sanitize_word(&name))
}

pub(crate) fn read_names<'a, D: Deserializer<'a>>(from: D) -> Result<Vec<String>, D::Error> {
    Ok(Vec::<String>::deserialize(from)?.iter().map(|name| sanitize_word(name)).collect())
}

/// Replaces characters that a host could use to forge a line of output or a suggested command
/// (`paxosctl` puts its own suggestions in backticks). The only non-ASCII characters kept are
/// letters, because several non-ASCII symbols look like a backtick.
pub fn sanitize_text(text: &str) -> String {
    const ACCENTS: std::ops::RangeInclusive<char> = '\u{2b0}'..='\u{37a}';
    let replace = |c: char| match c {
        '`' => '\'',
        _ if c.is_control() => ' ',
        _ if c.is_ascii() || (c.is_alphabetic() && !ACCENTS.contains(&c)) => c,
        _ => '?',
    };
    text.chars().map(replace).collect()
}

/// Returns a key or a value as text. Escapes all bytes except printable ASCII, letters and digits,
/// because the data is untrusted.
pub fn printable(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c.is_alphanumeric() {
                true => text.push(c),
                false => text
                    .extend(c.encode_utf8(&mut [0; 4]).as_bytes().escape_ascii().map(char::from)),
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

/// Deserializes a host's response and passes every string through [`sanitize_text`]. Also truncates
/// long strings and lists, so that a host cannot flood `paxosctl`'s output, which repeats some
/// strings for every list item.
pub(crate) fn read_sanitized_json<'a, D: Deserializer<'a>>(from: D) -> Result<Value, D::Error> {
    const LENGTH_MAX: usize = 1_000;
    fn clean(value: &mut Value) {
        match value {
            Value::String(text) => *text = sanitize_text(text).chars().take(LENGTH_MAX).collect(),
            Value::Array(items) => {
                items.truncate(LENGTH_MAX);
                items.iter_mut().for_each(clean);
            }
            Value::Object(fields) => fields.values_mut().for_each(clean),
            _ => {}
        }
    }
    let mut value = Value::deserialize(from)?;
    clean(&mut value);
    Ok(value)
}

/// Parses JSON from a host. Sanitizes its strings with [`sanitize_text`], and truncates long
/// strings and lists.
pub fn parse_sanitized<T: DeserializeOwned>(json: &str) -> serde_json::Result<T> {
    T::deserialize(read_sanitized_json(serde_json::from_str::<Value>(json)?)?)
}

/// Formats the first three names and says how many of the `count` are left out, such as
/// `a, b, c and 7 more`.
pub fn summarize_names(names: impl IntoIterator<Item = impl ToString>, count: usize) -> String {
    let shown = Vec::from_iter(names.into_iter().take(3).map(|name| name.to_string()));
    match count.saturating_sub(shown.len()) {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

/// Returns a number with its noun, such as `1 node` or `3 nodes`.
pub fn pluralize(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Returns the percentage of `total` that is in use, or `None` if the total is unknown.
pub fn used_percent(free: u64, total: u64) -> Option<u64> {
    total.checked_sub(free)?.saturating_mul(100).checked_div(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sanitized_text_has_no_backtick_lookalikes() {
        assert_eq!(sanitize_text("`\u{1fef}\u{2cb}\u{ff40}\u{300}\nrenée"), "'???? renée");
    }

    #[test]
    fn numbers_and_durations_are_human_readable() {
        let groups = [0, 7, 999, 1_000, 1_203_918].map(group_digits);
        assert_eq!(groups, ["0", "7", "999", "1 000", "1 203 918"]);
        let times = [0, 320, 1_000, 1_540, 41_000, 61_000, 15_120_000, 180_000_000].map(duration);
        assert_eq!(times, ["0ms", "320ms", "1s", "1.5s", "41s", "1m1s", "4h12m", "2d2h"]);
        let sizes = [0, 1_023, 1_536, 2 << 20, 12_636_808_806, u64::MAX].map(size);
        assert_eq!(sizes, ["0 B", "1023 B", "1.5 KiB", "2.0 MiB", "11.8 GiB", "16.0 EiB"]);
        assert_eq!([80, 450, 2_100, 41_900].map(millis), ["0.0ms", "0.4ms", "2.1ms", "41ms"]);
    }
}
