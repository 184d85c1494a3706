//! The file next to the inventory that holds the certificate of the cluster's automatic CA. Direct
//! clients and standalone gateways need it. The hosts have the original, so a lost or outdated
//! file is written again.

use std::path::Path;

use deploy::discovery::{automatic_ca, facts};
use deploy::remote::fleet::Fleet;
use deploy::remote::ssh::quote_path;
use hosts::{Certificates, Inventory};

use crate::error::{Error, Kind, Result};
use crate::files;
use crate::job::Context;

/// Sets the TLS settings of `inventory` to what a client of the `nodes` needs, and saves the CA's
/// certificate. Does nothing unless the cluster uses the automatic CA. Returns the errors of the
/// hosts that could not be read.
pub async fn read_from_hosts(
    context: &Context,
    inventory: &mut Inventory,
    nodes: &Fleet,
) -> Vec<Error> {
    if inventory.automatic_ca_file().is_none() {
        return Vec::new();
    }
    let (facts, errors) = facts::survey(nodes).await;
    let saved = automatic_ca::saved(inventory);
    if let Some(current) = automatic_ca::adopt(inventory, &facts)
        && let Some(path) = inventory.automatic_ca_file()
    {
        save(context, path, &saved, &current);
    }
    errors
}

/// Makes sure that this machine can authenticate the nodes. If the file is missing, reads the CA's
/// certificate over ssh.
pub async fn ensure_known(context: &Context, inventory: &mut Inventory) -> Result<()> {
    let is_missing = automatic_ca::saved(inventory).is_empty();
    let Some(path) = inventory.automatic_ca_file().filter(|_| is_missing) else {
        return Ok(());
    };
    let (path, nodes) = (quote_path(path), super::connect_all(context, inventory).await);
    let errors = read_from_hosts(context, inventory, &nodes).await;
    match inventory.tls.as_ref().map(|tls| &tls.certificates) {
        Some(Certificates::Automatic { from_hosts: Some(_), .. }) => Ok(()),
        None => Err(Error::new(Kind::Guard, "cannot encrypt the connection to the nodes")
            .because("they have no certificates yet")
            .hint(
                "`paxosctl up --no-restart` gives them certificates, and their clients keep \
                 working. It needs all hosts of the inventory. Until they are reachable, \
                 `tls = false` under [security] lets this command connect without encryption",
            )),
        Some(_) => {
            let error = Error::new(Kind::Unknown, "cannot authenticate the nodes")
                .because(format!(
                    "{path} is missing or empty, and too few hosts report the cluster's CA"
                ))
                .hint("get this file from another operator, or run `paxosctl up` to write it");
            Err(errors.iter().map(Error::message).fold(error, Error::because))
        }
    }
}

/// Writes the file unless its `saved` certificates are the `current` ones. A failure is only a
/// warning, because `paxosctl` itself does not need the file.
pub fn save(context: &Context, path: &Path, saved: &str, current: &str) {
    if context.global.dry_run || saved == current {
        return;
    }
    let name = quote_path(path);
    match files::write_atomically(path, current) {
        Err(error) => context.ui.warn(format!("the CA certificate was not saved: {error}")),
        Ok(()) if saved.is_empty() || saved.contains(current) => {
            context.ui.say(format!("saved the cluster's public CA certificate in {name}"));
        }
        Ok(()) => context.ui.warn(format!(
            "the cluster has a new CA: give the updated {name} to direct clients and standalone \
             gateways"
        )),
    }
}
