//! Counts the work and the memory of one *request*: a command, a transaction or a script.
//!
//! Both numbers depend only on the state and the request, so all nodes stop at the same point. The
//! store counts each change itself, before it makes the change. A command counts only its loops
//! ([`Budget::spend`]) and its own lists ([`Budget::push`]). `tests/limits/memory.rs` compares the count
//! of each command with its real allocations.

use std::cell::Cell;

/// A *step* is about the work to visit one element, or to read this many bytes.
pub const STEP_BYTES: usize = 256;
/// One step pays for this many bytes of new data, which are allocated, copied and hashed.
const WRITTEN_BYTES_PER_STEP: usize = 32;
/// The steps to find an entry of a large tree, or to change it.
pub(crate) const TREE_STEPS: usize = 16;
/// About the memory of one entry in a temporary `BTreeMap` or `BTreeSet`.
const MAP_ENTRY_BYTES: usize = 48;

/// A limit that Redis does not have in this form. It stops the whole request, which then has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// The data would exceed its limit after the request.
    Data,
    /// The disks are full.
    Disk,
    /// The request needs too much memory while it runs.
    Memory,
    Steps,
    /// The request has got fewer steps, because an earlier request of its log entry has not ended.
    Busy,
    /// A request or a value would be too long.
    Size,
    Reply,
    /// The compilation of a script would take too long.
    Script,
}

pub(crate) struct Budget {
    steps_left: Cell<usize>,
    bytes_max: usize,
    /// The memory of the new data and of the undo. It stays until the request ends.
    changed_bytes: Cell<usize>,
    /// The temporary memory of the commands that are running.
    held_bytes: Cell<usize>,
    peak_bytes: Cell<usize>,
}

impl Budget {
    pub(crate) fn new(steps_max: usize, bytes_max: usize) -> Budget {
        Budget {
            steps_left: steps_max.into(),
            bytes_max,
            changed_bytes: 0.into(),
            held_bytes: 0.into(),
            peak_bytes: 0.into(),
        }
    }

    /// For the store's own work, whose size no client chooses.
    pub(crate) fn unlimited() -> Budget {
        Budget::new(usize::MAX, usize::MAX)
    }

    pub(crate) fn steps_left(&self) -> usize {
        self.steps_left.get()
    }

    pub(crate) fn bytes_left(&self) -> usize {
        self.bytes_max.saturating_sub(self.used_bytes())
    }

    pub(crate) fn peak_bytes(&self) -> usize {
        self.peak_bytes.get()
    }

    pub(crate) fn spend(&self, steps: usize) -> Result<(), Limit> {
        let left = self.steps_left.get().checked_sub(steps);
        self.steps_left.set(left.unwrap_or(0));
        left.map(drop).ok_or(Limit::Steps)
    }

    /// Call this before a command allocates memory. It counts until the command ends.
    pub(crate) fn hold(&self, bytes: usize) -> Result<(), Limit> {
        self.held_bytes.set(self.held_bytes.get().saturating_add(bytes));
        self.check_memory()
    }

    /// Counts a new entry of a temporary map or set.
    pub(crate) fn hold_map_entry(&self) -> Result<(), Limit> {
        self.hold(MAP_ENTRY_BYTES)
    }

    /// Makes room for `count` more items, and counts it. Only this function may let `list` grow.
    pub(crate) fn reserve<T>(&self, list: &mut Vec<T>, count: usize) -> Result<(), Limit> {
        if list.capacity() - list.len() < count {
            // The standard library may change its own rule for the capacity with each release.
            let capacity = list.len().saturating_add(count).max(2 * list.capacity());
            self.hold((capacity - list.capacity()).saturating_mul(size_of::<T>()))?;
            list.reserve_exact(capacity - list.len());
        }
        Ok(())
    }

    /// Like `Vec::push`, but counts the memory.
    pub(crate) fn push<T>(&self, list: &mut Vec<T>, item: T) -> Result<(), Limit> {
        self.reserve(list, 1)?;
        list.push(item);
        Ok(())
    }

    /// Runs one command, and then gives back the memory that it has held.
    pub(crate) fn for_command<T>(&self, command: impl FnOnce() -> T) -> T {
        let held_bytes = self.held_bytes.get();
        let result = command();
        self.held_bytes.set(held_bytes);
        result
    }

    /// Call this before a change of a tree that allocates about this much memory.
    pub(crate) fn change(&self, bytes: usize) -> Result<(), Limit> {
        self.spend(TREE_STEPS + bytes / WRITTEN_BYTES_PER_STEP)?;
        self.settle(self.changed_bytes.get().saturating_add(bytes))
    }

    /// Replaces the estimates of [`Budget::change`] by the memory that the keyspace has counted.
    pub(crate) fn settle(&self, changed_bytes: usize) -> Result<(), Limit> {
        self.changed_bytes.set(changed_bytes);
        self.check_memory()
    }

    fn used_bytes(&self) -> usize {
        self.changed_bytes.get().saturating_add(self.held_bytes.get())
    }

    fn check_memory(&self) -> Result<(), Limit> {
        if self.used_bytes() > self.bytes_max {
            return Err(Limit::Memory);
        }
        self.peak_bytes.set(self.peak_bytes.get().max(self.used_bytes()));
        Ok(())
    }
}
