//! Decides which further commands of a chunk go into the log with its first command.
//!
//! The chunk ends before a command that the ordinary path would not just add to a batch. The gateway sends
//! this command again. So no refusal and no reason to wait needs a second form for chunks.

use rules::rule;
use store::apply::ChunkHead;
use store::commands::{self, Answered, BlockingCall};
use store::resp::gateway::{Chunk, FURTHER_COUNT_MAX};
use store::resp::{Command, CommandBuf};

use super::Data;
use super::batching::{STEPS_MAX, own_steps};
use super::clients::{Call, Client, Growth, RequestId};
use crate::log::batch::Mode;

/// What a chunk adds to its first command. For the write of a direct client, `further` is empty.
#[derive(Default)]
pub(super) struct ChunkPlan {
    /// The words of the log command before the first command.
    pub(super) head: CommandBuf,
    pub(super) further: Load,
}

/// What commands are expected to need.
#[derive(Default)]
pub(super) struct Load {
    pub(super) steps: usize,
    pub(super) reply_bytes: usize,
    /// See [`Data::admit`].
    pub(super) may_grow: bool,
}

impl Data {
    /// A long write gets the same plan for each of its parts, because it has no further commands.
    pub(super) fn plan_chunk(&self, id: RequestId, client: &Client, first: Call<'_>) -> ChunkPlan {
        let Some(chunk) = client.chunk_of(id.sequence) else {
            return ChunkPlan { head: client.direct_head(id.sequence), ..ChunkPlan::default() };
        };
        let (mode, may_sleep) = (client.mode(id.sequence), client.awaits_alone(id.sequence));
        let is_alone =
            may_sleep || self.batches.has_begun(id) || client.is_singled_out(id.sequence);
        let count_max = if is_alone { 0 } else { FURTHER_COUNT_MAX };
        let (mut further, mut end) = (Load::default(), 0);
        for command in Command::decode(&chunk.further).words().map(Command::decode).take(count_max)
        {
            let next_end = end + size_of::<u32>() + command.encoded().len();
            let bytes = ChunkHead::OVERHEAD_BYTES + first.len_bytes() + next_end;
            let is_full = further.steps >= STEPS_MAX
                || further.reply_bytes >= store::CHUNK_LIMITS.reply_bytes_max;
            if is_full || self.batches.is_long(bytes) || self.batches.holds_back(bytes) {
                break;
            }
            let Some(load) = self.load_of(client, mode, command) else { break };
            further.steps += 1 + load.steps;
            further.reply_bytes += load.reply_bytes;
            further.may_grow |= load.may_grow;
            end = next_end;
        }
        let head = self.chunk_head(id, client, chunk);
        ChunkPlan { head: head.command(&[], mode.protocol, &chunk.further[..end]), further }
    }

    /// Returns `None` if the chunk must end before this command.
    fn load_of(&self, client: &Client, mode: Mode, command: Command<'_>) -> Option<Load> {
        // No parser has checked these bytes, so the last word may be incomplete.
        let is_whole = command.words_after(command.len()).rest().encoded().is_empty();
        let call = Call::of(command).ok().filter(|call| is_whole && call.spec.is_data())?;
        let spec = call.spec;
        commands::authorize(&client.connection, spec, &self.users).ok()?;
        commands::check_rights(&self.users, mode.login, spec, command).ok()?;
        commands::check_version(spec, self.store.version()).ok()?;
        commands::validate(spec, command).ok()?;
        if rule!(ChunkEndsBeforeBlockingCommand, BlockingCall::timeout_ms(spec, command).is_some())
        {
            return None;
        }
        let steps = own_steps(command.len(), call.len_bytes());
        if spec.is_read() {
            if self.clients.table.memory.is_reached() {
                return None;
            }
            let (read_steps, reply_bytes) = self.try_read(mode, command)?;
            return Some(Load { steps: steps.max(read_steps), reply_bytes, may_grow: false });
        }
        // The admission would run each script on a copy, and delay the other clients.
        if spec.runs_script && self.consensus_status.disks_are_full {
            return None;
        }
        let may_grow = self.admit(Growth::of(spec), mode.sender(), &[command.encoded()]).ok()?;
        Some(Load { steps, reply_bytes: 0, may_grow })
    }

    /// Returns the words of the log command before a transaction. It is alone in its chunk.
    pub(super) fn head_for_exec(
        &self,
        id: RequestId,
        client: &Client,
        answered: &[Answered],
    ) -> CommandBuf {
        let Some(chunk) = client.chunk_of(id.sequence) else {
            return client.direct_head(id.sequence);
        };
        self.chunk_head(id, client, chunk).command(
            rule!(ChunkCarriesAnsweredReplies, answered),
            client.mode(id.sequence).protocol,
            b"",
        )
    }

    fn chunk_head(&self, id: RequestId, client: &Client, chunk: &Chunk) -> ChunkHead {
        let kind = client.chunk_kind(id.sequence);
        ChunkHead { id: chunk.id, kind, is_muted: !client.wants_reply(id.sequence) }
    }
}
