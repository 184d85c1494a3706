//! The error type of this crate and of `ctl`. The kind of an error determines the exit code of
//! `paxosctl`.

use std::fmt;

use api::messages::{Message, message};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The input is wrong: the command, the inventory or another file on this machine.
    Usage,
    /// A host could not be reached, or it refused the login.
    Ssh,
    /// A command ran on a host and failed there.
    Remote,
    /// The hosts can be reached, but the cluster does not serve requests.
    Unavailable,
    /// The cluster serves requests, but not as well as the command requires.
    Degraded,
    /// Replies to clients contradict each other, or nodes have different data.
    Safety,
    /// The action was refused, because the cluster would lose its quorum or data.
    Guard,
    Lock,
    /// The hosts have changed since the plan was made, so the plan is no longer valid.
    Outdated,
    /// A part of the work is done, but not all of it.
    Partly,
    /// The command was asked to stop, and stopped between two steps. No step failed.
    Stopped,
    /// The outcome of the action is unknown, for example because its answer was lost.
    Unknown,
    /// The user has pressed Ctrl-C, and the command has ended immediately, perhaps during a step.
    Interrupted,
    /// A bug in this program, or a problem of the machine that it runs on.
    Internal,
}

/// Why an ssh login has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginFailure {
    /// This machine has not recorded the key of the host.
    UnknownKey,
    /// The host presents another key than the recorded one.
    ChangedKey,
    /// The host accepts none of the operator's keys.
    Refused,
    /// sshd has accepted the connection, but the login took too long. So the host is up.
    Slow,
    /// ssh got no connection to the host.
    Unreachable,
}

#[derive(Clone, Debug)]
pub struct Error {
    pub kind: Kind,
    pub host: Option<Box<str>>,
    pub doing: String,
    pub causes: Vec<Message>,
    pub hints: Vec<Message>,
    /// `None` unless this is the error of an ssh login.
    pub login: Option<LoginFailure>,
    /// Further errors of the same step, for example from other hosts.
    pub others: Vec<Error>,
}

pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    pub fn new(kind: Kind, doing: impl Into<String>) -> Self {
        let doing = doing.into();
        Error {
            kind,
            host: None,
            doing,
            causes: Vec::new(),
            hints: Vec::new(),
            login: None,
            others: Vec::new(),
        }
    }

    pub fn usage(doing: impl Into<String>) -> Self {
        Error::new(Kind::Usage, doing)
    }

    pub fn on(mut self, host: impl Into<Box<str>>) -> Self {
        self.host = Some(host.into());
        self
    }

    pub fn because(mut self, cause: impl fmt::Display) -> Self {
        let cause = cause.to_string();
        if !cause.trim().is_empty() {
            self.causes.push(cause.into());
        }
        self
    }

    /// Adds the cause on one of several hosts.
    pub fn because_on(mut self, host: &str, cause: impl fmt::Display) -> Self {
        self.causes.push(message!("{host}: {cause}").about(host));
        self
    }

    /// Replaces all hints.
    pub fn hint(mut self, hint: impl Into<Message>) -> Self {
        self.hints.clear();
        self.and_hint(hint)
    }

    /// Adds a hint. If it has no subject, it is about the host of the error.
    pub fn and_hint(mut self, hint: impl Into<Message>) -> Self {
        let mut hint = hint.into();
        hint.subject = hint.subject.or(self.host.as_deref().map(str::to_owned));
        self.hints.push(hint);
        self
    }

    /// Returns all hints in one line.
    pub fn advice(&self) -> Message {
        Message::join(&self.hints, "; ")
    }

    /// Returns the error in one line, without its hints.
    pub fn message(&self) -> Message {
        Message { subject: self.host.as_deref().map(str::to_owned), ..self.to_string().into() }
    }

    pub fn and(mut self, other: Error) -> Self {
        self.others.push(other);
        self
    }

    /// Merges the errors of several hosts into one. Returns `Ok` if there are no errors.
    pub fn merge(errors: Vec<Error>) -> Result<()> {
        let mut errors = errors.into_iter();
        let Some(mut first) = errors.next() else { return Ok(()) };
        first.others.extend(errors);
        Err(first)
    }
}

/// Formats the error as one line. `ctl` prints errors in several lines instead.
impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(host) = &self.host {
            write!(f, "{host}: ")?;
        }
        write!(f, "{}", self.doing)?;
        for cause in &self.causes {
            write!(f, ": {}", cause.to_string().lines().collect::<Vec<_>>().join("; "))?;
        }
        Ok(())
    }
}

impl std::error::Error for Error {}
