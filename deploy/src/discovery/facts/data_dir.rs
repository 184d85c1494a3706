//! The facts about a host's data directory.

use api::format::{sanitize_text, sanitize_word};
use config::StoreVersions;
use paxos_host::protocol::{Data, Disk, Identity, Survey, Volatile, Volume};
use serde::Serialize;

/// What the data directory holds, and the disk that it is on.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct DataDir {
    /// The store versions that the snapshots require. `None` if the node is running and reports its
    /// status.
    #[serde(skip)]
    pub stored_versions: Option<StoreVersions>,
    /// The previous data directory, if the inventory names a new one and the data has not been
    /// moved yet.
    #[serde(rename = "data_left_in")]
    pub left_in: Option<String>,
    #[serde(rename = "data")]
    pub content: Data,
    #[serde(rename = "is_data_dir_missing")]
    pub is_missing: bool,
    /// The name of a subdirectory of the data directory that holds a node's data, if there is one.
    pub nested_node: Option<String>,
    #[serde(rename = "data_volume")]
    pub volume: Volume,
    /// Name of the backup in the data directory. The node loads and deletes it on first startup.
    pub backup: Option<String>,
    /// Name of a backup that an interrupted command did not finish copying to this host.
    pub missing_backup: Option<String>,
    /// Names of the backups that were restored over existing data on this host. The old data is
    /// kept in `replaced-TIME` directories.
    pub replaced_by: Vec<String>,
    /// Paths of directories that hold data from previous nodes, such as `replaced-TIME`.
    pub old_data: Vec<String>,
    /// True if the data directory holds a tombstone: the node was removed from the cluster.
    pub is_removed: bool,
    /// The ids of the members in `members.toml`.
    pub enrolled: Vec<u32>,
    #[serde(rename = "data_disk")]
    pub disk: Option<Disk>,
    #[serde(rename = "volatile_data_dir")]
    pub volatile: Option<Volatile>,
}

impl DataDir {
    /// Takes this part of an untrusted survey, and sanitizes its strings.
    pub(super) fn sanitized(survey: &Survey) -> DataDir {
        let word = |text: &String| sanitize_word(text);
        let path = |path: &str| sanitize_word(&format!("{path:.200}"));
        let data = &survey.data;
        DataDir {
            stored_versions: survey.stored_versions,
            left_in: data.previous_data_dir.as_ref().map(word),
            content: match &data.content {
                Data::Unavailable { why } => Data::Unavailable { why: sanitize_text(why) },
                Data::Broken { output } => Data::Broken { output: sanitize_text(output) },
                other => other.clone(),
            },
            is_missing: data.is_missing,
            nested_node: data.nested_node.as_ref().map(word),
            volume: match &survey.data_volume {
                Volume::NotMounted { mount_point } => {
                    Volume::NotMounted { mount_point: path(mount_point) }
                }
                Volume::Other { recorded, present } => {
                    Volume::Other { recorded: path(recorded), present: path(present) }
                }
                other => other.clone(),
            },
            backup: data.backup.as_ref().map(word),
            missing_backup: data.missing_backup.as_ref().map(word),
            replaced_by: data.replaced_by.iter().map(word).collect(),
            old_data: data.old_data.iter().map(word).collect(),
            is_removed: data.has_tombstone,
            enrolled: survey.member_ids.clone(),
            disk: survey.data_disk,
            volatile: survey.volatile_data_dir,
        }
    }

    pub fn identity(&self) -> Option<&Identity> {
        match &self.content {
            Data::Identity(identity) => Some(identity),
            _ => None,
        }
    }
}
