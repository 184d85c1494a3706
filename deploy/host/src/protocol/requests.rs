//! The requests that `paxosctl` can send to a host. The table in [`super`] lists the response type
//! of each.

use std::net::IpAddr;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use super::values::{Deployment, Holder, Setup, UnconfirmedDeployment};
use crate::layout;

/// Reads the host's state without changing anything.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReadSurvey {
    /// False if the inventory forbids systemd.
    pub allows_systemd: bool,
    pub forbids_cron: bool,
}

/// Fetches the node's `/status`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReadStatus;

/// The files in the deploy directory that `paxosctl` always reads or replaces as a whole.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum TextFile {
    Members,
    Inventory,
    Preset,
    Services,
    Users,
    History,
    Wiping,
    Companion,
    Ca,
}

impl TextFile {
    pub fn name(self) -> &'static str {
        match self {
            TextFile::Members => layout::MEMBERS,
            TextFile::Inventory => layout::INVENTORY,
            TextFile::Preset => layout::PRESET,
            TextFile::Services => layout::SERVICES,
            TextFile::Users => layout::USERS,
            TextFile::History => layout::HISTORY,
            TextFile::Wiping => layout::WIPING,
            TextFile::Companion => layout::COMPANION,
            TextFile::Ca => layout::CA,
        }
    }
}

/// Reads a file. The response is `None` if the file does not exist.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReadFile(pub TextFile);

/// Streams the last lines of the audit log.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReadAudit {
    pub lines: usize,
}

/// Streams the last `lines` lines of the node's stdout and stderr, then the last `lines` lines of
/// its log.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ReadLogs {
    pub lines: usize,
    /// Select only lines that contain one of these strings. If empty, select all lines.
    pub grep: Vec<String>,
    /// Keep streaming new lines until the connection closes.
    pub follows: bool,
    /// Select only lines written at or after this time.
    pub since: Option<SystemTime>,
}

/// Why lines are missing from the response to [`ReadLogs`]. It is sent inline as a line of JSON,
/// because in follow mode there is no final response that could carry it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "log_gap")]
pub enum LogGap {
    /// More than `lines` lines were written after `since`.
    OverLimit,
    /// The oldest remaining line is newer than `since`.
    BeginsLater { time: SystemTime },
    /// New lines arrived faster than they could be forwarded.
    Flood,
}

/// Reads one file for `paxosctl debug bundle`, by name.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReadItem(pub String);

/// Reads the host's clock, in milliseconds since the Unix epoch.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReadClock;

/// Checks whether the host can run a node, and measures its disk. Leaves no files behind.
#[derive(Debug, Serialize, Deserialize)]
pub struct RunProbe {
    pub listen: IpAddr,
    pub ports: Vec<u16>,
    pub syncs: usize,
}

/// Checks whether the backup job would find this program.
#[derive(Debug, Serialize, Deserialize)]
pub struct FindProgram(pub String);

/// Checks whether a monitor that is installed with `setup` could start Alertmanager with the file at
/// `path`. Also works before the monitor is installed.
#[derive(Debug, Serialize, Deserialize)]
pub struct CheckAlertmanagerConfig {
    pub path: String,
    pub setup: Setup,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum ConfigVerdict {
    /// The monitor can read the file, and `amtool` accepts it or is not installed.
    Usable {
        /// Whether the file appears to contain this project's inhibition rules.
        has_inhibit_rules: bool,
    },
    /// The sandbox of the systemd unit hides `directory`, which contains the file.
    Hidden {
        directory: String,
    },
    Unreadable {
        account: String,
        why: String,
    },
    /// `amtool` rejects the file.
    Invalid {
        output: String,
    },
}

/// Validates a Prometheus file with the monitor's account. The response is `None` if `promtool` is
/// not installed.
#[derive(Debug, Serialize, Deserialize)]
pub struct RunPromtool {
    pub check: PromtoolCheck,
    pub text: Secret,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum PromtoolCheck {
    Rules,
    Config,
}

impl RunPromtool {
    /// The file name in promtool's output.
    pub const PATH: &str = "/dev/stdin";
}

/// Tries to connect to all targets concurrently.
#[derive(Debug, Serialize, Deserialize)]
pub struct Connect(pub Vec<Target>);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Target {
    /// In `host:port` form.
    pub address: String,
    /// Number of connection attempts. The fastest is reported, because any single attempt can be
    /// slow on a busy machine.
    pub attempts: usize,
    /// Whether to request `/status` over the connection.
    pub reads_status: bool,
}

/// Runs the operator's command line in `sh`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Exec {
    pub line: String,
    /// Whether to run the command as the node's account, in the deploy directory.
    pub as_node: bool,
    pub seconds: u64,
}

/// Runs `paxos-node` with the node's settings and these arguments, as the node's account.
#[derive(Debug, Serialize, Deserialize)]
pub struct AskNode {
    pub arguments: Vec<String>,
    pub seconds: u64,
}

/// Passes these lines to `paxos-node history patch`. The chain of the patches makes the operator
/// lock unnecessary.
#[derive(Debug, Serialize, Deserialize)]
pub struct SendPatches(pub Secret);

/// Runs `paxos-node backup users` on a directory with a node's data, as the node's account. Unlike
/// [`AskNode`], this needs no deployment, and can use a newer release than the one that wrote the
/// data.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReadUsers {
    /// The name of a release on the host.
    pub release: String,
    pub directory: String,
}

/// Like [`AskNode`], for `backup send` and `backup log`. Streams the file that they print.
#[derive(Debug, Serialize, Deserialize)]
pub struct Download {
    pub arguments: Vec<String>,
}

/// Prepares the host for an unprivileged login: creates the account, makes it the owner of the
/// deploy and data directories, and enables lingering so that its `systemd --user` runs without a
/// login.
#[derive(Debug, Serialize, Deserialize)]
pub struct Bootstrap {
    pub account: String,
    /// Public ssh keys that may log in to the account.
    pub keys: Vec<String>,
}

/// Appends a line to the audit log.
#[derive(Debug, Serialize, Deserialize)]
pub struct AppendAudit(pub String);

/// Returns the holder of the operator lock, or `None` if the lock is free.
#[derive(Debug, Serialize, Deserialize)]
pub struct ShowLock;

/// Checks that the operator lock could be acquired: fails if the lock file cannot be written.
/// Creates nothing, because the user may still cancel the command.
#[derive(Debug, Serialize, Deserialize)]
pub struct TestLock;

/// Acquires the operator lock, creating the deploy directory if necessary.
#[derive(Debug, Serialize, Deserialize)]
pub struct TakeLock(pub Holder);

/// A keepalive. Like any other request, it shows that the lock holder is still running.
#[derive(Debug, Serialize, Deserialize)]
pub struct RenewLock;

#[derive(Debug, Serialize, Deserialize)]
pub struct ReleaseLock;

/// Forcibly releases another `paxosctl` command's operator lock. The host rejects further changes
/// from that command.
#[derive(Debug, Serialize, Deserialize)]
pub struct BreakLock;

/// Stores the bytes that follow the request. The file appears only once it is complete and fsynced.
#[derive(Debug, Serialize, Deserialize)]
pub struct Put {
    pub place: PutTarget,
    /// The number of bytes that follow.
    pub bytes: u64,
    /// True if they are compressed with gzip. `digest` is that of the file itself.
    pub is_compressed: bool,
    pub digest: String,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum PutTarget {
    /// A node binary. The host runs it once to check that it works there.
    Release,
    /// A new node's initial data. The host verifies it with `paxos-node`.
    Backup,
    /// Another node's log, for `paxosctl recover`.
    RecoveredLog { id: u32 },
}

/// Replaces a file, or removes it if `text` is `None`.
#[derive(Debug, Serialize, Deserialize)]
pub struct WriteFile {
    pub file: TextFile,
    pub text: Option<String>,
}

/// Stores a [`Deployment`]'s settings file without activating it.
#[derive(Debug, Serialize, Deserialize)]
pub struct WriteSettings(pub String);

/// Replaces `access.toml`. Nothing changes if the running node rejects the file.
#[derive(Debug, Serialize, Deserialize)]
pub struct WriteAccess {
    pub text: String,
    /// Whether to make the node reload the file. False for an unresponsive node that will be
    /// restarted.
    pub reloads: bool,
}

/// Replaces the backup job's files. The agent picks up the change automatically.
#[derive(Debug, Serialize, Deserialize)]
pub struct WriteBackupJob {
    /// `None` disables backups.
    pub settings: Option<String>,
    pub environment: SecretsChange,
}

/// What to do with a file of secret variables.
#[derive(Debug, Serialize, Deserialize)]
pub enum SecretsChange {
    Keep,
    Remove,
    Replace(Secret),
}

/// Replaces or removes the secrets for a monitor's alert receivers. The monitor picks up the change
/// automatically.
#[derive(Debug, Serialize, Deserialize)]
pub struct WriteAlertSecrets(pub Option<Secret>);

/// Replaces a monitor's `access.toml` and its alert secrets together. Neither changes if the running
/// monitor rejects them.
#[derive(Debug, Serialize, Deserialize)]
pub struct ChangeReceivers {
    pub access: String,
    pub secrets: SecretsChange,
}

/// Replaces or removes a monitor's [`api::custom_files::CustomFiles`], given as JSON. The monitor
/// picks up the change automatically.
#[derive(Debug, Serialize, Deserialize)]
pub struct WriteCustomFiles(pub Option<Secret>);

/// A string that is redacted in logs and panic messages.
#[derive(Serialize, Deserialize)]
pub struct Secret(pub String);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(secret)")
    }
}

/// Prepares the host for a [`Deployment`]: creates the node's account, and stores the `paxos-host`
/// binary that handles this request, along with its systemd unit. Registers the confirmed agent
/// with systemd or cron to start at boot. A running node is not affected.
#[derive(Debug, Serialize, Deserialize)]
pub struct SetUp(pub Setup);

/// Marks a deployment as confirmed without testing it first. Used for a node that is down and has
/// nothing to roll back to.
#[derive(Debug, Serialize, Deserialize)]
pub struct Select(pub Deployment);

/// Ensures that the node is running, and waits until its process exists.
#[derive(Debug, Serialize, Deserialize)]
pub struct Start {
    /// Whether to stop a running node first. Starting an unconfirmed deployment always stops it,
    /// regardless of this field.
    pub restarts: bool,
    /// Whether a running gateway keeps serving alongside the unconfirmed deployment. The old
    /// process starts draining once the deployment is confirmed.
    pub keeps_clients: bool,
    pub unconfirmed: Option<UnconfirmedDeployment>,
    /// The host rolls back unless it receives a [`Confirm`] within this many seconds.
    pub confirm_seconds: u64,
}

/// Confirms the running unconfirmed deployment. If the deployment has already failed, the response
/// describes the failure.
#[derive(Debug, Serialize, Deserialize)]
pub struct Confirm(pub UnconfirmedDeployment);

/// Rolls back an unconfirmed deployment, and waits until the confirmed one is running. The response
/// is `None` if there was no such deployment.
#[derive(Debug, Serialize, Deserialize)]
pub struct Undo(pub UnconfirmedDeployment);

/// Stops the node and discards any unconfirmed deployment. The node stays stopped until a
/// [`Start`], even across reboots.
#[derive(Debug, Serialize, Deserialize)]
pub struct Stop;

/// Like [`Stop`], but also records that an operator wants this particular node to stay down.
#[derive(Debug, Serialize, Deserialize)]
pub struct Hold;

/// Like [`Stop`], but fails if the node is running. It prevents the host from restarting a node
/// that has just crashed.
#[derive(Debug, Serialize, Deserialize)]
pub struct KeepStopped;

/// Fails if the login account is not allowed to reboot the host.
#[derive(Debug, Serialize, Deserialize)]
pub struct TestReboot;

/// Stops the node and reboots the host. Sends no response on success, because the connection
/// closes.
#[derive(Debug, Serialize, Deserialize)]
pub struct Reboot {
    /// If the host is still up after this many seconds, it restarts its node.
    pub seconds: u64,
}

/// Creates an identity and a key in a blank data directory. The key never leaves the host.
#[derive(Debug, Serialize, Deserialize)]
pub struct Format;

/// Makes a stopped node skip one client request in its replicated log.
#[derive(Debug, Serialize, Deserialize)]
pub struct SkipRequest {
    /// The client request's position in the log, as passed to `paxos-node skip`.
    pub position: String,
}

/// Ensures that a removed node, which must be down, never starts again. The response is false if
/// the data directory does not belong to this node.
#[derive(Debug, Serialize, Deserialize)]
pub struct Retire {
    pub id: u32,
    /// The number of the configuration that removed the node.
    pub configuration: u32,
}

/// Moves a previous node's data into a `replaced-TIME` directory, and responds with its path.
#[derive(Debug, Serialize, Deserialize)]
pub struct SetAside {
    /// The name of the backup that replaces the data. `None` if the data will come from the other
    /// members.
    pub backup: Option<String>,
}

/// Removes `paxosctl recover`'s temporary files.
#[derive(Debug, Serialize, Deserialize)]
pub struct ClearRecovery {
    /// True before a recovery, which needs the directory to exist and be empty.
    pub keeps_dir: bool,
}

/// Removes the node and its data. Keeps the releases, audit log and history.
#[derive(Debug, Serialize, Deserialize)]
pub struct Wipe {
    /// The incarnation (the random id assigned at format time) that the plan expects. The request
    /// fails if the disk has a different one.
    pub incarnation: Option<String>,
}
