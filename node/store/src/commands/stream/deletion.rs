//! Commands that delete stream entries by ID.

use std::collections::BTreeSet;

use super::editor::{StreamEditor, edit, edit_silently};
use super::id::Id;
use super::layout::{Group, Section};
use super::references::{Groups, Policy};
use crate::commands::prelude::*;

// Per-ID reply codes of `XDELEX` and `XACKDEL`.
const NOT_FOUND: i64 = -1;
const DELETED: i64 = 1;
const STILL_REFERENCED: i64 = 2;

/// The arguments `[KEEPREF|DELREF|ACKED] IDS count id [id …]`, in any order.
struct Deletion<'a> {
    policy: Policy,
    ids: Args<'a>,
}

impl<'a> Deletion<'a> {
    fn read(mut args: Args<'a>) -> Outcome<Deletion<'a>> {
        let (mut policy, mut ids) = (None, None);
        while !args.is_empty() {
            if args.flag("ids") {
                let Some(count @ 1..) = parse_i64(args.word()?) else {
                    return Err(error("ERR Number of IDs must be a positive integer"));
                };
                let too_few = "ERR The `numids` parameter must match the number of arguments";
                ids =
                    Some(args.take_command(count as usize).ok_or_else(|| error(too_few))?.words());
            } else if policy.is_none() {
                policy = Some(Policy::read(&mut args).ok_or_else(syntax_error)?);
            } else {
                return Err(syntax_error());
            }
        }
        Ok(Deletion { policy: policy.unwrap_or_default(), ids: ids.ok_or_else(syntax_error)? })
    }

    /// Writes a reply for each ID and returns the number of deleted entries. With a consumer
    /// `group`, an ID counts as found if it is pending in that group, even if its entry no longer
    /// exists.
    fn apply(
        self,
        editor: &mut StreamEditor<'_, '_>,
        group: Option<Group>,
        reply: &mut ReplyWriter,
    ) -> Outcome<usize> {
        let groups = Groups::for_policy(editor.view(), self.policy)?;
        let mut deleted = BTreeSet::new();
        for word in self.ids {
            let id = Id::parse(word)?;
            if let Some(group) = group
                && !editor.remove_pending(group, id)?
            {
                reply.integer(NOT_FOUND);
                continue;
            }
            if self.policy == Policy::OnlyAcknowledged && groups.still_need(editor.view(), id)? {
                reply.integer(STILL_REFERENCED);
                continue;
            }
            if self.policy == Policy::DeleteReferences {
                groups.remove_pending(editor, &[id])?;
            }
            editor.budget().hold_map_entry()?;
            let is_found = (group.is_some() || editor.view().has_entry(id)?) && deleted.insert(id);
            reply.integer(if is_found { DELETED } else { NOT_FOUND });
        }
        editor.budget().hold_items::<Id>(2 * deleted.len())?;
        delete(editor, &Vec::from_iter(deleted))
    }
}

/// Deletes the entries with these sorted IDs. Returns how many of them existed.
fn delete(editor: &mut StreamEditor<'_, '_>, ids: &[Id]) -> Outcome<usize> {
    let removed = editor.remove_entries(ids)?;
    if let Some(&highest) = removed.last() {
        let mut header = editor.view().header()?;
        header.len = header.len.saturating_sub(removed.len());
        header.max_deleted_id = header.max_deleted_id.max(highest);
        editor.set_header(header)?;
        for &id in removed.iter().take_while(|id| **id <= header.checked_id) {
            editor.remove(&Section::Released.name().and_id(id))?;
        }
    }
    Ok(removed.len())
}

/// `XDEL key id [id …]`. As in Redis, an invalid ID is an error only if the key exists.
pub(super) fn xdel(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let count = edit(&mut db.open()?, args.word()?, "xdel", |editor| {
        if !editor.view().exists() {
            return Ok(0);
        }
        editor.budget().hold_items::<Id>(2 * args.len())?;
        let mut ids = args.map(Id::parse).collect::<Outcome<Vec<Id>>>()?;
        ids.sort_unstable();
        delete(editor, &ids)
    })?;
    reply.count(count);
    Ok(())
}

/// `XDELEX key [KEEPREF|DELREF|ACKED] IDS count id [id …]`
pub(super) fn xdelex(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    delete_with_policy(&mut db.open()?, args.word()?, None, args, reply)
}

/// `XACKDEL key group [KEEPREF|DELREF|ACKED] IDS count id [id …]`
pub(super) fn xackdel(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let [key, name] = args.words()?;
    delete_with_policy(&mut db.open()?, key, Some(name), args, reply)
}

/// Implements `XDELEX` and `XACKDEL`. As in Redis, a wrong key type is reported before any other
/// error.
fn delete_with_policy(
    db: &mut Db<'_>,
    key: &[u8],
    group_name: Option<&[u8]>,
    args: Args<'_>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let count = edit_silently(db, key, |editor| {
        let deletion = Deletion::read(args)?;
        reply.array(deletion.ids.len());
        let group = group_name.map_or(Ok(None), |name| editor.view().group(name))?;
        if !editor.view().exists() || (group_name.is_some() && group.is_none()) {
            for _ in deletion.ids {
                reply.integer(NOT_FOUND);
            }
            return Ok(0);
        }
        deletion.apply(editor, group, reply)
    })?;
    if count > 0 {
        db.notify(Class::Stream, "xdel", key);
    }
    Ok(())
}
