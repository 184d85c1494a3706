//! `paxosctl destroy --removed`: deletes what a removed member has left on its host.

use api::messages::Verb;
use deploy::discovery::cluster_state;
use deploy::discovery::facts::{self, AllFacts};
use deploy::plan::{DesiredState, Operation, Plan};
use hosts::{Host, Inventory, SshAddress};
use serde_json::Value;

use super::Args;
use crate::apply::{self, Dialog, apply};
use crate::cluster;
use crate::error::{Error, Kind, Result};
use crate::job::Context;

struct Wipe<'a> {
    args: &'a Args,
    host: &'a Host,
}

pub(super) async fn run(
    input: &str,
    args: &Args,
    inventory: &Inventory,
    context: &Context,
) -> Result<()> {
    cluster::ensure_no_selection(
        context,
        "--removed cannot be combined with other host selections",
    )?;
    let SshAddress { user, address, port } = cluster::parse_ssh_address(input)?;
    let mut host = Host {
        name: address.to_owned(),
        address: address.to_owned(),
        advertise: address.to_owned(),
        ssh: inventory.default_gateway.ssh.clone(),
        ..inventory.hosts[0].clone()
    };
    host.ssh.user = user.map(str::to_owned).or(host.ssh.user);
    host.ssh.port = port.or(host.ssh.port);
    host.deploy_dir = args.deploy_dir.clone().unwrap_or(host.deploy_dir);
    host.data_dir = args.data_dir.clone().unwrap_or(host.data_dir);
    host.id = removed_member_id(&host, inventory, context).await?;

    let alone = Inventory { hosts: vec![host], services: Vec::new(), ..inventory.clone() };
    let (host, desired) = (&alone.hosts[0], DesiredState::without_release(&alone));
    let request = apply::request(context, Operation::Destroy, desired, vec![host]);
    let fleet = cluster::connect_all(context, &alone).await;
    let options = apply::options(context, &alone, &args.lock, "destroy --removed");
    let applied = apply(context, &request, &fleet, options, &Wipe { args, host }).await?;
    applied.report(context, Verb::Destroy.with("--removed"), Value::Null);
    applied.into_result()
}

/// Returns the id of the node on `host`. Fails unless the leader confirms that it belonged to this
/// cluster and no longer does.
async fn removed_member_id(host: &Host, inventory: &Inventory, context: &Context) -> Result<u32> {
    let found = facts::survey_all(&cluster::connect(context, inventory, &[host]).await).await?;
    let refuse = |cause: String| {
        Err(Error::new(Kind::Guard, "cannot delete this node's data")
            .on(&*host.name)
            .because(cause))
    };
    let Some(identity) = found[&host.id].data_dir.identity() else {
        let (deploy_dir, data_dir) = (host.deploy_dir.display(), host.data_dir.display());
        return refuse(format!(
            "no node is installed in {deploy_dir} with its data in {data_dir}. If another node has \
             used this machine since, look in {data_dir} yourself"
        ));
    };
    let nodes = cluster_state::read(&cluster::connect_all(context, inventory).await).await;
    let Some((_, leader)) = nodes.leader() else {
        return refuse("the cluster has no leader, so it may still need this data".to_owned());
    };
    let id = identity.id;
    if leader.cluster_uuid.replace('-', "") != identity.cluster_uuid.replace('-', "") {
        return refuse("it belongs to another cluster".to_owned());
    }
    let is_listed = inventory.hosts.iter().any(|host| host.declared_id == Some(id));
    if leader.configuration.member(id).is_some() || is_listed {
        return refuse(format!("its id {id} is still a member, or still in the inventory"));
    }
    Ok(id)
}

impl Dialog for Wipe<'_> {
    fn confirm(&self, context: &Context, plan: &Plan, _: &AllFacts) -> Result<()> {
        if self.args.yes_destroy.as_ref() == Some(&plan.cluster) {
            return Ok(());
        }
        let Host { id, address, data_dir, .. } = self.host;
        let question =
            format!("Delete node {id} and its data in {} on {address}?", data_dir.display());
        context.ui.confirm_phrase(&question, "delete", &format!("--yes-destroy {}", plan.cluster))
    }
}
