//! Authentication and permissions.

use config::UserRole;
use ring::digest::{SHA256, digest};
use subtle::ConstantTimeEq;

use crate::resp::Reply;
use crate::spec::{AuthenticatedUser, ConnectionState, Spec, User};

const WRONG_PASS: &str = "WRONGPASS invalid username-password pair or user is disabled.";
const NO_PASSWORD: &str = "WRONGPASS every password of this cluster has 64 hex digits; \
`paxosctl user add` and `paxosctl user rotate` create them";

pub(super) fn sha256(bytes: &[u8]) -> [u8; 32] {
    digest(&SHA256, bytes).as_ref().try_into().expect("a SHA-256 digest has 32 bytes")
}

/// Returns true if the text has the form of a password from `paxosctl user`: 256 random bits as hex
/// digits. The node accepts no other password, even if `node.toml` has its digest. People would
/// choose passwords that an attacker can guess, either at the port or from a stolen digest. Nobody
/// can guess 256 random bits. So a login needs only a fast digest without salt, and wrong passwords
/// need no counter.
fn is_generated(password: &[u8]) -> bool {
    password.len() == 64 && password.iter().all(u8::is_ascii_hexdigit)
}

/// Checks a name and a password. The password is always compared with the digests of all users, so
/// that the response time does not show whether a user name exists.
///
/// Some clients can be configured with a password, but not with a user name. They send the name
/// `default`, or no name. If no user is called `default`, the password alone identifies the user.
pub fn authenticate(
    users: &[User],
    name: &[u8],
    password: &[u8],
) -> Result<AuthenticatedUser, Reply> {
    if users.is_empty() && name == b"default" {
        return Ok(AuthenticatedUser::default_user());
    }
    if !users.is_empty() && !is_generated(password) {
        return Err(Reply::error(NO_PASSWORD));
    }
    let digest = sha256(password);
    let mut found = None;
    let is_any = name == b"default" && users.iter().all(|user| user.name != "default");
    for user in users {
        let named = is_any || user.name.as_bytes() == name;
        for known in &user.password_sha256 {
            if bool::from(known.ct_eq(&digest)) & named {
                found = found.or(Some(user));
            }
        }
    }
    let user = found.ok_or(Reply::error(WRONG_PASS))?;
    Ok(AuthenticatedUser { name: user.name.clone(), role: user.role })
}

/// Returns an error if the user of this connection is not allowed to run this command.
pub fn authorize(connection: &ConnectionState, spec: &Spec) -> Result<(), Reply> {
    let role = match &connection.identity {
        Some(identity) => Some(identity.role),
        None if spec.serves_strangers => None,
        None => return Err(Reply::error("NOAUTH Authentication required.")),
    };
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
    if role == Some(UserRole::Ro) && (spec.is_write() || spec.needs_writer) {
        return Err(Reply::error(format!(
            "NOPERM this user has no permissions to run the '{}' command",
            spec.name
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a password of 64 digits. A test only needs to know its last digits.
    fn password(end: &str) -> String {
        format!("{end:0>64}")
    }

    fn users() -> Vec<User> {
        let digest = |end: &str| sha256(password(end).as_bytes());
        vec![
            User {
                name: "app".to_owned(),
                role: UserRole::Rw,
                password_sha256: vec![digest("01d"), digest("4e3")],
            },
            User {
                name: "viewer".to_owned(),
                role: UserRole::Ro,
                password_sha256: vec![digest("5ee")],
            },
        ]
    }

    #[test]
    fn passwords_belong_to_their_user() {
        let check = |name: &str, end: &str, role: Option<UserRole>| {
            let identity = authenticate(&users(), name.as_bytes(), password(end).as_bytes());
            assert_eq!(identity.ok().map(|identity| identity.role), role, "{name} {end}");
        };
        check("app", "01d", Some(UserRole::Rw));
        check("app", "4e3", Some(UserRole::Rw));
        check("viewer", "5ee", Some(UserRole::Ro));
        check("viewer", "4e3", None);
        check("app", "", None);
        // A client that is configured with a password but without a user name sends the name
        // `default`. If no user has this name, the password alone decides which user it is.
        check("default", "4e3", Some(UserRole::Rw));
        check("default", "5ee", Some(UserRole::Ro));
        check("default", "bad", None);
        let digest = sha256(password("0e4").as_bytes());
        let password_sha256 = vec![digest];
        let named = User { name: "default".to_owned(), role: UserRole::Ro, password_sha256 };
        let with_default = [&users()[..], &[named]].concat();
        assert!(authenticate(&with_default, b"default", password("0e4").as_bytes()).is_ok());
        assert!(
            authenticate(&with_default, b"default", b"4e3").is_err(),
            "there is a user default"
        );
        assert!(authenticate(&[], b"default", b"anything").is_ok());
        assert!(authenticate(&[], b"app", b"anything").is_err());
    }

    /// An administrator has chosen a password and written its digest into `node.toml`. An attacker
    /// who tries common passwords must not find it.
    #[test]
    fn chosen_password_is_refused_even_if_its_digest_is_configured() {
        let known = User { password_sha256: vec![sha256(b"letmein")], ..users().remove(0) };
        for guess in ["123456", "letmein", "password"] {
            let refused =
                authenticate(std::slice::from_ref(&known), b"app", guess.as_bytes()).unwrap_err();
            assert_eq!(refused, Reply::error(NO_PASSWORD), "{guess}");
        }
    }

    #[test]
    fn roles_bound_commands() {
        let mut connection = ConnectionState::new(1, String::new(), String::new(), false, 0);
        let may = |connection: &ConnectionState, argv: &[&[u8]]| {
            authorize(
                connection,
                super::super::check(crate::resp::CommandBuf::of(argv).as_command()).unwrap(),
            )
        };
        let error = may(&connection, &[b"GET", b"k"]).unwrap_err();
        assert_eq!(error, Reply::error("NOAUTH Authentication required."));
        assert!(may(&connection, &[b"HELLO", b"3"]).is_ok());
        connection.identity =
            Some(AuthenticatedUser { name: "viewer".to_owned(), role: UserRole::Ro });
        assert!(may(&connection, &[b"GET", b"k"]).is_ok());
        let error = may(&connection, &[b"SET", b"k", b"v"]).unwrap_err();
        let text = "NOPERM this user has no permissions to run the 'set' command";
        assert_eq!(error, Reply::error(text));
        assert!(may(&connection, &[b"CLIENT", b"KILL", b"ID", b"1"]).is_err());
    }
}
