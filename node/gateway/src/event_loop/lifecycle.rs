//! Admits clients, checks sockets periodically, and closes them.

use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;

use gateway_core::Socket;
use mio::unix::SourceFd;

use super::{CHECK_TICKS, CLOSED_TICKS_MAX, Entry, EventLoop, Peer, QUIET_TICKS};
use crate::connection::Connection;
use crate::listener::Stream;
use crate::os;

/// Maximum number of clients accepted per iteration.
const ACCEPTS_MAX: usize = 64;
/// Number of connections that the gateway accepts beyond its client limit, just to send them an
/// error.
const REJECTED_MAX: usize = 32;
const TOO_MANY_CLIENTS: &[u8] = b"-ERR max number of clients reached\r\n";

impl EventLoop {
    /// Periodic check of one socket. Removes a closed client once its replies are delivered, and
    /// fails a connection to a node if it has gone dead. Heartbeats detect only dead nodes, but a
    /// firewall can also drop a single connection.
    pub(super) fn check(&mut self, socket: Socket) {
        let Some(entry) = self.entries.get_mut(&socket) else { return };
        entry.check_at_tick = self.tick + CHECK_TICKS;
        let stream = entry.connection.stream();
        match entry.peer {
            Peer::Closed { at_tick }
                if self.tick < at_tick + CLOSED_TICKS_MAX && os::has_undelivered(stream) => {}
            Peer::Closed { .. } => self.remove(socket),
            Peer::Node { .. } if os::is_connecting(stream) || os::loses_all_packets(stream) => {
                self.fail(socket, &io::Error::other("the host is not responding"));
            }
            // The connection is established, so stop counting it against the limit on connection
            // attempts. We cannot rely on its first reply for that, because the reply may never be
            // read if the client is not reading.
            Peer::Node { .. } => self.new_upstreams.forget(socket),
            Peer::Client => {}
        }
    }

    /// Accepts a batch of clients. Returns true if the next iteration should accept more.
    pub(super) fn accept_some(&mut self, listener_index: usize) -> bool {
        for _ in 0..ACCEPTS_MAX {
            if !self.may_accept
                || self.report.is_starting()
                || self.client_count >= self.client_count_max + REJECTED_MAX
            {
                return false;
            }
            match self.listeners[listener_index].accept() {
                Ok(stream) => self.admit(stream),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return false,
                Err(error) => {
                    self.report.accept_failed(&error);
                    return false;
                }
            }
        }
        true
    }

    fn admit(&mut self, stream: Stream) {
        self.report.client_accepted();
        let socket = match stream.peer_address() {
            Some(address) => self.gateway.accept_from(address),
            None => self.gateway.accept(),
        };
        let mut connection = Connection::new(stream);
        if self.client_count + self.spare_upstreams.count() >= self.client_count_max {
            self.spare_upstreams.close_all();
        }
        if self.client_count >= self.client_count_max {
            let _ = connection.write(TOO_MANY_CLIENTS);
            self.report.client_rejected(self.client_count_max);
            self.gateway.on_eof(self.now_us, socket);
        }
        match self.add(socket, connection, Peer::Client) {
            Ok(()) => self.client_count += 1,
            Err(error) => {
                self.report.accept_failed(&error);
                self.fail(socket, &error);
            }
        }
    }

    pub(super) fn close(&mut self, socket: Socket) {
        self.unresolved.remove(&socket);
        self.new_upstreams.forget(socket);
        let Some(entry) = self.entries.get_mut(&socket) else { return };
        // Only an evicted client is closed with queued output. The kernel must not keep it.
        if entry.connection.queued().output_bytes > 0 {
            entry.connection.stream().reset_on_close();
            return self.remove(socket);
        }
        let may_send_more = matches!(entry.peer, Peer::Client) && !entry.connection.has_ended();
        if !may_send_more || entry.connection.stream().shutdown_write().is_err() {
            return self.remove(socket);
        }
        entry.peer = Peer::Closed { at_tick: self.tick };
        entry.check_at_tick = self.tick + QUIET_TICKS;
        self.enqueue(socket);
    }

    pub(super) fn release(&mut self, socket: Socket) {
        if let Some(Entry { connection, peer: Peer::Node { address }, .. }) =
            self.entries.remove(&socket)
            && self
                .poll
                .registry()
                .deregister(&mut SourceFd(&connection.stream().as_raw_fd()))
                .is_ok()
        {
            self.spare_upstreams.add(address, connection, self.tick);
        }
    }

    pub(super) fn remove(&mut self, socket: Socket) {
        if let Some(Entry { peer: Peer::Client | Peer::Closed { .. }, .. }) =
            self.entries.remove(&socket)
        {
            self.client_count -= 1;
        }
    }
}
