//! Represents a node's settings and release as named values, and computes the differences between
//! two such states. Plans display these differences, and hosts record them in their history.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use api::format::sanitize_text;
use paxos_host::protocol::Deployment;
use serde::{Deserialize, Serialize};

use crate::artifacts::certificates;
use crate::discovery::harmless;
use crate::{digest, role};

/// A sanitized string that may originate from a host. It cannot forge a line of output or inject a
/// command into a hint.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String")]
pub struct SanitizedText(String);

/// Identifies one value in a node's state: a setting, the certificate, the release or the agent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Key {
    /// A `node.toml` key qualified by its table, such as `behaviour.lease_ms`.
    Setting(SanitizedText),
    /// The client port's certificate, represented by its expiry time. The private key is never
    /// included.
    Certificate,
    Release,
    /// The agent, represented by the name of the `paxos-host` binary that runs the node.
    #[serde(rename = "watcher")]
    Agent,
    /// `member NAME`, `user NAME`, or a key that a newer release wrote to a host's history.
    #[serde(untagged)]
    Other(SanitizedText),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Values(BTreeMap<Key, SanitizedText>);

/// A changed value. `None` means that the value is not set.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Difference {
    pub key: Key,
    pub old: Option<SanitizedText>,
    pub new: Option<SanitizedText>,
}

impl From<String> for SanitizedText {
    fn from(text: String) -> SanitizedText {
        SanitizedText(sanitize_text(&text))
    }
}

impl From<&str> for SanitizedText {
    fn from(text: &str) -> SanitizedText {
        SanitizedText(sanitize_text(text))
    }
}

impl fmt::Display for SanitizedText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Key {
    /// Returns the group of keys that an outdated inventory or `paxosctl` reverts together.
    pub(crate) fn group(&self) -> &str {
        match self {
            Key::Setting(_) => "settings",
            Key::Certificate => "certificate",
            Key::Release => "release",
            Key::Agent => "agent",
            Key::Other(name) => name.0.split(' ').next().unwrap_or_default(),
        }
    }
}

impl Values {
    /// Parses the contents of a `node.toml`. Accepts unknown keys, because a newer release may have
    /// written the file, but hides their strings. A corrupt file yields no values.
    pub fn parse(node_toml: &str) -> Values {
        if let Some(service_values) = role::settings::named_values(node_toml) {
            let entry = |(name, value): (&str, String)| (Key::Setting(name.into()), value.into());
            return Values(service_values.into_iter().map(entry).collect());
        }
        let mut settings: toml::Table = toml::from_str(node_toml).unwrap_or_default();
        let mut values = BTreeMap::new();
        // Copy only known keys from the `[tls]` table, because it contains a private key.
        if settings.remove("tls").is_some()
            && let Some(tls) = certificates::installed(node_toml)
        {
            let clients = if tls.allow_plain { "allowed" } else { "required" };
            values.insert(Key::Setting("tls".into()), clients.into());
            values.insert(Key::Certificate, certificates::describe(&tls.certificate).into());
        }
        let mut add_setting = |key: String, value: &toml::Value| {
            let text = match value.is_integer() || value.is_bool() || harmless::SETTINGS.shows(&key)
            {
                true => value.to_string(),
                // The digest still lets a plan show that the value changed.
                false => format!("(digest {:.6})", digest::of_bytes(value.to_string().as_bytes())),
            };
            values.insert(Key::Setting(key.into()), text.into());
        };
        for (name, value) in &settings {
            match value.as_table() {
                Some(table) => {
                    // Truncate the table name: it is repeated for every key, so a compromised host
                    // could exhaust our memory with a very long name.
                    for (key, value) in table {
                        add_setting(format!("{name:.50}.{key}"), value);
                    }
                }
                None => add_setting(name.clone(), value),
            }
        }
        Values(values)
    }

    /// Returns the values of members or users, which `kind` names.
    pub fn of<'a>(kind: &str, named: impl Iterator<Item = (&'a String, String)>) -> Values {
        let entry = |(name, value): (_, String)| {
            (Key::Other(format!("{kind} {name}").into()), value.into())
        };
        Values(named.map(entry).collect())
    }

    pub fn with_release(mut self, release: Option<&str>) -> Values {
        self.0.extend(release.map(|release| (Key::Release, release.into())));
        self
    }

    pub fn with_agent_of(mut self, deployment: Option<&Deployment>) -> Values {
        self.0.extend(deployment.map(|it| (Key::Agent, it.agent.as_str().into())));
        self
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.0.keys()
    }

    pub fn get(&self, key: &Key) -> Option<&SanitizedText> {
        self.0.get(key)
    }

    /// Returns whether both sets of values belong to the same node of the same cluster, or to the
    /// same service.
    pub fn is_same_node(&self, other: &Values) -> bool {
        let is_same =
            |name| self.setting(name).is_some() && self.setting(name) == other.setting(name);
        // Only a gateway or a monitor has the setting `role`.
        (is_same("cluster_uuid") && is_same("id")) || is_same("role")
    }

    /// Returns the value of a setting such as `security.clients`, without the surrounding quotes.
    pub fn setting(&self, name: &str) -> Option<&str> {
        self.get(&Key::Setting(name.into())).map(|value| value.0.trim_matches('"'))
    }

    pub fn diff(&self, wanted: &Values) -> BTreeSet<Difference> {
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

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let change = format_change(&self.old, &self.new);
        match &self.key {
            Key::Setting(name) | Key::Other(name) => write!(f, "~ {name}: {change}"),
            Key::Certificate => write!(f, "~ certificate: {change}"),
            Key::Agent => write!(f, "~ paxos-host: {change}"),
            Key::Release => write!(f, "~ release: {change}"),
        }
    }
}

fn format_change(old: &Option<SanitizedText>, new: &Option<SanitizedText>) -> String {
    let [old, new] = [old, new].map(|value| value.as_ref().map_or("not set", |text| &text.0));
    format!("{old} -> {new}")
}
