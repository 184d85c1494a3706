pub(super) mod authority;
mod finish;
mod saved;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use api::messages::{Command, Verb};
use deploy::discovery::facts::{self, AllFacts};
use deploy::driver::ServicePins;
use deploy::execute::run::Run;
use deploy::plan::{
    DesiredState, Group, HostPlan, Operation, Plan, Request, Step, replacement_hint,
};
use deploy::remote::fleet::Fleet;
use hosts::Inventory;
use serde_json::{Value, json};

use crate::apply::{self, Change, apply, confirm_restarts};
use crate::cluster;
use crate::cluster::created;
use crate::commands::{monitor, start, status, user};
use crate::error::{Error, Kind, Result};
use crate::job::Context;

/// Deploy or upgrade the cluster to match the inventory.
///
/// Only the missing steps are executed, so a second run changes nothing. If running nodes must be
/// restarted, they restart one at a time, leader last, and the cluster keeps its quorum.
///
/// The plan covers the nodes, the gateways and the monitor. Nothing changes until you have accepted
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
    /// Execute exactly the plan saved by `up --dry-run --out FILE`. Does nothing if the inventory
    /// or a host has changed since then.
    #[arg(long, value_name = "FILE")]
    plan: Option<PathBuf>,
    /// With --dry-run: save the plan to a file, for `up --plan FILE`.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// With --dry-run: exit with code 10 if the cluster differs from the inventory. This includes
    /// differences that only a `member` command can resolve.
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
    request: &'a Request<'a>,
    options: &'a start::Options,
    saved: Option<&'a saved::SavedPlan>,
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
    let fleet = apply::connect_nodes(context, &request).await;
    let command = context.with_selection(verb).to_string();
    let up = Up { request: &request, options: &args.options, saved: saved.as_ref() };
    let applied = apply(context, &request, &fleet, &args.options.lock, &command, &up).await?;
    let differs = applied.has_differences();
    let nodes = request.selected_nodes();
    if !nodes.is_empty() {
        monitor::update_scrape_targets(inventory, &fleet, context).await;
    }
    if let Some(path) = &args.out {
        saved::write(&applied, path)?;
    }
    if context.global.dry_run || args.no_summary || context.interrupt.is_requested() {
        applied.report(context, Verb::Up, Value::Null);
        return applied.into_result().map(|()| differs);
    }
    // The verdict does not affect the exit code, which says whether the plan was applied.
    let health = status::read_after_change(inventory, &fleet).await;
    let has_changed_nodes = applied.report(context, Verb::Up, json!({ "verdict": health.verdict }));
    if !context.is_json() {
        status::say_summary(context, &health);
    }
    if has_changed_nodes {
        say_next_steps(context, &applied.plan, verb, nodes.len() < inventory.hosts.len());
        if applied.plan.hosts.iter().any(|host| host.steps.contains(&Step::Format)) {
            say_how_to_connect(context, inventory);
        }
    }
    user::suggest_first_user(context, inventory, &fleet).await;
    applied.into_result().map(|()| differs)
}

fn say_next_steps(context: &Context, plan: &Plan, verb: Verb, has_other_nodes: bool) {
    context.suggest_next(undo_command(plan, context));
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
    // If authentication is required, the user's next step is `user add`, which prints this hint
    // itself.
    if !inventory.requires_auth() {
        context.ui.hint(cluster::auth::gateway_hint(inventory));
    }
}

impl Up<'_> {
    /// Recomputes the plan, and returns an error if any steps remain.
    async fn check_result(&self, fleet: &Fleet) -> Result<()> {
        let (facts, errors) = facts::survey(fleet).await;
        let remaining_plan = self.draft(self.request, &facts, &errors)?;
        if remaining_plan.is_empty() {
            return Ok(());
        }
        let error = Error::new(Kind::Partly, "the hosts do not match the inventory yet")
            .hint("run the command again to continue");
        Err(remaining_plan.lines().into_iter().fold(error, Error::because))
    }
}

impl Change for Up<'_> {
    /// Plans the steps for the nodes. `errors` come from the hosts that could not be read.
    fn draft(&self, request: &Request<'_>, facts: &AllFacts, errors: &[Error]) -> Result<Plan> {
        let Request { desired, selected, is_dry_run, .. } = request;
        let draft = |desired: DesiredState<'_>| {
            Request { desired, ..request.clone() }.draft(Group::Nodes, facts)
        };
        let errors = &with_replacement_hints(errors, desired.inventory, facts);
        let may_skip = self.options.skip_unreachable || *is_dry_run;
        let can_skip = || authority::plan(desired, facts, true, draft).is_ok();
        cluster::ensure_none_skipped(selected, errors, may_skip, can_skip)?;
        authority::plan(desired, facts, *is_dry_run, draft).map_err(|error| {
            // A dry run skips hosts even though the user did not ask for that. A skipped host is
            // the likely reason why planning failed, so return that host's error.
            let skipped = cluster::errors_of_selected(selected, errors.to_vec());
            match Error::merge(skipped) {
                Err(host_error) if *is_dry_run => host_error,
                _ => error,
            }
        })
    }

    fn health_timeout(&self) -> Duration {
        self.options.settle
    }

    fn saved_service_pins(&self) -> Option<&ServicePins> {
        self.saved.map(|saved| &saved.service_pins)
    }

    fn record_node_changes(&self, context: &Context) {
        let inventory = self.request.desired.inventory;
        if inventory.backup.is_some() {
            created::record(context, inventory);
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

    async fn execute(&self, run: Run<'_>) -> Result<()> {
        run.execute().await?;
        self.check_result(run.fleet).await
    }
}

/// Suggests `member replace` for each unreachable host whose replacement is in the inventory.
fn with_replacement_hints(errors: &[Error], inventory: &Inventory, facts: &AllFacts) -> Vec<Error> {
    let amend = |error: &Error| {
        let hint = error.host.as_deref().and_then(|name| replacement_hint(inventory, facts, name));
        hint.into_iter().fold(error.clone(), Error::hint)
    };
    errors.iter().map(amend).collect()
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
