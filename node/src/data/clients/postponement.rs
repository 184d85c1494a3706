//! Tracks a write that the store may *postpone*, or has postponed: if the write exceeds its work
//! budget, it is rolled back and must pass a dry run before it is retried
//! (`design/long-requests.md`). During the dry run, the write is its connection's first held
//! request.

use rules::{required, rule};
use store::Store;
use store::apply::{ChunkKind, DryRun, SessionAction};
use store::commands::Transaction;
use store::resp::gateway::TIMED_OUT_US;
use store::resp::{CommandBuf, Reply};

use super::{Client, ClientRequest, Clients, RequestId, Sequence};
use crate::data::hold::Hold;

const WORK_HAS_GROWN: &str = "BUSY the request was not executed, because its work has grown since its dry run: send it again";
const IS_CLOSING: &str = "ERR the long request was not executed, because its connection is closing";

#[derive(Clone, Copy, Debug)]
pub(super) enum Postponement {
    /// A direct client's write enters the log with a small step budget.
    Possible,
    InDryRun {
        seed: u64,
    },
    Passed(DryRun),
    /// A direct client's write enters the log with the full step budget, without waiting for its
    /// dry run to finish.
    Waived,
}

impl Client {
    fn postponement_of(&self, sequence: Sequence) -> Option<Postponement> {
        self.postponement.filter(|(owner, _)| *owner == sequence).map(|(_, state)| state)
    }

    pub(in crate::data) fn dry_run_seed(&self, sequence: Sequence) -> Option<u64> {
        let Postponement::InDryRun { seed } = self.postponement_of(sequence)? else { return None };
        Some(seed)
    }

    /// Returns the reason to wait if this request would overtake a queued request or a write that
    /// may be postponed.
    pub(in crate::data) fn check_order(&self, sequence: Sequence) -> Result<(), Hold> {
        match self.postponement {
            _ if self.has_held() => Err(Hold::EarlierRequest),
            Some((_, Postponement::InDryRun { .. })) => Err(Hold::DryRun),
            Some((owner, Postponement::Possible | Postponement::Passed(_)))
                if owner != sequence =>
            {
                rule!(RequestWaitsBehindPostponable, Err(Hold::EarlierRequest), instead_of = Ok(()))
            }
            _ => Ok(()),
        }
    }

    /// Returns the arguments that precede a direct (non-gateway) client's write in the log command.
    pub(in crate::data) fn direct_head(&self, sequence: Sequence) -> CommandBuf {
        match self.postponement_of(sequence) {
            Some(Postponement::Possible) => SessionAction::Postponable(None).command(),
            Some(Postponement::Passed(run)) => SessionAction::Postponable(Some(run)).command(),
            _ => CommandBuf::default(),
        }
    }

    pub(in crate::data) fn chunk_kind(&self, sequence: Sequence) -> ChunkKind {
        match (self.postponement_of(sequence), self.next_chunk_seed) {
            _ if self.is_exclusive(sequence) => ChunkKind::MayBlock,
            (Some(Postponement::Passed(run)), _) => ChunkKind::DryRun(run),
            (_, Some(seed)) => ChunkKind::DryRun(DryRun { steps: 0, seed }),
            (_, None) => ChunkKind::NoDryRun,
        }
    }

    /// Returns the write at the front of the connection's wait queue, encoded as a log command.
    pub(in crate::data) fn first_held_write(&self) -> Option<Vec<u8>> {
        match &self.held.front()?.request {
            ClientRequest::Command(write) => Some(write.call().command.encoded().to_vec()),
            ClientRequest::Exec(exec) => {
                Some([exec.log_command_head().as_command().encoded(), &exec.queue.data].concat())
            }
            _ => None,
        }
    }

    /// Whether the connection's requests must still be executed after its socket is gone. This
    /// applies to requests that are not in the log yet only because they waited behind a
    /// postponable write.
    pub fn outlives_socket(&self) -> bool {
        let is_delayed = self.postponement.is_some() && self.has_pipeline();
        // A client that drops replies but is not closing must have lost its socket already.
        let has_leftover_requests = self.drops_replies && self.has_held();
        !self.closing && !self.connection.is_upstream() && (is_delayed || has_leftover_requests)
    }
}

impl Clients {
    /// Lets the store postpone a new script or transaction (roll it back for a dry run), provided
    /// that it comes from a direct client with no other pending request.
    pub(in crate::data) fn allow_postponement(&mut self, id: RequestId) {
        let Some(client) = self.table.get(id.client_id) else { return };
        if !client.connection.is_upstream() && !client.has_pipeline() {
            rule!(LoneScriptIsPostponable, self.set_postponement(id, Postponement::Possible));
        }
    }

    /// Sets the postponement state and restarts the request's wait timeout. That timeout limits the
    /// wait for the cluster, so time spent in a dry run must not count.
    fn set_postponement(&mut self, id: RequestId, state: Postponement) {
        let now_us = self.table.now_us;
        let Some(client) = self.table.get_mut(id.client_id) else { return };
        client.postponement = Some((id.sequence, state));
        client.reset_arrival_time(id.sequence, now_us);
    }

    /// Queues a request until its dry run finishes. If it has already passed a dry run, rejects it
    /// instead and returns false.
    pub(in crate::data) fn postpone(
        &mut self,
        id: RequestId,
        write: ClientRequest,
        seed: u64,
    ) -> bool {
        let state = self.table.get(id.client_id).and_then(|it| it.postponement_of(id.sequence));
        if rule!(SecondPostponementIsRejected, matches!(state, Some(Postponement::Passed(_)))) {
            self.complete(id, &Reply::error(WORK_HAS_GROWN));
            return false;
        }
        self.set_postponement(id, Postponement::InDryRun { seed });
        self.restart(id, write);
        true
    }

    pub(in crate::data) fn pass_dry_run(&mut self, id: RequestId, steps: u64) {
        if let Some(seed) = self.table.get(id.client_id).and_then(|it| it.dry_run_seed(id.sequence))
        {
            self.set_postponement(id, Postponement::Passed(DryRun { steps, seed }));
        }
    }

    pub(in crate::data) fn reject_postponed(&mut self, id: RequestId, text: &str) {
        match self.remove_first_held(id.client_id) {
            Some(ClientRequest::Exec(_)) => {
                self.statistics.activity.add_rejected("exec");
                self.complete(id, &Transaction::discard_error(text));
            }
            other => {
                if let Some(ClientRequest::Command(write)) = other {
                    self.statistics.activity.add_rejected(write.call().spec.name);
                }
                self.complete(id, &Reply::error(text.to_owned()));
            }
        }
    }

    /// Returns whether a dry run should continue. It continues only as long as this node would
    /// notice the client disconnecting. Otherwise the client could reconnect and send newer writes,
    /// which the postponed write would then overwrite. If this returns false, the request has
    /// either been completed or enters the log now.
    pub(in crate::data) fn continue_dry_run(
        &mut self,
        id: RequestId,
        store: Option<&Store>,
    ) -> bool {
        let client = self.table.get(id.client_id);
        let Some(client) = client.filter(|it| it.dry_run_seed(id.sequence).is_some()) else {
            return false;
        };
        let has_waited =
            self.table.now_us >= client.pending_request(id.sequence).arrived_us + TIMED_OUT_US;
        if let Some(chunk) = client.chunk_of(id.sequence) {
            if required!(VoidNumberEndsDryRun, store.is_none_or(|it| it.accepts_chunk(chunk.id))) {
                return true;
            }
            self.remove_first_held(id.client_id);
            self.complete_with_end(id);
        } else if required!(DryRunNeedsVisibleClient, self.table.has_room(id.client_id)) {
            return true;
        } else if client.is_ending() && has_waited && !client.has_pipeline() {
            self.reject_postponed(id, IS_CLOSING);
        } else {
            self.set_postponement(id, Postponement::Waived);
        }
        false
    }
}
