//! A problem of the cluster, with its cause and what the operator can do about it.

use std::fmt;

use api::messages::{Command, Message, Part, message};
use serde::{Deserialize, Serialize};

/// Ordered from most to least urgent. Every severity except `Warning` means that the cluster is
/// not healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Two nodes contradict each other.
    Safety,
    /// Writes that would grow the dataset fail with an `OOM` error.
    RejectsWrites,
    /// A node cannot be relied on, so it does not count toward the cluster's fault tolerance.
    Unreliable,
    Degrades,
    Warning,
}

/// How a problem relates to the other problems, which decides whether it is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    Independent,
    /// Must be resolved before any node is started or changed, such as an interrupted `restore`.
    Blocker,
    /// Why a host's process cannot start. Hides the symptoms of that host.
    Diagnosis,
    /// How a host's failure looks from the outside.
    Symptom,
    /// Follows from any outage, so it is shown only while the cluster has a leader.
    NeedsLeader,
    /// A report from the monitor. Shown only if no other problem degrades the cluster, because it
    /// usually repeats that problem.
    Echo,
}

/// Serialized to JSON as a single string: the cause, followed by the advice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "Message")]
pub struct Problem {
    pub severity: Severity,
    pub relation: Relation,
    /// What is wrong. Its subject is the host that has the problem, if there is only one.
    pub cause: Message,
    advice: Option<Message>,
}

impl Problem {
    pub fn new(severity: Severity, cause: impl Into<Message>) -> Problem {
        Problem { severity, relation: Relation::Independent, cause: cause.into(), advice: None }
    }

    /// Returns a problem with the relation [`Relation::Blocker`].
    pub fn blocker(cause: impl Into<Message>, advice: impl Into<Message>) -> Problem {
        Problem::new(Severity::Degrades, cause).related(Relation::Blocker).advise(advice)
    }

    /// Reports that an installed file on host `name` was modified or deleted. `part` says which
    /// one, such as "binary".
    pub fn modified_installation(name: &str, part: &str) -> Problem {
        let cause = format!("the node {part} on {name} was modified or deleted after installation");
        let reinstall = api::messages::Verb::Up.on(name);
        Problem::new(Severity::Warning, cause).about(name).advise(message!(
            "find out who did this. ",
            reinstall,
            " reinstalls it"
        ))
    }

    pub fn about(self, host: &str) -> Problem {
        Problem { cause: self.cause.about(host), ..self }
    }

    pub fn related(self, relation: Relation) -> Problem {
        Problem { relation, ..self }
    }

    /// Sets what the operator should do. The advice may contain at most one `paxosctl` command.
    pub fn advise(self, advice: impl Into<Message>) -> Problem {
        let advice = advice.into();
        let command_count = advice.to_string().matches("`paxosctl ").count();
        debug_assert!(command_count <= 1, "more than one next command: {advice}");
        Problem { advice: Some(advice), ..self }
    }

    pub(super) fn withhold_advice(&mut self) {
        self.advice = None;
    }

    pub fn advice(&self) -> Option<&Message> {
        self.advice.as_ref()
    }

    /// Returns the advice's command, unless the operator has to fill in a value such as a file name.
    pub fn next_command(&self) -> Option<&Command> {
        self.advice.as_ref()?.parts.iter().find_map(|part| match part {
            Part::Command(command) => Some(command),
            Part::Text(_) => None,
        })
    }

    pub fn host(&self) -> Option<&str> {
        self.cause.subject.as_deref()
    }

    pub fn is_warning(&self) -> bool {
        self.severity == Severity::Warning
    }
}

impl From<String> for Problem {
    fn from(cause: String) -> Problem {
        Problem::new(Severity::Warning, cause)
    }
}

impl From<Problem> for Message {
    fn from(problem: Problem) -> Message {
        match problem.advice {
            Some(advice) => message!(problem.cause, ": ", advice),
            None => problem.cause,
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Message::from(self.clone()).fmt(f)
    }
}
