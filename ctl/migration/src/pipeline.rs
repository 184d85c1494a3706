//! A list of encoded commands, each tagged with the hash slot that routes it in a Redis Cluster.

use bytes::BytesMut;

/// Approximate size limit for a command that adds elements, so that it does not delay other
/// clients.
const PART_BYTES: usize = 64 << 10;
/// Approximate RESP framing overhead per argument.
const ARG_OVERHEAD_BYTES: usize = 8;

#[derive(Default)]
pub(crate) struct Pipeline {
    bytes: BytesMut,
    /// For each command: its hash slot and its end offset in `bytes`.
    ends: Vec<(u16, usize)>,
    slot: u16,
}

impl Pipeline {
    /// Routes the following commands to the master that owns this key.
    pub(crate) fn route_by_key(&mut self, key: &[u8]) -> &mut Pipeline {
        self.slot = resp::hash_slot(key);
        self
    }

    pub(crate) fn push(&mut self, words: &[&[u8]]) {
        redis_client::resp::encode(&mut self.bytes, words);
        self.ends.push((self.slot, self.bytes.len()));
    }

    /// Appends `name key element…`, split into as many commands as the elements require.
    pub(crate) fn push_in_parts<'a, const N: usize>(
        &mut self,
        head: [&'a [u8]; 2],
        elements: impl Iterator<Item = [&'a [u8]; N]>,
    ) {
        let mut words = head.to_vec();
        let mut part_bytes = 0;
        for element in elements {
            let bytes: usize = element.iter().map(|arg| arg.len() + ARG_OVERHEAD_BYTES).sum();
            if part_bytes > 0 && part_bytes + bytes > PART_BYTES {
                self.push(&words);
                words.truncate(head.len());
                part_bytes = 0;
            }
            words.extend(element);
            part_bytes += bytes;
        }
        if part_bytes > 0 {
            self.push(&words);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns the hash slot and the bytes of each command.
    pub(crate) fn commands(&self) -> impl Iterator<Item = (u16, &[u8])> {
        let mut start = 0;
        self.ends
            .iter()
            .map(move |&(slot, end)| (slot, &self.bytes[std::mem::replace(&mut start, end)..end]))
    }
}

/// Formats a number or an ID as a command argument.
pub(crate) fn arg(value: impl ToString) -> Vec<u8> {
    value.to_string().into_bytes()
}
