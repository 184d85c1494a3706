//! The allocator of a script. Its decisions depend only on the sequence of requests.
//!
//! The heap is a sequence of *cells*, and above its `top` is unused memory. A freed cell is
//! merged with its free neighbours, or with the unused memory. Free cells of similar size are in
//! one list. No operation searches, so each has a fixed price in steps.

use std::ptr;

/// The offset of a cell in the block.
type Cell = usize;

// The offsets of the fields of a cell. Each field has 32 bits.
/// The size of the cell below, or 0 for the lowest cell. This field also exists at the top.
const BYTES_BELOW: usize = 0;
/// The size of the cell with its header, plus `IS_FREE`.
const BYTES: usize = 4;
/// The neighbours in the list. Only a free cell has these two fields.
const NEXT: usize = 8;
const PREVIOUS: usize = 12;

const IS_FREE: usize = 1;
const NO_CELL: Cell = u32::MAX as usize;
const HEADER_BYTES: usize = 8;
const CELL_BYTES_MIN: usize = 16;

/// A script with little live memory may allocate this much between two collections.
const GARBAGE_BYTES_MIN: usize = 512 << 10;

pub(super) struct Heap {
    block: *mut u8,
    /// The offsets between which the cells lie. Objects below `start` are never freed.
    start: usize,
    end: usize,
    top: usize,
    highest_top: usize,
    /// The sum of the cells that are not free. It includes the garbage.
    used_bytes: usize,
    /// The first free cell of each class of sizes.
    lists: [u32; 128],
    /// One bit for each list that is not empty.
    filled_lists: u128,
    /// A collection is due when `used_bytes` exceeds this value.
    collection_used_bytes: usize,
}

/// Each size below 256 bytes has its own class. Above, each power of two has four classes.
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
            filled_lists: 0,
            collection_used_bytes: 0,
        };
        heap.plan_collection();
        heap
    }

    /// Returns a heap with the same cells, and with another end.
    ///
    /// # Safety
    /// The new heap must own the bytes up to `end`. They must be as this heap has left them.
    pub(super) unsafe fn resume(&self, end: usize) -> Heap {
        assert!(self.touched_bytes() <= end && end < NO_CELL, "the cells must fit into the heap");
        let mut heap = Heap { end, ..*self };
        heap.plan_collection();
        heap
    }

    /// The end of the last object.
    pub(super) fn top(&self) -> usize {
        self.top
    }

    /// The block is still zero from this offset on.
    pub(super) fn touched_bytes(&self) -> usize {
        self.highest_top + HEADER_BYTES
    }

    pub(super) fn is_collection_due(&self) -> bool {
        self.used_bytes > self.collection_used_bytes
    }

    /// Called when the heap has no garbage. The next collection is due when the used memory has
    /// doubled. It is due earlier in a full heap, because an allocation cannot wait for a
    /// collection. Only the longest free range counts, because the others may be too short.
    pub(super) fn plan_collection(&mut self) {
        let mut free_bytes = self.end - self.top;
        if let Some(class) = self.filled_lists.checked_ilog2() {
            free_bytes = free_bytes.max(self.size(self.lists[class as usize] as Cell));
        }
        // With the lower bound, a full heap ends the script instead of using up its steps.
        let garbage_bytes_max = (free_bytes / 4).max((self.end - self.start) / 64);
        let garbage_bytes = self.used_bytes.max(GARBAGE_BYTES_MIN).min(garbage_bytes_max);
        self.collection_used_bytes = self.used_bytes + garbage_bytes;
    }

    /// Returns `None` if no free range is long enough.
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
        assert!(bytes & IS_FREE == 0, "Lua has freed an object twice");
        self.used_bytes -= bytes;
        if cfg!(debug_assertions) {
            // Tests and fuzzers shall notice the use of a freed object.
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

    /// Changes the size of an object. Moves it if there is no room behind it.
    ///
    /// # Safety
    /// `object` must be an allocated object of the block, with `old_bytes`.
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

    /// Takes the first cell of the own class if it is long enough, or one of the next filled
    /// class.
    fn find_free(&self, bytes: usize) -> Option<Cell> {
        if self.filled_lists == 0 {
            return None;
        }
        let class = class_of(bytes);
        let first = self.lists[class] as Cell;
        if first != NO_CELL && self.size(first) >= bytes {
            return Some(first);
        }
        let larger = self.filled_lists >> class & !1;
        (larger != 0).then(|| self.lists[class + larger.trailing_zeros() as usize] as Cell)
    }

    /// Makes a used cell of the start of a range, and frees the rest.
    fn occupy(&mut self, cell: Cell, bytes: usize, range_bytes: usize) {
        if range_bytes - bytes < CELL_BYTES_MIN {
            self.set_size(cell, range_bytes);
        } else {
            self.set_size(cell, bytes);
            self.release(cell + bytes, range_bytes - bytes);
        }
    }

    /// Makes `cell` the last cell.
    fn occupy_top(&mut self, cell: Cell, bytes: usize) -> Option<()> {
        if cell + bytes + HEADER_BYTES > self.end {
            return None;
        }
        self.top = cell + bytes;
        self.highest_top = self.highest_top.max(self.top);
        self.set_size(cell, bytes);
        Some(())
    }

    /// Frees a range. The cell below it must not be free.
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
        self.filled_lists |= 1 << class;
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
                self.filled_lists &= !(1 << class);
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
    fn random_requests_keep_all_contents_and_lose_no_memory() {
        const END: usize = 1 << 16;
        let mut block = vec![0u64; END / 8];
        let mut random = SmallRng::seed_from_u64(1);
        // Each object is filled with its index.
        let mut objects = [None::<(*mut u8, usize)>; 200];
        let mut refusals = 0;
        // SAFETY: The block outlives the heap, and `objects` has only allocated objects.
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
                    assert!(heap.used_bytes > END / 3, "refused at {} bytes", heap.used_bytes);
                    refusals += 1;
                    continue;
                };
                object.write_bytes(index as u8, bytes);
                objects[index] = Some((object, bytes));
            }
            for (object, _) in objects.into_iter().flatten() {
                heap.free(object);
            }
            assert_eq!((heap.top, heap.used_bytes, heap.filled_lists), (64, 0, 0));
            assert!(heap.touched_bytes() <= END);
            assert_eq!(heap.allocate(usize::MAX), None);
        }
        assert!(refusals > 0, "the heap was never full");
    }
}
