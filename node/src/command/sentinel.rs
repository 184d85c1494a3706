//! The `SENTINEL` command, which gives clients the address of the master. The master is the leader.
//! If the leader has no port for these clients or cannot be reached, the address is that of this
//! node, which passes requests on to the leader.

use super::cluster::node_name;
use crate::resp::Reply;
use crate::spec::{CommandContext, MemberView, Ports, ServerView, Spec, answer, container, help};

pub(super) const COMMANDS: &[Spec] = &[container("sentinel", SUBCOMMANDS)];

const FLAGS: &str = "admin only_sentinel";

const SUBCOMMANDS: &[Spec] = &[
    answer("sentinel|get-master-addr-by-name", 3, FLAGS, address).at(Ports::Sentinel),
    answer("sentinel|master", 3, FLAGS, master).at(Ports::Sentinel),
    answer("sentinel|masters", 2, FLAGS, masters).at(Ports::Sentinel),
    answer("sentinel|replicas", 3, FLAGS, replicas).at(Ports::Sentinel),
    answer("sentinel|sentinels", 3, FLAGS, sentinels).at(Ports::Sentinel),
    answer("sentinel|slaves", 3, FLAGS, replicas).at(Ports::Sentinel),
    help("sentinel|help", "loading stale only_sentinel").at(Ports::Sentinel),
];

/// Most clients ask for the master by this name. They can also use the name of the cluster.
const USUAL_NAME: &str = "mymaster";
const NO_SUCH_MASTER: &str = "ERR No such master with that name";

pub(super) fn names(server: &dyn ServerView) -> Vec<&str> {
    let own = server.cluster_name();
    if own == USUAL_NAME { vec![own] } else { vec![own, USUAL_NAME] }
}

fn check_name<'a>(server: &'a dyn ServerView, name: &[u8]) -> Result<&'a str, Reply> {
    let known = names(server).into_iter().find(|known| known.as_bytes() == name);
    known.ok_or(Reply::error(NO_SUCH_MASTER))
}

/// Returns the node to which clients should connect, and its port for them.
fn serving(server: &dyn ServerView) -> Option<(MemberView, u16)> {
    let members = server.members();
    let serves = |wanted: Option<u32>| {
        let member = members.iter().find(|member| Some(member.id) == wanted && member.reachable)?;
        Some((member.clone(), member.plain_port?))
    };
    let leader = server.leader().filter(|_| server.has_leader());
    serves(leader).or_else(|| serves(Some(server.node_id())))
}

fn address(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    let is_known = check_name(context.server, argv[2]).is_ok();
    Ok(match serving(context.server).filter(|_| is_known) {
        Some((member, port)) => Reply::Array(Reply::bulks([member.host, port.to_string()])),
        None => Reply::NullArray,
    })
}

fn masters(context: &mut CommandContext<'_>, _argv: &[&[u8]]) -> Result<Reply, Reply> {
    let names = names(context.server).into_iter();
    Ok(Reply::Array(names.filter_map(|name| describe_master(context.server, name).ok()).collect()))
}

fn master(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    describe_master(context.server, check_name(context.server, argv[2])?)
}

/// Returns an empty list, so that client libraries send all reads to the master.
fn replicas(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    check_name(context.server, argv[2])?;
    Ok(Reply::Array(Vec::new()))
}

/// Returns the other nodes, so that a client that knows one node can find all of them.
fn sentinels(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    check_name(context.server, argv[2])?;
    let uuid = &context.server.cluster_uuid();
    let others = context.server.other_members().into_iter().filter_map(|member| {
        let name = &node_name(uuid, member.id);
        Some(fields([
            ("name", name),
            ("ip", &member.host),
            ("port", &member.sentinel_port?.to_string()),
            ("runid", name),
            ("flags", if member.reachable { "sentinel" } else { "s_down,sentinel" }),
        ]))
    });
    Ok(Reply::Array(others.collect()))
}

fn describe_master(server: &dyn ServerView, name: &str) -> Result<Reply, Reply> {
    let (member, port) = serving(server).ok_or(Reply::error(NO_SUCH_MASTER))?;
    let others = server.other_members();
    let sentinels = others.iter().filter(|member| member.sentinel_port.is_some()).count();
    Ok(fields([
        ("name", name),
        ("ip", &member.host),
        ("port", &port.to_string()),
        ("runid", &node_name(&server.cluster_uuid(), member.id)),
        ("flags", "master"),
        ("role-reported", "master"),
        ("config-epoch", &server.round().to_string()),
        ("num-slaves", "0"),
        ("num-other-sentinels", &sentinels.to_string()),
        ("quorum", &(server.members().len() / 2 + 1).to_string()),
    ]))
}

fn fields<const N: usize>(fields: [(&str, &str); N]) -> Reply {
    Reply::map(fields.map(|(name, value)| (name, Reply::bulk(value))))
}
