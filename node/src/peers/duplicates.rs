//! Detects a member that is running twice, because its data directory was copied or its virtual
//! machine was cloned. Each of the two processes could be elected with its own vote plus one
//! peer's. The log reveals this only if both have clients that write (`log/order.rs`).
//!
//! No single peer can detect it, because the two processes may be connected to different peers.
//! Each heartbeat therefore carries the sender's [`Pulse`], plus the pulses that the sender
//! receives from other members. All pulses with a member's id are also echoed back to that member.
//! This has two effects:
//!
//! - A peer rejects a new process while another peer is receiving pulses from a different process
//!   of that member.
//! - Both processes may be accepted while the peers are partitioned from each other. Later, one
//!   process receives an echo of a pulse that it did not send. If that pulse came from a later
//!   process or from a clone with the same memory, the process permanently closes all its
//!   connections.
//!
//! After a restart, one of the two is accepted again if its disk holds everything that both have
//! reported (`disk_history.rs`). The check never compares the clocks of different machines.

use std::collections::{BTreeMap, VecDeque};
use std::time::SystemTime;

use paxos::NodeId;

use super::Shared;
use super::error::ConnectionError;
use crate::os::clock;
use crate::wire::{Frame, Pulse, Rejection, RejectionCode};

/// A process generates a new pulse (a token that identifies it in heartbeats) every 2^16
/// microseconds. With the default timing this is longer than the heartbeat interval, so every pulse
/// is sent.
const NUMBER_SHIFT: u32 = 16;
/// How many of its own pulses a process remembers: the last 33 seconds' worth.
const OWN_PULSES_MAX: usize = 512;
/// Once a member has sent no heartbeat for this long, its pulse (process identity token) is no
/// longer relayed to other members.
const SILENT_US: u64 = 300_000;
/// A received pulse expires after this long.
const PULSE_EXPIRY_US: u64 = 1_000_000;

pub(super) struct DuplicateCheck {
    /// This process's most recent pulses, oldest first. Never empty.
    own: VecDeque<Pulse>,
    /// For each (member, witness) pair, the latest pulse that the witness has received from the
    /// member. Any node can be a witness, including this one.
    observations: BTreeMap<(Member, Witness), Observation>,
    /// Whether this process has detected a duplicate of itself.
    is_duplicate: bool,
}

type Member = NodeId;
type Witness = NodeId;

struct Observation {
    pulse: Pulse,
    at_us: u64,
    /// False if the witness no longer receives pulses from this member.
    is_current: bool,
}

impl DuplicateCheck {
    pub(super) fn new(node: NodeId, starts: u64, process: u64) -> DuplicateCheck {
        let own = [Pulse { node, starts, process, number: 0, mark: process }].into();
        DuplicateCheck { own, observations: BTreeMap::new(), is_duplicate: false }
    }

    fn newest(&self) -> Pulse {
        self.own[self.own.len() - 1]
    }

    /// Returns the pulses (process identity tokens) for a heartbeat to member `to`: this process's
    /// own, and those received from others. `entropy` must be random and must differ between
    /// clones.
    fn pulses_for_heartbeat(
        &mut self,
        now_us: u64,
        to: NodeId,
        entropy: u64,
    ) -> (Pulse, Vec<Pulse>) {
        let (last, number) = (self.newest(), now_us >> NUMBER_SHIFT);
        if number > last.number {
            let mark = xxhash_rust::xxh3::xxh3_64_with_seed(&entropy.to_le_bytes(), last.mark);
            self.own.push_back(Pulse { number, mark, ..last });
            self.own.drain(..self.own.len().saturating_sub(OWN_PULSES_MAX));
        }
        self.observations.retain(|_, observation| now_us < observation.at_us + PULSE_EXPIRY_US);
        let heard = self.observations.iter().filter(|((member, witness), observation)| {
            let is_heard_here = *witness == last.node && observation.is_current;
            *member == to || is_heard_here && now_us < observation.at_us + SILENT_US
        });
        (self.newest(), heard.map(|(_, observation)| observation.pulse).collect())
    }

    /// Records the pulses (process identity tokens) in a heartbeat from member `from`.
    fn on_pulses(&mut self, at_us: u64, from: NodeId, own: Pulse, heard: &[Pulse]) {
        let me = self.newest().node;
        for ((_, witness), observation) in &mut self.observations {
            observation.is_current &= *witness != from;
        }
        self.observations.insert((from, me), Observation { pulse: own, at_us, is_current: true });
        for &pulse in heard {
            if pulse.node == me {
                self.is_duplicate |= self.is_from_duplicate(pulse);
            } else {
                self.observations
                    .insert((pulse.node, from), Observation { pulse, at_us, is_current: true });
            }
        }
    }

    /// Returns true if this pulse, which carries this node's id, came from a process that started
    /// later than this one, or from a clone. A pulse from an earlier process proves nothing,
    /// because it may predate an ordinary restart.
    fn is_from_duplicate(&self, pulse: Pulse) -> bool {
        let oldest = self.own[0];
        if pulse.process != oldest.process {
            return (pulse.starts, pulse.process) > (oldest.starts, oldest.process);
        }
        pulse.number >= oldest.number && !self.own.iter().rev().any(|own| *own == pulse)
    }

    /// Called when the connection from member `node` closes.
    pub(super) fn on_disconnect(&mut self, node: NodeId) {
        self.observations
            .entry((node, self.newest().node))
            .and_modify(|observation| observation.is_current = false);
    }

    /// Describes a process other than `process` that is currently running as member `node`, if any.
    pub(super) fn describe_other_process(
        &self,
        now_us: u64,
        node: NodeId,
        process: u64,
    ) -> Option<String> {
        let ((_, witness), observation) =
            self.observations.iter().find(|((member, _), observation)| {
                let is_alive =
                    observation.is_current && now_us < observation.at_us + PULSE_EXPIRY_US;
                *member == node && is_alive && observation.pulse.process != process
            })?;
        Some(format!(
            "process {:016x}, connected to {witness}. If both are still running, stop one of them \
             permanently",
            observation.pulse.process
        ))
    }

    /// Returns why this process rejects all connections, if it does.
    pub(super) fn rejection(&self) -> Option<Rejection> {
        let id = self.is_duplicate.then(|| self.newest().node)?;
        let text = format!(
            "{id} is running twice, because its disk or its entire machine was copied. One of its \
             processes has closed all connections: stop one of the two permanently, then restart \
             the other"
        );
        Some(Rejection::new(RejectionCode::SecondProcess, text))
    }
}

impl Shared {
    pub(super) fn pulse(&self, to: NodeId) -> Frame {
        // Use the wall clock's nanoseconds as the random value, because they differ even between
        // cloned virtual machines.
        let since_1970 = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let entropy = since_1970.unwrap_or_default().as_nanos() as u64;
        let (own, heard) =
            self.duplicates.borrow_mut().pulses_for_heartbeat(clock::mono_us(), to, entropy);
        Frame::Pulse { own, heard }
    }

    /// Handles a peer's pulses (process identity tokens). Closes all connections if they show that
    /// this node is running twice.
    pub(super) fn handle_pulses(
        &self,
        from: NodeId,
        own: Pulse,
        heard: &[Pulse],
    ) -> Result<(), ConnectionError> {
        let mut duplicates = self.duplicates.borrow_mut();
        duplicates.on_pulses(clock::mono_us(), from, own, heard);
        let Some(rejection) = duplicates.rejection() else { return Ok(()) };
        tracing::error!(heard_from = %from, "{rejection}");
        for peer in self.peers.borrow().values() {
            peer.gone.send_replace(true);
            peer.counters.set_last_error(Some(ConnectionError::Rejected(rejection.clone())));
        }
        Err(ConnectionError::Rejected(rejection))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEAT_US: u64 = 25_000;

    /// A chain topology with a process of n1 at each end: first n1, n2, n3, second n1.
    struct Chain {
        nodes: [DuplicateCheck; 4],
        /// How far ahead each machine's clock is.
        ahead_us: [u64; 4],
        now_us: u64,
    }

    impl Chain {
        /// `first` and `second` are the start count and nonce of each n1 process.
        fn new(first: (u64, u64), second: (u64, u64)) -> Chain {
            let nodes = [(1, first), (2, (1, 22)), (3, (1, 33)), (1, second)];
            let nodes =
                nodes.map(|(id, (starts, nonce))| DuplicateCheck::new(NodeId(id), starts, nonce));
            Chain { nodes, ahead_us: [0; 4], now_us: 1_000_000 }
        }

        /// Exchanges heartbeats over the given links of the chain. Returns which n1 processes have
        /// detected a duplicate.
        fn beat(&mut self, beats: u64, links: &[usize]) -> [bool; 2] {
            for _ in 0..beats {
                self.now_us += BEAT_US;
                for (from, to) in links.iter().flat_map(|at| [(*at, at + 1), (at + 1, *at)]) {
                    if self.nodes[from].is_duplicate || self.nodes[to].is_duplicate {
                        let gone = self.nodes[from].newest().node;
                        self.nodes[to].on_disconnect(gone);
                        continue;
                    }
                    let [from_us, to_us] = [from, to].map(|at| self.now_us + self.ahead_us[at]);
                    let [sender, receiver] = [from, to].map(|at| self.nodes[at].newest().node);
                    let (own, heard) =
                        self.nodes[from].pulses_for_heartbeat(from_us, receiver, from as u64);
                    self.nodes[to].on_pulses(to_us, sender, own, &heard);
                }
            }
            assert!(!self.nodes[1].is_duplicate && !self.nodes[2].is_duplicate);
            [0, 3].map(|at| self.nodes[at].is_duplicate)
        }
    }

    /// Both n1 processes were accepted while n2 and n3 could not reach each other.
    #[test]
    fn earlier_of_two_processes_stops_when_partition_heals() {
        for (first, second, stops) in [
            ((4, 9), (5, 1), [true, false]),
            ((5, 1), (4, 9), [false, true]),
            ((5, 1), (5, 2), [true, false]),
        ] {
            let mut chain = Chain::new(first, second);
            assert_eq!(chain.beat(100, &[0, 2]), [false, false]);
            assert_eq!(chain.beat(2, &[0, 1, 2]), stops);
            assert_eq!(chain.beat(100, &[0, 1, 2]), stops);
        }
    }

    #[test]
    fn clones_with_the_same_memory_both_stop() {
        let mut chain = Chain::new((4, 9), (4, 9));
        assert_eq!(chain.beat(100, &[0, 2]), [false, false]);
        assert_eq!(chain.beat(2, &[0, 1, 2]), [true, true]);
    }

    /// The clone was paused for an hour, so the original no longer remembers pulses from that time.
    #[test]
    fn clone_whose_clock_is_far_behind_stops() {
        let mut chain = Chain::new((4, 9), (4, 9));
        chain.ahead_us[0] = 3_600_000_000;
        assert_eq!(chain.beat(2_000, &[0, 2]), [false, false]);
        assert_eq!(chain.beat(2, &[0, 1, 2]), [false, true]);
    }

    /// n1 restarts and connects to n3, while n2 has not yet detected that the old process exited.
    #[test]
    fn restart_is_not_mistaken_for_duplicate() {
        let mut chain = Chain::new((4, 9), (5, 1));
        chain.beat(2_000, &[0, 1]);
        let other =
            |chain: &Chain| chain.nodes[2].describe_other_process(chain.now_us, NodeId(1), 1);
        assert!(other(&chain).is_some_and(|text| text.contains("connected to n2")));
        chain.beat(SILENT_US / BEAT_US, &[1]);
        assert_eq!(other(&chain), None);
        assert_eq!(chain.beat(100, &[1, 2]), [false, false]);
    }

    /// A pulse is echoed back so late that its sender has forgotten it.
    #[test]
    fn late_echo_of_own_pulse_is_not_mistaken_for_clone() {
        let mut chain = Chain::new((4, 9), (4, 9));
        chain.beat(10, &[0]);
        let old = chain.nodes[0].newest();
        chain.beat(2_000, &[0]);
        assert!(!chain.nodes[0].own.contains(&old) && !chain.nodes[0].is_from_duplicate(old));
    }
}
