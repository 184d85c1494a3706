mod removed;

use std::path::PathBuf;

use api::messages::Verb;
use deploy::discovery::departed;
use deploy::discovery::facts::AllFacts;
use deploy::plan::{DesiredState, Operation, Plan};
use hosts::{Host, Inventory, Role, SshAddress};
use serde_json::Value;

use super::stop::describe;
use crate::apply::{self, Dialog, LockWait, apply};
use crate::cluster;
use crate::cluster::created;
use crate::error::{Error, Kind, Result};
use crate::job::Context;

/// Stop the cluster and permanently delete its data.
///
/// You must type a confirmation phrase; --yes is not enough. All hosts in the inventory must be
/// reachable. Old data that `restore` and `recover` set aside is deleted too. To keep the data, use
/// `stop --all`. To remove a single node, use `member remove`.
///
/// Gateways and the monitor are also removed. With -n, --gateway or --monitor, the command removes
/// only the gateways or the monitor that you select.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Confirm without typing the phrase, for scripts. CLUSTER is the cluster name.
    #[arg(long, value_name = "CLUSTER")]
    yes_destroy: Option<String>,
    /// Only remove the gateway from a machine that is no longer in the inventory:
    /// `[USER@]HOST[:PORT]`. Does nothing if the inventory lists that gateway under another address.
    #[arg(long, value_name = "HOST", group = "unlisted")]
    gateway: Option<String>,
    /// Like --gateway, for a monitor.
    #[arg(long, value_name = "HOST", group = "unlisted")]
    monitor: Option<String>,
    /// Only delete the data and the keys of a node that has been removed from the cluster or
    /// replaced: `[USER@]HOST[:PORT]`. The cluster must be running.
    #[arg(long, value_name = "HOST", group = "unlisted")]
    removed: Option<String>,
    /// With --gateway, --monitor or --removed: its deploy_dir, if that was not the default.
    #[arg(long, value_name = "DIR", requires = "unlisted", value_parser = hosts::host_dir)]
    deploy_dir: Option<PathBuf>,
    /// With --gateway, --monitor or --removed: its data_dir, if that was not the default.
    #[arg(long, value_name = "DIR", requires = "unlisted", value_parser = hosts::host_dir)]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    lock: LockWait,
}

struct Destroy<'a> {
    args: &'a Args,
    inventory: &'a Inventory,
}

/// Removes the whole cluster, or only selected gateways or the monitor.
pub async fn run(args: Args, context: &Context) -> Result<()> {
    let inventory = cluster::load_inventory(context)?;
    if let Some(address) = &args.removed {
        return removed::run(address, &args, &inventory, context).await;
    }
    let unlisted = unlisted_service(&inventory, &args)?;
    let mut selected = cluster::select_all(context, &inventory)?;
    if let Some(service) = &unlisted {
        let why = format!("--{} cannot be combined with other host selections", service.role());
        cluster::ensure_no_selection(context, &why)?;
        if is_still_in_use(context, &args, &inventory, service).await? {
            context.report("destroy", None, Value::Null);
            return Ok(());
        }
        selected = vec![service];
    }
    let request = apply::request(
        context,
        Operation::Destroy,
        DesiredState::without_release(&inventory),
        selected,
    );
    let node_count = request.selected_nodes().len();
    let selects_only_some_nodes = (1..inventory.hosts.len()).contains(&node_count);
    if selects_only_some_nodes {
        return Err(Error::new(Kind::Guard, "cannot remove the data of only some nodes")
            .because("a voter that lost its data must never vote again under the same id")
            .hint(
                "`destroy` works on whole clusters only; `paxosctl member remove` removes a single \
                 node",
            ));
    }
    let (inventory, fleet) = apply::connect_nodes(context, &request).await;
    let request = request.with_ids_of(&inventory);
    let options = apply::options(context, &inventory, &args.lock, "destroy");
    let destroy = Destroy { args: &args, inventory: &inventory };
    let applied = apply(context, &request, &fleet, options, &destroy).await?;
    if applied.report(context, Verb::Destroy, Value::Null) {
        let paxosctl = &context.ui.paxosctl;
        context.ui.say(format!("next: {paxosctl} up   (starts a new, empty cluster)"));
    }
    applied.into_result()
}

/// Returns the service that `--gateway` or `--monitor` selects.
fn unlisted_service(inventory: &Inventory, args: &Args) -> Result<Option<Host>> {
    let (role, input) = match (&args.gateway, &args.monitor) {
        (Some(input), _) => (Role::Gateway, input),
        (None, Some(input)) => (Role::Monitor, input),
        (None, None) => return Ok(None),
    };
    let SshAddress { user, address, port } = cluster::parse_ssh_address(input)?;
    let mut host = departed::defaults(inventory, role).clone();
    host.ssh.user = user.map(str::to_owned).or(host.ssh.user);
    host.ssh.port = port.or(host.ssh.port);
    Ok(Some(Host {
        name: address.to_owned(),
        address: address.to_owned(),
        advertise: address.to_owned(),
        deploy_dir: args.deploy_dir.clone().unwrap_or(host.deploy_dir),
        data_dir: args.data_dir.clone().unwrap_or(host.data_dir),
        ..host
    }))
}

/// Returns whether the inventory lists `service` under another address, and if so, tells the user.
/// If that cannot be determined, asks for a confirmation that `--yes` does not give.
async fn is_still_in_use(
    context: &Context,
    args: &Args,
    inventory: &Inventory,
    service: &Host,
) -> Result<bool> {
    let (listed, errors) = departed::find_under_other_address(inventory, service).await?;
    let (address, role, cluster) = (&service.address, service.role(), &inventory.cluster.name);
    if let Some(Host { address: listed, .. }) = listed {
        context.ui.warn(format!(
            "nothing was removed: {address} is the same machine as {listed}, whose {role} is in the \
             inventory"
        ));
        return Ok(true);
    }
    context.ui.warn_all(errors.iter().map(Error::message));
    if !errors.is_empty() && !context.global.dry_run && args.yes_destroy.as_ref() != Some(cluster) {
        let question = format!(
            "{address} may be another address of a {role} that could not be read. Remove it anyway?"
        );
        context.ui.confirm_phrase(&question, "remove", &format!("--yes-destroy {cluster}"))?;
    }
    Ok(false)
}

impl Dialog for Destroy<'_> {
    /// `--yes-destroy` also confirms the removal of the gateways and the monitor.
    fn confirms_services(&self) -> bool {
        self.args.yes_destroy.as_ref() == Some(&self.inventory.cluster.name)
    }

    fn record_node_changes(&self, context: &Context) {
        created::forget(context);
    }

    /// Accepts `--yes-destroy` if it names this cluster. Without the flag, prompts the user to type
    /// a phrase.
    fn confirm(&self, context: &Context, _plan: &Plan, facts: &AllFacts) -> Result<()> {
        let name = &self.inventory.cluster.name;
        match &self.args.yes_destroy {
            Some(confirmed) if confirmed == name => Ok(()),
            Some(other) => Err(Error::usage(format!(
                "--yes-destroy names the cluster `{other}`, but this is the cluster `{name}`"
            ))),
            None => context.ui.confirm_phrase(
                &format!(
                    "This permanently deletes the data of cluster {name}:{}",
                    describe(&Vec::from_iter(&self.inventory.hosts), facts)
                ),
                &format!("destroy {name}"),
                &format!("--yes-destroy {name}"),
            ),
        }
    }
}
