//! `XREAD` and `XREADGROUP`, which read several streams at once.

use super::editor::{StreamEditor, edit_as_consumer};
use super::groups::key_and_group;
use super::id::Id;
use super::layout::{Group, Pending, Stream, damaged};
use crate::commands::prelude::*;
use crate::resp::{Command, CommandBuf};

pub(in crate::commands) struct Request<'a> {
    /// The most entries from each stream.
    count: usize,
    /// The option `BLOCK`.
    pub(in crate::commands) timeout_ms: Option<u64>,
    /// False with `NOACK`: delivered entries then do not become pending.
    needs_ack: bool,
    has_group: bool,
    pub(in crate::commands) group: &'a [u8],
    consumer: &'a [u8],
    /// The keys, and then as many IDs.
    keys_and_ids: Args<'a>,
}

/// The reply for the streams that have something to return. Their number is known only at the end.
struct Served {
    stream_count: usize,
    body: ReplyWriter,
}

impl<'a> Request<'a> {
    pub(in crate::commands) fn read(mut args: Args<'a>, has_group: bool) -> Outcome<Request<'a>> {
        let (mut count, mut timeout_ms, mut needs_ack, mut names) = (0, None, true, None);
        loop {
            match &args.keyword().ok_or_else(syntax_error)?[..] {
                b"count" => count = args.integer()?.try_into().unwrap_or(0),
                b"block" => timeout_ms = Some(parse_timeout_ms(args.word()?)?),
                b"group" => {
                    names = Some(args.words()?);
                    check_group_option("GROUP", has_group)?;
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
            return Err(error(
                "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be \
                 specified.",
            ));
        }
        if has_group && names.is_none() {
            return Err(error("ERR Missing GROUP option for XREADGROUP"));
        }
        let [group, consumer] = names.unwrap_or_default();
        let count = if count == 0 { usize::MAX } else { count };
        Ok(Request { count, timeout_ms, needs_ack, has_group, group, consumer, keys_and_ids: args })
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

fn check_group_option(option: &str, has_group: bool) -> Outcome {
    if !has_group {
        return Err(error(format!(
            "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
        )));
    }
    Ok(())
}

impl Served {
    fn new(reply: &ReplyWriter) -> Served {
        Served { stream_count: 0, body: ReplyWriter::new(reply.protocol(), reply.room_bytes()) }
    }

    /// Begins the reply for one stream. An array of entries must follow.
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

/// `XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key …] id|$ [id|$ …]`
pub(super) fn xread(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let request = Request::read(args, false)?;
    let (view, mut served) = (view.open()?, Served::new(reply));
    for (key, id) in request.streams() {
        let stream = Stream::open(view, key)?;
        let after = match id {
            b"$" => stream.header()?.last_id,
            b">" => {
                return Err(error(
                    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP \
                     <group> <consumer> option.",
                ));
            }
            _ => Id::parse(id)?,
        };
        let mut entries = stream.entries_after(after)?.take(request.count).peekable();
        if entries.peek().is_some() {
            stream.write_entries(entries, served.begin(key))?;
        }
    }
    served.finish(reply)
}

/// `XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [NOACK]
/// STREAMS key [key …] id|> [id|> …]`
pub(super) fn xreadgroup(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let request = Request::read(args, true)?;
    let (mut db, mut served) = (db.open()?, Served::new(reply));
    for (key, id) in request.streams() {
        let stream = Stream::open(db.view(), key)?;
        let suffix = " in XREADGROUP with GROUP option";
        let mut group = key_and_group(stream, key, request.group, suffix)?;
        if let Some(after) = history_start(id)? {
            edit_as_consumer(&mut db, key, |editor| {
                deliver_again(editor, &request, group, after, served.begin(key))
            })?;
            continue;
        }
        let entries = stream.entries_after(group.last_id)?.take(request.count);
        let ids = db.view().gather(entries.map(|entry| entry.id))?;
        if ids.is_empty() {
            continue;
        }
        stream.write_entries(
            stream.entries_after(group.last_id)?.take(ids.len()),
            served.begin(key),
        )?;
        edit_as_consumer(&mut db, key, |editor| {
            record_delivery(editor, &request, &mut group, &ids)
        })?;
    }
    served.finish(reply)
}

/// Returns how many requests like this one would get something from one stream. The errors are those
/// for a client that already waits.
pub(in crate::commands) fn ready_count(
    view: View<'_>,
    request: &Request<'_>,
    key: &[u8],
    id: &[u8],
) -> Outcome<usize> {
    /// More consumers are woken after these have taken their entries.
    const CONSUMERS_MAX: usize = 64;
    if !request.has_group {
        let has_entry = Stream::open(view, key)?.entries_after(Id::parse(id)?)?.next().is_some();
        return Ok(if has_entry { usize::MAX } else { 0 });
    }
    let stream = Stream::open(view, key).ok().filter(|stream| stream.exists());
    let stream = stream.ok_or(error("UNBLOCKED the stream key no longer exists"))?;
    let group = stream.group(request.group)?;
    let group = group
        .ok_or(error("NOGROUP the consumer group this client was blocked on no longer exists"))?;
    match history_start(id)? {
        Some(_) => Ok(usize::MAX),
        None => Ok(stream.entries_after(group.last_id)?.take(CONSUMERS_MAX).count()),
    }
}

/// Returns the `XREAD` with the last ID of each stream in the place of `$`. `None` if it would fail.
pub(in crate::commands) fn pinned(
    view: View<'_>,
    command: Command<'_>,
    request: &Request<'_>,
) -> Option<CommandBuf> {
    let id_count = request.keys_and_ids.len() / 2;
    let mut pinned = CommandBuf::of(command.words().take(command.len() - id_count));
    for (key, id) in request.streams() {
        if id == b"$" {
            let last = Stream::open(view, key).ok()?.header().ok()?.last_id;
            pinned.push(format!("{}-{}", last.ms(), last.sequence()).as_bytes());
        } else {
            pinned.push(id);
        }
    }
    Some(pinned)
}

/// Returns the ID after which a consumer wants its pending entries. `None` if it wants new entries.
fn history_start(text: &[u8]) -> Outcome<Option<Id>> {
    match text {
        b">" => Ok(None),
        b"$" => Err(error(
            "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the \
             history of this consumer by specifying a proper ID, or use the > ID to get new \
             messages. The $ ID would just return an empty result set.",
        )),
        // Redis treats the highest ID like `>`.
        _ => Ok(Some(Id::parse(text)?).filter(|id| *id != Id::MAX)),
    }
}

/// Moves the group behind these new entries, and makes them pending.
fn record_delivery(
    editor: &mut StreamEditor<'_, '_>,
    request: &Request<'_>,
    group: &mut Group,
    ids: &[Id],
) -> Outcome {
    let owner = editor.see_consumer(*group, request.consumer)?.number;
    let pending = Pending { owner, delivered_ms: editor.clock.now_ms, delivery_count: 1 };
    let counters = editor.view().counters()?;
    for &id in ids {
        counters.advance(group, id);
        if request.needs_ack {
            editor.set_pending(*group, id, pending)?;
        }
    }
    editor.set_group(request.group, *group)
}

/// Writes the pending entries of the consumer that follow `after`.
fn deliver_again(
    editor: &mut StreamEditor<'_, '_>,
    request: &Request<'_>,
    group: Group,
    after: Id,
    reply: &mut ReplyWriter,
) -> Outcome {
    let consumer = editor.see_consumer(group, request.consumer)?;
    let ranks = editor.view().ranks_after(&consumer.pending(), after);
    let ids = editor.view().first_ids(ranks, request.count)?;
    reply.array(ids.len());
    for id in ids {
        editor.view().write_entry(id, reply)?;
        if editor.view().has_entry(id)? {
            let mut pending = editor.view().pending(group, id)?.ok_or_else(damaged)?;
            pending.delivered_ms = editor.clock.now_ms;
            pending.delivery_count = pending.delivery_count.wrapping_add(1);
            editor.set_pending(group, id, pending)?;
        }
    }
    Ok(())
}
