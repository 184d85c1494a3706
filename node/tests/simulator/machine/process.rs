//! The node process on a simulated machine: its input, event-loop iterations and output, in virtual
//! time.

use bytes::{Bytes, BytesMut};
use journal::Disk;
use node::data::{self, clients::ClientId};
use node::disk::log_writer::Append;
use node::exchange::Event;
use node::peers::VotingState;
use node::snapshot::{Done, SnapshotTask, verify_checksums};
use node::wire::{Frame, PeerDisks};
use paxos::{Envelope, Message, NodeId, Now, Position};
use store::commands::ConnectionState;
use store::resp::{RequestLimits, RequestParser};

use crate::broken::Broken;
use crate::dispatch;

use super::{Client, Connection, DataIterationResult, IterationResult, Process};

impl Process {
    // ---- input --------------------------------------------------------------------------------

    pub fn receive(&mut self, now: Now, to: NodeId, from: NodeId, frame: &Bytes) {
        self.connections.met(from);
        self.decoder.receive_buffer().extend_from_slice(frame);
        let read = self.decoder.next_frame();
        assert_eq!(self.decoder.receive_buffer().len(), 0, "more than one frame from {from}");
        match read {
            Ok(Some(Frame::Paxos(message))) => {
                self.connections.heard(from, &message);
                if self.state.admits(&message, &self.node.replica) {
                    self.node.received(now, Envelope { from, to, message });
                }
            }
            Ok(Some(Frame::Snapshot(part))) => {
                self.snapshots.received(now, from, part, &self.node.replica, &self.outbox);
            }
            Ok(Some(Frame::Durable { promised, last_slot })) => {
                self.connections.stated(from, VotingState { promised, last_slot });
            }
            Ok(Some(Frame::States(states))) => {
                self.node.receive_states(from, states);
                if self.node.divergence.has_slots_to_send() {
                    self.send_states();
                }
            }
            other => panic!("cannot decode a frame from {from}: {other:?}"),
        }
    }

    fn send_states(&mut self) {
        let states = self.node.take_unsent_states();
        let members = self.node.configuration().members.keys();
        for peer in members.filter(|id| !states.is_empty() && **id != self.node.replica.id()) {
            self.outbox.push(*peer, Frame::States(states.clone()), false);
        }
    }

    /// Handles bytes from a client. The first bytes open its connection.
    pub fn request(&mut self, now: Now, connection: Connection, bytes: &[u8]) {
        let node = &mut self.node;
        let client = self.clients.entry(connection).or_insert_with(|| {
            let state = |id| {
                let address = format!("client:{}", connection.0);
                ConnectionState::new(id, address, "node".to_owned(), true, now.wall_ms)
            };
            let session = node.data.clients.table.open(state);
            self.sessions.insert(session, connection);
            Client { session, parser: RequestParser::default(), unread: BytesMut::new() }
        });
        client.unread.extend_from_slice(bytes);
        self.read_requests(now, connection);
    }

    /// Dispatches the requests received on a connection. Like a real node, it stops reading after a
    /// blocked request.
    fn read_requests(&mut self, now: Now, connection: Connection) {
        let Some(client) = self.clients.get_mut(&connection) else { return };
        let node = &mut self.node;
        let unread = client.unread.split().freeze();
        let limits = RequestLimits::authenticated(1 << 20);
        let mut consumed = 0;
        while node.data.clients.table.has_room(client.session) {
            let parsed = client.parser.parse(&unread[consumed..], &limits);
            let Some(request) = parsed.expect("our clients speak RESP") else { break };
            consumed += request.consumed;
            self.data_is_woken = true;
            let is_read = request.command.name() == b"GET";
            let ballot = node.replica.lease_read_ballot().filter(|_| is_read);
            self.reads_without_lease +=
                u64::from(ballot.is_some_and(|ballot| !node.replica.holds_lease(now, ballot)));
            dispatch::send(&mut node.data, now, client.session, request.command);
        }
        client.unread.extend_from_slice(&unread[consumed..]);
    }

    pub fn knows(&self, connection: Connection) -> bool {
        self.clients.contains_key(&connection)
    }

    pub fn is_blocked(&self, connection: Connection) -> bool {
        self.clients.get(&connection).is_some_and(|it| self.node.data.is_blocked(it.session))
    }

    /// The client has closed its connection.
    pub fn hang_up(&mut self, connection: Connection) {
        if let Some(client) = self.clients.remove(&connection) {
            self.sessions.remove(&client.session);
            self.node.data.close(client.session);
            self.data_is_woken = true;
        }
    }

    pub fn peer_lost(&mut self, now: Now, peer: NodeId) {
        self.connections.closed(peer);
        self.node.disconnected(now, peer);
    }

    pub fn tick(&mut self, now: Now) {
        self.take_from_data(now);
        let state = &self.state;
        let can_accept = self.disk_full_policy.can_accept(state, &self.node.replica, now)
            || self.broken == Some(Broken::SlowDiskTakesPart) && !state.is_full()
            || self.broken == Some(Broken::FullDiskTakesPart) && state.is_full();
        self.node.set_can_accept(can_accept, state.is_full());
        self.node.tick(now);
        self.node.evict();
        let _ = self.shutdown.transfer(&mut self.node, now);
        let journal_bytes = state.written_bytes.load(std::sync::atomic::Ordering::Relaxed);
        if !self.appender.journal.reader().take_corrupt_segments().is_empty() {
            self.snapshots.renew(&self.node.replica);
        }
        let (stale, connections) =
            (std::mem::take(&mut self.connections.stale_peers), &self.connections);
        self.snapshots.note_peers(&self.node, stale, |peer| connections.is_open(peer));
        self.snapshots.tick(now, &mut self.node, &self.outbox, journal_bytes);
        if now.mono_us >= self.next_states_us {
            self.next_states_us = now.mono_us + 100 * crate::MS;
            self.node.ask_for_confirmation();
            self.send_states();
        }
        let VotingState { promised, last_slot } = self.connections.durable;
        for peer in self.connections.due(now) {
            self.outbox.push(peer, Frame::Durable { promised, last_slot }, false);
        }
    }

    /// Returns the time of the next tick, by the same rule as the event loop of a real node.
    pub fn next_tick_us(&self, now: Now) -> u64 {
        let waits = self.is_stopping || self.snapshots.is_under_way();
        if waits { now.mono_us } else { self.node.next_due_us(now) }
    }

    /// The process is told to stop.
    pub fn begin_shutdown(&mut self, now: Now) {
        self.is_stopping = true;
        match self.broken {
            Some(Broken::StopsWithoutTransfer) => self.stops_immediately = true,
            _ => self.shutdown.begin(&mut self.node, now),
        }
    }

    // ---- one event loop iteration -------------------------------------------------------------

    fn take_from_data(&mut self, now: Now) {
        self.node.consensus.take_from_data(now, &mut self.node.data.to_consensus);
    }

    /// Whether a real data thread would wake up now.
    pub fn data_has_work(&self, now: Now) -> bool {
        self.data_is_woken || now.mono_us >= self.node.data.next_due_us(false)
    }

    pub fn run_data_iteration(&mut self, now: Now) -> DataIterationResult {
        let (mut result, mut effects) = (DataIterationResult::default(), data::Effects::default());
        let peers = self.node.replica.peer_views(now).into_iter().filter(|peer| peer.connected);
        self.node.data.profile.connected_peers = peers.map(|peer| peer.node.0).collect();
        let (data, mailbox) = (&mut self.node.data, &mut self.node.consensus.to_data);
        if let Some(served) = self.served.take() {
            data.finish_task(served);
        }
        result.has_installed =
            mailbox.events.iter().any(|event| matches!(event, Event::Install { .. }));
        data.run_iteration(now, mailbox, &mut effects);
        effects.more |= dispatch::resume_deferred(data, now);
        self.served = data.begin_task().map(data::BackgroundTask::run);
        self.data_is_woken = effects.more || self.served.is_some();
        result.is_urgent = data.to_consensus.is_urgent();
        result.counts = std::mem::take(&mut data.counts);
        result.reads_without_lease = std::mem::take(&mut self.reads_without_lease);
        effects.dirty.into_iter().for_each(|session| self.write_out(now, session, &mut result));
        result
    }

    /// Handles all input in the same order as the consensus thread of a real node.
    pub fn run_iteration(&mut self, now: Now) -> IterationResult {
        self.take_from_data(now);
        let mut result = IterationResult::default();
        let synced = self.state.synced();
        if synced > self.synced {
            self.synced = synced;
            self.node.synced(now, synced);
            result.synced = Some(synced);
        }
        self.log_reader.finish(now, &mut self.node);
        let mut effects = std::mem::take(&mut self.effects);
        self.node.consensus.run_iteration(now, &mut effects);
        self.data_is_woken |= std::mem::take(&mut effects.wakes_data);
        for mut envelope in effects.sends.drain(..) {
            self.distort(&mut envelope.message);
            let frame = Frame::Paxos(envelope.message.clone());
            let is_bulk =
                matches!(envelope.message, Message::Chosen { .. } | Message::Forward { .. });
            self.outbox.push(envelope.to, frame, is_bulk);
            result.messages.push(envelope.message);
        }
        result.more = std::mem::take(&mut effects.more);
        result.records = effects.records.clone();
        result.position = effects.position;
        result.records_hash = effects.confirmed.is_some();
        let disks = match effects.has_records() {
            true => self.connections.disks_for_journal(),
            false => PeerDisks::default(),
        };
        if let Some(append) = Append::of(&mut effects, &disks) {
            self.state.add_unsynced(append.len_bytes(), now.mono_us);
            self.appender.enqueue(append);
            if self.broken == Some(Broken::SpeaksBeforeSync) {
                self.node.synced(now, effects.position);
                result.synced = Some(effects.position);
            }
        }
        let (position, remembered) = self.claim;
        if position <= self.synced {
            result.claimed = Some(remembered);
            self.connections.durable = remembered;
            self.claim = (effects.position, VotingState::durable(&self.node.replica));
        }
        for read in effects.journal_reads.drain(..) {
            result.reads_journal = true;
            self.log_reader.begin(read);
        }
        for peer in effects.snapshot_for.drain(..) {
            self.snapshots.offer_to(now, peer, &self.node.replica, &self.outbox);
        }
        effects.notes.iter().for_each(|note| self.shutdown.on_note(&self.node, now, note));
        result.notes.append(&mut effects.notes);
        result.may_exit =
            self.stops_immediately || self.shutdown.is_transfer_wait_over(&self.node, now);
        self.connections.follow(
            now,
            self.node.configuration(),
            self.node.replica.working_leader(now),
        );
        result.is_removed =
            result.notes.iter().any(|note| matches!(note, paxos::Note::Removed { .. }));
        self.node.take_outcomes();
        // A real node exposes these counters on its HTTP endpoints. The simulator adds them to its
        // coverage counters instead.
        result.counts = std::mem::take(&mut self.node.counts);
        result.throttles = self.snapshots.peers_causing_throttle().next().is_some();
        result.frames = std::mem::take(&mut self.outbox.frames.borrow_mut());
        self.effects = effects;
        result
    }

    fn distort(&mut self, message: &mut Message) {
        if let Message::Heartbeat(heartbeat) = message
            && self.broken == Some(Broken::HappyForever)
        {
            self.was_happy_with = heartbeat.working_leader.or(self.was_happy_with);
            heartbeat.working_leader = self.was_happy_with;
        }
    }

    fn write_out(&mut self, now: Now, id: ClientId, result: &mut DataIterationResult) {
        let Some(connection) = self.sessions.get(&id).copied() else { return };
        let Some(session) = self.node.data.clients.table.get_mut(id) else { return };
        let closing = session.is_closing();
        if session.has_unsent() {
            result.replies.push((connection, session.take_replies().into()));
        }
        if closing {
            self.hang_up(connection);
            result.closed.push(connection);
        }
        self.read_requests(now, connection);
    }

    // ---- disk work ----------------------------------------------------------------------------

    /// Verifies the journal segments and snapshots, and starts a repair if any is corrupt. Returns
    /// true if all are intact.
    pub fn scrub(&mut self, snapshots: &dyn Disk) -> bool {
        if self.snapshots.is_renewing() {
            return false;
        }
        let (reader, mut is_intact) = (self.appender.journal.reader(), true);
        for (number, _) in reader.segments() {
            is_intact &= reader.verify(number, &mut drop).is_ok();
        }
        for name in self.snapshots.needed_files() {
            is_intact &= verify_checksums(snapshots, &name, &mut drop).is_ok();
        }
        if !is_intact {
            self.snapshots.renew(&self.node.replica);
        }
        is_intact
    }

    /// Returns true if a snapshot file task is pending.
    pub fn has_file_task(&mut self) -> bool {
        if self.task.is_none() {
            self.task = self.tasks.received.try_recv().ok();
        }
        self.task.is_some()
    }

    /// Returns true if the next task checks a snapshot file before it is sent.
    pub fn is_checking(&self) -> bool {
        matches!(self.task, Some(SnapshotTask::Check { .. }))
    }

    /// Runs the next snapshot file task. The result must be passed to
    /// [`Process::finish_file_task`].
    pub fn run_file_task(&mut self) -> Option<Done> {
        let task = self.task.take()?;
        self.files.work(task)
    }

    /// Passes the result of a file task to the snapshot logic.
    pub fn finish_file_task(&mut self, done: Done) {
        self.tasks.results.send(done).expect("the snapshot logic holds the receiver");
    }

    /// Returns the error if a snapshot fsync has failed. A real node's event loop then exits the
    /// process.
    pub fn disk_failure(&self) -> Option<String> {
        self.snapshots.failure.clone()
    }

    pub fn is_installing(&self) -> bool {
        self.snapshots.is_installing()
    }

    /// Shuts down a process that was told to stop. It first writes and fsyncs all pending records,
    /// as far as disk space allows.
    pub fn finish(&mut self) -> Result<(), journal::Error> {
        // First finish the write in progress, then write the records that are queued after it.
        self.finish_write()?;
        self.appender.append_waiting()?;
        self.finish_write()
    }

    fn finish_write(&mut self) -> Result<(), journal::Error> {
        if (!self.appender.needs_sync() || self.appender.sync()?)
            && let Some(position) = self.appender.settle()?.synced
        {
            self.synced = position;
        }
        Ok(())
    }

    pub fn synced(&self) -> Position {
        self.synced
    }

    /// Returns true if the disk is neither full nor slow, as far as this process can tell.
    pub fn has_good_disk(&self, now: Now) -> bool {
        !self.state.is_full() && self.state.can_write(now.mono_us)
    }

    /// Returns true if no client is waiting for a reply from this process.
    pub fn is_quiet(&self) -> bool {
        self.node.data.pending_count() == 0 && self.node.data.clients.holding_count() == 0
    }
}
