//! Creates the CA whose files the inventory names, when the cluster first needs it.

use std::path::Path;
use std::time::SystemTime;

use api::messages::message;
use hosts::{Certificates, Inventory, Tls};

use crate::artifacts::certificates::Authority;
use crate::discovery::certificate_findings::needs_initial_ca;
use crate::discovery::facts::AllFacts;
use crate::error::{Error, Kind, Result};
use crate::plan::{DesiredState, Plan};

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
    let directory = tempfile::tempdir().map_err(|cause| {
        Error::new(Kind::Internal, "cannot create a temporary directory").because(cause)
    })?;
    let (ca, ca_key) = (directory.path().join("ca.pem"), directory.path().join("ca.key"));
    Authority::create(&ca, &ca_key, SystemTime::now())?;
    let mut inventory = desired.inventory.clone();
    let certificates = Certificates::Issued { ca, ca_key };
    inventory.tls = inventory.tls.map(|tls| Tls { certificates, ..tls });
    draft(DesiredState { inventory: &inventory, ..*desired })
}

/// Returns the paths of the CA certificate and key from the inventory.
pub fn ca_files(inventory: &Inventory) -> Result<(&Path, &Path)> {
    inventory.tls.as_ref().and_then(|tls| tls.certificates.authority()).ok_or_else(|| {
        let name = &inventory.cluster.name;
        Error::usage("the inventory does not specify the CA files").hint(format!(
            "add tls = {{ ca = \"{name}.pem\", ca_key = \"~/.config/paxos/{name}.key\" }} under \
             [security]"
        ))
    })
}

pub fn describe(ca: &Path, ca_key: &Path) -> String {
    format!(
        "a CA. Give {} to your clients, and keep it next to the inventory. Its key exists only in \
         {}: keep it secret and out of git, and back it up",
        ca.display(),
        ca_key.display()
    )
}
