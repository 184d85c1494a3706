//! The answer of `paxos-node admin user …`: the users of a cluster, which are in its replicated log.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::format::read_name;

/// The rules of a user who may do everything.
pub const ALL_RIGHTS: &str = "~* &* +@all";
/// The hint for a cluster that no client can use yet.
pub const NONE_YET: &str = "no client can log in, because the cluster has no user: \
                            `paxosctl user add app` adds one, and shows its password";

/// The whole answer of one node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UsersAtNode {
    #[serde(flatten)]
    pub list: UserList,
    /// The number of connections to this node for each [`fingerprint`] that has any. `None` from
    /// release 0.1.0, which does not count them.
    #[serde(default)]
    pub connections: Option<BTreeMap<String, u32>>,
}

/// The part of the answer that is equal at all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserList {
    /// The number of changes so far. A change must name the current revision. So a repeated or late
    /// request has no effect.
    pub revision: u64,
    /// Sorted by name.
    pub users: Vec<User>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    #[serde(deserialize_with = "read_name")]
    pub name: String,
    /// The ACL rules as the operator has written them, with one space between two rules.
    pub rules: String,
    /// The [`fingerprint`] of each password. During a rotation there are two, and the old one is first.
    pub fingerprints: Vec<String>,
}

/// Returns the first digits of the SHA-256 digest of a password, which is given in hex.
pub fn fingerprint(digest: &str) -> String {
    digest.chars().take(16).collect()
}

/// A change of one user.
/// `digest` is the SHA-256 digest of a new password. `rules` has one space between two rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    Add { digest: String, rules: String },
    SetRules { rules: String },
    AddPassword { digest: String },
    DropOldPassword,
    Remove,
}
