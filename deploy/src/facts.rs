//! Reads the facts (the current state) of the hosts. Plans are based only on these facts.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};

use monitoring::format::{harmless, harmless_text};
use monitoring::status::{self, NodeStatus};

use crate::cluster_state::{self, NodeReport, no_leader};
use crate::differences::Values;
use crate::error::{Error, Kind, Result};
use crate::fleet::{Fleet, Member};
use crate::folders::Mount;
use crate::history::{self, History};
use crate::machine::Machine;
use crate::restore_marks::{REPLACED_BY, UNFINISHED_BACKUP, is_of_restore, old_data};
use crate::supervisor::Service;

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Facts {
    /// Output of `uname -m`.
    pub arch: String,
    /// Identifies the running system. Two hosts with the same value are one machine.
    pub machine: Machine,
    pub user: String,
    /// Name of the host's first process (PID 1), for example systemd.
    pub init: String,
    /// Names of the releases on the host, oldest first. A release whose program was changed later is
    /// left out.
    pub releases: Vec<String>,
    /// The release that the link `current` points to.
    pub current: Option<String>,
    /// Digests of files on the host, by name: `node.toml`, `inventory.toml`, `preset.toml`,
    /// `members.toml` (or the node's own copy of it in the data folder), and `wiping`, which marks
    /// an interrupted wipe.
    pub files: BTreeMap<String, String>,
    /// The [`start_settings`] of `node.toml`.
    #[serde(skip)]
    pub settings: String,
    /// The users and all settings of `node.toml`.
    #[serde(skip)]
    pub values: Values,
    /// The table `[tls]` of `node.toml`. It is not verified, and it contains a private key.
    #[serde(skip)]
    pub tls: Option<config::ClientTls>,
    #[serde(skip)]
    pub history: History,
    /// The release and settings before the last change. `None` after a rollback.
    pub former: Option<Former>,
    /// The former data folder, if the inventory names a new one and the data was not moved yet.
    pub data_left_in: Option<String>,
    pub process: Option<Process>,
    pub service: Service,
    pub data: Data,
    /// Name of the backup in the data folder. The node loads and removes it at its first start.
    pub backup: Option<String>,
    /// Name of the backup that an interrupted run has not copied completely.
    pub missing_backup: Option<String>,
    /// Names of the backups that have replaced data of this host. The replaced data is in the
    /// folders `replaced-TIME`.
    pub replaced_by: Vec<String>,
    /// Paths of the folders with data of former nodes, such as `replaced-TIME`.
    pub old_data: Vec<String>,
    /// True if the data folder holds a tombstone: the node was removed from the cluster.
    pub is_removed: bool,
    /// The ids of the members in `members.toml`.
    pub enrolled: Vec<u32>,
    pub deploy_disk: Option<Disk>,
    pub data_disk: Option<Disk>,
    /// The inventory that the last `up` has saved on the host, with the last known addresses of the
    /// members. Empty if a node runs, because the node reports these addresses.
    #[serde(skip)]
    pub former_inventory: String,
    #[serde(skip)]
    pub status: Option<NodeStatus>,
}

/// The facts of all hosts that could be read, by host id.
pub type AllFacts = BTreeMap<u32, Facts>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Former {
    pub release: String,
    /// The [`start_settings`] of the former `node.toml`.
    #[serde(skip)]
    pub settings: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Process {
    pub pid: u32,
    /// Start time of the process, in clock ticks since boot. The pid alone does not identify the
    /// process, because pids are reused.
    pub start_ticks: u64,
    pub uptime_seconds: u64,
    /// Name of the running release: the first 12 digits of the SHA-256 of the running program, even
    /// if the folder of the program has another name.
    pub release: String,
    /// SHA-256 of the `node.toml` with which the node was started. `None` if the pidfile, which
    /// holds this digest, was lost.
    pub config: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Data {
    /// The data folder is missing, empty or not formatted.
    #[default]
    Blank,
    /// The folder is formatted for a node with this identity.
    Identity(Identity),
    /// The folder has files, but they cannot be read, because the program or the `node.toml` is
    /// missing.
    Unread { files: u64 },
    /// The data cannot be read at this moment, for example because the node is being restarted.
    NotNow { why: String },
    /// The node's program on this host tried to read the data folder and failed.
    Broken { said: String },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub id: u32,
    #[serde(deserialize_with = "read_hex")]
    pub cluster_uuid: String,
    #[serde(deserialize_with = "read_hex")]
    pub incarnation: String,
    #[serde(deserialize_with = "read_hex")]
    pub public_key: String,
    /// The newest store version that the program supports. `None` if the release is too old to
    /// report it.
    #[serde(default)]
    pub store_version_newest: Option<u32>,
}

/// Reads hex digits, which `-` may separate. The parts of an identity go into files and arguments on
/// other hosts. So a host must not send a path or an option instead.
fn read_hex<'a, D: Deserializer<'a>>(from: D) -> Result<String, D::Error> {
    let text = String::deserialize(from)?;
    if text.starts_with('-') || !text.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-') {
        return Err(serde::de::Error::custom("an identity may contain only hex digits"));
    }
    Ok(text)
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Disk {
    pub total_bytes: u64,
    pub free_bytes: u64,
    pub free_inodes: u64,
    pub mount: Mount,
}

impl Facts {
    pub fn identity(&self) -> Option<&Identity> {
        match &self.data {
            Data::Identity(identity) => Some(identity),
            _ => None,
        }
    }

    /// Returns the release that the node runs, or that it would run after a start.
    pub fn runs(&self) -> Option<&str> {
        let running = self.process.as_ref().map(|process| process.release.as_str());
        running.or(self.current.as_deref())
    }

    pub fn set_node_toml(&mut self, text: &str) {
        self.settings = start_settings(text);
        self.values = Values::parse(text);
        self.tls = crate::certificates::installed(text);
    }

    /// Returns whether the program of the release `current` was changed or deleted after its
    /// installation.
    pub fn has_changed_program(&self) -> bool {
        self.current.as_ref().is_some_and(|current| !self.releases.contains(current))
    }

    /// Returns the name of a part of the installation that was changed, if there is one.
    pub fn changed_part(&self) -> Option<&'static str> {
        let script = (self.service.version == "changed").then_some("start script");
        // `paxosctl` selects another release only while the node is down.
        let runs_another = self
            .process
            .as_ref()
            .is_some_and(|process| self.current.as_ref() != Some(&process.release));
        (self.has_changed_program() || runs_another).then_some("program").or(script)
    }

    pub fn report(&self) -> NodeReport {
        match &self.status {
            Some(status) => NodeReport::Running(Box::new(status.clone())),
            None if self.process.is_some() => NodeReport::Silent,
            None => NodeReport::Stopped,
        }
    }

    /// Returns a digest of the facts that a plan depends on. Leaves out values that change by
    /// themselves, such as the free disk space, or the pid after the host has restarted its node.
    pub fn pin(&self) -> String {
        let process = self.process.as_ref().map(|process| (&process.release, &process.config));
        let Facts { arch, releases, current, files, service, data, backup, is_removed, .. } = self;
        let text = format!(
            "{arch} {releases:?} {current:?} {files:?} {process:?} {service:?} {data:?} {backup:?} \
             {is_removed}"
        );
        crate::digest::of_bytes(text.as_bytes())
    }
}

/// Returns the lines of a `node.toml` that the node reads only at its start, without empty lines.
pub fn start_settings(node_toml: &str) -> String {
    let lines = node_toml.lines().take_while(|line| *line != config::RELOADED_BELOW);
    lines.filter(|line| !line.is_empty()).map(|line| format!("{line}\n")).collect()
}

pub async fn read(member: &Member) -> Result<Facts> {
    let names = format!(
        "tombstone={TOMBSTONE} unfinished={UNFINISHED_BACKUP} replaced_by={REPLACED_BY} history={}",
        history::FILE
    );
    let doing = "read the state of the host";
    let supervisor = member.host.supervisor;
    let functions = old_data() + SURVEY;
    let script = format!("{names}\n{functions}\ndescribe_system; read_facts {supervisor}; exit 0");
    let said = member.run(doing, &script).await?;
    parse(&said).map_err(|cause| member.session.error(Kind::Internal, doing).because(cause))
}

/// Returns the facts, and one error for each host that could not be reached or read.
pub async fn survey(fleet: &Fleet) -> (AllFacts, Vec<Error>) {
    let (facts, unread) = fleet.gather(async |member| read(&member).await).await;
    let facts = facts.into_iter().map(|(member, facts)| (member.host.id, facts));
    (facts.collect(), [fleet.unasked.clone(), unread].concat())
}

pub async fn survey_all(fleet: &Fleet) -> Result<AllFacts> {
    let (facts, errors) = survey(fleet).await;
    Error::merge(errors)?;
    Ok(facts)
}

pub fn statuses(facts: &AllFacts) -> impl Iterator<Item = &NodeStatus> {
    facts.values().filter_map(|facts| facts.status.as_ref())
}

pub(crate) fn leader<'a>(facts: &'a AllFacts, doing: &str) -> Result<&'a NodeStatus> {
    status::leader(statuses(facts)).ok_or_else(|| no_leader(statuses(facts), doing))
}

pub fn by_node(facts: &AllFacts) -> BTreeMap<u32, NodeReport> {
    cluster_state::by_node(facts.iter().map(|(id, facts)| (*id, facts.report())))
}

pub(crate) const SURVEY: &str = include_str!("../units/survey.sh");
/// File that marks the data folder of a removed node. A node with this file never starts again.
pub const TOMBSTONE: &str = "tombstone";
/// Exit code of `paxos-node identity` for a data folder that was never formatted.
const UNFORMATTED: i32 = 4;

fn parse(said: &str) -> Result<Facts, String> {
    let mut facts = Facts::default();
    let mut node_toml = String::new();
    let mut data_files = 0;
    let (mut is_formatted, mut is_locked) = (false, false);
    let mut identity_file: Option<Identity> = None;
    for line in said.lines() {
        let (key, value) = line.split_once(' ').unwrap_or((line, ""));
        // Hints contain commands with these words.
        let word = || harmless(value);
        let invalid = || {
            format!("the answer of the host contains the unexpected line {:?}", harmless_text(line))
        };
        match key {
            "arch" => facts.arch = word(),
            "machine" => facts.machine = Machine::parse(value),
            "user" => facts.user = word(),
            "init" => facts.init = word(),
            "release" | "current" | "former" if !is_release_name(value) => return Err(invalid()),
            "release" => facts.releases.push(value.to_owned()),
            "current" => facts.current = Some(value.to_owned()),
            "file" => {
                let (name, digest) = value.split_once(' ').ok_or_else(invalid)?;
                facts.files.insert(name.to_owned(), digest.to_owned());
            }
            "data_files" => data_files = value.trim().parse().map_err(|_| invalid())?,
            // There may be several files `backup-…`. Prefer the files that `restore` has created to
            // those of the operator. The host sorts the names, so `UNFINISHED_BACKUP` comes last
            // and is used if it exists.
            "backup" if facts.backup.is_none() || is_of_restore(value) => {
                facts.backup = Some(word());
            }
            "backup" => {}
            "missing_backup" => facts.missing_backup = Some(word()),
            "replaced_by" => facts.replaced_by.push(word()),
            "old_data" => facts.old_data.push(word()),
            "enrolled" => {
                let ids = value.split_whitespace().map(str::parse);
                facts.enrolled = ids.collect::<Result<_, _>>().map_err(|_| invalid())?;
            }
            "setting" => node_toml += &format!("{value}\n"),
            "history" => facts.history = History::parse(value)?,
            "former" => {
                facts.former = Some(Former { release: value.to_owned(), ..Former::default() });
            }
            "former_setting" => {
                facts.former.as_mut().ok_or_else(invalid)?.settings += &format!("{value}\n");
            }
            "data_left_in" => facts.data_left_in = Some(word()),
            "formatted" => is_formatted = true,
            "locked" => is_locked = true,
            "removed" => facts.is_removed = true,
            "process" => facts.process = Some(parse_process(value).ok_or_else(invalid)?),
            "former_inventory" => facts.former_inventory += &format!("{value}\n"),
            "service" => facts.service = Service::read(value).ok_or_else(invalid)?,
            "status" => facts.status = serde_json::from_str(value).ok(),
            "identity" => facts.data = parse_identity(value).ok_or_else(invalid)?,
            "identity_file" => identity_file = serde_json::from_str(value).ok(),
            "deploy_disk" => facts.deploy_disk = parse_disk(value),
            "data_disk" => facts.data_disk = parse_disk(value),
            _ => return Err(invalid()),
        }
    }
    if facts.arch.is_empty() {
        return Err("the host gave no answer".to_owned());
    }
    facts.set_node_toml(&node_toml);
    // Without a program and a `node.toml`, the host cannot send a line `identity`. Then
    // `facts.data` still has its default value, although the data folder may hold data.
    let no_answer = facts.data == Data::Blank && !said.contains("\nidentity ");
    if is_locked {
        facts.data =
            Data::NotNow { why: format!("the user {} may not read the data folder", facts.user) };
    } else if no_answer && is_formatted {
        let is_other = |identity: &Identity| {
            facts.files.contains_key("node.toml")
                && !facts.settings.contains(&identity.cluster_uuid)
        };
        let why = "the data folder holds the data of a node, but the program or the \
                   node.toml of this node is missing";
        facts.data = match identity_file.filter(|identity| !is_other(identity)) {
            Some(identity) => Data::Identity(identity),
            None => Data::NotNow { why: why.to_owned() },
        };
    } else if no_answer && data_files > 0 {
        facts.data = Data::Unread { files: data_files };
    }
    Ok(facts)
}

/// Returns whether `name` is the beginning of a digest. Other names could lead to other folders, also
/// on the operator's machine, because hints contain these names.
fn is_release_name(name: &str) -> bool {
    name.len() == 12 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn parse_process(value: &str) -> Option<Process> {
    let mut words = value.split(' ');
    Some(Process {
        pid: words.next()?.parse().ok()?,
        start_ticks: words.next()?.parse().ok()?,
        uptime_seconds: words.next()?.parse::<i64>().ok()?.max(0).unsigned_abs(),
        release: words.next().filter(|name| is_release_name(name))?.to_owned(),
        config: words.next().filter(|word| !word.is_empty()).map(str::to_owned),
    })
}

fn parse_identity(value: &str) -> Option<Data> {
    let (status, said) = value.split_once(' ').unwrap_or((value, ""));
    Some(match status.parse().ok()? {
        0 => match serde_json::from_str(said.trim()) {
            Ok(identity) => Data::Identity(identity),
            Err(error) => {
                Data::Broken { said: harmless_text(&format!("{}: {error}", said.trim())) }
            }
        },
        UNFORMATTED => Data::Blank,
        // These exit codes mean that the program was killed or could not be started. They say
        // nothing about the data.
        124 | 126 | 127 | 137 | 143 => Data::NotNow {
            why: "the program that reads the data folder was killed or could not be started"
                .to_owned(),
        },
        _ => Data::Broken { said: harmless_text(said.trim()) },
    })
}

fn parse_disk(value: &str) -> Option<Disk> {
    let mut words = value.splitn(4, ' ');
    let mut number = || words.next()?.parse::<u64>().ok();
    Some(Disk {
        total_bytes: number()? * 1024,
        free_bytes: number()? * 1024,
        // `df` prints `-` for file systems that create inodes on demand.
        free_inodes: number().unwrap_or(u64::MAX),
        mount: Mount::parse(words.next().unwrap_or_default()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::supervisor::Boot;

    const FORMATTED: &str = "\
arch x86_64
machine b1 net:1 mnt:1
user root
init sshd
release 0123456789ab
current 0123456789ab
file node.toml aa
enrolled 1 2 3 
data_files 3
process 42 1234 60 ffffffffffff aa
service 0123 system system yes yes no -
identity 0 {\"id\":1,\"cluster_uuid\":\"c0\",\"incarnation\":\"1f\",\"public_key\":\"ab\"}
deploy_disk 1000 500 77 /opt rw,noexec
data_disk 1000 500 -
";

    #[test]
    fn facts_are_parsed_from_the_answer_of_a_host() {
        let facts = parse(FORMATTED).unwrap();
        assert_eq!(facts.identity().unwrap().cluster_uuid, "c0");
        assert_eq!((facts.enrolled.as_slice(), facts.is_removed), (&[1, 2, 3][..], false));
        let process = facts.process.unwrap();
        assert_eq!((process.pid, process.config.as_deref()), (42, Some("aa")));
        let disk = facts.deploy_disk.unwrap();
        assert_eq!((disk.free_bytes, disk.mount.at.as_str()), (500 * 1024, "/opt"));
        assert_eq!((facts.service.boot, facts.service.is_watched), (Boot::System, true));
        assert_eq!(facts.data_disk.unwrap().free_inodes, u64::MAX);
    }

    #[test]
    fn unreadable_data_never_counts_as_blank() {
        let unread = parse("arch x86_64\ndata_files 2\n").unwrap();
        assert_eq!(unread.data, Data::Unread { files: 2 });
        let blank = parse("arch x86_64\ndata_files 0\n").unwrap();
        assert_eq!(blank.data, Data::Blank);
        let broken = parse("arch x86_64\ndata_files 2\nidentity 3 bad checksum\n").unwrap();
        assert_eq!(broken.data, Data::Broken { said: "bad checksum".to_owned() });
        let busy = parse("arch x86_64\ndata_files 2\nformatted yes\n").unwrap();
        assert!(matches!(busy.data, Data::NotNow { .. }), "{:?}", busy.data);
        // The host has lost its deploy folder, and only the data folder is left.
        let file =
            r#"{"schema":1,"cluster_uuid":"c0","id":1,"incarnation":"1f","public_key":"ab"}"#;
        let alone = format!("arch x86_64\ndata_files 2\nformatted yes\nidentity_file {file}\n");
        assert_eq!(parse(&alone).unwrap().identity().unwrap().cluster_uuid, "c0");
        let other = alone + "file node.toml aa\nsetting cluster_uuid = \"d1\"\n";
        assert!(matches!(parse(&other).unwrap().data, Data::NotNow { .. }));
        let stopped = parse("arch x86_64\ndata_files 2\nidentity 127 not found\n").unwrap();
        assert!(matches!(stopped.data, Data::NotNow { .. }), "{:?}", stopped.data);
        let locked = parse("arch x86_64\nuser ops\ndata_files 0\nlocked yes\n").unwrap();
        assert_eq!(
            locked.data,
            Data::NotNow { why: "the user ops may not read the data folder".to_owned() }
        );
        let unformatted = parse("arch x86_64\ndata_files 1\nidentity 4 not formatted\n").unwrap();
        assert_eq!(unformatted.data, Data::Blank);
        assert!(parse("").is_err());
        for key in ["release", "current", "former", "process 42 1234 60"] {
            let said = format!("arch x86_64\n{key} /../../.bashrc\n");
            assert!(parse(&said).is_err(), "{said}");
        }
    }

    #[test]
    fn identity_of_a_host_is_no_option_or_path_on_other_hosts() {
        for (own, forged) in [("1f", "--config=/tmp/x"), ("ab", "-c"), ("c0", r"c0\nid = 7")] {
            let said = FORMATTED.replace(&format!("\"{own}\""), &format!("\"{forged}\""));
            assert_eq!(parse(&said).unwrap().identity(), None, "{forged}");
        }
    }

    /// For example, the account of the node writes `; reboot` into `node.toml`.
    #[test]
    fn words_of_a_host_add_no_command_to_a_hint() {
        let said = "arch `id`\ndata_left_in /x; reboot\nbackup backup-x'`id`\nuser $(id)\n\
                    data_disk 1 1 1 /;id rw\n";
        let facts = parse(said).unwrap();
        assert_eq!((&*facts.arch, &*facts.data_left_in.unwrap()), ("_id_", "/x__reboot"));
        assert_eq!((&*facts.backup.unwrap(), &*facts.user), ("backup-x__id_", "__id_"));
        assert_eq!(facts.data_disk.unwrap().mount.at, "/_id");
        assert_eq!(harmless("-Hevil-host"), "_Hevil-host");
        let error = parse("current x; reboot\n").unwrap_err();
        assert!(error.ends_with("line \"current x; reboot\""), "{error}");
    }

    #[test]
    fn pin_changes_if_an_input_of_the_plan_changes() {
        let facts = parse(FORMATTED).unwrap();
        let mut later = facts.clone();
        later.data_disk = None;
        assert_eq!(facts.pin(), later.pin());
        later.process = None;
        assert_ne!(facts.pin(), later.pin());
    }
}
