//! The single-threaded event loop that moves bytes between the sockets and the [`Gateway`].
//!
//! Each iteration services ready sockets (`turns.rs`), with one bounded read and one bounded write
//! each. If a read produces requests or replies for other sockets, they are written immediately.
//! Timer ticks run only between iterations, and each iteration reads the heartbeat replies. Load on
//! the gateway therefore never makes a node look unresponsive.

mod lifecycle;

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use gateway_core::{
    Gateway, Introduction, MULTICASTS_MAX, Output, SHARED_UPSTREAMS_MAX, Settings, Socket, TICK_US,
};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use rustc_hash::FxHashMap;

use crate::connection::{Buffers, Connection};
use crate::listener::{Listener, Stream};
use crate::memory::{self, Trimmer};
use crate::misconfiguration::{Misconfiguration, OwnAddress};
use crate::new_upstreams::NewUpstreams;
use crate::options::{Options, Update};
use crate::os;
use crate::report::Report;
use crate::resolver::Resolver;
use crate::spare_upstreams::SpareUpstreams;
use crate::turns::Turns;

const RELEASE: [&str; 3] = [
    env!("CARGO_PKG_VERSION_MAJOR"),
    env!("CARGO_PKG_VERSION_MINOR"),
    env!("CARGO_PKG_VERSION_PATCH"),
];
const LISTENER: Token = Token(usize::MAX);
const EVENTS_MAX: usize = 32 << 10;
/// File descriptors reserved for shared and multicast connections, heartbeats, rejected clients,
/// HTTP and DNS.
const RESERVED_FILES: usize = SHARED_UPSTREAMS_MAX + MULTICASTS_MAX + 120;
/// The part of [`RESERVED_FILES`] that commands such as `CLIENT LIST` can use at the client limit.
const BROADCAST_FILES: usize = 32;
/// Timeout for connecting to a node, and the interval between liveness checks of that connection.
const CHECK_TICKS: u64 = 20;
/// A [`Peer::Closed`] is removed once its replies are delivered and the client has sent nothing for
/// this long.
const QUIET_TICKS: u64 = 3;
/// A closed client is removed after this long even if it is still sending. It then gets a TCP
/// reset.
const CLOSED_TICKS_MAX: u64 = 100;
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A request from another thread. The event loop handles it between ticks.
pub(crate) enum ControlRequest {
    Update(Update),
    Accept,
    Drain,
}

pub(crate) struct EventLoop {
    gateway: Gateway,
    report: Report,
    poll: Poll,
    /// Empty while the gateway is draining or stopping.
    listeners: Vec<Listener>,
    /// False until [`ControlRequest::Accept`].
    may_accept: bool,
    own_address: SocketAddr,
    has_new_clients: bool,
    entries: FxHashMap<Socket, Entry>,
    /// The sockets that are waiting to be serviced.
    turns: Turns,
    /// Heartbeat connections that are waiting for DNS, with their `host:port`.
    unresolved: FxHashMap<Socket, String>,
    resolver: Resolver,
    new_upstreams: NewUpstreams,
    spare_upstreams: SpareUpstreams,
    tls: Option<Arc<rustls::ClientConfig>>,
    buffers: Buffers,
    trimmer: Trimmer,
    /// Number of client entries, open or closed (everything except [`Peer::Node`]).
    client_count: usize,
    client_count_max: usize,
    started_at: Instant,
    now_us: u64,
    tick: u64,
}

struct Entry {
    connection: Connection,
    peer: Peer,
    is_queued: bool,
    /// When [`EventLoop::check`] next runs for this socket.
    check_at_tick: u64,
}

enum Peer {
    Client,
    /// A client that the gateway has closed. Any further input is read and discarded, because
    /// unread input would cause a TCP reset and the client could lose its last replies.
    Closed {
        at_tick: u64,
    },
    Node {
        address: String,
    },
}

impl EventLoop {
    pub(crate) fn new(
        options: Options,
        listeners: Vec<Listener>,
        own_address: SocketAddr,
        report: Report,
    ) -> io::Result<EventLoop> {
        let poll = Poll::new()?;
        for listener in &listeners {
            let source = &mut SourceFd(&listener.as_raw_fd());
            poll.registry().register(source, LISTENER, Interest::READABLE)?;
        }
        let secret = ring::rand::generate(&ring::rand::SystemRandom::new())
            .map_err(|_| io::Error::other("cannot get random numbers from the operating system"))?;
        let settings = Settings {
            seeds: options.seeds,
            hold_us: u64::try_from(options.hold.as_micros()).unwrap_or(u64::MAX),
            memory_bytes_max: options.memory_bytes_max,
            secret: u128::from_le_bytes(secret.expose()),
        };
        let mut gateway = Gateway::new(settings);
        gateway.introduce_as(Introduction {
            release: RELEASE.map(|number| number.parse().expect("cargo checks the version")),
            is_installed: options.cluster_name.is_some(),
        });
        Ok(EventLoop {
            gateway,
            report,
            poll,
            own_address,
            listeners,
            may_accept: false,
            has_new_clients: false,
            entries: FxHashMap::default(),
            turns: Turns::default(),
            unresolved: FxHashMap::default(),
            resolver: Resolver::new(options.routes),
            new_upstreams: NewUpstreams::default(),
            spare_upstreams: SpareUpstreams::default(),
            tls: options.tls,
            buffers: Buffers::default(),
            trimmer: Trimmer::new(options.memory_bytes_max, options.trim_memory),
            client_count: 0,
            // Each client needs a second file descriptor for its upstream connection.
            client_count_max: (os::raise_file_limit().saturating_sub(RESERVED_FILES) / 2)
                .min(memory::client_count_max(options.memory_bytes_max)),
            started_at: Instant::now(),
            now_us: 0,
            tick: 0,
        })
    }

    /// Runs until `must_stop` is set, the seeds' first replies reveal a misconfiguration, or the
    /// last client of a draining gateway disconnects.
    pub(crate) fn run(
        mut self,
        must_stop: &AtomicBool,
        requests: &Receiver<ControlRequest>,
    ) -> Result<(), Vec<Misconfiguration>> {
        self.gateway.limit_descriptors(2 * self.client_count_max + BROADCAST_FILES);
        tracing::info!(
            clients_max = self.client_count_max,
            "listening for clients at {}",
            self.own_address
        );
        let mut events = Events::with_capacity(EVENTS_MAX);
        while !must_stop.load(Relaxed) && (!self.listeners.is_empty() || self.has_clients()) {
            self.run_one_tick(&mut events);
            self.report.check_seeds(&self.gateway)?;
            for request in requests.try_iter() {
                match request {
                    ControlRequest::Update(Update { seeds, tls }) => {
                        self.gateway.set_seeds(seeds);
                        self.tls = tls;
                        self.spare_upstreams.close_all();
                    }
                    ControlRequest::Accept => self.may_accept = true,
                    ControlRequest::Drain => self.close_listeners(),
                }
            }
        }

        self.close_listeners();
        self.report.begin_stop(&self.gateway);
        self.gateway.stop();
        let deadline = Instant::now() + STOP_TIMEOUT;
        while self.has_clients() && Instant::now() < deadline {
            self.run_one_tick(&mut events);
        }
        self.report.end_stop(&self.gateway);
        Ok(())
    }

    fn has_clients(&self) -> bool {
        self.client_count + self.gateway.stats().client_count > 0
    }

    fn close_listeners(&mut self) {
        for listener in self.listeners.drain(..) {
            // Deregister explicitly: closing a listener that another process shares does not stop
            // its events.
            let _ = self.poll.registry().deregister(&mut SourceFd(&listener.as_raw_fd()));
        }
    }

    /// Runs one timer tick, then handles socket events until the next tick is due.
    fn run_one_tick(&mut self, events: &mut Events) {
        self.tick();
        let end_us = self.read_clock() + TICK_US;
        while self.now_us < end_us {
            self.gateway.flush();
            self.process_outputs();
            while let Some((upstream, address)) = self.new_upstreams.take_next() {
                self.connect(upstream, address);
                self.process_outputs();
            }
            let has_work =
                self.has_new_clients || !self.turns.is_empty() || self.gateway.needs_flush();
            self.wait(events, if has_work { 0 } else { end_us - self.now_us });
            if self.has_new_clients {
                self.has_new_clients = false;
                for index in 0..self.listeners.len() {
                    self.has_new_clients |= self.accept_some(index);
                }
            }
            let (mut iteration, started_at) =
                (self.turns.begin_iteration(self.now_us), self.started_at);
            let read_clock = || started_at.elapsed().as_micros() as u64;
            while let Some(socket) = self.turns.take_next(&mut iteration, read_clock) {
                self.service_socket(socket);
            }
            self.process_outputs();
            self.read_clock();
        }
    }

    fn read_clock(&mut self) -> u64 {
        self.now_us = self.started_at.elapsed().as_micros() as u64;
        self.now_us
    }

    fn wait(&mut self, events: &mut Events, timeout_us: u64) {
        if let Err(error) = self.poll.poll(events, Some(Duration::from_micros(timeout_us))) {
            assert_eq!(error.kind(), ErrorKind::Interrupted, "cannot poll the sockets: {error}");
        }
        self.read_clock();
        for event in &*events {
            self.has_new_clients |= event.token() == LISTENER;
            let socket = Socket(event.token().0 as u64);
            let Some(entry) = self.entries.get_mut(&socket) else { continue };
            entry.connection.update_readiness(event);
            // Handle a client's socket error here if we are not about to read from that socket.
            // Otherwise only a read would reveal the error, and the gateway might never notice it.
            let will_read = entry.connection.can_read() && self.gateway.may_read(socket);
            if event.is_read_closed() && matches!(entry.peer, Peer::Client) {
                self.gateway.on_leaving(socket);
            }
            if event.is_error() && !will_read && matches!(entry.peer, Peer::Client) {
                self.fail(socket, &ErrorKind::ConnectionReset.into());
            } else if entry.connection.can_read() && (!will_read || entry.is_queued) {
                self.measure(socket);
            }
            self.enqueue(socket);
        }
    }

    fn tick(&mut self) {
        self.tick += 1;
        self.spare_upstreams.close_old(self.tick);
        for (socket, address) in std::mem::take(&mut self.unresolved) {
            self.connect(socket, address);
        }
        for socket in self.sockets_where(|entry| entry.check_at_tick <= self.tick) {
            self.check(socket);
        }
        for socket in self.sockets_where(|entry| entry.connection.may_use_kernel_memory()) {
            self.measure(socket);
        }
        self.report.note_durations(self.gateway.durations_us());
        self.gateway.tick(self.now_us);
        self.process_outputs();
        self.resolver
            .retain(|address| self.gateway.conditions().any(|(known, _)| known == address));
        self.report.tick(&mut self.gateway, self.client_count >= self.client_count_max);
        // Retry accepting, because there will be no new event for the connections that
        // `accept_some` left in the backlog.
        self.has_new_clients = true;
    }

    fn sockets_where(&self, is_wanted: impl Fn(&Entry) -> bool) -> Vec<Socket> {
        let wanted = self.entries.iter().filter(|(_, entry)| is_wanted(entry));
        wanted.map(|(socket, _)| *socket).collect()
    }

    fn connect(&mut self, socket: Socket, address: String) {
        if let Err(error) = self.try_connect(socket, &address) {
            self.report.connection_failed(&address, self.gateway.is_heartbeat(socket), &error);
            self.fail(socket, &error);
        }
    }

    fn try_connect(&mut self, socket: Socket, address: &str) -> io::Result<()> {
        let previous = self.resolver.current_address(address);
        let chosen = if self.gateway.is_probe(socket) {
            let is_failing = self.gateway.probe_failures().any(|(failing, _)| failing == address);
            self.resolver.choose_for_probe(address, is_failing)?
        } else if self.gateway.is_heartbeat(socket) {
            self.resolver.choose(address)?
        } else {
            previous
        };
        let Some(target) = chosen else {
            self.unresolved.insert(socket, address.to_owned());
            return Ok(());
        };
        if chosen != previous {
            self.spare_upstreams.close_all();
            let uses_old_address = |entry: &Entry| matches!(&entry.peer, Peer::Node { address: peer_address } if peer_address == address);
            for upstream in self.sockets_where(uses_old_address) {
                self.fail(
                    upstream,
                    &io::Error::other("its name now resolves to a different address"),
                );
            }
        }
        if os::reaches_listener(target, self.own_address) {
            return Err(io::Error::other(OwnAddress));
        }
        let peer = Peer::Node { address: address.to_owned() };
        if !self.gateway.is_heartbeat(socket)
            && let Some(spare) = self.spare_upstreams.take(address, &mut self.buffers)
        {
            return self.add(socket, spare, peer);
        }
        let mut connection = Connection::new(Stream::Tcp(os::connect(target)?));
        if let Some(config) = &self.tls {
            connection.encrypt(config, address)?;
        }
        self.add(socket, connection, peer)
    }

    fn add(&mut self, socket: Socket, connection: Connection, peer: Peer) -> io::Result<()> {
        let interests = Interest::READABLE | Interest::WRITABLE;
        let source = &mut SourceFd(&connection.stream().as_raw_fd());
        self.poll.registry().register(source, Token(socket.0 as usize), interests)?;
        let check_at_tick = self.tick + CHECK_TICKS;
        self.entries.insert(socket, Entry { connection, peer, is_queued: false, check_at_tick });
        Ok(())
    }

    /// Queues the socket for servicing if it can be read or written.
    fn enqueue(&mut self, socket: Socket) {
        let Some(entry) = self.entries.get_mut(&socket).filter(|it| !it.is_queued) else { return };
        if entry.must_read(socket, &self.gateway)
            || entry.connection.can_write(self.gateway.unsent(socket))
        {
            entry.is_queued = true;
            let is_bulk = (entry.connection.is_streaming() && !self.gateway.is_heartbeat(socket))
                || self.gateway.carries_only_messages(socket);
            self.turns.add(socket, is_bulk);
        }
    }

    fn service_socket(&mut self, socket: Socket) {
        let Some(entry) = self.entries.get_mut(&socket) else { return };
        entry.is_queued = false;
        if entry.must_read(socket, &self.gateway) {
            match (&entry.peer, entry.connection.read(&mut self.buffers)) {
                (_, Err(error)) => self.fail(socket, &error),
                (Peer::Closed { .. }, Ok(None)) => self.remove(socket),
                (Peer::Closed { at_tick }, Ok(Some(_))) => {
                    entry.check_at_tick = (self.tick + QUIET_TICKS).min(at_tick + CLOSED_TICKS_MAX);
                }
                (_, Ok(None)) => self.gateway.on_eof(self.now_us, socket),
                (_, Ok(Some([]))) => {}
                (_, Ok(Some(bytes))) => {
                    self.new_upstreams.forget(socket);
                    if self.gateway.is_heartbeat(socket) && entry.connection.has_retransmitted() {
                        self.gateway.on_retransmission(socket);
                    }
                    self.gateway.on_received(self.now_us, socket, bytes);
                }
            }
        }
        self.write(socket);
        self.process_outputs();
    }

    fn write(&mut self, socket: Socket) {
        let Some(entry) = self.entries.get_mut(&socket) else { return };
        let unsent = self.gateway.unsent(socket);
        let written = entry.connection.can_write(unsent).then(|| entry.connection.write(unsent));
        let is_node = matches!(entry.peer, Peer::Node { .. });
        // Measure first, because the gateway forgets a closing client once nothing is left to send.
        if entry.connection.has_transferred_much() {
            self.measure(socket);
        }
        match written {
            Some(Ok(count)) => self.gateway.on_sent(socket, count),
            // Ignore a node's error, because its last frames may explain why it closed the
            // connection. Subsequent reads return those frames and then EOF.
            Some(Err(error)) if !is_node => self.fail(socket, &error),
            Some(Err(_)) | None => {}
        }
        self.enqueue(socket);
    }

    /// Tells the gateway how much memory the socket uses in the kernel.
    fn measure(&mut self, socket: Socket) {
        let Some(Entry { connection, .. }) = self.entries.get_mut(&socket) else { return };
        if self.gateway.is_open(socket) && connection.measure() {
            self.gateway.on_queued(socket, connection.queued());
        }
    }

    fn process_outputs(&mut self) {
        self.trimmer.note_allocated(self.gateway.allocated_bytes());
        while let Some(output) = self.gateway.next_output() {
            match output {
                Output::Connect { socket, address } => match self.gateway.is_heartbeat(socket) {
                    true => self.connect(socket, address),
                    false => {
                        self.new_upstreams.add(socket, address, self.gateway.is_urgent(socket))
                    }
                },
                Output::Write(socket) if self.gateway.carries_only_messages(socket) => {
                    self.enqueue(socket);
                }
                Output::Write(socket) => self.write(socket),
                Output::Read(socket) => self.enqueue(socket),
                Output::Close(socket) => self.close(socket),
                Output::Release(socket) => self.release(socket),
                Output::Event(event) => self.report.record_event(event),
            }
        }
    }

    fn fail(&mut self, socket: Socket, error: &io::Error) {
        if let Some(Entry { peer: Peer::Node { address }, .. }) = self.entries.get(&socket) {
            self.report.connection_failed(address, self.gateway.is_heartbeat(socket), error);
        }
        self.remove(socket);
        if error.kind() == ErrorKind::ConnectionRefused {
            self.gateway.on_refusal(socket);
        }
        self.gateway.on_error(self.now_us, socket, &certificate::explain_io(error));
    }
}

impl Entry {
    fn must_read(&self, socket: Socket, gateway: &Gateway) -> bool {
        self.connection.can_read()
            && (gateway.may_read(socket) || matches!(self.peer, Peer::Closed { .. }))
    }
}
