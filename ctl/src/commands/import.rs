//! The options of `paxosctl import`. The implementation is in `migrate.rs`.

use crate::migration::{BlockSource, Side};

use super::migrate::{self, Migration, Options};
use crate::error::Result;
use crate::job::Context;

/// Migrate data from a Redis server to the cluster.
///
/// Copies keys of all types with their expiry times, as well as functions and the setting
/// notify-keyspace-events, from Redis, Redis Cluster or Valkey. The command succeeds only after it
/// has compared source and target. If it is interrupted, run it again.
///
/// Start with --dry-run, which reports incompatibilities. With --follow, your applications keep
/// running during the copy, and the Redis server rejects writes from the cutover on. Without it,
/// stop them first.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    options: Options,
    /// Block writes on the whole Redis server at cutover, even if some of its keys are not
    /// migrated. If all keys are migrated, this is the default.
    #[arg(long, requires = "follow")]
    block_source: bool,
    /// Do not block writes on the Redis server at cutover. Whatever an application writes there
    /// afterwards is missing from the cluster.
    #[arg(long, requires = "follow", conflicts_with = "block_source")]
    no_block_source: bool,
    /// Add only the keys that are missing from the cluster, for example from a backup. Applications
    /// can keep using the cluster.
    #[arg(long, conflicts_with_all = ["follow", "replace", "delete"])]
    missing: bool,
}

pub async fn run(args: Args, context: &Context) -> Result<()> {
    let Args { options, block_source, no_block_source, missing } = args;
    let block = match (block_source, no_block_source) {
        (true, _) => BlockSource::Always,
        (_, true) => BlockSource::Never,
        _ => BlockSource::IfFullyMigrated,
    };
    migrate::run(Migration { cluster: Side::Target, options, block, missing }, context).await
}
