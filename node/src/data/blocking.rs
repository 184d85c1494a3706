//! Blocking commands such as `BLPOP`. Blocked clients are not replicated state, because a push
//! could otherwise hand its element to a client of a dead node.
//!
//! 1. A blocking command is an ordinary request that may be executed several times. The node reads
//!    no further requests from its connection until it has replied.
//! 2. If the store has an element for a pop, the pop joins a batch. Otherwise a confirmed read
//!    checks its keys, and if they are empty, the command *sleeps*. This needs no log entry. A new
//!    pop is held if older waiters need all available elements.
//! 3. After each log entry, every changed key wakes its oldest sleepers, one per element. A woken
//!    command is retried. If another client was faster, it goes back to sleep, keeping its queue
//!    position and deadline.
//! 4. Only a sleeping command can time out, so no element is popped for a client that will not
//!    receive it.
//! 5. If clients on several nodes wait for the same key, the nodes are served round-robin
//!    (`Fairness`).
//! 6. A stream consumer may have to log an [announcement](Store::announcement) before it sleeps.
//!    With `CLAIM`, it can also be woken by the passage of time (`alarms.rs`).
//! 7. A push to a list that arrives at this node wakes sleepers as soon as it joins a batch
//!    (`early_pops.rs`). Their pops follow it in the same batch, which saves them one round.

mod alarms;
mod early_pops;
mod fairness;
mod waiters;

use std::collections::BTreeMap;

use paxos::NodeId;
use rules::rule;
use store::apply::NULL_BYTES_MAX;
use store::commands::{BlockingCall, Spec};
use store::resp::gateway::Frame;
use store::resp::{Command, Reply, ReplyWriter};
use store::{KeyId, KeyList, Store};

use self::alarms::Alarms;
use self::early_pops::ExpectedPushes;
use self::fairness::{Fairness, Origin};
use self::waiters::Waiters;
use super::clients::{
    Call, ClientId, ClientRequest, ClientTable, Clients, OwnedCommand, RequestId, Stage,
    request_bytes,
};
use crate::status::metrics::Op;

/// Maximum number of keys that one command can block on. Each attempt checks all of them.
const KEYS_MAX: usize = 1_000;
/// Limits on the whole command, because it is parsed again whenever one of its keys is checked.
const ARGUMENTS_MAX: usize = 2 * KEYS_MAX + 16;
const BYTES_MAX: usize = 128 << 10;
/// Memory used by one entry in a wait queue.
const QUEUE_ENTRY_BYTES: usize = 96;
/// How long a node keeps tracking fairness after its last waiter has left. This bridges the gaps in
/// which a queue worker runs a job before it blocks again.
const FAIRNESS_RETENTION_US: u64 = 600_000_000;

/// What a blocking command does next.
pub(super) enum Attempt {
    /// The store executes it.
    Execute,
    /// A linearizable read must first check whether its keys are empty.
    CheckKeys,
    Sleep,
    /// It waits, because older waiters get the elements first.
    Yield,
}

#[derive(Debug, Default)]
pub(super) struct Blocking {
    waiters: Waiters,
    /// Keys whose wait queues must be checked, each with the client whose write changed it.
    touched_keys: BTreeMap<KeyId, Option<ClientId>>,
    expected_pushes: ExpectedPushes,
    alarms: Alarms,
    fairness: Fairness,
    /// When this node stops tracking fairness. `None` if no client has blocked recently.
    fairness_until_us: Option<u64>,
}

impl Blocking {
    pub(super) fn has_queues(&self) -> bool {
        self.waiters.has_queues()
    }

    pub(super) fn has_touched_keys(&self) -> bool {
        !self.touched_keys.is_empty()
    }

    /// Whether any sleeping commands are not being woken yet, because it is another node's turn to
    /// pop.
    pub(super) fn has_delays(&self) -> bool {
        self.fairness.has_delays()
    }

    /// Whether a pop that was woken by this client's write is still in progress.
    pub(super) fn has_pops_woken_by(&self, id: ClientId) -> bool {
        self.waiters.has_waiters_woken_by(id)
    }

    /// Returns when the next command timeout or wake-up timer expires.
    pub(super) fn next_due_us(&self) -> u64 {
        let deadline_us = self.waiters.first_deadline().map_or(u64::MAX, |(at_us, _)| at_us);
        deadline_us.min(self.alarms.next_due_us().unwrap_or(u64::MAX))
    }

    /// Call this with the log time of each log entry, and of each confirmed read that checks a
    /// blocking command's keys.
    pub(super) fn observe_log_time(&mut self, now_us: u64, log_ms: u64) {
        self.alarms.observe_log_time(now_us, log_ms);
    }

    pub(super) fn sleeping_ids(&self) -> impl Iterator<Item = RequestId> {
        self.waiters.sleeping_ids()
    }

    pub(super) fn check_invariants(&self, clients: &ClientTable) {
        self.waiters.check_invariants(clients);
    }

    /// Registers a blocking command as a pending request. A `timeout_ms` of 0 means no timeout.
    /// Returns `None` if the command is rejected or its connection is gone.
    pub(super) fn add_request(
        &mut self,
        clients: &mut Clients,
        client_id: ClientId,
        call: Call<'_>,
        timeout_ms: u64,
    ) -> Option<RequestId> {
        self.remove_completed_waiters(clients);
        let (spec, db) = (call.spec, clients.table.selected_db(client_id));
        let key_count = BlockingCall { spec, db, command: call.command }.keys().count();
        if is_too_large(key_count, call.command) {
            clients.statistics.count_rejection(store::Limit::Size);
            let error = format!(
                "ERR a command that waits can have at most {KEYS_MAX} keys, {ARGUMENTS_MAX} \
                 arguments and {BYTES_MAX} bytes"
            );
            clients.reply_immediately(client_id, Op::Invalid, &Reply::error(error));
            return None;
        }
        let bytes = 2 * request_bytes(call.command) + key_count * QUEUE_ENTRY_BYTES;
        let waited_ms =
            clients.table.get(client_id)?.announced_chunk().map_or(0, |it| it.waited_ms);
        let left_ms = timeout_ms.saturating_sub(waited_ms);
        let id = clients.add_request(client_id, op_of(spec), bytes)?;
        let deadline_us = match timeout_ms {
            0 => u64::MAX,
            _ => clients.table.now_us.saturating_add(left_ms.saturating_mul(1_000)),
        };
        self.fairness_until_us = Some(clients.table.now_us + FAIRNESS_RETENTION_US);
        self.waiters.add(id, (db, call.into_owned()), deadline_us);
        clients.make_exclusive(id);
        Some(id)
    }

    /// Whether a new pop can run without being registered as a waiter: an element is available, and
    /// no older command is waiting for its keys.
    pub(super) fn can_pop_immediately(&self, store: &Store, pop: BlockingCall<'_>) -> bool {
        if !pop.spec.is_blocking_pop() || is_too_large(pop.keys().count(), pop.command) {
            return false;
        }
        let is_awaited = |awaited| self.waiters.has_queue_for(awaited);
        let has_older = self.has_queues() && store.awaited_keys(pop).into_iter().any(is_awaited);
        !has_older && !store.would_wait(pop, store.time_ms())
    }

    pub(super) fn next_attempt(
        &self,
        store: &Store,
        id: RequestId,
        call: Call<'_>,
        now_us: u64,
    ) -> Attempt {
        let waiter =
            self.waiters.get(id).expect("a blocking command has a waiter until it completes");
        let log_ms = self.alarms.log_ms(now_us);
        let is_announcement = || BlockingCall::timeout_ms(call.spec, call.command).is_none();
        match (store.would_wait(waiter.call(), log_ms), waiter.is_in_queues()) {
            (true, true) if self.waiters.has_early_pop(id.client_id) || is_announcement() => {
                Attempt::Execute
            }
            (true, true) => Attempt::Sleep,
            (true, false) => Attempt::CheckKeys,
            (false, _) if waiter.command.spec.is_read() => Attempt::CheckKeys,
            // Queue the pop for a retry instead of putting it to sleep. A sleeping pop could time
            // out although its key was never empty.
            (false, _)
                if rule!(
                    NewPopYieldsToOlderWaiters,
                    self.waiters.would_overtake(waiter, store, log_ms)
                ) =>
            {
                Attempt::Yield
            }
            (false, _) => Attempt::Execute,
        }
    }

    /// Adds a blocking command to its keys' wait queues, and returns the command to use for later
    /// attempts. Call this when the command is served as a confirmed read, or when it was applied
    /// and found no element.
    pub(super) fn join_queues(&mut self, store: &Store, id: RequestId) -> Option<&OwnedCommand> {
        if !self.waiters.get(id)?.is_in_queues() {
            self.waiters.enqueue(id.client_id, store);
        }
        self.waiters.get(id).map(|waiter| &waiter.command)
    }

    /// Continues a pop after a confirmed read has checked its keys.
    pub(super) fn finish_key_check(
        &mut self,
        clients: &mut Clients,
        store: &Store,
        id: RequestId,
        disks_are_full: bool,
    ) {
        let Some(waiter) = self.waiters.get(id) else { return };
        let (call, log_ms) = (waiter.call(), self.alarms.log_ms(clients.table.now_us));
        if !store.would_wait(call, log_ms) {
            return clients.restart(id, ClientRequest::Command(waiter.command.clone()));
        }
        match store.announcement(call, log_ms) {
            // Skip the stream consumer's announcement (a log write) if disks are full, because idle
            // consumers must not exhaust the journal's reserved space.
            Some(command) if !disks_are_full => {
                clients.restart(id, ClientRequest::Command(OwnedCommand::new(call.spec, command)));
            }
            _ => self.sleep(clients, store, id),
        }
    }

    /// Puts a woken command back to sleep instead of rejecting it when there is no leader. Returns
    /// false for any other request.
    pub(super) fn sleep_instead_of_rejecting(
        &mut self,
        clients: &mut Clients,
        store: &Store,
        id: RequestId,
    ) -> bool {
        let should_sleep = self.waiters.get(id).is_some_and(|waiter| waiter.is_in_queues());
        if should_sleep {
            self.sleep(clients, store, id);
        }
        should_sleep
    }

    /// Puts a blocking command to sleep if the store found nothing for it. Returns false if `reply`
    /// must be sent to the client.
    pub(super) fn sleep_if_empty(
        &mut self,
        clients: &mut Clients,
        store: &Store,
        id: RequestId,
        reply: &ReplyWriter,
    ) -> bool {
        let has_nothing = rule!(
            OnlyBlockedClientsTimeOut,
            rule!(PopWithoutElementBlocksAgain, reply.is_null()),
            instead_of = reply.is_null()
                || self.waiters.get(id).is_some_and(|it| it.deadline_us <= clients.table.now_us)
        );
        let should_sleep = has_nothing && self.waiters.get(id).is_some();
        if should_sleep {
            self.sleep(clients, store, id);
        }
        should_sleep
            || (reply.error_code().is_some() && self.sleep_instead_of_failing(clients, store, id))
    }

    /// Puts a woken pop that has failed back to sleep if its keys have no element, because nothing
    /// should have woken it. Returns false if the error must be sent to the client.
    pub(super) fn sleep_instead_of_failing(
        &mut self,
        clients: &mut Clients,
        store: &Store,
        id: RequestId,
    ) -> bool {
        let should_sleep = self.waiters.get(id).is_some_and(|waiter| {
            rule!(FailedEmptyPopBlocksAgain, waiter.has_slept)
                && store.has_nothing_to_pop(waiter.call())
        });
        if should_sleep {
            self.sleep(clients, store, id);
        }
        should_sleep
    }

    pub(super) fn sleep(&mut self, clients: &mut Clients, store: &Store, id: RequestId) {
        self.join_queues(store, id);
        let Some(waiter) = self.waiters.get(id) else { return };
        // The keys may have changed since the command was executed.
        rule!(
            KeysAreCheckedWhenBlocking,
            self.touched_keys.extend(waiter.keys().map(|key| (key, None)))
        );
        let chunk = clients.table.get(id.client_id).and_then(|it| it.chunk_of(id.sequence));
        if chunk.is_some() && !waiter.has_slept {
            clients.table.send_frame(id.client_id, &Frame::Blocked(waiter.call().command));
        }
        self.waiters.put_to_sleep(id.client_id);
        self.show_early_pop(clients, id.client_id);
        clients.set_stage(id, Stage::Waiting, 0);
        clients.set_blocked(id, true);
    }

    /// Records the keys that a command changed. `client` is its sender, if connected to this node.
    pub(super) fn touch_queues(&mut self, changed: &KeyList, client: Option<ClientId>) {
        // If the writer is itself a woken `BLMOVE`, attribute the change to the client whose push
        // woke it.
        let woken = client.and_then(|id| self.waiters.of_client(id));
        let cause = woken.and_then(|waiter| waiter.cause).or(client);
        let all =
            if changed.covers_all_keys() { self.waiters.all_keys() } else { Default::default() };
        self.touched_keys.extend(changed.ids().chain(all).map(|key| (key, cause)));
    }

    /// Updates the round-robin state between nodes. Call this for each applied command. It takes
    /// only the reply's length, because the reply itself is discarded if the command came from
    /// `other_node`.
    pub(super) fn record_for_fairness(
        &mut self,
        store: &Store,
        other_node: Option<NodeId>,
        (db, command): (u8, Command<'_>),
        reply_bytes: usize,
    ) {
        if self.fairness_until_us.is_none() {
            return;
        }
        let Ok(Call { spec, .. }) = Call::of(command) else { return };
        if BlockingCall::timeout_ms(spec, command).is_none() {
            return;
        }
        let origin = other_node.map_or(Origin::ThisNode, Origin::Other);
        let found_nothing = reply_bytes <= NULL_BYTES_MAX;
        for awaited in store.awaited_keys(BlockingCall { spec, db, command }) {
            if self.fairness.note_pop(awaited, origin, found_nothing) {
                self.touched_keys.entry(awaited.key).or_default();
            }
        }
    }

    /// Ends the fairness delays that have timed out. Call this on each tick.
    pub(super) fn expire_fairness_delays(&mut self, now_us: u64) {
        for awaited in self.fairness.take_overdue(now_us) {
            self.touched_keys.entry(awaited.key).or_default();
        }
        if self.has_queues() {
            self.fairness_until_us = Some(now_us + FAIRNESS_RETENTION_US);
        } else if self.fairness_until_us.take_if(|until_us| *until_us <= now_us).is_some() {
            self.fairness.forget_losers();
        }
    }

    /// Marks every key with waiters for a recheck. Call this when a snapshot has replaced the
    /// store.
    pub(super) fn recheck_all_keys(&mut self) {
        let keys = rule!(KeysAreCheckedAfterSnapshot, self.waiters.all_keys());
        self.touched_keys.extend(keys.into_iter().map(|key| (key, None)));
    }

    /// Removes a connection's blocking command, and rechecks its keys, because another waiter may
    /// now get the element.
    pub(super) fn remove_waiter(&mut self, id: ClientId) {
        let Some(waiter) = self.waiters.remove(id) else { return };
        for key in waiter.keys() {
            rule!(RemainingElementWakesNextWaiter, _ = self.touched_keys.entry(key).or_default());
        }
    }

    /// Wakes the sleeping commands whose keys are ready, and replies to the ones that timed out.
    /// Returns false if no command was woken. `store` is `None` while the store is dropped.
    /// `write_latency_us` is the latency of the last write.
    pub(super) fn wake_waiters(
        &mut self,
        clients: &mut Clients,
        store: Option<&Store>,
        write_latency_us: u64,
    ) -> bool {
        self.remove_completed_waiters(clients);
        while let Some(key) = self.alarms.take_due(clients.table.now_us) {
            self.touched_keys.entry(key).or_default();
        }
        let mut ready = Vec::new();
        while let Some(store) = store
            && let Some((key, cause)) = self.touched_keys.pop_first()
        {
            let now_us = clients.table.now_us;
            let is_delayed =
                |awaited| self.fairness.delays_wake_up(awaited, now_us, write_latency_us);
            let woken = self.waiters.woken_by(key, store, self.alarms.log_ms(now_us), is_delayed);
            self.alarms.set(key, woken.alarm_ms);
            for (id, error) in woken.clients {
                match error {
                    Some(error) => self.unblock(clients, id, &error),
                    None => ready.push((id, cause)),
                }
            }
        }
        // A pop with several keys may take the element of another key than the one that woke it.
        let ticket = |(id, _): &(ClientId, _)| self.waiters.of_client(*id).map(|it| it.ticket);
        rule!(OldestWaiterPopsFirst, ready.sort_by_key(ticket));
        let mut has_woken = false;
        for (id, cause) in ready {
            has_woken |= self.wake(clients, id, cause);
        }
        while let Some((deadline_us, id)) = self.waiters.first_deadline()
            && deadline_us <= clients.table.now_us
        {
            self.unblock(clients, id, &Reply::NullArray);
        }
        has_woken | self.wake_for_expected_pushes(clients, store)
    }

    pub(super) fn remove_completed_waiters(&mut self, clients: &mut Clients) {
        for id in clients.take_completed_exclusive() {
            self.remove_waiter(id);
            self.show_early_pop(clients, id);
        }
    }

    /// Turns a sleeping command back into an ordinary request. Returns false if it is not asleep.
    fn wake(&mut self, clients: &mut Clients, id: ClientId, cause: Option<ClientId>) -> bool {
        if !clients.table.is_blocked(id) {
            return false;
        }
        let Some(waiter) = self.waiters.wake(id, cause) else { return false };
        let (id, request) = (waiter.id, ClientRequest::Command(waiter.command.clone()));
        clients.set_blocked(id, false);
        clients.restart(id, request);
        true
    }

    pub(super) fn summary(&self) -> impl Iterator<Item = (BlockingCall<'_>, usize, usize)> {
        self.waiters.summary()
    }

    pub(super) fn blocked_count(&self) -> usize {
        self.waiters.sleeping_count()
            + rule!(EarlyPopCountsAsBlocked, self.waiters.early_pop_count())
    }

    /// Completes the client's blocked command with `reply`.
    pub(super) fn unblock(&mut self, clients: &mut Clients, id: ClientId, reply: &Reply) {
        let Some(waiter) = self.waiters.of_client(id).filter(|_| clients.table.is_blocked(id))
        else {
            return;
        };
        let request = waiter.id;
        let (log, BlockingCall { spec, db, command }) =
            (clients.statistics.activity.call_log(), waiter.call());
        match reply.is_error() {
            true => log.note_failed(spec.label(), (db, command)),
            false => log.note(spec.label(), (db, command)),
        }
        clients.record_stats(id, log);
        clients.set_blocked(request, false);
        clients.complete(request, reply);
        self.remove_completed_waiters(clients);
    }

    /// Closes the connections of all sleeping commands. All client libraries then reconnect,
    /// whereas an error reply would make Celery and RQ workers exit.
    pub(super) fn close_sleepers(&mut self, clients: &mut ClientTable) {
        while let Some((_, id)) = self.waiters.first_deadline() {
            self.remove_waiter(id);
            clients.close_after_ready_replies(id);
        }
    }
}

fn is_too_large(key_count: usize, command: Command<'_>) -> bool {
    key_count > KEYS_MAX || command.len() > ARGUMENTS_MAX || command.encoded().len() > BYTES_MAX
}

fn op_of(spec: &Spec) -> Op {
    if spec.is_write() { Op::Write } else { Op::Read }
}
