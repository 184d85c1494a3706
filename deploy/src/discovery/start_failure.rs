//! Diagnoses why an installed node cannot start, and suggests a repair.
//!
//! `status`, `start`, `up`, `member rebuild`, `recover` and `restore` all use [`StartFailure::of`],
//! so they report the same cause. The suggested repair never loses data: a command that replaces
//! data is suggested only if [`StartFailure::data`] says that the data is already lost.

use api::format::sanitize_word;
use api::messages::{Message, Verb, message};
use api::start_error::{Reason, StartError};
use hosts::Host;
use monitoring::health::{Problem, Relation, Severity};
use paxos_host::layout;
use paxos_host::protocol::{Cause, Directory, DirectoryProblem, Volume};

use crate::discovery::facts::{Data, Facts};
use crate::error::{Error, Kind};
use crate::remote::diagnosis;

const GUIDE: &str = "\"A node does not start\" in deploy/manual/troubleshooting.md";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartFailure {
    /// The host cannot use one of its two directories, for example because the file system is
    /// read-only.
    Directory(DirectoryProblem),
    /// The host has the settings of a different node, `name`, as happens when the host is a clone
    /// of that node's host.
    OtherNode { name: String },
    /// The inventory names a new `data_dir`, but the data is still in the `previous` one.
    DataDirChanged { previous: String },
    /// The volume on which the node last ran is not mounted.
    NotMounted { mount_point: String },
    /// The data directory holds no node data, and is on a different volume than when the node last
    /// ran.
    OtherVolume { recorded: String, present: String },
    /// The data directory holds no node data, but this subdirectory of it does.
    Nested { subdirectory: String },
    /// The data directory holds no node data, and the host has no record of which volume it was on.
    UnknownVolume,
    /// The data directory does not exist, although its volume is mounted.
    MissingDirectory,
    /// The data directory is empty, although its volume is mounted: it was wiped or replaced.
    EmptyDirectory,
    /// This part of the installation was modified or deleted.
    Installation { part: &'static str },
    /// The node reported the error itself.
    Node(StartError),
}

/// What a [`StartFailure`] implies about the node's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataState {
    /// The data is intact, or there is no evidence to the contrary.
    MayBeIntact,
    /// The node must not vote with this data again, and needs a rebuild.
    Lost,
    /// The data is intact, but has diverged from that of other nodes. An operator must choose which
    /// copy to keep.
    Diverged,
}

impl StartFailure {
    /// Determines why a node cannot start. Returns `None` if no problem is known, or if the host
    /// never had a fully installed node. A running node also yields a failure if it would be unable
    /// to restart.
    pub fn of(host: &Host, facts: &Facts) -> Option<StartFailure> {
        if let Some(problem) = facts.problems.iter().find(|it| diagnosis::prevents_start(it)) {
            return Some(StartFailure::Directory(problem.clone()));
        }
        let has_had_node = facts.installed.files.contains_key(layout::MEMBERS)
            || facts.installed.has_orphaned_boot_entry;
        let is_decommissioned =
            facts.data_dir.is_removed || facts.installed.files.contains_key(layout::WIPING);
        if !host.is_node() || !has_had_node || is_decommissioned {
            return None;
        }
        if let Some(name) = facts.settings.values.setting("name").filter(|name| *name != host.name)
            && facts.data_dir.identity().is_some_and(|identity| identity.id != host.id)
        {
            return Some(StartFailure::OtherNode { name: sanitize_word(name) });
        }
        if let Some(previous) = &facts.data_dir.left_in {
            return Some(StartFailure::DataDirChanged { previous: previous.clone() });
        }
        location_failure(facts)
            .or_else(|| ownership_failure(facts))
            .or_else(|| installation_failure(host, facts))
            .or_else(|| facts.start_error.clone().map(StartFailure::Node))
    }

    pub fn reason(&self) -> Option<Reason> {
        match self {
            StartFailure::Node(error) => Some(error.reason),
            _ => None,
        }
    }

    pub fn data(&self) -> DataState {
        match (self, self.reason()) {
            (StartFailure::MissingDirectory | StartFailure::EmptyDirectory, _)
            | (_, Some(Reason::Corrupt | Reason::Fenced)) => DataState::Lost,
            (_, Some(Reason::Diverged)) => DataState::Diverged,
            _ => DataState::MayBeIntact,
        }
    }

    /// Returns whether the node's account can neither use its files nor move them aside.
    pub fn is_access_denied(&self) -> bool {
        matches!(self.reason(), Some(Reason::Permissions | Reason::ReadOnly))
    }

    /// Returns a sentence that names the node and the cause.
    pub fn headline(&self, host: &Host) -> Message {
        message!(&host.name, " cannot start: ", self.cause(host)).about(&host.name)
    }

    /// Describes the problem in a clause that can follow "n1 cannot start: ".
    pub fn cause(&self, host: &Host) -> String {
        let dir = host.data_dir.display();
        match self {
            StartFailure::Directory(problem) => diagnosis::of(host, problem).cause,
            StartFailure::OtherNode { name } => {
                format!("the settings and data on its host belong to another node, {name}")
            }
            StartFailure::DataDirChanged { previous } => {
                format!("its data is in {previous}, but the inventory specifies {dir}")
            }
            StartFailure::NotMounted { mount_point } => {
                format!("the volume that holds {dir} is not mounted at {mount_point}")
            }
            StartFailure::OtherVolume { recorded, present } => format!(
                "{dir} holds no data and is on the volume mounted at {present}, but the node last \
                 ran on the volume mounted at {recorded}"
            ),
            StartFailure::Nested { subdirectory } => {
                format!("{dir} holds no node data, but its subdirectory {subdirectory} does")
            }
            StartFailure::UnknownVolume => format!(
                "{dir} holds no data, and the cause is unknown, because the host has no record of \
                 its volume"
            ),
            StartFailure::MissingDirectory => format!("its data directory {dir} does not exist"),
            StartFailure::EmptyDirectory => {
                format!("{dir} holds no data, although its volume is mounted")
            }
            StartFailure::Installation { part } => {
                format!("its {part} was modified or deleted after installation")
            }
            StartFailure::Node(StartError { reason, message }) => {
                format!("{} ({message})", summary(*reason))
            }
        }
    }

    /// Describes how to repair the node. `facts` must be the same host state that
    /// [`StartFailure::of`] diagnosed.
    pub fn repair(&self, host: &Host, facts: &Facts) -> Message {
        let (name, dir) = (&host.name, host.data_dir.display());
        let then_start = || message!(", then run ", Verb::Start.on(name));
        let if_gone = format!(". If the data is permanently lost, see {GUIDE}");
        match self {
            StartFailure::Directory(problem) => {
                message!(diagnosis::of(host, problem).remedy, ". Then run ", Verb::Start.on(name))
            }
            StartFailure::OtherNode { .. } => message!(
                "fix the address of {name} in the inventory",
                then_start(),
                ". If the host is a clone, see {GUIDE}"
            ),
            StartFailure::DataDirChanged { .. } => message!(
                "revert to the previous data_dir in the inventory. To move the data instead, run ",
                Verb::Up.on(name),
                " to see the steps"
            ),
            StartFailure::NotMounted { .. } => message!("mount the volume", then_start(), if_gone),
            StartFailure::OtherVolume { .. } => message!(
                "revert to the previous mounts and symbolic links, or move the data to {dir}",
                then_start(),
                if_gone
            ),
            StartFailure::Nested { .. } => message!(
                "if that is the latest data of {name}, move its files up into {dir}",
                then_start(),
                if_gone
            ),
            StartFailure::UnknownVolume => message!(
                "if the data is on a volume that is not mounted, mount it",
                then_start(),
                if_gone
            ),
            StartFailure::MissingDirectory | StartFailure::EmptyDirectory => {
                message!(
                    "if the data was only moved, move it back. Otherwise, ",
                    rebuild_hint(host)
                )
            }
            StartFailure::Installation { .. } => message!(Verb::Up.on(name), " updates the host"),
            StartFailure::Node(error) => repair_for(error.reason, host, facts),
        }
    }

    /// Returns the problem that `status` shows for a node that is down because of this failure.
    pub fn problem(&self, host: &Host, facts: &Facts) -> Problem {
        // A modified installation may be an attack, so it keeps the wording of that warning.
        let mut problem = match (self, facts.modification_warning(&host.name)) {
            (StartFailure::Installation { .. }, Some(warning)) => warning,
            _ => Problem::new(Severity::Unreliable, self.headline(host))
                .advise(self.repair(host, facts)),
        };
        problem.severity = Severity::Unreliable;
        problem.related(Relation::Diagnosis)
    }

    /// Returns the error for a `paxosctl` command that cannot continue, with `headline` as the
    /// headline.
    pub fn error(&self, kind: Kind, headline: &str, host: &Host, facts: &Facts) -> Error {
        let error = Error::new(kind, headline).on(&*host.name).because(self.cause(host));
        error.hint(self.repair(host, facts))
    }
}

/// Determines why the data directory holds no node data. Also detects an unmounted volume, in which
/// case any data found is only a stale copy underneath the mount point.
fn location_failure(facts: &Facts) -> Option<StartFailure> {
    // With a journal but no identity file, the node itself reports a corrupt data directory.
    let holds_no_node = matches!(facts.data_dir.content, Data::Blank | Data::Unidentified { .. })
        && facts.start_error_reason() != Some(Reason::Corrupt);
    Some(match (facts.data_dir.volume.clone(), facts.data_dir.nested_node.clone()) {
        (Volume::NotMounted { mount_point }, _) => StartFailure::NotMounted { mount_point },
        _ if !holds_no_node => return None,
        (_, Some(subdirectory)) => StartFailure::Nested { subdirectory },
        (Volume::Other { recorded, present }, _) => StartFailure::OtherVolume { recorded, present },
        (Volume::Same, _) if facts.data_dir.is_missing => StartFailure::MissingDirectory,
        (Volume::Same, _) => StartFailure::EmptyDirectory,
        (Volume::Unrecorded, _) => StartFailure::UnknownVolume,
    })
}

/// Reports a data directory that belongs to another account. The node may not even be able to list
/// its files.
fn ownership_failure(facts: &Facts) -> Option<StartFailure> {
    let is_about_owner = |problem: &DirectoryProblem| {
        problem.directory == Directory::Data
            && matches!(problem.cause, Cause::DataOwnedByOtherAccount | Cause::Unwritable)
    };
    let is_usable = facts.data_dir.identity().is_some() && facts.start_error.is_none();
    (facts.problems.iter().any(is_about_owner) && !is_usable).then(|| {
        let message = "the node's account does not own the data directory, or cannot write to it";
        StartFailure::Node(StartError::new(Reason::Permissions, message))
    })
}

fn installation_failure(host: &Host, facts: &Facts) -> Option<StartFailure> {
    let has_new_data_dir = facts.installed.has_settings() && !facts.settings.has_data_dir_of(host);
    let part = facts.modified_part().or(has_new_data_dir.then_some("data_dir"))?;
    Some(StartFailure::Installation { part })
}

fn summary(reason: Reason) -> &'static str {
    match reason {
        Reason::Unformatted => "its data directory is not formatted",
        Reason::Permissions => "its files have the wrong owner or mode",
        Reason::ReadOnly => "a file system is read-only",
        Reason::DiskFull => "its disk is full",
        Reason::Corrupt => "its data is corrupt",
        Reason::Fenced => "it is fenced because its data directory is stale",
        Reason::Foreign => "the files in its data directory belong to another node",
        Reason::Diverged => "it has diverged",
        Reason::ReplayMismatch => "its release cannot replay the journal",
        Reason::UnsupportedFormat => "its data requires a different release",
        Reason::Removed => "it was removed from the cluster",
        Reason::PortInUse => "a port is in use",
        Reason::AddressUnavailable => "its host does not have the listen address",
        Reason::Settings => "its settings are invalid",
        Reason::Other => "it reported an error",
    }
}

fn repair_for(reason: Reason, host: &Host, facts: &Facts) -> Message {
    let (name, dir) = (&host.name, host.data_dir.display());
    let then_start = message!(", then run ", Verb::Start.on(name));
    match reason {
        // The trailing slash makes both commands follow a data_dir that is a symbolic link.
        Reason::Permissions => message!(
            format!(
                "run `chown -hR {}: {dir}/ && chmod -R u+rwX,go= {dir}/` as root on the host",
                account(host, facts)
            ),
            then_start
        ),
        Reason::ReadOnly => message!("mount it read-write", then_start),
        Reason::DiskFull => {
            message!("free up space or inodes on the disk that holds {dir}", then_start)
        }
        Reason::Corrupt => rebuild_hint(host),
        Reason::Fenced => message!(
            "if {name} has not served requests from this directory, you can put the latest data \
             directory back. Otherwise, ",
            rebuild_hint(host)
        ),
        Reason::Foreign => message!(
            "check that the right volume is mounted at {dir}",
            then_start,
            ". If the files are a copy, see {GUIDE}"
        ),
        Reason::Diverged => message!("keep {dir}, and see {GUIDE}"),
        Reason::ReplayMismatch | Reason::UnsupportedFormat => message!(
            "install the release that last ran on this data, using that release's ",
            Verb::Up.on(name)
        ),
        Reason::PortInUse => message!(
            "stop the process that uses the port (`ss -ltnp` on the host identifies it)",
            then_start
        ),
        Reason::AddressUnavailable => message!(
            "give the host its address back",
            then_start,
            ". If the address has changed, update the inventory and use `up` instead"
        ),
        Reason::Settings => message!(Verb::Up.on(name), " rewrites them"),
        Reason::Unformatted | Reason::Removed | Reason::Other => {
            message!(Verb::Logs.on(name), " shows details. Fix the cause, then start the node")
        }
    }
}

/// Says how to get a node's data from the other nodes. `member rebuild` works only for voters.
pub(crate) fn rebuild_hint(host: &Host) -> Message {
    let name = &host.name;
    if host.is_node() && !host.is_voter() {
        return message!(
            "remove the learner with ",
            Verb::MemberRemove.with(name),
            ", then add its host again under a new id"
        );
    }
    message!(Verb::MemberRebuild.with(name), " copies the data from the other nodes")
}

/// Returns the process's account name for use in a command that root will run. The name comes from the
/// inventory, because a compromised host must not be able to influence such a command.
fn account<'a>(host: &'a Host, facts: &Facts) -> &'a str {
    let own = diagnosis::account_of(host.role());
    match host.ssh.user.as_deref() {
        _ if facts.user == "root" || facts.user == own => own,
        Some(login) if login == facts.user => login,
        _ => "ACCOUNT",
    }
}
