//! Runs one command of a program, with `--dry-run`, `--timeout` and Ctrl-C.

mod context;

use std::pin::Pin;
use std::process::{ExitCode, Termination};
use std::time::{Duration, Instant};

pub use self::context::{Context, merge, progress, until_interrupted};
use crate::cli::Global;
use crate::error::{self, Error, Kind, Result};
use crate::ui::{self, Interrupt};

/// After the end of `--timeout`, the current step may continue for this long.
const LAST_STEP_WITHIN: Duration = Duration::from_secs(5);
/// Enough for the deepest TOML text that the parser accepts from a host: 80 tables, each with a key of 80
/// parts. Unused stack takes no memory.
pub const STACK_BYTES: usize = 64 << 20;

/// A command that is ready to run. It does nothing until `work` is awaited.
pub struct Job<'a> {
    pub dry_run: DryRun,
    pub ctrl_c: CtrlC,
    pub work: Pin<Box<dyn Future<Output = Result<ExitCode>> + 'a>>,
}

/// What the option `--dry-run` means for a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DryRun {
    /// The command follows the option, or it never changes anything.
    Accepted,
    /// The command would ignore the option and make changes, so it does not run.
    Refused,
}

/// How a command ends after Ctrl-C, or at the end of `--timeout`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CtrlC {
    AtOnce,
    /// The command watches `context.interrupt`, and ends soon.
    ByItself,
    /// The command finishes its current step, which can take a while.
    AfterStep,
}

impl<'a> Job<'a> {
    /// Boxes the future of a command, because one large future of all commands would compile slowly.
    pub fn new<T: Termination>(
        dry_run: DryRun,
        ctrl_c: CtrlC,
        work: impl Future<Output = Result<T>> + 'a,
    ) -> Job<'a> {
        Job { dry_run, ctrl_c, work: Box::pin(async { Ok(work.await?.report()) }) }
    }
}

/// Runs the job of the command `name`, and shows its error. Returns the exit code of the program.
pub fn execute(name: &str, global: Global, job: impl FnOnce(&Context) -> Job<'_>) -> ExitCode {
    if global.verbose > 0 {
        ui::start_tracing(global.verbose);
    }
    deploy::reach::ssh::sudo::ask_with(ui::ask_sudo_password);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .thread_stack_size(STACK_BYTES)
        .enable_all()
        .build()
        .expect("the system can create threads");
    let context = Context {
        ui: ui::Ui::new(&global),
        global,
        interrupt: Interrupt::default(),
        began: Instant::now(),
    };
    let outcome = runtime.block_on(supervise(job(&context), name, &context));
    // Dropped tasks close their ssh connections. Do not wait long, because a thread may still read stdin.
    runtime.shutdown_timeout(Duration::from_millis(200));
    context.ui.finish_progress();
    outcome.unwrap_or_else(|error| {
        context.ui.show_error(&error);
        error::exit_code(error.kind)
    })
}

/// Runs the job until it ends, or until Ctrl-C or `--timeout` stops it.
async fn supervise(job: Job<'_>, name: &str, context: &Context) -> Result<ExitCode, Error> {
    let Context { global, ui, interrupt, .. } = context;
    let Job { dry_run, ctrl_c, mut work } = job;
    if global.dry_run && dry_run == DryRun::Refused {
        return Err(Error::usage(format!("`{name}` does not support --dry-run"))
            .hint("nothing was done; run the command without --dry-run"));
    }
    let timeout = global.timeout.unwrap_or(Duration::MAX);
    // A dry run has no step that it must finish.
    let changes_in_steps = ctrl_c == CtrlC::AfterStep && !global.dry_run;
    let stops_by_itself = changes_in_steps || ctrl_c == CtrlC::ByItself;
    ui::watch_ctrl_c(interrupt.clone(), ui.clone(), changes_in_steps);
    tokio::select! {
        outcome = &mut work => return outcome,
        () = interrupt.requested(), if !stops_by_itself => {
            return Err(Error::new(Kind::Interrupted, "stopped by Ctrl-C"));
        }
        () = tokio::time::sleep(timeout) => {}
    }
    // The time is up. Let the current step finish, so that the command releases its locks and reports.
    interrupt.request();
    if stops_by_itself && let Ok(outcome) = tokio::time::timeout(LAST_STEP_WITHIN, work).await {
        return outcome;
    }
    Err(Error::new(Kind::Unknown, format!("the command did not end within --timeout {timeout:?}"))
        .hint(
            "the outcome is unknown; check the cluster with `paxosctl status` before you try again",
        ))
}
