//! A reference-counted, tagged pointer to either bytes or a `T`, in a single machine word. Records
//! account for most of a node's memory, and `enum { Arc<[u8]>, Arc<T> }` would need 20 more bytes
//! per key.

#![expect(unsafe_code, reason = "the standard library has no such pointer")]

use std::alloc::{self, Layout};
use std::marker::PhantomData;
use std::mem::ManuallyDrop;
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// Invariant: if the lowest bit is set, the remaining bits came from `Arc::<T>::into_raw`.
/// Otherwise the pointer points to a [`Header`] followed by its bytes, which are immutable. In both
/// cases, this value owns one reference.
pub(super) struct Pointer<T>(NonNull<u8>, PhantomData<Arc<T>>);

pub(super) enum Target<'a, T> {
    Bytes(&'a [u8]),
    Value(&'a T),
}

/// The header of a byte allocation. Its size is part of the memory accounting, which must match on
/// all nodes, so its layout is fixed.
#[repr(C)]
struct Header {
    references: AtomicU32,
    /// The number of bytes that follow the header.
    length: u32,
}

// SAFETY: the pointer behaves like an `Arc<[u8]>` or an `Arc<T>`.
unsafe impl<T: Send + Sync> Send for Pointer<T> {}
// SAFETY: as for `Send`.
unsafe impl<T: Send + Sync> Sync for Pointer<T> {}

fn layout(length: usize) -> Layout {
    Layout::from_size_align(size_of::<Header>() + length, align_of::<Header>())
        .expect("the length fits in a `u32`")
}

/// Returns the memory that an allocation of `length` bytes actually uses. The allocator has four
/// size classes between consecutive powers of two.
pub(super) fn allocated_bytes(length: usize) -> usize {
    let step = (length.next_power_of_two() / 8).max(16);
    length.next_multiple_of(step)
}

/// Returns the size of the allocation for a pointer to `length` bytes.
pub(super) fn memory_bytes(length: usize) -> usize {
    allocated_bytes(size_of::<Header>() + length)
}

/// Hints to the CPU that these bytes will be read soon. The address does not have to be valid.
#[inline]
pub(super) fn prefetch<T>(start: *const T, bytes: usize) {
    const CACHE_LINE_BYTES: usize = 64;
    for line in 0..bytes.div_ceil(CACHE_LINE_BYTES) {
        let address = start.cast::<i8>().wrapping_add(line * CACHE_LINE_BYTES);
        // SAFETY: the instruction is only a hint. It never faults and has no side effects.
        unsafe {
            #[cfg(target_arch = "x86_64")]
            std::arch::x86_64::_mm_prefetch(address, std::arch::x86_64::_MM_HINT_T0);
            #[cfg(target_arch = "aarch64")]
            std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, readonly));
        }
    }
}

impl<T> Pointer<T> {
    pub(super) fn prefetch(&self, bytes: usize) {
        prefetch(self.0.as_ptr(), bytes);
    }

    /// Allocates the concatenation of `parts`.
    pub(super) fn to_bytes(parts: &[&[u8]]) -> Pointer<T> {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        let header = Header {
            references: AtomicU32::new(1),
            length: length.try_into().expect("values are shorter than 4 GiB"),
        };
        // SAFETY: the layout has a nonzero size, with room for the header and all parts.
        unsafe {
            let start = NonNull::new(alloc::alloc(layout(length)))
                .unwrap_or_else(|| alloc::handle_alloc_error(layout(length)));
            start.cast().write(header);
            let mut next = start.as_ptr().add(size_of::<Header>());
            for part in parts {
                next.copy_from_nonoverlapping(part.as_ptr(), part.len());
                next = next.add(part.len());
            }
            Pointer(start, PhantomData)
        }
    }

    pub(super) fn to_value(value: T) -> Pointer<T> {
        Pointer::of_arc(Arc::new(value))
    }

    fn of_arc(arc: Arc<T>) -> Pointer<T> {
        const { assert!(align_of::<T>() > 1, "the lowest bit of the address must be free") };
        let marked = Arc::into_raw(arc).cast_mut().map_addr(|address| address | 1);
        Pointer(NonNull::new(marked.cast()).expect("its lowest bit is set"), PhantomData)
    }

    /// Returns the `Arc` that this pointer owns, or the header of its bytes.
    fn arc(&self) -> Result<ManuallyDrop<Arc<T>>, &Header> {
        let unmarked = self.0.as_ptr().map_addr(|address| address & !1);
        match unmarked == self.0.as_ptr() {
            // SAFETY: see the invariant.
            true => Err(unsafe { self.0.cast().as_ref() }),
            // SAFETY: see the invariant. `ManuallyDrop` leaves the count unchanged.
            false => Ok(ManuallyDrop::new(unsafe { Arc::from_raw(unmarked.cast()) })),
        }
    }

    pub(super) fn target(&self) -> Target<'_, T> {
        match self.arc() {
            // SAFETY: `self` keeps the value alive.
            Ok(arc) => Target::Value(unsafe { &*Arc::as_ptr(&arc) }),
            // SAFETY: `to_bytes` initialized these bytes, and `self` keeps them alive.
            Err(header) => Target::Bytes(unsafe {
                let start = self.0.as_ptr().add(size_of::<Header>());
                std::slice::from_raw_parts(start, header.length as usize)
            }),
        }
    }

    /// Returns the value for modification, cloning it first if it is shared. Returns `None` for
    /// bytes.
    pub(super) fn value_mut(&mut self) -> Option<&mut T>
    where
        T: Clone,
    {
        let mut arc = self.arc().ok()?;
        if Arc::get_mut(&mut arc).is_none() {
            *self = Pointer::to_value(T::clone(&arc));
        }
        // SAFETY: this is the only pointer to the value, and `self` stays borrowed for the lifetime
        // of the result.
        Some(unsafe { &mut *Arc::as_ptr(&*self.arc().ok()?).cast_mut() })
    }

    pub(super) fn is_shared(&self) -> bool {
        match self.arc() {
            Ok(arc) => Arc::strong_count(&arc) > 1,
            Err(header) => header.references.load(Ordering::Relaxed) > 1,
        }
    }
}

impl<T> Clone for Pointer<T> {
    fn clone(&self) -> Pointer<T> {
        match self.arc() {
            Ok(arc) => Pointer::of_arc(Arc::clone(&arc)),
            Err(header) => {
                let references = header.references.fetch_add(1, Ordering::Relaxed);
                assert!(references < u32::MAX / 2, "a record has too many references");
                Pointer(self.0, PhantomData)
            }
        }
    }
}

impl<T> Drop for Pointer<T> {
    fn drop(&mut self) {
        match self.arc() {
            Ok(arc) => drop(ManuallyDrop::into_inner(arc)),
            Err(header) => {
                if header.references.fetch_sub(1, Ordering::AcqRel) == 1 {
                    // SAFETY: this was the last reference. `to_bytes` allocated with the same
                    // layout.
                    unsafe { alloc::dealloc(self.0.as_ptr(), layout(header.length as usize)) };
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_live_as_long_as_any_copy() {
        let first = Pointer::<u64>::to_bytes(&[b"ab", b"", b"c"]);
        let mut second = first.clone();
        assert!(second.is_shared());
        drop(first);
        assert!(!second.is_shared() && second.value_mut().is_none());
        assert!(matches!(second.target(), Target::Bytes(b"abc")));
    }

    #[test]
    fn shared_value_is_copied_before_a_change_and_each_copy_is_dropped_once() {
        let alive = Arc::new(());
        let first = Pointer::to_value((1, Arc::clone(&alive)));
        let mut second = first.clone();
        assert_eq!(Arc::strong_count(&alive), 2);
        for _ in 0..2 {
            second.value_mut().expect("a value").0 += 1;
            assert_eq!(Arc::strong_count(&alive), 3);
        }
        assert!(matches!(first.target(), Target::Value((1, _))));
        assert!(matches!(second.target(), Target::Value((3, _))));
        drop((first, second));
        assert_eq!(Arc::strong_count(&alive), 1);
    }
}
