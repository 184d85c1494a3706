//! The replicated log, not the inventory, defines the members of a running cluster. So every change
//! here is an entry in the log, and `up` never adds or removes a member.

mod lead;
mod rebuild;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use api::messages::{Command, Verb};
use deploy::execute::run::Run;
use deploy::learn::facts::AllFacts;
use deploy::plan::cluster_settings::ClusterSettings;
use deploy::plan::guard::{self, Redundancy};
use deploy::plan::member::DepartingMember;
use deploy::plan::{DesiredState, MemberChange, Operation, Plan};
use serde_json::json;

use super::monitor;
use crate::apply::{self, LockWait, apply};
use crate::cli;
use crate::cluster;
use crate::error::{Error, Kind, Result};
use crate::files;
use crate::job::Context;

/// Change the members of the running cluster, its leader, or its shared settings.
///
/// `paxosctl status -o wide` shows the members and the settings.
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
    /// Add a host of the inventory to the cluster.
    ///
    /// `member add` installs the node, adds it as a learner, and waits until it has caught up. Then
    /// it makes the node a voter, unless the inventory says `role = "learner"`. After an
    /// interruption, run the same command again to continue.
    Add(NewMember),
    /// Make a learner a voter.
    ///
    /// The inventory must say `role = "voter"` for it.
    Promote(NewMember),
    /// Remove a member from the cluster permanently.
    ///
    /// The removed node stops by itself. A member can also be removed if its host is dead. At the end,
    /// the command turns its `[[host]]` in the inventory into a comment.
    Remove {
        /// Name of the member.
        #[arg(value_name = "NODE")]
        name: String,
        #[command(flatten)]
        lock: LockWait,
    },
    /// Replace a member, for example after its host was lost.
    ///
    /// The new host must be in the inventory, with an id that was never used. It may be the same
    /// machine as the old host, if the old data was moved away. At the end, the command turns the
    /// old `[[host]]` in the inventory into a comment.
    Replace {
        /// Name of the member to remove.
        #[arg(value_name = "OLD")]
        old: String,
        #[command(flatten)]
        new: NewMember,
    },
    /// Refill a lost or damaged disk from the other nodes.
    ///
    /// The host keeps its name and its address. The command writes a new id for it into the inventory, and
    /// moves the old data into a folder `replaced-TIME`. After an interruption, run it again.
    Rebuild(NewMember),
    /// Change the leases of all members.
    ///
    /// These settings are in the replicated log. The settings in the files of the nodes are used
    /// only when a new cluster starts. The leader refuses a lease that does not fit the election
    /// timeouts.
    #[command(group = clap::ArgGroup::new("setting").required(true).multiple(true))]
    Settings {
        /// Length of the leases in milliseconds. While it has a lease, the leader answers reads
        /// without asking the other nodes.
        #[arg(long, value_name = "N", group = "setting", value_parser = clap::value_parser!(u64).range(10..=10_000))]
        lease_ms: Option<u64>,
        /// Maximum difference between the speeds of two clocks, in percent. Use at least 20 if NTP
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
    /// Maximum time to copy the data of the cluster to the new node.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = cli::duration)]
    catch_up: Duration,
    #[command(flatten)]
    lock: LockWait,
}

pub async fn run(args: Args, context: &Context) -> Result<()> {
    cluster::refuse_selection(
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
    /// The node that is added, promoted or removed. For `replace`, this is the new node. Empty if
    /// only settings change.
    node: &'a str,
    catch_up_within: Duration,
    edit: Option<rebuild::Edit>,
}

/// Changes the members or their shared settings, and reports the redundancy. After a removal, takes the host
/// out of the inventory.
async fn run_change(action: &Change, context: &Context) -> Result<()> {
    let unchanged = ClusterSettings::default();
    let (node, catch_up_within, lock, settings) = match action {
        Change::Add(new)
        | Change::Promote(new)
        | Change::Rebuild(new)
        | Change::Replace { new, .. } => (new.name.as_str(), new.catch_up, &new.lock, unchanged),
        Change::Remove { name, lock } => (name.as_str(), Duration::ZERO, lock, unchanged),
        &Change::Settings { lease_ms, drift_percent, ref lock } => {
            let settings = ClusterSettings { lease_ms, drift_percent };
            ("", Duration::ZERO, lock, settings)
        }
    };
    let (wanted, command) = match action {
        Change::Add(_) => (MemberChange::Add(node), Verb::MemberAdd.with(node)),
        Change::Promote(_) => (MemberChange::Promote(node), Verb::MemberPromote.with(node)),
        Change::Rebuild(_) => (MemberChange::Rebuild(node), Verb::MemberRebuild.with(node)),
        Change::Remove { .. } => (MemberChange::Remove(node), Verb::MemberRemove.with(node)),
        Change::Replace { old, .. } => {
            (MemberChange::Replace { old, new: node }, Verb::MemberReplace.with(old).with(node))
        }
        Change::Settings { .. } => (
            MemberChange::Settings(settings),
            Verb::MemberSettings.with(settings.flags().join(" ")),
        ),
    };
    let inventory = cluster::load_inventory(context)?;
    cluster::show_insecure(context, &inventory);
    let releases = match action {
        Change::Remove { .. } | Change::Settings { .. } => BTreeMap::new(),
        _ => deploy::artifacts::release::find(&inventory.cluster.binary)?,
    };
    let (inventory, edit) = match action {
        Change::Rebuild(_) => rebuild::with_new_id(context, inventory, node).await?,
        _ => (inventory, None),
    };
    let fleet = cluster::connect_to_change(context, &inventory).await;
    // An unreachable host is only a warning, because `remove` and `replace` must also work if the
    // host of the removed member is dead.
    let joining = if matches!(action, Change::Remove { .. }) { None } else { Some(node) };
    let skipped = fleet.unasked.iter().filter(|error| error.host.as_deref() != joining);
    context.ui.warn_all(skipped.map(|error| error.message().and("; skipping this host")));
    let desired = DesiredState { inventory: &inventory, releases: &releases, fresh_uuid: "" };
    let change = MemberCommand { action, command, node, catch_up_within, edit };
    let leaving = match action {
        Change::Remove { name, .. } | Change::Replace { old: name, .. } => Some(name),
        _ => None,
    };
    let request = apply::request(
        context,
        Operation::Member(wanted),
        desired,
        inventory.all_hosts().collect(),
    );
    let applied =
        apply(context, &request, &fleet, lock, &change.command.to_string(), &change).await;
    let mut applied = applied.map_err(|error| match leaving {
        Some(name) if !matches!(error.kind, Kind::Usage | Kind::Guard | Kind::Lock) => {
            error.and_hint(format!(
                "if the host of {name} makes this command fail, delete its [[host]] from the inventory \
                 first, because paxosctl trusts every host there"
            ))
        }
        _ => error,
    })?;
    let is_dry_run = applied.audit_id.is_none() && !applied.plan.is_empty();
    let redundancy = if is_dry_run { None } else { Some(guard::redundancy(&fleet).await) };
    monitor::follow_members(&inventory, &fleet, context).await;
    applied.tolerate_failures(context);
    let departed = applied.plan.change.as_ref().and_then(|change| change.leaves.as_ref());
    if let Some(redundancy) = redundancy.as_ref().filter(|_| !context.json()) {
        context.ui.data(change.redundancy_in_words(redundancy));
    }
    let mut is_inventory_changed = change.edit.is_some() && applied.audit_id.is_some();
    if let Some(DepartingMember { name, id, .. }) = departed
        && let Some(typed_name) = leaving
        && !context.global.dry_run
    {
        // A hostile host could pretend that it was removed, also under an invented id. So ask only the
        // other hosts, and also check the id that the inventory has for this name. After
        // `member replace n1 n1`, that id belongs to the new member, so it must stay.
        let is_name_reused = matches!(action, Change::Replace { .. }) && typed_name == node;
        let listed_host = inventory.host(typed_name).filter(|_| !is_name_reused);
        let removed_ids = [*id, listed_host.map_or(*id, |host| host.id)];
        let others =
            deploy::learn::cluster_state::read_some(&fleet, |host| !removed_ids.contains(&host.id))
                .await;
        if others
            .configuration()
            .is_some_and(|it| removed_ids.iter().any(|id| it.member(*id).is_some()))
        {
            return Err(Error::new(Kind::Partly, format!("cannot confirm the removal of {name}"))
                .because(format!("the other nodes still list {name} as a member"))
                .hint(format!(
                    "delete the [[host]] of {name} from the inventory, because this host may lie. \
                     Then run the command again"
                )));
        }
        context
            .ui
            .say(format!("{name} is no longer a member, and its id {id} is never used again"));
        is_inventory_changed = forget_host(context, &inventory.origin, typed_name, *id);
        if !others.all_know_removal_of(*id) {
            context.ui.warn(format!(
                "a member that has missed the removal still trusts the key of {name}. If this key may \
                 be stolen, let only members reach the peer ports until all members have caught up"
            ));
        }
    }
    let result_fields =
        json!({ "redundancy": redundancy, "inventory_changed": is_inventory_changed });
    applied.report(context, change.command.clone(), result_fields);
    if !is_dry_run && !context.json() {
        // Only `add` can be undone. A removed member can never return, and a voter never becomes a
        // learner again.
        let has_added = matches!(change.action, Change::Add(_));
        context.say_next(has_added.then(|| Verb::MemberRemove.with(node)));
    }
    Ok(())
}

impl apply::Change for MemberCommand<'_> {
    /// Asks before the change. If a member leaves, the question names it.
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
                "Id {id} can never be used again, so check first that the disk of {name} is mounted. Rebuild \
                 {name} of cluster {cluster}?"
            ),
            _ => format!("Execute this plan for cluster {cluster}?"),
        })
    }

    async fn execute(&self, mut run: Run<'_>) -> Result<()> {
        run.catch_up_within = self.catch_up_within;
        run.resume = self.command.clone().into();
        if let Some(edit) = &self.edit {
            edit.save(&run, self.node)?;
        }
        run.execute().await
    }
}

impl MemberCommand<'_> {
    /// Describes how many voters the cluster can still lose, for example `redundancy restored: 3 of
    /// 3 voters caught up, can lose 1 more`.
    fn redundancy_in_words(&self, redundancy: &Redundancy) -> String {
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

/// Takes the host of a removed member out of the inventory, because `paxosctl` trusts every host there.
/// Returns true if the file was changed, and warns in every other case. `name` is from the command line.
/// `id` is from a node, which may lie, so both must match.
fn forget_host(context: &Context, origin: &str, name: &str, id: u32) -> bool {
    let path = context.global.inventory.as_path();
    let edit = || -> Result<(), Box<dyn std::error::Error>> {
        if path == Path::new("-") {
            return Err("the inventory comes from stdin".into());
        }
        // Read the file again, because the user may have edited it while the command ran.
        let inventory = hosts::load(path)?;
        if inventory.host(name).is_none_or(|host| host.id != id) {
            return Err(format!("it has no host with the name {name} and id {id}").into());
        }
        let text = hosts::edit::remove_host(&inventory.text, name)?;
        hosts::parse(&text, origin, path.parent().unwrap_or(Path::new(".")))?;
        Ok(files::write_atomically(path, text)?)
    };
    let edited = edit();
    match &edited {
        Ok(()) => context.ui.say(format!(
            "turned the [[host]] of {name} in {origin} into a comment; `paxosctl up` updates the \
             copies on the hosts"
        )),
        Err(error) => context.ui.warn(format!(
            "{origin} was not changed: {error}. If the removed host is still there, delete its \
             [[host]] now, because paxosctl trusts every host of the inventory"
        )),
    }
    edited.is_ok()
}
