//! Retries *held* requests (those queued until they can run), and rejects those that cannot be
//! executed in time. When a request is rejected, so are the requests queued behind it.

use paxos::Now;
use store::UsersError;
use store::resp::Reply;

use super::Data;
use super::batching::{BatchedRequest, RequestKind};
use super::clients::{ClientRequest, HeldRequest};
use super::hold::Hold;
use super::route::{Route, unconfirmed_hold_reason};
use crate::exchange::PatchFailure;

impl Data {
    /// Retries the held (waiting) requests, one connection at a time.
    pub(super) fn retry_held(&mut self) {
        for _ in 0..self.clients.holding_count() {
            if self.batches.is_full() {
                break;
            }
            let Some((client_id, mut requests)) = self.clients.remove_next_held() else { break };
            while requests.front_mut().is_some_and(|held| self.try_dispatch(held).is_ok()) {
                requests.pop_front();
            }
            self.clients.put_back(client_id, requests);
        }
    }

    /// Rejects all requests that are not in a sent batch, because this node is about to stop.
    pub fn reject_unsent(&mut self) {
        self.restart_reads();
        self.reject_open_batch();
        self.reject_connections(|_, _| Some(Hold::NoLeader));
    }

    /// Rejects the requests whose deadline has passed.
    pub(super) fn reject_overdue(&mut self, now: Now) {
        self.reject_connections(|data, first| data.overdue_reason(now, first));
    }

    /// If a queued request is overdue, returns why it is still waiting. Routes the request again,
    /// because the reason may have changed since the last retry.
    fn overdue_reason(&mut self, now: Now, held: &mut HeldRequest) -> Option<Hold> {
        self.collect_watches(held);
        let (client, hold_us) =
            (self.clients.table.get(held.id.client_id)?, self.behaviour.hold_ms * 1_000);
        let arrived_us = client.pending_request(held.id.sequence).arrived_us;
        // Skip the routing if possible: no request is overdue before `hold_us` has passed, whatever
        // it is waiting for.
        if now.mono_us < arrived_us + hold_us {
            return None;
        }
        let reason = match self.router().route(held.id, client, &mut held.request) {
            Err(reason) => reason,
            // The read is routable, so it is still waiting either because the leader did not
            // confirm it in time, or because the batch was full and it was not retried.
            Ok(Route::Read(_) | Route::SpeculativeBlocks) => {
                match unconfirmed_hold_reason(held.id, client) {
                    Hold::NoLeader if self.batches.is_full() => Hold::FullBatch,
                    reason => reason,
                }
            }
            Ok(_) if self.batches.is_full() => Hold::FullBatch,
            Ok(_) => return None,
        };
        (reason.deadline_us(arrived_us, self.served_us, hold_us)? <= now.mono_us).then_some(reason)
    }

    /// Rejects all of a connection's held (waiting) requests if `reason_for` returns a reason for
    /// the first one. Skips connections whose earlier requests are still executing.
    fn reject_connections(
        &mut self,
        reason_for: impl Fn(&mut Data, &mut HeldRequest) -> Option<Hold>,
    ) {
        for _ in 0..self.clients.holding_count() {
            let Some((client_id, mut requests)) = self.clients.remove_next_held() else { break };
            let is_idle =
                self.clients.table.get(client_id).is_some_and(|client| !client.is_executing());
            match requests.front_mut().filter(|_| is_idle).and_then(|first| reason_for(self, first))
            {
                Some(reason) => {
                    let reply = reason.rejection(self.consensus_status.service);
                    for held in &requests {
                        self.reject_held(held, &reply);
                    }
                }
                None => self.clients.put_back(client_id, requests),
            }
        }
    }

    /// Rejects a held (waiting) request with `reply`, which states that it was not executed.
    fn reject_held(&mut self, held: &HeldRequest, reply: &Reply) {
        let HeldRequest { id, request, .. } = held;
        if self.blocking.sleep_instead_of_rejecting(&mut self.clients, &self.store, *id) {
            return;
        }
        self.counts.held_rejected += 1;
        self.clients.table.close_upstream(id.client_id);
        if self.consensus_status.service.should_reroute_clients() {
            self.rejected_connections.insert(id.client_id);
        }
        match request {
            ClientRequest::Barrier => {
                return self.users.end_barrier(&mut self.clients, *id, Some(reply.clone()));
            }
            ClientRequest::Command(command) => {
                if command.call().is_watch() {
                    self.clients.mark_watch_failed(id.client_id);
                }
            }
            ClientRequest::Session(_)
            | ClientRequest::Resume(_)
            | ClientRequest::Blocks
            | ClientRequest::PutBack(_) => {}
            ClientRequest::Exec(_) => self.clients.unwatch(id.client_id),
            ClientRequest::Unwatch(own_reply) => {
                self.clients.unwatch(id.client_id);
                return self.clients.complete(*id, own_reply);
            }
        }
        self.clients.complete(*id, reply);
    }

    /// Closes the connections that are waiting for the oldest sent batch, because its outcome is
    /// unknown.
    pub(super) fn close_oldest_batch(&mut self) {
        for request in self.batches.remove_lost() {
            self.abandon(request.kind);
            self.clients.close_with_unknown_outcome(request.id);
        }
    }

    /// Cleans up after a request whose batch will not be applied on this node. Call this for each
    /// request in the batch.
    fn abandon(&mut self, kind: RequestKind) {
        const UNKNOWN: &str = "this node got no reply from a leader, so a change may still take effect: list the \
             users again";
        match kind {
            RequestKind::Update(update) => {
                self.pubsub.abandon_update(&mut self.clients.table, &update)
            }
            RequestKind::Users(responder) => {
                responder.send(Err(UsersError::TryAgain(UNKNOWN.into())))
            }
            RequestKind::Patch(responder) => (responder.0)(Err(PatchFailure::TryAgain(
                "this node got no reply from a leader".into(),
            ))),
            RequestKind::Write
            | RequestKind::Blocks
            | RequestKind::MixedChunk(_)
            | RequestKind::Read(_)
            | RequestKind::Exec(_) => {}
        }
    }

    /// Abandons all batches. `unknown` is the number of batches, starting with the oldest, whose
    /// outcome is unknown. The others are guaranteed not to be executed.
    pub(super) fn abandon_batches(&mut self, unknown: usize) {
        (0..unknown).for_each(|_| self.close_oldest_batch());
        let requests = self.batches.remove_sent();
        self.reject_batched(requests);
        self.reject_open_batch();
    }

    fn reject_open_batch(&mut self) {
        let requests = self.batches.remove_open();
        self.reject_batched(requests);
    }

    /// Rejects requests that are guaranteed not to be executed, and the requests queued behind
    /// them.
    fn reject_batched(&mut self, requests: Vec<BatchedRequest>) {
        let reply = Hold::NoLeader.rejection(self.consensus_status.service);
        for request in requests {
            self.abandon(request.kind);
            let id = request.id;
            if self.blocking.sleep_instead_of_rejecting(&mut self.clients, &self.store, id) {
                continue;
            }
            self.clients.table.close_upstream(id.client_id);
            self.clients.complete(id, &reply);
            for held in self.clients.remove_held(id.client_id) {
                self.reject_held(&held, &reply);
            }
        }
    }
}
