//! The text and the remedy for each trouble that a host finds with its folders. `check`, `up`, `status`
//! and `backup` all show these words.

use std::path::Path;

use api::format::harmless;
use api::messages::{Message, Verb, message};
use hosts::Host;
use paxos_host::protocol::{Cause, Folder, NODE_ACCOUNT, Trouble};

use crate::error::{Error, Kind};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnosis {
    /// The name of the host.
    name: String,
    folder: String,
    pub cause: String,
    pub remedy: Message,
}

pub fn of(host: &Host, trouble: &Trouble) -> Diagnosis {
    let folder = if trouble.folder == Folder::Deploy { &host.deploy_dir } else { &host.data_dir };
    explain(&host.name, folder, trouble)
}

/// Returns the cause and the remedy for a trouble with a folder.
/// `name` is the name of the host, and `path` is the folder in the inventory.
pub(crate) fn explain(name: &str, path: &Path, trouble: &Trouble) -> Diagnosis {
    let (folder, place) =
        (path.display().to_string(), harmless(&format!("{:.200}", trouble.place)));
    // A host must not choose the words of a command for root. So a remedy names only folders above ours.
    let mut above = path.ancestors().filter_map(Path::to_str);
    let safe_place = above.find(|above| *above == place).unwrap_or("FOLDER");
    let as_root = |command: String| message!("run `{command}` as root on the host");
    let or_move = ", or choose another folder in the inventory";
    let (cause, remedy) = match trouble.cause {
        Cause::Unmounted => (
            format!("the disk for {folder} is not mounted at {place}, where /etc/fstab expects it"),
            as_root("mount -a".to_owned()),
        ),
        Cause::ReadOnly => (
            format!("{folder} is read-only: {place} is mounted with the option `ro`"),
            message!(
                as_root(format!("mount -o remount,rw {safe_place}")),
                ". If `dmesg` shows disk errors, the kernel has made the disk read-only: replace \
                 the disk"
            ),
        ),
        Cause::NoExec => (
            format!("no program can run in {folder}: {place} is mounted with the option `noexec`"),
            as_root(format!("mount -o remount,exec {safe_place}"))
                .and(" and remove `noexec` from /etc/fstab")
                .and(or_move),
        ),
        Cause::Open => (
            format!(
                "other accounts than root can write to {place}, so they could replace the files in {folder}"
            ),
            as_root(format!("chmod go-w {safe_place}")).and(or_move),
        ),
        Cause::Foreign => (
            format!(
                "{place} belongs to another account than root, which could replace the files in {folder}"
            ),
            message!(
                "check its files, then ",
                as_root(format!("chown -h root: {safe_place}")),
                or_move
            ),
        ),
        Cause::Closed => (
            format!("the account {NODE_ACCOUNT} may not enter {place}, so it cannot use {folder}"),
            as_root(format!("chmod o+x {safe_place}")).and(or_move),
        ),
        Cause::DataOfOtherAccount => (
            format!("{folder} is in use, but does not belong to the account {NODE_ACCOUNT}"),
            message!(
                "if it holds the data of {name}, ",
                as_root(format!("chown -hR {NODE_ACCOUNT}: {folder}")),
                ". Otherwise, choose another data_dir in the inventory"
            ),
        ),
        Cause::NotOfLogin => (
            format!("{folder} does not belong to the login, and the login does not use sudo"),
            message!(
                "log in as its owner or as root, or allow `ssh.sudo` in the inventory{or_move}"
            ),
        ),
        Cause::Unwritable => (
            format!("the account that runs {name} may not write to {place}"),
            message!(
                "correct its permissions, or prepare the host with ",
                Verb::Bootstrap.on(name)
            ),
        ),
        Cause::NotAFolder => {
            (format!("{place} is a file or a broken link"), message!("remove it{or_move}"))
        }
        Cause::NoSpace => (
            format!("cannot write to {place} (No space left on device)"),
            "delete files on that disk".into(),
        ),
        Cause::Quota => (
            format!("cannot write to {place} (Disk quota exceeded)"),
            message!("raise the disk quota of the account that runs {name}, or delete files"),
        ),
        Cause::Immutable => (
            format!("cannot write to {place} (Operation not permitted)"),
            message!(
                "`lsattr -d {safe_place}` shows whether the folder is protected against changes"
            ),
        ),
    };
    Diagnosis { name: name.to_owned(), folder, cause, remedy }
}

/// Returns whether a node that is down cannot start with this trouble. The other troubles only
/// prevent an installation.
pub fn prevents_start(trouble: &Trouble) -> bool {
    use Cause::{Closed, NoExec, ReadOnly, Unmounted};
    matches!(trouble.cause, Unmounted | ReadOnly | NoExec | Closed)
}

/// The remedy for a folder that does not survive a reboot.
pub(crate) const CHOOSE_A_DISK: &str = "choose a folder on a disk in the inventory";

/// Returns the login account for a suggested command. The name does not come from the host, because
/// a host must not choose the words of a command for root.
pub(crate) fn login_in_hints(host: &Host) -> &str {
    host.ssh.user.as_deref().unwrap_or("ACCOUNT")
}

/// The remedy for a login that may not start services of systemd.
pub(crate) fn allow_services(host: &Host) -> Message {
    let login = login_in_hints(host);
    message!(
        "run `loginctl enable-linger {login}` on the host as root, or prepare the host with ",
        Verb::Bootstrap.on(&host.name)
    )
}

impl Diagnosis {
    pub(crate) fn refusal(self) -> Error {
        Error::new(Kind::Remote, format!("cannot use {}", self.folder))
            .on(self.name)
            .because(self.cause)
            .hint(self.remedy.and("; nothing was changed"))
    }

    pub fn message(self) -> Message {
        let Diagnosis { name, cause, remedy, .. } = self;
        message!("on {name}, {cause}: ", remedy).about(&name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remedy_names_only_the_folders_of_the_inventory() {
        let remedy = |place: &str| {
            let trouble =
                Trouble { folder: Folder::Deploy, place: place.to_owned(), cause: Cause::Open };
            explain("n1", Path::new("/opt/paxos"), &trouble).remedy.to_string()
        };
        assert!(remedy("/opt").contains("`chmod go-w /opt`"));
        for forged in ["/etc/shadow", "/opt; reboot", "/op"] {
            assert!(remedy(forged).contains("`chmod go-w FOLDER`"), "{forged}");
        }
    }
}
