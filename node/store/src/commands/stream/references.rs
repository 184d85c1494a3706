//! A consumer group holds a *reference* to an entry while that entry is pending in the group. The
//! `KEEPREF`, `DELREF` and `ACKED` options control how a deletion treats references.

use super::editor::StreamEditor;
use super::id::Id;
use super::layout::{Group, Section, Stream};
use crate::commands::prelude::*;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Policy {
    #[default]
    KeepReferences,
    DeleteReferences,
    /// An entry is kept until all groups have read and acknowledged it.
    OnlyAcknowledged,
}

/// The consumer groups whose references must be checked when entries are deleted.
pub(super) struct Groups(Vec<Group>);

impl Policy {
    /// Consumes the next argument if it names a policy.
    pub(super) fn read(args: &mut Args<'_>) -> Option<Policy> {
        if args.flag("keepref") {
            Some(Policy::KeepReferences)
        } else if args.flag("delref") {
            Some(Policy::DeleteReferences)
        } else {
            args.flag("acked").then_some(Policy::OnlyAcknowledged)
        }
    }
}

impl Groups {
    pub(super) fn for_policy(stream: Stream<'_>, policy: Policy) -> Outcome<Groups> {
        let mut groups = Vec::new();
        if policy != Policy::KeepReferences {
            for (_, group) in stream.list_by_name(&Section::Groups.name())? {
                stream.execution.budget().push(&mut groups, group)?;
            }
        }
        Ok(Groups(groups))
    }

    /// Returns the ID up to which all consumer groups have read.
    pub(super) fn min_delivered_id(&self) -> Id {
        self.0.iter().map(|group| group.last_id).min().unwrap_or(Id::MAX)
    }

    /// Returns true if any consumer group has not yet read or acknowledged this ID.
    pub(super) fn still_need(&self, stream: Stream<'_>, id: Id) -> Outcome<bool> {
        for &group in &self.0 {
            if id > group.last_id || stream.pending(group, id)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Filters the sorted IDs down to those that are not pending in any consumer group.
    pub(super) fn without_pending(&self, stream: Stream<'_>, mut ids: Vec<Id>) -> Outcome<Vec<Id>> {
        for &group in &self.0 {
            if ids.is_empty() {
                break;
            }
            let pending = pending_among(stream, group, &ids)?;
            ids.retain(|id| pending.binary_search(id).is_err());
        }
        Ok(ids)
    }

    /// Removes these sorted IDs from every consumer group's pending entries list.
    pub(super) fn remove_pending(&self, editor: &mut StreamEditor<'_, '_>, ids: &[Id]) -> Outcome {
        for &group in &self.0 {
            for id in pending_among(editor.view(), group, ids)? {
                editor.remove_pending(group, id)?;
            }
        }
        Ok(())
    }
}

/// Filters the sorted IDs down to those that are pending. The memory is not charged to the budget,
/// so pass only a few IDs.
fn pending_among(stream: Stream<'_>, group: Group, ids: &[Id]) -> Outcome<Vec<Id>> {
    let mut pending = Vec::new();
    stream.execution.spend(2 * TREE_STEPS)?;
    // Fast path: check the whole ID range at once, because old entries are rarely still pending.
    if let [first, .., last] = *ids
        && stream.ranks_of(&group.pending(), first..=last).is_empty()
    {
        return Ok(pending);
    }
    for &id in ids {
        if stream.pending(group, id)?.is_some() {
            pending.push(id);
        }
    }
    Ok(pending)
}
