//! The history of the test clients' operations and their results, which is the input to the
//! linearizability checker.

use bytes::Bytes;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    Set(Bytes),
    /// `SET … IFEQ`: sets the key to the second value if it holds the first value.
    SetIfEq(Bytes, Bytes),
    Get,
    Del,
    Incr,
    Append(Bytes),
    /// `MULTI … EXEC`: several actions, executed atomically. None of them is another `All`.
    All(Vec<(Bytes, Action)>),
}

/// The server's response to an [`Action`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    Stored,
    Value(Option<Bytes>),
    Number(i64),
    /// One response for each action of a transaction, in order.
    All(Vec<Response>),
}

/// The result of an operation as the client sees it. The variants correspond to Jepsen's `:ok`,
/// `:fail` and `:info`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Ok(Response),
    /// The operation will never be executed.
    Failed,
    /// The operation may take effect at any time after its invocation, or never.
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    pub client: u32,
    /// The key of the operation. Empty for a transaction, because [`Action::All`] contains its
    /// keys.
    pub key: Bytes,
    pub action: Action,
    /// When the client sent the operation. All times in a history come from the same clock.
    pub invoked_ns: u64,
    /// When the client received the response. Unused if the outcome is unknown.
    pub returned_ns: u64,
    pub outcome: Outcome,
}

impl Operation {
    /// Returns each command's key and action: several for a transaction, otherwise one.
    pub fn steps(&self) -> Vec<(&Bytes, &Action)> {
        match &self.action {
            Action::All(actions) => actions.iter().map(|(key, action)| (key, action)).collect(),
            action => vec![(&self.key, action)],
        }
    }
}

/// The operations of all clients on some keys. No operation on these keys may be missing: without
/// one of the writes, a read of the written value would look like a violation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    pub operations: Vec<Operation>,
}
