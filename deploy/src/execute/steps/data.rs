//! Creates, replaces and removes the nodes' data directories.

use paxos_host::protocol::{Format, KeepStopped, PutTarget, SetAside, TextFile, Wipe};

use crate::artifacts::backup_file::BackupFile;
use crate::error::Result;
use crate::execute::run::Run;
use crate::plan::{HostPlan, Step};
use crate::remote::fleet::Member;

/// Formats the data directory. `paxos-node` refuses to format one that already has an identity.
pub(crate) async fn format(_: &Run<'_>, member: &Member, plan: &HostPlan) -> Result<()> {
    // A joining node must not start before it is a member, so remove any member list left by a
    // previous node.
    if plan.steps.contains(&Step::AddLearner) {
        member.write_file(TextFile::Members, None).await?;
    }
    member.call("format the data directory", Format).await
}

/// Moves the previous nodes' data into `replaced-TIME` directories, where it stays until the
/// operator or `destroy` removes it.
pub(crate) async fn set_aside(run: &Run<'_>, hosts: &[&HostPlan]) -> Result<()> {
    // Mark all nodes as stopped before moving any data, because a host may be about to start its
    // node.
    let is_planned = |host: &hosts::Host| hosts.iter().any(|plan| plan.id == host.id);
    let keep_stopped =
        async |member: Member| member.call("keep the previous node stopped", KeepStopped).await;
    run.fleet.all(is_planned, keep_stopped).await?;
    run.on_each(hosts, async |run, member, plan| {
        let backup = plan.steps.iter().find_map(|step| match step {
            Step::CopyBackup(file) => Some(file.name()),
            _ => None,
        });
        let request = SetAside { backup };
        let directory = member.call("set the old data aside", request).await?;
        run.progress.notice(&plan.name, format!("the old data is in {directory:.200}"));
        Ok(())
    })
    .await
}

/// Copies a backup into a new node's data directory, where `paxos-node` verifies it.
pub(crate) async fn copy_backup(run: &Run<'_>, member: &Member, file: &BackupFile) -> Result<()> {
    let on_sent = run.progress.transfer(&member.host.name, "copy");
    member
        .session
        .upload("copy the backup", &file.path, PutTarget::Backup, &file.digest, &on_sent)
        .await
}

pub(crate) async fn begin_wipe(_: &Run<'_>, member: &Member, _: &HostPlan) -> Result<()> {
    member.write_file(TextFile::Wiping, Some(String::new())).await
}

pub(crate) async fn wipe(member: &Member, incarnation: Option<String>) -> Result<()> {
    member.call("remove the data", Wipe { incarnation }).await
}
