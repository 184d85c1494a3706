use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use api::history::Point;
use deploy::artifacts::environment;
use deploy::discovery::cluster_state;
use deploy::local_file;
use deploy::manage::backup::{CopiedSnapshot, take};
use deploy::remote::ssh::{quote, quote_path};
use hosts::Inventory;
use serde_json::json;

use super::history::past::{self, Past};
use super::history::replay::{Replayer, Source};
use crate::cluster;
use crate::error::{Error, Result};
use crate::error::{file_error, internal};
use crate::files::backup_file;
use crate::job::{self, Context};
use crate::time;

/// Back up the cluster as it is now, or as it was earlier.
///
/// The backup contains every write that was acknowledged before the command started. The cluster
/// keeps serving requests during the backup. Afterwards, the command reads the file back and
/// compares its state hash with the one on the host. Use `paxosctl restore` to start a new cluster
/// from the file, or `paxosctl import` to recover some of its keys.
///
/// With --before or --at, the backup holds a past state instead. The command rebuilds it from the
/// history, on this machine, which needs enough memory for the cluster's data.
///
/// For scheduled backups, add `[backup]` to the inventory. The hosts then upload backups
/// automatically.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Backup file to write, or a directory to create it in. `-` writes to stdout [default: the
    /// current directory].
    file: Option<PathBuf>,
    /// After the backup, keep only the N newest backups of this cluster in the directory. Backups
    /// of other clusters, and backups from before a `restore`, are never deleted.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    keep: Option<u16>,
    /// Back up the state just before the write at this position, as shown by `paxosctl history`.
    #[arg(long, value_name = "POSITION", group = "past", conflicts_with = "keep")]
    before: Option<Point>,
    /// Back up the state at this local time, such as `14:05` or `'2026-12-21 14:05:30'`, or this
    /// long ago, such as `10m`.
    #[arg(long, value_name = "TIME", group = "past", conflicts_with = "keep", value_parser = time::parse)]
    at: Option<u64>,
    /// Take no backup. Print the variables in `[backup] environment` exactly as the hosts get them,
    /// as commands for a shell's `eval`.
    #[arg(long, conflicts_with_all = ["file", "keep", "past"])]
    environment: bool,
    #[command(flatten)]
    source: Source,
}

pub async fn run(args: Args, context: &Context) -> Result<()> {
    cluster::ensure_no_selection(context, "`backup` cannot be limited to selected nodes")?;
    let file_or_dir = args.file.unwrap_or_else(|| PathBuf::from("."));
    let past = args.before.map(Past::Before).or(args.at.map(Past::At));
    if past.is_none() && args.source.replaced.is_some() {
        return Err(Error::usage("--replaced needs --before or --at"));
    }
    let inventory = cluster::load_inventory(context)?;
    if args.environment {
        return print_environment(&inventory, context);
    }
    let is_stdout = file_or_dir == Path::new("-");
    if is_stdout && (context.is_json() || context.ui.stdout_is_terminal || args.keep.is_some()) {
        return Err(Error::usage("cannot write the backup to stdout").because(
            "stdout must be a file or a pipe, and `-o json` and `--keep` only work with a backup \
             file",
        ));
    }
    if args.keep.is_some() && !file_or_dir.is_dir() {
        return Err(Error::usage(format!("{} is not a directory", file_or_dir.display()))
            .hint("`--keep` needs a backup directory: create it first"));
    }
    let (inventory, fleet) = cluster::connect_and_identify(context, &inventory).await;
    let progress = job::progress(context);
    let replay = match past {
        Some(past) => {
            Some((Replayer::open(&inventory, &fleet, &args.source, context).await?, past))
        }
        None => None,
    };
    let write_backup = async |file: &mut tokio::fs::File| match &replay {
        Some((replayer, past)) => past::write(replayer, *past, file).await,
        None => take(&inventory, &fleet, file, &progress).await,
    };
    if is_stdout {
        #[expect(clippy::disallowed_methods, reason = "a backup is never written to a terminal")]
        let stdout = std::io::stdout().as_fd().try_clone_to_owned();
        let stdout = stdout.map_err(internal("open stdout"))?;
        let mut file = tokio::fs::File::from_std(stdout.into());
        let snapshot = write_backup(&mut file).await?;
        print_backup_summary(context, "stdout", past, &snapshot);
        return Ok(());
    }
    let uuid = match &replay {
        Some((replayer, _)) => Some(replayer.history.cluster_uuid().to_owned()),
        None => cluster_state::cluster_uuid(cluster_state::read(&fleet).await.statuses()),
    };
    let series = backup_file::series(&inventory.cluster.name, uuid.as_deref().unwrap_or("unknown"));
    // A past state must not look like the newest backup of the series.
    let name =
        backup_file::name(&if past.is_some() { format!("{series}-past") } else { series.clone() });
    let path = if file_or_dir.is_dir() { file_or_dir.join(name) } else { file_or_dir };
    if path.exists() {
        return Err(Error::usage(format!(
            "cannot write the backup to {}: the file already exists",
            path.display()
        ))
        .hint("pass a directory instead of a file, so that each backup gets a new file name"));
    }
    let (partial, mut file) =
        local_file::create_private(&path).map_err(file_error("write", &path))?;
    let snapshot = write_backup(&mut file).await?;
    let (releases, why_unchecked) =
        match deploy::artifacts::release::find(&inventory.cluster.binary) {
            Ok(releases) => (releases, "`binary` has no build for this machine".to_owned()),
            Err(error) => (Default::default(), error.to_string()),
        };
    let is_checked = backup_file::finish(partial, file, &path, &snapshot.facts, &releases).await?;
    let deleted_count = match args.keep {
        Some(keep) if uuid.as_ref() == Some(&snapshot.facts.cluster_uuid) => {
            backup_file::prune(&path, &series, keep.into())?
        }
        Some(_) => {
            context.ui.warn("no backups were deleted, because the nodes report different clusters");
            0
        }
        None => 0,
    };
    if context.print_result(json!({
        "file": path,
        "cluster_uuid": snapshot.facts.cluster_uuid,
        "node": snapshot.node,
        "bytes": snapshot.facts.bytes,
        "keys": snapshot.facts.keys,
        // 64-bit numbers are strings, because many JSON parsers round large numbers.
        "last_slot": snapshot.facts.below.saturating_sub(1).to_string(),
        "last_write": backup_file::last_write(&snapshot.facts),
        "state_hash": snapshot.facts.state_hash,
        "sha256": snapshot.digest,
        "checked": is_checked,
        "deleted": deleted_count,
    })) {
        return Ok(());
    }
    print_backup_summary(context, &path.display().to_string(), past, &snapshot);
    match is_checked {
        true => context.ui.say("verified: the backup is complete, and its state hash is correct"),
        false => context.ui.warn(format!(
            "the backup was not verified ({why_unchecked}); `restore` verifies it before use"
        )),
    }
    let (paxosctl, path) = (&context.ui.paxosctl, quote_path(&path));
    if past.is_some() {
        context.ui.say(format!(
            "to recover some keys: {paxosctl} import {path} --match PATTERN --dry-run"
        ));
    }
    context.ui.say(format!("to restore this backup: {paxosctl} restore {path}"));
    Ok(())
}

fn print_environment(inventory: &Inventory, context: &Context) -> Result<()> {
    let path = inventory.backup.as_ref().and_then(|backup| backup.environment.as_ref());
    let path =
        path.ok_or_else(|| Error::usage("the inventory has no `environment` under [backup]"))?;
    if context.ui.stdout_is_terminal {
        return Err(Error::usage("will not print secrets on a terminal")
            .hint("put the command into eval \"$(…)\""));
    }
    let variables = environment::read(path)?.ok_or_else(|| {
        file_error("read", path)("it is missing, or this account may not read it")
    })?;
    for (name, value) in variables {
        context.ui.data(format!("export {name}={}", quote(&value)));
    }
    Ok(())
}

fn print_backup_summary(
    context: &Context,
    destination: &str,
    past: Option<Past>,
    snapshot: &CopiedSnapshot,
) {
    context.ui.finish_progress();
    let CopiedSnapshot { node, facts, digest } = snapshot;
    let seconds = context.started_at.elapsed().as_secs_f64();
    let subject = past.map_or(node.clone(), |past| format!("the state {past}"));
    context.ui.say(format!(
        "backup of {subject} written to {destination} in {seconds:.1} s: {}; state hash {}, SHA-256 \
         {digest}",
        backup_file::describe(facts),
        facts.state_hash
    ));
}
