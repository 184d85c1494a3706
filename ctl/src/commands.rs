//! The `paxosctl` subcommands, in the groups that `--help` shows. Each command lives in a file of
//! the same name, where the doc comments of its `Args` are the help text. To add a command, create
//! its file and add a variant to one of the groups. The compiler then requires a match arm in
//! `Verb::job`.

pub mod backup;
pub mod bench;
pub mod bootstrap;
pub mod call;
pub mod check;
pub mod completions;
pub mod debug;
pub mod destroy;
pub mod exec;
pub mod export;
mod from_backup;
pub mod gateway;
pub mod help;
pub mod history;
pub mod import;
pub mod init;
pub mod logs;
pub mod loopback;
pub mod man;
pub mod member;
pub mod migrate;
pub mod monitor;
pub mod recover;
pub mod restore;
pub mod run;
pub mod skip;
pub mod start;
pub mod status;
pub mod stop;
pub mod undo;
pub mod up;
pub mod user;

use clap::{Parser, Subcommand};

use crate::cli::{self, Global};
use crate::job::Context;
use crate::job::{CtrlC, DryRun, Job};

/// Deploy, operate and monitor a Paxos cluster that speaks the Redis protocol.
#[derive(Debug, Parser)]
#[command(name = "paxosctl", version = cli::version(), max_term_width = 100, arg_required_else_help = true)]
pub struct Cli {
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub verb: Verb,
}

#[derive(Debug, Subcommand)]
pub enum Verb {
    #[command(flatten)]
    SetUp(SetUp),
    #[command(flatten)]
    Inspect(Inspect),
    #[command(flatten)]
    Run(Run),
    #[command(flatten)]
    Members(Members),
    #[command(flatten)]
    Data(Data),
    #[command(hide = true)]
    Completions(completions::Args),
    /// Print the man page.
    #[command(hide = true)]
    Man,
    #[command(hide = true, subcommand)]
    Loopback(loopback::Action),
}

#[derive(Debug, Subcommand)]
pub enum SetUp {
    Init(init::Args),
    Check(check::Args),
    Up(up::Args),
    #[command(subcommand)]
    User(user::Action),
    Bootstrap(bootstrap::Args),
}

#[derive(Debug, Subcommand)]
pub enum Inspect {
    Status(status::Args),
    Logs(logs::Args),
    Call(call::Args),
    Bench(bench::Args),
    Monitor(monitor::Args),
}

#[derive(Debug, Subcommand)]
pub enum Run {
    #[command(name = "run")]
    Here(run::Args),
    Gateway(gateway::Args),
    /// Start nodes that are down.
    ///
    /// Nodes start with the release and settings that are already installed. To install a new
    /// release, use `up`. This command also restarts a dead node in a `paxosctl run` cluster.
    Start(start::Options),
    Stop(stop::Args),
    /// Restart nodes one at a time, leader last.
    ///
    /// Each node keeps its release and settings, and the cluster keeps its quorum. Selected nodes
    /// that are down are started. Asks for confirmation; pass --yes in scripts.
    Restart(start::Restart),
    /// Roll back to the previous release and settings.
    ///
    /// Restarts the nodes one at a time, leader last. If only some nodes have the new release, only
    /// those are rolled back. Gateways and the monitor follow if they had the same release. Selected nodes that are down are started. Users, `clients` and
    /// `scrape_from` are not changed. Asks for confirmation; pass --yes in scripts.
    Rollback(start::Options),
    Exec(exec::Args),
    Destroy(destroy::Args),
}

#[derive(Debug, Subcommand)]
pub enum Members {
    Member(member::Args),
}

#[derive(Debug, Subcommand)]
pub enum Data {
    History(history::Args),
    Undo(undo::Args),
    Backup(backup::Args),
    Restore(restore::Args),
    Recover(recover::Args),
    Skip(skip::Args),
    Import(import::Args),
    Export(export::Args),
    #[command(subcommand)]
    Debug(debug::DebugCommand),
}

impl Verb {
    /// Returns true for commands that look for a `paxosctl run` cluster before falling back to the
    /// default inventory. `start` is included because `status` suggests it in hints.
    pub fn works_with_run(&self) -> bool {
        matches!(
            self,
            Verb::Inspect(
                Inspect::Status(_) | Inspect::Logs(_) | Inspect::Call(_) | Inspect::Bench(_)
            ) | Verb::Run(Run::Start(_))
                | Verb::SetUp(SetUp::User(_))
                | Verb::Data(
                    Data::Import(_) | Data::Export(_) | Data::Debug(debug::DebugCommand::Memory(_))
                )
        )
    }

    /// Returns true for commands that need the release of `paxosctl` that the inventory pins.
    pub fn changes_cluster(&self) -> bool {
        match self {
            Verb::SetUp(SetUp::User(args)) => args.changes_users(),
            Verb::SetUp(verb) => matches!(verb, SetUp::Up(_) | SetUp::Bootstrap(_)),
            Verb::Run(verb) => !matches!(verb, Run::Here(_) | Run::Gateway(_)),
            Verb::Members(_) => true,
            Verb::Data(verb) => !matches!(
                verb,
                Data::History(_) | Data::Backup(_) | Data::Export(_) | Data::Debug(_)
            ),
            Verb::Inspect(_) | Verb::Completions(_) | Verb::Man | Verb::Loopback(_) => false,
        }
    }

    #[rustfmt::skip]
    pub fn job(self, context: &Context) -> Job<'_> {
        use CtrlC::{AfterStep, Immediate, Cooperative, Server};
        use DryRun::{Supported, Unsupported};
        match self {
            Verb::SetUp(verb) => match verb {
                SetUp::Init(args) =>      Job::new(Supported, Immediate, init::run(args, context)),
                SetUp::Check(args) =>     Job::new(Supported, Immediate, check::run(args, context)),
                SetUp::Up(args) =>        Job::new(Supported, AfterStep, up::run(args, context)),
                SetUp::User(args) =>      Job::new(Supported, Cooperative, user::run(args, context)),
                SetUp::Bootstrap(args) => Job::new(Supported, Immediate, bootstrap::run(args, context)),
            },
            Verb::Inspect(verb) => match verb {
                Inspect::Status(args) =>    Job::new(Supported, Cooperative, status::run(args, context)),
                Inspect::Logs(args) =>      Job::new(Supported, Cooperative, logs::run(args, context)),
                Inspect::Call(args) =>      Job::new(Unsupported, Immediate, call::run(args, context)),
                Inspect::Bench(args) =>     Job::new(Unsupported, AfterStep, bench::run(args, context)),
                Inspect::Monitor(args) =>   Job::new(Unsupported, Immediate, monitor::run(args, context)),
            },
            Verb::Run(verb) => match verb {
                Run::Here(args) =>        Job::new(Unsupported, Cooperative, run::run(args, context)),
                Run::Gateway(args) =>     Job::new(Unsupported, Server, gateway::run(args, context)),
                Run::Start(args) =>       Job::new(Supported, AfterStep, start::run(start::Action::Start, args, context)),
                Run::Stop(args) =>        Job::new(Supported, AfterStep, stop::run(args, context)),
                Run::Restart(args) =>     Job::new(Supported, AfterStep, start::restart(args, context)),
                Run::Rollback(args) =>    Job::new(Supported, AfterStep, start::run(start::Action::RollBack, args, context)),
                Run::Exec(args) =>        Job::new(Unsupported, Immediate, exec::run(args, context)),
                Run::Destroy(args) =>     Job::new(Supported, AfterStep, destroy::run(args, context)),
            },
            Verb::Members(verb) => match verb {
                Members::Member(args) =>   Job::new(Supported, AfterStep, member::run(args, context)),
            },
            Verb::Data(verb) => match verb {
                Data::History(args) =>    Job::new(Supported, Immediate, history::run(args, context)),
                Data::Undo(args) =>       Job::new(Supported, Cooperative, undo::run(args, context)),
                Data::Backup(args) =>     Job::new(Unsupported, Immediate, backup::run(args, context)),
                Data::Restore(args) =>    Job::new(Supported, AfterStep, restore::run(args, context)),
                Data::Recover(args) =>    Job::new(Supported, AfterStep, recover::run(args, context)),
                Data::Skip(args) =>       Job::new(Supported, AfterStep, skip::run(args, context)),
                Data::Import(args) =>     Job::new(Supported, Cooperative, import::run(args, context)),
                Data::Export(args) =>     Job::new(Supported, Cooperative, export::run(args, context)),
                Data::Debug(what) =>      what.job(context),
            },
            Verb::Completions(args) =>    Job::new(Supported, Immediate, completions::run(args, context)),
            Verb::Man =>                  Job::new(Supported, Immediate, man::run(context)),
            Verb::Loopback(action) =>     Job::new(Unsupported, Cooperative, loopback::run(action, context)),
        }
    }
}
