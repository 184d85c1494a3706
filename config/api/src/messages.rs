//! Messages for the operator, and the `paxosctl` commands they suggest. Both remain structured
//! until they are displayed, so that `paxosctl` can merge identical messages about several hosts.

use std::fmt;

use serde::{Serialize, Serializer};

const BINARY: &str = "paxosctl";

macro_rules! verbs {
    ($($verb:ident: $before:literal, $after:literal;)*) => {
        /// A `paxosctl` subcommand with its fixed options. A test checks that clap parses each one.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Verb { $($verb),* }

        impl Verb {
            pub const ALL: &[Verb] = &[$(Verb::$verb),*];

            /// Returns the arguments that go before and after the `-n` option.
            fn words(self) -> (&'static str, &'static str) {
                match self { $(Verb::$verb => ($before, $after)),* }
            }
        }
    };
}

verbs! {
    Bootstrap: "bootstrap", "--as root";
    Check: "check", "";
    Trust: "check --trust", "";
    TrustNewKey: "check --trust", "--replace";
    Status: "status", "";
    Up: "up", "";
    UpNoRestart: "up --no-restart", "";
    UpFinish: "up --finish", "";
    Start: "start", "";
    Stop: "stop", "";
    StopAll: "stop --all", "";
    Restart: "restart", "";
    Reboot: "restart --reboot", "";
    Rollback: "rollback", "";
    Destroy: "destroy", "";
    Logs: "logs", "";
    CorruptionLogs: "logs", "--grep corrupt";
    Exec: "exec", "--";
    MemberAdd: "member add", "";
    MemberPromote: "member promote", "";
    MemberRemove: "member remove", "";
    MemberReplace: "member replace", "";
    MemberRebuild: "member rebuild", "";
    MemberLead: "member lead", "";
    MemberSettings: "member settings", "";
    UserAdd: "user add", "";
    MonitorPage: "monitor page", "";
    TestAlert: "monitor test-alert", "";
    DebugBundle: "debug bundle", "";
    DebugMemory: "debug memory", "";
    Backup: "backup", "";
    Restore: "restore", "";
    Recover: "recover", "";
    Skip: "skip", "";
    SkipUnchecked: "skip", "--unchecked";
}

impl Verb {
    pub fn on(self, host: &str) -> Command {
        Command::from(self).on_all(&[host])
    }

    pub fn with(self, argument: impl Into<String>) -> Command {
        Command::from(self).with(argument)
    }
}

/// A suggested command. It is displayed without the leading `paxosctl`, because `-i FILE` may have
/// to be inserted there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    pub verb: Verb,
    /// The hosts that `-n` selects.
    pub hosts: Vec<String>,
    /// Additional command-line arguments, as they would be typed in a shell.
    pub arguments: Vec<String>,
}

impl Command {
    pub fn on_all(self, hosts: &[impl ToString]) -> Command {
        Command { hosts: hosts.iter().map(ToString::to_string).collect(), ..self }
    }

    pub fn with(mut self, argument: impl Into<String>) -> Command {
        self.arguments.push(argument.into());
        self
    }
}

impl From<Verb> for Command {
    fn from(verb: Verb) -> Command {
        Command { verb, hosts: Vec::new(), arguments: Vec::new() }
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (before, after) = self.verb.words();
        f.write_str(before)?;
        if !self.hosts.is_empty() {
            write!(f, " -n {}", self.hosts.join(","))?;
        }
        if !after.is_empty() {
            write!(f, " {after}")?;
        }
        self.arguments.iter().try_for_each(|argument| write!(f, " {argument}"))
    }
}

/// A problem, hint or note. Serialized to JSON as a single string.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// The host that the message is about. Defaults to the host selected by the message's first
    /// suggested command.
    pub subject: Option<String>,
    pub parts: Vec<Part>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    Text(String),
    Command(Command),
}

/// Concatenates format strings, commands and other messages into one [`Message`]: `message!("{name}
/// is down: ", Verb::Start.on(name), " starts it")`.
#[macro_export]
macro_rules! message {
    (@part $text:literal) => { format!($text) };
    (@part $value:expr) => { $value };
    ($($part:expr),+ $(,)?) => {
        $crate::messages::Message::default()$(.and($crate::message!(@part $part)))+
    };
}
pub use message;

impl Message {
    pub fn about(self, host: &str) -> Message {
        Message { subject: Some(host.to_owned()), ..self }
    }

    /// Appends `next`. If both messages have a subject, the subject of `self` is kept.
    pub fn and(mut self, next: impl Into<Message>) -> Message {
        let next = next.into();
        self.subject = self.subject.or(next.subject);
        self.parts.extend(next.parts);
        self
    }

    pub fn join(messages: &[Message], separator: &str) -> Message {
        messages
            .iter()
            .cloned()
            .reduce(|all, next| all.and(separator).and(next))
            .unwrap_or_default()
    }
}

impl From<String> for Message {
    fn from(text: String) -> Message {
        Message { subject: None, parts: vec![Part::Text(text)] }
    }
}

impl From<&str> for Message {
    fn from(text: &str) -> Message {
        text.to_owned().into()
    }
}

impl From<&String> for Message {
    fn from(text: &String) -> Message {
        text.clone().into()
    }
}

impl From<Command> for Message {
    fn from(command: Command) -> Message {
        Message { subject: command.hosts.first().cloned(), parts: vec![Part::Command(command)] }
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.parts.iter().try_for_each(|part| match part {
            Part::Text(text) => f.write_str(text),
            Part::Command(command) => write!(f, "`{BINARY} {command}`"),
        })
    }
}

impl Serialize for Message {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
