//! `xtask compose`: generates a Docker Compose project that runs a cluster. Running the command
//! again preserves the cluster's identities and data. The generated `inventory.toml` lists the
//! containers, for use with `paxosctl -i`.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use config::NodeConfig;
use deploy::artifacts::portable;
use deploy::artifacts::render::{self, compose};
use deploy::local_file;
use hosts::{Host, Inventory};
use rustix::process::{getgid, getuid};

use ctl::error::{Error, Result};
use ctl::error::{file_error, internal};
use ctl::files::{create_writable_dir, write_atomically};
use ctl::job::Context;
use ctl::local::setup::{self, NodeBinary};
use ctl::local::{self, ports, previous_members, random_uuid, run_node_binary};

/// Write a Docker Compose project that runs nodes and clients in a private network.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Number of nodes, 1 to 9. Each node has its own container. An odd number is best.
    #[arg(long, value_name = "N", default_value = "3")]
    servers: String,
    /// Number of clients, 0 to 100. Each client has its own container.
    #[arg(long, value_name = "N", default_value = "1")]
    clients: String,
    /// Node settings: a preset name or a TOML file.
    #[arg(long, value_name = "PRESET", default_value = "default")]
    config: String,
    /// Directory for the project.
    #[arg(long, alias = "dir", value_name = "DIR", default_value = ".run/compose")]
    out: PathBuf,
    /// First three octets of the private network's addresses.
    #[arg(long, value_name = "A.B.C", default_value = "10.230.0", value_parser = network)]
    network: [u8; 3],
    /// First port of the first node on this machine. Each further node starts 10 ports higher.
    #[arg(long, value_name = "PORT", default_value_t = 7379)]
    base_port: u16,
    #[command(flatten)]
    binary: NodeBinary,
}

pub async fn run(args: Args, context: &Context) -> Result<()> {
    let servers = setup::parse_make_variable("SERVERS", &args.servers, 1..=compose::SERVERS_MAX)?;
    let clients = setup::parse_make_variable("CLIENTS", &args.clients, 0..=compose::CLIENTS_MAX)?;
    setup::check_base_port(args.base_port, servers)?;
    setup::warn_about_size(servers, &context.ui);
    setup::load_preset(&args.config)?;
    let config = config_name(&args.config)?;
    let node = args.binary.path()?;
    let xtask = std::env::current_exe().map_err(internal("find the xtask executable"))?;
    let digests = portable::check(&node)? + &portable::check(&xtask)?;
    warn_about_ports_in_use(args.base_port, servers, context);
    let project = compose::Project {
        servers,
        clients,
        config: &config,
        network: args.network,
        user: format!("{}:{}", getuid().as_raw(), getgid().as_raw()),
        digest: &deploy::digest::of_bytes(digests.as_bytes()),
        base_port: args.base_port,
    };
    let inventory = compose::inventory(&project)?;
    let out = std::path::absolute(&args.out).map_err(file_error("find", &args.out))?;
    create_writable_dir(&out)?;
    keep_packets_local(&project.subnet(), context);
    write_nodes(&inventory, &out, &node)?;
    write_image(&out, &node, &xtask)?;
    write_atomically(&out.join("inventory.toml"), &inventory.text)?;
    write_atomically(&out.join("docker-compose.yml"), compose::project(&project))?;
    let out = args.out.display();
    context.ui.say(format!("wrote {servers} nodes and {clients} clients to {out}"));
    context.ui.hint(format!(
        "start the containers with `docker compose --project-directory {out} -f {out}/docker-compose.yml up \
         -d --build`"
    ));
    context.ui.hint(ctl::cluster::auth::gateway_hint(&inventory));
    Ok(())
}

/// Prevents packets for the containers' subnet from leaving this machine, which they could do while
/// the Docker network does not exist (before `make up` and after `make down`). This needs root but
/// Docker does not, so a failure is only a warning.
fn keep_packets_local(subnet: &str, context: &Context) {
    if ::lab::keep_on_this_machine(subnet).is_err() {
        context.ui.warn(format!(
            "before `make up` and after `make down`, packets for the containers can leave this machine. \
             To prevent this until the next reboot, run \
             `sudo ip route replace unreachable {subnet} metric 4294967295`"
        ));
    }
}

/// Warns about ports that are in use, which Docker only detects after starting some containers.
/// Ignores ports held by `docker-proxy`, since they may belong to this project's running cluster.
fn warn_about_ports_in_use(base_port: u16, servers: u32, context: &Context) {
    let ports = (0..servers as u16).flat_map(|nth| [0, 2].map(|port| base_port + 10 * nth + port));
    let addresses = ports.map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let is_foreign = |address: &SocketAddr| {
        ports::listening_process(*address).is_none_or(|(binary, _)| binary != "docker-proxy")
    };
    for port in ports::describe_conflicts(&addresses.filter(is_foreign).collect::<Vec<_>>()) {
        context.ui.warn(format!(
            "{port}; choose other ports for the containers with `--base-port` (with `make`: \
             BASE_PORT)"
        ));
    }
}

fn write_nodes(inventory: &Inventory, out: &Path, binary: &Path) -> Result<()> {
    let members = out.join(&inventory.hosts[0].name).join("members.toml");
    let peers: Vec<String> = inventory.hosts.iter().map(Host::peer_endpoint).collect();
    let previous =
        previous_members(&members, &peers, "first stop the old cluster with `make down`")?;
    let uuid = previous.as_ref().map_or_else(random_uuid, |members| members.cluster_uuid.clone());
    let mut identities = BTreeMap::new();
    for host in &inventory.hosts {
        let directory = out.join(&host.name);
        let data = directory.join("data");
        // Make the directory private to its owner, because it will contain the node's private key.
        let create = fs::DirBuilder::new().recursive(true).mode(0o700).create(&data);
        create.map_err(file_error("create", &data))?;
        let text = render::node_toml(inventory, host, &uuid)?;
        let mut node = NodeConfig::parse(&text, "node.toml")
            .map_err(|problems| Error::usage("cannot write node.toml").because(problems))?;
        // Write the log to stderr too, so that `docker logs` shows it.
        node.trace.stderr = true;
        write_atomically(&directory.join("node.toml"), node.to_toml())?;
        // `format` and `identity` run outside the container, so they need the host path of the data
        // directory.
        let outside = directory.join("node.outside.toml");
        node.data_dir.clone_from(&data);
        write_atomically(&outside, node.to_toml())?;
        if fs::read_dir(&data).map_err(file_error("read", &data))?.next().is_none() {
            run_node_binary(binary, "format", &outside)?;
        }
        identities.insert(host.id, local::identity(binary, &outside)?);
        fs::remove_file(&outside).map_err(file_error("remove", &outside))?;
    }
    let members = render::members_toml(inventory, &uuid, &identities)?;
    for host in &inventory.hosts {
        write_atomically(&out.join(&host.name).join("members.toml"), &members)?;
    }
    Ok(())
}

fn write_image(out: &Path, node: &Path, xtask: &Path) -> Result<()> {
    let image = out.join("image");
    fs::create_dir_all(&image).map_err(file_error("create", &image))?;
    write_atomically(&image.join("Dockerfile"), compose::DOCKERFILE)?;
    for (binary, name) in [(node, "paxos-node"), (xtask, "xtask")] {
        let target = image.join(name);
        let temp_file =
            local_file::create_temp_for(&target, 0o700).map_err(file_error("write", &target))?;
        fs::copy(binary, temp_file.path()).map_err(file_error("copy", binary))?;
        local_file::persist(temp_file, &target).map_err(file_error("write", &target))?;
    }
    Ok(())
}

/// Returns a preset name, or the absolute path of a file. A relative path would be wrong in the new
/// inventory, which is in another directory.
fn config_name(config: &str) -> Result<String> {
    if !config.contains('/') && !config.ends_with(".toml") {
        return Ok(config.to_owned());
    }
    let path = std::path::absolute(config).map_err(file_error("find", Path::new(config)))?;
    Ok(path.display().to_string())
}

fn network(text: &str) -> std::result::Result<[u8; 3], String> {
    let bytes: Option<Vec<u8>> = text.split('.').map(|byte| byte.parse().ok()).collect();
    bytes
        .and_then(|bytes| bytes.try_into().ok())
        .ok_or_else(|| "expected three numbers from 0 to 255, such as 10.230.0".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_must_have_three_bytes() {
        assert_eq!(network("10.230.7"), Ok([10, 230, 7]));
        for wrong in ["10.230", "10.230.0.0", "10.x.0", "10.230.256", ""] {
            assert!(network(wrong).is_err(), "{wrong}");
        }
    }
}
