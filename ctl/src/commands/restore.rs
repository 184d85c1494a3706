mod users;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use api::backup::CheckedBackup;
use api::format::sanitize_text;
use api::messages::{Command, Verb};
use deploy::artifacts::backup_file::BackupFile;
use deploy::discovery::facts::{AllFacts, survey_all};
use deploy::discovery::preflight::find_wrong_clocks;
use deploy::manage::lost_members::{
    self, LostMember, PreviousCluster, ensure_backup_source_not_running, ensure_not_running,
};
use deploy::plan::{DesiredState, Operation, Plan, Request, Risk, wrong_clock_risk};
use deploy::remote::fleet::Fleet;
use deploy::remote::ssh::quote_path;
use serde_json::json;

use self::users::{Choice, Prepared};
use crate::apply::{self, Dialog, LockWait, apply};
use crate::cli;
use crate::cluster;
use crate::cluster::created;
use crate::commands::{monitor, user};
use crate::error::{Error, Result};
use crate::files::backup_file;
use crate::files::backup_input::{Input, Spool};
use crate::job::Context;

/// Start a new cluster from a backup.
///
/// The cluster runs on the hosts in the inventory. It keeps the users from the data that it
/// replaces, so removed users and old passwords do not return. If the hosts no longer know the
/// current users, the command lists the newest ones that it can find, and you decide: pass
/// `--allow revoked-access` to restore them, or `--users none` to restore only the data.
///
/// The backup's age counts against every TTL, so keys that have expired since are not restored.
///
/// The new cluster has a new identity, so nodes of the old cluster cannot join it. The command
/// refuses to run if a host already holds data, unless you pass `--set-aside` to move that data to
/// a separate directory. It also refuses to run if the backed-up cluster is still running, unless
/// you pass `--drill`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Backup file written by `backup` or `recover`. `-` reads it from stdin.
    pub file: PathBuf,
    /// Move existing data on the hosts to a `replaced-TIME` subdirectory of the data directory. It
    /// stays there until you remove it or run `destroy`.
    #[arg(long)]
    pub set_aside: bool,
    /// Start a copy alongside the backed-up cluster, which can keep running. The inventory must not
    /// contain `[backup]`.
    #[arg(long)]
    pub drill: bool,
    #[command(flatten)]
    pub start: StartOptions,
}

/// Options for starting the new cluster, shared by `restore` and `recover`.
#[derive(Debug, clap::Args)]
pub struct StartOptions {
    /// Members of the old cluster that you know are stopped. Needed only if an unknown process is
    /// using such a member's address.
    #[arg(long, value_name = "MEMBER", value_delimiter = ',')]
    pub stopped: Vec<String>,
    /// Which users the new cluster gets.
    #[arg(long, value_name = "WHICH", value_enum, default_value_t)]
    users: Choice,
    /// Maximum time to wait for the nodes to load the data and elect a leader.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = cli::duration)]
    settle: Duration,
    #[command(flatten)]
    pub lock: LockWait,
}

/// Hint for a member of the old cluster that is still running on a host outside the inventory.
const STILL_RUNNING_HINT: &str = "some hosts in this inventory belong to a running cluster. Stop \
                          that cluster, or remove these hosts from it with \
                          `paxosctl member remove`";

/// Verifies the backup and checks that the old cluster is not running, then starts a new cluster
/// from the backup.
pub async fn run(args: Args, context: &Context) -> Result<()> {
    let inventory = cluster::load_inventory(context)?;
    cluster::show_insecure(context, &inventory);
    cluster::ensure_no_selection(
        context,
        "`restore` works on the whole cluster, not on selected nodes",
    )?;
    if args.drill && inventory.backup.is_some() {
        return Err(Error::usage("cannot start a drill with scheduled backups enabled")
            .because("the drill's backups could be mistaken for those of the real cluster")
            .hint(format!(
                "remove [backup] from {}. If the copy needs backups, give it its own storage \
                 afterwards, with `paxosctl up`",
                inventory.origin
            )));
    }
    let releases = deploy::artifacts::release::find(&inventory.cluster.binary)?;
    let input = Input::open(&args.file, Spool::Disk).await?;
    let found = backup_file::check_for_restore(&releases, &input).await?;
    let file = BackupFile::open(&input.path)?;
    let (inventory, fleet) = cluster::connect_and_identify(context, &inventory).await;
    let hint = "if this host is lost, remove it from the inventory or replace it with a new host";
    Error::merge(fleet.unreachable.clone()).map_err(|error| error.and_hint(hint))?;
    let facts = survey_all(&fleet).await?;
    let content = found.as_ref().map_or_else(|| "content unknown".to_owned(), describe);
    let question = format!(
        "Start cluster {} with these users and the data from this backup ({content})?",
        inventory.cluster.name
    );
    let desired = DesiredState {
        inventory: &inventory,
        releases: &releases,
        fresh_uuid: &cluster::random_hex(16)?,
    };
    let restore = Restore {
        command: Verb::Restore,
        desired: &desired,
        file,
        argument: input.argument(),
        set_aside: args.set_aside,
        start: &args.start,
        confirm: &|_| context.ui.confirm(&question),
        lost: lost_members::outside_inventory(&inventory, &facts),
        previous: PreviousCluster::of(&inventory, &facts),
        source: Source::of(args.drill, found.as_ref(), context),
        still_running_hint: STILL_RUNNING_HINT,
        accepted_risks: &[],
    };
    let maybe_running = restore.ensure_stopped(&fleet).await?;
    if !maybe_running.is_empty() {
        context.ui.warn(format!(
            "cannot determine whether {0} of the old cluster are still running: there was no clear \
             response from their addresses. Make sure that {0} are stopped",
            maybe_running.join(", ")
        ));
    }
    restore.run(context, &fleet).await
}

/// Describes a backup, including its members, because the file may come from a different cluster
/// than the user expects.
fn describe(backup: &CheckedBackup) -> String {
    let members = Vec::from_iter(backup.members.iter().map(|member| sanitize_text(&member.client)));
    format!("{}, from {}", backup_file::describe(&backup.facts), members.join(", "))
}

/// Whether the backed-up cluster may still be running during the restore.
pub enum Source {
    /// No member of that cluster may be running. The restore verifies this if it can read the
    /// backup, which lists the members.
    Stopped(Option<CheckedBackup>),
    /// The restore is a drill (`--drill`), so the original cluster may keep running.
    MayRun,
}

impl Source {
    /// `backup` is `None` if this machine cannot read the backup file. In that case, warns the user
    /// to verify that the original cluster is down.
    fn of(is_drill: bool, backup: Option<&CheckedBackup>, context: &Context) -> Source {
        match backup {
            _ if is_drill => Source::MayRun,
            Some(backup) => Source::Stopped(Some(backup.clone())),
            None => {
                context.ui.warn(
                    "the backup cannot be read, because `binary` has no build for this machine. \
                     Make sure that the backed-up cluster is not running",
                );
                Source::Stopped(None)
            }
        }
    }
}

/// Starts a new cluster from a backup, for `restore` and `recover`.
pub struct Restore<'a> {
    pub command: Verb,
    pub desired: &'a DesiredState<'a>,
    pub file: BackupFile,
    /// How to name the file on a command line.
    pub argument: &'a Path,
    pub set_aside: bool,
    pub start: &'a StartOptions,
    /// Prompts the user. The argument is the file that the hosts will receive.
    pub confirm: &'a dyn Fn(&BackupFile) -> Result<()>,
    /// Members of the old cluster that must not be running when the new cluster starts.
    pub lost: Vec<LostMember>,
    pub previous: PreviousCluster,
    pub source: Source,
    /// Hint to show if one of the `lost` members is still running.
    pub still_running_hint: &'static str,
    /// The risks that the user has already accepted during `recover`.
    pub accepted_risks: &'a [Risk],
}

impl Restore<'_> {
    /// Plans, confirms and executes the restore on all hosts, and suggests the next steps.
    pub async fn run(&self, context: &Context, fleet: &Fleet) -> Result<()> {
        let (inventory, lock) = (self.desired.inventory, &self.start.lock);
        let mut prepared = users::prepare(self, context, fleet).await?;
        for (host, offset_ms) in find_wrong_clocks(fleet).await? {
            prepared.risks.push(wrong_clock_risk(&host, offset_ms));
        }
        let request = self.request(context, &prepared.file, &prepared.risks, prepared.age_ms);
        let change = PreparedRestore { restore: self, prepared: &prepared };
        let mut options = apply::options(context, inventory, lock, self.command_line());
        (options.resume, options.health_timeout) =
            (Some(self.command_line().into()), self.start.settle);
        let mut applied = apply(context, &request, fleet, options, &change).await?;
        applied.tolerate_failures(context);
        monitor::update_scrape_targets(inventory, fleet, context).await;
        if applied.report(context, self.command, json!({ "file": self.file })) {
            context.suggest_next(None);
            user::suggest_first_user(context, inventory, fleet).await;
        }
        Ok(())
    }

    fn request<'a>(
        &'a self,
        context: &'a Context,
        file: &'a BackupFile,
        risks: &'a [Risk],
        age_ms: Option<u64>,
    ) -> Request<'a> {
        let (set_aside, is_drill) = (self.set_aside, matches!(self.source, Source::MayRun));
        let operation = Operation::Restore { file, set_aside, is_drill, risks, age_ms };
        let hosts = self.desired.inventory.all_hosts().collect();
        apply::request(context, operation, *self.desired, hosts)
    }

    /// Returns the command line that performs this restore, and therefore also resumes it after an
    /// interruption. It is recorded in the audit log, where `status` finds it.
    fn command_line(&self) -> Command {
        let path = std::path::absolute(self.argument).ok().filter(|_| self.argument != "-");
        let path = path.unwrap_or_else(|| self.argument.to_owned());
        let option = if self.set_aside { "--set-aside " } else { "" };
        let drill = if matches!(self.source, Source::MayRun) { "--drill " } else { "" };
        let users = match self.start.users {
            Choice::Newest => "",
            Choice::Backup => "--users backup ",
            Choice::None => "--users none ",
        };
        Verb::Restore.with(format!("{option}{drill}{users}{}", quote_path(&path)))
    }

    /// Returns an error if a member of the old cluster is running. Otherwise returns the names of
    /// those whose state is unknown.
    async fn ensure_stopped(&self, fleet: &Fleet) -> Result<Vec<String>> {
        let summary = "cannot start a new cluster from a backup";
        let (lost, stopped) = (&self.lost, &self.start.stopped);
        let unknown = ensure_not_running(
            fleet,
            lost,
            &self.previous,
            stopped,
            summary,
            self.still_running_hint,
        );
        let mut unknown = BTreeSet::from_iter(unknown.await?);
        if let Source::Stopped(Some(backup)) = &self.source {
            unknown.extend(
                ensure_backup_source_not_running(fleet, backup, &self.previous, stopped).await?,
            );
        }
        Ok(Vec::from_iter(unknown))
    }
}

/// A restore whose users have been chosen.
struct PreparedRestore<'a> {
    restore: &'a Restore<'a>,
    prepared: &'a Prepared,
}

impl Dialog for PreparedRestore<'_> {
    fn accepted_risks(&self) -> &[Risk] {
        self.restore.accepted_risks
    }

    fn record_node_changes(&self, _: &Context) {
        // Ignore the error: only `recover` writes this marker file, so it does not exist after a
        // plain `restore`.
        let _ = std::fs::remove_file(backup_file::unfinished_marker(&self.restore.file.path));
    }

    fn confirm(&self, context: &Context, _: &Plan, _: &AllFacts) -> Result<()> {
        (self.restore.confirm)(&self.prepared.file)?;
        // Record the cluster as created now, so that a later `up` does not silently create an empty
        // cluster if this command is interrupted.
        created::record(context, self.restore.desired.inventory);
        Ok(())
    }

    async fn recheck(&self, nodes: &Fleet) -> Result<()> {
        // Check again, because the user may have answered the prompt hours after the first check.
        // Lost hosts may have booted since then, and their nodes may be serving clients again.
        self.restore.ensure_stopped(nodes).await?;
        self.prepared.ensure_not_outdated(self.restore, nodes).await
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::TcpListener;

    use clap::{Args as _, FromArgMatches};

    use super::*;

    /// A lost member may come back up while the user is reading the prompt.
    #[tokio::test]
    async fn new_cluster_does_not_start_if_a_lost_member_comes_back() {
        let text = "schema = 1\n[cluster]\nname = \"demo\"\n[[host]]\nname = \"n1\"\nid = 1\n\
                    address = \"10.0.0.1\"\n";
        let inventory = &hosts::parse(text, "demo.toml", Path::new("/tmp")).unwrap();
        let desired = &DesiredState { inventory, releases: &BTreeMap::new(), fresh_uuid: "" };
        let options =
            StartOptions::augment_args(clap::Command::new("restore")).get_matches_from(["restore"]);
        let member = TcpListener::bind("127.0.0.1:0").unwrap();
        let restore = Restore {
            command: Verb::Restore,
            desired,
            file: BackupFile::default(),
            argument: Path::new("-"),
            set_aside: true,
            start: &StartOptions::from_arg_matches(&options).unwrap(),
            confirm: &|_| Ok(()),
            lost: vec![LostMember {
                name: "n2".to_owned(),
                http: "127.0.0.1:1".to_owned(),
                others: vec![member.local_addr().unwrap().to_string()],
            }],
            previous: PreviousCluster::default(),
            source: Source::MayRun,
            still_running_hint: STILL_RUNNING_HINT,
            accepted_risks: &[],
        };
        let change = PreparedRestore { restore: &restore, prepared: &Prepared::default() };
        let error = change.recheck(&Fleet::default()).await.unwrap_err();
        assert_eq!(error.host.as_deref(), Some("n2"), "{error}");
    }
}
