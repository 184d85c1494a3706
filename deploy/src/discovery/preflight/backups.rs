//! Preflight checks for the scheduled backup job.

use hosts::{Backup, Inventory};
use paxos_host::protocol::{FindProgram, SecretsChange};

use super::{Finding, Outcome};
use crate::artifacts::backup_job;
use crate::remote::fleet::{Fleet, Member};

/// Checks that the executable that sends backups is installed on each voter, and that the backup
/// environment file is available on this machine.
pub(super) async fn check(inventory: &Inventory, fleet: &Fleet) -> Vec<Finding> {
    let Some(backup) = &inventory.backup else { return Vec::new() };
    let executable = &backup.send[0];
    let search = async |member: Member| {
        member.call("look up the backup executable", FindProgram(executable.clone())).await
    };
    let mut findings = Vec::from_iter(missing_environment(backup));
    for (member, is_found) in fleet.each(|host| host.is_voter(), search).await {
        let (result, message) = match is_found {
            Ok(true) => (Outcome::Pass, format!("{executable} is installed")),
            Ok(false) => (
                Outcome::Fail,
                format!(
                    "the node cannot run {executable}: install it, or use its full path in `send`"
                ),
            ),
            Err(error) => (Outcome::Fail, error.to_string()),
        };
        findings.push(Finding::new(&member.host.name, "backup", result, message));
    }
    findings
}

/// Warns if the environment file for backups cannot be read on this machine.
fn missing_environment(backup: &Backup) -> Option<Finding> {
    let path = backup.environment.as_ref()?.display();
    let message = format!(
        "this machine cannot read {path}, so `up` will not update the variables on the hosts"
    );
    let finding = Finding::new("cluster", "backup", Outcome::Warn, message);
    matches!(backup_job::environment(backup), Ok(SecretsChange::Keep)).then_some(finding)
}
