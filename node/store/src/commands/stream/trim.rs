//! Stream trimming, which removes the oldest entries for `XTRIM` and `XADD`.
//!
//! With `ACKED`, pending entries are kept. So that each `XADD` does not have to rescan all of them,
//! the header records how far the entries have been checked. If a group later acknowledges such an
//! entry, its ID is listed as *released*. The next trim checks only the released and the unchecked
//! entries.

use super::block::{Block, ENTRIES_MAX};
use super::editor::StreamEditor;
use super::id::Id;
use super::layout::{BLOCK_STEPS, Header, Section, corruption_error};
use super::references::{Groups, Policy};
use crate::commands::prelude::*;

/// Maximum number of entries that a trim with `~` and no `LIMIT` removes, as in Redis.
const DEFAULT_LIMIT: usize = 10_000;

/// Which entries remain after trimming.
#[derive(Clone, Copy)]
enum Threshold {
    MaxLen(usize),
    MinId(Id),
}

impl Threshold {
    /// Returns how many leading entries of the stream's first block must be removed to meet the
    /// threshold.
    fn surplus(self, first: Block<'_>, stream_len: usize) -> usize {
        match self {
            Threshold::MaxLen(len) => stream_len.saturating_sub(len).min(first.len()),
            Threshold::MinId(id) => first.entries().take_while(|entry| entry.id < id).count(),
        }
    }
}

/// The options `MAXLEN|MINID [=|~] threshold [LIMIT count] [KEEPREF|DELREF|ACKED]`.
#[derive(Default)]
pub(super) struct Trim {
    threshold: Option<Threshold>,
    is_approximate: bool,
    /// The `LIMIT` option. 0 means no limit.
    limit: Option<usize>,
    policy: Option<Policy>,
}

impl Trim {
    /// Parses the next option. Returns false, without consuming anything, if it is not a trimming
    /// option.
    pub(super) fn read_option(&mut self, args: &mut Args<'_>) -> Outcome<bool> {
        if self.policy.is_none()
            && let Some(policy) = Policy::read(args)
        {
            self.policy = Some(policy);
            return Ok(true);
        }
        if args.len() < 2 {
            return Ok(false);
        }
        if args.flag("maxlen") {
            self.read_precision(args)?;
            self.threshold = Some(Threshold::MaxLen(parse_non_negative(args, "MAXLEN")?));
        } else if args.flag("minid") {
            self.read_precision(args)?;
            self.threshold = Some(Threshold::MinId(Id::parse(args.word()?)?));
        } else if args.flag("limit") {
            self.limit = Some(parse_non_negative(args, "LIMIT")?);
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

    pub(super) fn check(&self, needs_threshold: bool) -> Outcome {
        let problem = match (self.threshold, self.limit) {
            (None, Some(1..)) => "LIMIT cannot be used without specifying a trimming strategy",
            (None, _) if needs_threshold => "XTRIM must be called with a trimming strategy",
            (_, Some(_)) if !self.is_approximate => {
                "LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok(()),
        };
        Err(error(format!("ERR syntax error, {problem}")))
    }

    /// The maximum number of entries that the command may remove.
    fn count_max(&self) -> usize {
        match self.limit {
            Some(limit @ 1..) => limit,
            None if self.is_approximate => DEFAULT_LIMIT,
            _ => usize::MAX,
        }
    }

    /// Trims the stream and returns the number of entries removed.
    pub(super) fn apply(&self, editor: &mut StreamEditor<'_, '_>) -> Outcome<usize> {
        let Some(threshold) = self.threshold else { return Ok(0) };
        let old = editor.view().header()?;
        let mut header = old;
        let count = match self.policy {
            Some(Policy::OnlyAcknowledged) => {
                self.remove_acknowledged(editor, threshold, &mut header)?
            }
            _ => self.remove_oldest(editor, threshold, header.len)?,
        };
        if count > 0 || header.checked_id != old.checked_id {
            editor.set_header(Header { len: header.len.saturating_sub(count), ..header })?;
        }
        Ok(count)
    }

    fn remove_oldest(
        &self,
        editor: &mut StreamEditor<'_, '_>,
        threshold: Threshold,
        stream_len: usize,
    ) -> Outcome<usize> {
        let policy = self.policy.unwrap_or_default();
        let groups = Groups::for_policy(editor.view(), policy)?;
        let needs_whole_blocks = self.is_approximate && policy == Policy::KeepReferences;
        let mut removed = 0;
        loop {
            editor.view().execution.spend(BLOCK_STEPS)?;
            let Some(block) = editor.view().blocks().next() else { break };
            let (base, len) = (block.base, block.len());
            let surplus = threshold.surplus(block, stream_len.saturating_sub(removed));
            if surplus == 0
                || removed + len > self.count_max()
                || (surplus < len && needs_whole_blocks)
            {
                break;
            }
            let ids = match policy {
                Policy::DeleteReferences => block.entries().take(surplus).map(|it| it.id).collect(),
                _ => Vec::new(),
            };
            if surplus == len {
                editor.remove_block(base)?;
            } else {
                let first_kept = block.entries().nth(surplus).ok_or_else(corruption_error)?.id;
                editor.set_block(&block.filtered(|id| id >= first_kept))?;
            }
            groups.remove_pending(editor, &ids)?;
            removed += surplus;
        }
        Ok(removed)
    }

    /// Removes the oldest entries that all consumer groups have read and acknowledged, and returns
    /// their count. Advances [`Header::checked_id`] in `header`.
    fn remove_acknowledged(
        &self,
        editor: &mut StreamEditor<'_, '_>,
        threshold: Threshold,
        header: &mut Header,
    ) -> Outcome<usize> {
        let groups = Groups::for_policy(editor.view(), Policy::OnlyAcknowledged)?;
        let (surplus, highest_id) = match threshold {
            Threshold::MaxLen(len) => (header.len.saturating_sub(len), Id::MAX),
            Threshold::MinId(id) => (header.len, id.previous().unwrap_or(Id::ZERO)),
        };
        let (count_max, highest_id) =
            (surplus.min(self.count_max()), highest_id.min(groups.min_delivered_id()));
        let mut removed = 0;
        while removed < count_max {
            let count = ENTRIES_MAX.min(count_max - removed);
            let ids = take_unchecked(editor, header, highest_id, count)?;
            if ids.is_empty() {
                break;
            }
            let acknowledged = groups.without_pending(editor.view(), ids)?;
            removed += editor.remove_entries(&acknowledged)?.len();
        }
        Ok(removed)
    }
}

/// Returns up to `count` of the lowest IDs that an `ACKED` trim still has to check, and marks them
/// as checked. These are entries that were acknowledged since their last check (*released*), or
/// else entries that were never checked.
fn take_unchecked(
    editor: &mut StreamEditor<'_, '_>,
    header: &mut Header,
    highest_id: Id,
    count: usize,
) -> Outcome<Vec<Id>> {
    let (stream, released) = (editor.view(), Section::Released.name());
    // Stop at `checked_id`, because `XSETID` can lower it below an ID in the `Released` section.
    let ranks = stream.ranks_of(&released, Id::ZERO..=highest_id.min(header.checked_id));
    stream.execution.spend(2 * TREE_STEPS + count)?;
    if ranks.is_empty() {
        let unchecked = stream.entries_after(header.checked_id)?.map(|entry| entry.id);
        let ids = Vec::from_iter(unchecked.take_while(|id| *id <= highest_id).take(count));
        header.checked_id = ids.last().copied().unwrap_or(header.checked_id);
        return Ok(ids);
    }
    let ids = Vec::from_iter(stream.ids(ranks).take(count));
    for &id in &ids {
        editor.remove(&released.and_id(id))?;
    }
    Ok(ids)
}

fn parse_non_negative(args: &mut Args<'_>, option: &str) -> Outcome<usize> {
    usize::try_from(args.integer()?)
        .map_err(|_| error(format!("ERR The {option} argument must be >= 0.")))
}
