//! Computes what to do on each host, without touching any host. The executor makes no further
//! decisions, so a dry run only has to print the plan. Start reading at [`operation`].
//!
//! - *No disk is formatted twice.* If any host has a member list (`members.toml`), the cluster has
//!   started before, and a blank data directory means a lost disk. A voter that lost its disk must
//!   never vote again under its old id, because it has forgotten its promises.
//! - *Data that belongs to other clusters is never modified.*
//! - *A plan changes at most one member.* `up` has one plan for each, besides the nodes' plan.

pub mod addresses;
mod backups;
pub mod cluster_settings;
mod draining;
mod drift;
mod encryption;
pub mod guard;
mod installed;
mod local_builds;
pub mod lost_cluster;
pub mod member;
mod membership;
mod new_settings;
mod operation;
mod operators;
mod order;
mod preconditions;
mod reboot;
mod receivers;
mod reload;
mod replaced_data;
mod restore;
mod risks;
mod schedule;
mod service;
mod show;
mod skip;
mod step;
mod store_version;
mod up;
pub mod users;
mod versions;

use std::collections::{BTreeMap, BTreeSet};

use api::messages::{Message, message};
use hosts::{Host, Inventory, Role};
use paxos_host::protocol::{Boot, Deployment, UnconfirmedDeployment};
use serde::Serialize;

use crate::artifacts::certificates::AutomaticCa;
use crate::artifacts::release::Release;
use crate::discovery::facts::{AllFacts, Data, Facts};
use crate::discovery::history::History;
use crate::error::{Error, Kind, Result};
use crate::layout;
use crate::remote::diagnosis;
use addresses::Addresses;

pub(crate) use drift::membership_notes;
pub use drift::{difference, replacement_hint, warnings};
pub use installed::{restart, roll_back, start};
pub(crate) use membership::has_started;
pub use membership::{Membership, membership_of, newest_configuration};
pub(crate) use operation::ensure_unchanged;
pub use operation::{Group, MemberChange, Operation, Patch, Request, Stage};
pub use operators::{NamedChanges, Transition, UndoneChange};
pub(crate) use reboot::is_rebooted_with_nodes;
pub use reboot::reboot;
pub use restore::{interrupted_restore, read_disks, restore, wrong_clock_risk};
pub use risks::{Risk, RiskKind};
pub use schedule::ScheduledStep;
pub(crate) use service::returns_to;
pub use show::{Line, short_lines};
pub use skip::skip;
pub use step::{Activation, Sign, Step};
pub use store_version::finish;
pub use up::up;
pub use versions::VersionChange;

#[derive(Clone, Debug, Serialize)]
pub struct Plan {
    pub cluster: String,
    pub cluster_uuid: String,
    /// A plan covers either the nodes, one gateway, or the monitor.
    #[serde(skip)]
    pub role: Role,
    pub hosts: Vec<HostPlan>,
    pub voters: usize,
    pub quorum: Quorum,
    /// Why the quorum guard would currently reject a restart. See [`Plan::predict_quorum_risk`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quorum_risk: Option<String>,
    /// The voters before and after the plan. `None` for plans that do not change the configuration
    /// in the log, such as `up` and `stop`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change: Option<member::Change>,
    #[serde(skip)]
    pub goal: Goal,
    /// True if some hosts in the inventory could not be reached or read.
    #[serde(skip)]
    pub has_unread_hosts: bool,
    /// True if the inventory has gateways or a monitor, which get their own plans.
    #[serde(skip)]
    pub has_services: bool,
    pub notes: Vec<Message>,
    /// The changes of the version number. See [`Plan::compare_versions`].
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub versions: BTreeSet<VersionChange>,
    /// The newer store version that this plan makes available but does not enable. `up --finish`
    /// enables it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unfinished_store_version: Option<u32>,
    /// True if the nodes have certificates after this plan, but serve plaintext until
    /// [`Operation::RequireTls`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_plaintext: bool,
    /// Changes made by other operators that this plan undoes, oldest first. See
    /// [`Plan::find_undone`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub undone: Vec<UndoneChange>,
    /// Effects that the operator must explicitly allow. See [`Plan::find_risks`].
    pub risks: BTreeSet<Risk>,
    /// Digests of the inventory, the node binaries and the host state, keyed by name. Used to
    /// detect that a saved plan is outdated.
    #[serde(rename = "pins")]
    pub input_digests: BTreeMap<String, String>,
}

/// The hosts' state after the plan runs. It determines the wording of [`Plan::summary`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// The hosts match the inventory in everything that this command changes.
    Inventory,
    /// The reloadable settings, which need no restart, match the inventory.
    Reloaded,
    /// The upgrade is finished: the cluster uses only the newest store version that its release
    /// supports.
    Finished,
    /// The users match the inventory.
    Users,
    Stopped,
    /// Like `Stopped`, but for explicitly selected nodes. Other commands prompt before starting
    /// these nodes.
    Held,
    Started,
    /// Like `Started`, but the plan does not wait for the nodes to become healthy.
    Launched,
    /// Running nodes were restarted, possibly with their previous release and settings.
    Restarted,
}

/// Whether nodes may be stopped even if the remaining nodes do not form a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Quorum {
    Keep,
    /// The quorum may be lost: the whole cluster is stopping, the operator accepted the loss, or
    /// there are only one or two voters.
    MayBeLost,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct HostPlan {
    pub name: String,
    pub id: u32,
    pub votes: bool,
    pub is_leader: bool,
    /// True if health checks ignore the node because it is not a member, or because it stays
    /// stopped across a reboot.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "stays_out")]
    pub is_excluded: bool,
    /// True if the node is down but its host will start it automatically (after a crash, or once
    /// its disk is mounted).
    #[serde(skip)]
    pub will_auto_start: bool,
    /// True if the node is running but the other members cannot reach it until it restarts. It does
    /// not contribute to the quorum, so it may always be stopped.
    #[serde(skip)]
    pub is_isolated: bool,
    /// The unconfirmed deployment that an interrupted command left on the host.
    #[serde(skip)]
    pub unconfirmed: Option<UnconfirmedDeployment>,
    /// The release and settings that [`Step::Deploy`] installs.
    #[serde(skip)]
    pub deployment: Option<Deployment>,
    /// The steps for this host. [`Plan::schedule`] determines their order.
    pub steps: Vec<Step>,
    #[serde(skip)]
    pub release: Option<Release>,
    /// The contents of the host's settings file. Despite the name, this is also used for gateways
    /// and the monitor.
    #[serde(skip)]
    pub node_toml: String,
    /// The cluster's automatic CA, which [`Step::WriteCa`] writes.
    #[serde(skip)]
    pub ca: Option<AutomaticCa>,
    /// For a monitor whose receivers change in [`Step::ChangeReceivers`]: its `access.toml` until then.
    #[serde(skip)]
    pub interim_access: Option<String>,
    /// The host's settings and release before and after the plan. Empty if the node is new, or if
    /// the plan does not compare them.
    #[serde(skip)]
    pub transition: Transition,
    /// The host's change history, which [`Step::Record`] appends to.
    #[serde(skip)]
    pub history: History,
}

#[derive(Clone, Copy)]
pub struct DesiredState<'a> {
    pub inventory: &'a Inventory,
    /// The node binary for each architecture.
    pub releases: &'a BTreeMap<String, Release>,
    /// The uuid for a new cluster. Used only if no host belongs to a cluster yet.
    pub fresh_uuid: &'a str,
}

impl DesiredState<'_> {
    /// Returns a desired state without node binaries, for operations that install nothing.
    pub fn without_release(inventory: &Inventory) -> DesiredState<'_> {
        static NONE: BTreeMap<String, Release> = BTreeMap::new();
        DesiredState { inventory, releases: &NONE, fresh_uuid: "" }
    }
}

/// Plans stopping the nodes on `hosts` and, if `wipe` is true, removing their data.
pub fn stop(
    inventory: &Inventory,
    hosts: &[&Host],
    facts: &AllFacts,
    quorum: Quorum,
    wipe: bool,
) -> Result<Plan> {
    if wipe {
        // Remove data only if it is known to belong to this cluster.
        let all: Vec<&Host> = inventory.hosts.iter().collect();
        preconditions::ensure_readable_data(&all, facts)?;
        preconditions::ensure_one_cluster(&all, facts)?;
        preconditions::ensure_same_cluster_name(inventory, facts)?;
        preconditions::ensure_data_is_not_elsewhere(&all, facts).map_err(|error| {
            Error { headline: "cannot remove all data".to_owned(), ..error }.hint(
                "revert to the previous data_dir in the inventory, then run the command again",
            )
        })?;
        if membership::has_started(facts) {
            preconditions::ensure_data_matches_ids(&all, facts)?;
        }
    }
    let host_plan = |host: &&Host| {
        let host_facts = facts.get(&host.id)?;
        let mut steps = Vec::new();
        if needs_stop(host_facts) {
            steps.push(Step::Stop);
        }
        let has_anything_to_wipe = host_facts.data_dir.content != Data::Blank
            || !host_facts.installed.files.is_empty()
            || host_facts.installed.ca.is_some()
            || host_facts.installed.has_orphaned_boot_entry
            || !host_facts.data_dir.old_data.is_empty()
            || host_facts.data_dir.backup.as_deref().is_some_and(layout::is_restore_file);
        if wipe && has_anything_to_wipe {
            let incarnation =
                host_facts.data_dir.identity().map(|identity| identity.incarnation.clone());
            steps.push(Step::BeginWipe);
            steps.push(Step::Wipe { incarnation, old_data: host_facts.data_dir.old_data.clone() });
        }
        Some(HostPlan { steps, ..HostPlan::untouched(host, host_facts) })
    };
    Ok(Plan {
        hosts: hosts.iter().filter_map(host_plan).collect(),
        voters: inventory.voters().count(),
        quorum,
        ..Plan::new(inventory, facts, Goal::Stopped)
    })
}

/// Returns whether the host needs a `Stop` step. This can be true even if no node process is
/// running: unless the node is marked as stopped, its host restarts it after a crash and starts it
/// at boot.
fn needs_stop(Facts { process, supervisor, .. }: &Facts) -> bool {
    let starts_at_boot = supervisor.boot != Boot::None && !supervisor.is_stopped;
    process.is_some() || supervisor.is_agent_running || starts_at_boot
}

pub fn outdated_plan_error() -> Error {
    Error::new(Kind::Outdated, "cannot execute the plan that was shown")
        .because("the hosts have changed since the plan was made")
        .hint("nothing was done; run the command again")
}

impl Plan {
    pub fn empty(inventory: &Inventory) -> Plan {
        Plan::new(inventory, &AllFacts::new(), Goal::Inventory)
    }

    /// Returns the hosts on which this plan stops a node.
    pub fn stopped_hosts<'a>(&self, inventory: &'a Inventory) -> Vec<&'a Host> {
        let stopped = self.hosts.iter().filter(|host| host.steps.contains(&Step::Stop));
        stopped.filter_map(|host| inventory.host_by_id(host.id)).collect()
    }

    /// Returns a plan with no hosts. If the cluster has only one or two voters, the plan allows a
    /// temporary loss of quorum, because otherwise no voter could ever be restarted.
    fn new(inventory: &Inventory, facts: &AllFacts, goal: Goal) -> Plan {
        let live = newest_configuration(facts);
        let voters = live.map_or(inventory.voters().count(), |live| live.voters().count());
        Plan {
            cluster: inventory.cluster.name.clone(),
            cluster_uuid: String::new(),
            role: Role::Node,
            hosts: Vec::new(),
            voters,
            quorum: if voters <= 2 { Quorum::MayBeLost } else { Quorum::Keep },
            quorum_risk: None,
            change: None,
            goal,
            has_unread_hosts: inventory.hosts.iter().any(|host| !facts.contains_key(&host.id)),
            has_services: !inventory.services.is_empty(),
            notes: drift::warnings(inventory, facts),
            versions: BTreeSet::new(),
            unfinished_store_version: None,
            keeps_plaintext: false,
            undone: Vec::new(),
            risks: BTreeSet::new(),
            input_digests: BTreeMap::new(),
        }
    }

    /// Returns the names of the plan inputs whose digests ([`Plan::input_digests`]) differ from a
    /// `saved` plan's digests.
    pub fn changes_since(&self, saved: &BTreeMap<String, String>) -> Vec<String> {
        let names: BTreeSet<&String> = self.input_digests.keys().chain(saved.keys()).collect();
        let has_changed = |name: &&String| self.input_digests.get(*name) != saved.get(*name);
        names.into_iter().filter(has_changed).cloned().collect()
    }

    /// Returns whether this plan has a step or a change that is not in `shown`, the plan that the
    /// operator saw. An extra step that starts a crashed node with unchanged release and settings
    /// does not count, because the host would restart that node anyway.
    pub fn exceeds(&self, shown: &Plan) -> bool {
        let is_expected = |host: &HostPlan, step: &Step| {
            let shown_host = shown.hosts.iter().find(|it| it.id == host.id);
            shown_host.is_some_and(|it| it.steps.contains(step))
                // These depend on the changes of the users and members that come before this one.
                || self.change.is_some()
                    && matches!(step, Step::Record | Step::CopyInventory | Step::CatchUp | Step::DeclareUsers { .. })
                || host.will_auto_start && *step == Step::Start && host.activation().is_none()
        };
        self.hosts.iter().any(|host| host.steps.iter().any(|step| !is_expected(host, step)))
            || self.changes_more_than(shown)
            || !self.risks.is_subset(&shown.risks)
    }

    /// Restricts the plan to `hosts` by removing all other hosts' steps. The other running nodes
    /// stay in the plan because the health checks need them, and their unconfirmed deployments are
    /// confirmed. Fails if only part of a new cluster is selected.
    pub fn limit_to(&mut self, hosts: &[&Host], facts: &AllFacts) -> Result<()> {
        let is_selected = |plan: &HostPlan| hosts.iter().any(|host| host.id == plan.id);
        let mut others = self.hosts.iter().filter(|plan| !is_selected(plan));
        if let Some(other) = others.find(|p| p.steps.contains(&Step::WriteInitialMembers)) {
            let hint = lost_cluster::advice(self.hosts.len(), facts).map(Message::from);
            return Err(Error::new(Kind::Guard, "cannot start a new cluster")
                .on(&*other.name)
                .because(
                    "a new cluster must start with all its nodes, but this node is not selected",
                )
                .hint(hint.unwrap_or_else(|| "run the command again without -n and -l".into())));
        }
        self.hosts.retain(|plan| is_selected(plan) || !plan.steps.contains(&Step::Start));
        for plan in self.hosts.iter_mut().filter(|plan| !is_selected(plan)) {
            plan.steps.clear();
            plan.transition = Transition::default();
        }
        self.confirm_unselected_deployments(hosts, facts);
        Ok(())
    }

    /// Confirms the deployments that an interrupted run left unconfirmed on nodes that are not
    /// selected. Otherwise their hosts would roll back, and those nodes could restart at the same
    /// time as a selected node.
    fn confirm_unselected_deployments(&mut self, selected: &[&Host], facts: &AllFacts) {
        let is_selected = |plan: &HostPlan| selected.iter().any(|host| host.id == plan.id);
        for plan in self.hosts.iter_mut().filter(|plan| !is_selected(plan)) {
            let host_facts = facts.get(&plan.id).filter(|facts| facts.process.is_some());
            if host_facts.is_none_or(|facts| facts.supervisor.unconfirmed.is_none()) {
                continue;
            }
            plan.steps.push(Step::Confirm);
            let name = &plan.name;
            let note = message!(
                "{name} is not selected, but an interrupted command left its deployment \
                 unconfirmed. This command confirms it; otherwise {name} would soon restart with \
                 its previous release and settings"
            );
            self.notes.push(note.about(name));
        }
    }

    /// Fails if the plan installs anything on a host that has a problem with its directories.
    pub fn ensure_no_directory_problems(
        &self,
        inventory: &Inventory,
        facts: &AllFacts,
    ) -> Result<()> {
        let rejection = |plan: &HostPlan| {
            let problem = facts.get(&plan.id)?.problems.first()?;
            Some(diagnosis::of(plan.host(inventory)?, problem).into_error())
        };
        let installing_hosts =
            self.hosts.iter().filter(|host| host.steps.iter().any(Step::installs));
        Error::merge(installing_hosts.filter_map(rejection).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.hosts.iter().all(|host| host.steps.is_empty())
    }

    /// Returns whether the hosts differ from the inventory: the plan has steps, or notes about
    /// differences that `up` does not reconcile, such as a host that was removed.
    pub fn differs(&self) -> bool {
        !self.is_empty() || !self.notes.is_empty() || self.unfinished_store_version.is_some()
    }

    pub fn starts_nodes(&self) -> bool {
        self.hosts.iter().any(|host| host.steps.contains(&Step::Start))
    }

    pub fn restarts(&self) -> usize {
        self.hosts.iter().filter(|host| host.restarts()).count()
    }
}

impl HostPlan {
    fn host<'a>(&self, inventory: &'a Inventory) -> Option<&'a Host> {
        let service = || inventory.services.iter().find(|host| host.name == self.name);
        inventory.host_by_id(self.id).or_else(service)
    }

    /// Returns how the host's [`Step::Deploy`] takes effect, if it has one.
    pub fn activation(&self) -> Option<Activation> {
        self.steps.iter().find_map(|step| match step {
            Step::Deploy { activation, .. } => Some(*activation),
            _ => None,
        })
    }

    /// Returns the text that [`Step::WriteAccess`] writes.
    pub fn access_toml(&self) -> &str {
        self.interim_access.as_deref().unwrap_or(config::split_node_toml(&self.node_toml).1)
    }

    pub fn is_rollback(&self) -> bool {
        self.activation() == Some(Activation::Rollback)
    }

    /// Returns the unconfirmed deployment that begins when this plan starts or restarts the node,
    /// if there is one.
    pub(crate) fn new_unconfirmed_deployment(&self) -> Option<UnconfirmedDeployment> {
        let needs_confirmation = self.activation()? != Activation::Immediate;
        let deployment = self.deployment.clone().filter(|_| needs_confirmation)?;
        Some(UnconfirmedDeployment { deployment, is_rollback: self.is_rollback() })
    }

    /// Returns whether the node's addresses in the replicated log must change before it restarts.
    pub(crate) fn changes_addresses_now(&self) -> bool {
        let changes_addresses =
            |step: &Step| matches!(step, Step::ChangeAddresses { from, now, .. } if from != now);
        self.steps.iter().any(changes_addresses)
    }

    /// Returns the node's addresses before and after its restart. They are the same if this plan
    /// does not restart the node.
    pub(crate) fn new_addresses(&self) -> Option<(&Addresses, &Addresses)> {
        self.steps.iter().find_map(|step| match step {
            Step::ChangeAddresses { now, to, .. } => Some((now, to)),
            _ => None,
        })
    }

    fn untouched(host: &Host, facts: &Facts) -> HostPlan {
        HostPlan {
            name: host.name.clone(),
            id: host.id,
            votes: host.is_voter(),
            is_leader: facts.status.as_ref().is_some_and(|status| status.leader == Some(host.id)),
            will_auto_start: facts.process.is_none() && facts.supervisor.is_agent_running,
            unconfirmed: facts.supervisor.unconfirmed.clone(),
            ..HostPlan::default()
        }
    }

    pub fn keeps_clients(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::Restart { keeps_clients: true, .. }))
    }

    pub fn reboots(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::Reboot { .. }))
    }

    pub fn restarts(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::Restart { .. }))
    }
}
