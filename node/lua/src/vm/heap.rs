//! The allocator of a script. Its decisions depend only on the sequence of requests.
//!
//! The heap is a sequence of *heap chunks*, and above its `top` is unused memory. A freed chunk is
//! merged with its free neighbours, or with the unused memory. Free chunks of similar size are in
//! one list. No operation searches, so each has a fixed price in steps.

use std::ptr;

/// The offset of a heap chunk in the block.
type Chunk = usize;

// The offsets of the fields of a heap chunk. Each field has 32 bits.
/// The size of the heap chunk below, or 0 for the lowest chunk. This field also exists at the top.
const BYTES_BELOW: usize = 0;
/// The size of the heap chunk with its header, plus `IS_FREE`.
const BYTES: usize = 4;
/// The neighbours in the list. Only a free heap chunk has these two fields.
const NEXT: usize = 8;
const PREVIOUS: usize = 12;

const IS_FREE: usize = 1;
const NO_CHUNK: Chunk = u32::MAX as usize;
const HEADER_BYTES: usize = 8;
const CHUNK_BYTES_MIN: usize = 16;

/// A script with little live memory may allocate this much between two collections.
const GARBAGE_BYTES_MIN: usize = 512 << 10;

pub(super) struct Heap {
    block: *mut u8,
    /// The offsets between which the heap chunks lie. Objects below `start` are never freed.
    start: usize,
    end: usize,
    top: usize,
    highest_top: usize,
    /// The sum of the heap chunks that are not free. It includes the garbage.
    used_bytes: usize,
    /// The first free heap chunk of each class of sizes.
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
        assert!(start <= end && end < NO_CHUNK, "the offsets of a heap must fit into 32 bits");
        let mut heap = Heap {
            block,
            start,
            end,
            top: start,
            highest_top: start,
            used_bytes: 0,
            lists: [NO_CHUNK as u32; 128],
            filled_lists: 0,
            collection_used_bytes: 0,
        };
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
            free_bytes = free_bytes.max(self.size(self.lists[class as usize] as Chunk));
        }
        // With the lower bound, a full heap ends the script instead of using up its steps.
        let garbage_bytes_max = (free_bytes / 4).max((self.end - self.start) / 64);
        let garbage_bytes = self.used_bytes.max(GARBAGE_BYTES_MIN).min(garbage_bytes_max);
        self.collection_used_bytes = self.used_bytes + garbage_bytes;
    }

    /// Returns `None` if no free range is long enough.
    #[inline]
    pub(super) fn allocate(&mut self, object_bytes: usize) -> Option<*mut u8> {
        let bytes = self.chunk_bytes(object_bytes)?;
        let chunk = if let Some(chunk) = self.find_free(bytes) {
            let found_bytes = self.unlink(chunk);
            self.occupy(chunk, bytes, found_bytes);
            chunk
        } else {
            let chunk = self.top;
            self.occupy_top(chunk, bytes)?;
            chunk
        };
        self.used_bytes += self.read(chunk + BYTES);
        Some(self.block.wrapping_add(chunk + HEADER_BYTES))
    }

    /// # Safety
    /// `object` must be an allocated object of the block. It must not be used afterwards.
    pub(super) unsafe fn free(&mut self, object: *mut u8) {
        let Some(mut chunk) = self.chunk_of(object) else { return };
        let mut bytes = self.read(chunk + BYTES);
        assert!(bytes & IS_FREE == 0, "Lua has freed an object twice");
        self.used_bytes -= bytes;
        if cfg!(debug_assertions) {
            // Tests and fuzzers shall notice the use of a freed object.
            // SAFETY: These bytes belong to the heap chunk.
            unsafe { self.block.add(chunk + BYTES).write_bytes(0xdb, bytes - BYTES) };
        }
        let below = chunk - self.read(chunk + BYTES_BELOW);
        if below < chunk && self.is_free(below) {
            bytes += self.unlink(below);
            chunk = below;
        }
        self.release(chunk, bytes);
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
        if let Some(chunk) = self.chunk_of(object)
            && self.resize_in_place(chunk, self.chunk_bytes(new_bytes)?).is_some()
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

    fn resize_in_place(&mut self, chunk: Chunk, bytes: usize) -> Option<()> {
        let old_bytes = self.read(chunk + BYTES);
        let above = chunk + old_bytes;
        if bytes <= old_bytes {
            self.occupy(chunk, bytes, old_bytes);
        } else if above == self.top {
            self.occupy_top(chunk, bytes)?;
        } else if self.is_free(above) && old_bytes + self.size(above) >= bytes {
            let both_bytes = old_bytes + self.unlink(above);
            self.occupy(chunk, bytes, both_bytes);
        } else {
            return None;
        }
        self.used_bytes = self.used_bytes - old_bytes + self.size(chunk);
        Some(())
    }

    fn chunk_bytes(&self, object_bytes: usize) -> Option<usize> {
        (object_bytes < self.end).then(|| HEADER_BYTES + object_bytes.max(1).next_multiple_of(8))
    }

    fn chunk_of(&self, object: *mut u8) -> Option<Chunk> {
        let chunk = object.addr() - self.block.addr() - HEADER_BYTES;
        (chunk >= self.start).then_some(chunk)
    }

    /// Takes the first heap chunk of the own class if it is long enough, or one of the next filled
    /// class.
    fn find_free(&self, bytes: usize) -> Option<Chunk> {
        if self.filled_lists == 0 {
            return None;
        }
        let class = class_of(bytes);
        let first = self.lists[class] as Chunk;
        if first != NO_CHUNK && self.size(first) >= bytes {
            return Some(first);
        }
        let larger = self.filled_lists >> class & !1;
        (larger != 0).then(|| self.lists[class + larger.trailing_zeros() as usize] as Chunk)
    }

    /// Makes a used heap chunk of the start of a range, and frees the rest.
    fn occupy(&mut self, chunk: Chunk, bytes: usize, range_bytes: usize) {
        if range_bytes - bytes < CHUNK_BYTES_MIN {
            self.set_size(chunk, range_bytes);
        } else {
            self.set_size(chunk, bytes);
            self.release(chunk + bytes, range_bytes - bytes);
        }
    }

    /// Makes `chunk` the last heap chunk.
    fn occupy_top(&mut self, chunk: Chunk, bytes: usize) -> Option<()> {
        if chunk + bytes + HEADER_BYTES > self.end {
            return None;
        }
        self.top = chunk + bytes;
        self.highest_top = self.highest_top.max(self.top);
        self.set_size(chunk, bytes);
        Some(())
    }

    /// Frees a range. The heap chunk below it must not be free.
    fn release(&mut self, chunk: Chunk, mut bytes: usize) {
        if chunk + bytes == self.top {
            self.top = chunk;
            return;
        }
        if self.is_free(chunk + bytes) {
            bytes += self.unlink(chunk + bytes);
        }
        self.write(chunk + BYTES, bytes | IS_FREE);
        self.write(chunk + bytes + BYTES_BELOW, bytes);

        let class = class_of(bytes);
        let next = self.lists[class] as Chunk;
        self.write(chunk + NEXT, next);
        self.write(chunk + PREVIOUS, NO_CHUNK);
        if next != NO_CHUNK {
            self.write(next + PREVIOUS, chunk);
        }
        self.lists[class] = chunk as u32;
        self.filled_lists |= 1 << class;
    }

    /// Removes a free heap chunk from its list, and returns its size.
    fn unlink(&mut self, chunk: Chunk) -> usize {
        let bytes = self.size(chunk);
        let next = self.read(chunk + NEXT);
        let previous = self.read(chunk + PREVIOUS);
        if next != NO_CHUNK {
            self.write(next + PREVIOUS, previous);
        }
        if previous != NO_CHUNK {
            self.write(previous + NEXT, next);
        } else {
            let class = class_of(bytes);
            self.lists[class] = next as u32;
            if next == NO_CHUNK {
                self.filled_lists &= !(1 << class);
            }
        }
        bytes
    }

    fn is_free(&self, chunk: Chunk) -> bool {
        self.read(chunk + BYTES) & IS_FREE != 0
    }

    fn size(&self, chunk: Chunk) -> usize {
        self.read(chunk + BYTES) & !IS_FREE
    }

    fn set_size(&mut self, chunk: Chunk, bytes: usize) {
        self.write(chunk + BYTES, bytes);
        self.write(chunk + bytes + BYTES_BELOW, bytes);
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
