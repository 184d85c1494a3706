//! The users, the settings and the release of a node as named values, and the differences between
//! two such states. Plans show the differences, and the hosts keep them in their history.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use monitoring::format::harmless_text;
use serde::{Deserialize, Serialize};

use crate::{certificates, digest};

/// A text that may come from a host. It cannot forge a line of output, or a command in a hint.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String")]
pub struct Text(String);

/// Identifies a password. It is a part of the digest of the password's digest, so it is no secret.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Fingerprint(String);

/// The name of a value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Key {
    /// The value is the role of the user with this name.
    User(Text),
    /// The value is empty. It exists while the user has this password.
    Password(Text, Fingerprint),
    /// A key of `node.toml` with its table, such as `behaviour.lease_ms`.
    Setting(Text),
    /// The value says when the certificate of the client port expires. Its key is no value.
    Certificate,
    Release,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Values(BTreeMap<Key, Text>);

/// A value that changes. `None` means that the value does not exist.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Difference {
    pub key: Key,
    pub old: Option<Text>,
    pub new: Option<Text>,
}

impl From<String> for Text {
    fn from(text: String) -> Text {
        Text(harmless_text(&text))
    }
}

impl From<&str> for Text {
    fn from(text: &str) -> Text {
        Text(harmless_text(text))
    }
}

impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Fingerprint {
    const DIGITS: usize = 16;

    pub fn of(password_sha256: &str) -> Fingerprint {
        Fingerprint(digest::of_bytes(password_sha256.as_bytes())[..Self::DIGITS].to_owned())
    }
}

impl TryFrom<String> for Fingerprint {
    type Error = String;

    fn try_from(text: String) -> Result<Fingerprint, String> {
        config::validate::hex(Self::DIGITS)(&text).map(Fingerprint)
    }
}

impl Values {
    /// Reads the text of a `node.toml`. Accepts unknown keys, because a newer release may have
    /// written the file. A damaged file has no values.
    pub fn parse(node_toml: &str) -> Values {
        #[derive(Default, Deserialize)]
        struct File {
            #[serde(default)]
            user: Vec<User>,
            #[serde(flatten)]
            settings: toml::Table,
        }
        #[derive(Deserialize)]
        struct User {
            name: Text,
            role: Text,
            password_sha256: Vec<String>,
        }
        let mut file: File = toml::from_str(node_toml).unwrap_or_default();
        let mut values = BTreeMap::new();
        for User { name, role, password_sha256 } in file.user {
            // A valid user has at most two passwords.
            for digest in password_sha256.into_iter().take(2) {
                values
                    .insert(Key::Password(name.clone(), Fingerprint::of(&digest)), Text::default());
            }
            values.insert(Key::User(name), role);
        }
        // Take only the known keys of this table, because it contains a private key.
        if file.settings.remove("tls").is_some()
            && let Some(tls) = certificates::installed(node_toml)
        {
            let clients = if tls.allow_plain { "allowed" } else { "required" };
            values.insert(Key::Setting("tls".into()), clients.into());
            values.insert(Key::Certificate, certificates::describe(&tls.certificate).into());
        }
        let mut set = |key: String, value: &toml::Value| {
            values.insert(Key::Setting(key.into()), value.to_string().into());
        };
        for (name, value) in &file.settings {
            match value.as_table() {
                Some(table) => {
                    // Cut the name, because a host could fill the memory with its repetitions.
                    for (key, value) in table {
                        set(format!("{name:.50}.{key}"), value);
                    }
                }
                None => set(name.clone(), value),
            }
        }
        Values(values)
    }

    pub fn with_release(mut self, release: Option<&str>) -> Values {
        self.0.extend(release.map(|release| (Key::Release, release.into())));
        self
    }

    pub fn get(&self, key: &Key) -> Option<&Text> {
        self.0.get(key)
    }

    /// Returns each password with the name of its user.
    pub fn passwords(&self) -> impl Iterator<Item = (&Text, &Fingerprint)> {
        self.0.keys().filter_map(|key| match key {
            Key::Password(user, password) => Some((user, password)),
            _ => None,
        })
    }

    /// Returns whether both states belong to the same node of the same cluster.
    pub fn is_same_node(&self, other: &Values) -> bool {
        let keys = ["cluster_uuid", "id"].map(|name| Key::Setting(name.into()));
        keys.iter().all(|key| self.get(key).is_some() && self.get(key) == other.get(key))
    }

    /// Returns the value of a setting such as `security.clients`, without its quotation marks.
    pub fn setting(&self, name: &str) -> Option<&str> {
        self.get(&Key::Setting(name.into())).map(|value| value.0.trim_matches('"'))
    }

    pub fn differences_to(&self, wanted: &Values) -> BTreeSet<Difference> {
        let keys = self.0.keys().chain(wanted.0.keys());
        let changed = keys.filter(|key| self.get(key) != wanted.get(key));
        let difference = |key: &Key| Difference {
            key: key.clone(),
            old: self.get(key).cloned(),
            new: wanted.get(key).cloned(),
        };
        changed.map(difference).collect()
    }
}

/// Returns the differences to show. Leaves out the passwords of users who are added or removed.
pub fn shown(differences: &BTreeSet<Difference>) -> impl Iterator<Item = &Difference> {
    let whole = differences.iter().filter(|it| it.old.is_none() || it.new.is_none());
    let whole: BTreeSet<&Key> = whole.map(|it| &it.key).collect();
    differences.iter().filter(move |it| match &it.key {
        Key::Password(user, _) => !whole.contains(&Key::User(user.clone())),
        _ => true,
    })
}

impl Difference {
    /// Whether this difference adds a user or a password.
    pub fn adds_login(&self) -> bool {
        self.old.is_none() && matches!(self.key, Key::User(_) | Key::Password(..))
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.key, &self.old, &self.new) {
            (Key::User(name), _, None) => write!(f, "- user {name}"),
            (Key::User(name), None, Some(role)) => write!(f, "+ user {name} ({role})"),
            (Key::User(name), Some(old), Some(new)) => {
                write!(f, "~ role of user {name}: {old} -> {new}")
            }
            (Key::Password(user, _), _, None) => write!(f, "- a password of user {user}"),
            (Key::Password(user, _), _, Some(_)) => write!(f, "+ a password of user {user}"),
            (Key::Setting(name), old, new) => write!(f, "~ {name}: {}", arrow(old, new)),
            (Key::Certificate, old, new) => write!(f, "~ certificate: {}", arrow(old, new)),
            (Key::Release, old, new) => write!(f, "~ release: {}", arrow(old, new)),
        }
    }
}

fn arrow(old: &Option<Text>, new: &Option<Text>) -> String {
    let [old, new] = [old, new].map(|value| value.as_ref().map_or("not set", |text| &text.0));
    format!("{old} -> {new}")
}
