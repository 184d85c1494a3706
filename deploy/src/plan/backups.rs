//! Plans changes to the hosts' backup settings. These never restart a node.

use api::format::duration;
use api::messages::Message;
use hosts::{Backup, Inventory};
use paxos_host::protocol::{BackupDigests, SecretsChange};

use super::{HostPlan, Step};
use crate::artifacts::backup_job;
use crate::digest;
use crate::discovery::facts::{AllFacts, Facts};
use crate::error::Result;

/// Returns the step that applies the inventory's backup settings to a host, if its settings differ.
pub(super) fn step(inventory: &Inventory, facts: &Facts) -> Result<Option<Step>> {
    let installed = &facts.installed.backup_job;
    let Some(backup) = &inventory.backup else {
        return Ok((*installed != BackupDigests::default()).then_some(Step::StopBackups));
    };
    let environment_digest = match backup_job::environment(backup)? {
        // Neither this machine nor the host has the environment variables, so the backup command
        // would fail. The plan gets a note instead of a step.
        SecretsChange::Keep if installed.environment.is_none() => return Ok(None),
        SecretsChange::Keep => installed.environment.clone(),
        SecretsChange::Remove => None,
        SecretsChange::Replace(secret) => Some(digest::of_bytes(secret.0.as_bytes())),
    };
    let changes_environment = environment_digest != installed.environment;
    let settings_digest = digest::of_bytes(backup_job::settings(backup, None).as_bytes());
    let differs = changes_environment || installed.settings != Some(settings_digest);
    Ok(differs.then(|| Step::SetUpBackups {
        every: duration(backup.every.as_millis() as u64),
        executable: backup.send[0].clone(),
        changes_environment,
    }))
}

/// Adds a step that sends a test backup before the host gets its final backup settings. A failed
/// test leaves the host with the test's settings, which differ from the inventory's, so the next
/// `up` retries.
pub(super) fn add_test(host: &mut HostPlan) {
    if host.votes && host.steps.iter().any(|step| matches!(step, Step::SetUpBackups { .. })) {
        host.steps.push(Step::TryBackup);
    }
}

/// Returns a note listing the voters that are missing the backup command's environment variables,
/// if this machine does not have them either.
pub(super) fn note(inventory: &Inventory, facts: &AllFacts) -> Option<Message> {
    let backup @ Backup { environment: Some(path), .. } = inventory.backup.as_ref()? else {
        return None;
    };
    let is_missing_variables =
        |id| facts.get(&id).is_some_and(|found| found.installed.backup_job.environment.is_none());
    let names = Vec::from_iter(
        inventory.voters().filter(|it| is_missing_variables(it.id)).map(|it| &*it.name),
    );
    let is_missing_here = matches!(backup_job::environment(backup), Ok(SecretsChange::Keep));
    (is_missing_here && !names.is_empty()).then(|| {
        format!(
            "backups are not set up on {} because this machine cannot read {}: run `paxosctl up` \
             on a machine that has this file",
            names.join(", "),
            path.display()
        )
        .into()
    })
}
