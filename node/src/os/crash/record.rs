//! The contents of the `applying` file, and the rules for attributing crashes to a request.
//!
//! Any crash can coincide with a request by chance. A request is therefore blamed only if the node
//! died several times while applying it, and has not completed its slot since.

use api::crash::{Cause, Crash, CrashReport, Position};
use borsh::{BorshDeserialize, BorshSerialize};

const VERSION: u64 = 1;
pub(super) const NAME_BYTES: usize = 24;
/// A request is blamed once the node has died this many times while applying it, from panics, fatal
/// signals or OOM kills.
const CRASHES_MIN: u64 = 2;
/// A request is blamed once the node has been killed this many times while applying it, other than
/// by the OOM killer. Such kills count because an operator may be stopping a request that never
/// finishes, or a daemon such as `systemd-oomd` may kill the node.
const KILLS_MIN: u64 = 3;

/// Codes for how a process terminated. Any other value is a signal number.
pub(super) mod ending {
    /// No signal handler ran.
    pub(crate) const KILLED: u64 = 0;
    pub(crate) const PANIC: u64 = 256;
    pub(crate) const OUT_OF_MEMORY: u64 = 257;
    /// The crash occurred on a thread that does not apply requests.
    pub(crate) const OTHER_THREAD: u64 = 258;
}

#[derive(Clone, Copy, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(super) struct Machine {
    pub(super) boot_id: u128,
    /// Boot time, in milliseconds since the Unix epoch.
    pub(super) boot_ms: u64,
    /// The number of OOM kills since boot.
    pub(super) oom_kills: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
struct RecordedRequest {
    /// 0 means no request.
    slot: u64,
    /// The remaining fields of the [`Position`], followed by the entry's wall time.
    details: [u64; 5],
    name: [u8; NAME_BYTES],
}

/// The fields up to `applying` must match [`super::Page`]. A record fits in one disk sector, so a
/// power failure cannot tear it.
#[derive(Debug, Default, BorshSerialize, BorshDeserialize)]
pub(super) struct Record {
    version: u64,
    applied_slot: u64,
    ending: u64,
    /// How many times the node died while applying `crashed`. Reset to 0 when that slot is applied.
    crash_count: u64,
    applying: RecordedRequest,
    crashed: RecordedRequest,
    crash_ending: u64,
    uncertain_before_ms: u64,
    /// The machine's state when the node last started.
    machine: Machine,
}

impl RecordedRequest {
    fn position(&self) -> Position {
        let [node, start, batch, index, _] = self.details;
        Position { slot: self.slot, node, start, batch, index }
    }
}

impl Record {
    pub(super) fn new(uncertain_before_ms: u64) -> Record {
        Record { version: VERSION, uncertain_before_ms, ..Record::default() }
    }

    /// Returns `None` if the file is corrupt or has a different version.
    pub(super) fn read(mut bytes: &[u8], machine: Machine) -> Option<Record> {
        let mut record = Record::deserialize(&mut bytes).ok().filter(|it| it.version == VERSION)?;
        if record.machine.boot_id != machine.boot_id {
            // After a power failure the file may be outdated, because only changes to `crash_count`
            // are fsynced.
            record.applying = RecordedRequest::default();
            if record.crash_count == 0 {
                record.uncertain_before_ms = machine.boot_ms;
            }
        }
        Some(record)
    }

    /// Counts a crash if the node's previous run died while applying a request, and prepares the
    /// record for a new run.
    pub(super) fn begin_process(&mut self, machine: Machine, skipped: &[Position]) {
        let request = std::mem::take(&mut self.applying);
        let ending = match std::mem::replace(&mut self.ending, ending::KILLED) {
            ending::KILLED if machine.oom_kills > self.machine.oom_kills => ending::OUT_OF_MEMORY,
            ending => ending,
        };
        self.machine = machine;
        if request.slot > 0 && ending != ending::OTHER_THREAD {
            self.count_crash(request, ending);
        }
        if skipped.contains(&self.crashed.position()) {
            self.crash_count = 0;
        }
    }

    fn count_crash(&mut self, request: RecordedRequest, ending: u64) {
        let is_kill = ending == ending::KILLED;
        let had_fault = self.crash_count > 0 && self.crash_ending != ending::KILLED;
        // An operator may kill a node that keeps crashing. Ignore that kill, so that it neither
        // replaces the recorded cause nor counts as another crash.
        if is_kill && (had_fault || self.crash().is_some()) {
            return;
        }
        let is_repeated = request == self.crashed && (is_kill || had_fault);
        self.crash_count = if is_repeated { self.crash_count + 1 } else { 1 };
        self.crashed = request;
        self.crash_ending = ending;
    }

    pub(super) fn crashed_slot(&self) -> u64 {
        self.crashed.slot
    }

    /// Returns the request that is blamed for repeated crashes, if any.
    pub(super) fn crash(&self) -> Option<Crash> {
        let (cause, count_min) = match self.crash_ending {
            ending::KILLED => (Cause::Killed, KILLS_MIN),
            ending::PANIC => (Cause::Panic, CRASHES_MIN),
            ending::OUT_OF_MEMORY => (Cause::OutOfMemory, CRASHES_MIN),
            signal => (Cause::Signal(signal as u8), CRASHES_MIN),
        };
        let RecordedRequest { name, details: [.., time_ms], .. } = self.crashed;
        let command = String::from_utf8_lossy(&name).trim_end_matches('\0').to_ascii_uppercase();
        let position = self.crashed.position();
        (self.crash_count >= count_min).then_some(Crash { position, command, time_ms, cause })
    }

    pub(super) fn report(&self, skipped: Vec<Position>) -> CrashReport {
        CrashReport {
            crash: self.crash().filter(|crash| !skipped.contains(&crash.position)),
            applied_slot: self.applied_slot,
            uncertain_before_ms: self.uncertain_before_ms,
            skipped,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use End::{Kill, Memory, Panic, PowerCut};

    #[derive(Clone, Copy, Debug)]
    enum End {
        Kill,
        Memory,
        Panic,
        PowerCut,
    }

    /// Returns the report after the node died repeatedly, each time in the given way and while
    /// applying the given slot.
    fn after(ends: &[(End, u64)]) -> CrashReport {
        let (mut record, mut machine) = (Record::new(0), Machine::default());
        for &(end, slot) in ends {
            record.applying.slot = slot;
            match end {
                Kill => {}
                Memory => machine.oom_kills += 1,
                Panic => record.ending = ending::PANIC,
                PowerCut => {
                    machine = Machine { boot_id: machine.boot_id + 1, boot_ms: 99, oom_kills: 0 }
                }
            }
            record = Record::read(&borsh::to_vec(&record).unwrap(), machine).unwrap();
            record.begin_process(machine, &[]);
        }
        record.report(Vec::new())
    }

    #[test]
    fn coincidental_crashes_are_not_blamed_on_a_request() {
        for ends in [
            &[(Kill, 7), (Kill, 7)][..],
            &[(Kill, 7), (Kill, 6), (Kill, 7)],
            &[(PowerCut, 7); 4],
            &[(Memory, 7), (Memory, 6)],
            &[(Kill, 7), (Memory, 7), (Kill, 7)],
            &[(Memory, 0); 3],
        ] {
            assert_eq!(after(ends).crash, None, "{ends:?}");
        }
    }

    #[test]
    fn repeated_crash_keeps_its_cause_across_kills_and_power_failures() {
        for (ends, cause) in [
            (&[(Memory, 7), (Memory, 7), (Kill, 7)][..], Cause::OutOfMemory),
            (&[(Panic, 7), (Kill, 3), (PowerCut, 5), (Panic, 7)], Cause::Panic),
            (&[(Memory, 0), (Kill, 7), (Kill, 7), (Kill, 7), (Kill, 3)], Cause::Killed),
        ] {
            let crash = after(ends).crash.unwrap();
            assert_eq!((crash.position.slot, crash.cause), (7, cause), "{ends:?}");
        }
    }

    #[test]
    fn power_failure_makes_applied_slot_uncertain_unless_a_crash_was_synced() {
        assert_eq!(after(&[(PowerCut, 0), (Panic, 7), (Panic, 7)]).uncertain_before_ms, 99);
        assert_eq!(after(&[(Panic, 7), (PowerCut, 0)]).uncertain_before_ms, 0);
    }
}
