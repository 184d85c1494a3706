//! Asks the kernel whether this machine's clock is synchronized.

/// The kernel's error bound for a clock that nothing adjusts, in µs. It has this value after a
/// boot, and returns to it about nine hours after the last adjustment.
const UNSYNCHRONIZED_ERROR_US: libc::c_long = 16_000_000;

/// Whether a service such as chrony or systemd-timesyncd has recently adjusted the clock. This uses
/// the error bound, as `timedatectl` does, because chrony without `rtcsync` never clears the
/// kernel's `STA_UNSYNC` flag. Returns false if a sandbox forbids the query.
#[expect(unsafe_code, reason = "rustix does not wrap `adjtimex`")]
pub fn is_synchronized() -> bool {
    // SAFETY: `timex` consists of integers, so all zeros is a valid value. With `modes` at zero,
    // the call changes nothing, and only writes to `state`.
    let (result, state) = unsafe {
        let mut state: libc::timex = std::mem::zeroed();
        (libc::adjtimex(&mut state), state)
    };
    result >= 0 && state.maxerror < UNSYNCHRONIZED_ERROR_US
}
