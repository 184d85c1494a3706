//! The JSON reports that `paxos-node backup …` prints about backups and about stopped nodes' disks.
//!
//! The node may be older than `paxosctl`, so every new field needs `#[serde(default)]`.

use serde::{Deserialize, Serialize};

use crate::format::{read_name, read_names};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFacts {
    /// The UUID of the cluster that created the backup, as 32 hex digits.
    #[serde(deserialize_with = "read_name")]
    pub cluster_uuid: String,
    pub bytes: u64,
    /// The first log slot that the backup does not cover.
    pub below: u64,
    pub keys: u64,
    /// Hash of the replicated state in the backup, as 32 hex digits.
    pub state_hash: String,
    pub store_version: u32,
    /// Time of the last write according to the leader's wall clock, in milliseconds since the Unix
    /// epoch.
    pub time_ms: u64,
    /// The user names, sorted.
    #[serde(deserialize_with = "read_names")]
    pub users: Vec<String>,
}

/// The report of `paxos-node backup check`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckedBackup {
    #[serde(flatten)]
    pub facts: BackupFacts,
    /// The newest store version supported by the binary that ran the check.
    pub store_version_newest: u32,
    /// The cluster's members at the time of the backup.
    pub members: Vec<SurveyedMember>,
}

/// Describes which range of the log a stopped node has on its disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survey {
    /// The first log slot that the newest snapshot does not cover.
    pub snapshot_below: u64,
    /// The highest slot that has a value on this disk.
    pub last_slot: u64,
    /// The highest slot whose state hash is in the journal. A majority has applied this slot.
    pub confirmed_slot: u64,
    /// Time of the last write according to the leader's wall clock, in milliseconds since the Unix
    /// epoch.
    pub time_ms: u64,
    /// Number of the newest configuration on this disk.
    pub configuration: u32,
    pub members: Vec<SurveyedMember>,
    /// Why part of the data is unreadable, or `None` if all of it is readable.
    #[serde(rename = "damage")]
    pub corruption: Option<String>,
}

/// A cluster member, as listed in the newest configuration on a stopped node's disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SurveyedMember {
    pub id: u32,
    #[serde(deserialize_with = "read_name")]
    pub name: String,
    pub votes: bool,
    /// Address for other nodes.
    pub peer: String,
    /// Address for clients.
    pub client: String,
    pub http: String,
}

/// Describes a log merged from several disks: its length, and how many slots are unconfirmed or
/// missing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeReport {
    /// The first slot after the merged log.
    pub below: u64,
    /// Number of slots that have a value on some disk but are not known to be chosen. Clients may
    /// never have received a reply to these writes.
    pub unconfirmed: u64,
    /// Number of slots before `below` that have no value in the merged log.
    pub missing: u64,
    /// How many of the missing slots are at the end, after the last slot that has a value.
    pub missing_last: u64,
    /// Number of missing slots that have a value on some disk but cannot be applied, because no
    /// disk holds the configuration that was in effect at that slot.
    pub unusable: u64,
}

/// Returns a cluster's *series*: the common prefix of its backup file names. It includes part of
/// the cluster UUID, because two clusters can have the same name.
pub fn series(cluster: &str, identity: &str) -> String {
    format!("{cluster}-{identity:.8}")
}
