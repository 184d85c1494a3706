//! Reads `node.toml`, `members.toml` and the presets.

use std::path::Path;

use crate::behaviour::{Behaviour, DRIFT_PERCENT, LEASE_MS};
use crate::check;
use crate::node::{
    ACCESS_FILE, Listen, MemberConfig, Members, NodeConfig, RELOADED_BELOW, Security, Trace,
};
use crate::problem::{NOWHERE, Problem, Problems};
use crate::reader::{Findings, Section};
use crate::spanned::{self, Spanned};
use crate::tls::ClientTls;
use crate::validate;

/// The hint for a file whose format is newer than this binary supports.
const NEWER_FILE: &str = "start the release that wrote this file, or a newer one";

impl NodeConfig {
    pub fn load(path: impl AsRef<Path>) -> Result<NodeConfig, Problems> {
        let path = path.as_ref();
        NodeConfig::load_text(read_file(path)?, path)
    }

    /// Like [`NodeConfig::load`], if the caller has already read `text` from `path`.
    pub fn load_text(mut text: String, path: &Path) -> Result<NodeConfig, Problems> {
        let mut origin = path.display().to_string();
        if text.trim_end().ends_with(RELOADED_BELOW) {
            text += &read_file(&path.with_file_name(ACCESS_FILE))?;
            origin += &format!(" (continued in {ACCESS_FILE})");
        }
        NodeConfig::parse(&text, &origin)
    }

    /// Parses the contents of `node.toml`. `origin` is the file name to use in messages.
    pub fn parse(text: &str, origin: &str) -> Result<NodeConfig, Problems> {
        parse(text, origin, "node.toml", node, check::node)
    }
}

impl Members {
    pub fn load(path: impl AsRef<Path>) -> Result<Members, Problems> {
        let path = path.as_ref();
        Members::parse(&read_file(path)?, &path.display().to_string())
    }

    pub fn parse(text: &str, origin: &str) -> Result<Members, Problems> {
        parse(text, origin, "members.toml", |root| Some(members(root)), check::members)
    }

    /// Parses the member list exported by a running node. Unlike [`Members::parse`], it accepts two
    /// members with the same address, which happens while a new node is replacing an old one on the
    /// same machine.
    pub fn parse_exported(text: &str, origin: &str) -> Result<Members, Problems> {
        parse(text, origin, "members.toml", |root| Some(members(root)), |_, _, _| ())
    }
}

impl Behaviour {
    pub fn parse(text: &str, origin: &str) -> Result<Behaviour, Problems> {
        parse(text, origin, "the preset", |root| Some(Behaviour::read(root)), check::behaviour)
    }
}

pub fn read_file(path: &Path) -> Result<String, Problems> {
    crate::text::read(path).map_err(|error| {
        Problem::error(&NOWHERE, format!("cannot read {}: {error}", path.display())).into()
    })
}

/// Parses a file. `read` extracts the values, then `check` validates them against each other.
fn parse<T>(
    text: &str,
    origin: &str,
    title: &str,
    read: impl FnOnce(&Section<'_>) -> Option<T>,
    check: impl FnOnce(&T, &Spanned, &Findings),
) -> Result<T, Problems> {
    let root = spanned::parse(text).map_err(|errors| Problems::new(origin, text, errors))?;
    let findings = Findings::default();
    let value = Section::read(title, &root, &findings, read).flatten();
    if let Some(value) = &value {
        check(value, &root, &findings);
    }
    findings.into_result(value, origin, text).map(|(value, _)| value)
}

/// Reads the patterns of `queues`. Their number is limited, because each key is compared with all.
pub fn read_queues(table: &Section<'_>) -> Vec<String> {
    const PATTERNS_MAX: usize = 32;
    let count = std::cell::Cell::new(0);
    let parse = |text: &str| match count.replace(count.get() + 1) {
        PATTERNS_MAX => Err(format!("at most {PATTERNS_MAX} patterns are allowed; use `*`")),
        _ => validate::text(text),
    };
    table.list("queues", parse).unwrap_or_default()
}

fn node(root: &Section<'_>) -> Option<NodeConfig> {
    root.require(&["schema", "cluster", "cluster_uuid", "id", "name", "data_dir", "listen"]);
    Some(NodeConfig {
        schema: root.schema(NEWER_FILE).unwrap_or(1),
        cluster: root.parsed("cluster", validate::word).unwrap_or_default(),
        cluster_uuid: root.parsed("cluster_uuid", validate::uuid).unwrap_or_default(),
        id: root.integer("id", 1..=u32::MAX.into()).unwrap_or_default(),
        name: root.parsed("name", validate::word).unwrap_or_default(),
        data_dir: root.parsed("data_dir", validate::absolute_path).unwrap_or_default(),
        queues: read_queues(root),
        security: root.table("security", Security::read).unwrap_or_default(),
        tls: root.table("tls", ClientTls::read),
        behaviour: root.table("behaviour", Behaviour::read).unwrap_or_default(),
        trace: root.table("trace", Trace::read).unwrap_or_default(),
        // Keep this field last. If an address is invalid, `?` returns early, and problems in later
        // fields would go unreported.
        listen: root.table("listen", listen).flatten()?,
    })
}

fn listen(table: &Section<'_>) -> Option<Listen> {
    table.require(&["client", "peer", "http"]);
    let [client, peer, http] =
        ["client", "peer", "http"].map(|key| table.parsed(key, validate::socket_address));
    Some(Listen { client: client?, peer: peer?, http: http? })
}

fn members(root: &Section<'_>) -> Members {
    root.require(&["schema", "cluster_uuid", "member"]);
    Members {
        schema: root.schema(NEWER_FILE).unwrap_or(1),
        cluster_uuid: root.parsed("cluster_uuid", validate::uuid).unwrap_or_default(),
        lease_ms: root.integer("lease_ms", LEASE_MS),
        drift_percent: root.integer("drift_percent", DRIFT_PERCENT),
        store_version: root.integer("store_version", 1..=u32::MAX.into()),
        members: root.tables("member", |table| {
            let keys =
                ["id", "name", "role", "incarnation", "public_key", "peer", "client", "http"];
            table.require(&keys);
            MemberConfig::read(table)
        }),
    }
}
