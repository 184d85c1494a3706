//! Generates a Docker Compose project with one container per node and per client.

use std::net::Ipv4Addr;
use std::path::Path;

use hosts::Inventory;

use super::template::fill;
use crate::error::{Error, Result};

pub const DOCKERFILE: &str = include_str!("../../../compose/Dockerfile");
const PROJECT: &str = include_str!("../../../compose/docker-compose.yml");
const NODE: &str = include_str!("../../../compose/node.yml");
const CLIENT: &str = include_str!("../../../compose/client.yml");

pub const SERVERS_MAX: u32 = 9;
pub const CLIENTS_MAX: u32 = 100;
/// The node's directory inside its container.
pub const DIRECTORY: &str = "/paxos";

#[derive(Clone, Debug)]
pub struct Project<'a> {
    pub servers: u32,
    pub clients: u32,
    /// The node settings: a preset name or a file path.
    pub config: &'a str,
    /// The first three octets of the private network's address.
    pub network: [u8; 3],
    /// The user's `uid:gid`. The containers run under this account so that the user can delete
    /// their files.
    pub user: String,
    /// The digest of `paxos-node` and `xtask`. It is part of the image name, so new binaries result
    /// in a new image.
    pub digest: &'a str,
    /// The first node's client port on this machine. Each subsequent node's port is 10 higher.
    pub base_port: u16,
}

impl Project<'_> {
    fn node_address(&self, id: u32) -> Ipv4Addr {
        self.address(10 + id)
    }

    fn address(&self, last: u32) -> Ipv4Addr {
        let [a, b, c] = self.network;
        let last = u8::try_from(last).expect("the last octet is at most 100 + CLIENTS_MAX");
        Ipv4Addr::new(a, b, c, last)
    }

    pub fn subnet(&self) -> String {
        format!("{}/24", self.address(0))
    }
}

/// Returns the inventory for the containers. Clients need no password or TLS, because only this machine
/// can reach the nodes.
pub fn inventory(project: &Project<'_>) -> Result<Inventory> {
    let config = toml::Value::from(project.config).to_string();
    let mut text = format!(
        "# The containers of `xtask compose`. Only this machine reaches them.\n\
         schema = 1\n\n[cluster]\nname = \"compose\"\nconfig = {config}\n\n\
         [defaults]\ndeploy_dir = \"{DIRECTORY}\"\ndata_dir = \"{DIRECTORY}/data\"\n\n\
         [security]\npeers = \"tls\"\nclients = \"open\"\ntls = false\nscrape_from = [\"{}\"]\n",
        project.subnet()
    );
    for id in 1..=project.servers {
        let address = project.node_address(id);
        text += &format!("\n[[host]]\nname = \"n{id}\"\nid = {id}\naddress = \"{address}\"\n");
    }
    hosts::parse(&text, "the container inventory", Path::new("/"))
        .map_err(|problems| Error::usage("cannot create the container inventory").because(problems))
}

/// Returns the contents of `docker-compose.yml`. Each node gets a block of 10 ports on this
/// machine. Client addresses start at .101, above the node addresses.
pub fn project(project: &Project<'_>) -> String {
    let targets: Vec<String> =
        (1..=project.servers).map(|id| format!("\"{}:6379\"", project.node_address(id))).collect();
    let names: Vec<String> = (1..=project.servers).map(|id| format!("n{id}")).collect();
    let mut services = String::new();
    for id in 1..=project.servers {
        let published_port = |offset: u16| {
            let nth = u16::try_from(id - 1).expect("there are at most SERVERS_MAX servers");
            (project.base_port + 10 * nth + offset).to_string()
        };
        services.push_str(&fill(
            NODE,
            &[
                ("name", &names[id as usize - 1]),
                ("address", &project.node_address(id).to_string()),
                ("client_port", &published_port(0)),
                ("http_port", &published_port(2)),
            ],
        ));
    }
    for number in 1..=project.clients {
        services.push_str(&fill(
            CLIENT,
            &[
                ("name", &format!("client{number}")),
                ("address", &project.address(100 + number).to_string()),
                ("targets", &targets.join(", ")),
                ("nodes", &names.join(", ")),
            ],
        ));
    }
    fill(
        PROJECT,
        &[
            ("servers", &project.servers.to_string()),
            ("clients", &project.clients.to_string()),
            ("first_address", &project.node_address(1).to_string()),
            ("image", &format!("paxos:{}", &project.digest[..12])),
            ("user", &project.user),
            ("services", &services),
            ("subnet", &project.subnet()),
        ],
    )
}
