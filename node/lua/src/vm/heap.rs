//! The script allocator. It is deterministic: its decisions depend only on the sequence of
//! requests.
//!
//! The heap is a sequence of *cells*, with unused memory above `top`. A freed cell is coalesced
//! with its free neighbors or with the unused memory. Free cells are kept in one list per size
//! class. No operation searches, so each has a fixed cost in steps.

use std::ptr;

/// A heap cell's offset in the memory block.
type Cell = usize;

// Field offsets within a cell. Each field is 32 bits.
/// The size of the preceding cell, or 0 for the first cell. This field is also stored at `top`,
/// just past the last cell.
const BYTES_BELOW: usize = 0;
/// The size of the cell including its header, ORed with `IS_FREE`.
const BYTES: usize = 4;
/// Free list links. Only free cells have these two fields.
const NEXT: usize = 8;
const PREVIOUS: usize = 12;

const IS_FREE: usize = 1;
const NO_CELL: Cell = u32::MAX as usize;
const HEADER_BYTES: usize = 8;
const CELL_BYTES_MIN: usize = 16;

/// A script with little live memory may allocate this much between two garbage collections.
const GARBAGE_BYTES_MIN: usize = 512 << 10;

pub(super) struct Heap {
    block: *mut u8,
    /// Cells lie between the offsets `start` and `end`. Objects below `start` are never freed.
    start: usize,
    end: usize,
    top: usize,
    highest_top: usize,
    /// Total size of the allocated cells, including garbage.
    used_bytes: usize,
    /// The head of the free list for each size class.
    lists: [u32; 128],
    /// One bit for each non-empty free list.
    nonempty_lists: u128,
    /// A collection is due when `used_bytes` exceeds this value.
    collection_used_bytes: usize,
}

/// Returns the size class. Each size below 256 bytes has its own class. Above that, there are four
/// classes per power of two.
fn class_of(bytes: usize) -> usize {
    if bytes < 256 {
        return bytes / 8;
    }
    let power = bytes.ilog2() as usize;
    4 * power + (bytes >> (power - 2) & 3)
}

impl Heap {
    /// # Safety
    /// The heap must own the bytes from `start` to `end` of the block, and they must be zero.
    /// `block` and `start` must be multiples of 8.
    pub(super) unsafe fn new(block: *mut u8, start: usize, end: usize) -> Heap {
        assert!(start <= end && end < NO_CELL, "the offsets of a heap must fit into 32 bits");
        let mut heap = Heap {
            block,
            start,
            end,
            top: start,
            highest_top: start,
            used_bytes: 0,
            lists: [NO_CELL as u32; 128],
            nonempty_lists: 0,
            collection_used_bytes: 0,
        };
        heap.schedule_collection();
        heap
    }

    /// Returns a heap with the same cells but a different end.
    ///
    /// # Safety
    /// The new heap must own the bytes up to `end`, and they must be exactly as this heap left
    /// them.
    pub(super) unsafe fn resume(&self, end: usize) -> Heap {
        assert!(self.touched_bytes() <= end && end < NO_CELL, "the cells must fit into the heap");
        let mut heap = Heap { end, ..*self };
        heap.schedule_collection();
        heap
    }

    /// The end of the last object.
    pub(super) fn top(&self) -> usize {
        self.top
    }

    /// The number of bytes ever used. The rest of the block is still zero.
    pub(super) fn touched_bytes(&self) -> usize {
        self.highest_top + HEADER_BYTES
    }

    pub(super) fn is_collection_due(&self) -> bool {
        self.used_bytes > self.collection_used_bytes
    }

    /// Schedules the next garbage collection. Call it when the heap has no garbage. The next
    /// collection is due once used memory has doubled, or earlier if the heap is nearly full,
    /// because an allocation cannot wait for a collection. Only the largest free range counts as
    /// free, since the other ranges may be too small for the next allocation.
    pub(super) fn schedule_collection(&mut self) {
        let mut free_bytes = self.end - self.top;
        if let Some(class) = self.nonempty_lists.checked_ilog2() {
            free_bytes = free_bytes.max(self.size(self.lists[class as usize] as Cell));
        }
        // The lower bound makes a script with a full heap run out of memory instead of spending all
        // its steps on collections.
        let garbage_bytes_max = (free_bytes / 4).max((self.end - self.start) / 64);
        let garbage_bytes = self.used_bytes.max(GARBAGE_BYTES_MIN).min(garbage_bytes_max);
        self.collection_used_bytes = self.used_bytes + garbage_bytes;
    }

    /// Returns `None` if no free range is large enough.
    #[inline]
    pub(super) fn allocate(&mut self, object_bytes: usize) -> Option<*mut u8> {
        let bytes = self.cell_bytes(object_bytes)?;
        let cell = if let Some(cell) = self.find_free(bytes) {
            let found_bytes = self.unlink(cell);
            self.occupy(cell, bytes, found_bytes);
            cell
        } else {
            let cell = self.top;
            self.occupy_top(cell, bytes)?;
            cell
        };
        self.used_bytes += self.read(cell + BYTES);
        Some(self.block.wrapping_add(cell + HEADER_BYTES))
    }

    /// # Safety
    /// `object` must be an allocated object of the block. It must not be used afterwards.
    pub(super) unsafe fn free(&mut self, object: *mut u8) {
        let Some(mut cell) = self.cell_of(object) else { return };
        let mut bytes = self.read(cell + BYTES);
        assert!(bytes & IS_FREE == 0, "Lua freed an object twice");
        self.used_bytes -= bytes;
        if cfg!(debug_assertions) {
            // Poison the cell so that tests and fuzzers detect a use after free.
            // SAFETY: These bytes belong to the cell.
            unsafe { self.block.add(cell + BYTES).write_bytes(0xdb, bytes - BYTES) };
        }
        let below = cell - self.read(cell + BYTES_BELOW);
        if below < cell && self.is_free(below) {
            bytes += self.unlink(below);
            cell = below;
        }
        self.release(cell, bytes);
    }

    /// Resizes an object, moving it if it cannot grow in place.
    ///
    /// # Safety
    /// `object` must be an allocated object of the block, of size `old_bytes`.
    pub(super) unsafe fn resize(
        &mut self,
        object: *mut u8,
        old_bytes: usize,
        new_bytes: usize,
    ) -> Option<*mut u8> {
        if let Some(cell) = self.cell_of(object)
            && self.resize_in_place(cell, self.cell_bytes(new_bytes)?).is_some()
        {
            return Some(object);
        }
        let moved = self.allocate(new_bytes)?;
        // SAFETY: Both objects are allocated, and have at least this size.
        unsafe {
            ptr::copy_nonoverlapping(object, moved, old_bytes.min(new_bytes));
            self.free(object);
        }
        Some(moved)
    }

    fn resize_in_place(&mut self, cell: Cell, bytes: usize) -> Option<()> {
        let old_bytes = self.read(cell + BYTES);
        let above = cell + old_bytes;
        if bytes <= old_bytes {
            self.occupy(cell, bytes, old_bytes);
        } else if above == self.top {
            self.occupy_top(cell, bytes)?;
        } else if self.is_free(above) && old_bytes + self.size(above) >= bytes {
            let both_bytes = old_bytes + self.unlink(above);
            self.occupy(cell, bytes, both_bytes);
        } else {
            return None;
        }
        self.used_bytes = self.used_bytes - old_bytes + self.size(cell);
        Some(())
    }

    fn cell_bytes(&self, object_bytes: usize) -> Option<usize> {
        (object_bytes < self.end).then(|| HEADER_BYTES + object_bytes.max(1).next_multiple_of(8))
    }

    fn cell_of(&self, object: *mut u8) -> Option<Cell> {
        let cell = object.addr() - self.block.addr() - HEADER_BYTES;
        (cell >= self.start).then_some(cell)
    }

    /// Returns the first cell in the matching size class if it is large enough, or else one from
    /// the next non-empty class.
    fn find_free(&self, bytes: usize) -> Option<Cell> {
        if self.nonempty_lists == 0 {
            return None;
        }
        let class = class_of(bytes);
        let first = self.lists[class] as Cell;
        if first != NO_CELL && self.size(first) >= bytes {
            return Some(first);
        }
        let larger = self.nonempty_lists >> class & !1;
        (larger != 0).then(|| self.lists[class + larger.trailing_zeros() as usize] as Cell)
    }

    /// Allocates the first `bytes` of the range at `cell`, and frees the rest if it is large enough
    /// to form a cell.
    fn occupy(&mut self, cell: Cell, bytes: usize, range_bytes: usize) {
        if range_bytes - bytes < CELL_BYTES_MIN {
            self.set_size(cell, range_bytes);
        } else {
            self.set_size(cell, bytes);
            self.release(cell + bytes, range_bytes - bytes);
        }
    }

    /// Allocates `cell` as the last cell and moves `top` to its end. Returns `None` if it does not
    /// fit in the heap.
    fn occupy_top(&mut self, cell: Cell, bytes: usize) -> Option<()> {
        if cell + bytes + HEADER_BYTES > self.end {
            return None;
        }
        self.top = cell + bytes;
        self.highest_top = self.highest_top.max(self.top);
        self.set_size(cell, bytes);
        Some(())
    }

    /// Frees a range. The preceding cell must not be free.
    fn release(&mut self, cell: Cell, mut bytes: usize) {
        if cell + bytes == self.top {
            self.top = cell;
            return;
        }
        if self.is_free(cell + bytes) {
            bytes += self.unlink(cell + bytes);
        }
        self.write(cell + BYTES, bytes | IS_FREE);
        self.write(cell + bytes + BYTES_BELOW, bytes);

        let class = class_of(bytes);
        let next = self.lists[class] as Cell;
        self.write(cell + NEXT, next);
        self.write(cell + PREVIOUS, NO_CELL);
        if next != NO_CELL {
            self.write(next + PREVIOUS, cell);
        }
        self.lists[class] = cell as u32;
        self.nonempty_lists |= 1 << class;
    }

    /// Removes a free cell from its list, and returns its size.
    fn unlink(&mut self, cell: Cell) -> usize {
        let bytes = self.size(cell);
        let next = self.read(cell + NEXT);
        let previous = self.read(cell + PREVIOUS);
        if next != NO_CELL {
            self.write(next + PREVIOUS, previous);
        }
        if previous != NO_CELL {
            self.write(previous + NEXT, next);
        } else {
            let class = class_of(bytes);
            self.lists[class] = next as u32;
            if next == NO_CELL {
                self.nonempty_lists &= !(1 << class);
            }
        }
        bytes
    }

    fn is_free(&self, cell: Cell) -> bool {
        self.read(cell + BYTES) & IS_FREE != 0
    }

    fn size(&self, cell: Cell) -> usize {
        self.read(cell + BYTES) & !IS_FREE
    }

    fn set_size(&mut self, cell: Cell, bytes: usize) {
        self.write(cell + BYTES, bytes);
        self.write(cell + bytes + BYTES_BELOW, bytes);
    }

    fn read(&self, field: usize) -> usize {
        debug_assert!(self.start <= field && field <= self.top);
        // SAFETY: Each field is inside the heap, and aligned.
        unsafe { *self.block.wrapping_add(field).cast::<u32>() as usize }
    }

    fn write(&mut self, field: usize, value: usize) {
        debug_assert!(self.start <= field && field <= self.top);
        // SAFETY: Each field is inside the heap, and aligned.
        unsafe { *self.block.wrapping_add(field).cast::<u32>() = value as u32 }
    }
}

#[cfg(test)]
mod tests {
    use std::slice;

    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn random_requests_preserve_contents_and_leak_no_memory() {
        const END: usize = 1 << 16;
        let mut block = vec![0u64; END / 8];
        let mut random = SmallRng::seed_from_u64(1);
        // Each object is filled with its index.
        let mut objects = [None::<(*mut u8, usize)>; 200];
        let mut failures = 0;
        // SAFETY: The block outlives the heap, and `objects` only contains allocated objects.
        unsafe {
            let mut heap = Heap::new(block.as_mut_ptr().cast(), 64, END);
            for _ in 0..100_000 {
                let index = random.random_range(0..objects.len());
                let bytes = 1 + (random.random_range(0..4096) >> random.random_range(0..10));
                let is_intact = |object: *mut u8, bytes| {
                    slice::from_raw_parts(object, bytes) == vec![index as u8; bytes]
                };
                let result = match objects[index] {
                    None => heap.allocate(bytes),
                    Some((object, old_bytes)) if random.random() => {
                        assert!(is_intact(object, old_bytes));
                        heap.free(object);
                        objects[index] = None;
                        continue;
                    }
                    Some((object, old_bytes)) => heap
                        .resize(object, old_bytes, bytes)
                        .inspect(|&moved| assert!(is_intact(moved, bytes.min(old_bytes)))),
                };
                let Some(object) = result else {
                    assert!(
                        heap.used_bytes > END / 3,
                        "allocation failed at {} bytes",
                        heap.used_bytes
                    );
                    failures += 1;
                    continue;
                };
                object.write_bytes(index as u8, bytes);
                objects[index] = Some((object, bytes));
            }
            for (object, _) in objects.into_iter().flatten() {
                heap.free(object);
            }
            assert_eq!((heap.top, heap.used_bytes, heap.nonempty_lists), (64, 0, 0));
            assert!(heap.touched_bytes() <= END);
            assert_eq!(heap.allocate(usize::MAX), None);
        }
        assert!(failures > 0, "the heap was never full");
    }
}
