mod planner;
mod view;

use api::format::{pluralize, size};
use api::history::{Point, UndoQuery};
use api::undo::Plan;
use deploy::remote::audit;
use deploy::remote::fleet::Fleet;
use serde_json::json;

use self::planner::{Planner, Round};
use super::history::Criteria;
use super::history::replay::{Replayer, Source};
use crate::error::{Error, Kind, Result};
use crate::job::Context;
use crate::ui::Unit;
use crate::{cluster, time};

/// The command gives up after this many rounds that leave no fewer keys wrong.
const STALLED_ROUNDS_MAX: usize = 20;
const CONTINUE_HINT: &str = "run the same command again; it continues where it stopped";
const CONFLICT_HINT: &str = "to undo the rest, add --skip-conflicts. To also get the old values \
                             under other names, add --copy-conflicts SUFFIX";

/// Take back writes, and keep what was written since.
///
/// Each key that the selected writes changed gets the value that it would have without them: its old
/// value, with all later writes repeated. Applications can keep running. The command shows a plan,
/// and asks for confirmation. `-v` and `-o json` list every key.
///
/// Select writes by their positions in `paxosctl history`, or with --since and other filters.
///
/// A key whose right value cannot be determined is a conflict. The command then changes nothing,
/// unless you pass --skip-conflicts or --copy-conflicts. If it is interrupted, run it again.
///
/// It replays the log on this machine, which needs enough memory for the cluster's data and for the
/// old values.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("selection").required(true).args(["positions", "since"]))]
pub struct Args {
    /// The positions of the writes, such as 4711.2.
    #[arg(value_name = "POSITION", conflicts_with_all = ["until", "user", "command"])]
    positions: Vec<Point>,
    #[command(flatten)]
    criteria: Criteria,
    /// Leave the conflicts as they are, and undo the rest.
    #[arg(long)]
    skip_conflicts: bool,
    /// Like --skip-conflicts, but also add the old value of each conflict under its name with this
    /// suffix, such as `:old`.
    #[arg(long, value_name = "SUFFIX", conflicts_with = "skip_conflicts")]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    copy_conflicts: Option<String>,
}

pub async fn run(args: Args, context: &Context) -> Result<()> {
    cluster::ensure_no_selection(context, "all nodes have the same data")?;
    let filter = args.criteria.filter()?;
    let inventory = cluster::load_inventory(context)?;
    let (inventory, fleet) =
        unless_stopped(context, cluster::connect_and_identify(context, &inventory)).await?;
    let source = Source { replaced: None };
    let replayer = Replayer::open(&inventory, &fleet, &source, context);
    let replayer = unless_stopped(context, replayer).await??;
    if replayer.history.present.is_none() {
        return Err(Error::new(Kind::Unavailable, "cannot undo anything")
            .because("the cluster has no leader")
            .hint("`paxosctl status` shows what is wrong"));
    }
    let query = UndoQuery {
        points: args.positions.clone(),
        filter,
        end_slot: replayer.history.end_slot(),
        copy_suffix: args.copy_conflicts.clone(),
        operator: audit::operator(),
    };
    let mut planner = unless_stopped(context, Planner::start(&replayer, &query, context)).await??;
    let with_keys = context.is_json() || context.global.verbose > 0;
    let plan = planner.plan(with_keys, |keys| view::show_keys(keys, context));
    let plan = unless_stopped(context, plan).await??;
    let window = args.criteria.since.map(|since_ms| time::window(since_ms, args.criteria.until));
    check_selection(&plan, window.as_deref())?;
    view::show_plan(&plan, window.as_deref(), context);
    let accepts_conflicts = args.skip_conflicts || args.copy_conflicts.is_some();
    check_plan(&plan, accepts_conflicts)?;
    if context.global.dry_run {
        context.print_result(json!({ "result": "ok", "changed": false, "dry_run": true }));
        return Ok(());
    }
    context.ui.confirm(&format!("Undo {}?", pluralize(plan.write_count, "write")))?;

    let what =
        format!("undo {}, from {}", pluralize(plan.write_count, "write"), plan.writes[0].point);
    let mut entry = audit::Entry::begin(&inventory, &what)?;
    audit::append(&fleet, &entry).await;
    let applied = apply(&mut planner, &fleet, accepts_conflicts, context);
    let outcome = unless_stopped(context, applied).await.flatten().map_err(|error| {
        if window.is_none() {
            return error;
        }
        // A window such as the last ten minutes would have moved by then.
        let [since, until] = plan.times_ms.map(time::format);
        error.and_hint(format!("to select the same writes, use --since {since} --until {until}"))
    });
    let outcome = outcome.and_then(|done| check_new_conflicts(done, accepts_conflicts, context));
    entry.end(&outcome, context.started_at.elapsed());
    audit::append(&fleet, &entry).await;
    let done = outcome?;
    let position = done.first_patch.map(|point| point.to_string());
    let json = json!({ "dry_run": false, "position": position, "conflicts": done.conflict_count });
    if context.report("undo", Some(&entry.id), json)
        && let Some(position) = position
    {
        context.ui.say(format!("to take this back: {} undo {position}", context.ui.paxosctl));
    }
    Ok(())
}

async fn unless_stopped<T>(context: &Context, work: impl Future<Output = T>) -> Result<T> {
    tokio::select! {
        result = Box::pin(work) => Ok(result),
        () = context.interrupt.requested() => {
            Err(Error::new(Kind::Stopped, "stopped by Ctrl-C or --timeout").hint(CONTINUE_HINT))
        }
    }
}

fn check_selection(plan: &Plan, window: Option<&str>) -> Result<()> {
    let hint = "`paxosctl history` lists the writes, with their positions";
    if let Some(start) = plan.undo_start {
        return Err(Error::usage("cannot take back only a part of an undo")
            .hint(format!("that undo begins at position {start}")));
    }
    let message = match (plan.unknown.first(), window) {
        (Some(point), _) => format!("there is no write at position {point}"),
        _ if plan.write_count > 0 => return Ok(()),
        (None, Some(window)) => format!("found no such write {window}"),
        (None, None) => "the selected writes have changed no selected key".to_owned(),
    };
    Err(Error::usage(message).hint(hint))
}

fn check_plan(plan: &Plan, accepts_conflicts: bool) -> Result<()> {
    let refusal = |cause: String| Error::new(Kind::Guard, "nothing was changed").because(cause);
    let has_work = !plan.groups.is_empty() || plan.copy_count > 0;
    if let Some(point) =
        plan.first_patch.filter(|_| !has_work && (accepts_conflicts || plan.conflict_count == 0))
    {
        return Err(refusal(format!("this was already undone, at position {point}"))
            .hint("if that was taken back, undo the later undo; `paxosctl history --command undo` lists them"));
    }
    if plan.conflict_count > 0 && !accepts_conflicts {
        let keys = pluralize(plan.conflict_count, "key");
        return Err(
            refusal(format!("the right value of {keys} cannot be determined")).hint(CONFLICT_HINT)
        );
    }
    if let Some(key) = &plan.blocked_copy {
        return Err(refusal(format!("the name for the copy of \"{key}\" is in use"))
            .hint("choose another suffix"));
    }
    if !has_work {
        return Err(refusal("no key is left that the selected writes have made wrong".into())
            .hint("if a later write has repeated the mistake, select both"));
    }
    if !plan.is_supported {
        return Err(refusal("the cluster still uses the store version of an older release".into())
            .hint("run `paxosctl up --finish`, and then this command again"));
    }
    if u64::try_from(plan.byte_change).is_ok_and(|bytes| bytes > plan.free_bytes) {
        let missing = size(plan.byte_change.unsigned_abs() - plan.free_bytes);
        return Err(refusal(format!("the data would exceed its limit by {missing}")).hint(
            "delete other keys, raise store_bytes_max, or undo fewer keys with --key PATTERN",
        ));
    }
    Ok(())
}

/// Sends patches, and replays what became of them, until all keys are right. Returns the last plan.
async fn apply(
    planner: &mut Planner<'_>,
    fleet: &Fleet,
    accepts_conflicts: bool,
    context: &Context,
) -> Result<Plan> {
    let unfinished = |cause: String| {
        Error::new(Kind::Partly, "the undo is not complete").because(cause).hint(CONTINUE_HINT)
    };
    let (mut total, mut fewest, mut stalled_count) = (None, usize::MAX, 0);
    loop {
        let caught_up = planner.catch_up(fleet).await;
        let leader = caught_up.map_err(|error| error.and_hint(CONTINUE_HINT))?;
        let Round { key_count, conflict_count } = planner.begin_round().await?;
        if total.is_none() && conflict_count > 0 && !accepts_conflicts {
            return Err(Error::new(Kind::Outdated, "nothing was changed")
                .because("a write since the plan has caused a conflict")
                .hint("run the command again to see it"));
        }
        let total = *total.get_or_insert(key_count) as u64;
        context.ui.bar("undo", "keys", total.saturating_sub(key_count as u64), total, Unit::Keys);
        let Some(sent) = planner.send_round(&leader).await? else {
            return planner.plan(false, drop).await;
        };
        stalled_count = if key_count < fewest { 0 } else { stalled_count + 1 };
        fewest = fewest.min(key_count);
        match sent {
            Err(rejection) if rejection.is_final || stalled_count >= STALLED_ROUNDS_MAX => {
                return Err(unfinished(rejection.message));
            }
            Ok(()) if stalled_count >= STALLED_ROUNDS_MAX => {
                let groups = planner.plan(false, drop).await?.groups;
                let names =
                    api::format::summarize_names(groups.iter().map(|it| &it.pattern), groups.len());
                return Err(unfinished(format!(
                    "these keys could not be corrected: {names}"
                ))
                .hint("pause the applications that write them, and run the same command again. A library cannot return while another has a function of the same name"));
            }
            _ => {}
        }
    }
}

/// Applications may have caused conflicts while the patches were applied.
fn check_new_conflicts(done: Plan, accepts_conflicts: bool, context: &Context) -> Result<Plan> {
    context.ui.finish_progress();
    let keys = pluralize(done.conflict_count, "key");
    match done.conflict_count {
        0 => Ok(done),
        _ if accepts_conflicts => {
            context.ui.warn(format!("left {keys} with a conflict unchanged"));
            Ok(done)
        }
        _ => {
            let error = Error::new(Kind::Partly, format!("all is undone, except for {keys}"));
            let causes = done.conflicts.iter().map(view::describe_conflict);
            Err(causes.fold(error, Error::because).hint(
                "to get their old values under other names, run the same command with \
                 --copy-conflicts SUFFIX",
            ))
        }
    }
}
