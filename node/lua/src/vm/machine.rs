//! The memory block that holds the Lua state, and how it is reset between scripts.

use std::ffi::c_void;
use std::{io, ptr, slice};

use super::ffi::{self, Limits, State};
use super::handle::{Lua, SESSION, Session};
use super::heap::Heap;
use super::value::Value;
use crate::host::{Cancel, Stop};

/// The size of the block. A higher [`Budget::memory_bytes`] has no effect.
// It must not be larger, because Lua keeps some lengths in an `int`.
pub const MEMORY_BYTES: usize = 2 << 30;

/// The resource limits for one run.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    pub steps: u64,
    /// The heap size, which includes the arguments and the reply. Outside the heap, this crate only
    /// keeps copies of the result.
    pub memory_bytes: usize,
}

/// The size of the block's prefix that stays resident in RAM between scripts. It is a multiple of
/// every supported page size.
const RESIDENT_BYTES: usize = 1 << 20;

/// The steps charged to the budget for allocating or freeing an object.
const ALLOCATION_STEPS: usize = 6;
const MOVED_BYTES_PER_STEP: usize = 64;
/// Touching fresh pages costs one budget step per this many bytes, because the kernel must fault
/// them in and reclaim them after the script.
const FRESH_BYTES_PER_STEP: usize = 8;

/// The string table in an image (memory snapshot) reserves one spare slot per object, up to this
/// number. Without spare slots, every call might have to rehash all strings into a larger table.
/// Changing this number changes script results.
const SPARE_STRINGS_MAX: i64 = 128;

/// The value behind `Limits::steps_min` for a script that cannot be canceled.
static NO_STEPS: i64 = 0;

/// A Lua interpreter. Only one can run on a thread at a time.
pub(crate) struct Machine {
    block: *mut u8,
    /// Length of the accessible prefix of the block. It grows to fit the largest budget seen so
    /// far.
    accessible_bytes: usize,
    state: *mut State,
    /// A copy of the start of the block, taken after the libraries were loaded. The rest of the
    /// block was zero.
    initial_content: Vec<u8>,
    /// Between runs, the block is zero from this offset on.
    dirty_bytes: usize,
}

/// A snapshot of a machine at the end of a run. Later runs can start from a copy of it.
pub(crate) struct Image {
    /// The memory block that the image was taken from. `content` holds absolute pointers, so it can
    /// only be restored into that block.
    block: *mut u8,
    /// A copy of the start of the block. The rest was zero.
    content: Vec<u8>,
    heap: Heap,
    /// The number of bytes in `content` that count toward [`Budget::memory_bytes`].
    heap_bytes: usize,
    object_count: i64,
}

impl Image {
    pub(crate) fn bytes(&self) -> usize {
        self.content.len()
    }

    pub(crate) fn fits(&self, budget: Budget) -> bool {
        self.heap_bytes <= budget.memory_bytes
    }
}

/// The outcome of a run.
struct RunOutcome {
    stop: Option<Stop>,
    steps: u64,
    heap: Heap,
    object_count: i64,
}

impl Machine {
    /// Loads Lua's standard libraries, then calls `install` to modify them.
    pub(crate) fn new(install: fn(Lua)) -> Machine {
        let mut machine = Machine {
            block: map_block(),
            accessible_bytes: 0,
            state: ptr::null_mut(),
            initial_content: Vec::new(),
            dirty_bytes: 0,
        };
        let mut state = ptr::null_mut();
        let budget = Budget { steps: u64::MAX, memory_bytes: RESIDENT_BYTES };
        // SAFETY: This runs inside `sandbox_enter`. A new state has room for a few values.
        let end = machine.enter(None, &Session::new(None, 0), budget, &mut || unsafe {
            state = ffi::lua_newstate(sandbox_allocate, ptr::null_mut());
            for open in
                [ffi::luaopen_base, ffi::luaopen_table, ffi::luaopen_string, ffi::luaopen_math]
            {
                ffi::lua_pushcclosure(state, open, 0);
                ffi::lua_call(state, 0, 0);
            }
            install(Lua::new(state));
        });
        assert_eq!(end.stop, None, "Lua's libraries do not fit in its memory");
        machine.state = state;
        machine.initial_content = machine.copy_prefix(end.heap.top());
        machine
    }

    /// Calls `body` with a fresh Lua state. Returns the limit that aborted it, if any, and the
    /// steps charged to the budget.
    pub(crate) fn run(
        &mut self,
        session: &Session,
        budget: Budget,
        body: &mut dyn FnMut(Lua),
    ) -> (Option<Stop>, u64) {
        let state = self.state;
        // SAFETY: This runs inside `sandbox_enter`.
        let end = self.enter(None, session, budget, &mut || body(unsafe { Lua::new(state) }));
        (end.stop, end.steps)
    }

    /// Calls `load` with a fresh Lua state and no host, and returns an image (memory snapshot) of
    /// the resulting state. Returns `None` if `load` hits a limit or returns no value.
    pub(crate) fn capture(
        &mut self,
        budget: Budget,
        load: &dyn Fn(Lua<'_>) -> Option<Value<'_>>,
    ) -> Option<Image> {
        let state = self.state;
        let mut is_loaded = false;
        let end = self.enter(None, &Session::new(None, 0), budget, &mut || {
            // SAFETY: This runs inside `sandbox_enter`.
            let lua = unsafe { Lua::new(state) };
            if let Some(value) = load(lua) {
                lua.push(value);
                // SAFETY: This runs inside `sandbox_enter`.
                unsafe {
                    let count = (*ffi::limits()).object_count.min(SPARE_STRINGS_MAX);
                    ffi::sandbox_expect_strings(state, count as u32);
                }
                is_loaded = true;
            }
        });
        is_loaded.then(|| Image {
            block: self.block,
            content: self.copy_prefix(end.heap.touched_bytes()),
            heap_bytes: end.heap.touched_bytes() - self.initial_content.len(),
            heap: end.heap,
            object_count: end.object_count,
        })
    }

    /// Like `run`, but starts from a copy of `image`, which must fit in the budget. `body` receives
    /// the value that `load` returned in `capture`.
    pub(crate) fn resume(
        &mut self,
        image: &Image,
        session: &Session,
        budget: Budget,
        body: &mut dyn for<'a> FnMut(Lua<'a>, Value<'a>),
    ) -> (Option<Stop>, u64) {
        assert!(image.block == self.block, "the image belongs to another machine");
        let state = self.state;
        let end = self.enter(Some(image), session, budget, &mut || {
            // SAFETY: This runs inside `sandbox_enter`.
            let lua = unsafe { Lua::new(state) };
            lua.spend(image.heap_bytes / MOVED_BYTES_PER_STEP);
            body(lua, lua.argument(lua.argument_count()));
        });
        (end.stop, end.steps)
    }

    fn enter(
        &mut self,
        image: Option<&Image>,
        session: &Session,
        budget: Budget,
        mut body: &mut dyn FnMut(),
    ) -> RunOutcome {
        unsafe extern "C" fn call(body: *mut c_void) {
            // SAFETY: `enter` passes a pointer to its variable `body`.
            unsafe { (*body.cast::<&mut dyn FnMut()>())() }
        }
        assert!(SESSION.get().is_null(), "a script started another script");
        let sealed_bytes = self.initial_content.len();
        let end = sealed_bytes.saturating_add(budget.memory_bytes).min(MEMORY_BYTES);
        self.make_accessible(end);
        let mut heap = self.restore(image, end);
        let steps = budget.steps.try_into().unwrap_or(i64::MAX);
        session.steps_max.set(steps);
        let limits = Limits {
            steps_left: steps,
            steps_min: session.cancel.as_ref().map_or(&raw const NO_STEPS, Cancel::steps_min),
            block: self.block,
            sealed_bytes,
            heap: (&raw mut heap).cast(),
            object_count: image.map_or(0, |image| image.object_count),
            is_collection_due: false,
        };
        SESSION.set(ptr::from_ref(session).cast());
        // SAFETY: The limits belong to this thread, and no other script is running on it.
        let (reason, limits) = unsafe {
            ffi::set_limits(limits);
            (ffi::sandbox_enter(call, (&raw mut body).cast()), ffi::limits().read())
        };
        SESSION.set(ptr::null());
        let stop = match reason {
            ffi::OUT_OF_STEPS => Some(Stop::OutOfSteps),
            ffi::OUT_OF_MEMORY => Some(Stop::OutOfMemory),
            _ => None,
        };
        let steps = steps.abs_diff(limits.steps_left.max(0));
        self.release_pages(heap.touched_bytes());
        RunOutcome { stop, steps, heap, object_count: limits.object_count }
    }

    /// Makes the first `bytes` of the block accessible. This is done on demand because, without
    /// overcommit, the kernel charges all accessible pages against its commit limit even if they
    /// are never used.
    fn make_accessible(&mut self, bytes: usize) {
        if bytes <= self.accessible_bytes {
            return;
        }
        self.accessible_bytes = bytes.next_multiple_of(RESIDENT_BYTES);
        let access = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: The range is inside the block.
        let status = unsafe { libc::mprotect(self.block.cast(), self.accessible_bytes, access) };
        assert!(status == 0, "cannot reserve memory for scripts: {}", io::Error::last_os_error());
    }

    fn copy_prefix(&self, bytes: usize) -> Vec<u8> {
        assert!(bytes <= self.dirty_bytes, "an image must fit into the resident part of the block");
        // SAFETY: These bytes are accessible, and no script is running.
        unsafe { slice::from_raw_parts(self.block, bytes) }.to_vec()
    }

    /// Restores every byte of the block to `image`, or to the initial state if there is none, and
    /// returns the matching heap. The block must be accessible up to `end`.
    fn restore(&mut self, image: Option<&Image>, end: usize) -> Heap {
        let content = image.map_or(&self.initial_content, |image| &image.content);
        let stale_bytes = self.dirty_bytes.saturating_sub(content.len());
        // SAFETY: All ranges are in the resident part of the block, and no script is running.
        unsafe {
            ptr::copy_nonoverlapping(content.as_ptr(), self.block, content.len());
            self.block.add(content.len()).write_bytes(0, stale_bytes);
            match image {
                Some(image) => image.heap.resume(end),
                None => Heap::new(self.block, content.len(), end),
            }
        }
    }

    /// Returns the pages beyond the block's resident prefix to the kernel. They read as zero
    /// afterwards.
    fn release_pages(&mut self, touched_bytes: usize) {
        self.dirty_bytes = touched_bytes.min(RESIDENT_BYTES);
        if touched_bytes <= RESIDENT_BYTES {
            return;
        }
        // SAFETY: All ranges are inside the block, and no script is running.
        unsafe {
            let rest = self.block.add(RESIDENT_BYTES);
            let rest_bytes = self.accessible_bytes - RESIDENT_BYTES;
            if libc::madvise(rest.cast(), rest_bytes, libc::MADV_DONTNEED) != 0 {
                rest.write_bytes(0, touched_bytes - RESIDENT_BYTES);
            }
        }
    }
}

/// Lua's allocator. Aborts the script if the heap is full.
#[unsafe(no_mangle)]
unsafe extern "C" fn sandbox_allocate(
    _: *mut c_void,
    old: *mut u8,
    old_bytes: usize,
    new_bytes: usize,
) -> *mut u8 {
    // SAFETY: A script is running. Lua passes an object with its size, or the null pointer.
    unsafe {
        let limits = &mut *ffi::limits();
        let heap = &mut *limits.heap.cast::<Heap>();
        let paid_bytes = heap.touched_bytes().max(RESIDENT_BYTES);
        let object = if old.is_null() {
            limits.object_count += 1;
            heap.allocate(new_bytes)
        } else if new_bytes == 0 {
            // Clamp at 0, because the sealed (built-in library) objects were never counted.
            limits.object_count = (limits.object_count - 1).max(0);
            heap.free(old);
            Some(ptr::null_mut())
        } else {
            heap.resize(old, old_bytes, new_bytes)
        };
        let Some(object) = object else { ffi::stop(Stop::OutOfMemory) };
        limits.is_collection_due = heap.is_collection_due();

        let moved_bytes = if object == old { 0 } else { old_bytes.min(new_bytes) };
        let fresh_bytes = heap.touched_bytes().saturating_sub(paid_bytes);
        let steps = moved_bytes / MOVED_BYTES_PER_STEP + fresh_bytes / FRESH_BYTES_PER_STEP;
        ffi::spend((ALLOCATION_STEPS + steps) as u64);
        object
    }
}

/// Called after each garbage collection.
#[unsafe(no_mangle)]
unsafe extern "C" fn sandbox_plan_collection() {
    // SAFETY: A script is running.
    unsafe {
        let limits = &mut *ffi::limits();
        (*limits.heap.cast::<Heap>()).schedule_collection();
        limits.is_collection_due = false;
    }
}

/// Reserves address space for a block. The kernel allocates each page on first use.
fn map_block() -> *mut u8 {
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
    // SAFETY: This creates a new mapping.
    let block = unsafe { libc::mmap(ptr::null_mut(), MEMORY_BYTES, libc::PROT_NONE, flags, -1, 0) };
    assert!(
        block != libc::MAP_FAILED,
        "cannot reserve memory for scripts: {}",
        io::Error::last_os_error()
    );
    block.cast()
}

impl Drop for Machine {
    fn drop(&mut self) {
        // SAFETY: No Lua value outlives its script, so nothing points into the block anymore.
        unsafe { libc::munmap(self.block.cast(), MEMORY_BYTES) };
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// Returns how many bytes of the block are resident, or `None` if it is not mapped.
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
    fn memory_is_released_after_a_large_script_and_on_thread_exit() {
        thread_local! {
            static MACHINE: RefCell<Machine> = RefCell::new(Machine::new(|_| {}));
        }
        let fill = |machine: &mut Machine| {
            let block = machine.block.addr();
            let budget = Budget { steps: u64::MAX, memory_bytes: MEMORY_BYTES };
            machine.run(&Session::new(None, 0), budget, &mut |lua| {
                lua.table((32 << 20) / size_of::<ffi::Slot>());
                assert!(resident_bytes(block) >= Some(32 << 20));
            });
            assert!(resident_bytes(block).unwrap() <= RESIDENT_BYTES);
            block
        };
        let block = std::thread::spawn(move || MACHINE.with_borrow_mut(fill)).join().unwrap();
        assert_eq!(resident_bytes(block), None);
    }
}
