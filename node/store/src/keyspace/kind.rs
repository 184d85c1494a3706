//! The kinds of collections, and the order of their elements.

use std::cmp::Ordering;

use super::expires::ExpiresAt;

/// An element's name and value.
pub(crate) type Element<'a> = [&'a [u8]; 2];

/// An element's value and expiration deadline. Only hash fields can have deadlines.
#[derive(Clone, Copy)]
pub(crate) struct Field<'a> {
    pub(crate) value: &'a [u8],
    pub(crate) expires: ExpiresAt,
}

/// The Redis type of a collection. Snapshots store these numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Hash = 0,
    Set = 1,
    List = 2,
    SortedSet = 3,
    Stream = 4,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    /// Insertion order while the collection is packed, and hash order after that. In both cases,
    /// fields with deadlines come first (`unexpired.rs`).
    Any,
    ByName,
    /// By the [`score`] in the value, then by name.
    ByScore,
}

impl Kind {
    pub(super) const ALL: [Kind; 5] =
        [Kind::Hash, Kind::Set, Kind::List, Kind::SortedSet, Kind::Stream];

    /// The reply to `TYPE`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Kind::Hash => "hash",
            Kind::Set => "set",
            Kind::List => "list",
            Kind::SortedSet => "zset",
            Kind::Stream => "stream",
        }
    }

    pub(super) fn order(self) -> Order {
        match self {
            Kind::Hash | Kind::Set => Order::Any,
            Kind::List | Kind::Stream => Order::ByName,
            Kind::SortedSet => Order::ByScore,
        }
    }
}

impl Order {
    /// Compares an element of a packed collection with a new one.
    pub(super) fn compare(self, old: Element<'_>, new: Element<'_>) -> Ordering {
        match self {
            Order::Any => Ordering::Less,
            Order::ByName => old[0].cmp(new[0]),
            Order::ByScore => (score_key(old[1]), old[0]).cmp(&(score_key(new[1]), new[0])),
        }
    }
}

/// Decodes a sorted set element's value, which is its score in `f64::to_le_bytes` format.
pub(crate) fn score(value: &[u8]) -> f64 {
    f64::from_le_bytes(value.try_into().unwrap_or_default())
}

/// Maps a score to an integer that sorts in the same order. The scores 0 and -0 are equal.
pub(super) fn score_key(value: &[u8]) -> u64 {
    let bits = (score(value) + 0.0).to_bits();
    if bits >> 63 == 1 { !bits } else { bits | 1 << 63 }
}
