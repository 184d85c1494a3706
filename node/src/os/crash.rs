//! Records the request being applied in the `applying` file, so that when the node restarts after a
//! crash, it knows which request was in progress. A request that crashes one node would crash every
//! node, on every restart.
//!
//! The file is memory-mapped, so recording a request needs no system call and survives SIGKILL.
//! `crash/record.rs` decides whether a request is to blame.

#![expect(unsafe_code, reason = "memory mapping and signal handling require libc")]

mod record;

use std::cell::Cell;
use std::ffi::c_int;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, Release};

use anyhow::{Context, Result};
use api::crash::{CrashReport, Position};
use rustix::mm::{MapFlags, ProtFlags, mmap};

use self::record::{Machine, NAME_BYTES, Record, ending};
use super::clock;

const FILE: &str = "applying";
const SIGNALS: [c_int; 5] =
    [libc::SIGABRT, libc::SIGBUS, libc::SIGFPE, libc::SIGILL, libc::SIGSEGV];

/// The memory-mapped prefix of a [`Record`]: the fields that change while the node runs.
#[repr(C)]
struct Page {
    version: AtomicU64,
    applied_slot: AtomicU64,
    ending: AtomicU64,
    crash_count: AtomicU64,
    slot: AtomicU64,
    details: [AtomicU64; 5],
    name: [AtomicU64; NAME_BYTES / 8],
}

const _: () = assert!(cfg!(target_endian = "little"), "the record format is little-endian");

struct Recorder {
    page: &'static Page,
    file: File,
    /// The slot that the node was applying when it last crashed.
    crashed_slot: u64,
    /// The previous action for each of [`SIGNALS`]. Rust's own handler reports stack overflows.
    previous_actions: [libc::sigaction; SIGNALS.len()],
}

/// Global because the signal handler needs it. Not set in simulated nodes.
static RECORDER: OnceLock<Recorder> = OnceLock::new();

thread_local! {
    static APPLIES_REQUESTS: Cell<bool> = const { Cell::new(false) };
    static IS_UNRECORDED: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work`, which applies requests to a copy of the store, without recording them. The file
/// tracks only the real store.
pub(crate) fn without_recording<T>(work: impl FnOnce() -> T) -> T {
    IS_UNRECORDED.set(true);
    let result = work();
    IS_UNRECORDED.set(false);
    result
}

fn recorder() -> Option<&'static Recorder> {
    RECORDER.get().filter(|_| !IS_UNRECORDED.get())
}

/// A guard that marks a request as in progress in the file until it is dropped.
pub(crate) struct Applying(&'static Page);

impl Applying {
    /// Marks a request as in progress in the crash file. `time_ms` is the log entry's wall time.
    pub(crate) fn begin(position: Position, time_ms: u64, command: &[u8]) -> Option<Applying> {
        let page = recorder()?.page;
        APPLIES_REQUESTS.set(true);
        let Position { slot, node, start, batch, index } = position;
        for (word, value) in page.details.iter().zip([node, start, batch, index, time_ms]) {
            word.store(value, Release);
        }
        let mut name = [0; NAME_BYTES];
        let length = command.len().min(NAME_BYTES);
        name[..length].copy_from_slice(&command[..length]);
        for (word, bytes) in page.name.iter().zip(name.as_chunks().0) {
            word.store(u64::from_le_bytes(*bytes), Release);
        }
        // Write the slot last, because it marks the other fields as valid.
        page.slot.store(slot, Release);
        #[cfg(debug_assertions)]
        inject_crash(command);
        Some(Applying(page))
    }
}

impl Drop for Applying {
    fn drop(&mut self) {
        self.0.slot.store(0, Release);
    }
}

/// Records in the crash file that `slot` has been applied to the store. Call this before any client
/// can observe its effects.
pub(crate) fn note_applied(slot: u64) {
    let Some(Recorder { page, file, crashed_slot, .. }) = recorder() else { return };
    if slot > page.applied_slot.load(Relaxed) {
        page.applied_slot.store(slot, Release);
    }
    if slot >= *crashed_slot && page.crash_count.load(Relaxed) > 0 {
        page.crash_count.store(0, Release);
        // Fsync the reset. If the file still shows a crash after a power failure, that must imply
        // that the node never got past the crash's slot.
        file.sync_data().expect("cannot fsync the `applying` file: check the data disk");
    }
}

/// Determines how the node's previous run ended, and starts recording for this run. The caller must
/// hold the journal lock.
pub(crate) fn start(data_dir: &Path, is_first_start: bool, skipped: &[Position]) -> Result<()> {
    let (path, machine) = (data_dir.join(FILE), read_machine_state());
    let mut record = read(&path, is_first_start, machine);
    record.begin_process(machine, skipped);
    if let Some(crash) = record.crash() {
        tracing::error!(
            position = %crash.position,
            "this node was repeatedly {crash}; retrying. Run `paxosctl status` for next steps"
        );
    }
    match write_and_map(&path, &record) {
        Ok((file, page)) => {
            let crashed_slot = record.crashed_slot();
            let recorder =
                Recorder { page, file, crashed_slot, previous_actions: handle_signals() };
            assert!(RECORDER.set(recorder).is_ok(), "a process runs only one node");
            Ok(())
        }
        // The node must be able to start on a full disk. Remove the file, because an outdated one
        // would understate which slots have been applied.
        Err(error) => {
            tracing::warn!(
                "cannot write {}, so crashes cannot be attributed to a request: {error}",
                path.display()
            );
            match fs::remove_file(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                removed => removed.with_context(|| format!("cannot remove {}", path.display())),
            }
        }
    }
}

/// Reads a running or stopped node's crash report.
pub(crate) fn report(data_dir: &Path, skipped: Vec<Position>) -> CrashReport {
    read(&data_dir.join(FILE), false, read_machine_state()).report(skipped)
}

fn read(path: &Path, is_first_start: bool, machine: Machine) -> Record {
    let found = fs::read(path).ok().and_then(|bytes| Record::read(&bytes, machine));
    found.unwrap_or_else(|| Record::new(if is_first_start { 0 } else { clock::now().wall_ms }))
}

fn read_machine_state() -> Machine {
    let text = |path| fs::read_to_string(path).unwrap_or_default();
    let boot_id = text("/proc/sys/kernel/random/boot_id").trim().replace('-', "");
    // Use the machine-wide OOM kill counter. The cgroup has one too, but systemd creates a new
    // cgroup after a kill.
    let counters = text("/proc/vmstat");
    let oom_kills = counters.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok());
    let now = clock::now();
    Machine {
        boot_id: u128::from_str_radix(&boot_id, 16).unwrap_or(0),
        boot_ms: now.wall_ms.saturating_sub(now.mono_us / 1_000),
        oom_kills: oom_kills.unwrap_or(0),
    }
}

fn write_and_map(path: &Path, record: &Record) -> io::Result<(File, &'static Page)> {
    let file = File::options().read(true).write(true).create(true).truncate(false).open(path)?;
    file.write_all_at(&borsh::to_vec(record)?, 0)?;
    file.sync_data()?;
    let (length, access) = (size_of::<Page>(), ProtFlags::READ | ProtFlags::WRITE);
    // SAFETY: the mapping is aligned, lies within the file, and is never unmapped. Any bit pattern
    // is a valid atomic integer.
    let page = unsafe {
        &*mmap(std::ptr::null_mut(), length, access, MapFlags::SHARED, &file, 0)?.cast::<Page>()
    };
    Ok((file, page))
}

/// Installs [`on_signal`] and returns the previous actions.
fn handle_signals() -> [libc::sigaction; SIGNALS.len()] {
    // SAFETY: an all-zero `sigaction` is valid, and `on_signal` neither allocates nor locks.
    SIGNALS.map(|signal| unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        let mut previous: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = on_signal as extern "C" fn(c_int) as libc::sighandler_t;
        action.sa_flags = libc::SA_ONSTACK | libc::SA_RESETHAND;
        libc::sigaction(signal, &action, &mut previous);
        previous
    })
}

/// Records why the process is terminating. Panics arrive here too, as SIGABRT.
extern "C" fn on_signal(signal: c_int) {
    let index = SIGNALS.iter().position(|known| *known == signal);
    if let Some((Recorder { page, previous_actions, .. }, index)) = RECORDER.get().zip(index) {
        let ending = match (APPLIES_REQUESTS.get(), std::thread::panicking()) {
            (false, _) => ending::OTHER_THREAD,
            (true, true) => ending::PANIC,
            (true, false) => signal as u64,
        };
        // Keep the first signal, because a stack overflow raises SIGSEGV and then SIGABRT.
        let _ = page.ending.compare_exchange(ending::KILLED, ending, Release, Relaxed);
        // SAFETY: this action was returned by the kernel.
        unsafe { libc::sigaction(signal, &previous_actions[index], std::ptr::null_mut()) };
    }
    // A faulting instruction is retried when this handler returns, which then triggers the previous
    // action.
    if !matches!(signal, libc::SIGSEGV | libc::SIGBUS) {
        // SAFETY: `raise` accepts any signal number.
        unsafe { libc::raise(signal) };
    }
}

/// For tests: with `PAXOS_CRASH="LREM kill"`, any `LREM` kills the process with SIGKILL.
#[cfg(debug_assertions)]
fn inject_crash(command: &[u8]) {
    static WANTED: OnceLock<String> = OnceLock::new();
    let crash_spec = WANTED.get_or_init(|| std::env::var("PAXOS_CRASH").unwrap_or_default());
    let Some((_, crash_kind)) =
        crash_spec.split_once(' ').filter(|(name, _)| name.as_bytes() == command)
    else {
        return;
    };
    match crash_kind {
        // SAFETY: `raise` accepts any signal number.
        "kill" => _ = unsafe { libc::raise(libc::SIGKILL) },
        // SAFETY: deliberately unsound. The kernel kills the process.
        "pointer" => unsafe { std::ptr::dangling_mut::<u8>().write_volatile(0) },
        "other-thread" => {
            drop(std::thread::spawn(|| panic!("crash requested by PAXOS_CRASH")).join())
        }
        _ => panic!("crash requested by PAXOS_CRASH"),
    }
}
