//! Decides where a request goes next, or why it is held. This module changes no state;
//! `dispatch.rs` does.
//!
//! A held request is routed again in every iteration and may have a million arguments, so the
//! checks that need only its size come first.

mod admission;
mod chunk_plan;

use std::cell::RefCell;

use rules::rule;
use store::apply::SessionAction;
use store::commands::{self, SubscriptionChange, Transaction};
use store::resp::{CommandBuf, Reply, ReplyWriter, longer_than, total_bytes_max};
use store::{Limit, Store, Users};

pub(super) use self::chunk_plan::ChunkPlan;
use self::chunk_plan::FirstCommand;
use super::batching::{Batches, LARGE_BYTES};
use super::blocking::{Attempt, Blocking};
use super::clients::{
    Call, Client, ClientRequest, Clients, Exec, Growth, PutBack, RequestId, Resume,
};
use super::hold::Hold;
use super::pubsub::change_of;
use crate::exchange::ConsensusStatus;

/// After this many chunks in a row without any effect, the node speculates (`speculation.rs`). If it
/// is wrong, that delays its write by a round trip, and copies the string that it changes.
const IDLE_CHUNKS_MIN: u8 = 16;

pub(super) enum Route<'a> {
    /// The write joins the open batch. For `may_grow`, see [`Router::admit`].
    Write {
        call: Call<'a>,
        chunk: ChunkPlan,
        may_grow: bool,
    },
    /// The transaction joins the open batch as one command, which starts with `chunk.head` and
    /// `head`.
    Exec {
        exec: &'a mut Box<Exec>,
        chunk: ChunkPlan,
        head: CommandBuf,
        may_grow: bool,
    },
    /// The chunk joins the open batch. Its `head` is the whole log command.
    Blocks(ChunkPlan),
    DeclineChunk,
    /// The chunk is confirmed like a read, to speculate on it (`speculation.rs`).
    SpeculativeBlocks,
    /// The read joins the open batch, so that it sees the earlier writes on its connection.
    ReadInBatch {
        call: Call<'a>,
        steps: usize,
        reply_bytes: usize,
    },
    /// The read is confirmed by the leader, and then served from the store. `None` stands for a
    /// barrier (`users.rs`). A write takes this route to check its keys, or to speculate
    /// (`speculation.rs`).
    Read(Option<Call<'a>>),
    Subscription(Call<'a>, SubscriptionChange),
    /// The request to open a session or settle a chunk joins the open batch, even if memory or
    /// disks are full.
    Session(SessionAction),
    /// The write joins the open batch, even if memory is full.
    PutBack(&'a PutBack),
    Resume(&'a Resume),
    /// The blocking command waits for its keys.
    Sleep,
    /// The transaction needs no log entry.
    LocalExec(&'a mut Exec),
    Unwatch(&'a Reply),
    /// The client is redirected to the leader.
    Redirect {
        reply: Reply,
        is_watch: bool,
    },
    /// The command, whose name is the second field, would exceed a limit.
    Reject(Limit, &'static str, Reply),
}

/// A route, or the reason why the request must wait. If several reasons apply, this is the one with
/// the latest deadline.
pub(super) type Routed<'a> = Result<Route<'a>, Hold>;

fn hold_if(condition: bool, reason: Hold) -> Result<(), Hold> {
    if condition { Err(reason) } else { Ok(()) }
}

/// A read-only view of all the state on which a route depends.
pub(super) struct Router<'d> {
    pub(super) store: &'d Store,
    pub(super) users: &'d Users,
    pub(super) clients: &'d Clients,
    pub(super) batches: &'d Batches,
    pub(super) blocking: &'d Blocking,
    pub(super) consensus_status: &'d ConsensusStatus,
    pub(super) command_bytes_max: usize,
    /// The `redirect` setting.
    pub(super) redirects: bool,
    /// A buffer for [`Router::estimate_read`]. Only the reply's length is used.
    pub(super) estimate_reply: &'d RefCell<ReplyWriter>,
}

impl Router<'_> {
    /// Routes a new request, or a held (waiting) one that the caller has removed from its queue.
    pub(super) fn route<'a>(
        &self,
        id: RequestId,
        client: &Client,
        request: &'a mut ClientRequest,
    ) -> Routed<'a> {
        client.check_order(id.sequence)?;
        match request {
            ClientRequest::Command(command) => self.route_command(id, client, command.call()),
            ClientRequest::Session(action) => {
                hold_if(!client.is_first(id.sequence), Hold::EarlierRequest)?;
                self.check_write(id, client, 0)?;
                Ok(Route::Session(*action))
            }
            ClientRequest::PutBack(put_back) => {
                hold_if(!client.is_first(id.sequence), Hold::EarlierRequest)?;
                self.check_write(id, client, put_back.len_bytes())?;
                Ok(Route::PutBack(put_back))
            }
            ClientRequest::Blocks => {
                hold_if(!client.is_first(id.sequence), Hold::EarlierRequest)?;
                self.check_write(id, client, 0)?;
                Ok(match self.plan_blocks(id, client) {
                    Some(_) if self.should_speculate(id, client) => Route::SpeculativeBlocks,
                    Some(plan) => Route::Blocks(plan),
                    None => Route::DeclineChunk,
                })
            }
            ClientRequest::Resume(resume) => {
                self.check_exclusive(id, client, resume.bytes)?;
                Ok(Route::Resume(resume))
            }
            ClientRequest::Barrier => {
                self.check_exclusive(id, client, 0)?;
                Ok(Route::Read(None))
            }
            // These requests need the complete set of watched keys, and the read in progress may be
            // a `WATCH`.
            ClientRequest::Unwatch(_) | ClientRequest::Exec(_) if client.is_reading() => {
                Err(Hold::EarlierRead)
            }
            ClientRequest::Unwatch(reply) => Ok(Route::Unwatch(reply)),
            ClientRequest::Exec(exec) => self.route_exec(id, client, exec),
        }
    }

    /// Routes a single Redis command. Call [`Client::check_order`] first.
    pub(super) fn route_command<'a>(
        &self,
        id: RequestId,
        client: &Client,
        call: Call<'a>,
    ) -> Routed<'a> {
        match change_of(call.spec) {
            Some(change) => {
                self.check_exclusive(id, client, call.len_bytes())?;
                Ok(Route::Subscription(call, change))
            }
            None if self.should_redirect(client) => {
                self.route_to_leader(|| call.hash_slot().unwrap_or(0), call.is_watch())
            }
            None if client.is_exclusive(id.sequence) => self.route_blocking(id, client, call),
            None if call.spec.is_write() => {
                self.check_write(id, client, call.len_bytes())?;
                let is_short = call.len_bytes() <= LARGE_BYTES;
                Ok(match self.route_write(id, client, call) {
                    Route::Write { .. } if is_short && self.should_speculate(id, client) => {
                        Route::Read(Some(call))
                    }
                    route => route,
                })
            }
            None => self.route_read(id, client, call),
        }
    }

    /// Whether a write that could join the open batch should run speculatively instead.
    fn should_speculate(&self, id: RequestId, client: &Client) -> bool {
        client.idle_chunk_count >= IDLE_CHUNKS_MIN
            && client.chunk_of(id.sequence).is_some_and(|chunk| self.store.accepts_chunk(chunk.id))
            && client.is_first(id.sequence)
            && !client.has_one_shot_mode(id.sequence)
            && !self.blocking.has_pops_woken_by(id.client_id)
    }

    /// Checks whether a write or a transaction of this size can join the open batch.
    fn check_write(&self, id: RequestId, client: &Client, bytes: usize) -> Result<(), Hold> {
        hold_if(client.is_reading(), Hold::EarlierRead)?;
        let has_room = client.has_room_for_reply(id.sequence) || self.batches.has_begun(id);
        hold_if(!has_room, Hold::UnreadReplies)?;
        self.check_batch(id, bytes)
    }

    /// Checks whether an exclusive request (one that runs alone on its connection) can start. The
    /// request does not wait for its client to read earlier replies, because it may be a woken pop
    /// with other clients queued behind it.
    fn check_exclusive(&self, id: RequestId, client: &Client, bytes: usize) -> Result<(), Hold> {
        hold_if(!client.is_first(id.sequence), Hold::EarlierRequest)?;
        self.check_batch(id, bytes)
    }

    fn check_batch(&self, id: RequestId, bytes: usize) -> Result<(), Hold> {
        let (batches, serves) = (self.batches, self.consensus_status.service.serves());
        hold_if(batches.must_hold_large_write(bytes), Hold::LargeWrites)?;
        if batches.is_long(bytes) {
            let is_behind_other =
                batches.long_writer(&self.clients.table).is_some_and(|it| it != id);
            return hold_if(is_behind_other || !serves || batches.is_full(), Hold::LongWrite);
        }
        hold_if(!serves, Hold::NoLeader)?;
        hold_if(batches.is_full(), Hold::FullBatch)
    }

    /// Checks whether a batch can accept another request whose reply may be long.
    fn check_room_for_reply(&self, id: RequestId, client: &Client) -> Result<(), Hold> {
        hold_if(!client.has_room_for_value(), Hold::EarlierWrite)?;
        hold_if(!self.clients.table.has_memory_for_value(id.client_id), Hold::ClientMemory)
    }

    fn route_write<'a>(&self, id: RequestId, client: &Client, call: Call<'a>) -> Route<'a> {
        let mode = client.mode(id.sequence);
        match self.admit(Growth::of(call.spec), mode.sender(), &[call.command.encoded()]) {
            Ok(may_grow) => {
                let first = FirstCommand { bytes: call.len_bytes(), transaction: None };
                Route::Write { call, chunk: self.plan_chunk(id, client, first), may_grow }
            }
            Err(limit) => {
                Route::Reject(limit, call.spec.name, Reply::error(self.store.limit_error(limit)))
            }
        }
    }

    fn route_read<'a>(&self, id: RequestId, client: &Client, call: Call<'a>) -> Routed<'a> {
        hold_if(self.blocking.has_pops_woken_by(id.client_id), Hold::OlderPops)?;
        if rule!(ReadWaitsForEarlierWrites, client.count_in_batches() > 0) {
            return self.route_read_after_write(id, client, call);
        }
        if !self.consensus_status.service.serves() {
            return Err(unconfirmed_hold_reason(id, client));
        }
        Ok(Route::Read(Some(call)))
    }

    fn route_read_after_write<'a>(
        &self,
        id: RequestId,
        client: &Client,
        call: Call<'a>,
    ) -> Routed<'a> {
        // Keep scripts out of the batch: an earlier write could make one loop forever, which in a
        // batch would delay all other clients.
        hold_if(call.spec.runs_script, Hold::EarlierWrite)?;
        hold_if(call.is_watch() || call.len_bytes() > LARGE_BYTES, Hold::EarlierWrite)?;
        self.check_write(id, client, 0)?;
        self.check_room_for_reply(id, client)?;
        let estimate = self.estimate_read(client.mode(id.sequence), call.command);
        let (steps, reply_bytes) = estimate.ok_or(Hold::EarlierWrite)?;
        Ok(Route::ReadInBatch { call, steps, reply_bytes })
    }

    fn route_blocking<'a>(&self, id: RequestId, client: &Client, call: Call<'a>) -> Routed<'a> {
        self.check_exclusive(id, client, call.len_bytes())?;
        match self.blocking.next_attempt(self.store, id, call, self.clients.table.now_us) {
            Attempt::Execute => Ok(self.route_write(id, client, call)),
            Attempt::CheckKeys => Ok(Route::Read(Some(call))),
            Attempt::Sleep => Ok(Route::Sleep),
            Attempt::Yield => Err(Hold::OlderPops),
        }
    }

    fn route_exec<'a>(
        &self,
        id: RequestId,
        client: &Client,
        exec: &'a mut Box<Exec>,
    ) -> Routed<'a> {
        if exec.has_failed_watch() || !exec.needs_log_entry() {
            return Ok(Route::LocalExec(exec));
        }
        if self.should_redirect(client) {
            return self.route_to_leader(|| exec.hash_slot(), false);
        }
        self.check_write(id, client, exec.len_bytes())?;
        // A large transaction does not wait for free memory, because the memory it holds is freed
        // only by executing it.
        if exec.len_bytes() <= LARGE_BYTES && !self.batches.has_begun(id) {
            self.check_room_for_reply(id, client)?;
        }
        let (head, mode) = (exec.log_command_head(), client.mode(id.sequence));
        let parts = [head.as_command().encoded(), &exec.queue.data];
        // The queued commands and the watched keys each have a size limit, but together they form
        // one command in the log (PITFALLS 66).
        let bytes_max = self.command_bytes_max;
        if parts[0].len() + parts[1].len() > total_bytes_max(bytes_max) {
            let longer = longer_than(bytes_max);
            let reason = format!("the transaction, together with its watched keys, is {longer}");
            return Ok(Route::Reject(Limit::Size, "exec", Transaction::discard_error(&reason)));
        }
        Ok(match self.admit(exec.queue.growth, mode.sender(), &parts) {
            Ok(may_grow) => {
                let bytes = parts[0].len() + exec.queue.bytes;
                let first = FirstCommand { bytes, transaction: Some(&exec.queue) };
                let chunk = self.plan_chunk(id, client, first);
                Route::Exec { exec, chunk, head, may_grow }
            }
            Err(limit) => Route::Reject(
                limit,
                "exec",
                Transaction::discard_error(&self.store.limit_error(limit)),
            ),
        })
    }

    /// Whether this node redirects the client to the leader, as configured by the `redirect`
    /// setting.
    fn should_redirect(&self, client: &Client) -> bool {
        self.redirects && !self.consensus_status.service.leads() && !client.connection.is_upstream()
    }

    fn route_to_leader<'a>(&self, hash_slot: impl FnOnce() -> u16, is_watch: bool) -> Routed<'a> {
        let address = self.consensus_status.redirect_to.as_ref().ok_or(Hold::NoLeader)?;
        Ok(Route::Redirect { reply: commands::moved_error(hash_slot(), address), is_watch })
    }
}

/// Returns why an unconfirmed read is still waiting. The cause may be the client's unread replies
/// rather than a missing leader.
pub(super) fn unconfirmed_hold_reason(id: RequestId, client: &Client) -> Hold {
    if client.has_room_for_reply(id.sequence) { Hold::NoLeader } else { Hold::UnreadReplies }
}
