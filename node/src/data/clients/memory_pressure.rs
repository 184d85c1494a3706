//! Brings client memory back below its limit (`memory_limit.rs`).
//!
//! 1. The memory may be held by incomplete requests, which the node has stopped reading. One client
//!    at a time, the *finisher*, is therefore allowed to complete its request, whose execution then
//!    frees the memory.
//! 2. The node evicts a client that stalls: a finisher that sends nothing, or a client that reads
//!    no replies. Progress by other clients does not prevent this.
//! 3. If for a while only clients below the memory floor make progress, the node evicts the
//!    inactive clients that hold the most memory, until half of the limit is free. With a smaller
//!    margin, the limit would soon be reached again.

use super::{Client, ClientId, ClientTable};

/// A client counts as inactive if it makes no progress for this long.
const NO_PROGRESS_US: u64 = 200_000;
/// Like `NO_PROGRESS_US`, but applies while the node is executing requests, which may take longer.
/// As long as there is a quorum, at least one request completes within this time.
const NO_PROGRESS_WHILE_BUSY_US: u64 = 2_000_000;
/// An event-loop iteration advances the eviction clock by at most this much, because no client can
/// make progress during a long iteration.
const ITERATION_US_MAX: u64 = 50_000;
/// The finisher (the one client allowed to complete a request at the memory limit) must send this
/// many bytes to count as making progress. Otherwise it could keep its role forever by trickling
/// single bytes.
const PROGRESS_BYTES: usize = 64 << 10;
/// The node never evicts a client that holds less memory than this, because that would free too
/// little. With a higher threshold, thousands of clients just below it could keep the node at the
/// limit forever.
const EVICTED_BYTES_MIN: usize = 512;

#[derive(Debug, Default)]
pub(super) struct MemoryPressure {
    /// The clock for all times in this module. It pauses during long iterations.
    clock_us: u64,
    /// Monotonic time at which `clock_us` was last advanced.
    advanced_us: u64,
    /// When a client above the memory floor last made progress, or when the limit was reached,
    /// whichever is later.
    progress_us: u64,
    /// Whether the node is evicting connections until half of the limit is free.
    is_evicting: bool,
    finisher: Option<Finisher>,
}

#[derive(Clone, Copy, Debug)]
struct Finisher {
    id: ClientId,
    /// The length of its request at `progress_us`.
    bytes: usize,
    progress_us: u64,
    has_progressed: bool,
    /// Whether its request has fully arrived. The next finisher is chosen only after that request
    /// is executed.
    is_complete: bool,
}

impl MemoryPressure {
    pub(super) fn clock_us(&self) -> u64 {
        self.clock_us
    }

    pub(super) fn is_evicting(&self) -> bool {
        self.is_evicting
    }

    pub(super) fn is_finisher(&self, id: ClientId) -> bool {
        self.finisher.is_some_and(|finisher| finisher.id == id && !finisher.is_complete)
    }

    pub(super) fn note_complete_request(&mut self) {
        if let Some(finisher) = &mut self.finisher {
            finisher.is_complete = true;
        }
    }
}

impl ClientTable {
    /// Restarts the timer that triggers evictions. Call this when a client above the memory floor
    /// has made progress.
    pub(in crate::data) fn note_progress(&mut self) {
        self.pressure.progress_us = self.pressure.clock_us;
    }

    /// Evicts at most one client, and returns its ID and the reason for its high memory usage. Call
    /// this in each iteration.
    pub fn evict(&mut self, now_us: u64) -> Option<(ClientId, &'static str)> {
        let elapsed_us =
            now_us.saturating_sub(std::mem::replace(&mut self.pressure.advanced_us, now_us));
        self.pressure.clock_us += elapsed_us.min(ITERATION_US_MAX);
        if self.memory.is_reached() {
            self.track_finisher();
            self.choose_finisher();
            self.pressure.is_evicting |= self.is_stuck();
        } else {
            self.note_progress();
            self.pressure.finisher = None;
            self.pressure.is_evicting &= self.memory.bytes() >= self.memory.bytes_max() / 2;
            if !self.pressure.is_evicting {
                return None;
            }
        }
        let overdue = self.iter().filter(|(id, client)| self.is_overdue(*id, client));
        let candidates = overdue.map(|(id, client)| (client.evictable_bytes(), id));
        let largest = candidates.filter(|(bytes, _)| *bytes >= EVICTED_BYTES_MIN).max();
        if self.pressure.is_evicting && largest.is_none() {
            // Allow one long reply, unless a client still has long replies unread. That client will
            // soon free memory, by reading them or by being evicted.
            let will_free =
                |client: &Client| client.has_unsent() && !self.is_below_memory_floor(client);
            self.memory.allows_one_reply = !self.by_id.values().any(will_free);
        }
        let (_, id) = largest?;
        let reason = self.get(id)?.memory_usage_reason();
        let (bytes, bytes_max) = (self.memory.bytes(), self.memory.bytes_max());
        self.disconnect_to_free_memory(
            id,
            &format!("clients use {bytes} of {bytes_max} bytes in total (clients_bytes_max)"),
        );
        Some((id, reason))
    }

    /// Records the progress of the finisher (the client allowed to complete its request), and
    /// releases the role once its write is executed.
    fn track_finisher(&mut self) {
        let Some(mut finisher) = self.pressure.finisher.take() else { return };
        let Some(client) = self.get(finisher.id).filter(|client| !client.is_ending()) else {
            return;
        };
        if finisher.is_complete && !client.has_held() && client.count_in_batches() == 0 {
            return;
        }
        // Do not count time against the client while its own earlier requests prevent the node from
        // reading.
        let bytes = client.incomplete_bytes();
        if !client.has_room() {
            finisher.progress_us = self.pressure.clock_us;
        } else if bytes >= finisher.bytes + PROGRESS_BYTES {
            finisher = Finisher {
                bytes,
                progress_us: self.pressure.clock_us,
                has_progressed: true,
                ..finisher
            };
            self.note_progress();
        }
        self.pressure.finisher = Some(finisher);
    }

    /// Picks the finisher: the client that has waited longest with an incomplete request. Short
    /// requests are preferred.
    fn choose_finisher(&mut self) {
        if self.pressure.finisher.is_some() || self.memory.is_far_above_limit() {
            return;
        }
        let is_waiting = |client: &Client| {
            client.incomplete_bytes() > 0
                && !self.is_below_memory_floor(client)
                && client.has_room()
        };
        let waiting = self.iter().filter(|(_, client)| is_waiting(client));
        let Some((id, client)) = waiting
            .min_by_key(|(id, client)| (client.sends_long_request(), client.memory.active_us, *id))
        else {
            return;
        };
        let (bytes, progress_us) = (client.incomplete_bytes(), self.pressure.clock_us);
        self.pressure.finisher =
            Some(Finisher { id, bytes, progress_us, has_progressed: false, is_complete: false });
        // Wake the connection's task.
        self.change(id, |_| ());
    }

    /// Whether eviction must start: no client above the memory floor has made progress for too
    /// long, or the floor has dropped to zero.
    fn is_stuck(&self) -> bool {
        let is_busy = |client: &Client| {
            (client.is_executing() || client.has_held()) && !self.is_below_memory_floor(client)
        };
        match self.pressure.clock_us - self.pressure.progress_us {
            _ if self.memory.floor_bytes() == 0 => true,
            ..NO_PROGRESS_US => false,
            NO_PROGRESS_WHILE_BUSY_US.. => true,
            _ if self.pressure.finisher.is_some_and(|finisher| finisher.has_progressed) => false,
            _ => !self.by_id.values().any(is_busy),
        }
    }

    fn is_overdue(&self, id: ClientId, client: &Client) -> bool {
        let MemoryPressure { clock_us, is_evicting, finisher, .. } = self.pressure;
        let idle_us = clock_us - client.memory.active_us;
        let is_large = client.evictable_bytes() > self.memory.floor_bytes();
        let is_urgent =
            is_evicting || (is_large && client.has_unsent() && self.memory.is_far_above_limit());
        let reads_nothing = is_large && client.has_unsent() && idle_us >= NO_PROGRESS_WHILE_BUSY_US;
        let sends_too_little = self.pressure.is_finisher(id)
            && finisher.is_some_and(|it| clock_us - it.progress_us >= NO_PROGRESS_WHILE_BUSY_US);
        !client.has_ended()
            && ((is_urgent && idle_us >= NO_PROGRESS_US) || reads_nothing || sends_too_little)
    }
}
