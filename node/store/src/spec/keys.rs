//! Redis *key specifications*, which describe which arguments of a command are keys.

use crate::permissions::KeyAccess;
use crate::resp::Command;
use crate::resp::number::parse_u64;

/// Returns a key specification's flags for an invocation with these arguments, in this store
/// version.
type AccessOf = fn(Command<'_>, u32) -> &'static str;

/// A Redis key specification: describes one group of keys among a command's arguments.
#[derive(Clone, Copy, Debug)]
pub struct Keys {
    pub begin: Begin,
    pub find: Find,
    /// The Redis key specification flags, for example `RO access`.
    pub access: &'static str,
    /// Set if the flags depend on the arguments.
    pub access_of: Option<AccessOf>,
    pub notes: &'static str,
}

/// Where a key specification's arguments start (`begin_search` in Redis). The command name is at
/// position 0.
#[derive(Clone, Copy, Debug)]
pub enum Begin {
    At(usize),
    /// After an option such as `STREAMS`. Clients search for `keyword` starting at position `from`.
    /// The node calls `position` instead, which parses the options the same way as the command.
    /// Otherwise a repeated option, or a name that looks like one, could hide a key from the ACL
    /// check.
    After {
        keyword: &'static str,
        from: usize,
        position: fn(Command<'_>) -> Option<usize>,
    },
    /// Only the command itself can determine these keys, as with `SORT` patterns.
    Unknown,
}

/// Which of a key specification's arguments are keys (`find_keys` in Redis).
#[derive(Clone, Copy, Debug)]
pub enum Find {
    /// The last key is `last` positions after the first. A negative `last` counts from the end of
    /// the arguments, so -1 is the last argument. Consecutive keys are `step` positions apart.
    Range { last: i32, step: usize },
    /// The first half of the remaining arguments.
    Half,
    /// The first argument is the number of keys that follow.
    Counted,
    /// The first argument is the number of keys, and each key is followed by a value.
    CountedPairs,
    /// For [`Begin::Unknown`]: the function returns the position of the only key.
    By(fn(Command<'_>) -> Option<usize>),
}

impl Keys {
    pub(crate) const fn new(begin: Begin, find: Find, access: &'static str) -> Keys {
        Keys { begin, find, access, access_of: None, notes: "" }
    }

    pub(crate) fn flags(
        &self,
        command: Command<'_>,
        version: u32,
    ) -> impl Iterator<Item = &'static str> + use<> {
        self.access_of
            .map_or(self.access, |access_of| access_of(command, version))
            .split_ascii_whitespace()
    }

    /// Returns the access that a user's ACL rules must grant for these keys, or `None` if they are
    /// channels.
    pub(crate) fn needed_access(&self, command: Command<'_>, version: u32) -> Option<KeyAccess> {
        let mut needed = KeyAccess { reads: false, writes: false };
        for flag in self.flags(command, version) {
            match flag {
                "access" => needed.reads = true,
                "insert" | "update" | "delete" => needed.writes = true,
                "not_key" => return None,
                _ => {}
            }
        }
        Some(needed)
    }

    /// Whether this key specification's arguments start with a key count that is zero, invalid, or
    /// larger than the number of remaining arguments.
    pub(crate) fn has_invalid_count(&self, command: Command<'_>) -> bool {
        let (Begin::At(position), Find::Counted) = (self.begin, self.find) else { return false };
        let mut words = command.words_after(position);
        let count = words.next().and_then(parse_u64).unwrap_or(0);
        count == 0 || count > words.len() as u64
    }

    pub fn of<'a>(&self, command: Command<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let mut words = command.words_after(match self.begin {
            Begin::At(position) => position,
            Begin::After { position, .. } => position(command).unwrap_or(command.len()),
            Begin::Unknown => command.len(),
        });
        let (count, step) = match self.find {
            Find::Range { last: last @ 0.., step } => (last as usize + 1, step),
            Find::Range { last, step } => {
                ((words.len() + 1).saturating_sub(last.unsigned_abs() as usize), step)
            }
            Find::By(position) => {
                words = command.words_after(position(command).unwrap_or(command.len()));
                (1, 1)
            }
            Find::Half => (words.len() / 2, 1),
            Find::Counted => (words.next().and_then(parse_u64).unwrap_or(0) as usize, 1),
            Find::CountedPairs => {
                let count = words.next().and_then(parse_u64).unwrap_or(0) as usize;
                (count.saturating_mul(2), 2)
            }
        };
        words.take(count).step_by(step)
    }
}

/// Returns a key specification for a fixed range of arguments, starting at position `first`. See
/// [`Find::Range`].
pub(crate) const fn keys(first: usize, last: i32, step: usize, access: &'static str) -> Keys {
    Keys::new(Begin::At(first), Find::Range { last, step }, access)
}

/// Returns a key specification for a single key at argument `position`.
pub(crate) const fn key(position: usize, access: &'static str) -> Keys {
    keys(position, 0, 1, access)
}
