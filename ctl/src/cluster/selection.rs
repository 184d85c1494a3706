//! Host selection with the `-n` and `-l` options.

use hosts::{Host, Inventory, Selection};

use crate::error::{Error, Result};
use crate::job::Context;

fn selection(context: &Context) -> Selection {
    Selection { names: context.global.node.clone(), labels: context.global.label.clone() }
}

/// Returns the selected nodes.
pub fn select<'a>(context: &Context, inventory: &'a Inventory) -> Result<Vec<&'a Host>> {
    inventory
        .select(&selection(context))
        .map_err(|error| Error::usage(error.message).hint(error.hint))
}

/// Returns the selected nodes and services.
pub fn select_all<'a>(context: &Context, inventory: &'a Inventory) -> Result<Vec<&'a Host>> {
    inventory
        .select_all(&selection(context))
        .map_err(|error| Error::usage(error.message).hint(error.hint))
}

/// Returns the selected nodes and the selected services separately. One of the lists may be empty.
pub fn select_by_kind<'a>(
    context: &Context,
    inventory: &'a Inventory,
) -> Result<(Vec<&'a Host>, Vec<&'a Host>)> {
    Ok(select_all(context, inventory)?.into_iter().partition(|host| host.is_node()))
}

/// Returns the hosts of any kind that `-n` and `-l` select, or all nodes if neither option is
/// given.
pub fn select_or_nodes<'a>(context: &Context, inventory: &'a Inventory) -> Result<Vec<&'a Host>> {
    if context.has_selection() {
        select_all(context, inventory)
    } else {
        select(context, inventory)
    }
}

/// Fails with the message `why` if the user selected hosts with `-n` or `-l`.
pub fn ensure_no_selection(context: &Context, why: &str) -> Result<()> {
    match context.has_selection() {
        false => Ok(()),
        true => Err(Error::usage(why).hint("run the command again without -n and -l")),
    }
}
