//! Indexes this node's subscribers by channel and pattern, and delivers messages to them.

use std::collections::BTreeSet;

use store::resp::gateway::{Frame, Position};
use store::resp::{Protocol, ReplyWriter};
use store::{Publication, Topic};

use crate::data::clients::{ClientId, ClientTable, Recipients};
use crate::data::name_index::NameIndex;

/// One index each for channels, patterns and shard channels.
#[derive(Debug, Default)]
pub(super) struct Subscribers([NameIndex; 3]);

impl Subscribers {
    pub(super) fn of(&self, topic: Topic) -> &NameIndex {
        &self.0[topic as usize]
    }

    pub(super) fn of_mut(&mut self, topic: Topic) -> &mut NameIndex {
        &mut self.0[topic as usize]
    }

    pub(super) fn is_empty(&self) -> bool {
        self.name_counts() == [0; 3]
    }

    pub(super) fn clients(&self) -> BTreeSet<ClientId> {
        self.0.iter().flat_map(NameIndex::clients).collect()
    }

    pub(super) fn name_counts(&self) -> [usize; 3] {
        self.0.each_ref().map(NameIndex::name_count)
    }

    pub(super) fn counts_of(&self, id: ClientId) -> [usize; 3] {
        self.0.each_ref().map(|index| index.count_of(id))
    }

    pub(super) fn bytes_of(&self, id: ClientId) -> usize {
        self.0.iter().map(|index| index.bytes_of(id)).sum()
    }

    /// Sends a message to the subscribers of its channel, then to those of matching patterns.
    /// Returns the number of deliveries. A message that is not in the log has no position, and is
    /// not sent on upstream connections.
    pub(super) fn deliver(
        &self,
        message: &Publication,
        position: Option<Position>,
        clients: &mut ClientTable,
    ) -> u64 {
        let mut count = 0;
        for pattern in patterns_of(message) {
            let (topic, name) = subscription(message, pattern);
            count += send(self.of(topic).clients_of(name), message, pattern, position, clients);
        }
        count
    }
}

/// Returns `None` for the message's channel, and then its patterns, in the order of delivery.
pub(super) fn patterns_of(message: &Publication) -> impl Iterator<Item = Option<&[u8]>> {
    std::iter::once(None).chain(message.patterns.iter().map(|it| Some(&it[..])))
}

/// Returns the subscription for one of the [`patterns_of`] a message.
pub(super) fn subscription<'a>(
    message: &'a Publication,
    pattern: Option<&'a [u8]>,
) -> (Topic, &'a [u8]) {
    pattern.map_or((message.topic, &message.channel), |pattern| (Topic::Pattern, pattern))
}

/// Sends a message to these subscribers. Returns how many of them have accepted it.
pub(super) fn send(
    ids: impl Iterator<Item = ClientId>,
    message: &Publication,
    pattern: Option<&[u8]>,
    position: Option<Position>,
    clients: &mut ClientTable,
) -> u64 {
    let Publication { topic, channel, payload, .. } = message;
    let (len_bytes, mut count) = (channel.len() + payload.len(), 0);
    // The encoded message and its multicast recipients, for RESP2 and for RESP3.
    let mut encodings = [None, None];
    for id in ids {
        if !clients.admit_push(id, len_bytes) {
            continue;
        }
        let protocol = clients.get(id).map(|it| it.connection.protocol).unwrap_or_default();
        let encoding = &mut encodings[usize::from(protocol == Protocol::Resp3)];
        let (bytes, recipients) = encoding.get_or_insert_with(|| {
            let bytes = encode(*topic, pattern, channel, payload, protocol);
            (clients.memory.share(bytes), Recipients::default())
        });
        if position.is_none() || !clients.add_recipient(recipients, id, len_bytes) {
            clients.send_shared(id, position, bytes);
        }
        count += 1;
    }
    for ((bytes, recipients), position) in
        encodings.into_iter().filter_map(|encoding| encoding.zip(position))
    {
        clients.multicast(&recipients, &Frame::Message(position, bytes.as_slice()));
    }
    count
}

pub(super) fn encode(
    topic: Topic,
    pattern: Option<&[u8]>,
    channel: &[u8],
    payload: &[u8],
    protocol: Protocol,
) -> Vec<u8> {
    let mut writer = ReplyWriter::new(protocol, usize::MAX);
    writer.push(3 + usize::from(pattern.is_some()));
    match pattern {
        Some(pattern) => {
            writer.bulk("pmessage");
            writer.bulk(pattern);
        }
        None if topic == Topic::ShardChannel => writer.bulk("smessage"),
        None => writer.bulk("message"),
    }
    writer.bulk(channel);
    writer.bulk(payload);
    writer.into_bytes()
}
