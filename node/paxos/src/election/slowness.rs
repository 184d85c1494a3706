//! Finds out whether this node has become much slower than another voter.
//!
//! Each second, a node takes its mean round trip to each voter, and picks the one that completes its
//! fastest quorum. Delays, lost packets and waits for a processor all lengthen this *quorum round
//! trip*. The second counts in favour of a peer if all of this is true:
//! - The round trip is much longer than the peer's. So trouble that all nodes share does not count.
//! - It is much longer than this node's own shortest one. So distance does not count.
//! - This node has had little work. So load does not count, which would follow to the next leader.

use rules::{required, rule};

use super::{Election, Peer};
use crate::ballot::NodeId;
use crate::configuration::Configuration;
use crate::message::Pace;

const SECOND_US: u64 = 1_000_000;
/// A round trip is much longer than another one if it exceeds this multiple plus a margin.
const SLOWER_FACTOR: u64 = 4;
/// The margin is `silence_us` divided by this number: 10 ms by default.
const MARGINS_PER_SILENCE: u64 = 15;
/// A peer should lead if it was faster in this many of the last eight seconds.
const SLOW_SECONDS_MIN: u32 = 5;
/// From one of these amounts in a second on, its own work may be what slows a node down.
const BUSY: Work = Work { processor_us: 200_000, network_bytes: 1 << 20 };
/// A former leader is still judged for this long, because an election may replace a slow leader first.
const JUDGED_US: u64 = 10 * SECOND_US;
/// A slow leader is no successor for this long. So N voters make fewer than N such transfers in this time.
const RESIGNED_US: u64 = 3_600 * SECOND_US;

/// What the whole process of a node has used.
#[derive(Clone, Copy, Debug, Default)]
pub struct Work {
    pub processor_us: u64,
    /// The bytes from and to all peers and clients.
    pub network_bytes: u64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Slowness {
    /// The work since the start of the process.
    pub(crate) work: Work,
    /// The start of the current second, and `work` at this time.
    began_us: u64,
    work_before: Work,
    /// The quorum round trip of the last second. `None` if no quorum has answered.
    pub(crate) last_us: Option<u64>,
    /// The longer quorum round trip of the last two seconds. Peers compare with this one, because their
    /// seconds begin at other times.
    recent_us: Option<u64>,
    /// The lowest `recent_us` since this process has started, or was last asked to lead.
    shortest_us: Option<u64>,
    /// When this node last led.
    pub(crate) led_us: Option<u64>,
    /// When this node was found too slow to lead.
    pub(crate) resigned_us: Option<u64>,
}

impl Slowness {
    pub(crate) fn pace(&self, now_us: u64) -> Pace {
        let has_resigned = self.resigned_us.is_some_and(|at_us| now_us < at_us + RESIGNED_US);
        if rule!(SlowLeaderDoesNotReturn, has_resigned) {
            return Pace::Resigned;
        }
        self.recent_us.map_or(Pace::Unknown, Pace::RoundTripUs)
    }

    /// True if this node has led until a moment ago, and has not resigned.
    pub(crate) fn was_just_replaced(&self, now_us: u64) -> bool {
        self.led_us.is_some_and(|at_us| now_us < at_us + JUDGED_US)
            && self.pace(now_us) != Pace::Resigned
    }

    fn is_busy(&self) -> bool {
        let (now, before) = (self.work, self.work_before);
        now.processor_us >= before.processor_us + BUSY.processor_us
            || now.network_bytes >= before.network_bytes + BUSY.network_bytes
    }
}

impl Election {
    /// Called at each tick. Once a second, compares this node with each peer.
    pub(crate) fn compare_paces(&mut self, now_us: u64, configuration: &Configuration) {
        if now_us < self.slowness.began_us + SECOND_US {
            return;
        }
        let own_us = self.take_quorum_round_trip_us(configuration);
        let margin_us = self.settings.timing.silence_us / MARGINS_PER_SILENCE;
        let is_slower_than = |other_us: u64| {
            own_us.is_some_and(|us| us.saturating_sub(margin_us) / SLOWER_FACTOR > other_us)
        };
        let own = &mut self.slowness;
        let is_slow = required!(DistantLeaderStays, own.shortest_us.is_some_and(is_slower_than))
            && required!(BusyLeaderStays, !own.is_busy());
        for peer in self.peers.values_mut() {
            let is_faster = match peer.heartbeat.pace {
                Pace::RoundTripUs(us) => required!(SuccessorIsFaster, is_slower_than(us)),
                Pace::Unknown | Pace::Resigned => false,
            };
            peer.faster_seconds = (peer.faster_seconds << 1) | u8::from(is_slow && is_faster);
        }
        own.recent_us = own_us.map(|us| us.max(own.last_us.unwrap_or(0)));
        own.shortest_us = own.shortest_us.into_iter().chain(own.recent_us).min();
        own.last_us = own_us;
        own.began_us = now_us;
        own.work_before = own.work;
    }

    fn take_quorum_round_trip_us(&mut self, configuration: &Configuration) -> Option<u64> {
        // This node's own vote needs no round trip.
        let mut means_us = vec![0];
        for (node, peer) in &mut self.peers {
            let sum_us = std::mem::take(&mut peer.round_trips_us);
            let count = std::mem::take(&mut peer.round_trip_count);
            if configuration.is_voter(*node) && peer.heartbeat.can_accept {
                means_us.extend(sum_us.checked_div(count));
            }
        }
        means_us.sort_unstable();
        means_us.get(configuration.quorum_size() - 1).copied()
    }

    /// Returns the peers that should lead instead of this slow node, each with its quorum round trip.
    pub(crate) fn faster_peers(&self, now_us: u64) -> impl Iterator<Item = (u64, NodeId)> {
        let was_faster = |peer: &Peer| {
            peer.faster_seconds & 1 == 1
                && required!(SlownessMustLast, peer.faster_seconds.count_ones() >= SLOW_SECONDS_MIN)
        };
        self.connected(now_us).filter_map(move |(node, peer)| {
            let Pace::RoundTripUs(us) = peer.heartbeat.pace else { return None };
            let is_better = was_faster(peer)
                && !peer.heartbeat.full
                && required!(FasterNodeReachesAll, self.reaches_as_much(now_us, node, peer));
            is_better.then_some((us, node))
        })
    }

    /// Called when this node is too slow to lead. A failed transfer has delayed the clients, so
    /// the next one needs two more slow seconds.
    pub(crate) fn on_resigning(&mut self, now_us: u64) {
        self.slowness.resigned_us = Some(now_us);
        for peer in self.peers.values_mut() {
            peer.faster_seconds &= (1 << (SLOW_SECONDS_MIN - 2)) - 1;
        }
    }

    /// Called when this node is asked to lead, for example by an operator. Its present speed then
    /// counts as normal.
    pub(crate) fn accept_own_pace(&mut self) {
        self.slowness.shortest_us = self.slowness.recent_us;
        self.slowness.resigned_us = None;
        for peer in self.peers.values_mut() {
            peer.faster_seconds = 0;
        }
    }
}
