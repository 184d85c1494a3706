//! A stream and its consumer groups. It is copied with ordinary commands, because the `DUMP` format
//! differs between versions.
//!
//! No command can set a consumer's last-seen time, so all consumers in the copy appear new.

mod additions;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::Hash;
use std::str::FromStr;

use bytes::Bytes;
use redis_client::resp::Reply;

use self::additions::Addition;
use crate::pipeline::{Pipeline, arg};
use crate::replies::{self, Parsed, array, field, first, integer, parse, string};

const PENDING_PER_PAGE: usize = 1_000;
/// The default of both settings for `XADD IDMP`. A cluster reports them only if a stream uses them.
const IDEMPOTENCY_DEFAULT: i64 = 100;

/// A stream entry ID. The upper 64 bits are its timestamp and the lower 64 its sequence number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Id(u128);

impl Id {
    fn new(ms: u64, sequence: u64) -> Id {
        Id(u128::from(ms) << 64 | u128::from(sequence))
    }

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
        Ok(Id::new(ms.parse()?, sequence.parse()?))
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
    /// `None` if the migration does not copy the state for `XADD IDMP`.
    idempotency: Option<IdempotencySettings>,
    additions: Vec<Addition>,
    next: Step,
}

#[derive(Clone, Copy, Debug, Hash)]
struct IdempotencySettings {
    duration_s: i64,
    additions_max: i64,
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
    /// `None` after `XNACK`.
    consumer: Option<Bytes>,
    unix_ms: i64,
    count: i64,
}

/// The part of a stream to read next. The header follows the entries and groups, so that its
/// `last_id` is at least as high as each of their IDs.
#[derive(Clone, Copy, Debug)]
enum Step {
    Entries { from: Id },
    Groups,
    Consumers { group: usize },
    Pending { group: usize, from: Id },
    Header,
    Additions,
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
            Step::Additions => out.push(&[b"DUMP", key]),
        }
    }

    /// Parses the replies to the commands from [`Stream::request_next`], and adds their contents to
    /// the stream. Returns true if the whole stream has been read.
    pub(crate) fn add(
        &mut self,
        mut replies: Vec<Reply>,
        count: usize,
        with_idempotency: bool,
    ) -> Parsed<bool> {
        if let Step::Additions = self.next {
            return self.add_additions(replies.remove(0)).map(|()| true);
        }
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
            Step::Header => {
                self.add_header(&items, with_idempotency)?;
                if !with_idempotency || integer(field(&items, "iids-tracked")).unwrap_or(0) == 0 {
                    return Ok(true);
                }
                Step::Additions
            }
            Step::Additions => unreachable!("its reply is not an array"),
        };
        Ok(false)
    }

    fn step_for_group(&self, group: usize) -> Step {
        if group < self.groups.len() { Step::Consumers { group } } else { Step::Header }
    }

    /// Parses the reply to `XINFO STREAM`. Fills in the counters that Redis 6 does not have, and
    /// corrects values that no command could set on the target.
    fn add_header(&mut self, header: &[Reply], with_idempotency: bool) -> Parsed<()> {
        self.last_id = parse(field(header, "last-generated-id"))?;
        let length = self.entries.len() as i64;
        self.entries_added = integer(field(header, "entries-added")).unwrap_or(length);
        self.max_deleted_id = parse(field(header, "max-deleted-entry-id")).unwrap_or_default();
        self.correct_max_deleted_id();
        let setting = |name| integer(field(header, name)).unwrap_or(IDEMPOTENCY_DEFAULT);
        self.idempotency = with_idempotency.then(|| IdempotencySettings {
            duration_s: setting("idmp-duration"),
            additions_max: setting("idmp-maxsize"),
        });
        for group in &mut self.groups {
            group.entries_read = group.entries_read.map(|count| count.min(self.entries_added));
        }
        Ok(())
    }

    /// Parses the reply to `DUMP`.
    fn add_additions(&mut self, reply: Reply) -> Parsed<()> {
        // The key may have been deleted or replaced since its header was read.
        if reply == Reply::Nil {
            return Ok(());
        }
        let hint = "to copy the stream without its XADD IDMP IDs, add --drop-idmp-ids";
        let payload = string(reply).map_err(|why| format!("{why}; {hint}"))?;
        self.additions = additions::from_payload(&payload)
            .ok_or_else(|| format!("a DUMP payload in an unknown format; {hint}"))?;
        self.additions.retain(|addition| addition.id <= self.last_id);
        self.correct_max_deleted_id();
        Ok(())
    }

    fn correct_max_deleted_id(&mut self) {
        let last_hole = self.deleted_in_use().into_iter().rfind(|id| self.is_after_first(*id));
        self.max_deleted_id =
            self.max_deleted_id.max(last_hole.unwrap_or_default()).min(self.last_id);
    }

    /// Returns the IDs of the pending entries and additions whose entries were deleted or trimmed.
    fn deleted_in_use(&self) -> BTreeSet<Id> {
        let pending = self.groups.iter().flat_map(|group| group.pending.keys().copied());
        let ids = pending.chain(self.additions.iter().map(|addition| addition.id));
        ids.filter(|id| !self.entries.contains_key(id)).collect()
    }

    /// Gives the pending entries without a consumer to one with an empty name, for a target that
    /// does not have `XNACK`. They are idle for so long that any consumer can claim them. Such a
    /// target would also overflow the delivery count that `XNACK FATAL` sets, so that is lowered.
    pub(crate) fn assign_unowned(&mut self) {
        for group in &mut self.groups {
            for delivery in group.pending.values_mut().filter(|it| it.count == i64::MAX) {
                delivery.count = i32::MAX.into();
            }
            for delivery in group.pending.values_mut().filter(|it| it.consumer.is_none()) {
                group.consumers.insert(delivery.consumer.insert(Bytes::new()).clone());
            }
        }
    }

    /// Returns each addition and its expiry time.
    pub(crate) fn additions(&self) -> impl Iterator<Item = (&Addition, i64)> {
        let duration_ms = self.idempotency.map_or(0, |it| it.duration_s.saturating_mul(1_000));
        self.additions.iter().map(move |it| (it, duration_ms.saturating_add_unsigned(it.id.ms())))
    }

    fn is_after_first(&self, id: Id) -> bool {
        self.entries.first_key_value().is_some_and(|(first, _)| id > *first)
    }

    /// Returns the length in bytes of each entry, and of each pending entry.
    pub(crate) fn lengths(&self) -> impl Iterator<Item = usize> {
        let entries = self.entries.values().map(|words| words.iter().map(Bytes::len).sum());
        let deliveries = self.groups.iter().flat_map(|group| group.pending.values());
        entries.chain(
            deliveries.map(|it| size_of::<Delivery>() + it.consumer.as_ref().map_or(0, Bytes::len)),
        )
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
    /// entries and the additions.
    pub(crate) fn without_deliveries(&self) -> impl Hash {
        let groups = self.groups.iter();
        let groups = groups.map(|it| (&it.name, it.last_delivered, it.entries_read, &it.consumers));
        (
            &self.entries,
            Vec::from_iter(groups),
            self.last_id,
            self.entries_added,
            self.max_deleted_id,
            self.idempotency,
        )
    }

    /// Appends the commands that create this stream. The key must not exist.
    pub(crate) fn write(&self, key: &[u8], out: &mut Pipeline) {
        // Add temporary placeholder entries, which are removed below. Only an existing entry can
        // become pending or an addition, and `XADD` cannot create an empty stream.
        let mut placeholders = self.deleted_in_use();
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
        if let Some(IdempotencySettings { duration_s, additions_max }) = self.idempotency {
            let (duration, size) = (arg(duration_s), arg(additions_max));
            out.push(&[b"XCFGSET", key, b"IDMP-DURATION", &duration, b"IDMP-MAXSIZE", &size]);
        }
        for Addition { producer, idempotency_id, id } in &self.additions {
            out.push(&[b"XIDMPRECORD", key, producer, idempotency_id, &arg(id)]);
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
            // After `XNACK`, an entry has no idle time.
            let (consumer, unix_ms) = match integer(idle_ms)? {
                ..0 => (None, 0),
                idle_ms => (Some(string(consumer)?), (now_ms - idle_ms).max(0)),
            };
            self.consumers.extend(consumer.clone());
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
            let Some(consumer) = consumer else {
                let release: [&[u8]; 5] = [b"XNACK", key, &self.name, b"FAIL", b"FORCE"];
                out.push(&[release, [b"IDS", b"1", &id, b"RETRYCOUNT", &count]].concat());
                continue;
            };
            let claim: [&[u8]; 6] = [b"XCLAIM", key, &self.name, consumer, b"0", &id];
            out.push(
                &[claim, [b"TIME", &time, b"RETRYCOUNT", &count, b"FORCE", b"JUSTID"]].concat(),
            );
        }
    }
}
