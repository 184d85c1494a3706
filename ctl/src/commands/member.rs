//! `paxosctl member`: one change of the membership or the cluster settings, which is a log entry.

mod lead;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use api::messages::{Command, Verb};
use deploy::discovery::facts::AllFacts;
use deploy::plan::cluster_settings::ClusterSettings;
use deploy::plan::guard::{self, Redundancy};
use deploy::plan::member::DepartingMember;
use deploy::plan::{DesiredState, MemberChange, Operation, Plan};
use deploy::remote::fleet::Fleet;
use deploy::remote::ssh::quote;
use hosts::{Host, Inventory, SshAddress};
use serde_json::json;

use super::monitor;
use crate::apply::{self, LockWait, apply};
use crate::cli;
use crate::cluster;
use crate::error::{Error, Kind, Result};
use crate::files;
use crate::job::Context;

/// Change the membership, leader or cluster settings of a running cluster.
///
/// `paxosctl up` makes all changes of the membership that the inventory asks for. These commands
/// make a single one. `paxosctl status -o wide` shows the current members and settings.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    #[command(flatten)]
    Change(Change),
    Lead(lead::Args),
}

#[derive(Debug, clap::Subcommand)]
enum Change {
    /// Add a host from the inventory to the cluster.
    ///
    /// Installs the node, adds it as a learner (a non-voting member), and waits for it to catch up.
    /// The node is then promoted to voter, unless the inventory sets `role = "learner"`. If the
    /// command is interrupted, run it again to resume.
    Add(NewMember),
    /// Promote a learner to voter.
    ///
    /// The host must have `role = "voter"` in the inventory.
    Promote(NewMember),
    /// Permanently remove a member from the cluster.
    ///
    /// The removed node shuts down automatically. You can remove a member even if its host is dead.
    /// Afterwards, the command comments out its `[[host]]` entry in the inventory.
    Remove {
        /// Name of the member.
        #[arg(value_name = "NODE")]
        name: String,
        #[command(flatten)]
        lock: LockWait,
    },
    /// Replace a member, for example after losing its host.
    ///
    /// The new host must be in the inventory, and its ssh key
    /// must be known (`check --trust -n NODE`). It can be the same machine as the old host if the
    /// old data has been moved away. Afterwards, the command comments out the old `[[host]]` entry
    /// in the inventory.
    Replace {
        /// Name of the member to remove.
        #[arg(value_name = "OLD")]
        old: String,
        #[command(flatten)]
        new: NewMember,
    },
    /// Rebuild a lost or corrupt disk from the other nodes.
    ///
    /// The host keeps its name and address. The command gives it a new id, and
    /// moves the old data to a `replaced-TIME` directory. If the command is interrupted, run it
    /// again.
    Rebuild(NewMember),
    /// Change the lease settings of all members.
    ///
    /// These settings matter only with `reads = "lease"`. They are stored in the replicated log. The
    /// values in the nodes' settings files apply only when a new cluster is created. The leader
    /// rejects a lease that is incompatible with the election timeouts.
    #[command(group = clap::ArgGroup::new("setting").required(true).multiple(true))]
    Settings {
        /// Lease duration in milliseconds. While it holds a lease, the leader serves reads without
        /// contacting the other nodes.
        #[arg(long, value_name = "N", group = "setting", value_parser = clap::value_parser!(u64).range(10..=10_000))]
        lease_ms: Option<u64>,
        /// Maximum difference in rate between any two clocks, in percent. Use at least 20 if NTP
        /// adjusts the clocks.
        #[arg(long, value_name = "N", group = "setting", value_parser = clap::value_parser!(u32).range(1..=50))]
        drift_percent: Option<u32>,
        #[command(flatten)]
        lock: LockWait,
    },
}

#[derive(Debug, clap::Args)]
struct NewMember {
    /// Name of the host in the inventory.
    #[arg(value_name = "NODE")]
    name: String,
    /// Maximum time for the new node to copy the cluster's data.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = cli::duration)]
    catch_up: Duration,
    #[command(flatten)]
    lock: LockWait,
}

pub async fn run(args: Args, context: &Context) -> Result<()> {
    cluster::ensure_no_selection(
        context,
        "`member` takes the node as an argument, not from -n or -l",
    )?;
    match args.action {
        Action::Lead(args) => lead::run(args, context).await,
        Action::Change(change) => run_change(&change, context).await,
    }
}

struct MemberCommand<'a> {
    action: &'a Change,
    command: Command,
    /// The node being added, promoted or removed. For `replace`, this is the new node. Empty if
    /// only settings change.
    node: &'a str,
}

/// Changes the membership or the cluster settings, and reports the resulting redundancy. After a
/// removal, also removes the host from the inventory.
async fn run_change(action: &Change, context: &Context) -> Result<()> {
    let (node, catch_up_timeout, lock) = match action {
        Change::Add(new)
        | Change::Promote(new)
        | Change::Rebuild(new)
        | Change::Replace { new, .. } => (new.name.as_str(), new.catch_up, &new.lock),
        Change::Remove { name, lock } => (name.as_str(), Duration::ZERO, lock),
        Change::Settings { lock, .. } => ("", Duration::ZERO, lock),
    };
    let (member_change, command) = action.describe(node);
    let inventory = match action {
        // The inventory still has the departing host, so its warnings count one voter too many.
        Change::Replace { .. } => cluster::load_inventory_quietly(context)?,
        _ => cluster::load_inventory(context)?,
    };
    cluster::show_insecure(context, &inventory);
    let releases = match action {
        Change::Remove { .. } | Change::Settings { .. } => BTreeMap::new(),
        _ => deploy::artifacts::release::find(&inventory.cluster.binary)?,
    };
    let (mut inventory, mut fleet) = cluster::connect_to_change(context, &inventory).await;
    if let Change::Rebuild(_) = action {
        deploy::driver::renew_id(&mut inventory, &mut fleet, node).await?;
    }
    // An unreachable host is only a warning, because `remove` and `replace` must work even if the
    // departing member's host is dead.
    let joining = if matches!(action, Change::Remove { .. }) { None } else { Some(node) };
    let skipped = fleet.unreachable.iter().filter(|error| error.host.as_deref() != joining);
    context.ui.warn_all(skipped.map(|error| error.message().and("; skipping this host")));
    let desired = DesiredState { inventory: &inventory, releases: &releases, fresh_uuid: "" };
    let change = MemberCommand { action, command, node };
    let leaving = match action {
        Change::Remove { name, .. } | Change::Replace { old: name, .. } => Some(name),
        _ => None,
    };
    let hosts = inventory.all_hosts().collect();
    let request = apply::request(context, Operation::Member(member_change), desired, hosts);
    let mut options = apply::options(context, &inventory, lock, &change.command);
    (options.resume, options.catch_up_timeout) =
        (Some(change.command.clone().into()), catch_up_timeout);
    let applied = apply(context, &request, &fleet, options, &change).await;
    let mut applied = applied.map_err(|error| match leaving {
        // A failed login to the new host has nothing to do with the departing one.
        _ if error.login.is_some() && error.host.as_deref() == joining => error,
        Some(name) if !matches!(error.kind, Kind::Usage | Kind::Guard | Kind::Lock) => error
            .and_hint(format!(
                "if the failure is caused by the host of {name}, delete its [[host]] from the \
                 inventory first, because paxosctl trusts every host listed there"
            )),
        _ => error,
    })?;
    let is_dry_run = applied.audit_id.is_none() && !applied.plan.is_empty();
    let redundancy = if is_dry_run { None } else { Some(guard::redundancy(&fleet).await) };
    monitor::update_scrape_targets(&inventory, &fleet, context).await;
    applied.tolerate_failures(context);
    let departed = applied.plan.change.as_ref().and_then(|change| change.leaves.as_ref());
    if let Some(redundancy) = redundancy.as_ref().filter(|_| !context.is_json()) {
        context.ui.data(change.describe_redundancy(redundancy));
    }
    let mut is_inventory_changed = false;
    if let Some(departed) = departed
        && let Some(name) = leaving
        && !context.global.dry_run
    {
        let is_name_reused = matches!(action, Change::Replace { .. }) && name == node;
        is_inventory_changed =
            finish_removal(context, &inventory, &fleet, departed, name, is_name_reused).await?;
    }
    let result_fields =
        json!({ "redundancy": redundancy, "inventory_changed": is_inventory_changed });
    applied.report(context, change.command.clone(), result_fields);
    if !is_dry_run && !context.is_json() {
        // Only `add` can be undone. A removed member can never return, and a voter never becomes a
        // learner again.
        let has_added = matches!(change.action, Change::Add(_));
        context.suggest_next(has_added.then(|| Verb::MemberRemove.with(node)));
    }
    Ok(())
}

/// Verifies that a member has left, and removes its host from the inventory. Returns true if that
/// changed the file. `requested_name` comes from the command line, and `departed` from a node.
async fn finish_removal(
    context: &Context,
    inventory: &Inventory,
    fleet: &Fleet,
    departed: &DepartingMember,
    requested_name: &str,
    is_name_reused: bool,
) -> Result<bool> {
    let DepartingMember { name, id, .. } = departed;
    // Verify the removal, because a compromised host could falsely claim that it was removed,
    // possibly under a made-up id. Query only the other hosts, and check that the host's
    // inventory id has also left the membership. The exception is `member replace n1 n1`, where
    // the listed id belongs to the new member.
    let listed_host = inventory.host(requested_name).filter(|_| !is_name_reused);
    let removed_ids = [*id, listed_host.map_or(*id, |host| host.id)];
    let others =
        deploy::discovery::cluster_state::read_some(fleet, |host| !removed_ids.contains(&host.id))
            .await;
    if others
        .configuration()
        .is_some_and(|it| removed_ids.iter().any(|id| it.member(*id).is_some()))
    {
        return Err(Error::new(Kind::Partly, format!("cannot confirm the removal of {name}"))
            .because(format!("the other nodes still list {name} as a member"))
            .hint(format!(
                "delete the [[host]] of {name} from the inventory, because this host may be \
                 reporting false information. Then run the command again"
            )));
    }
    context.ui.say(format!("{name} is no longer a member, and its id {id} will never be reused"));
    let is_listed = listed_host.is_some_and(|host| host.id == *id);
    let is_inventory_changed =
        remove_from_inventory(context, &inventory.origin, requested_name, *id, is_listed);
    if let Some(old) = listed_host {
        suggest_cleanup(context, inventory, old);
    }
    if !others.is_removal_persisted(*id) {
        context.ui.warn(format!(
            "a member that missed the removal still trusts the key of {name}. If this key may \
             have been stolen, restrict the peer ports to current members until all of them \
             have caught up"
        ));
    }
    Ok(is_inventory_changed)
}

impl Change {
    /// Returns the change for the planner, and the command that requests it.
    fn describe<'a>(&'a self, node: &'a str) -> (MemberChange<'a>, Command) {
        match self {
            Change::Add(_) => (MemberChange::Add(node), Verb::MemberAdd.with(node)),
            Change::Promote(_) => (MemberChange::Promote(node), Verb::MemberPromote.with(node)),
            Change::Rebuild(_) => (MemberChange::Rebuild(node), Verb::MemberRebuild.with(node)),
            Change::Remove { .. } => (MemberChange::Remove(node), Verb::MemberRemove.with(node)),
            Change::Replace { old, .. } => {
                (MemberChange::Replace { old, new: node }, Verb::MemberReplace.with(old).with(node))
            }
            &Change::Settings { lease_ms, drift_percent, .. } => {
                let settings = ClusterSettings { lease_ms, drift_percent };
                let command = Verb::MemberSettings.with(settings.flags().join(" "));
                (MemberChange::Settings(settings), command)
            }
        }
    }
}

impl apply::Dialog for MemberCommand<'_> {
    /// Prompts for confirmation. If a member is leaving, the prompt names it.
    fn confirm(&self, context: &Context, plan: &Plan, _facts: &AllFacts) -> Result<()> {
        let cluster = &plan.cluster;
        let departing = plan.change.as_ref().and_then(|change| change.leaves.as_ref());
        context.ui.confirm(&match (self.action, departing) {
            (Change::Remove { .. }, Some(DepartingMember { name, id, .. })) => {
                format!("Remove {name} (id {id}) from cluster {cluster} permanently?")
            }
            (Change::Replace { .. }, Some(DepartingMember { name, id, .. })) => format!(
                "Replace {name} (id {id}) of cluster {cluster} with {}? Id {id} can never be used \
                 again.",
                self.node
            ),
            (Change::Rebuild(_), Some(DepartingMember { name, id, .. })) => format!(
                "Id {id} can never be used again, so first check that the disk of {name} is \
                 mounted. Rebuild {name} of cluster {cluster}?"
            ),
            _ => format!("Execute this plan for cluster {cluster}?"),
        })
    }
}

impl MemberCommand<'_> {
    /// Describes how many voters the cluster can still lose, for example `redundancy restored: 3 of
    /// 3 voters caught up, can lose 1 more`.
    fn describe_redundancy(&self, redundancy: &Redundancy) -> String {
        let Redundancy { caught_up, voters, missing, .. } = redundancy;
        let restored = match self.action {
            Change::Replace { .. } | Change::Rebuild(_) if caught_up == voters => " restored",
            _ => "",
        };
        let headroom = redundancy.headroom();
        let missing: String =
            missing.iter().map(|(name, state)| format!("; {name} {state}")).collect();
        format!(
            "redundancy{restored}: {caught_up} of {voters} voters caught up, can lose {headroom} \
             more{missing}"
        )
    }
}

/// Says how to delete what a removed member has left on its host, unless a member now uses these
/// directories.
pub(super) fn suggest_cleanup(context: &Context, inventory: &Inventory, old: &Host) {
    let others = || inventory.hosts.iter().filter(|host| host.id != old.id);
    if others().any(|host| host.shares_machine_with(old) && host.data_dir == old.data_dir) {
        return;
    }
    let defaults = &inventory.default_gateway.ssh;
    let user = old.ssh.user.as_deref().filter(|_| old.ssh.user != defaults.user);
    let port = old.ssh.port.filter(|_| old.ssh.port != defaults.port);
    let login = SshAddress { user, address: &old.address, port }.to_string();
    let mut command = Verb::Destroy.with(format!("--removed {}", quote(&login)));
    if others().any(|host| (&host.deploy_dir, &host.data_dir) != (&old.deploy_dir, &old.data_dir)) {
        let (deploy_dir, data_dir) = (old.deploy_dir.display(), old.data_dir.display());
        command = command.with(format!("--deploy-dir {deploy_dir} --data-dir {data_dir}"));
    }
    context.ui.say(format!(
        "the host of {} still has the data and the cluster's keys. To delete them: {} {command}",
        old.name, context.ui.paxosctl
    ));
}

/// Removes a departed member's host from the inventory, because `paxosctl` trusts every host listed
/// there. Returns true if the file was changed, and prints a warning otherwise. `id` comes from an
/// untrusted node, so the host is removed only if it `is_listed` under `name`, which comes from the
/// command line.
fn remove_from_inventory(
    context: &Context,
    origin: &str,
    name: &str,
    id: u32,
    is_listed: bool,
) -> bool {
    let path = context.global.inventory.as_path();
    let edit = || -> Result<(), Box<dyn std::error::Error>> {
        if path == Path::new("-") {
            return Err("the inventory was read from stdin".into());
        }
        // Reload the file, because the user may have edited it while the command was running.
        let inventory = hosts::load(path)?;
        if !is_listed || inventory.host(name).is_none() {
            return Err(format!("it has no host with the name {name} and id {id}").into());
        }
        let text = hosts::edit::remove_host(&inventory.text, name)?;
        hosts::parse(&text, origin, path.parent().unwrap_or(Path::new(".")))?;
        Ok(files::write_atomically(path, text)?)
    };
    let edited = edit();
    match &edited {
        Ok(()) => context.ui.say(format!(
            "commented out the [[host]] of {name} in {origin}; `paxosctl up` updates the copies on \
             the hosts"
        )),
        Err(error) => context.ui.warn(format!(
            "{origin} was not changed: {error}. If the removed host is still listed, delete its \
             [[host]] now, because paxosctl trusts every host in the inventory"
        )),
    }
    edited.is_ok()
}
