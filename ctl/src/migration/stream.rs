//! A stream and its consumer groups. It is copied with ordinary commands, because the `DUMP` format
//! differs between versions.
//!
//! No command can set a consumer's last-seen time, so all consumers in the copy appear new.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::Hash;
use std::str::FromStr;

use bytes::Bytes;
use redis_client::resp::Reply;

use crate::migration::pipeline::{Pipeline, arg};
use crate::migration::replies::{self, Parsed, array, field, first, integer, parse, string};

const PENDING_PER_PAGE: usize = 1_000;

/// A stream entry ID. The upper 64 bits are its timestamp and the lower 64 its sequence number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Id(u128);

impl Id {
    pub(crate) fn ms(self) -> u64 {
        (self.0 >> 64) as u64
    }

    pub(crate) fn sequence(self) -> u64 {
        self.0 as u64
    }
}

impl fmt::Display for Id {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{}", self.ms(), self.sequence())
    }
}

impl FromStr for Id {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Id, Self::Err> {
        let (ms, sequence) = text.split_once('-').unwrap_or_default();
        Ok(Id(u128::from(ms.parse::<u64>()?) << 64 | u128::from(sequence.parse::<u64>()?)))
    }
}

/// Returns the ID after the highest one in `map`, where the next page starts. `None` if there is no
/// such ID.
fn id_after<T>(map: &BTreeMap<Id, T>) -> Option<Id> {
    map.last_key_value()?.0.0.checked_add(1).map(Id)
}

#[derive(Debug, Default)]
pub(crate) struct Stream {
    /// The field names and values of each entry.
    entries: BTreeMap<Id, Vec<Bytes>>,
    groups: Vec<Group>,
    last_id: Id,
    entries_added: i64,
    max_deleted_id: Id,
    next: Step,
}

#[derive(Debug)]
struct Group {
    name: Bytes,
    last_delivered: Id,
    entries_read: Option<i64>,
    consumers: BTreeSet<Bytes>,
    pending: BTreeMap<Id, Delivery>,
}

#[derive(Debug)]
struct Delivery {
    consumer: Bytes,
    unix_ms: i64,
    count: i64,
}

/// The part of a stream to read next. The header is read last, so that its `last_id` is at least as
/// high as every ID read before it.
#[derive(Clone, Copy, Debug)]
enum Step {
    Entries { from: Id },
    Groups,
    Consumers { group: usize },
    Pending { group: usize, from: Id },
    Header,
}

impl Default for Step {
    fn default() -> Step {
        Step::Entries { from: Id(0) }
    }
}

impl Stream {
    /// Appends the commands that read the stream's next part, such as its entries or consumer
    /// groups. `count` is the number of entries per page.
    pub(crate) fn request_next(&self, key: &[u8], count: usize, out: &mut Pipeline) {
        match self.next {
            Step::Entries { from } => {
                out.push(&[b"XRANGE", key, &arg(from), b"+", b"COUNT", &arg(count)]);
            }
            Step::Groups => out.push(&[b"XINFO", b"GROUPS", key]),
            Step::Consumers { group } => {
                out.push(&[b"XINFO", b"CONSUMERS", key, &self.groups[group].name]);
            }
            Step::Pending { group, from } => {
                let name = &self.groups[group].name;
                out.push(&[b"XPENDING", key, name, &arg(from), b"+", &arg(PENDING_PER_PAGE)]);
                out.push(&[b"TIME"]);
            }
            Step::Header => out.push(&[b"XINFO", b"STREAM", key]),
        }
    }

    /// Parses the replies to the commands from [`Stream::request_next`], and adds their contents to
    /// the stream. Returns true if the whole stream has been read.
    pub(crate) fn add(&mut self, mut replies: Vec<Reply>, count: usize) -> Parsed<bool> {
        let items = array(replies.remove(0))?;
        let item_count = items.len();
        self.next = match self.next {
            Step::Entries { .. } => {
                for entry in items {
                    let [id, fields] = first(array(entry)?)?;
                    self.entries.insert(parse(id)?, replies::strings(fields)?);
                }
                match id_after(&self.entries) {
                    Some(from) if item_count == count => Step::Entries { from },
                    _ => Step::Groups,
                }
            }
            Step::Groups => {
                self.groups = items.into_iter().map(Group::new).collect::<Parsed<_>>()?;
                self.groups.sort_by(|one, other| one.name.cmp(&other.name));
                self.step_for_group(0)
            }
            Step::Consumers { group } => {
                for consumer in items {
                    self.groups[group].consumers.insert(string(field(&array(consumer)?, "name"))?);
                }
                Step::Pending { group, from: Id(0) }
            }
            Step::Pending { group, .. } => {
                self.groups[group].add_pending(items, replies::unix_ms(replies.remove(0))?)?;
                match id_after(&self.groups[group].pending) {
                    Some(from) if item_count == PENDING_PER_PAGE => Step::Pending { group, from },
                    _ => self.step_for_group(group + 1),
                }
            }
            Step::Header => return self.add_header(&items).map(|()| true),
        };
        Ok(false)
    }

    fn step_for_group(&self, group: usize) -> Step {
        if group < self.groups.len() { Step::Consumers { group } } else { Step::Header }
    }

    /// Parses the reply to `XINFO STREAM`. Fills in the counters that Redis 6 does not have, and
    /// corrects values that no command could set on the target.
    fn add_header(&mut self, header: &[Reply]) -> Parsed<()> {
        self.last_id = parse(field(header, "last-generated-id"))?;
        let length = self.entries.len() as i64;
        self.entries_added = integer(field(header, "entries-added")).unwrap_or(length);
        let last_hole = self.deleted_pending().into_iter().rfind(|id| self.is_after_first(*id));
        let max_deleted_id = parse(field(header, "max-deleted-entry-id")).ok();
        self.max_deleted_id = max_deleted_id.max(last_hole).unwrap_or_default().min(self.last_id);
        for group in &mut self.groups {
            group.entries_read = group.entries_read.map(|count| count.min(self.entries_added));
        }
        Ok(())
    }

    /// Returns the IDs that are still pending although their entries were deleted or trimmed.
    fn deleted_pending(&self) -> BTreeSet<Id> {
        let pending = self.groups.iter().flat_map(|group| group.pending.keys().copied());
        pending.filter(|id| !self.entries.contains_key(id)).collect()
    }

    fn is_after_first(&self, id: Id) -> bool {
        self.entries.first_key_value().is_some_and(|(first, _)| id > *first)
    }

    /// Returns the length in bytes of each entry, and of each pending entry.
    pub(crate) fn lengths(&self) -> impl Iterator<Item = usize> {
        let entries = self.entries.values().map(|words| words.iter().map(Bytes::len).sum());
        let deliveries = self.groups.iter().flat_map(|group| group.pending.values());
        entries.chain(deliveries.map(|it| size_of::<Delivery>() + it.consumer.len()))
    }

    /// Returns each entry's ID and its alternating field names and values.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (Id, &[Bytes])> {
        self.entries.iter().map(|(id, words)| (*id, &words[..]))
    }

    pub(crate) fn group_names(&self) -> impl Iterator<Item = &Bytes> {
        self.groups.iter().map(|group| &group.name)
    }

    pub(crate) fn consumer_names(&self) -> impl Iterator<Item = &Bytes> {
        self.groups.iter().flat_map(|group| &group.consumers)
    }

    /// Returns each pending entry and its delivery time.
    pub(crate) fn deliveries(&self) -> impl Iterator<Item = (impl Hash, i64)> {
        self.groups.iter().flat_map(|Group { name, pending, .. }| {
            pending.iter().map(move |(id, it)| ((name, id, &it.consumer, it.count), it.unix_ms))
        })
    }

    /// Returns all parts of the stream that must be equal on source and target, except the pending
    /// entries.
    pub(crate) fn without_deliveries(&self) -> impl Hash {
        let groups = self.groups.iter();
        let groups = groups.map(|it| (&it.name, it.last_delivered, it.entries_read, &it.consumers));
        (
            &self.entries,
            Vec::from_iter(groups),
            self.last_id,
            self.entries_added,
            self.max_deleted_id,
        )
    }

    /// Appends the commands that create this stream. The key must not exist.
    pub(crate) fn write(&self, key: &[u8], out: &mut Pipeline) {
        // Add temporary placeholder entries, which are removed below, in two cases: for pending IDs
        // whose entries were deleted, because only an existing entry can become pending, and for an
        // empty stream, because `XADD` cannot create one without an entry.
        let mut placeholders = self.deleted_pending();
        if self.entries.is_empty() {
            placeholders.insert(Id(1));
        }
        for id in BTreeSet::from_iter(self.entries.keys().chain(&placeholders)) {
            let id_word = arg(id);
            let mut words: Vec<&[u8]> = vec![b"XADD", key, &id_word];
            match self.entries.get(id) {
                Some(fields) => words.extend(fields.iter().map(|it| &it[..])),
                None => words.extend([&b""[..], b""]),
            }
            out.push(&words);
        }
        for group in &self.groups {
            group.write(key, out);
        }
        // Remove the placeholders, using `XTRIM` where possible. `XDEL` raises the maximum deleted
        // ID, which no command can reset to 0.
        for id in placeholders.iter().filter(|id| self.is_after_first(**id)) {
            out.push(&[b"XDEL", key, &arg(id)]);
        }
        out.push(&[b"XTRIM", key, b"MAXLEN", &arg(self.entries.len())]);
        let (last, added) = (arg(self.last_id), arg(self.entries_added));
        let deleted = arg(self.max_deleted_id);
        out.push(&[b"XSETID", key, &last, b"ENTRIESADDED", &added, b"MAXDELETEDID", &deleted]);
        // Set the groups' read counters after `XSETID`, because a group cannot have read more
        // entries than were added.
        for Group { name, last_delivered, entries_read, .. } in &self.groups {
            let read = arg(entries_read.unwrap_or(-1));
            out.push(&[
                b"XGROUP",
                b"SETID",
                key,
                name,
                &arg(last_delivered),
                b"ENTRIESREAD",
                &read,
            ]);
        }
    }
}

impl Group {
    /// Parses one item of `XINFO GROUPS`.
    fn new(item: Reply) -> Parsed<Group> {
        let pairs = array(item)?;
        Ok(Group {
            name: string(field(&pairs, "name"))?,
            last_delivered: parse(field(&pairs, "last-delivered-id"))?,
            entries_read: integer(field(&pairs, "entries-read")).ok(),
            consumers: BTreeSet::new(),
            pending: BTreeMap::new(),
        })
    }

    fn add_pending(&mut self, items: Vec<Reply>, now_ms: i64) -> Parsed<()> {
        for item in items {
            let [id, consumer, idle_ms, count] = first(array(item)?)?;
            // After `XNACK` (Redis 8.8), an entry has no consumer and no idle time. Its copy is
            // assigned to a consumer with an empty name, with an idle time so long that any
            // consumer can claim it.
            let consumer = string(consumer)?;
            let idle_ms = integer(idle_ms)?;
            let unix_ms = if idle_ms < 0 { 0 } else { (now_ms - idle_ms).max(0) };
            self.consumers.insert(consumer.clone());
            self.pending.insert(parse(id)?, Delivery { consumer, unix_ms, count: integer(count)? });
        }
        Ok(())
    }

    fn write(&self, key: &[u8], out: &mut Pipeline) {
        out.push(&[b"XGROUP", b"CREATE", key, &self.name, b"0"]);
        for consumer in &self.consumers {
            out.push(&[b"XGROUP", b"CREATECONSUMER", key, &self.name, consumer]);
        }
        for (id, Delivery { consumer, unix_ms, count }) in &self.pending {
            let (id, time, count) = (arg(id), arg(unix_ms), arg(count));
            let claim: [&[u8]; 6] = [b"XCLAIM", key, &self.name, consumer, b"0", &id];
            out.push(
                &[claim, [b"TIME", &time, b"RETRYCOUNT", &count, b"FORCE", b"JUSTID"]].concat(),
            );
        }
    }
}
