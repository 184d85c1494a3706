mod report;

use std::path::{Path, PathBuf};

use api::backup::Survey;
use api::messages::{Command, Verb, message};
use api::start_error::Reason;
use deploy::artifacts::backup_file::BackupFile;
use deploy::discovery::facts::{AllFacts, Facts, survey, survey_all};
use deploy::execute::run::Run;
use deploy::local_file;
use deploy::manage::backup::CopiedSnapshot;
use deploy::manage::lost_members::{self, LostMember, PreviousCluster, ensure_not_running};
use deploy::manage::surviving_disks;
use deploy::plan::{self, DesiredState, Plan, Risk};
use deploy::progress::Progress;
use deploy::remote::fleet::{Fleet, Member};
use hosts::Inventory;

use self::report::Report;
use super::restore::{self, Restore, Source, StartOptions};
use crate::apply::confirm_risks;
use crate::cluster;
use crate::error::file_error;
use crate::error::{Error, Kind, Result};
use crate::files;
use crate::files::backup_file;
use crate::job::{self, Context};

/// Recover from the loss of a majority of the disks.
///
/// First remove the lost hosts from the inventory, or replace them with new hosts. The command
/// verifies that the lost nodes are not running. It then stops the surviving nodes, reads their
/// disks, and writes their data to a backup. It reports what may be lost and asks you to type a
/// confirmation phrase. Finally, it starts a new cluster with this data on all hosts in the
/// inventory. The old data is kept on the hosts, in directories named `replaced-TIME`.
///
/// The lost writes may include the removal of a user or password. The command therefore lists the
/// users, and you decide: pass `--allow revoked-access` to keep them, or `--users none`.
///
/// If the command is interrupted, run it again.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Backup file to create [default: a file in the current directory].
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Read only the disks of these nodes. Use this if the other disks hold a different history.
    /// All hosts still join the new cluster [default: all disks].
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    from: Vec<String>,
    /// Accept the data loss without a prompt, for scripts. CLUSTER is the cluster name.
    #[arg(long, value_name = "CLUSTER")]
    accept_data_loss: Option<String>,
    /// Also accept that a surviving disk is partly unreadable, or that slots are known to be
    /// missing.
    #[arg(long, requires = "accept_data_loss")]
    accept_damage: bool,
    #[command(flatten)]
    start: StartOptions,
}

const ERROR_SUMMARY: &str = "cannot recover the cluster";
/// Hint for a node that is still running although the user removed its host from the inventory.
const STILL_RUNNING_HINT: &str = "add the running node's host back to the inventory; \
                          `paxosctl status` then shows why the cluster has no leader";

/// Saves the data from the surviving disks to a backup, and starts a new cluster from it. Resumes
/// an interrupted run if it finds that run's backup.
pub async fn run(args: Args, context: &Context) -> Result<()> {
    let inventory = cluster::load_inventory(context)?;
    cluster::ensure_no_selection(
        context,
        "`recover` works on the whole cluster, not on selected nodes",
    )?;
    let name = &inventory.cluster.name;
    if let Some(other) = args.accept_data_loss.as_ref().filter(|given| *given != name) {
        return Err(Error::usage(format!(
            "--accept-data-loss names the cluster `{other}`, but this is the cluster `{name}`"
        )));
    }
    let series = backup_prefix(&inventory);
    let default_path = PathBuf::from(backup_file::name(&series));
    let releases = deploy::artifacts::release::find(&inventory.cluster.binary)?;
    let (inventory, fleet) = cluster::connect_and_identify(context, &inventory).await;
    Error::merge(fleet.unreachable.clone()).map_err(|error| {
        error.and_hint(
            "if the disk of this host is permanently lost, remove the host from the inventory or \
             replace it with a new host, then run `paxosctl recover` again",
        )
    })?;
    let facts = survey_all(&fleet).await?;
    if let Some(file) = interrupted_backup(&series, args.out.as_deref(), &facts)? {
        return resume(args, name, file, context).await;
    }
    deploy::discovery::crashes::ensure_no_skip_needed(ERROR_SUMMARY, &inventory, &facts)?;
    let path = args.out.clone().unwrap_or(default_path);
    // Never overwrite this file. It may be the only copy of the data that an earlier `recover`
    // saved.
    if path.exists() {
        let file = path.display();
        let cause = format!("cannot save the data to {file}: the file already exists");
        return Err(Error::usage(cause).hint(format!(
            "choose another file with `--out`. If an earlier `recover` wrote this file, \
             `paxosctl restore --set-aside {file}` starts a new cluster from it"
        )));
    }
    let fresh_uuid = &cluster::random_hex(16)?;
    let desired = DesiredState { inventory: &inventory, releases: &releases, fresh_uuid };
    let plan = plan::read_disks(&desired, &facts)?;
    let recover = Recover {
        desired: &desired,
        previous: PreviousCluster::of(&inventory, &facts),
        from: &args.from,
        stopped: &args.start.stopped,
        progress: job::progress(context),
    };
    // Check that the lost members are not running. The disks may reveal more lost members, so
    // `stop_and_read` repeats this check.
    recover.ensure_stopped(&fleet, &lost_members::without_data(&facts)).await?;
    if !review(&plan, &args.from, context)? {
        return Ok(());
    }
    let read = async |fleet: &Fleet| recover.stop_and_read(fleet, &plan, &path).await;
    let what = "recover: read the remaining disks";
    let lock = &args.start.lock;
    let (_, (explanation, report)) =
        lock.run_with_lock(context, &inventory, &fleet, what, &recover.progress, read).await?;
    context.ui.say_lines(&explanation);
    recover.start_new_cluster(&args, &fleet, &plan, &path, report, context).await
}

/// Finishes an interrupted run, which saved the data of the cluster `name` to `file`.
async fn resume(args: Args, name: &str, file: PathBuf, context: &Context) -> Result<()> {
    let paxosctl = &context.ui.paxosctl;
    context.ui.say(format!(
        "An earlier run was interrupted after it saved the data to {0}. This run resumes it, like \
         `{paxosctl} restore --set-aside {0}`.",
        file.display()
    ));
    let question = format!("Replace the data of {name} with {}?", file.display());
    let has_corruption = false;
    confirm_data_loss(&args, name, &question, has_corruption, context)?;
    let args = restore::Args { file, set_aside: true, drill: false, start: args.start };
    Box::pin(restore::run(args, context)).await
}

/// Asks for the confirmation phrase, unless the options already accept the loss.
fn confirm_data_loss(
    args: &Args,
    name: &str,
    question: &str,
    has_corruption: bool,
    context: &Context,
) -> Result<()> {
    if args.accept_data_loss.is_some() && (args.accept_damage || !has_corruption) {
        return Ok(());
    }
    let corruption_flag = if has_corruption { " --accept-damage" } else { "" };
    let flags = format!("--accept-data-loss {name}{corruption_flag}");
    context.ui.confirm_phrase(question, &format!("recover {name}"), &flags)
}

/// Returns the names of the hosts that hold data of the cluster.
fn holders(plan: &Plan) -> Vec<&str> {
    plan.hosts.iter().map(|host| host.name.as_str()).collect()
}

/// Validates `--from`, and asks for consent to stop the nodes. Returns false in a dry run.
fn review(plan: &Plan, from: &[String], context: &Context) -> Result<bool> {
    let holders = holders(plan);
    let holder_names = holders.join(", ");
    if let Some(other) = from.iter().find(|name| !holders.contains(&name.as_str())) {
        return Err(Error::usage(format!(
            "--from lists {other}, which holds no data of this cluster"
        ))
        .hint(format!("choose from {holder_names}")));
    }
    if context.global.dry_run {
        for Risk { kind, effect, remedy } in &plan.risks {
            context.ui.warn(format!("`recover` {effect} (risk `{kind}`); {remedy}"));
        }
        context.ui.say(format!(
            "dry run: nothing was changed. `recover` would stop {holder_names} and read the data"
        ));
        return Ok(false);
    }
    confirm_risks(context, &plan.risks)?;
    context
        .ui
        .confirm(&format!("The cluster has no leader. Stop {holder_names} to read their data?"))?;
    Ok(true)
}

/// Returns the file name prefix of the backups that `recover` writes for this cluster. Clusters are
/// distinguished by their host addresses here, because the uuid changes during a recovery.
fn backup_prefix(inventory: &Inventory) -> String {
    let address = |host: &hosts::Host| format!("{} {}\n", host.address, host.peer_endpoint());
    let addresses: String = inventory.hosts.iter().map(address).collect();
    let name = format!("{}-recovered", inventory.cluster.name);
    backup_file::series(&name, &deploy::digest::of_bytes(addresses.as_bytes()))
}

/// Returns the backup path of an earlier `recover` that was interrupted after it set the old data
/// aside. The file is chosen locally, and the hosts' state is used only to confirm that choice,
/// because a compromised host could name a much older backup.
fn interrupted_backup(
    series: &str,
    out: Option<&Path>,
    facts: &AllFacts,
) -> Result<Option<PathBuf>> {
    let Some(name) = plan::interrupted_restore(facts) else { return Ok(None) };
    let path = match out {
        Some(out) => Some(out.to_owned()),
        None => backup_file::list(Path::new("."), series)?.pop(),
    };
    let Some(path) = path.filter(|path| path.exists()) else { return Ok(None) };
    let Ok(marked) = std::fs::read_to_string(backup_file::unfinished_marker(&path)) else {
        return Ok(None);
    };
    Ok((marked == name || BackupFile::open(&path)?.name() == name).then_some(path))
}

struct Recover<'a> {
    desired: &'a DesiredState<'a>,
    previous: PreviousCluster,
    /// The nodes whose disks are read. Empty means all nodes that have data.
    from: &'a [String],
    /// Members that the user has declared to be stopped.
    stopped: &'a [String],
    progress: Progress,
}

impl Recover<'_> {
    /// Returns an error if a `lost` member is running. Otherwise returns the names of those whose
    /// state is unknown.
    async fn ensure_stopped(&self, fleet: &Fleet, lost: &[LostMember]) -> Result<Vec<String>> {
        ensure_not_running(
            fleet,
            lost,
            &self.previous,
            self.stopped,
            ERROR_SUMMARY,
            STILL_RUNNING_HINT,
        )
        .await
    }

    /// Starts a new cluster from the backup at `path`, once the user has accepted the loss.
    async fn start_new_cluster(
        self,
        args: &Args,
        fleet: &Fleet,
        plan: &Plan,
        path: &Path,
        report: Report,
        context: &Context,
    ) -> Result<()> {
        let name = &self.desired.inventory.cluster.name;
        let (paxosctl, file) = (&context.ui.paxosctl, path.display());
        let corruption = report.corruption();
        if let Some(corruption) = &corruption {
            context.ui.warn(corruption);
        }
        let start_old_nodes = Command::from(Verb::Start).on_all(&holders(plan));
        let restore = Restore {
            command: Verb::Recover,
            desired: self.desired,
            file: BackupFile::open(path)?,
            argument: path,
            set_aside: true,
            start: &args.start,
            confirm: &|file| {
                let question = format!(
                    "`{paxosctl} {start_old_nodes}` restarts the old nodes. Start a new cluster \
                     {name} with this data and these users instead?"
                );
                confirm_data_loss(args, name, &question, corruption.is_some(), context)?;
                let marker = backup_file::unfinished_marker(path);
                files::write_atomically(&marker, file.name())
            },
            lost: report.lost,
            previous: self.previous,
            source: Source::Stopped(None),
            still_running_hint: STILL_RUNNING_HINT,
            accepted_risks: &Vec::from_iter(plan.risks.clone()),
        };
        restore.run(context, fleet).await.map_err(|error| match error.kind {
            // The new cluster is partly set up, and the error names the command that finishes it.
            Kind::Partly => error,
            _ => error.and_hint(message!(
                "the saved data is in {file}: `paxosctl restore --set-aside {file}` starts a new \
                 cluster from it; ",
                start_old_nodes.clone(),
                " restarts the old nodes, as long as their data has not been set aside"
            )),
        })
    }

    /// Stops the nodes and writes the data from their disks to the new file `path`. Returns a
    /// description of what was saved and lost, and the underlying report. Restarts the nodes on
    /// error. `shown` is the plan that the user confirmed.
    async fn stop_and_read(
        &self,
        fleet: &Fleet,
        shown: &Plan,
        path: &Path,
    ) -> Result<(String, Report)> {
        let host_facts = survey_all(fleet).await?;
        let current_plan = plan::read_disks(self.desired, &host_facts)?;
        let ids = |plan: &Plan| plan.hosts.iter().map(|host| host.id).collect::<Vec<u32>>();
        if ids(&current_plan) != ids(shown) || current_plan.exceeds(shown) {
            return Err(plan::outdated_plan_error());
        }
        // Create the file first, so that no node is stopped if this fails.
        let created = local_file::create_private(path).map_err(file_error("write", path));
        let (partial, mut file) = created?;
        let stop_and_save = async {
            let run = Run::new(self.desired.inventory, &current_plan, fleet, &self.progress);
            run.execute().await?;
            let (found, report) =
                self.read_stopped_disks(fleet, &current_plan, &host_facts).await?;
            let directory = local_file::parent_dir(path);
            let (CopiedSnapshot { facts, .. }, merged) =
                surviving_disks::merge(&found, directory, &mut file, &self.progress).await?;
            backup_file::finish(partial, file, path, &facts, self.desired.releases).await?;
            let location = format!("{} ({} keys)", path.display(), facts.keys);
            let report = Report { merged, ..report };
            let explanation = report.explain(&location, backup_file::last_write(&facts));
            Ok((explanation, report))
        };
        match stop_and_save.await {
            Ok(executed_plan) => Ok(executed_plan),
            Err(error) => {
                Err(restart_stopped_nodes(self.desired.inventory, fleet, &current_plan, error)
                    .await)
            }
        }
    }

    /// Reads the disks of the stopped nodes (the hosts in `executed_plan`), or only those listed in
    /// `--from`. Fails if the old cluster can still make progress.
    async fn read_stopped_disks(
        &self,
        fleet: &Fleet,
        executed_plan: &Plan,
        facts: &AllFacts,
    ) -> Result<(Vec<(Member, Survey)>, Report)> {
        let mut report = Report::default();
        let (mut chosen_ids, mut unstartable_ids, mut trusted_ids) =
            (Vec::new(), Vec::new(), Vec::new());
        for host in &executed_plan.hosts {
            if !self.from.is_empty() && !self.from.contains(&host.name) {
                report.excluded.push(host.name.clone());
                continue;
            }
            chosen_ids.push(host.id);
            report.from.push(host.name.clone());
            if matches!(
                facts[&host.id].start_error_reason(),
                Some(Reason::Corrupt | Reason::Fenced)
            ) {
                unstartable_ids.push(host.id);
                report.unstartable.push(host.name.clone());
            } else if has_diverged(&facts[&host.id]) && !self.from.is_empty() {
                trusted_ids.push(host.id);
            }
        }
        let mut surveys = Vec::new();
        for (member, outcome) in surviving_disks::survey(fleet, &chosen_ids, &trusted_ids).await {
            let name = &member.host.name;
            let survey = outcome.map_err(|error| {
                if has_diverged(&facts[&member.host.id]) {
                    return error.and_hint(format!(
                        "the data of {name} differs from that of other nodes. Choose which node's \
                         data to keep with `paxosctl recover --from NODE`"
                    ));
                }
                error.and_hint(format!(
                    "the disk of {name} may hold the most recent writes. If its data is \
                     permanently lost, remove {name} from the inventory, then run \
                     `paxosctl recover` again"
                ))
            })?;
            self.progress.step(name, format!("holds data up to slot {}", survey.last_slot));
            if let Some(corruption) = &survey.corruption {
                self.progress.step(name, format!("part of its data is corrupt: {corruption}"));
                report.corrupt_disks.push((name.clone(), corruption.clone()));
            }
            surveys.push((member, survey));
        }
        let disks = Vec::from_iter(surveys.iter().map(|(member, disk)| (member.host.id, disk)));
        report.lost = surviving_disks::find_lost_members(&disks, &unstartable_ids)?;
        report.unknown = self.ensure_stopped(fleet, &report.lost).await?;
        Ok((surveys, report))
    }
}

/// Returns whether the node stopped because its state diverged from the agreed state.
fn has_diverged(facts: &Facts) -> bool {
    matches!(facts.start_error_reason(), Some(Reason::Diverged | Reason::ReplayMismatch))
}

/// Restarts the nodes that `executed_plan` stopped, and returns `error` with a hint that says
/// whether the restart succeeded.
async fn restart_stopped_nodes(
    inventory: &Inventory,
    fleet: &Fleet,
    executed_plan: &Plan,
    error: Error,
) -> Error {
    let stopped = executed_plan.stopped_hosts(inventory);
    if stopped.is_empty() {
        return error;
    }
    let (facts, errors) = survey(fleet).await;
    let mut outcome = Error::merge(errors);
    // Start each node separately, so that one broken host does not keep the others down. Use a new
    // `Progress`, because Ctrl-C may have canceled the old one.
    let progress = Progress::new(|_| ());
    for host in &stopped {
        let start = async {
            let plan =
                Plan { goal: plan::Goal::Launched, ..plan::start(inventory, &[host], &facts)? };
            Run::new(inventory, &plan, fleet, &progress).execute().await
        };
        outcome = outcome.and(start.await);
    }
    let names: Vec<&str> = stopped.iter().map(|host| host.name.as_str()).collect();
    error.and_hint(match outcome {
        Ok(()) => {
            format!("this command restarted the nodes that it had stopped: {}", names.join(", "))
        }
        Err(_) => format!(
            "this command stopped some nodes: `paxosctl start -n {}` restarts them",
            names.join(",")
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clusters_with_the_same_name_use_different_backup_names() {
        let [a, b] = ["10.0.0.1", "10.0.0.2"].map(|address| {
            let host = format!("[[host]]\nname = \"n1\"\nid = 1\naddress = \"{address}\"");
            let text = format!("schema = 1\ncluster.name = \"demo\"\n{host}");
            backup_prefix(&hosts::parse(&text, "demo.toml", Path::new("/")).unwrap())
        });
        assert_ne!(a, b);
    }

    #[test]
    fn host_cannot_choose_the_backup_of_a_finished_recovery() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("old.paxos");
        std::fs::write(&path, "old data").unwrap();
        let name = BackupFile::open(&path).unwrap().name();
        let mut forged = Facts::default();
        forged.data_dir.backup = Some(name.clone());
        forged.data_dir.replaced_by = vec![name];
        let found =
            || interrupted_backup("demo", Some(&path), &[(3, forged.clone())].into()).unwrap();
        assert_eq!(found(), None);
        std::fs::write(backup_file::unfinished_marker(&path), "").unwrap();
        assert_eq!(found().as_ref(), Some(&path));
    }
}
