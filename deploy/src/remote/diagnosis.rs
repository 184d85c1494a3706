//! The description and fix for each problem that a host can detect with its deploy and data
//! directories. `check`, `up`, `status` and `backup` all use these messages.

use std::path::Path;

use api::format::sanitize_word;
use api::messages::{Message, Verb, message};
use hosts::{Host, Role};
use monitoring::health::{Problem, Severity};
use paxos_host::protocol::{
    Cause, Directory, DirectoryProblem, GATEWAY_ACCOUNT, MONITOR_ACCOUNT, NODE_ACCOUNT,
};

use crate::error::{Error, Kind};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnosis {
    /// The name of the host.
    name: String,
    directory: String,
    pub cause: String,
    pub remedy: Message,
}

pub fn of(host: &Host, problem: &DirectoryProblem) -> Diagnosis {
    let directory =
        if problem.directory == Directory::Deploy { &host.deploy_dir } else { &host.data_dir };
    explain(&host.name, host.role(), directory, problem)
}

/// Returns the account that runs the process if root installs it.
pub(crate) fn account_of(role: Role) -> &'static str {
    match role {
        Role::Node => NODE_ACCOUNT,
        Role::Gateway => GATEWAY_ACCOUNT,
        Role::Monitor => MONITOR_ACCOUNT,
    }
}

/// Returns the cause of a directory problem and how to fix it. `name` is the host's name, and
/// `path` is the directory as specified in the inventory.
pub(crate) fn explain(
    name: &str,
    role: Role,
    path: &Path,
    problem: &DirectoryProblem,
) -> Diagnosis {
    let (directory, location) =
        (path.display().to_string(), sanitize_word(&format!("{:.200}", problem.location)));
    // A host must not be able to influence a command that root will run, so a suggested command
    // names only the configured directory or one of its ancestors.
    let mut above = path.ancestors().filter_map(Path::to_str);
    let safe_path = above.find(|above| *above == location).unwrap_or("DIR");
    let as_root = |command: String| message!("run `{command}` as root on the host");
    let account = account_of(role);
    let or_relocate = ", or choose another directory in the inventory";
    let (cause, remedy) = match problem.cause {
        Cause::Unmounted => (
            format!(
                "the disk for {directory} is not mounted at {location}, where /etc/fstab expects \
                 it"
            ),
            as_root("mount -a".to_owned()),
        ),
        Cause::ReadOnly => (
            format!("{directory} is read-only: {location} is mounted with the option `ro`"),
            message!(
                as_root(format!("mount -o remount,rw {safe_path}")),
                ". If `dmesg` shows disk errors, the kernel remounted the disk read-only: replace \
                 the disk"
            ),
        ),
        Cause::NoExec => (
            format!(
                "binaries in {directory} cannot be executed: {location} is mounted with the option \
                 `noexec`"
            ),
            as_root(format!("mount -o remount,exec {safe_path}"))
                .and(" and remove `noexec` from /etc/fstab")
                .and(or_relocate),
        ),
        Cause::WritableByOthers => (
            format!(
                "accounts other than root can write to {location}, so they could replace the files \
                 in {directory}"
            ),
            as_root(format!("chmod go-w {safe_path}")).and(or_relocate),
        ),
        Cause::ForeignOwner => (
            format!(
                "{location} is owned by an account other than root, which could replace the files \
                 in {directory}"
            ),
            message!(
                "check its files, then ",
                as_root(format!("chown -h root: {safe_path}")),
                or_relocate
            ),
        ),
        Cause::Inaccessible => (
            format!(
                "the account {account} has no permission to enter {location}, so it cannot \
                 use {directory}"
            ),
            as_root(format!("chmod o+x {safe_path}")).and(or_relocate),
        ),
        // The host takes the role from a file in the deploy directory, so a service with a new
        // `deploy_dir` does not recognize its own data directory.
        Cause::DataOwnedByOtherAccount if role != Role::Node => (
            format!("{directory} is in use, but does not belong to this installation of {name}"),
            message!(
                "if you changed its deploy_dir, destroy it with the previous inventory first. \
                 Otherwise, if the directory holds its data, ",
                as_root(format!("chown -hR {account}: {directory}"))
            ),
        ),
        Cause::DataOwnedByOtherAccount => (
            format!("{directory} is in use, but is not owned by the account {account}"),
            message!(
                "if it holds the data of {name}, ",
                as_root(format!("chown -hR {account}: {directory}")),
                ". Otherwise, choose another data_dir in the inventory"
            ),
        ),
        Cause::NotOwnedByLogin => (
            format!("{directory} is not owned by the ssh user, and that user is not using sudo"),
            message!(
                "log in as its owner or as root, or enable `ssh.sudo` in the \
                 inventory{or_relocate}"
            ),
        ),
        Cause::Unwritable => (
            format!("the account that runs {name} has no permission to write to {location}"),
            message!("fix its permissions, or prepare the host with ", Verb::Bootstrap.on(name)),
        ),
        Cause::NotADirectory => (
            format!("{location} is a file or a broken symlink"),
            message!("remove it{or_relocate}"),
        ),
        Cause::NoSpace => (
            format!("cannot write to {location} (No space left on device)"),
            "delete files on that disk".into(),
        ),
        Cause::Quota => (
            format!("cannot write to {location} (Disk quota exceeded)"),
            message!("raise the disk quota of the account that runs {name}, or delete files"),
        ),
        Cause::Immutable => (
            format!("cannot write to {location} (Operation not permitted)"),
            message!("run `lsattr -d {safe_path}` to see whether the directory is immutable"),
        ),
    };
    Diagnosis { name: name.to_owned(), directory, cause, remedy }
}

/// Returns whether this problem prevents a stopped node from starting. The other problems only
/// prevent installation.
pub fn prevents_start(problem: &DirectoryProblem) -> bool {
    use Cause::{Inaccessible, NoExec, ReadOnly, Unmounted};
    matches!(problem.cause, Unmounted | ReadOnly | NoExec | Inaccessible)
}

/// The fix for a directory that does not survive a reboot.
pub(crate) const PERSISTENT_STORAGE_HINT: &str =
    "choose a directory on persistent storage in the inventory";

/// Returns the ssh user for a suggested command. The name comes from the inventory, because a host
/// must not be able to influence a command that root will run.
pub(crate) fn ssh_user_for_hints(host: &Host) -> &str {
    host.ssh.user.as_deref().unwrap_or("ACCOUNT")
}

/// The fix for an ssh user that is not allowed to start systemd services.
pub(crate) fn allow_services(host: &Host) -> Message {
    let login = ssh_user_for_hints(host);
    message!(
        "run `loginctl enable-linger {login}` on the host as root, or prepare the host with ",
        Verb::Bootstrap.on(&host.name)
    )
}

impl Diagnosis {
    pub(crate) fn into_error(self) -> Error {
        Error::new(Kind::Remote, format!("cannot use {}", self.directory))
            .on(self.name)
            .because(self.cause)
            .hint(self.remedy.and("; nothing was changed"))
    }

    pub fn into_problem(self) -> Problem {
        let Diagnosis { name, cause, remedy, .. } = self;
        Problem::new(Severity::Warning, format!("on {name}, {cause}")).about(&name).advise(remedy)
    }

    pub fn message(self) -> Message {
        self.into_problem().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remedy_names_only_directories_from_the_inventory() {
        let remedy = |location: &str| {
            let problem = DirectoryProblem {
                directory: Directory::Deploy,
                location: location.to_owned(),
                cause: Cause::WritableByOthers,
            };
            explain("n1", Role::Node, Path::new("/opt/paxos"), &problem).remedy.to_string()
        };
        assert!(remedy("/opt").contains("`chmod go-w /opt`"));
        for forged in ["/etc/shadow", "/opt; reboot", "/op"] {
            assert!(remedy(forged).contains("`chmod go-w DIR`"), "{forged}");
        }
    }

    #[test]
    fn remedy_names_the_account_of_the_role() {
        let problem = DirectoryProblem {
            directory: Directory::Data,
            location: "/data".to_owned(),
            cause: Cause::DataOwnedByOtherAccount,
        };
        for (role, account) in [
            (Role::Node, "paxos"),
            (Role::Gateway, "paxos-gateway"),
            (Role::Monitor, "paxos-monitor"),
        ] {
            let remedy = explain("x", role, Path::new("/data"), &problem).remedy.to_string();
            assert!(remedy.contains(&format!("`chown -hR {account}: /data`")), "{remedy}");
        }
    }
}
