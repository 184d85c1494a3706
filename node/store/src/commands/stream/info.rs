//! The `XINFO` subcommands.

use super::block::ENTRIES_MAX;
use super::counters::Counters;
use super::groups::{require_group, subcommand_error};
use super::id::Id;
use super::idempotency::Idempotency;
use super::layout::{Clock, Consumer, Group, Name, Section, Stream, corruption_error};
use crate::commands::prelude::*;

/// The default `COUNT` of `XINFO STREAM key FULL`.
const DEFAULT_COUNT: usize = 10;

fn require_stream<'a>(view: View<'a>, key: &[u8]) -> Outcome<Stream<'a>> {
    let stream = Stream::open(view, key)?;
    if stream.exists() { Ok(stream) } else { Err(error("ERR no such key")) }
}

/// Writes a map key and returns the writer for its value.
fn field<'a>(reply: &'a mut ReplyWriter, name: &str) -> &'a mut ReplyWriter {
    reply.bulk(name);
    reply
}

/// `XINFO CONSUMERS key group`
pub(super) fn consumers(
    mut args: Args<'_>,
    view: Access<View<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let ([key, name], view) = (args.words()?, view.open()?);
    let stream = require_stream(view, key)?;
    let consumers =
        stream.list_by_name::<Consumer>(&require_group(stream, key, name)?.consumers())?;
    reply.array(consumers.len());
    for (name, consumer) in consumers {
        reply.map(4);
        field(reply, "name").bulk(name);
        field(reply, "pending").count(stream.ranks(&consumer.pending()).len());
        field(reply, "idle").integer(Clock::of(view).idle_ms(consumer.seen_ms));
        field(reply, "inactive").integer(consumer.inactive_ms(Clock::of(view)));
    }
    Ok(())
}

/// `XINFO GROUPS key`
pub(super) fn groups(
    mut args: Args<'_>,
    view: Access<View<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let stream = require_stream(view.open()?, args.word()?)?;
    let (counters, groups) =
        (stream.counters()?, stream.list_by_name::<Group>(&Section::Groups.name())?);
    reply.array(groups.len());
    for (name, group) in groups {
        reply.map(6);
        field(reply, "name").bulk(name);
        field(reply, "consumers").count(stream.ranks(&group.consumers()).len());
        field(reply, "pending").count(stream.ranks(&group.pending()).len());
        write_progress(&counters, group, reply);
    }
    Ok(())
}

/// Writes the three fields that report a group's read progress.
fn write_progress(counters: &Counters, group: Group, reply: &mut ReplyWriter) {
    group.last_id.write(field(reply, "last-delivered-id"));
    for (name, value) in [("entries-read", group.entries_read), ("lag", counters.lag(group))] {
        match value {
            Some(value) => field(reply, name).integer(value),
            None => field(reply, name).null(),
        }
    }
}

/// `XINFO STREAM key [FULL [COUNT count]]`
pub(super) fn stream(
    mut args: Args<'_>,
    view: Access<View<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let view = view.open()?;
    let stream = require_stream(view, args.word()?)?;
    let (full_count, counters) = (read_full_count(args)?, stream.counters()?);
    // Some libraries reject a field that they do not know, so those of newer Redis releases appear
    // only for a stream that uses the feature.
    let idempotency = Idempotency::find(stream)?;
    reply.map(if full_count.is_some() { 9 } else { 10 } + idempotency.map_or(0, |_| 6));
    write_counters(&counters, reply);
    if let Some(idempotency) = idempotency {
        for (name, value) in idempotency.fields(stream, Clock::of(view))? {
            field(reply, name).integer(value as i64);
        }
    }
    if let Some(count) = full_count {
        return FullInfo { stream, counters, clock: Clock::of(view), count }.write(reply);
    }
    field(reply, "groups").count(stream.ranks(&Section::Groups.name()).len());
    let last_id = stream.last_entry()?.map(|entry| entry.id);
    let first_id = last_id.and(Some(counters.first_id));
    for (name, id) in [("first-entry", first_id), ("last-entry", last_id)] {
        match id {
            Some(id) => stream.write_entry(id, field(reply, name))?,
            None => field(reply, name).null(),
        }
    }
    Ok(())
}

/// Parses `[FULL [COUNT count]]`. Returns the maximum length of each list, or `None` without
/// `FULL`.
fn read_full_count(mut args: Args<'_>) -> Outcome<Option<usize>> {
    match args.len() {
        0 => Ok(None),
        1 if args.flag("full") => Ok(Some(DEFAULT_COUNT)),
        3 if args.flag("full") && args.flag("count") => Ok(Some(match args.integer()? {
            0 => usize::MAX,
            count => count.try_into().unwrap_or(DEFAULT_COUNT),
        })),
        _ => Err(subcommand_error("XINFO", "STREAM")),
    }
}

fn write_counters(counters: &Counters, reply: &mut ReplyWriter) {
    // This store has no radix tree, but clients expect these two fields, so report estimates.
    let node_count = counters.header.len.div_ceil(ENTRIES_MAX);
    field(reply, "length").count(counters.header.len);
    field(reply, "radix-tree-keys").count(node_count);
    field(reply, "radix-tree-nodes").count(node_count + 1);
    counters.header.last_id.write(field(reply, "last-generated-id"));
    counters.header.max_deleted_id.write(field(reply, "max-deleted-entry-id"));
    field(reply, "entries-added").integer(counters.header.entries_added);
    counters.first_id.write(field(reply, "recorded-first-entry-id"));
}

/// Writes the fields that are specific to `XINFO STREAM key FULL`.
struct FullInfo<'a> {
    stream: Stream<'a>,
    counters: Counters,
    clock: Clock,
    /// The maximum length of each list of entries.
    count: usize,
}

impl FullInfo<'_> {
    fn write(&self, reply: &mut ReplyWriter) -> Outcome {
        let entries = self.stream.entries(Id::ZERO..=Id::MAX)?.take(self.count);
        self.stream.write_entries(entries, field(reply, "entries"))?;
        let groups = self.stream.list_by_name::<Group>(&Section::Groups.name())?;
        field(reply, "groups").array(groups.len());
        for (name, group) in groups {
            let unowned_count = self.stream.ranks(&group.unowned()).len();
            reply.map(7 + usize::from(unowned_count > 0));
            field(reply, "name").bulk(name);
            write_progress(&self.counters, group, reply);
            field(reply, "pel-count").count(self.stream.ranks(&group.pending()).len());
            if unowned_count > 0 {
                field(reply, "nacked-count").count(unowned_count);
            }
            self.write_pending(group, &group.pending(), true, reply)?;
            self.write_consumers(group, reply)?;
        }
        Ok(())
    }

    fn write_consumers(&self, group: Group, reply: &mut ReplyWriter) -> Outcome {
        let consumers = self.stream.list_by_name::<Consumer>(&group.consumers())?;
        field(reply, "consumers").array(consumers.len());
        for (name, consumer) in consumers {
            reply.map(5);
            field(reply, "name").bulk(name);
            field(reply, "seen-time").integer(self.clock.unix_ms(consumer.seen_ms));
            field(reply, "active-time").integer(consumer.active_unix_ms(self.clock));
            field(reply, "pel-count").count(self.stream.ranks(&consumer.pending()).len());
            self.write_pending(group, &consumer.pending(), false, reply)?;
        }
        Ok(())
    }

    /// Writes the `pending` field of a group or consumer.
    fn write_pending(
        &self,
        group: Group,
        prefix: &Name,
        with_owners: bool,
        reply: &mut ReplyWriter,
    ) -> Outcome {
        let ranks = self.stream.ranks(prefix);
        field(reply, "pending").array(ranks.len().min(self.count));
        for id in self.stream.ids(ranks).take(self.count) {
            let pending = self.stream.pending(group, id)?.ok_or_else(corruption_error)?;
            reply.array(3 + usize::from(with_owners));
            id.write(reply);
            if with_owners {
                reply.bulk(self.stream.owner_name(group, pending)?);
            }
            reply.integer(pending.delivered_unix_ms(group, self.clock));
            reply.integer(pending.delivery_count);
        }
        Ok(())
    }
}
