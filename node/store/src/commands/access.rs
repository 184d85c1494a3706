//! Authentication, and which commands a connection may run in its current state. User permissions
//! are checked in `acl.rs`.

use ring::digest::{SHA256, digest};
use rules::rule;
use subtle::ConstantTimeEq;

use super::acl::forbidden_setting;
use crate::resp::{Command, Reply};
use crate::spec::{AuthenticatedUser, CommandContext, ConnectionState, ServerView, Spec};
use crate::state::Users;

const AUTH_REQUIRED: &str = "NOAUTH Authentication required.";
const NO_USERS: &str =
    "NOAUTH Authentication required. This node knows no user yet: `paxosctl user add` creates one";
const WRONG_PASS: &str = "WRONGPASS invalid username-password pair or user is disabled.";
const INVALID_PASSWORD_FORMAT: &str = "WRONGPASS every password of this cluster has 64 hex digits; \
`paxosctl user add` and `paxosctl user rotate` create them";

pub(super) fn sha256(bytes: &[u8]) -> [u8; 32] {
    digest(&SHA256, bytes).as_ref().try_into().expect("a SHA-256 digest is 32 bytes")
}

/// Returns true if `password` has the format that `paxosctl user` generates: 256 random bits in
/// hex.
///
/// The node accepts no other password, even if its digest matches a user's. Passwords chosen by
/// humans can be guessed, either online or from a stolen digest; 256 random bits cannot. A fast,
/// unsalted digest is therefore sufficient, and failed attempts never lock a user out.
fn has_generated_format(password: &[u8]) -> bool {
    password.len() == 64 && password.iter().all(u8::is_ascii_hexdigit)
}

/// Checks a username and password. The password is always compared with the digests of all users,
/// so that timing does not reveal whether a username exists.
///
/// Some clients can be configured with a password but not a username, and send either `default` or
/// no name. If there is no user named `default`, the password alone identifies the user.
fn authenticate(users: &Users, name: &[u8], password: &[u8]) -> Option<AuthenticatedUser> {
    let digest = sha256(password);
    let mut found = None;
    let is_any = name == b"default" && users.named(name).is_none();
    for user in users.iter() {
        let matches_name = is_any || user.name.as_bytes() == name;
        for (user_id, stored_digest) in &user.passwords {
            if bool::from(stored_digest.ct_eq(&digest)) & matches_name {
                found = Some(AuthenticatedUser { name: user.name.clone(), user_id: *user_id });
            }
        }
    }
    found
}

/// A node that allows unauthenticated access and has no users behaves like Redis without a
/// password.
pub(super) fn needs_no_password(server: &dyn ServerView) -> bool {
    server.is_open() && server.users().is_empty()
}

/// Authenticates the connection. On failure, the connection stays authenticated as its previous
/// user, if any.
pub(super) fn authenticate_connection(
    context: &mut CommandContext<'_>,
    name: &[u8],
    password: &[u8],
) -> Result<(), Reply> {
    let identity = if needs_no_password(context.server) {
        (name == b"default").then(AuthenticatedUser::default_user).ok_or(WRONG_PASS)
    } else if has_generated_format(password) {
        authenticate(&context.server.users(), name, password).ok_or(WRONG_PASS)
    } else {
        Err(INVALID_PASSWORD_FORMAT)
    };
    context.has_failed_auth = identity.is_err();
    let identity = identity.map_err(Reply::error)?;
    let forbidden =
        forbidden_setting(&context.server.users(), identity.user_id, context.connection);
    if let Some(command) = rule!(UserNeedsPermissionForSettings, forbidden) {
        return Err(Reply::error(format!(
            "NOPERM User {} has no permissions to run the '{command}' command, which the gateway \
             must repeat for this connection: log in on a new connection",
            identity.name
        )));
    }
    context.connection.identity = Some(identity);
    Ok(())
}

/// Returns true if the command is an authentication attempt that fails against `users` but could
/// succeed against a newer user list.
pub fn has_unknown_password(users: &Users, spec: &Spec, command: Command<'_>) -> bool {
    let credentials = spec.credentials.and_then(|find| find(spec.arguments(command)));
    credentials.is_some_and(|[name, password]| {
        has_generated_format(password) && authenticate(users, name, password).is_none()
    })
}

/// Returns an error if the connection's state does not allow the command.
pub fn authorize(connection: &ConnectionState, spec: &Spec, users: &Users) -> Result<(), Reply> {
    if connection.is_unauthenticated() && !spec.serves_unauthenticated {
        return Err(Reply::error(if users.is_empty() { NO_USERS } else { AUTH_REQUIRED }));
    }
    if connection.is_upstream()
        && let Some((container, _)) = spec.name.split_once('|')
        && let Some(error) = super::lookup(container.as_bytes()).and_then(|it| it.error_via_gateway)
    {
        return Err(Reply::error(error));
    }
    if connection.expects_only_messages() && !spec.serves_subscribers {
        return Err(Reply::error(format!(
            "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET \
             are allowed in this context",
            spec.name
        )));
    }
    if connection.is_monitor && (spec.is_data() || spec.has_secrets) {
        let name = spec.name;
        return Err(Reply::error(format!(
            "ERR a monitor cannot run '{name}': open another connection"
        )));
    }
    Ok(())
}
