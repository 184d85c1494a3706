//! Detects whether a member runs twice, because its data directory was copied or its virtual
//! machine was cloned. Each of the two processes could be elected with its own vote and the vote of
//! one peer. With two leaders, clients could read old data.
//!
//! No peer alone can see that a member runs twice, because the two processes may be connected to
//! different peers. So each heartbeat lists the processes from which its sender receives
//! heartbeats. The lists show two cases.
//!
//! *Two processes of one member.* Usually a peer refuses the second process, because another peer
//! reports heartbeats from the first one. But both may be accepted while the peers cannot reach
//! each other. Later, the peers keep only the process with the higher random number.
//!
//! *One process on two machines*, because a virtual machine was cloned with its memory. About
//! fifteen times a second, each process draws a random number, the *mark*, and sends it to all
//! peers. The marks are numbered. If two different marks have the same number, there are two
//! clones, and both are refused. A peer that finds two such marks passes both on, because the other
//! peers may have seen only one. After a restart, one of the clones is accepted again if it knows
//! everything that both have reported (`disk_history.rs`).
//!
//! An ordinary restart is not mistaken for a second process, because the old process sends no more
//! heartbeats. The check does not compare clocks of different machines.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::SystemTime;

use paxos::NodeId;

use super::Shared;
use crate::clock;
use crate::wire::{Frame, HeardPulse, Pulse};

/// A process draws a new mark (a random number for its heartbeats) every 2^16 microseconds. With
/// the default timing, this is longer than the time between two heartbeats, so that each mark is
/// sent.
const MARK_SHIFT: u32 = 16;
/// Maximum number of marks that are kept for each member. They cover the last 33 seconds, or 16
/// seconds if the member runs twice.
const MARKS_MAX: usize = 512;
/// The marks of a process are numbered. If a heartbeat's mark is this far (ten seconds) behind the
/// newest known mark of the process, the connection is closed. The sender is then a clone, or the
/// connection is too slow to be useful. This does not apply after a pause of this node.
const BEHIND_MAX: u64 = 150;
// Marks must be kept long enough to compare two clones, even if one of them is far behind.
const _: () = assert!(MARKS_MAX as u64 > 2 * BEHIND_MAX);
/// If this node has received no heartbeat for this long, its process may have been paused. Old
/// heartbeats may then wait in its sockets. So for `PAUSE_US` after the next heartbeat arrives, an
/// old heartbeat is not treated as a sign of a clone.
const PAUSE_US: u64 = 1_000_000;
/// A member that has sent no heartbeat for this time is left out of the reports to peers.
const SILENT_US: u64 = 300_000;
/// A peer's report about the processes of other members is valid for this long.
const REPORT_US: u64 = 1_000_000;
/// If this node and a peer receive heartbeats from different processes of a member for this long,
/// the member runs twice. The marks in the peer's reports must cover the same time. Otherwise they
/// may belong to old heartbeats that arrived late.
const BOTH_ALIVE_US: u64 = 500_000;

pub(super) struct DuplicateCheck {
    me: NodeId,
    process: u64,
    own: Pulse,
    members: BTreeMap<NodeId, Sightings>,
    /// When this node last received a heartbeat.
    heard_us: u64,
    /// Until this time, heartbeats may be old, because this process may have been paused.
    reads_old_until_us: u64,
}

/// The processes of one member from which this node or its peers receive heartbeats.
#[derive(Default)]
struct Sightings {
    /// The process that sends heartbeats to this node, and the time of its last heartbeat.
    here: Option<(u64, u64)>,
    /// For each peer, the process from which it receives heartbeats.
    elsewhere: BTreeMap<NodeId, Report>,
    /// The last marks (random numbers in heartbeats) of this member's processes, oldest first. Each
    /// mark comes with its process.
    marks: VecDeque<(u64, Pulse)>,
    cloned: Option<Cloned>,
}

/// A process that runs on two machines.
#[derive(Clone, Copy)]
struct Cloned {
    process: u64,
    /// Two different marks with the same number.
    pulses: [Pulse; 2],
    found_us: u64,
}

#[derive(Clone, Copy)]
struct Report {
    process: u64,
    at_us: u64,
    /// `None` if this node receives heartbeats from the same process. Otherwise the time of the
    /// first report with another process, and the number of the mark in this report.
    differs_since: Option<(u64, u64)>,
}

impl DuplicateCheck {
    pub(super) fn new(me: NodeId, process: u64) -> DuplicateCheck {
        let own = Pulse { number: 0, mark: process };
        let members = BTreeMap::new();
        DuplicateCheck { me, process, own, members, heard_us: 0, reads_old_until_us: 0 }
    }

    /// Returns the data for a heartbeat: this node's mark, and the processes from which this node
    /// receives heartbeats. `chance` must be random, and differ between clones.
    pub(super) fn report(&mut self, now_us: u64, chance: u64) -> (Pulse, Vec<HeardPulse>) {
        let number = now_us >> MARK_SHIFT;
        if number != self.own.number {
            let seed = [self.own.mark.to_le_bytes(), chance.to_le_bytes()].concat();
            self.own = Pulse { number, mark: xxhash_rust::xxh3::xxh3_64(&seed) };
            self.members.entry(self.me).or_default().note(now_us, self.process, self.own);
        }
        let mut heard = Vec::new();
        for (&node, member) in &self.members {
            if let Some(Cloned { process, pulses, found_us }) = member.cloned
                && now_us < found_us + REPORT_US
            {
                heard.extend(pulses.map(|pulse| HeardPulse { node, process, pulse }));
            } else if let Some((process, at_us)) = member.here
                && now_us < at_us + SILENT_US
            {
                heard.extend(member.newest(process).map(|pulse| HeardPulse {
                    node,
                    process,
                    pulse,
                }));
            }
        }
        (self.own, heard)
    }

    /// Handles the data in a heartbeat from a process of the member `from`. Returns the members
    /// that run twice, possibly including this node. The caller must close the connections to them.
    pub(super) fn hear(
        &mut self,
        now_us: u64,
        (from, process): (NodeId, u64),
        pulse: Pulse,
        heard: &[HeardPulse],
    ) -> BTreeSet<NodeId> {
        let mut ends = BTreeSet::new();
        if now_us >= self.heard_us + PAUSE_US {
            self.reads_old_until_us = now_us + PAUSE_US;
        }
        self.heard_us = now_us;
        let member = self.members.entry(from).or_default();
        member.here = Some((process, now_us));
        let newest = member.newest(process).map_or(0, |newest| newest.number);
        let is_behind = pulse.number + BEHIND_MAX < newest && now_us >= self.reads_old_until_us;
        if !member.note(now_us, process, pulse) || is_behind {
            ends.insert(from);
        }
        for (node, member) in &mut self.members {
            if heard.iter().all(|heard| heard.node != *node) {
                member.elsewhere.remove(&from);
            }
        }
        for HeardPulse { node, process, pulse } in heard.iter().copied() {
            let member = self.members.entry(node).or_default();
            let own = (node == self.me).then_some((self.process, now_us));
            let is_cloned = !member.note(now_us, process, pulse);
            let is_here = own.or(member.here).is_some_and(|(here, _)| here == process);
            if member.reported(now_us, from, process, pulse, own) || is_cloned && is_here {
                ends.insert(node);
            }
        }
        ends
    }

    pub(super) fn lost(&mut self, node: NodeId) {
        if let Some(member) = self.members.get_mut(&node) {
            member.here = None;
        }
    }

    /// Describes a second process that runs as the member `node`, or a clone of `process`.
    pub(super) fn other(&self, now_us: u64, node: NodeId, process: u64) -> Option<String> {
        let member = self.members.get(&node)?;
        if member.is_cloned(process) {
            let text = "the same process on another machine, because the machine was cloned while \
                        it ran. Both processes are refused: stop one of them permanently, then \
                        restart the other";
            return Some(text.to_owned());
        }
        let mut reports = member.elsewhere.iter();
        let (peer, report) = reports
            .find(|(_, report)| report.process != process && now_us < report.at_us + REPORT_US)?;
        Some(format!(
            "process {:016x}, connected to {peer}. If both still run, stop one of them permanently",
            report.process
        ))
    }
}

impl Sightings {
    fn newest(&self, process: u64) -> Option<Pulse> {
        let marks = self.marks.iter().filter(|(of, _)| *of == process);
        marks.map(|(_, pulse)| *pulse).max_by_key(|pulse| pulse.number)
    }

    fn is_cloned(&self, process: u64) -> bool {
        self.cloned.is_some_and(|cloned| cloned.process == process)
    }

    /// Records the mark in a heartbeat. Returns false if `process` runs on two machines.
    fn note(&mut self, now_us: u64, process: u64, pulse: Pulse) -> bool {
        let is_same = |(of, known): &&(u64, Pulse)| (*of, known.number) == (process, pulse.number);
        match self.marks.iter().rev().find(is_same) {
            Some(&(_, known)) if known != pulse && !self.is_cloned(process) => {
                self.cloned = Some(Cloned { process, pulses: [known, pulse], found_us: now_us });
            }
            Some(_) => {}
            None => {
                self.marks.push_back((process, pulse));
                if self.marks.len() > MARKS_MAX {
                    self.marks.pop_front();
                }
            }
        }
        !self.is_cloned(process)
    }

    /// Records that the peer `from` receives heartbeats from `process`. Returns true if the member
    /// runs twice and this node must close its connections with it. This is the case if this node
    /// is one of the two processes, or is connected to the process with the lower number.
    fn reported(
        &mut self,
        now_us: u64,
        from: NodeId,
        process: u64,
        pulse: Pulse,
        own: Option<(u64, u64)>,
    ) -> bool {
        let here = own.or(self.here).filter(|(_, at_us)| now_us < at_us + SILENT_US);
        let former = self.elsewhere.get(&from).filter(|report| report.process == process);
        let since = former.and_then(|report| report.differs_since);
        let differs_since = here
            .filter(|(here, _)| *here != process)
            .map(|_| since.unwrap_or((now_us, pulse.number)));
        self.elsewhere.insert(from, Report { process, at_us: now_us, differs_since });
        let are_alive = differs_since.is_some_and(|(since_us, number)| {
            now_us >= since_us + BOTH_ALIVE_US
                && pulse.number >= number + (BOTH_ALIVE_US >> MARK_SHIFT)
        });
        are_alive && here.is_some_and(|(here, _)| here < process || own.is_some())
    }
}

impl Shared {
    pub(super) fn pulse(&self) -> Frame {
        // Use the nanoseconds of the clock as random value, because they differ even between
        // clones.
        let since_1970 = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let chance = since_1970.unwrap_or_default().as_nanos() as u64;
        let (own, heard) = self.twins.borrow_mut().report(clock::now().mono_us, chance);
        Frame::Pulse { own, heard }
    }

    /// Closes connections to all members that run twice. Returns false if `peer` is one of them.
    pub(super) fn hear_pulse(
        &self,
        peer: NodeId,
        process: u64,
        own: Pulse,
        heard: &[HeardPulse],
    ) -> bool {
        let now_us = clock::now().mono_us;
        let ends = self.twins.borrow_mut().hear(now_us, (peer, process), own, heard);
        for id in &ends {
            let text = if *id == self.me.id {
                "this node runs twice, because its disk or the whole machine was copied. The peers \
                 accept at most one of the two processes: stop one permanently, then restart the \
                 other"
            } else {
                "this member runs twice, because its disk or the whole machine was copied. Closing \
                 the connections to it: stop one of the two processes permanently"
            };
            self.quiet.trace(format!("{id} runs twice"), |more| {
                tracing::error!(member = %id, heard_from = %peer, "{text}{more}");
            });
            if let Some(twin) = self.peer(*id) {
                twin.end_connections();
            }
        }
        !ends.contains(&peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const N1: NodeId = NodeId(1);
    const N2: NodeId = NodeId(2);
    const BEAT_US: u64 = 25_000;

    /// Simulates heartbeats that node n3 receives. Each item of `beats` is a pair: the process of
    /// n1 that sends heartbeats to n3, and the process of n1 that n2 reports. Returns the index of
    /// the item after which n3 closes its connection with n1, or `None` if n3 never does.
    fn ended_at(beats: impl IntoIterator<Item = (Option<u64>, Option<u64>)>) -> Option<usize> {
        let mut twins = DuplicateCheck::new(NodeId(3), 99);
        for (beat, (here, at_n2)) in beats.into_iter().enumerate() {
            let now_us = 1_000_000 + beat as u64 * BEAT_US;
            let pulse = |process| Pulse {
                number: now_us >> MARK_SHIFT,
                mark: now_us >> MARK_SHIFT ^ process,
            };
            let mut ends = BTreeSet::new();
            match here {
                Some(process) => ends = twins.hear(now_us, (N1, process), pulse(process), &[]),
                None => twins.lost(N1),
            }
            let reported =
                at_n2.map(|process| HeardPulse { node: N1, process, pulse: pulse(process) });
            let reported: Vec<HeardPulse> = reported.into_iter().collect();
            // The heartbeat of n2 arrives a moment later.
            ends.extend(twins.hear(now_us + 1, (N2, 22), pulse(22), &reported));
            if ends.contains(&N1) {
                return Some(beat);
            }
        }
        None
    }

    #[test]
    fn process_with_the_lower_number_is_disconnected() {
        let both = |here, at_n2| (0..100).map(move |_| (Some(here), Some(at_n2)));
        let beat = ended_at(both(5, 6)).expect("it runs twice");
        assert!((20..=24).contains(&beat), "after half a second: {beat}");
        assert_eq!(ended_at(both(6, 5)), None, "n2 ends its own");
        assert_eq!(ended_at(both(5, 5)), None, "one process");
    }

    /// n1 was restarted: its process 4 has replaced process 5. For a short time, n2 still reports
    /// process 5, while n3 already receives heartbeats from process 4. n3 must not conclude that n1
    /// runs twice.
    #[test]
    fn restart_does_not_look_like_a_second_process() {
        let before = (0..40).map(|_| (Some(5), Some(5)));
        let late = (0..10).map(|_| (Some(4), Some(5)));
        let after = (0..100).map(|_| (Some(4), Some(4)));
        assert_eq!(ended_at(before.chain([(None, Some(5))]).chain(late).chain(after)), None);
    }

    /// The list of marks is full, and all marks come from one process of the member. A new mark
    /// from its other process must replace the oldest mark.
    #[test]
    fn full_list_of_marks_drops_the_oldest() {
        let mut member = Sightings::default();
        for number in 0..MARKS_MAX as u64 {
            assert!(member.note(0, 9, Pulse { number, mark: 7 }));
        }
        assert!(member.note(0, 5, Pulse { number: 1, mark: 7 }));
        assert!(!member.note(0, 5, Pulse { number: 1, mark: 8 }), "the newest mark was forgotten");
        assert_eq!(member.marks.len(), MARKS_MAX);
    }

    /// n3 was paused for 12 seconds. Then it first reads all heartbeats of n2, which report the
    /// newest mark of n1, and only then the old heartbeats of n1. Later, a process of n1 that is 12
    /// seconds behind must be a clone.
    #[test]
    fn old_heartbeats_after_a_pause_do_not_look_like_a_clone() {
        const PAUSED_US: u64 = 12_000_000;
        let mut twins = DuplicateCheck::new(NodeId(3), 99);
        let pulse = |sent_us: u64| Pulse { number: sent_us >> MARK_SHIFT, mark: 7 };
        let mut hear = |now_us, sent_us| {
            let heard = [HeardPulse { node: N1, process: 5, pulse: pulse(sent_us) }];
            assert!(twins.hear(now_us, (N2, 22), pulse(sent_us), &heard).is_empty());
        };
        let began_us = 1_000_000;
        let resumed_us = began_us + PAUSED_US;
        hear(began_us, began_us);
        (began_us..=resumed_us).step_by(100_000).for_each(|sent_us| hear(resumed_us, sent_us));
        for sent_us in (began_us..=resumed_us).step_by(100_000) {
            assert!(twins.hear(resumed_us, (N1, 5), pulse(sent_us), &[]).is_empty(), "{sent_us}");
        }
        let later_us = resumed_us + 2 * PAUSE_US;
        for now_us in (resumed_us..later_us).step_by(100_000) {
            assert!(twins.hear(now_us, (N1, 5), pulse(now_us), &[]).is_empty());
        }
        assert!(twins.hear(later_us, (N1, 5), pulse(later_us - PAUSED_US), &[]).contains(&N1));
    }

    #[test]
    fn different_marks_with_one_number_reveal_a_clone() {
        let mut twins = DuplicateCheck::new(NodeId(3), 99);
        let pulse = |mark| Pulse { number: 40, mark };
        assert!(twins.hear(0, (N1, 5), pulse(7), &[]).is_empty());
        let reported = |mark| [HeardPulse { node: N1, process: 5, pulse: pulse(mark) }];
        assert!(twins.hear(1, (N2, 22), pulse(1), &reported(7)).is_empty());
        assert_eq!(twins.other(1, N1, 5), None);
        assert!(twins.hear(2, (N2, 22), pulse(1), &reported(8)).contains(&N1));
        assert!(twins.other(2, N1, 5).is_some_and(|text| text.contains("cloned while it ran")));
        assert!(twins.other(9_000_000, N1, 5).is_some(), "for good");
        assert_eq!(
            twins.other(9_000_000, N1, 6),
            None,
            "a copy that starts again is another process"
        );
    }

    /// n2 finds the clones first, and closes its connection. It has not reported a mark of its own
    /// clone before, so n3 knows only the marks of the other one.
    #[test]
    fn peer_that_finds_clones_convinces_the_other_peers() {
        const N3: NodeId = NodeId(3);
        let (mut two, mut three) = (DuplicateCheck::new(N2, 22), DuplicateCheck::new(N3, 33));
        let pulse = |mark| Pulse { number: 40, mark };
        assert!(three.hear(0, (N1, 5), pulse(7), &[]).is_empty());
        let (own, heard) = three.report(1, 0);
        assert!(two.hear(2, (N3, 33), own, &heard).is_empty());
        assert!(two.hear(3, (N1, 5), pulse(8), &[]).contains(&N1));
        two.lost(N1);
        let (own, heard) = two.report(4, 0);
        assert!(three.hear(5, (N2, 22), own, &heard).contains(&N1));
        assert_eq!(two.report(4 + REPORT_US, 0).1, [], "n1 could never start again");
    }
}
