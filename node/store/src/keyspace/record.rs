//! A record: a key with its deadline and its value, which is a string or a [`Collection`]. Clones
//! of a record share its memory.
//!
//! A *short* record holds a string or a packed collection in one immutable block of bytes:
//! ```text
//! key length u16, form and `EXPIRES` u8, deadline u64 (only with `EXPIRES`), key, value
//! ```
//! All other records are *long*. They are modified in place, in time proportional to the size of
//! the change.

use std::ops::Range;
use std::sync::Arc;

use xxhash_rust::xxh3::{xxh3_128, xxh3_128_with_seed};

use super::collection::{Collection, Trees};
use super::expires::ExpiresAt;
use super::kind::Kind;
use super::pointer::{self, Pointer, Target, allocated_bytes};
use super::table::{ENTRY_BYTES, Item, Totals};
use super::tree;
use super::unexpired::Unexpired;

/// Maximum combined length of the key and the value in a short record.
pub(crate) const SHORT_BYTES_MAX: usize = 4 << 10;
const EXPIRES: u8 = 0x80;
/// A long string is hashed in blocks of this length, and the block hashes are summed, so that a
/// partial write rehashes only the affected blocks.
const BLOCK_BYTES: usize = 1 << 10;

/// How to interpret the bytes of a value. For a string, this determines `OBJECT ENCODING`, which in
/// Redis can depend on the command that set the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// `int` for a number, `embstr` for a short string, `raw` for a long string.
    Natural,
    /// Never `int`, even if the value looks like a number. `INCRBYFLOAT` creates such values.
    Text,
    /// `raw`, even if the value is short. `APPEND` and `SETRANGE` create such values.
    Raw,
    Packed(Kind),
}

impl Form {
    /// The number stored in records and snapshots. Always less than 8.
    pub(crate) fn number(self) -> u8 {
        match self {
            Form::Natural => 0,
            Form::Text => 1,
            Form::Raw => 2,
            Form::Packed(kind) => 3 + kind as u8,
        }
    }

    pub(crate) fn with_number(number: u8) -> Option<Form> {
        Some(match number {
            0 => Form::Natural,
            1 => Form::Text,
            2 => Form::Raw,
            _ => Form::Packed(*Kind::ALL.get(usize::from(number - 3))?),
        })
    }
}

/// The content of a record with a string or a packed collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Parts<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) value: &'a [u8],
    pub(crate) form: Form,
    pub(crate) expires: ExpiresAt,
}

pub(crate) fn with_default_encoding<'a>(
    key: &'a [u8],
    value: &'a [u8],
    expires: ExpiresAt,
) -> Parts<'a> {
    Parts { key, value, form: Form::Natural, expires }
}

/// The key holds a different type of value than the command expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WrongType;

#[derive(Clone)]
pub(crate) struct Record(Pointer<Long>);

#[derive(Clone)]
struct Long {
    key: Box<[u8]>,
    expires: ExpiresAt,
    value: LongValue,
}

#[derive(Clone)]
enum LongValue {
    /// `sum` is the sum of the hashes of the string's blocks (see [`BLOCK_BYTES`]), for the state
    /// hash.
    String {
        bytes: Arc<Vec<u8>>,
        form: Form,
        sum: u128,
    },
    Trees(Trees),
}

pub(crate) enum Value<'a> {
    String(Parts<'a>),
    Collection(Collection<'a>),
}

/// Returns the sum of the block hashes for all blocks that overlap `range`.
fn sum_of_blocks(bytes: &[u8], range: Range<usize>) -> u128 {
    let blocks = bytes.chunks(BLOCK_BYTES).enumerate().take(range.end.div_ceil(BLOCK_BYTES));
    let blocks = blocks.skip(range.start / BLOCK_BYTES);
    // Mix in the block index by rehashing the block's hash with it as the seed. Hashing the entire
    // block with a seed would be slower.
    let hash = |(at, block)| xxh3_128_with_seed(&xxh3_128(block).to_le_bytes(), at as u64);
    blocks.map(hash).fold(0, u128::wrapping_add)
}

fn short_parts(bytes: &[u8]) -> Parts<'_> {
    let (&[low, high, flags], rest) = bytes.split_first_chunk().expect("a header");
    let (expires, rest) = match rest.split_first_chunk() {
        Some((deadline, rest)) if flags & EXPIRES != 0 => (u64::from_le_bytes(*deadline), rest),
        _ => (0, rest),
    };
    let (key, value) = rest.split_at(u16::from_le_bytes([low, high]).into());
    let form = Form::with_number(flags & !EXPIRES).expect("`Record::new` writes a valid form");
    Parts { key, value, form, expires: ExpiresAt(expires) }
}

impl Record {
    pub(crate) fn new(Parts { key, value, form, expires }: Parts<'_>) -> Record {
        if key.len() + value.len() > SHORT_BYTES_MAX {
            let (bytes, sum) = (Arc::new(value.to_vec()), sum_of_blocks(value, 0..value.len()));
            return Record::long(key, expires, LongValue::String { bytes, form, sum });
        }
        let [low, high] = (key.len() as u16).to_le_bytes();
        let deadline = expires.0.to_le_bytes();
        let (flag, deadline) =
            if expires.is_never() { (0, &[][..]) } else { (EXPIRES, &deadline[..]) };
        Record(Pointer::to_bytes(&[&[low, high, form.number() | flag], deadline, key, value]))
    }

    pub(crate) fn of_trees(key: &[u8], expires: ExpiresAt, trees: Trees) -> Record {
        Record::long(key, expires, LongValue::Trees(trees))
    }

    fn long(key: &[u8], expires: ExpiresAt, value: LongValue) -> Record {
        Record(Pointer::to_value(Long { key: key.into(), expires, value }))
    }

    /// Returns a record with the same value under this key and deadline. A long value is shared,
    /// not copied.
    pub(crate) fn with(&self, key: &[u8], expires: ExpiresAt) -> Record {
        match (self.0.target(), self.content()) {
            (_, Ok(parts)) if parts.value.len() <= SHORT_BYTES_MAX => {
                Record::new(Parts { key, expires, ..parts })
            }
            (Target::Value(long), _) => Record::long(key, expires, long.value.clone()),
            (Target::Bytes(_), _) => unreachable!("a short record has a short string"),
        }
    }

    pub(crate) fn key(&self) -> &[u8] {
        match self.0.target() {
            Target::Bytes(bytes) => short_parts(bytes).key,
            Target::Value(long) => &long.key,
        }
    }

    pub(crate) fn expires(&self) -> ExpiresAt {
        match self.0.target() {
            Target::Bytes(bytes) => short_parts(bytes).expires,
            Target::Value(long) => long.expires,
        }
    }

    /// Returns the fields if this is a hash with at least one field deadline.
    pub(crate) fn expiring_hash(&self) -> Option<Collection<'_>> {
        self.collection(Kind::Hash).ok().filter(|hash| hash.has_deadlines())
    }

    /// Whether the key, or all of its fields, have expired at log time `time_ms`.
    pub(crate) fn has_expired(&self, time_ms: u64, wall_offset_ms: i64) -> bool {
        let has_passed = |expires: ExpiresAt| expires.has_passed(time_ms, wall_offset_ms);
        has_passed(self.expires())
            || self.expiring_hash().is_some_and(|hash| {
                // Fast path: usually the first field has not expired, which avoids the searches in
                // `Unexpired::new`.
                hash.deadlines_from(0).next().is_some_and(has_passed)
                    && Unexpired::new(hash, time_ms, wall_offset_ms).len() == 0
            })
    }

    /// Returns the value's bytes as `Ok`, or a large collection's trees as `Err`.
    pub(crate) fn content(&self) -> Result<Parts<'_>, &Trees> {
        match self.0.target() {
            Target::Bytes(bytes) => Ok(short_parts(bytes)),
            Target::Value(Long { key, expires, value }) => match value {
                LongValue::String { bytes, form, .. } => {
                    Ok(Parts { key, value: bytes, form: *form, expires: *expires })
                }
                LongValue::Trees(trees) => Err(trees),
            },
        }
    }

    pub(crate) fn value(&self) -> Value<'_> {
        match self.content() {
            Ok(Parts { form: Form::Packed(kind), value, .. }) => {
                Value::Collection(Collection::Packed(kind, value))
            }
            Ok(parts) => Value::String(parts),
            Err(trees) => Value::Collection(Collection::Trees(trees)),
        }
    }

    /// The reply to `TYPE`.
    pub(crate) fn type_name(&self) -> &'static str {
        match self.value() {
            Value::String(_) => "string",
            Value::Collection(collection) => collection.kind().name(),
        }
    }

    pub(crate) fn string(&self) -> Result<Parts<'_>, WrongType> {
        match self.value() {
            Value::String(parts) => Ok(parts),
            Value::Collection(_) => Err(WrongType),
        }
    }

    pub(crate) fn collection(&self, kind: Kind) -> Result<Collection<'_>, WrongType> {
        match self.value() {
            Value::Collection(collection) if collection.kind() == kind => Ok(collection),
            _ => Err(WrongType),
        }
    }

    pub(crate) fn trees_mut(&mut self) -> Option<&mut Trees> {
        match &mut self.0.value_mut()?.value {
            LongValue::Trees(trees) => Some(trees),
            LongValue::String { .. } => None,
        }
    }

    /// Resizes a string to `length`, padding with zeros, and then writes `written` at `offset`.
    pub(crate) fn write_at(&mut self, length: usize, offset: usize, written: &[u8], form: Form) {
        let old = self.string().expect("the caller has checked the type");
        if old.key.len() + length.min(old.value.len()) <= SHORT_BYTES_MAX {
            let mut value = old.value[..length.min(old.value.len())].to_vec();
            value.resize(length, 0);
            value[offset..][..written.len()].copy_from_slice(written);
            *self = Record::new(Parts { value: &value, form, ..old });
            return;
        }
        let Some(Long { value: LongValue::String { bytes, form: old_form, sum }, .. }) =
            self.0.value_mut()
        else {
            unreachable!("a record of this length is long")
        };
        let bytes = Arc::make_mut(bytes);
        let changed = match length == bytes.len() {
            true => offset..offset + written.len(),
            false => offset.min(bytes.len())..length.max(bytes.len()),
        };
        *sum = sum.wrapping_sub(sum_of_blocks(bytes, changed.clone()));
        // Reserve all the memory that `memory_bytes` accounts for, so that a growing string is
        // rarely reallocated.
        bytes.shrink_to(allocated_bytes(length));
        if length > bytes.capacity() {
            bytes.reserve_exact(allocated_bytes(length) - bytes.len());
        }
        bytes.resize(length, 0);
        bytes[offset..][..written.len()].copy_from_slice(written);
        *sum = sum.wrapping_add(sum_of_blocks(bytes, changed));
        *old_form = form;
    }

    pub(crate) fn state_hash(&self) -> u128 {
        let Long { key, expires, value } = match self.0.target() {
            Target::Bytes(bytes) => return xxh3_128(bytes),
            Target::Value(long) => long,
        };
        let (kind, sum) = match value {
            LongValue::String { form, sum, .. } => (form.number(), *sum),
            LongValue::Trees(trees) => {
                (u8::MAX - Collection::Trees(trees).kind() as u8, trees.totals().state_hash)
            }
        };
        xxh3_128(
            [xxh3_128(key), expires.0.into(), kind.into(), sum]
                .map(u128::to_le_bytes)
                .as_flattened(),
        )
    }

    /// The memory charged for this record in the store's accounting. It depends only on the
    /// content, not on the build.
    pub(crate) fn memory_bytes(&self) -> usize {
        const LONG: usize = 208;
        match self.0.target() {
            Target::Bytes(bytes) => pointer::memory_bytes(bytes.len()),
            Target::Value(Long { key, value, .. }) => {
                let value_bytes = match value {
                    LongValue::String { bytes, .. } => allocated_bytes(bytes.len()),
                    LongValue::Trees(trees) => trees.totals().memory_bytes,
                };
                LONG + allocated_bytes(key.len()) + value_bytes
            }
        }
    }

    /// Like [`Record::memory_bytes`], but includes the entries in the indexes of its database.
    pub(crate) fn stored_bytes(&self) -> usize {
        let index_count =
            usize::from(!self.expires().is_never()) + usize::from(self.expiring_hash().is_some());
        self.memory_bytes() + (1 + index_count) * ENTRY_BYTES
    }

    /// Whether the value may stay in memory after this record is dropped, because a copy still
    /// references it.
    pub(crate) fn may_be_shared(&self) -> bool {
        self.0.is_shared()
            || match self.0.target() {
                Target::Bytes(_) => false,
                Target::Value(Long { value: LongValue::String { bytes, .. }, .. }) => {
                    Arc::strong_count(bytes) > 1
                }
                Target::Value(_) => true,
            }
    }
}

impl tree::Value for Record {
    fn prefetch(&self, bytes: usize) {
        self.0.prefetch(bytes);
    }
}

impl Item for Record {
    fn key(&self) -> &[u8] {
        Record::key(self)
    }

    fn totals(&self) -> Totals {
        let entry_count = 1 + self.content().err().map_or(0, |trees| trees.totals().entry_count);
        let memory_bytes = self.memory_bytes() + ENTRY_BYTES;
        Totals { state_hash: self.state_hash(), memory_bytes, entry_count }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    fn check(record: &Record, parts: Parts<'_>) {
        let new = Record::new(parts);
        assert!(record.string() == Ok(parts) && new.string() == Ok(parts));
        assert_eq!((record.key(), record.expires()), (parts.key, parts.expires));
        assert_eq!(record.state_hash(), new.state_hash());
        assert_eq!(record.memory_bytes(), new.memory_bytes());
    }

    /// Uses lengths near the short-record limit and near block boundaries.
    #[test]
    fn modified_string_equals_a_new_one_and_its_copy_is_unchanged() {
        let mut random = SmallRng::seed_from_u64(1);
        let mut any_length = |max: usize| {
            let near = [1, SHORT_BYTES_MAX - 3, 5 * BLOCK_BYTES, 8 * BLOCK_BYTES]
                [random.random_range(0..4)];
            (near + random.random_range(0..3) - 1).min(max)
        };
        let (mut value, mut expires) = (Vec::new(), ExpiresAt::NEVER);
        let mut record = Record::new(with_default_encoding(b"key", &value, expires));
        for step in 0..1_000_u64 {
            let (copy, old_value) = (record.with(b"other", expires), value.clone());
            let length = any_length(usize::MAX);
            let offset = any_length(length);
            let written = vec![step as u8; any_length(length - offset)];
            record.write_at(length, offset, &written, Form::Natural);
            value.resize(length, 0);
            value[offset..][..written.len()].copy_from_slice(&written);
            check(&record, with_default_encoding(b"key", &value, expires));
            check(&copy, with_default_encoding(b"other", &old_value, expires));
            expires = ExpiresAt(step % 3);
            record = record.with(b"key", expires);
        }
    }

    #[test]
    fn state_hash_of_a_long_string_depends_on_every_part() {
        let value: Vec<u8> = [[1; 4 * BLOCK_BYTES], [2; 4 * BLOCK_BYTES]].concat();
        let swapped: Vec<u8> = value.iter().rev().copied().collect();
        let parts = with_default_encoding(b"key", &value, ExpiresAt::NEVER);
        for other in [
            Parts { key: b"other", ..parts },
            Parts { value: &swapped, ..parts },
            Parts { form: Form::Raw, ..parts },
            Parts { expires: ExpiresAt(1), ..parts },
        ] {
            assert_ne!(Record::new(other).state_hash(), Record::new(parts).state_hash());
        }
    }
}
