//! The values in requests and answers.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

use config::StoreVersions;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use crate::digest;

/// Everything that only a start of the node puts to the test. Each part is named by its digest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Deployment {
    #[serde(deserialize_with = "read_name")]
    pub release: String,
    #[serde(deserialize_with = "read_name")]
    pub settings: String,
    /// The `paxos-host` that runs the node.
    #[serde(deserialize_with = "read_name")]
    pub watcher: String,
    /// The [`Setup`], of which this `paxos-host` has made its unit.
    #[serde(deserialize_with = "read_name")]
    pub setup: String,
}

/// A deployment that runs until the node ends, unless `paxosctl` confirms it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Trial {
    pub deployment: Deployment,
    /// After a rollback, the host forgets the deployment before it. Otherwise, a second rollback
    /// would undo the first one.
    pub is_rollback: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedTrial {
    pub trial: Trial,
    /// The reason, and the last output of the node.
    pub why: String,
    /// The deployment that runs instead.
    pub returned_to: Deployment,
}

/// How the inventory wants the host to run its node.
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
}

impl Setup {
    pub fn name(&self) -> String {
        let json = serde_json::to_vec(self).expect("all keys are strings");
        digest::name(&digest::of_bytes(&json)).to_owned()
    }
}

/// What starts a node when its host boots: the systemd of the machine, `systemd --user` for the
/// account of the node, or a line `@reboot` in the crontab of this account.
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
    /// As `uname -m` prints it.
    pub arch: String,
    pub machine: Machine,
    /// The account that owns the deploy folder, or would own it.
    pub user: String,
    /// The name of the first process, for example systemd.
    pub init: String,
    /// The name of the `paxos-host` that answers. It is the watcher that `up` would install.
    pub offered_watcher: String,
    /// The releases whose programs have the digest of their name, oldest first.
    pub releases: Vec<String>,
    /// The deployment on trial, or else the confirmed one.
    pub current: Option<Deployment>,
    /// The settings of `current`. `None` if the file is lost.
    pub settings: Option<String>,
    pub access: Option<String>,
    /// The deployment that a rollback would select, with the text of its settings.
    pub former: Option<(Deployment, String)>,
    /// The store versions that the release of `former` applies.
    pub former_store_versions: Option<StoreVersions>,
    /// The store versions that the snapshots need. Left out if the node reports its status.
    pub stored_versions: Option<StoreVersions>,
    /// The digests of the other files, by name.
    pub digests: BTreeMap<String, String>,
    pub backup_job: BackupDigests,
    pub alert_secrets_digest: Option<String>,
    pub history: Option<String>,
    /// The copy of the inventory. Left out if the node runs.
    pub inventory: Option<String>,
    /// The ids in `members.toml`.
    pub enrolled: Vec<u32>,
    pub process: Option<Process>,
    /// The page `/status`.
    pub status: Option<String>,
    /// The output of `paxos-node crashes`.
    pub crashes: Option<String>,
    /// The output of `paxos-node diagnose`. `None` if it failed, as it does in release 0.3.
    pub diagnosis: Option<String>,
    /// True if the node's program cannot load its settings.
    pub refuses_settings: bool,
    #[serde(rename = "service")]
    pub supervisor: SupervisorState,
    pub data: DataFolder,
    pub data_volume: Volume,
    pub data_disk: Option<Disk>,
    pub troubles: Vec<Trouble>,
    pub volatile_deploy_dir: Option<Volatile>,
    pub volatile_data_dir: Option<Volatile>,
    /// True if a unit or a line of the crontab starts a watcher that is gone. So the host had a node,
    /// and has lost its deploy folder.
    pub has_orphaned_boot_entry: bool,
}

/// The digests of the files with which a host sends backups. `None` for a missing file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupDigests {
    pub settings: Option<String>,
    pub environment: Option<String>,
}

/// Identifies a running system. The machine id in `/etc` does not, because cloned machines have the
/// same id. Containers on one machine have the same boot id, but different namespaces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    pub boot_id: String,
    /// The network namespace. Nodes in the same namespace cannot use the same ports.
    pub network: String,
    /// The mount namespace. Nodes in the same namespace see the same folders.
    pub mounts: String,
    /// The pid namespace. A reboot ends all processes in it.
    pub processes: String,
    /// When the first process has started, in clock ticks. It shows the reboot of a container.
    pub init_started: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    pub pid: u32,
    pub uptime_seconds: u64,
    /// The name that the running program has by its digest, even if its file has another name.
    #[serde(deserialize_with = "read_name")]
    pub release: String,
    /// The deployment with which the node was started.
    pub deployment: Deployment,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SupervisorState {
    /// The setup of the deployment on trial, or else of the confirmed one. `None` on a new host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub setup: Option<Setup>,
    /// True if `up` would store another `paxos-host`, or must finish the installation of this one.
    pub is_outdated: bool,
    /// True if the installed `paxos-host` was changed or deleted after its installation.
    pub is_changed: bool,
    /// True if the unit or the line in the crontab was changed, disabled or deleted.
    pub has_lost_boot_entry: bool,
    pub boot: Boot,
    /// The best way to start the node at boot that this host and this account allow.
    pub offered: Boot,
    /// True if this host can enforce `memory_max`.
    pub limits_memory: bool,
    /// True if the host starts the node again after a crash.
    pub is_watched: bool,
    /// True if an operator has stopped the node, so it stays stopped after a reboot.
    pub is_stopped: bool,
    /// True if an operator has selected this node and stopped it, for example for a repair.
    pub is_held: bool,
    /// True if the installed watcher runs a gateway, and can start a trial beside it.
    pub can_start_beside: bool,
    /// The number of a gateway's former processes that still run and were not asked to end.
    pub retired_count: usize,
    pub trial: Option<Trial>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DataFolder {
    pub content: Data,
    /// True if the directory does not exist.
    pub is_missing: bool,
    /// A subdirectory with the identity of a node, as after `cp -a` into an existing directory.
    pub nested_node: Option<String>,
    /// The former data folder, if the inventory names a new one and the data was not moved yet.
    pub left_in: Option<String>,
    /// The name of a backup that the node would load at its first start.
    pub backup: Option<String>,
    /// The name of a backup that an interrupted run has not copied completely.
    pub missing_backup: Option<String>,
    /// The names of the backups that have replaced data of this host.
    pub replaced_by: Vec<String>,
    /// The paths of the folders with data of former nodes.
    pub old_data: Vec<String>,
    pub has_tombstone: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Data {
    /// The data folder is missing, empty or not formatted.
    #[default]
    Blank,
    /// The folder is formatted for a node with this identity.
    Identity(Identity),
    /// The folder has files, but no identity, and no program of a node can examine them.
    Unread { files: u64 },
    /// The data cannot be read at this moment, for example because of its permissions.
    NotNow { why: String },
    /// The node's program on this host tried to read the data folder and failed.
    Broken { said: String },
}

/// How the volume of the data directory compares with the one on which the node last ran. The
/// texts are mount points.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Volume {
    /// The host has no record for this directory. Release 0.3 writes none.
    #[default]
    Unrecorded,
    /// A volume is mounted at the recorded mount point. It may be a replacement.
    Same,
    /// Nothing is mounted at the recorded mount point.
    NotMounted { mount_point: String },
    /// The directory is now on another volume. The recorded one is mounted, or the data was moved.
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
    /// The newest store version that the program supports. `None` if no program was asked.
    pub store_version_newest: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    pub free_bytes: u64,
    /// `u64::MAX` for file systems that create inodes on demand.
    pub free_inodes: u64,
}

/// Why the files in a folder can get lost, although no disk fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Volatile {
    InMemory,
    /// The file system ignores syncs.
    NeverSynced,
    /// The folder is in `/tmp`, which a boot empties.
    Temporary,
}

/// Something is wrong with a folder of the node. `paxosctl` has the text and the remedy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trouble {
    pub folder: Folder,
    /// Where the cause is: the folder itself, a folder above it, or a mount point.
    pub place: String,
    pub cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Folder {
    Deploy,
    Data,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The disk is in `/etc/fstab`, but is not mounted.
    Unmounted,
    ReadOnly,
    NoExec,
    /// Another account than root can write to the place.
    Open,
    /// The place belongs to another account than root.
    Foreign,
    /// The account of the node may not enter the place.
    Closed,
    /// The data folder does not belong to the account of the node, and cannot simply be given to it.
    DataOfOtherAccount,
    /// The deploy folder does not belong to the login, which does not use sudo.
    NotOfLogin,
    /// The login may not write to the place.
    Unwritable,
    NotAFolder,
    NoSpace,
    Quota,
    Immutable,
}

/// The answer of a node to a request for a page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Page {
    Stopped,
    /// The node runs, but does not answer.
    Silent,
    /// The node answers with an error, because it still reads its journal.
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

/// What the node's program prints before and after the file of a download.
#[derive(Debug, Serialize, Deserialize)]
pub struct Downloaded {
    /// A line of JSON that describes the file.
    pub head: String,
    pub digest: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Probe {
    pub machine_id: String,
    /// The troubles that only a write shows, such as a quota.
    pub troubles: Vec<Trouble>,
    pub ports: Vec<(u16, PortUse)>,
    /// Only root may listen on a lower port.
    pub lowest_port: u16,
    /// True if the host does not have the address on which the node would listen.
    pub lacks_listen_address: bool,
    /// The hard limit of open files for a login, and for the running node.
    pub nofile: u64,
    pub nofile_of_node: Option<u64>,
    pub syncs_us: Vec<u64>,
    /// True if systemd ends the processes of an account when it logs out.
    pub kills_user_processes: bool,
    /// True if cron runs, but the account of the node may have no crontab.
    pub is_refused_by_cron: bool,
    /// The folders on disks that the host would not mount at its next boot.
    pub mounted_by_hand: Vec<Folder>,
    /// True if the file system of the data folder needs free space to overwrite a file.
    pub is_data_copy_on_write: bool,
    pub deploy_disk: Option<Disk>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PortUse {
    Free,
    /// The node of this host listens on the port.
    Own,
    Process {
        pid: u32,
        name: String,
    },
    /// A process of another account listens on the port.
    Unknown,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Reach {
    /// One result for each target, in their order.
    pub connections: Vec<Connection>,
    /// The addresses on which programs of this host listen.
    pub listeners: Vec<SocketAddr>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Connection {
    /// `answer` is what the program has sent after the request for `/status`.
    Accepted {
        took_us: u64,
        answer: String,
    },
    Refused {
        took_us: u64,
    },
    /// No answer has come. A dead host and a firewall look the same.
    Blocked,
}

/// The command that holds the operator lock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// Random id of the command. Its entries in the audit log have the same id.
    pub token: String,
    pub who: String,
    pub what: String,
    /// When the lock was taken, as RFC 3339, by the clock of the operator's machine.
    pub since: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// Empty if the holder could not write its name, for example on a full disk.
    pub holder: Holder,
    /// True if the command has ended. The host frees the lock when it has finished its last request.
    pub is_ending: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Started {
    pub pid: u32,
    /// False if the node was running already.
    pub is_new: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Stopped {
    pub was_running: bool,
    /// True if the node did not stop in time.
    pub was_killed: bool,
    /// False if the state file could not be written. Then the node starts at the next boot.
    pub is_recorded: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Failure {
    Trouble(Trouble),
    /// Another command holds the operator lock.
    Locked(Held),
    /// This command does not hold the operator lock, or no longer.
    LockLost,
    /// A file could not be written or read because of permissions, free space or a read-only disk.
    Disk(String),
    /// The node's program cannot read the backup.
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
            Failure::Trouble(Trouble { place, .. }) => {
                write!(f, "cannot use {place}: `paxosctl check` shows the reason")
            }
            Failure::Locked(_) => f.write_str("another command holds the operator lock"),
            Failure::LockLost => f.write_str("this command does not hold the operator lock"),
        }
    }
}

/// Reads a [`digest::name`]. Another text could lead to another folder.
fn read_name<'a, D: Deserializer<'a>>(from: D) -> Result<String, D::Error> {
    let name = String::deserialize(from)?;
    match digest::is_name(&name) {
        true => Ok(name),
        false => Err(D::Error::custom("each part of a deployment must be named by 12 hex digits")),
    }
}

/// Reads hex digits, which `-` may separate. The parts of an identity go into files and arguments on
/// other hosts. So a host must not send a path or an option instead.
fn read_hex<'a, D: Deserializer<'a>>(from: D) -> Result<String, D::Error> {
    let text = String::deserialize(from)?;
    if text.starts_with('-') || !text.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-') {
        return Err(D::Error::custom("an identity may contain only hex digits"));
    }
    Ok(text)
}
