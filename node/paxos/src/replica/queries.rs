//! Read-only queries for the HTTP endpoints, metrics and tests.

use std::hash::{Hash, Hasher};

use super::{PeerView, Replica};
use crate::ballot::{Ballot, NodeId, Slot};
use crate::configuration::Configuration;
use crate::election::Peer;
use crate::message::{Accepted, Message, Value};
use crate::proposer::Proposer;
use crate::settings::Now;

impl Replica {
    pub fn id(&self) -> NodeId {
        self.settings.id
    }

    pub fn promised(&self) -> Ballot {
        self.acceptor.promised
    }

    pub fn leading(&self) -> Option<Ballot> {
        self.proposer.leading().map(|leading| leading.ballot)
    }

    /// True if this node is the leader and its store has all entries from earlier leaders.
    pub fn is_ready_to_serve(&self) -> bool {
        let leading = self.proposer.leading();
        leading.is_some_and(|leading| self.learner.first_unchosen > leading.own_slot)
    }

    pub fn preparing(&self) -> Option<Ballot> {
        let Proposer::Preparing(preparing) = &self.proposer else { return None };
        Some(preparing.ballot)
    }

    /// Returns this node if it is the leader, or otherwise the leader that it follows.
    pub fn leader(&self) -> Option<NodeId> {
        match self.leading() {
            Some(_) => Some(self.settings.id),
            None => self.election.followed().map(|(node, _)| node),
        }
    }

    pub fn leader_ballot(&self) -> Option<Ballot> {
        self.leading().or_else(|| self.election.followed().map(|(_, ballot)| ballot))
    }

    /// Returns the number of unplanned elections that this node has seen since it started.
    /// Leadership transfers and configuration changes do not count.
    pub fn failover_count(&self) -> u64 {
        self.failovers.count()
    }

    /// Returns the leader, provided that it appears healthy. If this node is the leader, it must be
    /// able to reach a quorum. If another node is the leader, this node must have heard from it
    /// recently.
    pub fn working_leader(&self, now: Now) -> Option<NodeId> {
        match self.leading() {
            Some(_) => self
                .election
                .leader_reaches_quorum(now.mono_us, &self.configuration)
                .then_some(self.settings.id),
            None => self.election.working_leader(now.mono_us),
        }
    }

    /// True if this node is connected, in both directions, to a quorum of voters that can accept
    /// proposals.
    pub fn reaches_quorum(&self, now: Now) -> bool {
        self.election.is_quorum_connected(now.mono_us, &self.configuration)
    }

    /// True if the leader should propose only requests that free disk space. That is the case if
    /// its own disk is nearly full, or if it cannot form a quorum without nodes whose disks are
    /// nearly full. A request that needs more space might then never be chosen, and would block all
    /// later requests.
    pub fn is_low_on_space(&self, now: Now) -> bool {
        self.election.health.disk_full
            || self.election.needs_full_disks(now.mono_us, &self.configuration)
    }

    /// True if this node cannot form a quorum without voters whose stores lag far behind their
    /// logs. A leader should then stop proposing, so that those stores can catch up.
    pub fn needs_lagging_stores(&self, now: Now) -> bool {
        self.count_other_stores(now, true) > 0
            && 1 + self.count_other_stores(now, false) < self.configuration.quorum_size()
    }

    /// True if the other voters can form a quorum in which no store lags.
    pub fn other_stores_keep_up(&self, now: Now) -> bool {
        self.count_other_stores(now, false) >= self.configuration.quorum_size()
    }

    fn count_other_stores(&self, now: Now, lags: bool) -> usize {
        let voters = self.election.connected(now.mono_us);
        let voters = voters.filter(|(node, _)| self.configuration.is_voter(*node));
        voters.filter(|(_, peer)| peer.heartbeat.store_lags == lags).count()
    }

    /// Returns two bounds for the current wall-clock time, based on the voters' clocks. The first
    /// is the latest time that a quorum of clocks has reached. The second is the earliest time that
    /// a quorum of clocks has not yet passed. A minority of wrong clocks can only widen this range.
    /// Returns `None` if no quorum is connected.
    pub fn wall_range_ms(&self, now: Now) -> Option<(u64, u64)> {
        let others = self.election.connected(now.mono_us).map(|(node, peer)| {
            let age_us = now.mono_us.saturating_sub(peer.received_us.unwrap_or(now.mono_us));
            (node, peer.heartbeat.wall_ms.saturating_add(age_us / 1_000))
        });
        let all = others.chain([(self.settings.id, self.wall_ms(now))]);
        let voters = all.filter(|(node, _)| self.configuration.is_voter(*node));
        let mut clocks: Vec<u64> = voters.map(|(_, wall_ms)| wall_ms).collect();
        clocks.sort_unstable();
        let quorum_size = self.configuration.quorum_size();
        Some((clocks[clocks.len().checked_sub(quorum_size)?], clocks[quorum_size - 1]))
    }

    /// Returns the connected peers that want to be notified of each chosen slot immediately,
    /// through [`Replica::report_chosen`].
    pub fn peers_that_want_reports(&self, now: Now) -> impl Iterator<Item = NodeId> {
        let connected = self.election.connected(now.mono_us);
        connected.filter(|(_, peer)| peer.heartbeat.wants_reports).map(|(node, _)| node)
    }

    /// Returns the lowest data size limit reported by any connected peer.
    pub fn data_bytes_max_of_others(&self, now: Now) -> Option<u64> {
        let connected = self.election.connected(now.mono_us);
        connected.map(|(_, peer)| peer.heartbeat.data_bytes_max).filter(|bytes| *bytes > 0).min()
    }

    /// Returns the lowest command size limit reported by any other member. Disconnected members
    /// count too, because they will apply the log when they return.
    pub fn command_bytes_max_of_others(&self) -> Option<u64> {
        self.election.command_limits().filter(|bytes| *bytes > 0).min()
    }

    /// Returns whether the cluster needs this node for a quorum, in which case it must accept
    /// proposals even if its disk is nearly full. Returns `None` if there is no working leader.
    pub fn is_needed_for_quorum(&self, now: Now) -> Option<bool> {
        match self.leading() {
            Some(_) => Some(!self.election.others_have_space(now.mono_us, &self.configuration)),
            None => self.election.leader_needs_full_disks(now.mono_us),
        }
    }

    /// Returns the values in `message` that this node would have to write to disk.
    pub fn values_to_persist<'a>(&self, message: &'a Message) -> Vec<&'a Value> {
        let is_new = |slot: Slot, value: &Value| {
            let entry = self.acceptor.entry(slot);
            slot >= self.learner.first_unchosen && entry.is_none_or(|entry| entry.value != *value)
        };
        let chosen: Vec<(Slot, &Value)> = match message {
            Message::Accept { ballot, slot, value, .. } => {
                let is_already_stored = self.acceptor.entry(*slot).is_some_and(|entry| {
                    [Accepted::Chosen, Accepted::Under(*ballot)].contains(&entry.accepted)
                });
                return if is_already_stored { Vec::new() } else { vec![value] };
            }
            Message::Chosen { first, values } => (first.0..).map(Slot).zip(values).collect(),
            Message::Promise { entries, .. } => {
                let chosen = entries.iter().filter(|entry| entry.accepted == Accepted::Chosen);
                chosen.filter_map(|entry| Some((entry.slot, entry.value.as_ref()?))).collect()
            }
            _ => Vec::new(),
        };
        let values_to_persist = chosen.into_iter().filter(|(slot, value)| is_new(*slot, value));
        values_to_persist.map(|(_, value)| value).collect()
    }

    /// True if this node could not apply `slot` yet, because it is missing the entry for a lower
    /// slot.
    pub fn has_gap_below(&self, slot: Slot) -> bool {
        let first_unchosen = self.learner.first_unchosen;
        slot > first_unchosen && self.acceptor.entry(first_unchosen).is_none()
    }

    /// Returns the time since the last message from the leader, or 0 on the leader itself.
    pub fn leader_silence_us(&self, now: Now) -> u64 {
        match self.leading() {
            Some(_) => 0,
            None => self.election.leader_silence_us(now.mono_us),
        }
    }

    /// True if the leader is working, and its heartbeats show that this node's messages are
    /// reaching it.
    pub fn is_heard_by_leader(&self, now: Now) -> bool {
        self.working_leader(now).is_some_and(|leader| {
            let mut connected = self.election.connected(now.mono_us);
            leader == self.settings.id || connected.any(|(node, _)| node == leader)
        })
    }

    /// Returns the current leader's first unchosen slot, as it last reported to this follower.
    pub fn leader_first_unchosen(&self) -> Slot {
        let leader = self.election.followed().and_then(|(node, _)| self.election.peers.get(&node));
        leader.map_or(Slot::ZERO, |leader| leader.first_unchosen)
    }

    /// Returns the number of gaps: slots below a chosen slot that are not known to be chosen.
    pub fn hole_count(&self) -> u64 {
        self.acceptor.hole_count(self.learner.first_unchosen)
    }

    pub fn first_unchosen(&self) -> Slot {
        self.learner.first_unchosen
    }

    /// False while the store is being replaced with a snapshot: from [`Replica::discard_store`]
    /// until [`Replica::install`].
    pub fn has_store(&self) -> bool {
        self.learner.has_store
    }

    /// Returns the approximate size of the log entries at or above `slot`, including evicted ones.
    pub fn log_bytes(&self, slot: Slot) -> u64 {
        self.evicted.bytes_from(slot) + self.acceptor.memory_from(slot)
    }

    /// Returns the approximate memory used by the log.
    pub fn log_memory_bytes(&self) -> u64 {
        self.acceptor.memory_from(Slot::FIRST)
    }

    /// Returns the slot below which all slots are known to be chosen, even if this node does not
    /// have their values.
    pub fn known_chosen_below(&self) -> Slot {
        self.acceptor.reported_chosen_below().max(self.learner.first_unchosen)
    }

    /// Returns the first slot that a peer can fetch from this node without a snapshot.
    pub fn first_available(&self) -> Slot {
        self.evicted.slots().start
    }

    /// True if the store has yet to apply slots that this node has trimmed. This happens if a
    /// snapshot or part of the journal was lost. Only a peer can supply those slots.
    pub fn needs_trimmed_slots(&self) -> bool {
        self.learner.first_unchosen < self.first_available()
    }

    /// Returns the first slot that is neither trimmed nor evicted.
    pub fn first_kept(&self) -> Slot {
        self.acceptor.first_kept
    }

    /// Returns the journal's trim position: all slots below it are trimmed. Never above
    /// `first_kept`.
    pub fn recorded_trimmed_below(&self) -> Slot {
        self.journal.trimmed_below
    }

    pub fn last_slot(&self) -> Option<Slot> {
        let evicted = self.evicted.slots();
        self.acceptor.last_slot().max((!evicted.is_empty()).then(|| evicted.end.previous()))
    }

    /// Returns a slot's accepted or chosen value, if it is in memory.
    pub fn value_at(&self, slot: Slot) -> Option<&Value> {
        self.acceptor.entry(slot).map(|entry| &entry.value)
    }

    pub fn configuration(&self) -> &Configuration {
        &self.configuration
    }

    /// True if this node is the leader and may propose a batch of `bytes` bytes now.
    pub fn has_room_for(&self, bytes: usize) -> bool {
        let leading = self.proposer.leading();
        leading.is_some_and(|leading| leading.has_room_for(bytes, self.settings.limits))
    }

    pub fn pending_count(&self) -> u64 {
        self.proposer.leading().map_or(0, |leading| leading.in_flight_count())
    }

    pub fn peer_views(&self, now: Now) -> Vec<PeerView> {
        let connected: Vec<NodeId> =
            self.election.connected(now.mono_us).map(|(node, _)| node).collect();
        let unknown = Peer::default();
        let view = |node: NodeId| {
            let connected = connected.contains(&node);
            let peer = self.election.peers.get(&node).unwrap_or(&unknown);
            PeerView {
                node,
                connected,
                // A disconnected peer's last round-trip time is stale.
                round_trip_us: peer.round_trip_us.filter(|_| connected),
                first_unchosen: peer.first_unchosen,
                can_accept: peer.heartbeat.can_accept,
            }
        };
        self.other_members().into_iter().map(view).collect()
    }

    /// For the model checker: hashes all state that determines how this replica reacts to messages,
    /// except for time-dependent state. Two replicas with the same hash behave identically. Clocks,
    /// random numbers, statistics and the entries that peers are missing are excluded. The highest
    /// ballot seen is included only if the node will start more ballots (`may_start_ballots`).
    pub fn hash_state<H: Hasher>(&self, may_start_ballots: bool, hasher: &mut H) {
        self.configuration.hash(hasher);
        self.membership.previous.as_ref().map(|previous| previous.number).hash(hasher);
        self.acceptor.hash_state(self.learner.first_unchosen, hasher);
        self.proposer.hash_state(hasher);
        self.learner.hash(hasher);
        self.read_index.hash(hasher);
        may_start_ballots.then_some(self.ids.highest_seen).hash(hasher);
        self.ids.batch_count.hash(hasher);
        self.journal.hash_withheld(hasher);
    }

    /// For the model checker: hashes the grants, leases and leadership transfers, with times
    /// relative to `now`. `last` is the highest ballot in this model checker run. If a leadership
    /// transfer can still happen (`may_transfer`), the hash also covers which slots each member has
    /// accepted.
    pub fn hash_leases<H: Hasher>(
        &self,
        now: Now,
        last: Option<Ballot>,
        may_transfer: bool,
        hasher: &mut H,
    ) {
        self.leases.granter.hash_at(now.mono_us, last, hasher);
        self.leases.holder.hash_at(now.mono_us, self.election.heartbeats.sequence, hasher);
        // Hash the followed leader only if it can affect later steps: its ballot is above this
        // node's promise, or this node has a pending candidacy. Otherwise the next heartbeat from
        // any leader overwrites that state.
        let promised = self.acceptor.promised;
        let is_relevant =
            |ballot: Ballot| ballot > promised || self.leases.granter.has_pending_candidacy;
        self.election.followed().filter(|(_, ballot)| is_relevant(*ballot)).hash(hasher);
        self.released.map(|released| (released.ballot, released.to)).hash(hasher);
        if let Some(leading) = self.proposer.leading() {
            self.election.heartbeats.hash_ages(now.mono_us, self.grant_us(), hasher);
            may_transfer.then(|| leading.hash_deliveries(hasher));
        }
    }

    /// For the model checker: hashes all time-dependent state, some of which
    /// [`Replica::hash_leases`] ignores. A test runs with both hashes to show that the ignored
    /// state does not matter.
    pub fn hash_leases_in_full<H: Hasher>(&self, now: Now, hasher: &mut H) {
        (now.mono_us, &self.leases.granter, &self.leases.holder, self.released).hash(hasher);
        self.election.hash_in_full(hasher);
        if let Some(leading) = self.proposer.leading() {
            leading.hash_deliveries(hasher);
        }
    }
}
