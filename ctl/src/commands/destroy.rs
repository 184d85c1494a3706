use api::messages::Verb;
use deploy::discovery::facts::AllFacts;
use deploy::plan::{DesiredState, Group, Operation, Plan, Request};
use hosts::{Host, Inventory, SshAddress};
use serde_json::Value;

use super::stop::describe;
use crate::apply::{self, Change, LockWait, apply};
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
/// Gateways and the monitor are also removed. With -n or --gateway, the command removes only the
/// gateways or the monitor that you select.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Confirm without typing the phrase, for scripts. CLUSTER is the cluster name.
    #[arg(long, value_name = "CLUSTER")]
    yes_destroy: Option<String>,
    /// Only remove the gateway from a machine that is no longer in the inventory:
    /// `[USER@]HOST[:PORT]`. If the gateway used custom directories, add it back to the inventory
    /// and use -n instead.
    #[arg(long, value_name = "HOST")]
    gateway: Option<String>,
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
    let unlisted_gateway =
        args.gateway.as_ref().map(|input| gateway_at(&inventory, input)).transpose()?;
    let mut selected = cluster::select_all(context, &inventory)?;
    if let Some(gateway) = &unlisted_gateway {
        cluster::ensure_no_selection(
            context,
            "--gateway cannot be combined with other host selections",
        )?;
        selected = vec![gateway];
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
    let fleet = apply::connect_nodes(context, &request).await;
    let destroy = Destroy { args: &args, inventory: &inventory };
    let applied = apply(context, &request, &fleet, &args.lock, "destroy", &destroy).await?;
    if applied.report(context, Verb::Destroy, Value::Null) {
        let paxosctl = &context.ui.paxosctl;
        context.ui.say(format!("next: {paxosctl} up   (starts a new, empty cluster)"));
    }
    applied.into_result()
}

/// Returns a gateway with default settings at the address that the user entered.
fn gateway_at(inventory: &Inventory, input: &str) -> Result<Host> {
    let SshAddress { user, address, port } = cluster::parse_ssh_address(input)?;
    let mut host = inventory.default_gateway.clone();
    host.ssh.user = user.map(str::to_owned).or(host.ssh.user);
    host.ssh.port = port.or(host.ssh.port);
    Ok(Host {
        name: address.to_owned(),
        address: address.to_owned(),
        advertise: address.to_owned(),
        ..host
    })
}

impl Change for Destroy<'_> {
    fn draft(&self, request: &Request<'_>, facts: &AllFacts, errors: &[Error]) -> Result<Plan> {
        Error::merge(errors.to_vec()).map_err(|error| {
            error.and_hint(
                "data is removed only if all nodes can be stopped: restore access to this host \
                 first, or remove it from the inventory",
            )
        })?;
        request.draft(Group::Nodes, facts)
    }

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
