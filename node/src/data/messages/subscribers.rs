//! Which clients of this node have subscribed to which names, and how they get a message.

use std::collections::BTreeSet;

use store::resp::gateway::Position;
use store::resp::{Protocol, ReplyWriter};
use store::{Publication, Topic};

use crate::data::clients::{ClientId, ClientTable};
use crate::data::name_index::NameIndex;

/// An index for each topic.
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

    /// Sends a message to the subscribers of its channel, or to those of one pattern. Returns their number.
    /// A message that is not in the log has no position, and does not go to links.
    pub(super) fn deliver(
        &self,
        message: &Publication,
        position: Option<Position>,
        pattern: Option<&[u8]>,
        clients: &mut ClientTable,
    ) -> u64 {
        let (topic, name) = match pattern {
            Some(pattern) => (Topic::Pattern, pattern),
            None => (message.topic, &message.channel[..]),
        };
        let (mut in_resp2, mut in_resp3) = (None, None);
        let mut count = 0;
        for id in self.of(topic).clients_of(name) {
            if !clients.admit_unasked(id, message.channel.len() + message.payload.len()) {
                continue;
            }
            let protocol = clients.get(id).map(|it| it.connection.protocol).unwrap_or_default();
            let bytes = if protocol == Protocol::Resp2 { &mut in_resp2 } else { &mut in_resp3 };
            let bytes = bytes.get_or_insert_with(|| {
                clients.memory.share(encode(
                    message.topic,
                    pattern,
                    &message.channel,
                    &message.payload,
                    protocol,
                ))
            });
            clients.send_shared(id, position, bytes);
            count += 1;
        }
        count
    }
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
