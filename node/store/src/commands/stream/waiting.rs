//! Queries that the node uses to handle a blocked `XREAD` or `XREADGROUP`.

use super::layout::{Group, Section, Stream, corruption_error};
use super::reading::{StreamRead, history_start, read_start};
use crate::commands::prelude::*;
use crate::resp::{Command, CommandBuf};

/// Maximum number of blocked consumers to wake at once. More are woken after the first batch has
/// read its entries.
const CONSUMERS_MAX: usize = 64;
/// A blocked consumer's seen time is refreshed at most once per this interval, because each refresh
/// is a replicated write.
const SEEN_INTERVAL_MS: i64 = 5_000;

/// How many equivalent blocked reads a stream can serve now, or when it can next serve one.
pub(in crate::commands) enum Availability {
    /// At most this many requests can be served. May be 0.
    Now(usize),
    /// Nothing is available until this log time, when a pending entry becomes idle enough for
    /// `CLAIM`.
    At(u64),
}

/// Checks what one stream has available at the log time `now_ms`.
pub(in crate::commands) fn availability(
    view: View<'_>,
    request: &StreamRead<'_>,
    (key, id): (&[u8], &[u8]),
    now_ms: u64,
) -> Outcome<Availability> {
    let stream = Stream::open(view, key)?;
    if !request.has_group {
        let has_entry = stream.entries_after(read_start(stream, id)?)?.next().is_some();
        return Ok(Availability::Now(if has_entry { usize::MAX } else { 0 }));
    }
    let group = request.group_of(stream, key)?;
    if history_start(id)?.is_some() {
        return Ok(Availability::Now(usize::MAX));
    }
    let new_count = stream.entries_after(group.last_id)?.take(CONSUMERS_MAX).count();
    let Some(idle_ms_min) = request.idle_ms_min else { return Ok(Availability::Now(new_count)) };
    let until_ms = (-idle_ms_min).saturating_add_unsigned(now_ms);
    let count = new_count + stream.ranks_delivered_until(group, until_ms).len();
    if count == 0
        && let Some(id) = stream.ids(stream.ranks_delivered_until(group, i64::MAX)).next()
    {
        let oldest = stream.pending(group, id)?.ok_or_else(corruption_error)?;
        return Ok(Availability::At(
            idle_ms_min.unsigned_abs().saturating_add_signed(oldest.delivered_ms),
        ));
    }
    Ok(Availability::Now(count.min(CONSUMERS_MAX)))
}

/// Returns the length of a stream. If a consumer group has unread entries, also returns a number
/// that changes whenever the slowest group reads.
pub(in crate::commands) fn length_and_oldest_unread(
    view: View<'_>,
    key: &[u8],
) -> Outcome<(usize, Option<u64>)> {
    let stream = Stream::open(view, key)?;
    let groups = stream.list_by_name::<Group>(&Section::Groups.name())?;
    let position = match groups.iter().map(|(_, group)| group.last_id).min() {
        Some(id) => {
            stream.entries_after(id)?.next().map(|_| id.ms().rotate_left(20) ^ id.sequence())
        }
        None => None,
    };
    Ok((stream.header()?.len, position))
}

/// Returns true if the consumer does not exist in one of the streams, or has not been seen there
/// recently.
pub(in crate::commands) fn has_unseen_consumer(
    view: View<'_>,
    request: &StreamRead<'_>,
    now_ms: u64,
) -> Outcome<bool> {
    let old_ms = (-SEEN_INTERVAL_MS).saturating_add_unsigned(now_ms);
    for (key, _) in request.streams() {
        let stream = Stream::open(view, key)?;
        let consumer = stream.consumer(request.group_of(stream, key)?, request.consumer)?;
        if consumer.is_none_or(|consumer| consumer.seen_ms <= old_ms) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Removes the `BLOCK` option from a valid `XREADGROUP`.
pub(in crate::commands) fn without_block(command: Command<'_>) -> CommandBuf {
    let (mut args, mut words) = (command.words(), Vec::new());
    while let Some(option) = args.clone().keyword() {
        match &option[..] {
            b"block" => _ = args.nth(1),
            b"group" => words.extend(args.by_ref().take(3)),
            b"streams" => words.extend(args.by_ref()),
            _ => words.extend(args.next()),
        }
    }
    CommandBuf::of(words)
}

/// Returns the `XREAD` with each `$` replaced by its stream's last ID, or `None` if the command
/// would fail.
pub(in crate::commands) fn resolve_last_ids(
    view: View<'_>,
    command: Command<'_>,
    request: &StreamRead<'_>,
) -> Option<CommandBuf> {
    let id_count = request.streams().count();
    let mut resolved = CommandBuf::of(command.words().take(command.len() - id_count));
    for (key, id) in request.streams() {
        if id == b"$" {
            let last = Stream::open(view, key).ok()?.header().ok()?.last_id;
            resolved.push(format!("{}-{}", last.ms(), last.sequence()).as_bytes());
        } else {
            resolved.push(id);
        }
    }
    Some(resolved)
}
