use std::collections::BTreeMap;
use std::io::Write;
use std::net::{IpAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};

use deploy::local_file;
use deploy::remote::ssh::resolve_alias;
use hosts::SshAddress;

use crate::cluster::{parse_ssh_address, random_hex};
use crate::error::file_error;
use crate::error::{Error, Result};
use crate::job::Context;

mod saved;

const TEMPLATE: &str = include_str!("init.toml");

/// Generate an inventory, the file that lists the hosts.
///
/// The inventory has a user `app`, whose password this command saves under ~/.config/paxos.
///
/// Example: paxosctl init 10.0.0.11 10.0.0.12 ops@10.0.0.13:8022 > mine.toml
#[derive(Debug, Default, clap::Args)]
pub struct Args {
    /// ssh addresses of the hosts: `[USER@]HOST[:PORT]`. If HOST is an alias in ~/.ssh/config, the
    /// other hosts connect to its `HostName`.
    #[arg(required_unless_present = "from", value_name = "HOST")]
    hosts: Vec<String>,
    /// Application machine to install a gateway on. Can be repeated.
    #[arg(long, value_name = "HOST")]
    gateway: Vec<String>,
    /// Machine that runs Prometheus, plus Grafana and Alertmanager if they are installed there.
    #[arg(long, value_name = "HOST")]
    monitor: Option<String>,
    /// Recover a lost inventory from the copies that `up` saved on these hosts:
    /// `[USER@]HOST[:PORT][/DEPLOY_DIR]`. List at least two hosts, so that a single host cannot
    /// forge it.
    #[arg(long, num_args = 1.., value_name = "HOST", conflicts_with_all = ["hosts", "name", "gateway", "monitor"])]
    from: Vec<String>,
    /// Cluster name [default: a generated name, such as cluster-3f9a1c07].
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Private key file for the ssh login [default: ssh-agent and ~/.ssh/config].
    #[arg(long, value_name = "FILE")]
    identity_file: Option<PathBuf>,
}

/// Validates and prints a new inventory. With `--from`, prints the copy that is saved on the hosts.
pub async fn run(args: Args, context: &Context) -> Result<()> {
    if !args.from.is_empty() {
        return saved::print(&args.from, args.identity_file.as_deref(), context).await;
    }
    let text = render(&args, &resolve_aliases(&args).await?)?;
    let inventory = hosts::parse(&text, "the new inventory", Path::new("."));
    let inventory = inventory.map_err(|problems| {
        context.ui.say_lines(problems.to_string());
        Error::usage("cannot generate a valid inventory for these hosts")
            .hint("specify each host as [USER@]HOST[:PORT]")
    })?;
    for warning in inventory.warnings.iter() {
        context.ui.warn(&warning.message);
    }
    if let Some(path) = inventory.passwords_file.as_ref().filter(|_| !context.global.dry_run) {
        save_password(path)?;
        context.ui.say(format!("the password of the user app is in {}", path.display()));
    }
    context.ui.data(&text);
    if !context.ui.stdout_is_terminal {
        context.ui.hint(
            "next, run `paxosctl -i FILE check --trust`, where FILE is the new inventory. Then run \
             `up` the same way",
        );
    }
    Ok(())
}

/// Generates the password that the template refers to. The file's name is random, so it is new.
fn save_password(path: &Path) -> Result<()> {
    let text = format!("APP_PASSWORD={}\n", random_hex(32)?);
    let write = || {
        std::fs::create_dir_all(local_file::parent_dir(path))?;
        let mut file = local_file::create_temp_for(path, 0o600)?;
        file.write_all(text.as_bytes())?;
        local_file::persist(file, path)
    };
    write().map_err(file_error("write", path))
}

/// Maps each host argument that is an ssh alias to its real host name.
type Aliases<'a> = BTreeMap<&'a str, String>;

async fn resolve_aliases(args: &Args) -> Result<Aliases<'_>> {
    let mut aliases = Aliases::new();
    for input in args.hosts.iter().chain(&args.gateway).chain(&args.monitor) {
        if let Some(name) = resolve_alias(parse_ssh_address(input)?).await {
            aliases.insert(input, name);
        }
    }
    Ok(aliases)
}

struct NewHost<'a> {
    ssh: SshAddress<'a>,
    /// The address for the other hosts, which do not have the operator's ssh configuration.
    advertise: &'a str,
}

impl<'a> NewHost<'a> {
    fn parse(input: &'a str, aliases: &'a Aliases<'_>) -> Result<NewHost<'a>> {
        let ssh = parse_ssh_address(input)?;
        Ok(NewHost { ssh, advertise: aliases.get(input).map_or(ssh.address, String::as_str) })
    }
}

/// Returns the text of the new inventory.
fn render(args: &Args, aliases: &Aliases<'_>) -> Result<String> {
    let identity_file = match &args.identity_file {
        Some(file) => {
            let action = "find the identity file";
            let file = std::path::absolute(file).map_err(file_error(action, file))?;
            format!("identity_file = {}\n", toml_string(&file.display().to_string()))
        }
        None => String::new(),
    };
    let mut host_tables = String::new();
    let mut last_index_by_address: BTreeMap<&str, u32> = BTreeMap::new();
    for (id, input) in (1u32..).zip(&args.hosts) {
        let host = NewHost::parse(input, aliases)?;
        let index_on_machine = last_index_by_address
            .entry(host.advertise)
            .and_modify(|count| *count += 1)
            .or_insert(0);
        host_tables += &node_toml(id, &host, *index_on_machine);
    }
    for input in &args.gateway {
        let host = NewHost::parse(input, aliases)?;
        host_tables += &format!("\n[[gateway]]\n{}", address_and_ssh_lines(&host));
        if last_index_by_address.contains_key(host.advertise) {
            host_tables +=
                "client_port = 7382               # the node on this machine has port 6379\n";
        }
    }
    if let Some(input) = &args.monitor {
        host_tables += &monitor_toml(&NewHost::parse(input, aliases)?);
    }
    let random = random_hex(4)?;
    let name = args.name.clone().unwrap_or_else(|| format!("cluster-{random}"));
    Ok(TEMPLATE
        .replace("RELEASE", env!("CARGO_PKG_VERSION"))
        .replace("PASSWORDS", ".config/paxos/users-RANDOM.env")
        .replace("RANDOM", &random)
        .replace("NAME", &name)
        .replace("# IDENTITY_FILE\n", &identity_file)
        .replace("# HOSTS\n", &host_tables))
}

/// Returns the inventory lines for a node. `nth` is the number of earlier nodes on the same
/// machine. If it is not zero, the node gets its own ports and directories.
fn node_toml(id: u32, host: &NewHost<'_>, nth: u32) -> String {
    let mut text = format!("\n[[host]]\nname = \"n{id}\"\n{}", address_and_ssh_lines(host));
    if nth > 0 {
        let [client, peer, http] = [6_379, 7_380, 7_381].map(|port| port + 10 * nth);
        text += &format!(
            "client_port = {client}\npeer_port = {peer}\nhttp_port = {http}\n\
             deploy_dir = \"/opt/paxos-n{id}\"\ndata_dir = \"/var/lib/paxos-n{id}\"\n"
        );
    }
    text
}

/// Returns the inventory lines for the monitor. If its address is a host name, `advertise` is set
/// to the resolved IP address.
fn monitor_toml(host: &NewHost<'_>) -> String {
    let found = (host.advertise, 0).to_socket_addrs().into_iter().flatten().min();
    let mut text = "\n[monitoring.host]\n".to_owned();
    match found.filter(|_| host.advertise.parse::<IpAddr>().is_err()) {
        Some(found) => {
            text += &address_and_ssh_lines(&NewHost { advertise: host.ssh.address, ..*host });
            text += &format!(
                "advertise = \"{}\"   # the nodes let this address scrape their metrics\n",
                found.ip()
            );
        }
        None => text += &address_and_ssh_lines(host),
    }
    text + "\n# Alert receivers: a webhook, Slack or email. `paxosctl monitor test-alert` tests them.\n\
            # [monitoring.alerts]\n\
            # slack = \"$SLACK_URL\"\n\
            # environment = \"~/.config/paxos/alerts.env\"   # contains the line SLACK_URL='https://...'\n"
}

fn address_and_ssh_lines(host: &NewHost<'_>) -> String {
    let mut text = format!("address = {}\n", toml_string(host.ssh.address));
    if host.advertise != host.ssh.address {
        let advertise = toml_string(host.advertise);
        text += &format!("advertise = {advertise}   # for the other hosts; from `ssh -G`\n");
    }
    let user = host.ssh.user.map(|user| format!("user = {}", toml_string(user)));
    let port = host.ssh.port.map(|port| format!("port = {port}"));
    let ssh: Vec<String> = user.into_iter().chain(port).collect();
    if !ssh.is_empty() {
        text += &format!("ssh = {{ {} }}\n", ssh.join(", "));
    }
    text
}

fn toml_string(text: &str) -> String {
    toml::Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(hosts: &[&str]) -> String {
        let hosts = hosts.iter().map(|host| (*host).to_owned()).collect();
        render(&Args { hosts, ..Args::default() }, &Aliases::new()).unwrap()
    }

    fn read(text: &str) -> hosts::Inventory {
        hosts::parse(text, "mine.toml", Path::new("/git"))
            .unwrap_or_else(|problems| panic!("{problems}"))
    }

    #[test]
    fn typed_hosts_become_a_valid_inventory() {
        let inventory = read(&written(&["h1", "ops@10.0.0.12", "root@[fd00::3]:8022"]));
        let addresses: Vec<&str> =
            inventory.hosts.iter().map(|host| host.address.as_str()).collect();
        assert_eq!(addresses, ["h1", "10.0.0.12", "fd00::3"]);
        assert_eq!(inventory.hosts[1].ssh.user.as_deref(), Some("ops"));
        assert_eq!(inventory.hosts[2].ssh.port, Some(8022));
        assert_eq!(inventory.hosts[2].id, 3);
    }

    #[test]
    fn two_clusters_share_neither_their_name_nor_their_ca() {
        let [a, b] = ["h1", "h1"].map(|host| read(&written(&[host]).replace("# tls =", "tls =")));
        assert_ne!(a.cluster.name, b.cluster.name);
        let [a, b] = [&a, &b].map(|it| it.tls.as_ref().unwrap().certificates.authority().unwrap());
        assert!(a.0 != b.0 && a.1 != b.1, "{a:?}");
    }

    #[test]
    fn nodes_on_one_machine_get_different_ports_and_directories() {
        let inventory = read(&written(&["10.0.0.1", "10.0.0.1", "10.0.0.1"]));
        let ports: Vec<u16> = inventory.hosts.iter().map(|host| host.client_port).collect();
        assert_eq!(ports, [6379, 6389, 6399]);
    }

    #[test]
    fn aliases_of_one_machine_get_different_ports() {
        let (hosts, gateway) = (vec!["a".into(), "b".into()], vec!["c".into()]);
        let aliases = Aliases::from(["a", "b", "c"].map(|alias| (alias, "10.0.0.1".to_owned())));
        let inventory =
            read(&render(&Args { hosts, gateway, ..Args::default() }, &aliases).unwrap());
        let endpoints = Vec::from_iter(inventory.all_hosts().map(hosts::Host::client_endpoint));
        assert_eq!(endpoints, ["10.0.0.1:6379", "10.0.0.1:6389", "10.0.0.1:7382"]);
    }

    #[test]
    fn option_instead_of_a_host_is_rejected() {
        let text = written(&["-oProxyCommand=touch x"]);
        let problems = hosts::parse(&text, "x", Path::new("/"));
        assert!(problems.unwrap_err().to_string().contains("must not start with `-`"));
        let text = written(&["a\"\nid = 9\nx = \"b"]);
        assert!(hosts::parse(&text, "x", Path::new("/")).is_err());
    }
}
