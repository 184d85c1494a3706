//! Determines how much memory this node may use and divides it among its components.
//!
//! The kernel kills a process when memory runs out, so every component that can grow gets a share,
//! assigned by [`assign_shares`] (DESIGN §8). The shares are estimates and other processes may need
//! memory too, so [`MemoryGuard`] monitors how much is actually free.

mod control_groups;
mod guard;

use std::ffi::{c_int, c_long};
use std::fs::read_to_string;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use config::Behaviour;
use mimalloc as _;

pub use self::guard::{CopyGuard, MemoryGuard};

/// Maximum memory for all clients combined, unless the settings specify another limit.
const CLIENTS_BYTES_MAX: u64 = 1 << 30;
/// Baseline memory for the binary, its threads and the buffers that every node has.
const BASELINE_BYTES: u64 = 32 << 20;
// Lua script images, on the data thread and four background threads together, must use at most two
// thirds of `BASELINE_BYTES`.
const _: () = assert!(5 * store::IMAGES_BYTES_MAX as u64 <= 2 * BASELINE_BYTES / 3);

/// The computed `command_bytes_max` is a multiple of this.
const COMMAND_STEP_BYTES: u64 = 8 << 20;
/// Upper bound for the computed `command_bytes_max`. Longer commands must be enabled in the
/// settings, because all clients wait while such a command is executed.
const COMMAND_BYTES_DEFAULT: u64 = 64 << 20;

/// The node allows one client connection per this many bytes of memory. An idle connection uses
/// about an eighth of this amount, and only part of that counts toward `clients_bytes_max`.
const BYTES_PER_CONNECTION: u64 = 32 << 10;

/// Index of the allocator option `purge_delay`: how many milliseconds freed memory is retained.
const PURGE_DELAY: c_int = 15;

#[expect(unsafe_code, reason = "the allocator crate has no Rust wrappers for these functions")]
// SAFETY: these functions may be called with any arguments, at any time, on any thread.
unsafe extern "C" {
    safe fn mi_collect(force: bool);
    safe fn mi_option_set(option: c_int, value: c_long);
}

/// Fills in the memory limits that the settings omit, and lowers some limits if memory is scarce.
/// Returns the log's share in bytes, or `u64::MAX` if the amount of memory is unknown.
pub fn assign_shares(behaviour: &mut Behaviour, available_bytes: Option<u64>) -> u64 {
    let command_bytes = command_bytes_max(behaviour, available_bytes);
    behaviour.command_bytes_max = command_bytes;
    let clients_min = 4 * command_bytes;
    let clients_max = CLIENTS_BYTES_MAX.max(clients_min);
    let Some(available) = available_bytes else {
        if behaviour.clients_bytes_max == 0 {
            behaviour.clients_bytes_max = clients_max;
        }
        tracing::warn!(
            "cannot determine how much memory this machine has: set store_bytes_max in the \
             settings to limit the data size"
        );
        return u64::MAX;
    };
    // Long replies allocate and free memory so fast that a small machine cannot afford to retain it
    // for a second. On such machines the allocator returns memory to the kernel immediately,
    // although this slows down large values.
    mi_option_set(PURGE_DELAY, if available < 1 << 30 { 0 } else { 1_000 });
    let log = available / 4;
    behaviour.window_bytes =
        behaviour.window_bytes.min((available / 32).max(command_bytes.min(COMMAND_STEP_BYTES)));
    if behaviour.clients_bytes_max == 0 {
        behaviour.clients_bytes_max = (available / 8).clamp(clients_min, clients_max);
    }
    behaviour.connections_max = behaviour.connections_max.min(available / BYTES_PER_CONNECTION);
    let (clients, window) = (behaviour.clients_bytes_max, behaviour.window_bytes);
    // A large write is reassembled in the store. In the meantime, only a few of its batch-sized
    // parts are in flight.
    let in_transit = (4 * window).max(window + command_bytes);
    let others = BASELINE_BYTES + available / 8 + log + clients.min(clients_max) + in_transit;
    let rest = available.saturating_sub(others);
    if rest < available / 8 {
        tracing::warn!(
            available,
            command_bytes_max = command_bytes,
            "this machine has too little memory for the largest command that clients may send: \
             lower command_bytes_max in the settings, or add memory"
        );
    }
    if behaviour.store_bytes_max == 0 {
        behaviour.store_bytes_max = rest.clamp(available / 16, available / 2);
    }
    let store = behaviour.store_bytes_max;
    tracing::info!(
        available,
        store,
        log,
        clients,
        window,
        command = command_bytes,
        "memory limits"
    );
    log - ring_bytes_max(behaviour).min(log / 2)
}

/// Returns the memory for recent Pub/Sub messages (`data/pubsub/ring.rs`). It comes out of the
/// log's share.
pub fn ring_bytes_max(behaviour: &Behaviour) -> u64 {
    const BYTES_MAX: u64 = 64 << 20;
    match behaviour.clients_bytes_max {
        0 => BYTES_MAX,
        clients => (clients / 8).min(BYTES_MAX),
    }
}

/// Returns the maximum command size in bytes. The divisors are slightly below 32 and 16 because the
/// kernel reserves some memory: a 2 GiB machine reports about 1.9 GiB.
fn command_bytes_max(behaviour: &Behaviour, available_bytes: Option<u64>) -> u64 {
    const DEFAULT_DIVISOR: u64 = 28;
    const DIVISOR_MIN: u64 = 15;
    let Some(available) = available_bytes else { return behaviour.command_bytes() };
    let Behaviour { command_bytes_max: given, clients_bytes_max, .. } = *behaviour;
    if given == 0 {
        let by_clients = if clients_bytes_max == 0 { u64::MAX } else { clients_bytes_max / 4 };
        let steps = (available / DEFAULT_DIVISOR).min(by_clients) / COMMAND_STEP_BYTES;
        return (steps.max(1) * COMMAND_STEP_BYTES).min(COMMAND_BYTES_DEFAULT);
    }
    let most = (available / DIVISOR_MIN).max(COMMAND_STEP_BYTES);
    if given > most {
        tracing::warn!(
            "command_bytes_max = {given} needs {} MiB of memory, but this node has {} MiB; the \
             cluster rejects commands larger than {most} bytes. Add memory or lower the setting",
            (given * DIVISOR_MIN) >> 20,
            available >> 20
        );
    }
    given.min(most)
}

/// Lets this thread reuse memory freed by other threads, and returns unused memory to the kernel.
/// Without this call, a 256 MiB node retained up to 50 MiB of unused memory.
pub fn reclaim_freed() {
    mi_collect(true);
}

/// Starts a thread that returns freed memory to the kernel. The allocator does so only when it is
/// called, so an idle node would otherwise retain the memory of deleted data.
pub fn start_purging() -> std::io::Result<()> {
    /// Index of the allocator option `page_max_reclaim`: how many pages of one size class a thread
    /// may take ownership of when it frees a block in them.
    const PAGE_MAX_RECLAIM: c_int = 41;
    const PURGE_INTERVAL: Duration = Duration::from_secs(2);
    // Only the thread that owns a page can return it to the kernel. Without this limit, the data
    // thread would own every page after many deletions.
    mi_option_set(PAGE_MAX_RECLAIM, 128);
    let purge = || {
        loop {
            std::thread::sleep(PURGE_INTERVAL);
            reclaim_freed();
        }
    };
    super::threads::start("purge", purge).map(drop)
}

/// The cgroups that can limit this process's memory.
static GROUPS: LazyLock<Vec<PathBuf>> = LazyLock::new(|| {
    let memberships = read_to_string("/proc/self/cgroup").unwrap_or_default();
    control_groups::find(Path::new("/sys/fs/cgroup"), &memberships)
});

/// Returns the total memory available to this process, ignoring what other processes use.
pub fn available_bytes() -> Option<u64> {
    let groups = GROUPS.iter().filter_map(|group| control_groups::limit_bytes(group));
    groups.chain(machine_bytes("MemTotal:")).min()
}

/// Returns how much more memory this process can use. The page cache counts as free, because the
/// kernel reclaims it on demand.
pub fn left_bytes() -> Option<u64> {
    let groups = GROUPS.iter().filter_map(|group| control_groups::left_bytes(group));
    groups.chain(machine_bytes("MemAvailable:")).min()
}

fn machine_bytes(name: &str) -> Option<u64> {
    number_after(name, &read_to_string("/proc/meminfo").ok()?)?.checked_mul(1024)
}

/// Returns the number after `name` in `text`, which has one name and number per line.
fn number_after(name: &str, text: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn kernel_statistics_are_found_by_name() {
        let meminfo = "MemTotal:       16384 kB\nMemFree:          100 kB\n";
        assert_eq!(number_after("MemTotal:", meminfo), Some(16_384));
        assert_eq!(number_after("MemTotal:", "MemFree: 1 kB\n"), None);
        assert_eq!(number_after("file", "file_mapped 7\nfile 9\n"), Some(9));
    }

    /// Returns the data, client and window limits in MiB for a machine with `available` MiB of
    /// memory.
    fn shared(behaviour: Behaviour, available: u64) -> [u64; 3] {
        let mut behaviour = behaviour;
        assign_shares(&mut behaviour, Some(available * MIB));
        let Behaviour { store_bytes_max, clients_bytes_max, .. } = behaviour;
        [store_bytes_max, clients_bytes_max, behaviour.window_bytes].map(|bytes| bytes / MIB)
    }

    #[test]
    fn defaults_scale_with_memory() {
        assert_eq!(shared(Behaviour::default(), 256), [64, 32, 8]);
        assert_eq!(shared(Behaviour::default(), 512), [160, 64, 16]);
        assert_eq!(shared(Behaviour::default(), 1_024), [416, 128, 16]);
        assert_eq!(shared(Behaviour::default(), 64 << 10), [32 << 10, 1_024, 16]);
    }

    #[test]
    fn command_limit_scales_with_memory_and_fits_in_data_limit() {
        for [given, available, expected] in [
            [0, 240, 8],
            [0, 256, 8],
            [0, 1_024, 32],
            [0, 1_900, 64],
            [0, 64 << 10, 64],
            [1, 2_048, 1],
            [512, 7_800, 512],
            [512, 1_500, 100],
        ] {
            let mut behaviour =
                Behaviour { command_bytes_max: given * MIB, ..Behaviour::default() };
            assign_shares(&mut behaviour, Some(available * MIB));
            assert_eq!(behaviour.command_bytes_max, expected * MIB, "with {available} MiB");
            assert!(behaviour.store_bytes_max > 3 * expected * MIB, "with {available} MiB");
        }
    }

    #[test]
    fn small_machine_allows_fewer_connections() {
        for (available, connections) in [(256, 8_192), (1_024, 20_000)] {
            let mut behaviour = Behaviour::default();
            assign_shares(&mut behaviour, Some(available * MIB));
            assert_eq!(behaviour.connections_max, connections);
        }
    }

    #[test]
    fn all_shares_fit_in_memory() {
        for available in [256, 300, 512, 1_000, 2_048, 4_096, 100_000] {
            let [store, clients, window] = shared(Behaviour::default(), available);
            let all = store + available / 4 + clients + 4 * window + BASELINE_BYTES / MIB;
            assert!(all <= available - available / 8, "{all} of {available} MiB");
        }
    }

    #[test]
    fn explicit_data_and_client_limits_are_kept() {
        let given = Behaviour {
            store_bytes_max: 5 * MIB,
            clients_bytes_max: 70 * MIB,
            ..Behaviour::default()
        };
        assert_eq!(shared(given, 64 << 10), [5, 70, 16]);
        let mut unknown = Behaviour::default();
        assert_eq!(assign_shares(&mut unknown, None), u64::MAX);
        assert_eq!((unknown.store_bytes_max, unknown.clients_bytes_max), (0, 1 << 30));
    }
}
