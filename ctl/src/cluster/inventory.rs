//! Loads the inventory that the command line selects.

use std::path::Path;

use api::format::counted;
use deploy::reach::ssh::quote_path;
use hosts::{Inventory, SshAddress};

use crate::cli::{DEFAULT_INVENTORY, Global, Source};
use crate::error::{Error, Kind, Result, file_error};
use crate::files::{check_owner, check_utf8};
use crate::job::Context;
use crate::local::loopback::{self, State};
use crate::ui::Style;

const COMMANDS_FOR_RUN: &str =
    "`status`, `logs`, `call`, `bench`, `user`, `start`, `import` and `export`";

/// Returns true if the selected cluster is the folder of a `paxosctl run`, and not an inventory.
pub fn is_folder_of_run(global: &Global) -> bool {
    // The default inventory is always a file, and `-` stands for stdin.
    let may_be_folder = global.source != Source::Default && global.inventory.as_os_str() != "-";
    may_be_folder && global.inventory.join("members.toml").is_file()
}

pub fn load_inventory(context: &Context) -> Result<Inventory> {
    let inventory = load_inventory_quietly(context)?;
    if !inventory.warnings.is_empty() {
        context.ui.say_lines(inventory.warnings.to_string());
    }
    Ok(inventory)
}

/// Reads the inventory without showing warnings, for commands that do not deploy it.
pub fn load_inventory_quietly(context: &Context) -> Result<Inventory> {
    if is_folder_of_run(&context.global) {
        return Err(Error::usage("this command cannot work with a cluster of `paxosctl run`")
            .because("it needs hosts with sshd, and an inventory of them")
            .hint(format!("only {COMMANDS_FOR_RUN} work with this cluster")));
    }
    let path = &context.global.inventory;
    if context.global.source == Source::Default && matches!(path.try_exists(), Ok(false)) {
        return Err(Error::usage("no cluster is selected")
            .because(format!("the default inventory {} does not exist", path.display()))
            .hint(format!(
                "name an inventory with -i or PAXOS_INVENTORY; `paxosctl init HOST… > mine.toml` \
                 writes one. In the source, `make ssh_up` creates a cluster on this machine. Only \
                 {COMMANDS_FOR_RUN} also find a running `paxosctl run`",
            )));
    }
    // The path has the form `ssh://HOST`.
    if path.starts_with("ssh:") {
        return Err(Error::usage("cannot use an inventory on a host")
            .because("an attacker who controls this host would control all other hosts")
            .hint("save it with `paxosctl init --from HOST HOST > mine.toml`, and read the file"));
    }
    // The printed commands name the default inventory with -i, while PAXOS_INVENTORY is set.
    if path == Path::new(DEFAULT_INVENTORY) && loopback::state() == State::Copied {
        return Err(Error::usage("cannot use the cluster of this directory")
            .because("its inventory was copied from another checkout, which owns that cluster")
            .hint("`make ssh_up` creates a cluster for this checkout"));
    }
    if context.global.source == Source::Default {
        check_default_inventory(context, path)?;
    }
    let inventory = hosts::load(path).map_err(|problems| {
        context.ui.say_lines(problems.to_string());
        let errors = counted(problems.errors().count(), "error");
        Error::usage(format!("the inventory {} has {errors}", path.display()))
    })?;
    inventory.local_files().try_for_each(check_utf8)?;
    context.ui.set_hosts(&inventory);
    Ok(inventory)
}

/// Checks that the cluster of `make ssh_up` can be used, and tells the user that it is selected.
fn check_default_inventory(context: &Context, path: &Path) -> Result<()> {
    let path = std::path::absolute(path).map_err(file_error("find", path))?;
    check_owner(&path)?;
    if loopback::state() == State::Stopped {
        return Err(Error::new(Kind::Unavailable, "cannot use the cluster of this directory")
            .because("its private sshd is stopped")
            .hint("`make ssh_up` starts the sshd and the cluster; -i selects another cluster"));
    }
    context.ui.say(format!("inventory: {} ({})", quote_path(&path), Source::Default));
    Ok(())
}

/// Prints `INSECURE: …` for every protection that the inventory switches off.
pub fn show_insecure(context: &Context, inventory: &Inventory) {
    for exception in inventory.insecure() {
        let word = context.ui.on_stderr("INSECURE:", Style::Warn);
        context.ui.say_wrapped(format!("{word} {exception}"));
    }
}

pub fn ssh_address(text: &str) -> Result<SshAddress<'_>> {
    SshAddress::parse(text).map_err(|why| {
        Error::usage(format!("`{text}` is not the address of a host"))
            .because(why)
            .hint("write [USER@]HOST[:PORT]. If a port follows an IPv6 address, write the address in brackets")
    })
}
