//! Commands that add, trim and list stream entries.

use super::editor::{edit, edit_silently};
use super::id::{Id, NewId};
use super::idempotency::{Idempotency, Requested, Token, content_id};
use super::layout::Stream;
use super::trim::Trim;
use crate::commands::prelude::*;

/// `XADD key [NOMKSTREAM] [MAXLEN|MINID [=|~] threshold [LIMIT count]] [KEEPREF|DELREF|ACKED]
/// [IDMP producer idempotency-id | IDMPAUTO producer] *|id field value …`
pub(super) fn xadd(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let key = args.word()?;
    let (mut trim, mut must_exist) = (Trim::default(), false);
    let mut requested = None;
    loop {
        if args.flag("nomkstream") {
            must_exist = true;
        } else if !(trim.read_option(&mut args)?
            || db.version() >= 4 && Requested::read_option(&mut requested, &mut args)?)
        {
            break;
        }
    }
    let new_id = args.next().map(NewId::parse).transpose()?;
    if requested.is_some() && new_id.is_some_and(|it| it != NewId::Automatic) {
        return Err(error(
            "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
        ));
    }
    trim.check(false)?;
    let has_pairs = !args.is_empty() && args.len().is_multiple_of(2);
    let new_id = new_id.filter(|_| has_pairs).ok_or_else(|| wrong_number_of_arguments(&args))?;
    if new_id == NewId::Exact(Id::ZERO) {
        return Err(error("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let mut db = db.open()?;
    let derived_id;
    let token = match requested {
        Some(Requested { producer, idempotency_id: Some(idempotency_id) }) => {
            Some(Token { producer, idempotency_id })
        }
        Some(Requested { producer, idempotency_id: None }) => {
            db.view().spend(args.len() + args.rest().encoded().len() / STEP_BYTES)?;
            derived_id = content_id(pairs(args.clone())?);
            Some(Token { producer, idempotency_id: &derived_id })
        }
        None => None,
    };
    if let Some(token) = token
        && let Some(id) = count_duplicate(&mut db, key, token)?
    {
        id.write(reply);
        return Ok(());
    }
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
        header.last_id.write(reply);
        editor.set_header(header)?;
        if let Some(token) = token {
            Idempotency::of(editor.view())?.add(editor, token, header.last_id)?;
        }
        trim.apply(editor)
    })?;
    if trimmed_count > 0 {
        db.notify(Class::Stream, "xtrim", key);
    }
    Ok(())
}

/// If this `XADD` is a retry, counts it and returns the ID of the entry that was added before.
fn count_duplicate(db: &mut Db<'_>, key: &[u8], token: Token<'_>) -> Outcome<Option<Id>> {
    edit_silently(db, key, |editor| {
        let mut idempotency = Idempotency::of(editor.view())?;
        let Some(id) = idempotency.entry_id(editor, token)? else { return Ok(None) };
        idempotency.duplicate_count = idempotency.duplicate_count.wrapping_add(1);
        idempotency.store(editor).map(|()| Some(id))
    })
}

/// `XTRIM key MAXLEN|MINID [=|~] threshold [LIMIT count] [KEEPREF|DELREF|ACKED]`
pub(super) fn xtrim(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (key, mut trim) = (args.word()?, Trim::default());
    while trim.read_option(&mut args)? {}
    args.end()?;
    trim.check(true)?;
    let mut db = db.open()?;
    let count = edit_silently(&mut db, key, |editor| trim.apply(editor))?;
    if count > 0 {
        db.notify(Class::Stream, "xtrim", key);
    }
    reply.count(count);
    Ok(())
}

/// `XSETID key last-id [ENTRIESADDED count] [MAXDELETEDID id]`
pub(super) fn xsetid(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let too_small =
        |what, than| error(format!("ERR The {what} specified in XSETID is smaller than {than}"));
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
            return Err(too_small("ID", "the provided max_deleted_entry_id"));
        }
    }
    edit(&mut db.open()?, key, "xsetid", |editor| {
        let stream = editor.view();
        if !stream.exists() {
            return Err(error("ERR no such key"));
        }
        let mut header = stream.header()?;
        if last_id < header.max_deleted_id {
            return Err(too_small("ID", "current max_deleted_entry_id"));
        }
        if stream.entries_after(last_id)?.next().is_some() {
            return Err(too_small("ID", "the target stream top item"));
        }
        if entries_added.is_some_and(|count| count < header.len as i64) {
            return Err(too_small("entries_added", "the target stream length"));
        }
        header.last_id = last_id;
        header.checked_id = header.checked_id.min(last_id);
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
