//! `XACK` and `XPENDING`, which acknowledge and list pending entries.

use std::ops::RangeInclusive;

use super::editor::edit_silently;
use super::groups::require_key_and_group;
use super::id::Id;
use super::layout::{Clock, Consumer, Group, Stream, UNKNOWN, corruption_error};
use crate::commands::prelude::*;

/// The arguments `[IDLE milliseconds] start end count [consumer]`.
struct Filter<'a> {
    idle_ms_min: i64,
    ids: RangeInclusive<Id>,
    count: usize,
    consumer: Option<&'a [u8]>,
}

impl<'a> Filter<'a> {
    fn read(mut args: Args<'a>) -> Outcome<Filter<'a>> {
        // Accept 3 to 6 arguments. Like Redis, ignore any that follow the consumer.
        if !(3..=6).contains(&args.len()) {
            return Err(syntax_error());
        }
        let idle_ms_min = if args.flag("idle") { args.integer()? } else { 0 };
        let ([start, end], count) = (args.words()?, args.integer()?.try_into().unwrap_or(0));
        let ids = Id::parse_start(start)?..=Id::parse_end(end)?;
        Ok(Filter { idle_ms_min, ids, count, consumer: args.next() })
    }
}

/// `XACK key group id [id …]`. As in Redis, an invalid ID is an error only if the group exists.
pub(super) fn xack(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let [key, name] = args.words()?;
    let count = edit_silently(&mut db.open()?, key, |editor| {
        let Some(group) = editor.view().group(name)? else { return Ok(0) };
        let mut count = 0;
        for id in args {
            count += usize::from(editor.remove_pending(group, Id::parse(id)?)?);
        }
        Ok(count)
    })?;
    reply.count(count);
    Ok(())
}

/// `XPENDING key group [[IDLE milliseconds] start end count [consumer]]`
pub(super) fn xpending(
    mut args: Args<'_>,
    view: Access<View<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let [key, name] = args.words()?;
    let filter = (!args.is_empty()).then(|| Filter::read(args)).transpose()?;
    let view = view.open()?;
    let stream = Stream::open(view, key)?;
    let group = require_key_and_group(stream, key, name, "")?;
    match filter {
        Some(filter) => write_list(stream, group, filter, Clock::of(view), reply),
        None => write_summary(stream, group, reply),
    }
}

fn write_summary(stream: Stream<'_>, group: Group, reply: &mut ReplyWriter) -> Outcome {
    let ranks = stream.ranks(&group.pending());
    reply.array(4);
    reply.count(ranks.len());
    let mut ids = stream.ids(ranks);
    let Some(first) = ids.next() else {
        reply.null();
        reply.null();
        reply.null_array();
        return Ok(());
    };
    first.write(reply);
    ids.next_back().unwrap_or(first).write(reply);
    let (position, mut owner_count) = (reply.len_bytes(), 0);
    for (name, consumer) in stream.list_by_name::<Consumer>(&group.consumers())? {
        let count = stream.ranks(&consumer.pending()).len();
        if count > 0 {
            reply.array(2);
            reply.bulk(name);
            reply.bulk(count.to_string());
            owner_count += 1;
        }
    }
    reply.insert_array(position, owner_count);
    Ok(())
}

fn write_list(
    stream: Stream<'_>,
    group: Group,
    filter: Filter<'_>,
    clock: Clock,
    reply: &mut ReplyWriter,
) -> Outcome {
    let prefix = match filter.consumer {
        Some(name) => stream.consumer(group, name)?.map(Consumer::pending),
        None => Some(group.pending()),
    };
    let ranks = prefix.map_or(0..0, |prefix| stream.ranks_of(&prefix, filter.ids));
    let (position, mut count) = (reply.len_bytes(), 0);
    for id in stream.ids(ranks) {
        if count == filter.count {
            break;
        }
        let pending = stream.pending(group, id)?.ok_or_else(corruption_error)?;
        let idle_ms = clock.idle_ms(pending.delivered_ms);
        if idle_ms >= filter.idle_ms_min {
            reply.array(4);
            id.write(reply);
            reply.bulk(stream.owner_name(group, pending)?);
            reply.integer(if pending.is_unowned(group) { UNKNOWN } else { idle_ms });
            reply.integer(pending.delivery_count);
            count += 1;
        }
    }
    reply.insert_array(position, count);
    Ok(())
}
