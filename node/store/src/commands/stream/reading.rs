//! `XREAD` and `XREADGROUP`, which can read several streams at once.

use super::block::Entry;
use super::editor::{StreamEditor, edit_as_consumer};
use super::groups::require_key_and_group;
use super::id::Id;
use super::layout::{Group, Pending, Stream, corruption_error};
use crate::commands::prelude::*;

/// `CLAIM` stops after skipping this many deleted pending entries. The next call resumes after
/// them.
const DELETED_MAX: usize = 10_000;

pub(in crate::commands) struct StreamRead<'a> {
    /// Maximum number of entries per stream.
    count: usize,
    /// The `BLOCK` option.
    pub(in crate::commands) timeout_ms: Option<u64>,
    /// The `CLAIM` option: pending entries that have been idle at least this long are delivered
    /// before new ones.
    pub(in crate::commands) idle_ms_min: Option<i64>,
    /// False with `NOACK`, in which case new entries do not become pending.
    needs_ack: bool,
    pub(super) has_group: bool,
    pub(in crate::commands) group: &'a [u8],
    pub(super) consumer: &'a [u8],
    /// The keys, followed by the same number of IDs.
    keys_and_ids: Args<'a>,
}

/// Buffers the per-stream parts of the reply, because the reply header needs the number of streams
/// with results, which is known only at the end.
struct StreamReplies {
    stream_count: usize,
    body: ReplyWriter,
}

impl<'a> StreamRead<'a> {
    pub(in crate::commands) fn read(
        mut args: Args<'a>,
        has_group: bool,
    ) -> Outcome<StreamRead<'a>> {
        let (mut count, mut timeout_ms, mut needs_ack, mut names) = (0, None, true, None);
        let mut idle_ms_min = None;
        loop {
            match &args.keyword().ok_or_else(syntax_error)?[..] {
                b"count" => count = args.integer()?.try_into().unwrap_or(0),
                b"block" => timeout_ms = Some(parse_timeout_ms(args.word()?)?),
                b"group" => {
                    names = Some(args.words()?);
                    check_group_option("GROUP", has_group)?;
                }
                b"claim" => {
                    let text = args.word()?;
                    check_group_option("CLAIM", has_group)?;
                    idle_ms_min = Some(parse_idle_ms(text)?);
                }
                b"noack" => {
                    check_group_option("NOACK", has_group)?;
                    needs_ack = false;
                }
                b"streams" if !args.is_empty() => break,
                _ => return Err(syntax_error()),
            }
        }
        if !args.len().is_multiple_of(2) {
            let (name, ids) =
                if has_group { ("xreadgroup", "ID or '>'") } else { ("xread", "ID, '+', or '$'") };
            return Err(error(format!(
                "ERR Unbalanced '{name}' list of streams: for each stream key an {ids} must be \
                 specified."
            )));
        }
        if has_group && names.is_none() {
            return Err(error("ERR Missing GROUP option for XREADGROUP"));
        }
        let [group, consumer] = names.unwrap_or_default();
        let count = if count == 0 { usize::MAX } else { count };
        Ok(StreamRead {
            count,
            timeout_ms,
            idle_ms_min,
            needs_ack,
            has_group,
            group,
            consumer,
            keys_and_ids: args,
        })
    }

    pub(super) fn group_of(&self, stream: Stream<'_>, key: &[u8]) -> Outcome<Group> {
        require_key_and_group(stream, key, self.group, " in XREADGROUP with GROUP option")
    }

    /// Returns each key with its ID.
    pub(in crate::commands) fn streams(
        &self,
    ) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let words = &self.keys_and_ids;
        words.clone().zip(words.clone().skip(words.len() / 2))
    }
}

fn parse_timeout_ms(text: &[u8]) -> Outcome<u64> {
    match parse_i64(text) {
        None => Err(error("ERR timeout is not an integer or out of range")),
        Some(..0) => Err(error("ERR timeout is negative")),
        Some(ms) => Ok(ms as u64),
    }
}

fn parse_idle_ms(text: &[u8]) -> Outcome<i64> {
    match parse_i64(text) {
        None => Err(error("ERR min-idle-time is not an integer or out of range")),
        Some(..0) => Err(error("ERR min-idle-time must be a positive integer")),
        Some(ms) => Ok(ms),
    }
}

fn check_group_option(option: &str, has_group: bool) -> Outcome {
    if !has_group {
        return Err(error(format!(
            "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
        )));
    }
    Ok(())
}

impl StreamReplies {
    fn new(reply: &ReplyWriter) -> StreamReplies {
        StreamReplies {
            stream_count: 0,
            body: ReplyWriter::new(reply.protocol(), reply.room_bytes()),
        }
    }

    /// Starts the reply for one stream. The caller must then write an array of entries.
    fn begin(&mut self, key: &[u8]) -> &mut ReplyWriter {
        self.stream_count += 1;
        if !self.body.is_resp3() {
            self.body.array(2);
        }
        self.body.bulk(key);
        &mut self.body
    }

    fn finish(self, reply: &mut ReplyWriter) -> Outcome {
        match self.stream_count {
            0 => reply.null_array(),
            count if reply.is_resp3() => reply.map(count),
            count => reply.array(count),
        }
        reply.append(self.body);
        Ok(())
    }
}

/// `XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key …] id|$|+ [id|$|+ …]`
pub(super) fn xread(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let request = StreamRead::read(args, false)?;
    let (view, mut replies) = (view.open()?, StreamReplies::new(reply));
    for (key, id) in request.streams() {
        let stream = Stream::open(view, key)?;
        let after = read_start(stream, id)?;
        let mut entries = stream.entries_after(after)?.take(request.count).peekable();
        if entries.peek().is_some() {
            stream.write_entries(entries, replies.begin(key))?;
        }
    }
    replies.finish(reply)
}

/// Returns the ID after which `XREAD` starts reading.
pub(super) fn read_start(stream: Stream<'_>, text: &[u8]) -> Outcome<Id> {
    match text {
        b"$" => Ok(stream.header()?.last_id),
        b"+" => Ok(stream.last_entry()?.and_then(|last| last.id.previous()).unwrap_or(Id::ZERO)),
        b">" => Err(error(
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> \
             <consumer> option.",
        )),
        _ => Id::parse(text),
    }
}

/// `XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time] [NOACK]
/// STREAMS key [key …] id|> [id|> …]`
pub(super) fn xreadgroup(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let request = StreamRead::read(args, true)?;
    let (mut db, mut replies) = (db.open()?, StreamReplies::new(reply));
    for (key, id) in request.streams() {
        edit_as_consumer(&mut db, key, |editor| {
            let group = request.group_of(editor.view(), key)?;
            match history_start(id)? {
                Some(after) => redeliver(editor, &request, group, after, replies.begin(key)),
                None => deliver(editor, &request, group, key, &mut replies),
            }
        })?;
    }
    replies.finish(reply)
}

/// Returns the ID after which a consumer wants to read its pending entries, or `None` if it wants
/// new entries.
pub(super) fn history_start(text: &[u8]) -> Outcome<Option<Id>> {
    match text {
        b">" => Ok(None),
        b"$" | b"+" => Err(error(format!(
            "ERR The {id} ID is meaningless in the context of XREADGROUP: you want to read the \
             history of this consumer by specifying a proper ID, or use the > ID to get new \
             messages. The {id} ID would just return an empty result set.",
            id = for_display(text)
        ))),
        // Redis treats the highest ID like `>`.
        _ => Ok(Some(Id::parse(text)?).filter(|id| *id != Id::MAX)),
    }
}

/// Delivers claimed entries to the consumer, followed by new ones.
fn deliver(
    editor: &mut StreamEditor<'_, '_>,
    request: &StreamRead<'_>,
    group: Group,
    key: &[u8],
    replies: &mut StreamReplies,
) -> Outcome {
    let idle_ids = idle_ids(editor, request, group)?;
    let mut new_ids = Vec::new();
    for entry in editor.view().entries_after(group.last_id)?.take(request.count - idle_ids.len()) {
        editor.budget().spend(1)?;
        editor.budget().push(&mut new_ids, entry.id)?;
    }
    if idle_ids.is_empty() && new_ids.is_empty() {
        editor.touch_consumer(group, request.consumer)?;
        return Ok(());
    }
    let reply = replies.begin(key);
    reply.array(idle_ids.len() + new_ids.len());
    for id in idle_ids {
        claim(editor, request, group, id, reply)?;
    }
    for entry in editor.view().entries_after(group.last_id)?.take(new_ids.len()) {
        write_delivery(editor, request, entry, (0, 0), reply)?;
    }
    record_delivery(editor, request, group, &new_ids)
}

/// Returns the entries that `CLAIM` takes, longest idle first. Deleted entries stay pending but are
/// removed from the time index, so that later calls do not scan them again and they do not wake
/// blocked clients.
fn idle_ids(
    editor: &mut StreamEditor<'_, '_>,
    request: &StreamRead<'_>,
    group: Group,
) -> Outcome<Vec<Id>> {
    let Some(idle_ms_min) = request.idle_ms_min else { return Ok(Vec::new()) };
    let (stream, until_ms) = (editor.view(), editor.clock.now_ms.saturating_sub(idle_ms_min));
    let (mut idle, mut deleted) = (Vec::new(), Vec::new());
    for id in stream.ids(stream.ranks_delivered_until(group, until_ms)) {
        editor.budget().push(if stream.has_entry(id)? { &mut idle } else { &mut deleted }, id)?;
        if idle.len() == request.count || deleted.len() == DELETED_MAX {
            break;
        }
    }
    for id in deleted {
        let pending = editor.view().pending(group, id)?.ok_or_else(corruption_error)?;
        editor.remove(&group.delivered_at(pending.delivered_ms).and_id(id))?;
    }
    Ok(idle)
}

fn claim(
    editor: &mut StreamEditor<'_, '_>,
    request: &StreamRead<'_>,
    group: Group,
    id: Id,
    reply: &mut ReplyWriter,
) -> Outcome {
    let old = editor.view().pending(group, id)?.ok_or_else(corruption_error)?;
    let entry = editor.view().entry(id)?.ok_or_else(corruption_error)?;
    let idle_ms = match old.is_unowned(group) {
        true => editor.clock.wall_now_ms(),
        false => editor.clock.idle_ms(old.delivered_ms),
    };
    write_delivery(editor, request, entry, (idle_ms, old.delivery_count), reply)?;
    let pending = Pending {
        owner: editor.activate_consumer(group, request.consumer)?,
        delivered_ms: editor.clock.now_ms,
        delivery_count: editor.count_delivery(old.delivery_count),
    };
    editor.set_pending(group, id, pending)
}

/// Writes an entry. With `CLAIM`, it is followed by its idle time and previous delivery count.
fn write_delivery(
    editor: &StreamEditor<'_, '_>,
    request: &StreamRead<'_>,
    entry: Entry<'_>,
    (idle_ms, delivery_count): (i64, i64),
    reply: &mut ReplyWriter,
) -> Outcome {
    let has_claim_option = request.idle_ms_min.is_some();
    reply.array(if has_claim_option { 4 } else { 2 });
    editor.view().write_fields(entry.id, Some(entry), reply)?;
    if has_claim_option {
        reply.integer(idle_ms);
        reply.integer(delivery_count);
    }
    Ok(())
}

/// Advances the consumer group past these new entries and marks them as pending.
fn record_delivery(
    editor: &mut StreamEditor<'_, '_>,
    request: &StreamRead<'_>,
    mut group: Group,
    ids: &[Id],
) -> Outcome {
    let owner = match request.needs_ack {
        true => editor.activate_consumer(group, request.consumer)?,
        false => editor.touch_consumer(group, request.consumer)?.number,
    };
    let pending = Pending { owner, delivered_ms: editor.clock.now_ms, delivery_count: 1 };
    let counters = editor.view().counters()?;
    for &id in ids {
        counters.advance(&mut group, id);
        if request.needs_ack {
            editor.set_pending(group, id, pending)?;
        }
    }
    editor.set_group(request.group, group)
}

/// Writes the consumer's pending entries with IDs greater than `after`.
fn redeliver(
    editor: &mut StreamEditor<'_, '_>,
    request: &StreamRead<'_>,
    group: Group,
    after: Id,
    reply: &mut ReplyWriter,
) -> Outcome {
    let consumer = editor.touch_consumer(group, request.consumer)?;
    let ranks = editor.view().ranks_after(&consumer.pending(), after);
    let ids = editor.view().first_ids(ranks, request.count)?;
    reply.array(ids.len());
    for id in ids {
        editor.view().write_entry(id, reply)?;
        if editor.view().has_entry(id)? {
            let mut pending = editor.view().pending(group, id)?.ok_or_else(corruption_error)?;
            pending.delivered_ms = editor.clock.now_ms;
            pending.delivery_count = editor.count_delivery(pending.delivery_count);
            editor.set_pending(group, id, pending)?;
        }
    }
    Ok(())
}
