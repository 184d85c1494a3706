//! `paxosctl man`: prints the man page.

use clap::CommandFactory;

use super::Cli;
use crate::error::Result;
use crate::error::internal;
use crate::job::Context;

pub async fn run(context: &Context) -> Result<()> {
    let mut page = Vec::new();
    let written = clap_mangen::Man::new(Cli::command()).render(&mut page);
    written.map_err(internal("write the man page"))?;
    context.ui.data(String::from_utf8_lossy(&page));
    Ok(())
}
