//! `paxos-node`: one member of the cluster. See `paxos-node --help`.

use std::io::{BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use api::admin::Request;
use api::crash::Position;
use api::service::Kind;
use clap::{Parser, Subcommand};
use config::NodeConfig;
use journal::Cursor;
use node::consensus::replay_check::ReplayMismatch;
use node::consensus_thread::admin::{self, Rejection};
use node::disk::identity::{self, Identity, Unformatted};
use node::disk::lockout::LockoutError::{Diverged, Removed};
use node::disk::{DataDirError, MEMBERS_COPY, lockout, skipped};
use node::history::{self, History};
use node::snapshot::{backup, users};
use node::{diagnosis, disaster_recovery, skipping, startup};
use paxos::Slot;
use service::Runner;
use tracing_appender::non_blocking::WorkerGuard;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Run one node of a replicated key-value store that speaks the Redis protocol.
///
/// Without a subcommand, runs the node until it receives SIGTERM. Given the settings that
/// `paxosctl up` writes for a gateway or a monitor, runs that service instead.
#[derive(Parser)]
#[command(name = "paxos-node", version = node::VERSION)]
struct Cli {
    /// Path to the node's settings file (`node.toml`). Required for every command.
    #[arg(long, short, global = true)]
    config: Option<PathBuf>,
    /// Validate the settings file and exit.
    #[arg(long)]
    check: bool,
    #[command(subcommand)]
    verb: Option<Action>,
}

#[derive(Subcommand)]
enum Action {
    /// Create the identity, the key and an empty journal in the data directory. Run this only once
    /// per node.
    Format,
    /// Print the public part of the node's identity as JSON. Exits with code 4 if the data
    /// directory has no identity. Also fails if a small file needed for the next startup is
    /// corrupt.
    Identity,
    /// Print, as JSON, why the node cannot start or why its last process failed. Prints `null` if
    /// no problem is known.
    Diagnose,
    /// Wait until a gateway has had no client for 2 s, but at most 100 s. Its host runs this at
    /// shutdown, before it stops the gateway.
    #[command(name = api::shutdown::WAIT_COMMAND)]
    AwaitIdle,
    /// Send a request to the running node. Exits with code 3 if the node rejects the request and a
    /// retry would not help.
    #[command(after_help = api::admin::USAGE)]
    Admin {
        /// One of the requests below.
        #[arg(value_name = "REQUEST")]
        verb: String,
        /// The request's arguments.
        #[arg(allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Query an HTTP endpoint of the running node.
    Get {
        /// /metrics, /status, /healthz or /readyz
        page: String,
    },
    /// Read snapshots and the data of a stopped node. Used by the `backup`, `restore` and `recover`
    /// commands of `paxosctl`.
    #[command(subcommand)]
    Backup(BackupAction),
    /// Read old snapshots and log entries. Used by the `history`, `undo` and `backup` commands of
    /// `paxosctl`.
    History {
        /// Read the Nth newest `replaced-TIME` directory instead of the node's own data.
        #[arg(long, value_name = "N")]
        replaced: Option<usize>,
        #[command(subcommand)]
        action: HistoryAction,
    },
    /// Print, as JSON, which request crashes the node on every startup and which slots it has
    /// applied.
    Crashes,
    /// Print, as JSON, which store versions a stopped node's snapshots require.
    StoredVersions,
    /// Make a stopped node skip a request. This must be done on all nodes before any of them
    /// starts, and only if none has applied the slot. `paxosctl skip` ensures both.
    Skip {
        /// The request's position, from the log of a crashing node, such as 4711.2.1.30.0.
        position: Position,
    },
}

#[derive(Subcommand)]
enum BackupAction {
    /// Verify a backup file and describe it as JSON. Needs no settings file.
    Check { file: PathBuf },
    /// Print, as JSON, the users in a backup file or in a stopped node's data directory, with the
    /// digests of their passwords. Prints `null` if the node has never started. Needs no settings
    /// file.
    Users { path: PathBuf },
    /// Write a copy of a backup file to stdout, with the users that are given as JSON on stdin.
    /// Needs no settings file.
    ReplaceUsers { file: PathBuf },
    /// Write the snapshot that covers the slots below SLOT to stdout: a line of JSON, the file, and
    /// its digest.
    Send {
        slot: u64,
        /// Directory that contains the snapshot [default: this node's snapshot directory].
        #[arg(long)]
        dir: Option<PathBuf>,
    },
    /// Wait for this host's turn, then send one backup. Run only by `paxos-host watch`.
    Job,
    /// Print, as JSON, which part of the log a stopped node holds.
    Survey {
        /// Also accept a node that stopped because it diverged from the others.
        #[arg(long)]
        even_if_outvoted: bool,
    },
    /// Write a stopped node's log entries from SLOT onward to stdout, in the same format as `send`.
    Log { slot: u64 },
    /// Merge a stopped node's data with log entries from other nodes, and write a snapshot of the
    /// result to a new directory.
    Merge {
        #[arg(long)]
        into: PathBuf,
        /// Files that contain the output of `log`.
        logs: Vec<PathBuf>,
    },
}

#[derive(Subcommand)]
enum HistoryAction {
    /// Print, as JSON, the slots from which a replay can start.
    Index,
    /// Write the state before SLOT to stdout, in the same format as `backup send`.
    Base { slot: u64 },
    /// Write some chosen entries from SLOT onward to stdout, in the same format as `backup send`.
    Log {
        slot: u64,
        /// The cursor from the previous call.
        #[arg(num_args = 2, value_names = ["SEGMENT", "OFFSET"])]
        cursor: Vec<u64>,
    },
    /// Send each line of stdin to the running node, as the argument of `admin patch`. Stops at the
    /// first failure.
    Patch,
    /// Replay a state and the entries after it from stdin. Needs no settings file.
    Replay {
        /// What to print, as JSON.
        query: String,
    },
}

/// Exit code if the node rejected the admin request and would also reject a retry. Other failures
/// may be transient.
const EXIT_REJECTED: u8 = 3;
/// Exit code if the data directory contains no node, or a removed member. A restart would not help.
const EXIT_NO_NODE: u8 = 4;
/// Exit code if the data on disk is corrupt, is a stale or cloned copy, or has diverged from other
/// nodes or from its recorded state hashes. A restart would not help.
const EXIT_DATA: u8 = 74;
/// Exit code if a settings file is missing or invalid.
const EXIT_SETTINGS: u8 = 78;

/// Timeout for the reply to an admin request.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(10);
const HTTP_TIMEOUT: Duration = Duration::from_secs(5);
const PIPE_BYTES: usize = 64 << 10;

fn main() -> ExitCode {
    run(Cli::parse()).unwrap_or_else(|error| {
        let mut stderr = std::io::stderr();
        let _ = writeln!(stderr, "error: {error}");
        for cause in error.chain().skip(1) {
            let _ = writeln!(stderr, "  caused by: {cause}");
        }
        ExitCode::from(exit_code(&error))
    })
}

fn is_corruption(error: &anyhow::Error) -> bool {
    error.is::<DataDirError>()
        || error
            .chain()
            .any(|cause| cause.downcast_ref().is_some_and(journal::Error::is_corruption))
}

fn exit_code(error: &anyhow::Error) -> u8 {
    if is_corruption(error) {
        return EXIT_DATA;
    }
    for cause in error.chain() {
        if matches!(cause.downcast_ref(), Some(Rejection::Final(_))) {
            return EXIT_REJECTED;
        }
        if cause.is::<config::Problems>() {
            return EXIT_SETTINGS;
        }
        if cause.is::<Unformatted>() || matches!(cause.downcast_ref(), Some(Removed { .. })) {
            return EXIT_NO_NODE;
        }
        if matches!(cause.downcast_ref(), Some(Diverged { .. })) || cause.is::<ReplayMismatch>() {
            return EXIT_DATA;
        }
    }
    1
}

/// What this process runs, as stated by its settings file.
enum Role {
    Node(Box<NodeConfig>),
    Service(Box<Runner>),
}

impl Role {
    /// Reads the file only once, because it may be a pipe.
    fn load(path: &Path) -> Result<Role, config::Problems> {
        let text = config::read_file(path)?;
        Ok(match service::is_described_by(&text) {
            true => Role::Service(Box::new(Runner::parse(&text, path)?)),
            false => Role::Node(Box::new(NodeConfig::load_text(text, path)?)),
        })
    }
}

const NEEDS_NODE: &str =
    "this command requires a node, but the settings are for a gateway or a monitor";

fn run_service(runner: &Runner, verb: Option<Action>, is_check_only: bool) -> Result<()> {
    match verb {
        None if is_check_only => print_line("the settings are valid"),
        None => {
            node::os::memory::start_purging()?;
            let release = format!("{}+{}", env!("CARGO_PKG_VERSION"), *node::RELEASE);
            match &runner.settings.service {
                Kind::Gateway(own) => {
                    runner.run_gateway(own, &release, node::os::memory::reclaim_freed)?
                }
                Kind::Monitor(own) => monitor_service::run(runner, own, &release)?,
            }
        }
        Some(Action::Format) => runner.format()?,
        Some(Action::Identity) => print_line(runner.identity()?),
        Some(Action::AwaitIdle) => runner.await_idle()?,
        Some(Action::Get { page }) if page == "/status" => print_line(&runner.status()?),
        Some(Action::Admin { verb, args }) => ask_service(runner, &[vec![verb], args].concat())?,
        Some(_) => bail!(NEEDS_NODE),
    }
    Ok(())
}

fn ask_service(runner: &Runner, words: &[String]) -> Result<()> {
    match (Request::parse(words), &runner.settings.service) {
        (Ok(Request::Reload { file: None }), Kind::Gateway(_)) => {
            runner.await_reload(&runner.read_access()?, async { Ok(()) })
        }
        (Ok(Request::Reload { file: None }), Kind::Monitor(own)) => {
            monitor_service::await_reload(runner, own)
        }
        (Ok(Request::TestAlert { seconds }), Kind::Monitor(own)) => {
            let within = Duration::from_secs(seconds);
            let deliveries = monitor_service::send_test_alert(runner, own, within)?;
            print_line(&serde_json::to_string(&deliveries)?);
            Ok(())
        }
        (Ok(Request::Silence(change)), Kind::Monitor(own)) => {
            monitor_service::change_silences(runner, own, &change)
        }
        (Ok(Request::TestAlert { .. }), _) => bail!("a gateway does not send alerts"),
        (Ok(Request::Silence(_)), _) => bail!("a gateway has no silences"),
        _ => bail!(NEEDS_NODE),
    }
}

fn run(cli: Cli) -> Result<ExitCode> {
    if let Some(Action::Backup(verb)) = &cli.verb
        && run_without_settings(verb)?
    {
        return Ok(ExitCode::SUCCESS);
    }
    if let Some(Action::History { action: HistoryAction::Replay { query }, .. }) = &cli.verb {
        node::os::threads::yield_to_node();
        let mut input = BufReader::with_capacity(PIPE_BYTES, std::io::stdin().lock());
        let mut out = BufWriter::with_capacity(PIPE_BYTES, std::io::stdout().lock());
        history::replay::run(serde_json::from_str(query)?, &mut input, &mut out)?;
        return Ok(ExitCode::SUCCESS);
    }
    let path = cli.config.context("no settings file given: pass --config PATH")?;
    match Role::load(&path).context("cannot load this node's settings") {
        Ok(Role::Node(config)) => return run_node(*config, path, cli.verb, cli.check),
        Ok(Role::Service(runner)) => run_service(&runner, cli.verb, cli.check)?,
        Err(error) if matches!(cli.verb, Some(Action::Diagnose)) => {
            print_line(&serde_json::to_string(&diagnosis::classify(&error))?);
        }
        Err(error) => return Err(error),
    }
    Ok(ExitCode::SUCCESS)
}

fn run_node(
    config: NodeConfig,
    path: PathBuf,
    verb: Option<Action>,
    is_check_only: bool,
) -> Result<ExitCode> {
    match verb {
        None if is_check_only => print_line(&format!("{} is valid", path.display())),
        None => {
            // Fail early, so that no directory is created for a node that was never formatted.
            identity::load(&config)?;
            run_in_runtime(&config, startup::run(config.clone(), &path))
                .inspect_err(|error| diagnosis::record(&config, &path, error))?;
        }
        Some(Action::Format) => print_line(&serde_json::to_string(&startup::format(&config)?)?),
        Some(Action::Identity) => {
            let identity = identity::load(&config)?;
            check_small_files(&config, &path, &identity)?;
            print_line(&serde_json::to_string(&identity.public())?);
        }
        Some(Action::AwaitIdle) => bail!("this command requires the settings of a gateway"),
        Some(Action::Diagnose) => {
            print_line(&serde_json::to_string(&diagnosis::diagnose(&config, &path))?)
        }
        Some(Action::Admin { verb, args }) => {
            let mut words = [vec![verb], args].concat();
            if Request::parse(&words) == Ok(Request::Reload { file: None }) {
                // Send an absolute path: the running node may have a different working directory.
                let file = Some(std::path::absolute(&path)?.display().to_string());
                words = Request::Reload { file }.words();
            }
            let response = admin::call(&config.data_dir, &words, ADMIN_TIMEOUT)?;
            print_line(&serde_json::to_string_pretty(&response)?);
        }
        Some(Action::Get { page }) => {
            let response = get(&config, &page)?;
            print_line(response.text.trim_end());
            if response.code != 200 {
                return Ok(ExitCode::FAILURE);
            }
        }
        Some(Action::Crashes) => print_line(&serde_json::to_string(&skipping::report(&config)?)?),
        Some(Action::StoredVersions) => {
            print_line(&serde_json::to_string(&startup::stored_versions(&config, &path)?)?)
        }
        Some(Action::Skip { position }) => skipping::skip(&config, position)?,
        Some(Action::Backup(verb)) => run_backup(verb, &config, &path)?,
        Some(Action::History { action: HistoryAction::Patch, .. }) => {
            for base64 in std::io::stdin().lines() {
                let request = Request::Patch { base64: base64? };
                admin::call(&config.data_dir, &request.operands(), ADMIN_TIMEOUT)?;
            }
        }
        Some(Action::History { replaced, action }) => send_history(action, replaced, &config)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Verifies the small files that are otherwise read only at startup, so that `paxosctl` detects
/// corruption in them while the node is still running.
fn check_small_files(config: &NodeConfig, path: &Path, identity: &Identity) -> Result<()> {
    if config.data_dir.join(MEMBERS_COPY).exists() {
        startup::initial_members(config, path, identity.owner())?;
    }
    skipped::read(&config.data_dir, identity.cluster).map(drop)
}

/// Queries one of the node's HTTP endpoints locally. `paxosctl` uses this if ssh does not allow
/// port forwarding.
fn get(config: &NodeConfig, page: &str) -> Result<monitoring::http::Response> {
    if !page.starts_with('/') || page.contains(char::is_whitespace) {
        bail!("unknown endpoint `{page}`; use /metrics, /status, /healthz or /readyz");
    }
    // If the node listens on 0.0.0.0 or [::], Linux connects to the loopback address.
    let address = config.listen.http;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let response = runtime.block_on(monitoring::http::get_local(address, page, HTTP_TIMEOUT));
    let error_message =
        || format!("cannot get {page} from {address}: check that the node is running");
    response.with_context(error_message)
}

/// Runs `verb` and returns true, unless it needs the node's settings.
fn run_without_settings(verb: &BackupAction) -> Result<bool> {
    match verb {
        BackupAction::Check { file } => print_line(&serde_json::to_string(&backup::check(file)?)?),
        BackupAction::Users { path } if path.is_dir() => {
            print_line(&serde_json::to_string(&disaster_recovery::users::read(path)?)?)
        }
        BackupAction::Users { path } => {
            print_line(&serde_json::to_string(&users::read_backup(path)?)?)
        }
        BackupAction::ReplaceUsers { file } => {
            let new = serde_json::from_reader(std::io::stdin().lock());
            let new = new.context("cannot read the users from stdin")?;
            users::replace(file, new, &mut std::io::stdout().lock())?;
        }
        _ => return Ok(false),
    }
    Ok(true)
}

fn run_backup(verb: BackupAction, config: &NodeConfig, path: &Path) -> Result<()> {
    let mut out = std::io::stdout().lock();
    let json = match verb {
        BackupAction::Check { .. }
        | BackupAction::Users { .. }
        | BackupAction::ReplaceUsers { .. } => {
            unreachable!("handled before the settings are read")
        }
        BackupAction::Send { slot, dir } => {
            let dir = dir.unwrap_or_else(|| config.data_dir.join(node::disk::SNAPSHOT_DIR));
            let (file, snapshot_info) =
                backup::open_checked(&dir, identity::load(config)?.owner(), Slot(slot))
                    .inspect_err(|_| admin::request_scrub(&config.data_dir))?;
            return backup::stream(&snapshot_info, snapshot_info.bytes, file, &mut out);
        }
        BackupAction::Job => return node::backup_job::run(config, path),
        BackupAction::Log { slot } => {
            return disaster_recovery::send_log(config, Slot(slot), &mut out);
        }
        BackupAction::Survey { even_if_outvoted } => {
            if !even_if_outvoted {
                lockout::ensure_not_removed_or_diverged(&config.data_dir, &config.name)?;
            }
            serde_json::to_string(&disaster_recovery::survey(config, path)?)?
        }
        BackupAction::Merge { into, logs } => {
            serde_json::to_string(&disaster_recovery::merge(config, path, &logs, &into)?)?
        }
    };
    Ok(writeln!(out, "{json}")?)
}

fn send_history(action: HistoryAction, replaced: Option<usize>, config: &NodeConfig) -> Result<()> {
    node::os::threads::yield_to_node();
    let history = History::open(config, replaced)?;
    let mut out = std::io::stdout().lock();
    match action {
        HistoryAction::Index => {
            Ok(writeln!(out, "{}", serde_json::to_string(&history.index(config)?)?)?)
        }
        HistoryAction::Base { slot } => history.send_base(Slot(slot), &mut out),
        HistoryAction::Log { slot, cursor } => {
            let cursor = cursor.first_chunk().map(|&[segment, offset]| Cursor { segment, offset });
            history.send_log(Slot(slot), cursor, &mut out)
        }
        HistoryAction::Patch | HistoryAction::Replay { .. } => unreachable!("it reads no history"),
    }
}

fn run_in_runtime(config: &NodeConfig, node: impl Future<Output = Result<()>>) -> Result<()> {
    let log_dir = config.log_dir();
    node::disk::create_private(&log_dir)?;
    abort_on_panic(node::status::logging::start(config, &log_dir)?);
    break_rule()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .on_thread_unpark(node::consensus_thread::record_thread_wake)
        .build()
        .context("cannot start the async runtime")?;
    let local = tokio::task::LocalSet::new();
    let result = local.block_on(&runtime, node);
    if let Err(error) = &result {
        tracing::error!("{error:#}");
    }
    // Drop the panic hook and its guard, which blocks until the log file is flushed.
    drop(std::panic::take_hook());
    result
}

/// Deliberately disables the safety rule named by the `PAXOS_BROKEN` environment variable, to check
/// that the tests detect the resulting bug.
fn break_rule() -> Result<()> {
    let name = std::env::var("PAXOS_BROKEN").unwrap_or_default();
    if name.is_empty() {
        return Ok(());
    }
    #[cfg(debug_assertions)]
    if let Some(rule) = paxos::Rule::ALL.into_iter().find(|rule| format!("{rule:?}") == name) {
        paxos::break_rules(&[rule]);
        return Ok(());
    }
    #[cfg(debug_assertions)]
    if let Some(rule) = node::Rule::ALL.into_iter().find(|rule| format!("{rule:?}") == name) {
        node::break_rules(&[rule]);
        return Ok(());
    }
    bail!(
        "cannot break the rule `{name}` requested by PAXOS_BROKEN. The rules are listed in \
         node/paxos/src/rule.rs and node/src/rule.rs, and only a debug build can break them"
    )
}

/// Makes every panic abort the process. Otherwise the async runtime would catch a panic in a task,
/// and the node would keep running without that task (PITFALLS 87).
///
/// The panic hook owns the log file's guard, so that it can flush the panic message to disk.
fn abort_on_panic(guard: WorkerGuard) {
    let print = std::panic::take_hook();
    let guard = Mutex::new(Some(guard));
    std::panic::set_hook(Box::new(move |panic| {
        tracing::error!("{panic}");
        print(panic);
        // If several threads panic, this lock makes the others wait until the log file is flushed.
        let mut guard = guard.lock().expect("a panic in this hook aborts the process");
        drop(guard.take());
        std::process::abort();
    }));
}

fn print_line(text: &str) {
    // Ignore errors: they only mean that the reader closed the pipe.
    let _ = writeln!(std::io::stdout(), "{text}");
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    use config::Listen;

    use super::*;

    /// If this environment variable is set, the test process panics in the task or thread that it
    /// names.
    const PANICS_IN: &str = "PAXOS_TEST_PANICS_IN";

    /// PITFALLS 87: a panic in any kind of task or thread that a node uses must abort the process.
    /// Without the panic hook, the runtime would catch most of these panics. The test reruns itself
    /// as a child process, which panics instead of running a node. The panic message must reach the
    /// log file.
    #[test]
    fn a_panic_in_any_task_or_thread_ends_the_process() {
        if let Ok(place) = std::env::var(PANICS_IN) {
            return panic_in(&place);
        }
        for place in ["event loop task", "HTTP task", "blocking work", "thread", "event loop"] {
            let dir = tempfile::tempdir().expect("temporary directory");
            let mut child = Command::new(std::env::current_exe().expect("this test"));
            child.current_dir(&dir);
            child.args(["--exact", "tests::a_panic_in_any_task_or_thread_ends_the_process"]);
            let output = child.arg("--nocapture").env(PANICS_IN, place).output().expect("run it");
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.status.signal(), Some(6), "{place}: {} {stderr}", output.status);
            let log = std::fs::read_to_string(dir.path().join("data/trace/node.000001.log"));
            let reason = format!("a broken invariant in {place}");
            assert!(stderr.contains(&reason) && log.unwrap().contains(&reason), "{stderr}");
        }
    }

    fn panic_in(place: &str) {
        let address = "127.0.0.1:0".parse().expect("an address");
        let config = NodeConfig::new(
            "00112233445566778899aabbccddeeff",
            1,
            PathBuf::from("data"),
            Listen::new(address, address, address),
        );
        let text = format!("a broken invariant in {place}");
        let panics = move || panic!("{text}");
        let result = run_in_runtime(&config, async {
            match place {
                "event loop task" => drop(tokio::task::spawn_local(async move { panics() })),
                "HTTP task" => drop(tokio::spawn(async move { panics() })),
                "blocking work" => drop(tokio::task::spawn_blocking(panics)),
                "thread" => drop(std::thread::spawn(panics)),
                _ => panics(),
            }
            // The main task keeps running. The panic in the other task or thread must abort the
            // process before this sleep ends.
            tokio::time::sleep(Duration::from_secs(10)).await;
            Ok(())
        });
        result.expect("the panic went unnoticed");
    }
}
