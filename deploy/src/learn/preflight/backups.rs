//! Checks that the voters have the program for backups, and that this machine has its variables.

use hosts::{Backup, Inventory};
use paxos_host::protocol::{BackupEnvironment, FindProgram};

use super::{Finding, Outcome};
use crate::artifacts::backup_job;
use crate::reach::fleet::{Fleet, Member};

/// Checks that each voter has the program that sends backups, and that this machine has its variables.
pub(super) async fn check(inventory: &Inventory, fleet: &Fleet) -> Vec<Finding> {
    let Some(backup) = &inventory.backup else { return Vec::new() };
    let program = &backup.send[0];
    let search = async |member: Member| {
        member.ask("search the program for backups", FindProgram(program.clone())).await
    };
    let mut findings = Vec::from_iter(missing_environment(backup));
    for (member, is_found) in fleet.each(|host| host.votes(), search).await {
        let (result, message) = match is_found {
            Ok(true) => (Outcome::Pass, format!("{program} is installed")),
            Ok(false) => (
                Outcome::Fail,
                format!(
                    "the node cannot run {program}: install it, or write its full path into `send`"
                ),
            ),
            Err(error) => (Outcome::Fail, error.to_string()),
        };
        findings.push(Finding::new(&member.host.name, "backup", result, message));
    }
    findings
}

/// Warns if this machine cannot read the file with the variables for backups.
fn missing_environment(backup: &Backup) -> Option<Finding> {
    let path = backup.environment.as_ref()?.display();
    let message =
        format!("this machine cannot read {path}, so `up` gives the hosts no new variables");
    let finding = Finding::new("cluster", "backup", Outcome::Warn, message);
    matches!(backup_job::environment(backup), Ok(BackupEnvironment::Keep)).then_some(finding)
}
