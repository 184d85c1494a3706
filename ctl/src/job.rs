//! Runs one invocation of a command, and handles `--dry-run`, `--timeout` and Ctrl-C for it.

mod context;

use std::pin::Pin;
use std::process::{ExitCode, Termination};
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

pub use self::context::{Context, merge, plan_progress, progress};
use crate::cli::Global;
use crate::error::{self, Error, Kind, Result};
use crate::ui::{self, Interrupt};

/// Grace period for the current step after `--timeout` expires.
const TIMEOUT_GRACE_PERIOD: Duration = Duration::from_secs(5);
const OPEN_FILES: u64 = 4_096;
/// Stack size per thread. It is enough for the most deeply nested TOML that the parser accepts from
/// a host: 80 tables, each with an 80-part key. Unused stack consumes no memory.
pub const STACK_BYTES: usize = 64 << 20;

/// One invocation of a command, ready to run. Nothing happens until `work` is awaited.
pub struct Job<'a> {
    pub dry_run: DryRun,
    pub ctrl_c: CtrlC,
    pub work: Pin<Box<dyn Future<Output = Result<ExitCode>> + 'a>>,
}

/// Whether a command supports `--dry-run`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DryRun {
    /// The command honors the option, or never changes anything.
    Supported,
    /// The command would ignore the option and make changes, so it refuses to run.
    Unsupported,
}

/// How a command stops on Ctrl-C or when `--timeout` expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CtrlC {
    Immediate,
    /// The command checks `context.interrupt` and exits promptly.
    Cooperative,
    /// The command finishes its current step, which can take a while.
    AfterStep,
    /// Like `Cooperative`, but the command handles SIGTERM itself.
    Server,
}

impl<'a> Job<'a> {
    /// Boxes a command's future, because a single future covering all commands would be slow to
    /// compile.
    pub fn new<T: Termination>(
        dry_run: DryRun,
        ctrl_c: CtrlC,
        work: impl Future<Output = Result<T>> + 'a,
    ) -> Job<'a> {
        Job { dry_run, ctrl_c, work: Box::pin(async { Ok(work.await?.report()) }) }
    }
}

/// Runs the `paxosctl` subcommand `name` and prints its error, if any. Returns the process exit
/// code.
pub fn execute(name: &str, global: Global, job: impl FnOnce(&Context) -> Job<'_>) -> ExitCode {
    if global.verbose > 1 {
        ui::start_tracing();
    }
    raise_open_file_limit();
    deploy::remote::ssh::sudo::set_prompt(ui::ask_sudo_password);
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
        started_at: Instant::now(),
    };
    let ui = context.ui.clone();
    deploy::remote::ssh::observe_logins(Box::new(move |host, done, total| {
        ui.bar(host, "copy paxos-host", done, total, ui::Unit::Bytes);
    }));
    let outcome = runtime.block_on(async {
        let outcome = supervise(job(&context), name, &context).await;
        deploy::remote::ssh::close_all();
        outcome
    });
    // Dropping the tasks closes their ssh connections. Wait only briefly, because a thread may be
    // blocked reading stdin.
    runtime.shutdown_timeout(Duration::from_millis(200));
    context.ui.finish_progress();
    outcome.unwrap_or_else(|error| {
        context.ui.show_error(&error);
        error::exit_code(error.kind)
    })
}

/// A command needs about six files for each host, and the usual soft limit is 1 024.
fn raise_open_file_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = OPEN_FILES.min(maximum.unwrap_or(u64::MAX));
    if current.is_some_and(|current| current < wanted) {
        // Ignore errors: few inventories need the higher limit.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum });
    }
}

/// Runs the command until it completes, or until Ctrl-C or `--timeout` stops it.
async fn supervise(job: Job<'_>, name: &str, context: &Context) -> Result<ExitCode, Error> {
    let Context { global, ui, interrupt, .. } = context;
    let Job { dry_run, ctrl_c, mut work } = job;
    if global.dry_run && dry_run == DryRun::Unsupported {
        return Err(Error::usage(format!("`{name}` does not support --dry-run"))
            .hint("nothing was done; run the command without --dry-run"));
    }
    let timeout = global.timeout.unwrap_or(Duration::MAX);
    // A dry run changes nothing, so it can be interrupted immediately instead of after the current
    // step.
    let stops_after_step = ctrl_c == CtrlC::AfterStep && !global.dry_run;
    let is_cooperative = stops_after_step || matches!(ctrl_c, CtrlC::Cooperative | CtrlC::Server);
    ui::watch_ctrl_c(interrupt.clone(), ui.clone(), stops_after_step, ctrl_c != CtrlC::Server);
    tokio::select! {
        outcome = &mut work => return outcome,
        () = interrupt.requested(), if !is_cooperative => {
            return Err(Error::new(Kind::Interrupted, "stopped by Ctrl-C"));
        }
        () = tokio::time::sleep(timeout) => {}
    }
    // The timeout expired. Let the current step finish, so that the command can release its locks
    // and report its result.
    interrupt.request();
    if is_cooperative && let Ok(outcome) = tokio::time::timeout(TIMEOUT_GRACE_PERIOD, work).await {
        return outcome;
    }
    Err(Error::new(
        Kind::Unknown,
        format!("the command did not finish within --timeout {timeout:?}"),
    )
    .hint("the outcome is unknown; check the cluster with `paxosctl status` before retrying"))
}
