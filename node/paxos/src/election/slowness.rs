//! Slow-leader detection: determines whether this node has become much slower than another voter.
//!
//! Once per second, a node computes its mean round-trip time to each voter, and picks the one that
//! completes its fastest quorum. Network delay, packet loss and CPU contention all increase this
//! *quorum round trip*. A second counts in a peer's favor if all of the following hold:
//! - This node's round trip is much longer than the peer's. This rules out problems that affect all
//!   nodes.
//! - It is much longer than this node's own best round trip. This rules out distance.
//! - This node was lightly loaded. This rules out load, which would just follow the leadership to
//!   the next node.

use rules::{required, rule};

use super::{Election, Peer};
use crate::ballot::NodeId;
use crate::configuration::Configuration;
use crate::message::Pace;

const SECOND_US: u64 = 1_000_000;
/// One round trip counts as "much longer" than another if it exceeds `SLOWER_FACTOR` times the
/// other, plus a fixed margin.
const SLOWER_FACTOR: u64 = 4;
/// The margin for comparing round-trip times is the election timeout (`silence_us`) divided by this
/// number: 10 ms by default.
const MARGINS_PER_SILENCE: u64 = 15;
/// A peer should take over if it was faster in at least this many of the last eight seconds.
const SLOW_SECONDS_MIN: u32 = 5;
/// A node that uses this much CPU time or network traffic in one second counts as busy. If a busy
/// node is slow, the load may be the cause, so it keeps its leadership.
const BUSY: ResourceUsage = ResourceUsage { cpu_us: 200_000, network_bytes: 1 << 20 };
/// How long a node keeps checking whether it is slow after losing leadership. An election may
/// replace a slow leader before the slowness has been detected.
const EVALUATION_US: u64 = 10 * SECOND_US;
/// How long a leader that resigned for being slow is passed over as a successor. With N voters,
/// slowness therefore causes fewer than N leadership transfers within this period.
const RESIGNED_US: u64 = 3_600 * SECOND_US;

/// Resource usage of the node's entire process.
#[derive(Clone, Copy, Debug, Default)]
pub struct ResourceUsage {
    pub cpu_us: u64,
    /// Bytes sent to and received from all peers and clients.
    pub network_bytes: u64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Slowness {
    /// Resource usage since the process started.
    pub(crate) usage: ResourceUsage,
    /// The start of the current second, and the value of `usage` at that time.
    started_us: u64,
    usage_before: ResourceUsage,
    /// The mean time that a quorum took to reply to this node in the last second. `None` if no
    /// quorum replied.
    pub(crate) last_us: Option<u64>,
    /// The quorum round-trip time reported to peers: the maximum over the last two one-second
    /// intervals. It covers two because the peers' intervals are not aligned with this node's.
    recent_us: Option<u64>,
    /// The baseline for detecting a slowdown: the lowest `recent_us` since this process started or
    /// was last asked to become leader.
    shortest_us: Option<u64>,
    /// When this node was last the leader.
    pub(crate) led_us: Option<u64>,
    /// When this node was found to be too slow to lead.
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

    /// True if this node was the leader until recently and has not resigned.
    pub(crate) fn was_just_replaced(&self, now_us: u64) -> bool {
        self.led_us.is_some_and(|at_us| now_us < at_us + EVALUATION_US)
            && self.pace(now_us) != Pace::Resigned
    }

    fn is_busy(&self) -> bool {
        let (now, before) = (self.usage, self.usage_before);
        now.cpu_us >= before.cpu_us + BUSY.cpu_us
            || now.network_bytes >= before.network_bytes + BUSY.network_bytes
    }
}

impl Election {
    /// Called on every tick. Once per second, compares this node's round-trip time to a quorum with
    /// each peer's reported time.
    pub(crate) fn compare_round_trips(&mut self, now_us: u64, configuration: &Configuration) {
        if now_us < self.slowness.started_us + SECOND_US {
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
        own.started_us = now_us;
        own.usage_before = own.usage;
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

    /// Returns the peers that should take over from this slow node, each with its quorum round
    /// trip.
    pub(crate) fn faster_peers(&self, now_us: u64) -> impl Iterator<Item = (u64, NodeId)> {
        let was_faster = |peer: &Peer| {
            peer.faster_seconds & 1 == 1
                && required!(SlownessMustLast, peer.faster_seconds.count_ones() >= SLOW_SECONDS_MIN)
        };
        self.connected(now_us).filter_map(move |(node, peer)| {
            let Pace::RoundTripUs(us) = peer.heartbeat.pace else { return None };
            let is_better = was_faster(peer)
                && !peer.heartbeat.full
                && required!(
                    FasterNodeReachesAll,
                    self.is_at_least_as_connected(now_us, node, peer)
                );
            is_better.then_some((us, node))
        })
    }

    /// Called when this node resigns because it is too slow to lead. Even a failed leadership
    /// transfer delays clients, so this clears enough history that the node must be slow for two
    /// more seconds before it tries again.
    pub(crate) fn on_resigning(&mut self, now_us: u64) {
        self.slowness.resigned_us = Some(now_us);
        for peer in self.peers.values_mut() {
            peer.faster_seconds &= (1 << (SLOW_SECONDS_MIN - 2)) - 1;
        }
    }

    /// Called when this node is asked to become leader, for example by an operator. Its current
    /// speed becomes the new baseline.
    pub(crate) fn reset_pace_baseline(&mut self) {
        self.slowness.shortest_us = self.slowness.recent_us;
        self.slowness.resigned_us = None;
        for peer in self.peers.values_mut() {
            peer.faster_seconds = 0;
        }
    }
}
