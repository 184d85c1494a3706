//! Decides whether a migration may change the keys that the target already has, and marks the
//! target as an unfinished copy.

use std::collections::HashSet;

use crate::error::{Error, Result};
use crate::functions::ExtraLibraries;
use crate::ledger::Key;
use crate::marker::Marker;
use crate::plan::{Event, ExistingKeys, Operator, Plan};
use crate::worker::Worker;

/// Checks that the migration may change the target's keys, and writes the marker key.
/// `shared_count` is the number of keys that exist on both sides. Returns the function libraries
/// that the operator agreed to delete.
pub(crate) async fn claim_target(
    plan: &Plan,
    operator: &dyn Operator,
    sides: &mut Worker<'_>,
    marker: &mut Marker,
    shared_count: usize,
    target_only: &HashSet<Key>,
) -> Result<Vec<String>> {
    let is_resumed = marker.exists_from_earlier_run(&mut sides.target).await?;
    let libraries = ExtraLibraries::find(plan, sides).await?.names_to_delete().to_vec();
    let key_count = shared_count + target_only.len();
    let mut kept = &HashSet::new();
    match plan.existing {
        _ if key_count + libraries.len() == 0 => {}
        ExistingKeys::Refuse if !is_resumed => return Err(Error::TargetHasKeys(key_count)),
        ExistingKeys::Replace => {
            if let Some(obstacle) = marker.stale_keys(&mut sides.target, target_only).await? {
                return Err(Error::Rejected(vec![obstacle]));
            }
            kept = target_only;
        }
        _ if operator.allows_overwrite(is_resumed, shared_count, target_only.len(), &libraries) => {
        }
        _ => return Err(Error::Declined),
    }
    if !marker.write(&mut sides.target, kept).await? {
        operator.notify(Event::Warning(
            "this user is not permitted to write the marker key on the target, so resuming an \
             interrupted run will require --delete",
        ));
    } else if marker.exists_on(&mut sides.source).await? {
        marker.remove(&mut sides.target).await?;
        return Err(Error::SameServer);
    }
    Ok(libraries)
}
