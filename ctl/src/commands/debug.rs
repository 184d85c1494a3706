mod audit;
mod bundle;
mod lock;

use super::CtrlC::Immediate;
use super::DryRun::{Supported, Unsupported};
use super::Job;
use crate::job::Context;

/// Collect diagnostics; show the audit log or the lock.
#[derive(Debug, clap::Subcommand)]
pub enum DebugCommand {
    Bundle(bundle::Args),
    Audit(audit::Args),
    #[command(subcommand)]
    Lock(lock::Action),
}

impl DebugCommand {
    pub fn job(self, context: &Context) -> Job<'_> {
        match self {
            DebugCommand::Bundle(args) => {
                Job::new(Unsupported, Immediate, bundle::run(args, context))
            }
            DebugCommand::Audit(args) => Job::new(Supported, Immediate, audit::run(args, context)),
            DebugCommand::Lock(action) => {
                Job::new(Unsupported, Immediate, lock::run(action, context))
            }
        }
    }
}
