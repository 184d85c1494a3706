//! The allowlists of strings that are known to be harmless, for each kind of document on a host.
//! Debug bundles hide every other string, and plans hide every other string in `node.toml`. A new
//! key is therefore hidden until it is listed here.
//!
//! Names of clusters, hosts and accounts, addresses, directories on the hosts, versions and keywords
//! are harmless. URLs, commands, local paths, Redis user names and the output of other programs are
//! not.

use Rule::{Certificates, Command, Digits, Message, Show};

/// How much of a string is harmless.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    Show,
    /// The string, if it is a 64-bit number.
    Digits,
    /// The plain words of a message from one of our binaries.
    Message,
    /// The harmless words of a `paxosctl` command line.
    Command,
    /// The certificates in a PEM file.
    Certificates,
}

/// Each row has a rule, tables, and the keys in those tables that the rule applies to. `.` is the
/// top-level table, and `*` stands for all keys. Lists are transparent: `host` stands
/// for each `[[host]]`. The first matching row applies.
pub(crate) struct Allowlist(&'static [(Rule, &'static str, &'static str)]);

pub(crate) const INVENTORY: Allowlist = Allowlist(&[
    (Show, "cluster", "name release"),
    (
        Show,
        "defaults host gateway monitoring.host",
        "name address advertise listen role deploy_dir data_dir supervisor",
    ),
    (
        Show,
        "defaults.ssh host.ssh gateway.ssh monitoring.host.ssh",
        "user host_keys connect_timeout",
    ),
    (Show, "defaults.limits host.limits gateway.limits monitoring.host.limits", "memory_max"),
    (Show, "host.labels gateway.labels monitoring.host.labels", "zone"),
    (Show, "gateway", "hold memory"),
    (Show, "security", "peers clients scrape_from"),
    (Show, "security.tls", "names"),
    (Show, "monitoring", "scrape_interval"),
    (Show, "monitoring.host", "retention"),
    (Show, "backup", "every"),
]);

/// For `node.toml` and `members.toml`.
pub(crate) const SETTINGS: Allowlist = Allowlist(&[
    (Show, ".", "cluster cluster_uuid name data_dir"),
    (Show, "listen", "client peer http"),
    (Show, "behaviour", "election reads"),
    (Show, "trace", "filter dir"),
    (Show, "security", "peers clients scrape_from"),
    (Certificates, "tls", "certificate"),
    (Show, "member", "name role incarnation public_key peer client http"),
]);

pub(crate) const STATUS: Allowlist = Allowlist(&[
    (Show, ".", "cluster cluster_uuid name version git_sha build arch role last_copy_file"),
    (Show, ".", "install_blocker insecure file_differs listens_elsewhere chaos"),
    (Message, ".", "cannot_serve can_accept_reason writers_slowed alone"),
    (Show, "members configuration.members", "name role peer client http"),
    (Show, "peers refused", "name older_copy"),
    (Message, "refused events", "why detail"),
    (Show, "events", "kind node"),
    (Show, "standalone_gateways", "host release obstacle"),
    (Show, "state_hashes", "hash"),
    (Show, "backup.newest backup.failure", "file kind"),
    (Digits, ". ballot peers state_hashes", "*"),
]);

pub(crate) const STATE: Allowlist = Allowlist(&[
    (Show, ".", "boot"),
    (Show, "current previous allowed_trial.deployment", "release settings watcher setup"),
    (Show, "installation", "program unit"),
    (Show, "installation.setup", "unit description data_dir"),
    (Show, "boot_files", "*"),
    (Show, "data_volume", "data_dir mount_point starts_digest"),
]);

/// For the audit log and the lock file.
pub(crate) const AUDIT: Allowlist = Allowlist(&[
    (Show, ". holder", "id token time since cluster"),
    (Command, ". holder", "what"),
    (Message, ".", "result"),
]);

impl Allowlist {
    /// Returns the rule for `key` in the table with this dotted path.
    pub(crate) fn rule(&self, table: &str, key: &str) -> Option<Rule> {
        let has = |list: &str, name| list.split(' ').any(|it| it == name);
        let mut rows = self.0.iter();
        let row =
            rows.find(|(_, tables, keys)| has(tables, table) && (*keys == "*" || has(keys, key)));
        row.map(|(rule, ..)| *rule)
    }

    /// Returns whether the whole value at a dotted path such as `listen.peer` is harmless.
    pub(crate) fn shows(&self, path: &str) -> bool {
        let (table, key) = path.rsplit_once('.').unwrap_or((".", path));
        self.rule(table, key) == Some(Show)
    }
}
