//! Applies chosen slots and answers the requests in them.

use std::collections::VecDeque;

use bytes::Bytes;
use paxos::{Configuration, Now, Slot, Value};
use rules::rule;

use super::arguments::Arguments;
use super::batch::{Batch, BatchError};
use super::clients::{Clients, OUT_BYTES_REFUSE, RequestId};
use super::{
    BATCH_STEPS_MAX, Engine, IterationBudget, ProposalOutcome, ProposedRequest, RequestKind,
};
use crate::resp::Reply;
use crate::store::{Applying, Reading, Store};

/// If applying a slot needs more steps (of about half a microsecond) than this, another thread
/// applies it, because it would block the event loop.
pub(super) const LONG_STEPS: usize = 2 * BATCH_STEPS_MAX;

/// A configuration with a store version that this program does not support. The node has to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "configuration {number} needs store version {store_version}, but this release supports only up \
     to {newest}: this node stops, because it cannot apply newer log entries. Install the release \
     that the other members run (paxosctl up), and start this node again"
)]
pub struct UnsupportedStoreVersion {
    pub number: u32,
    pub store_version: u32,
    pub newest: u32,
}

impl UnsupportedStoreVersion {
    /// Returns `Some` if the configuration needs a newer store version than `newest`.
    pub fn of(configuration: &Configuration, newest: u32) -> Option<UnsupportedStoreVersion> {
        let Configuration { number, store_version, .. } = *configuration;
        let unsupported = UnsupportedStoreVersion { number, store_version, newest };
        (store_version > newest).then_some(unsupported)
    }
}

#[derive(Debug)]
pub(super) struct UnappliedSlots {
    /// The first slot that is not applied.
    first: Slot,
    /// The configuration in effect at `first`. The replica may already know a newer one.
    pub(super) configuration: Configuration,
    pub(super) chosen: VecDeque<(Slot, Value)>,
    /// The configuration that needs a newer program, if there is one. The node then applies no more
    /// slots.
    unsupported: Option<UnsupportedStoreVersion>,
}

impl UnappliedSlots {
    pub(super) fn new(first: Slot, configuration: Configuration) -> UnappliedSlots {
        let chosen = VecDeque::new();
        UnappliedSlots { first, configuration, chosen, unsupported: None }
    }

    pub(super) fn take_next(&mut self) -> Option<(Slot, Value)> {
        let (slot, value) = self.chosen.pop_front()?;
        assert_eq!(slot, self.first, "slots must be applied in order");
        Some((slot, value))
    }
}

/// The reply to a read that is not executed, because its client has too many unread replies.
pub(super) fn too_long() -> Reply {
    Reply::error("TRYAGAIN The command was not executed: read the earlier replies, then retry")
}

impl Engine {
    pub fn first_unapplied(&self) -> Slot {
        self.unapplied.first
    }

    pub fn configuration_in_effect(&self) -> &Configuration {
        &self.unapplied.configuration
    }

    /// Returns `Some` if a configuration needs a newer program. The node then has to stop.
    pub fn unsupported_store_version(&self) -> Option<UnsupportedStoreVersion> {
        self.unapplied.unsupported
    }

    /// Whether this program supports the store version of this configuration.
    pub(super) fn can_apply_by(&mut self, configuration: &Configuration) -> bool {
        let newest = self.replica.store_version_newest();
        let unsupported = UnsupportedStoreVersion::of(configuration, newest);
        self.unapplied.unsupported = self.unapplied.unsupported.or(unsupported);
        unsupported.is_none()
    }

    /// Applies as many chosen slots as one iteration may apply. Returns false if there was none.
    pub(super) fn apply_backlog(&mut self, now: Now, budget: &mut IterationBudget) -> bool {
        let before = self.first_unapplied();
        while budget.apply_steps > 0
            && !self.has_lent_store()
            && self.unsupported_store_version().is_none()
            && let Some(steps) = self.next_steps()
            && steps <= LONG_STEPS
        {
            budget.apply_steps = budget.apply_steps.saturating_sub(steps);
            self.apply_next(now);
        }
        self.first_unapplied() > before
    }

    /// Returns the [steps](super::batch) for applying the next chosen slot. `None` if there is none.
    pub(super) fn next_steps(&self) -> Option<usize> {
        let (_, value) = self.unapplied.chosen.front()?;
        let Value::Batch { payload, .. } = value else { return Some(1) };
        let Ok(batch) = Batch::read(payload) else { return Some(1) };
        let commands = batch.command_count as usize;
        let due_steps = self.store.due_steps(batch.stamp_ms, batch.behind_ms, commands);
        Some(1 + batch.steps as usize + due_steps)
    }

    pub(super) fn apply_all(&mut self, now: Now) {
        assert!(!self.has_lent_store(), "slots cannot be applied while a long task uses the store");
        while self.unsupported_store_version().is_none() && !self.unapplied.chosen.is_empty() {
            self.apply_next(now);
        }
    }

    fn apply_next(&mut self, now: Now) {
        let Some((slot, value)) = self.unapplied.take_next() else { return };
        let began_us = self.counts.stopwatch.map(|now_us| now_us());
        if let Value::Configuration { id, configuration } = &value {
            if self.can_apply_by(configuration) {
                self.store.set_version(configuration.store_version);
                self.unapplied.configuration = configuration.clone();
            }
            let outcome = ProposalOutcome::Chosen { number: configuration.number, slot };
            self.proposals.outcomes.push((*id, outcome));
        }
        if let Some((payload, requests)) = self.begin_batch(value) {
            let Engine { store, clients, counts, .. } = self;
            apply_batch(store, now, slot, &payload, requests, &mut |id, is_write, reply| {
                let client = clients.get(id.client_id);
                let takes_replies =
                    client.is_some_and(|client| client.reply_bytes() < OUT_BYTES_REFUSE);
                counts.reads_served += u64::from(takes_replies && !is_write);
                let reply = if takes_replies || is_write { reply() } else { too_long() };
                if may_answer(clients, id, is_write.then_some(slot)) {
                    clients.complete(id, &reply);
                }
            });
            self.measure_time(now);
        }
        self.end_slot(slot, began_us);
    }

    /// Removes a chosen batch from those in flight. Returns its payload and its requests.
    pub(super) fn begin_batch(&mut self, value: Value) -> Option<(Bytes, Vec<ProposedRequest>)> {
        let Value::Batch { id, payload } = value else { return None };
        let requests = self.proposals.remove(id).map(|batch| {
            let took_us = self.clients.now_us.saturating_sub(batch.proposed_us);
            self.counts.committed.push((took_us, batch.requests.len() as u32));
            batch.requests
        });
        Some((payload, requests.unwrap_or_default()))
    }

    /// Called when the store has applied `slot`. `began_us` is the start time, if it was measured.
    pub(super) fn end_slot(&mut self, slot: Slot, began_us: Option<u64>) {
        self.unapplied.first = slot.next();
        self.reads.confirmed.applied(slot.next());
        self.reads.confirmed.retry_past_deadline();
        self.divergence.add((slot, self.store.state_hash()));
        if let (Some(began_us), Some(now_us)) = (began_us, self.counts.stopwatch) {
            self.counts.applied_us.push(now_us().saturating_sub(began_us));
        }
    }
}

/// Answers one request of an applied batch. The arguments are the id of the request, whether it is
/// a write, and a function that creates the reply. If the client has too many unread replies, the
/// reply to a read need not be created.
type Answer<'a> = dyn FnMut(RequestId, bool, &mut dyn FnMut() -> Reply) + 'a;

/// Applies a batch, and calls `answer` for each request. A read sees only earlier commands.
#[cfg_attr(
    not(feature = "mutants"),
    expect(unused_variables, reason = "only tests that break a rule use `now`")
)]
pub(super) fn apply_batch(
    store: &mut Store,
    now: Now,
    slot: Slot,
    payload: &[u8],
    requests: Vec<ProposedRequest>,
    answer: &mut Answer<'_>,
) {
    let mut batch = Batch::read(payload).unwrap_or_else(|error| cannot_apply(slot, &error));
    let log_time_ms = batch.stamp_ms.max(rule!(LogTimeNeverGoesBack, store.time_ms()));
    let time_ms = rule!(ApplyUsesLogTime, log_time_ms, instead_of = now.wall_ms);
    let applying = Applying { slot: slot.0, time_ms, seed: batch.seed };
    store.set_behind_ms(batch.behind_ms);
    store.set_limits(batch.limits);
    store.mark_time(applying);
    let is_read = |request: &ProposedRequest| matches!(request.kind, RequestKind::Read(_));
    let mut requests = requests.into_iter().peekable();
    let mut argv = Vec::new();
    loop {
        while let Some(ProposedRequest { id, kind: RequestKind::Read(read), .. }) =
            requests.next_if(is_read)
        {
            answer(id, false, &mut || read_in_batch(store, applying, &read.arguments));
        }
        if !batch.next_command(&mut argv).unwrap_or_else(|error| cannot_apply(slot, &error)) {
            break;
        }
        let reply = store.apply_for(applying, &argv, requests.peek().is_some());
        if let Some(ProposedRequest { id, kind, .. }) = requests.next() {
            let mut reply = Some(match kind {
                RequestKind::Exec(exec) => exec.reply(reply),
                RequestKind::Write | RequestKind::Read(_) => reply,
            });
            answer(id, true, &mut || reply.take().expect("the reply is taken once"));
        }
    }
    assert!(
        requests.next().is_none(),
        "slot {slot} has fewer commands than requests that wait for their replies"
    );
}

fn cannot_apply(slot: Slot, error: &BatchError) -> ! {
    panic!("slot {slot} cannot be applied: {error}")
}

fn read_in_batch(store: &Store, applying: Applying, arguments: &Arguments) -> Reply {
    let reading = Reading { clock_ms: applying.time_ms, seed: applying.seed };
    let reply = store.read(reading, &arguments.slices());
    reply.expect("a read that uses log time never returns `PastDeadline`")
}

/// Returns true if the client may get the reply to an applied request. If an earlier request of the
/// connection was not executed, closes the connection and returns false. `written_in` is the slot
/// of a write, and `None` for a read.
pub(super) fn may_answer(clients: &mut Clients, id: RequestId, written_in: Option<Slot>) -> bool {
    let Some(client) = clients.get_mut(id.client_id) else { return false };
    client.last_write_slot = written_in.map_or(client.last_write_slot, |slot| slot.0);
    let is_behind_lost = client.has_lost_before(id.sequence);
    if is_behind_lost {
        clients.close_with_unknown_outcome(id.client_id);
    }
    !is_behind_lost
}
