//! The block of memory in which Lua lives, and its restoration.

use std::ffi::c_void;
use std::{io, ptr, slice};

use super::ffi::{self, Limits, State};
use super::handle::{Lua, SESSION, Session};
use crate::host::Stop;

/// The memory that one script may allocate in total, including its garbage and its reply.
pub const MEMORY_BYTES: usize = 64 << 20;

/// This part of the block stays resident between scripts. It is a multiple of every page size.
const RESIDENT_BYTES: usize = 1 << 20;

/// An interpreter. A thread can have only one running at a time.
pub(crate) struct Machine {
    block: *mut u8,
    state: *mut State,
    /// The start of the block after the libraries were loaded. The rest was zero.
    image: Vec<u8>,
}

impl Machine {
    /// Loads the standard libraries of Lua, and lets `install` change them.
    pub(crate) fn new(install: fn(Lua)) -> Machine {
        let mut machine = Machine { block: map_block(), state: ptr::null_mut(), image: Vec::new() };
        let mut state = ptr::null_mut();
        // SAFETY: This runs inside `sandbox_enter`. A new state has room for some values.
        let (stop, limits) = machine.enter(&Session::new(None, 0), u64::MAX, &mut || unsafe {
            state = ffi::lua_newstate(ffi::sandbox_allocate, ptr::null_mut());
            for open in
                [ffi::luaopen_base, ffi::luaopen_table, ffi::luaopen_string, ffi::luaopen_math]
            {
                ffi::lua_pushcclosure(state, open, 0);
                ffi::lua_call(state, 0, 0);
            }
            install(Lua::new(state));
        });
        assert_eq!(stop, None, "the libraries of Lua do not fit into its memory");
        machine.state = state;
        // SAFETY: These bytes are inside the block.
        machine.image = unsafe { slice::from_raw_parts(machine.block, limits.used_bytes) }.to_vec();
        machine
    }

    /// Calls `body` with a fresh Lua. Returns the limit that has ended it, and the steps it has used.
    pub(crate) fn run(
        &mut self,
        session: &Session,
        steps: u64,
        body: &mut dyn FnMut(Lua),
    ) -> (Option<Stop>, u64) {
        let state = self.state;
        // SAFETY: This runs inside `sandbox_enter`.
        let (stop, limits) = self.enter(session, steps, &mut || body(unsafe { Lua::new(state) }));
        self.restore(limits.used_bytes);
        (stop, steps.min(i64::MAX as u64) - limits.steps_left.max(0) as u64)
    }

    fn enter(
        &mut self,
        session: &Session,
        steps: u64,
        mut body: &mut dyn FnMut(),
    ) -> (Option<Stop>, Limits) {
        unsafe extern "C" fn call(body: *mut c_void) {
            // SAFETY: `enter` passes a pointer to its variable `body`.
            unsafe { (*body.cast::<&mut dyn FnMut()>())() }
        }
        assert!(SESSION.get().is_null(), "a script has started another script");
        let limits = Limits {
            steps_left: steps.try_into().unwrap_or(i64::MAX),
            block: self.block,
            block_bytes: MEMORY_BYTES,
            used_bytes: self.image.len(),
            sealed_bytes: self.image.len(),
        };
        SESSION.set(ptr::from_ref(session).cast());
        // SAFETY: The limits belong to this thread, and no other script is running on it.
        let (reason, limits) = unsafe {
            ffi::sandbox_limits().write(limits);
            (ffi::sandbox_enter(call, (&raw mut body).cast()), ffi::sandbox_limits().read())
        };
        SESSION.set(ptr::null());
        let stop = match reason {
            ffi::OUT_OF_STEPS => Some(Stop::OutOfSteps),
            ffi::OUT_OF_MEMORY => Some(Stop::OutOfMemory),
            _ => None,
        };
        (stop, limits)
    }

    /// Gives each byte of the block the value that it had before the first script.
    fn restore(&mut self, used_bytes: usize) {
        let image_bytes = self.image.len();
        // SAFETY: All ranges are inside the block, and no script is running.
        unsafe {
            ptr::copy_nonoverlapping(self.image.as_ptr(), self.block, image_bytes);
            self.block
                .add(image_bytes)
                .write_bytes(0, used_bytes.min(RESIDENT_BYTES) - image_bytes);
            if used_bytes > RESIDENT_BYTES {
                let rest = self.block.add(RESIDENT_BYTES);
                if libc::madvise(rest.cast(), MEMORY_BYTES - RESIDENT_BYTES, libc::MADV_DONTNEED)
                    != 0
                {
                    rest.write_bytes(0, used_bytes - RESIDENT_BYTES);
                }
            }
        }
    }
}

/// Reserves the addresses of a block. The system provides a page when it is first used.
fn map_block() -> *mut u8 {
    let access = libc::PROT_READ | libc::PROT_WRITE;
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
    // SAFETY: This creates a new mapping.
    let block = unsafe { libc::mmap(ptr::null_mut(), MEMORY_BYTES, access, flags, -1, 0) };
    assert!(
        block != libc::MAP_FAILED,
        "cannot reserve memory for scripts: {}",
        io::Error::last_os_error()
    );
    block.cast()
}

impl Drop for Machine {
    fn drop(&mut self) {
        // SAFETY: No value of a script outlives the script.
        unsafe { libc::munmap(self.block.cast(), MEMORY_BYTES) };
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// Returns the bytes of the block that the kernel provides, or `None` if it is not mapped.
    fn resident_bytes(block: usize) -> Option<usize> {
        // SAFETY: `pages` has one byte for each page, and `mincore` does not read the block.
        unsafe {
            let page_bytes = libc::sysconf(libc::_SC_PAGESIZE) as usize;
            let mut pages = vec![0; MEMORY_BYTES / page_bytes];
            let status = libc::mincore(block as *mut c_void, MEMORY_BYTES, pages.as_mut_ptr());
            (status == 0).then(|| pages.iter().filter(|page| *page & 1 != 0).count() * page_bytes)
        }
    }

    #[test]
    fn memory_is_given_back_after_a_large_script_and_at_the_end_of_the_thread() {
        thread_local! {
            static MACHINE: RefCell<Machine> = RefCell::new(Machine::new(|_| {}));
        }
        let fill = |machine: &mut Machine| {
            let block = machine.block.addr();
            machine.run(&Session::new(None, 0), u64::MAX, &mut |lua| {
                lua.table(MEMORY_BYTES / 2 / size_of::<ffi::Slot>());
                assert!(resident_bytes(block) >= Some(MEMORY_BYTES / 2));
            });
            assert!(resident_bytes(block).unwrap() <= RESIDENT_BYTES);
            block
        };
        let block = std::thread::spawn(move || MACHINE.with_borrow_mut(fill)).join().unwrap();
        assert_eq!(resident_bytes(block), None);
    }
}
