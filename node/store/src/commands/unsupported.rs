//! Redis commands that do not apply to this cluster. Each error message suggests an alternative.

use crate::resp::Reply;
use crate::spec::{CommandContext, Spec, container, for_display, help, local};

const FLAGS: &str = "admin noscript unsupported";

pub(super) const COMMANDS: &[Spec] = &[
    local("bgrewriteaof", -1, FLAGS, persistence),
    local("bgsave", -1, FLAGS, persistence),
    local("debug", -1, FLAGS, debugging),
    local("failover", -1, FLAGS, leadership),
    local("migrate", -1, FLAGS, migration).with_secrets(),
    container("module", MODULE),
    local("psync", -1, FLAGS, replication),
    local("replicaof", -1, FLAGS, replication),
    local("save", -1, FLAGS, persistence),
    local("shutdown", -1, FLAGS, shutdown),
    local("slaveof", -1, FLAGS, replication),
    local("sync", -1, FLAGS, replication),
];

const MODULE: &[Spec] = &[
    local("module|list", 2, "admin noscript", |_, _| Ok(Reply::Array(Vec::new())))
        .tips("nondeterministic_output_order"),
    local("module|load", -3, FLAGS, modules),
    help("module|help", "loading stale"),
];

/// Returns the Redis 8 feature that a command belongs to, if this store does not implement that
/// feature. These commands are not in the table, because client libraries use `COMMAND` to detect
/// whether a server supports them.
pub(super) fn missing_feature(name: &str) -> Option<&'static str> {
    match name.to_ascii_lowercase().split_inclusive('.').next()? {
        "json." => Some("JSON documents"),
        "ft." => Some("search indexes"),
        "ts." => Some("time series"),
        "bf." | "cf." | "cms." | "tdigest." | "topk." => {
            Some("probabilistic types except HyperLogLog")
        }
        "vadd" | "vcard" | "vdim" | "vemb" | "vgetattr" | "vinfo" | "vismember" | "vlinks"
        | "vrandmember" | "vrange" | "vrem" | "vsetattr" | "vsim" => Some("vector sets"),
        _ => None,
    }
}

type ReplyResult = Result<Reply, Reply>;

fn reject(argv: &[&[u8]], advice: &str) -> ReplyResult {
    let name = for_display(argv[0]).to_ascii_uppercase();
    Err(Reply::error(format!("ERR {name} is not supported: {advice}")))
}

fn persistence(_: &mut CommandContext<'_>, argv: &[&[u8]]) -> ReplyResult {
    reject(argv, "each write is on disk before its reply. For a copy, run `paxosctl backup`")
}

fn debugging(_: &mut CommandContext<'_>, argv: &[&[u8]]) -> ReplyResult {
    reject(argv, "to look into nodes, run `paxosctl status` or `paxosctl debug bundle`")
}

fn leadership(_: &mut CommandContext<'_>, argv: &[&[u8]]) -> ReplyResult {
    reject(argv, "the nodes elect their leader. To move it, run `paxosctl member lead`")
}

fn migration(_: &mut CommandContext<'_>, argv: &[&[u8]]) -> ReplyResult {
    reject(argv, "each node has all keys. To copy the keys of a Redis, run `paxosctl import`")
}

fn replication(_: &mut CommandContext<'_>, argv: &[&[u8]]) -> ReplyResult {
    reject(argv, "the nodes replicate with Paxos. To add a node, run `paxosctl member add`")
}

fn shutdown(_: &mut CommandContext<'_>, argv: &[&[u8]]) -> ReplyResult {
    reject(argv, "to stop nodes, run `paxosctl stop`")
}

fn modules(_: &mut CommandContext<'_>, argv: &[&[u8]]) -> ReplyResult {
    reject(argv, "a node cannot load modules. Use the commands of Redis itself")
}
