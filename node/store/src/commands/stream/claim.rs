//! `XCLAIM` and `XAUTOCLAIM`, which transfer ownership of pending entries to another consumer.

use super::editor::{StreamEditor, edit_as_consumer};
use super::groups::require_key_and_group;
use super::id::Id;
use super::layout::{Clock, Group, Pending, Stream};
use crate::commands::prelude::*;

/// `XAUTOCLAIM` scans up to this many pending entries for each entry that it may return.
const ATTEMPTS_PER_ENTRY: usize = 10;
/// The number of pending IDs that `XAUTOCLAIM` looks up at once.
const PAGE_LEN: usize = 32;
/// The highest `COUNT` that Redis accepts.
const COUNT_MAX: i64 = i64::MAX / 16;

#[derive(Default)]
struct Claim<'a> {
    consumer: &'a [u8],
    idle_ms_min: i64,
    /// The idle time to set on a claimed entry.
    new_idle_ms: i64,
    /// The delivery count to set on a claimed entry.
    retry_count: Option<i64>,
    /// Whether an entry is claimed even if it is not pending.
    is_forced: bool,
    /// With `JUSTID`, the reply omits the fields and a claim does not count as a delivery.
    just_ids: bool,
    /// The group's last delivered ID is advanced to at least this ID.
    last_id: Id,
}

enum Attempt {
    Claimed,
    Skipped,
    /// The entry no longer exists in the stream, and has been removed from the pending entries
    /// list.
    Deleted,
}

impl Claim<'_> {
    /// Parses the `XCLAIM` options.
    fn read_options(&mut self, mut args: Args<'_>, clock: Clock) -> Outcome {
        let now_ms = clock.wall_now_ms();
        while let Some(word) = args.peek() {
            let has_value = args.len() >= 2;
            match &args.keyword().unwrap_or_default()[..] {
                b"force" => self.is_forced = true,
                b"justid" => self.just_ids = true,
                b"idle" if has_value => {
                    self.new_idle_ms = parse_number(&mut args, "IDLE option", "XCLAIM")?;
                }
                b"time" if has_value => {
                    let time_ms = parse_number(&mut args, "TIME option", "XCLAIM")?;
                    self.new_idle_ms = now_ms.saturating_sub(time_ms);
                }
                b"retrycount" if has_value => {
                    let count = parse_number(&mut args, "RETRYCOUNT option", "XCLAIM")?;
                    self.retry_count = (count >= 0).then_some(count);
                }
                b"lastid" if has_value => self.last_id = Id::parse(args.word()?)?,
                _ => {
                    return Err(error(format!(
                        "ERR Unrecognized XCLAIM option '{}'",
                        for_display(word)
                    )));
                }
            }
        }
        // A delivery time in the future or before 1970 is treated as the current time.
        if !(0..=now_ms).contains(&self.new_idle_ms) {
            self.new_idle_ms = 0;
        }
        Ok(())
    }

    fn try_claim(
        &self,
        editor: &mut StreamEditor<'_, '_>,
        group: Group,
        id: Id,
    ) -> Outcome<Attempt> {
        if !editor.view().has_entry(id)? {
            editor.remove_pending(group, id)?;
            return Ok(Attempt::Deleted);
        }
        let clock = editor.clock;
        let old_count = match editor.view().pending(group, id)? {
            Some(old) if clock.idle_ms(old.delivered_ms) >= self.idle_ms_min => old.delivery_count,
            None if self.is_forced => 1,
            _ => return Ok(Attempt::Skipped),
        };
        let new_count = if self.just_ids { old_count } else { editor.count_delivery(old_count) };
        let pending = Pending {
            owner: editor.activate_consumer(group, self.consumer)?,
            delivered_ms: clock.now_ms.saturating_sub(self.new_idle_ms),
            delivery_count: self.retry_count.unwrap_or(new_count),
        };
        editor.set_pending(group, id, pending)?;
        Ok(Attempt::Claimed)
    }

    fn write_claimed(&self, stream: Stream<'_>, ids: &[Id], reply: &mut ReplyWriter) -> Outcome {
        reply.array(ids.len());
        for &id in ids {
            if self.just_ids {
                id.write(reply);
            } else {
                stream.write_entry(id, reply)?;
            }
        }
        Ok(())
    }
}

fn parse_number(args: &mut Args<'_>, what: &str, command: &str) -> Outcome<i64> {
    parse_i64(args.word()?)
        .ok_or_else(|| error(format!("ERR Invalid {what} argument for {command}")))
}

/// `XCLAIM key group consumer min-idle-time id [id …] [IDLE ms] [TIME unix-time-ms] [RETRYCOUNT
/// count] [FORCE] [JUSTID] [LASTID id]`. As in Redis, a missing group is reported before any other
/// error.
pub(super) fn xclaim(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let [key, name, consumer] = args.words()?;
    edit_as_consumer(&mut db.open()?, key, |editor| {
        let group = require_key_and_group(editor.view(), key, name, "")?;
        let idle_ms_min = parse_number(&mut args, "min-idle-time", "XCLAIM")?;
        let mut claim = Claim { consumer, idle_ms_min, ..Claim::default() };
        editor.budget().hold_items::<Id>(2 * args.len())?;
        let ids = Vec::from_iter(args.clone().map_while(|word| Id::parse(word).ok()));
        args.take_command(ids.len());
        claim.read_options(args, editor.clock)?;
        if claim.last_id > group.last_id {
            editor.set_group(name, Group { last_id: claim.last_id, ..group })?;
        }
        editor.touch_consumer(group, consumer)?;
        let mut claimed = Vec::new();
        for id in ids {
            if let Attempt::Claimed = claim.try_claim(editor, group, id)? {
                claimed.push(id);
            }
        }
        claim.write_claimed(editor.view(), &claimed, reply)
    })
}

/// `XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]`
pub(super) fn xautoclaim(
    mut args: Args<'_>,
    db: Access<Db<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let [key, name, consumer] = args.words()?;
    let idle_ms_min = parse_number(&mut args, "min-idle-time", "XAUTOCLAIM")?;
    let mut claim = Claim { consumer, idle_ms_min, ..Claim::default() };
    let (start, mut count) = (Id::parse_start(args.word()?)?, 100);
    while let Some(option) = args.keyword() {
        match &option[..] {
            b"justid" => claim.just_ids = true,
            b"count" => match parse_i64(args.word()?) {
                Some(value @ 1..=COUNT_MAX) => count = value as usize,
                _ => return Err(error("ERR COUNT must be > 0")),
            },
            _ => return Err(syntax_error()),
        }
    }
    edit_as_consumer(&mut db.open()?, key, |editor| {
        let group = require_key_and_group(editor.view(), key, name, "")?;
        editor.touch_consumer(group, consumer)?;
        claim_from(editor, group, &claim, start, count, reply)
    })
}

/// Claims pending entries starting at `start`. Writes the next cursor, the claimed entries and the
/// IDs of deleted entries.
fn claim_from(
    editor: &mut StreamEditor<'_, '_>,
    group: Group,
    claim: &Claim<'_>,
    start: Id,
    count: usize,
    reply: &mut ReplyWriter,
) -> Outcome {
    let (prefix, budget) = (group.pending(), editor.budget());
    let (mut claimed, mut deleted) = (Vec::new(), Vec::new());
    // An attempt changes no other pending entry, so the IDs can be read a page at a time.
    let page_of = |stream: Stream<'_>, ranks| Vec::from_iter(stream.ids(ranks).take(PAGE_LEN));
    let mut page =
        page_of(editor.view(), editor.view().ranks_of(&prefix, start..=Id::MAX)).into_iter();
    let mut cursor = page.next();
    for _ in 0..count.saturating_mul(ATTEMPTS_PER_ENTRY) {
        let Some(id) = cursor else { break };
        match claim.try_claim(editor, group, id)? {
            Attempt::Claimed => budget.push(&mut claimed, id)?,
            Attempt::Deleted => budget.push(&mut deleted, id)?,
            Attempt::Skipped => {}
        }
        if page.as_slice().is_empty() {
            page = page_of(editor.view(), editor.view().ranks_after(&prefix, id)).into_iter();
        }
        cursor = page.next();
        if claimed.len() + deleted.len() == count {
            break;
        }
    }
    reply.array(3);
    cursor.unwrap_or(Id::ZERO).write(reply);
    claim.write_claimed(editor.view(), &claimed, reply)?;
    reply.array(deleted.len());
    for id in deleted {
        id.write(reply);
    }
    Ok(())
}
