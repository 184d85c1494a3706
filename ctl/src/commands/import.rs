//! The options of `paxosctl import`. The implementation is in `migrate.rs`.

use crate::migration::Side;

use super::migrate::{self, Migration, Options};
use crate::error::Result;
use crate::job::Context;

/// Migrate data from a Redis server to the cluster.
///
/// Copies keys of all types with their expiry times, as well as functions, from Redis, Redis
/// Cluster or Valkey. The command succeeds only after it has compared source and target. If it is
/// interrupted, run it again.
///
/// Start with --dry-run, which reports incompatibilities. With --follow, your applications keep
/// running during the copy. Without it, stop them first.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    options: Options,
    /// Make the whole Redis server reject writes from the cutover on [default: ask if on a
    /// terminal].
    #[arg(long, requires = "follow")]
    block_source: bool,
    /// Add only the keys that are missing from the cluster, for example from a backup. Applications
    /// can keep using the cluster.
    #[arg(long, conflicts_with_all = ["follow", "replace", "delete"])]
    missing: bool,
}

pub async fn run(Args { options, block_source, missing }: Args, context: &Context) -> Result<()> {
    migrate::run(Migration { cluster: Side::Target, options, block_source, missing }, context).await
}
