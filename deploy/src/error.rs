//! The error type shared by this crate and `ctl`. An error's kind determines the exit code of
//! `paxosctl`.

use std::fmt;

use api::messages::{Message, message};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Invalid input: the command line, the inventory or another local file.
    Usage,
    /// A host was unreachable or rejected the ssh login.
    Ssh,
    /// A command failed on a host.
    Remote,
    /// The hosts are reachable, but the cluster is not serving requests.
    Unavailable,
    /// The cluster is serving requests, but is less healthy than the command requires.
    Degraded,
    /// Clients received inconsistent replies, or the nodes' data has diverged.
    Safety,
    /// The action was rejected because the cluster would lose its quorum or data.
    Guard,
    Lock,
    /// The hosts changed after the plan was made, so the plan is no longer valid.
    Outdated,
    /// Only part of the work was completed.
    Partly,
    /// The command was asked to stop, and stopped between two steps. No step failed.
    Stopped,
    /// The outcome of the action is unknown, for example because the response was lost.
    Unknown,
    /// The user pressed Ctrl-C and the command exited immediately, possibly in the middle of a
    /// step.
    Interrupted,
    /// A bug in `paxosctl`, or a problem on the machine it runs on.
    Internal,
}

/// Why an ssh login failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginFailure {
    /// The host key is not known to this machine.
    UnknownKey,
    /// The host key differs from the recorded one.
    ChangedKey,
    /// The host accepts none of the operator's keys.
    Rejected,
    /// sshd accepted the connection, so the host is up, but the login timed out.
    Slow,
    /// ssh could not connect to the host.
    Unreachable,
    /// ssh could not connect to a jump host, so nothing is known about the host.
    JumpHost,
    /// ssh rejects a configuration file on this machine, so nothing is known about any host.
    Configuration,
}

#[derive(Clone, Debug)]
pub struct Error {
    pub kind: Kind,
    pub host: Option<Box<str>>,
    pub headline: String,
    pub causes: Vec<Message>,
    pub hints: Vec<Message>,
    /// Set only if an ssh login failed.
    pub login: Option<LoginFailure>,
    /// Additional errors from the same step, for example from other hosts.
    pub others: Vec<Error>,
}

pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    pub fn new(kind: Kind, headline: impl Into<String>) -> Self {
        let headline = headline.into();
        Error {
            kind,
            host: None,
            headline,
            causes: Vec::new(),
            hints: Vec::new(),
            login: None,
            others: Vec::new(),
        }
    }

    pub fn usage(headline: impl Into<String>) -> Self {
        Error::new(Kind::Usage, headline)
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

    /// Adds a cause that applies to one of several hosts.
    pub fn because_on(mut self, host: &str, cause: impl fmt::Display) -> Self {
        self.causes.push(message!("{host}: {cause}").about(host));
        self
    }

    /// Replaces all hints.
    pub fn hint(mut self, hint: impl Into<Message>) -> Self {
        self.hints.clear();
        self.and_hint(hint)
    }

    /// Adds a hint. If the hint does not name the host that it is about, the error's host is used.
    pub fn and_hint(mut self, hint: impl Into<Message>) -> Self {
        let mut hint = hint.into();
        hint.subject = hint.subject.or(self.host.as_deref().map(str::to_owned));
        self.hints.push(hint);
        self
    }

    /// Returns all hints on a single line.
    pub fn advice(&self) -> Message {
        Message::join(&self.hints, "; ")
    }

    /// Returns the error on a single line, without its hints.
    pub fn message(&self) -> Message {
        Message { subject: self.host.as_deref().map(str::to_owned), ..self.to_string().into() }
    }

    pub fn and(mut self, other: Error) -> Self {
        self.others.push(other);
        self
    }

    /// Merges the errors from several hosts into one. Returns `Ok` if there are none.
    pub fn merge(errors: Vec<Error>) -> Result<()> {
        let mut errors = errors.into_iter();
        let Some(mut first) = errors.next() else { return Ok(()) };
        first.others.extend(errors);
        Err(first)
    }
}

/// Formats the error as a single line. `ctl` has its own multi-line format.
impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(host) = &self.host {
            write!(f, "{host}: ")?;
        }
        write!(f, "{}", self.headline)?;
        for cause in &self.causes {
            write!(f, ": {}", cause.to_string().lines().collect::<Vec<_>>().join("; "))?;
        }
        Ok(())
    }
}

impl std::error::Error for Error {}
