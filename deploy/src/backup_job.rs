//! Turns `[backup]` of the inventory into the two files that a host needs to send backups.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use hosts::Backup;
use monitoring::backup_job::Settings;
use paxos_host::protocol::{BackupEnvironment, Secret};

use crate::error::{Error, Result};

pub fn settings(backup: &Backup, trial: Option<String>) -> String {
    let every_ms = backup.every.as_millis() as u64;
    let settings = Settings { every_ms, send: backup.send.clone(), trial };
    serde_json::to_string(&settings).expect("all keys are strings")
}

/// Reads the file `environment`. If this machine lacks the file, the hosts keep their variables.
pub fn environment(backup: &Backup) -> Result<BackupEnvironment> {
    let Some(path) = &backup.environment else { return Ok(BackupEnvironment::Remove) };
    let error =
        || Error::usage(format!("cannot read the variables for backups in {}", path.display()));
    let text = match std::fs::read_to_string(path) {
        Err(cause) if matches!(cause.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
            return Ok(BackupEnvironment::Keep);
        }
        text => text.map_err(|cause| error().because(cause))?,
    };
    let mut variables = BTreeMap::new();
    for (index, line) in text.lines().map(str::trim).enumerate() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        // No message quotes the line, because it holds a secret.
        let (name, value) = variable(line).map_err(|remedy| {
            error().because(format!("line {} is not valid", index + 1)).hint(remedy)
        })?;
        variables.insert(name, value);
    }
    let json = serde_json::to_string(&variables).expect("all keys are strings");
    Ok(BackupEnvironment::Replace(Secret(json)))
}

/// Parses `NAME=value`. Refuses a value that a shell would read differently. The operator loads the
/// same file into a shell to fetch a backup, and would notice a different password only then.
fn variable(line: &str) -> Result<(&str, &str), &'static str> {
    let is_name = |name: &str| {
        name.starts_with(|c: char| !c.is_ascii_digit())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    let parts = line.strip_prefix("export ").unwrap_or(line).trim_start().split_once('=');
    let (name, value) = parts.filter(|(name, _)| is_name(name)).ok_or("write NAME=value")?;
    if name == "PATH" {
        return Err("remove PATH, and write the full path of the program into `send`");
    }
    let inside = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
    let (value, special) = match (inside('\''), inside('"')) {
        (Some(value), _) => (value, "'\0"),
        (_, Some(value)) => (value, "\"$`\\\0"),
        _ => (value, "'\"$`\\ \t;&|<>()~\0"),
    };
    match value.contains(|c| special.contains(c)) {
        true => Err("write a value with special characters as NAME='value', and nothing behind it"),
        false => Ok((name, value)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_means_the_same_as_in_a_shell_or_is_refused() {
        for (line, value) in [
            ("A=s3:http://b/c=+", "s3:http://b/c=+"),
            ("export A='$b c'", "$b c"),
            ("A=\"b'\"", "b'"),
        ] {
            assert_eq!(variable(line), Ok(("A", value)));
        }
        for line in ["secret", "=b", "A = b", "A=$b", "A=b # c", "A=\"$b\"", "A='b", "PATH=/bin"] {
            assert!(variable(line).is_err(), "{line}");
        }
    }
}
