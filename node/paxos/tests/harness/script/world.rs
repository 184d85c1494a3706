//! The simulated environment of a script: links, disks and time.

use std::collections::BTreeSet;

use paxos::{Envelope, Message, NodeId, ResourceUsage, Value};

use super::pattern::Pattern;
use super::{Interpreter, MS, SMALL_BYTES_MAX, number};
use crate::harness::describe;

/// How long TCP takes to retransmit a lost packet when later packets reveal the loss.
const RETRANSMIT_US: u64 = 50 * MS;

impl Interpreter {
    pub(super) fn cut_link(&mut self, link: &str) {
        let ends = |mark: char| {
            let (from, to) = link.split_once(mark)?;
            Some((NodeId(number(from, "") as u32), NodeId(number(to, "") as u32)))
        };
        if let Some((from, to)) = ends('>') {
            self.cut.insert((from, to));
        } else if let Some((a, b)) = ends('-') {
            self.cut.extend([(a, b), (b, a)]);
        } else {
            panic!("invalid link: {link}");
        }
    }

    /// Moves newly sent messages into the simulated network. Also fsyncs all disks, unless the
    /// script does that itself (`disk=manual`).
    pub(super) fn collect_sent(&mut self) {
        loop {
            let time_us = self.cluster().time_us;
            for envelope in std::mem::take(&mut self.cluster().outbox) {
                let leaves_us = time_us + self.transmit_delay_us(time_us, &envelope);
                let held_until_us = self.lose_packet(time_us, &envelope);
                self.network.push((leaves_us.max(held_until_us), envelope));
            }
            let (cut, lost) = (&self.cut, &self.lost);
            self.network.retain(|(_, envelope)| {
                !cut.contains(&(envelope.from, envelope.to))
                    && !lost.iter().any(|pattern| pattern.matches(envelope))
            });
            if !self.syncs_automatically || !self.sync_all() {
                return;
            }
        }
    }

    /// Simulates random packet loss for this message. Returns the time until which TCP
    /// retransmissions block the message's link.
    fn lose_packet(&mut self, now_us: u64, envelope: &Envelope) -> u64 {
        let (from, to) = (envelope.from, envelope.to);
        let percent: u64 = [from, to].iter().filter_map(|end| self.loss_percent.get(end)).sum();
        let until_us = self.held_until_us.entry((from, to)).or_default();
        if self.chance.below(100) < percent {
            *until_us = now_us + RETRANSMIT_US;
        }
        *until_us
    }

    fn report_work(&mut self, now_ms: u64) {
        for (id, rate) in self.work_per_ms.clone() {
            let process = self.cluster().node(id).process.as_mut().expect("a running node");
            process.replica.set_resource_usage(ResourceUsage {
                cpu_us: rate.cpu_us * now_ms,
                network_bytes: rate.network_bytes * now_ms,
            });
        }
    }

    /// Returns the time in microseconds until the link has sent this message. Large messages are
    /// sent one at a time; small messages take no time.
    fn transmit_delay_us(&mut self, now_us: u64, envelope: &Envelope) -> u64 {
        let Some(bytes_per_ms) = self.bandwidth_bytes_per_ms else { return 0 };
        let bytes = match &envelope.message {
            Message::Accept { value, .. } => value.len_bytes(),
            Message::Chosen { values, .. } => values.iter().map(Value::len_bytes).sum(),
            Message::Promise { entries, .. } => {
                entries.iter().filter_map(|entry| entry.value.as_ref()).map(Value::len_bytes).sum()
            }
            _ => 0,
        };
        if bytes <= SMALL_BYTES_MAX {
            return 0;
        }
        let free_us = self.busy_until_us.entry((envelope.from, envelope.to)).or_default();
        *free_us = now_us.max(*free_us) + bytes as u64 * MS / bytes_per_ms;
        *free_us - now_us
    }

    /// Syncs all disks. Returns false if all records were already synced.
    pub(super) fn sync_all(&mut self) -> bool {
        let ids = self.cluster().ids();
        let unsynced = ids.into_iter().filter(|id| {
            let node = self.cluster().node(*id);
            node.process.is_some() && node.disk.unsynced_count() > 0
        });
        let unsynced: Vec<NodeId> = unsynced.collect();
        unsynced.iter().for_each(|id| self.sync(*id));
        !unsynced.is_empty()
    }

    pub(super) fn sync(&mut self, id: NodeId) {
        let end = self.cluster().node(id).disk.end();
        self.cluster().sync(id, end);
    }

    pub(super) fn deliver(&mut self, words: &[&str], arrives: bool) {
        let pattern = Pattern::parse(&words[1..]);
        let waiting = std::mem::take(&mut self.network);
        let (chosen, left): (Vec<_>, Vec<_>) =
            waiting.into_iter().partition(|(_, envelope)| pattern.matches(envelope));
        self.network = left;
        if chosen.is_empty() {
            self.print_line(format!("(no message to {})", words.join(" ")));
        }
        for (_, envelope) in chosen {
            if arrives {
                if words.contains(&"twice") {
                    self.arrive(envelope.clone());
                }
                self.arrive(envelope);
            } else if !matches!(envelope.message, Message::Heartbeat(_)) {
                let (from, to) = (envelope.from, envelope.to);
                self.print_line(format!(
                    "{from} ⇥ {to} {} is lost",
                    describe::message(&envelope.message)
                ));
            }
            self.collect_sent();
        }
    }

    /// Delivers one message. Heartbeats are not shown, because there are too many.
    pub(super) fn arrive(&mut self, envelope: Envelope) {
        let is_heartbeat = matches!(envelope.message, Message::Heartbeat(_));
        let shown = self.cluster().trace.lines.len();
        self.cluster().deliver(envelope);
        if is_heartbeat {
            self.cluster().trace.lines.remove(shown);
        }
    }

    pub(super) fn settle(&mut self) {
        self.collect_sent();
        for _ in 0..10_000 {
            if !self.network.is_empty() {
                let (_, envelope) = self.network.remove(0);
                if self.cluster().is_up(envelope.to) {
                    self.arrive(envelope);
                }
            } else if !self.install_requested_snapshots() && !self.sync_all() {
                return;
            }
            self.collect_sent();
        }
        panic!("the cluster does not settle: new messages or unsynced records keep appearing");
    }

    /// Delivers the requested snapshots. Returns false if no node has requested one.
    pub(super) fn install_requested_snapshots(&mut self) -> bool {
        let wanted = std::mem::take(&mut self.cluster().snapshots_wanted);
        if self.lost.iter().any(Pattern::matches_snapshots) {
            return false;
        }
        for (from, to) in &wanted {
            if let Some(snapshot) = self.cluster().node(*from).disk.snapshots.last().cloned()
                && !self.cut.contains(&(*from, *to))
            {
                self.cluster().install(*to, snapshot);
            }
        }
        !wanted.is_empty()
    }

    /// Advances time in steps of one millisecond. The output shows only important events.
    pub(super) fn run(&mut self, ms: u64) {
        let shown = self.cluster().trace.lines.len();
        for _ in 0..ms {
            self.cluster().time_us += MS;
            let now_us = self.cluster().time_us;
            self.collect_sent();
            self.sync_all();
            self.report_work(now_us / MS);
            let mut paused = self.paused.clone();
            let starved = self.starved_percent.iter().filter(|(_, ms)| now_us / MS % 100 < **ms);
            paused.extend(starved.map(|(id, _)| *id));
            let (delay_us, slow_us) = (self.delay_us, self.slow_us.clone());
            let due = |at_us: u64, envelope: &Envelope| {
                let ends = [envelope.from, envelope.to];
                let slow_us: u64 = ends.iter().filter_map(|end| slow_us.get(end)).sum();
                at_us + delay_us + slow_us < now_us && !paused.contains(&envelope.to)
            };
            let waiting = std::mem::take(&mut self.network);
            let (arriving, left): (Vec<_>, Vec<_>) =
                waiting.into_iter().partition(|(at_us, envelope)| due(*at_us, envelope));
            self.network = left;
            for (_, envelope) in arriving {
                if self.cluster().is_up(envelope.to) {
                    self.arrive(envelope);
                }
            }
            self.install_requested_snapshots();
            for id in self.cluster().ids() {
                // Each node ticks every 5 ms, staggered by id so that the nodes do not all tick at
                // once. A CPU-starved node ticks whenever it gets CPU time.
                let is_due = (now_us / MS + u64::from(id.0)).is_multiple_of(5)
                    || self.starved_percent.contains_key(&id);
                if is_due && !paused.contains(&id) {
                    self.cluster().tick(id);
                }
            }
            self.collect_sent();
        }
        let lines = &mut self.cluster().trace.lines;
        let events: Vec<String> = lines.drain(shown..).collect();
        let is_event = |line: &String| {
            !line.contains(" → ")
                && !line.contains(" writes: ")
                && !line.contains(" has a quorum for ")
        };
        lines.extend(events.into_iter().filter(is_event));
    }
}
