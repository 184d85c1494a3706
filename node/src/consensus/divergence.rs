//! Detects divergence: nodes that hold different data after applying the same slots. It can be
//! caused by faulty memory, a faulty disk or a bug. Restoring a disk from a stale copy can also
//! cause it, if different values are then chosen for old slots.
//!
//! Each node periodically sends its peers a hash of its state. When two nodes connect, each first
//! sends the hash of its latest slot, and the node that is further ahead compares it with its own
//! hash for that slot. Divergence is therefore detected before the nodes accept each other's votes,
//! and from then on they ignore each other's protocol messages ([`DivergenceCheck::contradicts`]).
//!
//! The leader and any node that is shutting down also send the hash of their latest slot, and the
//! others reply with theirs. This lets a majority *confirm* the last slot even in an idle cluster
//! (`replay_check.rs`).
//!
//! Only a quorum of nodes with the same state may continue:
//! - A node stops if a majority of all members agrees on a different state. A file in its data
//!   directory prevents the same release from starting again (`disk/lockout.rs`).
//! - If no state has a majority, the nodes that disagree wait [`DISPUTE_US`] for the other members
//!   and then stop. Without a quorum in the same state, the cluster could not serve clients anyway.
//!   These nodes can be restarted until enough members are running to decide. Only a node that
//!   rejected a peer for having a stale disk stays down (DESIGN §3, "Fencing").

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use paxos::{NodeId, Slot};
use rules::rule;

use super::Consensus;
use crate::exchange::State;

/// Each node sends its peers a hash of its state after every 64th slot.
const HASH_EVERY_SLOTS: u64 = 64;
/// Maximum number of periodic hashes sent to a newly connected peer.
const RESENT_HASHES_MAX: u64 = 64;
/// Number of recent slots whose hashes a node keeps. They take 2 MiB of memory.
const OWN_HASHES_MAX: usize = 1 << 16;
const PEER_HASHES_MAX: usize = 2 * RESENT_HASHES_MAX as usize;
/// How long two nodes that disagree wait for other members to decide which state is correct. Long
/// enough for members that start at the same time to connect to each other.
pub const DISPUTE_US: u64 = 1_000_000;

/// The members, grouped by their state hash after a given slot.
type Groups = BTreeMap<u128, Vec<NodeId>>;

/// A slot for which nodes reported different states.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Divergence {
    pub slot: Slot,
    /// True if a majority of all members shares one state and this node has a different one.
    pub diverged: bool,
    pub groups: Groups,
    /// For each member, the latest slot for which this node has that member's state hash.
    pub newest: Vec<(NodeId, Slot)>,
}

impl Divergence {
    /// Returns the state shared by the most members.
    pub fn most_common(&self) -> State {
        let largest = self.groups.iter().max_by_key(|(_, holders)| holders.len());
        (self.slot, *largest.expect("a divergence has two groups").0)
    }
}

#[derive(Debug, Default)]
pub struct DivergenceCheck {
    /// This node's state hash after each recent slot, without gaps.
    own: VecDeque<State>,
    peers: BTreeMap<NodeId, VecDeque<State>>,
    /// The first slot whose periodic hash has not been sent to the peers yet.
    first_unsent: Slot,
    /// Slots whose state hashes must be sent soon, in addition to the periodic ones. Once sent,
    /// they move to `sent`.
    slots_to_send: BTreeSet<Slot>,
    sent: BTreeSet<Slot>,
    /// The last slot that this node asked its peers to confirm.
    confirmation_slot: Slot,
    /// Divergent slots before this one are already counted in `mismatches`.
    first_uncounted: Slot,
    mismatches: u64,
    /// The latest slot for which a majority has the same state hash as this node. Those members
    /// also agree on all earlier slots.
    confirmed_slot: Slot,
    /// Peers whose state differed at the last comparison.
    disagreeing_peers: BTreeSet<NodeId>,
    diverged: Option<Divergence>,
    /// A divergence in which no state has a majority, and the time at which this node started
    /// waiting for more members to break the tie. The wait starts at the first call to
    /// [`DivergenceCheck::expired_dispute`].
    disputed: Option<(Divergence, Option<u64>)>,
}

impl DivergenceCheck {
    /// Adds this node's state hash after an applied slot. A gap means that a snapshot was
    /// installed, in which case the older hashes are discarded.
    pub fn add(&mut self, state: State) {
        if self.newest_own_state().is_some_and(|(newest, _)| newest.next() != state.0) {
            self.own.clear();
        }
        self.own.push_back(state);
        if self.own.len() > OWN_HASHES_MAX {
            self.own.pop_front();
        }
    }

    fn own_state_at(&self, slot: Slot) -> Option<State> {
        let (first, _) = self.own.front()?;
        self.own.get(slot.0.checked_sub(first.0)? as usize).copied()
    }

    /// Returns this node's periodic state hashes, oldest first.
    pub fn own(&self) -> impl Iterator<Item = State> + '_ {
        let last = self.newest_own_state().map_or(0, |(slot, _)| slot.0 / HASH_EVERY_SLOTS);
        let periods = last.saturating_sub(RESENT_HASHES_MAX - 1).max(1)..=last;
        periods.filter_map(|period| self.own_state_at(Slot(period * HASH_EVERY_SLOTS)))
    }

    /// Returns the latest state that this node shares with a majority.
    pub fn confirmed(&self) -> Option<State> {
        self.own_state_at(self.confirmed_slot)
    }

    /// Number of slots for which another node reported a different state hash.
    pub fn mismatches(&self) -> u64 {
        self.mismatches
    }

    /// Returns `Some` if this node's state has diverged from the majority's. The node must then
    /// stop and stay down.
    pub fn diverged(&self) -> Option<&Divergence> {
        self.diverged.as_ref()
    }

    /// Whether `peer`'s state differs from this node's. If so, its votes and chosen values must be
    /// ignored.
    pub fn contradicts(&self, peer: NodeId) -> bool {
        self.disagreeing_peers.contains(&peer)
    }

    /// Whether `peer`'s state hash for this node's latest slot matches this node's.
    pub fn shares_newest_state(&self, peer: NodeId) -> bool {
        let both = self.newest_own_state().zip(self.peers.get(&peer));
        both.is_some_and(|(own, peer_states)| peer_states.contains(&own))
    }

    pub fn newest_own_state(&self) -> Option<State> {
        self.own.back().copied()
    }

    /// Returns a divergence that no majority has resolved in time. The node must then stop until
    /// more members are running. `None` if there is none, or if the node may still wait for other
    /// members.
    pub fn expired_dispute(&mut self, now_us: u64) -> Option<&Divergence> {
        let (divergence, since_us) = self.disputed.as_mut()?;
        let is_over = now_us >= *since_us.get_or_insert(now_us) + DISPUTE_US;
        rule!(DivergenceWithoutMajorityStopsNodes, is_over).then_some(divergence)
    }

    /// Returns the state hashes that must be sent to the peers now, and marks them as sent.
    pub fn take_unsent(&mut self) -> Vec<State> {
        let slots = std::mem::take(&mut self.slots_to_send);
        let mut unsent: Vec<State> =
            slots.iter().filter_map(|slot| self.own_state_at(*slot)).collect();
        self.sent.extend(slots);
        unsent.extend(self.own().filter(|(slot, _)| *slot >= self.first_unsent));
        self.first_unsent = self.own().last().map_or(self.first_unsent, |(slot, _)| slot.next());
        unsent
    }

    /// Asks the peers to confirm this node's latest state hash, at most once per slot.
    fn ask_for_confirmation(&mut self) {
        if let Some((slot, _)) = self.newest_own_state()
            && slot > self.confirmation_slot.max(self.confirmed_slot)
        {
            self.confirmation_slot = slot;
            self.slots_to_send.insert(slot);
        }
    }

    pub fn has_slots_to_send(&self) -> bool {
        !self.slots_to_send.is_empty()
    }

    /// Marks the latest state hash and all periodic hashes as unsent. Called when a peer connects.
    pub fn resend_all(&mut self) {
        self.first_unsent = Slot(0);
        self.sent.clear();
        self.slots_to_send.extend(self.newest_own_state().map(|(slot, _)| slot));
    }

    /// Forgets a restarted peer's state hashes, because its state may have changed.
    pub fn forget(&mut self, peer: NodeId) {
        if rule!(HashesOfPreviousProcessAreDiscarded, true) {
            self.peers.remove(&peer);
            if self.disagreeing_peers.remove(&peer) && self.disagreeing_peers.is_empty() {
                self.disputed = None;
            }
        }
    }

    /// Records state hashes received from a peer.
    pub fn receive(&mut self, from: NodeId, states: Vec<State>) {
        let peer_states = self.peers.entry(from).or_default();
        for state in states {
            peer_states.retain(|(slot, _)| *slot != state.0);
            peer_states.push_back(state);
            if peer_states.len() > PEER_HASHES_MAX {
                peer_states.pop_front();
            }
        }
    }

    /// Compares the state hashes of all members. Returns a divergence if it has not been reported
    /// before, or if a majority now disagrees with this node.
    pub fn evaluate(&mut self, me: NodeId, members: &[NodeId]) -> Option<Divergence> {
        if self.diverged.is_some() {
            return None;
        }
        if let Some((slot, _)) = self.newest_own_state().filter(|_| members == [me]) {
            self.confirmed_slot = slot;
        }
        let compared = self.groups(me, members);
        self.sent.retain(|slot| compared.contains_key(slot) || *slot == self.confirmation_slot);
        // Count only members toward the majority: this node itself may still be joining.
        let is_majority = |holders: &&Vec<NodeId>| {
            holders.iter().filter(|id| members.contains(id)).count() > members.len() / 2
        };
        let mut found = None;
        for (slot, groups) in compared {
            // Hashes are sent automatically only for every 64th slot. For any other slot, this node
            // must send its hash explicitly so that the peer can compare too.
            if slot.0 % HASH_EVERY_SLOTS != 0 && !self.sent.contains(&slot) {
                self.slots_to_send.insert(slot);
            }
            for holders in groups.values() {
                if holders.contains(&me) {
                    self.disagreeing_peers.retain(|peer| !holders.contains(peer));
                } else {
                    self.disagreeing_peers.extend(holders);
                }
            }
            let majority = groups.values().find(is_majority);
            let is_confirmed = majority.is_some_and(|holders| holders.contains(&me));
            if is_confirmed {
                self.confirmed_slot = self.confirmed_slot.max(slot);
                self.disputed = self.disputed.take().filter(|(disputed, _)| disputed.slot > slot);
            }
            if groups.len() == 1 {
                continue;
            }
            let diverged = rule!(DivergedNodeStops, majority.is_some() && !is_confirmed);
            let newest = self.newest(me, members);
            let contradiction = Divergence { slot, diverged, groups, newest };
            if diverged {
                self.diverged = Some(contradiction.clone());
                return Some(contradiction);
            }
            if self.confirmed_slot < slot {
                self.disputed.get_or_insert_with(|| (contradiction.clone(), None));
            }
            if slot >= self.first_uncounted {
                self.first_uncounted = slot.next();
                self.mismatches += 1;
                found = found.or(Some(contradiction));
            }
        }
        found
    }

    /// Groups the members by their state hash for each slot from `confirmed_slot` onward, and for
    /// the latest slot of a lagging peer. Skips slots for which this node has no hash.
    fn groups(&self, me: NodeId, members: &[NodeId]) -> BTreeMap<Slot, Groups> {
        let mut groups = BTreeMap::new();
        for (peer, states) in self.peers.iter().filter(|(peer, _)| members.contains(peer)) {
            let newest = states.iter().map(|(slot, _)| *slot).max().unwrap_or_default();
            for (slot, hash) in
                states.iter().filter(|(slot, _)| *slot >= self.confirmed_slot.min(newest))
            {
                let Some((_, own)) = self.own_state_at(*slot) else { continue };
                let known = groups.entry(*slot).or_insert_with(|| Groups::from([(own, vec![me])]));
                known.entry(*hash).or_default().push(*peer);
            }
        }
        groups
    }

    /// Returns each member's latest slot with a known state hash.
    fn newest(&self, me: NodeId, members: &[NodeId]) -> Vec<(NodeId, Slot)> {
        let peer_states = self.peers.iter().filter(|(peer, _)| members.contains(peer));
        let peer_states =
            peer_states.map(|(peer, states)| (*peer, states.iter().map(|(slot, _)| *slot).max()));
        let all = peer_states.chain([(me, self.newest_own_state().map(|(slot, _)| slot))]);
        all.filter_map(|(node, slot)| Some((node, slot?))).collect()
    }
}

impl Consensus {
    pub fn receive_states(&mut self, from: NodeId, states: Vec<State>) {
        self.divergence.receive(from, states);
        self.evaluate_states();
    }

    /// Asks the peers to confirm the latest state hash if this node is the leader or is stopping.
    /// Call this about ten times per second, before [`Consensus::take_unsent_states`].
    pub fn ask_for_confirmation(&mut self) {
        if rule!(LastSlotIsConfirmed, self.serves_as_leader() || self.is_stopping) {
            self.divergence.ask_for_confirmation();
        }
    }

    /// Compares all state hashes again, because this node may have applied more slots since the
    /// last comparison. Returns the hashes that must be sent to the peers now.
    pub fn take_unsent_states(&mut self) -> Vec<State> {
        self.evaluate_states();
        if self.replay.has_passed() { self.divergence.take_unsent() } else { Vec::new() }
    }

    fn evaluate_states(&mut self) {
        let members: Vec<NodeId> = self.configuration().members.keys().copied().collect();
        if let Some(contradiction) = self.divergence.evaluate(self.replica.id(), &members) {
            tracing::error!(
                %contradiction,
                "divergence detected: nodes hold different data after applying the same log; run \
                 `paxosctl status` for next steps"
            );
        }
    }
}

impl std::fmt::Display for Divergence {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "after slot {} the nodes hold different data:", self.slot)?;
        for (hash, holders) in &self.groups {
            let holders: Vec<String> = holders.iter().map(NodeId::to_string).collect();
            write!(f, " {hash:032x} ({})", holders.join(", "))?;
        }
        let newest = self.newest.iter().map(|(node, slot)| format!("{node} slot {slot}"));
        write!(f, "; newest slot with a known state: {}", newest.collect::<Vec<_>>().join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: NodeId = NodeId(1);

    /// Compares the hashes of all members after slot 64. `hashes` starts with this node's hash, and
    /// holds `None` for each member that has not sent one.
    fn evaluated(hashes: &[Option<u128>]) -> (Option<Divergence>, DivergenceCheck) {
        let mut divergence = DivergenceCheck::default();
        let members: Vec<NodeId> = (1..=hashes.len() as u32).map(NodeId).collect();
        for (member, hash) in members.iter().zip(hashes) {
            match hash {
                Some(hash) if *member == ME => divergence.add((Slot(64), *hash)),
                Some(hash) => divergence.receive(*member, vec![(Slot(64), *hash)]),
                None => {}
            }
        }
        (divergence.evaluate(ME, &members), divergence)
    }

    #[test]
    fn node_has_diverged_only_if_a_majority_disagrees_with_it() {
        // Each case lists the hashes of all members, whether a divergence is expected, and whether
        // this node has diverged from a majority.
        let cases: [(&[Option<u128>], bool, bool); 10] = [
            (&[Some(1), Some(1), Some(1)], false, false),
            (&[Some(1), Some(2), Some(2)], true, true),
            (&[Some(1), Some(1), Some(2)], true, false),
            (&[Some(1), Some(2), Some(3)], true, false),
            (&[Some(1), Some(2)], true, false),
            // Two of five members disagree with this node. The other two have not reported and may
            // still agree with it, so there is no majority against it.
            (&[Some(1), Some(2), Some(2), None, None], true, false),
            (&[Some(1), Some(2), Some(2), None, Some(2)], true, true),
            (&[Some(1), Some(1), Some(2), Some(2)], true, false),
            (&[None, Some(2), Some(2)], false, false),
            (&[Some(1), None, None], false, false),
        ];
        for (hashes, differs, diverged) in cases {
            let (found, divergence) = evaluated(hashes);
            assert_eq!(found.is_some(), differs, "{hashes:?}");
            assert_eq!(divergence.diverged().is_some(), diverged, "{hashes:?}");
        }
    }

    #[test]
    fn each_divergent_slot_is_counted_once() {
        let mut divergence = DivergenceCheck::default();
        let members = [ME, NodeId(2)];
        divergence.add((Slot(64), 1));
        divergence.receive(NodeId(2), vec![(Slot(128), 2)]);
        assert_eq!(divergence.evaluate(ME, &members), None);
        divergence.add((Slot(128), 1));
        let found = divergence.evaluate(ME, &members).expect("the hashes differ");
        assert_eq!((found.slot, found.diverged), (Slot(128), false));
        assert!(found.to_string().contains("slot 128"), "{found}");
        assert_eq!((divergence.evaluate(ME, &members), divergence.mismatches()), (None, 1));
        // Node 9 is not a member of the cluster, so its different hash is ignored.
        divergence.receive(NodeId(9), vec![(Slot(64), 7)]);
        assert_eq!(divergence.evaluate(ME, &members), None);
    }

    #[test]
    fn each_hash_is_sent_once() {
        let mut divergence = DivergenceCheck::default();
        for slot in 1..=6_400 {
            divergence.add((Slot(slot), 1));
        }
        assert_eq!(divergence.take_unsent().len(), 64);
        assert_eq!(divergence.take_unsent(), []);
        for slot in 6_401..=6_470 {
            divergence.add((Slot(slot), 1));
        }
        assert_eq!(divergence.take_unsent(), [(Slot(6_464), 1)]);
        divergence.resend_all();
        let sent = divergence.take_unsent();
        assert_eq!((sent.len(), sent[0].0), (65, Slot(6_470)), "the latest hash comes first");
    }

    /// Returns node 1's `DivergenceCheck` in a three-node cluster. Nodes 1 and 2 have different
    /// states after slot 70, and node 3 has not reported its state.
    fn disputed() -> DivergenceCheck {
        let mut divergence = DivergenceCheck::default();
        for slot in 1..=80 {
            divergence.add((Slot(slot), 1));
        }
        divergence.receive(NodeId(2), vec![(Slot(70), 2)]);
        let found = divergence.evaluate(ME, &THREE).expect("the hashes differ");
        assert_eq!((found.slot, found.diverged), (Slot(70), false));
        assert!(
            found.to_string().contains("newest slot with a known state: n2 slot 70, n1 slot 80"),
            "{found}"
        );
        divergence
    }

    const THREE: [NodeId; 3] = [ME, NodeId(2), NodeId(3)];

    #[test]
    fn node_stops_if_no_majority_decides() {
        let mut divergence = disputed();
        assert_eq!(divergence.take_unsent()[0], (Slot(70), 1), "the peers must be told");
        assert_eq!(divergence.expired_dispute(5), None);
        assert_eq!(divergence.expired_dispute(4 + DISPUTE_US), None);
        assert!(
            divergence.expired_dispute(5 + DISPUTE_US).is_some_and(|found| found.slot == Slot(70))
        );
    }

    #[test]
    fn third_member_breaks_the_tie_either_way() {
        for (slot, state, diverged) in [(70, 1, false), (75, 1, false), (70, 2, true)] {
            let mut divergence = disputed();
            assert_eq!(divergence.expired_dispute(0), None);
            divergence.receive(NodeId(3), vec![(Slot(slot), state)]);
            divergence.evaluate(ME, &THREE);
            assert_eq!(divergence.diverged().is_some(), diverged, "{slot} {state}");
            assert_eq!(
                divergence.expired_dispute(2 * DISPUTE_US).is_some(),
                diverged,
                "{slot} {state}"
            );
        }
    }

    #[test]
    fn only_members_confirm_a_state() {
        for (members, is_confirmed) in
            [(&THREE[..1], true), (&THREE[..], true), (&THREE[1..], false)]
        {
            let mut divergence = DivergenceCheck::default();
            divergence.add((Slot(5), 1));
            divergence.receive(NodeId(2), vec![(Slot(5), 1)]);
            divergence.evaluate(ME, members);
            assert_eq!(divergence.confirmed().is_some(), is_confirmed, "{members:?}");
        }
    }

    #[test]
    fn peer_behind_the_confirmed_slot_is_compared_and_gets_one_reply() {
        let mut divergence = disputed();
        divergence.receive(NodeId(3), vec![(Slot(80), 1)]);
        divergence.evaluate(ME, &THREE);
        divergence.take_unsent();
        divergence.forget(NodeId(2));
        for reply in [&[(Slot(71), 1)][..], &[]] {
            divergence.receive(NodeId(2), vec![(Slot(71), 2)]);
            divergence.evaluate(ME, &THREE);
            assert!(divergence.contradicts(NodeId(2)));
            assert_eq!(divergence.take_unsent(), reply);
        }
    }

    /// Installing a snapshot from a peer discards the hashes of this node's earlier states.
    #[test]
    fn states_before_an_installed_snapshot_are_forgotten() {
        let mut divergence = DivergenceCheck::default();
        for slot in (1..=80).chain(200..=210) {
            divergence.add((Slot(slot), 1));
        }
        divergence.receive(NodeId(2), vec![(Slot(70), 2), (Slot(200), 1)]);
        assert_eq!(divergence.evaluate(ME, &THREE), None);
    }
}
