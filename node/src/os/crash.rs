//! Keeps the request that the node applies in the file `applying`, so that the next process knows
//! where this one has ended. A request that crashes one node would crash all of them at each start.
//!
//! The file is mapped into memory. So a request costs no system call, and SIGKILL erases nothing.
//! `crash/record.rs` decides whether a request is to blame.

#![expect(unsafe_code, reason = "a mapped file and a signal handler need the functions of libc")]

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

/// The first fields of a [`Record`], which change while the node runs.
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

const _: () = assert!(cfg!(target_endian = "little"), "a record has little-endian numbers");

struct Recorder {
    page: &'static Page,
    file: File,
    /// The slot of the request in which earlier processes have ended.
    crashed_slot: u64,
    /// What each of [`SIGNALS`] did before. The handler of Rust reports a stack overflow.
    former_actions: [libc::sigaction; SIGNALS.len()],
}

/// It is global, because the signal handler needs it. Simulated nodes have none.
static RECORDER: OnceLock<Recorder> = OnceLock::new();

thread_local! {
    static APPLIES_REQUESTS: Cell<bool> = const { Cell::new(false) };
    static IS_UNRECORDED: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work`, which applies requests to a copy of the store. The file describes only the real store.
pub(crate) fn unrecorded<T>(work: impl FnOnce() -> T) -> T {
    IS_UNRECORDED.set(true);
    let result = work();
    IS_UNRECORDED.set(false);
    result
}

fn recorder() -> Option<&'static Recorder> {
    RECORDER.get().filter(|_| !IS_UNRECORDED.get())
}

/// While this value lives, the file names a request.
pub(crate) struct Applying(&'static Page);

impl Applying {
    /// `time_ms` is the wall time of the log entry.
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
        // The slot comes last, because it makes the other fields valid.
        page.slot.store(slot, Release);
        #[cfg(debug_assertions)]
        crash_on_purpose(command);
        Some(Applying(page))
    }
}

impl Drop for Applying {
    fn drop(&mut self) {
        self.0.slot.store(0, Release);
    }
}

/// Call this when the store contains `slot`, before any client can see its effects.
pub(crate) fn note_applied(slot: u64) {
    let Some(Recorder { page, file, crashed_slot, .. }) = recorder() else { return };
    if slot > page.applied_slot.load(Relaxed) {
        page.applied_slot.store(slot, Release);
    }
    if slot >= *crashed_slot && page.crash_count.load(Relaxed) > 0 {
        page.crash_count.store(0, Release);
        // After a power cut, a crash in the file must prove that the node has come no further.
        file.sync_data().expect("cannot sync the file `applying`: check the data disk");
    }
}

/// Finds out how the last process has ended, and begins to record for this process. The caller must
/// hold the lock of the journal.
pub(crate) fn start(data_dir: &Path, is_first_start: bool, skipped: &[Position]) -> Result<()> {
    let (path, machine) = (data_dir.join(FILE), machine());
    let mut record = read(&path, is_first_start, machine);
    record.begin_process(machine, skipped);
    if let Some(crash) = record.crash() {
        tracing::error!(
            position = %crash.position,
            "this node was repeatedly {crash}; trying again. `paxosctl status` shows what to do"
        );
    }
    match write_and_map(&path, &record) {
        Ok((file, page)) => {
            let crashed_slot = record.crashed_slot();
            let recorder = Recorder { page, file, crashed_slot, former_actions: handle_signals() };
            assert!(RECORDER.set(recorder).is_ok(), "a process runs only one node");
            Ok(())
        }
        // A node must start on a full disk too. An outdated file would hide applied slots.
        Err(error) => {
            tracing::warn!("cannot write {}, so a crash names no request: {error}", path.display());
            match fs::remove_file(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                removed => removed.with_context(|| format!("cannot remove {}", path.display())),
            }
        }
    }
}

/// Reads the file of a running or a stopped node.
pub(crate) fn report(data_dir: &Path, skipped: Vec<Position>) -> CrashReport {
    read(&data_dir.join(FILE), false, machine()).report(skipped)
}

fn read(path: &Path, is_first_start: bool, machine: Machine) -> Record {
    let found = fs::read(path).ok().and_then(|bytes| Record::read(&bytes, machine));
    found.unwrap_or_else(|| Record::new(if is_first_start { 0 } else { clock::now().wall_ms }))
}

fn machine() -> Machine {
    let text = |path| fs::read_to_string(path).unwrap_or_default();
    let boot_id = text("/proc/sys/kernel/random/boot_id").trim().replace('-', "");
    // The control group has such a counter too, but systemd creates a new group after a kill.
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
    // SAFETY: the mapping is aligned, lies within the file, and is never removed. Any bytes are valid
    // atomic numbers.
    let page = unsafe {
        &*mmap(std::ptr::null_mut(), length, access, MapFlags::SHARED, &file, 0)?.cast::<Page>()
    };
    Ok((file, page))
}

/// Installs [`on_signal`], and returns the former actions.
fn handle_signals() -> [libc::sigaction; SIGNALS.len()] {
    // SAFETY: zeros are a valid `sigaction`, and `on_signal` neither allocates nor locks.
    SIGNALS.map(|signal| unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        let mut former: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = on_signal as extern "C" fn(c_int) as libc::sighandler_t;
        action.sa_flags = libc::SA_ONSTACK | libc::SA_RESETHAND;
        libc::sigaction(signal, &action, &mut former);
        former
    })
}

/// Notes why the process ends. A panic arrives here too, as SIGABRT.
extern "C" fn on_signal(signal: c_int) {
    let index = SIGNALS.iter().position(|known| *known == signal);
    if let Some((Recorder { page, former_actions, .. }, index)) = RECORDER.get().zip(index) {
        let ending = match (APPLIES_REQUESTS.get(), std::thread::panicking()) {
            (false, _) => ending::OTHER_THREAD,
            (true, true) => ending::PANIC,
            (true, false) => signal as u64,
        };
        // Keep the first signal, because SIGABRT follows the SIGSEGV of a stack overflow.
        let _ = page.ending.compare_exchange(ending::KILLED, ending, Release, Relaxed);
        // SAFETY: the kernel has returned this action.
        unsafe { libc::sigaction(signal, &former_actions[index], std::ptr::null_mut()) };
    }
    // A faulty instruction runs again after this function, and then reaches the former action.
    if !matches!(signal, libc::SIGSEGV | libc::SIGBUS) {
        // SAFETY: this function takes any number.
        unsafe { libc::raise(signal) };
    }
}

/// For tests: with `PAXOS_CRASH="LREM kill"`, each `LREM` ends the process by SIGKILL.
#[cfg(debug_assertions)]
fn crash_on_purpose(command: &[u8]) {
    static WANTED: OnceLock<String> = OnceLock::new();
    let wanted = WANTED.get_or_init(|| std::env::var("PAXOS_CRASH").unwrap_or_default());
    let Some((_, how)) = wanted.split_once(' ').filter(|(name, _)| name.as_bytes() == command)
    else {
        return;
    };
    match how {
        // SAFETY: this function takes any number.
        "kill" => _ = unsafe { libc::raise(libc::SIGKILL) },
        // SAFETY: it is not safe. The kernel ends the process.
        "pointer" => unsafe { std::ptr::dangling_mut::<u8>().write_volatile(0) },
        "other-thread" => drop(std::thread::spawn(|| panic!("PAXOS_CRASH asks for it")).join()),
        _ => panic!("PAXOS_CRASH asks for it"),
    }
}
