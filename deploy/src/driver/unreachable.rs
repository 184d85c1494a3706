//! Decides whether an operation goes on without the nodes that could not be read.

use hosts::Inventory;

use super::initial_ca;
use crate::discovery::facts::AllFacts;
use crate::error::{Error, Result};
use crate::plan::{DesiredState, Group, Operation, Plan, Request, replacement_hint};

const SKIP_HINT: &str = "use `--skip-unreachable` to skip this host and continue with the others";

/// Drafts the nodes' plan. `errors` has one entry for each host that could not be read.
pub(super) fn draft(
    request: &Request<'_>,
    facts: &AllFacts,
    errors: &[Error],
    may_skip: bool,
) -> Result<Plan> {
    let inventory = request.desired.inventory;
    let is_selected = |error: &&Error| {
        request.selected.iter().any(|host| error.host.as_deref() == Some(&host.name))
    };
    let skipped = errors.iter().filter(is_selected).cloned();
    let draft = |desired: DesiredState<'_>| {
        Request { desired, ..request.clone() }.draft(Group::Nodes, facts)
    };
    let with_skip_hint =
        |error: Error, can_skip| if can_skip { error.and_hint(SKIP_HINT) } else { error };
    match request.operation {
        Operation::Up { .. } | Operation::Reload => {
            let skipped = Error::merge(
                skipped.map(|it| with_replacement_hint(it, inventory, facts)).collect(),
            );
            let plan = |is_dry_run| initial_ca::plan(&request.desired, facts, is_dry_run, draft);
            return match skipped {
                // A dry run skips hosts unasked, and they are the likely reason for a failure.
                Err(error) if request.is_dry_run => plan(true).map_err(|_| error),
                Err(error) if !may_skip => Err(with_skip_hint(error, plan(true).is_ok())),
                _ => plan(request.is_dry_run),
            };
        }
        Operation::Start | Operation::Restart | Operation::Reboot { .. } | Operation::RollBack
            if !may_skip =>
        {
            Error::merge(skipped.collect()).map_err(|error| {
                with_skip_hint(error, !facts.is_empty() && draft(request.desired).is_ok())
            })?;
        }
        Operation::Stop { .. } if !may_skip => {
            Error::merge(skipped.collect()).map_err(|error| {
                error.and_hint("`--skip-unreachable` stops the other nodes and skips this host")
            })?
        }
        Operation::Destroy => Error::merge(errors.to_vec()).map_err(|error| {
            error.and_hint(
                "data is removed only if all nodes can be stopped: restore access to this host \
                 first, or remove it from the inventory",
            )
        })?,
        // A host that kept the previous CA would count as a witness for it.
        Operation::ReplaceCa | Operation::Restore { .. } => Error::merge(errors.to_vec())?,
        _ => {}
    }
    draft(request.desired)
}

/// Suggests `member replace` for an unreachable host whose replacement is in the inventory.
fn with_replacement_hint(error: Error, inventory: &Inventory, facts: &AllFacts) -> Error {
    let hint = error.host.as_deref().and_then(|name| replacement_hint(inventory, facts, name));
    hint.into_iter().fold(error, Error::hint)
}
