//! The errors that abort a migration. Their messages and key names come from the servers and are
//! untrusted.

use std::collections::BTreeMap;

use redis_client::ConnectionError;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Source,
    Target,
}

#[derive(Debug)]
pub enum Error {
    Lost(Side, ConnectionError),
    /// The first connection failed before its first reply, for example because of wrong TLS
    /// settings.
    HandshakeFailed(Side, ConnectionError),
    /// An error reply that does not concern a single key, such as `OOM …`.
    ErrorReply(Side, String),
    /// This server cannot take part in the migration. The message explains why and what to do.
    Unsuitable(Side, String),
    /// The source cannot report its changes. Contains its error reply.
    CannotFollow(String),
    /// The migration would lose data, or cannot do what the plan requires.
    Rejected(Vec<Obstacle>),
    TargetHasKeys(usize),
    SameServer,
    /// Another migration has started writing to the target, or the target was flushed.
    MarkerChanged,
    Unsupported(Unsupported),
    /// The key has not changed on the source, but its copy still differs after several attempts.
    Differs {
        key: String,
        reason: String,
    },
    /// An application changed this key on the target after the migration wrote it.
    TargetIsBusy(String),
    /// Applications are writing to the source, for example to this key.
    SourceIsBusy(String),
    /// The operator answered no, or cannot be prompted.
    Declined,
    /// The operator cancelled the migration before the applications switched to the target.
    Cancelled,
}

/// A reason to reject a migration until the operator removes it or accepts its consequences.
#[derive(Debug)]
pub struct Obstacle {
    /// The topic under which the dry run shows it.
    pub topic: &'static str,
    pub text: String,
    /// What the operator can do. Unlike `text`, it contains no untrusted text.
    pub remedy: String,
}

/// The items that the target cannot store, grouped by reason, with a count and one example for
/// each.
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
