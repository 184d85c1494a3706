//! Sends a request along its [`Route`], or holds it (queues it until it can run). New requests and
//! retries take the same path.

use rand::RngCore;
use rand::rngs::SmallRng;
use rules::rule;
use store::apply::SessionAction;
use store::resp::{Command, CommandBuf, Reply};

use super::Data;
use super::batching::{Batches, RequestKind, argument_steps};
use super::clients::{
    Call, Client, ClientId, ClientRequest, Clients, Exec, HeldRequest, PutBack, REQUEST_BYTES,
    RequestId, Stage, request_bytes,
};
use super::hold::Hold;
use super::route::{ChunkPlan, Route, Routed, Router};
use crate::log::batch::{BATCH_BYTES_MAX, Mode};
use crate::status::metrics::Op;

impl Data {
    /// Returns the lowest `command_bytes_max` among the members, because every member executes
    /// every write.
    pub fn command_bytes_max(&self) -> usize {
        self.consensus_status.command_bytes_max.unwrap_or(self.behaviour.command_bytes()) as usize
    }

    pub(super) fn router(&self) -> Router<'_> {
        Router {
            store: &self.store,
            users: self.users.current(),
            clients: &self.clients,
            batches: &self.batches,
            blocking: &self.blocking,
            consensus_status: &self.consensus_status,
            command_bytes_max: self.command_bytes_max(),
            redirects: self.behaviour.redirect,
            estimate_reply: &self.estimate_reply,
        }
    }

    /// Adds a request for a command that reads, writes or watches keys.
    pub(super) fn submit_command(&mut self, client_id: ClientId, call: Call<'_>) {
        let op = if call.spec.is_write() { Op::Write } else { Op::Read };
        if let Some(id) = self.clients.add_request(client_id, op, request_bytes(call.command)) {
            if call.spec.runs_script && call.spec.is_write() {
                self.allow_postponement(id);
            }
            self.begin_command(id, call);
        }
    }

    pub(super) fn submit_exec(&mut self, client_id: ClientId, exec: Exec) {
        let bytes = exec.len_bytes() + REQUEST_BYTES;
        let Some(id) = self.clients.add_request(client_id, Op::Write, bytes) else { return };
        let Some(client) = self.clients.table.get_mut(client_id) else { return };
        // Pause the connection, because the transaction contains a `SELECT`: the next request's
        // database depends on whether the transaction is executed.
        if exec.queue.selected_db.is_some() {
            rule!(RequestWaitsForQueuedSelect, client.pause_after(id.sequence));
        }
        self.allow_postponement(id);
        self.begin(id, ClientRequest::Exec(Box::new(exec)));
    }

    fn allow_postponement(&mut self, id: RequestId) {
        if self.store.version() >= 3 && !self.has_more_input {
            self.clients.allow_postponement(id);
        }
    }

    pub(super) fn submit_session_action(&mut self, client_id: ClientId, action: SessionAction) {
        if let Some(id) = self.clients.add_internal_request(client_id, Op::Local, REQUEST_BYTES) {
            self.begin(id, ClientRequest::Session(action));
        }
    }

    /// Like [`Data::begin`], but copies the command only if it has to be queued.
    pub(super) fn begin_command(&mut self, id: RequestId, call: Call<'_>) {
        if call.spec.is_write() {
            self.restore_seed(id, Some(call.command));
        }
        let dispatched = self.dispatch(id, |router, client| {
            client.check_order(id.sequence)?;
            router.route_command(id, client, call)
        });
        if let Err(reason) = dispatched {
            self.counts.held[reason as usize] += 1;
            let request = ClientRequest::Command(call.into_owned());
            self.clients.hold(HeldRequest { id, request, counted_reason: Some(reason) });
        }
    }

    /// Dispatches a new request, or queues it if it cannot run yet.
    pub(super) fn begin(&mut self, id: RequestId, request: ClientRequest) {
        if matches!(request, ClientRequest::Blocks) {
            self.restore_seed(id, None);
        }
        let mut held = HeldRequest { id, request, counted_reason: None };
        if self.try_dispatch(&mut held).is_err() {
            self.clients.hold(held);
        }
    }

    /// Gives a new chunk its seed if its first write has been discarded on a shared upstream
    /// connection. `first` is `None` if the chunk has only blocks.
    fn restore_seed(&mut self, id: RequestId, first: Option<Command<'_>>) {
        if self.retry_seeds.is_empty() {
            return;
        }
        let Some(client) = self.clients.table.get(id.client_id) else { return };
        let Some(chunk) = client.chunk_of(id.sequence) else { return };
        if client.is_shared_upstream() || client.next_chunk_seed.is_some() {
            return;
        }
        let offered = if first.is_some() { &[][..] } else { &chunk.further };
        let (blocks, _) = self.router().choose_blocks(client, client.mode(id.sequence), offered, 0);
        let first = first.or_else(|| Command::decode(&blocks).words().next().map(Command::decode));
        let seed = first.and_then(|it| self.retry_seeds.take(it, self.clients.table.now_us));
        self.clients.table.update(id.client_id, |client| client.next_chunk_seed = seed);
    }

    /// Tries to dispatch a request that is not in any queue. On error, the caller must queue it for
    /// a retry.
    pub(super) fn try_dispatch(&mut self, held: &mut HeldRequest) -> Result<(), Hold> {
        self.collect_watches(held);
        let (id, request) = (held.id, &mut held.request);
        self.dispatch(id, move |router, client| router.route(id, client, request)).inspect_err(
            |&reason| {
                if held.counted_reason.replace(reason) != Some(reason) {
                    self.counts.held[reason as usize] += 1;
                }
            },
        )
    }

    /// Moves a connection's watched keys into its `EXEC`, as soon as no earlier `WATCH` can add
    /// more.
    pub(super) fn collect_watches(&mut self, held: &mut HeldRequest) {
        let ClientRequest::Exec(exec) = &mut held.request else { return };
        self.clients.table.update(held.id.client_id, |client| {
            if exec.watches.is_none() && !client.has_held() && !client.is_reading() {
                client.charge_memory(held.id.sequence, client.watches.bytes);
                exec.watches = Some(std::mem::take(&mut client.watches));
            }
        });
    }

    fn dispatch<'a>(
        &mut self,
        id: RequestId,
        find_route: impl FnOnce(&Router<'_>, &Client) -> Routed<'a>,
    ) -> Result<(), Hold> {
        // The connection may be closing because the outcome of an earlier request is unknown. Drop
        // this request, because it must not overtake the earlier one.
        let Some(client) = self.clients.table.get(id.client_id).filter(|it| !it.is_closing())
        else {
            return Ok(());
        };
        let mut route = find_route(&self.router(), client)?;
        let mode = client.mode(id.sequence);
        if let Route::Write { chunk, .. } = &mut route
            && let Some(head) = self.blocking.conditional_head(id, client)
        {
            chunk.head = head.command(&[], mode.protocol, &[]);
        }
        let bytes_max = self.command_bytes_max();
        let is_write = matches!(route, Route::Write { .. } | Route::Blocks(_) | Route::Exec { .. });
        let Data { clients, batches, random, .. } = self;
        let joining = Joining { clients, batches, random, id, mode };
        match route {
            Route::Write { call, chunk, may_grow } => joining.write(call, chunk, may_grow)?,
            Route::Blocks(chunk) => joining.blocks(chunk),
            Route::DeclineChunk => clients.decline_chunk(id),
            Route::Session(action) => joining.session(action),
            Route::PutBack(put_back) => joining.put_back(put_back)?,
            Route::Exec { exec, chunk, head, may_grow } => {
                joining.exec(exec, chunk, head, may_grow)?
            }
            Route::ReadInBatch { call, steps, reply_bytes } => {
                joining.read(call, steps, reply_bytes)
            }
            Route::Read(call) => {
                clients.set_stage(id, Stage::Read, 0);
                let read = call.filter(|it| it.spec.is_read());
                let kept =
                    read.and_then(|it| self.retry_seeds.take(it.command, clients.table.now_us));
                let command = call.map(Call::into_owned);
                let request = command.map_or(ClientRequest::Barrier, ClientRequest::Command);
                self.reads.add(id, request, kept.unwrap_or_else(|| random.next_u64()));
            }
            Route::SpeculativeBlocks => {
                clients.set_stage(id, Stage::Read, 0);
                self.reads.add(id, ClientRequest::Blocks, random.next_u64());
            }
            Route::Subscription(call, change) => {
                self.pubsub
                    .request_subscription_change(clients, batches, id, call, change, bytes_max);
            }
            Route::Resume(resume) => self.pubsub.request_resume(clients, batches, id, resume),
            Route::Sleep => self.blocking.sleep(clients, &self.store, id),
            Route::LocalExec(exec) => {
                let reply = local_reply(exec);
                clients.count_transaction_without_log(id.client_id);
                clients.complete(id, &reply);
            }
            Route::Unwatch(reply) => {
                clients.unwatch(id.client_id);
                clients.complete(id, reply);
            }
            Route::Redirect { reply, is_watch } => {
                if is_watch {
                    clients.mark_watch_failed(id.client_id);
                }
                clients.complete(id, &reply);
            }
            Route::Reject(limit, name, reply) => {
                clients.statistics.activity.add_rejected(name);
                clients.statistics.count_rejection(limit);
                clients.complete(id, &reply);
            }
        }
        // A pop that is proposed with its push would always beat the other nodes' blocked clients.
        if is_write
            && !rule!(EarlyPopLeavesOtherNodesTheirTurn, self.consensus_status.others_listen)
        {
            let write = (mode.db, self.batches.last_command());
            self.blocking.expect_pushes(&self.store, id.client_id, write);
        }
        Ok(())
    }
}

/// Returns the reply to a transaction that needs no log entry.
fn local_reply(exec: &mut Exec) -> Reply {
    match exec.has_failed_watch() {
        true => Reply::NullArray,
        false => Reply::Array(exec.queue.precomputed.drain(..).map(|it| it.reply).collect()),
    }
}

/// A request that joins the open batch. There is one method for each such [`Route`].
struct Joining<'a> {
    clients: &'a mut Clients,
    batches: &'a mut Batches,
    random: &'a mut SmallRng,
    id: RequestId,
    mode: Mode,
}

impl Joining<'_> {
    fn write(self, call: Call<'_>, chunk: ChunkPlan, may_grow: bool) -> Result<(), Hold> {
        let Joining { clients, batches, random, id, mode } = self;
        let ChunkPlan { head, further } = chunk;
        let parts = [head.as_command().encoded(), call.command.encoded()];
        let any_may_grow = may_grow || further.may_grow;
        batches.add_write(&clients.table, random, id, mode, &parts, any_may_grow)?;
        clients.set_stage(id, Stage::InBatch, further.reply_bytes);
        let kind = match further.may_grow && !may_grow {
            true => RequestKind::MixedChunk(call.into_owned()),
            false => RequestKind::Write,
        };
        batches.add_request(id, kind, argument_steps(call.command.len(), call.len_bytes()));
        batches.add_further_commands(further.count, further.steps);
        Ok(())
    }

    fn blocks(self, ChunkPlan { head, further }: ChunkPlan) {
        self.batches.add_command(self.mode, &[head.as_command().encoded()], further.may_grow);
        self.clients.set_stage(self.id, Stage::InBatch, further.reply_bytes);
        self.batches.add_request(self.id, RequestKind::Blocks, 0);
        self.batches.add_further_commands(further.count, further.steps);
    }

    fn session(self, action: SessionAction) {
        self.batches.add_command(self.mode, &[action.command().as_command().encoded()], false);
        self.clients.set_stage(self.id, Stage::InBatch, 0);
        self.batches.add_request(self.id, RequestKind::Write, 1);
    }

    fn put_back(self, put_back: &PutBack) -> Result<(), Hold> {
        let Joining { clients, batches, random, id, mode } = self;
        let (push, bytes) = (put_back.push.as_command(), put_back.len_bytes());
        let parts = [put_back.head.as_command().encoded(), push.encoded()];
        // While disks are full, a long write would exhaust the journal's reserved space.
        let may_grow = bytes > BATCH_BYTES_MAX;
        let mode = Mode { db: put_back.db, ..mode };
        batches.add_write(&clients.table, random, id, mode, &parts, may_grow)?;
        clients.set_stage(id, Stage::InBatch, 0);
        batches.add_request(id, RequestKind::Write, argument_steps(push.len(), bytes));
        Ok(())
    }

    fn exec(
        self,
        exec: &mut Box<Exec>,
        chunk: ChunkPlan,
        head: CommandBuf,
        may_grow: bool,
    ) -> Result<(), Hold> {
        let Joining { clients, batches, random, id, mode } = self;
        let parts =
            [chunk.head.as_command().encoded(), head.as_command().encoded(), &exec.queue.data];
        exec.begins_mixed_chunk =
            rule!(RejectedTransactionRetriesAlone, chunk.further.may_grow && !may_grow);
        let may_grow = may_grow || chunk.further.may_grow;
        batches.add_write(&clients.table, random, id, mode, &parts, may_grow)?;
        clients.reserve_reply_memory(id, chunk.further.reply_bytes);
        // `bytes` includes the precomputed replies to queued commands such as `ECHO`, because they
        // stay in memory with the batch.
        let steps = argument_steps(exec.queue.word_count, exec.queue.bytes);
        if !exec.begins_mixed_chunk {
            exec.queue.data = Vec::new();
        }
        batches.add_request(id, RequestKind::Exec(std::mem::take(exec)), steps);
        batches.add_further_commands(chunk.further.count, chunk.further.steps);
        Ok(())
    }

    fn read(self, call: Call<'_>, steps: usize, reply_bytes: usize) {
        self.clients.reserve_reply_memory(self.id, reply_bytes);
        let steps = steps.max(argument_steps(call.command.len(), call.len_bytes()));
        self.batches.add_request(self.id, RequestKind::Read(call.into_owned()), steps);
    }
}
