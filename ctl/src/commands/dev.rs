mod bench;
mod compose;
mod greedy;
mod lab;
pub mod load;

use super::CtrlC::{AfterStep, AtOnce, ByItself};
use super::DryRun::Refused;
use super::Job;
use crate::common::Context;

/// Tools for developers: test hosts, load, benchmarks and containers.
#[derive(Debug, clap::Subcommand)]
pub enum Tool {
    #[command(subcommand)]
    Lab(lab::Action),
    Load(load::Args),
    Bench(bench::Args),
    Greedy(greedy::Args),
    Compose(compose::Args),
}

impl Tool {
    pub fn job(self, context: &Context) -> Job<'_> {
        match self {
            Tool::Lab(action) => Job::new(Refused, AfterStep, lab::run(action, context)),
            Tool::Load(args) => Job::new(Refused, ByItself, load::run(args, context)),
            Tool::Bench(args) => Job::new(Refused, AtOnce, bench::run(args, context)),
            Tool::Greedy(args) => Job::new(Refused, AtOnce, greedy::run(args, context)),
            Tool::Compose(args) => Job::new(Refused, AtOnce, compose::run(args, context)),
        }
    }
}
