mod audit;
mod bundle;
mod lock;

use super::CtrlC::Immediate;
use super::DryRun::{Supported, Unsupported};
use super::Job;
use crate::job::Context;

/// Collect diagnostics; show the audit log or the lock.
#[derive(Debug, clap::Subcommand)]
pub enum What {
    Bundle(bundle::Args),
    Audit(audit::Args),
    #[command(subcommand)]
    Lock(lock::Action),
}

impl What {
    pub fn job(self, context: &Context) -> Job<'_> {
        match self {
            What::Bundle(args) => Job::new(Unsupported, Immediate, bundle::run(args, context)),
            What::Audit(args) => Job::new(Supported, Immediate, audit::run(args, context)),
            What::Lock(action) => Job::new(Unsupported, Immediate, lock::run(action, context)),
        }
    }
}
