//! Makes Prometheus, Grafana or Alertmanager on the monitor accessible from this machine.
//!
//! The operator never sees the monitor's password. It is read over ssh, and a local proxy adds it to
//! each request. The ssh tunnel ends in a private Unix socket, so no other process can receive it.

use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;

use deploy::protocol::Exec;
use deploy::remote::fleet::Member;
use deploy::remote::ssh::quote;
use deploy::role::report::{self, Report};
use deploy::role::settings::monitor_settings;
use hosts::Inventory;
use monitoring::http::proxy;
use monitoring::monitor::password::{self, Password};
use tokio::net::TcpListener;

use super::page::{announce, forward, free_local_address};
use crate::error::{Error, Kind, Result, internal};
use crate::job::Context;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Serves the component `name` on a local port until Ctrl-C.
pub(super) async fn open(context: &Context, inventory: &Inventory, name: &str) -> Result<()> {
    let summary = format!("cannot open {name}");
    let Some((host, monitor)) = inventory.monitor_host().and_then(|it| Some((it, it.monitor()?)))
    else {
        return Err(Error::usage(summary)
            .because("the inventory has no [monitoring.host]")
            .hint("add this table, and run `paxosctl up`"));
    };
    let fleet = report::connect(inventory, host).await?;
    let member = &fleet.members[0];
    let is_listed = |names: &[String]| names.iter().any(|it| it == name);
    let authorization = match report::read_through_ssh(member).await? {
        Report::Running(status) if is_listed(&status.protected_components) => {
            Some(read_password(member).await?.authorization())
        }
        Report::Running(status) if is_listed(&status.components) => None,
        _ => {
            return Err(Error::new(Kind::Remote, summary)
                .on(&*host.name)
                .because("it is not running on this host")
                .hint("`paxosctl status` shows the reason"));
        }
    };
    drop(fleet);
    let commands =
        monitoring::monitor::commands(&host.data_dir, &monitor_settings(inventory, host, monitor));
    let command = commands.iter().find(|it| it.name == name).expect("clap validated the name");

    // The path of a socket is limited to 107 bytes, which TMPDIR could exceed.
    let directory = tempfile::Builder::new()
        .permissions(PermissionsExt::from_mode(0o700))
        .tempdir_in("/tmp")
        .map_err(internal("create a temporary directory"))?;
    let socket = directory.path().join("tunnel");
    let local = free_local_address()?;
    let listener = TcpListener::bind(local).await.map_err(internal("open a local port"))?;
    announce(context, name, &command.url.replace(&command.listen.to_string(), &local.to_string()));
    let script = match name {
        "alertmanager" => Some("generate-ui.sh; or use `amtool` there"),
        "prometheus" => Some("install-ui.sh"),
        _ => None,
    };
    if let Some(script) = script {
        context.ui.hint(format!(
            "if the page is only a placeholder, the monitor's package has no web interface. On \
             Debian, add one with the package's {script}"
        ));
    }
    tokio::select! {
        result = forward(host, socket.display(), command.listen) => result,
        result = serve(listener, local, socket.clone(), authorization) => result,
    }
}

async fn read_password(member: &Member) -> Result<Password> {
    let path = member.host.data_dir.join(password::FILE).display().to_string();
    let read = Exec { line: format!("cat {}", quote(&path)), as_node: true, seconds: 30 };
    let output = member.call("read the monitor's password", read).await?;
    Password::parse(&output.stdout).ok_or_else(|| {
        let name = &member.host.name;
        Error::new(Kind::Remote, "cannot read the monitor's password")
            .on(&**name)
            .because(format!("{path} is missing or corrupt"))
            .hint(format!("`paxosctl restart -n {name}` generates a new one"))
    })
}

async fn serve(
    listener: TcpListener,
    local: SocketAddr,
    socket: PathBuf,
    authorization: Option<String>,
) -> Result<()> {
    // Clients wait in the listener's backlog until ssh has logged in.
    while !socket.exists() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    loop {
        let (client, from) = listener.accept().await.map_err(internal("accept a connection"))?;
        let (socket, authorization) = (socket.clone(), authorization.clone());
        let is_trusted = is_own_connection(from, local);
        tokio::spawn(async move {
            proxy::serve(client, is_trusted, &socket, authorization.as_deref()).await
        });
    }
}

/// Returns whether this account or root has opened the local connection from `from` to `to`.
fn is_own_connection(from: SocketAddr, to: SocketAddr) -> bool {
    let canonical = |it: SocketAddr| SocketAddr::new(it.ip().to_canonical(), it.port());
    let tables = [procfs::net::tcp, procfs::net::tcp6];
    tables.into_iter().flat_map(|read| read().unwrap_or_default()).any(|socket| {
        (canonical(socket.local_address), canonical(socket.remote_address)) == (from, to)
            // A socket that its process has closed has no inode, and appears to belong to root.
            && socket.inode != 0
            && [0, rustix::process::geteuid().as_raw()].contains(&socket.uid)
    })
}
