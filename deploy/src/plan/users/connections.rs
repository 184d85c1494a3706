//! Detects changes to users that would lock out connected clients.

use std::collections::BTreeMap;

use api::format::pluralize;
use api::users::{Edit, User};

use super::Change;
use crate::plan::{Risk, RiskKind};

#[derive(Debug, Default)]
pub struct Connections {
    /// The number of connections by password fingerprint, summed over all nodes that were counted.
    pub counts: BTreeMap<String, u64>,
    /// The nodes whose connections could not be counted, as a map from node name to the reason.
    pub uncounted: BTreeMap<String, String>,
}

impl Connections {
    /// Returns the connection count for each of the user's passwords, starting with the old
    /// password.
    pub fn of(&self, user: &User) -> Vec<u64> {
        let count = |fingerprint| self.counts.get(fingerprint).copied().unwrap_or(0);
        user.fingerprints.iter().map(count).collect()
    }

    /// Returns a lockout risk if the change removes a user or password that clients are still
    /// using. If some node's connections could not be counted, that is also treated as a risk.
    pub fn risk_of(&self, change: &Change) -> Option<Risk> {
        let (name, counts) = (&change.name, self.of(change.before.as_ref()?));
        let (count, credential, remedy) = match change.edit {
            Edit::Remove => (counts.iter().sum(), format!("user {name}"), "another user"),
            Edit::DropOldPassword => {
                (*counts.first()?, format!("the old password of user {name}"), "the new password")
            }
            _ => return None,
        };
        let effect = if count > 0 {
            let connections = pluralize(count as usize, "connection");
            format!(
                "closes {connections} authenticated with {credential}, and locks those clients out"
            )
        } else if !self.uncounted.is_empty() {
            let nodes = Vec::from_iter(self.uncounted.keys().map(String::as_str)).join(", ");
            format!("may lock out clients that use {credential} on {nodes}")
        } else {
            return None;
        };
        let remedy = format!(
            "a removed password cannot be restored, so first switch the clients to {remedy}. \
             `paxosctl user list` shows the connection counts"
        );
        Some(Risk { kind: RiskKind::Lockout, effect, remedy })
    }
}
