//! Converts the inventory's `[backup]` table into the two files that a host needs to run the backup
//! job.

use api::backup_job::Settings;
use hosts::Backup;
use paxos_host::protocol::{Secret, SecretsChange};

use crate::error::Result;

pub fn settings(backup: &Backup, test_id: Option<String>) -> String {
    let every_ms = backup.every.as_millis() as u64;
    let settings = Settings { every_ms, send: backup.send.clone(), test_id };
    serde_json::to_string(&settings).expect("all keys are strings")
}

/// Reads the environment file that `backup.environment` names. If the file is not available on this
/// machine, the hosts keep their current environment variables.
pub fn environment(backup: &Backup) -> Result<SecretsChange> {
    let Some(path) = &backup.environment else { return Ok(SecretsChange::Remove) };
    let Some(variables) = crate::artifacts::environment::read(path)? else {
        return Ok(SecretsChange::Keep);
    };
    let json = serde_json::to_string(&variables).expect("all keys are strings");
    Ok(SecretsChange::Replace(Secret(json)))
}
