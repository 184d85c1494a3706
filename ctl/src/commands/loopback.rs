//! The hidden command that implements `make ssh_up`, `ssh_show`, `ssh_down` and `ssh_clean` when
//! `HOSTS` is not set.
//!
//! It only provides the hosts ([`crate::local::loopback`]). The cluster itself is installed and
//! operated with the same commands that a user would run.

use std::fs;
use std::path::Path;
use std::process::{ExitCode, Stdio};
use std::time::{Duration, Instant};

use clap::Subcommand;
use deploy::remote::ssh::quote_path;
use deploy::status::StatusReader;
use hosts::Inventory;
use monitoring::health::{ClusterStatus, Health};
use tokio::process::Command;

use crate::cli::DEFAULT_INVENTORY;
use crate::commands::status;
use crate::error::{Error, Kind, Result, file_error, internal};
use crate::files::{check_owner, write_atomically};
use crate::job::Context;
use crate::local::loopback::{Loopback, inventory, sshd};
use crate::local::setup;

/// Prometheus needs a few seconds for its first scrapes, and an alert needs a minute to clear.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
const READ_TIMEOUT: Duration = Duration::from_secs(15);

/// Operate a local cluster through a private sshd. The cluster is tied to the current directory.
#[derive(Debug, Subcommand)]
pub enum Action {
    /// Create or start the cluster.
    Up {
        /// First of the 100 ports that a new cluster uses [default: 7500].
        #[arg(long, value_name = "PORT")]
        base_port: Option<String>,
    },
    /// Show the status.
    Show,
    /// Stop all processes and keep the data.
    Down,
    /// Stop all processes, and delete the data, the keys and the inventory.
    Clean,
}

pub async fn run(action: Action, context: &Context) -> Result<ExitCode> {
    let loopback = Loopback::find()?;
    if let Some(dir) = &loopback.copied_from {
        context.ui.say(format!(
            "ignoring the cluster in {}, because it belongs to another checkout",
            dir.display()
        ));
    }
    match action {
        Action::Up { base_port } => up(loopback, base_port.as_deref(), context).await,
        Action::Show => show(&loopback).await,
        Action::Down => down(&loopback, context).await.map(|()| ExitCode::SUCCESS),
        Action::Clean => clean(&loopback, context).await.map(|()| ExitCode::SUCCESS),
    }
}

async fn up(
    mut loopback: Loopback,
    base_port: Option<&str>,
    context: &Context,
) -> Result<ExitCode> {
    let base_port =
        base_port.map(|text| setup::parse_make_variable("BASE_PORT", text, inventory::BASE_PORTS));
    let base_port = base_port.transpose()?.map(|port| port as u16);
    loopback.create()?;
    let inventory = prepare_inventory(&loopback, base_port, context).await?;
    // In a container, /var/tmp may be on a volatile file system.
    let mut arguments =
        vec!["up", "--yes", "--allow", "volatile-storage,undo-stop", "--no-summary"];
    arguments.extend((context.global.verbose > 0).then_some("-v"));
    let code = run_paxosctl(&arguments).await?;
    if code != ExitCode::SUCCESS {
        return Ok(code);
    }
    context.ui.set_hosts(&inventory);
    let status = wait_until_monitored(&inventory, context).await?;
    context.ui.data("");
    status::show(context, &status);
    if status.verdict == Health::Healthy {
        context.ui.data(instructions(&inventory, &status, context));
    }
    Ok(status.verdict.exit_code().into())
}

/// Writes the inventory if it does not exist yet, checks its ports, and starts the sshd.
async fn prepare_inventory(
    loopback: &Loopback,
    base_port: Option<u16>,
    context: &Context,
) -> Result<Inventory> {
    let path = Path::new(DEFAULT_INVENTORY);
    let is_new = !path.exists();
    let old_text = if is_new {
        inventory::render(&loopback.dir, base_port.unwrap_or(inventory::DEFAULT_BASE_PORT))?
    } else {
        check_owner(path)?;
        config::text::read(path).map_err(file_error("read", path))?
    };
    let text = match inventory::has_prometheus() {
        true => inventory::with_monitor(&old_text),
        false => old_text.clone(),
    };
    // The inventory refers to the user's ssh key, so create the keys before parsing it.
    sshd::create_keys(&loopback.dir).await?;
    let inventory = inventory::parse(&text)?;
    if base_port.is_some_and(|port| inventory.all_hosts().all(|host| host.client_port != port)) {
        return Err(Error::usage(format!(
            "the cluster already exists and uses the ports in {DEFAULT_INVENTORY}"
        ))
        .hint("omit BASE_PORT, or first delete the cluster and its data with `make ssh_clean`"));
    }
    // Skip the port check if part of the cluster is running, because then only `up` can tell
    // whether a port is used by the cluster or by another process.
    if !loopback.has_processes() {
        check_ports(&inventory, is_new)?;
    }
    if is_new || text != old_text {
        write_atomically(path, text)?;
    }
    let port = inventory.hosts[0].ssh.port.ok_or_else(|| {
        Error::usage(format!("{DEFAULT_INVENTORY} does not specify a port for the sshd"))
            .hint("add a line `port = NUMBER` under [defaults.ssh]")
    })?;
    if sshd::start(&loopback.dir, port).await? {
        context
            .ui
            .say(format!("started a private sshd on port {port}, in {}", loopback.dir.display()));
    }
    Ok(inventory)
}

fn check_ports(inventory: &Inventory, is_new: bool) -> Result<()> {
    let taken = inventory::taken_ports(inventory);
    if taken.is_empty() {
        return Ok(());
    }
    let error = taken.into_iter().fold(Error::usage("some ports are in use"), Error::because);
    let free = inventory::free_base_port().map_or("PORT".to_owned(), |port| port.to_string());
    Err(error.hint(if is_new {
        format!("choose other ports: `make ssh_up BASE_PORT={free}`")
    } else {
        format!(
            "stop the processes that use them, or delete this cluster and its data and choose \
             other ports: `make ssh_clean ssh_up BASE_PORT={free}`"
        )
    }))
}

/// Waits until the cluster is healthy and the monitor has scraped all hosts. Returns the last status,
/// even after a timeout.
async fn wait_until_monitored(inventory: &Inventory, context: &Context) -> Result<ClusterStatus> {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    let with_ssh = true;
    let reader = StatusReader::new(inventory, with_ssh).await;
    loop {
        let status = reader.read(READ_TIMEOUT).await;
        if context.interrupt.is_requested() {
            return Err(Error::new(Kind::Interrupted, "stopped by Ctrl-C"));
        }
        let monitor = status.services.monitor().and_then(|monitor| monitor.status());
        let is_scraping_all = monitor.is_none_or(|monitor| monitor.down_target_count == 0);
        if (status.verdict == Health::Healthy && is_scraping_all) || Instant::now() >= deadline {
            return Ok(status);
        }
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
}

/// Returns the text shown after `make ssh_up`: the cluster's addresses, and commands to try.
fn instructions(inventory: &Inventory, status: &ClusterStatus, context: &Context) -> String {
    let node = &inventory.hosts[0];
    let clients = inventory.gateways().next().unwrap_or(node).client_endpoint();
    let mut lines =
        vec![format!("\nRedis clients: {clients}   status page: http://{}", node.http_endpoint())];
    if !inventory::has_prometheus() {
        let install = "`sudo .ci/install prometheus && make ssh_up`";
        lines.push(format!("no monitor, because it needs Prometheus: {install}"));
    }
    if let Some(leader) = status.leader.as_ref().and_then(|leader| inventory.host(&leader.name)) {
        let paxosctl = &context.ui.paxosctl;
        let binaries = std::env::current_exe().unwrap_or_default().with_file_name("");
        lines.extend([
            format!(
                "Write a key, then kill the leader {}. Its host restarts it automatically:",
                leader.name
            ),
            format!("  export PATH={}:\"$PATH\"", quote_path(binaries.components().as_path())),
            format!("  {paxosctl} call SET greeting hello"),
            format!("  pkill -9 -f '^{}/releases/'", leader.deploy_dir.display()),
            format!("  {paxosctl} call GET greeting"),
            format!("  {paxosctl} status"),
        ]);
    }
    lines.push("`make ssh_down` stops everything and keeps the data.".to_owned());
    lines.join("\n")
}

async fn show(loopback: &Loopback) -> Result<ExitCode> {
    if loopback.copied_from.is_some() || !Path::new(DEFAULT_INVENTORY).exists() {
        return Err(Error::usage("this checkout has no cluster yet")
            .hint("`make ssh_up` creates one on this machine"));
    }
    if !sshd::is_running(&loopback.dir) {
        return Err(Error::usage("the sshd of this cluster is stopped")
            .hint("`make ssh_up` starts the sshd and the cluster"));
    }
    run_paxosctl(&["status", "-o", "wide"]).await
}

async fn down(loopback: &Loopback, context: &Context) -> Result<()> {
    if !loopback.exists() {
        context.ui.data("this checkout has no cluster, so nothing was stopped");
        return Ok(());
    }
    if sshd::is_running(&loopback.dir) && loopback.copied_from.is_none() {
        // Capture the output instead of printing it, because the commands that it suggests need the
        // sshd, which is about to stop.
        let mut command = paxosctl_command(&["stop", "--all", "--yes"])?;
        let output = command.output().await.map_err(internal("run `paxosctl stop`"))?;
        if !output.status.success() {
            let log = loopback.dir.join("stop.log");
            // Ignore errors: a full disk must not prevent the shutdown.
            let _ = fs::write(&log, [output.stdout, output.stderr].concat());
            context.ui.warn(format!(
                "`paxosctl stop` failed (see {}); stopping the processes with signals",
                log.display()
            ));
        }
    }
    loopback.stop_processes().await?;
    context.ui.data(
        "the cluster and its sshd are stopped; `make ssh_up` restarts them with the existing data, \
         and `make ssh_clean` deletes it",
    );
    Ok(())
}

async fn clean(loopback: &Loopback, context: &Context) -> Result<()> {
    let had_cluster = loopback.exists();
    loopback.stop_processes().await?;
    loopback.delete()?;
    if had_cluster {
        let dir = loopback.dir.display();
        context.ui.data(format!("deleted the cluster in {dir} and its inventory"));
    }
    Ok(())
}

/// Returns a command that runs this binary against the loopback cluster, even if `PAXOS_INVENTORY`
/// points elsewhere. That environment variable stays set, so that hints in the output include `-i`.
fn paxosctl_command(arguments: &[&str]) -> Result<Command> {
    let mut command = Command::new(std::env::current_exe().map_err(internal("find paxosctl"))?);
    if std::env::var_os("PAXOS_INVENTORY").is_some() {
        command.args(["-i", DEFAULT_INVENTORY]);
    }
    command.args(arguments).stdin(Stdio::null());
    Ok(command)
}

/// Runs a `paxosctl` subcommand, passing its output through to the terminal, and returns
/// its exit code.
async fn run_paxosctl(arguments: &[&str]) -> Result<ExitCode> {
    let status = paxosctl_command(arguments)?.status().await.map_err(internal("run paxosctl"))?;
    Ok(status.code().map_or(ExitCode::FAILURE, |code| ExitCode::from(code as u8)))
}
