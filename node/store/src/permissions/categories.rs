//! ACL command categories. They determine which requests are rejected when the log is applied, so
//! changing a command's categories requires a new store version.

/// The category names, in the same order as in Redis.
const NAMES: [&str; 21] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
];

/// A set of categories, with one bit for each name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Categories(u32);

impl Categories {
    pub(crate) const ALL: Categories = Categories(u32::MAX);

    pub(crate) fn named(name: &[u8]) -> Option<Categories> {
        (bit(name) != 0).then(|| Categories(bit(name)))
    }

    /// Returns the categories of a command with these [flags](crate::commands::Spec::flags).
    pub(crate) const fn of(flags: &str) -> Categories {
        let (mut bits, mut rest) = (0, flags.as_bytes());
        while !rest.is_empty() {
            let mut length = 0;
            while length < rest.len() && rest[length] != b' ' {
                length += 1;
            }
            let (flag, later) = rest.split_at(length);
            bits |= match flag {
                [b'@', name @ ..] => bit(name),
                b"write" | b"fast" | b"blocking" => bit(flag),
                b"readonly" => bit(b"read"),
                b"admin" => bit(b"admin") | bit(b"dangerous"),
                _ => 0,
            };
            rest = later.trim_ascii_start();
        }
        if bits & bit(b"scripting") != 0 {
            bits &= !bit(b"read");
        }
        if bits & bit(b"fast") == 0 {
            bits |= bit(b"slow");
        }
        Categories(bits)
    }

    pub(crate) fn overlap(self, other: Categories) -> bool {
        self.0 & other.0 != 0
    }

    pub fn names(self) -> impl Iterator<Item = &'static str> {
        (0..NAMES.len()).filter(move |index| self.0 & (1 << index) != 0).map(|index| NAMES[index])
    }
}

/// Returns the bit for a category name, or 0 if the name is unknown.
const fn bit(name: &[u8]) -> u32 {
    let mut index = 0;
    while index < NAMES.len() {
        if NAMES[index].as_bytes().eq_ignore_ascii_case(name) {
            return 1 << index;
        }
        index += 1;
    }
    0
}
