//! Finds the problems that only show when the statuses of several nodes are compared.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use api::messages::{Command, Verb, message};
use api::status::{Ballot, MemberRole, NodeStatus, RejectedPeer, Role, writers_slowed};
use api::users;

use super::Row;
use super::findings;
use super::membership::{self, ListedHost};
use super::problem::{Problem, Relation, Severity};
use super::view::View;
use crate::sample::Failure;

impl View<'_> {
    /// Returns the problems of the nodes whose status was read, and of the cluster as a whole.
    pub(super) fn cluster_problems(&self, rows: &[Row]) -> Vec<Problem> {
        let mut problems = self.contradictions();
        problems.extend(self.unrecoverable_slots().map(|slots| self.lost_slots_problem(slots)));
        problems.extend(self.merge_lost_majority(self.findings()));
        let stale_names = self.stale_disks.iter().map(|id| self.configuration.name_of(*id));
        problems.extend(stale_names.map(|name| stale_disk_problem(&name)));
        problems.extend(self.rejections());
        problems.extend(self.members().filter_map(|status| self.unhealthy_node(status)));
        problems.extend(self.leader.and_then(throttling));
        if self.leader.is_some_and(NodeStatus::needs_first_user) {
            problems
                .push(Problem::new(Severity::Warning, users::NO_USERS).advise(users::add_one()));
        }
        problems.extend(self.version_drift(rows));
        problems.extend(self.store_version_problems());
        problems.extend(self.unfinished_upgrade());
        problems.extend(self.membership_problems(rows));
        problems.extend(self.two_leaders());
        problems
    }

    /// If so many voters have lost their data directory that the rest are not a quorum, replaces
    /// their `findings` with a single problem. None of them can be rebuilt, and their memory may
    /// hold the last copy of the data.
    fn merge_lost_majority(&self, mut findings: Vec<Problem>) -> Vec<Problem> {
        let is_lost_voter =
            |it: &&NodeStatus| it.has_lost_data && self.configuration.is_voter(it.id);
        let lost = Vec::from_iter(self.members().filter(is_lost_voter));
        if lost.is_empty() || self.configuration.voters().count() >= self.quorum + lost.len() {
            return findings;
        }
        let covered = Vec::from_iter(lost.iter().filter_map(|it| findings::first_unreliable(it)));
        findings.retain(|finding| !covered.contains(finding));
        let names = Vec::from_iter(lost.iter().map(|status| status.name.as_str())).join(", ");
        findings.push(Problem::blocker(
            format!(
                "the data directory is gone on {names}, so too few voters would survive a restart"
            ),
            "do not stop them yet. If the directories were only moved or unmounted, put them back. \
             Otherwise save the data now by running `paxosctl export redis://HOST` against an \
             empty Redis, and then see deploy/manual/recover.md",
        ));
        findings
    }

    /// Explains why a running member is unhealthy, unless a finding or a stale disk already does.
    fn unhealthy_node(&self, status: &NodeStatus) -> Option<Problem> {
        let (name, reason) = (&status.name, self.unhealthy_reason(status)?);
        if self.stale_disks.contains(&status.id) || findings::first_unreliable(status).is_some() {
            return None;
        }
        // A learner that has not caught up does not degrade the cluster.
        let is_voter = self.configuration.is_voter(status.id);
        let severity = if is_voter { Severity::Unreliable } else { Severity::Warning };
        let is_rejected = !status.rejected.is_empty()
            || self.leader.is_some_and(|leader| !leader.rejected.is_empty());
        let problem = if !status.listens_elsewhere.is_empty() {
            let addresses = status.listens_elsewhere.join("; ");
            Problem::new(severity, format!("{name} {reason} ({addresses})"))
                .advise(message!(Command::from(Verb::Up), " fixes this"))
        } else if status.isolation.is_some() && !is_rejected {
            Problem::new(severity, format!("{name} is running, but cannot reach any other node"))
                .related(Relation::NeedsLeader)
                .advise(message!(
                    "check its host's network and firewall. ",
                    Verb::Check.on(name),
                    " tests its connections"
                ))
        } else {
            Problem::new(severity, format!("{name} is unhealthy: {reason}"))
                .related(Relation::NeedsLeader)
        };
        Some(problem.about(name))
    }

    /// Returns the problem of a cluster that has no leader for no known reason.
    pub(super) fn unexplained_outage(&self) -> Problem {
        let reasons = self.members().filter_map(|status| {
            Some(format!("{}: {}", status.name, self.unhealthy_reason(status)?))
        });
        let cause =
            format!("no leader is serving requests ({})", Vec::from_iter(reasons).join("; "));
        Problem::new(Severity::Unreliable, cause).advise(message!(
            "an election takes a few seconds. If this persists, ",
            Command::from(Verb::Check),
            " tests the connections between the hosts"
        ))
    }

    /// Returns the slots that were lost to disk corruption and that no running node can supply.
    /// Returns `None` if the intact voters form a quorum, or if a node that lost slots can still
    /// fetch some of them from an intact node.
    fn unrecoverable_slots(&self) -> Option<RangeInclusive<u64>> {
        let intact = Vec::from_iter(self.members().filter(|status| status.lost_slots().is_none()));
        let fetchable_up_to = intact.iter().map(|status| status.chosen_slot).max().unwrap_or(0);
        let lost_ranges = Vec::from_iter(self.members().filter_map(NodeStatus::lost_slots));
        let intact_voters = intact.iter().filter(|it| self.configuration.is_voter(it.id)).count();
        if self.acknowledged_leader().is_some()
            || self.readable_voter_count() < self.quorum
            || intact_voters >= self.quorum
            || lost_ranges.iter().any(|slots| *slots.start() <= fetchable_up_to)
        {
            return None;
        }
        let first = lost_ranges.iter().map(|slots| *slots.start()).min()?;
        Some(first..=lost_ranges.iter().map(|slots| *slots.end()).max()?)
    }

    fn lost_slots_problem(&self, slots: RangeInclusive<u64>) -> Problem {
        let (first, last) = slots.into_inner();
        let cause = format!(
            "slots {first} to {last} were lost to disk corruption, and no running node has them"
        );
        let problem = Problem::new(Severity::RejectsWrites, cause);
        if self.readable_voter_count() < self.configuration.voters().count() {
            return problem.advise(
                "start the other nodes, which may have these slots. If they cannot start, see \
                 deploy/manual/recover.md",
            );
        }
        problem.advise(message!(
            "run ",
            Command::from(Verb::StopAll),
            ". Then `recover` merges what is left on all disks, and reports what is actually lost: \
             see deploy/manual/recover.md"
        ))
    }

    /// Returns one problem for each pair of members that are disconnected because one rejects the
    /// other.
    fn rejections(&self) -> Vec<Problem> {
        let mut problem_by_pair = BTreeMap::new();
        for status in &self.statuses {
            // A stale disk has its own problem.
            let rejections =
                status.rejected.iter().filter(|rejected| rejected.stale_disk.is_none());
            for RejectedPeer { name, why, .. } in rejections {
                let reporter = &status.name;
                let cause = format!("{reporter} and {name} are not connected: {why}");
                problem_by_pair
                    .entry((reporter.min(name), reporter.max(name)))
                    .or_insert_with(|| Problem::new(Severity::Warning, cause).about(reporter));
            }
        }
        problem_by_pair.into_values().collect()
    }

    /// Lists the nodes, if any, that run a different version than most nodes.
    fn version_drift(&self, rows: &[Row]) -> Option<Problem> {
        let drifted = rows.iter().filter(|row| row.version_drift);
        let drifted = drifted
            .filter_map(|row| Some(format!("{} runs version {}", row.node, row.version.as_ref()?)));
        let drifted = drifted.collect::<Vec<_>>().join(", ");
        let version = self.version.as_ref().filter(|_| !drifted.is_empty())?;
        let cause = format!("{drifted}, but most nodes run {version}");
        let advice = message!(Verb::Up.with("--dry-run"), " shows what is left to do");
        Some(Problem::new(Severity::Warning, cause).advise(advice))
    }

    /// Returns a problem for each member whose newest supported store version is lower than the
    /// active version, or lower than what another member supports. The store version defines how
    /// nodes execute commands. A node that reports version 0 supports only version 1.
    fn store_version_problems(&self) -> Vec<Problem> {
        let supported = |status: &NodeStatus| status.store_version_newest.max(1);
        let newest = self.members().map(supported).max().unwrap_or(1);
        let active = self.configuration.store_version;
        let mut problems = Vec::new();
        for status in self.members().filter(|status| supported(status) < newest.max(active)) {
            let (name, own) = (&status.name, supported(status));
            let effect = match own < active {
                true => format!("but {active} is in effect, so {name} no longer applies commands"),
                false => format!(
                    "while other nodes support up to {newest}, so the store version cannot be raised"
                ),
            };
            let cause = format!("{name} supports store versions up to {own}, {effect}");
            let advice = message!(Command::from(Verb::Up), " installs the newer release");
            problems.push(Problem::new(Severity::Warning, cause).about(name).advise(advice));
        }
        problems
    }

    /// Recommends `up --finish` if all members support a newer store version than the active one,
    /// or if a member still has snapshots of an older version.
    fn unfinished_upgrade(&self) -> Option<Problem> {
        let active = self.configuration.store_version;
        let supported = self.members().map(|status| status.store_version_newest).min()?;
        let (why, effect) = if supported > active {
            (
                format!("so store version {supported} is not enabled yet"),
                " enables it. After that, you cannot roll back",
            )
        } else {
            let late = self.members().find(|status| status.store_version_on_disk < active);
            let late = late.filter(|_| supported == active)?;
            (
                format!("because {} has old snapshots", late.name),
                " waits for new snapshots to replace them",
            )
        };
        let problem =
            Problem::new(Severity::Warning, format!("the upgrade is not finished, {why}"));
        Some(problem.advise(message!(Command::from(Verb::UpFinish), effect)))
    }

    /// Returns a problem for each difference between the inventory (`rows`) and the cluster's
    /// membership.
    fn membership_problems(&self, rows: &[Row]) -> Vec<Problem> {
        if self.configuration.members.is_empty() {
            return Vec::new();
        }
        let listed = Vec::from_iter(rows.iter().map(|row| ListedHost {
            name: &row.node,
            id: row.id,
            role: self.expectations.voters.contains(&row.id).then_some(MemberRole::Voter),
        }));
        membership::differences(&listed, &self.reachable_ids(), &self.configuration)
    }

    /// Returns the members that show any sign of life, and the other hosts that accept an ssh login.
    /// Without a healthy quorum no member can be replaced, so all of them count as reachable.
    fn reachable_ids(&self) -> BTreeSet<u32> {
        let members = self.configuration.members.iter().map(|member| member.id);
        let has_quorum = self.healthy.len() >= self.quorum;
        let mut ids: BTreeSet<u32> =
            members.filter(|id| !has_quorum || self.connection_to(*id).is_some()).collect();
        for sample in self.samples {
            let is_reachable = match &sample.outcome {
                Err(Failure::Unreachable(_)) => false,
                Err(Failure::LoginFailed(_)) => self.is_member(sample.target.id),
                _ => true,
            };
            ids.extend(is_reachable.then_some(sample.target.id));
        }
        ids
    }

    /// Reports that several nodes claim to be the leader, with different ballots.
    fn two_leaders(&self) -> Option<Problem> {
        let leaders = self.statuses.iter().filter(|status| status.role == Role::Leader);
        let leaders: BTreeMap<Ballot, &str> =
            leaders.map(|status| (status.ballot, status.name.as_str())).collect();
        let names = leaders.iter().map(|(ballot, name)| format!("{name} ({ballot})"));
        let cause = format!(
            "several nodes claim to be the leader: {}. The one with the highest ballot is the \
             leader; the others will step down",
            names.collect::<Vec<_>>().join(", ")
        );
        (leaders.len() > 1).then(|| Problem::new(Severity::Warning, cause))
    }

    /// Finds safety violations: pairs of node statuses that cannot both be true.
    fn contradictions(&self) -> Vec<Problem> {
        let mut found = Vec::new();
        // Node names, grouped by slot and then by state hash at that slot.
        let mut hashes: BTreeMap<u64, BTreeMap<&str, Vec<&str>>> = BTreeMap::new();
        let mut leaders: BTreeMap<Ballot, Vec<&str>> = BTreeMap::new();
        for status in &self.statuses {
            for state in &status.state_hashes {
                let at_slot = hashes.entry(state.slot).or_default();
                at_slot.entry(state.hash.as_str()).or_default().push(&status.name);
            }
            if status.role == Role::Leader {
                leaders.entry(status.ballot).or_default().push(&status.name);
            }
        }
        // Report only the first slot with different hashes, because all later hashes differ too.
        if let Some((slot, differing)) = hashes.iter().find(|(_, hashes)| hashes.len() > 1) {
            let groups =
                differing.iter().map(|(hash, names)| format!("{} {hash:.12}", names.join("+")));
            found.push(format!(
                "DIVERGENCE: the nodes have different data at slot {slot}; hashes: {}",
                Vec::from_iter(groups).join(", ")
            ));
        }
        for (ballot, names) in leaders.iter().filter(|(_, names)| names.len() > 1) {
            let names = names.join(" and ");
            found.push(format!("SAFETY: ballot {ballot} has several leaders, {names}"));
        }
        let keep_evidence = message!(
            "stop all clients that write, do not delete any data, and save the evidence with ",
            Command::from(Verb::DebugBundle)
        );
        let problem = |cause| Problem::new(Severity::Safety, cause).advise(keep_evidence.clone());
        found.into_iter().map(problem).collect()
    }
}

fn throttling(leader: &NodeStatus) -> Option<Problem> {
    Some(Problem::new(Severity::Warning, writers_slowed(&leader.peers)?).advise(
        "clients are writing faster than this node can receive. Use a faster network link, or stop \
         the node if write throughput matters more than this replica",
    ))
}

/// Reports a node that is running on a stale copy of its data directory (PaxosNodeFenced).
fn stale_disk_problem(name: &str) -> Problem {
    let cause = format!(
        "{name} does not count toward the quorum, because its data directory is stale and is \
         missing votes that {name} has cast"
    );
    Problem::new(Severity::Unreliable, cause).about(name).related(Relation::Symptom).advise(
        message!(
            Verb::MemberRebuild.with(name),
            " copies the data from the other nodes. If the up-to-date data directory still exists, \
             you can instead stop {name}, put that directory back, and start {name}"
        ),
    )
}
