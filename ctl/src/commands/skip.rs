use std::time::Duration;

use api::messages::Verb;
use deploy::discovery::facts::AllFacts;
use deploy::plan::{DesiredState, Operation, Plan};
use serde_json::json;

use crate::apply::{self, Dialog, LockWait, apply};
use crate::cli;
use crate::cluster;
use crate::error::Result;
use crate::job::Context;

/// Skip a request that crashes all nodes.
///
/// A node re-executes such a request every time it starts. `paxosctl status` identifies it. First
/// stop the client that sends it. This command then stops the nodes, removes that one request from
/// their logs, and restarts them. All other writes are kept. A transaction or a script counts as
/// one request.
///
/// The command refuses to run if any node has executed the request, or may have, because clients
/// may have seen its effects. Asks for confirmation; pass --yes in scripts. If the command is
/// interrupted, run it again.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Continue without verifying whether these nodes executed the request, for example because
    /// their hosts are lost. If one of them did, an acknowledged write is lost.
    #[arg(long, value_name = "NODES", value_delimiter = ',')]
    unchecked: Vec<String>,
    /// Maximum time to wait for the nodes to elect a leader and catch up.
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = cli::duration)]
    settle: Duration,
    #[command(flatten)]
    lock: LockWait,
}

/// Removes the request that crashes the nodes from their logs, after confirmation.
pub async fn run(args: Args, context: &Context) -> Result<()> {
    cluster::ensure_no_selection(
        context,
        "`skip` works on the whole cluster, not on selected nodes",
    )?;
    let inventory = cluster::load_inventory(context)?;
    let (inventory, fleet) = cluster::connect_to_change(context, &inventory).await;
    let command = match args.unchecked.as_slice() {
        [] => "skip".to_owned(),
        names => format!("skip --unchecked {}", names.join(",")),
    };
    let operation = Operation::Skip { unchecked: &args.unchecked };
    let desired = DesiredState::without_release(&inventory);
    let request = apply::request(context, operation, desired, inventory.all_hosts().collect());
    let mut options = apply::options(context, &inventory, &args.lock, command);
    options.health_timeout = args.settle;
    let mut applied = apply(context, &request, &fleet, options, &args).await?;
    applied.tolerate_failures(context);
    if applied.report(context, Verb::Skip, json!({})) {
        context.suggest_next(None);
    }
    Ok(())
}

impl Dialog for Args {
    fn confirm(&self, context: &Context, _plan: &Plan, _facts: &AllFacts) -> Result<()> {
        context.ui.confirm("Skip this request permanently?")
    }
}
