//! The reasons why a move ends early. Texts and names in them come from the servers, and are not trusted.

use std::collections::BTreeMap;

use proof::connection::Lost;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Source,
    Target,
}

#[derive(Debug)]
pub enum Error {
    Lost(Side, Lost),
    /// The first connection has ended before its first reply, as with wrong settings for TLS.
    Rejected(Side, Lost),
    /// An error reply that does not concern a single key, such as `OOM …`.
    Refused(Side, String),
    /// Why this server cannot take part, and what to do.
    Unfit(Side, String),
    /// Why the source does not report its changes.
    CannotFollow(String),
    TargetHasKeys(usize),
    SameServer,
    /// Another move has begun to write to the target, or the target was flushed.
    MarkChanged,
    Unsupported(Unsupported),
    /// The key has not changed at the source, but its copy is still wrong after several attempts.
    Differs {
        key: String,
        reason: String,
    },
    /// The target no longer has the value that the move gave to this key.
    TargetIsBusy(String),
    /// Programs write to the source, for example to this key.
    SourceIsBusy(String),
    /// The operator has answered no, or cannot answer.
    Declined,
}

/// For each reason why the target cannot hold something: the number of such keys, and one of them.
#[derive(Debug, Default)]
pub struct Unsupported(BTreeMap<String, (usize, String)>);

impl Unsupported {
    pub(crate) fn add(&mut self, reason: &str, name: impl ToString) {
        self.0.entry(reason.to_owned()).or_insert_with(|| (0, name.to_string())).0 += 1;
    }

    pub fn count(&self) -> usize {
        self.0.values().map(|(count, _)| count).sum()
    }

    /// Returns one line for each reason.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(reason, (count, name))| match count {
            1 => format!("{name}: {reason}"),
            _ => format!("{name} and {} more: {reason}", count - 1),
        })
    }
}
