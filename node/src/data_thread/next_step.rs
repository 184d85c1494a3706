//! Decides what a connection's task may do next. This module performs no I/O.

use crate::data::clients::{Client, ClientId, ClientTable};

pub(super) const READ_BYTES: usize = 64 << 10;
/// Like `READ_BYTES`, for an unauthenticated client. It is enough for `HELLO 3 AUTH …`, and keeps
/// the wait short for other unauthenticated clients. At the memory limit, this size applies to all
/// clients, except while a long argument is being received.
pub(super) const SHORT_READ_BYTES: usize = 1 << 10;
/// Maximum number of bytes that the node buffers from a client that is waiting in a blocking
/// command.
const BLOCKED_BYTES_MAX: usize = 1 << 20;

/// Input that the task has received but not yet submitted.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Unparsed {
    pub(super) bytes: usize,
    /// Whether these bytes may contain complete requests.
    pub(super) has_requests: bool,
    /// Whether the client half-closed the connection after these bytes.
    pub(super) is_last: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Intake {
    /// Submit the requests that were already received.
    Parse,
    /// Read from the socket and submit the requests.
    Read,
    /// Read from the socket, but only buffer the bytes.
    ReadAhead,
    Pause,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct NextStep {
    pub(super) intake: Intake,
    pub(super) is_unauthenticated: bool,
    /// Whether a timeout applies, because the client is unauthenticated or may not be reading its
    /// replies.
    pub(super) needs_checks: bool,
}

pub(super) fn next_step(
    clients: &ClientTable,
    (id, client): (ClientId, &Client),
    unparsed: Unparsed,
    command_bytes_max: usize,
) -> NextStep {
    let is_unauthenticated = client.connection.is_unauthenticated();
    let is_blocked = client.connection.is_blocked && !client.is_ending();
    let ahead_bytes_max = if is_blocked {
        // Keep reading to notice a disconnect. Otherwise the node could pop an element that no
        // client receives.
        if clients.memory.is_reached() { SHORT_READ_BYTES } else { BLOCKED_BYTES_MAX }
    } else if client.is_below_output_limit()
        || client.is_ending()
        || unparsed.is_last
        || is_unauthenticated
        || clients.memory.is_reached()
    {
        0
    } else {
        // Keep reading, because many client libraries send a whole pipeline before they read the
        // first reply.
        command_bytes_max
    };
    let intake = match clients.has_room(id) {
        true if unparsed.has_requests => Intake::Parse,
        true => Intake::Read,
        false if unparsed.bytes < ahead_bytes_max => Intake::ReadAhead,
        false => Intake::Pause,
    };
    let is_stuck = if is_blocked { !client.is_below_output_limit() } else { !client.has_room() };
    NextStep { intake, is_unauthenticated, needs_checks: is_unauthenticated || is_stuck }
}

#[cfg(test)]
mod tests {
    use store::commands::ConnectionState;
    use store::resp::Reply;

    use super::*;
    use crate::data::clients::{Clients, OUT_BYTES_PAUSE};
    use crate::status::metrics::Op;

    const COMMAND_BYTES_MAX: usize = 4 << 20;

    fn connected(is_open: bool) -> (Clients, ClientId) {
        let mut clients = Clients::default();
        clients.table.memory.limit_bytes(0);
        let id =
            clients.table.open(|id| ConnectionState::new(id, "".into(), "".into(), is_open, 0));
        (clients, id)
    }

    fn with_unread_replies(is_open: bool) -> (Clients, ClientId) {
        let (mut clients, id) = connected(is_open);
        clients.reply_immediately(id, Op::Read, &Reply::bulk(vec![0; OUT_BYTES_PAUSE]));
        (clients, id)
    }

    fn intake(clients: &Clients, id: ClientId, bytes: usize, is_last: bool) -> Intake {
        let unparsed = Unparsed { bytes, has_requests: bytes > 0, is_last };
        next_step(&clients.table, (id, clients.table.get(id).unwrap()), unparsed, COMMAND_BYTES_MAX)
            .intake
    }

    #[test]
    fn buffered_requests_are_parsed_before_reading_more() {
        let (clients, id) = connected(true);
        assert_eq!(intake(&clients, id, 0, false), Intake::Read);
        assert_eq!(intake(&clients, id, 9, false), Intake::Parse);
    }

    #[test]
    fn pipeline_behind_unread_replies_is_read_ahead_only_within_limits() {
        let (mut clients, id) = with_unread_replies(true);
        assert_eq!(intake(&clients, id, COMMAND_BYTES_MAX - 1, false), Intake::ReadAhead);
        assert_eq!(intake(&clients, id, COMMAND_BYTES_MAX, false), Intake::Pause);
        assert_eq!(intake(&clients, id, 0, true), Intake::Pause);
        clients.table.memory.limit_bytes(1 << 20);
        assert_eq!(intake(&clients, id, 0, false), Intake::Pause);
        let (clients, unauthenticated_client) = with_unread_replies(false);
        assert_eq!(intake(&clients, unauthenticated_client, 0, false), Intake::Pause);
    }

    #[test]
    fn disconnect_of_blocked_client_is_noticed_even_at_the_memory_limit() {
        let (mut clients, id) = with_unread_replies(true);
        clients.table.update(id, |client| client.connection.is_blocked = true);
        assert_eq!(intake(&clients, id, BLOCKED_BYTES_MAX, false), Intake::Pause);
        clients.table.memory.limit_bytes(1 << 20);
        assert_eq!(intake(&clients, id, 0, true), Intake::ReadAhead);
        assert_eq!(intake(&clients, id, SHORT_READ_BYTES, false), Intake::Pause);
    }
}
