//! Combines the samples of all nodes into one view of the cluster, and evaluates each node.

use std::collections::{BTreeMap, BTreeSet};

use api::format::used_percent;
use api::status::{self, Configuration, LAG_SLOTS_MAX, Member, NodeStatus, Peer, Role};

use super::backups::Backups;
use super::findings;
use super::problem::Problem;
use super::{Expectations, Leader, Row, State, most_common};
use crate::sample::{Failure, Sample, Target};

pub(super) struct View<'a> {
    pub(super) expectations: &'a Expectations,
    pub(super) samples: &'a [Sample],
    /// The statuses that could be read, at most one for each node.
    pub(super) statuses: Vec<&'a NodeStatus>,
    pub(super) configuration: Configuration,
    /// The node that claims to be the leader. If several do, the one with the highest ballot.
    pub(super) leader: Option<&'a NodeStatus>,
    /// The ids of the healthy voters whose status could be read.
    pub(super) healthy: BTreeSet<u32>,
    /// The ids of the members whose data directory is stale. See [`status::stale_members`].
    pub(super) stale_disks: BTreeSet<u32>,
    pub(super) quorum: usize,
    /// Maximum lag of a healthy node, in slots.
    lag_slots_max: u64,
    /// The version and the build that most nodes run.
    pub(super) version: Option<String>,
}

impl<'a> View<'a> {
    /// Derives the configuration, the leader and the healthy voters from the statuses that were read.
    pub(super) fn new(samples: &'a [Sample], expectations: &'a Expectations) -> View<'a> {
        let readings = samples.iter().filter_map(|sample| sample.outcome.as_ref().ok());
        let statuses: Vec<&NodeStatus> = readings.map(|reading| &reading.status).collect();
        let configuration = status::newest_configuration(statuses.iter().copied());
        let leader = status::leader(statuses.iter().copied());
        let mut view = View {
            expectations,
            samples,
            configuration: configuration.cloned().unwrap_or_default(),
            leader,
            healthy: BTreeSet::new(),
            stale_disks: status::stale_members(statuses.iter().copied()),
            quorum: 0,
            lag_slots_max: match expectations.max_lag_slots {
                0 => LAG_SLOTS_MAX,
                slots => slots,
            },
            version: most_common(statuses.iter().map(|status| status.version_and_build())),
            statuses,
        };
        view.quorum = view.configuration.voters().count() / 2 + 1;
        let voters = view.statuses.iter().filter(|status| view.configuration.is_voter(status.id));
        let healthy = voters.filter(|status| view.unhealthy_reason(status).is_none());
        view.healthy = healthy.map(|status| status.id).collect();
        view
    }

    /// Returns the voters that are unhealthy, or whose status could not be read.
    pub(super) fn failing_voters(&self) -> impl Iterator<Item = &Member> {
        self.configuration.voters().filter(|voter| !self.healthy.contains(&voter.id))
    }

    /// Returns the number of voters whose status was read, healthy or not.
    pub(super) fn readable_voter_count(&self) -> usize {
        self.statuses.iter().filter(|status| self.configuration.is_voter(status.id)).count()
    }

    /// Returns the status of each member whose status could be read.
    pub(super) fn members(&self) -> impl Iterator<Item = &'a NodeStatus> + Clone {
        self.statuses.iter().copied().filter(|status| self.is_member(status.id))
    }

    pub(super) fn lowest_limit_bytes(&self) -> Option<u64> {
        self.members().map(|status| status.store_limit_bytes).filter(|bytes| *bytes > 0).min()
    }

    /// Returns the findings for all members and the leader.
    pub(super) fn findings(&self) -> Vec<Problem> {
        let members = self.members();
        let mut found: Vec<Problem> = members.clone().flat_map(findings::check_node).collect();
        // Any node may report that a write was rejected for lack of memory, but we attribute the
        // rejection to the node with the lowest memory limit.
        let rejected_ago_ms =
            members.clone().filter_map(|status| status.rejected_write_ago_ms).min();
        let lowest_limit = self.lowest_limit_bytes();
        found.extend(findings::check_memory(members.clone(), |status| {
            rejected_ago_ms.filter(|_| Some(status.store_limit_bytes) == lowest_limit)
        }));
        if let Some(leader) = self.leader {
            found.extend(findings::check_read_only(leader, &Vec::from_iter(members.clone())));
            let is_healthy_follower =
                |s: &&NodeStatus| s.id != leader.id && self.healthy.contains(&s.id);
            found.extend(findings::check_slow_leader(
                leader,
                &members.filter(is_healthy_follower).collect::<Vec<_>>(),
            ));
        }
        found.extend(Backups::from_statuses(&self.statuses).iter().flat_map(Backups::findings));
        found
    }

    /// Returns why this node is unhealthy, or `None` if it is healthy.
    pub(super) fn unhealthy_reason(&self, status: &NodeStatus) -> Option<String> {
        if self.stale_disks.contains(&status.id) {
            return Some("is rejected because its data directory is stale".to_owned());
        }
        if let Some(finding) = findings::first_unreliable(status) {
            return Some(finding.cause.to_string());
        }
        if let Err(reason) = status.readiness(self.lag_slots_max) {
            return Some(reason);
        }
        if !status.listens_elsewhere.is_empty() {
            return Some("is not listening on its address in the cluster configuration".to_owned());
        }
        if let (Some(followed), Some(leader)) = (status.leader, self.leader)
            && followed != leader.id
        {
            let [followed, leader] = [followed, leader.id].map(|id| self.configuration.name_of(id));
            return Some(format!("follows {followed}, but the leader is {leader}"));
        }
        let lag_slots = self.leader?.lag_of(status.id)?.lag_slots;
        (lag_slots > self.lag_slots_max)
            .then(|| status::too_far_behind(lag_slots, self.lag_slots_max))
    }

    /// Returns the leader if a quorum follows it. Any one of these observations is sufficient:
    /// * A quorum of voters, including the leader, reported that they are healthy.
    /// * The leader itself reports that it is connected to enough voters.
    /// * The leader could not be read, but enough followers report that they follow it.
    pub(super) fn acknowledged_leader(&self) -> Option<Leader> {
        let Some(leader) = self.leader else { return self.infer_leader_from_followers() };
        let has_healthy_quorum =
            self.healthy.contains(&leader.id) && self.healthy.len() >= self.quorum;
        let is_connected_voter =
            |peer: &&Peer| peer.connected && self.configuration.is_voter(peer.id);
        let voters_reached = 1 + leader.peers.iter().filter(is_connected_voter).count();
        let reports_quorum = leader.serves(self.lag_slots_max) && voters_reached >= self.quorum;
        (has_healthy_quorum || reports_quorum).then(|| self.describe_leader(leader.id, leader))
    }

    /// Infers the leader from its followers' statuses when the leader's own status could not be
    /// read. Returns `None` unless the leader and its healthy followers form a quorum.
    fn infer_leader_from_followers(&self) -> Option<Leader> {
        let mut followers: BTreeMap<u32, Vec<&NodeStatus>> = BTreeMap::new();
        for status in self.statuses.iter().filter(|status| self.healthy.contains(&status.id)) {
            followers.entry(status.leader?).or_default().push(status);
        }
        let (id, followers) = followers.into_iter().max_by_key(|(_, followers)| followers.len())?;
        let was_read = self.statuses.iter().any(|status| status.id == id);
        let follower = followers.iter().max_by_key(|status| status.ballot)?;
        (!was_read && followers.len() + 1 >= self.quorum)
            .then(|| self.describe_leader(id, follower))
    }

    /// Returns whether the nodes whose status could not be read might form a quorum that serves
    /// requests.
    ///
    /// An unreachable node may still be running if a peer is connected to it, or if no status could
    /// be read at all (the problem may then be on this machine).
    pub(super) fn unread_nodes_may_serve(&self) -> bool {
        let samples = self.samples;
        let may_serve = |id: u32| {
            let sample = samples.iter().find(|sample| sample.target.id == id);
            match sample.map(|sample| &sample.outcome) {
                // Count a healthy follower only if its leader's status could not be read. If the
                // leader's status was read, we already know whether the leader is serving requests.
                Some(Ok(reading)) => {
                    let leader = reading.status.leader;
                    self.healthy.contains(&id)
                        && !self.statuses.iter().any(|status| Some(status.id) == leader)
                }
                Some(Err(
                    Failure::Stopped(_)
                    | Failure::StoppedByOperator
                    | Failure::NotInstalled
                    | Failure::Loading(_)
                    | Failure::Crashing(_),
                )) => false,
                Some(Err(Failure::ConnectionRefused(_))) => self.connection_to(id).is_some(),
                Some(Err(
                    Failure::Unreachable(_) | Failure::Unexpected(_) | Failure::Frozen(_),
                ))
                | None => self.statuses.is_empty() || self.connection_to(id).is_some(),
                Some(Err(
                    Failure::NoResponse(_)
                    | Failure::LoginFailed(_)
                    | Failure::Forbidden(_)
                    | Failure::NotChecked(_),
                )) => true,
            }
        };
        // Take the voters from the configuration, falling back to the inventory and then to all
        // nodes.
        let mut voters: BTreeSet<u32> = self.configuration.voters().map(|voter| voter.id).collect();
        if voters.is_empty() {
            voters.clone_from(&self.expectations.voters);
        }
        if voters.is_empty() {
            voters = samples.iter().map(|sample| sample.target.id).collect();
        }
        let quorum = voters.len() / 2 + 1;
        voters.into_iter().filter(|id| may_serve(*id)).count() >= quorum
    }

    /// Returns whether this member is known to be running even though its status could not be read.
    pub(super) fn is_alive_but_unread(&self, sample: &Sample) -> bool {
        let id = sample.target.id;
        self.is_member(id)
            && match &sample.outcome {
                Ok(_)
                | Err(
                    Failure::Stopped(_)
                    | Failure::StoppedByOperator
                    | Failure::Unexpected(_)
                    | Failure::Frozen(_),
                ) => false,
                Err(Failure::Forbidden(_)) => true,
                Err(_) => self.connection_to(id).is_some(),
            }
    }

    /// Returns the lag of the slowest follower, or `None` if the lag of any follower is unknown.
    pub(super) fn largest_lag_slots(&self) -> Option<u64> {
        let Some(leader) = self.leader else {
            // The leader passes this number on to its followers.
            return self.members().filter_map(|status| status.largest_lag_slots).max();
        };
        let followers = self.configuration.members.iter().filter(|member| member.id != leader.id);
        let mut largest = 0;
        for follower in followers {
            largest = largest.max(leader.lag_of(follower.id)?.lag_slots);
        }
        Some(largest)
    }

    /// Returns a node's row in the status table. If its status could not be read, the row shows the
    /// failure and what the leader knows about the node.
    pub(super) fn row(&self, sample: &Sample) -> Row {
        let Target { node, id, host, .. } = &sample.target;
        let connection = self.connection_to(*id);
        let lag = self.leader.and_then(|leader| leader.lag_of(*id));
        let base = Row {
            node: node.clone(),
            id: *id,
            host: host.clone(),
            rtt_us: self.leader.and(connection).and_then(|peer| peer.rtt_us),
            lag_slots: lag.map(|peer| peer.lag_slots),
            lag_ms: lag.map(|peer| peer.lag_ms),
            ..Row::default()
        };
        match &sample.outcome {
            Err(failure)
                if !self.is_member(*id)
                    && !matches!(failure, Failure::Unexpected(_) | Failure::Loading(_)) =>
            {
                Row { state: State::NonMember, ..base }
            }
            Err(failure) => {
                let state = match failure {
                    Failure::Unexpected(_) => State::Unexpected,
                    Failure::Loading(_) => State::Loading,
                    Failure::Crashing(_) => State::Crashing,
                    Failure::Stopped(_) | Failure::StoppedByOperator | Failure::NotInstalled => {
                        State::Down
                    }
                    Failure::Frozen(_) => State::NoResponse,
                    Failure::Forbidden(_) | Failure::LoginFailed(_) | Failure::NotChecked(_) => {
                        State::Unreadable
                    }
                    _ if connection.is_some() => State::Unreadable,
                    Failure::NoResponse(_) => State::NoResponse,
                    Failure::Unreachable(_) => State::Unreachable,
                    Failure::ConnectionRefused(_) => State::Down,
                };
                let is_stopped = *failure == Failure::StoppedByOperator;
                Row { state, reason: Some(failure.to_string()), is_stopped, ..base }
            }
            Ok(reading) => {
                let status = &reading.status;
                Row {
                    state: self.state(status),
                    reason: self.unhealthy_reason(status),
                    ballot: Some(status.ballot),
                    chosen_slot: Some(status.chosen_slot.to_string()),
                    applied_slot: Some(status.applied_slot.to_string()),
                    sync_p99_us: status.sync_p99_us,
                    disk_used_percent: used_percent(
                        status.disk_free_bytes,
                        status.disk_total_bytes,
                    ),
                    version: Some(status.version_and_build()),
                    version_drift: self.has_version_drift(status),
                    via: Some(reading.via),
                    ..base
                }
            }
        }
    }

    /// Returns the leader's open peer connection to this node. If the leader's status could not be
    /// read, returns an open connection from any other node instead.
    pub(super) fn connection_to(&self, id: u32) -> Option<&Peer> {
        let is_source =
            |status: &&'a NodeStatus| self.leader.is_none_or(|leader| leader.id == status.id);
        let mut connections =
            self.statuses.iter().filter(|status| is_source(status)).flat_map(|s| &s.peers);
        connections.find(|peer| peer.id == id && peer.connected)
    }

    /// Returns whether the node is a member. If no node reports the members, returns true for every
    /// node.
    pub(super) fn is_member(&self, id: u32) -> bool {
        self.configuration.members.is_empty() || self.configuration.member(id).is_some()
    }

    /// Returns whether the node runs a different version or build than most nodes.
    fn has_version_drift(&self, status: &NodeStatus) -> bool {
        let version = most_common(self.statuses.iter().map(|other| &other.version));
        let build = most_common(self.statuses.iter().map(|other| &other.build));
        version.is_some_and(|version| version != status.version)
            || build.is_some_and(|build| build != status.build)
    }

    fn state(&self, status: &NodeStatus) -> State {
        match status.role {
            _ if !self.is_member(status.id) => State::NonMember,
            Role::Leader => State::Leader,
            Role::Follower => State::Follower,
            Role::Candidate => State::Candidate,
            Role::Learner => State::Learner,
        }
    }

    fn describe_leader(&self, id: u32, reported_by: &NodeStatus) -> Leader {
        Leader {
            id,
            name: self.configuration.name_of(id),
            ballot: reported_by.ballot,
            for_ms: reported_by.leader_for_ms.unwrap_or(0),
        }
    }
}
