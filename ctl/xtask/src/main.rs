//! `cargo xtask`: development tools. This binary is not shipped.

#![expect(unreachable_pub, reason = "`pub` marks the functions that other modules may call")]

#[expect(dead_code, reason = "`paxosctl_gateway` and `peak_bytes` have no callers")]
mod bench;
mod compose;
mod dist;
mod lab;
mod load;
mod suites;
mod workspace;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use ctl::cli::{self, Global};
use ctl::job::CtrlC::{AfterStep, Cooperative, Immediate};
use ctl::job::DryRun::Unsupported;
use ctl::job::{self, Context, Job};

/// The `paxosctl` options that some tools use. All others are hidden from the help.
const USED_OPTIONS: [&str; 2] = ["output", "color"];

/// Development tools: test suites, test hosts, benchmarks and packages.
#[derive(Debug, Parser)]
#[command(
    name = "xtask",
    bin_name = "cargo xtask",
    max_term_width = 100,
    arg_required_else_help = true
)]
struct Cli {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    tool: Tool,
}

#[derive(Debug, Subcommand)]
enum Tool {
    #[command(flatten)]
    Suite(suites::Suite),
    #[command(subcommand)]
    Lab(lab::Action),
    Bench(bench::Args),
    Dist(dist::Args),
    /// Count lines of Rust code, excluding comments and tests.
    Lines {
        /// Directory to count, relative to the repository root.
        #[arg(default_value = ".")]
        dir: String,
    },
    // `make gen` calls this.
    #[command(hide = true)]
    Compose(compose::Args),
    // The client containers of `make up` run this.
    #[command(hide = true)]
    Load(load::Args),
}

impl Tool {
    fn job(self, context: &Context) -> Job<'_> {
        match self {
            // These tools need no Ctrl-C handling of their own: the signal also reaches their child
            // processes, which then exit.
            Tool::Suite(suite) => Job::new(Unsupported, Cooperative, async { suite.run() }),
            Tool::Dist(args) => Job::new(Unsupported, Cooperative, async { dist::build(args) }),
            Tool::Lines { dir } => Job::new(Unsupported, Cooperative, async {
                workspace::run(workspace::script("lines").arg(dir))
            }),
            Tool::Lab(action) => Job::new(Unsupported, AfterStep, lab::run(action, context)),
            Tool::Bench(args) => Job::new(Unsupported, Immediate, bench::run(args, context)),
            Tool::Compose(args) => Job::new(Unsupported, Immediate, compose::run(args, context)),
            Tool::Load(args) => Job::new(Unsupported, Cooperative, load::run(args, context)),
        }
    }
}

fn main() -> ExitCode {
    let command = Cli::command().mut_args(|option| {
        let is_used = USED_OPTIONS.contains(&option.get_id().as_str());
        option.hide(!is_used)
    });
    match command.try_get_matches().and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => job::execute("xtask", cli.global, |context| cli.tool.job(context)),
        Err(error) => cli::show_parse_error(&error),
    }
}
