//! Writes replies to the clients' sockets, and disconnects clients that do not read their replies.

use std::net::Shutdown;
use std::time::{Duration, Instant};

use paxos::Now;
use socket2::SockRef;

use super::DataThread;
use crate::data::clients::ClientId;

/// How long an iteration writes to subscribers and monitors. With less time, a single publisher could
/// outrun subscribers that read as fast as they can.
const LISTENERS_TIME_MAX: Duration = Duration::from_millis(4);

impl DataThread {
    /// Writes the new replies, and then the output of as many listeners as time allows. One message
    /// can have thousands of recipients, and no heartbeat or request may wait for all of them.
    pub(super) fn flush_dirty(&mut self) {
        let mut dirty = std::mem::take(&mut self.effects.dirty);
        self.data.clients.table.take_dirty(&mut dirty);
        for id in dirty.drain(..) {
            let state = self.data.clients.table.get(id).map(|client| &client.connection);
            if !state.is_some_and(|it| it.is_subscriber() || it.is_monitor) {
                self.flush_replies(id);
            } else if let Some(socket) = self.connections.sockets.get(&id)
                && !socket.is_unflushed.replace(true)
            {
                self.unflushed.push_back(id);
            }
        }
        self.effects.dirty = dirty;
        let mut ends_at = None;
        while let Some(id) = self.unflushed.pop_front() {
            let ends_at = *ends_at.get_or_insert_with(|| Instant::now() + LISTENERS_TIME_MAX);
            if let Some(socket) = self.connections.sockets.get(&id) {
                socket.is_unflushed.set(false);
            }
            self.flush_replies(id);
            if Instant::now() >= ends_at {
                break;
            }
        }
        self.effects.more |= !self.unflushed.is_empty();
    }

    /// Writes as much of a client's replies as one system call accepts. The connection's task
    /// writes the rest.
    pub fn flush_replies(&mut self, id: ClientId) {
        let Some(connection) = self.connections.sockets.get(&id) else { return };
        let Some(client) = self.data.clients.table.get_mut(id) else { return };
        let mut written_bytes = 0;
        if client.has_unsent() && !connection.backlog.get() {
            if client.is_closing() {
                // Have the kernel send the last reply together with the FIN, so that the client
                // knows to send its next request on another connection.
                let _ = SockRef::from(&connection.stream).set_tcp_cork(true);
            }
            match connection.transport.try_write(&connection.stream, client.next_write()) {
                Ok(count) => {
                    client.consume_sent(count);
                    written_bytes = count;
                }
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
                Err(_) if client.outlives_socket() => return connection.abort.notify_one(),
                Err(_) => client.close_now(),
            }
        }
        connection.backlog.set(client.has_unsent());
        let (closing, is_blocked) = (client.is_closing(), client.connection.is_blocked);
        let has_written = written_bytes > 0;
        if has_written && client.has_ended() {
            connection.transport.send_close_notify(&connection.stream);
            let _ = SockRef::from(&connection.stream).shutdown(Shutdown::Write);
        }
        self.data.clients.statistics.activity.totals.sent_bytes += written_bytes as u64;
        if has_written {
            self.data.clients.table.note_activity(id);
        } else {
            self.data.clients.table.recount(id);
        }
        let has_room_again = connection.paused.get() && self.data.clients.table.has_room(id);
        if connection.backlog.get() || closing || has_room_again || is_blocked {
            connection.wake.notify_one();
        }
    }

    /// Evicts one client if the shared client memory limit requires it. Once memory is available
    /// again, wakes the connections that had stopped reading. Call this in each iteration.
    pub(super) fn enforce_memory_limit(&mut self, now: Now) {
        self.data.clients.table.evict(now.mono_us);
        if self.data.clients.table.memory.take_should_resume_reading() {
            let paused = self.connections.sockets.values().filter(|socket| socket.paused.get());
            paused.for_each(|socket| socket.wake.notify_one());
        }
    }
}
