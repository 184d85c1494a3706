//! The new id of `paxosctl member rebuild`. It is saved before any host changes, so a second run finds it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use deploy::execute::run::Run;
use deploy::learn::{cluster_state, facts};
use deploy::plan::{DesiredState, member};
use hosts::Inventory;

use crate::cluster;
use crate::error::{Error, Kind, Result};
use crate::files;
use crate::job::Context;

/// A change of the inventory that its file does not have yet.
pub(super) struct Edit {
    path: PathBuf,
    former_text: String,
    id: u32,
}

/// Returns the inventory in which the host `name` has the id of its new node.
/// The edit is `None` if the file has this id already.
pub(super) async fn with_new_id(
    context: &Context,
    mut inventory: Inventory,
    name: &str,
) -> Result<(Inventory, Option<Edit>)> {
    let (found, unasked) = facts::survey(&cluster::connect_all(context, &inventory).await).await;
    let desired =
        DesiredState { inventory: &inventory, releases: &BTreeMap::new(), fresh_uuid: "" };
    let id = member::id_for_rebuild(&desired, &found, name)
        .map_err(|error| cluster_state::explain(error, &facts::by_node(&found), &unasked))?;
    let Some(host) = inventory.hosts.iter_mut().find(|host| host.name == name && host.id != id)
    else {
        return Ok((inventory, None));
    };
    let path = context.global.inventory.clone();
    let error = Error::usage(format!("cannot write the new id of {name} into the inventory"))
        .hint(format!("give {name} the id {id} yourself, and run the command again"));
    if path == Path::new("-") {
        return Err(error.because("it comes from stdin"));
    }
    let text =
        hosts::edit::set_id(&inventory.text, name, id).map_err(|cause| error.because(cause))?;
    host.id = id;
    let former_text = std::mem::replace(&mut inventory.text, text);
    Ok((inventory, Some(Edit { path, former_text, id })))
}

impl Edit {
    /// Writes the inventory with the new id, unless the user has edited the file meanwhile.
    pub(super) fn save(&self, run: &Run<'_>, name: &str) -> Result<()> {
        let Edit { path, former_text, id } = self;
        let has_expected_text = hosts::load(path)
            .is_ok_and(|file| file.text == *former_text || file.text == run.inventory.text);
        if !has_expected_text {
            let doing = format!("{} was changed while this command ran", path.display());
            return Err(
                Error::new(Kind::Guard, doing).hint("nothing was done; run the command again")
            );
        }
        files::write_atomically(path, &run.inventory.text)?;
        run.progress
            .step(name, format!("has the id {id} in {} now; commit this file", path.display()));
        Ok(())
    }
}
