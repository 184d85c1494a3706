//! Builds the error for a process that exited while a step was waiting for it.

use api::messages::{Verb, message};
use paxos_host::protocol::ReadLogs;

use crate::discovery::facts;
use crate::discovery::start_failure::StartFailure;
use crate::error::{Error, Kind};
use crate::remote::fleet::Member;
use crate::remote::ssh::last_lines;

const LAST_LINES: usize = 12;

/// Returns the error for a node that cannot start, if its host knows the reason.
pub(crate) async fn start_failure_error(member: &Member) -> Option<Error> {
    let host_facts = facts::read(member).await.ok()?;
    let failure = StartFailure::of(&member.host, &host_facts)?;
    let headline = format!("the {} cannot start", member.host.role());
    Some(failure.error(Kind::Remote, &headline, &member.host, &host_facts))
}

/// Returns the error for a process that exited unexpectedly. It includes the reason if known, and
/// the tail of the log otherwise.
pub(crate) async fn unexpected_exit_error(member: &Member) -> Error {
    if let Some(error) = start_failure_error(member).await {
        return error;
    }
    let request = ReadLogs { lines: LAST_LINES, ..ReadLogs::default() };
    let log_tail = member.session.collect("read the end of the log", request).await;
    let log_tail = last_lines(&log_tail.unwrap_or_default(), 2 * LAST_LINES);
    let role = member.host.role();
    Error::new(Kind::Remote, format!("the {role} stopped unexpectedly"))
        .on(&*member.host.name)
        .because(format!("the {role} exited; last lines of its log:\n{log_tail}"))
        .hint(message!(Verb::Logs.on(&member.host.name), " shows the full log"))
}
