//! The election: decides from the heartbeats of other nodes whether this node should try to lead.
//! It never affects safety: two leaders at the same time make the cluster slow, but cause no wrong
//! results.
//!
//! The strategy `Ballot` (the default) takes two ideas from *Omni-Paxos* (EuroSys '23):
//! - A leader must be *quorum-connected*: it reaches a quorum in both directions.
//! - Every node says in its heartbeats whether it has a working leader ("happy").
//!
//! A node starts an election only if it is quorum-connected and no node that it reaches has a
//! working leader. So the cluster survives the partial network failures that the Omni-Paxos paper
//! describes, and a returning node cannot disturb a working leader. Nodes that cannot accept
//! proposals count as unreachable (*grey failure*, PITFALLS 103).
//!
//! The strategy `HighestId` comes from the lecture *Implementing Replicated Logs with Paxos*: a
//! node leads if it receives no heartbeat from a node with a higher id for two heartbeat intervals.
//! A node that reaches no quorum cannot lead, so the others do not wait for it.

mod deciding;
mod heartbeats;
mod peer;
mod reach;
mod slowness;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{Hash, Hasher};

use rules::rule;

use crate::ballot::{Ballot, NodeId};
use crate::message::Heartbeat;
use crate::output::Deposed;
use crate::settings::{ElectionStrategy, Settings, travel_us};

use heartbeats::Heartbeats;
pub(crate) use peer::{Peer, Sent};
use slowness::Slowness;
pub use slowness::Work;

#[derive(Clone, Copy, Debug)]
struct Followed {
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
    /// This leader cannot accept proposals, but other nodes can. One of them should lead.
    TransferLeadership,
    StepDown(Deposed),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Health {
    /// True if this node can accept proposals. False, for example, if its disk is full, or if a
    /// record has waited 500 ms for its sync.
    pub(crate) can_accept: bool,
    pub(crate) disk_full: bool,
    pub(crate) data_bytes_max: u64,
    pub(crate) command_bytes_max: u64,
    /// Whether the store is far behind the log.
    pub(crate) store_lags: bool,
    pub(crate) wants_reports: bool,
}

/// How long this node waits before its next candidacy, and how often phase 1 has failed.
#[derive(Clone, Copy, Debug, Default)]
struct BackOff {
    /// This node starts no election before this time. It is set when the node's own candidacy or
    /// leadership ends, and cleared when a new leader is elected.
    own_until_us: u64,
    /// This node starts no election before this time, because it has promised another candidate's
    /// ballot and waits for this candidate.
    candidate_until_us: u64,
    /// The ballot of the candidate for which this node waits; zero if it is not known yet.
    candidate: Ballot,
    /// The number of ballots that this node has promised since a leader was last elected.
    attempts: u32,
}

#[derive(Clone, Debug, Default)]
struct History {
    /// The highest ballot of all leaders that this node has known, including itself.
    newest: Ballot,
    /// The times of all elections within the last minute.
    times_us: VecDeque<u64>,
}

#[derive(Clone, Debug)]
pub(crate) struct Election {
    settings: Settings,
    pub(crate) health: Health,
    pub(crate) peers: BTreeMap<NodeId, Peer>,
    followed: Option<Followed>,
    pub(crate) heartbeats: Heartbeats,
    pub(crate) slowness: Slowness,
    back_off: BackOff,
    history: History,
    started_us: u64,
    pub(crate) last_tick_us: u64,
    /// Since this time, all conditions for starting an election have been met. `None` if one of
    /// them is not met.
    eligible_since_us: Option<u64>,
    /// When this node last reached a quorum in both directions.
    quorum_connected_us: u64,
    /// When this node last received an Accept. A leader's Accept to itself counts too.
    pub(crate) last_accept_us: u64,
    elected_us: Option<u64>,
    /// Since this time, another voter reaches more members than this leader. `None` if none does.
    pub(crate) outreached_since_us: Option<u64>,
    /// Random time that is added to the timeout `silence_us`. It changes after each election.
    jitter_us: u64,
    random: u64,
}

/// Maximum size of a log value in bytes: see `VALUE_BYTES_MAX` in `node/src/wire.rs`.
const VALUE_BYTES_MAX: usize = 16 << 20;
const MINUTE_US: u64 = 60_000_000;
/// If there was no Accept for this time, heartbeats are sent half as often.
const IDLE_AFTER_US: u64 = 5_000_000;
/// An idle node doubles its heartbeat interval only up to this length. It is below 100 ms, because
/// an event loop that does not run for 100 ms assumes that its process was paused.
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
            back_off: BackOff::default(),
            history: History::default(),
            started_us: now_us,
            last_tick_us: now_us,
            eligible_since_us: None,
            quorum_connected_us: now_us,
            last_accept_us: now_us,
            elected_us: None,
            outreached_since_us: None,
            jitter_us: 0,
            random: settings.seed,
        };
        election.jitter_us = election.draw(settings.timing.silence_jitter_us);
        election
    }

    pub(crate) fn peer_or_new(&mut self, node: NodeId) -> &mut Peer {
        self.peers.entry(node).or_default()
    }

    // ---- heartbeats ---------------------------------------------------------------------------

    /// Returns true if a heartbeat is due, and schedules the next one.
    pub(crate) fn heartbeat_is_due(&mut self, now_us: u64, is_undisturbed: bool) -> bool {
        let pause_us = if is_undisturbed { self.idle_pause_us(now_us) } else { 0 };
        self.heartbeats.is_due(now_us, self.settings.timing.heartbeat_us + pause_us)
    }

    /// Returns the time that is added to the heartbeat interval. While there are no writes, the
    /// interval doubles to save processor time. A short lease may then end between two heartbeats,
    /// and the next read needs a quorum round.
    fn idle_pause_us(&self, now_us: u64) -> u64 {
        let interval_us = self.settings.timing.heartbeat_us;
        let may_wait = self.settings.election == ElectionStrategy::Ballot
            && 2 * interval_us <= IDLE_INTERVAL_US_MAX;
        let is_idle = now_us.saturating_sub(self.last_accept_us) >= IDLE_AFTER_US;
        if may_wait && is_idle { interval_us } else { 0 }
    }

    pub(crate) fn on_accept(&mut self, now_us: u64) {
        // While this node was idle, its ticks were further apart. Move the last tick forward, so
        // that `detect_pause` does not take the longer interval for a pause of the process.
        self.last_tick_us += self.idle_pause_us(now_us);
        self.last_accept_us = now_us;
    }

    /// Returns when this node has to act next if no message arrives. Call this function only if
    /// `Replica::is_undisturbed` returns true. If a heartbeat of the leader is overdue, the result
    /// is `now_us`, so that this node soon notices a failed leader.
    pub(crate) fn next_due_us(&self, now_us: u64) -> u64 {
        let interval_us = self.settings.timing.heartbeat_us;
        let pause_us = self.idle_pause_us(now_us);
        let next_us = self.heartbeats.next_us(interval_us + pause_us);
        let Some(Followed { heard_us, .. }) = self.followed else { return next_us };
        let missed_us = heard_us + 2 * interval_us + pause_us;
        // A follower sends its heartbeat when the leader's heartbeat arrives. So it waits a little
        // longer than its own interval.
        if now_us < missed_us { missed_us.min(next_us + interval_us / 4) } else { now_us }
    }

    /// Returns the sequence number of the last heartbeat from `peer`, and the time since it
    /// arrived. Returns (0, 0) if there was none.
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
                    self.follow(Followed { node: from, ballot, heard_us: now_us, can_choose });
                    self.heartbeats.answer_leader(now_us, self.settings.timing.heartbeat_us);
                }
            }
            None => self.followed = self.followed.filter(|followed| followed.node != from),
        }
        let echoed_us = self.heartbeats.sent_us(heartbeat.echo);
        let peer = self.peer_or_new(from);
        if let Some(echoed_us) = echoed_us {
            peer.echoed_us = peer.echoed_us.max(Some(echoed_us));
            let there_and_back_us = now_us.saturating_sub(echoed_us);
            peer.note_round_trip(there_and_back_us.saturating_sub(heartbeat.echo_age_us));
        }
        peer.received_us = Some(now_us);
        peer.first_unchosen = heartbeat.first_unchosen;
        peer.heartbeat = heartbeat;
    }

    /// Handles a phase 2 message of `ballot`, which shows that the leader of this ballot is alive.
    pub(crate) fn on_leader_message(&mut self, ballot: Ballot, now_us: u64) {
        match &mut self.followed {
            Some(followed) if ballot < followed.ballot => {}
            Some(followed) if ballot == followed.ballot => followed.heard_us = now_us,
            _ => {
                let node = ballot.node;
                self.follow(Followed { node, ballot, heard_us: now_us, can_choose: true });
            }
        }
    }

    fn follow(&mut self, leader: Followed) {
        if self.is_new_leadership(leader.ballot) {
            rule!(ElectionsOfOthersCount, self.count_election(leader.heard_us));
        }
        // Stop waiting for a candidate if a leader has the candidate's ballot or a higher one. A
        // late message of an earlier leader, with a lower ballot, says nothing about the candidate.
        if leader.ballot >= self.back_off.candidate {
            self.back_off.candidate_until_us = leader.heard_us;
        }
        self.followed = Some(leader);
    }

    // ---- events -------------------------------------------------------------------------------

    /// Called when this node has promised `ballot`. If another node is the candidate, this node
    /// starts no election until that candidate has had time for phase 1. If phase 1 takes longer,
    /// the candidate's heartbeats say so.
    pub(crate) fn on_promised(&mut self, ballot: Ballot, now_us: u64) {
        if ballot.node != self.settings.id {
            self.followed = self.followed.filter(|followed| followed.ballot >= ballot);
            self.back_off.candidate_until_us = now_us + self.settings.timing.phase1_us;
            self.back_off.candidate = ballot;
        }
        if ballot > self.history.newest {
            self.back_off.attempts += 1;
        }
    }

    /// Called when a newer configuration takes effect, which ends the ballot of every leader. If
    /// there was a leader (`led`), this node gives it time to start a new ballot or to transfer its
    /// leadership.
    pub(crate) fn on_configuration(&mut self, members: &BTreeSet<NodeId>, led: bool, now_us: u64) {
        self.peers.retain(|node, _| members.contains(node));
        self.followed = None;
        if led {
            self.back_off.candidate = Ballot::ZERO;
            self.back_off.candidate_until_us = now_us + self.settings.timing.phase1_us;
        }
    }

    /// Called when the connection to `peer` has closed. Returns true if `peer` was the leader,
    /// which then counts as unreachable. Other peers still count as reachable for the usual time,
    /// so that a leader does not lose its quorum when one connection closes.
    pub(crate) fn on_disconnected(&mut self, peer: NodeId) -> bool {
        let was_leader = self.followed.is_some_and(|followed| followed.node == peer);
        // With the highest-id strategy, keep following the leader. It may connect again, and this
        // node suspects it anyway after two heartbeat intervals without a message.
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
        self.outreached_since_us = None;
        if self.is_new_leadership(ballot) {
            self.count_election(now_us);
        }
    }

    /// Called when this node's ballot has ended. The node waits a random time before its next
    /// candidacy, and longer after each failed attempt. Otherwise two candidates could interrupt
    /// each other again and again, and the cluster would get no leader (PITFALLS 21).
    pub(crate) fn on_deposed(&mut self, reason: Deposed, led: bool, now_us: u64) {
        let timing = self.settings.timing;
        self.eligible_since_us = None;
        match reason {
            // Wait, so that a node with a better connection can take over.
            Deposed::LostQuorum => self.wait_until(now_us + 2 * timing.silence_us),
            // After its own promise, this node waits for the other candidate: see `on_promised`.
            Deposed::OwnPromise
            | Deposed::HigherId
            | Deposed::NewConfiguration
            | Deposed::HandedOver => {}
            Deposed::Nacked | Deposed::Outvoted | Deposed::GaveUp => {
                let attempts = self.back_off.attempts;
                // This node's phase 1 has failed, but another node may succeed, for example because
                // it already holds large values. So wait long enough for another node to start and
                // finish an attempt. The wait is short after a first Nack, which usually means only
                // that two nodes have started at the same time. It is also short with the
                // highest-id strategy, because no other node would try in the meantime.
                let is_first_nack = reason == Deposed::Nacked && attempts <= 1;
                let lets_others_try =
                    !led && !is_first_nack && self.settings.election == ElectionStrategy::Ballot;
                let delay_us = if lets_others_try {
                    // The random part is large, so that two waiting nodes do not start together.
                    self.phase1_us() + 2 * timing.silence_us + self.draw(timing.phase1_us)
                } else {
                    let failed = attempts.saturating_sub(1).min(10);
                    self.draw((timing.takeover_rank_us << failed).min(timing.phase1_us))
                };
                self.wait_until(now_us + delay_us);
            }
        }
    }

    pub(crate) fn wait_until(&mut self, until_us: u64) {
        self.back_off.own_until_us = self.back_off.own_until_us.max(until_us);
    }

    /// Returns the time limit for the next attempt at phase 1. It doubles with each failed attempt.
    pub(crate) fn phase1_us(&self) -> u64 {
        let first_us = self.settings.timing.phase1_us;
        first_us.saturating_mul(1 << self.back_off.attempts.min(20)).min(self.longest_phase1_us())
    }

    /// Returns the maximum time limit for phase 1. It is long enough to receive the largest
    /// possible promise (one value of maximum size, or all values in flight) after earlier messages
    /// of the same size.
    pub(crate) fn longest_phase1_us(&self) -> u64 {
        let Settings { timing, limits, .. } = &self.settings;
        timing.phase1_us_max + travel_us(2 * limits.window_bytes.max(VALUE_BYTES_MAX))
    }

    /// Called when this node learns that the leader of `ballot` is active. Returns true if this
    /// leader was newly elected, and did not just continue in a new configuration.
    fn is_new_leadership(&mut self, ballot: Ballot) -> bool {
        if ballot <= self.history.newest {
            return false;
        }
        let continues = self.continues_leadership(ballot);
        self.history.newest = ballot;
        self.back_off.attempts = 0;
        self.back_off.own_until_us = 0;
        !continues
    }

    /// True if `ballot` belongs to the last known leader, and to a newer configuration.
    pub(crate) fn continues_leadership(&self, ballot: Ballot) -> bool {
        let former = self.history.newest;
        former.node == ballot.node && former.configuration < ballot.configuration
    }

    fn count_election(&mut self, now_us: u64) {
        let times_us = &mut self.history.times_us;
        times_us.push_back(now_us);
        while times_us.front().is_some_and(|at| now_us.saturating_sub(*at) > MINUTE_US) {
            times_us.pop_front();
        }
        self.jitter_us = self.draw(self.settings.timing.silence_jitter_us);
    }

    // ---- the known leader ---------------------------------------------------------------------

    /// Returns the followed leader if it has recently sent a message and reaches a quorum.
    pub(crate) fn happy_with(&self, now_us: u64) -> Option<NodeId> {
        let followed = self.followed?;
        let silent_us = now_us.saturating_sub(followed.heard_us);
        let works = match self.settings.election {
            ElectionStrategy::Ballot => followed.can_choose && silent_us < self.silence_us(now_us),
            ElectionStrategy::HighestId => silent_us < 2 * self.settings.timing.heartbeat_us,
        };
        works.then_some(followed.node)
    }

    pub(crate) fn leader_silence_us(&self, now_us: u64) -> u64 {
        self.followed.map_or(0, |followed| now_us.saturating_sub(followed.heard_us))
    }

    /// Returns the followed leader, even if it no longer works.
    pub(crate) fn followed(&self) -> Option<(NodeId, Ballot)> {
        self.followed.map(|followed| (followed.node, followed.ballot))
    }

    /// Returns the timeout after which this node suspects a leader that sends no messages. Three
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
        base_us + self.jitter_us + self.idle_pause_us(now_us)
    }

    // ---- time ---------------------------------------------------------------------------------

    /// Detects a pause of this process, and returns its length; 0 if there was none.
    ///
    /// During a pause, this node receives no messages, so the other nodes would seem to be silent
    /// (PITFALLS 104). So the times of their last messages move forward by the length of the pause:
    /// the time since the last call, minus the heartbeat interval that normally passes between two
    /// calls.
    pub(crate) fn detect_pause(&mut self, now_us: u64) -> u64 {
        let since_tick_us = now_us.saturating_sub(self.last_tick_us);
        let interval_us = self.settings.timing.heartbeat_us + self.idle_pause_us(now_us);
        let pause_us = rule!(OwnPauseIsNoSilence, since_tick_us.saturating_sub(interval_us));
        if pause_us == 0 {
            return 0;
        }
        self.last_tick_us = now_us;
        let forward = |at: u64| (at + pause_us).min(now_us);
        for peer in self.peers.values_mut() {
            peer.received_us = peer.received_us.map(forward);
            peer.echoed_us = peer.echoed_us.map(forward);
        }
        if let Some(followed) = &mut self.followed {
            followed.heard_us = forward(followed.heard_us);
        }
        self.quorum_connected_us = forward(self.quorum_connected_us);
        self.eligible_since_us = self.eligible_since_us.map(forward);
        pause_us
    }

    /// Returns a pseudo-random number from 0 to `bound` (SplitMix64).
    fn draw(&mut self, bound: u64) -> u64 {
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
