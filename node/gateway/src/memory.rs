//! Keeps the process within twice its memory limit. [`gateway_core`] limits the clients' buffers.
//! This module limits the rest: the fixed cost of connections, and the freed memory that the
//! allocator retains.

/// The gateway accepts one client per this many bytes of its limit. An idle client uses about
/// 10 KiB, plus the TLS session of its upstream connection.
const BYTES_PER_CLIENT: usize = 32 << 10;
/// The process's size is checked each time that this fraction of the limit has been allocated.
const CHECKS_PER_LIMIT: usize = 8;

pub(crate) fn client_count_max(memory_bytes_max: usize) -> usize {
    memory_bytes_max / BYTES_PER_CLIENT
}

/// Returns freed memory to the kernel, but only while the process is large. Reusing that memory is
/// much faster than getting new pages.
pub(crate) struct Trimmer {
    memory_bytes_max: usize,
    /// The value of [`gateway_core::Gateway::allocated_bytes`] at the last check.
    checked_at_bytes: u64,
    trim: fn(),
}

impl Trimmer {
    pub(crate) fn new(memory_bytes_max: usize, trim: fn()) -> Trimmer {
        Trimmer { memory_bytes_max, checked_at_bytes: 0, trim }
    }

    pub(crate) fn note_allocated(&mut self, allocated_bytes: u64) {
        let step_bytes = (self.memory_bytes_max / CHECKS_PER_LIMIT) as u64;
        if allocated_bytes - self.checked_at_bytes >= step_bytes {
            self.checked_at_bytes = allocated_bytes;
            if resident_bytes().is_none_or(|bytes| bytes > self.memory_bytes_max / 2) {
                (self.trim)();
            }
        }
    }
}

fn resident_bytes() -> Option<usize> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kib = status.split_once("VmRSS:")?.1.split_whitespace().next()?;
    Some(kib.parse::<usize>().ok()? << 10)
}

/// Returns the system allocator's free memory to the kernel. By default, glibc returns only what is
/// at the top of a heap.
#[cfg_attr(target_env = "gnu", expect(unsafe_code, reason = "only libc has this function"))]
pub(crate) fn trim_system_allocator() {
    // SAFETY: the function takes no pointer, and it acquires the allocator's locks.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0)
    };
}
