//! The error for a process that has ended while a step waited for it.

use api::messages::{Verb, message};
use paxos_host::protocol::ReadLogs;

use crate::error::{Error, Kind};
use crate::reach::fleet::Member;
use crate::reach::ssh::last_lines;

const LAST_LINES: usize = 12;

pub(crate) async fn exited(member: &Member) -> Error {
    let request = ReadLogs { lines: LAST_LINES, ..ReadLogs::default() };
    let said = member.session.collect("read the end of the log", request).await;
    let said = last_lines(&said.unwrap_or_default(), 2 * LAST_LINES);
    let role = member.host.role();
    Error::new(Kind::Remote, format!("the {role} has stopped unexpectedly"))
        .on(&*member.host.name)
        .because(format!("the {role} has exited; the end of its log:\n{said}"))
        .hint(message!(Verb::Logs.on(&member.host.name), " shows the full log"))
}
