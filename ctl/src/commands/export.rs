//! `paxosctl export`: its options. `migrate.rs` does the work.

use crate::migration::Side;

use super::migrate::{self, Migration, Options};
use crate::error::Result;
use crate::job::Context;

/// Move the data of the cluster into a Redis server.
///
/// This is `import` with the ends swapped, and it changes nothing in the cluster. The target is Redis 7.0 or
/// newer, a Redis Cluster, or Valkey. To return to a server that still has your old data, add --delete.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    options: Options,
}

pub async fn run(Args { options }: Args, context: &Context) -> Result<()> {
    let request = Migration { cluster: Side::Source, options, block_source: false, missing: false };
    migrate::run(request, context).await
}
