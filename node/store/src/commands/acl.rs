//! Permission checks for commands ([`denial`]), and the `ACL` command.

use std::collections::BTreeSet;

use rules::required;

use super::{find, introspect};
use crate::budget::{Budget, Limit};
use crate::keyspace::Topic;
use crate::permissions::{ALL_PERMISSIONS, Permissions};
use crate::resp::{Command, CommandBuf, Reply};
use crate::spec::{
    CommandContext, ConnectionState, Handler, Spec, SubscriptionChange, TO_ALL_NODES, container,
    for_display, help, local, wrong_number_of_arguments,
};
use crate::state::{Outcome, UserId, Users, View, error};

const FLAGS: &str = "noscript loading stale";
const ADMIN_FLAGS: &str = "admin noscript loading stale";
const UNSUPPORTED_FLAGS: &str = "admin noscript loading stale unsupported";

pub(super) const COMMANDS: &[Spec] = &[container("acl", SUBCOMMANDS)];

const SUBCOMMANDS: &[Spec] = &[
    local("acl|cat", -2, FLAGS, introspect::acl_cat),
    local("acl|deluser", -3, UNSUPPORTED_FLAGS, reject_change).tips(TO_ALL_NODES),
    local("acl|dryrun", -4, ADMIN_FLAGS, dryrun),
    local("acl|getuser", 3, ADMIN_FLAGS, getuser),
    help("acl|help", "loading stale"),
    local("acl|list", 2, ADMIN_FLAGS, list),
    local("acl|setuser", -3, UNSUPPORTED_FLAGS, reject_change).tips(TO_ALL_NODES).with_secrets(),
    local("acl|users", 2, ADMIN_FLAGS, users),
    local("acl|whoami", 2, FLAGS, |context, _| Ok(Reply::bulk(context.connection.user_name()))),
];

/// The first part of a request that the user's permissions deny: the command itself, a key or a
/// channel.
#[derive(Clone, Copy)]
pub(super) enum Denial<'a> {
    Command(&'static str),
    Key(&'a [u8]),
    Channel(&'a [u8]),
}

/// Returns `None` if `permissions` allow the command. All permission checks go through this
/// function.
pub(super) fn denial<'a>(
    permissions: &Permissions,
    spec: &'static Spec,
    command: Command<'a>,
    store_version: u32,
    budget: &Budget,
) -> Result<Option<Denial<'a>>, Limit> {
    if permissions.is_unrestricted() || spec.needs_no_permissions {
        return Ok(None);
    }
    if !permissions.allows_command(spec.name, spec.categories, budget)? {
        return Ok(Some(Denial::Command(spec.name)));
    }
    if let Some(key) = denied_key(permissions, spec, command, store_version, budget)? {
        return Ok(Some(Denial::Key(key)));
    }
    Ok(denied_channel(permissions, spec, command, budget)?.map(Denial::Channel))
}

fn denied_key<'a>(
    permissions: &Permissions,
    spec: &Spec,
    command: Command<'a>,
    store_version: u32,
    budget: &Budget,
) -> Result<Option<&'a [u8]>, Limit> {
    if permissions.has_all_keys() {
        return Ok(None);
    }
    for keys in spec.keys {
        let Some(needed) = keys.needed_access(command, store_version) else { continue };
        for key in keys.of(command) {
            if !permissions.allows_key(key, needed, budget)? {
                return Ok(Some(key));
            }
        }
    }
    Ok(None)
}

fn denied_channel<'a>(
    permissions: &Permissions,
    spec: &Spec,
    command: Command<'a>,
    budget: &Budget,
) -> Result<Option<&'a [u8]>, Limit> {
    let (topic, count) = match spec.handler {
        Handler::Subscription(SubscriptionChange { topic, subscribes: true }) => {
            (topic, usize::MAX)
        }
        _ if spec.publishes => (Topic::Channel, 1),
        _ => return Ok(None),
    };
    for name in spec.arguments(command).take(count) {
        let is_allowed = match topic {
            Topic::Pattern => permissions.allows_channel_pattern(name, budget)?,
            Topic::Channel | Topic::ShardChannel => permissions.allows_channel(name, budget)?,
        };
        if !is_allowed {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Checks the user's permissions. Call this before the store executes a command.
pub(super) fn ensure_permitted(
    view: View<'_>,
    spec: &'static Spec,
    command: Command<'_>,
) -> Outcome {
    if required!(PermissionsAreCheckedAtExecution, view.permissions().is_unrestricted()) {
        return Ok(());
    }
    let Some(denial) =
        denial(view.permissions(), spec, command, view.store.version(), view.budget())?
    else {
        return Ok(());
    };
    let start = if view.execution.is_in_script { "ERR ACL failure in script:" } else { "NOPERM" };
    Err(error(format!("{start} {}", denial.text(view.user_name()))))
}

/// Checks permissions outside the store, for example when a command arrives.
pub fn check_permissions(
    users: &Users,
    user_id: UserId,
    spec: &'static Spec,
    command: Command<'_>,
) -> Result<(), Reply> {
    match denial_at_node(users.permissions(user_id), spec, command)? {
        None => Ok(()),
        Some(denial) => Err(Reply::error(format!("NOPERM {}", denial.text(users.name(user_id))))),
    }
}

/// After rerouting a connection to another node, the gateway replays commands such as `SELECT` to
/// restore its settings. Returns one such command that `user_id` may not run, if any. A node cannot
/// exempt them from the ACL rules, because any client can pose as a gateway.
pub fn forbidden_setting(
    users: &Users,
    user_id: UserId,
    connection: &ConnectionState,
) -> Option<&'static str> {
    if !connection.is_upstream() {
        return None;
    }
    let is_forbidden = |name: &&str| {
        let command = CommandBuf::of(name.split('|'));
        let spec = find(command.as_command()).expect("this command is in the table");
        check_permissions(users, user_id, spec, command.as_command()).is_err()
    };
    let settings = [
        (connection.db != 0, "select"),
        (connection.no_evict, "client|no-evict"),
        (connection.no_touch, "client|no-touch"),
        (connection.tracking.is_some(), "client|tracking"),
    ];
    settings.into_iter().filter_map(|(is_set, name)| is_set.then_some(name)).find(is_forbidden)
}

fn denial_at_node<'a>(
    permissions: &Permissions,
    spec: &'static Spec,
    command: Command<'a>,
) -> Result<Option<Denial<'a>>, Reply> {
    const TOO_LONG: &str =
        "ERR the check of the user's rules takes too long: use fewer or shorter keys";
    let budget = Budget::new(config::STEPS_MAX_DEFAULT as usize, 0);
    denial(permissions, spec, command, crate::STORE_VERSION_NEWEST, &budget)
        .map_err(|_| Reply::error(TOO_LONG))
}

/// Validates ACL rules supplied by an operator and normalizes their whitespace. This is the only
/// place where command names are validated. The state machine cannot do it, because the set of
/// commands differs between releases.
pub fn check_rules(rules: &str) -> Result<String, String> {
    let rules = Vec::from_iter(rules.split_ascii_whitespace()).join(" ");
    let permissions = Permissions::parse(&rules)?;
    match permissions
        .command_names()
        .find(|name| introspect::find_by_full_name(name.as_bytes()).is_none())
    {
        Some(name) => Err(format!(
            "invalid rule: {name:?} is no command or subcommand; COMMAND LIST shows them all"
        )),
        None => Ok(rules),
    }
}

/// The error messages match Redis.
impl Denial<'_> {
    fn text(self, user: &str) -> String {
        match self {
            Denial::Command(_) => self.detailed_text(user),
            Denial::Key(_) => "No permissions to access a key".to_owned(),
            Denial::Channel(_) => "No permissions to access a channel".to_owned(),
        }
    }

    fn detailed_text(self, user: &str) -> String {
        let action = match self {
            Denial::Command(name) => format!("run the '{name}' command"),
            Denial::Key(key) => format!("access the '{}' key", for_display(key)),
            Denial::Channel(channel) => format!("access the '{}' channel", for_display(channel)),
        };
        format!("User {user} has no permissions to {action}")
    }
}

/// A user as reported by `ACL`, without password digests.
struct UserView<'a> {
    flags: &'static [&'static str],
    permissions: &'a Permissions,
}

/// Returns the user with this name. If the node does not require authentication, unauthenticated
/// clients appear as the user `default`.
fn user_view<'a>(users: &'a Users, is_open: bool, name: &[u8]) -> Option<UserView<'a>> {
    match users.named(name) {
        Some((_, permissions)) => {
            Some(UserView { flags: &["on", "sanitize-payload"], permissions })
        }
        None if is_open && name == b"default" => Some(UserView {
            flags: &["on", "nopass", "sanitize-payload"],
            permissions: &ALL_PERMISSIONS,
        }),
        None => None,
    }
}

fn user_views(users: &Users, is_open: bool) -> impl Iterator<Item = (&str, UserView<'_>)> {
    let names = BTreeSet::from_iter(users.iter().map(|user| user.name.as_str()).chain(["default"]));
    names
        .into_iter()
        .filter_map(move |name| Some((name, user_view(users, is_open, name.as_bytes())?)))
}

/// `ACL USERS`
fn users(context: &mut CommandContext<'_>, _argv: &[&[u8]]) -> Result<Reply, Reply> {
    let users = context.server.users();
    let names = user_views(&users, context.server.is_open()).map(|(name, _)| name);
    Ok(Reply::Array(Reply::bulks(names)))
}

/// `ACL LIST`
fn list(context: &mut CommandContext<'_>, _argv: &[&[u8]]) -> Result<Reply, Reply> {
    let mut lines = Vec::new();
    for (name, UserView { flags, permissions }) in
        user_views(&context.server.users(), context.server.is_open())
    {
        let mut parts = vec![
            flags.join(" "),
            permissions.key_rules(),
            permissions.channel_rules(),
            permissions.command_rules(),
        ];
        parts.retain(|part| !part.is_empty());
        lines.push(Reply::bulk(format!("user {name} {}", parts.join(" "))));
    }
    Ok(Reply::Array(lines))
}

/// `ACL GETUSER name`
fn getuser(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    let users = context.server.users();
    let Some(UserView { flags, permissions }) =
        user_view(&users, context.server.is_open(), argv[2])
    else {
        return Ok(Reply::Null);
    };
    Ok(Reply::map([
        ("flags", Reply::Set(Reply::bulks(flags))),
        ("passwords", Reply::Array(Vec::new())),
        ("commands", Reply::bulk(permissions.command_rules())),
        ("keys", Reply::bulk(permissions.key_rules())),
        ("channels", Reply::bulk(permissions.channel_rules())),
        ("selectors", Reply::Array(Vec::new())),
    ]))
}

/// `ACL DRYRUN name command [argument …]`
fn dryrun(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    let not_found =
        |what, name| Reply::error(format!("ERR {what} '{}' not found", for_display(name)));
    let (users, words) = (context.server.users(), CommandBuf::of(&argv[3..]));
    let user = user_view(&users, context.server.is_open(), argv[2])
        .ok_or_else(|| not_found("User", argv[2]))?;
    let command = words.as_command();
    let spec = find(command).map_err(|_| not_found("Command", argv[3]))?;
    if !spec.accepts_argument_count(command.len()) {
        return Err(wrong_number_of_arguments(spec.name));
    }
    let denial = denial_at_node(user.permissions, spec, command)?;
    Ok(denial.map_or(Reply::OK, |denial| Reply::bulk(denial.detailed_text(&for_display(argv[2])))))
}

fn reject_change(_: &mut CommandContext<'_>, _argv: &[&[u8]]) -> Result<Reply, Reply> {
    Err(Reply::error("ERR clients cannot change users: run `paxosctl user`"))
}
