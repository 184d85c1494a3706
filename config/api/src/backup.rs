//! The JSON reports of `paxos-node backup …` about backups and the disks of stopped nodes.
//!
//! The node may be older than `paxosctl`, so a new field needs `#[serde(default)]`.

use serde::{Deserialize, Serialize};

use crate::format::{read_name, read_names};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFacts {
    /// The identity of the cluster that has made the backup, as 32 hex digits.
    #[serde(deserialize_with = "read_name")]
    pub cluster_uuid: String,
    pub bytes: u64,
    /// The first slot of the log that the backup does not cover.
    pub below: u64,
    pub keys: u64,
    /// Hash of the replicated state in the backup, as 32 hex digits.
    pub state_hash: String,
    pub store_version: u32,
    /// Time of the last write, by the leader's wall clock, in milliseconds since 1970.
    pub time_ms: u64,
    /// The names of the users, sorted. A restore brings them back, with their passwords.
    #[serde(deserialize_with = "read_names")]
    pub users: Vec<String>,
}

/// The report of `paxos-node backup check`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckedBackup {
    #[serde(flatten)]
    pub facts: BackupFacts,
    /// The newest store version that the checking program can run.
    pub store_version_newest: u32,
    /// The members of the cluster at the time of the backup.
    pub members: Vec<SurveyedMember>,
}

/// The part of the log that is on the disk of a stopped node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survey {
    /// The first slot of the log that the newest snapshot does not cover.
    pub snapshot_below: u64,
    /// The highest slot whose value is on the disk.
    pub last_slot: u64,
    /// The highest slot whose state hash is in the journal. A majority has applied this slot.
    pub confirmed_slot: u64,
    /// Time of the last write, by the leader's wall clock, in milliseconds since 1970.
    pub time_ms: u64,
    /// Number of the newest configuration on this disk.
    pub configuration: u32,
    pub members: Vec<SurveyedMember>,
    /// The reason why a part of the data cannot be read.
    pub damage: Option<String>,
}

/// A member of the newest configuration on a disk.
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

/// A report about the log that was combined from several disks: its length, and its doubtful and
/// missing slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Merged {
    /// The first slot after the combined log.
    pub below: u64,
    /// Number of slots whose value is on a disk, but is not known to be chosen. Perhaps the clients
    /// never got a reply to these writes.
    pub unconfirmed: u64,
    /// Number of slots before `below` that have no value in the combined data.
    pub missing: u64,
    /// How many of the missing slots are at the end, after the last slot that has a value.
    pub missing_last: u64,
    /// Number of missing slots whose value is on a disk, but cannot be applied. The reason is that
    /// no disk holds the configuration that was in effect at the slot.
    pub unusable: u64,
}

/// Returns the *series* of a cluster: the beginning of the file names of its backups. It contains the
/// identity, because another cluster may have the same name.
pub fn series(cluster: &str, identity: &str) -> String {
    format!("{cluster}-{identity:.8}")
}
