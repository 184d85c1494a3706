//! What the caller asks for, and what it learns.

use std::time::Duration;

use proof::stream::Tls;

use crate::error::Unsupported;

pub struct Plan {
    pub source: Endpoint,
    pub target: Endpoint,
    /// Limits the move to the keys with such names, as in `SCAN … MATCH`. Functions are then left out.
    pub pattern: Option<String>,
    pub existing: Existing,
    pub skips_unsupported: bool,
    /// Whether the programs run until [`Event::StopPrograms`].
    pub follows: bool,
}

impl Plan {
    pub(crate) fn copies_functions(&self) -> bool {
        self.pattern.is_none() && self.existing != Existing::Keep
    }
}

/// A Redis server, a node of a Redis Cluster, or a gateway.
pub struct Endpoint {
    /// A name that is the same in each run.
    pub name: String,
    /// `host:port`, or the absolute path of a Unix socket.
    pub address: String,
    pub tls: Option<Tls>,
    /// The name that TLS uses for all masters, instead of their hosts.
    pub tls_name: Option<String>,
    /// The arguments of `AUTH`. Empty for no login.
    pub login: Vec<Vec<u8>>,
    /// The only database that takes part. Both endpoints have one, or neither.
    pub database: Option<u32>,
}

/// What happens if the target has keys already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existing {
    Refuse,
    /// Keys with the same name are replaced, and the others stay.
    Replace,
    /// Keys with the same name are replaced, and the others are deleted.
    Delete,
    /// No key changes. Each missing key appears at once, so programs may use the target meanwhile.
    Keep,
}

/// The person or the script that leads a move.
pub trait Operator {
    fn tell(&self, event: Event<'_>);

    /// Whether this many keys of the target may be replaced, and deleted. `is_resumed` is true if the target
    /// has an unfinished move with the same plan.
    fn allows_overwrite(&self, is_resumed: bool, replaced: usize, deleted: usize) -> bool;

    /// Whether the source should refuse all writes from the switch on. This is asked before the copy.
    /// `is_partial` is true if some keys stay behind, which other programs may use.
    fn wants_source_blocked(&self, is_partial: bool) -> bool;

    /// Whether the programs have stopped since [`Event::StopPrograms`]. `None` if no answer can come.
    fn has_stopped_programs(&self) -> Option<bool>;

    /// Whether the move should still look for late writes, after [`Event::StartPrograms`].
    fn wants_to_watch(&self) -> bool;
}

#[derive(Debug)]
pub enum Event<'a> {
    /// A pass over all keys, such as `copying`. Its first event has `done == 0`.
    Progress {
        doing: &'static str,
        done: usize,
        total: usize,
    },
    Following {
        changed_keys: usize,
        expected_pause: Duration,
    },
    StopPrograms {
        expected_pause: Duration,
    },
    /// This server of the source now refuses writes. `undo` is the command that ends this.
    Blocked {
        address: &'a str,
        undo: &'a str,
    },
    /// All keys are compared. Now the source must stay unchanged for a moment.
    LastCheck,
    StartPrograms,
    Warning(&'a str),
}

#[derive(Debug, Default)]
pub struct Summary {
    /// The keys that were found equal on both sides.
    pub keys: usize,
    /// Those of them that expire, or have fields that expire.
    pub expiring: usize,
    /// The keys of the target that the move has not touched.
    pub kept: usize,
    pub libraries: usize,
    pub skipped: Unsupported,
    /// A sentence for each other thing that the source has, and that a move does not copy.
    pub left_behind: Vec<String>,
    pub first_copy_keys: usize,
    /// The time for listing and copying these keys.
    pub first_copy: Duration,
    /// The time of the last rounds.
    pub pause: Duration,
    /// A key that was written at the source after the switch. The target lacks this write.
    pub late_write: Option<String>,
}
