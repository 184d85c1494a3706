//! `paxosctl monitor`: starts Prometheus and Grafana, which keep running after this command exits.

use std::collections::BTreeSet;
use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use api::alertmanager::Alertmanager;
use api::messages::message;
use api::service::{ComponentSettings, ScrapeTarget};
use api::status::{self, Configuration, NodeStatus};
use deploy::discovery::cluster_state;
use deploy::poll::Poll;
use deploy::remote::fleet::Fleet;
use deploy::remote::route::{Port, Routes};
use deploy::remote::ssh::resolve_alias;
use deploy::role::settings::scrape_target;
use hosts::{Inventory, SshAddress};
use monitoring::http;
use monitoring::monitor::{self, CommandLine, State, grafana};
use monitoring::sample::Failure;

use crate::cluster;
use crate::commands::status::StatusReader;
use crate::error::file_error;
use crate::error::{Error, Kind, Result};
use crate::files;
use crate::job::Context;
use crate::local::{last_lines, ports};

mod owner;
mod page;
mod process;
mod test_alert;

use owner::Owner;
use process::DetachedProcess;

pub(super) const DIR: &str = ".monitor";
/// An empty marker file that `render --private` creates, so that the target list keeps using
/// private addresses when a later membership change rewrites it.
const PRIVATE_MARKER: &str = "private-addresses";
/// Maximum time for Prometheus or Grafana to become ready. Two seconds are usually enough, but
/// Prometheus may have to load many days of data.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum time for Grafana to load its dashboards once it is ready.
const DASHBOARDS_TIMEOUT: Duration = Duration::from_secs(15);
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Open the status page, test alerts, or run Prometheus.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    action: Action,
    /// Directory for the configuration and data of Prometheus and Grafana.
    #[arg(long, global = true, value_name = "DIR", default_value = DIR)]
    dir: PathBuf,
    /// Prometheus port. Accepts connections only from this machine.
    #[arg(long, global = true, value_name = "PORT", env = "PAXOS_PROMETHEUS_PORT")]
    #[arg(default_value_t = 9090)]
    prometheus_port: u16,
    /// Grafana port. Accepts connections only from this machine.
    #[arg(long, global = true, value_name = "PORT", env = "PAXOS_GRAFANA_PORT")]
    #[arg(default_value_t = 3000)]
    grafana_port: u16,
    /// Send alerts to this Alertmanager, such as `http://127.0.0.1:9093`. Separate multiple URLs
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
    /// Write the Prometheus and Grafana configuration: scrape targets, alert rules and dashboards.
    ///
    /// If Prometheus and Grafana are running, they reload the new files.
    Render {
        /// Use the nodes' `advertise` addresses, for a Prometheus in the hosts' private network
        /// [default: the addresses at which this machine reaches them].
        #[arg(long)]
        private: bool,
    },
    /// Write the configuration, and start Prometheus and Grafana if they are not already running.
    Up,
    /// Stop Prometheus and Grafana, and keep their data.
    Down,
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
            let _lock = lock_dir(&dir).await?;
            write_files(&inventory, &read_node_statuses(&inventory).await, &args, &dir, context)
                .await?;
        }
        Action::Up => run_up(&args, &dir, context).await?,
        Action::TestAlert { within } => test_alert::run(context, *within).await?,
        Action::Down => stop_components(&dir, context).await?,
        Action::Page { program: Some(program) } => {
            page::open_service(context, &cluster::load_inventory_quietly(context)?, program)
                .await?;
        }
        Action::Page { program: None } => {
            let inventory = cluster::load_inventory_quietly(context)?;
            page::open_status_page(context, &inventory).await?;
        }
    }
    Ok(())
}

/// Runs `monitor up`: writes the files, starts Prometheus and Grafana, and warns about problems.
async fn run_up(args: &Args, dir: &Path, context: &Context) -> Result<()> {
    let mut inventory = cluster::load_inventory(context)?;
    let _lock = lock_dir(dir).await?;
    let statuses = read_node_statuses(&inventory).await;
    write_files(&inventory, &statuses, args, dir, context).await?;
    let settings = component_settings(&inventory, args);
    let prometheus = monitor::prometheus_command(dir, &settings);
    if prometheus.find_binary().is_none() {
        return Err(Error::usage("Prometheus is not installed").hint(prometheus.install_hint));
    }
    start_component(dir, &prometheus, context).await?;
    let grafana = grafana::command(dir, &settings);
    match grafana.find_binary() {
        Some(_) => {
            start_component(dir, &grafana, context).await?;
            warn_about_broken_dashboards(dir, &grafana, context).await;
        }
        None => context.ui.warn(format!(
            "Grafana is not installed ({}); its dashboards are in {}",
            grafana.install_hint,
            dir.join("grafana/dashboards").display()
        )),
    }
    if let Some(members) = status::newest_configuration(statuses.iter()) {
        inventory.hosts.retain(|host| members.member(host.id).is_some());
    }
    warn_about_unscrapable_nodes(&inventory, context).await;
    report_alertmanagers(dir, context).await;
    let is_default = args.dir == Path::new(DIR);
    let dir = if is_default { "" } else { &format!(" --dir {}", args.dir.display()) };
    context.ui.hint(format!(
        "{}{} shows the firing alerts. `paxosctl monitor{dir} down` stops \
         Prometheus and Grafana",
        prometheus.url,
        alerts_page(&prometheus).await
    ));
    Ok(())
}

/// Creates and locks the directory, waiting until no other `monitor render` or `monitor up` is
/// using it. These commands send SIGHUP to Prometheus, which exits if it receives the signal before
/// it is ready.
async fn lock_dir(dir: &Path) -> Result<File> {
    // Prometheus and Grafana would interpret these characters as patterns, variables or comments,
    // and read the wrong directories.
    if let Some(special) =
        dir.to_string_lossy().chars().find(|c| "*?[\\$%#;\"'`".contains(*c) || c.is_control())
    {
        return Err(Error::usage(format!("cannot use the directory {}", dir.display()))
            .because(format!("its path contains {special:?}"))
            .hint("choose another directory with `--dir`"));
    }
    files::create_writable_dir(dir)?;
    let directory = File::open(dir).map_err(file_error("open", dir))?;
    // Some network file systems cannot lock a directory. Continue without the lock there.
    while matches!(directory.try_lock(), Err(TryLockError::WouldBlock)) {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(directory)
}

/// Returns the path of the alerts page. Debian's Prometheus has only the classic UI, which other
/// builds do not include.
async fn alerts_page(prometheus: &CommandLine) -> &'static str {
    const CLASSIC: &str = "/classic/alerts";
    let page = http::get(&prometheus.listen.to_string(), CLASSIC, Duration::from_secs(10)).await;
    if page.is_ok_and(|page| page.code == 200) { CLASSIC } else { "/alerts" }
}

fn component_settings(inventory: &Inventory, args: &Args) -> ComponentSettings {
    ComponentSettings {
        prometheus: ([127, 0, 0, 1], args.prometheus_port).into(),
        grafana: ([127, 0, 0, 1], args.grafana_port).into(),
        scrape_interval: inventory.monitoring.scrape_interval,
    }
}

/// Returns the status of each node that responds.
async fn read_node_statuses(inventory: &Inventory) -> Vec<NodeStatus> {
    let with_ssh = true;
    let samples = StatusReader::new(inventory, with_ssh).await.samples().await;
    samples.into_iter().flat_map(|sample| sample.outcome).map(|reading| reading.status).collect()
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
    // Prometheus picks up a changed target list automatically, but changed rules and intervals need
    // a reload.
    if let Some(prometheus) = DetachedProcess::find(dir, "prometheus") {
        prometheus.reload();
    }
    context.ui.say(format!("wrote {} files to {}", files.len(), dir.display()));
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
            resolve_alias(ssh).await.unwrap_or_else(|| host.address.clone())
        };
        targets.push(scrape_target(host, hosts::endpoint(&address, host.http_port)));
    }
    monitor::gateways_file(&inventory.cluster.name, &targets)
}

/// Updates the target list of each Prometheus on this machine that monitors this cluster. Every
/// command that can change the members or their addresses calls this function.
pub(super) async fn update_scrape_targets(inventory: &Inventory, fleet: &Fleet, context: &Context) {
    // Prometheus may have been started with any `--dir`, so search all processes.
    let directories = DetachedProcess::directories("prometheus");
    let directories: BTreeSet<PathBuf> = directories.chain(std::path::absolute(DIR)).collect();
    let list_path = monitor::targets_file(&inventory.cluster.name, &[]).path;
    if context.global.dry_run
        || !directories.iter().any(|directory| directory.join(&list_path).exists())
    {
        return;
    }
    let cluster = cluster_state::read(fleet).await;
    let Some(members) = cluster.configuration() else { return };
    let owner = owner(inventory, cluster.statuses());
    for directory in directories.iter().filter(|directory| owner.has_target_list_in(directory)) {
        let targets =
            scrape_targets(inventory, Some(members), &routes_for(directory, inventory).await);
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
}

/// Creates or replaces a file. Returns false if it was up to date.
fn replace_file(directory: &Path, file: &monitor::File) -> io::Result<bool> {
    if std::fs::read_to_string(directory.join(&file.path)).is_ok_and(|text| text == file.text) {
        return Ok(false);
    }
    monitor::write(directory, std::slice::from_ref(file)).map(|()| true)
}

/// Waits until Grafana has loaded its dashboards, and warns on timeout.
async fn warn_about_broken_dashboards(dir: &Path, command: &CommandLine, context: &Context) {
    let poll = Poll::within(DASHBOARDS_TIMEOUT, Duration::from_secs(1));
    while let Err(failure) = grafana::check(command.listen).await {
        if !poll.next_try().await {
            let log = process::log_file(dir, command.name);
            context.ui.warn(format!("{failure}. Grafana's log is {}", log.display()));
            return;
        }
    }
}

/// Prints each Alertmanager that is configured in `dir`, and warns about any that does not accept
/// connections.
async fn report_alertmanagers(dir: &Path, context: &Context) {
    let addresses = monitor::alertmanagers(dir);
    if addresses.is_empty() {
        context.ui.say("alerts are not sent anywhere: use `--alertmanager URL` to set a receiver");
    }
    for address in addresses {
        let connect = tokio::net::TcpStream::connect(&address);
        let connected = tokio::time::timeout(Duration::from_secs(5), connect).await;
        match connected.map_err(io::Error::from).flatten() {
            Ok(_) => context.ui.say(format!("alerts go to the Alertmanager at {address}")),
            Err(error) => context
                .ui
                .warn(format!("alerts cannot reach the Alertmanager at {address}: {error}")),
        }
    }
}

/// Warns about nodes whose metrics this machine cannot read. Prometheus cannot read them either,
/// because it runs on this machine.
async fn warn_about_unscrapable_nodes(inventory: &Inventory, context: &Context) {
    let (mut warnings, mut is_forbidden) = (Vec::new(), false);
    let with_ssh = false;
    for sample in StatusReader::new(inventory, with_ssh).await.samples().await {
        if let Err(failure) = &sample.outcome {
            let node = &sample.target.node;
            warnings.push(
                message!("Prometheus cannot scrape the metrics of {node}: {failure}").about(node),
            );
            is_forbidden |= matches!(failure, Failure::Forbidden(_));
        }
    }
    context.ui.warn_all(warnings);
    if is_forbidden {
        context.ui.hint(
            "add this machine's address to `scrape_from` under [security] in the inventory, then \
             run `paxosctl up`",
        );
    }
}

/// Starts Prometheus or Grafana in the background if it is not already running, and waits until it
/// is ready.
async fn start_component(dir: &Path, command: &CommandLine, context: &Context) -> Result<()> {
    let name = command.name;
    let summary = format!("cannot start {name}");
    if DetachedProcess::find(dir, name).is_some() {
        context.ui.say(format!("{name} is already running: {}", command.url));
        return Ok(());
    }
    if let [taken] = &ports::describe_conflicts(&[command.listen])[..] {
        // Another process is using the port, for example the Prometheus from a Debian package.
        return Err(Error::usage(format!("{summary}: {taken}")).hint(format!(
            "stop the process that uses the port, or choose another port with `--{name}-port {0}` \
             (with `make`: PAXOS_{1}_PORT={0})",
            command.listen.port().wrapping_add(10_000),
            name.to_uppercase()
        )));
    }
    let mut child = command
        .prepare(dir)
        .and_then(|prepared| DetachedProcess::start(dir, name, prepared))
        .map_err(|error| Error::new(Kind::Internal, summary.as_str()).because(error))?;
    context.ui.step(name, "starting");
    let poll = Poll::within(READY_TIMEOUT, Duration::from_millis(100));
    let failure_reason = loop {
        match command.state_of(&mut child).await {
            State::Ready => {
                context.ui.step(name, &format!("ready: {}", command.url));
                context.ui.finish_progress();
                return Ok(());
            }
            State::NotReady if poll.next_try().await => {}
            State::NotReady => {
                break format!("{} did not respond within {READY_TIMEOUT:?}", command.url);
            }
            State::Exited(_) => break "the process exited".to_owned(),
        }
    };
    let log = process::log_file(dir, name);
    Err(Error::new(Kind::Internal, summary)
        .because(failure_reason)
        .because(format!("last lines of {}:\n{}", log.display(), last_lines(&log, 6)))
        .hint(
            "if the port is in use, choose another one with `--prometheus-port` or \
             `--grafana-port`",
        ))
}

/// Stops the Grafana and Prometheus instances that belong to `dir`.
async fn stop_components(dir: &Path, context: &Context) -> Result<()> {
    for name in ["grafana", "prometheus"] {
        match DetachedProcess::find(dir, name) {
            None => context.ui.say(format!("{name} is not running")),
            Some(process) => {
                let has_stopped_in_time = process.stop(STOP_TIMEOUT).await.map_err(|cause| {
                    Error::usage(format!("cannot stop {name}"))
                        .because(cause)
                        .hint("run the command under the account that started it")
                });
                let outcome = match has_stopped_in_time? {
                    true => format!("stopped {name}"),
                    false => {
                        format!("killed {name}, because it did not stop within {STOP_TIMEOUT:?}")
                    }
                };
                context.ui.say(format!("{outcome}; its data remains in {}", dir.display()));
            }
        }
    }
    Ok(())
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
