mod authority;
mod finish;
mod saved;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use api::messages::{Command, Verb};
use deploy::discovery::facts::AllFacts;
use deploy::driver;
use deploy::plan::{DesiredState, HostPlan, Operation, Plan, Step};
use hosts::Inventory;
use serde_json::{Value, json};

use crate::apply::{self, Dialog, apply, confirm_restarts};
use crate::cluster;
use crate::cluster::created;
use crate::commands::{member, monitor, start, status, user};
use crate::error::{Error, Result};
use crate::job::Context;

/// Deploy or upgrade the cluster to match the inventory.
///
/// Only the missing steps are executed, so a second run changes nothing. If running nodes must be
/// restarted, they restart one at a time, leader last, and the cluster keeps its quorum.
///
/// Hosts that are new in the inventory join the cluster, and members that have left it are removed
/// (--allow remove-member). Declared users are added, changed and removed. If members or users still
/// differ afterwards, the exit code is 9.
///
/// The plan also covers the gateways and the monitor. Nothing changes until you have accepted
/// all its risks. Gateways are deployed after the nodes, in growing waves. An old gateway process keeps serving its
/// clients until they disconnect. If that is not possible, the command asks for confirmation
/// (--allow disconnect). If some of these hosts fail, or a gateway's upgrade is postponed, the
/// others are still deployed, and the exit code is 9.
///
/// The command ends with the verdict of `status`. Use -v to see every step.
///
/// To try a change on one node first, select it with -n. Then run `up` again for the rest.
///
/// After an upgrade, Redis commands behave as before and `rollback` still works. `up --finish`
/// enables the new behavior.
///
/// The plan lists every settings change. Even with --yes, the command asks before it locks clients
/// out, installs an older release, weakens security, disables backups, or undoes a `rollback`, a `stop -n` or another
/// operator's last change. It also asks before it uses storage that does not survive a reboot, or
/// creates an empty cluster in place of a lost one. In scripts, accept these risks with --allow.
///
/// With --dry-run, the command only shows its plan. Hosts that cannot be reached or read are
/// omitted from that plan, and the exit code is then 9.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    options: start::Options,
    /// Maximum time for a new member to copy the cluster's data.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = crate::cli::duration)]
    catch_up: Duration,
    /// Execute exactly the plan saved by `up --dry-run --out FILE`. Does nothing if the inventory
    /// or a host has changed since then.
    #[arg(long, value_name = "FILE")]
    plan: Option<PathBuf>,
    /// With --dry-run: save the plan to a file, for `up --plan FILE`.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// With --dry-run: exit with code 10 if the cluster differs from the inventory.
    #[arg(long)]
    detailed_exitcode: bool,
    /// Only renew certificates and apply access and backup settings. Each node keeps its release
    /// and its other settings, and stopped nodes stay down.
    #[arg(long, conflicts_with_all = ["plan", "out", "new_ca"])]
    no_restart: bool,
    /// Only create a new CA for TLS: on the hosts, or in the two new files that `tls.ca` and
    /// `tls.ca_key` specify in the inventory. The next `up` installs its certificates. Use this if
    /// the CA key was lost or stolen, or if a host was compromised.
    #[arg(long, conflicts_with_all = ["plan", "out"])]
    new_ca: bool,
    /// Only finalize an upgrade: enable the new behavior of the release that all nodes are running.
    /// You cannot roll back to the previous release afterwards.
    #[arg(long, conflicts_with_all = ["plan", "out", "new_ca", "no_restart", "skip_unreachable", "settle"])]
    finish: bool,
    /// Omit the verdict and the next steps. `make ssh_up` prints its own.
    #[arg(long, hide = true)]
    no_summary: bool,
}

const HAS_CHANGES: u8 = 10;

struct Up<'a> {
    inventory: &'a Inventory,
}

/// Runs `paxosctl up` in the mode that its options select.
pub async fn run(args: Args, context: &Context) -> Result<ExitCode> {
    if !context.global.dry_run && (args.out.is_some() || args.detailed_exitcode) {
        return Err(Error::usage("--out and --detailed-exitcode only work in a dry run")
            .hint("nothing was done; run the command again with --dry-run"));
    }
    let inventory = cluster::load_inventory(context)?;
    let differs = if args.new_ca {
        authority::create(context, &inventory, &args.options.lock).await?;
        false
    } else if args.finish {
        finish::run(context, &inventory, &args.options.lock).await?.differs()
    } else {
        converge(&args, context, &inventory).await?
    };
    Ok(if args.detailed_exitcode && differs { HAS_CHANGES.into() } else { ExitCode::SUCCESS })
}

/// Makes the selected hosts match the inventory, and reports the result. Returns whether they
/// differed.
async fn converge(args: &Args, context: &Context, inventory: &Inventory) -> Result<bool> {
    cluster::show_insecure(context, inventory);
    if args.plan.is_some() || args.out.is_some() {
        cluster::ensure_no_selection(context, "a saved plan cannot be limited to selected nodes")?;
    }
    let selected = cluster::select_all(context, inventory)?;
    let saved = args.plan.as_deref().map(saved::read).transpose()?;
    let fresh_uuid = &match &saved {
        Some(saved) => saved.cluster_uuid.clone(),
        None => cluster::random_hex(16)?,
    };
    let (verb, operation) = match args.no_restart {
        true => (Verb::UpNoRestart, Operation::Reload),
        false => (Verb::Up, Operation::Up { saved_pins: saved.as_ref().map(|it| &it.pins) }),
    };
    let releases = deploy::artifacts::release::find(&inventory.cluster.binary)?;
    let desired = DesiredState { inventory, releases: &releases, fresh_uuid };
    let request = apply::request(context, operation, desired, selected);
    let (inventory, fleet) = &apply::connect_nodes(context, &request).await;
    let request = request.with_ids_of(inventory);
    let options = driver::Options {
        catch_up_timeout: args.catch_up,
        saved_service_pins: saved.as_ref().map(|saved| &saved.service_pins),
        ..args.options.for_driver(context, inventory, &context.with_selection(verb))
    };
    let applied = apply(context, &request, fleet, options, &Up { inventory }).await?;
    for host in &applied.removed_hosts {
        member::suggest_cleanup(context, inventory, host);
    }
    let matches =
        if context.global.dry_run { Ok(()) } else { applied.ensure_no_difference_remains() };
    let differs = applied.has_differences();
    let nodes = request.selected_nodes();
    if !nodes.is_empty() {
        monitor::update_scrape_targets(inventory, fleet, context).await;
    }
    if let Some(path) = &args.out {
        saved::write(&applied, path)?;
    }
    if context.global.dry_run || args.no_summary || context.interrupt.is_requested() {
        applied.report(context, Verb::Up, Value::Null);
        return applied.into_result().and(matches).map(|()| differs);
    }
    // The verdict does not affect the exit code, which says whether the plan was applied.
    let health = status::read_after_change(inventory, fleet).await;
    let has_changed_nodes = applied.report(context, Verb::Up, json!({ "verdict": health.verdict }));
    if !context.is_json() {
        status::say_summary(context, &health);
    }
    if has_changed_nodes {
        let undo = undo_command(&applied.plan, context)
            .filter(|_| applied.stage_plans.iter().all(|it| it.change.is_none()));
        context.suggest_next(undo);
        say_next_steps(context, &applied.plan, verb, nodes.len() < inventory.hosts.len());
        if applied.plan.hosts.iter().any(|host| host.steps.contains(&Step::Format)) {
            say_how_to_connect(context, inventory);
        }
    }
    user::suggest_first_user(context, inventory, fleet).await;
    applied.into_result().and(matches).map(|()| differs)
}

fn say_next_steps(context: &Context, plan: &Plan, verb: Verb, has_other_nodes: bool) {
    let paxosctl = &context.ui.paxosctl;
    if has_other_nodes {
        let for_all_nodes = Command::from(verb);
        context.ui.say(format!("then: {paxosctl} {for_all_nodes}   (updates the other nodes)"));
    } else if plan.unfinished_store_version.is_some() {
        context.ui.say(format!(
            "then: {paxosctl} up --finish   (once you are confident in this release)"
        ));
    }
}

fn say_how_to_connect(context: &Context, inventory: &Inventory) {
    context.ui.hint("`paxosctl monitor page` opens the status page");
    // Without a user, the next step is `user add`, which prints this hint itself.
    if !inventory.requires_auth() || !inventory.users.is_empty() {
        context.ui.hint(cluster::auth::gateway_hint(inventory));
    }
}

impl Dialog for Up<'_> {
    fn record_node_changes(&self, context: &Context) {
        if self.inventory.backup.is_some() {
            created::record(context, self.inventory);
        }
    }

    fn confirm(&self, context: &Context, plan: &Plan, _facts: &AllFacts) -> Result<()> {
        // If the plan starts stopped nodes with a new release, tell the user how to start them with
        // their old one instead.
        let changes_release =
            |step: &Step| matches!(step, Step::Deploy { from: Some(from), to, .. } if from != to);
        let starts_with_new_release = |host: &&HostPlan| {
            host.steps.contains(&Step::Start) && host.steps.iter().any(changes_release)
        };
        let hosts = plan.hosts.iter().filter(starts_with_new_release);
        let names = hosts.map(|host| host.name.as_str()).collect::<Vec<_>>().join(",");
        if !names.is_empty() {
            context.ui.hint(format!(
                "to start {names} without installing the new release, run `paxosctl start -n \
                 {names}`"
            ));
        }
        confirm_restarts(&context.ui, plan)
    }
}

/// Returns the command that undoes this run, or `None` if no single command can.
fn undo_command(plan: &Plan, context: &Context) -> Option<Command> {
    let has_step = |is_wanted: fn(&Step) -> bool| {
        plan.hosts.iter().any(|host| host.steps.iter().any(is_wanted))
    };
    if has_step(|step| matches!(step, Step::ChangeAddresses { .. })) {
        None
    } else if plan.restarts() > 0 {
        Some(context.with_selection(Verb::Rollback))
    } else if has_step(|step| *step == Step::Format) {
        Some(Verb::StopAll.into())
    } else {
        None
    }
}
