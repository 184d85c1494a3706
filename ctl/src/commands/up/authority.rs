//! Creates the CA that signs the certificates for the client ports.

use std::path::Path;
use std::time::SystemTime;

use api::messages::Verb;
use deploy::artifacts::certificates::Authority;
use deploy::discovery::facts::AllFacts;
use deploy::driver::initial_ca::{ca_files, describe};
use deploy::plan::{DesiredState, Operation, Plan};
use hosts::Inventory;
use serde_json::json;

use crate::apply::{self, Dialog, LockWait, apply};
use crate::cluster;
use crate::error::Result;
use crate::job::Context;

/// Runs `up --new-ca`.
pub async fn create(context: &Context, inventory: &Inventory, lock: &LockWait) -> Result<()> {
    if let Some(ca_file) = inventory.automatic_ca_file() {
        return replace_automatic_ca(context, inventory, ca_file, lock).await;
    }
    let (ca, ca_key) = ca_files(inventory)?;
    let verb = if context.global.dry_run {
        "dry run: `up --new-ca` would create"
    } else {
        Authority::create(ca, ca_key, SystemTime::now())?;
        "created"
    };
    context
        .print(json!({ "ca": ca, "ca_key": ca_key }), format!("{verb} {}", describe(ca, ca_key)));
    context.ui.hint(NEXT_STEP);
    Ok(())
}

const NEXT_STEP: &str = "once all clients trust this CA, `paxosctl up` installs its certificates";

struct ReplaceCa;

impl Dialog for ReplaceCa {
    fn confirm(&self, context: &Context, _: &Plan, _: &AllFacts) -> Result<()> {
        context.ui.confirm("Direct clients and standalone gateways will need the new CA. Continue?")
    }
}

/// Gives the hosts a new CA. The gateways and `ca_file` then trust both CAs.
async fn replace_automatic_ca(
    context: &Context,
    inventory: &Inventory,
    ca_file: &Path,
    lock: &LockWait,
) -> Result<()> {
    cluster::ensure_no_selection(context, "all nodes must have the same CA")?;
    let (inventory, fleet) = &cluster::connect_to_change(context, inventory).await;
    let desired = DesiredState::without_release(inventory);
    let hosts = inventory.hosts.iter().chain(inventory.gateways()).collect();
    let request = apply::request(context, Operation::ReplaceCa, desired, hosts);
    let options = apply::options(context, inventory, lock, "up --new-ca");
    let applied = apply(context, &request, fleet, options, &ReplaceCa).await?;
    if applied.report(context, Verb::Up.with("--new-ca"), json!({ "ca": ca_file })) {
        context.ui.hint(NEXT_STEP);
    }
    applied.into_result()
}
