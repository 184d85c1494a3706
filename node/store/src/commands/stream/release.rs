//! `XNACK`, with which a consumer gives pending entries back to its group.

use super::editor::edit_silently;
use super::groups::require_key_and_group;
use super::id::Id;
use crate::commands::prelude::*;

struct Release<'a> {
    /// Computes the new delivery count from the old one.
    recount: fn(i64) -> i64,
    /// A delivery count that overrides `recount`.
    retry_count: Option<i64>,
    /// Whether an entry is released even if it is not pending.
    is_forced: bool,
    ids: Args<'a>,
}

impl<'a> Release<'a> {
    fn parse(mut args: Args<'a>) -> Outcome<Release<'a>> {
        let recount: fn(i64) -> i64 = match args.keyword().as_deref() {
            Some(b"silent") => |count| count.saturating_sub(1).max(0),
            Some(b"fail") => |count| count,
            Some(b"fatal") => |_| i64::MAX,
            _ => return Err(error("ERR mode must be SILENT, FAIL, or FATAL")),
        };
        let (mut ids, mut retry_count, mut is_forced) = (None, None, false);
        while let Some(word) = args.peek() {
            let has_value = args.len() >= 2;
            match &args.keyword().unwrap_or_default()[..] {
                b"ids" if has_value => {
                    let count = parse_i64(args.word()?).filter(|count| *count > 0);
                    let count = count.ok_or(error("ERR numids must be a positive integer"))?;
                    let words = args.take_command(count as usize);
                    ids = Some(words.ok_or(error("ERR number of IDs doesn't match numids"))?);
                }
                b"retrycount" if has_value => match args.integer()? {
                    ..0 => return Err(error("ERR Invalid RETRYCOUNT value, must be >= 0")),
                    count => retry_count = Some(count),
                },
                b"force" => is_forced = true,
                _ => {
                    let word = for_display(word);
                    return Err(error(format!("ERR Unrecognized XNACK option '{word}'")));
                }
            }
        }
        let ids = ids.ok_or(error("ERR syntax error, expected IDS keyword"))?.words();
        Ok(Release { recount, retry_count, is_forced, ids })
    }
}

/// `XNACK key group SILENT|FAIL|FATAL IDS numids id [id …] [RETRYCOUNT count] [FORCE]`. As in Redis,
/// a missing group is reported before any other error.
pub(super) fn xnack(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let [key, name] = args.words()?;
    let count = edit_silently(&mut db.open()?, key, |editor| {
        let group = require_key_and_group(editor.view(), key, name, "")?;
        let Release { recount, retry_count, is_forced, ids } = Release::parse(args)?;
        count_changes(ids, |word| {
            let id = Id::parse(word)?;
            let old_count = match editor.view().pending(group, id)? {
                Some(pending) => pending.delivery_count,
                None if is_forced && editor.view().has_entry(id)? => 0,
                None => return Ok(false),
            };
            editor.set_unowned(group, id, retry_count.unwrap_or(recount(old_count))).map(|()| true)
        })
    })?;
    reply.count(count);
    Ok(())
}
