//! Commands that change or report connection state, such as `HELLO` and `AUTH`.

use super::{access, client};
use crate::resp::number::parse_i64;
use crate::resp::{Args, Protocol, Reply};
use crate::spec::{
    AuthenticatedUser, CommandContext, ConnectionEffect, Spec, database, for_display, keyword,
    local, syntax_error, wrong_number_of_arguments,
};

const FAST: &str = "loading stale fast @connection";
const NO_AUTH: &str = "noscript loading stale fast no_auth allow_busy @connection";

pub(super) const COMMANDS: &[Spec] = &[
    local("auth", -2, NO_AUTH, auth)
        .authenticating(auth_credentials)
        .for_unauthenticated()
        .with_secrets()
        .with_effect(ConnectionEffect::Changes),
    local("echo", 2, FAST, |_, argv| Ok(Reply::bulk(argv[1]))),
    local("hello", -1, NO_AUTH, hello)
        .authenticating(hello_credentials)
        .for_unauthenticated()
        .with_secrets()
        .with_effect(ConnectionEffect::Changes),
    local("ping", -1, "fast @connection", ping)
        .tips("request_policy:all_shards response_policy:all_succeeded")
        .for_subscribers()
        .for_unauthenticated(),
    local("quit", -1, NO_AUTH, |_, _| Ok(Reply::OK))
        .for_subscribers()
        .for_unauthenticated()
        .with_effect(ConnectionEffect::Closes),
    local("reset", 1, NO_AUTH, reset)
        .for_subscribers()
        .for_unauthenticated()
        .with_effect(ConnectionEffect::Resets),
    local("select", 2, FAST, select).with_effect(ConnectionEffect::Selects),
];

/// The Redis version that this node reports to clients.
pub(super) const REDIS_VERSION: &str = "8.0.2";

fn ping(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    let as_message = |text: &[u8]| Ok(Reply::Array(Reply::bulks([b"pong", text])));
    match argv {
        [_] if context.connection.expects_only_messages() => as_message(b""),
        [_, text] if context.connection.expects_only_messages() => as_message(text),
        [_] => Ok(Reply::status("PONG")),
        [_, message] => Ok(Reply::bulk(message)),
        _ => Err(wrong_number_of_arguments("ping")),
    }
}

/// `SELECT index`
fn select(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    context.connection.db = database(argv[1])?;
    Ok(Reply::OK)
}

fn reset(context: &mut CommandContext<'_>, _argv: &[&[u8]]) -> Result<Reply, Reply> {
    let connection = &mut *context.connection;
    connection.identity = context.server.is_open().then(AuthenticatedUser::default_user);
    connection.protocol = Protocol::Resp2;
    connection.no_evict = false;
    connection.no_touch = false;
    connection.is_monitor = false;
    connection.tracking = None;
    connection.wants_no_replies = false;
    connection.skipped_replies = 0;
    connection.db = 0;
    connection.name.clear();
    Ok(Reply::status("RESET"))
}

/// `HELLO [version [AUTH user password] [SETNAME name]]`. Unlike in Redis, it also works without
/// authentication, because Sentinel clients send it without a password. On error, the connection is
/// unchanged.
fn hello(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    const INVALID_VERSION: &str = "ERR Protocol version is not an integer or out of range";
    let protocol = match argv.get(1) {
        None => context.connection.protocol,
        Some(version) => match parse_i64(version).ok_or(Reply::error(INVALID_VERSION))? {
            2 => Protocol::Resp2,
            3 => Protocol::Resp3,
            _ => return Err(Reply::error("NOPROTO unsupported protocol version")),
        },
    };
    let mut options = argv.get(2..).unwrap_or_default();
    let (mut credentials, mut new_name) = (None, None);
    while let [option, rest @ ..] = options {
        options = match (&keyword(option)[..], rest) {
            (b"auth", [user, password, rest @ ..]) => {
                credentials = Some((user, password));
                rest
            }
            (b"setname", [name, rest @ ..]) => {
                new_name = Some(client::parse_printable("Client names", name)?);
                rest
            }
            _ => {
                let shown = for_display(option);
                return Err(Reply::error(format!("ERR Syntax error in HELLO option '{shown}'")));
            }
        };
    }
    if let Some((user, password)) = credentials {
        access::authenticate_connection(context, user, password)?;
    }
    if let Some(name) = new_name {
        context.connection.name = name;
    }
    context.connection.protocol = protocol;
    Ok(Reply::map([
        ("server", Reply::bulk("redis")),
        ("version", Reply::bulk(REDIS_VERSION)),
        ("proto", Reply::Integer(protocol as i64)),
        ("id", Reply::Integer(context.connection.id as i64)),
        ("mode", Reply::bulk("standalone")),
        ("role", Reply::bulk("master")),
        ("modules", Reply::Array(Vec::new())),
    ]))
}

/// `AUTH password` or `AUTH user password`. The username defaults to `default`.
fn auth(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    match argv {
        [_, _] if access::needs_no_password(context.server) => Err(Reply::error(
            "ERR AUTH <password> called without any password configured for the default user. Are \
             you sure your configuration is correct?",
        )),
        [_, password] => access::authenticate_connection(context, b"default", password),
        [_, user, password] => access::authenticate_connection(context, user, password),
        _ => Err(syntax_error()),
    }?;
    Ok(Reply::OK)
}

fn auth_credentials(mut args: Args<'_>) -> Option<[&[u8]; 2]> {
    if args.len() == 1 { Some([b"default", args.next()?]) } else { args.words().ok() }
}

fn hello_credentials(mut args: Args<'_>) -> Option<[&[u8]; 2]> {
    let _version = args.next();
    let mut credentials = None;
    while let Ok([option, name]) = args.words() {
        if option.eq_ignore_ascii_case(b"auth") {
            credentials = Some([name, args.next()?]);
        }
    }
    credentials
}
