//! Limits the work of delivering many messages to many subscribers in one iteration.
//!
//! Copying each message to each subscriber takes seconds if there are thousands of both, and
//! heartbeats and other clients would have to wait. Once an iteration has used its budget, it
//! therefore collects its remaining messages in a *burst*. Subscribers that get the same messages
//! then share one buffer, so the work is the sum of the two numbers instead of their product.

use std::collections::BTreeMap;
use std::sync::Arc;

use rustc_hash::FxHashMap;
use store::resp::Protocol;
use store::resp::gateway::{Frame, Position};
use store::{Publication, STEP_BYTES, Topic};

use super::subscribers::{Subscribers, encode, patterns_of, send, subscription};
use crate::data::clients::{
    ClientId, ClientTable, INVALIDATION_CHANNEL, Recipients, SHARED_BYTES_MIN, SharedBytes,
};

/// An iteration delivers messages one by one for this many steps, which take a few milliseconds.
const STEPS_MAX: usize = 16 << 10;
/// A burst uses multicast connections only up to this length, and up to this many deliveries.
/// Otherwise it would far exceed what a gateway expects to buffer.
const MULTICAST_BYTES_MAX: usize = 256 << 10;
const MULTICAST_DELIVERIES_MAX: usize = 128 << 10;

#[derive(Debug, Default)]
pub(super) struct Burst {
    /// The work of the messages that this iteration has delivered one by one.
    spent_steps: usize,
    messages: Vec<(Position, Publication)>,
    audiences: Vec<Audience>,
    /// For each [`Topic`], the index in `audiences` of each subscription.
    indexes: [BTreeMap<Box<[u8]>, usize>; 3],
    /// The audiences of each subscriber, or `None` if it cannot wait for the end of the burst.
    memberships: FxHashMap<ClientId, Option<Vec<usize>>>,
}

/// The subscribers of one channel or pattern.
#[derive(Debug, Default)]
struct Audience {
    /// Those that get each message immediately.
    impatient: Vec<ClientId>,
    /// The messages for the others: an index in [`Burst::messages`], and one in its [`patterns_of`].
    deliveries: Vec<(usize, usize)>,
}

/// The subscribers that get the same bytes.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    audiences: Vec<usize>,
    is_resp3: bool,
    is_upstream: bool,
}

impl Burst {
    /// Delivers a message now or with [`Burst::flush`]. Returns the number of deliveries made now.
    pub(super) fn deliver(
        &mut self,
        message: &Publication,
        position: Position,
        subscribers: &Subscribers,
        clients: &mut ClientTable,
    ) -> u64 {
        let len_bytes = message.channel.len() + message.payload.len();
        // Subscribers share a long message anyway.
        if self.spent_steps < STEPS_MAX || len_bytes >= SHARED_BYTES_MIN {
            let count = self.flush(clients) + subscribers.deliver(message, Some(position), clients);
            self.spent_steps += count as usize * (1 + len_bytes / STEP_BYTES);
            return count;
        }
        let mut count = 0;
        for (pattern_index, pattern) in patterns_of(message).enumerate() {
            let index = self.audience_index(subscription(message, pattern), subscribers, clients);
            let Audience { impatient, deliveries } = &mut self.audiences[index];
            deliveries.push((self.messages.len(), pattern_index));
            count += send(impatient.iter().copied(), message, pattern, Some(position), clients);
        }
        self.messages.push((position, message.clone()));
        count
    }

    fn audience_index(
        &mut self,
        (topic, name): (Topic, &[u8]),
        subscribers: &Subscribers,
        clients: &ClientTable,
    ) -> usize {
        if let Some(index) = self.indexes[topic as usize].get(name) {
            return *index;
        }
        let (index, mut audience) = (self.audiences.len(), Audience::default());
        for id in subscribers.of(topic).clients_of(name) {
            let membership = self.memberships.entry(id);
            match membership.or_insert_with(|| can_wait(id, subscribers, clients).then(Vec::new)) {
                Some(audiences) => audiences.push(index),
                None => audience.impatient.push(id),
            }
        }
        self.indexes[topic as usize].insert(name.into(), index);
        self.audiences.push(audience);
        index
    }

    /// Like [`Burst::flush`], and renews the budget.
    pub(super) fn end_iteration(&mut self, clients: &mut ClientTable) -> u64 {
        self.spent_steps = 0;
        self.flush(clients)
    }

    /// Delivers the collected messages, and returns the number of deliveries. Call this before
    /// subscriptions change.
    pub(super) fn flush(&mut self, clients: &mut ClientTable) -> u64 {
        if self.messages.is_empty() {
            return 0;
        }
        let next = Burst { spent_steps: self.spent_steps, ..Burst::default() };
        let mut burst = std::mem::replace(self, next);
        let mut groups = BTreeMap::<Group, Vec<ClientId>>::new();
        for (id, audiences) in std::mem::take(&mut burst.memberships) {
            let Some((audiences, client)) = audiences.zip(clients.get(id)) else { continue };
            let is_resp3 = client.connection.protocol == Protocol::Resp3;
            let is_upstream = client.connection.is_upstream();
            groups.entry(Group { audiences, is_resp3, is_upstream }).or_default().push(id);
        }
        groups.iter().map(|(group, ids)| burst.send_to(group, ids, clients)).sum()
    }

    fn send_to(&self, group: &Group, ids: &[ClientId], clients: &mut ClientTable) -> u64 {
        let (count, bytes) = self.encode_for(group, clients);
        let len_bytes = bytes.as_slice().len();
        let may_multicast =
            len_bytes <= MULTICAST_BYTES_MAX && count * ids.len() <= MULTICAST_DELIVERIES_MAX;
        let (mut recipients, mut admitted_count) = (Recipients::default(), 0);
        for &id in ids {
            if !clients.admit_push(id, len_bytes) {
                continue;
            }
            admitted_count += 1;
            if !(may_multicast && clients.add_recipient(&mut recipients, id, len_bytes / count)) {
                clients.send_shared_verbatim(id, &bytes);
            }
        }
        let mut frames = if recipients.is_empty() { &[] } else { bytes.as_slice() };
        while let Some(frame) = Frame::take(&mut frames).expect("this node encoded the frames") {
            clients.multicast(&recipients, &frame);
        }
        (count * admitted_count) as u64
    }

    /// Returns the number of a group's messages, and their encoding.
    fn encode_for(&self, group: &Group, clients: &ClientTable) -> (usize, Arc<SharedBytes>) {
        let lists = group.audiences.iter().map(|index| &self.audiences[*index].deliveries);
        let mut deliveries = Vec::from_iter(lists.flatten().copied());
        deliveries.sort();
        let protocol = if group.is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        let mut out = Vec::new();
        for &(message_index, pattern_index) in &deliveries {
            let (position, message) = &self.messages[message_index];
            let pattern = pattern_index.checked_sub(1).map(|index| &message.patterns[index][..]);
            let bytes =
                encode(message.topic, pattern, &message.channel, &message.payload, protocol);
            match group.is_upstream {
                true => Frame::Message(*position, &bytes).put(&mut out),
                false => out.extend_from_slice(&bytes),
            }
        }
        (deliveries.len(), clients.memory.share(out))
    }
}

/// Whether a subscriber expects no reply or invalidation, which would overtake delayed messages.
fn can_wait(id: ClientId, subscribers: &Subscribers, clients: &ClientTable) -> bool {
    clients.get(id).is_some_and(|it| !it.has_pending() && it.connection.tracking.is_none())
        && !subscribers.of(Topic::Channel).has(id, INVALIDATION_CHANNEL.as_bytes())
}
