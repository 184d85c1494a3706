//! Requests that wait for a leader, for room in a batch, or for an earlier request of their
//! connection. If a waiting request is refused, the later ones of its connection are refused too.

use std::cmp::Reverse;

use paxos::Now;

use super::clients::{ClientRequest, HeldRequest, Stage};
use super::transactions::is_watch;
use super::users::is_barrier;
use super::{Data, WaitingRead};
use crate::exchange::Service;
use store::resp::Reply;

impl Data {
    /// Tries to accept the waiting requests, one connection after the other.
    pub(super) fn retry_held(&mut self) {
        for _ in 0..self.clients.holding_count() {
            if self.batch_is_full() {
                break;
            }
            let Some((client_id, mut requests)) = self.clients.take_next_held() else { break };
            while let Some(held) = requests.pop_front() {
                if let Some(held) = self.take_held(held) {
                    requests.push_front(held);
                    break;
                }
            }
            self.clients.put_back(client_id, requests);
        }
    }

    /// Refuses all requests that are not in a sent batch, because this node is about to stop.
    pub fn refuse_unsent(&mut self, now: Now) {
        self.restart_reads();
        self.refuse_open_batch();
        self.refuse_overdue(now, 0);
    }

    /// Returns the error for a request that has waited too long.
    pub(super) fn why_overdue(&self) -> String {
        let service = self.standing.service;
        let why = match service.why_not() {
            Some(why) => why,
            None if service == Service::Follows && !self.batch_is_full() => {
                "The leader does not answer this node"
            }
            None => {
                return "TRYAGAIN The cluster is overloaded, the command was not executed".into();
            }
        };
        format!("CLUSTERDOWN {why}, the command was not executed: use another node")
    }

    /// Refuses requests that have waited for `hold_us`, and all later ones of their connections.
    pub(super) fn refuse_overdue(&mut self, now: Now, hold_us: u64) {
        for _ in 0..self.clients.holding_count() {
            let Some((client_id, requests)) = self.clients.take_next_held() else { break };
            let Some(client) = self.clients.get(client_id) else { continue };
            let Some(first) = requests.front() else { continue };
            let sequence = first.id.sequence;
            // Do not refuse requests that only wait for earlier requests of the same connection.
            // Unless the node stops (`hold_us` is 0), they may also wait until the client reads
            // earlier replies, or until other large writes are executed.
            let may_continue = now.mono_us < self.served_us + hold_us;
            let is_patient = !client.takes_reply_to(sequence)
                || self.batches.holds_back(first.request.len_bytes())
                || (may_continue && self.is_long(first.request.len_bytes()))
                || self.waiters.is_cause(client_id);
            let is_due = client.unanswered(sequence).arrived_us + hold_us <= now.mono_us;
            if client.is_at_work() || (hold_us > 0 && is_patient) || !is_due {
                self.clients.put_back(client_id, requests);
            } else {
                let reply = Reply::error(self.why_overdue());
                requests.iter().for_each(|held| self.refuse_held(held, &reply));
            }
        }
    }

    /// Refuses a waiting request. `reply` says that it was not executed.
    pub(super) fn refuse_held(&mut self, held: &HeldRequest, reply: &Reply) {
        let HeldRequest { id, request } = held;
        if self.sleeps_instead_of_refusal(*id) {
            return;
        }
        self.counts.held_refused += 1;
        self.clients.end_link(id.client_id);
        if self.standing.service.sends_clients_away() {
            self.sent_away.insert(id.client_id);
        }
        match request {
            ClientRequest::Command(command) if is_barrier(command.spec) => {
                return self.end_barrier(*id, Some(reply.clone()));
            }
            ClientRequest::Command(command) => {
                if is_watch(command.spec) {
                    self.watch_failed(id.client_id);
                }
            }
            ClientRequest::Exec(_) => self.unwatch(id.client_id),
            ClientRequest::Unwatch(own_reply) => {
                self.unwatch(id.client_id);
                return self.clients.complete(*id, own_reply);
            }
        }
        self.clients.complete(*id, reply);
    }

    /// Turns accepted reads into waiting requests again. This is safe: a read changes no data.
    pub(super) fn hold_reads(&mut self, reads: impl IntoIterator<Item = WaitingRead>) {
        let held = reads.into_iter().map(|read| {
            let request = ClientRequest::Command(read.command);
            HeldRequest { id: read.id, request }
        });
        let mut accepted: Vec<HeldRequest> = held.collect();
        // Sort the newest first. Each request is then inserted at the front of its queue, which is
        // fast.
        accepted.sort_by_key(|held| (held.id.client_id, Reverse(held.id.sequence)));
        for held in accepted {
            self.clients.set_stage(held.id, Stage::Waiting, 0);
            self.clients.hold(held);
        }
    }
}
