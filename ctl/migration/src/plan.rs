//! The public interface of a migration: its plan, the prompts and events for the operator, and its
//! summary.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use redis_client::Tls;

use crate::error::{Error, Result, Unsupported};

pub struct Plan {
    pub source: Endpoint,
    pub target: Endpoint,
    /// Limits the migration to keys that match this pattern, as in `SCAN … MATCH`. If set,
    /// functions are not copied.
    pub pattern: Option<String>,
    pub existing: ExistingKeys,
    pub skips_unsupported: bool,
    /// Whether applications keep using the source during the copy, until
    /// [`Event::StopApplications`].
    pub follows: bool,
    /// Applies only if `follows` is set, because other migrations have no cutover.
    pub block: BlockSource,
    pub copies_keyspace_events: bool,
    pub accepted: AcceptedLosses,
    /// Set if the source serves a backup. `existing` must then be [`ExistingKeys::Keep`].
    pub recovery: Option<Recovery>,
}

/// How keys from a backup are added to a cluster that is in use.
pub struct Recovery {
    /// Identifies the backup's contents.
    pub backup_id: String,
    /// The number of keys that it had when it was written.
    pub key_count: u64,
    /// A random word that distinguishes this run's temporary keys from those of other runs.
    pub run_id: String,
    pub conflict: Conflict,
    pub is_dry_run: bool,
}

/// What to do with a key that exists both in the backup and in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conflict {
    Keep,
    Replace,
    /// Add the backup's version under the key's name with this suffix.
    CopyAs(String),
}

/// What a recovery did with one key, or would do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    Added,
    Replaced,
    Copied,
    /// Nothing was changed, for this reason.
    Skipped(&'static str),
    /// An earlier run has recovered the key from the same backup.
    Repeated,
}

#[derive(Debug)]
pub struct Recovered {
    pub db: u32,
    pub key: Rc<[u8]>,
    pub effect: Effect,
}

impl Effect {
    pub const EXISTS: Effect = Effect::Skipped("it exists in the cluster");
}

/// Whether the source rejects all writes from the cutover on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockSource {
    /// Block it, but reject the migration if the source has keys that are not migrated, because
    /// other applications may be using them.
    IfFullyMigrated,
    Always,
    Never,
}

/// The possible losses that the operator has accepted. Any other one rejects the migration.
#[derive(Clone, Copy, Default)]
pub struct AcceptedLosses {
    /// Key properties that were introduced after the newest tested version.
    pub unknown_properties: bool,
    /// Writes that have not reached the source, if it is a replica.
    pub replication_lag: bool,
    /// The IDs with which `XADD IDMP` detects duplicates.
    pub idempotency_ids: bool,
}

impl Plan {
    pub(crate) fn copies_functions(&self) -> bool {
        self.pattern.is_none() && self.existing != ExistingKeys::Keep
    }

    /// Whether to delete function libraries that exist only on the target. A single-database
    /// migration never does, because applications that use other databases may call them.
    pub(crate) fn deletes_functions(&self) -> bool {
        self.copies_functions()
            && self.existing == ExistingKeys::Delete
            && self.target.database.is_none()
    }
}

/// A Redis server, a node of a Redis Cluster, or a gateway.
pub struct Endpoint {
    /// Identifies this server in the migration's marker key, so it must be the same in every run.
    pub name: String,
    /// `host:port`, or the absolute path of a Unix socket.
    pub address: String,
    pub tls: Option<Tls>,
    /// The TLS server name to use for all masters, instead of their host names.
    pub tls_name: Option<String>,
    /// The arguments to `AUTH`. Empty for no authentication.
    pub auth_args: Vec<Vec<u8>>,
    /// The shell words that make `redis-cli` connect in the same way, without the address and the
    /// password.
    pub cli_options: Vec<String>,
    /// If set, the migration uses only this database. It is set on both endpoints or on neither.
    pub database: Option<u32>,
}

/// What to do if the target already has keys. The variant names are part of the marker's value on
/// the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExistingKeys {
    Refuse,
    /// Replace keys with the same name, and keep the others.
    Replace,
    /// Replace keys with the same name, and delete the others.
    Delete,
    /// Leave existing keys unchanged. Each missing key is added atomically, so applications may use
    /// the target in the meantime.
    Keep,
}

/// The person or script that runs a migration and answers its prompts.
pub trait Operator {
    fn notify(&self, event: Event<'_>);

    /// Asks whether the migration may overwrite the target's data: replace up to `replaced` keys,
    /// delete `deleted` keys, and delete the function `libraries`. `is_resumed` is true if the
    /// target has an unfinished migration with the same plan.
    fn allows_overwrite(
        &self,
        is_resumed: bool,
        replaced: usize,
        deleted: usize,
        libraries: &[String],
    ) -> bool;

    /// Whether the applications have stopped since [`Event::StopApplications`]. `None` if the
    /// operator can no longer answer.
    fn has_stopped_applications(&self) -> Option<bool>;

    /// Whether to keep watching for late writes after [`Event::StartApplications`].
    fn wants_to_watch(&self) -> bool;

    /// Completes when the operator cancels the migration. Must not complete after
    /// [`Event::StartApplications`].
    fn cancelled(&self) -> LocalBoxFuture<'_, ()>;
}

/// Runs `work`, or drops it and fails with [`Error::Cancelled`].
pub(crate) async fn unless_cancelled<T>(
    operator: &dyn Operator,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    tokio::select! {
        biased;
        () = operator.cancelled() => Err(Error::Cancelled),
        result = Box::pin(work) => result,
    }
}

#[derive(Debug)]
pub enum Event<'a> {
    /// Progress of a pass over all keys, such as `copying`. The first event of a pass has
    /// `done == 0`.
    Progress {
        phase: &'static str,
        done: usize,
        total: usize,
    },
    Following {
        changed_keys: usize,
        expected_pause: Duration,
    },
    StopApplications {
        expected_pause: Duration,
    },
    /// This master of the source rejects writes. The shell command `undo` allows them again.
    Blocked {
        address: &'a str,
        undo: &'a str,
        /// Whether scripts can still write, because the server is old.
        exempts_scripts: bool,
    },
    /// The migration has failed, and this master of the source accepts writes again.
    Unblocked {
        address: &'a str,
    },
    /// These flags were added to `notify-keyspace-events` on the target.
    KeyspaceEventsCopied {
        flags: &'a str,
    },
    /// All keys have been compared. The migration now waits briefly to verify that nothing writes
    /// to the source.
    FinalCheck,
    StartApplications {
        /// The number of keys and libraries missing from the target because they cannot be copied.
        skipped: usize,
    },
    Warning(&'a str),
}

#[derive(Debug, Default)]
pub struct Summary {
    /// The number of keys verified to be equal on both sides.
    pub keys: usize,
    /// How many of `keys` expire, or have fields that expire.
    pub expiring: usize,
    /// The number of keys on the target that the migration left untouched.
    pub kept: usize,
    pub libraries: usize,
    pub skipped: Unsupported,
    /// With [`ExistingKeys::Keep`], the source's keys that the target already had. With a
    /// [`Recovery`], all keys.
    pub recovered: Vec<Recovered>,
    /// One sentence for each thing that was not copied, other than `skipped`.
    pub left_behind: Vec<String>,
    pub first_copy_keys: usize,
    /// The time spent listing all keys and making the initial copy.
    pub first_copy: Duration,
    /// The duration of the final copy and comparison at cutover.
    pub pause: Duration,
    /// A key that an application wrote on the source after the final round. The target is missing
    /// this write.
    pub late_write: Option<String>,
}
