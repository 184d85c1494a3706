//! The types behind `node.toml` and `members.toml`, and most of their defaults.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::Serialize;

use crate::behaviour::Behaviour;
use crate::reader::{Section, set, settings};
use crate::tls::ClientTls;
use crate::validate::Parsed;
use crate::{validate, words};

/// In a generated `node.toml`, the reloadable settings (see [`NodeConfig::reloaded_from`]) follow
/// this line. If the file ends with this line, [`NodeConfig::load`] reads them from the
/// [`ACCESS_FILE`] in the same directory. Because they are in a separate file, rolling back
/// `node.toml` does not revert them.
pub const RELOADED_BELOW: &str =
    "# The node reloads the next settings without a restart. If none follow, access.toml has them.";
pub const ACCESS_FILE: &str = "access.toml";

/// Splits the contents of a `node.toml` after the [`RELOADED_BELOW`] line.
pub fn split_node_toml(text: &str) -> (&str, &str) {
    let line = format!("{RELOADED_BELOW}\n");
    text.split_at(text.find(&line).map_or(text.len(), |at| at + line.len()))
}

/// `node.toml`: all settings of one node.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct NodeConfig {
    pub schema: u32,
    pub cluster: String,
    /// Random cluster id, in hex. Nodes reject connections from nodes with a different cluster id.
    pub cluster_uuid: String,
    pub id: u32,
    pub name: String,
    /// Directory for the journal, snapshots, identity and admin socket.
    pub data_dir: PathBuf,
    /// Patterns for the names of the keys that are exported as queues.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<String>,
    pub listen: Listen,
    pub behaviour: Behaviour,
    pub trace: Trace,
    // These two fields must come last, so that they are serialized after the `RELOADED_BELOW` line.
    pub security: Security,
    /// `None` if the client port has no TLS.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<ClientTls>,
}

impl NodeConfig {
    /// Returns the directory for the node's log files.
    pub fn log_dir(&self) -> PathBuf {
        self.trace.dir.clone().unwrap_or_else(|| self.data_dir.join("trace"))
    }

    pub fn new(cluster_uuid: &str, id: u32, data_dir: PathBuf, listen: Listen) -> NodeConfig {
        NodeConfig {
            schema: 1,
            cluster: "local".to_owned(),
            cluster_uuid: cluster_uuid.to_owned(),
            id,
            name: format!("n{id}"),
            data_dir,
            queues: Vec::new(),
            listen,
            security: Security::default(),
            tls: None,
            behaviour: Behaviour::default(),
            trace: Trace::default(),
        }
    }

    /// Returns the settings that result from reloading `file` into a running node. Only
    /// access-control settings are reloadable; all others require a restart.
    pub fn reloaded_from(&self, file: NodeConfig) -> NodeConfig {
        let mut reloaded = self.clone();
        reloaded.security.clients = file.security.clients;
        reloaded.security.scrape_from = file.security.scrape_from;
        reloaded.tls = file.tls;
        reloaded
    }

    pub fn to_toml(&self) -> String {
        let text = toml::to_string(self).expect("all keys are strings, as TOML requires");
        text.replacen("\nclients = ", &format!("\n{RELOADED_BELOW}\nclients = "), 1)
    }
}

/// Names of files and directories that the system may create on a new file system. `*` is a
/// wildcard.
pub const FILE_SYSTEM_ENTRIES: [&str; 7] =
    ["lost+found", ".snapshot*", ".zfs", ".Trash*", "quota.*", "aquota.*", ".autorelabel"];

/// Returns true if `name` matches one of [`FILE_SYSTEM_ENTRIES`]. A directory that contains only
/// such entries counts as empty.
pub fn is_file_system_entry(name: &str) -> bool {
    FILE_SYSTEM_ENTRIES.iter().any(|known| match known.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == *known,
    })
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Listen {
    /// Address for all Redis clients, whether standalone, Redis Cluster or Redis Sentinel.
    pub client: SocketAddr,
    pub peer: SocketAddr,
    pub http: SocketAddr,
}

impl Listen {
    pub fn new(client: SocketAddr, peer: SocketAddr, http: SocketAddr) -> Listen {
        Listen { client, peer, http }
    }

    /// Returns all listen addresses, each with its key in `node.toml`.
    pub fn named_addresses(&self) -> Vec<(&'static str, SocketAddr)> {
        vec![("client", self.client), ("peer", self.peer), ("http", self.http)]
    }
}

/// `members.toml`: the cluster's initial configuration (number 0), identical on all nodes. A node
/// reads it only on its first start. After that, the configuration in the replicated log applies.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Members {
    pub schema: u32,
    pub cluster_uuid: String,
    /// The leader lease duration, in milliseconds. If unset, the node takes the value from its own
    /// `node.toml` and records it in its copy of `members.toml`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease_ms: Option<u64>,
    /// The maximum drift between two clocks, in percent. If unset, the node takes the value from
    /// its own `node.toml`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drift_percent: Option<u32>,
    /// The store version (the version of the command semantics) at the first log slot. If unset,
    /// the node uses the newest version that its release supports, and records it in its copy of
    /// `members.toml`. A restored cluster instead keeps its backup's version, raised if necessary
    /// to the second-newest supported version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store_version: Option<u32>,
    #[serde(rename = "member")]
    pub members: Vec<MemberConfig>,
}

impl Default for Members {
    fn default() -> Members {
        Members {
            schema: 1,
            cluster_uuid: String::new(),
            lease_ms: None,
            drift_percent: None,
            store_version: None,
            members: Vec::new(),
        }
    }
}

impl Members {
    pub fn to_toml(&self) -> String {
        toml::to_string(self).expect("all keys are strings, as TOML requires")
    }
}

// A `[[member]]` table in `members.toml`. All keys are required.
settings!(MemberConfig {
    id: u32 = 0, integer(1..=u32::MAX.into());
    name: String = String::new(), parsed(validate::text);
    role: Role = Role::Voter, word();
    /// A random u64 in hex that identifies the node's data directory.
    incarnation: String = String::new(), parsed(identity_parser(16));
    /// The node's Ed25519 public key in hex (32 bytes).
    public_key: String = String::new(), parsed(identity_parser(64));
    peer: String = String::new(), parsed(validate::endpoint);
    /// Address at which clients reach this node, as host:port.
    client: String = String::new(), parsed(validate::endpoint);
    http: String = String::new(), parsed(validate::endpoint);
});

/// Returns a parser for a hex value of `digits` digits, as printed by `paxos-node identity`.
fn identity_parser(digits: usize) -> impl Fn(&str) -> Parsed<String> {
    let add_hint = |why| format!("{why}; `paxos-node identity` prints the value");
    move |text| validate::hex(digits)(text).map_err(add_hint)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Voter,
    Learner,
}

words!(Role { Voter = "voter", Learner = "learner" });

settings!(Security {
    peers: PeerSecurity = PeerSecurity::Tls, word();
    clients: ClientSecurity = ClientSecurity::Auth, word();
    /// Address ranges (CIDR) that may access all HTTP endpoints. This machine and the cluster
    /// members always may.
    scrape_from: Vec<String> = Vec::new(), list(validate::cidr);
});

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerSecurity {
    Tls,
    /// No encryption. Allowed only if the node's peer address is a loopback address.
    Plain,
}

words!(PeerSecurity { Tls = "tls", Plain = "plain" });

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientSecurity {
    /// Every client must authenticate. If the cluster has no users, no client can get access.
    Auth,
    /// Unauthenticated clients have full permissions.
    Open,
}

words!(ClientSecurity { Auth = "auth", Open = "open" });

settings!(Trace {
    /// Minimum log level. Individual modules can override it, as in `info,node=debug`.
    filter: String = "info".to_owned(), parsed(validate::text);
    /// Directory for the log files. Defaults to `<data_dir>/trace`.
    dir: Option<PathBuf> = None, parsed(|text| validate::absolute_path(text).map(Some));
    /// Maximum number of log files. The oldest one is deleted before a new one is created.
    files_max: u64 = 8, integer(1..=10_000);
    file_bytes_max: u64 = 16 << 20, integer(64 << 10..=1 << 40);
    stderr: bool = true, boolean();
});

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns example settings with every section populated.
    pub(crate) fn example() -> NodeConfig {
        NodeConfig {
            schema: 1,
            cluster: "demo".to_owned(),
            cluster_uuid: "0123456789abcdef0123456789abcdef".to_owned(),
            id: 1,
            name: "n1".to_owned(),
            data_dir: "/var/lib/paxos".into(),
            queues: vec!["queue:*".to_owned()],
            listen: Listen {
                client: "10.0.0.11:6379".parse().unwrap(),
                peer: "10.0.0.11:7380".parse().unwrap(),
                http: "10.0.0.11:7381".parse().unwrap(),
            },
            security: Security::default(),
            tls: Some(ClientTls {
                allow_plain: true,
                certificate: "a long line\n".repeat(1_000),
                key: "two\nlines\n".to_owned(),
            }),
            behaviour: Behaviour::default(),
            trace: Trace::default(),
        }
    }

    pub(crate) fn example_members() -> Members {
        let member = |id: u32| MemberConfig {
            id,
            name: format!("n{id}"),
            role: Role::Voter,
            incarnation: format!("{id:016x}"),
            public_key: format!("{id:064x}"),
            peer: format!("10.0.0.{id}:7380"),
            client: format!("10.0.0.{id}:6379"),
            http: format!("10.0.0.{id}:7381"),
        };
        Members {
            schema: 1,
            cluster_uuid: "0123456789abcdef0123456789abcdef".to_owned(),
            lease_ms: Some(100),
            drift_percent: Some(20),
            store_version: Some(1),
            members: (1..=3).map(member).collect(),
        }
    }

    #[test]
    fn exactly_the_reloadable_settings_follow_the_marker_line() {
        let running = example();
        let mut file = example();
        file.name = "other".to_owned();
        file.behaviour.lease_ms += 1;
        file.trace.files_max += 1;
        file.tls = None;
        file.security = Security {
            peers: PeerSecurity::Plain,
            clients: ClientSecurity::Open,
            scrape_from: vec!["10.0.9.0/24".to_owned()],
        };
        let [before, after] = [&running, &file].map(NodeConfig::to_toml);
        let (kept, _) = before.split_once(RELOADED_BELOW).unwrap();
        let (_, loaded) = after.split_once(RELOADED_BELOW).unwrap();
        assert_eq!(running.reloaded_from(file).to_toml(), [kept, RELOADED_BELOW, loaded].concat());
    }

    #[test]
    fn settings_round_trip_through_toml() {
        let (node, members) = (example(), example_members());
        assert_eq!(NodeConfig::parse(&node.to_toml(), "node.toml").unwrap(), node);
        assert_eq!(Members::parse(&members.to_toml(), "members.toml").unwrap(), members);
    }

    #[test]
    fn file_ending_with_the_marker_line_continues_in_the_access_file() {
        let directory = tempfile::tempdir().unwrap();
        let (path, access_path) =
            (directory.path().join("node-1.toml"), directory.path().join(ACCESS_FILE));
        let config = NodeConfig { tls: None, ..example() };
        let text = config.to_toml();
        let (settings, access) = split_node_toml(&text);
        assert!(!settings.contains("clients = ") && access.contains("clients = "), "{text}");
        let load = |settings: &str, access: &str| {
            std::fs::write(&path, settings).unwrap();
            std::fs::write(&access_path, access).unwrap();
            NodeConfig::load(&path).map_err(|problems| problems.to_string())
        };
        assert_eq!(load(settings, access), Ok(config.clone()));
        assert_eq!(load(&text, "a complete file ignores this one"), Ok(config));
        assert!(
            load(settings, "no_such_key = 1").unwrap_err().contains("continued in access.toml")
        );
        // A node must not start without its access settings.
        std::fs::remove_file(&access_path).unwrap();
        assert!(NodeConfig::load(&path).unwrap_err().to_string().contains(ACCESS_FILE));
    }
}
