//! The *digest* of a value: its hashes and timestamps. The migration uses digests to compare the
//! source with the target, and to detect later changes on the source.

use std::hash::{BuildHasher, Hash};

use xxhash_rust::xxh3::Xxh3DefaultBuilder;

use crate::value::{Content, Deadline, Element, Scanned, Value};

/// Two timestamps are considered equal if they differ by at most this much. Timestamps are
/// imprecise: Redis reports idle times only as durations, Redis 6 does the same for expiry times,
/// and a paxos-node converts expiry times between two clocks.
const TOLERANCE_MS: i64 = 1_000;

/// The default is the digest of a key that does not exist.
#[derive(Clone, Debug, Default)]
pub(crate) struct Digest {
    /// The hash of the value without its timestamped parts (see `timed_parts`). `None` if nothing
    /// else remains.
    untimed_hash: Option<u64>,
    deadline: Deadline,
    /// The value's timestamped parts: hash or set elements with an expiry time, or a stream's
    /// pending entries and additions. Sorted by hash.
    timed_parts: Box<[TimedPart]>,
    pub(crate) is_stream: bool,
}

#[derive(Clone, Copy, Debug)]
struct TimedPart {
    hash: u64,
    unix_ms: i64,
    /// Whether the part disappears at `unix_ms`.
    expires: bool,
}

fn hash(value: impl Hash) -> u64 {
    Xxh3DefaultBuilder::new().hash_one(value)
}

fn hash_element(kind: Scanned, Element { name, value, .. }: &Element) -> u64 {
    // Different Redis versions format the same score differently. Adding 0 turns -0 into 0.
    if kind == Scanned::SortedSet
        && let Ok(score) = String::from_utf8_lossy(value).parse::<f64>()
    {
        return hash((name, (score + 0.0).to_bits()));
    }
    hash((name, value))
}

impl Digest {
    pub(crate) fn of(Value { content, deadline }: &Value) -> Digest {
        let mut timed = Vec::new();
        let untimed_hash = match content {
            Content::Absent | Content::Foreign(_) => None,
            Content::String(bytes) => Some(hash(("string", bytes))),
            // A list is empty if it was deleted between reading its type and reading its first
            // page.
            Content::List(items) => (!items.is_empty()).then(|| hash(("list", items))),
            Content::Scanned(kind, elements) => {
                let mut hashes = Vec::new();
                for element in elements {
                    let hash = hash_element(*kind, element);
                    match element.deadline {
                        Some(unix_ms) => timed.push(TimedPart { hash, unix_ms, expires: true }),
                        None => hashes.push(hash),
                    }
                }
                hashes.sort_unstable();
                hashes.dedup();
                (!hashes.is_empty()).then(|| hash((kind, hashes)))
            }
            Content::Stream(stream) => {
                for (delivery, unix_ms) in stream.deliveries() {
                    timed.push(TimedPart { hash: hash(delivery), unix_ms, expires: false });
                }
                for (addition, unix_ms) in stream.additions() {
                    timed.push(TimedPart { hash: hash(addition), unix_ms, expires: true });
                }
                Some(hash(("stream", stream.without_deliveries())))
            }
        };
        timed.sort_unstable_by_key(|part| part.hash);
        let is_stream = matches!(content, Content::Stream(_));
        Digest { untimed_hash, deadline: *deadline, timed_parts: timed.into(), is_stream }
    }

    pub(crate) fn has_expiring_fields(&self) -> bool {
        !self.is_stream && !self.timed_parts.is_empty()
    }

    pub(crate) fn has_deadlines(&self) -> bool {
        self.deadline.is_some() || self.has_expiring_fields()
    }

    /// Whether both digests describe the same client-visible data. Keys and fields that have
    /// expired by `now_ms` are ignored, because the two values were read at different times.
    pub(crate) fn matches(&self, other: &Digest, now_ms: i64) -> bool {
        if self.is_absent_or_expired(now_ms) && other.is_absent_or_expired(now_ms) {
            return true;
        }
        self.untimed_hash == other.untimed_hash
            && are_close(self.deadline.unwrap_or(i64::MIN), other.deadline.unwrap_or(i64::MIN))
            && self.live_parts(now_ms).all(|part| other.contains(part))
            && other.live_parts(now_ms).all(|part| self.contains(part))
    }

    /// Whether this value equals `before`, except for parts that have expired. Both values come
    /// from the same server. `is_exact` means that this server always reports the same expiry time
    /// for an unchanged key.
    pub(crate) fn differs_only_by_expiry(
        &self,
        before: &Digest,
        now_ms: i64,
        is_exact: bool,
    ) -> bool {
        if self.untimed_hash.is_none() && self.timed_parts.is_empty() {
            return before.is_absent_or_expired(now_ms);
        }
        self.matches(before, now_ms)
            && self.untimed_hash == before.untimed_hash
            && (self.deadline == before.deadline || !is_exact)
            && self.timed_parts.iter().all(|part| before.contains(part))
    }

    /// Whether both values are equal, ignoring the key's expiry time and all parts in
    /// `timed_parts`.
    pub(crate) fn has_same_content(&self, other: &Digest) -> bool {
        self.untimed_hash == other.untimed_hash
    }

    /// Whether this value differs from `before` in a way that only a write can explain. Differences
    /// caused by expiry or by imprecise timestamps do not count.
    pub(crate) fn shows_write_since(&self, before: &Digest, now_ms: i64) -> bool {
        /// A key that expires within this margin is treated as possibly expired. The margin exceeds
        /// the allowed clock skew, because mistaking expiry for a write would abort the migration.
        const MARGIN_MS: i64 = 5_000;
        let may_have_expired = before.deadline.is_some_and(|ms| is_expired(ms, now_ms + MARGIN_MS));
        // Values that are about to expire compare as equal even if their contents differ. In that
        // case `before` may never have been copied, so an older value on the target does not
        // indicate a write.
        let are_both_gone =
            [self, before].iter().all(|it| it.is_absent_or_expired(now_ms + MARGIN_MS));
        !self.has_same_content(before) && !may_have_expired && !are_both_gone
    }

    pub(crate) fn is_absent_or_expired(&self, now_ms: i64) -> bool {
        self.deadline.is_some_and(|ms| is_expired(ms, now_ms))
            || (self.untimed_hash.is_none() && self.live_parts(now_ms).next().is_none())
    }

    fn live_parts(&self, now_ms: i64) -> impl Iterator<Item = &TimedPart> {
        self.timed_parts
            .iter()
            .filter(move |part| !part.expires || !is_expired(part.unix_ms, now_ms))
    }

    fn contains(&self, wanted: &TimedPart) -> bool {
        let found = self.timed_parts.binary_search_by_key(&wanted.hash, |part| part.hash);
        found.is_ok_and(|index| are_close(self.timed_parts[index].unix_ms, wanted.unix_ms))
    }
}

fn is_expired(deadline_ms: i64, now_ms: i64) -> bool {
    deadline_ms <= now_ms + TOLERANCE_MS
}

fn are_close(one_ms: i64, other_ms: i64) -> bool {
    one_ms.abs_diff(other_ms) <= TOLERANCE_MS.unsigned_abs()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    const NOW_MS: i64 = 100_000;
    const PAST: Deadline = Some(NOW_MS - 1);
    const SOON: Deadline = Some(NOW_MS + 5_000);
    const LATER: Deadline = Some(NOW_MS + 7_000);

    fn string(text: &'static str, deadline: Deadline) -> Value {
        Value { content: Content::String(text.into()), deadline }
    }

    fn list(items: [&'static str; 2]) -> Value {
        Value { content: Content::List(items.map(Bytes::from).to_vec()), deadline: None }
    }

    fn scanned(kind: Scanned, elements: &[(&'static str, &'static str, Deadline)]) -> Value {
        let elements = elements.iter().map(|&(name, value, deadline)| Element {
            name: name.into(),
            value: value.into(),
            deadline,
        });
        Value { content: Content::Scanned(kind, elements.collect()), deadline: None }
    }

    #[test]
    fn values_match_only_if_clients_see_the_same_data() {
        let hash = |fields: &[_]| scanned(Scanned::Hash, fields);
        let sorted = |score| scanned(Scanned::SortedSet, &[("a", score, None)]);
        let (a, b) = (("a", "1", None), ("b", "2", None));
        let groups_of_equals = [
            vec![Value::ABSENT, string("x", PAST), hash(&[("a", "1", PAST)])],
            vec![string("", None)],
            vec![string("x", None)],
            vec![string("x", SOON), string("x", Some(NOW_MS + 5_100))],
            vec![string("x", LATER)],
            vec![list(["a", "b"])],
            vec![list(["b", "a"])],
            vec![hash(&[a]), hash(&[a, ("b", "2", PAST)])],
            vec![hash(&[a, b]), hash(&[b, a, b])],
            vec![hash(&[("a", "1.0", None)])],
            vec![hash(&[("a", "1", SOON)])],
            vec![hash(&[("a", "1", LATER)])],
            vec![sorted("1")],
            vec![sorted("0.1"), sorted("0.10000000000000001")],
            vec![sorted("0.10000000000000002")],
            vec![sorted("-inf")],
        ];
        let groups = groups_of_equals.iter().enumerate();
        let all = groups.flat_map(|(group, values)| values.iter().map(move |it| (group, it)));
        for (group, one) in all.clone() {
            for (other_group, other) in all.clone() {
                let matches = Digest::of(one).matches(&Digest::of(other), NOW_MS);
                assert_eq!(matches, group == other_group, "{one:?} {other:?}");
            }
        }
    }

    #[test]
    fn stale_copy_that_compared_equal_is_not_a_write_on_the_target() {
        let soon = Some(NOW_MS + 10);
        let original = Digest::of(&scanned(Scanned::Hash, &[("a", "2", soon)]));
        let copy =
            Digest::of(&Value { deadline: soon, ..scanned(Scanned::Hash, &[("a", "1", None)]) });
        assert!(copy.matches(&original, NOW_MS) && !copy.shows_write_since(&original, NOW_MS));
        assert!(Digest::of(&string("new", None)).shows_write_since(&original, NOW_MS));
    }

    #[test]
    fn write_to_a_short_lived_key_is_not_mistaken_for_expiry() {
        let [one, two] = ["1", "2"].map(|text| Digest::of(&string(text, Some(NOW_MS + 10))));
        let absent = Digest::default();
        assert!(absent.differs_only_by_expiry(&one, NOW_MS, true));
        assert!(!one.differs_only_by_expiry(&absent, NOW_MS, false));
        assert!(!two.differs_only_by_expiry(&one, NOW_MS, false));
    }
}
