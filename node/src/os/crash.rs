//! Names the slot of the log whose commands have crashed the process. Every node would crash there
//! again at each start, so the operator needs the slot for the setting `skip_slots`.
//!
//! A signal handler writes the message, because a crash in the C code of Lua is no panic.

#![expect(unsafe_code, reason = "a signal handler needs the functions of libc")]

use std::cell::Cell;
use std::ffi::c_int;
use std::io::Write;
use std::sync::OnceLock;

const SIGNALS: [c_int; 5] =
    [libc::SIGABRT, libc::SIGBUS, libc::SIGFPE, libc::SIGILL, libc::SIGSEGV];

/// What each of [`SIGNALS`] did before. The handler of Rust reports a stack overflow.
static FORMER: OnceLock<[libc::sigaction; SIGNALS.len()]> = OnceLock::new();

thread_local! {
    /// The slot that this thread is applying, or 0.
    static SLOT: Cell<u64> = const { Cell::new(0) };
}

/// While this value lives, a crash of its thread names the slot.
pub struct Applying(());

impl Applying {
    pub fn begin(slot: u64) -> Applying {
        SLOT.set(slot);
        Applying(())
    }
}

impl Drop for Applying {
    fn drop(&mut self) {
        SLOT.set(0);
    }
}

/// Installs the signal handler.
pub fn name_slot_at_crash() {
    FORMER.get_or_init(|| {
        // SAFETY: zeros are a valid `sigaction`, and `on_crash` calls only functions that are safe in
        // a signal handler.
        SIGNALS.map(|signal| unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            let mut former: libc::sigaction = std::mem::zeroed();
            action.sa_sigaction = on_crash as extern "C" fn(c_int) as libc::sighandler_t;
            action.sa_flags = libc::SA_ONSTACK | libc::SA_RESETHAND;
            libc::sigaction(signal, &action, &mut former);
            former
        })
    });
}

extern "C" fn on_crash(signal: c_int) {
    let slot = SLOT.replace(0);
    if slot > 0 {
        // The handler must not allocate memory.
        let mut text = std::io::Cursor::new([0; 512]);
        let _ = writeln!(
            text,
            "error: the node has crashed while it applied slot {slot} of the log. If ALL nodes \
             crash in this slot, add `skip_slots = [{slot}]` to their settings: see \"If all nodes \
             crash in the same slot\" in the operations guide"
        );
        // SAFETY: the buffer has this many bytes.
        unsafe { libc::write(2, text.get_ref().as_ptr().cast(), text.position() as usize) };
    }
    let position = SIGNALS.iter().position(|known| *known == signal);
    if let Some((former, position)) = FORMER.get().zip(position) {
        // SAFETY: the kernel has returned this action.
        unsafe { libc::sigaction(signal, &former[position], std::ptr::null_mut()) };
    }
    // A faulty instruction runs again after this function, and then reaches the former action.
    if !matches!(signal, libc::SIGSEGV | libc::SIGBUS) {
        // SAFETY: this function takes any number.
        unsafe { libc::raise(signal) };
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    use super::*;

    /// The test starts itself as a second process with this environment variable.
    const CRASHES_BY: &str = "PAXOS_TEST_CRASHES_BY";

    #[test]
    fn crash_names_the_slot_only_while_it_is_applied() {
        if let Ok(how) = std::env::var(CRASHES_BY) {
            name_slot_at_crash();
            let applying = Applying::begin(4711);
            match how.as_str() {
                // SAFETY: it is not safe. The kernel ends the process.
                "pointer" => unsafe { std::ptr::dangling_mut::<u8>().write_volatile(0) },
                "later" => drop(applying),
                _ => {}
            }
            std::process::abort();
        }
        for (how, signal, is_named) in [
            ("pointer", libc::SIGSEGV, true),
            ("abort", libc::SIGABRT, true),
            ("later", libc::SIGABRT, false),
        ] {
            let mut second = Command::new(std::env::current_exe().expect("this test's program"));
            let output = second.arg("crash_names_the_slot").env(CRASHES_BY, how).output().unwrap();
            let text = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.status.signal(), Some(signal), "{how}: {text}");
            assert_eq!(text.contains("skip_slots = [4711]"), is_named, "{how}: {text}");
        }
    }
}
