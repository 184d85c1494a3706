//! Checks and writes files on the operator's machine.

pub mod backup_file;
pub mod backup_input;
pub mod backup_users;
mod redis_files;

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use deploy::local_file;
use deploy::remote::ssh::quote_path;

use crate::error::{Error, Result, file_error};

/// Checks that an automatically discovered inventory or local cluster can be trusted. It must be
/// owned by the user or by root, and its parent directory must not be world-writable. Otherwise
/// another account could control which binaries `paxosctl` runs.
pub fn check_owner(path: &Path) -> Result<()> {
    const ROOT: u32 = 0;
    const WORLD_WRITABLE: u32 = 0o002;
    let directory = local_file::parent_dir(path);
    let owner = path.symlink_metadata().map_err(file_error("check", path))?.uid();
    let dir_mode = directory.metadata().map_err(file_error("check", directory))?.mode();
    let user = rustix::process::geteuid().as_raw();
    let user_before_sudo = std::env::var("SUDO_UID").ok().and_then(|uid| uid.parse().ok());
    let is_trusted_owner =
        owner == user || owner == ROOT || (user == ROOT && user_before_sudo == Some(owner));
    let why = if !is_trusted_owner {
        format!("it belongs to another account (uid {owner})")
    } else if dir_mode & WORLD_WRITABLE != 0 {
        format!("{} is world-writable", directory.display())
    } else {
        return Ok(());
    };
    let path = quote_path(path);
    Err(Error::usage(format!("cannot use {path} without `-i`"))
        .because(why)
        .hint(format!("if you trust it, select it with `-i {path}` or PAXOS_INVENTORY")))
}

/// Returns an error if the absolute path is not valid UTF-8. The ssh, Prometheus and node
/// configuration files cannot contain such a path.
pub(crate) fn check_utf8(path: &Path) -> Result<()> {
    let path = std::path::absolute(path).map_err(file_error("find", path))?;
    match path.to_str() {
        Some(_) => Ok(()),
        None => Err(file_error("use", &path)("this path is not valid UTF-8")
            .hint("rename it, or use another directory")),
    }
}

/// Creates a command's working directory if needed, and checks that the current account can write
/// to it.
pub fn create_writable_dir(dir: &Path) -> Result<()> {
    check_utf8(dir)?;
    fs::create_dir_all(dir).map_err(dir_error(dir))?;
    let access = rustix::fs::access(dir, rustix::fs::Access::WRITE_OK);
    access.map_err(io::Error::from).map_err(dir_error(dir))
}

/// Returns a closure for `map_err` that explains a write error under a command's working directory.
/// The usual cause is that an earlier run with `sudo` left files owned by root.
pub fn dir_error(dir: &Path) -> impl Fn(io::Error) -> Error {
    move |cause| {
        let is_denied = cause.kind() == io::ErrorKind::PermissionDenied;
        let error = file_error("write to the directory", dir)(cause);
        let error = error.hint("choose another directory with `--dir`");
        // Suggest `chown` only for directories that `paxosctl` creates, and never for another
        // user's files.
        let is_ours =
            |directory: &&Path| [".run", ".monitor"].iter().any(|name| directory.ends_with(name));
        let Some(our_dir) = dir.ancestors().find(is_ours) else { return error };
        if !is_denied || !our_dir.exists() {
            return error;
        }
        let (user, our_dir) = (rustix::process::geteuid().as_raw(), quote_path(our_dir));
        error.and_hint(format!(
            "if root created files in this directory, take ownership with \
             `sudo chown -R --from=root {user} {our_dir}`"
        ))
    }
}

/// Creates or replaces a file. See [`local_file::write`].
pub fn write_atomically(path: &Path, text: impl AsRef<[u8]>) -> Result<()> {
    local_file::write(path, text.as_ref()).map_err(file_error("write", path))
}
