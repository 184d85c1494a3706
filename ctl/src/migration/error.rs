//! The reasons why a move ends early. Their texts and key names come from the servers, and are not
//! trusted.

use std::collections::BTreeMap;

use redis_client::Lost;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Source,
    Target,
}

#[derive(Debug)]
pub enum Error {
    Lost(Side, Lost),
    /// The first connection has ended before its first reply, for example because of wrong TLS
    /// settings.
    Rejected(Side, Lost),
    /// An error reply that does not concern a single key, such as `OOM …`.
    Refused(Side, String),
    /// This server cannot take part in the move. The text says why, and what to do.
    Unfit(Side, String),
    /// The source cannot report its changes. The text is its error reply.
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
    /// A program has changed this key at the target after the move had written it.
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
