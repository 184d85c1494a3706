//! Turns an operator's request into plans. An [`Operation`] runs in [`Stage`]s, and each stage has
//! [`Group`]s of hosts. [`Request::draft`] computes a group's steps, and [`Request::review`]
//! rejects the draft or adds its risks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hosts::{Host, Inventory};
use paxos_host::protocol::Machine;

use super::cluster_settings::{self, ClusterSettings};
use super::encryption::{self, Encryption};
use super::member::listed;
use super::replaced_data::{self, Source};
use super::up::up_with;
use super::{DesiredState, Goal, Plan, Quorum, Risk, Step, lost_cluster, member, service};
use crate::artifacts::backup_file::BackupFile;
use crate::discovery::facts::AllFacts;
use crate::error::{Error, Kind, Result};
use crate::plan::guard;

#[derive(Clone, Copy, Debug)]
pub enum Operation<'a> {
    /// `saved_pins` contains the input digests recorded in the `--plan` file.
    Up {
        saved_pins: Option<&'a BTreeMap<String, String>>,
    },
    /// `up --no-restart`.
    Reload,
    /// The last stage of `up` for a cluster that moves to TLS: the nodes reject plaintext.
    RequireTls,
    /// The stage of `up` that applies the inventory's users.
    Users,
    /// `up --new-ca`, for the automatic CA.
    ReplaceCa,
    /// `up --finish`.
    Finish,
    Start,
    Restart,
    Reboot {
        own_machine: &'a Machine,
    },
    RollBack,
    Stop {
        quorum: Quorum,
    },
    Destroy,
    Member(MemberChange<'a>),
    /// `restore` and `recover`.
    Restore {
        file: &'a BackupFile,
        set_aside: bool,
        is_drill: bool,
        /// The risks of starting a cluster with the users and expiry times in `file`.
        risks: &'a [Risk],
        /// The time since the last write in `file`. `None` if it is unknown, or there was no write.
        age_ms: Option<u64>,
    },
    Skip {
        unchecked: &'a [String],
    },
}

/// A `member` subcommand. The strings are node names.
#[derive(Clone, Copy, Debug)]
pub enum MemberChange<'a> {
    Add(&'a str),
    Promote(&'a str),
    Rebuild(&'a str),
    Remove(&'a str),
    Replace {
        old: &'a str,
        new: &'a str,
    },
    Settings(ClusterSettings),
    /// One of the changes with which `up` follows the inventory.
    Listed(listed::Edit),
}

/// A shell command that `restart --run` runs on each host before it restarts.
#[derive(Clone, Copy, Debug)]
pub struct Patch<'a> {
    pub line: &'a str,
    pub timeout: Duration,
}

/// The stages, in execution order. Nodes come first so that the cluster never waits for a gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The cluster's nodes. A failure in this stage aborts the operation.
    Nodes,
    /// The gateways and the monitor. A failure affects only the host on which it occurs, except
    /// that a failed restart also cancels the remaining restarts.
    Services,
}

/// The hosts that share one plan and one operator lock.
#[derive(Clone, Copy, Debug)]
pub enum Group<'a> {
    Nodes,
    /// One gateway, or the monitor.
    Service(&'a Host),
}

/// An operation, together with all inputs needed to plan it except the hosts' current state.
#[derive(Clone)]
pub struct Request<'a> {
    pub operation: Operation<'a>,
    pub desired: DesiredState<'a>,
    /// The selected hosts, of any role.
    pub selected: Vec<&'a Host>,
    /// True if `-n` or `-l` was given.
    pub has_selection: bool,
    /// The names passed to `-n`.
    pub named_hosts: &'a [String],
    /// Who is running the command. See [`crate::remote::audit::operator`].
    pub operator: String,
    /// True if the operator's machine has a record that this cluster was created.
    pub is_recorded: bool,
    pub is_dry_run: bool,
    /// For a rollback without a selection: the release that the nodes end up with. Only services
    /// that would return to this release are rolled back. The driver sets it.
    pub nodes_release: Option<String>,
    /// The client and HTTP addresses that the members have before the operation. The driver sets them.
    pub member_addresses: Vec<String>,
    pub patch: Option<Patch<'a>>,
}

impl Operation<'_> {
    /// Returns whether the operation sends the member addresses and other reloadable settings to
    /// the gateways and the monitor.
    pub fn sends_members(self) -> bool {
        use Operation::*;
        matches!(self, Up { .. } | Reload | ReplaceCa | Member(_) | Restore { .. })
    }

    /// Returns whether the operation can start a host that an operator has stopped.
    pub fn may_start_hosts(self) -> bool {
        use Operation::*;
        match self {
            Up { .. } | Start | Restart | RollBack | Member(_) | Restore { .. } | Skip { .. } => {
                true
            }
            Reload
            | RequireTls
            | Users
            | ReplaceCa
            | Finish
            | Reboot { .. }
            | Stop { .. }
            | Destroy => false,
        }
    }
}

impl<'a> Request<'a> {
    /// Returns a request for all hosts, without options.
    pub fn new(operation: Operation<'a>, desired: DesiredState<'a>, operator: String) -> Self {
        Request {
            operation,
            desired,
            selected: desired.inventory.all_hosts().collect(),
            has_selection: false,
            named_hosts: &[],
            operator,
            is_recorded: false,
            is_dry_run: false,
            nodes_release: None,
            member_addresses: Vec::new(),
            patch: None,
        }
    }

    /// Returns this request for a copy of its inventory in which the nodes have other ids.
    pub fn with_ids_of(mut self, inventory: &'a Inventory) -> Self {
        self.desired.inventory = inventory;
        for host in self.selected.iter_mut().filter(|host| host.is_node()) {
            *host = inventory.host(&host.name).expect("the copy has the same hosts");
        }
        self
    }

    pub fn selected_nodes(&self) -> Vec<&'a Host> {
        self.selected.iter().copied().filter(|host| host.is_node()).collect()
    }

    /// Returns whether the request needs connections to the nodes. If any node is selected, it needs
    /// all of them, because the others count toward the quorum too.
    pub fn needs_nodes(&self) -> bool {
        !self.selected_nodes().is_empty()
            || self.operation.sends_members()
            || matches!(self.operation, Operation::Reboot { .. })
    }

    /// Returns the host groups that each get a plan in this stage: all nodes together, or each
    /// gateway or monitor separately.
    pub fn groups(&self, stage: Stage) -> Vec<Group<'a>> {
        match stage {
            Stage::Nodes if !self.selected_nodes().is_empty() => vec![Group::Nodes],
            Stage::Services if self.affects_services() => self
                .selected
                .iter()
                .copied()
                .filter(|host| !host.is_node())
                .map(Group::Service)
                .collect(),
            Stage::Nodes | Stage::Services => Vec::new(),
        }
    }

    /// Returns whether the operation also acts on the gateways and the monitor.
    fn affects_services(&self) -> bool {
        use Operation::*;
        match self.operation {
            Up { .. } | Reload | Start | Restart | RollBack | Stop { .. } | Destroy => true,
            // A restore drill must leave gateways alone, because its inventory may still list the
            // real cluster's gateways.
            Restore { is_drill: true, .. } => false,
            // A dry run changes neither the members nor the CA, so there is nothing new to send to the
            // services.
            ReplaceCa | Member(_) | Restore { .. } => !self.is_dry_run,
            // A gateway's machine belongs to the applications that run on it.
            Reboot { .. } => self.has_selection,
            RequireTls | Users | Finish | Skip { .. } => false,
        }
    }

    /// Computes the draft plan for a host group. `facts` has the current state of each host in the
    /// group, except for nodes that could not be read.
    pub fn draft(&self, group: Group<'_>, facts: &AllFacts) -> Result<Plan> {
        let mut plan = match group {
            Group::Service(host) => service::plan(self, host, facts)?,
            Group::Nodes => self.draft_for_nodes(facts)?,
        };
        if let Some(Patch { line, timeout }) = self.patch {
            let command =
                Step::RunCommand { line: line.to_owned(), seconds: timeout.as_secs().max(1) };
            for host in &mut plan.hosts {
                if host.restarts() || host.reboots() || host.steps.contains(&Step::Start) {
                    host.steps.push(command.clone());
                }
            }
        }
        Ok(plan)
    }

    fn draft_for_nodes(&self, facts: &AllFacts) -> Result<Plan> {
        let (desired, inventory) = (&self.desired, self.desired.inventory);
        let nodes = &self.selected_nodes();
        match self.operation {
            Operation::Up { .. } | Operation::Reload => {
                // A new cluster starts with all its nodes, or `limit_to` rejects the plan.
                let is_new = !facts.values().any(|it| it.installed.has_settings());
                let encryption = match is_new || nodes.len() == inventory.hosts.len() {
                    true => Encryption::for_all_nodes(inventory, facts)?,
                    false => Encryption::for_some_nodes(inventory, facts),
                };
                let mut plan = up_with(desired, facts, &encryption)?;
                plan.limit_to(nodes, facts)?;
                if let Operation::Reload = self.operation {
                    plan.limit_to_reloads(facts)?;
                }
                Ok(plan)
            }
            Operation::RequireTls => {
                let encryption = Encryption::for_some_nodes(inventory, facts).without_plaintext();
                let mut plan = up_with(desired, facts, &encryption)?;
                plan.limit_to_reloads(facts)?;
                Ok(Plan { notes: Vec::new(), ..plan })
            }
            Operation::Users => unreachable!("`users::plan` needs more than the facts"),
            Operation::ReplaceCa => encryption::replace_ca(inventory, facts),
            Operation::Finish => super::finish(desired, facts),
            Operation::Start => super::start(inventory, nodes, facts),
            Operation::Restart => super::restart(inventory, nodes, facts),
            Operation::Reboot { own_machine } => {
                super::reboot(inventory, nodes, facts, own_machine)
            }
            Operation::RollBack => super::roll_back(inventory, nodes, facts),
            Operation::Stop { quorum } => {
                let plan = super::stop(inventory, nodes, facts, quorum, false)?;
                Ok(Plan { goal: self.stop_goal(), ..plan })
            }
            Operation::Destroy => super::stop(inventory, nodes, facts, Quorum::MayBeLost, true),
            Operation::Member(change) => match change {
                MemberChange::Add(name) => member::add(desired, facts, name),
                MemberChange::Promote(name) => member::promote(desired, facts, name),
                MemberChange::Rebuild(name) => member::rebuild(desired, facts, name),
                MemberChange::Remove(name) => member::remove(desired, facts, name),
                MemberChange::Replace { old, new } => member::replace(desired, facts, old, new),
                MemberChange::Listed(edit) => edit.plan(desired, facts),
                MemberChange::Settings(new) => cluster_settings::change(desired, facts, new),
            },
            Operation::Restore { file, set_aside, .. } => {
                super::restore(desired, facts, file, set_aside)
            }
            Operation::Skip { unchecked } => super::skip(inventory, facts, unchecked),
        }
    }

    /// Rejects a draft plan that must not run. Otherwise adds its risks, which the operator is
    /// prompted to allow.
    pub fn review(&self, group: Group<'_>, mut plan: Plan, facts: &AllFacts) -> Result<Plan> {
        let inventory = self.desired.inventory;
        plan.reject_local_builds(facts)?;
        if let Group::Nodes = group {
            self.guard_cluster(&plan, facts)?;
            plan.predict_quorum_risk(inventory, facts);
        }
        plan.ensure_no_directory_problems(inventory, facts)?;
        let applies_inventory = match group {
            Group::Nodes => matches!(
                self.operation,
                Operation::Up { .. } | Operation::Reload | Operation::RequireTls
            ),
            Group::Service(_) => self.operation.sends_members(),
        };
        if applies_inventory {
            plan.find_undone(&self.operator, facts);
        }
        plan.find_risks(inventory, facts, self.named_hosts);
        let further_risks = match group {
            Group::Nodes => {
                [self.data_risks(&plan, facts), super::reboot::gateway_risks(inventory, &plan)]
                    .concat()
            }
            Group::Service(host) => service::risks(self, host, &facts[&host.id], &plan.hosts[0]),
        };
        plan.risks.extend(further_risks);
        plan.compare_versions(facts);
        if let (Group::Nodes, Operation::Member(MemberChange::Listed(_))) = (group, self.operation)
        {
            plan.risks.extend(listed::risks(&plan, inventory, &self.operator, facts));
        }
        if let Operation::Restore { is_drill: false, .. } = self.operation {
            plan.risks.extend(encryption::lost_ca_risk(inventory, &plan));
        }
        if let Operation::Restore { risks, age_ms, .. } = self.operation
            && super::restore::copies_backup(&plan)
        {
            plan.risks.extend(risks.iter().cloned());
            plan.notes.extend(age_ms.map(super::restore::age_note));
        }
        Ok(plan)
    }

    /// Returns a risk for each way in which the nodes' plan would abandon existing data.
    fn data_risks(&self, plan: &Plan, facts: &AllFacts) -> Vec<Risk> {
        let source = match self.operation {
            Operation::Member(MemberChange::Rebuild(_)) => Source::Peers,
            Operation::Restore { .. } => Source::Backup,
            _ => return Vec::from_iter(lost_cluster::risk(plan, facts, self.is_recorded)),
        };
        replaced_data::risks(plan, source, self.desired.inventory, facts)
    }

    pub(super) fn stop_goal(&self) -> Goal {
        if self.has_selection { Goal::Held } else { Goal::Stopped }
    }

    /// Rejects a node plan that would endanger the replicated log or the quorum.
    fn guard_cluster(&self, plan: &Plan, facts: &AllFacts) -> Result<()> {
        match self.operation {
            Operation::Up { saved_pins: saved_digests } => {
                plan.ensure_compatible_releases(facts)?;
                if let Some(digests) = saved_digests {
                    ensure_not_outdated(plan, digests)?;
                }
            }
            Operation::Stop { quorum: Quorum::Keep } => self.ensure_quorum_is_kept(plan, facts)?,
            _ => {}
        }
        plan.ensure_no_partial_skip(facts)
    }

    fn ensure_quorum_is_kept(&self, plan: &Plan, facts: &AllFacts) -> Result<()> {
        let inventory = self.desired.inventory;
        let stopped = BTreeSet::from_iter(plan.stopped_hosts(inventory).iter().map(|host| host.id));
        guard::may_stop(&guard::voters_in_facts(inventory, facts), &stopped).map_err(|rejection| {
            Error::new(Kind::Guard, "cannot stop the selected nodes").because(rejection).hint(
                "wait until the other nodes have caught up (`paxosctl status` shows this), or stop \
                 fewer nodes. `--accept-quorum-loss` stops the nodes anyway",
            )
        })
    }
}

/// Fails if `plan`'s inputs (inventory, binaries, host state) no longer match `saved_digests`, the
/// input digests recorded in a saved plan.
fn ensure_not_outdated(plan: &Plan, saved_digests: &BTreeMap<String, String>) -> Result<()> {
    ensure_unchanged(&plan.changes_since(saved_digests))
}

/// Fails if there are `changes`, which name inputs of a saved plan.
pub(crate) fn ensure_unchanged(changes: &[String]) -> Result<()> {
    let changes = changes.join(", ");
    if changes.is_empty() {
        return Ok(());
    }
    Err(Error::new(Kind::Guard, "cannot execute the saved plan")
        .because(format!("these inputs have changed since the plan was made: {changes}"))
        .hint("nothing was done; `paxosctl up --dry-run --out FILE` creates a new plan"))
}
