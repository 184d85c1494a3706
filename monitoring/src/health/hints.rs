//! Builds the hints below the status table, which describe the cluster's problems and what the
//! operator can do about them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use api::messages::{Message, Verb, message};
use api::status::{Ballot, MemberRole, NodeStatus, RejectedPeer, Role, writers_slowed};
use api::users;

use super::findings::{self, Finding, Severity};
use super::hint::Hint;
use super::view::View;
use super::{Health, Row, State};
use crate::membership;
use crate::sample::{Failure, Sample};

const KEEP_EVIDENCE: &str = "Stop all clients that write, do not delete any data, and save the \
                             evidence: `paxosctl logs --lines 100000 > logs.txt` and \
                             `paxosctl status -o json > status.json`";

impl View<'_> {
    /// Returns the hints for the operator, most urgent first.
    pub(super) fn hints(
        &self,
        samples: &[Sample],
        rows: &[Row],
        verdict: Health,
        findings: &[Finding],
    ) -> Vec<Hint> {
        let mut hints = Vec::new();
        match verdict {
            Health::Unavailable => hints.push(self.unavailable_hint()),
            Health::Unknown => hints.push(unknown_health_hint(rows).to_owned().into()),
            _ => {}
        }
        let urgent_count = findings.partition_point(|finding| finding.severity < Severity::Advice);
        let (urgent, advice) = findings.split_at(urgent_count);
        hints.extend(self.urgent_hints(urgent));
        hints.extend(
            self.stale_disks.iter().map(|id| stale_disk_hint(&self.configuration.name_of(*id))),
        );
        let hint_for_node = |(sample, row): (&Sample, &Row)| {
            // The stale-disk hint already explains why this node is down or unhealthy.
            if self.stale_disks.contains(&row.id)
                && (row.state == State::Down || row.is_marked_unhealthy())
            {
                return None;
            }
            self.isolation_hint(sample)
                .or_else(|| self.unreachable_hint(row, rows, verdict))
                .map(Hint::from)
                .or_else(|| node_hint(sample, row, self.is_alive_but_unread(sample)))
                .map(|hint| hint.about(&row.node))
        };
        hints.extend(samples.iter().zip(rows).filter_map(hint_for_node));
        let throttling = self.leader.and_then(|leader| writers_slowed(&leader.peers));
        hints.extend(throttling.map(|throttling| {
            format!(
                "{throttling}: clients are writing faster than this node can receive. Use a faster \
                 network link, or stop the node if write throughput matters more than this replica"
            )
            .into()
        }));
        hints.extend(self.rejection_hints().into_iter().map(Hint::from));
        if self.leader.is_some_and(NodeStatus::needs_first_user) {
            hints.push(users::NO_USERS_HINT.to_owned().into());
        }
        hints.extend(advice.iter().map(Finding::hint));
        hints.extend(self.version_hint(rows));
        hints.extend(self.store_version_hints());
        hints.extend(self.unfinished_upgrade_hint());
        hints.extend(self.membership_hints(rows).into_iter().map(Hint::from));
        hints.extend(self.two_leaders_hint().map(Hint::from));
        if rows.iter().any(Row::is_marked_unhealthy) {
            hints.push("`!` marks a node that does not count toward the quorum".to_owned().into());
        }
        hints
    }

    /// Returns one hint per urgent finding.
    ///
    /// Exception: if so many voters have lost their data directory that the rest are not a quorum,
    /// those voters share a single hint. None of them can be rebuilt, and their memory may hold the
    /// last copy of the data.
    fn urgent_hints(&self, urgent: &[Finding]) -> Vec<Hint> {
        let is_lost_voter =
            |it: &&&NodeStatus| it.has_lost_data && self.configuration.is_voter(it.id);
        let lost = Vec::from_iter(self.statuses.iter().filter(is_lost_voter));
        if lost.is_empty() || self.configuration.voters().count() >= self.quorum + lost.len() {
            return urgent.iter().map(Finding::hint).collect();
        }
        let names = Vec::from_iter(lost.iter().map(|status| status.name.as_str())).join(", ");
        let mut hints = vec![Hint::from(format!(
            "the data directory is gone on {names}, so too few voters would survive a restart: do \
             not stop them yet. If the directories were only moved or unmounted, put them back. \
             Otherwise save the data now by running `paxosctl export redis://HOST` against an \
             empty Redis. After `paxosctl stop --all`, start a new cluster from the remaining \
             disks with `paxosctl recover`, or from a backup with \
             `paxosctl restore --set-aside FILE`"
        ))];
        let covered_findings =
            Vec::from_iter(lost.iter().filter_map(|it| findings::first_unreliable(it)));
        let others =
            urgent.iter().filter(|it| covered_findings.iter().all(|lost| lost.what != it.what));
        hints.extend(others.map(Finding::hint));
        hints
    }

    /// Returns a hint for a member that cannot reach any other node while the rest of the cluster
    /// has a leader. Returns `None` if connections are being rejected, which `rejection_hints`
    /// explains instead.
    fn isolation_hint(&self, sample: &Sample) -> Option<Message> {
        let status = &sample.outcome.as_ref().ok()?.status;
        let leader = self.leader.filter(|leader| leader.id != status.id)?;
        let (name, is_rejected) =
            (&status.name, !status.rejected.is_empty() || !leader.rejected.is_empty());
        let is_isolated = status.isolation.is_some() && status.listens_elsewhere.is_empty();
        (is_isolated && !is_rejected && self.is_member(status.id)).then(|| {
            message!(
                "{name} is running, but cannot reach any other node: check its host's network and \
                 firewall. ",
                Verb::Logs.on(name),
                " shows why its connections fail"
            )
        })
    }

    /// Returns a hint for an unreachable host. It suggests replacing the host only if a quorum of
    /// voters is healthy, because a membership change needs a quorum.
    fn unreachable_hint(&self, row: &Row, rows: &[Row], verdict: Health) -> Option<Message> {
        let (name, reason) = (&row.node, row.reason.as_ref()?);
        if row.state != State::Unreachable {
            return None;
        }
        let mut hint = message!(
            "the host of {name} responds to neither HTTP nor ssh ({reason}): check its power and \
             network; ",
            Verb::Check.on(name),
            " tries again"
        );
        if verdict == Health::Degraded
            && self.healthy.len() >= self.quorum
            && self.is_member(row.id)
            && let Some(id) = self.id_for_replacement(row, rows)
        {
            hint = hint.and(message!(
                ". If the host is permanently lost, add a `[[host]]` with name n{id} and id {id} \
                 to the inventory, and run ",
                Verb::MemberReplace.with(format!("{name} n{id}"))
            ));
        }
        Some(hint)
    }

    /// Suggests a node id for the host that replaces `lost`. The id has never been used, and the
    /// matching name (`n<id>`) is also free. Each lost host gets a different suggestion.
    fn id_for_replacement(&self, lost: &Row, rows: &[Row]) -> Option<u32> {
        let members = self.configuration.members.iter().map(|it| (it.id, &it.name));
        let known = Vec::from_iter(rows.iter().map(|row| (row.id, &row.node)).chain(members));
        let highest_id = known.iter().map(|(id, _)| id).chain(&self.configuration.removed).max()?;
        let has_free_name = |id: &u32| known.iter().all(|(_, name)| **name != format!("n{id}"));
        let earlier_lost =
            rows.iter().filter(|row| row.state == State::Unreachable && row.id < lost.id);
        (highest_id.checked_add(1)?..u32::MAX).filter(has_free_name).nth(earlier_lost.count())
    }

    /// Explains why the cluster is not serving requests: too few voters, lost slots, or no leader.
    fn unavailable_hint(&self) -> Hint {
        if self.statuses.is_empty() {
            return Hint::with_up_or_start(
                "no node is serving requests",
                "`paxosctl logs` shows the nodes' latest log messages, and `paxosctl start` starts \
                 the nodes that are down",
            );
        }
        let (voters_read, voters) =
            (self.readable_voter_count(), self.configuration.voters().count());
        let verb = if voters_read == 1 { "is responding" } else { "are responding" };
        if voters_read < self.quorum {
            format!("only {voters_read} of {voters} voters {verb}, but {} are needed", self.quorum)
                .into()
        } else if let Some(slots) = self.unrecoverable_slots() {
            let first_step = if voters_read < voters {
                "start the other nodes, which may have these slots. Otherwise "
            } else {
                ""
            };
            format!(
                "slots {} to {} were lost to disk corruption, and no running node has them: \
                 {first_step}run `paxosctl stop --all`. Then `paxosctl recover` merges what is \
                 left on all disks, and reports what is actually lost. Use \
                 `paxosctl restore --set-aside FILE` only if a backup has more data",
                slots.start(),
                slots.end()
            )
            .into()
        } else {
            format!("{voters_read} of {voters} voters {verb}, but no leader is serving requests")
                .into()
        }
    }

    /// Returns the slots that were lost to disk corruption and that no running node can supply.
    /// Returns `None` if the intact voters form a quorum, or if a node that lost slots can still
    /// fetch some of them from an intact node.
    fn unrecoverable_slots(&self) -> Option<RangeInclusive<u64>> {
        let intact = Vec::from_iter(self.members().filter(|status| status.lost_slots().is_none()));
        let fetchable_up_to = intact.iter().map(|status| status.chosen_slot).max().unwrap_or(0);
        let lost_ranges = Vec::from_iter(self.members().filter_map(NodeStatus::lost_slots));
        let intact_voters = intact.iter().filter(|it| self.configuration.is_voter(it.id)).count();
        if intact_voters >= self.quorum
            || lost_ranges.iter().any(|slots| *slots.start() <= fetchable_up_to)
        {
            return None;
        }
        let first = lost_ranges.iter().map(|slots| *slots.start()).min()?;
        Some(first..=lost_ranges.iter().map(|slots| *slots.end()).max()?)
    }

    /// Returns one hint for each pair of members that are disconnected because one rejects the
    /// other.
    fn rejection_hints(&self) -> Vec<Message> {
        let mut hint_by_pair = BTreeMap::new();
        for status in &self.statuses {
            // A node that is rejected because of a stale disk has its own hint.
            let rejections =
                status.rejected.iter().filter(|rejected| rejected.stale_disk.is_none());
            for RejectedPeer { name, why, .. } in rejections {
                let reporter = &status.name;
                let hint =
                    || message!("{reporter} and {name} are not connected: {why}").about(reporter);
                hint_by_pair.entry((reporter.min(name), reporter.max(name))).or_insert_with(hint);
            }
        }
        hint_by_pair.into_values().collect()
    }

    /// Lists the nodes, if any, that run a different version than most nodes.
    fn version_hint(&self, rows: &[Row]) -> Option<Hint> {
        let drifted = rows.iter().filter(|row| row.version_drift);
        let drifted = drifted
            .filter_map(|row| Some(format!("{} runs version {}", row.node, row.version.as_ref()?)));
        let drifted = drifted.collect::<Vec<_>>().join(", ");
        if drifted.is_empty() {
            return None;
        }
        let version = self.version.as_ref()?;
        Some(Hint::with_up_or_start(
            format!("{drifted}, but most nodes run {version}"),
            "`paxosctl up --dry-run` shows what is left to do",
        ))
    }

    /// Returns a hint for each member whose newest supported store version is lower than the active
    /// version, or lower than what another member supports. The store version defines how nodes
    /// execute commands. A node that reports version 0 supports only version 1.
    fn store_version_hints(&self) -> Vec<Hint> {
        let members = || self.statuses.iter().filter(|status| self.is_member(status.id));
        let supported = |status: &NodeStatus| status.store_version_newest.max(1);
        let newest = members().map(|status| supported(status)).max().unwrap_or(1);
        let active_version = self.configuration.store_version;
        let outdated = members().filter(|status| supported(status) < newest.max(active_version));
        let hints = outdated.map(|status| {
            let (name, own_version) = (&status.name, supported(status));
            let what = format!("{name} supports store versions up to {own_version}");
            let hint = if own_version < active_version {
                Hint::with_up_or_start(
                    format!(
                        "{what}, but {active_version} is in effect, so {name} no longer applies \
                         commands"
                    ),
                    "`paxosctl up` installs the newer release",
                )
            } else {
                Hint::with_up_or_start(
                    format!("{what}, while other nodes support up to {newest}"),
                    format!(
                        "the store version cannot be raised until {name} runs a newer release, \
                         which `paxosctl up` installs"
                    ),
                )
            };
            hint.about(name)
        });
        hints.collect()
    }

    /// Recommends `up --finish` if all members support a newer store version than the active one,
    /// or if a member still has snapshots of an older version.
    fn unfinished_upgrade_hint(&self) -> Option<Hint> {
        let members = || self.statuses.iter().filter(|status| self.is_member(status.id));
        let active_version = self.configuration.store_version;
        let supported = members().map(|status| status.store_version_newest).min()?;
        if supported > active_version {
            return Some(Hint::with_up_or_start(
                format!(
                    "the upgrade is not finished, so store version {supported} is not enabled yet"
                ),
                "`paxosctl up --finish` enables it. After that, you cannot roll back",
            ));
        }
        let late = members().find(|status| status.store_version_on_disk < active_version)?;
        let what = format!("the upgrade is not finished, because {} has old snapshots", late.name);
        (supported == active_version).then(|| {
            Hint::with_up_or_start(
                what,
                "`paxosctl up --finish` waits for new snapshots to replace them",
            )
        })
    }

    /// Returns a hint for each difference between the inventory (`rows`) and the cluster's
    /// membership.
    fn membership_hints(&self, rows: &[Row]) -> Vec<Message> {
        if self.configuration.members.is_empty() {
            return Vec::new();
        }
        let difference = |row: &Row| {
            let expected_role =
                self.expectations.voters.contains(&row.id).then_some(MemberRole::Voter);
            membership::difference_hint(&row.node, row.id, expected_role, &self.configuration)
        };
        let is_in_inventory = |id: u32| rows.iter().any(|row| row.id == id);
        let unlisted =
            self.configuration.members.iter().filter(|member| !is_in_inventory(member.id));
        let hints = rows.iter().filter_map(difference);
        hints.chain(unlisted.map(membership::not_in_inventory_hint)).collect()
    }

    /// Returns a hint if several nodes claim to be the leader, with different ballots.
    fn two_leaders_hint(&self) -> Option<String> {
        let leaders = self.statuses.iter().filter(|status| status.role == Role::Leader);
        let leaders: BTreeMap<Ballot, &str> =
            leaders.map(|status| (status.ballot, status.name.as_str())).collect();
        let names = leaders.iter().map(|(ballot, name)| format!("{name} ({ballot})"));
        (leaders.len() > 1).then(|| {
            format!(
                "several nodes claim to be the leader: {}. The one with the highest ballot is the \
                 leader; the others will step down",
                names.collect::<Vec<_>>().join(", ")
            )
        })
    }
}

/// Returns the hint for a node that is running on a stale copy of its data directory
/// (PaxosNodeFenced).
fn stale_disk_hint(name: &str) -> Hint {
    Hint::with_up_or_start(
        message!(
            "{name} does not count toward the quorum, because its data directory is stale and is \
             missing votes that {name} has cast"
        )
        .about(name),
        message!(
            Verb::MemberRebuild.with(name),
            " copies the data from the other nodes. If the up-to-date data directory still exists, \
             you can instead stop {name}, put that directory back, and start {name}"
        ),
    )
}

fn unknown_health_hint(rows: &[Row]) -> &'static str {
    if rows.iter().all(|row| row.state == State::Unreachable) {
        "no host is reachable, so the problem may be this machine's network"
    } else {
        "cannot tell whether the cluster is serving requests, because too few voters returned \
         their status"
    }
}

/// Returns the hint for a node whose process is running but does not return its status.
pub fn frozen_hint(name: &str) -> Message {
    message!("{name} is running, but not responding: ", findings::restart_advice(name))
}

/// Returns a hint about a member's problem, if it has one. `is_alive` is true if the node is known
/// to be running even though its status could not be read.
fn node_hint(sample: &Sample, row: &Row, is_alive: bool) -> Option<Hint> {
    let (name, reason) = (&row.node, row.reason.as_ref()?);
    Some(match (row.state, &sample.outcome) {
        (State::NonMember, _) => return None,
        // This node's problem is a `Finding`, which already produces a hint.
        (_, Ok(reading)) if findings::first_unreliable(&reading.status).is_some() => return None,
        (State::Down, _) => Hint::node_down(name, reason),
        (_, Err(Failure::Frozen(_))) => frozen_hint(name).into(),
        (State::NoResponse, _) => Hint::from(message!(
            "{name} did not respond in time ({reason}): `paxosctl status --timeout 60s` waits \
             longer. If the node is frozen, ",
            Verb::Restart.on(name),
            " kills and restarts it"
        )),
        (State::Unreadable, Err(Failure::Forbidden(_))) => Hint::with_up_or_start(
            format!(
                "{name} is alive, but does not allow this machine to read its status ({reason})"
            ),
            "add this machine to `scrape_from` in the inventory and run `paxosctl up`, or fix the \
             ssh login to its host. If the login is slow, `paxosctl status --timeout 60s` waits \
             longer",
        ),
        (State::Unreadable, Err(Failure::LoginFailed(_))) if !is_alive => Hint::from(message!(
            "the host of {name} is reachable, but this machine cannot read the node's status \
             ({reason}): fix the ssh login; ",
            Verb::Check.on(name),
            " shows what is wrong"
        )),
        (State::Unreadable, _) => Hint::from(message!(
            "{name} is alive, since other nodes can reach it, but this machine cannot read its \
             status ({reason}): ",
            Verb::Check.on(name),
            " shows what is wrong with ssh"
        )),
        (State::Crashing, _) => format!("{name} is {reason}").into(),
        (State::Loading, _) => format!("{name} is starting: {reason}").into(),
        (State::Unexpected, _) => {
            format!("another process is listening at the address of {name}: {reason}").into()
        }
        (_, Ok(reading)) if !reading.status.listens_elsewhere.is_empty() => Hint::with_up_or_start(
            format!(
                "{name} is not listening on its address in the cluster configuration ({})",
                reading.status.listens_elsewhere.join("; ")
            ),
            "`paxosctl up` fixes this",
        ),
        _ => format!("{name}: {reason}").into(),
    })
}

/// Finds safety violations: pairs of node statuses that cannot both be true.
pub(super) fn find_contradictions(statuses: &[&NodeStatus]) -> Vec<String> {
    let mut found = Vec::new();
    // Node names, grouped by slot and then by state hash at that slot.
    let mut hashes: BTreeMap<u64, BTreeMap<&str, Vec<&str>>> = BTreeMap::new();
    let mut leaders: BTreeMap<Ballot, Vec<&str>> = BTreeMap::new();
    for status in statuses {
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
        let groups: Vec<String> = differing
            .iter()
            .map(|(hash, names)| format!("{} {}", names.join("+"), hash.get(..12).unwrap_or(hash)))
            .collect();
        found.push(format!(
            "DIVERGENCE: the nodes have different data at slot {slot}; hashes: {}. {KEEP_EVIDENCE}",
            groups.join(", ")
        ));
    }
    for (ballot, names) in leaders.iter().filter(|(_, names)| names.len() > 1) {
        found.push(format!(
            "SAFETY: ballot {ballot} has several leaders, {}. {KEEP_EVIDENCE}",
            names.join(" and ")
        ));
    }
    found
}
