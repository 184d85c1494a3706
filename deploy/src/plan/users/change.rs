//! A change to one user: its preconditions, its admin request, and how to detect it in a user list.

use std::fmt;

use api::admin::Request;
use api::users::{Edit, User, UserList, fingerprint};

use crate::error::{Error, Kind, Result};
use crate::plan::{Risk, RiskKind};

#[derive(Clone, Debug)]
pub struct Change {
    pub name: String,
    pub edit: Edit,
    /// The user's state when the change was planned. The change is sent only while the user is
    /// still in this state.
    pub before: Option<User>,
}

impl Change {
    /// Prepares an edit of the user `name`. Returns an error if the edit does not apply to the
    /// current users. ACL rules are validated only by the nodes.
    pub fn plan(name: &str, edit: Edit, list: &UserList) -> Result<Change> {
        let before = list.users.iter().find(|user| user.name == name).cloned();
        let password_count = before.as_ref().map(|user| user.fingerprints.len());
        let (problem, hint) = match (&edit, password_count) {
            (Edit::Add { .. }, None)
            | (Edit::SetRules { .. } | Edit::Remove, Some(_))
            | (Edit::AddPassword { .. }, Some(..=1))
            | (Edit::DropOldPassword, Some(2..)) => {
                return Ok(Change { name: name.to_owned(), edit, before });
            }
            (_, None) => ("does not exist", "`paxosctl user list` shows the users".to_owned()),
            (Edit::Add { .. }, _) => (
                "already exists",
                format!("to generate a new password, run `paxosctl user rotate {name}`"),
            ),
            (Edit::AddPassword { .. }, _) => (
                "already has two passwords",
                format!("`paxosctl user rotate {name} --finish` removes the old password"),
            ),
            (Edit::DropOldPassword, _) => (
                "has only one password, so there is no old password to remove",
                format!("first add a new password: `paxosctl user rotate {name}`"),
            ),
        };
        Err(Error::usage(format!("user {name} {problem}")).hint(hint))
    }

    /// Returns whether the change removes a password. `user` cannot undo this, because it
    /// generates all passwords.
    pub fn removes_password(&self) -> bool {
        matches!(self.edit, Edit::Remove | Edit::DropOldPassword)
    }

    /// Returns a risk if the change adds the user `default` beside others. Until then, a password
    /// without a user name logs in as whichever user has it.
    pub fn default_user_risk(&self, list: &UserList) -> Option<Risk> {
        let adds_default = self.name == "default" && matches!(self.edit, Edit::Add { .. });
        (adds_default && !list.users.is_empty()).then(|| Risk {
            kind: RiskKind::Lockout,
            effect: "adds the user default, and locks out all clients that send another user's \
                     password without its name"
                .to_owned(),
            remedy: "first make all clients send their user name".to_owned(),
        })
    }

    /// Returns the command line that describes this change in the audit log.
    pub fn command(&self) -> String {
        let name = &self.name;
        match &self.edit {
            Edit::Add { rules, .. } => format!("user add {name} --rules '{rules}'"),
            Edit::SetRules { rules } => format!("user rules {name} '{rules}'"),
            Edit::AddPassword { .. } => format!("user rotate {name}"),
            Edit::DropOldPassword => format!("user rotate {name} --finish"),
            Edit::Remove => format!("user remove {name}"),
        }
    }

    pub fn unknown_outcome(&self) -> Error {
        Error::new(Kind::Unknown, format!("the request to {self} has an unknown outcome")).hint(
            "once the cluster is available, run `paxosctl user list` to see whether the change \
             took effect. If it did not, run the command again",
        )
    }

    pub(crate) fn request(&self, revision: u64) -> Request {
        Request::ChangeUser { revision, name: self.name.clone(), edit: self.edit.clone() }
    }

    /// Returns whether the change has taken effect. `user` is `None` if no user with this name
    /// currently exists.
    pub(crate) fn is_reflected_in(&self, user: Option<&User>) -> bool {
        let Some(user) = user else { return matches!(self.edit, Edit::Remove) };
        match &self.edit {
            Edit::Add { digest, .. } | Edit::AddPassword { digest } => {
                user.fingerprints.contains(&fingerprint(digest))
            }
            Edit::SetRules { rules } => user.rules == *rules,
            Edit::DropOldPassword => {
                let old = self.before.as_ref().and_then(|before| before.fingerprints.first());
                user.fingerprints.first() != old
            }
            Edit::Remove => false,
        }
    }
}

/// Describes the change as a verb phrase, which can follow "cannot".
impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let action = match self.edit {
            Edit::Add { .. } => "add",
            Edit::SetRules { .. } => "replace the rules of",
            Edit::AddPassword { .. } => "add a second password for",
            Edit::DropOldPassword => "remove the old password of",
            Edit::Remove => "remove",
        };
        write!(f, "{action} user {}", self.name)
    }
}
