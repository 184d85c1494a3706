//! The program `paxosctl`. Only this crate prints, asks questions and sets exit codes.
//! `commands.rs` lists the commands, and `apply.rs` runs those that change the cluster.

#![expect(unreachable_pub, reason = "`pub` marks the functions of a module that others may call")]

mod apply;
mod backup_file;
mod cli;
mod commands;
mod common;
mod error;
mod former_names;
mod help;
mod local_setup;
mod marks;
mod run_cluster;
mod ui;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::FromArgMatches;
use clap::parser::ValueSource;
use rustix::fs::Mode;
use rustix::process::umask;

use cli::Source;
use commands::{Cli, CtrlC, DryRun, Job, Verb};
use common::Context;
use ctl::local;
use error::{Error, Kind};
use ui::Interrupt;

/// After the end of `--timeout`, the current step may continue for this long.
const LAST_STEP_WITHIN: Duration = Duration::from_secs(5);
/// Enough for the deepest TOML text that the parser accepts from a host: 80 tables, each with a key of 80
/// parts. Unused stack takes no memory.
const STACK_BYTES: usize = 64 << 20;

/// An empty or relative entry of PATH means the current folder, where another account may have put
/// programs. Call this function before any thread starts.
fn remove_relative_folders_from_path() {
    let Some(path) = std::env::var_os("PATH") else { return };
    let folders = std::env::split_paths(&path).filter(|folder| folder.is_absolute());
    let path = std::env::join_paths(folders).ok().filter(|path| !path.is_empty());
    // SAFETY: no other thread exists yet.
    unsafe { std::env::set_var("PATH", path.unwrap_or("/usr/bin:/bin".into())) };
}

fn main() -> ExitCode {
    // Other accounts must not write to new files, because many of them choose programs or host keys.
    let others_write = Mode::WGRP | Mode::WOTH;
    umask(umask(others_write) | others_write);
    remove_relative_folders_from_path();
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(parse_and_run);
    let ended = thread.expect("the system can create threads").join();
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn parse_and_run() -> ExitCode {
    let parsed = help::command()
        .try_get_matches()
        .and_then(|matches| Ok((Cli::from_arg_matches(&matches)?, matches)));
    let (mut cli, matches) = match parsed {
        Ok(parsed) => parsed,
        Err(error) => {
            return cli::show_parse_error(&error, former_names::explain(std::env::args_os()));
        }
    };
    let name = former_names::words(&matches).join(" ");
    cli.global.source = match matches.value_source("inventory") {
        Some(ValueSource::DefaultValue) => Source::Default,
        Some(ValueSource::EnvVariable) => Source::Variable,
        _ => Source::Option,
    };
    let ui = ui::Ui::new(&cli.global);
    let mut checked = common::check_paths("", &matches);
    if cli.verb.works_with_run() {
        checked = checked.and_then(|()| run_cluster::prefer(&mut cli.global, &ui));
    }
    if let Err(error) = checked {
        ui.show_error(&error);
        return error::exit_code(error.kind);
    }
    if cli.global.verbose > 0 {
        ui::start_tracing(cli.global.verbose);
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .thread_stack_size(STACK_BYTES)
        .enable_all()
        .build()
        .expect("the system can create threads");
    let context = Context {
        ui: ui::Ui::new(&cli.global),
        global: cli.global,
        interrupt: Interrupt::default(),
        began: Instant::now(),
    };
    let outcome = runtime.block_on(run(cli.verb, &name, &context));
    // Do not wait for threads that still read stdin, or for remote commands that hang.
    runtime.shutdown_background();
    outcome.unwrap_or_else(|error| {
        context.ui.finish_progress();
        context.ui.show_error(&error);
        error::exit_code(error.kind)
    })
}

async fn run(verb: Verb, name: &str, context: &Context) -> Result<ExitCode, Error> {
    let Context { global, ui, interrupt, .. } = context;
    let Job { dry_run, ctrl_c, mut work } = verb.job(context);
    if global.dry_run && dry_run == DryRun::Refused {
        return Err(Error::usage(format!("`{name}` does not support --dry-run"))
            .hint("nothing was done; run the command without --dry-run"));
    }
    let timeout = global.timeout.unwrap_or(Duration::MAX);
    // A dry run has no step that it must finish.
    let changes_in_steps = ctrl_c == CtrlC::AfterStep && !global.dry_run;
    let finishes_its_step = changes_in_steps || ctrl_c == CtrlC::ByItself;
    ui::watch_ctrl_c(interrupt.clone(), ui.clone(), changes_in_steps);
    tokio::select! {
        outcome = &mut work => return outcome,
        () = interrupt.requested(), if !finishes_its_step => {
            return Err(Error::new(Kind::Interrupted, "stopped by Ctrl-C"));
        }
        () = tokio::time::sleep(timeout) => {}
    }
    // Let the current step finish, so that the command releases its locks and reports its result.
    interrupt.request();
    if finishes_its_step && let Ok(outcome) = tokio::time::timeout(LAST_STEP_WITHIN, work).await {
        return outcome;
    }
    Err(Error::new(Kind::Unknown, format!("the command did not end within --timeout {timeout:?}"))
        .hint(
            "the outcome is unknown; check the cluster with `paxosctl status` before you try again",
        ))
}
