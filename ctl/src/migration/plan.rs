//! The interface of a move: its plan, its questions and events for the operator, and its summary.

use std::time::Duration;

use redis_client::Tls;

use crate::migration::error::Unsupported;

pub struct Plan {
    pub source: Endpoint,
    pub target: Endpoint,
    /// Limits the move to the keys with such names, as in `SCAN … MATCH`. Functions are then left out.
    pub pattern: Option<String>,
    pub existing: Existing,
    pub skips_unsupported: bool,
    /// Whether programs keep using the source during the copy, until [`Event::StopPrograms`].
    pub follows: bool,
}

impl Plan {
    pub(crate) fn copies_functions(&self) -> bool {
        self.pattern.is_none() && self.existing != Existing::Keep
    }

    /// A move of one database deletes no libraries, because the programs of other databases may call them.
    pub(crate) fn deletes_functions(&self) -> bool {
        self.copies_functions()
            && self.existing == Existing::Delete
            && self.target.database.is_none()
    }
}

/// A Redis server, a node of a Redis Cluster, or a gateway.
pub struct Endpoint {
    /// Identifies this server in the mark of a move, so it must be the same in each run.
    pub name: String,
    /// `host:port`, or the absolute path of a Unix socket.
    pub address: String,
    pub tls: Option<Tls>,
    /// The name that TLS uses for all masters, instead of their hosts.
    pub tls_name: Option<String>,
    /// The arguments of `AUTH`. Empty for no login.
    pub login: Vec<Vec<u8>>,
    /// If set, the move uses only this database. It is set for both endpoints, or for neither.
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
    /// Existing keys stay unchanged. Each missing key is added atomically, so programs may use the
    /// target meanwhile.
    Keep,
}

/// The person or the script that runs a move, and answers its questions.
pub trait Operator {
    fn tell(&self, event: Event<'_>);

    /// Whether the move may replace `replaced` keys of the target, and delete `deleted` keys and the
    /// `libraries`. `is_resumed` is true if the target has an unfinished move with the same plan.
    fn allows_overwrite(
        &self,
        is_resumed: bool,
        replaced: usize,
        deleted: usize,
        libraries: &[String],
    ) -> bool;

    /// Whether the source should refuse all writes once the programs have stopped. The move asks
    /// this before the copy. `is_partial` is true if some keys stay behind, which other programs
    /// may use.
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
    /// This master of the source now refuses writes. The command `undo` allows them again.
    Blocked {
        address: &'a str,
        undo: &'a str,
    },
    /// All keys are compared. Now the source must stay unchanged for a moment.
    LastCheck,
    StartPrograms {
        /// The number of keys and libraries that the target lacks, because they cannot be copied.
        skipped: usize,
    },
    Warning(&'a str),
}

#[derive(Debug, Default)]
pub struct Summary {
    /// The keys that were found equal on both sides.
    pub keys: usize,
    /// How many of `keys` expire, or have fields that expire.
    pub expiring: usize,
    /// The keys of the target that the move has not touched.
    pub kept: usize,
    pub libraries: usize,
    pub skipped: Unsupported,
    /// One sentence for each thing besides `skipped` that the move has not copied.
    pub left_behind: Vec<String>,
    pub first_copy_keys: usize,
    /// The time for listing all keys, and for their first copy.
    pub first_copy: Duration,
    /// The time of the last rounds.
    pub pause: Duration,
    /// A key that a program has written at the source after the last round. The target lacks this
    /// write.
    pub late_write: Option<String>,
}
