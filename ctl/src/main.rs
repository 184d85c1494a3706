//! The `paxosctl` binary. Only this crate prints output, prompts the user and sets exit codes.
//! `commands.rs` lists the commands, and `apply.rs` drives those that change the cluster.

#![expect(unreachable_pub, reason = "`pub` marks the functions that other modules may call")]

mod apply;
mod commands;
#[cfg(test)]
mod reference;

use std::process::ExitCode;

use clap::parser::ValueSource;
use clap::{ArgMatches, FromArgMatches};

use cli::Source;
use commands::{Cli, Verb};
use ctl::{cli, cluster, error, files, job, local, time, ui, verification};

fn main() -> ExitCode {
    let thread = std::thread::Builder::new().stack_size(job::STACK_BYTES).spawn(parse_and_run);
    let ended = thread.expect("the system can create threads").join();
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Parses the command line, selects the cluster, and runs the command.
fn parse_and_run() -> ExitCode {
    let parsed = commands::help::command()
        .try_get_matches()
        .and_then(|matches| Ok((Cli::from_arg_matches(&matches)?, matches)));
    let (mut cli, matches) = match parsed {
        Ok(parsed) => parsed,
        Err(error) => return cli::show_parse_error(&error),
    };
    let command_name = command_words(&matches).join(" ");
    cli.global.source = match matches.value_source("inventory") {
        Some(ValueSource::DefaultValue) => Source::Default,
        Some(ValueSource::EnvVariable) => Source::Variable,
        _ => Source::Option,
    };
    cli.global.is_change = cli.verb.changes_cluster();
    if let Verb::Loopback(_) = cli.verb {
        cli.global.inventory = cli::DEFAULT_INVENTORY.into();
    }
    let ui = ui::Ui::new(&cli.global);
    if cli.verb.works_with_run()
        && let Err(error) = cluster::discovery::select_running_cluster(&mut cli.global, &ui)
    {
        ui.show_error(&error);
        return error::exit_code(error.kind);
    }
    job::execute(&command_name, cli.global, |context| cli.verb.job(context))
}

/// Returns the names of the command and its subcommands.
fn command_words(mut matches: &ArgMatches) -> Vec<&str> {
    let mut words = Vec::new();
    while let Some((name, inner)) = matches.subcommand() {
        words.push(name);
        matches = inner;
    }
    words
}
