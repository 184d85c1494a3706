//! The commands that add, remove and list the entries of a stream.

use super::block::Block;
use super::editor::{StreamEditor, edit};
use super::id::{Id, NewId};
use super::layout::{BLOCK_STEPS, Header, Stream, damaged};
use crate::commands::prelude::*;

/// The most entries that one command with `~` removes if it has no `LIMIT`, as in Redis.
const DEFAULT_LIMIT: usize = 10_000;

/// Which entries remain after trimming.
#[derive(Clone, Copy)]
enum Threshold {
    MaxLen(usize),
    MinId(Id),
}

impl Threshold {
    /// Returns how many entries at the beginning of the first block are beyond the threshold.
    fn surplus(self, first: Block<'_>, stream_len: usize) -> usize {
        match self {
            Threshold::MaxLen(len) => stream_len.saturating_sub(len).min(first.len()),
            Threshold::MinId(id) => first.entries().take_while(|entry| entry.id < id).count(),
        }
    }
}

/// The options `MAXLEN|MINID [=|~] threshold [LIMIT count]`. `~` removes only whole blocks.
#[derive(Default)]
struct Trim {
    threshold: Option<Threshold>,
    is_approximate: bool,
    /// 0 means no limit.
    limit: Option<usize>,
}

impl Trim {
    /// Reads the next option. Returns false, and reads nothing, if it is not about trimming.
    fn read_option(&mut self, args: &mut Args<'_>) -> Outcome<bool> {
        if args.len() < 2 {
            return Ok(false);
        }
        if args.flag("maxlen") {
            self.read_precision(args)?;
            self.threshold = Some(Threshold::MaxLen(not_negative(args, "MAXLEN")?));
        } else if args.flag("minid") {
            self.read_precision(args)?;
            self.threshold = Some(Threshold::MinId(Id::parse(args.word()?)?));
        } else if args.flag("limit") {
            self.limit = Some(not_negative(args, "LIMIT")?);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn read_precision(&mut self, args: &mut Args<'_>) -> Outcome {
        if self.threshold.is_some() {
            return Err(error(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        if args.len() >= 2 && !args.flag("=") {
            self.is_approximate = args.flag("~");
        }
        Ok(())
    }

    fn check(&self, needs_threshold: bool) -> Outcome {
        let fault = match (self.threshold, self.limit) {
            (None, Some(1..)) => "LIMIT cannot be used without specifying a trimming strategy",
            (None, _) if needs_threshold => "XTRIM must be called with a trimming strategy",
            (_, Some(_)) if !self.is_approximate => {
                "LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok(()),
        };
        Err(error(format!("ERR syntax error, {fault}")))
    }

    /// Returns the number of removed entries, and subtracts it in `header`.
    fn apply(&self, editor: &mut StreamEditor<'_, '_>, header: &mut Header) -> Outcome<usize> {
        let Some(threshold) = self.threshold else { return Ok(0) };
        let limit = match self.limit {
            Some(limit @ 1..) => limit,
            None if self.is_approximate => DEFAULT_LIMIT,
            _ => usize::MAX,
        };
        let mut removed = 0;
        loop {
            editor.view().execution.spend(BLOCK_STEPS)?;
            let Some(block) = editor.view().blocks().next() else { break };
            let (base, len) = (block.base, block.len());
            let surplus = threshold.surplus(block, header.len.saturating_sub(removed));
            if surplus == len && removed + len <= limit {
                editor.remove_block(base)?;
                removed += len;
                continue;
            }
            if surplus > 0 && !self.is_approximate {
                let first_kept = block.entries().nth(surplus).ok_or_else(damaged)?.id;
                editor.set_block(&block.filtered(|id| id >= first_kept))?;
                removed += surplus;
            }
            break;
        }
        header.len = header.len.saturating_sub(removed);
        Ok(removed)
    }
}

fn not_negative(args: &mut Args<'_>, option: &str) -> Outcome<usize> {
    usize::try_from(args.integer()?)
        .map_err(|_| error(format!("ERR The {option} argument must be >= 0.")))
}

/// `XADD key [NOMKSTREAM] [MAXLEN|MINID [=|~] threshold [LIMIT count]] *|id field value …`
pub(super) fn xadd(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let key = args.word()?;
    let (mut trim, mut must_exist) = (Trim::default(), false);
    loop {
        if args.flag("nomkstream") {
            must_exist = true;
        } else if !trim.read_option(&mut args)? {
            break;
        }
    }
    let new_id = args.next().map(NewId::parse).transpose()?;
    trim.check(false)?;
    let has_pairs = !args.is_empty() && args.len().is_multiple_of(2);
    let new_id = new_id.filter(|_| has_pairs).ok_or_else(|| wrong_number_of_arguments(&args))?;
    if new_id == NewId::Exact(Id::ZERO) {
        return Err(error("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let mut db = db.open()?;
    let trimmed_count = edit(&mut db, key, "xadd", |editor| {
        if must_exist && !editor.view().exists() {
            reply.null();
            return Ok(0);
        }
        let mut header = editor.view().header()?;
        header.last_id = new_id.after(header.last_id, editor.clock.wall_now_ms().unsigned_abs())?;
        header.entries_added = header.entries_added.wrapping_add(1);
        header.len += 1;
        editor.add_entry(header.last_id, args.rest())?;
        let trimmed_count = trim.apply(editor, &mut header)?;
        header.last_id.write(reply);
        editor.set_header(header)?;
        Ok(trimmed_count)
    })?;
    if trimmed_count > 0 {
        db.notify(Class::Stream, "xtrim", key);
    }
    Ok(())
}

/// `XTRIM key MAXLEN|MINID [=|~] threshold [LIMIT count]`
pub(super) fn xtrim(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (key, mut trim) = (args.word()?, Trim::default());
    while trim.read_option(&mut args)? {}
    args.end()?;
    trim.check(true)?;
    edit(&mut db.open()?, key, "xtrim", |editor| {
        let mut header = editor.view().header()?;
        let count = trim.apply(editor, &mut header)?;
        reply.count(count);
        if count > 0 { editor.set_header(header) } else { Ok(()) }
    })
}

/// `XDEL key id [id …]`. As in Redis, an invalid ID is an error only if the key exists.
pub(super) fn xdel(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let count = edit(&mut db.open()?, args.word()?, "xdel", |editor| {
        if !editor.view().exists() {
            return Ok(0);
        }
        editor.budget().hold(2 * args.len() * size_of::<Id>())?;
        let mut ids = args.map(Id::parse).collect::<Outcome<Vec<Id>>>()?;
        ids.sort_unstable();
        let removed = editor.remove_entries(&ids)?;
        if let Some(&highest) = removed.last() {
            let mut header = editor.view().header()?;
            header.len = header.len.saturating_sub(removed.len());
            header.max_deleted_id = header.max_deleted_id.max(highest);
            editor.set_header(header)?;
        }
        Ok(removed.len())
    })?;
    reply.count(count);
    Ok(())
}

/// `XSETID key last-id [ENTRIESADDED count] [MAXDELETEDID id]`
pub(super) fn xsetid(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let too_small = |what, than| {
        error(format!("ERR The {what} specified in XSETID is smaller than the {than}"))
    };
    let (key, last_id) = (args.word()?, Id::parse(args.word()?)?);
    let (mut entries_added, mut max_deleted_id) = (None, Id::ZERO);
    while let Some(option) = args.keyword() {
        match &option[..] {
            b"entriesadded" => match args.integer()? {
                ..0 => return Err(error("ERR entries_added must be positive")),
                count => entries_added = Some(count),
            },
            b"maxdeletedid" => max_deleted_id = Id::parse(args.word()?)?,
            _ => return Err(syntax_error()),
        }
        if last_id < max_deleted_id {
            return Err(too_small("ID", "provided max_deleted_entry_id"));
        }
    }
    edit(&mut db.open()?, key, "xsetid", |editor| {
        let stream = editor.view();
        if !stream.exists() {
            return Err(error("ERR no such key"));
        }
        if stream.entries_after(last_id)?.next().is_some() {
            return Err(too_small("ID", "target stream top item"));
        }
        let mut header = stream.header()?;
        if entries_added.is_some_and(|count| count < header.len as i64) {
            return Err(too_small("entries_added", "target stream length"));
        }
        header.last_id = last_id;
        header.entries_added = entries_added.unwrap_or(header.entries_added);
        if max_deleted_id != Id::ZERO {
            header.max_deleted_id = max_deleted_id;
        }
        reply.ok();
        editor.set_header(header)
    })
}

/// `XLEN key`
pub(super) fn xlen(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    reply.count(Stream::open(view.open()?, args.word()?)?.header()?.len);
    Ok(())
}

/// `XRANGE key start end [COUNT count]`
pub(super) fn xrange(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    range(args, view, false, reply)
}

/// `XREVRANGE key end start [COUNT count]`
pub(super) fn xrevrange(
    args: Args<'_>,
    view: Access<View<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    range(args, view, true, reply)
}

fn range(
    mut args: Args<'_>,
    view: Access<View<'_>>,
    is_reversed: bool,
    reply: &mut ReplyWriter,
) -> Outcome {
    let [key, mut start, mut end] = args.words()?;
    if is_reversed {
        std::mem::swap(&mut start, &mut end);
    }
    let (ids, mut count) = (Id::parse_start(start)?..=Id::parse_end(end)?, usize::MAX);
    while args.flag("count") {
        count = args.integer()?.try_into().unwrap_or(0);
    }
    args.end()?;
    let stream = Stream::open(view.open()?, key)?;
    if count == 0 && stream.exists() {
        reply.null_array();
        return Ok(());
    }
    let entries = stream.entries(ids)?;
    if is_reversed {
        stream.write_entries(entries.rev().take(count), reply)
    } else {
        stream.write_entries(entries.take(count), reply)
    }
}
