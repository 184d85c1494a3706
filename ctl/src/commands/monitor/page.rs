//! Tells the operator how to open the status page from this machine.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::time::Duration;

use deploy::remote::fleet::in_parallel;
use deploy::remote::route::{Port, Routes};
use deploy::role::report::{self, Report};
use deploy::role::settings::monitor_settings;
use hosts::{Host, Inventory};
use monitoring::http;

use crate::error::internal;
use crate::error::{Error, Kind, Result};
use crate::job::Context;

/// The first local port to try for the tunnel. `paxosctl run` uses ports starting at 7379.
const TUNNEL_PORT: u16 = 17_381;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Whether this machine can open a node's status page, ordered from best to worst.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Access {
    Allowed,
    /// The node rejected this machine. Holds this machine's IP address as the node sees it, which
    /// this machine cannot determine by itself behind NAT.
    Forbidden(IpAddr),
    NoResponse,
}

/// Probes the status pages of `hosts`, and prints how to open the most accessible one.
pub async fn show(context: &Context, inventory: &Inventory, hosts: &[&Host]) {
    let routes = Routes::find(inventory, Port::Http).await;
    let probe = async |host: &Host| {
        let address = routes.to(host);
        (probe_access(&address).await, format!("http://{address}/"))
    };
    let probes = in_parallel(hosts.to_vec(), hosts.len(), probe).await;
    let best = probes.iter().zip(hosts).min_by_key(|((access, _), _)| access);
    let Some(((access, page), host)) = best else { return };
    if *access == Access::Allowed {
        return context.ui.say(format!("status page: {page}"));
    }
    let local = free_local_address();
    context.ui.say(format!("status page: http://{local}/ while this tunnel is open:"));
    context.ui.say(format!(
        "  {}",
        deploy::remote::tunnel::command(host, local, (host.listen, host.http_port).into())
    ));
    if let Access::Forbidden(local_ip) = access {
        let mut scrape_from = inventory.security.scrape_from.clone();
        scrape_from.retain(|it| inventory.monitor_host().is_none_or(|host| host.advertise != *it));
        scrape_from.push(local_ip.to_string());
        context.ui.hint(format!(
            "to open {page} without a tunnel, add this line under [security] in the inventory and \
             run `paxosctl up`. No node is restarted:\n  scrape_from = {scrape_from:?}"
        ));
    }
}

/// Forwards a local port to one of the services on the monitor until Ctrl-C.
pub async fn run_tunnel(context: &Context, inventory: &Inventory, service: &str) -> Result<()> {
    let summary = format!("cannot open {service}");
    let Some((host, monitor)) = inventory.monitor_host().and_then(|it| Some((it, it.monitor()?)))
    else {
        return Err(Error::usage(summary)
            .because("the inventory has no [monitoring.host]")
            .hint("`paxosctl monitor up` runs Prometheus and Grafana on this machine"));
    };
    let report =
        report::read_through_ssh(&report::connect(inventory, host).await?.members[0]).await?;
    if !matches!(report, Report::Running(status) if status.components.iter().any(|it| it == service))
    {
        let error = Error::new(Kind::Remote, summary)
            .on(&*host.name)
            .because("it is not running on this host");
        return Err(error.hint("`paxosctl status` shows the reason"));
    }
    let commands =
        monitoring::monitor::commands(&host.data_dir, &monitor_settings(inventory, host, monitor));
    let command = commands.iter().find(|it| it.name == service).expect("clap validated the name");
    let local = free_local_address();
    let url = command.url.replace(&command.listen.to_string(), &local.to_string());
    context.ui.say(format!("{service}: {url} while this tunnel is open; Ctrl-C closes it"));
    let tunnel = format!("exec {}", deploy::remote::tunnel::command(host, local, command.listen));
    let mut ssh = tokio::process::Command::new("sh");
    let status = ssh.args(["-c", &tunnel]).kill_on_drop(true).status().await;
    let status = status.map_err(internal("run ssh"))?;
    Err(Error::new(Kind::Ssh, "the tunnel was closed").on(&*host.name).because(status))
}

/// Probes a node's status endpoint. The body of a 403 response starts with this machine's IP
/// address.
async fn probe_access(address: &str) -> Access {
    match http::get(address, "/status", RESPONSE_TIMEOUT).await {
        Ok(response) if response.code == 403 => {
            let first_word = response.text.split(' ').next().unwrap_or_default();
            first_word.parse().map_or(Access::NoResponse, Access::Forbidden)
        }
        Ok(response) if response.code == 200 => Access::Allowed,
        _ => Access::NoResponse,
    }
}

fn free_local_address() -> SocketAddr {
    let address = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let is_free = |port: &u16| TcpListener::bind(address(*port)).is_ok();
    address((TUNNEL_PORT..TUNNEL_PORT + 100).find(is_free).unwrap_or(TUNNEL_PORT))
}
