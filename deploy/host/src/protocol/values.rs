//! The types used in requests and responses.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

use config::StoreVersions;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use crate::digest;

/// The release, settings, agent and setup that a node runs with: everything that can only be tested
/// by starting the node. Each part is identified by its digest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Deployment {
    #[serde(deserialize_with = "read_name")]
    pub release: String,
    #[serde(deserialize_with = "read_name")]
    pub settings: String,
    /// The agent: the `paxos-host` binary that runs the node.
    #[serde(deserialize_with = "read_name")]
    #[serde(rename = "watcher")]
    pub agent: String,
    /// The [`Setup`] from which the agent's systemd unit was generated.
    #[serde(deserialize_with = "read_name")]
    pub setup: String,
}

/// A deployment that is rolled back when the node exits, unless `paxosctl` confirms it first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UnconfirmedDeployment {
    pub deployment: Deployment,
    /// True for a rollback. Confirming it makes the host forget the previous deployment, because a
    /// second rollback would otherwise undo the first.
    pub is_rollback: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedDeployment {
    #[serde(rename = "trial")]
    pub unconfirmed: UnconfirmedDeployment,
    /// The reason, followed by the node's last output.
    pub why: String,
    /// The deployment that the host rolled back to.
    #[serde(rename = "returned_to")]
    pub rolled_back_to: Deployment,
}

/// The inventory's settings for how the host runs its node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setup {
    /// The file name of the systemd unit.
    pub unit: String,
    pub description: String,
    pub data_dir: String,
    pub allows_systemd: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forbids_cron: bool,
    pub nofile: Option<u64>,
    /// In bytes.
    pub memory_max: Option<u64>,
    /// Whether a process compiles code while it runs, as some releases of Grafana do.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub generates_code: bool,
}

impl Setup {
    pub fn name(&self) -> String {
        let json = serde_json::to_vec(self).expect("all keys are strings");
        digest::name(&digest::of_bytes(&json)).to_owned()
    }
}

/// What starts a node at boot: the system's systemd, `systemd --user` for the node's account, or an
/// `@reboot` line in that account's crontab.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Boot {
    System,
    User,
    Cron,
    /// After a reboot, an operator has to start the node.
    #[default]
    None,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Survey {
    /// As printed by `uname -m`.
    pub arch: String,
    pub machine: Machine,
    /// The account that owns, or would own, the deploy directory.
    pub user: String,
    /// The name of the init process, for example systemd.
    pub init: String,
    /// The digest prefix of the `paxos-host` binary that sent this response. `paxosctl up` would
    /// install this binary as the agent.
    pub offered_agent: String,
    /// The names of the intact releases, oldest first. A release is intact if its binary matches
    /// the digest in its name.
    pub releases: Vec<String>,
    /// The unconfirmed deployment if there is one, otherwise the confirmed one.
    pub current: Option<Deployment>,
    /// The settings of `current`. `None` if the file is missing.
    pub settings: Option<String>,
    pub access: Option<String>,
    /// The certificate and key of the automatic CA.
    pub ca: Option<String>,
    /// The deployment that a rollback would select, with the contents of its settings file.
    pub previous: Option<(Deployment, String)>,
    /// What the releases of `current` and `previous` print for `--version`, by release name.
    pub versions: BTreeMap<String, String>,
    /// The store versions supported by the `previous` deployment's release.
    pub previous_store_versions: Option<StoreVersions>,
    /// The store versions needed to load the node's snapshots. Omitted if the node responds to
    /// `/status`.
    pub stored_versions: Option<StoreVersions>,
    /// The digests of the other files in the deploy directory, keyed by file name.
    pub digests: BTreeMap<String, String>,
    pub backup_job: BackupDigests,
    pub alert_secrets_digest: Option<String>,
    /// Describes a monitor's custom files.
    pub custom_files: api::custom_files::Manifest,
    pub history: Option<String>,
    pub declared_users: Option<String>,
    /// The host's copy of the inventory. Omitted if the node is running.
    pub inventory: Option<String>,
    /// The node ids listed in `members.toml`.
    pub member_ids: Vec<u32>,
    pub process: Option<Process>,
    /// The node's `/status` response.
    pub status: Option<String>,
    /// The output of `paxos-node crashes`.
    pub crashes: Option<String>,
    /// The output of `paxos-node diagnose`. `None` if it failed.
    pub diagnosis: Option<String>,
    /// True if `paxos-node` cannot load its settings.
    pub rejects_settings: bool,
    pub supervisor: SupervisorState,
    pub data: DataDirectory,
    pub data_volume: Volume,
    pub data_disk: Option<Disk>,
    pub problems: Vec<DirectoryProblem>,
    pub volatile_deploy_dir: Option<Volatile>,
    pub volatile_data_dir: Option<Volatile>,
    /// True if a unit or crontab line starts an agent that no longer exists, which means that the
    /// host had a node but lost its deploy directory.
    pub has_orphaned_boot_entry: bool,
}

/// The digests of the backup job's files. `None` for a missing file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupDigests {
    pub settings: Option<String>,
    pub environment: Option<String>,
}

/// Identifies a running system. The machine id in `/etc` is not enough, because cloned machines
/// share it. Containers on one machine share a boot id but have different namespaces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    pub boot_id: String,
    /// The network namespace. Nodes in the same namespace cannot use the same ports.
    pub network: String,
    /// The mount namespace. Nodes in the same namespace see the same directories.
    pub mounts: String,
    /// The pid namespace. A reboot kills all processes in it.
    pub processes: String,
    /// Start time of the init process, in clock ticks. It changes when a container restarts.
    pub init_started: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    pub pid: u32,
    pub uptime_seconds: u64,
    /// The release name computed from the running binary's digest. It may differ from the name of
    /// the directory that the binary is stored in.
    #[serde(deserialize_with = "read_name")]
    pub release: String,
    /// The deployment with which the node was started.
    pub deployment: Deployment,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SupervisorState {
    /// The setup of the unconfirmed deployment if there is one, otherwise of the confirmed one.
    /// `None` on a new host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub setup: Option<Setup>,
    /// True if `up` would store a different `paxos-host` binary, or has to finish installing the
    /// one that is already stored.
    pub is_outdated: bool,
    /// True if the installed `paxos-host` was modified or deleted after installation.
    pub is_changed: bool,
    /// True if the unit or crontab line was modified, disabled or deleted.
    pub has_lost_boot_entry: bool,
    pub boot: Boot,
    /// The best boot mechanism available to this account on this host.
    pub available_boot: Boot,
    /// True if this host can enforce `memory_max`.
    pub can_limit_memory: bool,
    /// True if the agent is running, so the node is restarted after a crash.
    pub is_agent_running: bool,
    /// True if an operator stopped the node, so it stays stopped after a reboot.
    pub is_stopped: bool,
    /// True if an operator stopped this particular node, for example for a repair.
    pub is_held_stopped: bool,
    /// True if the installed agent is running a gateway and can start an unconfirmed deployment
    /// alongside it.
    pub can_start_alongside: bool,
    /// Number of old gateway processes that are still running and have not been told to exit.
    pub draining_count: usize,
    pub unconfirmed: Option<UnconfirmedDeployment>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DataDirectory {
    pub content: Data,
    /// True if the directory does not exist.
    pub is_missing: bool,
    /// A subdirectory that contains a node identity, as after `cp -a` into an existing directory.
    pub nested_node: Option<String>,
    /// The previous data directory, if the inventory specifies a new one and the data has not been
    /// moved yet.
    pub previous_data_dir: Option<String>,
    /// The name of a backup that the node would load on its first start.
    pub backup: Option<String>,
    /// The name of a backup that an interrupted run did not finish copying.
    pub missing_backup: Option<String>,
    /// Names of the backups that replaced earlier data on this host.
    pub replaced_by: Vec<String>,
    /// Paths of the directories that hold previous nodes' data.
    pub old_data: Vec<String>,
    pub has_tombstone: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Data {
    /// The data directory is missing, empty or not formatted.
    #[default]
    Blank,
    /// The directory is formatted for a node with this identity.
    Identity(Identity),
    /// The directory contains files but no identity, and no node binary is available to inspect
    /// them.
    Unidentified { files: u64 },
    /// The data cannot be read right now, for example because of its permissions.
    Unavailable { why: String },
    /// `paxos-node` tried to read the data directory and failed.
    Broken { output: String },
}

/// How the data directory's volume compares with the one the node last ran on. The strings are
/// mount points.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Volume {
    /// The host has not recorded which volume this directory is on.
    #[default]
    Unrecorded,
    /// A volume is mounted at the recorded mount point, though not necessarily the same disk as
    /// before.
    Same,
    /// Nothing is mounted at the recorded mount point.
    NotMounted { mount_point: String },
    /// The directory is now on a different volume than the recorded one. Either the recorded volume
    /// is still mounted, or the data was moved.
    Other { recorded: String, present: String },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub id: u32,
    #[serde(deserialize_with = "read_hex")]
    pub cluster_uuid: String,
    #[serde(deserialize_with = "read_hex")]
    pub incarnation: String,
    #[serde(deserialize_with = "read_hex")]
    pub public_key: String,
    /// The newest store version that the node binary supports. `None` if the identity file was read
    /// directly, without running the binary.
    pub store_version_newest: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    pub free_bytes: u64,
    /// `u64::MAX` for file systems that allocate inodes on demand.
    pub free_inodes: u64,
}

/// Why the files in a directory can be lost even without a disk failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Volatile {
    InMemory,
    /// The file system ignores fsync.
    NeverSynced,
    /// The directory is in `/tmp`, which is cleared at boot.
    Temporary,
}

/// A problem with one of the node's directories. `paxosctl` turns it into a message and a remedy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryProblem {
    pub directory: Directory,
    /// Where the cause lies: the directory itself, one of its parents, or a mount point.
    pub location: String,
    pub cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Directory {
    Deploy,
    Data,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The file system is listed in `/etc/fstab` but is not mounted.
    Unmounted,
    ReadOnly,
    NoExec,
    /// An account other than root can write to the path.
    WritableByOthers,
    /// The path is owned by an account other than root.
    ForeignOwner,
    /// The node's account is not allowed to enter the directory.
    Inaccessible,
    /// The data directory is not owned by the node's account, and its owner cannot safely be
    /// changed.
    DataOwnedByOtherAccount,
    /// The deploy directory is not owned by the login account, which does not use sudo.
    NotOwnedByLogin,
    /// The login account cannot write to the path.
    Unwritable,
    NotADirectory,
    NoSpace,
    Quota,
    Immutable,
}

/// The result of querying a node's HTTP endpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StatusResponse {
    Stopped,
    /// The node is running but not responding.
    Unresponsive,
    /// The node responded with an error, because it is still reading its journal.
    Loading(String),
    Text(String),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Output {
    /// The exit code, or 128 plus the signal.
    pub status: i32,
    pub stdout: String,
    pub stderr: String,
}

/// What `paxos-node` prints before and after a downloaded file.
#[derive(Debug, Serialize, Deserialize)]
pub struct Downloaded {
    /// A line of JSON that describes the file.
    pub head: String,
    pub digest: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Probe {
    pub machine_id: String,
    /// Problems that only a write reveals, such as an exceeded quota.
    pub problems: Vec<DirectoryProblem>,
    pub ports: Vec<(u16, PortUse)>,
    /// The lowest port that an unprivileged process may listen on.
    pub lowest_port: u16,
    /// True if the address that the node would listen on is not assigned to this host.
    pub is_listen_address_missing: bool,
    /// The hard limit on open files for a login session, and for the running node.
    pub nofile: u64,
    pub node_nofile: Option<u64>,
    pub syncs_us: Vec<u64>,
    /// True if systemd kills an account's processes at logout.
    pub kills_user_processes: bool,
    /// True if cron is running, but the node's account is not allowed to have a crontab.
    pub is_denied_by_cron: bool,
    /// The directories on disks that would not be mounted at the next boot.
    pub manually_mounted: Vec<Directory>,
    /// True if the data directory's file system needs free space to overwrite a file.
    pub is_data_copy_on_write: bool,
    pub deploy_disk: Option<Disk>,
    pub is_clock_synchronized: bool,
    /// If SELinux is enforcing: the type that files in the deploy directory get, such as `usr_t`.
    pub selinux_type: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PortUse {
    Free,
    /// This host's node is listening on the port.
    Own,
    Process {
        pid: u32,
        name: String,
    },
    /// Another account's process is listening on the port.
    Unknown,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Reachability {
    /// One result per target, in the same order.
    pub connections: Vec<Connection>,
    /// The addresses that processes on this host are listening on.
    pub listeners: Vec<SocketAddr>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Connection {
    /// The connection succeeded. `response` holds what the server sent in response to the `/status`
    /// request.
    Accepted {
        took_us: u64,
        response: String,
    },
    Refused {
        took_us: u64,
    },
    /// No response. A dead host and a firewall that drops packets are indistinguishable.
    TimedOut,
    /// The kernel or a router reported that the address is unreachable. A dead host in the same
    /// network and a firewall that rejects packets also cause this.
    NoRoute,
    /// The host name does not resolve to any address.
    Unresolved,
}

/// The `paxosctl` command that holds the operator lock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// The command's random id, which also appears in its audit log entries.
    pub token: String,
    pub who: String,
    pub what: String,
    /// When the lock was acquired, in RFC 3339 format, according to the operator's machine.
    pub since: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockStatus {
    /// Empty if the holder could not write its name, for example on a full disk.
    pub holder: Holder,
    /// True if the command has disconnected. The host releases the lock once it has finished the
    /// last request.
    pub is_ending: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Started {
    pub pid: u32,
    /// False if the node was already running.
    pub is_new: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Stopped {
    pub was_running: bool,
    /// True if the node did not stop in time.
    pub was_killed: bool,
    /// False if the state file could not be written, in which case the node starts at the next
    /// boot.
    pub is_recorded: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Failure {
    DirectoryProblem(DirectoryProblem),
    /// Another command holds the operator lock.
    Locked(LockStatus),
    /// This command does not hold the operator lock, or has lost it.
    LockLost,
    /// A file could not be read or written because of permissions, a full disk or a read-only file
    /// system.
    Disk(String),
    /// `paxos-node` cannot read the backup.
    BadBackup(String),
    Other(String),
}

impl fmt::Display for Boot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Boot::System => "systemd",
            Boot::User => "systemd --user",
            Boot::Cron => "cron",
            Boot::None => "nothing",
        })
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Disk(text) | Failure::BadBackup(text) | Failure::Other(text) => {
                f.write_str(text)
            }
            Failure::DirectoryProblem(DirectoryProblem { location, .. }) => {
                write!(f, "cannot use {location}: `paxosctl check` shows the reason")
            }
            Failure::Locked(_) => f.write_str("another command holds the operator lock"),
            Failure::LockLost => f.write_str("this command does not hold the operator lock"),
        }
    }
}

/// Deserializes a [`digest::name`]. Any other string could be used for path traversal.
fn read_name<'a, D: Deserializer<'a>>(from: D) -> Result<String, D::Error> {
    let name = String::deserialize(from)?;
    match digest::is_name(&name) {
        true => Ok(name),
        false => Err(D::Error::custom("each part of a deployment must be named by 12 hex digits")),
    }
}

/// Deserializes hex digits, optionally separated by `-`. Identity fields end up in files and
/// command arguments on other hosts, so a compromised host must not be able to put a path or an
/// option in them.
fn read_hex<'a, D: Deserializer<'a>>(from: D) -> Result<String, D::Error> {
    let text = String::deserialize(from)?;
    if text.starts_with('-') || !text.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-') {
        return Err(D::Error::custom("an identity may contain only hex digits"));
    }
    Ok(text)
}
