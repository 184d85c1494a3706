//! Live migration: copies all keys from a *source* to a *target* while applications keep writing to
//! the source, and verifies that both sides match. `paxosctl import` and `export` run it in
//! opposite directions.
//!
//! It uses only ordinary client commands, so it works across versions:
//!
//! 1. The source reports the name of each key that changes (`changes.rs`).
//! 2. A *round* copies or compares each key that has a pending task (`ledger.rs`, `worker.rs`). A
//!    key reported as changed is recopied. A copied key is compared in the next round, and is done
//!    once both sides match.
//! 3. At cutover, the operator stops the applications, and the migration blocks writes on the
//!    source (`block.rs`). The final rounds handle the remaining keys and all streams.
//!
//! `procedure.rs` implements these steps. The target is consistent only after the last step. The
//! target also reports its changes, so that the migration can detect an application that starts
//! using it too early. `conditions.rs` checks the migration's assumptions, and `omissions.rs` lists
//! what is not copied, and which of these losses the operator must accept.
//!
//! `recovery.rs` uses the same workers to add keys from a backup to a cluster that is in use.

#![forbid(unsafe_code)]

mod block;
mod changes;
mod claim;
mod conditions;
mod config_file;
mod copier;
mod digest;
mod error;
mod functions;
mod idempotency;
mod keyspace_events;
mod ledger;
mod marker;
mod memory;
mod omissions;
mod pipeline;
mod plan;
mod preflight;
mod procedure;
mod reading;
mod recovery;
mod replies;
mod server;
mod stream;
mod value;
mod worker;

pub use error::{Error, Obstacle, Side, Unsupported};
pub use plan::{
    AcceptedLosses, BlockSource, Conflict, Effect, Endpoint, Event, ExistingKeys, Operator, Plan,
    Recovered, Recovery, Summary,
};
pub use preflight::{Finding, Level, run as dry_run};
pub use procedure::run;
pub use recovery::run as recover;
