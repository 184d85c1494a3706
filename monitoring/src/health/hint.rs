//! One hint below the status table.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A problem, and what the operator can do. In JSON, a hint is one sentence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct Hint {
    text: String,
    /// The next step, if it is `paxosctl up` or `paxosctl start`. Other steps are a part of `text`.
    up_or_start: Option<String>,
    /// The node, if the next step is to start only this one.
    started: Option<String>,
}

impl Hint {
    /// Returns a hint whose `next_step` names `paxosctl up` or `paxosctl start`.
    pub fn with_up_or_start(what: impl Into<String>, next_step: impl Into<String>) -> Hint {
        Hint { text: what.into(), up_or_start: Some(next_step.into()), started: None }
    }

    pub(super) fn down(name: &str, reason: &str) -> Hint {
        let next_step = format!(
            "`paxosctl logs -n {name}` shows why, `paxosctl start -n {name}` starts it again"
        );
        let hint = Hint::with_up_or_start(format!("{name} is down ({reason})"), next_step);
        Hint { started: Some(name.to_owned()), ..hint }
    }

    pub(super) fn is_to_start(&self, name: &str) -> bool {
        self.started.as_deref() == Some(name)
    }

    /// Removes the advice to run `up` or `start`, because another command must finish first. The
    /// problem stays in the hint: a hostile host could pretend an unfinished command to hide it.
    pub fn remove_up_or_start(&mut self) {
        self.up_or_start = None;
    }
}

impl From<String> for Hint {
    fn from(text: String) -> Hint {
        Hint { text, up_or_start: None, started: None }
    }
}

impl From<Hint> for String {
    fn from(hint: Hint) -> String {
        hint.to_string()
    }
}

impl fmt::Display for Hint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)?;
        self.up_or_start.as_ref().map_or(Ok(()), |next_step| write!(f, ": {next_step}"))
    }
}
