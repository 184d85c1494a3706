//! Applies the log commands for the sessions of gateways. `resp::gateway` has the protocol.
//!
//! Each command of a chunk is a request of its own, as if a direct client had sent it. But all nodes execute
//! the reads too, and keep the replies (`kept_replies.rs`). All nodes must end a chunk at the same command.
//! So a change of these rules needs a new store version.

use monitoring::crash::Position;
use paxos::NodeId;
use rules::rule;
use store::activity::CallLog;
use store::commands::{self, Answered};
use store::resp::gateway::{ChunkId, Frame};
use store::resp::{Command, Reply};
use store::{Applying, CHUNK_LIMITS, Settled};

use super::batching::BatchedRequest;
use super::blocking::NULL_BYTES_MAX;
use super::clients::{NOBODY, RequestId};
use super::{Data, kept_replies};
use crate::log::batch::Mode;
use crate::log::session_command::{ChunkBody, ChunkHead, SessionAction};
use crate::os::crash;
use crate::status::metrics::Op;

/// The store loads the keys of this many commands together.
pub(super) const PREFETCHED: usize = 32;

/// Where a log command comes from.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) applying: Applying,
    pub(super) position: Position,
    pub(super) wall_ms: u64,
    pub(super) node: NodeId,
    pub(super) mode: Mode,
    /// `None` if this process has not sent the command.
    pub(super) request: Option<&'a BatchedRequest>,
}

/// A chunk while it is executed.
struct Progress {
    head: ChunkHead,
    /// `None` if the frames are too long to keep.
    frames: Option<Vec<u8>>,
    reply_bytes: usize,
    write_steps: usize,
    read_steps: usize,
}

impl Source<'_> {
    fn id(&self) -> RequestId {
        self.request.map_or(NOBODY, |request| request.id)
    }

    fn other_node(&self) -> Option<NodeId> {
        self.request.is_none().then_some(self.node)
    }
}

impl Data {
    pub(super) fn apply_session_action(
        &mut self,
        source: &Source<'_>,
        action: SessionAction,
        command: Command<'_>,
    ) {
        let id = source.id();
        match action {
            SessionAction::Open(session) => match self.store.open_session(session) {
                Ok(()) => self.clients.complete_with_end(id),
                Err(error) => self.clients.complete(id, &Reply::error(error.to_string())),
            },
            SessionAction::Chunk(head) => match ChunkBody::read(command) {
                Some(body) => self.apply_chunk(source, head, &body),
                None => self.clients.complete_with_end(id),
            },
            SessionAction::Settle(chunk) => self.settle(id, chunk),
            SessionAction::Clear => self.store.clear_sessions(),
        }
    }

    fn settle(&mut self, id: RequestId, chunk: ChunkId) {
        match (self.store.settle_chunk(chunk), self.kept_replies.get(chunk)) {
            (Settled::Executed, Some(frames)) => self.clients.send_kept(id, frames),
            (Settled::Void, _) => self.kept_replies.forget(chunk.session),
            (Settled::Executed, None) | (Settled::Unknown, _) => {
                return self.clients.complete_frame(id, &Frame::Unknown);
            }
        }
        self.clients.complete_with_end(id);
    }

    fn apply_chunk(&mut self, source: &Source<'_>, head: ChunkHead, body: &ChunkBody<'_>) {
        if !self.store.accepts_chunk(head.id) {
            // A void pop has had its turn. So the other nodes need not wait for it.
            let pop = (source.mode.db, body.first);
            self.blocking.note_turn(&self.store, source.other_node(), pop, usize::MAX);
            return self.clients.complete_with_end(source.id());
        }
        let frames = Some(Vec::new());
        let mut progress = Progress { head, frames, reply_bytes: 0, write_steps: 0, read_steps: 0 };
        if !self.write_in_chunk(source, &mut progress, body.first, &body.answered) {
            assert!(
                progress.frames.as_ref().is_some_and(Vec::is_empty),
                "{:?} sleeps and may be executed again, but it already has a reply",
                head.id
            );
            return rule!(
                EmptyAttemptKeepsItsNumber,
                (),
                instead_of = self.store.note_executed_chunk(head.id)
            );
        }
        self.store.note_executed_chunk(head.id);
        let mut ahead = body.further();
        for (index, command) in body.further().enumerate() {
            if index.is_multiple_of(PREFETCHED) && self.store.gains_from_prefetch() {
                self.store.prefetch(ahead.by_ref().take(PREFETCHED).map(|it| (source.mode.db, it)));
            }
            if !self.continue_chunk(source, &mut progress, command) {
                break;
            }
        }
        assert!(
            progress.frames.as_ref().is_none_or(|frames| !frames.is_empty()),
            "{:?} was executed but has no reply, so its gateway would send it again",
            head.id
        );
        match progress.frames {
            Some(frames) => self.kept_replies.keep(head.id, frames, &self.clients),
            None => self.kept_replies.forget(head.id.session),
        }
        // No limit counts a long reply that stays in the writer.
        self.reply.truncate(0);
        self.clients.complete_with_end(source.id());
    }

    /// Executes a further command. Returns false if the chunk ends before it.
    fn continue_chunk(
        &mut self,
        source: &Source<'_>,
        progress: &mut Progress,
        command: Command<'_>,
    ) -> bool {
        if progress.reply_bytes >= CHUNK_LIMITS.reply_bytes_max
            || progress.write_steps >= CHUNK_LIMITS.write_steps_max
        {
            return false;
        }
        match commands::check(command).ok().filter(|spec| spec.since <= self.store.version()) {
            Some(spec) if spec.is_write() => self.write_in_chunk(source, progress, command, &[]),
            Some(spec) if spec.is_read() => self.read_in_chunk(source, progress, command),
            _ => false,
        }
    }

    /// Returns false if a blocking command has found nothing, and sleeps again.
    fn write_in_chunk(
        &mut self,
        source: &Source<'_>,
        progress: &mut Progress,
        command: Command<'_>,
        answered: &[Answered],
    ) -> bool {
        let _recorded = crash::Applying::begin(source.position, source.wall_ms, command.name());
        let (id, mode) = (source.id(), source.mode);
        let kept_bytes = kept_replies::bytes_max(&self.clients).max(NULL_BYTES_MAX);
        self.reply.restart(
            mode.protocol,
            kept_bytes.max(self.clients.room_for_reply_bytes(id.client_id)),
        );
        let log = self.trackers.call_log_for(&self.clients, id);
        let write = (mode.sender(), command);
        let cost =
            self.store.apply_command(source.applying, write, answered, &log, &mut self.reply);
        progress.write_steps += cost.steps;
        let reply_bytes = self.reply.len_bytes();
        self.blocking.note_turn(&self.store, source.other_node(), (mode.db, command), reply_bytes);
        if let Some(request) = source.request {
            self.note_own_write(request, source.applying.slot);
        }
        let sleeps =
            progress.head.may_sleep && reply_bytes <= NULL_BYTES_MAX && self.reply.is_null();
        if sleeps {
            self.blocking.sleep(&mut self.clients, &self.store, id);
            self.choose_recording();
        } else {
            self.answer_in_chunk(source, progress, Op::Write, log);
        }
        self.pass_on_changes(source.request.map(|request| request.id.client_id));
        !sleeps
    }

    /// Returns false if the read is too long. An earlier write has then changed its data since its trial.
    fn read_in_chunk(
        &mut self,
        source: &Source<'_>,
        progress: &mut Progress,
        command: Command<'_>,
    ) -> bool {
        let _recorded = crash::Applying::begin(source.position, source.wall_ms, command.name());
        let reading = self.store.begin_logged_read(source.applying);
        self.reply.restart(source.mode.protocol, CHUNK_LIMITS.read_bytes_max);
        let log = self.trackers.call_log_for(&self.clients, source.id());
        let (read, steps_max) =
            ((source.mode.sender(), command), CHUNK_LIMITS.read_steps_max - progress.read_steps);
        match self.store.read_command(reading, read, steps_max, &log, &mut self.reply) {
            Ok(steps) if self.reply.is_complete() => progress.read_steps += steps,
            _ => return false,
        }
        self.counts.reads_served += u64::from(source.request.is_some());
        self.answer_in_chunk(source, progress, Op::Read, log);
        true
    }

    /// Keeps the current reply, and sends it if the client is here.
    fn answer_in_chunk(
        &mut self,
        source: &Source<'_>,
        progress: &mut Progress,
        op: Op,
        mut log: CallLog,
    ) {
        progress.reply_bytes += self.reply.len_bytes();
        if progress.reply_bytes > kept_replies::bytes_max(&self.clients) {
            progress.frames = None;
        }
        if let Some(frames) = &mut progress.frames {
            let reply = if progress.head.is_muted { b"" } else { self.reply.in_one_piece() };
            // The header needs no allocation of its own.
            frames.reserve(size_of::<u64>() + reply.len());
            Frame::Executed(reply).put(frames);
        }
        // As for a direct client, only its own node counts a read.
        if source.request.is_none() && matches!(op, Op::Read) {
            return;
        }
        let (id, read_keys) = (source.id(), log.take_read_keys());
        self.count_execution(source.node, id, log);
        self.clients.send_executed(id, op, &mut self.reply);
        if let Some(keys) = read_keys {
            self.trackers.track(&mut self.clients, id.client_id, &keys, None);
        }
    }
}
