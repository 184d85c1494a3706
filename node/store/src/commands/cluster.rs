//! The `CLUSTER` command. Its replies describe a Redis Cluster with a single shard whose master is
//! the leader. Clients always expect a master, so when there is no leader, the last known leader or
//! the first member is reported.

use super::access::sha256;
use crate::keyspace::{HASH_SLOTS, hash_slot};
use crate::resp::{Args, Reply, ReplyWriter};
use crate::spec::{
    Access, ClusterView, CommandContext, MemberView, Spec, container, help, local, read,
};
use crate::state::{Outcome, View, error};

/// Client libraries recognize a standalone Redis by the start of this message.
const NO_CLUSTER: &str =
    "ERR This instance has cluster support disabled: use the gateway like a single Redis";
const MODE_FLAGS: &str = "loading stale fast @connection";

pub(super) const COMMANDS: &[Spec] = &[
    container("cluster", SUBCOMMANDS).rejected_via_gateway(NO_CLUSTER),
    // `ASKING` has no effect, because hash slots are never migrated.
    local("asking", 1, "fast @connection", |_, _| Ok(Reply::OK)),
    // These two commands have no effect, because every node serves reads and writes.
    local("readonly", 1, MODE_FLAGS, |_, _| Ok(Reply::OK)),
    local("readwrite", 1, MODE_FLAGS, |_, _| Ok(Reply::OK)),
];

const NONDETERMINISTIC: &str = "nondeterministic_output";

const SUBCOMMANDS: &[Spec] = &[
    read("cluster|countkeysinslot", 3, "stale", countkeysinslot),
    read("cluster|getkeysinslot", 4, "stale", getkeysinslot).tips(NONDETERMINISTIC),
    local("cluster|info", 2, "stale", info).tips(NONDETERMINISTIC),
    local("cluster|keyslot", 3, "stale", keyslot),
    local("cluster|myid", 2, "stale", myid),
    local("cluster|myshardid", 2, "stale", myshardid).tips(NONDETERMINISTIC),
    local("cluster|nodes", 2, "stale", nodes).tips(NONDETERMINISTIC),
    local("cluster|shards", 2, "loading stale", shards).tips(NONDETERMINISTIC),
    local("cluster|slots", 2, "loading stale", slots).tips(NONDETERMINISTIC),
    help("cluster|help", "loading stale"),
];

/// Returns the node ID that Redis clients see: 40 hex digits that never change.
pub(super) fn node_name(cluster: &ClusterView, id: u32) -> String {
    let digest = sha256(format!("{}/{id}", cluster.uuid).as_bytes());
    digest[..20].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Splits `host:port`. Strips the brackets from an IPv6 address, because Redis does not send them.
pub fn split_address(address: &str) -> (&str, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, "0"));
    (host.trim_start_matches('[').trim_end_matches(']'), port.parse().unwrap_or(0))
}

pub fn moved_error(hash_slot: u16, address: &str) -> Reply {
    let (host, port) = split_address(address);
    Reply::error(format!("MOVED {hash_slot} {host}:{port}"))
}

fn all_hash_slots() -> [Reply; 2] {
    [0, HASH_SLOTS - 1].map(|hash_slot| Reply::Integer(hash_slot.into()))
}

fn slots(context: &mut CommandContext<'_>, _argv: &[&[u8]]) -> Result<Reply, Reply> {
    let cluster = &context.server.cluster();
    let mut range = Vec::from(all_hash_slots());
    range.extend(cluster.members.iter().map(|member| {
        Reply::Array(vec![
            Reply::bulk(&member.host),
            Reply::Integer(i64::from(member.port)),
            Reply::bulk(node_name(cluster, member.id)),
            Reply::Map(Vec::new()),
        ])
    }));
    Ok(Reply::Array(vec![Reply::Array(range)]))
}

fn shards(context: &mut CommandContext<'_>, _argv: &[&[u8]]) -> Result<Reply, Reply> {
    let cluster = &context.server.cluster();
    let nodes = cluster.members.iter().enumerate().map(|(index, member)| {
        let health = if member.reachable { "online" } else { "fail" };
        Reply::map([
            ("id", Reply::bulk(node_name(cluster, member.id))),
            ("port", Reply::Integer(i64::from(member.port))),
            ("ip", Reply::bulk(&member.host)),
            ("endpoint", Reply::bulk(&member.host)),
            ("role", Reply::bulk(if index == 0 { "master" } else { "replica" })),
            ("replication-offset", Reply::Integer(cluster.chosen_slots as i64)),
            ("health", Reply::bulk(health)),
        ])
    });
    let nodes = Reply::Array(nodes.collect());
    let all = Reply::Array(all_hash_slots().into());
    Ok(Reply::Array(vec![Reply::map([("slots", all), ("nodes", nodes)])]))
}

/// One line per node: `id host:port@bus flags master ping pong epoch link_state slots`.
fn nodes(context: &mut CommandContext<'_>, _argv: &[&[u8]]) -> Result<Reply, Reply> {
    let cluster = &context.server.cluster();
    let primary =
        cluster.members.first().map(|member| node_name(cluster, member.id)).unwrap_or_default();
    let now_ms = context.server.wall_clock().as_millis();
    let mut text = String::new();
    for (index, member) in cluster.members.iter().enumerate() {
        let MemberView { id, host, port, peer_port, reachable, .. } = member;
        let myself = *id == cluster.own_id;
        let (own, pong_ms) = if myself { ("myself,", 0) } else { ("", now_ms) };
        let (role, master, hash_slots) =
            if index == 0 { ("master", "-", " 0-16383") } else { ("slave", &*primary, "") };
        let (failure, link_state) =
            if *reachable { ("", "connected") } else { (",fail?", "disconnected") };
        let (name, round) = (node_name(cluster, *id), cluster.round);
        text.push_str(&format!(
            "{name} {host}:{port}@{peer_port} {own}{role}{failure} {master} 0 {pong_ms} {round} \
             {link_state}{hash_slots}\n"
        ));
    }
    Ok(Reply::Verbatim(text))
}

fn myid(context: &mut CommandContext<'_>, _argv: &[&[u8]]) -> Result<Reply, Reply> {
    let cluster = &context.server.cluster();
    Ok(Reply::bulk(node_name(cluster, cluster.own_id)))
}

/// All nodes belong to one shard. The shard ID is derived from node ID 0, which no node uses.
fn myshardid(context: &mut CommandContext<'_>, _argv: &[&[u8]]) -> Result<Reply, Reply> {
    Ok(Reply::bulk(node_name(&context.server.cluster(), 0)))
}

fn info(context: &mut CommandContext<'_>, _argv: &[&[u8]]) -> Result<Reply, Reply> {
    let cluster = context.server.cluster();
    let is_usable = cluster.member(cluster.own_id).is_some_and(|own| own.reachable);
    let state = if cluster.leader.is_some() && is_usable { "ok" } else { "fail" };
    let known = cluster.members.len();
    let round = cluster.round;
    Ok(Reply::Verbatim(format!(
        "cluster_state:{state}\r\ncluster_slots_assigned:{HASH_SLOTS}\r\n\
             cluster_slots_ok:{HASH_SLOTS}\r\ncluster_slots_pfail:0\r\ncluster_slots_fail:0\r\n\
             cluster_known_nodes:{known}\r\ncluster_size:1\r\ncluster_current_epoch:{round}\r\n\
             cluster_my_epoch:{round}\r\ncluster_stats_messages_sent:0\r\n\
             cluster_stats_messages_received:0\r\ntotal_cluster_links_buffer_limit_exceeded:0\r\n"
    )))
}

fn keyslot(_context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    Ok(Reply::Integer(hash_slot(argv[2]).into()))
}

/// `CLUSTER COUNTKEYSINSLOT slot`
fn countkeysinslot(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let hash_slot = valid_hash_slot(args.integer()?).ok_or(error("ERR Invalid slot"))?;
    reply.count(view.open()?.count(Some(hash_slot))?);
    Ok(())
}

/// `CLUSTER GETKEYSINSLOT slot count`
fn getkeysinslot(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (number, count) = (args.integer()?, args.integer()?);
    let (Some(hash_slot), Ok(count)) = (valid_hash_slot(number), usize::try_from(count)) else {
        return Err(error("ERR Invalid slot or number of keys"));
    };
    let start = reply.len_bytes();
    let keys = view.open()?.keys(Some(hash_slot))?.take(count);
    let count = keys.map(|key| reply.bulk(key)).count();
    reply.insert_array(start, count);
    Ok(())
}

fn valid_hash_slot(number: i64) -> Option<u16> {
    u16::try_from(number).ok().filter(|number| *number < HASH_SLOTS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirects_omit_brackets_from_ipv6_addresses() {
        let check = |address: &str, expect: &str| {
            assert_eq!(moved_error(12182, address), Reply::error(format!("MOVED 12182 {expect}")));
        };
        check("[fd77::12]:6379", "fd77::12:6379");
        check("[::1]:6379", "::1:6379");
        check("10.0.0.12:6379", "10.0.0.12:6379");
        check("n2.example:6379", "n2.example:6379");
    }
}
