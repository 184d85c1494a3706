//! The interface between a script and the host that embeds it.

use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;

/// The RESP version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Resp2,
    Resp3,
}

/// The limit that aborted a script. The caller should roll back the script's writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    OutOfSteps,
    OutOfMemory,
}

/// A flag that lets another thread abort a script as if it had exhausted its step budget. All
/// clones share the flag.
#[derive(Clone, Debug, Default)]
pub struct Cancel {
    /// The script stops once it has fewer than this many steps left in its budget. Canceling raises
    /// it to `i64::MAX`, so a single comparison checks both the budget and the flag.
    steps_min: Arc<AtomicI64>,
}

impl Cancel {
    pub fn set(&self) {
        self.steps_min.store(i64::MAX, Relaxed);
    }

    pub fn is_set(&self) -> bool {
        self.steps_min.load(Relaxed) > 0
    }

    pub fn is_clone_of(&self, other: &Cancel) -> bool {
        Arc::ptr_eq(&self.steps_min, &other.steps_min)
    }

    pub(crate) fn steps_min(&self) -> *const i64 {
        self.steps_min.as_ptr()
    }
}

/// The result of a command called by a script.
pub struct CommandReply<'a> {
    /// One complete RESP reply.
    pub reply: &'a [u8],
    /// The Redis command's cost, charged to the script's step budget. Must be identical on all
    /// nodes.
    pub steps: u64,
}

/// Executes a script's commands. An implementation must not compile or run another script while
/// doing so.
pub trait Host {
    /// Executes `redis.call`. `command` is not empty. An `Err` aborts the script.
    fn call(&mut self, command: &[&[u8]], protocol: Protocol) -> Result<CommandReply<'_>, Stop>;

    /// Implements `redis.acl_check_cmd`. Returns whether the command is allowed (`None` if it is
    /// unknown), and the check's cost, to be charged to the script's step budget.
    fn allows(&mut self, command: &[&[u8]]) -> Result<(Option<bool>, u64), Stop>;

    /// Returns the flag that cancels the script. Must return `None` if the script runs on all
    /// nodes, because canceling it on one node would make their states diverge.
    fn cancel_flag(&self) -> Option<Cancel> {
        None
    }
}
