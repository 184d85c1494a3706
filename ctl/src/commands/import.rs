//! The options of `paxosctl import`. The implementation is in `migrate.rs`.

use migration::{BlockSource, Conflict, Side};

use super::migrate::{self, Migration, Options};
use crate::error::Result;
use crate::job::Context;

/// Copy data from a Redis server, or keys from a backup.
///
/// Copies keys of all types with their expiry times, as well as functions and the setting
/// notify-keyspace-events, from Redis, Redis Cluster or Valkey. The command succeeds only after it
/// has compared source and target. If it is interrupted, run it again.
///
/// Start with --dry-run, which reports incompatibilities. With --follow, your applications keep
/// running during the copy, and the Redis server rejects writes from the cutover on. Without it,
/// stop them first.
///
/// From a backup file, the command adds the keys that match --match while your applications keep
/// running. It names each key that already exists, and leaves it unchanged unless you pass --replace
/// or --copy-as. --dry-run shows the effect on each key. For 24 hours, a second run with the same
/// backup does not add a list, set, sorted set or stream again, because workers may have emptied it.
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
    /// Add only the keys that are missing from the cluster. Applications can keep using the cluster.
    /// This is the default for a backup file.
    #[arg(long, conflicts_with_all = ["follow", "replace", "delete"])]
    missing: bool,
    /// If a key of the backup file exists, add the backup's version under the key's name with this
    /// suffix, such as `:recovered`.
    #[arg(long, value_name = "SUFFIX", conflicts_with_all = ["missing", "replace"])]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    copy_as: Option<String>,
}

pub async fn run(args: Args, context: &Context) -> Result<()> {
    let Args { options, block_source, no_block_source, missing, copy_as } = args;
    let conflict = copy_as.map(Conflict::CopyAs);
    let block = match (block_source, no_block_source) {
        (true, _) => BlockSource::Always,
        (_, true) => BlockSource::Never,
        _ => BlockSource::IfFullyMigrated,
    };
    migrate::run(Migration { cluster: Side::Target, options, block, missing, conflict }, context)
        .await
}
