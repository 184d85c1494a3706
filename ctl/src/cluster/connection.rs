//! Connects to hosts over ssh, and reports the hosts that a command had to skip.

use deploy::discovery::ids;
use deploy::remote::fleet::Fleet;
use deploy::remote::lock;
use deploy::remote::ssh::Destination;
use hosts::{Host, Inventory};
use serde_json::{Value, json};

use super::selection::select;
use crate::error::{self, Error, Kind, Result};
use crate::job::Context;

/// Returns the maximum number of hosts to work on in parallel.
pub fn max_parallel(context: &Context, inventory: &Inventory) -> usize {
    context.global.parallel.map_or(inventory.max_parallel, usize::from)
}

pub async fn connect(context: &Context, inventory: &Inventory, hosts: &[&Host]) -> Fleet {
    deploy::remote::fleet::connect(hosts, max_parallel(context, inventory), |host| {
        Destination::of(inventory, host)
    })
    .await
}

pub async fn connect_selected(context: &Context, inventory: &Inventory) -> Result<Fleet> {
    Ok(connect(context, inventory, &select(context, inventory)?).await)
}

pub async fn connect_all(context: &Context, inventory: &Inventory) -> Fleet {
    connect(context, inventory, &inventory.hosts.iter().collect::<Vec<_>>()).await
}

/// Connects to all nodes. Also returns the inventory with their real ids.
pub async fn connect_and_identify(context: &Context, inventory: &Inventory) -> (Inventory, Fleet) {
    let (mut inventory, mut fleet) = (inventory.clone(), connect_all(context, inventory).await);
    ids::identify(&mut inventory, &mut fleet).await;
    (inventory, fleet)
}

/// Like [`connect_and_identify`], for a command that changes some of the hosts. A host on which `paxosctl` cannot
/// write the operator lock is treated as unreachable, so that one bad disk does not block all
/// changes. A dry run skips this check, because it takes no lock and must not write to any host.
pub async fn connect_to_change(context: &Context, inventory: &Inventory) -> (Inventory, Fleet) {
    let (mut inventory, mut fleet) = (inventory.clone(), connect_all(context, inventory).await);
    let mut unwritable = Vec::new();
    if !context.global.dry_run {
        unwritable = lock::skip_unwritable(&mut fleet).await;
    }
    ids::identify(&mut inventory, &mut fleet).await;
    if context.has_selection() {
        // Callers report errors only for selected hosts, so warn here in case an unwritable host is
        // not selected.
        context.ui.warn_all(
            unwritable.iter().map(|it| it.message().and("; treating this host as unreachable")),
        );
    }
    (inventory, fleet)
}

fn host_names(errors: &[Error]) -> Vec<&str> {
    errors.iter().filter_map(|error| error.host.as_deref()).collect()
}

/// Returns the JSON fields that list the skipped hosts, or null if there are none.
pub fn skipped_json(skipped: &[Error]) -> Value {
    match host_names(skipped).as_slice() {
        [] => Value::Null,
        names => json!({ "result": error::kind_name(Kind::Partly), "skipped": names }),
    }
}

/// Returns a partial-success error if any hosts were skipped. `errors` holds the reason for each.
pub fn fail_if_skipped(errors: Vec<Error>) -> Result<()> {
    let summary = format!("done, except on {}", host_names(&errors).join(", "));
    let hint = "fix the problems on these hosts and run the command again";
    Error::merge(errors).map_err(|error| Error::new(Kind::Partly, summary).hint(hint).and(error))
}
