//! Experiments inject a single fault into a healthy cluster and check that it reacts as expected
//! within a time limit.
//!
//! A node that can reach a quorum must become leader, clients must get replies, and leadership must
//! not flap. Once the fault is healed, all nodes must catch up.
//!
//! The experiments that cut links simulate partial partitions that stall other consensus protocols,
//! as described in the Omni-Paxos paper (EuroSys '23). The `paxos` crate tests the same cases with
//! scripts and in its `liveness` test.

use std::collections::BTreeSet;

use bytes::Bytes;
use config::Election;
use node::consensus::marker::MARKER_WITHIN_US;
use paxos::{Change, Configuration, NodeId};
use workload::history::{Action, Outcome};

use super::chance::Chance;
use super::changes::join;
use super::corruption::{CorruptionKind, HEADER_BYTES, files};
use super::coverage::Rare;
use super::plan::Fault;
use super::simulation::Simulation;
use super::{MS, SECOND};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Experiment {
    /// The leader's disk is slow. An fsync may take a second or two.
    SlowLeader,
    /// The leader's disk is full, the others have space.
    FullLeader,
    /// All disks become full at the same time, under load.
    FullDisks,
    /// The leader is told to stop.
    StopLeader,
    /// One node stays connected to all others. All links between the other nodes are cut.
    QuorumLoss,
    /// Like `QuorumLoss`, but the log of the node that stays connected is behind.
    ConstrainedElection,
    /// Each voter stays connected only to the voters with the next lower and the next higher id.
    Chained,
    /// No node receives messages from the leader. With `DeafLeader`, the leader receives no
    /// messages.
    MuteLeader,
    DeafLeader,
    /// A follower's disks are replaced by a stale copy.
    StaleDisk,
    /// A follower loses its disk, and a new node replaces it.
    LostDisk,
    /// Old records are corrupted on all voters but one, and then all nodes lose power.
    CorruptMajority,
}

const EXPERIMENTS: [Experiment; 12] = [
    Experiment::SlowLeader,
    Experiment::FullLeader,
    Experiment::FullDisks,
    Experiment::StopLeader,
    Experiment::QuorumLoss,
    Experiment::ConstrainedElection,
    Experiment::Chained,
    Experiment::MuteLeader,
    Experiment::DeafLeader,
    Experiment::StaleDisk,
    Experiment::LostDisk,
    Experiment::CorruptMajority,
];

/// Time to wait before an experiment, so that heartbeats tell every node that the others have
/// caught up.
const WARM_UP_US: u64 = 100 * MS;
/// Maximum time until a node that can reach a quorum becomes the leader. This allows for the 3 s
/// that a leader with a quorum waits before it transfers leadership to a better-connected node.
const LEADER_WITHIN_US: u64 = 8 * SECOND;
/// Maximum time until the clients have used up the remaining disk space.
const FULL_WITHIN_US: u64 = 3 * SECOND;
/// The smallest journal segment size that a node's settings allow.
const SEGMENT_BYTES_MIN: u64 = 64 << 10;
/// Maximum time until a client gets a reply.
const REPLY_TIMEOUT_US: u64 = 20 * SECOND;
/// While an experiment waits for its first successful reply, clients switch to another node after
/// this timeout.
const CLIENT_TIMEOUT_US: u64 = 300 * MS;
/// Time allowed for elections after a fault. There can be several, because two nodes may start one
/// at the same time. After this time, the leader must not change.
const SETTLED_WITHIN_US: u64 = 1_500 * MS;
const STEADY_US: u64 = 500 * MS;
/// Maximum time until a node has reported its durable promise and last slot to its peers.
const REPORTED_WITHIN_US: u64 = 1_200 * MS;
/// Maximum time until a configuration change is chosen. The experiment repeats its request to the
/// leader until the change is chosen or this time has elapsed. On a slow link, a new member needs
/// most of this time to catch up, because the simulator's small chunk size allows only a few slots
/// per round trip.
const CHANGED_WITHIN_US: u64 = 30 * SECOND;
const RETRY_INTERVAL_US: u64 = 50 * MS;
/// Maximum time until a leader that was told to stop has stopped.
const STOPPED_WITHIN_US: u64 = 3 * SECOND;

impl Simulation {
    /// Runs one of the experiments, if every voter is up and healthy.
    pub(super) fn run_experiment(&mut self) {
        let experiment = *Chance::new(self.seed ^ 0x7417).pick(&EXPERIMENTS);
        let newest = self.checker.configuration().clone();
        let voters: Vec<NodeId> = newest.voters().collect();
        let all_up = voters.iter().all(|voter| self.process(*voter).is_some());
        let leads_by_ballot = self.plan.behaviour.election == Election::Ballot;
        if self.has_violation() || self.omissions.omits("experiment") || !leads_by_ballot {
            return;
        }
        // Skip the experiment if there is not exactly one leader, or if a voter is down. Also skip it
        // with fewer than three voters, because such a cluster does not survive a fault.
        let [(leader, _)] = self.leaders()[..] else { return };
        if !all_up || voters.len() < 3 {
            return;
        }
        let others: Vec<NodeId> = voters.iter().copied().filter(|node| *node != leader).collect();
        let hub = *self.chance.pick(&others);
        self.trace(|| format!("---- experiment: {experiment:?}, leader {leader}, hub {hub}"));
        self.clients_enabled = true;
        for client in 0..self.clients.all.len() {
            self.act(client);
        }
        self.run_for(WARM_UP_US);
        self.begin(experiment, leader, hub);
        match experiment {
            Experiment::FullLeader if !self.becomes_full(leader) => {}
            Experiment::SlowLeader | Experiment::FullLeader => {
                self.expect_other_leader(experiment, &others);
            }
            Experiment::FullDisks => self.expect_deletion(&voters),
            Experiment::StopLeader => self.expect_stop(leader, &others),
            Experiment::StaleDisk => self.expect_rejection(hub),
            Experiment::LostDisk => self.expect_replacement(hub),
            Experiment::CorruptMajority => self.expect_other_leader(experiment, &voters),
            Experiment::QuorumLoss
            | Experiment::ConstrainedElection
            | Experiment::Chained
            | Experiment::MuteLeader
            | Experiment::DeafLeader => {
                // In some experiments no node reaches a quorum, for example with six nodes in the experiment
                // `Chained`. Then no leader is expected.
                let able = self.quorum_connected(&voters);
                if !able.is_empty() {
                    self.expect_other_leader(experiment, &able);
                    self.expect_steady(experiment);
                }
            }
        }
        self.await_starts();
        self.end(experiment);
    }

    pub(super) fn run_for(&mut self, us: u64) {
        let end_us = self.time_us + us;
        self.run_while(|simulation| simulation.time_us < end_us);
    }

    /// Returns true if the leader's disk becomes full in time. With few writes, the existing
    /// journal segments may have enough space, and the disk does not become full.
    fn becomes_full(&mut self, leader: NodeId) -> bool {
        let is_full = |simulation: &Simulation| {
            simulation.process(leader).is_some_and(|process| process.state.is_full())
        };
        let end_us = self.time_us + FULL_WITHIN_US;
        self.run_while(|simulation| simulation.time_us < end_us && !is_full(simulation));
        is_full(self)
    }

    fn begin(&mut self, experiment: Experiment, leader: NodeId, hub: NodeId) {
        let voters: Vec<NodeId> = self.checker.configuration().voters().collect();
        let ids = self.ids();
        let links = ids.iter().flat_map(|a| ids.iter().map(|b| (*a, *b)));
        let links = links.filter(|(a, b)| a != b);
        match experiment {
            Experiment::SlowLeader => {
                let machine = self.machines.get_mut(&leader).expect("the machine exists");
                machine.slow_until_us = u64::MAX;
            }
            Experiment::FullLeader => self.fill_disk(leader),
            Experiment::FullDisks => voters.iter().for_each(|voter| self.fill_disk(*voter)),
            Experiment::StopLeader => self.stop(leader),
            Experiment::StaleDisk => self.back_up(hub),
            Experiment::LostDisk => self.lose_disk(hub),
            Experiment::CorruptMajority => self.corrupt_all_but(hub, &voters),
            Experiment::QuorumLoss => self.cut_links(Fault::QuorumLoss, hub),
            Experiment::ConstrainedElection => {
                self.cut.extend([(hub, leader), (leader, hub)]);
                self.run_for(WARM_UP_US);
                self.cut_links(Fault::QuorumLoss, hub);
                // Reconnect `hub` to all nodes, including the old leader.
                self.cut.retain(|(a, b)| *a != hub && *b != hub);
            }
            Experiment::Chained => {
                let position = |node: NodeId| voters.iter().position(|voter| *voter == node);
                let is_far = |(a, b): &(NodeId, NodeId)| {
                    position(*a).zip(position(*b)).is_none_or(|(a, b)| a.abs_diff(b) > 1)
                };
                self.cut.extend(links.filter(is_far));
            }
            Experiment::MuteLeader => self.cut.extend(links.filter(|(from, _)| *from == leader)),
            Experiment::DeafLeader => self.cut.extend(links.filter(|(_, to)| *to == leader)),
        }
    }

    /// Corrupts files on all voters except `intact`. Only bytes that have been on disk for a while
    /// are affected, so every node must still be able to start.
    fn corrupt_all_but(&mut self, intact: NodeId, voters: &[NodeId]) {
        let victims = voters.iter().filter(|voter| **voter != intact);
        let older = Vec::from_iter(victims.map(|id| self.machines[id].after_power_cut()));
        self.run_for(2 * MARKER_WITHIN_US);
        for node in voters {
            self.power_cut(*node);
        }
        for copy in older {
            let Some(corruption) = self.draw_corruption(copy.id, &copy) else { continue };
            let is_in_newest =
                files(&self.machines[&copy.id].journal).last() == Some(&corruption.file);
            let is_in_group =
                corruption.kind == CorruptionKind::FlippedBit && corruption.offset >= HEADER_BYTES;
            if !is_in_newest || is_in_group {
                self.inject_corruption(copy.id, &corruption);
            }
        }
    }

    /// Limits the journal's disk to the space that it uses now.
    fn fill_disk(&self, node: NodeId) {
        let disk = &self.machines[&node].journal;
        disk.set_capacity(Some(disk.used_bytes()));
    }

    /// Returns the voters that have working links, in both directions, to a quorum. If some voters
    /// are connected to every other voter, returns only those.
    fn quorum_connected(&self, voters: &[NodeId]) -> Vec<NodeId> {
        let reaches = |a: NodeId, b: NodeId| {
            a == b || !self.cut.contains(&(a, b)) && !self.cut.contains(&(b, a))
        };
        let quorum = voters.len() / 2 + 1;
        let reached = |a: &NodeId| voters.iter().filter(|b| reaches(*a, **b)).count();
        let needed =
            if voters.iter().any(|a| reached(a) == voters.len()) { voters.len() } else { quorum };
        voters.iter().copied().filter(|a| reached(a) >= needed).collect()
    }

    /// Expects a node in `able` to become leader and get a slot chosen, and a client to get a
    /// reply.
    fn expect_other_leader(&mut self, experiment: Experiment, able: &[NodeId]) {
        let able: BTreeSet<NodeId> = able.iter().copied().collect();
        let newest = |simulation: &Simulation| {
            simulation.leaders().into_iter().max_by_key(|(_, ballot)| *ballot)
        };
        let leads = |simulation: &Simulation| {
            newest(simulation).is_some_and(|(leader, _)| able.contains(&leader))
        };
        let text = format!("{experiment:?}: no node that reaches a quorum became leader");
        self.expect_within(LEADER_WITHIN_US, &text, leads);
        self.expect_replies(experiment);
        self.coverage.count(experiment.rare());
    }

    fn expect_replies(&mut self, experiment: Experiment) {
        let chosen = self.checker.first_unchosen();
        let acknowledged = self.clients.acknowledged_count;
        let has_reply = |simulation: &Simulation| {
            simulation.checker.first_unchosen() > chosen
                && simulation.clients.acknowledged_count > acknowledged
        };
        // A node without a link to the leader may keep its clients waiting for longer than the
        // experiment lasts, so the clients try other nodes.
        let end_us = self.time_us + REPLY_TIMEOUT_US;
        while !self.has_violation() && !has_reply(self) {
            if self.time_us > end_us {
                return self.fail_with_state(&format!("{experiment:?}: no client got a reply"));
            }
            let try_us = self.time_us + CLIENT_TIMEOUT_US;
            self.run_while(|simulation| simulation.time_us < try_us && !has_reply(simulation));
            if !has_reply(self) {
                (0..self.clients.all.len()).for_each(|client| self.abandon_requests(client));
            }
        }
    }

    /// Expects that a deletion succeeds although all disks are full and other writes were in
    /// flight. No operator frees up space.
    fn expect_deletion(&mut self, voters: &[NodeId]) {
        let plan = &self.plan;
        let command_bytes = plan.value_bytes + if plan.types.is_some() { 1_000 } else { 100 };
        let in_flight_bytes = u64::from(plan.clients) * plan.pipeline * command_bytes;
        // A node keeps a reserve of disk space to use when its disk is full. Skip the experiment if
        // this reserve is too small for the writes in flight plus the deletions. That happens only
        // with very small journal segments, which a real node's settings do not allow.
        if in_flight_bytes > plan.options.segment_bytes / 4
            || plan.options.segment_bytes < SEGMENT_BYTES_MIN
            || !voters.iter().all(|voter| self.becomes_full(*voter))
        {
            return;
        }
        let key = Bytes::from_static(b"register0");
        let from = self.clients.history.len();
        let is_done = |simulation: &Simulation| {
            let asked = &simulation.clients.history[from..];
            asked.iter().any(|operation| {
                operation.action == Action::Del && matches!(operation.outcome, Outcome::Ok(_))
            })
        };
        self.clients_enabled = false;
        // Abandon the client's pending requests. A node that has missed a write and has a full disk
        // may otherwise keep the client waiting until after the experiment ends.
        self.abandon_requests(0);
        let end_us = self.time_us + REPLY_TIMEOUT_US;
        while !self.has_violation() && !is_done(self) {
            if self.time_us > end_us {
                return self
                    .checker
                    .fail("no deletion succeeded while all disks were full".to_owned());
            }
            if !self.clients.waits(0) {
                self.ask_leader(&key, Action::Del);
            }
            self.run_for(RETRY_INTERVAL_US);
        }
        self.coverage.count(Rare::ExperimentFullDisks);
    }

    /// Expects the leader not to change.
    fn expect_steady(&mut self, experiment: Experiment) {
        self.run_for(SETTLED_WITHIN_US);
        let before = self.leaders();
        self.run_for(STEADY_US);
        let later = self.leaders();
        let highest =
            |leaders: &[(NodeId, paxos::Ballot)]| leaders.iter().map(|(_, ballot)| *ballot).max();
        if !self.has_violation() && highest(&before) != highest(&later) {
            self.checker.fail(format!(
                "{experiment:?}: the leader keeps changing: {before:?}, now {later:?}"
            ));
        }
    }

    /// Makes the node lose its newest records while it can reach all its peers. `fencing.rs` checks
    /// the result.
    fn expect_rejection(&mut self, node: NodeId) {
        self.run_for(REPORTED_WITHIN_US);
        let before = self.coverage.of(Rare::Fenced);
        self.make_stale(node);
        self.start(node);
        self.await_starts();
        self.coverage.add(Rare::ExperimentStaleDisk, self.coverage.of(Rare::Fenced) - before);
        // The fencing check may have stopped the node to restore its up-to-date data directory, so
        // start it again.
        self.start(node);
    }

    /// Expects that a newly formatted node joins, catches up, and votes in place of the lost node.
    fn expect_replacement(&mut self, lost: NodeId) {
        // Skip the check if the node's disk still exists. The simulator does not delete the disk if
        // too many other nodes have already lost data.
        if !self.lost_data.contains(&lost) || self.process(lost).is_some() {
            return;
        }
        let new = self.add_machine();
        self.expect_change(&join(new, Some(lost)), |members| members.contains(new));
        let replace = Change::Replace { old: lost, new };
        self.expect_change(&replace, |members| members.is_voter(new) && !members.contains(lost));
        self.expect_replies(Experiment::LostDisk);
        self.coverage.count(Rare::ExperimentLostDisk);
    }

    pub(super) fn expect_change(
        &mut self,
        change: &Change,
        is_done: impl Fn(&Configuration) -> bool,
    ) {
        let end_us = self.time_us + CHANGED_WITHIN_US;
        while !self.has_violation() && !is_done(self.checker.configuration()) {
            if self.time_us > end_us {
                return self.checker.fail(format!("no leader accepted {change:?}"));
            }
            if let Some((leader, _)) = self.leaders().last().copied() {
                self.request_change(leader, change);
            }
            self.run_for(RETRY_INTERVAL_US);
        }
    }

    /// The leader was told to stop. Expects its process to exit only after another node has become
    /// leader. The simulator restarts the process later.
    fn expect_stop(&mut self, leader: NodeId, others: &[NodeId]) {
        let nonce = self.machines[&leader].nonce();
        let end_us = self.time_us + STOPPED_WITHIN_US;
        self.run_while(|simulation| {
            simulation.time_us < end_us && simulation.machines[&leader].nonce() == nonce
        });
        if self.has_violation() {
            return;
        }
        if self.machines[&leader].nonce() == nonce {
            return self.checker.fail(format!("{leader} was told to stop, but is still running"));
        }
        let has_successor = self.leaders().iter().any(|(successor, _)| others.contains(successor));
        // A configuration change that was under way may have left this node as the only voter.
        let is_alone = self.checker.configuration().voters().eq([leader]);
        match (has_successor, is_alone) {
            (true, _) => self.coverage.count(Rare::ExperimentStopLeader),
            (false, true) => {}
            (false, false) => {
                self.checker
                    .fail(format!("{leader} stopped before another node became the leader"));
            }
        }
    }

    /// Heals the fault and expects the cluster to recover.
    fn end(&mut self, experiment: Experiment) {
        if self.has_violation() {
            return;
        }
        self.cut.clear();
        for id in self.ids() {
            self.restore_space(id);
            self.restore_speed(id);
        }
        self.clients_enabled = false;
        let text = format!("{experiment:?}: the cluster has not recovered");
        self.expect(&text, Simulation::is_settled);
    }
}

impl Experiment {
    fn rare(self) -> Rare {
        match self {
            Experiment::SlowLeader => Rare::ExperimentSlowLeader,
            Experiment::FullLeader => Rare::ExperimentFullLeader,
            Experiment::FullDisks => Rare::ExperimentFullDisks,
            Experiment::StopLeader => Rare::ExperimentStopLeader,
            Experiment::QuorumLoss => Rare::ExperimentQuorumLoss,
            Experiment::ConstrainedElection => Rare::ExperimentConstrainedElection,
            Experiment::Chained => Rare::ExperimentChained,
            Experiment::MuteLeader => Rare::ExperimentMuteLeader,
            Experiment::DeafLeader => Rare::ExperimentDeafLeader,
            Experiment::StaleDisk => Rare::ExperimentStaleDisk,
            Experiment::LostDisk => Rare::ExperimentLostDisk,
            Experiment::CorruptMajority => Rare::ExperimentCorruptMajority,
        }
    }
}
