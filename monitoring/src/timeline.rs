//! The events of the last hour. Each node compares its latest status with the previous one and
//! records what changed ([`History`]). [`merge`] combines the events of all nodes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use api::status::{Event, EventKind, NodeStatus, leader};

const WINDOW_MS: u64 = 3_600_000;
/// Maximum number of events that a node keeps. They are included in its `/status` response.
const EVENTS_MAX: usize = 100;

/// The events that a node has observed since startup, going back at most [`WINDOW_MS`].
#[derive(Debug, Default)]
pub struct History {
    previous: Option<NodeStatus>,
    /// Ids of the peers that have disconnected and not yet reconnected.
    disconnected: BTreeSet<u32>,
    events: VecDeque<Event>,
    /// The most recent leader change that was dropped from `events`. It shows who was the leader
    /// before the oldest retained event.
    earlier_leader: Option<Event>,
}

impl History {
    pub fn events(&self) -> Vec<Event> {
        self.earlier_leader.iter().chain(&self.events).cloned().collect()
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
            if was_connected && !peer.connected && self.disconnected.insert(peer.id) {
                self.record(status.time_ms, EventKind::Disconnected, &peer.name, "");
            } else if peer.connected && self.disconnected.remove(&peer.id) {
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

    /// Records an event if the leader's ballot differs from the last recorded one.
    fn observe_leader(&mut self, status: &NodeStatus) {
        // Skip a status whose ballot is not the leader's: a node can promise a higher ballot while
        // it still follows the leader of a lower one.
        let Some(leader) = status.leader.filter(|id| *id == status.ballot.node) else { return };
        let ballot = status.ballot.to_string();
        let mut known_events = self.earlier_leader.iter().chain(&self.events);
        let last_election = known_events.rfind(|event| event.kind == EventKind::Leads);
        if last_election.is_none_or(|event| event.detail != ballot) {
            let since_ms = status.time_ms.saturating_sub(status.leader_for_ms.unwrap_or(0));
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

/// Combines all readable nodes' events into one timeline, newest first. `own_id` is the calling
/// node's id.
pub fn merge(statuses: &[&NodeStatus], own_id: u32) -> Vec<PastEvent> {
    // Every node records connection events from its own point of view. Show only the leader's,
    // because a node counts toward the quorum only while it is connected to the leader.
    let observer = leader(statuses.iter().copied()).map_or(own_id, |leader| leader.id);
    let mut election_by_ballot: BTreeMap<String, PastEvent> = BTreeMap::new();
    let mut merged = Vec::new();
    for status in statuses {
        if status.starts > 0 && status.uptime_ms <= WINDOW_MS {
            let (time_ms, node) =
                (status.time_ms.saturating_sub(status.uptime_ms), status.name.clone());
            let event = Event { time_ms, kind: EventKind::Started, node, detail: String::new() };
            merged.push(PastEvent { ago_ms: status.uptime_ms, event });
        }
        for event in &status.events {
            let ago_ms = status.time_ms.saturating_sub(event.time_ms);
            let past = PastEvent { ago_ms, event: event.clone() };
            match event.kind {
                // Several nodes report the same election. Keep the earliest report, whose time is
                // closest to the actual election.
                EventKind::Leads => {
                    let earliest = election_by_ballot
                        .entry(event.detail.clone())
                        .or_insert_with(|| past.clone());
                    if earliest.ago_ms < ago_ms {
                        *earliest = past;
                    }
                }
                EventKind::NoLeader | EventKind::Disconnected | EventKind::Reconnected
                    if status.id != observer => {}
                EventKind::Other => {}
                _ => merged.push(past),
            }
        }
    }
    merged.extend(election_by_ballot.into_values());
    merged.sort_by_key(|past| past.ago_ms);
    merged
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
    fn killed_leader_is_reported_once_by_the_new_leader() {
        let n2 =
            seen_by([at(0, 2, 1, 1), without(at(50, 2, 2, 2), 1), without(at(60, 2, 2, 2), 1)]);
        let n3 =
            seen_by([at(20, 3, 1, 1), without(at(50, 3, 2, 2), 1), without(at(60, 3, 2, 2), 1)]);
        let merged = merge(&[&n3, &n2], 3);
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
        let merged = merge(&[&n2, &n3], 3);
        use EventKind::{Leads, NoLeader};
        assert_eq!(summarize(&merged), [(0, Leads, "n2"), (10, NoLeader, "n2"), (30, Leads, "n1")]);
    }

    #[test]
    fn isolated_node_reports_its_own_connections() {
        let n3 = seen_by([at(0, 3, 1, 1), without(without(at(5, 3, 1, 1), 1), 2), at(9, 3, 1, 1)]);
        let merged = merge(&[&n3], 3);
        use EventKind::{Disconnected, Leads, Reconnected};
        assert_eq!(
            summarize(&merged),
            [
                (0, Reconnected, "n1"),
                (0, Reconnected, "n2"),
                (4, Disconnected, "n1"),
                (4, Disconnected, "n2"),
                (9, Leads, "n1")
            ]
        );
    }

    #[test]
    fn history_is_bounded_and_remembers_the_leader() {
        let full = |second| NodeStatus { can_accept: second % 2 == 0, ..at(second, 3, 1, 1) };
        let n3 = seen_by((0..1_000).map(full));
        assert!(n3.events.len() <= EVENTS_MAX + 1, "{}", n3.events.len());
        let later = [at(9_000, 3, 2, 2), at(10_000, 3, 2, 2)];
        let n3 = seen_by((0..=1_000).map(full).chain(later));
        let merged = merge(&[&n3], 3);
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
