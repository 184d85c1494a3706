//! What `paxosctl user` does with a user that the inventory declares. The next `up` would undo a
//! change.

use api::users::{ALL_PERMISSIONS, UserList, fingerprint};
use deploy::artifacts::passwords;
use deploy::digest;
use hosts::Inventory;
use serde_json::json;

use super::Action;
use crate::error::{Error, Result};
use crate::job::Context;

fn declared_error(name: &str, inventory: &Inventory) -> Error {
    Error::usage(format!("user {name} is declared in {}", inventory.origin)).hint(
        "edit its [[user]] and run `paxosctl up`. To manage it with `paxosctl user` instead, \
         delete the [[user]], run `paxosctl up`, and add the user again",
    )
}

/// Allows only the removal of a declared user, which may be urgent.
pub(super) fn ensure_may_change(
    action: &Action,
    inventory: &Inventory,
    context: &Context,
) -> Result<()> {
    let is_declared = |name: &str| inventory.users.iter().any(|user| user.name == name);
    match action {
        Action::Rules { name, .. } | Action::Rotate { name, .. } if is_declared(name) => {
            return Err(declared_error(name, inventory));
        }
        Action::Remove { name } if is_declared(name) => context.ui.warn(format!(
            "the next `up` adds {name} again, unless you delete its [[user]] from {}",
            inventory.origin
        )),
        _ => {}
    }
    Ok(())
}

/// For `user add` of a declared user that `up` has added: prints its password, as for a new user.
/// Returns false for any other action or user.
pub(super) fn print_password(
    action: &Action,
    inventory: &Inventory,
    list: &UserList,
    context: &Context,
) -> Result<bool> {
    let Action::Add { name, rules } = action else { return Ok(false) };
    if inventory.users.iter().all(|user| user.name != *name) {
        return Ok(false);
    }
    let existing = list.users.iter().find(|user| user.name == *name);
    let is_in_effect = |password: &String| {
        let fingerprint = fingerprint(&digest::of_bytes(password.as_bytes()));
        existing.is_some_and(|user| user.fingerprints.contains(&fingerprint))
    };
    let known = passwords::read(inventory)?.remove(name).unwrap_or_default();
    let password = known.into_iter().rfind(is_in_effect).filter(|_| rules == ALL_PERMISSIONS);
    let password = password.ok_or_else(|| declared_error(name, inventory))?;
    let json = json!({ "result": "ok", "dry_run": context.global.dry_run, "user": name, "password": password, "audit_id": null });
    if !context.print_result(json) {
        context.ui.say(format!("`up` has added user {name} from the inventory. Its password:"));
        context.ui.data(password);
    }
    Ok(true)
}
