//! The audit log of all `paxosctl` commands, kept as a file on each host. A command appends one
//! line when it starts and another when it finishes. Commands that do not take the operator lock
//! append only the second line. Most arguments are omitted, because they could contain secrets.

use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use api::format::{parse_sanitized, sanitize_text};
use monitoring::date::rfc3339;
use paxos_host::protocol::{AppendAudit, ReadAudit};
use serde::{Deserialize, Serialize};

use crate::digest;
use crate::error::{Error, Kind, Result};
use crate::remote::fleet::{Fleet, Member};

/// The `result` of the entry that a command writes when it starts. If there is no second entry, the
/// command is still running or was killed.
pub const RUNNING: &str = "running";
/// The result of a successful command.
pub const OK: &str = "ok";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Random id of one `paxosctl` invocation. Its entries have the same id on all hosts.
    pub id: String,
    /// The entry's RFC 3339 timestamp, from the clock of the operator's machine.
    pub time: String,
    pub who: String,
    pub cluster: String,
    pub what: String,
    pub result: String,
    pub duration_ms: u64,
}

impl Entry {
    /// Returns the audit entry for the `paxosctl` command `what`, which is starting now.
    pub fn begin(inventory: &hosts::Inventory, what: &str) -> Result<Entry> {
        Ok(Entry {
            id: digest::random(6)
                .map_err(|cause| Error::new(Kind::Internal, what).because(cause))?,
            time: rfc3339(SystemTime::now()),
            who: operator(),
            cluster: inventory.cluster.name.clone(),
            what: what.to_owned(),
            result: RUNNING.to_owned(),
            duration_ms: 0,
        })
    }

    /// Records the `paxosctl` command's result and duration in this entry.
    pub fn end<T>(&mut self, outcome: &Result<T>, duration: Duration) {
        self.result = match outcome {
            Ok(_) => OK.to_owned(),
            // Omit the error's causes, because they may contain secrets.
            Err(Error { kind, host, headline, .. }) => {
                format!("{kind:?} {}: {headline}", host.as_deref().unwrap_or("-"))
            }
        };
        self.duration_ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    }
}

pub(crate) async fn append_on(member: &Member, entry: &Entry) -> Result<()> {
    let line = serde_json::to_string(entry).expect("all keys of an entry are strings");
    member.call("write to the audit log", AppendAudit(line)).await
}

/// Appends the entry to every host's audit log, and returns the names of the hosts where that
/// failed. Never fails itself, because a missing entry must not stop the `paxosctl` command.
pub async fn append(fleet: &Fleet, entry: &Entry) -> Vec<String> {
    let (_, errors) = fleet.gather(async |member| append_on(&member, entry).await).await;
    errors.into_iter().filter_map(|error| Some(error.host?.into())).collect()
}

/// Returns the last `count` `paxosctl` commands in one host's audit log, oldest first. A command
/// writes one line when it starts and one when it finishes, and the second replaces the first.
pub async fn read(member: &Member, count: usize) -> Result<Vec<Entry>> {
    /// Maximum length of an audit log line. Any longer line must be forged, and parsing it would
    /// take many times its length in memory.
    const LINE_BYTES_MAX: usize = 256 << 10;
    let log = member.session.collect("read the audit log", ReadAudit { lines: 2 * count }).await?;
    let mut entries: Vec<Entry> = Vec::new();
    // Limit the number of lines, because a compromised host could send so many that the search
    // below takes minutes.
    let lines = log.lines().take(2 * count).filter(|line| line.len() <= LINE_BYTES_MAX);
    for entry in lines.filter_map(|line| parse_sanitized::<Entry>(line).ok()) {
        match entries.iter_mut().find(|known| known.id == entry.id) {
            Some(known) => *known = entry,
            None => entries.push(entry),
        }
    }
    Ok(entries.split_off(entries.len().saturating_sub(count)))
}

/// Returns who is running this command: the variable `PAXOS_OPERATOR`, or else `USER@MACHINE`.
pub fn operator() -> String {
    static OPERATOR: LazyLock<String> = LazyLock::new(find_operator);
    OPERATOR.clone()
}

fn find_operator() -> String {
    let env_var = |name: &str| std::env::var(name).ok().filter(|user| !user.is_empty());
    if let Some(name) = env_var("PAXOS_OPERATOR") {
        return sanitize_text(&format!("{:.100}", name.trim()));
    }
    let user = env_var("SUDO_USER")
        .or_else(|| env_var("USER"))
        .or_else(user_by_uid)
        .unwrap_or_else(|| "unknown".to_owned());
    let machine = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    format!("{user}@{}", machine.trim())
}

fn user_by_uid() -> Option<String> {
    let output = std::process::Command::new("id").arg("-un").output().ok()?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned()).filter(|name| !name.is_empty())
}
