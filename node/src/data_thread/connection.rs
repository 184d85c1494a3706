//! One client connection. Its task reads requests and passes them to the data half. The event loop
//! writes the replies, and the task writes the rest if the socket does not take all of them.

use std::cell::{Cell, RefCell};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use paxos::Now;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep_until};

use super::connections::ClientSocket;
use super::stopping::close_if_all_is_read;
use super::transport::Transport;
use super::view::NodeView;
use super::{DataThread, Handle};
use crate::data::clients::{Client, ClientId};
use crate::os::clock;
use crate::os::descriptors;
use crate::os::sockets;
use store::commands::{self, CommandContext, ConnectionState, Spec};
use store::resp::{Command, ProtocolError, Reply, RequestLimits, RequestParser};

/// After the last reply, the node waits this long for the client to close the connection.
const PATIENCE: Duration = Duration::from_secs(10);
const READ_BYTES: usize = 64 << 10;
/// Like `READ_BYTES`, for a client that has not logged in. It is enough for `HELLO 3 AUTH …`, and
/// other strangers need not wait for long. At the memory limit, it applies outside of arguments.
const SHORT_READ_BYTES: usize = 1 << 10;
/// Like `READ_BYTES`, for the heartbeats of a gateway. It is enough for one of them in a record of TLS.
const HEARTBEAT_READ_BYTES: usize = 64;
/// The node reads at most this much of the requests behind a blocked one.
const BLOCKED_BYTES_MAX: usize = 1 << 20;
/// A client that has not logged in is disconnected after this time without a complete request. A
/// client of Redis Sentinel, which never logs in, stays connected as long as it asks often enough, or
/// has subscribed.
const STRANGER_IDLE_MAX: Duration = Duration::from_secs(60);
/// Time between two checks of a stranger, or of a client that leaves replies unread.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

thread_local! {
    /// All connections read into this buffer, so that idle clients need no buffer of their own.
    static SCRATCH: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_BYTES].into());
}

/// Accepts clients until the shutdown.
pub async fn accept(handle: Rc<Handle>, listener: TcpListener) {
    let mut stop_accepting = handle.thread.borrow().connections.stop_accepting.subscribe();
    loop {
        tokio::select! {
            first = sockets::accept(|| listener.accept(), "cannot accept a client") => {
                welcome_waiting(&handle, &listener, first).await;
            }
            _ = stop_accepting.wait_for(|stop| *stop) => break,
        }
    }
    // Also serve connections that the kernel has accepted: closing the listener would reset them.
    if let Ok(listener) = listener.into_std() {
        // The limits end this loop during a flood of connections.
        let waiting = std::iter::from_fn(|| listener.accept().ok()).take(sockets::BACKLOG as usize);
        for (stream, peer) in waiting {
            match stream.set_nonblocking(true).and_then(|()| TcpStream::from_std(stream)) {
                Ok(stream) if !descriptors::is_reserved(&stream) => welcome(&handle, stream, peer),
                _ => break,
            }
        }
    }
}

/// Starts to serve the client `first`, and further clients that have already connected. All new
/// clients together get the turn of one connection in the scheduler. If they must log in, this is the
/// turn of a stranger. So a flood of connections cannot keep other clients waiting.
async fn welcome_waiting(
    handle: &Rc<Handle>,
    listener: &TcpListener,
    first: (TcpStream, SocketAddr),
) {
    let is_open = handle.thread.borrow().data.profile.is_open;
    let _pass = match is_open {
        true => handle.scheduler.enter().await,
        false => handle.scheduler.enter_as_stranger(&Default::default()).await,
    };
    let mut next = Poll::Ready(Ok(first));
    while let Poll::Ready(Ok((stream, peer))) = next {
        // If few descriptors are left, connections that have lost their place must end first.
        let is_last = descriptors::is_reserved(&stream);
        welcome(handle, stream, peer);
        if is_last || handle.scheduler.is_over() {
            return;
        }
        next = listener.poll_accept(&mut Context::from_waker(Waker::noop()));
    }
}

/// Starts to serve a client.
fn welcome(handle: &Rc<Handle>, stream: TcpStream, peer: SocketAddr) {
    let _ = stream.set_nodelay(true);
    let socket = socket2::SockRef::from(&stream);
    let keepalive = socket2::TcpKeepalive::new().with_time(Duration::from_secs(60));
    let _ = socket.set_tcp_keepalive(&keepalive);
    let mut thread = handle.thread.borrow_mut();
    let (open, connections_max) = (thread.data.profile.is_open, thread.behaviour.connections_max);
    if !open && sockets::is_bloated(&stream) {
        return;
    }
    let admitted = thread.connections.admit(stream, peer, connections_max);
    let totals = &mut thread.data.clients.activity.totals;
    let Some(stream) = admitted else {
        totals.connections_rejected += 1;
        return;
    };
    totals.connections_received += 1;
    let local = stream.local_addr().map(|address| address.to_string()).unwrap_or_default();
    let now_ms = clock::now().wall_ms;
    let state = |id| ConnectionState::new(id, peer.to_string(), local, open, now_ms);
    let id = thread.data.clients.open(state);
    let transport = Transport::new(thread.tls.is_some());
    let connection = thread.connections.open(id, stream, peer.ip(), transport, !open);
    drop(thread);
    let handle = Rc::clone(handle);
    tokio::task::spawn_local(async move {
        let until_closed = async {
            let ended_here = serve(&handle, id, &connection).await;
            // If a command was too long, the client sends the rest of it before it reads the error.
            // Before login, commands must be short, so the node ignores only few bytes.
            let ignored_bytes_max = 4 * handle.thread.borrow().request_limits(id).command_bytes_max;
            handle.thread.borrow_mut().data.close(id);
            // Other clients may get the element of a blocked one, and the log counts a subscriber.
            handle.mailboxes.wake_data.notify_one();
            if ended_here {
                connection.transport.announce_end(&connection.stream);
                sockets::say_goodbye(&connection.stream, PATIENCE, ignored_bytes_max).await;
            }
        };
        tokio::select! {
            () = until_closed => {}
            () = connection.ends_now.notified() => handle.thread.borrow_mut().data.close(id),
        }
        handle.thread.borrow_mut().connections.close(id);
    });
}

/// Serves one client. Returns true if all replies were sent and the caller has to close the
/// connection, and false if the connection was lost or has timed out.
async fn serve(handle: &Rc<Handle>, id: ClientId, connection: &ClientSocket) -> bool {
    let ClientSocket { stream, transport, .. } = connection;
    // The received bytes of an incomplete request.
    let mut rest = BytesMut::new();
    let mut parser = RequestParser::default();
    // True if `parse_requests` has stopped early, so that `rest` may hold complete requests.
    let mut has_requests = false;
    // True if the client has closed its sending side behind the requests in `rest`.
    let mut has_sent_all = false;
    let next_heartbeat_us = &Cell::new(0);
    let mut check_at = Instant::now() + CHECK_INTERVAL;
    // If a login has already arrived, read it before the next connections are accepted. Otherwise, the
    // node would accept faster than clients can log in, and they would displace each other.
    let mut is_early = rustix::io::ioctl_fionread(&connection.stream).is_ok_and(|bytes| bytes > 0);
    loop {
        let (has_room, is_stranger, is_blocked, needs_checks) = {
            let thread = handle.thread.borrow();
            let Some(client) = thread.data.clients.get(id) else { return false };
            if client.has_ended() {
                return true;
            }
            let is_stranger = client.connection.is_stranger();
            let is_blocked = client.connection.is_blocked && !client.is_ending();
            let is_stuck = if is_blocked { !client.reads_replies() } else { !client.has_room() };
            (thread.data.clients.has_room(id), is_stranger, is_blocked, is_stranger || is_stuck)
        };
        if needs_checks && check_at <= Instant::now() {
            let clients = &mut handle.thread.borrow_mut().data.clients;
            let is_idle = connection.last_request_at.get().elapsed() >= STRANGER_IDLE_MAX
                && clients.get(id).is_some_and(|client| !client.connection.is_subscriber());
            if is_stranger && is_idle {
                return false;
            }
            clients.close_if_unread(id, clock::mono_us());
            check_at = Instant::now() + CHECK_INTERVAL;
            continue;
        }
        let is_heartbeat = is_stranger && handle.thread.borrow().connections.is_heartbeat(id);
        let take_turn = async move || match is_stranger {
            true if is_heartbeat => handle.scheduler.enter_as_heartbeat(next_heartbeat_us).await,
            true if is_early => handle.scheduler.enter_as_stranger(&Default::default()).await,
            true => handle.scheduler.enter_as_stranger(&connection.turns).await,
            false => handle.scheduler.enter_as_user(connection.last_requests.get()).await,
        };
        let reads_ahead = !has_room
            && (is_blocked || !has_sent_all)
            && rest.len() < handle.thread.borrow().read_ahead_bytes_max(id);
        connection.paused.set(!has_room);
        tokio::select! {
            () = std::future::ready(()), if has_room && has_requests => {
                let _pass = take_turn().await;
                has_requests = parse_requests(handle, id, connection, &mut parser, &mut rest, &[]);
            }
            ready = transport.readable(stream), if has_room && !has_requests => {
                if ready.is_err() {
                    return false;
                }
                let mut pass = take_turn().await;
                // Check the memory limit again: other connections may have reached it while this
                // task waited.
                if !handle.thread.borrow().data.clients.has_room(id) {
                    continue;
                }
                is_early = false;
                if transport.is_in_handshake() {
                    pass.use_for_handshake();
                }
                if transport.is_undecided() {
                    match handle.thread.borrow_mut().choose_transport(id, connection) {
                        Ok(true) => {}
                        Err(error) if error.kind() != ErrorKind::WouldBlock => return false,
                        Ok(false) | Err(_) => {
                            handle.mailboxes.wake_data.notify_one();
                            continue;
                        }
                    }
                }
                // A long read would let each modest client exceed the memory limit by much.
                let is_at_limit = handle.thread.borrow().data.clients.limits_reading(id);
                let read_bytes = match (is_stranger, is_at_limit) {
                    (true, _) if is_heartbeat => HEARTBEAT_READ_BYTES,
                    (true, _) => SHORT_READ_BYTES,
                    (false, true) => parser.lacking_bytes().clamp(SHORT_READ_BYTES, READ_BYTES),
                    (false, false) => READ_BYTES,
                };
                let read = SCRATCH.with_borrow_mut(|scratch| {
                    let scratch = &mut scratch[..read_bytes];
                    let count = transport.try_read(stream, scratch)?;
                    let bytes = &scratch[..count];
                    has_requests =
                        parse_requests(handle, id, connection, &mut parser, &mut rest, bytes);
                    Ok::<usize, std::io::Error>(count)
                });
                match read {
                    Ok(0) => { parser = RequestParser::default(); end_of_input(handle, id, &mut rest); }
                    Err(error) if error.kind() == ErrorKind::InvalidData => {
                        handle.thread.borrow_mut().connections.trace_tls_failure(connection, error);
                        return false;
                    }
                    Err(error) if error.kind() != ErrorKind::WouldBlock => return false,
                    _ => {}
                }
            }
            ready = transport.readable(stream), if reads_ahead => {
                let _pass = take_turn().await;
                let Ok(has_ended) = ready.and_then(|()| read_ahead(handle, id, connection, &parser, &mut rest)) else {
                    return false;
                };
                has_sent_all = has_ended;
                has_requests = !rest.is_empty();
            }
            ready = connection.stream.writable(), if connection.backlog.get() => {
                if ready.is_err() {
                    return false;
                }
                let _pass = take_turn().await;
                connection.backlog.set(false);
                handle.thread.borrow_mut().flush_replies(id);
            }
            ready = stream.writable(), if transport.has_unsent_handshake() => {
                if ready.and_then(|()| transport.send_handshake(stream)).is_err() {
                    return false;
                }
            }
            () = connection.wake.notified() => {}
            () = async { sleep_until(check_at).await }, if needs_checks => {}
        }
    }
}

/// Keeps requests in `rest` that the node cannot take yet. Returns true at the end of the input.
fn read_ahead(
    handle: &Rc<Handle>,
    id: ClientId,
    connection: &ClientSocket,
    parser: &RequestParser,
    rest: &mut BytesMut,
) -> std::io::Result<bool> {
    let mut bytes = [0; READ_BYTES];
    let mut thread = handle.thread.borrow_mut();
    let read_bytes = if thread.data.clients.is_at_limit() { SHORT_READ_BYTES } else { READ_BYTES };
    match connection.transport.try_read(&connection.stream, &mut bytes[..read_bytes]) {
        Ok(0) if thread.data.is_blocked(id) => {
            thread.data.unblock(id, &Reply::NullArray);
            drop(thread);
            end_of_input(handle, id, rest);
        }
        Ok(0) => return Ok(true),
        Ok(count) => {
            rest.extend_from_slice(&bytes[..count]);
            thread.data.clients.activity.totals.received_bytes += count as u64;
            thread.data.clients.received(id, rest.len() + parser.released_bytes());
        }
        Err(error) if error.kind() == ErrorKind::WouldBlock => {}
        Err(error) => return Err(error),
    }
    Ok(false)
}

/// Called when the client has closed its sending side. The client may still read, as `nc -N` does,
/// so close the connection only when all replies are sent.
fn end_of_input(handle: &Rc<Handle>, id: ClientId, rest: &mut BytesMut) {
    *rest = BytesMut::new();
    let mut thread = handle.thread.borrow_mut();
    thread.data.clients.received(id, 0);
    thread.data.clients.announced(id, 0);
    thread.data.clients.close_after_replies(id);
    handle.mailboxes.wake_data.notify_one();
}

/// Passes on the received requests. Stops early if the event loop has to run, or if the
/// client has reached a limit. Returns true if `rest` may still hold complete requests.
pub(super) fn parse_requests(
    handle: &Rc<Handle>,
    id: ClientId,
    connection: &ClientSocket,
    parser: &mut RequestParser,
    rest: &mut BytesMut,
    bytes: &[u8],
) -> bool {
    let mut thread = handle.thread.borrow_mut();
    thread.data.clients.activity.totals.received_bytes += bytes.len() as u64;
    let had_rest = !rest.is_empty();
    if had_rest {
        rest.extend_from_slice(bytes);
    }
    let buffer: &[u8] = if had_rest { rest } else { bytes };
    let (mut consumed, mut stops) = (0, false);
    let commands_before = thread.connections.commands;
    // This loop ends after about a millisecond, so one look at the clocks is enough.
    let now = clock::now();
    while !stops {
        let limits = thread.request_limits(id);
        match parser.parse(&buffer[consumed..], &limits) {
            Ok(None) => break,
            Ok(Some(request)) => {
                consumed += request.consumed;
                if !request.command.is_empty() {
                    thread.command(now, id, request.command);
                }
                stops = handle.scheduler.is_over() || !thread.data.clients.has_room(id);
                // Requests after a `QUIT` are not executed.
                if thread.data.clients.get(id).is_none_or(Client::is_ending) {
                    consumed = buffer.len();
                    break;
                }
            }
            Err(error) => {
                if let ProtocolError::TooLong(_) = error {
                    thread.data.clients.count_refusal(store::Limit::Size);
                }
                thread.data.clients.refuse_protocol(id, &error.reply());
                consumed = buffer.len();
                break;
            }
        }
    }
    // An idle connection must not keep the buffers of its last request: no memory limit counts them.
    if consumed > 0 {
        *parser = RequestParser::default();
    }
    consumed += parser.release();
    // A copy frees the consumed bytes. Of a long pipeline, it is made only at each halving.
    let left_bytes = buffer.len() - consumed;
    if had_rest && left_bytes > READ_BYTES && left_bytes.ilog2() == buffer.len().ilog2() {
        rest.advance(consumed);
    } else if consumed > 0 || !had_rest {
        *rest = buffer[consumed..].into();
    }
    // The memory limit counts only received bytes. So `rest` must not reserve space for missing ones.
    thread.data.clients.received(id, rest.len() + parser.released_bytes());
    thread.data.clients.announced(id, parser.lacking_bytes());
    let requests = thread.connections.commands - commands_before;
    if requests > 0 {
        connection.last_requests.set(requests as u32);
        connection.last_request_at.set(Instant::now());
        if thread.data.clients.get(id).is_some_and(|client| client.is_heartbeat) {
            thread.connections.note_heartbeat(id);
        }
        if thread.stopping_since_us.is_some() {
            close_if_all_is_read(&mut thread.data.clients, id, connection);
        }
    }
    handle.mailboxes.wake_data.notify_one();
    stops && !rest.is_empty()
}

impl DataThread {
    /// Returns how many bytes the node reads although it takes no request of this client now.
    fn read_ahead_bytes_max(&self, id: ClientId) -> usize {
        let clients = &self.data.clients;
        let Some(client) = clients.get(id).filter(|client| !client.is_ending()) else { return 0 };
        if client.connection.is_blocked {
            // The node must notice the end of the connection, or it takes an element for nobody.
            if clients.is_at_limit() { SHORT_READ_BYTES } else { BLOCKED_BYTES_MAX }
        } else if client.reads_replies() || client.connection.is_stranger() || clients.is_at_limit()
        {
            0
        } else {
            // Many libraries send a whole pipeline before they read its first reply.
            self.data.command_bytes_max()
        }
    }

    fn request_limits(&self, id: ClientId) -> RequestLimits {
        let client = self.data.clients.get(id);
        let authenticated = client.is_some_and(|client| !client.connection.is_stranger());
        if authenticated {
            RequestLimits::authenticated(self.data.command_bytes_max())
        } else {
            RequestLimits::unauthenticated()
        }
    }

    /// Passes a request to the data half, or answers it here if it does not need the store.
    fn command(&mut self, now: Now, id: ClientId, command: Command<'_>) {
        self.connections.commands += 1;
        if let Some(spec) = self.data.command(now, id, command) {
            self.answer(now, id, spec, command);
        }
    }

    /// Executes a command that needs no store.
    pub(super) fn answer(
        &mut self,
        now: Now,
        id: ClientId,
        spec: &'static Spec,
        command: Command<'_>,
    ) {
        let Some(client) = self.data.clients.get(id) else { return };
        let mut connection = client.connection.clone();
        let mut activity = std::mem::take(&mut self.data.clients.activity);
        let view = NodeView { thread: self, client_id: id, now };
        let mut context = CommandContext::new(&mut connection, &view, &mut activity);
        let reply: Reply = commands::answer(spec, &mut context, command);
        let CommandContext { killed, unblocked, has_failed_login, .. } = context;
        if has_failed_login {
            self.data.counts.failed_logins += 1;
            self.connections.trace_failed_login(id);
        }
        self.data.clients.activity = activity;
        let mut closes = spec.connection_effect == commands::ConnectionEffect::Closes;
        if let Some(client) = self.data.clients.get_mut(id) {
            let is_stranger = connection.is_stranger();
            let was_stranger = client.connection.is_stranger();
            client.replace_connection(connection);
            // The subscriptions of a stranger would miss the messages of the log in silence.
            closes |= was_stranger && !is_stranger && client.connection.is_subscriber();
            if is_stranger != was_stranger {
                self.connections.set_stranger(id, is_stranger);
            }
        }
        self.data.answered(now, id, spec, reply);
        if closes || killed.contains(&id.0) {
            self.data.clients.dismiss_after_replies(id);
        }
        if let Some((other, reply)) = unblocked {
            self.data.unblock(ClientId(other), &reply);
        }
        for other in killed.into_iter().map(ClientId).filter(|other| *other != id) {
            self.kill(other);
        }
    }

    /// Closes a connection at once. Otherwise its waiting requests would be executed when it reads, at
    /// any time.
    pub(super) fn kill(&mut self, id: ClientId) {
        self.data.clients.dismiss_now(id);
        self.flush_replies(id);
        self.data.close(id);
        if let Some(socket) = self.connections.sockets.get(&id) {
            socket.ends_now.notify_one();
        }
    }
}
