//! Copies all keys from a *source* to a *target* while programs write to the source, and compares both sides.
//! `paxosctl import` and `export` run it with the ends swapped.
//!
//! It uses only the commands of ordinary clients, so it works between different versions:
//!
//! 1. The source reports the name of each key that changes (`changes.rs`).
//! 2. A *round* copies or compares each key that has a task (`ledger.rs`, `worker.rs`). A reported key is
//!    copied again. A copied key is compared in the next round. It is done when both sides are equal.
//! 3. The operator stops the programs. The last rounds handle the rest, and all streams.
//!
//! `procedure.rs` has these steps. The target is consistent only after the last step. The target
//! reports its changes too, so the move notices a program that uses it too early. `conditions.rs`
//! checks the assumptions of a move, and `omissions.rs` lists what it does not copy.

#![forbid(unsafe_code)]

mod changes;
mod conditions;
mod copier;
mod digest;
mod error;
mod functions;
mod ledger;
mod mark;
mod memory;
mod omissions;
mod pipeline;
mod plan;
mod procedure;
mod reading;
mod replies;
mod server;
mod stream;
mod survey;
mod value;
mod worker;

pub use error::{Error, Side, Unsupported};
pub use plan::{Endpoint, Event, Existing, Operator, Plan, Summary};
pub use procedure::run;
pub use survey::{Finding, Level, run as dry_run};
