//! Creates the CA that signs the certificates for the client ports.

use std::path::Path;
use std::time::SystemTime;

use api::messages::{Verb, message};
use deploy::artifacts::certificates::Authority;
use deploy::discovery::certificate_findings::needs_initial_ca;
use deploy::discovery::facts::AllFacts;
use deploy::plan::{DesiredState, Group, Operation, Plan, Request};
use hosts::{Certificates, Inventory, Tls};
use serde_json::json;

use crate::apply::{self, Change, LockWait, apply};
use crate::cluster;
use crate::error::internal;
use crate::error::{Error, Result};
use crate::job::Context;

/// Returns the `up` plan that `draft` builds. If the cluster is enabling TLS for the first time,
/// creates the CA first.
pub fn plan(
    desired: &DesiredState<'_>,
    facts: &AllFacts,
    is_dry_run: bool,
    draft: impl Fn(DesiredState<'_>) -> Result<Plan>,
) -> Result<Plan> {
    if !needs_initial_ca(desired.inventory, facts) {
        return draft(*desired);
    }
    let (ca, ca_key) = ca_files(desired.inventory)?;
    let (mut plan, verb) = if is_dry_run {
        (plan_with_temporary_authority(desired, draft)?, "`up` would create")
    } else {
        Authority::create(ca, ca_key, SystemTime::now())?;
        (draft(*desired)?, "created")
    };
    plan.notes.push(message!("{verb} ", describe(ca, ca_key)));
    Ok(plan)
}

/// Builds the plan with a CA in a temporary directory, because a dry run must not leave files
/// behind.
fn plan_with_temporary_authority(
    desired: &DesiredState<'_>,
    draft: impl Fn(DesiredState<'_>) -> Result<Plan>,
) -> Result<Plan> {
    let directory = tempfile::tempdir().map_err(internal("create a temporary directory"))?;
    let (ca, ca_key) = (directory.path().join("ca.pem"), directory.path().join("ca.key"));
    Authority::create(&ca, &ca_key, SystemTime::now())?;
    let mut inventory = desired.inventory.clone();
    let certificates = Certificates::Issued { ca, ca_key };
    inventory.tls = inventory.tls.map(|tls| Tls { certificates, ..tls });
    draft(DesiredState { inventory: &inventory, ..*desired })
}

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

impl Change for ReplaceCa {
    /// A host that kept the previous CA would count as a witness for it.
    fn draft(&self, request: &Request<'_>, facts: &AllFacts, errors: &[Error]) -> Result<Plan> {
        Error::merge(errors.to_vec())?;
        request.draft(Group::Nodes, facts)
    }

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
    let fleet = cluster::connect_to_change(context, inventory).await;
    let desired = DesiredState::without_release(inventory);
    let hosts = inventory.hosts.iter().chain(inventory.gateways()).collect();
    let request = apply::request(context, Operation::ReplaceCa, desired, hosts);
    let applied = apply(context, &request, &fleet, lock, "up --new-ca", &ReplaceCa).await?;
    if applied.report(context, Verb::Up.with("--new-ca"), json!({ "ca": ca_file })) {
        context.ui.hint(NEXT_STEP);
    }
    applied.into_result()
}

/// Returns the paths of the CA certificate and key from the inventory.
fn ca_files(inventory: &Inventory) -> Result<(&Path, &Path)> {
    inventory.tls.as_ref().and_then(|tls| tls.certificates.authority()).ok_or_else(|| {
        let name = &inventory.cluster.name;
        Error::usage("the inventory does not specify the CA files").hint(format!(
            "add tls = {{ ca = \"{name}.pem\", ca_key = \"~/.config/paxos/{name}.key\" }} under \
             [security]"
        ))
    })
}

fn describe(ca: &Path, ca_key: &Path) -> String {
    format!(
        "a CA. Give {} to your clients, and keep it next to the inventory. Its key exists only in \
         {}: keep it secret and out of git, and back it up",
        ca.display(),
        ca_key.display()
    )
}
