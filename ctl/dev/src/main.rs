//! The program `paxos-dev`: tools for the developers of this project. It is not shipped. The
//! targets of the Makefile build and call it.

#![expect(unreachable_pub, reason = "`pub` marks the functions of a module that others may call")]

mod bench;
mod compose;
mod greedy;
mod lab;
mod load;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use ctl::cli::{self, Global};
use ctl::common::Context;
use ctl::job::CtrlC::{AfterStep, AtOnce, ByItself};
use ctl::job::DryRun::Refused;
use ctl::job::{self, Job};

/// Options of `paxosctl` that no tool needs. The help leaves them out.
const UNUSED_OPTIONS: [&str; 6] = ["inventory", "node", "label", "parallel", "yes", "dry_run"];

/// Tools for developers: test hosts, load, benchmarks and containers.
#[derive(Debug, Parser)]
#[command(name = "paxos-dev", version, max_term_width = 100, arg_required_else_help = true)]
struct Cli {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    tool: Tool,
}

#[derive(Debug, Subcommand)]
enum Tool {
    #[command(subcommand)]
    Lab(lab::Action),
    Load(load::Args),
    Bench(bench::Args),
    Greedy(greedy::Args),
    Compose(compose::Args),
}

impl Tool {
    fn job(self, context: &Context) -> Job<'_> {
        match self {
            Tool::Lab(action) => Job::new(Refused, AfterStep, lab::run(action, context)),
            Tool::Load(args) => Job::new(Refused, ByItself, load::run(args, context)),
            Tool::Bench(args) => Job::new(Refused, AtOnce, bench::run(args, context)),
            Tool::Greedy(args) => Job::new(Refused, AtOnce, greedy::run(args, context)),
            Tool::Compose(args) => Job::new(Refused, AtOnce, compose::run(args, context)),
        }
    }
}

fn main() -> ExitCode {
    let mut command = Cli::command();
    for name in UNUSED_OPTIONS {
        command = command.mut_arg(name, |option| option.hide(true));
    }
    match command.try_get_matches().and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => job::execute("paxos-dev", cli.global, |context| cli.tool.job(context)),
        Err(error) => cli::show_parse_error(&error),
    }
}
