//! Serves one client connection. Its task reads requests and submits them to the data side. The
//! event loop writes the replies, and the task writes whatever the socket did not accept
//! immediately.

use std::cell::{Cell, RefCell};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use paxos::Now;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep_until, timeout};

use super::connection_scheduler::{BULK_REQUESTS, WorkPermit};
use super::connections::ClientSocket;
use super::next_step::{Intake, NextStep, READ_BYTES, SHORT_READ_BYTES, Unparsed, next_step};
use super::stopping::close_if_fully_read;
use super::transport::Transport;
use super::view::NodeView;
use super::{DataThread, Handle};
use crate::data::clients::{Client, ClientId};
use crate::os::clock;
use crate::os::descriptors;
use crate::os::sockets;
use store::commands::{self, CommandContext, ConnectionState, Spec};
use store::resp::{Command, ProtocolError, Reply, RequestLimits, RequestParser, gateway};

/// After the last reply, the node waits this long for the client to close the connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the node keeps a socket that a gateway has released. The gateway gives it up sooner.
const RELEASED_TIMEOUT: Duration = Duration::from_secs(5);
/// Like `READ_BYTES`, for a gateway's heartbeat connection. Enough for one heartbeat and one
/// report in a TLS record.
const HEARTBEAT_READ_BYTES: usize = 128;
/// An unauthenticated client is disconnected after this long without a complete request. A Redis
/// Sentinel client, which never authenticates, stays connected as long as it polls often enough or
/// has a subscription.
const UNAUTHENTICATED_IDLE_MAX: Duration = Duration::from_secs(60);
/// Interval between timeout checks for a client that is unauthenticated or is not reading its
/// replies.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

thread_local! {
    /// All connections read into this buffer, so that idle clients need no buffer of their own.
    static SCRATCH: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_BYTES].into());
}

/// Accepts clients until shutdown.
pub async fn accept(handle: Rc<Handle>, listener: TcpListener) {
    let mut stop_accepting = handle.thread.borrow().connections.stop_accepting.subscribe();
    loop {
        tokio::select! {
            first = sockets::accept(|| listener.accept(), "cannot accept a client") => {
                accept_backlog(&handle, &listener, first).await;
            }
            _ = stop_accepting.wait_for(|stop| *stop) => break,
        }
    }
    // Also serve connections that the kernel has already accepted, because closing the listener
    // would reset them.
    if let Ok(listener) = listener.into_std() {
        // These limits bound the loop during a connection flood.
        let waiting = std::iter::from_fn(|| listener.accept().ok()).take(sockets::BACKLOG as usize);
        for (stream, peer) in waiting {
            match stream.set_nonblocking(true).and_then(|()| TcpStream::from_std(stream)) {
                Ok(stream) if !descriptors::is_reserved(&stream) => {
                    start_serving(&handle, stream, peer, None)
                }
                _ => break,
            }
        }
    }
}

/// Starts serving `first` and any other clients that have already connected. The scheduler treats
/// accepting as the work of a single connection, and of an unauthenticated one if authentication is
/// required. A connection flood therefore cannot starve other clients.
async fn accept_backlog(
    handle: &Rc<Handle>,
    listener: &TcpListener,
    first: (TcpStream, SocketAddr),
) {
    let is_open = handle.thread.borrow().data.profile.is_open;
    let _permit = match is_open {
        true => handle.scheduler.enter().await,
        false => handle.scheduler.enter_as_unauthenticated(&Default::default()).await,
    };
    let mut next = Poll::Ready(Ok(first));
    while let Poll::Ready(Ok((stream, peer))) = next {
        // If few file descriptors are left, stop after this client. The connections that were
        // evicted to make room must close before more are accepted.
        let is_last = descriptors::is_reserved(&stream);
        start_serving(handle, stream, peer, None);
        if is_last || handle.scheduler.is_interval_over() {
            return;
        }
        next = listener.poll_accept(&mut Context::from_waker(Waker::noop()));
    }
}

/// Starts serving a client. `session` is the TLS session of a socket that a gateway reuses.
fn start_serving(
    handle: &Rc<Handle>,
    stream: TcpStream,
    peer: SocketAddr,
    session: Option<Transport>,
) {
    let _ = stream.set_nodelay(true);
    let socket = socket2::SockRef::from(&stream);
    let keepalive = socket2::TcpKeepalive::new().with_time(Duration::from_secs(60));
    let _ = socket.set_tcp_keepalive(&keepalive);
    let mut thread = handle.thread.borrow_mut();
    let (open, connections_max) = (thread.data.profile.is_open, thread.behaviour.connections_max);
    if !open && sockets::exceeds_memory_limit(&stream) {
        return;
    }
    let admitted = thread.connections.admit(stream, peer, connections_max);
    let totals = &mut thread.data.clients.statistics.activity.totals;
    let Some(stream) = admitted else {
        totals.connections_rejected += 1;
        thread.data.counts.clients_rejected += 1;
        return;
    };
    totals.connections_received += 1;
    let local = stream.local_addr().map(|address| address.to_string()).unwrap_or_default();
    let now_ms = clock::now().wall_ms;
    let state = |id| ConnectionState::new(id, peer.to_string(), local, open, now_ms);
    let id = thread.data.clients.table.open(state);
    let transport = session.unwrap_or_else(|| Transport::new(thread.tls.is_some()));
    let connection = thread.connections.open(id, stream, peer.ip(), transport, !open);
    drop(thread);
    let handle = Rc::clone(handle);
    tokio::task::spawn_local(async move {
        let until_closed = async {
            let is_closed_by_node =
                ConnectionTask::new(&handle, id, &connection).serve().await.is_ok();
            // If a command was too long, the client sends the rest of it before it reads the error,
            // so the node has to discard those bytes. It discards only a few for an unauthenticated
            // client, whose commands must be short.
            let ignored_bytes_max = 4 * handle.thread.borrow().request_limits(id).command_bytes_max;
            let is_released = is_closed_by_node
                && handle
                    .thread
                    .borrow()
                    .data
                    .clients
                    .table
                    .get(id)
                    .is_some_and(|it| it.is_released);
            handle.thread.borrow_mut().data.close(id);
            // Wake the event loop: another client may now get the element that this one was waiting
            // for, and its subscriptions must be removed through the log.
            handle.mailboxes.wake_data.notify_one();
            if is_closed_by_node && !is_released {
                connection.transport.send_close_notify(&connection.stream);
                sockets::close_gracefully(&connection.stream, CLOSE_TIMEOUT, ignored_bytes_max)
                    .await;
            }
            is_released
        };
        let is_released = tokio::select! {
            is_released = until_closed => is_released,
            () = connection.abort.notified() => {
                handle.thread.borrow_mut().data.close(id);
                false
            }
        };
        handle.thread.borrow_mut().connections.close(id);
        if is_released
            && let Some(ClientSocket { stream, transport, .. }) = Rc::into_inner(connection)
            && is_reused(&handle, &stream, &transport).await
        {
            // A plaintext socket must pass the current TLS settings again.
            start_serving(&handle, stream, peer, Some(transport).filter(|it| !it.is_plain()));
        }
    });
}

/// Confirms that a gateway has released a socket, and waits until it sends its next client's first
/// bytes. No client exists in the meantime, so the next one cannot inherit anything.
async fn is_reused(handle: &Handle, stream: &TcpStream, transport: &Transport) -> bool {
    let end = gateway::header(gateway::kind::END, 0);
    if transport.try_write(stream, &end).ok() != Some(end.len()) {
        return false;
    }
    let mut stop_accepting = handle.thread.borrow().connections.stop_accepting.subscribe();
    let first = &mut [0];
    tokio::select! {
        biased;
        _ = stop_accepting.wait_for(|stop| *stop) => false,
        peeked = timeout(RELEASED_TIMEOUT, stream.peek(first)) => matches!(peeked, Ok(Ok(1))),
    }
}

/// The state of the task that serves one client.
struct ConnectionTask<'a> {
    handle: &'a Rc<Handle>,
    id: ClientId,
    connection: &'a ClientSocket,
    parser: RequestParser,
    /// Received bytes that have not been submitted yet.
    buffered: BytesMut,
    /// True if `parse_requests` stopped early, so `buffered` may contain complete requests.
    has_requests: bool,
    /// True if the client half-closed the connection after the requests in `buffered`.
    has_sent_all: bool,
    /// True if data, presumably credentials, arrived together with the connection. That data is
    /// read before more connections are accepted. Otherwise new connections would evict earlier
    /// ones before those could authenticate.
    has_early_data: bool,
    next_heartbeat_at: Cell<Instant>,
    /// The time that this client has used of the unauthenticated clients' share.
    unauthenticated_time: Duration,
}

impl<'a> ConnectionTask<'a> {
    fn new(
        handle: &'a Rc<Handle>,
        id: ClientId,
        connection: &'a ClientSocket,
    ) -> ConnectionTask<'a> {
        ConnectionTask {
            handle,
            id,
            connection,
            parser: RequestParser::default(),
            buffered: BytesMut::new(),
            has_requests: false,
            has_sent_all: false,
            has_early_data: rustix::io::ioctl_fionread(&connection.stream)
                .is_ok_and(|bytes| bytes > 0),
            next_heartbeat_at: Cell::new(Instant::now()),
            unauthenticated_time: Duration::ZERO,
        }
    }

    /// Serves the client. Returns `Ok` once all replies are sent, and the caller must then close
    /// the connection. Fails if the connection was lost or timed out.
    async fn serve(mut self) -> io::Result<()> {
        let ClientSocket { stream, transport, backlog, paused, wake, .. } = self.connection;
        let mut check_at = Instant::now() + CHECK_INTERVAL;
        while let Some(NextStep { intake, is_unauthenticated, needs_checks }) = self.next_step()? {
            if needs_checks && check_at <= Instant::now() {
                self.check_time_limits(is_unauthenticated)?;
                check_at = Instant::now() + CHECK_INTERVAL;
                continue;
            }
            paused.set(matches!(intake, Intake::ReadAhead | Intake::Pause));
            let input = async {
                if intake == Intake::Parse { Ok(()) } else { transport.readable(stream).await }
            };
            tokio::select! {
                ready = input, if intake != Intake::Pause => {
                    ready?;
                    self.receive(intake, is_unauthenticated).await?;
                }
                ready = stream.writable(), if backlog.get() => {
                    ready?;
                    let _permit = self.acquire_permit(is_unauthenticated, BULK_REQUESTS).await;
                    backlog.set(false);
                    self.handle.thread.borrow_mut().flush_replies(self.id);
                }
                ready = stream.writable(), if transport.has_unsent_handshake() => {
                    ready?;
                    transport.send_handshake(stream)?;
                }
                () = wake.notified() => {}
                () = async { sleep_until(check_at).await }, if needs_checks => {}
            }
        }
        Ok(())
    }

    /// Decides what the task does next. Returns `None` once the connection is closing and its last
    /// reply has been sent.
    fn next_step(&self) -> io::Result<Option<NextStep>> {
        let data = &self.handle.thread.borrow().data;
        let client = data.clients.table.get(self.id).ok_or(ErrorKind::NotConnected)?;
        let unparsed = Unparsed {
            bytes: self.buffered.len(),
            has_requests: self.has_requests,
            is_last: self.has_sent_all,
        };
        let step =
            next_step(&data.clients.table, (self.id, client), unparsed, data.command_bytes_max());
        Ok((!client.has_ended()).then_some(step))
    }

    fn check_time_limits(&self, is_unauthenticated: bool) -> io::Result<()> {
        let clients = &mut self.handle.thread.borrow_mut().data.clients.table;
        let is_idle = self.connection.last_request_at.get().elapsed() >= UNAUTHENTICATED_IDLE_MAX
            && clients.get(self.id).is_some_and(|client| !client.connection.is_subscriber());
        if is_unauthenticated && is_idle {
            return Err(ErrorKind::TimedOut.into());
        }
        clients.close_if_unread(self.id, clock::mono_us());
        Ok(())
    }

    fn has_authenticated(&self) -> bool {
        let clients = &self.handle.thread.borrow().data.clients.table;
        clients.get(self.id).is_some_and(|client| !client.connection.is_unauthenticated())
    }

    fn is_subscriber(&self) -> bool {
        let clients = &self.handle.thread.borrow().data.clients.table;
        clients.get(self.id).is_some_and(|client| client.connection.is_subscriber())
    }

    fn is_heartbeat(&self) -> bool {
        let DataThread { data, connections, .. } = &*self.handle.thread.borrow();
        match data.clients.table.get(self.id) {
            Some(client) if !client.connection.is_unauthenticated() => {
                client.is_heartbeat && !client.carries_rounds
            }
            _ => connections.is_heartbeat(self.id),
        }
    }

    async fn acquire_permit(&self, is_unauthenticated: bool, requests: u32) -> WorkPermit<'a> {
        let scheduler = &self.handle.scheduler;
        match is_unauthenticated {
            _ if self.is_heartbeat() => scheduler.enter_as_heartbeat(&self.next_heartbeat_at).await,
            true if self.has_early_data => {
                scheduler.enter_as_unauthenticated(&Default::default()).await
            }
            true => scheduler.enter_as_unauthenticated(&self.connection.source_locks).await,
            false => scheduler.enter_as_user(requests).await,
        }
    }

    async fn receive(&mut self, intake: Intake, is_unauthenticated: bool) -> io::Result<()> {
        // Thousands of subscribers can have input at once, because they get the same messages.
        let requests_min = if self.is_subscriber() { BULK_REQUESTS } else { 0 };
        let requests = self.connection.last_requests.get().max(requests_min);
        let mut permit = self.acquire_permit(is_unauthenticated, requests).await;
        let outcome = match intake {
            Intake::Parse => {
                self.parse(&[]);
                Ok(())
            }
            Intake::Read => self.read(&mut permit, is_unauthenticated),
            Intake::ReadAhead => self.read_ahead(),
            Intake::Pause => Ok(()),
        };
        if is_unauthenticated {
            self.unauthenticated_time += permit.busy_time();
            if self.has_authenticated() {
                self.handle.scheduler.refund(std::mem::take(&mut self.unauthenticated_time));
            }
        }
        match outcome {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                let connections = &mut self.handle.thread.borrow_mut().connections;
                connections.log_tls_failure(self.connection, error);
                Err(ErrorKind::InvalidData.into())
            }
            outcome => outcome,
        }
    }

    fn parse(&mut self, bytes: &[u8]) {
        let ConnectionTask { handle, id, connection, parser, buffered, .. } = self;
        self.has_requests = parse_requests(handle, *id, connection, parser, buffered, bytes);
    }

    fn read(&mut self, permit: &mut WorkPermit<'_>, is_unauthenticated: bool) -> io::Result<()> {
        let ConnectionTask { handle, id, connection, .. } = *self;
        let ClientSocket { stream, transport, .. } = connection;
        // Other connections may have reached the memory limit while this task was waiting for its
        // turn.
        if !handle.thread.borrow().data.clients.table.has_room(id) {
            return Ok(());
        }
        self.has_early_data = false;
        if transport.is_in_handshake() {
            permit.use_for_handshake();
        }
        if transport.is_undecided()
            && !handle.thread.borrow_mut().choose_transport(id, connection)?
        {
            handle.mailboxes.wake_data.notify_one();
            return Ok(());
        }
        // At the memory limit, read only a little at a time. With large reads, the clients that are
        // still being served could together overshoot the limit considerably.
        let is_at_limit = handle.thread.borrow().data.clients.table.limits_reading(id);
        let read_bytes = match (is_unauthenticated, is_at_limit) {
            (true, _) if self.is_heartbeat() => HEARTBEAT_READ_BYTES,
            (true, _) => SHORT_READ_BYTES,
            (false, true) => self.parser.missing_bytes().clamp(SHORT_READ_BYTES, READ_BYTES),
            (false, false) => READ_BYTES,
        };
        SCRATCH.with_borrow_mut(|scratch| {
            let count = transport.try_read(stream, &mut scratch[..read_bytes])?;
            self.parse(&scratch[..count]);
            if count == 0 {
                self.end_input();
            }
            Ok(())
        })
    }

    /// Reads into `buffered` without parsing, while the node cannot start new requests from this
    /// client.
    fn read_ahead(&mut self) -> io::Result<()> {
        let mut bytes = [0; READ_BYTES];
        let mut thread = self.handle.thread.borrow_mut();
        let (data, ClientSocket { stream, transport, .. }) = (&mut thread.data, self.connection);
        let read_bytes =
            if data.clients.table.memory.is_reached() { SHORT_READ_BYTES } else { READ_BYTES };
        match transport.try_read(stream, &mut bytes[..read_bytes])? {
            0 if data.is_blocked(self.id) => {
                data.unblock(self.id, &Reply::NullArray);
                drop(thread);
                self.end_input();
            }
            0 => self.has_sent_all = true,
            count => {
                self.buffered.extend_from_slice(&bytes[..count]);
                data.clients.statistics.activity.totals.received_bytes += count as u64;
                data.clients
                    .table
                    .note_received(self.id, self.buffered.len() + self.parser.released_bytes());
            }
        }
        self.has_requests = !self.buffered.is_empty();
        Ok(())
    }

    /// Called when the client half-closes the connection. It may still be reading, as `nc -N` does,
    /// so the connection is closed only after all replies are sent.
    fn end_input(&mut self) {
        self.parser = RequestParser::default();
        self.buffered = BytesMut::new();
        let clients = &mut self.handle.thread.borrow_mut().data.clients.table;
        clients.note_received(self.id, 0);
        clients.set_missing_bytes(self.id, 0);
        // A gateway never half-closes, so its held writes must not start once there is a leader.
        clients.close_upstream(self.id);
        clients.close_after_replies(self.id);
        self.handle.mailboxes.wake_data.notify_one();
    }
}

/// Parses and submits the received requests. Stops early if the event loop has to run or the client
/// has reached a limit. Returns true if `buffered` may still contain complete requests.
pub(super) fn parse_requests(
    handle: &Rc<Handle>,
    id: ClientId,
    connection: &ClientSocket,
    parser: &mut RequestParser,
    buffered: &mut BytesMut,
    bytes: &[u8],
) -> bool {
    let mut thread = handle.thread.borrow_mut();
    thread.close_clients_after_absence();
    if thread.data.clients.table.get(id).is_none() {
        return false;
    }
    thread.data.clients.statistics.activity.totals.received_bytes += bytes.len() as u64;
    let had_buffered = !buffered.is_empty();
    if had_buffered {
        buffered.extend_from_slice(bytes);
    }
    let buffer: &[u8] = if had_buffered { buffered } else { bytes };
    let (mut consumed, mut should_stop) = (0, false);
    let commands_before = thread.connections.commands;
    // This loop runs for about a millisecond at most, so reading the clocks once is enough.
    let now = clock::now();
    while !should_stop {
        let limits = thread.request_limits(id);
        match parser.parse(&buffer[consumed..], &limits) {
            Ok(None) => break,
            Ok(Some(request)) => {
                consumed += request.consumed;
                if !request.command.is_empty() {
                    thread.data.has_more_input = consumed < buffer.len();
                    thread.command(now, id, request.command);
                    thread.data.has_more_input = false;
                }
                should_stop =
                    handle.scheduler.is_interval_over() || !thread.data.clients.table.has_room(id);
                // Requests after a `QUIT` are not executed.
                if thread.data.clients.table.get(id).is_none_or(Client::is_ending) {
                    consumed = buffer.len();
                    break;
                }
            }
            Err(error) => {
                if let ProtocolError::TooLong(_) = error {
                    thread.data.clients.statistics.count_rejection(store::Limit::Size);
                }
                thread.data.clients.reply_protocol_error(id, &error.reply());
                consumed = buffer.len();
                break;
            }
        }
    }
    // An idle connection must not keep the buffers from its last request, because they do not count
    // toward any memory limit.
    if consumed > 0 {
        *parser = RequestParser::default();
    }
    consumed += parser.release();
    // Copying the remainder frees the consumed bytes. For a long pipeline, copy only each time the
    // remainder halves.
    let left_bytes = buffer.len() - consumed;
    if had_buffered && left_bytes > READ_BYTES && left_bytes.ilog2() == buffer.len().ilog2() {
        buffered.advance(consumed);
    } else if consumed > 0 || !had_buffered {
        *buffered = buffer[consumed..].into();
    }
    // The memory limit counts only received bytes, so `buffered` must not reserve space for bytes
    // that have not arrived.
    thread.data.clients.table.note_received(id, buffered.len() + parser.released_bytes());
    thread.data.clients.table.set_missing_bytes(id, parser.missing_bytes());
    let requests = thread.connections.commands - commands_before;
    if requests > 0 {
        connection.last_requests.set(requests as u32);
        connection.last_request_at.set(Instant::now());
        if thread.data.clients.table.get(id).is_some_and(|it| it.is_heartbeat && !it.carries_rounds)
        {
            thread.connections.note_heartbeat(id);
        }
        if thread.stopping_since_us.is_some() {
            close_if_fully_read(&mut thread.data.clients.table, id, connection);
        }
    }
    handle.mailboxes.wake_data.notify_one();
    should_stop && !buffered.is_empty()
}

impl DataThread {
    fn request_limits(&self, id: ClientId) -> RequestLimits {
        let client = self.data.clients.table.get(id);
        let authenticated = client.is_some_and(|client| !client.connection.is_unauthenticated());
        if authenticated {
            RequestLimits::authenticated(self.data.command_bytes_max())
        } else {
            RequestLimits::unauthenticated()
        }
    }

    /// Submits a request to the data side, or executes it here if it does not need the store.
    fn command(&mut self, now: Now, id: ClientId, command: Command<'_>) {
        self.connections.commands += 1;
        if let Some(spec) = self.data.command(now, id, command) {
            self.execute_locally(now, id, spec, command);
        }
    }

    /// Executes a command that does not need the store.
    pub(super) fn execute_locally(
        &mut self,
        now: Now,
        id: ClientId,
        spec: &'static Spec,
        command: Command<'_>,
    ) {
        let Some(client) = self.data.clients.table.get(id) else { return };
        let mut connection = client.copy_connection();
        let mut activity = std::mem::take(&mut self.data.clients.statistics.activity);
        let view = NodeView { thread: self, client_id: id, now };
        let mut context = CommandContext::new(&mut connection, &view, &mut activity);
        let reply: Reply = commands::execute_local(spec, &mut context, command);
        let CommandContext { killed, unblocked, has_failed_auth, .. } = context;
        if has_failed_auth {
            self.data.counts.failed_auths += 1;
            self.connections.log_failed_auth(id);
        }
        self.data.clients.statistics.activity = activity;
        let mut should_close = spec.connection_effect == commands::ConnectionEffect::Closes;
        if let Some(client) = self.data.clients.table.get_mut(id) {
            let is_unauthenticated = connection.is_unauthenticated();
            let was_unauthenticated = client.connection.is_unauthenticated();
            client.replace_connection(connection);
            // Close a subscriber that has just authenticated: subscriptions made before
            // authentication would silently miss the messages published through the log.
            should_close |=
                was_unauthenticated && !is_unauthenticated && client.connection.is_subscriber();
            if is_unauthenticated != was_unauthenticated {
                self.connections.set_unauthenticated(id, is_unauthenticated);
            }
        }
        self.data.send_local_reply(now, id, spec, reply);
        if should_close || killed.contains(&id.0) {
            self.data.clients.table.dismiss_after_replies(id);
        }
        if let Some((other, reply)) = unblocked {
            self.data.unblock(ClientId(other), &reply);
        }
        for other in killed.into_iter().map(ClientId).filter(|other| *other != id) {
            self.kill(other);
        }
    }

    /// Closes a connection immediately, without waiting for its replies to be read. Otherwise its
    /// queued requests could be executed at any later time, whenever the client resumes reading.
    pub(super) fn kill(&mut self, id: ClientId) {
        self.data.clients.table.dismiss_now(id);
        self.flush_replies(id);
        self.data.close(id);
        if let Some(socket) = self.connections.sockets.get(&id) {
            socket.abort.notify_one();
        }
    }
}
