//! The last phase of a graceful shutdown. The node stops accepting clients, replies to all requests
//! it has received, and closes each connection immediately after its last reply.
//!
//! The node reads all requests before it closes a connection, because closing a socket with unread
//! data resets the connection. The client could then lose replies, and would not know whether its
//! request was executed.

use paxos::Now;

use super::DataThread;
use super::connections::ClientSocket;
use crate::data::clients::{Client, ClientId, ClientTable};
use crate::exchange::Contact;
use crate::mailboxes::REJECT_AFTER_US;

/// How long a stopping node waits for the next request from a client with no pending request. A
/// busy client sends it much sooner, so its connection closes after a reply rather than in the
/// middle of a request.
const NEXT_REQUEST_US: u64 = 100_000;

impl DataThread {
    pub(super) fn begin_stop(&mut self, now: Now) {
        self.stopping_since_us = Some(now.mono_us);
        self.connections.stop_accepting.send_replace(true);
    }

    /// Continues disconnecting clients if the node is stopping. Returns true once all are
    /// disconnected.
    pub(super) fn continue_stop(&mut self, now: Now) -> bool {
        let Some(since_us) = self.stopping_since_us else { return false };
        let closing_us = now.mono_us.saturating_sub(since_us);
        let has_no_leader = matches!(
            self.inbox.consensus_status.service.contact,
            Contact::Electing | Contact::NoLeader | Contact::Removed
        );
        if has_no_leader || closing_us >= REJECT_AFTER_US {
            // Rejecting the remaining requests tells their clients that they were not executed.
            self.data.reject_unsent();
        }
        self.data.close_sleepers();
        let clients = &mut self.data.clients.table;
        for (id, socket) in &self.connections.sockets {
            if closing_us >= NEXT_REQUEST_US || clients.get(*id).is_some_and(Client::has_pending) {
                close_if_fully_read(clients, *id, socket);
            }
        }
        let is_listening = self.connections.stop_accepting.receiver_count() > 0;
        self.connections.sockets.is_empty() && !is_listening
    }

    /// See [`Effects::rejected_connections`](crate::data::Effects::rejected_connections).
    pub(super) fn close_rejected_connections(&mut self) {
        for id in std::mem::take(&mut self.effects.rejected_connections) {
            if let Some(socket) = self.connections.sockets.get(&id) {
                close_if_fully_read(&mut self.data.clients.table, id, socket);
            }
        }
    }
}

/// Closes a connection after its last reply, unless there are still request bytes to read.
pub(super) fn close_if_fully_read(clients: &mut ClientTable, id: ClientId, socket: &ClientSocket) {
    let is_between_requests =
        |client: &Client| !client.is_ending() && !client.has_partial_request();
    let has_read_all = rustix::io::ioctl_fionread(&socket.stream).unwrap_or(0) == 0
        && !socket.transport.has_unread();
    if clients.get(id).is_some_and(is_between_requests) && has_read_all {
        clients.close_after_replies(id);
    }
}
