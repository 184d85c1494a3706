//! Applies the replicated log to the store. **This is the entry point for everything that must be
//! identical on all nodes**, so changing the behavior of this file requires a new store version. It
//! has no access to clients or clocks. Nodes and the golden log test drive it the same way:
//!
//! 1. Call [`Store::begin_entry`] for each log entry.
//! 2. Call [`LogCommand::decode`] and [`Run::new`] for each command in the entry.
//! 3. Call [`Run::step`] until the run has finished. Each step returns an [`Applied`], which tells
//!    the node what to do next. Only a chunk (a numbered group of commands from a gateway) takes
//!    several steps: one per command, and one for its end.

mod forecast;
mod log_command;
pub(crate) mod patch;
mod put_back;

pub use log_command::{ChunkHead, ChunkKind, DryRun, LogCommand, LoggedChunk, SessionAction};
pub use patch::{PATCH_SINCE, Patch, PatchError};
pub(crate) use put_back::reply_words;
pub use put_back::{PUT_BACK_SINCE, Pop};

use rules::rule;

use crate::activity::CallLog;
use crate::commands::{self, BlockingCall, ConnectionEffect, Cost, LocalReply, Transaction};
use crate::resp::gateway::ChunkId;
use crate::resp::{Args, Command, Protocol, ReplyWriter};
use crate::state::{
    Applying, CHUNK_LIMITS, Limits, PartOutcome, Sender, Settled, Store, TooManySessions,
    UsersError,
};

/// How many upcoming commands have their keys prefetched at a time.
pub const PREFETCH_BATCH_SIZE: usize = 32;
/// The length of the longest RESP null reply. Every non-null reply to a pop command is longer.
pub const NULL_BYTES_MAX: usize = b"*-1\r\n".len();

/// The metadata that the leader writes into a log entry alongside its commands.
#[derive(Clone, Copy, Debug)]
pub struct EntryMetadata {
    pub slot: u64,
    /// The entry's timestamp. It becomes the log time (the store's deterministic clock), unless an
    /// earlier entry had a later timestamp.
    pub stamp_ms: u64,
    /// Wall time minus log time.
    pub wall_offset_ms: i64,
    pub seed: u64,
    pub limits: Limits,
}

/// Where a log command comes from.
#[derive(Clone, Copy, Debug)]
pub struct Origin {
    pub applying: Applying,
    /// The node that forwarded the command to the leader.
    pub node: u32,
    pub sender: Sender,
    pub protocol: Protocol,
}

/// Where [`Run::step`] writes a command's reply. These fields differ between nodes, and none of
/// them affects the state.
pub struct Output<'a> {
    pub reply: &'a mut ReplyWriter,
    /// The longest write reply, in bytes, that this node has memory to buffer.
    pub reply_bytes_max: usize,
    /// For a transaction from a client that does not use a gateway: the replies that the node
    /// computed without the store, such as the reply to `PING`.
    pub local_replies: &'a [LocalReply],
    pub log: &'a CallLog,
}

/// The result of one [`Run::step`], and what the node must do next.
#[derive(Debug)]
pub enum Applied<'a> {
    /// A write or a transaction was executed. Send its reply.
    Write(Command<'a>, Cost),
    /// A read in a gateway's chunk of commands was executed. Send its reply.
    Read,
    /// Like `Write`, for a transaction that follows the first command of a chunk. Send
    /// [`queueing_replies`] before its reply.
    Transaction {
        command: Command<'a>,
        cost: Cost,
        queued_count: usize,
    },
    /// A `SELECT` in a chunk switched to this database. Send the reply, and switch the connection
    /// to the same database.
    Selected(u8),
    /// The blocking command at the start of a chunk found no data. Block the client. The chunk's
    /// sequence number is not consumed, so a retry can reuse it. Since store version 5, the reply to
    /// a pop can also be an error, which only a client that has not blocked yet must get.
    EmptyAttempt(Command<'a>),
    /// The write exceeded its work budget and was rolled back. Dry-run it with this random seed,
    /// and propose it again if the dry run completes. If it came in a chunk, the chunk's sequence
    /// number is not consumed.
    Postponed(Command<'a>, u64),
    /// The gateway's chunk of commands is finished. Retain its replies, because its gateway may
    /// request them.
    ChunkEnded,
    /// The chunk ended without executing any command. Its sequence number is not consumed.
    DeclinedChunk,
    /// The chunk that starts with this command was not executed, because its sequence number was
    /// already used or has been invalidated. Also the result of putting a pop back a second time.
    VoidChunk(Command<'a>),
    /// The leader rejected the command. Tell the client that the disks are full.
    Rejected,
    /// One part of a large write that was split across log commands. If this part completes the
    /// write, apply the write next.
    Part(PartOutcome),
    /// A change to the users was applied or rejected. Reply to the operator, and close the
    /// connections whose credentials were revoked.
    Users(Result<(), UsersError>),
    /// A node's update to its Pub/Sub subscriptions. It has no effect if that node's lease had
    /// expired.
    Subscribers {
        has_effect: bool,
    },
    /// A [`Patch`] was applied or rejected. Reply to the operator.
    Patch(Command<'a>, Result<(), PatchError>),
    SessionOpened(Result<(), TooManySessions>),
    Settled(ChunkId, Settled),
    SessionsCleared,
}

/// A log command that is being applied. Nothing else may modify the data until it has finished.
pub struct Run<'a> {
    origin: Origin,
    next: Next<'a>,
    discarded: Option<Discarded<'a>>,
}

/// An attempt that exceeded its work budget and left no trace. Its retry needs the same seed.
#[derive(Clone, Copy, Debug)]
pub struct Discarded<'a> {
    pub command: Command<'a>,
    pub seed: u64,
    pub is_write: bool,
}

enum Next<'a> {
    Begin(LogCommand<'a>),
    Subsequent(RestOfChunk<'a>),
    Ended,
}

/// The remaining commands in a gateway's chunk, once its first command has been executed.
struct RestOfChunk<'a> {
    subsequent: Args<'a>,
    /// The number of commands executed so far, not counting the chunk's first command.
    executed_count: usize,
    /// Running totals, checked against [`CHUNK_LIMITS`].
    reply_bytes: usize,
    write_steps: usize,
    read_steps: usize,
}

impl<'a> RestOfChunk<'a> {
    fn new(subsequent: Args<'a>) -> RestOfChunk<'a> {
        RestOfChunk { subsequent, executed_count: 0, reply_bytes: 0, write_steps: 0, read_steps: 0 }
    }
}

/// Returns the status replies to `MULTI` and to each queued command.
pub fn queueing_replies(queued_count: usize) -> impl Iterator<Item = &'static str> {
    std::iter::once("OK").chain(std::iter::repeat_n("QUEUED", queued_count))
}

impl Store {
    /// Starts applying a log entry: sets the time and the resource limits for its commands, and
    /// removes some expired keys.
    pub fn begin_entry(&mut self, entry: EntryMetadata) -> Applying {
        let EntryMetadata { slot, stamp_ms, wall_offset_ms, seed, limits } = entry;
        let applying = Applying { slot, time_ms: stamp_ms.max(self.time_ms()), seed };
        self.set_wall_offset_ms(wall_offset_ms);
        self.set_limits(limits);
        self.mark_time(applying);
        self.drop_abandoned_patches();
        applying
    }

    /// Executes a read that is part of a gateway's chunk of commands, producing the same reply on
    /// all nodes. Returns the work used, in budget steps. Returns `None` if the read needs more
    /// than `steps_max`, or if its reply is too long for a chunk.
    pub fn read_in_log(
        &mut self,
        origin: Origin,
        command: Command<'_>,
        steps_max: usize,
        Output { reply, log, .. }: Output<'_>,
    ) -> Option<usize> {
        let reading = self.begin_logged_read(origin.applying);
        reply.restart(origin.protocol, CHUNK_LIMITS.read_bytes_max);
        let steps = self.read_command(reading, (origin.sender, command), steps_max, log, reply);
        steps.ok().filter(|_| reply.is_complete())
    }
}

impl<'a> Run<'a> {
    #[inline]
    pub fn new(origin: Origin, command: LogCommand<'a>) -> Run<'a> {
        Run { origin, next: Next::Begin(command), discarded: None }
    }

    /// Returns the command before which the chunk has ended, if that command took too long.
    pub fn discarded(&self) -> Option<Discarded<'a>> {
        self.discarded
    }

    /// Returns the name of the command that the next [`Run::step`] will execute, or `None` if the
    /// run has finished.
    #[inline]
    pub fn next_name(&self) -> Option<&'a [u8]> {
        Some(match &self.next {
            Next::Begin(
                LogCommand::Write(command)
                | LogCommand::Postponable(command, _)
                | LogCommand::PutBack { push: command, .. }
                | LogCommand::Part(command)
                | LogCommand::Users(command)
                | LogCommand::Patch(command)
                | LogCommand::Subscribers(command)
                | LogCommand::Chunk(LoggedChunk { first: command, .. }),
            ) => command.name(),
            Next::Begin(LogCommand::Rejected) => b"",
            Next::Begin(_) => log_command::SESSION,
            Next::Subsequent(rest) => match rest.subsequent.clone().next() {
                Some(encoded) => Command::decode(encoded).name(),
                None => log_command::SESSION,
            },
            Next::Ended => return None,
        })
    }

    /// Executes at most one command. Panics if the run has finished.
    #[inline]
    pub fn step(&mut self, store: &mut Store, output: Output<'_>) -> Applied<'a> {
        match std::mem::replace(&mut self.next, Next::Ended) {
            Next::Begin(command) => self.begin(store, command, output),
            Next::Subsequent(mut rest) => match self.continue_chunk(store, &mut rest, output) {
                Some(applied) => {
                    self.next = Next::Subsequent(rest);
                    applied
                }
                None => Applied::ChunkEnded,
            },
            Next::Ended => panic!("a log command is applied only once"),
        }
    }

    #[inline]
    fn begin(
        &mut self,
        store: &mut Store,
        command: LogCommand<'a>,
        mut output: Output<'_>,
    ) -> Applied<'a> {
        let Origin { applying, node, sender, .. } = self.origin;
        match command {
            LogCommand::Write(write) => {
                Applied::Write(write, self.write(store, write, &mut output))
            }
            LogCommand::Postponable(write, dry_run) => {
                match self.write_or_postpone(store, write, dry_run, &mut output) {
                    Some(cost) => Applied::Write(write, cost),
                    None => self.postponed_outcome(write),
                }
            }
            LogCommand::Rejected => Applied::Rejected,
            LogCommand::Part(part) => Applied::Part(store.add_part(node, part)),
            LogCommand::Users(request) => {
                Applied::Users(store.apply_users_request(applying, request))
            }
            LogCommand::Patch(patch) => Applied::Patch(patch, store.apply_patch(applying, patch)),
            LogCommand::Subscribers(update) => Applied::Subscribers {
                has_effect: store.update_subscribers(applying, node, update),
            },
            LogCommand::OpenSession(session) => {
                Applied::SessionOpened(store.open_session(session, sender.user_id))
            }
            LogCommand::Chunk(chunk) => self.begin_chunk(store, chunk, output),
            LogCommand::MalformedChunk => Applied::VoidChunk(Command::default()),
            LogCommand::Settle(chunk) => Applied::Settled(chunk, store.settle_chunk(chunk)),
            LogCommand::PutBack { id, index, push } => {
                store.put_back(self.origin, (id, index), push, output)
            }
            LogCommand::ClearSessions => {
                store.clear_sessions();
                Applied::SessionsCleared
            }
        }
    }

    #[inline]
    fn write(&self, store: &mut Store, command: Command<'_>, output: &mut Output<'_>) -> Cost {
        let Origin { applying, sender, protocol, .. } = self.origin;
        output.reply.restart(protocol, output.reply_bytes_max);
        store.apply_command(
            applying,
            (sender, command),
            output.local_replies,
            output.log,
            output.reply,
        )
    }

    /// Executes a write, or returns `None` if it exceeds its work budget and is postponed until
    /// after a dry run. Postponing is only safe if the log contains no later write from the same
    /// client.
    #[inline]
    fn write_or_postpone(
        &mut self,
        store: &mut Store,
        command: Command<'a>,
        dry_run: Option<DryRun>,
        output: &mut Output<'_>,
    ) -> Option<Cost> {
        if !rule!(WriteWithoutDryRunIsPostponed, store.version() >= 2) {
            return Some(self.write(store, command, output));
        }
        let Origin { applying, sender, protocol, .. } = self.origin;
        let Output { reply, reply_bytes_max, local_replies, log } = output;
        reply.restart(protocol, *reply_bytes_max);
        let extra_steps = |dry_run: DryRun| {
            rule!(
                WriteAfterDryRunHasLimit,
                (dry_run.steps as usize).saturating_mul(2),
                instead_of = usize::MAX
            )
        };
        let steps = store
            .steps_before_postponing(command.encoded().len())
            .saturating_add(dry_run.map_or(0, extra_steps));
        let fresh_seed = store.begin_command(applying);
        let seed = dry_run.map_or(fresh_seed, |dry_run| dry_run.seed);
        let cost =
            store.apply_or_postpone(seed, (sender, command), steps, local_replies, log, reply);
        self.discarded = cost.is_none().then_some(Discarded { command, seed, is_write: true });
        cost
    }

    fn postponed_outcome(&mut self, write: Command<'a>) -> Applied<'a> {
        Applied::Postponed(write, self.discarded.take().expect("the write was postponed").seed)
    }

    /// Executes the first command in a gateway's chunk of commands, unless the chunk's sequence
    /// number has already been used.
    fn begin_chunk(
        &mut self,
        store: &mut Store,
        LoggedChunk { head, first, local_replies, subsequent }: LoggedChunk<'a>,
        output: Output<'_>,
    ) -> Applied<'a> {
        if !store.accepts_chunk(head.id) {
            return Applied::VoidChunk(first);
        }
        // Even a node that is short of memory must buffer a complete null reply, because the check
        // below depends on it and must agree on all nodes.
        let reply_bytes_max = output.reply_bytes_max.max(NULL_BYTES_MAX);
        let mut output = Output { reply_bytes_max, local_replies: &local_replies, ..output };
        let mut rest = RestOfChunk::new(subsequent);
        let may_block = matches!(head.kind, ChunkKind::MayBlock | ChunkKind::Behind(_));
        let is_empty_pop = may_block
            && rule!(FailedEmptyPopKeepsItsNumber, store.version() >= 5)
            && self.has_nothing_to_pop(store, first);
        let cost = match head.kind {
            ChunkKind::Blocks => {
                let Some(applied) = self.execute_block(store, first, &mut rest, output) else {
                    return Applied::DeclinedChunk;
                };
                store.note_executed_chunk(head.id, self.origin.sender.user_id);
                self.next = Next::Subsequent(rest);
                return applied;
            }
            ChunkKind::NoDryRun => self.write_or_postpone(store, first, None, &mut output),
            ChunkKind::DryRun(dry_run) => {
                self.write_or_postpone(store, first, Some(dry_run), &mut output)
            }
            ChunkKind::Behind(older)
                if rule!(PopWaitsForOlderChunk, store.accepts_chunk(older)) =>
            {
                output.reply.restart(self.origin.protocol, reply_bytes_max);
                output.reply.null_array();
                return Applied::EmptyAttempt(first);
            }
            ChunkKind::MayBlock | ChunkKind::Behind(_) => {
                Some(self.write(store, first, &mut output))
            }
        };
        let mut use_number = || store.note_executed_chunk(head.id, self.origin.sender.user_id);
        let Some(cost) = cost else {
            rule!(PostponedChunkKeepsItsNumber, (), instead_of = use_number());
            return self.postponed_outcome(first);
        };
        let reply_bytes = output.reply.len_bytes();
        let is_null = reply_bytes <= NULL_BYTES_MAX && output.reply.is_null();
        if is_empty_pop || (may_block && is_null) {
            rule!(EmptyAttemptKeepsItsNumber, (), instead_of = use_number());
            return Applied::EmptyAttempt(first);
        }
        use_number();
        self.next = Next::Subsequent(RestOfChunk { reply_bytes, write_steps: cost.steps, ..rest });
        Applied::Write(first, cost)
    }

    fn has_nothing_to_pop(&self, store: &Store, command: Command<'_>) -> bool {
        let call = |spec| BlockingCall { spec, db: self.origin.sender.db, command };
        commands::check(command).is_ok_and(|spec| store.has_nothing_to_pop(call(spec)))
    }

    /// Executes the next command in a gateway's chunk of commands. Returns `None`, without
    /// executing anything, if the chunk ends here.
    fn continue_chunk(
        &mut self,
        store: &mut Store,
        rest: &mut RestOfChunk<'a>,
        output: Output<'_>,
    ) -> Option<Applied<'a>> {
        if rest.reply_bytes >= CHUNK_LIMITS.reply_bytes_max
            || rest.write_steps >= CHUNK_LIMITS.write_steps_max
        {
            return None;
        }
        if rest.executed_count.is_multiple_of(PREFETCH_BATCH_SIZE) && store.benefits_from_prefetch()
        {
            let ahead = rest.subsequent.clone().take(PREFETCH_BATCH_SIZE);
            store.prefetch(ahead.map(|it| (self.origin.sender.db, Command::decode(it))));
        }
        let command = Command::decode(rest.subsequent.next()?);
        rest.executed_count += 1;
        self.execute_block(store, command, rest, output)
    }

    /// Executes one [`Block`](commands::Block) (a single command or a transaction) from a gateway's
    /// chunk of commands. Returns `None` if the chunk must end instead.
    #[inline]
    fn execute_block(
        &mut self,
        store: &mut Store,
        command: Command<'a>,
        rest: &mut RestOfChunk<'a>,
        output: Output<'_>,
    ) -> Option<Applied<'a>> {
        let spec = commands::check(command).ok().filter(|spec| spec.since <= store.version());
        let has_blocks = store.version() >= 3;
        // End the chunk at a blocking pop that would have to wait: another client may have popped
        // the element since the chunk was built.
        if has_blocks && let Some(spec) = spec.filter(|spec| spec.is_blocking_pop()) {
            let pop = BlockingCall { spec, db: self.origin.sender.db, command };
            if rule!(ChunkEndsBeforeEmptyPop, store.would_wait(pop, store.time_ms())) {
                return None;
            }
        }
        let Output { reply, reply_bytes_max, log, .. } = output;
        let mut output = Output { reply: &mut *reply, reply_bytes_max, local_replies: &[], log };
        let applied = if spec.is_some_and(|spec| spec.is_write()) {
            let cost = self.write_or_postpone(store, command, None, &mut output)?;
            rest.write_steps += cost.steps;
            Applied::Write(command, cost)
        } else if spec.is_some_and(|spec| spec.is_read()) {
            // An earlier write may have made this read more expensive than the proposing node
            // expected.
            let steps_max = CHUNK_LIMITS.read_steps_max - rest.read_steps;
            let Some(steps) = store.read_in_log(self.origin, command, steps_max, output) else {
                let seed = store.command_seed(self.origin.applying);
                self.discarded = Some(Discarded { command, seed, is_write: false });
                return None;
            };
            rest.read_steps += steps;
            Applied::Read
        } else if has_blocks && let Some(transaction) = Transaction::read(command) {
            let cost = self.write_or_postpone(store, command, None, &mut output)?;
            rest.write_steps += cost.steps;
            Applied::Transaction { command, cost, queued_count: transaction.commands.len() }
        } else if has_blocks
            && let Some(spec) = spec.filter(|it| it.connection_effect == ConnectionEffect::Selects)
        {
            // The user may have lost permission to run `SELECT` since the chunk was built.
            commands::check_permissions(store.users(), self.origin.sender.user_id, spec, command)
                .ok()?;
            let previous_db = self.origin.sender.db;
            let db = commands::database(spec.arguments(command).next()?).ok()?;
            self.origin.sender.db = rule!(ChunkFollowsItsSelect, db, instead_of = previous_db);
            log.note(spec.label(), (previous_db, command));
            reply.restart(self.origin.protocol, reply_bytes_max);
            reply.ok();
            Applied::Selected(db)
        } else {
            return None;
        };
        rest.reply_bytes += reply.len_bytes();
        Some(applied)
    }
}
