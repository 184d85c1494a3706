//! The cluster's users. They are stored as records in a hidden database, so snapshots and the state
//! hash include them. Each record is keyed by username. The record with the empty key holds the
//! *revision*: the number of changes so far.
//!
//! The store also caches the parsed [`Users`], and rebuilds them after each change.

use std::collections::BTreeMap;
use std::sync::Arc;

use borsh::{BorshDeserialize, BorshSerialize};

use super::{Applying, Store};
use crate::keyspace::{ExpiresAt, Record, USERS, with_default_encoding};
use crate::permissions::{ALL_PERMISSIONS, NO_PERMISSIONS, Permissions};
use crate::resp::{Command, CommandBuf};

/// Maximum number of users. They need a separate limit, because they do not count toward the data
/// limit.
const USERS_MAX: usize = 1_000;
pub(super) const REVISION_KEY: &[u8] = b"";

/// Identifies a user together with one of their passwords, so a user has two IDs during a password
/// rotation. The number is the revision that added the password, and is therefore never reused.
/// Each request in the log carries the ID that its client authenticated with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct UserId(pub u32);

impl UserId {
    /// A client that has not sent credentials, on a node with `clients = "open"`. It has full
    /// permissions.
    pub const OPEN: UserId = UserId(0);
    /// An ID with no permissions.
    pub const NOBODY: UserId = UserId(u32::MAX);
}

/// The SHA-256 digest of a password.
pub type Digest = [u8; 32];

#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct User {
    pub name: String,
    pub rules: String,
    /// The user's password. During a rotation there are two, and the old one comes first.
    pub passwords: Vec<(UserId, Digest)>,
}

#[derive(Debug, Default)]
pub struct Users {
    revision: u32,
    /// Sorted by name.
    users: Vec<(User, Permissions)>,
    /// Maps each user ID (one per password) to the user's index in `users`.
    index_by_id: BTreeMap<UserId, usize>,
}

/// The log command with which an operator lists or changes the users.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub enum UsersRequest {
    List,
    /// Changes one user. Has no effect unless `revision` still matches the current revision of the
    /// user list.
    Change {
        revision: u32,
        name: String,
        change: UserChange,
    },
}

#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub enum UserChange {
    Add { digest: Digest, rules: String },
    SetRules(String),
    AddPassword(Digest),
    DropOldPassword,
    Remove,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UsersError {
    /// The revision is out of date. The operator should list the users again before retrying.
    TryAgain(String),
    Invalid(String),
}

impl UsersRequest {
    /// The name of this log command. Clients cannot send it, because it is not in the command
    /// table.
    pub const NAME: &[u8] = b"USERS";

    pub fn command(&self) -> CommandBuf {
        CommandBuf::of([
            Self::NAME,
            &borsh::to_vec(self).expect("a request is small enough to serialize"),
        ])
    }
}

impl Users {
    /// Returns `None` if a user's rules are invalid.
    pub fn new(revision: u32, users: Vec<User>) -> Option<Users> {
        let mut all = Users { revision, ..Users::default() };
        for user in users {
            let permissions = Permissions::parse(&user.rules).ok()?;
            all.users.push((user, permissions));
        }
        all.users.sort_by(|(one, _), (other, _)| one.name.cmp(&other.name));
        for (index, (user, _)) in all.users.iter().enumerate() {
            all.index_by_id.extend(user.passwords.iter().map(|(user_id, _)| (*user_id, index)));
        }
        Some(all)
    }

    /// Returns the users after a [`UsersRequest::command`], or `None` if it changes nothing. This
    /// lets a tool follow the users through a log without holding the data.
    pub fn after_request(&self, command: Command<'_>) -> Option<Users> {
        let (name, changed) = self.evaluate(command).ok()??;
        let others = self.iter().filter(|user| user.name != name).cloned();
        Users::new(self.revision + 1, others.chain(changed).collect())
    }

    /// Returns the name of the user that a request changes, and the user after the change. Returns
    /// `None` for a request that only lists the users.
    fn evaluate(&self, command: Command<'_>) -> Result<Option<(String, Option<User>)>, UsersError> {
        let request = borsh::from_slice(command.words().nth(1).unwrap_or_default())
            .map_err(|_| UsersError::Invalid("the request is malformed".to_owned()))?;
        let UsersRequest::Change { revision, name, change } = request else { return Ok(None) };
        if revision != self.revision {
            return Err(UsersError::TryAgain(format!(
                "the users are at revision {}, not {revision}: list them again",
                self.revision
            )));
        }
        let changed = self.user_after_change(&name, change).map_err(UsersError::Invalid)?;
        Ok(Some((name, changed)))
    }

    /// The number of changes made to the users so far.
    pub fn revision(&self) -> u32 {
        self.revision
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &User> {
        self.users.iter().map(|(user, _)| user)
    }

    pub fn is_empty(&self) -> bool {
        self.users.is_empty()
    }

    pub(crate) fn named(&self, name: &[u8]) -> Option<&(User, Permissions)> {
        let index = self.users.binary_search_by_key(&name, |(user, _)| user.name.as_bytes());
        index.ok().map(|index| &self.users[index])
    }

    /// Returns the user with this ID. Returns `None` for [`UserId::OPEN`], or if the user or
    /// password was removed.
    pub fn of(&self, user_id: UserId) -> Option<&User> {
        self.index_by_id.get(&user_id).map(|index| &self.users[*index].0)
    }

    /// Returns the username for use in messages, such as a permission error.
    pub fn name(&self, user_id: UserId) -> &str {
        self.of(user_id).map_or("(removed)", |user| &user.name)
    }

    pub(crate) fn permissions(&self, user_id: UserId) -> &Permissions {
        if user_id == UserId::OPEN {
            return &ALL_PERMISSIONS;
        }
        self.index_by_id.get(&user_id).map_or(&NO_PERMISSIONS, |index| &self.users[*index].1)
    }

    /// Returns the user as it would be after the change, or `None` if the change removes it.
    fn user_after_change(&self, name: &str, change: UserChange) -> Result<Option<User>, String> {
        let known = self.named(name.as_bytes()).map(|(user, _)| user.clone());
        let mut user = match (known, &change) {
            (Some(_), UserChange::Add { .. }) => {
                return Err(format!("user {name} already exists"));
            }
            (Some(user), _) => user,
            (None, UserChange::Add { .. }) => self.new_user(name)?,
            (None, _) => return Err(format!("user {name} does not exist")),
        };
        match change {
            UserChange::Add { digest, rules } => {
                user.rules = rules;
                user.passwords.push(self.new_password(digest)?);
            }
            UserChange::SetRules(rules) => user.rules = rules,
            UserChange::AddPassword(_) if user.passwords.len() > 1 => {
                return Err(format!(
                    "user {name} already has two passwords: drop the old one first"
                ));
            }
            UserChange::AddPassword(digest) => user.passwords.push(self.new_password(digest)?),
            UserChange::DropOldPassword if user.passwords.len() < 2 => {
                return Err(format!("user {name} has only one password: add a new one first"));
            }
            UserChange::DropOldPassword => _ = user.passwords.remove(0),
            UserChange::Remove => return Ok(None),
        }
        Permissions::parse(&user.rules)?;
        Ok(Some(user))
    }

    fn new_user(&self, name: &str) -> Result<User, String> {
        if name.as_bytes() == REVISION_KEY {
            return Err("the username must not be empty".to_owned());
        }
        if self.users.len() >= USERS_MAX {
            return Err(format!("a cluster can have at most {USERS_MAX} users: remove one first"));
        }
        Ok(User { name: name.to_owned(), rules: String::new(), passwords: Vec::new() })
    }

    /// Assigns an ID to a new password. Rejects a password that is already in use, because a client
    /// can authenticate with just a password, which must then identify the user.
    fn new_password(&self, digest: Digest) -> Result<(UserId, Digest), String> {
        if self.iter().flat_map(|user| &user.passwords).any(|(_, known)| *known == digest) {
            return Err("this password is already in use: generate a new one".to_owned());
        }
        Ok((UserId(self.revision + 1), digest))
    }
}

impl Store {
    pub fn users(&self) -> &Arc<Users> {
        &self.users
    }

    /// Applies a [`UsersRequest::command`]. This works even when the data has reached its limit.
    pub fn apply_users_request(
        &mut self,
        applying: Applying,
        command: Command<'_>,
    ) -> Result<(), UsersError> {
        self.begin_command(applying);
        let Some((name, changed)) = self.users.evaluate(command)? else { return Ok(()) };
        match changed {
            Some(user) => self.put_users_record(name.as_bytes(), user),
            None => _ = self.keyspace.remove(USERS, name.as_bytes()),
        }
        self.put_users_record(REVISION_KEY, self.users.revision + 1);
        self.users = self.read_users().expect("every user record was validated");
        Ok(())
    }

    fn put_users_record(&mut self, key: &[u8], value: impl BorshSerialize) {
        let value = borsh::to_vec(&value).expect("a user is small enough to serialize");
        self.keyspace.put(
            USERS,
            key,
            Record::new(with_default_encoding(key, &value, ExpiresAt::NEVER)),
        );
    }

    /// Parses the user records. Returns `None` if any of them is invalid.
    pub(super) fn read_users(&self) -> Option<Arc<Users>> {
        let (mut revision, mut users) = (0, Vec::new());
        for (_, record) in self.keyspace.database(USERS).table.iter_from(0) {
            let value = record.string().ok()?.value;
            if record.key() == REVISION_KEY {
                revision = borsh::from_slice(value).ok()?;
            } else {
                users.push(borsh::from_slice(value).ok()?);
            }
        }
        Users::new(revision, users).map(Arc::new)
    }
}
