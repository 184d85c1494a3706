//! The machines and their cluster, as they really are. Consensus is not simulated: the cluster has
//! one configuration, and a leader whenever a majority of the voters runs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::silence::Silence;
use api::status::{Configuration, Member, MemberRole};
use api::users::UserList;
use config::StoreVersions;
use deploy::plan::RiskKind;
use deploy::protocol::{
    Deployment, FailedDeployment, Holder, Identity, SILENCE_MAX, Setup, Survey,
    UnconfirmedDeployment,
};
use tokio::time::Instant;

const START_TIME: Duration = Duration::from_millis(40);
const CATCH_UP_TIME: Duration = Duration::from_millis(90);
const ELECTION_TIME: Duration = Duration::from_millis(60);
pub(super) const BOOT_TIME: Duration = Duration::from_secs(2);
/// The release, or the agent, with which a process exits soon after it starts.
pub(super) const BAD_RELEASE: char = 'f';
/// The release that starts, but never responds.
pub(super) const HANGING_RELEASE: char = '9';
/// The only release that supports store version 2.
pub(super) const NEWER_RELEASE: char = 'e';
/// The number of the monitor's machine. Those of nodes are lower, and those of gateways higher.
pub(super) const MONITOR: u8 = 98;
pub(super) const GATEWAY: u8 = 99;

#[derive(Clone, Default)]
pub(super) struct Machine {
    pub(super) is_off: bool,
    pub(super) boots_at: Option<Instant>,
    pub(super) boot_count: u32,
    pub(super) hangs_at_boot: bool,
    pub(super) rejects_login: bool,
    pub(super) is_arm: bool,
    /// What is wrong with the host, as it shows in a survey.
    pub(super) defect: Option<fn(&mut Survey)>,
    /// True if the defect keeps the process from starting.
    pub(super) cannot_start: bool,
    /// The names of the backup that the node would load, of one that is not completely copied, and
    /// of those that have replaced data.
    pub(super) backup: Option<String>,
    pub(super) missing_backup: Option<String>,
    pub(super) replaced_by: Vec<String>,
    /// True if a gateway's clients never disconnect, so that its old processes keep draining.
    pub(super) has_lasting_clients: bool,
    pub(super) draining: Vec<Deployment>,
    pub(super) silences: Vec<Silence>,
    pub(super) audit: String,
    pub(super) releases: Vec<String>,
    /// The settings files, by the name of their digest.
    pub(super) settings: BTreeMap<String, String>,
    pub(super) files: BTreeMap<&'static str, String>,
    pub(super) setup: Option<Setup>,
    pub(super) current: Option<Deployment>,
    pub(super) previous: Option<Deployment>,
    pub(super) failed: Option<FailedDeployment>,
    pub(super) is_stopped: bool,
    pub(super) is_held: bool,
    pub(super) disk: Option<Disk>,
    pub(super) process: Option<Process>,
    pub(super) start_count: u32,
    pub(super) lock: Option<Lock>,
    /// The shell commands that have run here.
    pub(super) commands: Vec<String>,
}

#[derive(Clone)]
pub(super) struct Disk {
    pub(super) identity: Identity,
    /// The newest configuration that the node has learned.
    pub(super) known: Configuration,
    pub(super) has_tombstone: bool,
}

#[derive(Clone)]
pub(super) struct Process {
    pub(super) deployment: Deployment,
    pub(super) started_at: Instant,
    pub(super) is_frozen: bool,
    /// The members that `paxosctl` has introduced to this node.
    pub(super) met: Vec<u32>,
    /// The deployment that the host rolls back at this time, unless it is confirmed.
    pub(super) unconfirmed: Option<(UnconfirmedDeployment, Instant)>,
}

#[derive(Clone)]
pub(super) struct Lock {
    pub(super) connection: u64,
    pub(super) holder: Holder,
    pub(super) renewed_at: Instant,
}

#[derive(Clone, Default)]
pub(super) struct Cluster {
    pub(super) uuid: String,
    /// The name of the backup that the cluster has started from.
    pub(super) origin: Option<String>,
    pub(super) configuration: Configuration,
    /// The disk of each member.
    pub(super) disks: BTreeMap<u32, Identity>,
    pub(super) leader: Option<u32>,
    pub(super) round: u64,
    has_quorum_since: Option<Instant>,
    pub(super) users: UserList,
    /// The fingerprints of the passwords with which clients are connected.
    pub(super) passwords_in_use: BTreeSet<String>,
}

/// What the operator has agreed to for the running command.
#[derive(Clone, Default)]
pub(super) struct Consent {
    pub(super) risks: BTreeSet<RiskKind>,
    /// True for a `member` command, which names the member that leaves.
    pub(super) names_member: bool,
    pub(super) starts_nodes: bool,
    pub(super) stops_all: bool,
}

#[derive(Clone, Default)]
pub(super) struct World {
    pub(super) machines: BTreeMap<u8, Machine>,
    pub(super) cluster: Option<Cluster>,
    pub(super) consent: Consent,
    /// The machines that lost power during the running command, which could not foresee that.
    pub(super) surprises: BTreeSet<u8>,
    /// True while the gateway must reach a node whenever the cluster serves.
    pub(super) watches_gateway: bool,
    pub(super) violations: Vec<String>,
    pub(super) counter: u64,
    /// Each hex digit of the name of the agent that `paxosctl` brings, if that is not the first.
    pub(super) new_agent: Option<char>,
}

/// Returns the value of a top-level key in a settings file.
pub(super) fn setting<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    let value = text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(" = "))?;
    Some(value.trim_matches('"'))
}

pub(super) fn store_versions(release: &str) -> StoreVersions {
    StoreVersions { oldest: 1, newest: 1 + u32::from(release.starts_with(NEWER_RELEASE)) }
}

impl Process {
    fn is_bad(&self) -> bool {
        let Deployment { release, agent, .. } = &self.deployment;
        release.starts_with(BAD_RELEASE) || agent.starts_with(BAD_RELEASE)
    }

    fn hangs(&self) -> bool {
        self.is_frozen || self.deployment.release.starts_with(HANGING_RELEASE)
    }
}

impl Machine {
    pub(super) fn id(&self) -> Option<u32> {
        self.disk.as_ref().map(|disk| disk.identity.id)
    }

    fn has_run_for(&self, time: Duration) -> bool {
        self.process.as_ref().is_some_and(|process| process.started_at.elapsed() >= time)
    }

    pub(super) fn responds(&self) -> bool {
        self.has_run_for(START_TIME)
            && self.process.as_ref().is_some_and(|it| !it.is_bad() && !it.hangs())
    }

    pub(super) fn has_caught_up(&self) -> bool {
        self.responds() && self.has_run_for(CATCH_UP_TIME)
    }

    /// Returns the first digit of the release that runs.
    pub(super) fn release(&self) -> Option<char> {
        self.process.as_ref()?.deployment.release.chars().next()
    }

    /// Starts the confirmed deployment, as the host does at boot and after a failed deployment.
    pub(super) fn start_confirmed(&mut self) {
        let can_start = !self.cannot_start
            && self.disk.as_ref().is_some_and(|disk| !disk.has_tombstone)
            && ["members.toml", "companion"].iter().any(|name| self.files.contains_key(name));
        let deployment = self.current.clone().filter(|_| can_start && !self.is_stopped);
        self.process = deployment.map(|deployment| Process {
            deployment,
            started_at: Instant::now(),
            is_frozen: false,
            met: Vec::new(),
            unconfirmed: None,
        });
        self.start_count += 1;
    }

    pub(super) fn roll_back(&mut self, why: &str) {
        let Some((unconfirmed, _)) = self.process.as_mut().and_then(|it| it.unconfirmed.take())
        else {
            return;
        };
        let rolled_back_to = self.current.clone().expect("a deployment has a predecessor");
        self.failed = Some(FailedDeployment { unconfirmed, why: why.to_owned(), rolled_back_to });
        self.start_confirmed();
    }

    pub(super) fn power_off(&mut self) {
        (self.is_off, self.process, self.lock, self.failed) = (true, None, None, None);
        self.boot_count += 1;
    }

    pub(super) fn power_on(&mut self) {
        if self.is_off {
            (self.is_off, self.boots_at) = (false, None);
            self.start_confirmed();
        }
    }

    fn advance(&mut self) {
        let now = Instant::now();
        if self.boots_at.is_some_and(|time| time <= now) && !self.hangs_at_boot {
            self.power_on();
        }
        self.lock.take_if(|lock| lock.renewed_at.elapsed() > SILENCE_MAX);
        let deadline = self.process.as_ref().and_then(|it| Some(it.unconfirmed.as_ref()?.1));
        if self.process.as_ref().is_some_and(Process::is_bad) && self.has_run_for(START_TIME) {
            self.roll_back("the node exited");
            self.process.take_if(|it| it.is_bad());
        } else if deadline.is_some_and(|time| time <= now) {
            self.roll_back("the deployment was not confirmed");
        }
    }
}

impl World {
    pub(super) fn machine(&mut self, number: u8) -> &mut Machine {
        self.machines.entry(number).or_default()
    }

    pub(super) fn require(&mut self, holds: bool, violation: impl FnOnce() -> String) {
        if !holds {
            self.violations.push(violation());
        }
    }

    pub(super) fn members(&self) -> &[Member] {
        self.cluster.as_ref().map_or(&[], |cluster| &cluster.configuration.members)
    }

    /// Returns the machine that has the disk of this member.
    pub(super) fn machine_of(&self, id: u32) -> Option<(u8, &Machine)> {
        let disk = self.cluster.as_ref()?.disks.get(&id)?;
        let mut all = self.machines.iter().map(|(number, machine)| (*number, machine));
        all.find(|(_, machine)| machine.disk.as_ref().is_some_and(|it| it.identity == *disk))
    }

    pub(super) fn responds(&self, id: u32) -> bool {
        self.machine_of(id).is_some_and(|(_, machine)| machine.responds())
    }

    /// Returns whether the member responds and has a peer. It trusts only the nodes that it knows.
    pub(super) fn participates(&self, id: u32) -> bool {
        let Some((_, machine)) = self.machine_of(id).filter(|(_, it)| it.responds()) else {
            return false;
        };
        let known = machine.disk.iter().flat_map(|disk| &disk.known.members).map(|it| it.id);
        let met = machine.process.iter().flat_map(|process| process.met.clone());
        let mut peers = known.chain(met).filter(|peer| *peer != id);
        self.voters() == [id] || peers.any(|peer| self.responds(peer))
    }

    pub(super) fn voters(&self) -> Vec<u32> {
        let voters = self.members().iter().filter(|it| it.role == MemberRole::Voter);
        voters.map(|member| member.id).collect()
    }

    fn is_majority(&self, counts: impl Fn(u32) -> bool) -> bool {
        let voters = self.voters();
        2 * voters.iter().filter(|id| counts(**id)).count() > voters.len()
    }

    /// Returns whether the cluster has a quorum, or would have one without the `surprises`.
    pub(super) fn should_have_quorum(&self) -> bool {
        self.is_majority(|id| {
            self.machine_of(id)
                .is_some_and(|(number, it)| it.responds() || self.surprises.contains(&number))
        })
    }

    pub(super) fn leader(&self) -> Option<u32> {
        self.cluster.as_ref()?.leader
    }

    /// Makes another working voter the leader, as a leader does before it stops.
    pub(super) fn transfer_leadership(&mut self, to: Option<u32>) -> Option<u32> {
        let is_wanted = |id: &u32| to.is_none_or(|to| to == *id) && Some(*id) != self.leader();
        let next = self.voters().into_iter().filter(is_wanted).find(|id| self.participates(*id))?;
        let cluster = self.cluster.as_mut()?;
        (cluster.leader, cluster.round) = (Some(next), cluster.round + 1);
        Some(next)
    }

    /// Returns the members that the service on this machine knows and can use.
    pub(super) fn nodes_of(&self, service: u8) -> Vec<String> {
        let access = self.machines.get(&service).and_then(|it| it.files.get("access.toml"));
        let knows = |member: &&Member| {
            let number = self.machine_of(member.id).map_or(0, |(number, _)| number);
            let addresses = [format!("\"192.0.2.{number}:"), format!("\"m{number}.example")];
            access.is_some_and(|text| addresses.iter().any(|it| text.contains(it)))
        };
        let known = self.members().iter().filter(knows);
        known.filter(|it| self.responds(it.id)).map(|it| it.client.clone()).collect()
    }

    /// Lets everything happen that is due by now.
    pub(super) fn advance(&mut self) {
        self.machines.values_mut().for_each(Machine::advance);
        let has_quorum = self.is_majority(|id| self.participates(id));
        let leads =
            self.leader().is_some_and(|id| self.responds(id) && self.voters().contains(&id));
        let Some(cluster) = &mut self.cluster else { return };
        let has_lost_leader = cluster.leader.take_if(|_| !has_quorum || !leads).is_some();
        if has_lost_leader || !has_quorum {
            cluster.has_quorum_since = None;
        }
        if has_quorum
            && cluster.leader.is_none()
            && cluster.has_quorum_since.get_or_insert_with(Instant::now).elapsed() >= ELECTION_TIME
        {
            self.transfer_leadership(None);
        }
        let Some(cluster) = self.cluster.as_ref().filter(|it| it.leader.is_some()) else { return };
        let is_current = |id: &&u32| self.participates(**id);
        let connected = Vec::from_iter(cluster.disks.keys().filter(is_current));
        for (_, machine) in self.machines.range_mut(..MONITOR) {
            let is_connected =
                |disk: &&mut Disk| connected.iter().any(|id| cluster.disks[id] == disk.identity);
            let Some(disk) = machine.disk.as_mut().filter(is_connected) else { continue };
            if disk.known != cluster.configuration {
                disk.known.clone_from(&cluster.configuration);
            }
            if disk.known.removed.contains(&disk.identity.id) {
                (disk.has_tombstone, machine.process) = (true, None);
            }
        }
        if self.watches_gateway && self.nodes_of(GATEWAY).is_empty() {
            self.watches_gateway = false;
            self.violations
                .push("the cluster serves, but the gateway knows no running node".to_owned());
        }
    }
}
