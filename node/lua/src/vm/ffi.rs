//! The C functions we call and the C structs we read. `c/patches.h` checks their layouts.

use std::cell::Cell;
use std::ffi::{c_char, c_int, c_uint, c_void};
use std::ptr;

use crate::host::Stop;

pub(super) const NIL: c_int = 0;
pub(super) const BOOLEAN: c_int = 1;
pub(super) const LIGHT_USERDATA: c_int = 2;
pub(super) const NUMBER: c_int = 3;
pub(super) const STRING: c_int = 4;
pub(super) const TABLE: c_int = 5;
pub(super) const FUNCTION: c_int = 6;

pub(super) const REGISTRY: c_int = -10000;
pub(super) const GLOBALS: c_int = -10002;
pub(super) const FIRST_UPVALUE: c_int = -10003;
pub(super) const SECOND_UPVALUE: c_int = -10004;
pub(super) const ALL_RESULTS: c_int = -1;

/// Lua gives each C function this many free slots above its arguments.
pub(super) const FREE_SLOTS: usize = 20;

pub(super) const OUT_OF_STEPS: c_int = 1;
pub(super) const OUT_OF_MEMORY: c_int = 2;

/// The leading fields of `lua_State`.
#[repr(C)]
pub(super) struct State {
    header: [usize; 2],
    /// The first free slot of the stack.
    pub(super) top: *mut Slot,
    /// The first argument of the running function.
    pub(super) base: *mut Slot,
}

/// Mirrors Lua's `TValue`.
#[repr(C)]
#[derive(Clone, Copy)]
pub(super) struct Slot {
    pub(super) content: Content,
    pub(super) kind: c_int,
}

#[repr(C)]
#[derive(Clone, Copy)]
pub(super) union Content {
    pub(super) pointer: *mut c_void,
    pub(super) number: f64,
    pub(super) boolean: c_int,
}

/// Mirrors Lua's `TString` header, which is followed by the string's bytes and a NUL terminator.
#[repr(C)]
pub(super) struct RawText {
    header: [usize; 2],
    pub(super) length: usize,
}

/// Mirrors Lua's `Udata` header, which is followed by the userdata's bytes.
#[repr(C)]
pub(super) struct Scratch {
    header: [usize; 4],
    pub(super) capacity_bytes: usize,
}

/// Mirrors the C `struct sandbox_limits`.
#[repr(C)]
pub(super) struct Limits {
    pub(super) steps_left: i64,
    pub(super) steps_min: *const i64,
    pub(super) block: *mut u8,
    pub(super) sealed_bytes: usize,
    /// Points to the script's allocator, a `Heap`.
    pub(super) heap: *mut c_void,
    pub(super) object_count: i64,
    pub(super) is_collection_due: bool,
}

pub(super) type Function = unsafe extern "C" fn(*mut State) -> c_int;
type Allocator = unsafe extern "C" fn(*mut c_void, *mut u8, usize, usize) -> *mut u8;
type Writer = unsafe extern "C" fn(*mut State, *const u8, usize, *mut c_void) -> c_int;

unsafe extern "C" {
    safe fn sandbox_limits() -> *mut Limits;
    pub(super) fn sandbox_enter(
        body: unsafe extern "C" fn(*mut c_void),
        data: *mut c_void,
    ) -> c_int;
    fn sandbox_stop(reason: c_int) -> !;
    pub(super) fn sandbox_intern(
        state: *mut State,
        bytes: *const u8,
        length: usize,
    ) -> *mut RawText;
    pub(super) fn sandbox_expect_strings(state: *mut State, count: c_uint);
    pub(super) fn sandbox_reserve(
        state: *mut State,
        old: *mut Scratch,
        bytes: usize,
    ) -> *mut Scratch;
    pub(super) fn sandbox_error_position(state: *mut State, line: *mut c_int) -> *const c_char;
    pub(super) fn sandbox_set(state: *mut State, table: *mut c_void, key: *const Slot)
    -> *mut Slot;

    pub(super) fn luaA_pushobject(state: *mut State, value: *const Slot);
    pub(super) fn luaH_new(state: *mut State, elements: c_int, fields: c_int) -> *mut c_void;
    pub(super) fn luaH_get(table: *mut c_void, key: *const Slot) -> *const Slot;
    pub(super) fn luaH_getn(table: *mut c_void) -> c_int;
    pub(super) fn luaH_next(state: *mut State, table: *mut c_void, pair: *mut Slot) -> c_int;

    pub(super) fn lua_newstate(allocator: Allocator, data: *mut c_void) -> *mut State;
    pub(super) fn lua_settop(state: *mut State, top: c_int);
    pub(super) fn lua_pushvalue(state: *mut State, index: c_int);
    pub(super) fn lua_replace(state: *mut State, index: c_int);
    pub(super) fn lua_insert(state: *mut State, index: c_int);
    pub(super) fn lua_pushlightuserdata(state: *mut State, pointer: *mut c_void);
    pub(super) fn lua_pushcclosure(state: *mut State, function: Function, upvalues: c_int);
    pub(super) fn lua_touserdata(state: *mut State, index: c_int) -> *mut c_void;
    pub(super) fn lua_tocfunction(state: *mut State, index: c_int) -> Option<Function>;
    pub(super) fn lua_isnumber(state: *mut State, index: c_int) -> c_int;
    pub(super) fn lua_getmetatable(state: *mut State, index: c_int) -> c_int;
    pub(super) fn lua_setmetatable(state: *mut State, index: c_int) -> c_int;
    pub(super) fn lua_setfenv(state: *mut State, index: c_int) -> c_int;
    pub(super) fn lua_call(state: *mut State, arguments: c_int, results: c_int);
    pub(super) fn lua_pcall(
        state: *mut State,
        arguments: c_int,
        results: c_int,
        handler: c_int,
    ) -> c_int;
    pub(super) fn lua_error(state: *mut State) -> !;
    pub(super) fn lua_dump(state: *mut State, writer: Writer, data: *mut c_void) -> c_int;

    pub(super) fn luaL_checkstack(state: *mut State, slots: c_int, message: *const c_char);
    pub(super) fn luaL_checknumber(state: *mut State, index: c_int) -> f64;
    pub(super) fn luaL_checkinteger(state: *mut State, index: c_int) -> i64;
    pub(super) fn luaL_checklstring(
        state: *mut State,
        index: c_int,
        length: *mut usize,
    ) -> *const u8;
    pub(super) fn luaL_argerror(state: *mut State, index: c_int, message: *const c_char) -> !;
    pub(super) fn luaL_where(state: *mut State, level: c_int);
    pub(super) fn luaL_loadbuffer(
        state: *mut State,
        bytes: *const u8,
        length: usize,
        name: *const c_char,
    ) -> c_int;

    pub(super) fn luaopen_base(state: *mut State) -> c_int;
    pub(super) fn luaopen_table(state: *mut State) -> c_int;
    pub(super) fn luaopen_string(state: *mut State) -> c_int;
    pub(super) fn luaopen_math(state: *mut State) -> c_int;
}

thread_local! {
    /// Caches the result of `sandbox_limits`, because every charge to the step budget needs it and
    /// a call into C cannot be inlined.
    static LIMITS: Cell<*mut Limits> = const { Cell::new(ptr::null_mut()) };
}

/// # Safety
/// No script may be running on this thread.
pub(super) unsafe fn set_limits(new: Limits) {
    LIMITS.set(sandbox_limits());
    // SAFETY: The limits belong to this thread.
    unsafe { limits().write(new) };
}

/// Returns this thread's limits, or null before the first [`set_limits`].
#[inline]
pub(super) fn limits() -> *mut Limits {
    LIMITS.get()
}

/// Formats a number like C's `%.*g` and returns the length. `snprintf` rounds correctly in all C
/// libraries but is slow for integers, so those take a fast path.
///
/// # Safety
/// `text` must have room for 32 bytes, and `digits` must be at most 17.
#[unsafe(no_mangle)]
pub(super) unsafe extern "C" fn sandbox_print_number(
    text: *mut u8,
    number: f64,
    digits: c_int,
) -> c_int {
    let integer = number as i64;
    let mut buffer = itoa::Buffer::new();
    let plain = buffer.format(integer);
    // SAFETY: Both representations are shorter than 32 bytes.
    unsafe {
        // Compare bits instead of values, so that -0 also goes to `snprintf`.
        if (integer as f64).to_bits() != number.to_bits() || plain.len() as c_int > digits {
            return libc::snprintf(text.cast(), 32, c"%.*g".as_ptr(), digits, number);
        }
        text.copy_from_nonoverlapping(plain.as_ptr(), plain.len());
        text.add(plain.len()).write(0);
    }
    plain.len() as c_int
}

/// Lua's `^` operator.
#[unsafe(no_mangle)]
extern "C" fn sandbox_pow(base: f64, exponent: f64) -> f64 {
    libm::pow(base, exponent)
}

/// Replaces `strtod` in Lua's source.
#[unsafe(no_mangle)]
unsafe extern "C" fn sandbox_strtod(start: *const c_char, end: *mut *const c_char) -> f64 {
    // SAFETY: The string is NUL-terminated.
    let text = unsafe { std::ffi::CStr::from_ptr(start) }.to_bytes();
    let spaces = text.iter().take_while(|byte| matches!(byte, b' ' | b'\t'..=b'\r')).count();
    let parsed = resp::float::parse_start(&text[spaces..]);
    // SAFETY: Lua passes the address of a variable.
    unsafe { end.write(start.wrapping_add(parsed.map_or(0, |(_, length)| spaces + length))) };
    parsed.map_or(0.0, |(number, _)| number)
}

/// Aborts the script.
///
/// # Safety
/// The caller must be inside `sandbox_enter`.
pub(super) unsafe fn stop(reason: Stop) -> ! {
    let code = match reason {
        Stop::OutOfSteps => OUT_OF_STEPS,
        Stop::OutOfMemory => OUT_OF_MEMORY,
    };
    // SAFETY: The caller guarantees that we are inside `sandbox_enter`.
    unsafe { sandbox_stop(code) }
}

/// Charges `steps` to the budget, and aborts the script if the budget is exceeded.
///
/// # Safety
/// The caller must be inside `sandbox_enter`.
#[inline]
pub(super) unsafe fn spend(steps: u64) {
    let limits = limits();
    // SAFETY: The limits belong to this thread.
    unsafe {
        (*limits).steps_left = (*limits).steps_left.saturating_sub_unsigned(steps);
        if (*limits).steps_left < 0 {
            stop(Stop::OutOfSteps);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_printed_as_in_c() {
        let powers = (0..21).map(|exponent| 10_u128.pow(exponent) as f64);
        let sizes = powers.flat_map(|power| [power - 1.0, power, power + 0.5, power + 1.0]);
        for number in sizes.chain([f64::NAN, f64::INFINITY]).flat_map(|size| [size, -size]) {
            for digits in 0..=17 {
                let [mut ours, mut theirs] = [[1_u8; 32]; 2];
                // SAFETY: Both buffers are 32 bytes long.
                unsafe {
                    assert_eq!(
                        sandbox_print_number(ours.as_mut_ptr(), number, digits),
                        libc::snprintf(
                            theirs.as_mut_ptr().cast(),
                            32,
                            c"%.*g".as_ptr(),
                            digits,
                            number
                        )
                    );
                }
                let [ours, theirs] =
                    [&ours, &theirs].map(|it| std::ffi::CStr::from_bytes_until_nul(it));
                assert_eq!(ours, theirs, "{number} with {digits} digits");
            }
        }
    }
}
