//! The `SENTINEL` command, which clients use to discover the master's address.
//!
//! The leader is reported as the master. During an election, a node reports itself, because every
//! node serves all commands. A partitioned node reports no master, so that the client tries the
//! next node.

use super::cluster::node_name;
use crate::resp::Reply;
use crate::spec::{ClusterView, CommandContext, MemberView, Spec, container, help, local};

pub(super) const COMMANDS: &[Spec] =
    &[container("sentinel", SUBCOMMANDS).rejected_via_gateway(NO_SENTINEL)];

const NO_SENTINEL: &str = "ERR a gateway is no Sentinel: use it like a single Redis";
const FLAGS: &str = "admin only_sentinel";

const SUBCOMMANDS: &[Spec] = &[
    local("sentinel|get-master-addr-by-name", 3, FLAGS, address).for_unauthenticated(),
    local("sentinel|master", 3, FLAGS, master).for_unauthenticated(),
    local("sentinel|masters", 2, FLAGS, masters).for_unauthenticated(),
    local("sentinel|replicas", 3, FLAGS, replicas).for_unauthenticated(),
    local("sentinel|sentinels", 3, FLAGS, sentinels).for_unauthenticated(),
    local("sentinel|slaves", 3, FLAGS, replicas).for_unauthenticated(),
    help("sentinel|help", "loading stale only_sentinel").for_unauthenticated(),
];

/// The master name that most clients ask for. The cluster name is also accepted.
const DEFAULT_MASTER_NAME: &str = "mymaster";
const NO_SUCH_MASTER: &str = "ERR No such master with that name";

fn master_names(cluster: &ClusterView) -> Vec<&str> {
    if cluster.name == DEFAULT_MASTER_NAME {
        vec![DEFAULT_MASTER_NAME]
    } else {
        vec![&cluster.name, DEFAULT_MASTER_NAME]
    }
}

fn check_name<'a>(cluster: &'a ClusterView, name: &[u8]) -> Result<&'a str, Reply> {
    let known = master_names(cluster).into_iter().find(|known| known.as_bytes() == name);
    known.ok_or(Reply::error(NO_SUCH_MASTER))
}

/// Returns the node to which clients should connect.
fn serving_member(cluster: &ClusterView) -> Option<&MemberView> {
    let candidates = cluster.leader.into_iter().chain([cluster.own_id]);
    candidates.filter_map(|id| cluster.member(id)).find(|member| member.reachable)
}

/// Returns the `+switch-master` messages for a leader change, one for each master name.
pub fn switch_master_messages(cluster: &ClusterView, previous_id: u32, new_id: u32) -> Vec<String> {
    let Some(new) = cluster.member(new_id) else { return Vec::new() };
    // The previous leader may no longer be a member. Any address will do in its place, because
    // clients use only the new address.
    let previous = cluster.member(previous_id).unwrap_or(new);
    let addresses = format!("{} {} {} {}", previous.host, previous.port, new.host, new.port);
    master_names(cluster).into_iter().map(|name| format!("{name} {addresses}")).collect()
}

fn other_members(cluster: &ClusterView) -> impl Iterator<Item = &MemberView> {
    cluster.members.iter().filter(|member| member.id != cluster.own_id)
}

fn address(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    let cluster = &context.server.cluster();
    Ok(match serving_member(cluster).filter(|_| check_name(cluster, argv[2]).is_ok()) {
        Some(member) => Reply::Array(Reply::bulks([&member.host, &member.port.to_string()])),
        None => Reply::NullArray,
    })
}

fn masters(context: &mut CommandContext<'_>, _argv: &[&[u8]]) -> Result<Reply, Reply> {
    let cluster = &context.server.cluster();
    let names = master_names(cluster).into_iter();
    Ok(Reply::Array(names.filter_map(|name| describe_master(cluster, name).ok()).collect()))
}

fn master(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    let cluster = &context.server.cluster();
    describe_master(cluster, check_name(cluster, argv[2])?)
}

/// Returns an empty list, so that client libraries send all reads to the master.
fn replicas(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    check_name(&context.server.cluster(), argv[2])?;
    Ok(Reply::Array(Vec::new()))
}

/// Returns the other nodes, so that a client that knows one node can find all of them.
fn sentinels(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    let cluster = &context.server.cluster();
    check_name(cluster, argv[2])?;
    let others = other_members(cluster).map(|member| {
        let name = &node_name(cluster, member.id);
        fields([
            ("name", name),
            ("ip", &member.host),
            ("port", &member.port.to_string()),
            ("runid", name),
            ("flags", if member.reachable { "sentinel" } else { "s_down,sentinel" }),
        ])
    });
    Ok(Reply::Array(others.collect()))
}

fn describe_master(cluster: &ClusterView, name: &str) -> Result<Reply, Reply> {
    let member = serving_member(cluster).ok_or(Reply::error(NO_SUCH_MASTER))?;
    Ok(fields([
        ("name", name),
        ("ip", &member.host),
        ("port", &member.port.to_string()),
        ("runid", &node_name(cluster, member.id)),
        ("flags", "master"),
        ("role-reported", "master"),
        ("config-epoch", &cluster.round.to_string()),
        ("num-slaves", "0"),
        ("num-other-sentinels", &other_members(cluster).count().to_string()),
        ("quorum", &(cluster.members.len() / 2 + 1).to_string()),
    ]))
}

fn fields<const N: usize>(fields: [(&str, &str); N]) -> Reply {
    Reply::map(fields.map(|(name, value)| (name, Reply::bulk(value))))
}
