//! Simulates the event loop's work after each call to a replica: appending records, sending
//! messages, applying chosen entries and replying to clients.

use paxos::{BatchId, Deposed, Message, NodeId, Note, Output, ReadId, Record, Slot, Value};

use super::Cluster;
use crate::harness::coverage::Rare;
use crate::harness::describe;
use crate::harness::harness_bug::HarnessBug;

impl Cluster {
    /// Processes the output of a replica in the same way as the node's `engine.rs`.
    pub(super) fn process_output(&mut self, id: NodeId, output: Output) {
        let Output {
            records,
            now,
            applicable,
            lost,
            unknown,
            forwarded: _,
            reads,
            reads_rejected,
            snapshot_for,
            // Journal reads are only needed for entries that were evicted from memory, and only the
            // full-node simulator evicts entries.
            journal_reads: _,
            leader_clock_ms: _,
            tombstone,
            notes,
        } = output;
        for note in &notes {
            self.note(id, note);
        }
        self.append(id, &records);
        for envelope in now {
            let incarnation = self.incarnation(id);
            self.checker.sent(id, incarnation, &envelope.message);
            self.outbox.push(envelope);
        }
        self.checker.call_finished(id);
        for (slot, value) in applicable {
            self.apply(id, slot, &value);
        }
        for batch in lost {
            self.coverage.count(Rare::LostBatch);
            self.checker.lost(batch);
            self.report_outcome(id, batch, "is lost");
        }
        for batch in unknown {
            self.coverage.count(Rare::UnknownBatch);
            self.report_outcome(id, batch, "has an unknown outcome");
        }
        self.serve_reads(id, reads, &reads_rejected);
        self.snapshots_wanted.extend(snapshot_for.into_iter().map(|to| (id, to)));
        if let Some(number) = tombstone {
            self.write_tombstone(id, number);
        }
        self.remember_lease(id);
        self.check_leases();
        if !self.has_mutant()
            && let Some(replica) = self.replica(id)
        {
            replica.check_invariants();
        }
    }

    /// Returns true if a test has injected a bug. Such a test must observe the bug's consequences,
    /// so a failed internal invariant must not abort the run first.
    fn has_mutant(&self) -> bool {
        #[cfg(debug_assertions)]
        if paxos::has_broken_rules() {
            return true;
        }
        self.bug.is_some()
    }

    /// Records the longest lease length that this node has used. A real node persists the length
    /// before it grants a lease of that length.
    fn remember_lease(&mut self, id: NodeId) {
        let node = self.node(id);
        let Some(process) = &node.process else { return };
        if node.settings.takes_part_in_leases {
            let lease_us = process.replica.lease_terms().lease_us;
            node.longest_lease_us = node.longest_lease_us.max(lease_us);
        }
    }

    /// Checks that at most one node holds a lease. The store of the lease holder must include every
    /// acknowledged write, and everything that a client has already read.
    fn check_leases(&mut self) {
        let holders = self.nodes.iter().filter_map(|(id, node)| {
            let process = node.process.as_ref()?;
            let held_us = process.replica.lease_remaining_us(node.clock.now(self.time_us));
            (held_us > 0).then_some((*id, process.store.applied_below))
        });
        let holders: Vec<(NodeId, Slot)> = holders.collect();
        if holders.len() > 1 {
            self.checker
                .fail(format!("two nodes hold leases: {} and {}", holders[0].0, holders[1].0));
        }
        for (id, applied_below) in holders {
            self.checker.holds_lease(id, applied_below);
        }
    }

    fn incarnation(&self, id: NodeId) -> u64 {
        self.process(id).map_or(0, |process| process.incarnation)
    }

    fn note(&mut self, id: NodeId, note: &Note) {
        self.checker.noted(id, note);
        self.coverage.note(note);
        self.count_change(id, note);
        if matches!(note, Note::Elected { .. }) && self.leaders().len() > 1 {
            self.coverage.count(Rare::TwoLeaders);
        }
        self.trace.line(|| format!("{id} {}", describe::note(note)));
    }

    fn count_change(&mut self, id: NodeId, note: &Note) {
        let Some(replica) = self.replica(id) else { return };
        let rare = match note {
            Note::ConfigurationKnown { .. } => {
                let is_new = !self.configuration.contains(id);
                (is_new && replica.configuration().is_voter(id)).then_some(Rare::LearnerPromoted)
            }
            Note::Deposed { led: true, reason: Deposed::NewConfiguration, .. } => {
                replica.is_removed().then_some(Rare::LeaderRemoved)
            }
            _ => None,
        };
        if let Some(rare) = rare {
            self.coverage.count(rare);
        }
        if matches!(note, Note::ConfigurationKnown { .. }) {
            self.count_settings(id);
        }
    }

    fn count_settings(&mut self, id: NodeId) {
        let Some(replica) = self.replica(id) else { return };
        let configuration = replica.configuration();
        let from_files = Some(self.nodes[&id].settings.lease_terms);
        let overrides_files =
            configuration.lease_terms.is_some() && configuration.lease_terms != from_files;
        let is_raised = configuration.store_version > 1;
        self.coverage.add(Rare::LeaseTermsOverridden, u64::from(overrides_files));
        self.coverage.add(Rare::StoreVersionRaised, u64::from(is_raised));
    }

    fn append(&mut self, id: NodeId, records: &[Record]) {
        if records.is_empty() {
            return;
        }
        for record in records {
            self.trace.line(|| format!("{id} writes: {}", describe::record(record)));
        }
        self.checker.written(id, records);
        let bug = self.bug;
        let node = self.node(id);
        let Some(process) = &mut node.process else { return };
        let after = process.replica.checkpoint();
        let before = std::mem::replace(&mut process.checkpoint, after.clone());
        let mut synced = Vec::new();
        if node.disk.last_segment_len() > node.segment_groups {
            synced = node.disk.roll(match bug {
                Some(HarnessBug::NoCheckpoint) => Vec::new(),
                Some(HarnessBug::CheckpointOfWhatFollows) => after,
                _ => before,
            });
        }
        node.disk.append(records);
        let trims = records.iter().any(|record| matches!(record, Record::TrimmedBelow(_)));
        let recycled = if trims { node.disk.recycle(process.replica.first_kept()) } else { 0 };
        self.checker.synced(id, &synced);
        if recycled > 0 {
            self.coverage.count(Rare::SegmentRecycled);
            self.trace.line(|| format!("{id} recycles {recycled} segments"));
        }
        if bug == Some(HarnessBug::SpeakBeforeSync) {
            let position = self.node(id).disk.last_position();
            self.call(id, |replica, now, output| replica.durable(now, position, output));
        }
    }

    fn apply(&mut self, id: NodeId, slot: Slot, value: &Value) {
        let process = self.node(id).process.as_mut().expect("the process is running");
        process.store.apply(slot, value);
        let hash = process.store.hash;
        self.trace.line(|| format!("{id} applies {slot}:{}", describe::value(value)));
        self.checker.applied(id, slot, value, hash);
        if let Some(batch) = value.batch_id()
            && self.nodes[&id]
                .process
                .as_ref()
                .is_some_and(|process| process.pending.contains_key(&batch))
        {
            self.checker.acknowledged(batch, slot);
            self.report_outcome(id, batch, "is done");
        }
    }

    /// Reports the outcome of a batch to its client.
    fn report_outcome(&mut self, id: NodeId, batch: BatchId, fate: &str) {
        let process = self.node(id).process.as_mut().expect("the process is running");
        let leading = process.replica.leading();
        match process.pending.remove(&batch) {
            None => {
                self.checker.fail(format!("{id} reported a batch that has no client: it {fate}"))
            }
            Some(ballot) if fate == "is done" && leading != Some(ballot) => {
                self.coverage.count(Rare::SettledAfterDeposed);
            }
            Some(_) => {}
        }
        if fate != "is done" {
            self.trace.line(|| format!("{id}'s batch {} {fate}", batch.counter));
        }
    }

    fn serve_reads(&mut self, id: NodeId, confirmed: Vec<(ReadId, Slot)>, rejected: &[ReadId]) {
        let process = self.node(id).process.as_mut().expect("the process is running");
        process.ready.extend(confirmed);
        for read in rejected {
            process.reads.remove(read);
        }
        let applied_below = process.store.applied_below;
        let (served, waiting): (Vec<_>, Vec<_>) = std::mem::take(&mut process.ready)
            .into_iter()
            .partition(|(_, slot)| *slot < applied_below);
        process.ready = waiting;
        for read in rejected {
            self.coverage.count(Rare::ReadRejected);
            self.trace.line(|| format!("{id} rejects read {}", read.0));
        }
        for (read, slot) in served {
            let process = self.node(id).process.as_mut().expect("the process is running");
            let Some(floor) = process.reads.remove(&read) else {
                self.checker
                    .fail(format!("{id} served read {} twice, or after rejecting it", read.0));
                continue;
            };
            self.coverage.count(Rare::ReadServed);
            self.trace.line(|| format!("{id} serves read {} at slot {slot}", read.0));
            self.checker.read_served(id, floor, slot, applied_below.previous());
        }
    }
}
