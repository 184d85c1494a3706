//! The file layout on a host. NAME is always a prefix of a digest, so a file named this way never
//! changes.
//!
//! ```text
//! deploy_dir/
//!   paxos-host                  a copy of the confirmed agent, used at boot and by operators
//!   releases/NAME/paxos-node    a node binary
//!   node-NAME.toml              the settings that a node reads only at startup
//!   watchers/NAME/paxos-host    an agent binary
//!   watchers/NAME/NAME.json     setup from the inventory, and the unit generated from it
//!   watchers/trial              the record of the last unconfirmed agent deployment
//!   access.toml                 the reloadable settings; a rollback never reverts them
//!   ca.key                      the automatic CA with its key, on a node's host; the node never reads it
//!   backup.json                 when and how the host sends backups
//!   backup-environment.json     the secret variables of the backup command
//!   alert-secrets.json          the secret variables of a monitor's receivers
//!   custom-files.json           the operator's rules, scrape jobs and dashboards for a monitor
//!   services.json               the gateways and the monitor, for a node's status page
//!   state.json                  the confirmed deployment and the previous one
//!   members.toml  inventory.toml  preset.toml  history.json  audit.ndjson  lock
//! data_dir/
//!   trace/node.out              stdout and stderr of the node, and messages from its agent
//!   process-PID                 one socket for each gateway process
//!   redis.sock                  a gateway's client socket, if the inventory enables it
//! ```

use crate::digest;

pub const BINARY: &str = "paxos-host";
pub const RELEASES: &str = "releases";
pub const AGENTS: &str = "watchers";
pub const UNCONFIRMED_AGENT: &str = "watchers/trial";
pub const STATE: &str = "state.json";
pub const ACCESS: &str = config::ACCESS_FILE;
pub const CA: &str = "ca.key";
pub const BACKUP_JOB: &str = "backup.json";
pub const BACKUP_ENVIRONMENT: &str = "backup-environment.json";
pub const ALERT_SECRETS: &str = "alert-secrets.json";
pub const CUSTOM_FILES: &str = api::custom_files::FILE;
pub const MEMBERS: &str = "members.toml";
pub const INVENTORY: &str = "inventory.toml";
pub const PRESET: &str = "preset.toml";
pub const SERVICES: &str = api::service::LISTINGS_FILE;
/// The users that the inventory declared when `up` last applied them. It holds no secrets.
pub const USERS: &str = "users.json";
pub const HISTORY: &str = "history.json";
pub const AUDIT: &str = "audit.ndjson";
pub const LOCK: &str = "lock";
/// Marks the directory as belonging to a gateway or monitor. Contains `gateway CLUSTER` or
/// `monitor CLUSTER`.
pub const COMPANION: &str = "companion";
/// A marker file that exists on all hosts while `paxosctl destroy` removes their data.
/// `paxosctl up` refuses to run while it exists.
pub const WIPING: &str = "wiping";

// The following files are in the data directory.

pub const IDENTITY: &str = "identity";
/// A file whose contents change every time the node starts.
pub const STARTS: &str = "starts";
/// Marks the data directory of a removed node. A node with this file never starts again.
pub const TOMBSTONE: &str = "tombstone";
/// A running node keeps this file open. It contains the node's pid.
pub const JOURNAL_LOCK: &str = "journal/lock";
pub const LOG_DIR: &str = "trace";
pub const OUTPUT: &str = "trace/node.out";
/// The [`OUTPUT`] of the previous run. After a crash, it shows the reason.
pub const PREVIOUS_OUTPUT: &str = "trace/node.out.1";
/// A new node loads its initial data from the backup file whose name has this prefix, then removes
/// the file.
pub const BACKUP_PREFIX: &str = "backup-";
/// A marker file that exists until `restore` has copied the entire backup. It contains the file
/// name that the complete copy will have.
pub const UNFINISHED_BACKUP: &str = "backup-unfinished";
/// The node ignores directories whose names have this prefix.
pub const SET_ASIDE_PREFIX: &str = "replaced-";
/// A file in a `replaced-TIME` directory. Contains the name of the backup that replaced the data.
pub const REPLACED_BY: &str = "replaced-by";
/// The directory for `paxosctl recover`'s temporary files.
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

pub fn agent(name: &str) -> String {
    format!("{AGENTS}/{name}/{BINARY}")
}

pub fn setup(agent: &str, name: &str) -> String {
    format!("{AGENTS}/{agent}/{name}.json")
}

/// Returns the file name in the data directory for a backup with this digest.
pub fn backup(digest: &str) -> String {
    format!("{BACKUP_PREFIX}{}", digest::name(digest))
}

/// Returns the path at which `paxosctl recover` stores node `id`'s log.
pub fn recovered_log(id: u32) -> String {
    format!("{RECOVERY}/{id}.log")
}

/// Returns whether `name` is a file that `restore` creates in the data directory. While such a file
/// exists, no node has started there.
pub fn is_restore_file(name: &str) -> bool {
    name == UNFINISHED_BACKUP || name.strip_prefix(BACKUP_PREFIX).is_some_and(digest::is_name)
}

/// Returns whether an entry of the data directory belongs to the current node.
pub fn is_data(name: &str) -> bool {
    !config::is_file_system_entry(name)
        && !name.starts_with(BACKUP_PREFIX)
        && !name.starts_with(SET_ASIDE_PREFIX)
}
