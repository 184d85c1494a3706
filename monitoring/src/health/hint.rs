//! A hint shown below the status table.

use std::fmt;

use api::messages::{Message, Verb, message};
use serde::{Deserialize, Serialize};

/// A problem and what the operator can do about it. Serialized to JSON as a single string.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "Message")]
pub struct Hint {
    text: Message,
    /// The next step, if it is `paxosctl up` or `paxosctl start`. Any other step is part of `text`.
    up_or_start: Option<Message>,
    /// The node's name, if the next step is to start just that node.
    #[serde(rename = "started")]
    node_to_start: Option<String>,
}

impl Hint {
    /// Returns a hint whose `next_step` suggests `paxosctl up` or `paxosctl start`.
    pub fn with_up_or_start(what: impl Into<Message>, next_step: impl Into<Message>) -> Hint {
        Hint { text: what.into(), up_or_start: Some(next_step.into()), node_to_start: None }
    }

    pub(super) fn node_down(name: &str, reason: &str) -> Hint {
        let next_step =
            message!(Verb::Logs.on(name), " shows why, and ", Verb::Start.on(name), " starts it");
        let hint = Hint::with_up_or_start(format!("{name} is down ({reason})"), next_step);
        Hint { node_to_start: Some(name.to_owned()), ..hint }
    }

    pub(super) fn about(self, name: &str) -> Hint {
        Hint { text: self.text.about(name), ..self }
    }

    pub(super) fn is_about(&self, name: &str) -> bool {
        self.text.subject.as_deref() == Some(name)
    }

    pub(super) fn suggests_starting(&self, name: &str) -> bool {
        self.node_to_start.as_deref() == Some(name)
    }

    /// Removes the suggestion to run `paxosctl up` or `paxosctl start`, for when an unfinished
    /// `paxosctl` command must be completed first. Keeps the problem description, so that a
    /// compromised host cannot hide the problem by falsely reporting an unfinished command.
    pub fn remove_up_or_start(&mut self) {
        self.up_or_start = None;
    }
}

impl From<Message> for Hint {
    fn from(text: Message) -> Hint {
        Hint { text, up_or_start: None, node_to_start: None }
    }
}

impl From<String> for Hint {
    fn from(text: String) -> Hint {
        Message::from(text).into()
    }
}

impl From<Hint> for Message {
    fn from(hint: Hint) -> Message {
        match hint.up_or_start {
            Some(next_step) => message!(hint.text, ": ", next_step),
            None => hint.text,
        }
    }
}

impl fmt::Display for Hint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Message::from(self.clone()).fmt(f)
    }
}
