//! Pub/Sub: subscriptions and message delivery.
//!
//! Every node applies every `PUBLISH` and delivers it to its own subscribers. Subscriptions also
//! take effect at a log slot: the node logs an *update* to its subscriber counts, and replies to
//! the client when that update is applied. As a result, the reply to `PUBLISH` counts exactly the
//! clients that receive the message, and a leader change loses no messages.
//!
//! If this node may have missed messages or an update, it disconnects all its subscribers and
//! resets its counts to zero, so that no subscriber silently misses a message. A subscriber behind
//! a gateway then resumes on another node (`resuming.rs`).

mod burst;
mod missed;
mod resuming;
mod ring;
mod sentinel;
mod subscribers;

use std::collections::{BTreeSet, VecDeque};

use paxos::Slot;
use rules::rule;
use store::commands::{Handler, Spec, SubscriberUpdate, SubscriptionChange};
use store::resp::{Reply, ReplyWriter, longer_than};
use store::{Limit, Store, Topic};

use self::burst::Burst;
use self::resuming::Announcement;
use self::ring::Ring;
use self::subscribers::Subscribers;
use super::batching::{
    BatchedRequest, Batches, LARGE_BYTES, RequestKind, Update, UpdateCause, argument_steps,
};
use super::clients::{
    Call, ClientId, ClientTable, Clients, NO_CLIENT, RequestId, Stage, Statistics,
};
use super::name_index::{Name, entry_bytes};
use crate::log::batch::Mode;

/// Interval at which a node with subscribers renews the lease on its subscriber counts: three times
/// per lease period.
const RENEWAL_US: u64 = SubscriberUpdate::LEASE_MS * 1_000 / 3;
const LEASE_EXPIRED: &str = "the cluster has not heard from this node for too long";
/// Maximum length of a subscriber-count update. Updates are never split, so each must fit in one
/// log entry.
const UPDATE_BYTES_MAX: usize = crate::wire::VALUE_BYTES_MAX / 2;

#[derive(Debug, Default)]
pub(super) struct PubSub {
    subscribers: Subscribers,
    /// Unauthenticated subscribers (`sentinel.rs`).
    unauthenticated: Subscribers,
    /// Subscriptions of closed connections that are still included in the replicated subscriber
    /// counts.
    departed: VecDeque<(Topic, Name)>,
    /// Incremented whenever the node resets its subscriber counts to zero.
    epoch: u64,
    /// Whether the store has this node's subscriber counts for this epoch, or will have them once
    /// the in-flight updates are applied.
    has_logged_counts: bool,
    /// Whether the replicated counts still include disconnected subscribers from the previous
    /// epoch.
    has_stale_counts: bool,
    last_update_us: u64,
    /// The log time at which this node's lease expires. From then on, `PUBLISH` no longer counts
    /// this node's subscribers.
    lease_end_ms: u64,
    counts: PubSubCounts,
    burst: Burst,
    ring: Ring,
    announcement: Announcement,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct PubSubCounts {
    pub delivered: u64,
    /// Subscribers that were disconnected because they might have missed messages.
    pub subscribers_closed: u64,
}

pub(super) fn change_of(spec: &Spec) -> Option<SubscriptionChange> {
    match spec.handler {
        Handler::Subscription(change) => Some(change),
        _ => None,
    }
}

impl PubSub {
    pub(super) fn new(ring_bytes_max: usize) -> PubSub {
        PubSub { ring: Ring::new(ring_bytes_max), ..PubSub::default() }
    }

    pub(super) fn counts(&self) -> PubSubCounts {
        self.counts
    }

    pub(super) fn has_subscribers(&self) -> bool {
        !self.subscribers.is_empty()
    }

    pub(super) fn has_unauthenticated(&self) -> bool {
        !self.unauthenticated.is_empty()
    }

    pub(super) fn check_invariants(&self) {
        assert!(
            self.has_logged_counts || !self.has_subscribers(),
            "a subscriber is not counted in the log"
        );
        for topic in Topic::ALL {
            self.subscribers.of(topic).check_invariants();
            self.unauthenticated.of(topic).check_invariants();
        }
    }

    /// Returns the number of subscribers, and how many channels, patterns and shard channels have
    /// subscribers.
    pub(super) fn subscriber_counts(&self) -> (usize, [usize; 3]) {
        let subscribers = &self.subscribers;
        (subscribers.clients().len(), subscribers.name_counts())
    }

    /// Handles a command such as `SUBSCRIBE` by adding a subscriber-count update to the open batch.
    /// Replies immediately if no update is needed or allowed. `bytes_max` limits the memory used by
    /// the client's subscriptions.
    pub(super) fn request_subscription_change(
        &mut self,
        clients: &mut Clients,
        batches: &mut Batches,
        id: RequestId,
        call: Call<'_>,
        change: SubscriptionChange,
        bytes_max: usize,
    ) {
        if clients.table.is_unauthenticated(id.client_id) {
            let is_allowed =
                sentinel::allows(self.unauthenticated.bytes_of(id.client_id), call, change);
            return match is_allowed && !clients.table.is_upstream(id.client_id) {
                true => self.change_subscriptions(clients, id, call, change),
                false => clients.complete(id, &Reply::error("NOAUTH Authentication required.")),
            };
        }
        let subscribers = &self.subscribers;
        let index = subscribers.of(change.topic);
        let mut names = BTreeSet::new();
        if call.command.len() == 1 {
            names.extend(index.names_of(id.client_id));
        }
        let mut bytes = subscribers.bytes_of(id.client_id);
        for name in call.command.words_after(1) {
            let is_changed = index.has(id.client_id, name) != change.subscribes;
            if is_changed && names.insert(name) && change.subscribes {
                bytes += entry_bytes(name);
            }
            if bytes > bytes_max {
                clients.statistics.count_rejection(Limit::Size);
                let error = format!("ERR the subscriptions would be {}", longer_than(bytes_max));
                return clients.complete(id, &Reply::error(error));
            }
        }
        if names.is_empty() {
            return self.change_subscriptions(clients, id, call, change);
        }
        let mut update = SubscriberUpdate::new(self.must_reset_counts(batches));
        names.into_iter().for_each(|name| update.push(change, name));
        if let Err(error) = check_size(&clients.statistics, &update) {
            return clients.complete(id, &error);
        }
        clients.set_stage(id, Stage::InBatch, 0);
        rule!(
            SubscriptionBeginsAtApply,
            self.propose_update(
                &clients.table,
                batches,
                id,
                &update,
                UpdateCause::Command(call.into_owned())
            ),
            instead_of = {
                self.propose_update(&clients.table, batches, NO_CLIENT, &update, UpdateCause::Node);
                self.change_subscriptions(clients, id, call, change);
            }
        );
    }

    /// Whether the next update must first reset this node's subscriber counts to zero.
    fn must_reset_counts(&self, batches: &Batches) -> bool {
        // A node without subscribers has not been renewing its lease, so it has to start afresh.
        let is_idle = !self.has_subscribers() && self.departed.is_empty() && !batches.has_updates();
        !self.has_logged_counts || is_idle
    }

    fn propose_update(
        &mut self,
        clients: &ClientTable,
        batches: &mut Batches,
        id: RequestId,
        update: &SubscriberUpdate,
        cause: UpdateCause,
    ) {
        let command = update.as_command();
        batches.add_command(Mode::default(), &[command.encoded()], false);
        let kind = RequestKind::Update(Update { epoch: self.epoch, cause });
        batches.add_request(id, kind, argument_steps(command.len(), command.encoded().len()));
        self.has_logged_counts = true;
        self.has_stale_counts = false;
        self.last_update_us = clients.now_us;
    }

    /// Proposes a subscriber-count update that renews this node's lease and removes subscriptions
    /// that ended without an unsubscribe command.
    pub(super) fn propose_node_update(&mut self, clients: &ClientTable, batches: &mut Batches) {
        let is_old = clients.now_us >= self.last_update_us + RENEWAL_US;
        let is_due = self.has_stale_counts
            || !self.departed.is_empty()
            || (is_old && self.has_subscribers());
        if !is_due || batches.is_full() {
            return;
        }
        let mut update = SubscriberUpdate::new(self.must_reset_counts(batches));
        while update.as_command().encoded().len() < LARGE_BYTES
            && let Some((topic, name)) = self.departed.pop_front()
        {
            update.push(SubscriptionChange { topic, subscribes: false }, &name);
        }
        self.propose_update(clients, batches, NO_CLIENT, &update, UpdateCause::Node);
    }

    /// Completes the request behind a subscriber-count update, once the store has applied that
    /// update. `request` is `None` if the update was proposed by another node, or by this node
    /// before it restarted.
    pub(super) fn finish_update(
        &mut self,
        clients: &mut Clients,
        store: &mut Store,
        has_effect: bool,
        request: Option<BatchedRequest>,
    ) {
        self.deliver(&mut clients.table, store);
        self.counts.delivered += self.burst.flush(&mut clients.table);
        let Some(BatchedRequest { id, kind: RequestKind::Update(update) }) = request else {
            return;
        };
        if has_effect {
            self.lease_end_ms = store.time_ms() + SubscriberUpdate::LEASE_MS;
        } else if rule!(ExpiredLeaseClosesSubscribers, update.epoch == self.epoch) {
            self.close_subscribers(&mut clients.table, LEASE_EXPIRED);
        }
        match &update.cause {
            UpdateCause::Node => {}
            _ if update.epoch != self.epoch => clients.close_with_unknown_outcome(id),
            UpdateCause::Resume(resume) => self.resume(clients, store.users(), id, resume),
            UpdateCause::Command(command) => {
                let call = command.call();
                let change = change_of(call.spec).expect("only subscriptions have updates");
                // The ACL rules may have changed since the command arrived. The subscription is
                // already in the replicated counts, so disconnect the client instead of rejecting
                // the command.
                if clients.check_permissions(store.users(), id, call).is_err() {
                    clients.table.dismiss_now(id.client_id);
                }
                self.change_subscriptions(clients, id, call, change);
                if clients.table.get(id.client_id).is_none() {
                    self.unsubscribe_all(&mut clients.table, id.client_id);
                }
            }
        }
    }

    /// Executes a client's subscribe or unsubscribe command, and sends one confirmation per channel
    /// or pattern.
    fn change_subscriptions(
        &mut self,
        clients: &mut Clients,
        id: RequestId,
        call: Call<'_>,
        change: SubscriptionChange,
    ) {
        let (client_id, SubscriptionChange { topic, subscribes }) = (id.client_id, change);
        let protocol = clients.table.get(client_id).map(|client| client.connection.protocol);
        let mut confirmations = ReplyWriter::new(protocol.unwrap_or_default(), usize::MAX);
        let subscribers = match clients.table.is_unauthenticated(client_id) {
            true => &mut self.unauthenticated,
            false => &mut self.subscribers,
        };
        let mut confirm = |subscribers: &Subscribers, name: Option<&[u8]>| {
            let [channels, patterns, shard_channels] = subscribers.counts_of(client_id);
            confirmations.push(3);
            confirmations.bulk(call.spec.name);
            confirmations.bulk_or_null(name);
            let is_shard = topic == Topic::ShardChannel;
            confirmations.count(if is_shard { shard_channels } else { channels + patterns });
        };
        let mut all = Vec::new();
        if call.command.len() == 1 {
            all.extend(subscribers.of(topic).names_of(client_id).map(<[u8]>::to_vec));
            if all.is_empty() {
                confirm(subscribers, None);
            }
        }
        for name in call.command.words_after(1).chain(all.iter().map(Vec::as_slice)) {
            match subscribes {
                true => subscribers.of_mut(topic).add(client_id, name),
                false => subscribers.of_mut(topic).remove(client_id, name),
            }
            confirm(subscribers, Some(name));
        }
        self.count_subscriptions(&mut clients.table, client_id);
        clients.record_local_stats(client_id, call);
        rule!(SubscriptionHasPosition, self.send_position(&mut clients.table, client_id));
        clients.complete_with_push(id, &confirmations.into_bytes());
    }

    fn count_subscriptions(&mut self, clients: &mut ClientTable, id: ClientId) {
        let PubSub { subscribers, unauthenticated, .. } = &*self;
        let subscribers =
            if clients.is_unauthenticated(id) { unauthenticated } else { subscribers };
        clients.update(id, |client| {
            client.connection.subscription_counts = subscribers.counts_of(id);
            client.subscribed_bytes = subscribers.bytes_of(id);
        });
    }

    /// Removes all of a client's subscriptions without a reply, because it disconnected or sent
    /// `RESET`. If the client has an update in flight, call this only after that update is applied.
    pub(super) fn unsubscribe_all(&mut self, clients: &mut ClientTable, id: ClientId) {
        for topic in Topic::ALL {
            self.unauthenticated.of_mut(topic).remove_client(id);
            let names = self.subscribers.of_mut(topic).remove_client(id);
            self.departed.extend(names.into_iter().map(|name| (topic, name)));
        }
        self.count_subscriptions(clients, id);
    }

    /// Disconnects all subscribers because a subscriber-count update will not be applied on this
    /// node. Ignores updates from earlier epochs.
    pub(super) fn abandon_update(&mut self, clients: &mut ClientTable, update: &Update) {
        if rule!(LostUpdateClosesSubscribers, update.epoch == self.epoch) {
            self.close_subscribers(clients, "this node could not reach a leader");
        }
    }

    /// Disconnects all subscribers after the messages already queued for them, and resets the
    /// counts to zero.
    pub(super) fn close_subscribers(&mut self, clients: &mut ClientTable, reason: &str) {
        self.counts.delivered += self.burst.flush(clients);
        let previous = std::mem::take(self);
        let has_stale_counts = previous.has_stale_counts
            || previous.has_subscribers()
            || !previous.departed.is_empty();
        let PubSub { subscribers, unauthenticated, epoch, counts, ring, .. } = previous;
        *self = PubSub { counts, ring, epoch: epoch + 1, has_stale_counts, ..PubSub::default() };
        let closed = subscribers.clients();
        let count = closed.len();
        self.counts.subscribers_closed += count as u64;
        if count > 0 {
            tracing::warn!(
                count,
                "disconnected all subscribers because they could miss messages: {reason}"
            );
        }
        for id in closed.into_iter().chain(unauthenticated.clients()) {
            clients.close_after_sent_writes(id);
        }
    }

    /// Sends Sentinel's `+switch-master` message. `text` is
    /// `<master name> <old host> <old port> <new host> <new port>`.
    pub(super) fn announce_master(&self, clients: &mut ClientTable, text: &str) {
        let message = sentinel::switch_master(text);
        self.subscribers.deliver(&message, None, clients);
        self.unauthenticated.deliver(&message, None, clients);
    }

    /// Delivers the store's new messages. Call this after each command in a log entry, and after
    /// applying the entry's timestamp, which can expire keys.
    pub(super) fn deliver(&mut self, clients: &mut ClientTable, store: &mut Store) {
        let has_lost_events = store.take_has_lost_events();
        let has_gap = store.take_has_lost_unmatched() || has_lost_events;
        let messages = store.take_messages();
        if !has_gap && messages.is_empty() {
            return;
        }
        if has_lost_events && self.has_subscribers() {
            self.close_subscribers(clients, "a write generated too many keyspace events");
        }
        // If this node's lease has expired, the store did not count its subscribers when these
        // messages were published.
        let has_lease_expired = store.time_ms() >= self.lease_end_ms;
        if rule!(NoMessageAfterExpiredLease, has_lease_expired) && self.has_subscribers() {
            self.close_subscribers(clients, LEASE_EXPIRED);
        }
        if rule!(LostMessagesAreGap, has_gap) {
            self.ring.push_gap();
        }
        for message in messages {
            if message.has_subscribers {
                self.counts.delivered +=
                    self.burst.deliver(&message, self.ring.end(), &self.subscribers, clients);
            }
            if rule!(
                RingKeepsMessagesWithoutSubscribers,
                true,
                instead_of = message.has_subscribers
            ) {
                self.ring.push(message);
            }
        }
    }

    /// Delivers all remaining messages. Call this after each slot, because a message carried over
    /// to the next slot would be missing from a snapshot.
    pub(super) fn end_slot(&mut self, clients: &mut ClientTable, store: &mut Store, slot: Slot) {
        self.deliver(clients, store);
        self.ring.begin_slot(slot.next());
    }

    /// Call this once an iteration has applied all its slots, before anything else is sent.
    pub(super) fn end_slots(&mut self, clients: &mut ClientTable) {
        self.counts.delivered += self.burst.end_iteration(clients);
    }

    /// Discards the retained messages. Call this when the store has been replaced by a snapshot
    /// that covers the slots before `below`.
    pub(super) fn skip_to(&mut self, below: Slot) {
        self.ring.begin_slot(below);
        rule!(SnapshotIsGap, self.ring.clear());
    }
}

fn check_size(statistics: &Statistics, update: &SubscriberUpdate) -> Result<(), Reply> {
    if update.as_command().encoded().len() <= UPDATE_BYTES_MAX {
        return Ok(());
    }
    statistics.count_rejection(Limit::Size);
    Err(Reply::error(format!(
        "ERR the names have more than {UPDATE_BYTES_MAX} bytes: use several commands"
    )))
}
