//! A vector allocated in the script's memory block.

use std::marker::PhantomData;
use std::{fmt, ptr, slice};

use super::ffi::{self, Scratch, State};

/// A vector without a destructor. Its memory and work are charged to the script, and the next
/// garbage collection frees it.
pub(crate) struct Buffer<'a, T: Copy = u8> {
    state: *mut State,
    /// Points to the first item, which follows a `Scratch` header. Dangling while the capacity is 0.
    start: *mut T,
    length: usize,
    capacity: usize,
    script: PhantomData<&'a T>,
}

impl<'a, T: Copy> Buffer<'a, T> {
    /// # Safety
    /// The thread must be inside `sandbox_enter` for all of `'a`.
    pub(super) unsafe fn new(state: *mut State) -> Self {
        const { assert!(align_of::<T>() <= 8 && size_of::<T>() > 0) };
        Buffer { state, start: ptr::dangling_mut(), length: 0, capacity: 0, script: PhantomData }
    }

    pub(crate) fn len(&self) -> usize {
        self.length
    }

    pub(crate) fn clear(&mut self) {
        self.length = 0;
    }

    pub(crate) fn push(&mut self, item: T) {
        self.extend(&[item]);
    }

    pub(crate) fn extend(&mut self, items: &[T]) {
        let length = self.length + items.len();
        if length > self.capacity {
            self.grow(length);
        }
        // SAFETY: The script is running, and there is room for the items.
        unsafe {
            ffi::spend(1 + size_of_val(items) as u64 / 64);
            ptr::copy_nonoverlapping(items.as_ptr(), self.start.add(self.length), items.len());
        }
        self.length = length;
    }

    fn grow(&mut self, length: usize) {
        // SAFETY: The script is running. If memory is exhausted, the allocator aborts the script
        // instead of returning null.
        unsafe {
            let old = match self.capacity {
                0 => ptr::null_mut(),
                _ => self.start.cast::<Scratch>().sub(1),
            };
            let scratch = ffi::sandbox_reserve(self.state, old, length * size_of::<T>());
            self.start = scratch.add(1).cast();
            self.capacity = (*scratch).capacity_bytes / size_of::<T>();
        }
    }

    pub(crate) fn as_slice(&self) -> &[T] {
        // SAFETY: The first `length` items are initialized.
        unsafe { slice::from_raw_parts(self.start, self.length) }
    }

    pub(crate) fn finish(self) -> &'a [T] {
        // SAFETY: The buffer is consumed, so the items can no longer move, and no caller holds them
        // across a garbage collection.
        unsafe { slice::from_raw_parts(self.start, self.length) }
    }
}

impl Buffer<'_> {
    /// Lets `write!` work on a buffer without returning a `Result`.
    pub(crate) fn write_fmt(&mut self, text: fmt::Arguments) {
        // SAFETY: The script is running.
        unsafe { ffi::spend(10) };
        // Writing to a buffer does not fail.
        let _ = fmt::write(self, text);
    }

    /// Appends a number formatted like a sorted set score.
    pub(crate) fn push_double(&mut self, number: f64) {
        // SAFETY: The script is running.
        unsafe { ffi::spend(40) };
        write!(self, "{}", resp::DoubleText(number));
    }

    /// Appends a number formatted like C's `%.*g`.
    pub(crate) fn push_number(&mut self, number: f64, digits: u8) {
        let mut text = [0u8; 32];
        let digits = libc::c_int::from(digits.min(17));
        // SAFETY: The script is running, and `text` has 32 bytes.
        let length = unsafe {
            ffi::spend(80);
            ffi::sandbox_print_number(text.as_mut_ptr(), number, digits)
        };
        self.extend(&text[..length as usize]);
    }
}

impl fmt::Write for Buffer<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.extend(text.as_bytes());
        Ok(())
    }
}
