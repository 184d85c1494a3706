//! Checks and writes files on the operator's machine.

pub mod backup_file;

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use deploy::local_file;
use deploy::reach::ssh::quote_path;

use crate::error::{Error, Result, file_error};

/// Checks an inventory or a local cluster that `paxosctl` has found by itself. It must belong to the
/// user or to root, in a folder that is not world-writable. Otherwise another account could choose
/// the programs that `paxosctl` runs.
pub fn check_owner(path: &Path) -> Result<()> {
    const ROOT: u32 = 0;
    const WORLD_WRITABLE: u32 = 0o002;
    let folder = local_file::folder_of(path);
    let owner = path.symlink_metadata().map_err(file_error("check", path))?.uid();
    let folder_mode = folder.metadata().map_err(file_error("check", folder))?.mode();
    let user = rustix::process::geteuid().as_raw();
    let user_before_sudo = std::env::var("SUDO_UID").ok().and_then(|uid| uid.parse().ok());
    let is_trusted_owner =
        owner == user || owner == ROOT || (user == ROOT && user_before_sudo == Some(owner));
    let why = if !is_trusted_owner {
        format!("it belongs to another account (uid {owner})")
    } else if folder_mode & WORLD_WRITABLE != 0 {
        format!("every account can write to {}", folder.display())
    } else {
        return Ok(());
    };
    let path = quote_path(path);
    Err(Error::usage(format!("cannot use {path} without `-i`"))
        .because(why)
        .hint(format!("if you trust it, name it with `-i {path}` or PAXOS_INVENTORY")))
}

/// Returns an error if the full path is not UTF-8. The settings of ssh, Prometheus and the nodes
/// cannot contain such a path.
pub(crate) fn check_utf8(path: &Path) -> Result<()> {
    let path = std::path::absolute(path).map_err(file_error("find", path))?;
    match path.to_str() {
        Some(_) => Ok(()),
        None => Err(file_error("use", &path)("this path is not valid UTF-8")
            .hint("rename it, or work in another folder")),
    }
}

/// Creates a folder for the files of a command, unless it exists. Checks that this account can write to it.
pub fn create_folder(dir: &Path) -> Result<()> {
    check_utf8(dir)?;
    fs::create_dir_all(dir).map_err(folder_error(dir))?;
    let access = rustix::fs::access(dir, rustix::fs::Access::WRITE_OK);
    access.map_err(io::Error::from).map_err(folder_error(dir))
}

/// Converts the error of a write below the folder of a command. The usual cause is an earlier `sudo`.
pub fn folder_error(dir: &Path) -> impl Fn(io::Error) -> Error {
    move |cause| {
        let is_denied = cause.kind() == io::ErrorKind::PermissionDenied;
        let error = file_error("write to the folder", dir)(cause);
        let error = error.hint("choose another folder with `--dir`");
        // Suggest `chown` only for our own folders, and never for the files of a colleague.
        let is_ours =
            |folder: &&Path| [".run", ".monitor"].iter().any(|name| folder.ends_with(name));
        let Some(our_folder) = dir.ancestors().find(is_ours) else { return error };
        if !is_denied || !our_folder.exists() {
            return error;
        }
        let (user, our_folder) = (rustix::process::geteuid().as_raw(), quote_path(our_folder));
        error.and_hint(format!(
            "if root has worked in this folder, `sudo chown -R --from=root {user} {our_folder}` gives its \
             files to you"
        ))
    }
}

/// Creates or replaces a file. See [`local_file::write`].
pub fn write_atomically(path: &Path, text: impl AsRef<[u8]>) -> Result<()> {
    local_file::write(path, text.as_ref()).map_err(file_error("write", path))
}
