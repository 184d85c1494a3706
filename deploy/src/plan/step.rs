//! The steps that plans are made of. `order.rs` defines their execution order. Every step is safe
//! to repeat, so the operator can rerun an interrupted command.

use api::crash::Position;
use api::format::size;
use api::users::Edit;
use hosts::Role;
use paxos_host::protocol::Boot;
use serde::Serialize;

use super::addresses::{self, Addresses};
use super::new_settings::ClusterSettings;
use crate::artifacts::backup_file::BackupFile;
use crate::discovery::facts::DeclaredUsers;

/// One action on one host, or on the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case", tag = "step")]
pub enum Step {
    /// Mark the deploy directory as belonging to a gateway or a monitor. The marker determines
    /// which account the process runs as.
    Claim,
    /// Copy a release (a version of the node binary) to a host that does not have it.
    Upload { release: String, bytes: u64 },
    /// Move the previous node's data on this host into a separate directory.
    SetAside,
    /// Record the change in the host's history.
    Record,
    /// Stop the node. It stays stopped after a reboot. This step runs before lost files are
    /// rewritten. In the opposite order, an interruption between the two would leave no sign that
    /// the node still needs a restart.
    Stop,
    /// Stop the node that ran on this host before the host was given its current id.
    StopPrevious { pid: u32 },
    /// Like [`Step::SetAside`], for the node stopped by [`Step::StopPrevious`].
    SetAsidePrevious,
    /// Verify that no member has applied a request. Members in `unchecked` are exempt.
    CheckNotApplied { position: Position, unchecked: Vec<String> },
    /// Make the stopped node skip a request in its log.
    SkipRequest { position: Position },
    /// Store the host agent and its service definition on the host, for [`Step::Deploy`] to
    /// activate. `boot` is the mechanism that starts the agent at boot once the deployment is
    /// confirmed.
    SetUpSupervisor { boot: Boot },
    /// Deploy release `to` to the node, with the plan's settings.
    Deploy { from: Option<String>, to: String, activation: Activation },
    /// Write the secrets for a monitor's alert receivers, before the settings that refer to them.
    WriteAlertSecrets,
    /// Store the automatic CA on a node's host, before any certificate that it has issued.
    WriteCa,
    /// Remove the automatic CA from a host of a cluster that no longer uses it.
    RemoveCa,
    /// Write the reloadable settings, such as `clients`, which need no restart. If `reloads` is
    /// true, the running node reloads them.
    WriteAccess { reloads: bool },
    /// Copy the backup to the host. The new node loads its initial data from it.
    CopyBackup(BackupFile),
    /// Create the node's identity and key on a blank disk. A disk is formatted only once.
    Format,
    /// Add the node as a learner, which does not count toward a quorum. This must happen before the
    /// node starts: a node outside the cluster would not see removals, and would keep trusting the
    /// keys of removed members.
    AddLearner,
    /// Write the initial membership to `members.toml`.
    WriteInitialMembers,
    /// Write the current membership to `members.toml`, for a node that joins a running cluster.
    WriteCurrentMembers,
    /// Run the operator's command, right before the host's start, restart or reboot.
    RunCommand { line: String, seconds: u64 },
    /// Start a node that is down.
    Start,
    /// Change a member's addresses in the replicated log from `from` to `now`, the addresses at
    /// which the node is reachable until it restarts. The restart step then changes them to `to`.
    ChangeAddresses { from: Addresses, now: Addresses, to: Addresses },
    /// Wait until there is a leader and all nodes have caught up.
    WaitHealthy,
    /// Confirm the node's unconfirmed deployment. Without this step, the host rolls back to the
    /// previous release and settings.
    Confirm,
    /// Restart a running node, for the reasons in `because`. This step confirms its own deployment.
    /// With `keeps_clients`, a gateway process drains instead of stopping.
    Restart { because: Vec<String>, keeps_clients: bool },
    /// Reboot a machine, and wait until its nodes have caught up. `machine` is the id of its first host.
    Reboot { machine: u32 },
    /// Replace a monitor's alert receivers and their secrets, unless the monitor rejects them.
    ChangeReceivers,
    /// Replace a monitor's custom files with those in `names`, and wait until it has loaded them.
    WriteCustomFiles { names: Vec<String> },
    /// Wait until the new node has caught up.
    CatchUp,
    /// Promote the learner to voter.
    Promote,
    /// Promote the learner to voter and remove the old voter, in a single log entry.
    ReplaceVoter { old: u32, old_name: String },
    /// Remove the node from the membership.
    RemoveMember,
    /// Ensure that a removed node has stopped and never starts again.
    AwaitRemoval,
    /// Ask the leader to change the cluster settings.
    ChangeSettings(ClusterSettings),
    /// Ask the leader to raise every member's store version. This is irreversible.
    RaiseStoreVersion { from: u32, to: u32 },
    /// Wait until both snapshots that the node keeps on disk have this store version.
    AwaitSnapshots { store_version: u32 },
    /// Record on the host which users the inventory declares. A new user is recorded before it
    /// exists, and one that has left is forgotten only once the record `is_final`.
    DeclareUsers {
        #[serde(skip)]
        users: DeclaredUsers,
        is_final: bool,
    },
    /// Apply these edits to a user. `effect` describes them without any secret.
    ChangeUser {
        name: String,
        effect: String,
        #[serde(skip)]
        edits: Vec<Edit>,
    },
    /// Copy the current inventory to the host.
    CopyInventory,
    /// Send a test backup with the new settings from the first host that has this step. If it
    /// fails, the other hosts keep their previous settings.
    TryBackup,
    /// Write the host's backup settings. Plans omit the command's arguments, which may be secret.
    SetUpBackups { every: String, executable: String, changes_environment: bool },
    /// Remove the backup settings and their secrets.
    StopBackups,
    /// Write a marker to all hosts before any data is deleted. `up` refuses to run while a marker
    /// remains.
    BeginWipe,
    /// Remove the data directory, unless it has a different `incarnation` (the random id of a
    /// formatted disk). Also remove the directories in `old_data`.
    Wipe { incarnation: Option<String>, old_data: Vec<String> },
}

/// The point at which a new release and its settings become permanent, meaning that the host starts
/// them after a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Activation {
    /// Immediately, because the host has nothing to roll back to.
    Immediate,
    /// Once the node has started with the new release and settings and become healthy, which
    /// confirms the deployment.
    Unconfirmed,
    /// Like `Unconfirmed`, but for the release and settings from before the last change.
    Rollback,
}

/// The kind of a line in a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Sign {
    Add,
    /// Removes or stops something.
    Remove,
    Update,
    Warning,
}

/// How a step is displayed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepDescription {
    pub sign: Sign,
    /// The line in the plan.
    pub text: String,
    /// The heading shown while steps of this kind run.
    pub title: String,
}

impl Step {
    /// Returns how this step is displayed for a host with this role.
    pub fn describe(&self, role: Role) -> StepDescription {
        use Sign::{Add, Remove, Update};
        let describe = |sign, title: &str, text: &str| StepDescription {
            sign,
            text: text.to_owned(),
            title: title.to_owned(),
        };
        let is_node = role == Role::Node;
        match self {
            Step::Claim => describe(Add, "prepare the hosts", "prepare the directories"),
            Step::Upload { release, bytes } => describe(
                Add,
                "copy releases",
                &format!("copy release {release} ({})", size(*bytes)),
            ),
            Step::SetAside | Step::SetAsidePrevious => describe(
                Remove,
                "set the old data aside",
                "move the old data into data_dir/replaced-TIME",
            ),
            Step::Record => describe(
                Update,
                "record the change on the hosts",
                "record the change in the host's history",
            ),
            Step::Stop => describe(Remove, &format!("stop {role}s"), &format!("stop the {role}")),
            Step::StopPrevious { pid } => describe(
                Remove,
                "stop the host's previous node",
                &format!("stop process {pid}, the previous node on this host"),
            ),
            Step::CheckNotApplied { .. } => {
                let text = "check that no member has executed the request";
                describe(Update, text, text)
            }
            Step::SkipRequest { position } => describe(
                Remove,
                "skip the request",
                &format!("skip the request at position {position}"),
            ),
            Step::SetUpSupervisor { boot } => {
                let text = match boot {
                    Boot::None => &format!(
                        "restart the {role} after a crash (it cannot be started at boot: see \
                         `paxosctl check`)"
                    ),
                    _ => &format!("start the {role} at boot and after a crash, with {boot}"),
                };
                describe(Update, &format!("install the service that starts each {role}"), text)
            }
            Step::Deploy { from, to, activation } => {
                let sign = if from.is_some() { Update } else { Add };
                describe(
                    sign,
                    "select releases and settings",
                    &describe_deployment(from.as_deref(), to, *activation),
                )
            }
            Step::WriteAlertSecrets => {
                let text = "update the alert secrets";
                describe(Update, text, text)
            }
            Step::WriteCa => describe(Add, "store the CA", "store the cluster's CA and its key"),
            Step::RemoveCa => describe(Remove, "remove the CA", "remove the automatic CA"),
            Step::ChangeReceivers => {
                let text = "update the alert receivers and their secrets";
                describe(Update, text, text)
            }
            Step::WriteCustomFiles { names } if names.is_empty() => {
                let text = "remove the custom rules, scrape jobs, remote write and dashboards";
                describe(Remove, text, text)
            }
            Step::WriteCustomFiles { names } => {
                let text = format!("send the custom files: {}", names.join(", "));
                describe(Update, "send the custom files", &text)
            }
            Step::WriteAccess { reloads } => {
                let text = match role {
                    Role::Gateway => "send the member addresses, their CA and `scrape_from`",
                    Role::Monitor => "send the scrape targets and alert receivers",
                    Role::Node if *reloads => "reload the access settings without a restart",
                    Role::Node => "write the access settings",
                };
                describe(Update, "write the access settings", text)
            }
            Step::CopyBackup(file) => describe(
                Add,
                "copy the backup to the hosts",
                &format!("copy the backup ({})", size(file.bytes)),
            ),
            Step::Format if !is_node => {
                describe(Add, "create the data directory", "create the data directory")
            }
            Step::Format => describe(
                Add,
                "format new nodes",
                "create the node's identity and key (first time only)",
            ),
            Step::AddLearner => describe(
                Add,
                "add the node as a learner",
                "add the node to the cluster as a learner",
            ),
            Step::WriteInitialMembers => {
                describe(Add, "write the member list", "write members.toml")
            }
            Step::WriteCurrentMembers => describe(
                Add,
                "write the current member list",
                "write members.toml with the current members",
            ),
            Step::Start => describe(Add, &format!("start {role}s"), &format!("start the {role}")),
            Step::ChangeAddresses { from, now, to } => describe(
                Update,
                "change member addresses in the log",
                &addresses::show(from, now, to),
            ),
            Step::WaitHealthy => {
                let text = if is_node {
                    "wait for a leader and for all nodes to catch up"
                } else {
                    &format!("wait until the {role} is healthy")
                };
                describe(Update, text, text)
            }
            Step::Confirm => describe(
                Update,
                "confirm deployments",
                &format!("confirm the release and settings that the {role} is running"),
            ),
            Step::Restart { because, keeps_clients } => {
                let how = if *keeps_clients { " without closing connections" } else { "" };
                let colon = if because.is_empty() { "" } else { ": " };
                describe(
                    Update,
                    &format!("restart {role}s one by one"),
                    &format!("restart the {role}{how}{colon}{}", because.join(", ")),
                )
            }
            Step::Reboot { .. } => describe(Update, "reboot hosts one by one", "reboot the host"),
            Step::CatchUp => describe(
                Update,
                "wait until the new node has caught up",
                "wait until the node has caught up",
            ),
            Step::Promote => {
                describe(Add, "promote the node to voter", "promote the node to voter")
            }
            Step::ReplaceVoter { old, old_name } => describe(
                Add,
                "replace the old voter with the new node",
                &format!("replace {old_name} (id {old}) as voter, in one step"),
            ),
            Step::RemoveMember => describe(
                Remove,
                "remove the node from the cluster",
                "remove the node from the cluster permanently",
            ),
            Step::AwaitRemoval => describe(
                Remove,
                "make sure that the removed node has stopped",
                "make sure that the node has stopped permanently",
            ),
            Step::ChangeSettings(settings) => describe(
                Update,
                "change cluster settings",
                &format!("change cluster settings: {settings}"),
            ),
            Step::RaiseStoreVersion { from, to } => describe(
                Update,
                "raise the store version",
                &format!("raise the store version from {from} to {to} (irreversible)"),
            ),
            Step::AwaitSnapshots { store_version } => describe(
                Update,
                "wait for new snapshots",
                &format!("wait until both snapshots have store version {store_version}"),
            ),
            Step::RunCommand { line, .. } => {
                describe(Update, "run the command on one host", &format!("run {line:?}"))
            }
            Step::DeclareUsers { is_final: false, .. } => {
                describe(Update, "record the new users", "record the new users")
            }
            Step::DeclareUsers { .. } => {
                describe(Update, "record the declared users", "record the declared users")
            }
            Step::ChangeUser { name, effect, edits } => {
                let sign = match edits[0] {
                    Edit::Add { .. } => Add,
                    Edit::Remove => Remove,
                    _ => Update,
                };
                describe(sign, "change the users", &format!("{name}: {effect}"))
            }
            Step::CopyInventory => describe(
                Update,
                "copy the inventory to the hosts",
                "save the inventory on the host",
            ),
            Step::TryBackup => describe(
                Update,
                "test the backup settings",
                "send a test backup now from the first of these hosts",
            ),
            Step::SetUpBackups { every, executable, changes_environment } => {
                let variables = if *changes_environment { ", with new variables" } else { "" };
                let text = format!("send a backup every {every}{variables}: {executable}");
                describe(Update, "set up backups", &text)
            }
            Step::StopBackups => describe(Remove, "disable backups", "send no more backups"),
            Step::BeginWipe => {
                describe(Remove, "mark the hosts", "record that data removal has started")
            }
            Step::Wipe { .. } if !is_node => {
                describe(Remove, "remove data", &format!("remove the {role} with all its data"))
            }
            Step::Wipe { old_data, .. } if old_data.is_empty() => {
                describe(Remove, "remove data", "remove the node's data")
            }
            Step::Wipe { old_data, .. } => describe(
                Remove,
                "remove data",
                &format!("remove the node's data, and the old data in {}", old_data.join(", ")),
            ),
        }
    }

    /// Returns whether the step only prepares or completes another one. A short plan omits it.
    pub(super) fn is_routine(&self) -> bool {
        self.prepares_host()
            && !matches!(self, Step::Deploy { .. } | Step::Format | Step::WriteAlertSecrets)
            || matches!(
                self,
                Step::CheckNotApplied { .. }
                    | Step::WaitHealthy
                    | Step::Confirm
                    | Step::CatchUp
                    | Step::AwaitRemoval
                    | Step::DeclareUsers { .. }
                    | Step::CopyInventory
                    | Step::BeginWipe
            )
    }

    fn prepares_host(&self) -> bool {
        matches!(
            self,
            Step::Claim
                | Step::Upload { .. }
                | Step::Record
                | Step::SetUpSupervisor { .. }
                | Step::Deploy { .. }
                | Step::WriteAlertSecrets
                | Step::WriteCa
                | Step::WriteAccess { .. }
                | Step::Format
                | Step::WriteInitialMembers
                | Step::WriteCurrentMembers
        )
    }

    /// Returns the progress line of the phase that this step belongs to, or `None` if the step
    /// continues the previous phase.
    pub fn phase(&self, role: Role) -> Option<String> {
        match self {
            Step::Record => None,
            _ if self.prepares_host() => Some("prepare the hosts".to_owned()),
            // Catching up can take minutes.
            Step::CatchUp => Some(self.describe(role).title),
            _ if self.is_routine() => None,
            _ => Some(self.describe(role).title),
        }
    }

    /// Returns whether the step writes binaries or settings. Such a step requires that the host's
    /// directories have no known problems.
    pub(super) fn installs(&self) -> bool {
        match self {
            Step::Deploy { activation, .. } => *activation != Activation::Rollback,
            Step::Upload { .. }
            | Step::SetUpSupervisor { .. }
            | Step::WriteAlertSecrets
            | Step::WriteCa
            | Step::ChangeReceivers
            | Step::WriteCustomFiles { .. }
            | Step::WriteAccess { .. }
            | Step::SetUpBackups { .. }
            | Step::Format => true,
            _ => false,
        }
    }
}

/// Returns the plan line that describes switching from release `from` to release `to`.
fn describe_deployment(from: Option<&str>, to: &str, activation: Activation) -> String {
    let suffix =
        if activation == Activation::Unconfirmed { " (rolls back if unhealthy)" } else { "" };
    match (from, activation) {
        (Some(from), Activation::Rollback) if from == to => {
            "select the previous settings".to_owned()
        }
        (Some(from), Activation::Rollback) => {
            format!("select the previous release {to} and its settings instead of {from}")
        }
        (Some(from), _) if from == to => format!("select the new settings{suffix}"),
        (Some(from), _) => format!("select release {to} instead of {from}{suffix}"),
        (None, _) => format!("select release {to}, and write its settings"),
    }
}
