//! Merges the surviving disks of stopped nodes into one backup, for `paxosctl recover`. The node's
//! `disaster_recovery` module explains the rules.

use std::path::Path;

use api::backup::{MergeReport, Survey, SurveyedMember};
use paxos_host::protocol::{ClearRecovery, PutTarget};
use tokio::io::AsyncWrite;

use crate::artifacts::backup_file::BackupFile;
use crate::error::{Error, Kind, Result};
use crate::layout;
use crate::local_file;
use crate::manage::backup::{CopiedSnapshot, snapshot_metadata};
use crate::manage::lost_members::LostMember;
use crate::progress::Progress;
use crate::remote::fleet::{Fleet, Member};

const READ_SECONDS_MAX: u64 = 3600;

/// Returns the arguments for the node binary's `backup` command.
fn backup_arguments(args: &[&str]) -> Vec<String> {
    ["backup"].iter().chain(args).map(|word| (*word).to_owned()).collect()
}

/// Reads the disks of the nodes `ids`. A diverged node yields an error unless it is in `trusted`.
pub async fn survey(fleet: &Fleet, ids: &[u32], trusted: &[u32]) -> Vec<(Member, Result<Survey>)> {
    let read = async |member: Member| {
        let mut arguments = backup_arguments(&["survey"]);
        if trusted.contains(&member.host.id) {
            arguments.push("--even-if-outvoted".to_owned());
        }
        member.run_node_command("read the stopped node's data", arguments, READ_SECONDS_MAX).await
    };
    fleet.each(|host| ids.contains(&host.id), read).await
}

/// Returns the members whose disks are lost. Fails if a majority of the voters still have their
/// data, because the cluster can then continue without recovery.
///
/// A voter with a corrupt disk does not count toward this majority, because its node may refuse to
/// start, which would leave the cluster unable to either start or recover. The nodes in
/// `failed_to_start`, which have already refused to start on their data, do not count either. The
/// caller must list them, because the disk alone does not reveal this: a fenced node's files are
/// intact.
pub fn find_lost_members(
    disks: &[(u32, &Survey)],
    failed_to_start: &[u32],
) -> Result<Vec<LostMember>> {
    let newest = disks.iter().max_by_key(|(_, survey)| survey.configuration);
    let (_, newest) = newest.expect("at least one disk was read");
    let disk_of = |id: u32| disks.iter().find(|(other, _)| *other == id).map(|(_, survey)| *survey);
    let is_intact = |member: &&SurveyedMember| {
        !failed_to_start.contains(&member.id)
            && disk_of(member.id).is_some_and(|d| d.corruption.is_none())
    };
    let voters: Vec<&SurveyedMember> = newest.members.iter().filter(|m| m.votes).collect();
    let intact_voters: Vec<&str> =
        voters.iter().copied().filter(is_intact).map(|member| member.name.as_str()).collect();
    if 2 * intact_voters.len() > voters.len() {
        return Err(Error::new(Kind::Guard, "cannot recover the cluster")
            .because(format!(
                "{} of {} voters still have their data. This is a majority, so nothing is lost",
                intact_voters.len(),
                voters.len()
            ))
            .hint(format!(
                "start these voters with `paxosctl start -n {}`, then rebuild or replace the \
                 voters that lost their data. If the voters stop because their data \
                 has diverged, `paxosctl recover --from NODE` keeps the data of one node",
                intact_voters.join(",")
            )));
    }
    let lost = newest.members.iter().filter(|member| disk_of(member.id).is_none());
    Ok(lost.map(|m| LostMember::new(&m.name, &m.http, [&m.peer, &m.client])).collect())
}

/// Merges the data of the stopped nodes into a backup. The host with the newest snapshot does the
/// work. The other nodes' log entries are relayed to it through the directory `local_dir` on this
/// machine.
pub async fn merge(
    disks: &[(Member, Survey)],
    local_dir: &Path,
    out: &mut (dyn AsyncWrite + Unpin + Send),
    progress: &Progress,
) -> Result<(CopiedSnapshot, MergeReport)> {
    let newest = disks.iter().max_by_key(|(_, survey)| (survey.snapshot_below, survey.last_slot));
    let (base, survey) = newest.expect("the caller found at least one disk with data");
    base.call("create a temporary directory", ClearRecovery { keeps_dir: true }).await?;
    let merged = merge_on((base, survey), disks, local_dir, out, progress).await;
    // The directory holds client data, so remove it even after an error.
    if let Err(error) =
        base.call("remove the temporary directory", ClearRecovery { keeps_dir: false }).await
    {
        let directory = base.host.data_dir.join(layout::RECOVERY).display().to_string();
        let text = format!("delete {directory} manually, because it holds client data: {error}");
        progress.step(&base.host.name, text);
    }
    merged
}

/// Copies the other hosts' log entries to the host `base`, merges them there, and writes the
/// resulting backup to `out`.
async fn merge_on(
    (base, survey): (&Member, &Survey),
    disks: &[(Member, Survey)],
    local_dir: &Path,
    out: &mut (dyn AsyncWrite + Unpin + Send),
    progress: &Progress,
) -> Result<(CopiedSnapshot, MergeReport)> {
    let in_data_dir = |name: &str| base.host.data_dir.join(name).display().to_string();
    let merged_dir = in_data_dir(&format!("{}/snapshots", layout::RECOVERY));
    let mut arguments = backup_arguments(&["merge", "--into", &merged_dir]);
    for (member, _) in disks.iter().filter(|(member, _)| member.host.id != base.host.id) {
        copy_log((member, base), survey.snapshot_below, local_dir, progress).await?;
        arguments.push(in_data_dir(&layout::recovered_log(member.host.id)));
    }
    let action = "merge the data from the disks";
    progress.step(&base.host.name, action);
    let merged: MergeReport = base.run_node_command(action, arguments, READ_SECONDS_MAX).await?;
    let action = "copy the recovered data";
    let arguments = backup_arguments(&["send", &merged.below.to_string(), "--dir", &merged_dir]);
    let on_received = progress.transfer(&base.host.name, "copy");
    let received = base.session.download(action, arguments, out, &on_received).await?;
    Ok((snapshot_metadata(action, base, received)?, merged))
}

/// Copies a stopped node's log to another host, starting at slot `from`.
async fn copy_log(
    (member, to): (&Member, &Member),
    from: u64,
    local_dir: &Path,
    progress: &Progress,
) -> Result<()> {
    let name = &member.host.name;
    let temporary = local_dir.join(format!("{name}.log"));
    let (temporary, mut file) = local_file::create_private(&temporary).map_err(|cause| {
        Error::usage(format!("cannot write a temporary file in {}", local_dir.display()))
            .because(cause)
    })?;
    let arguments = backup_arguments(&["log", &from.to_string()]);
    let on_received = progress.transfer(name, "read the log");
    let action = "copy the log entries";
    member.session.download(action, arguments, &mut file, &on_received).await?;
    let log = BackupFile::open(temporary.path())?;
    let on_sent = progress.transfer(&to.host.name, "copy the log");
    let place = PutTarget::RecoveredLog { id: member.host.id };
    to.session.upload(action, &log.path, place, &log.digest, &on_sent).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(corruption: Option<&str>) -> Survey {
        let member = |id: u32| SurveyedMember {
            id,
            name: format!("n{id}"),
            votes: id < 4,
            peer: String::new(),
            client: String::new(),
            http: format!("10.0.0.{id}:7381"),
        };
        Survey {
            snapshot_below: 1,
            last_slot: 9,
            confirmed_slot: 8,
            time_ms: 0,
            configuration: 0,
            members: (1..=4).map(member).collect(),
            corruption: corruption.map(str::to_owned),
        }
    }

    /// A request in a slot that a recorded state hash covers has already been applied, so it must
    /// not be skipped.
    #[test]
    fn request_covered_by_a_recorded_hash_cannot_be_skipped() {
        let disks = [Survey { confirmed_slot: 0, ..disk(None) }, disk(None)];
        let is_rejected = |at: &str| {
            crate::discovery::crashes::ensure_not_confirmed(&disks, at.parse().unwrap()).is_err()
        };
        assert!(is_rejected("8.1.1.0.0") && !is_rejected("9.1.1.0.0"));
    }

    #[test]
    fn corrupt_disks_do_not_count_toward_a_majority() {
        let (intact, corrupt) = (disk(None), disk(Some("bad checksum")));
        let rejected = find_lost_members(&[(2, &intact), (3, &intact)], &[]).unwrap_err();
        assert!(
            rejected
                .advice()
                .to_string()
                .starts_with("start these voters with `paxosctl start -n n2,n3`")
        );
        assert!(find_lost_members(&[(2, &intact), (3, &intact)], &[2]).is_ok(), "n2 is fenced");
        let lost = find_lost_members(&[(2, &corrupt), (3, &intact)], &[]).unwrap();
        let names: Vec<&str> = lost.iter().map(|member| member.name.as_str()).collect();
        assert_eq!(names, ["n1", "n4"]);
    }
}
