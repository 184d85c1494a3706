//! Saves a server's settings with `CONFIG REWRITE`, unless the server might not start afterward.
//!
//! That command writes all modules and users to the main configuration file, even those that come
//! from the command line or from an included file. At its next start, the server finds them twice
//! and exits. No command shows where they come from.

use redis_client::resp::Reply;

use crate::error::Result;
use crate::replies::{self, Info, Parsed};
use crate::server::Server;

/// The words in `ACL LIST` for a default user that no `user` line has changed.
const DEFAULT_USER: [&str; 9] =
    ["user", "default", "on", "nopass", "sanitize-payload", "~*", "&*", "alldbs", "+@all"];

/// Writes a master's settings to its configuration file. The inner error says why it did not.
pub(crate) async fn save(server: &mut Server<'_>, master: usize) -> Result<Parsed<()>> {
    if let Some(why) = why_not_rewritable(server, master).await? {
        return Ok(Err(why.to_owned()));
    }
    Ok(replies::no_error(server.query(master, &[b"CONFIG", b"REWRITE"]).await?).map(drop))
}

pub(crate) async fn why_not_rewritable(
    server: &mut Server<'_>,
    master: usize,
) -> Result<Option<&'static str>> {
    let info = Info(server.get(master, &[b"INFO", b"server"], replies::text).await?);
    if info.values("config_file").all(str::is_empty) {
        return Ok(Some("it has no configuration file"));
    }
    let modules = replies::array(server.query(master, &[b"MODULE", b"LIST"]).await?);
    if !modules.is_ok_and(|modules| modules.into_iter().all(is_built_in)) {
        return Ok(Some("it may have modules, so CONFIG REWRITE could keep it from starting"));
    }
    if server.setting(master, "aclfile").await?.is_some_and(|path| !path.is_empty()) {
        return Ok(None);
    }
    let has_password =
        server.setting(master, "requirepass").await?.is_some_and(|it| !it.is_empty());
    let users = replies::strings(server.query(master, &[b"ACL", b"LIST"]).await?);
    let is_plain = users.is_ok_and(|users| {
        users.iter().all(|user| is_default_user(&String::from_utf8_lossy(user), has_password))
    });
    Ok((!is_plain)
        .then_some("it may have `user` lines, so CONFIG REWRITE could keep it from starting"))
}

/// Whether this entry of `MODULE LIST` is part of the server. Valkey's Lua engine has its name as
/// its path.
fn is_built_in(module: Reply) -> bool {
    let path = replies::array(module).and_then(|it| replies::text(replies::field(&it, "path")));
    matches!(path.as_deref(), Ok("" | "lua"))
}

/// Whether this line of `ACL LIST` is the default user, with at most the password of `requirepass`.
fn is_default_user(line: &str, has_password: bool) -> bool {
    line.starts_with("user default ")
        && line
            .split(' ')
            .all(|word| DEFAULT_USER.contains(&word) || has_password && word.starts_with('#'))
}
