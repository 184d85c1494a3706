//! The events of the last hour. Each node compares its latest status with the previous one and
//! records what changed ([`History`]). [`merge`] combines the events of all nodes. After each change,
//! a node adopts that result, so that the events outlive the node that saw them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use api::status::{Event, EventKind, NodeStatus};

const WINDOW_MS: u64 = 3_600_000;
/// Maximum number of events that a node keeps. They are included in its `/status` response.
const EVENTS_MAX: usize = 200;
/// Nodes notice a lost connection at most this far apart.
const SAME_FAULT_MS: u64 = 5_000;
/// A node that has its old leader back this soon was only late with its heartbeats.
const HICCUP_MS: u64 = 2_000;
/// Two reports of one start differ by at most the time that it takes to read the nodes.
const SAME_START_MS: u64 = 2_000;

/// The events that a node has observed or adopted, going back at most [`WINDOW_MS`].
#[derive(Debug, Default)]
pub struct History {
    previous: Option<NodeStatus>,
    events: VecDeque<Event>,
    /// The most recent leader change that was dropped from `events`. It shows who was the leader
    /// before the oldest retained event.
    earlier_leader: Option<Event>,
}

impl History {
    pub fn events(&self) -> Vec<Event> {
        self.earlier_leader.iter().chain(&self.events).cloned().collect()
    }

    /// Replaces the events with a result of [`merge`], and keeps those that are newer than
    /// `status`, which is this node's part in that result.
    pub fn adopt(&mut self, merged: Vec<PastEvent>, status: &NodeStatus) {
        self.events.retain(|event| !status.events.contains(event));
        self.earlier_leader = None;
        for PastEvent { ago_ms, event } in merged {
            self.events
                .push_front(Event { time_ms: now_ms(status).saturating_sub(ago_ms), ..event });
        }
        self.forget_old_events(status.time_ms);
    }

    /// Compares this status with the previous one, and records the differences.
    pub fn observe(&mut self, status: NodeStatus) {
        // On the first call, compare against a default status. Copy `can_accept` into it, so that
        // the initial value is not recorded as a change.
        let previous = self.previous.take().unwrap_or_else(|| NodeStatus {
            can_accept: status.can_accept,
            ..NodeStatus::default()
        });
        self.observe_leader(&status);
        if previous.leader.is_some() && status.leader.is_none() {
            self.record(status.time_ms, EventKind::NoLeader, &status.name, "");
        }
        for peer in &status.peers {
            let was_connected = previous.peers.iter().any(|p| p.id == peer.id && p.connected);
            if was_connected && !peer.connected {
                self.record(status.time_ms, EventKind::Disconnected, &peer.name, "");
            } else if peer.connected && !was_connected {
                self.record(status.time_ms, EventKind::Reconnected, &peer.name, "");
            }
        }
        if previous.can_accept && !status.can_accept {
            let reason = status.can_accept_reason.as_deref().unwrap_or_default();
            self.record(status.time_ms, EventKind::AcceptsNoWrites, &status.name, reason);
        } else if !previous.can_accept && status.can_accept {
            self.record(status.time_ms, EventKind::AcceptsWrites, &status.name, "");
        }
        self.forget_old_events(status.time_ms);
        self.previous = Some(status);
    }

    /// Records an event if the node has a leader again, or one with another ballot.
    fn observe_leader(&mut self, status: &NodeStatus) {
        // Skip a status whose ballot is not the leader's: a node can promise a higher ballot while
        // it still follows the leader of a lower one.
        let Some(leader) = status.leader.filter(|id| *id == status.ballot.node) else { return };
        let ballot = status.ballot.to_string();
        let mut known_events = self.earlier_leader.iter().chain(&self.events);
        let last =
            known_events.rfind(|it| matches!(it.kind, EventKind::Leads | EventKind::NoLeader));
        if last.is_none_or(|event| event.detail != ballot) {
            let since_ms = status.time_ms.saturating_sub(status.leader_for_ms.unwrap_or(0));
            let since_ms = since_ms.max(last.map_or(0, |event| event.time_ms + 1));
            let name = status.configuration.name_of(leader);
            self.record(since_ms, EventKind::Leads, &name, &ballot);
        }
    }

    fn record(&mut self, time_ms: u64, kind: EventKind, node: &str, detail: &str) {
        let (node, detail) = (node.to_owned(), detail.to_owned());
        self.events.push_back(Event { time_ms, kind, node, detail });
    }

    /// Drops events that are too old or exceed the limit. Remembers the last leader change that was
    /// dropped.
    fn forget_old_events(&mut self, now_ms: u64) {
        let is_old = |event: &Event| event.time_ms.saturating_add(WINDOW_MS) < now_ms;
        while self.events.len() > EVENTS_MAX || self.events.front().is_some_and(is_old) {
            let oldest = self.events.pop_front();
            if oldest.as_ref().is_some_and(|event| event.kind == EventKind::Leads) {
                self.earlier_leader = oldest;
            }
        }
    }
}

/// An event and its age. Events from different nodes are ordered by age rather than by timestamp,
/// so the nodes' clocks need not agree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PastEvent {
    pub ago_ms: u64,
    pub event: Event,
}

/// Combines all readable nodes' events into one timeline, newest first.
pub fn merge(statuses: &[&NodeStatus]) -> Vec<PastEvent> {
    let mut reports: Vec<(&str, PastEvent)> = Vec::new();
    for status in statuses {
        let started = (status.starts > 0 && status.uptime_ms <= WINDOW_MS).then(|| Event {
            time_ms: status.time_ms.saturating_sub(status.uptime_ms),
            kind: EventKind::Started,
            node: status.name.clone(),
            detail: String::new(),
        });
        for event in started.into_iter().chain(status.events.iter().cloned()) {
            let ago_ms = now_ms(status).saturating_sub(event.time_ms);
            reports.push((&status.name, PastEvent { ago_ms, event }));
        }
    }
    // Several nodes report the same event. The earliest report is closest to the truth.
    reports.sort_by_key(|(_, past)| std::cmp::Reverse(past.ago_ms));
    // Go from old to new, and keep only the reports that change this state.
    let mut ballots = BTreeSet::new();
    let (mut disconnected, mut without_writes) = (BTreeSet::new(), BTreeSet::new());
    let (mut started_ago_ms, mut is_in_outage) = (BTreeMap::new(), false);
    let mut merged = Vec::new();
    for (reporter, past @ PastEvent { ago_ms, event }) in &reports {
        let node = event.node.as_str();
        let is_new = match event.kind {
            // A leader that was frozen can end an outage without an election.
            EventKind::Leads => std::mem::take(&mut is_in_outage) | ballots.insert(&event.detail),
            EventKind::NoLeader => {
                was_outage(past, &ballots, &reports) && !std::mem::replace(&mut is_in_outage, true)
            }
            // A node that is cut off reports all the others, but more nodes report that one.
            EventKind::Disconnected => {
                witnesses(node, *ago_ms, &reports) >= witnesses(reporter, *ago_ms, &reports)
                    && disconnected.insert(node)
            }
            EventKind::Reconnected => disconnected.remove(node),
            EventKind::AcceptsNoWrites => without_writes.insert(node),
            EventKind::AcceptsWrites => without_writes.remove(node),
            EventKind::Started => {
                started_ago_ms.insert(node, *ago_ms).is_none_or(|it| it > ago_ms + SAME_START_MS)
            }
            EventKind::Other => false,
        };
        merged.extend(is_new.then(|| past.clone()));
    }
    merged.reverse();
    merged
}

/// Returns how many nodes lost their connection to `node` at about that time.
fn witnesses(node: &str, ago_ms: u64, reports: &[(&str, PastEvent)]) -> usize {
    let is_loss =
        |it: &PastEvent| it.event.kind == EventKind::Disconnected && it.event.node == node;
    let is_near = |it: &PastEvent| it.ago_ms.abs_diff(ago_ms) <= SAME_FAULT_MS;
    reports.iter().filter(|(reporter, it)| *reporter != node && is_loss(it) && is_near(it)).count()
}

/// Returns whether the whole cluster lost its leader when a node reported `loss`. That is not so if
/// another node saw that one leave or return, and kept its leader. `ballots` are those before.
fn was_outage(
    loss: &PastEvent,
    ballots: &BTreeSet<&String>,
    reports: &[(&str, PastEvent)],
) -> bool {
    let within = |ms, kind| {
        let is_near = move |it: &PastEvent| it.ago_ms.abs_diff(loss.ago_ms) <= ms;
        reports.iter().filter(move |(_, it)| it.event.kind == kind && is_near(it))
    };
    let leads_after = |ms| within(ms, EventKind::Leads).filter(|(_, it)| it.ago_ms <= loss.ago_ms);
    if leads_after(SAME_FAULT_MS).any(|(_, it)| !ballots.contains(&it.event.detail)) {
        return true;
    }
    let near = |kind| within(SAME_FAULT_MS, kind);
    let is_witness = |(reporter, it): &(&str, PastEvent)| {
        it.event.node == loss.event.node
            && near(EventKind::NoLeader).all(|(other, _)| other != reporter)
    };
    leads_after(HICCUP_MS).next().is_none()
        && !near(EventKind::Disconnected).chain(near(EventKind::Reconnected)).any(is_witness)
}

/// Returns the time at which the status was requested, by its node's clock.
fn now_ms(status: &NodeStatus) -> u64 {
    status.time_ms.saturating_add(status.age_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::status::{Ballot, Configuration, Member, MemberRole, Peer, Role};

    const START_MS: u64 = 1_800_000_000_000;

    /// The status of node `id` at this second, with `leader` as the leader in ballot round `round`.
    fn at(second: u64, id: u32, leader: u32, round: u64) -> NodeStatus {
        let member = |id| Member {
            id,
            name: format!("n{id}"),
            role: MemberRole::Voter,
            peer: String::new(),
            client: String::new(),
            http: String::new(),
        };
        let peer = |id| Peer { id, name: format!("n{id}"), connected: true, ..Peer::default() };
        NodeStatus {
            id,
            name: format!("n{id}"),
            role: if leader == id { Role::Leader } else { Role::Follower },
            leader: Some(leader),
            ballot: Ballot { configuration: 0, round, node: leader },
            configuration: Configuration {
                members: (1..=3).map(member).collect(),
                ..Configuration::default()
            },
            peers: (1..=3).filter(|peer| *peer != id).map(peer).collect(),
            can_accept: true,
            time_ms: START_MS + 1_000 * second,
            ..NodeStatus::default()
        }
    }

    fn without(mut status: NodeStatus, id: u32) -> NodeStatus {
        status.peers.iter_mut().filter(|peer| peer.id == id).for_each(|p| p.connected = false);
        status
    }

    fn seen_by(statuses: impl IntoIterator<Item = NodeStatus>) -> NodeStatus {
        let mut history = History::default();
        let mut last = NodeStatus::default();
        for status in statuses {
            history.observe(status.clone());
            last = status;
        }
        NodeStatus { events: history.events(), ..last }
    }

    fn summarize(merged: &[PastEvent]) -> Vec<(u64, EventKind, &str)> {
        let age_seconds = |past: &PastEvent| past.ago_ms / 1_000;
        merged.iter().map(|past| (age_seconds(past), past.event.kind, &*past.event.node)).collect()
    }

    #[test]
    fn killed_leader_is_reported_once() {
        let n2 =
            seen_by([at(0, 2, 1, 1), without(at(50, 2, 2, 2), 1), without(at(60, 2, 2, 2), 1)]);
        let n3 =
            seen_by([at(20, 3, 1, 1), without(at(50, 3, 2, 2), 1), without(at(60, 3, 2, 2), 1)]);
        let merged = merge(&[&n3, &n2]);
        use EventKind::{Disconnected, Leads};
        assert_eq!(
            summarize(&merged),
            [(10, Disconnected, "n1"), (10, Leads, "n2"), (60, Leads, "n1")]
        );
    }

    #[test]
    fn time_without_a_leader_is_reported_once() {
        let leaderless = |second, id| NodeStatus { leader: None, ..at(second, id, 1, 1) };
        let [n2, n3] =
            [2, 3].map(|id| seen_by([at(0, id, 1, 1), leaderless(20, id), at(30, id, 2, 2)]));
        let merged = merge(&[&n2, &n3]);
        use EventKind::{Leads, NoLeader};
        assert_eq!(summarize(&merged), [(0, Leads, "n2"), (10, NoLeader, "n2"), (30, Leads, "n1")]);
    }

    #[test]
    fn isolated_node_reports_its_own_connections() {
        let n3 = seen_by([at(0, 3, 1, 1), without(without(at(5, 3, 1, 1), 1), 2), at(9, 3, 1, 1)]);
        let merged = merge(&[&n3]);
        use EventKind::{Disconnected, Leads, Reconnected};
        assert_eq!(
            summarize(&merged),
            [
                (0, Reconnected, "n2"),
                (0, Reconnected, "n1"),
                (4, Disconnected, "n2"),
                (4, Disconnected, "n1"),
                (9, Leads, "n1")
            ]
        );
    }

    fn leaderless(status: NodeStatus) -> NodeStatus {
        let peers =
            status.peers.iter().map(|peer| Peer { connected: false, ..peer.clone() }).collect();
        NodeStatus { role: Role::Follower, leader: None, peers, ..status }
    }

    /// Returns the status of a node that has started and then adopted the events of `peers`.
    fn restarted(status: NodeStatus, peers: &[&NodeStatus]) -> NodeStatus {
        let mut history = History::default();
        history.observe(status.clone());
        let own = NodeStatus { events: history.events(), starts: 2, ..status };
        history.adopt(merge(&[peers, &[&own]].concat()), &own);
        NodeStatus { events: history.events(), ..own }
    }

    #[test]
    fn outage_stays_visible_whichever_node_leads_after_it_and_through_a_rolling_restart() {
        use EventKind::{Disconnected, Leads, NoLeader};
        for (end, leader) in [(103, 1), (103, 3), (300, 1), (300, 2)] {
            let now = |id| at(400, id, leader, 2);
            let survivor =
                [at(0, 3, 1, 1), leaderless(at(100, 3, 1, 1)), at(end, 3, leader, 2), now(3)];
            let mut nodes = [seen_by([now(1)]), seen_by([now(2)]), seen_by(survivor)];
            let check = |nodes: &[NodeStatus; 3]| {
                let merged = merge(&nodes.each_ref());
                let mut shown = summarize(&merged);
                shown.retain(|(_, kind, _)| [Leads, NoLeader, Disconnected].contains(kind));
                let name = format!("n{leader}");
                let elected = (400 - end, Leads, &*name);
                let lost =
                    [(300, Disconnected, "n2"), (300, Disconnected, "n1"), (300, NoLeader, "n3")];
                assert_eq!(shown, [&[elected], &lost[..], &[(400, Leads, "n1")]].concat());
            };
            check(&nodes);
            for index in [0, 1, 2, 0] {
                let peers = [1, 2].map(|offset| &nodes[(index + offset) % 3]);
                nodes[index] = restarted(now(index as u32 + 1), &peers);
                check(&nodes);
            }
        }
    }

    #[test]
    fn outages_that_end_without_an_election_have_an_end() {
        use EventKind::{Leads, NoLeader};
        let led = |second, id| at(second, id, 1, 1);
        let frozen = |id| seen_by([led(0, id), led(90, id)]);
        let alone = |second| leaderless(led(second, 3));
        let n3 = seen_by([led(0, 3), alone(10), led(18, 3), alone(40), led(80, 3), led(90, 3)]);
        let merged = merge(&[&frozen(1), &frozen(2), &n3]);
        let mut shown = summarize(&merged);
        shown.retain(|(_, kind, _)| [Leads, NoLeader].contains(kind));
        let ages = Vec::from_iter(shown.iter().map(|(age, kind, _)| (*age, *kind)));
        assert_eq!(ages, [(10, Leads), (50, NoLeader), (72, Leads), (80, NoLeader), (90, Leads)]);
    }

    #[test]
    fn node_that_was_cut_off_causes_no_outage() {
        use EventKind::{Disconnected, Leads, Reconnected};
        for (end, now) in [(102, 103), (102, 400), (300, 400)] {
            let connected = |id| {
                [
                    at(0, id, 1, 1),
                    without(at(101, id, 1, 1), 3),
                    at(end, id, 1, 1),
                    at(now, id, 1, 1),
                ]
            };
            let [n1, n2] = [1, 2].map(|id| seen_by(connected(id)));
            let n3 = seen_by([
                at(0, 3, 1, 1),
                leaderless(at(100, 3, 1, 1)),
                at(end, 3, 1, 1),
                at(now, 3, 1, 1),
            ]);
            assert_eq!(
                summarize(&merge(&[&n1, &n2, &n3])),
                [
                    (now - end, Reconnected, "n3"),
                    (now - 101, Disconnected, "n3"),
                    (now, Leads, "n1")
                ]
            );
        }
    }

    #[test]
    fn history_is_bounded_and_remembers_the_leader() {
        let full = |second| NodeStatus { can_accept: second % 2 == 0, ..at(second, 3, 1, 1) };
        let n3 = seen_by((0..1_000).map(full));
        assert!(n3.events.len() <= EVENTS_MAX + 1, "{}", n3.events.len());
        let later = [at(9_000, 3, 2, 2), at(10_000, 3, 2, 2)];
        let n3 = seen_by((0..=1_000).map(full).chain(later));
        let merged = merge(&[&n3]);
        use EventKind::Leads;
        assert_eq!(summarize(&merged), [(1_000, Leads, "n2"), (10_000, Leads, "n1")]);
    }

    /// A node on a newer release may report event kinds that this release does not know.
    #[test]
    fn unknown_kind_of_event_is_accepted() {
        let text = r#"{"time_ms":1,"kind":"moved-to-mars","node":"n1"}"#;
        let event: Event = serde_json::from_str(text).unwrap();
        assert_eq!(event.kind, EventKind::Other);
    }
}
