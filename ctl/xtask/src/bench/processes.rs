//! Starts the processes that run alongside the nodes: gateways and other servers.

use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use deploy::poll::Poll;
use redis_client::Connection;
use serde_json::json;
use workload::speed::{self, ensure_success};

use ctl::error::{Error, Kind, Result};
use ctl::error::{file_error, internal};
use ctl::files;
use ctl::local::setup::check_ports;
use ctl::local::{ChildProcess, last_lines, spawn_child};

pub(super) const START_TIMEOUT: Duration = Duration::from_secs(60);
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Sets up a gateway the way `paxosctl up` does, and returns the command that runs it. Its HTTP
/// port is the `listen` port minus one. The settings are hard-coded TOML so that an older
/// `--baseline` binary can also read them.
pub(super) fn installed_gateway(
    node: &Path,
    listen: SocketAddr,
    socket: Option<&str>,
    leader: &str,
    ca: &str,
    dir: &Path,
) -> Result<Command> {
    let http = SocketAddr::new(listen.ip(), listen.port() - 1);
    check_ports(&[http])?;
    let dir = std::path::absolute(dir.join("gateway")).map_err(file_error("find", dir))?;
    files::create_writable_dir(&dir)?;
    let mut text = format!(
        "cluster = 'bench'\nname = 'gateway'\ndata_dir = {}\nhttp = '{http}'\n[companion.gateway]\n\
         listen = '{listen}'\nhold = {{ secs = 15, nanos = 0 }}\nmemory_bytes = 1073741824\n",
        json!(dir)
    );
    if let Some(socket) = socket {
        text += &format!("socket = {}\n", json!(socket));
    }
    let settings = dir.join("node.toml");
    files::write_atomically(&settings, text)?;
    let access = format!("seeds = ['{leader}']\nhas_tls = true\nca = {}\n", json!(ca));
    files::write_atomically(&dir.join(config::ACCESS_FILE), access)?;
    let command = || {
        let mut command = Command::new(node);
        command.arg("--config").arg(&settings);
        command
    };
    let output = command().arg("format").output().map_err(file_error("run", node))?;
    if !output.status.success() {
        let error = Error::usage(format!("{} cannot run as a gateway", node.display()));
        return Err(error.because(String::from_utf8_lossy(&output.stderr)));
    }
    Ok(command())
}

pub(crate) fn paxosctl_gateway(paxosctl: &Path, listen: SocketAddr, leader: &str) -> Command {
    let mut command = Command::new(paxosctl);
    command.args(["gateway", leader, "--listen", &listen.to_string()]);
    command
}

/// Starts a gateway, and waits until it replies on `listen`.
pub(crate) async fn start_proxy(
    command: Command,
    listen: SocketAddr,
    dir: &Path,
) -> Result<ChildProcess> {
    check_ports(&[listen])?;
    let log = dir.join("proxy.log");
    let proxy = start_process(command, &log)?;
    let ping = async || {
        let mut connection = Connection::open(&listen.to_string(), REQUEST_TIMEOUT).await?;
        ensure_success(connection.call(&[b"PING"]).await?)
    };
    until_ready("the proxy", &log, ping).await?;
    Ok(proxy)
}

pub(super) fn start_process(mut command: Command, log: &Path) -> Result<ChildProcess> {
    let out = File::create(log).and_then(|out| Ok((out.try_clone()?, out)));
    let (out, err) = out.map_err(file_error("open the log", log))?;
    command.stdin(Stdio::null()).stdout(out).stderr(err);
    let description = format!("start {}", command.get_program().display());
    spawn_child(command).map_err(internal(&description))
}

pub(super) async fn until_ready<T>(
    name: &str,
    log: &Path,
    probe: impl AsyncFn() -> speed::Result<T>,
) -> Result<T> {
    let poll = Poll::within(START_TIMEOUT, Duration::from_millis(50));
    loop {
        match probe().await {
            Ok(response) => return Ok(response),
            Err(_) if poll.next_try().await => {}
            Err(cause) => {
                let description = format!("{name} is not ready after {START_TIMEOUT:?}");
                let error = Error::new(Kind::Unavailable, description).because(cause);
                return Err(error.because(last_lines(log, 5)));
            }
        }
    }
}
