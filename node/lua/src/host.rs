//! What a script needs from the program around it.

use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;

/// The version of RESP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Resp2,
    Resp3,
}

/// The limit that has ended a script. The caller should undo the writes of the script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    OutOfSteps,
    OutOfMemory,
}

/// A flag by which another thread ends a script, as if it had used up its steps. All clones share the flag.
#[derive(Clone, Debug, Default)]
pub struct Cancel {
    /// The script stops with fewer steps than this. So one comparison checks the budget and the flag.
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

/// The result of a command that a script has called.
pub struct Answer<'a> {
    /// One complete reply in RESP.
    pub reply: &'a [u8],
    /// The work of the command. It must be equal on all nodes.
    pub steps: u64,
}

/// Executes the commands of a script. It must not compile or run another script meanwhile.
pub trait Host {
    /// Executes `redis.call`. `command` is not empty. An `Err` ends the script.
    fn call(&mut self, command: &[&[u8]], protocol: Protocol) -> Result<Answer<'_>, Stop>;

    /// Answers `redis.acl_check_cmd`. Returns `None` for an unknown command, and the steps of the check.
    fn allows(&mut self, command: &[&[u8]]) -> Result<(Option<bool>, u64), Stop>;

    /// Must return `None` if all nodes run the script.
    fn cancel_flag(&self) -> Option<Cancel> {
        None
    }
}
