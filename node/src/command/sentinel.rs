//! The `SENTINEL` command, which gives clients the address of the master. The master is the leader.
//! If the leader cannot be reached, the master is this node, because every node serves all
//! commands.

use super::cluster::node_name;
use crate::resp::Reply;
use crate::spec::{CommandContext, MemberView, ServerView, Spec, answer, container, help};

pub(super) const COMMANDS: &[Spec] = &[container("sentinel", SUBCOMMANDS)];

const FLAGS: &str = "admin only_sentinel";

const SUBCOMMANDS: &[Spec] = &[
    answer("sentinel|get-master-addr-by-name", 3, FLAGS, address).for_strangers(),
    answer("sentinel|master", 3, FLAGS, master).for_strangers(),
    answer("sentinel|masters", 2, FLAGS, masters).for_strangers(),
    answer("sentinel|replicas", 3, FLAGS, replicas).for_strangers(),
    answer("sentinel|sentinels", 3, FLAGS, sentinels).for_strangers(),
    answer("sentinel|slaves", 3, FLAGS, replicas).for_strangers(),
    help("sentinel|help", "loading stale only_sentinel").for_strangers(),
];

/// Most clients ask for the master by this name. They can also use the name of the cluster.
const USUAL_NAME: &str = "mymaster";
const NO_SUCH_MASTER: &str = "ERR No such master with that name";

fn names(server: &dyn ServerView) -> Vec<&str> {
    let own = server.cluster_name();
    if own == USUAL_NAME { vec![own] } else { vec![own, USUAL_NAME] }
}

fn check_name<'a>(server: &'a dyn ServerView, name: &[u8]) -> Result<&'a str, Reply> {
    let known = names(server).into_iter().find(|known| known.as_bytes() == name);
    known.ok_or(Reply::error(NO_SUCH_MASTER))
}

/// Returns the node to which clients should connect. Returns `None` if this node is no member and
/// reaches no leader.
fn serving(server: &dyn ServerView) -> Option<MemberView> {
    let members = server.members();
    let reachable = |wanted: Option<u32>| {
        members.iter().find(|member| Some(member.id) == wanted && member.reachable).cloned()
    };
    let leader = server.leader().filter(|_| server.has_leader());
    reachable(leader).or_else(|| reachable(Some(server.node_id())))
}

fn address(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    let is_known = check_name(context.server, argv[2]).is_ok();
    Ok(match serving(context.server).filter(|_| is_known) {
        Some(member) => Reply::Array(Reply::bulks([member.host, member.port.to_string()])),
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
    let others = context.server.other_members().into_iter().map(|member| {
        let name = &node_name(uuid, member.id);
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

fn describe_master(server: &dyn ServerView, name: &str) -> Result<Reply, Reply> {
    let member = serving(server).ok_or(Reply::error(NO_SUCH_MASTER))?;
    Ok(fields([
        ("name", name),
        ("ip", &member.host),
        ("port", &member.port.to_string()),
        ("runid", &node_name(&server.cluster_uuid(), member.id)),
        ("flags", "master"),
        ("role-reported", "master"),
        ("config-epoch", &server.round().to_string()),
        ("num-slaves", "0"),
        ("num-other-sentinels", &server.other_members().len().to_string()),
        ("quorum", &(server.members().len() / 2 + 1).to_string()),
    ]))
}

fn fields<const N: usize>(fields: [(&str, &str); N]) -> Reply {
    Reply::map(fields.map(|(name, value)| (name, Reply::bulk(value))))
}
