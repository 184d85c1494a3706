//! Decides which of the *further commands* in a gateway's chunk (those pipelined after its first
//! command) enter the log together with the first command.
//!
//! The chunk ends before any command that the regular path would hold or reject, or would not add
//! to a batch at all. The gateway then resends that command. As a result, rejections and hold
//! reasons need no chunk-specific variants.

use rules::rule;
use store::apply::{ChunkHead, ChunkKind};
use store::commands::{Block, BlockReader, BlockingCall};
use store::resp::{Command, CommandBuf, put_word};

use super::Router;
use crate::data::batching::{STEPS_MAX, argument_steps};
use crate::data::clients::{Client, Growth, Queue, RequestId};
use crate::log::batch::Mode;

/// The header and the further commands that are logged along with a chunk's first command. For a
/// direct client's write, `further` is empty.
#[derive(Default)]
pub(in crate::data) struct ChunkPlan {
    /// The leading arguments of the log command, which come before the chunk's first command.
    pub(in crate::data) head: CommandBuf,
    pub(in crate::data) further: Cost,
}

/// The estimated cost of a group of commands.
#[derive(Default)]
pub(in crate::data) struct Cost {
    /// The number of commands. A transaction counts as one.
    pub(in crate::data) count: usize,
    pub(in crate::data) steps: usize,
    pub(in crate::data) reply_bytes: usize,
    /// See [`Router::admit`].
    pub(in crate::data) may_grow: bool,
}

/// The write or transaction that starts a chunk.
pub(super) struct FirstCommand<'a> {
    /// Upper bound on its length in the log.
    pub(super) bytes: usize,
    pub(super) transaction: Option<&'a Queue>,
}

impl Router<'_> {
    /// Plans which of a gateway's pipelined commands join `first` in its chunk (one log command). A
    /// write that is split across batches is alone in its chunk, so each of its parts gets the same
    /// plan.
    pub(super) fn plan_chunk(
        &self,
        id: RequestId,
        client: &Client,
        first: FirstCommand<'_>,
    ) -> ChunkPlan {
        let Some(chunk) = client.chunk_of(id.sequence) else {
            return ChunkPlan { head: client.direct_head(id.sequence), ..ChunkPlan::default() };
        };
        let (mode, may_sleep) = (client.mode(id.sequence), client.is_exclusive(id.sequence));
        // A transaction that contains `SELECT` ends the chunk, because the database of later
        // commands depends on whether the transaction is executed.
        let has_select = first.transaction.is_some_and(|queue| queue.selected_db.is_some());
        let is_alone = may_sleep
            || self.batches.has_begun(id)
            || client.has_one_shot_mode(id.sequence)
            || rule!(TransactionWithSelectEndsChunk, has_select);
        let offered: &[u8] = if is_alone { &[] } else { &chunk.further };
        let (logged, further) = self.choose_blocks(client, mode, offered, first.bytes);
        let kind = client.chunk_kind(id.sequence);
        let head = ChunkHead { id: chunk.id, kind, is_muted: !client.wants_reply(id.sequence) };
        let precomputed = first.transaction.map_or(&[][..], |queue| &queue.precomputed[..]);
        let precomputed = rule!(ChunkCarriesPrecomputedReplies, precomputed);
        ChunkPlan { head: head.command(precomputed, mode.protocol, &logged), further }
    }

    /// Plans a chunk that has no separate first command, only blocks (commands or complete
    /// transactions). Returns `None` if no block can be included.
    pub(super) fn plan_blocks(&self, id: RequestId, client: &Client) -> Option<ChunkPlan> {
        let (chunk, mode) = (client.chunk_of(id.sequence)?, client.mode(id.sequence));
        if self.store.version() < 3 || client.queue.is_some() || !client.wants_reply(id.sequence) {
            return None;
        }
        // The previous chunk ended before this transaction because it needs a dry run.
        if client.next_chunk_seed.is_some() && !client.is_shared_upstream() {
            return None;
        }
        let (logged, further) = self.choose_blocks(client, mode, &chunk.further, 0);
        let mut blocks = Command::decode(&logged).words();
        let first = Command::decode(blocks.next()?);
        let head = ChunkHead { id: chunk.id, kind: ChunkKind::Blocks, is_muted: false };
        let mut head = head.command(&[], mode.protocol, blocks.rest().encoded());
        for word in first.words() {
            head.push(word);
        }
        Some(ChunkPlan { head, further })
    }

    /// Chooses how many of the `offered` blocks (commands or complete transactions) enter the log.
    /// Returns them, each encoded as one argument, with their cost.
    pub(in crate::data) fn choose_blocks(
        &self,
        client: &Client,
        mut mode: Mode,
        offered: &[u8],
        first_bytes: usize,
    ) -> (Vec<u8>, Cost) {
        let reader = BlockReader {
            connection: &client.connection,
            user_id: mode.user_id,
            is_watching: client.watches.count() > 0 || client.watches.failed,
            users: self.users,
            store_version: self.store.version(),
        };
        let (mut further, mut logged) = (Cost::default(), Vec::with_capacity(offered.len()));
        for block in reader.read(offered) {
            let end = logged.len() + size_of::<u32>() + block.log_command().encoded().len();
            let bytes = ChunkHead::OVERHEAD_BYTES + first_bytes + end;
            let is_full = further.steps >= STEPS_MAX
                || further.reply_bytes >= store::CHUNK_LIMITS.reply_bytes_max;
            if is_full || self.batches.is_long(bytes) || self.batches.must_hold_large_write(bytes) {
                break;
            }
            let Some(cost) = self.cost_of(mode, &block, client.is_shared_upstream()) else { break };
            if let Block::Select(db, _) = block {
                mode.db = db;
            }
            further.count += cost.count;
            further.steps += 1 + cost.steps;
            further.reply_bytes += cost.reply_bytes;
            further.may_grow |= cost.may_grow;
            put_word(&mut logged, block.log_command().encoded());
        }
        (logged, further)
    }

    /// Estimates the cost of a block (a command or a complete transaction). Returns `None` if the
    /// chunk must end before this block.
    fn cost_of(&self, mode: Mode, block: &Block<'_>, is_shared: bool) -> Option<Cost> {
        let command = block.log_command();
        let steps = argument_steps(command.len(), command.encoded().len());
        let is_at_memory_limit = self.clients.table.memory.is_reached();
        let disks_are_full = self.consensus_status.disks_are_full;
        let may_sleep = |spec| {
            let pop = BlockingCall { spec, db: mode.db, command };
            let may_join = is_shared && self.store.version() >= 3;
            BlockingCall::timeout_ms(spec, command).is_some()
                && !(may_join && self.blocking.can_pop_immediately(self.store, pop))
        };
        let growth = match *block {
            Block::Select(..) => return Some(Cost::default()),
            Block::Data(spec, _) if rule!(ChunkEndsBeforeBlockingCommand, may_sleep(spec)) => {
                return None;
            }
            Block::Data(spec, _) if spec.is_read() && is_at_memory_limit => return None,
            Block::Data(spec, _) if spec.is_read() => {
                let (read_steps, reply_bytes) = self.estimate_read(mode, command)?;
                let steps = steps.max(read_steps);
                return Some(Cost { count: 1, steps, reply_bytes, may_grow: false });
            }
            // While disks are full, admission control would run each script on a copy of the store,
            // which delays other clients.
            Block::Data(spec, _) if spec.runs_script && disks_are_full => return None,
            Block::Data(spec, _) => Growth::of(spec),
            Block::Transaction(..) if is_at_memory_limit || disks_are_full => return None,
            Block::Transaction(ref specs, _) => {
                specs.iter().copied().fold(Growth::default(), Growth::and)
            }
        };
        let may_grow = self.admit(growth, mode.sender(), &[command.encoded()]).ok()?;
        Some(Cost { count: 1, steps, reply_bytes: 0, may_grow })
    }
}
