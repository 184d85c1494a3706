//! Leader election: decides from the other nodes' heartbeats whether this node should try to become
//! leader. It never affects safety. Two simultaneous leaders slow the cluster down, but cannot
//! cause wrong results.
//!
//! The default strategy, `Ballot`, takes two ideas from *Omni-Paxos* (EuroSys '23):
//! - A leader must be *quorum-connected*: it can reach a quorum in both directions.
//! - Every node reports in its heartbeats whether it has a working leader (whether it is "happy").
//!
//! A node starts an election only if it is quorum-connected and none of the nodes that it can reach
//! has a working leader. As a result, the cluster survives the partial network partitions described
//! in the Omni-Paxos paper, and a rejoining node cannot disrupt a working leader. Nodes that cannot
//! accept proposals are treated as unreachable (*gray failure*, PITFALLS 103).
//!
//! The `HighestId` strategy comes from the lecture *Implementing Replicated Logs with Paxos*: a
//! node becomes leader if it receives no heartbeat from a node with a higher id for two heartbeat
//! intervals. A node that cannot reach a quorum cannot lead, so the others do not wait for it.

mod connectivity;
mod deciding;
mod heartbeats;
mod peer;
mod slowness;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{Hash, Hasher};

use rules::rule;

use crate::ballot::{Ballot, NodeId};
use crate::message::Heartbeat;
use crate::output::Deposed;
use crate::settings::{ElectionStrategy, Settings, transmit_us};

use heartbeats::Heartbeats;
pub(crate) use peer::{Peer, Sent};
pub use slowness::ResourceUsage;
use slowness::Slowness;

#[derive(Clone, Copy, Debug)]
struct FollowedLeader {
    node: NodeId,
    ballot: Ballot,
    heard_us: u64,
    can_choose: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProposerState {
    Following,
    Preparing,
    Leading,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Stay,
    TakeOver,
    /// This leader cannot accept proposals but other nodes can, so one of them should take over.
    TransferLeadership,
    StepDown(Deposed),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Health {
    /// True if this node can accept proposals. False if, for example, its disk is full or a journal
    /// record has been waiting 500 ms for an fsync.
    pub(crate) can_accept: bool,
    pub(crate) disk_full: bool,
    pub(crate) data_bytes_max: u64,
    pub(crate) command_bytes_max: u64,
    /// True if the store (the state machine) is far behind in applying the log.
    pub(crate) store_lags: bool,
    pub(crate) wants_reports: bool,
}

/// Election backoff: how long this node waits before its next candidacy, and how many times phase 1
/// has failed.
#[derive(Clone, Copy, Debug, Default)]
struct Backoff {
    /// This node does not start an election before this time. Set when this node loses an election
    /// or stops being the leader, and cleared when a new leader is elected.
    own_until_us: u64,
    /// This node does not start an election before this time, because it promised another
    /// candidate's ballot and is giving that candidate time to finish.
    candidate_until_us: u64,
    /// The ballot of the candidate that this node is waiting for. Zero if it is not known yet.
    candidate: Ballot,
    /// The number of ballots that this node has promised since a leader was last elected.
    attempts: u32,
}

#[derive(Clone, Debug, Default)]
struct History {
    /// The highest ballot of any leader that this node has seen, including itself.
    newest: Ballot,
    /// The times of all elections in the last minute.
    times_us: VecDeque<u64>,
}

#[derive(Clone, Debug)]
pub(crate) struct Election {
    settings: Settings,
    pub(crate) health: Health,
    pub(crate) peers: BTreeMap<NodeId, Peer>,
    followed: Option<FollowedLeader>,
    pub(crate) heartbeats: Heartbeats,
    pub(crate) slowness: Slowness,
    backoff: Backoff,
    history: History,
    started_us: u64,
    pub(crate) last_tick_us: u64,
    /// When this node became eligible to start an election. `None` while it is not eligible.
    eligible_since_us: Option<u64>,
    /// When this node was last quorum-connected.
    quorum_connected_us: u64,
    /// When this node last received an Accept, including its own Accepts as leader.
    pub(crate) last_accept_us: u64,
    elected_us: Option<u64>,
    /// When another voter began to reach more members than this leader does. `None` if no voter
    /// currently does.
    pub(crate) better_connected_since_us: Option<u64>,
    /// Random jitter added to the election timeout (`silence_us`). Regenerated after each election.
    jitter_us: u64,
    random: u64,
}

/// Maximum size of a log value in bytes. See `VALUE_BYTES_MAX` in `node/src/wire.rs`.
const VALUE_BYTES_MAX: usize = 16 << 20;
const MINUTE_US: u64 = 60_000_000;
/// After this long without an Accept, heartbeats are sent half as often.
const IDLE_AFTER_US: u64 = 5_000_000;
/// An idle node doubles its heartbeat interval only if the result is within this limit. The limit
/// is below 100 ms, because the event loop treats a 100 ms gap between iterations as a process
/// pause.
const IDLE_INTERVAL_US_MAX: u64 = 80_000;

impl Election {
    pub(crate) fn new(settings: &Settings, now_us: u64) -> Election {
        let mut election = Election {
            settings: settings.clone(),
            health: Health {
                can_accept: true,
                disk_full: false,
                data_bytes_max: 0,
                command_bytes_max: 0,
                store_lags: false,
                wants_reports: false,
            },
            peers: BTreeMap::new(),
            followed: None,
            heartbeats: Heartbeats::default(),
            slowness: Slowness::default(),
            backoff: Backoff::default(),
            history: History::default(),
            started_us: now_us,
            last_tick_us: now_us,
            eligible_since_us: None,
            quorum_connected_us: now_us,
            last_accept_us: now_us,
            elected_us: None,
            better_connected_since_us: None,
            jitter_us: 0,
            random: settings.seed,
        };
        election.jitter_us = election.random_up_to(settings.timing.silence_jitter_us);
        election
    }

    pub(crate) fn peer_or_new(&mut self, node: NodeId) -> &mut Peer {
        self.peers.entry(node).or_default()
    }

    // ---- heartbeats ---------------------------------------------------------------------------

    /// Returns true if a heartbeat is due, and schedules the next one.
    pub(crate) fn heartbeat_is_due(&mut self, now_us: u64, is_steady_state: bool) -> bool {
        let pause_us = if is_steady_state { self.idle_delay_us(now_us) } else { 0 };
        self.heartbeats.is_due(now_us, self.settings.timing.heartbeat_us + pause_us)
    }

    /// Returns the extra time to add to the heartbeat interval. While there are no writes, the
    /// interval is doubled to save CPU time. A short lease may then expire between two heartbeats,
    /// in which case the next read needs a quorum round.
    fn idle_delay_us(&self, now_us: u64) -> u64 {
        let interval_us = self.settings.timing.heartbeat_us;
        let may_wait = self.settings.election == ElectionStrategy::Ballot
            && 2 * interval_us <= IDLE_INTERVAL_US_MAX;
        let is_idle = now_us.saturating_sub(self.last_accept_us) >= IDLE_AFTER_US;
        if may_wait && is_idle { interval_us } else { 0 }
    }

    pub(crate) fn on_accept(&mut self, now_us: u64) {
        // Ticks were further apart while this node was idle. Advance `last_tick_us`, so that
        // `detect_pause` does not mistake the longer interval for a process pause.
        self.last_tick_us += self.idle_delay_us(now_us);
        self.last_accept_us = now_us;
    }

    /// Returns when this node next has to act if no message arrives. Call this only if
    /// `Replica::is_steady_state` returns true. Returns `now_us` if the leader's heartbeat is
    /// overdue, so that a leader failure is detected promptly.
    pub(crate) fn next_due_us(&self, now_us: u64) -> u64 {
        let interval_us = self.settings.timing.heartbeat_us;
        let pause_us = self.idle_delay_us(now_us);
        let next_us = self.heartbeats.next_us(interval_us + pause_us);
        let Some(FollowedLeader { heard_us, .. }) = self.followed else { return next_us };
        let missed_us = heard_us + 2 * interval_us + pause_us;
        // A follower normally sends its heartbeat when the leader's heartbeat arrives, so it waits
        // slightly longer than its own interval.
        if now_us < missed_us { missed_us.min(next_us + interval_us / 4) } else { now_us }
    }

    /// Returns the sequence number of `peer`'s last heartbeat and the time since it arrived, or (0, 0)
    /// if none has arrived. This node echoes both values in its next heartbeat to `peer`.
    pub(crate) fn echo_to(&self, peer: NodeId, now_us: u64) -> (u64, u64) {
        match self.peers.get(&peer) {
            Some(Peer { heartbeat, received_us: Some(received_us), .. }) => {
                (heartbeat.sequence, now_us.saturating_sub(*received_us))
            }
            _ => (0, 0),
        }
    }

    pub(crate) fn on_heartbeat(&mut self, from: NodeId, heartbeat: Heartbeat, now_us: u64) {
        match heartbeat.leading {
            Some(ballot) => {
                let can_choose = heartbeat.quorum_connected;
                if self.followed.is_none_or(|followed| ballot >= followed.ballot) {
                    self.follow(FollowedLeader {
                        node: from,
                        ballot,
                        heard_us: now_us,
                        can_choose,
                    });
                    self.heartbeats.align_with_leader(now_us, self.settings.timing.heartbeat_us);
                }
            }
            None => self.followed = self.followed.filter(|followed| followed.node != from),
        }
        let echoed_us = self.heartbeats.sent_us(heartbeat.echo);
        let peer = self.peer_or_new(from);
        if let Some(echoed_us) = echoed_us {
            peer.echoed_us = peer.echoed_us.max(Some(echoed_us));
            let round_trip_us = now_us.saturating_sub(echoed_us);
            peer.record_round_trip(round_trip_us.saturating_sub(heartbeat.echo_age_us));
        }
        peer.received_us = Some(now_us);
        peer.first_unchosen = heartbeat.first_unchosen;
        peer.heartbeat = heartbeat;
    }

    /// Handles a phase 2 message for `ballot`, which proves that the ballot's leader is alive.
    pub(crate) fn on_leader_message(&mut self, ballot: Ballot, now_us: u64) {
        match &mut self.followed {
            Some(followed) if ballot < followed.ballot => {}
            Some(followed) if ballot == followed.ballot => followed.heard_us = now_us,
            _ => {
                let node = ballot.node;
                self.follow(FollowedLeader { node, ballot, heard_us: now_us, can_choose: true });
            }
        }
    }

    fn follow(&mut self, leader: FollowedLeader) {
        if self.is_new_leadership(leader.ballot) {
            rule!(ElectionsOfOthersCount, self.count_election(leader.heard_us));
        }
        // Stop waiting for a candidate once there is a leader with the same or a higher ballot. A
        // delayed message from an earlier leader with a lower ballot says nothing about the
        // candidate.
        if leader.ballot >= self.backoff.candidate {
            self.backoff.candidate_until_us = leader.heard_us;
        }
        self.followed = Some(leader);
    }

    // ---- events -------------------------------------------------------------------------------

    /// Called when this node promises `ballot`. If the candidate is another node, this node does
    /// not start an election until the candidate has had time to complete phase 1. A candidate that
    /// needs more time says so in its heartbeats.
    pub(crate) fn on_promised(&mut self, ballot: Ballot, now_us: u64) {
        if ballot.node != self.settings.id {
            self.followed = self.followed.filter(|followed| followed.ballot >= ballot);
            self.backoff.candidate_until_us = now_us + self.settings.timing.phase1_us;
            self.backoff.candidate = ballot;
        }
        if ballot > self.history.newest {
            self.backoff.attempts += 1;
        }
    }

    /// Called when a newer configuration takes effect, which invalidates the previous
    /// configuration's ballots. If the cluster had a leader (`led`), this node delays its next
    /// election, so that the leader has time to start a new ballot or transfer leadership.
    pub(crate) fn on_configuration(&mut self, members: &BTreeSet<NodeId>, led: bool, now_us: u64) {
        self.peers.retain(|node, _| members.contains(node));
        self.followed = None;
        if led {
            self.backoff.candidate = Ballot::ZERO;
            self.backoff.candidate_until_us = now_us + self.settings.timing.phase1_us;
        }
    }

    /// Called when the connection to `peer` closes. Returns true if `peer` was the leader, which is
    /// then considered unreachable. Any other peer is still considered reachable until the usual
    /// timeout, so that a leader does not lose its quorum because a single connection closed.
    pub(crate) fn on_disconnected(&mut self, peer: NodeId) -> bool {
        let was_leader = self.followed.is_some_and(|followed| followed.node == peer);
        // With the highest-id strategy, keep following the leader even though its connection
        // closed. The leader may reconnect. If it does not, it times out after two heartbeat
        // intervals anyway.
        let is_gone = was_leader && self.settings.election == ElectionStrategy::Ballot;
        if let Some(peer) = self.peers.get_mut(&peer) {
            peer.on_new_connection();
            if is_gone {
                (peer.received_us, peer.echoed_us) = (None, None);
            }
        }
        if is_gone {
            self.followed = None;
        }
        was_leader
    }

    pub(crate) fn on_elected(&mut self, ballot: Ballot, now_us: u64) {
        self.followed = None;
        self.quorum_connected_us = now_us;
        self.elected_us = Some(now_us);
        self.better_connected_since_us = None;
        if self.is_new_leadership(ballot) {
            self.count_election(now_us);
        }
    }

    /// Called when this node stops being the leader or a candidate. The node backs off for a random
    /// time before its next candidacy, and for longer after each failed attempt. Otherwise dueling
    /// proposers could preempt each other indefinitely, leaving the cluster without a leader
    /// (PITFALLS 21).
    pub(crate) fn on_deposed(&mut self, reason: Deposed, led: bool, now_us: u64) {
        let timing = self.settings.timing;
        self.eligible_since_us = None;
        match reason {
            // Back off so that a better-connected node can take over.
            Deposed::LostQuorum => self.wait_until(now_us + 2 * timing.silence_us),
            // No backoff is needed. If this node has promised a higher ballot, `on_promised`
            // already makes it wait for that candidate.
            Deposed::OwnPromise
            | Deposed::HigherId
            | Deposed::NewConfiguration
            | Deposed::TransferredLeadership => {}
            Deposed::Nacked | Deposed::Superseded | Deposed::GaveUp => {
                let attempts = self.backoff.attempts;
                // This node's phase 1 failed, but another node may succeed, for example because it
                // already has the large values that this node would have to download. Back off long
                // enough for another node to start and finish an attempt. There are two exceptions
                // with a short backoff. A first Nack usually just means that two nodes started at
                // the same time. With the highest-id strategy, no other node would try in the
                // meantime.
                let is_first_nack = reason == Deposed::Nacked && attempts <= 1;
                let lets_others_try =
                    !led && !is_first_nack && self.settings.election == ElectionStrategy::Ballot;
                let delay_us = if lets_others_try {
                    // Use a large jitter, so that two waiting nodes do not start at the same time.
                    self.phase1_us() + 2 * timing.silence_us + self.random_up_to(timing.phase1_us)
                } else {
                    let failed = attempts.saturating_sub(1).min(10);
                    self.random_up_to((timing.takeover_rank_us << failed).min(timing.phase1_us))
                };
                self.wait_until(now_us + delay_us);
            }
        }
    }

    pub(crate) fn wait_until(&mut self, until_us: u64) {
        self.backoff.own_until_us = self.backoff.own_until_us.max(until_us);
    }

    /// Returns the timeout for the next phase 1 attempt. It doubles with each failed attempt.
    pub(crate) fn phase1_us(&self) -> u64 {
        let first_us = self.settings.timing.phase1_us;
        first_us.saturating_mul(1 << self.backoff.attempts.min(20)).min(self.longest_phase1_us())
    }

    /// Returns the maximum phase 1 timeout. It allows enough time to transmit the largest possible
    /// promise twice, because the promise may be queued behind earlier messages of the same size.
    /// The largest promise holds either one maximum-size value or all values in flight.
    pub(crate) fn longest_phase1_us(&self) -> u64 {
        let Settings { timing, limits, .. } = &self.settings;
        timing.phase1_us_max + transmit_us(2 * limits.window_bytes.max(VALUE_BYTES_MAX))
    }

    /// Called when this node sees that the leader of `ballot` is active. Returns true if that
    /// leader was newly elected, rather than just continuing in a new configuration.
    fn is_new_leadership(&mut self, ballot: Ballot) -> bool {
        if ballot <= self.history.newest {
            return false;
        }
        let continues = self.continues_leadership(ballot);
        self.history.newest = ballot;
        self.backoff.attempts = 0;
        self.backoff.own_until_us = 0;
        !continues
    }

    /// True if `ballot` belongs to the same node as the last known leader but to a newer
    /// configuration, which means that this leader is continuing after a configuration change.
    pub(crate) fn continues_leadership(&self, ballot: Ballot) -> bool {
        let previous = self.history.newest;
        previous.node == ballot.node && previous.configuration < ballot.configuration
    }

    fn count_election(&mut self, now_us: u64) {
        let times_us = &mut self.history.times_us;
        times_us.push_back(now_us);
        while times_us.front().is_some_and(|at| now_us.saturating_sub(*at) > MINUTE_US) {
            times_us.pop_front();
        }
        self.jitter_us = self.random_up_to(self.settings.timing.silence_jitter_us);
    }

    // ---- the known leader ---------------------------------------------------------------------

    /// Returns the leader that this node follows, if it was heard from recently and can reach a
    /// quorum.
    pub(crate) fn working_leader(&self, now_us: u64) -> Option<NodeId> {
        let followed = self.followed?;
        let silent_us = now_us.saturating_sub(followed.heard_us);
        let is_working = match self.settings.election {
            ElectionStrategy::Ballot => followed.can_choose && silent_us < self.silence_us(now_us),
            ElectionStrategy::HighestId => silent_us < 2 * self.settings.timing.heartbeat_us,
        };
        is_working.then_some(followed.node)
    }

    pub(crate) fn leader_silence_us(&self, now_us: u64) -> u64 {
        self.followed.map_or(0, |followed| now_us.saturating_sub(followed.heard_us))
    }

    /// Returns the leader that this node follows, even if that leader has timed out or lost its
    /// quorum.
    pub(crate) fn followed(&self) -> Option<(NodeId, Ballot)> {
        self.followed.map(|followed| (followed.node, followed.ballot))
    }

    /// Returns the election timeout, after which this node suspects a silent leader. Three
    /// elections within a minute double the timeout, up to one second. An idle leader gets more
    /// time, because it sends fewer heartbeats.
    fn silence_us(&self, now_us: u64) -> u64 {
        let is_recent = |at: &&u64| now_us.saturating_sub(**at) < MINUTE_US;
        let recent = self.history.times_us.iter().filter(is_recent).count();
        let silence_us = self.settings.timing.silence_us;
        let base_us = if rule!(ManyElectionsDoubleSilence, recent >= 3) {
            (2 * silence_us).min(1_000_000.max(silence_us))
        } else {
            silence_us
        };
        base_us + self.jitter_us + self.idle_delay_us(now_us)
    }

    // ---- time ---------------------------------------------------------------------------------

    /// Detects whether this process was paused. Returns the length of the pause, or 0 if there was
    /// none.
    ///
    /// A paused node receives no messages, so its peers would appear to be silent (PITFALLS 104).
    /// To compensate, their last-heard timestamps are advanced by the length of the pause. That
    /// length is the time since the last tick, minus the heartbeat interval that may normally
    /// elapse between two ticks.
    pub(crate) fn detect_pause(&mut self, now_us: u64) -> u64 {
        let since_tick_us = now_us.saturating_sub(self.last_tick_us);
        let interval_us = self.settings.timing.heartbeat_us + self.idle_delay_us(now_us);
        let pause_us = rule!(OwnPauseIsNoSilence, since_tick_us.saturating_sub(interval_us));
        if pause_us == 0 {
            return 0;
        }
        self.last_tick_us = now_us;
        let shift_past_pause = |at: u64| (at + pause_us).min(now_us);
        for peer in self.peers.values_mut() {
            peer.received_us = peer.received_us.map(shift_past_pause);
            peer.echoed_us = peer.echoed_us.map(shift_past_pause);
        }
        if let Some(followed) = &mut self.followed {
            followed.heard_us = shift_past_pause(followed.heard_us);
        }
        self.quorum_connected_us = shift_past_pause(self.quorum_connected_us);
        self.eligible_since_us = self.eligible_since_us.map(shift_past_pause);
        pause_us
    }

    /// Returns a pseudo-random number in `0..=bound` (SplitMix64).
    fn random_up_to(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.random;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (z ^ (z >> 31)) % (bound + 1)
    }

    // ---- for the model checker ----------------------------------------------------------------

    pub(crate) fn hash_in_full<H: Hasher>(&self, hasher: &mut H) {
        self.followed.map(|f| (f.ballot, f.heard_us, f.can_choose)).hash(hasher);
        self.heartbeats.hash_in_full(hasher);
        (self.last_tick_us, self.last_accept_us).hash(hasher);
    }
}

#[cfg(test)]
mod event_tests;
#[cfg(test)]
mod tests;
