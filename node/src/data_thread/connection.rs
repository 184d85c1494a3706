//! One client connection. Its task reads requests and passes them to the data half. The event loop
//! writes the replies, and the task writes the rest if the socket does not take all of them.

use std::cell::{Cell, RefCell};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use paxos::Now;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep_until};

use super::connection_scheduler::WorkPermit;
use super::connections::ClientSocket;
use super::next_step::{Intake, NextStep, READ_BYTES, SHORT_READ_BYTES, Unparsed, next_step};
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
/// Like `READ_BYTES`, for the heartbeats of a gateway. It is enough for one of them in a record of TLS.
const HEARTBEAT_READ_BYTES: usize = 64;
/// A client that has not logged in is disconnected after this time without a complete request. A
/// client of Redis Sentinel, which never logs in, stays connected as long as it asks often enough, or
/// has subscribed.
const UNAUTHENTICATED_IDLE_MAX: Duration = Duration::from_secs(60);
/// Time between two checks of an unauthenticated client, or of a client that leaves replies unread.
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
/// turn of an unauthenticated client. So a flood of connections cannot keep other clients waiting.
async fn welcome_waiting(
    handle: &Rc<Handle>,
    listener: &TcpListener,
    first: (TcpStream, SocketAddr),
) {
    let is_open = handle.thread.borrow().data.profile.is_open;
    let _pass = match is_open {
        true => handle.scheduler.enter().await,
        false => handle.scheduler.enter_as_unauthenticated(&Default::default()).await,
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
    let transport = Transport::new(thread.tls.is_some());
    let connection = thread.connections.open(id, stream, peer.ip(), transport, !open);
    drop(thread);
    let handle = Rc::clone(handle);
    tokio::task::spawn_local(async move {
        let until_closed = async {
            let ended_here = Task::new(&handle, id, &connection).serve().await.is_ok();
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

/// The state of the task that serves one client.
struct Task<'a> {
    handle: &'a Rc<Handle>,
    id: ClientId,
    connection: &'a ClientSocket,
    parser: RequestParser,
    /// The received bytes that are not passed on yet.
    rest: BytesMut,
    /// True if `parse_requests` has stopped early, so that `rest` may hold complete requests.
    has_requests: bool,
    /// True if the client has closed its sending side behind the requests in `rest`.
    has_sent_all: bool,
    /// True if a login has arrived with the connection. It is read before the next connections are
    /// accepted. Otherwise clients could not log in fast enough, and would displace each other.
    is_early: bool,
    next_heartbeat_at: Cell<Instant>,
}

impl<'a> Task<'a> {
    fn new(handle: &'a Rc<Handle>, id: ClientId, connection: &'a ClientSocket) -> Task<'a> {
        Task {
            handle,
            id,
            connection,
            parser: RequestParser::default(),
            rest: BytesMut::new(),
            has_requests: false,
            has_sent_all: false,
            is_early: rustix::io::ioctl_fionread(&connection.stream).is_ok_and(|bytes| bytes > 0),
            next_heartbeat_at: Cell::new(Instant::now()),
        }
    }

    /// Succeeds when all replies are sent, and the caller has to close the connection. Fails if the
    /// connection was lost or has timed out.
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
                    let _pass = self.wait_for_turn(is_unauthenticated).await;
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

    /// Returns `None` after the last reply.
    fn next_step(&self) -> io::Result<Option<NextStep>> {
        let data = &self.handle.thread.borrow().data;
        let client = data.clients.table.get(self.id).ok_or(ErrorKind::NotConnected)?;
        let unparsed = Unparsed {
            bytes: self.rest.len(),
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

    fn is_heartbeat(&self) -> bool {
        self.handle.thread.borrow().connections.is_heartbeat(self.id)
    }

    async fn wait_for_turn(&self, is_unauthenticated: bool) -> WorkPermit<'a> {
        let scheduler = &self.handle.scheduler;
        match is_unauthenticated {
            true if self.is_heartbeat() => {
                scheduler.enter_as_heartbeat(&self.next_heartbeat_at).await
            }
            true if self.is_early => scheduler.enter_as_unauthenticated(&Default::default()).await,
            true => scheduler.enter_as_unauthenticated(&self.connection.turns).await,
            false => scheduler.enter_as_user(self.connection.last_requests.get()).await,
        }
    }

    async fn receive(&mut self, intake: Intake, is_unauthenticated: bool) -> io::Result<()> {
        let mut pass = self.wait_for_turn(is_unauthenticated).await;
        let outcome = match intake {
            Intake::Parse => {
                self.parse(&[]);
                Ok(())
            }
            Intake::Read => self.read(&mut pass, is_unauthenticated),
            Intake::ReadAhead => self.read_ahead(),
            Intake::Pause => Ok(()),
        };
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
        let Task { handle, id, connection, parser, rest, .. } = self;
        self.has_requests = parse_requests(handle, *id, connection, parser, rest, bytes);
    }

    fn read(&mut self, pass: &mut WorkPermit<'_>, is_unauthenticated: bool) -> io::Result<()> {
        let Task { handle, id, connection, .. } = *self;
        let ClientSocket { stream, transport, .. } = connection;
        // Other connections may have reached the memory limit while this task waited for its turn.
        if !handle.thread.borrow().data.clients.table.has_room(id) {
            return Ok(());
        }
        self.is_early = false;
        if transport.is_in_handshake() {
            pass.use_for_handshake();
        }
        if transport.is_undecided()
            && !handle.thread.borrow_mut().choose_transport(id, connection)?
        {
            handle.mailboxes.wake_data.notify_one();
            return Ok(());
        }
        // A long read would let each modest client exceed the memory limit by much.
        let is_at_limit = handle.thread.borrow().data.clients.table.limits_reading(id);
        let read_bytes = match (is_unauthenticated, is_at_limit) {
            (true, _) if self.is_heartbeat() => HEARTBEAT_READ_BYTES,
            (true, _) => SHORT_READ_BYTES,
            (false, true) => self.parser.lacking_bytes().clamp(SHORT_READ_BYTES, READ_BYTES),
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

    /// Keeps requests in `rest` that the node cannot begin yet.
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
                self.rest.extend_from_slice(&bytes[..count]);
                data.clients.statistics.activity.totals.received_bytes += count as u64;
                data.clients
                    .table
                    .received(self.id, self.rest.len() + self.parser.released_bytes());
            }
        }
        self.has_requests = !self.rest.is_empty();
        Ok(())
    }

    /// Called when the client has closed its sending side. The client may still read, as `nc -N` does,
    /// so close the connection only when all replies are sent.
    fn end_input(&mut self) {
        self.parser = RequestParser::default();
        self.rest = BytesMut::new();
        let clients = &mut self.handle.thread.borrow_mut().data.clients.table;
        clients.received(self.id, 0);
        clients.announced(self.id, 0);
        clients.close_after_replies(self.id);
        self.handle.mailboxes.wake_data.notify_one();
    }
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
    thread.data.clients.statistics.activity.totals.received_bytes += bytes.len() as u64;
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
                    thread.data.has_more_input = consumed < buffer.len();
                    thread.command(now, id, request.command);
                    thread.data.has_more_input = false;
                }
                stops = handle.scheduler.is_over() || !thread.data.clients.table.has_room(id);
                // Requests after a `QUIT` are not executed.
                if thread.data.clients.table.get(id).is_none_or(Client::is_ending) {
                    consumed = buffer.len();
                    break;
                }
            }
            Err(error) => {
                if let ProtocolError::TooLong(_) = error {
                    thread.data.clients.statistics.count_refusal(store::Limit::Size);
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
    thread.data.clients.table.received(id, rest.len() + parser.released_bytes());
    thread.data.clients.table.announced(id, parser.lacking_bytes());
    let requests = thread.connections.commands - commands_before;
    if requests > 0 {
        connection.last_requests.set(requests as u32);
        connection.last_request_at.set(Instant::now());
        if thread.data.clients.table.get(id).is_some_and(|client| client.is_heartbeat) {
            thread.connections.note_heartbeat(id);
        }
        if thread.stopping_since_us.is_some() {
            close_if_all_is_read(&mut thread.data.clients.table, id, connection);
        }
    }
    handle.mailboxes.wake_data.notify_one();
    stops && !rest.is_empty()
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
        let Some(client) = self.data.clients.table.get(id) else { return };
        let mut connection = client.copy_connection();
        let mut activity = std::mem::take(&mut self.data.clients.statistics.activity);
        let view = NodeView { thread: self, client_id: id, now };
        let mut context = CommandContext::new(&mut connection, &view, &mut activity);
        let reply: Reply = commands::answer(spec, &mut context, command);
        let CommandContext { killed, unblocked, has_failed_login, .. } = context;
        if has_failed_login {
            self.data.counts.failed_logins += 1;
            self.connections.log_failed_login(id);
        }
        self.data.clients.statistics.activity = activity;
        let mut closes = spec.connection_effect == commands::ConnectionEffect::Closes;
        if let Some(client) = self.data.clients.table.get_mut(id) {
            let is_unauthenticated = connection.is_unauthenticated();
            let was_unauthenticated = client.connection.is_unauthenticated();
            client.replace_connection(connection);
            // The subscriptions of an unauthenticated client would miss the messages of the log in silence.
            closes |=
                was_unauthenticated && !is_unauthenticated && client.connection.is_subscriber();
            if is_unauthenticated != was_unauthenticated {
                self.connections.set_unauthenticated(id, is_unauthenticated);
            }
        }
        self.data.answered(now, id, spec, reply);
        if closes || killed.contains(&id.0) {
            self.data.clients.table.dismiss_after_replies(id);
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
        self.data.clients.table.dismiss_now(id);
        self.flush_replies(id);
        self.data.close(id);
        if let Some(socket) = self.connections.sockets.get(&id) {
            socket.ends_now.notify_one();
        }
    }
}
