mod audit;
mod bundle;
mod lock;
mod memory;

use super::CtrlC::Immediate;
use super::DryRun::{Supported, Unsupported};
use super::Job;
use crate::job::Context;

/// Show memory use, audit log or lock; collect diagnostics.
#[derive(Debug, clap::Subcommand)]
pub enum DebugCommand {
    Bundle(bundle::Args),
    Memory(memory::Args),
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
            DebugCommand::Memory(args) => {
                Job::new(Unsupported, Immediate, memory::run(args, context))
            }
            DebugCommand::Audit(args) => Job::new(Supported, Immediate, audit::run(args, context)),
            DebugCommand::Lock(action) => {
                Job::new(Unsupported, Immediate, lock::run(action, context))
            }
        }
    }
}
