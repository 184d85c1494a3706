use clap::CommandFactory;

use super::Cli;
use crate::error::Result;
use crate::job::Context;

/// Print a shell completion script for `paxosctl`.
///
/// Example for bash: source <(paxosctl completions bash)
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Shell to generate the script for.
    shell: clap_complete::Shell,
}

pub async fn run(args: Args, context: &Context) -> Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), "paxosctl", &mut script);
    context.ui.data(String::from_utf8_lossy(&script));
    Ok(())
}
