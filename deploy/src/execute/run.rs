//! The state shared by all steps of a run (one execution of a plan), and the quorum checks made
//! between steps.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use api::messages::Message;
use rules::rule;

use crate::discovery::cluster_state::{self, ClusterState, NodeState};
use crate::error::{Error, Kind, Result};
use crate::plan::{Goal, HostPlan, Plan, Quorum, guard};
use crate::progress::Progress;
use crate::remote::audit;
use crate::remote::fleet::{Fleet, Member};

/// The default for [`Run::health_timeout`].
pub const HEALTH_TIMEOUT: Duration = Duration::from_secs(60);
/// The default for [`Run::catch_up_timeout`].
pub const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(600);
/// The default for [`Run::boot_timeout`].
pub const BOOT_TIMEOUT: Duration = Duration::from_secs(600);
/// Extra time beyond the health check timeout in which `paxosctl` can confirm a deployment.
const CONFIRM_GRACE_PERIOD: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub struct Run<'a> {
    pub inventory: &'a hosts::Inventory,
    pub plan: &'a Plan,
    pub fleet: &'a Fleet,
    pub progress: &'a Progress,
    /// Timeout for all nodes to become healthy, including journal replay.
    pub health_timeout: Duration,
    pub catch_up_timeout: Duration,
    /// Maximum time from the reboot request until the host has started its node.
    pub boot_timeout: Duration,
    /// The `paxosctl` command that resumes an interrupted run, for use in error hints.
    pub resume: Message,
    /// Who is running the command.
    pub operator: String,
    completed_steps: AtomicUsize,
}

impl<'a> Run<'a> {
    pub fn new(
        inventory: &'a hosts::Inventory,
        plan: &'a Plan,
        fleet: &'a Fleet,
        progress: &'a Progress,
    ) -> Self {
        Run {
            inventory,
            plan,
            fleet,
            progress,
            health_timeout: HEALTH_TIMEOUT,
            catch_up_timeout: CATCH_UP_TIMEOUT,
            boot_timeout: BOOT_TIMEOUT,
            resume: "the same command".into(),
            operator: audit::operator(),
            completed_steps: AtomicUsize::new(0),
        }
    }

    /// Returns how long a host waits for confirmation before it rolls back a deployment, in
    /// seconds.
    pub(crate) fn confirm_timeout_seconds(&self) -> u64 {
        (self.health_timeout + CONFIRM_GRACE_PERIOD).as_secs()
    }

    /// Fails if the run must stop because of Ctrl-C or because it lost the operator lock.
    pub(crate) fn fail_if_stopped(&self, next_step: &str) -> Result<()> {
        let Some(why) = self.progress.stop_reason() else { return Ok(()) };
        Err(Error::new(Kind::Stopped, format!("stopped before: {next_step}")).because(why))
    }

    /// Fails if the cluster would lose its quorum without the nodes in `stopped`. Rereads the state
    /// of all nodes, which may have changed since the plan was made.
    pub(crate) async fn check_quorum(&self, stopped: &BTreeSet<u32>) -> Result<()> {
        if !rule!(StopKeepsQuorum, self.plan.quorum == Quorum::Keep) {
            return Ok(());
        }
        let (voters, cluster) = self.read_voters().await;
        guard::may_stop(&voters, stopped).map_err(|rejection| {
            cluster.explain(self.quorum_error(
                "cannot stop nodes without losing the quorum",
                rejection,
                stopped,
            ))
        })
    }

    /// Fails if the cluster would lose its quorum after a single change that removes the voters in
    /// `leaving` and adds `joining` new voters.
    pub(crate) async fn check_quorum_after_change(
        &self,
        joining: usize,
        leaving: &BTreeSet<u32>,
    ) -> Result<()> {
        let (voters, cluster) = self.read_voters().await;
        guard::may_change(&voters, joining, leaving).map_err(|rejection| {
            let headline = "cannot change the voters without losing the quorum";
            cluster.explain(self.quorum_error(headline, rejection, leaving))
        })
    }

    /// Reads every voter's current state. If a voter appears to be lagging or partitioned, polls
    /// all nodes a second time, because writes or an election can happen between reading one node
    /// and the next.
    async fn read_voters(&self) -> (Vec<guard::Voter>, ClusterState) {
        let max_lag_slots = self.inventory.guard.max_lag_slots;
        let cluster = cluster_state::read(self.fleet).await;
        let hosts = &self.inventory.hosts;
        let voters = guard::voters(hosts, &cluster.by_node(), max_lag_slots, None);
        if !voters.iter().any(|v| matches!(v.state, NodeState::Behind(_) | NodeState::Partitioned))
        {
            return (voters, cluster);
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
        let later = cluster_state::read(self.fleet).await;
        (guard::voters(hosts, &later.by_node(), max_lag_slots, cluster.chosen_slot()), later)
    }

    /// Builds the error for when the quorum guard rejects stopping or removing `nodes`.
    fn quorum_error(&self, headline: &str, rejection: String, nodes: &BTreeSet<u32>) -> Error {
        let is_up = self.plan.goal == Goal::Inventory && self.plan.change.is_none();
        let wait = "run the command again once the other nodes have caught up; `paxosctl status` \
                    shows their state";
        let hint = if is_up && nodes.len() > 1 {
            // `up` stops several nodes at once only if they have lost files, so waiting does not
            // help.
            "node files are missing on these hosts. Repair them one at a time with \
             `paxosctl up -n NODE`. Only if that is also rejected, run `paxosctl stop --all`, then \
             `paxosctl up`"
                .to_owned()
        } else if is_up {
            format!("{wait}. If all nodes are in a crash loop, run `paxosctl stop --all` first")
        } else {
            wait.to_owned()
        };
        let error = Error::new(Kind::Guard, headline).because(rejection).hint(hint);
        match nodes.first().and_then(|id| self.inventory.host_by_id(*id)) {
            Some(host) if nodes.len() == 1 => error.on(&*host.name),
            _ => error,
        }
    }

    pub(crate) fn is_participant(&self, id: u32) -> bool {
        self.plan.hosts.iter().any(|host| host.id == id && !host.is_excluded)
    }

    /// Runs a step concurrently on all its hosts.
    pub(crate) async fn on_each(
        &self,
        hosts: &[&HostPlan],
        work: impl AsyncFn(&Run<'_>, &Member, &HostPlan) -> Result<()>,
    ) -> Result<()> {
        let plan_of = |id: u32| hosts.iter().find(|host| host.id == id);
        let work = async |member: Member| {
            let plan = plan_of(member.host.id).expect("the plan contains every selected host");
            work(self, &member, plan).await
        };
        let (done, errors) = self.fleet.gather_from(|host| plan_of(host.id).is_some(), work).await;
        self.completed_steps.fetch_add(done.len(), Ordering::SeqCst);
        Error::merge(errors)
    }

    /// Runs a step for each of its hosts in sequence. Use this for steps that need no connection to
    /// those hosts.
    pub(crate) async fn one_by_one(
        &self,
        hosts: &[&HostPlan],
        work: impl AsyncFn(&Run<'_>, &HostPlan) -> Result<()>,
    ) -> Result<()> {
        for plan in hosts {
            work(self, plan).await?;
            self.completed_steps.fetch_add(1, Ordering::SeqCst);
        }
        Ok(())
    }

    pub(crate) fn steps_done(&self) -> usize {
        self.completed_steps.load(Ordering::SeqCst)
    }
}
