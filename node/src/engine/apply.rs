//! Applies chosen slots and answers the requests in them.

use std::collections::VecDeque;

use paxos::{Ballot, BatchId, Configuration, Now, Slot, Value};
use rules::rule;
use smallvec::SmallVec;

use super::arguments::Arguments;
use super::batch::{BATCH_STEPS_MAX, Batch};
use super::clients::{Clients, OUT_BYTES_REFUSE, RequestId};
use super::data_limit::DISK_IS_FULL;
use super::entry::{Entry, Head};
use super::own_batches::{BatchedRequest, RequestKind};
use super::{Engine, IterationBudget};
use crate::command::Transaction;
use crate::resp::Reply;
use crate::store::{Applying, Reading, Store};

/// If applying a slot needs more steps (of about half a microsecond) than this, another thread
/// applies it, because it would block the event loop.
pub(super) const LONG_STEPS: usize = 2 * BATCH_STEPS_MAX;

/// The outcome of a configuration change that this node has proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalOutcome {
    /// The value was chosen in `slot`. In the slots after it, configuration `number` is in effect.
    Chosen { number: u32, slot: Slot },
    /// Another value was chosen in the slot.
    Lost,
    /// The outcome is unknown, because this node got a snapshot instead of the log entry.
    Unknown,
}

/// An entry that is not void.
pub(super) struct ValidEntry {
    slot: Slot,
    head: Head,
    /// The batches that are not void, each with the requests of this node that wait for it.
    pub(super) batches: SmallVec<[(Batch, Vec<BatchedRequest>); 2]>,
}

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

    /// Returns the [steps](super::batch) for applying the next chosen slot. `None` if there is
    /// none.
    pub(super) fn next_steps(&self) -> Option<usize> {
        let (_, value) = self.unapplied.chosen.front()?;
        let Value::Batch { payload, .. } = value else { return Some(1) };
        let Ok(entry) = Entry::read(payload) else { return Some(1) };
        let (steps, commands) = entry.batches().fold((1, 0), |(steps, commands), batch| {
            (steps + batch.steps, commands + batch.command_count)
        });
        Some(steps + self.store.due_steps(entry.head.stamp_ms, entry.head.behind_ms, commands))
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
        if let Value::Configuration { id, configuration } = value {
            self.apply_configuration(slot, id, configuration);
        } else if let Some(entry) = self.begin_entry(now, slot, &value) {
            let Engine { store, clients, counts, .. } = self;
            entry.apply(store, now, &mut |id, is_write, reply| {
                let client = clients.get(id.client_id);
                let takes_replies =
                    client.is_some_and(|client| client.reply_bytes() < OUT_BYTES_REFUSE);
                counts.reads_served += u64::from(takes_replies && !is_write);
                let reply = if takes_replies || is_write { reply() } else { too_long() };
                note_write(clients, id, is_write.then_some(slot));
                clients.complete(id, &reply);
            });
            self.measure_time(now);
        }
        self.end_slot(slot, began_us);
    }

    fn apply_configuration(&mut self, slot: Slot, id: BatchId, configuration: Configuration) {
        let number = configuration.number;
        self.outcomes.push((id, ProposalOutcome::Chosen { number, slot }));
        if !self.can_apply_by(&configuration) {
            return;
        }
        self.store.set_version(configuration.store_version);
        let lowest = Ballot { configuration: number, ..Ballot::ZERO };
        rule!(ConfigurationEndsOlderBallots, self.store.order.enter(lowest));
        if configuration.removed.contains(&self.replica.id()) {
            self.refuse_batches_after_removal();
        }
        self.unapplied.configuration = configuration;
    }

    /// Decides which batches of a chosen value are executed (`store/order.rs`). Returns `None` if
    /// the value is no entry with batches or a time stamp, or if it is void.
    pub(super) fn begin_entry(
        &mut self,
        now: Now,
        slot: Slot,
        value: &Value,
    ) -> Option<ValidEntry> {
        let Value::Batch { payload, .. } = value else { return None };
        let entry = Entry::read(payload)
            .unwrap_or_else(|error| panic!("slot {slot} cannot be applied: {error}"));
        let has_new_leader = entry.head.ballot > self.store.order.ballot();
        if !self.store.order.enter(entry.head.ballot) {
            self.counts.entries_void += 1;
            return None;
        }
        if has_new_leader {
            self.restart_reads();
        }
        let mut batches = SmallVec::new();
        for batch in entry.batches() {
            if self.store.order.take(batch.name) {
                let requests = self.take_executed(now, batch.name);
                batches.push((batch, requests));
            } else {
                self.counts.batches_void += 1;
            }
        }
        if self.serves_as_leader() {
            // All nodes wait for the first entry of a leader. The reads of any node may wait for a
            // time mark.
            let to_report = &mut self.leading.to_report;
            match has_new_leader || batches.is_empty() {
                true => to_report.extend(self.replica.configuration().members.keys()),
                false => to_report.extend(entry.batches().map(|batch| batch.name.node)),
            }
        }
        Some(ValidEntry { slot, head: entry.head, batches })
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

impl ValidEntry {
    /// Executes the commands, and calls `answer` for each request of this node.
    #[cfg_attr(
        not(feature = "mutants"),
        expect(unused_variables, reason = "only tests that break a rule use `now`")
    )]
    pub(super) fn apply(self, store: &mut Store, now: Now, answer: &mut Answer<'_>) {
        let ValidEntry { slot, head, batches } = self;
        let log_time_ms = head.stamp_ms.max(rule!(LogTimeNeverGoesBack, store.time_ms()));
        let time_ms = rule!(ApplyUsesLogTime, log_time_ms, instead_of = now.wall_ms);
        let applying = Applying { slot: slot.0, time_ms, seed: head.seed };
        store.set_behind_ms(head.behind_ms);
        store.set_limits(head.limits);
        store.mark_time(applying);
        for (batch, requests) in batches {
            apply_batch(store, applying, &batch, requests, answer);
        }
    }
}

/// Executes the commands of a batch, and the reads between them.
fn apply_batch(
    store: &mut Store,
    applying: Applying,
    batch: &Batch,
    requests: Vec<BatchedRequest>,
    answer: &mut Answer<'_>,
) {
    let is_read = |request: &BatchedRequest| matches!(request.kind, RequestKind::Read(_));
    let (mut requests, mut commands) = (requests.into_iter().peekable(), batch.commands());
    loop {
        while let Some(BatchedRequest { id, kind: RequestKind::Read(read) }) =
            requests.next_if(is_read)
        {
            answer(id, false, &mut || read_in_batch(store, applying, &read.arguments));
        }
        let Some(argv) = commands.next() else { break };
        let request = requests.next();
        // The leader has refused a command without arguments.
        let reply = (!argv.is_empty()).then(|| store.apply_for(applying, &argv, request.is_some()));
        let Some(BatchedRequest { id, kind }) = request else { continue };
        let mut reply = Some(match (kind, reply) {
            (RequestKind::Exec(exec), Some(reply)) => exec.reply(reply),
            (RequestKind::Exec(_), None) => Transaction::discarded(DISK_IS_FULL),
            (_, reply) => reply.unwrap_or_else(|| Reply::error(DISK_IS_FULL)),
        });
        answer(id, true, &mut || reply.take().expect("the reply is taken once"));
    }
    assert!(
        requests.next().is_none(),
        "slot {} has fewer commands than requests that wait for their replies",
        applying.slot
    );
}

fn read_in_batch(store: &Store, applying: Applying, arguments: &Arguments) -> Reply {
    let reading = Reading { clock_ms: applying.time_ms, seed: applying.seed };
    let reply = store.read(reading, &arguments.slices());
    reply.expect("a read that uses log time never returns `PastDeadline`")
}

/// Stores the slot of a client's write, for `WAIT`. `written_in` is `None` for a read.
pub(super) fn note_write(clients: &mut Clients, id: RequestId, written_in: Option<Slot>) {
    if let (Some(client), Some(slot)) = (clients.get_mut(id.client_id), written_in) {
        client.last_write_slot = slot.0;
    }
}
