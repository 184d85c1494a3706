//! The list of commands that a gateway sends to all nodes.

use resp::{Command, CommandBuf};

use crate::nodes::Scope;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    ClientList,
    /// `CLIENT KILL` by address, user, type or age. It is repeated if a node fails meanwhile,
    /// because its victims then move to a node that has already executed it.
    Kill,
    /// `CLIENT KILL ID` or `CLIENT UNBLOCK`. No node may receive it twice, and a rerouted client has
    /// a new id anyway.
    ById,
    /// `INFO` with the `clients` section. It never fails, and never waits for a gap to close,
    /// because some libraries send it on each new connection.
    Info,
    /// A command that changes the statistics or the `SLOWLOG` of a node.
    Statistics,
}

fn is(word: &[u8], names: &[&str]) -> bool {
    names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
}

impl Kind {
    /// Returns `None` if one node can answer the command alone.
    pub(crate) fn of(command: Command<'_>) -> Option<Kind> {
        if is(command.name(), &["info"]) {
            let has_clients = |section| is(section, &["clients", "default", "all", "everything"]);
            return (command.len() == 1 || command.words_after(1).any(has_clients))
                .then_some(Kind::Info);
        }
        if !is(command.name(), &["client", "config", "slowlog"]) {
            return None;
        }
        let has_option = |names| command.words_after(2).step_by(2).any(|word| is(word, names));
        match (&command.words().keyword()?[..], &command.words_after(1).keyword()?[..]) {
            (b"client", b"list") => Some(Kind::ClientList),
            (b"client", b"unblock") => Some(Kind::ById),
            (b"client", b"kill") if has_option(&["id"]) => Some(Kind::ById),
            (b"client", b"kill") => Some(Kind::Kill),
            (b"config", b"resetstat") | (b"slowlog", b"reset") => Some(Kind::Statistics),
            (b"config", b"set") if has_option(&["slowlog-log-slower-than", "slowlog-max-len"]) => {
                Some(Kind::Statistics)
            }
            _ => None,
        }
    }

    pub(super) fn scope(self) -> Scope {
        match self {
            Kind::ClientList | Kind::Info => Scope::Clients,
            Kind::Kill | Kind::ById => Scope::ClientsThatMayReturn,
            Kind::Statistics => Scope::Processes,
        }
    }

    /// Whether a node would execute this command inside `MULTI`, and present its own part of the
    /// result as the whole. Nodes reject the others there, and `INFO` says what it leaves out.
    pub(crate) fn is_partial_in_transaction(self) -> bool {
        matches!(self, Kind::ClientList | Kind::Statistics)
    }

    /// Returns the form of the command that goes to the nodes other than the caller's.
    pub(super) fn for_other_nodes(self, command: Command<'_>) -> CommandBuf {
        let is_kill_with_filters =
            command.len() > 3 && command.words_after(1).next().is_some_and(|it| is(it, &["kill"]));
        match self {
            Kind::Info => CommandBuf::of(["INFO", "clients"]),
            // `SKIPME no` refers to the caller, not to the broadcast connection. The last one counts.
            Kind::Kill | Kind::ById if is_kill_with_filters => {
                CommandBuf::of(command.words().chain([&b"SKIPME"[..], b"yes"]))
            }
            Kind::Kill | Kind::ById | Kind::ClientList | Kind::Statistics => command.to_buf(),
        }
    }
}
