//! The options of `paxosctl export`. The implementation is in `migrate.rs`.

use migration::{BlockSource, Side};

use super::migrate::{self, Migration, Options};
use crate::error::Result;
use crate::job::Context;

/// Migrate data from the cluster to a Redis server.
///
/// This is the reverse of `import`, and it changes nothing in the cluster. The target can be Redis
/// 7.0 or later, Redis Cluster, or Valkey. To migrate back to a server that still has your old
/// data, add --delete.
///
/// The cluster keeps accepting writes after the cutover, so stop it once the export has succeeded.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    options: Options,
}

pub async fn run(Args { options }: Args, context: &Context) -> Result<()> {
    let request = Migration {
        cluster: Side::Source,
        options,
        block: BlockSource::Never,
        missing: false,
        conflict: None,
    };
    migrate::run(request, context).await
}
