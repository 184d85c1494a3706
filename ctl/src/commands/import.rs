//! `paxosctl import`: its options. `migrate.rs` does the work.

use crate::migration::Side;

use super::migrate::{self, Migration, Options};
use crate::error::Result;
use crate::job::Context;

/// Move the data of a Redis server into the cluster.
///
/// Copies the keys of all types with their expiry times, and the functions, from Redis, Redis Cluster or
/// Valkey. It succeeds only after it has compared both sides. If it is interrupted, run it again.
///
/// Begin with --dry-run, which says what would not work here. With --follow, programs keep running during
/// the copy. Without it, stop them first.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    options: Options,
    /// From the switch on, make the whole Redis server refuse writes [default: ask on a terminal].
    #[arg(long, requires = "follow")]
    block_source: bool,
    /// Add only the keys that the cluster lacks, for example from a backup. Programs may use the cluster
    /// meanwhile.
    #[arg(long, conflicts_with_all = ["follow", "replace", "delete"])]
    missing: bool,
}

pub async fn run(Args { options, block_source, missing }: Args, context: &Context) -> Result<()> {
    migrate::run(Migration { cluster: Side::Target, options, block_source, missing }, context).await
}
