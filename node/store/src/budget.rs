//! Meters the work and the memory of one *request*: a command, a transaction or a script.
//!
//! Both numbers depend only on the state and the request, so all nodes abort at the same point. The
//! store charges for each modification before making it. A command has to charge only for its own
//! loops ([`Budget::spend`]) and temporary lists ([`Budget::push`]). `tests/limits/memory.rs`
//! compares each command's accounted memory with its actual allocations.

use std::cell::Cell;

use lua::Cancel;

/// A *step* is roughly the work of visiting one element, or of reading this many bytes.
pub const STEP_BYTES: usize = 256;
/// Writing this many bytes of new data costs one step, because they must be allocated, copied and
/// hashed.
const WRITTEN_BYTES_PER_STEP: usize = 32;
/// The cost in steps of looking up or modifying an entry in a large tree.
pub(crate) const TREE_STEPS: usize = 16;
/// Approximate memory per entry of a temporary `BTreeMap` or `BTreeSet`.
const MAP_ENTRY_BYTES: usize = 48;

/// A store limit that a request has hit. The entire request is then aborted and has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// The request would grow the data beyond its size limit.
    Data,
    /// The disks are full.
    Disk,
    /// The request needs too much working memory.
    Memory,
    Steps,
    /// The request exhausted a work budget that was reduced because an earlier request in the same
    /// log entry ran too long.
    Busy,
    /// A request or a value would be too long.
    Size,
    Reply,
    /// A script would take too long to compile.
    Script,
}

/// An item in a temporary list whose memory is charged to the budget.
pub(crate) trait Counted {
    /// The memory charged per item. It is not `size_of`, because all builds must charge the same
    /// amount, and another compiler may choose a different layout.
    const BYTES: usize;
}

impl Counted for u8 {
    const BYTES: usize = 1;
}

impl Counted for f64 {
    const BYTES: usize = 8;
}

impl Counted for &[u8] {
    const BYTES: usize = 16;
}

impl Counted for Option<&[u8]> {
    const BYTES: usize = 16;
}

impl Counted for [&[u8]; 2] {
    const BYTES: usize = 32;
}

impl Counted for Vec<u8> {
    const BYTES: usize = 24;
}

impl Counted for resp::Command<'_> {
    const BYTES: usize = 24;
}

impl<A: Counted, B: Counted> Counted for (A, B) {
    const BYTES: usize = A::BYTES + B::BYTES;
}

pub(crate) struct Budget {
    steps_left: Cell<usize>,
    /// The part of the work budget, in steps, that is held in reserve until [`Budget::refill`]
    /// releases it.
    withheld_steps: Cell<usize>,
    cancel: Option<Cancel>,
    bytes_max: usize,
    /// Memory used by new data, and by old values kept for undo. It stays charged until the request
    /// ends.
    changed_bytes: Cell<usize>,
    /// Temporary memory used by the currently running commands.
    temporary_bytes: Cell<usize>,
    peak_bytes: Cell<usize>,
}

impl Budget {
    pub(crate) fn new(steps_max: usize, bytes_max: usize) -> Budget {
        Budget {
            steps_left: steps_max.into(),
            withheld_steps: 0.into(),
            cancel: None,
            bytes_max,
            changed_bytes: 0.into(),
            temporary_bytes: 0.into(),
            peak_bytes: 0.into(),
        }
    }

    /// Returns a budget without limits. Use it only for internal work whose size no client
    /// controls.
    pub(crate) fn unlimited() -> Budget {
        Budget::new(usize::MAX, usize::MAX)
    }

    pub(crate) fn cancelled_by(self, cancel: Option<Cancel>) -> Budget {
        Budget { cancel, ..self }
    }

    pub(crate) fn cancel_flag(&self) -> Option<Cancel> {
        self.cancel.clone()
    }

    /// Caps the available work budget at `steps`, and holds the rest in reserve for
    /// [`Budget::refill`].
    pub(crate) fn withhold_above(&self, steps: usize) {
        let withheld = self.steps_left().saturating_sub(steps);
        self.steps_left.update(|left| left - withheld);
        self.withheld_steps.set(withheld);
    }

    /// Tops up the available work budget to `steps`, drawing on the reserve set aside by
    /// [`Budget::withhold_above`].
    pub(crate) fn refill(&self, steps: usize) {
        let released = steps.saturating_sub(self.steps_left()).min(self.withheld_steps());
        self.steps_left.update(|left| left + released);
        self.withheld_steps.update(|withheld| withheld - released);
    }

    pub(crate) fn withheld_steps(&self) -> usize {
        self.withheld_steps.get()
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
        if self.cancel.as_ref().is_some_and(Cancel::is_set) {
            return Err(Limit::Steps);
        }
        let left = self.steps_left.get().checked_sub(steps);
        self.steps_left.set(left.unwrap_or(0));
        left.map(drop).ok_or(Limit::Steps)
    }

    /// Charges for temporary memory until the command ends. Call this before allocating the memory.
    pub(crate) fn hold(&self, bytes: usize) -> Result<(), Limit> {
        self.temporary_bytes.set(self.temporary_bytes.get().saturating_add(bytes));
        self.check_memory()
    }

    /// Charges the memory for a new entry in a temporary map or set.
    pub(crate) fn hold_map_entry(&self) -> Result<(), Limit> {
        self.hold(MAP_ENTRY_BYTES)
    }

    /// Charges the memory for a temporary list of `count` items.
    pub(crate) fn hold_items<T: Counted>(&self, count: usize) -> Result<(), Limit> {
        self.hold(count.saturating_mul(T::BYTES))
    }

    /// Like `Vec::with_capacity`, but charges for the memory.
    pub(crate) fn list<T: Counted>(&self, capacity: usize) -> Result<Vec<T>, Limit> {
        self.hold_items::<T>(capacity)?;
        Ok(Vec::with_capacity(capacity))
    }

    /// Like `Vec::push`, but charges for the memory. `list` must grow only through this function.
    pub(crate) fn push<T: Counted>(&self, list: &mut Vec<T>, item: T) -> Result<(), Limit> {
        // Grow at fixed lengths (powers of two), so that the charge does not depend on the capacity
        // that the standard library chooses.
        if list.is_empty() || list.len().is_power_of_two() {
            let count = list.len().max(1);
            self.hold_items::<T>(count)?;
            list.reserve_exact(count);
        }
        list.push(item);
        Ok(())
    }

    /// Runs one command, then releases the charge for its temporary memory.
    pub(crate) fn for_command<T>(&self, command: impl FnOnce() -> T) -> T {
        let held_bytes = self.temporary_bytes.get();
        let result = command();
        self.temporary_bytes.set(held_bytes);
        result
    }

    /// Charges the work and memory for one tree modification. Call this beforehand, with an
    /// estimate of the bytes that it will allocate.
    pub(crate) fn change(&self, bytes: usize) -> Result<(), Limit> {
        self.spend(TREE_STEPS + bytes / WRITTEN_BYTES_PER_STEP)?;
        self.reconcile(self.changed_bytes.get().saturating_add(bytes))
    }

    /// Replaces the estimates charged by [`Budget::change`] with the actual amount reported by the
    /// keyspace's memory accounting.
    pub(crate) fn reconcile(&self, changed_bytes: usize) -> Result<(), Limit> {
        self.changed_bytes.set(changed_bytes);
        self.check_memory()
    }

    fn used_bytes(&self) -> usize {
        self.changed_bytes.get().saturating_add(self.temporary_bytes.get())
    }

    fn check_memory(&self) -> Result<(), Limit> {
        if self.used_bytes() > self.bytes_max {
            return Err(Limit::Memory);
        }
        self.peak_bytes.set(self.peak_bytes.get().max(self.used_bytes()));
        Ok(())
    }
}
