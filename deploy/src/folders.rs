//! Finds out why a node cannot use a folder on its host, from the output of `survey.sh`.

use hosts::Host;
use monitoring::format::harmless;
use serde::Serialize;

/// The disk that holds a folder, as the host's table of mounts describes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Mount {
    /// The folder where the disk is mounted.
    pub at: String,
    /// The mount options, separated by commas. [`UNMOUNTED`] if the disk is in `/etc/fstab`, but is
    /// not mounted.
    pub options: String,
}

const UNMOUNTED: &str = "unmounted";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    pub cause: String,
    /// A constant text, because a host must not choose the words of a command for root.
    pub remedy: &'static str,
}

impl Mount {
    pub fn parse(said: &str) -> Mount {
        let (at, options) = said.trim().split_once(' ').unwrap_or((said.trim(), ""));
        Mount { at: harmless(at), options: options.to_owned() }
    }

    /// Returns why a node cannot use `folder` on this disk, or `None` if it can. `runs` is true if
    /// the node's program must run in this folder.
    pub fn trouble(&self, folder: &str, runs: bool) -> Option<Trouble> {
        let Mount { at, options } = self;
        let has = |option: &str| options.split(',').any(|known| known == option);
        let (cause, remedy) = if has(UNMOUNTED) {
            (
                format!(
                    "the disk for {folder} is not mounted at {at}, where /etc/fstab expects it"
                ),
                "run `mount -a` as root on the host",
            )
        } else if has("ro") {
            (
                format!("{folder} is read-only: {at} is mounted with the option `ro`"),
                "run `mount -o remount,rw MOUNT_POINT` as root on the host. If `dmesg` shows disk \
                 errors, the kernel has made the disk read-only: replace the disk",
            )
        } else if runs && has("noexec") {
            (
                format!("no program can run in {folder}: {at} is mounted with the option `noexec`"),
                "run `mount -o remount,exec MOUNT_POINT` as root on the host and remove `noexec` \
                 from /etc/fstab, or choose another deploy_dir in the inventory",
            )
        } else {
            return None;
        };
        Some(Trouble { cause, remedy })
    }
}

/// Returns the deploy folder and the data folder. The flag is true for the folder that contains the
/// node's program.
pub fn of(host: &Host) -> [(String, bool); 2] {
    [(host.deploy_dir.display().to_string(), true), (host.data_dir.display().to_string(), false)]
}

/// Returns the login account for a suggested command. The name does not come from the host, because
/// a host must not choose the words of a command for root.
pub(crate) fn login_in_hints(host: &Host) -> &str {
    host.ssh.user.as_deref().unwrap_or("ACCOUNT")
}

/// Returns the shell function `data_names`, which lists the files of the node in a data folder. It
/// leaves out backups for a new node, and the data that `restore` has set aside.
pub fn data_names() -> String {
    format!(
        r#"data_names() {{
  ls -A "$1/" 2>/dev/null | while IFS= read -r name; do
    case $name in {}|backup-*|replaced-*) ;; *) printf '%s\n' "$name";; esac
  done
}}
"#,
        // A new disk already contains such names, for example `lost+found`. `paxos-node format`
        // ignores them too.
        config::NAMES_OF_DISKS.join("|")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_option_that_stops_a_node_is_reported() {
        let check = |said: &str, runs, expect: Option<&str>| {
            let trouble = Mount::parse(said).trouble("/opt/paxos", runs);
            match (&trouble, expect) {
                (Some(trouble), Some(word)) => assert!(trouble.cause.contains(word), "{trouble:?}"),
                _ => assert_eq!(trouble.is_some(), expect.is_some(), "{said}: {trouble:?}"),
            }
        };
        check("/ rw,relatime", true, None);
        check("/opt rw,nosuid,noexec", true, Some("/opt is mounted with the option `noexec`"));
        check("/opt rw,nosuid,noexec", false, None);
        check("/ ro,errors=remount-ro", false, Some("the option `ro`"));
        check("/ rw,errors=remount-ro", false, None);
        check("/data unmounted", false, Some("not mounted at /data"));
        check("", true, None);
    }
}
