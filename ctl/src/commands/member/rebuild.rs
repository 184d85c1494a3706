//! Assigns the new node id for `paxosctl member rebuild`. The id is saved before any host is
//! changed, so that a rerun picks it up.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use deploy::discovery::{cluster_state, facts};
use deploy::execute::run::Run;
use deploy::plan::{DesiredState, member};
use hosts::Inventory;

use crate::cluster;
use crate::error::{Error, Kind, Result};
use crate::files;
use crate::job::Context;

/// An inventory change that has not been written to the file yet.
pub(super) struct Edit {
    path: PathBuf,
    previous_text: String,
    id: u32,
}

/// Assigns a new node id to the host `name` that is being rebuilt. Returns the updated inventory
/// and the pending file edit, which is `None` if the file already has that id.
pub(super) async fn with_new_id(
    context: &Context,
    mut inventory: Inventory,
    name: &str,
) -> Result<(Inventory, Option<Edit>)> {
    let (host_facts, host_errors) =
        facts::survey(&cluster::connect_all(context, &inventory).await).await;
    let desired =
        DesiredState { inventory: &inventory, releases: &BTreeMap::new(), fresh_uuid: "" };
    let id = member::id_for_rebuild(&desired, &host_facts, name).map_err(|error| {
        cluster_state::explain(error, &facts::by_node(&host_facts), &host_errors)
    })?;
    let Some(host) = inventory.hosts.iter_mut().find(|host| host.name == name && host.id != id)
    else {
        return Ok((inventory, None));
    };
    let path = context.global.inventory.clone();
    let error = Error::usage(format!("cannot write the new id of {name} to the inventory"))
        .hint(format!("set the id of {name} to {id} manually, then run the command again"));
    if path == Path::new("-") {
        return Err(error.because("it was read from stdin"));
    }
    let text =
        hosts::edit::set_id(&inventory.text, name, id).map_err(|cause| error.because(cause))?;
    host.id = id;
    let previous_text = std::mem::replace(&mut inventory.text, text);
    Ok((inventory, Some(Edit { path, previous_text, id })))
}

impl Edit {
    /// Writes the inventory with the new id, unless the user has edited the file in the meantime.
    pub(super) fn save(&self, run: &Run<'_>, name: &str) -> Result<()> {
        let Edit { path, previous_text, id } = self;
        let has_expected_text = hosts::load(path)
            .is_ok_and(|file| file.text == *previous_text || file.text == run.inventory.text);
        if !has_expected_text {
            let summary = format!("{} was modified while this command was running", path.display());
            return Err(
                Error::new(Kind::Guard, summary).hint("nothing was done; run the command again")
            );
        }
        files::write_atomically(path, &run.inventory.text)?;
        run.progress
            .notice(name, format!("now has id {id} in {}; commit this file", path.display()));
        Ok(())
    }
}
