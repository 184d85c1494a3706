//! Requests that wait for a leader, for room in a batch, or for an earlier request of their
//! connection. If a waiting request is refused, the later ones of its connection are refused too.

use std::cmp::Reverse;

use paxos::Now;

use super::clients::{ClientRequest, HeldRequest, Stage};
use super::transactions::is_watch;
use super::{Engine, IterationBudget, WaitingRead};
use crate::resp::Reply;

/// An accepted request counts as one more retry for each `RETRY_BYTES` bytes, because many
/// arguments take longer.
const RETRY_BYTES: usize = 1024;
/// If a command has to wait again, it counts as at most this many retries, because only its first
/// arguments were checked.
const FAILED_RETRY_MAX: usize = 32;

pub(super) const REMOVED: &str =
    "CLUSTERDOWN This node was removed from the cluster, the command was not executed";

impl Engine {
    /// Tries to accept the waiting requests, one connection after the other.
    pub(super) fn retry_held(&mut self, now: Now, budget: &mut IterationBudget) {
        let mut is_any_taken = false;
        for _ in 0..self.clients.holding_count() {
            if budget.retries == 0 || self.batch_is_full() {
                break;
            }
            let Some((client_id, mut requests)) = self.clients.take_next_held() else { break };
            while budget.retries > 0
                && let Some(held) = requests.pop_front()
            {
                let retries = held.request.len_bytes() / RETRY_BYTES;
                let left = self.take_held(now, held);
                let retries = if left.is_none() { retries } else { retries.min(FAILED_RETRY_MAX) };
                budget.retries = budget.retries.saturating_sub(1 + retries);
                if let Some(held) = left {
                    requests.push_front(held);
                    break;
                }
                is_any_taken = true;
            }
            self.clients.put_back(client_id, requests);
        }
        self.retries_more |= budget.retries == 0 && is_any_taken;
    }

    /// Refuses requests that have waited for `hold_us`, and all later ones of their connections.
    pub(super) fn refuse_held_for(&mut self, now: Now, hold_us: u64) {
        if self.clients.holding_count() == 0 {
            return;
        }
        self.retry_held(now, &mut IterationBudget::full());
        self.refuse_overdue(now, hold_us);
    }

    /// Refuses all requests that are certainly not executed, because this node is about to stop.
    pub(crate) fn refuse_unsent(&mut self, now: Now) {
        self.restart_reads();
        self.refuse_open_batch(self.why_overdue(now));
        self.refuse_overdue(now, 0);
    }

    /// Returns the error for a request that has waited too long.
    pub(super) fn why_overdue(&self, now: Now) -> &'static str {
        if self.configuration().removed.contains(&self.replica.id()) {
            REMOVED
        } else if self.replica.leading().is_some() || self.serves(now) && self.batch_is_full() {
            "TRYAGAIN The cluster is overloaded, the command was not executed"
        } else if self.replica.happy_with(now).is_none() {
            "CLUSTERDOWN The cluster has no leader, the command was not executed"
        } else if self.is_stuck_on_full_disk {
            "CLUSTERDOWN The disk of this node is full, the command was not executed: use another node"
        } else if self.serves(now) {
            "CLUSTERDOWN The leader does not answer this node, the command was not executed"
        } else {
            "CLUSTERDOWN This node is behind the leader, the command was not executed: use another node"
        }
    }

    /// Like [`Engine::refuse_held_for`], but does not try to accept the requests first.
    pub(super) fn refuse_overdue(&mut self, now: Now, hold_us: u64) {
        let reply = Reply::error(self.why_overdue(now));
        for _ in 0..self.clients.holding_count() {
            let Some((client_id, requests)) = self.clients.take_next_held() else { break };
            let Some(client) = self.clients.get(client_id) else { continue };
            let Some(first) = requests.front().map(|held| held.id.sequence) else { continue };
            // Do not refuse requests that only wait for earlier requests of the same connection, or
            // until the client reads earlier replies. A node that stops (`hold_us` is 0) does not
            // wait for the client.
            let waits_for_client =
                client.is_at_work() || (hold_us > 0 && !client.takes_reply_to(first));
            let is_due = client.unanswered(first).arrived_us + hold_us <= now.mono_us;
            if waits_for_client || !is_due {
                self.clients.put_back(client_id, requests);
            } else {
                requests.iter().for_each(|held| self.refuse_held(held, &reply));
            }
        }
    }

    /// Refuses a waiting request. `reply` says that it was not executed.
    pub(super) fn refuse_held(&mut self, held: &HeldRequest, reply: &Reply) {
        let HeldRequest { id, request } = held;
        self.counts.held_refused += 1;
        match request {
            ClientRequest::Command(command) => {
                if is_watch(command.spec()) {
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
