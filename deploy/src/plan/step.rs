//! The steps of all plans. `order.rs` lists the order of their execution. Each step can be repeated,
//! so the operator can run an interrupted command again.

use api::crash::Position;
use api::format::mebibytes;
use hosts::Role;
use paxos_host::protocol::Boot;
use serde::Serialize;

use super::addresses::{self, Addresses};
use super::new_settings::ClusterSettings;
use crate::artifacts::backup_file::BackupFile;

/// One action on one host, or on the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case", tag = "step")]
pub enum Step {
    /// Mark the folder as that of a gateway or a monitor. The mark selects the account of the process.
    Claim,
    /// Copy a release (a version of the node's program) to a host that does not have it.
    Upload { release: String, bytes: u64 },
    /// Move the data of the host's former node into a separate folder.
    SetAside,
    /// Write the change into the history of the host.
    Record,
    /// Stop the node. It stays stopped after a reboot. This comes before lost files are written again,
    /// because after an interruption nothing else would show that the node must restart.
    Stop,
    /// Stop the node that ran on this host before the host got its current id.
    StopFormer { pid: u32 },
    /// Like [`Step::SetAside`], for the node that [`Step::StopFormer`] has stopped.
    SetAsideFormer,
    /// Make sure that no member has applied a request. Members in `unchecked` need no proof.
    CheckNotApplied { position: Position, unchecked: Vec<String> },
    /// Let the stopped node leave out a request of its log.
    SkipRequest { position: Position },
    /// Store the watcher and its unit for [`Step::Deploy`]. `boot` starts the confirmed one at boot.
    #[serde(rename = "set_up_service")]
    SetUpSupervisor { boot: Boot },
    /// Give the node the release `to` with the settings of the plan.
    Deploy { from: Option<String>, to: String, activation: Activation },
    /// Write the secrets of a monitor's receivers, before the settings that name them.
    WriteAlertSecrets,
    /// Write the settings that need no restart, such as `clients`. A running node reloads them.
    WriteAccess { reloads: bool },
    /// Copy the backup to the host. The new node loads its first data from the backup.
    CopyBackup(BackupFile),
    /// Create the identity and the key of the node on a blank disk. A disk is formatted only once.
    Format,
    /// Add the node as a learner, which does not count for a quorum. This comes before it can start: a
    /// node outside the cluster would not learn of removals, and would trust the removed keys.
    AddLearner,
    /// Write the first membership to `members.toml`.
    WriteInitialMembers,
    /// Write the current membership to `members.toml`, for a node that joins a running cluster.
    WriteCurrentMembers,
    /// Start a node that is down.
    Start,
    /// Change the addresses of a member in the log from `from` to `now`, where the node can be reached
    /// until its restart. The restart changes them to `to`.
    ChangeAddresses { from: Addresses, now: Addresses, to: Addresses },
    /// Wait until there is a leader, and all nodes have caught up.
    WaitHealthy,
    /// Keep the release and settings that the node runs on trial. Without this step, the host returns
    /// to the former ones.
    Confirm,
    /// Stop a running node and start it again, for these reasons. This step confirms its own trial.
    /// With `keeps_clients`, the process of a gateway retires instead of stopping.
    Restart { because: Vec<String>, keeps_clients: bool },
    /// Reboot a machine, and wait until its nodes have caught up. `machine` is the id of its first host.
    Reboot { machine: u32 },
    /// Wait until the new node has caught up.
    CatchUp,
    /// Make the learner a voter.
    Promote,
    /// Make the learner a voter and remove the old voter, with one entry in the log.
    ReplaceVoter { old: u32, old_name: String },
    /// Remove the node from the membership.
    RemoveMember,
    /// Ensure that a removed node has stopped and never starts again.
    AwaitRemoval,
    /// Ask the leader to change the cluster settings.
    ChangeSettings(ClusterSettings),
    /// Ask the leader to raise the store version of all members. It is never lowered again.
    RaiseStoreVersion { from: u32, to: u32 },
    /// Wait until both snapshots of the node have this store version.
    AwaitSnapshots { store_version: u32 },
    /// Copy the newest inventory to the host.
    CopyInventory,
    /// Send a backup with the new settings, from the first of the hosts that have this step. If it
    /// fails, the other hosts keep their former settings.
    TryBackup,
    /// Write the settings with which the host sends backups.
    SetUpBackups { every: String, send: Vec<String>, changes_environment: bool },
    /// Remove the settings for backups, and their secrets.
    StopBackups,
    /// Mark all hosts before any of them loses its data. `up` refuses to run while a mark is left.
    BeginWipe,
    /// Remove the data folder, unless it has another `incarnation` (the random id of a formatted
    /// disk). Also remove the folders `old_data`.
    Wipe { incarnation: Option<String>, old_data: Vec<String> },
}

/// When a release and its settings become those that a host starts after a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Activation {
    /// The host has nothing that it could return to.
    AtOnce,
    /// After the node has started with them, and has become healthy.
    OnTrial,
    /// Like `OnTrial`, for the release and settings before the last change.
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

/// How a step is shown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Words {
    pub sign: Sign,
    /// The line in the plan.
    pub text: String,
    /// The heading while steps of this kind are executed.
    pub title: String,
}

impl Step {
    /// Returns how this step is shown for a host with this role.
    pub fn words(&self, role: Role) -> Words {
        use Sign::{Add, Remove, Update};
        let words = |sign, title: &str, text: &str| Words {
            sign,
            text: text.to_owned(),
            title: title.to_owned(),
        };
        let is_node = role == Role::Node;
        match self {
            Step::Claim => words(Add, "prepare the hosts", "prepare the folders"),
            Step::Upload { release, bytes } => words(
                Add,
                "copy releases",
                &format!("copy release {release} ({})", mebibytes(*bytes)),
            ),
            Step::SetAside | Step::SetAsideFormer => words(
                Remove,
                "set the former data aside",
                "move the former data into data_dir/replaced-TIME",
            ),
            Step::Record => words(
                Update,
                "record the change on the hosts",
                "record the change in the history of the host",
            ),
            Step::Stop => words(Remove, &format!("stop {role}s"), &format!("stop the {role}")),
            Step::StopFormer { pid } => words(
                Remove,
                "stop the former node of the host",
                &format!("stop process {pid}, the former node of this host"),
            ),
            Step::CheckNotApplied { .. } => {
                let text = "check that no member has executed the request";
                words(Update, text, text)
            }
            Step::SkipRequest { position } => words(
                Remove,
                "leave out the request",
                &format!("leave out the request at position {position}"),
            ),
            Step::SetUpSupervisor { boot } => {
                let text = match boot {
                    Boot::None => &format!(
                        "start the {role} again after a crash (nothing can start it at boot: see `paxosctl check`)"
                    ),
                    _ => &format!("start the {role} at boot and after a crash, with {boot}"),
                };
                words(Update, &format!("install the service that starts each {role}"), text)
            }
            Step::Deploy { from, to, activation } => {
                let sign = if from.is_some() { Update } else { Add };
                words(
                    sign,
                    "select releases and settings",
                    &deployment(from.as_deref(), to, *activation),
                )
            }
            Step::WriteAlertSecrets => {
                let text = "update the secrets for alerts";
                words(Update, text, text)
            }
            Step::WriteAccess { reloads } => {
                let text = match role {
                    Role::Gateway => {
                        "send the addresses of the members, and their CA if they have one"
                    }
                    Role::Monitor => "send the list of targets, and the receivers of alerts",
                    Role::Node if *reloads => "reload the access settings, without a restart",
                    Role::Node => "write the access settings",
                };
                words(Update, "write the access settings", text)
            }
            Step::CopyBackup(file) => words(
                Add,
                "copy the backup to the hosts",
                &format!("copy the backup ({})", mebibytes(file.bytes)),
            ),
            Step::Format if !is_node => {
                words(Add, "create the data folder", "create the data folder")
            }
            Step::Format => words(
                Add,
                "format new nodes",
                "create the node's identity and key (first time only)",
            ),
            Step::AddLearner => {
                words(Add, "add the node as a learner", "add the node to the cluster as a learner")
            }
            Step::WriteInitialMembers => {
                words(Add, "write the list of members", "write members.toml")
            }
            Step::WriteCurrentMembers => words(
                Add,
                "write the list of current members",
                "write members.toml with the current members",
            ),
            Step::Start => words(Add, &format!("start {role}s"), &format!("start the {role}")),
            Step::ChangeAddresses { from, now, to } => words(
                Update,
                "change addresses of members in the log",
                &addresses::show(from, now, to),
            ),
            Step::WaitHealthy => {
                let text = if is_node {
                    "wait for a leader, and until all nodes have caught up"
                } else {
                    &format!("wait until the {role} works")
                };
                words(Update, text, text)
            }
            Step::Confirm => words(
                Update,
                "keep the changes that are on trial",
                &format!("keep the release and settings that the {role} runs on trial"),
            ),
            Step::Restart { because, keeps_clients } => {
                let how = if *keeps_clients { " without closing a connection" } else { "" };
                let colon = if because.is_empty() { "" } else { ": " };
                words(
                    Update,
                    &format!("restart {role}s one by one"),
                    &format!("restart the {role}{how}{colon}{}", because.join(", ")),
                )
            }
            Step::Reboot { .. } => words(Update, "reboot hosts one by one", "reboot the host"),
            Step::CatchUp => words(
                Update,
                "wait until the new node has caught up",
                "wait until the node has caught up",
            ),
            Step::Promote => words(Add, "make the node a voter", "make the node a voter"),
            Step::ReplaceVoter { old, old_name } => words(
                Add,
                "replace the old voter with the new node",
                &format!("replace {old_name} (id {old}) as voter, in one step"),
            ),
            Step::RemoveMember => words(
                Remove,
                "remove the node from the cluster",
                "remove the node from the cluster permanently",
            ),
            Step::AwaitRemoval => words(
                Remove,
                "make sure that the removed node has stopped",
                "make sure that the node has stopped permanently",
            ),
            Step::ChangeSettings(settings) => words(
                Update,
                "change cluster settings",
                &format!("change cluster settings: {settings}"),
            ),
            Step::RaiseStoreVersion { from, to } => words(
                Update,
                "raise the store version",
                &format!("raise the store version from {from} to {to}, with no way back"),
            ),
            Step::AwaitSnapshots { store_version } => words(
                Update,
                "wait for new snapshots",
                &format!("wait until both snapshots have store version {store_version}"),
            ),
            Step::CopyInventory => {
                words(Update, "copy the inventory to the hosts", "save the inventory on the host")
            }
            Step::TryBackup => words(
                Update,
                "try the settings for backups",
                "send a backup now from the first of these hosts, as a test",
            ),
            Step::SetUpBackups { every, send, changes_environment } => {
                let variables = if *changes_environment { ", with new variables" } else { "" };
                let text = format!("send a backup every {every}{variables}: {}", send.join(" "));
                words(Update, "set up backups", &text)
            }
            Step::StopBackups => words(Remove, "switch backups off", "send no more backups"),
            Step::BeginWipe => {
                words(Remove, "mark the hosts", "record that the removal of the data has begun")
            }
            Step::Wipe { .. } if !is_node => {
                words(Remove, "remove data", &format!("remove the {role} with all its data"))
            }
            Step::Wipe { old_data, .. } if old_data.is_empty() => {
                words(Remove, "remove data", "remove the node's data")
            }
            Step::Wipe { old_data, .. } => words(
                Remove,
                "remove data",
                &format!("remove the node's data, and the old data in {}", old_data.join(", ")),
            ),
        }
    }

    /// Returns whether the step writes programs or settings. This needs safe folders.
    pub(super) fn installs(&self) -> bool {
        match self {
            Step::Deploy { activation, .. } => *activation != Activation::Rollback,
            Step::Upload { .. }
            | Step::SetUpSupervisor { .. }
            | Step::WriteAlertSecrets
            | Step::WriteAccess { .. }
            | Step::SetUpBackups { .. }
            | Step::Format => true,
            _ => false,
        }
    }
}

/// Returns the plan line for the change from the release `from` to the release `to`.
fn deployment(from: Option<&str>, to: &str, activation: Activation) -> String {
    let trial = if activation == Activation::OnTrial { ", on trial" } else { "" };
    match (from, activation) {
        (Some(from), Activation::Rollback) if from == to => "select the former settings".to_owned(),
        (Some(from), Activation::Rollback) => {
            format!("select the former release {to} and its settings instead of {from}")
        }
        (Some(from), _) if from == to => format!("select the new settings{trial}"),
        (Some(from), _) => format!("select release {to} instead of {from}{trial}"),
        (None, _) => format!("select release {to}, and write its settings"),
    }
}
