//! What a script needs from the program around it.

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
}
