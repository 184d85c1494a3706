//! Metrics updated by the consensus thread.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;

use monitoring::metrics as table;
use paxos::{Message, Now};

use super::ConsensusThread;
use crate::os::clock;
use crate::status::metrics::{raise, seconds};

/// An iteration that takes this long is logged as a warning. Followers start an election after
/// twice this time without a heartbeat.
const SLOW_ITERATION_US: u64 = 75_000;

thread_local! {
    static WOKE_US: Cell<u64> = const { Cell::new(0) };
}

/// Called by the runtime whenever its thread wakes from idle.
pub fn record_thread_wake() {
    WOKE_US.set(clock::mono_us());
}

impl ConsensusThread {
    /// Measures how late the event loop starts the tick that was due at `tick_due_us`. Heartbeats
    /// are delayed by the same amount.
    pub(super) fn note_wake_up(&self, tick_due_us: u64) {
        let late = seconds(clock::mono_us().saturating_sub(tick_due_us));
        self.metrics.tick_delay_max.set(self.metrics.tick_delay_max.get().max(late));
    }

    /// Measures the time since the previous iteration ended, excluding idle time. A message from a
    /// peer may wait this long, because the peer connection tasks also run between iterations.
    /// `tick_due_us` is when the timer was set to wake the event loop.
    pub(super) fn note_iteration(&mut self, tick_due_us: u64) {
        let ends_us = clock::mono_us();
        let ended_us = std::mem::replace(&mut self.tracker.iteration_ended_us, ends_us);
        let took_us = ends_us.saturating_sub(ended_us.max(WOKE_US.get()));
        let worked_us = self.tracker.work_clock.worked_us(took_us, clock::thread_cpu_us);
        // Measure from when the tick was due, because a thread that is starved of CPU also wakes up
        // late.
        let due_us = ended_us.max(WOKE_US.get().min(tick_due_us));
        self.tracker.load_meter.record_iteration(
            ends_us,
            ends_us.saturating_sub(due_us),
            worked_us,
        );
        self.metrics.loop_seconds.observe(seconds(took_us));
        let cpu_time_max = &self.metrics.loop_cpu_time_max;
        cpu_time_max.set(cpu_time_max.get().max(seconds(worked_us)));
        if took_us >= SLOW_ITERATION_US {
            let cause = match worked_us < took_us / 2 {
                true => ": it spent most of that time waiting for a CPU or for the disk",
                false => "",
            };
            tracing::warn!(
                took_ms = took_us / 1_000,
                worked_ms = worked_us / 1_000,
                "the consensus thread was slow, which delayed clients and peers{cause}"
            );
        }
    }

    pub(super) fn publish_metrics(&self, now: Now) {
        let e = &self.metrics.exposition;
        crate::status::logging::report_lost_lines();
        let first_slot = self.tracker.first_slot;
        for (metric, total) in [
            (&table::SLOTS_CHOSEN, self.consensus.replica.first_unchosen().0 - first_slot),
            (&table::SLOTS_APPLIED, self.consensus.first_unapplied().0 - first_slot),
            (&table::LEADER_CHANGES, self.stats.leader_changes()),
            (&table::FAILOVERS, self.consensus.replica.failover_count()),
            (&table::JOURNAL_WRITTEN_BYTES, self.log_writer.state.written_bytes.load(Relaxed)),
            (&table::REPAIRED_FILES, self.setup.scrubber.repaired_count),
            (&table::STATE_HASH_MISMATCHES, self.consensus.divergence.mismatches()),
        ] {
            raise(&e.counter(metric), total);
        }
        let counts = &self.consensus.counts;
        raise(&e.counter_with(&table::PROPOSALS, &["resent"]), counts.batches_resent);
        raise(&e.counter_with(&table::PROPOSALS, &["unknown"]), counts.batches_unknown);
        for view in self.consensus.replica.peer_views(now) {
            let Some(counters) = self.connections.counters(view.node) else { continue };
            let name = &*self.member_name(view.node);
            raise(&e.counter_with(&table::PEER_SEND_FAILURES, &[name]), counters.dropped.get());
            for (direction, bytes, messages) in [
                ("in", &counters.received_bytes, &counters.received),
                ("out", &counters.sent_bytes, &counters.sent),
            ] {
                raise(&e.counter_with(&table::PEER_BYTES, &[name, direction]), bytes.get());
                for (kind, count) in Message::KINDS.iter().zip(messages) {
                    let labels = [name, direction, kind];
                    raise(&e.counter_with(&table::PEER_MESSAGES, &labels), count.get());
                }
            }
            let round_trips = e.histogram_with(&table::PEER_ROUND_TRIP, &[name]);
            if let Some(us) = view.round_trip_us {
                round_trips.observe(seconds(us));
            }
        }
    }
}
