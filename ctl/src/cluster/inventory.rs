//! Loads the inventory selected on the command line.

use std::path::Path;

use api::format::pluralize;
use deploy::remote::ssh::quote_path;
use hosts::{Inventory, SshAddress};

use crate::cli::{DEFAULT_INVENTORY, Global, Source};
use crate::error::{Error, Kind, Result, file_error};
use crate::files::{check_owner, check_utf8};
use crate::job::Context;
use crate::local::loopback::{self, State};
use crate::ui::Style;

const COMMANDS_FOR_RUN: &str =
    "`status`, `logs`, `call`, `bench`, `user`, `start`, `import`, `export` and `debug memory`";

/// Returns true if the selected cluster is a `paxosctl run` directory rather than an inventory.
pub fn is_run_dir(global: &Global) -> bool {
    // The default inventory is always a file, and `-` stands for stdin.
    let may_be_dir = global.source != Source::Default && global.inventory.as_os_str() != "-";
    may_be_dir && global.inventory.join("members.toml").is_file()
}

pub fn load_inventory(context: &Context) -> Result<Inventory> {
    let inventory = load_inventory_quietly(context)?;
    if !inventory.warnings.is_empty() {
        context.ui.say_lines(inventory.warnings.to_string());
    }
    Ok(inventory)
}

/// Loads the inventory without printing its warnings, for commands that do not deploy it.
pub fn load_inventory_quietly(context: &Context) -> Result<Inventory> {
    load_inventory_with(context, |path| hosts::load(path))
}

pub fn load_inventory_with(
    context: &Context,
    load: fn(&Path) -> Result<Inventory, hosts::Problems>,
) -> Result<Inventory> {
    if is_run_dir(&context.global) {
        return Err(Error::usage("this command does not support `paxosctl run` clusters")
            .because("it needs an inventory of hosts that run sshd")
            .hint(format!("only {COMMANDS_FOR_RUN} work with this cluster")));
    }
    let path = &context.global.inventory;
    if context.global.source == Source::Default && matches!(path.try_exists(), Ok(false)) {
        return Err(Error::usage("no cluster is selected")
            .because(format!("the default inventory {} does not exist", path.display()))
            .hint(format!(
                "specify an inventory with -i or PAXOS_INVENTORY; \
                 `paxosctl init HOST… > mine.toml` generates one. In a source checkout, \
                 `make ssh_up` creates a local cluster. Only {COMMANDS_FOR_RUN} also detect a \
                 running `paxosctl run`",
            )));
    }
    // The path has the form `ssh://HOST`.
    if path.starts_with("ssh:") {
        return Err(Error::usage("cannot use an inventory stored on a remote host")
            .because("an attacker who controls that host would gain control of all the others")
            .hint(
                "save a local copy with `paxosctl init --from HOST HOST > mine.toml`, and review \
                 it",
            ));
    }
    // Check the path rather than `global.source`, because the default inventory can also be passed
    // with -i. The commands suggested in hints do that when PAXOS_INVENTORY is set.
    if path == Path::new(DEFAULT_INVENTORY) && loopback::state() == State::Copied {
        return Err(Error::usage("cannot use this directory's cluster")
            .because("its inventory was copied from another checkout, which owns that cluster")
            .hint("run `make ssh_up` to create a cluster for this checkout"));
    }
    if context.global.source == Source::Default {
        check_default_inventory(context, path)?;
    }
    let inventory = load(path).map_err(|problems| {
        context.ui.say_lines(problems.to_string());
        let errors = pluralize(problems.errors().count(), "error");
        Error::usage(format!("the inventory {} has {errors}", path.display()))
    })?;
    inventory.local_files().try_for_each(check_utf8)?;
    if context.global.is_change {
        deploy::artifacts::release::ensure_pinned(&inventory)?;
    }
    context.ui.set_hosts(&inventory);
    Ok(inventory)
}

/// Checks that the `make ssh_up` cluster is usable, and reports that it is selected.
fn check_default_inventory(context: &Context, path: &Path) -> Result<()> {
    let path = std::path::absolute(path).map_err(file_error("find", path))?;
    check_owner(&path)?;
    if loopback::state() == State::Stopped {
        return Err(Error::new(Kind::Unavailable, "cannot use this directory's cluster")
            .because("its private sshd is stopped")
            .hint(
                "run `make ssh_up` to start the sshd and the cluster, or select another cluster \
                 with -i",
            ));
    }
    context.ui.say(format!("inventory: {} ({})", quote_path(&path), Source::Default));
    Ok(())
}

/// Prints `INSECURE: …` for every protection that the inventory disables.
pub fn show_insecure(context: &Context, inventory: &Inventory) {
    for exception in inventory.insecure_settings() {
        let word = context.ui.style_stderr("INSECURE:", Style::Warn);
        context.ui.say_wrapped(format!("{word} {exception}"));
    }
}

pub fn parse_ssh_address(text: &str) -> Result<SshAddress<'_>> {
    SshAddress::parse(text).map_err(|why| {
        Error::usage(format!("`{text}` is not a valid host address")).because(why).hint(
            "use [USER@]HOST[:PORT]. Put an IPv6 address in brackets if it is followed by a \
                 port",
        )
    })
}
