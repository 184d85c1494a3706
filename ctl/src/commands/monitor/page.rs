//! Makes the status page accessible from this machine.

use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::time::Duration;

use deploy::discovery::cluster_state;
use deploy::remote::fleet::in_parallel;
use deploy::remote::route::{Port, Routes};
use hosts::{Host, Inventory};
use monitoring::http;

use crate::cluster;
use crate::error::internal;
use crate::error::{Error, Kind, Result};
use crate::job::Context;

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

/// Prints the address of a node's status page. If no node lets this machine read it, forwards a
/// local port to a running node until Ctrl-C.
pub async fn open_status_page(context: &Context, inventory: &Inventory) -> Result<()> {
    let hosts = cluster::select(context, inventory)?;
    let routes = Routes::find(inventory, Port::Http).await;
    let probe = async |host: &Host| {
        let address = routes.to(host);
        (probe_access(&address).await, format!("http://{address}/"))
    };
    let probes = in_parallel(hosts.clone(), hosts.len(), probe).await;
    let best = probes.into_iter().min_by(|one, other| one.0.cmp(&other.0));
    if let Some((Access::Allowed, page)) = &best {
        context.ui.say(format!("status page: {page}"));
        return Ok(());
    }
    let host = find_running_node(context, inventory, &hosts).await?;
    let local = free_local_address()?;
    announce(context, "status page", &format!("http://{local}/"));
    if let Some((Access::Forbidden(local_ip), page)) = best {
        context.ui.hint(scrape_from_hint(inventory, &page, local_ip));
    }
    forward(&host, local, (host.listen, host.http_port).into()).await
}

/// Returns the first of `hosts` that is reachable over ssh and whose node responds. Prefers a node
/// that has a leader, because a node that is cut off knows little about the cluster.
async fn find_running_node(
    context: &Context,
    inventory: &Inventory,
    hosts: &[&Host],
) -> Result<Host> {
    let cluster = cluster_state::read(&cluster::connect(context, inventory, hosts).await).await;
    let running = cluster.hosts.iter().filter_map(|(it, report)| Some((it, report.status()?)));
    if let Some((member, _)) = running.min_by_key(|(_, status)| status.leader.is_none()) {
        return Ok(Host::clone(&member.host));
    }
    if cluster.hosts.is_empty() {
        Error::merge(cluster.unreachable)?;
    }
    Err(Error::new(Kind::Unavailable, "cannot open the status page")
        .because("no node responds on the hosts that are reachable over ssh")
        .hint("`paxosctl status` shows the reason"))
}

/// Says how to let this machine, which the nodes see as `local_ip`, read `page` directly.
fn scrape_from_hint(inventory: &Inventory, page: &str, local_ip: IpAddr) -> String {
    let mut scrape_from = inventory.security.scrape_from.clone();
    scrape_from.retain(|it| inventory.monitor_host().is_none_or(|host| host.advertise != *it));
    scrape_from.push(local_ip.to_string());
    format!(
        "to open {page} without a tunnel, add this line under [security] in the inventory and run \
         `paxosctl up`. No node is restarted:\n  scrape_from = {scrape_from:?}"
    )
}

pub(super) fn announce(context: &Context, name: &str, url: &str) {
    context.ui.say(format!("{name}: {url} while this tunnel is open; Ctrl-C closes it"));
}

/// Forwards `local`, an address or the path of a Unix socket, to the address `remote` on the host.
/// Returns only if ssh exits.
pub(super) async fn forward(host: &Host, local: impl Display, remote: SocketAddr) -> Result<()> {
    let tunnel = format!("exec {}", deploy::remote::tunnel::command(host, local, remote));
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

/// Returns an address that the kernel has chosen, so that it is none that another program expects.
pub(super) fn free_local_address() -> Result<SocketAddr> {
    let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|it| it.local_addr());
    address.map_err(internal("open a local port"))
}
