//! The names of the files on a host.
//!
//! ```text
//! deploy_dir/
//!   paxos-host                  a copy of the confirmed watcher, for the boot and for operators
//!   releases/NAME/paxos-node    NAME is the beginning of the digest, so the file never changes
//!   node-NAME.toml              the settings that a node reads only at its start; named in the same way
//!   watchers/NAME/paxos-host    this program; named in the same way
//!   watchers/NAME/NAME.json     a setup of the inventory, and the unit that this program has made of it
//!   watchers/trial              the last trial of a watcher
//!   access.toml                 the settings that a node reloads; a rollback never takes them back
//!   backup.json                 when and how the host sends backups
//!   backup-environment.json     the secret variables of the command for backups
//!   alert-secrets.json          the secret variables of a monitor's receivers
//!   state.json                  the confirmed deployment, and the one before it
//!   members.toml  inventory.toml  preset.toml  history.json  audit.ndjson  lock
//! data_dir/
//!   trace/node.out              what the node and its watcher have printed
//!   process-PID                 the socket of each process of a gateway
//!   redis.sock                  the socket for the clients of a gateway, if the inventory asks for it
//! ```

use crate::digest;

pub const PROGRAM: &str = "paxos-host";
pub const RELEASES: &str = "releases";
pub const WATCHERS: &str = "watchers";
pub const WATCHER_TRIAL: &str = "watchers/trial";
pub const STATE: &str = "state.json";
pub const ACCESS: &str = config::ACCESS_FILE;
pub const BACKUP_JOB: &str = "backup.json";
pub const BACKUP_ENVIRONMENT: &str = "backup-environment.json";
pub const ALERT_SECRETS: &str = "alert-secrets.json";
pub const MEMBERS: &str = "members.toml";
pub const INVENTORY: &str = "inventory.toml";
pub const PRESET: &str = "preset.toml";
pub const HISTORY: &str = "history.json";
pub const AUDIT: &str = "audit.ndjson";
pub const LOCK: &str = "lock";
/// Says that the folder belongs to a gateway or monitor: `gateway CLUSTER` or `monitor CLUSTER`.
pub const COMPANION: &str = "companion";
/// Exists on all hosts while `destroy` removes their data. `up` refuses to run then.
pub const WIPING: &str = "wiping";

// The following files are in the data folder.

pub const IDENTITY: &str = "identity";
/// Each start of the node changes this file.
pub const STARTS: &str = "starts";
/// Marks the data folder of a removed node. A node with this file never starts again.
pub const TOMBSTONE: &str = "tombstone";
/// A running node keeps this file open, and has written its process id into it.
pub const JOURNAL_LOCK: &str = "journal/lock";
pub const TRACE: &str = "trace";
pub const OUTPUT: &str = "trace/node.out";
/// The [`OUTPUT`] before the last start. After a crash, it has the reason.
pub const FORMER_OUTPUT: &str = "trace/node.out.1";
/// A new node loads a file whose name begins with this text, and then removes it.
pub const BACKUP_PREFIX: &str = "backup-";
/// Exists until `restore` has copied the whole backup. It contains the name of the complete copy.
pub const UNFINISHED_BACKUP: &str = "backup-unfinished";
/// A node ignores folders whose names begin with this text.
pub const SET_ASIDE_PREFIX: &str = "replaced-";
/// A file in a folder `replaced-TIME`. It contains the name of the backup that has replaced the data.
pub const REPLACED_BY: &str = "replaced-by";
/// The folder for the temporary files of `recover`.
pub const RECOVERY: &str = "replaced-recovery";

pub fn release(name: &str) -> String {
    format!("{RELEASES}/{name}/paxos-node")
}

pub fn settings(name: &str) -> String {
    format!("node-{name}.toml")
}

/// Returns NAME if the file is `node-NAME.toml`.
pub fn name_of_settings(file: &str) -> Option<&str> {
    file.strip_prefix("node-")?.strip_suffix(".toml").filter(|name| digest::is_name(name))
}

pub fn watcher(name: &str) -> String {
    format!("{WATCHERS}/{name}/{PROGRAM}")
}

pub fn setup(watcher: &str, name: &str) -> String {
    format!("{WATCHERS}/{watcher}/{name}.json")
}

/// Returns the name that a backup with this digest gets in the data folder.
pub fn backup(digest: &str) -> String {
    format!("{BACKUP_PREFIX}{}", digest::name(digest))
}

/// Returns the file in which `recover` collects the log of node `id`.
pub fn recovered_log(id: u32) -> String {
    format!("{RECOVERY}/{id}.log")
}

/// Returns whether `restore` has created this file in the data folder. While such a file exists, no
/// node has started there.
pub fn is_of_restore(name: &str) -> bool {
    name == UNFINISHED_BACKUP || name.strip_prefix(BACKUP_PREFIX).is_some_and(digest::is_name)
}

/// Returns whether a name in the data folder belongs to the present node.
pub fn is_data(name: &str) -> bool {
    !config::is_name_of_disk(name)
        && !name.starts_with(BACKUP_PREFIX)
        && !name.starts_with(SET_ASIDE_PREFIX)
}
