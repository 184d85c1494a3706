//! Groups keys by pattern.
//!
//! A key is split into parts at delimiters such as `:`. Whatever looks like an id becomes `*`. So do
//! the parts that follow one prefix in too many variants, such as user names, except for a start
//! that many of them have in common. If that leaves too many patterns, only the parts that hold a
//! noticeable share of the whole database keep their names.

use std::collections::BTreeMap;

use api::format::printable;

/// More distinct parts than this after one prefix are values, not names.
const VARIANTS_MAX: usize = 64;
/// A variant keeps its name if it has at least this share of its prefix's bytes.
const NAMED_SHARE_MIN: f64 = 0.02;
/// Variants that share this many leading characters are candidates for a pattern such as `sess_*`.
const STEM_CHARS: usize = 4;
/// The variants are merged after this many new prefixes.
const MERGE_INTERVAL: u64 = 10_000;
/// The limit for the prefixes that remain after a merge. One takes up to a kilobyte.
const PREFIXES_MAX: usize = 5_000;
/// The rest of a key with more parts becomes one `*`.
const PARTS_MAX: usize = 8;
const PART_BYTES_MAX: usize = 80;
const DELIMITERS: &[u8] = b":|#";
/// These separate the words inside a part, as in `celery-task-meta-1234`.
const WORD_DELIMITERS: [char; 8] = ['/', '-', '_', '.', '@', '=', '{', '}'];

/// The sums for a group of keys. They are estimates if the keys are sampled.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Sums {
    pub(super) keys: f64,
    pub(super) bytes: f64,
    pub(super) keys_without_ttl: f64,
}

impl Sums {
    pub(super) fn add(&mut self, other: Sums) {
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.keys_without_ttl += other.keys_without_ttl;
    }
}

/// The patterns of one database.
#[derive(Default)]
pub(super) struct Patterns {
    root: Prefix,
    /// The number of prefixes that were added since the last merge.
    new_count: u64,
    /// Whether there have been more than [`PREFIXES_MAX`] prefixes.
    is_coarse: bool,
}

#[derive(Default)]
struct Prefix {
    /// The keys that end here.
    own: Sums,
    /// The bytes of all keys with this prefix.
    total_bytes: f64,
    /// The longer prefixes, by their last part and its delimiter.
    children: BTreeMap<String, Prefix>,
    /// Whether the children have had too many variants.
    has_values: bool,
}

impl Patterns {
    pub(super) fn add(&mut self, key: &[u8], sums: Sums) {
        let mut prefix = &mut self.root;
        prefix.total_bytes += sums.bytes;
        for part in split(key) {
            prefix = prefix.children.entry(part).or_insert_with(|| {
                self.new_count += 1;
                Prefix::default()
            });
            prefix.total_bytes += sums.bytes;
        }
        prefix.own.add(sums);
        if self.new_count >= MERGE_INTERVAL {
            self.merge();
        }
    }

    fn merge(&mut self) {
        self.new_count = 0;
        if !self.is_coarse {
            self.root.merge_variants(0.0);
            self.is_coarse = self.root.count() > PREFIXES_MAX;
        }
        if self.is_coarse {
            self.root.merge_variants(NAMED_SHARE_MIN * self.root.total_bytes);
        }
    }

    /// Returns each pattern with its sums.
    pub(super) fn into_groups(mut self) -> Vec<(String, Sums)> {
        self.merge();
        let mut groups = Vec::new();
        self.root.list("", &mut groups);
        groups
    }
}

impl Prefix {
    fn count(&self) -> usize {
        1 + self.children.values().map(Prefix::count).sum::<usize>()
    }

    /// Several variants that are each smaller than `floor_bytes` are merged, however few they are.
    fn merge_variants(&mut self, floor_bytes: f64) {
        let small_count = self.children.values().filter(|it| it.total_bytes < floor_bytes).count();
        self.has_values |= self.children.len() > VARIANTS_MAX || small_count > 1;
        if self.has_values {
            let bytes_min = floor_bytes.max(NAMED_SHARE_MIN * self.total_bytes);
            let mut by_stem: BTreeMap<String, Vec<(String, Prefix)>> = BTreeMap::new();
            for (part, child) in std::mem::take(&mut self.children) {
                if child.total_bytes >= bytes_min && !part.contains('*') {
                    self.children.insert(part, child);
                } else {
                    by_stem
                        .entry(part.chars().take(STEM_CHARS).collect())
                        .or_default()
                        .push((part, child));
                }
            }
            for variants in by_stem.into_values() {
                self.merge_stem(variants, bytes_min);
            }
        }
        for child in self.children.values_mut() {
            child.merge_variants(floor_bytes);
        }
    }

    /// Adds children that start with the same characters. `variants` is sorted.
    fn merge_stem(&mut self, variants: Vec<(String, Prefix)>, bytes_min: f64) {
        let (large, small): (Vec<_>, Vec<_>) =
            variants.into_iter().partition(|(_, it)| it.total_bytes >= bytes_min);
        let small_bytes: f64 = small.iter().map(|(_, child)| child.total_bytes).sum();
        let start = match (small.first(), small.last()) {
            (Some((first, _)), Some((last, _))) if small_bytes >= bytes_min => {
                common_start(first, last)
            }
            _ => String::new(),
        };
        for (part, child) in large {
            self.children.entry(part).or_default().absorb(child);
        }
        for (part, child) in small {
            // A variant of a large pattern belongs to it, however few there are.
            let is_covered = |pattern: &&String| {
                pattern.split_once('*').is_some_and(|(start, end)| {
                    !start.is_empty() && part.starts_with(start) && end == split_delimiter(&part).1
                })
            };
            let covering = self.children.keys().rfind(is_covered).cloned();
            let pattern = covering.unwrap_or_else(|| format!("{start}{}", wildcard_for(&part)));
            self.children.entry(pattern).or_default().absorb(child);
        }
    }

    fn absorb(&mut self, other: Prefix) {
        self.own.add(other.own);
        self.total_bytes += other.total_bytes;
        self.has_values |= other.has_values;
        for (part, child) in other.children {
            self.children.entry(part).or_default().absorb(child);
        }
    }

    fn list(&self, pattern: &str, groups: &mut Vec<(String, Sums)>) {
        if self.own.keys > 0.0 {
            groups.push((pattern.to_owned(), self.own));
        }
        for (part, child) in &self.children {
            child.list(&format!("{pattern}{part}"), groups);
        }
    }
}

/// Returns the parts of a key, each printable and with its trailing delimiter.
fn split(key: &[u8]) -> Vec<String> {
    let mut parts = Vec::new();
    for part in key.split_inclusive(|byte| DELIMITERS.contains(byte)) {
        // Binary data can contain delimiters by chance, so it extends to the end of the key.
        let text = str::from_utf8(part).ok().filter(|text| !text.chars().any(char::is_control));
        let Some(text) = text.filter(|_| parts.len() < PARTS_MAX) else {
            parts.push("*".to_owned());
            break;
        };
        let pattern = if text.len() > PART_BYTES_MAX { wildcard_for(text) } else { hide_ids(text) };
        parts.push(printable(pattern.as_bytes()));
    }
    parts
}

fn common_start(a: &str, b: &str) -> String {
    let common =
        split_delimiter(a).0.chars().zip(b.chars()).take_while(|(a, b)| a == b && *a != '*');
    common.map(|(c, _)| c).collect()
}

fn wildcard_for(part: &str) -> String {
    format!("*{}", split_delimiter(part).1)
}

fn split_delimiter(part: &str) -> (&str, &str) {
    let has_delimiter = part.as_bytes().last().is_some_and(|byte| DELIMITERS.contains(byte));
    part.split_at(part.len() - usize::from(has_delimiter))
}

/// Replaces the text from the first id to the last with `*`. A UUID or a date consists of several
/// words, and not each of them looks like an id.
fn hide_ids(part: &str) -> String {
    let (text, delimiter) = split_delimiter(part);
    let (mut ids, mut start) = (Vec::new(), 0);
    for word in text.split(WORD_DELIMITERS) {
        if is_id(word) {
            ids.push(start..start + word.len());
        }
        start += word.len() + 1;
    }
    match (ids.first(), ids.last()) {
        (Some(first), Some(last)) => {
            format!("{}*{}{delimiter}", &text[..first.start], &text[last.end..])
        }
        _ => part.to_owned(),
    }
}

/// Accepts numbers and hexadecimal strings, but not words such as `v2` or `user1234`.
fn is_id(word: &str) -> bool {
    let digit_count = word.bytes().filter(u8::is_ascii_digit).count();
    let is_hex = word.bytes().all(|byte| byte.is_ascii_hexdigit());
    (digit_count > 0 && digit_count == word.len())
        || (is_hex && word.len() >= 8)
        || (digit_count >= 4 && word.starts_with(|c: char| c.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn ids_are_hidden_and_names_are_kept() {
        for (key, pattern) in [
            (&b"bull:mail:1234"[..], "bull:mail:*"),
            (b"bull:{mail}:17:logs", "bull:{mail}:*:logs"),
            (b"bull:mail:wait", "bull:mail:wait"),
            (b"celery-task-meta-deadbeef-aaaa-4bbb-8ccc-0123456789ab", "celery-task-meta-*"),
            (b"cache:v2:oauth2:9f86d081884c7d65", "cache:v2:oauth2:*"),
            (b"stat:2027-01-04T10:user_{42}", "stat:*:user_{*}"),
            (b"raw:\x00\xff:\x01", "raw:*"),
            ("caf\u{e9}\u{202e}:1".as_bytes(), "caf\u{e9}\\xe2\\x80\\xae:*"),
            (b"a:b:c:d:e:f:g:h:i:j", "a:b:c:d:e:f:g:h:*"),
            (b"", ""),
        ] {
            assert_eq!(split(key).concat(), pattern);
        }
    }

    #[test]
    fn random_tokens_are_grouped_by_their_common_start() {
        const BASE64: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
        let mut random = SmallRng::seed_from_u64(1);
        let mut patterns = Patterns::default();
        for number in 0..20_000 {
            let token =
                String::from_iter((0..24).map(|_| char::from(BASE64[random.random_range(0..64)])));
            for key in [
                format!("sess_{token}"),
                format!("PHPSESSID{token}"),
                format!("user{number}"),
                format!("t:{token}"),
            ] {
                patterns.add(key.as_bytes(), Sums { keys: 1.0, bytes: 1.0, keys_without_ttl: 0.0 });
            }
        }
        let groups = patterns.into_groups().into_iter().map(|(pattern, sums)| (pattern, sums.keys));
        let expected = ["PHPSESSID*", "sess_*", "t:*", "user*"].map(|it| (it.to_owned(), 20_000.0));
        assert_eq!(Vec::from_iter(groups), expected);
    }

    #[test]
    fn few_variants_on_each_of_many_levels_need_bounded_memory() {
        let mut random = SmallRng::seed_from_u64(1);
        let mut patterns = Patterns::default();
        for number in 0..200_000 {
            let [region, service, host, metric, status] =
                [4, 30, 40, 30, 3].map(|count| char::from(b'A' + random.random_range(0..count)));
            let key = format!("m:{region}:{service}s:{host}h:{metric}m:{status}");
            patterns.add(key.as_bytes(), Sums { keys: 1.0, bytes: 1.0, keys_without_ttl: 0.0 });
            if number % 1_000 == 0 {
                assert!(patterns.root.count() < PREFIXES_MAX + MERGE_INTERVAL as usize);
            }
        }
        let groups = patterns.into_groups();
        assert_eq!(groups.iter().map(|(_, sums)| sums.keys).sum::<f64>(), 200_000.0);
        assert_eq!((groups.len(), groups[0].0.as_str()), (12, "m:A:*:*:*:A"));
    }

    #[test]
    fn many_variants_become_one_pattern_except_for_a_large_one() {
        let mut patterns = Patterns::default();
        let sums = |bytes| Sums { keys: 1.0, bytes, keys_without_ttl: 0.0 };
        let word = |number: u64| {
            String::from_iter(number.to_string().bytes().map(|it| char::from(it + 64)))
        };
        for number in 0..75_000 {
            patterns.add(format!("user:{}:cart", word(number)).as_bytes(), sums(10.0));
        }
        patterns.add(b"user:index", sums(100_000.0));
        let groups = patterns.into_groups().into_iter().map(|(pattern, sums)| (pattern, sums.keys));
        assert_eq!(
            Vec::from_iter(groups),
            [("user:*:cart".to_owned(), 75_000.0), ("user:index".to_owned(), 1.0)]
        );
    }
}
