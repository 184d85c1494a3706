//! The `CLIENT` command.

use super::tracking;
use crate::resp::Reply;
use crate::resp::number::{integer, parse_i64};
use crate::spec::{
    CommandContext, ConnectionEffect, ConnectionState, Spec, TO_ALL_NODES, TrackingMode, container,
    for_display, help, keyword, local, syntax_error,
};

pub(super) const COMMANDS: &[Spec] = &[container("client", SUBCOMMANDS)];

const FLAGS: &str = "noscript loading stale @connection";
const ADMIN_FLAGS: &str = "admin noscript loading stale @connection";

const SUBCOMMANDS: &[Spec] = &[
    local("client|caching", 3, FLAGS, tracking::caching).with_effect(ConnectionEffect::Changes),
    local("client|getname", 2, FLAGS, getname),
    local("client|getredir", 2, FLAGS, tracking::getredir),
    local("client|id", 2, FLAGS, |context, _| Ok(Reply::Integer(context.connection.id as i64))),
    local("client|info", 2, FLAGS, info).tips("nondeterministic_output"),
    local("client|kill", -3, ADMIN_FLAGS, kill).with_effect(ConnectionEffect::Changes),
    local("client|list", -2, ADMIN_FLAGS, list).tips("nondeterministic_output"),
    local("client|no-evict", 3, ADMIN_FLAGS, no_evict).with_effect(ConnectionEffect::Changes),
    local("client|no-touch", 3, FLAGS, no_touch).with_effect(ConnectionEffect::Changes),
    local(
        "client|pause",
        -3,
        "admin noscript loading stale unsupported @connection",
        super::unsupported::reject,
    ),
    local("client|reply", 3, FLAGS, reply).with_effect(ConnectionEffect::Changes),
    local("client|setinfo", 4, FLAGS, setinfo)
        .tips(TO_ALL_NODES)
        .for_unauthenticated()
        .with_effect(ConnectionEffect::Changes),
    local("client|setname", 3, FLAGS, setname)
        .tips(TO_ALL_NODES)
        .for_unauthenticated()
        .with_effect(ConnectionEffect::Changes),
    local("client|tracking", -3, FLAGS, tracking::tracking).with_effect(ConnectionEffect::Changes),
    local("client|trackinginfo", 2, FLAGS, tracking::info),
    local("client|unblock", -3, ADMIN_FLAGS, unblock).with_effect(ConnectionEffect::Changes),
    local("client|unpause", 2, ADMIN_FLAGS, |_, _| Ok(Reply::OK)),
    help("client|help", "loading stale @connection"),
];

/// Maximum length of a string that the node stores per connection, such as its name. These strings
/// do not count toward the client memory limit.
const TEXT_BYTES_MAX: usize = 256;

fn getname(context: &mut CommandContext<'_>, _argv: &[&[u8]]) -> Result<Reply, Reply> {
    Ok(match context.connection.name.as_str() {
        "" => Reply::Null,
        name => Reply::bulk(name),
    })
}

fn setname(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    context.connection.name = parse_printable("Client names", argv[2])?;
    Ok(Reply::OK)
}

/// `CLIENT SETINFO LIB-NAME|LIB-VER text`
fn setinfo(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    let option = for_display(argv[2]);
    match &keyword(argv[2])[..] {
        b"lib-name" => context.connection.library_name = parse_printable(&option, argv[3])?,
        b"lib-ver" => context.connection.library_version = parse_printable(&option, argv[3])?,
        _ => return Err(Reply::error(format!("ERR Unrecognized option '{option}'"))),
    }
    Ok(Reply::OK)
}

/// Returns `text`, or an error if it is too long or contains a space or special character. `what`
/// names the value in the error message.
pub(super) fn parse_printable(what: &str, text: &[u8]) -> Result<String, Reply> {
    if text.len() > TEXT_BYTES_MAX {
        let error = format!("ERR {what} cannot be longer than {TEXT_BYTES_MAX} bytes");
        return Err(Reply::error(error));
    }
    if !text.iter().all(u8::is_ascii_graphic) {
        let error = "cannot contain spaces, newlines or special characters.";
        return Err(Reply::error(format!("ERR {what} {error}")));
    }
    Ok(String::from_utf8_lossy(text).into_owned())
}

/// `CLIENT NO-EVICT` only sets a flag that `CLIENT LIST` shows. It has no other effect.
fn no_evict(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    context.connection.no_evict = is_on(argv[2])?;
    Ok(Reply::OK)
}

/// `CLIENT NO-TOUCH` only sets a flag that `CLIENT LIST` shows, because nodes do not track key
/// access times.
fn no_touch(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    context.connection.no_touch = is_on(argv[2])?;
    Ok(Reply::OK)
}

fn is_on(word: &[u8]) -> Result<bool, Reply> {
    match &keyword(word)[..] {
        b"on" => Ok(true),
        b"off" => Ok(false),
        _ => Err(syntax_error()),
    }
}

fn info(context: &mut CommandContext<'_>, _argv: &[&[u8]]) -> Result<Reply, Reply> {
    let now_ms = context.server.wall_clock().as_millis() as u64;
    Ok(Reply::Verbatim(client_info_line(context.connection, now_ms)))
}

/// `CLIENT LIST [TYPE type | ID id …]`
fn list(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    let mut connections = context.server.connections();
    match &argv[2..] {
        [] => {}
        [option, kind] if option.eq_ignore_ascii_case(b"type") => {
            connections.retain(client_type_filter(kind)?);
        }
        [option, ids @ ..] if option.eq_ignore_ascii_case(b"id") && !ids.is_empty() => {
            let ids: Option<Vec<_>> = ids.iter().map(|id| parse_i64(id)).collect();
            let ids = ids.ok_or(Reply::error("ERR Invalid client ID"))?;
            connections.retain(|connection| ids.contains(&(connection.id as i64)));
        }
        _ => return Err(syntax_error()),
    }
    let now_ms = context.server.wall_clock().as_millis() as u64;
    Ok(Reply::Verbatim(
        connections.iter().map(|connection| client_info_line(connection, now_ms)).collect(),
    ))
}

/// Parses a client type and returns a predicate for it.
fn client_type_filter(kind: &[u8]) -> Result<fn(&ConnectionState) -> bool, Reply> {
    match &keyword(kind)[..] {
        b"normal" => Ok(|connection| !connection.is_subscriber()),
        b"pubsub" => Ok(ConnectionState::is_subscriber),
        b"master" | b"replica" | b"slave" => Ok(|_| false),
        _ => Err(Reply::error(format!("ERR Unknown client type '{}'", for_display(kind)))),
    }
}

/// `CLIENT UNBLOCK id [TIMEOUT | ERROR]`. Applies only to clients of this node. A gateway sends it to
/// all nodes, like `CLIENT LIST` and `CLIENT KILL`.
fn unblock(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    let reply = match argv[3..] {
        [] => Reply::NullArray,
        [reason] => match &keyword(reason)[..] {
            b"timeout" => Reply::NullArray,
            b"error" => Reply::error("UNBLOCKED client unblocked via CLIENT UNBLOCK"),
            _ => return Err(Reply::error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
        },
        _ => return Err(syntax_error()),
    };
    let id = integer(argv[2])? as u64;
    let is_blocked = context.server.connections().iter().any(|it| it.id == id && it.is_blocked);
    context.unblocked = is_blocked.then_some((id, reply));
    Ok(Reply::Integer(is_blocked.into()))
}

/// `CLIENT KILL address`, or `CLIENT KILL filter value [filter value …]` with the filters `ID`, `ADDR`,
/// `LADDR`, `TYPE`, `USER`, `MAXAGE` and `SKIPME`. It closes only connections to this node.
fn kill(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    let mut connections = context.server.connections();
    if let [address] = argv[2..] {
        let found = connections.iter().find(|it| it.reported_address().as_bytes() == address);
        context.killed.push(found.ok_or(Reply::error("ERR No such client"))?.id);
        return Ok(Reply::OK);
    }
    let (filters, []) = argv[2..].as_chunks::<2>() else { return Err(syntax_error()) };
    let mut skips_caller = true;
    for &[filter, value] in filters {
        match (&keyword(filter)[..], &keyword(value)[..]) {
            (b"id", _) => {
                let id = parse_i64(value).filter(|id| *id > 0);
                let id = id.ok_or(Reply::error("ERR client-id should be greater than 0"))?;
                connections.retain(|it| it.id == id as u64);
            }
            (b"addr", _) => connections.retain(|it| it.reported_address().as_bytes() == value),
            (b"laddr", _) => {
                connections.retain(|it| it.reported_local_address().as_bytes() == value)
            }
            (b"type", _) => connections.retain(client_type_filter(value)?),
            (b"user", _) => {
                if value != b"default" && context.server.users().named(value).is_none() {
                    return Err(Reply::error(format!("ERR No such user '{}'", for_display(value))));
                }
                connections.retain(|it| it.user_name().as_bytes() == value);
            }
            (b"maxage", _) => {
                let seconds = max_age_seconds(value)?;
                let now_ms = context.server.wall_clock().as_millis() as u64;
                connections.retain(|it| age_seconds(it, now_ms) >= seconds);
            }
            (b"skipme", b"yes") => skips_caller = true,
            (b"skipme", b"no") => skips_caller = false,
            _ => return Err(syntax_error()),
        }
    }
    connections.retain(|it| !skips_caller || it.id != context.connection.id);
    context.killed.extend(connections.iter().map(|it| it.id));
    // `CLIENT LIST` through a gateway does not show these connections either.
    Ok(Reply::Integer(connections.iter().filter(|it| !it.is_broadcast()).count() as i64))
}

fn max_age_seconds(text: &[u8]) -> Result<u64, Reply> {
    match parse_i64(text) {
        Some(seconds @ 1..) => Ok(seconds as u64),
        Some(_) => Err(Reply::error("ERR maxage should be greater than 0")),
        None => Err(Reply::error("ERR maxage is not an integer or out of range")),
    }
}

fn age_seconds(connection: &ConnectionState, now_ms: u64) -> u64 {
    now_ms.saturating_sub(connection.opened_ms) / 1000
}

/// `CLIENT REPLY ON|OFF|SKIP`
fn reply(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    let connection = &mut *context.connection;
    match &keyword(argv[2])[..] {
        b"on" => {
            connection.wants_no_replies = false;
            connection.skipped_replies = 0;
        }
        b"off" => connection.wants_no_replies = true,
        // Skip the replies to this command and the next one.
        b"skip" => connection.skipped_replies = 2,
        _ => return Err(syntax_error()),
    }
    Ok(Reply::OK)
}

fn client_info_line(connection: &ConnectionState, now_ms: u64) -> String {
    let age = age_seconds(connection, now_ms);
    let idle = now_ms.saturating_sub(connection.last_command_ms) / 1000;
    let user = connection.user_name();
    let tracking = connection.tracking.as_ref();
    let redir = tracking::reported_redirect_id(tracking);
    let flags = [
        (connection.is_monitor, 'O'),
        (connection.is_subscriber(), 'P'),
        (connection.is_blocked || connection.has_early_pop, 'b'),
        (tracking.is_some(), 't'),
        (tracking.is_some_and(|it| it.is_redirect_broken), 'R'),
        (tracking.is_some_and(|it| it.mode == TrackingMode::Broadcast), 'B'),
        (connection.no_evict, 'e'),
        (connection.no_touch, 'T'),
    ];
    let flags: String = flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).collect();
    let flags = if flags.is_empty() { "N" } else { &flags };
    let [sub, psub, ssub] = connection.subscription_counts;
    let address = connection.reported_address();
    let local_address = connection.reported_local_address();
    let ConnectionState { id, name, last_command, .. } = connection;
    let ConnectionState { protocol, db, watched_count, library_name, library_version, .. } =
        connection;
    format!(
        "id={id} addr={address} laddr={local_address} fd=-1 name={name} age={age} idle={idle} \
         flags={flags} db={db} sub={sub} psub={psub} ssub={ssub} multi=-1 watch={watched_count} \
         qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem=0 \
         events=r cmd={last_command} user={user} redir={redir} resp={} \
         lib-name={library_name} lib-ver={library_version} io-thread=0\n",
        *protocol as u8,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_client_name_is_rejected() {
        let name = [b'n'; TEXT_BYTES_MAX + 1];
        assert_eq!(parse_printable("Client names", &name[1..]).map(|name| name.len()), Ok(256));
        let error = Reply::error("ERR Client names cannot be longer than 256 bytes");
        assert_eq!(parse_printable("Client names", &name), Err(error));
    }
}
