//! What `paxosctl` can ask of a host. The table in [`super`] has the type of each answer.

use std::net::IpAddr;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use super::values::{Deployment, Holder, Setup, Trial};
use crate::layout;

/// Reads the state of the host. Changes nothing.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReadSurvey {
    /// False if the inventory forbids systemd.
    pub allows_systemd: bool,
    pub forbids_cron: bool,
}

/// Reads the page `/status` of the node.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReadStatus;

/// The files in the deploy folder that `paxosctl` reads and writes as a whole.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum TextFile {
    Members,
    Inventory,
    Preset,
    History,
    Wiping,
    Companion,
}

impl TextFile {
    pub fn name(self) -> &'static str {
        match self {
            TextFile::Members => layout::MEMBERS,
            TextFile::Inventory => layout::INVENTORY,
            TextFile::Preset => layout::PRESET,
            TextFile::History => layout::HISTORY,
            TextFile::Wiping => layout::WIPING,
            TextFile::Companion => layout::COMPANION,
        }
    }
}

/// The answer is `None` if the file does not exist.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReadFile(pub TextFile);

/// Sends the last lines of the audit log as data.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReadAudit {
    pub lines: usize,
}

/// Sends lines as data: the last `lines` of the node's output, then those of its log file.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ReadLogs {
    pub lines: usize,
    /// Only lines with this text count.
    pub grep: Option<String>,
    /// True if new lines follow, until the connection ends.
    pub follows: bool,
    /// Only lines from this time on count.
    pub since: Option<SystemTime>,
}

/// A reason why the answer to [`ReadLogs`] lacks lines. It is a line of JSON among the other lines,
/// because an answer with `follows` has no end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "log_gap")]
pub enum LogGap {
    /// More than `lines` lines were written after `since`.
    OverLimit,
    /// The oldest remaining line is newer than `since`.
    BeginsLater { time: SystemTime },
    /// New lines came faster than they were passed on.
    Flood,
}

/// Reads the item of `paxosctl debug bundle` that has this file name.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReadItem(pub String);

/// The answer is the time of the host, in ms since 1970.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReadClock;

/// Tests whether the host can run a node, and measures its disk. Leaves no file.
#[derive(Debug, Serialize, Deserialize)]
pub struct RunProbe {
    pub listen: IpAddr,
    pub ports: Vec<u16>,
    pub syncs: usize,
}

/// The answer is true if the job for backups would find this program.
#[derive(Debug, Serialize, Deserialize)]
pub struct FindProgram(pub String);

/// Tries to connect to all targets at the same time.
#[derive(Debug, Serialize, Deserialize)]
pub struct Connect(pub Vec<Target>);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Target {
    /// As host:port.
    pub address: String,
    /// The fastest attempt counts, because a single one can be slow on a busy machine.
    pub attempts: usize,
    /// True if the page `/status` is requested through the connection.
    pub reads_status: bool,
}

/// Runs a line of the operator in `sh`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Exec {
    pub line: String,
    /// True if the line runs in the deploy folder, under the account of the node.
    pub as_node: bool,
    pub seconds: u64,
}

/// Runs the node's program with its settings and these arguments, under the account of the node.
#[derive(Debug, Serialize, Deserialize)]
pub struct AskNode {
    pub arguments: Vec<String>,
    pub seconds: u64,
}

/// Like [`AskNode`], for `backup send` and `backup log`. Sends the file that they print as data.
#[derive(Debug, Serialize, Deserialize)]
pub struct Download {
    pub arguments: Vec<String>,
}

/// Prepares the host for a login without root rights: creates the account, gives it both folders,
/// and lets its `systemd --user` run without a login.
#[derive(Debug, Serialize, Deserialize)]
pub struct Bootstrap {
    pub account: String,
    /// Public ssh keys that may log in to the account.
    pub keys: Vec<String>,
}

/// Appends a line to the audit log.
#[derive(Debug, Serialize, Deserialize)]
pub struct AppendAudit(pub String);

/// The answer is `None` if the lock is free.
#[derive(Debug, Serialize, Deserialize)]
pub struct ShowLock;

/// Fails if the lock cannot be written. Creates nothing, because the user may still cancel.
#[derive(Debug, Serialize, Deserialize)]
pub struct TestLock;

/// Creates the deploy folder if it is missing.
#[derive(Debug, Serialize, Deserialize)]
pub struct TakeLock(pub Holder);

/// Does nothing. Like every request, it shows that the holder of the lock still runs.
#[derive(Debug, Serialize, Deserialize)]
pub struct RenewLock;

#[derive(Debug, Serialize, Deserialize)]
pub struct ReleaseLock;

/// Frees the lock of another command. The host refuses further changes of that command.
#[derive(Debug, Serialize, Deserialize)]
pub struct BreakLock;

/// Stores the bytes that follow the request. The file appears only if it is complete and synced.
#[derive(Debug, Serialize, Deserialize)]
pub struct Put {
    pub place: Place,
    pub bytes: u64,
    pub digest: String,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Place {
    /// A node program. The host runs it once as a test.
    Release,
    /// The first data of a new node. The node's program checks it.
    Backup,
    /// The log of another node, for `recover`.
    RecoveredLog { id: u32 },
}

/// Replaces a file, or removes it if `text` is `None`.
#[derive(Debug, Serialize, Deserialize)]
pub struct WriteFile {
    pub file: TextFile,
    pub text: Option<String>,
}

/// Stores the settings of a [`Deployment`]. No node uses them yet.
#[derive(Debug, Serialize, Deserialize)]
pub struct WriteSettings(pub String);

/// Replaces `access.toml`. Nothing changes if the running node refuses the file.
#[derive(Debug, Serialize, Deserialize)]
pub struct WriteAccess {
    pub text: String,
    /// False for a node that does not answer, and will be restarted.
    pub reloads: bool,
}

/// Replaces the files of the job that sends backups. The watcher notices this by itself.
#[derive(Debug, Serialize, Deserialize)]
pub struct WriteBackupJob {
    /// `None` switches the backups off.
    pub settings: Option<String>,
    pub environment: BackupEnvironment,
}

/// What happens to the file with the variables of the command for backups.
#[derive(Debug, Serialize, Deserialize)]
pub enum BackupEnvironment {
    Keep,
    Remove,
    Replace(Secret),
}

/// Replaces or removes the secrets of a monitor's receivers. The monitor notices this by itself.
#[derive(Debug, Serialize, Deserialize)]
pub struct WriteAlertSecrets(pub Option<Secret>);

/// A text that no log file and no panic shows.
#[derive(Serialize, Deserialize)]
pub struct Secret(pub String);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(secret)")
    }
}

/// Creates the account of the node, and stores this program and its unit for a [`Deployment`]. Lets
/// systemd or cron start the confirmed watcher at boot. A running node continues.
#[derive(Debug, Serialize, Deserialize)]
pub struct SetUp(pub Setup);

/// Selects a deployment without a trial, for a node that is down and has nothing to return to.
#[derive(Debug, Serialize, Deserialize)]
pub struct Select(pub Deployment);

/// Makes sure that the node runs, and waits until it has a process.
#[derive(Debug, Serialize, Deserialize)]
pub struct Start {
    /// True if a running node is stopped first. A trial always does this.
    pub restarts: bool,
    /// True if a running gateway is not stopped for the trial. It retires at the confirmation.
    pub keeps_clients: bool,
    pub trial: Option<Trial>,
    /// Without a [`Confirm`] within this time, the host ends the trial.
    pub trial_seconds: u64,
}

/// Keeps the deployment that runs on trial. The answer is `Some` if the trial has failed before.
#[derive(Debug, Serialize, Deserialize)]
pub struct Confirm(pub Trial);

/// Ends the trial, and waits until the confirmed deployment runs. `None` if there was no such trial.
#[derive(Debug, Serialize, Deserialize)]
pub struct Undo(pub Trial);

/// Stops the node and ends its trial. The node stays stopped until a [`Start`], also after a reboot.
#[derive(Debug, Serialize, Deserialize)]
pub struct Stop;

/// Like [`Stop`], and records that an operator wants this very node to stay down.
#[derive(Debug, Serialize, Deserialize)]
pub struct Hold;

/// Like [`Stop`], but fails if the node runs. After a crash, the host may be about to start it.
#[derive(Debug, Serialize, Deserialize)]
pub struct KeepStopped;

/// Fails if the login may not reboot the host.
#[derive(Debug, Serialize, Deserialize)]
pub struct TestReboot;

/// Ends the node, and reboots the host. A success has no answer, because the connection ends.
#[derive(Debug, Serialize, Deserialize)]
pub struct Reboot {
    /// If the host still runs after this time, it starts its node again.
    pub seconds: u64,
}

/// Creates an identity and a key in a blank data folder. The key never leaves the host.
#[derive(Debug, Serialize, Deserialize)]
pub struct Format;

/// Lets a node, which is down, leave out one request of its log.
#[derive(Debug, Serialize, Deserialize)]
pub struct SkipRequest {
    /// The argument of `paxos-node skip`.
    pub position: String,
}

/// Makes sure that a removed node, which is down, never starts again. The answer is false if the
/// data folder does not belong to this node.
#[derive(Debug, Serialize, Deserialize)]
pub struct Retire {
    pub id: u32,
    /// The number of the configuration that has removed the node.
    pub configuration: u32,
}

/// Moves the data of a former node into a folder `replaced-TIME`, and answers with its path.
#[derive(Debug, Serialize, Deserialize)]
pub struct SetAside {
    /// The name of the backup that replaces the data. `None` if the other members send it.
    pub backup: Option<String>,
}

/// Removes the temporary files of `recover`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ClearRecovery {
    /// True before a recovery, which needs their empty folder.
    pub keeps_folder: bool,
}

/// Removes the node and its data. Keeps the releases, the audit log and the history.
#[derive(Debug, Serialize, Deserialize)]
pub struct Wipe {
    /// The random id of the formatted disk that the plan expects. Another disk is an error.
    pub incarnation: Option<String>,
}
