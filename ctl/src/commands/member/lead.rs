use api::messages::Verb;
use api::status::NodeStatus;
use deploy::discovery::cluster_state;
use deploy::manage::admin::{Transfer, transfer_leadership};
use deploy::remote::fleet::Fleet;
use hosts::Inventory;
use serde_json::json;

use crate::apply::LockWait;
use crate::cluster;
use crate::error::{Error, Kind, Result};
use crate::job::{self, Context};

/// Transfer leadership to another node.
///
/// The new leader must be a voter that has caught up. Otherwise, the leader does not change. The
/// command does not ask for confirmation.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the new leader [default: the most up-to-date voter].
    #[arg(value_name = "NODE")]
    to: Option<String>,
    #[command(flatten)]
    lock: LockWait,
}

/// Transfers leadership under the operator lock, unless the requested node is already the leader.
pub async fn run(args: Args, context: &Context) -> Result<()> {
    let action = "transfer leadership";
    let inventory = cluster::load_inventory_quietly(context)?;
    let (inventory, fleet) = cluster::connect_and_identify(context, &inventory).await;
    let (facts, _) = deploy::discovery::facts::survey(&fleet).await;
    context.ui.warn_all(deploy::plan::warnings(&inventory, &facts));
    let cluster = cluster_state::read(&fleet).await;
    let Some((_, leader_status)) = cluster.leader() else {
        return Err(cluster.no_leader(action));
    };
    let configuration = &leader_status.configuration;
    let from = configuration.name_of(leader_status.id);
    let to =
        args.to.as_deref().map(|name| voter_id(name, &inventory, leader_status)).transpose()?;
    if to == Some(leader_status.id) {
        context.ui.say(format!("{from} is already the leader"));
        report(context, &Transfer { from: from.clone(), to: from, took_ms: None }, None);
        return Ok(());
    }
    if to.is_none() && configuration.voters().count() < 2 {
        return Err(Error::new(Kind::Guard, format!("cannot {action}"))
            .on(from)
            .because("there is only one voter, so no other node can become the leader")
            .hint("`paxosctl member add NODE` adds a voter"));
    }
    if context.global.dry_run {
        let to = to
            .map_or_else(|| "the most up-to-date voter".to_owned(), |to| configuration.name_of(to));
        context.ui.data(format!("{from} would transfer leadership to {to}"));
        return Ok(());
    }
    let command = match to {
        Some(to) => format!("member lead {}", configuration.name_of(to)),
        None => "member lead".to_owned(),
    };
    let progress = job::progress(context);
    let transfer = async |fleet: &Fleet| transfer_leadership(fleet, to, None).await;
    let (audit_id, transfer) =
        args.lock.run_with_lock(context, &inventory, &fleet, &command, &progress, transfer).await?;
    report(context, &transfer, Some(&audit_id));
    Ok(())
}

/// Returns the id of a voter. `name` is its name in the cluster or in the inventory.
fn voter_id(name: &str, inventory: &Inventory, status: &NodeStatus) -> Result<u32> {
    let configuration = &status.configuration;
    let id_in_cluster =
        configuration.members.iter().find(|member| member.name == name).map(|m| m.id);
    let id = id_in_cluster.or_else(|| inventory.host(name).map(|host| host.id));
    if let Some(id) = id.filter(|id| configuration.is_voter(*id)) {
        return Ok(id);
    }
    let voters: Vec<&str> = configuration.voters().map(|member| member.name.as_str()).collect();
    let why = match id {
        Some(id) if configuration.member(id).is_some() => {
            "the node is a learner and cannot become the leader"
        }
        Some(_) => "the node is not a member of the cluster",
        None => "neither the cluster nor the inventory has a node with this name",
    };
    Err(Error::usage("cannot transfer leadership")
        .on(name)
        .because(why)
        .hint(format!("the voters are {}", voters.join(", "))))
}

/// Prints the result. `audit_id` is `None` if the node was already the leader.
fn report(context: &Context, transfer: &Transfer, audit_id: Option<&str>) {
    let Transfer { from, to, took_ms } = transfer;
    if audit_id.is_some() && !context.is_json() {
        let took = took_ms.map_or_else(String::new, |ms| format!(" within {ms} ms"));
        context.ui.data(format!("{from} transferred leadership to {to}{took}"));
    }
    let result_fields = json!({ "from": from, "leader": to, "took_ms": took_ms });
    if context.report("member lead", audit_id, result_fields) {
        context.suggest_next(Some(Verb::MemberLead.with(from)));
    }
}
