//! `paxosctl monitor`: opens the monitoring pages, tests alerts, and writes the configuration for the
//! operator's own Prometheus and Grafana.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use api::alertmanager::Alertmanager;
use api::service::{ComponentSettings, ScrapeTarget};
use api::status::{self, Configuration, NodeStatus};
use deploy::discovery::cluster_state;
use deploy::remote::fleet::Fleet;
use deploy::remote::route::{Port, Routes};
use deploy::remote::ssh::resolve_alias;
use deploy::role::settings::scrape_target;
use deploy::status::StatusReader;
use hosts::{Inventory, SshAddress};
use monitoring::monitor;

use crate::cluster;
use crate::error::file_error;
use crate::error::{Error, Result};
use crate::files;
use crate::job::Context;

mod component;
mod owner;
mod page;
mod test_alert;

use owner::Owner;

pub(super) const DIR: &str = ".monitor";
/// An empty marker file that `render --private` creates, so that the target list keeps using
/// private addresses when a later membership change rewrites it.
const PRIVATE_MARKER: &str = "private-addresses";

/// Open the status page, test alerts, or render rules.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    action: Action,
    /// Directory for the files that `render` writes.
    #[arg(long, global = true, value_name = "DIR", default_value = DIR)]
    dir: PathBuf,
    /// The Prometheus port in the Grafana data source that `render` writes.
    #[arg(long, global = true, value_name = "PORT", env = "PAXOS_PROMETHEUS_PORT")]
    #[arg(default_value_t = 9090)]
    prometheus_port: u16,
    /// The Grafana port in the configuration that `render` writes.
    #[arg(long, global = true, value_name = "PORT", env = "PAXOS_GRAFANA_PORT")]
    #[arg(default_value_t = 3000)]
    grafana_port: u16,
    /// Make the rendered configuration send alerts to this Alertmanager, such as `http://127.0.0.1:9093`. Separate multiple URLs
    /// with commas. The setting is saved in the directory until you pass other URLs or `none`.
    #[arg(long, global = true, value_name = "URL", value_parser = parse_alertmanagers)]
    alertmanager: Option<Alertmanagers>,
}

#[derive(Clone, Debug)]
struct Alertmanagers(Vec<Alertmanager>);

fn parse_alertmanagers(text: &str) -> Result<Alertmanagers, String> {
    if text == "none" {
        return Ok(Alertmanagers(Vec::new()));
    }
    text.split(',').map(str::parse).collect::<Result<_, String>>().map(Alertmanagers)
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Write the configuration for your own Prometheus, Alertmanager and Grafana: scrape targets,
    /// alert rules, inhibition rules and dashboards.
    Render {
        /// Use the nodes' `advertise` addresses, for a Prometheus in the hosts' private network
        /// [default: the addresses at which this machine reaches them].
        #[arg(long)]
        private: bool,
    },
    /// Print the address of the status page. If this machine cannot read the page directly, open an
    /// ssh tunnel to a running node until Ctrl-C.
    Page {
        /// Instead, open a tunnel to this service on the `[monitoring.host]` until Ctrl-C.
        #[arg(value_parser = ["grafana", "prometheus", "alertmanager"])]
        program: Option<String>,
    },
    /// Send a critical test alert from the `[monitoring.host]`, and report whether it was
    /// delivered.
    ///
    /// Exit code 0 means that the alert was delivered or forwarded to every receiver. Mail servers
    /// and other Alertmanagers do not confirm delivery. Exit code 4 means that a delivery failed,
    /// or that no receiver is configured.
    TestAlert {
        /// Maximum time to wait for the alert to be delivered or forwarded.
        #[arg(long, value_name = "TIME", default_value = "60s", value_parser = crate::cli::duration)]
        within: Duration,
    },
}

pub async fn run(args: Args, context: &Context) -> Result<()> {
    let dir =
        std::path::absolute(&args.dir).map_err(file_error("find the directory", &args.dir))?;
    match &args.action {
        Action::Render { .. } => {
            let inventory = cluster::load_inventory(context)?;
            create_dir(&dir)?;
            let with_ssh = true;
            let reader = StatusReader::new(&inventory, with_ssh).await;
            let readings = reader.samples().await.into_iter().flat_map(|sample| sample.outcome);
            let statuses = Vec::from_iter(readings.map(|reading| reading.status));
            write_files(&reader.inventory(), &statuses, &args, &dir, context).await?;
        }
        Action::TestAlert { within } => test_alert::run(context, *within).await?,
        Action::Page { program: Some(program) } => {
            component::open(context, &cluster::load_inventory_quietly(context)?, program).await?;
        }
        Action::Page { program: None } => {
            let inventory = cluster::load_inventory_quietly(context)?;
            page::open_status_page(context, &inventory).await?;
        }
    }
    Ok(())
}

fn create_dir(dir: &Path) -> Result<()> {
    // Prometheus and Grafana would interpret these characters as patterns, variables or comments,
    // and read the wrong directories.
    if let Some(special) =
        dir.to_string_lossy().chars().find(|c| "*?[\\$%#;\"'`".contains(*c) || c.is_control())
    {
        return Err(Error::usage(format!("cannot use the directory {}", dir.display()))
            .because(format!("its path contains {special:?}"))
            .hint("choose another directory with `--dir`"));
    }
    files::create_writable_dir(dir)
}

fn component_settings(inventory: &Inventory, args: &Args) -> ComponentSettings {
    ComponentSettings {
        prometheus: ([127, 0, 0, 1], args.prometheus_port).into(),
        grafana: ([127, 0, 0, 1], args.grafana_port).into(),
        scrape_interval: inventory.monitoring.scrape_interval,
    }
}

/// Writes the Prometheus and Grafana configuration, unless `dir` belongs to another cluster with
/// the same name.
async fn write_files(
    inventory: &Inventory,
    statuses: &[NodeStatus],
    args: &Args,
    dir: &Path,
    context: &Context,
) -> Result<()> {
    let owner = owner(inventory, statuses.iter());
    owner.reject_foreign_list(dir)?;

    // Write the marker first, because it determines which addresses go into the files.
    mark_private(dir, matches!(args.action, Action::Render { private: true }))?;
    let members = status::newest_configuration(statuses.iter());
    let nodes = scrape_targets(inventory, members, &routes_for(dir, inventory).await);

    let settings = component_settings(inventory, args);
    let mut files = Vec::from_iter(owner.uuid_file());
    files.extend(monitor::render(dir, &settings, &inventory.cluster.name, &nodes));
    files.push(gateways_file(dir, inventory).await);
    files.extend(args.alertmanager.as_ref().map(|named| monitor::alertmanagers_file(&named.0)));
    monitor::write(dir, &files).map_err(files::dir_error(dir))?;
    context.ui.say(format!("wrote {} files to {}", files.len(), dir.display()));
    let config = dir.join(monitor::PROMETHEUS_CONFIG);
    context.ui.hint(format!(
        "to run Prometheus on this machine:\n  prometheus --config.file='{}' --storage.tsdb.path='{}' \
         --web.listen-address={} '{}'",
        config.display(),
        config.with_file_name("data").display(),
        settings.prometheus,
        monitor::NO_CORS_OPTION
    ));
    Ok(())
}

/// Returns the cluster's name, uuid and hosts, for checking whether it owns an existing Prometheus
/// target list.
fn owner<'a>(inventory: &Inventory, statuses: impl Iterator<Item = &'a NodeStatus>) -> Owner<'_> {
    let uuid = cluster_state::cluster_uuid(statuses);
    Owner {
        name: &inventory.cluster.name,
        uuid,
        hosts: scrape_targets(inventory, None, &Routes::advertised(Port::Http)),
    }
}

/// Creates or removes the marker file that records `--private`.
fn mark_private(dir: &Path, is_private: bool) -> Result<()> {
    let marker = dir.join(PRIVATE_MARKER);
    match (is_private, marker.exists()) {
        (true, false) => files::write_atomically(&marker, ""),
        (false, true) => std::fs::remove_file(&marker).map_err(file_error("remove", &marker)),
        _ => Ok(()),
    }
}

/// Returns the node addresses for the Prometheus configured in `dir`: the advertised ones after
/// `--private`, otherwise those reachable from this machine.
async fn routes_for(dir: &Path, inventory: &Inventory) -> Routes {
    match dir.join(PRIVATE_MARKER).exists() {
        true => Routes::advertised(Port::Http),
        false => Routes::find(inventory, Port::Http).await,
    }
}

/// Returns a Prometheus scrape target for each inventory host that is a cluster member, or for
/// every host if `members` is `None`. Members that are not in the inventory are omitted, because a
/// host must not control which addresses this machine connects to.
fn scrape_targets(
    inventory: &Inventory,
    members: Option<&Configuration>,
    routes: &Routes,
) -> Vec<ScrapeTarget> {
    let of_host = |host: &hosts::Host| scrape_target(host, routes.to(host));
    let is_member = |host: &&hosts::Host| members.is_none_or(|it| it.member(host.id).is_some());
    inventory.hosts.iter().filter(is_member).map(of_host).collect()
}

/// Returns the gateway target list for the Prometheus configured in `dir`.
async fn gateways_file(dir: &Path, inventory: &Inventory) -> monitor::File {
    let is_private = dir.join(PRIVATE_MARKER).exists();
    let mut targets = Vec::new();
    for host in inventory.gateways() {
        let address = if is_private {
            host.advertise.clone()
        } else {
            // Prometheus does not read the ssh configuration.
            let ssh = SshAddress { user: None, address: &host.address, port: None };
            match resolve_alias(ssh).await {
                Some(name) if name != host.advertise => ip_address_of(&name).await.unwrap_or(name),
                Some(name) => name,
                None => host.address.clone(),
            }
        };
        targets.push(scrape_target(host, hosts::endpoint(&address, host.http_port)));
    }
    monitor::gateways_file(&inventory.cluster.name, &targets)
}

/// Resolves a name that is not in the inventory, because a gateway rejects requests that use it.
async fn ip_address_of(name: &str) -> Option<String> {
    let addresses = tokio::net::lookup_host((name, 0)).await.ok()?;
    Some(addresses.min_by_key(SocketAddr::is_ipv6)?.ip().to_string())
}

/// Updates the target lists that `monitor render` has written for this cluster to the default
/// directory. Every command that can change the members or their addresses calls this function.
pub(super) async fn update_scrape_targets(inventory: &Inventory, fleet: &Fleet, context: &Context) {
    let directory = Path::new(DIR);
    let list_path = monitor::targets_file(&inventory.cluster.name, &[]).path;
    if context.global.dry_run || !directory.join(list_path).exists() {
        return;
    }
    let cluster = cluster_state::read(fleet).await;
    let Some(members) = cluster.configuration() else { return };
    let owner = owner(inventory, cluster.statuses());
    if !owner.has_target_list_in(directory) {
        return;
    }
    let targets = scrape_targets(inventory, Some(members), &routes_for(directory, inventory).await);
    let node_list = monitor::targets_file(&inventory.cluster.name, &targets);
    let gateway_list = gateways_file(directory, inventory).await;
    let write_lists = || -> io::Result<bool> {
        if let Some(uuid_file) = owner.uuid_file() {
            replace_file(directory, &uuid_file)?;
        }
        replace_file(directory, &gateway_list)?;
        replace_file(directory, &node_list)
    };
    let have_nodes_changed = write_lists();
    match have_nodes_changed {
        Ok(false) => {}
        Ok(true) => {
            let names: Vec<&str> = targets.iter().map(|target| target.node.as_str()).collect();
            context.ui.say(format!("Prometheus now monitors {}", names.join(", ")));
        }
        Err(error) => context.ui.warn(format!(
            "Prometheus still monitors the previous members, because its target list in {} \
                 cannot be written: {error}. Run `paxosctl monitor render` as the owner of this \
                 directory",
            directory.display()
        )),
    }
}

/// Creates or replaces a file. Returns false if it was up to date.
fn replace_file(directory: &Path, file: &monitor::File) -> io::Result<bool> {
    if std::fs::read_to_string(directory.join(&file.path)).is_ok_and(|text| text == file.text) {
        return Ok(false);
    }
    monitor::write(directory, std::slice::from_ref(file)).map(|()| true)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn member_outside_the_inventory_is_not_scraped() {
        let text = "schema = 1\n[cluster]\nname = \"demo\"\n[[host]]\nname = \"n1\"\nid = 1\n\
                    address = \"10.0.0.1\"\n";
        let inventory = hosts::parse(text, "demo.toml", Path::new("/")).unwrap();
        let member = |id| status::Member {
            id,
            name: format!("n{id}"),
            role: status::MemberRole::Voter,
            peer: String::new(),
            client: String::new(),
            http: "127.0.0.1:22".to_owned(),
        };
        let members = Configuration { members: vec![member(1), member(2)], ..Default::default() };
        let targets = scrape_targets(&inventory, Some(&members), &Routes::advertised(Port::Http));
        assert_eq!(targets.iter().map(|it| &*it.address).collect::<Vec<_>>(), ["10.0.0.1:7381"]);
    }

    #[test]
    fn target_list_is_replaced_only_if_it_differs() {
        let directory = tempfile::tempdir().unwrap();
        let file = monitor::targets_file("demo", &[]);
        let list = directory.path().join(&file.path);
        fs::create_dir_all(list.parent().unwrap()).unwrap();
        fs::write(&list, "old").unwrap();
        assert!(replace_file(directory.path(), &file).unwrap());
        assert!(!replace_file(directory.path(), &file).unwrap());
        assert_eq!(fs::read_to_string(&list).unwrap(), file.text);
    }
}
