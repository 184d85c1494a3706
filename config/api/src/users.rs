//! The response to `paxos-node admin user …`: the cluster's users, which are stored in the
//! replicated log.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::messages::{Message, Verb, message};

use crate::format::read_name;

/// The ACL rules that grant all permissions.
pub const ALL_PERMISSIONS: &str = "~* &* +@all";
/// The hint for a cluster that has no users yet.
pub const NO_USERS: &str = "no client can authenticate, because the cluster has no users";

/// Returns the advice for [`NO_USERS`].
pub fn add_one() -> Message {
    message!(Verb::UserAdd.with("app"), " adds one and prints its password")
}

/// Normalizes ACL rules to the form in which a node lists them. The nodes validate their meaning.
pub fn normalize_rules(text: &str) -> Result<String, &'static str> {
    // Backquotes are stripped from host responses, so a rule that contains one would never match
    // the user list that is read back to confirm the change.
    if text.contains('`') {
        return Err("a rule cannot contain a backquote; in a pattern, use ? instead");
    }
    match Vec::from_iter(text.split_whitespace()).as_slice() {
        [] => Err("specify at least one rule; -@all allows nothing"),
        rules => Ok(rules.join(" ")),
    }
}

/// One node's complete response.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeUsers {
    #[serde(flatten)]
    pub list: UserList,
    /// The number of connections to this node for each password [`fingerprint`]. Passwords without
    /// connections are omitted.
    pub connections: BTreeMap<String, u32>,
}

/// The user list: the part of the `admin user` response that is the same on all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserList {
    /// The number of changes to the user list so far. A change request must specify the current
    /// revision, so a duplicate or delayed request has no effect.
    pub revision: u64,
    /// Sorted by name.
    pub users: Vec<User>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    #[serde(deserialize_with = "read_name")]
    pub name: String,
    /// The ACL rules as the operator wrote them, separated by single spaces.
    pub rules: String,
    /// The [`fingerprint`] of each password. During a rotation there are two, with the old one
    /// first.
    pub fingerprints: Vec<String>,
}

/// The users as the store holds them, with the digests of their passwords. Unlike a [`UserList`],
/// this is enough to recreate them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredUsers {
    /// See [`UserList::revision`].
    pub revision: u32,
    pub users: BTreeMap<String, StoredUser>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredUser {
    pub rules: String,
    /// Maps the revision that added each password to its hex SHA-256 digest.
    pub passwords: BTreeMap<u32, String>,
}

/// The report of `paxos-node backup users`: the users in a backup or in a stopped node's data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsersOnDisk {
    pub stored: StoredUsers,
    /// Time of the last write according to the leader's wall clock, in milliseconds since the Unix
    /// epoch.
    pub time_ms: u64,
    /// The number of voters in the newest configuration.
    pub voters: usize,
    /// True if the data belongs to a voter and holds everything that it has accepted: it is neither
    /// corrupt nor known to be stale. Every acknowledged change is on one of any majority of such
    /// disks.
    pub counts_for_quorum: bool,
}

/// Shortens the hex SHA-256 digest of a password to its first 16 digits.
pub fn fingerprint(digest: &str) -> String {
    digest.chars().take(16).collect()
}

/// A change to one user. `digest` is the SHA-256 digest of a new password, and `rules` holds ACL
/// rules separated by single spaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    Add { digest: String, rules: String },
    SetRules { rules: String },
    AddPassword { digest: String },
    DropOldPassword,
    Remove,
}
