//! Asks the kernel whether this machine's clock is synchronized.

/// The kernel's error bound for a clock that nothing adjusts, in µs. It has this value after a
/// boot, and returns to it about nine hours after the last adjustment.
const UNSYNCHRONIZED_ERROR_US: libc::c_long = 16_000_000;
/// The estimated error that NTPsec before 1.2.5 sets when it starts, before it has reached a server.
/// It means seconds, but the kernel takes µs, also for the error bound.
const NTPSEC_INITIAL_ERROR_US: libc::c_long = 16;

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
    result >= 0 && shows_synchronization(state.status, state.maxerror, state.esterror)
}

fn shows_synchronization(
    status: libc::c_int,
    error_bound_us: libc::c_long,
    estimated_error_us: libc::c_long,
) -> bool {
    let is_ntpsec_starting =
        status & libc::STA_PLL != 0 && estimated_error_us == NTPSEC_INITIAL_ERROR_US;
    error_bound_us < UNSYNCHRONIZED_ERROR_US && !is_ntpsec_starting
}

#[cfg(test)]
mod tests {
    use libc::{STA_PLL, STA_UNSYNC};

    use super::*;

    #[test]
    fn clock_is_synchronized_only_after_a_service_has_reached_a_server() {
        for (case, status, error_bound_us, estimated_error_us, expected) in [
            ("after a boot", STA_UNSYNC, 16_000_000, 16_000_000, false),
            ("NTPsec has just started", STA_PLL, 16, 16, false),
            ("NTPsec has had no server for an hour", STA_PLL, 1_800_016, 16, false),
            ("NTPsec has a server", STA_PLL, 25_000, 310, true),
            ("systemd-timesyncd", STA_PLL, 500, 0, true),
            ("chrony without rtcsync", STA_UNSYNC, 9_000, 16, true),
        ] {
            let found = shows_synchronization(status, error_bound_us, estimated_error_us);
            assert_eq!(found, expected, "{case}");
        }
    }
}
