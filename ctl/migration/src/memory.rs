//! Estimates how much memory a value will use on the target. The estimate must not be too low,
//! because the dry run relies on it to report that the data fits. A test compares it with the usage
//! reported by real servers.

use bytes::Bytes;

use crate::stream::Stream;
use crate::value::{Content, Element, Scanned, Value};

/// Returns the memory used by an allocation of `bytes`. The Redis and paxos-node allocators round
/// up to one of four size classes per power of two.
fn allocation_size(bytes: usize) -> usize {
    bytes.next_multiple_of((bytes.next_power_of_two() / 8).max(16))
}

/// Returns the memory used by a key in a Paxos cluster. This mirrors `node/store/src/keyspace`,
/// where every type except strings is a single collection of elements.
pub(crate) fn estimate_in_cluster(key: &[u8], value: &Value) -> usize {
    const SHORT_RECORD_BYTES_MAX: usize = 4 << 10;
    const SHORT_HEADER_BYTES: usize = 11;
    const LONG_HEADER_BYTES: usize = 208;
    let mut collection = Collection::default();
    match &value.content {
        Content::Absent | Content::Foreign(_) => return 0,
        Content::String(_) => {}
        Content::List(items) => collection.add_list(items),
        Content::Scanned(kind, elements) => collection.add_scanned(*kind, elements),
        Content::Stream(stream) => collection.add_stream(stream),
    }
    let deadline_count = usize::from(value.deadline.is_some());
    let record = |bytes: usize| match key.len() + bytes {
        both @ ..=SHORT_RECORD_BYTES_MAX => {
            allocation_size(SHORT_HEADER_BYTES + deadline_count * DEADLINE_BYTES + both)
        }
        _ => LONG_HEADER_BYTES + allocation_size(key.len()) + allocation_size(bytes),
    };
    let record_bytes = match &value.content {
        Content::String(bytes) => record(bytes.len()),
        _ if collection.is_packed() => record(1 + collection.packed_bytes),
        _ => LONG_HEADER_BYTES + allocation_size(key.len()) + collection.tree_bytes,
    };
    record_bytes + ENTRY_BYTES * (1 + deadline_count + usize::from(collection.has_deadlines))
}

/// The memory used by one entry in a tree of the cluster's key-value store.
const ENTRY_BYTES: usize = 24;
const DEADLINE_BYTES: usize = 8;

/// A collection's size in the cluster's store, in both its packed and its tree representation.
#[derive(Default)]
struct Collection {
    count: usize,
    packed_bytes: usize,
    tree_bytes: usize,
    has_deadlines: bool,
}

impl Collection {
    fn is_packed(&self) -> bool {
        self.count <= 128 && self.packed_bytes < 4 << 10
    }

    fn add(&mut self, name_bytes: usize, value_bytes: usize) {
        const HEADER_BYTES: usize = 12;
        let with_length = |bytes: usize| bytes + if bytes < 128 { 1 } else { 2 };
        self.count += 1;
        self.packed_bytes += with_length(name_bytes) + with_length(value_bytes);
        self.tree_bytes += allocation_size(HEADER_BYTES + name_bytes + value_bytes) + ENTRY_BYTES;
    }

    /// Adds a list's memory usage. The store groups adjacent items into chunks, and each chunk is
    /// one element of the collection.
    fn add_list(&mut self, items: &[Bytes]) {
        const LABEL_BYTES: usize = 8;
        let (mut count, mut bytes) = (0, 0);
        for item in items {
            let item_bytes = item.len() + if item.len() < 255 { 1 } else { 5 };
            if count == 255 || (count > 0 && bytes + item_bytes > 491) {
                self.add(LABEL_BYTES, 1 + bytes);
                (count, bytes) = (0, 0);
            }
            count += 1;
            bytes += item_bytes;
        }
        self.add(LABEL_BYTES, 1 + bytes);
    }

    fn add_scanned(&mut self, kind: Scanned, elements: &[Element]) {
        const SCORE_BYTES: usize = 8;
        const INDEX_OF_DEADLINES_BYTES: usize = 192;
        for Element { name, value, deadline } in elements {
            if kind == Scanned::SortedSet {
                self.add(name.len(), SCORE_BYTES);
                self.tree_bytes += ENTRY_BYTES;
            } else if deadline.is_some() {
                self.add(name.len(), value.len() + DEADLINE_BYTES);
                self.packed_bytes += 1;
                self.tree_bytes += ENTRY_BYTES;
                self.has_deadlines = true;
            } else {
                self.add(name.len(), value.len());
            }
        }
        if self.has_deadlines {
            self.tree_bytes += INDEX_OF_DEADLINES_BYTES;
        }
    }

    /// Adds a stream's memory usage, using the section sizes from
    /// `node/store/src/commands/stream/layout.rs`.
    fn add_stream(&mut self, stream: &Stream) {
        self.add(1, 72);
        self.add_entries(stream);
        for name in stream.group_names() {
            self.add(1 + name.len(), 33);
        }
        for name in stream.consumer_names() {
            self.add(9 + name.len(), 24);
            self.add(9, name.len());
        }
        for _ in stream.deliveries() {
            self.add(25, 24);
            self.add(25, 0);
            self.add(33, 0);
        }
        // The settings for `XADD IDMP`.
        self.add(1, 32);
        for (addition, _) in stream.additions() {
            let name_bytes = 5 + addition.producer.len() + addition.idempotency_id.len();
            self.add(name_bytes, 16);
            self.add(name_bytes + 16, 0);
            self.add(name_bytes + 16, 0);
        }
    }

    /// Adds the memory usage of a stream's entries. Each element of the collection is a block of
    /// entries. An entry omits its field names if they match those of the first entry in its block.
    fn add_entries(&mut self, stream: &Stream) {
        const NAME_BYTES: usize = 17;
        let number_bytes = |number: u64| 1 + number.max(1).ilog2() as usize / 7;
        let string_bytes = |it: &Bytes| number_bytes(it.len() as u64) + it.len();
        let mut entries = stream.entries().peekable();
        while let Some(&(base, first)) = entries.peek() {
            let names = first.iter().step_by(2);
            let names_bytes: usize = names.clone().map(string_bytes).sum();
            let bytes_max = (8 * names_bytes).clamp(995, 4_067);
            let mut bytes = 1 + number_bytes(names_bytes as u64) + names_bytes;
            for count in 0..100 {
                let Some(&(id, words)) = entries.peek() else { break };
                let mut own_bytes: usize = words.iter().map(string_bytes).sum();
                if words.iter().step_by(2).eq(names.clone()) {
                    own_bytes -= names_bytes;
                }
                if count > 0 && bytes + 8 + own_bytes > bytes_max {
                    break;
                }
                let numbers = [id.ms() - base.ms(), id.sequence(), 2 * own_bytes as u64 + 1];
                bytes += own_bytes + numbers.map(number_bytes).iter().sum::<usize>();
                entries.next();
            }
            self.add(NAME_BYTES, bytes);
        }
    }
}

fn is_integer(element: &Element) -> bool {
    let text = String::from_utf8_lossy(&element.name);
    text.parse::<i64>().is_ok_and(|number| number.to_string() == text)
}

/// Returns the memory used by a key in Redis. This is an upper bound for Redis 7.0 with default
/// settings; later versions and Valkey use less.
pub(crate) fn estimate_in_redis(key: &[u8], value: &Value) -> usize {
    /// The size of a hash table entry, plus its share of the buckets while the table is growing.
    const SLOT_BYTES: usize = 56;
    let string = |bytes: usize| allocation_size(bytes + if bytes < 256 { 4 } else { 10 });
    // Up to a quarter of a listpack's allocation can be unused.
    let packed = |bytes: usize| (bytes + if bytes < 64 { 2 } else { 10 }) * 4 / 3 + 1;
    let content_bytes = match &value.content {
        Content::Absent | Content::Foreign(_) => return 0,
        Content::String(bytes) => string(bytes.len()),
        Content::List(items) => 160 + items.iter().map(|it| packed(it.len())).sum::<usize>(),
        Content::Scanned(Scanned::Set, all) if all.len() <= 512 && all.iter().all(is_integer) => {
            allocation_size(8 + 8 * all.len())
        }
        Content::Scanned(kind, elements) => {
            let is_short = |it: &Element| it.name.len() <= 64 && it.value.len() <= 64;
            let is_packed =
                *kind != Scanned::Set && elements.len() <= 128 && elements.iter().all(is_short);
            let element_bytes = |Element { name, value, deadline }: &Element| {
                let own_bytes = match kind {
                    _ if is_packed => packed(name.len()) + packed(value.len()),
                    Scanned::Set => SLOT_BYTES + string(name.len()),
                    Scanned::Hash => SLOT_BYTES + string(name.len()) + string(value.len()),
                    Scanned::SortedSet => SLOT_BYTES + string(name.len()) + 64,
                };
                own_bytes + deadline.map_or(0, |_| 64)
            };
            let empty_bytes = match kind {
                _ if elements.iter().any(|it| it.deadline.is_some()) => 500,
                _ if is_packed => 32,
                Scanned::SortedSet => 1_000,
                Scanned::Hash | Scanned::Set => 200,
            };
            empty_bytes + elements.iter().map(element_bytes).sum::<usize>()
        }
        Content::Stream(stream) => {
            let words = stream.entries().flat_map(|(_, words)| words);
            let names = stream.group_names().chain(stream.consumer_names());
            let additions =
                stream.additions().map(|(it, _)| 400 + it.producer.len() + it.idempotency_id.len());
            // The first entry of a stream makes Redis allocate a whole stream node.
            (6 << 10)
                + additions.sum::<usize>()
                + words.map(|it| packed(it.len())).sum::<usize>()
                + 48 * stream.entries().count()
                + names.map(|it| 600 + string(it.len())).sum::<usize>()
                + 400 * stream.deliveries().count()
        }
    };
    let slot_count = 1 + usize::from(value.deadline.is_some());
    slot_count * SLOT_BYTES + 16 + string(key.len()) + content_bytes
}
