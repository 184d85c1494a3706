//! How the node gets below the memory limit of its clients again (`memory_limit.rs`).
//!
//! 1. Incomplete requests may hold the memory, and the node does not read their rest. So one client after
//!    the other, the *finisher*, may complete its request. Its execution then frees the memory.
//! 2. The node closes a client that it waits for in vain: a finisher that sends nothing, or a client that
//!    reads no reply. The progress of other clients does not save it.
//! 3. If only modest clients make progress for a while, the node closes the inactive clients that hold the
//!    most memory, until half of the limit is free. With less, the limit would soon be reached again.

use super::{Client, ClientId, ClientTable};

/// Active clients make progress more often than this.
const NO_PROGRESS_US: u64 = 200_000;
/// Like `NO_PROGRESS_US`, but applies while the node executes requests, which may take longer. If
/// there is a quorum, at least one request is finished within this time.
const NO_PROGRESS_AT_WORK_US: u64 = 2_000_000;
/// A longer iteration counts only as this time, because no client can make progress during it.
const ITERATION_US_MAX: u64 = 50_000;
/// A finisher makes progress with this many bytes. Otherwise single bytes could keep its place for ever.
const PROGRESS_BYTES: usize = 64 << 10;
/// The node closes no client that holds less memory than this, because that would free too little.
/// With a higher value, thousands of such clients could keep the limit reached for ever.
const EVICTED_BYTES_MIN: usize = 512;

#[derive(Debug, Default)]
pub(super) struct Relief {
    /// The clock for the times in this module. It stops during long iterations.
    clock_us: u64,
    /// When `clock_us` was last advanced, by the monotonic clock.
    advanced_us: u64,
    /// When the limit was reached, or a client that is not modest has made progress after that.
    progress_us: u64,
    /// Whether the node closes connections until half of the limit is free.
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
    /// Whether its request has arrived. The next finisher waits for the execution.
    is_complete: bool,
}

impl Relief {
    pub(super) fn clock_us(&self) -> u64 {
        self.clock_us
    }

    pub(super) fn is_evicting(&self) -> bool {
        self.is_evicting
    }

    pub(super) fn lets_finish(&self, id: ClientId) -> bool {
        self.finisher.is_some_and(|finisher| finisher.id == id && !finisher.is_complete)
    }

    pub(super) fn note_complete_request(&mut self) {
        if let Some(finisher) = &mut self.finisher {
            finisher.is_complete = true;
        }
    }
}

impl ClientTable {
    /// Call this when a client that is not modest has made progress.
    pub(in crate::data) fn note_progress(&mut self) {
        self.relief.progress_us = self.relief.clock_us;
    }

    /// Call this in each iteration. Closes at most one client. Returns it, and why it held the memory.
    pub fn evict(&mut self, now_us: u64) -> Option<(ClientId, &'static str)> {
        let passed_us =
            now_us.saturating_sub(std::mem::replace(&mut self.relief.advanced_us, now_us));
        self.relief.clock_us += passed_us.min(ITERATION_US_MAX);
        if self.memory.is_reached() {
            self.follow_finisher();
            self.choose_finisher();
            self.relief.is_evicting |= self.is_stuck();
        } else {
            self.note_progress();
            self.relief.finisher = None;
            self.relief.is_evicting &= self.memory.bytes() >= self.memory.bytes_max() / 2;
            if !self.relief.is_evicting {
                return None;
            }
        }
        let overdue = self.iter().filter(|(id, client)| self.is_overdue(*id, client));
        let held = overdue.map(|(id, client)| (client.evictable_bytes(), id));
        let most = held.filter(|(bytes, _)| *bytes >= EVICTED_BYTES_MIN).max();
        if self.relief.is_evicting && most.is_none() {
            // A client with long replies soon reads them, or is closed.
            let will_free = |client: &Client| client.has_unsent() && !self.is_modest(client);
            self.memory.allows_one_reply = !self.by_id.values().any(will_free);
        }
        let (_, id) = most?;
        let because = self.get(id)?.why_it_holds();
        let (bytes, bytes_max) = (self.memory.bytes(), self.memory.bytes_max());
        self.cut_off(
            id,
            &format!("all clients together use {bytes} of {bytes_max} bytes (clients_bytes_max)"),
        );
        Some((id, because))
    }

    /// Notes the progress of the finisher, and ends its turn when its write is executed.
    fn follow_finisher(&mut self) {
        let Some(mut finisher) = self.relief.finisher.take() else { return };
        let Some(client) = self.get(finisher.id).filter(|client| !client.is_ending()) else {
            return;
        };
        if finisher.is_complete && !client.has_held() && client.count_in_batches() == 0 {
            return;
        }
        // The client is not to blame while its own earlier requests keep the node from reading.
        let bytes = client.incomplete_bytes();
        if !client.has_room() {
            finisher.progress_us = self.relief.clock_us;
        } else if bytes >= finisher.bytes + PROGRESS_BYTES {
            finisher = Finisher {
                bytes,
                progress_us: self.relief.clock_us,
                has_progressed: true,
                ..finisher
            };
            self.note_progress();
        }
        self.relief.finisher = Some(finisher);
    }

    /// Chooses the client that has waited longest with an incomplete request. Short requests come first.
    fn choose_finisher(&mut self) {
        if self.relief.finisher.is_some() || self.memory.is_far_above() {
            return;
        }
        let waits = |client: &Client| {
            client.incomplete_bytes() > 0 && !self.is_modest(client) && client.has_room()
        };
        let waiting = self.iter().filter(|(_, client)| waits(client));
        let Some((id, client)) = waiting
            .min_by_key(|(id, client)| (client.sends_long_request(), client.memory.active_us, *id))
        else {
            return;
        };
        let (bytes, progress_us) = (client.incomplete_bytes(), self.relief.clock_us);
        self.relief.finisher =
            Some(Finisher { id, bytes, progress_us, has_progressed: false, is_complete: false });
        // This wakes the task of the connection.
        self.change(id, |_| ());
    }

    /// Whether only modest clients have made progress for too long, or not even they can.
    fn is_stuck(&self) -> bool {
        let works =
            |client: &Client| (client.is_at_work() || client.has_held()) && !self.is_modest(client);
        match self.relief.clock_us - self.relief.progress_us {
            _ if self.memory.modest_bytes_max() == 0 => true,
            ..NO_PROGRESS_US => false,
            NO_PROGRESS_AT_WORK_US.. => true,
            _ if self.relief.finisher.is_some_and(|finisher| finisher.has_progressed) => false,
            _ => !self.by_id.values().any(works),
        }
    }

    fn is_overdue(&self, id: ClientId, client: &Client) -> bool {
        let Relief { clock_us, is_evicting, finisher, .. } = self.relief;
        let idle_us = clock_us - client.memory.active_us;
        let is_large = client.evictable_bytes() > self.memory.modest_bytes_max();
        let is_urgent =
            is_evicting || (is_large && client.has_unsent() && self.memory.is_far_above());
        let reads_nothing = is_large && client.has_unsent() && idle_us >= NO_PROGRESS_AT_WORK_US;
        let sends_too_little = self.relief.lets_finish(id)
            && finisher.is_some_and(|it| clock_us - it.progress_us >= NO_PROGRESS_AT_WORK_US);
        !client.has_ended()
            && ((is_urgent && idle_us >= NO_PROGRESS_US) || reads_nothing || sends_too_little)
    }
}
